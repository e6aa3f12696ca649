// SPDX-License-Identifier: Apache-2.0
//! Counts every dropped record for its object and for the shard, and writes the log line.
//!
//! Owns: the log line, and the count of unread records that retention removes. Must not know: why a record is dropped.
//!
//! The counters are volatile, and replay never comes here.

use crate::api::effect::{Effect, ExpiredRecords, ShardMessage};
use crate::api::queue::{Queue, Route};
use crate::journal::Journal;
use crate::telemetry::drops::{DropReason, Drops};
use crate::telemetry::refusal;
use model::format::Format;
use model::{NamespaceId, Offset, PartitionId, ShardId, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;

impl Journal {
    pub(crate) fn count_queue_drop(&mut self, namespace: NamespaceId, queue: &Queue, reason: DropReason, count: u64) {
        let setting = self
            .state
            .coordinators_mut()
            .find_map(|coordinator| coordinator.as_converter_mut()?.dropped(namespace, &queue.name, reason, count));
        let object = format_args!("queue {}", queue.name);
        self.count_drop(Some(queue.id), namespace, object, reason, setting.unwrap_or(reason.setting()), count);
    }

    /// Counts a drop from a partition of a topic or of a durable queue. The partition may be gone, or have moved.
    pub(crate) fn count_partition_drop(&mut self, id: PartitionId, reason: DropReason, count: u64) {
        if count == 0 {
            return;
        }
        let Some(partition) = self.state.partitions.get(id).filter(|partition| !partition.has_left) else {
            self.drops.total.add(reason, count);
            return refusal::dropped(format_args!("partition {}", id.0), reason, reason.setting(), count);
        };
        if let Some(live) = &partition.queue {
            let namespace = live.namespace;
            let queue = live.queue.clone();
            return self.count_queue_drop(namespace, &queue, reason, count);
        }
        let hosted = partition.hosted.clone();
        let index = partition.index;
        let object = format_args!("topic {}, partition {index}", hosted.name);
        self.count_drop(Some(id), hosted.namespace, object, reason, reason.setting(), count);
    }

    /// Counts records that were on their way to a topic. The topic's first partition on this shard shows the count.
    pub(crate) fn count_topic_drop(&mut self, namespace: NamespaceId, name: &str, reason: DropReason, count: u64) {
        let topic = self.state.topics.catalog.named(namespace, name);
        let mut ids = topic.iter().flat_map(|topic| topic.partitions.iter()).map(|placement| placement.partition);
        let id = ids.find(|id| self.state.partitions.served(*id).is_some());
        self.count_drop(id, namespace, format_args!("topic {name}"), reason, reason.setting(), count);
    }

    /// Counts a delayed publish to `topic` that a denial has ended.
    pub(crate) fn count_denied_publish(&mut self, namespace: NamespaceId, topic: &str, route: &Route) {
        let reason = DropReason::Denied;
        match self.key_in_own_words(topic, route) {
            Some(words) => self.count_drop(None, namespace, words, reason, reason.setting(), 1),
            None => self.count_topic_drop(namespace, topic, reason, 1),
        }
    }

    fn count_drop(
        &mut self,
        id: Option<PartitionId>,
        namespace: NamespaceId,
        object: impl Display,
        reason: DropReason,
        setting: &'static str,
        count: u64,
    ) {
        self.drops.total.add(reason, count);
        if count > 0 && id.is_none_or(|id| self.drops.add(id, reason, count)) {
            match self.state.published_access.namespace_name(namespace) {
                Some(vhost) => refusal::dropped(format_args!("{object} in {vhost}"), reason, setting, count),
                None => refusal::dropped(object, reason, setting, count),
            }
        }
    }

    /// The drops of a queue or a partition. `None` if the object has dropped nothing.
    pub(crate) fn drops_of(&self, id: PartitionId) -> Option<Box<Drops>> {
        self.drops.of(id).map(Box::new)
    }

    pub(crate) fn forget_drops(&mut self, id: PartitionId) {
        self.drops.forget(id);
    }

    pub(crate) fn install_drops(&mut self, id: PartitionId, drops: Drops) {
        self.drops.install(id, drops);
    }

    /// For each range that retention is about to remove, counts as dropped the records that the slowest reader has not
    /// consumed. Call this before the trims.
    ///
    /// The owner knows its leases and bound queues, but only the topic's home shard knows the committed offsets. The
    /// question to another shard is not durable: if that shard is unreachable, its groups' losses have no count.
    pub(super) fn count_unread(&mut self, removals: &[(PartitionId, Range<Offset>)]) {
        let mut by_home_shard: BTreeMap<ShardId, Vec<ExpiredRecords>> = BTreeMap::new();
        for (id, removed) in removals {
            let Some(partition) = self.state.partitions.get(*id) else { continue };
            let ledgers = partition.ledgers.iter().flat_map(|ledgers| ledgers.values());
            let unsettled = ledgers.map(|hosted| hosted.ledger.unsettled_within(removed.start.0..removed.end.0));
            let pending_feed = partition.pending_feed_from().map(|from| removed.end.0.saturating_sub(from.0));
            let count_max = self.state.sites().offsets_between(*id, removed.start, removed.end);
            let dropped_count = unsettled.chain(pending_feed).max().unwrap_or(0).min(count_max);
            by_home_shard.entry(partition.hosted.home(*id)).or_default().push(ExpiredRecords {
                partition: *id,
                topic: partition.hosted.topic,
                index: partition.index,
                offsets: removed.clone(),
                dropped_count,
            });
            self.count_partition_drop(*id, DropReason::Retention, dropped_count);
        }
        for (shard, expired) in by_home_shard {
            if shard == self.config.shard {
                self.count_unread_by_groups(&self.unread_by_groups(expired));
            } else if self.config.format.allows(Format::V5) {
                self.effects.push_back(Effect::Send { shard, message: ShardMessage::Expired(expired) });
            }
        }
    }

    /// Tells an owner which of its expired records the groups of this home shard have not read.
    pub(crate) fn handle_expired(&mut self, owner: ShardId, expired: Vec<ExpiredRecords>) {
        let unread = self.unread_by_groups(expired);
        if !unread.is_empty() {
            self.effects.push_back(Effect::Send { shard: owner, message: ShardMessage::Unread(unread) });
        }
    }

    /// Reduces each range to the records from the slowest group's committed offset on, and leaves out the empty ones.
    fn unread_by_groups(&self, mut expired: Vec<ExpiredRecords>) -> Vec<ExpiredRecords> {
        let topics: BTreeSet<TopicId> = expired.iter().map(|records| records.topic).collect();
        let mut slowest: BTreeMap<(TopicId, u32), Offset> = BTreeMap::new();
        for coordinator in self.state.coordinators() {
            coordinator.positions(&topics, &mut |topic, index, offset| {
                slowest.entry((topic, index)).and_modify(|known| *known = offset.min(*known)).or_insert(offset);
            });
        }
        expired.retain_mut(|ExpiredRecords { topic, index, offsets, .. }| {
            offsets.start =
                slowest.get(&(*topic, *index)).map_or(offsets.end, |committed| offsets.start.max(*committed));
            !offsets.is_empty()
        });
        expired
    }

    /// Counts the records that a group has missed, beyond those that are counted already.
    pub(crate) fn count_unread_by_groups(&mut self, unread: &[ExpiredRecords]) {
        for ExpiredRecords { partition, offsets, dropped_count, .. } in unread {
            let count = self.state.sites().offsets_between(*partition, offsets.start, offsets.end);
            self.count_partition_drop(*partition, DropReason::Retention, count.saturating_sub(*dropped_count));
        }
    }
}
