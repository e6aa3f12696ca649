// SPDX-License-Identifier: Apache-2.0
//! The unsettled records that a group has examined, indexed by deadline, key and attempt.
//!
//! Owns: which entries are ready. Must not know: records, receipts or logging.
//!
//! An entry is *held* while its lease or delay runs. The entries of one key form a *chain*.
//!
//! Invariant: `ready` has every unheld entry without a key, and the first entry of every chain without a held entry.

use model::planted::{Bug, planted};
use std::collections::{BTreeMap, BTreeSet};

/// The key of an entry that waits for no other entry.
pub(super) const UNORDERED: u64 = 0;

/// The durable state of one unsettled record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The hash that orders the record, or 0.
    pub key: u64,
    /// Size of the record's value.
    pub bytes: u32,
    pub deliveries: u32,
    /// The stamp of the latest lease; 0 before the first lease and after a release.
    pub stamp: u64,
    /// The end of the latest lease or delay, or 0.
    pub until_ms: u64,
    /// The hash of the latest lease's attempt id or of its connection, or 0.
    pub attempt: u64,
    /// The time of the first counted delivery, or 0. Only a queue's ledger keeps this time.
    pub first_ms: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Chain {
    len: usize,
    held: usize,
}

#[derive(Debug, Default)]
pub(super) struct Entries {
    by_offset: BTreeMap<u64, Entry>,
    /// Deadline and offset of each held entry.
    held: BTreeSet<(u64, u64)>,
    /// The held entries that are leased, and not merely delayed.
    leased_count: usize,
    /// Attempt and offset of each held entry that has an attempt.
    attempts: BTreeSet<(u64, u64)>,
    by_key: BTreeSet<(u64, u64)>,
    chains: BTreeMap<u64, Chain>,
    ready: BTreeSet<u64>,
}

impl Entries {
    pub(super) fn all(&self) -> &BTreeMap<u64, Entry> {
        &self.by_offset
    }

    pub(super) fn get(&self, offset: u64) -> Option<Entry> {
        self.by_offset.get(&offset).copied()
    }

    pub(super) fn first_ready(&self) -> Option<u64> {
        self.ready.first().copied()
    }

    pub(super) fn held_count(&self) -> usize {
        self.held.len()
    }

    pub(super) fn leased_count(&self) -> usize {
        self.leased_count
    }

    /// Like `leased_count` after an `expire`.
    pub(super) fn leased_count_at(&self, now_ms: u64) -> usize {
        let due = self.held.range(..=(now_ms, u64::MAX)).filter_map(|(_, offset)| self.get(*offset));
        self.leased_count - due.filter(|entry| entry.stamp != 0).count()
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        self.held.first().map(|(until_ms, _)| *until_ms)
    }

    /// The offsets of a key's chain, starting at `from`.
    pub(super) fn chain(&self, key: u64, from: u64) -> impl DoubleEndedIterator<Item = u64> {
        self.by_key.range((key, from)..=(key, u64::MAX)).map(|(_, offset)| *offset)
    }

    pub(super) fn chain_len(&self, key: u64) -> usize {
        self.chains.get(&key).map_or(0, |chain| chain.len)
    }

    pub(super) fn of_attempt(&self, attempt: u64) -> impl Iterator<Item = u64> {
        self.attempts.range((attempt, 0)..=(attempt, u64::MAX)).map(|(_, offset)| *offset)
    }

    /// Stores or removes an entry. An entry with a deadline stays held until `expire` passes that deadline.
    pub(super) fn set(&mut self, offset: u64, entry: Option<Entry>) {
        self.remove(offset);
        match entry {
            Some(entry) => self.insert(offset, entry, entry.until_ms > 0),
            // Empty trees keep their root nodes, which would cost each idle ledger a kilobyte.
            None if self.by_offset.is_empty() => *self = Entries::default(),
            None => {}
        }
    }

    /// Ends the leases and delays that are due.
    pub(super) fn expire(&mut self, now_ms: u64) {
        while let Some((until_ms, offset)) = self.held.first().copied()
            && until_ms <= now_ms
            && let Some(entry) = self.remove(offset)
        {
            self.insert(offset, entry, false);
        }
    }

    fn insert(&mut self, offset: u64, entry: Entry, is_held: bool) {
        debug_assert!(!self.by_offset.contains_key(&offset), "an entry leaves all indexes before it is replaced");
        self.by_offset.insert(offset, entry);
        if is_held {
            self.held.insert((entry.until_ms, offset));
            self.leased_count += usize::from(entry.stamp != 0);
            self.attempts.extend((entry.attempt != 0).then_some((entry.attempt, offset)));
        }
        if entry.key == UNORDERED || planted(Bug::KeyOrderIgnored) {
            return self.ready.extend((!is_held).then_some(offset));
        }
        let first = self.chain(entry.key, 0).next();
        if let Some(first) = first {
            self.ready.remove(&first);
        }
        self.by_key.insert((entry.key, offset));
        let chain = self.chains.entry(entry.key).or_default();
        chain.len += 1;
        chain.held += usize::from(is_held);
        if chain.held == 0 {
            self.ready.insert(first.map_or(offset, |first| first.min(offset)));
        }
    }

    fn remove(&mut self, offset: u64) -> Option<Entry> {
        let entry = self.by_offset.remove(&offset)?;
        let was_held = self.held.remove(&(entry.until_ms, offset));
        if was_held {
            debug_assert!(!self.ready.contains(&offset), "a leased or delayed record is never ready");
            self.leased_count -= usize::from(entry.stamp != 0);
            self.attempts.remove(&(entry.attempt, offset));
        } else {
            self.ready.remove(&offset);
        }
        if let Some(chain) = self.chains.get_mut(&entry.key) {
            self.by_key.remove(&(entry.key, offset));
            chain.len -= 1;
            chain.held -= usize::from(was_held);
            if chain.len == 0 {
                debug_assert_eq!(chain.held, 0, "a key without records has no lease and no delay");
                self.chains.remove(&entry.key);
            } else if chain.held == 0 {
                let first = self.chain(entry.key, 0).next();
                self.ready.extend(first);
            }
        }
        debug_assert!(self.leased_count <= self.held.len(), "every lease has a deadline");
        Some(entry)
    }
}
