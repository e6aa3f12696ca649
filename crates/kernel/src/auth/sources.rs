// SPDX-License-Identifier: Apache-2.0
//! The sources of the topics and queues that the broker fills with other topics' records, such as dead letters.
//!
//! Owns: one home shard's index from a copy's name to its sources. Must not know: rules (`rights.rs` applies them).
//!
//! The shard builds the index from two stored facts, so recovery, backups and mirrors need not know the index:
//!
//! | Stored in | Lasts as long as |
//! |---|---|
//! | a coordinator's definition ([`crate::api::coordinator::Coordinator::copies`]) | the definition |
//! | a topic's settings ([`crate::api::command::TopicSettings::sources`]) | the topic |
//!
//! The first fact holds even if somebody deletes the copy and declares its name again. A topic can outlive the
//! definition, so the shard also writes the definition's sources into the topic. Sources are names, as in rules, and
//! thus outlast the deletion of a source.
//!
//! Invariant: an unchecked user creates only an object with stored sources or a reserved name ([`super::Original`]),
//! unless the code gives a reason ([`NoSources`]). `docs/internals/copies.md` lists all such objects.
//!
//! The catalog carries the index to other nodes, with one pair for each copy. Release 0.2.0 skips these pairs.
//! ```text
//! key: 200 | namespace id u64 | name text          value: source text, ...
//! ```

use crate::api::kv_pair::KvPair;
use crate::collections::trail::Trail;
use crate::format::v1::fields::{Fields, put_text};
use model::NamespaceId;
use rpds::RedBlackTreeMapSync;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const KEY_KIND: u8 = 200;

/// Says that the broker writes records of `source` to the topic or queue `name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyOf {
    pub namespace: NamespaceId,
    pub name: Arc<str>,
    pub source: Arc<str>,
}

/// The reason why a topic or queue that is declared with lifted rights names no sources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoSources {
    /// Clients fill the object with their own records, under their own rights.
    FilledByClients,
    /// No client can open the object, and its one reader asks about the source before each read.
    HiddenFromClients,
    /// The object stays empty until its coordinator stores a definition, whose `copies` name the sources.
    NamedByDefinition,
    /// An operator, or another node, has made the request and answers for it.
    Trusted,
}

/// The sources of one copy, each with the number of stored facts that name it.
type SourceCounts = BTreeMap<Arc<str>, u32>;

/// The copies of one namespace, by name.
pub(super) type Copies = RedBlackTreeMapSync<Arc<str>, SourceCounts>;

/// A clone is O(1). The definitions and topics behind the rows bound their number, and are charged to their owners.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sources {
    by_namespace: RedBlackTreeMapSync<NamespaceId, Copies>,
    trail: Trail<(NamespaceId, Arc<str>)>,
}

impl Sources {
    pub(super) fn is_empty(&self) -> bool {
        self.by_namespace.is_empty()
    }

    pub(crate) fn is_clone_of(&self, other: &Sources) -> bool {
        self.by_namespace.ptr_eq(&other.by_namespace)
    }

    pub(super) fn copies_in(&self, namespace: NamespaceId) -> Option<&Copies> {
        self.by_namespace.get(&namespace)
    }

    /// The direct sources of a name, sorted.
    pub(crate) fn of<'a>(&'a self, namespace: NamespaceId, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.counts(namespace, name).into_iter().flat_map(BTreeMap::keys).map(|source| &**source)
    }

    /// Adds 1 or -1 to the number of facts that name each of these sources.
    pub(crate) fn count<'a>(
        &mut self,
        namespace: NamespaceId,
        name: &Arc<str>,
        sources: impl IntoIterator<Item = &'a str>,
        change: i32,
    ) {
        let mut sources = sources.into_iter().peekable();
        if sources.peek().is_none() {
            return;
        }
        let mut counts = self.counts(namespace, name).cloned().unwrap_or_default();
        for source in sources {
            let count = counts.entry(source.into()).or_default();
            *count = count.saturating_add_signed(change);
        }
        counts.retain(|_, count| *count > 0);
        self.put(namespace, name.clone(), counts);
    }

    /// The names whose sources differ from those in `before`.
    fn changed_since(&self, before: &Sources) -> BTreeSet<(NamespaceId, Arc<str>)> {
        let every_name = || self.names().chain(before.names()).collect();
        let names = self.trail.difference(&before.trail).unwrap_or_else(every_name).into_iter();
        names.filter(|(namespace, name)| self.of(*namespace, name).ne(before.of(*namespace, name))).collect()
    }

    /// The sources that topics must store after the changes since `before`, by the topic's name.
    ///
    /// A topic keeps its records when the definition that filled it is deleted, and so keeps that definition's sources.
    /// It also takes over the sources of a source that has lost them. Otherwise the deletion of a topic in the middle
    /// of a chain would open the copies behind that topic.
    pub(crate) fn to_store<'a>(&'a self, before: &'a Sources) -> BTreeMap<(NamespaceId, Arc<str>), BTreeSet<&'a str>> {
        let mut names = self.changed_since(before);
        let mut shrunk = BTreeMap::<NamespaceId, BTreeSet<Arc<str>>>::new();
        for (namespace, name) in &names {
            let counts = self.counts(*namespace, name);
            if before.of(*namespace, name).any(|source| counts.is_none_or(|counts| !counts.contains_key(source))) {
                shrunk.entry(*namespace).or_default().insert(name.clone());
            }
        }
        for (namespace, shrunk) in &shrunk {
            let copies = self.copies_in(*namespace).into_iter().flatten();
            let behind = copies.filter(|(_, counts)| counts.keys().any(|source| shrunk.contains(source)));
            names.extend(behind.map(|(name, _)| (*namespace, name.clone())));
        }
        let mut by_name = BTreeMap::new();
        for (namespace, name) in names {
            let mut sources = BTreeSet::new();
            let mut open = Vec::from_iter(before.of(namespace, &name).chain(self.of(namespace, &name)));
            while let Some(source) = open.pop() {
                let is_new = *source != *name && sources.insert(source);
                if is_new && shrunk.get(&namespace).is_some_and(|shrunk| shrunk.contains(source)) {
                    open.extend(before.of(namespace, source));
                }
            }
            by_name.insert((namespace, name), sources);
        }
        by_name
    }

    /// The pairs that turn a replica of `before` into a replica of this index.
    pub(crate) fn pairs_since(&self, before: &Sources) -> impl Iterator<Item = KvPair> {
        self.changed_since(before).into_iter().map(|(namespace, name)| {
            let mut key = [&[KEY_KIND][..], &namespace.0.to_le_bytes()].concat();
            put_text(&mut key, &name);
            let mut value = Vec::new();
            self.of(namespace, &name).for_each(|source| put_text(&mut value, source));
            KvPair { key: key.into(), value: Some(value.into()) }
        })
    }

    /// Applies one of [`Sources::pairs_since`] to a replica, and skips the pairs of other tables.
    pub(crate) fn fold(&mut self, pair: &KvPair) {
        let Some(key) = pair.key.strip_prefix(&[KEY_KIND]) else { return };
        let mut key = Fields::of(key);
        let mut value = Fields::of(pair.value.as_deref().unwrap_or_default());
        let counts = std::iter::from_fn(|| (!value.is_empty() && !value.failed()).then(|| (value.text(), 1))).collect();
        self.put(NamespaceId(key.u64()), key.text(), counts);
    }

    fn counts(&self, namespace: NamespaceId, name: &str) -> Option<&SourceCounts> {
        self.copies_in(namespace)?.get(name)
    }

    fn names(&self) -> impl Iterator<Item = (NamespaceId, Arc<str>)> {
        self.by_namespace.iter().flat_map(|(namespace, copies)| copies.keys().map(|name| (*namespace, name.clone())))
    }

    fn put(&mut self, namespace: NamespaceId, name: Arc<str>, counts: SourceCounts) {
        self.trail.push((namespace, name.clone()));
        let copies = self.copies_in(namespace).cloned().unwrap_or_default();
        let copies = if counts.is_empty() { copies.remove(&name) } else { copies.insert(name, counts) };
        if copies.is_empty() {
            self.by_namespace.remove_mut(&namespace);
        } else {
            self.by_namespace.insert_mut(namespace, copies);
        }
    }
}
