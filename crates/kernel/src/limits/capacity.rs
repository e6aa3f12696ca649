// SPDX-License-Identifier: Apache-2.0
//! How far one request may grow the node's state, and which bound says so.
//!
//! Owns: the tightest bound, and the log line of a refusal. Must not know:
//! the budget's division (`journal/limits/capacity.rs`).
//!
//! A user may hold eight tenths of what the other users leave of a bound, and a namespace nine tenths of what the other
//! namespaces leave. A single user thus gets most of a node, and a newcomer always finds room.
//! `model::shares` has the rule.
//!
//! Invariant: a request that adds nothing always passes.

use crate::api::error::Full;
use crate::auth::Principal;
use crate::auth::quotas::{Measure, Party};
use model::shares::{Share, SharedLimit, Usage};
use std::fmt::Display;

/// A limit of the whole node or shard.
#[derive(Clone, Copy, Debug)]
pub struct Bound {
    /// The setting's name, for the log.
    pub setting: &'static str,
    pub bytes_max: u64,
    /// The use by all owners together.
    pub used_bytes: u64,
}

/// The bytes that a request's namespace and user hold already. An absent owner has no share.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Owned {
    pub namespace: Option<u64>,
    pub user: Option<u64>,
}

/// The bytes that are left under the tightest bound.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Left {
    bytes: u64,
    full: Full,
    setting: &'static str,
}

/// The capacity of one request. The default has no limit and no shares.
#[derive(Clone, Debug)]
pub struct Capacity {
    pub(crate) principal: Principal,
    /// The owners' state in the coordinator that has this room.
    pub(crate) owned: Owned,
    pub(crate) left: Left,
    pub(crate) left_for_messages: Left,
    /// Set if the namespace has reached its quota of stored bytes.
    pub(crate) stored: Option<Full>,
}

impl Left {
    pub(crate) const ALL: Left = Left { bytes: u64::MAX, full: Full::Memory, setting: "" };

    /// Adds a bound with its shares. `full` is the cause if the other owners have used the bound up.
    pub(crate) fn within(self, bound: Bound, owned: Owned, full: Full) -> Left {
        let Bound { setting, bytes_max, used_bytes } = bound;
        let mut left = self.or(Left { bytes: bytes_max.saturating_sub(used_bytes), full, setting });
        let parties = [(Party::Namespace, owned.namespace, Share::NAMESPACE), (Party::User, owned.user, Share::USER)];
        for (party, own_bytes, share) in parties {
            let Some(own_bytes) = own_bytes.map(|bytes| bytes.min(used_bytes)) else { continue };
            let others_bytes = used_bytes - own_bytes;
            let bytes = SharedLimit::new(bytes_max).available(share, Usage { total: used_bytes, own: own_bytes });
            let full = if own_bytes > others_bytes { Full::Share { party } } else { full };
            left = left.or(Left { bytes, full, setting });
        }
        left
    }

    /// Adds a quota of declared memory, under which `bytes` are left.
    pub(crate) fn within_quota(self, party: Party, max: u64, bytes: u64) -> Left {
        Left { bytes, full: Full::Bytes { party, max }, setting: Measure::DeclaredBytes.name() }.or(self)
    }

    pub(crate) fn check(self, principal: &Principal, object: impl Display, bytes: u64) -> Result<(), Full> {
        if bytes <= self.bytes {
            return Ok(());
        }
        principal.requester().refused(object, self.setting, self.full);
        Err(self.full)
    }

    fn or(self, other: Left) -> Left {
        if other.bytes < self.bytes { other } else { self }
    }
}

impl Default for Capacity {
    fn default() -> Capacity {
        // Unchecked: a room's principal only names the client in log lines.
        let principal = Principal::System;
        let owned = Owned::default();
        Capacity { principal, owned, left: Left::ALL, left_for_messages: Left::ALL, stored: None }
    }
}

impl Capacity {
    pub fn bytes(&self) -> u64 {
        self.left.bytes
    }

    /// The setting or quota that leaves the least room.
    pub fn setting(&self) -> &'static str {
        self.left.setting
    }

    /// The smaller room for a stored message, which leaves memory to logins, acknowledgements and commits.
    #[must_use]
    pub fn for_messages(&self) -> Capacity {
        Capacity { left: self.left.or(self.left_for_messages), ..self.clone() }
    }

    /// The room under a further bound of the coordinator's own. That bound gets the same shares as every bound.
    #[must_use]
    pub fn within(&self, bound: Bound) -> Capacity {
        Capacity { left: self.left.within(bound, self.owned, Full::Limit), ..self.clone() }
    }

    /// Checks that `object`, such as `group billing`, may grow by `bytes`.
    ///
    /// # Errors
    /// The tightest bound. The refusal goes to the log.
    pub fn check(&self, object: impl Display, bytes: u64) -> Result<(), Full> {
        self.left.check(&self.principal, object, bytes)
    }

    /// Like [`Capacity::check`], and leaves less room for the rest of the request.
    ///
    /// # Errors
    /// The tightest bound. The refusal goes to the log.
    pub fn take(&mut self, object: impl Display, bytes: u64) -> Result<(), Full> {
        self.check(object, bytes).map(|()| self.left.bytes -= bytes)
    }

    /// Checks that the coordinator may accept a message that it will publish later.
    ///
    /// # Errors
    /// The namespace has reached its quota of stored bytes. The refusal goes to the log.
    pub fn check_stored(&self, object: impl Display) -> Result<(), Full> {
        let Some(full) = self.stored else { return Ok(()) };
        self.principal.requester().refused(object, Measure::StoredBytes.name(), full);
        Err(full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_newcomer_gets_most_of_what_the_others_leave() {
        let left = |used_bytes, namespace, user| {
            let bound = Bound { setting: "", bytes_max: 1000, used_bytes };
            let owned = Owned { namespace, user };
            let left = Left::ALL.within(bound, owned, Full::Memory);
            (left.bytes, left.full)
        };
        assert_eq!(left(0, Some(0), Some(0)).0, 800);
        assert_eq!(left(800, Some(800), Some(800)), (0, Full::Share { party: Party::User }));
        assert_eq!(left(800, Some(800), Some(0)), (100, Full::Share { party: Party::Namespace }));
        assert_eq!(left(900, Some(0), Some(0)), (80, Full::Memory));
        assert_eq!(left(2000, Some(0), Some(0)), (0, Full::Memory));
        assert_eq!(left(900, None, None), (100, Full::Memory));
    }
}
