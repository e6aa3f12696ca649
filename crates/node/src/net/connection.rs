// SPDX-License-Identifier: Apache-2.0
//! Moves bytes between one socket and a head's `Stream`. `driver.rs` connects that session to the rest of the node.
//!
//! Owns: the socket, the buffers and their bounds, the order read -> session -> shards -> session -> write.
//! Must not know: the meaning of requests (session) or commands (shard).
//!
//! - The input buffer grows with received bytes, never with an announced length. An empty buffer is freed, so an idle
//!   connection costs only its task.
//! - Responses go to `writev` without a copy. After `WRITE_BYTES_MAX` the task yields to the thread's other
//!   connections.
//! - Reading stops while more than `output_bytes_max` of output is pending. A client that reads nothing for
//!   `write_stall_us` is disconnected. Pushed messages stay in the session, where they apply backpressure.
//! - All connections share one budget for requests and responses (`request_memory.rs`) and another for fetched records
//!   (`fetch_memory.rs`). While others wait, a client that holds memory must transfer half of its request per
//!   `HOLD_US_MAX` or is disconnected. `unsent.rs` has the rule for fetched records.
//! - An unfinished request has a deadline, even while nobody waits.
//! - The task yields when its turn is spent. Steps, received bytes and the session's expansions all count as work.
//!   `long_steps.rs` shares the time of the work that nobody has counted.
//! - Requests can expand beyond the budget. Their owner's connections then parse only when they could read.
//! - A panic ends only this connection. The driver counts the panic and tells the shards that the connection is gone.

use crate::net::client_hello;
use crate::net::driver::Driver;
use crate::net::fetch_memory;
use crate::net::input::{Allocation, Unfinished};
use crate::net::long_steps::{self, StepQueue};
use crate::net::mailbox::ConnectionMail;
use crate::net::proxy_header;
use crate::net::request_memory::{self, Held, Share};
use crate::net::round;
use crate::net::tls::Tls;
use crate::net::unsent::Unsent;
use crate::net::visitors::{self, Visitor};
use crate::net::websocket::{self, WebSocket};
use crate::node::Node;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use contract::{Close, Stream};
use kernel::Catalog;
use kernel::telemetry::refusal::Requester;
use model::Now;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::TcpStream;
use tokio::time::Sleep;

/// Initial read size. The size doubles up to `READ_BYTES_MAX` while reads fill the buffer.
const READ_BYTES_MIN: usize = 16 * 1024;
const READ_BYTES_MAX: usize = 512 * 1024;
/// A larger vector of mail is freed after use. One request can get 100,000 replies, and nobody pays for their space.
const KEPT_MAIL_MAX: usize = 1024;
/// Buffers per `writev`.
const CHUNKS_MAX: usize = 64;
/// Bytes to write before yielding. The socket would accept 4 MiB, but that copy delays other requests by over a
/// millisecond. At 256 KiB, the extra client wakeups make a replay cost 20% more CPU.
const WRITE_BYTES_MAX: usize = 1024 * 1024;
/// TLS seals this much for each write, so the records are still in the processor's cache when the socket copies them.
const SEALED_AHEAD_BYTES: usize = 192 * 1024;
/// Time that a closing connection has to flush its last responses.
const CLOSE_FLUSH_US: u64 = 2_000_000;
/// Poll interval while a shard's mailbox is full.
const MAILBOX_WAIT: Duration = Duration::from_millis(1);

/// Poll interval for the close of a client whose socket is not read ([`Stream::is_blocked_by_long_poll`]).
const CLOSE_CHECK_US: u64 = 1_000_000;

/// Timer duration when no deadline is pending.
const FAR_AWAY: Duration = Duration::from_secs(3600);

/// While others wait for memory, a connection that holds some must transfer half of it in this time.
const HOLD_US_MAX: u64 = 5_000_000;
/// The same time before the login. A first send that waits behind a flood then still meets a client's timeout.
const UNAUTHENTICATED_HOLD_US_MAX: u64 = 2_000_000;
/// While others wait, a request may stay outside the budget for this many times the limit above.
const PRIVILEGED_HOLDS_MAX: u8 = 3;
/// The time for one request of a peer that is no client yet.
const UNAUTHENTICATED_REQUEST_US_MAX: u64 = 30_000_000;

/// The work of one pass through the loop, so that a turn has at most 64 steps.
const STEP_WORK_BYTES: usize = 16 * 1024;
/// The work for each byte that TLS or WebSocket consumes. A flood of empty frames consists of such bytes.
const FRAMING_WORK_BYTES: usize = 32;

/// The reports for one answer may take the whole fetch memory, and this much on a smaller node. A head with a
/// lower bound of its own can refuse in its protocol instead.
const ANSWER_BYTES_MIN: u64 = 96 * 1024 * 1024;

/// Limits on one connection.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub output_bytes_max: usize,
}

/// The reason that a connection ended, for the log and the metrics.
#[derive(Debug)]
pub enum End {
    /// The client closed the connection, or the node is stopping.
    Closed,
    /// Evicted to make room.
    Evicted,
    /// The client speaks HTTP/1, so the HTTP server takes the socket over (`visitors.rs`).
    Visits,
    /// The socket failed.
    Socket(io::Error),
    /// See [`Close::Reconnect`].
    Reconnect(String),
    /// A protocol violation or timeout.
    Fault(String),
}

/// The result of running a connection on one event loop.
pub enum Outcome {
    Ended(End),
    /// The connection migrates to another event loop.
    Migrates,
}

/// One connection, from accept to close.
pub struct Connection<S: Stream> {
    node: Arc<Node>,
    stream: TcpStream,
    tls: Option<Box<Tls>>,
    /// Received TLS bytes that are not decrypted yet.
    sealed: BytesMut,
    websocket: Option<Box<WebSocket>>,
    /// The first byte of plaintext has not arrived, and may open a WebSocket.
    is_silent: bool,
    /// The system probes the client after some silence (`listener.rs`).
    is_probed: bool,
    driver: Driver<S>,
    /// The last rebalancing round that this connection saw (`loops.rs`).
    rebalancing: usize,
    bounds: Bounds,
    share: Share,
    unsent: Unsent,
    input: BytesMut,
    allocation: Allocation,
    unfinished: Unfinished,
    /// Buffer size for the next read.
    read_bytes: usize,
    /// New bytes arrived since the session last parsed `input`.
    input_fresh: bool,
    /// The session stopped parsing because of backpressure, so `input` may hold complete requests.
    input_held: bool,
    /// The connection has requests to work on, and its owner has overdrawn the request memory.
    lacks_capacity: bool,
    /// The client has shut down its sending side.
    input_ended: bool,
    output: VecDeque<Bytes>,
    output_bytes: usize,
    /// The session may hold more output until `output` drains.
    output_is_ahead: bool,
    /// Time when the output last made progress or became non-empty.
    output_moved_us: u64,
    /// Bytes read and written since `moved_since_us`.
    moved_bytes: usize,
    /// Start of the current progress window. `None` while the connection holds no memory.
    moved_since_us: Option<u64>,
    /// The node has refused to read during the current progress window, so a stall is not the client's fault.
    read_held: bool,
    /// The progress windows in a row at whose end others waited for the privilege that this connection still has.
    privileged_holds: u8,
    /// Commands that await a reply.
    unanswered: usize,
    /// The node has requested a shutdown.
    stop_seen: bool,
    /// Finish pending requests and start no more, because the node is stopping or the client sent EOF.
    finishing: bool,
    /// The close reason, and the deadline for flushing the last responses.
    closing: Option<(End, u64)>,
    mail: Vec<ConnectionMail>,
}

enum Event {
    Delivered,
    Read(io::Result<usize>),
    Writable,
    Timer,
}

impl<S: Stream> Connection<S> {
    pub fn new(
        node: Arc<Node>,
        stream: TcpStream,
        tls: Option<Box<Tls>>,
        driver: Driver<S>,
        bounds: Bounds,
        share: Share,
    ) -> Connection<S> {
        Connection {
            node,
            stream,
            tls,
            sealed: BytesMut::new(),
            websocket: None,
            is_silent: true,
            is_probed: true,
            driver,
            rebalancing: 0,
            bounds,
            share,
            unsent: Unsent::default(),
            input: BytesMut::new(),
            allocation: Allocation::default(),
            unfinished: Unfinished::default(),
            read_bytes: READ_BYTES_MIN,
            input_fresh: false,
            input_held: false,
            lacks_capacity: false,
            input_ended: false,
            output: VecDeque::new(),
            output_bytes: 0,
            output_is_ahead: false,
            output_moved_us: 0,
            moved_bytes: 0,
            moved_since_us: None,
            read_held: false,
            privileged_holds: 0,
            unanswered: 0,
            stop_seen: false,
            finishing: false,
            closing: None,
            mail: Vec::new(),
        }
    }

    /// Registers the socket with the current event loop after a migration.
    ///
    /// # Errors
    /// The system cannot duplicate or register the file descriptor.
    pub fn arrive(&mut self) -> io::Result<()> {
        let socket = std::net::TcpStream::from(self.stream.as_fd().try_clone_to_owned()?);
        self.stream = TcpStream::from_std(socket)?;
        Ok(())
    }

    /// Releases everything but a socket whose client may still want to read the last answer.
    #[expect(clippy::boxed_local, reason = "a task that moves the connection out of its box keeps room for it")]
    pub fn into_socket(self: Box<Self>, end: &End) -> Option<TcpStream> {
        if let End::Visits = end {
            let Connection { node, stream, input, driver, .. } = *self;
            let peer = driver.arrival().peer;
            let endpoint = driver.arrival().endpoint.clone();
            let visitor = Visitor { stream: stream.into_std().ok()?, received: input.freeze(), peer, endpoint };
            if let Some(closed) = node.visitors.pass(visitor) {
                let requester =
                    Requester { address: Some(closed.ip()), protocol: Some("http"), ..Requester::default() };
                requester.refused("a connection", "HTTP connections", "closed: too many connections wait");
            }
            return None;
        }
        let has_said_all = self.output.is_empty() && matches!(end, End::Closed | End::Reconnect(_) | End::Fault(_));
        has_said_all.then_some(self.stream)
    }

    /// True if the session itself has ended the connection.
    pub fn has_finished(&self) -> bool {
        self.driver.session.poll_close().is_some()
    }

    /// Runs until the connection ends or must migrate.
    pub async fn run(&mut self) -> Outcome {
        let mut sleep = pin!(tokio::time::sleep(FAR_AWAY));
        let mut armed_us = u64::MAX;
        let mut read_work_bytes = 0;
        self.driver.start_turn();
        loop {
            self.node.loops.run_remote_wakeups();
            if self.node.loops.should_migrate(&mut self.rebalancing) {
                return Outcome::Migrates;
            }
            if let Some(line) = self.owners_line() {
                Box::pin(line.pass(&self.node.clock)).await;
            }
            if self.driver.is_limited() {
                // A quota of time must not pay for the commands of other connections.
                round::drain_listed(&self.node);
            }
            let now = self.node.clock.now();
            self.take_deliveries(now);
            self.lacks_capacity = self.share.is_overdrawn() && self.has_requests() && !self.share.may_expand();
            self.take_input(now);
            if !self.lacks_capacity {
                self.driver.answer_requests(now);
            }
            let has_read = read_work_bytes > 0;
            let is_short_read = has_read && read_work_bytes < READ_BYTES_MIN;
            self.driver.memory().spend(STEP_WORK_BYTES + std::mem::take(&mut read_work_bytes));
            self.answer_early(now);
            self.send_commands(now);
            // Taking output frees credit, which must reach the shards before this task waits.
            if self.collect_output(now) {
                self.send_commands(now);
            }
            self.close_if_ended(now);
            let written = self.write(now);
            self.charge_step(now);
            let all_taken = match written {
                Ok(all_taken) => all_taken,
                Err(error) => {
                    return Outcome::Ended(self.closing.take().map_or(End::Socket(error), |(end, _)| end));
                }
            };
            if let Some(end) = self.ended(now) {
                return Outcome::Ended(end);
            }
            if is_short_read && self.unfinished.bytes() > 0 {
                // Nagle's algorithm holds the client's next part until TCP acknowledges, which Linux delays by 40 ms.
                // A failure costs only that time.
                let _ = self.stream.set_quickack(true);
            }
            let has_output = all_taken && (!self.output.is_empty() || self.output_is_ahead);
            if has_output || self.driver.fetches.has_command() || self.input_wanted() || self.driver.memory().is_spent()
            {
                tokio::task::yield_now().await;
                while !self.driver.start_turn() {
                    tokio::task::yield_now().await;
                }
                continue;
            }
            if self.mailbox_full() {
                self.excuse_client();
                tokio::time::sleep(MAILBOX_WAIT).await;
                continue;
            }
            let wanted_us = self.next_timeout_us(now).min(self.driver.resume_us(now).unwrap_or(u64::MAX));
            if has_read && wanted_us <= now.mono_us {
                // A socket that is always readable would keep the timer from firing.
                self.handle_timer();
                continue;
            }
            if wanted_us < armed_us {
                armed_us = wanted_us;
                sleep.as_mut().reset(self.node.clock.instant(wanted_us).into());
            }
            let old_bytes = self.input.len();
            match self.event(now, sleep.as_mut()).await {
                Event::Delivered | Event::Writable => {}
                Event::Read(Ok(0)) => self.input_ended = true,
                Event::Read(Ok(count)) => {
                    self.track_read(count);
                    self.open_sealed();
                    self.open_frames(old_bytes);
                    self.allocation.track(&self.input);
                    read_work_bytes = count + FRAMING_WORK_BYTES * (old_bytes + count).saturating_sub(self.input.len());
                }
                Event::Read(Err(error)) => return Outcome::Ended(End::Socket(error)),
                Event::Timer => {
                    // An elapsed timer stays ready, so without a reset the loop would spin.
                    armed_us = u64::MAX;
                    sleep.as_mut().reset(tokio::time::Instant::now() + FAR_AWAY);
                    self.handle_timer();
                }
            }
        }
    }

    /// Keeps a connection whose socket has failed until its appends are answered. A client may publish and leave
    /// without awaiting an answer, and only the connection can take its records to a partition that has just moved.
    pub async fn finish_appends(&mut self) {
        let deadline = self.node.clock.instant(self.node.clock.mono_us() + CLOSE_FLUSH_US).into();
        while self.driver.flow.redirects.has_open_appends() && self.node.shards.len() > 1 && self.closing.is_none() {
            let mailbox = &self.driver.mailbox;
            if tokio::time::timeout_at(deadline, poll_fn(|context| mailbox.poll(context, true))).await.is_err() {
                return;
            }
            let now = self.node.clock.now();
            self.take_deliveries(now);
            self.driver.flush(now);
        }
    }

    fn owners_line(&mut self) -> Option<Arc<StepQueue>> {
        let long_steps = self.node.loops.long_steps().filter(|steps| steps.has_wait_queues())?;
        long_steps.wait_queue(&self.driver.owner(), self.node.clock.mono_us()).inspect(|_| self.excuse_client())
    }

    fn charge_step(&self, began: Now) {
        let ended_us = self.node.clock.mono_us();
        if ended_us - began.mono_us >= long_steps::LONG_US
            && let Some(long_steps) = self.node.loops.long_steps()
        {
            round::track_long_work(ended_us);
            long_steps.charge(self.driver.owner(), began.mono_us, ended_us);
        }
    }

    /// True if requests wait in the input, or in the session for their login.
    fn has_requests(&self) -> bool {
        !self.input.is_empty() || self.driver.session.arriving_bytes() > 0
    }

    fn take_deliveries(&mut self, now: Now) {
        let mut arrived = std::mem::take(&mut self.mail);
        let pending = self.driver.mailbox.take(&mut arrived);
        if pending.close_asked {
            // Close without flushing. The request stays set until the task ends.
            self.closing = Some((self.closing.take().map_or(End::Evicted, |(end, _)| end), now.mono_us));
        }
        if pending.finish_asked && !std::mem::replace(&mut self.stop_seen, true) {
            self.finishing |= !self.driver.session.handle_stop(now);
        }
        if pending.mail {
            let catalog = self.node.catalog.load();
            for mail in arrived.drain(..) {
                if let ConnectionMail::Lost(shard) = mail {
                    self.driver.release_held();
                    self.send_commands(now);
                    self.driver.take_loss(shard).into_iter().for_each(|reply| self.deliver(now, &catalog, reply));
                }
                self.deliver(now, &catalog, mail);
            }
        }
        if !S::IS_MOSTLY_IDLE && arrived.capacity() <= KEPT_MAIL_MAX {
            self.mail = arrived;
        }
    }

    fn deliver(&mut self, now: Now, catalog: &Catalog, mail: ConnectionMail) {
        if let ConnectionMail::Reply(request_id, reply) = &mail
            && !self.driver.flow.redirects.claims(*request_id, reply)
        {
            self.track_reply(now, reply);
        }
        if matches!(mail, ConnectionMail::Access) {
            self.check_revocation();
        }
        self.driver.deliver(now, catalog, mail);
        while let Some((request_id, reply)) = self.driver.flow.redirects.poll_reply() {
            self.track_reply(now, &reply);
            self.driver.deliver_to_session(now, catalog, ConnectionMail::Reply(request_id, reply));
        }
    }

    #[inline]
    fn track_reply(&mut self, now: Now, reply: &kernel::Reply) {
        self.unanswered = self.unanswered.saturating_sub(1);
        if let Some(took_us) = self.unsent.track_reply(now.mono_us, reply) {
            self.node.metrics.fetch_read.add_us(took_us);
        }
    }

    /// The session accepts requests only while their responses can be buffered.
    fn may_take_input(&self) -> bool {
        self.closing.is_none()
            && !self.finishing
            && !self.lacks_capacity
            && self.output_bytes <= self.bounds.output_bytes_max
            && self.driver.wants_input()
    }

    /// Whether the session has unparsed input and may parse it.
    fn input_wanted(&self) -> bool {
        ((self.input_fresh && !self.input.is_empty()) || self.input_held) && self.may_take_input()
    }

    fn take_input(&mut self, now: Now) {
        if self.input_wanted() {
            self.input_fresh = false;
            let catalog = self.node.catalog.load();
            self.driver.renew_access(now, &catalog);
            let offered_bytes = self.input.len();
            self.driver.session.handle_input(now, &catalog, &mut self.input);
            self.input_held = !self.driver.session.wants_input() || self.driver.memory().is_spent();
            if self.input.len() < offered_bytes && self.input.len() == self.unfinished.bytes() {
                // In a stream of equal requests, each read can end at the same place.
                self.unfinished.forget();
            }
            self.allocation.trim(&mut self.input);
        }
        if self.input_ended && !self.finishing && !self.input_wanted() && self.may_take_input() {
            self.finishing = true;
        }
    }

    /// Charges the connection's requests, and `output_bytes` of responses, to its owner.
    fn pay_for_requests(&mut self, now: Now, output_bytes: usize) {
        let session = &self.driver.session;
        let layer_bytes = self.websocket.as_ref().map_or(0, |websocket| websocket.held_bytes())
            + self.tls.as_ref().map_or(0, |tls| tls.held_bytes());
        let buffered_bytes = self.input.len() + layer_bytes;
        self.unfinished.track(now.mono_us, buffered_bytes + session.unfinished_bytes());
        let spare_bytes = self.allocation.spare_bytes(&self.input);
        let waiting_bytes = self.driver.held_input_bytes().unwrap_or(0) + self.driver.flow.parked_bytes();
        let input_bytes = buffered_bytes + session.arriving_bytes() + waiting_bytes;
        let held = Held { input_bytes, spare_bytes, output_bytes };
        if self.share.set(held).is_err() {
            self.closing = Some((End::Evicted, now.mono_us));
        } else if output_bytes >= request_memory::STEP_BYTES && self.share.is_excessive() {
            let reason = "the user's unread responses exceed its share of the memory";
            self.expel(now, request_memory::SETTING, reason.to_owned());
        }
        if !self.share.is_privileged() {
            self.privileged_holds = 0;
        }
    }

    /// The node does not read for now, so the rest of the client's request may be waiting in the socket.
    fn excuse_client(&mut self) {
        self.read_held = true;
        self.unfinished.forget();
    }

    /// Completes a long poll with the records that it has, if other connections wait for memory.
    fn answer_early(&mut self, now: Now) {
        if self.driver.fetches.is_wanted() && !self.unsent.is_reading() && self.driver.session.held_bytes() > 0 {
            let catalog = self.node.catalog.load();
            self.driver.session.handle_event(now, &catalog, contract::Event::MemoryPressure);
        }
    }

    fn send_commands(&mut self, now: Now) {
        while let Some(submission) = self.driver.poll_command(now) {
            self.unanswered += usize::from(submission.command.is_answered());
            self.unsent.track_command(now.mono_us, &submission.command);
            self.driver.submit(submission);
        }
        self.driver.flush(now);
    }

    /// Moves the session's output to the write queue. Returns whether any output was added.
    fn collect_output(&mut self, now: Now) -> bool {
        let before = self.output_bytes;
        self.put_websocket_reply(now);
        loop {
            self.output_is_ahead = self.output_bytes >= S::OUTPUT_AHEAD_BYTES_MAX;
            if self.output_is_ahead {
                break;
            }
            let Some(chunk) = self.driver.session.poll_output(now) else { break };
            if chunk.is_empty() {
                continue;
            }
            match self.websocket.as_ref().map(|websocket| websocket.header(chunk.len())) {
                None => self.put_plain(now, chunk),
                Some(Some(header)) => [header.into(), chunk].into_iter().for_each(|chunk| self.put_plain(now, chunk)),
                // No data may follow a Close frame.
                Some(None) => {}
            }
        }
        let has_arrivals = self.driver.fetches.arrived_bytes() > 0;
        let grown_to = Some(self.output_bytes);
        self.unsent.track_collected(self.driver.session.held_bytes(), has_arrivals, grown_to.filter(|to| *to > before));
        self.driver.report(now);
        if self.is_probed && self.driver.session.may_sleep() {
            // A socket that refuses the change has failed, and the next read reports that.
            let _ = socket2::SockRef::from(&self.stream).set_keepalive(false);
            self.is_probed = false;
        }
        self.output_bytes > before
    }

    fn put_output(&mut self, now: Now, chunk: Bytes) {
        if self.output.is_empty() {
            self.output_moved_us = now.mono_us;
        }
        self.output_bytes += chunk.len();
        self.output.push_back(chunk);
    }

    /// Queues plaintext, through TLS if the connection has TLS.
    fn put_plain(&mut self, now: Now, chunk: Bytes) {
        match &mut self.tls {
            None => self.put_output(now, chunk),
            // `write` seals the chunk later, so the client decrypts the start of a response while the rest is sealed.
            Some(tls) if tls.is_established() => {
                tls.unsealed_count += 1;
                self.put_output(now, chunk);
            }
            Some(tls) => {
                tls.seal(&chunk);
                self.put_sealed(now);
            }
        }
    }

    fn put_websocket_reply(&mut self, now: Now) {
        let has_capacity = self.output_bytes < S::OUTPUT_AHEAD_BYTES_MAX;
        if let Some(reply) = self.websocket.as_mut().and_then(|websocket| websocket.take_reply(has_capacity)) {
            self.put_plain(now, reply);
        }
    }

    /// Replaces the WebSocket frames behind the first `old_bytes` of the input with their payload.
    fn open_frames(&mut self, old_bytes: usize) {
        // One byte does not tell `POST` from the preface of HTTP/2.
        if self.is_silent && !self.input.is_empty() && self.input[..] != *b"P" {
            self.is_silent = false;
            if self.input[0] == websocket::FIRST_BYTE && !S::WEBSOCKET_SUBPROTOCOLS.is_empty() {
                self.websocket = Some(Box::new(WebSocket::new(S::WEBSOCKET_SUBPROTOCOLS)));
            } else if visitors::opens_request(&self.input)
                && self.tls.is_none()
                && self.driver.arrival().endpoint.protocol.setting("grpc_bind").is_some()
            {
                self.closing.get_or_insert((End::Visits, self.node.clock.mono_us()));
            } else if self.tls.is_none() && client_hello::opens_handshake(&self.input) {
                self.closing
                    .get_or_insert((End::Fault(client_hello::UNEXPECTED.to_owned()), self.node.clock.mono_us()));
            } else if proxy_header::is_header(&self.input) {
                self.closing
                    .get_or_insert((End::Fault(proxy_header::UNEXPECTED.to_owned()), self.node.clock.mono_us()));
            }
        }
        let Some(websocket) = &mut self.websocket else { return };
        let frames = self.input[old_bytes..].to_vec();
        self.input.truncate(old_bytes);
        let opened = websocket.open(&frames, &mut self.input);
        self.input_ended |= websocket.has_ended();
        if websocket.is_foreign_page() {
            self.driver.distrust();
        }
        if let Err(why) = opened {
            self.closing.get_or_insert((End::Fault(format!("WebSocket: {why}")), self.node.clock.mono_us()));
        }
    }

    /// Queues pending TLS records before the chunks that are not sealed yet.
    fn put_sealed(&mut self, now: Now) {
        let Some(tls) = &mut self.tls else { return };
        if let Some(chunk) = tls.take() {
            let at = self.output.len() - tls.unsealed_count;
            self.put_output(now, chunk);
            self.output.make_contiguous()[at..].rotate_right(1);
        }
    }

    /// Closes the connection if a list that is newer than its handshake has revoked the client's certificate.
    fn check_revocation(&mut self) {
        if let (Some(tls), Some(offer)) = (&mut self.tls, &self.driver.arrival().endpoint.tls)
            && tls.is_newly_revoked(offer)
        {
            self.driver.memory().refused("its connection", "tls_client_crl", "closed: the certificate is revoked");
            self.driver.mailbox.ask_close();
        }
    }

    fn open_sealed(&mut self) {
        let Some(tls) = &mut self.tls else { return };
        if tls.is_declined(&self.sealed) {
            (self.tls, self.driver.is_tls) = (None, false);
            return std::mem::swap(&mut self.sealed, &mut self.input);
        }
        let was_established = tls.is_established();
        let opened = tls.open(&mut self.sealed, &mut self.input);
        if !was_established
            && tls.is_established()
            && let Some(subject) = tls.client_subject()
        {
            self.driver.certify(self.node.clock.now(), subject);
            self.check_revocation();
        }
        let now = self.node.clock.now();
        self.put_sealed(now);
        if let Err(why) = opened
            && self.closing.is_none()
        {
            self.closing = Some((End::Fault(format!("TLS: {why}")), now.mono_us + CLOSE_FLUSH_US));
        }
    }

    fn close_if_ended(&mut self, now: Now) {
        if self.closing.is_none()
            && !self.waits_for_debt()
            && let Some(over) = self.driver.session.poll_close()
        {
            let end = match over {
                Close::Done => End::Closed,
                Close::Reconnect(reason) => End::Reconnect(reason),
                Close::Fault(reason) => End::Fault(reason),
            };
            self.closing = Some((end, now.mono_us + CLOSE_FLUSH_US));
        }
        // The layers say goodbye after the session's last bytes. Each layer ignores a repeated call.
        if self.closing.is_some() && !self.output_is_ahead {
            self.websocket.iter_mut().for_each(|websocket| websocket.send_close());
            self.put_websocket_reply(now);
            // After an error, the next write ends the connection.
            if let Some(tls) = &mut self.tls
                && tls.seal_next(&mut self.output, &mut self.output_bytes, usize::MAX).is_ok()
            {
                tls.send_close_notify();
            }
            self.put_sealed(now);
        }
    }

    /// Writes up to `WRITE_BYTES_MAX`. Returns `false` if the socket would block.
    fn write(&mut self, now: Now) -> io::Result<bool> {
        let mut capacity = WRITE_BYTES_MAX;
        let mut all_taken = true;
        while !self.output.is_empty() && capacity > 0 {
            let mut ready_count = CHUNKS_MAX;
            if let Some(tls) = &mut self.tls {
                if tls.unsealed_count == self.output.len() {
                    tls.seal_next(&mut self.output, &mut self.output_bytes, SEALED_AHEAD_BYTES)?;
                }
                ready_count = self.output.len() - tls.unsealed_count;
            }
            let mut slices = [IoSlice::new(&[]); CHUNKS_MAX];
            let count = offer(&mut slices, &self.output, capacity).min(ready_count);
            match self.stream.try_write_vectored(&slices[..count]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.driver.track_sent(written);
                    self.output_moved_us = now.mono_us;
                    self.track_written(written);
                    capacity -= written;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    all_taken = false;
                    break;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        // The goodbyes of TLS and WebSocket are chunks too, and would make the session's last chunk look unsent.
        if self.closing.is_none() || self.output.is_empty() {
            self.driver.session.handle_sent(self.output.len());
        }
        self.settle_fetches(now);
        // Records count only against fetch memory, so stalled consumers cannot block producers.
        self.pay_for_requests(now, self.output_bytes - self.unsent.leaving_bytes());
        match (self.share.holds(), self.moved_since_us) {
            (true, None) => self.start_window(now),
            (false, Some(_)) => self.moved_since_us = None,
            _ => {}
        }
        Ok(all_taken)
    }

    /// Puts the answers that have not left on the connection's account.
    fn settle_fetches(&mut self, now: Now) {
        if self.unsent.gathered_bytes() > 0 {
            if self.unanswered == 0 || self.driver.session.waits_for_others() {
                self.unsent.forget_gathered();
            } else if self.unsent.gathered_bytes() as u64 > self.node.fetch_memory.bytes_max().max(ANSWER_BYTES_MIN) {
                self.expel(now, fetch_memory::SETTING, "one answer needs more than the whole fetch memory".to_owned());
            }
        }
        self.driver.settle_fetches(self.unsent.settle(now.mono_us), self.unsent.readiness());
    }

    fn start_window(&mut self, now: Now) {
        (self.moved_bytes, self.moved_since_us, self.read_held) = (0, Some(now.mono_us), false);
    }

    fn window_end_us(&self) -> Option<u64> {
        let hold_us = if self.driver.memory().is_unauthenticated() { UNAUTHENTICATED_HOLD_US_MAX } else { HOLD_US_MAX };
        self.moved_since_us.map(|since_us| since_us + hold_us)
    }

    /// Whether the client was too slow for its request memory in the window that ends, while others want that memory.
    fn hogs_request_memory(&mut self) -> bool {
        let is_wanted = self.share.is_wanted();
        // A request that a shard has parked has arrived whole, so its client owes nothing.
        let lingers = self.share.is_privileged() && !self.driver.flow.is_paused();
        self.privileged_holds = if is_wanted && lingers { self.privileged_holds + 1 } else { 0 };
        let output_bytes = self.output_bytes - self.unsent.leaving_bytes();
        // A client that waits for the broker is not stalling.
        let pending_bytes = match (self.read_held, self.unanswered) {
            (true, _) => output_bytes,
            (false, 0) => self.share.live_bytes(),
            (false, _) => output_bytes + self.unfinished.bytes(),
        };
        is_wanted && (self.moved_bytes < pending_bytes / 2 || self.privileged_holds >= PRIVILEGED_HOLDS_MAX)
    }

    fn request_end_us(&self) -> Option<u64> {
        let since_us = self.unfinished.since_us()?;
        let us_max = self.node.settings.request_us_max();
        let is_client = self.driver.session.is_established();
        Some(since_us.saturating_add(if is_client { us_max } else { us_max.min(UNAUTHENTICATED_REQUEST_US_MAX) }))
    }

    /// Closes the connection at once, because the client has broken the limit in `setting`.
    fn expel(&mut self, now: Now, setting: &'static str, reason: String) {
        self.driver.memory().refused("its connection", setting, format_args!("closed: {reason}"));
        self.closing = Some((End::Fault(reason), now.mono_us));
    }

    fn track_written(&mut self, mut count: usize) {
        self.output_bytes -= count;
        self.moved_bytes += count;
        while count > 0 {
            let Some(chunk) = self.output.front_mut() else { return };
            self.unsent.track_written(count.min(chunk.len()), count >= chunk.len());
            if count < chunk.len() {
                chunk.advance(count);
                return;
            }
            count -= chunk.len();
            self.output.pop_front();
        }
    }

    fn ended(&mut self, now: Now) -> Option<End> {
        if let Some((_, give_up_us)) = &self.closing {
            // Respond to the requests that preceded the fault.
            let all_said = self.output.is_empty() && !self.output_is_ahead && self.unanswered == 0;
            if all_said || *give_up_us <= now.mono_us {
                return self.closing.take().map(|(end, _)| end);
            }
            return None;
        }
        // A group join can take minutes, so do not wait for it after EOF or during shutdown.
        let unanswered = self.unanswered > 0
            && (!self.driver.session.waits_for_others() || self.driver.flow.redirects.has_open_appends());
        (self.finishing && !unanswered && self.output.is_empty() && !self.waits_for_debt()).then_some(End::Closed)
    }

    /// A client may publish and leave without awaiting an answer. Its quota must not lose that message.
    fn waits_for_debt(&self) -> bool {
        self.driver.held_input_bytes().is_some() && !self.stop_seen
    }

    fn mailbox_full(&self) -> bool {
        self.node.shards.has_full_mailbox()
            || self.node.forwarding.get().is_some_and(|it| it.is_congested() && !self.driver.is_hurried())
    }

    /// A reply ends this wait, so the connection need not poll.
    fn has_backlog(&self) -> bool {
        let connection = self.driver.session.ctx().connection;
        self.node
            .forwarding
            .get()
            .is_some_and(|forwarding| !self.driver.is_hurried() && forwarding.must_pause(connection))
    }

    fn next_timeout_us(&self, now: Now) -> u64 {
        if let Some((_, give_up_us)) = &self.closing {
            // The session's expired timeouts are no longer handled and would make the loop spin.
            return *give_up_us;
        }
        let mut next_us = self.driver.session.poll_timeout().unwrap_or(u64::MAX);
        if !self.output.is_empty() {
            next_us = next_us.min(self.output_moved_us.saturating_add(self.node.settings.write_stall_us()));
        }
        if self.driver.session.is_blocked_by_long_poll() {
            next_us = next_us.min(now.mono_us + CLOSE_CHECK_US);
        }
        if let Some(end_us) = self.unsent.round_end_us() {
            next_us = next_us.min(end_us);
        }
        next_us.min(self.window_end_us().unwrap_or(u64::MAX)).min(self.request_end_us().unwrap_or(u64::MAX))
    }

    fn handle_timer(&mut self) {
        let now = self.node.clock.now();
        if self.closing.is_some() {
            return;
        }
        self.finishing |= self.driver.session.is_blocked_by_long_poll() && self.has_client_closed();
        if self.window_end_us().is_some_and(|end_us| end_us <= now.mono_us) {
            let reason = "the client stalled while holding memory that other connections need";
            if self.hogs_request_memory() {
                return self.expel(now, request_memory::SETTING, reason.to_owned());
            }
            self.start_window(now);
        }
        if self.request_end_us().is_some_and(|end_us| end_us <= now.mono_us) {
            return self.expel(now, "connections.request_ms_max", "a request did not arrive in time".to_owned());
        }
        let is_wanted = self.driver.fetches.is_wanted();
        let is_privileged = self.driver.fetches.is_privileged();
        let stalled_us = now.mono_us.saturating_sub(self.output_moved_us);
        if !self.output.is_empty() && stalled_us >= self.node.settings.write_stall_us() {
            let reason = format!("the client read no output for {} ms", stalled_us / 1000);
            self.expel(now, "connections.write_stall_ms", reason);
        } else if self.unsent.is_too_slow(now.mono_us, is_wanted, is_privileged) {
            let reason = "the client reads records too slowly while other connections wait for memory";
            self.expel(now, fetch_memory::SETTING, reason.to_owned());
        } else if self.driver.session.poll_timeout().is_some_and(|at| at <= now.mono_us) {
            self.driver.handle_timeout(now);
        }
    }

    /// True once the client's FIN or reset has arrived, even behind unread bytes.
    fn has_client_closed(&self) -> bool {
        let readiness = pin!(self.stream.ready(Interest::READABLE)).poll(&mut Context::from_waker(Waker::noop()));
        matches!(readiness, Poll::Ready(Ok(ready)) if ready.is_read_closed())
    }

    fn track_read(&mut self, count: usize) {
        self.driver.track_received(count);
        self.input_fresh = true;
        self.moved_bytes += count;
        if count >= self.read_bytes {
            self.read_bytes = (2 * self.read_bytes).min(READ_BYTES_MAX);
        } else if count < self.read_bytes / 4 {
            self.read_bytes = (self.read_bytes / 2).max(READ_BYTES_MIN);
        }
    }

    /// Waits for mail, memory, socket readiness or the timer.
    async fn event(&mut self, now: Now, mut sleep: Pin<&mut Sleep>) -> Event {
        if self.input.is_empty() {
            // An idle connection holds no buffer.
            self.input = BytesMut::new();
        }
        if S::IS_MOSTLY_IDLE && self.output.is_empty() {
            self.output = VecDeque::new();
        }
        if self.sealed.is_empty() {
            self.sealed = BytesMut::new();
        }
        let wants_read =
            !self.input_ended && self.may_take_input() && !self.driver.is_paused(now) && !self.has_backlog();
        if !wants_read {
            self.excuse_client();
        }
        let is_limited = self.driver.is_limited() || self.driver.memory().is_unauthenticated();
        let step_bytes = if is_limited { READ_BYTES_MIN } else { 2 * READ_BYTES_MAX };
        let wants_write = !self.output.is_empty();
        let wants_capacity = self.lacks_capacity;
        let Connection { driver, stream, tls, sealed, share, input, stop_seen, read_bytes, read_held, .. } = self;
        let input = if tls.is_some() { sealed } else { input };
        poll_fn(|context| {
            if driver.mailbox.poll(context, *stop_seen).is_ready() {
                return Poll::Ready(Event::Delivered);
            }
            if wants_write {
                match stream.poll_write_ready(context) {
                    Poll::Ready(Ok(())) => return Poll::Ready(Event::Writable),
                    Poll::Ready(Err(error)) => return Poll::Ready(Event::Read(Err(error))),
                    Poll::Pending => {}
                }
            }
            if wants_capacity && share.may_read(context) > 0 {
                return Poll::Ready(Event::Delivered);
            }
            if wants_read {
                match stream.poll_read_ready(context) {
                    Poll::Ready(Ok(())) => {
                        let most = share.may_read(context).min(step_bytes);
                        *read_held |= most == 0;
                        if most > 0 {
                            input.reserve((*read_bytes).min(most));
                            let mut capacity = input.limit(most);
                            let read = pin!(stream.read_buf(&mut capacity));
                            if let Poll::Ready(outcome) = read.poll(context) {
                                return Poll::Ready(Event::Read(outcome));
                            }
                            // The readiness was stale, and the wait may be long.
                            if input.is_empty() {
                                *input = BytesMut::new();
                            }
                            if share.is_privileged() {
                                // The next step returns the privilege, or sets its deadline.
                                return Poll::Ready(Event::Delivered);
                            }
                        }
                    }
                    Poll::Ready(Err(error)) => return Poll::Ready(Event::Read(Err(error))),
                    Poll::Pending => {}
                }
            }
            driver.start_turn();
            sleep.as_mut().poll(context).map(|()| Event::Timer)
        })
        .await
    }
}

/// Fills `slices` with up to `capacity` bytes from the front of `output`. Returns the number of slices used.
fn offer<'a>(slices: &mut [IoSlice<'a>], output: &'a VecDeque<Bytes>, mut capacity: usize) -> usize {
    let mut count = 0;
    for (slice, chunk) in slices.iter_mut().zip(output) {
        if capacity == 0 {
            break;
        }
        let chunk = &chunk[..chunk.len().min(capacity)];
        *slice = IoSlice::new(chunk);
        capacity -= chunk.len();
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_task_of_a_connection_is_small() {
        type Device = Connection<head_mqtt::Connection>;
        fn future_bytes<'a, F>(_run: impl Fn(&'a mut Device) -> F) -> usize {
            size_of::<F>()
        }
        let sizes = [future_bytes(Device::run), size_of::<Device>() - size_of::<head_mqtt::Connection>()];
        assert!(sizes[0] <= 384 && sizes[1] <= 1_264, "{sizes:?}");
    }

    #[test]
    fn a_write_offers_at_most_the_first_mebibyte() {
        let sizes =
            [vec![3 * WRITE_BYTES_MAX], vec![10; 100], vec![400_000; 7], vec![0, 5, 0, WRITE_BYTES_MAX, 1], vec![]];
        for sizes in sizes {
            let mut left: Vec<u8> = (0..sizes.iter().sum::<usize>()).map(|index| (index / 3) as u8).collect();
            let mut whole = Bytes::from(left.clone());
            let output: VecDeque<Bytes> = sizes.iter().map(|size| whole.split_to(*size)).collect();
            let mut slices = [IoSlice::new(&[]); CHUNKS_MAX];
            let count = offer(&mut slices, &output, WRITE_BYTES_MAX);
            let offered: Vec<u8> = slices[..count].iter().flat_map(|slice| slice.iter().copied()).collect();
            let most: usize = sizes.iter().take(CHUNKS_MAX).sum();
            assert_eq!(offered.len(), most.min(WRITE_BYTES_MAX), "{sizes:?}");
            left.truncate(offered.len());
            assert_eq!(offered, left, "in order, and nothing is left out");
        }
    }
}
