// SPDX-License-Identifier: Apache-2.0
//! Looks up single records of a partition for a group's ledger.
//!
//! Owns: the cache of read and decompressed batches, and the work budget of a turn.
//! Must not know: polls, leases, or how a disk read starts.
//!
//! Unlike a queue, a topic has compressed batches in its tail, gaps from compaction, and readers at many positions.
//! All groups share the cache. Markers, aborted batches, released orphans and undecodable records count as gaps.

use crate::api::find::StoredRecord;
use crate::api::origin::Origin;
use crate::api::record_meta::{self, RecordMeta};
use crate::journal::LedgerSource;
use crate::ledger::group::{Log, Slot};
use crate::ledger::queue::Meta;
use crate::log::read::{BlockRange, VerifiedBlocks, Walk};
use bytes::Bytes;
use model::batch::{self, HEADER_BYTES, Header, Records};
use model::compression::Compression;
use model::planted::{Bug, planted};
use model::{ConnectionId, Offset, PartitionId};
use std::collections::{BTreeMap, VecDeque};

/// Estimated memory of a span without its records.
const SPAN_BYTES: usize = 320;
/// Decompressing or passing this many bytes costs about as much as one lookup.
const BYTES_A_STEP: usize = 2_048;

/// The reason why a command cannot continue now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stall {
    /// The record at this offset needs a disk read.
    Cold(PartitionId, u64),
    /// The turn's budget is used up, or the log is full.
    Yield,
    /// A dead letter waits for schema validation at its destination.
    Validation,
}

/// The offsets up to `end`, which hold at most one batch.
#[derive(Clone, Debug)]
struct Span {
    end: u64,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    Nothing,
    /// A whole batch as stored.
    Stored(Header, Bytes),
    /// A compressed batch as stored, and its plain records.
    Inflated(Header, Bytes, Bytes),
}

impl Content {
    fn of(header: Header, batch: Bytes) -> Content {
        if header.control() { Content::Nothing } else { Content::Stored(header, batch) }
    }

    fn bytes(&self) -> usize {
        match self {
            Content::Nothing => SPAN_BYTES,
            Content::Stored(_, batch) => SPAN_BYTES + batch.len(),
            Content::Inflated(_, batch, records) => SPAN_BYTES + batch.len() + records.len(),
        }
    }
}

/// Spans by partition and first offset.
#[derive(Debug, Default)]
pub(super) struct BatchCache {
    spans: BTreeMap<(PartitionId, u64), Span>,
    by_age: VecDeque<(PartitionId, u64)>,
    bytes: usize,
    /// Beyond this size the cache evicts its oldest spans, but never the latest read.
    pub(super) bytes_max: usize,
    forget_count: u64,
}

impl BatchCache {
    pub(super) fn new(bytes_max: usize) -> BatchCache {
        BatchCache { bytes_max, ..BatchCache::default() }
    }

    /// Stores the result of the read for `offset`. Returns false if the read failed before that offset.
    pub(super) fn put_read(&mut self, range: &BlockRange, offset: u64, checked: &VerifiedBlocks) -> bool {
        self.free_capacity(checked.bytes());
        let mut from = range.blocks.first().map_or(offset, |block| block.first_offset.0.min(offset));
        for chunk in &checked.chunks {
            for batch in Walk::of(&chunk.bytes) {
                let Ok((pos, header)) = batch else { return from > offset };
                let content = Content::of(header, chunk.bytes.slice(pos..pos + header.bytes));
                self.put(range.partition, from, Span { end: header.next_offset().0, content });
                from = header.next_offset().0;
            }
        }
        if checked.stopped.is_none() && from < range.end.0 {
            self.put(range.partition, from, Span { end: range.end.0, content: Content::Nothing });
            from = range.end.0;
        }
        from > offset
    }

    /// Clears the cache if a partition has forgotten aborted transactions since the last call. The cached batches of
    /// those transactions would otherwise be taken for committed ones.
    pub(super) fn renew(&mut self, forget_count: u64) {
        if self.forget_count != forget_count {
            *self = BatchCache { forget_count, ..BatchCache::new(self.bytes_max) };
        }
    }

    fn free_capacity(&mut self, bytes: usize) {
        while self.bytes + bytes > self.bytes_max
            && let Some(oldest) = self.by_age.pop_front()
        {
            self.bytes -= self.spans.remove(&oldest).map_or(0, |span| span.content.bytes());
        }
    }

    fn put(&mut self, id: PartitionId, from: u64, span: Span) {
        // A spill or compaction redraws batch boundaries, and an old span must not hide the new span.
        while let Some((&key, _)) = self.spans.range((id, from + 1)..(id, span.end.max(from + 1))).next() {
            self.bytes -= self.spans.remove(&key).map_or(0, |old| old.content.bytes());
        }
        self.bytes += span.content.bytes();
        match self.spans.insert((id, from), span) {
            Some(old) => self.bytes -= old.content.bytes(),
            None => self.by_age.push_back((id, from)),
        }
    }

    fn get(&self, id: PartitionId, offset: u64) -> Option<(u64, &Span)> {
        let ((_, from), span) = self.spans.range((id, 0)..=(id, offset)).next_back()?;
        (offset < span.end).then_some((*from, span))
    }
}

/// The batch of the last lookup, and the position after the last record found.
struct OpenBatch {
    header: Header,
    /// The whole batch as logged.
    batch: Bytes,
    /// The plain records. `None` if the reader leaves the batch unread.
    records: Option<Bytes>,
    offset: u64,
    number: u32,
    at: usize,
}

/// One partition's records during one turn.
pub(super) struct Reader<'a> {
    source: LedgerSource<'a>,
    cache: &'a mut BatchCache,
    steps_left: &'a mut usize,
    open: Option<OpenBatch>,
    /// The metadata of the last record found. Only a queue's record has any.
    pub meta: Option<RecordMeta>,
    /// The caller needs only offsets, so a batch without gaps is not decoded and yields [`Slot::Unread`]. Set this
    /// before the first lookup.
    pub skips_content: bool,
    /// The records of open and aborted transactions count too.
    pub reads_uncommitted: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(source: LedgerSource<'a>, cache: &'a mut BatchCache, steps_left: &'a mut usize) -> Reader<'a> {
        cache.renew(source.forget_count);
        Reader { source, cache, steps_left, open: None, meta: None, skips_content: false, reads_uncommitted: false }
    }

    /// The header of the batch that holds the last record found.
    pub(super) fn header(&self) -> Option<&Header> {
        self.open.as_ref().map(|open| &open.header)
    }

    /// The batch that holds the last record found, as a client may receive the batch.
    pub(super) fn batch(&self) -> Option<Bytes> {
        let OpenBatch { header, batch, .. } = self.open.as_ref()?;
        if batch.starts_with(&header.base_offset.0.to_be_bytes()) {
            return Some(batch.clone());
        }
        // A batch that several logs share is stored once, with the base offset of one of them. Copy it, and patch in
        // this partition's offset.
        let mut own = batch.to_vec();
        batch::patch(&mut own, header.base_offset, header.leader_epoch);
        Some(own.into())
    }

    /// Like [`Log::at`], but ignores an exhausted budget.
    pub(super) fn find(&mut self, offset: u64) -> Result<Slot, Stall> {
        if let Some(live) = self.source.queue.filter(|live| live.ledger.is_done(offset)) {
            let next =
                live.ledger.unsettled_from(ConnectionId(0), offset).map_or(u64::MAX, |(grant, _)| grant.handle.key);
            return Ok(Slot::Gap { end: next.min(self.end()).max(offset + 1) });
        }
        if let Some(gap) = self.source.released.and_then(|released| released.gap_at(Offset(offset))) {
            return Ok(Slot::Gap { end: gap.to.0 });
        }
        let is_ahead = |open: &OpenBatch| (open.offset..open.header.next_offset().0).contains(&offset);
        let mut open = match self.open.take().filter(is_ahead) {
            Some(open) => open,
            None => match self.span(offset)? {
                Span { content: Content::Stored(header, batch), .. } => {
                    let records = (!self.leaves_unread(&header)).then(|| batch.slice(HEADER_BYTES..));
                    OpenBatch::new(header, batch, records)
                }
                Span { content: Content::Inflated(header, batch, records), .. } => {
                    OpenBatch::new(header, batch, Some(records))
                }
                Span { end, content: Content::Nothing } => return Ok(Slot::Gap { end }),
            },
        };
        let from = open.at;
        let mut slot = open.advance_to(offset);
        self.spend(open.at - from);
        self.open = Some(open);
        self.meta = None;
        if let (Slot::Record(stored), Some(_)) = (&mut slot, self.source.queue)
            && let Some((meta, record)) = record_meta::strip(&stored.record)
        {
            (self.meta, stored.record) = (Some(meta), record);
        }
        Ok(slot)
    }

    pub(super) fn is_queue(&self) -> bool {
        self.source.queue.is_some()
    }

    /// The arrival of the last record found, by the same rule as the queue's own lookup (`queues/store/records.rs`).
    pub(super) fn arrival_ms(&self, stored: &StoredRecord) -> u64 {
        let entries = self.source.records.entries;
        let frames = self.source.records.frames;
        let in_tail = || entries.get(entries.partition_point(|entry| entry.end() <= stored.offset));
        let entry = self.source.queue.and_then(|_| in_tail()).filter(|entry| entry.base <= stored.offset);
        let known = entry.and_then(|entry| frames.appended_ms(entry)).or_else(|| self.meta.as_ref()?.arrival_ms);
        known.unwrap_or(stored.timestamp_ms.max(0) as u64)
    }

    /// True if the queue has given the record to a connection, or is making a dead letter of the record.
    pub(super) fn is_out(&self, offset: u64) -> bool {
        self.source.queue.is_some_and(|live| live.ledger.is_out(offset))
    }

    /// False if the record has left its queue or is leaving, or if the queue serves consumers now.
    pub(super) fn is_leasable(&self, offset: u64) -> bool {
        let is_closed =
            self.source.queue.is_some_and(|live| live.ledger.has_connections() || live.ledger.is_done(offset));
        !is_closed && !self.is_out(offset)
    }

    /// True if the last record found is in a queue and has outlived its TTL.
    pub(super) fn is_expired(&self, stored: &StoredRecord, now_ms: u64) -> bool {
        self.source.queue.is_some_and(|live| {
            let expires_ms = self.meta.as_ref().and_then(|meta| meta.expires_ms);
            let meta = Meta { bytes: 0, arrival_ms: self.arrival_ms(stored), expires_ms };
            live.ledger.expires_ms(&meta).is_some_and(|expires_ms| expires_ms <= now_ms)
        })
    }

    fn spend(&mut self, bytes: usize) {
        *self.steps_left = self.steps_left.saturating_sub(bytes / BYTES_A_STEP);
    }

    fn leaves_unread(&self, header: &Header) -> bool {
        self.skips_content && is_dense(header)
    }

    /// Returns the span around an offset, decompressed unless the reader leaves its batch unread.
    fn span(&mut self, offset: u64) -> Result<Span, Stall> {
        let (from, span) = match self.cache.get(self.source.id, offset) {
            Some((from, span)) => (from, span.clone()),
            None => self.uncached(offset)?,
        };
        if let Content::Stored(header, _) | Content::Inflated(header, ..) = &span.content
            && !self.reads_uncommitted
            && (self.source.transactions.is_some_and(|transactions| transactions.is_aborted(header))
                || self.source.released.is_some_and(|released| released.is_late_commit(header)))
            && !planted(Bug::AbortedLeased)
        {
            return Ok(Span { end: span.end, content: Content::Nothing });
        }
        let Content::Stored(header, batch) = &span.content else { return Ok(span) };
        if header.compression() == Some(Compression::None) || self.leaves_unread(header) {
            return Ok(span);
        }
        let inflated = |records| Content::Inflated(*header, batch.clone(), records);
        let content = batch::inflate(batch, header).map_or(Content::Nothing, inflated);
        self.spend(content.bytes());
        self.cache.free_capacity(content.bytes());
        let span = Span { end: span.end, content };
        self.cache.put(self.source.id, from, span.clone());
        Ok(span)
    }

    fn uncached(&self, offset: u64) -> Result<(u64, Span), Stall> {
        let records = &self.source.records;
        let gap = |end| Ok((offset, Span { end, content: Content::Nothing }));
        if let Some(run) = records.runs.get(records.runs.partition_point(|run| run.end.0 <= offset)) {
            return if run.first.0 <= offset { Err(Stall::Cold(self.source.id, offset)) } else { gap(run.first.0) };
        }
        let Some(entry) = records.entries.get(records.entries.partition_point(|entry| entry.end().0 <= offset)) else {
            return gap(self.end().max(offset + 1));
        };
        if offset < entry.base.0 {
            return gap(entry.base.0);
        }
        // A ledger reads only durable records, and their frames are closed.
        let batch = records.frames.batch_as_logged(entry).ok_or(Stall::Yield)?;
        let Some(header) = Header::read(&batch) else { return gap(entry.end().0) };
        let content = Content::of(Header { base_offset: entry.base, ..header }, batch);
        Ok((entry.base.0, Span { end: entry.end().0, content }))
    }
}

impl Log for Reader<'_> {
    type Stall = Stall;

    fn end(&self) -> u64 {
        if self.reads_uncommitted { self.source.high } else { self.source.end }
    }

    fn at(&mut self, offset: u64) -> Result<Slot, Stall> {
        *self.steps_left = self.steps_left.checked_sub(1).ok_or(Stall::Yield)?;
        self.find(offset)
    }
}

impl OpenBatch {
    fn new(header: Header, batch: Bytes, records: Option<Bytes>) -> OpenBatch {
        OpenBatch { header, batch, records, offset: header.base_offset.0, number: 0, at: 0 }
    }

    fn advance_to(&mut self, offset: u64) -> Slot {
        let header = &self.header;
        let end = self.header.next_offset().0;
        let Some(records) = &self.records else {
            let first = header.base_offset.0;
            return if offset < first { Slot::Gap { end: first } } else { Slot::Unread(Offset(offset)) };
        };
        let mut walk = Records::of(records, header);
        walk.resume(self.number, self.at);
        // Without gaps, a record's number follows from its offset.
        if is_dense(header) {
            let passed = offset.saturating_sub(self.offset) as u32;
            walk.pass(passed);
            (self.offset, self.number) = (self.offset + u64::from(passed), self.number + passed);
            self.at = walk.at(records);
        }
        while let Some(Ok(record)) = walk.next() {
            let found = header.base_offset.0.saturating_add_signed(record.offset_delta.into());
            if found > offset {
                return Slot::Gap { end: found.min(end) };
            }
            (self.offset, self.number, self.at) = (found + 1, self.number + 1, walk.at(records));
            if found == offset {
                return Slot::Record(StoredRecord {
                    offset: Offset(offset),
                    timestamp_ms: record.timestamp_ms,
                    origin: Origin::of_stored(header),
                    record: records.slice_ref(record.fields),
                });
            }
        }
        Slot::Gap { end }
    }
}

/// True if every offset of the batch holds a record.
fn is_dense(header: &Header) -> bool {
    i64::from(header.record_count) == i64::from(header.last_offset_delta) + 1
}
