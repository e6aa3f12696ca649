// SPDX-License-Identifier: Apache-2.0
//! The schema validations of a shard that are still running (*deferrals*), and the results that wait to be used.
//!
//! Owns: the expiry of the results that belong to no connection. `validation.rs` starts the validations.

use crate::api::check::ValidationResult;
use model::{ConnectionId, Now};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub(super) type Key = (Option<ConnectionId>, u64);

#[derive(Debug, Default)]
pub(super) struct OpenChecks {
    /// The results by connection and request fingerprint. `None` while the validation is still running.
    pub verdicts: BTreeMap<Key, Option<ValidationResult>>,
    /// The sender of the current command, and its user.
    pub requester: (Option<ConnectionId>, Option<Arc<str>>),
    /// The fingerprints of results without a connection that this drain has used. They are dropped when it ends.
    pub used: Vec<u64>,
    /// The expiry time (monotonic microseconds) and fingerprint of each result without a connection, earliest first.
    pub ends: VecDeque<(u64, u64)>,
}

/// Whether the same records will be validated again, which decides if an immediate pass must be remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    Once,
    /// The append validates the records again and cannot wait at that point, so the result is kept for it.
    Again,
}

impl OpenChecks {
    pub(super) fn of(&self, connection: Option<ConnectionId>) -> impl Iterator<Item = &Key> {
        self.verdicts.range((connection, 0)..=(connection, u64::MAX)).map(|(key, _)| key)
    }

    pub(super) fn end_drain(&mut self, now: Now) {
        while let Some((_, fingerprint)) = self.ends.pop_front_if(|(end_us, _)| *end_us <= now.mono_us) {
            self.used.push(fingerprint);
        }
        while let Some(fingerprint) = self.used.pop() {
            if self.verdicts.get(&(None, fingerprint)).is_some_and(Option::is_some) {
                self.verdicts.remove(&(None, fingerprint));
            }
        }
    }
}
