// SPDX-License-Identifier: Apache-2.0
//! Error kinds, grouped by who must act. Each operation has its own small enum, and `kind()` classifies it for metrics
//! and logs.

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;

/// A coarse error class that says who must act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The request is invalid, and the client must change it.
    Invalid,
    /// The named object does not exist.
    NotFound,
    /// The principal lacks permission.
    Denied,
    /// A newer epoch of the sender or the owner has taken over.
    Fenced,
    /// A bound is reached or a component is not ready. Retry later.
    Unavailable,
    /// The back end is full or had an IO error. The operator must act.
    Storage,
    /// Stored bytes are damaged. The operator must act.
    Corrupt,
}

/// The location and description of damaged stored bytes.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Corrupt {
    /// File or object, relative to the data directory or bucket.
    pub name: String,
    /// Byte position at which the damage was found.
    pub at: u64,
    /// A description of the expected and the actual contents.
    pub why: String,
}

impl Corrupt {
    const MISSING: &str = "the file is missing";

    /// The damage of a file that must exist and does not.
    pub fn missing(name: impl fmt::Display) -> Corrupt {
        Corrupt { name: name.to_string(), at: 0, why: Corrupt::MISSING.to_owned() }
    }

    pub fn is_missing(&self) -> bool {
        self.why == Corrupt::MISSING
    }
}

impl fmt::Display for Corrupt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "corrupt: {} at byte {}: {}", self.name, self.at, self.why)
    }
}

impl std::error::Error for Corrupt {}
