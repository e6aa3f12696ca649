// SPDX-License-Identifier: Apache-2.0
//! Carries gRPC calls over a simulated byte stream, in place of HTTP/2.
//!
//! As on the node, one listener serves a head's byte protocol and its calls, and the first byte chooses between them.
//! ```text
//! PREFACE, then frames in both directions:     gRPC's message prefix | call: u64 | kind: u8 | content
//! ```
//! Must not know: any service. Both ends belong to the simulator, so a malformed frame is a bug and panics.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use contract::grpc::{Framed, Request, Service};
use contract::login::DriverRequest;
use contract::settings::Values;
use contract::{
    CallId, Close, Event, Head, MachineHead, NodeInfo, Part, Peer, Protocol, Served, Session, Stream, Submission,
};
use kernel::{Catalog, Ctx};
use model::Now;
use std::sync::Arc;

pub const PREFACE: &[u8] = b"P";

/// Starts a call. The content is the path, and then one line `name value` for each header.
pub const OPEN: u8 = 0;
/// One message of the client, or any number of prefixed messages of the broker.
pub const DATA: u8 = 1;
/// Like [`DATA`], and the sender's side of the call ends.
pub const LAST: u8 = 2;
/// The call has failed, and the content says why.
pub const FAILED: u8 = 3;

pub fn write(out: &mut Framed, call: u64, kind: u8, content: &[u8]) {
    out.push(size_of::<u64>() + 1 + content.len(), |out| {
        out.put_u64(call);
        out.put_u8(kind);
        out.put_slice(content);
    });
}

/// Takes the call, the kind and the content of the first frame, if that frame is complete.
pub fn read(input: &mut Framed) -> Option<(u64, u8, Bytes)> {
    let mut frame = input.pop().expect("the simulator wrote the frame")?;
    Some((frame.get_u64(), frame.get_u8(), frame))
}

/// A head whose connections take either layer.
#[derive(Clone)]
pub struct BothLayers<H>(pub H);

pub struct Connection<S, M> {
    stream: S,
    machine: M,
    /// Known from the first byte.
    has_calls: Option<bool>,
    frames: Framed,
}

impl<H: MachineHead<Machine: Service>> Head for BothLayers<H> {
    const PROTOCOL: &'static Protocol = H::PROTOCOL;
    type Stream = Connection<H::Stream, H::Machine>;

    fn new(values: &Values, node: &NodeInfo) -> Self {
        BothLayers(H::new(values, node))
    }

    fn open(&self, peer: &Peer) -> Self::Stream {
        let stream = self.0.open(peer);
        let machine = self.0.open_machine(peer);
        Connection { stream, machine, has_calls: None, frames: Framed::default() }
    }
}

impl<S: Stream, M: Service> Connection<S, M> {
    fn session(&self) -> &dyn Session {
        if self.has_calls == Some(true) { &self.machine } else { &self.stream }
    }

    fn session_mut(&mut self) -> &mut dyn Session {
        if self.has_calls == Some(true) { &mut self.machine } else { &mut self.stream }
    }

    fn metadata(content: &[u8]) -> M::Metadata {
        let text = String::from_utf8_lossy(content);
        let header = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        M::metadata(text.lines().next().unwrap_or_default(), header).expect("the simulator calls a known method")
    }
}

impl<S: Stream, M: Service> Stream for Connection<S, M> {
    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut) {
        if self.has_calls.is_none() && input.starts_with(PREFACE) {
            input.advance(PREFACE.len());
            self.has_calls = Some(true);
        }
        if !*self.has_calls.get_or_insert(false) {
            return self.stream.handle_input(now, catalog, input);
        }
        self.frames.0.extend_from_slice(&input.split());
        while self.machine.wants_input()
            && let Some((call, kind, content)) = read(&mut self.frames)
        {
            let request =
                if kind == OPEN { Request::Open(Self::metadata(&content)) } else { Request::Message(content) };
            self.machine.handle_request(now, catalog, CallId(call), request);
            if kind == LAST {
                self.machine.handle_request(now, catalog, CallId(call), Request::End);
            }
        }
    }

    fn poll_output(&mut self, now: Now) -> Option<Bytes> {
        if self.has_calls != Some(true) {
            return self.stream.poll_output(now);
        }
        let Part { call, answer, is_last } = self.machine.poll_answer()?;
        let mut out = Framed::default();
        match answer {
            Ok(messages) => write(&mut out, call.0, if is_last { LAST } else { DATA }, &messages.0),
            Err(status) => write(&mut out, call.0, FAILED, status.message.as_bytes()),
        }
        self.machine.handle_delivered(call);
        Some(out.0.freeze())
    }

    fn handle_sent(&mut self, unsent_count: usize) {
        self.stream.handle_sent(unsent_count);
    }
}

impl<S: Stream, M: Service> Session for Connection<S, M> {
    fn ctx(&self) -> &Arc<Ctx> {
        self.session().ctx()
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        self.session_mut().handle_event(now, catalog, event);
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        self.session_mut().handle_timeout(now, catalog);
    }

    fn handle_throttle(&mut self, until_us: u64) {
        self.session_mut().handle_throttle(until_us);
    }

    fn handle_end(&mut self) -> Vec<Submission> {
        self.session_mut().handle_end()
    }

    fn poll_driver_request(&mut self) -> Option<DriverRequest> {
        self.session_mut().poll_driver_request()
    }

    fn poll_command(&mut self) -> Option<Submission> {
        self.session_mut().poll_command()
    }

    fn poll_served(&mut self) -> Option<Served> {
        self.session_mut().poll_served()
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.session().poll_timeout()
    }

    fn poll_close(&self) -> Option<Close> {
        self.session().poll_close()
    }

    fn wants_input(&self) -> bool {
        self.session().wants_input()
    }

    fn is_established(&self) -> bool {
        self.session().is_established()
    }

    fn held_bytes(&self) -> usize {
        self.session().held_bytes()
    }
}
