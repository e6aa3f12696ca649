// SPDX-License-Identifier: Apache-2.0
//! Consumer commands: consume, cancel, credit, take, settle and disconnect.
//!
//! Owns: these commands, and auto-delete after a queue's last consumer.
//! Must not know: the order in which consumers get records (`dispatch`).

use super::consumer_table::{ConsumerEntry, Pause};
use crate::api::command::Ctx;
use crate::api::query::Flow;
use crate::api::queue::{Consume, Credit, Handshake, Lease, QueueError, Settle, SettleAction};
use crate::api::reply::Reply;
use crate::auth::Action;
use crate::journal::{Starved, Taking};
use crate::ledger::queue::{Attach, AttachError, ConsumerId, Release, SettleReason};
use crate::shard::queues::{Outcome, QueueOps};
use crate::telemetry::trace::{Event, Step};
use borsh::{BorshDeserialize, BorshSerialize};
use model::planted::{Bug, planted};
use model::{ConnectionId, Now, PartitionId, RequestId};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

/// A pending take or peek.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(in crate::shard) struct Taker {
    pub queue: PartitionId,
    pub connection: ConnectionId,
    pub request_id: RequestId,
    pub how: Taking,
}

impl Taker {
    pub(in crate::shard::queues) fn starved(self) -> Starved {
        Starved::Take { request_id: self.request_id, queue: self.queue, how: self.how }
    }
}

impl QueueOps<'_> {
    pub(in crate::shard::queues) fn consume(&mut self, now: Now, ctx: &Ctx, consume: &Consume) -> Outcome<u64> {
        let id = self.find_queue(ctx, &consume.queue, Action::Read).and_then(|id| self.without_leases(now, id))?;
        if self.queues.consumer_table.of(ctx.connection, consume.consumer).is_some() {
            return Err(QueueError::ConsumerExists);
        }
        self.check_acknowledgement(id, consume.no_ack)?;
        let number = self.queues.consumer_table.number();
        let attach = Attach {
            consumer: number,
            connection: ctx.connection,
            priority: consume.priority,
            no_ack: consume.no_ack,
            exclusive: consume.exclusive,
            records_max: consume.records_max,
            bytes_max: None,
            available_bytes: Some(consume.available_bytes),
        };
        let live = self.queue_with_turn(id).ok_or(QueueError::NoQueue)?;
        live.used_us = now.mono_us;
        live.ledger.attach(attach).map_err(|error| match error {
            AttachError::Exists => QueueError::ConsumerExists,
            AttachError::Exclusive => QueueError::ConsumerExclusive,
            AttachError::TooMany => {
                let queue = format_args!("queue {}", consume.queue);
                ctx.refused(queue, "consumers of a queue", "refused: too many consumers");
                QueueError::Overloaded { retry_after_ms: None }
            }
        })?;
        let consumer_entry =
            ConsumerEntry { connection: ctx.connection, consumer: consume.consumer, queue: id, pool: None };
        self.queues.consumer_table.insert(number, consumer_entry);
        if let Some(pool) = consume.pool {
            self.queues.consumer_table.set_pool(ctx.connection, pool);
            let pauses = self.queues.consumer_table.join(number, pool.id, std::iter::empty());
            self.pause(&pauses);
        }
        self.journal.wake_polls(id);
        // The consume reply must precede the first delivery.
        let after = self.queue_lsn(id);
        if let Some(live) = self.queue_uncaptured(id) {
            live.deliver_after = live.deliver_after.max(after);
        }
        Ok((0, after))
    }

    /// Refuses `no_ack` on a queue that is ordered by key. Such a queue delivers a key's next record only after the
    /// previous one is settled, so it needs acknowledgements.
    fn check_acknowledgement(&self, id: PartitionId, no_ack: bool) -> Result<(), QueueError> {
        let is_ordered = || self.queue(id).is_some_and(|live| live.ledger.settings().order_by_key);
        if no_ack && is_ordered() { Err(QueueError::Ordered) } else { Ok(()) }
    }

    /// Stops a consumer. Its in-flight deliveries arrive before the reply.
    pub(in crate::shard::queues) fn cancel(&mut self, now: Now, ctx: &Ctx, consumer: ConsumerId) -> Outcome<u64> {
        if let Some(number) = self.queues.consumer_table.of(ctx.connection, consumer)
            && let Some(consumer_entry) = self.queues.consumer_table.leave(number)
            && let Some(live) = self.queue_with_turn(consumer_entry.queue)
        {
            if planted(Bug::LeaseGivenTwice) {
                for handle in live.ledger.leases_of(number) {
                    let _ended = live.ledger.release(handle, Release::default(), &mut live.decided);
                }
            }
            live.ledger.detach(number);
            self.left(now, consumer_entry.queue);
            // Flush any deliveries that the consumer got in this drain.
            self.journal.send_deliveries();
        }
        Ok((0, self.journal.deliveries_lsn()))
    }

    /// Starts the idle time, or auto-deletes the queue, once its last consumer has left.
    fn left(&mut self, now: Now, id: PartitionId) {
        let Some(live) = self.queue_for_change(id).filter(|live| live.ledger.consumer_count() == 0) else { return };
        live.used_us = now.mono_us;
        if live.queue.settings.auto_delete && !self.is_suspended(id) {
            self.remove_queue(id);
        }
    }

    pub(in crate::shard::queues) fn credit(&mut self, ctx: &Ctx, credit: Credit) {
        let consumer_table = &mut self.queues.consumer_table;
        let number = match credit {
            Credit::Capacity { consumer, .. }
            | Credit::Records { consumer, .. }
            | Credit::Join { consumer, .. }
            | Credit::Batches { consumer, .. } => consumer_table.of(ctx.connection, consumer),
            Credit::Pool(pool) => {
                let pauses = consumer_table.set_pool(ctx.connection, pool);
                return self.pause(&pauses);
            }
        };
        let Some((number, queue)) = number.and_then(|number| Some((number, consumer_table.get(number)?.queue))) else {
            return;
        };
        let Some(live) = self.queue_with_turn(queue) else { return };
        match credit {
            Credit::Capacity { bytes, .. } => live.ledger.add_capacity(number, bytes),
            Credit::Records { records_max, .. } => live.ledger.set_credit(number, records_max, None),
            Credit::Join { pool, .. } => {
                let held = live.ledger.leases_of(number).into_iter().map(|handle| Lease { queue, handle });
                let consumer_table = &mut self.queues.consumer_table;
                consumer_table.set_pool(ctx.connection, pool);
                let pauses = consumer_table.join(number, pool.id, held);
                self.pause(&pauses);
            }
            Credit::Batches { batching, available_bytes, .. } => {
                live.ledger.set_batching(number, batching);
                live.ledger.add_capacity(number, available_bytes);
            }
            Credit::Pool(_) => {}
        }
    }

    pub(super) fn pause(&mut self, pauses: &[Pause]) {
        for Pause { queue, consumer_id, paused } in pauses {
            if let Some(live) = self.queue_with_turn(*queue) {
                live.ledger.set_paused(*consumer_id, *paused);
            }
        }
    }

    pub(in crate::shard::queues) fn take(
        &mut self,
        now: Now,
        ctx: &Ctx,
        request_id: RequestId,
        name: &Arc<str>,
        no_ack: bool,
    ) {
        let found = self.find_queue(ctx, name, Action::Read).and_then(|id| self.without_leases(now, id));
        let is_for_consumers =
            |id: &PartitionId| self.queue(*id).is_some_and(|live| live.queue.settings.consumers_only);
        let found = found.and_then(|id| if is_for_consumers(&id) { Err(QueueError::Unsupported) } else { Ok(id) });
        match found.and_then(|id| self.check_acknowledgement(id, no_ack).map(|()| id)) {
            Ok(queue) => {
                self.queues.consumer_table.connection(ctx.connection).queues.insert(queue, ());
                self.take_one(
                    now,
                    Taker { queue, connection: ctx.connection, request_id, how: Taking::Head { no_ack } },
                );
            }
            Err(error) => self.answer(ctx, request_id, Err(error), Reply::Taken),
        }
    }

    /// Serves a take whose memory is reserved.
    pub(in crate::shard) fn take_again(&mut self, now: Now, taker: Taker) {
        if self.journal.has_failed() {
            return self.journal.reply_now(
                taker.connection,
                taker.request_id,
                Reply::Taken(Err(QueueError::LogFailed)),
            );
        }
        let now = self.queues.clock.at(now);
        self.take_one(now, taker);
    }

    /// Settles leases. Ignores leases that have ended or were reassigned; the head validates its own delivery tags.
    pub(in crate::shard::queues) fn settle_leases(&mut self, now: Now, ctx: &Ctx, settle: &Settle) {
        if self.journal.has_failed() {
            return;
        }
        self.trace_settle(ctx.connection, settle);
        // Resume the pools first. Otherwise the settling consumer lines up first and takes the freed credit again.
        let pauses = self.queues.consumer_table.ended(ctx.connection, &settle.leases);
        self.pause(&pauses);
        for leases in self.own_leases(ctx, &settle.leases).chunk_by(|one, next| one.queue == next.queue) {
            let Some(live) = leases.first().and_then(|lease| self.queue_with_turn(lease.queue)) else { continue };
            let ledger = &mut live.ledger;
            let decided = &mut live.decided;
            let mut ended = 0;
            for Lease { handle, .. } in leases {
                let is_ended = match settle.how {
                    SettleAction::Ack | SettleAction::Drop(_) => ledger.ack(*handle, decided),
                    SettleAction::Release => ledger.requeue(now, *handle, true, decided),
                    SettleAction::Return => ledger.requeue(now, *handle, false, decided),
                    SettleAction::Reject => ledger.reject(*handle, decided),
                };
                ended += u64::from(is_ended.is_ok());
            }
            if let (SettleAction::Ack, Some(lease)) = (settle.how, leases.first()) {
                self.count_flow(lease.queue, Flow { acked: ended, ..Flow::default() });
            }
        }
        // Count every record that the command names, not only the leases that ended: a `no_ack` delivery has no lease,
        // but can be dropped too.
        if let SettleAction::Drop(reason) = settle.how {
            for leases in settle.leases.chunk_by(|one, next| one.queue == next.queue) {
                self.count_drop(leases[0].queue, reason, leases.len() as u64);
            }
        }
    }

    /// Leaves out the leases that the sender does not hold. In a bucket, a session can outlive the shard's owner, and
    /// the next owner gives the same lease numbers to other connections.
    pub(in crate::shard::queues) fn own_leases<'l>(&self, ctx: &Ctx, leases: &'l [Lease]) -> Cow<'l, [Lease]> {
        let is_own = |lease: &Lease| {
            self.queue(lease.queue).is_none_or(|live| live.ledger.is_held_by(lease.handle, ctx.connection))
        };
        match !self.journal.config().is_in_bucket || leases.iter().all(is_own) {
            true => Cow::Borrowed(leases),
            false => leases.iter().copied().filter(is_own).collect(),
        }
    }

    /// Advances two-step acknowledgements. Repeating a step changes nothing.
    pub(in crate::shard::queues) fn handshake(&mut self, ctx: &Ctx, handshake: &Handshake) -> Outcome<Vec<u64>> {
        let id = self.find_queue(ctx, &handshake.queue, Action::Read)?;
        let pauses = self.queues.consumer_table.ended(ctx.connection, &handshake.received);
        self.pause(&pauses);
        let received = self.own_leases(ctx, &handshake.received);
        let live = self.queue_with_turn(id).ok_or(QueueError::NoQueue)?;
        let ledger = &mut live.ledger;
        let decided = &mut live.decided;
        for lease in received.iter().filter(|lease| lease.queue == id) {
            let _was_held = ledger.half(lease.handle, 0, decided);
        }
        let mut acked = 0;
        for key in &handshake.completed {
            if let Some(lane) = ledger.lane_of_received(*key) {
                acked += u64::from(ledger.finish(lane, *key, SettleReason::Acked, decided).is_ok());
            }
        }
        let mut keys: Vec<u64> = ledger.received().take_while(|_| handshake.lists).map(|(_, key)| key).collect();
        keys.sort_unstable();
        if acked > 0 && self.is_traced(id, ctx.connection) {
            let step = Step::of(Event::Acknowledged, ctx.connection);
            handshake.completed.iter().for_each(|key| self.trace(id, step, *key..key.saturating_add(1), None));
        }
        self.count_flow(id, Flow { acked, ..Flow::default() });
        Ok((keys, self.log_decided(id)))
    }

    /// Handles a disconnect: removes the connection's consumers and exclusive queues, and requeues its leases.
    pub(in crate::shard) fn leave_queues(&mut self, now: Now, connection: ConnectionId) {
        let takers = std::mem::take(&mut self.queues.takers);
        let (own, others) = takers.into_iter().partition(|taker| taker.connection == connection);
        self.queues.takers = others;
        let own: VecDeque<Taker> = own;
        for taker in own {
            let reply = match taker.how {
                Taking::Browse { .. } => taker.how.refusal(QueueError::Unreadable),
                Taking::Head { .. } | Taking::Peek { .. } => Reply::Taken(Ok(None)),
            };
            self.journal.reply_now(connection, taker.request_id, reply);
        }
        let Some(known) = self.queues.consumer_table.gone(connection).filter(|_| !self.journal.has_failed()) else {
            return;
        };
        for id in known.owned.keys().copied() {
            self.remove_queue(id);
        }
        let queue_now = self.queues.clock.at(now);
        for id in known.queues.keys().copied() {
            let Some(live) = self.queue_with_turn(id) else { continue };
            let consumers = live.ledger.consumer_count();
            if planted(Bug::HeldRecordsDropped) {
                let held: Vec<_> =
                    known.consumers.values().flat_map(|consumer_id| live.ledger.leases_of(*consumer_id)).collect();
                for handle in held {
                    let _ended = live.ledger.ack(handle, &mut live.decided);
                }
            }
            live.ledger.gone(queue_now, connection, &mut live.decided);
            if live.ledger.consumer_count() < consumers {
                self.left(now, id);
            }
        }
    }
}
