// SPDX-License-Identifier: Apache-2.0
//! The shards of a cluster, with the operator's placement constraints for each: its pool and its pin.
//!
//! Must not know: how a layout is stored, or who obeys it.
//! Invariant: a layout with a higher number has at least as many shards.

use crate::{NodeId, ShardId};
use std::sync::Arc;

/// One version of the cluster's shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// Counts the changes. Layout 0 has the shards with which the cluster began.
    pub number: u64,
    /// One row for each shard, by number.
    pub shards: Vec<ShardRow>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardRow {
    /// The shard belongs on the nodes of this pool. `None` stands for the nodes without a pool.
    pub pool: Option<Arc<str>>,
    /// The shard stays on this node while the node is active.
    pub pin: Option<NodeId>,
}

impl Layout {
    /// Layout 0, without pools and pins.
    pub fn first(shard_count: u32) -> Layout {
        Layout { number: 0, shards: vec![ShardRow::default(); shard_count as usize] }
    }

    pub fn shard_count(&self) -> u32 {
        self.shards.len() as u32
    }

    /// `None` also for an unknown shard.
    pub fn pool(&self, shard: ShardId) -> Option<&Arc<str>> {
        self.shards.get(shard.0 as usize)?.pool.as_ref()
    }
}
