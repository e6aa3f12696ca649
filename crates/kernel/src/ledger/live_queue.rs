// SPDX-License-Identifier: Apache-2.0
//! A queue at run time: its declaration, its ledger and its volatile bookkeeping.
//!
//! Owns: the fields that durable and volatile queues share. Must not know: where the queue's records are.

use crate::api::query::Flow;
use crate::api::queue::Queue;
use crate::ledger::queue::{Ledger, Outcome, Overflow};
use model::{Lsn, NamespaceId, PartitionId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A queue with its ledger and runtime state.
#[derive(Debug)]
pub struct LiveQueue {
    pub queue: Arc<Queue>,
    pub namespace: NamespaceId,
    pub ledger: Ledger,
    /// Some record has its own TTL. That record may already be settled.
    pub expires: bool,

    // Volatile.
    /// Outcomes of this drain that are not logged yet.
    pub decided: Vec<Outcome>,
    /// Deliveries wait for this frame, which holds the latest delivery watermark or releases a consume reply.
    pub deliver_after: Lsn,
    /// Monotonic time of the last use.
    pub used_us: u64,
    /// Deadline of the armed timer, or 0.
    pub timer_us: u64,
    /// The queue is scheduled for a turn.
    pub has_turn: bool,
    /// The queue waits behind thousands of others for a turn.
    pub is_postponed: bool,
    /// Traffic counters, allocated on first use.
    pub flow: Option<Box<Flow>>,
    /// This queue's current contribution to the shard-wide totals.
    pub counted: Counted,
}

/// See [`LiveQueue::counted`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Counted {
    pub ready: u64,
    pub unsettled: u64,
}

/// The queues that may refuse records when they are full.
#[derive(Debug, Default)]
pub(crate) struct RefusingQueues(BTreeSet<PartitionId>);

impl RefusingQueues {
    /// Call for each new or changed queue.
    pub(crate) fn put(&mut self, queue: &Queue) {
        match queue.settings.ledger.overflow {
            Overflow::DropHead => self.0.remove(&queue.id),
            Overflow::Reject | Overflow::RejectToDeadLetters => self.0.insert(queue.id),
        };
    }

    pub(crate) fn remove(&mut self, id: PartitionId) {
        self.0.remove(&id);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, id: PartitionId) -> bool {
        self.0.contains(&id)
    }
}

impl LiveQueue {
    pub fn new(namespace: NamespaceId, queue: Arc<Queue>) -> LiveQueue {
        let ledger = Ledger::new(queue.settings.ledger.clone());
        LiveQueue::with(namespace, queue, ledger)
    }

    pub(crate) fn with(namespace: NamespaceId, queue: Arc<Queue>, ledger: Ledger) -> LiveQueue {
        LiveQueue {
            queue,
            namespace,
            ledger,
            expires: false,
            decided: Vec::new(),
            deliver_after: Lsn(0),
            used_us: 0,
            timer_us: 0,
            has_turn: false,
            is_postponed: false,
            flow: None,
            counted: Counted::default(),
        }
    }

    /// Replaces the queue's settings.
    pub fn set_queue(&mut self, queue: Arc<Queue>) {
        self.ledger.set_settings(queue.settings.ledger.clone());
        self.queue = queue;
    }

    pub fn flow(&mut self) -> &mut Flow {
        self.flow.get_or_insert_default()
    }
}
