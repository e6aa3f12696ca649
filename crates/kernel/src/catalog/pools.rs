// SPDX-License-Identifier: Apache-2.0
//! The shards as one shard knows them, and the choice of shards for new partitions and new home shards.
//!
//! Owns: the pool and the epoch of each shard, and the rule "emptiest first".
//! Must not know: how a layout is stored, which node owns a shard, or who may name a pool.
//!
//! Every choice is stored, so a change of the layout or of this rule moves nothing.

use model::layout::Layout;
use model::{ShardEpoch, ShardId};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

/// The setting that names the pool of a topic's new partitions. In a new namespace's row, the pool of its home shard.
pub const POOL: &str = "placement.pool";
/// In a new namespace's row, the number of the shard that becomes its home shard.
pub const SHARD: &str = "placement.shard";

/// Reads [`POOL`] from [`crate::api::command::TopicSettings::stored`]. An empty value names no pool.
pub fn named_in(stored: &[(Arc<str>, Arc<str>)]) -> Option<&str> {
    stored.iter().find(|(name, _)| **name == *POOL).map(|(_, pool)| pool.trim()).filter(|pool| !pool.is_empty())
}

/// The newest known layout and epochs. The table only grows.
#[derive(Clone, Debug)]
pub(crate) struct ShardTable {
    layout: Arc<Layout>,
    /// By shard. The epoch is 0 until the shard is known to have opened. A sibling may speak before its layout arrives,
    /// so this list can be longer than the layout.
    epochs: Vec<ShardEpoch>,
}

impl ShardTable {
    pub(crate) fn new(shard_count: u32) -> ShardTable {
        ShardTable { layout: Arc::new(Layout::first(shard_count)), epochs: vec![ShardEpoch(0); shard_count as usize] }
    }

    pub(crate) fn epochs(&self) -> &[ShardEpoch] {
        &self.epochs
    }

    /// Ignores a layout that is older than the known layout.
    pub(crate) fn set_layout(&mut self, layout: Arc<Layout>) {
        if layout.number >= self.layout.number {
            self.epochs.resize(self.epochs.len().max(layout.shards.len()), ShardEpoch(0));
            self.layout = layout;
        }
    }

    /// Returns true if the shard's epoch has grown.
    pub(crate) fn learn_epoch(&mut self, shard: ShardId, epoch: ShardEpoch) -> bool {
        let index = shard.0 as usize;
        self.epochs.resize(self.epochs.len().max(index + 1), ShardEpoch(0));
        let known = self.epochs[index];
        self.epochs[index] = known.max(epoch);
        known < epoch
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(crate) fn pool_of(&self, shard: ShardId) -> Option<&str> {
        self.layout.pool(shard).map(|pool| &**pool)
    }

    /// The shards that take new objects of a pool, in ascending order. Empty for an unknown pool.
    ///
    /// An added shard is the emptiest, and may wait long for a node with room. Each new topic would wait with that
    /// shard. After a change of the layout, a shard that has not opened is therefore only the last resort.
    pub(crate) fn members(&self, pool: Option<&str>) -> Vec<ShardId> {
        let shards = (0..self.layout.shard_count()).map(ShardId);
        let mut members: Vec<ShardId> = shards.filter(|shard| self.pool_of(*shard) == pool).collect();
        let has_opened = |shard: &ShardId| self.epochs[shard.0 as usize] > ShardEpoch(0);
        if self.layout.number > 0 && members.iter().any(has_opened) {
            members.retain(has_opened);
        }
        members
    }
}

/// How much a shard holds already. The first field weighs more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fill {
    /// Partitions of the topic that is being placed. A topic must spread, or one empty shard would take all of it.
    pub of_topic: u64,
    pub in_all: u64,
}

/// Yields the emptiest shard again and again, and counts each choice. Yields nothing without `shards`.
///
/// Equally full shards take turns, beginning at position `turn` modulo their number.
pub(crate) fn emptiest(shards: &[ShardId], turn: u64, fill: impl Fn(ShardId) -> Fill) -> impl Iterator<Item = ShardId> {
    let first = turn.checked_rem(shards.len() as u64).unwrap_or(0) as usize;
    let rotated = shards[first..].iter().chain(&shards[..first]).enumerate();
    let mut heap: BinaryHeap<_> = rotated.map(|(rank, shard)| Reverse((fill(*shard), rank, *shard))).collect();
    std::iter::from_fn(move || {
        let Reverse((fill, rank, shard)) = heap.pop()?;
        heap.push(Reverse((Fill { of_topic: fill.of_topic + 1, in_all: fill.in_all + 1 }, rank, shard)));
        Some(shard)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(in_all: &[u64], turn: u64, count: usize) -> Vec<u32> {
        let shards: Vec<ShardId> = (0..in_all.len() as u32).map(ShardId).collect();
        let fill = |shard: ShardId| Fill { of_topic: 0, in_all: in_all[shard.0 as usize] };
        emptiest(&shards, turn, fill).take(count).map(|shard| shard.0).collect()
    }

    #[test]
    fn equal_shards_take_turns_and_an_empty_shard_comes_first_but_does_not_take_a_whole_topic() {
        assert_eq!(chosen(&[5, 5, 5], 7, 5), [1, 2, 0, 1, 2]);
        assert_eq!(chosen(&[9, 8, 0], 0, 4), [2, 1, 0, 2]);
        assert!(chosen(&[], 3, 1).is_empty());
    }
}
