// SPDX-License-Identifier: Apache-2.0
//! The two ways in which a job fails: before it starts, and while it runs.
//!
//! Owns: the texts of a stopped job. Must not know: SQLSTATEs, or how the broker pauses a job.

use datafusion::arrow::error::ArrowError;
use datafusion::error::DataFusionError;
use spill::SpillError;
use std::fmt;

/// The reason that a text is no statement, or that a query cannot run as a job. `Display` gives the user's message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The text does not parse (SQLSTATE 42601).
    Syntax(String),
    /// The query is wrong, for example because it names an unknown column (SQLSTATE 42000).
    Invalid(String),
    /// The query is valid SQL that no operator runs (SQLSTATE 0A000).
    Unsupported { reason: String, alternative: String },
}

impl Refusal {
    pub(crate) fn unsupported(reason: impl Into<String>, alternative: impl Into<String>) -> Refusal {
        Refusal::Unsupported { reason: reason.into(), alternative: alternative.into() }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Syntax(message) | Refusal::Invalid(message) => f.write_str(message),
            Refusal::Unsupported { reason, alternative } => write!(f, "{reason}. {alternative}."),
        }
    }
}

impl std::error::Error for Refusal {}

impl From<DataFusionError> for Refusal {
    fn from(error: DataFusionError) -> Refusal {
        Refusal::Invalid(cause(&error))
    }
}

/// The reason that a job cannot continue. `Display` gives the user's message.
///
/// The job is in the middle of a change: commit nothing, drop the `Job`, and pause. A restart would stop again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The state has passed the memory of `Options::budget`, and the job may not spill.
    StateFull { bytes_max: u64 },
    /// The output that waits for the epoch's end has passed its bound.
    OutputFull { bytes_max: u64 },
    /// The state has outgrown the spill files too, or their disk has failed.
    Spill(SpillError),
    /// The checkpoint has another format or schema, or is damaged. Only a replay helps.
    Mismatch(String),
    /// An operator failed, and no single row is to blame.
    Failed(String),
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Stop::StateFull { bytes_max } => write!(
                f,
                "The job's state is over its limit of {bytes_max} bytes. \
                 Use shorter windows, fewer keys or a shorter state_ttl, or give the job more memory."
            ),
            Stop::OutputFull { bytes_max } => write!(
                f,
                "A few records gave over {bytes_max} bytes of output. Narrow the join's condition or the UNNEST."
            ),
            Stop::Spill(error) => error.fmt(f),
            Stop::Mismatch(cause) => {
                write!(f, "The job cannot read its checkpoint: {cause}. A replay of the job builds the state again.")
            }
            Stop::Failed(cause) => write!(f, "The job's query failed: {cause}"),
        }
    }
}

impl std::error::Error for Stop {}

impl From<DataFusionError> for Stop {
    fn from(error: DataFusionError) -> Stop {
        Stop::Failed(cause(&error))
    }
}

impl From<SpillError> for Stop {
    fn from(error: SpillError) -> Stop {
        Stop::Spill(error)
    }
}

impl From<ArrowError> for Stop {
    fn from(error: ArrowError) -> Stop {
        Stop::Failed(error.to_string())
    }
}

/// The innermost message, without the names of the planner's rules.
pub(crate) fn cause(error: &DataFusionError) -> String {
    match error.find_root() {
        DataFusionError::ArrowError(inner, _) => inner.to_string(),
        root => root.message().into_owned(),
    }
}
