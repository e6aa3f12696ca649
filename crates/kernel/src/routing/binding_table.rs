// SPDX-License-Identifier: Apache-2.0
//! One topic's routing state: its bindings, and the index that matches messages against them.
//!
//! Owns: the index for each routing kind, and the bindings by destination and key.
//! Must not know: other topics.
//!
//! Invariant: the index is a function of the bindings.

use crate::collections::sorted_list::{Position, SortedList};
use crate::routing::hash::HashTable;
use crate::routing::headers::HeaderTable;
use crate::routing::members::{ByKey, Members};
use crate::routing::shapes::Shapes;
use crate::routing::trie::Trie;
use crate::routing::{Arguments, Binding, BindingPosition, Destination, HashOf, Kind, Message};
use model::{NamespaceId, PartitionId};
use std::sync::Arc;

#[derive(Clone, Debug)]
enum Table {
    Direct(ByKey),
    Fanout(Members),
    Pattern(Trie),
    Headers(HeaderTable),
    Hash(HashTable),
}

/// A topic's bindings and their index. Cloning is O(1).
#[derive(Clone, Debug)]
pub(super) struct BindingTable {
    pub(super) name: (NamespaceId, Arc<str>),
    pub(super) kind: Kind,
    /// Receives messages that match no binding. That topic need not exist.
    pub(super) alternate: Option<(NamespaceId, Arc<str>)>,
    /// The log that also receives every message, regardless of bindings.
    pub(super) log: Option<PartitionId>,
    /// By destination, key and number.
    bindings: SortedList<Arc<Binding>>,
    count: usize,
    table: Table,
    pub(super) shapes: Shapes,
}

impl BindingTable {
    pub(super) fn new(
        name: (NamespaceId, Arc<str>),
        kind: Kind,
        alternate: Option<(NamespaceId, Arc<str>)>,
    ) -> BindingTable {
        let table = match kind {
            Kind::Direct => Table::Direct(ByKey::default()),
            Kind::Fanout => Table::Fanout(Members::default()),
            Kind::Pattern => Table::Pattern(Trie::default()),
            Kind::Headers => Table::Headers(HeaderTable::default()),
            Kind::Hash(ref of) => Table::Hash(HashTable::new(of)),
        };
        BindingTable {
            name,
            kind,
            alternate,
            log: None,
            bindings: SortedList::default(),
            count: 0,
            table,
            shapes: Shapes::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// The position of a binding with these fields, whether or not it exists.
    fn position(&self, destination: Destination, key: &[u8], number: u64) -> Position {
        let wanted = (destination, key, number);
        self.bindings.partition_point(|known| (known.destination, &*known.key, known.number) < wanted)
    }

    /// All bindings with this destination and key.
    pub(super) fn alike(&self, destination: Destination, key: &[u8]) -> impl Iterator<Item = &Arc<Binding>> + use<'_> {
        // Find the end by its position. Comparing the key of each of thousands of bindings would be slow for long keys.
        let end = self.bindings.get(self.position(destination, key, u64::MAX));
        let from = self.bindings.iter_from(self.position(destination, key, 0));
        from.take_while(move |known| end.is_none_or(|end| !Arc::ptr_eq(known, end)))
    }

    pub(super) fn find(
        &self,
        destination: Destination,
        key: &Arc<[u8]>,
        arguments: &Arguments,
    ) -> Option<&Arc<Binding>> {
        let is_same = |known: &Arguments| (&known.stored, known.converter) == (&arguments.stored, arguments.converter);
        self.alike(destination, key).find(|binding| is_same(&binding.arguments))
    }

    /// All bindings, sorted by destination and key.
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Binding>> {
        self.bindings.iter()
    }

    /// The bindings after this destination and key, or all bindings.
    pub(super) fn behind(&self, place: Option<&BindingPosition>) -> impl Iterator<Item = &Arc<Binding>> {
        let is_passed =
            |known: &Arc<Binding>| place.is_some_and(|(to, key)| (known.destination, &known.key) <= (*to, key));
        self.bindings.iter_from(self.bindings.partition_point(is_passed))
    }

    /// The bindings that lead to `destination`.
    pub(super) fn leading_to(&self, destination: Destination) -> Vec<Arc<Binding>> {
        self.bindings_to(destination).cloned().collect()
    }

    pub(super) fn bindings_to(&self, destination: Destination) -> impl Iterator<Item = &Arc<Binding>> {
        let from = self.bindings.iter_from(self.position(destination, &[], 0));
        from.take_while(move |known| known.destination == destination)
    }

    /// Adds a binding, which must not exist yet.
    pub(super) fn add(&mut self, binding: &Arc<Binding>) {
        self.bindings.insert(self.position(binding.destination, &binding.key, binding.number), binding.clone());
        self.count += 1;
        let destination = binding.target();
        match &mut self.table {
            Table::Direct(by_key) => by_key.change(&binding.key, |members| members.add(destination)),
            Table::Fanout(members) => members.add(destination),
            Table::Pattern(trie) => {
                trie.add(&binding.key, destination);
                self.shapes.add(binding);
            }
            Table::Headers(headers) => headers.add(binding),
            Table::Hash(hash) => hash.add(binding),
        }
    }

    /// Removes a binding, which must exist.
    pub(super) fn remove(&mut self, binding: &Arc<Binding>) {
        let removed = self.bindings.remove(self.position(binding.destination, &binding.key, binding.number));
        debug_assert!(Arc::ptr_eq(&removed, binding), "bindings with one destination and key have distinct numbers");
        self.count -= 1;
        let destination = binding.target();
        match &mut self.table {
            Table::Direct(by_key) => by_key.change(&binding.key, |members| members.remove(destination)),
            Table::Fanout(members) => members.remove(destination),
            Table::Pattern(trie) => {
                trie.remove(&binding.key, destination);
                self.shapes.remove(binding);
            }
            Table::Headers(headers) => headers.remove(binding),
            Table::Hash(hash) => hash.remove(binding),
        }
    }

    /// True if routing depends only on a message's keys.
    pub(super) fn by_key_alone(&self) -> bool {
        matches!(
            self.kind,
            Kind::Direct | Kind::Fanout | Kind::Pattern | Kind::Hash(HashOf::Key | HashOf::UnweightedKey)
        )
    }

    /// Visits the destination of each matching binding, possibly more than once. The result may be incomplete if
    /// `steps_left` reaches zero.
    pub(super) fn each(&self, message: &Message<'_>, steps_left: &mut usize, take: &mut impl FnMut(Destination)) {
        *steps_left = steps_left.saturating_sub(1);
        match &self.table {
            Table::Direct(by_key) => message.keys.iter().for_each(|key| by_key.each(key, take)),
            Table::Fanout(members) => members.each(take),
            Table::Pattern(trie) => message.keys.iter().for_each(|key| {
                trie.each(key, steps_left, take);
            }),
            Table::Headers(headers) => headers.each(message.headers, take),
            Table::Hash(hash) => {
                if let Kind::Hash(of) = &self.kind
                    && let Some(destination) = hash.of(&of.value(message))
                {
                    take(destination);
                }
            }
        }
    }

    /// Number of bindings in the hash index.
    pub(super) fn hash_len(&self) -> usize {
        match &self.table {
            Table::Hash(hash) => hash.len(),
            _ => 0,
        }
    }

    #[cfg(test)]
    pub(super) fn table_is_empty(&self) -> bool {
        match &self.table {
            Table::Direct(by_key) => by_key.is_empty(),
            Table::Fanout(members) => members.is_empty(),
            Table::Pattern(trie) => trie.is_empty(),
            Table::Headers(headers) => headers.is_empty(),
            Table::Hash(hash) => hash.len() == 0,
        }
    }
}
