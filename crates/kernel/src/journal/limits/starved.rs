// SPDX-License-Identifier: Apache-2.0
//! The work that waits for fetch memory, and the reservations that running commands use.
//!
//! Must not know: how memory is paid or demanded (`demands.rs`).
//! Bound: a demand stands for one consumer or one open command, and the sessions bound both.

use crate::api::find::Find;
use crate::api::pending::Pending;
use crate::ledger::queue::{ConsumerId, Handle, RecordState};
use borsh::{BorshDeserialize, BorshSerialize};
use model::{ConnectionId, PartitionId, RequestId};
use std::collections::BTreeMap;

/// Work that waits for a reservation.
#[derive(Debug)]
pub(crate) enum Starved {
    /// A command that changes nothing, and runs again from its start.
    Command(Box<Pending>),
    /// A search that has passed its permission check.
    Find(RequestId, Box<Find>),
    /// A poll that stays with the leases under this number.
    Poll(RequestId, u64),
    Take {
        request_id: RequestId,
        queue: PartitionId,
        how: Taking,
    },
    /// A consumer under its shard-wide number.
    Consumer {
        queue: PartitionId,
        consumer: ConsumerId,
    },
}

/// The way in which a command wants records of a queue.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) enum Taking {
    Head { no_ack: bool },
    Peek { state: RecordState, after: Option<Handle> },
    Browse { from: u64, records_max: u32 },
}

impl Taking {
    pub(crate) fn refusal(self, error: crate::api::queue::QueueError) -> crate::Reply {
        match self {
            Taking::Head { .. } | Taking::Peek { .. } => crate::Reply::Taken(Err(error)),
            Taking::Browse { .. } => crate::Reply::Browsed(Err(error)),
        }
    }
}

impl Starved {
    /// The request id of the command that waits, if a command waits.
    pub(super) fn request_id(&self) -> Option<RequestId> {
        match self {
            Starved::Command(pending) => Some(pending.request_id),
            Starved::Find(request_id, _) | Starved::Poll(request_id, _) | Starved::Take { request_id, .. } => {
                Some(*request_id)
            }
            Starved::Consumer { .. } => None,
        }
    }
}

/// Memory that a connection's driver keeps until the reply to `request_id`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reservation {
    pub connection: ConnectionId,
    pub request_id: RequestId,
    pub bytes: u64,
}

#[derive(Debug)]
pub(in crate::journal) struct Demands {
    pub spare_bytes: u64,
    pub number_last: u64,
    pub open: BTreeMap<(ConnectionId, u64), Starved>,
    /// The reservations by the command that they pay for.
    pub running: BTreeMap<(ConnectionId, RequestId), Reservation>,
}

impl Default for Demands {
    /// A driver without a memory budget never sets the spare bytes.
    fn default() -> Demands {
        Demands { spare_bytes: u64::MAX, number_last: 0, open: BTreeMap::new(), running: BTreeMap::new() }
    }
}
