// SPDX-License-Identifier: Apache-2.0
//! Keeps expendable records from displacing the records that a publisher was promised.
//!
//! Owns: the way in which one queue takes one arriving batch. Must not know: which records a protocol calls expendable.
//!
//! Invariant: expendable records join only while all ready records fit into a fraction of the length limits. They
//! therefore never hold more than that fraction, apart from one batch that finds the queue empty. The rule needs no
//! state, so a restart changes nothing.

use crate::drops::DropReason;
use crate::live_queue::LiveQueue;
use crate::queue::Shedding;
use crate::queue_ledger::Overflow;
use crate::shard::queues::QueueOps;
use crate::shard::queues::intake::QueueBatch;

/// The way in which a queue takes an arriving batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intake {
    Append,
    /// Record by record, until the queue is full.
    Offer,
    /// The queue leaves the expendable batch out. A queue that asks for nothing while idle counts no drop.
    Shed(Option<DropReason>),
}

impl QueueOps<'_> {
    pub(super) fn intake_of(&self, live: &LiveQueue, incoming: QueueBatch<'_>) -> Intake {
        if incoming.is_expendable
            && let Some(shed) = self.shedding_of(live, incoming)
        {
            return shed;
        }
        if live.ledger.settings().overflow == Overflow::DropHead { Intake::Append } else { Intake::Offer }
    }

    fn shedding_of(&self, live: &LiveQueue, incoming: QueueBatch<'_>) -> Option<Intake> {
        let (is_idle, is_crowded) = (live.ledger.consumer_count() == 0, is_crowded(live, incoming));
        if !is_idle && !is_crowded {
            return None;
        }
        let mut coordinators = self.journal.state().coordinators.values();
        match coordinators.find_map(|hosted| hosted.machine.shedding(&live.queue.name))? {
            Shedding::WhenCrowdedOrIdle if is_idle => Some(Intake::Shed(None)),
            Shedding::WhenCrowded | Shedding::WhenCrowdedOrIdle => {
                is_crowded.then_some(Intake::Shed(Some(DropReason::Shed)))
            }
        }
    }
}

fn is_crowded(live: &LiveQueue, incoming: QueueBatch<'_>) -> bool {
    if live.ledger.is_empty() {
        return false;
    }
    let (depth, limits, header) = (live.ledger.depth(), live.ledger.settings(), incoming.batch.header());
    let divisor = live.queue.settings.life.expendable_divisor();
    let exceeds = |amount: u64, max: Option<u64>| max.is_some_and(|max| amount.saturating_mul(divisor) > max);
    depth.ready > 0
        && (exceeds(depth.ready + header.record_count.max(0) as u64, limits.records_max)
            || exceeds(depth.ready_bytes + header.bytes as u64, limits.bytes_max))
}
