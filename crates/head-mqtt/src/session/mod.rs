// SPDX-License-Identifier: Apache-2.0
//! The state machine of one connection: packets, replies and deliveries in; packets and commands out.
//!
//! Owns: the phases, the commands in flight, the timers and the end of the connection.
//! Must not know: sockets, or any state that outlives the connection (`coordinator/`).
//!
//! ```text
//! Greeting -CONNECT-> Opening -CONNACK-> Open -> Closing -all replies-> Closed
//! ```
//! Invariants:
//! - The connection reads no packet while a login step, CONNECT, SUBSCRIBE or UNSUBSCRIBE is under way.
//! - `Gone` follows the replies to all publishes, so a will follows its client's last message.
//! - An idle connection holds no buffer.

mod connect;
mod deliver;
mod flights;
mod output;
mod publish;
mod subscribe;

use crate::coordinator::WHICH;
use crate::coordinator::verb::{Traffic, Verb};
use crate::subscription::Subscriptions;
use crate::wire::decode::{self, Packet};
use crate::wire::encode::{Encoder, PINGRESP};
use crate::wire::{AckKind, Fault, Reason, Version};
use crate::{Settings, errors};
use bytes::{Buf, Bytes, BytesMut};
use contract::login::{DriverRequest, Mechanism};
use contract::memory::{Charge, REQUEST_WORK_BYTES};
use contract::view::ClientView;
use contract::{Close, Event, Peer, RequestIds, Served, Session, Stream, Submission};
use kernel::api::queue::Notice;
use kernel::{Catalog, Command, Ctx, Reply};
use model::{Now, RequestId, ShardId};
use output::{Output, pop};
use std::collections::VecDeque;
use std::sync::Arc;

/// The time that a client has for CONNECT, and for each step of a login.
const GREETING_MS_MAX: u64 = 10_000;
/// The time that a closing connection waits for the replies to its commands.
const CLOSING_MS_MAX: u64 = 5_000;
/// A longer reason for closing a connection is cut.
const REASON_CHARS_MAX: usize = 255;
/// The pause before a request goes to a busy shard again.
const RETRY_MS: u64 = 100;
/// Reading pauses at this many commands in flight, or this many bytes of small packets that the client has not read.
const PENDING_MAX: u32 = 1_024;
const UNREAD_BYTES_MAX: usize = 128 * 1024;

/// The watch stays open for the whole connection, so the watch takes no slot among the request ids.
const WATCH: RequestId = RequestId(u64::MAX - 1);
const NO_DEADLINE: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Greeting,
    Opening,
    Open,
    Closing,
    Closed,
}

/// The meaning of a reply.
#[derive(Debug)]
enum Pending {
    /// A failure ends the connection.
    Required,
    Control,
    Publishes(publish::Publishes),
    /// The list of the messages that await a PUBCOMP from an earlier connection.
    Resume,
    /// The PUBRECs with these packet ids become durable.
    Received(Vec<u16>),
    /// Messages move from shared subscriptions into the session's queue.
    Transfer,
    /// The start of a shared subscription's consumer.
    Share(u16),
    /// The length of the session's queue.
    Backlog,
    /// A page of retained messages for this filter.
    Page(Box<str>),
}

/// The one CONNECT, SUBSCRIBE or UNSUBSCRIBE that is at the coordinator.
#[derive(Debug)]
struct Control {
    kind: ControlKind,
    verb: Bytes,
    began_us: u64,
    retry_us: u64,
}

#[derive(Debug)]
enum ControlKind {
    Connect,
    Subscribe(subscribe::Change),
    Unsubscribe(subscribe::Change),
}

/// One MQTT client.
#[derive(Debug)]
pub struct Connection {
    settings: Arc<Settings>,
    /// Covers subscriptions, topic aliases and other state that a client can grow.
    charge: Charge,
    ctx: Arc<Ctx>,
    /// The context for the session's own queues. Set once the user has entered a namespace.
    system: Option<Arc<Ctx>>,
    home_shard: ShardId,
    phase: Phase,
    has_connack: bool,
    /// The reason why the broker ends the connection.
    fault: Option<Box<CloseReason>>,

    encoder: Encoder,
    client_id: Arc<str>,
    publisher: u64,
    will_topic: Option<Box<str>>,
    mechanism: Option<Mechanism>,
    keep_alive_s: u16,
    expiry_s: u32,
    is_durable: bool,
    /// The stored format allows waits under overload.
    has_waits: bool,
    is_bridge: bool,

    /// The end of the greeting, of the keep alive or of the closing phase.
    deadline_us: u64,
    /// The driver reads nothing before this time, so the keep alive starts no earlier.
    throttled_until_us: u64,
    report_us: u64,
    traffic: Traffic,

    login: Option<Box<connect::Login>>,
    control: Option<Box<Control>>,
    subscriptions: Subscriptions,
    last_consumer: u16,
    replay: subscribe::Replay,
    inbound: publish::Inbound,
    outbound: deliver::Outbound,
    flights: flights::Flights,

    pending: RequestIds<Pending>,
    pending_count: u32,
    commands: VecDeque<Submission>,
    served: VecDeque<Served>,
    output: Output,
}

/// Why the broker closes a connection. Unlike in a [`Fault`], the text may come from the node or from an operator.
#[derive(Clone, Debug)]
struct CloseReason {
    reason: Reason,
    text: Box<str>,
}

impl Connection {
    pub(crate) fn new(settings: Arc<Settings>, node_id: i32, peer: &Peer) -> Connection {
        Connection {
            settings,
            charge: peer.memory.charge(),
            ctx: Arc::new(peer.anonymous()),
            system: None,
            home_shard: ShardId::META,
            phase: Phase::Greeting,
            has_connack: false,
            fault: None,
            encoder: Encoder::new(Version::V311),
            client_id: Arc::default(),
            publisher: 0,
            will_topic: None,
            mechanism: None,
            keep_alive_s: 0,
            expiry_s: 0,
            is_durable: false,
            has_waits: false,
            is_bridge: false,
            deadline_us: peer.now.mono_us_after_ms(GREETING_MS_MAX),
            throttled_until_us: 0,
            report_us: NO_DEADLINE,
            traffic: Traffic::default(),
            login: Some(connect::Login::new(node_id, peer)),
            control: None,
            subscriptions: Subscriptions::default(),
            last_consumer: 0,
            replay: subscribe::Replay::Idle,
            inbound: publish::Inbound::default(),
            outbound: deliver::Outbound::default(),
            flights: flights::Flights::default(),
            pending: RequestIds::default(),
            pending_count: 0,
            commands: VecDeque::new(),
            served: VecDeque::new(),
            output: Output::default(),
        }
    }

    /// Handles whole packets from the front of `input`, and leaves the rest.
    fn read_packets(&mut self, now: Now, input: &mut &[u8], batch: &mut Option<publish::Batch>) -> Result<(), Fault> {
        if self.phase == Phase::Greeting {
            let Some(decode::Level { version, is_known }) = decode::version(input)? else { return Ok(()) };
            self.encoder.version = version;
            Reason::UNSUPPORTED_VERSION.because("the protocol level is unknown").unless(is_known)?;
        }
        while self.wants_input()
            && !self.charge.memory().is_spent()
            && let Some(header) = decode::fixed_header(input, self.encoder.version)?
        {
            if header.packet_bytes as u64 > self.settings.packet_bytes_max {
                return Err(self.refuse_packet(header.packet_bytes));
            }
            let Some(bytes) = input.split_off(..header.packet_bytes) else { break };
            self.traffic.received.packets += 1;
            self.charge.memory().spend(REQUEST_WORK_BYTES);
            match decode::packet(header.first, &bytes[header.header_bytes..], self.encoder.version)? {
                Packet::Publish(publish) if self.phase == Phase::Open => self.publish(now, &publish, batch)?,
                packet => {
                    self.send_batch(now, batch);
                    self.handle_packet(now, packet)?;
                }
            }
        }
        Ok(())
    }

    #[cold]
    fn refuse_packet(&self, bytes: usize) -> Fault {
        let outcome = format_args!("the connection closes: the packet has {bytes} bytes");
        self.charge.memory().refused("a packet", "mqtt.packet_bytes_max", outcome);
        Reason::PACKET_TOO_LARGE.because("the packet exceeds the server's Maximum Packet Size")
    }

    fn handle_packet(&mut self, now: Now, packet: Packet<'_>) -> Result<(), Fault> {
        match (self.phase, packet) {
            (Phase::Greeting, Packet::Connect(connect)) => self.connect(now, &connect),
            (_, Packet::Auth { reason, properties }) => self.auth(reason, properties),
            (_, Packet::Disconnect { reason, session_expiry_s }) => self.disconnect(now, reason, session_expiry_s),
            (Phase::Open, Packet::Ack { kind: AckKind::Pubrel, packet_id, .. }) => {
                self.release(now, packet_id);
                Ok(())
            }
            (Phase::Open, Packet::Ack { kind, packet_id, reason }) => self.acknowledge(kind, packet_id, reason),
            (Phase::Open, Packet::Subscribe { packet_id, subscription_id, filters }) => {
                self.subscribe(now, packet_id, subscription_id.unwrap_or(0), filters)
            }
            (Phase::Open, Packet::Unsubscribe { packet_id, filters }) => self.unsubscribe(now, packet_id, filters),
            (Phase::Open, Packet::Pingreq) => {
                self.packet().extend_from_slice(&PINGRESP);
                Ok(())
            }
            (_, Packet::Connect(_)) => Err(Fault::protocol("the client sent a second CONNECT")),
            _ => Err(Fault::protocol("the client has not finished its authentication")),
        }
    }

    fn handle_reply(&mut self, now: Now, request_id: RequestId, reply: Reply) -> Result<(), Fault> {
        let reason = errors::of_reply(&reply);
        let Some(pending) = self.take_pending(request_id) else {
            return Fault::from(reason).unless(request_id != WATCH);
        };
        let answer = if let Reply::Coordinated(Ok(answer)) = &reply { answer.get(1..) } else { None };
        match pending {
            Pending::Publishes(publishes) => {
                return match errors::rejection(&reply) {
                    Some(rejection) => self.rejected(now, &publishes, rejection),
                    None => self.published(now, &publishes, reason),
                };
            }
            _ if self.phase >= Phase::Closing => {}
            Pending::Control => return self.finish_control(now, reason, answer.unwrap_or_default()),
            Pending::Page(filter) => self.paged(now, &filter, reason, answer.unwrap_or_default()),
            Pending::Share(consumer) => return self.share_started(consumer, &reply),
            _ if reason.is_failure() => return Err(reason.into()),
            Pending::Required => {}
            Pending::Resume => self.resume_flights(reply),
            Pending::Received(packet_ids) => packet_ids.into_iter().for_each(|id| self.send_pubrel(id)),
            Pending::Transfer => self.outbound.is_paused = false,
            Pending::Backlog => self.backlog_known(now, &reply),
        }
        Ok(())
    }

    /// Ends every call: closes on a fault, and sends the output that has become possible.
    fn advance(&mut self, now: Now, outcome: Result<(), Fault>) {
        if let Err(fault) = outcome {
            self.close(now, Some(fault));
        }
        if self.phase == Phase::Closed {
            return;
        }
        self.send_acks();
        if self.phase == Phase::Open {
            self.deliver(now);
            self.continue_replay(now);
        }
        self.send_settlements();
        self.charge.resize(self.grown_bytes());
        if self.phase == Phase::Closing && (self.pending_count == 0 || now.mono_us >= self.deadline_us) {
            self.finish_closing();
        } else if self.report_us == NO_DEADLINE && self.traffic.received.publishes + self.traffic.sent.publishes > 0 {
            self.report_us = now.mono_us_after_ms(self.settings.sys_interval_ms);
        }
    }

    fn grown_bytes(&self) -> usize {
        let names = self.client_id.len() + self.will_topic.as_ref().map_or(0, |topic| topic.len());
        names
            + self.login_bytes()
            + self.subscriptions.bytes()
            + self.inbound.grown_bytes()
            + self.flights.grown_bytes()
    }

    /// Makes room for `bytes` more of [`Connection::grown_bytes`].
    fn reserve(&mut self, bytes: usize) -> Result<(), Fault> {
        self.charge.try_grow(bytes).map_err(|_| Reason::QUOTA_EXCEEDED.into())
    }

    fn close(&mut self, now: Now, fault: Option<Fault>) {
        self.close_with(now, fault.map(|Fault { reason, text }| CloseReason { reason, text: text.into() }));
    }

    fn close_with(&mut self, now: Now, fault: Option<CloseReason>) {
        if self.phase < Phase::Closing {
            // A client that has not been admitted has no publishes to wait for.
            let wait_ms = if self.has_connack { CLOSING_MS_MAX } else { 0 };
            (self.phase, self.deadline_us) = (Phase::Closing, now.mono_us_after_ms(wait_ms));
            if let Some(fault) = &fault {
                self.state_reason(fault.reason);
            }
            (self.fault, self.login, self.control) = (fault.map(Box::new), None, None);
        }
    }

    /// Tells the coordinator at once why the connection ends, because the socket may end before the closing phase.
    fn state_reason(&mut self, reason: Reason) {
        if self.has_connack {
            self.tell(Command::Coordinator { which: WHICH, input: Verb::Leave(reason).encode() });
        }
    }

    /// The client may reconnect to the same address, so the code is not "Use another server".
    fn lose_home_shard(&mut self, now: Now) {
        self.close(now, Some(Reason::SERVER_SHUTTING_DOWN.because("the vhost moves to another node")));
    }

    fn finish_closing(&mut self) {
        self.phase = Phase::Closed;
        match self.fault.as_deref().cloned() {
            Some(fault) if self.has_connack => self.encoder.disconnect(self.packet(), fault.reason, &fault.text),
            Some(fault) => {
                self.encoder.refusal(self.packet(), fault.reason, &fault.text);
                self.count("CONNECT", fault.reason, 1, 0);
            }
            None => {}
        }
        if self.system.is_some() {
            self.report();
            // A successor must not wait until this client's socket has drained.
            self.tell(Command::Gone);
        }
    }

    fn restart_keep_alive(&mut self, now_us: u64) {
        let since_us = now_us.max(self.throttled_until_us);
        self.deadline_us = match (self.phase, self.keep_alive_s) {
            (Phase::Opening, _) => since_us.saturating_add(GREETING_MS_MAX * 1000),
            (Phase::Open, 0) => NO_DEADLINE,
            (Phase::Open, seconds) => since_us.saturating_add(u64::from(seconds) * 1_500_000),
            (Phase::Greeting | Phase::Closing | Phase::Closed, _) => self.deadline_us,
        };
    }

    /// Whether the connection has stopped reading until the broker answers.
    fn waits_for_broker(&self) -> bool {
        self.control.is_some()
            || self.pending_count >= PENDING_MAX
            || self.inbound.is_full(&self.settings)
            || self.login.as_ref().is_some_and(|login| login.awaits_verdict)
    }

    // Commands.

    fn submit(&mut self, ctx: Arc<Ctx>, request_id: RequestId, command: Command) {
        self.commands.push_back(Submission { shard: self.home_shard, ctx, request_id, command });
    }

    fn request_id(&mut self, pending: Pending) -> RequestId {
        self.pending_count += 1;
        self.pending.put(pending)
    }

    fn take_pending(&mut self, request_id: RequestId) -> Option<Pending> {
        let pending = self.pending.take(request_id)?;
        self.pending_count -= 1;
        if self.pending_count == 0 {
            self.pending = RequestIds::default();
        }
        Some(pending)
    }

    /// Sends a command under the user's rights.
    fn ask(&mut self, command: Command, pending: Pending) {
        let request_id = self.request_id(pending);
        self.submit(self.ctx.clone(), request_id, command);
    }

    /// Sends a command about the session's own queues, for which the user needs no rights.
    fn ask_as_system(&mut self, command: Command, pending: Pending) {
        let request_id = self.request_id(pending);
        self.submit(self.system.as_ref().unwrap_or(&self.ctx).clone(), request_id, command);
    }

    /// Sends a command that has no reply, or whose reply does not matter.
    fn tell(&mut self, command: Command) {
        self.submit(self.system.as_ref().unwrap_or(&self.ctx).clone(), RequestIds::<Pending>::NONE, command);
    }

    /// Sends a verb. A verb that writes stays behind the connection's publishes, which a busy shard may have parked.
    fn coordinate(&mut self, input: Bytes, pending: Pending) {
        let command = match self.inbound.has_publishes() && !Verb::is_volatile(&input) {
            true => Command::PublishVia { which: WHICH, input },
            false => Command::Coordinator { which: WHICH, input },
        };
        self.ask(command, pending);
    }

    fn start_control(&mut self, now: Now, kind: ControlKind, verb: Bytes) {
        self.coordinate(verb.clone(), Pending::Control);
        self.control = Some(Box::new(Control { kind, verb, began_us: now.mono_us, retry_us: NO_DEADLINE }));
    }

    fn finish_control(&mut self, now: Now, reason: Reason, answer: &[u8]) -> Result<(), Fault> {
        let Some(mut control) = self.control.take() else { return Ok(()) };
        let took_us = now.mono_us.saturating_sub(control.began_us);
        if reason == Reason::SERVER_BUSY && took_us < GREETING_MS_MAX * 1000 {
            control.retry_us = now.mono_us_after_ms(RETRY_MS);
            self.control = Some(control);
            return Ok(());
        }
        Fault::from(reason).unless(!reason.is_failure())?;
        let (api, reason) = match control.kind {
            ControlKind::Connect => ("CONNECT", self.opened(now, answer).map(|()| reason)?),
            ControlKind::Subscribe(change) => ("SUBSCRIBE", self.subscribed(change, answer)),
            ControlKind::Unsubscribe(change) => ("UNSUBSCRIBE", self.unsubscribed(change)),
        };
        self.count(api, reason, 1, took_us);
        Ok(())
    }

    // Output and stats.

    /// The buffer for one more packet.
    fn packet(&mut self) -> &mut Vec<u8> {
        self.traffic.sent.packets += 1;
        self.output.buffer()
    }

    fn count(&mut self, api: &'static str, reason: Reason, count: u32, took_us: u64) {
        let error_code = if reason.is_failure() { reason.0.into() } else { 0 };
        self.served.push_back(Served { api, error_code, count, took_us });
    }

    fn report(&mut self) {
        self.report_us = NO_DEADLINE;
        let traffic = std::mem::take(&mut self.traffic);
        self.coordinate(Verb::Report(traffic).encode(), Pending::Required);
    }
}

impl Session for Connection {
    fn ctx(&self) -> &Arc<Ctx> {
        &self.ctx
    }

    fn client_id(&self) -> &str {
        &self.client_id
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        let was_waiting = self.waits_for_broker();
        let mut outcome = Ok(());
        match event {
            Event::Reply(request_id, reply) => {
                if let Some(reason) = contract::site_refusal(catalog, self.ctx.namespace, &reply) {
                    self.close(now, Some(Reason::SERVER_SHUTTING_DOWN.because(reason)));
                } else if contract::is_outage(catalog, &reply) {
                    self.lose_home_shard(now);
                }
                outcome = self.handle_reply(now, request_id, reply);
            }
            Event::Records(deliveries) => self.take_deliveries(deliveries),
            Event::Certificate(_) => self.login.iter_mut().for_each(|login| login.has_certificate = true),
            Event::DriverReply(verdict) => outcome = self.handle_driver_reply(now, catalog, verdict),
            Event::Access(Err(contract::login::Revocation::Expired)) => {
                outcome = Err(Reason::MAXIMUM_CONNECT_TIME.because("the token has expired"));
            }
            Event::Access(renewed) => outcome = self.renew(renewed.ok()),
            Event::Notice(Notice::ConsumerGone(consumer)) => outcome = self.queue_deleted(catalog, consumer),
            Event::Disconnect(text) => match catalog.site_refusal(self.ctx.namespace) {
                Some(reason) => outcome = Err(Reason::SERVER_SHUTTING_DOWN.because(reason)),
                None => {
                    // An operator writes this text. MQTT limits a string's length and forbids control characters.
                    let text = text.chars().filter(|letter| !letter.is_control()).take(REASON_CHARS_MAX).collect();
                    self.close_with(now, Some(CloseReason { reason: Reason::ADMINISTRATIVE_ACTION, text }));
                }
            },
            Event::ShardLost(_) => self.lose_home_shard(now),
            Event::Notice(Notice::Late { .. } | Notice::Demand(_) | Notice::Pause { .. } | Notice::Resume { .. }) => {}
            Event::Wake(_) | Event::MemoryPressure => {}
        }
        if was_waiting {
            self.restart_keep_alive(now.mono_us);
        }
        self.advance(now, outcome);
    }

    fn handle_timeout(&mut self, now: Now, _catalog: &Catalog) {
        if let Some(control) = self.control.as_mut().filter(|control| control.retry_us <= now.mono_us) {
            control.retry_us = NO_DEADLINE;
            let verb = control.verb.clone();
            self.coordinate(verb, Pending::Control);
        }
        if self.report_us <= now.mono_us {
            self.report();
        }
        if self.waits_for_broker() {
            // The client's packets may be waiting in the socket.
            self.restart_keep_alive(now.mono_us);
        }
        if self.phase == Phase::Open {
            // A message that waits for its packet id may have expired meanwhile.
            self.deliver(now);
        }
        if self.flights.id_deadline_us() <= now.mono_us {
            self.flights.clear_id_deadline();
            // While the connection does not read, the acknowledgement may be waiting in the socket.
            if !self.waits_for_broker() && self.throttled_until_us < now.mono_us {
                let text = "the client never acknowledged a message, and a newer message needs its packet identifier";
                self.close(now, Some(Fault::protocol(text)));
            }
        }
        let silence = match self.phase {
            Phase::Open => Reason::KEEP_ALIVE_TIMEOUT.because("the client sent nothing within its keep alive"),
            _ => Fault::protocol("the client did not finish CONNECT in time"),
        };
        self.advance(now, silence.unless(now.mono_us < self.deadline_us));
    }

    fn handle_stop(&mut self, now: Now) -> bool {
        if self.phase == Phase::Greeting {
            self.close(now, None);
        }
        self.advance(now, Err(Reason::SERVER_SHUTTING_DOWN.because("the broker is stopping")));
        true
    }

    fn handle_throttle(&mut self, until_us: u64) {
        let deadline_us = self.deadline_us;
        self.throttled_until_us = until_us;
        self.restart_keep_alive(until_us);
        self.deadline_us = self.deadline_us.max(deadline_us);
    }

    fn poll_driver_request(&mut self) -> Option<DriverRequest> {
        self.login.as_mut()?.driver_request.take()
    }

    fn poll_command(&mut self) -> Option<Submission> {
        pop(&mut self.commands)
    }

    fn poll_served(&mut self) -> Option<Served> {
        pop(&mut self.served)
    }

    fn poll_timeout(&self) -> Option<u64> {
        let retry_us = self.control.as_ref().map_or(NO_DEADLINE, |control| control.retry_us);
        let delivery_us = self.replay.due_us().min(self.flights.id_deadline_us());
        let next_us = match self.phase {
            Phase::Closed => NO_DEADLINE,
            Phase::Closing => self.deadline_us,
            _ => self.deadline_us.min(self.report_us).min(retry_us).min(delivery_us),
        };
        (next_us != NO_DEADLINE).then_some(next_us)
    }

    fn poll_close(&self) -> Option<Close> {
        (self.phase == Phase::Closed).then(|| match self.fault.as_deref() {
            None | Some(CloseReason { reason: Reason::SERVER_SHUTTING_DOWN, .. }) => Close::Done,
            Some(fault) => Close::Fault(format!("MQTT client {:.64}: {}", self.client_id, fault.text)),
        })
    }

    fn wants_input(&self) -> bool {
        self.phase < Phase::Closing && !self.waits_for_broker() && self.output.buffered_bytes() < UNREAD_BYTES_MAX
    }

    fn is_established(&self) -> bool {
        self.has_connack
    }

    fn is_displaced(&self) -> bool {
        self.fault.as_deref().is_some_and(|fault| fault.reason == Reason::SESSION_TAKEN_OVER)
    }

    fn view(&self) -> ClientView {
        ClientView {
            name: self.client_id.to_string(),
            mechanism: self.mechanism.map_or("", Mechanism::name).to_owned(),
            tuning: vec![
                ("protocol_level", self.encoder.version as u64),
                ("keep_alive", self.keep_alive_s.into()),
                ("session_expiry_interval", self.expiry_s.into()),
                ("receive_maximum", self.flights.window.into()),
            ],
            ..ClientView::default()
        }
    }

    fn message_bytes(&self, input: &[u8]) -> usize {
        Verb::will_bytes(input)
    }

    fn held_bytes(&self) -> usize {
        self.outbound.waiting_bytes + self.output.bytes()
    }

    /// The only open command of an idle connection is the watch.
    fn waits_for_others(&self) -> bool {
        self.pending_count == 0
    }
}

impl Stream for Connection {
    const OUTPUT_AHEAD_BYTES_MAX: usize = 64 * 1024;
    const WEBSOCKET_SUBPROTOCOLS: &[&str] = &["mqtt", "mqttv3.1"];
    const IS_MOSTLY_IDLE: bool = true;

    fn may_sleep(&self) -> bool {
        self.keep_alive_s > 0
    }

    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut) {
        self.has_waits = catalog.format().allows(model::format::Format::V4);
        let mut rest = &input[..];
        let mut batch = None;
        let outcome = self.read_packets(now, &mut rest, &mut batch);
        self.send_batch(now, &mut batch);
        let used_bytes = input.len() - rest.len();
        self.traffic.received.bytes += used_bytes as u64;
        // Part of a packet counts as life, because a large publish on a slow link leaves no gap for a PINGREQ.
        if used_bytes > 0 || (self.phase == Phase::Open && !input.is_empty()) {
            self.restart_keep_alive(now.mono_us);
        }
        input.advance(used_bytes);
        self.advance(now, outcome);
    }

    fn poll_output(&mut self, now: Now) -> Option<Bytes> {
        let chunk = self.output.take()?;
        self.traffic.sent.bytes += chunk.len() as u64;
        if self.output.bytes() == 0 && self.outbound.waiting_bytes > 0 {
            self.advance(now, Ok(()));
        }
        Some(chunk)
    }
}
