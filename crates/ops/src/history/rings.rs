// SPDX-License-Identifier: Apache-2.0
//! One series at three resolutions: 5 s for 15 minutes, 1 minute for 25 hours, and 30 minutes for 8 days.
//!
//! Owns: the slots. Must not know: what a value means.
//! Invariant: a ring spans only the slots from its oldest to its newest value, so a short life costs a few bytes.
//!
//! A *step* numbers the 5 s intervals since 1970. A full series has 2,064 slots of 4 bytes.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

pub const STEP_MS: u64 = kernel::telemetry::traffic::WINDOW_MS;
pub const RANGE_MS_MAX: u64 = TIERS[2].range_ms();

const TIERS: [Tier; 3] = [
    Tier { index: 0, steps: 1, slot_count: 180 },
    Tier { index: 1, steps: 12, slot_count: 1_500 },
    Tier { index: 2, steps: 360, slot_count: 384 },
];
/// Marks a slot without a value. No value is negative.
const EMPTY: f32 = -1.0;

/// One resolution.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tier {
    index: usize,
    /// The steps in one slot.
    pub steps: u64,
    slot_count: u64,
}

impl Tier {
    /// The finest resolution that reaches back so far, or else the coarsest.
    pub fn covering(range_ms: u64) -> Tier {
        TIERS.into_iter().find(|tier| range_ms <= tier.range_ms()).unwrap_or(TIERS[2])
    }

    const fn range_ms(self) -> u64 {
        self.slot_count * self.steps * STEP_MS
    }
}

/// Joins the values that meet in one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fold {
    Sum,
    Last,
    Largest,
}

#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Rings([Ring; 3]);

#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct Ring {
    first: u64,
    values: VecDeque<f32>,
    /// The newest value that has left the ring.
    before: Option<f32>,
}

impl Rings {
    pub fn write(&mut self, step: u64, value: f32, fold: Fold) {
        for (ring, tier) in self.0.iter_mut().zip(TIERS) {
            let known = ring.slot_mut(step / tier.steps, tier.slot_count);
            *known = match fold {
                Fold::Sum => known.max(0.0) + value,
                Fold::Last => value,
                Fold::Largest => known.max(value),
            };
        }
    }

    pub fn get(&self, tier: Tier, slot: u64) -> Option<f32> {
        let ring = &self.0[tier.index];
        ring.values.get(slot.checked_sub(ring.first)? as usize).copied().filter(|value| *value != EMPTY)
    }

    /// The newest value before `slot`.
    pub fn before(&self, tier: Tier, slot: u64) -> Option<f32> {
        let ring = &self.0[tier.index];
        let earlier = ring.values.iter().take(slot.saturating_sub(ring.first) as usize);
        earlier.rev().copied().find(|value| *value != EMPTY).or(ring.before)
    }

    pub fn newest(&self) -> Option<f32> {
        self.0[0].values.back().copied()
    }

    /// The step of [`Rings::newest`].
    pub fn newest_step(&self) -> Option<u64> {
        Some(self.0[0].first + (self.0[0].values.len() as u64).checked_sub(1)?)
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.iter().map(|ring| ring.values.capacity() * size_of::<f32>()).sum()
    }
}

impl Ring {
    fn slot_mut(&mut self, slot: u64, slot_count: u64) -> &mut f32 {
        // After a step back of the clock, the slots from the future go.
        self.values.truncate((slot + 1).saturating_sub(self.first) as usize);
        while let Some(&oldest) = self.values.front()
            && (oldest == EMPTY || self.first + slot_count <= slot)
        {
            if oldest != EMPTY {
                self.before = Some(oldest);
            }
            self.values.pop_front();
            self.first += 1;
        }
        if self.values.is_empty() {
            self.first = slot;
        }
        let length = (slot - self.first) as usize + 1;
        if length > self.values.capacity() {
            self.values.reserve_exact(length.next_power_of_two().min(slot_count as usize) - self.values.len());
        }
        self.values.resize(length, EMPTY);
        &mut self.values[length - 1]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn pause() -> impl Strategy<Value = u64> {
        prop_oneof![6 => 0..3u64, 3 => 0..400u64, 1 => 0..150_000u64]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn every_ring_shows_what_a_list_of_all_values_shows(
            writes in prop::collection::vec((pause(), 0..99u8), 1..60),
            fold in prop::sample::select(vec![Fold::Sum, Fold::Last, Fold::Largest]),
        ) {
            let mut rings = Rings::default();
            let mut all = Vec::new();
            let mut step = 1_000_000;
            for (pause, value) in writes {
                step += pause;
                rings.write(step, value.into(), fold);
                all.push((step, f32::from(value)));
            }
            prop_assert!(rings.heap_bytes() <= 2_064 * 4);
            for tier in TIERS {
                let last = step / tier.steps;
                let plain = |slot| {
                    let values = all.iter().filter(|(step, _)| step / tier.steps == slot).map(|(_, value)| *value);
                    values.reduce(|known, value| match fold {
                        Fold::Sum => known + value,
                        Fold::Last => value,
                        Fold::Largest => known.max(value),
                    })
                };
                let first = last + 1 - tier.slot_count;
                for slot in first..last + 3 {
                    prop_assert_eq!(rings.get(tier, slot), plain(slot));
                }
                for slot in [first, last - 9, last, last + 1] {
                    let earlier = all.iter().map(|(step, _)| step / tier.steps).rfind(|earlier| *earlier < slot);
                    prop_assert_eq!(rings.before(tier, slot), earlier.and_then(plain));
                }
            }
        }
    }

    #[test]
    fn a_step_back_of_the_clock_drops_only_the_future() {
        let mut rings = Rings::default();
        [100, 105, 110, 106].into_iter().for_each(|step| rings.write(step, 1.0, Fold::Sum));
        assert_eq!([100, 105, 106, 110].map(|slot| rings.get(TIERS[0], slot).is_some()), [true, true, true, false]);
        rings.write(3, 7.0, Fold::Sum);
        assert_eq!((rings.get(TIERS[0], 3), rings.newest()), (Some(7.0), Some(7.0)));
    }
}
