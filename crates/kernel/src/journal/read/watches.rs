// SPDX-License-Identifier: Apache-2.0
//! One-shot watches that wake a reader when a partition has new records.
//!
//! Owns: the pending watches, and firing each exactly once.
//! Must not know: what the holder does when woken.
//!
//! A read that reaches the end sets a watch, keyed by (holder, number, partition). The partition stores the watch, so
//! an append needs no search. An index by holder removes watches on disconnect.

use super::cold::LedgerEvent;
use crate::api::effect::Effect;
use crate::journal::Journal;
use crate::log::partition::Partition;
use model::planted::{Bug, planted};
use model::{HolderId, Offset, PartitionId};
use std::collections::BTreeSet;

/// Maximum watches in a shard. Further watches fire immediately, so their holders poll.
const WATCHES_MAX: usize = 4_000_000;

/// Placeholder holder of the watches that wake polls. The watch's number is the partition's id.
pub(super) const POLLS: HolderId = HolderId(u64::MAX - 2);

/// The index of watches by holder, and the pending wakes.
#[derive(Debug, Default)]
pub(in crate::journal) struct Watches {
    by_holder: BTreeSet<(HolderId, PartitionId, u64)>,
    /// Fired since the last flush, each (holder, number) once.
    fired: BTreeSet<(HolderId, u64)>,
}

impl Watches {
    pub(in crate::journal) fn fire(&mut self, partition: PartitionId, watches: BTreeSet<(HolderId, u64)>) {
        for (holder, watch) in watches {
            self.by_holder.remove(&(holder, partition, watch));
            if planted(Bug::WakeLost) && !self.fired.is_empty() {
                continue;
            }
            self.fired.insert((holder, watch));
        }
    }
}

impl Journal {
    /// Sets the watch of a reader that has read everything before `next`.
    pub(super) fn watch(&mut self, partition: PartitionId, next: Offset, holder: HolderId, watch: u64) {
        if self.watches.by_holder.len() >= WATCHES_MAX {
            self.effects.push_back(Effect::Wake { holder, watch });
            return;
        }
        // The read could not show the newest acknowledged records, so the holder must not count as caught up.
        if self.frame_of_unsynced_acks(partition).is_some()
            && self.state.partitions.get(partition).is_some_and(|found| next >= found.high)
        {
            self.effects.push_back(Effect::Wake { holder, watch });
        }
        if let Some(found) = self.state.partitions.get_mut(partition)
            && found.watches.get_or_insert_default().insert((holder, watch))
        {
            self.watches.by_holder.insert((holder, partition, watch));
        }
    }

    /// Fires all watches of a dropped partition.
    pub(in crate::journal) fn wake_all(&mut self, partition: Partition) {
        if let Some(watches) = partition.watches {
            self.watches.fire(partition.id, *watches);
        }
    }

    pub(in crate::journal) fn flush_wakes(&mut self) {
        for (holder, watch) in std::mem::take(&mut self.watches.fired) {
            match holder {
                POLLS => self.ledger_events.push_back(LedgerEvent::Changed(PartitionId(watch))),
                _ => self.effects.push_back(Effect::Wake { holder, watch }),
            }
        }
    }

    /// Fires every watch. The holders then set their watches again, at the shard's next owner.
    pub(in crate::journal) fn wake_watchers(&mut self) {
        let watches = std::mem::take(&mut self.watches.by_holder);
        self.watches.fired.extend(watches.into_iter().map(|(holder, _, watch)| (holder, watch)));
        self.flush_wakes();
    }

    /// Removes a disconnected holder's watches.
    pub(crate) fn unwatch(&mut self, holder: HolderId) {
        self.cold.forget(holder);
        let range = (holder, PartitionId(0), 0)..=(holder, PartitionId(u64::MAX), u64::MAX);
        let gone: Vec<(HolderId, PartitionId, u64)> = self.watches.by_holder.range(range).copied().collect();
        for key in gone {
            self.watches.by_holder.remove(&key);
            let (holder, partition, watch) = key;
            if let Some(partition) = self.state.partitions.get_mut(partition)
                && let Some(watches) = &mut partition.watches
            {
                watches.remove(&(holder, watch));
                if watches.is_empty() {
                    partition.watches = None;
                }
            }
        }
    }
}
