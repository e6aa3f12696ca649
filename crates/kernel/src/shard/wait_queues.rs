// SPDX-License-Identifier: Apache-2.0
//! Commands that wait behind an earlier command of their connection, which waits for a validation
//! result or for a fan-out.
//!
//! Owns: one wait queue for each such connection. Must not know: the requests, or how a command is carried out.
//!
//! Invariant: a connection's commands leave in their order. No connection waits for another connection.
//! Bound: a connection pauses beyond `WAIT_QUEUE_BYTES_MAX`, and pays for its wait queue as for parked commands.

use crate::api::command::{Command, Ctx};
use crate::limits::backpressure::batch_bytes;
use model::{ConnectionId, RequestId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(super) const WAIT_QUEUE_BYTES_MAX: u64 = 1024 * 1024;
const COMMAND_OVERHEAD_BYTES: u64 = 256;

pub(super) type Waiting = (Ctx, RequestId, Command);

#[derive(Debug, Default)]
pub(super) struct WaitQueues {
    /// Each wait queue with its size.
    wait_queues: BTreeMap<ConnectionId, (VecDeque<Waiting>, u64)>,
    /// The connections whose first command may go on.
    ready: BTreeSet<ConnectionId>,
    bytes: u64,
}

fn weight_bytes(command: &Command) -> u64 {
    let other_bytes = match command {
        Command::Coordinator { input, .. } | Command::CoordinatorIn { input, .. } => input.len(),
        Command::PublishIf { publish, .. } => publish.batch.bytes().len(),
        _ => 0,
    };
    batch_bytes(command).unwrap_or(other_bytes) as u64 + COMMAND_OVERHEAD_BYTES
}

impl WaitQueues {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.wait_queues.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn has(&self, connection: ConnectionId) -> bool {
        self.wait_queues.contains_key(&connection)
    }

    /// Appends a command to its connection's wait queue. Returns the size of that wait queue.
    pub(super) fn push(&mut self, waiting: Waiting) -> u64 {
        let bytes = weight_bytes(&waiting.2);
        let (wait_queue, wait_queue_bytes) = self.wait_queues.entry(waiting.0.connection).or_default();
        self.bytes += bytes;
        *wait_queue_bytes += bytes;
        wait_queue.push_back(waiting);
        *wait_queue_bytes
    }

    /// Returns a command of `pop` to the front, where the command waits for the next validation results.
    pub(super) fn put_back(&mut self, waiting: Waiting) {
        let connection = waiting.0.connection;
        self.push(waiting);
        self.wait_queues.entry(connection).or_default().0.rotate_right(1);
        self.ready.remove(&connection);
    }

    pub(super) fn wake(&mut self, connection: ConnectionId) {
        if self.has(connection) {
            self.ready.insert(connection);
        }
    }

    pub(super) fn wake_all(&mut self) {
        self.ready.extend(self.wait_queues.keys());
    }

    /// Takes the first command of a woken connection.
    pub(super) fn pop(&mut self) -> Option<Waiting> {
        self.pop_unless(|_| false)
    }

    /// Like `pop`, and skips the blocked connections.
    pub(super) fn pop_unless(&mut self, is_blocked: impl Fn(ConnectionId) -> bool) -> Option<Waiting> {
        self.pop_of(self.ready.iter().copied().find(|connection| !is_blocked(*connection))?)
    }

    pub(super) fn pop_of(&mut self, connection: ConnectionId) -> Option<Waiting> {
        let (wait_queue, wait_queue_bytes) = self.wait_queues.get_mut(&connection)?;
        let waiting = wait_queue.pop_front()?;
        *wait_queue_bytes -= weight_bytes(&waiting.2);
        self.bytes -= weight_bytes(&waiting.2);
        if wait_queue.is_empty() {
            self.wait_queues.remove(&connection);
            self.ready.remove(&connection);
        }
        Some(waiting)
    }
}
