// SPDX-License-Identifier: Apache-2.0
//! The routing part of a shard's state: exchanges and their bindings.
//!
//! Owns: their names, cascading changes, and which of them are durable.
//! Must not know: how a route is computed (`routing/`), or why something changes (`shard/queues/routes.rs`).
//!
//! A binding is durable if both of its ends are. Volatile objects use the same functions but are never logged. Deleting
//! a topic or queue removes its bindings without separate entries. An auto-delete is a decision and has its own entry.
//!
//! All tables are persistent maps, so a clone copies only the tally.
//!
//! Invariant: `router` contains exactly the topics in these tables.

use crate::api::queue::{Exchange, Lifetime, VOLATILE_FROM};
use crate::limits::footprint::{Footprint, Tally};
use crate::routing::{Binding, BindingPosition, Destination, Router};
use model::{Lsn, NamespaceId, PartitionId, TopicId};
use rpds::RedBlackTreeMapSync;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// One routing change, as logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RouteChange {
    /// Creates an exchange or changes its settings.
    Put(NamespaceId, Arc<Exchange>),
    /// Deletes an exchange and all bindings from and to it.
    Delete(TopicId),
    Bind(Arc<Binding>),
    Unbind(Arc<Binding>),
}

/// The durable routing objects changed since the last checkpoint cut.
#[derive(Debug, Default)]
pub struct RoutesChanged {
    pub exchanges: BTreeSet<TopicId>,
    /// By binding number. `None` marks a removal.
    pub bindings: BTreeMap<u64, Option<Arc<Binding>>>,
}

/// The exchanges by name and id, and their routing tables.
#[derive(Clone, Debug, Default)]
pub struct Routes {
    by_name: RedBlackTreeMapSync<(NamespaceId, Arc<str>), Arc<Exchange>>,
    by_id: RedBlackTreeMapSync<TopicId, (NamespaceId, Arc<Exchange>)>,
    router: Router,
    pub tally: Tally,
    /// An exchange has had a check since the start.
    pub has_had_checks: bool,
    /// The last frame that changed routing.
    pub last_lsn: Lsn,
}

impl Routes {
    pub fn router(&self) -> &Router {
        &self.router
    }

    pub fn named(&self, namespace: NamespaceId, name: &Arc<str>) -> Option<&Arc<Exchange>> {
        self.by_name.get(&(namespace, name.clone()))
    }

    pub fn get(&self, id: TopicId) -> Option<&Arc<Exchange>> {
        self.by_id.get(&id).map(|(_, exchange)| exchange)
    }

    pub(crate) fn with_namespace(&self, id: TopicId) -> Option<&(NamespaceId, Arc<Exchange>)> {
        self.by_id.get(&id)
    }

    /// Number of exchanges in all namespaces.
    pub fn len(&self) -> usize {
        self.by_id.size()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// A namespace's exchanges, sorted by name.
    pub fn of(&self, namespace: NamespaceId) -> impl Iterator<Item = &Arc<Exchange>> {
        let from = (namespace, Arc::from(""));
        let of = self.by_name.range(from..).take_while(move |((known, _), _)| *known == namespace);
        of.map(|(_, exchange)| exchange)
    }

    /// Like `of`, but starts after `name`.
    pub fn behind(&self, namespace: NamespaceId, name: &Option<Arc<str>>) -> impl Iterator<Item = &Arc<Exchange>> {
        let from =
            name.clone().map_or(Bound::Included((namespace, Arc::from(""))), |name| Bound::Excluded((namespace, name)));
        let of = self.by_name.range((from, Bound::Unbounded)).take_while(move |((known, _), _)| *known == namespace);
        of.map(|(_, exchange)| exchange)
    }

    /// An existing copy of the name of the binding's user, so that a million loaded bindings can share one copy.
    pub(super) fn shared_user(&self, binding: &Binding) -> Option<Arc<str>> {
        self.tally.shared_name(self.by_id.get(&binding.source)?.0, binding.user.as_ref())
    }

    fn survives(&self, id: TopicId) -> bool {
        self.get(id).is_some_and(|exchange| exchange.settings.life == Lifetime::Durable)
    }

    /// The topic, if it is durable.
    pub fn survivor(&self, id: TopicId) -> Option<DurableRoute<'_>> {
        let (namespace, exchange) = self.by_id.get(&id).filter(|_| self.survives(id))?;
        Some(DurableRoute::Exchange(*namespace, exchange))
    }

    /// True if a binding between these ends is durable.
    pub fn binding_survives(&self, source: TopicId, destination: Destination) -> bool {
        let there = match destination {
            Destination::Queue(queue) => queue.0 < VOLATILE_FROM,
            Destination::Topic(topic) => self.survives(topic),
        };
        there && self.survives(source)
    }

    /// The exchanges and the bindings that the log does not hold. The bindings are in order of their creation.
    #[expect(clippy::type_complexity, reason = "two lists")]
    pub(crate) fn volatile(&self) -> (Vec<(NamespaceId, Arc<Exchange>)>, Vec<Arc<Binding>>) {
        let topics = self.by_id.iter().filter(|(id, _)| !self.survives(**id)).map(|(_, topic)| topic.clone());
        let bindings = self.by_id.keys().flat_map(|id| self.router.from(*id));
        let mut bindings: Vec<Arc<Binding>> =
            bindings.filter(|binding| !self.binding_survives(binding.source, binding.destination)).cloned().collect();
        bindings.sort_by_key(|binding| binding.number);
        (topics.collect(), bindings)
    }

    /// True if the change must be logged.
    pub fn is_logged(&self, change: &RouteChange) -> bool {
        match change {
            RouteChange::Put(_, exchange) => exchange.settings.life == Lifetime::Durable,
            RouteChange::Delete(id) => self.survives(*id),
            RouteChange::Bind(binding) | RouteChange::Unbind(binding) => {
                self.binding_survives(binding.source, binding.destination)
            }
        }
    }

    /// Applies a change. Never fails.
    pub fn apply(&mut self, change: &RouteChange, changed: &mut RoutesChanged) {
        match change {
            RouteChange::Put(namespace, exchange) => {
                let Exchange { id, name, settings, .. } = &**exchange;
                self.has_had_checks |= !settings.checks.is_empty();
                if settings.life == Lifetime::Durable {
                    changed.exchanges.insert(*id);
                }
                if let Some((_, before)) = self.by_id.get(id) {
                    self.tally.remove(*namespace, before.owner.as_ref(), Footprint::of_exchange(before));
                }
                self.tally.add(*namespace, exchange.owner.as_ref(), Footprint::of_exchange(exchange));
                self.by_name.insert_mut((*namespace, name.clone()), exchange.clone());
                self.by_id.insert_mut(*id, (*namespace, exchange.clone()));
                self.router.put_topic(*id, *namespace, name, settings.kind.clone(), settings.alternate.clone());
            }
            RouteChange::Delete(id) => {
                let Some((namespace, exchange)) = self.by_id.get(id).cloned() else { return };
                let survived = self.survives(*id);
                // Remove the bindings first, because their durability depends on both ends.
                for binding in self.router.remove_topic(*id) {
                    self.gone(&binding, changed);
                }
                if survived {
                    changed.exchanges.insert(*id);
                }
                self.tally.remove(namespace, exchange.owner.as_ref(), Footprint::of_exchange(&exchange));
                self.by_id.remove_mut(id);
                self.by_name.remove_mut(&(namespace, exchange.name.clone()));
            }
            RouteChange::Bind(binding) => {
                if !self.router.bind(binding.clone()) {
                    return;
                }
                if let Some((namespace, _)) = self.by_id.get(&binding.source) {
                    self.tally.add(*namespace, binding.user.as_ref(), Footprint::of_binding(binding));
                }
                if self.binding_survives(binding.source, binding.destination) {
                    changed.bindings.insert(binding.number, Some(binding.clone()));
                }
            }
            RouteChange::Unbind(binding) => {
                let Binding { source, destination, key, arguments, .. } = &**binding;
                let Some(known) = self.router.find(*source, *destination, key, arguments).cloned() else { return };
                self.router.unbind(*source, *destination, key, arguments);
                self.gone(&known, changed);
            }
        }
    }

    /// Sets or clears the log that also receives the topic's records.
    pub fn set_log(&mut self, topic: TopicId, log: Option<PartitionId>) {
        self.router.set_log(topic, log);
    }

    /// Removes the bindings of a deleted queue.
    pub fn queue_gone(&mut self, queue: PartitionId, changed: &mut RoutesChanged) {
        for binding in self.router.remove_destination(Destination::Queue(queue)) {
            self.gone(&binding, changed);
        }
    }

    fn gone(&mut self, binding: &Binding, changed: &mut RoutesChanged) {
        if let Some((namespace, _)) = self.by_id.get(&binding.source) {
            self.tally.remove(*namespace, binding.user.as_ref(), Footprint::of_binding(binding));
        }
        if self.binding_survives(binding.source, binding.destination) {
            changed.bindings.insert(binding.number, None);
        }
    }

    /// The auto-delete topics that lose their last binding, directly or in cascade, when `gone` is deleted.
    pub fn cascading_deletes(&self, gone: Destination) -> Vec<TopicId> {
        let goes_with_last = |id: &TopicId| self.get(*id).is_some_and(|exchange| exchange.settings.auto_delete);
        let mut along: Vec<TopicId> = Vec::new();
        let mut lost_counts: BTreeMap<TopicId, usize> = BTreeMap::new();
        let mut next = Some(gone);
        let mut at = 0;
        while let Some(destination) = next {
            for (source, count) in self.router.sources(destination).filter(|(source, _)| goes_with_last(source)) {
                // Each binding is counted once, so a source is added at most once, even in a cycle.
                let lost_count = lost_counts.entry(source).or_default();
                *lost_count += count;
                if *lost_count == self.router.bindings_from(source) && gone != Destination::Topic(source) {
                    along.push(source);
                }
            }
            next = along.get(at).map(|topic| Destination::Topic(*topic));
            at += 1;
        }
        along
    }
}

/// Iterates in slices over a snapshot of all durable routing objects.
#[derive(Debug)]
pub struct RoutesWalk {
    routes: Routes,
    /// The current topic, and the last binding position visited in it.
    at: Option<(TopicId, Option<BindingPosition>)>,
    is_over: bool,
}

/// A durable routing object.
#[derive(Debug)]
pub enum DurableRoute<'a> {
    Exchange(NamespaceId, &'a Exchange),
    Binding(&'a Binding),
}

impl RoutesWalk {
    pub fn of(routes: &Routes) -> RoutesWalk {
        RoutesWalk { routes: routes.clone(), at: None, is_over: false }
    }

    /// Visits about `count_max` objects; bindings with the same destination and key stay together. Returns the count,
    /// which is below `count_max` only at the end.
    pub fn next(&mut self, count_max: usize, take: &mut dyn FnMut(DurableRoute<'_>)) -> usize {
        let mut count = 0;
        while count < count_max && !self.is_over {
            let Some((topic, place)) = self.at.take() else {
                self.enter(None, &mut count, take);
                continue;
            };
            let mut last: Option<BindingPosition> = None;
            let mut is_whole = true;
            for binding in self.routes.router.from_behind(topic, place.as_ref()) {
                let is_next = last.as_ref().is_none_or(|(to, key)| (*to, key) != (binding.destination, &binding.key));
                if is_next {
                    if count >= count_max {
                        is_whole = false;
                        break;
                    }
                    last = Some((binding.destination, binding.key.clone()));
                }
                if self.routes.binding_survives(binding.source, binding.destination) {
                    take(DurableRoute::Binding(binding));
                }
                count += 1;
            }
            match is_whole {
                true => self.enter(Some(topic), &mut count, take),
                false => self.at = Some((topic, last.or(place))),
            }
        }
        count
    }

    /// Advances to the topic after `before`.
    fn enter(&mut self, before: Option<TopicId>, count: &mut usize, take: &mut dyn FnMut(DurableRoute<'_>)) {
        use std::ops::Bound::{Excluded, Unbounded};
        let mut behind = self.routes.by_id.range((before.map_or(Unbounded, Excluded), Unbounded));
        let Some((id, (namespace, exchange))) = behind.next() else {
            self.is_over = true;
            return;
        };
        if exchange.settings.life == Lifetime::Durable {
            take(DurableRoute::Exchange(*namespace, exchange));
        }
        *count += 1;
        self.at = Some((*id, None));
    }
}
