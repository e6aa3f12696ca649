// SPDX-License-Identifier: Apache-2.0
//! One-shot watches that wake a reader when a partition has new records.
//!
//! Owns: the pending watches, and firing each exactly once.
//! Must not know: what the connection does when woken.
//!
//! A read that reaches the end sets a watch, keyed by (connection, number, partition). The partition stores the watch,
//! so an append needs no search. An index by connection removes watches on disconnect.

use super::cold::LedgerEvent;
use crate::api::effect::Effect;
use crate::journal::Journal;
use crate::log::partition::Partition;
use model::planted::{Bug, planted};
use model::{ConnectionId, Offset, PartitionId};
use std::collections::BTreeSet;

/// Maximum watches in a shard. Further watches fire immediately, so their connections poll.
const WATCHES_MAX: usize = 4_000_000;

/// Placeholder connection of the watches that wake polls. The watch's number is the partition's id.
pub(super) const POLLS: ConnectionId = ConnectionId(u64::MAX - 2);

/// The index of watches by connection, and the pending wakes.
#[derive(Debug, Default)]
pub(in crate::journal) struct Watches {
    by_connection: BTreeSet<(ConnectionId, PartitionId, u64)>,
    /// Fired since the last flush, each (connection, number) once.
    fired: BTreeSet<(ConnectionId, u64)>,
    /// The shard is moving to another node, and will see no further append.
    is_closed: bool,
}

impl Watches {
    pub(in crate::journal) fn fire(&mut self, partition: PartitionId, watches: BTreeSet<(ConnectionId, u64)>) {
        for (connection, watch) in watches {
            self.by_connection.remove(&(connection, partition, watch));
            if planted(Bug::WakeLost) && !self.fired.is_empty() {
                continue;
            }
            self.fired.insert((connection, watch));
        }
    }
}

impl Journal {
    /// Sets the watch of a reader that has read everything before `next`.
    pub(super) fn watch(&mut self, partition: PartitionId, next: Offset, connection: ConnectionId, watch: u64) {
        if self.watches.is_closed || self.watches.by_connection.len() >= WATCHES_MAX {
            self.effects.push_back(Effect::Wake { connection, watch });
            return;
        }
        // Some records were acknowledged before their sync and are not readable yet. Wake the connection at once, so
        // that it reads again instead of assuming that it has caught up.
        if self.frame_of_unsynced_acks(partition).is_some()
            && self.state.partitions.get(partition).is_some_and(|found| next >= found.high)
        {
            self.effects.push_back(Effect::Wake { connection, watch });
        }
        if let Some(found) = self.state.partitions.get_mut(partition)
            && found.watches.get_or_insert_default().insert((connection, watch))
        {
            self.watches.by_connection.insert((connection, partition, watch));
        }
    }

    /// Fires all watches of a dropped partition.
    pub(in crate::journal) fn wake_all(&mut self, partition: Partition) {
        if let Some(watches) = partition.watches {
            self.watches.fire(partition.id, *watches);
        }
    }

    pub(in crate::journal) fn flush_wakes(&mut self) {
        for (connection, watch) in std::mem::take(&mut self.watches.fired) {
            match connection {
                POLLS => self.ledger_events.push_back(LedgerEvent::Changed(PartitionId(watch))),
                _ => self.effects.push_back(Effect::Wake { connection, watch }),
            }
        }
    }

    /// Fires every watch. The connections then set their watches again, at the shard's next owner.
    ///
    /// Later watches fire at once. A read of a segment may still be under way, and the next owner would never learn of
    /// its watch: the reader would stay connected, and wait for ever.
    pub(in crate::journal) fn close_watches(&mut self) {
        self.watches.is_closed = true;
        let watches = std::mem::take(&mut self.watches.by_connection);
        self.watches.fired.extend(watches.into_iter().map(|(connection, _, watch)| (connection, watch)));
        self.flush_wakes();
    }

    /// Removes a disconnected connection's watches.
    pub(crate) fn unwatch(&mut self, connection: ConnectionId) {
        self.cold.forget(connection);
        let range = (connection, PartitionId(0), 0)..=(connection, PartitionId(u64::MAX), u64::MAX);
        let gone: Vec<(ConnectionId, PartitionId, u64)> = self.watches.by_connection.range(range).copied().collect();
        for key in gone {
            self.watches.by_connection.remove(&key);
            let (connection, partition, watch) = key;
            if let Some(partition) = self.state.partitions.get_mut(partition)
                && let Some(watches) = &mut partition.watches
            {
                watches.remove(&(connection, watch));
                if watches.is_empty() {
                    partition.watches = None;
                }
            }
        }
    }
}
