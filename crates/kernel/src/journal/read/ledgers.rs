// SPDX-License-Identifier: Apache-2.0
//! Lends groups' ledgers with their records, and collects the events that waiting polls need.
//!
//! Owns: the borrow, and the list of events. Must not know: polls, or how a ledger decides.
//!
//! A borrowed ledger applies its own changes. The borrower logs those changes before it makes any other change.

use super::cold::LedgerEvent;
use super::watches::POLLS;
use crate::format::v1::entry::Entry;
use crate::journal::{Journal, LoggedRecords};
use crate::ledger::group::{Delta, GroupLedger};
use crate::ledger::live_queue::LiveQueue;
use crate::log::released::Released;
use crate::log::transactions::Transactions;
use model::{Offset, PartitionId};
use std::sync::Arc;

/// A read-only view of the partition under a borrowed ledger.
pub(crate) struct LedgerSource<'a> {
    pub id: PartitionId,
    /// The offset after the last durable record that precedes every open transaction.
    pub end: u64,
    /// The offset after the last durable record.
    pub high: u64,
    pub records: LoggedRecords<'a>,
    pub queue: Option<&'a LiveQueue>,
    pub transactions: Option<&'a Transactions>,
    pub released: Option<Released<'a>>,
    /// See [`crate::state::transactions::TransactionIndex::forget_count`].
    pub forget_count: u64,
}

impl Journal {
    /// Borrows a ledger for a change. A running checkpoint captures the partition first.
    pub(crate) fn ledger_for_change(
        &mut self,
        id: PartitionId,
        group: &str,
    ) -> Option<(&mut GroupLedger, LedgerSource<'_>)> {
        let partition = self.state.partitions.get_mut(id).filter(|partition| !partition.hosted.is_deleted())?;
        self.state.changes.before_change(partition);
        let end = partition.stable().0;
        let high = partition.high.0;
        let queue = partition.queue.as_deref();
        let records = LoggedRecords { entries: &partition.tail, runs: &partition.runs, frames: &self.tail, open: &[] };
        let hosted = partition.ledgers.as_mut()?.get_mut(group)?;
        let transactions = partition.transactions.as_deref();
        let forget_count = self.state.transactions.forget_count;
        let history = self.state.topics.catalog.sites().history(id);
        let released = history.map(|history| Released { history, stable: Offset(end), transactions });
        Some((&mut hosted.ledger, LedgerSource { id, end, high, records, queue, transactions, released, forget_count }))
    }

    /// Logs a delta that the ledger has already applied.
    pub(crate) fn log_ledger(&mut self, partition: PartitionId, group: &Arc<str>, delta: Delta) {
        let lsn = self.log_folded(&Entry::LedgerPut { partition, group: group.clone(), delta: Box::new(delta) });
        self.state.ledger_logged(lsn, partition, group);
    }

    /// Asks for one [`LedgerEvent::Changed`].
    pub(crate) fn watch_for_polls(&mut self, id: PartitionId) {
        if let Some(partition) = self.state.partitions.get_mut(id) {
            partition.watches.get_or_insert_default().insert((POLLS, id.0));
        }
    }

    /// Gives the partition's waiting polls a turn at the end of the drain.
    pub(crate) fn wake_polls(&mut self, id: PartitionId) {
        if self.state.ledgers.partitions.contains(&id) {
            self.ledger_events.push_back(LedgerEvent::Changed(id));
        }
    }

    pub(crate) fn poll_ledger_event(&mut self) -> Option<LedgerEvent> {
        self.ledger_events.pop_front()
    }
}
