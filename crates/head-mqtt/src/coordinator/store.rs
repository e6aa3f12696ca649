// SPDX-License-Identifier: Apache-2.0
//! The coordinator's key-value pairs in memory, and the indexes that follow from the pairs.
//!
//! Owns: two ordered tables, the timers, the members of shares, and the counts.
//! Must not know: when a pair changes.
//! Invariant: only [`Store::set`] changes a table, so the live path and recovery build the same indexes.

use super::pairs::{Key, MessageValue, RETAINED, SESSION, SHARE, SUBSCRIPTION, SYSTEM};
use crate::topic;
use bytes::Bytes;
use kernel::collections::sorted_map::SortedMap;
use model::NamespaceId;
use model::partitioner::stable_hash;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Included;

/// The memory of a key-value pair beside its bytes: up to twice 48 in a [`SortedMap`], and two allocations.
pub const PAIR_BYTES: usize = 128;

/// Selects a table. Clean sessions and `$SYS` are volatile, and cost no write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Table {
    Durable,
    Volatile,
}

/// The key-value pairs of one namespace, by kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub sessions: i64,
    pub subscriptions: i64,
    pub shared_subscriptions: i64,
    pub system_subscriptions: i64,
    /// Counts the messages of clients, and none of the stats below `$SYS`.
    pub retained: i64,
    pub retained_payload_bytes: i64,
}

#[derive(Debug, Default)]
pub struct Store {
    tables: [SortedMap<Key, Box<[u8]>>; 2],
    /// The key-value pairs to look at, by wall-clock time. A timer may be early or needless, but never missing.
    timers: BTreeSet<(u64, Key)>,
    members: BTreeMap<Key, i64>,
    /// The number of filters by the hash of a first level that may name another protocol's topic.
    first_levels: BTreeMap<(NamespaceId, u64), i64>,
    counts: BTreeMap<NamespaceId, Counts>,
    bytes: usize,
    retained_bytes: usize,
}

impl Store {
    pub fn table(&self, table: Table) -> &SortedMap<Key, Box<[u8]>> {
        &self.tables[table as usize]
    }

    pub fn get(&self, table: Table, key: &Key) -> Option<&[u8]> {
        self.table(table).get(key).map(|value| &**value)
    }

    /// The table that holds a session.
    pub fn table_of(&self, session: &Key) -> Table {
        if self.get(Table::Durable, session).is_some() { Table::Durable } else { Table::Volatile }
    }

    /// A session's key-value pairs of one kind.
    pub fn of_session(&self, session: &Key, kind: u8) -> impl Iterator<Item = (&Key, &[u8])> {
        self.under(self.table_of(session), session.sibling(kind, &[]))
    }

    /// The key-value pairs whose keys begin with `prefix`.
    pub fn under(&self, table: Table, prefix: Key) -> impl Iterator<Item = (&Key, &[u8])> {
        let pairs = self.table(table).iter_from(Included(&prefix));
        pairs.take_while(move |(key, _)| key.0.starts_with(&prefix.0)).map(|(key, value)| (key, &**value))
    }

    /// The key-value pairs of both tables that have the kind and the namespace of `first`, in order from that key on.
    pub fn onward(&self, first: Key) -> impl Iterator<Item = (&Key, &[u8])> {
        let range = (first.kind(), first.namespace());
        let [mut durable, mut volatile] =
            self.tables.each_ref().map(|table| table.iter_from(Included(&first)).peekable());
        let merged = std::iter::from_fn(move || match (durable.peek(), volatile.peek()) {
            (Some((one, _)), Some((other, _))) if other < one => volatile.next(),
            _ => durable.next().or_else(|| volatile.next()),
        });
        merged.take_while(move |(key, _)| (key.kind(), key.namespace()) == range).map(|(key, value)| (key, &**value))
    }

    pub fn member_count(&self, share: &Key) -> u64 {
        self.members.get(share).map_or(0, |count| *count as u64)
    }

    pub fn has_members(&self, share: &Key) -> bool {
        self.members.contains_key(share)
    }

    /// True if a filter may have this first level. Equal hashes only cost a needless sweep.
    pub fn has_first_level(&self, namespace: NamespaceId, level: &str) -> bool {
        self.first_levels.contains_key(&(namespace, stable_hash(level.as_bytes())))
    }

    pub fn namespaces_with_first_levels(&self) -> impl Iterator<Item = NamespaceId> {
        self.first_levels.keys().map(|(namespace, _)| *namespace)
    }

    pub fn counts(&self, namespace: NamespaceId) -> Counts {
        self.counts.get(&namespace).copied().unwrap_or_default()
    }

    /// Call once a namespace has no session and no retained message left.
    pub fn forget_counts(&mut self, namespace: NamespaceId) {
        self.counts.remove(&namespace);
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn retained_bytes(&self) -> usize {
        self.retained_bytes
    }

    /// Replaces or removes a key-value pair. The store copies the bytes, because a slice would keep a
    /// whole frame in memory.
    pub fn set(&mut self, table: Table, key: &[u8], value: Option<&[u8]>) {
        let key = Key(Bytes::copy_from_slice(key));
        let due_ms = value.and_then(|value| key.due_ms(value)).filter(|_| table == Table::Durable);
        let pairs = &mut self.tables[table as usize];
        let old = match value {
            // A timer shares the bytes of the stored key. Without a timer, a clone would only add a reference count.
            Some(value) if due_ms.is_some() => pairs.insert(key.clone(), value.into()),
            Some(value) => pairs.insert(Key(Bytes::copy_from_slice(&key.0)), value.into()),
            None => pairs.remove(&key),
        };
        let weigh = |value: Option<&[u8]>| value.map_or(0, |value| PAIR_BYTES + key.0.len() + value.len());
        self.bytes = self.bytes + weigh(value) - weigh(old.as_deref());
        if key.kind() == RETAINED {
            self.retained_bytes = self.retained_bytes + weigh(value) - weigh(old.as_deref());
        }
        if key.kind() == RETAINED && table == Table::Durable {
            let payload_bytes = |value: Option<&[u8]>| {
                value.and_then(MessageValue::decode).map_or(0, |pair| pair.message.payload.len() as i64)
            };
            let counts = self.counts.entry(key.namespace()).or_default();
            counts.retained += i64::from(value.is_some()) - i64::from(old.is_some());
            counts.retained_payload_bytes += payload_bytes(value) - payload_bytes(old.as_deref());
        } else if old.is_some() != value.is_some() {
            self.count(&key, if value.is_some() { 1 } else { -1 });
        }
        if let Some(due_ms) = old.and_then(|old| key.due_ms(&old)) {
            self.timers.remove(&(due_ms, key.clone()));
        }
        if let Some(due_ms) = due_ms {
            self.wake_at(due_ms, key);
        }
    }

    /// Sets a timer that is due already.
    pub fn wake(&mut self, key: Key) {
        // A changed pair cancels the timer of its old due time, which is 0 for a key-value pair in use.
        self.wake_at(1, key);
    }

    pub fn wake_at(&mut self, due_ms: u64, key: Key) {
        self.timers.insert((due_ms, key));
    }

    pub fn cancel(&mut self, due_ms: u64, key: &Key) {
        self.timers.remove(&(due_ms, key.clone()));
    }

    pub fn next_due_ms(&self) -> Option<u64> {
        self.timers.first().map(|(due_ms, _)| *due_ms)
    }

    pub fn pop_due(&mut self, now_ms: u64) -> Option<Key> {
        self.next_due_ms().filter(|due_ms| *due_ms <= now_ms)?;
        self.timers.pop_first().map(|(_, key)| key)
    }

    fn count(&mut self, key: &Key, change: i64) {
        match key.kind() {
            SESSION => self.counts.entry(key.namespace()).or_default().sessions += change,
            SUBSCRIPTION => self.count_subscription(key.namespace(), key.filter(), change),
            _ => {}
        }
    }

    fn count_subscription(&mut self, namespace: NamespaceId, filter: &str, change: i64) {
        let shared = topic::shared(filter);
        if let Some((level, _)) = topic::foreign(shared.unwrap_or(filter)) {
            let place = (namespace, stable_hash(level.as_bytes()));
            let count = self.first_levels.entry(place).or_default();
            *count += change;
            if *count == 0 {
                self.first_levels.remove(&place);
            }
        }
        let counts = self.counts.entry(namespace).or_default();
        *(if shared.is_some() { &mut counts.shared_subscriptions } else { &mut counts.subscriptions }) += change;
        if topic::reaches_stats(shared.unwrap_or(filter)) {
            counts.system_subscriptions += change;
            if counts.system_subscriptions == change {
                self.wake(Key::new(SYSTEM, namespace, &[]));
            }
        }
        if shared.is_some() {
            let share = Key::new(SHARE, namespace, filter.as_bytes());
            let members = self.members.entry(share.clone()).or_default();
            *members += change;
            if *members == 0 {
                self.members.remove(&share);
                self.wake(share);
            }
        }
    }
}

/// The volatile key-value pairs and the timers, on their way to the shard's next owner.
pub type MovedStore = (BTreeMap<Key, Box<[u8]>>, BTreeSet<(u64, Key)>);

impl Store {
    pub fn hand_over(&self) -> MovedStore {
        let pairs = self.table(Table::Volatile).iter().map(|(key, value)| (key.clone(), value.clone()));
        (pairs.collect(), self.timers.clone())
    }

    /// The carried timers replace those of the replay, which takes every connection for lost.
    pub fn take_over(&mut self, (pairs, timers): MovedStore) {
        pairs.iter().for_each(|(key, value)| self.set(Table::Volatile, &key.0, Some(value)));
        self.timers = timers;
    }
}
