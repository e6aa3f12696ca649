// SPDX-License-Identifier: Apache-2.0
//! The tasks that finish an attempt once its response has arrived, and that store a dead letter.
//!
//! Owns: the order of these steps. Invariant: a record is acknowledged only after its reply events are durable.

use super::endpoint::{Death, Endpoint, EventMeta};
use super::oauth::Grant;
use super::output::{DeadLetter, UNTRIED, pause};
use super::pace;
use super::state::{ATTEMPT_ENDED, Call, State};
use super::verdict::{self, DeliveryResult};
use crate::requests::{ATTEMPTS_MAX, Attempt, AttemptOutcome, WebhookReport};
use contract::CallId;
use contract::service::{HttpResponse, Outcome};
use contract::tasks::{Asked, Shared, Task};
use kernel::api::lease::{QUEUE_GROUP, ReceiptError, Resolution, Resolve};
use kernel::{Command, Reply};
use model::fanout;
use model::random::Random;
use std::collections::BTreeMap;
use std::sync::Arc;

/// After a 410 the endpoint gets no request for this long, in which the pause arrives. If the pause has failed, the
/// next 410 asks for it again.
const GONE_MS: u64 = 60_000;

/// A call whose response has arrived.
struct Answered {
    task: Task,
    call: Call,
    /// `None` after a timeout or a network error.
    status: Option<u16>,
    took_us: u64,
    reply_count: u64,
}

/// Judges the response, stores its reply events, resolves the record, and reports the attempt.
pub async fn finish(task: Task, state: Shared<State>, id: CallId, call: Call, outcome: Outcome) {
    let now = task.now();
    let status = outcome.as_ref().ok().map(|response| response.status).filter(|_| !call.is_for_token);
    let mut token_failure = None;
    if let Some(tokens) = call.endpoint.tokens.clone() {
        if call.is_for_token {
            tokens.lock().is_fetching = false;
            match Grant::of(&outcome) {
                Ok(grant) => {
                    give_back(&task, &mut state.lock(), id, &call);
                    return tokens.lock().keep(grant, call.started, now, call.charge);
                }
                Err(why) => token_failure = Some(DeliveryResult::failed(format!("no OAuth token: {why}"))),
            }
        } else if status == Some(401) {
            tokens.lock().reject(call.started);
        }
    }
    let took_us = now.mono_us - call.started.mono_us;
    let mut answered = Answered { task, call, status, took_us, reply_count: 0 };
    let verdict = match (token_failure.unwrap_or_else(|| DeliveryResult::of(&outcome, now.wall_ms)), outcome) {
        (DeliveryResult::Delivered, Ok(response)) => match answered.publish_replies(&state, response) {
            Ok(publishes) => await_publishes(publishes).await,
            Err(verdict) => verdict,
        },
        (verdict, _) => verdict,
    };
    let state = &mut *state.lock();
    state.calls.remove(id, &answered.call);
    answered.update_hook(&verdict, &mut state.random);
    let (outcome, error) = answered.resolve(state, verdict);
    answered.report(state, outcome, error);
}

/// Ends a successful token request. Its record has had no attempt, and returns with the next poll.
fn give_back(task: &Task, state: &mut State, id: CallId, call: &Call) {
    state.calls.remove(id, call);
    state.out.resolve(call.endpoint.namespace, call.receipt, UNTRIED);
    let mut hook = call.hook.lock();
    hook.open_count -= 1;
    task.wake_task(hook.task, ATTEMPT_ENDED);
}

/// Waits for all publishes. The first one that has failed decides.
async fn await_publishes(publishes: Vec<Asked>) -> DeliveryResult {
    let mut verdict = DeliveryResult::Delivered;
    for publish in publishes {
        let reply = publish.await;
        if verdict == DeliveryResult::Delivered {
            verdict = DeliveryResult::of_publish(&reply);
        }
    }
    verdict
}

/// Moves a record to its webhook's dead-letter queue, and counts the letter once the shard has stored it.
pub async fn store_dead_letter(task: Task, state: Shared<State>, dead: DeadLetter) {
    let shard = state.lock().opening.shard;
    let resolve = Resolve::each(QUEUE_GROUP.into(), vec![dead.receipt], Resolution::Reject(Some(dead.letter)));
    // After any failure the lease runs out, and the record returns to the sender.
    let Reply::Resolved(Ok(results)) = task.ask(shard, Command::Resolve(Box::new(resolve))).await else { return };
    match results[..] {
        [Ok(())] => state.lock().news(&dead.endpoint).counts.dead += 1,
        [Err(ReceiptError::Unavailable)] => {
            let queue = dead.endpoint.webhook.dead_queue();
            let outcome = "takes no dead letter, because the queue is missing or full: the record is tried again";
            task.ctx.refused(format_args!("queue {queue}"), "webhooks", outcome);
        }
        _ => {}
    }
}

/// A reply reaches the queues that are bound to its topic unchanged, so nobody has counted those copies. Assume that
/// every replying webhook of the namespace has one. As for triggers, the owners divide the budget first.
fn possible_copies(state: &State, own: &Endpoint) -> usize {
    let mut counts = BTreeMap::<_, usize>::new();
    for (_, hook) in state.hooks.iter().filter(|((namespace, _), _)| *namespace == own.namespace) {
        let hook = hook.lock();
        if hook.endpoint.webhook.reply_topic.is_some() {
            *counts.entry(hook.endpoint.owner.user.clone()).or_default() += 1;
        }
    }
    counts.len() * counts.get(&own.owner.user).unwrap_or(&1)
}

impl Answered {
    /// Publishes the events of a successful response to the reply topic, with the owner's rights.
    ///
    /// # Errors
    /// The verdict for a response whose events cannot be stored.
    fn publish_replies(&mut self, state: &Shared<State>, response: HttpResponse) -> Result<Vec<Asked>, DeliveryResult> {
        let Call { endpoint, meta, .. } = &self.call;
        let Some(name) = &endpoint.webhook.reply_topic else { return Ok(Vec::new()) };
        let now = self.task.now();
        let copy_count = if meta.is_reply { possible_copies(&state.lock(), endpoint) } else { 1 };
        let records = verdict::replies(&response, meta.hops, fanout::times(meta.fanout, copy_count), now.wall_ms)?;
        if records.is_empty() {
            return Ok(Vec::new());
        }
        let catalog = self.task.catalog();
        let Some(ctx) = endpoint.ctx(&catalog.access, self.task.ctx.connection) else {
            return Err(DeliveryResult::failed("the reply is not stored: the owner has lost its rights".to_owned()));
        };
        let Some(topic) = catalog.by_name(&ctx, name) else {
            return Err(DeliveryResult::failed(format!("the reply is not stored: the topic {name} does not exist")));
        };
        self.reply_count = records.len() as u64;
        let mut state = state.lock();
        let publishes = verdict::publishes(topic, records, state.random.u64() as usize);
        let bytes = publishes.iter().map(|(_, publish)| publish.batch.bytes().len()).sum();
        state.debts.add(now, &catalog.access, (endpoint.namespace, &endpoint.owner), bytes);
        let owner = self.task.acting_as(ctx);
        Ok(publishes.into_iter().map(|(shard, publish)| owner.ask(shard, Command::Publish(publish))).collect())
    }

    /// Lets the webhook start its next request, sooner or later depending on the verdict.
    fn update_hook(&self, verdict: &DeliveryResult, random: &mut Random) {
        let mut hook = self.call.hook.lock();
        hook.open_count -= 1;
        self.task.wake_task(hook.task, ATTEMPT_ENDED);
        // The answer of an earlier revision says nothing about the present URL.
        if !Arc::ptr_eq(&hook.endpoint, &self.call.endpoint) {
            return;
        }
        let now = self.task.now();
        match verdict {
            DeliveryResult::Delivered | DeliveryResult::Dead(_) => hook.pace.track_success(now.mono_us, self.took_us),
            DeliveryResult::Gone => hook.pace.hold(now.mono_us_after_ms(GONE_MS)),
            DeliveryResult::Failed { after_ms, .. } => {
                hook.pace.track_failure(now.mono_us, self.took_us, self.call.is_probe, random);
                // These statuses speak of the whole endpoint.
                if matches!(self.status, Some(429 | 503)) {
                    hook.pace.hold(now.mono_us_after_ms(*after_ms));
                }
            }
        }
    }

    /// Acknowledges the record, releases it for another attempt, or makes it a dead letter. Also returns the error.
    fn resolve(&self, state: &mut State, verdict: DeliveryResult) -> (AttemptOutcome, Option<String>) {
        let call = &self.call;
        let Endpoint { namespace, webhook, revision, .. } = &*call.endpoint;
        let at_ms = self.task.now().wall_ms;
        let release = |delay_ms| Resolution::Release { delay_ms, counts: true };
        let error = match verdict {
            DeliveryResult::Delivered => {
                state.out.resolve(*namespace, call.receipt, Resolution::AckLate);
                return (AttemptOutcome::Delivered, None);
            }
            DeliveryResult::Gone => {
                let why = "the endpoint answered 410";
                state.out.resolve(*namespace, call.receipt, release(0));
                self.task.tell(state.opening.shard, pause(&webhook.name, *revision, why));
                return (AttemptOutcome::Paused, Some(why.to_owned()));
            }
            DeliveryResult::Failed { why, after_ms } => {
                let delay_ms = pace::backoff_ms(call.number, &mut state.random).max(after_ms);
                // The count also includes leases that a crash has ended, perhaps before any request. So only a failed
                // request ends a record, and a count alone never does.
                if webhook.attempts_max.is_some_and(|max| call.number >= max) {
                    why + "; the webhook allows no further attempt"
                } else if at_ms + delay_ms < call.deadline_ms {
                    state.out.resolve(*namespace, call.receipt, release(delay_ms));
                    return (AttemptOutcome::Retried, Some(why));
                } else {
                    why + "; the record is too old for another attempt"
                }
            }
            DeliveryResult::Dead(why) => why,
        };
        let death = Death { status: self.status, error: &error, attempt_count: call.number, at_ms };
        state.out.reject(&call.endpoint, call.receipt, call.endpoint.dead_letter(&call.meta, &death));
        (AttemptOutcome::Dead, Some(error))
    }

    /// Adds the attempt to the webhook's next report for the coordinator.
    fn report(self, state: &mut State, outcome: AttemptOutcome, error: Option<String>) {
        let Answered { call, status, took_us, reply_count, .. } = self;
        let WebhookReport { counts, attempts, .. } = state.news(&call.endpoint);
        counts.took_us += took_us;
        if outcome == AttemptOutcome::Delivered {
            counts.delivered += 1;
            counts.replies += reply_count;
        } else {
            counts.failed += 1;
        }
        if attempts.len() == ATTEMPTS_MAX {
            attempts.remove(0);
        }
        let EventMeta { id, event_id, .. } = call.meta;
        let at_ms = call.started.wall_ms;
        attempts.push(Attempt { at_ms, id, event_id, number: call.number, status, error, took_us, outcome });
    }
}
