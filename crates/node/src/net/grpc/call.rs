// SPDX-License-Identifier: Apache-2.0
//! One gRPC call on one HTTP/2 stream: DATA frames become messages, and answers become headers, DATA and trailers.
//!
//! Must not know: other calls, or the content of a message.
//! Source: "gRPC over HTTP2".

use super::pipe::{Payload, Pipe};
use contract::CallId;
use contract::grpc::{Answer, Code, Framed, Request, Status};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use std::task::{Context, Poll, Waker};

pub const MEDIA_TYPE: &str = "application/grpc";
/// A longer status text is cut, because clients limit the size of trailers.
const STATUS_BYTES_MAX: usize = 1024;

pub struct Call {
    waker: Waker,
    /// `None` once the client has ended its side.
    body: Option<RecvStream>,
    /// The beginning of the next message.
    arriving: Framed,
    response: SendResponse<Payload>,
    /// `None` until the response headers are sent.
    sender: Option<SendStream<Payload>>,
}

/// The reason why a call ends before its service has answered.
pub enum Abort {
    Reset,
    Refused(Status),
}

impl Call {
    pub fn new(waker: Waker, body: RecvStream, response: SendResponse<Payload>) -> Call {
        Call { waker, body: Some(body), arriving: Framed::default(), response, sender: None }
    }

    pub fn arriving_bytes(&self) -> usize {
        self.arriving.0.len()
    }

    /// Emits the requests that have arrived.
    ///
    /// # Errors
    /// The client reset the stream or broke the framing, or an incomplete message exceeds `available_bytes`.
    pub fn read<M>(&mut self, available_bytes: usize, mut emit: impl FnMut(Request<M>)) -> Result<(), Abort> {
        let context = &mut Context::from_waker(&self.waker);
        let reset = match &mut self.sender {
            Some(sender) => sender.poll_reset(context),
            None => self.response.poll_reset(context),
        };
        if reset.is_ready() {
            return Err(Abort::Reset);
        }
        while let Some(body) = &mut self.body
            && let Poll::Ready(data) = body.poll_data(context)
        {
            match data.transpose().map_err(|_| Abort::Reset)? {
                Some(data) => {
                    body.flow_control().release_capacity(data.len()).map_err(|_| Abort::Reset)?;
                    self.arriving.0.extend_from_slice(&data);
                    split(&mut self.arriving, &mut emit).map_err(Abort::Refused)?;
                }
                None if self.arriving.0.is_empty() => {
                    self.body = None;
                    emit(Request::End);
                }
                None => return Err(Abort::Refused(Code::Internal.because("the stream ends inside a message"))),
            }
        }
        if self.arriving_bytes() > available_bytes {
            return Err(Abort::Refused(Code::ResourceExhausted.because("too many large messages arrive at once")));
        }
        Ok(())
    }

    /// Queues one part of the answer. A failure is always the last part.
    ///
    /// # Errors
    /// The stream is closed.
    pub fn write(&mut self, pipe: &Pipe, id: CallId, answer: Answer, is_last: bool) -> Result<(), h2::Error> {
        let sender = match (&mut self.sender, &answer) {
            (Some(sender), _) => sender,
            (None, Err(status)) => return self.response.send_response(headers(failure(status)), true).map(drop),
            (unset, Ok(_)) => unset.insert(self.response.send_response(headers(HeaderMap::new()), false)?),
        };
        match answer {
            Err(status) => return sender.send_trailers(failure(&status)),
            Ok(Framed(bytes)) if bytes.is_empty() => {}
            Ok(Framed(bytes)) => sender.send_data(pipe.payload(id, bytes.freeze()), false)?,
        }
        if is_last { sender.send_trailers(trailers(HeaderValue::from_static("0"))) } else { Ok(()) }
    }
}

fn split<M>(arriving: &mut Framed, emit: &mut impl FnMut(Request<M>)) -> Result<(), Status> {
    let before = arriving.0.len();
    while let Some(message) = arriving.pop()? {
        emit(Request::Message(message));
    }
    if arriving.0.len() < before {
        // The remainder must not keep the buffer of a large message allocated.
        arriving.0 = arriving.0[..].into();
    }
    Ok(())
}

fn headers(mut fields: HeaderMap) -> Response<()> {
    fields.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    let mut response = Response::new(());
    *response.headers_mut() = fields;
    response
}

fn trailers(code: HeaderValue) -> HeaderMap {
    let mut fields = HeaderMap::new();
    fields.insert("grpc-status", code);
    fields
}

fn failure(status: &Status) -> HeaderMap {
    let message = &status.message.as_bytes()[..status.message.len().min(STATUS_BYTES_MAX)];
    let text = model::percent::encoded(message, |byte| matches!(byte, b' '..=b'~') && byte != b'%');
    let mut fields = trailers((status.code as u16).into());
    fields.insert("grpc-message", text.trim().try_into().expect("the escaped text is visible ASCII"));
    fields
}
