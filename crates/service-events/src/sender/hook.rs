// SPDX-License-Identifier: Apache-2.0
//! One active webhook: leases records from its queue, and starts a request for each record when its turn comes.
//!
//! Owns: the one poll, and the records at hand. Must not know: the answer to a request.
//! Invariants:
//! - A request starts only while its lease outlasts its timeout. A record that waits longer goes back uncounted.
//! - The owner's memory pays for every record at hand and for every open request.

use super::endpoint::{Death, Endpoint, Identity};
use super::outbox::{Asked, Outbox, UNTRIED};
use super::pace::Pace;
use contract::CallId;
use contract::memory::{self, Budget, Charge, ClientMemory};
use contract::service::{Slot, Slots};
use core::net::Ipv4Addr;
use kernel::api::lease::{Acquire, LeaseError, Leased, Order, Receipt, Resolution, Source};
use kernel::auth::Access;
use kernel::{Command, Ctx};
use model::planted::{Bug, planted};
use model::{ConnectionId, Now};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A record waits at hand for at most this time.
const AT_HAND_MS_MAX: u64 = 5_000;
/// The part of a lease for the way to and from the shard, and for storing a reply.
const LEASE_MARGIN_MS: u64 = 5_000;
/// The hook asks for no further record while this much is at hand.
const AT_HAND_BYTES_MAX: usize = 1024 * 1024;
/// The headers and the buffers of a connection.
const REQUEST_BYTES: usize = 16 * 1024;
const RECORD_BYTES: usize = 256;
const POLL_WAIT_MS: u64 = 30_000;
/// A held endpoint gets its next record this early.
const POLL_LEAD_US: u64 = 500_000;
/// The wait after a refused poll, and after a lack of memory.
const RETRY_MS: u64 = 1_000;
/// A slot that another session frees causes no event.
const SLOT_RETRY_US: u64 = 200_000;
const SWEEP_MAX: usize = 256;

pub struct Hook {
    pub number: u64,
    pub endpoint: Arc<Endpoint>,
    /// The owner's present rights. `None` while the owner lacks a right.
    ctx: Option<Arc<Ctx>>,
    memory: ClientMemory,
    pub pace: Pace,
    pub open_count: usize,
    /// The hook stands in the session's line for a slot.
    pub is_in_line: bool,
    at_hand: VecDeque<AtHand>,
    is_polling: bool,
    /// The open poll has the rules of an earlier revision, such as a shorter lease.
    is_poll_outdated: bool,
    poll_us: u64,
    /// The shard had no room for another waiting poll, so the next poll does not wait.
    is_crowded_out: bool,
    /// The last poll found only records that were too old, so the next poll asks for this many.
    sweep_count: usize,
}

struct AtHand {
    leased: Leased,
    until_us: u64,
    charge: Charge,
}

/// One attempt, from the start of its request until its record is resolved.
pub struct Call {
    pub hook: u64,
    pub endpoint: Arc<Endpoint>,
    pub identity: Identity,
    pub receipt: Receipt,
    /// 1 for the record's first attempt.
    pub number: u32,
    pub deadline_ms: u64,
    pub started: Now,
    pub is_probe: bool,
    /// Held until the answer arrives.
    pub slot: Option<Slot>,
    _charge: Charge,
}

/// The open calls of all hooks.
#[derive(Default)]
pub struct Calls {
    pub open: BTreeMap<CallId, Call>,
    owner_counts: BTreeMap<Option<String>, usize>,
    last_id: u64,
}

impl Calls {
    fn add(&mut self, call: Call) -> CallId {
        *self.owner_counts.entry(call.endpoint.owner.user.clone()).or_default() += 1;
        self.last_id += 1;
        self.open.insert(CallId(self.last_id), call);
        CallId(self.last_id)
    }

    pub fn remove(&mut self, id: CallId) -> Option<Call> {
        let call = self.open.remove(&id)?;
        match self.owner_counts.get_mut(&call.endpoint.owner.user) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.owner_counts.remove(&call.endpoint.owner.user)),
        }
        Some(call)
    }
}

/// Why a hook has stopped short.
#[derive(Default)]
pub struct Wait {
    /// The monotonic time at which the hook must advance again, even without an event.
    pub until_us: Option<u64>,
    /// The hook has a record and no open request, but the node has no slot.
    pub is_starved: bool,
}

impl Hook {
    /// The hook does nothing before [`Hook::renew`].
    pub fn new(number: u64, endpoint: Arc<Endpoint>) -> Hook {
        Hook {
            number,
            endpoint,
            ctx: None,
            memory: ClientMemory::default(),
            pace: Pace::default(),
            open_count: 0,
            is_in_line: false,
            at_hand: VecDeque::new(),
            is_polling: false,
            is_poll_outdated: false,
            poll_us: 0,
            is_crowded_out: false,
            sweep_count: 0,
        }
    }

    /// Takes the owner's present rights.
    pub fn renew(&mut self, access: &Access, connection: ConnectionId, budget: &Budget, out: &mut Outbox) {
        let Endpoint { namespace, owner, .. } = &*self.endpoint;
        let name = owner.user.as_deref().unwrap_or_default().into();
        let account =
            memory::Owner::User { name, vhost: access.namespace_name(*namespace).cloned().unwrap_or_default() };
        if self.memory.owner() != account {
            self.memory = budget.open_for(account, owner.address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), "events");
        }
        self.ctx = self.endpoint.ctx(access, connection);
        if self.ctx.is_none() {
            self.halt(out);
        }
    }

    /// Ends the poll, gives the records at hand back, and starts nothing until [`Hook::renew`]. Open requests go on.
    pub fn halt(&mut self, out: &mut Outbox) {
        self.ctx = None;
        if self.is_polling && !std::mem::replace(&mut self.is_poll_outdated, true) {
            out.tell(self.endpoint.namespace, Command::CancelPoll { poll: self.number });
        }
        for AtHand { leased, .. } in self.at_hand.drain(..) {
            out.resolve(self.endpoint.namespace, leased.receipt, UNTRIED);
        }
    }

    /// Takes the reply to the hook's poll.
    pub fn handle_records(&mut self, now: Now, polled: Result<Vec<Leased>, LeaseError>, out: &mut Outbox) {
        (self.is_polling, self.is_crowded_out) = (false, polled == Err(LeaseError::Overloaded));
        let is_outdated = std::mem::take(&mut self.is_poll_outdated);
        let records = polled.unwrap_or_else(|error| {
            self.poll_us = now.mono_us_after_ms(RETRY_MS);
            self.explain(error);
            Vec::new()
        });
        let is_all_old = records.iter().all(|leased| self.endpoint.deadline_ms(leased) <= now.wall_ms);
        self.sweep_count = if is_all_old { SWEEP_MAX.min(2 * records.len()) } else { 0 };
        for leased in records {
            if is_outdated {
                out.resolve(self.endpoint.namespace, leased.receipt, UNTRIED);
            } else if self.endpoint.deadline_ms(&leased) <= now.wall_ms {
                self.give_up(now, &leased, "the record is older than the webhook's greatest age", out);
            } else if let Ok(charge) = self.memory.try_charge(leased.record.len() + RECORD_BYTES) {
                self.at_hand.push_back(AtHand { leased, until_us: now.mono_us_after_ms(AT_HAND_MS_MAX), charge });
            } else {
                self.poll_us = now.mono_us_after_ms(RETRY_MS);
                let later = Resolution::Release { delay_ms: RETRY_MS, counts: false };
                out.resolve(self.endpoint.namespace, leased.receipt, later);
            }
        }
    }

    /// Starts all requests that may start, and polls for further records.
    pub fn advance(&mut self, now: Now, slots: &Slots, calls: &mut Calls, out: &mut Outbox) -> Wait {
        while let Some(late) = self.at_hand.pop_front_if(|first| first.until_us <= now.mono_us) {
            out.resolve(self.endpoint.namespace, late.leased.receipt, UNTRIED);
        }
        let Wait { until_us, is_starved } = self.start_requests(now, slots, calls, out);
        let expiry_us = self.at_hand.front().map(|first| first.until_us);
        Wait { until_us: [until_us, expiry_us, self.poll(now, out)].into_iter().flatten().min(), is_starved }
    }

    fn start_requests(&mut self, now: Now, slots: &Slots, calls: &mut Calls, out: &mut Outbox) -> Wait {
        while self.open_count < self.pace.window(&self.endpoint.webhook)
            && let Some(first) = self.at_hand.front_mut()
        {
            if now.mono_us < self.pace.start_us() {
                return Wait { until_us: Some(self.pace.start_us()), is_starved: false };
            }
            let owner_count = calls.owner_counts.get(&self.endpoint.owner.user).copied().unwrap_or(0);
            let status = self.pace.status(now.mono_us, self.open_count, owner_count);
            let Some(slot) = slots.try_take(status) else {
                return Wait { until_us: Some(now.mono_us + SLOT_RETRY_US), is_starved: self.open_count == 0 };
            };
            if first.charge.try_grow(REQUEST_BYTES + self.endpoint.answer_bytes_max()).is_err() {
                return Wait { until_us: Some(now.mono_us_after_ms(RETRY_MS)), is_starved: false };
            }
            if let Some(first) = self.at_hand.pop_front() {
                self.start(now, first, slot, calls, out);
            }
        }
        Wait::default()
    }

    fn start(&mut self, now: Now, record: AtHand, slot: Slot, calls: &mut Calls, out: &mut Outbox) {
        let AtHand { leased, mut charge, .. } = record;
        let endpoint = self.endpoint.clone();
        let Some((identity, event)) = endpoint.read(&leased) else {
            return self.give_up(now, &leased, "the stored record is malformed", out);
        };
        let request = match endpoint.request(&identity.id, &event, now.wall_ms) {
            Ok(request) => request,
            Err(violation) => return self.give_up(now, &leased, &violation.to_string(), out),
        };
        // Structured mode may have enlarged the body.
        charge.resize(request.body.len() + REQUEST_BYTES + request.answer_bytes_max);
        if planted(Bug::AckedBeforeAnswer) {
            out.resolve(endpoint.namespace, leased.receipt, Resolution::Ack);
        }
        self.open_count += 1;
        self.pace.track_start(now.mono_us, &endpoint.webhook);
        let call = Call {
            hook: self.number,
            deadline_ms: endpoint.deadline_ms(&leased),
            endpoint,
            identity,
            receipt: leased.receipt,
            number: leased.deliveries,
            started: now,
            is_probe: self.pace.is_probing(),
            slot: Some(slot),
            _charge: charge,
        };
        out.requests.push_back((calls.add(call), request));
    }

    /// Returns the time of a poll that must wait.
    fn poll(&mut self, now: Now, out: &mut Outbox) -> Option<u64> {
        let ctx = self.ctx.as_ref().filter(|_| !self.is_polling)?;
        let webhook = &self.endpoint.webhook;
        let held_count = self.open_count + self.at_hand.len();
        let count = self.pace.wanted_count(webhook, self.open_count).saturating_sub(held_count);
        let held_bytes: usize = self.at_hand.iter().map(|record| record.leased.record.len()).sum();
        if count == 0 || held_bytes >= AT_HAND_BYTES_MAX {
            return None;
        }
        let due_us = self.poll_us.max(self.pace.start_us().saturating_sub(POLL_LEAD_US));
        if now.mono_us < due_us {
            return Some(due_us);
        }
        let is_ordered = webhook.is_ordered && !planted(Bug::WebhookKeysUnordered);
        let acquire = Acquire {
            records_max: count.max(self.sweep_count) as u32,
            bytes_max: (AT_HAND_BYTES_MAX - held_bytes) as u32,
            wait_ms: if self.is_crowded_out { 0 } else { POLL_WAIT_MS },
            poll: self.number,
            order: if is_ordered { Order::KeyAlone } else { Order::None },
            ends_with_connection: true,
            ..Acquire::plain(out.group.clone(), vec![Source::Queue(self.endpoint.queue.clone())], self.lease_ms())
        };
        let asked = Asked::Poll(self.number, self.endpoint.namespace);
        out.ask(None, ctx.clone(), asked, Command::Acquire(Box::new(acquire)));
        self.is_polling = true;
        None
    }

    fn lease_ms(&self) -> u64 {
        AT_HAND_MS_MAX + self.endpoint.webhook.timeout_ms + LEASE_MARGIN_MS
    }

    /// Makes a dead letter of a record without a request.
    fn give_up(&self, now: Now, leased: &Leased, error: &str, out: &mut Outbox) {
        let identity = self.endpoint.read(leased).map(|(identity, _)| identity).unwrap_or_default();
        let death =
            Death { status: None, error, attempt_count: leased.deliveries.saturating_sub(1), at_ms: now.wall_ms };
        out.reject(&self.endpoint, leased.receipt, self.endpoint.dead_letter(&identity, &death));
    }

    fn explain(&self, error: LeaseError) {
        let why = match error {
            LeaseError::NotFound => "its queue is missing; save the webhook again",
            LeaseError::HasConsumers => "another client consumes its queue",
            LeaseError::Unsupported | LeaseError::Invalid => "its queue allows no timed leases",
            LeaseError::Denied => "its owner may not read its queue",
            LeaseError::Full(_) | LeaseError::Overloaded => "the shard has no room for its poll",
            LeaseError::Unreadable | LeaseError::LogFailed => "the storage has failed",
            LeaseError::NotOwner => return,
        };
        self.memory.refused(
            format_args!("webhook {}", self.endpoint.webhook.name),
            "webhooks",
            format_args!("waits: {why}"),
        );
    }
}
