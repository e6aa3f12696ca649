// SPDX-License-Identifier: Apache-2.0
//! A lock-free histogram of durations.
//!
//! The 23 buckets double from 16 us to about 67 s, so a quantile is accurate within a factor of two. The load
//! generator, not the server, measures precise latencies.

use std::sync::atomic::{AtomicU64, Ordering};

/// Upper bound of the first bucket, in microseconds.
const FIRST_BOUND_US: u64 = 16;
/// Number of finite buckets. One more bucket counts the overflow.
const BOUNDS: usize = 23;

/// Atomic bucket counts and their sum.
#[derive(Debug, Default)]
pub struct Histogram {
    counts: [AtomicU64; BOUNDS + 1],
    sum_us: AtomicU64,
}

/// The bucket counts of one moment, or their growth between two moments.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts([u64; BOUNDS + 1]);

impl Counts {
    pub fn since(&self, earlier: &Counts) -> Counts {
        Counts(std::array::from_fn(|at| self.0[at] - earlier.0[at]))
    }

    pub fn plus(&self, other: &Counts) -> Counts {
        Counts(std::array::from_fn(|at| self.0[at] + other.0[at]))
    }

    /// Interpolates within the quantile's bucket. Returns `None` without any duration.
    pub fn quantile_us(&self, share: f64) -> Option<f64> {
        let mut rank = self.0.iter().sum::<u64>() as f64 * share;
        for (index, count) in self.0.iter().map(|count| *count as f64).enumerate() {
            if count > 0.0 && rank <= count {
                let upper_us = (FIRST_BOUND_US << index) as f64;
                return Some(upper_us / 2.0 * (1.0 + rank / count));
            }
            rank -= count;
        }
        None
    }
}

impl Histogram {
    pub(crate) fn counts(&self) -> Counts {
        Counts(std::array::from_fn(|at| self.counts[at].load(Ordering::Relaxed)))
    }

    /// The number of durations, and their sum.
    pub fn total_us(&self) -> (u64, u64) {
        (self.counts().0.iter().sum(), self.sum_us.load(Ordering::Relaxed))
    }

    /// Adds one duration.
    pub fn add_us(&self, us: u64) {
        self.add_many_us(us, 1);
    }

    /// Records `count` events of the same duration.
    pub fn add_many_us(&self, us: u64, count: u64) {
        self.counts[bucket(us)].fetch_add(count, Ordering::Relaxed);
        self.sum_us.fetch_add(us.saturating_mul(count), Ordering::Relaxed);
    }

    /// The sum in seconds, the count, and each bucket's upper bound in seconds with its non-cumulative count.
    pub(crate) fn read(&self) -> (f64, u64, Vec<(f64, u64)>) {
        let mut count = 0;
        let mut buckets = Vec::with_capacity(BOUNDS + 1);
        for (index, in_bucket) in self.counts.iter().enumerate() {
            let in_bucket = in_bucket.load(Ordering::Relaxed);
            let bound = if index < BOUNDS { seconds(FIRST_BOUND_US << index) } else { f64::INFINITY };
            count += in_bucket;
            buckets.push((bound, in_bucket));
        }
        (seconds(self.sum_us.load(Ordering::Relaxed)), count, buckets)
    }
}

fn bucket(us: u64) -> usize {
    // The smallest index whose bound (16 << index) is not below `us`.
    let steps = us.max(1).div_ceil(FIRST_BOUND_US).next_power_of_two().trailing_zeros() as usize;
    steps.min(BOUNDS)
}

fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_lands_in_the_smallest_bucket_that_holds_it() {
        assert_eq!([0, 1, 16].map(bucket), [0, 0, 0]);
        assert_eq!([17, 32, 33, 64].map(bucket), [1, 1, 2, 2]);
        assert_eq!(bucket(FIRST_BOUND_US << (BOUNDS - 1)), BOUNDS - 1);
        assert_eq!(bucket((FIRST_BOUND_US << (BOUNDS - 1)) + 1), BOUNDS);
        assert_eq!(bucket(1 << 60), BOUNDS);
    }

    #[test]
    fn a_quantile_covers_only_the_durations_since_the_earlier_counts() {
        let histogram = Histogram::default();
        histogram.add_many_us(9_000_000, 50);
        let earlier = histogram.counts();
        assert_eq!(earlier.since(&earlier).quantile_us(0.99), None);
        histogram.add_many_us(100, 98);
        histogram.add_many_us(1_500, 2);
        assert_eq!(histogram.counts().since(&earlier).quantile_us(0.99), Some(1_536.0));
    }

    #[test]
    fn sum_and_count_match_the_samples() {
        let histogram = Histogram::default();
        for us in [10, 1_000, 2_000_000] {
            histogram.add_us(us);
        }
        let (sum, count, buckets) = histogram.read();
        assert_eq!(count, 3);
        assert!((sum - 2.00101).abs() < 1e-9);
        assert_eq!(buckets.iter().map(|(_, count)| count).sum::<u64>(), 3);
        assert!(buckets.windows(2).all(|pair| pair[0].0 < pair[1].0));
    }
}
