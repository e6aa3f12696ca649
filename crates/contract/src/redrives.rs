// SPDX-License-Identifier: Apache-2.0
//! The redrive jobs of queues, for a protocol whose clients start such jobs themselves.
//!
//! The jobs are those of the console. A caller needs the right to read the queue, and no tag.
//! Must not know: how a job runs.

use kernel::Ctx;
use std::sync::Arc;

/// A request about the jobs that take messages out of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedriveRequest {
    /// The granted context of the caller.
    pub by: Arc<Ctx>,
    pub queue: Arc<str>,
    pub verb: RedriveVerb,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedriveVerb {
    /// Sends the ready messages to `to`, or else each message to the queue where the message died.
    Start {
        to: Option<Arc<str>>,
        /// Messages in a second.
        rate: u32,
    },
    /// Lists the queue's jobs, newest first.
    List,
    Cancel {
        id: u64,
    },
}

/// A job that has started, was cancelled or is listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redrive {
    pub id: u64,
    pub state: RedriveState,
    pub to: Option<String>,
    /// Messages in a second.
    pub rate: u32,
    /// Milliseconds since 1970.
    pub started_at_ms: u64,
    /// The number of messages at the start, which may be an estimate.
    pub expected_count: u64,
    pub moved_count: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedriveState {
    Running,
    Done,
    Cancelled,
    /// The job has stopped, or has left messages behind, for this reason.
    Failed(String),
}

/// The reason why a request failed, with a sentence for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedriveError {
    Denied(String),
    /// A queue or the job does not exist.
    NotFound(String),
    /// The request is invalid, the queue has a running job, or the job has ended.
    Refused(String),
    /// The request may still take effect.
    Unavailable(String),
}

/// The jobs that a request concerns: one job, except for a list.
pub type Redrives = Result<Vec<Redrive>, RedriveError>;
