// SPDX-License-Identifier: Apache-2.0
//! Groups' ledgers, which live inside the partition that they read.
//!
//! Owns: applying ledger entries, following trims, and the ledgers' share of memory.
//! Must not know: polls, or how a ledger decides.
//!
//! A checkpoint stores the ledgers with their partition, and dropping the partition drops the ledgers.

use crate::api::account::Account;
use crate::ledger::group::Delta;
use crate::limits::footprint::Tally;
use crate::log::partition::{HostedLedger, Partition};
use crate::mirror::table::visible;
use crate::state::State;
use model::{Lsn, PartitionId, TopicId};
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
    /// The same memory by account.
    pub tally: Tally,
    /// The highest stamp of any ledger.
    pub stamp: u64,
    /// The last frame that deleted a ledger.
    pub deleted_lsn: Lsn,
}

impl LedgerIndex {
    fn recount(&mut self, group: &str, hosted: &mut HostedLedger) {
        let bytes = LEDGER_BYTES + group.len() as u64 + hosted.ledger.entries().len() as u64 * ENTRY_BYTES;
        self.resize(hosted, bytes);
        self.stamp = self.stamp.max(hosted.ledger.summary().stamp);
    }

    fn resize(&mut self, hosted: &mut HostedLedger, bytes: u64) {
        let before_bytes = std::mem::replace(&mut hosted.counted_bytes, bytes);
        self.bytes = self.bytes + bytes - before_bytes;
        if let Some(account) = &hosted.account {
            account.resize(&mut self.tally, before_bytes, bytes);
        }
    }

    /// Applies a delta, and creates the ledger if necessary.
    fn put(&mut self, lsn: Lsn, partition: &mut Partition, group: &Arc<str>, delta: &Delta) {
        self.partitions.insert(partition.id);
        let namespace = (partition.hosted.topic != TopicId::NONE).then_some(visible(partition.hosted.namespace));
        let account = namespace.map(|namespace| Account { namespace, user: None });
        let new = || Box::new(HostedLedger { account, ..HostedLedger::default() });
        let hosted = partition.ledgers.get_or_insert_default().entry(group.clone()).or_insert_with(new);
        hosted.ledger.apply(delta);
        hosted.last_lsn = lsn;
        self.recount(group, hosted);
    }

    pub(super) fn load(&mut self, partition: &mut Partition, snapshots: &[(Arc<str>, Delta)]) {
        snapshots.iter().for_each(|(group, snapshot)| self.put(Lsn(0), partition, group, snapshot));
    }

    pub(super) fn forget(&mut self, partition: &mut Partition) {
        if let Some(mut ledgers) = partition.ledgers.take() {
            self.partitions.remove(&partition.id);
            ledgers.values_mut().for_each(|hosted| self.resize(hosted, 0));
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
        if let Some(mut hosted) = ledgers.remove(group) {
            self.ledgers.resize(&mut hosted, 0);
        }
        if ledgers.is_empty() {
            self.ledgers.forget(partition);
        }
    }

    /// Changes a ledger's account. The broker's own command takes no ledger away from a user.
    pub(crate) fn charge_ledger(&mut self, id: PartitionId, group: &str, account: Account) {
        let Some(hosted) = self.partitions.get_mut(id).and_then(|found| found.ledgers.as_mut()?.get_mut(group)) else {
            return;
        };
        if hosted.account.as_ref().is_none_or(|before| account.user.is_some() && *before != account) {
            let bytes = hosted.counted_bytes;
            self.ledgers.resize(hosted, 0);
            hosted.account = Some(account);
            self.ledgers.resize(hosted, bytes);
        }
    }

    /// Records that frame `lsn` holds a delta that the ledger has already applied.
    pub(crate) fn ledger_logged(&mut self, lsn: Lsn, id: PartitionId, group: &str) {
        self.applied = lsn;
        if !self.followed.is_empty() {
            self.mark_ledger(id, group, 0);
        }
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
