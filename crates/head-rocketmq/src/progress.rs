// SPDX-License-Identifier: Apache-2.0
//! A group's position in its topics, whether the group commits offsets or takes leases.
//!
//! A group that changes its kind of consumer has both an offset and a ledger. The further position counts.

use crate::coordinator::Verb;
use crate::errors::Error;
use crate::tasks::Broker;
use crate::topics::Topic;
use kernel::api::command::Describe;
use kernel::api::lease::{LeaseError, LedgerAction, LedgerStats, Manage, Start, unscoped};
use kernel::api::reply::Described;
use kernel::auth::Action;
use kernel::{Command, Reply};
use model::{Offset, PartitionId, ShardId, TopicId};
use std::collections::BTreeMap;
use std::ops::Range;

/// A wide topic is described in waves, so that one step of a request stays short.
const WAVE_QUEUES_MAX: usize = 256;
/// The memory of one position: in its map, and as a member of a JSON object.
const POSITION_BYTES: usize = 256;
/// The description of one queue, with the spans that callers derive from it: the whole span and two recent ones.
const DESCRIBED_BYTES: usize = size_of::<Described>() + 3 * size_of::<Range<u64>>();
const DESCRIBE: LedgerAction = LedgerAction::Describe { leases_max: 0 };

/// A group's position in one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The group has finished every message before this offset, and a pulling consumer continues here.
    pub consumed: u64,
    /// The finished messages after `consumed`. Only a group that takes leases finishes messages out of order.
    pub finished_count: u64,
    /// The messages under a lease.
    pub leased_count: u64,
}

/// Positions by group and topic, and then by queue.
pub type Positions = BTreeMap<(String, String), BTreeMap<u32, Position>>;

impl Position {
    pub fn of(ledger: &LedgerStats) -> Position {
        let unfinished_count = ledger.backlog + ledger.leased;
        let finished_count = ledger.end.0.saturating_sub(ledger.floor.0).saturating_sub(unfinished_count);
        Position { consumed: ledger.floor.0, finished_count, leased_count: ledger.leased }
    }

    /// The queue's end minus the unfinished messages. Tools compute lag from this figure, but no consumer starts here.
    pub fn progress(self) -> u64 {
        self.consumed.saturating_add(self.finished_count)
    }
}

impl Broker {
    /// Counts a group's readable, unfinished messages. A queue without a position counts in full.
    pub fn lag(&self, topic: &Topic, spans: &[Range<u64>], positions: &BTreeMap<u32, Position>) -> u64 {
        let catalog = self.catalog();
        let lag = |(queue, span): (u32, &Range<u64>)| {
            let at = positions.get(&queue).copied().unwrap_or_default();
            // A group with leases counts the gaps of forced promotions as finished.
            let gaps = (at.finished_count == 0).then(|| topic.stored.gaps_at(&catalog, queue));
            gaps.unwrap_or_default().count_in(at.progress().max(span.start)..span.end)
        };
        (0..).zip(spans).map(lag).sum()
    }

    /// `None` selects every group or topic that the caller may describe.
    pub async fn positions(&self, group: Option<&str>, topic: Option<&Topic>) -> Result<Positions, Error> {
        let offsets = self.offsets(group, topic).await?;
        self.working_set().reserve(offsets.len(), POSITION_BYTES)?;
        let catalog = self.catalog();
        let mut positions = Positions::new();
        let mut track = |group: &str, name: &str, queue, at: Position| {
            if topic.is_none_or(|topic| topic.name() == name)
                && Topic::find(&catalog, &self.ctx, name, Action::Describe).is_ok()
            {
                let old = positions.entry((group.to_owned(), name.to_owned())).or_default().entry(queue).or_default();
                if at.consumed >= old.consumed {
                    *old = at;
                }
            }
        };
        // Unchecked: the lookup only finds names, and `track` asks about each name.
        let system = self.ctx.as_system();
        for one in offsets {
            if let Some(stored) = catalog.by_id(&system, TopicId(one.topic_id)) {
                let consumed = catalog.gaps_at(stored, one.queue).skip(one.offset);
                track(&one.group, &stored.name, one.queue, Position { consumed, ..Position::default() });
            }
        }
        let ledgers = self.ledgers(group, 0).await?;
        self.working_set().reserve(ledgers.len(), POSITION_BYTES)?;
        for one in ledgers {
            track(&one.group, &one.source, one.index, Position::of(&one));
        }
        Ok(positions)
    }

    /// Describes the visible ledgers of one group or of all groups, with up to `leases_max` leases from each shard.
    pub async fn ledgers(&self, group: Option<&str>, leases_max: u32) -> Result<Vec<LedgerStats>, Error> {
        let mut ledgers = Vec::new();
        for shard in self.shards() {
            ledgers.extend(self.manage_on(shard, group, None, LedgerAction::Describe { leases_max }).await?);
        }
        Ok(ledgers)
    }

    /// The readable offsets of each queue of a topic.
    pub async fn spans(&self, topic: &Topic) -> Result<Vec<Range<u64>>, Error> {
        Ok(self.describe_queues(topic).await?.iter().map(|queue| queue.start.0..queue.high.0).collect())
    }

    /// The mean stored size of a topic's readable messages, or 0.
    pub async fn mean_bytes(&self, topic: &Topic) -> Result<f64, Error> {
        let queues = self.describe_queues(topic).await?;
        let count: u64 = queues.iter().map(|queue| queue.high.0.saturating_sub(queue.start.0)).sum();
        Ok(queues.iter().map(|queue| queue.stored_bytes).sum::<u64>() as f64 / count.max(1) as f64)
    }

    async fn describe_queues(&self, topic: &Topic) -> Result<Vec<Described>, Error> {
        let reader = self.acting_as(topic.ctx.clone());
        let describe = |partition| Command::Describe(Describe { partition, producers_max: 0 });
        let places = topic.stored.partitions(self.working_set(), DESCRIBED_BYTES)?;
        let mut queues = Vec::with_capacity(places.len());
        for wave in places.chunks(WAVE_QUEUES_MAX) {
            let asks: Vec<_> = wave.iter().map(|at| reader.ask(at.shard, describe(at.partition))).collect();
            for asked in asks {
                let Reply::Described(described) = asked.await else { return Err(Error::unexpected()) };
                queues.push(described?);
            }
        }
        Ok(queues)
    }

    /// The offset at which a pulling consumer of the group continues.
    pub async fn resume_offset(&self, group: &str, topic: &Topic, queue: u32) -> Result<Option<u64>, Error> {
        let at = topic.queue(queue)?;
        let committed = self.committed(group, topic, queue).await?;
        // Unchecked: `committed` has asked about the group, and the caller about the topic.
        let ledgers = self.as_system().manage_on(at.shard, Some(group), Some(at.partition), DESCRIBE).await?;
        let offset = committed.max(ledgers.first().map(|ledger| ledger.floor.0));
        Ok(offset.map(|offset| topic.stored.gaps_at(&self.catalog(), queue).skip(offset)))
    }

    /// Moves the group to these (queue, offset) pairs. Leases end, and connected consumers follow.
    pub async fn reset(&self, group: &str, topic: &Topic, offsets: &[(u32, u64)]) -> Result<(), Error> {
        let places = offsets.iter().map(|(queue, _)| topic.queue(*queue)).collect::<Result<Vec<_>, _>>()?;
        let name = topic.name().to_owned();
        let topic_id = topic.stored.id().0;
        let reset = Verb::Reset { group: group.to_owned(), topic: name, topic_id, offsets: offsets.to_vec() };
        self.coordinate::<()>(reset).await?;
        let reader = self.acting_as(topic.ctx.clone());
        for (at, (_, offset)) in places.into_iter().zip(offsets) {
            if !reader.manage_on(at.shard, Some(group), Some(at.partition), DESCRIBE).await?.is_empty() {
                let reset = LedgerAction::Reset(Start::At(Offset(*offset)));
                reader.manage_on(at.shard, Some(group), Some(at.partition), reset).await?;
            }
        }
        Ok(())
    }

    /// Deletes a group's settings, and with `with_offsets` also the group's offsets and ledgers.
    pub async fn delete_group(&self, group: &str, with_offsets: bool) -> Result<(), Error> {
        self.coordinate::<()>(Verb::DeleteGroup { group: group.to_owned(), with_offsets }).await?;
        if with_offsets {
            for shard in self.shards() {
                self.manage_on(shard, Some(group), None, LedgerAction::Delete).await?;
            }
        }
        Ok(())
    }

    /// The shards that can hold a ledger of this namespace.
    fn shards(&self) -> Vec<ShardId> {
        self.catalog().shards_of(self.ctx.namespace).collect()
    }

    async fn manage_on(
        &self,
        shard: ShardId,
        group: Option<&str>,
        partition: Option<PartitionId>,
        action: LedgerAction,
    ) -> Result<Vec<LedgerStats>, Error> {
        let manage = Manage { group: group.map(Into::into), partitions: Vec::from_iter(partition), action };
        match self.ask(shard, Command::Ledgers(Box::new(manage))).await {
            Reply::Ledgers(Err(LeaseError::NotFound)) => Ok(Vec::new()),
            // A group with a scope belongs to another head.
            Reply::Ledgers(stats) => Ok(stats?.into_iter().filter(|one| unscoped(&one.group).1.is_none()).collect()),
            _ => Err(Error::unexpected()),
        }
    }
}
