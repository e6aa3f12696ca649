// SPDX-License-Identifier: Apache-2.0
//! The load of each node against the mean, and the planned and past moves of shards.
//!
//! Owns: the shapes. Must not know: how the cluster decides on a move.
//!
//! A *load* is the bytes of records a second, and 1 KiB for each command, averaged over `cluster.balance_window_ms`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The balance of the cluster. All lists are empty outside a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Placement {
    /// The active nodes.
    pub nodes: Vec<NodeShare>,
    /// The moves that will follow if nothing changes, in their order; at most 256.
    pub planned: Vec<PlacementMove>,
    /// The last 200 moves since the answering node started, the newest first.
    pub moves: Vec<PlacementMove>,
}

/// A node's share of its pool's load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeShare {
    /// The node's id.
    pub id: u32,
    /// The node's pool; null for the default pool.
    pub pool: Option<String>,
    /// The setting `node.capacity`.
    pub capacity: u32,
    /// The load of the node's shards: bytes a second, and 1 KiB for each command.
    pub load: u64,
    /// The load for each unit of capacity, in percent of the pool's mean; null in a pool without load.
    pub percent_of_mean: Option<u64>,
}

/// A planned or past move of a shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PlacementMove {
    /// The shard's number.
    pub shard: u32,
    /// The node that gives the shard.
    pub from: u32,
    /// The node that gets the shard.
    pub to: u32,
    /// The shard's load: bytes a second, and 1 KiB for each command.
    pub load: u64,
    /// The cause of the move.
    pub reason: MoveReason,
    /// The condition for which a planned move waits; null once the move begins.
    pub waits_for: Option<MoveWait>,
    /// The end of a past move, in milliseconds since 1970.
    pub at_ms: Option<u64>,
}

/// The cause of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoveReason {
    /// The move evens out the load.
    Traffic,
    /// The move evens out the numbers of shards.
    Count,
    /// The shard goes back to its node after a restart, a drain or a failure.
    Return,
    /// An operator moved the shard.
    Operator,
    /// The shard goes to a node of its pool.
    Pool,
    /// The giver drains.
    Drain,
    /// The giver stops.
    Stop,
    /// The giver died, or lost the bucket or its peers.
    Failure,
}

/// The condition for which a planned move waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoveWait {
    /// The receiver has just started or recovered, or lacks a link.
    Receiver,
    /// The imbalance has not yet lasted for a whole window.
    Persistence,
    /// The move would harm the balance under the traffic of the last twelve windows.
    PastTraffic,
    /// Operators get a tenth of a window to read the plan.
    Notice,
    /// Other moves come first.
    Turn,
}

impl MoveReason {
    /// The explanation in English and in Chinese.
    pub fn words(self) -> (&'static str, &'static str) {
        match self {
            MoveReason::Traffic => ("evens out the load", "均衡负载"),
            MoveReason::Count => ("evens out the numbers of shards", "均衡分片数量"),
            MoveReason::Return => ("returns to its former node", "迁回原节点"),
            MoveReason::Operator => ("an operator's order", "管理员指定"),
            MoveReason::Pool => ("joins its pool", "迁入所属资源池"),
            MoveReason::Drain => ("its node drains", "原节点排空"),
            MoveReason::Stop => ("its node stops", "原节点停止"),
            MoveReason::Failure => ("its node failed", "原节点故障"),
        }
    }
}

impl PlacementMove {
    /// The time of a planned move, in English and in Chinese.
    pub fn when(&self) -> (&'static str, &'static str) {
        match self.waits_for {
            None => ("now", "立即"),
            Some(MoveWait::Receiver) => ("once the new node is ready", "目标节点就绪后"),
            Some(MoveWait::Persistence) => ("if the imbalance lasts", "不均衡持续存在时"),
            Some(MoveWait::PastTraffic) => ("if earlier traffic stays away", "此前的流量不再出现时"),
            Some(MoveWait::Notice) => ("shortly", "即将开始"),
            Some(MoveWait::Turn) => ("after other moves", "其他迁移完成后"),
        }
    }
}
