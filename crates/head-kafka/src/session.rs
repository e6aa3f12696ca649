// SPDX-License-Identifier: Apache-2.0
//! The state machine of one connection: bytes in, commands out; replies and wakes in, bytes out.
//!
//! Owns: framing, request order, the connection's limits and timeouts.
//! Must not know: sockets, clocks, threads, or the meaning of a request (see `verbs/`).
//!
//! Order: responses leave in request order. A request starts once all earlier requests are answered, except that
//! consecutive Produce requests run concurrently. Batches reach the shard in sending order, and any later request sees
//! them, as in Apache Kafka. A Produce whose validation is offloaded blocks the requests behind it.
//!
//! Bounds: reading pauses at any of three limits. `inflight_requests_max` counts unanswered requests.
//! `inflight_bytes_max` counts their encoded and decoded size, plus unsent output. `output_bytes_max` counts output
//! alone, so a few small requests cannot pile up large responses or hog the thread. One request (up to
//! `request_bytes_max`) or one response may exceed its byte limit.

use crate::Settings;
use crate::brokers::{Brokers, LedShards};
use crate::fetch_session::FetchState;
use crate::login::{Login, Phase};
use crate::output::Output;
use crate::share_session::ShareSession;
use crate::verbs::produce::ROUND_BATCHES_MAX;
use crate::verbs::{self, Cx, Outcome, Request, Running, Started, fetch, task};
use crate::wire::frame::{self, Frame};
use crate::wire::{ApiKey, Encoded, Format, Text};
use bytes::{Bytes, BytesMut};
use contract::login::{self, DriverReply, DriverRequest};
use contract::memory::{Charge, ClientMemory, REQUEST_WORK_BYTES};
use contract::view::{self, ClientStats, ClientView};
use contract::{Close, Event, Limits, Served, Session as _, Stream, Submission};
use kernel::api::transaction::ProducerIdAndEpoch;
use kernel::{Catalog, Command, Ctx, Reply};
use model::random::Random;
use model::{Now, PartitionId, RequestId, ShardId};
use std::collections::VecDeque;
use std::sync::Arc;

/// A session keeps this much of its client id; the protocol allows 32 KiB.
const CLIENT_ID_CHARS_MAX: usize = 255;
/// A refused client stays connected this long. kafka-python discards a response that arrives together with the close.
const LINGER_MS: u64 = 100;
/// A client that still owes credentials may have this much in flight. More closes the connection.
const UNAUTHENTICATED_BYTES_MAX: usize = 64 * 1024;
/// The state and the part of the response that one item of a request causes.
const ITEM_BYTES: usize = 128;
/// The command, the reply and the part of the response for one partition of a Produce request. The shard's admission
/// counts only the records, which can be a tenth of that.
const PUBLISH_BYTES: usize = 768;
/// The first items of a Produce request are free, so an ordinary producer never touches the shared budget.
const FREE_PUBLISH_COUNT: usize = 256;
/// A larger queue of commands is freed once it is empty. Nobody pays for that queue after its request has ended.
const KEPT_COMMANDS_MAX: usize = 1024;
/// A request below this size is free, so heartbeats and small commits pass even when the memory is full.
const FREE_BYTES_MAX: usize = 2048;

/// The Kafka protocol state of one connection.
pub struct Session {
    settings: Arc<Settings>,
    ctx: Arc<Ctx>,
    pub(crate) login: Login,
    /// The client id of the first request, for operators.
    client_id: String,
    software: String,
    client_stats: ClientStats,
    has_served: bool,
    client_host: Arc<str>,
    random: Random,
    fetches: FetchState,
    /// `None` also while a request works with the share session.
    share: Option<Box<ShareSession>>,
    led: LedShards,
    /// Unanswered requests, in arrival order.
    queue: VecDeque<Queued>,
    /// The wrapping sequence number of `queue[0]`.
    front: u32,
    /// Length of the started prefix of `queue`.
    started: usize,
    queue_bytes: usize,
    /// The working set of wide Produce requests. It counts as request memory, where a producer waits and is not closed.
    publish_bytes: usize,
    /// Pays for the requests in `queue`.
    charge: Charge,
    throttled_until_us: u64,
    round_trip_us: Option<u64>,
    unopened: Option<ProducerIdAndEpoch>,
    commands: VecDeque<(ShardId, RequestId, Command, verbs::Sender)>,
    output: Output,
    served: VecDeque<Served>,
    arriving: Option<PartialRequest>,
    /// Time of the last request or response.
    active_us: u64,
    closing: Option<Close>,
    /// The driver learns of `closing` only at this time. No request starts meanwhile.
    linger_until_us: Option<u64>,
}

struct Queued {
    key: ApiKey,
    format: Format,
    correlation_id: i32,
    /// Size of the frame plus its decoded arrays.
    bytes: usize,
    /// The request's part of the session's charge.
    charged_bytes: usize,
    /// The request's part of the session's `publish_bytes`.
    publish_bytes: usize,
    arrived_us: u64,
    state: State,
}

enum State {
    /// The request and its client id. Both pin the input buffer until the request starts.
    Waiting(Request, Text),
    Running(Running),
    /// The response waits for earlier responses.
    Answered(Option<Encoded>),
    /// The request has closed the connection and gets no response. It stays in the queue and holds back all later
    /// responses, because a client takes the next response as the one to its oldest request.
    Abandoned,
    /// A placeholder while the state is moved out.
    Moving,
}

/// A partly received request and its deadline.
#[derive(Clone, Copy, Debug)]
struct PartialRequest {
    arrival_deadline_us: u64,
    bytes: usize,
}

impl Queued {
    /// True if the client chooses how long the request waits.
    fn may_wait_long(&self) -> bool {
        matches!(self.key, ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::JoinGroup | ApiKey::SyncGroup)
    }
}

impl Stream for Session {
    fn is_blocked_by_long_poll(&self) -> bool {
        self.at_bound() && self.queue.front().is_some_and(Queued::may_wait_long)
    }

    // Clients ask for every answer, so `Settings::unsent_bytes_max` throttles their requests instead.
    const OUTPUT_AHEAD_BYTES_MAX: usize = usize::MAX;

    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut) {
        while self.wants_input() && !self.charge.memory().is_spent() {
            let frame = match self.next_frame(input) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => return self.close(error.to_string()),
            };
            self.arriving = None;
            self.active_us = now.mono_us;
            self.enqueue(now, catalog, frame);
            self.advance(now, catalog);
        }
        self.track_arrival(now, input.len());
    }

    fn poll_output(&mut self, _now: Now) -> Option<Bytes> {
        self.output.pop()
    }
}

impl contract::Session for Session {
    fn ctx(&self) -> &Arc<Ctx> {
        &self.ctx
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        match event {
            Event::Reply(request_id, reply) => self.handle_reply(now, catalog, request_id, reply),
            Event::Wake(watch) => self.handle_wake(now, catalog, watch),
            Event::MemoryPressure => self.step_fetch(now, catalog, fetch::Running::answer_early),
            Event::Disconnect(reason) => self.close(reason.to_string()),
            Event::ShardLost(_) => {
                self.fetches.wake_all();
                self.step_fetch(now, catalog, fetch::Running::wake_all);
            }
            // Kafka clients consume from no queue.
            Event::Records(_) | Event::Notice(_) => {}
            Event::Certificate(_) => self.login.is_unauthenticated = false,
            Event::DriverReply(verdict) => self.handle_driver_reply(now, catalog, verdict),
            Event::Access(Ok(ctx)) => self.ctx = ctx,
            // KIP-368: an idle client logs in again only before its next request. Any other request ends the session.
            Event::Access(Err(login::Revocation::Expired)) => {}
            Event::Access(Err(_)) => {
                // A waiting fetch must not read on while the connection closes.
                self.ctx = Arc::new(Ctx { namespace: self.ctx.namespace, ..login::nobody(self.ctx.connection) });
                self.close("the user was deleted or lost access to the vhost".to_owned());
            }
        }
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        if self.closing.is_some() {
            self.linger_until_us.take_if(|until_us| *until_us <= now.mono_us);
            return;
        }
        self.step_fetch(now, catalog, fetch::Running::handle_timeout);
        if self.running_task().is_some() {
            self.step(now, catalog, self.started - 1, |running, cx| match running {
                Running::Task(task) => task.advance(cx),
                _ => None,
            });
            self.advance(now, catalog);
        }
        if let Some(arriving) = self.arriving
            && now.mono_us >= arriving.arrival_deadline_us
        {
            if !self.at_bound() {
                return self.close("request arrives too slowly".to_owned());
            }
            // Reading is paused, so the delay is not the peer's fault.
            let arrival_deadline_us = arrival_deadline_us(&self.settings, now, None, arriving.bytes);
            self.arriving = Some(PartialRequest { arrival_deadline_us, ..arriving });
        }
        if self.is_quiet() && now.mono_us >= self.idle_deadline_us() {
            self.close("idle timeout".to_owned());
        }
    }

    fn poll_driver_request(&mut self) -> Option<DriverRequest> {
        self.login.driver_request.take()
    }

    fn handle_throttle(&mut self, until_us: u64) {
        self.throttled_until_us = until_us;
        if let Some(arriving) = &mut self.arriving {
            let grace_us = u64::from(self.settings.request_grace_ms) * 1000;
            arriving.arrival_deadline_us = arriving.arrival_deadline_us.max(until_us + grace_us);
        }
    }

    fn handle_limits(&mut self, limits: Limits) {
        self.fetches.answer_bytes_max = limits.answer_bytes_max;
    }

    fn client_id(&self) -> &str {
        &self.client_id
    }

    fn poll_command(&mut self) -> Option<Submission> {
        let (shard, request_id, command, sender) = self.commands.pop_front()?;
        if self.commands.capacity() > KEPT_COMMANDS_MAX && self.commands.is_empty() {
            self.commands = VecDeque::new();
        }
        match &command {
            Command::Publish(publish) => self.client_stats.count(publish.batch.header()),
            Command::PublishIf { publish, .. } => self.client_stats.count(publish.batch.header()),
            _ => {}
        }
        let ctx = match sender {
            verbs::Sender::Client => self.ctx.clone(),
            // Unchecked: only verbs that have asked for a right on the cluster, or on each topic, send as the broker.
            verbs::Sender::Broker => Arc::new(self.ctx.as_system()),
        };
        Some(Submission { shard, ctx, request_id, command })
    }

    fn poll_served(&mut self) -> Option<Served> {
        self.served.pop_front()
    }

    fn poll_timeout(&self) -> Option<u64> {
        if self.closing.is_some() {
            return self.linger_until_us;
        }
        let fetch = self.running_fetch().and_then(|at| match &self.queue[at].state {
            State::Running(Running::Fetch(fetch)) => fetch.deadline_us(),
            _ => None,
        });
        let arrival = self.arriving.map(|arriving| arriving.arrival_deadline_us);
        let idle = self.is_quiet().then(|| self.idle_deadline_us());
        [fetch, self.running_task().and_then(task::Running::deadline_us), arrival, idle].into_iter().flatten().min()
    }

    fn poll_close(&self) -> Option<Close> {
        self.closing.clone().filter(|_| self.linger_until_us.is_none())
    }

    fn wants_input(&self) -> bool {
        self.closing.is_none() && !self.at_bound() && self.login.phase != Phase::Implicit
    }

    fn is_established(&self) -> bool {
        self.has_served && !self.login.is_unauthenticated
    }

    fn view(&self) -> ClientView {
        let name = self.client_id.clone();
        let software = self.software.clone();
        ClientView { name, software, client_stats: self.client_stats, ..ClientView::default() }
    }

    fn message_bytes(&self, _input: &[u8]) -> usize {
        0
    }

    fn held_bytes(&self) -> usize {
        match self.running_fetch().map(|at| &self.queue[at].state) {
            Some(State::Running(Running::Fetch(fetch))) => fetch.bytes(),
            _ => self.running_task().map_or(0, task::Running::bytes),
        }
    }

    fn arriving_bytes(&self) -> usize {
        self.publish_bytes
    }

    fn waits_for_others(&self) -> bool {
        // The responses to JoinGroup and SyncGroup depend on other group members, and so have no fixed deadline.
        // InitProducerId may wait for a shard's next owner. Its session must end with the connection, or the request
        // would still reach that owner, and fence a producer that has restarted in the meantime.
        let waits = |key| matches!(key, ApiKey::JoinGroup | ApiKey::SyncGroup | ApiKey::InitProducerId);
        let mut started = self.queue.iter().take(self.started);
        started.any(|queued| waits(queued.key) && matches!(queued.state, State::Running(_)))
    }
}

impl Session {
    /// `client_host` appears in group descriptions, in Kafka's format: `/127.0.0.1`. `seed` determines topic ids,
    /// member ids and fetch session ids, so the driver controls randomness. The client must log in if `ctx` is
    /// [`login::nobody`].
    pub fn new(
        settings: Arc<Settings>,
        ctx: Ctx,
        client_host: Arc<str>,
        memory: &ClientMemory,
        seed: u64,
        now: Now,
    ) -> Session {
        Session {
            fetches: FetchState::new(memory),
            share: None,
            led: LedShards::default(),
            charge: memory.charge(),
            throttled_until_us: 0,
            settings,
            login: Login::new(!login::is_nobody(&ctx)),
            ctx: Arc::new(ctx),
            client_id: String::new(),
            software: String::new(),
            client_stats: ClientStats::default(),
            has_served: false,
            client_host,
            random: Random::new(seed),
            queue: VecDeque::new(),
            front: 0,
            started: 0,
            queue_bytes: 0,
            publish_bytes: 0,
            commands: VecDeque::new(),
            output: Output::default(),
            served: VecDeque::new(),
            arriving: None,
            round_trip_us: None,
            unopened: None,
            active_us: now.mono_us,
            closing: None,
            linger_until_us: None,
        }
    }

    /// Handles a shard's reply to a command.
    pub(crate) fn handle_reply(&mut self, now: Now, catalog: &Catalog, request_id: RequestId, reply: Reply) {
        let sequence = (request_id.0 >> 32) as u32;
        let part = request_id.0 as u32;
        let at = sequence.wrapping_sub(self.front) as usize;
        if matches!(reply, Reply::Published(Err(_))) && contract::is_outage(catalog, &reply) {
            // Pipelined batches would reach the next owner ahead of this batch's retry. Sequence numbers do not prevent
            // that for a producer that the partition does not know yet. After a reconnect the client resends in order.
            self.ask_to_reconnect("a batch was in flight while its shard lost its owner");
        }
        self.step(now, catalog, at, |running, cx| running.reply(cx, part, reply));
        self.advance(now, catalog);
    }

    fn handle_driver_reply(&mut self, now: Now, catalog: &Catalog, verdict: DriverReply) {
        if let DriverReply::Granted(ctx) = &verdict {
            (self.ctx, self.login.is_unauthenticated) = (ctx.clone(), false);
        }
        if self.login.phase != Phase::Implicit {
            // A request that asks requests runs alone, at the front of the queue.
            self.step(now, catalog, 0, |running, cx| running.verdict(cx, verdict));
        } else if let Err(reason) = self.login.implicit_verdict(&verdict) {
            self.close(reason);
        }
        self.advance(now, catalog);
    }

    fn next_frame(&self, input: &mut BytesMut) -> Result<Option<Frame>, frame::FrameError> {
        let bytes_max = match self.login.is_unauthenticated {
            true => UNAUTHENTICATED_BYTES_MAX.saturating_sub(self.queue_bytes) as u32,
            false => self.settings.request_bytes_max,
        };
        if self.login.is_bare() { frame::next_bare(input, bytes_max) } else { frame::next(input, bytes_max) }
    }

    /// Handles a fired watch, which may complete a waiting fetch.
    pub(crate) fn handle_wake(&mut self, now: Now, catalog: &Catalog, watch: u64) {
        let partition = PartitionId(watch);
        self.fetches.wake(partition);
        self.step_fetch(now, catalog, |fetch, cx| fetch.wake(cx, partition));
    }

    /// Applies `step` to the running fetch, if there is one.
    fn step_fetch(
        &mut self,
        now: Now,
        catalog: &Catalog,
        step: impl FnOnce(&mut fetch::Running, &mut Cx<'_>) -> Option<Outcome>,
    ) {
        if let Some(at) = self.running_fetch() {
            self.step(now, catalog, at, |running, cx| match running {
                Running::Fetch(fetch) => step(fetch, cx),
                _ => None,
            });
            self.advance(now, catalog);
        }
    }

    fn at_bound(&self) -> bool {
        self.queue.len() >= self.settings.inflight_requests_max.max(1)
            || self.queue_bytes + self.output.bytes() >= self.settings.inflight_bytes_max.max(1)
            || self.output.bytes() >= self.settings.output_bytes_max.max(1)
    }

    /// Whether no request is queued or arriving.
    fn is_quiet(&self) -> bool {
        self.queue.is_empty() && self.arriving.is_none()
    }

    fn idle_deadline_us(&self) -> u64 {
        self.active_us.saturating_add(self.settings.idle_ms_max.saturating_mul(1000))
    }

    fn close(&mut self, reason: String) {
        self.closing.get_or_insert(Close::Fault(reason));
    }

    fn ask_to_reconnect(&mut self, reason: &str) {
        self.closing.get_or_insert_with(|| Close::Reconnect(reason.to_owned()));
    }

    /// Updates the deadline of the partly received request.
    fn track_arrival(&mut self, now: Now, bytes: usize) {
        let before = self.arriving;
        let fresh = bytes.saturating_sub(before.map_or(0, |before| before.bytes));
        self.arriving = (bytes > 0).then(|| PartialRequest {
            arrival_deadline_us: arrival_deadline_us(&self.settings, now, before, fresh),
            bytes,
        });
    }

    fn enqueue(&mut self, now: Now, catalog: &Catalog, frame: Frame) {
        let Frame { key, version, correlation_id, client_id, body, bytes } = frame;
        let format = Format { version, flexible: key.is_flexible(version) };
        let (request, bytes) = match Request::read(key, format, body) {
            Ok((request, decoded_bytes)) => (request, bytes + decoded_bytes),
            Err(malformed) => return self.close(format!("{key:?} version {version}: {malformed}")),
        };
        if !self.has_served {
            self.client_id = client_id.as_str().chars().take(CLIENT_ID_CHARS_MAX).collect();
            self.fetches.zone.track_client_id(client_id.as_str());
        }
        match &request {
            Request::Produce(produce) => self.client_stats.acks = Some(produce.acks),
            Request::ApiVersions(Some(hello)) if version >= 3 => {
                let name = &hello.client_software_name;
                let version = &hello.client_software_version;
                self.software = view::software(name.as_str(), version.as_str());
                self.fetches.zone.track_software(name.as_str());
            }
            _ => {}
        }
        let charged_bytes = self.memory_bytes(catalog, &request, bytes);
        self.charge.memory().spend(REQUEST_WORK_BYTES + charged_bytes);
        if self.charge.try_grow(charged_bytes).is_err() {
            // The protocol has no error code that fits every request. Clients reconnect and retry.
            return self.close(format!("{key:?}: the memory for sessions is full (memory.session_bytes_max)"));
        }
        let publish_count = if key == ApiKey::Produce { request.named() } else { 0 };
        let publish_bytes = match publish_count {
            ..=ROUND_BATCHES_MAX => publish_count.saturating_sub(FREE_PUBLISH_COUNT) * PUBLISH_BYTES,
            // The batches of later rounds wait in the request, where no shard's admission counts them.
            _ => ROUND_BATCHES_MAX * PUBLISH_BYTES + publish_count * ITEM_BYTES + bytes,
        };
        self.publish_bytes += publish_bytes;
        self.queue_bytes += bytes;
        self.queue.push_back(Queued {
            key,
            format,
            correlation_id,
            bytes,
            charged_bytes,
            publish_bytes,
            arrived_us: now.mono_us,
            state: State::Waiting(request, client_id),
        });
    }

    /// The session memory that a request holds until its response is ready.
    fn memory_bytes(&self, catalog: &Catalog, request: &Request, bytes: usize) -> usize {
        let may_wait_long = || self.queue.iter().any(Queued::may_wait_long);
        let bytes = match request {
            Request::Produce(_) | Request::Fetch(_) if bytes <= FREE_BYTES_MAX || may_wait_long() => bytes,
            // The shard's admission bounds running publishes, and a running fetch pays through `fetch_session.rs`.
            Request::Produce(_) | Request::Fetch(_) => 0,
            _ => bytes + request.working_items(catalog, &self.ctx) * ITEM_BYTES,
        };
        if bytes <= FREE_BYTES_MAX { 0 } else { bytes }
    }

    /// The queue index of the running fetch, which is always the last started request.
    fn running_fetch(&self) -> Option<usize> {
        let at = self.started.checked_sub(1)?;
        matches!(self.queue.get(at)?.state, State::Running(Running::Fetch(_))).then_some(at)
    }

    /// The running task, which is always the last started request.
    fn running_task(&self) -> Option<&task::Running> {
        match &self.queue.get(self.started.checked_sub(1)?)?.state {
            State::Running(Running::Task(task)) => Some(task),
            _ => None,
        }
    }

    /// Moves finished responses to the output and starts waiting requests.
    fn advance(&mut self, now: Now, catalog: &Catalog) {
        loop {
            while let Some(Queued { state: State::Answered(frame), bytes, charged_bytes, publish_bytes, .. }) =
                self.queue.front_mut()
            {
                self.queue_bytes -= *bytes;
                self.publish_bytes -= *publish_bytes;
                self.charge.shrink(*charged_bytes);
                if let Some(frame) = frame.take() {
                    self.output.push(frame);
                }
                self.queue.pop_front();
                self.front = self.front.wrapping_add(1);
                self.started -= 1;
                self.active_us = now.mono_us;
            }
            let at = self.started;
            let may_start = |before: &Queued, next: &Queued| {
                let holds_back = matches!(&before.state, State::Running(running) if running.holds_back());
                before.key == ApiKey::Produce && next.key == ApiKey::Produce && !holds_back
            };
            let starts = match (at.checked_sub(1).and_then(|before| self.queue.get(before)), self.queue.get(at)) {
                (_, None) => false,
                (None, Some(_)) => true,
                (Some(before), Some(next)) => may_start(before, next),
            };
            if !starts || self.closing.is_some() {
                return;
            }
            match self.login.admits(self.queue[at].key, now) {
                Ok(true) => self.started += 1,
                Ok(false) => return,
                Err(reason) => return self.close(reason),
            }
            self.start(now, catalog, at);
        }
    }

    fn start(&mut self, now: Now, catalog: &Catalog, at: usize) {
        let State::Waiting(request, client_id) = std::mem::replace(&mut self.queue[at].state, State::Moving) else {
            return;
        };
        let key = self.queue[at].key;
        if !is_open_to_sql(key) && self.ctx.principal.requester().protocol == Some("sql") {
            return self.finish(now, at, Outcome::Close(format!("a token of SQL does not open {}", key.name())));
        }
        self.led.observe(Brokers::new(&self.settings, catalog));
        let (mut cx, state) = self.cx(now, catalog, at);
        match verbs::start(&mut cx, &client_id, request) {
            Started::Running(running) => *state = State::Running(running),
            Started::Done(outcome) => self.finish(now, at, outcome),
        }
    }

    /// Applies `step` to a running request.
    fn step(
        &mut self,
        now: Now,
        catalog: &Catalog,
        at: usize,
        step: impl FnOnce(&mut Running, &mut Cx<'_>) -> Option<Outcome>,
    ) {
        if at < self.queue.len()
            && let (mut cx, State::Running(running)) = self.cx(now, catalog, at)
            && let Some(outcome) = step(running, &mut cx)
        {
            self.finish(now, at, outcome);
        }
    }

    fn finish(&mut self, now: Now, at: usize, outcome: Outcome) {
        let (state, error_code) = match outcome {
            Outcome::Answer { frame, error_code } => (State::Answered(Some(frame)), error_code),
            Outcome::Farewell { frame, error_code, reason } => {
                self.linger_until_us = Some(now.mono_us_after_ms(LINGER_MS));
                self.close(reason);
                (State::Answered(Some(frame)), error_code)
            }
            Outcome::Silent => (State::Answered(None), 0),
            Outcome::Reconnect(reason) => {
                self.ask_to_reconnect(reason);
                (State::Abandoned, 0)
            }
            Outcome::Close(reason) => {
                self.close(reason);
                (State::Abandoned, 0)
            }
        };
        let queued = &mut self.queue[at];
        queued.state = state;
        self.has_served = true;
        if let Some(setting) = crate::errors::deciding_setting(queued.key, error_code) {
            self.charge.memory().refused(
                queued.key.name(),
                setting,
                format_args!("refused with the code {error_code}"),
            );
        }
        let took_us = now.mono_us.saturating_sub(queued.arrived_us);
        let served = Served { api: queued.key.name(), error_code: error_code.into(), count: 1, took_us };
        match self.served.back_mut() {
            // Pipelined requests arrive in one read and end with one flush.
            Some(last) if (Served { count: 1, ..*last }) == served => last.count = last.count.saturating_add(1),
            _ => self.served.push_back(served),
        }
    }

    /// The context and the state of the request at this index of the queue.
    fn cx<'a>(&'a mut self, now: Now, catalog: &'a Catalog, at: usize) -> (Cx<'a>, &'a mut State) {
        let queued = &mut self.queue[at];
        let cx = Cx {
            round_trip_us: &mut self.round_trip_us,
            unopened: &mut self.unopened,
            now,
            catalog,
            settings: &self.settings,
            memory: self.charge.memory(),
            who: &self.ctx,
            client_host: &self.client_host,
            login: &mut self.login,
            random: &mut self.random,
            fetches: &mut self.fetches,
            share: &mut self.share,
            led: &mut self.led,
            commands: &mut self.commands,
            sequence: self.front.wrapping_add(at as u32),
            correlation_id: queued.correlation_id,
            throttle_ms: i32::try_from(self.throttled_until_us.saturating_sub(now.mono_us) / 1000).unwrap_or(i32::MAX),
            key: queued.key,
            format: queued.format,
        };
        (cx, &mut queued.state)
    }
}

/// The deadline of a partial request: `request_grace_ms`, plus one second per `request_bytes_per_s_min` received. The
/// deadline is at most two grace periods away. Otherwise a peer could send most of a large request, stall, and pin that
/// memory for hours.
fn arrival_deadline_us(settings: &Settings, now: Now, before: Option<PartialRequest>, fresh_bytes: usize) -> u64 {
    let grace_us = u64::from(settings.request_grace_ms) * 1000;
    let pace = u64::from(settings.request_bytes_per_s_min.max(1));
    let earned_us = (fresh_bytes as u64).saturating_mul(1_000_000) / pace;
    let from_us = before.map_or_else(|| now.mono_us.saturating_add(grace_us), |before| before.arrival_deadline_us);
    from_us.saturating_add(earned_us).min(now.mono_us.saturating_add(2 * grace_us))
}

/// Whether a SQL session or job may send this request. A grant administers nothing, even for an administrator.
fn is_open_to_sql(key: ApiKey) -> bool {
    use ApiKey::*;
    matches!(key, Produce | Fetch | ListOffsets | OffsetForLeaderEpoch | DeleteRecords)
        || matches!(key, ApiVersions | SaslHandshake | SaslAuthenticate | Metadata | DescribeConfigs)
        || matches!(
            key,
            CreateTopics | DeleteTopics | FindCoordinator | OffsetCommit | OffsetFetch | OffsetDelete | DeleteGroups
        )
        || matches!(key, InitProducerId | AddPartitionsToTxn | AddOffsetsToTxn | TxnOffsetCommit | EndTxn)
}
