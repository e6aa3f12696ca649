// SPDX-License-Identifier: Apache-2.0
//! Where one partition lives.

use borsh::{BorshDeserialize, BorshSerialize};
use model::{PartitionId, ShardId};

/// A partition's location. Placement is stored, never hashed, so that a partition can move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Placement {
    pub partition: PartitionId,
    pub shard: ShardId,
    /// `leader epoch = epoch_base + shard epoch`. Moving a partition sets the base so that the leader epoch grows.
    pub epoch_base: i32,
}
