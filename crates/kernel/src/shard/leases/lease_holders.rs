// SPDX-License-Identifier: Apache-2.0
//! Releases the leases that end with their holder.
//!
//! Owns: the partitions on which each holder may have such leases. Must not know: polls or receipts.
//!
//! Such a lease carries its holder's mark in place of an attempt id, so the ledger's index of attempts finds the lease.
//! A restart forgets the holders, and their leases run out.
//!
//! Bound: a holder's set loses its deleted partitions whenever the set has doubled.

use super::LeaseOps;
use crate::api::lease::Acquired;
use model::partitioner::stable_hash;
use model::planted::{Bug, planted};
use model::{HolderId, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) type Holders = BTreeMap<HolderId, BTreeSet<PartitionId>>;

/// Never 0, which means no attempt.
pub(super) fn mark(holder: HolderId) -> u64 {
    stable_hash(&holder.0.to_be_bytes()).max(1)
}

impl LeaseOps<'_> {
    pub(super) fn note_holder(&mut self, holder: HolderId, acquired: &Acquired) {
        let records = acquired.records.iter().map(|leased| leased.receipt.partition);
        for id in records.chain(acquired.batches.iter().map(|leased| leased.partition)) {
            let ids = self.leases.holders.entry(holder).or_default();
            if ids.insert(id) && ids.len().is_power_of_two() {
                ids.retain(|id| self.journal.state().partitions.get(*id).is_some());
            }
        }
    }

    /// Ends a disconnected holder's polls, and the leases that end with the holder.
    pub(in crate::shard) fn holder_gone(&mut self, holder: HolderId) {
        self.cancel(holder, None);
        let ids = self.leases.holders.remove(&holder).unwrap_or_default();
        if self.journal.has_failed() || planted(Bug::LeaseOutlivesHolder) {
            return;
        }
        for id in ids {
            let ledgers =
                self.partition(id).into_iter().flat_map(|partition| &partition.ledgers).flat_map(|all| all.iter());
            let held = ledgers.filter(|(_, hosted)| hosted.ledger.of_attempt(mark(holder)).next().is_some());
            for group in held.map(|(group, _)| group.clone()).collect::<Vec<_>>() {
                self.release_marked(id, group, mark(holder));
            }
        }
    }

    fn release_marked(&mut self, id: PartitionId, group: Arc<str>, mark: u64) {
        let Some((ledger, _)) = self.borrow(id, &group) else { return };
        for (offset, entry) in ledger.of_attempt(mark).collect::<Vec<_>>() {
            ledger.release(offset, entry, 0, true);
        }
        self.log_changes(id, &group);
        self.leases.waiting.wake((id, group));
    }
}
