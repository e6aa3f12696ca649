// SPDX-License-Identifier: Apache-2.0
//! A queue at run time: its declaration, its ledger and its volatile bookkeeping.
//!
//! Owns: the fields that durable and volatile queues share. Must not know: where the queue's records are.

use crate::queue::Queue;
use crate::subscription::{Ledger, Outcome};
use crate::survey::Flow;
use model::{Lsn, NamespaceId};
use std::sync::Arc;

/// A queue with what moves in it.
#[derive(Debug)]
pub struct LiveQueue {
    pub queue: Arc<Queue>,
    pub namespace: NamespaceId,
    pub ledger: Ledger,
    /// Some record expires by itself, perhaps one that is settled by now.
    pub expires: bool,

    // Volatile.
    /// What the ledger has decided in this drain, and no frame holds yet.
    pub decided: Vec<Outcome>,
    /// What is delivered waits for this frame: the last that says how far records may have been, or for which a consumer's own answer waits.
    pub deliver_after: Lsn,
    /// When somebody last had a use for it (monotonic microseconds).
    pub used_us: u64,
    /// A timer is set for then; 0: none is.
    pub timer_us: u64,
    /// It has a turn at the end of this drain.
    pub has_turn: bool,
    /// Queues that nothing has come to have none.
    pub flow: Option<Box<Flow>>,
    /// What of it is in the sums over all queues.
    pub counted: Counted,
}

/// See [`LiveQueue::counted`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Counted {
    pub ready: u64,
    pub unsettled: u64,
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
            flow: None,
            counted: Counted::default(),
        }
    }

    /// The same queue, with other settings.
    pub fn set_queue(&mut self, queue: Arc<Queue>) {
        self.ledger.set_settings(queue.settings.ledger.clone());
        self.queue = queue;
    }

    pub fn flow(&mut self) -> &mut Flow {
        self.flow.get_or_insert_default()
    }
}
