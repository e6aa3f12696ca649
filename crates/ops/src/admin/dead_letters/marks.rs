// SPDX-License-Identifier: Apache-2.0
//! The records of a topic that jobs have taken. A topic keeps those records, but they wait no longer.
//!
//! Bound: `RANGES_MAX`. Beyond the bound the last ranges wait again, so a later job can repeat their records.

use serde::{Deserialize, Serialize};
use std::ops::Range;

const RANGES_MAX: usize = 4_096;

/// Partition, first offset and end of each range. The ranges ascend, and no two ranges touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marks(Vec<(u32, u64, u64)>);

impl Marks {
    /// The first offset from `offset` on that has no mark.
    pub fn next_open(&self, partition: u32, offset: u64) -> u64 {
        match self.0.get(self.0.partition_point(|(there, _, end)| (*there, *end) <= (partition, offset))) {
            Some((there, first, end)) if *there == partition && *first <= offset => *end,
            _ => offset,
        }
    }

    /// The number of offsets in `range` without a mark.
    pub fn open_count(&self, partition: u32, range: &Range<u64>) -> u64 {
        let own = self.0[self.0.partition_point(|(there, ..)| *there < partition)..].iter();
        let own = own.take_while(|(there, ..)| *there == partition);
        let marked: u64 = own.map(|(_, first, end)| range.end.min(*end).saturating_sub(range.start.max(*first))).sum();
        range.end.saturating_sub(range.start) - marked
    }

    /// Marks `range` without the ascending offsets `kept`.
    pub fn add(&mut self, partition: u32, range: Range<u64>, kept: &[u64]) {
        let mut first = range.start;
        for end in kept.iter().copied().chain([range.end]) {
            if first < end {
                self.0.push((partition, first, end));
            }
            first = end + 1;
        }
        self.0.sort_unstable();
        self.0.dedup_by(|later, earlier| {
            let touches = later.0 == earlier.0 && later.1 <= earlier.2;
            if touches {
                earlier.2 = earlier.2.max(later.2);
            }
            touches
        });
        self.0.truncate(RANGES_MAX);
    }

    /// Forgets the ranges that end before the waiting offsets of their partition.
    pub fn trim(&mut self, waiting: &[Range<u64>]) {
        self.0.retain(|(there, _, end)| waiting.get(*there as usize).is_some_and(|waiting| *end > waiting.start));
    }
}
