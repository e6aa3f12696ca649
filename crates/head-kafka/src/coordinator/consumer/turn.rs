// SPDX-License-Identifier: Apache-2.0
//! One request or timer of a consumer group: admission, removal, timers, and the key-value pairs at the end.
//!
//! Owns: the limits on members, and which pairs a turn writes. Must not know: the wire, or how partitions move.

use super::state::{Consumer, ConsumerGroup};
use crate::coordinator::kind::{Head, Kind};
use crate::coordinator::pairs::Key;
use crate::coordinator::rebalance::GroupContext;
use crate::coordinator::timers::Timer;
use crate::wire::{ErrorCode, Text};
use kernel::api::coordinator::KvPair;
use kernel::telemetry::refusal::Requester;
use std::collections::BTreeSet;

/// The distinct pairs of pattern and user in a group. A member with a further pair gets GROUP_MAX_SIZE_REACHED.
const PATTERNS_MAX: usize = 256;

/// An error code, and a sentence for the client.
pub type Refusal = (ErrorCode, &'static str);

pub struct Turn<'a, 'b> {
    pub cx: &'a mut GroupContext<'b>,
    pub group: Box<ConsumerGroup>,
    /// The group's memory before this turn.
    pub paid_bytes: usize,
    /// The members whose key-value pairs are out of date, including removed members.
    pub changed: BTreeSet<Text>,
}

impl GroupContext<'_> {
    /// Runs `action` and writes its key-value pairs. `None` unless this is a consumer group with members.
    pub(super) fn with_consumers<T>(&mut self, action: impl FnOnce(&mut Turn<'_, '_>) -> T) -> Option<T> {
        let group = self.consumers.take()?;
        let mut turn = Turn { paid_bytes: group.bytes(), cx: self, group, changed: BTreeSet::new() };
        let result = action(&mut turn);
        turn.finish();
        Some(result)
    }

    /// Starts the timers of restored members.
    pub fn wake_consumers(&mut self) {
        self.with_consumers(|turn| {
            for id in turn.ids() {
                turn.renew_session(&id);
                turn.watch_revocation(&id);
            }
        });
    }

    /// Handles a member's session timer or rebalance timer.
    pub fn expire_consumer(&mut self, id: &Text, timer: Timer) {
        self.with_consumers(|turn| {
            let Some(member) = turn.group.members.get_mut(id) else { return };
            let is_session = matches!(timer, Timer::Session { .. });
            let alarm = if is_session { &mut member.session } else { &mut member.rebalance };
            if !turn.cx.timers.is_due(alarm, timer, turn.cx.now.mono_us) {
                return;
            }
            if !is_session {
                turn.report(
                    "max.poll.interval.ms",
                    format_args!("removed member {id}, which did not rebalance in time"),
                );
            }
            turn.dismiss(id);
        });
    }
}

impl Turn<'_, '_> {
    pub fn ids(&self) -> Vec<Text> {
        self.group.members.keys().cloned().collect()
    }

    /// Writes a log line about a limit of this group.
    pub fn report(&self, setting: &'static str, outcome: impl std::fmt::Display) {
        Requester::default().refused(format_args!("group {}", self.cx.name.group), setting, outcome);
    }

    /// True if the caller has room for `bytes` more, beside this turn's growth so far.
    pub fn may_grow(&self, bytes: usize) -> bool {
        bytes == 0 || self.cx.may_grow((self.group.bytes() + bytes).saturating_sub(self.paid_bytes))
    }

    /// Finds the member of a request. An instance id must belong to that member.
    pub fn find(&self, id: &Text, instance_id: Option<&Text>) -> Result<&Consumer, Refusal> {
        find(&self.group, id, instance_id)
    }

    /// Checks the limits for a member that takes the place of `replaced`, or a new place.
    pub fn check_limits(&self, member: &Consumer, replaced: Option<&Text>) -> Result<(), Refusal> {
        let settings = self.cx.settings;
        let group = &self.group;
        let before_bytes = replaced.and_then(|id| group.members.get(id)).map_or(0, |member| member.bytes);
        let more_bytes = member.bytes.saturating_sub(before_bytes);
        let is_new_pattern = member.pattern().is_some_and(|pattern| !group.patterns.contains_key(&pattern));
        let (setting, refusal) = if member.bytes > settings.member_bytes_max as usize {
            ("size of a member", (ErrorCode::InvalidRequest, "The member's subscription is too large."))
        } else if replaced.is_none() && group.members.len() >= settings.members_max as usize {
            ("kafka.group_members_max", (ErrorCode::GroupMaxSizeReached, "The group has too many members."))
        } else if more_bytes > 0 && group.member_bytes() + more_bytes > settings.group_bytes_max as usize {
            ("size of a group", (ErrorCode::GroupMaxSizeReached, "The group's subscriptions are too large."))
        } else if is_new_pattern && group.patterns.len() >= PATTERNS_MAX {
            ("patterns of a group", (ErrorCode::GroupMaxSizeReached, "The group has too many patterns."))
        } else if self.may_grow(2 * more_bytes) {
            // The member's key-value pair holds the profile a second time.
            return Ok(());
        } else {
            return Err((ErrorCode::CoordinatorNotAvailable, "The memory for groups is used up."));
        };
        self.report(setting, refusal.1);
        Err(refusal)
    }

    /// Adds a member. A member that takes the place of `replaced` inherits its epochs, partitions and target.
    pub fn admit(&mut self, id: &Text, mut member: Consumer, replaced: Option<&Text>) {
        let old = replaced.and_then(|replaced| self.take_out(replaced));
        if !old.as_ref().is_some_and(|old| old.subscribes_like(&member)) {
            self.group.unsettle();
        }
        if let Some(old) = old {
            member = Consumer { profile: member.profile, bytes: member.bytes, is_suspended: false, ..old };
        }
        self.group.insert(id, member);
        self.changed.insert(id.clone());
    }

    /// Removes a member, so that the other members get its partitions.
    pub fn dismiss(&mut self, id: &Text) {
        if self.take_out(id).is_some() {
            self.group.unsettle();
        }
    }

    /// Removes a member with its timers and its key-value pair.
    pub fn take_out(&mut self, id: &Text) -> Option<Consumer> {
        let group = self.cx.number;
        let mut member = self.group.remove(id)?;
        self.cx.timers.cancel(&mut member.session, Timer::Session { group, member: id.clone() });
        self.cx.timers.cancel(&mut member.rebalance, Timer::Rebalance { group, member: id.clone() });
        self.changed.insert(id.clone());
        Some(member)
    }

    pub fn renew_session(&mut self, id: &Text) {
        let cx = &mut *self.cx;
        // The timer takes the group's copy of the id, which pins no request.
        let Some((id, member)) = self.group.members.range_mut(id..=id).next() else { return };
        let session_ms = match member.classic() {
            Some(classic) => u32::try_from(classic.session_timeout_ms).unwrap_or(0),
            None => {
                cx.configs.number(cx.name, "consumer.session.timeout.ms").unwrap_or(cx.settings.consumer_session_ms)
            }
        };
        let timer = Timer::Session { group: cx.number, member: id.clone() };
        cx.timers.set(&mut member.session, timer, cx.now.mono_us_after_ms(session_ms.into()));
    }

    /// Runs the rebalance timer for as long as the member has partitions to revoke.
    pub fn watch_revocation(&mut self, id: &Text) {
        match self.group.members.get(id) {
            Some(member) if !member.revoking.is_empty() => self.start_rebalance_timer(id),
            _ => self.stop_rebalance_timer(id),
        }
    }

    /// A running timer keeps its deadline.
    pub fn start_rebalance_timer(&mut self, id: &Text) {
        let Some((id, member)) = self.group.members.range_mut(id..=id).next() else { return };
        if !member.rebalance.is_set() {
            let due_us = self.cx.now.mono_us_after_ms(u64::try_from(member.profile.rebalance_timeout_ms).unwrap_or(0));
            let timer = Timer::Rebalance { group: self.cx.number, member: id.clone() };
            self.cx.timers.set(&mut member.rebalance, timer, due_us);
        }
    }

    pub fn stop_rebalance_timer(&mut self, id: &Text) {
        if let Some(member) = self.group.members.get_mut(id) {
            self.cx
                .timers
                .cancel(&mut member.rebalance, Timer::Rebalance { group: self.cx.number, member: id.clone() });
        }
    }

    /// Writes the key-value pairs of the turn, and returns a group with members to its place.
    pub fn finish(mut self) {
        self.group.patterns.retain(|_, matches| matches.member_count > 0);
        if !self.group.members.is_empty() && self.group.is_all_classic() {
            self.become_classic();
        } else if self.cx.head.is_none_or(|head| head.epoch != self.group.epoch) || self.group.members.is_empty() {
            let head = Head { kind: Kind::Consumer, epoch: self.group.epoch, since_ms: self.cx.now.wall_ms };
            self.cx.out.pairs.push(head.pair(self.cx.name));
        }
        for member in self.changed {
            let value = self.group.members.get(&member).map(Consumer::stored_value);
            self.cx
                .out
                .pairs
                .push(KvPair { key: Key::Consumer { name: self.cx.name.clone(), member }.encode(), value });
        }
        if !self.group.members.is_empty() {
            *self.cx.consumers = Some(self.group);
        }
    }
}

/// Like [`Turn::find`], outside a turn.
pub fn find<'a>(group: &'a ConsumerGroup, id: &Text, instance_id: Option<&Text>) -> Result<&'a Consumer, Refusal> {
    match instance_id.map(|instance_id| group.connection_of(instance_id)) {
        Some(None) => Err((ErrorCode::UnknownMemberId, "No member has this instance id.")),
        Some(Some(owner)) if owner != id => Err((ErrorCode::FencedInstanceId, "Another member has this instance id.")),
        _ => group.members.get(id).ok_or(UNKNOWN_MEMBER),
    }
}

pub const UNKNOWN_MEMBER: Refusal = (ErrorCode::UnknownMemberId, "The group has no such member.");
