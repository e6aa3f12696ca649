// SPDX-License-Identifier: Apache-2.0
//! A durable queue as the source of timed leases (`shard/leases/`).
//!
//! Owns: removing the records that the group has settled. Must not know: the group's leases.
//!
//! The queue's own ledger sees a leased record as ready, so the queue refuses consumers while a group reads the queue.

use crate::queue::QueueError;
use crate::shard::queues::{QueueOps, Queues};
use crate::survey::Flow;
use model::{Now, PartitionId};

impl Queues {
    /// Converts a time to the queue clock, which never jumps.
    pub(in crate::shard) fn time(&self, now: Now) -> Now {
        self.clock.at(now)
    }
}

impl QueueOps<'_> {
    /// Settles and logs records, given by key and value size.
    pub(in crate::shard) fn remove_leased(&mut self, id: PartitionId, records: &[(u64, u32)]) {
        let Some(live) = self.queue_with_turn(id) else { return };
        records.iter().for_each(|(key, bytes)| live.ledger.remove(*key, *bytes, &mut live.decided));
        self.count_flow(id, Flow { acked: records.len() as u64, ..Flow::default() });
        self.log_decided(id);
    }

    /// Counts the queue as used until a monotonic time. Ignores a topic's partition.
    pub(in crate::shard) fn keep_until(&mut self, id: PartitionId, until_us: u64) {
        if let Some(live) = self.queue_uncaptured(id) {
            live.used_us = live.used_us.max(until_us);
        }
    }

    /// Passes a queue that no group reads.
    pub(super) fn without_group(&self, id: PartitionId) -> Result<PartitionId, QueueError> {
        let has_group = self.journal.state().ledgers.partitions.contains(&id);
        if has_group { Err(QueueError::Locked) } else { Ok(id) }
    }
}
