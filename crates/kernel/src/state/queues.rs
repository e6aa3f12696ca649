// SPDX-License-Identifier: Apache-2.0
//! Durable queues: each is a partition with an embedded ledger, indexed by name.
//!
//! Owns: applying queue entries to the state.
//! Must not know: who decides, consumers, or volatile queues (`shard/queues/`).
//!
//! A live ledger applies its own outcomes immediately. The shard calls [`State::queue_mut`] before the decision and
//! [`State::decided`] after logging it. During replay, `State::apply` applies the logged outcomes instead. Both paths
//! move the partition's start to the ledger's floor, which frees space as a trim does.
//!
//! Invariant: a queue's partition and its ledger end at the same offset.

use crate::api::queue::{Queue, QueueSettings};
use crate::format::FormatError;
use crate::format::v1::object::QueueObject;
use crate::ledger::live_queue::LiveQueue;
use crate::ledger::queue::{Ledger, Outcome};
use crate::limits::footprint::Footprint;
use crate::log::hosted::{Hosted, HostedRow};
use crate::log::partition::Partition;
use crate::state::{Partitions, State};
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use model::limits::BATCH_BYTES_MAX;
use model::{Lsn, NamespaceId, Offset, PartitionId, TopicId};
use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::Arc;

/// Number of recent settings kept for interning.
const SETTINGS_KEPT_MAX: usize = 16;

/// Interns recent queue settings, so that a million identical queues share one copy.
#[derive(Debug, Default)]
pub struct SettingsInterner(VecDeque<Arc<QueueSettings>>);

impl SettingsInterner {
    /// Returns an existing equal copy, or remembers this one.
    pub fn shared(&mut self, settings: Arc<QueueSettings>) -> Arc<QueueSettings> {
        if let Some(known) = self.0.iter().find(|known| Arc::ptr_eq(known, &settings) || **known == settings) {
            return known.clone();
        }
        if self.0.len() >= SETTINGS_KEPT_MAX {
            self.0.pop_front();
        }
        self.0.push_back(settings.clone());
        settings
    }
}

/// The queue name index. It stores only 8-byte ids, because each queue holds its own name.
#[derive(Debug, Default)]
pub struct QueueNames {
    ids: HashTable<PartitionId>,
    /// The last frame that created, changed or deleted a queue.
    pub last_lsn: Lsn,
}

fn hash(namespace: NamespaceId, name: &str) -> u64 {
    FixedState::with_seed(0).hash_one((namespace, name))
}

fn live(partitions: &Partitions, id: PartitionId) -> Option<&LiveQueue> {
    partitions.get(id)?.queue.as_deref()
}

impl QueueNames {
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Reserves capacity. The index must be empty.
    pub(super) fn reserve(&mut self, count: usize) {
        self.ids.reserve(count, |_| 0);
    }

    fn find(&self, partitions: &Partitions, namespace: NamespaceId, name: &str) -> Option<PartitionId> {
        let is_it = |id: &PartitionId| {
            live(partitions, *id).is_some_and(|live| live.namespace == namespace && *live.queue.name == *name)
        };
        self.ids.find(hash(namespace, name), is_it).copied()
    }

    fn insert(&mut self, partitions: &Partitions, id: PartitionId) {
        let hash_of = |id: &PartitionId| live(partitions, *id).map_or(0, |live| hash(live.namespace, &live.queue.name));
        self.ids.insert_unique(hash_of(&id), id, hash_of);
    }

    fn remove(&mut self, id: PartitionId, live: &LiveQueue) {
        if let Ok(entry) = self.ids.find_entry(hash(live.namespace, &live.queue.name), |known| *known == id) {
            entry.remove();
        }
    }
}

/// The placeholder topic of queue partitions.
pub(super) fn no_topic() -> Arc<Hosted> {
    Arc::new(Hosted {
        topic: TopicId::NONE,
        namespace: NamespaceId::DEFAULT,
        name: Arc::from(""),
        retention_ms: None,
        retention_bytes: None,
        batch_bytes_max: BATCH_BYTES_MAX as u32,
        compaction: None,
        is_indexed: false,
        is_mirror: false,
        ack: crate::api::command::Ack::Synced,
        check: None,
    })
}

impl State {
    /// The durable queue of that name.
    pub fn queue_named(&self, namespace: NamespaceId, name: &str) -> Option<PartitionId> {
        self.queue_names.find(&self.partitions, namespace, name)
    }

    /// Borrows a queue's partition for a change. A running capture encodes the partition first.
    pub(crate) fn queue_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        let partition = self.partitions.by_id.get_mut(&id).filter(|partition| partition.queue.is_some())?;
        self.changes.before_change(partition);
        Some(partition)
    }

    /// Records that frame `lsn` holds outcomes that the ledger has already applied, and advances the partition's start.
    pub(crate) fn decided(&mut self, lsn: Lsn, id: PartitionId) {
        self.applied = lsn;
        if let Some(partition) = self.change(id, lsn)
            && let Some(live) = &mut partition.queue
        {
            let start = Offset(live.ledger.start(partition.next.0));
            partition.start = partition.start.max(start);
            live.expires &= start < partition.next;
            if partition.ledgers.is_some() {
                self.trim_ledgers(id);
            }
        }
    }

    pub(super) fn fold_outcome(&mut self, lsn: Lsn, id: PartitionId, outcome: &Outcome) {
        if let Some(live) = self.change(id, lsn).and_then(|partition| partition.queue.as_mut()) {
            live.ledger.apply(outcome);
        }
        self.decided(lsn, id);
    }

    pub(super) fn replace_ledger(&mut self, lsn: Lsn, id: PartitionId, expires: bool, encoded: &[u8]) {
        // After a salvage that has lost records, the ledger would name records that the queue lacks.
        if let Some(partition) = self.change(id, lsn)
            && let Some(live) = &mut partition.queue
            && let Ok(ledger) = Ledger::decode(Arc::default(), encoded)
            && ledger.end() <= partition.next.0
        {
            live.ledger.replace(ledger);
            live.expires = expires;
        }
        self.decided(lsn, id);
    }

    /// Sets a queue aside under another name. The queue loses its bindings, and none of its records expires.
    fn rename_queue(&mut self, lsn: Lsn, namespace: NamespaceId, queue: &Arc<Queue>) {
        if let Some(live) = live(&self.partitions, queue.id) {
            self.queue_names.remove(queue.id, live);
        }
        self.queue_logs.remove(&queue.id);
        self.queue_unbound(queue.id);
        let Some(partition) = self.queue_mut(queue.id) else { return };
        if let Some(live) = &mut partition.queue {
            (live.namespace, live.expires) = (namespace, false);
            live.set_queue(queue.clone());
        }
        self.change(queue.id, lsn);
        self.queue_names.insert(&self.partitions, queue.id);
    }

    /// Lists a new or changed queue under those of its settings that slow a publish down.
    fn index_settings(&mut self, queue: &Queue) {
        self.refusing.put(queue);
        match queue.settings.ledger.deduplication_window_ms {
            Some(_) => self.deduplicating.insert(queue.id),
            None => self.deduplicating.remove(&queue.id),
        };
    }

    pub(super) fn put_queue(&mut self, lsn: Lsn, namespace: NamespaceId, queue: &Arc<Queue>) {
        self.queue_names.last_lsn = lsn;
        self.untally_queue(queue.id);
        self.index_settings(queue);
        self.queue_tally.add(namespace, queue.owner.as_ref(), Footprint::of_queue(&queue.name, &queue.settings));
        let settings = self.queue_settings.shared(queue.settings.clone());
        let queue = &match Arc::ptr_eq(&settings, &queue.settings) {
            true => queue.clone(),
            // Replayed entries each carry their own copy of the settings.
            false => Arc::new(Queue { settings, ..Queue::clone(queue) }),
        };
        if live(&self.partitions, queue.id).is_some_and(|live| live.queue.name != queue.name) {
            return self.rename_queue(lsn, namespace, queue);
        }
        if let Some(live) = self.change(queue.id, lsn).and_then(|partition| partition.queue.as_mut()) {
            live.set_queue(queue.clone());
            return;
        }
        self.partition_next = self.partition_next.max(queue.id.0.saturating_add(1));
        let row = HostedRow { partition: queue.id, index: 0, epoch_base: 0 };
        let mut partition = Partition::new(self.no_topic.clone(), row);
        partition.queue = Some(Box::new(LiveQueue::new(namespace, queue.clone())));
        partition.last_lsn = lsn;
        // Appends in this same frame must become visible with the frame.
        self.touched.push(queue.id);
        self.changes.made(&mut partition);
        self.partitions.insert(partition);
        self.queue_names.insert(&self.partitions, queue.id);
        self.join_queue(queue.id, self.topics.catalog.routed_log(namespace, &queue.name));
    }

    pub(super) fn delete_queue(&mut self, lsn: Lsn, id: PartitionId) {
        // A checkpoint that omits the queue's records must wait until this deletion is durable.
        (self.placement_lsn, self.queue_names.last_lsn) = (lsn, lsn);
        self.untally_queue(id);
        self.refusing.remove(id);
        self.deduplicating.remove(&id);
        if let Some(live) = live(&self.partitions, id) {
            self.queue_names.remove(id, live);
            self.queue_logs.remove(&id);
            self.drop_partition(id);
            self.queue_unbound(id);
        }
    }

    fn untally_queue(&mut self, id: PartitionId) {
        if let Some(LiveQueue { namespace, queue, .. }) = live(&self.partitions, id) {
            self.queue_tally.remove(
                *namespace,
                queue.owner.as_ref(),
                Footprint::of_queue(&queue.name, &queue.settings),
            );
        }
    }

    /// Sets or clears the log that has the queue's name.
    pub(super) fn join_queue(&mut self, queue: PartitionId, log: Option<PartitionId>) {
        match log {
            Some(log) => self.queue_logs.insert(queue, log),
            None => self.queue_logs.remove(&queue),
        };
    }

    /// Links all queues to their logs after a checkpoint is loaded.
    pub(crate) fn join_queues(&mut self) {
        let topics = self.topics.catalog.all();
        let logs =
            topics.filter_map(|topic| Some((self.queue_named(topic.namespace, &topic.name)?, topic.routed_log()?)));
        self.queue_logs = logs.collect();
    }

    /// Adds the logs that mirror these sorted queues, and keeps the result sorted.
    pub(crate) fn with_logs(&self, mut queues: Vec<PartitionId>) -> Vec<PartitionId> {
        if !self.queue_logs.is_empty() {
            let logs: Vec<PartitionId> =
                queues.iter().filter_map(|queue| self.queue_logs.get(queue).copied()).collect();
            if !logs.is_empty() {
                queues.extend(logs);
                queues.sort_unstable();
                queues.dedup();
            }
        }
        queues
    }

    /// Loads a queue from a checkpoint.
    pub(super) fn load_queue(&mut self, object: QueueObject, mut partition: Partition) -> Result<(), FormatError> {
        let id = partition.id;
        let owner = object.queue.owner.as_ref();
        self.queue_tally.add(object.namespace, owner, Footprint::of_queue(&object.queue.name, &object.queue.settings));
        let owner = self.queue_tally.shared_name(object.namespace, owner);
        let settings = self.queue_settings.shared(object.queue.settings);
        let queue = Arc::new(Queue { settings, owner, ..object.queue });
        self.index_settings(&queue);
        let ledger = Ledger::decode(queue.settings.ledger.clone(), &object.ledger)?;
        let live = LiveQueue { expires: object.expires, ..LiveQueue::with(object.namespace, queue, ledger) };
        partition.queue = Some(Box::new(live));
        self.partitions.insert(partition);
        self.queue_names.insert(&self.partitions, id);
        Ok(())
    }
}
