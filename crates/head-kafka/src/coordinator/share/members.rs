// SPDX-License-Identifier: Apache-2.0
//! The members of one share group, folded from their key-value pairs.
//!
//! Owns: the value of a member's pair, and the members' memory. Must not know: why a pair was written.
//!
//! ```text
//! version i16 | epoch i32 | previous epoch i32 | assignment hash i64 | rack text or null | client id text |
//! client host text | topic names: { text }
//! ```

use crate::coordinator::pairs;
use crate::coordinator::timers::Alarm;
use crate::wire::{Malformed, Text};
use bytes::Bytes;
use kernel::catalog::Edition;
use std::collections::BTreeMap;

/// The memory of a member beside its key-value pair: its place in the map, its id, and its timer.
const MEMBER_BYTES: usize = 384;

crate::wire::field::messages! {
    MemberValue {
        epoch: i32,
        /// The epoch that the member still has if the last response was lost.
        previous_epoch: i32,
        /// Identifies the assignment that goes with `epoch`.
        assignment_hash: i64,
        rack_id: Option<Text>,
        client_id: Text,
        client_host: Text,
        /// Sorted, without repeats.
        topics: Vec<Text>,
    }
}

#[derive(Debug, Default)]
pub struct Member {
    /// The encoded [`MemberValue`]. A decoded list of short names would take many times the memory.
    pub value: Bytes,
    pub epoch: i32,
    pub session: Alarm,
    /// False until the session's timer runs, which needs a call that supplies the time.
    pub is_awake: bool,
    /// The catalog's edition when the assignment was last found unchanged, and whether that assignment was empty.
    pub checked: Option<(Edition, bool)>,
}

impl Member {
    pub fn stored_value(&self) -> Option<MemberValue> {
        pairs::decode(self.value.clone()).ok()
    }
}

#[derive(Debug, Default)]
pub struct Members {
    pub by_id: BTreeMap<Text, Member>,
    pub bytes: usize,
}

/// The memory of a member whose pair has this value.
pub fn member_bytes(value: &[u8]) -> usize {
    MEMBER_BYTES + value.len()
}

impl Members {
    /// Folds a member's key-value pair. Returns true if the member's session has yet to start.
    ///
    /// # Errors
    /// The value is unreadable. The member is then removed.
    pub fn put(&mut self, id: Text, value: Option<&Bytes>) -> Result<bool, Malformed> {
        let before = self.by_id.remove(&id).inspect(|before| self.bytes -= member_bytes(&before.value));
        // Copy the value: a slice could pin a frame of megabytes.
        let Some(value) = value.map(|value| Bytes::copy_from_slice(value)) else { return Ok(false) };
        let MemberValue { epoch, .. } = pairs::decode(value.clone())?;
        self.bytes += member_bytes(&value);
        let member = Member { value, epoch, checked: None, ..before.unwrap_or_default() };
        Ok(!self.by_id.entry(id).or_insert(member).is_awake)
    }
}
