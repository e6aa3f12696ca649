// SPDX-License-Identifier: Apache-2.0
//! Finds the schema checks that apply to a record's destinations, and keeps invalid records out of checked topics.
//!
//! Owns: the validation requests of each command, and the outcome of an invalid record. Must not know: how a validation
//! result is reached.
//!
//! - A publisher's invalid record goes nowhere, and the publisher learns the reason (`validate`).
//! - If no publisher can be told, as for a dead letter, the record is left out of the checked topic alone, which counts
//!   a drop (`without_invalid`).

use super::admission::RoutedBy;
use super::copies::{Conversions, Passing, QueueCopy, Validation};
use crate::api::check::{self, Rejection, VALIDATION, VIOLATIONS_MAX, ValidationRequest, ValidationResult, Violation};
use crate::api::command::{Command, Ctx, Publish};
use crate::api::error::PublishError;
use crate::api::origin::Origin;
use crate::api::provenance;
use crate::api::queue::{QueueError, Route};
use crate::api::reply::Reply;
use crate::auth::{self, Action};
use crate::journal::Asked;
use crate::log::producers;
use crate::shard::queues::QueueOps;
use crate::shard::queues::routes::Publisher;
use crate::telemetry::drops::{DropReason, Dropped};
use crate::telemetry::refusal::Requester;
use model::batch::{self, Batch, Builder, Records};
use model::{Lsn, NamespaceId, Now, PartitionId, RequestId};
use std::collections::BTreeMap;

impl QueueOps<'_> {
    /// Validates the records of an admitted command. Changes no durable state.
    pub(in crate::shard) fn validate(&mut self, now: Now, ctx: &Ctx, command: &Command) -> Validation {
        let now = self.queues.clock.at(now);
        match command {
            Command::Publish(publish) if self.would_append(ctx, publish) => self.validate_append(now, publish),
            Command::Route(route) => self.validate_routes(now, ctx, std::slice::from_ref(&**route), Asked::Once),
            Command::Atomic(atomic) => self.validate_routes(now, ctx, &atomic.routes, Asked::Once),
            Command::PublishVia { which, input } => {
                let coordinator = self.journal.state().coordinator(*which);
                let intent = coordinator.and_then(|coordinator| coordinator.intent(now, ctx, input));
                let Some(intent) = intent else { return Validation::Passes };
                match self.validate_routes(now, ctx, &[intent.route], Asked::Again) {
                    Validation::Invalid(..) if !intent.may_be_refused => Validation::Passes,
                    validation => validation,
                }
            }
            _ => Validation::Passes,
        }
    }

    /// True if the batch is worth validating. Skip validation for a batch that is refused anyway, for a duplicate,
    /// which was validated before, and for a client without permission: the error text would reveal the schema.
    fn would_append(&self, ctx: &Ctx, publish: &Publish) -> bool {
        self.journal.state().partitions.get(publish.partition).is_some_and(|partition| {
            let hosted = &partition.hosted;
            let batch = &publish.batch;
            ctx.allows(auth::Resource::Topic { namespace: hosted.namespace, name: &hosted.name }, Action::Write)
                && batch.bytes().len() <= hosted.batch_bytes_max as usize
                && match producers::decide(&partition.producers, batch.header()) {
                    producers::SequenceCheck::Append => true,
                    // In a transaction, the gap may only mean that the preceding batch still waits for its partition to
                    // join. This batch is then appended after it, so it must be validated.
                    producers::SequenceCheck::Refuse(PublishError::OutOfSequence { .. }) => {
                        publish.transaction.is_some()
                    }
                    producers::SequenceCheck::Repeat(_) | producers::SequenceCheck::Refuse(_) => false,
                }
        })
    }

    /// Validates a batch for its own partition, and fetches the validation results for the batch's copies.
    pub(in crate::shard) fn validate_append(&mut self, now: Now, publish: &Publish) -> Validation {
        let state = self.journal.state();
        let Some(hosted) = state.partitions.get(publish.partition).map(|partition| &partition.hosted) else {
            return Validation::Passes;
        };
        let may_feed_checks = state.topics.has_checks(hosted.namespace);
        let request = hosted.check.clone().map(|check| ValidationRequest {
            namespace: hosted.namespace,
            topic: hosted.name.clone(),
            check,
            batch: publish.batch.clone(),
            is_in_home_shard: state.topics.get(hosted.topic).is_some(),
        });
        let validation = self.sum_up(now, request.as_slice(), publish.batch.header().record_count, Asked::Once);
        if may_feed_checks && matches!(validation, Validation::Passes) {
            self.validate_feed(now, publish)
        } else {
            validation
        }
    }

    pub(super) fn validate_routes(&mut self, now: Now, ctx: &Ctx, routes: &[Route], asked: Asked) -> Validation {
        let mut requests = Vec::new();
        for route in routes {
            let before = requests.len();
            self.add_requests(now, ctx, route, &mut requests);
            // The client may not publish here, so the command will be denied when it runs. Skip validation, whose error
            // text would reveal the schema.
            if requests.len() > before && self.may_publish(ctx, &route.topic, &route.keys).is_err() {
                return Validation::Passes;
            }
        }
        self.sum_up(now, &requests, routes.first().map_or(0, |route| route.batch.header().record_count), asked)
    }

    /// Collects the validation requests of one publish. A delayed publish is checked against the destinations that it
    /// would reach now, because its publisher can no longer be told when the delay ends.
    fn add_requests(&mut self, now: Now, ctx: &Ctx, route: &Route, requests: &mut Vec<ValidationRequest>) {
        let namespace = ctx.namespace;
        let state = self.journal.state();
        let routed = state.routes.named(namespace, &route.topic);
        for own in routed.iter().flat_map(|routed| &routed.settings.checks) {
            if route.keys.iter().any(|key| auth::key_matches(&own.filter, key)) {
                let topic = route.topic.clone();
                let check = own.check.clone();
                let batch = route.batch.clone();
                requests.push(ValidationRequest { namespace, topic, check, batch, is_in_home_shard: true });
            }
        }
        if !state.topics.has_checks(namespace) {
            return;
        }
        let chosen = self.chosen_partition(namespace, route);
        let queues = chosen.and_then(|chosen| self.destinations_with(namespace, Publisher::Client(ctx), route, chosen));
        let Ok(mut queues) = queues else { return };
        let passing = Passing { namespace, route, user: ctx.user().map(|user| &**user) };
        let conversions = self.plan_conversions(now, &mut queues, passing);
        let copies = conversions.iter().flat_map(|all| &all.copies).map(|copy| (&copy.queues, &copy.batch));
        for (queues, batch) in [(&queues, &route.batch)].into_iter().chain(copies) {
            requests.extend(queues.iter().filter_map(|log| self.request(namespace, *log, batch)));
        }
    }

    fn request(&self, namespace: NamespaceId, log: PartitionId, batch: &Batch) -> Option<ValidationRequest> {
        let topics = &self.journal.state().topics;
        let check = topics.check_of(namespace, log)?.clone();
        let topic = topics.of_log(log)?.name.clone();
        Some(ValidationRequest { namespace, topic, check, batch: batch.clone(), is_in_home_shard: true })
    }

    /// Validates `count` records in all their forms (original and converted), and merges the results into one.
    fn sum_up(&mut self, now: Now, requests: &[ValidationRequest], count: i32, asked: Asked) -> Validation {
        let Some(results) = self.journal.validate(now, requests, asked) else { return Validation::Waits };
        let mut refuser = None;
        let mut reasons = BTreeMap::new();
        for (request, result) in requests.iter().zip(results) {
            let violations = match result {
                ValidationResult::Valid => continue,
                ValidationResult::Unavailable => return Validation::Unavailable,
                ValidationResult::Invalid(violations) => violations,
            };
            refuser.get_or_insert_with(|| request.topic.clone());
            if request.batch.header().record_count == count {
                reasons.extend(violations.iter().map(|violation| (violation.index, violation.reason.clone())));
            } else if let Some(first) = violations.first() {
                // A conversion has changed the number of records, so the indexes do not match the publisher's batch.
                // Report the first reason for every record.
                reasons
                    .extend((0..count.max(1) as u32).take(VIOLATIONS_MAX).map(|index| (index, first.reason.clone())));
            }
        }
        let violations = reasons.into_iter().take(VIOLATIONS_MAX).map(|(index, reason)| Violation { index, reason });
        refuser.map_or(Validation::Passes, |topic| Validation::Invalid(topic, violations.collect()))
    }

    /// Stores the valid records of a partly invalid publish, and replies with the rejection. A head batches unrelated
    /// messages together, so one invalid message must not fail the others.
    pub(in crate::shard) fn route_rest(
        &mut self,
        now: Now,
        ctx: &Ctx,
        request_id: RequestId,
        route: Route,
        mut rejection: Box<Rejection>,
    ) {
        let now = self.queues.clock.at(now);
        if self.may_deduplicate(&route) && self.needs_lookup(ctx, &route) {
            return self.route_once(now, ctx, request_id, &route, &rejection.violations);
        }
        let mut after = Lsn(0);
        if let Some(batch) = without(&route.batch, route.origin, &rejection.violations) {
            let route = Route { batch, ..route };
            let (routed, lsn) = match self.plan(now, ctx, &route, RoutedBy::Publish) {
                Ok(plan) => self.execute_whole(now, &plan),
                Err(error) => return self.journal.reply_now(ctx.connection, request_id, Reply::Routed(Err(error))),
            };
            self.received(&route.batch, routed);
            self.count_publish(ctx.namespace, &route, routed);
            (rejection.rest_queues, rejection.rest_refused, after) = (routed.queues, routed.refused, lsn);
        }
        self.journal.reply_after(after, ctx.connection, request_id, Reply::Routed(Err(QueueError::Invalid(rejection))));
    }

    /// Takes invalid records out of the copies for checked topics, and records those drops in `conversions`.
    ///
    /// Without a validation result, no record stays in such a copy, and [`Conversions::awaits_validation`]
    /// asks the caller to wait.
    pub(in crate::shard::queues) fn without_invalid(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        copies: &mut Vec<QueueCopy>,
        conversions: &mut Conversions,
    ) {
        let mut requests = Vec::new();
        for copy in copies.iter().chain(&conversions.copies) {
            requests.extend(copy.queues.iter().filter_map(|log| self.request(namespace, *log, &copy.batch)));
        }
        let results = self.journal.validate(now, &requests, Asked::Again);
        conversions.is_unavailable = results.as_ref().is_some_and(|all| all.contains(&ValidationResult::Unavailable));
        conversions.awaits_validation = results.is_none() || conversions.is_unavailable;
        let results = results.unwrap_or_else(|| vec![ValidationResult::Unavailable; requests.len()]);
        let mut validated = requests.into_iter().zip(results);
        let topics = &self.journal.state().topics;
        let mut converted = std::mem::take(&mut conversions.copies);
        for list in [copies, &mut converted] {
            for mut copy in std::mem::take(list) {
                let QueueCopy { queues, batch, chosen, is_best_effort, .. } = &mut copy;
                queues.retain(|log| {
                    let next = topics.check_of(namespace, *log).and_then(|_| validated.next());
                    let (topic, rest) = match next {
                        None | Some((_, ValidationResult::Valid)) => return true,
                        Some((request, ValidationResult::Unavailable)) => (request.topic, None),
                        Some((request, ValidationResult::Invalid(violations))) => {
                            conversions.violation.get_or_insert_with(|| (request.topic.clone(), violations.clone()));
                            (request.topic, without(batch, Origin::of_stored(batch.header()), &violations))
                        }
                    };
                    let count = batch.header().record_count - rest.as_ref().map_or(0, |it| it.header().record_count);
                    conversions.count_drop(Dropped { namespace, topic, reason: DropReason::Invalid }, count as u64);
                    if let Some(batch) = rest {
                        let chosen = *chosen;
                        let is_best_effort = *is_best_effort;
                        list.push(QueueCopy {
                            queues: vec![*log],
                            batch,
                            chosen,
                            is_best_effort,
                            positions: Vec::new(),
                        });
                    }
                    false
                });
                list.push(copy);
            }
        }
        conversions.copies = converted;
    }

    /// Validates one record and its converted forms, and removes the destinations that refuse them. Returns false if
    /// the record must wait for a validation result.
    #[inline]
    pub(in crate::shard::queues) fn validate_record(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        queues: &mut Vec<PartitionId>,
        batch: &Batch,
        conversions: &mut Option<Box<Conversions>>,
    ) -> bool {
        if !self.journal.state().topics.has_checks(namespace) {
            return true;
        }
        let copy = QueueCopy {
            queues: queues.clone(),
            batch: batch.clone(),
            chosen: None,
            is_best_effort: false,
            positions: Vec::new(),
        };
        let mut copies = vec![copy];
        let conversions = conversions.get_or_insert_default();
        self.without_invalid(now, namespace, &mut copies, conversions);
        // `without_invalid` leaves the original copy last. Any copies before it hold the valid part of the batch for a
        // checked topic.
        *queues = copies.pop().map(|copy| copy.queues).unwrap_or_default();
        conversions.copies.append(&mut copies);
        !conversions.awaits_validation
    }

    /// Counts and logs invalid records that are dropped on their way to a checked partition, with no publisher to tell.
    pub(in crate::shard) fn drop_invalid(&mut self, partition: PartitionId, topic: &str, violations: &[Violation]) {
        log_violation(topic, violations);
        self.journal.count_partition_drop(partition, DropReason::Invalid, violations.len() as u64);
    }

    /// Gives a turn to all records that wait for a validation result without a connection.
    pub(in crate::shard) fn wake_validated(&mut self) {
        for id in std::mem::take(&mut self.queues.awaiting_validation) {
            match self.queue(id) {
                Some(_) => drop(self.queue_with_turn(id)),
                None => self.journal.set_feed_due(id),
            }
        }
        while let Some(letter) = self.queues.unvalidated.pop_back() {
            self.queues.refused.push_front(letter);
        }
    }
}

/// Logs why a record was invalid. No publisher gets the reason, and the usual log line for a drop omits it.
pub(super) fn log_violation(topic: &str, violations: &[Violation]) {
    if let Some(Violation { reason, .. }) = violations.first() {
        Requester::default().refused(format_args!("topic {topic}"), VALIDATION, format_args!("dropped: {reason}"));
    }
}

/// The valid records of a batch. `None` if no record is left.
fn without(batch: &Batch, origin: Origin, violations: &[Violation]) -> Option<Batch> {
    let inner = batch::inflate(batch.bytes(), batch.header()).ok()?;
    let mut builder = Builder::default();
    for (index, record) in (0..).zip(Records::of(&inner, batch.header()).map_while(Result::ok)) {
        if check::reason_of(violations, index).is_none() {
            builder.push(record.timestamp_ms, record.key, record.value, (record.header_count, record.headers));
        }
    }
    (builder.count() > 0).then(|| builder.finish(provenance::inherited(batch.header(), origin)))
}
