// SPDX-License-Identifier: Apache-2.0
//! A namespace's site status at this site: its role, its term, and the primary site of that term.
//!
//! Owns: the names of the roles, and which change of a site status is allowed. Must not know: how shards learn of a
//! change.
//!
//! ```text
//! Primary <-> Stopped -> Mirror -> Primary      a planned switch: the old primary stops, drains and becomes a mirror
//! Primary -------------> Mirror                 a primary learns of a higher term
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

/// The role of this site for one namespace. The discriminants are stored, so they must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
#[borsh(use_discriminant = true)]
#[repr(u8)]
pub enum SiteRole {
    /// The site serves clients. A namespace without a link has this role.
    #[default]
    Primary = 0,
    /// The primary site refuses clients and decides nothing, so that its mirror can catch up.
    Stopped = 1,
    /// Only a link changes the namespace. Clients may read.
    Mirror = 2,
}

impl SiteRole {
    pub fn as_str(self) -> &'static str {
        match self {
            SiteRole::Primary => "home",
            SiteRole::Stopped => "stopped",
            SiteRole::Mirror => "mirror",
        }
    }

    /// The sentence for a client that this role turns away. `None` at the primary site.
    pub fn refusal(self) -> Option<&'static str> {
        match self {
            SiteRole::Primary => None,
            SiteRole::Stopped => Some("the vhost is moving to another site; connect again"),
            SiteRole::Mirror => Some("the vhost is a read-only mirror here; connect to its home site"),
        }
    }
}

/// The default is the site status of a namespace that has never had a mirror.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SiteStatus {
    pub role: SiteRole,
    /// Grows with every promotion.
    pub term: u64,
    /// The primary site of the term. The kernel only stores this id.
    pub primary: SiteId,
}

impl SiteStatus {
    /// True if a namespace may go from this site status to `next`.
    pub fn may_become(self, next: SiteStatus) -> bool {
        use SiteRole::{Mirror, Primary, Stopped};
        let is_same_term = (next.term, next.primary) == (self.term, self.primary);
        next.term >= self.term
            && match (self.role, next.role) {
                (Primary | Stopped | Mirror, Mirror) | (Primary | Stopped, Primary | Stopped) => true,
                (Mirror, Primary) => next.term > self.term || is_same_term,
                (Mirror, Stopped) => false,
            }
    }
}
