// SPDX-License-Identifier: Apache-2.0
//! Walks a ledger's unsettled keys by their state, and changes nothing.
//!
//! Owns: the order of the walk: highest priority first, then ascending keys. Must not know: the records themselves.

use crate::queue_ledger::lane::Lane;
use crate::queue_ledger::ledger::{Grant, Handle, Ledger};
use borsh::{BorshDeserialize, BorshSerialize};
use model::HolderId;

/// The state of an unsettled record, as [`crate::queue_ledger::Depth`] counts the states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum RecordState {
    Ready,
    Leased,
    /// The record waits for its time, or for the second step of an acknowledgement.
    Held,
}

impl Ledger {
    /// Describes the first key in this state behind `after`. The size is 0, and the handle names no lease.
    pub fn peek(&self, holder: HolderId, state: RecordState, after: Option<Handle>) -> Option<Grant> {
        self.lanes.iter().find_map(|(priority, lane)| {
            let from = match after {
                Some(after) if *priority > after.lane => return None,
                Some(after) if *priority == after.lane => after.key.checked_add(1)?,
                _ => 0,
            };
            let key = lane.first_in(state, from)?;
            let failures = lane.busy.as_ref().and_then(|busy| busy.failed.get(&key)).copied().unwrap_or(0);
            // Lease numbers start at 1.
            let (handle, redelivered) = (Handle { lane: *priority, key, number: 0 }, lane.was_given(key));
            Some(Grant { consumer: None, holder, handle, bytes: 0, no_ack: true, redelivered, failures })
        })
    }
}

impl Lane {
    fn first_in(&self, state: RecordState, from: u64) -> Option<u64> {
        match (state, &self.busy) {
            (RecordState::Ready, _) => self.ready_from(from),
            (_, None) => None,
            (RecordState::Leased, Some(busy)) => busy.leases.range(from..).next().map(|(key, _)| *key),
            (RecordState::Held, Some(busy)) => {
                let delayed = busy.due.range(from..).map(|(key, _)| *key).find(|key| busy.is_held(*key));
                delayed.into_iter().chain(busy.half.range(from..).next().map(|(key, _)| *key)).min()
            }
        }
    }
}
