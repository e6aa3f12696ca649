// SPDX-License-Identifier: Apache-2.0
//! The part of a status that serves balancing. A node of the previous version neither sends nor reads this part.
//!
//! Must not know: how a node arrives at its report.
//!
//! Shards and nodes are plain numbers. The lists of shards are sorted, and leave out shards with nothing to say.

use super::traffic::Traffic;
use model::{NodeId, ShardId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::members) struct Report {
    /// For held shards: KiB a second, and commands a second.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) traffic: Vec<(u32, (u32, u32))>,
    /// For held shards that came from a stopped, drained or dead node: that node, the shard's *home*.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) homes: Vec<(u32, u32)>,
    /// For shards that an active node is handing over.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) reasons: Vec<(u32, Reason)>,
    /// From the planner alone: one plan for each pool that is placed by traffic.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) plans: Vec<PoolPlan>,
}

/// The moves that the planner proposes or has released for one pool. A balanced pool has no steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PoolPlan {
    pub pool: String,
    pub steps: Vec<Step>,
    /// The steps bring shards back to their homes.
    pub is_return: bool,
    /// `None` releases the steps.
    pub wait: Option<Wait>,
}

/// A step is open while `epoch` is the shard's latest claim, so no step runs twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Step {
    pub shard: u32,
    pub epoch: u32,
    pub to: u32,
}

/// The cause of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// The move evens out the load.
    Traffic,
    /// The shard goes back to the node that had the shard before a restart, a drain or a failure.
    Return,
    /// An operator has moved or pinned the shard.
    Operator,
    /// The shard goes to a node of its pool.
    Pool,
    Drain,
    Stop,
    /// The former owner died, or lost the bucket or its peers.
    Failure,
    /// The move evens out the numbers of shards. A reason of a later version reads as this one.
    #[serde(other)]
    Count,
}

/// The condition for which a planned move waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wait {
    /// The receiver has just started or recovered, or lacks a link to the giver.
    Receiver,
    /// The imbalance has not yet lasted for a whole window.
    Persistence,
    /// The move would harm the balance under traffic of the last twelve windows.
    PastTraffic,
    /// Operators get a tenth of a window to read the plan.
    Notice,
    /// Other moves come first. A condition of a later version reads as this one.
    #[serde(other)]
    Turn,
}

impl Report {
    pub(super) fn traffic(&self, shard: ShardId) -> Traffic {
        let (kib_per_s, commands_per_s) = find(&self.traffic, shard).unwrap_or_default();
        Traffic { kib_per_s, commands_per_s }
    }

    pub(super) fn home(&self, shard: ShardId) -> Option<NodeId> {
        find(&self.homes, shard).map(NodeId)
    }

    pub(super) fn reason(&self, shard: ShardId) -> Option<Reason> {
        find(&self.reasons, shard)
    }
}

fn find<T: Copy>(list: &[(u32, T)], shard: ShardId) -> Option<T> {
    list.binary_search_by_key(&shard.0, |(number, _)| *number).ok().map(|at| list[at].1)
}
