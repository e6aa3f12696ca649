// SPDX-License-Identifier: Apache-2.0
//! One stored record as an operator sees the record, whichever protocol wrote it.
//!
//! Owns: the shape, and the bounds of its parts. Must not know: how the record was found.

use crate::admin::dialect::{Decoded, MessageDialect};
use crate::admin::host::Host;
use crate::admin::messages::{Encoding, MessageState, Payload, RecordHeader};
use crate::admin::schemas::Decoder;
use crate::admin::{AdminError, Fields, Result};
use bytes::Bytes;
use contract::cloud_event;
use kernel::api::browse::{BrowsedRecord, RecordStatus};
use kernel::api::find::ID_HEADER;
use kernel::api::origin::Origin;
use kernel::api::queue::{Delivery, Lease};
use kernel::ledger::queue::{Handle, RecordState};
use model::PartitionId;
use model::batch::Record;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

const HEADERS_MAX: usize = 100;
/// A caller that asks for a long body also gets one header for each KiB of that size, up to this number.
const ASKED_HEADERS_MAX: usize = 4_096;
/// Ids and the names of headers are cut at this size. Keys and values are cut like the body, but never below it.
const FIELD_BYTES_MAX: usize = 4 * 1024;

/// A message in a topic or a queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StoredMessage {
    /// The partition's index; null outside a topic.
    pub partition: Option<u32>,
    /// The position in the partition, or in the queue's order of arrival.
    pub offset: u64,
    /// Milliseconds since 1970.
    pub timestamp_ms: i64,
    /// The protocol that wrote the message.
    pub protocol: String,
    /// The record's key: AMQP's routing key, RocketMQ's first key, or MQTT's topic name.
    pub key: Option<Payload>,
    /// The message id that the publisher gave.
    pub id: Option<String>,
    /// The fields that only the writing protocol has, such as AMQP's `exchange`, RocketMQ's `tag` or MQTT's `qos`.
    pub properties: Fields,
    /// The first 100 headers or more. Each value is cut like the body, but not below 4 KiB.
    pub headers: Vec<RecordHeader>,
    /// The number of all headers.
    #[serde(default)]
    pub header_count: usize,
    /// The first 100 attributes of a CloudEvent in binary or structured mode, each cut at 4 KiB; null for no event.
    pub event: Option<Fields>,
    /// The body.
    pub value: Option<Payload>,
    /// The state in a queue; null outside a queue.
    pub state: Option<MessageState>,
    /// The connection that holds a delivered message.
    pub connection_id: Option<u64>,
    /// The time at which a held message becomes ready, in milliseconds since 1970.
    pub due_at_ms: Option<u64>,
    /// The failed deliveries, if the queue counts them.
    pub failures: u32,
}

impl StoredMessage {
    /// True if a part of the key, the body or the headers is missing.
    pub fn is_cut(&self) -> bool {
        let values = self.headers.iter().flat_map(|header| &header.value);
        self.headers.len() < self.header_count || values.chain(&self.key).chain(&self.value).any(Payload::is_cut)
    }
}

/// A record on its way into an answer. A topic's record takes the form of a delivery, which every head can decode.
pub(super) struct Seen {
    pub partition: Option<u32>,
    pub delivery: Delivery,
    pub status: Option<RecordStatus>,
}

impl From<BrowsedRecord> for Seen {
    fn from(BrowsedRecord { delivery, status }: BrowsedRecord) -> Seen {
        Seen { partition: None, delivery, status: Some(status) }
    }
}

impl Seen {
    pub fn in_topic(partition: u32, offset: u64, record: &Record<'_>, origin: Origin) -> Seen {
        Seen { partition: Some(partition), delivery: delivery_of(offset, record, origin), status: None }
    }

    pub fn offset(&self) -> u64 {
        self.delivery.lease.handle.key
    }

    pub fn state(&self) -> Option<MessageState> {
        self.status.map(|status| match status.state {
            RecordState::Ready => MessageState::Ready,
            RecordState::Leased => MessageState::Delivered,
            RecordState::Held => MessageState::Held,
        })
    }

    pub fn record(&self) -> Result<Record<'_>> {
        let record = Record::of(&self.delivery.record, self.delivery.timestamp_ms);
        record.ok_or_else(|| AdminError::conflict(format!("the record at offset {} is malformed", self.offset())))
    }

    /// The body is cut at `value_bytes_max`.
    pub async fn show(&self, host: &dyn Host, decoder: &mut Decoder, value_bytes_max: usize) -> Result<StoredMessage> {
        let mut shown = self.undecoded(host, value_bytes_max)?;
        decoder.add(&self.record()?, [shown.key.as_mut(), shown.value.as_mut()], value_bytes_max).await;
        Ok(shown)
    }

    fn undecoded(&self, host: &dyn Host, value_bytes_max: usize) -> Result<StoredMessage> {
        let record = self.record()?;
        let origin = self.delivery.origin;
        let dialect = dialect_of(host.message_dialects(), origin);
        let Decoded { key, properties, headers } =
            dialect.and_then(|dialect| dialect.decode(&self.delivery)).unwrap_or_default();
        let field = |bytes: &[u8]| Payload::new(bytes, Encoding::Text, FIELD_BYTES_MAX);
        let long = |bytes: &[u8]| Payload::new(bytes, Encoding::Text, value_bytes_max.max(FIELD_BYTES_MAX));
        let header = |name: &[u8], value: Option<&[u8]>| RecordHeader {
            name: field(name).data,
            value: value.map(long),
            typed: false,
        };
        let headers_max = (value_bytes_max / 1024).clamp(HEADERS_MAX, ASKED_HEADERS_MAX);
        let shared_count = (record.header_count.max(0) as usize).saturating_sub(usize::from(origin > Origin::VERBATIM));
        let header_count = headers.as_ref().map_or(shared_count, Fields::len);
        let headers = match headers {
            Some(typed) => {
                let row = |(name, value): (&String, &Value)| RecordHeader {
                    typed: !value.is_string(),
                    ..header(name.as_bytes(), Some(text_of(value).as_bytes()))
                };
                typed.iter().take(headers_max).map(row).collect()
            }
            None => {
                let reworded = |(name, value): (&[u8], Option<&[u8]>)| {
                    let shown = dialect.zip(value).and_then(|(dialect, value)| dialect.shown_header(name, value));
                    header(name, shown.as_ref().map(String::as_bytes).or(value))
                };
                shared_headers(&record, origin).take(headers_max).map(reworded).collect()
            }
        };
        let id = record.headers().find(|(name, _)| *name == ID_HEADER).and_then(|(_, id)| id);
        let event = cloud_event::of_record(&record).map(|event| {
            let attributes = event.attributes().iter().take(HEADERS_MAX);
            attributes.map(|one| (one.name.to_string(), field(one.value.as_bytes()).data.into())).collect()
        });
        let mut dialects = host.message_dialects().iter().map(|dialect| &**dialect);
        let writer = dialect.or_else(|| dialects.find(|it| origin == Origin::COPIED && it.has_converted(&record)));
        Ok(StoredMessage {
            partition: self.partition,
            offset: self.offset(),
            timestamp_ms: record.timestamp_ms,
            protocol: writer.map_or_else(|| host.log_dialect().protocol(), |dialect| dialect.protocol()).to_owned(),
            key: key.as_ref().map(String::as_bytes).or(record.key).map(long),
            id: id.map(|id| field(id).data),
            properties,
            headers,
            header_count,
            event,
            value: record.value.map(|value| Payload::new(value, Encoding::Text, value_bytes_max)),
            state: self.state(),
            connection_id: self.status.and_then(|status| status.connection).map(|connection| connection.0),
            due_at_ms: self.status.and_then(|status| status.due_ms),
            failures: self.delivery.failures,
        })
    }
}

/// Copies a topic's record, which lets go of the batch around the record.
pub(super) fn delivery_of(offset: u64, record: &Record<'_>, origin: Origin) -> Delivery {
    Delivery {
        consumer: None,
        lease: Lease { queue: PartitionId(0), handle: Handle { lane: 0, key: offset, number: 0 } },
        redelivered: false,
        failures: 0,
        timestamp_ms: record.timestamp_ms,
        record: Bytes::copy_from_slice(record.fields),
        available_bytes: 0,
        origin,
        topic: None,
        deaths: None,
        remaining: None,
    }
}

pub(super) fn dialect_of(dialects: &[Box<dyn MessageDialect>], origin: Origin) -> Option<&dyn MessageDialect> {
    dialects.iter().map(|dialect| &**dialect).find(|dialect| dialect.origin() == origin)
}

/// The headers without the binary header that a head writes first.
pub(super) fn shared_headers<'a>(
    record: &Record<'a>,
    origin: Origin,
) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
    record.headers().skip(usize::from(origin > Origin::VERBATIM))
}

/// A typed header as text, with a string unquoted.
pub(super) fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
