// SPDX-License-Identifier: Apache-2.0
//! Holds replies, messages, watermarks and wakes until their frame is durable.
//!
//! Owns: the durable mark, and the order in which effects leave.
//! Must not know: what the effects mean.

use super::deliveries::PendingDelivery;
use crate::api::effect::Effect;
use crate::api::queue::Routed;
use crate::api::reply::{Published, Reply, log_failed};
use crate::journal::Journal;
use crate::log::partition::Partition;
use bytes::Bytes;
use model::planted::any_planted;
use model::storage::StorageError;
use model::{ConnectionId, Lsn, Offset, PartitionId, RequestId};
use std::collections::VecDeque;

/// A closed frame that is not durable yet.
#[derive(Debug)]
pub(in crate::journal) struct ClosedFrame {
    pub lsn: Lsn,
    pub touched: Vec<Touched>,
    /// Partitions that this frame drops.
    pub dropped: Vec<Partition>,
}

/// A partition at the end of a frame that changed it.
#[derive(Clone, Copy, Debug)]
pub(in crate::journal) struct Touched {
    pub partition: PartitionId,
    pub start: Offset,
    pub needed_from: Offset,
    pub stable: Offset,
    pub next: Offset,
}

/// The frames and effects that wait for durability.
#[derive(Debug)]
pub(in crate::journal) struct Release {
    durable: Lsn,
    closed: VecDeque<ClosedFrame>,
    /// Sorted by frame, then by arrival.
    waiting: VecDeque<Waiting>,
    /// The fetch memory of `waiting`.
    waiting_bytes: u64,
}

#[derive(Debug)]
struct Waiting {
    after: Lsn,
    what: PendingEffect,
}

/// A pending effect. Publish replies are by far the most common, so they have compact variants.
#[derive(Debug)]
enum PendingEffect {
    Published { connection: ConnectionId, request_id: RequestId, published: Published },
    Routed { connection: ConnectionId, request_id: RequestId, routed: Routed },
    PendingDelivery(Box<PendingDelivery>),
    Other(Box<Effect>),
}

impl PendingEffect {
    fn memory_bytes(&self) -> u64 {
        match self {
            PendingEffect::Published { .. } | PendingEffect::Routed { .. } => 0,
            PendingEffect::PendingDelivery(pending_delivery) => pending_delivery.memory_bytes(),
            PendingEffect::Other(effect) => match &**effect {
                Effect::Reply { reply, .. } => reply.memory_bytes(),
                _ => 0,
            },
        }
    }

    fn effect(self) -> Effect {
        match self {
            PendingEffect::Published { connection, request_id, published } => {
                Effect::Reply { connection, request_id, reply: Reply::Published(Ok(published)) }
            }
            PendingEffect::Routed { connection, request_id, routed } => {
                Effect::Reply { connection, request_id, reply: Reply::Routed(Ok(routed)) }
            }
            PendingEffect::PendingDelivery(pending_delivery) => pending_delivery.effect(),
            PendingEffect::Other(effect) => *effect,
        }
    }
}

impl Release {
    pub(in crate::journal) fn new(durable: Lsn) -> Release {
        Release { durable, closed: VecDeque::new(), waiting: VecDeque::new(), waiting_bytes: 0 }
    }

    pub(in crate::journal) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes
    }

    /// Replaces the connection's waiting reports that cost fetch memory with errors. Each command still gets a reply.
    pub(in crate::journal) fn discard_reports(&mut self, of: ConnectionId) {
        for waiting in &mut self.waiting {
            if let PendingEffect::Other(effect) = &mut waiting.what
                && let Effect::Reply { connection, reply, .. } = &mut **effect
                && *connection == of
                && !reply.carries_records()
                && let bytes @ 1.. = reply.memory_bytes()
            {
                *reply = log_failed(reply);
                self.waiting_bytes = self.waiting_bytes - bytes + reply.memory_bytes();
            }
        }
    }

    pub(in crate::journal) fn durable(&self) -> Lsn {
        self.durable
    }

    pub(in crate::journal) fn is_idle(&self) -> bool {
        self.closed.is_empty() && self.waiting.is_empty()
    }

    /// True if an effect waits for this frame.
    pub(in crate::journal) fn waits_for(&self, lsn: Lsn) -> bool {
        self.waiting.back().is_some_and(|last| last.after >= lsn)
    }

    /// True if the WAL has a frame that is not durable yet.
    pub(super) fn is_log_busy(&self) -> bool {
        !self.closed.is_empty()
    }

    /// The partitions that the closed frames behind `after`, up to `through`, have changed.
    pub(super) fn touched_between(&self, after: Lsn, through: Lsn) -> impl Iterator<Item = PartitionId> {
        let frames = self.closed.iter().skip((after.0 - self.durable.0) as usize);
        frames.take_while(move |closed| closed.lsn <= through).flat_map(|closed| &closed.touched).map(|it| it.partition)
    }

    /// Keeps the closed frames from setting the watermarks of a partition whose state has been replaced since.
    pub(in crate::journal) fn forget_watermarks(&mut self, id: PartitionId) {
        self.closed.iter_mut().for_each(|closed| closed.touched.retain(|touched| touched.partition != id));
    }

    pub(in crate::journal) fn closed(&mut self, closed: ClosedFrame) {
        let last = self.closed.back().map_or(self.durable, |last| last.lsn);
        assert_eq!(closed.lsn, last.next(), "frame numbers are dense");
        self.closed.push_back(closed);
    }
}

impl Journal {
    /// The last frame known to be durable.
    pub(crate) fn durable_lsn(&self) -> Lsn {
        self.release.durable
    }

    /// Emits an effect once frame `after` is durable.
    pub(crate) fn emit_after(&mut self, after: Lsn, effect: Effect) {
        if after <= self.release.durable {
            self.effects.push_back(effect);
        } else {
            self.wait(after, PendingEffect::Other(Box::new(effect)));
        }
    }

    /// Answers a publish when frame `after` is durable.
    pub(crate) fn published_after(
        &mut self,
        after: Lsn,
        connection: ConnectionId,
        request_id: RequestId,
        published: Published,
    ) {
        // A batch that was just appended is in the open frame.
        assert!(published.duplicate || after >= self.tail.next() || any_planted(), "no reply leaves before its frame");
        let waiting = &mut self.release.waiting;
        if after > self.release.durable && !self.failed && waiting.back().is_none_or(|last| last.after <= after) {
            // The common case: append without boxing.
            waiting.push_back(Waiting { after, what: PendingEffect::Published { connection, request_id, published } });
        } else {
            self.reply_after(after, connection, request_id, Reply::Published(Ok(published)));
        }
    }

    /// Answers a routed publish once frame `after` is durable.
    pub(crate) fn routed_after(&mut self, after: Lsn, connection: ConnectionId, request_id: RequestId, routed: Routed) {
        let what = PendingEffect::Routed { connection, request_id, routed };
        if after <= self.release.durable { self.let_out(after, what) } else { self.wait(after, what) }
    }

    /// Emits deliveries once frame `after` is durable.
    pub(super) fn delivery_after(&mut self, after: Lsn, pending_delivery: PendingDelivery) {
        let durable_by_then = after.max(self.release.durable);
        assert!(pending_delivery.lsn() <= durable_by_then, "nothing is sent beyond the durable mark");
        if after <= self.release.durable {
            self.effects.push_back(pending_delivery.effect());
        } else {
            self.wait(after, PendingEffect::PendingDelivery(Box::new(pending_delivery)));
        }
    }

    /// Gives waiting deliveries their bytes from frame `lsn`, which has just closed.
    pub(super) fn deliveries_closed(&mut self, lsn: Lsn, body: &Bytes) {
        for waiting in self.release.waiting.iter_mut().rev().take_while(|waiting| waiting.after >= lsn) {
            if let PendingEffect::PendingDelivery(pending_delivery) = &mut waiting.what {
                pending_delivery.closed(body);
            }
        }
    }

    /// Emits an effect that has waited for frame `after`, which must be durable.
    fn let_out(&mut self, after: Lsn, what: PendingEffect) {
        assert!(after <= self.release.durable, "no reply leaves before its frame");
        self.effects.push_back(what.effect());
    }

    fn wait(&mut self, after: Lsn, what: PendingEffect) {
        debug_assert!(after > self.release.durable, "an effect waits only for a sync that is still to come");
        if self.failed {
            return self.answer_failed(what.effect());
        }
        self.release.waiting_bytes += what.memory_bytes();
        let waiting = &mut self.release.waiting;
        if waiting.back().is_none_or(|last| last.after <= after) {
            waiting.push_back(Waiting { after, what });
        } else {
            let at = waiting.partition_point(|waiting| waiting.after <= after);
            waiting.insert(at, Waiting { after, what });
        }
    }

    fn answer_failed(&mut self, effect: Effect) {
        if let Effect::Reply { connection, request_id, reply } = effect {
            self.reply_now(connection, request_id, log_failed(&reply));
        }
    }

    pub(crate) fn reply_after(&mut self, after: Lsn, connection: ConnectionId, request_id: RequestId, reply: Reply) {
        self.emit_after(after, Effect::Reply { connection, request_id, reply });
    }

    pub(crate) fn reply_now(&mut self, connection: ConnectionId, request_id: RequestId, reply: Reply) {
        self.effects.push_back(Effect::Reply { connection, request_id, reply });
    }

    pub(in crate::journal) fn durable(&mut self, through: Lsn) {
        if self.failed || through <= self.release.durable {
            return;
        }
        assert!(through < self.tail.next(), "the WAL reported an unsubmitted frame as durable");
        self.release.durable = through;
        while self.release.closed.front().is_some_and(|closed| closed.lsn <= through)
            && let Some(closed) = self.release.closed.pop_front()
        {
            self.make_visible(closed.lsn, &closed.touched);
            for partition in closed.dropped {
                self.cold.cache.forget(partition.id, Offset(0)..Offset(u64::MAX));
                self.wake_all(partition);
            }
        }
        debug_assert_eq!(
            through.0 + self.release.closed.len() as u64 + 1,
            self.tail.next().0,
            "every closed frame is durable or waits for its sync"
        );
        // Wakes must precede replies. Otherwise a session with a pending watch could miss a record that was already
        // acknowledged.
        self.flush_wakes();
        if self.written.is_in_use() {
            self.release_early();
        }
        while self.release.waiting.front().is_some_and(|waiting| waiting.after <= through)
            && let Some(waiting) = self.release.waiting.pop_front()
        {
            self.release.waiting_bytes -= waiting.what.memory_bytes();
            self.let_out(waiting.after, waiting.what);
        }
        self.spill_step();
    }

    /// Moves the watermarks of partitions to where a durable frame left them.
    pub(in crate::journal) fn make_visible(&mut self, lsn: Lsn, touched: &[Touched]) {
        assert!(lsn <= self.release.durable || any_planted(), "nothing is sent beyond the durable mark");
        for touched in touched {
            let Some(partition) = self.state.partitions.get_mut(touched.partition) else { continue };
            // A moved start fires watches too, or readers would keep reporting the old start.
            // So does a deletion that keeps the partition, whose readers must learn that their topic is gone.
            // So does a move to another shard.
            if (touched.next > partition.high
                || touched.start > partition.visible_start
                || partition.hosted.is_deleted()
                || partition.has_left)
                && let Some(watches) = partition.watches.take()
            {
                self.watches.fire(touched.partition, *watches);
            }
            partition.high = partition.high.max(touched.next);
            partition.visible_start = partition.visible_start.max(touched.start);
            if touched.needed_from > partition.stored_start {
                partition.stored_start = touched.needed_from;
                let segments = &mut self.segments;
                self.state.spread_bytes -= partition.release(|run| segments.release(run));
                self.cold.cache.forget(touched.partition, Offset(0)..touched.needed_from);
            }
            self.state.transactions.make_visible(partition, touched.stable);
        }
    }

    /// Handles a WAL failure: frames after the durable mark are in doubt, and the shard stops deciding. Reads below
    /// `high` continue until the driver exits.
    pub(in crate::journal) fn fail(&mut self, error: StorageError) {
        if std::mem::replace(&mut self.failed, true) {
            return;
        }
        self.effects.push_back(Effect::Fatal(error));
        self.fail_early();
        self.release.waiting_bytes = 0;
        for waiting in std::mem::take(&mut self.release.waiting) {
            self.answer_failed(waiting.what.effect());
        }
    }
}
