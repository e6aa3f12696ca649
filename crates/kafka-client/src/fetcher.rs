// SPDX-License-Identifier: Apache-2.0
//! Fetches records from several partitions of one topic, round robin.
//!
//! Owns: the next offset of each partition.
//! Must not know: how records are used.
//! Bounds: a fetch requests `ANSWER_BYTES` in total and `PARTITION_BYTES` per partition. A single larger batch
//! still arrives whole.
//!
//! The fetcher verifies each batch's checksum, and decompresses within the model's limits. It reads only committed
//! records: no open transaction, no aborted batch and no marker.

use crate::batches::{self, ANSWER_BYTES, CheckedBatch, PARTITION_BYTES};
use crate::client::{Client, Retries};
use crate::connection::Wait;
use crate::error::{ClientError, is_ok};
use crate::topics::{EARLIEST, LATEST, Topic};
use bytes::Bytes;
use kafka_wire::ErrorCode;
use kafka_wire::error_names::is_retriable;
use kafka_wire::messages::fetch::{AbortedTransaction, FetchPartition, FetchRequest, FetchTopic, PartitionData};
use model::batch::{self, Record, inflate};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::time::Duration;

/// A visitor's decision about a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visit {
    Taken,
    /// Consume this record, then stop.
    TakenLast,
    /// Stop before this record.
    NotTaken,
}

/// The fetched batches of one partition.
pub struct Fetched {
    pub partition: i32,
    records: Vec<Bytes>,
    aborted: Vec<AbortedTransaction>,
}

/// A jump of a position that lay outside its partition. A jump forward has skipped records that are gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetReset {
    pub topic: String,
    pub partition: i32,
    pub from_offset: i64,
    pub to_offset: i64,
}

impl fmt::Display for OffsetReset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OffsetReset { topic, partition, from_offset: from, to_offset: to } = self;
        if from < to {
            write!(f, "{topic}-{partition}: records before offset {to} are gone; skipping ahead from offset {from}")
        } else {
            write!(f, "{topic}-{partition}: offset {from} is past the end; continuing at offset {to}")
        }
    }
}

/// Read positions in one topic.
pub struct Fetcher {
    topic: Topic,
    /// Partition and next offset. The most recently served partition comes last.
    positions: VecDeque<(i32, i64)>,
    /// The last fetch brought records.
    has_backlog: bool,
    has_passed_gap: bool,
    partition_bytes: i32,
    paused: BTreeSet<i32>,
    ends: BTreeMap<i32, End>,
}

/// The end of a partition, as the last fetch saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// The first offset of the oldest open transaction, or else the high watermark.
    pub stable_offset: i64,
    pub high_watermark: i64,
}

impl Fetcher {
    /// `positions` pairs each partition to read with its first offset.
    pub fn new(topic: Topic, positions: impl IntoIterator<Item = (i32, i64)>) -> Fetcher {
        Fetcher {
            topic,
            positions: positions.into_iter().collect(),
            has_backlog: false,
            has_passed_gap: false,
            partition_bytes: PARTITION_BYTES,
            paused: BTreeSet::new(),
            ends: BTreeMap::new(),
        }
    }

    /// Asks for this many bytes of each partition from now on, up to the default.
    pub fn set_partition_bytes(&mut self, bytes: usize) {
        self.partition_bytes = bytes.min(PARTITION_BYTES as usize) as i32;
    }

    /// Leaves exactly these partitions out of the next fetches.
    pub fn set_paused(&mut self, partitions: BTreeSet<i32>) {
        self.paused = partitions;
    }

    /// The end of a partition. `None` before the partition's first answer, and after a refusal.
    pub fn end(&self, partition: i32) -> Option<End> {
        self.ends.get(&partition).copied()
    }

    /// The next offset to read in each partition.
    pub fn positions(&self) -> BTreeMap<i32, i64> {
        self.positions.iter().copied().collect()
    }

    /// Stops reading a partition.
    pub fn drop_partition(&mut self, partition: i32) {
        self.positions.retain(|(index, _)| *index != partition);
    }

    /// Fetches once, and waits up to `wait` for records. Pass the results to `walk` before polling again.
    ///
    /// # Errors
    /// The topic was deleted, the broker refuses the read, or no broker answers within the client's timeout.
    pub fn poll(
        &mut self,
        client: &mut Client,
        wait: Duration,
        on_reset: &mut dyn FnMut(OffsetReset),
    ) -> Result<Vec<Fetched>, ClientError> {
        let tries = Retries::within(client.timeout());
        loop {
            let mut fetched = Vec::new();
            let mut refused: Option<(i32, i16)> = None;
            let answer = match self.ask(client, wait) {
                // The broker may be restarting or failing over.
                Err(error) if error.is_lost_connection() && tries.again() => {
                    client.reconnect()?;
                    self.look_again(client)?;
                    continue;
                }
                answer => answer?,
            };
            for data in answer {
                let partition = data.partition_index;
                let error_code = data.error_code;
                if is_ok(error_code) {
                    let end = End { stable_offset: data.last_stable_offset, high_watermark: data.high_watermark };
                    self.ends.insert(partition, end);
                } else {
                    self.ends.remove(&partition);
                }
                if error_code == ErrorCode::OffsetOutOfRange.number() {
                    // If the offset is in range again, retry after a pause.
                    if !self.back_in_range(client, partition, on_reset)? {
                        refused = Some((partition, error_code));
                    }
                } else if !is_ok(error_code) {
                    refused = Some((partition, error_code));
                } else if has_records(&data) {
                    let aborted = data.aborted_transactions.unwrap_or_default();
                    fetched.push(Fetched { partition, records: data.records.0, aborted });
                }
            }
            let Some((partition, error_code)) = refused else { return Ok(fetched) };
            // The other partitions may always have records, so the search for a new leader cannot wait for them.
            self.look_again(client)?;
            if !fetched.is_empty() {
                return Ok(fetched);
            }
            let passing = [ErrorCode::UnknownTopicOrPartition, ErrorCode::OffsetOutOfRange];
            let may_pass = is_retriable(error_code) || passing.iter().any(|code| code.number() == error_code);
            if !may_pass || !tries.again() {
                return Err(ClientError::refused(format!("reading {}-{partition}", self.topic.name), error_code));
            }
        }
    }

    /// Refreshes the partition leaders. Fails if the topic was deleted, even if it was recreated.
    fn look_again(&mut self, client: &mut Client) -> Result<(), ClientError> {
        let topic = client.topic(&self.topic.name)?;
        if topic.id != self.topic.id {
            let what = format!("topic {:?} was deleted and recreated", topic.name);
            return Err(ClientError::refused(what, ErrorCode::UnknownTopicId.number()));
        }
        self.topic = topic;
        Ok(())
    }

    fn ask(&mut self, client: &mut Client, wait: Duration) -> Result<Vec<PartitionData>, ClientError> {
        let mut by_leader: BTreeMap<i32, Vec<FetchPartition>> = BTreeMap::new();
        for (partition, fetch_offset) in self.positions.iter().filter(|(index, _)| !self.paused.contains(index)) {
            let asked = batches::asked(*partition, *fetch_offset, self.partition_bytes);
            by_leader.entry(self.topic.leader(*partition)).or_default().push(asked);
        }
        // The responses are read in turn, so an idle leader's long poll delays the records of every other leader.
        let wait = if by_leader.len() > 1 && self.has_backlog { Duration::ZERO } else { wait };
        let mut sent = Vec::new();
        let mut data = Vec::new();
        for (leader, partitions) in by_leader {
            if leader < 0 {
                // Mimic a broker's response for a leaderless partition.
                let none =
                    |asked: &FetchPartition| PartitionData::refused(asked.partition, ErrorCode::LeaderNotAvailable);
                data.extend(partitions.iter().map(none));
                continue;
            }
            let topic = FetchTopic { topic: self.topic.name.as_str().into(), topic_id: self.topic.id, partitions };
            let request = batches::request(vec![topic], wait, ANSWER_BYTES);
            let broker = client.broker(leader)?;
            sent.push((leader, broker.send(&request)?));
        }
        for (leader, sent) in sent {
            let answer = client.broker(leader)?.receive::<FetchRequest>(sent, Wait { longer: wait, cancel: None })?;
            if !is_ok(answer.error_code) {
                return Err(ClientError::refused(format!("reading {}", self.topic.name), answer.error_code));
            }
            data.extend(answer.responses.into_iter().flat_map(|topic| topic.partitions));
        }
        self.has_backlog = data.iter().any(has_records);
        Ok(data)
    }

    /// Clamps a position to the partition's range, which retention may have moved. Returns whether the position
    /// changed.
    fn back_in_range(
        &mut self,
        client: &mut Client,
        partition: i32,
        on_reset: &mut dyn FnMut(OffsetReset),
    ) -> Result<bool, ClientError> {
        let bound = |client: &mut Client, topic: &Topic, time| {
            client.offsets(topic, &[(partition, time)]).map(|found| found.get(&partition).copied().unwrap_or(0))
        };
        let start = bound(client, &self.topic, EARLIEST)?;
        let end = bound(client, &self.topic, LATEST)?;
        let Some((_, position)) = self.positions.iter_mut().find(|(index, _)| *index == partition) else {
            return Ok(true);
        };
        if (start..=end).contains(position) {
            return Ok(false);
        }
        let to_offset = if *position < start { start } else { end };
        let from_offset = std::mem::replace(position, to_offset);
        on_reset(OffsetReset { topic: self.topic.name.clone(), partition, from_offset, to_offset });
        Ok(true)
    }

    /// Visits one partition's fetched records and advances past the last consumed record.
    ///
    /// # Errors
    /// [`ClientError::Damaged`], or the visitor's error. The position stays before the record that failed.
    pub fn walk<E: From<ClientError>>(
        &mut self,
        fetched: &Fetched,
        mut visit: impl FnMut(i64, &Record<'_>) -> Result<Visit, E>,
    ) -> Result<(), E> {
        let Some(at) = self.positions.iter().position(|(index, _)| *index == fetched.partition) else {
            return Ok(());
        };
        // Move the partition to the back, so a busy partition cannot starve the others.
        let (partition, start) = self.positions.remove(at).unwrap_or_default();
        let mut position = start;
        let outcome = self.walk_from(&mut position, fetched, &mut visit);
        self.positions.push_back((partition, position));
        outcome
    }

    /// Whether a walk since the last call has passed offsets whose records compaction has removed.
    pub fn take_gap(&mut self) -> bool {
        std::mem::take(&mut self.has_passed_gap)
    }

    fn walk_from<E: From<ClientError>>(
        &mut self,
        position: &mut i64,
        fetched: &Fetched,
        visit: &mut impl FnMut(i64, &Record<'_>) -> Result<Visit, E>,
    ) -> Result<(), E> {
        for checked in batches::check(&self.topic.name, fetched.partition, &fetched.records, &fetched.aborted) {
            let CheckedBatch { header, bytes, is_committed } = checked?;
            let damaged = |why: &str| batches::damaged(&self.topic.name, fetched.partition, &header, why);
            let next = header.next_offset().0 as i64;
            self.has_passed_gap |= header.base_offset.0 as i64 > *position;
            if is_committed && next > *position {
                let inflated = inflate(&bytes, &header).map_err(|_| damaged("decompression failed"))?;
                for record in batch::Records::of(&inflated, &header) {
                    let record = record.map_err(|why| damaged(&why.to_string()))?;
                    let offset = header.base_offset.0 as i64 + i64::from(record.offset_delta);
                    if offset < *position {
                        continue;
                    }
                    self.has_passed_gap |= offset > *position;
                    let seen = visit(offset, &record)?;
                    if seen == Visit::NotTaken {
                        return Ok(());
                    }
                    *position = offset + 1;
                    if seen == Visit::TakenLast {
                        return Ok(());
                    }
                }
            }
            self.has_passed_gap |= is_committed && next > *position;
            *position = next.max(*position);
        }
        Ok(())
    }
}

/// A partition at its end answers with one chunk of no bytes.
fn has_records(data: &PartitionData) -> bool {
    data.records.0.iter().any(|chunk| !chunk.is_empty())
}
