// SPDX-License-Identifier: Apache-2.0
//! Traces the events of a queue's records (publish, delivery, settlement), with the records' message ids.
//!
//! Invariant: without an operator's trace, each call tests only one flag.

use crate::api::find::message_id;
use crate::api::queue::{Settle, SettleAction};
use crate::journal::RecordBytes;
use crate::ledger::queue::{Grant, Outcome, SettleReason};
use crate::shard::queues::QueueOps;
use crate::telemetry::trace::{BROKER, Event, Object, Step};
use model::batch::{self, Batch, Record, Records};
use model::{ConnectionId, PartitionId};
use std::ops::Range;

impl QueueOps<'_> {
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
