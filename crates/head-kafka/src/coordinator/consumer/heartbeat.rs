// SPDX-License-Identifier: Apache-2.0
//! ConsumerGroupHeartbeat: joining, staying, leaving and suspending.
//!
//! Owns: the checks of ids and epochs, and the content of the answer. Must not know: how partitions move.
//!
//! A heartbeat with the previous epoch comes from a client that has missed the last answer. The client gets that
//! answer again and takes no step. So any number of lost answers fences nobody, and an old copy confirms nothing.

use super::state::{Consumer, JOINS, LEAVES, SUSPENDS};
use super::turn::{Refusal, Turn, UNKNOWN_MEMBER};
use super::values::{Held, Profile, write_held};
use crate::coordinator::assignors::Partitions;
use crate::coordinator::group::Requester;
use crate::coordinator::messages::{Answer, ConsumerHeartbeat};
use crate::coordinator::rebalance::GroupContext;
use crate::wire::messages::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use crate::wire::{ErrorCode, Nullable, Text};
use kernel::Ctx;
use model::TopicId;

/// The heartbeat interval of a member that awaits partitions.
const AWAITING_MS: u32 = 100;

type Response = ConsumerGroupHeartbeatResponse;

impl GroupContext<'_> {
    pub fn consumer_heartbeat(&mut self, who: &Ctx, requester: Requester, heartbeat: &ConsumerHeartbeat) {
        let result = self.with_consumers(|turn| turn.heartbeat(who, heartbeat)).unwrap_or_else(|| {
            if heartbeat.request.member_epoch != JOINS {
                return Err(UNKNOWN_MEMBER);
            }
            let mut turn = self.as_consumer_group()?;
            let (member, replaced) = turn.check_join(who, heartbeat)?;
            turn.end_classic_group();
            let response = turn.join(who, &heartbeat.request.member_id, member, replaced.as_ref());
            turn.finish();
            Ok(response)
        });
        let response = result.unwrap_or_else(|(code, message)| Response::refused(code, Some(Text::from(message))));
        self.answer(requester, &Answer::ConsumerHeartbeatDone(response));
    }
}

impl Turn<'_, '_> {
    fn heartbeat(&mut self, who: &Ctx, heartbeat: &ConsumerHeartbeat) -> Result<Response, Refusal> {
        let request = &heartbeat.request;
        let id = &request.member_id;
        if request.member_epoch == JOINS {
            let (member, replaced) = self.check_join(who, heartbeat)?;
            return Ok(self.join(who, id, member, replaced.as_ref()));
        }
        if self.find(id, request.instance_id.as_ref())?.classic().is_some() {
            return Err((ErrorCode::UnknownMemberId, "The member uses the classic protocol."));
        }
        match request.member_epoch {
            LEAVES => self.dismiss(id),
            SUSPENDS => self.suspend(id),
            _ => return self.stay(who, heartbeat),
        }
        Ok(response(id, request.member_epoch, 0, None))
    }

    /// Returns the joining member, and the member whose place the joiner takes.
    fn check_join(&self, who: &Ctx, heartbeat: &ConsumerHeartbeat) -> Result<(Consumer, Option<Text>), Refusal> {
        let request = &heartbeat.request;
        let id = &request.member_id;
        let known = self.group.members.get(id);
        if known.is_some_and(|known| known.profile.instance_id != request.instance_id) {
            return Err((ErrorCode::FencedInstanceId, "The member has joined with another instance id."));
        }
        let twin = request.instance_id.as_ref().and_then(|instance_id| self.group.connection_of(instance_id));
        // A classic member does not say that it leaves, so a successor may always take its place.
        let is_live = |twin: &Consumer| !twin.is_suspended && twin.classic().is_none();
        if twin.is_some_and(|twin| twin != id && self.group.members.get(twin).is_some_and(is_live)) {
            return Err((ErrorCode::UnreleasedInstanceId, "A member with this instance id has not left yet."));
        }
        let blank = Profile {
            instance_id: request.instance_id.clone(),
            rack_id: None,
            client_id: heartbeat.client_id.clone(),
            client_host: heartbeat.client_host.clone(),
            rebalance_timeout_ms: 0,
            topics: Vec::new(),
            pattern: Text::EMPTY,
            user: Text::EMPTY,
            assignor: None,
            classic: Nullable(None),
        };
        let member = Consumer::new(self.cx.name, id, &updated(blank, who, request));
        let replaced = twin.or(known.map(|_| id));
        self.check_limits(&member, replaced)?;
        Ok((member, replaced.cloned()))
    }

    fn join(&mut self, who: &Ctx, id: &Text, member: Consumer, replaced: Option<&Text>) -> Response {
        self.admit(id, member, replaced);
        self.reset(id);
        let is_scanning = self.refresh_pattern(who, id);
        self.refresh_target(id);
        self.reconcile(id, None);
        self.renew_session(id);
        self.respond(id, is_scanning, |_| true)
    }

    fn suspend(&mut self, id: &Text) {
        if let Some(member) = self.group.members.get_mut(id).filter(|member| !member.is_suspended) {
            member.is_suspended = true;
            self.changed.insert(id.clone());
            self.trim_suspended(id);
            self.renew_session(id);
        }
    }

    fn stay(&mut self, who: &Ctx, heartbeat: &ConsumerHeartbeat) -> Result<Response, Refusal> {
        let request = &heartbeat.request;
        let id = &request.member_id;
        let member = self.find(id, None)?;
        let owned = request.topic_partitions.as_deref().map(partitions_of);
        let is_current = request.member_epoch == member.epoch;
        let has_missed_answer = request.member_epoch == member.previous_epoch
            && owned.iter().flatten().all(|partition| member.held_since(partition).is_some());
        if member.is_suspended || !(is_current || has_missed_answer) {
            return Err((ErrorCode::FencedMemberEpoch, "The member must give up its partitions and join again."));
        }
        let profile = updated(member.profile.clone(), who, request);
        if profile != member.profile {
            let member = Consumer::new(self.cx.name, id, &profile);
            self.check_limits(&member, Some(id))?;
            self.admit(id, member, Some(id));
        }
        let is_scanning = self.refresh_pattern(who, id);
        self.refresh_target(id);
        if is_current {
            self.reconcile(id, owned.as_ref());
        }
        self.watch_revocation(id);
        self.renew_session(id);
        let is_told = |member: &Consumer| {
            let has_gained = member.assigned.values().any(|since| *since > request.member_epoch);
            // A client that has lost track sends all fields again.
            let is_full = request.rebalance_timeout_ms >= 0 && owned.is_some();
            let disagrees = owned.as_ref().is_some_and(|owned| !member.assigned.keys().eq(owned));
            !is_current || has_gained || !member.revoking.is_empty() || is_full || disagrees
        };
        Ok(self.respond(id, is_scanning, is_told))
    }

    /// The answer to a member. The assignment is included if `is_told` says so.
    fn respond(&self, id: &Text, is_scanning: bool, is_told: impl FnOnce(&Consumer) -> bool) -> Response {
        let Some(member) = self.group.members.get(id) else { return Response::refused(UNKNOWN_MEMBER.0, None) };
        let configured_ms = self.cx.configs.number(self.cx.name, "consumer.heartbeat.interval.ms");
        let mut interval_ms = configured_ms.unwrap_or(self.cx.settings.consumer_heartbeat_ms);
        let awaits_target = self.group.is_stale && member.target.is_empty();
        if is_scanning || awaits_target || (member.revoking.is_empty() && !member.has_target()) {
            interval_ms = interval_ms.min(AWAITING_MS);
        }
        response(id, member.epoch, interval_ms, is_told(member).then_some(&member.assigned))
    }
}

/// Applies the fields of a request that are not null.
fn updated(mut profile: Profile, who: &Ctx, request: &ConsumerGroupHeartbeatRequest) -> Profile {
    if request.rebalance_timeout_ms >= 0 {
        profile.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    if let Some(names) = &request.subscribed_topic_names {
        profile.topics = names.clone();
        profile.topics.sort_unstable();
        profile.topics.dedup();
    }
    profile.rack_id = request.rack_id.clone().or(profile.rack_id);
    profile.assignor = request.server_assignor.clone().or(profile.assignor);
    profile.pattern = request.subscribed_topic_regex.clone().unwrap_or(profile.pattern);
    let user = who.user().filter(|_| !profile.pattern.is_empty());
    profile.user = user.map_or(Text::EMPTY, |user| Text::from(&**user));
    profile
}

fn partitions_of(topics: &[TopicPartitions]) -> Partitions {
    topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| (TopicId(topic.topic_id), *index))).collect()
}

fn response(id: &Text, member_epoch: i32, interval_ms: u32, assigned: Option<&Held>) -> Response {
    let assignment = assigned.map(|assigned| {
        let topics = write_held(assigned).into_iter();
        let topics = topics.map(|topic| TopicPartitions { topic_id: topic.topic_id, partitions: topic.partitions });
        Assignment { topic_partitions: topics.collect() }
    });
    Response {
        throttle_time_ms: 0,
        error_code: ErrorCode::None.number(),
        error_message: None,
        member_id: Some(id.clone()),
        member_epoch,
        heartbeat_interval_ms: i32::try_from(interval_ms).unwrap_or(i32::MAX),
        assignment: Nullable(assignment),
    }
}
