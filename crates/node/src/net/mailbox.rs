// SPDX-License-Identifier: Apache-2.0
//! Queues replies, wakeups and records from the shards until a connection's task takes them.
//!
//! Owns: the ordered queue between a shard's drain (on any thread) and the connection's task.
//! Must not know: the content of a reply.
//!
//! The session bounds the queue, so nothing is ever dropped. A Kafka connection has at most
//! `kafka.inflight_requests_max` requests in flight and one watch per fetched partition. Consumers receive no more than
//! their credit. An answer counts as fetch memory from the moment of its arrival.

use crate::access::attempt::Verified;
use crate::net::fetch_memory::{FetchMemory, Hold};
use crate::net::loops::{LoopId, Sleeper};
use contract::users::EditError;
use contract::view::ConnectionView;
use kernel::Reply;
use kernel::api::demand::deliveries_memory_bytes;
use kernel::api::queue::{self, Notice};
use model::{NamespaceId, RequestId, ShardId};
use ops::admin::labels::Label;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use tokio::sync::mpsc::UnboundedSender;

/// One event for a connection.
#[derive(Debug)]
pub enum ConnectionMail {
    Reply(RequestId, Reply),
    Wake(u64),
    /// Queue records for the connection's consumers.
    Records(Vec<queue::Delivery>),
    Notice(Notice),
    /// The shard has forgotten the connection. The router keeps the error replies until the connection takes them.
    Lost(ShardId),
    /// The result of a login request that took time.
    Checked(Checked),
    /// The node has renewed the login, or the login has ended.
    Expiry(Box<Result<Verified, contract::login::Revocation>>),
    /// Users or permissions changed. Wakes idle connections, so they check their access again.
    Access,
    /// An operator requests a snapshot of the connection.
    Describe(UnboundedSender<ConnectionView>),
    /// An operator closes the connection with this reason.
    Close(Arc<str>),
    /// The fetch memory for which the connection has waited.
    Reserved(Hold),
}

impl ConnectionMail {
    /// The fetch memory of the mail.
    #[inline]
    pub fn memory_bytes(&self) -> u64 {
        match self {
            ConnectionMail::Reply(_, reply) => reply.memory_bytes(),
            ConnectionMail::Records(deliveries) => deliveries_memory_bytes(deliveries),
            _ => 0,
        }
    }
}

/// The result of the slow part of a login request.
#[derive(Debug)]
pub enum Checked {
    Right(Box<Verified>),
    Refused,
    Edited(Result<(), EditError>),
    Redriven(contract::redrives::Redrives),
    Verified(contract::inbound::Verdict),
    Sns(contract::sns::SnsReply),
}

#[derive(Debug, Default)]
struct Inner {
    mail: Vec<ConnectionMail>,
    /// Set while the task waits.
    waker: Option<Sleeper>,
    /// The task waits in its loop's line (`fanout.rs`).
    is_in_line: bool,
    close_asked: bool,
    finish_asked: bool,
    label: Option<Arc<Label>>,
}

/// One connection's event queue and admission flags.
#[derive(Debug, Default)]
pub struct ConnectionMailbox {
    inner: Mutex<Inner>,
    /// The [`stamp`] of the label, or 0 until the session is established. A label shows the connection to operators.
    label_stamp: AtomicU64,
    /// The connection is no longer counted by `admission.rs`.
    released: AtomicBool,
    memory: Option<Arc<FetchMemory>>,
    /// The memory charge of the mail that the connection has not put on its own account yet.
    unseen_bytes: AtomicU64,
}

impl Drop for ConnectionMailbox {
    fn drop(&mut self) {
        self.track_seen(self.unseen_bytes.load(Ordering::Relaxed));
    }
}

/// The mailbox state that `take` returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    pub mail: bool,
    /// Close immediately.
    pub close_asked: bool,
    /// Finish pending requests, then close.
    pub finish_asked: bool,
}

/// Sums up the changing parts of a label in a number other than 0.
fn stamp(namespace: NamespaceId, has_user: bool) -> u64 {
    (namespace.0 << 2) | (u64::from(has_user) << 1) | 1
}

impl ConnectionMailbox {
    pub fn counted_in(memory: Arc<FetchMemory>) -> ConnectionMailbox {
        let mut mailbox = ConnectionMailbox::default();
        mailbox.memory = Some(memory);
        mailbox
    }

    /// The connection has passed on mail of this memory charge, or counts that mail itself from now on.
    pub fn track_seen(&self, bytes: u64) {
        if let Some(memory) = &self.memory {
            self.unseen_bytes.fetch_sub(bytes, Ordering::Relaxed);
            memory.remove_unseen(bytes);
        }
    }

    /// Adds mail. The caller wakes the returned task after releasing all locks.
    pub fn push(&self, mail: ConnectionMail) -> Option<Sleeper> {
        self.add(mail).waker.take()
    }

    /// Adds mail, and lets the task sleep until `leave_line` or another event. Returns the loop whose line the caller
    /// must join with this mailbox.
    pub fn push_for_line(&self, mail: ConnectionMail) -> Option<LoopId> {
        let mut inner = self.add(mail);
        let place = inner.waker.as_ref()?.place;
        (!std::mem::replace(&mut inner.is_in_line, true)).then_some(place)
    }

    /// Wakes the task, unless the task has taken its mail meanwhile.
    pub fn leave_line(&self) {
        let mut inner = self.inner.lock();
        inner.is_in_line = false;
        let sleeper = if inner.mail.is_empty() { None } else { inner.waker.take() };
        drop(inner);
        if let Some(sleeper) = sleeper {
            sleeper.waker.wake();
        }
    }

    #[inline]
    fn add(&self, mail: ConnectionMail) -> MutexGuard<'_, Inner> {
        if let (bytes @ 1.., Some(memory)) = (mail.memory_bytes(), &self.memory) {
            self.unseen_bytes.fetch_add(bytes, Ordering::Relaxed);
            memory.add_unseen(bytes);
        }
        let mut inner = self.inner.lock();
        inner.mail.push(mail);
        inner
    }

    /// Adds mail and wakes the task. The caller must hold no lock.
    pub fn tell(&self, mail: ConnectionMail) {
        if let Some(sleeper) = self.push(mail) {
            sleeper.waker.wake();
        }
    }

    /// Asks the connection to close immediately.
    pub fn ask_close(&self) {
        self.ask(|inner| inner.close_asked = true);
    }

    /// Asks the connection to finish pending requests and then close.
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

    /// Moves all deliveries into the empty `into`, and clears the waker until the task polls again. The task drains
    /// shards itself, so most replies would otherwise cause a needless wakeup.
    pub fn take(&self, into: &mut Vec<ConnectionMail>) -> Pending {
        let mut inner = self.inner.lock();
        inner.waker = None;
        std::mem::swap(&mut inner.mail, into);
        Pending { mail: !into.is_empty(), close_asked: inner.close_asked, finish_asked: inner.finish_asked }
    }

    /// Ready if mail, a close request or an unseen finish request is pending.
    pub fn poll(&self, context: &Context<'_>, seen_finish: bool) -> Poll<()> {
        let mut inner = self.inner.lock();
        if !inner.mail.is_empty() || inner.close_asked || (inner.finish_asked && !seen_finish) {
            return Poll::Ready(());
        }
        match &inner.waker {
            Some(sleeper) if sleeper.waker.will_wake(context.waker()) => {}
            _ => inner.waker = Some(Sleeper { place: LoopId::here(), waker: context.waker().clone() }),
        }
        Poll::Pending
    }

    /// True if the label is current. A connection never changes its user for another user.
    #[inline]
    pub fn is_labelled(&self, namespace: NamespaceId, has_user: bool) -> bool {
        self.label_stamp.load(Ordering::Relaxed) == stamp(namespace, has_user)
    }

    /// Call once `Session::is_established` has turned true, and whenever the label is no longer current.
    pub fn set_label(&self, label: Label) {
        let stamp = stamp(label.namespace, label.user.is_some());
        self.inner.lock().label = Some(Arc::new(label));
        self.label_stamp.store(stamp, Ordering::Relaxed);
    }

    pub fn label(&self) -> Option<Arc<Label>> {
        self.inner.lock().label.clone()
    }

    /// Whether the session is established.
    pub fn is_established(&self) -> bool {
        self.label_stamp.load(Ordering::Relaxed) != 0
    }

    /// Returns `true` only to the first caller, which must remove the connection from the admission counts.
    pub fn release(&self) -> bool {
        !self.released.swap(true, Ordering::Relaxed)
    }

    /// Whether `release` has been called.
    pub fn is_released(&self) -> bool {
        self.released.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    /// Each reply moves about sixteen times between its shard and its session. Above 128 bytes, each move is a call.
    #[test]
    fn mail_is_small_enough_to_move_inline() {
        let sizes = [size_of::<ConnectionMail>(), size_of::<contract::Event>()];
        assert!(sizes.iter().all(|bytes| *bytes <= 128), "{sizes:?}");
    }

    #[test]
    fn a_running_task_gets_deliveries_without_a_wakeup() {
        let mailbox = ConnectionMailbox::default();
        let context = Context::from_waker(Waker::noop());
        assert!(mailbox.poll(&context, false).is_pending());
        let mut taken = Vec::new();
        mailbox.take(&mut taken);
        assert!(mailbox.push(ConnectionMail::Wake(1)).is_none(), "the task is running");
        assert!(mailbox.poll(&context, false).is_ready(), "the task polls before waiting");
        mailbox.take(&mut taken);
        assert!(mailbox.poll(&context, false).is_pending());
        assert!(mailbox.push(ConnectionMail::Wake(2)).is_some(), "the task is waiting");
    }
}
