// SPDX-License-Identifier: Apache-2.0
//! A namespace whose primary is another site. Its key-value pairs follow that site, and its timers do nothing.
//!
//! Invariant: a rest and a waking together equal a crash and a start. Clean sessions end, and wills are sent.

use super::Sessions;
use super::pairs::{Key, PRESENCE, SESSION, SWEEP, SYSTEM, WILL};
use super::store::Table;
use model::NamespaceId;

impl Sessions {
    pub(super) fn rest(&mut self, namespace: NamespaceId) {
        self.suspended.insert(namespace);
        self.send_away(namespace);
        self.events.forget(namespace);
        for (key, _) in self.timed_pairs(Table::Durable, namespace) {
            if matches!(key.kind(), SESSION | WILL) {
                self.forget_postponed(&key.sibling(SESSION, &[]));
            }
        }
        for (key, _) in self.timed_pairs(Table::Volatile, namespace) {
            if key.kind() == SESSION {
                self.delete_queue(namespace, key.queue());
                self.forget_postponed(&key);
            }
            self.remove(Table::Volatile, key);
        }
    }

    pub(super) fn wake_up(&mut self, namespace: NamespaceId) {
        self.suspended.remove(&namespace);
        for (key, due_ms) in self.timed_pairs(Table::Durable, namespace) {
            if let Some(due_ms) = due_ms {
                self.store.wake_at(due_ms, key);
            }
        }
        [SWEEP, SYSTEM].into_iter().for_each(|kind| self.store.wake(Key::new(kind, namespace, &[])));
    }

    /// The keys of all key-value pairs of a namespace in one table, each with its due time.
    fn timed_pairs(&self, table: Table, namespace: NamespaceId) -> Vec<(Key, Option<u64>)> {
        let pairs = (SESSION..=PRESENCE).flat_map(|kind| self.store.under(table, Key::new(kind, namespace, &[])));
        pairs.map(|(key, value)| (key.clone(), key.due_ms(value))).collect()
    }
}
