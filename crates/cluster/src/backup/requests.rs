// SPDX-License-Identifier: Apache-2.0
//! The leader's requests to the owners of shards, and their reports.
//!
//! A request is the byte 0 and JSON. The other requests between nodes are plain JSON, so a node of an older version
//! answers with an error, which is no report.

use serde::{Deserialize, Serialize};

const MARK: u8 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BackupRequest {
    pub order: u64,
    /// A random number that the steps of one attempt share.
    pub attempt: u64,
    pub step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    /// Changes nothing. A silent node or a shard without an owner thus costs the clients no pause.
    #[serde(rename = "Survey")]
    Probe,
    /// The node tells its shards of no further durable frame.
    Hold,
    /// The node takes its images, and ends the hold.
    Take,
    /// The node ends the hold.
    Cancel,
}

/// The shards for which a node has done a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    /// The size of the cluster, as far as the node knows.
    pub shard_count: u32,
    /// Each shard's number and epoch.
    pub epochs: Vec<(u32, u32)>,
}

/// Whether the bytes are a request for [`super::Agent::answer`].
pub fn is_request(bytes: &[u8]) -> bool {
    bytes.first() == Some(&MARK)
}

impl BackupRequest {
    pub fn encode(&self) -> Vec<u8> {
        [&[MARK][..], &super::objects::encode(self)].concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<BackupRequest> {
        super::objects::decode(bytes.strip_prefix(&[MARK])?)
    }
}
