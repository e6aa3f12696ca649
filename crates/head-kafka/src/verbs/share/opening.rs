// SPDX-License-Identifier: Apache-2.0
//! Opens a share group's ledgers where `share.auto.offset.reset` says. A topic that fails stops no other topic.
//!
//! Owns: the start of a new ledger. Must not know: sessions or responses.
//!
//! Under `latest`, a partition that is added to a topic which the group reads starts at its first record. Otherwise
//! the group would lose the records that arrive before its first fetch (KAFKA-20742).
//!
//! Invariant: every partition above the group's highest ledger was added after the group had started. So a group
//! opens a topic's last partition first, and added partitions in ascending order.

use crate::errors;
use crate::map::{self, IsolationLevel, PartitionRef, Refusal};
use contract::tasks::{Asked, Task};
use kernel::api::command::LocateBy;
use kernel::api::lease::{self, LeaseError, LedgerAction, LedgerStats, Manage, Start};
use kernel::catalog::Topic;
use kernel::{Command, Reply};
use model::{Offset, PartitionId, ShardId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A request about one partition can start a search of its whole topic. The search goes in pages of this size, so that
/// its memory does not grow with the topic.
const SEARCH_PARTITIONS_MAX: usize = 1024;

/// The ledgers of one group.
pub struct Opener<'a> {
    pub task: &'a Task,
    pub ledger: &'a Arc<str>,
}

async fn answered(asked: Asked) -> Result<Vec<LedgerStats>, Refusal> {
    let stats = if let Reply::Ledgers(stats) = asked.await { stats } else { Err(LeaseError::Invalid) };
    stats.map_err(|error| errors::share_fetch(&error))
}

impl Opener<'_> {
    fn ask(&self, shard: ShardId, partitions: Vec<PartitionId>, action: LedgerAction) -> Asked {
        let manage = Manage { group: Some(self.ledger.clone()), partitions, action };
        self.task.ask(shard, Command::Ledgers(Box::new(manage)))
    }

    async fn open(&self, shard: ShardId, partition: PartitionId, start: Start) -> Result<(), Refusal> {
        answered(self.ask(shard, vec![partition], LedgerAction::Open(start))).await.map(drop)
    }

    /// Opens the missing ledgers among these partitions.
    pub async fn open_all(&self, places: &[PartitionRef], start: Start) -> Result<(), Refusal> {
        let places = places.iter().map(|place| (place.shard, place.partition));
        self.apply(places, LedgerAction::Open(start)).await.map(drop)
    }

    /// The existing ledgers among these partitions.
    async fn find(&self, places: impl Iterator<Item = (ShardId, PartitionId)>) -> Result<Vec<LedgerStats>, Refusal> {
        self.apply(places, LedgerAction::Describe { leases_max: 0 }).await
    }

    async fn apply(
        &self,
        places: impl Iterator<Item = (ShardId, PartitionId)>,
        action: LedgerAction,
    ) -> Result<Vec<LedgerStats>, Refusal> {
        let mut by_shard = BTreeMap::<ShardId, Vec<PartitionId>>::new();
        places.for_each(|(shard, partition)| by_shard.entry(shard).or_default().push(partition));
        let mut found = Vec::new();
        for (shard, partitions) in by_shard {
            for some in partitions.chunks(lease::ITEMS_MAX) {
                found.extend(answered(self.ask(shard, some.to_vec(), action)).await?);
            }
        }
        Ok(found)
    }

    /// Afterwards, those of the topic's `places` that still have no ledger start at their ends.
    pub async fn prepare_latest(&self, topic: &Topic, places: &[PartitionRef]) -> Result<(), Refusal> {
        // A group that has all these ledgers must not depend on the nodes of other partitions.
        if self.find(places.iter().map(|place| (place.shard, place.partition))).await?.len() == places.len() {
            return Ok(());
        }
        self.open_last(topic, &BTreeMap::new()).await
    }

    /// Establishes the invariant for a topic, before the group opens any other of its partitions.
    ///
    /// `resets` holds the offsets that the caller is about to set, by partition index. Such a partition opens at that
    /// offset, or a crash before the reset would leave the group at a position that nobody has chosen.
    pub async fn open_last(&self, topic: &Topic, resets: &BTreeMap<usize, Offset>) -> Result<(), Refusal> {
        let (start, first) = match self.highest_index(topic).await? {
            Some(highest) => (Start::First, highest + 1),
            None => (Start::End, topic.partitions.len().saturating_sub(1)),
        };
        for (index, place) in topic.partitions.iter().enumerate().skip(first) {
            let start = resets.get(&index).copied().map_or(start, Start::At);
            self.open(place.shard, place.partition, start).await?;
        }
        Ok(())
    }

    /// The highest partition of the topic that has a ledger.
    async fn highest_index(&self, topic: &Topic) -> Result<Option<usize>, Refusal> {
        for page in topic.partitions.rchunks(SEARCH_PARTITIONS_MAX) {
            let found = self.find(page.iter().map(|place| (place.shard, place.partition))).await?;
            if let Some(highest) = found.iter().map(|ledger| ledger.index as usize).max() {
                return Ok(Some(highest));
            }
        }
        Ok(None)
    }

    /// Opens each ledger at the first record that is at most `duration_ms` old.
    pub async fn open_by_time(&self, places: &[PartitionRef], duration_ms: u64) -> Result<(), Refusal> {
        let by_time = LocateBy::Timestamp(self.task.now().wall_ms.saturating_sub(duration_ms) as i64);
        for place in places {
            // The end comes first: a record that arrives after an empty search must not be passed over.
            let mut start = Start::End;
            for by in [LocateBy::End, by_time] {
                let locate = map::locate(place, by, IsolationLevel { committed_only: true }, -1);
                match self.task.ask(place.shard, locate).await {
                    Reply::Located(Ok(located)) => start = located.offset.map_or(start, Start::At),
                    Reply::Located(Err(error)) => return Err(Refusal::new(errors::by_id(errors::locate(&error)), "")),
                    _ => return Err(errors::share_fetch(&LeaseError::Invalid)),
                }
            }
            self.open(place.shard, place.partition, start).await?;
        }
        Ok(())
    }
}
