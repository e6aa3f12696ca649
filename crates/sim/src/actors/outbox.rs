// SPDX-License-Identifier: Apache-2.0
//! One producer's ordered queue of batches for one partition.
//!
//! Owns: the choice of the next batch, and the handling of rejections and disconnects.
//! Must not know: the transport.
//!
//! An idempotent producer retries in order until it gets a response, with at most five batches in flight. A plain
//! producer sends once and may never learn the outcome.

use crate::history::Op;
use model::batch::Batch;
use std::collections::VecDeque;

/// In-flight limit of an idempotent producer per partition, equal to the broker's deduplication window.
pub const IN_FLIGHT_MAX: usize = 5;

/// A batch that is queued or in flight.
#[derive(Clone, Debug)]
pub struct PendingBatch {
    pub op: Op,
    pub first: u64,
    pub count: u32,
    pub batch: Batch,
    /// Number of send attempts.
    pub tries: u32,
    pub in_flight: bool,
    /// The base offset, once acknowledged.
    pub base: Option<u64>,
}

/// The unacknowledged batches of one producer and partition.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    pub numbered: bool,
    pub next_sequence: i32,
    batches: VecDeque<PendingBatch>,
    /// Backoff after a rejection. Sending resumes at this time, once no batch is in flight.
    blocked_until_us: Option<u64>,
    last_acked: Option<PendingBatch>,
}

impl Outbox {
    /// Queues a batch.
    pub fn push(&mut self, pending_batch: PendingBatch) {
        self.batches.push_back(pending_batch);
    }

    /// Whether no batch is queued or in flight.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Number of batches queued or in flight.
    pub fn len(&self) -> usize {
        self.batches.len()
    }

    /// The end of the backoff, if only the backoff blocks sending.
    pub fn due_us(&self) -> Option<u64> {
        self.blocked_until_us.filter(|_| !self.batches.iter().any(|pending_batch| pending_batch.in_flight))
    }

    /// Returns the next batch to send and marks it as in flight.
    pub fn next_batch(&mut self, now_us: u64) -> Option<&PendingBatch> {
        if let Some(until_us) = self.blocked_until_us {
            if now_us < until_us || self.batches.iter().any(|pending_batch| pending_batch.in_flight) {
                return None;
            }
            self.blocked_until_us = None;
        }
        // Batches awaiting a retry count too, so no unanswered batch leaves the broker's deduplication window.
        let unanswered_max = if self.numbered { IN_FLIGHT_MAX } else { usize::MAX };
        let pending_batch =
            self.batches.iter_mut().take(unanswered_max).find(|pending_batch| !pending_batch.in_flight)?;
        pending_batch.in_flight = true;
        pending_batch.tries += 1;
        Some(pending_batch)
    }

    /// Removes an acknowledged batch and records its offset.
    pub fn acked(&mut self, op: Op, base: u64) -> Option<PendingBatch> {
        let mut pending_batch = self.remove(op)?;
        pending_batch.base = Some(base);
        self.last_acked = Some(pending_batch.clone());
        Some(pending_batch)
    }

    /// Removes a batch without a retry.
    pub fn remove(&mut self, op: Op) -> Option<PendingBatch> {
        let at = self.batches.iter().position(|pending_batch| pending_batch.op == op)?;
        self.batches.remove(at)
    }

    /// Is this the oldest unanswered batch?
    pub fn is_front(&self, op: Op) -> bool {
        self.batches.front().is_some_and(|pending_batch| pending_batch.op == op)
    }

    /// Finds the batch of an operation.
    pub fn pending_batch(&self, op: Op) -> Option<&PendingBatch> {
        self.batches.iter().find(|pending_batch| pending_batch.op == op)
    }

    /// Schedules a retry at `at_us` or later.
    pub fn again(&mut self, op: Op, at_us: u64) {
        if let Some(pending_batch) = self.batches.iter_mut().find(|pending_batch| pending_batch.op == op) {
            pending_batch.in_flight = false;
        }
        self.blocked_until_us = Some(self.blocked_until_us.unwrap_or(0).max(at_us));
    }

    /// Handles a disconnect. An idempotent producer will resend everything. For a plain producer, returns the
    /// operations whose outcome is now unknown.
    pub fn disconnected(&mut self) -> Vec<Op> {
        self.blocked_until_us = None;
        if self.numbered {
            for pending_batch in &mut self.batches {
                pending_batch.in_flight = false;
            }
            return Vec::new();
        }
        let lost = self
            .batches
            .iter()
            .filter(|pending_batch| pending_batch.in_flight)
            .map(|pending_batch| pending_batch.op)
            .collect();
        self.batches.retain(|pending_batch| !pending_batch.in_flight);
        lost
    }

    /// The last acknowledged batch, if nothing newer was sent. The broker must recognize it as a duplicate.
    pub fn repeatable(&self) -> Option<&PendingBatch> {
        self.last_acked
            .as_ref()
            .filter(|_| self.numbered && self.batches.iter().all(|pending_batch| pending_batch.tries == 0))
    }

    /// Removes all batches, in order.
    pub fn drain(&mut self) -> Vec<PendingBatch> {
        self.blocked_until_us = None;
        self.batches.drain(..).collect()
    }
}
