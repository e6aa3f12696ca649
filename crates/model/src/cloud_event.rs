// SPDX-License-Identifier: Apache-2.0
//! A CloudEvent in binary mode: its attributes, and their names in each protocol binding.
//!
//! Owns: which headers make an event, the spellings, and the percent-encoding of HTTP.
//! Must not know: JSON (`contract::cloud_event` reads and writes structured mode), or any head's reserved header.
//!
//! ```text
//! attribute                            stored header
//! datacontenttype                      content-type
//! any other NAME                       ce_NAME, as text
//! names of the numbers and booleans    event-literals, joined by commas
//! ```
//! Log clients fetch stored bytes, so every head stores an event in their spelling. A head renames the attributes when
//! the head delivers an event of another origin. Structured mode is a body, which no head needs to touch.
//!
//! Invariant: a message without all of [`REQUIRED`] is no event, and keeps its headers.
//!
//! Source: CloudEvents 1.0.2, and its bindings for HTTP, Kafka, MQTT and AMQP.

use crate::base64;
use crate::batch::Record;
use crate::percent;
use bytes::Bytes;
use std::borrow::Cow;
use std::fmt;

/// The attributes that every event has.
pub const REQUIRED: [&str; 4] = ["specversion", "id", "source", "type"];
/// The other attributes that the specification defines. All further attributes are extensions.
pub const OPTIONAL: [&str; 4] = [DATA_CONTENT_TYPE, "dataschema", "subject", "time"];
pub const DATA_CONTENT_TYPE: &str = "datacontenttype";
/// The extension that becomes a record's key.
pub const PARTITION_KEY: &str = "partitionkey";
/// The header that holds [`DATA_CONTENT_TYPE`], or the media type of structured mode.
pub const CONTENT_TYPE: &str = "content-type";
/// The media type of one event in JSON.
pub const STRUCTURED_JSON: &str = "application/cloudevents+json";
/// The media type of an array of events in JSON.
pub const BATCHED_JSON: &str = "application/cloudevents-batch+json";

/// The most attributes that [`CloudEvent::check`] accepts. Every protocol can carry so many.
pub const ATTRIBUTES_MAX: usize = 100;
/// The most bytes of names and values that [`CloudEvent::check`] accepts. Every protocol can carry so many.
pub const ATTRIBUTE_BYTES_MAX: usize = 16 * 1024;
/// A longer name is no attribute. With any prefix, the name fits a short string of 255 bytes.
const NAME_BYTES_MAX: usize = 128;

/// Binary mode has only text, so this header remembers the extensions that were numbers or booleans in JSON.
pub const LITERALS: &str = "event-literals";
/// Precedes the name of an ordinary header that would otherwise pass for an attribute.
pub const CLASH_PREFIX: &str = "user-";

/// The way in which a binding names the header of an attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spelling {
    /// `ce_id`: records, Kafka and RocketMQ.
    Stored,
    /// `ce-id`: HTTP, and some SDKs for RabbitMQ.
    Dashed,
    /// `id`: MQTT 5.
    Bare,
    /// `cloudEvents_id`: AMQP.
    Long,
    /// `cloudEvents:id`: AMQP's older spelling.
    LongWithColon,
}

impl Spelling {
    /// The spellings that a table of typed headers may use. Records keep an index into this list.
    pub const OF_TABLES: [Spelling; 3] = [Spelling::Long, Spelling::LongWithColon, Spelling::Dashed];

    pub const fn prefix(self) -> &'static str {
        match self {
            Spelling::Stored => "ce_",
            Spelling::Dashed => "ce-",
            Spelling::Bare => "",
            Spelling::Long => "cloudEvents_",
            Spelling::LongWithColon => "cloudEvents:",
        }
    }

    /// The attribute that a header of this name holds.
    #[inline]
    pub fn attribute(self, header: &[u8]) -> Option<&str> {
        let name = header.strip_prefix(self.prefix().as_bytes())?;
        str::from_utf8(name).ok().filter(|name| is_attribute_name(name))
    }

    /// The name of the header that holds `attribute`.
    pub fn header(self, attribute: &str) -> String {
        [self.prefix(), attribute].concat()
    }
}

/// The content mode of a message, which the content type decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The body is the data. The message is an event if its headers say so.
    Binary,
    /// The body is one event in JSON.
    Structured,
    /// The body is an array of events in JSON.
    Batched,
    /// The body holds events in another format, such as Avro.
    OtherFormat,
}

impl Mode {
    pub fn of(content_type: Option<&[u8]>) -> Mode {
        let media_type = media_type(content_type.unwrap_or_default());
        let family = b"application/cloudevents";
        if !media_type.get(..family.len()).is_some_and(|start| start.eq_ignore_ascii_case(family)) {
            Mode::Binary
        } else if media_type.eq_ignore_ascii_case(STRUCTURED_JSON.as_bytes()) {
            Mode::Structured
        } else if media_type.eq_ignore_ascii_case(BATCHED_JSON.as_bytes()) {
            Mode::Batched
        } else {
            Mode::OtherFormat
        }
    }

    pub fn of_record(record: &Record<'_>) -> Mode {
        Mode::of(content_type_of(record))
    }
}

/// The reason why a request, or a text in JSON, holds no valid event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventError {
    /// One of [`REQUIRED`] is absent or empty.
    Missing(&'static str),
    Version,
    /// The name of an attribute is invalid. Holds the start of that name.
    Name(String),
    /// The value of this attribute is invalid.
    Value {
        attribute: String,
        expected: &'static str,
    },
    /// The event exceeds [`ATTRIBUTES_MAX`] or [`ATTRIBUTE_BYTES_MAX`].
    TooManyAttributes,
    /// The body is malformed, or too deep, or has too many events. Holds the reason.
    Json(String),
    /// The content type names a format other than JSON.
    Format,
}

impl EventError {
    /// [`EventError::Name`], for a name of any length.
    pub fn name(name: &str) -> EventError {
        EventError::Name(name.chars().take(40).collect())
    }
}

impl fmt::Display for EventError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EventError::Missing(name) => write!(f, "the event lacks the attribute {name}"),
            EventError::Version => f.write_str("the event's specversion must be 1.0"),
            EventError::Name(name) => write!(
                f,
                "{name:?} is no attribute name: use up to {NAME_BYTES_MAX} lower-case letters and digits, not data"
            ),
            EventError::Value { attribute, expected } => write!(f, "the attribute {attribute} must be {expected}"),
            EventError::TooManyAttributes => {
                write!(f, "an event has at most {ATTRIBUTES_MAX} attributes, of {ATTRIBUTE_BYTES_MAX} bytes in all")
            }
            EventError::Json(reason) => write!(f, "the body is no event in JSON: {reason}"),
            EventError::Format => write!(f, "the only event formats are {STRUCTURED_JSON} and {BATCHED_JSON}"),
        }
    }
}

impl std::error::Error for EventError {}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attribute<'a> {
    pub name: Cow<'a, str>,
    /// The canonical text of the value.
    pub value: Cow<'a, str>,
    /// JSON shows the value without quotes: an extension's `true`, `false` or integer.
    pub is_literal: bool,
}

impl<'a> Attribute<'a> {
    pub fn text(name: impl Into<Cow<'a, str>>, value: impl Into<Cow<'a, str>>) -> Attribute<'a> {
        Attribute { name: name.into(), value: value.into(), is_literal: false }
    }

    /// An attribute that JSON shows without quotes, if the attribute is an extension with such a value.
    pub fn literal(name: impl Into<Cow<'a, str>>, value: impl Into<Cow<'a, str>>) -> Attribute<'a> {
        let attribute = Attribute::text(name, value);
        Attribute { is_literal: attribute.may_be_literal(), ..attribute }
    }

    fn may_be_literal(&self) -> bool {
        let is_integer = || self.value.parse::<i64>().is_ok_and(|number| number.to_string() == self.value);
        !is_defined(&self.name) && (matches!(&*self.value, "true" | "false") || is_integer())
    }
}

/// An event, which borrows from its record or request where it can.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CloudEvent<'a> {
    /// Ascending by name, and each name once.
    attributes: Vec<Attribute<'a>>,
    /// The body in binary mode. Empty if the event has no data.
    pub data: Cow<'a, [u8]>,
}

impl<'a> CloudEvent<'a> {
    /// The last attribute of a name counts. [`CloudEvent::check`] tells whether the event is valid.
    pub fn new(mut attributes: Vec<Attribute<'a>>, data: impl Into<Cow<'a, [u8]>>) -> CloudEvent<'a> {
        attributes.reverse();
        attributes.sort_by(|one, other| one.name.cmp(&other.name));
        attributes.dedup_by(|later, first| later.name == first.name);
        CloudEvent { attributes, data: data.into() }
    }

    /// Reads a stored record in binary mode. `None` for any other record, which costs no allocation.
    #[inline]
    pub fn of_binary(record: &Record<'a>) -> Option<CloudEvent<'a>> {
        if record.header_count < REQUIRED.len() as i32 { None } else { CloudEvent::of_headers(record) }
    }

    fn of_headers(record: &Record<'a>) -> Option<CloudEvent<'a>> {
        let headers = record.headers().filter_map(|(name, value)| Some((name, value?)));
        if !is_event(Spelling::Stored, headers.clone()) || Mode::of_record(record) != Mode::Binary {
            return None;
        }
        let named = |(name, value)| Some(Attribute::text(Spelling::Stored.attribute(name)?, text_of(value)));
        let mut attributes: Vec<Attribute<'a>> = headers.clone().filter_map(named).collect();
        attributes.extend(content_type_of(record).map(|value| Attribute::text(DATA_CONTENT_TYPE, text_of(value))));
        let mut event = CloudEvent::new(attributes, record.value.unwrap_or_default());
        let literals = headers.filter(|(name, _)| *name == LITERALS.as_bytes()).last().unwrap_or_default().1;
        for name in str::from_utf8(literals).unwrap_or_default().split(',').take(ATTRIBUTES_MAX) {
            if let Ok(at) = event.find(name) {
                event.attributes[at].is_literal = event.attributes[at].may_be_literal();
            }
        }
        Some(event)
    }

    /// Reads an HTTP message in binary mode, whose header names have any case. `None` if no header begins with `ce-`.
    ///
    /// # Errors
    /// A header is malformed, or the event fails [`CloudEvent::check`].
    pub fn of_http(
        headers: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        body: &'a [u8],
    ) -> Result<Option<CloudEvent<'a>>, EventError> {
        let mut attributes = Vec::new();
        let mut content_type = None;
        let prefix = Spelling::Dashed.prefix().as_bytes();
        for (header, value) in headers {
            if header.eq_ignore_ascii_case(CONTENT_TYPE.as_bytes()) {
                content_type = Some(value).filter(|value| !value.is_empty());
            } else if let Some((start, name)) = header.split_at_checked(prefix.len())
                && start.eq_ignore_ascii_case(prefix)
            {
                let name = lower_case(String::from_utf8_lossy(name));
                if !is_attribute_name(&name) {
                    return Err(EventError::name(&name));
                }
                let Some(value) = percent_decoded(value) else {
                    return Err(EventError::Value { attribute: name.into(), expected: "percent-encoded UTF-8" });
                };
                attributes.push(Attribute::text(name, value));
            }
        }
        if attributes.is_empty() {
            return Ok(None);
        }
        attributes.extend(content_type.map(|value| Attribute::text(DATA_CONTENT_TYPE, String::from_utf8_lossy(value))));
        let event = CloudEvent::new(attributes, body);
        event.check().map(|()| Some(event))
    }

    /// Judges an event that arrives from outside.
    ///
    /// # Errors
    /// The first flaw.
    pub fn check(&self) -> Result<(), EventError> {
        if let Some(name) = REQUIRED.into_iter().find(|name| self.attribute(name).is_none_or(str::is_empty)) {
            return Err(EventError::Missing(name));
        }
        if self.attribute("specversion") != Some("1.0") {
            return Err(EventError::Version);
        }
        let bytes: usize = self.attributes.iter().map(|one| one.name.len() + one.value.len()).sum();
        if self.attributes.len() > ATTRIBUTES_MAX || bytes > ATTRIBUTE_BYTES_MAX {
            return Err(EventError::TooManyAttributes);
        }
        for Attribute { name, value, .. } in &self.attributes {
            if !is_attribute_name(name) {
                return Err(EventError::name(name));
            }
            if value.contains(char::is_control) {
                let expected = "text without control characters";
                return Err(EventError::Value { attribute: name.to_string(), expected });
            }
        }
        Ok(())
    }

    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.find(name).ok().map(|at| &*self.attributes[at].value)
    }

    /// All attributes, ascending by name.
    pub fn attributes(&self) -> &[Attribute<'a>] {
        &self.attributes
    }

    /// Adds or replaces an attribute.
    pub fn set(&mut self, attribute: Attribute<'a>) {
        match self.find(&attribute.name) {
            Ok(at) => self.attributes[at] = attribute,
            Err(at) => self.attributes.insert(at, attribute),
        }
    }

    pub fn content_type(&self) -> Option<&str> {
        self.attribute(DATA_CONTENT_TYPE)
    }

    /// The names and values of a binding's headers. Each binding has a place of its own for the content type.
    pub fn headers(&self, spelling: Spelling) -> impl Iterator<Item = (String, &str)> {
        let named = self.attributes.iter().filter(|one| one.name != DATA_CONTENT_TYPE);
        named.map(move |one| (spelling.header(&one.name), &*one.value))
    }

    /// Like [`CloudEvent::headers`], for a delivery of this event's `record`. A content type that the record states
    /// only as an attribute stays an attribute.
    pub fn delivered_headers(&self, record: &Record<'_>, spelling: Spelling) -> impl Iterator<Item = (String, &str)> {
        let unplaced = self.content_type().filter(|_| content_type_of(record).is_none());
        self.headers(spelling).chain(unplaced.map(|value| (spelling.header(DATA_CONTENT_TYPE), value)))
    }

    /// The headers of a record in binary mode, with the content type.
    pub fn stored_headers(&self) -> Vec<(Bytes, Bytes)> {
        let owned = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let mut headers = Vec::with_capacity(self.attributes.len());
        if let Some(content_type) = self.content_type() {
            // The content type of data that is an event itself would announce structured mode.
            let is_nested = Mode::of(Some(content_type.as_bytes())) != Mode::Binary;
            let name = if is_nested { Spelling::Stored.header(DATA_CONTENT_TYPE).into() } else { CONTENT_TYPE.into() };
            headers.push((name, owned(content_type)));
        }
        headers.extend(self.headers(Spelling::Stored).map(|(name, value)| (name.into(), owned(value))));
        let literals: Vec<&str> = self.attributes.iter().filter(|one| one.is_literal).map(|one| &*one.name).collect();
        if !literals.is_empty() {
            headers.push((LITERALS.into(), literals.join(",").into()));
        }
        headers
    }

    /// The headers of an HTTP message in binary mode, with the content type. All values are printable ASCII.
    pub fn http_headers(&self) -> Vec<(String, String)> {
        let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'"' && byte != b'%';
        let mut headers: Vec<(String, String)> =
            self.headers(Spelling::Dashed).map(|(name, value)| (name, percent::encoded(value, is_plain))).collect();
        if let Some(content_type) = self.content_type() {
            headers.push(match Mode::of(Some(content_type.as_bytes())) {
                Mode::Binary => {
                    (CONTENT_TYPE.into(), percent::encoded(content_type, |byte| matches!(byte, b' '..=b'~')))
                }
                _ => (Spelling::Dashed.header(DATA_CONTENT_TYPE), percent::encoded(content_type, is_plain)),
            });
        }
        headers
    }

    /// The name under which one of the record's other headers travels beside the attributes in `spelling`.
    /// `None` for a header that [`CloudEvent::headers`] replaces.
    pub fn other_header<'n>(&self, spelling: Spelling, name: &'n [u8]) -> Option<Cow<'n, [u8]>> {
        if name == LITERALS.as_bytes() || Spelling::Stored.attribute(name).is_some() {
            return None;
        }
        let clashes = spelling.attribute(name).is_some_and(|name| is_defined(name) || self.find(name).is_ok());
        Some(if clashes { [CLASH_PREFIX.as_bytes(), name].concat().into() } else { name.into() })
    }

    pub fn into_owned(self) -> CloudEvent<'static> {
        let owned = |Attribute { name, value, is_literal }: Attribute<'_>| Attribute {
            is_literal,
            ..Attribute::text(name.into_owned(), value.into_owned())
        };
        CloudEvent { attributes: self.attributes.into_iter().map(owned).collect(), data: self.data.into_owned().into() }
    }

    fn find(&self, name: &str) -> Result<usize, usize> {
        self.attributes.binary_search_by(|one| (*one.name).cmp(name))
    }
}

/// True if `headers` hold all of [`REQUIRED`] in `spelling`, each with a value.
pub fn is_event<'a>(spelling: Spelling, headers: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> bool {
    let mut found = [false; REQUIRED.len()];
    for (header, value) in headers {
        let Some(name) = header.strip_prefix(spelling.prefix().as_bytes()) else { continue };
        if let Some(at) = REQUIRED.iter().position(|required| required.as_bytes() == name) {
            found[at] = !value.is_empty();
        }
    }
    found == [true; REQUIRED.len()]
}

/// `data` is a member of an event in JSON, and so no attribute.
pub fn is_attribute_name(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_valid) && name != "data"
}

/// False for an extension.
pub fn is_defined(attribute: &str) -> bool {
    REQUIRED.contains(&attribute) || OPTIONAL.contains(&attribute)
}

/// The canonical text of a header's value: the value itself, or base64 for bytes that are no text.
pub fn text_of(value: &[u8]) -> Cow<'_, str> {
    str::from_utf8(value)
        .ok()
        .filter(|text| !text.contains('\0'))
        .map_or_else(|| base64::write(value).into(), Cow::from)
}

/// A content type without its parameters.
pub fn media_type(content_type: &[u8]) -> &[u8] {
    content_type.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii()
}

/// The value of a record's first header [`CONTENT_TYPE`].
pub fn content_type_of<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    record.headers().find(|(name, _)| *name == CONTENT_TYPE.as_bytes())?.1
}

/// Copies a name only if the name has capitals.
pub fn lower_case(name: Cow<'_, str>) -> Cow<'_, str> {
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) { name.to_ascii_lowercase().into() } else { name }
}

/// Removes the quotes of older senders, and decodes once. `None` if the result is no UTF-8.
/// Several SDKs encode nothing, so a `%` without two hexadecimal digits stands for itself.
fn percent_decoded(value: &[u8]) -> Option<Cow<'_, str>> {
    let quoted = value.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
    if quoted.is_none() && !value.contains(&b'%') {
        return str::from_utf8(value).ok().map(Cow::from);
    }
    let mut rest = quoted.unwrap_or(value);
    let mut out = Vec::with_capacity(value.len());
    loop {
        let (byte, taken) = match *rest {
            [] => return String::from_utf8(out).ok().map(Cow::from),
            [b'\\', escaped, ..] if quoted.is_some() => (escaped, 2),
            [byte, ..] => percent::first_escape(rest).map_or((byte, 1), |escaped| (escaped, 3)),
        };
        out.push(byte);
        rest = &rest[taken..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{self, Batch, HEADER_BYTES, NewRecord, Numbering, Records};
    use proptest::prelude::*;

    const LEAST: [(&str, &str); 4] = [("ce_specversion", "1.0"), ("ce_id", "7"), ("ce_source", "/s"), ("ce_type", "t")];

    fn stored(headers: impl IntoIterator<Item = (impl Into<Bytes>, impl Into<Bytes>)>) -> Batch {
        let headers = headers.into_iter().map(|(name, value)| (name.into(), Some(value.into()))).collect();
        batch::build(&[NewRecord { value: Some("body".into()), headers, ..NewRecord::default() }], Numbering::NONE)
    }

    fn read(batch: &Batch) -> Option<CloudEvent<'_>> {
        CloudEvent::of_binary(&Records::of(&batch.bytes()[HEADER_BYTES..], batch.header()).next()?.ok()?)
    }

    fn of_http(more: &[(&'static str, &'static str)]) -> Result<Option<CloudEvent<'static>>, EventError> {
        let least = [("CE-SpecVersion", "1.0"), ("ce-id", "7"), ("ce-source", "/s"), ("ce-type", "t")];
        CloudEvent::of_http(least.iter().chain(more).map(|(name, value)| (name.as_bytes(), value.as_bytes())), b"")
    }

    #[test]
    fn a_record_is_an_event_only_with_all_required_attributes_and_in_binary_mode() {
        assert_eq!(read(&stored(LEAST)).unwrap().attribute("id"), Some("7"));
        for at in 0..LEAST.len() {
            for other in [("ce_other", "x"), (LEAST[at].0, "")] {
                let mut headers = LEAST;
                headers[at] = other;
                assert_eq!(read(&stored(headers)), None);
            }
        }
        let structured = ("content-type", "Application/CloudEvents+JSON; charset=utf-8");
        assert_eq!(read(&stored(LEAST.into_iter().chain([structured]))), None);
    }

    #[test]
    fn the_last_header_of_a_name_counts_and_only_an_extension_can_be_a_literal() {
        let more = [("ce_id", "8"), ("ce_n", "5"), ("ce_s", "5,\"x\":1"), ("ce_data", "x"), (LITERALS, "id,n,s,z")];
        let batch = stored(LEAST.into_iter().chain(more));
        let event = read(&batch).unwrap();
        assert_eq!((event.attribute("id"), event.attribute("data")), (Some("8"), None));
        let literals: Vec<_> = event.attributes().iter().filter(|one| one.is_literal).map(|one| &one.name).collect();
        assert_eq!(literals, ["n"]);
    }

    #[test]
    fn another_header_never_passes_for_an_attribute() {
        let batch = stored(LEAST.into_iter().chain([("ce_region", "eu")]));
        let event = read(&batch).unwrap();
        let bare = |name: &'static str| event.other_header(Spelling::Bare, name.as_bytes()).map(Cow::into_owned);
        for (name, shown) in [("type", "user-type"), ("time", "user-time"), ("region", "user-region"), ("x", "x")] {
            assert_eq!(bare(name), Some(shown.into()));
        }
        assert_eq!(bare("ce_region"), None);
    }

    #[test]
    fn http_values_are_decoded_once_and_violations_are_named() {
        let examples =
            [("Euro%20%E2%82%ac", "Euro €"), ("%2520", "%20"), ("100%", "100%"), (r#""a \"b\"""#, r#"a "b""#)];
        for (sent, meant) in examples {
            assert_eq!(of_http(&[("ce-subject", sent)]).unwrap().unwrap().attribute("subject"), Some(meant));
        }
        assert!(matches!(of_http(&[("ce-subject", "%C0%A0")]), Err(EventError::Value { .. })));
        assert!(matches!(of_http(&[("ce-subject", "a%0Ab")]), Err(EventError::Value { .. })));
        assert_eq!(of_http(&[("ce-a_b", "x")]), Err(EventError::name("a_b")));
        assert_eq!(of_http(&[("ce-id", "")]), Err(EventError::Missing("id")));
        assert_eq!(of_http(&[("ce-specversion", "2.0")]), Err(EventError::Version));
        assert_eq!(CloudEvent::of_http([(&b"content-type"[..], &b"text/plain"[..])].into_iter(), b""), Ok(None));
    }

    proptest! {
        #[test]
        fn an_event_survives_a_record_and_http(
            value in "\\PC{0,20}",
            content_type in prop::sample::select(vec!["text/plain; charset=\"utf-8\"", STRUCTURED_JSON]),
        ) {
            let mut event = of_http(&[]).unwrap().unwrap();
            event.data = b"body".into();
            event.set(Attribute::text("subject", value));
            event.set(Attribute::text(DATA_CONTENT_TYPE, content_type));
            let headers = event.http_headers();
            let sent = headers.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
            prop_assert_eq!(CloudEvent::of_http(sent, b"body"), Ok(Some(event.clone())));
            event.set(Attribute::literal("count", "-5"));
            let batch = stored(event.stored_headers());
            prop_assert_eq!(read(&batch), Some(event));
        }
    }
}
