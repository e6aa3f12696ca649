// SPDX-License-Identifier: Apache-2.0
//! A scan matches the records of one read against the patterns of all triggers of a topic.
//!
//! A mebibyte of records and hundreds of patterns can take a long time. The scan therefore works in *slices* of about
//! two milliseconds, and other partitions run in between. Each record is parsed once for all triggers.
//!
//! Owns: the position within the read, and the size of a slice. Must not know: rounds, or where the read came from.
//! Invariant: a lane joins a slice only if the lane has seen every earlier record. Otherwise it would skip events.

use super::copies::{Failure, Original};
use super::lane::TriggerLane;
use crate::event::{self, Event};
use crate::pattern::Index;
use crate::requests::Position;
use bytes::Bytes;
use contract::memory::{Charge, ClientMemory};
use contract::service::SchemaDecoding;
use kernel::api::origin::Origin;
use kernel::api::reply::ReadReply;
use model::Now;
use model::batch::{self, Header, Record, Records};
use model::compression::Compression;
use std::collections::VecDeque;

/// A slice ends after this much work, or about two milliseconds. A byte and a step of a pattern each count once.
const SLICE_WORK: usize = 256 * 1024;
/// After this many slices, the partition drops the rest of its read, and queues for a new read permit. Otherwise
/// costly patterns could keep the permits from other partitions for a long time.
const SLICES_MAX: u32 = 64;
/// The fixed work for each record, so that many empty records end a slice too.
const RECORD_WORK: usize = 256;
/// A scan waits before it decompresses a batch, while the other scans hold more decompressed bytes than this.
const INFLATED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The memory of a router's scans. One read serves the triggers of many users, so it counts against the node's fetch
/// memory, and not against any user's share.
#[derive(Default)]
pub(super) struct ScanMemory {
    pub read: ClientMemory,
    pub inflated: ClientMemory,
}

pub(super) struct Scan {
    chunks: VecDeque<Bytes>,
    open: Option<OpenBatch>,
    /// The offset of the next record to match.
    pub front: u64,
    end: u64,
    slice_count: u32,
    _read: Charge,
    inflated: Charge,
}

#[derive(Clone)]
struct OpenBatch {
    header: Header,
    records: Bytes,
    /// The number and the byte position of the next record.
    next: (u32, usize),
}

/// The reason why a slice has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sliced {
    /// The slice has used its time. The scan continues in the task's next turn.
    WorkSpent,
    /// The copies must be committed before the scan continues.
    RoundFull,
    /// The next batch is compressed, and must wait for memory: see [`INFLATED_BYTES_MAX`].
    NoMemory,
    /// The next record must wait for its schema.
    NoSchema,
    /// No lane needs a further record of this read.
    Finished,
}

/// The inputs of one slice, and the lanes that get its copies.
pub(super) struct Slice<'a> {
    pub now: Now,
    pub topic: &'a str,
    pub partition: u32,
    /// Has the patterns of `lanes`, in their order.
    pub index: &'a Index,
    pub lanes: &'a mut [TriggerLane],
    pub decode: &'a dyn Fn(&Record<'_>) -> SchemaDecoding,
    /// The bytes of further copies that fit into the next round.
    pub available_bytes: &'a mut usize,
}

/// The triggers that match one event. A slice reuses the vectors.
#[derive(Default)]
struct Matched {
    lanes: Vec<usize>,
    copies: CopyCounts,
}

/// For each owner of a matching trigger: one of that owner's lanes, and the number of the owner's copies.
#[derive(Default)]
struct CopyCounts(Vec<(usize, usize)>);

impl CopyCounts {
    fn of_owner(&mut self, lanes: &[TriggerLane], lane: usize) -> &mut usize {
        let user = |lane: usize| &lanes[lane].pending.rule.owner.user;
        let at = self.0.iter().position(|(known, _)| user(*known) == user(lane)).unwrap_or(self.0.len());
        if at == self.0.len() {
            self.0.push((lane, 0));
        }
        &mut self.0[at].1
    }

    /// An event's budget of copies is divided among the owners first, and then among each owner's copies. Otherwise a
    /// reader with hundreds of triggers could turn the events of other users into dead letters.
    fn divisor(&mut self, lanes: &[TriggerLane], lane: usize) -> usize {
        *self.of_owner(lanes, lane) * self.0.len()
    }
}

impl Scan {
    pub fn new(from: u64, read: ReadReply, memory: &ScanMemory) -> Scan {
        let mut charge = memory.read.charge();
        let inflated = memory.inflated.charge();
        charge.resize(read.bytes);
        let chunks = read.chunks.into();
        let end = read.next.0;
        Scan { chunks, open: None, front: from, end, slice_count: 0, _read: charge, inflated }
    }

    /// True if the scan has had all its slices.
    pub fn is_spent(&self) -> bool {
        self.slice_count >= SLICES_MAX
    }

    /// Matches one slice. The lanes that take part also move past the records that they do not match.
    pub fn advance(&mut self, mut slice: Slice<'_>) -> Sliced {
        for lane in slice.lanes.iter_mut() {
            lane.is_scanning = lane.can_scan(slice.now) && lane.scanned.offset >= self.front;
        }
        if !slice.lanes.iter().any(|lane| lane.is_scanning && lane.scanned.offset < self.end) {
            return Sliced::Finished;
        }
        self.slice_count += 1;
        let mut work = 0;
        let mut matched = Matched::default();
        let sliced = loop {
            let ended = match self.open.take() {
                Some(open) => self.match_batch(open, &mut slice, &mut work, &mut matched),
                None => self.open_batch(&mut slice, &mut work),
            };
            if let Some(sliced) = ended {
                break sliced;
            }
        };
        for lane in slice.lanes.iter_mut().filter(|lane| lane.is_scanning) {
            lane.scanned = lane.scanned.max(Position::at(self.front));
        }
        sliced
    }

    /// Takes the read's next batch, and decompresses it. `Some` ends the slice.
    fn open_batch(&mut self, slice: &mut Slice<'_>, work: &mut usize) -> Option<Sliced> {
        self.inflated.resize(0);
        let Some(chunk) = self.chunks.front_mut() else {
            self.front = self.front.max(self.end);
            return Some(Sliced::Finished);
        };
        if *work >= SLICE_WORK {
            return Some(Sliced::WorkSpent);
        }
        let Some(header) = Header::read(chunk).filter(|header| header.bytes <= chunk.len()) else {
            self.chunks.pop_front();
            return None;
        };
        let is_compressed = header.compression() != Some(Compression::None);
        if is_compressed && self.inflated.memory().bytes() > INFLATED_BYTES_MAX {
            return Some(Sliced::NoMemory);
        }
        let stored = chunk.split_to(header.bytes);
        if header.next_offset().0 <= self.front {
            return None;
        }
        match batch::inflate(&stored, &header) {
            Ok(records) => {
                if is_compressed {
                    self.inflated.resize(records.len());
                    *work += records.len() / 4;
                }
                self.open = Some(OpenBatch { header, records, next: (0, 0) });
            }
            Err(_) => {
                *work = SLICE_WORK;
                self.lose(&header, slice);
            }
        }
        None
    }

    /// Matches the remaining records of a batch. `Some` ends the slice, and keeps the batch open for the next slice.
    fn match_batch(
        &mut self,
        open: OpenBatch,
        slice: &mut Slice<'_>,
        work: &mut usize,
        matched: &mut Matched,
    ) -> Option<Sliced> {
        let header = open.header;
        let (mut number, at) = open.next;
        let mut records = Records::of(&open.records, &header);
        records.resume(number, at);
        loop {
            let next = (number, records.at(&open.records));
            let record = records.next()?.ok();
            // The broker stores a compressed batch without checking its records. A forged offset delta could move the
            // cursors past the records of later batches.
            let Some(record) = record.filter(|record| (0..=header.last_offset_delta).contains(&record.offset_delta))
            else {
                self.lose(&header, slice);
                return None;
            };
            let offset = header.base_offset.0 + record.offset_delta as u64;
            if offset >= self.front {
                let ended = match *work >= SLICE_WORK {
                    true => Some(Sliced::WorkSpent),
                    false => slice.take_record(offset, record, Origin::of_stored(&header), work, matched),
                };
                if ended.is_some() {
                    self.open = Some(OpenBatch { next, ..open.clone() });
                    return ended;
                }
                self.front = offset + 1;
            }
            number += 1;
        }
    }

    /// Passes over the rest of a batch that does not decode.
    fn lose(&mut self, header: &Header, slice: &mut Slice<'_>) {
        let first = self.front.max(header.base_offset.0);
        let end = header.next_offset().0;
        for lane in slice.lanes.iter_mut().filter(|lane| lane.is_scanning) {
            lane.lose(first, end, "a malformed batch");
        }
        self.front = self.front.max(end);
    }
}

impl Slice<'_> {
    /// Gives the record to each lane whose pattern matches. A pattern that cannot be evaluated yields dead letters.
    /// `Some` means that the round is full or a schema is missing. The next slice must start with the same record.
    fn take_record(
        &mut self,
        offset: u64,
        record: Record<'_>,
        origin: Origin,
        work: &mut usize,
        matched: &mut Matched,
    ) -> Option<Sliced> {
        let topic = self.topic;
        let partition = self.partition;
        let timestamp_ms = record.timestamp_ms;
        let event =
            Event::read(&record, event::Position { topic, partition, offset, timestamp_ms }).with_schemas(self.decode);
        let Matched { lanes: matched, copies } = matched;
        let matching = self.index.matching(&event, matched);
        if matched.iter().any(|lane| self.lanes[*lane].pending.rule.reads_data()) {
            // The transform reports an error itself.
            _ = event.data_by_schema();
        }
        if event.awaits_schema() {
            return Some(Sliced::NoSchema);
        }
        *work += RECORD_WORK + record.fields.len() + event.inflated_bytes() + matching.steps as usize;
        let mut original = Original::new(event, record, origin, self.now.wall_ms);
        if original.is_spent_letter() {
            return None;
        }
        copies.0.clear();
        for &lane in matched.iter().chain(matching.undecided.iter().map(|(lane, _)| lane)) {
            *copies.of_owner(self.lanes, lane) += self.lanes[lane].pending.rule.target_count;
        }
        let undecided = matching.undecided.iter().map(|(lane, why)| (*lane, Some(Failure::rejected(why))));
        for (lane, failure) in matched.iter().map(|lane| (*lane, None)).chain(undecided) {
            original.copy_count = copies.divisor(self.lanes, lane);
            let available_bytes = *self.available_bytes;
            if !self.lanes[lane].take_event(self.now, offset, &original, failure.as_ref(), self.available_bytes) {
                return Some(Sliced::RoundFull);
            }
            *work += available_bytes - *self.available_bytes;
        }
        None
    }
}
