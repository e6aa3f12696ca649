// SPDX-License-Identifier: Apache-2.0
//! Keeps the sums of stored bytes (`state/stored.rs`) current, and compares the sums with their quotas.
//!
//! Owns: when to count and when to report. Must not know: which commands add records.
//!
//! A closed frame recounts the partitions that the frame has changed. The retention pass recounts all partitions,
//! because compaction changes their sizes without a frame. A shard reports a sum to its siblings once the sum has moved
//! by a `STEPS`th of the quota, and after each retention pass, which repairs a lost report.
//! Invariant: a node without such a quota counts nothing and sends nothing.

use crate::api::effect::{Effect, ShardMessage};
use crate::api::error::Full;
use crate::auth::quotas::{Measure, Party};
use crate::journal::Journal;
use crate::state::stored::{Stored, Sum};
use model::{NamespaceId, PartitionId, ShardId};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

const STEPS: u64 = 64;

impl Journal {
    /// Checks that a namespace may store more records.
    #[inline]
    pub(crate) fn check_stored(&self, namespace: NamespaceId) -> Result<(), Full> {
        match self.stored.sums.get(&namespace) {
            Some(&Sum { max, .. }) if self.stored_bytes(namespace) >= Some(max) => Err(Full::Stored { max }),
            _ => Ok(()),
        }
    }

    /// True at twice the quota. Dead letters then wait, or a loop through a fanout could multiply them without end.
    pub(crate) fn is_far_over_stored(&self, namespace: NamespaceId) -> bool {
        self.stored
            .sums
            .get(&namespace)
            .is_some_and(|sum| self.stored_bytes(namespace) > Some(sum.max.saturating_mul(2)))
    }

    /// True if the disk or the namespace's quota is nearly used up, so that no deleted record may take space.
    pub(crate) fn is_space_short(&self, namespace: NamespaceId) -> bool {
        let is_near = |sum: &Sum| self.stored_bytes(namespace) >= Some(sum.max / 8 * 7);
        self.is_storage_full()
            || self.config.is_disk_short.load(Ordering::Relaxed)
            || self.stored.sums.get(&namespace).is_some_and(is_near)
    }

    /// True once after a sum has moved.
    pub(crate) fn take_stored_change(&mut self) -> bool {
        std::mem::take(&mut self.stored.has_changed)
    }

    /// The bytes of a namespace on all shards. `None` if the namespace has no quota.
    pub(crate) fn stored_bytes(&self, namespace: NamespaceId) -> Option<u64> {
        let elsewhere = self.stored.elsewhere.get(&namespace).into_iter().flat_map(BTreeMap::values);
        Some(self.stored.sums.get(&namespace)?.bytes + elsewhere.sum::<u64>())
    }

    /// The bytes on this shard of each namespace with a quota.
    pub(crate) fn stored_here(&self) -> Vec<(NamespaceId, u64)> {
        self.stored.sums.iter().map(|(namespace, sum)| (*namespace, sum.bytes)).collect()
    }

    pub(crate) fn track_stored_elsewhere(&mut self, shard: ShardId, sums: &[(NamespaceId, u64)]) {
        self.stored.has_changed = true;
        for (namespace, bytes) in sums {
            self.stored.elsewhere.entry(*namespace).or_default().insert(shard, *bytes);
        }
    }

    /// Follows the published quotas. A namespace that gains a quota costs one walk over the partitions.
    pub(super) fn read_stored_quotas(&mut self) {
        let access = self.state.published_access.clone();
        let mut before = std::mem::take(&mut self.stored.sums);
        let mut has_new = false;
        for (name, namespace) in access.namespaces().filter(|_| !access.quotas.is_empty()) {
            if let Some(max) = access.quotas.limit(Party::Namespace, name, Measure::StoredBytes) {
                has_new |= !before.contains_key(&namespace.id);
                self.stored.sums.insert(namespace.id, Sum { max, ..before.remove(&namespace.id).unwrap_or_default() });
            }
        }
        let Stored { sums, partitions, elsewhere, .. } = &mut self.stored;
        elsewhere.retain(|namespace, _| !before.contains_key(namespace));
        if !before.is_empty() {
            partitions.retain(|_, (namespace, _)| sums.contains_key(namespace));
        }
        if has_new {
            self.recount_stored(self.state.partitions.ids_from(PartitionId(0)).collect::<Vec<_>>());
            self.report_stored(self.stored_here());
        }
    }

    /// Counts changed or dropped partitions again.
    #[inline]
    pub(in crate::journal) fn recount_stored(&mut self, ids: impl IntoIterator<Item = PartitionId>) {
        if self.stored.sums.is_empty() {
            return;
        }
        let mut moved = BTreeMap::new();
        for id in ids {
            let Some((namespace, sum)) = self.stored.recount(id, self.state.partitions.get(id), &self.segments) else {
                continue;
            };
            if sum.bytes.abs_diff(sum.reported_bytes) > sum.max / STEPS || moved.contains_key(&namespace) {
                moved.insert(namespace, sum.bytes);
            }
        }
        self.report_stored(moved.into_iter().collect());
    }

    /// Sends all sums again to these siblings, in case a report was lost. `reported_bytes` stays as it is, because it
    /// tracks the last report that went to every sibling.
    pub(in crate::journal) fn repeat_stored(&mut self, siblings: &[ShardId]) {
        let sums = self.stored_here();
        for &shard in siblings.iter().filter(|_| !sums.is_empty()) {
            self.effects.push_back(Effect::Send { shard, message: ShardMessage::Stored { sums: sums.clone() } });
        }
    }

    fn report_stored(&mut self, sums: Vec<(NamespaceId, u64)>) {
        if sums.is_empty() {
            return;
        }
        self.stored.has_changed = true;
        for (namespace, bytes) in &sums {
            self.stored.sums.entry(*namespace).and_modify(|sum| sum.reported_bytes = *bytes);
        }
        // A report is an estimate, and so need not wait for its frame.
        for shard in self.other_shards() {
            self.effects.push_back(Effect::Send { shard, message: ShardMessage::Stored { sums: sums.clone() } });
        }
    }
}
