// SPDX-License-Identifier: Apache-2.0
//! The order in which a router's jobs get their turns.
//!
//! Owns: the lines and the timers. Must not know: what a job does.
//! Bound: a job stands in each line once, and has one timer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// First in, first out, without repetitions.
pub(super) struct UniqueQueue<T> {
    order: VecDeque<T>,
    members: BTreeSet<T>,
}

/// The jobs that want a turn, now or later.
pub(super) struct Agenda<T> {
    ready: UniqueQueue<T>,
    timers: BTreeSet<(u64, T)>,
    due_us: BTreeMap<T, u64>,
}

impl<T: Copy + Ord> UniqueQueue<T> {
    pub fn new() -> UniqueQueue<T> {
        UniqueQueue { order: VecDeque::new(), members: BTreeSet::new() }
    }

    pub fn push(&mut self, job: T) {
        if self.members.insert(job) {
            self.order.push_back(job);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub fn pop(&mut self) -> Option<T> {
        self.members.take(&self.order.pop_front()?)
    }
}

impl<T: Copy + Ord> Agenda<T> {
    pub fn new() -> Agenda<T> {
        Agenda { ready: UniqueQueue::new(), timers: BTreeSet::new(), due_us: BTreeMap::new() }
    }

    /// Gives the job a turn soon, and ends its timer.
    pub fn wake(&mut self, job: T) {
        if let Some(due_us) = self.due_us.remove(&job) {
            self.timers.remove(&(due_us, job));
        }
        self.ready.push(job);
    }

    /// Sets the timer of the job that has just had its turn.
    pub fn sleep(&mut self, job: T, due_us: u64) {
        self.due_us.insert(job, due_us);
        self.timers.insert((due_us, job));
    }

    /// The job whose turn has come.
    pub fn pop(&mut self, now_us: u64) -> Option<T> {
        while let Some((_, job)) = self.timers.first().copied().filter(|(due_us, _)| *due_us <= now_us) {
            self.wake(job);
        }
        self.ready.pop()
    }

    /// The monotonic time of the next turn.
    pub fn poll_timeout(&self) -> Option<u64> {
        if self.ready.order.is_empty() { self.timers.first().map(|(due_us, _)| *due_us) } else { Some(0) }
    }
}
