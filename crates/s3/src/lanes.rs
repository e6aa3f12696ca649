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
pub enum Lane {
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

impl Lane {
    pub const ALL: [Lane; 5] = [Lane::Control, Lane::Log, Lane::Recovery, Lane::SegmentReads, Lane::Background];

    pub fn of(request: &Request) -> Lane {
        match (request, names::parse(request.key())) {
            (_, Some(Name::Claim { .. } | Name::Node(_))) => Lane::Control,
            (Request::List { prefix, .. }, _) if prefix == names::NODES => Lane::Control,
            (Request::Get { .. }, Some(Name::Blob(BlobName { kind: BlobKind::Segment, .. }))) => Lane::SegmentReads,
            (Request::Get { .. } | Request::List { .. }, _) => Lane::Recovery,
            (Request::Delete { .. } | Request::Upload { .. }, _) | (_, Some(Name::Blob(_))) => Lane::Background,
            (_, Some(Name::Wal { .. })) => Lane::Log,
            (_, None) if request.body_bytes() >= BULK_BYTES_MIN => Lane::Background,
            (_, None) => Lane::Control,
        }
    }

    /// Further requests wait in order. Each running request holds one connection.
    pub fn requests_max(self) -> usize {
        match self {
            Lane::Control | Lane::Log | Lane::Recovery => 128,
            Lane::SegmentReads => 256,
            Lane::Background => 8,
        }
    }

    /// Urgent lanes have their own thread and connections, because signing one segment takes tens of milliseconds.
    pub fn is_urgent(self) -> bool {
        matches!(self, Lane::Control | Lane::Log)
    }
}
