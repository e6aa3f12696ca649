// SPDX-License-Identifier: Apache-2.0
//! The only writer of one Kafka partition: an idempotent producer that follows the leader, and checks the log.
//!
//! Must not know: the faults.
//!
//! The producer retries exactly the errors that a stock client hides. Every payload encodes the offset that its record
//! must get, so a lost, repeated, reordered or damaged record shows at that offset.

use super::nodes::Nodes;
use super::trial::{POLL, eventually, in_parallel};
use super::{Outcome, TIMEOUT};
use crate::kafka::{self, Api, Code, Connection, FetchBounds, WireError};
use checker::value;
use model::batch::{self, Batch, NewRecord, Numbering};
use model::{ProducerEpoch, ProducerId};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

pub const RECORD_BYTES: usize = 1_000;

pub struct Partition<'a> {
    nodes: &'a Nodes,
    topic: &'static str,
    index: i32,
    producer: (i64, i16),
    leader: Option<Connection>,
    /// The number of acknowledged records.
    pub end: i64,
    pub retries: u64,
    /// The longest append, including its retries.
    pub longest: Duration,
}

/// Creates a topic, and returns one writer for each partition.
pub fn create<'a>(nodes: &'a Nodes, topic: &'static str, count: i32) -> Outcome<Vec<Partition<'a>>> {
    let connect = || -> Outcome<Connection> { Ok(Connection::open(nodes.address("kafka")?, TIMEOUT)?) };
    eventually(|| match connect()?.create_topic(topic, count, &[]) {
        Ok(()) | Err(WireError::Refused { code: Code::TOPIC_ALREADY_EXISTS, .. }) => Ok(()),
        Err(error) => Err(error.into()),
    })?;
    let writer = |index| {
        let producer = eventually(|| Ok(connect()?.init_producer_id()?))?;
        Ok(Partition { nodes, topic, index, producer, leader: None, end: 0, retries: 0, longest: Duration::ZERO })
    };
    (0..count).map(writer).collect()
}

/// Reads all partitions from their start, and returns the number of checked records.
pub fn verify(partitions: &mut [Partition<'_>]) -> Outcome<f64> {
    in_parallel(partitions, |partition| {
        let mut next = partition.read(0)?;
        while next < partition.end {
            next = partition.read(next)?;
        }
        Ok(())
    })?;
    Ok(acknowledged(partitions))
}

pub fn acknowledged(partitions: &[Partition<'_>]) -> f64 {
    partitions.iter().map(|partition| partition.end as f64).sum()
}

/// Returns the longest append since the last call, in seconds.
pub fn take_longest(partitions: &mut [Partition<'_>]) -> f64 {
    partitions.iter_mut().map(|partition| std::mem::take(&mut partition.longest).as_secs_f64()).fold(0.0, f64::max)
}

impl Partition<'_> {
    /// Sends `batches` requests of `records` records at once, and waits for all acknowledgements.
    pub fn append(&mut self, batches: i64, records: i64) -> Outcome {
        let topic = self.topic;
        let index = self.index;
        let began = Instant::now();
        let offsets = (0..batches).map(|batch| self.end + batch * records);
        let mut open: VecDeque<(i64, Batch)> = offsets.map(|first| (first, self.batch(first, records))).collect();
        self.ask_leader(|leader| {
            open.iter().try_for_each(|(_, batch)| leader.send_produce(topic, -1, &[(index, batch.bytes())]))?;
            let mut answers = Vec::new();
            while let Some((first, _)) = open.front() {
                leader.receive_produce(&mut answers)?;
                let answer = answers.first().ok_or(wrong(Api::Produce, "the partition is missing"))?;
                answer.error.check(Api::Produce)?;
                if answer.base_offset != *first {
                    return Err(wrong(Api::Produce, "the offset shows that a record was lost or stored twice"));
                }
                open.pop_front();
            }
            Ok(())
        })?;
        self.end += batches * records;
        self.longest = self.longest.max(began.elapsed());
        Ok(())
    }

    fn batch(&self, first: i64, count: i64) -> Batch {
        let timestamp_ms = crate::now_ms();
        let records: Vec<NewRecord> = (first..first + count)
            .map(|offset| value::payload(number(self.index, offset), RECORD_BYTES))
            .map(|payload| NewRecord { value: Some(payload.into()), timestamp_ms, ..NewRecord::default() })
            .collect();
        let producer_id = ProducerId(self.producer.0);
        let producer_epoch = ProducerEpoch(self.producer.1);
        batch::build(&records, Numbering { producer_id, producer_epoch, base_sequence: first as i32 })
    }

    /// Fetches and checks at least one record at `from`, and returns the next offset.
    pub fn read(&mut self, from: i64) -> Outcome<i64> {
        let topic = self.topic;
        let index = self.index;
        let end = self.end;
        self.ask_leader(|leader| {
            let bounds = FetchBounds { wait_ms_max: 10_000, ..FetchBounds::default() };
            leader.send_fetch(topic, &[(index, from)], bounds)?;
            let fetched = *leader.receive_fetch()?.first().ok_or(wrong(Api::Fetch, "the partition is missing"))?;
            fetched.error.check(Api::Fetch)?;
            // An empty answer during a take-over may repeat an old watermark.
            if fetched.high_watermark != end && !fetched.records.is_empty() {
                return Err(wrong(Api::Fetch, "the log does not end at the last acknowledged record"));
            }
            match check_records(fetched.records, index, from).map_err(|why| wrong(Api::Fetch, why))? {
                next if next == from => Err(WireError::Refused { api: Api::Fetch, code: Code::REQUEST_TIMED_OUT }),
                next => Ok(next),
            }
        })
    }

    fn ask_leader<T>(&mut self, mut ask: impl FnMut(&mut Connection) -> Result<T, WireError>) -> Outcome<T> {
        let began = Instant::now();
        loop {
            let mut leader = self.leader.take().map_or_else(|| eventually(|| self.connect()), Ok)?;
            let error = match ask(&mut leader) {
                Ok(answer) => {
                    self.leader = Some(leader);
                    return Ok(answer);
                }
                Err(error) => error,
            };
            let is_retriable = match &error {
                WireError::Io(_) => true,
                WireError::Refused { code, .. } => code.retriable(),
                WireError::Malformed { .. } => false,
            };
            if !is_retriable || began.elapsed() > TIMEOUT {
                return Err(format!("{}-{} with {} records: {error}", self.topic, self.index, self.end).into());
            }
            self.retries += 1;
            std::thread::sleep(POLL);
        }
    }

    fn connect(&self) -> Outcome<Connection> {
        let topics = Connection::open(self.nodes.address("kafka")?, TIMEOUT)?.metadata(&[self.topic], false)?;
        let leader = topics.first().and_then(|topic| topic.leaders.get(&self.index));
        Ok(Connection::open(*leader.ok_or("the partition has no leader")?, TIMEOUT)?)
    }
}

fn number(partition: i32, offset: i64) -> u64 {
    value::first_of_client(partition as u32) + offset as u64
}

fn wrong(api: Api, why: &'static str) -> WireError {
    WireError::Malformed { api, why }
}

fn check_records(records: &[u8], partition: i32, from: i64) -> Result<i64, &'static str> {
    let mut next = from;
    let mut is_intact = true;
    kafka::records(records, from, |offset, payload| {
        is_intact &= offset == next && payload.and_then(value::number_of) == Some(number(partition, offset));
        next += 1;
    })?;
    if is_intact { Ok(next) } else { Err("a record is missing, repeated or damaged") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_repeated_or_reordered_record_fails_the_check() {
        let check = |offsets: [i64; 3]| {
            let payloads = offsets.map(|offset| value::payload(number(7, offset), 20));
            let records = payloads.map(|payload| NewRecord { value: Some(payload.into()), ..NewRecord::default() });
            check_records(batch::build(&records, Numbering::NONE).bytes(), 7, 0).ok()
        };
        assert_eq!([[0, 1, 2], [0, 2, 3], [0, 1, 1], [1, 0, 2]].map(check), [Some(3), None, None, None]);
    }
}
