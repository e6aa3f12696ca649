// SPDX-License-Identifier: Apache-2.0
//! A durable queue as the source of timed leases (`shard/leases/`).
//!
//! Timed leases always belong to a group, but SQS and webhooks have no consumer groups. All receivers of a queue
//! therefore share the built-in [`QUEUE_GROUP`], which is "the group" in this file.
//!
//! Owns: the queue's view of the group's ledger. Must not know: polls or receipts.
//!
//! The queue's ledger decides which records exist, and the group's ledger decides their leases.
//!
//! Invariants:
//! 1. The frame that leases, delays or settles a record for the group does the same in the queue's ledger.
//! 2. A record that leaves the queue in another way is a gap for the group, which then drops the record's entry.

use super::dispatch::Discards;
use crate::api::command::Ctx;
use crate::api::lease::QUEUE_GROUP;
use crate::api::query::Flow;
use crate::api::queue::QueueError;
use crate::format::v1::entry::Entry;
use crate::ledger::group::{Delta, GroupLedger, Settled, Summary};
use crate::ledger::queue::{Depth, Grant, Handle, RecordState, SettleReason};
use crate::shard::queues::denials::absent;
use crate::shard::queues::publish::intake::OUTCOME_BYTES;
use crate::shard::queues::{QueueOps, Queues};
use model::{ConnectionId, Now, PartitionId};
use std::cmp::Reverse;
use std::sync::Arc;

impl Queues {
    /// Converts a time to the queue clock, which never jumps.
    pub(in crate::shard) fn time(&self, now: Now) -> Now {
        self.clock.at(now)
    }
}

/// The changes to the group's ledger that must be applied to the queue's own ledger too.
pub(in crate::shard) struct LeaseChanges {
    /// Offset, value size and deadline of each changed entry.
    waits: Vec<(u64, u32, u64)>,
    settled: Vec<Settled>,
}

impl LeaseChanges {
    pub(in crate::shard) fn new(delta: &Delta, settled: Vec<Settled>) -> LeaseChanges {
        let entries = delta.entries.iter();
        let waits = entries.filter_map(|(offset, entry)| entry.map(|entry| (*offset, entry.bytes, entry.until_ms)));
        LeaseChanges { waits: waits.collect(), settled }
    }

    /// An upper bound on the frame bytes of the queue's outcomes. A lease may also raise the delivery watermark.
    pub(in crate::shard) fn frame_bytes(&self) -> usize {
        (2 * self.waits.len() + self.settled.len()) * OUTCOME_BYTES
    }
}

impl QueueOps<'_> {
    /// Brings a queue up to date before a turn of the group. Ignores a topic's partition.
    pub(in crate::shard) fn prepare_for_leases(&mut self, now: Now, id: PartitionId) {
        if let Some(live) = self.queue_uncaptured(id) {
            live.ledger.come_due(now.wall_ms);
            self.log_decided(id);
        }
    }

    /// Applies the group's changes to the queue's ledger, and logs them. Counts no drops: `shard/leases/` does that.
    pub(in crate::shard) fn follow_leases(&mut self, now: Now, id: PartitionId, changes: &LeaseChanges) {
        let Some(live) = self.queue_with_turn(id) else { return };
        let mut acked = 0;
        for Settled { offset, bytes, why } in changes.settled.iter().copied() {
            let is_removed = live.ledger.remove(offset, bytes, why, &mut live.decided);
            acked += u64::from(is_removed && why == SettleReason::Acked);
        }
        for (offset, bytes, until_ms) in changes.waits.iter().copied() {
            live.ledger.follow_lease(now, offset, bytes, until_ms, &mut live.decided);
        }
        self.count_flow(id, Flow { acked, ..Flow::default() });
        self.log_outcomes(id, Discards::AreHandled);
    }

    /// Counts a timed lease as a take.
    pub(in crate::shard) fn count_lease(&mut self, id: PartitionId, deliveries: u32) {
        self.count_flow(id, Flow { taken: 1, redelivered: u64::from(deliveries > 1), ..Flow::default() });
    }

    /// Counts the queue as used until a monotonic time. Ignores a topic's partition.
    pub(in crate::shard) fn keep_until(&mut self, id: PartitionId, until_us: u64) {
        if let Some(live) = self.queue_uncaptured(id) {
            live.used_us = live.used_us.max(until_us);
        }
    }

    /// True if `user`, or else the caller, may move records into the queue of this name.
    pub(in crate::shard) fn may_fill(&self, ctx: &Ctx, name: &Arc<str>, user: Option<&str>) -> bool {
        let Some(user) = user else { return self.may_move_into(ctx, name).is_ok() };
        let Some(principal) = self.journal.state().published_access.absent_owner(ctx.namespace, user) else {
            let outcome = "takes no dead letters: the user who chose the queue has no access to the vhost";
            ctx.refused(format_args!("queue {name}"), "permissions", outcome);
            return false;
        };
        self.may_move_into(&absent(principal, ctx.namespace), name).is_ok()
    }

    pub(in crate::shard::queues) fn group_ledger(&self, id: PartitionId) -> Option<&GroupLedger> {
        Some(&self.journal.state().partitions.get(id)?.ledgers.as_ref()?.get(QUEUE_GROUP)?.ledger)
    }

    /// Returns `id`, or `Leased` if any record of the queue is under a timed lease that has not expired.
    pub(in crate::shard::queues) fn without_leases(
        &mut self,
        now: Now,
        id: PartitionId,
    ) -> Result<PartitionId, QueueError> {
        if !self.journal.state().ledgers.partitions.contains(&id) {
            return Ok(id);
        }
        let Some((ledger, _)) = self.journal.ledger_for_change(id, QUEUE_GROUP) else { return Ok(id) };
        ledger.expire(now.wall_ms);
        if ledger.leased_count(now.wall_ms) > 0 { Err(QueueError::Leased) } else { Ok(id) }
    }

    pub(in crate::shard::queues) fn has_timed_lease(&self, now: Now, id: PartitionId, key: u64) -> bool {
        self.group_ledger(id).is_some_and(|ledger| ledger.is_leased(key, now.wall_ms))
    }

    /// Corrects a depth for reporting. The queue's ledger counts a record under a timed lease as held back, but
    /// operators should see it as leased.
    pub(in crate::shard::queues) fn with_timed_leases(&self, now: Now, id: PartitionId, depth: Depth) -> Depth {
        let count = self.group_ledger(id).map_or(0, |ledger| ledger.leased_count(now.wall_ms)).min(depth.held);
        Depth { leased: depth.leased + count, held: depth.held - count, ..depth }
    }

    /// Like [`crate::ledger::queue::Ledger::peek`], but a running timed lease counts as a lease.
    pub(in crate::shard::queues) fn peek_with_timed_leases(
        &self,
        now: Now,
        id: PartitionId,
        connection: ConnectionId,
        state: RecordState,
        after: Option<Handle>,
    ) -> Option<Grant> {
        let ledger = &self.queue(id)?.ledger;
        let held_after = |after| ledger.peek(connection, RecordState::Held, after);
        let first_held = |is_leased: bool| {
            let mut held = std::iter::successors(held_after(after), |grant| held_after(Some(grant.handle)));
            held.find(|grant| self.has_timed_lease(now, id, grant.handle.key) == is_leased)
        };
        match (state, self.group_ledger(id)) {
            (RecordState::Ready, _) | (_, None) => ledger.peek(connection, state, after),
            (RecordState::Held, Some(_)) => first_held(false),
            (RecordState::Leased, Some(_)) => {
                let both = ledger.peek(connection, state, after).into_iter().chain(first_held(true));
                both.min_by_key(|grant| (Reverse(grant.handle.lane), grant.handle.key))
            }
        }
    }

    /// Ends the group's leases after a purge. A purge normally ends them by advancing the queue's start offset. But the
    /// start cannot pass a record that is unacknowledged or waits to be dead-lettered, so the group's ledger is
    /// replaced with an empty one.
    pub(in crate::shard::queues) fn forget_purged_leases(&mut self, id: PartitionId) {
        let Some(ledger) = self.group_ledger(id).filter(|ledger| !ledger.entries().is_empty()) else { return };
        let frontier = self.journal.state().partitions.get(id).map_or(0, |partition| partition.start.0);
        let Summary { stamp, totals, .. } = *ledger.summary();
        let summary = Summary { frontier, stamp, totals, ..Summary::default() };
        let group = Arc::<str>::from(QUEUE_GROUP);
        let delta = Box::new(Delta { summary, entries: Vec::new() });
        let delete = Entry::LedgerDelete { partition: id, group: group.clone() };
        self.journal.log_group(vec![delete, Entry::LedgerPut { partition: id, group, delta }]);
        self.journal.wake_polls(id);
    }
}
