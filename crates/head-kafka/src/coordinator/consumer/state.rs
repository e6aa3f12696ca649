// SPDX-License-Identifier: Apache-2.0
//! The in-memory state of a consumer group with members.
//!
//! Owns: the members, the indexes over them, and their memory.
//! Must not know: requests, timers, or when a partition moves.

use super::patterns::Matches;
use super::values::{Classic, ConsumerValue, Held, Profile, read_held, write_held};
use crate::coordinator::assignors::{Assignor, Partitions};
use crate::coordinator::pairs::{self, GroupName};
use crate::coordinator::timers::Alarm;
use crate::wire::Text;
use bytes::Bytes;
use kernel::catalog::Edition;
use model::TopicId;
use std::collections::BTreeMap;

/// The member epochs with a meaning of their own.
pub const JOINS: i32 = 0;
pub const LEAVES: i32 = -1;
pub const SUSPENDS: i32 = -2;

/// The fixed memory of a member, and of each of its topics and protocols.
const MEMBER_BYTES: usize = 768;
const ITEM_BYTES: usize = 64;
/// A partition has an entry in a target, in a member and in `held`: 64 bytes, in trees that are half full or more.
/// The factor of two comes with the charge for copies.
pub const PARTITION_BYTES: usize = 64;

#[derive(Debug)]
pub struct Consumer {
    /// Changes only while the member is outside its group, which indexes the profile.
    pub profile: Profile,
    /// The member's memory without its partitions. Covers the key of the member's key-value pair too.
    pub bytes: usize,
    pub epoch: i32,
    /// The epoch of a client that has missed the last answer.
    pub previous_epoch: i32,
    /// The last epoch in which the client has reported all its assigned partitions. 0 after a restart.
    pub reported_epoch: i32,
    /// A static member has left, and keeps its partitions for its successor until its session expires.
    pub is_suspended: bool,
    pub assigned: Held,
    /// Partitions that the member must give up, and still holds.
    pub revoking: Held,
    pub target: Partitions,
    pub session: Alarm,
    /// The deadline of the revocation, or of a classic member's next join.
    pub rebalance: Alarm,
}

impl Consumer {
    /// A member without an epoch and without partitions.
    pub fn new(group: &GroupName, id: &Text, profile: &Profile) -> Consumer {
        let encoded = pairs::encode(profile);
        let item_count = profile.topics.len() + profile.classic.0.as_ref().map_or(0, |of| of.protocols.len());
        let key_bytes = group.group.as_str().len() + id.as_str().len();
        Consumer {
            bytes: MEMBER_BYTES + key_bytes + encoded.len() + item_count * ITEM_BYTES,
            // The decoded copy shares one small buffer, and pins no request or pair.
            profile: pairs::decode(encoded).unwrap_or_else(|_| profile.clone()),
            epoch: 0,
            previous_epoch: 0,
            reported_epoch: 0,
            is_suspended: false,
            assigned: Held::new(),
            revoking: Held::new(),
            target: Partitions::new(),
            session: Alarm::default(),
            rebalance: Alarm::default(),
        }
    }

    pub fn stored_value(&self) -> Bytes {
        pairs::encode(&ConsumerValue {
            epoch: self.epoch,
            previous_epoch: self.previous_epoch,
            is_suspended: self.is_suspended,
            profile: self.profile.clone(),
            assigned: write_held(&self.assigned),
            revoking: write_held(&self.revoking),
        })
    }

    pub fn classic(&self) -> Option<&Classic> {
        self.profile.classic.0.as_ref()
    }

    /// The key of the member's pattern in [`ConsumerGroup::patterns`].
    pub fn pattern(&self) -> Option<(Text, Text)> {
        let Profile { pattern, user, .. } = &self.profile;
        (!pattern.is_empty()).then(|| (pattern.clone(), user.clone()))
    }

    /// True if the assignor cannot tell the two members apart.
    pub fn subscribes_like(&self, other: &Consumer) -> bool {
        let own = &self.profile;
        let others = &other.profile;
        own.topics == others.topics && own.assignor == others.assignor && self.pattern() == other.pattern()
    }

    /// The member epoch from which the member has held a partition.
    pub fn held_since(&self, partition: &(TopicId, i32)) -> Option<i32> {
        self.assigned.get(partition).or_else(|| self.revoking.get(partition)).copied()
    }

    pub fn has_target(&self) -> bool {
        self.revoking.is_empty() && self.assigned.keys().eq(&self.target)
    }
}

/// The volatile half of a consumer group, rebuilt from the members' key-value pairs after a restart.
#[derive(Debug, Default)]
pub struct ConsumerGroup {
    pub epoch: i32,
    /// The group epoch that the members' targets belong to.
    pub assignment_epoch: i32,
    /// The assignor must run.
    pub is_stale: bool,
    /// The assignor does not run before this time.
    pub assign_from_us: u64,
    /// The last assignment has left partitions out, and runs again at this time.
    pub retry_us: Option<u64>,
    /// The subscribed topics with their partition counts, as of `edition`.
    pub topics: BTreeMap<TopicId, i32>,
    pub edition: Edition,
    /// Only `insert` and `remove` add or remove an entry.
    pub members: BTreeMap<Text, Consumer>,
    by_instance: BTreeMap<Text, Text>,
    /// The number of subscribers of each topic name.
    names: BTreeMap<Text, usize>,
    /// The topics of each pattern and user.
    pub patterns: BTreeMap<(Text, Text), Matches>,
    /// All assigned and revoking partitions.
    pub held: Partitions,
    /// The size of the last assignment. A leaving member's share stays paid for, for the other members.
    pub target_count: usize,
    classic_count: usize,
    member_bytes: usize,
}

impl ConsumerGroup {
    pub fn new(epoch: i32) -> ConsumerGroup {
        ConsumerGroup { epoch, assignment_epoch: epoch, is_stale: true, ..ConsumerGroup::default() }
    }

    /// Restores the members. The caller starts their timers.
    pub fn restore(name: &GroupName, epoch: i32, member_pairs: &BTreeMap<Text, Bytes>) -> ConsumerGroup {
        let mut group = ConsumerGroup::new(epoch);
        for (id, value) in member_pairs {
            // `stored.rs` keeps only readable key-value pairs here.
            let Ok(pair) = pairs::decode::<ConsumerValue>(value.clone()) else { continue };
            let assigned = read_held(pair.assigned);
            let member = Consumer {
                epoch: pair.epoch,
                previous_epoch: pair.previous_epoch,
                is_suspended: pair.is_suspended,
                target: assigned.keys().copied().collect(),
                assigned,
                revoking: read_held(pair.revoking),
                ..Consumer::new(name, id, &pair.profile)
            };
            group.insert(id, member);
        }
        group.target_count = group.held.len();
        for member in group.members.values() {
            // Until a member's heartbeat brings the user's rights, a pattern stands for the topics that it had.
            if let Some(matches) = member.pattern().and_then(|pattern| group.patterns.get_mut(&pattern)) {
                let held = member.assigned.keys().chain(member.revoking.keys());
                matches.visible.extend(held.map(|(topic, _)| *topic));
            }
        }
        group
    }

    /// Adds a member whose id, instance id and partitions no other member has.
    pub fn insert(&mut self, id: &Text, member: Consumer) {
        let copy = |text: &Text| Text::from(text.as_str());
        let id = copy(id);
        if let Some(instance_id) = &member.profile.instance_id {
            self.by_instance.insert(instance_id.clone(), id.clone());
        }
        for name in &member.profile.topics {
            match self.names.get_mut(name) {
                Some(count) => *count += 1,
                None => self.names.extend([(copy(name), 1)]),
            }
        }
        if let Some((pattern, user)) = member.pattern() {
            self.patterns.entry((copy(&pattern), copy(&user))).or_default().member_count += 1;
        }
        self.held.extend(member.assigned.keys().chain(member.revoking.keys()));
        self.classic_count += usize::from(member.classic().is_some());
        self.member_bytes += member.bytes;
        self.members.insert(id, member);
    }

    /// Removes a member and frees its partitions. An unused pattern stays until the turn ends, for a successor.
    pub fn remove(&mut self, id: &Text) -> Option<Consumer> {
        let member = self.members.remove(id)?;
        if let Some(instance_id) = &member.profile.instance_id {
            self.by_instance.remove(instance_id);
        }
        for name in &member.profile.topics {
            match self.names.get_mut(name) {
                Some(count) if *count > 1 => *count -= 1,
                _ => {
                    self.names.remove(name);
                }
            }
        }
        if let Some(matches) = member.pattern().and_then(|pattern| self.patterns.get_mut(&pattern)) {
            matches.member_count -= 1;
        }
        for partition in member.assigned.keys().chain(member.revoking.keys()) {
            self.held.remove(partition);
        }
        self.classic_count -= usize::from(member.classic().is_some());
        self.member_bytes -= member.bytes;
        Some(member)
    }

    pub fn connection_of(&self, instance_id: &Text) -> Option<&Text> {
        self.by_instance.get(instance_id)
    }

    pub fn names(&self) -> impl Iterator<Item = &Text> {
        self.names.keys()
    }

    /// True if a member subscribes to the topic, or may turn out to.
    pub fn is_subscribed(&self, id: TopicId, name: &Text) -> bool {
        self.names.contains_key(name) || self.patterns.values().any(|matches| matches.may_include(id))
    }

    pub fn is_all_classic(&self) -> bool {
        self.classic_count == self.members.len()
    }

    /// Starts a new group epoch. At the largest epoch the group goes on without telling epochs apart.
    pub fn raise_epoch(&mut self) {
        self.epoch = self.epoch.saturating_add(1);
        if !self.is_stale {
            self.assignment_epoch = self.epoch;
        }
    }

    /// Notes a change of the members or their subscriptions.
    pub fn unsettle(&mut self) {
        self.is_stale = true;
        self.raise_epoch();
    }

    /// The assignor that most members ask for. `uniform` wins a tie.
    pub fn assignor(&self) -> Assignor {
        let votes = |assignor: Assignor| {
            let constraints = self.members.values().filter_map(|member| member.profile.assignor.as_ref());
            constraints.filter(|name| name.as_str() == assignor.name()).count()
        };
        if votes(Assignor::Range) > votes(Assignor::Uniform) { Assignor::Range } else { Assignor::Uniform }
    }

    /// The state's name in the protocol.
    pub fn state(&self) -> &'static str {
        // Only a change of its partitions gives a classic or suspended member a new epoch.
        let is_current =
            |member: &Consumer| member.epoch == self.epoch || member.is_suspended || member.classic().is_some();
        if self.is_stale {
            "Assigning"
        } else if self.members.values().all(|member| member.has_target() && is_current(member)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    /// The memory of the members without their partitions.
    pub fn member_bytes(&self) -> usize {
        self.member_bytes
    }

    /// The partitions that the group pays for. A target pays in advance, so reconciling rarely needs more room.
    pub fn partition_count(&self) -> usize {
        self.held.len().max(self.target_count)
    }

    pub fn bytes(&self) -> usize {
        let pattern_bytes: usize = self.patterns.values().map(Matches::bytes).sum();
        self.member_bytes + self.partition_count() * PARTITION_BYTES + pattern_bytes
    }
}

#[cfg(test)]
impl ConsumerGroup {
    /// Checks the indexes and the epochs.
    pub fn check(&self) {
        let members = || self.members.values();
        let held: Vec<_> = members().flat_map(|member| member.assigned.keys().chain(member.revoking.keys())).collect();
        assert_eq!(held.len(), self.held.len(), "each held partition has one holder");
        assert!(held.iter().all(|partition| self.held.contains(partition)));
        let targets: Partitions = members().flat_map(|member| &member.target).copied().collect();
        assert_eq!(targets.len(), members().map(|member| member.target.len()).sum::<usize>(), "targets are disjoint");
        assert_eq!(members().map(|member| member.bytes).sum::<usize>(), self.member_bytes);
        assert_eq!(members().filter(|member| member.profile.instance_id.is_some()).count(), self.by_instance.len());
        assert_eq!(
            members().map(|member| member.profile.topics.len()).sum::<usize>(),
            self.names.values().sum::<usize>()
        );
        assert!(members().all(|member| (1..=self.epoch).contains(&member.epoch)), "{self:?}");
        assert!(!self.is_all_classic(), "a group without a member of KIP-848 is classic");
    }
}
