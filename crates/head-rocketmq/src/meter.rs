// SPDX-License-Identifier: Apache-2.0
//! Counts events over the periods that RocketMQ's tools show, in constant memory.
//!
//! A meter has rings of time slots, from fine to coarse. A period's oldest slot counts in proportion to its overlap.

use borsh::{BorshDeserialize, BorshSerialize};
use contract::settings::DAY;
use serde::{Deserialize, Serialize};

/// Each ring has one slot more than its longest period needs, because the present slot is only partly filled.
const RINGS: [Ring; 4] = [
    Ring { step_ms: 5_000, first: 0, count: 13 },
    Ring { step_ms: 300_000, first: 13, count: 13 },
    Ring { step_ms: 3_600_000, first: 26, count: 25 },
    Ring { step_ms: DAY, first: 51, count: 2 },
];
const SLOT_COUNT: usize = 53;

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Meter {
    total: u64,
    /// The time at which the first events began.
    first_ms: u64,
    last_ms: u64,
    slots: [u64; SLOT_COUNT],
}

/// A meter's stats at one moment. Days begin at midnight UTC.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Rates {
    pub total: u64,
    pub total_before_today: u64,
    pub total_before_yesterday: u64,
    pub ten_seconds: Period,
    pub minute: Period,
    pub ten_minutes: Period,
    pub hour: Period,
    pub day: Period,
}

/// The events of a period that ends now.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Period {
    pub sum: u64,
    /// A meter that is younger than the period divides by its age.
    pub per_second: f64,
}

#[derive(Clone, Copy)]
struct Ring {
    step_ms: u64,
    /// The index of the ring's first slot.
    first: usize,
    count: u64,
}

impl Ring {
    fn index(self, step: u64) -> usize {
        self.first + (step % self.count) as usize
    }
}

impl Default for Meter {
    fn default() -> Meter {
        Meter { total: 0, first_ms: 0, last_ms: 0, slots: [0; SLOT_COUNT] }
    }
}

impl Meter {
    /// Adds the events of the last `span_ms`. A clock that steps back stands still for the meter.
    pub fn add(&mut self, now_ms: u64, span_ms: u64, count: u64) {
        let now_ms = now_ms.max(self.last_ms);
        if self.total == 0 {
            self.first_ms = now_ms.saturating_sub(span_ms);
        }
        for ring in RINGS {
            let last = self.last_ms / ring.step_ms;
            let present = now_ms / ring.step_ms;
            for step in (last + 1..=present).take(ring.count as usize) {
                self.slots[ring.index(step)] = 0;
            }
            self.slots[ring.index(present)] += count;
        }
        (self.total, self.last_ms) = (self.total + count, now_ms);
    }

    pub fn rates(&self, now_ms: u64) -> Rates {
        let now_ms = now_ms.max(self.last_ms);
        let [seconds, minutes, hours, days] = RINGS;
        let period = |ring, period_ms: u64| {
            let sum = self.sum_since(ring, now_ms.saturating_sub(period_ms));
            let span_ms = (now_ms - self.first_ms).clamp(1_000, period_ms);
            Period { sum, per_second: sum as f64 * 1000.0 / span_ms as f64 }
        };
        let midnight_ms = now_ms - now_ms % DAY;
        Rates {
            total: self.total,
            total_before_today: self.total - self.sum_since(days, midnight_ms),
            total_before_yesterday: self.total - self.sum_since(days, midnight_ms.saturating_sub(DAY)),
            ten_seconds: period(seconds, 10_000),
            minute: period(seconds, 60_000),
            ten_minutes: period(minutes, 600_000),
            hour: period(minutes, 3_600_000),
            day: period(hours, DAY),
        }
    }

    /// `since_ms` must lie within the ring's reach from the last event.
    fn sum_since(&self, ring: Ring, since_ms: u64) -> u64 {
        let overlapping = |step: u64| {
            let overlap_ms = ((step + 1) * ring.step_ms - since_ms).min(ring.step_ms);
            (u128::from(self.slots[ring.index(step)]) * u128::from(overlap_ms) / u128::from(ring.step_ms)) as u64
        };
        (since_ms / ring.step_ms..=self.last_ms / ring.step_ms).map(overlapping).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_flow_has_its_rate_in_every_period_and_fades_after_its_end() {
        let mut meter = Meter::default();
        let start_ms = 1000 * DAY + 7_321;
        let periods = |at: Rates| [at.ten_seconds, at.minute, at.ten_minutes, at.hour, at.day];
        for second in 1..=3 * 86_400 {
            let now_ms = start_ms + second * 1000;
            meter.add(now_ms, 1000, 10);
            if second.is_power_of_two() {
                let rates = meter.rates(now_ms);
                assert!(periods(rates).iter().all(|one| (9.0..=11.0).contains(&one.per_second)), "{rates:?}");
            }
        }
        let later = meter.rates(start_ms + 3 * DAY + 1_000_000);
        assert_eq!(periods(later).map(|one| one.sum > 0), [false, false, false, true, true]);
        assert_eq!(later.total_before_today - later.total_before_yesterday, 864_000);
        meter.add(start_ms + 9 * DAY, 1000, 3);
        assert_eq!(periods(meter.rates(start_ms)).map(|one| one.sum), [3; 5]);
    }
}
