// SPDX-License-Identifier: Apache-2.0
//! Sources and jobs as the broker stores them, and the heartbeat through which workers share the jobs.
//!
//! Invariant: the broker never parses a statement or a plan.
//! Safety never rests on an assignment: a transactional id fences a sink, and put-if-absent fences a table.

use crate::worker::Grant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A worker sends a heartbeat this often, and at once after a job has ended.
pub const HEARTBEAT_MS: u64 = 1000;

/// The kind of a stored statement. Every kind but a source and a plain view is a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "SqlKind")]
pub enum Kind {
    /// Declares the columns and the event time of a topic.
    Source,
    /// Writes the rows of a query to a topic.
    Sink,
    /// Keeps the latest row of each key in a compacted topic.
    View,
    /// Keeps a topic as an Iceberg table. The name is the topic's, and a source or sink may have the same name.
    Table,
    /// Names a query, which runs with the rights of each reader. Needs format 5.
    PlainView,
}

impl Kind {
    /// True if a worker runs objects of this kind.
    pub fn is_job(self) -> bool {
        match self {
            Kind::Sink | Kind::View | Kind::Table => true,
            Kind::Source | Kind::PlainView => false,
        }
    }
}

/// The fixed part of a source or a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlDefinition")]
pub struct Definition {
    /// The kind.
    pub kind: Kind,
    /// The statement as its author wrote it. A table has none.
    pub statement: String,
    /// The topic that a source declares, that a sink or view writes, or that a table keeps. A plain view's own name.
    pub topic: String,
    /// The topics that a job reads, or the names in a plain view's `FROM`.
    pub inputs: Vec<String>,
    /// The worker's own notes, such as the columns at the time of the statement. A list leaves them out.
    /// The first line describes only `topic`, so every reader of that topic gets the first line.
    #[serde(default)]
    pub plan: String,
}

/// The new definition of a sink or a view.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SqlReplacement")]
pub struct Replacement {
    /// The id of the object with which the worker has compared the definition. With an id, no other object is replaced.
    pub id: Option<u64>,
    /// Has the kind of the replaced object.
    pub definition: Definition,
    /// The job continues with the state and the offsets of the replaced job.
    pub keeps_state: bool,
    /// The output keeps its key, and each column with its type. Otherwise no other object may depend on this one.
    pub keeps_columns: bool,
}

/// A source or a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlObject")]
pub struct Object {
    /// The name, unique in the namespace.
    pub name: String,
    /// Differs from the id of every earlier object, and changes with a replay or a replacement.
    pub id: u64,
    /// The id of the job's state, if the job continues a replaced job. Otherwise `id`. Any other state is discarded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_id: Option<u64>,
    /// The user with whose rights and quotas a job runs.
    pub owner: String,
    /// Milliseconds since 1970.
    pub created_at_ms: i64,
    /// The fixed part.
    pub definition: Definition,
    /// Only a job has a state.
    pub state: Option<State>,
    /// The cause of a pause, or of the last restart.
    pub reason: Option<String>,
    /// The worker that runs the job.
    pub worker: Option<String>,
    /// The starts after a crash or a lost worker.
    pub restarts: u64,
    /// The job's latest figures.
    pub status: Option<Status>,
}

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "SqlState")]
pub enum State {
    /// No worker has the job.
    Waiting,
    /// A worker restores the job's state.
    Starting,
    /// The job reads its topics.
    Running,
    /// A user has paused the job.
    Paused,
    /// The job has paused itself, and waits for a user to mend the reason and to resume.
    Failed,
}

/// The figures of a job. Counts include earlier runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "SqlStatus")]
pub struct Status {
    /// The offsets between the committed position and the end of the inputs.
    pub lag: u64,
    /// The event time up to which results are final, in milliseconds since 1970.
    pub watermark_ms: Option<i64>,
    /// The memory of the job's state, or the size of a table's data files.
    pub state_bytes: u64,
    /// The records that the job has read.
    pub records_in: u64,
    /// The rows that the job has written.
    pub records_out: u64,
    /// The records that came after their window had closed.
    pub late_records: u64,
    /// The records that the job could not decode or compute.
    pub bad_records: u64,
    /// The time of the last commit, in milliseconds since 1970.
    pub committed_at_ms: Option<i64>,
    /// A remark for people, such as that all partitions are idle.
    pub note: Option<String>,
    /// The URL of a table's folder.
    pub location: Option<String>,
}

/// A worker's report. The answer is [`Assignments`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlHeartbeat")]
pub struct Heartbeat {
    /// A random number for each start of the worker.
    pub instance: u64,
    /// The most jobs that the worker takes now.
    pub jobs_max: u32,
    /// The worker reaches the broker's own folders, and so can keep tables there.
    pub is_local: bool,
    /// The worker's sessions and jobs run in a Landlock sandbox. Unknown with a worker or a node of version 0.2.0.
    pub sandboxed: Option<bool>,
    /// The jobs that run, and the jobs that have ended since the last answered heartbeat.
    pub jobs: Vec<Report>,
}

/// One job in a heartbeat.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlReport")]
pub struct Report {
    /// The job's namespace.
    pub namespace: String,
    /// The job's id.
    pub id: u64,
    /// Absent while the job starts.
    pub status: Option<Status>,
    /// Absent while the job's process lives.
    pub end: Option<End>,
}

/// The end of a job's process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "SqlEnd")]
pub enum End {
    /// Another start may succeed, so the broker assigns the job again after a pause.
    Crashed(String),
    /// Another start would fail too, so the broker pauses the job with this reason.
    Failed(String),
}

/// All jobs that a worker should run now. The worker stops every other job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlAssignments")]
pub struct Assignments {
    /// The jobs.
    pub jobs: Vec<Assignment>,
}

/// One job of a worker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlAssignment")]
pub struct Assignment {
    /// The job's name. The job's process reads its definition with the grant.
    pub name: String,
    /// The job's id.
    pub id: u64,
    /// The job's kind.
    pub kind: Kind,
    /// A fresh token of the job's owner. The grant also names the job's namespace.
    pub grant: Grant,
}
