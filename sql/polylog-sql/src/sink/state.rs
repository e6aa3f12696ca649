// SPDX-License-Identifier: Apache-2.0
//! A job's state topic: the operators' entries, and one entry with the offsets that those entries reflect.
//!
//! ```text
//! key:   "sql-state" | job id u64, big-endian | the operators' key, or nothing for the progress
//! value: the operators' value, or the progress as JSON
//! ```
//! Invariant: a job uses only entries with its own id. Its first commit deletes the entries of earlier ids.

use kafka_client::Client;
use serde::{Deserialize, Serialize};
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
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Position {
    /// Offsets mean nothing in a new topic of the same name.
    pub topic_id: [u8; 16],
    pub next_offsets: BTreeMap<i32, i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Counts {
    pub records_in: u64,
    pub records_out: u64,
    pub late_records: u64,
    pub bad_records: u64,
}

impl Progress {
    pub fn new(inputs: BTreeMap<usize, Position>, counts: Counts) -> Progress {
        Progress { format: FORMAT, inputs, counts }
    }
}

/// The contents of a state topic.
pub struct Stored {
    /// `None` before the job's first commit.
    pub progress: Option<Progress>,
    pub entries: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The whole keys of earlier jobs of this name.
    pub stale_keys: Vec<Vec<u8>>,
}

/// Reads the state topic. The caller has fenced all earlier writers.
pub fn load(client: &mut Client, topic: &str, job_id: u64) -> Result<Stored, Failure> {
    let own = key_of(job_id, &[]);
    let mut stored = Stored { progress: None, entries: BTreeMap::new(), stale_keys: Vec::new() };
    for (key, value) in topics::latest_values(client, topic)? {
        match key.strip_prefix(&own[..]) {
            Some([]) => stored.progress = Some(read_progress(&value)?),
            Some(own_key) => _ = stored.entries.insert(own_key.to_vec(), value),
            None if is_state(&key) => stored.stale_keys.push(key),
            None => {}
        }
    }
    if stored.progress.is_none() && !stored.entries.is_empty() {
        return Err(unreadable("the state has lost its offsets"));
    }
    Ok(stored)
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
