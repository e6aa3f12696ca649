// SPDX-License-Identifier: Apache-2.0
//! The one error of this crate, sorted by what the caller should do next.
//!
//! Must not know: how a job or a query ends.

use spill::{Budget, SpillError};
use std::fmt;

pub type Result<T> = std::result::Result<T, TableError>;

/// The reason that work on a table stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableError {
    /// Another writer has committed first. Open the table again, and continue from its offsets.
    Overtaken,
    /// Another attempt may succeed.
    Passing(String),
    /// A person must act first.
    Lasting(String),
}

impl fmt::Display for TableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TableError::Overtaken => f.write_str("another writer has changed the table"),
            TableError::Passing(why) | TableError::Lasting(why) => f.write_str(why),
        }
    }
}

impl<E: std::error::Error + 'static> From<E> for TableError {
    fn from(error: E) -> TableError {
        match (&error as &dyn std::error::Error).downcast_ref() {
            Some(SpillError::Full { .. }) => TableError::Lasting(error.to_string()),
            Some(SpillError::Io(_)) | None => TableError::Passing(error.to_string()),
        }
    }
}

/// A map without a disk grows until its owner stops.
pub fn check_memory(budget: &Budget, bytes: usize) -> Result<()> {
    let bytes_max = budget.memory_bytes_max();
    if budget.has_disk() || bytes <= bytes_max {
        return Ok(());
    }
    Err(TableError::Lasting(format!(
        "the table needs over {bytes_max} bytes of memory, and spilling is off. Raise sql.spill_bytes_max"
    )))
}
