// SPDX-License-Identifier: Apache-2.0
//! One attempt (a *turn*) to serve a poll: leases records from the poll's sources, in order of priority.
//!
//! Owns: stamps, repeated attempts, and when a poll waits.
//! Must not know: which record of a ledger is next, or how a waiting poll is woken.
//!
//! A source that stalls ends the turn. A later source therefore never overtakes records that merely are on disk.

use super::filling::{Filling, Target};
use super::lease_holders;
use super::reader::Stall;
use super::waiting::{Job, Task, Wait};
use super::{LeaseOps, may_use};
use crate::api::command::Ctx;
use crate::api::demand::PORTION_BYTES_MAX;
use crate::api::find::message_id;
use crate::api::lease::{Acquire, Form, LeaseError, Order, QUEUE_GROUP, STAMPS_PER_MS, Source};
use crate::api::queue::VOLATILE_FROM;
use crate::api::reply::Reply;
use crate::auth::{Action, Resource};
use crate::ledger::group::{Limits, Pass, Slot};
use crate::ledger::queue::SettleReason;
use crate::telemetry::trace::{Event, Step};
use model::batch::Record;
use model::partitioner::stable_hash;
use model::{ConnectionId, PartitionId, RequestId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Sixteen skipped keys with full chains (16 * 4,096) hold a quarter of the entries. A full ledger takes 60 MiB of
/// memory.
const LIMITS: Limits =
    Limits { entries_max: 256 * 1024, chain_max: 4_096, skipped_keys_max: 16, leased_max: usize::MAX };

/// A record that its queue is about to remove comes up again after this time, in case the queue keeps the record.
const ASIDE_MS: u64 = 1_000;

/// A ready record that a poll does not lease, by its offset.
#[derive(Clone, Copy, Debug)]
enum Unleased {
    Exhausted(u64),
    /// The record's queue is about to remove the record.
    Leaving(u64),
}

impl LeaseOps<'_> {
    pub(in crate::shard) fn acquire(&mut self, ctx: &Ctx, request_id: RequestId, mut acquire: Box<Acquire>) {
        match self.open_sources(ctx, &mut acquire) {
            Ok(ids) => {
                let until_us = self.now.mono_us_after_ms(acquire.wait_ms);
                let task = Task::Acquire(acquire, ids);
                self.start(Job { connection: ctx.connection, request_id, until_us, unreadable: BTreeSet::new(), task });
            }
            Err(error) => {
                let after = self.journal.state().placement_lsn;
                self.journal.reply_after(after, ctx.connection, request_id, Reply::Acquired(Err(error)));
            }
        }
    }

    /// Drops missing and repeated sources, creates missing ledgers, and returns the partition of each source.
    fn open_sources(&mut self, ctx: &Ctx, acquire: &mut Acquire) -> Result<Vec<PartitionId>, LeaseError> {
        self.admit(ctx, &acquire.group, Action::Read, acquire.sources.len())?;
        if acquire.form != Form::Records && *acquire.group == *QUEUE_GROUP {
            return Err(LeaseError::Unsupported);
        }
        if acquire.ends_with_connection && acquire.attempt.is_some() {
            return Err(LeaseError::Invalid);
        }
        let mut ids = Vec::new();
        let mut seen = BTreeSet::new();
        for source in std::mem::take(&mut acquire.sources) {
            if let Some(id) = self.find_source(ctx, &source)?.filter(|id| seen.insert(*id)) {
                ids.push(id);
                acquire.sources.push(source);
            }
        }
        self.check_queues(&ids)?;
        if let Some(to) = &mut acquire.dead_letters {
            self.close_if_forbidden(ctx, to);
        }
        for id in &ids {
            if self.ledger(*id, &acquire.group).is_none() {
                self.create_ledger(ctx, *id, &acquire.group, acquire.start)?;
            }
            self.journal.charge_ledger(ctx, *id, &acquire.group);
            self.queues.with(self.journal).keep_until(*id, self.now.mono_us_after_ms(acquire.wait_ms));
        }
        if ids.is_empty() { Err(LeaseError::NotFound) } else { Ok(ids) }
    }

    /// Checks that the queues among the sources serve timed leases now.
    fn check_queues(&self, ids: &[PartitionId]) -> Result<(), LeaseError> {
        ids.iter().filter_map(|id| self.queue(*id)).try_for_each(|live| {
            if live.queue.settings.consumers_only {
                return Err(LeaseError::Unsupported);
            }
            if live.ledger.has_connections() { Err(LeaseError::HasConsumers) } else { Ok(()) }
        })
    }

    fn find_source(&self, ctx: &Ctx, source: &Source) -> Result<Option<PartitionId>, LeaseError> {
        let namespace = ctx.namespace;
        match source {
            Source::Partition(id) => {
                self.partition(*id).map(|partition| may_use(ctx, partition, Action::Read).map(|()| *id)).transpose()
            }
            Source::Queue(name) if !ctx.may(Resource::Queue { namespace, name }, Action::Read) => {
                Err(LeaseError::Denied)
            }
            Source::Queue(name) => match self.queues.id_of(self.journal.state(), namespace, name) {
                Some(id) if id.0 >= VOLATILE_FROM => Err(LeaseError::Unsupported),
                id => Ok(id),
            },
        }
    }

    pub(super) fn acquire_turn(
        &mut self,
        connection: ConnectionId,
        acquire: &Acquire,
        ids: &[PartitionId],
        unreadable: &BTreeSet<PartitionId>,
        until_us: u64,
        memory_bytes_max: u64,
    ) -> Result<Reply, Wait> {
        let mut targets = self.targets(acquire, ids);
        if targets.is_empty() {
            return Ok(Reply::Acquired(Err(LeaseError::NotFound)));
        }
        if let Err(error) = self.check_queues(ids) {
            return Ok(Reply::Acquired(Err(error)));
        }
        targets.retain(|target| !unreadable.contains(&target.id));
        let stamp = (self.journal.state().ledgers.stamp + 1).max(self.now.wall_ms * STAMPS_PER_MS);
        let attempt = match &acquire.attempt {
            Some(id) if !id.is_empty() => stable_hash(id).max(1),
            None if acquire.ends_with_connection => lease_holders::mark(connection),
            _ => 0,
        };
        let mut reply = Filling::new(acquire, stamp, attempt, memory_bytes_max);
        self.fill(&mut reply, &targets).map_err(Wait::Stalled)?;
        // New leases stop at the memory limit, so only a retried poll, which gets all its earlier leases again, can
        // exceed it. Such a retry has changed nothing, so it can safely wait for memory and run again.
        if reply.memory_bytes > memory_bytes_max {
            return Err(Wait::Memory { bytes: reply.memory_bytes });
        }
        if reply.count == 0 && reply.lacking_bytes > 0 {
            let portion_bytes = PORTION_BYTES_MAX.min(reply.lacking_bytes * u64::from(acquire.records_max));
            return Err(Wait::Memory { bytes: reply.lacking_bytes.max(portion_bytes) });
        }
        if reply.count == 0 && !reply.is_full {
            if !unreadable.is_empty() {
                return Ok(Reply::Acquired(Err(LeaseError::Unreadable)));
            }
            if self.now.mono_us < until_us {
                return Err(self.idle(&acquire.group, &targets, until_us));
            }
        }
        let backlog = |id| match self.queue(id) {
            Some(live) => Some(live.ledger.depth().ready),
            None => Some(self.ledger(id, &acquire.group)?.ledger.backlog(self.partition(id)?.stable().0)),
        };
        let backlog = ids.iter().copied().filter_map(backlog).sum();
        let acquired = reply.finish(backlog);
        let step = Step { event: Event::Delivered, connection, group: Some(&acquire.group) };
        for leased in &acquired.records {
            let partition = leased.receipt.partition;
            let offset = leased.receipt.offset.0;
            self.journal.count_read(partition, 1, leased.record.len());
            let is_queued = *acquire.group == *QUEUE_GROUP;
            if is_queued {
                self.queues.with(self.journal).count_lease(partition, leased.deliveries);
            }
            let is_named = is_queued && self.journal.tracer.has_targets();
            let id = if is_named { Record::of(&leased.record, 0).and_then(|record| message_id(&record)) } else { None };
            self.journal.trace(partition, step, offset..offset + 1, id);
            self.journal.trace_copy_delivery(partition, offset, step.connection);
        }
        for leased in &acquired.batches {
            let bytes = leased.batches.iter().map(|batch| batch.len()).sum();
            self.journal.count_read(leased.partition, leased.record_count(), bytes);
            for range in &leased.ranges {
                self.journal.trace(leased.partition, step, range.first.0..range.first.0 + u64::from(range.count), None);
            }
        }
        if acquire.ends_with_connection {
            self.track_lease_holder(connection, &acquired);
        }
        Ok(Reply::Acquired(Ok(acquired)))
    }

    /// The sources whose ledgers still exist.
    fn targets<'a>(&self, acquire: &'a Acquire, ids: &[PartitionId]) -> Vec<Target<'a>> {
        let sources = acquire.sources.iter().zip(ids).filter(|(_, id)| self.ledger(**id, &acquire.group).is_some());
        sources.filter_map(|(source, &id)| Some(Target { source, id, index: self.partition(id)?.index })).collect()
    }

    /// Watches the sources, and waits at most until the first lease ends.
    fn idle(&mut self, group: &str, targets: &[Target<'_>], until_us: u64) -> Wait {
        targets.iter().for_each(|target| self.journal.watch_for_polls(target.id));
        let deadlines = targets.iter().filter_map(|target| self.ledger(target.id, group)?.ledger.next_deadline_ms());
        let waits_ms = deadlines.map(|deadline_ms| deadline_ms.saturating_sub(self.now.wall_ms).max(1));
        Wait::Idle { until_us: waits_ms.map(|wait_ms| self.now.mono_us_after_ms(wait_ms)).fold(until_us, u64::min) }
    }

    /// Fills the reply. Once a new lease is in the reply, a stall ends the reply early and is not returned as an error.
    fn fill(&mut self, reply: &mut Filling<'_>, targets: &[Target<'_>]) -> Result<(), Stall> {
        if reply.attempt != 0 && !reply.acquire.ends_with_connection && reply.acquire.records_max > 0 {
            targets.iter().try_for_each(|target| self.repeat_attempt(reply, *target))?;
            if reply.count > 0 {
                return Ok(());
            }
        }
        if !self.journal.has_capacity_for_consumers() {
            return Err(Stall::Yield);
        }
        for target in targets {
            let drained = self.drain(reply, *target);
            self.log_changes(target.id, &reply.acquire.group);
            if drained.is_err() || reply.is_full {
                return if reply.count == 0 { drained } else { Ok(()) };
            }
        }
        Ok(())
    }

    /// Adds the records that are still leased under the poll's attempt id.
    fn repeat_attempt(&mut self, reply: &mut Filling<'_>, target: Target<'_>) -> Result<(), Stall> {
        let Some((ledger, mut reader)) = self.borrow(target.id, &reply.acquire.group) else { return Ok(()) };
        for (offset, entry) in ledger.of_attempt(reply.attempt) {
            // A client may have reused the attempt id for several polls with different sources. Return the leases of
            // one poll only, which all have the same stamp.
            if reply.records.first().is_none_or(|first| first.receipt.stamp == entry.stamp)
                && let Slot::Record(stored) = reader.find(offset)?
            {
                reply.push(target, &reader, stored, entry);
            }
        }
        Ok(())
    }

    /// Leases one source's records, and dead-letters the exhausted records on the way.
    fn drain(&mut self, reply: &mut Filling<'_>, target: Target<'_>) -> Result<(), Stall> {
        let acquire = reply.acquire;
        let entries_max = self.ledger_entries_max(target.id, &acquire.group).min(LIMITS.entries_max);
        let leased_max = acquire.leased_max.map_or(LIMITS.leased_max, |max| max as usize);
        let mut pass = Pass {
            stamp: reply.stamp,
            until_ms: self.now.wall_ms.saturating_add(acquire.lease_ms.max(1)),
            attempt: reply.attempt,
            first_ms: self.queue(target.id).map_or(0, |_| self.now.wall_ms),
            order: match self.queue(target.id).is_some_and(|live| live.ledger.settings().order_by_key) {
                true if acquire.order == Order::None => Order::KeyAlone,
                _ => acquire.order,
            },
            filter: acquire.filter.as_ref(),
            limits: Limits { entries_max, leased_max, ..LIMITS },
            followers: BTreeSet::new(),
            fills_by_key: acquire.order == Order::Key && self.queue(target.id).is_some(),
            run: None,
        };
        let own_rules = self.queue(target.id).map(|live| live.ledger.settings()).filter(|rules| rules.counts_failures);
        let own_max = own_rules.and_then(|rules| rules.failures_max).map(|max| max.saturating_add(1));
        let mut deliveries_max = acquire.deliveries_max.or(own_max);
        while let Some(unleased) = self.lease_ready(reply, target, &mut pass, deliveries_max)? {
            match unleased {
                Unleased::Leaving(offset) => self.put_aside(target.id, &acquire.group, offset),
                Unleased::Exhausted(offset) => {
                    let to = acquire.dead_letters.as_ref();
                    if !self.discard(target.id, &acquire.group, offset, SettleReason::Failed, to)? {
                        // The dead letter could not be sent. Ignore the delivery limit for the rest of this pass:
                        // another delivery is better than a lost record.
                        deliveries_max = None;
                    }
                }
            }
        }
        Ok(())
    }

    /// Hides a record from the group for `ASIDE_MS`, because its queue is about to remove it. The delay is not passed
    /// on to the queue's own ledger: the queue removes only ready records, and would keep a delayed one.
    fn put_aside(&mut self, id: PartitionId, group: &Arc<str>, offset: u64) {
        self.log_changes(id, group);
        let until_ms = self.now.wall_ms + ASIDE_MS;
        let Some((ledger, _)) = self.borrow(id, group).filter(|(ledger, _)| ledger.entries().contains_key(&offset))
        else {
            return;
        };
        ledger.put_aside(offset, until_ms);
        if let Some((delta, _)) = ledger.take_changes() {
            self.journal.log_ledger(id, group, delta);
        }
    }

    /// Leases records until the reply is full or nothing is ready. Returns early with a record that must not be leased.
    fn lease_ready(
        &mut self,
        reply: &mut Filling<'_>,
        target: Target<'_>,
        pass: &mut Pass<'_>,
        deliveries_max: Option<u32>,
    ) -> Result<Option<Unleased>, Stall> {
        let now_ms = self.now.wall_ms;
        let Some((ledger, mut reader)) = self.borrow(target.id, &reply.acquire.group) else { return Ok(None) };
        reader.skips_content = reply.acquire.form != Form::Records && !ledger.needs_content(pass);
        reader.reads_uncommitted = reply.acquire.reads_uncommitted && reply.acquire.dead_letters.is_none();
        while !reply.is_full
            && let Some((stored, deliveries)) = ledger.next(pass, &mut reader)?
        {
            if reader.is_out(stored.offset.0) || reader.is_expired(&stored, now_ms) {
                return Ok(Some(Unleased::Leaving(stored.offset.0)));
            }
            if deliveries_max.is_some_and(|max| deliveries >= max.max(1)) {
                return Ok(Some(Unleased::Exhausted(stored.offset.0)));
            }
            if reply.admits(target.id, &reader, &stored, deliveries) {
                let entry = ledger.lease(pass, stored.offset.0);
                reply.push(target, &reader, stored, entry);
            }
        }
        Ok(None)
    }
}
