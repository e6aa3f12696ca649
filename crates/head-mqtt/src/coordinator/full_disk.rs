// SPDX-License-Identifier: Apache-2.0
//! Sessions on a full disk: clients come and go without writing to the log, so they leave its room to consumers.
//!
//! Owns: the changes that wait in memory until the disk has room. Must not know: how much room the log has.
//!
//! | Usually | On a full disk | A crash meanwhile |
//! |---|---|---|
//! | CONNECT stores the will | the will stays in memory | loses the will |
//! | a departure stores the session's end | the time stays in memory | starts the interval anew |
//! | a will precedes its client's return | a will that needs the disk waits; the client's return drops it | |
//!
//! A late will would tell subscribers that a connected client is gone. A will's delay ends the same way.

use super::Sessions;
use super::pairs::{self, IN_USE, Key, NEVER, SHARE, SUBSCRIPTION, SessionValue, WILL};
use super::store::{PAIR_BYTES, Table};
use crate::subscription::Subscription;
use kernel::api::coordinator::LogCapacity;
use kernel::telemetry::drops::{DropReason, Dropped};
use std::collections::BTreeMap;

/// The memory of waiting wills that no disk holds. Beyond this size a will is dropped, so that sessions still fit.
const WAITING_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct FullDisk {
    capacity: LogCapacity,
    /// At most one entry for each session or will in the store.
    postponed: BTreeMap<Key, Postponed>,
    waiting_bytes: usize,
    pub drops: Vec<Dropped>,
}

/// The state of a session that its key-value pairs lack.
#[derive(Clone, Copy, Debug, Default)]
struct Postponed {
    departed_ms: u64,
    /// The last connection's expiry interval, unless the session's key-value pair has that interval.
    expiry_s: Option<u32>,
    /// The time of the session's timer.
    due_ms: u64,
    /// Set while the will is due and waits for the disk: the will's share of `waiting_bytes`.
    will_bytes: Option<usize>,
}

impl Sessions {
    pub(super) fn is_disk_full(&self) -> bool {
        self.full_disk.capacity != LogCapacity::Ample
    }

    pub(super) fn change_log_capacity(&mut self, capacity: LogCapacity) {
        self.full_disk.capacity = capacity;
        if capacity == LogCapacity::Ample {
            self.full_disk.postponed.keys().for_each(|session| self.store.wake(session.clone()));
        }
    }

    /// The time at which the session's intervals start.
    pub(super) fn departed_ms(&self, session: &Key) -> u64 {
        self.full_disk.postponed.get(session).map_or(self.now.wall_ms, |postponed| postponed.departed_ms)
    }

    /// The session's key-value pair with the postponed expiry interval.
    pub(super) fn amended(&self, session: &Key, stored: SessionValue) -> SessionValue {
        let expiry_s = self.full_disk.postponed.get(session).and_then(|postponed| postponed.expiry_s);
        match expiry_s {
            Some(expiry_s) => SessionValue { due_ms: IN_USE, expiry_s, ..stored },
            None => stored,
        }
    }

    /// Keeps a departure in memory. Returns false if the log has room for the departure.
    pub(super) fn postpone_departure(&mut self, session: &Key, expiry_s: Option<u32>) -> bool {
        self.forget_postponed(session);
        if self.is_disk_full() {
            self.postponed(session).expiry_s = expiry_s;
        }
        self.is_disk_full()
    }

    /// Sets a timer in memory, in place of the key-value pairs that would hold the session's next time.
    pub(super) fn postpone_timer(&mut self, session: &Key, due_ms: u64) {
        let earlier_ms = std::mem::replace(&mut self.postponed(session).due_ms, due_ms);
        self.store.cancel(earlier_ms, session);
        if due_ms != NEVER {
            self.store.wake_at(due_ms, session.clone());
        }
    }

    pub(super) fn is_will_waiting(&self, session: &Key) -> bool {
        self.is_disk_full() && self.full_disk.postponed.get(session).is_some_and(|known| known.will_bytes.is_some())
    }

    /// Lets a due will wait for the disk, and lets its session go on.
    pub(super) fn postpone_will(&mut self, session: &Key) {
        let key = session.sibling(WILL, &[]);
        let bytes = self.store.get(Table::Volatile, &key).map_or(0, |will| 2 * PAIR_BYTES + key.0.len() + will.len());
        if self.full_disk.waiting_bytes + bytes > WAITING_BYTES_MAX {
            self.drop_will(session);
            self.remove_will(session);
        } else {
            let before = self.postponed(session).will_bytes.replace(bytes).unwrap_or(0);
            self.full_disk.waiting_bytes = self.full_disk.waiting_bytes + bytes - before;
        }
        self.store.wake(session.clone());
    }

    /// Counts the session's will as dropped. The caller removes or replaces the will.
    pub(super) fn drop_will(&mut self, session: &Key) {
        self.count_drop(session.namespace(), 1);
        if let Some(topic) = self.will(session).map(|will| will.message.topic.into()) {
            self.full_disk.drops.push(Dropped {
                namespace: session.namespace(),
                topic,
                reason: DropReason::StorageFull,
            });
        }
    }

    pub(super) fn put_will(&mut self, session: &Key, will: Vec<u8>) {
        let (table, other) = match self.is_disk_full() {
            true => (Table::Volatile, Table::Durable),
            false => (Table::Durable, Table::Volatile),
        };
        self.remove(other, session.sibling(WILL, &[]));
        self.put(table, session.sibling(WILL, &[]), will);
        if table == Table::Volatile {
            self.postponed(session);
        }
    }

    pub(super) fn remove_will(&mut self, session: &Key) {
        let key = session.sibling(WILL, &[]);
        self.remove(self.store.table_of(&key), key);
        let waited = self.full_disk.postponed.get_mut(session).and_then(|postponed| postponed.will_bytes.take());
        self.full_disk.waiting_bytes -= waited.unwrap_or(0);
    }

    /// Stores the will of a connected client, once the disk has room again.
    pub(super) fn catch_up(&mut self, session: &Key) {
        if !self.is_disk_full() {
            self.forget_postponed(session);
            if let Some(will) = self.store.get(Table::Volatile, &session.sibling(WILL, &[])) {
                self.put_will(session, will.to_vec());
            }
        }
    }

    pub(super) fn forget_postponed(&mut self, session: &Key) {
        if let Some(Postponed { due_ms, will_bytes, .. }) = self.full_disk.postponed.remove(session) {
            self.store.cancel(due_ms, session);
            self.full_disk.waiting_bytes -= will_bytes.unwrap_or(0);
        }
    }

    /// False if a subscription needs a key-value pair, and the remaining room belongs to the consumers that exist.
    pub(super) fn has_log_capacity_for(&self, session: &Key, subscription: &Subscription) -> bool {
        if self.full_disk.capacity != LogCapacity::ForConsumers {
            return true;
        }
        let filter = subscription.filter.as_bytes();
        let key = session.sibling(SUBSCRIPTION, filter);
        let stored = self.store.get(Table::Durable, &key).and_then(|value| pairs::decode_subscription(&key, value));
        let is_stored = stored.is_some_and(|(old, _)| (old.options, old.id) == (subscription.options, subscription.id));
        let has_share = || self.store.has_members(&Key::new(SHARE, session.namespace(), filter));
        is_stored || (self.store.table_of(session) == Table::Volatile && (!subscription.is_shared() || has_share()))
    }

    fn postponed(&mut self, session: &Key) -> &mut Postponed {
        let new = Postponed { departed_ms: self.now.wall_ms, due_ms: NEVER, ..Postponed::default() };
        self.full_disk.postponed.entry(session.clone()).or_insert(new)
    }
}
