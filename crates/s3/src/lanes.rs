// SPDX-License-Identifier: Apache-2.0
//! The node's budget of concurrent requests, divided so that no kind of traffic waits behind another kind.
//!
//! The key of a request selects the lane, so no machine knows about priorities.

use model::storage::{BlobKind, BlobName};
use storage::bucket::names::{self, Name};
use storage::bucket::store::Request;

/// A put of this size is bulk data, unless the put belongs to the log.
const BULK_BYTES_MIN: u64 = 64 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestLane {
    /// Claims, lease renewals, heartbeats and the probe's writers.
    Control,
    /// Puts of log objects, for which acknowledgements wait.
    Log,
    /// Lists, and reads of log objects and checkpoints, for which a take-over waits.
    Recovery,
    SegmentReads,
    /// Puts of segments and checkpoints, and deletes.
    Background,
}

impl RequestLane {
    pub const ALL: [RequestLane; 5] = [
        RequestLane::Control,
        RequestLane::Log,
        RequestLane::Recovery,
        RequestLane::SegmentReads,
        RequestLane::Background,
    ];

    pub fn of(request: &Request) -> RequestLane {
        match (request, names::parse(request.key())) {
            (_, Some(Name::Claim { .. } | Name::Node(_))) => RequestLane::Control,
            (Request::List { prefix, .. }, _) if prefix == names::NODES => RequestLane::Control,
            (Request::Get { .. }, Some(Name::Blob(BlobName { kind: BlobKind::Segment, .. }))) => {
                RequestLane::SegmentReads
            }
            (Request::Get { .. } | Request::List { .. }, _) => RequestLane::Recovery,
            (Request::Delete { .. } | Request::Upload { .. }, _) | (_, Some(Name::Blob(_))) => RequestLane::Background,
            (_, Some(Name::Wal { .. })) => RequestLane::Log,
            (_, None) if request.body_bytes() >= BULK_BYTES_MIN => RequestLane::Background,
            (_, None) => RequestLane::Control,
        }
    }

    /// Further requests wait in order. Each running request holds one connection.
    pub fn requests_max(self) -> usize {
        match self {
            RequestLane::Control | RequestLane::Log | RequestLane::Recovery => 128,
            RequestLane::SegmentReads => 256,
            RequestLane::Background => 8,
        }
    }

    /// Urgent lanes have their own thread and connections, because signing one segment takes tens of milliseconds.
    pub fn is_urgent(self) -> bool {
        matches!(self, RequestLane::Control | RequestLane::Log)
    }
}
