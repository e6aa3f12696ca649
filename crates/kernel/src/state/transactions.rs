// SPDX-License-Identifier: Apache-2.0
//! Folds the entries that change a partition's transactions, and keeps the shard's sums over all partitions.
//!
//! Owns: the count of memory, and the list of partitions that may have records for their queues.
//! Must not know: the rules of the lists (`log/transactions.rs`).

use crate::api::account::Account;
use crate::format::v1::transactions::TransactionsObject;
use crate::limits::footprint::Tally;
use crate::log::partition::Partition;
use crate::log::transactions::{Aborted, Change, Transactions};
use crate::mirror::table::visible;
use crate::state::State;
use model::{Lsn, NamespaceId, Offset, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The volatile sums over the transactions of all partitions.
#[derive(Debug, Default)]
pub struct TransactionIndex {
    pub bytes: u64,
    /// The part of `bytes` that outlasts its transactions, by account. After a start, only the namespaces are known.
    pub tally: Tally,
    /// The partitions whose pending records may be ready for their queues.
    pub due: BTreeSet<PartitionId>,
    /// Grows whenever a compaction's entries are forgotten. Batches that were read earlier are stale from then on.
    pub forget_count: u64,
    /// During a load: the first aborted marker of each partition.
    aborted_from: BTreeMap<PartitionId, Offset>,
}

impl TransactionIndex {
    /// Follows every change of a partition's lists.
    pub(crate) fn changed(&mut self, partition: &mut Partition) {
        let Some(transactions) = &mut partition.transactions else { return };
        let is_over = transactions.is_empty() && transactions.stable >= partition.next;
        let bytes = if is_over { 0 } else { transactions.bytes() };
        self.bytes = self.bytes + bytes - std::mem::replace(&mut transactions.counted_bytes, bytes);
        let lasting_bytes = transactions.lasting_bytes();
        let before_bytes = std::mem::replace(&mut transactions.charged_bytes, lasting_bytes);
        self.resize(visible(partition.hosted.namespace), transactions, before_bytes, lasting_bytes);
        if is_over {
            partition.transactions = None;
        } else if !transactions.pending_feed.is_empty() {
            self.due.insert(partition.id);
        }
    }

    fn resize(&mut self, namespace: NamespaceId, transactions: &Transactions, before_bytes: u64, after_bytes: u64) {
        if before_bytes != after_bytes {
            Account { namespace, user: transactions.user.clone() }.resize(&mut self.tally, before_bytes, after_bytes);
        }
    }

    /// Shows the stable offset of a durable frame, and drops the entries that a durable trim has passed.
    pub(crate) fn make_visible(&mut self, partition: &mut Partition, stable: Offset) {
        let Some(transactions) = &mut partition.transactions else { return };
        transactions.stable = transactions.stable.max(stable);
        transactions.forget_aborted_before(partition.stored_start);
        self.changed(partition);
    }

    pub(super) fn forget(&mut self, partition: &Partition) {
        if let Some(transactions) = &partition.transactions {
            self.bytes -= transactions.counted_bytes;
            self.resize(visible(partition.hosted.namespace), transactions, transactions.charged_bytes, 0);
        }
        self.due.remove(&partition.id);
    }

    pub(super) fn load(&mut self, partition: &mut Partition, object: TransactionsObject) {
        self.aborted_from.extend(object.aborted_from.map(|from| (partition.id, from)));
        partition.transactions = Some(Box::new(object.lists));
    }

    /// Ends the recovery of a partition, all of whose frames are durable.
    pub(crate) fn recovered(&mut self, partition: &mut Partition) {
        self.aborted_from.remove(&partition.id);
        self.make_visible(partition, partition.decided_stable());
    }
}

impl State {
    pub(super) fn change_transactions(&mut self, lsn: Lsn, id: PartitionId, change: &Change) {
        self.change(id, lsn);
        let Some(partition) = self.partitions.get_mut(id) else { return };
        let stable = partition.high;
        let next = partition.next;
        let transactions = partition.transactions.get_or_insert_with(|| {
            let mut transactions = Box::<Transactions>::default();
            transactions.stable = stable;
            transactions
        });
        transactions.apply(change, next);
        self.transactions.forget_count += u64::from(matches!(change, Change::Compacted { .. }));
        self.transactions.changed(partition);
    }

    /// Makes this user the account of a partition's lists.
    pub(crate) fn charge_transactions(&mut self, id: PartitionId, user: &Arc<str>) {
        let Some(partition) = self.partitions.get_mut(id) else { return };
        if let Some(lists) = partition.transactions.as_mut().filter(|lists| lists.user.as_ref() != Some(user)) {
            self.transactions.resize(visible(partition.hosted.namespace), lists, lists.charged_bytes, 0);
            lists.user = Some(user.clone());
            self.transactions.resize(visible(partition.hosted.namespace), lists, 0, lists.charged_bytes);
        }
    }

    /// Loads a page behind its partition. A page of a deleted partition stays in the checkpoints until the next base.
    pub(super) fn load_aborted(&mut self, id: PartitionId, page: Vec<Aborted>) {
        let from = self.transactions.aborted_from.get(&id);
        let transactions = self.partitions.get_mut(id).and_then(|partition| partition.transactions.as_mut());
        if let Some((transactions, from)) = transactions.zip(from) {
            transactions.extend_aborted(page.into_iter().filter(|aborted| aborted.marker >= *from));
        }
    }
}
