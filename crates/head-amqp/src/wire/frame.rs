// SPDX-License-Identifier: Apache-2.0
//! Frames and the protocol header.
//!
//! ```text
//! protocol header   "AMQP" | 0 | version, 3 bytes
//! frame             kind u8 | channel u16 | length u32 | payload | 0xce
//! header payload    class u16 | weight u16 | body length u64 | properties
//! ```
//! `frame_max` covers the whole frame, so the largest legal payload is `frame_max - 8`. Like RabbitMQ, the reader
//! tolerates eight more bytes, because some clients forget the overhead.

use super::{Field, Malformed, Method, Properties, Reader, Writer};
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The first bytes from a 0-9-1 client, and the reply to any other header.
pub const PROTOCOL_HEADER: [u8; 8] = *b"AMQP\x00\x00\x09\x01";

pub const METHOD: u8 = 1;
pub const HEADER: u8 = 2;
pub const BODY: u8 = 3;
pub const HEARTBEAT: u8 = 8;

/// Ends every frame.
pub const END: u8 = 0xce;

/// Framing around a payload: seven bytes before and one after.
pub const OVERHEAD_BYTES: usize = 8;
const HEAD_BYTES: usize = 7;

/// A complete frame with an undecoded payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub kind: u8,
    pub channel: u16,
    pub payload: Bytes,
}

/// A fatal framing error, with the details for RabbitMQ's error text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrameError {
    TooLarge {
        kind: u8,
        channel: u16,
        payload_bytes: u32,
        payload_bytes_max: u32,
    },
    /// The frame's last byte is not [`END`].
    End {
        frame: Frame,
        end: u8,
    },
}

/// Removes the next frame from `input`, or returns `None` if the frame is incomplete. Rejects an oversized frame before
/// buffering its payload. A `frame_bytes_max` of 0 means unlimited.
///
/// # Errors
/// [`FrameError`]: the rest of the stream is unreadable.
pub fn next(input: &mut BytesMut, frame_bytes_max: u32) -> Result<Option<Frame>, FrameError> {
    let Some(head) = input.first_chunk::<HEAD_BYTES>() else { return Ok(None) };
    let kind = head[0];
    let channel = u16::from_be_bytes([head[1], head[2]]);
    let payload_bytes = u32::from_be_bytes([head[3], head[4], head[5], head[6]]);
    if frame_bytes_max != 0 && payload_bytes > frame_bytes_max {
        let payload_bytes_max = frame_bytes_max.saturating_sub(OVERHEAD_BYTES as u32);
        return Err(FrameError::TooLarge { kind, channel, payload_bytes, payload_bytes_max });
    }
    let length = payload_bytes as usize;
    if input.len() - HEAD_BYTES <= length {
        return Ok(None);
    }
    input.advance(HEAD_BYTES);
    let frame = Frame { kind, channel, payload: input.split_to(length).freeze() };
    match input.get_u8() {
        END => Ok(Some(frame)),
        end => Err(FrameError::End { frame, end }),
    }
}

/// The payload of a header frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContentHeader {
    pub class_id: u16,
    pub body_bytes: u64,
    /// The encoded properties; [`Properties::new`] parses them.
    pub properties: Bytes,
}

impl ContentHeader {
    /// Parses a header frame's payload, leaving the properties encoded.
    ///
    /// # Errors
    /// [`Malformed::Short`].
    pub fn read(payload: Bytes) -> Result<ContentHeader, Malformed> {
        let mut reader = Reader::new(payload);
        let class_id = reader.u16()?;
        let _weight = reader.u16()?;
        Ok(ContentHeader { class_id, body_bytes: reader.u64()?, properties: reader.rest() })
    }
}

/// Writes a method's frame.
pub fn put_method(out: &mut BytesMut, channel: u16, method: &Method) {
    put_frame(out, METHOD, channel, |out| method.write(&mut Writer::new(out)));
}

/// Writes a header frame from already encoded properties.
pub fn put_header(out: &mut BytesMut, channel: u16, header: &ContentHeader) {
    put_frame(out, HEADER, channel, |out| {
        out.put_u16(header.class_id);
        out.put_u16(0);
        out.put_u64(header.body_bytes);
        out.put_slice(&header.properties);
    });
}

/// Encodes properties for a header frame.
pub fn properties_bytes(properties: &Properties) -> Bytes {
    let mut out = BytesMut::new();
    properties.write(&mut Writer::new(&mut out));
    out.freeze()
}

/// Writes the start of a body frame. The caller appends the payload and [`END`].
pub fn put_body_head(out: &mut BytesMut, channel: u16, payload_bytes: u32) {
    out.put_u8(BODY);
    out.put_u16(channel);
    out.put_u32(payload_bytes);
}

pub fn put_heartbeat(out: &mut BytesMut) {
    put_frame(out, HEARTBEAT, 0, |_| {});
}

fn put_frame(out: &mut BytesMut, kind: u8, channel: u16, put_payload: impl FnOnce(&mut BytesMut)) {
    out.put_u8(kind);
    out.put_u16(channel);
    let at = out.len();
    out.put_u32(0);
    put_payload(out);
    let payload_bytes = (out.len() - at - 4) as u32;
    out[at..at + 4].copy_from_slice(&payload_bytes.to_be_bytes());
    out.put_u8(END);
}
