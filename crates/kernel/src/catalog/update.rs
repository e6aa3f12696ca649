// SPDX-License-Identifier: Apache-2.0
//! The difference between two versions of a home shard's catalog, from which another node keeps a replica.
//!
//! Owns: computing and applying the difference. Must not know: how updates travel, or their order.
//! Invariant: an update that changes no entry keeps the replica's access tables, so that sessions renew nothing.

use super::{Catalog, Topic};
use crate::api::coordinator::KvPair;
use crate::auth::entries::{AuthEntry, AuthEntryKey};
use crate::auth::{Access, OriginalOf};
use borsh::{BorshDeserialize, BorshSerialize};
use model::{ShardEpoch, ShardId, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The changed topics and access entries of one home shard. The entries include credentials, so never log an update.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Update {
    /// The update lists the whole catalog, so the replica drops everything else.
    pub is_snapshot: bool,
    pub shard_epochs: Arc<[ShardEpoch]>,
    pub topics: Vec<Arc<Topic>>,
    pub deleted: Vec<TopicId>,
    /// In the layouts of `auth/entries.rs`, `auth/sources.rs` and `mirror/table.rs`. A key's first byte tells which.
    pub entries: Vec<KvPair>,
}

impl Catalog {
    /// Creates the empty replica of a home shard's catalog.
    pub fn replica(shard: ShardId, originals: Arc<[OriginalOf]>) -> Catalog {
        let mut replica = Catalog::of_home_shard(shard);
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
            entries: changed_entries(&self.access, &before.access)
                .into_iter()
                .chain(self.sites.since(&before.sites))
                .chain(self.sources.pairs_since(&before.sources))
                .collect(),
        }
    }

    /// Applies an update to a replica.
    pub fn apply(&mut self, update: &Update) {
        let mut deleted = update.deleted.clone();
        let mut entries: BTreeMap<AuthEntryKey, Option<AuthEntry>> = BTreeMap::new();
        if update.is_snapshot {
            deleted.extend(self.all().map(|topic| topic.id));
            entries.extend(self.access.keys().map(|key| (key, None)));
            self.sites = Default::default();
            self.sources = Default::default();
        }
        // Deletions come first, because a new topic may take a deleted topic's name.
        // A mirror also changes the name of a topic, when it sets the topic aside.
        let is_renamed = |new: &&Arc<Topic>| self.get(new.id).is_some_and(|old| old.name != new.name);
        deleted.extend(update.topics.iter().filter(is_renamed).map(|topic| topic.id));
        deleted.into_iter().for_each(|id| drop(self.remove(id)));
        update.topics.iter().for_each(|topic| self.insert(topic.clone()));
        self.set_shard_epochs(update.shard_epochs.clone());
        update.entries.iter().for_each(|pair| self.sites.fold(pair));
        update.entries.iter().for_each(|pair| self.sources.fold(pair));
        entries.extend(update.entries.iter().filter_map(read_entry));
        for (key, entry) in entries {
            if self.access.entry(&key) != entry {
                Arc::make_mut(&mut self.access).apply(key, entry);
            }
        }
    }
}

fn changed_entries(access: &Access, before: &Access) -> Vec<KvPair> {
    let every_key = || access.keys().chain(before.keys()).collect();
    let keys = BTreeSet::from_iter(access.trail.difference(&before.trail).unwrap_or_else(every_key));
    let changed = keys.iter().map(|key| (key, access.entry(key))).filter(|(key, entry)| *entry != before.entry(key));
    changed.map(|(key, entry)| KvPair { key: key.encode(), value: entry.as_ref().map(AuthEntry::encode) }).collect()
}

/// Reads a key-value pair as the registry does during a replay.
fn read_entry(pair: &KvPair) -> Option<(AuthEntryKey, Option<AuthEntry>)> {
    let key = AuthEntryKey::decode(&pair.key)?;
    let entry = pair.value.as_ref().and_then(|value| AuthEntry::decode(&key, value));
    Some((key, entry))
}
