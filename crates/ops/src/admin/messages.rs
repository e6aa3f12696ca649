// SPDX-License-Identifier: Apache-2.0
//! Single messages: publishing to an exchange, looking into a queue, taking from a queue, reading from a topic.
//!
//! Owns: the bounds of an answer, and the moment at which taken messages are settled.
//! Must not know: the meaning of a message's properties.
//!
//! Invariant: a take settles only the messages of a complete answer. A failed or abandoned take returns every message
//! to its queue.

use super::dialect::Envelope;
use super::error::optional;
use super::host::Link;
use super::schemas::{Decoded, Decoder};
use super::{Admin, AdminError, Fields, Result, Scope, offsets, queues, topics};
use bytes::Bytes;
use contract::memory::Exhausted;
use contract::tasks::Shared;
use kernel::api::command::{Isolation, Publish, Read};
use kernel::api::error::PublishError;
use kernel::api::queue::{Lease, Peek, Promise, QueueError, Route, Settle, SettleAction, TakenRecord};
use kernel::auth::Principal;
use kernel::ledger::queue::RecordState;
use kernel::{Command, Reply};
use model::batch::{self, Header};
use model::{Offset, ShardId, base64};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An answer ends with the message that crosses this size.
const ANSWER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// An answer ends after this many messages.
const MESSAGES_MAX: u64 = 10_000;
/// A take answers with the messages collected after this time, well before its link times out.
const TAKE_US_MAX: u64 = 2_000_000;
const READ_BYTES_MAX: u32 = 1024 * 1024;
/// After this many reads without a record, the answer only advances the offset.
const EMPTY_READS_MAX: usize = 256;
/// A record shows at most this many headers. An empty header takes 2 stored bytes but about 100 bytes as a row.
const HEADERS_MAX: usize = 100;

/// The way in which JSON text carries bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    /// The text is the bytes in UTF-8.
    #[serde(rename = "string")]
    Text,
    /// The text is the bytes in base64.
    Base64,
}

/// The fate of taken messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Settlement {
    /// Leave the messages as they are. The look does not count as a delivery.
    Requeue,
    /// Delete the messages.
    Ack,
    /// Send the messages to the queue's dead letters, or delete them.
    Reject,
}

/// The messages that a look at a queue shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MessageState {
    /// The messages wait for a consumer.
    Ready,
    /// A consumer has the messages.
    Delivered,
    /// The messages wait for their time, or for the second step of an acknowledgement.
    Held,
}

/// Bytes in JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Payload {
    /// The encoded bytes, possibly truncated.
    pub data: String,
    /// The encoding of `data`.
    pub encoding: Encoding,
    /// The size before truncation.
    pub bytes: u64,
    /// The bytes as JSON, if a key or a body names a schema of the registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decoded: Option<Decoded>,
}

/// A message from a queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Message {
    /// The position in the queue's order of arrival.
    #[serde(default)]
    pub offset: u64,
    /// The exchange to which the message was published. Empty for an MQTT message in the queue of an MQTT session.
    pub exchange: String,
    /// The routing key, or the topic name of such an MQTT message.
    pub key: String,
    /// The queue has delivered the message before.
    pub redelivered: bool,
    /// The number of ready messages behind this message.
    pub remaining: u64,
    /// The AMQP properties, including `headers`.
    pub properties: Fields,
    /// The body.
    pub payload: Payload,
}

/// Messages from the head of a queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Messages {
    /// The messages in queue order.
    pub messages: Vec<Message>,
}

/// The result of a publish.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Published {
    /// At least one queue or topic took the message, and none refused it.
    pub routed: bool,
}

/// A record from a topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Record {
    /// The offset within the partition.
    pub offset: u64,
    /// Milliseconds since 1970.
    pub timestamp_ms: i64,
    /// The key.
    pub key: Option<Payload>,
    /// The value.
    pub value: Option<Payload>,
    /// The first 100 headers.
    pub headers: Vec<RecordHeader>,
}

/// A header of a record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecordHeader {
    /// The name.
    pub name: String,
    /// The value.
    pub value: Option<Payload>,
    /// The value is JSON for a typed header, such as a number or a table of AMQP.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub typed: bool,
}

/// Consecutive records of one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Records {
    /// The records in offset order.
    pub records: Vec<Record>,
    /// The offset at which to continue.
    pub next_offset: u64,
    /// The offset that the partition's next record will get.
    pub end_offset: u64,
}

/// A message to publish.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMessage {
    /// The exchange. Without an exchange, the message goes to the queue that `key` names.
    #[serde(alias = "route")]
    pub exchange: Option<String>,
    /// The routing key. The default is empty.
    pub key: Option<String>,
    /// The AMQP properties, including `headers`.
    pub properties: Option<Fields>,
    /// The body.
    pub payload: String,
    /// The encoding of `payload`. The default is `string`.
    pub encoding: Option<Encoding>,
}

/// Shows or takes messages from the head of a queue. An answer ends after 10,000 messages, 8 MiB or 2 seconds.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Take {
    /// The largest number of messages. The default is 1.
    pub count: Option<u64>,
    /// The fate of the messages. The default is `requeue`.
    pub settlement: Option<Settlement>,
    /// The default is `ready`. The other states need the settlement `requeue`.
    pub state: Option<MessageState>,
    /// The preferred encoding. A body that is not UTF-8 always comes as base64.
    pub encoding: Option<Encoding>,
    /// Truncates each body to this size.
    pub payload_bytes_max: Option<u64>,
}

/// The size in an answer. Escapes can make a text six times as long.
pub(super) fn json_bytes(row: &impl Serialize) -> usize {
    struct Counter(usize);
    impl std::io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter(0);
    serde_json::to_writer(&mut counter, row).expect("the keys are text, and counting cannot fail");
    counter.0
}

impl Payload {
    /// Uses text where the bytes are UTF-8, and base64 otherwise.
    pub fn whole(bytes: &[u8]) -> Payload {
        Payload::new(bytes, Encoding::Text, usize::MAX)
    }

    /// True if `data` is only the start of the bytes.
    pub fn is_cut(&self) -> bool {
        (self.to_bytes().len() as u64) < self.bytes
    }

    /// The decoded value or else `data`, for one line of a list. JSON loses its needless escapes.
    pub fn readable(&self) -> String {
        let text = self.decoded.as_ref().and_then(Decoded::value).unwrap_or(&self.data);
        if text.trim_start().starts_with(['{', '[', '"']) {
            crate::text::body::unescaped(text)
        } else {
            text.to_owned()
        }
    }

    /// The bytes that `data` carries.
    pub fn to_bytes(&self) -> Vec<u8> {
        match self.encoding {
            Encoding::Text => self.data.clone().into_bytes(),
            Encoding::Base64 => base64::read(&self.data).unwrap_or_default(),
        }
    }

    pub fn new(bytes: &[u8], preferred: Encoding, bytes_max: usize) -> Payload {
        let (data, encoding) = match (std::str::from_utf8(bytes), preferred) {
            (Ok(text), Encoding::Text) => (text[..text.floor_char_boundary(bytes_max)].to_owned(), Encoding::Text),
            _ => (base64::write(&bytes[..bytes.len().min(bytes_max)]), Encoding::Base64),
        };
        Payload { data, encoding, bytes: bytes.len() as u64, decoded: None }
    }
}

/// A link that holds leases. Dropping the link returns every unsettled message to its queue.
struct Leaseholder {
    link: Box<dyn Link>,
    shard: ShardId,
}

impl Leaseholder {
    fn new(scope: &Scope) -> Leaseholder {
        Leaseholder { link: scope.host.connect(&scope.ctx), shard: scope.shard() }
    }

    /// Sends a take or a peek.
    async fn fetch(&mut self, scope: &Scope, queue: &str, command: Command) -> Result<Option<Box<TakenRecord>>> {
        match self.link.ask(&[(self.shard, command)]).await?.pop() {
            Some(Reply::Taken(Err(QueueError::NoQueue))) if queues::stream(scope, queue).is_some() => {
                Err(AdminError::invalid("a stream keeps its messages: read the records of its topic instead"))
            }
            Some(Reply::Taken(taken)) => Ok(taken?),
            _ => Err(AdminError::wrong_reply()),
        }
    }
}

impl Drop for Leaseholder {
    fn drop(&mut self) {
        self.link.tell(self.shard, Command::Gone);
    }
}

impl Admin {
    pub async fn publish(&self, namespace: &str, message: NewMessage) -> Result<Published> {
        let scope = self.enter_routing(namespace).await?;
        let body = match message.encoding.unwrap_or(Encoding::Text) {
            Encoding::Text => message.payload.into_bytes(),
            Encoding::Base64 => {
                base64::read(&message.payload).ok_or_else(|| AdminError::invalid("payload is not base64"))?
            }
        };
        let key = message.key.unwrap_or_default();
        let envelope = Envelope {
            exchange: message.exchange.unwrap_or_default(),
            key: key.clone(),
            properties: message.properties.unwrap_or_default(),
            body: body.into(),
        };
        let route = Route { promise: Promise::Answer, ..scope.dialect().encode_message(&scope, envelope)? };
        let Reply::Routed(routed) = scope.ask(Command::Route(Box::new(route.clone()))).await? else {
            return Err(AdminError::wrong_reply());
        };
        let routed = match routed.map(|routed| (routed.queues, routed.refused))? {
            (0, 0) if route.topic.is_empty() => append_to_topic(&scope, &key, route).await?,
            (queues, refused) => queues > 0 && refused == 0,
        };
        Ok(Published { routed })
    }

    /// Like [`Admin::take`], but the queue of another head's client shows that head's names.
    pub async fn take_in_own_words(&self, namespace: &str, queue: &str, take: &Take) -> Result<Messages> {
        let mut taken = self.take(namespace, queue, take).await?;
        if let Some(head) = self.owner_of_queue(queue) {
            // Only a record from another protocol's topic is sure to name its exchange.
            let is_own = |message: &&mut Message| message.exchange.is_empty() || head.owns_exchange(&message.exchange);
            for message in taken.messages.iter_mut().filter(is_own) {
                (message.exchange, message.key) = (String::new(), head.show_key(&message.key));
                if let Some(serde_json::Value::String(key)) = message.properties.get_mut("reply_to") {
                    *key = head.show_key(key);
                }
            }
        }
        Ok(taken)
    }

    /// The older `timestamp` property of the first ready and the first delivered message, in seconds since 1970.
    ///
    /// Source: RabbitMQ's `head_message_timestamp`.
    pub async fn head_timestamp_s(&self, namespace: &str, queue: &str) -> Result<Option<u64>> {
        let scope = self.enter(namespace)?;
        let Some(stats) = queues::stats(&scope, queue).await? else { return Ok(None) };
        // Unchecked: the caller may describe the queue, and the time is a figure of the queue as in RabbitMQ.
        let scope = scope.acting_as(Principal::System);
        let mut lease_holder = Leaseholder::new(&scope);
        let mut times_s = Vec::new();
        for (state, count) in [(RecordState::Ready, stats.depth.ready), (RecordState::Leased, stats.depth.leased)] {
            let peek = Command::Peek(Peek { queue: queue.into(), state, after: None });
            if count > 0
                && let Some(head) = optional(lease_holder.fetch(&scope, queue, peek).await)?.flatten()
            {
                let message = scope.dialect().decode_message(&head.delivery).ok_or(QueueError::Unreadable)?;
                times_s.extend(message.properties.get("timestamp").and_then(serde_json::Value::as_u64));
            }
        }
        Ok(times_s.into_iter().min())
    }

    pub async fn take(&self, namespace: &str, queue: &str, take: &Take) -> Result<Messages> {
        let scope = self.enter(namespace)?;
        let how = match take.settlement.unwrap_or(Settlement::Requeue) {
            Settlement::Requeue => None,
            Settlement::Ack => Some(SettleAction::Ack),
            Settlement::Reject => Some(SettleAction::Reject),
        };
        let state = match take.state.unwrap_or(MessageState::Ready) {
            MessageState::Ready => RecordState::Ready,
            _ if how.is_some() => return Err(AdminError::invalid("only ready messages can be settled")),
            MessageState::Delivered => RecordState::Leased,
            MessageState::Held => RecordState::Held,
        };
        let dialect = scope.dialect();
        let encoding = take.encoding.unwrap_or(Encoding::Text);
        let payload_bytes_max = take.payload_bytes_max.map_or(usize::MAX, |max| max as usize);
        let deadline_us = self.host.now().mono_us + TAKE_US_MAX;
        let mut lease_holder = Leaseholder::new(&scope);
        let mut decoder = Decoder::new(&scope);
        let mut messages = Vec::new();
        let mut leases = Vec::<Lease>::new();
        let mut bytes = 0;
        for _ in 0..take.count.unwrap_or(1).min(MESSAGES_MAX) {
            let command = match how {
                Some(_) => Command::Take { queue: queue.into(), no_ack: false },
                None => {
                    Command::Peek(Peek { queue: queue.into(), state, after: leases.last().map(|last| last.handle) })
                }
            };
            let Some(taken) = lease_holder.fetch(&scope, queue, command).await? else { break };
            let TakenRecord { delivery, ready } = *taken;
            // The messages that a look has shown are still ready.
            let shown_count = if how.is_none() && state == RecordState::Ready { leases.len() + 1 } else { 0 };
            let remaining = ready.saturating_sub(shown_count as u64);
            let Envelope { exchange, key, properties, body } =
                dialect.decode_message(&delivery).ok_or(QueueError::Unreadable)?;
            let mut payload = Payload::new(&body, encoding, payload_bytes_max);
            if let Some(record) = batch::Record::of(&delivery.record, delivery.timestamp_ms) {
                decoder.add(&record, [None, Some(&mut payload)], payload_bytes_max).await;
            }
            let offset = delivery.lease.handle.key;
            let redelivered = delivery.redelivered;
            let message = Message { offset, exchange, key, redelivered, remaining, properties, payload };
            bytes += json_bytes(&message);
            // A message without memory stays unsettled, and returns to its queue with the link.
            match self.pay_for_answer(bytes) {
                Ok(()) => {}
                Err(_) if messages.is_empty() => return Err(AdminError::unavailable("no memory for the message")),
                Err(_) => break,
            }
            messages.push(message);
            leases.push(delivery.lease);
            if bytes >= ANSWER_BYTES_MAX || self.host.now().mono_us >= deadline_us {
                break;
            }
        }
        match how {
            _ if messages.is_empty() => {}
            Some(_) => self.trusted(namespace).requester().took(format_args!("queue {queue}")),
            None => self.audit_view(namespace, format_args!("queue {queue}")),
        }
        if let Some(how) = how {
            // Nothing may fail or wait after this line, or the caller could lose settled messages.
            lease_holder.link.tell(lease_holder.shard, Command::Settle(Settle { leases, how }));
        }
        Ok(Messages { messages })
    }

    pub(super) fn pay_for_answer(&self, bytes: usize) -> std::result::Result<(), Exhausted> {
        let Some(mut charge) = self.answer_memory.as_ref().map(Shared::lock) else { return Ok(()) };
        let bytes = bytes.max(charge.bytes());
        charge.try_resize(bytes)
    }

    /// Reads up to `limit` committed records from `offset`, or else from the partition's start, and changes nothing.
    pub async fn records(
        &self,
        namespace: &str,
        topic: &str,
        partition: u32,
        offset: Option<u64>,
        limit: usize,
    ) -> Result<Records> {
        let scope = self.enter(namespace)?;
        let placement = topics::placement(&*topics::find(&scope, topic)?, partition)?;
        let from = match offset {
            Some(offset) => offset,
            None => offsets::bounds(&scope, placement).await?.start,
        };
        let mut answer = Records { records: Vec::new(), next_offset: from, end_offset: from };
        // Aborted transactions yield no record, so the first reads may all be empty.
        for _ in 0..EMPTY_READS_MAX {
            let partition = placement.partition;
            let from = Offset(answer.next_offset);
            let isolation = Isolation::Committed;
            let read = Read { partition, from, bytes_max: READ_BYTES_MAX, isolation, leader_epoch: None, watch: None };
            let Reply::Read(read) = scope.ask_shard(placement.shard, Command::Read(read)).await? else {
                return Err(AdminError::wrong_reply());
            };
            let read = read?;
            answer.end_offset = read.stable.0;
            if answer.fill(read.chunks, read.next, limit, &mut Decoder::new(&scope)).await.is_none() {
                return Err(AdminError::conflict(format!("the batch at offset {} is malformed", answer.next_offset)));
            }
            if !answer.records.is_empty() || answer.next_offset >= answer.end_offset || read.next == from {
                break;
            }
        }
        if !answer.records.is_empty() {
            self.audit_view(namespace, format_args!("topic {topic}"));
        }
        Ok(answer)
    }
}

impl Records {
    /// Decodes batches until a bound is reached. The chunks end at `next`. Returns `None` at a malformed batch.
    async fn fill(&mut self, chunks: Vec<Bytes>, next: Offset, limit: usize, decoder: &mut Decoder) -> Option<()> {
        let mut bytes = 0;
        for mut chunk in chunks {
            while !chunk.is_empty() {
                let header = Header::read(&chunk).filter(|header| (1..=chunk.len()).contains(&header.bytes))?;
                let inflated = batch::inflate(&chunk.split_to(header.bytes), &header).ok()?;
                for record in batch::Records::of(&inflated, &header) {
                    let record = record.ok()?;
                    let offset = header.base_offset.0 + u64::try_from(record.offset_delta).ok()?;
                    if offset < self.next_offset {
                        continue;
                    }
                    let mut row = record_row(offset, &record);
                    decoder.add(&record, [row.key.as_mut(), row.value.as_mut()], ANSWER_BYTES_MAX).await;
                    self.records.push(row);
                    self.next_offset = offset + 1;
                    bytes += record.fields.len();
                    if self.records.len() >= limit || bytes >= ANSWER_BYTES_MAX {
                        return Some(());
                    }
                }
                self.next_offset = self.next_offset.max(header.next_offset().0);
            }
        }
        self.next_offset = self.next_offset.max(next.0);
        Some(())
    }
}

fn record_row(offset: u64, record: &batch::Record<'_>) -> Record {
    let payload = |bytes| Payload::new(bytes, Encoding::Text, ANSWER_BYTES_MAX);
    let headers = record.headers().take(HEADERS_MAX);
    let headers =
        headers.map(|(name, value)| RecordHeader { name: payload(name).data, value: value.map(payload), typed: false });
    Record {
        offset,
        timestamp_ms: record.timestamp_ms,
        key: record.key.map(payload),
        value: record.value.map(payload),
        headers: headers.collect(),
    }
}

/// The default exchange cannot reach a topic on another shard, so the message goes to that topic directly.
async fn append_to_topic(scope: &Scope, name: &str, route: Route) -> Result<bool> {
    let Ok(topic) = topics::find(scope, name) else { return Ok(false) };
    let placement = topics::placement(&topic, 0)?;
    let Route { batch, origin, .. } = route;
    let publish = Publish {
        partition: placement.partition,
        leader_epoch: None,
        batch,
        has_keys: true,
        origin,
        feeds_queues: false,
        needs_sync: false,
        transaction: None,
    };
    match scope.ask_shard(placement.shard, kernel::limits::overload::publish(publish, &topic.settings)).await? {
        Reply::Published(Ok(_)) => Ok(true),
        Reply::Published(Err(PublishError::NotFound)) => Ok(false),
        Reply::Published(Err(error)) => Err(error.into()),
        _ => Err(AdminError::wrong_reply()),
    }
}
