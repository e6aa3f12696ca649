// SPDX-License-Identifier: Apache-2.0
//! The session that posts the records of each webhook's queue to its endpoint.
//!
//! The driver, `node/src/services.rs`, takes each request from `poll_request`, posts it through
//! `node/src/egress/mod.rs`, and calls `handle_response`. A *reply* here is an event in the body of the response, which
//! goes to the webhook's reply topic. Delivery is at least once: a crash before the acknowledgement repeats the post.
//!
//! ```text
//! a task for each webhook (hook.rs):      lease records -> sign -> the driver posts
//! a task for each response (attempt.rs):  judge -> [store the reply] -> acknowledge, retry later, or dead-letter
//! ```
//! Owns: the start and the end of these tasks. Must not know: triggers, sockets or addresses.
//! Invariants:
//! 1. A record leaves its queue only after a 2xx whose replies are durable, or as a dead letter.
//! 2. Only the queue's ledger remembers attempts, so a new session needs nothing from the old session.
//!
//! Source: `docs/internals/events.md`.

mod attempt;
mod endpoint;
mod hook;
mod oauth;
mod output;
mod pace;
mod state;
mod verdict;

use crate::debts::Debts;
use crate::definitions::Kind;
use crate::requests::{Active, Update};
use crate::watch::{self, system_ctx};
use contract::service::{HttpRequest, Opening, Outcome, Service};
use contract::tasks::{Shared, Tasks};
use contract::{CallId, Close, Event, Served, Session, Submission};
use endpoint::Endpoint;
use hook::Hook;
use kernel::api::lease::Resolution;
use kernel::{Catalog, Command, Ctx};
use model::random::Random;
use model::{NamespaceId, Now};
use output::PendingOutput;
use pace::Pace;
use state::{ATTEMPT_ENDED, Calls, HookState, OUTPUT_WANTED, RECONFIGURED, State};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A stopping node waits this long for open requests. Their records then get another attempt after the start.
const STOP_MS: u64 = 1_000;

struct Sender {
    ctx: Arc<Ctx>,
    tasks: Tasks<()>,
    state: Shared<State>,
    updates: Shared<Vec<Update>>,
    stop_us: Option<u64>,
}

/// Opens the sender of one shard.
pub fn open(opening: &Opening) -> Box<dyn Service> {
    let ctx = system_ctx(NamespaceId::DEFAULT, opening.connection);
    let updates = Shared::default();
    let mut tasks = Tasks::for_service(opening.seed, opening.now);
    tasks.spawn(ctx.clone(), |task| watch::follow_definitions(task, opening.shard, Kind::Webhook, updates.clone()));
    let state = Shared::new(State {
        opening: opening.clone(),
        hooks: BTreeMap::new(),
        starved: VecDeque::new(),
        calls: Calls::default(),
        out: PendingOutput::new(opening.shard, opening.connection),
        random: Random::new(opening.seed),
        debts: Debts::default(),
    });
    Box::new(Sender { ctx, tasks, state, updates, stop_us: None })
}

impl Sender {
    /// Runs the ready tasks, and then the tasks for the updates and the dead letters that those have brought.
    fn run_tasks(&mut self) {
        while self.tasks.poll_done().is_some() {}
        let updates = std::mem::take(&mut *self.updates.lock());
        updates.into_iter().for_each(|update| self.update(update));
        for dead in self.state.lock().out.dead_letters.drain(..) {
            let ctx = system_ctx(dead.endpoint.namespace, self.ctx.connection);
            self.tasks.spawn(ctx, |task| attempt::store_dead_letter(task, self.state.clone(), dead));
        }
        while self.tasks.poll_done().is_some() {}
    }

    /// A changed webhook keeps its open requests and forgets its failures, so a mended URL gets its backlog at once.
    fn update(&mut self, Update { namespace, name, active }: Update) {
        let State { opening, hooks, starved, .. } = &mut *self.state.lock();
        let ctx = system_ctx(namespace, opening.connection);
        let mut endpoint = None;
        if let Some(Active::Webhook(active)) = active.filter(|_| self.stop_us.is_none()) {
            endpoint = Endpoint::open(namespace, &active, &opening.unseal).map(Arc::new);
            if endpoint.is_none() {
                let reason = "the master key does not open the secret or a header; set them again";
                self.tasks.tell(opening.shard, ctx.clone(), output::pause(&name, active.revision, reason));
            }
        }
        let key = (namespace, name);
        if let Some(hook) = hooks.get(&key).cloned() {
            let mut hook = hook.lock();
            self.tasks.wake_task(hook.task, RECONFIGURED);
            if let Some(endpoint) = endpoint {
                hook.endpoint = endpoint;
                hook.pace = Pace::default();
            } else {
                hook.is_stopped = true;
                drop(hook);
                hooks.remove(&key);
                starved.retain(|other| !other.lock().is_stopped);
            }
        } else if let Some(endpoint) = endpoint {
            self.tasks.spawn(ctx, |task| {
                let hook = Shared::new(HookState {
                    task: task.id(),
                    endpoint,
                    pace: Pace::default(),
                    open_count: 0,
                    is_starved: false,
                    is_stopped: false,
                });
                hooks.insert(key, hook.clone());
                Hook::new(task, hook).run(self.state.clone())
            });
        }
    }

    fn stop_hooks(&mut self) {
        self.state.lock().hooks.values().for_each(|hook| hook.lock().is_stopped = true);
        self.tasks.handle_wake(RECONFIGURED);
        self.run_tasks();
    }

    /// Lets the webhooks start their requests and polls.
    fn prepare_output(&mut self) {
        self.tasks.handle_wake(OUTPUT_WANTED);
        self.run_tasks();
        self.state.lock().out.report(self.tasks.now().mono_us, &mut self.tasks);
    }
}

impl Service for Sender {
    fn poll_request(&mut self) -> Option<(CallId, HttpRequest)> {
        self.prepare_output();
        self.state.lock().out.requests.pop_front()
    }

    fn handle_response(&mut self, now: Now, catalog: &Catalog, id: CallId, outcome: Outcome) {
        self.handle_timeout(now, catalog);
        let Some((call, slot)) = self.state.lock().calls.in_flight.remove(&id) else { return };
        drop(slot);
        let ctx = system_ctx(call.endpoint.namespace, self.ctx.connection);
        self.tasks.spawn(ctx, |task| attempt::finish(task, self.state.clone(), id, call, outcome));
        self.run_tasks();
        // The webhook that has waited longest starts its request now. At the next output, a busy webhook could take
        // the freed slot back first, and do so for ever.
        let Some(starved) = self.state.lock().starved.pop_front() else { return };
        starved.lock().is_starved = false;
        for wake in [ATTEMPT_ENDED, OUTPUT_WANTED] {
            self.tasks.wake_task(starved.lock().task, wake);
            self.run_tasks();
        }
    }
}

impl Session for Sender {
    fn ctx(&self) -> &Arc<Ctx> {
        &self.ctx
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        self.handle_timeout(now, catalog);
        if let Event::Reply(request_id, reply) = event {
            self.tasks.handle_reply(request_id, reply);
            self.run_tasks();
        }
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        watch::observe(&mut self.tasks, now, catalog);
        self.run_tasks();
    }

    fn handle_stop(&mut self, now: Now) -> bool {
        self.stop_us = Some(now.mono_us_after_ms(STOP_MS));
        self.stop_hooks();
        true
    }

    /// The shard's next owner does not know this connection, so every lease goes back by its receipt.
    fn handle_end(&mut self) -> Vec<Submission> {
        self.stop_hooks();
        let State { calls, out, .. } = &mut *self.state.lock();
        for (namespace, receipt) in std::mem::take(calls).unresolved.into_values() {
            out.resolve(namespace, receipt, Resolution::Release { delay_ms: 0, counts: true });
        }
        out.report(u64::MAX, &mut self.tasks);
        let last = std::iter::from_fn(|| out.poll_command(&mut self.tasks));
        last.filter(|last| !matches!(last.command, Command::Acquire(_) | Command::Publish(_))).collect()
    }

    fn poll_command(&mut self) -> Option<Submission> {
        self.prepare_output();
        self.state.lock().out.poll_command(&mut self.tasks)
    }

    fn poll_served(&mut self) -> Option<Served> {
        None
    }

    fn poll_timeout(&self) -> Option<u64> {
        [self.tasks.poll_timeout(), self.state.lock().out.poll_timeout(), self.stop_us].into_iter().flatten().min()
    }

    fn poll_close(&self) -> Option<Close> {
        let is_late = self.stop_us? <= self.tasks.now().mono_us;
        (is_late || self.state.lock().calls.unresolved.is_empty()).then_some(Close::Done)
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
