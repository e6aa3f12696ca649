// SPDX-License-Identifier: Apache-2.0
//! Arithmetic on the offsets of a partition that forced promotions have left gaps in.
//!
//! A gap can have a billion offsets, so the difference of two offsets is no count of records.

use std::ops::Range;

/// The gaps of one partition: ascending, and apart from each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GapList(pub Vec<Range<u64>>);

impl GapList {
    /// The number of these offsets that lie in no gap.
    pub fn count_in(&self, offsets: Range<u64>) -> u64 {
        let skipped = self.0.iter().map(|gap| gap.end.min(offsets.end).saturating_sub(gap.start.max(offsets.start)));
        offsets.end.saturating_sub(offsets.start).saturating_sub(skipped.sum())
    }

    /// Moves an offset in a gap to the gap's end. No record lies in between, but tools would show the rest as lag.
    pub fn skip(&self, offset: u64) -> u64 {
        self.0.iter().fold(offset, |offset, gap| if gap.contains(&offset) { gap.end } else { offset })
    }

    /// The offset that lies `count` offsets before `end`, without counting the gaps. At least 0.
    pub fn offset_before(&self, mut end: u64, mut count: u64) -> u64 {
        for gap in self.0.iter().rev() {
            let behind_count = end.saturating_sub(gap.end);
            if count <= behind_count {
                break;
            }
            (end, count) = (end.min(gap.start), count - behind_count);
        }
        end.saturating_sub(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_directions_agree_with_a_plain_count() {
        let gaps = GapList(vec![3..6, 6..8, 10..14]);
        for (end, count) in (0..18).flat_map(|end| (0..12).map(move |count| (end, count))) {
            let plain = |from| (from..end).filter(|at| !gaps.0.iter().any(|gap| gap.contains(at))).count() as u64;
            let from = gaps.offset_before(end, count);
            assert_eq!((plain(from), gaps.count_in(from..end)), (count.min(plain(0)), plain(from)), "{end} {count}");
        }
    }
}
