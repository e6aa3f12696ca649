// SPDX-License-Identifier: Apache-2.0
//! Sends requests to the group coordinator, for one group or for several.
//!
//! Bounds: only a few coordinator requests are in flight at once. After the answers exceed
//! [`crate::Settings::group_answer_bytes_max`], the remaining groups fail with POLICY_VIOLATION. The coordinator's
//! settings bound each single answer.

use crate::coordinator::messages::{Answer, Ask};
use crate::wire::ErrorCode;
use crate::{errors, map};
use contract::tasks::{InFlight, Task};
use kernel::Reply;
use kernel::api::error::CoordinatorError;
use std::collections::VecDeque;

/// Coordinator requests in flight per client request.
const IN_FLIGHT_MAX: usize = 8;

/// The decoded reply of the group coordinator.
pub enum GroupReply {
    Answer(Answer),
    Failed(CoordinatorError),
    /// The reply belongs to another kind of command, or cannot be decoded.
    Unexpected,
}

/// A window over one client request's coordinator requests.
pub struct GroupRequests<'a> {
    task: &'a Task,
    /// Unsent requests, with each group's index in the client's request.
    waiting: VecDeque<(usize, Ask)>,
    in_flight: InFlight<usize>,
    /// The groups whose answers arrived after the limit was reached.
    dropped: Vec<usize>,
    bytes: usize,
    bytes_max: usize,
}

/// Sends one request at once. `ask` is dropped before the wait, because its texts pin the connection's input buffer,
/// and a rebalance can take minutes.
pub fn send(task: &Task, ask: Ask) -> impl Future<Output = GroupReply> + use<> {
    let (shard, command) = map::ask(&task.catalog(), &task.ctx, &ask);
    let asked = task.ask(shard, command);
    async { GroupReply::decode(asked.await) }
}

/// Like [`send`], for a verb that reports every failure as an error code.
pub fn coordinate(task: &Task, ask: Ask) -> impl Future<Output = Result<Answer, ErrorCode>> + use<> {
    let reply = send(task, ask);
    async {
        match reply.await {
            GroupReply::Answer(answer) => Ok(answer),
            GroupReply::Failed(error) => Err(errors::coordinator(&error)),
            GroupReply::Unexpected => Err(ErrorCode::UnknownServerError),
        }
    }
}

impl GroupReply {
    pub fn decode(reply: Reply) -> GroupReply {
        match reply {
            Reply::Coordinated(Ok(answer)) => Answer::decode(answer).map_or(GroupReply::Unexpected, GroupReply::Answer),
            Reply::Coordinated(Err(error)) => GroupReply::Failed(error),
            _ => GroupReply::Unexpected,
        }
    }
}

impl<'a> GroupRequests<'a> {
    /// Queues one coordinator request per group, in order. The caller gets at most `bytes_max` of answers, and the one
    /// answer that crosses this limit.
    pub fn new(task: &'a Task, asks: impl IntoIterator<Item = Ask>, bytes_max: usize) -> GroupRequests<'a> {
        let waiting = (0..).zip(asks).collect();
        GroupRequests { task, waiting, in_flight: InFlight::new(task), dropped: Vec::new(), bytes: 0, bytes_max }
    }

    /// Fills the window, and waits for any reply. Returns the reply with its group's index, or `None` at the end.
    pub async fn next_reply(&mut self) -> Option<(usize, GroupReply)> {
        if self.bytes > self.bytes_max {
            // One answer can take megabytes, so the answers in flight could multiply the limit.
            while let Some((at, _)) = self.in_flight.next_reply().await {
                self.dropped.push(at);
            }
            return None;
        }
        while self.in_flight.count() < IN_FLIGHT_MAX
            && let Some((at, ask)) = self.waiting.pop_front()
        {
            let (shard, command) = map::ask(&self.task.catalog(), &self.task.ctx, &ask);
            self.in_flight.send(at, shard, command);
        }
        let (at, reply) = self.in_flight.next_reply().await?;
        if let Reply::Coordinated(Ok(answer)) = &reply {
            self.charge(answer.len());
        }
        Some((at, GroupReply::decode(reply)))
    }

    /// Counts memory that the response takes beyond the coordinator's answers.
    pub fn charge(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// After the last reply: the indexes of the groups that were left out because the answers grew too large.
    pub fn over_limit(self) -> impl Iterator<Item = usize> {
        self.dropped.into_iter().chain(self.waiting.into_iter().map(|(at, _)| at))
    }
}
