// SPDX-License-Identifier: Apache-2.0
//! Deduplicates fan-out in a segment: records that several queues hold are written once.
//!
//! Owns: which records are worth sharing, and their order.
//! Must not know: how a repeating run is encoded (`format/v1/segment/`).
//!
//! A shared batch has the same name in every queue: its WAL position. Batches that are consecutive in most queues form
//! shared runs, which belong to no queue. A queue refers to *ranges* of these runs, between its own records. Every
//! range takes memory and pins its whole run, so short ranges are copied instead
//! (`ShardConfig::shared_bytes_min`).

use crate::format::v1::segment::BlockLocation;
use crate::segments::plan::{PartitionChunk, PlannedBatch, SegmentPlan};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use model::Offset;
use std::ops::Range;

/// Size limit of a shared run, in multiples of the shortest range, because any reference pins the whole run.
const RUN_RANGES_MAX: u64 = 16;

/// The shared runs of one segment, and the references to them.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    pub runs: Vec<SharedRun>,
    /// Sorted by chunk, then by batch.
    pub ranges: Vec<SharedRange>,
}

/// Records that are consecutive in several queues.
#[derive(Debug, Default)]
pub(super) struct SharedRun {
    /// Offsets are relative to the start of the run.
    pub batches: Vec<PlannedBatch>,
    /// Ascending batch indexes at which a range starts or ends. Packing must not cross them.
    pub cuts: Vec<usize>,
    /// Set if the run is a single batch in a WAL slot, which keeps its logged offset.
    pub place: Option<BlockLocation>,
}

/// A range of a chunk's batches that is stored in a shared run.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SharedRange {
    pub chunk: usize,
    pub batches: Range<usize>,
    pub run: u32,
    /// Number of records in the run before the range.
    pub skipped: u64,
}

/// A Boyer-Moore majority vote, which is exact if a majority exists.
#[derive(Clone, Copy, Debug, Default)]
struct Vote {
    name: u64,
    lead: u32,
}

impl Vote {
    fn cast(&mut self, name: u64) {
        match self.lead {
            0 => *self = Vote { name, lead: 1 },
            _ if self.name == name => self.lead += 1,
            _ => self.lead -= 1,
        }
    }
}

/// A batch that is a candidate for sharing.
#[derive(Clone, Copy, Debug, Default)]
struct ShareCandidate {
    queues: u32,
    /// Chunk and batch index of one copy, preferring the copy in a lent slot.
    at: (usize, usize),
    lent: Option<BlockLocation>,
    before: Vote,
    after: Vote,
    /// Number of ranges that contain the batch.
    ranges: u32,
    begins: bool,
    ends: bool,
    /// The assigned shared run, and the number of records before the batch there.
    placed: Option<(u32, u64)>,
}

type ByName = HashMap<u64, ShareCandidate, FixedState>;

fn continues(before: &PlannedBatch, next: &PlannedBatch) -> bool {
    before.name != 0 && next.name != 0 && before.end() == next.base_offset
}

/// True if `next` directly follows `before` in most queues.
fn is_linked(known: &ByName, before: u64, next: u64) -> bool {
    known.get(&before).is_some_and(|known| known.after.name == next)
        && known.get(&next).is_some_and(|known| known.before.name == before)
}

impl Sharing {
    pub(super) fn of(plan: &SegmentPlan) -> Sharing {
        let SegmentPlan { chunks, lent, shared_bytes_min, .. } = plan;
        let mut known = ByName::default();
        for (number, chunk) in chunks.iter().enumerate() {
            for (at, batch) in chunk.batches.iter().enumerate() {
                if batch.name == 0 {
                    continue;
                }
                let place = lent.get(&(chunk.partition, batch.base_offset)).copied();
                let before =
                    at.checked_sub(1).map(|before| &chunk.batches[before]).filter(|before| continues(before, batch));
                let entry = known.entry(batch.name).or_default();
                if entry.queues == 0 || place.is_some() {
                    (entry.at, entry.lent) = ((number, at), place);
                }
                entry.queues += 1;
                if let Some(before) = before {
                    entry.before.cast(before.name);
                    known.entry(before.name).or_default().after.cast(batch.name);
                }
            }
        }
        known.retain(|_, known| known.queues > 1);
        if known.is_empty() {
            return Sharing::default();
        }
        let mut ranges = ranges(chunks, &known, *shared_bytes_min);
        let names = |(number, batches): &(usize, Range<usize>)| {
            chunks[*number].batches[batches.clone()].iter().map(|batch| batch.name)
        };
        for name in ranges.iter().flat_map(names) {
            known.entry(name).and_modify(|known| known.ranges += 1);
        }
        // A range that no other range overlaps is stored unshared.
        ranges.retain(|range| {
            let is_shared = names(range).any(|name| known.get(&name).is_some_and(|known| known.ranges > 1));
            for name in names(range).filter(|_| !is_shared) {
                known.remove(&name);
            }
            is_shared
        });
        for (number, batches) in &ranges {
            let first = &chunks[*number].batches[batches.start];
            let last = &chunks[*number].batches[batches.end - 1];
            known.entry(first.name).and_modify(|known| known.begins = true);
            known.entry(last.name).and_modify(|known| known.ends = true);
        }
        let mut sharing = Sharing::default();
        for (number, batches) in ranges {
            // The run and position that would extend the current range.
            let mut goes_on = None;
            for at in batches {
                let batch = &chunks[number].batches[at];
                if known.get(&batch.name).is_some_and(|known| known.placed.is_none()) {
                    sharing.place(plan, &mut known, batch.name);
                }
                let Some((run, skipped)) = known.get(&batch.name).and_then(|known| known.placed) else { continue };
                match sharing.ranges.last_mut() {
                    Some(last) if goes_on == Some((run, skipped)) => last.batches.end += 1,
                    _ => sharing.ranges.push(SharedRange { chunk: number, batches: at..at + 1, run, skipped }),
                }
                goes_on = Some((run, skipped + u64::from(batch.last_delta) + 1));
            }
        }
        sharing
    }

    /// Assigns a batch and its whole chain of linked batches to shared runs.
    fn place(&mut self, plan: &SegmentPlan, known: &mut ByName, name: u64) {
        let is_free = |known: &ByName, name: u64| {
            known.get(&name).is_some_and(|known| known.ranges > 0 && known.placed.is_none())
        };
        let run_bytes_max = RUN_RANGES_MAX * plan.shared_bytes_min;
        let mut first = name;
        while let Some(before) = known.get(&first).map(|known| known.before.name)
            && before != name
            && is_free(known, before)
            && is_linked(known, before, first)
        {
            first = before;
        }
        let mut next = Some(first);
        let mut bytes = u64::MAX;
        let mut skipped = 0;
        while let Some(entry) = next.and_then(|name| known.get_mut(&name)) {
            let batch = &plan.chunks[entry.at.0].batches[entry.at.1];
            let batch_bytes = batch.bytes.len() as u64;
            let is_alone = entry.lent.is_some();
            if is_alone || bytes.saturating_add(batch_bytes) > run_bytes_max {
                self.runs.push(SharedRun { place: entry.lent, ..SharedRun::default() });
                (bytes, skipped) = (0, 0);
            }
            let number = self.runs.len() - 1;
            let run = &mut self.runs[number];
            let base_offset = if is_alone { batch.base_offset } else { Offset(skipped) };
            if entry.begins {
                run.cuts.push(run.batches.len());
            }
            run.batches.push(PlannedBatch { base_offset, ..batch.clone() });
            if entry.ends {
                run.cuts.push(run.batches.len());
            }
            entry.placed = Some((number as u32, skipped));
            (skipped, bytes) =
                (skipped + u64::from(batch.last_delta) + 1, if is_alone { u64::MAX } else { bytes + batch_bytes });
            let this = batch.name;
            let after = entry.after.name;
            next = Some(after).filter(|after| is_free(known, *after) && is_linked(known, this, *after));
        }
    }
}

/// Finds each chunk's sequences of linked batches that reach `bytes_min`.
fn ranges(chunks: &[PartitionChunk], known: &ByName, bytes_min: u64) -> Vec<(usize, Range<usize>)> {
    let mut found = Vec::new();
    for (number, chunk) in chunks.iter().enumerate() {
        let mut from = 0;
        let is_one = |before: &PlannedBatch, next: &PlannedBatch| {
            continues(before, next) && is_linked(known, before.name, next.name)
        };
        for batches in chunk.batches.chunk_by(is_one) {
            let range = from..from + batches.len();
            from = range.end;
            let bytes = batches.iter().map(|batch| batch.bytes.len() as u64).sum::<u64>();
            if bytes >= bytes_min && known.contains_key(&batches[0].name) {
                found.push((number, range));
            }
        }
    }
    found
}
