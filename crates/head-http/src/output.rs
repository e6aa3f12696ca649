// SPDX-License-Identifier: Apache-2.0
//! The bytes on their way to the client, and the leases that those bytes carry.

use crate::http1::Coding;
use bytes::Bytes;
use contract::tasks::Unsent;
use std::collections::VecDeque;

#[derive(Default)]
pub(crate) struct Output {
    chunks: VecDeque<Bytes>,
    bytes: usize,
    /// The size of the chunks that the driver has taken since all output last had left the node.
    leaving_bytes: usize,
    taken_count: usize,
    /// The leases of responses that have not left the node, each with the number of chunks up to the response's end.
    leases: VecDeque<(usize, Unsent)>,
    /// The framing of the connection's streamed body.
    pub coding: Coding,
}

impl Output {
    pub fn push(&mut self, chunk: Bytes) {
        self.bytes += chunk.len();
        self.chunks.push_back(chunk);
    }

    /// Adds a chunk of a streamed body. An empty chunk ends the body.
    pub fn push_streamed(&mut self, chunk: Bytes) {
        let framed = self.coding.frame(chunk);
        if !framed.is_empty() {
            self.push(framed);
        }
    }

    pub fn pop(&mut self) -> Option<Bytes> {
        let chunk = self.chunks.pop_front()?;
        self.bytes -= chunk.len();
        self.leaving_bytes += chunk.len();
        self.taken_count += 1;
        Some(chunk)
    }

    /// Keeps the leases of the last response until that response has left the node.
    pub fn keep_leases(&mut self, unsent: Unsent) {
        if !unsent.is_empty() {
            self.leases.push_back((self.taken_count + self.chunks.len(), unsent));
        }
    }

    pub fn handle_sent(&mut self, unsent_count: usize) {
        if unsent_count == 0 {
            self.leaving_bytes = 0;
        }
        while self.leases.pop_front_if(|(end, _)| *end + unsent_count <= self.taken_count).is_some() {}
    }

    pub fn take_leases(&mut self) -> Vec<Unsent> {
        self.leases.drain(..).map(|(_, unsent)| unsent).collect()
    }

    /// The size of the chunks that the driver has not taken.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// At least the size of all output that has not left the node.
    pub fn unsent_bytes(&self) -> usize {
        self.bytes + self.leaving_bytes
    }
}
