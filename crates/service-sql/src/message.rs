// SPDX-License-Identifier: Apache-2.0
//! The requests that administration sends after its own checks, and their answers.
//!
//! ```text
//! request: class u8 | JSON        answer: JSON
//! ```
//! The class lets the shard tell a question from a change without parsing the request.

use bytes::Bytes;
use core::net::IpAddr;
use serde::{Deserialize, Serialize};
use sql_api::job::{Definition, End, Kind, Object, Report, Status};
use std::fmt;

/// The setting of an account that tells the account from an earlier account of the same name.
pub const OWNER_MARK: &str = "sql.owner";

/// A worker's longer text is cut.
pub(crate) const TEXT_BYTES_MAX: usize = 1024;

pub(crate) const REQUEST: u8 = 0;
pub(crate) const HEARTBEAT: u8 = 1;
const CHANGE: u8 = 2;

/// An object's name in its namespace. Tables have their own names, which are those of their topics.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    pub is_table: bool,
    pub text: String,
}

impl Name {
    pub fn of(kind: Kind, text: &str) -> Name {
        Name { is_table: kind == Kind::Table, text: text.to_owned() }
    }

    /// The name of a source, a sink or a view.
    pub fn statement(text: &str) -> Name {
        Name { is_table: false, text: text.to_owned() }
    }

    pub fn table(topic: &str) -> Name {
        Name::of(Kind::Table, topic)
    }
}

/// The topic in which a sink or a view keeps its state.
pub fn state_topic(job: &str) -> String {
    format!("{job}.state")
}

/// The topic to which a sink or a view sends its late and bad records.
pub fn errors_topic(job: &str) -> String {
    format!("{job}.errors")
}

/// The user with whose rights a job runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Owner {
    pub name: String,
    /// The account's [`OWNER_MARK`].
    pub mark: String,
}

/// The part of an object that only a replacement changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fixed {
    pub owner: Owner,
    /// The author's address, which rules with a source compare.
    pub address: IpAddr,
    pub created_at_ms: i64,
    pub definition: Definition,
    /// The id of a table's topic. The table ends with that topic.
    pub topic_id: Option<[u8; 16]>,
}

/// Identifies a worker through its restarts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WorkerId {
    pub name: String,
    /// The only owner whose jobs the worker runs. `None` admits every owner.
    pub user: Option<Owner>,
}

impl fmt::Display for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.user {
            Some(user) => write!(f, "{}@{}", self.name, user.name),
            None => f.write_str(&self.name),
        }
    }
}

/// The part of a heartbeat that concerns one home shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Beat {
    pub worker: WorkerId,
    pub instance: u64,
    pub jobs_max: u32,
    /// The worker's jobs in other home shards.
    pub jobs_elsewhere: u32,
    /// The worker reaches the place of the tables.
    pub keeps_tables: bool,
    /// The worker's sessions and jobs run in a Landlock sandbox. Unknown with a worker or a node of version 0.2.0.
    pub sandboxed: Option<bool>,
    pub reports: Vec<Reported>,
}

/// One job in a [`Beat`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reported {
    pub namespace: u64,
    pub id: u64,
    pub(crate) status: Option<Status>,
    pub end: Option<End>,
}

impl Reported {
    /// Makes a worker's texts short lines that a terminal can print. The broker knows the place of a table itself.
    pub fn new(namespace: u64, report: Report) -> Reported {
        let tamed = |text: String| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].replace(char::is_control, " ");
        let status = report.status.map(|status| Status { note: status.note.map(tamed), location: None, ..status });
        let end = report.end.map(|end| match end {
            End::Crashed(reason) => End::Crashed(tamed(reason)),
            End::Failed(reason) => End::Failed(tamed(reason)),
        });
        Reported { namespace, id: report.id, status, end }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verb {
    Pause,
    Resume,
    /// Resumes the job under a new id.
    Replay {
        id: u64,
    },
    Drop,
}

/// A request about the caller's namespace, unless the variant names the home shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// All objects, without their plans.
    List,
    /// The jobs of the whole home shard, without their statements and plans.
    Jobs,
    Get(Name),
    /// The workers that the home shard has heard lately.
    Workers,
    /// The caller pays for the object.
    Create {
        name: String,
        id: u64,
        fixed: Fixed,
    },
    /// Gives the object with the id `replaced_id` a new fixed part, for which the caller pays. Needs format 5.
    Replace {
        name: String,
        replaced_id: u64,
        id: u64,
        keeps_state: bool,
        fixed: Fixed,
    },
    /// Acts on the object only while the object has this id.
    #[serde(rename = "Steer")]
    Control {
        name: Name,
        id: u64,
        verb: Verb,
    },
    /// Concerns the whole home shard.
    Heartbeat(Beat),
    /// Forgets all objects.
    Purge,
}

impl Request {
    pub fn encode(&self) -> Bytes {
        let class = match self {
            Request::List | Request::Jobs | Request::Get(_) | Request::Workers => REQUEST,
            Request::Heartbeat(_) => HEARTBEAT,
            Request::Create { .. } | Request::Replace { .. } | Request::Control { .. } | Request::Purge => CHANGE,
        };
        [&[class][..], &json(self)].concat().into()
    }

    pub(crate) fn decode(input: &[u8]) -> Option<Request> {
        serde_json::from_slice(input.get(1..)?).ok()
    }
}

/// An object with the facts that only the broker sees.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Shown {
    pub namespace: u64,
    pub object: Object,
    pub topic_id: Option<[u8; 16]>,
    /// The owner's account was deleted. A new user of that name does not own the object.
    pub is_orphan: bool,
}

/// A job that a worker should run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Assigned {
    pub namespace: u64,
    pub name: String,
    pub id: u64,
    pub kind: Kind,
    pub owner: String,
    pub address: IpAddr,
}

/// A worker as a home shard has heard it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SeenWorker {
    pub worker: WorkerId,
    pub silent_ms: u64,
    pub is_alive: bool,
    /// The jobs in all home shards.
    pub job_count: u32,
    pub jobs_max: u32,
    pub keeps_tables: bool,
    /// The worker's sessions and jobs run in a Landlock sandbox. Unknown with a worker or a node of version 0.2.0.
    pub sandboxed: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    Objects(Vec<Shown>),
    Workers(Vec<SeenWorker>),
    Assigned(Vec<Assigned>),
    Done,
    Refused(Refusal),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// An object has this name.
    Exists,
    /// The object is gone, or has another id.
    Changed,
    /// This topic would hold one job's state and another job's records.
    SharesState(String),
    /// The text names the bound.
    Full(String),
    /// Another running worker has taken this worker's name.
    Replaced,
    /// The home shard does not know the users yet.
    Starting,
    Malformed,
}

impl Answer {
    pub fn decode(answer: &[u8]) -> Option<Answer> {
        serde_json::from_slice(answer).ok()
    }
}

pub(crate) fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("no shape has a map").into()
}
