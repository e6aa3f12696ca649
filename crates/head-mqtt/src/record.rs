// SPDX-License-Identifier: Apache-2.0
//! Converts messages to records, and the records of every protocol to messages.
//!
//! ```text
//! topic name                                        key, swapped (`topic.rs`)
//! payload                                           value
//! the rest                                          header `mqtt`, always first
//! content type, correlation data, response topic    headers `content-type`, `correlation-id`, `reply-to` (swapped)
//! topic name, if a user property is `subject`       header `subject`, swapped
//! user properties                                   further headers, in order; `events.rs` renames a CloudEvent's
//!
//! header `mqtt`: flags u8 | count of named headers u8 | publisher u64 | [expires ms u64] | [subscription id u32]
//! flags: bits 0-1 QoS, 2 retain, 3 has a payload format, 4 the payload format, 5 expires, 6 addressed, 7 an event
//! ```
//! Invariant: the head believes the header `mqtt` only in records of its own origin.

use crate::message::Message;
use crate::wire::properties::{self, *};
use crate::wire::{Fault, Qos, Reader, as_text};
use crate::{ORIGIN, events, topic};
use bytes::Bytes;
use kernel::api::origin::Origin;
use kernel::api::queue::{Delivery, Promise, Route};
use model::batch::{self, Builder, Record};
use model::cloud_event::{Attribute, CloudEvent, Spelling};
use std::borrow::Cow;

const MQTT: &[u8] = b"mqtt";
/// Overrides the key of another protocol's record as its routing key.
pub const SUBJECT: &[u8] = b"subject";
/// The properties that have a header name in all protocols.
pub const NAMED: [(u8, &[u8]); 3] =
    [(CONTENT_TYPE, b"content-type"), (CORRELATION_DATA, b"correlation-id"), (RESPONSE_TOPIC, b"reply-to")];

const RETAIN: u8 = 1 << 2;
const HAS_FORMAT: u8 = 1 << 3;
const IS_UTF8: u8 = 1 << 4;
const EXPIRES: u8 = 1 << 5;
const ADDRESSED: u8 = 1 << 6;
const IS_EVENT: u8 = 1 << 7;

/// The content of the header `mqtt`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks {
    pub qos: Qos,
    pub retain: bool,
    pub is_utf8: Option<bool>,
    /// The number of leading headers that are properties. Later headers are user properties, whatever their names.
    pub named_count: u8,
    pub publisher: u64,
    pub expires_ms: Option<u64>,
    /// Set in a copy for one subscription, whose QoS and retain flag are final. Holds the subscription id, or 0.
    pub addressed: Option<u32>,
    /// The user properties are the attributes of a CloudEvent, and have their stored names.
    pub is_event: bool,
}

impl Marks {
    const FOREIGN: Marks = Marks {
        qos: Qos::AtLeastOnce,
        retain: false,
        is_utf8: None,
        named_count: 0,
        publisher: 0,
        expires_ms: None,
        addressed: None,
        is_event: false,
    };

    fn put(&self, headers: &mut Vec<u8>) {
        let bit = |flag: u8, is_set: bool| if is_set { flag } else { 0 };
        let flags = self.qos as u8
            | bit(RETAIN, self.retain)
            | bit(HAS_FORMAT, self.is_utf8.is_some())
            | bit(IS_UTF8, self.is_utf8 == Some(true))
            | bit(EXPIRES, self.expires_ms.is_some())
            | bit(ADDRESSED, self.addressed.is_some())
            | bit(IS_EVENT, self.is_event);
        let expires = self.expires_ms.map(u64::to_be_bytes);
        let addressed = self.addressed.map(u32::to_be_bytes);
        let expires = expires.as_slice().as_flattened();
        let addressed = addressed.as_slice().as_flattened();
        let chunks = [&[flags, self.named_count][..], &self.publisher.to_be_bytes(), expires, addressed];
        batch::write_header_of(headers, MQTT, &chunks);
    }

    fn read(mut reader: Reader<'_>) -> Result<Marks, Fault> {
        let flags = reader.u8()?;
        let has = |flag: u8| flags & flag != 0;
        Ok(Marks {
            qos: Qos::from_bits(flags)?,
            retain: has(RETAIN),
            is_utf8: has(HAS_FORMAT).then_some(has(IS_UTF8)),
            named_count: reader.u8()?,
            publisher: reader.u64()?,
            expires_ms: has(EXPIRES).then(|| reader.u64()).transpose()?,
            addressed: has(ADDRESSED).then(|| reader.u32()).transpose()?,
            is_event: has(IS_EVENT),
        })
    }
}

/// Collects records for one route.
#[derive(Debug, Default)]
pub struct Writer {
    records: Builder,
    headers: Vec<u8>,
}

impl Writer {
    pub fn count(&self) -> usize {
        self.records.count() as usize
    }

    pub fn bytes(&self) -> usize {
        self.records.bytes()
    }

    /// Adds a message whose swapped topic is `key`. `addressed` becomes [`Marks::addressed`].
    pub fn push(&mut self, now_ms: u64, key: &[u8], message: &Message<'_>, addressed: Option<u32>) {
        let Message { qos, retain, publisher, properties, payload, .. } = *message;
        let named = NAMED.map(|(id, name)| Some((id, name, properties.bytes(id)?)));
        let is_event = events::is_binary(properties);
        // Other protocols would take a user property `subject` for the routing key, unless the key comes first.
        let states_key = !is_event && properties.iter().any(|(_, value)| matches!(value, Value::Pair(SUBJECT, _)));
        let named_count = named.iter().flatten().count() as u8 + u8::from(states_key);
        let is_utf8 = properties.number(PAYLOAD_FORMAT).map(|format| format == 1);
        let headers = &mut self.headers;
        headers.clear();
        headers.reserve(32 + properties.0.len());
        Marks { qos, retain, is_utf8, named_count, publisher, expires_ms: message.expires_ms(), addressed, is_event }
            .put(headers);
        for (id, name, value) in named.into_iter().flatten() {
            let swapped: Option<Vec<u8>> = (id == RESPONSE_TOPIC).then(|| topic::swapped(value).collect());
            batch::write_header(headers, name, Some(swapped.as_deref().unwrap_or(value)));
        }
        if states_key {
            batch::write_header(headers, SUBJECT, Some(key));
        }
        let mut count = 1 + i32::from(named_count);
        for (_, value) in properties.iter() {
            if let Value::Pair(name, value) = value {
                let name = if is_event { events::stored_name(name) } else { name.into() };
                batch::write_header(headers, &name, Some(value));
                count += 1;
            }
        }
        self.records.push(now_ms as i64, Some(key), Some(payload), (count, headers));
    }

    /// Adds a copy of one of this head's records, with other marks.
    pub fn push_copy(&mut self, record: &Record<'_>, marks: &Marks) {
        self.headers.clear();
        marks.put(&mut self.headers);
        record.headers().skip(1).for_each(|(name, value)| batch::write_header(&mut self.headers, name, value));
        self.records.push(record.timestamp_ms, record.key, record.value, (record.header_count, &self.headers));
    }

    /// Routes the records, of which there must be one at least, to the subscribers of their key.
    pub fn publish(self, key: Bytes, timing: Timing) -> Route {
        let Timing { ttl_ms, delay_ms, promise } = timing;
        let batch = self.records.finish(ORIGIN.numbering());
        let route = Route::plain(topic::exchange(&key).into(), vec![key], batch, ORIGIN);
        Route { ttl_ms, delay_ms, insists_on_delay: delay_ms.is_some(), promise, ..route }
    }

    /// Routes the records, of which there must be one at least, to one queue.
    pub fn address(self, queue: &str) -> Route {
        let key = Bytes::copy_from_slice(queue.as_bytes());
        Route::plain("".into(), vec![key], self.records.finish(ORIGIN.numbering()), ORIGIN)
    }
}

/// The times and the promise that all records of a route share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    ttl_ms: Option<u64>,
    delay_ms: Option<u64>,
    promise: Promise,
}

impl Timing {
    /// A QoS 2 message gets no TTL: the kernel would also drop a message whose handshake has begun.
    pub fn of(message: &Message<'_>, delay_s: u32) -> Timing {
        let ttl_ms = message.lifetime_ms().filter(|_| message.qos != Qos::ExactlyOnce);
        let delay_ms = (delay_s > 0).then_some(u64::from(delay_s) * 1000);
        let promise = if message.qos == Qos::AtMostOnce { Promise::Nothing } else { Promise::Storage };
        Timing { ttl_ms, delay_ms, promise }
    }
}

/// Routes a single message.
pub fn route(now_ms: u64, message: &Message<'_>, delay_s: u32) -> Route {
    let mut writer = Writer::default();
    let key = topic::key(message.topic);
    writer.push(now_ms, &key, message, None);
    writer.publish(key.into(), Timing::of(message, delay_s))
}

/// A delivered record as an MQTT client sees it.
#[derive(Clone, Copy, Debug)]
pub struct Delivered<'a> {
    pub record: Record<'a>,
    pub marks: Marks,
    /// The routing key.
    pub key: &'a [u8],
    pub is_own: bool,
    /// The first header is the reserved header of the head that wrote the record.
    has_reserved_header: bool,
}

impl<'a> Delivered<'a> {
    /// Returns `None` if the record is malformed.
    pub fn of(delivery: &'a Delivery) -> Option<Delivered<'a>> {
        Delivered::read(Record::of(&delivery.record, delivery.timestamp_ms)?, delivery.origin)
    }

    /// Like [`Delivered::of`], for a record without the kernel's metadata.
    #[inline]
    pub fn read(record: Record<'a>, origin: Origin) -> Option<Delivered<'a>> {
        let is_own = origin == ORIGIN;
        let (marks, subject) = if is_own {
            let (MQTT, Some(marks)) = record.headers().next()? else { return None };
            (Marks::read(Reader(marks)).ok()?, None)
        } else {
            (Marks::FOREIGN, record.headers().find(|(name, _)| *name == SUBJECT).and_then(|(_, subject)| subject))
        };
        let has_reserved_header = origin > Origin::VERBATIM;
        Some(Delivered { record, marks, key: subject.or(record.key).unwrap_or_default(), is_own, has_reserved_header })
    }

    /// Appends the message's properties. Headers that MQTT cannot express are left out.
    pub fn put_properties(&self, now_ms: u64, out: &mut Vec<u8>) {
        if self.marks.is_event {
            self.put_renamed(now_ms, out, |name| Some(events::published_name(name).into()));
        } else if !self.is_own
            && let Some(event) = CloudEvent::of_binary(&self.record)
        {
            self.put_renamed(now_ms, out, |name| event.other_header(Spelling::Bare, name));
            put_attributes(&event, out);
        } else {
            self.put_stored_properties(now_ms, out);
        }
    }

    /// Like [`Delivered::put_properties`], but the attributes of a CloudEvent keep their stored names.
    pub(crate) fn put_stored_properties(&self, now_ms: u64, out: &mut Vec<u8>) {
        self.put_renamed(now_ms, out, |name| Some(name.into()));
    }

    /// `rename` gives the user property of a header, or `None` to leave the header out.
    fn put_renamed(&self, now_ms: u64, out: &mut Vec<u8>, rename: impl Fn(&'a [u8]) -> Option<Cow<'a, [u8]>>) {
        if let Some(is_utf8) = self.marks.is_utf8 {
            properties::put(out, PAYLOAD_FORMAT, Value::Number(is_utf8.into()));
        }
        if let Some(expires_ms) = self.marks.expires_ms {
            let left_s = expires_ms.saturating_sub(now_ms).div_ceil(1000);
            properties::put(out, MESSAGE_EXPIRY, Value::Number(u32::try_from(left_s).unwrap_or(u32::MAX)));
        }
        let mut unused = NAMED.map(Some);
        let mut has_seen_key = false;
        for (index, (name, value)) in self.record.headers().skip(self.has_reserved_header.into()).enumerate() {
            let may_be_named = !self.is_own || index < self.marks.named_count.into();
            let named = unused.iter_mut().find_map(|slot| slot.take_if(|(_, known)| may_be_named && *known == name));
            let is_key = may_be_named && name == SUBJECT && !std::mem::replace(&mut has_seen_key, true);
            if let Some((id, _)) = named {
                put_header(out, id, name, value.unwrap_or_default());
            } else if !is_key && let Some(name) = rename(name) {
                put_header(out, USER_PROPERTY, &name, value.unwrap_or_default());
            }
        }
    }
}

/// Appends the attributes of another protocol's event as user properties. The content type is among them, as in the
/// binding's example, because the SDK for JavaScript looks only there.
pub(crate) fn put_attributes(event: &CloudEvent<'_>, out: &mut Vec<u8>) {
    for Attribute { name, value, .. } in event.attributes() {
        put_header(out, USER_PROPERTY, name.as_bytes(), value.as_bytes());
    }
}

fn put_header(out: &mut Vec<u8>, id: u8, name: &[u8], value: &[u8]) {
    match id {
        CORRELATION_DATA if value.len() <= u16::MAX.into() => properties::put(out, id, Value::Bytes(value)),
        _ if as_text(name).is_none() || as_text(value).is_none() => {}
        USER_PROPERTY => properties::put(out, id, Value::Pair(name, value)),
        RESPONSE_TOPIC => {
            let response_topic: Vec<u8> = topic::swapped(value).collect();
            if topic::is_name(&response_topic) {
                properties::put(out, id, Value::Bytes(&response_topic));
            }
        }
        _ => properties::put(out, id, Value::Bytes(value)),
    }
}
