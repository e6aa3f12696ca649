// SPDX-License-Identifier: Apache-2.0
//! Tracks the connections that use queues, their consumers, and shared prefetch pools.
//!
//! Owns: shard-wide consumer numbers, and everything that must be cleaned up when a connection disconnects.
//! Must not know: records.
//!
//! Each connection chooses its own consumer ids, but a ledger serves many connections. Every consumer therefore gets a
//! shard-wide number that is never reused. Pools span queues, so their leases are counted here. The members of a full
//! pool are paused.

use crate::api::queue::{Lease, Pool};
use crate::collections::small_map::SmallMap;
use crate::ledger::queue::{ConsumerId, SharedCredit};
use borsh::{BorshDeserialize, BorshSerialize};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use model::{ConnectionId, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

/// A consumer.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(in crate::shard::queues) struct ConsumerEntry {
    pub connection: ConnectionId,
    /// The connection's own id for the consumer.
    pub consumer: ConsumerId,
    pub queue: PartitionId,
    pub pool: Option<u64>,
}

/// One connection's consumers, queues and pools.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(in crate::shard::queues) struct ConnectionConsumers {
    /// Maps the connection's consumer ids to shard-wide numbers.
    pub consumers: SmallMap<ConsumerId, ConsumerId>,
    /// Queues that the connection has consumed or taken from.
    pub queues: SmallMap<PartitionId, ()>,
    /// Exclusive queues, deleted when the connection disconnects.
    pub owned: SmallMap<PartitionId, ()>,
    pools: BTreeMap<u64, CreditPool>,
}

/// A prefetch limit that several consumers share.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
struct CreditPool {
    records_max: u32,
    leases: BTreeSet<Lease>,
    /// Maps each member to the value of `deliveries` after the member's latest delivery.
    members: BTreeMap<ConsumerId, u64>,
    deliveries: u64,
}

impl CreditPool {
    fn is_full(&self) -> bool {
        self.leases.len() >= self.records_max as usize
    }
}

/// An instruction to pause or resume a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard::queues) struct Pause {
    pub queue: PartitionId,
    pub consumer_id: ConsumerId,
    pub paused: bool,
}

/// All consumers of a shard, by number and by connection.
#[derive(Debug, Default)]
pub(in crate::shard::queues) struct ConsumerTable {
    by_number: HashMap<ConsumerId, ConsumerEntry, FixedState>,
    connections: HashMap<ConnectionId, ConnectionConsumers, FixedState>,
    number: u64,
}

impl ConsumerTable {
    pub(in crate::shard::queues) fn len(&self) -> usize {
        self.by_number.len()
    }

    pub(in crate::shard::queues) fn get(&self, consumer_id: ConsumerId) -> Option<&ConsumerEntry> {
        self.by_number.get(&consumer_id)
    }

    /// The shard-wide number of a connection's consumer.
    pub(in crate::shard::queues) fn of(&self, connection: ConnectionId, consumer: ConsumerId) -> Option<ConsumerId> {
        self.connections.get(&connection)?.consumers.get(&consumer).copied()
    }

    pub(in crate::shard::queues) fn connection(&mut self, connection: ConnectionId) -> &mut ConnectionConsumers {
        self.connections.entry(connection).or_default()
    }

    /// Forgets an exclusive queue that has been deleted.
    pub(in crate::shard::queues) fn disown(&mut self, connection: ConnectionId, queue: PartitionId) {
        if let Some(connection) = self.connections.get_mut(&connection) {
            connection.owned.remove(&queue);
        }
    }

    /// Allocates a consumer number.
    pub(super) fn number(&mut self) -> ConsumerId {
        self.number += 1;
        ConsumerId(self.number)
    }

    pub(in crate::shard::queues) fn insert(&mut self, number: ConsumerId, consumer_entry: ConsumerEntry) {
        self.by_number.insert(number, consumer_entry);
        let connection = self.connection(consumer_entry.connection);
        connection.consumers.insert(consumer_entry.consumer, number);
        connection.queues.insert(consumer_entry.queue, ());
    }

    /// Removes a consumer. Its leases still count against its pool.
    pub(in crate::shard::queues) fn leave(&mut self, number: ConsumerId) -> Option<ConsumerEntry> {
        let consumer_entry = self.by_number.remove(&number)?;
        if let Some(connection) = self.connections.get_mut(&consumer_entry.connection) {
            connection.consumers.remove(&consumer_entry.consumer);
            if let Some(pool) = consumer_entry.pool.and_then(|pool| connection.pools.get_mut(&pool)) {
                pool.members.remove(&number);
            }
        }
        Some(consumer_entry)
    }

    /// Removes a connection and all its consumers.
    pub(super) fn gone(&mut self, connection: ConnectionId) -> Option<ConnectionConsumers> {
        let known = self.connections.remove(&connection)?;
        for consumer_id in known.consumers.values() {
            self.by_number.remove(consumer_id);
        }
        Some(known)
    }

    /// Sets a pool's limit and returns the pause state of its members.
    pub(super) fn set_pool(&mut self, connection: ConnectionId, pool: Pool) -> Vec<Pause> {
        let shared = self.connection(connection).pools.entry(pool.id).or_default();
        shared.records_max = pool.records_max;
        self.pauses(connection, pool.id)
    }

    /// Moves a consumer and its leases into a pool.
    pub(super) fn join(&mut self, number: ConsumerId, pool: u64, held: impl Iterator<Item = Lease>) -> Vec<Pause> {
        let Some(consumer_entry) = self.by_number.get_mut(&number) else { return Vec::new() };
        let before = consumer_entry.pool.replace(pool);
        let connection = consumer_entry.connection;
        let pools = &mut self.connections.entry(connection).or_default().pools;
        if let Some(before) = before.filter(|before| *before != pool).and_then(|before| pools.get_mut(&before)) {
            before.members.remove(&number);
        }
        let shared = pools.entry(pool).or_default();
        shared.members.entry(number).or_default();
        shared.leases.extend(held);
        self.pauses(connection, pool)
    }

    /// The state of a consumer's pool.
    pub(super) fn shared_credit(&self, number: ConsumerId) -> Option<SharedCredit> {
        let ConsumerEntry { connection, pool, .. } = self.by_number.get(&number)?;
        let pool = self.connections.get(connection)?.pools.get(&(*pool)?)?;
        Some(SharedCredit { leases: pool.leases.len() as u32, leases_max: pool.records_max })
    }

    /// Counts a new lease. Returns the consumers to pause if the lease fills the pool.
    pub(super) fn given(&mut self, number: ConsumerId, lease: Lease) -> Vec<Pause> {
        let Some(ConsumerEntry { connection, pool: Some(pool), .. }) = self.by_number.get(&number).copied() else {
            return Vec::new();
        };
        let shared = self.connection(connection).pools.entry(pool).or_default();
        shared.leases.insert(lease);
        shared.deliveries += 1;
        shared.members.insert(number, shared.deliveries);
        if shared.is_full() { self.pauses(connection, pool) } else { Vec::new() }
    }

    /// Removes ended leases and returns the consumers to resume.
    pub(super) fn ended(&mut self, connection: ConnectionId, leases: &[Lease]) -> Vec<Pause> {
        let Some(known) = self.connections.get_mut(&connection).filter(|known| !known.pools.is_empty()) else {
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
        freed.into_iter().flat_map(|pool| self.pauses(connection, pool)).collect()
    }

    /// The pause state of a pool's members, least recently served first. Resuming in this order rotates the credit.
    pub(super) fn pauses(&self, connection: ConnectionId, pool: u64) -> Vec<Pause> {
        let Some(shared) = self.connections.get(&connection).and_then(|connection| connection.pools.get(&pool)) else {
            return Vec::new();
        };
        let paused = shared.is_full();
        let mut members: Vec<(u64, ConsumerId)> =
            shared.members.iter().map(|(number, last)| (*last, *number)).collect();
        members.sort_unstable();
        let members = members.into_iter().filter_map(|(_, number)| Some((number, self.by_number.get(&number)?.queue)));
        members.map(|(consumer_id, queue)| Pause { queue, consumer_id, paused }).collect()
    }
}

/// A [`ConsumerTable`] on its way to the next owner.
#[derive(BorshSerialize, BorshDeserialize)]
pub(in crate::shard::queues) struct MovedConsumers {
    by_number: BTreeMap<ConsumerId, ConsumerEntry>,
    connections: BTreeMap<ConnectionId, ConnectionConsumers>,
    number: u64,
}

impl ConsumerTable {
    pub(in crate::shard::queues) fn hand_over(&self) -> MovedConsumers {
        let ConsumerTable { by_number, connections, number } = self;
        let by_number = by_number.clone().into_iter().collect();
        let connections = connections.clone().into_iter().collect();
        MovedConsumers { by_number, connections, number: *number }
    }

    pub(in crate::shard::queues) fn take_over(
        MovedConsumers { by_number, connections, number }: MovedConsumers,
    ) -> ConsumerTable {
        ConsumerTable {
            by_number: by_number.into_iter().collect(),
            connections: connections.into_iter().collect(),
            number,
        }
    }
}
