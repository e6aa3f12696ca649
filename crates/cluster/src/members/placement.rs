// SPDX-License-Identifier: Apache-2.0
//! The arithmetic of placement: which node gets a shard, and which move evens out the load.
//!
//! Must not know: time, liveness, or how a shard changes hands.
//!
//! Nodes come first: their shard counts differ by at most one. The remaining shards go to the zones with the fewest
//! shards. Each move lowers the sum of squares of the nodes' counts, or keeps that sum and lowers the zones' sum.
//! Balancing therefore ends, and no shard moves back and forth.

use model::NodeId;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The load of each node and each zone of one pool. In a pool that is placed by count, each shard weighs 1.
#[derive(Debug, Default)]
pub(super) struct Loads<'a> {
    /// Each node's load, zone and capacity.
    nodes: BTreeMap<NodeId, (u64, &'a str, u32)>,
    zones: BTreeMap<&'a str, u64>,
}

impl<'a> Loads<'a> {
    /// Adds an empty node.
    pub fn admit(&mut self, node: NodeId, zone: &'a str, capacity: u32) {
        self.nodes.insert(node, (0, zone, capacity));
    }

    /// Counts a shard on another node. A shard on an unknown node counts nowhere.
    pub fn shift(&mut self, from: Option<NodeId>, to: NodeId, weight: u64) {
        if let Some((load, zone, _)) = from.and_then(|from| self.nodes.get_mut(&from)) {
            *load -= weight;
            *self.zones.entry(zone).or_default() -= weight;
        }
        if let Some((load, zone, _)) = self.nodes.get_mut(&to) {
            *load += weight;
            *self.zones.entry(zone).or_default() += weight;
        }
    }

    /// Chooses the candidate that should get one more shard.
    pub fn choose(&self, candidates: &[NodeId], weight: u64) -> Option<NodeId> {
        candidates.iter().copied().min_by_key(|node| (self.level(*node, weight), *node))
    }

    /// Returns the giver and the receiver of the most useful allowed move by count. `prefers` breaks a tie of givers.
    pub fn next_move(
        &self,
        allows: impl Fn(NodeId, NodeId) -> bool,
        prefers: impl Fn(NodeId, NodeId) -> bool,
    ) -> Option<(NodeId, NodeId)> {
        let pairs = self.nodes.keys().flat_map(|from| self.nodes.keys().map(move |to| (*from, *to)));
        let useful = pairs.filter(|&(from, to)| self.level(from, 0) > self.level(to, 1) && allows(from, to));
        useful
            .min_by_key(|&(from, to)| (self.level(to, 1), to, Reverse((self.level(from, 0), prefers(from, to), from))))
    }

    /// With `more` weight: a node's load for each unit of capacity, as a fixed-point number, and its zone's load.
    fn level(&self, node: NodeId, more: u64) -> (u64, u64) {
        self.nodes.get(&node).map_or((0, 0), |(load, zone, capacity)| {
            (((load + more) << 20) / u64::from(*capacity), self.zones.get(zone).copied().unwrap_or(0) + more)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn loads<'a>(nodes: &[(u32, &'a str)]) -> Loads<'a> {
        let mut loads = Loads::default();
        for (id, (count, zone)) in (0..).map(NodeId).zip(nodes) {
            loads.admit(id, zone, 100);
            loads.shift(None, id, u64::from(*count));
        }
        loads
    }

    /// Returns the number of moves.
    fn balance(nodes: &mut [(u32, &str)]) -> u32 {
        let mut moves = 0;
        while let Some((from, to)) = loads(nodes).next_move(|_, _| true, |_, _| false) {
            nodes[from.0 as usize].0 -= 1;
            nodes[to.0 as usize].0 += 1;
            moves += 1;
            assert!(moves < 1_000, "balancing does not end");
        }
        moves
    }

    fn spread(counts: impl Iterator<Item = u32> + Clone) -> u32 {
        counts.clone().max().unwrap() - counts.min().unwrap()
    }

    proptest! {
        #[test]
        fn balancing_ends_with_nodes_within_one_shard(
            mut nodes in prop::collection::vec((0..12u32, prop::sample::select(vec!["a", "b", "c"])), 1..9),
        ) {
            balance(&mut nodes);
            prop_assert!(spread(nodes.iter().map(|node| node.0)) <= 1);
        }

        #[test]
        fn zones_of_equal_size_end_within_one_shard(counts in prop::array::uniform9(0..8u32)) {
            let mut nodes: Vec<_> = (0..9).map(|at| (counts[at], ["a", "b", "c"][at / 3])).collect();
            balance(&mut nodes);
            prop_assert!(spread(nodes.chunks(3).map(|zone| zone.iter().map(|node| node.0).sum())) <= 1);
        }

        #[test]
        fn a_new_node_moves_only_its_own_share(shard_count in 1..=64u32, node_count in 1..9u32) {
            let mut nodes = vec![(0, ""); node_count as usize];
            nodes[0].0 = shard_count;
            balance(&mut nodes);
            nodes.push((0, ""));
            prop_assert_eq!(balance(&mut nodes), shard_count / (node_count + 1));
        }
    }
}
