// SPDX-License-Identifier: Apache-2.0
//! The link version and the stored format of a process, and the rule by which two processes agree on a link.
//!
//! Must not know: how a greeting travels, or who allows a format.
//! Invariant: a link speaks the older of two adjacent versions. A newer link version only appends kinds of messages,
//! and nobody sends those kinds before their format is allowed.
//!
//! Source: `docs/internals/forwarding.md`, and `specs/src/upgrade.rs` for the allowing of a format.

use crate::forward::VERSION;
use model::format::Format;

/// The newest link version that a process speaks, and the newest format that the process reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    pub link: u32,
    pub format: Format,
}

impl Versions {
    pub const CURRENT: Versions = Versions { link: VERSION, format: Format::NEWEST };
    /// The version that can share a cluster with this one.
    pub const PREVIOUS: Versions = Versions { link: VERSION - 1, format: Format::V4 };

    /// Checks the link version that a peer proposes, in a cluster that has allowed the format `allowed`.
    ///
    /// # Errors
    /// The reason, for the logs of both nodes.
    pub fn admit_link(self, proposed: u32, allowed: Format) -> Result<(), String> {
        let oldest = if allowed > Versions::PREVIOUS.format { Versions::CURRENT } else { Versions::PREVIOUS }.link;
        match proposed {
            _ if (oldest..=self.link).contains(&proposed) => Ok(()),
            _ if proposed == Versions::PREVIOUS.link => Err(format!(
                "the cluster has allowed format {allowed}, which needs link version {oldest}: upgrade the older node"
            )),
            _ => Err(format!(
                "link version {proposed} cannot talk to link version {}: upgrade by one version at a time, or stop \
                 the whole cluster for the upgrade",
                self.link
            )),
        }
    }

    /// Checks that the process can read data of this format.
    ///
    /// # Errors
    /// The text tells the operator what to do.
    pub fn admit_format(self, format: Format) -> Result<(), String> {
        if format <= self.format {
            return Ok(());
        }
        Err(format!(
            "an operator has allowed format {format}, and this node reads formats up to {}. Start a newer version, \
             or restore a backup from before the upgrade",
            self.format
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_versions_link_until_the_newer_format_is_allowed() {
        let admitted = |own: Versions, allowed| -> Vec<u32> {
            (0..VERSION + 3).filter(|proposed| own.admit_link(*proposed, allowed).is_ok()).collect()
        };
        for allowed in [Format::V3, Format::V4] {
            assert_eq!(admitted(Versions::CURRENT, allowed), [VERSION - 1, VERSION]);
            assert_eq!(admitted(Versions::PREVIOUS, allowed), [VERSION - 1]);
        }
        assert_eq!(admitted(Versions::CURRENT, Format::NEWEST), [VERSION]);
    }
}
