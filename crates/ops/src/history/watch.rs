// SPDX-License-Identifier: Apache-2.0
//! The few facts about the past that the advisor needs and that no chart shows.
//!
//! Owns: the last use and the rebalances of groups, the ages of young topics, and the spread of the traffic.
//! Must not know: how the facts are sampled, or what counts as too much.
//! Invariant: at a bound the watch says that it does not know. The watch never guesses.

use super::rings::RANGE_MS_MAX;
use borsh::{BorshDeserialize, BorshSerialize};
use kernel::Catalog;
use model::{NamespaceId, PartitionId, TopicId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Further groups stay unwatched. The bound holds about 25,000 groups.
const GROUPS_BYTES_MAX: usize = 4 * 1024 * 1024;
const GROUP_BYTES: usize = size_of::<(String, String, GroupWatch)>() + 48;
/// With more young topics, every topic counts as young.
const BIRTHS_MAX: usize = 10_000;
/// Rebalances count for the present period and the period before. A baseline of offsets is at most two periods old.
const PERIOD_MS: u64 = 5 * 60_000;
/// A spread needs this much time to mean anything.
const SPREAD_MS_MIN: u64 = 60_000;
/// The rate of a shard is a moving mean over this many samples.
const SHARD_SAMPLES_MAX: u64 = PERIOD_MS / super::STEP_MS;

#[derive(Default, BorshSerialize, BorshDeserialize)]
pub struct Watch {
    groups: BTreeMap<NamespaceId, Groups>,
    births: BTreeMap<TopicId, u64>,
    /// A topic outside `births` is older than this time.
    births_known_from_ms: u64,
    /// The topics whose births are noted.
    #[borsh(skip)]
    pub(super) catalog: Option<Arc<Catalog>>,
    #[borsh(skip)]
    shard_rates: Vec<f64>,
    #[borsh(skip)]
    shard_sample_count: u64,
    /// The older and the newer end offsets of the busiest topics.
    #[borsh(skip)]
    ends: BTreeMap<TopicId, [Ends; 2]>,
}

#[derive(Default, BorshSerialize, BorshDeserialize)]
struct Groups {
    sampled_ms: u64,
    bytes: u64,
    is_complete: bool,
    /// Sorted by protocol and id.
    all: Vec<(String, String, GroupWatch)>,
}

/// A group at one time.
#[derive(Clone, Copy, Debug, Default)]
pub struct GroupSample<'a> {
    pub protocol: &'a str,
    pub id: &'a str,
    pub member_count: u32,
    /// 0 if the members divide the work among themselves.
    pub generation_id: i32,
    /// `None` if nobody has counted the commits.
    pub progress: Option<Progress>,
}

/// The past of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct GroupWatch {
    /// The last time at which the group was new, had a member, rebalanced or committed.
    pub used_ms: u64,
    /// The commit of the partition with the most lag has not moved since this time, although the group had members.
    pub stands_since_ms: u64,
    /// The rebalances of the present period, and of the period before.
    rebalances: [u32; 2],
    generation_id: i32,
    member_count: u32,
    progress: Progress,
}

/// The commits of a group, reduced to the two stats whose changes the watch follows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Progress {
    /// The wrapping sum of all committed offsets.
    pub offset_sum: u64,
    /// The lag, the id and the committed offset of the partition with the most lag.
    pub most_behind: (u64, u64, u64),
}

/// The end offset of each partition of a topic at one time.
#[derive(Clone)]
struct Ends {
    at_ms: u64,
    offsets: Vec<u64>,
}

impl Progress {
    /// Adds the commit of one partition.
    pub fn add(&mut self, lag: u64, partition: PartitionId, offset: u64) {
        self.offset_sum = self.offset_sum.wrapping_add(offset);
        self.most_behind = self.most_behind.max((lag, partition.0, offset));
    }
}

impl GroupWatch {
    /// The rebalances of the last 5 to 10 minutes.
    pub fn rebalances(&self) -> u64 {
        self.rebalances.into_iter().map(u64::from).sum()
    }

    /// True if the group has finished no further record in this partition since [`GroupWatch::stands_since_ms`].
    fn stands_at(&self, partition_id: u64, offset: u64) -> bool {
        let (lag, known_id, known_offset) = self.progress.most_behind;
        lag > 0 && (known_id, known_offset) == (partition_id, offset)
    }
}

impl Groups {
    /// The group's past up to now. `None` if the watch may have left the group out.
    fn follow(&self, now_ms: u64, group: GroupSample<'_>) -> Option<GroupWatch> {
        let wanted = (group.protocol, group.id);
        let found = self.all.binary_search_by(|(protocol, id, _)| (protocol.as_str(), id.as_str()).cmp(&wanted));
        let known = match found {
            Ok(at) => self.all[at].2,
            Err(_) if self.is_complete => GroupWatch { used_ms: now_ms, stands_since_ms: now_ms, ..Default::default() },
            Err(_) => return None,
        };
        // Members that divide the work among themselves do so whenever their number changes.
        let count = match group.generation_id {
            0 => group.member_count.abs_diff(known.member_count),
            generation_id => generation_id.saturating_sub(known.generation_id).max(0).unsigned_abs(),
        };
        let rebalances = match (now_ms / PERIOD_MS).saturating_sub(self.sampled_ms / PERIOD_MS) {
            0 => [known.rebalances[0].saturating_add(count), known.rebalances[1]],
            1 => [count, known.rebalances[0]],
            _ => [0, 0],
        };
        let progress = group.progress.unwrap_or(known.progress);
        let is_used = group.member_count > 0 || count > 0 || progress.offset_sum != known.progress.offset_sum;
        let stands = group.member_count > 0 && known.stands_at(progress.most_behind.1, progress.most_behind.2);
        Some(GroupWatch {
            used_ms: if is_used { now_ms } else { known.used_ms },
            stands_since_ms: if stands { known.stands_since_ms } else { now_ms },
            rebalances,
            generation_id: group.generation_id,
            member_count: group.member_count,
            progress,
        })
    }
}

impl Watch {
    /// Replaces the groups of a namespace by all of its present groups.
    pub fn track_groups(&mut self, now_ms: u64, namespace: NamespaceId, groups: &[GroupSample<'_>]) {
        let known = self.groups.remove(&namespace).unwrap_or_default();
        let capacity = (GROUPS_BYTES_MAX as u64).saturating_sub(self.groups.values().map(|other| other.bytes).sum());
        let mut next = Groups { sampled_ms: now_ms, is_complete: true, ..Groups::default() };
        for &group in groups {
            let bytes = next.bytes + (GROUP_BYTES + group.id.len()) as u64;
            if bytes > capacity {
                next.is_complete = false;
                break;
            }
            let GroupSample { generation_id, member_count, .. } = group;
            let progress = group.progress.unwrap_or_default();
            let used_ms = now_ms;
            let stands_since_ms = now_ms;
            let first =
                GroupWatch { used_ms, stands_since_ms, rebalances: [0, 0], generation_id, member_count, progress };
            next.all.push((
                group.protocol.to_owned(),
                group.id.to_owned(),
                known.follow(now_ms, group).unwrap_or(first),
            ));
            next.bytes = bytes;
        }
        next.all.sort_by(|one, other| (&one.0, &one.1).cmp(&(&other.0, &other.1)));
        self.groups.insert(namespace, next);
    }

    /// A group's past, including the changes since the last sample. `None` for an unwatched group.
    pub fn group(&self, now_ms: u64, namespace: NamespaceId, group: GroupSample<'_>) -> Option<GroupWatch> {
        self.groups.get(&namespace)?.follow(now_ms, group)
    }

    pub(super) fn keep_namespaces(&mut self, kept: &[NamespaceId]) {
        let kept: std::collections::BTreeSet<_> = kept.iter().collect();
        self.groups.retain(|namespace, _| kept.contains(namespace));
    }

    pub(super) fn track_births(&mut self, now_ms: u64, catalog: Arc<Catalog>, born: Vec<TopicId>) {
        self.catalog = Some(catalog);
        self.births.retain(|_, born_ms| *born_ms + RANGE_MS_MAX > now_ms);
        if self.births.len() + born.len() > BIRTHS_MAX {
            (self.births, self.births_known_from_ms) = (BTreeMap::new(), now_ms);
        } else {
            self.births.extend(born.into_iter().map(|id| (id, now_ms)));
        }
    }

    /// The topics that [`Watch::born_before_ms`] knows, and the time before which no birth is known.
    pub(crate) fn known_topics(&self) -> Option<(Arc<Catalog>, u64)> {
        Some((self.catalog.clone()?, self.births_known_from_ms))
    }

    /// A time at which one of the [`Watch::known_topics`] existed already.
    pub(crate) fn born_before_ms(&self, topic: TopicId) -> u64 {
        self.births.get(&topic).copied().unwrap_or(self.births_known_from_ms)
    }

    /// Adds one sample of each shard's bytes per second.
    pub(super) fn track_shards(&mut self, rates: &[f64]) {
        self.shard_sample_count = (self.shard_sample_count + 1).min(SHARD_SAMPLES_MAX);
        self.shard_rates.resize(rates.len(), 0.0);
        for (mean, rate) in self.shard_rates.iter_mut().zip(rates) {
            *mean += (rate - *mean) / self.shard_sample_count as f64;
        }
    }

    /// Each shard's bytes per second over about five minutes. `None` in the node's first minute.
    pub(crate) fn shard_rates(&self) -> Option<Vec<u64>> {
        let is_known = self.shard_sample_count * super::STEP_MS >= SPREAD_MS_MIN;
        is_known.then(|| self.shard_rates.iter().map(|rate| *rate as u64).collect())
    }

    /// Replaces the watched topics. Each comes with the present end offsets of its partitions.
    pub fn track_ends(&mut self, now_ms: u64, topics: Vec<(TopicId, Vec<u64>)>) {
        let mut known = std::mem::take(&mut self.ends);
        for (topic, offsets) in topics {
            let now = Ends { at_ms: now_ms, offsets };
            let pair = match known.remove(&topic).filter(|[older, _]| older.offsets.len() == now.offsets.len()) {
                Some([_, newer]) if newer.at_ms + PERIOD_MS <= now_ms => [newer, now],
                Some(pair) => pair,
                None => [now.clone(), now],
            };
            self.ends.insert(topic, pair);
        }
    }

    /// The records by which each partition has grown up to `ends`, in 1 to 10 minutes. `None` without such a past.
    pub fn growth(&self, now_ms: u64, topic: TopicId, ends: &[u64]) -> Option<Vec<u64>> {
        let [older, _] = self.ends.get(&topic)?;
        let is_usable = older.at_ms + SPREAD_MS_MIN <= now_ms && older.offsets.len() == ends.len();
        is_usable.then(|| ends.iter().zip(&older.offsets).map(|(now, then)| now.saturating_sub(*then)).collect())
    }
}
