// SPDX-License-Identifier: Apache-2.0
//! The queue clock: wall-clock time that never jumps.
//!
//! Owns: the time base of TTLs and delays.
//! Must not know: what the times are used for.
//!
//! The system clock can step in either direction, which would expire a one-hour TTL immediately or double it. After
//! startup, queue time therefore advances with the monotonic clock. It starts at the wall clock or at the last logged
//! queue time, whichever is later, so it never runs backwards.

use model::Now;

/// The queue time and the monotonic time at startup.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock(Now);

impl Clock {
    /// Starts the clock at `now`, but not before `past_ms`.
    pub(super) fn from(now: Now, past_ms: u64) -> Clock {
        Clock(Now { wall_ms: now.wall_ms.max(past_ms), ..now })
    }

    pub(super) fn start_ms(&self) -> u64 {
        self.0.wall_ms
    }

    /// Replaces the wall-clock part of `now` with queue time. Idempotent.
    pub(super) fn at(&self, now: Now) -> Now {
        let passed_us = now.mono_us.saturating_sub(self.0.mono_us);
        Now { wall_ms: self.0.wall_ms + passed_us / 1_000, ..now }
    }
}
