// SPDX-License-Identifier: Apache-2.0
//! Keeps the definitions in line with rights, users and topics.
//!
//! Owns: the pauses that nobody has asked for, and the cleanup. Must not know: requests.
//!
//! - A definition pauses while its owner lacks a right. Nothing is stored, so the pause ends by itself.
//! - The deletion of a user pauses that user's definitions durably. A later user of the same name inherits nothing.
//! - The deletion of a topic stops its triggers, which keep their dead letters. The kernel keeps their cursors with the
//!   topic, so they go on if the topic is restored under its name.
//! - The deletion of a topic also stops the definitions that publish only to it, until a topic has that name again.
//! - A trigger's key-value pair grows with its topic, so the owner pays for the new partitions.
//! - A mirror pauses every definition, and leaves the cleanup to the home site.

use super::Events;
use super::store::{Body, Definition, Id, cursors_key};
use crate::definitions::{Cause, PARTITIONS_MAX, Pause};
use crate::watch::system_ctx;
use kernel::api::coordinator::{Decision, KvPair};
use kernel::auth::Access;
use kernel::telemetry::refusal::Requester;
use kernel::{Catalog, Ctx};
use model::{ConnectionId, NamespaceId, Now, TopicId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// One decision changes at most this many triggers, which keeps the decision far below a frame.
const CHANGES_MAX: usize = 32;
/// The connection of inline commands that no request has caused. An inline command's reply goes to the coordinator.
pub(super) const NOBODY: ConnectionId = ConnectionId(0);

/// The work that is due.
#[derive(Default)]
pub(super) struct Maintenance {
    /// The topics whose triggers and cursors may not fit together any longer.
    pub topics: BTreeSet<TopicId>,
    /// The deleted topics that still have triggers.
    pub deleted: BTreeSet<TopicId>,
    /// The definitions of deleted users.
    ownerless: BTreeSet<Id>,
    has_new_rights: bool,
    /// The namespaces whose home is another site.
    suspended: BTreeSet<NamespaceId>,
}

impl Maintenance {
    pub fn is_due(&self) -> bool {
        self.has_new_rights || !self.topics.is_empty() || !self.ownerless.is_empty()
    }

    /// True for a trigger whose topic is deleted. Rights go by names, so a restore under another name does not count.
    pub fn lacks_topic(&self, catalog: &Catalog, id: &Id, definition: &Definition) -> bool {
        let Some((trigger, run)) = definition.trigger() else { return false };
        let found = catalog.by_id(&system_ctx(id.namespace, NOBODY), TopicId(run.topic));
        self.deleted.contains(&TopicId(run.topic)) || found.is_some_and(|found| *found.name != *trigger.topic)
    }

    /// The owner with the rights of today, or the reason why the definition cannot work.
    pub fn authorized_owner(
        &self,
        access: &Access,
        catalog: &Catalog,
        id: &Id,
        definition: &Definition,
    ) -> Result<Ctx, Pause> {
        if self.suspended.contains(&id.namespace) {
            let reason = format!("this site is a mirror, and the {} runs at the home site", id.kind);
            return Err(Pause { cause: Cause::Mirror, reason });
        }
        let user = definition.owner.user.as_deref().unwrap_or_default();
        let lacks = |reason| Pause { cause: Cause::Rights, reason };
        let ctx = definition.owner.ctx(access, id.namespace, NOBODY);
        let ctx = ctx.ok_or_else(|| lacks(format!("the owner {user} has no access to the namespace")))?;
        if let Some(right) = definition.missing_right(&ctx) {
            return Err(lacks(format!("the owner {user} lacks the right to {right}")));
        }
        if let Some((trigger, _)) = definition.trigger().filter(|_| self.lacks_topic(catalog, id, definition)) {
            let reason = format!(
                "the topic {0} was deleted; run `polylog topic restore {0}`, or create the topic and save the trigger",
                trigger.topic
            );
            return Err(Pause { cause: Cause::Topic, reason });
        }
        if let Some(topic) = definition.target_topic().filter(|topic| catalog.by_name(&ctx, topic).is_none()) {
            let reason = format!("the topic {topic} was deleted; run `polylog topic restore {topic}`, or create it");
            return Err(Pause { cause: Cause::Topic, reason });
        }
        if partition_count(catalog, id, definition) > PARTITIONS_MAX {
            let reason = format!("the topic has more than {PARTITIONS_MAX} partitions");
            return Err(Pause { cause: Cause::Topic, reason });
        }
        Ok(ctx)
    }
}

/// 0 for a webhook, and for a topic that the catalog does not show.
fn partition_count(catalog: &Catalog, id: &Id, definition: &Definition) -> usize {
    let topic = definition.topic().and_then(|topic| catalog.by_id(&system_ctx(id.namespace, NOBODY), topic));
    topic.map_or(0, |topic| topic.partitions.len())
}

impl Events {
    pub(super) fn take_access(&mut self, access: &Arc<Access>) {
        let before = std::mem::replace(&mut self.access, access.clone());
        // Tables without any row are those of a node that has not heard from the meta shard yet.
        let is_deleted = |user: &str| !access.is_empty() && access.user(user).is_none() && before.user(user).is_some();
        for (id, entry) in &self.store.entries {
            if entry.definition.owner.user.as_deref().is_some_and(is_deleted)
                && !self.maintenance.suspended.contains(&id.namespace)
            {
                self.maintenance.ownerless.insert(id.clone());
            }
        }
        self.maintenance.has_new_rights = !self.store.entries.is_empty();
    }

    pub(super) fn change_rest(&mut self, namespace: NamespaceId, is_suspended: bool) {
        if is_suspended {
            self.maintenance.suspended.insert(namespace);
            self.maintenance.ownerless.retain(|id| id.namespace != namespace);
        } else {
            self.maintenance.suspended.remove(&namespace);
            self.maintenance.topics.extend(self.store.buses.keys());
        }
        self.maintenance.has_new_rights = !self.store.entries.is_empty();
    }

    pub(super) fn take_catalog(&mut self, catalog: &Catalog) {
        let buses = &self.store.buses;
        if !buses.is_empty() {
            let changed = catalog.changed_since(&self.catalog).unwrap_or_else(|| buses.keys().copied().collect());
            for (topic, bus) in changed.into_iter().filter_map(|topic| buses.get_key_value(&topic)) {
                self.maintenance.topics.insert(*topic);
                self.maintenance.has_new_rights = true;
                for id in &bus.triggers {
                    let broker = system_ctx(id.namespace, NOBODY);
                    if let (Some(gone), None) = (self.catalog.by_id(&broker, *topic), catalog.by_id(&broker, *topic)) {
                        let vhost = self.access.namespace_name(id.namespace).map(|name| &**name);
                        let change = format_args!("stopped: the topic {} was deleted", gone.name);
                        Requester { vhost, ..Requester::default() }.changed(id, change);
                    }
                }
            }
        }
        for (id, entry) in &self.store.entries {
            if let Some(topic) = entry.definition.target_topic() {
                let broker = system_ctx(id.namespace, NOBODY);
                let has_changed =
                    self.catalog.by_name(&broker, topic).is_some() != catalog.by_name(&broker, topic).is_some();
                self.maintenance.has_new_rights |= has_changed;
            }
        }
        self.catalog = catalog.clone();
    }

    /// Precedes every decision, so no copy leaves under rights that the shard knows to be gone.
    pub(super) fn renew_rights(&mut self) {
        if !std::mem::take(&mut self.maintenance.has_new_rights) {
            return;
        }
        for (id, entry) in &mut self.store.entries {
            let authorized_owner =
                self.maintenance.authorized_owner(&self.access, &self.catalog, id, &entry.definition);
            if authorized_owner.is_ok() != entry.authorized_owner.is_ok() {
                self.followers.tell(id);
                self.timers.wake(id);
            }
            entry.authorized_owner = authorized_owner;
        }
    }

    /// Returns one chunk of the due work. `None` means that nothing is left.
    pub(super) fn tend(&mut self, now: Now) -> Option<Decision> {
        while let Some(id) = self.maintenance.ownerless.pop_first() {
            let Some(mut definition) = self.store.entries.get(&id).map(|entry| entry.definition.clone()) else {
                continue;
            };
            let reason = format!("the owner {} was deleted", definition.owner.user.as_deref().unwrap_or_default());
            definition.pause = Some(Pause { cause: Cause::OwnerDeleted, reason });
            if let Body::Webhook(_, secrets) = &mut definition.body {
                secrets.headers_giver = None;
            }
            return Some(Decision { pairs: vec![self.revised(now, &id, definition)], ..Decision::default() });
        }
        // The key-value pairs of a decision mark their topic again, so the work goes on until a pass finds nothing.
        while let Some(topic) = self.maintenance.topics.pop_first() {
            self.track_deletion(topic);
            let decision = self.tend_topic(now, topic);
            if !decision.pairs.is_empty() {
                return Some(decision);
            }
        }
        self.renew_rights();
        None
    }

    fn track_deletion(&mut self, topic: TopicId) {
        let is_deleted = self.store.buses.get(&topic).is_some_and(|bus| !bus.cursors.contains_key(&0));
        let deleted = &mut self.maintenance.deleted;
        self.maintenance.has_new_rights |= if is_deleted { deleted.insert(topic) } else { deleted.remove(&topic) };
    }

    fn tend_topic(&mut self, now: Now, topic: TopicId) -> Decision {
        let mut decision = Decision::default();
        let Some(bus) = self.store.buses.get(&topic) else { return decision };
        let owns = |namespace: &NamespaceId| {
            bus.triggers.iter().any(|id| id.namespace == *namespace)
                || self.catalog.by_id(&system_ctx(*namespace, NOBODY), topic).is_some()
        };
        if self.maintenance.suspended.iter().any(owns) {
            return decision;
        }
        if bus.triggers.is_empty() {
            let deletion = |partition: &u32| KvPair { key: cursors_key(topic, *partition), value: None };
            return Decision { pairs: bus.cursors.keys().map(deletion).collect(), ..decision };
        }
        for id in bus.triggers.clone() {
            if decision.pairs.len() >= CHANGES_MAX {
                break;
            }
            if let Some(definition) = self.grown(&id) {
                decision.pairs.push(self.revised(now, &id, definition));
            }
        }
        decision
    }

    /// The trigger with a start for each new partition. `None` if no key-value pair is needed.
    fn grown(&mut self, id: &Id) -> Option<Definition> {
        let entry = self.store.entries.get_mut(id)?;
        let count = partition_count(&self.catalog, id, &entry.definition);
        if count > PARTITIONS_MAX {
            entry.authorized_owner =
                self.maintenance.authorized_owner(&self.access, &self.catalog, id, &entry.definition);
            self.followers.tell(id);
            return None;
        }
        entry.definition.trigger().filter(|(_, run)| run.starts.len() < count)?;
        let mut definition = entry.definition.clone();
        if let Body::Trigger(_, run) = &mut definition.body {
            run.starts.resize(count, (0, 0));
        }
        Some(definition)
    }
}
