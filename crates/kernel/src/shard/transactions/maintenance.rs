// SPDX-License-Identifier: Apache-2.0
//! Aborts overdue transactions, forgets idle and purged transactional ids, and describes the
//! transactional ids to operators.
//!
//! Owns: the timers.
//!
//! Invariant: a restart never prolongs a transaction, because its start time is stored with the transactional id.
//! Bounds: one drain aborts or forgets `SLICE_MAX` transactional ids, and the next drain follows at once.

use super::{Live, TransactionOps, Transactions, transaction_table};
use crate::api::account::Account;
use crate::api::command::Ctx;
use crate::api::error::TransactionalIdError;
use crate::api::stats::TransactionStats;
use crate::api::transaction::{
    Answer, Marker, ProducerIdAndEpoch, Selection, Status, TransactionDescription, TransactionError,
};
use crate::auth::{Action, Resource};
use crate::format::v1::entry::Entry;
use crate::journal::Journal;
use crate::tables::transactions::{Key, TRANSACTIONS, TransactionMetadata, TransactionalId};
use crate::telemetry::refusal::Requester;
use model::planted::{Bug, planted};
use model::{NamespaceId, Now, ProducerId};

const SLICE_MAX: usize = 256;
const SWEEP_MS: u64 = 60_000;
/// A timer that fires while the log is full tries again after this time.
const REST_MS: u64 = 100;
/// To free memory for a new transactional id, at most this many idle ids are searched for one of the same account.
const EVICTION_CANDIDATES_MAX: usize = 4_096;
/// A larger list is refused.
const LIST_BYTES_MAX: usize = 32 * 1024 * 1024;

impl Transactions {
    pub(in crate::shard) fn new(journal: &Journal, now: Now) -> Transactions {
        let transaction_table = transaction_table(journal);
        let mut transactions = Transactions::default();
        for (_, metadata) in
            transaction_table.open().iter().filter_map(|(_, producer)| transaction_table.with_id(*producer))
        {
            let left_ms = u64::from(metadata.timeout_ms).saturating_sub(now.wall_ms.saturating_sub(metadata.since_ms));
            if !planted(Bug::TimeoutLostAtRestart) {
                transactions.set_deadline(metadata.producer.id, now.mono_us_after_ms(left_ms));
            }
        }
        transactions
    }

    pub(super) fn set_deadline(&mut self, producer: ProducerId, deadline_us: u64) {
        self.live.entry(producer).or_default().deadline_us = deadline_us;
        self.deadlines.insert((deadline_us, producer));
    }

    pub(super) fn forget(&mut self, producer: ProducerId) -> Live {
        let live = self.live.remove(&producer).unwrap_or_default();
        self.deadlines.remove(&(live.deadline_us, producer));
        live
    }

    pub(in crate::shard) fn has_held_replies(&self) -> bool {
        !self.held.is_empty()
    }

    /// The time of the next call of `handle_timeout`, in monotonic microseconds.
    pub(in crate::shard) fn poll_timeout(&self, journal: &Journal) -> Option<u64> {
        let timeout = self.deadlines.first().map(|(deadline_us, _)| *deadline_us);
        let sweep = (!transaction_table(journal).idle().is_empty()).then_some(self.sweep_us);
        let timer = timeout.into_iter().chain(sweep).min().map(|at_us| at_us.max(self.rests_until_us));
        timer.into_iter().chain(self.held.first().map(|held| held.until_us)).min()
    }

    pub(in crate::shard) fn stats(&self, journal: &Journal) -> TransactionStats {
        let transaction_table = transaction_table(journal);
        TransactionStats {
            transactional_ids: transaction_table.count() as u64,
            open: transaction_table.open().len() as u64,
            oldest_since_ms: transaction_table.open().first().map(|(since_ms, _)| *since_ms),
            committed: self.committed_count,
            aborted: self.aborted_count,
            timed_out: self.timed_out_count,
        }
    }
}

impl TransactionOps<'_> {
    pub(in crate::shard) fn handle_timeout(&mut self) {
        for _ in 0..SLICE_MAX {
            let overdue = self.transactions.deadlines.first().filter(|(at_us, _)| *at_us <= self.now.mono_us).copied();
            if overdue.is_none() && self.transactions.sweep_us > self.now.mono_us {
                return;
            }
            if !self.journal().has_capacity_for_consumers() {
                self.transactions.rests_until_us = self.now.mono_us_after_ms(REST_MS);
                return;
            }
            match overdue {
                Some((_, producer)) => self.time_out(producer),
                None => self.forget_expired(),
            }
        }
    }

    fn time_out(&mut self, producer: ProducerId) {
        let Some((name, metadata)) =
            self.transaction_table().with_id(producer).filter(|(name, _)| self.is_primary(name))
        else {
            self.transactions.forget(producer);
            return;
        };
        let outcome = format_args!("aborted: the transaction was open for more than {} ms", metadata.timeout_ms);
        self.log_abort(&name, "transaction.timeout.ms", outcome);
        self.transactions.timed_out_count += 1;
        self.conclude(&name, &metadata, Marker::Abort, true);
    }

    /// Aborts a transaction in which two different batches have claimed one sequence number, and bumps the epoch.
    ///
    /// A full log leaves the transaction to its timeout. That is safe, because the second batch is refused as fenced: a
    /// live sender of that batch does not commit, and otherwise the stored batch is the live one.
    pub(in crate::shard) fn abort_ambiguous(&mut self, producer: ProducerIdAndEpoch) {
        let Some((name, metadata)) = self.transaction_table().with_id(producer.id) else { return };
        let is_open = metadata.producer == producer && metadata.status == Status::Open;
        if is_open && self.is_primary(&name) && self.journal().has_capacity_for_consumers() {
            let outcome = format_args!("aborted: two different batches have the same sequence number");
            self.log_abort(&name, "sequence numbers", outcome);
            self.conclude(&name, &metadata, Marker::Abort, true);
        }
    }

    fn log_abort(&self, name: &TransactionalId, setting: &'static str, outcome: std::fmt::Arguments<'_>) {
        let state = self.coordinators.journal.state();
        let user = self.account_of(name).and_then(|account| account.user.as_deref());
        let vhost = state.published_access.namespace_name(name.namespace).map(|vhost| &**vhost);
        let requester = Requester { user, vhost, ..Requester::default() };
        requester.refused(format_args!("transaction {}", name.name), setting, outcome);
    }

    /// Aborts a slice of the namespace's open transactions, as their timeouts would. Returns true if none is left.
    pub(in crate::shard) fn abort_all(&mut self, namespace: NamespaceId) -> bool {
        let open = self
            .transaction_table()
            .open()
            .iter()
            .filter_map(|(_, producer)| self.transaction_table().with_id(*producer));
        let open: Vec<_> = open.filter(|(name, _)| name.namespace == namespace).take(SLICE_MAX + 1).collect();
        for (count, (name, metadata)) in open.iter().enumerate() {
            if count == SLICE_MAX || !self.journal().has_capacity_for_consumers() {
                return false;
            }
            self.conclude(name, metadata, Marker::Abort, true);
        }
        true
    }

    fn account_of(&self, name: &TransactionalId) -> Option<&Account> {
        self.coordinators
            .journal
            .state()
            .account_usage()?
            .account(TRANSACTIONS, &Key::Metadata(name.clone()).pair(None).key)
    }

    /// Forgets the longest idle transactional id if that transactional id has expired, and otherwise ends the sweep.
    fn forget_expired(&mut self) {
        let now_ms = self.coordinators.journal.trusted_time(self.now).wall_ms;
        let oldest_kept_ms = now_ms.saturating_sub(self.journal().config().transactional_id_expiry_ms);
        let expired = self.transaction_table().idle().iter().take_while(|(since_ms, _)| *since_ms < oldest_kept_ms);
        let first =
            expired.filter_map(|(_, id)| self.transaction_table().with_id(*id)).find(|(name, _)| self.is_primary(name));
        match first {
            Some((name, metadata)) => self.forget_id(name, &metadata),
            None => self.transactions.sweep_us = self.now.mono_us_after_ms(SWEEP_MS),
        }
    }

    fn forget_id(&mut self, name: TransactionalId, metadata: &TransactionMetadata) {
        self.transactions.forget(metadata.producer.id);
        self.journal().log(Entry::KvPair { which: TRANSACTIONS, pair: Key::Metadata(name).pair(None) });
    }

    pub(super) fn purge(&mut self, ctx: &Ctx) -> Result<Answer, TransactionError> {
        if !ctx.may(Resource::Namespace, Action::Alter) {
            return Err(TransactionalIdError::Denied.into());
        }
        let names: Vec<_> =
            self.transaction_table().of(ctx.namespace).take(SLICE_MAX).map(|(name, _)| name.name.clone()).collect();
        let mut rows = Vec::new();
        for name in names.into_iter().map(|name| TransactionalId { namespace: ctx.namespace, name }) {
            self.check_log_capacity(self.coordinators.journal.has_capacity_for_consumers())?;
            if let Some(open) = self.transaction_table().get(&name).filter(|metadata| metadata.status == Status::Open) {
                self.conclude(&name, &open, Marker::Abort, true);
            }
            if let Some(metadata) = self.transaction_table().get(&name) {
                rows.push(row(&name, &metadata));
                self.forget_id(name, &metadata);
            }
        }
        Ok(Answer::Listed(rows))
    }

    /// Checks that the caller's account has memory for a new transactional id. If memory is short, the account's own
    /// longest idle ids are evicted first.
    pub(super) fn free_capacity_for_id(&mut self, ctx: &Ctx, name: &TransactionalId) -> Result<(), TransactionError> {
        let bytes = self.memory_bytes(&Key::Metadata(name.clone()).pair(None).key);
        let account = Account::of(ctx);
        // Aim for twice the size of the id, so that its transaction can also join partitions. The longest name costs as
        // much as four ids with short names, so eight evictions are enough.
        for _ in 0..8 {
            let capacity = self.journal().coordinator_capacity(ctx, TRANSACTIONS);
            if capacity.bytes() >= 2 * bytes {
                break;
            }
            let idle = self.transaction_table().idle().iter().take(EVICTION_CANDIDATES_MAX);
            let mut idle = idle.filter_map(|(_, producer)| self.transaction_table().with_id(*producer));
            let Some((evicted, metadata)) = idle.find(|(name, _)| self.account_of(name) == Some(&account)) else {
                break;
            };
            let outcome = "the idle transactional id is forgotten: its user needs the memory for a new one";
            ctx.refused(format_args!("transaction {}", evicted.name), capacity.setting(), outcome);
            self.forget_id(evicted, &metadata);
        }
        let capacity = self.journal().coordinator_capacity(ctx, TRANSACTIONS);
        capacity.check(format_args!("transaction {}", name.name), bytes).map_err(TransactionError::Full)
    }

    pub(super) fn list(&self, ctx: &Ctx, selection: &Selection) -> Result<Answer, TransactionError> {
        let transaction_table = self.transaction_table();
        let namespace = ctx.namespace;
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut add = |name: &TransactionalId, metadata: &TransactionMetadata| {
            if !ctx.allows(Resource::Transaction { namespace, name: &name.name }, Action::Describe) {
                return Ok(());
            }
            let joined =
                transaction_table.joined(metadata.producer.id).take_while(|_| matches!(selection, Selection::Named(_)));
            let partitions: Vec<_> = joined.map(|(_, joined)| (joined.topic, joined.index)).collect();
            bytes += size_of::<TransactionDescription>() + name.name.len() + size_of_val(&partitions[..]);
            let partition_count = transaction_table.joined_count(metadata.producer.id) as u32;
            let live = self.transactions.live.get(&metadata.producer.id).filter(|_| metadata.status == Status::Open);
            let left_us = live.map_or(u64::MAX, |live| live.deadline_us.saturating_sub(self.now.mono_us));
            let open_us = (u64::from(metadata.timeout_ms) * 1_000).saturating_sub(left_us);
            rows.push(TransactionDescription { open_us, partition_count, partitions, ..row(name, metadata) });
            if bytes > LIST_BYTES_MAX { Err(TransactionError::TooLarge) } else { Ok(()) }
        };
        match selection {
            Selection::All => transaction_table.of(namespace).try_for_each(|(name, metadata)| add(name, metadata))?,
            Selection::Open => {
                let open =
                    transaction_table.open().iter().filter_map(|(_, producer)| transaction_table.with_id(*producer));
                open.filter(|(name, _)| name.namespace == namespace)
                    .try_for_each(|(name, metadata)| add(&name, &metadata))?;
            }
            Selection::Named(names) => {
                for name in names.iter().map(|name| TransactionalId { namespace, name: name.clone() }) {
                    transaction_table.get(&name).map_or(Ok(()), |metadata| add(&name, &metadata))?;
                }
            }
        }
        rows.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Answer::Listed(rows))
    }
}

/// A transactional id's row without its open transaction.
fn row(
    name: &TransactionalId,
    &TransactionMetadata { producer, timeout_ms, status, since_ms, .. }: &TransactionMetadata,
) -> TransactionDescription {
    let name = name.name.clone();
    let partitions = Vec::new();
    TransactionDescription { name, producer, timeout_ms, status, since_ms, open_us: 0, partition_count: 0, partitions }
}
