// SPDX-License-Identifier: Apache-2.0
//! The memory that declared objects take: a memory charge for each kind of object, and the sums by namespace.
//!
//! Owns: the prices. Must not know: the budget (`journal/limits/capacity.rs`).
//!
//! A memory charge covers an object's peak, which comes during a checkpoint or a start. A node that accepted a set of
//! objects can therefore load that set within the same memory limit.
//! Invariant: a memory charge depends on the object alone, so a restarted node arrives at the same sums.

use crate::api::queue::{Exchange, QueueSettings};
use crate::catalog::Topic;
use crate::routing::Binding;
use model::NamespaceId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// At the peak, names and settings exist in the state, in a checkpoint's objects and in the checkpoint's file.
const COPIES: usize = 3;
/// A partition with its catalog row, its index entries and its checkpoint object.
const PARTITION_BYTES: usize = 768;
/// A topic, a queue or an exchange with its entries in the name tables.
const OBJECT_BYTES: usize = 1024;
const BINDING_BYTES: usize = 640;
/// One word of a pattern or one header condition adds a node to a routing index.
const INDEX_NODE_BYTES: usize = 192;
/// A stored setting takes two allocations besides its text.
const SETTING_BYTES: usize = 32;

/// The cost of one object, or of many.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    pub bytes: u64,
    pub queue_count: u64,
}

impl Footprint {
    pub fn of_topic(topic: &Topic) -> Footprint {
        let settings = topic.settings.stored.iter().map(|(name, value)| SETTING_BYTES + name.len() + value.len());
        let fixed_bytes = OBJECT_BYTES + topic.partitions.len() * PARTITION_BYTES;
        let footprint = Footprint::of(fixed_bytes, topic.name.len() + settings.sum::<usize>());
        Footprint { queue_count: topic.settings.is_queue.into(), ..footprint }
    }

    pub fn of_queue(name: &str, settings: &QueueSettings) -> Footprint {
        Footprint { queue_count: 1, ..Footprint::of(OBJECT_BYTES, name.len() + settings.stored.len()) }
    }

    pub fn of_exchange(topic: &Exchange) -> Footprint {
        let subjects = topic.settings.checks.iter().flat_map(|own| own.check.rules()).map(|rule| rule.subject.len());
        let filters = topic.settings.checks.iter().map(|own| INDEX_NODE_BYTES + own.filter.len());
        let check_bytes: usize = subjects.chain(filters).sum();
        Footprint::of(OBJECT_BYTES, topic.name.len() + topic.settings.stored.len() + check_bytes)
    }

    pub fn of_binding(binding: &Binding) -> Footprint {
        let node_count = binding.key.iter().filter(|byte| **byte == b'.').count() + binding.arguments.asked.len();
        // The index holds a second copy of the key and of the header conditions.
        let text_bytes = 2 * (binding.key.len() + binding.arguments.stored.len());
        Footprint::of(BINDING_BYTES + node_count * INDEX_NODE_BYTES, text_bytes)
    }

    fn of(fixed_bytes: usize, text_bytes: usize) -> Footprint {
        Footprint { bytes: (fixed_bytes + COPIES * text_bytes) as u64, queue_count: 0 }
    }

    pub fn plus(self, other: Footprint) -> Footprint {
        Footprint { bytes: self.bytes + other.bytes, queue_count: self.queue_count + other.queue_count }
    }

    /// The growth since `before`, which is never negative.
    pub fn beyond(self, before: Footprint) -> Footprint {
        Footprint {
            bytes: self.bytes.saturating_sub(before.bytes),
            queue_count: self.queue_count.saturating_sub(before.queue_count),
        }
    }
}

/// One sum for each owner in a namespace, and under `None` the sum of the whole namespace.
pub(crate) type Sums<T> = BTreeMap<(NamespaceId, Option<Arc<str>>), T>;

/// The summed footprints of one table of objects.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    bytes: u64,
    sums: Sums<Footprint>,
}

impl Tally {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn sums(&self) -> &Sums<Footprint> {
        &self.sums
    }

    /// The objects of one owner, or without an owner all objects of the namespace.
    pub fn of(&self, namespace: NamespaceId, owner: Option<&Arc<str>>) -> Footprint {
        self.sums.get(&(namespace, owner.cloned())).copied().unwrap_or_default()
    }

    /// Returns the tally's copy of an added owner's name, so that a million loaded queues can share one copy.
    pub(crate) fn shared_name(&self, namespace: NamespaceId, owner: Option<&Arc<str>>) -> Option<Arc<str>> {
        self.sums.get_key_value(&(namespace, owner.cloned())).and_then(|((_, name), _)| name.clone())
    }

    pub(crate) fn add(&mut self, namespace: NamespaceId, owner: Option<&Arc<str>>, footprint: Footprint) {
        self.bytes += footprint.bytes;
        for account in accounts(owner) {
            let sum = self.sums.entry((namespace, account.cloned())).or_default();
            *sum = sum.plus(footprint);
        }
    }

    pub(crate) fn remove(&mut self, namespace: NamespaceId, owner: Option<&Arc<str>>, footprint: Footprint) {
        debug_assert!(footprint.bytes <= self.of(namespace, owner).bytes, "the object was never added");
        self.bytes = self.bytes.saturating_sub(footprint.bytes);
        for account in accounts(owner) {
            match self.of(namespace, account).beyond(footprint) {
                Footprint { bytes: 0, .. } => self.sums.remove(&(namespace, account.cloned())),
                left => self.sums.insert((namespace, account.cloned()), left),
            };
        }
    }
}

/// An object counts for its namespace, and for its owner if the object has one.
fn accounts(owner: Option<&Arc<str>>) -> impl Iterator<Item = Option<&Arc<str>>> {
    [None].into_iter().chain(owner.map(Some))
}
