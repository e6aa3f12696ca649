// SPDX-License-Identifier: Apache-2.0
//! The groups of a namespace whose primary is another site.
//!
//! Invariant: between two calls such a group has no volatile half, so its members never time out and its offsets never
//! expire. A promotion wakes the group from its key-value pairs, and the members continue without a rebalance.

use super::Groups;
use super::pairs::Key;
use super::rebalance::{GroupContext, answer, refused_join, refused_sync};
use super::stored::Group;
use crate::wire::ErrorCode;
use kernel::api::coordinator::Decision;
use model::{NamespaceId, Now};

/// Tells the members that wait in a rebalance to look for their coordinator.
pub(super) fn turn_away(group: &Group, out: &mut Decision) {
    let code = ErrorCode::NotCoordinator;
    for (id, member) in group.live.iter().flat_map(|live| live.members()) {
        member.join.into_iter().for_each(|to| answer(out, to, &refused_join(id.clone(), code)));
        member.sync.into_iter().for_each(|to| answer(out, to, &refused_sync(code)));
    }
}

impl Groups {
    pub(super) fn is_suspended(&self, number: u64) -> bool {
        !self.suspended.is_empty()
            && self.stored.get(number).is_some_and(|group| self.suspended.contains(&group.name.namespace))
    }

    pub(super) fn change_rest(&mut self, namespace: NamespaceId, is_suspended: bool) -> Decision {
        let groups = self.stored.from(0).filter(|(_, group)| group.name.namespace == namespace);
        let numbers = groups.map(|(number, _)| number).collect::<Vec<_>>();
        let mut out = Decision::default();
        if is_suspended {
            self.suspended.insert(namespace);
            numbers.into_iter().for_each(|number| self.put_to_sleep(number, &mut out));
        } else {
            self.suspended.remove(&namespace);
            self.asleep.extend(numbers);
        }
        out
    }

    /// Builds the volatile half for one request, such as an operator's description.
    pub(super) fn visit_suspended(
        &mut self,
        now: Now,
        number: u64,
        out: &mut Decision,
        act: impl FnOnce(&mut GroupContext<'_>),
    ) {
        self.wake(now, number);
        self.wake_consumers(now, number);
        self.turn(now, number, out, act);
        self.put_to_sleep(number, out);
    }

    /// The group's timers stay queued, and do nothing when they are due.
    fn put_to_sleep(&mut self, number: u64, out: &mut Decision) {
        let Some(group) = self.stored.get_mut(number) else { return };
        turn_away(group, out);
        (group.live, group.consumers) = (None, None);
        for member in group.share_members.by_id.values_mut() {
            (member.is_awake, member.session) = Default::default();
        }
        if std::mem::take(&mut group.charged_live_bytes) > 0 {
            out.volatile_bytes.insert(Key::Group(group.name.clone()).encode(), 0);
        }
        self.stored.settle(number);
    }
}
