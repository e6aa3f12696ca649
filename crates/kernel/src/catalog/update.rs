// SPDX-License-Identifier: Apache-2.0
//! The difference between two versions of a cell's catalog, from which another node keeps a replica.
//!
//! Owns: computing and applying the difference. Must not know: how updates travel, or their order.
//! Invariant: an update that changes no fact keeps the replica's access tables, so that sessions renew nothing.

use super::{Catalog, Topic};
use crate::api::coordinator::Note;
use crate::auth::entries::{Fact, FactKey};
use crate::auth::{Access, OriginalOf};
use borsh::{BorshDeserialize, BorshSerialize};
use model::{ShardEpoch, ShardId, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The changed topics and access facts of one cell. The facts include credentials, so never log an update.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Update {
    /// The update lists the whole catalog, so the replica drops everything else.
    pub is_snapshot: bool,
    pub shard_epochs: Arc<[ShardEpoch]>,
    pub topics: Vec<Arc<Topic>>,
    pub deleted: Vec<TopicId>,
    /// In the layouts of `auth/entries.rs` and `mirror/table.rs`, whose keys differ in their first byte.
    pub facts: Vec<Note>,
}

impl Catalog {
    /// Creates the empty replica of a cell's catalog.
    pub fn replica(shard: ShardId, originals: Arc<[OriginalOf]>) -> Catalog {
        let mut replica = Catalog::of_cell(shard);
        Arc::make_mut(&mut replica.access).originals = originals;
        replica
    }

    /// Returns the update that turns any replica into this part.
    pub fn snapshot(&self) -> Update {
        Update { is_snapshot: true, ..self.update_since(&Catalog::default()) }
    }

    /// Returns the update that turns a replica of `before` into this part. The cost follows the number of changes.
    pub fn update_since(&self, before: &Catalog) -> Update {
        let every_id = || self.all().chain(before.all()).map(|topic| topic.id).collect();
        let mut ids = BTreeSet::from_iter(self.trail.difference(&before.trail).unwrap_or_else(every_id));
        ids.retain(|id| self.get(*id) != before.get(*id));
        Update {
            is_snapshot: false,
            shard_epochs: self.shard_epochs.clone(),
            topics: ids.iter().filter_map(|id| self.get(*id).cloned()).collect(),
            deleted: ids.into_iter().filter(|id| self.get(*id).is_none()).collect(),
            facts: changed_facts(&self.access, &before.access)
                .into_iter()
                .chain(self.sites.since(&before.sites))
                .collect(),
        }
    }

    /// Applies an update to a replica.
    pub fn apply(&mut self, update: &Update) {
        let mut deleted = update.deleted.clone();
        let mut facts: BTreeMap<FactKey, Option<Fact>> = BTreeMap::new();
        if update.is_snapshot {
            deleted.extend(self.all().map(|topic| topic.id));
            facts.extend(self.access.keys().map(|key| (key, None)));
            self.sites = Default::default();
        }
        // Deletions come first, because a new topic may take a deleted topic's name.
        // A mirror also changes the name of a topic, when it sets the topic aside.
        let is_renamed = |new: &&Arc<Topic>| self.get(new.id).is_some_and(|old| old.name != new.name);
        deleted.extend(update.topics.iter().filter(is_renamed).map(|topic| topic.id));
        deleted.into_iter().for_each(|id| drop(self.remove(id)));
        update.topics.iter().for_each(|topic| self.insert(topic.clone()));
        self.set_shard_epochs(update.shard_epochs.clone());
        update.facts.iter().for_each(|note| self.sites.fold(note));
        facts.extend(update.facts.iter().filter_map(read_fact));
        for (key, fact) in facts {
            if self.access.fact(&key) != fact {
                Arc::make_mut(&mut self.access).apply(key, fact);
            }
        }
    }
}

fn changed_facts(access: &Access, before: &Access) -> Vec<Note> {
    let every_key = || access.keys().chain(before.keys()).collect();
    let keys = BTreeSet::from_iter(access.trail.difference(&before.trail).unwrap_or_else(every_key));
    let changed = keys.iter().map(|key| (key, access.fact(key))).filter(|(key, fact)| *fact != before.fact(key));
    changed.map(|(key, fact)| Note { key: key.encode(), value: fact.as_ref().map(Fact::encode) }).collect()
}

/// Reads a note as the registry does during a replay.
fn read_fact(note: &Note) -> Option<(FactKey, Option<Fact>)> {
    let key = FactKey::decode(&note.key)?;
    let fact = note.value.as_ref().and_then(|value| Fact::decode(&key, value));
    Some((key, fact))
}
