// SPDX-License-Identifier: Apache-2.0
//! The messages between the front process and a child.
//!
//! Owns: the shapes, and the texts in which both sides name a limit. Must not know: SQL, sockets.
//!
//! | the child's | is | carries |
//! |---|---|---|
//! | standard input | a socket | lines of JSON: [`Start`] and [`Order`] to the child, [`News`] from the child |
//! | standard output | a socket | the client's bytes, in both directions |
//! | standard error | a pipe | the log, and the last words of an abort |

use serde::{Deserialize, Serialize};
use spill::{Budget, Disk};
use sql_api::job::{End, Kind, Status};
use sql_api::lookup;
use sql_api::query::Failure;
use sql_api::worker::{Addresses, Grant, Limits, STATEMENT_BYTES_MAX, Secret};
use std::path::{Path, PathBuf};

/// The first line to a child.
#[derive(Serialize, Deserialize)]
pub struct Start {
    pub role: Role,
    pub broker: Addresses,
    pub grant: Grant,
    pub limits: Limits,
    /// The child's own folder, which the front removes after the child's end.
    pub scratch: PathBuf,
}

#[derive(Serialize, Deserialize)]
pub enum Role {
    /// A PostgreSQL client after its login, with the settings of its startup packet.
    Postgres {
        settings: Vec<(String, String)>,
    },
    /// One statement from the broker.
    Query {
        statement: String,
    },
    Job {
        name: String,
        id: u64,
        kind: Kind,
    },
}

#[derive(Serialize, Deserialize)]
pub enum Order {
    /// Ends the running statement with this error.
    Cancel(Failure),
    Renew(Secret),
    /// Asks a materialized view for [`News::Located`].
    Locate(lookup::Request),
}

#[derive(Serialize, Deserialize)]
pub enum News {
    /// A statement begins, and the front cancels the statement after `ms_max`.
    Busy {
        ms_max: u64,
    },
    /// The session waits for its client.
    Idle,
    /// The front should end the session with this error.
    Quit(Failure),
    Status(Status),
    Located(lookup::Answer),
    End(End),
}

impl Start {
    /// The folder of the namespace's tables, if the child uses tables and they are on a disk.
    pub fn tables_folder(&self) -> Option<&Path> {
        self.grant.tables_url.as_ref()?.strip_prefix("file://").filter(|_| self.uses_tables()).map(Path::new)
    }

    /// The bounds on the state of a job, or on the tables that a statement reads. The rest of the child's memory holds
    /// fetches, an epoch's changes, and a query's sorts and joins.
    pub fn budget(&self) -> Budget {
        let Limits { child_memory_bytes_max, spill_bytes_max, .. } = self.limits;
        let disk = (spill_bytes_max > 0).then(|| Disk { folder: self.scratch.clone(), bytes_max: spill_bytes_max });
        let divisor = if matches!(self.role, Role::Job { .. }) { 3 } else { 5 };
        Budget::new(child_memory_bytes_max / divisor, disk)
    }

    pub fn uses_bucket(&self) -> bool {
        self.uses_tables() && self.tables_folder().is_none()
    }

    fn uses_tables(&self) -> bool {
        matches!(self.role, Role::Postgres { .. } | Role::Query { .. } | Role::Job { kind: Kind::Table, .. })
    }
}

/// One line of JSON with its line feed.
pub fn line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("messages have only text keys and UTF-8 paths");
    line.push(b'\n');
    line
}

pub fn check_length(statement: &str) -> Result<(), Failure> {
    if statement.len() <= STATEMENT_BYTES_MAX {
        return Ok(());
    }
    let limit = size(STATEMENT_BYTES_MAX as u64);
    Err(Failure::new("54000", format!("The statement has {} bytes, and the limit is {limit}.", statement.len())))
}

/// A size for people, such as `512 MiB`.
pub fn size(bytes: u64) -> String {
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|(_, factor)| bytes.is_multiple_of(*factor) || bytes >= 100 * factor) {
        Some((unit, factor)) => format!("{} {unit}", bytes / factor),
        None => format!("{bytes} bytes"),
    }
}
