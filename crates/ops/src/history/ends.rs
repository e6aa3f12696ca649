// SPDX-License-Identifier: Apache-2.0
//! Estimates the age of a record from samples of its partition's end offset, so that no list reads a segment.
//!
//! Owns: the samples, their thinning and their bound. Must not know: groups, or when a sample is due.

use borsh::{BorshDeserialize, BorshSerialize};
use model::PartitionId;
use std::collections::BTreeMap;

/// A partition with more marks loses the mark that its neighbours predict best.
const MARKS_MAX: usize = 32;
/// An entry of a half-full B-tree, and the allocator's share of the marks.
const PARTITION_BYTES: usize = 2 * size_of::<(PartitionId, Vec<Mark>)>() + 16;
/// A partition without a sample for this long has no reader any more.
const UNSAMPLED_MS_MAX: u64 = 86_400_000;

/// The time since a record arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Age {
    pub seconds: u64,
    /// The record came before the first sample, so the record may be older.
    pub is_minimum: bool,
}

/// Every sample from `first_ms` to `last_ms` saw this end offset.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Mark {
    end: u64,
    first_ms: u64,
    last_ms: u64,
}

#[derive(Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Ends {
    /// The marks ascend.
    partitions: BTreeMap<PartitionId, Vec<Mark>>,
    bytes: usize,
}

impl Age {
    /// The age of the older record.
    #[must_use]
    pub fn or_older(self, other: Age) -> Age {
        Age { seconds: self.seconds.max(other.seconds), is_minimum: self.is_minimum || other.is_minimum }
    }
}

impl Ends {
    /// At `bytes_max`, a known partition gets coarser marks, and a new partition gets none.
    pub fn sample(&mut self, partition: PartitionId, end: u64, now_ms: u64, bytes_max: usize) {
        let has_capacity = self.bytes < bytes_max;
        if !has_capacity && !self.partitions.contains_key(&partition) {
            return;
        }
        let marks = self.partitions.entry(partition).or_default();
        self.bytes -= bytes_of(marks);
        match marks.last_mut() {
            Some(last) if last.end == end => last.last_ms = last.last_ms.max(now_ms),
            // Two counts can run at once, and the earlier count can finish later.
            Some(last) if last.end > end && now_ms < last.last_ms + 60_000 => {}
            last => {
                let now_ms = now_ms.max(last.map_or(0, |last| last.last_ms));
                // A restore from a backup has cut the partition.
                marks.retain(|mark| mark.end < end);
                marks.reserve_exact(1);
                marks.push(Mark { end, first_ms: now_ms, last_ms: now_ms });
                if marks.len() > MARKS_MAX || !has_capacity {
                    thin(marks, now_ms);
                }
            }
        }
        self.bytes += bytes_of(marks);
    }

    /// The age of a record below the sampled end.
    pub fn age(&self, partition: PartitionId, offset: u64, now_ms: u64) -> Age {
        let marks = self.partitions.get(&partition).map_or(&[][..], Vec::as_slice);
        let (earlier, later) = marks.split_at(marks.partition_point(|mark| mark.end <= offset));
        let (arrival_ms, is_minimum) = match (earlier.last(), later.first()) {
            (Some(before), Some(after)) => (arrival_ms(before, after, offset + 1), false),
            (None, Some(first)) => (first.first_ms, true),
            (_, None) => (now_ms, true),
        };
        Age { seconds: now_ms.saturating_sub(arrival_ms) / 1000, is_minimum }
    }

    pub fn forget_unsampled(&mut self, now_ms: u64) {
        self.partitions.retain(|_, marks| marks.last().is_some_and(|last| last.last_ms + UNSAMPLED_MS_MAX > now_ms));
        self.bytes = self.partitions.values().map(|marks| bytes_of(marks)).sum();
    }
}

fn bytes_of(marks: &[Mark]) -> usize {
    if marks.is_empty() { 0 } else { PARTITION_BYTES + size_of_val(marks) }
}

/// The time at which the partition reached `end`, if the records between two marks came at a steady rate.
fn arrival_ms(before: &Mark, after: &Mark, end: u64) -> u64 {
    let share = (end - before.end) as f64 / (after.end - before.end) as f64;
    before.last_ms + (share * after.first_ms.saturating_sub(before.last_ms) as f64) as u64
}

/// Removes the inner mark whose loss changes an age by the smallest fraction.
fn thin(marks: &mut Vec<Mark>, now_ms: u64) {
    let error = |at: &usize| {
        let mark = marks[*at];
        let guess_ms = arrival_ms(&marks[at - 1], &marks[at + 1], marks[*at].end);
        let error_ms = guess_ms.abs_diff(mark.first_ms).max(guess_ms.abs_diff(mark.last_ms));
        // The width keeps some marks everywhere while the rate is steady.
        let width_ms = marks[at + 1].first_ms.saturating_sub(marks[at - 1].last_ms);
        (error_ms + width_ms / 16) * 1000 / (now_ms.saturating_sub(mark.last_ms) + 1)
    };
    if let Some(at) = (1..marks.len() - 1).min_by_key(error) {
        marks.remove(at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: PartitionId = PartitionId(1);

    #[test]
    fn ages_stay_close_through_a_week_of_days_and_quiet_nights() {
        let mut ends = Ends::default();
        let mut end = 0;
        let mut arrivals = Vec::new();
        let now_ms = 7 * 86_400_000;
        for at_ms in (0..=now_ms).step_by(60_000) {
            if at_ms % 86_400_000 > 30_000_000 || at_ms == now_ms {
                end += 1 + at_ms / 3_600_000 % 5;
                arrivals.push((end - 1, at_ms));
            }
            ends.sample(ONE, end, at_ms, usize::MAX);
        }
        for (offset, at_ms) in arrivals {
            let age = ends.age(ONE, offset, now_ms);
            let truth = (now_ms - at_ms) / 1000;
            assert!(!age.is_minimum && age.seconds.abs_diff(truth) <= 60 + truth / 5, "{age:?} is not {truth}");
        }
        assert_eq!(ends.bytes, PARTITION_BYTES + MARKS_MAX * size_of::<Mark>());
    }

    #[test]
    fn a_record_without_an_earlier_sample_has_only_a_minimum_and_the_bound_holds() {
        let mut ends = Ends::default();
        (0..99).for_each(|number| ends.sample(PartitionId(number), 10, 5_000, 1_000));
        assert!(ends.bytes < 1_200);
        assert_eq!(ends.age(ONE, 3, 65_000), Age { seconds: 60, is_minimum: true });
        assert_eq!(ends.age(PartitionId(98), 3, 65_000), Age { seconds: 0, is_minimum: true });
        ends.forget_unsampled(5_000 + UNSAMPLED_MS_MAX);
        assert_eq!(ends.bytes, 0);
    }
}
