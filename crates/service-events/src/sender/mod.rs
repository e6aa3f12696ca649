// SPDX-License-Identifier: Apache-2.0
//! The session that posts the records of each webhook's queue to its endpoint.
//!
//! ```text
//! hook.rs leases -> endpoint.rs signs -> the driver posts -> verdict.rs judges -> [store the reply] -> resolve
//! ```
//! Owns: the active webhooks of one shard, and the end of each attempt. Must not know: triggers, sockets or addresses.
//! Invariants:
//! 1. A record leaves its queue only after a 2xx whose replies are durable, or as a dead letter.
//! 2. Only the queue's ledger remembers attempts, so a new session needs nothing from the old session.
//!
//! Source: `docs/internals/events.md`.

mod endpoint;
mod hook;
mod outbox;
mod pace;
mod verdict;

use crate::debts::Debts;
use crate::definitions::Kind;
use crate::requests::{Active, Attempt, AttemptOutcome, Update, WebhookReport};
use crate::watch::{Watch, system_ctx};
use contract::service::{HttpRequest, HttpResponse, Opening, Outcome, Service};
use contract::{CallId, Close, Event, Served, Session, Submission};
use endpoint::{Death, Endpoint};
use hook::{Call, Calls, Hook};
use kernel::api::lease::{LeaseError, Leased, ReceiptError, Resolution};
use kernel::auth::Access;
use kernel::{Catalog, Command, Ctx, Reply};
use model::random::Random;
use model::{NamespaceId, Now};
use outbox::{Asked, Outbox, UNTRIED};
use pace::Pace;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use verdict::DeliveryResult;

/// A stopping node waits this long for open requests. Their records then get another attempt after the start.
const STOP_MS: u64 = 1_000;
/// After a 410 the endpoint rests this long, in which the pause arrives. A pause that failed is then asked for again.
const GONE_MS: u64 = 60_000;

struct Sender {
    opening: Opening,
    ctx: Arc<Ctx>,
    now: Now,
    random: Random,
    /// The rights that the hooks have taken.
    access: Arc<Access>,
    watch: Watch,
    hooks: BTreeMap<u64, Hook>,
    numbers: BTreeMap<(NamespaceId, String), u64>,
    last_number: u64,
    calls: Calls,
    /// The calls whose replies are on their way to the reply topic.
    storing: BTreeMap<CallId, Storing>,
    out: Outbox,
    /// The hooks that must advance before the next output.
    due: BTreeSet<u64>,
    timers: Timers,
    /// These hooks get a freed slot in turn, ahead of the hook that has freed the slot.
    starved: VecDeque<u64>,
    stop_us: Option<u64>,
    /// For the stored replies.
    debts: Debts,
}

/// The facts of an answer, for its attempt.
#[derive(Clone, Copy)]
struct Answer {
    status: Option<u16>,
    took_us: u64,
    reply_count: u64,
}

struct Storing {
    answer: Answer,
    publish_count: usize,
    verdict: DeliveryResult,
}

/// At most one monotonic deadline for each hook.
#[derive(Default)]
struct Timers {
    by_time: BTreeSet<(u64, u64)>,
    by_hook: BTreeMap<u64, u64>,
}

/// Opens the sender of one shard.
pub fn open(opening: &Opening) -> Box<dyn Service> {
    Box::new(Sender {
        opening: opening.clone(),
        ctx: system_ctx(NamespaceId::DEFAULT, opening.connection),
        now: opening.now,
        random: Random::new(opening.seed),
        access: Arc::default(),
        watch: Watch::new(Kind::Webhook, opening.shard, opening.connection),
        hooks: BTreeMap::new(),
        numbers: BTreeMap::new(),
        last_number: 0,
        calls: Calls::default(),
        storing: BTreeMap::new(),
        out: Outbox::new(opening.shard, opening.connection),
        due: BTreeSet::new(),
        timers: Timers::default(),
        starved: VecDeque::new(),
        stop_us: None,
        debts: Debts::default(),
    })
}

impl Sender {
    fn observe(&mut self, now: Now, catalog: &Catalog) {
        self.now = now;
        self.watch.observe(now, catalog);
        if !Arc::ptr_eq(&self.access, &catalog.access) && self.stop_us.is_none() {
            self.access = catalog.access.clone();
            for hook in self.hooks.values_mut() {
                hook.renew(&self.access, self.opening.connection, &self.opening.memory, &mut self.out);
                self.due.insert(hook.number);
            }
        }
        while let Some(number) = self.timers.pop(now.mono_us) {
            self.due.insert(number);
        }
    }

    /// A changed webhook keeps its open requests and forgets its failures, so a mended URL gets its backlog at once.
    fn update(&mut self, Update { namespace, name, active }: Update) {
        let key = (namespace, name);
        let before = self.numbers.remove(&key).and_then(|number| self.hooks.remove(&number)).map(|mut hook| {
            hook.halt(&mut self.out);
            hook
        });
        let Some(Active::Webhook(active)) = active.filter(|_| self.stop_us.is_none()) else { return };
        let Some(endpoint) = Endpoint::open(namespace, &active, &self.opening.unseal).map(Arc::new) else {
            let reason = "the master key does not open the secret or a header; set them again";
            return self.out.pause(namespace, &key.1, active.revision, reason);
        };
        self.last_number += 1;
        let mut hook = before.unwrap_or_else(|| Hook::new(self.last_number, endpoint.clone()));
        (hook.endpoint, hook.pace) = (endpoint, Pace::default());
        hook.renew(&self.access, self.opening.connection, &self.opening.memory, &mut self.out);
        self.due.insert(hook.number);
        self.numbers.insert(key, hook.number);
        self.hooks.insert(hook.number, hook);
    }

    /// Runs only when the driver asks for output, so that the answers of one step share a poll.
    fn advance_due(&mut self) {
        while let Some(number) = self.due.pop_first() {
            self.advance(number);
        }
        self.out.report(self.now.mono_us);
    }

    fn advance(&mut self, number: u64) {
        let Some(hook) = self.hooks.get_mut(&number) else { return };
        let Endpoint { namespace, owner, webhook, .. } = &*hook.endpoint;
        if webhook.reply_topic.is_some()
            && let Some(until_us) = self.debts.wait_us(self.now, &self.access, (*namespace, owner))
        {
            hook.pace.hold(until_us);
        }
        let wait = hook.advance(self.now, &self.opening.slots, &mut self.calls, &mut self.out);
        self.timers.set(number, wait.until_us);
        if wait.is_starved && !std::mem::replace(&mut hook.is_in_line, true) {
            self.starved.push_back(number);
        }
    }

    fn take_records(&mut self, number: u64, namespace: NamespaceId, polled: Result<Vec<Leased>, LeaseError>) {
        if let Some(hook) = self.hooks.get_mut(&number) {
            hook.handle_records(self.now, polled, &mut self.out);
            self.due.insert(number);
        } else {
            polled.into_iter().flatten().for_each(|leased| self.out.resolve(namespace, leased.receipt, UNTRIED));
        }
    }

    /// Publishes the events of a successful answer. Returns the verdict if nothing is left to wait for.
    fn store(
        &mut self,
        catalog: &Catalog,
        id: CallId,
        response: &HttpResponse,
        answer: Answer,
    ) -> Option<DeliveryResult> {
        let call = self.calls.open.get(&id)?;
        let Some(name) = &call.endpoint.webhook.reply_topic else { return Some(DeliveryResult::Delivered) };
        let records = match verdict::replies(response, call.identity.hops, self.now.wall_ms) {
            Ok(records) if records.is_empty() => return Some(DeliveryResult::Delivered),
            Ok(records) => records,
            Err(verdict) => return Some(verdict),
        };
        let Some(ctx) = call.endpoint.ctx(&catalog.access, self.opening.connection) else {
            return Some(DeliveryResult::failed("the reply is not stored: the owner has lost its rights".to_owned()));
        };
        let Some(topic) = catalog.by_name(&ctx, name) else {
            return Some(DeliveryResult::failed(format!("the reply is not stored: the topic {name} does not exist")));
        };
        let answer = Answer { reply_count: records.len() as u64, ..answer };
        let publishes = verdict::publishes(topic, records, self.random.u64() as usize);
        let bytes = publishes.iter().map(|(_, publish)| publish.batch.bytes().len()).sum();
        self.debts.add(self.now, &catalog.access, (call.endpoint.namespace, &call.endpoint.owner), bytes);
        self.storing.insert(id, Storing { answer, publish_count: publishes.len(), verdict: DeliveryResult::Delivered });
        for (shard, publish) in publishes {
            self.out.ask(Some(shard), ctx.clone(), Asked::Publish(id), Command::Publish(publish));
        }
        None
    }

    fn take_published(&mut self, id: CallId, reply: &Reply) {
        let Some(mut storing) = self.storing.remove(&id) else { return };
        storing.publish_count -= 1;
        if storing.verdict == DeliveryResult::Delivered {
            storing.verdict = DeliveryResult::of_publish(reply);
        }
        if storing.publish_count == 0 {
            self.conclude(id, storing.answer, storing.verdict);
        } else {
            self.storing.insert(id, storing);
        }
    }

    /// Resolves the record of a call, and tells the hook and the coordinator.
    fn conclude(&mut self, id: CallId, answer: Answer, verdict: DeliveryResult) {
        let Some(call) = self.calls.remove(id) else { return };
        self.pace_by(&call, answer, &verdict);
        let (outcome, error) = self.resolve(&call, answer.status, verdict);
        let news = self.news(&call.endpoint);
        news.counts.took_us += answer.took_us;
        if outcome == AttemptOutcome::Delivered {
            news.counts.delivered += 1;
            news.counts.replies += answer.reply_count;
        } else {
            news.counts.failed += 1;
        }
        let Answer { status, took_us, .. } = answer;
        let at_ms = call.started.wall_ms;
        let id = call.identity.id;
        let event_id = call.identity.event_id;
        let attempt = Attempt { at_ms, id, event_id, number: call.number, status, error, took_us, outcome };
        self.out.track_attempt(&call.endpoint, attempt);
    }

    fn pace_by(&mut self, call: &Call, answer: Answer, verdict: &DeliveryResult) {
        let Some(hook) = self.hooks.get_mut(&call.hook) else { return };
        hook.open_count -= 1;
        self.due.insert(hook.number);
        // The answer of an earlier revision says nothing about the present URL.
        if !Arc::ptr_eq(&hook.endpoint, &call.endpoint) {
            return;
        }
        match verdict {
            DeliveryResult::Delivered | DeliveryResult::Dead(_) => {
                hook.pace.track_success(self.now.mono_us, answer.took_us)
            }
            DeliveryResult::Gone => hook.pace.hold(self.now.mono_us_after_ms(GONE_MS)),
            DeliveryResult::Failed { after_ms, .. } => {
                hook.pace.track_failure(self.now.mono_us, answer.took_us, call.is_probe, &mut self.random);
                // These statuses speak of the whole endpoint.
                if matches!(answer.status, Some(429 | 503)) {
                    hook.pace.hold(self.now.mono_us_after_ms(*after_ms));
                }
            }
        }
    }

    fn resolve(
        &mut self,
        call: &Call,
        status: Option<u16>,
        verdict: DeliveryResult,
    ) -> (AttemptOutcome, Option<String>) {
        let Endpoint { namespace, webhook, revision, .. } = &*call.endpoint;
        let release = |delay_ms| Resolution::Release { delay_ms, counts: true };
        let error = match verdict {
            DeliveryResult::Delivered => {
                self.out.resolve(*namespace, call.receipt, Resolution::AckLate);
                return (AttemptOutcome::Delivered, None);
            }
            DeliveryResult::Gone => {
                let why = "the endpoint answered 410";
                self.out.resolve(*namespace, call.receipt, release(0));
                self.out.pause(*namespace, &webhook.name, *revision, why);
                return (AttemptOutcome::Paused, Some(why.to_owned()));
            }
            DeliveryResult::Failed { why, after_ms } => {
                let delay_ms = pace::backoff_ms(call.number, &mut self.random).max(after_ms);
                if self.now.wall_ms + delay_ms < call.deadline_ms {
                    self.out.resolve(*namespace, call.receipt, release(delay_ms));
                    return (AttemptOutcome::Retried, Some(why));
                }
                why + "; the record is too old for another attempt"
            }
            DeliveryResult::Dead(why) => why,
        };
        let death = Death { status, error: &error, attempt_count: call.number, at_ms: self.now.wall_ms };
        self.out.reject(&call.endpoint, call.receipt, call.endpoint.dead_letter(&call.identity, &death));
        (AttemptOutcome::Dead, Some(error))
    }

    fn take_rejected(&mut self, endpoint: &Endpoint, reply: &Reply) {
        match reply {
            Reply::Resolved(Ok(results)) if results[..] == [Ok(())] => self.news(endpoint).counts.dead += 1,
            Reply::Resolved(Ok(results)) if results[..] == [Err(ReceiptError::Unavailable)] => {
                let queue = Kind::Webhook.dead_queue(&endpoint.webhook.name);
                let outcome = "takes no dead letter, because the queue is missing or full: the record is tried again";
                self.ctx.refused(format_args!("queue {queue}"), "webhooks", outcome);
            }
            _ => {}
        }
    }

    fn news(&mut self, endpoint: &Endpoint) -> &mut WebhookReport {
        let number = self.numbers.get(&(endpoint.namespace, endpoint.webhook.name.clone()));
        let streak = number.and_then(|number| self.hooks.get(number)).map_or(0, |hook| hook.pace.streak);
        let news = self.out.news(endpoint);
        news.failure_streak = streak;
        news
    }
}

impl Timers {
    fn set(&mut self, hook: u64, due_us: Option<u64>) {
        if let Some(before_us) = self.by_hook.remove(&hook) {
            self.by_time.remove(&(before_us, hook));
        }
        if let Some(due_us) = due_us {
            self.by_hook.insert(hook, due_us);
            self.by_time.insert((due_us, hook));
        }
    }

    fn pop(&mut self, now_us: u64) -> Option<u64> {
        let (_, hook) = *self.by_time.first().filter(|(due_us, _)| *due_us <= now_us)?;
        self.set(hook, None);
        Some(hook)
    }
}

impl Service for Sender {
    fn poll_request(&mut self) -> Option<(CallId, HttpRequest)> {
        self.advance_due();
        self.out.requests.pop_front()
    }

    fn handle_response(&mut self, now: Now, catalog: &Catalog, id: CallId, outcome: Outcome) {
        self.observe(now, catalog);
        let Some(call) = self.calls.open.get_mut(&id) else { return };
        call.slot = None;
        let status = outcome.as_ref().ok().map(|it| it.status);
        let took_us = now.mono_us - call.started.mono_us;
        let answer = Answer { status, took_us, reply_count: 0 };
        let verdict = match (DeliveryResult::of(&outcome, now.wall_ms), &outcome) {
            (DeliveryResult::Delivered, Ok(response)) => self.store(catalog, id, response, answer),
            (verdict, _) => Some(verdict),
        };
        if let Some(verdict) = verdict {
            self.conclude(id, answer, verdict);
        }
        if let Some(hook) = self.starved.pop_front().and_then(|number| self.hooks.get_mut(&number)) {
            let number = hook.number;
            hook.is_in_line = false;
            self.advance(number);
        }
    }
}

impl Session for Sender {
    fn ctx(&self) -> &Arc<Ctx> {
        &self.ctx
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        self.observe(now, catalog);
        let Event::Reply(request_id, reply) = event else { return };
        if request_id == Watch::REQUEST_ID {
            return self.watch.handle_reply(now, catalog, reply).into_iter().for_each(|update| self.update(update));
        }
        match (self.out.request_ids.take(request_id), reply) {
            (Some(Asked::Poll(number, namespace)), Reply::Acquired(polled)) => {
                self.take_records(number, namespace, polled.map(|acquired| acquired.records));
            }
            (Some(Asked::Poll(number, namespace)), _) => self.take_records(number, namespace, Err(LeaseError::Invalid)),
            (Some(Asked::Publish(id)), reply) => self.take_published(id, &reply),
            (Some(Asked::Reject(endpoint)), reply) => self.take_rejected(&endpoint, &reply),
            (None, _) => {}
        }
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        self.observe(now, catalog);
    }

    fn handle_stop(&mut self, now: Now) -> bool {
        self.stop_us = Some(now.mono_us_after_ms(STOP_MS));
        self.hooks.values_mut().for_each(|hook| hook.halt(&mut self.out));
        true
    }

    /// The shard's next owner does not know this connection, so every lease goes back by its receipt.
    fn handle_end(&mut self) -> Vec<Submission> {
        self.hooks.values_mut().for_each(|hook| hook.halt(&mut self.out));
        for call in std::mem::take(&mut self.calls.open).into_values() {
            self.out.resolve(call.endpoint.namespace, call.receipt, Resolution::Release { delay_ms: 0, counts: true });
        }
        self.out.report(u64::MAX);
        let last = std::iter::from_fn(|| self.out.poll_command());
        last.filter(|last| !matches!(last.command, Command::Acquire(_) | Command::Publish(_))).collect()
    }

    fn poll_command(&mut self) -> Option<Submission> {
        self.advance_due();
        self.out.poll_command().or_else(|| self.watch.poll_command())
    }

    fn poll_served(&mut self) -> Option<Served> {
        None
    }

    fn poll_timeout(&self) -> Option<u64> {
        let hooks_us = self.timers.by_time.first().map(|(due_us, _)| *due_us);
        [hooks_us, self.out.poll_timeout(), self.watch.poll_timeout(), self.stop_us].into_iter().flatten().min()
    }

    fn poll_close(&self) -> Option<Close> {
        self.stop_us.filter(|stop_us| self.calls.open.is_empty() || *stop_us <= self.now.mono_us).map(|_| Close::Done)
    }

    fn wants_input(&self) -> bool {
        false
    }

    fn is_established(&self) -> bool {
        false
    }

    /// The owners' memory for sessions pays for the records instead, so that one owner delays no other owner's polls.
    fn held_bytes(&self) -> usize {
        0
    }
}

#[cfg(test)]
mod tests;
