// SPDX-License-Identifier: Apache-2.0
//! Converts messages to records and back. An AMQP message becomes one record that Kafka clients can read, and
//! round-trips byte for byte. A record from another protocol becomes the closest equivalent message.
//!
//! ```text
//! AMQP               record
//! routing key        key; a different `x-key` header becomes the key, and the routing key moves to header `subject`
//! body               value
//! most properties    headers with the specification's names: `content-type`, `correlation-id` ...
//! timestamp          header `timestamp`, and the record's time if it is plausible (otherwise the arrival time)
//! headers            headers of the same names, in order, between `content-encoding` and `correlation-id`
//! the rest           header `amqp`, always first
//! ```
//! Every header's value is text or bytes. The `amqp` header restores the types (`typed.rs`):
//!
//! ```text
//! flags u16 | delivery mode u8 if flagged | priority u8 if flagged | exchange short string | one mark per header
//! ```
//! The flags are the property flags, whose two lowest bits are unused. Bit 0 means that `subject` is the second header.
//! That header also precedes an application's own `subject`, because other protocols route by the first one.
//! Bit 1 marks a CloudEvent, whose attributes have other names and marks (`events.rs`).
//!
//! The `amqp` header is trusted only in records that this head wrote. Other records' headers become properties only
//! where harmless: an unverified `user-id` stays a plain header.

use super::events::{self, Published};
use super::put_short;
use super::typed::{self, Typed};
use crate::errors::Refusal;
use crate::session::publish_checks::expiration_ms;
use crate::session::{Content, Publish};
use crate::wire::{Properties, RawField, ShortString, Table, TableWriter, Value, frame};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kernel::api::origin::Origin;
use kernel::api::queue::{Attributes, Death, Deaths, Delivery, Route};
use kernel::ledger::queue::SettleReason;
use model::batch::{self, Builder, Record};
use model::cloud_event::{CloudEvent, Spelling};
use model::{Now, Offset};
use std::sync::Arc;

/// The header that holds the data to rebuild the message.
const AMQP: &[u8] = b"amqp";
const SUBJECT: &[u8] = b"subject";

/// Flag in [`AMQP`]: the `subject` header follows.
const HAS_SUBJECT: u16 = 1;
/// Flag in [`AMQP`]: the marks of an event replace the tags.
const IS_EVENT: u16 = 2;

/// Flag bits of the properties that need special handling.
const HEADERS: u16 = 13;
const DELIVERY_MODE: u16 = 12;
const PRIORITY: u16 = 11;
const EXPIRATION: u16 = 8;
const TIMESTAMP: u16 = 6;
const USER_ID: u16 = 4;

/// The highest and lowest property bits.
const FIRST: u16 = 15;
const LAST: u16 = 2;

/// The name of the record header that holds a property.
fn name(flag: u16) -> &'static [u8] {
    match flag {
        15 => b"content-type",
        14 => b"content-encoding",
        10 => b"correlation-id",
        9 => b"reply-to",
        EXPIRATION => b"expiration",
        7 => b"message-id",
        TIMESTAMP => b"timestamp",
        5 => b"type",
        USER_ID => b"user-id",
        3 => b"app-id",
        _ => b"cluster-id",
    }
}

fn has(flags: u16, flag: u16) -> bool {
    flags & (1 << flag) != 0
}

/// Limits of a batch that combines several publishes.
const SHARED_BYTES_MAX: usize = 64 * 1024;
const SHARED_RECORDS_MAX: i32 = 256;

/// Batches consecutive publishes with the same routing into one route. Reuses its buffers.
#[derive(Debug, Default)]
pub struct Writer {
    pub typed: Typed,
    headers: Vec<u8>,
    tags: Vec<u8>,
    /// Cache of the last exchange name, which most publishes repeat.
    exchange: Option<(ShortString, Arc<str>)>,
    open: Option<OpenRoute>,
    /// Size of the last batch, used to preallocate the next.
    batch_bytes: usize,
}

/// A route that may take more records.
#[derive(Debug)]
struct OpenRoute {
    routing: Routing,
    records: Builder,
}

/// The routing and delivery options that all records of a batch share.
#[derive(Debug, PartialEq)]
struct Routing {
    topic: Arc<str>,
    keys: Vec<Bytes>,
    attributes: Option<Box<Attributes>>,
    priority: u8,
    ttl_ms: Option<u64>,
    delay_ms: Option<u64>,
}

/// The headers that affect routing, collected in one pass.
#[derive(Default)]
struct RoutingHeaders {
    more_keys: Vec<Bytes>,
    record_key: Option<Bytes>,
    /// The application has a header `subject`, which other protocols must not take for the routing key.
    has_own_subject: bool,
    /// A header may be the attribute `specversion`. Only such a message pays for a closer look.
    may_be_event: bool,
    event: Option<Published>,
    delay_ms: Option<u64>,
}

impl Writer {
    pub fn new(typed: Typed) -> Writer {
        Writer { typed, ..Writer::default() }
    }

    /// Adds a publish to the open route. Returns false if the publish does not fit; call [`Writer::finish`] and retry.
    /// `reply_to` overrides the property of that name.
    ///
    /// # Errors
    /// The exchange's name is not UTF-8.
    pub fn put(&mut self, now: Now, publish: &Publish, reply_to: Option<&ShortString>) -> Result<bool, Refusal> {
        let Publish { method, properties, .. } = publish;
        let topic = self.exchange(&method.exchange)?;
        self.tags.clear();
        let mut found = RoutingHeaders::default();
        if let Some(headers) = &properties.headers {
            headers.raw().for_each(|field| self.scan_header(headers, &field, &mut found));
            if found.may_be_event {
                self.scan_event(properties, headers, &mut found);
            }
        }
        let is_default = method.exchange.is_empty();
        let attributes = if is_default { None } else { attributes(properties) };
        let ttl_ms = properties.expiration.as_ref().and_then(|given| expiration_ms(given).ok());
        let delay_ms = found.delay_ms.filter(|_| !is_default);
        let priority = properties.priority.unwrap_or(0);
        if let Some(OpenRoute { routing, records }) = &self.open {
            let is_same = Arc::ptr_eq(&routing.topic, &topic)
                && routing.keys.len() == 1
                && routing.keys[0] == method.routing_key.as_bytes()
                && found.more_keys.is_empty()
                && (routing.priority, routing.ttl_ms, routing.delay_ms) == (priority, ttl_ms, delay_ms)
                && routing.attributes == attributes;
            let is_full =
                records.count() >= SHARED_RECORDS_MAX || records.bytes() + publish.content.bytes() > SHARED_BYTES_MAX;
            if !is_same || is_full {
                return Ok(false);
            }
        } else {
            let mut keys = Vec::with_capacity(1 + found.more_keys.len());
            keys.push(method.routing_key.bytes());
            keys.append(&mut found.more_keys);
            let routing = Routing { topic, keys, attributes, priority, ttl_ms, delay_ms };
            self.open = Some(OpenRoute { routing, records: Builder::with_spare_capacity(self.batch_bytes) });
        }
        self.record(now, publish, &found, reply_to);
        Ok(true)
    }

    /// Closes and returns the open route.
    pub fn finish(&mut self) -> Option<Route> {
        let OpenRoute { routing, records } = self.open.take()?;
        let Routing { topic, keys, attributes, priority, ttl_ms, delay_ms } = routing;
        let batch = records.finish(super::ORIGIN.numbering());
        self.batch_bytes = batch.bytes().len();
        Some(Route { attributes, priority, ttl_ms, delay_ms, ..Route::plain(topic, keys, batch, super::ORIGIN) })
    }

    fn exchange(&mut self, exchange: &ShortString) -> Result<Arc<str>, Refusal> {
        if let Some((known, name)) = &self.exchange
            && known == exchange
        {
            return Ok(name.clone());
        }
        let name = super::name(exchange)?;
        // Copy the name: a slice would pin the whole input buffer.
        self.exchange = Some((ShortString::clipped(&name), name.clone()));
        Ok(name)
    }

    fn scan_header(&mut self, headers: &Table, field: &RawField<'_>, found: &mut RoutingHeaders) {
        let mut add_keys = |value: &[u8]| {
            let keys = crate::wire::Array::new(headers.slice_ref(value)).unwrap_or_default();
            found.more_keys.extend(keys.iter().filter_map(|key| match key {
                Value::String(key) => Some(key),
                _ => None,
            }));
        };
        match field.name {
            b"CC" => add_keys(field.value),
            b"BCC" => {
                add_keys(field.value);
                // Consumers must not see `BCC`.
                return;
            }
            b"x-key" if matches!(field.tag, b'S' | b'x') => found.record_key = Some(headers.slice_ref(field.value)),
            // Clients choose the width of an integer, so only its digits make equal keys.
            b"x-key" => {
                if let Some(super::Number::Int(key)) = super::number(field) {
                    found.record_key = Some(key.to_string().into());
                }
            }
            SUBJECT => found.has_own_subject = true,
            b"x-delay" => found.delay_ms = delay_ms(field),
            name => found.may_be_event |= name.ends_with(b"specversion"),
        }
        self.typed.put_mark(field, &mut self.tags);
    }

    fn scan_event(&mut self, properties: &Properties, headers: &Table, found: &mut RoutingHeaders) {
        found.event = Published::of(properties);
        let Some(event) = found.event else { return };
        found.record_key = found.record_key.take().or_else(|| event.partition_key(headers));
        self.tags.clear();
        event.put_marks(kept_fields(headers), self.typed, &mut self.tags);
    }

    fn record(&mut self, now: Now, publish: &Publish, found: &RoutingHeaders, reply_to: Option<&ShortString>) {
        let Publish { method, properties, content, .. } = publish;
        let routing_key = method.routing_key.as_bytes();
        let record_key = found.record_key.as_deref();
        let key = record_key.or((!routing_key.is_empty()).then_some(routing_key));
        let has_subject = found.has_own_subject || record_key.is_some_and(|key| key != routing_key);
        let mut flags = (&content.properties[..]).try_get_u16().unwrap_or(0);
        if has_subject {
            flags |= HAS_SUBJECT;
        }
        if found.event.is_some() {
            flags |= IS_EVENT;
        }

        let out = &mut self.headers;
        out.clear();
        let mut vector = [0; 2 + 2 + 1 + 255];
        let mut length = 2;
        vector[..2].copy_from_slice(&flags.to_be_bytes());
        for small in [properties.delivery_mode, properties.priority].into_iter().flatten() {
            vector[length] = small;
            length += 1;
        }
        let exchange = method.exchange.as_bytes();
        vector[length] = exchange.len() as u8;
        vector[length + 1..length + 1 + exchange.len()].copy_from_slice(exchange);
        length += 1 + exchange.len();
        batch::write_header_of(out, AMQP, &[&vector[..length], &self.tags]);
        let mut header_count = 1;
        let mut put = |out: &mut Vec<u8>, name: &[u8], value: Option<&[u8]>| {
            batch::write_header(out, name, value);
            header_count += 1;
        };
        if has_subject {
            put(out, SUBJECT, Some(routing_key));
        }
        let texts = [
            (15, &properties.content_type),
            (14, &properties.content_encoding),
            (10, &properties.correlation_id),
            (9, &properties.reply_to),
            (EXPIRATION, &properties.expiration),
            (7, &properties.message_id),
            (5, &properties.kind),
            (4, &properties.user_id),
            (3, &properties.app_id),
            (2, &properties.cluster_id),
        ];
        for (flag, value) in texts {
            if flag == 10
                && let Some(headers) = &properties.headers
            {
                for field in kept_fields(headers) {
                    match found.event.and_then(|event| event.stored(&field)) {
                        Some((name, text)) => put(out, name.as_bytes(), Some(text.as_bytes())),
                        None => match self.typed.text_of(&field) {
                            Some(text) => put(out, field.name, Some(text.as_bytes())),
                            None => put(out, field.name, (field.tag != b'V').then_some(field.value)),
                        },
                    }
                }
            }
            if flag == 5
                && let Some(timestamp) = properties.timestamp
            {
                put(out, name(TIMESTAMP), Some(&self.typed.timestamp(timestamp)));
            }
            if let Some(value) = value {
                let value = reply_to.filter(|_| flag == 9).unwrap_or(value);
                put(out, name(flag), Some(value.as_bytes()));
            }
        }
        if let Some(open) = &mut self.open {
            let timestamp_ms = record_time_ms(now, properties.timestamp);
            open.records.push(timestamp_ms, key, Some(&content.body), (header_count, &self.headers));
        }
    }
}

/// A record's time: the property `timestamp` if it is plausible, and otherwise the arrival time.
///
/// RabbitMQ never interprets the property, so applications also send milliseconds, a zero or an uptime there, and the
/// head must not refuse them. But a topic's retention acts on the record's time. It would delete a confirmed message of
/// 1970 at once, and one message of the far future would keep all later records for ever.
fn record_time_ms(now: Now, timestamp_s: Option<u64>) -> i64 {
    const YEAR_2001_MS: u64 = 978_307_200_000;
    /// The default of Kafka's `message.timestamp.after.max.ms`.
    const AHEAD_MS_MAX: u64 = 3_600_000;
    let plausible = YEAR_2001_MS..=now.wall_ms.saturating_add(AHEAD_MS_MAX);
    let stated_ms = timestamp_s.map(|seconds| seconds.saturating_mul(1000));
    stated_ms.filter(|ms| plausible.contains(ms)).unwrap_or(now.wall_ms) as i64
}

/// The headers that consumers see.
fn kept_fields(headers: &Table) -> impl Iterator<Item = RawField<'_>> {
    headers.raw().filter(|field| field.name != b"BCC")
}

/// Reads `x-delay` as RabbitMQ's plugin does, which truncates fractions and parses text.
fn delay_ms(field: &RawField<'_>) -> Option<u64> {
    let ms = match (super::number(field), field.tag, field.value) {
        (Some(super::Number::Int(ms)), ..) => ms,
        (Some(super::Number::Float(ms)), ..) => ms as i64,
        (_, b'D', &[scale, a, b, c, d]) => {
            i64::from(u32::from_be_bytes([a, b, c, d])) / 10i64.checked_pow(scale.into())?
        }
        (_, b'S' | b'x', text) => std::str::from_utf8(text).ok()?.parse().ok()?,
        _ => return None,
    };
    u64::try_from(ms).ok().filter(|ms| *ms > 0)
}

/// The properties that an exchange may route by, besides the keys.
fn attributes(properties: &Properties) -> Option<Box<Attributes>> {
    let Properties { headers, message_id, correlation_id, timestamp, .. } = properties;
    let has_headers = headers.as_ref().is_some_and(|headers| !headers.is_empty());
    if !has_headers && message_id.is_none() && correlation_id.is_none() && timestamp.is_none() {
        return None;
    }
    let headers = headers.as_ref().map_or(Vec::new(), |headers| {
        let owned = |field: RawField<'_>| (headers.slice_ref(field.name), super::attribute_value(headers, &field));
        headers.raw().map(owned).collect()
    });
    Some(Box::new(Attributes {
        headers,
        message_id: message_id.as_ref().map(ShortString::bytes),
        correlation_id: correlation_id.as_ref().map(ShortString::bytes),
        timestamp: timestamp.map(|timestamp| Bytes::from(timestamp.to_string())),
    }))
}

/// A record as a consumer sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub exchange: ShortString,
    pub routing_key: ShortString,
    pub content: Content,
}

/// Converts a queue's delivery to a message. `out` is a reusable scratch buffer. `None` if the record is malformed.
pub fn message(delivery: &Delivery, out: &mut BytesMut) -> Option<Message> {
    message_with(BrokerHeaders { delivery, offset: None, expiration: None }, out)
}

/// Makes a message of the record at `offset` of a log. Returns `None` if the record is malformed.
pub fn of_log(delivery: &Delivery, offset: Offset, out: &mut BytesMut) -> Option<Message> {
    message_with(BrokerHeaders { delivery, offset: Some(offset), expiration: None }, out)
}

fn message_with(additions: BrokerHeaders<'_>, out: &mut BytesMut) -> Option<Message> {
    let delivery = additions.delivery;
    let record = &Record::of(&delivery.record, delivery.timestamp_ms)?;
    let own = (delivery.origin == super::ORIGIN).then(|| own(record, additions, out)).flatten();
    let body = record.value.map_or(Bytes::new(), |value| delivery.record.slice_ref(value));
    let (exchange, routing_key) = own.unwrap_or_else(|| {
        out.clear();
        foreign(record, additions, out)
    });
    let properties = out.split().freeze();
    let (exchange, routing_key) = match delivery.deaths.as_deref() {
        None => (exchange, routing_key),
        Some(Deaths { sent, .. }) => {
            let key = sent.keys.first().cloned().and_then(ShortString::new);
            (ShortString::clipped(&sent.topic), key.unwrap_or(routing_key))
        }
    };
    Some(Message { exchange, routing_key, content: Content { properties, body } })
}

/// Rebuilds the original properties, plus the broker's headers. `None` if the record lacks this head's layout.
fn own(record: &Record<'_>, additions: BrokerHeaders<'_>, out: &mut BytesMut) -> Option<(ShortString, ShortString)> {
    let delivery = additions.delivery;
    let mut headers = record.headers();
    let (AMQP, Some(mut vector)) = headers.next()? else { return None };
    let mut flags = vector.try_get_u16().ok()?;
    let delivery_mode = if has(flags, DELIVERY_MODE) { vector.try_get_u8().ok()? } else { 0 };
    let priority = if has(flags, PRIORITY) { vector.try_get_u8().ok()? } else { 0 };
    let exchange_bytes = usize::from(vector.try_get_u8().ok()?);
    let (exchange, marks) = vector.split_at_checked(exchange_bytes)?;
    let key = if flags & HAS_SUBJECT != 0 { headers.next()?.1 } else { record.key };
    let is_event = flags & IS_EVENT != 0;
    flags &= !(HAS_SUBJECT | IS_EVENT);

    let mut expiration = None;
    let additions = |expiration| BrokerHeaders { expiration, ..additions };
    let at = out.len();
    out.put_u16(0);
    for flag in (LAST..=FIRST).rev() {
        if flag == HEADERS && (has(flags, HEADERS) || additions(None).is_any()) {
            let mut marks_left = if has(flags, HEADERS) && !is_event { marks } else { &[] };
            flags |= 1 << HEADERS;
            let is_replaced = |name: &[u8]| additions(None).replace(name);
            let restored = if is_event { Some(events::restore(marks, &mut headers, is_replaced)?) } else { None };
            // `x-death` needs the expiration, which is stored after the headers.
            if delivery.deaths.is_some() && has(flags, EXPIRATION) {
                let mut marks = marks_left;
                let header_count = std::iter::from_fn(|| typed::restore(&mut marks, (b"", None))).count();
                let between = header_count + usize::from(has(flags, 10)) + usize::from(has(flags, 9));
                expiration = headers.clone().nth(between).and_then(|(_, value)| value);
            }
            let additions = additions(expiration);
            put_table(out, |out| {
                if let Some(restored) = &restored {
                    out.put_slice(restored);
                }
                while !marks_left.is_empty() {
                    let field = typed::restore(&mut marks_left, headers.next()?)?;
                    if !additions.replace(field.name) {
                        field.put(out);
                    }
                }
                additions.put(out);
                Some(())
            })?;
            continue;
        }
        if !has(flags, flag) {
            continue;
        }
        match flag {
            DELIVERY_MODE => out.put_u8(delivery_mode),
            PRIORITY => out.put_u8(priority),
            TIMESTAMP => out.put_u64(typed::read_timestamp(headers.next()?.1?)?),
            EXPIRATION if delivery.deaths.is_some() => {
                // A dead letter loses its expiration, so that it does not expire again.
                headers.next()?;
                flags &= !(1 << EXPIRATION);
            }
            _ => put_short(out, headers.next()?.1.filter(|text| text.len() <= 255)?),
        }
    }
    out[at..at + 2].copy_from_slice(&flags.to_be_bytes());
    // Slicing pins nothing extra: the body already keeps the record alive.
    let text =
        |text: &[u8]| ShortString::new(if text.is_empty() { Bytes::new() } else { delivery.record.slice_ref(text) });
    Some((text(exchange)?, text(key.unwrap_or_default())?))
}

fn put_table(out: &mut BytesMut, put: impl FnOnce(&mut BytesMut) -> Option<()>) -> Option<()> {
    let at = out.len();
    out.put_u32(0);
    put(out)?;
    let length = (out.len() - at - 4) as u32;
    out[at..at + 4].copy_from_slice(&length.to_be_bytes());
    Some(())
}

/// Converts a record from another protocol. Well-known headers become properties.
fn foreign(record: &Record<'_>, additions: BrokerHeaders<'_>, out: &mut BytesMut) -> (ShortString, ShortString) {
    let short = |value: &[u8]| {
        let is_short = value.len() <= 255 && std::str::from_utf8(value).is_ok();
        is_short.then(|| ShortString::new(Bytes::copy_from_slice(value))).flatten()
    };
    let mut properties = Properties::default();
    let mut subject = None;
    let mut headers = TableWriter::new();
    let event = CloudEvent::of_binary(record);
    // Only the head that wrote a record can read that record's first header.
    let shared = record.headers().skip(usize::from(additions.delivery.origin > Origin::VERBATIM));
    for (name, value) in shared.filter(|(name, _)| name.len() <= 255 && !additions.replace(name)) {
        let place = match name {
            SUBJECT => Some(&mut subject),
            b"content-type" => Some(&mut properties.content_type),
            b"content-encoding" => Some(&mut properties.content_encoding),
            b"correlation-id" => Some(&mut properties.correlation_id),
            b"reply-to" => Some(&mut properties.reply_to),
            b"message-id" => Some(&mut properties.message_id),
            b"type" => Some(&mut properties.kind),
            b"app-id" => Some(&mut properties.app_id),
            _ => None,
        };
        if let Some(place) = place
            && place.is_none()
            && let Some(value) = value.and_then(short)
        {
            *place = Some(value);
            continue;
        }
        let kept = event.as_ref().map_or(Some(name.into()), |event| event.other_header(Spelling::Long, name));
        let Some(name) = kept.as_deref() else { continue };
        let tag = match value {
            None => b'V',
            Some(text) if std::str::from_utf8(text).is_ok() => b'S',
            Some(_) => b'x',
        };
        headers = headers.raw(&RawField { name, tag, value: value.unwrap_or_default() });
    }
    if let Some(event) = &event {
        for (name, text) in event.delivered_headers(record, Spelling::Long) {
            headers = headers.raw(&RawField { name: name.as_bytes(), tag: b'S', value: text.as_bytes() });
        }
    }
    let routing_key = subject.or_else(|| record.key.and_then(short)).unwrap_or_default();
    if let Some(key) = record.key.filter(|key| *key != routing_key.as_bytes()) {
        let tag = if std::str::from_utf8(key).is_ok() { b'S' } else { b'x' };
        headers = headers.raw(&RawField { name: b"x-key", tag, value: key });
    }
    let mut added = BytesMut::new();
    additions.put(&mut added);
    let headers = headers.fields(&added).table();
    properties.headers = (!headers.is_empty()).then_some(headers);
    properties.timestamp = u64::try_from(record.timestamp_ms).ok().map(|ms| ms / 1000);
    out.extend_from_slice(&frame::properties_bytes(&properties));
    let exchange = additions.delivery.topic.as_ref().and_then(|topic| short(topic.as_bytes()));
    (exchange.unwrap_or_default(), routing_key)
}

/// The headers that the broker adds: delivery count, stream offset, the rest of a batch, and death history.
#[derive(Clone, Copy)]
struct BrokerHeaders<'a> {
    delivery: &'a Delivery,
    /// The record's offset, if read from a stream.
    offset: Option<Offset>,
    /// The original `expiration` property.
    expiration: Option<&'a [u8]>,
}

impl BrokerHeaders<'_> {
    fn is_any(&self) -> bool {
        self.delivery.failures > 0
            || self.delivery.deaths.is_some()
            || self.offset.is_some()
            || self.delivery.remaining.is_some()
    }

    /// Whether the broker overrides the publisher's header of this name.
    fn replace(&self, name: &[u8]) -> bool {
        (self.delivery.failures > 0 && name == b"x-delivery-count")
            || (self.offset.is_some() && name == b"x-stream-offset")
            || (self.delivery.remaining.is_some() && name == b"x-batch-remaining")
            || (self.delivery.deaths.is_some() && is_death_header(name))
    }

    fn put(&self, out: &mut BytesMut) {
        if self.delivery.failures > 0 {
            let count = i64::from(self.delivery.failures).to_be_bytes();
            RawField { name: b"x-delivery-count", tag: b'l', value: &count }.put(out);
        }
        if let Some(offset) = self.offset {
            RawField { name: b"x-stream-offset", tag: b'l', value: &offset.0.to_be_bytes() }.put(out);
        }
        if let Some(remaining) = self.delivery.remaining {
            RawField { name: b"x-batch-remaining", tag: b'I', value: &i32::from(remaining).to_be_bytes() }.put(out);
        }
        let Some(deaths) = &self.delivery.deaths else { return };
        let (Some(last), Some(first)) = (deaths.rows.first(), deaths.rows.iter().rev().min_by_key(|row| row.first_ms))
        else {
            return;
        };
        let text = |out: &mut BytesMut, name: &str, value: &[u8]| {
            RawField { name: name.as_bytes(), tag: b'S', value }.put(out);
        };
        for (which, row) in [("first", first), ("last", last)] {
            text(out, &format!("x-{which}-death-reason"), reason(row.why).as_bytes());
            text(out, &format!("x-{which}-death-queue"), row.queue.as_bytes());
            text(out, &format!("x-{which}-death-exchange"), &self.came_by(row).0);
        }
        let mut rows = TableWriter::new();
        for row in &deaths.rows {
            // The message lost its expiration at its first death.
            let expiration = self.expiration.filter(|_| std::ptr::eq(row, first));
            rows = rows.value(&Value::Table(self.row(row, expiration)));
        }
        RawField { name: b"x-death", tag: b'A', value: rows.array().as_bytes() }.put(out);
    }

    /// The exchange and keys that routed the message to the queue where it died.
    fn came_by(&self, row: &Death) -> (Bytes, Vec<Bytes>) {
        match &row.sent {
            Some(sent) => (Bytes::copy_from_slice(sent.topic.as_bytes()), sent.keys.clone()),
            None => published(self.delivery).unwrap_or_default(),
        }
    }

    fn row(&self, row: &Death, expiration: Option<&[u8]>) -> Table {
        let (exchange, keys) = self.came_by(row);
        let keys = keys.into_iter().fold(TableWriter::new(), |writer, key| writer.value(&Value::String(key)));
        let table = TableWriter::new()
            .field("count", &Value::I64(row.count as i64))
            .string("reason", reason(row.why))
            .string("queue", &row.queue)
            .field("time", &Value::Timestamp(row.first_ms / 1000))
            .field("exchange", &Value::String(exchange))
            .field("routing-keys", &Value::Array(keys.array()));
        match expiration {
            Some(expiration) => {
                table.field("original-expiration", &Value::String(Bytes::copy_from_slice(expiration))).table()
            }
            None => table.table(),
        }
    }
}

pub(super) fn is_death_header(name: &[u8]) -> bool {
    name == b"x-death" || name.starts_with(b"x-first-death-") || name.starts_with(b"x-last-death-")
}

/// The `reason` field of `x-death`.
pub(super) fn reason(why: SettleReason) -> &'static str {
    match why {
        SettleReason::Expired => "expired",
        SettleReason::Dropped => "maxlen",
        SettleReason::Failed => "delivery_limit",
        SettleReason::Rejected
        | SettleReason::Acked
        | SettleReason::Purged
        | SettleReason::Filtered
        | SettleReason::Aborted
        | SettleReason::Trimmed => "rejected",
    }
}

/// The exchange and the keys that a message was published with.
fn published(delivery: &Delivery) -> Option<(Bytes, Vec<Bytes>)> {
    let mut out = BytesMut::new();
    let bare = Delivery { deaths: None, failures: 0, ..delivery.clone() };
    let message = message(&bare, &mut out)?;
    let mut keys = vec![message.routing_key.bytes()];
    let headers = Properties::new(message.content.properties).ok()?.headers;
    if let Some(Value::Array(more)) = headers.and_then(|headers| headers.get("CC")) {
        keys.extend(more.iter().filter_map(|key| if let Value::String(key) = key { Some(key) } else { None }));
    }
    Some((message.exchange.bytes(), keys))
}
