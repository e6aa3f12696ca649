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
pub const UNDER_WAY_MAX: usize = 5;

/// A batch that is queued or in flight.
#[derive(Clone, Debug)]
pub struct PendingDelivery {
    pub op: Op,
    pub first: u64,
    pub count: u32,
    pub batch: Batch,
    /// Number of send attempts.
    pub tries: u32,
    pub under_way: bool,
    /// The base offset, once acknowledged.
    pub base: Option<u64>,
}

/// The unacknowledged batches of one producer and partition.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    pub numbered: bool,
    pub next_sequence: i32,
    parcels: VecDeque<PendingDelivery>,
    /// Backoff after a rejection. Sending resumes at this time, once no batch is in flight.
    blocked_until_us: Option<u64>,
    last_acked: Option<PendingDelivery>,
}

impl Outbox {
    /// Queues a batch.
    pub fn push(&mut self, parcel: PendingDelivery) {
        self.parcels.push_back(parcel);
    }

    /// Whether no batch is queued or in flight.
    pub fn is_empty(&self) -> bool {
        self.parcels.is_empty()
    }

    /// Number of batches queued or in flight.
    pub fn len(&self) -> usize {
        self.parcels.len()
    }

    /// The end of the backoff, if only the backoff blocks sending.
    pub fn due_us(&self) -> Option<u64> {
        self.blocked_until_us.filter(|_| !self.parcels.iter().any(|parcel| parcel.under_way))
    }

    /// Returns the next batch to send and marks it as in flight.
    pub fn next_parcel(&mut self, now_us: u64) -> Option<&PendingDelivery> {
        if let Some(until_us) = self.blocked_until_us {
            if now_us < until_us || self.parcels.iter().any(|parcel| parcel.under_way) {
                return None;
            }
            self.blocked_until_us = None;
        }
        // Batches awaiting a retry count too, so no unanswered batch leaves the broker's deduplication window.
        let unanswered_max = if self.numbered { UNDER_WAY_MAX } else { usize::MAX };
        let parcel = self.parcels.iter_mut().take(unanswered_max).find(|parcel| !parcel.under_way)?;
        parcel.under_way = true;
        parcel.tries += 1;
        Some(parcel)
    }

    /// Removes an acknowledged batch and records its offset.
    pub fn acked(&mut self, op: Op, base: u64) -> Option<PendingDelivery> {
        let mut parcel = self.remove(op)?;
        parcel.base = Some(base);
        self.last_acked = Some(parcel.clone());
        Some(parcel)
    }

    /// Removes a batch without a retry.
    pub fn remove(&mut self, op: Op) -> Option<PendingDelivery> {
        let at = self.parcels.iter().position(|parcel| parcel.op == op)?;
        self.parcels.remove(at)
    }

    /// Is this the oldest unanswered batch?
    pub fn is_front(&self, op: Op) -> bool {
        self.parcels.front().is_some_and(|parcel| parcel.op == op)
    }

    /// Finds the batch of an operation.
    pub fn parcel(&self, op: Op) -> Option<&PendingDelivery> {
        self.parcels.iter().find(|parcel| parcel.op == op)
    }

    /// Schedules a retry at `at_us` or later.
    pub fn again(&mut self, op: Op, at_us: u64) {
        if let Some(parcel) = self.parcels.iter_mut().find(|parcel| parcel.op == op) {
            parcel.under_way = false;
        }
        self.blocked_until_us = Some(self.blocked_until_us.unwrap_or(0).max(at_us));
    }

    /// Handles a disconnect. An idempotent producer will resend everything. For a plain producer, returns the
    /// operations whose outcome is now unknown.
    pub fn disconnected(&mut self) -> Vec<Op> {
        self.blocked_until_us = None;
        if self.numbered {
            for parcel in &mut self.parcels {
                parcel.under_way = false;
            }
            return Vec::new();
        }
        let lost = self.parcels.iter().filter(|parcel| parcel.under_way).map(|parcel| parcel.op).collect();
        self.parcels.retain(|parcel| !parcel.under_way);
        lost
    }

    /// The last acknowledged batch, if nothing newer was sent. The broker must recognize it as a duplicate.
    pub fn repeatable(&self) -> Option<&PendingDelivery> {
        self.last_acked.as_ref().filter(|_| self.numbered && self.parcels.iter().all(|parcel| parcel.tries == 0))
    }

    /// Removes all batches, in order.
    pub fn drain(&mut self) -> Vec<PendingDelivery> {
        self.blocked_until_us = None;
        self.parcels.drain(..).collect()
    }
}
