// SPDX-License-Identifier: Apache-2.0
//! Group administration: DescribeGroups, ListGroups, DeleteGroups.
//!
//! Owns: how a group is presented.
//! Must not know: how rebalances work.

use super::group::{Member, Requester, State};
use super::kind::Kind;
use super::messages::{Answer, Described, DescribedMember, Done, List, Listed, ListedGroup};
use super::rebalance::GroupContext;
use super::stored::{Group, Stored};
use crate::wire::{ErrorCode, Text};
use bytes::Bytes;
use kernel::Ctx;
use kernel::auth::{Action, Resource};
use model::TopicId;

/// Size limit of a ListGroups answer. Only many groups with very long names reach it.
const LIST_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Overhead per listed group, besides its name and protocol type.
const LISTED_BYTES: usize = 32;

/// The states of all kinds of groups.
const STATES: [&str; 6] = ["Empty", "PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling", "Stable"];
/// The state of groups that do not exist.
const DEAD: &str = "Dead";

impl GroupContext<'_> {
    pub fn describe(&mut self, who: &Ctx, requester: Requester) {
        if self.head.is_some_and(|head| head.kind == Kind::Consumer) {
            return self.answer(requester, &Answer::Described(self.describe_consumers_as_classic(who)));
        }
        // During a rebalance, no protocol is agreed.
        let protocol = if self.live.state == State::Stable { self.live.protocol_name.clone() } else { None };
        let member = |(id, member): (&Text, &Member)| DescribedMember {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            metadata: if protocol.is_some() { member.metadata(protocol.as_ref()) } else { Bytes::new() },
            assignment: member.assignment.clone(),
        };
        let described = Described {
            error_code: ErrorCode::None.number(),
            state: Text::from(self.live.state.name()),
            group_type: Text::from(Kind::Classic.name()),
            protocol_type: self.live.protocol_type.clone().unwrap_or_default(),
            protocol_name: protocol.clone().unwrap_or_default(),
            generation_id: self.live.generation,
            members: self.live.members().map(member).collect(),
            offset_count: i32::try_from(self.offsets.len()).unwrap_or(i32::MAX),
        };
        self.answer(requester, &Answer::Described(described));
    }

    pub fn delete(&mut self, who: &Ctx, requester: Requester, name: &Text) {
        let code = if self.has_members() { ErrorCode::NonEmptyGroup } else { ErrorCode::None };
        if code == ErrorCode::None {
            let pending: Vec<Text> = self.live.pending.keys().cloned().collect();
            pending.iter().for_each(|id| self.forget_pending(id));
            let offsets: Vec<(TopicId, i32)> = self.offsets.keys().copied().collect();
            offsets.into_iter().for_each(|(topic, partition)| self.remove_offset(topic, partition));
            self.forget_group();
            who.audit(format_args!("group {}", name.as_str()), "deleted");
        }
        self.answer(requester, &Answer::Deleted(Done { error_code: code.number() }));
    }
}

/// The description of a group that does not exist.
pub fn described_dead() -> Answer {
    Answer::Described(Described {
        error_code: ErrorCode::GroupIdNotFound.number(),
        state: Text::from(DEAD),
        group_type: Text::EMPTY,
        protocol_type: Text::EMPTY,
        protocol_name: Text::EMPTY,
        generation_id: -1,
        members: Vec::new(),
        offset_count: 0,
    })
}

/// Lists a namespace's groups that match the state and type filters. Fails if the list exceeds [`LIST_BYTES_MAX`].
pub fn list(stored: &Stored, who: &Ctx, list: &List) -> Answer {
    let is_one_of = |filters: &[Text], value: &str| {
        filters.is_empty() || filters.iter().any(|filter| filter.as_str().trim().eq_ignore_ascii_case(value))
    };
    // Evaluate the filters once, not per group: both can be numerous.
    let states: Vec<&str> = STATES.into_iter().filter(|state| is_one_of(&list.states, state)).collect();
    let kinds = [Kind::Classic, Kind::Consumer, Kind::Share];
    let kinds: Vec<Kind> = kinds.into_iter().filter(|kind| is_one_of(&list.types, kind.name())).collect();
    let mut bytes = 0;
    let mut groups = Vec::new();
    let sees_all = who.allows(Resource::Namespace, Action::Describe);
    for group in stored.by_name().filter(|group| group.name.namespace == who.namespace) {
        let state = state_of(group);
        let is_wanted = states.contains(&state) && kinds.contains(&group.kind());
        if !is_wanted || !(sees_all || who.allows_group(group.name.group.as_str(), Action::Describe)) {
            continue;
        }
        let listed = ListedGroup {
            group: group.name.group.clone(),
            protocol_type: protocol_type_of(group),
            state: Text::from(state),
            group_type: Text::from(group.kind().name()),
            member_count: i32::try_from(member_count(group)).unwrap_or(i32::MAX),
            generation_id: generation_of(group),
        };
        bytes += listed.group.as_str().len() + listed.protocol_type.as_str().len() + LISTED_BYTES;
        if bytes > LIST_BYTES_MAX {
            let error_code = ErrorCode::PolicyViolation.number();
            return Answer::Listed(Listed { error_code, groups: Vec::new() });
        }
        groups.push(listed);
    }
    Answer::Listed(Listed { error_code: ErrorCode::None.number(), groups })
}

fn state_of(group: &Group) -> &'static str {
    if let Some(consumers) = &group.consumers {
        return consumers.state();
    }
    if group.kind() == Kind::Share {
        return super::share::state(&group.share_members);
    }
    group.live.as_ref().map_or_else(|| asleep_state(group), |live| live.state).name()
}

fn member_count(group: &Group) -> usize {
    let classic_count = group.live.as_ref().map_or(0, |live| live.member_count());
    classic_count + group.consumer_pairs.len() + group.share_members.by_id.len()
}

fn generation_of(group: &Group) -> i32 {
    match (group.head, &group.live) {
        (Some(head), _) => head.epoch,
        (None, Some(live)) => live.generation,
        (None, None) => group.stored.as_ref().map_or(0, |stored| stored.generation),
    }
}

fn asleep_state(group: &Group) -> State {
    if group.stored.as_ref().is_some_and(|stored| stored.has_members) { State::Stable } else { State::Empty }
}

fn protocol_type_of(group: &Group) -> Text {
    if let Some(head) = group.head {
        return Text::from(head.kind.name());
    }
    match (&group.live, &group.stored) {
        (Some(live), _) => live.protocol_type.clone().unwrap_or_default(),
        (None, Some(stored)) => stored.protocol_type.clone(),
        (None, None) => Text::EMPTY,
    }
}
