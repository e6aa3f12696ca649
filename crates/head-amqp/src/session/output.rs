// SPDX-License-Identifier: Apache-2.0
//! The output queue. Frames are encoded into one buffer; large bodies are spliced in without copying.
//!
//! Bound: the caller checks [`Output::bytes`] before writing more.

use super::messages::Content;
use crate::wire::{ContentHeader, Method, frame};
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;

/// Smallest body sent as its own slice. Copying a smaller body is cheaper than sending another chunk.
const SLICE_BYTES_MIN: usize = 4096;

/// Encoded frames waiting to be sent.
#[derive(Debug, Default)]
pub struct Output {
    chunks: VecDeque<Bytes>,
    tail: BytesMut,
    chunks_bytes: usize,
}

impl Output {
    /// Bytes not yet taken.
    pub fn bytes(&self) -> usize {
        self.chunks_bytes + self.tail.len()
    }

    /// Removes the next chunk to send.
    pub fn take(&mut self) -> Option<Bytes> {
        if let Some(chunk) = self.chunks.pop_front() {
            self.chunks_bytes -= chunk.len();
            return Some(chunk);
        }
        (!self.tail.is_empty()).then(|| self.tail.split().freeze())
    }

    pub fn raw(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
    }

    pub fn method(&mut self, channel: u16, method: &Method) {
        frame::put_method(&mut self.tail, channel, method);
    }

    pub fn heartbeat(&mut self) {
        frame::put_heartbeat(&mut self.tail);
    }

    /// Writes a method and its content, splitting the body at `frame_max` (0: unlimited).
    pub fn content(&mut self, channel: u16, method: &Method, content: &Content, frame_max: u32) {
        self.method(channel, method);
        let class_id = method.id().class_id;
        let body_bytes = content.body.len() as u64;
        let header = ContentHeader { class_id, body_bytes, properties: content.properties.clone() };
        frame::put_header(&mut self.tail, channel, &header);
        let limit = if frame_max == 0 { u32::MAX } else { frame_max };
        let payload_bytes_max = (limit as usize).saturating_sub(frame::OVERHEAD_BYTES).max(1);
        let mut rest = content.body.clone();
        while !rest.is_empty() {
            let chunk = rest.split_to(rest.len().min(payload_bytes_max));
            frame::put_body_head(&mut self.tail, channel, chunk.len() as u32);
            if chunk.len() < SLICE_BYTES_MIN {
                self.tail.extend_from_slice(&chunk);
            } else {
                let before = self.tail.split().freeze();
                self.chunks_bytes += before.len() + chunk.len();
                self.chunks.extend([before, chunk]);
            }
            self.tail.extend_from_slice(&[frame::END]);
        }
    }
}
