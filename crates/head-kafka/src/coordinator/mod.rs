// SPDX-License-Identifier: Apache-2.0
//! The group coordinator, hosted by the shard of the namespace's home shard. `configs.rs` is a separate, small
//! coordinator for dynamic configs.
//!
//! Owns: dispatching requests and timers to groups.
//! Must not know: connections, wire versions, the WAL.
//!
//! ```text
//! messages  requests and answers                 settings      limits and timeouts
//! stored    persistent state, folded from pairs  pairs         the encoding of pairs
//! group     the state of an active group         rebalance     join, sync, heartbeat, leave
//! offsets   commit, fetch, expiry                administer    describe, list, delete
//! timers    the deadline queue                   subscription  a member's topics
//! kind      classic, consumer or share           topics        the home shard's catalog
//! consumer  the groups of KIP-848                assignors     their target assignments
//! share     the members of share groups          staged        the offsets of open transactions
//! suspension  the groups of a mirror             offsets_topic the commits as `__consumer_offsets`
//! ```
//! A group has two halves. The persistent half is the latest pair of each key and changes only in `apply`. The volatile
//! half, [`group::ActiveGroup`], exists while it has members and is rebuilt from the last stable generation. Members
//! therefore survive a restart; their sessions restart at the first call that supplies the time.
//!
//! Invariants:
//! 1. A Stable or Empty group matches its pair. The decision that enters either state carries the pair.
//! 2. A decision's pairs fit one frame. Limits reject client data early (`settings.rs`, `offsets.rs`), so the kernel
//!    never rejects a decision for its size.
//! 3. A closed connection changes nothing: its members stay until their sessions expire.

mod administer;
mod assignors;
pub mod configs;
mod consumer;
mod group;
mod kind;
pub mod messages;
mod offsets;
pub(crate) mod offsets_topic;
mod pairs;
mod rebalance;
mod settings;
pub mod share;
mod staged;
mod stored;
mod subscription;
mod suspension;
mod timers;
mod topics;

#[cfg(test)]
mod tests;

pub use configs::{CONFIGS, Configs};
pub use settings::GroupSettings;

pub(crate) use assignors::Assignor;
pub(crate) use consumer::patterns::TopicPattern;
pub(crate) use consumer::state::{JOINS, SUSPENDS};

use crate::settings::{Declared, group_settings};
use crate::wire::messages::consumer_group_describe::DescribedConsumerGroup;
use crate::wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatResponse;
use crate::wire::{ErrorCode, Text};
use bytes::Bytes;
use configs::GroupConfigs;
use consumer::state::ConsumerGroup;
use contract::numbers::CoordinatorNumber;
use contract::settings::Values;
use group::{ActiveGroup, Requester, State};
use kernel::Ctx;
use kernel::api::coordinator::{
    Coordinator, CoordinatorCall, DECISION_BYTES_MAX, Decision, GroupPosition, KvPair, Mirroring, Properties,
    RequestClass, ShardChange, StateStore, Transactional,
};
use kernel::api::live_state::HandoverState;
use kernel::api::transaction::Marker;
use kernel::auth::{Access, CopyOf};
use kernel::limits::capacity::{Bound, Capacity};
use kind::Kind;
use messages::{
    Answer, Ask, Commit, ConsumerHeartbeat, DeleteOffsets, DeletedOffsets, Done, FetchOffsets, FetchedOffsets,
    Heartbeat, Join, Leave, Left, LeftMember, Sync,
};
use model::{NamespaceId, Now, Offset, ProducerId, TopicId};
use pairs::GroupName;
use rebalance::{GroupContext, answer, refused_join, refused_sync};
use staged::Staged;
use std::collections::BTreeSet;
use std::sync::Arc;
use stored::Stored;
use timers::{Alarm, Timer, Timers};
use topics::Topics;

/// The group coordinator's number within a shard. Part of the on-disk format.
pub const GROUPS: u8 = CoordinatorNumber::KafkaGroups as u8;

/// A checkpoint or a start holds a second copy of every key-value pair.
const COPIES: u64 = 2;
/// An account is charged at least this much for a group: for one member, one offset or the group's key-value pair.
const GROUP_BYTES_MIN: u64 = COPIES * stored::OFFSET_BYTES as u64;

/// Work limits of one timer call: deadlines handled, and groups scanned for expired offsets. The next call follows
/// immediately.
const DEADLINES_PER_SLICE: usize = 1_000;
const GROUPS_PER_SLICE: usize = 1_000;
/// A slice of deadlines ends once its key-value pairs exceed this size. The last deadline may convert a whole group.
const SLICE_PAIRS_BYTES_MAX: usize = 256 * 1024;
/// An expiry slice ends once its tombstones exceed this size. The last group may add up to one group's limit.
const CHECK_PAIRS_BYTES_MAX: usize = 1024 * 1024;

const _: () = assert!(CHECK_PAIRS_BYTES_MAX + offsets::PAIRS_BYTES_MAX < DECISION_BYTES_MAX);

/// The coordinator for all consumer groups on a shard.
pub struct Groups {
    settings: GroupSettings,
    stored: Stored,
    staged: Staged,
    topics: Topics,
    /// Tells which namespaces are deleted.
    access: Arc<Access>,
    configs: GroupConfigs,
    timers: Timers,
    check: Alarm,
    /// The group number at which the expiry scan resumes.
    check_from: u64,
    /// Restored groups whose session timers start at the next call that supplies the time.
    asleep: BTreeSet<u64>,
    is_awake: bool,
    /// See [`ShardChange::ExpiryHold`].
    is_expiry_held: bool,
    /// The namespaces whose home is another site.
    suspended: BTreeSet<NamespaceId>,
    /// The capacity of the latest request.
    capacity: Capacity,
    /// `None` until somebody reads `__consumer_offsets`.
    offsets_topic_base: Option<u64>,
}

impl Groups {
    pub fn new(settings: GroupSettings) -> Groups {
        Groups {
            settings,
            stored: Stored::default(),
            staged: Staged::default(),
            topics: Topics::default(),
            access: Arc::default(),
            configs: GroupConfigs::default(),
            timers: Timers::default(),
            check: Alarm::default(),
            check_from: 0,
            asleep: BTreeSet::new(),
            is_awake: false,
            is_expiry_held: false,
            suspended: BTreeSet::new(),
            capacity: Capacity::default(),
            offsets_topic_base: None,
        }
    }

    /// Starts the timers that recovery could not start without a clock.
    fn wake_up(&mut self, now: Now) {
        if !std::mem::replace(&mut self.is_awake, true) {
            self.set_check(now, self.settings.offsets_check_ms);
        }
        while let Some(number) = self.asleep.pop_first() {
            if self.is_suspended(number) {
                continue;
            }
            self.wake_share_members(now, number);
            self.wake(now, number);
            self.wake_consumers(now, number);
            self.settle(number);
        }
    }

    /// Builds a restored consumer group, and starts its members' timers.
    fn wake_consumers(&mut self, now: Now, number: u64) {
        if let Some(group) = self.stored.get_mut(number)
            && let Some(head) = group.head.filter(|_| group.consumers.is_none() && !group.consumer_pairs.is_empty())
        {
            group.consumers = Some(Box::new(ConsumerGroup::restore(&group.name, head.epoch, &group.consumer_pairs)));
            self.turn(now, number, &mut Decision::default(), |turn| turn.wake_consumers());
        }
    }

    fn set_check(&mut self, now: Now, wait_ms: u64) {
        self.timers.set(&mut self.check, Timer::Check, now.mono_us_after_ms(wait_ms));
    }

    /// Builds a group's volatile half if missing, and starts its members' sessions.
    fn wake(&mut self, now: Now, number: u64) {
        let Some(group) = self.stored.get_mut(number) else { return };
        if group.live.is_some() {
            return;
        }
        let live = group.stored.as_ref().and_then(|stored| stored.restore());
        group.live = Some(Box::new(live.unwrap_or_else(|| ActiveGroup::new(now.wall_ms))));
        self.asleep.remove(&number);
        self.turn(now, number, &mut Decision::default(), |turn| {
            turn.live.ids().iter().for_each(|id| turn.renew_session(id));
        });
    }

    /// The caller's capacity within the memory of all groups.
    fn capacity_for_groups(&self) -> Capacity {
        let bytes_max = self.settings.memory_bytes_max as u64 * COPIES;
        self.capacity.within(Bound { setting: "memory of groups", bytes_max, used_bytes: self.held_bytes() })
    }

    /// Runs `action` on an active group.
    fn turn(&mut self, now: Now, number: u64, out: &mut Decision, action: impl FnOnce(&mut GroupContext<'_>)) {
        let capacity = self.capacity_for_groups();
        if let Some((group, topic_names)) = self.stored.get_with_names(number)
            && let Some(live) = &mut group.live
        {
            action(&mut GroupContext {
                settings: &self.settings,
                now,
                timers: &mut self.timers,
                out,
                number,
                name: &group.name,
                live,
                head: group.head,
                consumers: &mut group.consumers,
                topics: &self.topics,
                configs: &self.configs,
                offsets: &group.offsets,
                offset_bytes: group.offset_bytes,
                staged_count: self.staged.count_of(&group.name),
                topic_names,
                capacity,
            });
        }
    }

    /// Drops the volatile half of a group without members or pending members, and updates the memory accounting.
    fn settle(&mut self, number: u64) {
        if let Some(group) = self.stored.get_mut(number)
            && group.live.as_ref().is_some_and(|live| live.state == State::Empty && live.pending.is_empty())
        {
            group.live = None;
        }
        self.stored.settle(number);
    }

    /// Activates a group, runs `action`, and updates the memory accounting.
    fn visit(&mut self, now: Now, number: u64, out: &mut Decision, action: impl FnOnce(&mut GroupContext<'_>)) {
        if self.is_suspended(number) {
            return self.visit_suspended(now, number, out, action);
        }
        self.wake(now, number);
        self.turn(now, number, out, action);
        if let Some(group) = self.stored.get_mut(number) {
            let bytes = group.live_bytes();
            if std::mem::replace(&mut group.charged_live_bytes, bytes) != bytes {
                out.volatile_bytes.insert(pairs::Key::Group(group.name.clone()).encode(), bytes as u64 * COPIES);
            }
        }
        self.settle(number);
    }

    fn decide(&mut self, now: Now, who: &Ctx, requester: Requester, ask: Ask, out: &mut Decision) {
        let name = |group: &Text| GroupName { namespace: who.namespace, group: group.clone() };
        match ask {
            Ask::Join(join) => self.join(now, &name(&join.group), requester, &join, out),
            Ask::Sync(sync) => self.sync(now, &name(&sync.group), who, requester, &sync, out),
            Ask::Heartbeat(heartbeat) => self.heartbeat(now, &name(&heartbeat.group), requester, &heartbeat, out),
            Ask::Leave(leave) => self.leave(now, &name(&leave.group), requester, &leave, out),
            Ask::Advance(commit) if self.rewinds(&name(&commit.group), &commit) => {
                answer(out, requester, &offsets::commit_codes(&commit, |_, _| ErrorCode::NotCoordinator));
            }
            Ask::Commit(commit) | Ask::Advance(commit) => {
                self.commit(now, &name(&commit.group), who, requester, &commit, out)
            }
            Ask::FetchOffsets(fetch) => answer(out, requester, &self.fetch_offsets(&name(&fetch.group), &fetch)),
            Ask::DeleteOffsets(delete) => self.delete_offsets(now, who, requester, &delete, out),
            Ask::Describe(describe) => match self.number_for(&name(&describe.group), Kind::Classic) {
                Some(number) => self.visit(now, number, out, |turn| turn.describe(who, requester)),
                None => answer(out, requester, &administer::described_dead()),
            },
            Ask::ConsumerHeartbeat(heartbeat) => self.consumer_heartbeat(now, who, requester, &heartbeat, out),
            Ask::DescribeConsumers(describe) => self.describe_consumers(now, &name(&describe.group), requester, out),
            Ask::List(list) => answer(out, requester, &administer::list(&self.stored, who, &list)),
            Ask::ReadCommits(read) => {
                let base = *self.offsets_topic_base.get_or_insert(offsets_topic::base_offset(now, &self.stored));
                let records = offsets_topic::read(&self.stored, &self.topics, who.namespace, base, &read);
                answer(out, requester, &Answer::CommitRecords(records));
            }
            Ask::ShareHeartbeat(beat) => {
                let done = self.share_heartbeat(now, &name(&beat.request.group_id), beat, out);
                answer(out, requester, &done);
            }
            Ask::ShareDescribe(of) => answer(out, requester, &self.describe_share(&name(&of.group))),
            Ask::ShareRules(of) => answer(out, requester, &self.share_rules(&name(&of.group))),
            Ask::ShareOpen(of) => {
                let opened = self.open_share(now, &name(&of.group), out);
                answer(out, requester, &Answer::ShareChecked(opened));
            }
            Ask::ShareCheck(of) => {
                answer(out, requester, &Answer::ShareChecked(self.check_empty_share(&name(&of.group))))
            }
            Ask::ShareDelete(of) => self.delete_share(who, &name(&of.group), requester, out),
            Ask::Delete(of) if self.number_for(&name(&of.group), Kind::Share).is_some() => {
                answer(out, requester, &Answer::ShareChecked(self.check_empty_share(&name(&of.group))));
            }
            Ask::Delete(delete) => match self.stored.number(&name(&delete.group)) {
                Some(number) => self.visit(now, number, out, |turn| turn.delete(who, requester, &delete.group)),
                None => {
                    answer(out, requester, &Answer::Deleted(Done { error_code: ErrorCode::GroupIdNotFound.number() }))
                }
            },
        }
    }

    /// Finds a group that serves requests of this kind.
    fn number_for(&self, name: &GroupName, kind: Kind) -> Option<u64> {
        self.stored.number(name).filter(|number| self.stored.get(*number).is_some_and(|of| of.kind().admits(kind)))
    }

    /// Finds or creates a group for a request of this kind, within the limits. A new group is classic until its first
    /// [`kind::Head`] is applied.
    fn make(&mut self, name: &GroupName, kind: Kind) -> Result<u64, ErrorCode> {
        if self.stored.number(name).is_some() {
            return self.number_for(name, kind).ok_or(ErrorCode::GroupIdNotFound);
        }
        if name.group.as_str().len() > self.settings.group_id_bytes_max as usize {
            return Err(ErrorCode::InvalidGroupId);
        }
        // An owner's bytes bound the number of its groups, which gives the owner a share of the count too.
        let bytes_max = u64::from(self.settings.groups_max);
        let used_bytes = self.stored.len() as u64;
        let [bytes_max, used_bytes] = [bytes_max, used_bytes].map(|count| count * GROUP_BYTES_MIN);
        let capacity = self.capacity.within(Bound { setting: "kafka.groups_max", bytes_max, used_bytes });
        if capacity.check(format_args!("group {}", name.group.as_str()), 1).is_err() {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        Ok(self.stored.make(name))
    }

    fn join(&mut self, now: Now, name: &GroupName, requester: Requester, join: &Join, out: &mut Decision) {
        let min_ms = self.settings.session_timeout_ms_min;
        let max_ms = self.settings.session_timeout_ms_max;
        let is_session_allowed = u32::try_from(join.session_timeout_ms).is_ok_and(|ms| (min_ms..=max_ms).contains(&ms));
        let number = if name.group == Text::EMPTY {
            Err(ErrorCode::InvalidGroupId)
        } else if !is_session_allowed {
            Err(ErrorCode::InvalidSessionTimeout)
        } else if self.stored.number(name) != self.number_for(name, Kind::Classic) {
            Err(ErrorCode::InconsistentGroupProtocol)
        } else if join.member_id == Text::EMPTY {
            self.make(name, Kind::Classic)
        } else {
            self.stored.number(name).ok_or(ErrorCode::UnknownMemberId)
        };
        match number {
            Ok(number) => self.visit(now, number, out, |turn| turn.join(requester, join)),
            Err(code) => answer(out, requester, &refused_join(join.member_id.clone(), code)),
        }
    }

    /// Finds an existing classic or consumer group, or fails with `otherwise`.
    fn known(&self, name: &GroupName, otherwise: ErrorCode) -> Result<u64, ErrorCode> {
        if name.group == Text::EMPTY {
            return Err(ErrorCode::InvalidGroupId);
        }
        self.number_for(name, Kind::Classic).ok_or(otherwise)
    }

    fn sync(&mut self, now: Now, name: &GroupName, who: &Ctx, requester: Requester, sync: &Sync, out: &mut Decision) {
        match self.known(name, ErrorCode::UnknownMemberId) {
            Ok(number) => self.visit(now, number, out, |turn| turn.sync(who, requester, sync)),
            Err(code) => answer(out, requester, &refused_sync(code)),
        }
    }

    fn heartbeat(
        &mut self,
        now: Now,
        name: &GroupName,
        requester: Requester,
        heartbeat: &Heartbeat,
        out: &mut Decision,
    ) {
        match self.known(name, ErrorCode::UnknownMemberId) {
            Ok(number) => self.visit(now, number, out, |turn| turn.heartbeat(requester, heartbeat)),
            Err(code) => answer(out, requester, &Answer::HeartbeatDone(Done { error_code: code.number() })),
        }
    }

    fn leave(&mut self, now: Now, name: &GroupName, requester: Requester, leave: &Leave, out: &mut Decision) {
        let left = match self.known(name, ErrorCode::UnknownMemberId) {
            Ok(number) => return self.visit(now, number, out, |turn| turn.leave(requester, leave)),
            // This error is reported per member.
            Err(ErrorCode::UnknownMemberId) => Left {
                error_code: ErrorCode::None.number(),
                members: leave
                    .members
                    .iter()
                    .map(|leaving| LeftMember {
                        member_id: leaving.member_id.clone(),
                        group_instance_id: leaving.group_instance_id.clone(),
                        error_code: ErrorCode::UnknownMemberId.number(),
                    })
                    .collect(),
            },
            Err(code) => Left { error_code: code.number(), members: Vec::new() },
        };
        answer(out, requester, &Answer::Left(left));
    }

    fn consumer_heartbeat(
        &mut self,
        now: Now,
        who: &Ctx,
        requester: Requester,
        heartbeat: &ConsumerHeartbeat,
        out: &mut Decision,
    ) {
        let name = GroupName { namespace: who.namespace, group: heartbeat.request.group_id.clone() };
        let number = match heartbeat.request.member_epoch {
            JOINS => self.make(&name, Kind::Consumer),
            // A member that has outlived its group joins again. Apache Kafka's GROUP_ID_NOT_FOUND would end the client.
            _ if self.stored.number(&name).is_none() => Err(ErrorCode::UnknownMemberId),
            _ => self.known(&name, ErrorCode::GroupIdNotFound),
        };
        match number {
            Ok(number) => self.visit(now, number, out, |turn| turn.consumer_heartbeat(who, requester, heartbeat)),
            Err(code) => {
                let message = (code == ErrorCode::GroupIdNotFound).then(|| self.not_a_consumer_group(&name));
                let refused = ConsumerGroupHeartbeatResponse::refused(code, message);
                answer(out, requester, &Answer::ConsumerHeartbeatDone(refused));
            }
        }
    }

    fn describe_consumers(&mut self, now: Now, name: &GroupName, requester: Requester, out: &mut Decision) {
        let is_consumer = |number: &u64| self.stored.get(*number).is_some_and(|of| of.kind() == Kind::Consumer);
        if let Some(number) = self.stored.number(name).filter(is_consumer) {
            let describe = |turn: &mut GroupContext<'_>| {
                turn.answer(requester, &Answer::DescribedConsumers(turn.describe_consumers()));
            };
            return self.visit(now, number, out, describe);
        }
        let (code, message) = match name.group.is_empty() {
            true => (ErrorCode::InvalidGroupId, None),
            false => (ErrorCode::GroupIdNotFound, Some(self.not_a_consumer_group(name))),
        };
        let refused = DescribedConsumerGroup::blank(name.group.clone(), code, message);
        answer(out, requester, &Answer::DescribedConsumers(refused));
    }

    fn not_a_consumer_group(&self, name: &GroupName) -> Text {
        let why = if self.stored.number(name).is_some() { "is not a consumer group" } else { "not found" };
        Text::from(format!("Group {:.255} {why}.", name.group))
    }

    fn commit(
        &mut self,
        now: Now,
        name: &GroupName,
        who: &Ctx,
        requester: Requester,
        commit: &Commit,
        out: &mut Decision,
    ) {
        let ids = commit.topics.iter().map(|topic| topic.topic_id);
        let number = match self.number_for(name, Kind::Classic) {
            _ if self.topics.has_deleted(name.namespace, ids) => Err(ErrorCode::NotCoordinator),
            Some(number) => Ok(number),
            None if commit.generation_id < 0 => self.make(name, Kind::Classic),
            None => Err(ErrorCode::GroupIdNotFound),
        };
        match number {
            Ok(number) => self.visit(now, number, out, |turn| turn.commit(who, requester, commit)),
            Err(code) => answer(out, requester, &offsets::commit_codes(commit, |_, _| code)),
        }
    }

    fn rewinds(&self, name: &GroupName, commit: &Commit) -> bool {
        let Some(group) = self.number_for(name, Kind::Classic).and_then(|number| self.stored.get(number)) else {
            return false;
        };
        commit.topics.iter().any(|topic| {
            let stored = |partition| group.offsets.get(&(model::TopicId(topic.topic_id), partition));
            topic.partitions.iter().any(|new| stored(new.partition).is_some_and(|old| new.offset < old.offset))
        })
    }

    fn fetch_offsets(&self, name: &GroupName, fetch: &FetchOffsets) -> Answer {
        let refusal =
            |code: ErrorCode| Answer::FetchedOffsets(FetchedOffsets { error_code: code.number(), topics: Vec::new() });
        if self.number_for(name, Kind::Share).is_some() {
            return refusal(ErrorCode::GroupIdNotFound);
        }
        if self.topics.has_deleted(name.namespace, fetch.topics.iter().flatten().map(|topic| topic.topic_id)) {
            return refusal(ErrorCode::NotCoordinator);
        }
        let group = self.stored.number(name).and_then(|number| self.stored.get(number));
        let mut fetched = offsets::fetch(group, fetch);
        if fetch.require_stable {
            self.staged.withhold(name, &mut fetched);
        }
        fetched
    }

    fn delete_offsets(
        &mut self,
        now: Now,
        who: &Ctx,
        requester: Requester,
        delete: &DeleteOffsets,
        out: &mut Decision,
    ) {
        let name = GroupName { namespace: who.namespace, group: delete.group.clone() };
        let number = if self.topics.has_deleted(who.namespace, delete.topics.iter().map(|topic| topic.topic_id)) {
            Err(ErrorCode::NotCoordinator)
        } else {
            self.known(&name, ErrorCode::GroupIdNotFound)
        };
        match number {
            Ok(number) => self.visit(now, number, out, |turn| turn.delete_offsets(who, requester, delete)),
            Err(code) => {
                let refused = DeletedOffsets { error_code: code.number(), topics: Vec::new() };
                answer(out, requester, &Answer::DeletedOffsets(refused));
            }
        }
    }

    /// Scans the next slice of groups for expired offsets.
    fn check_slice(&mut self, now: Now, out: &mut Decision) {
        let numbers: Vec<u64> =
            self.stored.from(self.check_from).take(GROUPS_PER_SLICE).map(|(number, _)| number).collect();
        let mut looked_at = 0;
        let mut pair_bytes = 0;
        for number in &numbers {
            if pair_bytes > CHECK_PAIRS_BYTES_MAX {
                break;
            }
            looked_at += 1;
            if self.is_expiry_held || self.is_suspended(*number) {
                continue;
            }
            let before = out.pairs.len();
            if self.is_abandoned_share_group(*number) {
                self.visit(now, *number, out, |turn| turn.forget_group());
            } else {
                self.visit(now, *number, out, |turn| turn.expire_offsets());
            }
            pair_bytes += out.pairs[before..].iter().map(pairs::removal_bytes).sum::<usize>();
        }
        if looked_at == GROUPS_PER_SLICE || looked_at < numbers.len() {
            self.check_from = numbers.get(looked_at - 1).map_or(0, |number| number + 1);
            self.set_check(now, 0);
        } else {
            self.check_from = 0;
            self.set_check(now, self.settings.offsets_check_ms);
        }
    }
}

/// Describes a key-value pair for checkpoint inspection. `None` if the pair is not the group coordinator's, or has a
/// later version.
pub fn pair_text(which: u8, key: &[u8], value: &[u8]) -> Option<String> {
    match which {
        GROUPS => pairs::text(key, value),
        _ => None,
    }
}

/// The coordinators that every shard hosts for this head.
pub fn machines(groups: &GroupSettings) -> Vec<Box<dyn Coordinator>> {
    vec![Box::new(Groups::new(groups.clone())), Box::new(Configs::new())]
}

/// A disconnect changes nothing: the member reconnects or its session expires. Its pending answers are dropped.
impl Coordinator for Groups {
    fn properties(&self) -> Properties {
        Properties { checks_capacity: true, reads_catalog: true, fences: Some(Ask::is_join), ..Properties::default() }
    }

    fn set_suspended(&mut self, _now: Now, namespace: NamespaceId, is_suspended: bool) -> Decision {
        self.change_rest(namespace, is_suspended)
    }

    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    /// The key-value pairs hold the members. A member that waits in a rebalance looks for its
    /// coordinator, and joins again.
    fn hand_over(&self) -> HandoverState {
        let mut out = Decision::default();
        self.stored.from(0).for_each(|(_, group)| suspension::turn_away(group, &mut out));
        HandoverState { state: Vec::new(), replies: out.replies }
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let CoordinatorCall { now, ctx, request_id, input, .. } = call;
        self.capacity = call.capacity.clone();
        self.wake_up(now);
        let mut out = Decision::default();
        match Ask::decode(input.clone()) {
            Ok(ask) => self.decide(now, ctx, Requester { connection: ctx.connection, request_id }, ask, &mut out),
            // The request is malformed. The sender detects the empty answer.
            Err(_) => out.replies.push((ctx.connection, request_id, Bytes::new())),
        }
        self.staged.supersede(&mut out);
        out
    }

    fn handle_timeout(&mut self, now: Now) -> Decision {
        self.wake_up(now);
        let mut out = Decision::default();
        let mut counted = 0;
        let mut pair_bytes = 0;
        for _ in 0..DEADLINES_PER_SLICE {
            let size = |pair: &KvPair| pairs::removal_bytes(pair) + pair.value.as_ref().map_or(0, Bytes::len);
            pair_bytes += out.pairs[counted..].iter().map(size).sum::<usize>();
            counted = out.pairs.len();
            if pair_bytes > SLICE_PAIRS_BYTES_MAX {
                break;
            }
            match self.timers.take(now.mono_us) {
                None => break,
                Some(timer) if timer.group().is_some_and(|group| self.is_suspended(group)) => {}
                Some(Timer::Check) => {
                    if self.timers.is_due(&mut self.check, Timer::Check, now.mono_us) {
                        // The scan needs its own decision: removing one large group can nearly fill a decision.
                        if out.pairs.is_empty() {
                            self.check_slice(now, &mut out);
                        } else {
                            self.set_check(now, 0);
                        }
                        break;
                    }
                }
                Some(Timer::ShareSession { group, member }) => self.expire_share_member(now, group, member, &mut out),
                Some(Timer::Join { group }) => self.visit(now, group, &mut out, |turn| turn.expire_join()),
                Some(Timer::Sync { group }) => self.visit(now, group, &mut out, |turn| turn.expire_sync()),
                Some(Timer::Rebalance { group, member }) => {
                    let timer = Timer::Rebalance { group, member: member.clone() };
                    self.visit(now, group, &mut out, |turn| turn.expire_consumer(&member, timer));
                }
                Some(Timer::Session { group, member }) => {
                    self.visit(now, group, &mut out, |turn| turn.expire_session(&member));
                }
            }
        }
        out
    }

    fn permits(&self, ctx: &Ctx, input: &Bytes) -> bool {
        Ask::is_permitted(ctx, input)
    }

    fn classify(&self, input: &Bytes) -> RequestClass {
        Ask::classify(input)
    }

    fn poll_timeout(&self) -> Option<u64> {
        let waits_for_time = !self.asleep.is_empty() || (!self.is_awake && self.stored.len() > 0);
        if waits_for_time { Some(0) } else { self.timers.next_us() }
    }

    fn positions(&self, topics: &BTreeSet<TopicId>, visit: &mut dyn FnMut(TopicId, u32, Offset)) {
        self.stored.positions(topics, visit);
    }

    fn observe(&mut self, change: ShardChange<'_>) {
        match change {
            ShardChange::Access(access) => self.access = access.clone(),
            ShardChange::Catalog(catalog) => self.topics.catalog = catalog.clone(),
            ShardChange::ExpiryHold(hold) => self.is_expiry_held = hold.is_some(),
            ShardChange::Followed(pair) => self.configs.apply(pair),
            ShardChange::Settings(values) => {
                self.settings = group_settings(&Declared::from_values(Values::of_change(values)))
            }
            _ => {}
        }
    }

    fn as_transactional(&mut self) -> Option<&mut dyn Transactional> {
        Some(self)
    }
}

impl Transactional for Groups {
    fn stage(&mut self, call: CoordinatorCall<'_>, producer: ProducerId) -> Decision {
        let CoordinatorCall { now, ctx, request_id, input, .. } = call;
        self.capacity = call.capacity.clone();
        self.wake_up(now);
        let mut out = Decision::default();
        let requester = Requester { connection: ctx.connection, request_id };
        let Ok(Ask::Commit(commit)) = Ask::decode(input.clone()) else {
            return call.reply(Bytes::new());
        };
        let name = GroupName { namespace: ctx.namespace, group: commit.group.clone() };
        self.commit(now, &name, ctx, requester, &commit, &mut out);
        let more_bytes = self.staged.stage(producer, &mut out.pairs);
        let object = format_args!("group {}", commit.group.as_str());
        if more_bytes.is_none_or(|bytes| self.capacity.check(object, bytes as u64 * COPIES).is_err()) {
            out.pairs.retain(|pair| !staged::is_staged(&pair.key));
            out.replies.retain(|(connection, of, _)| (*connection, *of) != (ctx.connection, request_id));
            answer(&mut out, requester, &offsets::commit_codes(&commit, |_, _| ErrorCode::InvalidCommitOffsetSize));
        }
        out
    }

    fn ended(&mut self, producer: ProducerId, marker: Marker) -> Decision {
        self.staged.end(producer, marker)
    }
}

impl StateStore for Groups {
    fn which(&self) -> u8 {
        GROUPS
    }

    /// No transaction stays open through a promotion, so a mirror needs no staged offsets.
    fn mirroring(&self, key: &[u8]) -> Mirroring {
        if staged::is_staged(key) { Mirroring::Stays } else { pairs::mirroring(key) }
    }

    fn group_position(&self, key: &[u8], value: &Bytes) -> Option<GroupPosition> {
        pairs::group_position(key, value)
    }

    fn held_bytes(&self) -> u64 {
        (self.stored.bytes + self.staged.bytes) as u64 * COPIES
    }

    fn pair_bytes(&self, key: &[u8], value: &[u8]) -> u64 {
        let staged_bytes = if staged::is_staged(key) { stored::OFFSET_BYTES + key.len() } else { 0 };
        (stored::OFFSET_BYTES + staged_bytes + value.len()) as u64 * COPIES
    }

    fn knows(&self, key: &[u8], value: Option<&[u8]>) -> bool {
        pairs::is_known(key, value) || staged::is_known(key, value)
    }

    fn apply(&mut self, pair: &KvPair) {
        if staged::is_staged(&pair.key) && self.staged.apply(pair) {
            // An unreadable pair of this key ends here.
            self.stored.apply(&KvPair { key: pair.key.clone(), value: None });
            return;
        }
        self.asleep.extend(self.stored.apply(pair));
    }

    fn offset_keys(&self, topic: TopicId) -> Vec<Bytes> {
        self.stored.offset_keys(topic)
    }

    fn forget_topic(&mut self, topic: TopicId) -> Vec<Bytes> {
        [self.stored.forget_topic(topic), self.staged.forget_topic(topic)].concat()
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.stored.snapshot(emit);
        self.staged.snapshot(emit);
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.staged.value(key).or_else(|| self.stored.value(key))
    }
}
