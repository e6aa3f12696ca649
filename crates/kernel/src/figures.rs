// SPDX-License-Identifier: Apache-2.0
//! The counters and gauges that a shard reports.

use crate::survey::Flow;
use model::Lsn;

/// Figures for `/metrics` and for tests; all cheap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardFigures {
    pub partitions: u64,
    pub topics: u64,
    pub producers: u64,
    pub tail_bytes: u64,
    pub tail_batches: u64,
    pub segment_count: u64,
    /// With those of log slots that they have.
    pub segment_bytes: u64,
    /// Slots of the log in which records of segments stand.
    pub lent_slots: u64,
    /// Of runs in them that a partition refers to.
    pub segment_live_bytes: u64,
    pub applied: Lsn,
    pub durable: Lsn,
    pub appended_batches: u64,
    pub appended_records: u64,
    pub appended_bytes: u64,
    pub read_bytes: u64,
    pub cold_read_bytes: u64,
    /// Cold reads that found what they wanted read ahead, or on its way.
    pub read_ahead_hits: u64,
    /// What was read ahead and is held, or on its way.
    pub read_ahead_bytes: u64,
    pub spills: u64,
    pub spill_failures: u64,
    /// Times that what is set aside for a full disk was used.
    pub reserve_uses: u64,
    /// It is in use: publishes are refused until it is whole again.
    pub reserve_in_use: bool,
    /// Bytes of batches that were not copied into a segment, because the log lent it the slots in which they stand.
    pub spilled_in_place_bytes: u64,
    /// Slots that went back to the log when their segments were removed.
    pub lent_slots_freed: u64,
    pub checkpoints: u64,
    pub merges: u64,
    /// What merges have read of their sources, and in how many reads.
    pub merge_reads: u64,
    pub merge_read_bytes: u64,
    pub compactions: u64,
    /// A spill with its checkpoint is under way.
    pub spill_running: bool,
    /// Stored bytes that retention has removed.
    pub retention_bytes: u64,
    pub parked_publishes: u64,
    pub duplicate_publishes: u64,
    /// Batches whose compressed records turned out not to be well formed when a reader inside the broker opened them.
    pub malformed_batches: u64,
    pub corrupt_reads: u64,
    pub queues: u64,
    pub queue_consumers: u64,
    /// Records in queues: for the next consumer, and given to one or held back.
    pub queue_ready: u64,
    pub queue_unsettled: u64,
    /// Of volatile queues, on the medium.
    pub scratch_bytes: u64,
    /// Records that came for queues, each once, and those for which there was none.
    pub queue_received: u64,
    pub queue_unroutable: u64,
    /// Of all queues, gone ones too.
    pub queue_flow: Flow,
}
