// SPDX-License-Identifier: Apache-2.0
//! Returns the space of surplus slots to a full disk.
//!
//! Owns: which slots are surplus, and the steps that cut one slot down.
//! Must not know: who needs the space.
//!
//! Deleted segments return their lent slots, and the WAL keeps those slots for reuse. On a full disk, the spill needs
//! that space more. Shrinking runs beside slot preparation, because a preparation may itself be waiting for space.
//!
//! Invariant: the WAL keeps its usual number of slots, and two free slots.

use super::preparation::{CUT_BYTES, SlotPreparation};
use super::{LocalWal, Preparing, Slot, Usage};
use crate::disk::{Disk, DiskDone, DiskError};

/// One slot follows the active slot, and recovery needs another.
const FREE_SLOTS_MIN: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Shrink {
    pub is_disk_full: bool,
    running: Option<SlotPreparation>,
    /// The disk operation in flight.
    tag: Option<u64>,
    /// A step failed. The kernel repeats its request for as long as the disk is full.
    is_stalled: bool,
}

impl Shrink {
    pub(super) fn retry(&mut self) {
        self.is_stalled = false;
    }
}

impl<D: Disk> LocalWal<D> {
    /// Starts the next step of shrinking. Returns false if no step is possible.
    pub(super) fn start_shrinking(&mut self) -> bool {
        if self.shrink.tag.is_some() || self.shrink.is_stalled {
            return false;
        }
        if self.shrink.is_disk_full
            && self.shrink.running.is_none()
            && let Some(slot) = self.surplus_slot()
        {
            self.slots[slot as usize].usage = Usage::Shrinking;
            self.shrink.running = Some(SlotPreparation::cut_down(self.blank_header(slot, 0)));
        }
        let Some(op) = self.shrink.running.as_ref().and_then(SlotPreparation::next_op) else { return false };
        let tag = self.tag();
        self.shrink.tag = Some(tag);
        self.disk.submit(tag, op);
        true
    }

    pub(super) fn handle_shrink_done(&mut self, tag: u64, outcome: Result<DiskDone, DiskError>) {
        let Some((_, running)) = self.shrink.tag.take_if(|own| *own == tag).zip(self.shrink.running.as_mut()) else {
            return;
        };
        self.shrink.is_stalled = running.handle_done(outcome).is_err();
        if let Some(done) = self.shrink.running.take_if(|running| running.ready()) {
            self.slots[done.slot() as usize] = Slot::new(CUT_BYTES, Usage::Free);
            self.track_usage(done.slot());
        }
    }

    fn surplus_slot(&self) -> Option<u32> {
        let free = self.full_slots().filter(|slot| slot.usage == Usage::Free).count();
        if free <= FREE_SLOTS_MIN || self.full_slots().count() <= self.options.slot_count as usize {
            return None;
        }
        let preparing = self.preparing.as_ref().map(|preparing| match preparing {
            Preparing::Here { preparation, .. } => preparation.slot(),
            Preparing::Away { slot } => *slot,
        });
        // A slot that was lent before the restart comes back blank.
        let is_unused = |slot: &Slot| matches!(slot.usage, Usage::Free | Usage::Blank) && slot.bytes > CUT_BYTES;
        self.local_slots()
            .rfind(|(number, slot)| is_unused(slot) && Some(*number) != preparing)
            .map(|(number, _)| number)
    }
}
