// SPDX-License-Identifier: Apache-2.0
//! The encoded packets that the driver has not taken yet.
//!
//! Small packets share one buffer, and so one write. A large payload stays a slice of its record, which all subscribers
//! share. An empty output holds no memory.

use bytes::Bytes;
use std::collections::VecDeque;

/// Below this size a copy costs less than another chunk for `writev`.
const SHARED_BYTES_MIN: usize = 2 * 1024;
/// The first capacity of the buffer, which holds a typical reading without growing.
const BUFFER_BYTES_MIN: usize = 192;

#[derive(Debug, Default)]
pub struct Output {
    chunks: VecDeque<Bytes>,
    chunks_bytes: usize,
    /// The bytes behind `chunks`.
    buffer: Vec<u8>,
}

impl Output {
    pub fn bytes(&self) -> usize {
        self.chunks_bytes + self.buffer.len()
    }

    pub fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.buffer.reserve(BUFFER_BYTES_MIN);
        &mut self.buffer
    }

    /// Appends `payload`, which must lie inside `record`.
    pub fn put_payload(&mut self, record: &Bytes, payload: &[u8]) {
        if payload.len() < SHARED_BYTES_MIN {
            return self.buffer.extend_from_slice(payload);
        }
        self.chunks_bytes += self.buffer.len() + payload.len();
        self.chunks.extend([std::mem::take(&mut self.buffer).into(), record.slice_ref(payload)]);
    }

    pub fn take(&mut self) -> Option<Bytes> {
        let Some(chunk) = pop(&mut self.chunks) else {
            return (!self.buffer.is_empty()).then(|| std::mem::take(&mut self.buffer).into());
        };
        self.chunks_bytes -= chunk.len();
        Some(chunk)
    }
}

/// Takes the first item, and frees the queue with the last item. An idle connection thus keeps no buffer.
pub fn pop<T>(queue: &mut VecDeque<T>) -> Option<T> {
    let item = queue.pop_front()?;
    if queue.is_empty() {
        *queue = VecDeque::new();
    }
    Some(item)
}
