// SPDX-License-Identifier: Apache-2.0
//! Checks that compaction removes only the records that it may, and eventually removes all that it must.
//!
//! Owns: each record's state (sent, acknowledged, seen, skipped by a read), and the guarantees of a compacted log.
//! Must not know: how or when compaction runs. Only client observations count.
//!
//! - A record keeps its offset, content and producer order. Reads start at the requested offset.
//! - A skipped record has a later record with the same key below that read's high watermark, and both exceed the
//!   minimum lag. Expired tombstones may also be skipped, as may keyless records of a topic that was ever compacted.
//! - A skipped record never appears in a later read, even after a restart.
//! - A fully compacted topic holds each key once, without tombstones or keyless records. A partition's last record
//!   always stays.
//! - Start offset and high watermark never decrease. Only trims and retention move the start.
//!
//! A send with an unknown outcome may have superseded a record of its key, even if no client saw that send.

use super::batches::{Content, ReadBatch};
use super::plan::CleanupPolicy;
use model::PartitionId;
use model::batch::{Header, Numbering};
use model::compression::Compression;
use std::collections::BTreeMap;

/// The outcome of a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOutcome {
    Unknown,
    Acked,
    Refused,
}

#[derive(Clone, Debug)]
struct Sent {
    content: Content,
    partition: PartitionId,
    /// Wall-clock time of the first attempt.
    at_ms: u64,
    outcome: SendOutcome,
    numbering: Numbering,
    compression: Compression,
    offset: Option<u64>,
}

/// A read in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    pub partition: PartitionId,
    pub from: u64,
    /// Logical time at which the read began.
    pub moment: u64,
    start_floor: u64,
    high_floor: u64,
}

/// The first read that skipped an offset.
#[derive(Clone, Copy, Debug)]
struct FirstSkip {
    /// Logical time of the response.
    moment: u64,
    high: u64,
    wall_ms: u64,
}

#[derive(Debug, Default)]
struct PartitionState {
    /// The record number observed at each offset.
    at: BTreeMap<u64, u64>,
    passed: BTreeMap<u64, FirstSkip>,
    start_floor: u64,
    high_floor: u64,
    trimmed_to: u64,
    limits: Limits,
}

/// The most aggressive cleanup settings that the topic ever had.
#[derive(Clone, Copy, Debug, Default)]
struct Limits {
    compacted: bool,
    expires: bool,
    lag_ms: u64,
    tombstone_ms: u64,
}

/// The observed state of all records and partitions.
#[derive(Debug, Default)]
pub struct Judge {
    sent: BTreeMap<u64, Sent>,
    places: BTreeMap<PartitionId, PartitionState>,
    moment: u64,
    seen_rarely: Vec<&'static str>,
}

pub type Checked = Result<(), String>;

impl Judge {
    /// Takes the rare paths observed since the last call.
    pub fn take_sightings(&mut self) -> Vec<&'static str> {
        std::mem::take(&mut self.seen_rarely)
    }

    /// Records cleanup settings that may now apply to a partition.
    pub fn keeps(&mut self, partition: PartitionId, keeps: &CleanupPolicy) {
        let limits = &mut self.places.entry(partition).or_default().limits;
        limits.expires |= keeps.retention_ms.is_some() || keeps.retention_bytes.is_some();
        if let Some(compaction) = keeps.compaction {
            let first = !std::mem::replace(&mut limits.compacted, true);
            let least = |known: u64, new: u64| if first { new } else { known.min(new) };
            limits.lag_ms = least(limits.lag_ms, compaction.lag_ms_min);
            limits.tombstone_ms = least(limits.tombstone_ms, compaction.tombstone_ms);
        }
    }

    /// Records the first attempt of a send.
    pub fn sends(
        &mut self,
        partition: PartitionId,
        contents: &[Content],
        numbering: Numbering,
        compression: Compression,
        at_ms: u64,
    ) {
        for content in contents {
            let content = *content;
            let outcome = SendOutcome::Unknown;
            let sent = Sent { content, partition, at_ms, outcome, numbering, compression, offset: None };
            self.sent.insert(content.number, sent);
        }
    }

    /// Records an acknowledged batch.
    pub fn acked(&mut self, partition: PartitionId, first: u64, count: u32, base: u64) -> Checked {
        for step in 0..u64::from(count) {
            self.stands(partition, base + step, first + step)?;
            if let Some(sent) = self.sent.get_mut(&(first + step)) {
                sent.outcome = SendOutcome::Acked;
            }
        }
        let place = self.places.entry(partition).or_default();
        place.high_floor = place.high_floor.max(base + u64::from(count));
        Ok(())
    }

    /// Records a rejected batch.
    pub fn refused(&mut self, first: u64, count: u32) -> Checked {
        for number in first..first + u64::from(count) {
            if let Some(sent) = self.sent.get_mut(&number) {
                sent.outcome = SendOutcome::Refused;
                if let Some(offset) = sent.offset {
                    return Err(format!("record {number} was refused but is stored at {offset}"));
                }
            }
        }
        Ok(())
    }

    /// Looks up a sent record by number.
    pub fn content(&self, number: u64) -> Option<Content> {
        self.sent.get(&number).map(|sent| sent.content)
    }

    fn stands(&mut self, partition: PartitionId, offset: u64, number: u64) -> Checked {
        let sent = self.sent.get_mut(&number).ok_or("a record that was never sent")?;
        if sent.partition != partition {
            return Err(format!("record {number} of partition {} is stored in {partition}", sent.partition));
        }
        if sent.outcome == SendOutcome::Refused {
            return Err(format!("record {number} was refused but is stored at {offset}"));
        }
        if let Some(other) = sent.offset.filter(|other| *other != offset) {
            return Err(format!("record {number} is stored at both {other} and {offset} of partition {partition}"));
        }
        sent.offset = Some(offset);
        match self.places.entry(partition).or_default().at.insert(offset, number) {
            Some(other) if other != number => {
                Err(format!("offset {offset} of partition {partition} changed from record {other} to {number}"))
            }
            _ => Ok(()),
        }
    }

    /// Records the start of a read or watermark query.
    pub fn asks(&mut self, partition: PartitionId, from: u64) -> Pending {
        self.moment += 1;
        let place = self.places.entry(partition).or_default();
        let start_floor = place.start_floor;
        let high_floor = place.high_floor;
        Pending { partition, from, moment: self.moment, start_floor, high_floor }
    }

    /// Records a trim request.
    pub fn trims(&mut self, partition: PartitionId, before: u64) {
        let place = self.places.entry(partition).or_default();
        place.trimmed_to = place.trimmed_to.max(before);
    }

    /// Checks a reported start offset and high watermark.
    pub fn marks(&mut self, asked: &Pending, start: u64, high: u64) -> Checked {
        let partition = asked.partition;
        let place = self.places.entry(partition).or_default();
        if start < asked.start_floor || high < asked.high_floor {
            return Err(format!(
                "the range of partition {partition} regressed to {start}..{high} from {}..{}",
                asked.start_floor, asked.high_floor
            ));
        }
        if start > place.trimmed_to && !place.limits.expires {
            return Err(format!(
                "partition {partition} begins at {start}; it was trimmed up to {} and does not expire",
                place.trimmed_to
            ));
        }
        place.start_floor = place.start_floor.max(start);
        place.high_floor = place.high_floor.max(high);
        Ok(())
    }

    /// Checks a read's result and returns the next offset to read.
    ///
    /// # Errors
    /// The result violates a guarantee.
    pub fn read(
        &mut self,
        asked: &Pending,
        got: &[ReadBatch],
        start: u64,
        high: u64,
        wall_ms: u64,
    ) -> Result<u64, String> {
        self.marks(asked, start, high)?;
        let Pending { partition, from, moment, .. } = *asked;
        let mut next = from;
        let mut seen = Vec::new();
        for (index, batch) in got.iter().enumerate() {
            let base = batch.header.base_offset.0;
            let end = batch.header.next_offset().0;
            if end <= next || end > high || (index > 0 && base < next) {
                return Err(format!(
                    "a read from {from} of partition {partition}, high {high}: a batch of {base}..{end} where {next} \
                     is next"
                ));
            }
            next = end;
            for (offset, number) in &batch.records {
                self.as_sent(&batch.header, *number)?;
                self.stands(partition, *offset, *number)?;
                if *offset < from {
                    continue;
                }
                let place = self.places.entry(partition).or_default();
                if let Some(passed) = place.passed.get(offset).filter(|passed| passed.moment < moment) {
                    return Err(format!(
                        "record {number} at {offset} of partition {partition} was skipped at time {} but is back at \
                         {moment}",
                        passed.moment
                    ));
                }
                if place.passed.range(*offset + 1..).next().is_some() {
                    self.seen_rarely.push("record kept below a gap");
                }
                seen.push(*offset);
            }
        }
        if next == from && from < high && from >= start {
            return Err(format!("nothing was read from {from} of partition {partition}, though high is {high}"));
        }
        self.moment += 1;
        let moment = self.moment;
        let place = self.places.entry(partition).or_default();
        if place.passed.contains_key(&from) && next > from {
            self.seen_rarely.push("read from within a gap");
        }
        let mut seen = seen.into_iter().peekable();
        for offset in from..next {
            if seen.next_if_eq(&offset).is_none() {
                place.passed.entry(offset).or_insert(FirstSkip { moment, high, wall_ms });
            }
        }
        Ok(next)
    }

    /// Checks that a rewritten batch keeps its producer fields and compression.
    fn as_sent(&mut self, header: &Header, number: u64) -> Checked {
        let Some(sent) = self.sent.get(&number) else { return Ok(()) };
        let Numbering { producer_id, producer_epoch, base_sequence } = sent.numbering;
        let told = (header.producer_id, header.producer_epoch, header.base_sequence);
        if told != (producer_id, producer_epoch, base_sequence) {
            return Err(format!("record {number} was sent by {:?} but is attributed to {told:?}", sent.numbering));
        }
        if header.compression() != Some(sent.compression) {
            return Err(format!(
                "record {number} was sent with {:?} but is stored with {:?}",
                sent.compression,
                header.compression()
            ));
        }
        if header.record_count <= header.last_offset_delta {
            self.seen_rarely.push("gap within a batch");
        }
        Ok(())
    }

    /// The final check of producer order and of every skipped record.
    ///
    /// # Errors
    /// The first violation.
    pub fn finish(&mut self) -> Checked {
        for (partition, place) in &self.places {
            self.order(*partition, place)?;
            // Collect each key's offsets, and the keys of sends with an unknown outcome.
            let mut of_key: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
            for (offset, number) in &place.at {
                if let Some(key) = self.sent[number].content.key {
                    of_key.entry(key).or_default().push(*offset);
                }
            }
            let lost_sends = self.sent.values().filter(|sent| sent.partition == *partition && sent.offset.is_none());
            let unsure: Vec<u64> = lost_sends
                .filter(|sent| sent.outcome == SendOutcome::Unknown)
                .filter_map(|sent| sent.content.key)
                .collect();
            for (offset, passed) in &place.passed {
                let Some(sent) = place.at.get(offset).map(|number| &self.sent[number]) else { continue };
                let found = self.right_to_leave(place, *offset, sent, passed, &of_key, &unsure);
                let what = found.map_err(|why| {
                    let Content { number, key, value_bytes, .. } = sent.content;
                    let kind = if value_bytes.is_some() { "record" } else { "tombstone" };
                    format!("{kind} {number} (key {key:?}) at {offset} of partition {partition} is gone: {why}")
                })?;
                self.seen_rarely.push(what);
            }
        }
        Ok(())
    }

    fn right_to_leave(
        &self,
        place: &PartitionState,
        offset: u64,
        sent: &Sent,
        passed: &FirstSkip,
        of_key: &BTreeMap<u64, Vec<u64>>,
        unsure: &[u64],
    ) -> Result<&'static str, String> {
        let limits = place.limits;
        if !limits.compacted {
            return Err("its topic was never compacted".into());
        }
        let old_enough = |sent: &Sent| {
            u64::try_from(sent.content.timestamp_ms).unwrap_or(0).saturating_add(limits.lag_ms) <= passed.wall_ms
        };
        if !old_enough(sent) {
            return Err(format!("it is younger than the minimum lag of {} ms", limits.lag_ms));
        }
        let Some(key) = sent.content.key else { return Ok("record without a key removed") };
        let mut later =
            of_key.get(&key).into_iter().flatten().filter(|later| **later > offset && **later < passed.high);
        if later.any(|later| old_enough(&self.sent[&place.at[later]])) {
            return Ok("superseded record removed");
        }
        if unsure.contains(&key) {
            return Ok("record superseded by a send with unknown outcome");
        }
        if sent.content.value_bytes.is_none() {
            if sent.at_ms.saturating_add(limits.tombstone_ms) <= passed.wall_ms {
                return Ok("tombstone removed");
            }
            return Err(format!(
                "it was sent at {} and must stay for {} ms, but the time is {}",
                sent.at_ms, limits.tombstone_ms, passed.wall_ms
            ));
        }
        Err("it is the last of its key".into())
    }

    fn order(&self, partition: PartitionId, place: &PartitionState) -> Checked {
        let mut last: BTreeMap<u64, u64> = BTreeMap::new();
        for (offset, number) in &place.at {
            if let Some(before) = last.insert(number >> 40, *number).filter(|before| before > number) {
                return Err(format!(
                    "in partition {partition} record {number} at {offset} follows {before}, sent later"
                ));
            }
        }
        Ok(())
    }

    /// Finds a record that compaction should have removed. `found` is the final read of a fully compactable partition.
    pub fn left_over(&self, partition: PartitionId, found: &[(u64, u64)]) -> Option<String> {
        let mut last_of: BTreeMap<u64, u64> = BTreeMap::new();
        for (offset, number) in found {
            if let Some(key) = self.sent[number].content.key {
                last_of.insert(key, *offset);
            }
        }
        let very_last = found.last().map(|(offset, _)| *offset);
        found.iter().filter(|(offset, _)| Some(*offset) != very_last).find_map(|(offset, number)| {
            let content = self.sent[number].content;
            let why = match content.key {
                None => "it has no key",
                Some(key) if last_of[&key] != *offset => "a later record has the same key",
                Some(_) if content.value_bytes.is_none() => "it is a tombstone",
                Some(_) => return None,
            };
            Some(format!("record {number} at {offset} of partition {partition} is still there, though {why}"))
        })
    }
}
