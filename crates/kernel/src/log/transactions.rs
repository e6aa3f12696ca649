// SPDX-License-Identifier: Apache-2.0
//! The transactions of one partition: which are open, which were aborted, and which records the bound queues lack.
//!
//! Owns: these three lists, the stable offset, and the test for an aborted batch.
//! Must not know: writers' timeouts, other partitions, or who decides an outcome.
//!
//! Invariants:
//!   1. The stable offset never falls, and no batch of an open transaction ends at or below that offset.
//!   2. An aborted entry stays while a reader can still get one of its batches, or its marker.
//!   3. A transactional batch is pending from its append on.
//!      While anything is pending, later client batches are pending too.

use model::batch::{Header, Marker};
use model::{Offset, ProducerEpoch, ProducerId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// The memory of the lists without their entries, with one node of each tree.
const LISTS_BYTES: usize = 1_024;
/// The memory of an open entry beside its name.
pub(crate) const OPEN_BYTES: usize = 160;
/// The memory of an aborted entry in a half-empty list, and in the index.
const ABORTED_BYTES: usize = 2 * size_of::<Aborted>() + 48;

/// A change of a partition's transactions. The appends of batches and markers make the other changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The partition takes this producer's transactional batches until the next marker.
    Open { producer: ProducerId, epoch: ProducerEpoch, name: Arc<str> },
    /// The bound queues lack the records from this offset to the partition's end.
    PendingFeed { from: Offset },
    /// The bound queues have received all pending records before this offset.
    Fed { before: Offset },
    /// A compaction has removed the batches of all aborted transactions that ended before this offset.
    Compacted { before: Offset },
    /// A mirror forgets an open transaction, because its source has removed the batches and perhaps the marker.
    Closed { producer: ProducerId },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Open {
    pub epoch: ProducerEpoch,
    pub name: Arc<str>,
    /// The offset of the first batch, once there is one.
    pub first: Option<Offset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborted {
    pub producer: ProducerId,
    pub first: Offset,
    pub marker: Offset,
    /// No later entry starts before this offset, which ends a search early.
    pub stable: Offset,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    open: BTreeMap<ProducerId, Open>,
    /// The first offsets of `open`.
    firsts: BTreeSet<Offset>,
    name_bytes: usize,
    /// Sorted by marker. Entries before the partition's start wait here until that trim is durable.
    aborted: VecDeque<Aborted>,
    /// The first offsets of `aborted`, by producer and marker.
    aborted_firsts: BTreeMap<(ProducerId, Offset), Offset>,
    /// Ascending, and apart from each other.
    pub pending_feed: VecDeque<Range<Offset>>,

    // Volatile.
    /// The stable offset as of the last durable frame.
    pub(crate) stable: Offset,
    /// The first marker in `aborted` that no checkpoint has captured.
    pub(crate) uncaptured_from: Option<Offset>,
    /// This partition's part of the shard's count of memory.
    pub(crate) counted_bytes: u64,
    /// The user who has last begun to write a transaction here, and the bytes that count against that user.
    pub(crate) user: Option<Arc<str>>,
    pub(crate) charged_bytes: u64,
}

impl Transactions {
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.aborted.is_empty() && self.pending_feed.is_empty()
    }

    pub(crate) fn bytes(&self) -> u64 {
        (LISTS_BYTES + self.open.len() * OPEN_BYTES + self.name_bytes) as u64 + self.lasting_bytes()
    }

    /// The memory that outlasts a transaction. The writer's home shard charges the rest at the join.
    pub(crate) fn lasting_bytes(&self) -> u64 {
        // A list doubles its capacity as it grows.
        (self.aborted.len() * ABORTED_BYTES + 2 * self.pending_feed.len() * size_of::<Range<Offset>>()) as u64
    }

    /// Sorted by marker.
    pub fn aborted(&self) -> &VecDeque<Aborted> {
        &self.aborted
    }

    /// Adds entries whose markers ascend behind all earlier markers.
    pub(crate) fn extend_aborted(&mut self, entries: impl IntoIterator<Item = Aborted>) {
        for aborted in entries {
            self.aborted_firsts.insert((aborted.producer, aborted.marker), aborted.first);
            self.aborted.push_back(aborted);
        }
    }

    pub fn open(&self) -> &BTreeMap<ProducerId, Open> {
        &self.open
    }

    /// The stable offset of a partition that ends at `next`, durable or not.
    pub fn stable_before(&self, next: Offset) -> Offset {
        debug_assert!(self.firsts.len() <= self.open.len(), "only an open transaction holds the stable offset back");
        self.firsts.first().copied().unwrap_or(next)
    }

    /// Enters an open transaction. A transaction that has begun before keeps its first offset.
    pub fn put_open(&mut self, producer: ProducerId, mut open: Open) {
        open.first = self.remove_open(producer).and_then(|before| before.first).or(open.first);
        self.firsts.extend(open.first);
        self.name_bytes += open.name.len();
        self.open.insert(producer, open);
    }

    fn remove_open(&mut self, producer: ProducerId) -> Option<Open> {
        let open = self.open.remove(&producer)?;
        self.name_bytes -= open.name.len();
        if let Some(first) = open.first {
            self.firsts.remove(&first);
        }
        Some(open)
    }

    /// Folds a change of a partition that ends at `next`.
    pub(crate) fn apply(&mut self, change: &Change, next: Offset) {
        match change {
            Change::Open { producer, epoch, name } => {
                self.put_open(*producer, Open { epoch: *epoch, name: name.clone(), first: None });
            }
            Change::PendingFeed { from } => match self.pending_feed.back_mut() {
                Some(last) if last.end >= *from => last.end = next,
                _ => self.pending_feed.push_back(*from..next),
            },
            Change::Fed { before } => self.owe_nothing_before(*before),
            Change::Compacted { before } => self.forget_aborted_before(*before),
            Change::Closed { producer } => drop(self.remove_open(*producer)),
        }
    }

    /// Folds the append of a transactional batch or a marker.
    pub fn append(&mut self, header: &Header, marker: Option<Marker>) {
        let producer = header.producer_id;
        let offset = header.base_offset;
        let next = header.next_offset();
        let Some(marker) = marker else {
            if let Some(open) = self.open.get_mut(&producer).filter(|open| open.first.is_none()) {
                open.first = Some(offset);
                self.firsts.insert(offset);
            }
            return;
        };
        // A marker inside a range keeps consecutive transactions in one range.
        if let Some(last) = self.pending_feed.back_mut().filter(|last| last.end == offset) {
            last.end = next;
        }
        if let Some(Open { first: Some(first), .. }) = self.remove_open(producer)
            && marker == Marker::Abort
        {
            self.extend_aborted([Aborted { producer, first, marker: offset, stable: self.stable_before(next) }]);
            self.uncaptured_from.get_or_insert(offset);
        }
    }

    pub(crate) fn owe_nothing_before(&mut self, before: Offset) {
        while self.pending_feed.pop_front_if(|range| range.end <= before).is_some() {}
        if let Some(first) = self.pending_feed.front_mut() {
            first.start = first.start.max(before);
        }
    }

    pub(crate) fn forget_aborted_before(&mut self, before: Offset) {
        for aborted in self.aborted.drain(..self.aborted_index(before)) {
            self.aborted_firsts.remove(&(aborted.producer, aborted.marker));
        }
        if self.aborted.capacity() > 2 * self.aborted.len() {
            self.aborted.shrink_to_fit();
        }
    }

    /// Index of the first aborted entry whose marker is at or after `offset`.
    pub fn aborted_index(&self, offset: Offset) -> usize {
        self.aborted.partition_point(|aborted| aborted.marker < offset)
    }

    /// The aborted transactions that have a batch or their marker in these offsets, sorted by marker.
    pub fn aborted_within(&self, offsets: Range<Offset>) -> impl Iterator<Item = &Aborted> {
        let mut is_over = false;
        let candidates = self.aborted.range(self.aborted_index(offsets.start)..);
        candidates
            .take_while(move |aborted| !std::mem::replace(&mut is_over, aborted.stable >= offsets.end))
            .filter(move |aborted| aborted.first < offsets.end)
    }

    /// True if the batch belongs to an aborted transaction.
    pub fn is_aborted(&self, header: &Header) -> bool {
        let producer = header.producer_id;
        let offset = header.base_offset;
        let next_abort = || self.aborted_firsts.range((producer, offset)..=(producer, Offset(u64::MAX))).next();
        header.transactional()
            && !header.control()
            && next_abort().is_some_and(|(_, first)| *first < header.next_offset())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::batch::{NewRecord, Numbering, build, transactional};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_lists_agree_with_a_scan_of_the_log(steps in proptest::collection::vec((0..4i64, 0..4u8), 0..120)) {
            let mut lists = Transactions::default();
            let mut log: Vec<(Header, Option<Marker>)> = Vec::new();
            for (producer, step) in steps {
                let producer_id = ProducerId(producer);
                let producer_epoch = ProducerEpoch(0);
                let numbering = Numbering { producer_id, producer_epoch, base_sequence: 0 };
                let marker = Marker::from_number(step);
                let batch = match marker {
                    Some(marker) => marker.batch(producer_id, producer_epoch, 0),
                    None => transactional(&build(&[NewRecord::default()], numbering)),
                };
                prop_assert_eq!(Marker::of(batch.bytes(), batch.header()), marker);
                let header = Header { base_offset: Offset(log.len() as u64), ..*batch.header() };
                lists.put_open(producer_id, Open { epoch: producer_epoch, name: "w".into(), first: None });
                lists.append(&header, marker);
                log.push((header, marker));
            }
            let outcome = |at: usize| {
                log[at..].iter().filter(|(later, _)| later.producer_id == log[at].0.producer_id).find_map(|one| one.1)
            };
            let stable = (0..log.len()).find(|at| outcome(*at).is_none()).unwrap_or(log.len());
            prop_assert_eq!(lists.stable_before(Offset(log.len() as u64)), Offset(stable as u64));
            for (at, (header, marker)) in log.iter().enumerate() {
                prop_assert_eq!(lists.is_aborted(header), marker.is_none() && outcome(at) == Some(Marker::Abort));
            }
        }
    }
}
