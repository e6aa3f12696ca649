// SPDX-License-Identifier: Apache-2.0
//! Offline tools that check, inspect, salvage and restore a data directory while no broker uses it.
//!
//! Owns: `fsck`, `inspect`, `salvage` and `restore`, each with one entry function and a report in text and JSON.
//! Must not know: settings, sockets, file layouts (which belong to `kernel` and `storage`).
//! Invariants: `fsck` and `inspect` change nothing. `restore` and the salvage of a directory write only into a new
//! directory. The salvage of a bucket deletes no record.

pub mod backup;
mod batches;
mod bucket_disk;
mod directory;
pub mod fsck;
pub mod fsck_bucket;
pub mod inspect;
mod objects;
pub mod restore;
pub mod salvage;
mod shared_values;

#[cfg(test)]
mod tests;

pub use shared_values::KeyPlace;

use std::fmt;

/// Makes the coordinators of all heads for one shard.
pub type Coordinators = fn() -> Vec<Box<dyn kernel::api::coordinator::Coordinator>>;

/// An error that prevented a tool from running (exit code 2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CannotRun(pub String);

impl fmt::Display for CannotRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for CannotRun {}

/// One entry of a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Relative to the data directory.
    pub file: String,
    /// Byte position in the file.
    pub at: Option<u64>,
    pub what: String,
    pub consequence: String,
    /// `false` for an informational note.
    pub is_damage: bool,
}

impl Finding {
    pub fn damage(
        file: impl fmt::Display,
        at: impl Into<Option<u64>>,
        what: impl Into<String>,
        consequence: impl Into<String>,
    ) -> Finding {
        let what = what.into();
        let consequence = consequence.into();
        Finding { file: file.to_string(), at: at.into(), what, consequence, is_damage: true }
    }

    pub fn remark(
        file: impl fmt::Display,
        at: impl Into<Option<u64>>,
        what: impl Into<String>,
        consequence: impl Into<String>,
    ) -> Finding {
        Finding { is_damage: false, ..Finding::damage(file, at, what, consequence) }
    }

    pub fn to_json(&self) -> serde_json::Value {
        serde_json::json!({
            "file": self.file,
            "at": self.at,
            "what": self.what,
            "consequence": self.consequence,
            "damage": self.is_damage,
        })
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_damage { "damage" } else { "note" };
        write!(f, "{kind}: {}", self.file)?;
        if let Some(at) = self.at {
            write!(f, " at byte {at}")?;
        }
        write!(f, ": {}", self.what)?;
        if !self.consequence.is_empty() {
            write!(f, "\n    -> {}", self.consequence)?;
        }
        Ok(())
    }
}

/// `1,234,567`.
fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::with_capacity(digits.len() * 4 / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// `3 frames`, `1 frame`.
fn count(number: u64, one: &str) -> String {
    format!("{} {one}{}", thousands(number), if number == 1 { "" } else { "s" })
}
