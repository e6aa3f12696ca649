// SPDX-License-Identifier: Apache-2.0
//! What several queues have is written into a segment once.
//!
//! Owns: which records that is worth it for, and their order. Must not know: how a run says that it repeats another (`format/v1/segment.rs`).
//!
//! In the log queues share a batch, and each has it under the same name: its entry's place. Those that most queues have one after another stand so in shared
//! runs, which are no queue's. A queue has stretches of these, and its own records in between. A stretch takes memory as long as it waits, however short it is,
//! and keeps the whole run. So short ones are copied (`ShardConfig::shared_bytes_min`).

use crate::format::v1::segment::Place;
use crate::spill::plan::{PartitionPiece, PlannedBatch, SegmentPlan};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use model::Offset;
use std::ops::Range;

/// A shared run is kept for whoever needs some of it, so it ends after so many times the shortest stretch.
const RUN_STRETCHES_MAX: u64 = 16;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    pub runs: Vec<SharedRun>,
    /// By piece, and by batch.
    pub stretches: Vec<Stretch>,
}

/// Records that several queues have one after another.
#[derive(Debug, Default)]
pub(super) struct SharedRun {
    /// With offsets that count from the first.
    pub batches: Vec<PlannedBatch>,
    /// Where some queue's stretch begins or ends: batches before and behind are not packed into one. Ascending.
    pub cuts: Vec<usize>,
    /// It is a single batch, which stands in a slot of the log, with the offset that it has there.
    pub place: Option<Place>,
}

/// Batches of a piece that stand in a shared run.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Stretch {
    pub piece: usize,
    pub batches: Range<usize>,
    pub run: u32,
    /// Records of the run before it.
    pub skipped: u64,
}

/// What is most often said. Right if most say the same.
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

/// A batch that several queues may have.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    queues: u32,
    /// Its piece, and its number there: where it stands in a slot, if it does anywhere.
    at: (usize, usize),
    lent: Option<Place>,
    before: Vote,
    after: Vote,
    /// Stretches that have it.
    stretches: u32,
    begins: bool,
    ends: bool,
    /// The run that it stands in, and records before it there.
    placed: Option<(u32, u64)>,
}

type ByName = HashMap<u64, Known, FixedState>;

fn follows(before: &PlannedBatch, next: &PlannedBatch) -> bool {
    before.name != 0 && next.name != 0 && before.end() == next.base_offset
}

/// Do most that have both have the second right behind the first?
fn is_linked(known: &ByName, before: u64, next: u64) -> bool {
    known.get(&before).is_some_and(|known| known.after.name == next)
        && known.get(&next).is_some_and(|known| known.before.name == before)
}

impl Sharing {
    pub(super) fn of(plan: &SegmentPlan) -> Sharing {
        let SegmentPlan { pieces, lent, shared_bytes_min, .. } = plan;
        let mut known = ByName::default();
        for (number, piece) in pieces.iter().enumerate() {
            for (at, batch) in piece.batches.iter().enumerate() {
                if batch.name == 0 {
                    continue;
                }
                let place = lent.get(&(piece.partition, batch.base_offset)).copied();
                let before =
                    at.checked_sub(1).map(|before| &piece.batches[before]).filter(|before| follows(before, batch));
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
        let mut stretches = stretches(pieces, &known, *shared_bytes_min);
        let names = |(number, batches): &(usize, Range<usize>)| {
            pieces[*number].batches[batches.clone()].iter().map(|batch| batch.name)
        };
        for name in stretches.iter().flat_map(names) {
            known.entry(name).and_modify(|known| known.stretches += 1);
        }
        // What a single queue has so is its own as well.
        stretches.retain(|stretch| {
            let is_shared = names(stretch).any(|name| known.get(&name).is_some_and(|known| known.stretches > 1));
            for name in names(stretch).filter(|_| !is_shared) {
                known.remove(&name);
            }
            is_shared
        });
        for (number, batches) in &stretches {
            let (first, last) = (&pieces[*number].batches[batches.start], &pieces[*number].batches[batches.end - 1]);
            known.entry(first.name).and_modify(|known| known.begins = true);
            known.entry(last.name).and_modify(|known| known.ends = true);
        }
        let mut sharing = Sharing::default();
        for (number, batches) in stretches {
            // The run and the place in it at which the stretch so far goes on.
            let mut goes_on = None;
            for at in batches {
                let batch = &pieces[number].batches[at];
                if known.get(&batch.name).is_some_and(|known| known.placed.is_none()) {
                    sharing.place(plan, &mut known, batch.name);
                }
                let Some((run, skipped)) = known.get(&batch.name).and_then(|known| known.placed) else { continue };
                match sharing.stretches.last_mut() {
                    Some(last) if goes_on == Some((run, skipped)) => last.batches.end += 1,
                    _ => sharing.stretches.push(Stretch { piece: number, batches: at..at + 1, run, skipped }),
                }
                goes_on = Some((run, skipped + u64::from(batch.last_delta) + 1));
            }
        }
        sharing
    }

    /// Puts a batch into a run, with all that are linked to it.
    fn place(&mut self, plan: &SegmentPlan, known: &mut ByName, name: u64) {
        let is_free = |known: &ByName, name: u64| {
            known.get(&name).is_some_and(|known| known.stretches > 0 && known.placed.is_none())
        };
        let run_bytes_max = RUN_STRETCHES_MAX * plan.shared_bytes_min;
        let mut first = name;
        while let Some(before) = known.get(&first).map(|known| known.before.name)
            && before != name
            && is_free(known, before)
            && is_linked(known, before, first)
        {
            first = before;
        }
        let (mut next, mut bytes) = (Some(first), u64::MAX);
        let mut skipped = 0;
        while let Some(entry) = next.and_then(|name| known.get_mut(&name)) {
            let batch = &plan.pieces[entry.at.0].batches[entry.at.1];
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
            let (this, after) = (batch.name, entry.after.name);
            next = Some(after).filter(|after| is_free(known, *after) && is_linked(known, this, *after));
        }
    }
}

/// What of each piece is shared: batches that are linked, of so many bytes in all.
fn stretches(pieces: &[PartitionPiece], known: &ByName, bytes_min: u64) -> Vec<(usize, Range<usize>)> {
    let mut found = Vec::new();
    for (number, piece) in pieces.iter().enumerate() {
        let mut from = 0;
        let is_one = |before: &PlannedBatch, next: &PlannedBatch| {
            follows(before, next) && is_linked(known, before.name, next.name)
        };
        for batches in piece.batches.chunk_by(is_one) {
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
