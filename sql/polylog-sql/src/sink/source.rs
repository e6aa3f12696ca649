// SPDX-License-Identifier: Apache-2.0
//! The records of one input: from the log, and from the topic's Iceberg table where the log no longer has them.
//!
//! Invariant: each partition comes in the order of its offsets, so a position means the same for the table and the log.
//! A job skips only records that were gone from both at the job's first start. Must not know: a record's meaning.

use kafka_client::fetcher::{End, Fetched, Fetcher, Visit};
use kafka_client::topics::Topic;
use kafka_client::{Client, ClientError};
use model::batch::Record;
use spill::Budget;
use sql_api::query::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tables::{Archives, Page, Replay};
use topics::{Broker, Envelope, failure_of};

/// One fetch of a partition. Small fetches keep the partitions' event times close together.
pub const FETCH_BYTES: usize = 1 << 20;

pub struct Source {
    /// For each partition, the offset before which records were missing at the job's first start.
    pub complete_from: BTreeMap<i32, i64>,
    /// The job has read a table that lacks records between others.
    pub has_gaps: bool,
    archives: Archives,
    envelope: Envelope,
    budget: Budget,
    /// Waits at the replay's end in each partition that the replay has not finished.
    fetcher: Fetcher,
    replay: Option<Replay>,
}

/// The outcome for records that neither the log nor the table has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum IfGone {
    Skip,
    Fail,
}

/// The next records of one partition.
pub enum Chunk {
    Log(Fetched),
    Table(Page),
}

impl Chunk {
    pub fn partition(&self) -> i32 {
        match self {
            Chunk::Log(fetched) => fetched.partition,
            Chunk::Table(page) => page.partition,
        }
    }
}

impl Source {
    /// Reads no partition before [`Source::seek`].
    pub fn new(broker: &Broker, topic: &Topic, envelope: Envelope, budget: &Budget) -> Source {
        Source {
            complete_from: BTreeMap::new(),
            has_gaps: false,
            archives: Archives::new(broker.clone()),
            envelope,
            budget: budget.clone(),
            fetcher: Fetcher::new(topic.clone(), []),
            replay: None,
        }
    }

    /// Continues at these offsets. Any other partition starts at offset 0.
    pub fn seek(
        &mut self,
        client: &mut Client,
        topic: &Topic,
        offsets: &BTreeMap<i32, i64>,
        if_gone: IfGone,
    ) -> Result<(), Failure> {
        let bounds = client.bounds(topic).map_err(failure_of)?;
        self.replay = None;
        self.replay = self.archives.replay(&topic.name, self.envelope, offsets, &bounds, &self.budget)?;
        let replay = self.replay.as_ref();
        self.has_gaps |= replay.is_some_and(|replay| replay.has_gaps);
        if if_gone == IfGone::Skip {
            self.complete_from = match replay {
                Some(replay) => replay.complete_from.clone(),
                None if self.envelope == Envelope::Append => BTreeMap::new(),
                None => bounds.iter().map(|(partition, (first, _))| (*partition, *first)).collect(),
            };
        }
        let mut starts = Vec::new();
        for (partition, (first, end)) in bounds {
            let offset = offsets.get(&partition).copied().unwrap_or(0);
            let is_gone = match replay.and_then(|replay| replay.complete_from.get(&partition)) {
                Some(from) => *from > offset.max(self.complete_from.get(&partition).copied().unwrap_or(0)),
                None => offset < first,
            };
            let start = match if_gone {
                IfGone::Fail if is_gone => return Err(gone(topic, partition, offset)),
                IfGone::Fail => offset,
                IfGone::Skip => offset.min(end).max(first),
            };
            starts.push((partition, replay.and_then(|it| it.unread().get(&partition)).map_or(start, |it| it.end)));
        }
        self.fetcher = Fetcher::new(topic.clone(), starts);
        self.fetcher.set_partition_bytes(FETCH_BYTES);
        Ok(())
    }

    /// The next offset to read in each partition.
    pub fn positions(&self) -> BTreeMap<i32, i64> {
        let mut positions = self.fetcher.positions();
        positions.extend(self.replay.iter().flat_map(Replay::unread).map(|(at, range)| (*at, range.start)));
        positions
    }

    /// `None` before the log's first answer, and so while the table gives the partition's records.
    pub fn end(&self, partition: i32) -> Option<End> {
        self.fetcher.end(partition)
    }

    /// The number of committed offsets from `next` on, which is at least 1 while the end is unknown.
    pub fn backlog(&self, partition: i32, next: i64) -> i64 {
        let replayed = self.replay.as_ref().and_then(|replay| replay.unread().get(&partition));
        let end = self.end(partition).map(|end| end.stable_offset).or(replayed.map(|range| range.end));
        end.map_or(1, |end| end - next)
    }

    /// Fetches once. Pass each result to [`Source::walk`] before any use of the positions.
    pub fn fetch(
        &mut self,
        client: &mut Client,
        topic: &Topic,
        wait: Duration,
        paused: &BTreeSet<i32>,
        if_gone: IfGone,
    ) -> Result<Vec<Chunk>, Failure> {
        self.replay.take_if(|replay| replay.unread().is_empty());
        let replayed = BTreeSet::from_iter(self.replay.iter().flat_map(|replay| replay.unread().keys().copied()));
        let wait = if replayed.is_subset(paused) { wait } else { Duration::ZERO };
        self.fetcher.set_paused(paused | &replayed);
        let mut resets = Vec::new();
        let fetched = self.fetcher.poll(client, wait, &mut |reset| resets.push(reset)).map_err(failure_of)?;
        if let Some(reset) = resets.iter().find(|it| it.to_offset < it.from_offset && if_gone == IfGone::Fail) {
            return Err(gone(topic, reset.partition, reset.from_offset));
        }
        if !resets.is_empty() {
            let mut offsets = self.positions();
            offsets.extend(resets.iter().rev().map(|it| (it.partition, it.from_offset.min(it.to_offset))));
            self.seek(client, topic, &offsets, if_gone)?;
            return Ok(Vec::new());
        }
        let pages = self.replay.as_mut().map(|replay| replay.read(paused)).transpose()?.unwrap_or_default();
        Ok(pages.into_iter().map(Chunk::Table).chain(fetched.into_iter().map(Chunk::Log)).collect())
    }

    pub fn walk<E: From<ClientError>>(
        &mut self,
        chunk: &Chunk,
        mut visit: impl FnMut(i64, &Record<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match chunk {
            Chunk::Log(fetched) => self.fetcher.walk(fetched, |at, record| visit(at, record).map(|()| Visit::Taken)),
            Chunk::Table(page) => page.records().try_for_each(|(offset, record)| visit(offset, &record)),
        }
    }

    /// Whether a walk since the last call has passed offsets whose records compaction has removed.
    pub fn take_gap(&mut self) -> bool {
        self.fetcher.take_gap()
    }
}

fn gone(topic: &Topic, partition: i32, offset: i64) -> Failure {
    let message = format!(
        "The job needs offset {offset} of {}-{partition}, which the topic no longer has, and no Iceberg table has all \
         the missing records. A replay of the job starts again at the oldest record.",
        topic.name
    );
    Failure::new("22000", message)
}
