// SPDX-License-Identifier: Apache-2.0
//! Converts published messages to records, and the records of every protocol to JSON.
//!
//! ```text
//! body                                value
//! parameter key                       key
//! parameter subject                   header `subject`, if it differs from the key
//! Content-Type, Content-Encoding      headers `content-type`, `content-encoding`
//! traceparent, tracestate             headers of the same names
//! Idempotency-Key                     header `idempotency-key`
//! Polylog-Header-NAME                 header NAME, in lowercase
//! nothing yet                         header `http`, always first and empty
//! ```
//! Every head skips the first header of another head's records, and the kernel would take `polylog` there for its own.

use crate::{ORIGIN, cloud_events};
use bytes::Bytes;
use kernel::api::origin::Origin;
use model::base64;
use model::batch::{self, Batch, Builder, Record};
use model::cloud_event::{self, Spelling};
use serde::Serialize;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;

const RESERVED: &[u8] = b"http";
pub const SUBJECT: &[u8] = b"subject";
/// A delivery leaves further headers out. A record may have millions, and each takes a node of a map here.
const HEADERS_MAX: usize = 4096;

/// One message on its way into the broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// Decides the partition, the order and compaction.
    pub key: Option<Bytes>,
    /// Bindings and filters select by the subject. `None` lets them select by the key.
    pub subject: Option<Bytes>,
    pub headers: Vec<(Bytes, Bytes)>,
    pub body: Bytes,
}

impl Message {
    pub fn routing_key(&self) -> Bytes {
        self.subject.as_ref().or(self.key.as_ref()).cloned().unwrap_or_default()
    }
}

/// Builds one batch of at least one message.
pub fn batch_of(messages: &[Message], timestamp_ms: i64) -> Batch {
    let mut builder = Builder::default();
    let mut headers = Vec::new();
    for message in messages {
        headers.clear();
        batch::write_header(&mut headers, RESERVED, Some(&b""[..]));
        // Only the first `subject` routes, so a client's header of that name must not come first.
        let routing_key = message.routing_key();
        let has_subject = routing_key != message.key.as_deref().unwrap_or_default()
            || message.headers.iter().any(|(name, _)| name == SUBJECT);
        if has_subject {
            batch::write_header(&mut headers, SUBJECT, Some(&routing_key[..]));
        }
        for (name, value) in &message.headers {
            batch::write_header(&mut headers, name, Some(&value[..]));
        }
        let count = 1 + i32::from(has_subject) + message.headers.len() as i32;
        builder.push(timestamp_ms, message.key.as_deref(), Some(&message.body[..]), (count, &headers));
    }
    builder.finish(ORIGIN.numbering())
}

/// The headers without the one that only the writing head can read.
pub fn shared_headers<'a>(record: &Record<'a>, origin: Origin) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {
    record.headers().skip(usize::from(origin > Origin::VERBATIM))
}

/// The first header `subject`, or else the key.
pub fn subject_of<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    record.headers().find(|(name, _)| *name == SUBJECT).and_then(|(_, subject)| subject).or(record.key)
}

/// A record as a client gets it. Bytes that are no text appear in a field whose name ends with `_base64`, so the JSON
/// has at most about twice the record's size.
#[derive(Debug, Default, Serialize)]
pub struct Delivery<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receipt: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliveries: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    pub timestamp_ms: i64,
    /// `key`, `subject` and `body`, as far as the record has them.
    #[serde(flatten)]
    pub parts: BTreeMap<&'static str, Cow<'a, str>>,
    /// Replaces the body and the headers that hold attributes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event: Option<Box<RawValue>>,
    /// The first header of each name counts.
    pub headers: BTreeMap<&'a str, Option<&'a str>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers_base64: BTreeMap<&'a str, String>,
}

impl<'a> Delivery<'a> {
    pub fn of(record: &Record<'a>, origin: Origin) -> Delivery<'a> {
        let event = cloud_events::structured(record).and_then(|json| String::from_utf8(json).ok());
        let event = event.and_then(|json| RawValue::from_string(json).ok());
        let is_event = event.is_some();
        let mut delivery = Delivery { timestamp_ms: record.timestamp_ms, event, ..Delivery::default() };
        for (names, bytes) in [
            (["key", "key_base64"], record.key),
            (["subject", "subject_base64"], subject_of(record)),
            (["body", "body_base64"], record.value.filter(|_| !is_event)),
        ] {
            let Some(bytes) = bytes else { continue };
            match text_of(bytes) {
                Some(text) => delivery.parts.insert(names[0], text.into()),
                None => delivery.parts.insert(names[1], base64::write(bytes).into()),
            };
        }
        let is_shown = |name: &str| name.as_bytes() != SUBJECT && !(is_event && holds_attribute(name));
        for (name, value) in shared_headers(record, origin).take(HEADERS_MAX) {
            let Some(name) = text_of(name).filter(|name| is_shown(name)) else { continue };
            match value.map(|bytes| text_of(bytes).ok_or(bytes)).transpose() {
                Ok(text) => _ = delivery.headers.entry(name).or_insert(text),
                Err(bytes) => _ = delivery.headers_base64.entry(name).or_insert_with(|| base64::write(bytes)),
            }
        }
        delivery
    }
}

/// One line of JSON.
pub fn json_line(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("every key of a response is a text")
}

fn holds_attribute(name: &str) -> bool {
    name == cloud_event::CONTENT_TYPE
        || name == cloud_event::LITERALS
        || Spelling::Stored.attribute(name.as_bytes()).is_some()
}

/// JSON would spend six bytes on each other control character.
fn text_of(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|_| bytes.iter().all(|byte| *byte >= b' ' || b"\t\n\r".contains(byte)))
}
