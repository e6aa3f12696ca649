// SPDX-License-Identifier: Apache-2.0
//! The log capacity that is reserved for consumers on a full disk, because their progress is what frees the disk.
//!
//! Owns: the size of that reserve, and the batching that makes it last. Must not know: which requests come from
//! consumers.
//!
//! ```text
//! tail:  0 ------------ limit ---- + 1/8 -------------- + 3/8
//!        records        key-value    deliveries, acknowledgements and commits, on a full disk only
//!                       pairs
//! ```
//! The WAL has slots for twice the limit. If the disk filled before those slots existed, consumers get a third of the
//! last slot instead: each frame may need another page to prove it durable, and deletions must still fit.
//!
//! Every frame takes a page at least. A frame for which nobody waits therefore gathers acknowledgements for a while.

use crate::api::coordinator::LogCapacity;
use crate::journal::Journal;
use crate::journal::maintenance::Timer;
use model::Now;
use model::limits::PAGE_BYTES;

/// A crash on a full disk can repeat the deliveries that consumers acknowledged within this time.
const GATHER_MS: u64 = 1_000;
const GATHER_BYTES_MAX: usize = 16 * PAGE_BYTES;

impl Journal {
    pub(in crate::journal) fn set_log_capacity(&mut self, is_there: bool, left_bytes: u64) {
        self.is_log_short = !is_there;
        self.short_tail_bytes_max = if left_bytes == 0 { 0 } else { self.tail_bytes() + left_bytes / 3 };
    }

    /// True if the entries of deliveries, acknowledgements and commits fit into the log.
    pub(crate) fn has_capacity_for_consumers(&self) -> bool {
        let bytes_max = self.config.tail_bytes_max;
        self.has_capacity_for_pairs()
            || (self.is_storage_full()
                && self.tail_fill_bytes() < bytes_max + bytes_max / 8 * 3
                && (!self.is_log_short || self.tail_bytes() < self.short_tail_bytes_max))
    }

    /// True if new records must be refused because the disk is full, and the memory tail can buffer no more of them.
    pub(crate) fn refuses_records(&self) -> bool {
        self.takes_no_publishes() || (self.is_storage_full() && !self.has_capacity())
    }

    pub(crate) fn log_capacity(&self) -> LogCapacity {
        match self.refuses_records() {
            false => LogCapacity::Ample,
            true if self.has_capacity_for_pairs() => LogCapacity::Scarce,
            true => LogCapacity::ForConsumers,
        }
    }

    /// True if the open frame stays open to save pages. Sets the timer that closes the frame.
    pub(in crate::journal) fn gathers_frame(&mut self, now: Now) -> bool {
        if self.has_capacity() || !self.is_storage_full() || self.frame.is_empty() || self.failed {
            return false;
        }
        let open = self.tail.next();
        if self.frame.body().len() >= GATHER_BYTES_MAX || self.release.waits_for(open) || self.written.waits_for(open) {
            return false;
        }
        let until_us = *self.frame.gathers_until_us.get_or_insert_with(|| {
            self.timers.set(now.mono_us_after_ms(GATHER_MS), Timer::Gather);
            now.mono_us_after_ms(GATHER_MS)
        });
        now.mono_us < until_us
    }
}
