// SPDX-License-Identifier: Apache-2.0
//! Counts the bindings of each reading head by source topic.
//!
//! Owns: the counts. Must not know: why a head wants to learn the topic of another head's records.

use crate::api::origin::Origin;
use crate::routing::Binding;
use model::TopicId;
use rpds::RedBlackTreeMapSync;
use std::collections::BTreeMap;

/// One persistent map for each head, so a clone is cheap.
#[derive(Clone, Debug, Default)]
pub(super) struct Readers(BTreeMap<Origin, RedBlackTreeMapSync<TopicId, isize>>);

impl Readers {
    pub(super) fn count(&mut self, binding: &Binding, change: isize) {
        let Some(reader) = binding.arguments.reader else { return };
        let sources = self.0.entry(reader).or_default();
        let count = sources.get(&binding.source).copied().unwrap_or(0) + change;
        if count > 0 {
            sources.insert_mut(binding.source, count);
        } else {
            sources.remove_mut(&binding.source);
        }
    }

    /// Resolves the topic only if another head has bindings, so a broker with one protocol pays no lookup.
    pub(super) fn has_other(&self, writer: Origin, topic: impl Fn() -> Option<TopicId>) -> bool {
        let mut others = self.0.iter().filter(|(reader, _)| **reader != writer);
        others.any(|(_, sources)| topic().is_some_and(|topic| sources.contains_key(&topic)))
    }
}
