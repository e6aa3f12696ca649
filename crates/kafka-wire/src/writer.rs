// SPDX-License-Identifier: Apache-2.0
//! Encodes one frame, usually a response. Large records are not copied: the frame is a list of encoded chunks and batch
//! slices.

use super::reader::STRING_BYTES_MAX;
use super::{ApiKey, Format};
use bytes::{BufMut, Bytes, BytesMut};

/// Records up to this size are copied, which is cheaper than sending another chunk.
const COPIED_BYTES_MAX: usize = 512;

/// The first spliced slice makes room for this many, because a fetch usually answers for several partitions.
const INSERTS_FIRST: usize = 8;
/// About the fields of one partition in a fetch's response.
const BETWEEN_INSERTS_BYTES: usize = 48;

/// An encoding buffer with spliced-in slices.
pub struct Writer {
    written: BytesMut,
    /// The slices to splice in, by position in `written`.
    inserts: Vec<(usize, Bytes)>,
    insert_bytes: usize,
    /// The writer raises every `throttle_time_ms` field to this value, so no verb can forget the client's quota.
    pub throttle_ms: i32,
}

/// A finished frame.
pub enum Encoded {
    /// One buffer, to which a sender may append the next frames.
    Whole(BytesMut),
    Chunks(Vec<Bytes>),
}

impl Writer {
    /// Starts a response. With `tagged_header`, the header ends with an empty tag list.
    pub fn response(correlation_id: i32, tagged_header: bool) -> Writer {
        let mut written = BytesMut::with_capacity(128);
        written.put_i32(0);
        written.put_i32(correlation_id);
        if tagged_header {
            written.put_u8(0);
        }
        Writer { written, inserts: Vec::new(), insert_bytes: 0, throttle_ms: 0 }
    }

    /// Starts a request, for Polylog's command-line client.
    pub fn request(key: ApiKey, version: i16, correlation_id: i32, client_id: &str) -> Writer {
        let mut written = BytesMut::with_capacity(128);
        written.put_i32(0);
        written.put_i16(key.number());
        written.put_i16(version);
        written.put_i32(correlation_id);
        let mut writer = Writer { written, inserts: Vec::new(), insert_bytes: 0, throttle_ms: 0 };
        // The client id is a non-compact string even in flexible versions.
        writer.string(Format { version, flexible: false }, Some(client_id));
        writer.no_tags(Format { version, flexible: key.is_flexible(version) });
        writer
    }

    /// Starts an unframed message.
    pub fn body() -> Writer {
        Writer { written: BytesMut::with_capacity(128), inserts: Vec::new(), insert_bytes: 0, throttle_ms: 0 }
    }

    /// Splices in an already encoded message.
    pub fn written(&mut self, message: Bytes) {
        self.insert_bytes += message.len();
        self.inserts.push((self.written.len(), message));
    }

    /// Finishes an unframed message as one contiguous buffer.
    pub fn into_bytes(mut self) -> Bytes {
        if self.inserts.is_empty() {
            return self.written.freeze();
        }
        let mut whole = BytesMut::with_capacity(self.written.len() + self.insert_bytes);
        let mut at = 0;
        for (position, insert) in self.inserts {
            whole.put(self.written.split_to(position - at));
            at = position;
            whole.put(insert);
        }
        whole.put(self.written);
        whole.freeze()
    }

    /// Fills in the frame's length and returns its chunks in order.
    pub fn finish(self) -> Vec<Bytes> {
        match self.into_encoded() {
            Encoded::Whole(frame) => vec![frame.freeze()],
            Encoded::Chunks(chunks) => chunks,
        }
    }

    /// Like [`Writer::finish`], but a frame without spliced slices needs no further allocation.
    pub fn into_encoded(mut self) -> Encoded {
        let length = self.written.len() - 4 + self.insert_bytes;
        // Request limits keep responses far below 2 GiB. Saturate rather than wrap, just in case.
        let length = i32::try_from(length).unwrap_or(i32::MAX);
        self.written[..4].copy_from_slice(&length.to_be_bytes());
        if self.inserts.is_empty() {
            return Encoded::Whole(self.written);
        }
        let mut written = self.written.freeze();
        let mut chunks = Vec::with_capacity(1 + 2 * self.inserts.len());
        let mut at = 0;
        for (position, insert) in self.inserts {
            if position > at {
                chunks.push(written.split_to(position - at));
                at = position;
            }
            chunks.push(insert);
        }
        if !written.is_empty() {
            chunks.push(written);
        }
        Encoded::Chunks(chunks)
    }

    #[inline]
    pub fn i8(&mut self, value: i8) {
        self.written.put_i8(value);
    }

    #[inline]
    pub fn i16(&mut self, value: i16) {
        self.written.put_i16(value);
    }

    #[inline]
    pub fn u16(&mut self, value: u16) {
        self.written.put_u16(value);
    }

    #[inline]
    pub fn i32(&mut self, value: i32) {
        self.written.put_i32(value);
    }

    #[inline]
    pub fn i64(&mut self, value: i64) {
        self.written.put_i64(value);
    }

    #[inline]
    pub fn varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.written.put_u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.written.put_u8(value as u8);
    }

    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        self.written.put_slice(bytes);
    }

    /// Writes a nullable string, truncated to the protocol's 32 KiB. Only error messages can be that long.
    #[inline]
    pub fn string(&mut self, format: Format, value: Option<&str>) {
        match (value, format.flexible) {
            (None, false) => self.i16(-1),
            (None, true) => self.varint(0),
            (Some(text), flexible) => {
                let text = &text[..text.floor_char_boundary(STRING_BYTES_MAX)];
                if flexible {
                    self.varint(text.len() as u32 + 1)
                } else {
                    self.i16(text.len() as i16)
                }
                self.raw(text.as_bytes());
            }
        }
    }

    /// Writes an array's count, or null.
    #[inline]
    pub fn count(&mut self, format: Format, count: Option<usize>) {
        match (count, format.flexible) {
            (None, false) => self.i32(-1),
            (None, true) => self.varint(0),
            (Some(count), false) => self.i32(count as i32),
            (Some(count), true) => self.varint(count as u32 + 1),
        }
    }

    /// Writes the concatenation of `slices` as one byte string.
    #[inline]
    pub fn slices(&mut self, format: Format, slices: &[Bytes]) {
        let bytes: usize = slices.iter().map(Bytes::len).sum();
        self.count(format, Some(bytes));
        if bytes <= COPIED_BYTES_MAX {
            for slice in slices {
                self.raw(slice);
            }
        } else {
            if self.inserts.is_empty() {
                self.inserts.reserve(INSERTS_FIRST);
                self.written.reserve(INSERTS_FIRST * BETWEEN_INSERTS_BYTES);
            }
            self.inserts.extend(slices.iter().map(|slice| (self.written.len(), slice.clone())));
            self.insert_bytes += bytes;
        }
    }

    /// Ends a flexible struct with an empty tag list.
    #[inline]
    pub fn no_tags(&mut self, format: Format) {
        if format.flexible {
            self.written.put_u8(0);
        }
    }
}
