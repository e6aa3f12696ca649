// SPDX-License-Identifier: Apache-2.0
//! Who uses queues: holders, their consumers, and credit that several of these share.
//!
//! Owns: the numbers by which ledgers know consumers, what belongs to a holder and goes with it. Must not know: records.
//!
//! A holder numbers its consumers by itself; a ledger has those of many holders. So each has a seat, with a number that is never used again.
//! Leases of a pool are counted here, because they are of several queues: as long as it is full, its members are paused.

use crate::queue::{Lease, Pool};
use crate::subscription::ConsumerId;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use model::{HolderId, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

/// A consumer.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConsumerEntry {
    pub holder: HolderId,
    /// As its holder numbers it.
    pub consumer: ConsumerId,
    pub queue: PartitionId,
    pub pool: Option<u64>,
}

/// What a holder has of queues.
#[derive(Debug, Default)]
pub(super) struct Holder {
    /// Its consumers' seats.
    pub consumers: BTreeMap<ConsumerId, ConsumerId>,
    /// It consumes from them, or has taken of them.
    pub queues: BTreeSet<PartitionId>,
    /// They go with it.
    pub owned: BTreeSet<PartitionId>,
    pools: BTreeMap<u64, Shared>,
}

/// Credit of several consumers together.
#[derive(Debug, Default)]
struct Shared {
    records_max: u32,
    leases: BTreeSet<Lease>,
    members: BTreeSet<ConsumerId>,
}

impl Shared {
    fn is_full(&self) -> bool {
        self.leases.len() >= self.records_max as usize
    }
}

/// A consumer that is to be paused from now on, or not any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pause {
    pub queue: PartitionId,
    pub consumer_entry: ConsumerId,
    pub paused: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct ConsumerTable {
    by_number: HashMap<ConsumerId, ConsumerEntry, FixedState>,
    holders: HashMap<HolderId, Holder, FixedState>,
    number: u64,
}

impl ConsumerTable {
    pub(super) fn len(&self) -> usize {
        self.by_number.len()
    }

    pub(super) fn get(&self, consumer_entry: ConsumerId) -> Option<&ConsumerEntry> {
        self.by_number.get(&consumer_entry)
    }

    /// The seat of a holder's consumer.
    pub(super) fn of(&self, holder: HolderId, consumer: ConsumerId) -> Option<ConsumerId> {
        self.holders.get(&holder)?.consumers.get(&consumer).copied()
    }

    pub(super) fn holder(&mut self, holder: HolderId) -> &mut Holder {
        self.holders.entry(holder).or_default()
    }

    /// The queue is no more, with which its holder would have gone.
    pub(super) fn disown(&mut self, holder: HolderId, queue: PartitionId) {
        if let Some(holder) = self.holders.get_mut(&holder) {
            holder.owned.remove(&queue);
        }
    }

    /// A number for a seat to be taken.
    pub(super) fn number(&mut self) -> ConsumerId {
        self.number += 1;
        ConsumerId(self.number)
    }

    pub(super) fn sit(&mut self, number: ConsumerId, consumer_entry: ConsumerEntry) {
        self.by_number.insert(number, consumer_entry);
        let holder = self.holder(consumer_entry.holder);
        holder.consumers.insert(consumer_entry.consumer, number);
        holder.queues.insert(consumer_entry.queue);
    }

    /// A consumer is gone. What it holds still counts in its pool.
    pub(super) fn leave(&mut self, number: ConsumerId) -> Option<ConsumerEntry> {
        let consumer_entry = self.by_number.remove(&number)?;
        if let Some(holder) = self.holders.get_mut(&consumer_entry.holder) {
            holder.consumers.remove(&consumer_entry.consumer);
            if let Some(pool) = consumer_entry.pool.and_then(|pool| holder.pools.get_mut(&pool)) {
                pool.members.remove(&number);
            }
        }
        Some(consumer_entry)
    }

    /// A holder is gone, and its seats with it.
    pub(super) fn gone(&mut self, holder: HolderId) -> Option<Holder> {
        let known = self.holders.remove(&holder)?;
        for consumer_entry in known.consumers.values() {
            self.by_number.remove(consumer_entry);
        }
        Some(known)
    }

    /// The pool has this credit from now on.
    pub(super) fn set_pool(&mut self, holder: HolderId, pool: Pool) -> Vec<Pause> {
        let shared = self.holder(holder).pools.entry(pool.id).or_default();
        shared.records_max = pool.records_max;
        self.pauses(holder, pool.id)
    }

    /// A consumer shares a pool from now on, with what it holds.
    pub(super) fn join(&mut self, number: ConsumerId, pool: u64, held: impl Iterator<Item = Lease>) -> Vec<Pause> {
        let Some(consumer_entry) = self.by_number.get_mut(&number) else { return Vec::new() };
        let before = consumer_entry.pool.replace(pool);
        let holder = consumer_entry.holder;
        let pools = &mut self.holders.entry(holder).or_default().pools;
        if let Some(before) = before.filter(|before| *before != pool).and_then(|before| pools.get_mut(&before)) {
            before.members.remove(&number);
        }
        let shared = pools.entry(pool).or_default();
        shared.members.insert(number);
        shared.leases.extend(held);
        self.pauses(holder, pool)
    }

    /// A record was given to a consumer. Whoever must be paused now, if its pool is full by it.
    pub(super) fn given(&mut self, number: ConsumerId, lease: Lease) -> Vec<Pause> {
        let Some(ConsumerEntry { holder, pool: Some(pool), .. }) = self.by_number.get(&number).copied() else {
            return Vec::new();
        };
        let shared = self.holder(holder).pools.entry(pool).or_default();
        shared.leases.insert(lease);
        if shared.is_full() { self.pauses(holder, pool) } else { Vec::new() }
    }

    /// Leases of a holder have ended: whoever may go on.
    pub(super) fn ended(&mut self, holder: HolderId, leases: &[Lease]) -> Vec<Pause> {
        let Some(known) = self.holders.get_mut(&holder).filter(|known| !known.pools.is_empty()) else {
            return Vec::new();
        };
        let mut freed = Vec::new();
        for (id, pool) in &mut known.pools {
            let was_full = pool.is_full();
            for lease in leases {
                pool.leases.remove(lease);
            }
            if was_full && !pool.is_full() {
                freed.push(*id);
            }
        }
        freed.into_iter().flat_map(|pool| self.pauses(holder, pool)).collect()
    }

    fn pauses(&self, holder: HolderId, pool: u64) -> Vec<Pause> {
        let Some(shared) = self.holders.get(&holder).and_then(|holder| holder.pools.get(&pool)) else {
            return Vec::new();
        };
        let paused = shared.is_full();
        let consumer_table =
            shared.members.iter().filter_map(|number| Some((*number, self.by_number.get(number)?.queue)));
        consumer_table.map(|(consumer_entry, queue)| Pause { queue, consumer_entry, paused }).collect()
    }
}
