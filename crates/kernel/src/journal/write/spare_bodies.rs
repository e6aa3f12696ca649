// SPDX-License-Identifier: Apache-2.0
//! Keeps the memory of large frames that have left the tail and the cache, so that new frames can reuse that memory.
//!
//! Owns: the spare buffers. Must not know: what a frame holds.
//!
//! Any thread may drain a shard and so allocate a frame. The allocator keeps freed memory apart for each thread, so
//! every such thread would come to hold a whole cache. Fresh pages also cost more than the copy of a batch.
//!
//! Bound: the owner calls [`SpareBodies::shrink`], which frees the oldest buffers. An idle shard frees all buffers.

use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;

/// A batch of this size begins a frame of its own, unless the batch fits the open frame's buffer.
pub(super) const LARGE_BYTES: usize = 64 * 1024;

#[derive(Debug, Default)]
pub(in crate::journal) struct SpareBodies {
    /// Empty buffers, oldest first.
    buffers: VecDeque<Vec<u8>>,
    bytes: u64,
    /// A frame has wanted a buffer since the last [`SpareBodies::expire`].
    is_wanted: bool,
}

impl SpareBodies {
    /// Takes a body that its owner has finished with. A body that a reader still holds stays with that reader.
    pub(in crate::journal) fn keep(&mut self, body: Bytes) {
        if !self.is_wanted || body.len() < LARGE_BYTES || !body.is_unique() {
            return;
        }
        let mut buffer = BytesMut::from(body);
        buffer.clear();
        let buffer = Vec::from(buffer);
        self.bytes += buffer.capacity() as u64;
        self.buffers.push_back(buffer);
    }

    /// Returns an empty buffer for at least `bytes`, and at most a quarter more.
    pub(in crate::journal) fn take(&mut self, bytes: usize) -> Vec<u8> {
        self.is_wanted = true;
        let fitting = self.buffers.iter().position(|buffer| (bytes..=bytes + bytes / 4).contains(&buffer.capacity()));
        // Allocate a 64th extra. A producer's batches vary a little in size, and the slack lets a slightly larger one
        // reuse this buffer later.
        let Some(buffer) = fitting.and_then(|at| self.buffers.remove(at)) else {
            return Vec::with_capacity(bytes + bytes / 64);
        };
        self.bytes -= buffer.capacity() as u64;
        buffer
    }

    /// Frees all buffers if no frame has wanted a buffer since the last call.
    pub(in crate::journal) fn expire(&mut self) {
        if !std::mem::take(&mut self.is_wanted) {
            (self.buffers, self.bytes) = (VecDeque::new(), 0);
        }
    }

    pub(in crate::journal) fn shrink(&mut self, bytes_max: u64) {
        while self.bytes > bytes_max
            && let Some(buffer) = self.buffers.pop_front()
        {
            self.bytes -= buffer.capacity() as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(spare: &mut SpareBodies, bytes: usize) -> Bytes {
        let mut buffer = spare.take(bytes);
        assert!(buffer.is_empty() && (bytes..=bytes + bytes / 4).contains(&buffer.capacity()));
        buffer.resize(bytes, 7);
        buffer.into()
    }

    #[test]
    fn a_frame_reuses_a_buffer_of_its_size_that_no_reader_holds() {
        let mut spare = SpareBodies::default();
        let [read, free, larger] = [1, 1, 2].map(|count| body(&mut spare, count * LARGE_BYTES));
        let reader = read.slice(..10);
        let free_at = free.as_ptr();
        [larger, read, free].into_iter().for_each(|body| spare.keep(body));
        assert_eq!(spare.buffers.len(), 2);
        assert_eq!(body(&mut spare, LARGE_BYTES + 100).as_ptr(), free_at);
        assert_eq!((spare.buffers.len(), &reader[..]), (1, &[7; 10][..]));
    }

    #[test]
    fn the_buffers_stay_within_their_bound_and_an_idle_shard_keeps_none() {
        let mut spare = SpareBodies::default();
        [(); 5].map(|()| body(&mut spare, LARGE_BYTES)).into_iter().for_each(|body| spare.keep(body));
        spare.shrink(3 * LARGE_BYTES as u64);
        spare.expire();
        assert_eq!(spare.buffers.len(), 2);
        spare.expire();
        spare.keep(vec![0; LARGE_BYTES].into());
        assert_eq!((spare.buffers.len(), spare.bytes), (0, 0));
    }
}
