// SPDX-License-Identifier: Apache-2.0
//! Exponential back-off: the delay between attempts doubles up to a bound.
//!
//! Must not know: clocks or randomness. The caller counts its failures, and adds the jitter that suits its peers.

/// A schedule of delays. Both fields have the same unit, which ends the name of the constant: `BACKOFF_MS`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The delay after the first failure.
    pub initial: u64,
    /// No delay is longer.
    pub max: u64,
}

impl Backoff {
    /// The delay after a failure that follows `earlier_failures` others in a row. No count overflows.
    pub fn delay(self, earlier_failures: u32) -> u64 {
        self.initial.saturating_mul(2_u64.saturating_pow(earlier_failures)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_its_bound_and_stays_there() {
        let delay = |count| Backoff { initial: 100, max: 500 }.delay(count);
        assert_eq!([0, 1, 2, 3].map(delay), [100, 200, 400, 500]);
        assert_eq!([62, 63, 64, u32::MAX].map(delay), [500; 4]);
    }
}
