// SPDX-License-Identifier: Apache-2.0
//! Adds up the use of each quota of declared bytes over all shards.
//!
//! Owns: the reports between shards. Must not know: the size of each object, or what a full quota refuses.
//!
//! After each retention pass, a shard tells its siblings its own sums. Each report replaces the previous report.
//! Invariant: a node without such a quota sends nothing.

use crate::api::effect::{Effect, ShardMessage};
use crate::auth::quotas::{Measure, Party};
use crate::journal::Journal;
use model::{NamespaceId, ShardId};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A report holds only this many sums, the largest ones. A sum that is left out counts only on its own shard.
const SUMS_MAX: usize = 1_024;

impl Journal {
    /// The bytes that the other shards have last reported for one owner, or without an owner for the namespace.
    pub(super) fn declared_bytes_elsewhere(&self, namespace: NamespaceId, owner: Option<&Arc<str>>) -> u64 {
        self.declared_elsewhere.values().filter_map(|sums| sums.get(&(namespace, owner.cloned()))).sum()
    }

    pub(crate) fn track_declared_elsewhere(&mut self, shard: ShardId, sums: &[(NamespaceId, Option<Arc<str>>, u64)]) {
        let sums = sums.iter().map(|(namespace, owner, bytes)| ((*namespace, owner.clone()), *bytes));
        self.declared_elsewhere.insert(shard, sums.collect());
    }

    pub(in crate::journal) fn report_declared_sums(&mut self, siblings: &[ShardId]) {
        let access = &self.state.published_access;
        let has_quota = || access.quotas.all().any(|(_, amounts)| amounts.contains_key(&Measure::DeclaredBytes));
        if self.config.shard_count == 1 || !has_quota() {
            return self.declared_elsewhere.clear();
        }
        let is_limited = |namespace, owner: &Option<Arc<str>>| {
            let (party, name) = match owner {
                Some(user) => (Party::User, Some(user)),
                None => (Party::Namespace, access.namespace_name(namespace)),
            };
            name.is_some_and(|name| access.quotas.limit(party, name, Measure::DeclaredBytes).is_some())
        };
        let mut totals = BTreeMap::new();
        for ((namespace, owner), footprint) in self.all_tallies().flat_map(|tally| tally.sums()) {
            if is_limited(*namespace, owner) {
                *totals.entry((*namespace, owner.clone())).or_insert(0) += footprint.bytes;
            }
        }
        let mut sums: Vec<_> =
            totals.into_iter().map(|((namespace, owner), bytes)| (namespace, owner, bytes)).collect();
        sums.sort_by_key(|(.., bytes)| Reverse(*bytes));
        sums.truncate(SUMS_MAX);
        for &shard in siblings {
            self.effects.push_back(Effect::Send { shard, message: ShardMessage::Declared { sums: sums.clone() } });
        }
    }
}
