// SPDX-License-Identifier: Apache-2.0
//! The frames on their way to the client. Small frames share one buffer, and a large body is not copied.

use super::refusal::Refusal;
use super::wire::{FRAME_BYTES_MAX, Frame, RESPONSE, ReturnAddress, code};
use bytes::Bytes;
use std::collections::VecDeque;

/// At this size the session stops reading requests and stops building responses.
const BYTES_MAX: usize = 256 * 1024;
const COPIED_BYTES_MAX: usize = 2048;
/// Room for the header of a response with a large body.
const HEADER_BYTES: usize = 4096;

#[derive(Default)]
pub(super) struct Output {
    pieces: VecDeque<Bytes>,
    piece_bytes: usize,
    /// Follows `pieces`.
    open: Vec<u8>,
}

impl Output {
    pub fn respond(&mut self, to: ReturnAddress, frame: &mut Frame) {
        if frame.body.len() + HEADER_BYTES > FRAME_BYTES_MAX {
            *frame = Refusal::new(code::SYSTEM_ERROR, "the response exceeds the size of a frame").into_frame();
        }
        if !to.is_one_way {
            (frame.encoding, frame.opaque, frame.flag) = (to.encoding, to.opaque, RESPONSE);
            self.push(frame);
        }
    }

    pub fn push(&mut self, frame: &Frame) {
        frame.write_head(&mut self.open);
        if frame.body.len() <= COPIED_BYTES_MAX {
            return self.open.extend_from_slice(&frame.body);
        }
        self.piece_bytes += self.open.len() + frame.body.len();
        self.pieces.extend([std::mem::take(&mut self.open).into(), frame.body.clone()]);
    }

    pub fn pop(&mut self) -> Option<Bytes> {
        let piece = self.pieces.pop_front().inspect(|piece| self.piece_bytes -= piece.len());
        piece.or_else(|| (!self.open.is_empty()).then(|| std::mem::take(&mut self.open).into()))
    }

    /// The size of the frames with large bodies.
    pub fn record_bytes(&self) -> usize {
        self.piece_bytes
    }

    pub fn is_full(&self) -> bool {
        self.piece_bytes + self.open.len() >= BYTES_MAX
    }
}
