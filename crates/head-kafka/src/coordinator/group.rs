// SPDX-License-Identifier: Apache-2.0
//! The in-memory state of an active classic group: its phase, its members and their pending requests.
//!
//! Owns: the bookkeeping within one group.
//! Must not know: the timer queue, answers, key-value pairs, or when transitions happen (`rebalance.rs`).
//!
//! ```text
//!           join                      all joined, or timeout               the leader's assignment
//!   Empty ------> PreparingRebalance ---------------------------> CompletingRebalance -----------> Stable
//!                   ^      |  no members left: Empty                  |                              |
//!                   +------+---------- join, leave, session timeout, sync timeout -------------------+
//! ```
//! Invariants:
//! 1. All members support at least one common protocol.
//! 2. A group with members has a leader, and the leader is a member.
//! 3. `awaiting_join` counts the members with an unanswered join; `protocol_counts` counts each protocol's supporters.
//! 4. An instance id belongs to one member.
//! 5. An Empty group has no members.

use super::pairs::{GroupValue, MemberValue};
use super::subscription;
use super::timers::Alarm;
use crate::wire::Text;
use bytes::Bytes;
use model::{ConnectionId, RequestId};
use std::collections::{BTreeMap, BTreeSet};

/// Fixed overhead charged per member and per protocol, so that empty entries are bounded too.
const MEMBER_BYTES: usize = 256;
const PROTOCOL_BYTES: usize = 64;

/// The protocol type whose member metadata lists subscribed topics.
pub const CONSUMER: &str = "consumer";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Empty,
    PreparingRebalance,
    CompletingRebalance,
    Stable,
}

impl State {
    /// The state's name in the protocol.
    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::PreparingRebalance => "PreparingRebalance",
            State::CompletingRebalance => "CompletingRebalance",
            State::Stable => "Stable",
        }
    }
}

/// The return address of a pending request. If the connection has closed, the answer is dropped and the member stays
/// until its session expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requester {
    pub connection: ConnectionId,
    pub request_id: RequestId,
}

/// Distinct protocol names with their metadata, in the member's order of preference.
pub type Protocols = Vec<(Text, Bytes)>;

#[derive(Debug)]
pub struct Member {
    pub instance_id: Option<Text>,
    pub client_id: Text,
    pub client_host: Text,
    pub session_timeout_ms: u32,
    pub rebalance_timeout_ms: u32,
    pub protocols: Protocols,
    pub assignment: Bytes,
    pub join: Option<Requester>,
    pub sync: Option<Requester>,
    /// The member awaits its first join response, so it sends no heartbeats yet.
    pub is_new: bool,
    pub session: Alarm,
}

impl Member {
    pub fn bytes(&self, id: &Text) -> usize {
        let texts = [Some(id), self.instance_id.as_ref(), Some(&self.client_id), Some(&self.client_host)];
        let texts: usize = texts.into_iter().flatten().map(|text| text.as_str().len()).sum();
        let protocols = self.protocols.iter().map(|(name, metadata)| (name, metadata));
        MEMBER_BYTES + texts + protocol_bytes(protocols) + self.assignment.len()
    }

    pub fn metadata(&self, protocol: Option<&Text>) -> Bytes {
        let metadata = self.protocols.iter().find(|(name, _)| Some(name) == protocol);
        metadata.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }
}

pub fn protocol_bytes<'a>(protocols: impl Iterator<Item = (&'a Text, &'a Bytes)>) -> usize {
    protocols.map(|(name, metadata)| PROTOCOL_BYTES + name.as_str().len() + metadata.len()).sum()
}

/// The volatile half of a group, rebuilt from the group's key-value pair after a restart.
#[derive(Debug)]
pub struct ActiveGroup {
    pub state: State,
    /// When the group entered `state`, in wall-clock milliseconds.
    pub since_ms: u64,
    pub generation: i32,
    /// The group has just been a consumer group, whose members each have an older generation of their own.
    pub has_mixed_generations: bool,
    pub protocol_type: Option<Text>,
    pub protocol_name: Option<Text>,
    pub leader: Option<Text>,
    members: BTreeMap<Text, Member>,
    by_instance: BTreeMap<Text, Text>,
    /// Member ids issued with MEMBER_ID_REQUIRED that have not joined yet.
    pub pending: BTreeMap<Text, Alarm>,
    awaiting_join: usize,
    protocol_counts: BTreeMap<Text, usize>,
    /// Members that have not sent SyncGroup yet.
    pub pending_sync: BTreeSet<Text>,
    /// All subscribed topics. `None` if unknown, or if this is not a consumer group.
    subscribed: Option<BTreeSet<Text>>,
    pub join_alarm: Alarm,
    pub sync_alarm: Alarm,
    bytes: usize,
}

impl ActiveGroup {
    /// A new, empty group.
    pub fn new(since_ms: u64) -> ActiveGroup {
        ActiveGroup {
            state: State::Empty,
            since_ms,
            generation: 0,
            has_mixed_generations: false,
            protocol_type: None,
            protocol_name: None,
            leader: None,
            members: BTreeMap::new(),
            by_instance: BTreeMap::new(),
            pending: BTreeMap::new(),
            awaiting_join: 0,
            protocol_counts: BTreeMap::new(),
            pending_sync: BTreeSet::new(),
            subscribed: None,
            join_alarm: Alarm::default(),
            sync_alarm: Alarm::default(),
            bytes: 0,
        }
    }

    /// Restores the last stable generation. The caller starts the session timers.
    pub fn restore(stored: GroupValue) -> ActiveGroup {
        let mut live = ActiveGroup::new(u64::try_from(stored.since_ms).unwrap_or(0));
        live.generation = stored.generation;
        live.protocol_type = (stored.protocol_type != Text::EMPTY).then_some(stored.protocol_type);
        live.protocol_name = stored.protocol_name;
        if !stored.members.is_empty() {
            live.state = State::Stable;
        }
        for member in stored.members {
            let is_twice = live.members.contains_key(&member.member_id)
                || member
                    .group_instance_id
                    .as_ref()
                    .is_some_and(|instance_id| live.by_instance.contains_key(instance_id));
            if is_twice {
                // This code never writes duplicates. Keep the first entry and leave the key-value pair unchanged.
                continue;
            }
            let protocols = live.protocol_name.clone().map(|name| (name, member.metadata));
            live.add(
                member.member_id,
                Member {
                    instance_id: member.group_instance_id,
                    client_id: member.client_id,
                    client_host: member.client_host,
                    session_timeout_ms: u32::try_from(member.session_timeout_ms).unwrap_or(0),
                    rebalance_timeout_ms: u32::try_from(member.rebalance_timeout_ms).unwrap_or(0),
                    protocols: protocols.into_iter().collect(),
                    assignment: member.assignment,
                    join: None,
                    sync: None,
                    is_new: false,
                    session: Alarm::default(),
                },
            );
        }
        if stored.leader.as_ref().is_some_and(|leader| live.members.contains_key(leader)) {
            live.leader = stored.leader;
        }
        live.subscribed = live.subscriptions();
        live
    }

    /// The state to persist.
    pub fn stored_value(&self) -> GroupValue {
        let member = |(id, member): (&Text, &Member)| MemberValue {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            session_timeout_ms: i32::try_from(member.session_timeout_ms).unwrap_or(i32::MAX),
            rebalance_timeout_ms: i32::try_from(member.rebalance_timeout_ms).unwrap_or(i32::MAX),
            metadata: member.metadata(self.protocol_name.as_ref()),
            assignment: member.assignment.clone(),
        };
        GroupValue {
            generation: self.generation,
            since_ms: i64::try_from(self.since_ms).unwrap_or(i64::MAX),
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol_name: self.protocol_name.clone(),
            leader: self.leader.clone(),
            members: self.members.iter().map(member).collect(),
        }
    }

    pub fn enter(&mut self, state: State, now_ms: u64) {
        (self.state, self.since_ms) = (state, now_ms);
    }

    /// Memory charged for members, their metadata and their assignments.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn members(&self) -> impl Iterator<Item = (&Text, &Member)> {
        self.members.iter()
    }

    pub fn ids(&self) -> Vec<Text> {
        self.members.keys().cloned().collect()
    }

    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    pub fn member(&self, id: &Text) -> Option<&Member> {
        self.members.get(id)
    }

    /// For the session and sync fields only. Joins, protocols and assignments are counted, so they have their own
    /// methods.
    pub fn member_mut(&mut self, id: &Text) -> Option<&mut Member> {
        self.members.get_mut(id)
    }

    /// The session timer of a member or pending member.
    pub fn session_mut(&mut self, id: &Text) -> Option<&mut Alarm> {
        if self.members.contains_key(id) {
            self.members.get_mut(id).map(|member| &mut member.session)
        } else {
            self.pending.get_mut(id)
        }
    }

    pub fn connection_of(&self, instance_id: &Text) -> Option<&Text> {
        self.by_instance.get(instance_id)
    }

    /// True if a member with this generation is up to date.
    pub fn is_current(&self, generation: i32) -> bool {
        generation == self.generation || (self.has_mixed_generations && (1..self.generation).contains(&generation))
    }

    pub fn is_leader(&self, id: &Text) -> bool {
        self.leader.as_ref() == Some(id)
    }

    pub fn awaiting_join(&self) -> usize {
        self.awaiting_join
    }

    pub fn all_joined(&self) -> bool {
        self.members.len() == self.awaiting_join && self.pending.is_empty()
    }

    /// Registers a pending member id.
    pub fn add_pending(&mut self, id: Text) {
        self.bytes += MEMBER_BYTES + id.as_str().len();
        self.pending.insert(id, Alarm::default());
    }

    /// Removes a pending member id and returns its timer.
    pub fn remove_pending(&mut self, id: &Text) -> Option<Alarm> {
        let alarm = self.pending.remove(id)?;
        self.bytes -= MEMBER_BYTES + id.as_str().len();
        Some(alarm)
    }

    pub fn add(&mut self, id: Text, member: Member) {
        if let Some(instance_id) = &member.instance_id {
            self.by_instance.insert(instance_id.clone(), id.clone());
        }
        self.leader.get_or_insert_with(|| id.clone());
        self.awaiting_join += usize::from(member.join.is_some());
        self.bytes += member.bytes(&id);
        self.count_protocols(&member.protocols, true);
        self.members.insert(id, member);
    }

    pub fn remove(&mut self, id: &Text) -> Option<Member> {
        let member = self.take_out(id)?;
        if let Some(instance_id) = &member.instance_id {
            self.by_instance.remove(instance_id);
        }
        if self.is_leader(id) {
            self.leader = self.members.keys().next().cloned();
        }
        self.pending_sync.remove(id);
        Some(member)
    }

    fn take_out(&mut self, id: &Text) -> Option<Member> {
        let member = self.members.remove(id)?;
        self.awaiting_join -= usize::from(member.join.is_some());
        self.bytes -= member.bytes(id);
        self.count_protocols(&member.protocols, false);
        Some(member)
    }

    /// Moves a returning static member to its new id. Returns the old id's pending join, pending sync and timer.
    pub fn rename(&mut self, old: &Text, new: Text) -> Option<(Option<Requester>, Option<Requester>, Alarm)> {
        let mut member = self.take_out(old)?;
        let waited = (member.join.take(), member.sync.take(), std::mem::take(&mut member.session));
        member.is_new = false;
        if self.is_leader(old) {
            self.leader = Some(new.clone());
        }
        self.pending_sync.remove(old);
        self.add(new, member);
        Some(waited)
    }

    /// Updates a rejoining member. Returns the pending join that this one replaces.
    pub fn update(&mut self, id: &Text, renewed: Rejoin) -> Option<Requester> {
        let mut member = self.take_out(id)?;
        let waited = member.join.replace(renewed.join);
        member.protocols = renewed.protocols;
        member.session_timeout_ms = renewed.session_timeout_ms;
        member.rebalance_timeout_ms = renewed.rebalance_timeout_ms;
        self.add(id.clone(), member);
        waited
    }

    /// Removes a member's pending join in order to answer it.
    pub fn take_join(&mut self, id: &Text) -> Option<Requester> {
        let requester = self.members.get_mut(id)?.join.take()?;
        self.awaiting_join -= 1;
        Some(requester)
    }

    pub fn assign(&mut self, id: &Text, assignment: Bytes) {
        if let Some(member) = self.members.get_mut(id) {
            self.bytes = self.bytes - member.assignment.len() + assignment.len();
            member.assignment = assignment;
        }
    }

    fn count_protocols(&mut self, protocols: &Protocols, comes: bool) {
        for (name, _) in protocols {
            match self.protocol_counts.get_mut(name) {
                Some(count) if comes => *count += 1,
                Some(count) if *count > 1 => *count -= 1,
                Some(_) => {
                    self.protocol_counts.remove(name);
                }
                None if comes => {
                    self.protocol_counts.insert(name.clone(), 1);
                }
                None => {}
            }
        }
    }

    /// Whether a member with these protocols is compatible with the group.
    pub fn supports(&self, protocol_type: &Text, protocols: &Protocols) -> bool {
        if self.state == State::Empty {
            return *protocol_type != Text::EMPTY && !protocols.is_empty();
        }
        let by_all = |(name, _): &(Text, Bytes)| self.supporters(name) == self.members.len();
        self.protocol_type.as_ref() == Some(protocol_type) && protocols.iter().any(by_all)
    }

    fn supporters(&self, protocol: &Text) -> usize {
        self.protocol_counts.get(protocol).copied().unwrap_or(0)
    }

    /// Each member votes for its first commonly supported protocol, and the most votes win. `None` without members.
    pub fn select_protocol(&self) -> Option<Text> {
        let mut votes: BTreeMap<&Text, usize> = BTreeMap::new();
        for member in self.members.values() {
            let candidate = member.protocols.iter().find(|(name, _)| self.supporters(name) == self.members.len());
            if let Some((name, _)) = candidate {
                *votes.entry(name).or_default() += 1;
            }
        }
        let most = votes.values().copied().max()?;
        votes.into_iter().find(|(_, count)| *count == most).map(|(name, _)| name.clone())
    }

    /// Ensures that the leader has rejoined, electing another member if not. Returns false if no member has joined.
    pub fn elect(&mut self) -> bool {
        let joined = |id: &Text| self.members.get(id).is_some_and(|member| member.join.is_some());
        if self.leader.as_ref().is_some_and(joined) {
            return true;
        }
        let next = self.members.iter().find(|(_, member)| member.join.is_some()).map(|(id, _)| id.clone());
        match next {
            Some(id) => {
                self.leader = Some(id);
                true
            }
            None => false,
        }
    }

    /// Starts the next generation with the current members.
    pub fn begin_generation(&mut self, now_ms: u64) {
        // Wrap to 1: clients read a negative generation as "none".
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.has_mixed_generations = false;
        self.protocol_name = self.select_protocol();
        self.subscribed = self.subscriptions();
        self.pending_sync.clear();
        self.enter(if self.members.is_empty() { State::Empty } else { State::CompletingRebalance }, now_ms);
    }

    /// The longest rebalance timeout among the members.
    pub fn rebalance_timeout_ms(&self) -> u64 {
        self.members.values().map(|member| u64::from(member.rebalance_timeout_ms)).max().unwrap_or(0)
    }

    pub fn is_consumer(&self) -> bool {
        self.protocol_type.as_ref().is_some_and(|protocol_type| protocol_type.as_str() == CONSUMER)
    }

    fn subscriptions(&self) -> Option<BTreeSet<Text>> {
        if !self.is_consumer() || (self.protocol_name.is_none() && !self.members.is_empty()) {
            return None;
        }
        let mut subscribed = BTreeSet::new();
        for member in self.members.values() {
            subscribed.extend(subscription::topics(&member.metadata(self.protocol_name.as_ref()))?);
        }
        Some(subscribed)
    }

    /// Whether a member subscribes to the topic. A consumer group with unknown subscriptions counts as subscribed.
    pub fn is_subscribed(&self, topic: &Text) -> bool {
        self.subscribed.as_ref().map_or(self.is_consumer(), |subscribed| subscribed.contains(topic))
    }

    pub fn knows_subscriptions(&self) -> bool {
        self.subscribed.is_some()
    }
}

/// The fields that a rejoin replaces.
#[derive(Debug)]
pub struct Rejoin {
    pub join: Requester,
    pub protocols: Protocols,
    pub session_timeout_ms: u32,
    pub rebalance_timeout_ms: u32,
}

#[cfg(test)]
impl ActiveGroup {
    /// Checks the invariants listed at the top of this file.
    pub fn check(&self) -> Result<(), String> {
        let members = &self.members;
        let holds = [
            ("a protocol that all support", members.is_empty() || self.select_protocol().is_some()),
            ("a leader among the members", {
                self.leader.as_ref().map_or(members.is_empty(), |leader| members.contains_key(leader))
            }),
            ("joins are counted", {
                self.awaiting_join == members.values().filter(|member| member.join.is_some()).count()
            }),
            ("instances are one member's each", {
                self.by_instance.iter().all(|(instance, id)| {
                    members.get(id).is_some_and(|member| member.instance_id.as_ref() == Some(instance))
                }) && self.by_instance.len() == members.values().filter(|member| member.instance_id.is_some()).count()
            }),
            ("empty is empty", (self.state == State::Empty) <= members.is_empty()),
            ("syncs are awaited of members", self.pending_sync.iter().all(|id| members.contains_key(id))),
            ("bytes are counted", {
                let pending: usize = self.pending.keys().map(|id| MEMBER_BYTES + id.as_str().len()).sum();
                self.bytes == pending + members.iter().map(|(id, member)| member.bytes(id)).sum::<usize>()
            }),
        ];
        match holds.into_iter().find(|(_, holds)| !holds) {
            None => Ok(()),
            Some((what, _)) => Err(format!("does not hold: {what}: {self:?}")),
        }
    }
}
