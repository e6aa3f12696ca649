// SPDX-License-Identifier: Apache-2.0
//! Lists and releases the orphans of partitions, and clears away what mirrors no longer need.
//!
//! Owns: the sweep and its timer. Must not know: how orphans are found (`partitions.rs`).

use super::MirrorOps;
use super::partitions::partitions_in;
use crate::format::v1::entry::Entry;
use crate::log::partition::Partition;
use crate::mirror::kept::Label;
use crate::mirror::logs::{KEPT_MS, KeptFor, OrphanRange, Orphans, ROWS_MAX};
use crate::mirror::table::{History, SITES, Scope, visible};
use crate::telemetry::drops::DropReason;
use model::{NamespaceId, Now, PartitionId, TopicId};

const SWEEP_MS: u64 = 60_000;

impl MirrorOps<'_> {
    pub(super) fn orphans(&self, namespace: NamespaceId, after: Option<PartitionId>) -> Vec<Orphans> {
        let state = self.journal.state();
        let recorded = state.sites().histories().filter(|(_, history)| !history.orphans.is_empty()).map(|(id, _)| id);
        let mut ids: Vec<PartitionId> =
            recorded.chain(partitions_in(self.journal.state(), Scope::of(NamespaceId(!namespace.0)))).collect();
        ids.sort_unstable();
        ids.dedup();
        let mut rows = Vec::new();
        for partition in ids.into_iter().filter(|id| Some(*id) > after).filter_map(|id| state.partitions.served(id)) {
            if visible(partition.hosted.namespace) == namespace && rows.len() < ROWS_MAX {
                rows.extend(self.orphans_of(partition));
            }
        }
        rows
    }

    fn orphans_of(&self, partition: &Partition) -> impl Iterator<Item = Orphans> + use<> {
        let hosted = &partition.hosted;
        let label = Label::of(&hosted.name).filter(|_| hosted.namespace.is_hidden());
        let history = self.journal.state().sites().history(partition.id);
        let mut ranges = history.map_or_else(Vec::new, |history| history.orphans.clone());
        if ranges.is_empty() && label.is_some_and(|label| label.why == KeptFor::Orphans) {
            // The whole partition was set aside because the new primary never had it, so all its records are orphans.
            ranges.push(OrphanRange { from: partition.start, to: partition.next, aborted: Vec::new() });
        }
        let id = partition.id;
        let start = partition.start;
        let kept = label.map(|_| hosted.topic);
        let topic = label.map_or_else(|| hosted.name.clone(), |label| label.name.into());
        let index = partition.index + label.map_or(0, |label| label.first_index);
        ranges.into_iter().filter(move |range| range.to > start).map(move |mut range| {
            range.from = range.from.max(start);
            range.aborted.iter_mut().for_each(|(_, first)| *first = start.max(*first));
            Orphans { partition: id, topic: topic.clone(), index, kept, range }
        })
    }

    pub(super) fn forget_orphans(&mut self, id: PartitionId) {
        if let Some(history) = self.journal.state().sites().history(id).cloned() {
            self.log_history(id, &History { orphans: Vec::new(), ..history });
        }
    }

    /// Deletes the kept topics whose time is over, and the key-value pairs of deleted objects.
    #[cold]
    pub(in crate::shard) fn sweep(&mut self, now: Now) {
        if now.mono_us < self.mirrors.sweep_us {
            return;
        }
        self.mirrors.sweep_us = now.mono_us_after_ms(SWEEP_MS);
        let sites = self.journal.state().sites().clone();
        for (scope, order) in sites.orders() {
            if !self.journal.has_capacity_for_consumers() {
                return;
            }
            let state = self.journal.state();
            let is_deleted = state.is_namespace_deleted(scope.namespace);
            let has_topic = state.topics.get(scope.topic).is_some() || state.hosted.contains_key(&scope.topic);
            if scope.topic == TopicId::NONE {
                self.expire_kept(now, scope.namespace, is_deleted);
            }
            if is_deleted || (scope.topic != TopicId::NONE && order.is_settled && !has_topic) {
                self.journal.log(Entry::KvPair { which: SITES, pair: scope.pair(None) });
            }
        }
        for (id, history) in sites.histories() {
            if self.journal.has_capacity_for_consumers() {
                self.sweep_history(id, history);
            }
        }
    }

    fn expire_kept(&mut self, now: Now, namespace: NamespaceId, is_deleted: bool) {
        for kept in self.placements().kept_topics(namespace) {
            let stays_a_day = matches!(kept.why, KeptFor::Deletion | KeptFor::Recopy);
            if is_deleted || (stays_a_day && self.journal.has_lasted(now, kept.since_ms, KEPT_MS)) {
                self.placements().remove_topic(kept.topic, None);
            }
        }
    }

    fn sweep_history(&mut self, id: PartitionId, history: &History) {
        let state = self.journal.state();
        let Some(start) = state.partitions.get(id).map(|partition| partition.start) else {
            let placed = state.topics.get(history.topic).and_then(|topic| topic.partitions.get(history.index as usize));
            if placed.is_none_or(|placement| placement.partition != id) {
                self.log_history(id, &History::default());
            }
            return;
        };
        // Retention normally spares orphans, but a full disk or a client's trim can remove them. Count those as
        // dropped, and forget their ranges.
        let (lost, orphans): (Vec<_>, Vec<_>) = history.orphans.iter().cloned().partition(|it| it.to <= start);
        if !lost.is_empty() {
            self.journal.count_partition_drop(
                id,
                DropReason::Retention,
                lost.iter().map(|it| it.to.0 - it.from.0).sum(),
            );
            self.log_history(id, &History { orphans, ..history.clone() });
        }
    }
}
