// SPDX-License-Identifier: Apache-2.0
//! The settings of a shard, fixed when the shard opens.

use crate::api::check::Validator;
use crate::mirror::ancestry::HistoryId;
use model::ShardId;
use model::format::FormatGate;
use model::limits::BLOCK_BYTES;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The default of [`ShardConfig::shared_bytes_min`]. A shared run costs each queue about 100 bytes of memory until
/// consumed.
pub const SHARED_BYTES_MIN: u64 = 16 * 1024;

/// The default of [`ShardConfig::whole_queues_max`]. Up to this width, a burst reaches each consumer in one write.
pub const WHOLE_QUEUES_MAX: usize = 2_048;

/// The default of [`ShardConfig::merged_bytes_max`].
pub const MERGED_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;

/// A bucket has no size. Limits that follow from the size of the disk use this figure instead.
pub const BUCKET_BYTES: u64 = 1 << 40;

/// The default of [`ShardConfig::queue_cache_bytes_max`].
pub const QUEUE_CACHE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Settings that are fixed when a shard opens.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    pub shard: ShardId,
    /// The number of shards at the opening. [`crate::Shard::set_layout`] raises the number.
    pub shard_count: u32,
    /// The newest format that the shard may write. An operator can raise the value while the shard runs.
    pub format: FormatGate,
    /// The blobs are in an object store, where round trips are slow and no write is ever torn.
    pub is_in_bucket: bool,
    /// Size limit of the memory tail, the unspilled WAL. A spill starts at half of the limit, and pacing at three
    /// quarters.
    pub tail_bytes_max: u64,
    /// Batches of at least this size stay in their WAL slot, if the WAL supports lending.
    pub lent_batch_bytes_min: u64,
    /// A segment stores consecutive shared records once if they reach this size. Shorter sequences are copied per
    /// queue.
    pub shared_bytes_min: u64,
    /// Records for more queues are appended in slices.
    pub whole_queues_max: usize,
    /// Segments move to a bucket, where WAL slots cannot follow. The shard borrows none, and returns its old slots.
    pub is_tiered: bool,
    /// No segment grows beyond this size by merging.
    pub merged_bytes_max: u64,
    /// The size of the disk. A bucket counts as [`BUCKET_BYTES`].
    pub storage_bytes: u64,
    pub declared: DeclaredBudget,
    /// Memory budget for verified blocks: recent large batches, earlier reads and read-ahead.
    pub block_cache_bytes_max: u64,
    /// Memory budget for records that queues have read from storage and not yet delivered.
    pub queue_cache_bytes_max: u64,
    /// Interval between retention passes.
    pub retention_check_ms: u64,
    /// Deleted topics and operators' trims stay recoverable for this long. 0 erases at once.
    pub recoverable_ms: u64,
    /// The driver sets this flag while the disk is nearly full. Recoverable data is then erased.
    pub is_disk_short: Arc<AtomicBool>,
    /// The shard stores the time, so that its next start notices a clock that is far ahead (`journal/clock.rs`).
    pub stores_time: bool,
    /// The start skips that comparison, because an operator knows that the stop was long.
    pub trusts_clock_at_start: bool,
    /// Memory budget for the volatile queues of all shards that share `volatile_used`. At the limit they reject
    /// publishes.
    pub volatile_bytes_max: u64,
    pub volatile_used: SharedUsage,
    /// Memory budget for timed leases: two thirds for waiting commands, and one third for cached batches.
    pub lease_bytes_max: u64,
    /// Disk budget for volatile queues. Their newest records move to disk once half of the memory budget is used.
    pub scratch_bytes_max: u64,
    /// Idle producers expire after this time.
    pub producer_expiry_ms: u64,
    /// Maximum producer windows in the shard, one per producer and partition. The longest idle are evicted first.
    pub producers_max: u32,
    /// The random part of this cluster's producer ids (`catalog/meta.rs`).
    pub producer_prefix: u16,
    /// The driver draws this number afresh for each opening. Offline tools leave it unknown.
    pub history: HistoryId,
    /// A writer without a transaction expires after this time.
    pub transactional_id_expiry_ms: u64,
    /// Validates the records for topics with a check. Without a validator, as in offline tools, every record passes.
    pub validator: Option<Arc<dyn Validator>>,
}

impl Default for ShardConfig {
    fn default() -> ShardConfig {
        ShardConfig {
            shard: ShardId::META,
            shard_count: 1,
            format: FormatGate::default(),
            is_in_bucket: false,
            tail_bytes_max: 256 * 1024 * 1024,
            lent_batch_bytes_min: BLOCK_BYTES as u64,
            shared_bytes_min: SHARED_BYTES_MIN,
            whole_queues_max: WHOLE_QUEUES_MAX,
            is_tiered: false,
            merged_bytes_max: MERGED_BYTES_MAX,
            storage_bytes: BUCKET_BYTES,
            declared: DeclaredBudget::new(u64::MAX, 1),
            block_cache_bytes_max: 64 * 1024 * 1024,
            queue_cache_bytes_max: QUEUE_CACHE_BYTES_MAX,
            retention_check_ms: 5_000,
            recoverable_ms: 0,
            is_disk_short: Arc::default(),
            stores_time: false,
            trusts_clock_at_start: false,
            volatile_bytes_max: 256 * 1024 * 1024,
            volatile_used: SharedUsage::default(),
            lease_bytes_max: 96 * 1024 * 1024,
            scratch_bytes_max: 0,
            producer_expiry_ms: 24 * 60 * 60 * 1000,
            producers_max: 1_000_000,
            producer_prefix: 0,
            history: HistoryId::UNKNOWN,
            transactional_id_expiry_ms: 7 * 24 * 60 * 60 * 1000,
            validator: None,
        }
    }
}

/// One shard's part of the node's budgets, which changes as the node gains and loses shards.
///
/// Each field replaces the field of [`ShardConfig`] with the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budgets {
    pub tail_bytes_max: u64,
    pub block_cache_bytes_max: u64,
    pub queue_cache_bytes_max: u64,
    pub lease_bytes_max: u64,
    pub scratch_bytes_max: u64,
    pub producers_max: u32,
}

impl ShardConfig {
    pub fn set_budgets(&mut self, budgets: Budgets) {
        Budgets {
            tail_bytes_max: self.tail_bytes_max,
            block_cache_bytes_max: self.block_cache_bytes_max,
            queue_cache_bytes_max: self.queue_cache_bytes_max,
            lease_bytes_max: self.lease_bytes_max,
            scratch_bytes_max: self.scratch_bytes_max,
            producers_max: self.producers_max,
        } = budgets;
    }
}

/// The use of a budget that the shards of a node share, because a fixed part could be smaller than one message.
#[derive(Clone, Debug, Default)]
pub struct SharedUsage(Arc<AtomicU64>);

/// One shard's part of a [`SharedUsage`], as of the end of its last drain. Dropping the part frees its bytes.
#[derive(Debug, Default)]
pub(crate) struct UsagePart {
    total: SharedUsage,
    bytes: u64,
}

impl SharedUsage {
    pub(crate) fn part(&self) -> UsagePart {
        UsagePart { total: self.clone(), bytes: 0 }
    }
}

impl UsagePart {
    pub(crate) fn report(&mut self, bytes: u64) {
        if bytes != self.bytes {
            self.total.0.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }
    }

    /// The usage of all other shards.
    pub(crate) fn bytes_beside(&self) -> u64 {
        self.total.0.load(Ordering::Relaxed) - self.bytes
    }
}

impl Drop for UsagePart {
    fn drop(&mut self) {
        self.report(0);
    }
}

/// The node's memory for declared objects and for the coordinators' state. Each shard gets a clone of one budget.
///
/// One home shard can hold nearly all objects, so the shards share the budget instead of splitting it. Each shard
/// reports its usage at the end of a drain. Concurrent drains can therefore overshoot by their own declarations.
#[derive(Clone, Debug)]
pub struct DeclaredBudget {
    pub bytes_max: u64,
    used_bytes_by_shard: Arc<[AtomicU64]>,
}

impl DeclaredBudget {
    pub fn new(bytes_max: u64, shard_count: u32) -> DeclaredBudget {
        DeclaredBudget { bytes_max, used_bytes_by_shard: (0..shard_count).map(|_| AtomicU64::new(0)).collect() }
    }

    /// Records a shard's usage. A driver reports 0 when the shard leaves the node.
    pub fn report(&self, shard: ShardId, bytes: u64) {
        // Skipping an equal value keeps the cache line shared between the shards' threads.
        if let Some(used) = self.used_bytes_by_shard.get(shard.0 as usize)
            && used.load(Ordering::Relaxed) != bytes
        {
            used.store(bytes, Ordering::Relaxed);
        }
    }

    /// The usage of all other shards.
    pub(crate) fn bytes_beside(&self, shard: ShardId) -> u64 {
        let others = (0..).zip(self.used_bytes_by_shard.iter()).filter(|(number, _)| ShardId(*number) != shard);
        others.map(|(_, used)| used.load(Ordering::Relaxed)).sum()
    }
}
