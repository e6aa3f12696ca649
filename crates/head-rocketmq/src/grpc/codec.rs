// SPDX-License-Identifier: Apache-2.0
//! Encodes responses, and decodes requests in bounded memory.
//!
//! An empty entry of a repeated field takes two bytes on the wire, but up to 600 bytes when decoded.
//! The decoder therefore bounds a request's *structure*: all bytes except message bodies and stack traces.

use super::call::Method;
use super::messages::{SendMessageRequest, Status, StatusResponse, TelemetryCommand};
use super::status::Code;
use bytes::Bytes;
use contract::grpc::Framed;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// Room for a client's 2,000 lite topics, or for the properties of a large batch.
const STRUCTURE_BYTES_MAX: usize = 256 * 1024;
/// The most messages or receipts in one request.
pub const ENTRIES_MAX: usize = 1024;

const MESSAGES_FIELD: u32 = 1;
const STACK_TRACE_FIELD: u32 = 3;
const BODY_FIELD: u32 = 4;

/// The messages that answer one request.
#[derive(Debug)]
pub struct Response {
    pub framed: Framed,
    /// The code for the metrics.
    pub code: i32,
}

impl Response {
    pub fn none() -> Response {
        Response { framed: Framed::default(), code: Code::Ok as i32 }
    }

    pub fn of(message: &impl Message) -> Response {
        let mut response = Response::none();
        response.push(message);
        response
    }

    /// Every response has its status in field 1, so a bare status answers any method.
    pub fn status(status: Status) -> Response {
        Response { code: status.code, ..Response::of(&StatusResponse { status }) }
    }

    pub fn ok() -> Response {
        Response::status(Status::ok())
    }

    pub fn push(&mut self, message: &impl Message) {
        self.framed.push(message.encoded_len(), |out| message.encode_raw(out));
    }
}

/// The memory that a request of `wire_bytes` holds while its task waits.
pub fn decoded_bytes_max(method: Method, wire_bytes: usize) -> usize {
    let factor = match method {
        // A waiting send holds the request and its record batch.
        Method::SendMessage => return 2 * wire_bytes,
        // An empty subscription takes 80 bytes.
        Method::Telemetry => 40,
        _ => 16,
    };
    wire_bytes + factor * wire_bytes.min(STRUCTURE_BYTES_MAX)
}

pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    decode_beside(0, bytes)
}

pub fn decode_send(bytes: Bytes) -> Result<SendMessageRequest, Status> {
    let messages = || values(&bytes, MESSAGES_FIELD);
    Code::PayloadTooLarge.unless(messages().nth(ENTRIES_MAX).is_none(), "the batch has too many messages")?;
    decode_beside(messages().flat_map(|message| values(message, BODY_FIELD)).map(<[u8]>::len).sum(), bytes)
}

pub fn decode_telemetry(bytes: Bytes) -> Result<TelemetryCommand, Status> {
    decode_beside(values(&bytes, STACK_TRACE_FIELD).map(<[u8]>::len).sum(), bytes)
}

fn decode_beside<M: Message + Default>(flat_bytes: usize, bytes: Bytes) -> Result<M, Status> {
    Code::PayloadTooLarge.unless(bytes.len() - flat_bytes <= STRUCTURE_BYTES_MAX, "the request is too large")?;
    M::decode(bytes).map_err(|error| Code::BadRequest.because(error.to_string()))
}

/// The values of a length-delimited field, up to the first malformed byte, where decoding also fails.
fn values(mut message: &[u8], field: u32) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        while !message.is_empty() {
            let (number, wire_type) = decode_key(&mut message).ok()?;
            if (number, wire_type) == (field, WireType::LengthDelimited) {
                let bytes = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                return message.split_off(..bytes);
            }
            skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
        }
        None
    })
}
