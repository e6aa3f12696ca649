// SPDX-License-Identifier: Apache-2.0
//! Keeps best-effort records from displacing records with a delivery guarantee, and from waiting for the disk.
//!
//! Owns: the way in which one queue takes one arriving batch. Must not know: which records a protocol calls
//! best-effort.
//!
//! Invariant: best-effort records join only while all ready records fit into a fraction of the length limits. They
//! therefore never hold more than that fraction, apart from one batch that finds the queue empty. The rule needs no
//! state, so a restart changes nothing.

use super::intake::{QueueBatch, published};
use crate::api::demand::RECORD_OVERHEAD_BYTES;
use crate::api::query::Flow;
use crate::api::queue::{Shedding, VOLATILE_FROM};
use crate::ledger::live_queue::LiveQueue;
use crate::ledger::queue::Overflow;
use crate::shard::queues::QueueOps;
use crate::shard::queues::store::records::FoundRecord;
use crate::telemetry::drops::DropReason;
use model::PartitionId;
use model::batch::{self, Records};

/// The way in which a queue takes an arriving batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard::queues) enum Intake {
    Append,
    /// Record by record, until the queue is full.
    Offer,
    /// Straight to the consumers. The best-effort batch is never stored, so the batch costs no sync.
    Pass,
    /// The best-effort batch is discarded. `None` counts no drop: the queue wants no such records while it has no
    /// consumer.
    Shed(Option<DropReason>),
}

impl QueueOps<'_> {
    pub(super) fn intake_of(&self, live: &LiveQueue, incoming: QueueBatch<'_>) -> Intake {
        if incoming.is_best_effort
            && let Some(shed) = self.shedding_of(live, incoming)
        {
            return shed;
        }
        if live.ledger.settings().overflow == Overflow::DropHead { Intake::Append } else { Intake::Offer }
    }

    fn shedding_of(&self, live: &LiveQueue, incoming: QueueBatch<'_>) -> Option<Intake> {
        let is_idle = live.ledger.consumer_count() == 0;
        let is_crowded = is_crowded(live, incoming);
        let is_durable = live.queue.id.0 < VOLATILE_FROM;
        if !is_idle && !is_crowded && !is_durable {
            return None;
        }
        match self.journal.state().converters().find_map(|converter| converter.shedding(&live.queue.name)) {
            Some(Shedding::WhenCrowdedOrIdle) if is_idle => Some(Intake::Shed(None)),
            Some(_) if is_crowded => Some(Intake::Shed(Some(DropReason::Shed))),
            Some(_) if is_durable && !is_idle && live.ledger.depth().ready == 0 => Some(Intake::Pass),
            _ => Some(self.storing(incoming)).filter(|intake| is_durable && *intake != Intake::Append),
        }
    }

    /// How a durable destination takes a batch: it appends, but discards a best-effort batch while storage is full.
    pub(super) fn storing(&self, incoming: QueueBatch<'_>) -> Intake {
        let is_shed = incoming.is_best_effort && self.journal.is_storage_full();
        if is_shed { Intake::Shed(Some(DropReason::StorageFull)) } else { Intake::Append }
    }

    /// Hands a batch to the consumers of a queue without ready records. If they lack credit or fetch memory, falls back
    /// to the result of `storing`.
    pub(in crate::shard::queues) fn pass(&mut self, id: PartitionId, incoming: QueueBatch<'_>) -> Intake {
        let QueueBatch { batch, origin, .. } = incoming;
        let Ok(inner) = batch::inflate(batch.bytes(), batch.header()) else { return self.storing(incoming) };
        let charged_bytes = inner.len() as u64 + batch.header().record_count.max(0) as u64 * RECORD_OVERHEAD_BYTES;
        if charged_bytes > self.journal.spare_bytes() {
            return self.storing(incoming);
        }
        // Earlier deliveries may still wait for the queue's last frame. Wait for it too, so as not to overtake them.
        let after = self.queue_lsn(id);
        let mut last = None;
        for record in Records::of(&inner, batch.header()).map_while(Result::ok) {
            let bytes = record.value.map_or(0, <[u8]>::len) as u32;
            let Some(grant) = self.queue_uncaptured(id).and_then(|live| live.ledger.pass(bytes, last)) else {
                return self.storing(incoming);
            };
            last = grant.consumer;
            let found = FoundRecord::unstored(&record, inner.slice_ref(record.fields), origin);
            let delivery = self.delivery(id, &grant, &found);
            self.journal.pack(grant.connection, after, delivery, found.place());
        }
        self.journal.spend_spare(charged_bytes);
        let flow = published(batch);
        self.count_flow(id, Flow { delivered_no_ack: flow.published, ..flow });
        Intake::Pass
    }
}

fn is_crowded(live: &LiveQueue, incoming: QueueBatch<'_>) -> bool {
    if live.ledger.is_empty() {
        return false;
    }
    let depth = live.ledger.depth();
    let limits = live.ledger.settings();
    let header = incoming.batch.header();
    let divisor = live.queue.settings.life.best_effort_divisor();
    let exceeds = |amount: u64, max: Option<u64>| max.is_some_and(|max| amount.saturating_mul(divisor) > max);
    depth.ready > 0
        && (exceeds(depth.ready + header.record_count.max(0) as u64, limits.records_max)
            || exceeds(depth.ready_bytes + header.bytes as u64, limits.bytes_max))
}
