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

/// The number of shards on each node and in each zone.
#[derive(Debug)]
pub(super) struct Loads<'a> {
    nodes: BTreeMap<NodeId, (u32, &'a str)>,
    zones: BTreeMap<&'a str, u32>,
}

impl<'a> Loads<'a> {
    /// Starts with empty nodes, each with its zone.
    pub fn new(nodes: impl Iterator<Item = (NodeId, &'a str)>) -> Loads<'a> {
        Loads { nodes: nodes.map(|(id, zone)| (id, (0, zone))).collect(), zones: BTreeMap::new() }
    }

    /// Counts one more shard on a node. A shard on an unknown node counts nowhere.
    pub fn add(&mut self, node: NodeId) {
        if let Some((count, zone)) = self.nodes.get_mut(&node) {
            *count += 1;
            *self.zones.entry(zone).or_default() += 1;
        }
    }

    /// Chooses the candidate that should get one more shard, and counts the shard there.
    pub fn assign(&mut self, candidates: &[NodeId]) -> Option<NodeId> {
        let node = candidates.iter().copied().min_by_key(|node| (self.load(*node), *node))?;
        self.add(node);
        Some(node)
    }

    /// Returns the giver and the receiver of the most useful move among the allowed moves.
    pub fn next_move(&self, allows: impl Fn(NodeId, NodeId) -> bool) -> Option<(NodeId, NodeId)> {
        let loads: Vec<_> = self.nodes.keys().map(|node| (self.load(*node), *node)).collect();
        let pairs = loads.iter().flat_map(|from| loads.iter().map(move |to| (*from, *to)));
        let useful = pairs.filter(|&((giver, from), ((count, zone_count), to))| {
            giver > (count + 1, zone_count + 1) && allows(from, to)
        });
        useful.min_by_key(|&(from, to)| (to, Reverse(from))).map(|((_, from), (_, to))| (from, to))
    }

    /// The shard counts of a node and of the node's zone.
    fn load(&self, node: NodeId) -> (u32, u32) {
        self.nodes.get(&node).map_or((0, 0), |(count, zone)| (*count, self.zones.get(zone).copied().unwrap_or(0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn loads<'a>(nodes: &[(u32, &'a str)]) -> Loads<'a> {
        let mut loads = Loads::new((0..).map(NodeId).zip(nodes.iter().map(|(_, zone)| *zone)));
        for (id, (count, _)) in (0..).zip(nodes) {
            (0..*count).for_each(|_| loads.add(NodeId(id)));
        }
        loads
    }

    /// Returns the number of moves.
    fn balance(nodes: &mut [(u32, &str)]) -> u32 {
        let mut moves = 0;
        while let Some((from, to)) = loads(nodes).next_move(|_, _| true) {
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
