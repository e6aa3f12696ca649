// SPDX-License-Identifier: Apache-2.0
//! The stored form of an unfinished fan-out: its records, and the durable queues that still lack those records.
//!
//! Owns: the key-value pairs. Must not know: when a slice is appended (`shard/queues/publish/fanout.rs`).
//!
//! ```text
//! records  key: number u64 (big-endian)             value: origin u8 | priority u8 | best-effort u8 | batch
//! a slice  key: number u64 (big-endian) | name u64  value: for each queue, its id minus the id before, as a varint
//! ```
//! Invariant: the frame that appends the records to a queue also takes that queue out of its slice.
//! Bound: the shard bounds its unfinished fan-outs.

use crate::api::coordinator::{KvPair, Mirroring};
use crate::api::origin::Origin;
use crate::api::queue::VOLATILE_FROM;
use crate::format::v1::entry::Entry;
use crate::format::v1::fields::Fields;
use crate::tables::table::{Row, Table};
use bytes::Bytes;
use model::batch::Batch;
use model::{PartitionId, varint};
use std::collections::BTreeMap;

/// The store number of the fan-outs, as stored.
pub const FANOUTS: u8 = 147;

/// Sorted queues in groups. A group's name is the first queue that the group has ever had.
pub(crate) type Slices = BTreeMap<PartitionId, Vec<PartitionId>>;

/// The records of a fan-out.
#[derive(Clone, Debug)]
pub(crate) struct FanoutRecords {
    pub batch: Batch,
    pub origin: Origin,
    pub priority: u8,
    pub is_best_effort: bool,
}

impl FanoutRecords {
    fn decode(value: &Bytes) -> Option<FanoutRecords> {
        let ([origin, priority, best_effort], batch) = value.split_first_chunk()?;
        let batch = Batch::check_stored(value.slice_ref(batch)).ok()?;
        Some(FanoutRecords { batch, origin: Origin(*origin), priority: *priority, is_best_effort: *best_effort != 0 })
    }
}

/// The entry that stores or removes the records of a fan-out.
pub(crate) fn records_entry(number: u64, records: Option<&FanoutRecords>) -> Entry {
    let value = records.map(|FanoutRecords { batch, origin, priority, is_best_effort }| {
        Bytes::from([&[origin.0, *priority, u8::from(*is_best_effort)][..], &batch.bytes()[..]].concat())
    });
    Entry::KvPair { which: FANOUTS, pair: KvPair { key: Bytes::copy_from_slice(&number.to_be_bytes()), value } }
}

/// The entry that stores the durable queues of a slice. A slice without durable queues has no key-value pair.
pub(crate) fn slice_entry(number: u64, name: PartitionId, queues: &[PartitionId]) -> Entry {
    let mut value = Vec::new();
    let mut before = 0;
    for id in queues.iter().take_while(|id| id.0 < VOLATILE_FROM) {
        varint::write_u64(&mut value, id.0 - before);
        before = id.0;
    }
    let key = [number.to_be_bytes(), name.0.to_le_bytes()].concat().into();
    Entry::KvPair { which: FANOUTS, pair: KvPair { key, value: (!value.is_empty()).then(|| value.into()) } }
}

fn decode_slice(value: &[u8]) -> Vec<PartitionId> {
    let mut fields = Fields::of(value);
    let mut queues = Vec::new();
    let mut id = 0u64;
    while !fields.is_empty() {
        id = id.saturating_add(fields.varint());
        queues.push(PartitionId(id));
    }
    queues
}

/// A shard's key-value pairs of unfinished fan-outs.
pub(crate) type FanoutTable = Table<FanoutRow>;

impl FanoutTable {
    /// A number that no key-value pair has.
    pub(crate) fn number_next(&self) -> u64 {
        let last = self.rows().last_key_value().and_then(|(key, _)| key.first_chunk());
        last.map_or(0, |number| u64::from_be_bytes(*number).saturating_add(1))
    }

    /// The fan-outs with their numbers, oldest first. Skips the slices whose records a salvage has lost.
    pub(crate) fn unfinished(&self) -> Vec<(u64, FanoutRecords, Slices)> {
        let mut all = Vec::new();
        for (key, value) in self.rows() {
            let Some((number, name)) = key.split_first_chunk() else { continue };
            let number = u64::from_be_bytes(*number);
            if name.is_empty() {
                all.extend(FanoutRecords::decode(value).map(|records| (number, records, Slices::new())));
            } else if let Some((.., slices)) = all.last_mut().filter(|last| last.0 == number) {
                slices.insert(PartitionId(Fields::of(name).u64()), decode_slice(value));
            }
        }
        all
    }
}

pub(crate) struct FanoutRow;

impl Row for FanoutRow {
    const TABLE: u8 = FANOUTS;
    type Key = Bytes;
    type Value = Bytes;

    /// A shard completes its fan-outs before it serves a mirror.
    fn mirroring(_key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    /// Unfinished fan-outs have a bound of their own, and do not count as declared memory.
    fn held_bytes(_key: &Bytes, _value: &Bytes) -> u64 {
        0
    }
}
