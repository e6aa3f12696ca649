// SPDX-License-Identifier: Apache-2.0
//! Takes a batch of messages from a source to their destinations.
//!
//! Owns: the meaning of a destination's refusal. Must not know: where a job stands.
//! An error concerns the whole job. A destination's trouble concerns only that destination's messages.

use super::progress::Batch;
use super::shapes::{JobKind, JobOutcome, JobResult};
use super::source::{Source, Store, ask_move};
use crate::admin::host::Pending;
use crate::admin::{AdminError, Result};
use kernel::api::queue::{Denied, MoveOutcome, MoveTo, QueueError};
use kernel::auth::Action;
use std::collections::BTreeMap;
use std::time::Duration;

/// A move that waits for the disk or for room asks again after this pause.
const MOVE_PAUSE: Duration = Duration::from_millis(10);
/// After this many pauses in one range, the job reports its trouble and repeats the batch later.
const MOVE_PAUSES_MAX: usize = 500;

pub type Sleep = fn(Duration) -> Pending<'static, ()>;

/// The result that a message for this destination would have now.
pub(super) async fn probe(source: &Source<'_>, kind: JobKind, destination: &str) -> Result<JobOutcome> {
    if let Store::Topic { dialect, .. } = &source.store {
        return Ok(dialect.probe(source.scope, destination));
    }
    let moved = ask_move(source.scope, source.name, Vec::new(), move_to(kind, Some(destination))).await?;
    moved.map_or_else(refusal, |_| Ok(JobOutcome::Sent))
}

/// Carries out a batch, and returns ascending results. A repeated batch finds its moved messages gone.
///
/// If trouble interrupts the redrive of a topic, only the finished messages have a result.
pub(super) async fn send(
    source: &Source<'_>,
    kind: JobKind,
    batch: &Batch,
    is_repeated: bool,
    sleep: Sleep,
) -> Result<Vec<JobResult>> {
    let (going, staying): (Vec<_>, Vec<_>) = batch.messages().partition(|(_, range)| range.outcome.is_success());
    let planned = |(offset, range): &(u64, &JobResult)| (*offset, range.outcome);
    let mut outcomes: BTreeMap<u64, JobOutcome> = staying.iter().map(planned).collect();
    match (&source.store, batch.plan.first()) {
        (Store::Topic { topic, dialect, .. }, Some(first)) if kind == JobKind::Redrive => {
            let mut open: Vec<u64> = going.iter().map(|(offset, _)| *offset).collect();
            while !open.is_empty() {
                match dialect.send_back(source.scope, topic, first.partition, &open).await {
                    Ok(round) if round.is_empty() => return Err(AdminError::wrong_reply()),
                    Ok(round) => outcomes.extend(round),
                    Err(error) if outcomes.is_empty() => return Err(error),
                    // The results so far must be stored. The next step meets the trouble again.
                    Err(_) => break,
                }
                open.retain(|offset| !outcomes.contains_key(offset));
            }
        }
        (Store::Topic { .. }, _) => outcomes.extend(going.iter().map(planned)),
        (Store::Queue { .. }, _) => {
            for run in going.chunk_by(|(_, one), (_, other)| one.destination == other.destination) {
                let offsets = Vec::from_iter(run.iter().map(|(offset, _)| *offset));
                let (_, range) = run[0];
                let gone = if is_repeated { range.outcome } else { JobOutcome::Gone };
                let to = move_to(kind, range.destination.as_deref());
                let moved = move_all(source, &offsets, to, range.outcome, gone, sleep).await?;
                outcomes.extend(offsets.into_iter().zip(moved));
            }
        }
    }
    let result = |(offset, range): (u64, &JobResult)| {
        Some(JobResult { offset, count: 1, outcome: *outcomes.get(&offset)?, ..range.clone() })
    };
    Ok(batch.messages().filter_map(result).collect())
}

async fn move_all(
    source: &Source<'_>,
    offsets: &[u64],
    to: MoveTo,
    done: JobOutcome,
    gone: JobOutcome,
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
