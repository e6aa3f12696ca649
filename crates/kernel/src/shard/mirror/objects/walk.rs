// SPDX-License-Identifier: Apache-2.0
//! A namespace's objects in one shard, as changes that any site understands, and the walk over all of them.
//!
//! Owns: the translation between local ids and names. Must not know: whether the shard is the primary or the mirror.

use crate::api::coordinator::{KvPair, Mirroring};
use crate::api::lease::QUEUE_GROUP;
use crate::api::queue::{Exchange, Lifetime};
use crate::auth::mirrored::View;
use crate::catalog::Topic;
use crate::format::v1::change::{Change, History, NamedBinding, NamedDestination, QueueDefinition, QueueName};
use crate::format::v1::change::{QueueRef, QueueRow, QueueState};
use crate::ledger::live_queue::LiveQueue;
use crate::log::partition::Partition;
use crate::mirror::state::{ChangeChunk, TargetShard};
use crate::routing::{Binding, Destination, Kind};
use crate::state::State;
use crate::state::replicated::name_of;
use crate::state::routes::{DurableRoute, RoutesWalk};
use crate::tables::account_usage::Life;
use crate::tables::delay_counts::{DELAY_COUNTS, DelayCount, DelayCounts};
use crate::tables::lineages::Lineage;
use bytes::Bytes;
use model::partitioner::stable_hash;
use model::{NamespaceId, PartitionId, TopicId};
use std::sync::Arc;

/// A shard's state, seen from one namespace.
#[derive(Clone, Copy)]
pub(super) struct Objects<'a> {
    pub state: &'a State,
    pub namespace: NamespaceId,
}

/// One object of a walk.
pub(super) enum Object<'a> {
    Queue(PartitionId),
    Ledger(PartitionId, &'a Arc<str>),
    Topic(&'a Topic),
    Routed(&'a Exchange),
    Binding(Arc<Binding>),
    KvPair(u8, &'a [u8]),
    User(&'a Arc<str>),
}

/// The position of a walk. Queues and exchanges come before their bindings.
#[derive(Debug)]
pub(super) enum Walk {
    Partitions { from: PartitionId },
    Topics { after: Arc<str> },
    Routed { after: Option<Arc<str>> },
    Bindings(Box<RoutesWalk>),
    Pairs { which: u8, after: Option<Box<[u8]>> },
    Users { after: Option<Arc<str>> },
    Over,
}

impl Walk {
    pub const START: Walk = Walk::Partitions { from: PartitionId(0) };

    /// Advances over one object, or a few bindings or ledgers, and calls `visit` for the ones in this namespace.
    pub fn step(&mut self, objects: Objects<'_>, visit: &mut dyn FnMut(Object<'_>)) {
        let Objects { state, namespace } = objects;
        *self = match self {
            Walk::Partitions { from } => match state.partitions.ids_from(*from).next() {
                Some(id) => {
                    if objects.queue(id).is_some() {
                        visit(Object::Queue(id));
                    }
                    let ledgers = objects.log(id).and_then(|partition| partition.ledgers.as_deref());
                    ledgers.into_iter().flatten().for_each(|(group, _)| visit(Object::Ledger(id, group)));
                    Walk::Partitions { from: PartitionId(id.0 + 1) }
                }
                None => Walk::Topics { after: "".into() },
            },
            Walk::Topics { after } => match state.topics.catalog.first_after(namespace, after) {
                Some(topic) => {
                    objects.topic(topic.id).into_iter().for_each(|topic| visit(Object::Topic(topic)));
                    Walk::Topics { after: topic.name.clone() }
                }
                None => Walk::Routed { after: None },
            },
            Walk::Routed { after } => match state.routes.behind(namespace, &after.clone()).next() {
                Some(topic) => {
                    objects.routed(&topic.name).into_iter().for_each(|topic| visit(Object::Routed(topic)));
                    Walk::Routed { after: Some(topic.name.clone()) }
                }
                None => Walk::Bindings(Box::new(RoutesWalk::of(&state.routes))),
            },
            Walk::Bindings(routes) => {
                let count = routes.next(1, &mut |route| {
                    if let DurableRoute::Binding(binding) = route
                        && state.routes.with_namespace(binding.source).is_some_and(|(of, _)| *of == namespace)
                    {
                        visit(Object::Binding(Arc::new(binding.clone())));
                    }
                });
                if count > 0 {
                    return;
                }
                Walk::Pairs { which: 0, after: None }
            }
            Walk::Pairs { which, after } => {
                match state.account_usage().and_then(|usage| usage.pairs_after(*which, after.as_deref()).next()) {
                    Some((which, key, _)) => {
                        if objects.owns_pair(which, key) {
                            visit(Object::KvPair(which, key));
                        }
                        Walk::Pairs { which, after: Some(key.into()) }
                    }
                    None => Walk::Users { after: None },
                }
            }
            Walk::Users { after } => match objects.users().and_then(|users| users.name_after(after.as_ref())) {
                Some(name) => {
                    visit(Object::User(&name));
                    Walk::Users { after: Some(name) }
                }
                None => Walk::Over,
            },
            Walk::Over => return,
        };
    }
}

impl<'a> Objects<'a> {
    pub fn queue(self, id: PartitionId) -> Option<(&'a Partition, &'a LiveQueue, QueueName)> {
        let partition = self.state.partitions.get(id)?;
        let live = partition.queue.as_deref()?;
        let (_, name) = name_of(live).filter(|(namespace, _)| *namespace == self.namespace)?;
        Some((partition, live, name))
    }

    /// The namespace under which the shard files a queue.
    pub fn filed_under(self, is_delay: bool) -> NamespaceId {
        if is_delay { NamespaceId(!self.namespace.0) } else { self.namespace }
    }

    pub fn queue_named(self, name: &QueueName) -> Option<PartitionId> {
        self.state.queue_named(self.filed_under(name.is_delay), &name.text).filter(|id| self.queue(*id).is_some())
    }

    pub fn fork(self) -> u64 {
        self.state.lineages().branch(self.namespace).fork
    }

    /// Every shard knows the users, but only the home shard of a linked namespace has a fork, and compares them.
    pub fn users(self) -> Option<View<'a>> {
        View::new(&self.state.published_access, self.namespace).filter(|_| self.fork() != 0)
    }

    pub fn lineage(self, id: PartitionId) -> Lineage {
        self.state.lineages().of(self.namespace, id)
    }

    pub fn queue_ref(self, id: PartitionId) -> Option<QueueRef> {
        Some(QueueRef { name: self.queue(id)?.2, uid: self.lineage(id).uid })
    }

    pub fn delay_count(self, id: PartitionId) -> DelayCount {
        self.state.machine::<DelayCounts>(DELAY_COUNTS).map(|all| all.of(id)).unwrap_or_default()
    }

    /// A partition of one of the namespace's topics.
    pub fn log(self, id: PartitionId) -> Option<&'a Partition> {
        self.state.partitions.get(id).filter(|found| found.queue.is_none() && found.hosted.namespace == self.namespace)
    }

    pub fn log_at(self, topic: TopicId, index: u32) -> Option<&'a Partition> {
        let ids = self.state.hosted.get(&topic)?.partitions.iter();
        ids.filter_map(|id| self.log(*id)).find(|partition| partition.index == index)
    }

    pub fn topic(self, id: TopicId) -> Option<&'a Arc<Topic>> {
        self.state.topics.get(id).filter(|topic| topic.namespace == self.namespace)
    }

    pub fn routed(self, name: &Arc<str>) -> Option<&'a Arc<Exchange>> {
        self.state.routes.named(self.namespace, name).filter(|topic| topic.settings.life == Lifetime::Durable)
    }

    /// The local ends of a binding, if both exist.
    pub fn ends(self, named: &NamedBinding) -> Option<(TopicId, Destination)> {
        let destination = match &named.destination {
            NamedDestination::Queue(name) => Destination::Queue(self.state.queue_named(self.namespace, name)?),
            NamedDestination::Routed(name) => Destination::Topic(self.routed(name)?.id),
            NamedDestination::Log(id) => Destination::Queue(self.topic(*id)?.partitions.first()?.partition),
        };
        Some((self.routed(&named.source)?.id, destination))
    }

    pub fn binding(self, named: &NamedBinding) -> Option<&'a Arc<Binding>> {
        let (source, destination) = self.ends(named)?;
        self.state.routes.router().find(source, destination, &named.binding.key, &named.binding.arguments)
    }

    pub fn mirroring(self, which: u8, key: &[u8]) -> Mirroring {
        self.state.store(which).map_or(Mirroring::Stays, |store| store.mirroring(key))
    }

    pub fn is_message(self, which: u8, key: &[u8]) -> bool {
        matches!(self.mirroring(which, key), Mirroring::Message(_))
    }

    pub fn owns_pair(self, which: u8, key: &[u8]) -> bool {
        match self.mirroring(which, key) {
            Mirroring::Topic(id) => self.topic(id).is_some(),
            mirroring => self.state.namespace_of_pair(mirroring, key) == Some(self.namespace),
        }
    }

    /// A key-value pair's key with `namespace` in the place of its own. `None` for a pair that is not mirrored.
    pub fn key_in(self, namespace: NamespaceId, which: u8, key: &[u8]) -> Option<Bytes> {
        let (at, id) = match self.mirroring(which, key) {
            Mirroring::Stays => return None,
            Mirroring::Namespace { at } => (at, namespace.0.to_be_bytes()),
            Mirroring::Message(_) => (1, namespace.0.to_be_bytes()),
            Mirroring::NamespaceLittleEndian { at } => (at, namespace.0.to_le_bytes()),
            Mirroring::Topic(_) | Mirroring::Partition(..) => return Some(Bytes::copy_from_slice(key)),
        };
        Some([key.get(..at)?, &id, key.get(at + id.len()..)?].concat().into())
    }

    pub fn pair_value(self, which: u8, key: &Bytes) -> Option<Bytes> {
        self.state.store(which)?.get(key)
    }

    pub fn precedes_records(self, which: u8) -> bool {
        self.state.stores.get(&which).is_some_and(|hosted| hosted.properties.precedes_records)
    }

    // Changes.

    pub fn definition(self, id: PartitionId, history: History) -> Option<Change> {
        let (_, live, QueueName { is_delay, .. }) = self.queue(id)?;
        let queue = (*live.queue).clone();
        let lineage = self.lineage(id);
        let generation = self.delay_count(id).generation;
        Some(Change::Queue(QueueDefinition { queue, is_delay, lineage, generation, history }))
    }

    pub fn queue_state(self, id: PartitionId) -> Option<Change> {
        let (partition, live, _) = self.queue(id)?;
        let mut ledger = Vec::new();
        live.ledger.encode(&mut ledger);
        let state = QueueState {
            end: partition.next.0,
            expires: live.expires,
            delayed_count: self.delay_count(id).waiting,
            ledger: ledger.into(),
            group: partition.ledgers.as_ref().and_then(|all| Some(all.get(QUEUE_GROUP)?.ledger.snapshot())),
        };
        Some(Change::QueueState(self.queue_ref(id)?, state))
    }

    pub fn queue_row(self, id: PartitionId) -> Option<QueueRow> {
        let (partition, _, name) = self.queue(id)?;
        Some(QueueRow {
            name,
            lineage: self.lineage(id),
            start: partition.start.0,
            end: partition.next.0,
            definition_digest: self.definition(id, History::Keeps)?.digest(),
            state_digest: self.queue_state(id)?.digest(),
        })
    }

    /// The second row of an inventory for a queue that has settled some offsets after its start.
    pub fn holes_row(self, row: &Change) -> Option<Change> {
        let Change::HasQueue(row) = row else { return None };
        let (_, live, _) = self.queue(self.queue_named(&row.name)?)?;
        (live.ledger.unsettled_count() < row.end - row.start).then(|| Change::HasHoles(row.clone()))
    }

    /// A group's ledger, or its deletion.
    pub fn ledger(self, id: PartitionId, group: &Arc<str>) -> Option<Change> {
        let partition = self.log(id)?;
        let snapshot = partition.ledgers.as_ref().and_then(|all| Some(all.get(group)?.ledger.snapshot()));
        Some(Change::Ledger { topic: partition.hosted.topic, index: partition.index, group: group.clone(), snapshot })
    }

    /// A key-value pair, or its deletion.
    pub fn pair(self, which: u8, key: &Bytes) -> Option<Change> {
        let account = self
            .state
            .account_usage()
            .and_then(|account_usage| account_usage.account_of(which, Life::Durable, key)?.user.clone());
        let pair = KvPair { key: self.key_in(NamespaceId(0), which, key)?, value: self.pair_value(which, key) };
        Some(Change::KvPair { which, pair, account })
    }

    /// The digests of the namespace's key-value pairs that hold a client's message, and of its definitions' names and
    /// states.
    pub fn promotion_digests(self, mut walk: Walk) -> Vec<u64> {
        let mut digests = Vec::new();
        while !matches!(walk, Walk::Over) {
            walk.step(self, &mut |object| {
                let id = self.definition_id(&object);
                let needs_state = match object {
                    Object::KvPair(which, key) => id.is_some() || self.is_message(which, key),
                    Object::Topic(_) | Object::User(_) => true,
                    _ => false,
                };
                digests.extend(id.map(|id| id.digest()));
                if needs_state
                    && let Some(Change::Has { digest, .. } | Change::HasUser { digest, .. }) = self.row(&object)
                {
                    digests.push(digest);
                }
            });
        }
        digests
    }

    pub fn topic_change(topic: &Topic, fork: u64) -> Change {
        Change::Topic { topic: topic.clone(), partition_count: topic.partitions.len() as u32, fork }
    }

    /// The durable bindings of a hash topic in the order of its buckets. Empty for other kinds.
    pub fn buckets(self, topic: &Exchange) -> Vec<&'a Arc<Binding>> {
        if !matches!(topic.settings.kind, Kind::Hash(_)) {
            return Vec::new();
        }
        let mut bindings: Vec<_> = self.state.routes.router().from(topic.id).collect();
        bindings.retain(|binding| self.state.routes.binding_survives(binding.source, binding.destination));
        bindings.sort_by_key(|binding| binding.number);
        bindings
    }

    /// The object's row in an inventory.
    pub fn row(self, object: &Object<'_>) -> Option<Change> {
        let (digest, deletion) = match *object {
            Object::Queue(id) => return self.queue_row(id).map(Change::HasQueue),
            Object::User(name) => {
                return Some(Change::HasUser { name: name.clone(), digest: self.users()?.digest(name)? });
            }
            Object::Ledger(id, group) => {
                let partition = self.log(id)?;
                let digest = self.ledger(id, group)?.digest();
                let topic = partition.hosted.topic;
                let index = partition.index;
                (digest, Change::Ledger { topic, index, group: group.clone(), snapshot: None })
            }
            Object::Topic(topic) => {
                (Objects::topic_change(topic, 0).digest(), Change::TopicGone { id: topic.id, fork: 0 })
            }
            Object::Routed(topic) => {
                let buckets = self.buckets(topic).into_iter().filter_map(|binding| self.state.named_binding(binding));
                let changes = buckets.map(|(_, named)| Change::Bound(named)).chain([Change::Routed(topic.clone())]);
                let digests: Vec<u8> = changes.flat_map(|change| change.digest().to_le_bytes()).collect();
                (stable_hash(&digests), Change::RoutedGone(topic.name.clone()))
            }
            Object::Binding(ref binding) => {
                let (_, named) = self.state.named_binding(binding)?;
                (Change::Bound(named.clone()).digest(), Change::Unbound(named))
            }
            Object::KvPair(which, key) => {
                let digest = self.pair(which, &Bytes::copy_from_slice(key))?.digest();
                let pair = KvPair { key: self.key_in(NamespaceId(0), which, key)?, value: None };
                (digest, Change::KvPair { which, pair, account: None })
            }
        };
        Some(Change::Has { digest, deletion: Box::new(deletion) })
    }

    pub fn chunk(self, change: &Change) -> ChangeChunk {
        ChangeChunk { place: self.place(change), bytes: change.encode().into() }
    }

    pub fn place(self, change: &Change) -> TargetShard {
        match if let Change::Has { deletion, .. } = change { deletion } else { change } {
            Change::Ledger { topic, index, .. } => TargetShard::Partition(*topic, *index),
            Change::KvPair { which, pair, .. } => match self.mirroring(*which, &pair.key) {
                Mirroring::Partition(topic, index) => TargetShard::Partition(topic, index),
                _ => TargetShard::HomeShard,
            },
            _ => TargetShard::HomeShard,
        }
    }
}
