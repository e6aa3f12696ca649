// SPDX-License-Identifier: Apache-2.0
//! Reads the statuses of all live nodes as one picture, and derives the plan that every node derives alike.
//!
//! Owns: who holds a shard, who may take a shard, and which hand-overs are due.
//! Must not know: time, or the source of a status.
//!
//! Two nodes with different pictures may both want a shard. Both then claim the same epoch, and the store picks one.

use super::placement::Loads;
use super::roster::{Roster, Verdict};
use super::status::{Hold, NodeObject, ShardStatus, Stage, Status};
use model::{NodeId, ShardId};
use std::cmp::Reverse;
use std::collections::BTreeMap;

pub(super) struct Survey<'a> {
    local: NodeId,
    /// The local node and the live peers.
    pub nodes: BTreeMap<NodeId, &'a NodeObject>,
}

#[derive(Default)]
pub(super) struct Plan {
    /// The shards without a holder, each with the node that should claim first.
    pub orphans: BTreeMap<ShardId, NodeId>,
    /// The shards that the local node should hand over, each with its successor.
    pub hand_overs: Vec<(ShardId, NodeId)>,
}

impl<'a> Survey<'a> {
    pub fn new(local: NodeId, own: &'a NodeObject, roster: &'a Roster) -> Survey<'a> {
        let peers = roster.peers.iter().filter(|(_, peer)| peer.verdict == Verdict::Alive);
        Survey { local, nodes: peers.map(|(id, peer)| (*id, &peer.object)).chain([(local, own)]).collect() }
    }

    pub fn shards(&self) -> impl DoubleEndedIterator<Item = ShardId> + use<> {
        (0..self.status(self.local).shards.len() as u32).map(ShardId)
    }

    fn status(&self, node: NodeId) -> &'a Status {
        &self.nodes[&node].status
    }

    /// Each live node's word about one shard.
    pub fn reports(&self, shard: ShardId) -> impl Iterator<Item = (NodeId, &ShardStatus)> {
        self.nodes.iter().map(move |(id, node)| (*id, node.status.shard(shard)))
    }

    /// The live node that opens, serves or releases the shard under the highest epoch.
    pub fn holder(&self, shard: ShardId) -> Option<(NodeId, Hold)> {
        let claim = self.status(self.local).shard(shard).claim;
        let holders = self.reports(shard).filter(|(id, report)| {
            report.hold.is_held() && (report.epoch > claim.epoch || (report.epoch, *id) == (claim.epoch, claim.node))
        });
        holders.max_by_key(|(_, report)| report.epoch).map(|(id, report)| (id, report.hold))
    }

    pub fn server(&self, shard: ShardId) -> Option<NodeId> {
        self.holder(shard).filter(|(_, hold)| *hold == Hold::Serving).map(|(id, _)| id)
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
                    && of.has_room_for(shard)
            };
            self.nodes.keys().copied().filter(|id| fits(self.status(*id))).collect()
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

    pub fn plan(&self) -> Plan {
        let active = self.nodes.iter().filter(|(_, node)| node.status.placed_stage() == Stage::Active);
        let mut loads = Loads::new(active.map(|(id, node)| (*id, node.profile.zone.as_str())));
        self.shards().filter_map(|shard| self.destination(shard)).for_each(|node| loads.add(node));
        let mut plan = Plan::default();
        for shard in self.shards() {
            if self.holder(shard).is_none() {
                let first = self.destination(shard).or_else(|| self.assign(shard, &mut loads));
                plan.orphans.extend(first.map(|node| (shard, node)));
            } else if self.server(shard) == Some(self.local) && self.must_give(shard) {
                plan.hand_overs.extend(self.assign(shard, &mut loads).map(|node| (shard, node)));
            }
        }
        if plan.orphans.is_empty() {
            plan.hand_overs.extend(self.balance(&loads));
        }
        plan
    }

    /// The node that will serve the shard after the steps that are under way.
    fn destination(&self, shard: ShardId) -> Option<NodeId> {
        let claim = self.status(self.local).shard(shard).claim;
        match self.holder(shard) {
            Some((_, Hold::Releasing(node)) | (node, _)) => Some(node),
            None => self.reports(shard).find_map(|(_, report)| match report.hold {
                Hold::Offered(to) if report.epoch == claim.epoch && self.candidates(shard).contains(&to) => Some(to),
                _ => None,
            }),
        }
    }

    /// Prefers linked nodes, because a node without a link may be dead and would delay the take-over.
    fn assign(&self, shard: ShardId, loads: &mut Loads<'_>) -> Option<NodeId> {
        let (linked, others): (Vec<_>, Vec<_>) =
            self.candidates(shard).into_iter().partition(|node| self.are_linked(self.local, *node));
        loads.assign(&linked).or_else(|| loads.assign(&others))
    }

    /// The cluster balances one shard at a time, and only while nothing else moves.
    fn balance(&self, loads: &Loads<'_>) -> Option<(ShardId, NodeId)> {
        let rests =
            |(node, hold): (NodeId, Hold)| hold == Hold::Serving && self.status(node).placed_stage() == Stage::Active;
        if !self.shards().all(|shard| !self.is_pinned(shard) && self.holder(shard).is_none_or(rests)) {
            return None;
        }
        let (from, to) = loads.next_move(|from, to| {
            self.status(to).is_settled && !self.status(to).is_full && self.are_linked(from, to)
        })?;
        // Shard 0 moves last, because shard 0 holds the default namespace and so has the most connections.
        let shard = self.shards().rev().find(|shard| self.server(*shard) == Some(from))?;
        (from == self.local).then_some((shard, to))
    }
}
