// SPDX-License-Identifier: Apache-2.0
//! Any record as an event: the attributes, data and headers that patterns and transforms read.
//!
//! Owns: the attributes of a record that is no CloudEvent, and the count of hops. Must not know: triggers or webhooks.
//! Invariants:
//! - Every record yields an event, and always the same event.
//! - The data is parsed at most once, and only for a pattern that names `data`.
//! - Patterns and transforms read compressed data inflated, and data with a schema as JSON. A copy without a transform
//!   keeps the original bytes.

use crate::aws;
use crate::fields::{Field, Unreadable};
use crate::pattern::Undecided;
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use contract::cloud_event::{self as format, is_json};
use contract::service::SchemaDecoding;
use model::batch::Record;
use model::cloud_event::{Attribute, CloudEvent, DATA_CONTENT_TYPE, Mode, PARTITION_KEY, Spelling, content_type_of};
use model::content_encoding::{self, DECODED_BYTES_MAX};
use model::fanout;
use serde::de::IgnoredAny;
use std::borrow::Cow;
use std::cell::OnceCell;

/// The extension that counts the triggers and replies through which an event has passed.
pub const HOPS: &str = "hops";
/// The extension that bounds the copies of an event: see [`model::fanout`].
pub const FANOUT: &str = "fanout";
/// The extension that names the content encoding of `data_base64` in structured mode.
pub const ENCODING: &str = "contentencoding";
/// The first header of a webhook's stored reply.
pub const REPLY: &str = "reply";
/// The `type` of a record that is no CloudEvent.
pub const PLAIN_TYPE: &str = "polylog.message";
/// Patterns see no later header of a record.
const HEADERS_MAX: usize = 256;
/// A longer key, subject or content type of a plain record becomes no attribute.
const ATTRIBUTE_BYTES_MAX: usize = 1024;
const JSON: &str = "application/json";

/// The place of a record, from which a plain record gets its attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position<'a> {
    pub topic: &'a str,
    pub partition: u32,
    pub offset: u64,
    /// Milliseconds since 1970.
    pub timestamp_ms: i64,
}

/// One event, which borrows from its record.
#[derive(Clone)]
pub struct Event<'a> {
    event: CloudEvent<'a>,
    record: Record<'a>,
    is_cloud_event: bool,
    /// The content encoding of the data.
    encoding: Option<String>,
    decoded: OnceCell<Result<Vec<u8>, Undecided>>,
    is_unpacked: bool,
    decode: &'a dyn Fn(&Record<'_>) -> SchemaDecoding,
    by_schema: OnceCell<SchemaDecoding>,
    attribute_fields: OnceCell<Field<'a>>,
    header_fields: OnceCell<Field<'a>>,
    sns_fields: OnceCell<Field<'a>>,
    data_field: OnceCell<Result<Option<Field<'a>>, Undecided>>,
    json: OnceCell<String>,
}

impl<'a> Event<'a> {
    /// Reads a CloudEvent in binary or structured mode. Any other record is the data of an event of [`PLAIN_TYPE`].
    pub fn read(record: &Record<'a>, at: Position<'_>) -> Event<'a> {
        let undeclared =
            || record.value.filter(|body| content_type_of(record).is_none() && format::is_structured(body));
        let event = format::of_record(record).or_else(|| format::read(undeclared()?).ok());
        // A value that is JSON already is plain under any label.
        let is_json = |value| serde_json::from_slice::<IgnoredAny>(value).is_ok();
        let encoding = content_encoding::of(record).filter(|_| !record.value.is_some_and(is_json));
        let decoded = OnceCell::new();
        let is_packed = event.is_none() && encoding.is_some() && Mode::of_record(record) == Mode::Structured;
        let packed = encoding.as_deref().zip(record.value).filter(|_| is_packed);
        let unpacked = packed.and_then(|(encoding, body)| {
            let json = decoded
                .get_or_init(|| content_encoding::decode(encoding, body).ok_or(Undecided::Encoded))
                .as_ref()
                .ok()?;
            format::read(json).ok().map(owned)
        });
        let is_unpacked = unpacked.is_some();
        let event = event.or(unpacked);
        Event {
            encoding: encoding.filter(|_| !is_unpacked),
            decoded,
            is_unpacked,
            decode: &|_| SchemaDecoding::Unnamed,
            by_schema: OnceCell::new(),
            is_cloud_event: event.is_some(),
            event: event.unwrap_or_else(|| plain(record, at)),
            record: *record,
            attribute_fields: OnceCell::new(),
            header_fields: OnceCell::new(),
            sns_fields: OnceCell::new(),
            data_field: OnceCell::new(),
            json: OnceCell::new(),
        }
    }

    /// Lets patterns and transforms read data with a schema. `decode` runs at most once, and only on demand.
    #[must_use]
    pub fn with_schemas(self, decode: &'a dyn Fn(&Record<'_>) -> SchemaDecoding) -> Event<'a> {
        Event { decode, ..self }
    }

    /// The event of a record with this body and without headers: a CloudEvent in structured mode, or plain data.
    pub fn sample(body: &'a str) -> Event<'a> {
        let value = Some(body.as_bytes());
        let headers = &[][..];
        let fields = &[][..];
        let record = Record { offset_delta: 0, timestamp_ms: 0, key: None, value, headers, header_count: 0, fields };
        Event::read(&record, Position { topic: "sample", partition: 0, offset: 0, timestamp_ms: 0 })
    }

    /// False if the attributes come from the record's position.
    pub fn is_cloud_event(&self) -> bool {
        self.is_cloud_event
    }

    pub fn cloud_event(&self) -> &CloudEvent<'a> {
        &self.event
    }

    pub(crate) fn record(&self) -> &Record<'a> {
        &self.record
    }

    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.event.attribute(name)
    }

    /// The body in binary mode.
    pub fn data(&self) -> &[u8] {
        &self.event.data
    }

    /// The value for HTTP's `Content-Encoding`, if [`Event::data`] is encoded.
    pub fn encoding(&self) -> Option<&str> {
        self.encoding.as_deref()
    }

    /// True if the record's `content-encoding` covered the whole event, and so does not describe [`Event::data`].
    pub fn is_unpacked(&self) -> bool {
        self.is_unpacked
    }

    /// The data without its content encoding.
    ///
    /// # Errors
    /// The broker cannot undo the encoding.
    pub fn decoded_data(&self) -> Result<&[u8], Undecided> {
        let Some(encoding) = &self.encoding else { return Ok(self.data()) };
        let decode = || content_encoding::decode(encoding, self.data()).ok_or(Undecided::Encoded);
        self.decoded.get_or_init(decode).as_deref().map_err(|why| *why)
    }

    /// The data as JSON by the schema that the record names. `None` if the record names none.
    ///
    /// # Errors
    /// The schema is missing or has not arrived yet, or the data does not fit it.
    pub(crate) fn data_by_schema(&self) -> Result<Option<&str>, Undecided> {
        // A schema describes the record's value, which in structured mode is more than the data.
        let is_value = self.record.value.is_some_and(|it| std::ptr::eq(it, self.data()));
        let decode = || match is_value.then(|| self.decoded_data()) {
            Some(Ok(data)) => (self.decode)(&Record { value: Some(data), ..self.record }),
            Some(Err(_)) | None => SchemaDecoding::Unnamed,
        };
        match self.by_schema.get_or_init(decode) {
            SchemaDecoding::Unnamed => Ok(None),
            SchemaDecoding::Json(json) => Ok(Some(json)),
            SchemaDecoding::Unfit | SchemaDecoding::Pending => Err(Undecided::Schema),
        }
    }

    /// True if somebody has needed the data before its schema has arrived. The caller must read the record again later.
    pub(crate) fn awaits_schema(&self) -> bool {
        self.by_schema.get() == Some(&SchemaDecoding::Pending)
    }

    /// The bytes that decompression and schemas have produced so far, at most.
    pub(crate) fn inflated_bytes(&self) -> usize {
        let by_schema = match self.by_schema.get() {
            Some(SchemaDecoding::Json(json)) => json.len(),
            Some(SchemaDecoding::Unfit) => DECODED_BYTES_MAX,
            Some(SchemaDecoding::Unnamed | SchemaDecoding::Pending) | None => 0,
        };
        by_schema + self.decoded.get().map_or(0, |decoded| decoded.as_ref().map_or(DECODED_BYTES_MAX, Vec::len))
    }

    /// The event for structured mode, which has no header for an encoding. Data that the broker cannot decode stays as
    /// it is, and the extension [`ENCODING`] names its encoding.
    pub fn structured(&self) -> Cow<'_, CloudEvent<'_>> {
        let Some(encoding) = self.encoding() else { return Cow::Borrowed(&self.event) };
        let decoded = self.decoded_data();
        let mut event = CloudEvent::new(self.event.attributes().to_vec(), decoded.unwrap_or(self.data()));
        if decoded.is_err() {
            event.set(Attribute::text(ENCODING, encoding));
        }
        Cow::Owned(event)
    }

    /// The last of the record's headers with this name in any case.
    pub fn header(&self, name: &str) -> Option<&'a [u8]> {
        let headers = self.record.headers().take(HEADERS_MAX);
        headers.filter(|(known, _)| known.eq_ignore_ascii_case(name.as_bytes())).last()?.1
    }

    /// The value of [`HOPS`], or 0. A SQL job counts in headers, even if its row is an event in structured mode.
    pub fn hops(&self) -> u32 {
        self.attribute(HOPS).and_then(|text| text.parse().ok()).unwrap_or(0).max(fanout::hops_of(&self.record))
    }

    /// The value of [`FANOUT`], or 1.
    pub fn fanout(&self) -> u32 {
        self.attribute(FANOUT).and_then(|text| text.parse().ok()).unwrap_or(1).max(fanout::of(&self.record))
    }

    /// The stored attributes and content type of a copy in binary mode, with this count of hops.
    pub fn headers(&self, hops: u32) -> Vec<(Bytes, Bytes)> {
        let mut copy = CloudEvent::new(self.event.attributes().to_vec(), &[][..]);
        copy.set(Attribute::literal(HOPS, hops.to_string()));
        copy.stored_headers()
    }

    /// The event in structured mode, as transforms read it. An object or array counts as JSON under any content type.
    pub fn json(&self) -> &str {
        self.json.get_or_init(|| {
            let mut event = self.structured();
            let mut json = Vec::new();
            if let Ok(Some(data)) = self.data_by_schema() {
                event = Cow::Owned(CloudEvent::new(self.event.attributes().to_vec(), data.as_bytes()));
                event.to_mut().set(Attribute::text(DATA_CONTENT_TYPE, JSON));
            } else if !is_json(event.content_type()) && self.may_be_json(&event.data) && is_valid_json(&event.data) {
                event.to_mut().set(Attribute::text(DATA_CONTENT_TYPE, JSON));
            }
            format::write(&event, &mut json);
            String::from_utf8(json).expect("JSON is UTF-8")
        })
    }

    /// A top-level field: `data`, an attribute, or else `headers` for the record's other headers.
    /// SNS and EventBridge add fields of their own.
    pub(crate) fn field(&self, name: &str) -> Result<Option<&Field<'a>>, Undecided> {
        if name == "data" {
            return self.data_field.get_or_init(|| self.parse_data()).as_ref().map(Option::as_ref).map_err(|why| *why);
        }
        if name == aws::MESSAGE_ATTRIBUTES {
            return Ok(Some(self.sns_fields.get_or_init(|| aws::attribute_fields(&self.record))));
        }
        if aws::ENVELOPE_MEMBERS.contains(&name) && aws::is_envelope(self) {
            return Ok(self.field("data")?.and_then(|envelope| envelope.get(name)));
        }
        let attributes = self.attribute_fields.get_or_init(|| {
            let member = |one: &Attribute<'a>| (one.name.clone(), Field::Untyped(one.value.clone()));
            Field::Object(self.event.attributes().iter().map(member).collect())
        });
        let headers = || self.header_fields.get_or_init(|| headers_of(&self.record));
        Ok(attributes.get(name).or_else(|| (name == "headers").then(headers)))
    }

    /// `curl` and many clients declare a wrong type for JSON by default.
    fn may_be_json(&self, data: &[u8]) -> bool {
        is_json(self.event.content_type()) || matches!(data.trim_ascii_start().first(), Some(b'{' | b'['))
    }

    fn parse_data(&self) -> Result<Option<Field<'a>>, Undecided> {
        if let Some(json) = self.data_by_schema()? {
            return Ok(data_field(json.as_bytes(), true)?.map(Field::into_owned));
        }
        if let (Cow::Borrowed(data), None) = (&self.event.data, &self.encoding) {
            return data_field(data, self.may_be_json(data));
        }
        let data = self.decoded_data()?;
        Ok(data_field(data, self.may_be_json(data))?.map(Field::into_owned))
    }
}

fn owned(event: CloudEvent<'_>) -> CloudEvent<'static> {
    let attribute = |one: &Attribute<'_>| Attribute {
        is_literal: one.is_literal,
        ..Attribute::text(one.name.to_string(), one.value.to_string())
    };
    CloudEvent::new(event.attributes().iter().map(attribute).collect(), event.data.to_vec())
}

/// JSON, else text, else nothing.
fn data_field(data: &[u8], may_be_json: bool) -> Result<Option<Field<'_>>, Undecided> {
    match if may_be_json { Field::parse(data) } else { Err(Unreadable::NotJson) } {
        Ok(field) => Ok(Some(field)),
        Err(Unreadable::BadValue) => Err(Undecided::BadValue),
        Err(Unreadable::TooComplex) => Err(Undecided::TooComplex),
        Err(Unreadable::NotJson) => {
            Ok(str::from_utf8(data).ok().filter(|text| !text.is_empty()).map(|text| Field::Text(text.into())))
        }
    }
}

fn headers_of<'a>(record: &Record<'a>) -> Field<'a> {
    let member = |(name, value): (&'a [u8], Option<&'a [u8]>)| {
        let value = value.map_or(Some(Field::Null), |value| Some(Field::Untyped(str::from_utf8(value).ok()?.into())));
        Some((str::from_utf8(name).ok()?.into(), value?))
    };
    Field::object(record.headers().take(HEADERS_MAX).filter_map(member).collect(), 2)
}

fn plain<'a>(record: &Record<'a>, at: Position<'_>) -> CloudEvent<'a> {
    let Position { topic, partition, offset, timestamp_ms } = at;
    let data = record.value.unwrap_or_default();
    let text = |bytes: Option<&'a [u8]>| {
        let bytes = bytes.filter(|bytes| (1..=ATTRIBUTE_BYTES_MAX).contains(&bytes.len()))?;
        str::from_utf8(bytes).ok().filter(|text| !text.contains(char::is_control))
    };
    let header = |wanted: &str| text(record.headers().find(|(name, _)| *name == wanted.as_bytes())?.1);
    let content_type = text(content_type_of(record)).unwrap_or_else(|| match str::from_utf8(data) {
        Ok(_) if is_valid_json(data) => JSON,
        Ok(_) => "text/plain; charset=utf-8",
        Err(_) => "application/octet-stream",
    });
    let mut attributes = vec![
        Attribute::text("specversion", "1.0"),
        // The time keeps ids apart when a topic is deleted and created again.
        Attribute::text("id", format!("{partition}-{offset}-{timestamp_ms}")),
        Attribute::text("source", format!("/topics/{}", topic.replace(char::is_control, "_"))),
        Attribute::text("type", PLAIN_TYPE),
        Attribute::text(DATA_CONTENT_TYPE, content_type),
    ];
    let time = DateTime::from_timestamp_millis(timestamp_ms).filter(|_| timestamp_ms >= 0);
    attributes.extend(time.map(|time| Attribute::text("time", time.to_rfc3339_opts(SecondsFormat::Millis, true))));
    attributes.extend(header("subject").map(|subject| Attribute::text("subject", subject)));
    attributes.extend(text(record.key).map(|key| Attribute::text(PARTITION_KEY, key)));
    // A copy that lost another attribute on its way must still end its circle.
    attributes.extend(header(&Spelling::Stored.header(HOPS)).map(|hops| Attribute::literal(HOPS, hops)));
    attributes.extend(header("ce_fanout").map(|fanout| Attribute::text(FANOUT, fanout)));
    CloudEvent::new(attributes, data)
}

fn is_valid_json(data: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(data).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pattern::Pattern;
    use model::batch::{self, HEADER_BYTES, NewRecord, Numbering, Records};
    use serde_json::{Value, json};

    fn with_event<T>(body: &str, headers: &[(&'static str, &'static str)], read: impl FnOnce(&Event<'_>) -> T) -> T {
        let headers = headers.iter().map(|(name, value)| ((*name).into(), Some((*value).into()))).collect();
        let record = NewRecord { timestamp_ms: 0, key: Some("k".into()), value: Some(body.to_owned().into()), headers };
        let batch = batch::build(&[record], Numbering::NONE);
        let record = Records::of(&batch.bytes()[HEADER_BYTES..], batch.header()).next().unwrap().unwrap();
        read(&Event::read(&record, Position { topic: "orders", partition: 2, offset: 7, timestamp_ms: 1500 }))
    }

    fn matches(pattern: &str, event: &Event<'_>) -> bool {
        Pattern::parse(pattern).unwrap().matches(event).unwrap()
    }

    #[test]
    fn a_plain_record_gets_its_attributes_from_its_position() {
        let json: Value = with_event("hi", &[("subject", "eu")], |event| serde_json::from_str(event.json()).unwrap());
        let expected = json!({
            "specversion": "1.0", "id": "2-7-1500", "source": "/topics/orders", "type": "polylog.message",
            "time": "1970-01-01T00:00:01.500Z", "subject": "eu", "partitionkey": "k",
            "datacontenttype": "text/plain; charset=utf-8", "data": "hi",
        });
        assert_eq!(json, expected);
    }

    #[test]
    fn a_structured_body_cannot_lower_the_counts_in_the_headers() {
        let body = r#"{"specversion":"1.0","id":"1","source":"/s","type":"t","hops":1}"#;
        let counts = with_event(body, &[("ce_hops", "7"), ("ce_fanout", "9")], |event| (event.hops(), event.fanout()));
        assert_eq!(counts, (7, 9));
    }

    #[test]
    fn every_mode_shows_the_same_fields() {
        let binary =
            [("ce_specversion", "1.0"), ("ce_id", "1"), ("ce_source", "/s"), ("ce_type", "t"), ("ce_hops", "3")];
        let start = r#"{"specversion":"1.0","id":"1","source":"/s","type":"t","hops":3"#;
        let structured = format!(r#"{start},"data":{{"n":1}}}}"#);
        let encoded = format!(r#"{start},"data_base64":"eyJuIjoxfQ=="}}"#);
        let declared = [("content-type", "application/cloudevents+json")];
        for (body, headers) in
            [(r#"{"n":1}"#, &binary[..]), (&structured, &declared), (&structured, &[]), (&encoded, &[])]
        {
            with_event(body, headers, |event| {
                assert!(event.is_cloud_event() && event.hops() == 3, "{body}");
                assert!(matches(r#"{"type":["t"],"hops":[3],"data":{"n":[1]}}"#, event), "{body}");
                assert!(event.headers(4).contains(&("ce_hops".into(), "4".into())), "{body}");
            });
        }
    }

    #[test]
    fn patterns_and_transforms_see_headers_and_json_under_a_wrong_content_type() {
        with_event(r#"{"n":1}"#, &[("content-type", "application/x-www-form-urlencoded"), ("x-try", "2")], |event| {
            assert!(matches(r#"{"headers":{"x-try":[2]},"data":{"n":[1]}}"#, event));
            assert!(event.json().ends_with(r#""data":{"n":1}}"#), "{}", event.json());
        });
    }
}
