// SPDX-License-Identifier: Apache-2.0
//! Decides, for every protocol, which publishes get their reply before the sync.
//!
//! Owns: that one rule. Must not know: when such a reply leaves (`journal/write/written.rs`).
//!
//! A reply leaves early only if the publish stores nothing but records of topics with [`Ack::Written`].
//! Queues, delays, transactions, moved records and the key-value pairs of coordinators always wait for the sync.
//! Source: `docs/user/running.md`, "Acknowledge before the sync".

use super::copies::{Conversions, QueueCopy};
use crate::api::command::{Ack, Publish};
use crate::shard::queues::QueueOps;
use model::PartitionId;

impl QueueOps<'_> {
    /// True if the publish's own records allow an early reply. Their topic must have [`Ack::Written`].
    pub(in crate::shard::queues) fn may_answer_early(&self, publish: &Publish) -> bool {
        let needs_sync = publish.needs_sync || publish.batch.header().transactional() || self.is_pending_feed(publish);
        !needs_sync && !self.journal.config().is_in_bucket
    }

    /// True if these destinations, and the destinations of these copies and conversions, allow an early reply.
    pub(in crate::shard::queues) fn are_all_written(
        &self,
        destinations: &[PartitionId],
        copies: &[QueueCopy],
        conversions: Option<&Conversions>,
    ) -> bool {
        let topics = &self.journal.state().topics;
        let is_written = |id: &PartitionId| topics.of_log(*id).is_some_and(|it| it.settings.ack() == Ack::Written);
        let mut copies = copies.iter().chain(conversions.into_iter().flat_map(|all| &all.copies));
        destinations.iter().all(is_written)
            && copies.all(|copy| copy.queues.iter().all(is_written))
            && conversions.is_none_or(|all| all.pairs.is_empty())
            && !self.journal.config().is_in_bucket
    }
}
