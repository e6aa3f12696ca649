// SPDX-License-Identifier: Apache-2.0
//! Group membership: JoinGroup, SyncGroup, Heartbeat, LeaveGroup and session expiry.
//!
//! Owns: the steps of a rebalance, as for Apache Kafka 4.3's classic groups without the initial delay.
//! Must not know: a group's bookkeeping (`group.rs`), or offsets.
//!
//! Invariants:
//! 1. Sync answers leave only when the generation's key-value pair is durable, so a restart never forgets an assignment
//!    that a member received.
//! 2. Every request gets an answer. A join or sync superseded by the same member is told to rejoin.
//! 3. A rejected request changes nothing, except that a full group evicts the rejected member, as in Kafka.

use super::configs::GroupConfigs;
use super::consumer::state::ConsumerGroup;
use super::group::{ActiveGroup, Member, Protocols, Rejoin, Requester, State, protocol_bytes};
use super::kind::Head;
use super::messages::{
    Answer, Assignment, Done, Heartbeat, Join, Joined, JoinedMember, Leave, LeavingMember, Left, LeftMember, Sync,
    Synced,
};
use super::pairs::{self, GroupName, Key};
use super::settings::GroupSettings;
use super::stored::Committed;
use super::timers::{Alarm, Timer, Timers};
use super::topics::Topics;
use crate::wire::{ErrorCode, Text};
use bytes::Bytes;
use kernel::Ctx;
use kernel::api::coordinator::{Decision, KvPair};
use kernel::limits::capacity::Capacity;
use model::planted::{Bug, planted};
use model::{Now, TopicId};
use std::collections::{BTreeMap, BTreeSet};

/// Session timeout while a new member awaits its first join response and sends no heartbeats (Kafka's value).
const NEW_MEMBER_JOIN_MS: u64 = 5 * 60 * 1000;

/// The state borrowed to handle one request or timer for one group.
pub struct GroupContext<'a> {
    pub settings: &'a GroupSettings,
    pub now: Now,
    pub timers: &'a mut Timers,
    pub out: &'a mut Decision,
    pub number: u64,
    pub name: &'a GroupName,
    pub live: &'a mut ActiveGroup,
    /// `None` for a classic group. `live` has no members otherwise.
    pub head: Option<Head>,
    /// The members of a consumer group.
    pub consumers: &'a mut Option<Box<ConsumerGroup>>,
    pub topics: &'a Topics,
    pub configs: &'a GroupConfigs,
    /// The group's committed offsets.
    pub offsets: &'a BTreeMap<(TopicId, i32), Committed>,
    pub offset_bytes: usize,
    /// The offsets that open transactions may add to the group.
    pub staged_count: usize,
    /// The names of all topics with committed offsets.
    pub topic_names: &'a BTreeMap<TopicId, Text>,
    /// The caller's capacity.
    pub capacity: Capacity,
}

/// The member id and error code for a rejected join.
type JoinError = (Text, ErrorCode);

pub fn answer(out: &mut Decision, requester: Requester, answer: &Answer) {
    out.replies.push((requester.connection, requester.request_id, answer.encode()));
}

pub fn refused_join(member_id: Text, code: ErrorCode) -> Answer {
    Answer::Joined(Joined::refused(member_id, code))
}

pub fn refused_sync(code: ErrorCode) -> Answer {
    Answer::Synced(Synced::refused(code))
}

/// Copies a long-lived string, so that it does not pin the request buffer.
fn detached(text: &Text) -> Text {
    Text::from(text.as_str())
}

fn timeout_ms(value: i32) -> u32 {
    u32::try_from(value).unwrap_or(0)
}

/// The protocols of a join. The first entry wins if a name repeats.
fn distinct(join: &Join) -> Protocols {
    let mut names = BTreeSet::new();
    let first = join.protocols.iter().filter(|protocol| names.insert(&protocol.name));
    first.map(|protocol| (detached(&protocol.name), Bytes::copy_from_slice(&protocol.metadata))).collect()
}

impl GroupContext<'_> {
    pub fn answer(&mut self, requester: Requester, what: &Answer) {
        answer(self.out, requester, what);
    }

    /// JoinGroup.
    pub fn join(&mut self, requester: Requester, join: &Join) {
        if let Some(joined) = self.join_consumers(join) {
            return self.answer(requester, &Answer::Joined(joined));
        }
        // An empty consumer group becomes classic, unless the join fails.
        let converted = self.head.map(|head| self.empty_classic_group(head.epoch));
        if let Some(pair) = &converted {
            *self.live = ActiveGroup::restore(pair.clone());
        }
        match (self.try_join(requester, join), converted) {
            (Err((member_id, code)), _) => self.answer(requester, &refused_join(member_id, code)),
            (Ok(()), Some(pair)) => self.adopt_classic_group(&pair),
            (Ok(()), None) => {}
        }
    }

    /// Ends the classic group, whose members go on in a consumer group. Waiting members are told to join again.
    pub fn dissolve(&mut self) {
        for id in self.live.ids() {
            if let Some(requester) = self.live.take_join(&id) {
                self.answer(requester, &refused_join(id.clone(), ErrorCode::RebalanceInProgress));
            }
            self.answer_sync(&id, &refused_sync(ErrorCode::RebalanceInProgress));
            self.forget_member(&id);
        }
        let pending: Vec<Text> = self.live.pending.keys().cloned().collect();
        pending.iter().for_each(|id| self.forget_pending(id));
        self.timers.cancel(&mut self.live.join_alarm, Timer::Join { group: self.number });
        self.timers.cancel(&mut self.live.sync_alarm, Timer::Sync { group: self.number });
        *self.live = ActiveGroup::new(self.now.wall_ms);
    }

    /// True if the group has members, of whichever protocol.
    pub fn has_members(&self) -> bool {
        self.live.state != State::Empty || self.consumers.is_some()
    }

    fn try_join(&mut self, requester: Requester, join: &Join) -> Result<(), JoinError> {
        self.check_size(join).map_err(|code| (join.member_id.clone(), code))?;
        if !self.has_capacity_for(self.existing_member_id(join)) {
            self.forget_member(&join.member_id);
            self.complete_join_if_all_joined();
            return Err((Text::EMPTY, ErrorCode::GroupMaxSizeReached));
        }
        let protocols = distinct(join);
        if !self.live.supports(&join.protocol_type, &protocols) {
            return Err((join.member_id.clone(), ErrorCode::InconsistentGroupProtocol));
        }
        if join.member_id == Text::EMPTY {
            self.join_new(requester, join, protocols)
        } else {
            self.join_known(requester, join, protocols)
        }
    }

    /// True if the caller has room for `bytes` more in this group.
    pub fn may_grow(&self, bytes: usize) -> bool {
        self.capacity.check(format_args!("group {}", self.name.group.as_str()), bytes as u64 * super::COPIES).is_ok()
    }

    /// Checks the size limits before anything is copied.
    fn check_size(&self, join: &Join) -> Result<(), ErrorCode> {
        let texts =
            [&join.fresh_member_id, &join.client_id, &join.client_host].into_iter().chain(&join.group_instance_id);
        let texts: usize = texts.map(|text| text.as_str().len()).sum();
        let protocols = join.protocols.iter().map(|protocol| (&protocol.name, &protocol.metadata));
        let bytes = texts + protocol_bytes(protocols);
        let before = self.existing_member_id(join).and_then(|id| Some(self.live.member(id)?.bytes(id))).unwrap_or(0);
        let group_bytes = (self.live.bytes() + bytes).saturating_sub(before);
        if bytes > self.settings.member_bytes_max as usize {
            Err(ErrorCode::MessageTooLarge)
        } else if group_bytes > self.settings.group_bytes_max as usize {
            Err(ErrorCode::GroupMaxSizeReached)
        } else if !self.may_grow(bytes.saturating_sub(before)) {
            Err(ErrorCode::CoordinatorNotAvailable)
        } else {
            Ok(())
        }
    }

    /// The joiner's existing member id, found by member id or instance id.
    fn existing_member_id<'b>(&'b self, join: &'b Join) -> Option<&'b Text> {
        match &join.group_instance_id {
            Some(instance_id) if join.member_id == Text::EMPTY => self.live.connection_of(instance_id),
            _ => self.live.member(&join.member_id).map(|_| &join.member_id),
        }
    }

    /// While a rebalance gathers members, only rejoined members count, so latecomers are excluded.
    fn has_capacity_for(&self, place: Option<&Text>) -> bool {
        let member = place.and_then(|id| self.live.member(id));
        let members_max = self.settings.members_max as usize;
        match self.live.state {
            State::Empty => true,
            State::PreparingRebalance => {
                member.is_some_and(|member| member.join.is_some()) || self.live.awaiting_join() < members_max
            }
            State::CompletingRebalance | State::Stable => member.is_some() || self.live.member_count() < members_max,
        }
    }

    fn join_new(&mut self, requester: Requester, join: &Join, protocols: Protocols) -> Result<(), JoinError> {
        let id = detached(&join.fresh_member_id);
        if id == Text::EMPTY || self.live.member(&id).is_some() || self.live.pending.contains_key(&id) {
            // The random id collided. The client's retry gets a new id.
            return Err((Text::EMPTY, ErrorCode::CoordinatorNotAvailable));
        }
        let connection = join.group_instance_id.as_ref().and_then(|instance_id| self.live.connection_of(instance_id));
        match (connection.cloned(), &join.group_instance_id) {
            (Some(old), _) => self.replace_static(requester, join, &old, id, protocols),
            (None, None) if join.must_know_member_id => {
                if self.live.pending.len() >= self.settings.pending_members_max as usize {
                    return Err((Text::EMPTY, ErrorCode::GroupMaxSizeReached));
                }
                self.live.add_pending(id.clone());
                self.set_session(&id, u64::from(timeout_ms(join.session_timeout_ms)));
                self.answer(requester, &refused_join(id, ErrorCode::MemberIdRequired));
            }
            (None, _) => self.add_member(requester, join, id, protocols),
        }
        Ok(())
    }

    fn join_known(&mut self, requester: Requester, join: &Join, protocols: Protocols) -> Result<(), JoinError> {
        let id = &join.member_id;
        if self.live.pending.contains_key(id) && join.group_instance_id.is_none() {
            self.add_member(requester, join, detached(id), protocols);
            return Ok(());
        }
        self.check_member(id, join.group_instance_id.as_ref()).map_err(|code| (id.clone(), code))?;
        let is_same = self.live.member(id).is_some_and(|member| member.protocols == protocols);
        match self.live.state {
            State::Empty => return Err((id.clone(), ErrorCode::UnknownMemberId)),
            // The member may have missed its join response.
            State::CompletingRebalance if is_same => self.answer(requester, &self.joined(id)),
            State::Stable if is_same && !self.live.is_leader(id) => self.answer(requester, &self.joined(id)),
            // A rejoining leader asks for a rebalance, for example because topic metadata changed.
            State::PreparingRebalance | State::CompletingRebalance | State::Stable => {
                self.update_member(requester, join, id, protocols);
                self.rebalance();
            }
        }
        Ok(())
    }

    pub fn check_member(&self, id: &Text, instance_id: Option<&Text>) -> Result<(), ErrorCode> {
        if let Some(instance_id) = instance_id {
            match self.live.connection_of(instance_id) {
                None => return Err(ErrorCode::UnknownMemberId),
                Some(_) if planted(Bug::ReplacedMemberHeard) => return Ok(()),
                Some(connection) if connection != id => return Err(ErrorCode::FencedInstanceId),
                Some(_) => {}
            }
        }
        self.live.member(id).map(|_| ()).ok_or(ErrorCode::UnknownMemberId)
    }

    fn add_member(&mut self, requester: Requester, join: &Join, id: Text, protocols: Protocols) {
        self.forget_pending(&id);
        if self.live.member_count() == 0 {
            self.live.protocol_type = Some(detached(&join.protocol_type));
        }
        let member = Member {
            instance_id: join.group_instance_id.as_ref().map(detached),
            client_id: detached(&join.client_id),
            client_host: detached(&join.client_host),
            session_timeout_ms: timeout_ms(join.session_timeout_ms),
            rebalance_timeout_ms: rebalance_timeout_ms(join),
            protocols,
            assignment: Bytes::new(),
            join: Some(requester),
            sync: None,
            is_new: true,
            session: Alarm::default(),
        };
        self.live.add(id.clone(), member);
        self.set_session(&id, NEW_MEMBER_JOIN_MS);
        self.rebalance();
    }

    fn update_member(&mut self, requester: Requester, join: &Join, id: &Text, protocols: Protocols) {
        let renewed = Rejoin {
            join: requester,
            protocols,
            session_timeout_ms: timeout_ms(join.session_timeout_ms),
            rebalance_timeout_ms: rebalance_timeout_ms(join),
        };
        if let Some(waited) = self.live.update(id, renewed) {
            self.answer(waited, &refused_join(id.clone(), ErrorCode::RebalanceInProgress));
        }
    }

    /// Gives a restarted static member a new id and fences the old id.
    fn replace_static(&mut self, requester: Requester, join: &Join, old: &Text, id: Text, protocols: Protocols) {
        let leader_before = self.live.leader.clone();
        let Some((joining, syncing, mut alarm)) = self.live.rename(old, id.clone()) else { return };
        self.timers.cancel(&mut alarm, self.session_timer(old));
        if let Some(requester) = joining {
            self.answer(requester, &refused_join(old.clone(), ErrorCode::FencedInstanceId));
        }
        if let Some(requester) = syncing {
            self.answer(requester, &refused_sync(ErrorCode::FencedInstanceId));
        }
        let session_ms = self.live.member(&id).map_or(0, |member| u64::from(member.session_timeout_ms));
        self.set_session(&id, session_ms);
        self.update_member(requester, join, &id, protocols);
        match self.live.state {
            State::Stable if self.live.select_protocol() == self.live.protocol_name => {
                // No rebalance is needed: the member keeps its assignment under the new id.
                self.persist();
                self.live.take_join(&id);
                let is_leader = self.live.is_leader(&id);
                let joined = match self.joined(&id) {
                    Answer::Joined(joined) if join.can_skip_assignment => {
                        Joined { skip_assignment: is_leader, ..joined }
                    }
                    // An older client cannot skip the assignment, so report the previous leader id to keep it from
                    // acting as leader.
                    Answer::Joined(joined) => {
                        Joined { leader: leader_before.unwrap_or_default(), members: Vec::new(), ..joined }
                    }
                    _ => return,
                };
                self.answer(requester, &Answer::Joined(joined));
            }
            State::Stable => self.rebalance(),
            // The leader may be assigning to the old id.
            State::CompletingRebalance => self.prepare(),
            State::PreparingRebalance | State::Empty => self.complete_join_if_all_joined(),
        }
    }

    /// Starts a rebalance, or advances the current one.
    fn rebalance(&mut self) {
        match self.live.state {
            State::PreparingRebalance => self.complete_join_if_all_joined(),
            State::Empty | State::CompletingRebalance | State::Stable => self.prepare(),
        }
    }

    /// Starts a rebalance.
    pub fn prepare(&mut self) {
        if self.live.state == State::CompletingRebalance {
            for id in self.live.ids() {
                self.live.assign(&id, Bytes::new());
                self.answer_sync(&id, &refused_sync(ErrorCode::RebalanceInProgress));
            }
        }
        self.live.pending_sync.clear();
        self.timers.cancel(&mut self.live.sync_alarm, Timer::Sync { group: self.number });
        let is_first = self.live.state == State::Empty;
        self.live.enter(State::PreparingRebalance, self.now.wall_ms);
        if is_first || self.live.all_joined() {
            self.complete_join();
        } else {
            self.wait_for_joins();
        }
    }

    fn wait_for_joins(&mut self) {
        let due_us = self.now.mono_us_after_ms(self.live.rebalance_timeout_ms());
        self.timers.set(&mut self.live.join_alarm, Timer::Join { group: self.number }, due_us);
    }

    fn complete_join_if_all_joined(&mut self) {
        if self.live.state == State::PreparingRebalance && self.live.all_joined() {
            self.complete_join();
        }
    }

    /// Starts the next generation with the rejoined members and the static members whose sessions are alive.
    fn complete_join(&mut self) {
        self.timers.cancel(&mut self.live.join_alarm, Timer::Join { group: self.number });
        let is_late = |member: &Member| member.join.is_none() && member.instance_id.is_none();
        let late: Vec<Text> =
            self.live.members().filter(|(_, member)| is_late(member)).map(|(id, _)| id.clone()).collect();
        late.iter().for_each(|id| self.forget_member(id));
        if !self.live.elect() && self.live.member_count() > 0 {
            // Only absent static members remain. Wait until one rejoins or their sessions expire.
            return self.wait_for_joins();
        }
        let before = self.live.generation;
        self.live.begin_generation(self.now.wall_ms);
        if planted(Bug::GenerationReused) {
            self.live.generation = before.max(1);
        }
        if self.live.state == State::Empty {
            return self.persist();
        }
        for id in self.live.ids() {
            if let Some(requester) = self.live.take_join(&id) {
                self.answer(requester, &self.joined(&id));
            }
            self.renew_session(&id);
            if let Some(member) = self.live.member_mut(&id) {
                member.is_new = false;
            }
            self.live.pending_sync.insert(id);
        }
        let due_us = self.now.mono_us_after_ms(self.live.rebalance_timeout_ms());
        self.timers.set(&mut self.live.sync_alarm, Timer::Sync { group: self.number }, due_us);
    }

    fn joined(&self, id: &Text) -> Answer {
        let member = |(id, member): (&Text, &Member)| JoinedMember {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            metadata: member.metadata(self.live.protocol_name.as_ref()),
        };
        let is_leader = self.live.is_leader(id);
        Answer::Joined(Joined {
            error_code: ErrorCode::None.number(),
            generation_id: self.live.generation,
            protocol_type: self.live.protocol_type.clone(),
            protocol_name: self.live.protocol_name.clone(),
            leader: self.live.leader.clone().unwrap_or_default(),
            skip_assignment: false,
            member_id: id.clone(),
            members: if is_leader { self.live.members().map(member).collect() } else { Vec::new() },
        })
    }

    /// Adds a key-value pair with the group's current state to the decision.
    fn persist(&mut self) {
        let key = Key::Group(self.name.clone()).encode();
        let value = pairs::encode(&self.live.stored_value());
        self.out.pairs.push(KvPair { key, value: Some(value) });
    }

    /// SyncGroup.
    pub fn sync(&mut self, who: &Ctx, requester: Requester, sync: &Sync) {
        if let Some(synced) = self.sync_consumers(who, sync) {
            self.answer(requester, &Answer::Synced(synced));
        } else if let Err(code) = self.try_sync(requester, sync) {
            self.answer(requester, &refused_sync(code));
        }
    }

    fn try_sync(&mut self, requester: Requester, sync: &Sync) -> Result<(), ErrorCode> {
        let id = &sync.member_id;
        self.check_member(id, sync.group_instance_id.as_ref())?;
        let differs = |given: &Option<Text>, ours: &Option<Text>| given.is_some() && given != ours;
        if !self.live.is_current(sync.generation_id) {
            return Err(ErrorCode::IllegalGeneration);
        }
        if self.live.has_mixed_generations {
            // Each member may have been given a protocol of its own, too.
            return Err(ErrorCode::RebalanceInProgress);
        }
        if differs(&sync.protocol_type, &self.live.protocol_type)
            || differs(&sync.protocol_name, &self.live.protocol_name)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        match self.live.state {
            State::Empty => Err(ErrorCode::UnknownMemberId),
            State::PreparingRebalance => Err(ErrorCode::RebalanceInProgress),
            State::CompletingRebalance => {
                let is_leader = self.live.is_leader(id);
                if is_leader {
                    self.check_assignments(&sync.assignments)?;
                }
                let waited = self.live.member_mut(id).and_then(|member| member.sync.replace(requester));
                if let Some(waited) = waited {
                    self.answer(waited, &refused_sync(ErrorCode::RebalanceInProgress));
                }
                self.synced(id);
                if is_leader {
                    self.stabilize(&sync.assignments);
                }
                Ok(())
            }
            State::Stable => {
                self.synced(id);
                // The kernel may have rejected earlier syncs for lack of space, so renew the session now.
                self.renew_session(id);
                self.answer(requester, &self.assigned(id));
                Ok(())
            }
        }
    }

    /// Checks the size limits, given that these assignments replace the previous generation's.
    fn check_assignments(&self, assignments: &[Assignment]) -> Result<(), ErrorCode> {
        let bytes: usize = assignments.iter().map(|assigned| assigned.assignment.len()).sum();
        let before: usize = self.live.members().map(|(_, member)| member.assignment.len()).sum();
        let group_bytes = (self.live.bytes() + bytes).saturating_sub(before);
        let is_too_much =
            group_bytes > self.settings.group_bytes_max as usize || !self.may_grow(bytes.saturating_sub(before));
        if is_too_much { Err(ErrorCode::MessageTooLarge) } else { Ok(()) }
    }

    fn synced(&mut self, id: &Text) {
        self.live.pending_sync.remove(id);
        if self.live.pending_sync.is_empty() {
            self.timers.cancel(&mut self.live.sync_alarm, Timer::Sync { group: self.number });
        }
    }

    /// Applies the leader's assignments and answers the pending syncs.
    fn stabilize(&mut self, assignments: &[Assignment]) {
        let assigned: BTreeMap<&Text, &Bytes> =
            assignments.iter().map(|assigned| (&assigned.member_id, &assigned.assignment)).collect();
        for id in self.live.ids() {
            let assignment = match assigned.get(&id) {
                _ if planted(Bug::AssignmentGivenTwice) => assigned.values().next(),
                found => found,
            };
            let assignment = assignment.map(|assignment| Bytes::copy_from_slice(assignment));
            self.live.assign(&id, assignment.unwrap_or_default());
        }
        self.live.enter(State::Stable, self.now.wall_ms);
        self.persist();
        for id in self.live.ids() {
            let assigned = self.assigned(&id);
            self.answer_sync(&id, &assigned);
        }
    }

    fn assigned(&self, id: &Text) -> Answer {
        Answer::Synced(Synced {
            error_code: ErrorCode::None.number(),
            protocol_type: self.live.protocol_type.clone(),
            protocol_name: self.live.protocol_name.clone(),
            assignment: self.live.member(id).map(|member| member.assignment.clone()).unwrap_or_default(),
        })
    }

    /// Answers the member's pending sync, if any, and renews its session.
    fn answer_sync(&mut self, id: &Text, what: &Answer) {
        let requester = self.live.member_mut(id).and_then(|member| member.sync.take());
        if let Some(requester) = requester {
            self.answer(requester, what);
            self.renew_session(id);
        }
    }

    /// Heartbeat.
    pub fn heartbeat(&mut self, requester: Requester, heartbeat: &Heartbeat) {
        if let Some(code) = self.heartbeat_consumers(heartbeat) {
            return self.answer(requester, &Answer::HeartbeatDone(Done { error_code: code.number() }));
        }
        let id = &heartbeat.member_id;
        let code = match self.check_member(id, heartbeat.group_instance_id.as_ref()) {
            Err(code) => code,
            Ok(()) if !self.live.is_current(heartbeat.generation_id) => ErrorCode::IllegalGeneration,
            Ok(()) => {
                self.renew_session(id);
                match self.live.state {
                    State::PreparingRebalance => ErrorCode::RebalanceInProgress,
                    State::Empty | State::CompletingRebalance | State::Stable => ErrorCode::None,
                }
            }
        };
        self.answer(requester, &Answer::HeartbeatDone(Done { error_code: code.number() }));
    }

    /// LeaveGroup: removes each member separately, then rebalances once.
    pub fn leave(&mut self, requester: Requester, leave: &Leave) {
        let codes = self.leave_consumers(&leave.members).unwrap_or_else(|| {
            let codes = leave.members.iter().map(|leaving| self.leave_one(leaving).err().unwrap_or(ErrorCode::None));
            let codes: Vec<ErrorCode> = codes.collect();
            if codes.contains(&ErrorCode::None) && self.live.state != State::Empty {
                self.rebalance();
            }
            codes
        });
        let members = leave.members.iter().zip(codes).map(|(leaving, code)| LeftMember {
            member_id: leaving.member_id.clone(),
            group_instance_id: leaving.group_instance_id.clone(),
            error_code: code.number(),
        });
        let members = members.collect();
        self.answer(requester, &Answer::Left(Left { error_code: ErrorCode::None.number(), members }));
    }

    fn leave_one(&mut self, leaving: &LeavingMember) -> Result<(), ErrorCode> {
        let instance_id = leaving.group_instance_id.as_ref();
        let id = if leaving.member_id == Text::EMPTY {
            // An admin client removes a static member by instance id.
            let connection = instance_id.and_then(|instance_id| self.live.connection_of(instance_id));
            connection.cloned().ok_or(ErrorCode::UnknownMemberId)?
        } else {
            leaving.member_id.clone()
        };
        if !self.live.pending.contains_key(&id) {
            self.check_member(&id, instance_id)?;
        }
        self.forget_member(&id);
        Ok(())
    }

    /// Removes a member or pending member. Its pending requests get UNKNOWN_MEMBER_ID, so a live client rejoins.
    fn forget_member(&mut self, id: &Text) {
        self.forget_pending(id);
        let Some(mut member) = self.live.remove(id) else { return };
        self.timers.cancel(&mut member.session, self.session_timer(id));
        if let Some(requester) = member.join {
            self.answer(requester, &refused_join(Text::EMPTY, ErrorCode::UnknownMemberId));
        }
        if let Some(requester) = member.sync {
            self.answer(requester, &refused_sync(ErrorCode::UnknownMemberId));
        }
    }

    pub fn forget_pending(&mut self, id: &Text) {
        if let Some(mut alarm) = self.live.remove_pending(id) {
            self.timers.cancel(&mut alarm, self.session_timer(id));
        }
    }

    fn session_timer(&self, id: &Text) -> Timer {
        Timer::Session { group: self.number, member: id.clone() }
    }

    /// Restarts a member's session timer.
    pub fn renew_session(&mut self, id: &Text) {
        if let Some(member) = self.live.member(id) {
            self.set_session(id, u64::from(member.session_timeout_ms));
        }
    }

    fn set_session(&mut self, id: &Text, session_ms: u64) {
        let timer = self.session_timer(id);
        let due_us = self.now.mono_us_after_ms(session_ms);
        if let Some(alarm) = self.live.session_mut(id) {
            self.timers.set(alarm, timer, due_us);
        }
    }

    /// Handles the session timer of a member or pending member.
    pub fn expire_session(&mut self, id: &Text) {
        let timer = self.session_timer(id);
        if self.consumers.is_some() {
            return self.expire_consumer(id, timer);
        }
        let Some(alarm) = self.live.session_mut(id) else { return };
        if !self.timers.is_due(alarm, timer, self.now.mono_us) {
            return;
        }
        let member = self.live.member(id);
        // A member blocked in a join or sync cannot heartbeat, so keep it. Only a new member can expire while waiting.
        if member.is_some_and(|member| !member.is_new && (member.join.is_some() || member.sync.is_some())) {
            return;
        }
        let was_member = member.is_some();
        self.forget_member(id);
        match self.live.state {
            State::Stable | State::CompletingRebalance if was_member => self.prepare(),
            _ => self.complete_join_if_all_joined(),
        }
    }

    /// Handles the join timeout.
    pub fn expire_join(&mut self) {
        let timer = Timer::Join { group: self.number };
        if self.timers.is_due(&mut self.live.join_alarm, timer, self.now.mono_us)
            && self.live.state == State::PreparingRebalance
        {
            self.complete_join();
        }
    }

    /// Handles the sync timeout: evicts members that joined but never sent SyncGroup.
    pub fn expire_sync(&mut self) {
        let timer = Timer::Sync { group: self.number };
        let is_due = self.timers.is_due(&mut self.live.sync_alarm, timer, self.now.mono_us);
        let late = std::mem::take(&mut self.live.pending_sync);
        if !is_due || late.is_empty() {
            self.live.pending_sync = late;
            return;
        }
        late.iter().for_each(|id| self.forget_member(id));
        self.prepare();
    }
}

fn rebalance_timeout_ms(join: &Join) -> u32 {
    timeout_ms(if join.rebalance_timeout_ms < 0 { join.session_timeout_ms } else { join.rebalance_timeout_ms })
}
