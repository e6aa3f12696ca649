// SPDX-License-Identifier: Apache-2.0
//! Runs a verb that is written as one `async fn`, with [`contract::tasks`].
//!
//! Must not know: any one verb.
//!
//! A session runs one such request at a time, so each request has a runner of its own. A task cannot borrow the
//! session, so the task reaches the session in two ways. While the task runs, a [`VerbTask`] shows the client's rights
//! and the little state that verbs need. The task then ends with a [`Finish`], which writes the response.
//!
//! A command has the rights that the client has when the command leaves, unless the verb uses [`Task::as_system`].

use super::context::{Cx, Sender};
use super::outcome::{self, Outcome, Started};
use crate::Settings;
use crate::brokers::Brokers;
use crate::settings::PROTOCOL_NAME;
use crate::wire::Field;
use contract::login::DriverReply;
use contract::tasks::{Asked, REQUEST_ID_MIN, Shared, Task, TaskId, Tasks};
use kernel::api::transaction::{self, ProducerIdAndEpoch};
use kernel::auth::Principal;
use kernel::{Command, Ctx, Reply};
use model::RequestId;
use model::random::Random;
use std::ops::Deref;
use std::sync::Arc;

/// The last step of a task.
pub type Finish = Box<dyn FnOnce(&mut Cx<'_>) -> Outcome + Send>;

/// The [`Task`] of one Kafka request, with a view of the request's session.
pub struct VerbTask {
    /// The request's API version.
    pub version: i16,
    pub settings: Arc<Settings>,
    round_trip_us: Option<u64>,
    session: Shared<SessionState>,
    task: Task,
}

/// The fields of [`Cx`] that can change during a request. The runner copies these fields from the session before each
/// step of the task, and writes the task's changes back afterwards.
struct SessionState {
    who: Arc<Ctx>,
    random: Random,
    unopened: Option<ProducerIdAndEpoch>,
}

/// A task in flight.
pub struct Running {
    tasks: Box<Tasks<Finish>>,
    session: Shared<SessionState>,
    /// Set while the task waits for the driver.
    awaits_driver: Option<TaskId>,
}

/// Runs a verb up to its first wait.
///
/// Each verb has its own copy of this function. Inlined, those copies would bloat the session's hot loop.
#[inline(never)]
pub fn start<F>(cx: &mut Cx<'_>, verb: impl FnOnce(VerbTask) -> F) -> Started<Running>
where
    F: Future<Output = Finish> + Send + 'static,
{
    let mut running = Running::new(cx);
    running.tasks.spawn(cx.who.clone(), |task| verb(VerbTask::new(cx, &running.session, task)));
    match running.advance(cx) {
        None => Started::Running(running),
        Some(outcome) => Started::Done(outcome),
    }
}

/// Ends a task with a response. `error_code` is the response's first error.
pub fn answer(response: impl Field + Send + 'static, error_code: i16) -> Finish {
    Box::new(move |cx| cx.answer(&response, error_code))
}

/// Ends a task with [`outcome::unexpected_reply`].
pub fn unexpected_reply() -> Finish {
    Box::new(|_| outcome::unexpected_reply())
}

impl VerbTask {
    fn new(cx: &Cx<'_>, session: &Shared<SessionState>, task: Task) -> VerbTask {
        VerbTask {
            version: cx.format.version,
            settings: cx.settings.clone(),
            round_trip_us: *cx.round_trip_us,
            session: session.clone(),
            task,
        }
    }

    /// The client with its present rights. [`Task::ctx`] keeps the rights from the start of the request, and so misses
    /// a right that an administrator revokes while the verb waits.
    pub fn who(&self) -> Arc<Ctx> {
        self.session.lock().who.clone()
    }

    /// Draws from the session's generator. This method hides [`Task::random`], whose seed is the request's sequence
    /// number: two connections would get the same topic ids and member ids from there.
    pub fn random(&self) -> [u8; 16] {
        self.session.lock().random.bytes()
    }

    /// Sets [`Cx::unopened`], and returns the previous value.
    pub fn replace_unopened(&self, producer: Option<ProducerIdAndEpoch>) -> Option<ProducerIdAndEpoch> {
        std::mem::replace(&mut self.session.lock().unopened, producer)
    }

    /// The time since [`Cx::round_trip_us`]. The client has written the present request within that time.
    pub fn round_trip_age_us(&self) -> Option<u64> {
        self.round_trip_us.map(|at_us| self.now().mono_us.saturating_sub(at_us))
    }

    /// True on the one broker that lists the namespace's groups and transactions ([`Brokers::reports`]).
    pub fn reports_home_shard(&self) -> bool {
        Brokers::new(&self.settings, &self.catalog()).reports(self.home_shard())
    }

    /// True if this node's metadata sends the client to another node for the namespace's groups.
    pub fn is_detour(&self) -> bool {
        self.catalog().nodes().is_detour(self.home_shard(), PROTOCOL_NAME, &self.settings.listener)
    }

    /// Sends a request about transactions to the namespace's home shard.
    pub fn transact(&self, request: transaction::Request) -> Asked {
        self.ask(self.home_shard(), Command::Transaction(Box::new(request)))
    }
}

impl Deref for VerbTask {
    type Target = Task;

    fn deref(&self) -> &Task {
        &self.task
    }
}

impl SessionState {
    fn of(cx: &Cx<'_>) -> SessionState {
        SessionState { who: cx.who.clone(), random: cx.random.clone(), unopened: *cx.unopened }
    }

    fn write_back(&self, cx: &mut Cx<'_>) {
        *cx.random = self.random.clone();
        *cx.unopened = self.unopened;
    }
}

impl Running {
    fn new(cx: &Cx<'_>) -> Running {
        let tasks = Box::new(Tasks::with_catalog(cx.sequence.into(), cx.now, Arc::new(cx.catalog.clone())));
        Running { tasks, session: Shared::new(SessionState::of(cx)), awaits_driver: None }
    }

    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, reply: Reply) -> Option<Outcome> {
        self.tasks.handle_reply(RequestId(REQUEST_ID_MIN + u64::from(part)), reply);
        self.advance(cx)
    }

    pub fn verdict(&mut self, cx: &mut Cx<'_>, verdict: DriverReply) -> Option<Outcome> {
        let Some(task) = self.awaits_driver.take() else { return Some(outcome::unexpected_reply()) };
        self.tasks.handle_driver_reply(task, verdict);
        self.advance(cx)
    }

    /// Fires the due timers, and runs the task as far as possible.
    pub fn advance(&mut self, cx: &mut Cx<'_>) -> Option<Outcome> {
        self.tasks.observe(cx.now, cx.catalog);
        *self.session.lock() = SessionState::of(cx);
        let done = self.tasks.poll_done();
        self.session.lock().write_back(cx);
        while let Some(submission) = self.tasks.poll_command() {
            let sender = if submission.ctx.principal == Principal::System { Sender::Broker } else { Sender::Client };
            cx.send_as(
                sender,
                (submission.request_id.0 - REQUEST_ID_MIN) as u32,
                (submission.shard, submission.command),
            );
        }
        if let Some((task, driver_request)) = self.tasks.poll_driver_request() {
            self.awaits_driver = Some(task);
            cx.login.driver_request = Some(driver_request);
        }
        done.map(|(_, finish)| finish(cx))
    }

    /// Frees the runner's empty queues.
    pub fn shrink(&mut self) {
        self.tasks.shrink();
    }

    /// The task's next timer, in monotonic microseconds.
    pub fn deadline_us(&self) -> Option<u64> {
        self.tasks.poll_timeout()
    }

    /// Bytes of records that wait for the response.
    pub fn bytes(&self) -> usize {
        self.tasks.held_bytes()
    }
}
