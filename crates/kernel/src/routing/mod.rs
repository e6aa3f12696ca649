// SPDX-License-Identifier: Apache-2.0
//! Routing decides which queues receive a message, before anything is appended.
//!
//! Owns: exchanges, their bindings, and the traversal from topic to topic.
//! Must not know: what a queue is, whether it accepts the message, or how a protocol encodes arguments.
//!
//! A topic's routing state, its *binding table*, has one kind: `Direct` (equal key), `Fanout` (always), `Pattern`
//! (`trie.rs`), `Headers` (`headers.rs`) or `Hash` (`hash.rs`). A binding leads to a queue or to another topic, which
//! routes the same message by its own rules.
//!
//! ```text
//! route(topic) -> its binding table -> queues              each queue once, however many bindings lead there
//!                           -> topics not yet seen -> their facets ...      so cycles end
//!                           -> no match: the alternate topic, if it exists
//! ```
//! Only a topic's own bindings decide whether its alternate is used. A matching binding counts even if its destination
//! topic matches nothing. All of this follows RabbitMQ. The one addition is a topic's own log, which also receives each
//! message.
//!
//! A *converting* binding yields its own id in place of its destination (`conversions.rs`).
//!
//! All tables are persistent, so a clone is an O(1) snapshot. The WAL stores routing results, so replay never
//! routes. Changes cannot fail: a binding from an unknown topic is ignored.
//!
//! Invariants:
//!   1. `version` grows with every change. The same version, topic and message always give the same queues.
//!   2. A binding table's index is a function of its bindings (`binding_table.rs`).

mod binding_table;
mod conversions;
mod destinations;
mod hash;
mod headers;
mod members;
mod patch;
mod readers;
mod shapes;
#[cfg(test)]
mod tests;
mod trie;

pub use conversions::CONVERSION_IDS;
pub use destinations::{Destinations, Set};
pub use headers::{HeaderConditions, Matching, PAIRS_MAX, Value};

use crate::api::origin::Origin;
use crate::collections::sorted_map::Multiset;
use binding_table::BindingTable;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use foldhash::fast::FixedState;
use model::shares::{SharedLimit, Usage};
use model::{NamespaceId, PartitionId, TopicId};
use readers::Readers;
use rpds::{HashTrieMapSync, RedBlackTreeMapSync};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum length of a binding key. A message's key may be longer; each of its words costs steps.
pub const KEY_BYTES_MAX: usize = 65_535;
/// Maximum words in a pattern, because the trie recurses once per word. A key of 255 bytes never has more.
pub const KEY_WORDS_MAX: usize = 256;
/// Maximum bindings in one `Router`, at about 500 bytes each. Further bindings are rejected.
pub const BINDINGS_MAX: usize = 4_000_000;
/// Maximum bindings that differ only in their arguments, because a lookup scans them. Further bindings are rejected.
pub const ALIKE_MAX: usize = 10_000;

/// A message with at most this many words in its keys always routes, so no user's bindings can block the message.
/// The cost of such a route is bounded when a binding is made (`shapes.rs`).
const ORDINARY_WORDS_MAX: usize = 32;
/// Step budget of a message with more words. A step visits a pattern node or a topic, and takes tens of nanoseconds.
/// A message over budget is rejected, never partially routed.
pub const STEPS_MAX: usize = 32_768;

/// Maximum binding changes that a cached route can catch up on. After more changes, a new route is cheaper.
const REBOUND_MAX: usize = 128;

/// The target of a binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, BorshDeserialize)]
pub enum Destination {
    Queue(PartitionId),
    Topic(TopicId),
}

/// A topic's routing algorithm.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Kind {
    Direct,
    Fanout,
    Pattern,
    Headers,
    Hash(HashOf),
}

/// The message field to hash.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum HashOf {
    /// The first routing key.
    Key,
    Header(Arc<[u8]>),
    MessageId,
    CorrelationId,
    Timestamp,
    /// The first routing key, and every binding has the weight 1, whatever its key. Needs format 5.
    UnweightedKey,
}

impl HashOf {
    /// A missing field counts as empty, so all messages without it go to the same destination.
    fn value<'a>(&self, message: &Message<'a>) -> Cow<'a, [u8]> {
        let value = match self {
            HashOf::Key | HashOf::UnweightedKey => message.keys.first().copied(),
            HashOf::Header(name) => {
                let mut named = message.headers.iter().rev().filter(|(known, _)| **known == **name);
                return Cow::Owned(named.next().map_or(Vec::new(), |(_, value)| value.as_bytes()));
            }
            HashOf::MessageId => message.message_id,
            HashOf::CorrelationId => message.correlation_id,
            HashOf::Timestamp => message.timestamp,
        };
        Cow::Borrowed(value.unwrap_or_default())
    }
}

/// The routing inputs of a message.
#[derive(Clone, Copy, Debug, Default)]
pub struct Message<'a> {
    /// At least one, usually one.
    pub keys: &'a [&'a [u8]],
    /// The last value of a repeated name wins.
    pub headers: &'a [(&'a [u8], Value<'a>)],
    pub message_id: Option<&'a [u8]>,
    pub correlation_id: Option<&'a [u8]>,
    /// As decimal text.
    pub timestamp: Option<&'a [u8]>,
}

/// A binding's arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Arguments {
    /// The head's own encoding of the arguments, which is part of the binding's identity.
    pub stored: Bytes,
    /// The conditions for header routing.
    pub asked: HeaderConditions,
    /// The head that reads through this binding. The source then names itself in the records of every other origin
    /// ([`crate::api::queue::Delivery::topic`]), at the cost of a copy for each delivery.
    pub reader: Option<Origin>,
    /// The coordinator that rewrites the records on their way ([`crate::api::coordinator::Converter::convert`]).
    /// `stored` holds that coordinator's options. The destination is a log or an exchange, never a queue.
    pub converter: Option<u8>,
}

/// One binding.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Binding {
    pub source: TopicId,
    pub destination: Destination,
    pub key: Arc<[u8]>,
    pub arguments: Arguments,
    /// The user who created the binding, if any.
    pub user: Option<Arc<str>>,
    /// Creation order.
    pub number: u64,
}

/// The sort key of a topic's bindings. Bindings that differ only in their arguments share it.
pub type BindingPosition = (Destination, Arc<[u8]>);

/// The reason why a binding is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum BindError {
    NoSource,
    NoDestination,
    /// The key has too many bytes, or a pattern has more than [`KEY_WORDS_MAX`] words.
    KeyTooLong {
        bytes_max: usize,
    },
    /// The user already has `max` different arrangements of wildcards on this topic.
    TooManyWildcards {
        max: usize,
    },
    TooManyHeaders {
        max: usize,
    },
    /// The key is not a weight between 1 and `max`.
    NotAWeight {
        max: u32,
    },
    TooMany {
        max: usize,
    },
}

/// Why a message cannot be routed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteError {
    /// There is no such topic.
    NotFound,
    /// Routing this message exceeds the step budget.
    TooCostly { steps_max: usize },
}

/// The result of routing a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routed {
    /// Sorted and unique.
    pub queues: Vec<PartitionId>,
    /// At this version the result depends only on the keys, so it can be cached.
    pub by_key_alone: bool,
    /// The topics that the message visited.
    pub topics: Vec<TopicId>,
}

/// The routing tables of all topics in a shard.
#[derive(Clone, Debug)]
pub struct Router {
    topics: HashTrieMapSync<TopicId, Arc<BindingTable>, FixedState>,
    by_name: HashTrieMapSync<(NamespaceId, Arc<str>), TopicId, FixedState>,
    /// Reverse index: the number of bindings per destination and source.
    into: Multiset<(Destination, TopicId)>,
    readers: Readers,
    /// The converting bindings, by [`Binding::conversion_id`].
    conversions: RedBlackTreeMapSync<PartitionId, Arc<Binding>>,
    bindings: usize,
    number_next: u64,
    version: u64,
    /// The queue whose bindings changed in each of the versions that lead up to `rebound_version`.
    rebound: VecDeque<PartitionId>,
    rebound_version: u64,
}

impl Default for Router {
    fn default() -> Router {
        Router {
            topics: HashTrieMapSync::new_with_hasher_and_ptr_kind(FixedState::with_seed(0)),
            by_name: HashTrieMapSync::new_with_hasher_and_ptr_kind(FixedState::with_seed(0)),
            into: Multiset::default(),
            readers: Readers::default(),
            conversions: RedBlackTreeMapSync::default(),
            bindings: 0,
            number_next: 0,
            version: 0,
            rebound: VecDeque::new(),
            rebound_version: 0,
        }
    }
}

impl Binding {
    /// Checks that this new binding's user may take one more place in a limit that `others` fill.
    fn check_share<'a>(
        &self,
        limit: SharedLimit,
        others: impl Iterator<Item = &'a Arc<Binding>>,
    ) -> Result<(), BindError> {
        let usage = Usage::count(others.map(|other| &other.user), &self.user);
        if limit.admits(usage) { Ok(()) } else { Err(BindError::TooMany { max: usage.own as usize }) }
    }
}

impl Router {
    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn binding_count(&self) -> usize {
        self.bindings
    }

    /// True if a head other than `writer` reads through a binding from this topic.
    pub fn has_other_reader(&self, namespace: NamespaceId, topic: &Arc<str>, writer: Origin) -> bool {
        self.readers.has_other(writer, || self.by_name.get(&(namespace, topic.clone())).copied())
    }

    /// Number of bindings from a topic.
    pub fn bindings_from(&self, topic: TopicId) -> usize {
        self.topics.get(&topic).map_or(0, |binding_table| binding_table.len())
    }

    /// True if a binding leads straight from the topic to the queue.
    pub fn has_binding(&self, topic: TopicId, queue: PartitionId) -> bool {
        self.into.contains((Destination::Queue(queue), topic))
    }

    /// The bindings from a topic, sorted by destination and key.
    pub fn from(&self, topic: TopicId) -> impl Iterator<Item = &Arc<Binding>> {
        self.topics.get(&topic).into_iter().flat_map(|binding_table| binding_table.all())
    }

    /// Like `from`, but starts after this destination and key.
    pub fn from_behind(&self, topic: TopicId, place: Option<&BindingPosition>) -> impl Iterator<Item = &Arc<Binding>> {
        self.topics.get(&topic).into_iter().flat_map(move |binding_table| binding_table.behind(place))
    }

    /// The topics that have bindings to `destination`, each with the number of those bindings.
    pub fn sources(&self, destination: Destination) -> impl Iterator<Item = (TopicId, usize)> {
        let from = self.into.counts_from((destination, TopicId([0; 16])));
        from.take_while(move |((to, _), _)| *to == destination).map(|((_, source), count)| (source, count as usize))
    }

    /// The bindings that lead to a destination, by source, then key.
    pub fn leading_to(&self, destination: Destination) -> Vec<Arc<Binding>> {
        self.bindings_to(destination).cloned().collect()
    }

    /// Like [`Router::leading_to`], for a caller that may stop early.
    pub(crate) fn bindings_to(&self, destination: Destination) -> impl Iterator<Item = &Arc<Binding>> {
        self.sources(destination)
            .filter_map(|(source, _)| self.topics.get(&source))
            .flat_map(move |binding_table| binding_table.bindings_to(destination))
    }

    /// Adds a topic or updates its alternate. Changing the kind drops the topic's bindings.
    pub fn put_topic(
        &mut self,
        topic: TopicId,
        namespace: NamespaceId,
        name: &Arc<str>,
        kind: Kind,
        alternate: Option<Arc<str>>,
    ) {
        let alternate = alternate.map(|alternate| (namespace, alternate));
        if self.topics.get(&topic).is_some_and(|binding_table| binding_table.kind != kind) {
            self.remove_topic(topic);
        }
        self.version += 1;
        let mut binding_table = match self.topics.get(&topic) {
            Some(binding_table) => BindingTable::clone(binding_table),
            None => BindingTable::new((namespace, name.clone()), kind, None),
        };
        binding_table.alternate = alternate;
        self.by_name.insert_mut(binding_table.name.clone(), topic);
        self.topics.insert_mut(topic, Arc::new(binding_table));
    }

    /// Sets the log that also receives every message of the topic. Explicit bindings to that log override this and
    /// filter instead.
    pub fn set_log(&mut self, topic: TopicId, log: Option<PartitionId>) {
        let Some(binding_table) = self.topics.get(&topic).filter(|binding_table| binding_table.log != log) else {
            return;
        };
        let mut binding_table = BindingTable::clone(binding_table);
        binding_table.log = log;
        self.version += 1;
        self.topics.insert_mut(topic, Arc::new(binding_table));
    }

    /// Removes a topic and all bindings from and to it. Returns those bindings.
    pub fn remove_topic(&mut self, topic: TopicId) -> Vec<Arc<Binding>> {
        let Some(binding_table) = self.topics.get(&topic).cloned() else { return Vec::new() };
        self.version += 1;
        let mut gone = self.remove_destination(Destination::Topic(topic));
        // Look the bindings up again, because a binding to the topic itself was just removed.
        let own: Vec<Arc<Binding>> = self.from(topic).cloned().collect();
        for binding in own {
            self.forget(&binding);
            gone.push(binding);
        }
        self.topics.remove_mut(&topic);
        if self.by_name.get(&binding_table.name) == Some(&topic) {
            self.by_name.remove_mut(&binding_table.name);
        }
        gone
    }

    /// Removes and returns all bindings to a queue or topic.
    pub fn remove_destination(&mut self, destination: Destination) -> Vec<Arc<Binding>> {
        let gone = self.leading_to(destination);
        for of_source in gone.chunk_by(|one, other| one.source == other.source) {
            self.binding_changed(destination);
            of_source.iter().for_each(|binding| self.remove(binding));
        }
        gone
    }

    /// Starts a new version, and remembers a queue's change for `patch.rs`.
    fn binding_changed(&mut self, destination: Destination) {
        self.version += 1;
        let Destination::Queue(queue) = destination else { return };
        if self.rebound_version + 1 != self.version {
            self.rebound.clear();
        } else if self.rebound.len() == REBOUND_MAX {
            self.rebound.pop_front();
        }
        self.rebound.push_back(queue);
        self.rebound_version = self.version;
    }

    /// Copies the binding table only if a snapshot shares it.
    fn table_mut(&mut self, topic: TopicId) -> Option<&mut BindingTable> {
        self.topics.get_mut(&topic).map(Arc::make_mut)
    }

    /// Removes a binding, which must exist.
    fn remove(&mut self, binding: &Arc<Binding>) {
        if let Some(binding_table) = self.table_mut(binding.source) {
            binding_table.remove(binding);
            self.forget(binding);
        }
    }

    fn forget(&mut self, binding: &Binding) {
        self.bindings -= 1;
        self.readers.count(binding, -1);
        self.forget_conversion(binding);
        self.into.remove((binding.destination, binding.source));
    }

    /// Validates a new binding and returns true if it already exists. The caller checks that a destination queue
    /// exists.
    pub fn check(
        &self,
        source: TopicId,
        destination: Destination,
        key: &Arc<[u8]>,
        arguments: &Arguments,
    ) -> Result<bool, BindError> {
        let binding_table = self.topics.get(&source).ok_or(BindError::NoSource)?;
        if let Destination::Topic(topic) = destination
            && !self.topics.contains_key(&topic)
        {
            return Err(BindError::NoDestination);
        }
        if key.len() > KEY_BYTES_MAX {
            return Err(BindError::KeyTooLong { bytes_max: KEY_BYTES_MAX });
        }
        match binding_table.kind {
            Kind::Pattern if key.split(|byte| *byte == b'.').count() > KEY_WORDS_MAX => {
                return Err(BindError::KeyTooLong { bytes_max: KEY_BYTES_MAX });
            }
            Kind::Headers if arguments.asked.len() > PAIRS_MAX => {
                return Err(BindError::TooManyHeaders { max: PAIRS_MAX });
            }
            Kind::Hash(ref of) if *of != HashOf::UnweightedKey && hash::weight(key).is_none() => {
                return Err(BindError::NotAWeight { max: hash::WEIGHT_MAX });
            }
            _ => {}
        }
        if binding_table.find(destination, key, arguments).is_some() {
            return Ok(true);
        }
        let alike = binding_table.alike(destination, key).count();
        for (count, max) in
            [(self.bindings, BINDINGS_MAX), (alike, ALIKE_MAX), (binding_table.hash_len(), hash::BINDINGS_MAX)]
        {
            if count >= max {
                return Err(BindError::TooMany { max });
            }
        }
        Ok(false)
    }

    /// Checks that a new binding stays within its user's share of the conversions, of a hash exchange's bindings, of
    /// the bindings that differ only in their arguments, and of a topic's routing cost.
    pub fn check_cost(&self, binding: &Binding) -> Result<(), BindError> {
        if binding.arguments.converter.is_some() {
            self.check_conversion_count(binding)?;
        }
        let Some(binding_table) = self.topics.get(&binding.source) else { return Ok(()) };
        let alike = binding_table.alike(binding.destination, &binding.key);
        binding.check_share(SharedLimit::new(ALIKE_MAX as u64), alike)?;
        if matches!(binding_table.kind, Kind::Hash(_)) {
            binding.check_share(SharedLimit::new(hash::BINDINGS_MAX as u64), binding_table.all())?;
        }
        match binding_table.kind != Kind::Pattern || binding_table.shapes.admits(binding) {
            true => Ok(()),
            false => Err(BindError::TooManyWildcards { max: shapes::SHAPES_MAX }),
        }
    }

    /// The number of the next binding.
    pub fn number_next(&self) -> u64 {
        self.number_next + 1
    }

    /// Adds a binding. Returns true if it is new.
    pub fn bind(&mut self, binding: Arc<Binding>) -> bool {
        let Binding { source, destination, key, arguments, number, .. } = &*binding;
        if self.find(*source, *destination, key, arguments).is_some() {
            return false;
        }
        let Some(binding_table) = self.table_mut(*source) else { return false };
        binding_table.add(&binding);
        self.binding_changed(*destination);
        self.number_next = self.number_next.max(*number);
        self.bindings += 1;
        self.readers.count(&binding, 1);
        self.add_conversion(&binding);
        self.into.add((*destination, *source));
        true
    }

    /// Finds a binding by its identity, which excludes its user and number.
    pub fn find(
        &self,
        source: TopicId,
        destination: Destination,
        key: &Arc<[u8]>,
        arguments: &Arguments,
    ) -> Option<&Arc<Binding>> {
        self.topics.get(&source)?.find(destination, key, arguments)
    }

    /// Removes a binding. Returns true if it existed.
    pub fn unbind(
        &mut self,
        source: TopicId,
        destination: Destination,
        key: &Arc<[u8]>,
        arguments: &Arguments,
    ) -> bool {
        let Some(binding) = self.find(source, destination, key, arguments).cloned() else { return false };
        self.binding_changed(destination);
        self.remove(&binding);
        true
    }

    /// Computes the destination queues of a message published to `topic`.
    pub fn route(&self, topic: TopicId, message: &Message<'_>) -> Result<Routed, RouteError> {
        let is_ordinary = message.keys.iter().flat_map(|key| trie::words(key)).nth(ORDINARY_WORDS_MAX).is_none();
        let mut steps_left = if is_ordinary { usize::MAX } else { STEPS_MAX };
        let mut routed = Routed { by_key_alone: true, ..Routed::default() };
        let mut queues = Vec::new();
        // Most routes visit one topic, and few visit ten.
        let mut seen = vec![topic];
        let mut seen_many = hashbrown::HashSet::with_hasher(FixedState::with_seed(0));
        let mut first = Some(self.topics.get(&topic).ok_or(RouteError::NotFound)?);
        let mut at = 0;
        while let Some(binding_table) = first.take().or_else(|| self.topics.get(seen.get(at)?)) {
            let is_bound = |log: &PartitionId| self.into.contains((Destination::Queue(*log), seen[at]));
            queues.extend(binding_table.log.filter(|log| !is_bound(log)));
            at += 1;
            routed.by_key_alone &= binding_table.by_key_alone();
            let mut is_met = false;
            let mut see = |topic: TopicId, seen: &mut Vec<TopicId>| {
                const SCANNED_MAX: usize = 16;
                let is_new = if seen.len() < SCANNED_MAX {
                    !seen.contains(&topic)
                } else {
                    if seen_many.is_empty() {
                        seen_many.extend(seen.iter().copied());
                    }
                    seen_many.insert(topic)
                };
                if is_new && self.topics.contains_key(&topic) {
                    seen.push(topic);
                }
            };
            binding_table.each(message, &mut steps_left, &mut |destination| {
                is_met = true;
                match destination {
                    Destination::Queue(queue) => queues.push(queue),
                    Destination::Topic(topic) => see(topic, &mut seen),
                }
            });
            if steps_left == 0 {
                return Err(RouteError::TooCostly { steps_max: STEPS_MAX });
            }
            if !is_met && let Some(alternate) = binding_table.alternate.as_ref().and_then(|name| self.by_name.get(name))
            {
                see(*alternate, &mut seen);
            }
        }
        queues.sort_unstable();
        queues.dedup();
        self.keep_oldest_conversions(&mut queues);
        (routed.queues, routed.topics) = (queues, seen);
        Ok(routed)
    }
}
