// SPDX-License-Identifier: Apache-2.0
//! The process of a sink or view: reads the inputs, drives `continuous`, and commits epoch after epoch.
//!
//! Owns: the length of an epoch.
//! Invariant: one transaction holds an epoch's results, rejects, state and offsets. A start first fences every earlier
//! process of the job and then reads the state, so each record takes effect once.

mod encode;
mod hops;
mod index;
mod input;
mod output;
mod plan;
mod reader;
mod source;
mod state;
mod subscription;

use continuous::{Epoch, Stop};
use output::{Output, Rejection, quoted};
use reader::{Observer, Reader};
use spill::Budget;
use sql_api::job::{End, HEARTBEAT_MS, Object, Status};
use sql_api::query::Failure;
use state::Progress;
use std::convert::Infallible;
use std::time::{Duration, Instant, SystemTime};
use topics::{Broker, LOST};

pub use encode::{Encoder, Parts, avro_schema, encode_key, kind_of, output_columns, plain, write_json};
pub use index::KeyIndex;
pub use plan::{Encoding, PlannedInput, Recipe};
pub use state::is_state;
pub use subscription::Subscription;

/// An epoch ends early with this much output.
const PENDING_BYTES_MAX: u64 = 16 << 20;

/// Runs the job until it cannot go on.
pub fn run(broker: &Broker, name: &str, id: u64, budget: &Budget, report: &mut dyn FnMut(&Status)) -> End {
    let end_of = |Failure { code, message }| if code == LOST { End::Crashed(message) } else { End::Failed(message) };
    let mut driver = match Driver::start(broker, name, id, budget) {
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

fn stopped(stop: impl Into<Stop>) -> Failure {
    Failure::new("54000", stop.into().to_string())
}

pub fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64)
}

pub fn path_of(name: &str) -> String {
    format!("/v1/sql/objects/{}", topics::escape(name))
}

/// The stored job, unless it was dropped, replaced or replayed.
fn definition(broker: &Broker, name: &str, id: u64) -> Result<Object, Failure> {
    let current = broker.find::<Object>(&path_of(name))?.filter(|object| object.id == id);
    current.ok_or_else(|| Failure::new(LOST, "The job was dropped, replaced or replayed."))
}

struct Driver {
    id: u64,
    reader: Reader,
    /// The columns of the results' keys.
    key: Option<Vec<usize>>,
    epoch: Duration,
    output: Output,
    committed: Option<Progress>,
    committed_at_ms: Option<i64>,
}

impl Driver {
    fn start(broker: &Broker, name: &str, id: u64, budget: &Budget) -> Result<Driver, Failure> {
        let object = definition(broker, name, id)?;
        let recipe: Recipe = serde_json::from_str(object.definition.plan.lines().nth(1).unwrap_or_default())
            .map_err(|why| Failure::new("XX001", format!("This worker cannot read the job's plan: {why}")))?;
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let runtime = runtime.map_err(|why| Failure::new(LOST, why.to_string()))?;
        let recipe = recipe.upgraded()?;
        let mut job = runtime.block_on(recipe.compile(budget))?;
        plan::check_columns(&object.definition.plan, &job)?;
        let mut output = Output::begin(broker, &object, &recipe)?;
        // A process of a replaced job may get here late. Without this check, it would delete its successor's state.
        definition(broker, name, id)?;
        let mut client = broker.kafka()?;
        let state_id = object.state_id.unwrap_or(id);
        let stored = state::load(&mut client, &format!("{name}.state"), state_id, budget)?;
        job.restore(stored.entries).map_err(stopped)?;
        output.counts = stored.progress.as_ref().map(|progress| progress.counts).unwrap_or_default();
        // A replay must not keep rows that the new run never yields, nor a new query the rows of the old one.
        let is_replacement = stored.progress.as_ref().is_some_and(|it| it.writer_id.unwrap_or(state_id) != id);
        if (recipe.is_view && stored.progress.is_none()) || (is_replacement && job.can_emit_all()) {
            let keys = state::live_keys(&mut client, &object.definition.topic, budget)?;
            job.emit_all().map_err(stopped)?;
            state::for_each_key(keys, |key| output.forget_row(key))?;
        }
        state::for_each_key(stored.stale_keys, |key| output.forget_state(key))?;
        let reader = Reader::open(broker, client, &recipe, job, stored.progress.as_ref(), budget)?;
        let key = reader.job.key_columns().map(<[usize]>::to_vec).or(Some(recipe.key).filter(|key| !key.is_empty()));
        let epoch = Duration::from_millis(recipe.epoch_ms);
        let committed = stored.progress;
        Ok(Driver { id, reader, key, epoch, output, committed, committed_at_ms: None })
    }

    fn run(&mut self, report: &mut dyn FnMut(&Status)) -> Result<Infallible, Failure> {
        let mut began = Instant::now();
        let mut reported = None::<Instant>;
        let report_every = Duration::from_millis(HEARTBEAT_MS / 2);
        // The first epoch is short, so that a new job shows results at once.
        let mut length = self.epoch / 10;
        loop {
            self.reader.read(length.saturating_sub(began.elapsed()).min(report_every), &mut self.output)?;
            let is_full = self.reader.job.pending_bytes() > PENDING_BYTES_MAX || self.output.copy_counts.is_full();
            if began.elapsed() >= length || is_full {
                (began, length) = (Instant::now(), self.epoch);
                self.commit()?;
            }
            if reported.is_none_or(|at| at.elapsed() >= report_every) {
                reported = Some(Instant::now());
                let withheld = self.output.counts.withheld_changes;
                let stale = (withheld > 0)
                    .then(|| format!("Rows may be stale: the errors topic holds {withheld} changes of the result."));
                report(&Status {
                    note: self.reader.notes().chain(stale).reduce(|all, note| format!("{all} {note}")),
                    ..self.status()
                });
            }
        }
    }

    fn commit(&mut self) -> Result<(), Failure> {
        let epoch = self.reader.end_epoch()?;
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
        self.reader
            .inputs
            .iter()
            .try_for_each(|input| input.write_rejects(&epoch.rejects, &mut self.reader.client, &mut self.output))?;
        let mut part = Some(epoch);
        while let Some(Epoch { rows, state, .. }) = part {
            rows.iter().try_for_each(|rows| self.output.rows(rows, self.key.as_deref()))?;
            state.iter().try_for_each(|(key, value)| self.output.state(key, value.as_deref()))?;
            part = self.reader.job.rest_of_epoch().map_err(stopped)?;
        }
        self.output.copy_counts.clear();
        let progress = Progress::new(
            self.reader.inputs.iter().map(|it| (it.number, it.position())).collect(),
            self.output.counts,
            self.id,
        );
        if !self.output.is_open && self.committed.as_ref() == Some(&progress) {
            return Ok(());
        }
        let offsets = self.reader.inputs.iter().flat_map(|input| {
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
        Status {
            lag: self.reader.unread() + (self.output.counts.records_in - counts.records_in),
            watermark_ms: self.reader.job.watermark(),
            state_bytes: self.reader.job.state_bytes(),
            records_in: counts.records_in,
            records_out: counts.records_out,
            late_records: counts.late_records,
            bad_records: counts.bad_records,
            committed_at_ms: self.committed_at_ms,
            ..Status::default()
        }
    }
}
