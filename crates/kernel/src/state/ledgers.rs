// SPDX-License-Identifier: Apache-2.0
//! Groups' ledgers, which live inside the partition that they read.
//!
//! Owns: applying ledger entries, following trims, and the ledgers' share of memory.
//! Must not know: polls, or how a ledger decides.
//!
//! A checkpoint stores the ledgers with their partition, and dropping the partition drops the ledgers.

use crate::group_ledger::Delta;
use crate::log::partition::{HostedLedger, Partition};
use crate::state::State;
use model::{Lsn, PartitionId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Estimated memory of an idle ledger without its name.
pub(crate) const LEDGER_BYTES: u64 = 640;
/// Estimated memory of one entry: up to 120 bytes in five trees, whose nodes are about half full.
pub(crate) const ENTRY_BYTES: u64 = 240;

/// Facts that follow from all ledgers of a shard.
#[derive(Debug, Default)]
pub struct LedgerIndex {
    /// The partitions that have ledgers.
    pub partitions: BTreeSet<PartitionId>,
    /// Estimated memory of all ledgers.
    pub bytes: u64,
    /// The highest stamp of any ledger.
    pub stamp: u64,
    /// The last frame that deleted a ledger.
    pub deleted_lsn: Lsn,
}

impl LedgerIndex {
    fn recount(&mut self, group: &str, hosted: &mut HostedLedger) {
        let bytes = LEDGER_BYTES + group.len() as u64 + hosted.ledger.entries().len() as u64 * ENTRY_BYTES;
        self.bytes = self.bytes + bytes - std::mem::replace(&mut hosted.counted_bytes, bytes);
        self.stamp = self.stamp.max(hosted.ledger.summary().stamp);
    }

    /// Applies a delta, and creates the ledger if necessary.
    fn put(&mut self, lsn: Lsn, partition: &mut Partition, group: &Arc<str>, delta: &Delta) {
        self.partitions.insert(partition.id);
        let hosted = partition.ledgers.get_or_insert_default().entry(group.clone()).or_default();
        hosted.ledger.apply(delta);
        hosted.last_lsn = lsn;
        self.recount(group, hosted);
    }

    pub(super) fn load(&mut self, partition: &mut Partition, snapshots: &[(Arc<str>, Delta)]) {
        snapshots.iter().for_each(|(group, snapshot)| self.put(Lsn(0), partition, group, snapshot));
    }

    pub(super) fn forget(&mut self, partition: &mut Partition) {
        if let Some(ledgers) = partition.ledgers.take() {
            self.partitions.remove(&partition.id);
            self.bytes -= ledgers.values().map(|hosted| hosted.counted_bytes).sum::<u64>();
        }
    }
}

impl State {
    pub(super) fn put_ledger(&mut self, lsn: Lsn, id: PartitionId, group: &Arc<str>, delta: &Delta) {
        self.change(id, lsn);
        if let Some(partition) = self.partitions.get_mut(id) {
            self.ledgers.put(lsn, partition, group, delta);
        }
    }

    pub(super) fn delete_ledger(&mut self, lsn: Lsn, id: PartitionId, group: &str) {
        self.change(id, lsn);
        self.ledgers.deleted_lsn = lsn;
        let Some(partition) = self.partitions.get_mut(id) else { return };
        let Some(ledgers) = &mut partition.ledgers else { return };
        self.ledgers.bytes -= ledgers.remove(group).map_or(0, |hosted| hosted.counted_bytes);
        if ledgers.is_empty() {
            self.ledgers.forget(partition);
        }
    }

    /// Records that frame `lsn` holds a delta that the ledger has already applied.
    pub(crate) fn ledger_logged(&mut self, lsn: Lsn, id: PartitionId, group: &str) {
        self.applied = lsn;
        self.change(id, lsn);
        if let Some(hosted) = self.partitions.get_mut(id).and_then(|found| found.ledgers.as_mut()?.get_mut(group)) {
            hosted.last_lsn = lsn;
            self.ledgers.recount(group, hosted);
        }
    }

    /// Moves the ledgers of a changed partition up to the partition's start.
    pub(super) fn trim_ledgers(&mut self, id: PartitionId) {
        let Some(Partition { start, ledgers: Some(ledgers), .. }) = self.partitions.get_mut(id) else { return };
        for (group, hosted) in ledgers.iter_mut() {
            hosted.ledger.trim(start.0);
            self.ledgers.recount(group, hosted);
        }
    }
}
