// SPDX-License-Identifier: Apache-2.0
//! Takes one request after another from a connection's input.
//!
//! Invariant: memory follows the bytes that have arrived. An announced length only decides about the status 413.

use super::chunks::{Chunks, too_large};
use super::head::{self, Framing, ResponseMode};
use crate::errors::Refusal;
use crate::message::Request;
use bytes::{Buf, Bytes, BytesMut};

/// A body up to this size is copied, because a slice would keep the whole input buffer alive while the request waits.
const COPIED_BYTES_MAX: usize = 16 * 1024;

#[derive(Debug)]
pub struct Reader {
    body_bytes_max: usize,
    begun: Option<Box<Begun>>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// The input ends inside a request, or is empty.
    Incomplete,
    /// The client waits for [`super::CONTINUE`] before it sends the body. Read again afterwards.
    Continue,
    Whole(Request, ResponseMode),
}

/// The end of a connection: nobody can tell where the next request would begin.
#[derive(Debug, PartialEq, Eq)]
pub struct Fault {
    pub refusal: Refusal,
    /// Without a body, and empty if the head itself is malformed.
    pub request: Box<Request>,
}

/// A request whose head has arrived.
#[derive(Debug)]
struct Begun {
    request: Request,
    mode: ResponseMode,
    head_bytes: usize,
    framing: Framing,
    chunks: Chunks,
}

impl Reader {
    pub fn new(body_bytes_max: usize) -> Reader {
        Reader { body_bytes_max, begun: None }
    }

    /// Consumes at most one request from the front of `input`.
    ///
    /// # Errors
    /// The request is malformed, ambiguous or too large.
    pub fn read(&mut self, input: &mut BytesMut) -> Result<Step, Fault> {
        let (mut begun, is_new) = match self.begun.take() {
            Some(begun) => (*begun, false),
            None => match self.begin(input)? {
                Some(begun) => (begun, true),
                None => return Ok(Step::Incomplete),
            },
        };
        match begun.read_body(input, self.body_bytes_max) {
            Ok(Some(body)) => Ok(Step::Whole(Request { body, ..begun.request }, begun.mode)),
            Ok(None) => {
                let expects = begun.request.header("expect").is_some_and(|it| it.eq_ignore_ascii_case("100-continue"));
                let waits = is_new && expects && !begun.mode.is_http_1_0;
                self.begun = Some(Box::new(begun));
                Ok(if waits { Step::Continue } else { Step::Incomplete })
            }
            Err(refusal) => Err(Fault { refusal, request: Box::new(begun.request) }),
        }
    }

    /// True between a request's head and the end of its body.
    pub fn is_in_body(&self) -> bool {
        self.begun.is_some()
    }

    /// The bytes of the unfinished request that have left the input. The number grows until the request is whole.
    pub fn taken_bytes(&self) -> usize {
        self.begun.as_ref().map_or(0, |begun| begun.head_bytes + begun.chunks.body.len() + begun.chunks.framing_bytes)
    }

    /// Gives up on the unfinished request.
    pub fn fail(&mut self, refusal: Refusal) -> Fault {
        Fault { refusal, request: Box::new(self.begun.take().map(|begun| begun.request).unwrap_or_default()) }
    }

    fn begin(&mut self, input: &mut BytesMut) -> Result<Option<Begun>, Fault> {
        let Some((request, mode, wire_bytes)) = head::parse(input).map_err(|refusal| self.fail(refusal))? else {
            return Ok(None);
        };
        input.advance(wire_bytes);
        let head_bytes = wire_bytes.max(request.head_bytes());
        match head::framing(&request, mode) {
            Ok(framing) => Ok(Some(Begun { request, mode, head_bytes, framing, chunks: Chunks::default() })),
            Err(refusal) => Err(Fault { refusal, request: Box::new(request) }),
        }
    }
}

impl Begun {
    fn read_body(&mut self, input: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, Refusal> {
        match self.framing {
            Framing::Chunked => {
                Ok(self.chunks.read(input, bytes_max)?.then(|| std::mem::take(&mut self.chunks.body).into()))
            }
            Framing::Length(bytes) if bytes > bytes_max as u64 => Err(too_large(bytes_max)),
            Framing::Length(bytes) if bytes > input.len() as u64 => Ok(None),
            Framing::Length(bytes) => {
                let body = input.split_to(bytes as usize);
                Ok(Some(if body.len() <= COPIED_BYTES_MAX { Bytes::copy_from_slice(&body) } else { body.freeze() }))
            }
        }
    }
}
