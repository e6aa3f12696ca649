// SPDX-License-Identifier: Apache-2.0
//! The classic members of a consumer group, which go on with JoinGroup, SyncGroup, Heartbeat and LeaveGroup.
//!
//! Owns: the translation between those requests and reconciliation. Must not know: conversion, assignors.
//!
//! The generation is the member's epoch, and no member leads. A join reports the owned partitions and takes one step,
//! and the sync returns the result. A heartbeat asks for a join whenever a step is possible.
//! Source: KIP-848, "Supporting Online Consumer Group Upgrade".

use super::state::Consumer;
use super::turn::Turn;
use super::values::{Classic, ClassicProtocol, Profile};
use crate::coordinator::assignors::Partitions;
use crate::coordinator::group::CONSUMER;
use crate::coordinator::messages::{Heartbeat, Join, Joined, LeavingMember, Sync, Synced};
use crate::coordinator::rebalance::GroupContext;
use crate::coordinator::subscription::Subscription;
use crate::wire::{ErrorCode, Nullable, Text};
use kernel::Ctx;
use std::collections::BTreeSet;

/// Each method returns `None` unless this is a consumer group with members.
impl GroupContext<'_> {
    pub fn join_consumers(&mut self, join: &Join) -> Option<Joined> {
        let result = self.with_consumers(|turn| turn.classic_join(join))?;
        Some(result.unwrap_or_else(|code| Joined::refused(join.member_id.clone(), code)))
    }

    pub fn sync_consumers(&mut self, who: &Ctx, sync: &Sync) -> Option<Synced> {
        Some(self.with_consumers(|turn| turn.classic_sync(who, sync))?.unwrap_or_else(Synced::refused))
    }

    pub fn heartbeat_consumers(&mut self, heartbeat: &Heartbeat) -> Option<ErrorCode> {
        Some(self.with_consumers(|turn| turn.classic_heartbeat(heartbeat))?.err().unwrap_or(ErrorCode::None))
    }

    /// An admin client removes members of either protocol this way.
    pub fn leave_consumers(&mut self, members: &[LeavingMember]) -> Option<Vec<ErrorCode>> {
        self.with_consumers(|turn| {
            members.iter().map(|leaving| turn.classic_leave(leaving).err().unwrap_or(ErrorCode::None)).collect()
        })
    }
}

impl Turn<'_, '_> {
    fn classic_join(&mut self, join: &Join) -> Result<Joined, ErrorCode> {
        let instance_id = join.group_instance_id.as_ref();
        let is_new = join.member_id.is_empty();
        let id = if is_new { &join.fresh_member_id } else { &join.member_id };
        let replaced = match instance_id {
            Some(instance_id) if is_new => self.group.connection_of(instance_id).cloned(),
            // An unknown id comes from MEMBER_ID_REQUIRED, which leaves no trace in this kind of group.
            None if !self.group.members.contains_key(id) => None,
            _ => self.find_classic(id, instance_id).map(|_| Some(id.clone()))?,
        };
        if is_new && self.group.members.contains_key(id) {
            // The random id collided. The client's retry gets a new id.
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        let protocols =
            join.protocols.iter().map(|of| ClassicProtocol { name: of.name.clone(), metadata: of.metadata.clone() });
        let classic = Classic { session_timeout_ms: join.session_timeout_ms, protocols: protocols.collect() };
        let protocol =
            self.common_protocol(&classic, replaced.as_ref()).filter(|_| join.protocol_type.as_str() == CONSUMER);
        let protocol = protocol.cloned().ok_or(ErrorCode::InconsistentGroupProtocol)?;
        let subscription = Subscription::read(&protocol.metadata).ok_or(ErrorCode::InconsistentGroupProtocol)?;
        let timeout_ms =
            if join.rebalance_timeout_ms < 0 { join.session_timeout_ms } else { join.rebalance_timeout_ms };
        let profile = Profile {
            instance_id: instance_id.cloned(),
            client_id: join.client_id.clone(),
            client_host: join.client_host.clone(),
            rebalance_timeout_ms: timeout_ms,
            ..classic_profile(&subscription, classic)
        };
        let member = Consumer::new(self.cx.name, id, &profile);
        self.check_limits(&member, replaced.as_ref()).map_err(|(code, _)| code)?;
        if is_new && instance_id.is_none() && join.must_know_member_id {
            return Ok(Joined::refused(id.clone(), ErrorCode::MemberIdRequired));
        }
        self.admit(id, member, replaced.as_ref());
        if is_new {
            self.reset(id);
        }
        self.refresh_target(id);
        let owned = self.cx.resolve(&subscription.owned);
        self.reconcile_at_rest(id, &owned);
        self.renew_session(id);
        Ok(Joined {
            generation_id: self.group.members.get(id).map_or(-1, |member| member.epoch),
            protocol_type: Some(Text::from(CONSUMER)),
            protocol_name: Some(protocol.name),
            ..Joined::refused(id.clone(), ErrorCode::None)
        })
    }

    /// The first of these protocols that every other classic member supports. The group needs one to convert back.
    pub fn common_protocol<'a>(&self, classic: &'a Classic, except: Option<&Text>) -> Option<&'a ClassicProtocol> {
        let mut names: BTreeSet<&Text> = classic.protocols.iter().map(|protocol| &protocol.name).collect();
        let others = self.group.members.iter().filter(|(id, _)| Some(*id) != except);
        for other in others.filter_map(|(_, member)| member.classic()) {
            names = other.protocols.iter().filter_map(|protocol| names.get(&protocol.name).copied()).collect();
        }
        classic.protocols.iter().find(|protocol| names.contains(&protocol.name))
    }

    fn find_classic(&self, id: &Text, instance_id: Option<&Text>) -> Result<(&Consumer, &Classic), ErrorCode> {
        let member = self.find(id, instance_id).map_err(|(code, _)| code)?;
        Ok((member, member.classic().ok_or(ErrorCode::UnknownMemberId)?))
    }

    fn classic_sync(&mut self, who: &Ctx, sync: &Sync) -> Result<Synced, ErrorCode> {
        let (member, classic) = self.find_classic(&sync.member_id, sync.group_instance_id.as_ref())?;
        if sync.generation_id != member.epoch {
            return Err(ErrorCode::IllegalGeneration);
        }
        let is_supported = |name: &Text| classic.protocols.iter().any(|protocol| protocol.name == *name);
        if sync.protocol_type.as_ref().is_some_and(|protocol_type| protocol_type.as_str() != CONSUMER)
            || !sync.protocol_name.as_ref().is_none_or(is_supported)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        let assignment = self.cx.classic_assignment(member, Some(who));
        self.renew_session(&sync.member_id);
        let protocol_type = sync.protocol_type.clone();
        let protocol_name = sync.protocol_name.clone();
        Ok(Synced { error_code: ErrorCode::None.number(), protocol_type, protocol_name, assignment })
    }

    fn classic_heartbeat(&mut self, heartbeat: &Heartbeat) -> Result<(), ErrorCode> {
        let id = &heartbeat.member_id;
        if self.find_classic(id, heartbeat.group_instance_id.as_ref())?.0.epoch != heartbeat.generation_id {
            return Err(ErrorCode::IllegalGeneration);
        }
        self.renew_session(id);
        self.refresh_target(id);
        let (member, _) = self.find_classic(id, None)?;
        let must_revoke = !member.revoking.is_empty() || member.assigned.keys().any(|of| !member.target.contains(of));
        // A join stops an eager client altogether, so the member waits until its whole target is free.
        let missing_count = member.target.len().saturating_sub(member.assigned.len());
        if must_revoke || (missing_count > 0 && self.acquirable(id).len() == missing_count) {
            self.start_rebalance_timer(id);
            return Err(ErrorCode::RebalanceInProgress);
        }
        self.stop_rebalance_timer(id);
        Ok(())
    }

    fn classic_leave(&mut self, leaving: &LeavingMember) -> Result<(), ErrorCode> {
        let instance_id = leaving.group_instance_id.as_ref();
        let owner = instance_id.and_then(|instance_id| self.group.connection_of(instance_id));
        let id = owner.filter(|_| leaving.member_id.is_empty()).unwrap_or(&leaving.member_id).clone();
        self.find(&id, instance_id).map_err(|(code, _)| code)?;
        self.dismiss(&id);
        Ok(())
    }
}

impl GroupContext<'_> {
    /// The existing partitions among these.
    pub(super) fn resolve<'a>(&self, named: impl IntoIterator<Item = (&'a String, &'a Vec<i32>)>) -> Partitions {
        let mut partitions = Partitions::new();
        for (name, indexes) in named {
            if let Some(topic) = self.topics.named(self.name.namespace, name) {
                let exists = |index: &&i32| (0..topic.partitions.len() as i32).contains(index);
                partitions.extend(indexes.iter().filter(exists).map(|index| (topic.id, *index)));
            }
        }
        partitions
    }
}

/// The profile of a classic member, still without its ids and its rebalance timeout.
pub fn classic_profile(subscription: &Subscription, classic: Classic) -> Profile {
    Profile {
        instance_id: None,
        rack_id: subscription.rack_id.clone(),
        client_id: Text::EMPTY,
        client_host: Text::EMPTY,
        rebalance_timeout_ms: 0,
        topics: BTreeSet::from_iter(subscription.topics.iter().cloned()).into_iter().collect(),
        pattern: Text::EMPTY,
        user: Text::EMPTY,
        assignor: None,
        classic: Nullable(Some(classic)),
    }
}
