// SPDX-License-Identifier: Apache-2.0
//! The open deferrals and the fresh validation results of a shard.
//!
//! Owns: the end of the validation results without a connection. Must not know:
//! the journal, which asks in `validation.rs`.

use crate::api::check::ValidationResult;
use model::{ConnectionId, Now};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub(super) type Key = (Option<ConnectionId>, u64);

#[derive(Debug, Default)]
pub(super) struct OpenChecks {
    /// `None` while the deferral lasts.
    pub verdicts: BTreeMap<Key, Option<ValidationResult>>,
    /// The sender of the current command, and its user.
    pub requester: (Option<ConnectionId>, Option<Arc<str>>),
    /// The fingerprints without a connection that this drain has used.
    pub used: Vec<u64>,
    /// The ends of the validation results without a connection, in order.
    pub ends: VecDeque<(u64, u64)>,
}

/// The future of records that pass at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    Once,
    /// The append asks again, and cannot wait then.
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
