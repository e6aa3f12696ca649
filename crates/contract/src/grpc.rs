// SPDX-License-Identifier: Apache-2.0
//! The requests and answers of a [`Machine`] that serves gRPC, and the framing of their messages.
//!
//! ```text
//! compressed u8 | length u32, big-endian | message
//! ```
//! Must not know: HTTP/2, or the content of a message.
//! Source: "gRPC over HTTP2", sections Requests and Responses.

use crate::session::Machine;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// A longer message ends its call with [`Code::ResourceExhausted`].
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
const PREFIX_BYTES: usize = 5;

/// A machine that serves the calls of one gRPC connection.
///
/// `wants_input` must not wait for the client to read answers, because the client's flow-control credit is input too.
pub trait Service: Machine<Request = Request<<Self as Service>::Metadata>, Answer = Answer> {
    /// The part of a call's headers that the service needs.
    type Metadata: Send;

    /// Reads the headers of a call. `header` finds a value by its lowercase name.
    ///
    /// # Errors
    /// The status with which the call ends at once.
    fn metadata<'a>(path: &str, header: impl Fn(&str) -> Option<&'a str>) -> Result<Self::Metadata, Status>;
}

/// One step of a call: `Open`, any number of messages, then `End`.
#[derive(Clone, Debug)]
pub enum Request<M> {
    Open(M),
    Message(Bytes),
    /// The client sends no more messages, but still reads.
    End,
}

/// Messages for the client, or the status of a failed call. A last part with messages ends its call with success.
pub type Answer = Result<Framed, Status>;

/// The failure of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    InvalidArgument = 3,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

impl Code {
    pub fn because(self, message: impl Into<String>) -> Status {
        Status { code: self, message: message.into() }
    }
}

/// A sequence of messages, each with its prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Framed(pub BytesMut);

impl Framed {
    /// Appends a message. `write` must append exactly `bytes` bytes.
    pub fn push(&mut self, bytes: usize, write: impl FnOnce(&mut BytesMut)) {
        self.0.reserve(PREFIX_BYTES + bytes);
        self.0.put_u8(0);
        self.0.put_u32(bytes as u32);
        write(&mut self.0);
    }

    /// Removes the first message, if that message is complete.
    ///
    /// # Errors
    /// The message is compressed, or announces more than [`MESSAGE_BYTES_MAX`].
    pub fn pop(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(&[compressed, ref length @ ..]) = self.0.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let bytes = u32::from_be_bytes(*length) as usize;
        if compressed != 0 {
            return Err(Code::Unimplemented.because("the broker accepts only the message encoding identity"));
        }
        if bytes > MESSAGE_BYTES_MAX {
            return Err(Code::ResourceExhausted.because(format!("a message exceeds {MESSAGE_BYTES_MAX} bytes")));
        }
        if self.0.len() < PREFIX_BYTES + bytes {
            return Ok(None);
        }
        self.0.advance(PREFIX_BYTES);
        Ok(Some(self.0.split_to(bytes).freeze()))
    }
}

/// Reads the header `grpc-timeout`.
pub fn timeout_ms(header: &str) -> Option<u64> {
    let (count, unit) = header.split_at_checked(header.len().checked_sub(1)?)?;
    let count = u64::from(count.parse::<u32>().ok()?);
    match unit {
        "H" => Some(count * 3_600_000),
        "M" => Some(count * 60_000),
        "S" => Some(count * 1000),
        "m" => Some(count),
        "u" => Some(count / 1000),
        "n" => Some(count / 1_000_000),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_appears_with_its_last_byte() {
        let mut sent = Framed::default();
        let mut received = Framed::default();
        sent.push(2, |out| out.put_slice(b"hi"));
        for byte in sent.0 {
            assert_eq!(received.pop(), Ok(None));
            received.0.put_u8(byte);
        }
        assert_eq!((received.pop(), received.pop()), (Ok(Some("hi".into())), Ok(None)));
    }

    #[test]
    fn a_timeout_has_digits_and_one_unit() {
        assert_eq!(
            ["2M", "2999871u", "", "S", "-1S", "1é"].map(timeout_ms),
            [Some(120_000), Some(2999), None, None, None, None]
        );
    }
}
