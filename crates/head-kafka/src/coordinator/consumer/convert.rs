// SPDX-License-Identifier: Apache-2.0
//! Conversion between a classic group and a consumer group, while the members go on reading.
//!
//! Owns: who holds which partition at the moment of conversion. Must not know: requests of KIP-848.
//!
//! The first member of KIP-848 converts a classic group, and the departure of the last such member converts the group
//! back. An empty group takes the kind of its next member. The key-value pairs of both kinds change in one frame.

use super::mixed::classic_profile;
use super::state::{Consumer, ConsumerGroup};
use super::turn::{Refusal, Turn};
use super::values::{Classic, ClassicProtocol, Profile};
use crate::coordinator::group::{ActiveGroup, CONSUMER, Member};
use crate::coordinator::pairs::{GroupValue, Key, MemberValue};
use crate::coordinator::rebalance::GroupContext;
use crate::coordinator::subscription::{Subscription, plain_assignment};
use crate::wire::{ErrorCode, Text};
use kernel::api::coordinator::KvPair;
use std::collections::BTreeSet;

impl<'b> GroupContext<'b> {
    /// Builds the consumer group that this classic or empty group would become. Changes nothing yet.
    pub(super) fn as_consumer_group(&mut self) -> Result<Turn<'_, 'b>, Refusal> {
        let refusal = |why| (ErrorCode::GroupIdNotFound, why);
        if self.live.member_count() > 0 && !self.live.is_consumer() {
            return Err(refusal("The group is a classic group, and its members are not consumers."));
        }
        let epoch = self.head.map_or(self.live.generation, |head| head.epoch);
        let mut group = Box::new(ConsumerGroup::new(epoch));
        let mut claims = Vec::new();
        // A member that awaits its first answer owns nothing, and may not know its id.
        for (id, member) in self.live.members().filter(|(_, member)| !member.is_new) {
            let subscription = Subscription::read(&member.metadata(self.live.protocol_name.as_ref()));
            let (Some(subscription), Some(assigned)) = (subscription, plain_assignment(&member.assignment)) else {
                return Err(refusal("The group is a classic group with a custom assignor, and cannot convert."));
            };
            let mut consumer = Consumer::new(self.name, id, &profile_of(member, &subscription));
            consumer.epoch = epoch;
            consumer.target = self.resolve(&assigned);
            // A leader may have assigned a partition twice.
            consumer.target.retain(|partition| !group.held.contains(partition));
            consumer.assigned = consumer.target.iter().map(|partition| (*partition, epoch)).collect();
            group.insert(id, consumer);
            claims.push((id, subscription.owned));
        }
        // During a rebalance, a cooperative member owns partitions that no assignment names.
        for (id, owned) in claims {
            let Some(member) = group.members.get_mut(id) else { continue };
            let claimed = self.resolve(&owned).into_iter().filter(|partition| group.held.insert(*partition));
            member.revoking = claimed.map(|partition| (partition, epoch)).collect();
        }
        group.target_count = group.held.len();
        if group.held.len() > self.settings.consumer_partitions_max as usize {
            return Err((ErrorCode::GroupMaxSizeReached, "The classic group has too many partitions to convert."));
        }
        Ok(Turn { paid_bytes: self.live.bytes(), cx: self, group, changed: BTreeSet::new() })
    }

    /// The classic form of an empty consumer group. [`GroupContext::adopt_classic_group`] makes the change durable.
    pub fn empty_classic_group(&self, generation: i32) -> GroupValue {
        GroupValue {
            generation,
            since_ms: i64::try_from(self.now.wall_ms).unwrap_or(i64::MAX),
            protocol_type: Text::from(CONSUMER),
            protocol_name: None,
            leader: None,
            members: Vec::new(),
        }
    }

    /// Replaces the consumer group's head with this key-value pair.
    pub fn adopt_classic_group(&mut self, stored: &GroupValue) {
        let value = Some(crate::coordinator::pairs::encode(stored));
        self.out.pairs.push(KvPair { key: Key::Group(self.name.clone()).encode(), value });
        self.out.pairs.push(KvPair { key: Key::Kind(self.name.clone()).encode(), value: None });
    }
}

impl Turn<'_, '_> {
    /// Carries out the conversion that [`GroupContext::as_consumer_group`] has prepared.
    pub fn end_classic_group(&mut self) {
        if self.cx.head.is_none() {
            self.cx.dissolve();
            self.cx.out.pairs.push(KvPair { key: Key::Group(self.cx.name.clone()).encode(), value: None });
        }
        for id in self.ids() {
            self.renew_session(&id);
            self.watch_revocation(&id);
            self.changed.insert(id);
        }
    }

    /// Turns a group of classic members into a classic group, which rebalances at once to elect a leader.
    pub fn become_classic(&mut self) {
        let first = self.group.members.values().find_map(Consumer::classic);
        let protocol = first.and_then(|classic| self.common_protocol(classic, None)).map(|of| of.name.clone());
        // No member has this generation, so each member joins again even if the broker restarts now.
        self.group.raise_epoch();
        let mut stored = GroupValue { protocol_name: protocol, ..self.cx.empty_classic_group(self.group.epoch) };
        for id in self.ids() {
            let Some(member) = self.take_out(&id) else { continue };
            let Some(classic) = member.classic() else { continue };
            let chosen = classic.protocols.iter().find(|of| Some(&of.name) == stored.protocol_name.as_ref());
            stored.members.push(MemberValue {
                member_id: id,
                group_instance_id: member.profile.instance_id.clone(),
                client_id: member.profile.client_id.clone(),
                client_host: member.profile.client_host.clone(),
                session_timeout_ms: classic.session_timeout_ms,
                rebalance_timeout_ms: member.profile.rebalance_timeout_ms,
                metadata: chosen.map(|protocol| protocol.metadata.clone()).unwrap_or_default(),
                assignment: self.cx.classic_assignment(&member, None),
            });
        }
        stored.leader = stored.members.first().map(|member| member.member_id.clone());
        self.cx.adopt_classic_group(&stored);
        *self.cx.live = ActiveGroup::restore(stored);
        self.cx.live.has_mixed_generations = true;
        self.cx.live.ids().iter().for_each(|id| self.cx.renew_session(id));
        self.cx.prepare();
    }
}

fn profile_of(member: &Member, subscription: &Subscription) -> Profile {
    let ms = |ms: u32| i32::try_from(ms).unwrap_or(i32::MAX);
    let protocols = member.protocols.iter().cloned().map(|(name, metadata)| ClassicProtocol { name, metadata });
    let classic = Classic { session_timeout_ms: ms(member.session_timeout_ms), protocols: protocols.collect() };
    Profile {
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        rebalance_timeout_ms: ms(member.rebalance_timeout_ms),
        ..classic_profile(subscription, classic)
    }
}
