// SPDX-License-Identifier: Apache-2.0
//! The reading half of a job: fetches the inputs and gives their records to `continuous`.
//!
//! Owns: the job's clock, and the order in which partitions are read. Must not know: where the results go.

use super::hops::{CopyCounts, Origin};
use super::input::{IDLE, Input};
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
    /// Since when backlogs have waited for a partition that is at its end, and not yet idle.
    held_since: Option<Instant>,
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
        Ok(Reader { job, client, inputs, refreshed_at: Instant::now(), are_all_idle: false, held_since: None })
    }

    /// Fetches each input once. The lookup tables are read to their ends between a record's fetch and its use.
    /// So a record meets every value that was committed before that record.
    pub fn read(&mut self, wait: Duration, observer: &mut impl Observer) -> Result<(), Failure> {
        let paused = self.leading_partitions();
        let Reader { job, client, inputs, refreshed_at, are_all_idle, .. } = self;
        if refreshed_at.elapsed() >= REFRESH {
            *refreshed_at = Instant::now();
            inputs.iter_mut().try_for_each(|input| input.refresh(client, job))?;
        }
        let backlog_count = inputs.iter().flat_map(Input::backlogs).count();
        let wait = match inputs.len() {
            _ if backlog_count > paused.len() => Duration::ZERO,
            1 => wait,
            count => wait.min(SHARED_WAIT) / count as u32,
        };

        let were_all_idle = std::mem::replace(are_all_idle, true);
        let mut fetches: Vec<Vec<Fetched>> = Vec::new();
        for input in inputs.iter_mut().filter(|input| !input.is_lookup) {
            let paused = paused.iter().filter(|(number, _)| *number == input.number).map(|(_, at)| *at).collect();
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
        if inputs.iter_mut().map(Input::note_progress).filter(|is_caught_up| !is_caught_up).count() == 0 {
            job.mark_caught_up();
        }
        Ok(())
    }

    /// The backlogs that must wait, by input and partition. Reading on would open windows that cannot close yet.
    fn leading_partitions(&mut self) -> Vec<(usize, i32)> {
        let Reader { job, inputs, .. } = &*self;
        let timed = || inputs.iter().filter(|input| job.uses_event_time(input.number));
        let backlogs = timed().flat_map(|input| input.backlogs().map(|(at, _)| (input.number, at)));
        // A backlog without a watermark gives no measure, and may never get one.
        let backlogs =
            Vec::from_iter(backlogs.filter_map(|place| Some((place, job.partition_watermark(place.0, place.1)?))));
        let slowest = backlogs.iter().map(|(_, watermark)| *watermark).min().unwrap_or(i64::MIN);
        // A partition at its end holds the watermark until it is idle. One that keeps getting old records never is, so the
        // wait has an end, and the open windows then spill.
        let quiet =
            timed().flat_map(|input| input.quiet_partitions().map(|at| job.partition_watermark(input.number, at)));
        let is_held = quiet.min().is_some_and(|quiet| slowest.saturating_sub(quiet.unwrap_or(i64::MIN)) > LEAD_MS_MAX);
        self.held_since = is_held.then(|| self.held_since.unwrap_or_else(Instant::now));
        let must_wait = self.held_since.is_some_and(|since| since.elapsed() < IDLE + IDLE / 10);
        backlogs
            .into_iter()
            .filter(|(_, own)| must_wait || own - slowest > LEAD_MS_MAX)
            .map(|(place, _)| place)
            .collect()
    }

    pub fn end_epoch(&mut self) -> Result<Epoch, Failure> {
        self.job.set_time(now_ms());
        self.job.end_epoch().map_err(stopped)
    }

    /// The number of committed records that the job has not read.
    pub fn unread(&self) -> u64 {
        self.inputs.iter().flat_map(Input::backlogs).map(|(_, left)| left).sum()
    }

    /// Remarks for people: why open windows yield no rows, and what the decoders have guessed or cut.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        let is_waiting = self.are_all_idle && self.job.watermark().is_some() && self.job.state_bytes() > 0;
        is_waiting.then(|| ALL_IDLE.to_owned()).into_iter().chain(self.inputs.iter().flat_map(Input::notes))
    }
}
