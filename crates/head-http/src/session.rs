// SPDX-License-Identifier: Apache-2.0
//! One connection. Requests run one after another, so pipelined requests take effect and are answered in order.
//!
//! Owns: the bounds and deadlines of a connection, and the leases of responses that have not left.
//! Must not know: what a request means.
//!
//! While a request runs, the driver reads on until one byte of the next request has arrived. The driver thus notices a
//! client that abandons a long poll or a stream.

use crate::api::{self, Answer};
use crate::call::{ACCESS_WATCH, Call, DRAINED_WATCH};
use crate::errors::{Kind, Refusal};
use crate::http1::{self, Coding, Fault, Reader, ResponseMode, Step};
use crate::output::Output;
use crate::{Request, Response, Settings, login, origins, serve};
use bytes::{Buf, Bytes, BytesMut};
use contract::login::{DriverReply, DriverRequest};
use contract::memory::{Charge, REQUEST_WORK_BYTES};
use contract::tasks::{Shared, TaskId, Tasks};
use contract::view::ClientView;
use contract::{Close, Event, Limits, NodeInfo, Peer, Served, Session as _, Stream, Submission};
use kernel::{Catalog, Command, Ctx};
use model::Now;
use std::collections::VecDeque;
use std::sync::Arc;

/// The memory of a task, of its runner's tables and of its poll in a shard, without the request.
const TASK_BYTES: usize = 11 * 1024;
/// A body up to this size is state of the session. A larger body counts as request memory until its response.
const SMALL_BODY_BYTES_MAX: usize = 4 * 1024;
/// At this much output the session starts no further request.
const OUTPUT_BYTES_MAX: usize = 64 * 1024;
/// The driver gives a closing connection only two seconds, so a larger last response must leave before the close.
const LAST_OUTPUT_BYTES_MAX: usize = 16 * 1024;
/// The time for a whole head, and the longest silence inside a body. The client then gets 408.
const ARRIVAL_US_MAX: u64 = 20_000_000;

pub struct Session {
    settings: Arc<Settings>,
    node: Arc<NodeInfo>,
    is_encrypted: bool,
    /// The connection's identity, from its first accepted request.
    ctx: Arc<Ctx>,
    status: LoginStatus,
    reader: Reader,
    /// The task of a stream ends with `None`.
    tasks: Tasks<Option<Answer>>,
    exchange: Option<Box<HttpExchange>>,
    /// Pays for `exchange`.
    charge: Charge,
    output: Shared<Output>,
    served: VecDeque<Served>,
    /// The input holds bytes that the session has not consumed.
    has_leftover: bool,
    /// The start of the present silence, or of the unfinished head.
    last_seen_us: u64,
    /// The next response is the last one.
    is_retiring: bool,
    close: Option<Close>,
    software: String,
    mechanism: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LoginStatus {
    Unauthenticated,
    /// The driver has fixed the connection's user, but has admitted that user to no vhost.
    Identified,
    Entered,
}

/// The request that runs.
struct HttpExchange {
    task: TaskId,
    mode: ResponseMode,
    /// The listed page that calls.
    origin: Option<String>,
    began_us: u64,
    large_body_bytes: usize,
    /// The request's own identity, once the driver has granted it.
    ctx: Option<Arc<Ctx>>,
    is_asking: bool,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Working,
    /// The last command was a poll that may wait for other clients.
    Polling,
    /// The head of the response has left.
    Streaming,
}

impl Session {
    pub fn new(settings: Arc<Settings>, node: Arc<NodeInfo>, peer: &Peer) -> Session {
        Session {
            node,
            is_encrypted: peer.is_encrypted,
            ctx: Arc::new(peer.anonymous()),
            status: LoginStatus::Unauthenticated,
            reader: Reader::new(settings.body_bytes_max as usize),
            tasks: Tasks::new(peer.seed, peer.now),
            exchange: None,
            charge: peer.memory.charge(),
            output: Shared::default(),
            served: VecDeque::new(),
            has_leftover: false,
            last_seen_us: peer.now.mono_us,
            is_retiring: false,
            close: None,
            software: String::new(),
            mechanism: "",
            settings,
        }
    }

    fn start(&mut self, now: Now, request: Request, mode: ResponseMode) {
        let origin = match origins::admit(&request, &self.settings) {
            Ok(origin) => origin,
            Err(why) => {
                self.charge.memory().refused("a request", "web.origins", "refused: the web page is not listed");
                return self.respond(now, now.mono_us, mode, serve::refusal(&request, &why).named("login"));
            }
        };
        let large_body_bytes = if request.body.len() > SMALL_BODY_BYTES_MAX { request.body.len() } else { 0 };
        if let Some(response) = origins::preflight(&request).or_else(|| api::greeting(&request)) {
            return self.respond(now, now.mono_us, mode, origins::share(response, origin));
        }
        if !self.pay(TASK_BYTES + request.head_bytes() + request.body.len() - large_body_bytes) {
            let response = serve::refusal(&request, &Refusal::no_memory());
            return self.respond(now, now.mono_us, mode, origins::share(response, origin));
        }
        if self.status == LoginStatus::Unauthenticated {
            let product = request.header("user-agent").and_then(|agent| agent.split(' ').next()).unwrap_or_default();
            let (name, version) = product.split_once('/').unwrap_or((product, ""));
            (self.software, self.mechanism) = (contract::view::software(name, version), login::mechanism(&request));
        }
        let task = self.spawn(self.ctx.clone(), async |call| Some(serve::serve(call, request).await));
        let began_us = now.mono_us;
        let phase = Phase::Working;
        let exchange =
            HttpExchange { task, mode, origin, began_us, large_body_bytes, ctx: None, is_asking: false, phase };
        self.exchange = Some(Box::new(exchange));
        self.run_tasks(now);
    }

    /// A flood of unauthenticated clients must not refuse a user's first request.
    /// The driver evicts unauthenticated clients instead.
    fn pay(&mut self, bytes: usize) -> bool {
        if self.status == LoginStatus::Entered {
            return self.charge.try_resize(bytes).is_ok();
        }
        self.charge.resize(bytes);
        true
    }

    fn spawn<F>(&mut self, ctx: Arc<Ctx>, start: impl FnOnce(Call) -> F) -> TaskId
    where
        F: Future<Output = Option<Answer>> + Send + 'static,
    {
        let settings = self.settings.clone();
        let node = self.node.clone();
        let output = self.output.clone();
        let memory = self.charge.memory().clone();
        self.tasks
            .spawn(ctx, |task| start(Call { task, settings, node, is_encrypted: self.is_encrypted, memory, output }))
    }

    fn run_tasks(&mut self, now: Now) {
        while let Some((_, outcome)) = self.tasks.poll_done() {
            let Some(mut exchange) = self.exchange.take() else { continue };
            self.charge.resize(0);
            match outcome {
                Some(Answer::Whole(response)) => {
                    let unsent = self.tasks.take_unsent();
                    let has_failed = response.status >= 400;
                    self.respond(now, exchange.began_us, exchange.mode, origins::share(response, exchange.origin));
                    if has_failed { self.tasks.give_back(unsent) } else { self.output.lock().keep_leases(unsent) }
                }
                Some(Answer::Stream(head, stream)) => {
                    self.count(now, exchange.began_us, &head);
                    let head = origins::share(head, exchange.origin.take());
                    let coding = Coding::of(exchange.mode);
                    self.output.lock().coding = coding;
                    self.output.lock().push(http1::write_stream_head(&head, coding, now.wall_ms));
                    exchange.phase = Phase::Streaming;
                    exchange.task = self.spawn(stream.ctx(), async |call| {
                        stream.run(call).await;
                        None
                    });
                    self.exchange = Some(exchange);
                }
                None => {
                    self.output.lock().push_streamed(Bytes::new());
                    self.close = Some(Close::Done);
                }
            }
        }
    }

    fn respond(&mut self, now: Now, began_us: u64, mut mode: ResponseMode, response: Response) {
        // The driver would refuse any other user on a connection that is only identified.
        mode.keeps_alive &= !self.is_retiring && self.status != LoginStatus::Identified;
        if !mode.keeps_alive {
            self.close.get_or_insert(Close::Done);
        }
        self.last_seen_us = self.last_seen_us.max(now.mono_us);
        self.count(now, began_us, &response);
        let mut output = self.output.lock();
        http1::write_response(response, mode, now.wall_ms, |chunk| output.push(chunk));
    }

    fn count(&mut self, now: Now, began_us: u64, Response { status, api, .. }: &Response) {
        let error_code = if *status < 400 { 0 } else { i32::from(*status) };
        self.served.push_back(Served { api, error_code, count: 1, took_us: now.mono_us.saturating_sub(began_us) });
    }

    fn fail(&mut self, now: Now, Fault { refusal, request }: Fault) {
        let origin = origins::admit(&request, &self.settings).ok().flatten();
        let response = origins::share(serve::refusal(&request, &refusal).named("unknown"), origin);
        if refusal.kind == Kind::BodyTooLarge {
            self.charge.memory().refused("a request", "web.body_bytes_max", "closed: the body is too large");
        }
        self.close = Some(Close::Fault(refusal.message));
        self.respond(now, now.mono_us, ResponseMode::default(), response);
    }

    /// Drops the request that runs. Clients of every API retry a request whose connection has closed.
    fn abort(&mut self, reason: String) {
        if let Some(exchange) = self.exchange.take() {
            self.tasks.cancel(exchange.task);
        }
        self.close = Some(Close::Fault(reason));
    }

    fn handle_driver_reply(&mut self, verdict: DriverReply) {
        let Some(exchange) = &mut self.exchange else { return };
        exchange.is_asking = false;
        match &verdict {
            DriverReply::LoggedIn { .. } => self.status = LoginStatus::Identified,
            DriverReply::Granted(ctx) => {
                if std::mem::replace(&mut self.status, LoginStatus::Entered) != LoginStatus::Entered {
                    self.ctx = ctx.clone();
                }
                exchange.ctx = Some(ctx.clone());
            }
            // The connection has no login, so the node could evict it in the middle of a later request.
            DriverReply::Verified(_) => self.is_retiring |= self.status == LoginStatus::Unauthenticated,
            _ => {}
        }
        self.tasks.handle_driver_reply(exchange.task, verdict);
    }

    /// A stream checks its rights itself. A poll must not outlast its user, and any other request ends soon.
    fn handle_new_access(&mut self, catalog: &Catalog) {
        self.tasks.handle_wake(ACCESS_WATCH);
        let polling = self.exchange.as_ref().filter(|exchange| exchange.phase == Phase::Polling);
        let renewed = polling.and_then(|it| it.ctx.as_ref()).map(|ctx| contract::login::renew(ctx, &catalog.access));
        if let Some(Err(why)) = renewed {
            self.abort(format!("access has ended: {why:?}"));
        } else if self.is_retiring && self.exchange.is_none() {
            self.close.get_or_insert(Close::Done);
        }
    }

    /// The time at which a silent or slow client loses its connection.
    fn deadline_us(&self) -> Option<u64> {
        let waits_for_client = self.exchange.is_none() && self.wants_input();
        let us_max = if self.is_inside_request() { ARRIVAL_US_MAX } else { self.settings.idle_ms_max * 1000 };
        waits_for_client.then_some(self.last_seen_us + us_max)
    }

    fn is_inside_request(&self) -> bool {
        self.has_leftover || self.reader.is_in_body()
    }
}

impl Stream for Session {
    const IS_MOSTLY_IDLE: bool = true;

    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut) {
        self.tasks.observe(now, catalog);
        if !self.has_leftover || self.reader.is_in_body() {
            self.last_seen_us = self.last_seen_us.max(now.mono_us);
        }
        while self.exchange.is_none() && self.wants_input() && !self.charge.memory().is_spent() {
            // The reader parses an unfinished head again from its start.
            let parsed_bytes = if self.reader.is_in_body() { 0 } else { input.len().min(http1::HEAD_BYTES_MAX) };
            match self.reader.read(input) {
                Ok(Step::Incomplete) => {
                    self.charge.memory().spend(parsed_bytes);
                    break;
                }
                Ok(Step::Continue) => self.output.lock().push(Bytes::from_static(http1::CONTINUE)),
                Ok(Step::Whole(request, mode)) => {
                    self.charge.memory().spend(REQUEST_WORK_BYTES + request.head_bytes());
                    self.start(now, request, mode);
                }
                Err(fault) => self.fail(now, fault),
            }
        }
        // Old clients end a body with a line break, which begins no request.
        if input[..] == *b"\r\n" && !self.reader.is_in_body() {
            input.advance(2);
        }
        self.has_leftover = !input.is_empty();
    }

    fn poll_output(&mut self, now: Now) -> Option<Bytes> {
        let mut output = self.output.lock();
        let chunk = output.pop()?;
        let is_drained = output.bytes() == 0;
        drop(output);
        self.last_seen_us = self.last_seen_us.max(now.mono_us);
        if is_drained && self.exchange.is_some() {
            self.tasks.handle_wake(DRAINED_WATCH);
            self.run_tasks(now);
        }
        Some(chunk)
    }

    fn handle_sent(&mut self, unsent_count: usize) {
        self.output.lock().handle_sent(unsent_count);
    }
}

impl contract::Session for Session {
    fn ctx(&self) -> &Arc<Ctx> {
        &self.ctx
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        self.tasks.observe(now, catalog);
        match event {
            Event::Reply(request_id, reply) => self.tasks.handle_reply(request_id, reply),
            Event::Wake(watch) => self.tasks.handle_wake(watch),
            Event::DriverReply(verdict) => self.handle_driver_reply(verdict),
            Event::Access(renewed) => {
                match renewed {
                    Ok(ctx) => self.ctx = ctx,
                    Err(_) => self.is_retiring = true,
                }
                self.handle_new_access(catalog);
            }
            Event::Disconnect(reason) => self.abort(reason.to_string()),
            Event::ShardLost(_) => self.tasks.wake_readers(),
            Event::Records(_) | Event::Notice(_) | Event::Certificate(_) | Event::MemoryPressure => {}
        }
        self.run_tasks(now);
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        self.tasks.observe(now, catalog);
        if self.deadline_us().is_some_and(|due_us| due_us <= now.mono_us) {
            if self.is_inside_request() {
                let fault = self.reader.fail(Kind::Timeout.because("the request did not arrive in time"));
                self.fail(now, fault);
            } else {
                self.close = Some(Close::Done);
            }
        }
        self.run_tasks(now);
    }

    fn handle_stop(&mut self, _now: Now) -> bool {
        self.is_retiring = true;
        false
    }

    fn handle_throttle(&mut self, until_us: u64) {
        self.last_seen_us = self.last_seen_us.max(until_us);
    }

    fn handle_limits(&mut self, limits: Limits) {
        self.tasks.handle_limits(limits);
    }

    fn handle_end(&mut self) -> Vec<Submission> {
        let leases = self.output.lock().take_leases();
        leases.into_iter().for_each(|unsent| self.tasks.give_back(unsent));
        self.tasks.handle_end()
    }

    fn poll_driver_request(&mut self) -> Option<DriverRequest> {
        let exchange = self.exchange.as_mut()?;
        let (_, driver_request) = self.tasks.poll_driver_request()?;
        exchange.is_asking = true;
        Some(driver_request)
    }

    fn poll_command(&mut self) -> Option<Submission> {
        let submission = self.tasks.poll_command()?;
        if let Some(exchange) = self.exchange.as_mut().filter(|exchange| exchange.phase != Phase::Streaming) {
            let may_wait = matches!(&submission.command, Command::Acquire(acquire) if acquire.wait_ms > 0);
            exchange.phase = if may_wait { Phase::Polling } else { Phase::Working };
            if may_wait {
                self.tasks.shrink();
            }
        }
        Some(submission)
    }

    fn poll_served(&mut self) -> Option<Served> {
        self.served.pop_front()
    }

    fn poll_timeout(&self) -> Option<u64> {
        // The driver reports sent output after it has asked about the close, so the driver must come again.
        let close_us = self.poll_close().map(|_| 0);
        [close_us, self.deadline_us(), self.tasks.poll_timeout()].into_iter().flatten().min()
    }

    fn poll_close(&self) -> Option<Close> {
        match self.close.as_ref()? {
            Close::Done if self.output.lock().unsent_bytes() > LAST_OUTPUT_BYTES_MAX => None,
            close => Some(close.clone()),
        }
    }

    fn wants_input(&self) -> bool {
        self.close.is_none()
            && match &self.exchange {
                // After the end of its input, the driver would wait for commands but not for a verdict.
                Some(exchange) => !self.has_leftover && !exchange.is_asking && exchange.ctx.is_some(),
                None => self.output.lock().bytes() < OUTPUT_BYTES_MAX,
            }
    }

    fn is_established(&self) -> bool {
        self.status == LoginStatus::Entered
    }

    fn view(&self) -> ClientView {
        ClientView { software: self.software.clone(), mechanism: self.mechanism.to_owned(), ..ClientView::default() }
    }

    fn arriving_bytes(&self) -> usize {
        self.reader.taken_bytes() + self.exchange.as_ref().map_or(0, |exchange| exchange.large_body_bytes)
    }

    fn unfinished_bytes(&self) -> usize {
        self.reader.taken_bytes()
    }

    fn held_bytes(&self) -> usize {
        self.tasks.held_bytes() + self.output.lock().bytes()
    }

    fn waits_for_others(&self) -> bool {
        self.exchange.as_ref().is_none_or(|exchange| exchange.phase != Phase::Working)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::ConnectionId;

    /// Sends one chunk each second. Returns the second at which the session closes, and its output.
    fn drip(chunks: &[&str]) -> (u64, String) {
        let mut session =
            Session::new(Arc::default(), Arc::default(), &Peer::local(ConnectionId(1), 1, Now::default()));
        let catalog = Catalog::default();
        let mut input = BytesMut::new();
        let mut output = Vec::new();
        for second in 0.. {
            let now = Now { mono_us: second * 1_000_000, wall_ms: 0 };
            if let Some(chunk) = chunks.get(second as usize) {
                input.extend_from_slice(chunk.as_bytes());
                session.handle_input(now, &catalog, &mut input);
            }
            if session.poll_timeout().is_some_and(|due_us| due_us <= now.mono_us) {
                session.handle_timeout(now, &catalog);
            }
            output.extend(std::iter::from_fn(|| session.poll_output(now)).flatten());
            if session.poll_close().is_some() {
                return (second, String::from_utf8_lossy(&output).chars().take(12).collect());
            }
        }
        unreachable!()
    }

    #[test]
    fn a_slow_head_and_a_silent_body_get_408_and_an_idle_connection_closes_without_a_word() {
        let timeout = |second| (second, "HTTP/1.1 408".to_owned());
        assert_eq!(drip(&[&["GET / HTTP/1.1\r\nX: "][..], &["x"; 100]].concat()), timeout(20));
        let head = "POST /queues/q HTTP/1.1\r\nHost: h\r\nContent-Length: 999\r\n\r\n";
        assert_eq!(drip(&[&[head][..], &["x"; 30]].concat()), timeout(50));
        assert_eq!(drip(&[]), (120, String::new()));
    }
}
