// SPDX-License-Identifier: Apache-2.0
//! A shard's timers: a hierarchical timing wheel with a 1 ms tick.
//!
//! Owns: deadlines and their order.
//! Must not know: what a timer means, or any clock (`now` is an argument).
//!
//! There are six wheels of 64 slots. A deadline goes into the wheel of the highest base-64 digit in which it differs
//! from now. Lower wheels therefore fire first, and finding the next deadline needs no full scan. When time reaches a
//! higher wheel's slot, its deadlines cascade down.
//!
//! Deadlines are rounded up to a tick, so they never fire early. Ties fire in insertion order.

const LEVELS: usize = 6;
const SLOTS: usize = 64;
const TICK_US: u64 = 1_000;
/// Later deadlines are clamped to this distance and rescheduled on arrival. The limit is two years minus one top-level
/// slot, so that no deadline wraps into the current slot.
const TICKS_MAX: u64 = 63 << (6 * (LEVELS as u64 - 1));

#[derive(Debug)]
struct Entry<T> {
    tick: u64,
    order: u64,
    value: T,
}

/// A timing wheel of values.
#[derive(Debug)]
pub struct Wheel<T> {
    now: u64,
    order: u64,
    slots: Vec<Vec<Entry<T>>>,
    occupied: [u64; LEVELS],
}

impl<T> Wheel<T> {
    /// An empty wheel at this time (monotonic microseconds).
    pub fn new(now_us: u64) -> Wheel<T> {
        let slots = (0..LEVELS * SLOTS).map(|_| Vec::new()).collect();
        Wheel { now: now_us / TICK_US, order: 0, slots, occupied: [0; LEVELS] }
    }

    /// Schedules `value` to expire at `at_us`, or up to one tick later.
    pub fn set(&mut self, at_us: u64, value: T) {
        self.order += 1;
        let entry = Entry { tick: at_us.div_ceil(TICK_US), order: self.order, value };
        self.place(entry);
    }

    fn place(&mut self, entry: Entry<T>) {
        let tick = entry.tick.clamp(self.now, self.now + TICKS_MAX);
        let differs = tick ^ self.now;
        let level = if differs == 0 { 0 } else { (differs.ilog2() / 6) as usize };
        // The top wheel wraps around, so its digit alone identifies the slot.
        let level = level.min(LEVELS - 1);
        let slot = ((tick >> (6 * level)) % SLOTS as u64) as usize;
        self.occupied[level] |= 1 << slot;
        self.slots[level * SLOTS + slot].push(entry);
    }

    /// The earliest occupied slot: level, slot, first tick.
    fn earliest(&self) -> Option<(usize, usize, u64)> {
        for level in 0..LEVELS {
            if self.occupied[level] == 0 {
                continue;
            }
            let digit = ((self.now >> (6 * level)) % SLOTS as u64) as u32;
            let ahead = self.occupied[level].rotate_right(digit).trailing_zeros();
            let slot = (digit + ahead) % SLOTS as u32;
            let start = ((self.now >> (6 * level)) + u64::from(ahead)) << (6 * level);
            return Some((level, slot as usize, start.max(self.now)));
        }
        None
    }

    /// The next deadline for `expire`, in monotonic microseconds.
    pub fn next_us(&self) -> Option<u64> {
        let (level, slot, _) = self.earliest()?;
        let tick = self.slots[level * SLOTS + slot].iter().map(|entry| entry.tick).min()?;
        Some(tick.saturating_mul(TICK_US))
    }

    /// Removes and returns the due values in deadline order.
    pub fn expire(&mut self, now_us: u64) -> Vec<T> {
        let target = (now_us / TICK_US).max(self.now);
        let mut due = Vec::new();
        while let Some((level, slot, start)) = self.earliest()
            && start <= target
        {
            self.now = start;
            self.occupied[level] &= !(1 << slot);
            for entry in std::mem::take(&mut self.slots[level * SLOTS + slot]) {
                if entry.tick <= target {
                    due.push(entry);
                } else {
                    self.place(entry);
                }
            }
        }
        self.now = target;
        due.sort_by_key(|entry| (entry.tick, entry.order));
        due.into_iter().map(|entry| entry.value).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn fires_like_a_sorted_list(
            start in 0..1u64 << 40,
            steps in prop::collection::vec((0..4u8, any::<u64>()), 1..60),
        ) {
            let mut wheel = Wheel::new(start);
            let mut model: Vec<(u64, u64)> = Vec::new();
            let mut now = start;
            for (number, (what, random)) in steps.into_iter().enumerate() {
                let distance = random % [5_000, 300_000, 50_000_000, 1 << 45][usize::from(what)];
                if random % 3 > 0 {
                    wheel.set(now + distance, number as u64);
                    model.push(((now + distance).div_ceil(TICK_US), number as u64));
                } else {
                    now += distance;
                    let mut due: Vec<(u64, u64)> =
                        model.iter().copied().filter(|(tick, _)| *tick <= now / TICK_US).collect();
                    due.sort();
                    model.retain(|(tick, _)| *tick > now / TICK_US);
                    prop_assert_eq!(wheel.expire(now), due.into_iter().map(|(_, value)| value).collect::<Vec<_>>());
                }
                let next = model.iter().map(|(tick, _)| *tick * TICK_US).min();
                prop_assert_eq!(wheel.next_us().is_some(), next.is_some());
                // A deadline that was already past when set may be reported unchanged.
                prop_assert!(wheel.next_us() <= next.map(|next| next.max(now)) || wheel.next_us() == next);
            }
        }
    }

    #[test]
    fn never_early_and_at_most_a_tick_late() {
        let mut wheel = Wheel::new(0);
        wheel.set(1_500, "a");
        assert!(wheel.expire(1_999).is_empty());
        assert_eq!(wheel.next_us(), Some(2_000));
        assert_eq!(wheel.expire(2_000), ["a"]);
    }
}
