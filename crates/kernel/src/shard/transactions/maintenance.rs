// SPDX-License-Identifier: Apache-2.0
//! Aborts overdue transactions, forgets idle and purged writers, and describes the writers to operators.
//!
//! Owns: the timers. Must not know: the frame of an end (`mod.rs`).
//!
//! Invariant: a restart never prolongs a transaction, because the writer's note has the start.
//! Bounds: one drain aborts or forgets `SLICE_MAX` writers, and the next drain follows at once.

use super::{Live, TransactionOps, Transactions, writers};
use crate::api::account::Payer;
use crate::api::command::Ctx;
use crate::api::error::WriterError;
use crate::api::stats::TransactionFigures;
use crate::api::transaction::{Answer, Marker, Selection, Status, TransactionError, WriterRow};
use crate::auth::{Action, Resource};
use crate::format::v1::entry::Entry;
use crate::journal::Journal;
use crate::tables::transactions::{Key, WRITERS, Writer, WriterName};
use crate::telemetry::refusal::Requester;
use model::planted::{Bug, planted};
use model::{NamespaceId, Now, ProducerId};

const SLICE_MAX: usize = 256;
const SWEEP_MS: u64 = 60_000;
/// A timer that found no room in the log tries again after this time.
const REST_MS: u64 = 100;
/// A new writer looks this far through the idle writers for one of its own payer.
const EVICTION_CANDIDATES_MAX: usize = 4_096;
/// A larger list is refused.
const LIST_BYTES_MAX: usize = 32 * 1024 * 1024;

impl Transactions {
    pub(in crate::shard) fn new(journal: &Journal, now: Now) -> Transactions {
        let writers = writers(journal);
        let mut transactions = Transactions::default();
        for (_, writer) in writers.open().iter().filter_map(|(_, producer)| writers.with_id(*producer)) {
            let left_ms = u64::from(writer.timeout_ms).saturating_sub(now.wall_ms.saturating_sub(writer.since_ms));
            if !planted(Bug::TimeoutLostAtRestart) {
                transactions.set_deadline(writer.producer.id, now.mono_us_after_ms(left_ms));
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
        let sweep = (!writers(journal).idle().is_empty()).then_some(self.sweep_us);
        let timer = timeout.into_iter().chain(sweep).min().map(|at_us| at_us.max(self.rests_until_us));
        timer.into_iter().chain(self.held.first().map(|held| held.until_us)).min()
    }

    pub(in crate::shard) fn figures(&self, journal: &Journal) -> TransactionFigures {
        let writers = writers(journal);
        TransactionFigures {
            writers: writers.count() as u64,
            open: writers.open().len() as u64,
            oldest_since_ms: writers.open().first().map(|(since_ms, _)| *since_ms),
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
            if !self.journal().has_room_for_consumers() {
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
        let Some((name, writer)) = self.writers().with_id(producer).filter(|(name, _)| self.is_at_home(name)) else {
            self.transactions.forget(producer);
            return;
        };
        let state = self.coordinators.journal.state();
        let user = self.payer_of(&name).and_then(|payer| payer.user.as_deref());
        let vhost = state.published_access.namespace_name(name.namespace).map(|vhost| &**vhost);
        let outcome = format_args!("aborted: the transaction was open for more than {} ms", writer.timeout_ms);
        let requester = Requester { user, vhost, ..Requester::default() };
        requester.refused(format_args!("transaction {}", name.name), "transaction.timeout.ms", outcome);
        self.transactions.timed_out_count += 1;
        self.conclude(&name, &writer, Marker::Abort, true);
    }

    /// Aborts a slice of the namespace's open transactions, as their timeouts would. Returns true if none is left.
    pub(in crate::shard) fn abort_all(&mut self, namespace: NamespaceId) -> bool {
        let open = self.writers().open().iter().filter_map(|(_, producer)| self.writers().with_id(*producer));
        let open: Vec<_> = open.filter(|(name, _)| name.namespace == namespace).take(SLICE_MAX + 1).collect();
        for (count, (name, writer)) in open.iter().enumerate() {
            if count == SLICE_MAX || !self.journal().has_room_for_consumers() {
                return false;
            }
            self.conclude(name, writer, Marker::Abort, true);
        }
        true
    }

    fn payer_of(&self, name: &WriterName) -> Option<&Payer> {
        self.coordinators.journal.state().holdings()?.payer(WRITERS, &Key::Writer(name.clone()).note(None).key)
    }

    /// Forgets the longest idle writer if that writer has expired, and otherwise ends the sweep.
    fn forget_expired(&mut self) {
        let oldest_kept_ms = self.now.wall_ms.saturating_sub(self.journal().config().writer_expiry_ms);
        let expired = self.writers().idle().iter().take_while(|(since_ms, _)| *since_ms < oldest_kept_ms);
        let first = expired.filter_map(|(_, id)| self.writers().with_id(*id)).find(|(name, _)| self.is_at_home(name));
        match first {
            Some((name, writer)) => self.forget_writer(name, &writer),
            None => self.transactions.sweep_us = self.now.mono_us_after_ms(SWEEP_MS),
        }
    }

    fn forget_writer(&mut self, name: WriterName, writer: &Writer) {
        self.transactions.forget(writer.producer.id);
        self.journal().log(Entry::Note { which: WRITERS, note: Key::Writer(name).note(None) });
    }

    pub(super) fn purge(&mut self, ctx: &Ctx) -> Result<Answer, TransactionError> {
        if !ctx.may(Resource::Namespace, Action::Alter) {
            return Err(WriterError::Denied.into());
        }
        let names: Vec<_> =
            self.writers().of(ctx.namespace).take(SLICE_MAX).map(|(name, _)| name.name.clone()).collect();
        let mut rows = Vec::new();
        for name in names.into_iter().map(|name| WriterName { namespace: ctx.namespace, name }) {
            self.check_log_room(self.coordinators.journal.has_room_for_consumers())?;
            if let Some(open) = self.writers().get(&name).filter(|writer| writer.status == Status::Open) {
                self.conclude(&name, &open, Marker::Abort, true);
            }
            if let Some(writer) = self.writers().get(&name) {
                rows.push(row(&name, &writer));
                self.forget_writer(name, &writer);
            }
        }
        Ok(Answer::Listed(rows))
    }

    /// Checks the caller's room for a new writer. Without that room, the caller's own longest idle writers give way.
    pub(super) fn make_room_for_writer(&mut self, ctx: &Ctx, name: &WriterName) -> Result<(), TransactionError> {
        let bytes = self.price(&Key::Writer(name.clone()).note(None).key);
        let payer = Payer::of(ctx);
        // The longest name costs as much as four writers with short names. The rest is for the writer's partitions.
        for _ in 0..8 {
            let room = self.journal().coordinator_room(ctx, WRITERS);
            if room.bytes() >= 2 * bytes {
                break;
            }
            let idle = self.writers().idle().iter().take(EVICTION_CANDIDATES_MAX);
            let mut idle = idle.filter_map(|(_, producer)| self.writers().with_id(*producer));
            let Some((evicted, writer)) = idle.find(|(name, _)| self.payer_of(name) == Some(&payer)) else { break };
            let outcome = "the idle transactional id is forgotten: its user needs the memory for a new one";
            ctx.refused(format_args!("transaction {}", evicted.name), room.setting(), outcome);
            self.forget_writer(evicted, &writer);
        }
        let room = self.journal().coordinator_room(ctx, WRITERS);
        room.check(format_args!("transaction {}", name.name), bytes).map_err(TransactionError::Full)
    }

    pub(super) fn list(&self, ctx: &Ctx, selection: &Selection) -> Result<Answer, TransactionError> {
        let writers = self.writers();
        let namespace = ctx.namespace;
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut add = |name: &WriterName, writer: &Writer| {
            if !ctx.allows(Resource::Transaction { namespace, name: &name.name }, Action::Describe) {
                return Ok(());
            }
            let joined = writers.joined(writer.producer.id).take_while(|_| matches!(selection, Selection::Named(_)));
            let partitions: Vec<_> = joined.map(|(_, joined)| (joined.topic, joined.index)).collect();
            bytes += size_of::<WriterRow>() + name.name.len() + size_of_val(&partitions[..]);
            let partition_count = writers.joined_count(writer.producer.id) as u32;
            let live = self.transactions.live.get(&writer.producer.id).filter(|_| writer.status == Status::Open);
            let left_us = live.map_or(u64::MAX, |live| live.deadline_us.saturating_sub(self.now.mono_us));
            let open_us = (u64::from(writer.timeout_ms) * 1_000).saturating_sub(left_us);
            rows.push(WriterRow { open_us, partition_count, partitions, ..row(name, writer) });
            if bytes > LIST_BYTES_MAX { Err(TransactionError::TooLarge) } else { Ok(()) }
        };
        match selection {
            Selection::All => writers.of(namespace).try_for_each(|(name, writer)| add(name, writer))?,
            Selection::Open => {
                let open = writers.open().iter().filter_map(|(_, producer)| writers.with_id(*producer));
                open.filter(|(name, _)| name.namespace == namespace)
                    .try_for_each(|(name, writer)| add(&name, &writer))?;
            }
            Selection::Named(names) => {
                for name in names.iter().map(|name| WriterName { namespace, name: name.clone() }) {
                    writers.get(&name).map_or(Ok(()), |writer| add(&name, &writer))?;
                }
            }
        }
        rows.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Answer::Listed(rows))
    }
}

/// A writer's row without its open transaction.
fn row(name: &WriterName, &Writer { producer, timeout_ms, status, since_ms, .. }: &Writer) -> WriterRow {
    let name = name.name.clone();
    let partitions = Vec::new();
    WriterRow { name, producer, timeout_ms, status, since_ms, open_us: 0, partition_count: 0, partitions }
}
