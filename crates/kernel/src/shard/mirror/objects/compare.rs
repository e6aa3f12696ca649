// SPDX-License-Identifier: Apache-2.0
//! The primary compares a mirror's inventory with its own objects, and marks the differences.
//!
//! Owns: the rule for a queue that continues, starts afresh or leaves orphans. Must not know: rounds.
//!
//! ```text
//! each row of the mirror       the primary lacks the object -> mark its deletion;  else remember the row's digest
//! each object of the primary   its digest is not remembered -> mark the object
//! ```
//! Changes during the comparison set their own marks. Nothing leaves before the walk is over.
//!
//! Bound: the primary remembers one number for each of its own objects.

use super::walk::{Object, Objects};
use crate::api::coordinator::Mirroring;
use crate::format::v1::change::{Change, History, QueueRow};
use crate::mirror::state::Error;
use crate::routing::Destination;
use crate::state::replicated::{DELETED_BYTES_MAX, MARK_BYTES, Marks};
use bytes::Bytes;
use model::PartitionId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The most digests that one comparison remembers. Objects beyond that count as different, and are sent again.
const DIGESTS_MAX: usize = 16_000_000;

#[derive(Debug, Default)]
pub(super) struct Comparison {
    digests: BTreeSet<u64>,
    /// The queues that the mirror's inventory has listed.
    queues: BTreeSet<PartitionId>,
    /// The primary's users that the mirror's inventory has listed.
    users: BTreeSet<Arc<str>>,
    /// The search for users that the mirror has deleted has got this far.
    last_user: Option<Arc<str>>,
    /// The encoded ids of the mirror's definitions that the primary has never had in that state.
    unseen: Vec<Bytes>,
    /// Some deletions were left out because of `DELETED_BYTES_MAX`, so another comparison must follow.
    pub is_partial: bool,
    /// The mirror's inventory has listed a topic or a queue.
    has_topics_or_queues: bool,
}

impl Comparison {
    pub fn take_row(
        &mut self,
        objects: Objects<'_>,
        marks: &mut Marks,
        row: Change,
        bytes: usize,
    ) -> Result<(), Error> {
        if marks.deleted_bytes <= DELETED_BYTES_MAX {
            self.unseen.extend(objects.unseen_definition(&row).map(|id| id.encode().into()));
        }
        self.has_topics_or_queues |= match &row {
            Change::Has { deletion, .. } => matches!(**deletion, Change::TopicGone { .. }),
            row => matches!(row, Change::HasQueue(_)),
        };
        let deletion = match row {
            Change::HasQueue(row) => match objects.queue_named(&row.name) {
                Some(id) => {
                    self.compare_queue(objects, marks, id, &row, false);
                    return Ok(());
                }
                None => {
                    let lineages = objects.state.lineages();
                    let namespace = objects.namespace;
                    let fork = lineages.branch(namespace).fork;
                    let orphans_from = (row.lineage.fork != fork).then(|| lineages.shared_end(namespace, row.lineage));
                    Change::QueueGone { name: row.name, fork, orphans_from }
                }
            },
            Change::HasHoles(row) => {
                if let Some(id) = objects.queue_named(&row.name) {
                    self.compare_queue(objects, marks, id, &row, true);
                }
                return Ok(());
            }
            Change::Has { digest, deletion } if exists(objects, &deletion)? => {
                mark_unseen(objects, marks, digest, &deletion);
                if self.digests.len() < DIGESTS_MAX {
                    self.digests.insert(digest);
                }
                return Ok(());
            }
            Change::Has { digest, deletion } => {
                if marks.deleted_bytes <= DELETED_BYTES_MAX {
                    mark_unseen(objects, marks, digest, &deletion);
                }
                *deletion
            }
            // The link sends users itself, so they need no mark.
            Change::HasUser { name, .. } => {
                if objects.users().is_some_and(|users| users.is_member(&name)) {
                    self.users.insert(name);
                } else {
                    marks.deleted_bytes += bytes;
                }
                return Ok(());
            }
            // `compare_stamps` has handled this row already.
            Change::Stamp { .. } => return Ok(()),
            _ => return Err(Error::Malformed),
        };
        if marks.deleted_bytes > DELETED_BYTES_MAX {
            self.is_partial = true;
        } else {
            marks.deleted_bytes += MARK_BYTES + bytes;
            mark_deletion(objects, marks, deletion);
        }
        Ok(())
    }

    /// After the last row: false if the mirror holds no record that the rounds could turn into an orphan.
    pub fn may_leave_orphans(&self, marks: &Marks) -> bool {
        self.has_topics_or_queues || !marks.unseen.is_empty()
    }

    /// After the last row: the id of the next definition that the mirror must keep as an orphan. The deletion of a user
    /// counts too, because the user's rights would otherwise return in silence.
    pub fn next_unseen(&mut self, objects: Objects<'_>) -> Option<Bytes> {
        while self.unseen.is_empty() {
            let name = objects.users()?.name_after(self.last_user.as_ref())?;
            if !self.users.contains(&name) {
                self.unseen.extend(objects.unseen_user(&name, None).map(|id| id.encode().into()));
            }
            self.last_user = Some(name);
        }
        self.unseen.pop()
    }

    fn compare_queue(
        &mut self,
        objects: Objects<'_>,
        marks: &mut Marks,
        id: PartitionId,
        row: &QueueRow,
        has_holes: bool,
    ) {
        let Some(own) = objects.queue_row(id) else { return };
        self.queues.insert(id);
        marks.unmark_queue(id);
        let is_same_queue = row.lineage.uid == own.lineage.uid;
        let orphans_from = if row.lineage.fork != own.lineage.fork {
            Some(objects.state.lineages().shared_end(objects.namespace, row.lineage))
        } else {
            // On the same fork, the mirror can be ahead if the primary was restored from a backup. It then keeps all
            // its unsettled records as orphans.
            (is_same_queue && row.end > own.end).then_some(0)
        };
        // After a fork, a queue is copied afresh if the mirror has records beyond the shared end. A delay queue always
        // is: its records name their target queues by local ids, which change when those are copied afresh.
        let has_diverged = orphans_from.is_some_and(|from| row.end > from || row.name.is_delay);
        // Also copy afresh if the mirror's queue starts later than ours. As a former primary, it may have freed records
        // that are still unsettled here. After a fork, the same holds for its holes: a former primary has never sent
        // it the records that it had settled, and this site may have missed those settlements.
        let may_lack_records = row.start > own.start || (has_holes && orphans_from.is_some());
        if !is_same_queue || has_diverged || may_lack_records {
            return marks.mark_new_queue(id, orphans_from);
        }
        if row.definition_digest != own.definition_digest {
            marks.queues.insert(id, History::Keeps);
        }
        if row.state_digest != own.state_digest {
            marks.records.insert(id, row.end);
            marks.states.mark(id);
        }
    }

    /// Marks one of the primary's objects, unless the mirror has the object as it is.
    pub fn visit(&self, objects: Objects<'_>, marks: &mut Marks, object: Object<'_>) {
        let is_new = |marks: &Marks, destination| match destination {
            Destination::Queue(id) => matches!(marks.queues.get(&id), Some(History::Replaces { .. })),
            Destination::Topic(id) => {
                objects.state.routes.get(id).is_some_and(|topic| marks.routed_gone.contains(&topic.name))
            }
        };
        let differs =
            || !matches!(objects.row(&object), Some(Change::Has { digest, .. }) if self.digests.contains(&digest));
        match object {
            Object::Queue(id) if !self.queues.contains(&id) => marks.mark_new_queue(id, None),
            Object::Ledger(id, group) if differs() => marks.ledgers.mark((id, group.clone())),
            Object::Topic(topic) if differs() => drop(marks.topics.insert(topic.id)),
            // Delete and recreate the exchange at the mirror, because its kind may differ, or the order of its
            // bindings, which determines the buckets of a hash exchange.
            Object::Routed(topic)
                if differs() || objects.buckets(topic).iter().any(|binding| is_new(marks, binding.destination)) =>
            {
                marks.routed_gone.insert(topic.name.clone());
                marks.routed.insert(topic.name.clone());
            }
            Object::Binding(ref binding)
                if is_new(marks, Destination::Topic(binding.source))
                    || is_new(marks, binding.destination)
                    || differs() =>
            {
                marks.bound.insert(binding.number, binding.clone());
            }
            Object::KvPair(which, key) if differs() => marks.mark_pair(objects.precedes_records(which), which, key),
            _ => {}
        }
    }
}

/// True if the primary has the object that a row names, or has no opinion about the object.
fn exists(objects: Objects<'_>, deletion: &Change) -> Result<bool, Error> {
    Ok(match deletion {
        Change::RoutedGone(name) => objects.routed(name).is_some(),
        Change::TopicGone { id, .. } => objects.topic(*id).is_some(),
        Change::Unbound(named) => objects.binding(named).is_some(),
        Change::Ledger { topic, index, group, .. } => objects
            .log_at(*topic, *index)
            .is_none_or(|partition| partition.ledgers.as_ref().is_some_and(|ledgers| ledgers.contains_key(group))),
        // The mirror chooses the key, and could name another namespace's topic. Treat such a key as existing without
        // looking it up, so that the answer reveals nothing about that namespace.
        Change::KvPair { which, pair, .. } => objects
            .key_in(objects.namespace, *which, &pair.key)
            .filter(|key| objects.owns_pair(*which, key))
            .is_none_or(|key| objects.pair_value(*which, &key).is_some()),
        _ => return Err(Error::Malformed),
    })
}

/// Marks a mirror's key-value pair that holds a message as unseen, so that the mirror can keep it as an orphan. Skips a
/// message that the primary has now, or had at its forced promotion.
fn mark_unseen(objects: Objects<'_>, marks: &mut Marks, digest: u64, deletion: &Change) {
    if let Change::KvPair { which, pair, .. } = deletion
        && let Mirroring::Message(_) = objects.mirroring(*which, &pair.key)
        && let Some(key) = objects.key_in(objects.namespace, *which, &pair.key)
        && !objects.state.lineages().has_had(objects.namespace, digest)
        && objects.pair(*which, &key).is_none_or(|own| own.digest() != digest)
    {
        marks.unseen.insert((*which, key));
    }
}

fn mark_deletion(objects: Objects<'_>, marks: &mut Marks, deletion: Change) {
    match deletion {
        Change::RoutedGone(name) => drop(marks.routed_gone.insert(name)),
        Change::Unbound(named) => marks.unbound.push_back(named),
        Change::Ledger { topic, index, group, .. } => {
            objects.log_at(topic, index).into_iter().for_each(|found| marks.ledgers.mark((found.id, group.clone())));
        }
        Change::KvPair { which, pair, .. } => {
            if let Some(key) = objects.key_in(objects.namespace, which, &pair.key) {
                marks.mark_pair(objects.precedes_records(which), which, &key);
            }
        }
        Change::TopicGone { id, .. } => marks.deletions.push_back(Change::TopicGone { id, fork: objects.fork() }),
        deletion => marks.deletions.push_back(deletion),
    }
}
