// SPDX-License-Identifier: Apache-2.0
//! The changes that a mirror makes to its queues, and their activation at a promotion.
//!
//! Owns: the volatile bookkeeping around those changes. Must not know: why the primary has made a change.
//!
//! No change here counts a drop or deletes a topic with its last binding: the primary has decided those.

use crate::api::effect::Effect;
use crate::api::lease::QUEUE_GROUP;
use crate::api::queue::{Notice, Queue, QueueSettings, VOLATILE_FROM};
use crate::format::v1::entry::Entry;
use crate::ledger::live_queue::Counted;
use crate::shard::queues::publish::delays::twin_namespace;
use crate::shard::queues::{QUEUES_MAX, QueueOps};
use crate::state::replicated::ORPHANS_PREFIX;
use crate::tables::delay_counts::DelayCount;
use crate::tables::lineages::{self, Key};
use bytes::Bytes;
use model::{NamespaceId, Now, PartitionId};
use std::sync::Arc;

impl QueueOps<'_> {
    /// The time of TTLs and delays.
    pub(in crate::shard) fn queue_time(&self, now: Now) -> Now {
        self.queues.clock.at(now)
    }

    /// Creates a durable queue whose name no durable queue has. `None` if the home shard has too many queues.
    pub(in crate::shard) fn create_mirrored(&mut self, namespace: NamespaceId, queue: Queue) -> Option<PartitionId> {
        if let Some(volatile) = self.queue_id(namespace, &queue.name).filter(|id| id.0 >= VOLATILE_FROM) {
            self.remove_queue(volatile);
        }
        if self.queues.count(self.journal.state()) >= QUEUES_MAX {
            return None;
        }
        let id = PartitionId(self.journal.state().partition_next);
        self.journal.log(Entry::QueuePut { namespace, queue: Arc::new(Queue { id, ..queue }) });
        self.register_interval(id);
        Some(id)
    }

    pub(in crate::shard) fn replace_ledger(&mut self, id: PartitionId, expires: bool, ledger: Bytes) {
        self.clear_volatile_state(id);
        self.journal.log(Entry::QueueLedger { queue: id, expires, ledger });
        self.count(id);
    }

    /// Brings the shard's totals up to date after a change that gives the queue no turn.
    pub(in crate::shard) fn recount(&mut self, id: PartitionId) {
        self.count(id);
    }

    pub(in crate::shard) fn delete_mirrored(&mut self, namespace: NamespaceId, id: PartitionId) {
        let mut entries = self.leave_name(id);
        if self.journal.state().lineages().has(Key::Orphans(namespace, id)) {
            entries.push(Key::Orphans(namespace, id).removal());
        }
        self.count_change(self.queue(id).map(|live| live.counted).unwrap_or_default(), Counted::default());
        entries.push(Entry::QueueDelete(id));
        self.journal.log_group(entries);
    }

    /// Frees a queue's name, and keeps its unsettled records from `from` on where no client reaches them. Nothing is
    /// copied. Deletes a queue without such records.
    pub(in crate::shard) fn keep_orphans(&mut self, namespace: NamespaceId, id: PartitionId, from: u64) {
        let Some(live) = self.queue(id).filter(|live| live.ledger.unsettled_ranges(from, 0).1.is_some()) else {
            return self.delete_mirrored(namespace, id);
        };
        let former_name = (!live.namespace.is_hidden()).then(|| live.queue.name.clone());
        let settled = live.ledger.settling_below(from);
        let name = format!("{ORPHANS_PREFIX}{id}").into();
        let settings = Arc::new(QueueSettings::default());
        let queue = Arc::new(Queue { id, name, settings, owner: None });

        let mut entries = self.leave_name(id);
        if self.group_ledger(id).is_some() {
            entries.push(Entry::LedgerDelete { partition: id, group: QUEUE_GROUP.into() });
        }
        entries.push(Entry::QueuePut { namespace: twin_namespace(namespace), queue });
        entries.extend(settled.into_iter().map(|outcome| Entry::Outcome { queue: id, outcome }));
        entries.push(lineages::orphans_entry(namespace, id, former_name.as_deref()));
        self.journal.log_group(entries);
        self.count(id);
    }

    /// Drops a queue's volatile state and counters before the queue is deleted or hidden. Returns the entries that
    /// delete its key-value pairs.
    fn leave_name(&mut self, id: PartitionId) -> Vec<Entry> {
        self.clear_volatile_state(id);
        self.unregister_interval(id);
        self.journal.forget_drops(id);
        let delay_count = (self.delay_count(id) != DelayCount::default()).then(|| DelayCount::default().entry(id));
        delay_count.into_iter().chain(self.lineage_removal(id)).collect()
    }

    pub(super) fn lineage_removal(&self, id: PartitionId) -> Option<Entry> {
        self.journal.state().lineages().has(Key::Received(id)).then(|| Key::Received(id).removal())
    }

    /// Cancels a queue's consumers, and drops its pending dead letters and cached records. A mirror can have these if
    /// it was the primary before.
    fn clear_volatile_state(&mut self, id: PartitionId) {
        self.log_decided(id);
        self.queues.chunks.remove(id);
        self.queues.leaving.remove(id);
        let consumers = self.queue(id).into_iter().flat_map(|live| live.ledger.consumers());
        for (number, _) in consumers.collect::<Vec<_>>() {
            if let Some(live) = self.queue_for_change(id) {
                live.ledger.detach(number);
            }
            if let Some(gone) = self.queues.consumer_table.leave(number) {
                let notice = Notice::ConsumerGone(gone.consumer);
                self.journal.emit_after(self.queue_lsn(id), Effect::Notice { connection: gone.connection, notice });
            }
        }
    }

    /// Restarts the timers of these queues, and marks the records that the former primary may have delivered.
    pub(in crate::shard) fn wake_mirrored(&mut self, now: Now, ids: &[PartitionId]) {
        ids.iter().for_each(|id| self.start_queue(now, *id));
    }

    /// Subscribes the home shard to a spread topic that has got a binding or an alternate.
    pub(in crate::shard) fn subscribe_mirrored(&mut self, namespace: NamespaceId, name: &Arc<str>) {
        let topic = self.journal.state().topics.catalog.named(namespace, name);
        let spread = topic.filter(|topic| !topic.is_beside_queues(self.journal.config().shard)).cloned();
        if let Some(topic) = spread.filter(|_| self.leads_on(namespace, name).is_some()) {
            self.journal.subscribe(&topic, true);
        }
    }
}
