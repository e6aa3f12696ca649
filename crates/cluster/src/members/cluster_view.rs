// SPDX-License-Identifier: Apache-2.0
//! Reads the statuses of all live nodes as one picture.
//!
//! Owns: who holds a shard, who may take a shard, and who plans.
//! Must not know: time, or the source of a status.
//!
//! Two nodes with different pictures may both want a shard. Both then claim the same epoch, and the store picks one.

use super::roster::{Liveness, Roster};
use super::status::{Claim, Hold, NodeObject, ShardStatus, Stage, Status};
use model::format::Format;
use model::layout::Layout;
use model::planted::{Bug, planted};
use model::{NodeId, ShardId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct ClusterView<'a> {
    pub local: NodeId,
    /// The local node and the live peers.
    pub nodes: BTreeMap<NodeId, &'a NodeObject>,
    /// The pools that have a fit node. The default pool has the empty name, and so comes first.
    pub pools: BTreeSet<&'a str>,
    /// No node of the previous version can be a member. Such a node would fight pools, capacities and plans.
    pub has_new_rules: bool,
    constraints: &'a Layout,
}

impl<'a> ClusterView<'a> {
    pub fn new(local: NodeId, own: &'a NodeObject, roster: &'a Roster) -> ClusterView<'a> {
        let peers = roster.peers.iter().filter(|(_, peer)| peer.verdict == Liveness::Alive);
        let nodes = peers.map(|(id, peer)| (*id, &peer.object)).chain([(local, own)]).collect();
        let has_new_rules = roster.format.allows(Format::V4);
        let mut view =
            ClusterView { local, nodes, pools: BTreeSet::new(), has_new_rules, constraints: &roster.constraints };
        view.pools = view.fit_nodes().map(|node| view.pool_of(node)).collect();
        view
    }

    /// The active nodes that reach the store.
    pub fn fit_nodes(&self) -> impl Iterator<Item = NodeId> {
        let is_fit = |status: &Status| status.placed_stage() == Stage::Active && !status.is_cut_off;
        self.nodes.iter().filter(move |(_, node)| is_fit(&node.status)).map(|(id, _)| *id)
    }

    /// The node whose plans count: the oldest fit process.
    pub fn planner(&self) -> Option<NodeId> {
        self.fit_nodes().min_by_key(|node| self.status(*node).incarnation).filter(|_| self.has_new_rules)
    }

    pub fn pool_of(&self, node: NodeId) -> &'a str {
        let object: &'a NodeObject = self.nodes[&node];
        if self.has_new_rules { &object.profile.pool } else { "" }
    }

    pub fn capacity_of(&self, node: NodeId) -> u32 {
        if self.has_new_rules { self.nodes[&node].profile.capacity() } else { 1 }
    }

    /// The shard's own pool. While that pool has no fit node, the default pool or else another pool stands in.
    pub fn serving_pool(&self, shard: ShardId) -> &'a str {
        let own = self.constraints.pool(shard).map_or("", |pool| &**pool);
        self.pools.get(own).or(self.pools.first()).copied().unwrap_or(own)
    }

    /// The node of the shard's stored pin, while that node may take the shard.
    pub fn pin(&self, shard: ShardId) -> Option<NodeId> {
        let pin = self.constraints.shards.get(shard.0 as usize)?.pin?;
        (self.candidates(shard).contains(&pin) && !planted(Bug::PinIgnored)).then_some(pin)
    }

    /// True if all nodes know the pools and pins that this node obeys.
    pub fn shares_layout(&self) -> bool {
        self.nodes.values().all(|node| node.status.layout == self.constraints.number)
    }

    /// True if the balancer may hand a shard from one node to the other.
    pub fn can_receive(&self, from: NodeId, to: NodeId) -> bool {
        self.are_linked(from, to) && self.status(to).is_settled && !self.status(to).is_full
    }

    /// The highest claim that the local node knows.
    pub fn claim(&self, shard: ShardId) -> Claim {
        self.status(self.local).shard(shard).claim
    }

    pub fn shards(&self) -> impl DoubleEndedIterator<Item = ShardId> + use<> {
        (0..self.status(self.local).shards.len() as u32).map(ShardId)
    }

    pub fn status(&self, node: NodeId) -> &'a Status {
        &self.nodes[&node].status
    }

    /// Each live node's word about one shard.
    pub fn reports(&self, shard: ShardId) -> impl Iterator<Item = (NodeId, &ShardStatus)> {
        self.nodes.iter().map(move |(id, node)| (*id, node.status.shard(shard)))
    }

    /// The live node that opens, serves or releases the shard under the highest epoch.
    pub fn owner(&self, shard: ShardId) -> Option<(NodeId, Hold)> {
        let claim = self.status(self.local).shard(shard).claim;
        let owners = self.reports(shard).filter(|(id, report)| {
            report.hold.is_held() && (report.epoch > claim.epoch || (report.epoch, *id) == (claim.epoch, claim.node))
        });
        owners.max_by_key(|(_, report)| report.epoch).map(|(id, report)| (id, report.hold))
    }

    pub fn server(&self, shard: ShardId) -> Option<NodeId> {
        self.owner(shard).filter(|(_, hold)| *hold == Hold::Serving).map(|(id, _)| id)
    }

    pub fn is_pinned(&self, shard: ShardId) -> bool {
        self.reports(shard).any(|(_, report)| report.is_pinned)
    }

    /// True if both nodes live and get each other's beats.
    pub fn are_linked(&self, one: NodeId, other: NodeId) -> bool {
        let hears = |id, peer: NodeId| self.nodes.get(&id).is_some_and(|node| node.status.hears.contains(&peer.0));
        one == other || (hears(one, other) && hears(other, one))
    }

    /// True if the local node lacks a link to a node that is a better place for shards.
    ///
    /// More links win, then a link to the users in shard 0, then the lower id. One of any two unlinked nodes is
    /// therefore outranked, and the remaining nodes all reach each other.
    pub fn is_outranked(&self) -> bool {
        let meta_node = self.status(self.local).shard(ShardId::META).claim.node;
        let rank = |node: NodeId| {
            let link_count = self.nodes.keys().filter(|other| self.are_linked(node, **other)).count();
            (link_count, self.are_linked(node, meta_node), Reverse(node))
        };
        let is_fit = |status: &Status| status.stage == Stage::Active && !status.is_cut_off;
        let mut unlinked = self.nodes.iter().filter(|(id, _)| !self.are_linked(self.local, **id));
        unlinked.any(|(id, node)| is_fit(&node.status) && rank(*id) > rank(self.local))
    }

    /// The nodes that clients should use: all but the nodes that have neither a shard nor a way to the other shards.
    pub fn usable_nodes(&self) -> impl Iterator<Item = (NodeId, &'a NodeObject)> {
        let is_sound = |node: &NodeObject| !node.status.is_cut_off && !node.status.is_isolated;
        let has_sound_node = self.nodes.values().any(|node| is_sound(node));
        let serves = |id: NodeId| self.shards().any(|shard| self.server(shard) == Some(id));
        let all = self.nodes.iter().map(|(id, node)| (*id, *node));
        all.filter(move |(id, node)| is_sound(node) || !has_sound_node || serves(*id))
    }

    /// The nodes that may take the shard. Draining nodes are the last resort.
    pub fn candidates(&self, shard: ShardId) -> Vec<NodeId> {
        let in_stage = |stage| -> Vec<NodeId> {
            let fits = |of: &Status| {
                of.placed_stage() == stage
                    && !of.is_cut_off
                    && of.shard(shard).hold != Hold::Failed
                    && of.has_capacity_for(shard)
            };
            let is_in_pool = |id| self.pools.is_empty() || self.pool_of(id) == self.serving_pool(shard);
            self.nodes.keys().copied().filter(|id| fits(self.status(*id)) && is_in_pool(*id)).collect()
        };
        let active = in_stage(Stage::Active);
        if active.is_empty() { in_stage(Stage::Draining) } else { active }
    }

    /// True if the local node is leaving, and another node is a better place for the shard.
    pub fn must_give(&self, shard: ShardId) -> bool {
        self.status(self.local).placed_stage() != Stage::Active && {
            let candidates = self.candidates(shard);
            !candidates.is_empty() && !candidates.contains(&self.local)
        }
    }

    /// The node that will serve the shard after the steps that are under way.
    pub fn destination(&self, shard: ShardId) -> Option<NodeId> {
        let claim = self.status(self.local).shard(shard).claim;
        match self.owner(shard) {
            Some((_, Hold::Releasing(node)) | (node, _)) => Some(node),
            None => self.reports(shard).find_map(|(_, report)| match report.hold {
                Hold::Offered(to) if report.epoch == claim.epoch && self.candidates(shard).contains(&to) => Some(to),
                _ => None,
            }),
        }
    }
}
