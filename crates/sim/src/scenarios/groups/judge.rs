// SPDX-License-Identifier: Apache-2.0
//! Checks partition ownership and fencing in consumer groups.
//!
//! Owns: the client-visible rules for generations, members and assignments.
//! Must not know: request encoding, offsets (`checker`).
//!
//! - All assignments of a generation come from one leader and reach their intended members, so each partition has one
//!   owner.
//! - Only a member that joined a generation receives an assignment in it.
//! - The generation never decreases while the group exists. A generation reported by a sync survives a restart; a
//!   generation reported only by a join may not.
//! - Requests from an older generation are rejected once any member knows a newer generation. Departed and replaced
//!   members are rejected too.
//!
//! The broker may drop a group without members and offsets, which then restarts at any generation. Clients cannot be
//! sure about members, but they can about offsets. A group is *anchored* from an acknowledged commit until a client
//! tries to delete that offset. Generations are compared only for anchored groups.

use std::collections::{BTreeMap, BTreeSet};

pub type Checked = Result<(), String>;

/// The identity and generation that a member presents.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Credentials {
    pub group: u32,
    pub generation: i32,
    pub member_id: String,
    pub instance: Option<String>,
}

/// The facts known when a request was sent.
#[derive(Clone, Copy, Debug)]
pub struct PriorKnowledge {
    epoch: Option<u64>,
    generation: i32,
    /// The member was already fenced.
    gone: bool,
}

/// An assignment as a member received it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub generation: i32,
    /// The leader's sync operation that produced the assignment.
    pub op: u64,
    /// The intended instance or member.
    pub whose: String,
    pub partitions: Vec<(u32, i32)>,
}

#[derive(Default)]
struct Group {
    /// Partitions with a commit that no client has tried to delete.
    anchors: BTreeSet<u64>,
    /// Increments each time the group becomes anchored.
    epoch: u64,
    /// The highest generation reported since the last restart. `stable` is the highest durable generation.
    told: i32,
    stable: i32,
    /// The members that joined each generation.
    joined: BTreeSet<(i32, String)>,
    /// Each generation's assignments.
    owners: BTreeMap<i32, Owners>,
    /// Departed or replaced members, with their generation and whether the removal is durable.
    gone: BTreeMap<String, (i32, bool)>,
    /// The instance that a member id belonged to.
    instances: BTreeMap<String, String>,
}

/// The observed assignments of one generation.
#[derive(Clone, Default)]
struct Owners {
    epoch: u64,
    /// The sync operation that produced the assignments.
    op: u64,
    by_partition: BTreeMap<(u32, i32), String>,
}

/// The observed state of all groups.
#[derive(Default)]
pub struct Judge {
    groups: BTreeMap<u32, Group>,
}

impl Group {
    /// The generation that had begun before a request, unless a change of owner has since undone that generation.
    fn floor(&self, before: PriorKnowledge) -> i32 {
        before.generation.min(self.told)
    }
}

impl Judge {
    fn group(&mut self, group: u32) -> &mut Group {
        self.groups.entry(group).or_default()
    }

    /// Captures the current facts, for checking a later response.
    pub fn before(&self, who: &Credentials) -> PriorKnowledge {
        let Some(group) = self.groups.get(&who.group) else {
            return PriorKnowledge { epoch: None, generation: 0, gone: false };
        };
        let epoch = (!group.anchors.is_empty()).then_some(group.epoch);
        PriorKnowledge { epoch, generation: group.told, gone: group.gone.contains_key(&who.member_id) }
    }

    /// Returns the anchor epoch if the group must exist.
    pub fn anchored(&self, group: u32) -> Option<u64> {
        self.groups.get(&group).filter(|group| !group.anchors.is_empty()).map(|group| group.epoch)
    }

    /// Whether another, possibly live member id has the same instance.
    pub fn held(&self, who: &Credentials) -> bool {
        self.groups.get(&who.group).is_some_and(|group| {
            group.instances.iter().any(|(id, instance)| {
                Some(instance) == who.instance.as_ref() && *id != who.member_id && !group.gone.contains_key(id)
            })
        })
    }

    /// Records a successful join.
    ///
    /// # Errors
    /// The generation decreased.
    pub fn joined(&mut self, who: &Credentials, before: PriorKnowledge) -> Checked {
        let group = self.group(who.group);
        let anchored = !group.anchors.is_empty();
        if anchored && before.epoch == Some(group.epoch) && who.generation < group.floor(before) {
            return Err(format!(
                "a generation never goes back: group {} was at {}, {} joined {}",
                who.group, before.generation, who.member_id, who.generation
            ));
        }
        group.told = if anchored { group.told.max(who.generation) } else { who.generation };
        group.joined.insert((who.generation, who.member_id.clone()));
        group.gone.remove(&who.member_id);
        if let Some(instance) = &who.instance {
            // The instance's previous member is replaced. In a stable generation, the replacement is durable before the
            // response.
            let stable = group.stable >= who.generation;
            for (id, of) in &group.instances {
                if of == instance && *id != who.member_id && !group.gone.contains_key(id) {
                    group.gone.insert(id.clone(), (who.generation, stable));
                }
            }
            group.instances.insert(who.member_id.clone(), instance.clone());
        }
        Ok(())
    }

    /// Records a successful sync and its assignment, if any.
    ///
    /// # Errors
    /// A partition has or may have two owners.
    pub fn synced(&mut self, who: &Credentials, before: PriorKnowledge, handed: Option<&Assignment>) -> Checked {
        self.accepted(who, before, "a sync")?;
        let group = self.group(who.group);
        if !group.joined.contains(&(who.generation, who.member_id.clone())) {
            return Err(format!("a member got an assignment in a generation that it never joined: {who:?}"));
        }
        let epoch = group.epoch;
        let anchored = !group.anchors.is_empty();
        group.stable = if anchored { group.stable.max(who.generation) } else { who.generation };
        let Some(handed) = handed else { return Ok(()) };
        if handed.generation != who.generation {
            return Err(format!(
                "one owner per partition: {} synced in generation {} but got an assignment for generation {}",
                who.member_id, who.generation, handed.generation
            ));
        }
        // An older leader knows only member ids, and a static member may never have received an earlier id. Such ids
        // start with the instance name.
        let mine = |whose: &str| {
            let of_instance = |instance: &String| {
                whose == instance || whose.strip_prefix(instance).is_some_and(|rest| rest.starts_with('-'))
            };
            whose == who.member_id || who.instance.as_ref().is_some_and(of_instance)
        };
        if !mine(&handed.whose) {
            return Err(format!(
                "one owner per partition: {} got the assignment of {} in generation {} of group {}",
                who.member_id, handed.whose, who.generation, who.group
            ));
        }
        let fresh = Owners { epoch, op: handed.op, by_partition: BTreeMap::new() };
        let owners = group.owners.entry(who.generation).or_insert_with(|| fresh.clone());
        if owners.op != handed.op {
            if anchored && owners.epoch == epoch {
                return Err(format!(
                    "one owner per partition: generation {} of group {} has assignments from syncs {} and {}",
                    who.generation, who.group, owners.op, handed.op
                ));
            }
            *owners = fresh;
        }
        for partition in &handed.partitions {
            if let Some(other) = owners.by_partition.insert(*partition, handed.whose.clone())
                && other != handed.whose
            {
                return Err(format!(
                    "one owner per partition: {partition:?} belongs to {other} and {} in generation {} of group {}",
                    handed.whose, who.generation, who.group
                ));
            }
        }
        Ok(())
    }

    /// Records that the broker accepted a member's request.
    ///
    /// # Errors
    /// The member should have been fenced.
    pub fn accepted(&mut self, who: &Credentials, before: PriorKnowledge, what: &str) -> Checked {
        let group = self.group(who.group);
        if before.gone && group.gone.contains_key(&who.member_id) {
            return Err(format!(
                "fencing failed: {what} of {} in generation {} of group {} was accepted after it left or was replaced",
                who.member_id, who.generation, who.group
            ));
        }
        if before.epoch == Some(group.epoch) && !group.anchors.is_empty() && who.generation < group.floor(before) {
            return Err(format!(
                "fencing failed: {what} of {} in generation {} of group {} was accepted, generation {} had begun",
                who.member_id, who.generation, who.group, before.generation
            ));
        }
        Ok(())
    }

    /// Records an acknowledged leave.
    pub fn left(&mut self, who: &Credentials) {
        self.group(who.group).gone.insert(who.member_id.clone(), (who.generation, false));
    }

    /// Records an acknowledged commit that overlapped no offset deletion. Generation -1 means a non-member.
    pub fn committed(&mut self, group: u32, partition: u64, generation: i32) {
        let group = self.group(group);
        if group.anchors.is_empty() {
            group.epoch += 1;
            (group.told, group.stable) = (generation.max(0), generation.max(0));
        }
        group.anchors.insert(partition);
    }

    /// Records an attempt to delete offsets.
    pub fn forgetting(&mut self, group: Option<u32>, partition: u64, count: u64) {
        let until = partition.saturating_add(count);
        for (number, state) in &mut self.groups {
            if group.is_none_or(|group| group == *number) {
                state.anchors.retain(|anchor| !(partition..until).contains(anchor));
            }
        }
    }

    /// Rolls back the facts that were not durable at a crash.
    pub fn restarted(&mut self) {
        for group in self.groups.values_mut() {
            group.told = group.stable;
            let stable = group.stable;
            group.gone.retain(|_, (generation, on_media)| *on_media || *generation < stable);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn who(generation: i32, member_id: &str) -> Credentials {
        Credentials { group: 1, generation, member_id: member_id.into(), instance: None }
    }

    fn handed(generation: i32, op: u64, whose: &str, partition: i32) -> Assignment {
        Assignment { generation, op, whose: whose.into(), partitions: vec![(0, partition)] }
    }

    /// Two members in generation 3, with one commit.
    fn two() -> Judge {
        let mut judge = Judge::default();
        for member in ["a", "b"] {
            let before = judge.before(&who(3, member));
            judge.joined(&who(3, member), before).expect("joined");
        }
        for (member, partition) in [("a", 0), ("b", 1)] {
            let before = judge.before(&who(3, member));
            judge.synced(&who(3, member), before, Some(&handed(3, 7, member, partition))).expect("synced");
        }
        judge.committed(1, 0, 3);
        judge
    }

    #[test]
    fn a_misdelivered_assignment_is_detected() {
        let mut judge = two();
        let before = judge.before(&who(3, "a"));
        let wrong = judge.synced(&who(3, "a"), before, Some(&handed(3, 7, "b", 1))).expect_err("b owns the partition");
        assert!(wrong.starts_with("one owner"), "{wrong}");
        let before = judge.before(&who(3, "c"));
        assert!(judge.synced(&who(3, "c"), before, Some(&handed(3, 7, "c", 2))).is_err(), "c never joined");
    }

    #[test]
    fn a_generation_has_one_leader_s_assignments() {
        let mut judge = two();
        let before = judge.before(&who(4, "a"));
        judge.joined(&who(4, "a"), before).expect("joined");
        judge.joined(&who(4, "b"), before).expect("joined");
        judge.synced(&who(4, "a"), before, Some(&handed(4, 8, "a", 0))).expect("synced");
        assert!(judge.synced(&who(4, "b"), before, Some(&handed(4, 9, "b", 1))).is_err());
    }

    #[test]
    fn generations_never_decrease_and_old_generations_are_fenced() {
        let mut judge = two();
        let old = who(3, "a");
        let before = judge.before(&old);
        judge.joined(&who(4, "b"), before).expect("joined");
        let before = judge.before(&old);
        assert!(judge.accepted(&old, before, "a commit").is_err());
        assert!(judge.joined(&who(3, "c"), before).is_err());
        judge.restarted();
        let before = judge.before(&old);
        judge.accepted(&old, before, "a commit").expect("generation 4 was not durable");
        assert!(judge.joined(&who(2, "c"), before).is_err(), "generation 3 was");
    }

    #[test]
    fn departed_and_replaced_members_are_fenced() {
        let mut judge = two();
        judge.left(&who(3, "a"));
        let before = judge.before(&who(3, "a"));
        assert!(judge.accepted(&who(3, "a"), before, "a commit").is_err());

        let one = Credentials { instance: Some("i".into()), ..who(3, "i-1") };
        let two = Credentials { member_id: "i-2".into(), ..one.clone() };
        let before = judge.before(&one);
        judge.joined(&one, before).expect("joined");
        judge.accepted(&one, before, "a commit").expect("the member still holds the instance");
        judge.joined(&two, before).expect("joined");
        let before = judge.before(&one);
        assert!(judge.accepted(&one, before, "a commit").is_err());
        judge.restarted();
        let before = judge.before(&one);
        assert!(judge.accepted(&one, before, "a commit").is_err(), "the replacement was durable");
    }

    #[test]
    fn a_group_without_anchor_may_begin_again() {
        let mut judge = two();
        judge.forgetting(None, 0, 1000);
        let before = judge.before(&who(1, "c"));
        judge.joined(&who(1, "c"), before).expect("the group may have been recreated");
        judge.committed(1, 0, 1);
        let before = judge.before(&who(1, "c"));
        judge.accepted(&who(1, "c"), before, "a commit").expect("its own generation");
    }
}
