// SPDX-License-Identifier: Apache-2.0
//! A token bucket in one atomic word: the time at which the charged work is paid for.
//!
//! Source: the generic cell rate algorithm (ITU-T I.371), except that a charge always succeeds and leaves a debt.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

#[derive(Debug)]
pub struct Rate {
    /// Monotonic nanoseconds. The time lies in the past while the rate has savings.
    paid_at_ns: AtomicI64,
}

impl Default for Rate {
    fn default() -> Rate {
        Rate { paid_at_ns: AtomicI64::new(i64::MIN) }
    }
}

impl Rate {
    /// Charges work that is worth `seconds` of the rate. An idle rate saves at most `burst_us`.
    /// Returns the new [`Rate::paid_at_us`].
    pub fn charge(&self, now_us: u64, seconds: f64, burst_us: u64) -> u64 {
        let earliest_ns = (now_us as i64 - burst_us as i64) * 1000;
        let add = |paid_at_ns: i64| paid_at_ns.max(earliest_ns).saturating_add((seconds * 1e9) as i64);
        let (Ok(before_ns) | Err(before_ns)) = self.paid_at_ns.try_update(Relaxed, Relaxed, |at| Some(add(at)));
        microseconds(add(before_ns))
    }

    /// The monotonic time at which the debt ends.
    pub fn paid_at_us(&self) -> u64 {
        microseconds(self.paid_at_ns.load(Relaxed))
    }

    pub fn forgive(&self) {
        self.paid_at_ns.store(i64::MIN, Relaxed);
    }
}

fn microseconds(ns: i64) -> u64 {
    u64::try_from(ns / 1000).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debts_add_up_and_savings_end_at_the_burst() {
        let rate = Rate::default();
        assert_eq!([0.5, 0.5, 0.5, 2.0].map(|cost| rate.charge(0, cost, 1_000_000)), [0, 0, 500_000, 2_500_000]);
        assert_eq!(rate.charge(60_000_000, 3.0, 1_000_000), 62_000_000);
        assert_eq!(rate.charge(60_000_000, f64::INFINITY, 0), i64::MAX as u64 / 1000);
    }
}
