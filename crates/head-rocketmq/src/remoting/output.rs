// SPDX-License-Identifier: Apache-2.0
//! The frames on their way to the client. Small frames share one buffer, and a large body is not copied.

use super::refusal::Refusal;
use super::wire::{FRAME_BYTES_MAX, Frame, RESPONSE, ReturnAddress, code};
use bytes::Bytes;
use contract::tasks::Unsent;
use std::collections::VecDeque;

/// At this size the session stops reading requests and stops building responses.
const BYTES_MAX: usize = 256 * 1024;
const COPIED_BYTES_MAX: usize = 2048;
/// Room for the header of a response with a large body.
const HEADER_BYTES: usize = 4096;

#[derive(Default)]
pub(super) struct Output {
    chunks: VecDeque<Bytes>,
    chunk_bytes: usize,
    /// Follows `chunks`.
    open: Vec<u8>,
    /// The number of chunks that the driver has taken.
    taken_count: usize,
    /// The leases of responses that have not left the node, each with the number of chunks up to the response's end.
    leases: VecDeque<(usize, Unsent)>,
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
        self.chunk_bytes += self.open.len() + frame.body.len();
        self.chunks.extend([std::mem::take(&mut self.open).into(), frame.body.clone()]);
    }

    pub fn pop(&mut self) -> Option<Bytes> {
        let chunk = self.chunks.pop_front().inspect(|chunk| self.chunk_bytes -= chunk.len());
        let chunk = chunk.or_else(|| (!self.open.is_empty()).then(|| std::mem::take(&mut self.open).into()));
        chunk.inspect(|_| self.taken_count += 1)
    }

    /// Keeps the leases of the last response until that response has left the node.
    pub fn keep_leases(&mut self, unsent: Unsent) {
        if !unsent.is_empty() {
            self.leases.push_back((self.taken_count + self.chunks.len() + usize::from(!self.open.is_empty()), unsent));
        }
    }

    pub fn handle_sent(&mut self, unsent_count: usize) {
        while self.leases.pop_front_if(|(end, _)| *end + unsent_count <= self.taken_count).is_some() {}
    }

    pub fn take_leases(&mut self) -> impl Iterator<Item = Unsent> {
        self.leases.drain(..).map(|(_, unsent)| unsent)
    }

    pub fn bytes(&self) -> usize {
        self.chunk_bytes + self.open.len()
    }

    pub fn is_full(&self) -> bool {
        self.bytes() >= BYTES_MAX
    }
}
