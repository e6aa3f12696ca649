// SPDX-License-Identifier: Apache-2.0
//! RocketMQ's additions to the runner of [`contract::tasks`]: settings, registrations, resends and reports.
//!
//! Both types dereference to the type that they extend, and define only the methods that differ.
//!
//! Must not know: what a task does, or either protocol.

use crate::coordinator::{NUMBER, Verb};
use crate::registrations::Registrations;
use crate::resends::Resends;
use crate::settings::Settings;
use crate::traffic::Tally;
use contract::memory::ClientMemory;
use contract::tasks::{Shared, Task, TaskId, WorkingSet};
use contract::{Submission, login};
use kernel::{Catalog, Command, Ctx};
use model::{Now, RequestId, ShardId};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// The running tasks of one session. Each task ends with a `T`.
pub struct Tasks<T> {
    runner: contract::tasks::Tasks<T>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) memory: ClientMemory,
    registrations: Shared<Registrations>,
    pub(crate) resends: Resends,
    pub(crate) tally: Arc<Tally>,
}

/// A task's access to the kernel. The other modules of the core add their operations as methods.
#[derive(Clone)]
pub struct Broker {
    task: Task,
    pub settings: Arc<Settings>,
    pub(crate) memory: ClientMemory,
    pub(crate) registrations: Shared<Registrations>,
    pub(crate) tally: Arc<Tally>,
}

impl<T> Tasks<T> {
    pub fn new(settings: Arc<Settings>, memory: ClientMemory, seed: u64, now: Now) -> Tasks<T> {
        let runner = contract::tasks::Tasks::new(seed, now);
        let tally = Arc::new(Tally::new(&memory));
        Tasks { runner, settings, memory, tally, registrations: Shared::default(), resends: Resends::default() }
    }

    pub fn spawn<F>(&mut self, ctx: Arc<Ctx>, start: impl FnOnce(Broker) -> F) -> TaskId
    where
        F: Future<Output = T> + Send + 'static,
    {
        let settings = self.settings.clone();
        let memory = self.memory.clone();
        let registrations = self.registrations.clone();
        let tally = self.tally.clone();
        self.runner.spawn(ctx, |task| start(Broker { task, settings, memory, registrations, tally }))
    }

    /// Also sends the reports that are due.
    pub fn observe(&mut self, now: Now, catalog: &Catalog) {
        self.runner.observe(now, catalog);
        if self.tally.due_us().is_some_and(|due_us| due_us <= now.mono_us) {
            for Submission { shard, ctx, command, .. } in self.take_reports() {
                self.runner.tell(shard, ctx, command);
            }
        }
    }

    pub fn poll_timeout(&self) -> Option<u64> {
        self.runner.poll_timeout().into_iter().chain(self.tally.due_us()).min()
    }

    /// Also returns the last reports.
    pub fn handle_end(&mut self) -> Vec<Submission> {
        let mut last = self.runner.handle_end();
        last.extend(self.take_reports());
        last
    }

    fn take_reports(&self) -> Vec<Submission> {
        let catalog = self.runner.catalog();
        let mut submissions = Vec::new();
        for (ctx, report) in self.tally.take() {
            let command = Command::Coordinator { which: NUMBER, input: Verb::Report(Box::new(report)).encode(&[]) };
            submissions.push(Submission {
                shard: catalog.home_shard(ctx.namespace),
                ctx,
                request_id: RequestId(0),
                command,
            });
        }
        submissions
    }

    /// Makes all waiting pulls read again, and repeats the registrations in `shard` for its next owner.
    ///
    /// Returns the identity of a registered client, under which the session must listen for pushes again.
    pub fn handle_shard_lost(&mut self, shard: ShardId) -> Option<Arc<Ctx>> {
        self.runner.wake_readers();
        let catalog = self.runner.catalog();
        let mut listener = None;
        for (ctx, verb) in self.registrations.lock().repetitions(self.runner.now()) {
            if catalog.home_shard(ctx.namespace) == shard
                && let Ok(ctx) = login::renew(ctx, &catalog.access)
            {
                // No task takes the reply. After a failure, the client's next heartbeat or lock request helps.
                self.runner.tell(shard, ctx.clone(), Command::Coordinator { which: NUMBER, input: verb.encode(&[]) });
                listener = Some(ctx);
            }
        }
        listener
    }

    /// Returns a task's command, a resend, or else one of the session's `own` commands.
    pub fn poll_command(&mut self, own: impl FnOnce() -> Option<Submission>) -> Option<Submission> {
        let of_task = self.runner.poll_command();
        if of_task.is_none()
            && let Some(resend) = self.resends.poll_command()
        {
            return Some(resend);
        }
        let submission = of_task.or_else(own)?;
        if self.runner.is_in_cluster() {
            self.resends.submitted(self.runner.now(), &submission);
        }
        Some(submission)
    }
}

impl Broker {
    pub(crate) fn working_set(&self) -> WorkingSet<'_> {
        WorkingSet::of(&self.task, &self.memory)
    }

    /// The same task under another identity.
    pub fn acting_as(&self, ctx: Arc<Ctx>) -> Broker {
        self.with(self.task.acting_as(ctx))
    }

    /// The same task without permission checks, for objects that the head keeps on a client's behalf.
    pub fn as_system(&self) -> Broker {
        // Unchecked: each caller gives its own reason.
        self.with(self.task.as_system())
    }

    /// The same task with the user's present rights, for use after a long wait. `None` if the user lost all access.
    pub fn renewed(&self) -> Option<Broker> {
        self.task.renewed().map(|task| self.with(task))
    }

    fn with(&self, task: Task) -> Broker {
        Broker {
            task,
            settings: self.settings.clone(),
            memory: self.memory.clone(),
            registrations: self.registrations.clone(),
            tally: self.tally.clone(),
        }
    }
}

impl<T> Deref for Tasks<T> {
    type Target = contract::tasks::Tasks<T>;

    fn deref(&self) -> &Self::Target {
        &self.runner
    }
}

impl<T> DerefMut for Tasks<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.runner
    }
}

impl Deref for Broker {
    type Target = Task;

    fn deref(&self) -> &Task {
        &self.task
    }
}

impl DerefMut for Broker {
    fn deref_mut(&mut self) -> &mut Task {
        &mut self.task
    }
}
