// SPDX-License-Identifier: Apache-2.0
//! Slot lending avoids writing large batches twice: the WAL lends their slot, which becomes part of a segment.
//!
//! Owns: whether a spill requests slots, which slots it accepts, and when it returns them.
//! Must not know: how the WAL manages slots, or how a segment records block locations (`format/v1/segment/`).
//!
//! ```text
//! a spill is mostly large batches      wait until the cut is durable, then ask the WAL (WalOp::Lend)
//! the WAL answers (WalDone::Lent)      accept a slot if this spill's large batches fill three quarters of it,
//!                                      or two fifths of the slot in which the previous spill ended;
//!                                      return the other slots and copy their batches as usual
//! the checkpoint names the segment     ownership of the slots passes from the WAL to the segment
//! the segment is durably deleted       return its slots (WalOp::GiveBack)
//! ```
//! A large batch is at least one block long, so lending does not enlarge the index. An accepted slot wastes at most a
//! quarter of its bytes, except for one slot per spill. A returned slot is ready for overwriting, so a stream in
//! balance with its retention neither copies batches nor prepares slots.
//!
//! Bound: beyond `LENT_SLOTS_MAX` slots, everything is copied. A slot's dead bytes count towards its segment, so a
//! merge eventually frees mostly dead slots.

use crate::api::effect::Effect;
use crate::format::v1::segment::BlockLocation;
use crate::journal::Journal;
use crate::journal::read::cold::BlobUse;
use crate::journal::spill::Stage;
use crate::log::tail::Tail;
use model::planted::{Bug, planted};
use model::storage::{BlobKind, BlobName, BlobOp, LentSlot, WalOp};
use model::{Lsn, Offset, PartitionId};
use std::collections::BTreeMap;

/// Startup stats each slot, at 30 us on a cold disk: one second at this limit. No other cost grows with the count,
/// because slots are open only during reads. With 4 MiB slots the limit is 128 GiB.
const LENT_SLOTS_MAX: u64 = 32_768;

/// A large batch in a spill, and its position in the WAL.
#[derive(Clone, Copy, Debug)]
pub(super) struct LargeBatch {
    pub partition: PartitionId,
    pub base_offset: Offset,
    pub bytes: u32,
    pub frame: Lsn,
    /// Position in the frame body.
    pub pos: u32,
}

/// The slots that a spill accepts and refuses.
#[derive(Debug, Default)]
struct SlotSelection {
    places: BTreeMap<(PartitionId, Offset), BlockLocation>,
    slots: Vec<u32>,
    refused: Vec<u32>,
    bytes: u64,
}

/// Accepts each slot that is mostly filled with batches that this spill would otherwise copy.
fn take(slots: &[LentSlot], larges: &[LargeBatch], tail: &Tail, slots_max: u64) -> SlotSelection {
    let mut by_frame: Vec<LargeBatch> = larges.to_vec();
    by_frame.sort_unstable_by_key(|large| (large.frame, large.pos));
    let mut taken = SlotSelection::default();
    for lent in slots {
        let mut alive = 0;
        let mut places = Vec::new();
        for (frame, body_at) in &lent.frames {
            let from = by_frame.partition_point(|large| large.frame < *frame);
            let of_frame = by_frame[from..].iter().take_while(|large| large.frame == *frame);
            let mut before = None;
            for large in of_frame {
                let Some(place) = BlockLocation::in_slot(lent.slot, body_at + u64::from(large.pos)) else { continue };
                // Count a batch once even if several queues share it.
                if before.replace(place) != Some(place) {
                    alive += u64::from(large.bytes);
                }
                places.push(((large.partition, large.base_offset), place));
            }
        }
        // A slot whose last frame was already spilled holds nothing of this spill.
        let end = lent.frames.last().and_then(|(frame, body_at)| Some(body_at + tail.body_bytes(*frame)?));
        let is_shared = lent.frames.first().is_some_and(|(frame, _)| tail.body_bytes(*frame).is_none());
        let least = |end: u64| if is_shared { end / 5 * 2 } else { end - end / 4 };
        let is_full = end.is_some_and(|end| alive > 0 && alive >= least(end));
        if is_full && (taken.slots.len() as u64) < slots_max {
            taken.slots.push(lent.slot);
            taken.bytes += alive;
            taken.places.extend(places);
        } else {
            taken.refused.push(lent.slot);
        }
    }
    taken
}

impl Journal {
    /// After the capture, requests slots if lending pays off, and otherwise builds the segment.
    pub(super) fn ask_for_slots(&mut self) {
        let no_space = self.spill.no_space();
        let is_bounded = self.segments.lent_slots() < LENT_SLOTS_MAX;
        let Some(job) = &mut self.spill.job else { return };
        let large: u64 = job.larges.iter().map(|large| u64::from(large.bytes)).sum();
        if no_space || self.config.is_tiered || !is_bounded || large == 0 || large < job.captured_bytes / 2 {
            return self.build_segment(BTreeMap::new());
        }
        job.stage = Stage::WaitingToAsk;
        self.spill_step();
    }

    /// Sends the lend request. The cut is durable, so the WAL knows which slots end below it.
    pub(super) fn ask_now(&mut self) {
        let Some(job) = &mut self.spill.job else { return };
        job.stage = Stage::Asking;
        self.effects.push_back(Effect::Wal(WalOp::Lend { below: job.cut.next() }));
    }

    /// Handles the WAL's answer to a lend request.
    pub(in crate::journal) fn slots_lent(&mut self, lent: &[LentSlot]) {
        if self.failed {
            return;
        }
        let slots_max = LENT_SLOTS_MAX.saturating_sub(self.segments.lent_slots());
        let Some(job) = self.spill.job.as_mut().filter(|job| job.stage == Stage::Asking) else {
            debug_assert!(false, "the WAL lent slots without a request");
            return self.give_back(lent.iter().map(|lent| lent.slot).collect());
        };
        let SlotSelection { places, slots, refused, bytes } = take(lent, &job.larges, &self.tail, slots_max);
        job.taken = slots;
        self.stats.spilled_in_place_bytes += bytes;
        self.give_back(refused);
        self.build_segment(places);
    }

    pub(super) fn give_back(&mut self, slots: Vec<u32>) {
        for slot in slots {
            self.effects.push_back(Effect::Wal(WalOp::GiveBack { slot }));
        }
    }

    /// Deletes a dead segment and then returns its slots.
    pub(in crate::journal) fn delete_segment(&mut self, number: u64, slots: Vec<u32>) {
        self.cold.cache.forget_segment(number);
        let name = BlobName { shard: self.config.shard, kind: BlobKind::Segment, number };
        self.start_blob(BlobUse::Delete { slots }, BlobOp::Delete { name });
    }

    /// Returns a deleted segment's slots. If the delete failed, the next start frees them.
    pub(in crate::journal) fn deleted(&mut self, slots: Vec<u32>, is_removed: bool) {
        if is_removed {
            self.stats.lent_slots_freed += slots.len() as u64;
            self.give_back(slots);
        }
    }

    /// Planted bug: returns a dead segment's slots while the newest checkpoint still names the segment.
    pub(super) fn give_back_early(&mut self) {
        if planted(Bug::SlotsGivenBackEarly) {
            let dead = self.segments.dead(|_| false);
            let slots = dead.iter().filter_map(|number| self.segments.index(*number)).flat_map(|index| &index.slots);
            let slots = slots.map(|lent| lent.slot).collect();
            self.give_back(slots);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    /// Three frames, of which the second starts a new slot.
    fn tail() -> Tail {
        let mut tail = Tail::new(Lsn(5));
        for bytes in [10_000, 10_000, 5_000] {
            tail.push(Bytes::from(vec![0; bytes]), 1);
        }
        tail
    }

    fn large(base_offset: u64, frame: u64, pos: u32, bytes: u32) -> LargeBatch {
        LargeBatch { partition: PartitionId(1), base_offset: Offset(base_offset), bytes, frame: Lsn(frame), pos }
    }

    fn lent(slot: u32, frames: &[(u64, u64)]) -> LentSlot {
        LentSlot { slot, frames: frames.iter().map(|(lsn, at)| (Lsn(*lsn), *at)).collect() }
    }

    #[test]
    fn a_slot_is_taken_when_three_quarters_of_it_are_large_batches_of_this_spill() {
        let slots = [lent(0, &[(3, 64), (4, 900)]), lent(2, &[(5, 64)]), lent(7, &[(6, 64), (7, 12_352)])];
        let larges = [large(9, 6, 24, 9_000), large(0, 5, 24, 7_547), large(3, 7, 24, 4_900)];
        let taken = take(&slots, &larges, &tail(), 9);
        // Slot 2 is one byte short: three quarters of 10,064 are 7,548.
        assert_eq!(taken.refused, [0, 2]);
        let place = |pos| BlockLocation::in_slot(7, pos).unwrap();
        let expected = [((PartitionId(1), Offset(3)), place(12_376)), ((PartitionId(1), Offset(9)), place(88))];
        assert_eq!(taken.places.into_iter().collect::<Vec<_>>(), expected);
        let more = [large(0, 5, 24, 7_548), large(9, 6, 24, 9_000), large(3, 7, 24, 4_900)];
        assert_eq!(take(&slots, &more, &tail(), 9).refused, [0]);
        assert_eq!(take(&slots, &more, &tail(), 1).refused, [0, 7], "at the bound the rest is copied");
    }

    #[test]
    fn two_fifths_suffice_for_the_previous_spills_last_slot() {
        let slots = [lent(0, &[(3, 64), (4, 500), (5, 5_064)])];
        // The slot ends at 15,064.
        for (bytes, is_taken) in [(6_024, true), (6_023, false)] {
            let taken = take(&slots, &[large(0, 5, 24, bytes)], &tail(), 9);
            assert_eq!(taken.slots.is_empty(), !is_taken, "{bytes} bytes");
        }
    }
}
