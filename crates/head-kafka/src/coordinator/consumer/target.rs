// SPDX-License-Identifier: Apache-2.0
//! The target assignment: when the assignor runs, and on which topics.
//!
//! Owns: noticing changed topics, the pace of assignments, and the bounds on their size.
//! Must not know: how a member reaches its target.
//!
//! The first heartbeat after a change runs the assignor. A group beyond a bound goes on with the partitions that fit,
//! says so in the log, and tries again later.

use super::state::{Consumer, PARTITION_BYTES};
use super::turn::Turn;
use crate::coordinator::assignors::{Problem, Seat};
use crate::wire::Text;
use kernel::Ctx;
use model::TopicId;
use std::collections::{BTreeMap, BTreeSet};

/// The topics of all distinct subscriptions together. Further subscriptions get no topics.
const SUBSCRIBED_MAX: usize = 1_000_000;
/// An assignment with more members, partitions and subscribed topics than this is followed by a pause.
const PROMPT_ITEMS_MAX: usize = 10_000;
/// The pause for each item. An item takes about a microsecond, so a group uses at most a fifth of its shard.
const PAUSE_US_PER_ITEM: u64 = 4;
/// The wait before an incomplete assignment is tried again.
const RETRY_MS: u64 = 5_000;

impl Turn<'_, '_> {
    /// Matches a slice of topics against the member's pattern. Returns true while more slices follow.
    pub fn refresh_pattern(&mut self, who: &Ctx, id: &Text) -> bool {
        let Some(key) = self.group.members.get(id).and_then(Consumer::pattern) else { return false };
        let grown_bytes = self.group.bytes().saturating_sub(self.paid_bytes);
        let Some(matches) = self.group.patterns.get_mut(&key) else { return false };
        let has_capacity = |bytes| bytes == 0 || self.cx.may_grow(grown_bytes + bytes);
        let has_changed = matches.advance(self.cx.now, who, key.0.as_str(), self.cx.topics, has_capacity);
        let is_scanning = matches.is_scanning();
        self.group.is_stale |= has_changed;
        is_scanning
    }

    /// Runs the assignor if members, subscriptions or topics have changed. `id` is the member that asks.
    pub fn refresh_target(&mut self, id: &Text) {
        let now_us = self.cx.now.mono_us;
        let edition = self.cx.topics.catalog.edition();
        if !self.group.is_stale && self.group.edition != *edition {
            self.group.is_stale = self.subscribed_topics() != self.group.topics;
        }
        self.group.edition = edition.clone();
        self.group.is_stale |= self.group.retry_us.is_some_and(|retry_us| retry_us <= now_us);
        if self.group.is_stale && self.group.assign_from_us <= now_us {
            self.assign();
        } else if self.group.is_stale {
            self.drop_unsubscribed(id);
        }
    }

    /// Cuts an outdated target down to the member's subscription. Classic clients reject any other topic.
    fn drop_unsubscribed(&mut self, id: &Text) {
        let cx = &*self.cx;
        let group = &mut *self.group;
        let Some(member) = group.members.get_mut(id) else { return };
        let matches = member.pattern().and_then(|pattern| group.patterns.get(&pattern));
        let named = member.profile.topics.iter().filter_map(|name| cx.topics.named(cx.name.namespace, name.as_str()));
        let named: BTreeSet<TopicId> = named.map(|topic| topic.id).collect();
        member
            .target
            .retain(|(topic, _)| named.contains(topic) || matches.is_some_and(|of| of.visible.contains(topic)));
    }

    /// The existing topics of all subscriptions, with their partition counts.
    fn subscribed_topics(&self) -> BTreeMap<TopicId, i32> {
        let topics = self.cx.topics;
        let namespace = self.cx.name.namespace;
        let named = self.group.names().filter_map(|name| topics.named(namespace, name.as_str()));
        let patterns = self.group.patterns.values().filter(|matches| matches.member_count > 0);
        let matched = patterns.flat_map(|matches| &matches.visible).filter_map(|id| topics.with_id(namespace, *id));
        named.chain(matched).map(|topic| (topic.id, topic.partitions.len() as i32)).collect()
    }

    fn assign(&mut self) {
        self.group.topics = self.subscribed_topics();
        let topics = self.affordable_topics();
        let is_complete = topics.iter().map(|(id, count)| (id, count)).eq(&self.group.topics);
        let mut members: Vec<(&Text, &Consumer)> = self.group.members.iter().collect();
        members.sort_by_key(|(id, member)| member.profile.instance_id.as_ref().unwrap_or(id));
        let problem = self.problem(topics, &members);
        let targets = self.group.assignor().assign(&problem);
        let subscribed_count: usize = problem.subscriptions.iter().map(Vec::len).sum();
        let ids: Vec<Text> = members.iter().map(|(id, _)| Text::clone(id)).collect();

        let now = self.cx.now;
        let group = &mut self.group;
        group.target_count = targets.iter().map(BTreeSet::len).sum();
        let mut has_changed = false;
        for (id, target) in ids.iter().zip(targets) {
            if let Some(member) = group.members.get_mut(id) {
                has_changed |= std::mem::replace(&mut member.target, target) != member.target;
            }
        }
        if has_changed && group.assignment_epoch == group.epoch {
            group.raise_epoch();
        }
        (group.assignment_epoch, group.is_stale) = (group.epoch, false);
        group.retry_us = (!is_complete).then(|| now.mono_us_after_ms(RETRY_MS));
        let item_count = ids.len() + group.target_count + subscribed_count;
        let pause_us = if item_count > PROMPT_ITEMS_MAX { item_count as u64 * PAUSE_US_PER_ITEM } else { 0 };
        let interval_ms = self.cx.configs.number(self.cx.name, "consumer.assignment.interval.ms").unwrap_or(0);
        group.assign_from_us = now.mono_us_after_ms(interval_ms.into()).max(now.mono_us + pause_us);
        ids.iter().for_each(|id| self.trim_suspended(id));
    }

    /// The subscribed partitions that fit the group's bound and the caller's capacity. Assigned topics come first.
    fn affordable_topics(&self) -> Vec<(TopicId, i32)> {
        let mut topics: Vec<(TopicId, i32)> = self.group.topics.iter().map(|(id, count)| (*id, *count)).collect();
        let wanted_count: usize = topics.iter().map(|(_, count)| *count as usize).sum();
        let count_max = self.cx.settings.consumer_partitions_max as usize;
        if wanted_count > count_max {
            self.report("partitions of a group", format_args!("assigned only {count_max} of {wanted_count}"));
        }
        let paid_count = self.group.partition_count();
        let mut left_count = wanted_count.min(count_max);
        if !self.may_grow(left_count.saturating_sub(paid_count) * PARTITION_BYTES) {
            left_count = paid_count;
        }
        if left_count < wanted_count {
            let targets = self.group.members.values().flat_map(|member| &member.target);
            let assigned: BTreeSet<TopicId> = targets.map(|(topic, _)| *topic).collect();
            topics.sort_by_key(|(id, _)| !assigned.contains(id));
            for (_, count) in &mut topics {
                *count = (*count as usize).min(left_count) as i32;
                left_count -= *count as usize;
            }
            topics.retain(|(_, count)| *count > 0);
            topics.sort_unstable();
        }
        topics
    }

    fn problem<'a>(&self, topics: Vec<(TopicId, i32)>, members: &[(&Text, &'a Consumer)]) -> Problem<'a> {
        let index_of = |id: TopicId| topics.binary_search_by_key(&id, |(id, _)| *id).ok();
        let id_of = |name: &Text| Some(self.cx.topics.named(self.cx.name.namespace, name.as_str())?.id);
        let mut numbers = BTreeMap::new();
        let mut subscriptions = Vec::new();
        let mut seats = Vec::new();
        let mut subscribed_count = 0;
        for (_, member) in members {
            let subscription = *numbers.entry((&member.profile.topics, member.pattern())).or_insert_with(|| {
                let mut indexes = BTreeSet::new();
                if subscribed_count < SUBSCRIBED_MAX {
                    let matches = member.pattern().and_then(|pattern| self.group.patterns.get(&pattern));
                    let matched = matches.into_iter().flat_map(|matches| matches.visible.iter().copied());
                    indexes.extend(member.profile.topics.iter().filter_map(id_of).chain(matched).filter_map(index_of));
                } else {
                    self.report("subscriptions of a group", "left a member without partitions");
                }
                subscribed_count += indexes.len();
                subscriptions.push(Vec::from_iter(indexes));
                subscriptions.len() - 1
            });
            seats.push(Seat { subscription, previous: &member.target });
        }
        Problem { topics, subscriptions, members: seats }
    }
}
