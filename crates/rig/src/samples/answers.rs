// SPDX-License-Identifier: Apache-2.0
//! Finds the frames in a connection's input, and tells a served request from a refused request.
//!
//! Must not know: the heads' codecs, sockets.

use super::Wire;
use crate::rocketmq::link::big_endian;
use bytes::Bytes;
use serde_json::Value;
use std::{fmt, io};

const SHOWN_BYTES: usize = 300;
const HTTP_HEAD_BYTES_MAX: usize = 2048;

/// A whole frame, or in gRPC the data of a stream.
pub struct Answer {
    pub wire: Wire,
    pub bytes: Bytes,
}

/// The size of the first frame, once `input` tells that size.
pub(super) fn frame_bytes(wire: Wire, input: &[u8]) -> Option<usize> {
    Some(match wire {
        Wire::Kafka | Wire::Remoting => 4 + big_endian(input.get(..4)?),
        Wire::Amqp => 8 + big_endian(input.get(3..7)?),
        Wire::Grpc => 9 + big_endian(input.get(..3)?),
        Wire::Mqtt => {
            let mut rest = input.get(1..)?;
            let body_bytes = model::varint::read_u64(&mut rest)? as usize;
            input.len() - rest.len() + body_bytes
        }
        Wire::Web | Wire::Http => {
            let head_bytes = find(&input[..input.len().min(HTTP_HEAD_BYTES_MAX)], b"\r\n\r\n")? + 4;
            let head = String::from_utf8_lossy(&input[..head_bytes]);
            match head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok()) {
                Some(body_bytes) => head_bytes + body_bytes,
                // A stream of events has no end, so its head counts as the answer.
                None if head.contains("text/event-stream") => head_bytes,
                None if head.contains("chunked") => input.ends_with(b"\r\n0\r\n\r\n").then_some(input.len())?,
                None => head_bytes,
            }
        }
    })
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

impl Answer {
    /// Whether the broker sent the frame unasked, like a delivery.
    pub(super) fn is_pushed(&self) -> bool {
        match self.wire {
            Wire::Amqp => self.bytes[0] != 1 || matches!(self.bytes[7..], [0, 60, 0, 60, ..] | [0, 10, 0, 60 | 61, ..]),
            Wire::Mqtt => self.bytes[0] >> 4 == 3,
            Wire::Remoting => self.remoting_header()["flag"].as_i64().unwrap_or(0) & 1 == 0,
            Wire::Kafka | Wire::Grpc | Wire::Web | Wire::Http => false,
        }
    }

    /// Whether the answer reports success. For most Kafka APIs, every answer counts as a success.
    pub fn is_served(&self) -> bool {
        const GRPC_OK: &[u8] = &[0x08, 0xa0, 0x9c, 0x01];
        let bytes = &self.bytes[..];
        match self.wire {
            Wire::Kafka => self.kafka_error().is_none_or(|code| code == [0, 0]),
            // connection.close, channel.close and basic.nack.
            Wire::Amqp => !matches!(bytes[7..], [0, 10, 0, 50, ..] | [0, 20, 0, 40, ..] | [0, 60, 0, 120, ..]),
            Wire::Remoting => self.remoting_header()["code"] == 0,
            Wire::Grpc => [&bytes[..bytes.len().min(64)], &bytes[bytes.len().saturating_sub(64)..]]
                .into_iter()
                .any(|end| find(end, GRPC_OK).is_some()),
            Wire::Mqtt => match bytes {
                [0x20, _, _, reason, ..] | [0x40 | 0x50, _, _, _, reason, ..] | [0x90, .., reason] => *reason < 0x80,
                _ => bytes[0] != 0xe0,
            },
            Wire::Web | Wire::Http => bytes.starts_with(b"HTTP/1.1 2"),
        }
    }

    /// # Errors
    /// The answer is a refusal.
    pub fn served(self) -> io::Result<Answer> {
        if self.is_served() { Ok(self) } else { Err(io::Error::other(format!("refused: {self}"))) }
    }

    /// Whether an HTTP server has announced that it closes the connection after this answer.
    pub fn closes_connection(&self) -> bool {
        let head_bytes = || find(&self.bytes, b"\r\n\r\n").unwrap_or(0);
        self.wire == Wire::Http && find(&self.bytes[..head_bytes()], b"\r\nconnection: close").is_some()
    }

    /// The id in the answer to a Remoting send.
    pub(super) fn message_id(&self) -> Option<String> {
        self.remoting_header()["extFields"]["msgId"].as_str().map(str::to_owned)
    }

    fn remoting_header(&self) -> Value {
        let header = self.bytes.get(4..8).and_then(|length| self.bytes.get(8..8 + big_endian(length)));
        header.and_then(|header| serde_json::from_slice(header).ok()).unwrap_or_default()
    }

    /// The first error code of Produce, OffsetCommit, both kinds of joins, CreateTopics and SaslAuthenticate.
    fn kafka_error(&self) -> Option<&[u8]> {
        let after_name = |at: usize| Some(at + 2 + big_endian(self.bytes.get(at..at + 2)?));
        let at = match big_endian(self.bytes.get(4..8)?) {
            0 => after_name(12)? + 8,
            8 => after_name(16)? + 8,
            11 => 12,
            19 => after_name(16)?,
            36 => 8,
            68 => 13,
            _ => return None,
        };
        self.bytes.get(at..at + 2)
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.bytes[..self.bytes.len().min(SHOWN_BYTES)].escape_ascii())
    }
}
