// SPDX-License-Identifier: Apache-2.0
//! The support for a setting, argument or attribute that the original broker defines.
//!
//! Owns: the three possible answers. There is no fourth, so a table cannot accept an entry and ignore it in silence.
//! Must not know: any protocol. Each head has its own table, from which its checks and its page come.

use std::fmt;

/// One entry's fate. Each text consists of whole sentences for an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The entry has its effect. The text describes the effect, and any difference from the original.
    Implemented(&'static str),
    /// The entry is accepted and changes nothing. The text says why no application can tell the difference.
    Harmless(&'static str),
    /// A value other than the original's default is refused. The text says why, and what to use instead.
    Refused(&'static str),
}

/// The words of the compatibility pages.
impl fmt::Display for Support {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Support::Implemented(effect) => write!(f, "Acts. {effect}"),
            Support::Harmless(reason) => write!(f, "Harmless here. {reason}"),
            Support::Refused(reason) => write!(f, "Refused. {reason}"),
        }
    }
}
