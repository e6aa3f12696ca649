// SPDX-License-Identifier: Apache-2.0
//! Runs the jobs of the home shards that this node serves.
//!
//! ```text
//! read a chunk -> store the batch with a new claim -> send the batch -> store results, position and marks -> pause
//! ```
//! Owns: the order of a step, the rate, and the response to an error. Must not know: tasks or clocks.
//!
//! Invariants:
//! - A step keeps nothing in memory, so a restart or a take-over continues with the stored batch.
//! - Only one runner's claim of a step succeeds. A runner that has lost its shard finishes at most its claimed batch.
//! - A repeated move finds its messages gone. A repeated batch of a topic sends its messages again.
//! - Trouble never drops the result of a topic's message: the stored batch shrinks to the unfinished messages.

use super::progress::{Batch, Progress};
use super::sending::{Sleep, send};
use super::shapes::JobState;
use super::source::{CHUNK_MAX, Source, Store};
use super::store;
use crate::Metrics;
use crate::admin::cluster::ShardWord;
use crate::admin::host::Host;
use crate::admin::{Admin, AdminError, ErrorKind, Result, Scope};
use model::ShardId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A job takes this many batches in a second, if its rate allows.
const BATCHES_PER_S: u32 = 5;
/// A job that meets a passing trouble tries again after this pause, until a user cancels the job.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Runner {
    pub host: Arc<dyn Host>,
    pub metrics: Arc<Metrics>,
    pub sleep: Sleep,
}

impl Runner {
    /// Returns namespace and id of the running jobs in this node's home shards, and whether every such
    /// home shard has answered.
    pub async fn due(&self) -> (Vec<(Arc<str>, u64)>, bool) {
        let catalog = self.host.catalog();
        let mut shards = self.served_shards();
        let mut running = BTreeSet::new();
        let mut is_complete = true;
        for (name, namespace) in catalog.access.namespaces() {
            // One answer covers all namespaces of a home shard.
            if shards.remove(&catalog.home_shard(namespace.id)) {
                match async { store::running(&Scope::system(&self.host, name)?).await }.await {
                    Ok(jobs) => running.extend(jobs),
                    Err(_) => is_complete = false,
                }
            }
        }
        let mut due = Vec::new();
        for (name, namespace) in catalog.access.namespaces() {
            due.extend(running.range((namespace.id, 0)..=(namespace.id, u64::MAX)).map(|(_, id)| (name.clone(), *id)));
        }
        (due, is_complete)
    }

    /// Returns when the job has ended, or when another node or another site serves the job's home shard.
    pub async fn run(&self, namespace: &str, id: u64) {
        self.metrics.jobs_running.add(1);
        while let Ok(system) = Scope::system(&self.host, namespace)
            && self.served_shards().contains(&system.shard())
            && is_primary(&system)
        {
            match self.step(&system, id).await {
                Ok(Some(pause)) => (self.sleep)(pause).await,
                Ok(None) => break,
                // The job goes on at the new home.
                Err(_) if !is_primary(&system) => break,
                Err(error) => {
                    self.report(&system, id, &error).await;
                    (self.sleep)(RETRY_PAUSE).await;
                }
            }
        }
        self.metrics.jobs_running.sub(1);
    }

    fn served_shards(&self) -> BTreeSet<ShardId> {
        let cluster = self.host.cluster();
        let local = cluster.nodes.iter().find(|node| node.is_local).map(|node| node.id);
        let served = cluster.shards.iter().filter(|shard| shard.node == local && shard.state == ShardWord::Serving);
        served.map(|shard| ShardId(shard.id)).collect()
    }

    /// Shows a passing trouble in the job. Any other error ends the job.
    async fn report(&self, system: &Scope, id: u64, error: &AdminError) {
        let now_ms = self.host.now().wall_ms;
        let text = Some(error.text.clone());
        let edit = |progress: &mut Progress| {
            let is_news = match error.kind {
                ErrorKind::Unavailable => progress.job.state == JobState::Running && progress.job.error != text,
                _ => progress.end(JobState::Failed, now_ms),
            };
            progress.job.error.clone_from(&text);
            is_news
        };
        // If the home shard cannot store the error, the next step meets the error again.
        let _ = store::update(system, id, None, edit).await;
    }

    /// Returns the pause before the next step, or `None` after the job's end.
    async fn step(&self, system: &Scope, id: u64) -> Result<Option<Duration>> {
        let began_us = self.host.now().mono_us;
        let loaded = store::load::<Progress>(system, Some(id)).await?.pop();
        let Some(seen) = loaded.filter(|it| it.job.state == JobState::Running) else { return Ok(None) };
        let owner = match &seen.job.owner {
            Some(user) => Admin::new(self.host.clone(), user.as_str().into(), seen.address),
            None => Admin::operator(self.host.clone(), seen.address),
        };
        let scope = if seen.is_of_client { owner.enter_as_client(&system.name) } else { owner.enter(&system.name) }?;
        let mut source = Source::open(&scope, seen.job.source_kind, &seen.job.source).await?;
        if source.id != seen.source_id {
            return Err(AdminError::conflict("the source was deleted, and a new object has its name"));
        }
        source.check_job(seen.job.kind)?;
        for (at, range) in source.waiting.iter_mut().enumerate() {
            range.end = range.end.min(seen.ends.get(at).copied().unwrap_or(0));
        }
        let count_max = (seen.job.rate / BATCHES_PER_S).clamp(1, CHUNK_MAX);
        let batch = match &seen.batch {
            Some(batch) => batch.clone(),
            None => seen.plan(source.read(seen.cursor, &seen.choice, CHUNK_MAX).await?, count_max),
        };
        let claim = |progress: &mut Progress| {
            let is_free = progress.job.state == JobState::Running
                && (progress.claim, progress.cursor) == (seen.claim, seen.cursor);
            (progress.claim, progress.batch) = (seen.claim + 1, Some(batch.clone()));
            is_free
        };
        if store::update(system, id, None, claim).await?.is_none() {
            return Ok(Some(Duration::ZERO));
        }
        let results = send(&source, seen.job.kind, &batch, seen.batch.is_some(), self.sleep).await?;
        let rest = batch.rest(&results);
        let told = mark(&mut source, &rest).await;
        let is_finished = rest.plan.is_empty() && told.is_ok();
        let marks = match &source.store {
            Store::Topic { topic, marks, .. } => Some((topic.id, marks)),
            Store::Queue { .. } => None,
        };
        let now = self.host.now();
        let finish = |progress: &mut Progress| {
            progress.take_results(&results);
            if is_finished {
                progress.finish_batch(batch.next, now.wall_ms);
            } else {
                progress.batch = Some(rest.clone());
            }
            progress.claim == seen.claim + 1
        };
        if store::update(system, id, marks, finish).await?.is_some() {
            let mut counts = self.metrics.job_messages.lock();
            results.iter().for_each(|result| *counts.entry(result.outcome.as_str()).or_default() += 1);
        }
        told?;
        let duration_us = |count: u64| count * 1_000_000 / u64::from(seen.job.rate.max(1));
        let batch_us = match results.len() as u64 {
            // A chunk without a chosen message has still cost a read and two writes.
            0 => duration_us(CHUNK_MAX.into()).min(1_000_000 / u64::from(BATCHES_PER_S)),
            count => duration_us(count),
        };
        let pause_us = (began_us + batch_us).saturating_sub(self.host.now().mono_us);
        Ok(Some(Duration::from_micros(if is_finished && batch.next.is_none() { 0 } else { pause_us })))
    }
}

fn is_primary(scope: &Scope) -> bool {
    scope.catalog().site_role(scope.ctx.namespace).refusal().is_none()
}

/// Marks the records of a topic that wait no longer, and tells the protocol where the waiting records begin.
///
/// # Errors
/// The protocol has not taken the position. The marks are set nevertheless.
async fn mark(source: &mut Source<'_>, rest: &Batch) -> Result<()> {
    let (Store::Topic { topic, dialect, marks, .. }, Some((partition, span))) = (&mut source.store, &rest.span) else {
        return Ok(());
    };
    let unfinished = rest.messages().map(|(offset, _)| offset);
    let kept = Vec::from_iter(BTreeSet::from_iter(unfinished.chain(rest.kept.iter().copied())));
    marks.add(*partition, span.clone(), &kept);
    if let Some(waiting) = source.waiting.get_mut(*partition as usize) {
        let open = marks.next_open(*partition, waiting.start);
        if open > waiting.start && dialect.pass(source.scope, topic, open).await? {
            waiting.start = open;
        }
    }
    marks.trim(&source.waiting);
    Ok(())
}
