// SPDX-License-Identifier: Apache-2.0
//! Lets a task send many commands, and handle their replies in the order of arrival.
//!
//! A task that awaits a list of [`super::Asked`] sees the replies in the order of sending. One slow shard then delays
//! every retry, stalls a sliding window, and makes the other shards' replies pile up in memory.
//!
//! Bound: at most [`WINDOW`] commands are with the shards, and the others wait here. The task limits their number.

use super::Task;
use crate::Submission;
use kernel::{Command, Reply};
use model::{RequestId, ShardId};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::task::Poll;

/// A submitted command has an entry in two maps, and passes through two queues. One request can name 200,000
/// partitions, and its memory charge does not cover that overhead for all of them at once.
pub(super) const WINDOW: usize = 4096;

/// Commands that await their replies. Each command has a `K`, such as the position of its result in a response.
///
/// Dropping the set discards the remaining replies and the unsent commands. Submitted commands still take effect.
pub struct InFlight<K> {
    task: Task,
    keys: BTreeMap<RequestId, K>,
    /// Empty unless the window is full.
    unsent: VecDeque<(K, ShardId, Command)>,
}

impl<K> InFlight<K> {
    /// An empty set, whose commands have the identity of `task`.
    pub fn new(task: &Task) -> InFlight<K> {
        InFlight { task: task.clone(), keys: BTreeMap::new(), unsent: VecDeque::new() }
    }

    /// Submits a command, at once if the window allows. Commands leave in the order of these calls.
    ///
    /// A command that returns records needs [`Task::ask`], which accounts for their memory.
    pub fn send(&mut self, key: K, shard: ShardId, command: Command) {
        debug_assert!(!super::is_read(&command), "a read must wait for its wave");
        if self.keys.len() >= WINDOW {
            return self.unsent.push_back((key, shard, command));
        }
        let mut state = self.task.state.lock();
        let request_id = state.next_request_id();
        state.in_flight.insert(request_id, self.task.id);
        state.commands.push_back(Submission { shard, ctx: self.task.ctx.clone(), request_id, command });
        self.keys.insert(request_id, key);
    }

    /// The number of commands whose reply the task has not taken yet.
    pub fn count(&self) -> usize {
        self.keys.len() + self.unsent.len()
    }

    /// Waits for any reply, and returns the reply with the key of its command. `None` if the set is empty.
    pub async fn next_reply(&mut self) -> Option<(K, Reply)> {
        if self.keys.is_empty() {
            return None;
        }
        let arrived = poll_fn(|_| self.take_arrived().map_or(Poll::Pending, Poll::Ready)).await;
        if let Some((key, shard, command)) = self.unsent.pop_front() {
            self.send(key, shard, command);
        }
        Some(arrived)
    }

    fn take_arrived(&mut self) -> Option<(K, Reply)> {
        let arrived = &mut self.task.state.lock().arrived;
        let at = arrived.iter().position(|(request_id, _)| self.keys.contains_key(request_id))?;
        let (request_id, reply) = arrived.remove(at)?;
        Some((self.keys.remove(&request_id)?, reply))
    }
}

impl<K> Drop for InFlight<K> {
    fn drop(&mut self) {
        let mut state = self.task.state.lock();
        state.arrived.retain(|(request_id, _)| !self.keys.contains_key(request_id));
        for request_id in self.keys.keys() {
            state.in_flight.remove(request_id);
        }
    }
}
