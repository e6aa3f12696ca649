// SPDX-License-Identifier: Apache-2.0
//! Order by key: finds the records that no earlier record of their key holds back.
//!
//! Owns: each key's chain of unsettled records, and the scans that fill the chains.
//! Must not know: consumers, or where records are. The caller reads each record that a scan names.
//!
//! ```text
//! offsets   0   1   2   3   4   5   6        chain a: [0, 2] and skips from 4       0 is leased, so a is blocked
//! keys      a   b   a   b   a   c   a        chain b: [1, 3]                        1 is free
//!                                 ^ end      chain c: [5]                           5 is free
//! ```
//! Here *key* means a 64-bit hash of the record's key. Two keys with one hash only wait for each other.
//! All of this state is volatile, and follows from the lane and the records.
//!
//! Invariants:
//! 1. Each unsettled record below `end` is in its key's chain, or at or behind that chain's `skipped_from`.
//! 2. A chain's leases lie among its first `given` records. The chain is free only while none of them is leased.
//!
//! Bounds: a chain remembers `CHAIN_RECORDS_MAX` records, and all chains `KNOWN_MAX` beyond `CHAIN_RECORDS_MIN` each.
//! A full chain skips its records, and a *rescan* finds them again. A stuck key therefore blocks no other key.
//! The caller scans only for an idle consumer, so the chains are about as many as the leases.

use crate::ledger::queue::lane::PriorityLane;
use crate::ledger::queue::ledger::Meta;
use crate::ledger::queue::outcome::Outcome;
use borsh::{BorshDeserialize, BorshSerialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

/// Tests use small bounds, so that a few hundred records meet every rescan.
const CHAIN_RECORDS_MAX: usize = if cfg!(test) { 8 } else { 4_096 };
const CHAIN_RECORDS_MIN: usize = if cfg!(test) { 2 } else { 8 };
/// About 3 MB.
const KNOWN_MAX: usize = if cfg!(test) { 32 } else { 65_536 };

#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Order {
    /// The first offset that no scan has seen.
    end: u64,
    /// The key of each record in a chain.
    known: BTreeMap<u64, u64>,
    chains: BTreeMap<u64, Chain>,
    /// The first record of each chain without a lease, with its key. That record may turn out not to be ready.
    free: BTreeMap<u64, u64>,
    /// The due time and the offset of first records that wait for a time.
    asleep: BTreeSet<(u64, u64)>,
    /// The keys whose chains skip records.
    skipping: BTreeSet<u64>,
    /// The skipping keys that need a rescan now.
    starved: BTreeSet<u64>,
    rescan: Option<Rescan>,
    rescan_count: u64,
    /// The queue's first ready record. A stuck key would otherwise cost a disk read in each turn.
    #[borsh(skip)]
    pub(super) head: Option<(u64, Meta)>,
}

#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
struct Chain {
    records: VecDeque<u64>,
    given: usize,
    skipped_from: Option<u64>,
    /// The number of the last rescan that found this chain full. That rescan has passed records of this key.
    full_in: u64,
}

/// A second look at skipped records, until the chain of `key` is full. Other chains take their records on the way.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
struct Rescan {
    key: u64,
    from: u64,
    at: u64,
}

/// The records that one consumer could get now.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Supply {
    pub(super) count: u64,
    /// Further records exist, but no chain has room for them.
    pub(super) has_more: bool,
}

impl Chain {
    fn has_capacity(&self, known_count: usize) -> bool {
        self.records.len() < if known_count < KNOWN_MAX { CHAIN_RECORDS_MAX } else { CHAIN_RECORDS_MIN }
    }

    /// True if the rescan of this number has passed none of the chain's skipped records.
    fn continues(&self, rescan: &Rescan, number: u64) -> bool {
        self.full_in != number && self.skipped_from.is_some_and(|from| from >= rescan.from)
    }
}

impl Order {
    /// The lowest record that may be delivered now.
    pub(super) fn first_free(&mut self, lane: &PriorityLane, now_ms: u64) -> Option<u64> {
        while let Some((_, offset)) = self.asleep.first().copied().filter(|(due_ms, _)| *due_ms <= now_ms) {
            self.asleep.pop_first();
            self.track_released(offset, lane);
        }
        loop {
            let offset = *self.free.first_key_value()?.0;
            if lane.is_ready(offset) {
                return Some(offset);
            }
            self.free.pop_first();
            if let Some((due_ms, _)) = lane.busy.as_ref().and_then(|busy| busy.due.get(&offset)) {
                self.asleep.insert((*due_ms, offset));
            }
        }
    }

    /// Counts the records of the free chains, up to about `goal`. Asks for a rescan where that would add records.
    pub(super) fn supply(&mut self, lane: &PriorityLane, goal: u64) -> Supply {
        let mut supply = Supply::default();
        let mut short = Vec::new();
        for (_, key) in self.free.iter().filter(|(offset, _)| lane.is_ready(**offset)) {
            let Some(chain) = self.chains.get(key) else { continue };
            supply.count += chain.records.len() as u64;
            if supply.count >= goal {
                return supply;
            }
            match chain.skipped_from {
                Some(_) if chain.has_capacity(self.known.len()) => short.push(*key),
                Some(_) => supply.has_more = true,
                None => {}
            }
        }
        self.starved.extend(short);
        supply
    }

    /// The lowest records of the free chains, ascending. Each chain gives a prefix.
    pub(super) fn gather(&self, lane: &PriorityLane, count_max: usize) -> Vec<u64> {
        let firsts = self.free.iter().filter(|(offset, _)| lane.is_ready(**offset)).take(count_max);
        let mut next: BinaryHeap<_> = firsts.map(|(offset, key)| Reverse((*offset, *key, 0))).collect();
        let mut gathered = Vec::new();
        while gathered.len() < count_max
            && let Some(Reverse((offset, key, index))) = next.pop()
        {
            gathered.push(offset);
            let follower = self.chains.get(&key).and_then(|chain| chain.records.get(index + 1));
            if let Some(follower) = follower.filter(|follower| lane.is_ready(**follower)) {
                next.push(Reverse((*follower, key, index + 1)));
            }
        }
        gathered
    }

    /// The record whose key the caller must pass to [`Order::track_scanned`]. `None` if nothing is left to find.
    pub(super) fn next_to_scan(&mut self, lane: &PriorityLane) -> Option<u64> {
        loop {
            if self.rescan.is_none() && !self.starved.is_empty() {
                self.begin_rescan();
            }
            let Some(rescan) = &mut self.rescan else { return lane.unsettled_from(self.end) };
            match lane.unsettled_from(rescan.at).filter(|offset| *offset < self.end) {
                Some(offset) if self.known.contains_key(&offset) => rescan.at = offset + 1,
                Some(offset) => return Some(offset),
                None => {
                    rescan.at = self.end;
                    self.end_rescan();
                }
            }
        }
    }

    /// Takes the key of the record that [`Order::next_to_scan`] has named. Returns true if a free chain has grown.
    pub(super) fn track_scanned(&mut self, offset: u64, key: u64, lane: &PriorityLane) -> bool {
        let chain = self.chains.entry(key).or_default();
        let has_capacity = chain.has_capacity(self.known.len());
        if let Some(rescan) = &mut self.rescan {
            rescan.at = offset + 1;
            if !chain.continues(rescan, self.rescan_count) {
                return false;
            }
            if !has_capacity {
                (chain.skipped_from, chain.full_in) = (Some(offset), self.rescan_count);
                self.starved.remove(&key);
                if key == rescan.key {
                    self.end_rescan();
                }
                return false;
            }
            chain.skipped_from = Some(offset + 1);
            self.starved.remove(&key);
        } else {
            self.end = offset + 1;
            if chain.skipped_from.is_some() {
                return false;
            }
            if !has_capacity {
                chain.skipped_from = Some(offset);
                self.skipping.insert(key);
                return false;
            }
        }
        chain.records.push_back(offset);
        self.known.insert(offset, key);
        let first = chain.records[0];
        if lane.is_leased(offset) {
            self.track_leased(offset);
        } else if first == offset {
            self.free.insert(offset, key);
        }
        self.free.contains_key(&first)
    }

    fn begin_rescan(&mut self) {
        let starts = self.starved.iter().filter_map(|key| Some((self.chains.get(key)?.skipped_from?, *key)));
        self.rescan = starts.min().map(|(from, key)| Rescan { key, from, at: from });
        self.rescan_count += 1;
    }

    fn end_rescan(&mut self) {
        let Some(rescan) = self.rescan.take() else { return };
        let Order { chains, starved, skipping, end, rescan_count, .. } = self;
        skipping.retain(|key| {
            let Some(chain) = chains.get_mut(key) else { return false };
            if !chain.continues(&rescan, *rescan_count) {
                return true;
            }
            chain.skipped_from = chain.skipped_from.map(|from| from.max(rescan.at)).filter(|from| from < end);
            if chain.skipped_from.is_some() {
                return true;
            }
            if chain.records.is_empty() {
                chains.remove(key);
            }
            starved.remove(key);
            false
        });
    }

    /// Blocks the record's chain.
    pub(super) fn track_leased(&mut self, offset: u64) {
        let Some(chain) = self.known.get(&offset).and_then(|key| self.chains.get_mut(key)) else { return };
        chain.given = chain.given.max(chain.records.partition_point(|earlier| *earlier <= offset));
        self.free.remove(&chain.records[0]);
    }

    /// The record's lease or wait has ended, and the record stays unsettled.
    pub(super) fn track_released(&mut self, offset: u64, lane: &PriorityLane) {
        if let Some(key) = self.known.get(&offset).copied() {
            self.reconsider(key, lane);
        }
    }

    /// Follows an outcome that the lane has applied.
    pub(super) fn follow(&mut self, outcome: &Outcome, lane: &PriorityLane) {
        match outcome {
            Outcome::Settled { ranges, .. } => ranges.iter().for_each(|(first, end)| self.forget(*first, *end, lane)),
            Outcome::Later { key: offset, .. } => self.track_released(*offset, lane),
            Outcome::Appended { .. } | Outcome::Failed { .. } | Outcome::Granted { .. } | Outcome::Half { .. } => {}
        }
    }

    fn forget(&mut self, first: u64, end: u64, lane: &PriorityLane) {
        while let Some((offset, key)) = self.known.range(first..end).next().map(|(offset, key)| (*offset, *key)) {
            self.known.remove(&offset);
            self.free.remove(&offset);
            if let Some(chain) = self.chains.get_mut(&key)
                && let Ok(index) = chain.records.binary_search(&offset)
            {
                chain.records.remove(index);
                chain.given -= usize::from(index < chain.given);
            }
            self.reconsider(key, lane);
        }
    }

    /// Frees a chain whose last lease has ended.
    fn reconsider(&mut self, key: u64, lane: &PriorityLane) {
        let Some(chain) = self.chains.get_mut(&key) else { return };
        // Leases usually end from the front, so a search from the back ends at once.
        if chain.records.range(..chain.given).rev().any(|offset| lane.is_leased(*offset)) {
            return;
        }
        chain.given = 0;
        match (chain.records.front(), chain.skipped_from) {
            (Some(first), _) => drop(self.free.insert(*first, key)),
            (None, Some(_)) => drop(self.starved.insert(key)),
            (None, None) => drop(self.chains.remove(&key)),
        }
    }

    pub(super) fn check_invariants(&self, lane: &PriorityLane) -> Result<(), String> {
        if self.chains.values().map(|chain| chain.records.len()).sum::<usize>() != self.known.len() {
            return Err("the chains differ from the known records".into());
        }
        for (key, chain) in &self.chains {
            if chain.records.iter().any(|offset| lane.unsettled_from(*offset) != Some(*offset)) {
                return Err("a chain holds a settled record".into());
            }
            if chain.records.range(chain.given..).any(|offset| lane.is_leased(*offset)) {
                return Err("a lease lies behind the given records of its chain".into());
            }
            if chain.skipped_from.is_some() != self.skipping.contains(key) {
                return Err("the skipping keys differ from the chains".into());
            }
            if chain.records.is_empty() && !self.starved.contains(key) {
                return Err("an empty chain awaits no rescan".into());
            }
        }
        Ok(())
    }
}
