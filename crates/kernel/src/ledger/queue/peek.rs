// SPDX-License-Identifier: Apache-2.0
//! Walks a ledger's unsettled keys by their state, and changes nothing.
//!
//! Owns: the order of the walk: highest priority first, then ascending keys. Must not know: the records themselves.

use crate::ledger::queue::lane::{LeaseOwner, PriorityLane};
use crate::ledger::queue::ledger::{Grant, Handle, Ledger};
use borsh::{BorshDeserialize, BorshSerialize};
use model::ConnectionId;

/// The state of an unsettled record, as [`crate::ledger::queue::Depth`] counts the states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum RecordState {
    Ready,
    Leased,
    /// The record waits for its time, or for the second step of an acknowledgement.
    Held,
}

/// The state of one unsettled record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RecordStatus {
    pub state: RecordState,
    /// The client that has the lease.
    pub connection: Option<ConnectionId>,
    /// The wall-clock time at which a delayed record becomes ready.
    pub due_ms: Option<u64>,
}

impl Ledger {
    /// Describes the first key in this state behind `after`. The size is 0, and the handle names no lease.
    pub fn peek(&self, connection: ConnectionId, state: RecordState, after: Option<Handle>) -> Option<Grant> {
        self.lanes.iter().find_map(|(priority, lane)| {
            let from = match after {
                Some(after) if *priority > after.lane => return None,
                Some(after) if *priority == after.lane => after.key.checked_add(1)?,
                _ => 0,
            };
            let key = lane.first_in(state, from)?;
            let failures = lane.busy.as_ref().and_then(|busy| busy.failed.get(&key)).copied().unwrap_or(0);
            // Lease numbers start at 1.
            let handle = Handle { lane: *priority, key, number: 0 };
            let redelivered = lane.was_given(key);
            Some(Grant { consumer: None, connection, handle, bytes: 0, no_ack: true, redelivered, failures })
        })
    }

    /// Like [`Ledger::peek`] for the lowest unsettled key from `from` on, whatever its state and priority.
    pub fn unsettled_from(&self, connection: ConnectionId, from: u64) -> Option<(Grant, RecordStatus)> {
        let firsts =
            self.lanes.iter().filter_map(|(priority, lane)| Some((lane.unsettled_from(from)?, *priority, lane)));
        let (key, priority, lane) = firsts.min_by_key(|(key, ..)| *key)?;
        let mut status = RecordStatus { state: RecordState::Ready, connection: None, due_ms: None };
        let mut consumer = None;
        let mut failures = 0;
        if let Some(busy) = &lane.busy {
            failures = busy.failed.get(&key).copied().unwrap_or(0);
            if let Some(lease) = busy.leases.get(&key) {
                (status.state, status.connection) = (RecordState::Leased, lease.connection());
                if let LeaseOwner::Consumer(number, _) = lease.by {
                    consumer = Some(number);
                }
            } else if busy.is_held(key) {
                (status.state, status.due_ms) = (RecordState::Held, busy.due.get(&key).map(|(due_ms, _)| *due_ms));
            }
        }
        let handle = Handle { lane: priority, key, number: 0 };
        let redelivered = lane.was_given(key);
        Some((Grant { consumer, connection, handle, bytes: 0, no_ack: true, redelivered, failures }, status))
    }
}

impl PriorityLane {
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
