// SPDX-License-Identifier: Apache-2.0
//! A job as stored: its orders, its position, and the batch that may be under way.
//!
//! Owns: the outcome that a job plans for a message, and the bounds of the results. Must not know:
//! sources, or the time.

use super::shapes::{DeadLetter, Job, JobKind, JobOutcome, JobResult, JobState, SourceKind};
use super::source::{Choice, Cursor, MessagePage};
use super::store::State;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::ops::Range;

/// A letter that has failed after this many redrives would only fail again.
const REDRIVES_MAX: u32 = 3;
/// Further ranges only count. Successes get half, so that failures always find room.
const RESULTS_MAX: usize = 200;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Progress {
    pub job: Job,
    /// The owner's address at the start, for rules with a source.
    pub address: IpAddr,
    pub choice: Choice,
    /// The owner needs no tag.
    #[serde(default)]
    pub is_of_client: bool,
    pub is_forced: bool,
    pub source_id: String,
    /// The end offset of each partition at the start.
    pub ends: Vec<u64>,
    pub cursor: Cursor,
    /// Grows whenever a runner claims a batch. Only the latest claim may store the batch's results.
    pub claim: u64,
    /// Set from the claim until all results are stored. A runner that finds a batch sends its messages.
    pub batch: Option<Batch>,
}

/// The chosen messages of one chunk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Batch {
    /// Ranges with their planned results.
    pub plan: Vec<JobResult>,
    /// See [`MessagePage::span`].
    pub span: Option<(u32, Range<u64>)>,
    /// The dead letters in the span that the job does not take, or that have failed.
    pub kept: Vec<u64>,
    pub next: Option<Cursor>,
}

impl Batch {
    /// The planned offsets, each with its range.
    pub fn messages(&self) -> impl Iterator<Item = (u64, &JobResult)> {
        self.plan.iter().flat_map(|range| (range.offset..range.offset + range.count).map(move |at| (at, range)))
    }

    /// The batch without the messages that have one of the ascending results.
    pub fn rest(&self, results: &[JobResult]) -> Batch {
        let mut rest = Batch { plan: Vec::new(), ..self.clone() };
        for (offset, range) in self.messages() {
            match results.binary_search_by_key(&offset, |result| result.offset) {
                Ok(at) if results[at].outcome.is_success() => {}
                Ok(_) => rest.kept.push(offset),
                Err(_) => rest.add(JobResult { offset, count: 1, ..range.clone() }),
            }
        }
        rest
    }

    fn add(&mut self, planned: JobResult) {
        if !extend(&mut self.plan, &planned) {
            self.plan.push(planned);
        }
    }
}

impl State for Progress {
    fn subject(&self) -> String {
        match (self.job.state, self.job.source_kind) {
            (JobState::Running, SourceKind::Queue) => format!("queue {}", self.job.source),
            (JobState::Running, SourceKind::Topic) => format!("topic {}", self.job.source),
            (JobState::Done | JobState::Cancelled | JobState::Failed, _) => String::new(),
        }
    }

    fn set_id(&mut self, id: u64) {
        self.job.id = id;
    }
}

impl Progress {
    /// The destination of a chosen message, and the result if the destination takes the message.
    pub fn outcome(&self, letter: &DeadLetter) -> (Option<String>, JobOutcome) {
        let outcome = match self.job.kind {
            JobKind::Discard => return (None, JobOutcome::Discarded),
            JobKind::Move => return (self.job.to.clone(), JobOutcome::Sent),
            JobKind::Redrive if self.job.to.is_some() => return (self.job.to.clone(), JobOutcome::Sent),
            JobKind::Redrive if letter.destination.is_none() => JobOutcome::NoDestination,
            JobKind::Redrive if letter.redrives >= REDRIVES_MAX && !self.is_forced => JobOutcome::TooManyRedrives,
            JobKind::Redrive => JobOutcome::Sent,
        };
        (letter.destination.clone(), outcome)
    }

    /// Plans the chunk up to its first `count_max` chosen messages.
    pub fn plan(&self, chunk: MessagePage, count_max: u32) -> Batch {
        let mut batch = Batch { plan: Vec::new(), span: chunk.span, kept: Vec::new(), next: chunk.next };
        let mut count = 0;
        for letter in chunk.letters {
            let DeadLetter { partition, offset, .. } = letter;
            if count == count_max {
                batch.span = batch.span.map(|(_, span)| (partition, span.start..offset));
                batch.next = Some(Cursor { partition, offset });
                break;
            }
            if self.choice.takes(&letter) {
                let (destination, outcome) = self.outcome(&letter);
                batch.add(JobResult { partition, offset, count: 1, destination, outcome });
                count += 1;
            } else if batch.span.is_some() {
                batch.kept.push(offset);
            }
        }
        batch
    }

    /// Takes results of the claimed batch.
    pub fn take_results(&mut self, results: &[JobResult]) {
        let job = &mut self.job;
        for result in results {
            job.finished_count += result.count;
            *job.outcomes.entry(result.outcome.as_str().to_owned()).or_default() += result.count;
            let results_max = if result.outcome.is_success() { RESULTS_MAX / 2 } else { RESULTS_MAX };
            if !extend(&mut job.results, result) && job.results.len() < results_max {
                job.results.push(result.clone());
            }
        }
    }

    /// Ends the claimed batch, and moves to the position `next`.
    pub fn finish_batch(&mut self, next: Option<Cursor>, now_ms: u64) {
        (self.batch, self.job.error) = (None, None);
        match next {
            Some(next) => self.cursor = next,
            None => _ = self.end(JobState::Done, now_ms),
        }
    }

    /// Returns false if the job has ended before.
    pub fn end(&mut self, state: JobState, now_ms: u64) -> bool {
        let is_running = self.job.state == JobState::Running;
        if is_running {
            (self.job.state, self.job.ended_at_ms, self.job.error) = (state, Some(now_ms), None);
        }
        is_running
    }
}

/// Adds `more` to the last range, if `more` continues that range.
fn extend(results: &mut [JobResult], more: &JobResult) -> bool {
    let Some(last) = results.last_mut() else { return false };
    let continues = (last.partition, last.offset + last.count, last.outcome, &last.destination)
        == (more.partition, more.offset, more.outcome, &more.destination);
    if continues {
        last.count += more.count;
    }
    continues
}
