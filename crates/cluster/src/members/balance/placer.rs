// SPDX-License-Identifier: Apache-2.0
//! Derives from the statuses where each shard goes next. Every node derives the same, and carries out its own part.
//!
//! Owns: the order of moves: orphans and drains at once, then pins and pools, then plans or counts, one by one.
//! Must not know: time, or how a plan came about.

use super::report::{PoolPlan, Reason, Step, Wait};
use super::{Balance, stage_reason};
use crate::members::cluster_view::ClusterView;
use crate::members::placement::Loads;
use crate::members::status::{Hold, Stage};
use model::planted::{Bug, planted};
use model::{NodeId, ShardId};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A forecast lists no more moves.
const FORECAST_MAX: usize = 256;

/// A move that has not begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    pub shard: ShardId,
    pub from: NodeId,
    pub to: NodeId,
    pub reason: Reason,
    /// `None` for the move that is about to begin.
    pub wait: Option<Wait>,
}

#[derive(Default)]
pub(in crate::members) struct Duties {
    /// The shards without an owner, each with the node that should claim first.
    pub orphans: BTreeMap<ShardId, NodeId>,
    /// The shards that the local node should hand over, each with its successor.
    pub hand_overs: Vec<(ShardId, NodeId, Reason)>,
}

pub(in crate::members) struct Placer<'a> {
    view: &'a ClusterView<'a>,
    balance: &'a Balance,
    plans: &'a [PoolPlan],
    loads: BTreeMap<&'a str, Loads<'a>>,
    /// The node of each shard after the moves so far.
    places: Vec<Option<NodeId>>,
}

impl ClusterView<'_> {
    pub(super) fn is_open(&self, step: &Step) -> bool {
        (step.shard as usize) < self.shards().count() && self.claim(ShardId(step.shard)).epoch.0 == step.epoch
    }
}

impl<'a> Placer<'a> {
    pub fn new(view: &'a ClusterView<'a>, balance: &'a Balance) -> Placer<'a> {
        let plans = view.planner().map_or(&[][..], |planner| &view.status(planner).balance.plans[..]);
        let mut loads: BTreeMap<&str, Loads> = BTreeMap::new();
        for (&id, node) in view.nodes.iter().filter(|(_, node)| node.status.placed_stage() == Stage::Active) {
            loads.entry(view.pool_of(id)).or_default().admit(id, &node.profile.zone, view.capacity_of(id));
        }
        let mut placer = Placer { view, balance, plans, loads, places: vec![None; view.shards().count()] };
        for shard in view.shards() {
            if let Some(node) = view.destination(shard) {
                placer.put(shard, node);
            }
        }
        placer
    }

    pub fn duties(mut self) -> Duties {
        let view = self.view;
        let mut duties = Duties::default();
        let is_given = |shard| view.server(shard) == Some(view.local) && view.must_give(shard);
        let mut homeless: Vec<_> = view.shards().filter(|id| view.owner(*id).is_none() || is_given(*id)).collect();
        // The small shards come last, and fill the gaps that the large shards leave.
        homeless.sort_by_key(|shard| Reverse(self.weight(*shard)));
        for shard in homeless {
            if view.owner(shard).is_none() {
                let first = view.destination(shard).or_else(|| self.assign(shard, None));
                duties.orphans.extend(first.map(|node| (shard, node)));
            } else if let Some(to) = self.assign(shard, self.home(shard)) {
                duties.hand_overs.push((shard, to, stage_reason(view.status(view.local))));
            }
        }
        if duties.orphans.is_empty()
            && self.is_at_rest()
            && let Some(next) = self.next(&|from, to| view.can_receive(from, to), false)
            && next.from == view.local
        {
            duties.hand_overs.push((next.shard, next.to, next.reason));
        }
        duties
    }

    /// The moves that will follow if nothing changes, in their order.
    pub fn forecast(mut self) -> Vec<PlannedMove> {
        let view = self.view;
        let mut moves = Vec::new();
        let is_at_rest = self.is_at_rest();
        while moves.len() < FORECAST_MAX
            && let Some(next) = self.next(&|_, to| !view.status(to).is_cut_off && !view.status(to).is_full, true)
        {
            let receiver = (!view.can_receive(next.from, next.to)).then_some(Wait::Receiver);
            let turn = (!is_at_rest || !moves.is_empty()).then_some(Wait::Turn);
            self.put(next.shard, next.to);
            moves.push(PlannedMove { wait: next.wait.or(receiver).or(turn), ..next });
        }
        moves
    }

    /// The cluster balances only while nothing else moves.
    fn is_at_rest(&self) -> bool {
        let view = self.view;
        let rests = |(node, hold)| hold == Hold::Serving && view.status(node).placed_stage() == Stage::Active;
        view.shares_layout() && view.shards().all(|shard| !view.is_pinned(shard) && view.owner(shard).is_none_or(rests))
    }

    fn next(&self, allows: &dyn Fn(NodeId, NodeId) -> bool, shows_waiting: bool) -> Option<PlannedMove> {
        let correction = self.view.shards().find_map(|shard| self.correction(shard, allows));
        correction.or_else(|| {
            self.loads.iter().find_map(|(pool, loads)| match self.plans.iter().find(|plan| plan.pool == *pool) {
                Some(plan) if plan.wait.is_none() || shows_waiting => self.next_step(plan, allows),
                Some(_) => None,
                None => self.next_by_count(pool, loads, allows),
            })
        })
    }

    /// The move that brings a shard to its pin or into its pool.
    fn correction(&self, shard: ShardId, allows: &dyn Fn(NodeId, NodeId) -> bool) -> Option<PlannedMove> {
        let view = self.view;
        let from = self.places[shard.0 as usize]?;
        let pool = view.serving_pool(shard);
        let (to, reason) = match view.pin(shard) {
            Some(pin) => (Some(pin).filter(|pin| *pin != from && allows(from, *pin))?, Reason::Operator),
            None if view.nodes.contains_key(&from) && view.pool_of(from) != pool => {
                let mut candidates = view.candidates(shard);
                candidates.retain(|to| *to != from && allows(from, *to) && !planted(Bug::StrayShardKept));
                (self.loads.get(pool)?.choose(&candidates, self.weight(shard))?, Reason::Pool)
            }
            None => return None,
        };
        Some(PlannedMove { shard, from, to, reason, wait: None })
    }

    fn next_step(&self, plan: &PoolPlan, allows: &dyn Fn(NodeId, NodeId) -> bool) -> Option<PlannedMove> {
        let reason = if plan.is_return { Reason::Return } else { Reason::Traffic };
        plan.steps.iter().filter(|step| self.view.is_open(step)).find_map(|step| {
            let shard = ShardId(step.shard);
            let to = NodeId(step.to);
            let from = self.places[step.shard as usize].filter(|from| *from != to)?;
            let is_allowed = self.view.candidates(shard).contains(&to) && self.view.pin(shard).is_none();
            (is_allowed && allows(from, to)).then_some(PlannedMove { shard, from, to, reason, wait: plan.wait })
        })
    }

    fn next_by_count(&self, pool: &str, loads: &Loads, allows: &dyn Fn(NodeId, NodeId) -> bool) -> Option<PlannedMove> {
        let mut movable: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
        for (shard, place) in self.view.shards().zip(&self.places) {
            if let Some(node) = place
                && self.view.serving_pool(shard) == pool
                && self.view.pin(shard).is_none()
            {
                movable.entry(*node).or_default().push(shard);
            }
        }
        let owes = |from, to| movable[&from].iter().any(|shard| self.home(*shard) == Some(to));
        let (from, to) = loads.next_move(|from, to| movable.contains_key(&from) && allows(from, to), owes)?;
        // A shard that a restart has displaced goes first, so the restart moves no further shard.
        // Shard 0 moves last, because shard 0 holds the default namespace and so has the most connections.
        let rank = |shard: &&ShardId| (self.home(**shard) == Some(to), self.home(**shard).is_some(), **shard);
        let shard = *movable[&from].iter().max_by_key(rank)?;
        let reason = if self.home(shard) == Some(to) { Reason::Return } else { Reason::Count };
        Some(PlannedMove { shard, from, to, reason, wait: None })
    }

    /// Prefers linked nodes, because a node without a link may be dead and would delay the take-over.
    fn assign(&mut self, shard: ShardId, home: Option<NodeId>) -> Option<NodeId> {
        let view = self.view;
        let (linked, others): (Vec<_>, Vec<_>) =
            view.candidates(shard).into_iter().partition(|node| view.are_linked(view.local, *node));
        let candidates = if linked.is_empty() { others } else { linked };
        let wished = [view.pin(shard), home].into_iter().flatten().find(|node| candidates.contains(node));
        let emptiest = || self.loads.get(view.serving_pool(shard))?.choose(&candidates, self.weight(shard));
        let node = wished.or_else(emptiest).or(candidates.first().copied())?;
        self.put(shard, node);
        Some(node)
    }

    fn put(&mut self, shard: ShardId, node: NodeId) {
        let weight = self.weight(shard);
        let earlier = self.places[shard.0 as usize].replace(node);
        self.loads.values_mut().for_each(|loads| loads.shift(earlier, node, weight));
    }

    /// In a pool without a plan, each shard counts as one.
    fn weight(&self, shard: ShardId) -> u64 {
        let is_weighed = self.plans.iter().any(|plan| plan.pool == self.view.serving_pool(shard));
        if is_weighed { self.balance.traffic(shard).weight().into() } else { 1 }
    }

    fn home(&self, shard: ShardId) -> Option<NodeId> {
        self.balance.home(shard).filter(|_| self.view.has_new_rules)
    }
}
