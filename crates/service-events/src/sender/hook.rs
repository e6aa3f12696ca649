// SPDX-License-Identifier: Apache-2.0
//! The task of one active webhook: leases records from its queue, and starts a request for each record.
//!
//! Owns: the one poll, and the prefetched records. Must not know: the answer to a request.
//! Invariants:
//! - A request starts only while its lease outlasts its timeout. A record that waits longer goes back uncounted.
//! - The owner's memory pays for every prefetched record and for every open request.

use super::endpoint::{Death, Endpoint};
use super::output::{PendingOutput, UNTRIED};
use super::state::{ATTEMPT_ENDED, Call, HookState, OUTPUT_WANTED, RECONFIGURED, State};
use contract::memory::{self, Budget, Charge, ClientMemory};
use contract::service::Slot;
use contract::tasks::{Asked, Shared, Task, unless};
use core::net::Ipv4Addr;
use kernel::api::lease::{Acquire, LeaseError, Leased, Order, Resolution, Source};
use kernel::{Command, Reply};
use model::Now;
use model::planted::{Bug, planted};
use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::Arc;

/// A prefetched record waits for at most this time.
const PREFETCH_MS_MAX: u64 = 5_000;
/// The part of a lease for the way to and from the shard, and for storing a reply.
const LEASE_MARGIN_MS: u64 = 5_000;
/// The hook asks for no further record while this much is prefetched.
const PREFETCH_BYTES_MAX: usize = 1024 * 1024;
/// The headers and the buffers of a connection.
const REQUEST_BYTES: usize = 16 * 1024;
const RECORD_BYTES: usize = 256;
const POLL_WAIT_MS: u64 = 30_000;
/// While requests to an endpoint are delayed, as after a 429, the next poll starts this long before the delay ends.
const POLL_LEAD_US: u64 = 500_000;
/// The wait after a refused poll, and after a lack of memory.
const RETRY_MS: u64 = 1_000;
/// Each open request needs a slot from a pool that the sessions share. Nothing wakes this task when another session
/// frees a slot, so the task tries again after this time.
const SLOT_RETRY_US: u64 = 200_000;
const SWEEP_MAX: usize = 256;

pub struct Hook {
    task: Task,
    shared: Shared<HookState>,
    /// The revision under which the open poll and the prefetched records were leased.
    endpoint: Arc<Endpoint>,
    memory: ClientMemory,
    prefetched: VecDeque<Prefetched>,
    poll: Option<Asked>,
    /// The monotonic time before which no poll leaves.
    poll_us: u64,
    /// The shard had no capacity for another waiting poll, so the next poll does not wait.
    is_crowded_out: bool,
    /// The last poll found only records that were too old, so the next poll asks for this many.
    sweep_count: usize,
}

struct Prefetched {
    leased: Leased,
    until_us: u64,
    charge: Charge,
}

impl Hook {
    pub fn new(task: Task, shared: Shared<HookState>) -> Hook {
        let endpoint = shared.lock().endpoint.clone();
        Hook {
            task,
            shared,
            endpoint,
            memory: ClientMemory::default(),
            prefetched: VecDeque::new(),
            poll: None,
            poll_us: 0,
            is_crowded_out: false,
            sweep_count: 0,
        }
    }

    /// Delivers the queue's records whenever the owner has the necessary rights, until the webhook stops.
    pub async fn run(mut self, state: Shared<State>) {
        while !self.shared.lock().is_stopped {
            let reconfigured = self.task.watch(RECONFIGURED);
            let latest = self.shared.lock().endpoint.clone();
            if !Arc::ptr_eq(&latest, &self.endpoint) {
                // The leases of the old revision may be too short for the timeout of the new revision.
                self.give_back(&state).await;
                self.endpoint = latest;
                continue;
            }
            let owner = self.renew(&state.lock().opening.memory);
            if let Some(owner) = owner {
                unless(reconfigured, pin!(self.deliver(&owner, &state))).await;
            } else {
                self.give_back(&state).await;
                reconfigured.await;
            }
        }
        self.give_back(&state).await;
    }

    /// Never ends. The caller may drop this future at any wait, because `self` keeps the poll and all records.
    async fn deliver(&mut self, owner: &Task, state: &Shared<State>) {
        loop {
            // Many responses often arrive together. Wait for all of them, so that one poll replaces all their records.
            let mut output_wanted = self.task.watch(OUTPUT_WANTED);
            self.await_records_or(&mut output_wanted, state).await;
            output_wanted.await;

            let now = self.task.now();
            let due_us = {
                let state = &mut *state.lock();
                while let Some(late) = self.prefetched.pop_front_if(|first| first.until_us <= now.mono_us) {
                    state.out.resolve(self.endpoint.namespace, late.leased.receipt, UNTRIED);
                }
                let request_us = self.start_requests(now, state);
                let poll_us = self.start_poll(now, owner, state);
                let expiry_us = self.prefetched.front().map(|first| first.until_us);
                [request_us, poll_us, expiry_us].into_iter().flatten().min()
            };
            self.await_records_or(pin!(owner.wait_for_wake(ATTEMPT_ENDED, due_us)), state).await;
        }
    }

    /// Takes the reply to the open poll, unless `event` comes first.
    async fn await_records_or(&mut self, event: impl Future<Output = ()> + Unpin, state: &Shared<State>) {
        let Some(poll) = &mut self.poll else { return event.await };
        if let Some(reply) = unless(event, Pin::new(poll)).await {
            self.poll = None;
            self.handle_records(self.task.now(), records_of(reply), &mut state.lock().out);
        }
    }

    /// Releases the prefetched records, and any records that the cancelled poll still brings. Open requests go on.
    async fn give_back(&mut self, state: &Shared<State>) {
        let release = |leased: Leased| state.lock().out.resolve(self.endpoint.namespace, leased.receipt, UNTRIED);
        self.prefetched.drain(..).for_each(|record| release(record.leased));
        if let Some(poll) = self.poll.take() {
            self.task.tell(state.lock().opening.shard, Command::CancelPoll { poll: self.task.id().0 });
            records_of(poll.await).into_iter().flatten().for_each(release);
        }
    }

    /// Charges the present owner from now on. Returns the task with that owner's rights, unless a right is missing.
    fn renew(&mut self, budget: &Budget) -> Option<Task> {
        let access = &self.task.catalog().access;
        let Endpoint { namespace, owner, .. } = &*self.endpoint;
        let name = owner.user.as_deref().unwrap_or_default().into();
        let account =
            memory::Owner::User { name, vhost: access.namespace_name(*namespace).cloned().unwrap_or_default() };
        if self.memory.owner() != account {
            self.memory = budget.open_for(account, owner.address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), "events");
        }
        Some(self.task.acting_as(self.endpoint.ctx(access, self.task.ctx.connection)?))
    }

    /// Takes the reply to the hook's poll.
    fn handle_records(&mut self, now: Now, polled: Result<Vec<Leased>, LeaseError>, out: &mut PendingOutput) {
        self.is_crowded_out = polled == Err(LeaseError::Overloaded);
        let records = polled.unwrap_or_else(|error| {
            self.poll_us = now.mono_us_after_ms(RETRY_MS);
            self.explain(error);
            Vec::new()
        });
        let is_all_old = records.iter().all(|leased| self.endpoint.deadline_ms(leased) <= now.wall_ms);
        self.sweep_count = if is_all_old { SWEEP_MAX.min(2 * records.len()) } else { 0 };
        for leased in records {
            if self.endpoint.deadline_ms(&leased) <= now.wall_ms {
                self.give_up(now, &leased, "the record is older than the webhook's greatest age", out);
            } else if let Ok(charge) = self.memory.try_charge(leased.record.len() + RECORD_BYTES) {
                self.prefetched.push_back(Prefetched {
                    leased,
                    until_us: now.mono_us_after_ms(PREFETCH_MS_MAX),
                    charge,
                });
            } else {
                self.poll_us = now.mono_us_after_ms(RETRY_MS);
                let later = Resolution::Release { delay_ms: RETRY_MS, counts: false };
                out.resolve(self.endpoint.namespace, leased.receipt, later);
            }
        }
    }

    /// Starts all requests that may start. Returns the monotonic time for the next try, if no wake will prompt one.
    fn start_requests(&mut self, now: Now, state: &mut State) -> Option<u64> {
        let hook = &mut *self.shared.lock();
        let Endpoint { namespace, owner, webhook, .. } = &*self.endpoint;
        if webhook.reply_topic.is_some()
            && let Some(until_us) = state.debts.wait_us(now, &self.task.catalog().access, (*namespace, owner))
        {
            hook.pace.hold(until_us);
        }
        while hook.open_count < hook.pace.window(webhook) {
            let first = self.prefetched.front_mut()?;
            if self.endpoint.tokens.as_ref().is_some_and(|tokens| tokens.lock().is_fetching) {
                return None;
            }
            if now.mono_us < hook.pace.start_us() {
                return Some(hook.pace.start_us());
            }
            let owner_count = state.calls.owner_counts.get(&owner.user).copied().unwrap_or(0);
            let status = hook.pace.status(now.mono_us, hook.open_count, owner_count);
            let Some(slot) = state.opening.slots.try_take(status) else {
                if hook.open_count == 0 && !hook.is_starved {
                    hook.is_starved = true;
                    state.starved.push_back(self.shared.clone());
                }
                return Some(now.mono_us + SLOT_RETRY_US);
            };
            if first.charge.try_grow(REQUEST_BYTES + self.endpoint.answer_bytes_max()).is_err() {
                return Some(now.mono_us_after_ms(RETRY_MS));
            }
            let first = self.prefetched.pop_front()?;
            self.start(now, first, slot, hook, state);
        }
        None
    }

    /// Signs a request, and hands it to the driver. `attempt.rs` continues with the response.
    fn start(&self, now: Now, record: Prefetched, slot: Slot, hook: &mut HookState, state: &mut State) {
        let Prefetched { leased, mut charge, .. } = record;
        let State { calls, out, .. } = state;
        let endpoint = self.endpoint.clone();
        let Some((meta, event)) = endpoint.read(&leased) else {
            return self.give_up(now, &leased, "the stored record is malformed", out);
        };
        let mut request = match endpoint.request(&meta.id, &event, now.wall_ms) {
            Ok(request) => request,
            Err(violation) => return self.give_up(now, &leased, &violation, out),
        };
        let is_for_token = endpoint.tokens.as_ref().is_some_and(|it| it.lock().authorize_or_fetch(now, &mut request));
        // Structured mode may have enlarged the body.
        charge.resize(request.body.len() + REQUEST_BYTES + request.answer_bytes_max);
        if planted(Bug::AckedBeforeAnswer) {
            out.resolve(endpoint.namespace, leased.receipt, Resolution::Ack);
        }
        hook.open_count += 1;
        hook.pace.track_start(now.mono_us, &endpoint.webhook);
        let call = Call {
            hook: self.shared.clone(),
            deadline_ms: endpoint.deadline_ms(&leased),
            endpoint,
            meta,
            receipt: leased.receipt,
            number: leased.deliveries,
            started: now,
            is_probe: hook.pace.is_probing(),
            is_for_token,
            charge,
        };
        out.requests.push_back((calls.add(call, slot), request));
    }

    /// Long-polls the queue for as many records as the webhook can use. Returns the time of a poll that must wait.
    fn start_poll(&mut self, now: Now, owner: &Task, state: &State) -> Option<u64> {
        if self.poll.is_some() {
            return None;
        }
        let HookState { pace, open_count, .. } = &*self.shared.lock();
        let webhook = &self.endpoint.webhook;
        let count = pace.wanted_count(webhook, *open_count).saturating_sub(open_count + self.prefetched.len());
        let held_bytes: usize = self.prefetched.iter().map(|record| record.leased.record.len()).sum();
        if count == 0 || held_bytes >= PREFETCH_BYTES_MAX {
            return None;
        }
        let due_us = self.poll_us.max(pace.start_us().saturating_sub(POLL_LEAD_US));
        if now.mono_us < due_us {
            return Some(due_us);
        }
        let is_ordered = webhook.is_ordered && !planted(Bug::WebhookKeysUnordered);
        let acquire = Acquire {
            records_max: count.max(self.sweep_count) as u32,
            bytes_max: (PREFETCH_BYTES_MAX - held_bytes) as u32,
            wait_ms: if self.is_crowded_out { 0 } else { POLL_WAIT_MS },
            poll: self.task.id().0,
            order: if is_ordered { Order::KeyAlone } else { Order::None },
            ends_with_connection: true,
            ..Acquire::plain(state.out.group.clone(), vec![Source::Queue(self.endpoint.queue.clone())], self.lease_ms())
        };
        self.poll = Some(owner.ask(state.opening.shard, Command::Acquire(Box::new(acquire))));
        None
    }

    fn lease_ms(&self) -> u64 {
        PREFETCH_MS_MAX + self.endpoint.webhook.timeout_ms + LEASE_MARGIN_MS
    }

    /// Makes a dead letter of a record without a request.
    fn give_up(&self, now: Now, leased: &Leased, error: &str, out: &mut PendingOutput) {
        let meta = self.endpoint.read(leased).map(|(meta, _)| meta).unwrap_or_default();
        let death =
            Death { status: None, error, attempt_count: leased.deliveries.saturating_sub(1), at_ms: now.wall_ms };
        out.reject(&self.endpoint, leased.receipt, self.endpoint.dead_letter(&meta, &death));
    }

    fn explain(&self, error: LeaseError) {
        let why = match error {
            LeaseError::NotFound => "its queue is missing; save the webhook again",
            LeaseError::HasConsumers => "another client consumes its queue",
            LeaseError::Unsupported | LeaseError::Invalid => "its queue allows no timed leases",
            LeaseError::Denied => "its owner may not read its queue",
            LeaseError::Full(_) | LeaseError::Overloaded => "the shard has no room for its poll",
            LeaseError::Unreadable => "the storage has failed",
            LeaseError::LogFailed => "its queue's shard has lost its node or cannot write its log",
            LeaseError::NotOwner => return,
        };
        self.memory.refused(
            format_args!("webhook {}", self.endpoint.webhook.name),
            "webhooks",
            format_args!("waits: {why}"),
        );
    }
}

fn records_of(reply: Reply) -> Result<Vec<Leased>, LeaseError> {
    let Reply::Acquired(acquired) = reply else { return Err(LeaseError::Invalid) };
    Ok(acquired?.records)
}
