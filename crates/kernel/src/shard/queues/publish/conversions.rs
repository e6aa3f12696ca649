// SPDX-License-Identifier: Apache-2.0
//! Carries records through converting bindings: a coordinator rewrites the records, and the shard stores the result.
//!
//! Owns: the destinations of converted records, and the bound on their size. Must not know: what a conversion does.
//!
//! ```text
//! route -> a binding to an exchange -> convert -> that topic's queues, and its converting bindings to logs
//!       -> a binding to a log          -> convert -> the log, and the queues that are bound to the log
//! ```
//! A record passes each kind of binding once at most, and a dead letter keeps its history, so nothing loops.
//! The coordinator's own queues get a message in one form only: the form that lies on their side of the binding.
//!
//! Planning changes nothing, so a caller can still refuse or retry. The caller then logs the result in the frame of the
//! original records, which gives a converted record every guarantee of its original.
//!
//! Bound: `CONVERTED_BYTES_MAX` for a publish or fed batch. A larger publish is refused. Other paths count drops.

use super::admission::WhenFull;
use super::checks::log_violation;
use super::copies::{CONVERTED_BYTES_MAX, Conversions, Passing, QueueCopy, is_conversion};
use crate::api::account::Account;
use crate::api::coordinator::{Converted, Converter, Unconverted};
use crate::api::provenance::Provenance;
use crate::api::queue::{Attributes, Route, Routed};
use crate::auth::Principal;
use crate::format::v1::entry::{Entry, entry_bytes};
use crate::routing::{Binding, Destination};
use crate::shard::queues::QueueOps;
use crate::shard::queues::denials::absent;
use crate::tables::outbox::PAIR_BYTES;
use crate::telemetry::drops::{DropReason, Dropped};
use model::{Lsn, Now, PartitionId, TopicId};
use std::sync::Arc;

impl QueueOps<'_> {
    /// Takes the converting bindings out of a route, and returns their records. `None` if the route has none.
    #[inline]
    pub(in crate::shard::queues) fn plan_conversions(
        &mut self,
        now: Now,
        queues: &mut Vec<PartitionId>,
        passing: Passing<'_>,
    ) -> Option<Box<Conversions>> {
        if !self.journal.state().routes.router().has_conversions() || !queues.iter().any(is_conversion) {
            return None;
        }
        let mut conversions = Box::default();
        self.convert_all(now, queues, passing, &mut conversions);
        Some(conversions)
    }

    /// Like `plan_conversions`, and adds to the conversions of earlier records.
    pub(in crate::shard::queues) fn convert_all(
        &mut self,
        now: Now,
        queues: &mut Vec<PartitionId>,
        passing: Passing<'_>,
        all: &mut Conversions,
    ) {
        for binding in self.take_conversions(queues) {
            let Destination::Topic(topic) = binding.destination else {
                self.convert_for_log(now, &binding, passing, all);
                continue;
            };
            let router = self.journal.state().routes.router();
            let start = self.journal.state().routes.named(passing.namespace, &passing.route.topic);
            if start.is_some_and(|start| start.id == topic) {
                // The record was published to the exchange that this binding leads to, so it needs no conversion.
                continue;
            }
            queues.retain(|id| !(router.has_binding(binding.source, *id) && self.is_own_queue(&binding, *id)));
            all.source_log = self.log_id(passing.namespace, &self.converted_topic(&binding));
            for route in self.convert(now, &binding, passing, all) {
                self.route_converted(now, &binding, topic, Passing { route: &route, ..passing }, all);
            }
            all.source_log = None;
        }
    }

    fn take_conversions(&self, queues: &mut Vec<PartitionId>) -> Vec<Arc<Binding>> {
        let router = self.journal.state().routes.router();
        queues.extract_if(.., |id| is_conversion(id)).filter_map(|id| router.conversion(id).cloned()).collect()
    }

    fn converter(&self, binding: &Binding) -> Option<(u8, &dyn Converter)> {
        let which = binding.arguments.converter?;
        Some((which, self.journal.state().coordinator(which)?.as_converter()?))
    }

    /// True if the binding's converter created this queue. A converter has a shedding rule for exactly its own queues,
    /// so that rule serves as the test.
    fn is_own_queue(&self, binding: &Binding, id: PartitionId) -> bool {
        let both = self.converter(binding).zip(self.queue(id));
        both.is_some_and(|((_, machine), live)| machine.shedding(&live.queue.name).is_some())
    }

    /// The end of a converting binding that log clients know. Drops and log lines name this topic.
    pub(in crate::shard::queues) fn converted_topic(&self, binding: &Binding) -> Arc<str> {
        let state = self.journal.state();
        let name = match binding.destination {
            Destination::Queue(log) => state.topics.of_log(log).map(|topic| &topic.name),
            Destination::Topic(_) => state.routes.get(binding.source).map(|topic| &topic.name),
        };
        name.cloned().unwrap_or_default()
    }

    /// Asks the coordinator, keeps its key-value pairs and drops, and returns its records.
    fn convert(&self, now: Now, binding: &Binding, passing: Passing<'_>, all: &mut Conversions) -> Vec<Route> {
        let Passing { namespace, route, user } = passing;
        let Some((which, machine)) = self.converter(binding) else { return Vec::new() };
        if all.copied_bytes + route.batch.bytes().len() > CONVERTED_BYTES_MAX {
            self.drop_converted(binding, passing, DropReason::TooLarge, all);
            return Vec::new();
        }
        let capacity = || {
            // Unchecked: the principal only selects the account to charge. Its rights were checked when it made the
            // binding.
            let maker = binding.user.as_deref().map_or(Principal::System, Principal::trusted);
            self.journal.coordinator_capacity(&absent(maker, namespace), which)
        };
        let unconverted = Unconverted {
            namespace,
            options: &binding.arguments.stored,
            key: route.keys.first().map_or(&[], |key| key),
            batch: &route.batch,
            origin: route.origin,
            client: route.client.as_deref(),
            user,
            capacity: &capacity,
            uncounted_bytes: all.uncounted_bytes,
        };
        let Converted { mut routes, pairs, drops } = machine.convert(now, &unconverted);
        if let Some(provenance) = Provenance::of(route.batch.header()) {
            for Route { batch, origin, .. } in &mut routes {
                *batch = model::batch::renumbered(batch, provenance.numbering(*origin));
            }
        }
        for pair in pairs {
            all.uncounted_bytes += pair.value.as_ref().map_or(0, |value| machine.pair_bytes(&pair.key, value));
            all.copied_bytes += pair.key.len() + pair.value.as_ref().map_or(0, |value| value.len()) + PAIR_BYTES;
            all.pairs.push((which, pair, Account { namespace, user: binding.user.clone() }));
        }
        for reason in drops {
            all.count_drop(Dropped { namespace, topic: self.converted_topic(binding), reason }, 1);
        }
        routes
    }

    fn drop_converted(&self, binding: &Binding, passing: Passing<'_>, reason: DropReason, all: &mut Conversions) {
        let dropped = Dropped { namespace: passing.namespace, topic: self.converted_topic(binding), reason };
        all.count_drop(dropped, passing.route.batch.header().record_count.max(0) as u64);
    }

    fn route_converted(
        &mut self,
        now: Now,
        binding: &Binding,
        topic: TopicId,
        passing: Passing<'_>,
        all: &mut Conversions,
    ) {
        let route = passing.route;
        let keys: Vec<&[u8]> = route.keys.iter().map(|key| &key[..]).collect();
        let Ok(set) = self.route_set(topic, &keys, &Attributes::default()) else {
            return self.drop_converted(binding, passing, DropReason::Unroutable, all);
        };
        let mut queues = self.journal.state().with_logs(set.queues.to_vec());
        for further in self.take_conversions(&mut queues) {
            self.convert_for_log(now, &further, passing, all);
        }
        if !queues.is_empty() {
            let batch = self.with_record_meta(now, &queues, route, self.names_topic(passing.namespace, route));
            all.push(QueueCopy {
                queues,
                batch: batch.into_owned(),
                chosen: None,
                positions: Vec::new(),
                is_best_effort: route.is_best_effort(),
            });
        }
    }

    /// Ignores a binding to an exchange.
    fn convert_for_log(&mut self, now: Now, binding: &Binding, passing: Passing<'_>, all: &mut Conversions) {
        let Destination::Queue(log) = binding.destination else { return };
        if all.has_original(log) {
            return;
        }
        let name = self.converted_topic(binding);
        let is_best_effort = passing.route.is_best_effort();
        for Route { batch, origin, .. } in self.convert(now, binding, passing, all) {
            let fed = self.plain_copies(now, passing.namespace, &name, origin, &batch);
            let chosen = self.partition_by_key(log, &batch);
            all.push(QueueCopy { queues: vec![log], batch, chosen, is_best_effort, positions: Vec::new() });
            for mut copy in fed {
                copy.queues.retain(|id| !self.is_own_queue(binding, *id));
                all.push(QueueCopy { is_best_effort, ..copy });
            }
        }
    }

    /// An upper bound on the frame bytes of `log_conversions`.
    pub(in crate::shard::queues) fn frame_bytes_of_conversions(&self, conversions: &Conversions) -> usize {
        let copies = conversions.copies.iter().map(|copy| self.frame_bytes_of(&copy.queues, copy.batch()));
        // Each pair is logged with a second pair that names its account and repeats the key, hence the factor of 2.
        let pairs = conversions.pairs.iter().map(|(_, pair, account)| {
            let value_bytes = pair.value.as_ref().map_or(0, |value| value.len());
            let user_bytes = account.user.as_ref().map_or(0, |user| user.len());
            entry_bytes(2 * (PAIR_BYTES + pair.key.len()) + value_bytes + user_bytes)
        });
        copies.chain(pairs).sum()
    }

    /// True if the outbox has capacity for every copy.
    pub(in crate::shard::queues) fn can_reach_conversions(&self, conversions: &Conversions) -> bool {
        conversions.copies.iter().all(|copy| self.can_reach(&copy.queues))
    }

    /// Stores the copies and key-value pairs, and counts the drops.
    pub(in crate::shard::queues) fn log_conversions(&mut self, now: Now, conversions: &Conversions) -> (Routed, Lsn) {
        let mut queues = 0;
        let mut last = Lsn(0);
        for copy in &conversions.copies {
            let (routed, lsn) = self.append_to_each(now, &copy.queues, copy.batch(), WhenFull::Exceed);
            (queues, last) = (queues + routed.queues, last.max(lsn));
        }
        for (which, pair, account) in &conversions.pairs {
            last = self.journal.log(Entry::KvPair { which: *which, pair: pair.clone() });
            if pair.value.is_some() {
                self.journal.charge_pair(*which, &pair.key, account);
            }
        }
        if let Some((topic, violations)) = &conversions.violation {
            log_violation(topic, violations);
        }
        for (Dropped { namespace, topic, reason }, count) in &conversions.drops {
            self.journal.count_topic_drop(*namespace, topic, *reason, *count);
        }
        (Routed { queues, refused: 0 }, last)
    }
}
