// SPDX-License-Identifier: Apache-2.0
//! Time is an argument. `node` reads the clocks and `sim` simulates them; no crate below them has a clock.

/// One reading of both clocks, taken once per event by the driver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic microseconds since an arbitrary start; timers and waits are measured on it.
    pub mono_us: u64,
    /// Milliseconds since 1970-01-01 UTC, which may jump; retention and record times are measured on it.
    pub wall_ms: u64,
}

impl Now {
    /// The monotonic instant `ms` milliseconds from now, in microseconds.
    pub fn mono_us_after_ms(self, ms: u64) -> u64 {
        self.mono_us.saturating_add(ms.saturating_mul(1000))
    }
}

/// Protects deletions from a wall clock that briefly jumps far ahead of the monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct JumpGuard {
    /// The latest reading that the guard accepted.
    trusted: Option<Now>,
    /// The monotonic time at which the guard accepts the current jump.
    accept_us: Option<u64>,
}

impl JumpGuard {
    /// The largest forward step that counts as an ordinary correction.
    pub const STEP_MS_MAX: u64 = 2 * 3_600_000;
    /// A larger step must last this long before the guard accepts the step.
    pub const HOLD_MS: u64 = 3_600_000;

    /// Returns `now`, minus any jump that the guard has not accepted yet. The first reading is always accepted.
    pub fn read(&mut self, now: Now) -> Now {
        let trusted = self.trusted.unwrap_or(now);
        let expected_ms = trusted.wall_ms.saturating_add(now.mono_us.saturating_sub(trusted.mono_us) / 1000);
        let has_jumped = now.wall_ms.saturating_sub(expected_ms) > Self::STEP_MS_MAX;
        if has_jumped && now.mono_us < *self.accept_us.get_or_insert(now.mono_us_after_ms(Self::HOLD_MS)) {
            return Now { wall_ms: expected_ms, ..now };
        }
        *self = JumpGuard { trusted: Some(now), accept_us: None };
        now
    }
}
