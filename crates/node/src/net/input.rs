// SPDX-License-Identifier: Apache-2.0
//! Keeps a connection's unfinished input honest: knows the memory behind the bytes, and the age of the request.
//!
//! Must not know: sockets, budgets, or the content of the bytes.

use bytes::BytesMut;

/// A rest up to this size moves to a buffer of its own size. The copy takes under a microsecond.
const REST_BYTES_MAX: usize = 16 * 1024;

/// The size of the allocation behind an input buffer. `BytesMut` forgets the part that a session has consumed.
#[derive(Debug, Default)]
pub struct Allocation(usize);

/// The start of the request that a client has begun and not finished.
#[derive(Debug, Default)]
pub struct Unfinished {
    bytes: usize,
    since_us: u64,
}

impl Allocation {
    /// Call after each growth of `input`.
    pub fn track(&mut self, input: &BytesMut) {
        self.0 = self.0.max(input.capacity());
    }

    /// Frees the allocation behind a small rest, so that one byte behind a large request cannot keep its memory.
    pub fn trim(&mut self, input: &mut BytesMut) {
        if input.is_empty() {
            // The connection frees an empty buffer before its next wait.
            self.0 = 0;
        } else if input.len() <= REST_BYTES_MAX.max(self.0 / 16) && 2 * input.len() < self.0 {
            *input = BytesMut::from(&input[..]);
            self.0 = input.len();
        }
    }

    /// The memory beyond the length of `input`. A growing buffer doubles, but its untouched half takes no memory.
    pub fn spare_bytes(&self, input: &BytesMut) -> usize {
        if input.is_empty() { 0 } else { (self.0 / 2).saturating_sub(input.len()) }
    }
}

impl Unfinished {
    /// Notes that `bytes` of input belong to incomplete requests. A smaller number means that a request has ended.
    pub fn track(&mut self, now_us: u64, bytes: usize) {
        if bytes < self.bytes || self.bytes == 0 {
            self.since_us = now_us;
        }
        self.bytes = bytes;
    }

    /// Starts the time anew at the next [`Unfinished::track`].
    pub fn forget(&mut self) {
        self.bytes = 0;
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn since_us(&self) -> Option<u64> {
        (self.bytes > 0).then_some(self.since_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_behind_a_large_request_is_counted_or_frees_the_buffer() {
        for rest_bytes in [1, REST_BYTES_MAX, 100_000, 3_000_000] {
            let mut input = BytesMut::zeroed(16_000_000 + rest_bytes);
            let mut allocation = Allocation::default();
            allocation.track(&input);
            let request = input.split_to(16_000_000).freeze();
            allocation.trim(&mut input);
            let kept_bytes = if request.is_unique() { input.capacity() } else { request.len() + input.len() };
            assert!(2 * (input.len() + allocation.spare_bytes(&input)) >= kept_bytes, "{rest_bytes}");
            assert_eq!(request.is_unique(), rest_bytes <= 100_000);
        }
    }

    #[test]
    fn only_the_end_of_a_request_renews_the_time() {
        let mut unfinished = Unfinished::default();
        let since = [(1, 0), (2, 5), (3, 5), (4, 9), (5, 1), (6, 0)].map(|(now_us, bytes)| {
            unfinished.track(now_us, bytes);
            unfinished.since_us()
        });
        assert_eq!(since, [None, Some(2), Some(2), Some(2), Some(5), None]);
    }
}
