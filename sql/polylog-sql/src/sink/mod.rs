// SPDX-License-Identifier: Apache-2.0
//! The process of a sink or view: reads the inputs, drives `continuous`, and commits epoch after epoch.
//!
//! Owns: the clock, the length of an epoch, and the order in which partitions are read.
//! Invariant: one transaction holds an epoch's results, rejects, state and offsets. A start first fences every earlier
//! process of the job and then reads the state, so each record takes effect once.

mod encode;
mod hops;
mod input;
mod output;
mod plan;
mod state;

use crate::statements::path_of;
use continuous::{Job, Stop};
use input::Input;
use kafka_client::Client;
use kafka_client::fetcher::Fetched;
use output::{Output, Rejection, quoted};
use sql_api::job::{End, HEARTBEAT_MS, Object, Status};
use sql_api::query::Failure;
use sql_api::worker::Limits;
use state::Progress;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::{Duration, Instant, SystemTime};
use topics::{Broker, LOST};

pub use encode::{avro_schema, output_columns};
pub use plan::{Encoding, PlannedInput, Recipe};
pub use state::is_state;

/// An epoch ends early with this much output.
const PENDING_BYTES_MAX: u64 = 16 << 20;
/// A partition waits while its watermark leads the slowest backlog by this much, which bounds the open windows.
const LEAD_MS_MAX: i64 = 30_000;
/// The job looks for new partitions this often.
const REFRESH: Duration = Duration::from_secs(5);
/// One connection serves all inputs, so with several inputs no fetch may wait long.
const SHARED_WAIT: Duration = Duration::from_millis(50);
const ALL_IDLE: &str = "All partitions are idle, so open windows wait for the next record. \
                        A source with idle_advance = true closes them by the clock.";

/// Runs the job until it cannot go on.
pub fn run(broker: &Broker, name: &str, id: u64, limits: &Limits, report: &mut dyn FnMut(&Status)) -> End {
    let end_of = |Failure { code, message }| if code == LOST { End::Crashed(message) } else { End::Failed(message) };
    let mut driver = match Driver::start(broker, name, id, limits) {
        Ok(driver) => driver,
        Err(failure) => return end_of(failure),
    };
    let Err(failure) = driver.run(report);
    // A failed job has no successor that would abort its transaction.
    if failure.code != LOST {
        driver.output.abort();
    }
    end_of(failure)
}

fn stopped(stop: Stop) -> Failure {
    Failure::new("54000", stop.to_string())
}

fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64)
}

/// The stored job, unless it was dropped or replayed.
fn definition(broker: &Broker, name: &str, id: u64) -> Result<Object, Failure> {
    let current = broker.find::<Object>(&path_of(name))?.filter(|object| object.id == id);
    current.ok_or_else(|| Failure::new(LOST, "The job was dropped or replayed."))
}

struct Driver {
    job: Job,
    /// The columns of the results' keys.
    key: Option<Vec<usize>>,
    epoch: Duration,
    client: Client,
    inputs: Vec<Input>,
    output: Output,
    committed: Option<Progress>,
    committed_at_ms: Option<i64>,
    /// No record and no clock moves the watermark.
    are_all_idle: bool,
}

impl Driver {
    fn start(broker: &Broker, name: &str, id: u64, limits: &Limits) -> Result<Driver, Failure> {
        let object = definition(broker, name, id)?;
        let recipe: Recipe = serde_json::from_str(object.definition.plan.lines().nth(1).unwrap_or_default())
            .map_err(|why| Failure::new("XX001", format!("This worker cannot read the job's plan: {why}")))?;
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let runtime = runtime.map_err(|why| Failure::new(LOST, why.to_string()))?;
        // A restore holds the state twice: as it is stored, and as the operators keep it.
        let mut job = runtime.block_on(recipe.compile(limits.child_memory_bytes_max / 3))?;
        plan::check_columns(&object.definition.plan, &job)?;
        let mut output = Output::begin(broker, &object, &recipe)?;
        // A process of a replaced job may get here late. Without this check, it would delete its successor's state.
        definition(broker, name, id)?;
        let mut client = broker.kafka()?;
        let stored = state::load(&mut client, &format!("{name}.state"), id)?;
        job.restore(stored.entries).map_err(stopped)?;
        job.set_time(now_ms());
        stored.stale_keys.iter().try_for_each(|key| output.forget_state(key))?;
        match &stored.progress {
            Some(progress) => output.counts = progress.counts,
            // A replay must not keep rows that the new run never yields.
            None if recipe.is_view => {
                let rows = topics::latest_values(&mut client, &object.definition.topic)?;
                rows.keys().try_for_each(|key| output.forget_row(key))?;
            }
            None => {}
        }
        let mut inputs = Vec::new();
        for read in job.reads().to_vec() {
            let saved = stored.progress.as_ref().and_then(|progress| progress.inputs.get(&read.input));
            let mut input = Input::open(broker, &mut client, (&recipe.inputs[read.input], &read), saved)?;
            input.refresh(&mut client, &mut job)?;
            inputs.push(input);
        }
        let key = job.key_columns().map(<[usize]>::to_vec).or(Some(recipe.key).filter(|key| !key.is_empty()));
        let epoch = Duration::from_millis(recipe.epoch_ms);
        let committed = stored.progress;
        Ok(Driver { job, key, epoch, client, inputs, output, committed, committed_at_ms: None, are_all_idle: false })
    }

    fn run(&mut self, report: &mut dyn FnMut(&Status)) -> Result<Infallible, Failure> {
        let mut began = Instant::now();
        let mut reported = None::<Instant>;
        let mut refreshed = Instant::now();
        let report_every = Duration::from_millis(HEARTBEAT_MS / 2);
        // The first epoch is short, so that a new job shows results at once.
        let mut length = self.epoch / 10;
        loop {
            self.read(length.saturating_sub(began.elapsed()).min(report_every))?;
            let is_full = self.job.pending_bytes() > PENDING_BYTES_MAX || self.output.copy_counts.is_full();
            if began.elapsed() >= length || is_full {
                (began, length) = (Instant::now(), self.epoch);
                self.commit()?;
            }
            if refreshed.elapsed() >= REFRESH {
                refreshed = Instant::now();
                self.inputs.iter_mut().try_for_each(|input| input.refresh(&mut self.client, &mut self.job))?;
            }
            if reported.is_none_or(|at| at.elapsed() >= report_every) {
                reported = Some(Instant::now());
                let is_waiting = self.are_all_idle && self.job.watermark().is_some() && self.job.state_bytes() > 0;
                report(&Status { note: is_waiting.then(|| ALL_IDLE.to_owned()), ..self.status() });
            }
        }
    }

    /// Fetches each input once. The lookup tables are read to their ends between a record's fetch and its use.
    /// So a record meets every value that was committed before that record.
    fn read(&mut self, wait: Duration) -> Result<(), Failure> {
        let Driver { job, client, inputs, output, are_all_idle, .. } = self;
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
                input.feed(&fetched, job, output)?;
            }
            input.catch_up(client, job, output)?;
        }
        for (input, chunks) in inputs.iter_mut().filter(|input| !input.is_lookup).zip(fetches) {
            for fetched in &chunks {
                input.feed(fetched, job, output)?;
            }
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<(), Failure> {
        self.job.set_time(now_ms());
        let epoch = self.job.end_epoch().map_err(stopped)?;
        self.output.copy_counts.close(&epoch);
        for reject in epoch.rejects.iter().filter(|reject| reject.origin.is_none()) {
            let value = reject.row.as_ref().map(|row| quoted(row.as_bytes()));
            self.output.reject(&Rejection {
                reason: &reject.reason,
                is_late: reject.is_late,
                value,
                copy_counts: self.output.copy_counts.of_record(None),
                ..Rejection::default()
            })?;
        }
        self.inputs
            .iter()
            .try_for_each(|input| input.write_rejects(&epoch.rejects, &mut self.client, &mut self.output))?;
        epoch.rows.into_iter().try_for_each(|rows| self.output.rows(&rows, self.key.as_deref()))?;
        self.output.copy_counts.clear();
        epoch.state.into_iter().try_for_each(|(key, value)| self.output.state(&key, value.as_deref()))?;
        let progress =
            Progress::new(self.inputs.iter().map(|it| (it.number, it.position())).collect(), self.output.counts);
        if !self.output.is_open && self.committed.as_ref() == Some(&progress) {
            return Ok(());
        }
        let offsets = self.inputs.iter().flat_map(|input| {
            let next_offsets = progress.inputs[&input.number].next_offsets.iter();
            next_offsets.map(|(partition, offset)| ((input.topic.name.clone(), *partition), *offset))
        });
        self.output.commit(&progress, &offsets.collect())?;
        (self.committed, self.committed_at_ms) = (Some(progress), Some(now_ms()));
        Ok(())
    }

    /// The committed stats.
    fn status(&self) -> Status {
        let counts = self.committed.as_ref().map(|progress| progress.counts).unwrap_or_default();
        let unread: u64 = self.inputs.iter().flat_map(Input::backlogs).map(|(_, left)| left).sum();
        Status {
            lag: unread + (self.output.counts.records_in - counts.records_in),
            watermark_ms: self.job.watermark(),
            state_bytes: self.job.state_bytes(),
            records_in: counts.records_in,
            records_out: counts.records_out,
            late_records: counts.late_records,
            bad_records: counts.bad_records,
            committed_at_ms: self.committed_at_ms,
            ..Status::default()
        }
    }
}
