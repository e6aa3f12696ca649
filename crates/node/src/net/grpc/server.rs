// SPDX-License-Identifier: Apache-2.0
//! The HTTP/2 side of one gRPC connection: turns bytes into a service's requests, and its answers into bytes.
//!
//! Owns: the open calls, and these defences.
//!
//! | flood | defence |
//! |---|---|
//! | many streams | `STREAMS_MAX`; each stream is charged to the node's budget |
//! | rapid reset (CVE-2023-44487) | a burst of `RESETS_MAX` and 100 resets a second, then GOAWAY |
//! | endless headers | `HEADER_BYTES_MAX`, from which the library also limits CONTINUATION frames |
//! | pings or settings (CVE-2019-9512, -9515) | a burst of `PINGS_MAX` and ten a second, then GOAWAY |
//! | any small frames | each frame counts as a request against the connection's turn |
//! | pings or settings without reading | input pauses at `OUTPUT_BYTES_MAX` |
//! | tiny or closed windows | answers stay in the service; a stalled client is disconnected |
//! | many incomplete messages | `ARRIVING_BYTES_MAX`, and the node's request memory |
//!
//! Must not know: sockets, TLS, any particular service. Source: RFC 9113, section 10.5.

use super::call::{Abort, Call, MEDIA_TYPE};
use super::frames::FrameCounter;
use super::pipe::{Payload, Pipe};
use bytes::{Bytes, BytesMut};
use contract::grpc::{Code, MESSAGE_BYTES_MAX, Request, Service, Status};
use contract::memory::{Charge, REQUEST_WORK_BYTES};
use contract::{CallId, Close, Part};
use h2::server::{Builder, Connection, Handshake, SendResponse};
use h2::{Reason, RecvStream};
use kernel::Catalog;
use model::Now;
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

/// The library refuses further streams. Clients know this limit and queue their calls.
const STREAMS_MAX: usize = 4096;
/// A client may cancel all its calls at once.
const RESETS_MAX: usize = STREAMS_MAX;
const RESET_US: u64 = 10_000;
/// Clients measure their bandwidth with a ping for each answer, so an answer to a user forgives all pings.
const PINGS_MAX: u64 = 256;
const PING_US: u64 = 100_000;
const HEADER_BYTES_MAX: u32 = 16 * 1024;
const WINDOW_BYTES: u32 = 4 * 1024 * 1024;
const ARRIVING_BYTES_MAX: usize = 4 * MESSAGE_BYTES_MAX;
const OUTPUT_BYTES_MAX: usize = 1024 * 1024;
/// The library gets input in slices of this size, so no bound is exceeded by more than one slice.
const SLICE_BYTES: usize = 16 * 1024;
/// A slice can open a stream with every twelfth byte, before the service can ask for a login.
const UNAUTHENTICATED_SLICE_BYTES: usize = 1024;
/// The library's two frame buffers and two header tables.
const CONNECTION_BYTES: usize = 40 * 1024;
/// The state of a stream in the library and in this module.
const STREAM_BYTES: usize = 1024;

const ROUND_MS: u64 = 5000;
/// A client stalls if its windows admit less than this in a round while answers wait.
const MOVED_BYTES_MIN: usize = 32 * 1024;
/// The connection ends after this many stalled rounds. One round suffices while other clients wait for memory.
const STALLED_ROUNDS_MAX: u32 = 6;

pub struct Server<S: Service> {
    pub service: S,
    pub throttled_until_us: u64,
    phase: Phase,
    pipe: Pipe,
    calls: BTreeMap<CallId, Call>,
    /// The requests of the last slice that the service has not taken yet.
    requests: VecDeque<(CallId, Request<S::Metadata>)>,
    arriving_bytes: usize,
    charge: Charge,
    /// Each reset moves this time `RESET_US` further into the future.
    resets_forgiven_us: u64,
    pings_forgiven_us: u64,
    frames: FrameCounter,
    /// Set while answers wait for flow-control credit.
    stall: Option<Stall>,
    /// The library has frames to write.
    is_dirty: bool,
    /// The number of chunks that the driver has taken.
    taken_count: usize,
    /// The calls with an answer in a chunk that has not left the node, each with the number of that chunk.
    leaving: VecDeque<(usize, CallId)>,
}

enum Phase {
    Preface(Box<Handshake<Pipe, Payload>>),
    Open(Box<Connection<Pipe, Payload>>),
    Closed(Close),
}

struct Stall {
    round_end_us: u64,
    round_count: u32,
}

impl<S: Service> Server<S> {
    pub fn new(service: S, mut charge: Charge) -> Server<S> {
        let pipe = Pipe::default();
        let phase = match charge.try_resize(CONNECTION_BYTES) {
            Ok(()) => Phase::Preface(Box::new(handshake(pipe.clone()))),
            Err(_) => Phase::Closed(Close::Fault("the node has no memory for an HTTP/2 connection".to_owned())),
        };
        Server {
            service,
            throttled_until_us: 0,
            phase,
            pipe,
            calls: BTreeMap::new(),
            requests: VecDeque::new(),
            arriving_bytes: 0,
            charge,
            resets_forgiven_us: 0,
            pings_forgiven_us: 0,
            frames: FrameCounter::default(),
            stall: None,
            is_dirty: false,
            taken_count: 0,
            leaving: VecDeque::new(),
        }
    }

    pub fn wants_input(&self) -> bool {
        let is_open = !matches!(self.phase, Phase::Closed(_));
        is_open && self.service.wants_input() && self.pipe.lock().output.len() < OUTPUT_BYTES_MAX
    }

    pub fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut) {
        let slice_bytes = if self.service.is_established() { SLICE_BYTES } else { UNAUTHENTICATED_SLICE_BYTES };
        while self.wants_input() && !self.charge.memory().is_spent() {
            match self.requests.pop_front() {
                Some((id, request)) if self.calls.contains_key(&id) => {
                    self.service.handle_request(now, catalog, id, request);
                }
                Some(_) => {}
                None if input.is_empty() => return self.requests.shrink_to(8),
                None => self.read_slice(now, input.split_to(input.len().min(slice_bytes))),
            }
        }
    }

    /// Returns the frames of all ready answers as one chunk, so that many calls share one write.
    pub fn poll_output(&mut self, now: Now) -> Option<Bytes> {
        while self.held_bytes() < OUTPUT_BYTES_MAX
            && let Some(Part { call: id, answer, is_last }) = self.service.poll_answer()
        {
            self.is_dirty = true;
            match self.calls.get_mut(&id).map(|call| call.write(&self.pipe, id, answer, is_last)) {
                Some(Err(_)) => self.abort(now, id, Abort::Reset),
                Some(Ok(())) if is_last => drop(self.remove(id)),
                Some(Ok(())) | None => {}
            }
        }
        if std::mem::take(&mut self.is_dirty) {
            self.advance(now);
            self.cancel_discarded(now);
        }
        let mut buffers = self.pipe.lock();
        if buffers.queued_bytes == 0 {
            self.stall = None;
        } else if self.stall.is_none() {
            buffers.moved_bytes = 0;
            self.stall = Some(Stall { round_end_us: now.mono_us_after_ms(ROUND_MS), round_count: 0 });
        }
        self.taken_count += usize::from(!buffers.output.is_empty());
        self.leaving.extend(buffers.written.drain(..).map(|id| (self.taken_count, id)));
        (!buffers.output.is_empty()).then(|| std::mem::take(&mut buffers.output).freeze())
    }

    pub fn handle_sent(&mut self, unsent_count: usize) {
        while let Some((_, id)) = self.leaving.pop_front_if(|(chunk, _)| *chunk + unsent_count <= self.taken_count) {
            self.service.handle_delivered(id);
        }
    }

    /// A client may reset a call whose last part waits inside the library.
    fn cancel_discarded(&mut self, now: Now) {
        let discarded = std::mem::take(&mut self.pipe.lock().discarded);
        discarded.into_iter().for_each(|id| self.service.handle_cancel(now, id));
    }

    pub fn poll_timeout(&self) -> Option<u64> {
        self.stall.as_ref().map(|stall| stall.round_end_us)
    }

    pub fn handle_timeout(&mut self, now: Now) {
        let Some(stall) = self.stall.as_mut().filter(|stall| stall.round_end_us <= now.mono_us) else { return };
        let moved_bytes = std::mem::take(&mut self.pipe.lock().moved_bytes);
        // While the broker pauses the input, the client's credit cannot arrive.
        let is_received = self.service.wants_input() && self.throttled_until_us <= now.mono_us;
        let has_stalled = moved_bytes < MOVED_BYTES_MIN && is_received;
        stall.round_count = if has_stalled { stall.round_count + 1 } else { 0 };
        stall.round_end_us = now.mono_us_after_ms(ROUND_MS);
        self.expel_if_stalled(now, STALLED_ROUNDS_MAX);
    }

    pub fn handle_memory_pressure(&mut self, now: Now) {
        self.expel_if_stalled(now, 1);
    }

    /// Sends GOAWAY, so that the client starts its next calls on another connection.
    pub fn handle_stop(&mut self) {
        if let Phase::Open(connection) = &mut self.phase {
            connection.graceful_shutdown();
            self.is_dirty = true;
        }
    }

    pub fn poll_close(&self) -> Option<Close> {
        if let Phase::Closed(close) = &self.phase { Some(close.clone()) } else { None }
    }

    pub fn arriving_bytes(&self) -> usize {
        self.arriving_bytes
    }

    pub fn held_bytes(&self) -> usize {
        let buffers = self.pipe.lock();
        buffers.queued_bytes + buffers.output.len()
    }

    fn read_slice(&mut self, now: Now, mut slice: BytesMut) {
        let counts = self.frames.count(&mut slice);
        self.charge.memory().spend(counts.frames * REQUEST_WORK_BYTES);
        if counts.pings > 0 {
            let has_answered = std::mem::take(&mut self.pipe.lock().has_sent) && self.service.is_established();
            let from_us = if has_answered { now.mono_us } else { self.pings_forgiven_us.max(now.mono_us) };
            self.pings_forgiven_us = from_us + counts.pings as u64 * PING_US;
        }
        self.pipe.lock().input = slice.freeze();
        self.advance(now);
        self.cancel_discarded(now);
        let woken = std::mem::take(&mut self.pipe.lock().woken);
        woken.into_iter().for_each(|id| self.read_call(now, id));
        self.is_dirty = true;
        if self.resets_forgiven_us > now.mono_us + RESETS_MAX as u64 * RESET_US {
            self.expel(now, "HTTP/2 resets", "the client resets too many HTTP/2 streams");
        } else if self.pings_forgiven_us > now.mono_us + PINGS_MAX * PING_US {
            self.expel(now, "HTTP/2 pings", "the client sends too many HTTP/2 pings or settings");
        }
    }

    /// Lets the library read its input and write its frames.
    fn advance(&mut self, now: Now) {
        let context = &mut Context::from_waker(Waker::noop());
        let failed = |error: h2::Error| Phase::Closed(Close::Fault(format!("HTTP/2: {error}")));
        loop {
            match &mut self.phase {
                Phase::Preface(handshake) => match Pin::new(handshake).poll(context) {
                    Poll::Ready(opened) => self.phase = opened.map(Box::new).map_or_else(failed, Phase::Open),
                    Poll::Pending => return,
                },
                Phase::Open(connection) => match connection.poll_accept(context) {
                    Poll::Ready(Some(Ok((request, response)))) => self.accept(now, request, response),
                    Poll::Ready(Some(Err(error))) => self.phase = failed(error),
                    Poll::Ready(None) => self.phase = Phase::Closed(Close::Done),
                    Poll::Pending => return,
                },
                Phase::Closed(_) => return,
            }
        }
    }

    fn accept(&mut self, now: Now, request: http::Request<RecvStream>, response: SendResponse<Payload>) {
        let id = CallId(response.stream_id().as_u32().into());
        let metadata = self.admit(&request);
        self.calls.insert(id, Call::new(self.pipe.waker(id), request.into_body(), response));
        match metadata {
            Ok(metadata) => {
                self.requests.push_back((id, Request::Open(metadata)));
                self.read_call(now, id);
            }
            Err(status) => self.abort(now, id, Abort::Refused(status)),
        }
    }

    fn admit(&mut self, request: &http::Request<RecvStream>) -> Result<S::Metadata, Status> {
        let header = |name: &str| std::str::from_utf8(request.headers().get(name)?.as_bytes()).ok();
        let is_grpc = header("content-type").is_some_and(|media_type| media_type.starts_with(MEDIA_TYPE));
        if !is_grpc || request.method() != http::Method::POST {
            return Err(Code::Internal.because("the request is not a gRPC call"));
        }
        self.charge.try_grow(STREAM_BYTES).map_err(|_| Code::ResourceExhausted.because("the broker has no memory"))?;
        S::metadata(request.uri().path(), header)
    }

    fn read_call(&mut self, now: Now, id: CallId) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        let other_bytes = self.arriving_bytes - call.arriving_bytes();
        let outcome = call.read(ARRIVING_BYTES_MAX - other_bytes, |request| self.requests.push_back((id, request)));
        self.arriving_bytes = other_bytes + call.arriving_bytes();
        if let Err(abort) = outcome {
            self.abort(now, id, abort);
        }
    }

    fn abort(&mut self, now: Now, id: CallId, abort: Abort) {
        let Some(mut call) = self.remove(id) else { return };
        self.service.handle_cancel(now, id);
        let is_reset = match abort {
            Abort::Reset => true,
            Abort::Refused(status) => call.write(&self.pipe, id, Err(status), true).is_err(),
        };
        if is_reset {
            self.resets_forgiven_us = self.resets_forgiven_us.max(now.mono_us) + RESET_US;
        }
    }

    fn remove(&mut self, id: CallId) -> Option<Call> {
        let call = self.calls.remove(&id)?;
        self.arriving_bytes -= call.arriving_bytes();
        self.charge.resize(CONNECTION_BYTES + self.calls.len() * STREAM_BYTES);
        Some(call)
    }

    fn expel_if_stalled(&mut self, now: Now, rounds_max: u32) {
        if self.stall.as_ref().is_some_and(|stall| stall.round_count >= rounds_max) {
            self.expel(now, "HTTP/2 windows", "the client keeps its HTTP/2 windows closed");
        }
    }

    fn expel(&mut self, now: Now, limit: &'static str, reason: &str) {
        if let Phase::Open(connection) = &mut self.phase {
            self.charge.memory().refused("its connection", limit, format_args!("closed: {reason}"));
            connection.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
            self.advance(now);
            self.phase = Phase::Closed(Close::Fault(reason.to_owned()));
        }
    }
}

fn handshake(pipe: Pipe) -> Handshake<Pipe, Payload> {
    Builder::new()
        .max_concurrent_streams(STREAMS_MAX as u32)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_concurrent_reset_streams(64)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .handshake(pipe)
}
