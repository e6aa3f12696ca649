// SPDX-License-Identifier: Apache-2.0
//! The encoded responses of one session, until the driver takes them.
//!
//! Small responses join in one buffer, so a pipeline's responses cost one chunk of a write and one TLS record.
//! Must not know: the content of a response. Bound: the session reads no request above `output_bytes_max`.

use crate::wire::Encoded;
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;

/// Responses join up to the size of one TLS record.
const JOINED_BYTES_MAX: usize = 16 * 1024;

#[derive(Default)]
pub struct Output {
    chunks: VecDeque<Bytes>,
    /// The bytes behind `chunks`.
    joined: BytesMut,
    bytes: usize,
}

impl Output {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn push(&mut self, frame: Encoded) {
        match frame {
            Encoded::Whole(frame) => {
                self.bytes += frame.len();
                if !self.joined.is_empty() && self.joined.len() + frame.len() <= JOINED_BYTES_MAX {
                    return self.joined.extend_from_slice(&frame);
                }
                self.end_joined();
                self.joined = frame;
            }
            Encoded::Chunks(chunks) => {
                self.bytes += chunks.iter().map(Bytes::len).sum::<usize>();
                self.end_joined();
                self.chunks.extend(chunks);
            }
        }
    }

    pub fn pop(&mut self) -> Option<Bytes> {
        self.chunks.pop_front().or_else(|| self.take_joined()).inspect(|chunk| self.bytes -= chunk.len())
    }

    fn take_joined(&mut self) -> Option<Bytes> {
        (!self.joined.is_empty()).then(|| std::mem::take(&mut self.joined).freeze())
    }

    fn end_joined(&mut self) {
        if let Some(joined) = self.take_joined() {
            self.chunks.push_back(joined);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_responses_join_and_every_byte_keeps_its_place() {
        let whole = |text: &str| Encoded::Whole(text.into());
        let large = "L".repeat(JOINED_BYTES_MAX);
        let spliced = Encoded::Chunks(vec!["c".into(), "d".into()]);
        let mut output = Output::default();
        for frame in [whole("a"), whole("b"), spliced, whole("e"), whole(&large), whole("f"), whole("g")] {
            output.push(frame);
        }
        assert_eq!(output.bytes(), JOINED_BYTES_MAX + 7);
        let chunks: Vec<Bytes> = std::iter::from_fn(|| output.pop()).collect();
        assert_eq!(chunks, ["ab", "c", "d", "e", large.as_str(), "fg"]);
        assert_eq!(output.bytes(), 0);
    }
}
