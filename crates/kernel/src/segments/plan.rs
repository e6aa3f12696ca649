// SPDX-License-Identifier: Apache-2.0
//! The plan of a segment: the batches that a spill has captured, by partition.
//!
//! Owns: the plan's shape. Must not know: how the batches are packed, shared or written.

use crate::api::origin::Origin;
use crate::format::v1::segment::BlockLocation;
use bytes::Bytes;
use model::{Offset, PartitionId, ShardEpoch, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// The contents of a segment to build.
#[derive(Clone, Debug)]
pub struct SegmentPlan {
    pub shard: ShardId,
    pub epoch: ShardEpoch,
    pub number: u64,
    /// In any order; empty chunks are skipped. Chunks of one partition become separate runs, because other segments may
    /// hold the offsets between them.
    pub chunks: Vec<PartitionChunk>,
    /// Batches that stay in their WAL slots.
    pub lent: BTreeMap<(PartitionId, Offset), BlockLocation>,
    /// See [`crate::api::config::ShardConfig::shared_bytes_min`].
    pub shared_bytes_min: u64,
    /// The partitions whose terms the segment indexes.
    pub indexed: BTreeSet<PartitionId>,
}

/// One partition's batches in a segment plan.
#[derive(Clone, Debug)]
pub struct PartitionChunk {
    pub partition: PartitionId,
    /// Sorted by offset, without overlap. Gaps are allowed.
    pub batches: Vec<PlannedBatch>,
}

/// One whole batch with its final leader epoch.
#[derive(Clone, Debug)]
pub struct PlannedBatch {
    /// Identifies a shared batch across queues; 0 if unshared.
    pub name: u64,
    /// A shared batch may carry another queue's base offset.
    pub bytes: Bytes,
    pub base_offset: Offset,
    /// The last record's offset is `base_offset + last_delta`.
    pub last_delta: u32,
    pub max_timestamp_ms: i64,
    /// Head-built batches are packed with their neighbours.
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

    /// The bytes, patched with this partition's base offset if necessary.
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
