// SPDX-License-Identifier: Apache-2.0
//! The calls of one gRPC connection. Each request message runs as a task, and the task's outcome becomes an answer.
//!
//! Owns: the open calls, their bounds and their memory, the queue of answers, the connection's timers.
//! Must not know: HTTP/2, or the meaning of a method.
//!
//! Invariants:
//! - A request stays charged to the node's budget until its task ends, even if the client cancels the call.
//! - No task runs while `ANSWER_BYTES_MAX` of answers wait, so a client that does not read leases no more messages.

use super::call::{Metadata, Method};
use super::codec::{self, Response};
use super::members::{self, Members};
use super::messages::Status;
use super::methods::{self, Caller};
use super::status::Code;
use crate::settings::Settings;
use crate::tasks::Tasks;
use bytes::Bytes;
use contract::grpc::{self, Answer, Framed, Request, Service};
use contract::login::{DriverReply, DriverRequest};
use contract::memory::{Charge, REQUEST_WORK_BYTES};
use contract::tasks::{Shared, TaskId, Unsent};
use contract::view::ClientView;
use contract::{CallId, Close, Event, Limits, Machine, Part, Peer, Served, Submission};
use core::net::SocketAddr;
use kernel::{Catalog, Ctx};
use model::{Now, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Further polls are rejected, which leaves HTTP/2 streams free for acknowledgements and heartbeats.
pub(super) const POLLS_MAX: usize = 2048;
/// The same bound in bytes, so that one connection's large polls cannot use up the node's budget.
const POLL_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Input pauses at this size of running requests other than polls.
const WORKING_BYTES_MAX: usize = 16 * 1024 * 1024;
const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// A task's state machine and its commands.
const TASK_BYTES: usize = 4096;
/// An open call with its metadata.
const CALL_BYTES: usize = 1024;
/// Before the login, the session verifies the signature of each further call as soon as the call opens.
const UNAUTHENTICATED_CALLS_MAX: usize = 8;

pub struct Session {
    settings: Arc<Settings>,
    /// The identity of the first accepted call. Every call is authorized by its own signature.
    ctx: Arc<Ctx>,
    has_entered: bool,
    address: SocketAddr,
    /// The first client's id, which selects the connection's quotas.
    client_id: Arc<str>,
    members: Shared<Members>,
    tasks: Tasks<Done>,
    calls: BTreeMap<CallId, Call>,
    running: BTreeMap<TaskId, Running>,
    poll_count: usize,
    working_bytes: usize,
    charge: Charge,
    /// The home shards at which a task waits for pushes.
    listening: BTreeSet<ShardId>,
    /// The tasks that wait for a verdict, and whether each task's request is `Enter`.
    asking: VecDeque<(TaskId, bool)>,
    answers: VecDeque<Part<Answer>>,
    answer_bytes: usize,
    /// The leases in the answers that have not left the node.
    unsent: BTreeMap<CallId, Unsent>,
    /// Tasks may be ready, but had to wait for the client to read.
    is_paused: bool,
    served: VecDeque<Served>,
    last_seen_us: u64,
    is_stopping: bool,
    close: Option<Close>,
}

struct Call {
    metadata: Metadata,
    tasks: BTreeSet<TaskId>,
    /// No further message of the client counts.
    is_complete: bool,
}

struct Running {
    call: CallId,
    method: Method,
    began_us: u64,
    bytes: usize,
}

enum Done {
    Request(Result<Response, Status>),
    /// A command for a telemetry stream. After a failure, the next heartbeat listens again.
    Listen(ShardId, Arc<Ctx>, Result<(CallId, Response), Status>),
    /// The early check of a call's signature.
    Login(CallId, Result<(), Status>),
    Maintenance,
}

impl Service for Session {
    type Metadata = Metadata;

    fn metadata<'a>(path: &str, header: impl Fn(&str) -> Option<&'a str>) -> Result<Metadata, grpc::Status> {
        Metadata::read(path, header)
    }
}

impl Machine for Session {
    type Request = Request<Metadata>;
    type Answer = Answer;

    fn handle_request(&mut self, now: Now, catalog: &Catalog, id: CallId, request: Request<Metadata>) {
        self.last_seen_us = self.last_seen_us.max(now.mono_us);
        match request {
            Request::Open(metadata) => {
                self.open(id, metadata);
                if !self.has_entered && self.calls.len() > UNAUTHENTICATED_CALLS_MAX {
                    self.tasks.observe(now, catalog);
                    self.log_in(id);
                    self.run(now, catalog);
                }
            }
            Request::Message(message) => {
                self.tasks.observe(now, catalog);
                self.tasks.memory.spend(REQUEST_WORK_BYTES);
                self.start(now, id, message);
                self.run(now, catalog);
            }
            Request::End => self.complete(now, id),
        }
    }

    fn handle_cancel(&mut self, now: Now, id: CallId) {
        self.remove_call(now, id);
        self.answers.retain(|part| part.call != id);
        self.answer_bytes = self.answers.iter().map(part_bytes).sum();
        if let Some(unsent) = self.unsent.remove(&id) {
            self.give_back(unsent);
        }
    }

    fn handle_delivered(&mut self, id: CallId) {
        self.unsent.remove(&id);
    }

    fn poll_answer(&mut self) -> Option<Part<Answer>> {
        self.answers.pop_front().inspect(|part| self.answer_bytes -= part_bytes(part))
    }
}

impl contract::Session for Session {
    fn ctx(&self) -> &Arc<Ctx> {
        &self.ctx
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        self.tasks.observe(now, catalog);
        match event {
            Event::Reply(request_id, reply) if self.tasks.resends.absorbs(now, request_id, &reply) => {}
            Event::Reply(request_id, reply) => self.tasks.handle_reply(request_id, reply),
            Event::Wake(number) => self.tasks.handle_wake(number),
            Event::DriverReply(verdict) => self.handle_driver_reply(verdict),
            Event::Access(Ok(ctx)) => self.ctx = ctx,
            Event::Access(Err(_)) => self.close = Some(Close::Fault("the user has lost access".to_owned())),
            Event::Disconnect(reason) => self.close = Some(Close::Fault(reason.to_string())),
            Event::ShardLost(shard) => {
                if let Some(ctx) = self.tasks.handle_shard_lost(shard).filter(|_| self.listening.insert(shard)) {
                    self.listen(shard, ctx);
                }
            }
            Event::Records(_) | Event::Notice(_) | Event::Certificate(_) | Event::MemoryPressure => {}
        }
        self.run(now, catalog);
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        self.tasks.observe(now, catalog);
        if self.idle_end_us().is_some_and(|end_us| end_us <= now.mono_us) {
            self.close = Some(Close::Done);
        }
        if self.members.lock().maintenance_us.take_if(|due_us| *due_us <= now.mono_us).is_some() {
            let members = self.members.clone();
            self.tasks.spawn(self.ctx.clone(), async |broker| {
                members::maintenance(broker, members).await;
                Done::Maintenance
            });
        }
        self.run(now, catalog);
    }

    fn handle_throttle(&mut self, until_us: u64) {
        self.last_seen_us = self.last_seen_us.max(until_us);
    }

    fn handle_limits(&mut self, limits: Limits) {
        self.tasks.handle_limits(limits);
    }

    /// In a cluster every call ends without an error, and the transport closes after the last call.
    fn handle_stop(&mut self, now: Now) -> bool {
        self.is_stopping = true;
        if !self.tasks.is_in_cluster() {
            return false;
        }
        let streams = self.calls.iter().filter(|(_, call)| call.metadata.method == Method::Telemetry);
        streams.map(|(id, _)| *id).collect::<Vec<_>>().into_iter().for_each(|id| self.complete(now, id));
        // The next run ends the polls.
        self.is_paused = true;
        true
    }

    /// Consumers outlive a restart of the node, so a stop keeps the leases that they have got.
    fn handle_end(&mut self) -> Vec<Submission> {
        std::mem::take(&mut self.unsent).into_values().for_each(|unsent| self.give_back(unsent));
        let handover_state = if self.is_stopping { Vec::new() } else { self.members.lock().disconnect_commands() };
        handover_state.into_iter().chain(self.tasks.handle_end()).collect()
    }

    fn poll_driver_request(&mut self) -> Option<DriverRequest> {
        let (task, driver_request) = self.tasks.poll_driver_request()?;
        self.asking.push_back((task, matches!(driver_request, DriverRequest::Enter { .. })));
        Some(driver_request)
    }

    fn poll_command(&mut self) -> Option<Submission> {
        self.tasks.poll_command(|| None)
    }

    fn poll_served(&mut self) -> Option<Served> {
        self.served.pop_front()
    }

    fn poll_timeout(&self) -> Option<u64> {
        let resumption_us = (self.is_paused && self.answer_bytes < ANSWER_BYTES_MAX).then_some(0);
        let deadlines =
            [resumption_us, self.tasks.poll_timeout(), self.members.lock().maintenance_us, self.idle_end_us()];
        deadlines.into_iter().flatten().min().filter(|_| self.close.is_none())
    }

    fn poll_close(&self) -> Option<Close> {
        self.close.clone()
    }

    fn wants_input(&self) -> bool {
        // Paused tasks need the client's flow-control credit. Meanwhile the node's budget bounds the requests.
        let has_capacity = self.working_bytes < WORKING_BYTES_MAX || self.is_paused;
        // An unauthenticated client's tasks run one by one, because each task may log the connection in.
        self.close.is_none() && self.asking.is_empty() && has_capacity && (self.has_entered || self.tasks.count() == 0)
    }

    fn is_established(&self) -> bool {
        self.has_entered
    }

    fn view(&self) -> ClientView {
        let properties = [("transport".to_owned(), "gRPC".into())].into_iter().collect();
        let software = self.members.lock().software.clone();
        ClientView { name: self.client_id.to_string(), software, properties, ..ClientView::default() }
    }

    fn client_id(&self) -> &str {
        &self.client_id
    }

    fn message_bytes(&self, input: &[u8]) -> usize {
        crate::coordinator::attachment_bytes(input)
    }

    fn held_bytes(&self) -> usize {
        self.answer_bytes + self.tasks.held_bytes()
    }

    fn waits_for_others(&self) -> bool {
        self.working_bytes == 0 || self.is_paused
    }
}

impl Session {
    pub fn new(settings: Arc<Settings>, peer: &Peer) -> Session {
        Session {
            tasks: Tasks::new(settings.clone(), peer.memory.clone(), peer.seed, peer.now),
            charge: peer.memory.charge(),
            settings,
            ctx: Arc::new(peer.anonymous()),
            has_entered: false,
            address: SocketAddr::new(peer.address.to_canonical(), peer.port),
            client_id: Arc::default(),
            members: Shared::default(),
            calls: BTreeMap::new(),
            running: BTreeMap::new(),
            poll_count: 0,
            working_bytes: 0,
            listening: BTreeSet::new(),
            asking: VecDeque::new(),
            answers: VecDeque::new(),
            answer_bytes: 0,
            unsent: BTreeMap::new(),
            is_paused: false,
            served: VecDeque::new(),
            last_seen_us: peer.now.mono_us,
            is_stopping: false,
            close: None,
        }
    }

    fn open(&mut self, id: CallId, metadata: Metadata) {
        if self.client_id.is_empty() {
            self.client_id = metadata.client_id.clone();
        }
        if self.charge.try_grow(CALL_BYTES).is_err() {
            return self.push(id, Err(grpc::Code::ResourceExhausted.because("the broker has no memory")), true);
        }
        self.calls.insert(id, Call { metadata, tasks: BTreeSet::new(), is_complete: false });
    }

    fn log_in(&mut self, id: CallId) {
        let Some(call) = self.calls.get(&id) else { return };
        let metadata = call.metadata.clone();
        let members = self.members.clone();
        let address = self.address;
        self.tasks.spawn(self.ctx.clone(), async move |broker| {
            Done::Login(id, Caller { broker, metadata, call: id, address, members }.authenticate(true).await)
        });
    }

    fn refuse(&mut self, now: Now, id: CallId, status: Status) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        call.is_complete = true;
        let running = Running { call: id, method: call.metadata.method, began_us: now.mono_us, bytes: 0 };
        self.answer(now, &running, Err(status));
    }

    fn start(&mut self, now: Now, id: CallId, message: Bytes) {
        let Some(call) = self.calls.get_mut(&id).filter(|call| !call.is_complete) else { return };
        let method = call.metadata.method;
        call.is_complete = method != Method::Telemetry;
        let bytes = TASK_BYTES + codec::decoded_bytes_max(method, message.len());
        let running = Running { call: id, method, began_us: now.mono_us, bytes };
        let polls_max = POLLS_MAX.min(self.settings.declared.polls_max as usize);
        let is_full = self.poll_count >= polls_max || self.charge.bytes() - self.working_bytes + bytes > POLL_BYTES_MAX;
        if (method.is_poll() && is_full) || self.charge.try_grow(bytes).is_err() {
            return self.answer(now, &running, Err(Code::TooManyRequests.because("flow limit")));
        }
        let metadata = call.metadata.clone();
        let members = self.members.clone();
        let address = self.address;
        let must_enter = !self.has_entered;
        let task = self.tasks.spawn(self.ctx.clone(), async move |broker| {
            Done::Request(Caller { broker, metadata, call: id, address, members }.serve(must_enter, message).await)
        });
        call.tasks.insert(task);
        self.running.insert(task, running);
        if method.is_poll() { self.poll_count += 1 } else { self.working_bytes += bytes }
    }

    fn complete(&mut self, now: Now, id: CallId) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        call.is_complete = true;
        if call.tasks.is_empty() {
            let answer = match call.metadata.method {
                Method::Telemetry => Ok(Framed::default()),
                _ => Err(grpc::Code::Internal.because("the call has no request")),
            };
            self.push(id, answer, true);
            self.remove_call(now, id);
        }
    }

    fn handle_driver_reply(&mut self, verdict: DriverReply) {
        let Some((task, is_enter)) = self.asking.pop_front() else { return };
        if let (DriverReply::Granted(ctx), true) = (&verdict, is_enter) {
            (self.ctx, self.has_entered) = (ctx.clone(), true);
        }
        self.tasks.handle_driver_reply(task, verdict);
    }

    fn run(&mut self, now: Now, catalog: &Catalog) {
        if self.is_stopping {
            self.members.lock().by_id.values().for_each(|member| self.tasks.handle_wake(member.watch));
        }
        while self.answer_bytes < ANSWER_BYTES_MAX
            && let Some((task, done)) = self.tasks.poll_done()
        {
            match done {
                Done::Request(outcome) => self.finish(now, catalog, task, outcome),
                Done::Listen(home_shard, ctx, Ok((stream, command))) => {
                    self.push(stream, Ok(command.framed), false);
                    self.listen(home_shard, ctx);
                }
                Done::Listen(home_shard, _, Err(_)) => _ = self.listening.remove(&home_shard),
                Done::Login(id, Err(status)) => self.refuse(now, id, status),
                Done::Login(_, Ok(())) | Done::Maintenance => {}
            }
        }
        self.is_paused = self.answer_bytes >= ANSWER_BYTES_MAX;
    }

    fn finish(&mut self, now: Now, catalog: &Catalog, task: TaskId, outcome: Result<Response, Status>) {
        let Some(running) = self.release(task) else { return };
        match self.tasks.take_unsent() {
            unsent if unsent.is_empty() => {}
            unsent if outcome.is_ok() => drop(self.unsent.insert(running.call, unsent)),
            unsent => self.give_back(unsent),
        }
        let Some(call) = self.calls.get_mut(&running.call) else { return };
        call.tasks.remove(&task);
        if matches!(running.method, Method::Telemetry | Method::Heartbeat) {
            let ctx = self.members.lock().by_id.get(&call.metadata.client_id).map(|member| member.ctx.clone());
            if let Some(ctx) = ctx.filter(|ctx| self.listening.insert(catalog.home_shard(ctx.namespace))) {
                self.listen(catalog.home_shard(ctx.namespace), ctx);
            }
        }
        self.answer(now, &running, outcome);
    }

    fn answer(&mut self, now: Now, running: &Running, outcome: Result<Response, Status>) {
        let code = outcome.as_ref().map_or_else(|status| status.code, |response| response.code);
        let error_code = if code == Code::Ok as i32 { 0 } else { code };
        // Quotas share their code with the head's own bounds, and have their own lines.
        let is_busy = outcome.as_ref().is_err_and(|status| *status == Status::from(crate::errors::Error::Busy));
        if let Some(setting) = Code::deciding_setting(code).or(is_busy.then_some(crate::errors::BUSY_SETTING)) {
            self.tasks.memory.refused(running.method.name(), setting, format_args!("refused with the code {code}"));
        }
        let took_us = now.mono_us.saturating_sub(running.began_us);
        self.served.push_back(Served { api: running.method.name(), error_code, count: 1, took_us });
        let answer = outcome.or_else(|status| methods::refusal(running.method, now, status));
        let is_done = self.calls.get(&running.call).is_some_and(|call| call.is_complete && call.tasks.is_empty());
        let is_last = is_done || answer.is_err();
        self.push(running.call, answer.map(|response| response.framed), is_last);
        self.last_seen_us = self.last_seen_us.max(now.mono_us);
        if is_last {
            self.remove_call(now, running.call);
        }
    }

    /// Ends the renewal and the leases of an answer that the client will never get.
    fn give_back(&mut self, unsent: Unsent) {
        for member in self.members.lock().by_id.values_mut().filter(|member| !member.leases.is_empty()) {
            unsent.receipts().for_each(|receipt| drop(member.leases.remove(receipt)));
        }
        self.tasks.give_back(unsent);
    }

    fn listen(&mut self, home_shard: ShardId, ctx: Arc<Ctx>) {
        let members = self.members.clone();
        self.tasks.spawn(ctx.clone(), async move |broker| {
            Done::Listen(home_shard, ctx, methods::next_command(broker, members).await)
        });
    }

    fn push(&mut self, call: CallId, answer: Answer, is_last: bool) {
        let part = Part { call, answer, is_last };
        self.answer_bytes += part_bytes(&part);
        self.answers.push_back(part);
    }

    /// Polls and telemetry end with their call. Other tasks go on, because their commands are under way.
    fn remove_call(&mut self, now: Now, id: CallId) {
        let Some(Call { metadata, tasks, .. }) = self.calls.remove(&id) else { return };
        self.charge.shrink(CALL_BYTES);
        if metadata.method == Method::Telemetry {
            self.members.lock().end_stream(now, &metadata.client_id, id);
        } else if !metadata.method.is_poll() {
            return;
        }
        for task in tasks {
            self.tasks.cancel(task);
            self.release(task);
        }
    }

    fn release(&mut self, task: TaskId) -> Option<Running> {
        let running = self.running.remove(&task)?;
        self.charge.shrink(running.bytes);
        if running.method.is_poll() {
            self.poll_count -= 1
        } else {
            self.working_bytes -= running.bytes
        }
        Some(running)
    }

    fn idle_end_us(&self) -> Option<u64> {
        self.running.is_empty().then(|| self.last_seen_us.saturating_add(self.settings.declared.idle_ms_max * 1000))
    }
}

fn part_bytes(part: &Part<Answer>) -> usize {
    size_of::<Part<Answer>>() + part.answer.as_ref().map_or(0, |framed| framed.0.len())
}
