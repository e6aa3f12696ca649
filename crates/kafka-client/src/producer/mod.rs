// SPDX-License-Identifier: Apache-2.0
//! A batching, pipelining producer. With `acks=all`, retries never lose, duplicate or reorder records.
//!
//! Owns: open batches, sequence numbers, requests in flight.
//! Must not know: the source of records.
//! Bounds: `GATHERED_BYTES_MAX` in open batches; `REQUESTS_MAX` requests of `REQUEST_BYTES` in flight; retries
//! until the timeout.
//!
//! The caller gives each record an ascending number, such as its input line, and errors name these numbers. After a
//! retriable error or a lost connection, the producer waits for all requests in flight. It then resends unacknowledged
//! batches in order with the same sequence numbers, so the broker can detect duplicates.
//!
//! An oversized batch is halved, down to a single record. The first permanent error stops the producer and names the
//! record. Earlier records of that partition, and accepted records of other partitions, are still written.

use crate::client::{BACKOFF, Client, Retries};
use crate::connection::{PendingRequest, Wait};
use crate::error::{ClientError, is_ok};
use crate::topics::{Topic, millis};
use bytes::Bytes;
use kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use kafka_wire::messages::produce::{PartitionProduceData, PartitionProduceResponse, ProduceRequest, TopicProduceData};
use kafka_wire::{ErrorCode, error_names};
use model::batch::{self, NewRecord, Numbering, sequence_plus};
use model::compression::Compression;
use model::partitioner::place_of;
use model::{ProducerEpoch, ProducerId};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

/// A batch closes at this size, half of a topic's default limit.
const BATCH_BYTES: usize = 512 * 1024;
/// Batches of several partitions share a request up to this size.
const REQUEST_BYTES: usize = 1024 * 1024;
/// Brokers keep this many in-flight requests of an idempotent producer in order.
const REQUESTS_MAX: usize = 5;
/// All open batches are sent at this total, which bounds memory for topics with many partitions.
const GATHERED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Upper bound on a record's overhead besides key, value and headers.
const RECORD_BYTES: usize = 32;

/// The moment at which a record counts as written. The values are those of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// All replicas have the record. Only this choice makes retries free of duplicates.
    All = -1,
    /// The leader has the record.
    Leader = 1,
    /// The record has left, and the broker sends no response.
    Nobody = 0,
}

/// Producer options.
#[derive(Clone, Copy, Debug)]
pub struct ProducerOptions {
    pub acks: Acks,
    pub compression: Compression,
}

/// The records written to one partition. Offsets are `None` with `acks=0`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    pub records: u64,
    pub first_offset: Option<i64>,
    pub last_offset: Option<i64>,
}

/// The error that stopped the producer.
#[derive(Clone, Debug, PartialEq)]
pub enum ProduceError {
    /// The broker rejected a record or a batch.
    Refused {
        first_number: u64,
        last_number: u64,
        partition: i32,
        error_code: i16,
        message: Option<String>,
    },
    /// The topic has no such partition.
    NoPartition {
        number: u64,
        partition: i32,
        count: usize,
    },
    /// The record cannot be compressed or exceeds the largest batch.
    Unfit {
        number: u64,
        why: String,
    },
    /// Not acknowledged in time.
    Late {
        first_number: u64,
        why: String,
    },
    Client(ClientError),
}

impl From<ClientError> for ProduceError {
    fn from(error: ClientError) -> ProduceError {
        ProduceError::Client(error)
    }
}

impl fmt::Display for ProduceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ProduceError::Refused { first_number: first, last_number: last, partition, error_code, message } => {
                write!(f, "partition {partition} refused records {first} to {last}: ")?;
                write!(f, "{}", message.clone().unwrap_or_else(|| error_names::name_of(*error_code)))
            }
            ProduceError::NoPartition { number, partition, .. } => {
                write!(f, "record {number}: there is no partition {partition}")
            }
            ProduceError::Unfit { number, why } => write!(f, "record {number}: {why}"),
            ProduceError::Late { first_number, why } => write!(f, "record {first_number} timed out: {why}"),
            ProduceError::Client(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ProduceError {}

#[derive(Default)]
struct OpenBatch {
    records: Vec<NewRecord>,
    numbers: Vec<u64>,
    bytes: usize,
}

struct Outgoing {
    partition: i32,
    base_sequence: i32,
    records: Vec<NewRecord>,
    numbers: Vec<u64>,
    bytes: Bytes,
    /// Time of the first attempt.
    since: Option<Instant>,
}

struct InFlight {
    broker: i32,
    sent: Option<PendingRequest>,
    batches: Vec<Outgoing>,
}

/// Writes records to one topic.
pub struct Producer {
    topic: Topic,
    options: ProducerOptions,
    numbering: Option<(ProducerId, ProducerEpoch)>,
    next_sequence: BTreeMap<i32, i32>,
    gathering: BTreeMap<i32, OpenBatch>,
    gathered_bytes: usize,
    /// Index of the partition that receives keyless records until its batch closes.
    unkeyed: usize,
    ready: VecDeque<Outgoing>,
    in_flight: VecDeque<InFlight>,
    /// Batches to resend. No new request goes out until all requests in flight have completed.
    again: Vec<Outgoing>,
    why_again: String,
    /// The first permanent error. `ended` holds the first rejected number of each failed partition.
    refused: Option<ProduceError>,
    ended: BTreeMap<i32, u64>,
    written: BTreeMap<i32, Written>,
}

impl Producer {
    /// Creates a producer. With `acks=all`, also obtains a producer id.
    pub fn new(client: &mut Client, topic: Topic, options: ProducerOptions) -> Result<Producer, ClientError> {
        let numbering = if options.acks == Acks::All { Some(producer_id(client)?) } else { None };
        let unkeyed = RandomState::new().hash_one(()) as usize % topic.partitions.len().max(1);
        Ok(Producer {
            topic,
            options,
            numbering,
            next_sequence: BTreeMap::new(),
            gathering: BTreeMap::new(),
            gathered_bytes: 0,
            unkeyed,
            ready: VecDeque::new(),
            in_flight: VecDeque::new(),
            again: Vec::new(),
            why_again: String::new(),
            refused: None,
            ended: BTreeMap::new(),
            written: BTreeMap::new(),
        })
    }

    /// Acknowledged records so far, by partition.
    pub fn written(&self) -> &BTreeMap<i32, Written> {
        &self.written
    }

    /// Buffers a record and sends any full batches. `number` must increase with each call.
    ///
    /// Without `partition`, a key chooses the partition as in the Java client, and keyless batches take turns.
    ///
    /// # Errors
    /// This record or an earlier record cannot be written. Use the producer only for `written` afterwards.
    pub fn add(
        &mut self,
        client: &mut Client,
        number: u64,
        partition: Option<i32>,
        record: NewRecord,
    ) -> Result<(), ProduceError> {
        let partition = match self.place(number, partition, record.key.as_deref()) {
            Ok(partition) => partition,
            Err(error) => return self.end_with(client, error),
        };
        let headers: usize =
            record.headers.iter().map(|(name, value)| 10 + name.len() + value.as_ref().map_or(0, Bytes::len)).sum();
        let payload = record.key.as_ref().map_or(0, Bytes::len) + record.value.as_ref().map_or(0, Bytes::len);
        let bytes = RECORD_BYTES + payload + headers;
        if bytes > i32::MAX as usize / 2 {
            let why = "the record exceeds the maximum batch size".to_owned();
            return self.end_with(client, ProduceError::Unfit { number, why });
        }
        let gathering = self.gathering.entry(partition).or_default();
        if gathering.bytes + bytes > BATCH_BYTES && !gathering.records.is_empty() {
            self.close(partition)?;
        }
        let gathering = self.gathering.entry(partition).or_default();
        gathering.records.push(record);
        gathering.numbers.push(number);
        gathering.bytes += bytes;
        self.gathered_bytes += bytes;
        if gathering.bytes >= BATCH_BYTES {
            self.close(partition)?;
        }
        if self.gathered_bytes >= GATHERED_BYTES_MAX {
            self.close_all()?;
        }
        self.send_ready(client)?;
        if self.refused.is_some() { self.finish(client) } else { Ok(()) }
    }

    /// Writes the records before an invalid record, then returns `error`.
    fn end_with(&mut self, client: &mut Client, error: ProduceError) -> Result<(), ProduceError> {
        self.finish(client)?;
        Err(error)
    }

    /// Sends all buffered records without waiting for the last acknowledgements.
    pub fn push(&mut self, client: &mut Client) -> Result<(), ProduceError> {
        self.close_all()?;
        self.send_ready(client)
    }

    /// Sends all buffered records and waits for their acknowledgements.
    ///
    /// # Errors
    /// A permanent rejection is returned only after all writable records are written.
    pub fn finish(&mut self, client: &mut Client) -> Result<(), ProduceError> {
        self.push(client)?;
        while !self.in_flight.is_empty() {
            self.settle_one(client)?;
            self.send_ready(client)?;
        }
        self.refused.take().map_or(Ok(()), Err)
    }

    /// Whether an earlier batch of the same partition was rejected.
    fn is_behind(&self, batch: &Outgoing) -> bool {
        let first_number = batch.numbers.first().copied().unwrap_or_default();
        self.ended.get(&batch.partition).is_some_and(|number| first_number >= *number)
    }

    fn send_ready(&mut self, client: &mut Client) -> Result<(), ProduceError> {
        while !self.ready.is_empty() {
            self.send_one(client)?;
        }
        Ok(())
    }

    fn place(&self, number: u64, partition: Option<i32>, key: Option<&[u8]>) -> Result<i32, ProduceError> {
        let count = self.topic.partitions.len();
        if let Some(partition) = partition {
            let known = self.topic.partitions.iter().any(|known| known.index == partition);
            return if known { Ok(partition) } else { Err(ProduceError::NoPartition { number, partition, count }) };
        }
        let place = key.map_or(self.unkeyed, |key| place_of(key, count));
        Ok(self.topic.partitions.get(place).map_or(0, |partition| partition.index))
    }

    fn close_all(&mut self) -> Result<(), ProduceError> {
        let open: Vec<i32> = self.gathering.keys().copied().collect();
        open.into_iter().try_for_each(|partition| self.close(partition))
    }

    fn close(&mut self, partition: i32) -> Result<(), ProduceError> {
        let Some(gathering) = self.gathering.remove(&partition) else { return Ok(()) };
        self.gathered_bytes -= gathering.bytes;
        let at_unkeyed = self.topic.partitions.get(self.unkeyed).is_some_and(|known| known.index == partition);
        if at_unkeyed {
            self.unkeyed = (self.unkeyed + 1) % self.topic.partitions.len();
        }
        let next = self.next_sequence.entry(partition).or_default();
        let base_sequence = *next;
        *next = sequence_plus(base_sequence, gathering.records.len() as i32);
        let batch = self.encode(partition, base_sequence, gathering.records, gathering.numbers)?;
        self.ready.push_back(batch);
        Ok(())
    }

    fn encode(
        &self,
        partition: i32,
        base_sequence: i32,
        records: Vec<NewRecord>,
        numbers: Vec<u64>,
    ) -> Result<Outgoing, ProduceError> {
        let numbering = match self.numbering {
            Some((producer_id, producer_epoch)) => Numbering { producer_id, producer_epoch, base_sequence },
            None => Numbering::NONE,
        };
        let mut batch = batch::build(&records, numbering);
        if self.options.compression != Compression::None {
            let number = numbers.first().copied().unwrap_or_default();
            batch = batch::compressed(&batch, self.options.compression)
                .map_err(|why| ProduceError::Unfit { number, why: format!("compression failed: {why}") })?;
        }
        Ok(Outgoing { partition, base_sequence, records, numbers, bytes: batch.bytes().clone(), since: None })
    }

    /// Sends ready batches to one broker, in order and at most one per partition.
    fn send_one(&mut self, client: &mut Client) -> Result<(), ProduceError> {
        // Without sequence numbers the broker cannot detect a gap, so pipelining could reorder records.
        let requests_max = if self.numbering.is_some() { REQUESTS_MAX } else { 1 };
        while self.in_flight.len() >= requests_max || !self.again.is_empty() {
            self.settle_one(client)?;
        }
        self.drop_behind();
        let Some(first) = self.ready.front() else { return Ok(()) };
        let leader = self.topic.leader(first.partition);
        let mut batches: Vec<Outgoing> = Vec::new();
        let mut bytes = 0;
        let mut passed = VecDeque::new();
        while let Some(mut batch) = self.ready.pop_front() {
            let waits = |other: &Outgoing| other.partition == batch.partition;
            let fits = batches.is_empty() || bytes + batch.bytes.len() <= REQUEST_BYTES;
            if !fits
                || self.topic.leader(batch.partition) != leader
                || batches.iter().any(waits)
                || passed.iter().any(waits)
            {
                passed.push_back(batch);
                continue;
            }
            bytes += batch.bytes.len();
            batch.since.get_or_insert_with(Instant::now);
            batches.push(batch);
        }
        self.ready = passed;
        let request = self.request(client.timeout(), &batches);
        let acks = self.options.acks;
        let sent = client.broker(leader).and_then(|broker| broker.send(&request));
        match sent {
            Ok(_unanswered) if acks == Acks::Nobody => {
                for batch in batches {
                    self.written.entry(batch.partition).or_default().records += batch.records.len() as u64;
                }
            }
            Ok(sent) => self.in_flight.push_back(InFlight { broker: leader, sent: Some(sent), batches }),
            // Treat the failure as a lost response. The retry reports a broker that stays unreachable.
            Err(error) if error.is_lost_connection() && acks != Acks::Nobody => {
                self.why_again = error.to_string();
                self.in_flight.push_back(InFlight { broker: leader, sent: None, batches });
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn drop_behind(&mut self) {
        if !self.ended.is_empty() {
            let mut ready = std::mem::take(&mut self.ready);
            ready.retain(|batch| !self.is_behind(batch));
            self.ready = ready;
        }
    }

    fn request(&self, timeout: Duration, batches: &[Outgoing]) -> ProduceRequest {
        let partition_data = batches
            .iter()
            .map(|batch| PartitionProduceData { index: batch.partition, records: Some(batch.bytes.clone()) })
            .collect();
        ProduceRequest {
            transactional_id: None,
            acks: self.options.acks as i16,
            timeout_ms: millis(timeout),
            topic_data: vec![TopicProduceData {
                name: self.topic.name.as_str().into(),
                topic_id: self.topic.id,
                partition_data,
            }],
        }
    }

    /// Waits for the oldest response. After the last response, moves failed batches to the front of the queue.
    fn settle_one(&mut self, client: &mut Client) -> Result<(), ProduceError> {
        if let Some(InFlight { broker, sent, batches }) = self.in_flight.pop_front() {
            let answer = match sent {
                None => Err(None),
                Some(sent) => client
                    .broker(broker)
                    .and_then(|broker| broker.receive::<ProduceRequest>(sent, Wait::default()))
                    .map_err(Some),
            };
            match answer {
                Ok(answer) => {
                    let mut results: BTreeMap<i32, &PartitionProduceResponse> = BTreeMap::new();
                    for result in answer.responses.iter().flat_map(|topic| &topic.partition_responses) {
                        results.insert(result.index, result);
                    }
                    for batch in batches {
                        let result = results.get(&batch.partition).copied();
                        self.settle_batch(batch, result)?;
                    }
                }
                Err(why) => {
                    if let Some(error) = why {
                        if !error.is_lost_connection() {
                            return Err(error.into());
                        }
                        self.why_again = error.to_string();
                    }
                    self.again.extend(batches);
                }
            }
        }
        if self.in_flight.is_empty() && !self.again.is_empty() {
            self.start_again(client)?;
        }
        Ok(())
    }

    fn settle_batch(&mut self, batch: Outgoing, result: Option<&PartitionProduceResponse>) -> Result<(), ProduceError> {
        let Some(result) = result else {
            self.why_again = "the response omits the partition".to_owned();
            self.again.push(batch);
            return Ok(());
        };
        let error_code = result.error_code;
        let code = ErrorCode::from_number(error_code);
        if is_ok(error_code) || code == Some(ErrorCode::DuplicateSequenceNumber) {
            let count = batch.records.len() as i64;
            let written = self.written.entry(batch.partition).or_default();
            written.records += count as u64;
            if is_ok(error_code) && result.base_offset >= 0 {
                written.first_offset.get_or_insert(result.base_offset);
                written.last_offset = Some(result.base_offset + count - 1);
            }
            return Ok(());
        }
        if self.is_behind(&batch) {
            return Ok(());
        }
        // After a failed batch, the broker rejects all later batches as out of order.
        let is_after_gap = code == Some(ErrorCode::OutOfOrderSequenceNumber) && !self.again.is_empty();
        // The topic may be new or may have moved.
        let stale = code == Some(ErrorCode::UnknownTopicOrPartition) || code == Some(ErrorCode::UnknownTopicId);
        if error_names::is_retriable(error_code) || is_after_gap || stale {
            if !is_after_gap {
                self.why_again = error_names::name_of(error_code);
            }
            self.again.push(batch);
            return Ok(());
        }
        if code == Some(ErrorCode::MessageTooLarge) && batch.records.len() > 1 {
            self.why_again = error_names::name_of(error_code);
            return self.halve(batch);
        }
        let named = result.record_errors.first();
        let number_of = |index: i32| usize::try_from(index).ok().and_then(|index| batch.numbers.get(index)).copied();
        let named_number = named.and_then(|named| number_of(named.batch_index));
        let message = named
            .and_then(|named| named.batch_index_error_message.as_ref())
            .or(result.error_message.as_ref())
            .map(ToString::to_string);
        self.ended.insert(batch.partition, batch.numbers.first().copied().unwrap_or_default());
        self.refused.get_or_insert(ProduceError::Refused {
            first_number: named_number.or(batch.numbers.first().copied()).unwrap_or_default(),
            last_number: named_number.or(batch.numbers.last().copied()).unwrap_or_default(),
            partition: batch.partition,
            error_code,
            message,
        });
        Ok(())
    }

    fn halve(&mut self, mut batch: Outgoing) -> Result<(), ProduceError> {
        let middle = batch.records.len() / 2;
        let records = batch.records.split_off(middle);
        let numbers = batch.numbers.split_off(middle);
        let later_sequence = sequence_plus(batch.base_sequence, middle as i32);
        for (base_sequence, records, numbers) in
            [(batch.base_sequence, batch.records, batch.numbers), (later_sequence, records, numbers)]
        {
            let mut half = self.encode(batch.partition, base_sequence, records, numbers)?;
            half.since = batch.since;
            self.again.push(half);
        }
        Ok(())
    }

    fn start_again(&mut self, client: &mut Client) -> Result<(), ProduceError> {
        let mut again = std::mem::take(&mut self.again);
        again.retain(|batch| !self.is_behind(batch));
        if again.is_empty() {
            return Ok(());
        }
        again.sort_by_key(|batch| batch.numbers.first().copied());
        let late = again.iter().find(|batch| batch.since.is_some_and(|since| since.elapsed() > client.timeout()));
        if let Some(batch) = late {
            let first_number = batch.numbers.first().copied().unwrap_or_default();
            return Err(ProduceError::Late { first_number, why: std::mem::take(&mut self.why_again) });
        }
        std::thread::sleep(BACKOFF);
        client.reconnect()?;
        self.topic = client.topic(&self.topic.name)?;
        for batch in again.into_iter().rev() {
            self.ready.push_front(batch);
        }
        Ok(())
    }
}

fn producer_id(client: &mut Client) -> Result<(ProducerId, ProducerEpoch), ClientError> {
    let request = InitProducerIdRequest {
        transactional_id: None,
        transaction_timeout_ms: i32::MAX,
        producer_id: -1,
        producer_epoch: -1,
    };
    let tries = Retries::within(client.timeout());
    loop {
        let answer = client.call(&request)?;
        if is_ok(answer.error_code) {
            return Ok((ProducerId(answer.producer_id), ProducerEpoch(answer.producer_epoch)));
        }
        if !tries.again_after(answer.error_code) {
            return Err(ClientError::refused("requesting a producer id", answer.error_code));
        }
    }
}

#[cfg(test)]
mod tests;
