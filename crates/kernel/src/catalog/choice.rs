// SPDX-License-Identifier: Apache-2.0
//! Chooses the shards of a topic's new partitions.
//!
//! Owns: which pool a topic uses, and who may name a pool. Must not know: how the partitions reach their shards.
//!
//! A topic uses the pool in its settings, and otherwise the pool of its home shard. A home shard counts only its own
//! partitions on each shard. All home shards level their own counts, and so level the sum without a message.

use super::Placement;
use crate::api::command::{Ctx, TopicSettings};
use crate::api::error::violation;
use crate::auth::{Action, Resource};
use crate::catalog::pools::{self, Fill, ShardTable};
use model::{PartitionId, ShardId};
use std::collections::BTreeMap;

/// The number of partitions on each shard.
pub(crate) type Counts = BTreeMap<ShardId, u64>;

/// The circumstances of one declaration or change.
pub(crate) struct Choice<'a> {
    pub shards: &'a ShardTable,
    pub home_shard: ShardId,
    /// The id of the first new partition.
    pub partition_next: u64,
    /// The topic stays in the home shard, unless the topic names another pool.
    pub prefers_home_shard: bool,
    /// The stored format allows pools.
    pub has_pools: bool,
    /// See [`Placement::epoch_base`].
    pub epoch_base: i32,
}

impl Choice<'_> {
    /// Checks a change of the topic's pool. A new topic has no settings `before`.
    pub(super) fn check_pool(
        &self,
        ctx: &Ctx,
        before: Option<&TopicSettings>,
        after: &TopicSettings,
    ) -> Result<(), &'static str> {
        let pool = pools::named_in(&after.stored);
        if pool == before.and_then(|before| pools::named_in(&before.stored)) {
            return Ok(());
        }
        // The right comes first, so that a tenant cannot probe for the names of pools.
        if !ctx.may(Resource::Node, Action::Alter) {
            return Err(violation::POOL_DENIED);
        }
        match pool {
            None => Ok(()),
            Some(_) if !self.has_pools => Err(violation::POOL_FORMAT),
            Some(_) if self.shards.members(pool).is_empty() => Err(violation::POOL_UNKNOWN),
            Some(_) if after.is_queue && pool != self.shards.pool_of(self.home_shard) => Err(violation::POOL_OF_STREAM),
            Some(_) => Ok(()),
        }
    }

    /// Returns the `present` placements and `count` new placements. `in_all` counts all partitions of the home shard.
    pub(super) fn extended(
        &self,
        present: &[Placement],
        count: u32,
        settings: &TopicSettings,
        in_all: &Counts,
    ) -> Vec<Placement> {
        let of_topic = counts(present);
        let shards = self.candidates(settings, &of_topic);
        let count_in = |counts: &Counts, shard| counts.get(&shard).copied().unwrap_or(0);
        let fill = |shard| Fill { of_topic: count_in(&of_topic, shard), in_all: count_in(in_all, shard) };
        // Each home shard begins with itself, so that the first topics of many home shards do not meet on one shard.
        let own_position = shards.binary_search(&self.home_shard).unwrap_or(self.home_shard.0 as usize) as u64;
        let turn = self.partition_next - PartitionId::first_of(self.home_shard).0 + own_position;
        let new = pools::emptiest(&shards, turn, fill).zip(self.partition_next..).take(count as usize);
        let new = new.map(|(shard, id)| Placement { partition: PartitionId(id), shard, epoch_base: self.epoch_base });
        present.iter().copied().chain(new).collect()
    }

    /// Never empty.
    fn candidates(&self, settings: &TopicSettings, of_topic: &Counts) -> Vec<ShardId> {
        let of_home_shard = self.shards.pool_of(self.home_shard);
        let pool = pools::named_in(&settings.stored).filter(|_| self.has_pools && !settings.is_queue).or(of_home_shard);
        let mut shards =
            if self.prefers_home_shard && pool == of_home_shard { Vec::new() } else { self.shards.members(pool) };
        // A topic whose pool has lost its last shard grows where the topic is.
        if shards.is_empty() && pool != of_home_shard {
            shards.extend(of_topic.keys());
        }
        if shards.is_empty() { vec![self.home_shard] } else { shards }
    }
}

pub(super) fn counts(placements: &[Placement]) -> Counts {
    let mut counts = Counts::new();
    placements.iter().for_each(|placement| *counts.entry(placement.shard).or_default() += 1);
    counts
}
