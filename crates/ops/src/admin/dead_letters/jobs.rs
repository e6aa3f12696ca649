// SPDX-License-Identifier: Apache-2.0
//! Previews, starts, lists and cancels jobs.
//!
//! Owns: the checks of a request, the preview, and who sees a job. Must not know: how a job advances.

use super::progress::Progress;
use super::sending::probe;
use super::shapes::{
    Job, JobKind, JobOutcome, JobPreview, JobState, JobWarning, Jobs, NewJob, PlannedMessages, StartedJob,
};
use super::source::{Choice, Cursor, Sample, Source, Store};
use super::{named_source, store};
use crate::admin::{Admin, AdminError, Result, Right, Scope, queues};
use crate::text::counted;
use kernel::tables::jobs::RUNNING_MAX;
use model::shares::{SharedLimit, Usage};
use std::collections::{BTreeMap, BTreeSet};

const RATE_DEFAULT: u32 = 500;
const RATE_MAX: u32 = 100_000;
const OFFSETS_MAX: usize = 1_000;
const DESTINATIONS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 255;
/// A preview estimates its counts beyond this many messages, or beyond this time.
const PREVIEW_COUNT_MAX: u64 = 5_000;
const PREVIEW_US_MAX: u64 = 1_000_000;
/// A preview leaves out the smallest further groups of messages.
const PLAN_ROWS_MAX: usize = 50;

/// The way in which a job was asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Starter {
    Operator,
    /// The owner needs no tag. The redrive takes every ready message, may name a destination, and may find nothing.
    Client,
}

impl Admin {
    /// Starts a job, or only previews the job. The job runs with the caller's rights of each moment.
    ///
    /// # Errors
    /// `Forbidden` for a discard if the caller may only read the topic.
    /// `Conflict` if no message matches, if the source has a running job, or if the namespace runs too many jobs.
    pub async fn start_job(&self, namespace: &str, kind: JobKind, new: NewJob) -> Result<StartedJob> {
        self.start_in(&self.enter(namespace)?, kind, new, Starter::Operator).await
    }

    /// Like a redrive of [`Admin::start_job`], for a caller who needs no tag.
    pub(in crate::admin) async fn start_redrive(&self, namespace: &str, new: NewJob) -> Result<StartedJob> {
        self.start_in(&self.enter_as_client(namespace)?, JobKind::Redrive, new, Starter::Operator).await
    }

    pub(super) async fn start_in(&self, scope: &Scope, kind: JobKind, new: NewJob, by: Starter) -> Result<StartedJob> {
        let namespace = &*scope.name;
        self.check_changeable(scope)?;
        let (source_kind, name) = named_source(new.queue.as_deref(), new.topic.as_deref())?;
        let (choice, rate) = checked(kind, &new, by)?;
        let source = Source::open(scope, source_kind, name).await?;
        source.check_job(kind)?;
        let job = Job {
            id: 0,
            kind,
            source_kind,
            source: name.to_owned(),
            to: new.to.clone(),
            owner: (!self.is_operator()).then(|| self.user.to_string()),
            state: JobState::Running,
            error: None,
            rate,
            started_at_ms: self.host.now().wall_ms,
            ended_at_ms: None,
            expected_count: 0,
            finished_count: 0,
            outcomes: BTreeMap::new(),
            results: Vec::new(),
        };
        let mut progress = Progress {
            job,
            address: self.address,
            choice,
            is_of_client: by == Starter::Client || !self.has(Right::Manage),
            is_forced: new.force == Some(true),
            source_id: source.id.clone(),
            ends: source.waiting.iter().map(|range| range.end).collect(),
            cursor: Cursor::default(),
            claim: 0,
            batch: None,
        };
        if let Some(to) = &new.to {
            match probe(&source, kind, to).await? {
                JobOutcome::NoDestination => return Err(AdminError::not_found("queue", to)),
                JobOutcome::Denied => return Err(AdminError::forbidden(format!("the user may not write to {to:?}"))),
                JobOutcome::Refused => return Err(AdminError::invalid(format!("the queue {to:?} is the source"))),
                _ => {}
            }
        }
        let preview = preview(&source, &progress).await?;
        if new.dry_run == Some(true) {
            return Ok(StartedJob { preview, job: None });
        }
        if preview.count == 0 && preview.sample_count.is_none() && by == Starter::Operator {
            return Err(AdminError::conflict("no waiting message matches"));
        }
        if preview.warnings.contains(&JobWarning::UnverifiedDestinations) {
            let named = Vec::from_iter(BTreeSet::from_iter(preview.plan.iter().flat_map(|row| &row.destination)));
            return Err(AdminError::invalid(format!(
                "the letters' headers name the topics {named:?}, but every writer of {name:?} can forge a header. \
                 List the topics that may get letters in destinations (--destination)"
            )));
        }
        progress.job.expected_count = preview.count;
        check_share(scope, &progress.job).await?;
        let created = store::create(scope, self.trusted(namespace), &progress).await;
        // A request that has timed out may still have stored the job.
        self.host.wake_jobs();
        progress.job.id = created?;
        let verb = format!("{kind:?}").to_lowercase();
        let mut change = format!("started: {verb} about {}", counted(preview.count, "message"));
        if !progress.choice.destinations.is_empty() {
            change += &format!(" for {}", progress.choice.destinations.join(", "));
        }
        self.audit_job(namespace, &progress.job, &change);
        Ok(StartedJob { preview, job: Some(progress.job) })
    }

    pub async fn jobs(&self, namespace: &str) -> Result<Jobs> {
        let jobs = self.visible_jobs(&self.enter(namespace)?, None).await?;
        Ok(Jobs { jobs: jobs.into_iter().rev().map(|job| Job { results: Vec::new(), ..job }).collect() })
    }

    /// # Errors
    /// `NotFound` also for another user's job, unless the caller is an administrator. Own jobs need no tag.
    pub async fn job(&self, namespace: &str, id: &str) -> Result<Job> {
        self.require_own_login()?;
        let scope = self.enter_as_client(namespace)?;
        let missing = || self.require(Right::Manage).err().unwrap_or_else(|| AdminError::not_found("job", id));
        self.visible_jobs(&scope, Some(id.parse().map_err(|_| missing())?)).await?.pop().ok_or_else(missing)
    }

    /// Stops a job after the batch that is under way.
    ///
    /// # Errors
    /// `Conflict` if the job has ended.
    pub async fn cancel_job(&self, namespace: &str, id: &str) -> Result<Job> {
        self.cancel_in(&self.enter_as_client(namespace)?, self.job(namespace, id).await?.id).await
    }

    pub(super) async fn cancel_in(&self, scope: &Scope, id: u64) -> Result<Job> {
        let now_ms = self.host.now().wall_ms;
        let cancelled = store::update(scope, id, None, |it: &mut Progress| it.end(JobState::Cancelled, now_ms));
        let job = cancelled.await?.ok_or_else(|| AdminError::conflict(format!("job {id} has already ended")))?.job;
        self.audit_job(&scope.name, &job, "cancelled");
        Ok(job)
    }

    async fn visible_jobs(&self, scope: &Scope, id: Option<u64>) -> Result<Vec<Job>> {
        let is_visible = |job: &Job| self.has(Right::Operate) || job.owner.as_deref() == Some(&*self.user);
        Ok(store::load::<Progress>(scope, id).await?.into_iter().map(|it| it.job).filter(is_visible).collect())
    }

    fn audit_job(&self, namespace: &str, job: &Job, change: &str) {
        let object = format!("{} {}", format!("{:?}", job.source_kind).to_lowercase(), job.source);
        self.trusted(namespace).requester().changed(object, format_args!("job {} {change}", job.id));
    }
}

/// Refuses a job beyond its owner's share of the namespace's running jobs.
async fn check_share(scope: &Scope, new: &Job) -> Result<()> {
    let stored = store::load::<Progress>(scope, None).await?;
    let running = stored.iter().map(|it| &it.job).filter(|job| job.state == JobState::Running);
    let usage = Usage::count(running.map(|job| &job.owner), &new.owner);
    SharedLimit::new(RUNNING_MAX as u64).check(usage, "running jobs of a namespace").map_err(AdminError::conflict)
}

/// Returns the request's choice and rate.
fn checked(kind: JobKind, new: &NewJob, by: Starter) -> Result<(Choice, u32)> {
    let rate @ 1..=RATE_MAX = new.rate.unwrap_or(RATE_DEFAULT) else {
        return Err(AdminError::invalid(format!("rate must be between 1 and {RATE_MAX}")));
    };
    if new.offsets.as_ref().is_some_and(|offsets| !(1..=OFFSETS_MAX).contains(&offsets.len())) {
        return Err(AdminError::invalid(format!("offsets must have 1 to {OFFSETS_MAX} entries")));
    }
    if new.reason.as_ref().is_some_and(|reason| !(1..=NAME_BYTES_MAX).contains(&reason.len())) {
        return Err(AdminError::invalid(format!("a reason has 1 to {NAME_BYTES_MAX} bytes")));
    }
    let destinations = new.destinations.clone().unwrap_or_default();
    if destinations.len() > DESTINATIONS_MAX || destinations.iter().any(|name| name.len() > NAME_BYTES_MAX) {
        let text = format!("destinations has at most {DESTINATIONS_MAX} names of {NAME_BYTES_MAX} bytes");
        return Err(AdminError::invalid(text));
    }
    let takes_living = kind == JobKind::Move || by == Starter::Client;
    if kind == JobKind::Move && (new.to.is_none() || new.queue.is_none()) {
        return Err(AdminError::invalid("a move needs the fields queue and to"));
    }
    if !takes_living && new.to.is_some() {
        return Err(AdminError::invalid("only a move takes the field to"));
    }
    let offsets = Vec::from_iter(BTreeSet::from_iter(new.offsets.iter().flatten().copied()));
    let partition = new.partition.or(new.offsets.as_ref().map(|_| 0));
    let takes_marked = new.force == Some(true) && !offsets.is_empty();
    Ok((Choice { reason: new.reason.clone(), destinations, partition, offsets, takes_living, takes_marked }, rate))
}

async fn preview(source: &Source<'_>, progress: &Progress) -> Result<JobPreview> {
    let sample = Sample::take(source, &progress.choice, PREVIEW_COUNT_MAX, PREVIEW_US_MAX).await?;
    let mut counts = BTreeMap::new();
    sample.letters.iter().for_each(|letter| *counts.entry(progress.outcome(letter)).or_insert(0) += 1);
    let planned =
        |((destination, outcome), count)| PlannedMessages { destination, outcome, count: sample.scaled(count) };
    let mut plan: Vec<PlannedMessages> = counts.into_iter().map(planned).collect();
    plan.sort_by_key(|row| std::cmp::Reverse(row.count));
    plan.truncate(PLAN_ROWS_MAX);
    let mut warnings = BTreeSet::new();
    if let Store::Topic { dialect, .. } = &source.store
        && progress.job.kind == JobKind::Redrive
        && dialect.has_forgeable_destinations()
        && progress.choice.destinations.is_empty()
    {
        warnings.insert(JobWarning::UnverifiedDestinations);
    }
    for row in plan.iter_mut().filter(|row| row.outcome == JobOutcome::Sent) {
        let Some(destination) = &row.destination else { continue };
        row.outcome = probe(source, progress.job.kind, destination).await?;
        if row.outcome == JobOutcome::Sent {
            warnings.extend(warnings_of(source, destination, row.count).await?);
        }
    }
    let count = sample.scaled(sample.letters.len() as u64);
    Ok(JobPreview { count, sample_count: sample.size(), plan, warnings: warnings.into_iter().collect() })
}

async fn warnings_of(source: &Source<'_>, destination: &str, count: u64) -> Result<Vec<JobWarning>> {
    if let Store::Topic { dialect, .. } = &source.store {
        return Ok(dialect.warnings().to_vec());
    }
    let mut warnings = Vec::new();
    if let Some(stats) = queues::stats(source.scope, destination).await? {
        // A webhook leases the messages of its queue, and is no consumer.
        if stats.consumer_count == 0 && !destination.starts_with("webhook.") {
            warnings.push(JobWarning::NoConsumer);
        }
        if stats.queue.settings.ledger.records_max.is_some_and(|max| stats.depth.ready + count > max) {
            warnings.push(JobWarning::MayNotFit);
        }
    }
    Ok(warnings)
}
