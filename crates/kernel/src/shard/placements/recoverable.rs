// SPDX-License-Identifier: Apache-2.0
//! Erases deleted topics and trimmed records when their time is over, or when live data needs their room.
//!
//! Owns: what goes first. Must not know: how a topic is set aside (`mirrored.rs`) or restored.
//!
//! | short | goes |
//! |---|---|
//! | the disk | everything |
//! | a namespace's quota of stored bytes | everything of that namespace |
//! | a quota of declared memory | the oldest topics of that user or namespace |
//! | the node's declared memory | the oldest topics of the owner with the most, so that nobody displaces another |

use super::PlacementOps;
use crate::api::account::Account;
use crate::mirror::kept::Label;
use crate::mirror::table::visible;
use crate::telemetry::refusal::Requester;
use model::{NamespaceId, Now, PartitionId, TopicId};

/// A busy shard sweeps this often. An idle shard sweeps after each retention check.
const SWEEP_MS: u64 = 1_000;
/// One sweep erases this many topics. The drain that follows their frame continues.
const TOPICS_A_SWEEP: usize = 1_000;

impl PlacementOps<'_> {
    /// Call at the end of each drain.
    #[inline]
    pub(in crate::shard) fn sweep_if_due(&mut self, now: Now) {
        if self.journal.take_stored_change()
            || now.mono_us >= self.placements.sweep_us
            || self.journal.is_storage_full()
        {
            self.placements.sweep_us = now.mono_us_after_ms(SWEEP_MS);
            self.sweep_trims(now);
            self.sweep_topics(now);
        }
    }

    #[cold]
    fn sweep_trims(&mut self, now: Now) {
        let mut ended: Vec<(PartitionId, TopicId)> = Vec::new();
        for (id, trims) in self.journal.kept_trims() {
            let hosted = self.journal.state().partitions.get(*id).map(|partition| &partition.hosted);
            for trim in trims {
                if let Some(hosted) = hosted.filter(|_| !self.is_over(now, trim.since_ms)) {
                    let namespace = visible(hosted.namespace);
                    if !self.journal.is_space_short(namespace) || (trim.is_pinned && !self.journal.is_storage_full()) {
                        continue;
                    }
                    self.report_early_end(namespace, &hosted.name);
                }
                ended.push((*id, trim.id));
            }
        }
        for (partition, id) in ended {
            self.journal.change_trims(partition, |trims| trims.retain(|trim| trim.id != id));
        }
    }

    #[cold]
    fn sweep_topics(&mut self, now: Now) {
        let mut left_count = TOPICS_A_SWEEP;
        let owners: Vec<_> = self.journal.state().topics.recoverable.by_owner.keys().cloned().collect();
        for owner in owners {
            let account = Account { namespace: owner.0, user: owner.1.clone() };
            while left_count > 0
                && let Some(topics) = self.journal.state().topics.recoverable.by_owner.get(&owner)
                && let Some(&(deleted_ms, id)) = topics.first()
            {
                if self.is_over(now, deleted_ms) || self.journal.state().is_namespace_deleted(account.namespace) {
                    self.remove_topic(id, None);
                } else if self.journal.is_space_short(account.namespace)
                    || self.journal.is_recoverable_over_quota(&account)
                {
                    self.erase_early(id);
                } else {
                    break;
                }
                left_count -= 1;
            }
        }
        while left_count > 0
            && let Some(id) = self.oldest_of_largest_owner()
            && self.journal.is_recoverable_over_budget()
        {
            self.erase_early(id);
            left_count -= 1;
        }
        if left_count == 0 {
            self.placements.sweep_us = 0;
        }
    }

    fn is_over(&self, now: Now, since_ms: u64) -> bool {
        self.journal.has_lasted(now, since_ms, self.journal.config().recoverable_ms)
    }

    fn oldest_of_largest_owner(&self) -> Option<TopicId> {
        let recoverable = &self.journal.state().topics.recoverable;
        let bytes_of = |namespace, user| recoverable.tally.of(namespace, user).bytes;
        let (_, topics) = recoverable.by_owner.iter().max_by_key(|((namespace, user), _)| match user {
            Some(_) => bytes_of(*namespace, user.as_ref()),
            // Without a user, the tally gives the whole namespace.
            None => {
                let users = recoverable.by_owner.range((*namespace, None)..).skip(1).map(|(owner, _)| owner);
                let users = users.take_while(|(other, _)| other == namespace);
                bytes_of(*namespace, None) - users.map(|(_, user)| bytes_of(*namespace, user.as_ref())).sum::<u64>()
            }
        })?;
        topics.first().map(|(_, id)| *id)
    }

    fn erase_early(&mut self, id: TopicId) {
        if let Some(topic) = self.journal.state().topics.get(id)
            && let Some(label) = Label::of(&topic.name)
        {
            self.report_early_end(visible(topic.namespace), label.name);
        }
        self.remove_topic(id, None);
    }

    pub(super) fn report_early_end(&self, namespace: NamespaceId, topic: &str) {
        let vhost = self.journal.state().published_access.namespace_name(namespace).map(|vhost| &**vhost);
        let outcome = "the deleted records can no longer be restored: the disk, the memory or a quota is short";
        Requester { vhost, ..Requester::default() }.refused(
            format_args!("topic {topic}"),
            "retention.recoverable_ms",
            outcome,
        );
    }
}
