// SPDX-License-Identifier: Apache-2.0
//! The reading half of a job: fetches the inputs and gives their records to `continuous`.
//!
//! Owns: the job's clock, and the order in which partitions are read. Must not know: where the results go.

use super::hops::{CopyCounts, Origin};
use super::input::Input;
use super::output::Rejection;
use super::state::Progress;
use super::{Recipe, now_ms, stopped};
use continuous::{Epoch, Job};
use kafka_client::Client;
use kafka_client::fetcher::Fetched;
use sql_api::query::Failure;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use topics::Broker;

/// A partition waits while its watermark leads the slowest backlog by this much, which bounds the open windows.
const LEAD_MS_MAX: i64 = 30_000;
/// The job looks for new partitions this often.
const REFRESH: Duration = Duration::from_secs(5);
/// One connection serves all inputs, so with several inputs no fetch may wait long.
const SHARED_WAIT: Duration = Duration::from_millis(50);
const ALL_IDLE: &str = "All partitions are idle, so open windows wait for the next record. \
                        A source with idle_advance = true closes them by the clock.";

/// Learns of the records that a [`Reader`] reads.
pub trait Observer {
    /// The job reads a record for the first time. The record of a lookup table causes no row, and has no `origin`.
    fn record(&mut self, origin: Option<Origin>, copy_counts: CopyCounts);

    /// The job has left out a record or a row. A failure stops the job.
    fn reject(&mut self, rejection: &Rejection<'_>) -> Result<(), Failure>;
}

pub struct Reader {
    pub job: Job,
    pub(super) client: Client,
    pub(super) inputs: Vec<Input>,
    refreshed_at: Instant,
    /// No record and no clock moves the watermark.
    are_all_idle: bool,
}

impl Reader {
    /// `job` is the compiled `recipe`, with the state that belongs to `progress`.
    pub fn open(
        broker: &Broker,
        mut client: Client,
        recipe: &Recipe,
        mut job: Job,
        progress: Option<&Progress>,
    ) -> Result<Reader, Failure> {
        job.set_time(now_ms());
        let mut inputs = Vec::new();
        for read in job.reads().to_vec() {
            let saved = progress.and_then(|progress| progress.inputs.get(&read.input));
            let mut input = Input::open(broker, &mut client, (&recipe.inputs[read.input], &read), saved)?;
            input.refresh(&mut client, &mut job)?;
            inputs.push(input);
        }
        Ok(Reader { job, client, inputs, refreshed_at: Instant::now(), are_all_idle: false })
    }

    /// Fetches each input once. The lookup tables are read to their ends between a record's fetch and its use.
    /// So a record meets every value that was committed before that record.
    pub fn read(&mut self, wait: Duration, observer: &mut impl Observer) -> Result<(), Failure> {
        let Reader { job, client, inputs, refreshed_at, are_all_idle } = self;
        if refreshed_at.elapsed() >= REFRESH {
            *refreshed_at = Instant::now();
            inputs.iter_mut().try_for_each(|input| input.refresh(client, job))?;
        }
        let backlogs = |input: &Input| input.backlogs().map(|(partition, _)| partition).collect::<Vec<_>>();
        let wait = match inputs.len() {
            _ if inputs.iter().any(|input| input.backlogs().next().is_some()) => Duration::ZERO,
            1 => wait,
            count => wait.min(SHARED_WAIT) / count as u32,
        };
        let timed = inputs.iter().filter(|input| !input.is_lookup);
        let watermarks =
            timed.flat_map(|input| backlogs(input).into_iter().map(|at| job.partition_watermark(input.number, at)));
        // A partition without a watermark gives no measure, and may never get one.
        let slowest = watermarks.flatten().min();
        let were_all_idle = std::mem::replace(are_all_idle, true);
        let mut fetches: Vec<Vec<Fetched>> = Vec::new();
        for input in inputs.iter_mut().filter(|input| !input.is_lookup) {
            let leads = |at: &i32| {
                job.partition_watermark(input.number, *at)
                    .zip(slowest)
                    .is_some_and(|(own, slowest)| own - slowest > LEAD_MS_MAX)
            };
            let paused: BTreeSet<i32> = backlogs(input).into_iter().filter(leads).collect();
            fetches.push(input.fetch(client, wait, paused)?);
            // The ends are fresh now, and every partition with new records wakes before any push.
            *are_all_idle &= input.mark_idle(job);
        }
        // A burst after a quiet time reaches the partitions one by one. The first must not make the others late.
        if were_all_idle && !*are_all_idle {
            inputs.iter_mut().filter(|input| !input.is_lookup).for_each(|input| input.wake(job));
        }
        job.set_time(now_ms());
        for input in inputs.iter_mut().filter(|input| input.is_lookup) {
            for fetched in input.fetch(client, Duration::ZERO, BTreeSet::new())? {
                input.feed(&fetched, job, observer)?;
            }
            input.catch_up(client, job, observer)?;
        }
        for (input, chunks) in inputs.iter_mut().filter(|input| !input.is_lookup).zip(fetches) {
            for fetched in &chunks {
                input.feed(fetched, job, observer)?;
            }
        }
        Ok(())
    }

    pub fn end_epoch(&mut self) -> Result<Epoch, Failure> {
        self.job.set_time(now_ms());
        self.job.end_epoch().map_err(stopped)
    }

    /// The number of committed records that the job has not read.
    pub fn unread(&self) -> u64 {
        self.inputs.iter().flat_map(Input::backlogs).map(|(_, left)| left).sum()
    }

    /// Says why open windows yield no rows, if idle partitions are the reason.
    pub fn idle_note(&self) -> Option<&'static str> {
        (self.are_all_idle && self.job.watermark().is_some() && self.job.state_bytes() > 0).then_some(ALL_IDLE)
    }
}
