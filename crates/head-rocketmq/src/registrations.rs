// SPDX-License-Identifier: Apache-2.0
//! A connection's copy of its clients' memberships and queue locks, for the next owner of their home shard.
//!
//! The coordinator keeps both in memory only, and clients repeat both only every 20 to 30 s. A client notices no change
//! of owner, so its session repeats them at once. Otherwise another consumer could lock a queue that is still in use.
//!
//! Bound: the node's session memory. An entry that finds no memory is left to the client's own repetition.

use crate::clients::{Client, Selection};
use crate::coordinator::Verb;
use crate::tasks::Broker;
use contract::memory::Charge;
use kernel::Ctx;
use model::{NamespaceId, Now};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A client trusts a lock for this long.
const TRUSTED_MS: u64 = 30_000;
/// An entry's map node, without its texts.
const ENTRY_BYTES: usize = 256;

#[derive(Default)]
pub struct Registrations {
    clients: BTreeMap<(NamespaceId, String), Entry<Client>>,
    /// The id of the client that holds each lock, by namespace, group, and (topic, queue).
    locks: BTreeMap<LockKey, Entry<String>>,
    sweep_us: u64,
}

type LockKey = (NamespaceId, String, (String, u32));

struct Entry<T> {
    value: T,
    ctx: Arc<Ctx>,
    until_us: u64,
    _charge: Charge,
}

impl Registrations {
    pub fn joined(&mut self, broker: &Broker, mut client: Client) {
        let key = (broker.ctx.namespace, client.id.clone());
        if let Some(old) = self.clients.remove(&key) {
            client.inherit(&old.value);
        }
        let entry = self.entry(broker, client.held_bytes(), broker.settings.declared.idle_ms_max, client);
        self.clients.extend(entry.map(|entry| (key, entry)));
    }

    pub fn left(&mut self, namespace: NamespaceId, client_id: &str, groups: &Selection) {
        let key = (namespace, client_id.to_owned());
        match (self.clients.get_mut(&key), groups) {
            (Some(entry), Selection::ConsumerGroup(group)) => drop(entry.value.consumers.remove(group)),
            (Some(entry), Selection::ProducerGroup(group)) => _ = entry.value.producer_groups.remove(group),
            (None, _) | (_, Selection::All) => drop(self.clients.remove(&key)),
        }
    }

    pub fn locked(&mut self, broker: &Broker, group: &str, client_id: &str, queues: &[(String, u32)]) {
        for queue in queues {
            let bytes = group.len() + client_id.len() + queue.0.len();
            let entry = self.entry(broker, bytes, TRUSTED_MS, client_id.to_owned());
            self.locks.extend(entry.map(|entry| ((broker.ctx.namespace, group.to_owned(), queue.clone()), entry)));
        }
    }

    pub fn unlocked(&mut self, namespace: NamespaceId, group: &str, client_id: &str, queues: &[(String, u32)]) {
        for queue in queues {
            let key = (namespace, group.to_owned(), queue.clone());
            if self.locks.get(&key).is_some_and(|entry| entry.value == client_id) {
                self.locks.remove(&key);
            }
        }
    }

    /// The requests that restore every live entry, each with its sender.
    pub fn repetitions(&mut self, now: Now) -> impl Iterator<Item = (&Arc<Ctx>, Verb)> {
        self.sweep(now);
        let locks = self.locks.iter().map(|((_, group, queue), Entry { value, ctx, .. })| {
            (ctx, Verb::Lock { group: group.clone(), client_id: value.clone(), queues: vec![queue.clone()] })
        });
        locks.chain(self.clients.values().map(|entry| (&entry.ctx, Verb::Rejoin(entry.value.clone()))))
    }

    fn entry<T>(&mut self, broker: &Broker, bytes: usize, life_ms: u64, value: T) -> Option<Entry<T>> {
        if !broker.catalog().nodes().is_cluster() {
            return None;
        }
        let now = broker.now();
        if now.mono_us >= self.sweep_us {
            self.sweep(now);
        }
        let charge = broker.memory.try_charge(ENTRY_BYTES + bytes).ok()?;
        Some(Entry { value, ctx: broker.ctx.clone(), until_us: now.mono_us_after_ms(life_ms), _charge: charge })
    }

    fn sweep(&mut self, now: Now) {
        self.sweep_us = now.mono_us_after_ms(TRUSTED_MS);
        self.clients.retain(|_, entry| now.mono_us < entry.until_us);
        self.locks.retain(|_, entry| now.mono_us < entry.until_us);
    }
}
