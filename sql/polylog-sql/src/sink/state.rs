// SPDX-License-Identifier: Apache-2.0
//! A job's state topic: the operators' entries, and one entry with the offsets that those entries reflect.
//!
//! ```text
//! key:   "sql-state" | job id u64, big-endian | the operators' key, or nothing for the progress
//! value: the operators' value, or the progress as JSON
//! ```
//! Invariant: a job uses only entries with its own id. Its first commit deletes the entries of earlier ids.

use super::stopped;
use kafka_client::Client;
use serde::{Deserialize, Serialize};
use spill::{Budget, SpillMap};
use sql_api::query::Failure;
use std::collections::BTreeMap;

const PREFIX: &[u8] = b"sql-state";
const FORMAT: u32 = 1;

pub fn is_state(key: &[u8]) -> bool {
    key.starts_with(PREFIX)
}

pub fn key_of(job_id: u64, own_key: &[u8]) -> Vec<u8> {
    [PREFIX, &job_id.to_be_bytes(), own_key].concat()
}

/// The committed position of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    format: u32,
    /// By the input's number in the plan. A lookup table is read anew at each start, whatever its entry says.
    pub inputs: BTreeMap<usize, Position>,
    pub counts: Counts,
    /// The id of the job that has written the output. It differs from the state's id after `CREATE OR REPLACE`.
    pub writer_id: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Position {
    /// Offsets mean nothing in a new topic of the same name.
    pub topic_id: [u8; 16],
    pub next_offsets: BTreeMap<i32, i64>,
    /// For a table: the time from which `delete.retention.ms` protects the tombstones that the job has not read.
    pub caught_up_at_ms: Option<i64>,
    /// Before these offsets, the topic's Iceberg table already lacked records at the job's first start.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub complete_from: BTreeMap<i32, i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Counts {
    pub records_in: u64,
    pub records_out: u64,
    pub late_records: u64,
    pub bad_records: u64,
    /// Changes of a result's rows that the limits against circles have kept out of its topic.
    #[serde(default)]
    pub withheld_changes: u64,
}

impl Progress {
    pub fn new(inputs: BTreeMap<usize, Position>, counts: Counts, writer_id: u64) -> Progress {
        Progress { format: FORMAT, inputs, counts, writer_id: Some(writer_id) }
    }
}

/// The contents of a state topic.
pub struct Stored {
    /// `None` before the job's first commit.
    pub progress: Option<Progress>,
    pub entries: SpillMap,
    /// The whole keys of earlier jobs of this name.
    pub stale_keys: SpillMap,
}

/// Reads the state topic. The caller has fenced all earlier writers.
pub fn load(client: &mut Client, topic: &str, job_id: u64, budget: &Budget) -> Result<Stored, Failure> {
    let own = key_of(job_id, &[]);
    let mut stored = Stored { progress: None, entries: SpillMap::new(budget), stale_keys: SpillMap::new(budget) };
    topics::visit_keyed(client, topic, |key, value| match key.strip_prefix(&own[..]) {
        Some(own_key) => set(&mut stored.entries, own_key, value),
        None if is_state(key) => set(&mut stored.stale_keys, key, value.and(Some(&[]))),
        None => Ok(()),
    })?;
    stored.progress = stored.entries.remove(&[]).map_err(stopped)?.map(|value| read_progress(&value)).transpose()?;
    if stored.progress.is_none() && !stored.entries.is_empty() {
        return Err(unreadable("the state has lost its offsets"));
    }
    Ok(stored)
}

/// The keys of a topic that have no tombstone.
pub fn live_keys(client: &mut Client, topic: &str, budget: &Budget) -> Result<SpillMap, Failure> {
    let mut keys = SpillMap::new(budget);
    topics::visit_keyed(client, topic, |key, value| set(&mut keys, key, value.and(Some(&[]))))?;
    Ok(keys)
}

pub fn for_each_key(keys: SpillMap, mut visit: impl FnMut(&[u8]) -> Result<(), Failure>) -> Result<(), Failure> {
    let mut outcome = Ok(());
    let scanned = keys.scan(&[], |key, _| {
        outcome = visit(key);
        outcome.is_ok()
    });
    scanned.map_err(stopped).and(outcome)
}

fn set(map: &mut SpillMap, key: &[u8], value: Option<&[u8]>) -> Result<(), Failure> {
    let previous = match value {
        Some(value) => map.insert(key, value.into()),
        None => map.remove(key),
    };
    previous.map(drop).map_err(stopped)
}

fn read_progress(value: &[u8]) -> Result<Progress, Failure> {
    match serde_json::from_slice::<Progress>(value) {
        Ok(progress) if progress.format == FORMAT => Ok(progress),
        Ok(progress) => Err(unreadable(&format!("a newer worker wrote the format {}", progress.format))),
        Err(why) => Err(unreadable(&why.to_string())),
    }
}

fn unreadable(why: &str) -> Failure {
    Failure::new("XX001", continuous::Stop::Mismatch(why.to_owned()).to_string())
}
