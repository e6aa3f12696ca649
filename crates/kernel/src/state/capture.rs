// SPDX-License-Identifier: Apache-2.0
//! Captures the state at one frame while later frames keep changing it.
//!
//! Owns: the objects changed since the last checkpoint, and the running capture.
//! Must not know: what happens to the result.
//!
//! A cut increments the generation. An uncaptured object is then encoded *before* its next change, and the rest are
//! encoded in slices. The capture therefore equals the state at the cut, without a pause.
//!
//! Topics, hosted topics and key-value pairs are few and small, so the cut takes them immediately, by reference where
//! possible. Routing state may be large, but its snapshot is O(1) and is encoded in slices.

use crate::api::coordinator::{KvPair, StateStore};
use crate::catalog::Topic;
use crate::format::v1::checkpoint::{ObjectBuffer, ObjectKey};
use crate::format::v1::object;
use crate::log::hosted::Hosted;
use crate::log::partition::Partition;
use crate::routing::Binding;
use crate::state::State;
use crate::state::routes::{DurableRoute, RoutesChanged, RoutesWalk};
use bytes::Bytes;
use model::planted::{Bug, planted};
use model::{Offset, PartitionId, TopicId};
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::sync::Arc;

/// The objects changed since the last cut, and the running capture.
#[derive(Debug, Default)]
pub struct Changes {
    generation: u32,
    partitions: Vec<PartitionId>,
    gone: Vec<PartitionId>,
    topics: BTreeSet<TopicId>,
    hosted: BTreeSet<TopicId>,
    pairs: BTreeSet<(u8, Bytes)>,
    pub(crate) routes: RoutesChanged,
    capture: Option<Capture>,
}

/// A running capture.
#[derive(Debug)]
struct Capture {
    is_base: bool,
    /// A base's cursor over all partitions. A delta visits `changed` instead.
    all_from: Option<PartitionId>,
    changed: Vec<PartitionId>,
    topics: Vec<Arc<Topic>>,
    hosted: Vec<Arc<Hosted>>,
    /// A base's cursor over all routing state.
    routes: Option<RoutesWalk>,
    /// A delta's added and removed bindings.
    bindings: btree_map::IntoIter<u64, Option<Arc<Binding>>>,
    out: ObjectBuffer,
}

/// Encodes an exchange or a binding.
pub(super) fn written_route(survivor: &DurableRoute<'_>) -> (ObjectKey, Vec<u8>) {
    match survivor {
        DurableRoute::Exchange(namespace, exchange) => {
            (object::key_exchange(exchange.id), object::encode_exchange(*namespace, exchange))
        }
        DurableRoute::Binding(binding) => (object::key_binding(binding.number), object::encode_binding(binding)),
    }
}

impl Capture {
    fn wants(&self, generation: u32, partition: &Partition) -> bool {
        partition.captured < generation && (self.is_base || partition.dirty)
    }

    fn write(&mut self, partition: &mut Partition) {
        let with_producers = !planted(Bug::DedupeWindowLost);
        self.out.push(&object::key_partition(partition.id), Some(&object::encode_partition(partition, with_producers)));
        let uncaptured = partition.transactions.as_mut().and_then(|transactions| transactions.uncaptured_from.take());
        if let Some(from) = if self.is_base { Some(Offset(0)) } else { uncaptured } {
            object::aborted_pages(partition, from).for_each(|(key, page)| self.out.push(&key, Some(&page)));
        }
    }
}

impl Changes {
    /// Called before a partition changes.
    pub(crate) fn before_change(&mut self, partition: &mut Partition) {
        if let Some(capture) = &mut self.capture
            && partition.captured < self.generation
        {
            if capture.wants(self.generation, partition) {
                capture.write(partition);
            }
            partition.captured = self.generation;
            partition.dirty = false;
        }
        if !partition.dirty {
            partition.dirty = true;
            self.partitions.push(partition.id);
        }
    }

    /// Called for a new partition.
    pub(crate) fn made(&mut self, partition: &mut Partition) {
        partition.captured = self.generation;
        partition.dirty = true;
        self.partitions.push(partition.id);
    }

    /// Called before a partition is dropped.
    pub(crate) fn dropped(&mut self, partition: &mut Partition) {
        self.before_change(partition);
        self.gone.push(partition.id);
    }

    pub(crate) fn topic(&mut self, id: TopicId) {
        self.topics.insert(id);
    }

    pub(crate) fn hosted(&mut self, id: TopicId) {
        self.hosted.insert(id);
    }

    pub(crate) fn pair(&mut self, which: u8, key: &Bytes) {
        self.pairs.insert((which, key.clone()));
    }
}

/// A store's key-value pairs, sorted by key.
pub(crate) fn pairs_of(machine: &dyn StateStore) -> BTreeMap<Bytes, Bytes> {
    let mut pairs = BTreeMap::new();
    machine.snapshot(&mut |pair: KvPair| {
        if let Some(value) = pair.value {
            pairs.insert(pair.key, value);
        }
    });
    pairs
}

impl State {
    /// Starts capturing the current state: everything for a base, or the changes since the previous cut.
    ///
    /// # Panics
    /// If a capture is already running.
    pub(crate) fn begin_capture(&mut self, is_base: bool) {
        assert!(self.changes.capture.is_none(), "one capture at a time");
        let changes = &mut self.changes;
        changes.generation += 1;
        let changed = std::mem::take(&mut changes.partitions);
        let gone = std::mem::take(&mut changes.gone);
        let topics = std::mem::take(&mut changes.topics);
        let hosted = std::mem::take(&mut changes.hosted);
        let pairs = std::mem::take(&mut changes.pairs);
        let routes = std::mem::take(&mut changes.routes);
        let mut capture = Capture {
            is_base,
            all_from: is_base.then_some(PartitionId(0)),
            // A base visits everything.
            changed: if is_base { Vec::new() } else { changed },
            topics: Vec::new(),
            hosted: Vec::new(),
            routes: is_base.then(|| RoutesWalk::of(&self.routes)),
            bindings: if is_base { Default::default() } else { routes.bindings.into_iter() },
            out: ObjectBuffer::default(),
        };
        let meta = object::encode_meta(self.partition_next, self.producer_next, self.queue_ms);
        capture.out.push(&object::key_meta(), Some(&meta));
        if is_base {
            capture.topics = self.topics.all().cloned().collect();
            capture.hosted = self.hosted.values().map(|topic| topic.hosted.clone()).collect();
            for (which, hosted) in &self.stores {
                hosted.store().snapshot(&mut |pair| {
                    capture.out.push(&object::key_pair(*which, &pair.key), pair.value.as_deref())
                });
            }
        } else {
            for id in topics {
                match self.topics.get(id) {
                    Some(topic) => capture.topics.push(topic.clone()),
                    None => capture.out.push(&object::key_topic(id), None),
                }
            }
            for id in hosted {
                match self.hosted.get(&id) {
                    Some(topic) => capture.hosted.push(topic.hosted.clone()),
                    None => capture.out.push(&object::key_hosted(id), None),
                }
            }
            for id in routes.exchanges {
                let written = self.routes.survivor(id).map(|survivor| written_route(&survivor).1);
                capture.out.push(&object::key_exchange(id), written.as_deref());
            }
            gone.into_iter().for_each(|id| capture.out.push(&object::key_partition(id), None));
            for (which, key) in pairs {
                let value = self.store(which).and_then(|store| store.get(&key));
                capture.out.push(&object::key_pair(which, &key), value.as_deref());
            }
        }
        self.changes.capture = Some(capture);
    }

    /// Encodes up to `objects_max` more objects. Returns the capture once it is complete.
    pub(crate) fn continue_capture(&mut self, objects_max: usize) -> Option<ObjectBuffer> {
        let generation = self.changes.generation;
        let capture = self.changes.capture.as_mut()?;
        let mut left = objects_max;
        while left > 0
            && let Some(topic) = capture.topics.pop()
        {
            left -= 1;
            capture.out.push(&object::key_topic(topic.id), Some(&object::encode_topic(&topic)));
        }
        while left > 0
            && let Some(hosted) = capture.hosted.pop()
        {
            left -= 1;
            capture.out.push(&object::key_hosted(hosted.topic), Some(&object::encode_hosted(&hosted)));
        }
        while left > 0
            && let Some((number, binding)) = capture.bindings.next()
        {
            left -= 1;
            let binding = binding.filter(|_| !planted(Bug::BindingsLeftOutOfCheckpoint));
            let written = binding.map(|binding| object::encode_binding(&binding));
            capture.out.push(&object::key_binding(number), written.as_deref());
        }
        if left > 0
            && let Some(walk) = &mut capture.routes
        {
            let out = &mut capture.out;
            let count = walk.next(left, &mut |survivor| {
                if planted(Bug::BindingsLeftOutOfCheckpoint) && matches!(survivor, DurableRoute::Binding(_)) {
                    return;
                }
                let (key, value) = written_route(&survivor);
                out.push(&key, Some(&value));
            });
            if count < left {
                capture.routes = None;
            }
            left = left.saturating_sub(count);
        }
        while left > 0 {
            left -= 1;
            let id = match capture.all_from {
                Some(from) => {
                    let id = self.partitions.ids.range(from..).next().copied();
                    capture.all_from = id.map(|id| PartitionId(id.0.saturating_add(1)));
                    id
                }
                None => capture.changed.pop(),
            };
            let Some(id) = id else {
                debug_assert!(
                    capture.topics.is_empty() && capture.hosted.is_empty() && capture.routes.is_none(),
                    "a capture ends only once it has encoded all topics and routes"
                );
                return self.changes.capture.take().map(|capture| capture.out);
            };
            let Some(partition) = self.partitions.by_id.get_mut(&id) else { continue };
            if capture.wants(generation, partition) {
                capture.write(partition);
                partition.dirty = false;
            }
            partition.captured = generation;
        }
        None
    }
}
