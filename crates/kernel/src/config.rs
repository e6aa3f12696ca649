// SPDX-License-Identifier: Apache-2.0
//! The settings of a shard, fixed when the shard opens.

use model::ShardId;
use model::limits::BLOCK_BYTES;

/// See [`ShardConfig::shared_bytes_min`]: to share it takes a hundred bytes of memory for each queue as long as it waits there.
pub const SHARED_BYTES_MIN: u64 = 16 * 1024;

/// What is fixed when a shard is opened.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    pub shard: ShardId,
    pub shard_count: u32,
    /// The memory tail (= the unspilled log) may take this many bytes; a spill starts at half of it, admission slows from three
    /// quarters.
    pub tail_bytes_max: u64,
    /// Batches of so many bytes or more stay where the log has them, if the log lends.
    pub lent_batch_bytes_min: u64,
    /// What several queues have stands in a segment once where it is so many bytes one after another. Less is copied for each.
    pub shared_bytes_min: u64,
    /// What was read ahead of cold readers may take this many bytes.
    pub read_ahead_bytes_max: u64,
    /// How often retention is looked at.
    pub retention_check_ms: u64,
    /// Records of volatile queues may take this many bytes of memory. Beyond, they refuse what is sent to them.
    pub volatile_bytes_max: u64,
    /// From half of that on, the newest of them rest on the medium, where they may take this many bytes.
    pub scratch_bytes_max: u64,
    /// Idle producers are forgotten after this.
    pub producer_expiry_ms: u64,
    /// Most producers remembered by the shard, counted per partition; the longest idle are forgotten first.
    pub producers_max: u32,
}

impl Default for ShardConfig {
    fn default() -> ShardConfig {
        ShardConfig {
            shard: ShardId::META,
            shard_count: 1,
            tail_bytes_max: 256 * 1024 * 1024,
            lent_batch_bytes_min: BLOCK_BYTES as u64,
            shared_bytes_min: SHARED_BYTES_MIN,
            read_ahead_bytes_max: 32 * 1024 * 1024,
            retention_check_ms: 5_000,
            volatile_bytes_max: 256 * 1024 * 1024,
            scratch_bytes_max: 0,
            producer_expiry_ms: 24 * 60 * 60 * 1000,
            producers_max: 1_000_000,
        }
    }
}
