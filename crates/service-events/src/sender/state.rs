// SPDX-License-Identifier: Apache-2.0
//! The state that the sender shares with its tasks, and the wakes between them.
//!
//! Bound: every entry stands for an active webhook or for a leased record.

use super::endpoint::{Endpoint, EventMeta};
use super::output::PendingOutput;
use super::pace::Pace;
use crate::debts::Debts;
use crate::requests::WebhookReport;
use crate::watch::ACCESS_CHANGED;
use contract::CallId;
use contract::memory::Charge;
use contract::service::{Opening, Slot};
use contract::tasks::{OWN_WATCH_MIN, Shared, TaskId};
use kernel::api::lease::Receipt;
use model::random::Random;
use model::{NamespaceId, Now};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A webhook was changed or stopped. Its task handles that change like a change of rights, so both share one wake.
pub const RECONFIGURED: u64 = ACCESS_CHANGED;
/// An attempt has ended, so a webhook may be able to start a request.
pub const ATTEMPT_ENDED: u64 = OWN_WATCH_MIN + 1;
/// The driver has passed on all events that had arrived, and now collects the session's requests and commands.
pub const OUTPUT_WANTED: u64 = OWN_WATCH_MIN + 2;

pub struct State {
    pub opening: Opening,
    /// By namespace and name.
    pub hooks: BTreeMap<(NamespaceId, String), Shared<HookState>>,
    /// The webhooks that have a record and no open request, but found no slot. They get the freed slots in order.
    pub starved: VecDeque<Shared<HookState>>,
    pub calls: Calls,
    pub out: PendingOutput,
    pub random: Random,
    /// For the stored replies.
    pub debts: Debts,
}

/// The part of a webhook's state that the session and the attempts change.
pub struct HookState {
    pub task: TaskId,
    /// The latest revision.
    pub endpoint: Arc<Endpoint>,
    pub pace: Pace,
    /// The unresolved calls, also those of earlier revisions.
    pub open_count: usize,
    /// The webhook is in [`State::starved`].
    pub is_starved: bool,
    /// The webhook was paused or deleted, or the session ends.
    pub is_stopped: bool,
}

/// One attempt, from the start of its request until its record is resolved.
pub struct Call {
    pub hook: Shared<HookState>,
    pub endpoint: Arc<Endpoint>,
    pub meta: EventMeta,
    pub receipt: Receipt,
    /// 1 for the record's first attempt.
    pub number: u32,
    pub deadline_ms: u64,
    pub started: Now,
    pub is_probe: bool,
    /// The request asks for an access token, and does not carry the record (`oauth.rs`).
    pub is_for_token: bool,
    pub charge: Charge,
}

/// The calls of all webhooks.
#[derive(Default)]
pub struct Calls {
    /// The calls that wait for their responses.
    pub in_flight: BTreeMap<CallId, (Call, Slot)>,
    /// The leases of those calls, and of the calls whose replies are on their way to the reply topic.
    pub unresolved: BTreeMap<CallId, (NamespaceId, Receipt)>,
    /// The number of unresolved calls, by user.
    pub owner_counts: BTreeMap<Option<String>, usize>,
    last_id: u64,
}

impl State {
    /// The webhook's next report, with its present streak of failures.
    pub fn news(&mut self, endpoint: &Endpoint) -> &mut WebhookReport {
        let hook = self.hooks.get(&(endpoint.namespace, endpoint.webhook.name.clone()));
        let news = self.out.news(endpoint);
        news.failure_streak = hook.map_or(0, |hook| hook.lock().pace.streak);
        news
    }
}

impl Calls {
    pub fn add(&mut self, call: Call, slot: Slot) -> CallId {
        *self.owner_counts.entry(call.endpoint.owner.user.clone()).or_default() += 1;
        self.last_id += 1;
        let id = CallId(self.last_id);
        self.unresolved.insert(id, (call.endpoint.namespace, call.receipt));
        self.in_flight.insert(id, (call, slot));
        id
    }

    pub fn remove(&mut self, id: CallId, call: &Call) {
        self.unresolved.remove(&id);
        match self.owner_counts.get_mut(&call.endpoint.owner.user) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.owner_counts.remove(&call.endpoint.owner.user)),
        }
    }
}
