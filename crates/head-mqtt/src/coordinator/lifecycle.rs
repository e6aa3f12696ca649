// SPDX-License-Identifier: Apache-2.0
//! The life of a session: open, take-over, departure, will and expiry.
//!
//! [`Sessions::step`] does the next thing that a session without a connection needs. A lost socket, a take-over, a
//! timer and a restart all end there.
//!
//! Invariants:
//! - A session has at most one connection. A successor starts after the kernel has returned the old leases.
//! - A session belongs to its user while that user and the session's queue exist. Another user changes nothing.
//! - The old connection's will is routed before the successor gets its CONNACK, unless the disk is full.
//!
//! Source: MQTT 5.0, sections 3.1.2.4, 3.1.2.5, 3.1.2.11.2, 3.1.4 and 4.1.

use super::pairs::{self, IN_USE, Key, MessageValue, NEVER, PresenceValue, RECEIVED, SUBSCRIPTION, SessionValue, WILL};
use super::presence;
use super::store::{PAIR_BYTES, Table};
use super::verb::{Link, Open, Opened, Verb};
use super::{Request, Sequel, Sessions, first_failure};
use crate::topic::{self, DOLLAR_EXCHANGE, EXCHANGE};
use crate::wire::properties::WILL_DELAY;
use crate::wire::{Reader, Reason};
use crate::{errors, record};
use borsh::{BorshDeserialize, BorshSerialize};
use kernel::api::account::Account;
use kernel::api::coordinator::{InlineResult, PaidBy};
use kernel::api::queue::{DeclareQueue, QueueError, Route};
use kernel::auth::{Principal, Sender};
use kernel::{Command, Ctx, Reply};
use model::planted::{Bug, planted};
use model::random::Random;
use model::{ConnectionId, NamespaceId, RequestId, TopicId};
use std::sync::Arc;

/// The pause before another attempt to route a will on a full shard.
const WILL_RETRY_MS: u64 = 1_000;

/// The connection of a session.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct Online {
    connection: ConnectionId,
    /// The open [`Verb::Watch`].
    watch: Option<RequestId>,
    drops_will: bool,
    /// The expiry interval from DISCONNECT.
    expiry_s: Option<u32>,
    /// The reason from [`Verb::Leave`].
    reason: Option<Reason>,
    pub link: Link,
    pub connected_ms: u64,
    /// The entitlements of the login, which the stored session lacks.
    pub entitlements: Option<kernel::auth::Entitlements>,
}

impl Request {
    fn open(&self) -> Option<Open<'_>> {
        if let Ok(Verb::Open(open)) = Verb::decode(&self.input) { Some(open) } else { None }
    }
}

impl Sessions {
    /// The session that a connection has opened.
    pub(super) fn session_of(&self, connection: ConnectionId) -> Option<Key> {
        let session = self.connections.get(&connection)?;
        (self.online.get(session)?.connection == connection).then(|| session.clone())
    }

    pub(super) fn arrive(&mut self, request: Request, queue: &str) {
        let session = Key::session(request.ctx.namespace, queue);
        if !self.is_foreign(&session, &request.ctx) {
            return self.line_up(request, session);
        }
        // An operator ends a session by deleting its queue, and that frees the client id.
        let look = DeclareQueue { name: session.queue(), settings: None, by_policy: false };
        let inline = self.run_inline(session.namespace(), Command::DeclareQueue(look));
        self.sequels.push(Sequel::Contested { request, session, inline });
    }

    /// True if the session belongs to another user, who still exists or never had an account.
    fn is_foreign(&self, session: &Key, ctx: &Ctx) -> bool {
        let is_other = |stored: SessionValue| {
            ctx.user().is_none_or(|own| **own != *stored.user)
                && (stored.needs_no_account || self.access.user(&stored.user).is_some())
        };
        !self.shares_client_ids && self.session_pair(session).is_some_and(is_other)
    }

    /// `reply` tells whether the queue of another user's session exists.
    pub(super) fn contested(&mut self, request: Request, session: Key, reply: &Reply) {
        match reply {
            Reply::Queue(Err(QueueError::NoQueue)) => self.line_up(request, session),
            Reply::Queue(Ok(_)) => {
                let outcome = "the connection closes: the session of this client id belongs to another user";
                request.ctx.refused(format_args!("queue {}", session.queue()), "mqtt.client_ids", outcome);
                self.answer(&request, Reason::NOT_AUTHORIZED, &[]);
            }
            _ => self.answer(&request, errors::of_reply(reply), &[]),
        }
    }

    /// Makes the request the session's next connection, and asks the present connection to leave.
    fn line_up(&mut self, request: Request, session: Key) {
        let is_new = self.session_pair(&session).is_none();
        let pair_count = usize::from(is_new) + usize::from(request.open().is_some_and(|open| open.will.is_some()));
        if !self.reserve(pair_count * (PAIR_BYTES + request.input.len())) {
            return self.answer(&request, Reason::QUOTA_EXCEEDED, &[]);
        }
        self.refuse_arrival(&session, Reason::SERVER_UNAVAILABLE);
        self.connections.insert(request.ctx.connection, session.clone());
        self.arrivals.insert(session.clone(), request);
        if planted(Bug::OldConnectionKept) && self.store.table_of(&session) == Table::Durable {
            self.online.remove(&session);
        }
        self.end_watch(&session, Reason::SESSION_TAKEN_OVER);
        self.step(&session);
    }

    pub(super) fn watch(&mut self, request: &Request, session: &Key) {
        if let Some(online) = self.online.get_mut(session) {
            online.watch = Some(request.request_id);
        }
        if self.arrivals.contains_key(session) {
            self.end_watch(session, Reason::SESSION_TAKEN_OVER);
        }
    }

    /// The change takes effect at the departure, so a full log cannot refuse a clean DISCONNECT.
    pub(super) fn amend(&mut self, request: &Request, session: &Key, drops_will: bool, expiry_s: Option<u32>) {
        if let Some(online) = self.online.get_mut(session) {
            online.drops_will |= drops_will && !planted(Bug::WillAfterDisconnect);
            // A session that an operator has ended stays ended.
            if online.expiry_s != Some(0) {
                online.expiry_s = expiry_s.or(online.expiry_s);
            }
        }
        self.answer(request, Reason::SUCCESS, &[]);
    }

    pub(super) fn track_reason(&mut self, request: &Request, session: &Key, reason: Reason) {
        if let Some(online) = self.online.get_mut(session) {
            online.reason = Some(reason);
        }
        self.answer(request, Reason::SUCCESS, &[]);
    }

    /// Empties a session at once, and lets the session expire as soon as its connection has left.
    pub(super) fn cut_short(&mut self, session: &Key, stored: SessionValue) {
        self.forget_content(session);
        self.delete_queue(session.namespace(), session.queue());
        let stored = SessionValue { due_ms: IN_USE, expiry_s: 0, ..stored };
        self.put(self.store.table_of(session), session.clone(), stored.encode());
        if let Some(online) = self.online.get_mut(session) {
            online.expiry_s = Some(0);
            return self.end_watch(session, Reason::ADMINISTRATIVE_ACTION);
        }
        self.postpone_departure(session, Some(0));
        self.store.wake(session.clone());
    }

    pub(super) fn depart(&mut self, connection: ConnectionId) {
        let is_online = self.session_of(connection).is_some();
        let Some(session) = self.connections.remove(&connection) else { return };
        if !is_online {
            return self.refuse_arrival(&session, Reason::SERVER_UNAVAILABLE);
        }
        self.end_watch(&session, Reason::SUCCESS);
        let Some(online) = self.online.remove(&session) else { return };
        self.count_connection(session.namespace(), -1);
        if let Some(stored) = self.session_pair(&session) {
            let link = online.link;
            let connected_ms = online.connected_ms;
            let client_id = stored.client_id(&session);
            let successor = self.arrivals.get(&session).and_then(Request::open).map(|open| open.clean_start);
            let client = PresenceValue { link, connected_ms, user: stored.user, client_id };
            self.announce(&session, client, presence::Kind::departure(online.reason, successor));
        }
        if online.drops_will || (planted(Bug::WillLostAtTakeOver) && self.arrivals.contains_key(&session)) {
            self.remove_will(&session);
        }
        if !self.postpone_departure(&session, online.expiry_s)
            && let Some((expiry_s, stored)) = online.expiry_s.zip(self.session_pair(&session))
        {
            let stored = SessionValue { due_ms: IN_USE, expiry_s, ..stored };
            self.put(self.store.table_of(&session), session.clone(), stored.encode());
        }
        if self.decision.pairs.is_empty() { self.step(&session) } else { self.store.wake(session) }
    }

    /// Sends a namespace's connections away without a departure, so that the key-value pairs stay as
    /// a crash leaves them.
    pub(super) fn send_away(&mut self, namespace: NamespaceId) {
        let sessions = self.connections.extract_if(.., |_, session| session.namespace() == namespace);
        for session in sessions.map(|(_, session)| session).collect::<Vec<_>>() {
            self.refuse_arrival(&session, Reason::SERVER_UNAVAILABLE);
            self.end_watch(&session, Reason::USE_ANOTHER_SERVER);
            if self.online.remove(&session).is_some() {
                self.count_connection(namespace, -1);
            }
        }
    }

    /// Takes the next step of a session that has no connection.
    pub(super) fn step(&mut self, session: &Key) {
        if self.online.contains_key(session) {
            return self.catch_up(session);
        }
        let now_ms = self.now.wall_ms;
        let pair = self.session_pair(session).map(|pair| self.departed(session, pair));
        let starts_clean = self.arrivals.get(session).and_then(Request::open).is_some_and(|open| open.clean_start);
        let is_held = self.is_expiry_held(session);
        let is_over = starts_clean || pair.as_ref().is_none_or(|pair| pair.due_ms <= now_ms && !is_held);
        let will_waits = self.is_will_waiting(session);
        let is_due = |will: MessageValue<'_>| is_over || will.due_ms <= now_ms || planted(Bug::WillDelayIgnored);
        if !will_waits && self.will(session).is_some_and(is_due) {
            self.route_will(session);
        } else if is_over && let Some(pair) = &pair {
            if pair.expiry_s > 0 && pair.due_ms <= now_ms {
                self.count_expiry(session.namespace());
            }
            self.end(session);
        } else if let Some(request) = self.arrivals.remove(session) {
            self.admit(session, request, pair.is_some());
        } else if is_held {
            self.held.insert(session.clone());
        } else if let Some(pair) = pair {
            self.start_timers(session, pair);
        } else if !will_waits {
            self.forget_postponed(session);
        }
    }

    pub(super) fn session_pair(&self, session: &Key) -> Option<SessionValue> {
        Some(self.amended(session, SessionValue::decode(self.store.get(self.store.table_of(session), session)?)?))
    }

    /// The key-value pair of a session without a connection.
    /// An interval that has not started yet starts with the departure.
    pub(super) fn departed(&self, session: &Key, stored: SessionValue) -> SessionValue {
        let departed_ms = self.departed_ms(session);
        match stored {
            SessionValue { due_ms: IN_USE, expiry_s: u32::MAX, .. } => {
                SessionValue { due_ms: NEVER, departed_ms, ..stored }
            }
            SessionValue { due_ms: IN_USE, expiry_s, .. } => {
                SessionValue { due_ms: departed_ms + u64::from(expiry_s) * 1000, departed_ms, ..stored }
            }
            stored => stored,
        }
    }

    /// The session's will. A delay that has not started yet starts with the departure.
    pub(super) fn will(&self, session: &Key) -> Option<MessageValue<'_>> {
        let key = session.sibling(WILL, &[]);
        let mut will = MessageValue::decode(self.store.get(self.store.table_of(&key), &key)?)?;
        if will.due_ms == IN_USE {
            let delay_s = will.message.properties.number(WILL_DELAY).unwrap_or(0);
            will.due_ms = self.departed_ms(session) + u64::from(delay_s) * 1000;
        }
        will.message.since_ms = self.now.wall_ms;
        Some(will)
    }

    fn start_timers(&mut self, session: &Key, stored: SessionValue) {
        if self.is_disk_full() {
            let will = self.will(session).filter(|_| !self.is_will_waiting(session));
            return self.postpone_timer(session, will.map_or(NEVER, |will| will.due_ms).min(stored.due_ms));
        }
        self.put(Table::Durable, session.clone(), stored.encode());
        if let Some(will) = self.will(session).map(MessageValue::encode) {
            self.put_will(session, will);
        }
        self.forget_postponed(session);
    }

    fn route_will(&mut self, session: &Key) {
        let Some(will) = self.will(session) else { return };
        if will.message.retain && self.is_disk_full() {
            return self.postpone_will(session);
        }
        let sender = Sender::decode(will.sender).map(Box::new);
        let client = Some(topic::recorded_client(&session.queue()).into());
        let route = Route { sender, client, ..record::route(self.now.wall_ms, &will.message, 0) };
        self.decision_bytes += route.batch.bytes().len();
        let inline = self.run_inline(session.namespace(), Command::Route(Box::new(route)));
        self.sequels.push(Sequel::WillRouted { session: session.clone(), inline });
    }

    pub(super) fn will_routed(&mut self, session: Key, reply: &Reply) {
        if self.is_disk_full() && matches!(reply, Reply::Routed(Err(QueueError::StorageFull))) {
            return self.postpone_will(&session);
        }
        if let Reply::Routed(Err(QueueError::Overloaded { .. } | QueueError::StorageFull)) = reply {
            self.refuse_arrival(&session, errors::of_reply(reply));
            return self.store.wake_at(self.now.wall_ms + WILL_RETRY_MS, session);
        }
        let is_denied = matches!(reply, Reply::Routed(Err(QueueError::Denied { .. })));
        let stored = self.will(&session).filter(|will| will.message.retain && !is_denied).map(MessageValue::encode);
        if let Some(MessageValue { message, .. }) = stored.as_deref().and_then(MessageValue::decode) {
            self.retain_will(session.sibling(WILL, &[]), &message);
        }
        self.remove_will(&session);
        self.store.wake(session);
    }

    fn end(&mut self, session: &Key) {
        self.forget_content(session);
        self.remove(self.store.table_of(session), session.clone());
        self.delete_queue(session.namespace(), session.queue());
        if !self.is_will_waiting(session) {
            self.forget_postponed(session);
        }
        if self.arrivals.contains_key(session) {
            self.store.wake(session.clone());
        }
    }

    fn forget_content(&mut self, session: &Key) {
        let table = self.store.table_of(session);
        for kind in [SUBSCRIPTION, RECEIVED] {
            let keys: Vec<Key> = self.store.of_session(session, kind).map(|(key, _)| key.clone()).collect();
            keys.into_iter().for_each(|key| self.remove(table, key));
        }
    }

    fn admit(&mut self, session: &Key, request: Request, resumes: bool) {
        let Some(open) = request.open() else { return };
        let namespace = session.namespace();
        let mut random = Random::new(open.seed);
        if !resumes {
            // A client of another protocol may have declared the name, with bindings of its own choice.
            self.delete_queue(namespace, session.queue());
        }
        let table = if resumes || open.expiry_s > 0 { Table::Durable } else { Table::Volatile };
        let first = self.declare_queue(&request.ctx, session.queue(), table);
        for name in [EXCHANGE, DOLLAR_EXCHANGE] {
            let declare = topic::declare(name, TopicId::from_random(random.bytes()));
            self.run_inline(namespace, Command::DeclareExchange(declare));
        }
        self.sequels.push(Sequel::Opened { request, inline_commands: first..self.decision.inline_commands.len() });
    }

    /// `results` begins with the declaration of the queue.
    pub(super) fn opened(&mut self, request: &Request, results: &[InlineResult]) {
        let connection = request.ctx.connection;
        let (Some(open), Some(session)) = (request.open(), self.connections.get(&connection).cloned()) else { return };
        let is_stored = self.session_pair(&session).is_some();
        if let Some(reason) = first_failure(results) {
            if !is_stored {
                self.delete_queue(session.namespace(), session.queue());
            }
            self.connections.remove(&connection);
            self.store.wake(session);
            return self.answer(request, reason, &[]);
        }
        self.renew_limits(session.namespace(), results);
        // An operator ends a session by deleting its queue.
        let opened = if is_stored
            && let Reply::Queue(Ok(queue)) = &results[0].reply
            && queue.existed
        {
            self.content(&session, queue.ready)
        } else {
            self.forget_content(&session);
            Opened { is_durable: is_stored || open.expiry_s > 0, ..Opened::default() }
        };
        let table = if opened.is_durable { Table::Durable } else { Table::Volatile };
        let user: Box<str> = request.ctx.user().map_or("", |user| user).into();
        // On a full disk, a key-value pair that cannot end the session early is good enough until the departure.
        let stored = self.store.get(Table::Durable, &session).and_then(SessionValue::decode);
        let is_kept = self.is_disk_full()
            && stored.is_some_and(|pair| matches!(pair.due_ms, IN_USE | NEVER) && pair.user == user);
        if !is_kept {
            let needs_no_account = matches!(&request.ctx.principal, Principal::User(user) if user.needs_no_account());
            let hidden_id = if topic::client_of(&session.queue()).is_some() { "" } else { open.client_id }.into();
            let pair = SessionValue {
                due_ms: IN_USE,
                expiry_s: open.expiry_s,
                user: user.clone(),
                departed_ms: 0,
                hidden_id,
                needs_no_account,
            };
            self.put(table, session.clone(), pair.encode());
        }
        if self.is_will_waiting(&session) {
            self.drop_will(&session);
        }
        self.forget_postponed(&session);
        match open.will {
            Some(message) => {
                let sender = &Sender::of(&request.ctx.principal).as_ref().map_or_else(Vec::new, Sender::encode);
                let will = MessageValue { due_ms: IN_USE, sender, message };
                self.put_will(&session, will.encode());
            }
            None => self.remove_will(&session),
        }
        // After a take-over, this decision has no caller.
        for key in [session.clone(), session.sibling(WILL, &[])] {
            self.decision.accounts.insert(key.0, PaidBy::Account(Account::of(&request.ctx)));
        }
        self.count_connection(session.namespace(), 1);
        let expiry_s = is_kept.then_some(open.expiry_s);
        let link = open.link;
        let connected_ms = self.now.wall_ms;
        let connected = presence::Kind::Connected { clean_start: open.clean_start, expiry_s: open.expiry_s };
        self.announce(
            &session,
            PresenceValue { link, connected_ms, user, client_id: open.client_id.into() },
            connected,
        );
        let entitlements = request.ctx.principal.entitlements().cloned();
        if entitlements.is_some() {
            // Nobody knew this user's rights while the session was offline, so newer topics lack their bindings.
            for subscription in &opened.subscriptions {
                let shared = topic::shared(&subscription.filter);
                let queue = if shared.is_some() { topic::share_queue(&subscription.filter) } else { session.queue() };
                self.bind_foreign(&request.ctx, queue, shared.unwrap_or(&subscription.filter));
            }
        }
        let online = Online {
            connection,
            watch: None,
            drops_will: false,
            expiry_s,
            reason: None,
            link,
            connected_ms,
            entitlements,
        };
        self.online.insert(session, online);
        self.answer(request, Reason::SUCCESS, &opened.encode());
    }

    fn content(&self, session: &Key, backlog_count: u64) -> Opened {
        let received = self.store.of_session(session, RECEIVED).filter_map(|(key, _)| Reader(key.suffix()).u16().ok());
        let stored = self.store.of_session(session, SUBSCRIPTION);
        let subscriptions = stored.filter_map(|(key, value)| Some(pairs::decode_subscription(key, value)?.0));
        Opened {
            is_present: true,
            is_durable: true,
            backlog_count: u32::try_from(backlog_count).unwrap_or(u32::MAX),
            received: received.collect(),
            subscriptions: subscriptions.collect(),
        }
    }

    fn refuse_arrival(&mut self, session: &Key, reason: Reason) {
        if let Some(request) = self.arrivals.remove(session) {
            self.connections.remove(&request.ctx.connection);
            self.answer(&request, reason, &[]);
        }
    }

    fn end_watch(&mut self, session: &Key, reason: Reason) {
        if let Some(online) = self.online.get_mut(session)
            && let Some(request_id) = online.watch.take()
        {
            self.decision.replies.push((online.connection, request_id, vec![reason.0].into()));
        }
    }

    pub(super) fn declare_queue(&mut self, owner: &Ctx, name: Arc<str>, table: Table) -> usize {
        let settings = Some(self.queue_settings[table as usize].clone());
        // Unchecked: every user may have a session, whose queue counts against that user's quotas.
        self.run_inline_as(owner.unchecked(), Command::DeclareQueue(DeclareQueue { name, settings, by_policy: false }))
    }

    pub(super) fn delete_queue(&mut self, namespace: NamespaceId, name: Arc<str>) {
        self.run_inline(namespace, Command::DeleteQueue { name, if_unused: false, if_empty: false });
    }
}
