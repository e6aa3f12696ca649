// SPDX-License-Identifier: Apache-2.0
//! The reply that a poll's turn is filling, as single records or as stored batches.
//!
//! Owns: the limits and the memory charge of a reply.

use super::reader::Reader;
use crate::api::demand::record_memory_bytes;
use crate::api::find::StoredRecord;
use crate::api::lease::{Acquire, Acquired, Form, Leased, LeasedBatches, LeasedRange, Receipt, Source};
use crate::ledger::group::Entry;
use bytes::Bytes;
use model::{Offset, PartitionId};
use std::collections::BTreeMap;

const RECORDS_MAX: usize = 1_024;
/// The limit for a reply of whole batches. Another lease inside a batch adds no record bytes to the reply, so this
/// limit only bounds the work of one turn.
const BATCHED_RECORDS_MAX: usize = 4_096;
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// A source of a poll with its partition.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub source: &'a Source,
    pub id: PartitionId,
    pub index: u32,
}

pub(super) struct Filling<'a> {
    pub acquire: &'a Acquire,
    pub stamp: u64,
    pub attempt: u64,
    pub records: Vec<Leased>,
    batches: BTreeMap<PartitionId, Batched>,
    /// The leases so far.
    pub count: usize,
    bytes: usize,
    /// The fetch memory of the reply, and the most that the reply may take.
    pub memory_bytes: u64,
    memory_bytes_max: u64,
    /// The reply takes no more records. For a probe (a poll with `records_max == 0`), this means that a record is
    /// ready.
    pub is_full: bool,
    /// The fetch memory that the next ready record needs, if that record did not fit. Otherwise 0.
    pub lacking_bytes: u64,
}

/// One partition's part of a reply in batches.
#[derive(Default)]
struct Batched {
    by_first_offset: BTreeMap<Offset, Bytes>,
    /// In the order of leasing.
    ranges: Vec<LeasedRange>,
}

impl<'a> Filling<'a> {
    pub(super) fn new(acquire: &'a Acquire, stamp: u64, attempt: u64, memory_bytes_max: u64) -> Filling<'a> {
        Filling {
            acquire,
            stamp,
            attempt,
            records: Default::default(),
            batches: Default::default(),
            count: Default::default(),
            bytes: Default::default(),
            memory_bytes: Default::default(),
            memory_bytes_max,
            is_full: Default::default(),
            lacking_bytes: Default::default(),
        }
    }

    /// True if the reply can take the record that `reader` has just found. Otherwise the reply becomes full.
    pub(super) fn admits(
        &mut self,
        id: PartitionId,
        reader: &Reader<'_>,
        stored: &StoredRecord,
        deliveries: u32,
    ) -> bool {
        let added_bytes = self.added_bytes(id, reader, stored);
        let bytes_max = BYTES_MAX.min(self.acquire.bytes_max as usize);
        let has_capacity = added_bytes.is_none_or(|bytes| self.bytes + bytes <= bytes_max && !self.has_enough());
        let may_join = has_capacity && !self.must_be_alone(deliveries);
        let memory_bytes = added_bytes.map_or(0, record_memory_bytes);
        if self.acquire.records_max == 0 || (self.count > 0 && !may_join) {
            self.is_full = true;
        } else if self.memory_bytes + memory_bytes > self.memory_bytes_max {
            (self.is_full, self.lacking_bytes) = (true, memory_bytes);
        }
        !self.is_full
    }

    /// Adds the record that `reader` has just found, with its lease.
    pub(super) fn push(&mut self, target: Target<'_>, reader: &Reader<'_>, stored: StoredRecord, entry: Entry) {
        let added_bytes = self.added_bytes(target.id, reader, &stored);
        self.bytes += added_bytes.unwrap_or(0);
        self.memory_bytes += added_bytes.map_or(0, record_memory_bytes);
        self.count += 1;
        let arrival_ms = reader.arrival_ms(&stored);
        let StoredRecord { offset, timestamp_ms, origin, record } = stored;
        let Entry { deliveries, stamp, until_ms, first_ms, .. } = entry;
        let is_at_limit = match self.acquire.form {
            Form::Records => {
                let source = target.source.clone();
                let index = target.index;
                let receipt = Receipt { partition: target.id, offset, stamp };
                self.records.push(Leased {
                    source,
                    index,
                    receipt,
                    deliveries,
                    until_ms,
                    first_leased_ms: (first_ms != 0).then_some(first_ms),
                    timestamp_ms,
                    arrival_ms,
                    topic: reader.meta.as_ref().and_then(|meta| meta.topic.clone()),
                    deaths: reader.meta.as_ref().and_then(|meta| meta.deaths.clone()),
                    origin,
                    record,
                });
                self.has_enough() || self.count >= RECORDS_MAX
            }
            Form::Batches { fills_batch } => {
                let batched = self.batches.entry(target.id).or_default();
                if added_bytes.is_some() {
                    batched
                        .by_first_offset
                        .extend(reader.header().map(|header| header.base_offset).zip(reader.batch()));
                }
                batched.track(offset, deliveries);
                let goes_on =
                    fills_batch && reader.header().is_some_and(|header| offset.plus(1) < header.next_offset());
                (self.has_enough() && !goes_on) || self.count >= BATCHED_RECORDS_MAX
            }
        };
        self.is_full = is_at_limit || self.must_be_alone(deliveries.saturating_sub(1));
    }

    pub(super) fn finish(self, backlog: u64) -> Acquired {
        let probe = (self.acquire.records_max == 0).then_some(self.is_full);
        let leased = |(partition, Batched { by_first_offset, mut ranges })| {
            ranges.sort_unstable_by_key(|range: &LeasedRange| range.first);
            LeasedBatches { partition, stamp: self.stamp, batches: by_first_offset.into_values().collect(), ranges }
        };
        Acquired { records: self.records, batches: self.batches.into_iter().map(leased).collect(), backlog, probe }
    }

    /// The bytes that a record adds to the reply. `None` if the reply holds the record's batch already.
    fn added_bytes(&self, id: PartitionId, reader: &Reader<'_>, stored: &StoredRecord) -> Option<usize> {
        if self.acquire.form == Form::Records {
            return Some(stored.record.len());
        }
        let header = reader.header()?;
        let is_held = self.batches.get(&id).is_some_and(|held| held.by_first_offset.contains_key(&header.base_offset));
        (!is_held).then_some(header.bytes)
    }

    fn has_enough(&self) -> bool {
        self.count >= self.acquire.records_max as usize
    }

    fn must_be_alone(&self, earlier_deliveries: u32) -> bool {
        self.acquire.alone_from.is_some_and(|from| earlier_deliveries >= from)
    }
}

impl Batched {
    fn track(&mut self, offset: Offset, deliveries: u32) {
        match self.ranges.last_mut() {
            Some(last) if last.first.plus(last.count.into()) == offset && last.deliveries == deliveries => {
                last.count += 1
            }
            _ => self.ranges.push(LeasedRange { first: offset, count: 1, deliveries }),
        }
    }
}
