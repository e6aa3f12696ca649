// SPDX-License-Identifier: Apache-2.0
//! The protocol state machine of one connection: bytes in, requests out; answers and deliveries in, bytes out.
//!
//! Owns: the handshake, heartbeats, closing from either side, the set of channels, the connection's limits.
//! Must not know: sockets, clocks, threads, users, or how the kernel executes a request.
//!
//! ```text
//! header --AMQP 0 0 9 1--> starting --start-ok--> securing --login--> tuning --tune-ok--> opening --vhost--> running
//! running --close, hard error, forced--> releasing --released, send close(-ok)--> closed --close-ok, timeout--> ended
//! handshake error --> closed, if the client accepts a close; otherwise silent --timeout--> ended
//! ```
//! The close is sent only after the connection's resources are released, so the client never sees them still held. A
//! silently rejected client waits [`SILENT_MS`], which slows password guessing.
//!
//! Bounds: reading pauses (`wants_input`) at the limits on publishes in flight, `nowait` methods, queued input, unsent
//! output and pending confirms. Oversized transactions and messages are rejected. `channel_max` limits channels.
//!
//! Driver: after every call, drain `poll_request` and `poll_output`, then check `poll_timeout`, `wants_input` and
//! `poll_close`. When `wants_input` turns true, call `handle_input` again, even without new bytes. Answer each
//! channel's requests in order. When the socket closes, notify the kernel even without a `ConnectionGone` request.

pub mod channel;
pub mod confirms;
pub mod content;
pub mod heartbeat;
pub mod login;
mod messages;
pub mod output;
pub mod prefetch;
pub mod publish_checks;
pub mod transaction;
pub mod unacked;

pub use messages::{ChannelKey, Content, Delivery, Publish, PublishRequestId, Settlement};

use crate::Settings;
use crate::errors::{Refusal, Snippet};
use crate::wire::methods::{
    BasicConsume, BasicPublish, ChannelClose, ChannelOpenOk, ConnectionBlocked, ConnectionClose, ConnectionCloseOk,
    ConnectionOpenOk, ConnectionStart, ConnectionStartOk, ConnectionTune, ConnectionTuneOk, ConnectionUnblocked,
    ConnectionUpdateSecretOk, MethodError,
};
use crate::wire::{Frame, FrameError, Method, MethodId, ShortString, Table, Value, frame};
use bytes::{Bytes, BytesMut};
use channel::{Channel, Cx, Failure, Work};
use confirms::Outcome;
use content::Assembled;
use contract::memory::{Charge, ClientMemory, REQUEST_WORK_BYTES};
use contract::view::{self, ClientStats, ClientView};
use heartbeat::Heartbeat;
use kernel::api::queue::Lease;
use kernel::auth::quotas::Measure;
use kernel::telemetry::refusal::Requester;
use login::Credentials;
use model::Now;
use model::random::Random;
use output::Output;
use prefetch::Shared;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU16;
use std::sync::Arc;
use transaction::Settled;

/// The smallest frame size that a client may ask for, from the specification.
const FRAME_BYTES_MIN: u32 = 4096;
/// Frame limit before tuning. A start-ok may carry a token of 32 KiB.
const EARLY_FRAME_BYTES_MAX: u32 = 36 * 1024;
/// Delay before a silently rejected client is disconnected, as in RabbitMQ.
const SILENT_MS: u64 = 3000;
/// Time to wait for close-ok or for the socket to close. Capped at the heartbeat interval, as in RabbitMQ.
const CLOSING_S: u16 = 30;

/// A channel in a half-empty map node, with its first small allocations.
const CHANNEL_BYTES: usize = 2 * size_of::<Channel>() + 256;
/// A consumer's tag, and its table entries in the session and in the kernel.
const CONSUMER_BYTES: usize = 1024;

/// Work for the session's caller. Each variant names the call that answers it.
#[derive(Debug)]
pub enum Request {
    /// Authenticate the client. Answer with [`Session::handle_login`].
    Login(Credentials),
    /// Authorise access to the vhost. Answer with [`Session::handle_open`].
    Open { virtual_host: ShortString },
    /// An exchange, queue or binding method, or `basic.get`. Answer with [`Session::handle_answer`],
    /// [`Session::handle_done`] (for `nowait`), [`Session::handle_got`] or [`Session::handle_refusal`].
    Method { channel: ChannelKey, method: Method },
    /// Answered like `Method`. The consumer tag is always filled in. `prefetch` limits this consumer, `shared` the
    /// channel.
    Consume {
        channel: ChannelKey,
        consumer: u64,
        method: BasicConsume,
        prefetch: Option<NonZeroU16>,
        shared: Option<Shared>,
    },
    /// Answer with [`Session::handle_cancelled`]. Deliveries continue until then.
    Cancel { channel: ChannelKey, consumer: u64 },
    /// Sets the channel-wide prefetch and adds the `joining` consumers to it. No answer.
    Share { channel: ChannelKey, shared: Shared, joining: Vec<u64> },
    /// Call [`Session::handle_returned`] for a returned message, then [`Session::handle_published`] or
    /// [`Session::handle_refusal`].
    Publish(Box<Publish>),
    /// No answer.
    Settle { settlement: Settlement, leases: Vec<Lease> },
    /// Requeue all unacknowledged deliveries. Answer with recover-ok.
    Recover { channel: ChannelKey, leases: Vec<Lease> },
    /// Apply atomically. Answer with returns as for `Publish`, then commit-ok or an error.
    Commit { channel: ChannelKey, publishes: Vec<Publish>, settled: Vec<Settled> },
    /// Release the channel's resources. Answer with [`Session::handle_channel_released`].
    ChannelGone { channel: ChannelKey, leases: Vec<Lease> },
    /// Release the connection's resources, including exclusive queues. Answer with [`Session::handle_released`].
    ConnectionGone,
}

/// Whether a client may use a vhost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opened {
    Yes,
    NoSuchVhost,
    NoAccess,
    /// The vhost has reached its connection limit.
    VhostFull {
        limit: u64,
    },
    UserFull {
        limit: u64,
    },
    NodeFull,
}

/// The reason for closing, for the log. The driver should still drain `poll_output`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Close {
    pub reason: String,
}

#[derive(Debug)]
enum State {
    Header,
    Starting,
    Securing,
    Tuning,
    Opening,
    Running,
    /// Holds the close to send afterwards. `None` if the client closed and expects close-ok.
    Releasing(Option<ConnectionClose>),
    /// A close or close-ok was sent.
    Closed {
        until_us: u64,
    },
    /// The session sends nothing and discards input.
    Silent {
        until_us: u64,
    },
    Ended,
}

impl State {
    /// The state's name in RabbitMQ's error texts.
    fn name(&self) -> &'static str {
        match self {
            State::Header => "pre_init",
            State::Starting => "starting",
            State::Securing => "securing",
            State::Tuning => "tuning",
            State::Opening => "opening",
            State::Running => "running",
            State::Releasing(_) => "closing",
            State::Closed { .. } | State::Silent { .. } | State::Ended => "closed",
        }
    }
}

/// The client capabilities that affect which methods the server sends.
#[derive(Clone, Copy, Debug, Default)]
struct ClientCapabilities {
    authentication_failure_close: bool,
    connection_blocked: bool,
    consumer_cancel_notify: bool,
}

/// The AMQP protocol state of one connection.
#[derive(Debug)]
pub struct Session {
    settings: Arc<Settings>,
    random: Random,
    state: State,
    /// A login or open request is pending, so reading is paused.
    asked: bool,
    handshake_until_us: u64,
    client_properties: Table,
    capabilities: ClientCapabilities,
    mechanism: ShortString,
    /// The user from the client's TLS certificate.
    vouched: Option<ShortString>,
    user: ShortString,
    may_impersonate: bool,
    /// The login expires, so `connection.update-secret` must bring a new token.
    has_token: bool,
    virtual_host: ShortString,
    channel_max: u16,
    frame_max: u32,
    heartbeat_s: u16,
    heartbeat: Option<Heartbeat>,
    channels: BTreeMap<u16, Channel>,
    channel_lives: u64,
    /// The limit that a quota puts on this connection's channels.
    pub(crate) channel_quota: Option<u32>,
    /// The driver reads nothing from the client until this time.
    pub(crate) throttled_until_us: u64,
    /// Pays for the channels and their consumers.
    charge: Charge,
    /// The client's `connection_name`.
    pub(crate) name: String,
    /// Channels with confirms to send.
    confirms_due: BTreeSet<u16>,
    /// Channels whose confirm window is full.
    full_windows: BTreeSet<u16>,
    inflight_bytes: usize,
    held_bytes: usize,
    /// Bytes of partly received bodies.
    gathered_bytes: usize,
    nowait_count: usize,
    transaction_bytes: u64,
    blocked: Option<ShortString>,
    /// The client published during a resource alarm, so reading is paused.
    is_blocked: bool,
    /// Framing is lost, so further input is discarded.
    is_framing_lost: bool,
    requests: VecDeque<Request>,
    output: Output,
    /// Input left unconsumed by the last call. Longer input means that new bytes arrived.
    left_bytes: usize,
    close: Option<Close>,
}

impl Session {
    /// `seed` determines all generated names, so the driver controls randomness.
    pub fn new(settings: Arc<Settings>, memory: &ClientMemory, seed: u64, now: Now) -> Session {
        Session {
            random: Random::new(seed),
            state: State::Header,
            asked: false,
            handshake_until_us: now.mono_us_after_ms(settings.handshake_ms_max),
            client_properties: Table::EMPTY,
            capabilities: ClientCapabilities::default(),
            mechanism: ShortString::EMPTY,
            vouched: None,
            user: ShortString::EMPTY,
            may_impersonate: false,
            has_token: false,
            virtual_host: ShortString::EMPTY,
            channel_max: 0,
            frame_max: EARLY_FRAME_BYTES_MAX,
            heartbeat_s: 0,
            heartbeat: None,
            channels: BTreeMap::new(),
            channel_lives: 0,
            channel_quota: None,
            throttled_until_us: 0,
            charge: memory.charge(),
            name: String::new(),
            confirms_due: BTreeSet::new(),
            full_windows: BTreeSet::new(),
            inflight_bytes: 0,
            held_bytes: 0,
            gathered_bytes: 0,
            nowait_count: 0,
            transaction_bytes: 0,
            blocked: None,
            is_blocked: false,
            is_framing_lost: false,
            requests: VecDeque::new(),
            output: Output::default(),
            left_bytes: 0,
            close: None,
            settings,
        }
    }

    /// Replaces the login name with the user that the driver found.
    pub fn set_user(&mut self, user: ShortString) {
        self.user = user;
    }

    pub fn set_has_token(&mut self, has_token: bool) {
        self.has_token = has_token;
    }

    /// Allows or forbids publishes whose `user-id` names another user.
    pub fn set_may_impersonate(&mut self, may_impersonate: bool) {
        self.may_impersonate = may_impersonate;
    }

    /// The number of channels that the client has ever opened.
    pub fn channels_opened(&self) -> u64 {
        self.channel_lives
    }

    /// The user name. Valid after login.
    pub fn user(&self) -> &ShortString {
        &self.user
    }

    pub fn virtual_host(&self) -> &ShortString {
        &self.virtual_host
    }

    /// The properties that the client sent in `connection.start-ok`.
    pub fn client_properties(&self) -> &Table {
        &self.client_properties
    }

    /// The operator's view, without the consumers: only the connection knows their kernel ids.
    pub fn view(&self) -> ClientView {
        let properties = crate::json::fields(&self.client_properties);
        let text = |name: &str| properties.get(name).and_then(|value| value.as_str()).unwrap_or_default();
        ClientView {
            name: self.name.clone(),
            software: view::software(text("product"), text("version")),
            client_stats: ClientStats {
                unlimited_consumers: self.channels.values().map(Channel::unlimited_consumers).sum::<usize>() as u64,
                ..ClientStats::default()
            },
            mechanism: self.mechanism.to_string(),
            is_blocked: self.is_blocked,
            properties,
            tuning: vec![
                ("channel_max", self.channel_max.into()),
                ("frame_max", self.frame_max.into()),
                ("heartbeat_s", self.heartbeat_s.into()),
            ],
            channels: self.channels.values().map(Channel::view).collect(),
            consumers: Vec::new(),
        }
    }

    /// The tag and the arguments of a channel's consumer.
    pub fn consumer(&self, channel: ChannelKey, consumer: u64) -> Option<(&ShortString, &Table)> {
        self.channels.get(&channel.number)?.consumer(consumer)
    }

    /// Bytes waiting to be sent.
    pub fn output_bytes(&self) -> usize {
        self.output.bytes()
    }

    pub fn channel_count(&self) -> usize {
        self.channels.len()
    }

    /// Consumes the complete frames in `input` without copying. Stops early at a flow-control limit.
    pub fn handle_input(&mut self, now: Now, input: &mut BytesMut) {
        if input.len() > self.left_bytes
            && let Some(heartbeat) = &mut self.heartbeat
        {
            heartbeat.received(now);
        }
        while self.wants_input() && !self.charge.memory().is_spent() {
            match self.state {
                State::Header => {
                    if input.len() < frame::PROTOCOL_HEADER.len() {
                        break;
                    }
                    let header = input.split_to(frame::PROTOCOL_HEADER.len());
                    self.begin(&header);
                }
                State::Silent { .. } | State::Ended => {
                    input.clear();
                    break;
                }
                _ if self.is_framing_lost => {
                    input.clear();
                    break;
                }
                _ => match frame::next(input, self.frame_max) {
                    Ok(Some(incoming)) => {
                        // A publish has three frames or more.
                        self.charge.memory().spend(REQUEST_WORK_BYTES / 2);
                        self.frame(now, incoming);
                    }
                    Ok(None) => break,
                    Err(error) => self.frame_error(now, error),
                },
            }
        }
        self.left_bytes = input.len();
    }

    /// Call when the deadline from `poll_timeout` has passed.
    pub fn handle_timeout(&mut self, now: Now) {
        match self.state {
            State::Silent { until_us } | State::Closed { until_us } if now.mono_us >= until_us => {
                self.end("close timed out");
            }
            State::Header | State::Starting | State::Securing | State::Tuning | State::Opening
                if now.mono_us >= self.handshake_until_us =>
            {
                self.end("handshake timed out");
            }
            _ => {}
        }
        let wants_input = self.wants_input() && now.mono_us >= self.throttled_until_us;
        if let Some(heartbeat) = &mut self.heartbeat {
            if !wants_input {
                // Reading is paused, so missing heartbeats are not the client's fault.
                heartbeat.received(now);
            }
            if heartbeat.is_over(now) {
                self.end("missed heartbeats");
            } else if heartbeat.must_send(now) {
                heartbeat.sent(now);
                // Pending output already serves as a heartbeat.
                if self.output.bytes() == 0 {
                    self.output.heartbeat();
                }
            }
        }
    }

    /// The next request for the caller.
    pub fn poll_request(&mut self) -> Option<Request> {
        self.requests.pop_front()
    }

    /// The next bytes to send. Poll only as fast as the peer reads: unsent output applies backpressure.
    pub fn poll_output(&mut self, now: Now) -> Option<Bytes> {
        while let Some(number) = self.confirms_due.pop_first() {
            self.with_channel(number, |channel, cx| channel.send_confirms(cx));
            self.check_confirm_window(number);
        }
        let chunk = self.output.take()?;
        if let Some(heartbeat) = &mut self.heartbeat {
            heartbeat.sent(now);
        }
        Some(chunk)
    }

    /// The next deadline for `handle_timeout`, in monotonic microseconds.
    pub fn poll_timeout(&self) -> Option<u64> {
        let state_us = match self.state {
            State::Silent { until_us } | State::Closed { until_us } => Some(until_us),
            State::Header | State::Starting | State::Securing | State::Tuning | State::Opening => {
                Some(self.handshake_until_us)
            }
            State::Running | State::Releasing(_) | State::Ended => None,
        };
        let heartbeat_us = self.heartbeat.as_ref().map(Heartbeat::timeout_us);
        [state_us, heartbeat_us].into_iter().flatten().min()
    }

    /// `Some` once the connection has ended: drain `poll_output`, then close the socket.
    pub fn poll_close(&self) -> Option<&Close> {
        self.close.as_ref()
    }

    /// False at a flow-control limit or while a login or open is pending. The driver then stops reading the socket.
    pub fn wants_input(&self) -> bool {
        !self.asked
            && !self.is_blocked
            && self.close.is_none()
            && self.full_windows.is_empty()
            && self.inflight_bytes < self.settings.inflight_bytes_max
            && self.held_bytes < self.settings.held_bytes_max
            && self.nowait_count < self.settings.silent_methods_max
            && self.output.bytes() < self.settings.output_bytes_max
    }

    /// Input buffered in the session: partial messages, queued methods and open transactions.
    pub fn arriving_bytes(&self) -> usize {
        self.gathered_bytes + self.held_bytes + usize::try_from(self.transaction_bytes).unwrap_or(usize::MAX)
    }

    pub(crate) fn memory(&self) -> &ClientMemory {
        self.charge.memory()
    }

    /// The bytes of messages whose last frame has not arrived.
    pub fn unfinished_bytes(&self) -> usize {
        self.gathered_bytes
    }

    /// Records the user from the client's TLS certificate. Call before the first input.
    pub fn handle_vouched(&mut self, user: ShortString) {
        self.vouched = Some(user);
    }

    // Answers to requests.

    /// Accepts or rejects the login.
    pub fn handle_login(&mut self, now: Now, is_authenticated: bool) {
        if matches!(self.state, State::Running) && std::mem::take(&mut self.asked) {
            return match is_authenticated {
                true => self.say(ConnectionUpdateSecretOk {}),
                false => self.fail(now, crate::wire::methods::ConnectionUpdateSecret::ID, Refusal::NewSecret),
            };
        }
        if !matches!(self.state, State::Securing) || !std::mem::take(&mut self.asked) {
            return;
        }
        if !is_authenticated {
            let mechanism = self.mechanism.clone();
            return self.fail(now, MethodId::NONE, Refusal::Login { mechanism });
        }
        self.state = State::Tuning;
        let Settings { channel_max, frame_max, heartbeat_s, .. } = *self.settings;
        self.say(ConnectionTune { channel_max, frame_max, heartbeat: heartbeat_s });
    }

    /// Accepts or rejects `connection.open`.
    pub fn handle_open(&mut self, now: Now, opened: Opened) {
        if !matches!(self.state, State::Opening) || !std::mem::take(&mut self.asked) {
            return;
        }
        let vhost = self.virtual_host.clone();
        let user = self.user.clone();
        let method = crate::wire::methods::ConnectionOpen::ID;
        match opened {
            Opened::Yes => {
                self.state = State::Running;
                self.say(ConnectionOpenOk {});
            }
            Opened::NoSuchVhost => self.fail(now, method, Refusal::NoVhost { vhost }),
            Opened::NoAccess => self.fail(now, method, Refusal::VhostAccess { vhost, user }),
            Opened::VhostFull { limit } => {
                self.fail(now, method, Refusal::VhostConnectionLimit { vhost, user, limit });
            }
            Opened::UserFull { limit } => self.fail(now, method, Refusal::UserConnectionLimit { user, limit }),
            Opened::NodeFull => self.fail(now, method, Refusal::NodeConnectionLimit),
        }
    }

    /// Sends the answer to a channel's synchronous method.
    pub fn handle_answer(&mut self, now: Now, channel: ChannelKey, method: &Method) {
        self.with_key(channel, |channel, cx| channel.answer(cx, method));
        self.advance(now, channel);
    }

    /// Completes a `nowait` method, which frees its slot. Sends nothing.
    pub fn handle_done(&mut self, channel: ChannelKey) {
        self.with_key(channel, |channel, _| channel.done());
    }

    /// Answers `basic.get` with a message and the remaining count, or with get-empty.
    pub fn handle_got(&mut self, now: Now, channel: ChannelKey, got: Option<(Delivery, u32)>) {
        self.with_key(channel, |channel, cx| channel.answer_get(cx, got));
        self.advance(now, channel);
    }

    /// Fails a channel's request. A soft error closes the channel, a hard error the connection.
    pub fn handle_refusal(&mut self, now: Now, channel: ChannelKey, method: MethodId, refusal: Refusal) {
        if self.with_key(channel, |channel, _| channel.is_open()) == Some(true) {
            self.fail_on_channel(now, channel.number, Failure { refusal, method });
        }
    }

    /// Returns an unroutable `mandatory` message. Call before `handle_published`.
    pub fn handle_returned(&mut self, channel: ChannelKey, method: &BasicPublish, content: &Content) {
        self.with_key(channel, |channel, cx| channel.returned(cx, method, content));
    }

    /// Reports the outcome of a publish. Call for failed publishes too, after `handle_refusal`.
    pub fn handle_published(&mut self, now: Now, request_id: PublishRequestId, outcome: Outcome) {
        self.inflight_bytes = self.inflight_bytes.saturating_sub(request_id.bytes);
        if self.with_key(request_id.channel, |channel, _| channel.published(request_id, outcome)) == Some(true) {
            self.confirms_due.insert(request_id.channel.number);
        }
        if self.held_bytes > 0 {
            self.advance(now, request_id.channel);
        }
    }

    /// Whether a channel can take more deliveries.
    pub fn has_capacity(&self, channel: ChannelKey) -> bool {
        self.output.bytes() < self.settings.output_bytes_max / 2
            && self.channel(channel).is_some_and(|channel| channel.unacked_count() < self.settings.unacked_max)
    }

    /// Sends a message to a consumer. Returns false if the consumer is gone; the caller then requeues the message.
    pub fn handle_delivery(&mut self, channel: ChannelKey, consumer: u64, delivery: Delivery) -> bool {
        self.with_key(channel, |channel, cx| channel.deliver(cx, consumer, delivery)) == Some(true)
    }

    /// Completes the client's `basic.cancel`. No delivery follows.
    pub fn handle_cancelled(&mut self, now: Now, channel: ChannelKey, consumer: u64) {
        self.with_key(channel, |channel, cx| channel.cancelled(cx, consumer));
        self.advance(now, channel);
    }

    /// The channel on which this delivery is unacknowledged.
    pub fn channel_with(&self, lease: Lease) -> Option<ChannelKey> {
        self.channels.values().find(|channel| channel.has_unacked(lease)).map(Channel::key)
    }

    /// The leases of all deliveries that are unacknowledged, or settled in an open transaction.
    pub fn leases_mut(&mut self) -> impl Iterator<Item = &mut Lease> {
        self.channels.values_mut().flat_map(Channel::leases_mut)
    }

    /// The limit that a channel's consumers share.
    pub fn shared_prefetch(&self, channel: ChannelKey) -> Option<Shared> {
        self.channels.get(&channel.number)?.shared_prefetch()
    }

    /// Whether any channel awaits the commit of a transaction that is not empty.
    pub fn is_committing(&self) -> bool {
        self.channels.values().any(Channel::is_committing)
    }

    /// Whether the client understands a `basic.cancel` from the server.
    pub fn has_cancel_notify(&self) -> bool {
        self.capabilities.consumer_cancel_notify
    }

    /// Whether a channel awaits an answer.
    pub fn is_waiting(&self, channel: ChannelKey) -> bool {
        self.channel(channel).is_some_and(Channel::is_waiting)
    }

    /// Cancels a consumer from the server side, for example after its queue is deleted.
    pub fn handle_consumer_cancelled(&mut self, channel: ChannelKey, consumer: u64) {
        self.with_key(channel, |channel, cx| channel.consumer_cancelled(cx, consumer));
    }

    /// Completes `ChannelGone`.
    pub fn handle_channel_released(&mut self, channel: ChannelKey) {
        if self.with_key(channel, |channel, cx| channel.released(cx)) == Some(true) {
            self.remove_channel(channel.number);
        }
    }

    /// Completes `ConnectionGone`.
    pub fn handle_released(&mut self, now: Now) {
        let State::Releasing(close) = &mut self.state else { return };
        let close = close.take();
        self.channels.clear();
        self.charge.resize(0);
        (self.held_bytes, self.gathered_bytes, self.transaction_bytes) = (0, 0, 0);
        match close {
            None => self.say(ConnectionCloseOk {}),
            Some(close) => self.say(close),
        }
        self.wait_for_end(now);
    }

    /// Raises or clears a resource alarm. The alarm pauses reading from a publisher and notifies it, if supported.
    pub fn handle_blocked(&mut self, now: Now, reason: Option<&str>) {
        self.blocked = reason.map(ShortString::clipped);
        if self.blocked.is_none() && std::mem::take(&mut self.is_blocked) {
            if let Some(heartbeat) = &mut self.heartbeat {
                heartbeat.received(now);
            }
            if self.capabilities.connection_blocked {
                self.say(ConnectionUnblocked {});
            }
        }
    }

    /// Closes the connection on an operator's request, on deletion of its vhost, or at shutdown.
    pub fn handle_forced_close(&mut self, now: Now, reason: &str) {
        match self.state {
            State::Running => self.fail(now, MethodId::NONE, Refusal::Forced { reason: reason.to_string() }),
            State::Releasing(_) | State::Closed { .. } | State::Silent { .. } | State::Ended => {}
            _ => self.end(reason),
        }
    }

    // Input from the client.

    fn begin(&mut self, header: &[u8]) {
        // Some clients send the 0-9 header, which is compatible.
        if header != frame::PROTOCOL_HEADER && header != b"AMQP\x01\x01\x00\x09" {
            self.output.raw(&frame::PROTOCOL_HEADER);
            return self.end("another protocol");
        }
        self.state = State::Starting;
        let server_properties = self.settings.server_properties();
        let mechanisms = match self.vouched {
            Some(_) => login::MECHANISMS_WHEN_VOUCHED,
            None => login::MECHANISMS,
        };
        self.say(ConnectionStart {
            version_major: 0,
            version_minor: 9,
            server_properties,
            mechanisms: Bytes::from_static(mechanisms.as_bytes()),
            locales: Bytes::from_static(b"en_US"),
        });
    }

    fn frame_error(&mut self, now: Now, error: FrameError) {
        self.is_framing_lost = true;
        let refusal = match error {
            FrameError::TooLarge { kind, payload_bytes, payload_bytes_max, .. } => {
                Refusal::FrameTooLarge { kind, payload_bytes, payload_bytes_max }
            }
            FrameError::End { frame, end } => {
                Refusal::FrameEnd { kind: frame.kind, payload: Snippet::of(&frame.payload), end }
            }
        };
        self.fail(now, MethodId::NONE, refusal);
    }

    fn frame(&mut self, now: Now, incoming: Frame) {
        let is_running = matches!(self.state, State::Running);
        if is_running && incoming.channel != 0 && matches!(incoming.kind, frame::HEADER | frame::BODY) {
            return self.content_frame(now, incoming.channel, incoming);
        }
        if matches!(self.state, State::Releasing(_) | State::Closed { .. }) {
            return self.late_frame(incoming);
        }
        let kind = incoming.kind;
        let payload = incoming.payload.clone();
        let unexpected = || Refusal::UnexpectedFrame { kind, payload: Snippet::of(&payload) };
        let unknown = || Refusal::UnknownFrame { kind, payload: Snippet::of(&payload) };
        match (kind, incoming.channel) {
            (frame::METHOD, 0) => match Method::read(incoming.payload) {
                Ok(method) => {
                    let id = method.id();
                    if let Err(refusal) = self.method(now, method) {
                        self.fail(now, id, refusal);
                    }
                }
                Err(error) => self.method_error(now, error, unknown()),
            },
            (frame::METHOD, _) if !is_running => self.fail(now, MethodId::NONE, unexpected()),
            (frame::METHOD, number) => match Method::read(incoming.payload) {
                Ok(method) => self.channel_method(now, number, method),
                Err(_) if self.is_channel_closing(number) => {}
                Err(error) => self.method_error(now, error, unknown()),
            },
            (frame::HEADER | frame::BODY, _) => self.fail(now, MethodId::NONE, unexpected()),
            (frame::HEARTBEAT, 0) if payload.is_empty() => {}
            (frame::HEARTBEAT, _) if payload.is_empty() => self.fail(now, MethodId::NONE, unexpected()),
            _ => self.fail(now, MethodId::NONE, unknown()),
        }
    }

    fn method_error(&mut self, now: Now, error: MethodError, unknown: Refusal) {
        match error {
            MethodError::Short => self.fail(now, MethodId::NONE, unknown),
            MethodError::Unknown(id) => self.fail(now, id, Refusal::UnknownMethod(id)),
            MethodError::Fields(id, malformed) => self.fail(now, id, Refusal::Syntax(malformed)),
        }
    }

    /// Handles a frame while closing. Only `connection.close` and close-ok have an effect.
    fn late_frame(&mut self, incoming: Frame) {
        if (incoming.kind, incoming.channel) != (frame::METHOD, 0) {
            return;
        }
        match (Method::read(incoming.payload), &mut self.state) {
            (Ok(Method::ConnectionClose(_)), State::Releasing(close)) => *close = None,
            (Ok(Method::ConnectionClose(_)), _) => self.say(ConnectionCloseOk {}),
            (Ok(Method::ConnectionCloseOk(_)), State::Closed { .. }) => self.end("closed"),
            _ => {}
        }
    }

    fn method(&mut self, now: Now, method: Method) -> Result<(), Refusal> {
        match (method, &self.state) {
            (Method::ConnectionStartOk(start_ok), State::Starting) => self.start_ok(start_ok),
            (Method::ConnectionTuneOk(tune_ok), State::Tuning) => self.tune_ok(now, &tune_ok),
            (Method::ConnectionOpen(open), State::Opening) => {
                self.virtual_host = open.virtual_host.detached();
                self.ask(Request::Open { virtual_host: open.virtual_host });
                Ok(())
            }
            (Method::ConnectionUpdateSecret(update), State::Running) if self.has_token => {
                let password = Some(contract::login::Secret(Bytes::copy_from_slice(&update.new_secret)));
                self.ask(Request::Login(Credentials { user: self.user.clone(), password }));
                Ok(())
            }
            // A password never expires, so any new secret is accepted, as for RabbitMQ's internal users.
            (Method::ConnectionUpdateSecret(_), State::Running) => {
                self.say(ConnectionUpdateSecretOk {});
                Ok(())
            }
            (Method::ConnectionClose(_), State::Running) => {
                self.release(None);
                Ok(())
            }
            // RabbitMQ treats a close during the handshake as an error. Answering is kinder to the client.
            (Method::ConnectionClose(_), _) => {
                self.say(ConnectionCloseOk {});
                self.wait_for_end(now);
                Ok(())
            }
            (_, state) => Err(Refusal::ConnectionState { state: state.name() }),
        }
    }

    fn start_ok(&mut self, start_ok: ConnectionStartOk) -> Result<(), Refusal> {
        if let Some(Value::Table(capabilities)) = start_ok.client_properties.get("capabilities") {
            let has = |name| capabilities.get(name) == Some(Value::Bool(true));
            self.capabilities = ClientCapabilities {
                authentication_failure_close: has("authentication_failure_close"),
                connection_blocked: has("connection.blocked"),
                consumer_cancel_notify: has("consumer_cancel_notify"),
            };
        }
        self.client_properties = start_ok.client_properties.detached();
        let properties = crate::json::fields(&self.client_properties);
        self.name = properties.get("connection_name").and_then(|name| name.as_str()).unwrap_or_default().to_owned();
        let credentials = login::credentials(&start_ok.mechanism, &start_ok.response, self.vouched.as_ref())?;
        self.mechanism = start_ok.mechanism.detached();
        self.user = credentials.user.detached();
        self.state = State::Securing;
        self.ask(Request::Login(credentials));
        Ok(())
    }

    /// Adopts the client's values if they are within the server's offer.
    fn tune_ok(&mut self, now: Now, tune_ok: &ConnectionTuneOk) -> Result<(), Refusal> {
        let offered = &self.settings;
        negotiated("frame_max", tune_ok.frame_max, FRAME_BYTES_MIN, offered.frame_max)?;
        negotiated("channel_max", u32::from(tune_ok.channel_max), 1, u32::from(offered.channel_max))?;
        (self.frame_max, self.channel_max) = (tune_ok.frame_max, tune_ok.channel_max);
        self.heartbeat_s = tune_ok.heartbeat;
        self.heartbeat = Heartbeat::new(tune_ok.heartbeat, now);
        self.state = State::Opening;
        Ok(())
    }

    fn ask(&mut self, request: Request) {
        self.asked = true;
        self.requests.push_back(request);
    }

    /// Whether the channel is closing and ignores everything but close and close-ok.
    fn is_channel_closing(&self, number: u16) -> bool {
        self.channels.get(&number).is_some_and(|channel| !channel.is_open())
    }

    fn channel_method(&mut self, now: Now, number: u16, method: Method) {
        let id = method.id();
        let Some(channel) = self.channels.get_mut(&number) else {
            return match method {
                Method::ChannelOpen(_) => self.open_channel(now, number),
                _ => self.fail(now, id, Refusal::ChannelNotOpen),
            };
        };
        if !channel.is_open() {
            match method {
                Method::ChannelClose(_) => {
                    self.with_channel(number, |channel, cx| channel.crossing_close(cx));
                }
                Method::ChannelCloseOk(_) if channel.is_closing() => {
                    self.remove_channel(number);
                }
                _ => {}
            }
            return;
        }
        if !channel.assembly.is_idle() {
            let refusal = channel.assembly.unexpected_method_error();
            return self.fail(now, BasicPublish::ID, refusal);
        }
        match method {
            Method::BasicPublish(publish) => channel.assembly.begin(publish),
            method => self.work(now, number, Work::Method(method)),
        }
    }

    fn open_channel(&mut self, now: Now, number: u16) {
        let count = self.channels.len() as u32;
        let channel_max = self.channel_max;
        if channel_max != 0 && count >= u32::from(channel_max) {
            return self.fail(now, MethodId::NONE, Refusal::TooManyChannels { count, channel_max });
        }
        let method = crate::wire::methods::ChannelOpen::ID;
        if self.channel_quota.is_some_and(|quota| count >= quota) {
            let refusal = Refusal::ChannelLimit { user: self.user.clone() };
            let user = self.user.to_string();
            let requester = Requester { user: Some(&user), protocol: Some("amqp"), ..Requester::default() };
            requester.refused("channel", Measure::Channels.name(), &refusal);
            return self.fail(now, method, refusal);
        }
        if self.charge.try_grow(CHANNEL_BYTES).is_err() {
            return self.fail(now, method, Refusal::NoSessionMemory);
        }
        self.channel_lives += 1;
        let key = ChannelKey { number, life: self.channel_lives };
        self.channels.insert(number, Channel::new(key));
        self.output.method(number, &ChannelOpenOk {}.into());
    }

    fn remove_channel(&mut self, number: u16) {
        if let Some(channel) = self.channels.remove(&number) {
            self.charge.shrink(CHANNEL_BYTES + channel.paid_consumer_bytes);
        }
    }

    fn content_frame(&mut self, now: Now, number: u16, incoming: Frame) {
        if self.blocked.is_some() && !self.is_blocked {
            self.is_blocked = true;
            if self.capabilities.connection_blocked {
                let reason = self.blocked.clone().unwrap_or_default();
                self.say(ConnectionBlocked { reason });
            }
        }
        let Some(channel) = self.channels.get_mut(&number) else {
            return self.fail(now, MethodId::NONE, Refusal::NoMethod);
        };
        if !channel.is_open() {
            return;
        }
        let gathered_before = channel.assembly.gathered_bytes();
        let assembled = channel.assembly.frame(incoming, self.settings.message_bytes_max);
        self.gathered_bytes = self.gathered_bytes + channel.assembly.gathered_bytes() - gathered_before;
        match assembled {
            Ok(Assembled::Part) => {}
            Ok(Assembled::Whole(publish, content)) => self.work(now, number, Work::Publish(publish, content)),
            Ok(Assembled::TooLarge(refusal)) => {
                self.fail_on_channel(now, number, Failure { refusal, method: BasicPublish::ID });
            }
            Err(refusal @ Refusal::NoMethod) => self.fail(now, MethodId::NONE, refusal),
            // Blame the method that the content belongs to.
            Err(refusal) => self.fail(now, BasicPublish::ID, refusal),
        }
    }

    fn work(&mut self, now: Now, number: u16, work: Work) {
        let done = self.with_channel(number, |channel, cx| channel.take(cx, work));
        if let Some(Err(failure)) = done {
            self.fail_on_channel(now, number, failure);
        }
        self.check_confirm_window(number);
    }

    fn advance(&mut self, now: Now, channel: ChannelKey) {
        if let Some(Err(failure)) = self.with_key(channel, |channel, cx| channel.advance(cx)) {
            self.fail_on_channel(now, channel.number, failure);
        }
        self.check_confirm_window(channel.number);
    }

    fn check_confirm_window(&mut self, number: u16) {
        let window = self.channels.get(&number).map_or(0, Channel::confirm_window);
        if window >= self.settings.confirm_window_max {
            self.full_windows.insert(number);
        } else {
            self.full_windows.remove(&number);
        }
    }

    /// `None` once the channel is removed, even if a newer channel has its number.
    fn channel(&self, key: ChannelKey) -> Option<&Channel> {
        self.channels.get(&key.number).filter(|channel| channel.key() == key)
    }

    fn with_key<T>(&mut self, key: ChannelKey, perform: impl FnOnce(&mut Channel, &mut Cx<'_>) -> T) -> Option<T> {
        let is_it = self.channel(key).is_some();
        if is_it && !matches!(self.state, State::Releasing(_)) { self.with_channel(key.number, perform) } else { None }
    }

    fn with_channel<T>(&mut self, number: u16, perform: impl FnOnce(&mut Channel, &mut Cx<'_>) -> T) -> Option<T> {
        let channel = self.channels.get_mut(&number)?;
        let held_before = channel.held_bytes();
        let silent_before = channel.nowait_count();
        let gathered_before = channel.assembly.gathered_bytes();
        let mut cx = Cx {
            settings: &self.settings,
            user: (!self.may_impersonate).then_some(&self.user),
            frame_max: self.frame_max,
            cancel_notify: self.capabilities.consumer_cancel_notify,
            output: &mut self.output,
            requests: &mut self.requests,
            random: &mut self.random,
            charge: &mut self.charge,
            inflight_bytes: &mut self.inflight_bytes,
            transaction_bytes: &mut self.transaction_bytes,
        };
        let done = perform(channel, &mut cx);
        self.held_bytes = self.held_bytes + channel.held_bytes() - held_before;
        self.gathered_bytes = self.gathered_bytes + channel.assembly.gathered_bytes() - gathered_before;
        self.nowait_count = self.nowait_count + channel.nowait_count() - silent_before;
        Some(done)
    }

    // Closing.

    fn fail_on_channel(&mut self, now: Now, number: u16, failure: Failure) {
        let Failure { refusal, method } = failure;
        if refusal.code().is_hard() {
            return self.fail(now, method, refusal);
        }
        if let Some(setting) = refusal.deciding_setting() {
            let object = format_args!("channel {number}, {}", method.name());
            self.charge.memory().refused(object, setting, format_args!("closed: {refusal}"));
        }
        let close = ChannelClose {
            reply_code: refusal.code().number(),
            reply_text: refusal.reply_text(),
            class_id: method.class_id,
            method_id: method.method_id,
        };
        self.with_channel(number, |channel, cx| channel.release(cx, Some(close)));
        self.check_confirm_window(number);
    }

    /// Closes the connection with an error.
    fn fail(&mut self, now: Now, method: MethodId, refusal: Refusal) {
        let close = ConnectionClose {
            reply_code: refusal.code().number(),
            reply_text: refusal.reply_text(),
            class_id: method.class_id,
            method_id: method.method_id,
        };
        match self.state {
            State::Running => self.release(Some(close)),
            State::Starting | State::Securing if !self.capabilities.authentication_failure_close => {
                self.state = State::Silent { until_us: now.mono_us_after_ms(SILENT_MS) };
            }
            State::Starting | State::Securing | State::Tuning | State::Opening => {
                self.say(close);
                self.wait_for_end(now);
            }
            State::Header | State::Releasing(_) | State::Closed { .. } | State::Silent { .. } | State::Ended => {}
        }
    }

    /// Releases every channel before the final close or close-ok is sent.
    fn release(&mut self, close: Option<ConnectionClose>) {
        let numbers: Vec<u16> = self.channels.keys().copied().collect();
        for number in numbers {
            self.with_channel(number, |channel, cx| {
                if channel.is_open() {
                    channel.release(cx, None);
                }
            });
        }
        self.confirms_due.clear();
        self.full_windows.clear();
        self.is_blocked = false;
        self.state = State::Releasing(close);
        self.requests.push_back(Request::ConnectionGone);
    }

    /// True between the handshake and the start of a close.
    pub fn is_running(&self) -> bool {
        matches!(self.state, State::Running)
    }

    /// True while a closing connection releases its resources.
    pub fn is_releasing(&self) -> bool {
        matches!(self.state, State::Releasing(_))
    }

    /// True while the client waits for the answer to its own `connection.close`.
    pub fn owes_close_ok(&self) -> bool {
        matches!(self.state, State::Releasing(None))
    }

    /// True while the client waits for the answer to its own `channel.close`.
    pub fn owes_channel_close_ok(&self, channel: ChannelKey) -> bool {
        self.is_running() && self.channel(channel).is_some_and(Channel::owes_close_ok)
    }

    /// Waits for the client to disconnect after the final close or close-ok.
    fn wait_for_end(&mut self, now: Now) {
        let wait_s = if self.heartbeat_s == 0 { CLOSING_S } else { self.heartbeat_s.min(CLOSING_S) };
        let until_us = now.mono_us_after_ms(u64::from(wait_s) * 1000);
        self.heartbeat = None;
        self.asked = false;
        self.state = match self.is_framing_lost {
            // Without framing, close-ok cannot be recognised. Linger so that our close reaches the client.
            true => State::Silent { until_us: now.mono_us_after_ms(SILENT_MS) },
            false => State::Closed { until_us },
        };
    }

    fn end(&mut self, reason: &str) {
        self.state = State::Ended;
        self.heartbeat = None;
        self.close.get_or_insert(Close { reason: reason.to_string() });
    }

    fn say(&mut self, method: impl Into<Method>) {
        self.output.method(0, &method.into());
    }
}

fn negotiated(field: &'static str, value: u32, floor: u32, offered: u32) -> Result<(), Refusal> {
    if value != 0 && value < floor {
        return Err(Refusal::Negotiation { field, value, bound: floor, is_floor: true });
    }
    if offered != 0 && (value == 0 || value > offered) {
        return Err(Refusal::Negotiation { field, value, bound: offered, is_floor: false });
    }
    Ok(())
}
