// SPDX-License-Identifier: Apache-2.0
//! Names the history in which a position was reached.
//!
//! A copied directory, a machine image and a restored backup repeat every counter: offsets, leader epochs and frame
//! numbers. Each opening of a shard therefore draws a random [`HistoryId`], and a link stores a [`Position`] instead of
//! a bare counter. Source: PostgreSQL's timelines and Couchbase's failover log solve the same problem.
//!
//! ```text
//! the original    | history 7: a | history 3: b
//! its old copy    | history 7: a | history 9: x y        the two logs share offset 0, and nothing else
//! ```
//! Invariant: one position names the same record at every site. Must not know: where histories are stored.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::{LeaderEpoch, Offset};
use std::ops::Range;

/// A shard, a partition and the target of a copy each remember this many histories, and forget the oldest first.
pub const HISTORIES_MAX: usize = 1_024;
/// A request or a call carries this many ancestries, which take 4 MiB at most.
pub const ANCESTRIES_MAX: usize = 256;

/// The random name of everything that one opening of a shard has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct HistoryId(pub u64);

impl HistoryId {
    /// Stands for data from before format 5, and for a forgotten history. Only counters can compare such data.
    pub const UNKNOWN: HistoryId = HistoryId(0);
}

/// A place in a partition, or in a shard's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Position {
    pub history: HistoryId,
    /// A record's offset, or a frame's number.
    pub offset: Offset,
}

/// The histories that have written a partition. The `borsh` form is stored and crosses between sites, so it is frozen.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Ancestry {
    /// The first position of each history, ascending. The last history may have no record yet.
    pub starts: Vec<Position>,
    /// The ancestry says nothing about a batch with a later leader epoch.
    pub epoch: LeaderEpoch,
}

impl Ancestry {
    pub fn encode(&self) -> Bytes {
        borsh::to_vec(self).expect("a vector takes every write").into()
    }

    /// `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Ancestry> {
        let ancestry: Ancestry = borsh::from_slice(bytes).ok()?;
        let is_ascending = ancestry.starts.is_sorted_by(|one, next| one.offset < next.offset);
        (is_ascending && ancestry.starts.len() <= HISTORIES_MAX).then_some(ancestry)
    }

    /// Adds the history of a later leader epoch. It replaces a last history that has written nothing.
    pub(crate) fn push(&mut self, epoch: LeaderEpoch, start: Position) {
        self.truncate(start.offset);
        if self.history_at(start.offset) != start.history {
            self.starts.push(start);
        }
        self.starts.drain(..self.starts.len().saturating_sub(HISTORIES_MAX));
        self.epoch = epoch;
    }

    /// Forgets the histories that begin at `end` or later.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.starts.truncate(self.starts.partition_point(|start| start.offset < end));
    }

    pub(crate) fn history_at(&self, offset: Offset) -> HistoryId {
        let begun = &self.starts[..self.starts.partition_point(|start| start.offset <= offset)];
        begun.last().map_or(HistoryId::UNKNOWN, |start| start.history)
    }

    /// True if one known history has written the last offset before `end` in both logs.
    pub(crate) fn agrees_before(&self, other: &Ancestry, end: Offset) -> bool {
        let last = Offset(end.0.saturating_sub(1));
        self.history_at(last) != HistoryId::UNKNOWN && self.history_at(last) == other.history_at(last)
    }

    /// Each history with its offsets. The ranges cover all offsets, in order.
    pub(crate) fn ranges(&self) -> Vec<(HistoryId, Range<Offset>)> {
        let starts = [Position::default()].into_iter().chain(self.starts.iter().copied());
        let ends = self.starts.iter().map(|start| start.offset).chain([Offset(u64::MAX)]);
        let ranges = starts.zip(ends).map(|(start, end)| (start.history, start.offset..end));
        ranges.filter(|(_, offsets)| !offsets.is_empty()).collect()
    }

    /// The first of `offsets` that the two logs have written in different histories. Offsets in `gaps` do not count.
    pub(crate) fn divergence(
        &self,
        other: &Ancestry,
        offsets: Range<Offset>,
        gaps: &[Range<Offset>],
    ) -> Option<Offset> {
        let starts = self.starts.iter().chain(&other.starts).map(|start| start.offset);
        let candidates = starts.chain(gaps.iter().map(|gap| gap.end)).chain([offsets.start]);
        let differs = |offset: &Offset| {
            let histories = [self.history_at(*offset), other.history_at(*offset)];
            histories[0] != histories[1] && !histories.contains(&HistoryId::UNKNOWN)
        };
        candidates.filter(|at| offsets.contains(at) && !gaps.iter().any(|gap| gap.contains(at))).filter(differs).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ancestry(starts: impl IntoIterator<Item = (u64, u64)>) -> Ancestry {
        let mut ancestry = Ancestry::default();
        for (history, offset) in starts {
            ancestry.push(LeaderEpoch(1), Position { history: HistoryId(history), offset: Offset(offset) });
        }
        ancestry
    }

    #[test]
    fn logs_diverge_where_two_known_histories_hold_one_offset() {
        let own = ancestry([(7, 0), (3, 4)]);
        let divergence = |other: Ancestry| {
            own.divergence(&other, Offset(1)..Offset(9), &[Offset(5)..Offset(6), Offset(6)..Offset(7)])
        };
        assert_eq!(divergence(ancestry([(7, 0), (3, 4), (9, 9)])), None);
        assert_eq!(divergence(ancestry([(3, 4)])), None);
        assert_eq!(divergence(ancestry([(9, 0)])), Some(Offset(1)));
        assert_eq!(divergence(ancestry([(7, 0), (9, 2)])), Some(Offset(2)));
        assert_eq!(divergence(ancestry([(7, 0), (3, 4), (9, 5)])), Some(Offset(7)));
    }

    #[test]
    fn idle_openings_take_no_place_and_the_oldest_histories_go_first() {
        assert_eq!(ancestry((1..5_000).map(|history| (history, 3))), ancestry([(4_999, 3)]));
        let long = ancestry((1..5_000).map(|history| (history, history)));
        assert_eq!((long.starts.len(), long.history_at(Offset(1))), (HISTORIES_MAX, HistoryId::UNKNOWN));
        assert_eq!(Ancestry::decode(&long.encode()), Some(long));
    }
}
