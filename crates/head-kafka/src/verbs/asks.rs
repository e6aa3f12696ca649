// SPDX-License-Identifier: Apache-2.0
//! Fans a request about several groups out to the coordinator.
//!
//! Bounds: only a few coordinator requests are in flight at once. After the answers exceed [`ANSWER_BYTES_MAX`], the
//! remaining groups fail with POLICY_VIOLATION. The coordinator's settings bound each single answer.

use super::context::Cx;
use crate::coordinator::messages::{Answer, Ask};
use crate::wire::ErrorCode;
use crate::{errors, map};
use kernel::api::error::CoordinatorError;
use std::collections::VecDeque;

/// Coordinator requests in flight per client request.
const IN_FLIGHT_MAX: usize = 8;
/// Limit on the answers for one request. Answers already in flight may exceed it.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The coordinator's answer and its encoded size.
pub struct GroupReply {
    pub answer: Result<Answer, CoordinatorError>,
    pub bytes: usize,
}

/// A window over one client request's coordinator requests.
pub struct GroupRequests {
    /// Unsent requests, with each group's index in the client's request.
    waiting: VecDeque<(u32, Ask)>,
    in_flight: usize,
    bytes: usize,
}

/// The result for one group.
pub enum GroupResult {
    Answer(Answer),
    Refused(ErrorCode),
}

impl GroupRequests {
    /// Queues one coordinator request per group, in order.
    pub fn new(asks: impl IntoIterator<Item = Ask>) -> GroupRequests {
        GroupRequests { waiting: (0..).zip(asks).collect(), in_flight: 0, bytes: 0 }
    }

    /// Fills the window. Returns the groups rejected because the answers grew too large.
    pub fn send(&mut self, cx: &mut Cx<'_>) -> Vec<(u32, ErrorCode)> {
        if self.bytes > ANSWER_BYTES_MAX {
            return self.waiting.drain(..).map(|(part, _)| (part, ErrorCode::PolicyViolation)).collect();
        }
        while self.in_flight < IN_FLIGHT_MAX
            && let Some((part, ask)) = self.waiting.pop_front()
        {
            self.in_flight += 1;
            cx.send(part, map::ask(cx.catalog, cx.who, &ask));
        }
        Vec::new()
    }

    /// Accounts for an answer and unwraps it.
    pub fn take(&mut self, coordinated: GroupReply) -> GroupResult {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.bytes = self.bytes.saturating_add(coordinated.bytes);
        match coordinated.answer {
            Ok(answer) => GroupResult::Answer(answer),
            Err(error) => GroupResult::Refused(errors::coordinator(&error)),
        }
    }

    /// Whether every group has a result.
    pub fn are_done(&self) -> bool {
        self.waiting.is_empty() && self.in_flight == 0
    }
}
