// SPDX-License-Identifier: Apache-2.0
//! CloudEvents in any content mode: the JSON format, and the choice between the modes. Heads and services share both.
//!
//! Owns: the members `data` and `data_base64`, and the bounds on JSON from outside.
//! Must not know: the spellings of binary mode (`model::cloud_event`).
//!
//! Invariant: [`write`] yields one line of valid JSON, at most [`DEPTH_MAX`] + 1 deep, whatever the data holds.
//!
//! Source: CloudEvents 1.0.2, "JSON Event Format", and section 3 of the HTTP binding.

use model::base64;
use model::batch::Record;
use model::cloud_event::{
    ATTRIBUTES_MAX, Attribute, CONTENT_TYPE, CloudEvent, DATA_CONTENT_TYPE, EventError, Mode, is_attribute_name,
    is_defined, lower_case, media_type,
};
use serde::de::{self, Deserializer as _};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;

/// The deepest nesting of an event's data. Common parsers stop at 128, and answers wrap an event in a few more levels.
pub const DEPTH_MAX: usize = 100;
/// A larger batch is refused.
pub const BATCH_EVENTS_MAX: usize = 1_000;
/// The headers of W3C Trace Context. They travel beside an event's attributes, and describe no data.
pub const TRACE_HEADERS: [&str; 2] = ["traceparent", "tracestate"];

/// The content type that the format implies for the member `data`.
const JSON: &str = "application/json";

/// Reads a stored record of any origin, in binary or structured mode. `None` if the record is no valid event.
pub fn of_record<'a>(record: &Record<'a>) -> Option<CloudEvent<'a>> {
    match Mode::of_record(record) {
        Mode::Binary => CloudEvent::of_binary(record),
        Mode::Structured => read(record.value?).ok(),
        Mode::Batched | Mode::OtherFormat => None,
    }
}

/// Reads the events of an HTTP request or answer, in any mode. `None` for a message that claims to be no event.
///
/// # Errors
/// The first flaw of any event.
pub fn of_http<'a>(
    headers: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
    body: &'a [u8],
) -> Result<Option<Vec<CloudEvent<'a>>>, EventError> {
    let content_type = headers.clone().filter(|(name, _)| name.eq_ignore_ascii_case(CONTENT_TYPE.as_bytes())).last();
    match Mode::of(content_type.map(|(_, value)| value)) {
        Mode::Binary => Ok(CloudEvent::of_http(headers, body)?.map(|event| vec![event])),
        Mode::Structured => Ok(Some(vec![read(body)?])),
        Mode::Batched => read_batch(body).map(Some),
        Mode::OtherFormat => Err(EventError::Format),
    }
}

/// True if a body without a content type is an event in JSON. Other bodies cost at most one fast search.
#[inline]
pub fn is_structured(body: &[u8]) -> bool {
    body.trim_ascii_start().first() == Some(&b'{')
        && memchr::memmem::find(body, b"\"specversion\"").is_some()
        && read(body).is_ok()
}

/// Reads one event in JSON. Data without a content type gets the implied one, as binary mode needs.
///
/// # Errors
/// The text is malformed or too deep, or the event fails [`CloudEvent::check`].
pub fn read(json: &[u8]) -> Result<CloudEvent<'_>, EventError> {
    let mut attributes = Vec::new();
    let mut data = None;
    let mut encoded = None;
    for (name, value) in parts(json, Shape::Object)? {
        match (&*name, value.get()) {
            ("data", text) => data = Some(text),
            (_, "null") => {}
            ("data_base64", text) => encoded = Some(text),
            (_, text) => attributes.push(attribute(lower_case(name.into()), text)?),
        }
    }
    let mut event = CloudEvent::new(attributes, Vec::new());
    event.check()?;
    match (data, encoded) {
        (None, None) => {}
        (None | Some("null"), Some(text)) => {
            let bytes = string(text).and_then(|text| base64::read(&text));
            event.data = bytes.ok_or_else(|| EventError::Json("data_base64 is no base64".to_owned()))?.into();
        }
        (Some(_), Some(_)) => return Err(EventError::Json("data and data_base64 exclude each other".to_owned())),
        (Some(text), None) if is_too_deep(text.as_bytes()) => {
            return Err(EventError::Json(format!("the data is nested more than {DEPTH_MAX} deep")));
        }
        (Some(text), None) => {
            if event.content_type().is_none() {
                event.set(Attribute::text(DATA_CONTENT_TYPE, JSON));
            }
            event.data = match (is_json(event.content_type()), text) {
                (true, _) => text.as_bytes().into(),
                (false, "null") => Vec::new().into(),
                (false, _) => string(text).map_or(text.as_bytes().into(), |text| text.into_owned().into_bytes().into()),
            };
        }
    }
    Ok(event)
}

/// Reads an array of events in JSON.
///
/// # Errors
/// As for [`read`], or the array exceeds [`BATCH_EVENTS_MAX`].
pub fn read_batch(json: &[u8]) -> Result<Vec<CloudEvent<'_>>, EventError> {
    parts(json, Shape::Array)?.into_iter().map(|(_, event)| read(event.get().as_bytes())).collect()
}

/// Appends an event in JSON. Data that is neither JSON nor plain text becomes `data_base64`.
pub fn write(event: &CloudEvent<'_>, out: &mut Vec<u8>) {
    out.push(b'{');
    for Attribute { name, value, is_literal } in event.attributes() {
        write_string(name, out);
        out.push(b':');
        if *is_literal {
            out.extend_from_slice(value.as_bytes())
        } else {
            write_string(value, out)
        }
        out.push(b',');
    }
    let data = &*event.data;
    let content_type = event.content_type();
    if data.is_empty() {
        out.pop_if(|last| *last == b',');
    } else if is_json(content_type) && serde_json::from_slice::<&RawValue>(data).is_ok() && !is_too_deep(data) {
        out.extend_from_slice(b"\"data\":");
        // Valid JSON has line breaks only between its tokens.
        out.extend(data.iter().filter(|byte| !matches!(byte, b'\n' | b'\r')));
    } else if let Some(text) = plain_text(data).filter(|_| !is_json(content_type)) {
        out.extend_from_slice(b"\"data\":");
        write_string(text, out);
    } else {
        out.extend_from_slice(b"\"data_base64\":");
        write_string(&base64::write(data), out);
    }
    out.push(b'}');
}

/// True for the media types whose data is a JSON value in the member `data`. An absent type implies JSON.
pub fn is_json(content_type: Option<&str>) -> bool {
    let media_type = media_type(content_type.unwrap_or(JSON).as_bytes());
    let end = &media_type[media_type.len().saturating_sub(5)..];
    end.eq_ignore_ascii_case(b"/json") || end.eq_ignore_ascii_case(b"+json")
}

/// Text with other control characters is binary data by chance, and their escapes would take six bytes each.
fn plain_text(data: &[u8]) -> Option<&str> {
    let is_plain = |byte: &u8| !byte.is_ascii_control() || matches!(byte, b'\n' | b'\r' | b'\t');
    str::from_utf8(data).ok().filter(|_| data.iter().all(is_plain))
}

fn write_string(text: &str, out: &mut Vec<u8>) {
    serde_json::to_writer(out, text).expect("a vector takes every string");
}

/// The content of a JSON string. `None` for any other value.
fn string(json: &str) -> Option<Cow<'_, str>> {
    let inner = json.strip_prefix('"')?.strip_suffix('"')?;
    if inner.contains('\\') { serde_json::from_str::<String>(json).ok().map(Cow::from) } else { Some(inner.into()) }
}

fn attribute<'a>(name: Cow<'a, str>, json: &'a str) -> Result<Attribute<'a>, EventError> {
    if !is_attribute_name(&name) {
        return Err(EventError::name(&name));
    }
    let expected = match string(json) {
        Some(text) => return Ok(Attribute::text(name, text)),
        None if is_defined(&name) => "a string",
        None if json.starts_with(['{', '[', '"']) => "a string, a number or a boolean",
        None => return Ok(Attribute::literal(name, json)),
    };
    Err(EventError::Value { attribute: name.into(), expected })
}

/// Measures valid JSON. The parser skips a raw value without recursion, and so without a bound.
fn is_too_deep(json: &[u8]) -> bool {
    let mut depth = 0usize;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match (byte, is_in_string) {
            (b'"', _) => is_in_string = !is_in_string,
            (b'\\', true) => _ = bytes.next(),
            (b'[' | b'{', false) if depth == DEPTH_MAX => return true,
            (b'[' | b'{', false) => depth += 1,
            (b']' | b'}', false) => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    false
}

#[derive(Clone, Copy)]
enum Shape {
    Object,
    Array,
}

/// The members of an object, or the elements of an array with empty names.
type Parts<'a> = Vec<(String, &'a RawValue)>;

/// Splits the top level of a text. Stops at the bound, so tiny parts cannot multiply the memory.
fn parts(json: &[u8], shape: Shape) -> Result<Parts<'_>, EventError> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    let parts = match shape {
        Shape::Object => parser.deserialize_map(shape),
        Shape::Array => parser.deserialize_seq(shape),
    };
    let whole = parts.and_then(|parts| parser.end().map(|()| parts));
    // The parser quotes an unexpected string, which may be long.
    whole.map_err(|error| EventError::Json(error.to_string().chars().take(200).collect()))
}

impl<'a> de::Visitor<'a> for Shape {
    type Value = Parts<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Shape::Object => "an object",
            Shape::Array => "an array of events",
        })
    }

    fn visit_map<A: de::MapAccess<'a>>(self, mut members: A) -> Result<Parts<'a>, A::Error> {
        let mut parts = Vec::new();
        while let Some(member) = members.next_entry()? {
            // Two members may hold data.
            if parts.len() == ATTRIBUTES_MAX + 2 {
                return Err(de::Error::custom(EventError::TooManyAttributes));
            }
            parts.push(member);
        }
        Ok(parts)
    }

    fn visit_seq<A: de::SeqAccess<'a>>(self, mut elements: A) -> Result<Parts<'a>, A::Error> {
        let mut parts = Vec::new();
        while let Some(element) = elements.next_element()? {
            if parts.len() == BATCH_EVENTS_MAX {
                return Err(de::Error::custom(format!("a batch has at most {BATCH_EVENTS_MAX} events")));
            }
            parts.push((String::new(), element));
        }
        Ok(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(more: &str) -> String {
        format!(r#"{{"id":"7","source":"/s","specversion":"1.0","type":"t"{more}}}"#)
    }

    fn written(event: &CloudEvent<'_>) -> String {
        let mut out = Vec::new();
        write(event, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn each_kind_of_data_becomes_a_body_and_comes_back() {
        let examples: [(&str, &[u8]); 6] = [
            (r#","x":5,"y":true,"z":"5""#, b""),
            (r#","datacontenttype":"a/b+json; v=1","data":{"n":1e400}"#, br#"{"n":1e400}"#),
            (r#","datacontenttype":"application/json","data":"text""#, br#""text""#),
            (r#","datacontenttype":"text/xml","data":"<a b=\"c\"/>\n""#, b"<a b=\"c\"/>\n"),
            (r#","datacontenttype":"application/json","data_base64":"ew==""#, b"{"),
            (r#","data_base64":"AP8=""#, b"\0\xff"),
        ];
        for (more, body) in examples {
            let text = json(more);
            let event = read(text.as_bytes()).unwrap();
            assert_eq!(&*event.data, body);
            let again = written(&event);
            assert_eq!(read(again.as_bytes()).unwrap(), event);
            assert_eq!(again.len(), text.len(), "{again}");
        }
    }

    #[test]
    fn data_without_a_content_type_is_json_and_is_written_in_one_line() {
        let text = json(",\"subject\":null,\"data\":[1,\r\n2]");
        let event = read(text.as_bytes()).unwrap();
        assert_eq!((event.content_type(), event.attribute("subject")), (Some(JSON), None));
        assert!(written(&event).ends_with(r#""data":[1,2]}"#));
    }

    #[test]
    fn deep_data_is_refused_on_the_way_in_and_encoded_on_the_way_out() {
        let nested = |depth: usize| "[".repeat(depth) + r#""\"[[[""# + &"]".repeat(depth);
        let with_data = |depth: usize| json(&format!(r#","data":{}"#, nested(depth)));
        let text = with_data(DEPTH_MAX);
        let mut event = read(text.as_bytes()).unwrap();
        for depth in [DEPTH_MAX + 1, 200_000] {
            assert!(matches!(read(with_data(depth).as_bytes()), Err(EventError::Json(_))));
            event.data = nested(depth).into_bytes().into();
            assert!(written(&event).contains("data_base64"));
        }
    }

    #[test]
    fn a_flawed_event_is_refused() {
        let many: String = (0..ATTRIBUTES_MAX).map(|number| format!(r#","a{number}":1"#)).collect();
        let violations =
            [r#","id":7"#, r#","id":"""#, r#","x":{}"#, r#","a-b":1"#, r#","data":1,"data_base64":"""#, &many, "}"];
        for more in violations {
            assert!(read(json(more).as_bytes()).is_err(), "{more}");
            assert!(!is_structured(json(more).as_bytes()));
        }
        assert!(is_structured(format!("\n{}", json("")).as_bytes()));
    }

    #[test]
    fn a_batch_is_bounded() {
        let batch = |count: usize| format!("[{}]", vec![json(""); count].join(","));
        assert_eq!(read_batch(b"[]"), Ok(Vec::new()));
        assert_eq!(read_batch(batch(BATCH_EVENTS_MAX).as_bytes()).map(|events| events.len()), Ok(BATCH_EVENTS_MAX));
        assert!(read_batch(batch(BATCH_EVENTS_MAX + 1).as_bytes()).is_err());
        assert!(read_batch(json("").as_bytes()).is_err());
    }
}
