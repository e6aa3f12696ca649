// SPDX-License-Identifier: Apache-2.0
//! Topics with partitions as queues that keep what they are sent: records are routed to them as to any other.
//!
//! Owns: how one is found by a queue's name, which of its partitions takes a record. Must not know: who reads it.
//!
//! In routes it goes by the id of its first partition, and so needs no word of its own there. A record goes to the partition of its key, where
//! clients of logs send those with the same key too. What the kernel keeps with a record for queues, its slip, is taken off: readers of logs
//! would see it. So a dead letter that comes to a log has no history.
//!
//! Bound: of such a topic the namespace's cell needs the partitions itself. One whose first partition is in another shard cannot be bound.

use crate::auth::Action;
use crate::command::Ctx;
use crate::queue::{Denied, QueueError};
use crate::record_meta;
use crate::routing::BindError;
use crate::shard::queues::QueueOps;
use crate::shard::queues::intake::{Load, singles};
use crate::shard::queues::routes::By;
use model::batch::{self, Keys};
use model::partitioner::place_of;
use model::{Lsn, NamespaceId, Now, PartitionId};
use std::sync::Arc;

impl QueueOps<'_> {
    /// Where routes lead to the topic of that name, if there is one whose partitions are here.
    pub(super) fn log_id(&self, namespace: NamespaceId, name: &str) -> Option<PartitionId> {
        let first = self.journal.state().topics.catalog.named(namespace, name)?.partitions.first()?;
        (first.shard == self.journal.config().shard).then_some(first.partition)
    }

    /// The same for who binds it, or unbinds it.
    pub(super) fn find_log(&self, ctx: &Ctx, name: &Arc<str>) -> Result<PartitionId, QueueError> {
        self.journal.state().topics.catalog.named(ctx.namespace, name).ok_or(QueueError::NoQueue)?;
        self.may_use_topic(ctx, name, Action::Write)?;
        self.log_id(ctx.namespace, name).ok_or(QueueError::Bind(BindError::Elsewhere))
    }

    /// What the topic without a name leads to where no queue is called so: a topic of one partition. Which of several takes a record whose key is the
    /// topic's name is for its sender to say.
    pub(super) fn log_by_name(
        &self,
        namespace: NamespaceId,
        by: By<'_>,
        name: &str,
    ) -> Result<Option<PartitionId>, QueueError> {
        let topic =
            self.journal.state().topics.catalog.named(namespace, name).filter(|topic| topic.partitions.len() == 1);
        let Some(topic) = topic else { return Ok(None) };
        if let By::Client(ctx) = by {
            let what = || Denied::Queue { name: topic.name.clone(), action: Action::Write };
            self.may_use_topic(ctx, &topic.name, Action::Write).map_err(|_| QueueError::Denied { what: what() })?;
        }
        Ok(self.log_id(namespace, name))
    }

    /// Appends records to a topic. `None`: it has gone, or keeps the last record of each key and there is one without.
    pub(super) fn append_to_log(&mut self, now: Now, first: PartitionId, load: Load<'_>) -> Option<Lsn> {
        let hosted = self.journal.state().partitions.get(first)?.hosted.clone();
        let topic = self.journal.state().topics.get(hosted.topic)?.clone();
        let shard = self.journal.config().shard;
        let here = || topic.partitions.iter().filter(|placement| placement.shard == shard);
        let count = here().count();
        let batch = record_meta::take_off_all(load.batch);
        let mut unbounded = usize::MAX;
        if hosted.compaction.is_some()
            && batch::look_for_keys(batch.bytes(), batch.header(), &mut unbounded) != Some(Keys::All)
        {
            return None;
        }
        let mut last = Lsn(0);
        let parts = if count > 1 { singles(&batch) } else { vec![batch.into_owned()] };
        for batch in parts {
            let at = batch::first_key(&batch).map_or(0, |key| place_of(key, count));
            let partition = self.journal.state().partitions.get(here().nth(at)?.partition)?;
            let place = (partition.next, partition.leader_epoch(self.journal.epoch()));
            last = self.journal.log_append(now, partition.id, (load.origin, 0), &batch, place);
        }
        Some(last)
    }
}
