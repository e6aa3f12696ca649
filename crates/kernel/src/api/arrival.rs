// SPDX-License-Identifier: Apache-2.0
//! The timers of a shard that has moved.
//!
//! Must not know: the live state that carries the timers.

use model::Now;

/// Relates the monotonic clocks of the two owners. No time passes for a timer while its shard moves.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// The former owner's monotonic time at the capture.
    pub left_us: u64,
    pub now: Now,
}

impl Arrival {
    /// Converts a monotonic time of the former owner. A time before the start of this clock becomes 0.
    pub fn mono_us(self, former_us: u64) -> u64 {
        former_us.saturating_add(self.now.mono_us).saturating_sub(self.left_us)
    }
}
