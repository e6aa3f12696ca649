// SPDX-License-Identifier: Apache-2.0
//! Runs a text as a job, with maps in place of topics, or as a batch query.

use super::records::{Record, SECOND, TABLES, batch_of, inputs, rows_of};
use continuous::{Epoch, Job, Options, Refusal, Reject, STATE_VALUE_BYTES_MAX, Stop, Version};
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::prelude::{SessionConfig, SessionContext};
use datafusion::sql::parser::Statement;
use spill::{Budget, Disk, SpillMap};
use std::collections::BTreeMap;

pub fn options() -> Options {
    Options { is_view: false, state_ttl_ms: None, budget: Budget::new(1 << 30, None) }
}

pub fn spilling(memory_bytes_max: u64) -> Budget {
    Budget::new(memory_bytes_max, Some(Disk { folder: env!("CARGO_TARGET_TMPDIR").into(), bytes_max: 1 << 30 }))
}

pub fn entries(state: State, budget: &Budget) -> SpillMap {
    let mut entries = SpillMap::new(budget);
    state.into_iter().for_each(|(key, value)| drop(entries.insert(&key, value.into()).unwrap()));
    entries
}

pub type State = BTreeMap<Vec<u8>, Vec<u8>>;

pub fn compile(text: &str, delay_ms: u64, options: &Options) -> Result<Job, Refusal> {
    futures::executor::block_on(continuous::compile(continuous::parse(text)?.remove(0), &inputs(delay_ms), options))
}

/// Each row as a line. Floats are rounded, and times of 1970's first hour show only minutes and seconds.
pub fn lines(batch: &RecordBatch) -> Vec<String> {
    let options = FormatOptions::new().with_null("null");
    let formatters: Vec<_> = batch.columns().iter().map(|it| ArrayFormatter::try_new(it, &options).unwrap()).collect();
    let cell = |row: usize, column: usize| {
        let text = formatters[column].value(row).to_string();
        match (batch.column(column).data_type(), text.parse::<f64>()) {
            (DataType::Float64, Ok(number)) => format!("{:.4}", number + 1e-7),
            (DataType::Timestamp(..), _) => text.replace("1970-01-01T00:", "").replace('Z', ""),
            _ => text,
        }
    };
    let line = |row| (0..formatters.len()).map(|column| cell(row, column)).collect::<Vec<_>>().join(" ");
    (0..batch.num_rows()).map(line).collect()
}

/// The sorted result of `text` as a batch query.
pub fn query(text: &str, tables: &BTreeMap<usize, Vec<Record>>) -> datafusion::error::Result<Vec<String>> {
    let context = SessionContext::new_with_config(SessionConfig::new().with_target_partitions(1));
    continuous::register(&context);
    for (table, records) in tables {
        context.register_batch(TABLES[*table], batch_of(*table, &rows_of(*table, records)))?;
    }
    let mut statement = continuous::parse(text).unwrap().remove(0);
    continuous::lower(&mut statement).unwrap();
    let batches = tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
        let plan = context.state().statement_to_plan(Statement::Statement(Box::new(statement))).await?;
        context.execute_logical_plan(plan).await?.collect().await
    })?;
    let mut rows: Vec<String> = batches.iter().flat_map(lines).collect();
    rows.sort();
    Ok(rows)
}

/// A job and everything that it has committed.
pub struct Driver {
    pub job: Job,
    pub state: State,
    pub rejects: Vec<Reject>,
    appended: Vec<String>,
    latest: BTreeMap<String, String>,
    recipe: (String, u64, Options),
    partition_count: usize,
}

impl Driver {
    pub fn new(text: &str, delay_ms: u64, options: Options, partition_count: usize) -> Driver {
        let recipe = (text.to_owned(), delay_ms, options);
        let job = start(&recipe, partition_count, State::new());
        let state = State::new();
        let latest = BTreeMap::new();
        Driver { job, state, rejects: Vec::new(), appended: Vec::new(), latest, recipe, partition_count }
    }

    /// One partition for each table, and no delay.
    pub fn plain(text: &str) -> Driver {
        Driver::new(text, 0, options(), 1)
    }

    /// Forgets everything since the last commit.
    pub fn restart(&mut self) {
        self.job = start(&self.recipe, self.partition_count, self.state.clone());
    }

    /// Goes on with another query and the same state, as `CREATE OR REPLACE MATERIALIZED VIEW` does.
    pub fn replace(&mut self, text: &str) -> Result<(), String> {
        compile(text, self.recipe.1, &self.recipe.2).unwrap().check_continues(&self.job)?;
        self.recipe.0 = text.to_owned();
        self.restart();
        self.latest.clear();
        self.job.emit_all().unwrap();
        Ok(())
    }

    /// Takes records of one partition.
    pub fn try_push(&mut self, table: usize, records: &[Record]) -> Result<(), Stop> {
        let read = self.job.reads().iter().find(|read| read.input == table).unwrap();
        let batch = batch_of(table, records).project(&read.projection).unwrap();
        let offsets: Vec<i64> = records.iter().map(|record| record.offset).collect();
        let version =
            |it: &Record| Version { partition: it.partition, timestamp_ms: it.offset, is_deletion: it.value.is_none() };
        self.job.push(table, records[0].partition, batch, &offsets, &Vec::from_iter(records.iter().map(version)))
    }

    pub fn push(&mut self, table: usize, records: &[Record]) {
        self.try_push(table, records).unwrap_or_else(|stop| panic!("{stop}\n{}", self.recipe.0));
    }

    pub fn commit(&mut self) -> Epoch {
        let mut epoch = self.job.end_epoch().unwrap_or_else(|stop| panic!("{stop}\n{}", self.recipe.0));
        while let Some(part) = self.job.rest_of_epoch().unwrap() {
            epoch.rows.extend(part.rows);
            epoch.state.extend(part.state);
        }
        for rows in &epoch.rows {
            assert_eq!(rows.batch.schema(), self.job.output_schema());
            let Some(key) = self.job.key_columns() else {
                self.appended.extend(lines(&rows.batch));
                continue;
            };
            // No query of these tests ends in `_key`, so such a column is a surrogate key.
            let width =
                rows.batch.num_columns() - usize::from(rows.batch.schema().fields().last().unwrap().name() == "_key");
            let values = lines(&rows.batch.project(&Vec::from_iter(0..width)).unwrap());
            for (key, line) in lines(&rows.batch.project(key).unwrap()).into_iter().zip(values) {
                if rows.is_deletion {
                    assert!(self.latest.remove(&key).is_some(), "a tombstone for the absent key {key}");
                } else {
                    self.latest.insert(key, line);
                }
            }
        }
        for (key, value) in &epoch.state {
            match value {
                Some(value) => {
                    assert!(value.len() <= STATE_VALUE_BYTES_MAX);
                    self.state.insert(key.clone(), value.clone());
                }
                None => assert!(self.state.remove(key).is_some(), "a tombstone for absent state"),
            }
        }
        self.rejects.extend(epoch.rejects.iter().cloned());
        epoch
    }

    /// Lets a week pass in silence, which closes all windows.
    pub fn drain(&mut self) -> Epoch {
        for table in 0..TABLES.len() {
            (0..self.partition_count as i32).for_each(|partition| self.job.set_idle(table, partition, true));
            self.job.advance_idle(table, 7 * 86_400_000);
        }
        self.commit()
    }

    /// The sorted output; of an updating result, the latest row of each key.
    pub fn result(&self) -> Vec<String> {
        let mut rows: Vec<String> = self.appended.iter().chain(self.latest.values()).cloned().collect();
        rows.sort();
        rows
    }

    pub fn rejected_offsets(&self) -> Vec<i64> {
        self.rejects.iter().filter_map(|reject| Some(reject.origin?.2)).collect()
    }
}

fn start((text, delay_ms, options): &(String, u64, Options), partition_count: usize, state: State) -> Job {
    let mut job = compile(text, *delay_ms, options).unwrap_or_else(|refusal| panic!("{refusal}\n{text}"));
    job.restore(entries(state, &options.budget)).unwrap_or_else(|stop| panic!("{stop}\n{text}"));
    (0..TABLES.len()).for_each(|table| job.set_partitions(table, partition_count));
    job
}

/// Records of partition 0 from their second, key and value. Each record's offset is its second.
pub fn at(rows: &[(i64, i64, i64)]) -> Vec<Record> {
    let record = |&(second, key, value): &(i64, i64, i64)| Record {
        partition: 0,
        offset: second,
        time: Some(second * SECOND),
        key: Some(key),
        value: Some(value),
    };
    rows.iter().map(record).collect()
}
