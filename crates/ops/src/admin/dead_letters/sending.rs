// SPDX-License-Identifier: Apache-2.0
//! Takes a batch of messages from a source to their destinations.
//!
//! Owns: the meaning of a destination's refusal. Must not know: where a job stands.
//! An error concerns the whole job. A destination's trouble concerns only that destination's messages.

use super::shapes::{JobKind, JobOutcome, JobResult};
use super::source::{Source, Store, ask_move};
use crate::admin::host::Pending;
use crate::admin::{AdminError, Result};
use kernel::auth::Action;
use kernel::queue::{Denied, MoveOutcome, MoveTo, QueueError};
use std::time::Duration;

/// A move that waits for the disk or for room asks again after this pause.
const MOVE_PAUSE: Duration = Duration::from_millis(10);
/// After this many pauses in one stretch, the job reports its trouble and repeats the batch later.
const MOVE_PAUSES_MAX: usize = 500;

pub type Sleep = fn(Duration) -> Pending<'static, ()>;

/// The result that a message for this destination would have now.
pub(super) async fn probe(source: &Source<'_>, kind: JobKind, destination: &str) -> Result<JobOutcome> {
    if let Store::Topic { dialect, .. } = &source.store {
        return Ok(dialect.letters().probe(source.scope, destination));
    }
    let moved = ask_move(source.scope, source.name, Vec::new(), move_to(kind, Some(destination))).await?;
    moved.map_or_else(refusal, |_| Ok(JobOutcome::Sent))
}

/// Carries out a plan, and returns one result for each message. A repeated plan finds its moved messages gone.
pub(super) async fn send(
    source: &Source<'_>,
    kind: JobKind,
    plan: &[JobResult],
    is_repeated: bool,
    sleep: Sleep,
) -> Result<Vec<JobResult>> {
    let offsets_of = |stretch: &JobResult| stretch.offset..stretch.offset + stretch.count;
    let mut outcomes = Vec::new();
    match (&source.store, plan.first()) {
        (Store::Topic { topic, dialect, .. }, Some(first)) if kind == JobKind::Redrive => {
            let offsets: Vec<u64> = plan.iter().filter(|it| it.outcome.is_success()).flat_map(offsets_of).collect();
            outcomes = dialect.letters().send_back(source.scope, topic, first.partition, &offsets).await?;
        }
        (Store::Topic { .. }, _) => {}
        (Store::Queue { .. }, _) => {
            let moving: Vec<&JobResult> = plan.iter().filter(|it| it.outcome.is_success()).collect();
            for run in moving.chunk_by(|one, other| one.destination == other.destination) {
                let offsets: Vec<u64> = run.iter().flat_map(|stretch| offsets_of(stretch)).collect();
                let gone = if is_repeated { run[0].outcome } else { JobOutcome::Gone };
                let to = move_to(kind, run[0].destination.as_deref());
                outcomes.extend(move_all(source, &offsets, to, (run[0].outcome, gone), sleep).await?);
            }
        }
    }
    let (mut outcomes, mut results) = (outcomes.into_iter(), Vec::new());
    for stretch in plan {
        for offset in offsets_of(stretch) {
            let found = if stretch.outcome.is_success() { outcomes.next() } else { None };
            results.push(JobResult { offset, count: 1, outcome: found.unwrap_or(stretch.outcome), ..stretch.clone() });
        }
    }
    Ok(results)
}

async fn move_all(
    source: &Source<'_>,
    offsets: &[u64],
    to: MoveTo,
    (done, gone): (JobOutcome, JobOutcome),
    sleep: Sleep,
) -> Result<Vec<JobOutcome>> {
    let mut outcomes = Vec::new();
    for _ in 0..MOVE_PAUSES_MAX {
        match ask_move(source.scope, source.name, offsets[outcomes.len()..].to_vec(), to.clone()).await? {
            Ok(moved) => outcomes.extend(moved.outcomes.into_iter().map(|outcome| match outcome {
                MoveOutcome::Done => done,
                MoveOutcome::Gone => gone,
                MoveOutcome::Held => JobOutcome::Gone,
                MoveOutcome::Full => JobOutcome::Full,
                MoveOutcome::Unreadable => JobOutcome::Refused,
            })),
            Err(error) => outcomes.resize(offsets.len(), refusal(error)?),
        }
        if outcomes.len() >= offsets.len() {
            return Ok(outcomes);
        }
        sleep(MOVE_PAUSE).await;
    }
    Err(AdminError::unavailable("the shard has no room for the messages, or cannot read them"))
}

fn move_to(kind: JobKind, destination: Option<&str>) -> MoveTo {
    match (kind, destination) {
        (JobKind::Redrive, Some(name)) => MoveTo::Redrive(name.into()),
        (JobKind::Move, Some(name)) => MoveTo::Queue(name.into()),
        (JobKind::Discard, _) | (_, None) => MoveTo::Nowhere,
    }
}

fn refusal(error: QueueError) -> Result<JobOutcome> {
    match error {
        QueueError::Bind(_) => Ok(JobOutcome::NoDestination),
        // The destination is the source.
        QueueError::Unsupported => Ok(JobOutcome::Refused),
        QueueError::Denied { what: Denied::Queue { action: Action::Read, .. } } => Err(error.into()),
        QueueError::Denied { .. } => Ok(JobOutcome::Denied),
        error => Err(error.into()),
    }
}
