// SPDX-License-Identifier: Apache-2.0
//! Converting bindings, which hand a record to a coordinator before the record reaches their destination.
//!
//! Owns: the ids that stand for these bindings in a route. Must not know: how a record is converted.
//!
//! A route is a sorted list of ids. A converting binding appears there under an id of its own, so the indexes and the
//! route cache need no special case, and a message that meets no such binding pays nothing.
//!
//! Invariant: a route has at most one converting binding for each destination, namely the oldest.

use crate::api::queue::VOLATILE_FROM;
use crate::routing::{BindError, Binding, Destination, Router};
use model::shares::SharedLimit;
use model::{NamespaceId, PartitionId};
use std::ops::Range;
use std::sync::Arc;

/// These ids lie above the ranges of all shards, and are never stored.
pub const CONVERSION_IDS: Range<u64> = 1 << 62..VOLATILE_FROM;

/// Maximum converting bindings in a namespace, so that one answer lists them all. Further bindings are rejected.
const CONVERSIONS_MAX: SharedLimit = SharedLimit::new(1_024);

impl Binding {
    /// The id of a converting binding in routes. Older bindings have lower ids.
    pub fn conversion_id(&self) -> Option<PartitionId> {
        self.arguments.converter.map(|_| PartitionId(CONVERSION_IDS.start | self.number))
    }

    /// The entry that a matching message gets in its route.
    pub(super) fn target(&self) -> Destination {
        self.conversion_id().map_or(self.destination, Destination::Queue)
    }
}

impl Router {
    pub fn has_conversions(&self) -> bool {
        !self.conversions.is_empty()
    }

    pub fn conversion(&self, id: PartitionId) -> Option<&Arc<Binding>> {
        self.conversions.get(&id)
    }

    /// The converting bindings of a namespace, oldest first.
    pub fn conversions_in(&self, namespace: NamespaceId) -> impl Iterator<Item = &Arc<Binding>> {
        let is_inside = move |binding_table: &Arc<super::BindingTable>| binding_table.name.0 == namespace;
        self.conversions.values().filter(move |binding| self.topics.get(&binding.source).is_some_and(is_inside))
    }

    /// Checks that a new converting binding stays within its user's share of the namespace's limit.
    pub(super) fn check_conversion_count(&self, binding: &Binding) -> Result<(), BindError> {
        let (namespace, _) = self.topics.get(&binding.source).ok_or(BindError::NoSource)?.name;
        binding.check_share(CONVERSIONS_MAX, self.conversions_in(namespace))
    }

    /// The further version keeps `patch.rs` from taking the change for a change of the destination's own bindings.
    pub(super) fn add_conversion(&mut self, binding: &Arc<Binding>) {
        if let Some(id) = binding.conversion_id() {
            self.conversions.insert_mut(id, binding.clone());
            self.version += 1;
        }
    }

    pub(super) fn forget_conversion(&mut self, binding: &Binding) {
        if let Some(id) = binding.conversion_id() {
            self.conversions.remove_mut(&id);
            self.version += 1;
        }
    }

    /// Overlapping bindings then give their destination one copy. `queues` must be sorted.
    pub(super) fn keep_oldest_conversions(&self, queues: &mut Vec<PartitionId>) {
        if !self.has_conversions() {
            return;
        }
        let mut reached = Vec::new();
        queues.retain(|id| {
            let binding = CONVERSION_IDS.contains(&id.0).then(|| self.conversion(*id)).flatten();
            let Some(Binding { destination, .. }) = binding.map(|binding| &**binding) else { return true };
            let is_first = !reached.contains(destination);
            reached.push(*destination);
            is_first
        });
    }
}
