// SPDX-License-Identifier: Apache-2.0
//! The plan of a segment: the batches that a spill has captured, by partition.
//!
//! Owns: the plan's shape. Must not know: how the batches are packed, shared or written.

use crate::format::v1::segment::Place;
use crate::origin::Origin;
use bytes::Bytes;
use model::{Offset, PartitionId, ShardEpoch, ShardId};
use std::collections::BTreeMap;

/// What shall stand in a segment.
#[derive(Clone, Debug)]
pub struct SegmentPlan {
    pub shard: ShardId,
    pub epoch: ShardEpoch,
    pub number: u64,
    /// In any order. One without batches is left out; those of one partition do not join up, and other segments may have what stands between.
    pub pieces: Vec<PartitionPiece>,
    /// Batches that stand in slots of the log, and stay there.
    pub lent: BTreeMap<(PartitionId, Offset), Place>,
    /// See [`crate::config::ShardConfig::shared_bytes_min`].
    pub shared_bytes_min: u64,
}

/// One partition's part of it.
#[derive(Clone, Debug)]
pub struct PartitionPiece {
    pub partition: PartitionId,
    /// By offset, ascending, not overlapping; gaps are allowed.
    pub batches: Vec<PlannedBatch>,
}

/// One whole batch, leader epoch in place.
#[derive(Clone, Debug)]
pub struct PlannedBatch {
    /// The same in all queues that share it; 0: none does.
    pub name: u64,
    /// If others share it, they may state an offset that it has there.
    pub bytes: Bytes,
    pub base_offset: Offset,
    /// The last record's offset is `base_offset + last_delta`.
    pub last_delta: u32,
    pub max_timestamp_ms: i64,
    /// Those that a head made are packed with their neighbours.
    pub origin: Origin,
}

impl PlannedBatch {
    pub(super) fn last_offset(&self) -> Offset {
        self.base_offset.plus(u64::from(self.last_delta))
    }

    /// The offset after its last record.
    pub(super) fn end(&self) -> Offset {
        self.last_offset().plus(1)
    }

    /// Its bytes with its own offset.
    pub(super) fn own_bytes(&self) -> Bytes {
        let base_offset = self.base_offset.0.to_be_bytes();
        if self.bytes.starts_with(&base_offset) {
            return self.bytes.clone();
        }
        let mut own = self.bytes.to_vec();
        own[..8].copy_from_slice(&base_offset);
        own.into()
    }
}
