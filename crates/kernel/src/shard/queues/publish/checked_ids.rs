// SPDX-License-Identifier: Apache-2.0
//! The results of `deduplication.rs` that a publish carries from its plan to its execution.

use crate::api::account::Account;
use crate::limits::capacity::Capacity;
use crate::tables::deduplication::Fingerprint;
use bytes::Bytes;
use model::PartitionId;
use std::collections::BTreeMap;

/// A lookup searches one key-value pair, so the ids of a wide publish are split into pairs of this many.
const IDS_A_PAIR_MAX: usize = 64;

/// The ids of the records that one command has planned so far. The command stores nothing before it has planned all.
#[derive(Default)]
pub(super) struct PlannedIds {
    pub checksums: BTreeMap<Fingerprint, u32>,
    pub lookup_count: usize,
    /// The memory that these ids leave to the publisher.
    pub capacity: Option<Capacity>,
}

/// The result of looking up one record's id.
#[derive(Debug)]
pub(super) struct CheckedId {
    pub id: Bytes,
    /// The checksum of the record's body, or 0 if the id's scope ignores the body.
    pub checksum: u32,
    pub account: Account,
    /// The destinations that do not know the id, sorted by their windows.
    pub new: Vec<ScopedId>,
    pub known: Vec<ScopedId>,
    /// The number of destinations that the record misses. They count as reached, as in the first answer.
    pub missed_count: u32,
}

/// An id in one destination.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScopedId {
    /// A queue, or the routing id of a topic.
    pub destination: PartitionId,
    pub window_ms: u32,
    pub fingerprint: Fingerprint,
}

impl CheckedId {
    /// The new ids, grouped by their key-value pairs.
    pub fn pairs(&self) -> impl Iterator<Item = &[ScopedId]> {
        self.new.chunk_by(|one, other| one.window_ms == other.window_ms).flat_map(|ids| ids.chunks(IDS_A_PAIR_MAX))
    }
}
