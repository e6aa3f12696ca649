// SPDX-License-Identifier: Apache-2.0
//! The memory budget for requests and responses, shared by all connections (`memory.request_bytes_max`).
//!
//! Owns: the byte count and the waiters.
//! Must not know: the content of the bytes.
//!
//! At the limit, connections stop reading until memory is released; nothing is rejected. Two exceptions keep requests
//! moving:
//! - One connection at a time is *privileged* and may finish its request regardless of the budget. Half-read requests
//!   therefore cannot deadlock.
//! - A connection without counted memory may read a little, up to 150% of the budget. Large requests therefore cannot
//!   starve small requests.
//!
//! While others wait, a client that holds memory must make progress. `connection.rs` closes a stalled client after a
//! few seconds, well before the normal timeouts.

use ops::Metrics;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Waker};

/// Accounting granularity. Small requests never touch the shared counter.
pub const STEP_BYTES: usize = 32 * 1024;

/// The shared budget.
#[derive(Debug)]
pub struct RequestMemory {
    used_bytes: AtomicUsize,
    bytes_max: usize,
    waiting: Mutex<Waiting>,
    metrics: Arc<Metrics>,
}

#[derive(Debug, Default)]
struct Waiting {
    privileged: bool,
    wakers: Vec<Waker>,
}

impl RequestMemory {
    /// Creates a budget of `bytes_max`.
    pub fn new(bytes_max: u64, metrics: Arc<Metrics>) -> Arc<RequestMemory> {
        Arc::new(RequestMemory {
            used_bytes: AtomicUsize::new(0),
            bytes_max: usize::try_from(bytes_max).unwrap_or(usize::MAX),
            waiting: Mutex::default(),
            metrics,
        })
    }

    /// Creates an empty share for one connection.
    pub fn share(self: &Arc<RequestMemory>) -> Share {
        Share { memory: self.clone(), held_bytes: 0, told: (0, 0), privileged: false }
    }

    fn over(&self) -> bool {
        self.used_bytes.load(Ordering::Relaxed) > self.bytes_max
    }

    /// Whether even connections without counted memory must wait.
    fn far_over(&self) -> bool {
        self.used_bytes.load(Ordering::Relaxed) > self.bytes_max.saturating_add(self.bytes_max / 2)
    }

    fn wake_all(&self) {
        let wakers = std::mem::take(&mut self.waiting.lock().wakers);
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// One connection's part of the budget.
#[derive(Debug)]
pub struct Share {
    memory: Arc<RequestMemory>,
    held_bytes: usize,
    /// Input and output bytes last reported to the metrics.
    told: (u64, u64),
    privileged: bool,
}

impl Share {
    /// Sets the connection's current usage for incoming requests and outgoing responses.
    pub fn set(&mut self, input_bytes: usize, output_bytes: usize) {
        let bytes = (input_bytes + output_bytes) / STEP_BYTES * STEP_BYTES;
        if bytes > self.held_bytes {
            let more = bytes - self.held_bytes;
            self.memory.used_bytes.fetch_add(more, Ordering::Relaxed);
        } else if bytes < self.held_bytes {
            let less = self.held_bytes - bytes;
            let was_over = self.memory.over();
            self.memory.used_bytes.fetch_sub(less, Ordering::Relaxed);
            if was_over {
                self.memory.wake_all();
            }
        }
        self.held_bytes = bytes;
        self.tell(input_bytes, output_bytes);
        if self.privileged && input_bytes == 0 {
            self.privileged = false;
            self.memory.waiting.lock().privileged = false;
            self.memory.wake_all();
        }
    }

    /// Updates the gauges, also in steps of `STEP_BYTES`.
    fn tell(&mut self, input_bytes: usize, output_bytes: usize) {
        let metrics = &self.memory.metrics;
        let step = |bytes: usize| (bytes / STEP_BYTES * STEP_BYTES) as u64;
        let now = (step(input_bytes), step(output_bytes));
        if self.told != now {
            metrics.input.change(self.told.0, now.0);
            metrics.output.change(self.told.1, now.1);
            self.told = now;
        }
    }

    /// Whether this connection holds counted memory while others wait.
    pub fn is_wanted(&self) -> bool {
        self.held_bytes > 0 && self.memory.over() && !self.memory.waiting.lock().wakers.is_empty()
    }

    /// Whether this connection holds counted memory.
    pub fn holds(&self) -> bool {
        self.held_bytes > 0
    }

    /// Returns how many bytes the connection may read. After 0, the task is woken when memory is released.
    pub fn may_read(&mut self, context: &Context<'_>) -> usize {
        if self.privileged || !self.memory.over() {
            return usize::MAX;
        }
        if self.held_bytes == 0 && !self.memory.far_over() {
            return STEP_BYTES / 2;
        }
        let mut waiting = self.memory.waiting.lock();
        if !waiting.privileged {
            waiting.privileged = true;
            self.privileged = true;
            return usize::MAX;
        }
        self.memory.metrics.request_memory_waits.add(1);
        waiting.wakers.push(context.waker().clone());
        drop(waiting);
        // Check again: a release between the first check and the registration would wake nobody.
        if self.memory.over() { 0 } else { usize::MAX }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    #[test]
    fn only_one_connection_at_a_time_may_exceed_the_budget() {
        let memory = RequestMemory::new(2 * STEP_BYTES as u64, Arc::default());
        let context = Context::from_waker(Waker::noop());
        let (mut a, mut b, mut c) = (memory.share(), memory.share(), memory.share());
        a.set(2 * STEP_BYTES, 0);
        assert_eq!(a.may_read(&context), usize::MAX);
        b.set(2 * STEP_BYTES, 0);
        assert_eq!(b.may_read(&context), usize::MAX, "the first connection over the budget is privileged");
        assert!(!b.is_wanted(), "nobody waits yet");
        assert_eq!(a.may_read(&context), 0);
        assert_eq!(c.may_read(&context), 0);
        assert!(a.is_wanted() && b.is_wanted() && !c.is_wanted());
        b.set(9 * STEP_BYTES, 0);
        assert_eq!(b.may_read(&context), usize::MAX, "a privileged connection ignores the budget");
        b.set(0, 0);
        assert_eq!((a.may_read(&context), c.may_read(&context)), (usize::MAX, usize::MAX));
        drop(a);
        assert_eq!(memory.used_bytes.load(Ordering::Relaxed), 0);
        c.set(STEP_BYTES - 1, 0);
        assert_eq!(memory.used_bytes.load(Ordering::Relaxed), 0, "small requests are not counted");
    }

    #[test]
    fn a_privileged_connection_that_ends_passes_the_privilege_on() {
        let memory = RequestMemory::new(0, Arc::default());
        let context = Context::from_waker(Waker::noop());
        let (mut a, mut b) = (memory.share(), memory.share());
        a.set(STEP_BYTES, 0);
        b.set(STEP_BYTES, 0);
        assert_eq!((a.may_read(&context), b.may_read(&context)), (usize::MAX, 0));
        drop(a);
        assert_eq!(b.may_read(&context), usize::MAX);
    }

    #[test]
    fn large_requests_do_not_lock_the_small_ones_out() {
        let memory = RequestMemory::new(8 * STEP_BYTES as u64, Arc::default());
        let context = Context::from_waker(Waker::noop());
        let (mut large, mut other, mut small) = (memory.share(), memory.share(), memory.share());
        large.set(5 * STEP_BYTES, 0);
        other.set(4 * STEP_BYTES, 0);
        assert_eq!((large.may_read(&context), other.may_read(&context)), (usize::MAX, 0));
        let little = small.may_read(&context);
        assert!(little > 0 && little < STEP_BYTES, "a connection without counted memory gets a small read");
        small.set(STEP_BYTES, 0);
        assert_eq!(small.may_read(&context), 0, "the connection now holds counted memory");
        small.set(0, 4 * STEP_BYTES);
        let mut smaller = memory.share();
        assert_eq!(smaller.may_read(&context), 0, "usage exceeds 150% of the budget");
    }
}
