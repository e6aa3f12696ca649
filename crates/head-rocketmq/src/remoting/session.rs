// SPDX-License-Identifier: Apache-2.0
//! One Remoting connection. Requests run side by side, and responses leave in any order.
//!
//! ```text
//! bytes -> frame -> login -+-> appends (plain sends) -+-> output
//!                          +-> a task (verbs/) -------+
//! ```
//! Owns: the bounds of a connection. Too many requests pause reading. Too many long polls are rejected instead,
//! because heartbeats must still get through.

use super::appends::Appends;
use super::login::{Login, Outcome};
use super::output::Output;
use super::pushes;
use super::readers::RESET_WATCH;
use super::refusal::{Refusal, Response};
use super::verbs::send::{self, Scene, SendRequest};
use super::verbs::{self, Call, Connection, Pace, Running};
use super::wire::{Encoding, Frame, RESPONSE, ReturnAddress, code};
use crate::clients::{Push, Pushed};
use crate::errors::Error;
use crate::settings::Settings;
use crate::tasks::{Broker, Tasks};
use bytes::{Bytes, BytesMut};
use contract::login::{DriverReply, DriverRequest};
use contract::memory::{Charge, REQUEST_WORK_BYTES};
use contract::tasks::{REQUEST_ID_MIN, Shared, TaskId};
use contract::view::{ClientStats, ClientView};
use contract::{Close, Event, Peer, Served, Session as _, Stream, Submission};
use core::net::SocketAddr;
use kernel::{Catalog, Ctx};
use model::{Now, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Reading pauses at this size of unanswered requests, long polls excepted.
const UNANSWERED_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Reading pauses at this many open requests of [`Pace::Heavy`].
const HEAVY_MAX: usize = 8;
/// The memory of a task, without its request.
const TASK_BYTES: usize = 3 * 1024;
/// Beyond this many unanswered calls to the client, the session forgets the oldest call.
const CALLS_MAX: usize = 64;

pub struct Session {
    settings: Arc<Settings>,
    host: SocketAddr,
    login: Login,
    appends: Appends,
    tasks: Tasks<Done>,
    open: BTreeMap<TaskId, Open>,
    load: Load,
    connection: Shared<Connection>,
    client_id: String,
    /// The language and the version of the last request.
    software: Option<(&'static str, i32)>,
    client_stats: ClientStats,
    /// The home shards with an open `Listen`.
    listening: BTreeSet<ShardId>,
    /// The calls that the client has not answered yet.
    calls: VecDeque<(u64, Arc<Ctx>)>,
    /// The encoding of the last request, for requests to the client.
    encoding: Encoding,
    output: Output,
    served: VecDeque<Served>,
    last_seen_us: u64,
    close: Option<Close>,
}

/// The result of a task.
enum Done {
    Responded(Response),
    Pushed(Broker, Result<Pushed, Error>),
}

/// A request that a task serves.
#[derive(Clone, Copy)]
struct Open {
    to: ReturnAddress,
    api: &'static str,
    pace: Pace,
    bytes: usize,
    began_us: u64,
}

/// The sums over the open requests.
#[derive(Default)]
struct Load {
    poll_count: u64,
    polls: Charge,
    heavy_count: usize,
    /// The size of the requests that are no polls.
    bytes: usize,
}

/// Names a client's library. From 4.0.0 on, each release has two ordinals: its snapshot and itself.
fn software(language: &str, ordinal: i32) -> String {
    const SNAPSHOT_OF_4_0_0: i32 = 212;
    if ordinal < SNAPSHOT_OF_4_0_0 {
        return format!("RocketMQ {language}");
    }
    let digits = 400 + (ordinal - SNAPSHOT_OF_4_0_0) / 2;
    format!("RocketMQ {language} {}.{}.{}", digits / 100, digits / 10 % 10, digits % 10)
}

impl Session {
    pub fn new(settings: Arc<Settings>, peer: &Peer) -> Session {
        Session {
            host: SocketAddr::new(peer.address.to_canonical(), peer.port),
            login: Login::new(peer.anonymous()),
            appends: Appends::default(),
            tasks: Tasks::new(settings.clone(), peer.memory.clone(), peer.seed, peer.now),
            open: BTreeMap::new(),
            load: Load { polls: peer.memory.charge(), ..Load::default() },
            connection: Shared::default(),
            client_id: String::new(),
            software: None,
            client_stats: ClientStats::default(),
            listening: BTreeSet::new(),
            calls: VecDeque::new(),
            encoding: Encoding::Json,
            output: Output::default(),
            served: VecDeque::new(),
            last_seen_us: peer.now.mono_us,
            close: None,
            settings,
        }
    }

    fn handle_frame(&mut self, now: Now, catalog: &Catalog, frame: Frame) {
        self.last_seen_us = now.mono_us;
        self.tasks.memory.spend(REQUEST_WORK_BYTES);
        if frame.flag & RESPONSE != 0 {
            self.pass_answer_on(now, frame);
        } else if let Some(request) = self.login.admit(frame) {
            self.start(now, catalog, self.login.ctx.clone(), request);
        }
    }

    fn handle_driver_reply(&mut self, now: Now, catalog: &Catalog, verdict: DriverReply) {
        match self.login.handle_driver_reply(verdict) {
            Some(Outcome::Granted(ctx, request)) => self.start(now, catalog, ctx, request),
            Some(Outcome::Refused(request, refusal)) => {
                let is_unauthenticated = refusal.code == code::NO_PERMISSION;
                let route = verbs::route_for_unauthenticated(&self.settings, &request).filter(|_| is_unauthenticated);
                self.respond(now, Open::new(now, request.return_address(), "AUTHENTICATE"), route.ok_or(refusal));
            }
            Some(Outcome::OfTask(task, verdict)) => self.tasks.handle_driver_reply(task, verdict),
            None => {}
        }
    }

    fn start(&mut self, now: Now, catalog: &Catalog, ctx: Arc<Ctx>, mut request: Frame) {
        let to = request.return_address();
        self.encoding = request.encoding;
        self.software = Some((request.language_name(), request.version));
        if send::is_send(request.code) {
            return self.start_send(now, catalog, ctx, &request);
        }
        let Some(verb) = verbs::find(request.code) else {
            return self.respond(now, Open::new(now, to, "UNKNOWN"), Err(verbs::refusal(request.code)));
        };
        if request.code == verbs::HEART_BEAT {
            self.listen(catalog.home_shard(ctx.namespace), ctx.clone());
        }
        // A slice would keep the whole input buffer alive for as long as the request waits.
        request.body = Bytes::copy_from_slice(&request.body);
        let open =
            Open { pace: verb.pace, bytes: TASK_BYTES + verbs::held_bytes(&request), ..Open::new(now, to, verb.name) };
        let connection = self.connection.clone();
        let host = self.host;
        self.spawn(now, ctx, open, |broker| (verb.start)(Call { broker, request, connection, host }));
    }

    fn start_send(&mut self, now: Now, catalog: &Catalog, ctx: Arc<Ctx>, request: &Frame) {
        let open = Open::new(now, request.return_address(), send::API);
        // Signed requests queue for their verdicts, and each may inflate to the largest body afterwards.
        if self.load.bytes + self.appends.unanswered_bytes > 4 * UNANSWERED_BYTES_MAX {
            return self.respond(now, open, Err(Error::Busy.into()));
        }
        let scene =
            Scene { settings: &self.settings, catalog, ctx: &ctx, born_host: self.host, memory: &self.tasks.memory };
        let send = SendRequest::read(now, &scene, request);
        if let Ok(send) = &send {
            self.client_stats.acks = Some(i16::from(!send.from.is_one_way));
            self.client_stats.compression = Some(send.codec.map_or("none", crate::message::Codec::name));
            self.client_stats.batches += 1;
            self.client_stats.records += send.messages.len() as u64;
        }
        match send {
            Ok(send) if send.is_plain && self.appends.offer(now, catalog, &ctx, &send).is_some() => {}
            Ok(send) => {
                let open = Open { bytes: TASK_BYTES + send.held_bytes(), ..open };
                self.spawn(now, ctx, open, |broker| Box::pin(send::send(broker, send)));
            }
            Err(error) => self.respond(now, open, Err(error.into())),
        }
    }

    fn spawn(&mut self, now: Now, ctx: Arc<Ctx>, open: Open, start: impl FnOnce(Broker) -> Running) {
        if let Err(refusal) = self.load.add(open, self.settings.declared.polls_max) {
            return self.respond(now, open, Err(refusal));
        }
        let task = self.tasks.spawn(ctx, |broker| {
            let running = start(broker);
            async { Done::Responded(running.await) }
        });
        self.open.insert(task, open);
    }

    fn listen(&mut self, home_shard: ShardId, ctx: Arc<Ctx>) {
        if self.listening.insert(home_shard) {
            self.tasks.spawn(ctx, |broker| async {
                let pushed = broker.listen().await;
                Done::Pushed(broker, pushed)
            });
        }
    }

    fn run_tasks(&mut self, now: Now) {
        while !self.output.is_full()
            && let Some((task, done)) = self.tasks.poll_done()
        {
            match (done, self.open.remove(&task)) {
                (Done::Responded(response), Some(open)) => {
                    self.load.remove(open);
                    let unsent = self.tasks.take_unsent();
                    if self.send_response(now, open, response) == code::SUCCESS && !open.to.is_one_way {
                        self.output.keep_leases(unsent);
                    } else {
                        self.tasks.give_back(unsent);
                    }
                }
                (Done::Pushed(broker, pushed), _) => self.handle_push(now, &broker, pushed),
                (Done::Responded(_), None) => unreachable!("every request's task is in `open`"),
            }
            let mut connection = self.connection.lock();
            if let Some(id) = connection.new_client_id.take() {
                self.client_id = id;
            }
            if let Some(trace_on) = connection.new_trace_on.take().filter(|on| *on != self.settings.declared.trace_on) {
                Arc::make_mut(&mut self.settings).declared.trace_on = trace_on;
                self.tasks.settings = self.settings.clone();
            }
        }
    }

    fn respond(&mut self, now: Now, open: Open, response: Response) {
        self.send_response(now, open, response);
    }

    /// Returns the code that the client gets.
    fn send_response(&mut self, now: Now, open: Open, response: Response) -> i32 {
        if let Err(Refusal { remark, setting: Some(setting), .. }) = &response {
            self.tasks.memory.refused(open.api, setting, format_args!("refused: {remark}"));
        }
        let mut frame = response.unwrap_or_else(Refusal::into_frame);
        self.output.respond(open.to, &mut frame);
        let took_us = now.mono_us.saturating_sub(open.began_us);
        self.served.push_back(Served { api: open.api, error_code: frame.code, count: 1, took_us });
        frame.code
    }

    fn handle_push(&mut self, now: Now, broker: &Broker, pushed: Result<Pushed, Error>) {
        self.listening.remove(&broker.home_shard());
        // After a failure, the client's next heartbeat listens again.
        let Ok(pushed) = pushed else { return };
        self.listen(broker.home_shard(), broker.ctx.clone());
        if let Some(request) = pushes::request(now, &self.settings, &pushed) {
            self.output.push(&Frame { encoding: self.encoding, ..request });
        }
        match pushed.push {
            Push::Reset { group, topic, offsets } => {
                self.connection.lock().readers.reset(now, &(broker.ctx.namespace, group, topic), &offsets);
                self.tasks.handle_wake(RESET_WATCH);
            }
            Push::Call { number, .. } => {
                self.calls.truncate(CALLS_MAX - 1);
                self.calls.push_front((number, broker.ctx.clone()));
            }
            Push::Rebalance { .. } | Push::Check { .. } | Push::Reply { .. } | Push::LiteClaimed { .. } => {}
        }
    }

    /// Some clients also answer one-way requests. Those answers match no call.
    fn pass_answer_on(&mut self, now: Now, frame: Frame) {
        let at = self.calls.iter().position(|(number, _)| *number as i32 == frame.opaque);
        let Some((number, ctx)) = at.and_then(|at| self.calls.remove(at)) else { return };
        let to = ReturnAddress { is_one_way: true, ..frame.return_address() };
        let open = Open { bytes: frame.held_bytes(), ..Open::new(now, to, "CLIENT_RESPONSE") };
        let answer = if frame.code == code::SUCCESS { Ok(frame.body) } else { Err(Error::Failed(frame.remark)) };
        self.spawn(now, ctx, open, |broker| {
            Box::pin(async move { Ok(broker.answer(number, answer).await.map(|()| Frame::success())?) })
        });
    }

    fn idle_us(&self) -> u64 {
        self.last_seen_us + self.settings.declared.idle_ms_max * 1000
    }

    fn unanswered_bytes(&self) -> usize {
        self.load.bytes + self.appends.unanswered_bytes + self.login.waiting_bytes
    }
}

impl Open {
    fn new(now: Now, to: ReturnAddress, api: &'static str) -> Open {
        Open { to, api, pace: Pace::Light, bytes: 0, began_us: now.mono_us }
    }
}

impl Load {
    fn add(&mut self, open: Open, polls_max: u64) -> Result<(), Refusal> {
        if let Pace::Poll(code) = open.pace {
            if self.poll_count >= polls_max || self.polls.try_grow(open.bytes).is_err() {
                return Err(Refusal::new(code, "the connection has too many open polls"));
            }
            self.poll_count += 1;
        } else {
            self.heavy_count += usize::from(open.pace != Pace::Light);
            self.bytes += open.bytes;
        }
        Ok(())
    }

    fn remove(&mut self, open: Open) {
        if let Pace::Poll(_) = open.pace {
            self.poll_count -= 1;
            self.polls.shrink(open.bytes);
        } else {
            self.heavy_count -= usize::from(open.pace != Pace::Light);
            self.bytes -= open.bytes;
        }
    }
}

impl Stream for Session {
    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut) {
        self.tasks.observe(now, catalog);
        while self.wants_input() && !self.tasks.memory.is_spent() {
            let task_count = self.tasks.count();
            match Frame::read(input) {
                Ok(Some(frame)) => self.handle_frame(now, catalog, frame),
                Ok(None) => break,
                Err(malformed) => self.close = Some(Close::Fault(malformed.to_string())),
            }
            if self.tasks.count() > task_count {
                self.run_tasks(now);
            }
        }
    }

    fn poll_output(&mut self, now: Now) -> Option<Bytes> {
        // Paused tasks resume in the call that makes room, because the driver looks for commands after taking output.
        self.output.pop().inspect(|_| self.run_tasks(now))
    }

    fn handle_sent(&mut self, unsent_count: usize) {
        self.output.handle_sent(unsent_count);
    }
}

impl contract::Session for Session {
    fn ctx(&self) -> &Arc<Ctx> {
        &self.login.ctx
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        self.tasks.observe(now, catalog);
        match event {
            Event::Reply(request_id, reply) if self.tasks.resends.absorbs(now, request_id, &reply) => {}
            Event::Reply(request_id, reply) if request_id.0 >= REQUEST_ID_MIN => {
                self.tasks.handle_reply(request_id, reply)
            }
            Event::Reply(request_id, reply) => {
                let shared = (&*self.settings, catalog, &*self.tasks.tally);
                self.served.extend(self.appends.handle_reply(now, shared, request_id, reply, &mut self.output));
            }
            Event::Wake(watch) => self.tasks.handle_wake(watch),
            Event::DriverReply(verdict) => self.handle_driver_reply(now, catalog, verdict),
            Event::Access(Ok(ctx)) => self.login.ctx = ctx,
            Event::Access(Err(why)) => self.close = Some(Close::Fault(format!("access has ended: {why:?}"))),
            Event::Disconnect(reason) => self.close = Some(Close::Fault(reason.to_string())),
            Event::ShardLost(shard) => {
                if let Some(ctx) = self.tasks.handle_shard_lost(shard) {
                    self.listen(shard, ctx);
                }
            }
            Event::Records(_) | Event::Notice(_) | Event::Certificate(_) | Event::MemoryPressure => {}
        }
        self.run_tasks(now);
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        self.tasks.observe(now, catalog);
        if self.idle_us() <= now.mono_us {
            self.last_seen_us = now.mono_us;
            if self.open.is_empty() && self.unanswered_bytes() == 0 {
                self.close.get_or_insert(Close::Done);
            }
        }
        self.run_tasks(now);
    }

    fn handle_throttle(&mut self, until_us: u64) {
        self.last_seen_us = self.last_seen_us.max(until_us);
    }

    fn handle_end(&mut self) -> Vec<Submission> {
        self.output.take_leases().for_each(|unsent| self.tasks.give_back(unsent));
        self.tasks.handle_end()
    }

    fn poll_driver_request(&mut self) -> Option<DriverRequest> {
        if let Some((task, driver_request)) = self.tasks.poll_driver_request() {
            self.login.ask_for(task, driver_request);
        }
        self.login.poll_driver_request()
    }

    fn poll_command(&mut self) -> Option<Submission> {
        self.tasks.poll_command(|| self.appends.poll_command())
    }

    fn poll_served(&mut self) -> Option<Served> {
        self.served.pop_front()
    }

    fn poll_timeout(&self) -> Option<u64> {
        Some(self.tasks.poll_timeout().map_or(self.idle_us(), |due_us| due_us.min(self.idle_us())))
    }

    fn poll_close(&self) -> Option<Close> {
        self.close.clone()
    }

    fn wants_input(&self) -> bool {
        let has_capacity = self.unanswered_bytes() < UNANSWERED_BYTES_MAX && self.load.heavy_count < HEAVY_MAX;
        has_capacity && self.close.is_none() && self.login.wants_input() && !self.output.is_full()
    }

    fn is_established(&self) -> bool {
        self.login.has_entered()
    }

    fn client_id(&self) -> &str {
        &self.client_id
    }

    fn view(&self) -> ClientView {
        ClientView {
            name: self.client_id.clone(),
            software: self.software.map(|(language, version)| software(language, version)).unwrap_or_default(),
            client_stats: self.client_stats,
            mechanism: self.login.mechanism().to_owned(),
            ..ClientView::default()
        }
    }

    fn arriving_bytes(&self) -> usize {
        self.load.bytes + self.login.waiting_bytes + self.appends.inflated_bytes
    }

    fn message_bytes(&self, input: &[u8]) -> usize {
        crate::coordinator::attachment_bytes(input)
    }

    fn held_bytes(&self) -> usize {
        self.tasks.held_bytes() + self.output.bytes()
    }

    fn waits_for_others(&self) -> bool {
        self.unanswered_bytes() == 0
    }
}
