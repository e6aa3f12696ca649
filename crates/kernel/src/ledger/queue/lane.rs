// SPDX-License-Identifier: Apache-2.0
//! A lane: the keys of one priority, and the state of each key.
//!
//! Owns: key states and their counts.
//! Must not know: consumers, other lanes, or limits.
//!
//! ```text
//!       floor                    frontier                          end
//! keys ---|--------------------------|------------------------------|
//! settled   settled, returned,         ready, unless settled
//!           leased, waiting, ...       or held back
//! ```
//! Ready keys take no memory: from the frontier on, every key without another state is ready. Below the frontier,
//! `returned` holds the requeued keys, and the keys that later keys have overtaken.
//!
//! Invariants (`invariants::ledger`):
//!   1. Every key in `floor..end` is in exactly one state. The floor itself is not settled.
//!   2. `floor <= frontier <= end`, and every lease is below the frontier.
//!   3. Leases, returned keys and the frontier are volatile; the frontier restarts at the floor. `stored.rs` lists the
//!      durable fields.

use crate::ledger::queue::consumers::ConsumerId;
use crate::ledger::queue::keys::KeySet;
use crate::ledger::queue::outcome::SettleReason;
use borsh::{BorshDeserialize, BorshSerialize};
use model::ConnectionId;
use std::collections::{BTreeMap, BTreeSet};

/// The owner of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) enum LeaseOwner {
    /// A consumer. The lease lasts until it is settled or released, even if the consumer is detached.
    Consumer(ConsumerId, ConnectionId),
    /// A connection that took the record directly.
    Taken(ConnectionId),
    /// The ledger itself, while the shard dead-letters the record.
    Leaving(SettleReason),
}

#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct Lease {
    pub(super) by: LeaseOwner,
    /// The grant number, which distinguishes leases of the same key.
    pub(super) number: u64,
    pub(super) bytes: u32,
}

/// The key states of one priority.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct PriorityLane {
    pub(super) floor: u64,
    pub(super) end: u64,
    /// Total size of the unsettled records.
    pub(super) bytes: u64,
    /// The delivery watermark: keys below it may have been delivered.
    pub(super) granted: u64,
    /// Keys below this may have been delivered before the restart.
    pub(super) granted_before: u64,
    pub(super) frontier: u64,
    /// Per-key state, which idle lanes do not allocate.
    pub(super) busy: Option<Box<KeyStates>>,
}

#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct KeyStates {
    pub(super) settled: KeySet,
    pub(super) failed: BTreeMap<u64, u32>,
    /// Due time and size of each delayed record, kept until the key is settled.
    pub(super) due: BTreeMap<u64, (u64, u32)>,
    pub(super) half: BTreeMap<u64, (u64, u32)>,
    pub(super) returned: KeySet,
    /// The part of `returned` that was overtaken, and never delivered.
    passed: KeySet,
    pub(super) leases: BTreeMap<u64, Lease>,
    /// The entries of `due` that are not due yet, sorted by time.
    pub(super) waiting: BTreeSet<(u64, u64)>,
    /// Total size of the records that are neither settled nor ready.
    pub(super) held_bytes: u64,
}

impl PriorityLane {
    pub(super) fn busy(&mut self) -> &mut KeyStates {
        self.busy.get_or_insert_default()
    }

    /// Number of unsettled keys.
    pub(super) fn unsettled(&self) -> u64 {
        self.end - self.floor - self.busy.as_ref().map_or(0, |busy| busy.settled.len())
    }

    pub(super) fn leased(&self) -> u64 {
        self.busy.as_ref().map_or(0, |busy| busy.leases.len() as u64)
    }

    pub(super) fn ready(&self) -> u64 {
        let held = self.busy.as_ref().map_or(0, |busy| busy.held_count());
        self.unsettled() - held
    }

    pub(super) fn ready_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.busy.as_ref().map_or(0, |busy| busy.held_bytes))
    }

    /// True if a ready key may have been delivered before, also before a restart.
    pub(super) fn was_given(&self, key: u64) -> bool {
        let is_passed = || self.busy.as_ref().is_some_and(|busy| busy.passed.contains(key));
        (key < self.frontier && !is_passed()) || key < self.granted_before
    }

    pub(super) fn is_ready(&self, key: u64) -> bool {
        self.ready_from(key) == Some(key)
    }

    pub(super) fn is_leased(&self, key: u64) -> bool {
        self.busy.as_ref().is_some_and(|busy| busy.leases.contains_key(&key))
    }

    /// The lowest unsettled key at or after `from`.
    pub(super) fn unsettled_from(&self, from: u64) -> Option<u64> {
        let from = from.max(self.floor);
        Some(self.busy.as_ref().map_or(from, |busy| busy.settled.next_out(from))).filter(|key| *key < self.end)
    }

    /// Moves the frontier past the ready keys below `key`, which stay ready.
    /// [`PriorityLane::take`] may then take `key`.
    pub(super) fn pass_before(&mut self, key: u64) {
        while self.frontier < key
            && let Some(ready) = self.ready_from(self.frontier).filter(|ready| *ready < key)
        {
            self.frontier = ready + 1;
            let busy = self.busy();
            busy.returned.insert(ready, ready + 1);
            busy.passed.insert(ready, ready + 1);
        }
    }

    /// The lowest ready key. Requeued keys come first, because they are below the frontier.
    pub(super) fn head(&self) -> Option<u64> {
        self.ready_from(0)
    }

    /// The lowest ready key at or after `from`.
    #[inline]
    pub(super) fn ready_from(&self, from: u64) -> Option<u64> {
        if let Some(key) = self.busy.as_ref().and_then(|busy| busy.returned.next_in(from)) {
            return Some(key);
        }
        let from = from.max(self.frontier);
        let key = match &self.busy {
            Some(busy) => busy.next_unheld(from),
            None => from,
        };
        (key < self.end).then_some(key)
    }

    /// The ready keys as ranges.
    pub(super) fn ready_ranges(&self) -> Vec<(u64, u64)> {
        let Some(busy) = &self.busy else {
            return if self.frontier < self.end { vec![(self.frontier, self.end)] } else { Vec::new() };
        };
        let mut ranges: Vec<(u64, u64)> = busy.returned.ranges().collect();
        let mut held: Vec<(u64, u64)> = busy.held().map(|key| (key, key + 1)).collect();
        held.extend(busy.settled.ranges());
        held.retain(|(_, end)| *end > self.frontier);
        held.sort_unstable();
        let mut from = self.frontier;
        for (first, end) in held {
            if first > from {
                ranges.push((from, first.min(self.end)));
            }
            from = from.max(end);
        }
        if from < self.end {
            ranges.push((from, self.end));
        }
        ranges
    }

    /// Removes a key from the ready state. The caller assigns its new state.
    pub(super) fn take(&mut self, key: u64) {
        if key >= self.frontier {
            self.frontier = key + 1;
        } else if let Some(busy) = &mut self.busy {
            busy.unreturn(key, key + 1);
        }
    }

    /// Makes a key ready after it has left its other state.
    pub(super) fn give_back(&mut self, key: u64) {
        if key < self.frontier {
            self.busy().returned.insert(key, key + 1);
        }
    }

    /// Makes all due keys ready.
    pub(super) fn come_due(&mut self, now_ms: u64) {
        while let Some(busy) = &mut self.busy
            && let Some((due_ms, key)) = busy.waiting.first().copied()
            && due_ms <= now_ms
        {
            busy.waiting.pop_first();
            busy.held_bytes -= busy.due.get(&key).map_or(0, |(_, bytes)| u64::from(*bytes));
            self.give_back(key);
        }
    }

    pub(super) fn append(&mut self, first: u64, count: u32, bytes: u64) {
        let first = first.max(self.end);
        if self.floor == self.end {
            // The lane is empty, so skip the gap by moving the floor.
            self.floor = first;
            self.frontier = first;
        } else if first > self.end {
            let end = self.end;
            self.busy().settled.insert(end, first);
        }
        self.end = first.saturating_add(u64::from(count));
        self.bytes += bytes;
    }

    /// Settles a range and passes each ended lease to `ended`.
    pub(super) fn settle(&mut self, first: u64, end: u64, ended: &mut dyn FnMut(&Lease)) {
        let first = first.max(self.floor);
        let end = end.min(self.end);
        if first >= end {
            return;
        }
        if first == self.floor && self.busy.as_ref().is_none_or(|busy| busy.is_idle()) {
            self.floor = end;
            self.frontier = self.frontier.max(end);
            return;
        }
        let floor = self.floor;
        let whole_end = self.end;
        let busy = self.busy();
        for (_, lease) in take_range(&mut busy.leases, first, end) {
            busy.held_bytes -= u64::from(lease.bytes);
            ended(&lease);
        }
        for (key, (due_ms, bytes)) in take_range(&mut busy.due, first, end) {
            if busy.waiting.remove(&(due_ms, key)) {
                busy.held_bytes -= u64::from(bytes);
            }
        }
        busy.held_bytes -= take_range(&mut busy.half, first, end).map(|(_, (_, bytes))| u64::from(bytes)).sum::<u64>();
        take_range(&mut busy.failed, first, end).for_each(drop);
        busy.unreturn(first, end);
        if first == floor {
            // The floor also skips keys that were settled earlier.
            let floor = busy.settled.next_out(end).min(whole_end);
            busy.settled.remove(0, floor);
            self.floor = floor;
            debug_assert!(self.floor >= end, "the floor moves past all keys that have just been settled");
            self.frontier = self.frontier.max(floor);
        } else {
            busy.settled.insert(first, end);
        }
    }

    /// Frees the per-key state if it is empty.
    pub(super) fn shrink_if_idle(&mut self) {
        if self.busy.as_ref().is_some_and(|busy| busy.is_idle()) {
            self.busy = None;
        }
    }

    pub(super) fn count_failure(&mut self, key: u64) {
        let is_settled = self.busy.as_ref().is_some_and(|busy| busy.settled.contains(key));
        if key >= self.floor && key < self.end && !is_settled {
            *self.busy().failed.entry(key).or_insert(0) += 1;
        }
    }

    /// Clears a key's current state before it is held back. Returns false if the key is settled or unknown.
    fn hold(&mut self, key: u64, bytes: u32, ended: &mut dyn FnMut(&Lease)) -> bool {
        let is_settled = self.busy.as_ref().is_some_and(|busy| busy.settled.contains(key));
        if key < self.floor || key >= self.end || is_settled {
            return false;
        }
        let busy = self.busy();
        match busy.leases.remove(&key) {
            Some(lease) => {
                busy.held_bytes -= u64::from(lease.bytes);
                ended(&lease);
            }
            None => busy.unreturn(key, key + 1),
        }
        // Advance the frontier, so that `head` need not scan past waiting keys.
        let is_next = key == self.frontier;
        self.frontier += u64::from(is_next);
        let busy = self.busy();
        if let Some((due_ms, known)) = busy.due.remove(&key)
            && busy.waiting.remove(&(due_ms, key))
        {
            busy.held_bytes -= u64::from(known);
        }
        busy.held_bytes -= busy.half.remove(&key).map_or(0, |(_, bytes)| u64::from(bytes));
        busy.held_bytes += u64::from(bytes);
        true
    }

    /// Advances the frontier past held-back keys, which later come back through `returned`.
    pub(super) fn pass_held(&mut self) {
        if let Some(busy) = &self.busy {
            self.frontier = busy.next_unheld(self.frontier).min(self.end);
        }
    }

    pub(super) fn later(&mut self, key: u64, bytes: u32, due_ms: u64, ended: &mut dyn FnMut(&Lease)) {
        if self.hold(key, bytes, ended) {
            let busy = self.busy();
            busy.due.insert(key, (due_ms, bytes));
            busy.waiting.insert((due_ms, key));
        }
    }

    pub(super) fn is_half(&mut self, key: u64, bytes: u32, tag: u64, ended: &mut dyn FnMut(&Lease)) {
        if self.hold(key, bytes, ended) {
            self.busy().half.insert(key, (tag, bytes));
        }
    }
}

impl PriorityLane {
    /// Checks the invariants.
    pub(super) fn check_invariants(&self) -> Result<(), &'static str> {
        if self.floor > self.frontier || self.frontier > self.end {
            return Err("floor, frontier and end do not ascend");
        }
        let Some(busy) = &self.busy else { return Ok(()) };
        if busy.settled.contains(self.floor) {
            return Err("the floor is settled");
        }
        // Every key is in exactly one state if the counts add up and no key is in two states.
        let mut held: Vec<u64> = busy.held().collect();
        held.sort_unstable();
        if held.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err("a record is in two states");
        }
        let is_elsewhere = |key: &u64| busy.settled.contains(*key) || busy.returned.contains(*key);
        if held.iter().any(is_elsewhere) || busy.returned.ranges().any(|(first, _)| busy.settled.contains(first)) {
            return Err("a record is in two states");
        }
        let inside = |(first, end): (u64, u64)| first >= self.floor && end <= self.end;
        if !busy.settled.ranges().all(inside) || !held.iter().all(|key| inside((*key, *key + 1))) {
            return Err("a key outside the lane has a state");
        }
        if busy.returned.ranges().any(|(_, end)| end > self.frontier)
            || busy.leases.keys().any(|key| *key >= self.frontier)
        {
            return Err("a record beyond the frontier was delivered");
        }
        let ready: u64 = self.ready_ranges().iter().map(|(first, end)| end - first).sum();
        if ready != self.ready() {
            return Err("the ready count is wrong");
        }
        if self.unsettled() != ready + held.len() as u64 {
            return Err("a record is in no state");
        }
        let leased: u64 = busy.leases.values().map(|lease| u64::from(lease.bytes)).sum();
        let waiting = busy.waiting.iter().filter_map(|(_, key)| busy.due.get(key)).map(|(_, bytes)| u64::from(*bytes));
        let half = busy.half.values().map(|(_, bytes)| u64::from(*bytes));
        if leased + waiting.chain(half).sum::<u64>() != busy.held_bytes {
            return Err("the held byte count is wrong");
        }
        if busy.failed.keys().chain(busy.due.keys()).any(|key| busy.settled.contains(*key) || *key < self.floor) {
            return Err("a settled record still has state");
        }
        Ok(())
    }
}

impl KeyStates {
    #[inline]
    fn unreturn(&mut self, first: u64, end: u64) {
        if !self.returned.is_empty() {
            self.returned.remove(first, end);
            self.passed.remove(first, end);
        }
    }

    pub(super) fn held_count(&self) -> u64 {
        (self.leases.len() + self.waiting.len() + self.half.len()) as u64
    }

    /// The keys that are neither settled nor ready, in no particular order.
    pub(super) fn held(&self) -> impl Iterator<Item = u64> {
        let waiting = self.waiting.iter().map(|(_, key)| key);
        self.leases.keys().chain(waiting).chain(self.half.keys()).copied()
    }

    pub(super) fn is_held(&self, key: u64) -> bool {
        // Leases need no check: they are below the frontier, and callers start at the frontier.
        self.half.contains_key(&key)
            || self.due.get(&key).is_some_and(|(due_ms, _)| self.waiting.contains(&(*due_ms, key)))
    }

    /// The first key at or after `from` that is neither settled nor held back. May be beyond the end.
    fn next_unheld(&self, from: u64) -> u64 {
        let mut key = self.settled.next_out(from);
        while self.is_held(key) {
            key = self.settled.next_out(key + 1);
        }
        key
    }

    pub(super) fn is_idle(&self) -> bool {
        self.settled.is_empty()
            && self.failed.is_empty()
            && self.due.is_empty()
            && self.half.is_empty()
            && self.returned.is_empty()
            && self.leases.is_empty()
    }
}

/// Drains a key range from a map; usually zero or one entries.
fn take_range<T>(map: &mut BTreeMap<u64, T>, first: u64, end: u64) -> impl Iterator<Item = (u64, T)> {
    std::iter::from_fn(move || {
        let key = *map.range(first..end).next()?.0;
        map.remove_entry(&key)
    })
}
