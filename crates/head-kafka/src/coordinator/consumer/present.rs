// SPDX-License-Identifier: Apache-2.0
//! A consumer group as others see it: both descriptions, and the checks of commits and offset fetches.
//!
//! Owns: how members and partitions are shown, and which epochs pass. Must not know: how partitions move.

use super::state::{Consumer, ConsumerGroup, SUSPENDS};
use super::turn::find;
use crate::coordinator::assignors::{Assignor, Partition};
use crate::coordinator::group::{CONSUMER, State};
use crate::coordinator::kind::Kind;
use crate::coordinator::messages::{Commit, Described, DescribedMember, FetchOffsets};
use crate::coordinator::rebalance::GroupContext;
use crate::wire::consumer_protocol::{write_assignment, write_subscription};
use crate::wire::messages::consumer_group_describe::{
    DescribedConsumer, DescribedConsumerGroup, NamedAssignment, NamedPartitions,
};
use crate::wire::{ErrorCode, Text};
use bytes::Bytes;
use kernel::Ctx;
use kernel::auth::Action;
use model::TopicId;
use std::collections::{BTreeMap, BTreeSet};

impl GroupContext<'_> {
    /// ConsumerGroupDescribe.
    pub fn describe_consumers(&self) -> DescribedConsumerGroup {
        let group = self.consumers.as_deref();
        let epoch = self.head.map_or(0, |head| head.epoch);
        let member = |(id, member): (&Text, &Consumer)| DescribedConsumer {
            member_id: id.clone(),
            instance_id: member.profile.instance_id.clone(),
            rack_id: member.profile.rack_id.clone(),
            member_epoch: if member.is_suspended { SUSPENDS } else { member.epoch },
            client_id: member.profile.client_id.clone(),
            client_host: member.profile.client_host.clone(),
            subscribed_topic_names: member.profile.topics.clone(),
            subscribed_topic_regex: Some(member.profile.pattern.clone()),
            assignment: NamedAssignment { topic_partitions: self.named(member.assigned.keys()) },
            target_assignment: NamedAssignment { topic_partitions: self.named(&member.target) },
            member_type: member.classic().is_none().into(),
        };
        DescribedConsumerGroup {
            group_state: Text::from(group.map_or(State::Empty.name(), ConsumerGroup::state)),
            group_epoch: epoch,
            assignment_epoch: group.map_or(epoch, |group| group.assignment_epoch),
            assignor_name: Text::from(group.map_or(Assignor::default(), ConsumerGroup::assignor).name()),
            members: group.iter().flat_map(|group| &group.members).map(member).collect(),
            ..DescribedConsumerGroup::blank(self.name.group.clone(), ErrorCode::None, None)
        }
    }

    /// The description in the classic layout, for DescribeGroups and for operators.
    pub fn describe_consumers_as_classic(&self, who: &Ctx) -> Described {
        let group = self.consumers.as_deref();
        let member = |(id, member): (&Text, &Consumer)| {
            // The assigned topics stand in for a pattern.
            let assigned = self.named(member.assigned.keys()).into_iter().map(|topic| topic.topic_name);
            let assigned = assigned.filter(|name| who.allows_topic(name.as_str(), Action::Describe));
            let topics: BTreeSet<Text> = member.profile.topics.iter().cloned().chain(assigned).collect();
            DescribedMember {
                member_id: id.clone(),
                group_instance_id: member.profile.instance_id.clone(),
                client_id: member.profile.client_id.clone(),
                client_host: member.profile.client_host.clone(),
                metadata: write_subscription(&Vec::from_iter(topics.iter().map(Text::to_string))),
                assignment: self.classic_assignment(member, Some(who)),
            }
        };
        Described {
            error_code: ErrorCode::None.number(),
            state: Text::from(group.map_or(State::Empty.name(), ConsumerGroup::state)),
            group_type: Text::from(Kind::Consumer.name()),
            protocol_type: Text::from(CONSUMER),
            protocol_name: Text::from(group.map_or("", |group| group.assignor().name())),
            generation_id: self.head.map_or(0, |head| head.epoch),
            members: group.iter().flat_map(|group| &group.members).map(member).collect(),
            offset_count: i32::try_from(self.offsets.len()).unwrap_or(i32::MAX),
        }
    }

    /// A member's partitions in the classic layout. JoinGroup checks no topic, so a `viewer` gets only the topics that
    /// the viewer may describe.
    pub(super) fn classic_assignment(&self, member: &Consumer, viewer: Option<&Ctx>) -> Bytes {
        let is_shown = |name: &Text| viewer.is_none_or(|who| who.allows_topic(name.as_str(), Action::Describe));
        let topics = self.named(member.assigned.keys()).into_iter().filter(|topic| is_shown(&topic.topic_name));
        write_assignment(&topics.map(|topic| (topic.topic_name.to_string(), topic.partitions)).collect())
    }

    /// Groups partitions by topic, and leaves out deleted topics.
    fn named<'a>(&self, partitions: impl IntoIterator<Item = &'a Partition>) -> Vec<NamedPartitions> {
        let mut by_topic: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
        partitions.into_iter().for_each(|(topic, index)| by_topic.entry(*topic).or_default().push(*index));
        let named = by_topic.into_iter().filter_map(|(id, partitions)| {
            let topic_name = Text::from(&*self.topics.with_id(self.name.namespace, id)?.name);
            Some(NamedPartitions { topic_id: id.0, topic_name, partitions })
        });
        named.collect()
    }
}

impl ConsumerGroup {
    /// Checks the member of a commit. An older epoch passes if the member has held every partition of the commit since
    /// that epoch (KIP-1251).
    pub fn check_commit(&self, commit: &Commit) -> Result<(), ErrorCode> {
        let member = find(self, &commit.member_id, commit.group_instance_id.as_ref()).map_err(|(code, _)| code)?;
        let epoch = commit.generation_id;
        let has_held_all = || {
            commit.topics.iter().all(|topic| {
                let since = |index| member.held_since(&(TopicId(topic.topic_id), index));
                topic.partitions.iter().all(|of| since(of.partition).is_some_and(|since| since <= epoch))
            })
        };
        let passes = epoch == member.epoch || (epoch < member.epoch && has_held_all());
        if passes && !member.is_suspended { Ok(()) } else { Err(stale(member)) }
    }
}

/// Checks the member of an offset fetch, if the request names a member. `group` is `None` without members.
///
/// Unlike in Apache Kafka, an older epoch passes. Clients fetch while their epochs rise, and some clients take the
/// error for "no offset" and skip records.
pub fn check_fetch(group: Option<&ConsumerGroup>, fetch: &FetchOffsets) -> Result<(), ErrorCode> {
    if fetch.member_id.is_empty() {
        return Ok(());
    }
    let member = group.and_then(|group| group.members.get(&fetch.member_id)).ok_or(ErrorCode::UnknownMemberId)?;
    if fetch.member_epoch <= member.epoch { Ok(()) } else { Err(stale(member)) }
}

fn stale(member: &Consumer) -> ErrorCode {
    if member.classic().is_some() { ErrorCode::IllegalGeneration } else { ErrorCode::StaleMemberEpoch }
}
