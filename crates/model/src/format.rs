// SPDX-License-Identifier: Apache-2.0
//! The stored format that a directory or a cluster has allowed, and the gate that keeps newer features shut until then.
//!
//! Owns: the numbers of the formats. Must not know: where the number is stored, or who raises the number.
//! Invariant: a gate only opens further, and only after every node can read the format and the number is durable.
//!
//! Source: `docs/user/upgrading.md`.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

/// The number that covers all file names, object keys and kinds of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Format(pub u16);

impl Format {
    /// The oldest format that this version reads. Format 1 was never released.
    pub const OLDEST_READ: Format = Format(2);
    /// The oldest format that this version writes, and so the oldest format to which a downgrade is possible.
    pub const V3: Format = Format(3);
    /// Release 0.2.0: added shards, pools, log stores and planned moves. Every node speaks link version 9.
    pub const V4: Format = Format(4);
    /// Release 0.3.0. Every node speaks link version 10.
    pub const V5: Format = Format(5);
    pub const NEWEST: Format = Format::V5;
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The newest format that a node may write. All clones share the value. The default allows everything.
#[derive(Clone, Debug)]
pub struct FormatGate(Arc<AtomicU16>);

impl Default for FormatGate {
    fn default() -> FormatGate {
        FormatGate::new(Format::NEWEST)
    }
}

impl PartialEq for FormatGate {
    fn eq(&self, other: &FormatGate) -> bool {
        self.get() == other.get()
    }
}

impl Eq for FormatGate {}

impl FormatGate {
    pub fn new(allowed: Format) -> FormatGate {
        FormatGate(Arc::new(AtomicU16::new(allowed.0)))
    }

    pub fn get(&self) -> Format {
        Format(self.0.load(Ordering::Acquire))
    }

    pub fn allows(&self, format: Format) -> bool {
        format <= self.get()
    }

    /// Refuses a feature of a newer format. `feature` is the subject of the message, such as "adding shards".
    ///
    /// # Errors
    /// The text tells the operator what to do.
    pub fn require(&self, format: Format, feature: &str) -> Result<(), String> {
        if self.allows(format) {
            return Ok(());
        }
        Err(format!(
            "{feature} needs format {format}, and the data still has format {}. Upgrade every node, and then run \
             `polylog upgrade finalize`",
            self.get()
        ))
    }

    /// Opens the gate up to `format`. Returns false if the gate allowed that format already.
    pub fn raise(&self, format: Format) -> bool {
        self.0.fetch_max(format.0, Ordering::AcqRel) < format.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_opens_for_all_its_clones_and_never_closes() {
        let gate = FormatGate::new(Format::V3);
        let clone = gate.clone();
        assert!(clone.require(Format::V4, "a pool").unwrap_err().contains("polylog upgrade finalize"));
        assert!(gate.raise(Format::V4));
        assert!(!gate.raise(Format::V3));
        assert_eq!(clone.require(Format::V4, "a pool"), Ok(()));
    }
}
