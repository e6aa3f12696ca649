// SPDX-License-Identifier: Apache-2.0
//! Counts the delayed records that are on their way to each durable queue.
//!
//! Owns: the key-value pairs that store the counts. Must not know:
//! where delayed records wait (`shard/queues/publish/delays.rs`).
//!
//! ```text
//! key:   queue id u64
//! value: waiting u64 | generation u64
//! ```
//! A purge cannot reach delayed records, so a purge begins a new *generation*. Each delayed record carries its queue's
//! id and generation, and is dropped when it is due unless both still match.
//!
//! Bound: a queue has at most one pair, which ends with the queue.

use crate::api::coordinator::{KvPair, Mirroring};
use crate::format::v1::entry::Entry;
use crate::format::v1::fields::Fields;
use crate::tables::table::{Codec, Row, Table};
use bytes::Bytes;
use model::PartitionId;

/// The store number of the counts, as stored.
pub const DELAY_COUNTS: u8 = 142;

/// The memory of one count in a half-full tree.
const ROW_BYTES: u64 = 48;

/// One queue's delayed records. The default needs no key-value pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DelayCount {
    /// The records of the present generation.
    pub waiting: u64,
    pub generation: u64,
}

impl DelayCount {
    /// The entry that gives a queue this count.
    pub(crate) fn entry(self, queue: PartitionId) -> Entry {
        let stored = (self != DelayCount::default()).then_some(&self);
        Entry::KvPair { which: DELAY_COUNTS, pair: DelayCounts::pair(&queue, stored) }
    }
}

/// A shard's counts by queue.
pub(crate) type DelayCounts = Table<DelayCount>;

impl DelayCounts {
    pub(crate) fn of(&self, queue: PartitionId) -> DelayCount {
        self.rows().get(&queue).copied().unwrap_or_default()
    }
}

fn queue_of(key: &[u8]) -> PartitionId {
    PartitionId(Fields::of(key).u64())
}

/// The queue and the count of a key-value pair.
pub(crate) fn read(pair: &KvPair) -> (PartitionId, DelayCount) {
    (queue_of(&pair.key), pair.value.as_deref().and_then(DelayCount::decode).unwrap_or_default())
}

impl Codec for PartitionId {
    fn encode(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_le_bytes())
    }

    fn decode(key: &[u8]) -> Option<PartitionId> {
        Some(queue_of(key))
    }
}

impl Codec for DelayCount {
    fn encode(&self) -> Bytes {
        [self.waiting.to_le_bytes(), self.generation.to_le_bytes()].concat().into()
    }

    fn decode(value: &[u8]) -> Option<DelayCount> {
        let mut fields = Fields::of(value);
        Some(DelayCount { waiting: fields.u64(), generation: fields.u64() })
    }
}

impl Row for DelayCount {
    const TABLE: u8 = DELAY_COUNTS;
    type Key = PartitionId;
    type Value = DelayCount;

    /// A count travels with its queue, whose id differs between sites.
    fn mirroring(_key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn held_bytes(_: &PartitionId, _: &DelayCount) -> u64 {
        ROW_BYTES
    }
}
