// SPDX-License-Identifier: Apache-2.0
//! A namespace's standing at this site: its role, its term, and the home site of that term.
//!
//! Owns: the words, and which change of a standing is allowed. Must not know: how shards learn of a change.
//!
//! ```text
//! Home <-> Stopped -> Mirror -> Home      a planned switch: the old home stops, drains and becomes a mirror
//! Home -------------> Mirror              a home learns of a higher term
//! ```
//! Invariant: a term never falls.

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;

/// The id of a site: the random id of its cluster or of its data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, BorshDeserialize)]
pub struct SiteId(pub [u8; 16]);

impl fmt::Display for SiteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&model::base64::write_id(&self.0))
    }
}

/// The numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
#[borsh(use_discriminant = true)]
#[repr(u8)]
pub enum SiteRole {
    /// The site serves clients. A namespace without a link has this role.
    #[default]
    Home = 0,
    /// The home site refuses clients and decides nothing, so that its mirror can catch up.
    Stopped = 1,
    /// Only a link changes the namespace. Clients may read.
    Mirror = 2,
}

impl SiteRole {
    pub fn word(self) -> &'static str {
        match self {
            SiteRole::Home => "home",
            SiteRole::Stopped => "stopped",
            SiteRole::Mirror => "mirror",
        }
    }

    /// The sentence for a client that this role turns away. `None` at the home site.
    pub fn refusal(self) -> Option<&'static str> {
        match self {
            SiteRole::Home => None,
            SiteRole::Stopped => Some("the vhost is moving to another site; connect again"),
            SiteRole::Mirror => Some("the vhost is a read-only mirror here; connect to its home site"),
        }
    }
}

/// The default is the standing of a namespace that has never had a mirror.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Standing {
    pub role: SiteRole,
    /// Grows with every promotion.
    pub term: u64,
    /// The home site of the term. The kernel only stores this id.
    pub home: SiteId,
}

impl Standing {
    /// True if a namespace may go from this standing to `next`.
    pub fn may_become(self, next: Standing) -> bool {
        use SiteRole::{Home, Mirror, Stopped};
        let is_same_term = (next.term, next.home) == (self.term, self.home);
        next.term >= self.term
            && match (self.role, next.role) {
                (Home | Stopped | Mirror, Mirror) | (Home | Stopped, Home | Stopped) => true,
                (Mirror, Home) => next.term > self.term || is_same_term,
                (Mirror, Stopped) => false,
            }
    }
}
