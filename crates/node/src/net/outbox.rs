// SPDX-License-Identifier: Apache-2.0
//! What the shards have for one connection: replies, wakes, records of queues, in order, until its task takes them.
//!
//! Owns: the queue between a shard's drain (any thread) and the connection's task. Must not know: what is in a reply.
//!
//! Bound: a connection has at most `kafka.inflight_requests_max` requests under way and one watch a partition of its fetch
//! session, and consumers are sent no more than the room that they said they have. So the queue cannot outgrow what the session
//! itself allows; nothing is ever dropped.

use crate::net::loops::{Place, Sleeper};
use contract::view::ConnectionView;
use kernel::Reply;
use kernel::queue::{self, Notice};
use model::Ticket;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use tokio::sync::mpsc::UnboundedSender;

/// One thing for the connection.
#[derive(Debug)]
pub enum Delivery {
    Reply(Ticket, Reply),
    Wake(u64),
    /// Of queues, for its consumers.
    Records(Vec<queue::Delivery>),
    Notice(Notice),
    /// The password that was asked about: is it right?
    Checked(bool),
    /// Something about users has changed: who is idle would not notice.
    Access,
    /// An operator wants to see the connection.
    Look(UnboundedSender<ConnectionView>),
    /// An operator wants it closed, for this reason.
    Close(Arc<str>),
}

#[derive(Debug, Default)]
struct Inner {
    deliveries: Vec<Delivery>,
    /// Set while the task waits.
    waker: Option<Sleeper>,
    close_asked: bool,
    finish_asked: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Outbox {
    inner: Mutex<Inner>,
    /// The client has made a request: it is not one of those that only hold a connection open.
    established: AtomicBool,
    /// The connection is no longer counted by `admission.rs`.
    released: AtomicBool,
}

/// What the waiting task finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    pub deliveries: bool,
    /// Close at once.
    pub close_asked: bool,
    /// Answer what is under way, then close.
    pub finish_asked: bool,
}

impl Outbox {
    /// Adds a delivery. The caller wakes the returned task once it holds no lock.
    pub fn push(&self, delivery: Delivery) -> Option<Sleeper> {
        let mut inner = self.inner.lock();
        inner.deliveries.push(delivery);
        inner.waker.take()
    }

    /// Adds one from where no lock is held.
    pub fn tell(&self, delivery: Delivery) {
        if let Some(sleeper) = self.push(delivery) {
            sleeper.waker.wake();
        }
    }

    /// Asks the connection to close at once.
    pub fn ask_close(&self) {
        self.ask(|inner| inner.close_asked = true);
    }

    /// Asks the connection to answer what is under way and then to close.
    pub fn ask_finish(&self) {
        self.ask(|inner| inner.finish_asked = true);
    }

    fn ask(&self, set: impl FnOnce(&mut Inner)) {
        let sleeper = {
            let mut inner = self.inner.lock();
            set(&mut inner);
            inner.waker.take()
        };
        if let Some(sleeper) = sleeper {
            sleeper.waker.wake();
        }
    }

    /// Moves all deliveries into `into`, which is empty. The task runs, and looks again before it waits: until then nobody wakes it. (It
    /// drains shards itself, so most of its answers would wake it, and each time another thread to look for work.)
    pub fn take(&self, into: &mut Vec<Delivery>) -> Pending {
        let mut inner = self.inner.lock();
        inner.waker = None;
        std::mem::swap(&mut inner.deliveries, into);
        Pending { deliveries: !into.is_empty(), close_asked: inner.close_asked, finish_asked: inner.finish_asked }
    }

    /// Ready as soon as there is a delivery or a demand that the task has not `seen`.
    pub fn poll(&self, context: &Context<'_>, seen_finish: bool) -> Poll<()> {
        let mut inner = self.inner.lock();
        if !inner.deliveries.is_empty() || inner.close_asked || (inner.finish_asked && !seen_finish) {
            return Poll::Ready(());
        }
        match &inner.waker {
            Some(sleeper) if sleeper.waker.will_wake(context.waker()) => {}
            _ => inner.waker = Some(Sleeper { place: Place::here(), waker: context.waker().clone() }),
        }
        Poll::Pending
    }

    /// The client has made a request.
    pub fn set_established(&self) {
        if !self.established.load(Ordering::Relaxed) {
            self.established.store(true, Ordering::Relaxed);
        }
    }

    /// Has it?
    pub fn is_established(&self) -> bool {
        self.established.load(Ordering::Relaxed)
    }

    /// True for the first caller only: that one takes the connection out of the counts.
    pub fn release(&self) -> bool {
        !self.released.swap(true, Ordering::Relaxed)
    }

    /// No longer counted?
    pub fn is_released(&self) -> bool {
        self.released.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    #[test]
    fn who_runs_is_not_woken_and_finds_what_came_before_it_waits() {
        let outbox = Outbox::default();
        let context = Context::from_waker(Waker::noop());
        assert!(outbox.poll(&context, false).is_pending());
        let mut taken = Vec::new();
        outbox.take(&mut taken);
        assert!(outbox.push(Delivery::Wake(1)).is_none(), "it runs");
        assert!(outbox.poll(&context, false).is_ready(), "it looks before it waits");
        outbox.take(&mut taken);
        assert!(outbox.poll(&context, false).is_pending());
        assert!(outbox.push(Delivery::Wake(2)).is_some(), "it waits");
    }
}
