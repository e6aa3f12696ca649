// SPDX-License-Identifier: Apache-2.0
//! The arithmetic of the disk budget: when to evict, and when a spill must wait.
//!
//! Must not know: blobs or the bucket.
//!
//! An outage of the bucket leaves the disk above its budget. Stopping all spills until the excess is gone could take
//! minutes. Instead, the ceiling sinks by half of each freed byte, and spills may use the other half.

/// Evictions keep a quarter of the budget free for bursts, but no more than this.
const HEADROOM_BYTES_MAX: u64 = 1024 * 1024 * 1024;

#[derive(Debug)]
pub struct Budget {
    bytes_max: u64,
    ceiling_bytes: u64,
    /// Files, stubs and admitted writes.
    used_bytes: u64,
    /// A lower goal for evictions, after the volume has filled up within the budget.
    squeezed_bytes: Option<u64>,
    /// Writes that wait for room.
    pub waiting_bytes: u64,
    /// Segments whose eviction is running.
    pub leaving_bytes: u64,
}

impl Budget {
    pub fn new(bytes_max: u64, used_bytes: u64) -> Budget {
        let ceiling_bytes = bytes_max.max(used_bytes);
        Budget { bytes_max, ceiling_bytes, used_bytes, squeezed_bytes: None, waiting_bytes: 0, leaving_bytes: 0 }
    }

    pub fn used_bytes(&self) -> u64 {
        self.used_bytes
    }

    pub fn fits(&self, bytes: u64) -> bool {
        self.used_bytes + bytes <= self.ceiling_bytes
    }

    pub fn wants_eviction(&self) -> bool {
        let headroom_bytes = (self.bytes_max / 4).min(HEADROOM_BYTES_MAX).max(self.waiting_bytes);
        let goal_bytes = self.bytes_max.saturating_sub(headroom_bytes).min(self.squeezed_bytes.unwrap_or(u64::MAX));
        self.used_bytes > goal_bytes + self.leaving_bytes
    }

    pub fn take(&mut self, bytes: u64) {
        self.used_bytes += bytes;
        self.ceiling_bytes = self.ceiling_bytes.max(self.used_bytes);
    }

    pub fn free(&mut self, bytes: u64) {
        self.used_bytes -= bytes;
        let lowered_bytes = if self.used_bytes <= self.bytes_max { 0 } else { self.ceiling_bytes - bytes / 2 };
        self.ceiling_bytes = lowered_bytes.max(self.bytes_max);
        self.squeezed_bytes.take_if(|goal_bytes| self.used_bytes <= *goal_bytes);
    }

    /// Asks evictions for an eighth of the used bytes, because a write has found the volume full.
    pub fn squeeze(&mut self) {
        self.squeezed_bytes = Some(self.used_bytes / 8 * 7);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn above_the_budget_spills_get_half_of_the_freed_bytes() {
        let mut budget = Budget::new(100, 1_000);
        budget.free(40);
        assert!(budget.fits(20) && !budget.fits(21));
        budget.free(870);
        assert!(budget.fits(10) && !budget.fits(11));
    }
}
