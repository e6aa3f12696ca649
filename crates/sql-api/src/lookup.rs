// SPDX-License-Identifier: Apache-2.0
//! Finds the records of some keys of a materialized view, in the index that the view's job keeps.
//!
//! ```text
//! session --Lookup--> broker <--Poll-- worker --> the job's process
//! ```
//! Invariant: an answer holds only offsets. The session reads the records itself, with its own user's rights.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A lookup with more keys, or with more bytes in all its keys, is refused.
pub const KEYS_MAX: usize = 256;
pub const KEY_BYTES_MAX: usize = 32 * 1024;

/// The broker waits this long for the job's answer.
pub const WAIT_MS: u64 = 500;

/// The keys that a query wants.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SqlLookup")]
pub struct Lookup {
    /// The name of the materialized view.
    pub view: String,
    /// At most 256 keys, of 32 KiB in all.
    pub keys: Vec<Key>,
}

/// A record's key in one partition.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SqlKey")]
pub struct Key {
    /// The partition of the view's topic.
    pub partition: i32,
    /// The record's key.
    pub bytes: Vec<u8>,
}

/// The answer to a lookup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SqlLocations")]
pub struct Locations {
    /// The id of the topic to which the offsets belong.
    pub topic_id: [u8; 16],
    /// One for each key, in order. Empty without an index.
    pub locations: Vec<Location>,
    /// The reason that the index is missing or incomplete.
    pub note: Option<String>,
}

/// The latest record of a key, within the offsets that the index covers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SqlLocation")]
pub struct Location {
    /// Absent if the key has no record there, or ends in a tombstone.
    pub offset: Option<i64>,
    /// The first offset of the partition that the index covers.
    pub start_offset: i64,
    /// The first offset that the index does not cover yet.
    pub end_offset: i64,
}

/// A worker's answers to the lookups of its previous poll.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SqlPoll")]
pub struct Poll {
    /// The worker's name, as in its heartbeats.
    pub worker: String,
    /// The answers.
    pub answers: Vec<Answer>,
}

/// The lookups that wait for one worker.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlPolled")]
pub struct Polled {
    /// Empty if no lookup came within a second.
    pub requests: Vec<Request>,
}

/// A lookup on its way to a job.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlLookupRequest")]
pub struct Request {
    /// A random number, which the answer repeats.
    pub request_id: u64,
    /// The job's namespace.
    pub namespace: String,
    /// The job's id.
    pub job_id: u64,
    /// The keys.
    pub keys: Vec<Key>,
}

/// A job's answer on its way back.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SqlLookupAnswer")]
pub struct Answer {
    /// The number of the request.
    pub request_id: u64,
    /// The answer.
    pub found: Locations,
}

impl Lookup {
    pub fn is_within_bounds(&self) -> bool {
        self.keys.len() <= KEYS_MAX && self.keys.iter().map(|key| key.bytes.len()).sum::<usize>() <= KEY_BYTES_MAX
    }
}

impl Locations {
    /// The answer without an index.
    pub fn unknown(reason: impl Into<String>) -> Locations {
        Locations { note: Some(reason.into()), ..Locations::default() }
    }
}
