// SPDX-License-Identifier: Apache-2.0
//! One topic that a job reads: its positions, its decoder, and the idleness of its partitions.
//!
//! Invariant: the job has seen every record before the positions, or the errors topic holds that record.
//! The job stops if retention has removed a record that the job has not read, and no Iceberg table has that record.

use super::hops::CopyCounts;
use super::output::{Output, Rejection, quoted};
use super::plan::PlannedInput;
use super::reader::Observer;
use super::source::{Chunk, FETCH_BYTES, IfGone, Source};
use super::state::Position;
use super::{now_ms, stopped};
use continuous::{Job, Read, Reject, Version};
use datafusion::arrow::array::BooleanArray;
use datafusion::arrow::compute::filter_record_batch;
use kafka_client::fetcher::{Fetcher, OffsetReset, Visit};
use kafka_client::topics::Topic;
use kafka_client::{Client, ClientError};
use spill::Budget;
use sql_api::query::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use topics::{Broker, Decoder, FIRST_LOAD_MS, LOST, failure_of};

/// A partition is idle after this long at its end.
pub const IDLE: Duration = Duration::from_secs(10);
/// A quiet job commits this often that it is still at the end of its table.
const HOUR_MS: i64 = 3_600_000;

pub struct Input {
    /// The input's number in the plan.
    pub number: usize,
    pub is_lookup: bool,
    pub topic: Topic,
    advances_when_idle: bool,
    source: Source,
    decoder: Decoder,
    pending: Pending,
    /// `None` if the topic holds events.
    tombstones: Option<Tombstones>,
    /// The last moment at which each partition had unread offsets.
    busy_at: BTreeMap<i32, Instant>,
    /// The moment up to which `idle_advance` has moved the watermark.
    advanced_to: Instant,
    /// A lookup table's records before these offsets were checked by an earlier process of the job.
    checked_offsets: BTreeMap<i32, i64>,
}

/// The rows in the decoder.
#[derive(Default)]
struct Pending {
    /// Whether the job gets each row.
    is_taken: Vec<bool>,
    /// One for each taken row.
    offsets: Vec<i64>,
    /// One for each taken row of a table.
    versions: Vec<Version>,
}

impl Pending {
    fn push_to(&mut self, job: &mut Job, input: usize, partition: i32, decoder: &mut Decoder) -> Result<(), Failure> {
        let Pending { is_taken, offsets, versions } = std::mem::take(self);
        let mut batch = decoder.finish();
        if offsets.len() < is_taken.len() {
            batch = filter_record_batch(&batch, &BooleanArray::from(is_taken)).map_err(stopped)?;
        }
        job.push(input, partition, batch, &offsets, &versions).map_err(stopped)
    }
}

/// Compaction removes a tombstone after some time. A job that has not read it by then would keep the deleted row
/// forever.
struct Tombstones {
    retention_ms: i64,
    caught_up_at_ms: i64,
    /// The value for the next commit. It follows `caught_up_at_ms` only when the job commits anyway, or once an hour.
    saved_at_ms: i64,
    has_read: bool,
}

/// A failure inside a walk over fetched records.
struct Broken(Failure);

impl From<ClientError> for Broken {
    fn from(error: ClientError) -> Broken {
        Broken(failure_of(error))
    }
}

impl Input {
    pub fn open(
        broker: &Broker,
        client: &mut Client,
        (planned, read): (&PlannedInput, &Read),
        saved: Option<&Position>,
        budget: &Budget,
    ) -> Result<Input, Failure> {
        let topic = client.topic(&planned.topic).map_err(failure_of)?;
        let tombstones = planned.declared.columns.key().map(|_| {
            let retention_ms = topics::tombstone_retention_ms(client, &topic.name);
            let saved_at_ms = saved
                .filter(|_| !read.is_lookup)
                .and_then(|saved| saved.caught_up_at_ms)
                .unwrap_or(now_ms() + FIRST_LOAD_MS);
            Tombstones { retention_ms, caught_up_at_ms: saved_at_ms, saved_at_ms, has_read: true }
        });
        let saved = match saved {
            Some(saved) if saved.topic_id == topic.id => Some(saved),
            Some(_) if !read.is_lookup => return Err(recreated(&topic.name)),
            _ => None,
        };
        let mut source = Source::new(broker, &topic, planned.declared.columns.envelope, budget);
        match saved {
            Some(saved) if !read.is_lookup => {
                source.complete_from.clone_from(&saved.complete_from);
                source.seek(client, &topic, &saved.next_offsets, IfGone::Fail)?;
            }
            None if !read.is_lookup && planned.topic_id == topic.id => {
                source.seek(client, &topic, &planned.start_offsets, IfGone::Skip)?;
            }
            _ => source.seek(client, &topic, &BTreeMap::new(), IfGone::Skip)?,
        }
        Ok(Input {
            number: read.input,
            is_lookup: read.is_lookup,
            advances_when_idle: planned.declared.event_time.advances_when_idle,
            source,
            decoder: Decoder::new(broker, &planned.declared.columns, &read.projection),
            pending: Pending::default(),
            tombstones,
            busy_at: topic.indexes().into_iter().map(|partition| (partition, Instant::now())).collect(),
            advanced_to: Instant::now(),
            checked_offsets: saved.filter(|_| read.is_lookup).map(|it| it.next_offsets.clone()).unwrap_or_default(),
            topic,
        })
    }

    pub fn position(&self) -> Position {
        Position {
            topic_id: self.topic.id,
            next_offsets: self.source.positions(),
            complete_from: self.source.complete_from.clone(),
            caught_up_at_ms: self.tombstones.as_ref().map(|it| it.saved_at_ms),
        }
    }

    /// False if this is a table with unread records.
    pub fn note_progress(&mut self) -> bool {
        if self.tombstones.is_some() && self.backlogs().next().is_some() {
            return false;
        }
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.caught_up_at_ms = now_ms();
            if std::mem::take(&mut tombstones.has_read) || tombstones.caught_up_at_ms - tombstones.saved_at_ms > HOUR_MS
            {
                tombstones.saved_at_ms = tombstones.caught_up_at_ms;
            }
        }
        true
    }

    /// The guesses and cuts of the decoder, and the gaps of the history.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        let gaps =
            self.source.has_gaps.then(|| "its Iceberg table lacks records that retention has removed".to_owned());
        let lost = (self.tombstones.is_some() && self.source.complete_from.values().any(|offset| *offset > 0))
            .then(|| "it had lost its oldest records, so rows without a later change may be missing".to_owned());
        self.decoder.remarks().chain(gaps).chain(lost).map(|remark| format!("Topic {:?}: {remark}.", self.topic.name))
    }

    /// The partitions that are at their end, and still hold the watermark back.
    pub fn quiet_partitions(&self) -> impl Iterator<Item = i32> {
        let unread: BTreeMap<i32, u64> = self.backlogs().collect();
        let active =
            self.busy_at.iter().filter(|(_, busy_at)| busy_at.elapsed() < IDLE).map(|(partition, _)| *partition);
        active.filter(move |partition| !unread.contains_key(partition))
    }

    /// The committed offsets that the job has not read, for each partition with such offsets.
    pub fn backlogs(&self) -> impl Iterator<Item = (i32, u64)> {
        let backlog = |(partition, next): (i32, i64)| {
            let left = self.source.backlog(partition, next);
            (left > 0).then_some((partition, left as u64))
        };
        self.source.positions().into_iter().filter_map(backlog)
    }

    /// Follows the partitions that the topic has gained.
    pub fn refresh(&mut self, client: &mut Client, job: &mut Job) -> Result<(), Failure> {
        let topic = client.topic(&self.topic.name).map_err(failure_of)?;
        if topic.id != self.topic.id {
            return Err(recreated(&topic.name));
        }
        if topic.partitions.len() > self.topic.partitions.len() {
            self.source.seek(client, &topic, &self.source.positions(), self.if_gone())?;
            self.topic = topic;
        }
        job.set_partitions(self.number, self.topic.partitions.len());
        Ok(())
    }

    /// Fetches once. Pass each result to [`Input::feed`].
    pub fn fetch(
        &mut self,
        client: &mut Client,
        wait: Duration,
        paused: &BTreeSet<i32>,
    ) -> Result<Vec<Chunk>, Failure> {
        self.source.fetch(client, &self.topic, wait, paused, self.if_gone())
    }

    fn if_gone(&self) -> IfGone {
        if self.is_lookup { IfGone::Skip } else { IfGone::Fail }
    }

    /// Reads up to the ends that the last fetch saw. Newer records wait, so a busy topic cannot hold the job forever.
    pub fn catch_up(
        &mut self,
        client: &mut Client,
        job: &mut Job,
        observer: &mut impl Observer,
    ) -> Result<(), Failure> {
        let mut ends: BTreeMap<i32, i64> = BTreeMap::new();
        loop {
            let positions = self.source.positions();
            for partition in positions.keys() {
                if let Some(end) = self.source.end(*partition) {
                    ends.entry(*partition).or_insert(end.stable_offset);
                }
            }
            // A partition that has not answered yet may hold values too.
            if !self.backlogs().any(|(at, _)| ends.get(&at).is_none_or(|end| positions[&at] < *end)) {
                return Ok(());
            }
            for fetched in self.fetch(client, Duration::from_millis(100), &BTreeSet::new())? {
                self.feed(&fetched, job, observer)?;
            }
        }
    }

    /// Gives one partition's fetched records to the job.
    pub fn feed(&mut self, fetched: &Chunk, job: &mut Job, observer: &mut impl Observer) -> Result<(), Failure> {
        let partition = fetched.partition();
        let checked_offset = self.checked_offsets.get(&partition).copied().unwrap_or(0);
        let Input { number, is_lookup, topic, source, decoder, pending, tombstones, .. } = self;
        let walked = source.walk(fetched, |offset, record| {
            decoder.push(partition, offset, record).map_err(Broken)?;
            let is_new = offset >= checked_offset;
            let copy_counts = CopyCounts::of(record);
            if is_new {
                observer.record((!*is_lookup).then_some((*number, partition, offset)), copy_counts);
            }
            if let Some(reason) = decoder.last_error() {
                let key = record.key.map(quoted);
                let value = record.value.map(quoted);
                let topic = Some(topic.name.as_str());
                let partition = Some(partition);
                let offset = Some(offset);
                if is_new {
                    let rejection =
                        Rejection { reason, is_late: false, topic, partition, offset, key, value, copy_counts };
                    observer.reject(&rejection).map_err(Broken)?;
                }
            }
            let mut is_taken = decoder.last_error().is_none();
            if tombstones.is_some()
                && let Some(version) = decoder.last_change().version(partition, record)
            {
                // A bad record replaces its key's row too, with NULL for what is unreadable. A query shows the same.
                pending.versions.push(version);
                is_taken = true;
            }
            pending.is_taken.push(is_taken);
            if is_taken {
                pending.offsets.push(offset);
            }
            if decoder.is_full() {
                pending.push_to(job, *number, partition, decoder).map_err(Broken)?;
            }
            Ok(())
        });
        walked.map_err(|Broken(failure)| failure)?;
        if !decoder.is_empty() {
            pending.push_to(job, *number, partition, decoder)?;
        }
        if let Some(tombstones) = tombstones {
            tombstones.has_read = true;
            if source.take_gap() && now_ms() - tombstones.caught_up_at_ms > tombstones.retention_ms {
                let message = format!(
                    "The job was behind {:?} for longer than its delete.retention.ms, and compaction may have removed \
                     deletions that the job has not read. A replay of the job reads the table again.",
                    topic.name
                );
                // Each start reads a lookup table again.
                return Err(Failure::new(if *is_lookup { LOST } else { "22000" }, message));
            }
        }
        self.busy_at.insert(partition, Instant::now());
        Ok(())
    }

    /// Lets every partition hold the watermark back for another [`IDLE`].
    pub fn wake(&mut self, job: &mut Job) {
        for (partition, busy_at) in &mut self.busy_at {
            *busy_at = Instant::now();
            job.set_idle(self.number, *partition, false);
        }
    }

    /// Tells the job which partitions are idle. Returns true if all are, and no clock moves the watermark.
    pub fn mark_idle(&mut self, job: &mut Job) -> bool {
        let now = Instant::now();
        let mut are_all_idle = true;
        for (partition, next) in self.source.positions() {
            let busy_at = self.busy_at.entry(partition).or_insert(now);
            // An open transaction may yet bring old records, so its partition is not idle.
            if self.source.end(partition).is_none_or(|end| next < end.high_watermark) {
                *busy_at = now;
            }
            let is_idle = now - *busy_at >= IDLE;
            job.set_idle(self.number, partition, is_idle);
            are_all_idle &= is_idle;
        }
        if !are_all_idle {
            self.advanced_to = self.busy_at.values().copied().max().unwrap_or(now);
        } else if self.advances_when_idle {
            job.advance_idle(self.number, (now - std::mem::replace(&mut self.advanced_to, now)).as_millis() as u64);
        }
        are_all_idle && !self.advances_when_idle
    }

    /// Writes the job's rejects of this input. Rejects are rare, so the job fetches their records again.
    pub fn write_rejects(&self, rejects: &[Reject], client: &mut Client, output: &mut Output) -> Result<(), Failure> {
        let mut left: BTreeMap<(i32, i64), &Reject> = BTreeMap::new();
        for reject in rejects {
            if let Some((_, partition, offset)) = reject.origin.filter(|(input, ..)| *input == self.number)
                && self.checked_offsets.get(&partition).is_none_or(|checked| offset >= *checked)
            {
                left.insert((partition, offset), reject);
            }
        }
        let mut write = |(partition, offset), reject: &Reject, record: Option<&model::batch::Record<'_>>| {
            output.reject(&Rejection {
                reason: &reject.reason,
                is_late: reject.is_late,
                topic: Some(&self.topic.name),
                partition: Some(partition),
                offset: Some(offset),
                key: record.and_then(|record| record.key).map(quoted),
                value: record.and_then(|record| record.value).map(quoted),
                copy_counts: record.map(CopyCounts::of).unwrap_or_default(),
            })
        };
        while let Some(first) = left.keys().next().copied() {
            let mut again = Fetcher::new(self.topic.clone(), [first]);
            again.set_partition_bytes(FETCH_BYTES / 8);
            let mut gone_before = first.1 + 1;
            let mut on_reset = |reset: OffsetReset| gone_before = gone_before.max(reset.to_offset);
            for fetched in again.poll(client, Duration::ZERO, &mut on_reset).map_err(failure_of)? {
                let walked = again.walk(&fetched, |offset, record| match left.remove_entry(&(first.0, offset)) {
                    Some((place, reject)) => write(place, reject, Some(record)).map(|()| Visit::Taken).map_err(Broken),
                    None => Ok(Visit::Taken),
                });
                walked.map_err(|Broken(failure)| failure)?;
            }
            // Retention or compaction has removed these records from the log.
            for (place, reject) in left.extract_if(first..(first.0, gone_before), |_, _| true) {
                write(place, reject, None)?;
            }
        }
        Ok(())
    }
}

fn recreated(topic: &str) -> Failure {
    Failure::new(
        "42P01",
        format!("The topic {topic:?} was deleted and created again. A replay of the job reads the new topic."),
    )
}
