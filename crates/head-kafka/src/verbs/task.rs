// SPDX-License-Identifier: Apache-2.0
//! Runs a verb that is written as one `async fn`, with [`contract::tasks`].
//!
//! Must not know: any one verb.
//!
//! A session runs one such request at a time, so each request has a runner of its own. A task cannot borrow the
//! session. The task therefore ends with a [`Finish`], which writes the response. Every command acts as the client.

use super::context::Cx;
use super::outcome::{Outcome, Started};
use crate::coordinator::GROUPS;
use crate::coordinator::messages::{Answer, Ask};
use crate::errors;
use crate::wire::{ErrorCode, Field};
use contract::tasks::{REQUEST_ID_MIN, Task, Tasks};
use kernel::{Command, Reply};
use model::RequestId;
use std::sync::Arc;

/// The last step of a task.
pub type Finish = Box<dyn FnOnce(&mut Cx<'_>) -> Outcome + Send>;

/// A task in flight.
pub struct Running(Box<Tasks<Finish>>);

pub fn start<F>(cx: &mut Cx<'_>, verb: impl FnOnce(Task) -> F) -> Started<Running>
where
    F: Future<Output = Finish> + Send + 'static,
{
    let mut running = Running(Box::new(Tasks::new(cx.sequence.into(), cx.now)));
    running.0.observe(cx.now, cx.catalog);
    running.0.spawn(Arc::new(cx.who.clone()), verb);
    match running.advance(cx) {
        None => Started::Running(running),
        Some(outcome) => Started::Done(outcome),
    }
}

/// Ends a task with a response. `error_code` is the response's first error.
pub fn answer(response: impl Field + Send + 'static, error_code: i16) -> Finish {
    Box::new(move |cx| cx.answer(&response, error_code))
}

/// Asks the group coordinator. The request leaves at once.
pub fn coordinate(task: &Task, ask: &Ask) -> impl Future<Output = Result<Answer, ErrorCode>> + use<> {
    let asked = task.ask(task.home_shard(), Command::Coordinator { which: GROUPS, input: ask.encode() });
    async {
        match asked.await {
            Reply::Coordinated(Ok(answer)) => Answer::decode(answer).map_err(|_| ErrorCode::UnknownServerError),
            Reply::Coordinated(Err(error)) => Err(errors::coordinator(&error)),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }
}

impl Running {
    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, reply: Reply) -> Option<Outcome> {
        self.0.handle_reply(RequestId(REQUEST_ID_MIN + u64::from(part)), reply);
        self.advance(cx)
    }

    /// Fires the due timers, and runs the task as far as possible.
    pub fn advance(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        self.0.observe(cx.now, cx.catalog);
        let done = self.0.poll_done();
        while let Some(submission) = self.0.poll_command() {
            cx.send((submission.request_id.0 - REQUEST_ID_MIN) as u32, (submission.shard, submission.command));
        }
        done.map(|(_, finish)| finish(cx))
    }

    /// The task's next timer, in monotonic microseconds.
    pub fn deadline_us(&self) -> Option<u64> {
        self.0.poll_timeout()
    }

    /// Bytes of records that wait for the response.
    pub fn bytes(&self) -> usize {
        self.0.held_bytes()
    }
}
