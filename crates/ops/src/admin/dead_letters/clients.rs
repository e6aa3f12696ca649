// SPDX-License-Identifier: Apache-2.0
//! The redrive jobs that a client starts, lists and cancels through its own protocol.
//!
//! Owns: the rule that a queue's readers share the queue's jobs. Must not know: any protocol.

use super::jobs::Starter;
use super::progress::Progress;
use super::shapes::{Job, JobKind, JobOutcome, JobState, NewJob, SourceKind};
use super::source::Source;
use super::store;
use crate::admin::{Admin, AdminError, ErrorKind, Result};
use crate::text::counted;
use contract::redrives::{Redrive, RedriveError, RedriveState, RedriveVerb, Redrives};

impl Admin {
    /// Serves a client, which needs no tag but must be able to read `queue`.
    ///
    /// # Errors
    /// As for [`Admin::start_job`] and [`Admin::cancel_job`]. An empty queue is no error.
    pub async fn redrive_for_client(&self, namespace: &str, queue: &str, verb: RedriveVerb) -> Redrives {
        match self.client_jobs(namespace, queue, verb).await {
            Ok(jobs) => Ok(jobs.into_iter().map(redrive_of).collect()),
            Err(AdminError { kind, text }) => Err(match kind {
                ErrorKind::Unauthenticated | ErrorKind::Forbidden => RedriveError::Denied(text),
                ErrorKind::NotFound => RedriveError::NotFound(text),
                ErrorKind::Invalid | ErrorKind::Conflict => RedriveError::Refused(text),
                ErrorKind::Unavailable => RedriveError::Unavailable(text),
            }),
        }
    }

    async fn client_jobs(&self, namespace: &str, queue: &str, verb: RedriveVerb) -> Result<Vec<Job>> {
        let scope = self.enter_as_client(namespace)?;
        let cancelled_id = match verb {
            RedriveVerb::Start { to, rate } => {
                let queue = Some(queue.to_owned());
                let to = to.as_deref().map(str::to_owned);
                let new = NewJob { queue, to, rate: Some(rate), force: Some(true), ..NewJob::default() };
                return Ok(Vec::from_iter(self.start_in(&scope, JobKind::Redrive, new, Starter::Client).await?.job));
            }
            RedriveVerb::List => None,
            RedriveVerb::Cancel { id } => Some(id),
        };
        let source_id = Source::open(&scope, SourceKind::Queue, queue).await?.id;
        let mut jobs = store::load::<Progress>(&scope, cancelled_id).await?;
        jobs.retain(|it| it.source_id == source_id && it.job.kind != JobKind::Discard);
        match cancelled_id {
            None => Ok(jobs.into_iter().rev().map(|it| it.job).collect()),
            Some(id) if jobs.is_empty() => Err(AdminError::not_found("job", &id.to_string())),
            Some(id) => Ok(vec![self.cancel_in(&scope, id).await?]),
        }
    }
}

fn redrive_of(job: Job) -> Redrive {
    let is_loss = |word: &str| ![JobOutcome::Sent, JobOutcome::Gone].iter().any(|outcome| outcome.as_str() == word);
    let state = match (job.state, job.outcomes.iter().find(|(word, _)| is_loss(word))) {
        (JobState::Running, _) => RedriveState::Running,
        (JobState::Cancelled, _) => RedriveState::Cancelled,
        (JobState::Failed, _) => RedriveState::Failed(job.error.unwrap_or_default()),
        (JobState::Done, Some((word, count))) => {
            RedriveState::Failed(format!("{} stayed: {word}", counted(*count, "message")))
        }
        (JobState::Done, None) => RedriveState::Done,
    };
    let moved_count = job.outcomes.get(JobOutcome::Sent.as_str()).copied().unwrap_or(0);
    let Job { id, to, rate, started_at_ms, expected_count, .. } = job;
    Redrive { id, state, to, rate, started_at_ms, expected_count, moved_count }
}
