// SPDX-License-Identifier: Apache-2.0
//! Traces the events of a queue's records (publish, delivery, settlement), with the records' message ids.
//!
//! Invariant: without an operator's trace, and without copies from a topic, each call tests only flags.

use crate::api::find::message_id;
use crate::api::queue::{Settle, SettleAction};
use crate::journal::RecordBytes;
use crate::ledger::queue::{Grant, Outcome, SettleReason};
use crate::shard::queues::QueueOps;
use crate::telemetry::trace::{BROKER, Copied, Event, Object, Step};
use model::batch::{self, Batch, Record, Records};
use model::{ConnectionId, Offset, PartitionId};
use std::ops::Range;

/// The trace of a topic's record names this many bound queues, so that a wide fan-out does not use up the spans.
const TRACED_QUEUES_MAX: usize = 16;

impl QueueOps<'_> {
    /// Runs `append`, which gives `queues` the records at `positions` of the batch that a topic stores at `stored`.
    /// Adds each queue that has taken these records to the topic's trace.
    pub(in crate::shard::queues) fn trace_copies(
        &mut self,
        stored: Option<(PartitionId, Offset)>,
        queues: &[PartitionId],
        positions: &[Range<u64>],
        append: impl FnOnce(&mut Self),
    ) {
        let Some((partition, base)) = stored.filter(|_| self.journal.tracer.is_on) else { return append(self) };
        let mut ends = [0; TRACED_QUEUES_MAX];
        for (end, id) in ends.iter_mut().zip(queues) {
            *end = self.end_offset(*id);
        }
        append(self);
        let count: u64 = positions.iter().map(|run| run.end - run.start).sum();
        for (mut end, id) in ends.into_iter().zip(queues) {
            let Some(live) = self.queue(*id).filter(|_| self.end_offset(*id) == end + count) else { continue };
            let queue = live.queue.name.clone();
            for run in positions {
                let offsets = base.0 + run.start..base.0 + run.end;
                let step = Step { event: Event::Routed, connection: BROKER, group: Some(&queue) };
                self.journal.trace(partition, step, offsets.clone(), None);
                end += run.end - run.start;
                self.journal.tracer.remember_copies(*id, end - 1, Copied { queue: queue.clone(), partition, offsets });
            }
        }
    }

    fn end_offset(&self, id: PartitionId) -> u64 {
        let logged = self.journal.state().partitions.get(id).map(|partition| partition.next.0);
        logged.or_else(|| Some(self.queue(id)?.ledger.end())).unwrap_or(0)
    }

    /// `first` is the offset of the batch's first record.
    #[inline]
    pub(in crate::shard::queues) fn trace_append(&mut self, id: PartitionId, first: u64, batch: &Batch) {
        let step = Step::of(Event::Published, self.journal.tracer.actor);
        if self.is_traced(id, step.connection) {
            let inflated = batch::inflate(batch.bytes(), batch.header()).unwrap_or_default();
            for (offset, record) in (first..).zip(Records::of(&inflated, batch.header()).map_while(Result::ok)) {
                self.trace(id, step, offset..offset + 1, message_id(&record));
            }
        }
    }

    #[inline]
    pub(in crate::shard::queues) fn trace_delivery(&mut self, id: PartitionId, grant: &Grant, fields: &RecordBytes) {
        self.journal.trace_copy_delivery(id, grant.handle.key, grant.connection);
        if self.is_traced(id, grant.connection) {
            let fields = match fields {
                RecordBytes::Here(bytes) => Some(&bytes[..]),
                RecordBytes::Open(range) => self.journal.open_frame().get(range.clone()),
            };
            let named = fields.and_then(|fields| message_id(&Record::of(fields, 0)?)).map(<[u8]>::to_vec);
            let step = Step::of(Event::Delivered, grant.connection);
            let offset = grant.handle.key;
            self.trace(id, step, offset..offset + 1, named.as_deref());
        }
    }

    /// Traces a settle. Call this before the leases end, because only leases that the connection still holds are
    /// traced.
    #[inline]
    pub(in crate::shard::queues) fn trace_settle(&mut self, connection: ConnectionId, settle: &Settle) {
        if !self.journal.tracer.has_targets() {
            return;
        }
        let event = match settle.how {
            SettleAction::Ack => Event::Acknowledged,
            SettleAction::Release | SettleAction::Return => Event::Released,
            SettleAction::Reject => Event::Rejected,
            SettleAction::Drop(_) => Event::Removed(SettleReason::Dropped),
        };
        for lease in &settle.leases {
            if self.queue(lease.queue).is_some_and(|live| live.ledger.is_held_by(lease.handle, connection)) {
                self.trace(lease.queue, Step::of(event, connection), lease.handle.key..lease.handle.key + 1, None);
            }
        }
    }

    /// Traces the records that the broker removed itself, without an acknowledgement or a reject.
    #[inline]
    pub(in crate::shard::queues) fn trace_removals(&mut self, id: PartitionId, decided: &[Outcome]) {
        if !self.is_traced(id, BROKER) {
            return;
        }
        for outcome in decided {
            if let Outcome::Settled { why, ranges, .. } = outcome
                && !matches!(why, SettleReason::Acked | SettleReason::Rejected)
            {
                let step = Step::of(Event::Removed(*why), BROKER);
                ranges.iter().for_each(|(first, end)| self.trace(id, step, *first..*end, None));
            }
        }
    }

    #[inline]
    pub(in crate::shard::queues) fn is_traced(&self, partition: PartitionId, connection: ConnectionId) -> bool {
        self.journal.tracer.has_targets()
            && self.queue(partition).is_some_and(|live| {
                let object = Object { namespace: live.namespace, partition, name: &live.queue.name, index: None };
                self.journal.tracer.is_tracing(object, connection)
            })
    }

    #[cold]
    pub(in crate::shard::queues) fn trace(
        &mut self,
        partition: PartitionId,
        step: Step<'_>,
        offsets: Range<u64>,
        id: Option<&[u8]>,
    ) {
        if let Some((namespace, name)) = self.queue(partition).map(|live| (live.namespace, live.queue.name.clone())) {
            self.journal.tracer.record(Object { namespace, partition, name: &name, index: None }, step, offsets, id);
        }
    }
}
