// SPDX-License-Identifier: Apache-2.0
//! Read-ahead: prefetches a sequential reader's next blocks while the reader processes the previous ones.
//!
//! Owns: reader positions, prefetched blocks and their memory budget.
//! Must not know: how blocks are read and verified.
//!
//! A position is a partition and the offset at which some reader is expected. The first read only notes where it
//! stopped. A read that starts there counts as sequential, and triggers a prefetch of the run's next
//! `COLD_READ_BYTES_MAX`.
//!
//! Prefetched blocks are verified and serve only a read of the same segment and block. Trims, merges and deletes
//! therefore cannot cause stale reads; they drop the blocks only to free memory.
//!
//! Bounds: `bytes_max` buffered or in flight. At the limit, entries older than `KEPT_US` are evicted, or else the
//! prefetch is skipped. Beyond `PLACES_MAX` positions the least recently used is evicted. Entries expire after
//! `UNUSED_US_MAX`.

use crate::log::read::{BlockRange, VerifiedBlocks};
use model::{Now, Offset, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum tracked positions.
const PLACES_MAX: usize = 4_096;
/// Prefetched blocks are safe from eviction for this long.
const KEPT_US: u64 = 1_000_000;
/// Unused entries expire after this time, because so slow a reader gains nothing from read-ahead.
const UNUSED_US_MAX: u64 = 10_000_000;

/// The position at which a reader is expected.
pub(super) type ReaderPosition = (PartitionId, Offset);

/// The prefetch state of a position.
#[derive(Debug)]
pub(super) enum PrefetchState {
    /// A read ended here, but nothing is prefetched.
    Stopped,
    /// A prefetch is in flight: its operation number and size.
    UnderWay(u64, u64),
    Here(Prefetched),
}

/// Prefetched blocks.
#[derive(Debug)]
pub(super) struct Prefetched {
    pub range: BlockRange,
    pub checked: VerifiedBlocks,
    /// Bytes charged to the budget: the whole prefetch, even if only a part remains.
    pub ahead_bytes: u64,
}

impl PrefetchState {
    fn bytes(&self) -> u64 {
        match self {
            PrefetchState::Stopped => 0,
            PrefetchState::UnderWay(_, bytes) => *bytes,
            PrefetchState::Here(held) => held.ahead_bytes,
        }
    }
}

/// The read-ahead cache.
#[derive(Debug)]
pub(super) struct ReadAhead {
    places: BTreeMap<ReaderPosition, (u64, PrefetchState)>,
    by_age: BTreeSet<(u64, ReaderPosition)>,
    bytes: u64,
    pub(super) bytes_max: u64,
}

impl ReadAhead {
    pub(super) fn new(bytes_max: u64) -> ReadAhead {
        ReadAhead { places: BTreeMap::new(), by_age: BTreeSet::new(), bytes: 0, bytes_max }
    }

    /// Bytes buffered or in flight.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn put(&mut self, now: Now, place: ReaderPosition, expected: PrefetchState) {
        self.take(place);
        if self.places.len() >= PLACES_MAX
            && let Some((_, oldest)) = self.by_age.first().copied()
        {
            self.take(oldest);
        }
        self.bytes += expected.bytes();
        self.by_age.insert((now.mono_us, place));
        self.places.insert(place, (now.mono_us, expected));
    }

    pub(super) fn take(&mut self, place: ReaderPosition) -> Option<PrefetchState> {
        let (since_us, expected) = self.places.remove(&place)?;
        self.by_age.remove(&(since_us, place));
        self.bytes -= expected.bytes();
        Some(expected)
    }

    /// True if this position still waits for `operation`.
    pub(super) fn waits_for(&self, place: ReaderPosition, operation: u64) -> bool {
        matches!(self.places.get(&place), Some((_, PrefetchState::UnderWay(of, _))) if *of == operation)
    }

    /// Evicts old entries until `more` bytes fit. Returns false if they cannot fit.
    pub(super) fn make_room(&mut self, now: Now, more: u64) -> bool {
        while self.bytes + more > self.bytes_max {
            let Some((since_us, oldest)) = self.by_age.first().copied() else { return false };
            if since_us + KEPT_US > now.mono_us {
                return false;
            }
            self.take(oldest);
        }
        true
    }

    /// Drops expired entries.
    pub(super) fn expire(&mut self, now: Now) {
        while let Some((since_us, oldest)) = self.by_age.first().copied()
            && since_us + UNUSED_US_MAX <= now.mono_us
        {
            self.take(oldest);
        }
    }

    /// The next deadline for `expire`.
    pub(super) fn expires_us(&self) -> Option<u64> {
        self.by_age.first().map(|(since_us, _)| since_us + UNUSED_US_MAX)
    }

    /// Drops a partition's positions below an offset.
    pub(super) fn forget_before(&mut self, partition: PartitionId, before: Offset) {
        let places: Vec<ReaderPosition> =
            self.places.range((partition, Offset(0))..(partition, before)).map(|(place, _)| *place).collect();
        for place in places {
            self.take(place);
        }
    }

    /// Drops a partition's prefetched blocks after its segments changed, but keeps the positions.
    pub(super) fn forget_held(&mut self, partition: PartitionId) {
        for (_, (_, expected)) in self.places.range_mut((partition, Offset(0))..=(partition, Offset(u64::MAX))) {
            self.bytes -= expected.bytes();
            *expected = PrefetchState::Stopped;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Now {
        Now { mono_us: ms * 1000, wall_ms: ms }
    }

    fn place(offset: u64) -> ReaderPosition {
        (PartitionId(7), Offset(offset))
    }

    fn here(ahead_bytes: u64) -> PrefetchState {
        let range =
            BlockRange { partition: PartitionId(7), segment: 1, blocks: Vec::new(), end: Offset(9), shift: None };
        PrefetchState::Here(Prefetched { range, checked: VerifiedBlocks::default(), ahead_bytes })
    }

    fn counted(ahead: &ReadAhead) -> u64 {
        assert_eq!(ahead.places.len(), ahead.by_age.len());
        ahead.places.values().map(|(_, expected)| expected.bytes()).sum()
    }

    #[test]
    fn a_full_budget_evicts_only_old_entries() {
        let mut ahead = ReadAhead::new(100);
        assert!(ahead.make_room(at(0), 60));
        ahead.put(at(0), place(1), here(60));
        assert!(!ahead.make_room(at(999), 60), "its reader is about to come");
        assert!(ahead.make_room(at(999), 40));
        ahead.put(at(999), place(2), PrefetchState::UnderWay(5, 40));
        assert!(ahead.waits_for(place(2), 5) && !ahead.waits_for(place(2), 4) && !ahead.waits_for(place(1), 5));
        assert!(ahead.make_room(at(1_000), 60));
        assert!(ahead.take(place(1)).is_none() && ahead.take(place(2)).is_some());
        assert_eq!((ahead.bytes(), counted(&ahead)), (0, 0));
        assert!(!ahead.make_room(at(9_999), 101), "more than the budget is never read ahead");
    }

    #[test]
    fn positions_are_bounded_and_the_oldest_is_evicted() {
        let mut ahead = ReadAhead::new(100);
        for offset in 0..PLACES_MAX as u64 + 10 {
            ahead.put(at(offset), place(offset), if offset == 3 { here(100) } else { PrefetchState::Stopped });
        }
        assert_eq!((ahead.places.len(), ahead.bytes(), counted(&ahead)), (PLACES_MAX, 0, 0));
        assert!(ahead.take(place(9)).is_none() && ahead.take(place(10)).is_some());
        ahead.put(at(5_000), place(11), PrefetchState::Stopped);
        assert_eq!(counted(&ahead), 0);
    }

    #[test]
    fn unused_entries_expire() {
        let mut ahead = ReadAhead::new(100);
        ahead.put(at(0), place(1), here(60));
        ahead.put(at(5_000), place(2), here(30));
        assert_eq!(ahead.expires_us(), Some(10_000_000));
        ahead.expire(at(10_000));
        assert_eq!((ahead.bytes(), counted(&ahead)), (30, 30));
        ahead.expire(at(15_000));
        assert!(ahead.places.is_empty() && ahead.expires_us().is_none());
    }

    #[test]
    fn a_trim_drops_positions_and_a_merge_drops_blocks() {
        let mut ahead = ReadAhead::new(100);
        let other = (PartitionId(8), Offset(1));
        ahead.put(at(0), place(1), here(10));
        ahead.put(at(0), place(5), here(20));
        ahead.put(at(0), other, here(40));
        ahead.forget_before(PartitionId(7), Offset(5));
        assert_eq!((ahead.bytes(), counted(&ahead)), (60, 60));
        ahead.forget_held(PartitionId(7));
        assert_eq!((ahead.bytes(), counted(&ahead)), (40, 40));
        assert!(matches!(ahead.take(place(5)), Some(PrefetchState::Stopped)));
        assert!(ahead.take(place(1)).is_none() && ahead.take(other).is_some());
    }
}
