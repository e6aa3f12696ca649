// SPDX-License-Identifier: Apache-2.0
//! The memory budget for records on their way to consumers, shared by all connections (`memory.fetch_bytes_max`).
//!
//! Owns: the byte count and the waiters.
//! Must not know: the content or source of the bytes.
//!
//! The budget covers reads in flight, records held by long polls, and unsent responses. At the limit, reads wait in
//! their connection and are never rejected.
//!
//! Stalled consumers must not block the others forever, so one connection at a time is *privileged* and may exceed the
//! budget. The privilege lasts until the response is sent, with a deadline in `connection.rs`. Peak use is therefore
//! the budget, plus one response (`kafka.fetch_bytes_max`), plus one oversized first batch per read.

use ops::Metrics;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Waker};

/// The shared budget.
#[derive(Debug)]
pub struct FetchMemory {
    used_bytes: AtomicUsize,
    bytes_max: usize,
    waiting: Mutex<Waiting>,
    /// Number of waiters, readable without the lock.
    waiting_count: AtomicUsize,
    metrics: Arc<Metrics>,
}

#[derive(Debug, Default)]
struct Waiting {
    privileged: bool,
    wakers: Vec<Waker>,
}

impl FetchMemory {
    /// Creates a budget of `bytes_max`.
    pub fn new(bytes_max: u64, metrics: Arc<Metrics>) -> Arc<FetchMemory> {
        Arc::new(FetchMemory {
            used_bytes: AtomicUsize::new(0),
            bytes_max: usize::try_from(bytes_max).unwrap_or(usize::MAX),
            waiting: Mutex::default(),
            waiting_count: AtomicUsize::new(0),
            metrics,
        })
    }

    /// Creates an empty share for one connection.
    pub fn share(self: &Arc<FetchMemory>) -> FetchShare {
        FetchShare { memory: self.clone(), bytes: 0, privileged: false }
    }

    // A releaser updates the bytes, then checks for waiters. A waiter registers, then checks the bytes. `SeqCst`
    // guarantees that at least one side sees the other.
    fn fits(&self, more: usize) -> bool {
        self.used_bytes.load(Ordering::SeqCst).saturating_add(more) <= self.bytes_max
    }

    fn wake_all(&self) {
        if self.waiting_count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let wakers = {
            let mut waiting = self.waiting.lock();
            self.waiting_count.store(0, Ordering::SeqCst);
            std::mem::take(&mut waiting.wakers)
        };
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// One connection's part of the budget.
#[derive(Debug)]
pub struct FetchShare {
    memory: Arc<FetchMemory>,
    bytes: usize,
    privileged: bool,
}

impl FetchShare {
    /// Tries to reserve `more` bytes, and at least one byte, for new reads.
    pub fn may_read(&mut self, more: usize) -> bool {
        if !self.privileged && !self.memory.fits(more) {
            let mut waiting = self.memory.waiting.lock();
            if waiting.privileged {
                return false;
            }
            waiting.privileged = true;
            self.privileged = true;
        }
        // Two concurrent reservations may both fit and briefly exceed the budget.
        self.set(self.bytes.saturating_add(more.max(1)));
        true
    }

    /// Registers a waker after `may_read` failed. Returns `true` if the caller should retry now.
    pub fn wait(&self, context: &Context<'_>, more: usize) -> bool {
        let mut waiting = self.memory.waiting.lock();
        if !waiting.privileged || self.memory.fits(more) {
            return true;
        }
        self.memory.metrics.fetch_memory_waits.add(1);
        if !waiting.wakers.iter().any(|waker| waker.will_wake(context.waker())) {
            waiting.wakers.push(context.waker().clone());
            self.memory.waiting_count.store(waiting.wakers.len(), Ordering::SeqCst);
        }
        drop(waiting);
        // Check again: a release between the first check and the registration would wake nobody.
        self.memory.fits(more)
    }

    /// Sets the connection's current usage.
    pub fn set(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.memory.used_bytes.fetch_add(bytes - self.bytes, Ordering::SeqCst);
        } else if bytes < self.bytes {
            self.memory.used_bytes.fetch_sub(self.bytes - bytes, Ordering::SeqCst);
        }
        if bytes != self.bytes {
            self.memory.metrics.fetch_memory.change(self.bytes as u64, bytes as u64);
        }
        let gave_back = bytes < self.bytes;
        self.bytes = bytes;
        if self.privileged && bytes == 0 {
            self.privileged = false;
            self.memory.waiting.lock().privileged = false;
        }
        if gave_back {
            self.memory.wake_all();
        }
    }

    /// Whether this connection should release its memory as soon as possible.
    pub fn is_wanted(&self) -> bool {
        self.bytes > 0 && (self.privileged || self.others_wait())
    }

    /// Whether any connection waits for memory.
    pub fn others_wait(&self) -> bool {
        self.memory.waiting_count.load(Ordering::SeqCst) > 0
    }

    /// Whether this connection may exceed the budget.
    pub fn is_privileged(&self) -> bool {
        self.privileged
    }
}

impl Drop for FetchShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 1_000;

    #[test]
    fn only_one_connection_at_a_time_may_exceed_the_budget() {
        let memory = FetchMemory::new(BYTES_MAX as u64, Arc::default());
        let context = Context::from_waker(Waker::noop());
        let (mut a, mut b, mut c) = (memory.share(), memory.share(), memory.share());
        assert!(a.may_read(BYTES_MAX) && !a.is_wanted());
        assert!(b.may_read(500), "the first connection over the budget is privileged");
        assert!(b.is_wanted() && !b.others_wait(), "no other connection waits yet");
        assert!(!c.may_read(1) && !c.wait(&context, 1));
        assert!(a.is_wanted() && b.is_wanted() && b.others_wait(), "c waits for a and b");
        assert!(b.may_read(700), "a privileged connection ignores the budget");
        b.set(0);
        assert!(c.wait(&context, 1), "the privilege is free");
        assert!(c.may_read(1) && c.is_privileged());
        a.set(10);
        assert!(b.may_read(900) && !b.is_privileged());
        drop((a, b, c));
        assert_eq!(memory.used_bytes.load(Ordering::Relaxed), 0);
        assert_eq!(memory.metrics.fetch_memory.get(), 0);
    }

    #[test]
    fn a_privileged_connection_that_ends_passes_the_privilege_on() {
        let memory = FetchMemory::new(0, Arc::default());
        let context = Context::from_waker(Waker::noop());
        let (mut a, mut b) = (memory.share(), memory.share());
        assert!(a.may_read(1) && !b.may_read(1) && !b.wait(&context, 1));
        drop(a);
        assert!(b.may_read(1));
    }

    #[test]
    fn a_read_larger_than_the_budget_goes_out_alone() {
        let memory = FetchMemory::new(BYTES_MAX as u64, Arc::default());
        let (mut a, mut b) = (memory.share(), memory.share());
        assert!(a.may_read(50 * BYTES_MAX) && a.is_privileged());
        assert!(!b.may_read(1));
        a.set(0);
        assert!(b.may_read(1) && !b.is_privileged());
    }
}
