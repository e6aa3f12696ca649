// SPDX-License-Identifier: Apache-2.0
//! Looks up a queue's records in frames, in cached segment data, or in a volatile queue's memory.
//!
//! Owns: lookup by key, the read cache, and the storage of volatile queues.
//! Must not know: which consumer gets a record.
//!
//! ```text
//! durable   [ runs, in segments  ][ tail entries, in frames ][ the open frame ]
//! lookup      needs a disk read     in memory                  in memory; bytes shareable once the frame closes
//!
//! volatile  [ in memory ][ in a `scratch/` file ][ in memory ]
//! ```
//! A ledger inspects its first record repeatedly, so the last lookup is cached.

use super::payloads::Payloads;
use crate::api::origin::Origin;
use crate::api::record_meta::Times;
use crate::format::v1::entry::weigh;
use crate::journal::{LoggedRecords, RecordBytes, RecordPlace, ScratchFile};
use crate::ledger::queue::{BATCH_BYTES_MAX, Meta, Outcome, RecordLookup, Records};
use crate::log::partition::RunRef;
use crate::log::read::Walk;
use crate::log::tail::{Tail, TailEntry};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::batch::{self, Header};
use model::partitioner::stable_hash;
use model::{LeaderEpoch, Lsn, Offset, PartitionId};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// The result of a record lookup.
#[derive(Clone, Debug)]
pub(in crate::shard::queues) struct FoundRecord {
    pub fields: RecordBytes,
    pub timestamp_ms: i64,
    pub origin: Origin,
    /// The frame that holds the record, or 0 if the record is spilled or volatile.
    pub lsn: Lsn,
    /// The record carries metadata (`api/record_meta.rs`), which must be stripped before delivery.
    pub has_record_meta: bool,
    /// The fields are a small part of one read from storage.
    is_cached: bool,
    meta: Meta,
}

impl FoundRecord {
    /// A record that passes a queue without being stored.
    pub(in crate::shard::queues) fn unstored(record: &batch::Record<'_>, fields: Bytes, origin: Origin) -> FoundRecord {
        let value_bytes = record.value.map_or(0, <[u8]>::len) as u32;
        let span =
            RecordSpan { fields: 0..0, timestamp_ms: record.timestamp_ms, value_bytes, times: Times::of(record) };
        span.found(RecordBytes::Here(fields), origin, Lsn(0), 0)
    }

    /// The size that the ledger counts.
    pub(in crate::shard::queues) fn value_bytes(&self) -> u32 {
        self.meta.bytes
    }

    pub(in crate::shard::queues) fn place(mut self) -> RecordPlace {
        // Copy the record out. A slice would keep the whole read buffer alive, while the consumer's fetch memory is
        // charged only for the record.
        if self.is_cached
            && let RecordBytes::Here(bytes) = &mut self.fields
        {
            *bytes = Bytes::copy_from_slice(bytes);
        }
        RecordPlace { fields: self.fields, lsn: self.lsn, has_record_meta: self.has_record_meta }
    }
}

/// A borrowed view of one queue's records.
#[derive(Debug)]
pub(in crate::shard::queues) struct QueueRecords<'a> {
    place: RecordSource<'a>,
    last: RefCell<Option<(u64, FoundRecord)>>,
    /// Lets sequential lookups resume within a batch instead of rescanning it.
    mark: Cell<BatchCursor>,
}

/// The position after the last record found: the batch's first key, and the next record's index and byte position.
#[derive(Clone, Copy, Debug, Default)]
struct BatchCursor {
    base: u64,
    number: u32,
    at: usize,
}

#[derive(Debug)]
enum RecordSource<'a> {
    Logged {
        entries: &'a VecDeque<TailEntry>,
        runs: &'a [RunRef],
        frames: &'a Tail,
        /// The body of the open frame.
        open: &'a [u8],
        chunk: Option<&'a RefCell<ColdRecords>>,
    },
    Volatile {
        held: &'a VolatileRecords,
        chunk: Option<&'a RefCell<ColdRecords>>,
    },
}

/// A record in an uncompressed batch.
struct RecordSpan {
    /// The range of the record's fields within the batch's record bytes.
    fields: Range<usize>,
    timestamp_ms: i64,
    value_bytes: u32,
    /// The times from the record's metadata, if it has any.
    times: Option<Times>,
}

impl RecordSpan {
    /// `arrival_ms` is the arrival time according to the batch's storage.
    fn found(self, fields: RecordBytes, origin: Origin, lsn: Lsn, arrival_ms: u64) -> FoundRecord {
        let RecordSpan { timestamp_ms, value_bytes, times, .. } = self;
        let expires_ms = times.and_then(|times| times.expires_ms);
        let meta = Meta { bytes: value_bytes, arrival_ms, expires_ms };
        FoundRecord { fields, timestamp_ms, origin, lsn, has_record_meta: times.is_some(), is_cached: false, meta }
    }
}

/// Finds the record `key` in a batch whose first key is `base`.
fn record_at(records: &[u8], header: &Header, base: u64, key: u64, mark: &Cell<BatchCursor>) -> Option<RecordSpan> {
    let mut walk = batch::Records::of(records, header);
    let number = (key - base) as u32;
    let known = Some(mark.get()).filter(|known| known.base == base && known.number <= number).unwrap_or_default();
    walk.resume(known.number, known.at);
    walk.pass(number - known.number);
    let record = walk.next()?.ok()?;
    mark.set(BatchCursor { base, number: number + 1, at: walk.at(records) });
    // `fields` is a subslice of `records`.
    let start = record.fields.as_ptr() as usize - records.as_ptr() as usize;
    Some(RecordSpan {
        fields: start..start + record.fields.len(),
        timestamp_ms: record.timestamp_ms,
        value_bytes: record.value.map_or(0, <[u8]>::len) as u32,
        times: Times::of(&record),
    })
}

impl<'a> QueueRecords<'a> {
    pub(in crate::shard::queues) fn logged(
        records: LoggedRecords<'a>,
        chunk: Option<&'a RefCell<ColdRecords>>,
    ) -> QueueRecords<'a> {
        let LoggedRecords { entries, runs, frames, open } = records;
        QueueRecords::of(RecordSource::Logged { entries, runs, frames, open, chunk })
    }

    pub(in crate::shard::queues) fn volatile(
        held: &'a VolatileRecords,
        chunk: Option<&'a RefCell<ColdRecords>>,
    ) -> QueueRecords<'a> {
        QueueRecords::of(RecordSource::Volatile { held, chunk })
    }

    fn of(place: RecordSource<'a>) -> QueueRecords<'a> {
        QueueRecords { place, last: RefCell::new(None), mark: Cell::default() }
    }

    /// Looks up a record by key.
    pub(in crate::shard::queues) fn find(&self, key: u64) -> Result<FoundRecord, RecordLookup> {
        match &self.place {
            RecordSource::Volatile { held, chunk } => match held.find(key, &self.mark) {
                Err(RecordLookup::Cold) => match chunk.filter(|chunk| chunk.borrow().holds(key)) {
                    Some(chunk) => chunk.borrow_mut().find(key, &self.mark),
                    None => Err(RecordLookup::Cold),
                },
                found => found,
            },
            RecordSource::Logged { entries, runs, frames, open, chunk } => {
                let at = entries.partition_point(|entry| entry.end().0 <= key);
                match entries.get(at) {
                    Some(entry) if entry.base.0 <= key => in_frame(entry, frames, open, key, &self.mark),
                    _ => match chunk.filter(|chunk| chunk.borrow().holds(key)) {
                        Some(chunk) => chunk.borrow_mut().find(key, &self.mark),
                        None => {
                            let run = runs.get(runs.partition_point(|run| run.end.0 <= key));
                            Err(if run.is_some_and(|run| run.first.0 <= key) {
                                RecordLookup::Cold
                            } else {
                                RecordLookup::Absent
                            })
                        }
                    },
                }
            }
        }
    }

    /// The whole size of the record that the ledger has just inspected.
    pub(in crate::shard::queues) fn last_bytes(&self) -> usize {
        self.last.borrow().as_ref().map_or(0, |(_, found)| found.fields.bytes())
    }

    /// Returns a record that the ledger has just inspected, from the cache if possible.
    pub(in crate::shard::queues) fn take(&self, key: u64) -> Option<FoundRecord> {
        match self.last.take() {
            Some((last, found)) if last == key => Some(found),
            _ => self.find(key).ok(),
        }
    }
}

fn in_frame(
    entry: &TailEntry,
    frames: &Tail,
    open: &[u8],
    key: u64,
    mark: &Cell<BatchCursor>,
) -> Result<FoundRecord, RecordLookup> {
    let lsn = frames.lsn(entry);
    let pos = entry.pos() as usize;
    let closed = frames.batch_as_logged(entry);
    let batch = match &closed {
        Some(batch) => batch,
        None => open.get(pos..pos + entry.bytes as usize).ok_or(RecordLookup::Absent)?,
    };
    let header = Header::read(batch).ok_or(RecordLookup::Absent)?;
    let (arrival_ms, origin) = match &closed {
        Some(_) => (frames.appended_ms(entry).unwrap_or(0), frames.origin(entry)),
        None => crate::log::tail::of_entry(open, pos).ok_or(RecordLookup::Absent)?,
    };
    let records = batch.get(batch::HEADER_BYTES..).ok_or(RecordLookup::Absent)?;
    let placed = record_at(records, &header, entry.base.0, key, mark).ok_or(RecordLookup::Absent)?;
    let start = placed.fields.start + batch::HEADER_BYTES;
    let end = placed.fields.end + batch::HEADER_BYTES;
    let fields = match &closed {
        Some(batch) => RecordBytes::Here(batch.slice(start..end)),
        None => RecordBytes::Open(pos + start..pos + end),
    };
    Ok(placed.found(fields, origin, lsn, arrival_ms))
}

impl Records for QueueRecords<'_> {
    fn look(&self, _lane: u8, key: u64) -> RecordLookup {
        if let Some((last, found)) = &*self.last.borrow()
            && *last == key
        {
            return RecordLookup::Known(found.meta);
        }
        match self.find(key) {
            Ok(found) => {
                let meta = found.meta;
                *self.last.borrow_mut() = Some((key, found));
                RecordLookup::Known(meta)
            }
            Err(look) => look,
        }
    }

    fn key_hash(&self, key: u64) -> u64 {
        self.look(0, key);
        let last = self.last.borrow();
        let fields = match (last.as_ref().map(|(_, found)| &found.fields), &self.place) {
            (Some(RecordBytes::Here(bytes)), _) => Some(&bytes[..]),
            (Some(RecordBytes::Open(range)), RecordSource::Logged { open, .. }) => open.get(range.clone()),
            _ => None,
        };
        stable_hash(fields.and_then(|fields| batch::Record::of(fields, 0)?.key).unwrap_or_default())
    }

    fn can_extend(&self, from: u64, key: u64) -> bool {
        let (RecordSource::Logged { chunk, .. } | RecordSource::Volatile { chunk, .. }) = &self.place;
        chunk.is_some_and(|chunk| chunk.borrow().kept_bytes(from, key).is_some())
    }
}

/// Whole batches read from disk for a queue, covering the keys `from..end`.
#[derive(Debug)]
pub(in crate::shard::queues) struct ColdRecords {
    from: u64,
    end: u64,
    bytes: Bytes,
    /// First key and byte position of each batch.
    batches: Vec<(u64, usize)>,
    /// The most recently decompressed batch and its records.
    opened: Option<(usize, Header, Bytes)>,
}

impl ColdRecords {
    /// Indexes verified bytes that cover all keys up to `end`, or up to the last batch if `end` is `None`.
    pub(in crate::shard::queues) fn new(from: u64, end: Option<u64>, bytes: Bytes) -> ColdRecords {
        let mut batches = Vec::new();
        let mut last = from;
        for (pos, header) in Walk::of(&bytes).map_while(Result::ok) {
            batches.push((header.base_offset.0, pos));
            last = header.next_offset().0;
        }
        ColdRecords { from, end: end.unwrap_or(last), bytes, batches, opened: None }
    }

    fn holds(&self, key: u64) -> bool {
        self.from <= key && key < self.end
    }

    /// The batches from the record `from` on, if the next read begins at `next` and may keep those batches.
    fn kept_bytes(&self, from: u64, next: u64) -> Option<&[u8]> {
        let at = self.batches.partition_point(|(base, _)| *base <= from).checked_sub(1)?;
        let kept = &self.bytes[self.batches[at].1..];
        (self.holds(from) && self.end == next && kept.len() as u64 <= 2 * BATCH_BYTES_MAX).then_some(kept)
    }

    /// Puts the end of the previous read in front, so that a batch of deliveries can span both reads.
    pub(in crate::shard::queues) fn behind(self, previous: &ColdRecords, from: u64) -> ColdRecords {
        let Some(kept) = previous.kept_bytes(from, self.from) else { return self };
        let own = self.batches.iter().find(|(base, _)| *base >= self.from);
        let own = own.map_or(&[][..], |(_, pos)| &self.bytes[*pos..]);
        ColdRecords::new(from, Some(self.end), [kept, own].concat().into())
    }

    fn find(&mut self, key: u64, mark: &Cell<BatchCursor>) -> Result<FoundRecord, RecordLookup> {
        let at = self.batches.partition_point(|(base, _)| *base <= key).checked_sub(1).ok_or(RecordLookup::Absent)?;
        if self.opened.as_ref().is_none_or(|(opened, ..)| *opened != at) {
            let (_, pos) = self.batches[at];
            let header = Header::read(&self.bytes[pos..]).ok_or(RecordLookup::Absent)?;
            let batch = self.bytes.slice(pos..pos + header.bytes);
            let records = batch::inflate(&batch, &header).map_err(|_| RecordLookup::Absent)?;
            self.opened = Some((at, header, records));
        }
        let Some((_, header, records)) = &self.opened else { return Err(RecordLookup::Absent) };
        let placed = record_at(records, header, header.base_offset.0, key, mark).ok_or(RecordLookup::Absent)?;
        let arrival_ms = placed.times.and_then(|times| times.arrival_ms).unwrap_or(placed.timestamp_ms.max(0) as u64);
        let fields = RecordBytes::Here(records.slice(placed.fields.clone()));
        let is_cached = 2 * placed.fields.len() < records.len().max(self.bytes.len());
        Ok(FoundRecord { is_cached, ..placed.found(fields, Origin::of_stored(header), Lsn(0), arrival_ms) })
    }
}

/// The read cache, with one entry per queue. Beyond its budget the oldest entry is evicted.
#[derive(Debug, Default)]
pub(in crate::shard::queues) struct ColdRecordCache {
    by_queue: BTreeMap<PartitionId, (u64, RefCell<ColdRecords>)>,
    by_age: BTreeMap<u64, PartitionId>,
    bytes: u64,
    number: u64,
}

impl ColdRecordCache {
    pub(in crate::shard::queues) fn get(&self, queue: PartitionId) -> Option<&RefCell<ColdRecords>> {
        if self.by_queue.is_empty() { None } else { self.by_queue.get(&queue).map(|(_, chunk)| chunk) }
    }

    pub(in crate::shard::queues) fn put(&mut self, queue: PartitionId, chunk: ColdRecords, bytes_max: u64) {
        self.remove(queue);
        self.bytes += chunk.bytes.len() as u64;
        self.number += 1;
        self.by_age.insert(self.number, queue);
        self.by_queue.insert(queue, (self.number, RefCell::new(chunk)));
        while self.bytes > bytes_max
            && let Some(oldest) = self.by_age.values().next().copied().filter(|oldest| *oldest != queue)
        {
            self.remove(oldest);
        }
    }

    pub(in crate::shard::queues) fn remove(&mut self, queue: PartitionId) {
        if let Some((number, chunk)) = self.by_queue.remove(&queue) {
            self.by_age.remove(&number);
            self.bytes -= chunk.borrow().bytes.len() as u64;
        }
    }

    /// Evicts the queue's entry once all its keys are below `floor`.
    pub(in crate::shard::queues) fn pass(&mut self, queue: PartitionId, floor: u64) {
        if self.get(queue).is_some_and(|chunk| chunk.borrow().end <= floor) {
            self.remove(queue);
        }
    }
}

/// The records of a volatile queue.
#[derive(Debug, Default)]
pub(in crate::shard::queues) struct VolatileRecords {
    batches: VecDeque<VolatileBatch>,
    next: u64,
    /// Size of the rows and batches in memory, although other queues may share the batches.
    pub bytes: u64,
}

/// Consecutive records that arrived together or share one scratch file.
#[derive(Debug)]
struct VolatileBatch {
    base: u64,
    count: u32,
    /// Length of the settled prefix.
    done: u32,
    origin: Origin,
    arrival_ms: u64,
    rest: BatchStorage,
}

#[derive(Debug)]
enum BatchStorage {
    Here(Bytes),
    Away(ScratchFile),
    /// All records are settled.
    Settled,
}

/// Bytes charged per batch in addition to its contents.
pub(in crate::shard::queues) const HELD_OVERHEAD_BYTES: u64 = size_of::<VolatileBatch>() as u64;

impl VolatileRecords {
    /// The memory that storing this batch takes.
    pub(in crate::shard::queues) fn need(batch: &batch::Batch) -> u64 {
        batch.bytes().len() as u64 + HELD_OVERHEAD_BYTES
    }

    pub(in crate::shard::queues) fn row_bytes(&self) -> u64 {
        self.batches.len() as u64 * HELD_OVERHEAD_BYTES
    }

    pub(in crate::shard::queues) fn in_memory(&self) -> impl Iterator<Item = &Bytes> {
        self.batches
            .iter()
            .filter_map(|batch| if let BatchStorage::Here(bytes) = &batch.rest { Some(bytes) } else { None })
    }

    /// Appends a batch. Returns the outcome for the ledger, and whether any record has its own TTL.
    pub(in crate::shard::queues) fn push(
        &mut self,
        arrival_ms: u64,
        origin: Origin,
        lane: u8,
        batch: &batch::Batch,
    ) -> (Outcome, bool) {
        let base = self.next;
        let count = batch.header().last_offset_delta.max(0) as u32 + 1;
        self.next += u64::from(count);
        self.bytes += VolatileRecords::need(batch);
        let rest = BatchStorage::Here(batch.bytes().clone());
        self.batches.push_back(VolatileBatch { base, count, done: 0, origin, arrival_ms, rest });
        let (bytes, expires) = weigh(origin, batch.bytes(), batch.header());
        (Outcome::Appended { lane, first: base, count, bytes: bytes.into() }, expires)
    }

    fn index(&self, key: u64) -> usize {
        self.batches.partition_point(|batch| batch.base + u64::from(batch.count) <= key)
    }

    fn find(&self, key: u64, mark: &Cell<BatchCursor>) -> Result<FoundRecord, RecordLookup> {
        let batch = self.batches.get(self.index(key)).filter(|batch| batch.base <= key).ok_or(RecordLookup::Absent)?;
        let bytes = match &batch.rest {
            BatchStorage::Here(bytes) => bytes,
            BatchStorage::Away(_) => return Err(RecordLookup::Cold),
            BatchStorage::Settled => return Err(RecordLookup::Absent),
        };
        let header = Header::read(bytes).ok_or(RecordLookup::Absent)?;
        let records = bytes.slice(batch::HEADER_BYTES..);
        let placed = record_at(&records, &header, batch.base, key, mark).ok_or(RecordLookup::Absent)?;
        let fields = RecordBytes::Here(records.slice(placed.fields.clone()));
        Ok(placed.found(fields, batch.origin, Lsn(0), batch.arrival_ms))
    }

    /// The scratch file that holds the record `key`.
    pub(in crate::shard::queues) fn away(&self, key: u64) -> Option<ScratchFile> {
        match &self.batches.get(self.index(key))?.rest {
            BatchStorage::Away(away) => Some(*away),
            BatchStorage::Here(_) | BatchStorage::Settled => None,
        }
    }

    pub(in crate::shard::queues) fn scratch_files(&self) -> Vec<ScratchFile> {
        let away = |batch: &VolatileBatch| if let BatchStorage::Away(away) = &batch.rest { Some(*away) } else { None };
        self.batches.iter().filter_map(away).collect()
    }

    /// Evicts at least `bytes_min` of the newest batches and returns them concatenated, as in a segment. They become
    /// one entry. `None` if fewer bytes follow the last scratch file.
    pub(super) fn evict_newest(
        &mut self,
        queue: PartitionId,
        number: u64,
        bytes_min: u64,
        payloads: &mut Payloads,
    ) -> Option<(ScratchFile, Bytes)> {
        let mut first = self.batches.len();
        let mut bytes = 0;
        while bytes < bytes_min {
            first = first.checked_sub(1)?;
            match &self.batches[first].rest {
                BatchStorage::Here(here) => bytes += here.len() as u64,
                BatchStorage::Away(_) => return None,
                BatchStorage::Settled => {}
            }
        }
        let mut out = Vec::with_capacity(bytes as usize);
        let taken = self.batches.split_off(first);
        for batch in &taken {
            if let BatchStorage::Here(bytes) = &batch.rest {
                payloads.release(bytes);
                let at = out.len();
                out.extend_from_slice(bytes);
                batch::patch(&mut out[at..], Offset(batch.base), LeaderEpoch(0));
            }
        }
        self.bytes -= bytes + (taken.len() as u64 - 1) * HELD_OVERHEAD_BYTES;
        let count = taken.iter().map(|batch| batch.count).sum();
        let mut whole = VolatileBatch { count, ..taken.into_iter().next()? };
        let from = whole.base;
        let end = whole.base + u64::from(whole.count);
        let away = ScratchFile { queue, number, bytes: out.len() as u32, from, end };
        whole.rest = BatchStorage::Away(away);
        self.batches.push_back(whole);
        Some((away, out.into()))
    }

    /// Frees every fully settled batch, even behind unsettled ones. Returns the scratch files to delete.
    pub(in crate::shard::queues) fn free_settled(
        &mut self,
        decided: &[Outcome],
        payloads: &mut Payloads,
        is_settled: impl Fn(u64) -> bool,
    ) -> Vec<ScratchFile> {
        let before = self.bytes;
        let mut gone = Vec::new();
        for outcome in decided {
            let Outcome::Settled { ranges, .. } = outcome else { continue };
            for (first, end) in ranges {
                let mut at = self.index(*first);
                while let Some(batch) = self.batches.get_mut(at).filter(|batch| batch.base < *end) {
                    at += 1;
                    while batch.done < batch.count && is_settled(batch.base + u64::from(batch.done)) {
                        batch.done += 1;
                    }
                    if batch.done < batch.count {
                        continue;
                    }
                    match std::mem::replace(&mut batch.rest, BatchStorage::Settled) {
                        BatchStorage::Here(bytes) => {
                            self.bytes -= bytes.len() as u64;
                            payloads.release(&bytes);
                        }
                        BatchStorage::Away(away) => gone.push(away),
                        BatchStorage::Settled => {}
                    }
                }
            }
        }
        while self.batches.front().is_some_and(|batch| matches!(batch.rest, BatchStorage::Settled)) {
            self.batches.pop_front();
            self.bytes -= HELD_OVERHEAD_BYTES;
        }
        debug_assert!(self.bytes <= before);
        if self.batches.is_empty() {
            self.batches = VecDeque::new();
        }
        gone
    }
}

/// The records of a volatile queue on their way to the next owner.
#[derive(BorshSerialize, BorshDeserialize)]
pub(in crate::shard::queues) struct MovedRecords {
    batches: Vec<MovedBatch>,
    next: u64,
}

#[derive(BorshSerialize, BorshDeserialize)]
struct MovedBatch {
    base: u64,
    count: u32,
    done: u32,
    origin: Origin,
    arrival_ms: u64,
    rest: MovedStorage,
}

#[derive(BorshSerialize, BorshDeserialize)]
enum MovedStorage {
    /// An index into the batches of all queues, because a fan-out shares its batch.
    Here(usize),
    Away(ScratchFile),
    Settled,
}

impl VolatileRecords {
    /// Points the records of a scratch file to a copy of that file.
    pub(super) fn replace_file(&mut self, copy: ScratchFile) {
        let at = self.index(copy.from);
        if let Some(batch) = self.batches.get_mut(at) {
            batch.rest = BatchStorage::Away(copy);
        }
    }

    pub(in crate::shard::queues) fn hand_over(&self, mut index_of: impl FnMut(&Bytes) -> usize) -> MovedRecords {
        let VolatileRecords { batches, next, bytes: _ } = self;
        let batches = batches.iter().map(|&VolatileBatch { base, count, done, origin, arrival_ms, ref rest }| {
            let rest = match rest {
                BatchStorage::Here(bytes) => MovedStorage::Here(index_of(bytes)),
                BatchStorage::Away(file) => MovedStorage::Away(*file),
                BatchStorage::Settled => MovedStorage::Settled,
            };
            MovedBatch { base, count, done, origin, arrival_ms, rest }
        });
        MovedRecords { batches: batches.collect(), next: *next }
    }

    pub(in crate::shard::queues) fn take_over(
        MovedRecords { batches, next }: MovedRecords,
        all: &[Bytes],
    ) -> VolatileRecords {
        let batches = batches.into_iter().map(|MovedBatch { base, count, done, origin, arrival_ms, rest }| {
            let rest = match rest {
                MovedStorage::Here(index) => all.get(index).cloned().map_or(BatchStorage::Settled, BatchStorage::Here),
                MovedStorage::Away(file) => BatchStorage::Away(file),
                MovedStorage::Settled => BatchStorage::Settled,
            };
            VolatileBatch { base, count, done, origin, arrival_ms, rest }
        });
        let mut held = VolatileRecords { batches: batches.collect(), next, bytes: 0 };
        held.bytes = held.row_bytes() + held.in_memory().map(|batch| batch.len() as u64).sum::<u64>();
        held
    }
}
