// SPDX-License-Identifier: Apache-2.0
//! The objects that have changed since each mirror last heard of them.
//!
//! Owns: the marks, and which entry marks what. Must not know: how a marked object reaches the mirror.
//!
//! An unchanged object has no mark, so a million idle queues cost nothing. A shard without a mirror pays one test of an
//! empty map for each entry, and for each partition of a frame.
//!
//! Bound: the marks of existing objects are bounded by those objects. The marks of deleted objects may take twice
//! `DELETED_BYTES_MAX`. Beyond that size the shard forgets the mirror, whose link then compares again.

use crate::api::coordinator::{KvPair, Mirroring};
use crate::format::v1::change::{Change, History, NamedBinding, NamedDestination, QueueName};
use crate::format::v1::entry::Entry;
use crate::ledger::live_queue::LiveQueue;
use crate::log::partition::Partition;
use crate::routing::{Binding, Destination};
use crate::state::State;
use crate::state::routes::RouteChange;
use crate::tables::delay_counts::{self, DELAY_COUNTS, DelayCounts};
use crate::tables::lineages::{LINEAGES, Lineages};
use bytes::Bytes;
use model::{ConnectionId, NamespaceId, PartitionId, TopicId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub(crate) const DELETED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The memory of a mark with a name of the longest kind.
pub(crate) const MARK_BYTES: usize = 512;
/// Begins the name of a queue of orphans, which lies among the namespace's delay queues.
pub(crate) const ORPHANS_PREFIX: &str = "orphans-";

/// A set that is taken in passes, each in the order of the keys. A key that changes all the time starves no other.
#[derive(Debug)]
pub(crate) struct Sweep<K> {
    pass: BTreeSet<K>,
    next: BTreeSet<K>,
}

impl<K> Default for Sweep<K> {
    fn default() -> Sweep<K> {
        Sweep { pass: BTreeSet::new(), next: BTreeSet::new() }
    }
}

impl<K: Ord> Sweep<K> {
    pub fn mark(&mut self, key: K) {
        self.next.insert(key);
    }

    pub fn pop(&mut self) -> Option<K> {
        if self.pass.is_empty() {
            std::mem::swap(&mut self.pass, &mut self.next);
        }
        self.pass.pop_first()
    }

    pub fn put_back(&mut self, key: K) {
        self.pass.insert(key);
    }

    pub fn is_empty(&self) -> bool {
        self.pass.is_empty() && self.next.is_empty()
    }

    fn remove(&mut self, key: &K) {
        self.pass.remove(key);
        self.next.remove(key);
    }
}

/// One mirror's marks in one shard.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    // Definitions, in the order in which they leave.
    /// The mirror's key-value pairs with a message that this site has never had.
    pub unseen: BTreeSet<(u8, Bytes)>,
    pub routed_gone: BTreeSet<Arc<str>>,
    pub routed: BTreeSet<Arc<str>>,
    pub topics: BTreeSet<TopicId>,
    pub queues: BTreeMap<PartitionId, History>,
    pub unbound: VecDeque<NamedBinding>,
    /// By number, because the order of bindings decides the buckets of a hash.
    pub bound: BTreeMap<u64, Arc<Binding>>,
    pub early_pairs: Sweep<(u8, Bytes)>,

    /// For each changed queue, the end of the queue at the mirror.
    pub records: BTreeMap<PartitionId, u64>,

    // These marks yield a round's closing chunks.
    pub pairs: Sweep<(u8, Bytes)>,
    pub states: Sweep<PartitionId>,
    pub ledgers: Sweep<(PartitionId, Arc<str>)>,
    pub deletions: VecDeque<Change>,

    /// An upper bound on the marks of deleted objects since the last complete round.
    pub deleted_bytes: usize,
}

impl Marks {
    /// Marks a queue that the mirror must create.
    pub fn mark_new_queue(&mut self, id: PartitionId, orphans_from: Option<u64>) {
        self.queues.insert(id, History::Replaces { orphans_from });
        self.records.insert(id, 0);
        self.states.mark(id);
    }

    pub fn mark_pair(&mut self, is_early: bool, which: u8, key: &[u8]) {
        let pairs = if is_early { &mut self.early_pairs } else { &mut self.pairs };
        pairs.mark((which, Bytes::copy_from_slice(key)));
    }

    /// Removes a queue's marks. Returns the offset of the orphans that the mirror has not heard of.
    pub fn unmark_queue(&mut self, id: PartitionId) -> Option<u64> {
        self.records.remove(&id);
        self.states.remove(&id);
        match self.queues.remove(&id)? {
            History::Replaces { orphans_from } => orphans_from,
            History::Keeps => None,
        }
    }

    pub fn has_closing(&self) -> bool {
        !(self.pairs.is_empty() && self.states.is_empty() && self.ledgers.is_empty() && self.deletions.is_empty())
    }
}

/// The marks of every link that follows a namespace in this shard.
#[derive(Debug, Default)]
pub(crate) struct Followed(pub BTreeMap<(NamespaceId, ConnectionId), Marks>);

impl Followed {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn of(&mut self, namespace: NamespaceId) -> impl Iterator<Item = &mut Marks> {
        self.0.range_mut((namespace, ConnectionId(0))..=(namespace, ConnectionId(u64::MAX))).map(|(_, marks)| marks)
    }

    /// Called before the first change of a partition in a frame.
    #[inline(never)]
    pub(super) fn mark_partition(&mut self, partition: &Partition) {
        let Some((namespace, _)) = partition.queue.as_deref().and_then(name_of) else { return };
        for marks in self.of(namespace) {
            marks.records.entry(partition.id).or_insert(partition.next.0);
            marks.states.mark(partition.id);
        }
    }

    /// Changes the marks of a namespace. `deleted_bytes` is their memory if their object is or may be deleted.
    fn mark(&mut self, namespace: NamespaceId, deleted_bytes: usize, change: impl Fn(&mut Marks)) {
        for marks in self.of(namespace) {
            marks.deleted_bytes += deleted_bytes;
            change(marks);
        }
        if deleted_bytes > 0 {
            // A comparison may fill the marks up to the bound, and changes come on top.
            self.0.retain(|_, marks| marks.deleted_bytes <= 2 * DELETED_BYTES_MAX);
        }
    }
}

/// A queue's namespace and name as all sites know them. `None` for a queue of orphans, which stays at its site.
pub(crate) fn name_of(live: &LiveQueue) -> Option<(NamespaceId, QueueName)> {
    let is_delay = live.namespace.is_hidden();
    let text = &live.queue.name;
    let namespace = if is_delay { NamespaceId(!live.namespace.0) } else { live.namespace };
    (!(is_delay && text.starts_with(ORPHANS_PREFIX))).then(|| (namespace, QueueName { is_delay, text: text.clone() }))
}

impl State {
    pub(crate) fn lineages(&self) -> &Lineages {
        self.machine(LINEAGES).expect("every journal opens with lineages")
    }

    /// Marks the objects that an entry is about to change. [`State::change`] marks the queues' records and ledgers.
    #[inline(never)]
    pub(super) fn mark_entry(&mut self, entry: &Entry) {
        match entry {
            Entry::TopicPut(topic) => self.followed.mark(topic.namespace, 0, |marks| {
                marks.topics.insert(topic.id);
            }),
            Entry::TopicDelete(id) => {
                let Some(namespace) = self.topics.get(*id).map(|topic| topic.namespace) else { return };
                let gone = Change::TopicGone { id: *id, fork: self.lineages().branch(namespace).fork };
                self.followed.mark(namespace, MARK_BYTES, |marks| marks.deletions.push_back(gone.clone()));
            }
            Entry::QueuePut { namespace, queue } => {
                match self.partitions.get(queue.id).and_then(|it| it.queue.as_ref()) {
                    Some(live) if live.queue.name == queue.name => self.mark_definition(queue.id),
                    // A queue changes its name only to keep orphans.
                    Some(_) => self.mark_queue_gone(queue.id),
                    None => {
                        let namespace = NamespaceId(namespace.0.min(!namespace.0));
                        self.followed.mark(namespace, 0, |marks| marks.mark_new_queue(queue.id, None));
                    }
                }
            }
            Entry::QueueDelete(id) => self.mark_queue_gone(*id),
            Entry::Route(change) => self.mark_route(change),
            Entry::LedgerPut { partition, group, .. } => self.mark_ledger(*partition, group, 0),
            Entry::LedgerDelete { partition, group } => self.mark_ledger(*partition, group, MARK_BYTES),
            Entry::KvPair { which: DELAY_COUNTS, pair } => self.mark_delay_count(pair),
            Entry::KvPair { which, pair } => self.mark_pair(*which, pair),
            _ => {}
        }
    }

    fn queue_name(&self, id: PartitionId) -> Option<(NamespaceId, QueueName)> {
        name_of(self.partitions.get(id)?.queue.as_deref()?)
    }

    fn mark_definition(&mut self, id: PartitionId) {
        let Some((namespace, _)) = self.queue_name(id) else { return };
        self.followed.mark(namespace, 0, |marks| {
            marks.queues.entry(id).or_insert(History::Keeps);
        });
    }

    fn mark_queue_gone(&mut self, id: PartitionId) {
        let Some((namespace, name)) = self.queue_name(id) else { return };
        let fork = self.lineages().branch(namespace).fork;
        self.followed.mark(namespace, MARK_BYTES, |marks| {
            let orphans_from = marks.unmark_queue(id);
            marks.deletions.push_back(Change::QueueGone { name: name.clone(), fork, orphans_from });
        });
    }

    /// A delayed record is dropped unless its generation is the queue's, so a generation must precede its records.
    fn mark_delay_count(&mut self, pair: &KvPair) {
        let (id, count) = delay_counts::read(pair);
        if self.machine::<DelayCounts>(DELAY_COUNTS).is_some_and(|all| all.of(id).generation != count.generation) {
            self.mark_definition(id);
        }
        if let Some(partition) = self.partitions.get(id) {
            self.followed.mark_partition(partition);
        }
    }

    /// The mirror's own deletion of a queue or a topic removes the bindings of that object.
    fn mark_route(&mut self, change: &RouteChange) {
        match change {
            RouteChange::Put(namespace, topic) => self.followed.mark(*namespace, 0, |marks| {
                marks.routed.insert(topic.name.clone());
            }),
            RouteChange::Delete(id) => {
                let Some((namespace, topic)) = self.routes.with_namespace(*id) else { return };
                self.followed.mark(*namespace, MARK_BYTES, |marks| {
                    marks.routed_gone.insert(topic.name.clone());
                });
            }
            RouteChange::Bind(binding) | RouteChange::Unbind(binding) => {
                let Some((namespace, named)) = self.named_binding(binding) else { return };
                let bytes = MARK_BYTES + binding.key.len() + binding.arguments.stored.len();
                self.followed.mark(namespace, bytes, |marks| {
                    if matches!(change, RouteChange::Bind(_)) {
                        marks.bound.insert(binding.number, binding.clone());
                    } else {
                        marks.unbound.push_back(named.clone());
                    }
                });
            }
        }
    }

    pub(super) fn mark_ledger(&mut self, id: PartitionId, group: &str, deleted_bytes: usize) {
        let Some(partition) = self.partitions.get(id).filter(|partition| partition.queue.is_none()) else { return };
        self.followed.mark(partition.hosted.namespace, deleted_bytes, |marks| marks.ledgers.mark((id, group.into())));
    }

    pub(super) fn mark_pair(&mut self, which: u8, pair: &KvPair) {
        let Some(hosted) = self.stores.get(&which) else { return };
        let Some(namespace) = self.namespace_of_pair(hosted.store().mirroring(&pair.key), &pair.key) else { return };
        let deleted_bytes = if pair.value.is_none() { MARK_BYTES + pair.key.len() } else { 0 };
        let is_early = hosted.properties.precedes_records;
        self.followed.mark(namespace, deleted_bytes, |marks| marks.mark_pair(is_early, which, &pair.key));
    }

    /// `None` for a key-value pair that stays, and for the pair of a topic that this shard does not know.
    pub(crate) fn namespace_of_pair(&self, mirroring: Mirroring, key: &[u8]) -> Option<NamespaceId> {
        let id_at = |at: usize| key.get(at..)?.first_chunk().copied();
        match mirroring {
            Mirroring::Stays => None,
            Mirroring::Namespace { at } => id_at(at).map(u64::from_be_bytes).map(NamespaceId),
            Mirroring::Message(_) => self.namespace_of_pair(Mirroring::AFTER_KIND, key),
            Mirroring::NamespaceLittleEndian { at } => id_at(at).map(u64::from_le_bytes).map(NamespaceId),
            Mirroring::Topic(id) => self.topics.get(id).map(|topic| topic.namespace),
            Mirroring::Partition(id, _) => self.hosted.get(&id).map(|topic| topic.hosted.namespace),
        }
    }

    /// A durable binding with its namespace. `None` if an end is gone.
    pub(crate) fn named_binding(&self, binding: &Arc<Binding>) -> Option<(NamespaceId, NamedBinding)> {
        let (namespace, source) = self.routes.with_namespace(binding.source)?;
        let destination = match binding.destination {
            Destination::Topic(id) => NamedDestination::Routed(self.routes.get(id)?.name.clone()),
            Destination::Queue(id) => match self.topics.of_log(id) {
                Some(log) => NamedDestination::Log(log.id),
                None => NamedDestination::Queue(self.queue_name(id)?.1.text),
            },
        };
        Some((*namespace, NamedBinding { source: source.name.clone(), destination, binding: binding.clone() }))
    }
}
