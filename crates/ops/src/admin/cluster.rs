// SPDX-License-Identifier: Apache-2.0
//! The nodes of a cluster, and the owners of the shards.
//!
//! Owns: the shapes and the rights of these operations. Must not know: how nodes find each other or hand over a shard.

use super::listing::{Key, Row, Selector};
use super::peer_requests::{Answers, PeerRequest};
use super::{Admin, AdminError, Page, Query, Result, Right};
use crate::api::shapes::NodeAnswer;
use crate::peers::{Peers, PeersChange};
use kernel::telemetry::refusal::Values;
use model::{NodeId, ShardId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub use super::node_state::{Cluster, ClusterNode, ClusterShard, NodeWord, ShardWord};

/// The figures of all nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ClusterFigures")]
pub struct ClusterStats {
    /// Each node's own description, in the order of the ids.
    pub nodes: Vec<NodeAnswer>,
    /// The nodes that gave no answer.
    pub missing_nodes: Vec<u32>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Describe;

impl PeerRequest for Describe {
    const NAME: &'static str = "describe";
    type Answer = NodeAnswer;

    async fn answer(&self, admin: &Admin) -> Result<NodeAnswer> {
        admin.require(Right::Monitor)?;
        admin.host.describe().await
    }
}

/// Hands a shard to another node.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShardMove {
    /// The id of the new owner.
    pub node: u32,
}

impl Row for ClusterNode {
    const PLURAL: &'static str = "nodes";
    const KEY: &'static [&'static str] = &["id"];
}

impl Row for ClusterShard {
    const PLURAL: &'static str = "shards";
    const KEY: &'static [&'static str] = &["id"];
}

impl ClusterNode {
    pub fn is_running(&self) -> bool {
        !matches!(self.state, NodeWord::Dead | NodeWord::Left)
    }
}

/// The pools that have shards but no active node. Nodes of other pools serve those shards meanwhile.
pub fn pools_without_nodes<'a>(nodes: &[ClusterNode], shards: &'a [ClusterShard]) -> BTreeSet<&'a str> {
    let has_node = |pool| nodes.iter().any(|node| node.state == NodeWord::Active && node.pool.as_deref() == Some(pool));
    let mut pools: BTreeSet<&str> = shards.iter().filter_map(|shard| shard.pool.as_deref()).collect();
    pools.retain(|pool| !has_node(*pool));
    pools
}

impl Admin {
    pub fn nodes(&self, query: &Query) -> Result<Page<ClusterNode>> {
        self.require(Right::Monitor)?;
        page_by_number(self.host.cluster().nodes, query, |node| node.id)
    }

    /// Returns the disk, memory and load of every node, after at most two seconds.
    pub async fn cluster_stats(&self) -> Result<ClusterStats> {
        let Answers { given: mut nodes, missing_nodes } = self.ask_all(&Describe).await?;
        nodes.sort_by_key(|node| node.node_id);
        Ok(ClusterStats { nodes, missing_nodes })
    }

    pub async fn placement(&self) -> Result<super::placement::Placement> {
        self.require(Right::Monitor)?;
        self.host.placement().await
    }

    /// The id of the answering node.
    pub(super) fn node_id(&self) -> u32 {
        self.host.cluster().nodes.iter().find(|node| node.is_local).map_or(0, |node| node.id)
    }

    pub fn shards(&self, query: &Query) -> Result<Page<ClusterShard>> {
        self.require(Right::Monitor)?;
        page_by_number(self.host.cluster().shards, query, |shard| shard.id)
    }

    /// Asks no other node, and so answers without a majority too.
    pub fn peers(&self) -> Result<Peers> {
        self.require(Right::Monitor)?;
        Ok(self.host.peers())
    }

    /// Returns once the change has begun. The leader carries it out, even if this node stops.
    pub async fn change_peers(&self, change: &PeersChange) -> Result<Peers> {
        self.require(Right::Administer)?;
        let values = Values { old: Some(self.host.peers().peers.join(",")), new: Some(change.peers.join(",")) };
        let doubt = self.host.change_peers(change).await?;
        let action = if doubt.is_some() { "may have changed" } else { "changed" };
        self.trusted("").requester().changed_values("peers", action, &values);
        match doubt {
            Some(why) => Err(AdminError::unavailable(format!("{why}. The change may have begun; repeat the request"))),
            None => Ok(self.host.peers()),
        }
    }

    /// Returns after other nodes serve all shards of the node.
    pub async fn drain_node(&self, id: &str) -> Result<()> {
        self.require(Right::Operate)?;
        self.host.drain_node(NodeId(number("node", id)?)).await?;
        self.trusted("").requester().changed(format_args!("node {id}"), "drained");
        Ok(())
    }

    /// Ends a drain. Returns after the node is active; balancing then brings shards to the node.
    pub async fn resume_node(&self, id: &str) -> Result<()> {
        self.require(Right::Operate)?;
        self.host.resume_node(NodeId(number("node", id)?)).await?;
        self.trusted("").requester().changed(format_args!("node {id}"), "resumed");
        Ok(())
    }

    /// Returns after the new owner serves the shard, and pins the shard there. Format 3 has no stored pins.
    pub async fn move_shard(&self, id: &str, change: &ShardMove) -> Result<()> {
        self.require(Right::Operate)?;
        let shard = number("shard", id)?;
        self.host.move_shard(ShardId(shard), NodeId(change.node)).await?;
        // The balancer rests from the move until the pin is stored.
        if self.host.catalog().format().allows(model::format::Format::V4) {
            self.store_pin(shard, Some(change.node)).await?;
        }
        self.trusted("").requester().changed(format_args!("shard {id}"), format_args!("moved to node {}", change.node));
        Ok(())
    }
}

fn number(noun: &str, id: &str) -> Result<u32> {
    id.parse().map_err(|_| AdminError::not_found(noun, id))
}

fn page_by_number<T>(rows: Vec<T>, query: &Query, id: fn(&T) -> u32) -> Result<Page<T>> {
    let mut selector = Selector::new(query)?;
    for row in rows {
        let number = id(&row);
        selector.offer(Key { measure: number.into(), ..Key::named(&number.to_string()) }, row);
    }
    Ok(selector.finish())
}
