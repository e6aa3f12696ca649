// SPDX-License-Identifier: Apache-2.0
//! Presents partitioned topics to AMQP clients as RabbitMQ streams. Kafka clients create, write and read the same
//! topics.
//!
//! Owns: stream consumers, each with its own position in every partition.
//! Must not know: queues.
//!
//! ```text
//! basic.consume of a topic -> locate start offsets -> consume-ok -> read -> deliver up to the prefetch -> read ...
//!                                                                   at the end of a partition: wait for a watch
//! ```
//! An ack or nack frees one prefetch slot and leaves the record untouched. Undelivered records are buffered here. Each
//! consumer has at most [`READS_MAX`] reads outstanding, and its partitions take turns.

use super::{Connection, PendingReply};
use crate::errors::{BadArgument, Refusal};
use crate::map;
use crate::session::{ChannelKey, Delivery};
use crate::wire::Value;
use crate::wire::methods::{BasicConsume, BasicConsumeOk};
use bytes::{Buf, Bytes};
use contract::memory::Charge;
use contract::view::ReaderView;
use kernel::api::command::{Isolation, Locate, LocateBy, Read};
use kernel::api::error::{LocateError, ReadError};
use kernel::api::origin::Origin;
use kernel::api::queue::{self, Lease};
use kernel::api::reply::ReadReply;
use kernel::auth::Action;
use kernel::catalog::Topic;
use kernel::ledger::queue::{ConsumerId, Handle};
use kernel::{Command, Reply};
use model::batch::{self, Header, Records};
use model::{Now, Offset, PartitionId, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Size limit of one read. A larger batch still arrives whole.
const READ_BYTES_MAX: u32 = 256 * 1024;
/// Concurrent partition reads per consumer.
const READS_MAX: usize = 4;
/// A consumer's memory for one partition: the cursor, and an entry in the half-empty nodes of `Logs::partitions`.
const PARTITION_BYTES: usize = size_of::<PartitionCursor>() + 2 * size_of::<PartitionId>();
/// The lookup of one partition's start offset.
const LOCATE_BYTES: usize = size_of::<Command>() + size_of::<PendingReply>();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The lookup of the start offset is in flight.
    Unknown,
    Ready,
    /// A wake can overtake the reply to the read that has set the watch. No second wake follows then.
    Reading {
        is_woken: bool,
    },
    /// Caught up; waiting for a watch to fire.
    AtEnd,
}

#[derive(Debug)]
struct PartitionCursor {
    partition: PartitionId,
    shard: ShardId,
    next: Offset,
    state: State,
}

#[derive(Debug)]
struct BufferedRecord {
    partition: PartitionId,
    offset: Offset,
    timestamp_ms: i64,
    fields: Bytes,
    origin: Origin,
}

#[derive(Debug)]
struct Reader {
    channel: ChannelKey,
    number: u64,
    /// The `basic.consume` to answer once all start offsets are known.
    asked: Option<Box<BasicConsume>>,
    prefetch: usize,
    /// Number of unacknowledged deliveries.
    out: usize,
    places: Vec<PartitionCursor>,
    /// Pays for `places`, and for their lookups until all start offsets are known.
    charge: Charge,
    /// Index of the next partition to read, round-robin.
    turn: usize,
    waiting: VecDeque<BufferedRecord>,
    waiting_bytes: usize,
}

/// The stream consumers of one connection.
#[derive(Debug, Default)]
pub(super) struct Logs {
    readers: BTreeMap<ConsumerId, Reader>,
    /// Every partition read so far. Leases on these partitions are synthetic and must not reach the kernel.
    partitions: BTreeSet<PartitionId>,
}

impl Logs {
    /// True for the lease of a stream's record, which no shard knows.
    pub(super) fn is_synthetic(&self, lease: &Lease) -> bool {
        self.partitions.contains(&lease.queue)
    }

    /// Bytes read but not yet delivered.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.readers.values().map(|reader| reader.waiting_bytes).sum()
    }
}

impl Connection {
    /// Starts consuming from a topic.
    ///
    /// # Errors
    /// RabbitMQ's errors for streams: `no_ack` is set, the prefetch is missing, or `x-stream-offset` is invalid.
    /// `NoSessionMemory` if the client's owner has no room for a position in every partition.
    pub(super) fn read_log(
        &mut self,
        now: Now,
        topic: &Topic,
        consumer: ConsumerId,
        (channel, number): (ChannelKey, u64),
        method: Box<BasicConsume>,
        prefetch: Option<std::num::NonZeroU16>,
    ) -> Result<(), Refusal> {
        let queue = crate::errors::ErrorContext { queue: method.queue.clone(), ..self.about() }.queue();
        if !self.ctx.may_topic(&topic.name, Action::Read) {
            return Err(self.read_refusal(topic.name.clone()));
        }
        if method.no_ack {
            return Err(Refusal::StreamWithoutAcks { queue });
        }
        let Some(prefetch) = prefetch else { return Err(Refusal::StreamWithoutPrefetch { queue }) };
        let wrong = |why| Refusal::Argument { argument: "x-stream-offset", queue, why };
        let from = place(now, method.arguments.get("x-stream-offset")).map_err(wrong)?;
        let bytes = topic.partitions.len() * (PARTITION_BYTES + LOCATE_BYTES);
        let charge = self.session.memory().try_charge(bytes).map_err(|_| Refusal::NoSessionMemory)?;
        let places = topic.partitions.iter().map(|placement| PartitionCursor {
            partition: placement.partition,
            shard: placement.shard,
            next: Offset(0),
            state: State::Unknown,
        });
        let reader = Reader {
            channel,
            number,
            asked: Some(method),
            prefetch: usize::from(prefetch.get()),
            out: 0,
            places: places.collect(),
            charge,
            turn: 0,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
        };
        self.logs.partitions.extend(reader.places.iter().map(|place| place.partition));
        self.logs.readers.insert(consumer, reader);
        for (at, placement) in topic.partitions.iter().enumerate() {
            let by = from.by;
            let isolation = Isolation::Committed;
            let locate = Locate { partition: placement.partition, by, isolation, leader_epoch: None };
            self.ask_of(placement.shard, Command::Locate(locate), PendingReply::Located { consumer, at, from });
        }
        Ok(())
    }

    /// A snapshot for operators. `None` if `consumer` is not a stream consumer.
    pub(super) fn reader_view(&self, consumer: ConsumerId) -> Option<ReaderView> {
        let Reader { prefetch, out, .. } = *self.logs.readers.get(&consumer)?;
        let topic = self.consumers.queue(consumer)?.to_string();
        Some(ReaderView { topic, prefetch: prefetch as u32, unacked: out as u32 })
    }

    /// Removes a stream consumer. Returns false if `consumer` is not a stream consumer.
    pub(super) fn forget_log(&mut self, consumer: ConsumerId) -> bool {
        self.logs.readers.remove(&consumer).is_some()
    }

    pub(super) fn located(&mut self, now: Now, consumer: ConsumerId, at: usize, from: StartPosition, reply: Reply) {
        let Some(reader) = self.logs.readers.get_mut(&consumer) else { return };
        let Reply::Located(Ok(located)) = reply else { return self.give_up(now, consumer, &reply) };
        let place = &mut reader.places[at];
        let found = located.offset.unwrap_or(place.next);
        if let Some(since_ms) = from.since_ms {
            place.next = found;
            let shard = place.shard;
            let by = LocateBy::Timestamp(since_ms);
            let locate = Locate { partition: place.partition, by, isolation: Isolation::Committed, leader_epoch: None };
            let from = StartPosition { by, since_ms: None, ..from };
            return self.ask_of(shard, Command::Locate(locate), PendingReply::Located { consumer, at, from });
        }
        place.next = match from.exactly {
            Some(offset) => offset.max(found),
            None => Offset(found.0.saturating_sub(from.before)),
        };
        place.state = State::Ready;
        if reader.places.iter().any(|place| place.state == State::Unknown) {
            return;
        }
        reader.charge.resize(reader.places.len() * PARTITION_BYTES);
        if let Some(method) = reader.asked.take() {
            let answer = BasicConsumeOk { consumer_tag: method.consumer_tag };
            let channel = reader.channel;
            self.say(now, channel, BasicConsume::ID, method.nowait, &answer.into());
        }
        self.pump_stream(consumer);
    }

    pub(super) fn was_read(&mut self, now: Now, consumer: ConsumerId, at: usize, reply: Reply) {
        let Some(reader) = self.logs.readers.get_mut(&consumer) else { return };
        let place = &mut reader.places[at];
        match reply {
            Reply::Read(Ok(read)) => {
                let is_woken = place.state == State::Reading { is_woken: true };
                place.state = if is_woken || read.next > place.next { State::Ready } else { State::AtEnd };
                reader.waiting_bytes += take(place, read, &mut reader.waiting);
            }
            // Retention has deleted the offset, or the requested start lies beyond the end.
            Reply::Read(Err(ReadError::OutOfRange { start, high })) => {
                place.next = place.next.clamp(start, high.max(start));
                place.state = State::Ready;
            }
            _ => return self.give_up(now, consumer, &reply),
        }
        self.pump_stream(consumer);
    }

    /// Resumes the consumers that were waiting at the end of `partition`.
    pub(super) fn log_grew(&mut self, partition: PartitionId) {
        let readers = self.logs.readers.iter_mut();
        let woken = readers.filter_map(|(consumer, reader)| {
            let place = reader.places.iter_mut().find(|place| place.partition == partition)?;
            if let State::Reading { is_woken } = &mut place.state {
                *is_woken = true;
            }
            (place.state == State::AtEnd).then(|| {
                place.state = State::Ready;
                *consumer
            })
        });
        let woken: Vec<ConsumerId> = woken.collect();
        woken.into_iter().for_each(|consumer| self.pump_stream(consumer));
    }

    /// Rereads every stream that waits at its end, because a shard has forgotten its watches.
    pub(super) fn renew_watches(&mut self) {
        self.logs.partitions.clone().into_iter().for_each(|partition| self.log_grew(partition));
    }

    /// Cancels the consumer, or fails its pending `basic.consume`, because the topic is deleted, corrupt or forbidden.
    fn give_up(&mut self, now: Now, consumer: ConsumerId, reply: &Reply) {
        let Some(reader) = self.logs.readers.remove(&consumer) else { return };
        self.consumers.remove(consumer);
        if matches!(reply, Reply::Located(Err(LocateError::NotOwner)) | Reply::Read(Err(ReadError::NotOwner))) {
            // The stream still exists. Clients restore their consumers after a reconnect, but not after a cancel.
            return self.session.handle_refusal(now, reader.channel, BasicConsume::ID, Refusal::NotOwner);
        }
        match reader.asked {
            Some(method) => {
                let object = crate::errors::ErrorContext { queue: method.queue, ..self.about() }.queue();
                self.refuse(now, reader.channel, BasicConsume::ID, Refusal::None { object });
            }
            None => self.session.handle_consumer_cancelled(reader.channel, reader.number),
        }
    }

    /// Removes stream leases from `leases`. Each frees one prefetch slot.
    pub(super) fn take_back(&mut self, leases: &mut Vec<Lease>) {
        if self.logs.partitions.is_empty() {
            return;
        }
        let Logs { readers, partitions } = &mut self.logs;
        let mut settled = BTreeSet::new();
        leases.retain(|lease| {
            let is_log = partitions.contains(&lease.queue);
            let consumer = ConsumerId(lease.handle.number);
            if is_log && let Some(reader) = readers.get_mut(&consumer) {
                reader.out = reader.out.saturating_sub(1);
                settled.insert(consumer);
            }
            !is_log
        });
        settled.into_iter().for_each(|consumer| self.pump_stream(consumer));
    }

    /// Retries delivery for every consumer with buffered records.
    pub(super) fn pump_streams(&mut self) {
        if self.logs.readers.is_empty() {
            return;
        }
        let waiting = self.logs.readers.iter().filter(|(_, reader)| !reader.waiting.is_empty());
        let waiting: Vec<ConsumerId> = waiting.map(|(consumer, _)| *consumer).collect();
        waiting.into_iter().for_each(|consumer| self.pump_stream(consumer));
    }

    /// Delivers buffered records within the limits, and reads more once the buffer is empty.
    fn pump_stream(&mut self, consumer: ConsumerId) {
        while let Some(reader) = self.logs.readers.get_mut(&consumer) {
            let has_capacity = reader.out < reader.prefetch && self.session.has_capacity(reader.channel);
            let Some(buffered) = (if has_capacity { reader.waiting.pop_front() } else { None }) else { break };
            reader.out += 1;
            reader.waiting_bytes -= buffered.fields.len();
            let channel = reader.channel;
            let number = reader.number;
            let BufferedRecord { partition, offset, timestamp_ms, fields, origin } = buffered;
            let handle = Handle { lane: 0, key: offset.0, number: consumer.0 };
            let delivery = queue::Delivery {
                consumer: Some(consumer),
                lease: Lease { queue: partition, handle },
                redelivered: false,
                failures: 0,
                timestamp_ms,
                record: fields,
                available_bytes: 0,
                origin,
                topic: None,
                deaths: None,
                remaining: None,
            };
            let Some(message) = map::record::of_log(&delivery, offset, &mut self.properties) else { continue };
            let map::record::Message { exchange, routing_key, content } = message;
            let lease = delivery.lease;
            let redelivered = false;
            let delivery = Delivery { lease, redelivered, exchange, routing_key, content };
            self.session.handle_delivery(channel, number, delivery);
        }
        let Some(reader) = self.logs.readers.get_mut(&consumer).filter(|reader| reader.waiting.is_empty()) else {
            return;
        };
        let mut reads = Vec::new();
        let in_flight = reader.places.iter().filter(|place| matches!(place.state, State::Reading { .. })).count();
        let turn = reader.turn;
        let count = reader.places.len();
        for at in (turn..count).chain(0..turn) {
            let place = &mut reader.places[at];
            if in_flight + reads.len() >= READS_MAX {
                break;
            }
            if place.state != State::Ready {
                continue;
            }
            place.state = State::Reading { is_woken: false };
            reader.turn = at + 1;
            let read = Read {
                partition: place.partition,
                from: place.next,
                bytes_max: READ_BYTES_MAX,
                isolation: Isolation::Committed,
                leader_epoch: None,
                watch: Some(place.partition.0),
            };
            reads.push((at, place.shard, Command::Read(read)));
        }
        for (at, shard, read) in reads {
            self.ask_of(shard, read, PendingReply::Read { consumer, at });
        }
    }
}

/// A start position: `before` records ahead of the located offset, or the later of `exactly` and the located offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StartPosition {
    by: LocateBy,
    before: u64,
    exactly: Option<Offset>,
    /// A time to search for next. If no record is that recent, the consumer starts at the offset that `by` located.
    /// Locating the end before the search ensures that a concurrent append is not skipped.
    since_ms: Option<i64>,
}

/// Parses `x-stream-offset`: `first`, `last`, `next`, an offset, a timestamp, or an age such as `2h`.
fn place(now: Now, argument: Option<Value>) -> Result<StartPosition, BadArgument> {
    let at = |by| StartPosition { by, before: 0, exactly: None, since_ms: None };
    let since = |ms| StartPosition { since_ms: Some(ms), ..at(LocateBy::End) };
    let wrong = BadArgument::Word("invalid_stream_offset_arg");
    Ok(match argument {
        None => at(LocateBy::End),
        Some(Value::Timestamp(s)) => since(i64::try_from(s).ok().and_then(|s| s.checked_mul(1000)).ok_or(wrong)?),
        Some(Value::String(word)) => match &word[..] {
            b"first" => at(LocateBy::Start),
            b"next" => at(LocateBy::End),
            b"last" => StartPosition { before: 1, ..at(LocateBy::End) },
            age => {
                let age_ms = map::queue::age_ms(age).ok_or(wrong)?;
                since(now.wall_ms.saturating_sub(age_ms) as i64)
            }
        },
        Some(other) => match other.as_integer().and_then(|offset| u64::try_from(offset).ok()) {
            Some(offset) => StartPosition { exactly: Some(Offset(offset)), ..at(LocateBy::Start) },
            None => return Err(wrong),
        },
    })
}

/// Buffers the records of `read` from the partition's next offset on. Returns the bytes buffered.
fn take(place: &mut PartitionCursor, read: ReadReply, waiting: &mut VecDeque<BufferedRecord>) -> usize {
    let mut bytes = 0;
    for mut chunk in read.chunks {
        while let Some(header) = Header::read(&chunk).filter(|header| header.bytes <= chunk.len()) {
            let whole = chunk.slice(..header.bytes);
            chunk.advance(header.bytes);
            if let Ok(records) = batch::inflate(&whole, &header) {
                let origin = Origin::of_stored(&header);
                for record in Records::of(&records, &header).map_while(Result::ok) {
                    let offset = header.base_offset.plus(record.offset_delta as u64);
                    if offset >= place.next {
                        let fields = records.slice_ref(record.fields);
                        let timestamp_ms = record.timestamp_ms;
                        bytes += fields.len();
                        waiting.push_back(BufferedRecord {
                            partition: place.partition,
                            offset,
                            timestamp_ms,
                            fields,
                            origin,
                        });
                    }
                }
            }
        }
    }
    place.next = place.next.max(read.next);
    bytes
}
