// SPDX-License-Identifier: Apache-2.0
//! Connects one session to the rest of the node: shards, login, quotas, metrics and operators.
//!
//! The same code serves both layers of the contract. A transport adds only the side that faces the client.
//! Must not know: sockets, buffers, or any protocol.
//! Invariant: dropping the driver releases everything that the client holds in the shards, even after a panic.

use crate::access::gate::{Gate, Step};
use crate::net::deadlines::{Deadlines, Delay, Next};
use crate::net::fetches::{FetchClient, Fetches, Readiness};
use crate::net::listener::Endpoint;
use crate::net::mailbox::{ConnectionMail, ConnectionMailbox};
use crate::net::message_counts::MessageCounts;
use crate::net::round::{self, Drain};
use crate::node::Node;
use crate::peers::STRANDED;
use crate::quotas::meter::Meter;
use crate::shards::mailbox::Mail;
use contract::login::{DriverReply, DriverRequest, Proof};
use contract::memory::{ClientMemory, Owner};
use contract::view::ConnectionView;
use contract::{Activity, Event, Flow, Session, Submission};
use kernel::api::find::FindError;
use kernel::api::lease::LeaseError;
use kernel::telemetry::refusal::Requester;
use kernel::{Catalog, Command, Reply};
use model::format::Format;
use model::{Now, RequestId, ShardId};
use ops::admin::labels::Label;
use ops::metrics::ProtocolMetrics;
use ops::metrics::departures::{Departure, DepartureMode};
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// The task of a waiting login, with an ordinary password.
const LOGIN_BYTES: usize = 1024;
/// The work after which a connection lets the other connections of its thread run: about a millisecond.
const TURN_BYTES: isize = 1024 * 1024;
const UNAUTHENTICATED_TURN_BYTES: isize = 64 * 1024;
/// A request that exceeds its turn makes the connection sit out further turns, up to this many.
const DEBT_TURNS_MAX: isize = 64;
/// A throttled connection alternates between work and waiting, so its view shows a wait for this long.
const THROTTLE_SHOWN_US: u64 = 3_000_000;

/// Where and when a client connected.
pub struct Arrival {
    pub endpoint: Arc<Endpoint>,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    pub since_ms: u64,
    /// The memory that the session got in its [`contract::Peer`].
    pub memory: ClientMemory,
}

pub struct Driver<S: Session> {
    pub session: S,
    pub mailbox: Arc<ConnectionMailbox>,
    pub metrics: Arc<ProtocolMetrics>,
    pub is_tls: bool,
    pub fetches: Fetches,
    pub flow: Flow,
    node: Arc<Node>,
    meter: Meter,
    /// Only for a connection that has met a brake.
    deadlines: Option<Box<Deadlines>>,
    counts: MessageCounts,
    /// The end of the throttle that the session last heard of.
    throttled_until_us: u64,
    arrival: Arrival,
    gate: Gate,
    /// The slow part of a login request, which ends with the connection.
    check: Option<JoinHandle<()>>,
    /// Follows a login that expires.
    expiry: Option<JoinHandle<()>>,
    /// When the commands since the last flush must run.
    drain: Drain,
    /// In a cluster, the commands since the last flush.
    unrouted: Vec<Submission>,
    has_submitted: bool,
    /// The trace knows the client's id.
    is_named: bool,
    /// The current step has posted commands.
    has_posted: bool,
    /// This session's share of the protocol's metrics.
    activity: Option<Box<Activity>>,
}

impl<S: Session> Driver<S> {
    /// Takes over the session's connection, whose mailbox is `mailbox`.
    pub fn new(node: Arc<Node>, session: S, mailbox: Arc<ConnectionMailbox>, arrival: Arrival) -> Driver<S> {
        let gate =
            Gate::new(session.ctx().connection, arrival.peer.ip(), arrival.endpoint.clone(), arrival.memory.clone());
        Driver::behind(gate, node, session, mailbox, arrival)
    }

    /// Like [`Driver::new`], for a session that `gate` may have admitted already.
    pub fn behind(
        gate: Gate,
        node: Arc<Node>,
        session: S,
        mailbox: Arc<ConnectionMailbox>,
        arrival: Arrival,
    ) -> Driver<S> {
        let metrics = node.metrics.protocol(arrival.endpoint.protocol.name);
        metrics.opened.add(1);
        Driver {
            session,
            mailbox,
            metrics,
            is_tls: arrival.endpoint.tls.is_some(),
            fetches: Fetches::default(),
            flow: Flow::default(),
            node,
            meter: Meter::default(),
            deadlines: None,
            counts: MessageCounts::default(),
            throttled_until_us: 0,
            arrival,
            gate,
            check: None,
            expiry: None,
            drain: Drain::Shared,
            unrouted: Vec::new(),
            has_submitted: false,
            is_named: false,
            has_posted: false,
            activity: None,
        }
    }

    /// The party that answers for the client's memory. The owner changes once, at the login.
    pub fn owner(&self) -> Owner {
        self.arrival.memory.owner()
    }

    /// The client's memory for sessions, and the count of its work.
    pub fn memory(&self) -> &ClientMemory {
        &self.arrival.memory
    }

    pub fn arrival(&self) -> &Arrival {
        &self.arrival
    }

    /// Call after other connections have had their turn. False means that the client must sit this turn out.
    pub fn start_turn(&mut self) -> bool {
        let memory = self.memory();
        let turn_bytes = if memory.is_unauthenticated() { UNAUTHENTICATED_TURN_BYTES } else { TURN_BYTES };
        memory.set_work_left(memory.work_left_bytes().clamp(-DEBT_TURNS_MAX * turn_bytes, 0) + turn_bytes);
        !memory.is_spent()
    }

    /// Tells the session of changed rights. Call this before offering input, so that no request runs on stale rights.
    pub fn renew_access(&mut self, now: Now, catalog: &Catalog) {
        if let Some(renewed) = self.gate.renew(&catalog.access) {
            self.session.handle_event(now, catalog, Event::Access(renewed));
        }
        self.select_quotas(now, catalog);
    }

    /// Handles one entry of the mailbox. The transport then passes each [`contract::Redirects::poll_reply`] to
    /// [`Driver::deliver_to_session`].
    #[inline]
    pub fn deliver(&mut self, now: Now, catalog: &Catalog, mail: ConnectionMail) {
        match self.fetches.intercept(mail) {
            Some(ConnectionMail::Reply(request_id, reply)) => {
                let connection = self.session.ctx().connection;
                if let Some(reply) = self.flow.redirects.intercept(catalog, connection, request_id, reply) {
                    self.deliver_to_session(now, catalog, ConnectionMail::Reply(request_id, reply));
                }
            }
            Some(mail) => self.deliver_to_session(now, catalog, mail),
            None => {}
        }
    }

    pub fn deliver_to_session(&mut self, now: Now, catalog: &Catalog, mail: ConnectionMail) {
        if let (Some(deadlines), ConnectionMail::Reply(request_id, reply)) = (&mut self.deadlines, &mail)
            && deadlines.take_answer(*request_id, reply)
        {
            if deadlines.is_hurried() {
                self.meter.read_on();
            }
            return;
        }
        self.renew_access(now, catalog);
        self.meter_mail(now, &mail);
        self.counts.track_mail(&self.metrics, now, &mail);
        let event = match mail {
            ConnectionMail::Reply(request_id, reply) => {
                self.report_overload(&reply);
                // A client that stayed would retry here for ever. A new connection may reach the home site.
                if contract::site_refusal(catalog, self.session.ctx().namespace, &reply).is_some()
                    && self.arrival.endpoint.protocol.name != kernel::mirror::PROTOCOL_NAME
                {
                    self.mailbox.ask_finish();
                }
                Event::Reply(request_id, reply)
            }
            ConnectionMail::Wake(watch) => Event::Wake(watch),
            ConnectionMail::Records(records) => Event::Records(records),
            ConnectionMail::Notice(notice) => Event::Notice(notice),
            ConnectionMail::Lost(shard) => Event::ShardLost(shard),
            ConnectionMail::Checked(checked) => {
                self.check = None;
                let verdict = self.gate.checked(&self.node, &catalog.access, checked);
                self.follow_login(now, catalog);
                if let DriverReply::Granted(ctx) = &verdict {
                    self.meter.identify(ctx);
                    self.select_quotas(now, catalog);
                }
                // The publish of an inbound webhook counts against the quotas of its owner.
                if let DriverReply::Verified(Ok(verified)) = &verdict {
                    self.meter.identify(&verified.ctx);
                    self.select_quotas(now, catalog);
                }
                Event::DriverReply(verdict)
            }
            ConnectionMail::Expiry(outcome) => match self.gate.expired(now.wall_ms, *outcome) {
                Some(revocation) => Event::Access(Err(revocation)),
                None => return self.follow_login(now, catalog),
            },
            ConnectionMail::Close(reason) => Event::Disconnect(reason),
            ConnectionMail::Access | ConnectionMail::Reserved(_) => return,
            // The operator's request may have timed out.
            ConnectionMail::Describe(sender) => return drop(sender.send(self.view())),
        };
        self.flow.excuse(now, &mut self.session, self.throttled_until_us);
        self.flow.observe(&event);
        self.session.handle_event(now, catalog, event);
    }

    /// Call after the gate may have accepted a login, which can have other rights and another expiry than the last.
    fn follow_login(&mut self, now: Now, catalog: &Catalog) {
        let Some(expiry) = self.gate.poll_expiry(&self.node) else { return };
        let mailbox = self.mailbox.clone();
        let task = self.node.runtime.spawn(async move { mailbox.tell(ConnectionMail::Expiry(Box::new(expiry.await))) });
        self.expiry.replace(task).iter().for_each(JoinHandle::abort);
        self.renew_access(now, catalog);
    }

    /// The session's deadline has passed.
    pub fn handle_timeout(&mut self, now: Now) {
        self.flow.excuse(now, &mut self.session, self.throttled_until_us);
        self.session.handle_timeout(now, &self.node.catalog.load());
    }

    /// False applies backpressure, for the session or for a shard.
    pub fn wants_input(&self) -> bool {
        self.session.wants_input() && !self.flow.is_paused()
    }

    /// Call before the last submission ahead of [`Driver::take_loss`]. A command that waits for a debt must fail with
    /// the lost commands, and must not overtake their resends.
    pub fn release_held(&mut self) {
        self.meter.release_held();
        self.deadlines.iter_mut().for_each(|deadlines| deadlines.flush());
    }

    /// Returns the error replies that the transport must deliver ahead of a [`ConnectionMail::Lost`].
    ///
    /// The transport first submits and flushes the session's commands, which must not overtake the failed commands.
    pub fn take_loss(&self, shard: ShardId) -> Vec<ConnectionMail> {
        let Some(forwarding) = self.node.forwarding.get() else { return Vec::new() };
        let replies = forwarding.take_loss(&self.node, self.session.ctx().connection, shard);
        replies.into_iter().map(|(request_id, reply)| ConnectionMail::Reply(request_id, reply)).collect()
    }

    /// Records the subject of the client's verified certificate.
    pub fn certify(&mut self, now: Now, subject: super::certificate::Subject) {
        let name = self.gate.certificate.insert(Box::new(subject)).short_name().into();
        self.session.handle_event(now, &self.node.catalog.load(), Event::Certificate(name));
    }

    /// The client is a foreign web page. The page must not get the rights of the machine that its browser runs on.
    pub fn distrust(&mut self) {
        self.gate.forget_loopback();
    }

    /// Answers the session's requests, up to the first one that takes time, or to the end of the turn.
    pub fn answer_requests(&mut self, now: Now) {
        while !self.gate.is_busy()
            && !self.memory().is_spent()
            && let Some(request) = self.session.poll_driver_request()
        {
            let catalog = self.node.catalog.load();
            // A refused login would make clients give up for good. A closed connection makes them try another node.
            if let Err(reason) = self.node.check_logins(self.arrival.peer.ip(), self.arrival.endpoint.protocol.name) {
                return self.session.handle_event(now, &catalog, Event::Disconnect(reason.into()));
            }
            // A client with a list of addresses stays with the first node that lets it in.
            if catalog.nodes().is_stranded() {
                return self.session.handle_event(now, &catalog, Event::Disconnect(STRANDED.into()));
            }
            let secret_bytes = secret_bytes(&request);
            match self.gate.ask(&self.node, &catalog.access, request, self.session.client_id()) {
                Step::Done(verdict) => {
                    self.follow_login(now, &catalog);
                    // A head may serve a signed request with the system's context, which names no user.
                    if let DriverReply::Granted(ctx) = &verdict {
                        self.meter.identify(ctx);
                    }
                    self.session.handle_event(now, &catalog, Event::DriverReply(verdict));
                    self.select_quotas(now, &catalog);
                }
                Step::Later(work) => {
                    // An ordinary login always gets its memory, so a flood of long passwords cannot block logins.
                    let Ok(mut charge) = self.arrival.memory.try_charge(secret_bytes.saturating_sub(LOGIN_BYTES))
                    else {
                        return self.mailbox.ask_close();
                    };
                    charge.resize(secret_bytes + LOGIN_BYTES);
                    let mailbox = self.mailbox.clone();
                    self.check = Some(self.node.runtime.spawn(async move {
                        mailbox.tell(ConnectionMail::Checked(work.await));
                        drop(charge);
                    }));
                }
            }
        }
    }

    /// The session's next command, charged to the client's quotas. A command of a client in debt comes out later.
    pub fn poll_command(&mut self, now: Now) -> Option<Submission> {
        if self.fetches.has_command() {
            return self.fetches.poll_command(self.session.ctx());
        }
        if let Some(waited) = self.meter.poll_deferred(now.mono_us) {
            return Some(self.with_present_rights(waited));
        }
        loop {
            // Each move of a command copies some 300 bytes, so the usual path only borrows the command.
            let polled = self.session.poll_command();
            let Some(submission) = &polled else {
                if self.deadlines.is_some() {
                    return self.poll_line(now);
                }
                // A barrier must also follow the commands that wait for a debt.
                return if self.meter.held_bytes().is_none() { self.flow.poll_command(&self.session) } else { None };
            };
            if self.deadlines.is_some() || self.meets_brake() {
                self.deadlines.get_or_insert_default().push(now.mono_us, polled?);
                return self.poll_line(now);
            }
            if self.meter.identify(&submission.ctx) {
                self.select_quotas(now, &self.node.catalog.load());
            }
            let message_bytes = |input: &[u8]| self.session.message_bytes(input);
            let Some(cost) = self.meter.track_command(now.mono_us, &self.node.usage, submission, message_bytes) else {
                return polled;
            };
            if let Some(admitted) = self.meter.admit_limited(now.mono_us, cost, polled?) {
                return Some(admitted);
            }
        }
    }

    /// True if a quota, the fair share or the cluster's window may delay publishes, and topics may have waits.
    #[inline]
    fn meets_brake(&self) -> bool {
        let has_backlog = || self.node.forwarding.get().is_some_and(|forwarding| forwarding.has_backlog());
        (self.meter.has_brakes() || has_backlog()) && self.node.catalog.load().format().allows(Format::V4)
    }

    /// Like [`Driver::poll_command`], for a connection whose commands pass the line of `deadlines.rs`.
    #[inline(never)]
    fn poll_line(&mut self, now: Now) -> Option<Submission> {
        loop {
            let (until_us, has_held) = self.meter.publish_delay(now.mono_us, self.is_hurried());
            let connection = self.session.ctx().connection;
            let forwarding = self.node.forwarding.get();
            let is_window_full = forwarding.is_some_and(|it| it.is_congested() || it.must_pause(connection));
            let deadlines = self.deadlines.as_mut()?;
            let has_waited = deadlines.has_waited(now.mono_us);
            match deadlines.poll(now.mono_us, Delay { until_us, has_held, is_window_full }) {
                Some(Next::Submit(submission)) => return Some(self.with_present_rights(submission)),
                Some(Next::Charge { submission, has_read_on }) => {
                    let submission = if has_waited { self.with_present_rights(submission) } else { submission };
                    if let Some(admitted) = self.charge(now, submission, has_read_on) {
                        return Some(admitted);
                    }
                }
                Some(Next::Refuse(request_id, reply)) => {
                    if kernel::limits::overload::is_refusal(&reply) {
                        self.node.metrics.overload_refusals.add(1);
                        let outcome = "the records are refused: a quota or a slow node would delay them too long";
                        self.report_quota(kernel::limits::overload::WAIT, outcome);
                    }
                    self.session.handle_event(now, &self.node.catalog.load(), Event::Reply(request_id, reply));
                }
                None => match self.session.poll_command() {
                    Some(submission) => deadlines.push(now.mono_us, submission),
                    None if self.held_input_bytes().is_none() => return self.flow.poll_command(&self.session),
                    None => return None,
                },
            }
        }
    }

    fn charge(&mut self, now: Now, submission: Submission, has_read_on: bool) -> Option<Submission> {
        if self.meter.identify(&submission.ctx) {
            self.select_quotas(now, &self.node.catalog.load());
        }
        if has_read_on {
            self.meter.wait_for_debt(now.mono_us);
        }
        let message_bytes = |input: &[u8]| self.session.message_bytes(input);
        let admitted = self.meter.admit(now.mono_us, &self.node.usage, submission, message_bytes);
        if has_read_on && self.is_hurried() {
            self.meter.read_on();
        }
        admitted
    }

    /// True if the client's publishes fail fast. The transport then goes on reading behind a full window.
    pub fn is_hurried(&self) -> bool {
        self.deadlines.as_ref().is_some_and(|deadlines| deadlines.is_hurried())
    }

    /// A user chooses the length of its debt, so a command that has waited must not keep the rights of its arrival.
    fn with_present_rights(&self, waited: Submission) -> Submission {
        let ctx = &*waited.ctx;
        let catalog = self.node.catalog.load();
        let principal = kernel::auth::Caller::of(&ctx.principal).principal(&catalog.access, ctx.namespace);
        let ctx = Arc::new(kernel::Ctx { principal, namespace: ctx.namespace, connection: ctx.connection });
        Submission { ctx, ..waited }
    }

    /// Ends a step after which the session and the transport still have `held_bytes` of answers.
    pub fn settle_fetches(&mut self, held_bytes: usize, readiness: Readiness) {
        let owner = &|| self.arrival.memory.owner();
        let connection =
            FetchClient { memory: &self.node.fetch_memory, owner, ctx: self.session.ctx(), mailbox: &self.mailbox };
        self.fetches.settle(connection, held_bytes as u64, readiness);
    }

    /// True while the client is over a quota or over its fair share. The transport then reads nothing from the client.
    pub fn is_paused(&self, now: Now) -> bool {
        self.meter.is_paused(now.mono_us) || self.deadlines.as_ref().is_some_and(|deadlines| deadlines.is_paused())
    }

    /// The bytes of the messages that wait for the client's debt. `None` if no command waits.
    /// The transport counts these bytes as input, and stays open for the commands after the client's goodbye.
    pub fn held_input_bytes(&self) -> Option<usize> {
        let Some(line_bytes) = self.deadlines.as_ref().and_then(|deadlines| deadlines.held_bytes()) else {
            return self.meter.held_bytes();
        };
        Some(line_bytes + self.meter.held_bytes().unwrap_or(0))
    }

    /// True if the client has quotas. The transport should then read in small steps, which keep the pauses short.
    pub fn is_limited(&self) -> bool {
        self.meter.is_limited()
    }

    /// The monotonic time at which the transport must run a throttled session again.
    pub fn resume_us(&self, now: Now) -> Option<u64> {
        let by_line = self.deadlines.as_ref().and_then(|deadlines| deadlines.resume_us(now.mono_us));
        self.meter.resume_us(now.mono_us).into_iter().chain(by_line).min()
    }

    /// Puts a command into its shard's mailbox. [`Driver::flush`] runs the command.
    #[inline(always)]
    pub fn submit(&mut self, submission: Submission) {
        let Submission { ctx, request_id, command, .. } = &submission;
        self.counts.track_command(&self.metrics, &self.node.clock, ctx, *request_id, command);
        if let Some(routed) = self.flow.redirects.route(submission) {
            self.post_paced(routed);
        }
    }

    fn post_redirected(&mut self) {
        while let Some(submission) = self.flow.redirects.poll_command() {
            self.post_paced(submission);
        }
    }

    #[inline(always)]
    fn post_paced(&mut self, submission: Submission) {
        if let Some(first) = self.flow.before(&submission) {
            self.post(first);
        }
        self.post(submission);
    }

    fn post(&mut self, Submission { shard, ctx, request_id, command }: Submission) {
        if !self.gate.has_granted() {
            tracing::error!(
                protocol = self.arrival.endpoint.protocol.name,
                "a head submitted a command before a login"
            );
            return self.mailbox.ask_close();
        }
        if !self.is_named && self.node.own_records.is_tracing() {
            self.name_client();
        }
        self.has_posted = true;
        if self.meter.is_limited() || Drain::of(&command) == Drain::Own {
            self.drain = Drain::Own;
        }
        if self.node.forwarding.get().is_some() {
            return self.unrouted.push(Submission { shard, ctx, request_id, command });
        }
        let Some(shard_mailbox) = self.node.shard(shard) else {
            if let Some(reply) = Reply::not_owner(&command) {
                self.mailbox.tell(ConnectionMail::Reply(request_id, reply));
            }
            return;
        };
        self.has_submitted = true;
        shard_mailbox.put(Mail::Command { ctx, request_id, command });
        round::track_mail(shard);
    }

    fn name_client(&mut self) {
        let id = self.session.client_id();
        if !id.is_empty() {
            self.node.own_records.trace.name_client(self.session.ctx().connection, id);
            self.is_named = true;
        }
    }

    /// Has the mailboxes that received commands drained, now or at the end of the loop's round.
    pub fn flush(&mut self, now: Now) {
        self.post_redirected();
        if !self.unrouted.is_empty()
            && let Some(forwarding) = self.node.forwarding.get()
        {
            forwarding.post(&self.node, std::mem::take(&mut self.unrouted));
        }
        round::flush(&self.node, now.mono_us, std::mem::replace(&mut self.drain, Drain::Shared));
    }

    pub fn track_received(&mut self, bytes: usize) {
        self.metrics.received.add(bytes as u64);
        self.counts.rates.bytes_in += bytes as u64;
    }

    pub fn track_sent(&mut self, bytes: usize) {
        self.metrics.sent.add(bytes as u64);
        self.counts.rates.bytes_out += bytes as u64;
    }

    /// Reports the session's progress to the metrics, the quotas and admission control. The step began at `began`.
    pub fn report(&mut self, began: Now) {
        let mut request_count = 0u32;
        while let Some(served) = self.session.poll_served() {
            request_count = request_count.saturating_add(served.count);
            self.metrics.count(served);
        }
        if let Some(activity) = self.session.activity() {
            self.metrics.update(self.activity.get_or_insert_default(), activity);
        }
        self.meter_step(began, request_count);
        self.counts.rates.track_step(began.mono_us);
        if self.session.is_established()
            && !self.mailbox.is_labelled(self.session.ctx().namespace, self.gate.user().is_some())
        {
            self.renew_label();
        }
    }

    #[cold]
    fn renew_label(&self) {
        let view = self.view();
        let name = view.name().into();
        let has_channels = self.session.activity().is_some();
        let ConnectionView { connection, protocol, namespace, user, .. } = view;
        self.mailbox.set_label(Label { connection, name, protocol, namespace, user, has_channels });
    }

    fn select_quotas(&mut self, now: Now, catalog: &Catalog) {
        let client = (self.session.client_id(), self.arrival.peer.ip());
        if self.meter.select(now.mono_us, &self.node.usage, &catalog.access, client).is_err() {
            self.memory().refused("its connection", "quota connections_max", "closed: too many connections");
            self.mailbox.tell(ConnectionMail::Close("the client has reached its quota of connections".into()));
        }
        if let Some(limits) = self.meter.limits() {
            self.session.handle_limits(limits);
        }
    }

    /// Charges records before the session sees them, so that their answer can carry the throttle time.
    fn meter_mail(&mut self, now: Now, mail: &ConnectionMail) {
        match mail {
            ConnectionMail::Reply(request_id, reply) => self.meter.track_reply(now.mono_us, *request_id, reply),
            ConnectionMail::Records(records) if self.meter.is_limited() => {
                self.meter.track_records(now.mono_us, records.iter().map(|delivery| delivery.record.len()).sum());
            }
            _ => {}
        }
        self.announce_throttle(now);
    }

    fn meter_step(&mut self, began: Now, request_count: u32) {
        if self.meter.is_limited() {
            self.select_quotas(began, &self.node.catalog.load());
            let now_us = self.node.clock.mono_us();
            // A step that only ends a pause is free. Charging that step could renew the pause forever.
            let is_working = std::mem::take(&mut self.has_posted) || request_count > 0;
            let busy_us = if is_working { now_us.saturating_sub(began.mono_us) } else { 0 };
            let channel_count = self.activity.as_ref().map_or(0, |activity| activity.channels);
            self.meter.track_step(now_us, busy_us, request_count, channel_count);
        }
        self.announce_throttle(began);
    }

    fn announce_throttle(&mut self, now: Now) {
        let until_us = self.meter.throttled_until_us();
        let before_us = std::mem::replace(&mut self.throttled_until_us, until_us);
        if until_us != before_us {
            if before_us <= now.mono_us && now.mono_us < until_us {
                self.report_quota(self.meter.cause(), format_args!("the client waits for its rate"));
            }
            self.node.metrics.throttles.add(u64::from(until_us > now.mono_us));
            self.session.handle_throttle(until_us);
        }
    }

    /// The session can give back only the leases that it knows.
    fn deliver_last_leases(&mut self) {
        let mut last = Vec::new();
        self.mailbox.take(&mut last);
        for mail in last {
            if let ConnectionMail::Reply(request_id, reply @ Reply::Acquired(_)) = mail {
                self.session.handle_event(
                    self.node.clock.now(),
                    &self.node.catalog.load(),
                    Event::Reply(request_id, reply),
                );
            }
        }
    }

    /// A shard keeps no identity with a waiting search or poll, so the driver reports those refusals.
    fn report_overload(&mut self, reply: &Reply) {
        if kernel::limits::overload::is_refusal(reply) {
            self.node.metrics.overload_refusals.add(1);
            return self.deadlines.get_or_insert_default().hurry();
        }
        let limit = match reply {
            Reply::Found(Err(FindError::Overloaded)) => "waiting searches",
            Reply::Acquired(Err(LeaseError::Overloaded))
            | Reply::Resolved(Err(LeaseError::Overloaded))
            | Reply::Ledgers(Err(LeaseError::Overloaded)) => "waiting polls",
            _ => return,
        };
        self.report_quota(limit, "refused: the shard has no room for the request");
    }

    /// A signed request has a user that the session's own context lacks.
    fn report_quota(&self, setting: &'static str, outcome: impl Display) {
        let address = Some(self.arrival.peer.ip());
        let protocol = Some(self.arrival.endpoint.protocol.name);
        let known = self.session.ctx().principal.requester();
        Requester { user: self.meter.user(), address, protocol, ..known }.refused("connection", setting, outcome);
    }

    /// Tells the advisor of an end that may be a client's bad habit.
    fn track_departure(&self) {
        let now_ms = self.node.clock.now().wall_ms;
        let mode = if self.session.is_displaced() {
            DepartureMode::Displaced { client_id: self.session.client_id().to_owned() }
        } else if DepartureMode::is_brief(now_ms.saturating_sub(self.arrival.since_ms), self.counts.published_count) {
            DepartureMode::Brief { address: self.arrival.peer.ip().to_canonical() }
        } else {
            return;
        };
        let protocol = self.arrival.endpoint.protocol.name;
        let namespace = self.session.ctx().namespace;
        let departure = Departure { namespace, user: self.gate.user().cloned(), protocol, mode };
        self.node.metrics.departures.count(now_ms, departure);
    }

    fn view(&self) -> ConnectionView {
        let Arrival { ref endpoint, peer, local, since_ms, .. } = self.arrival;
        let now_us = self.node.clock.mono_us();
        let until_us = self.throttled_until_us;
        ConnectionView {
            connection: self.session.ctx().connection,
            protocol: endpoint.protocol.name,
            listener: endpoint.name.clone(),
            peer,
            local,
            is_tls: self.is_tls,
            rates: self.counts.rates.view(now_us),
            throttled_by: (until_us > 0 && now_us.saturating_sub(until_us) < THROTTLE_SHOWN_US)
                .then(|| self.meter.cause()),
            since_ms,
            user: self.gate.user().cloned(),
            namespace: self.session.ctx().namespace,
            client: self.session.view(),
        }
    }
}

/// The size of the password or token that a request holds while the request waits.
fn secret_bytes(request: &DriverRequest) -> usize {
    let (DriverRequest::Login(proof) | DriverRequest::Request { proof, .. }) = request else { return 0 };
    let (Proof::Password { password: secret, .. } | Proof::Sasl { message: secret, .. }) = proof else { return 0 };
    secret.0.len()
}

impl<S: Session> Drop for Driver<S> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.node.metrics.connection_panics.add(1);
        } else {
            self.track_departure();
            self.deliver_last_leases();
            if self.held_input_bytes().is_some() {
                self.report_quota(self.meter.cause(), "the connection ends, and its waiting requests have no effect");
            }
            self.session.handle_end().into_iter().for_each(|submission| self.submit(submission));
            self.post_redirected();
            if self.flow.redirects.held_bytes() > 0 {
                self.report_quota("partition move", "the connection ends, and its waiting requests have no effect");
            }
        }
        self.check.iter().chain(&self.expiry).for_each(JoinHandle::abort);
        if let Some(last) = self.activity.as_deref_mut() {
            self.metrics.update(last, Activity { channels: 0, publishers: 0, ..*last });
        }
        self.metrics.ended.add(1);
        let ctx = self.session.ctx();
        self.node.mailboxes.leave(ctx.connection);
        if self.is_named {
            self.node.own_records.trace.end_client(ctx.connection);
        }
        if let Some(forwarding) = self.node.forwarding.get() {
            forwarding.leave(&self.node, ctx.connection, std::mem::take(&mut self.unrouted));
        } else if self.has_submitted {
            for shard_mailbox in &self.node.shards {
                shard_mailbox.put(Mail::Command { ctx: ctx.clone(), request_id: RequestId(0), command: Command::Gone });
                // Another task drains the mailbox, because this thread may be unwinding.
                shard_mailbox.drain_soon(&self.node);
            }
        }
    }
}
