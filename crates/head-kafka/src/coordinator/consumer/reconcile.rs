// SPDX-License-Identifier: Apache-2.0
//! A member's steps towards its target: revoke, confirm, then acquire.
//!
//! Owns: every change of a member's partitions and epoch. Must not know: the wire, or where the target comes from.
//! Source: KIP-848, "Current Assignment".

use super::state::PARTITION_BYTES;
use super::turn::Turn;
use crate::coordinator::assignors::{Partition, Partitions};
use crate::wire::Text;
use model::planted::{Bug, planted};

impl Turn<'_, '_> {
    /// Takes a member as far as it can go. `owned` is the client's own report, if the request has one.
    ///
    /// A report confirms only revocations that the client has heard of, since the client may still be taking up a
    /// partition that its report lacks. Revoking a partition that the client has never reported therefore starts an
    /// epoch, which the client must name to confirm.
    pub fn reconcile(&mut self, id: &Text, owned: Option<&Partitions>) {
        let has_revoked = owned.is_some_and(|owned| self.confirm(id, owned));
        let Some(member) = self.group.members.get_mut(id) else { return };
        if owned.is_some_and(|owned| member.assigned.keys().all(|partition| owned.contains(partition))) {
            member.reported_epoch = member.epoch;
        }
        let mut unreported = member.assigned.iter().filter(|(_, since)| **since > member.reported_epoch);
        let revokes_unreported = unreported.any(|(partition, _)| !member.target.contains(partition));
        self.revoke(id);
        self.acquire(id, has_revoked || revokes_unreported);
    }

    /// Like [`Turn::reconcile`], for a client that takes up nothing before the answer.
    pub fn reconcile_at_rest(&mut self, id: &Text, owned: &Partitions) {
        self.revoke(id);
        let has_revoked = self.confirm(id, owned);
        self.acquire(id, has_revoked);
    }

    /// Frees the partitions that a suspended member would have to revoke.
    pub fn trim_suspended(&mut self, id: &Text) {
        if self.group.members.get(id).is_some_and(|member| member.is_suspended) {
            self.revoke(id);
            self.confirm(id, &Partitions::new());
        }
    }

    /// Marks the assigned partitions outside the target for revocation.
    fn revoke(&mut self, id: &Text) {
        let Some(member) = self.group.members.get_mut(id) else { return };
        if !member.assigned.keys().all(|partition| member.target.contains(partition)) {
            let assigned = std::mem::take(&mut member.assigned).into_iter();
            let (kept, mut lost) = assigned.partition(|(partition, _)| member.target.contains(partition));
            member.assigned = kept;
            member.revoking.append(&mut lost);
            self.changed.insert(id.clone());
        }
    }

    /// Frees the revoking partitions once the client owns none of them. Returns true if any partition became free.
    fn confirm(&mut self, id: &Text, owned: &Partitions) -> bool {
        let Some(member) = self.group.members.get_mut(id) else { return false };
        if member.revoking.is_empty() || member.revoking.keys().any(|partition| owned.contains(partition)) {
            return false;
        }
        for partition in std::mem::take(&mut member.revoking).keys() {
            self.group.held.remove(partition);
        }
        self.changed.insert(id.clone());
        self.stop_rebalance_timer(id);
        true
    }

    /// The partitions of a member's target that the member can get now.
    pub fn acquirable(&self, id: &Text) -> Vec<Partition> {
        let Some(member) = self.group.members.get(id).filter(|member| member.revoking.is_empty()) else {
            return Vec::new();
        };
        let is_free = |partition: &Partition| match planted(Bug::AssignedBeforeRevoked) {
            true => !member.assigned.contains_key(partition),
            false => !self.group.held.contains(partition),
        };
        if member.has_target() {
            return Vec::new();
        }
        let free: Vec<Partition> = member.target.iter().copied().filter(is_free).collect();
        // Revoking partitions that have left all targets take room too, until their holders confirm.
        let held_count = self.group.held.len() + free.len();
        let fits = held_count <= self.cx.settings.consumer_partitions_max as usize
            && self.may_grow(held_count.saturating_sub(self.group.partition_count()) * PARTITION_BYTES);
        if fits { free } else { Vec::new() }
    }

    /// Assigns the free partitions of the target, and moves the member's epoch.
    fn acquire(&mut self, id: &Text, needs_epoch: bool) {
        let free = self.acquirable(id);
        let Some(member) = self.group.members.get(id) else { return };
        let needs_epoch = needs_epoch || !free.is_empty() || member.epoch == 0;
        // A classic member must join anew for each epoch, so only a change of partitions is worth an epoch.
        let catches_up = member.classic().is_none() && member.revoking.is_empty() && !self.group.is_stale;
        if needs_epoch || (catches_up && member.epoch < self.group.epoch) {
            self.advance(id);
        }
        if let Some(member) = self.group.members.get_mut(id) {
            member.assigned.extend(free.iter().map(|partition| (*partition, member.epoch)));
            self.group.held.extend(free);
        }
        self.watch_revocation(id);
    }

    /// Gives the member an epoch that the member has never had.
    pub fn advance(&mut self, id: &Text) {
        let group = &mut self.group;
        if group.members.get(id).is_some_and(|member| member.epoch >= group.epoch) {
            group.raise_epoch();
        }
        if let Some(member) = group.members.get_mut(id) {
            member.previous_epoch = std::mem::replace(&mut member.epoch, group.epoch);
            self.changed.insert(id.clone());
        }
    }

    /// Frees all partitions of a client that starts afresh, and voids the member's epochs. The target stays.
    pub fn reset(&mut self, id: &Text) {
        let Some(member) = self.group.members.get_mut(id) else { return };
        member.revoking.append(&mut member.assigned);
        let had_epoch = std::mem::take(&mut member.epoch);
        self.confirm(id, &Partitions::new());
        if had_epoch == self.group.epoch {
            self.group.raise_epoch();
        }
    }
}
