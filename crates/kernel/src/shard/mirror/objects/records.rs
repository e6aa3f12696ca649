// SPDX-License-Identifier: Apache-2.0
//! Reads the unsettled records of a queue, from memory or from segments, into changes.
//!
//! Owns: how records are grouped. Must not know: who gets the changes.
//!
//! A spill packs batches of several lanes into one, and a mirror's end can lie inside such a batch. Records therefore
//! leave one by one, in new batches. Settled records do not leave at all.

use crate::api::origin::Origin;
use crate::api::provenance;
use crate::api::record_meta::{RecordMeta, Times};
use crate::format::v1::change::{Change, QueueRecords, QueueRef};
use crate::journal::{Journal, MirrorRead};
use crate::log::read::Walk;
use bytes::Bytes;
use model::batch::{self, Builder, Header, Numbering, Record, Records};
use model::{Offset, PartitionId};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// A new batch ends before this size, unless the batch is empty.
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// The records of a new batch share their latest arrival, so a TTL may end this much later at a mirror.
const ARRIVAL_SLACK_MS: u64 = 1_000;

/// The part of one queue that a reader still wants.
#[derive(Debug)]
pub(super) struct Span {
    pub id: PartitionId,
    pub queue: QueueRef,
    /// The changes so far cover the offsets below this one.
    pub covered: u64,
    pub end: u64,
    /// The keys that were unsettled when the span was planned, with their lanes.
    pub wanted: VecDeque<(Range<u64>, u8)>,
    /// The queue has freed a wanted record meanwhile.
    pub has_lost: bool,
    cold: Cold,
}

/// The batches of the last read from a segment, which cover `keys`.
#[derive(Debug, Default)]
struct Cold {
    keys: Range<u64>,
    batches: Vec<(Header, Bytes)>,
}

/// The reason why [`Span::copy`] has stopped.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stop {
    Done,
    Full,
    /// [`Span::take_blocks`] must follow, with the blocks from this key on.
    Cold(u64),
}

enum Stored {
    /// A batch, its first key, and its time of arrival if the batch is in memory.
    Batch {
        bytes: Bytes,
        header: Header,
        base: u64,
        origin: Origin,
        arrival_ms: Option<u64>,
    },
    Cold,
    /// No record exists below `end`.
    Nothing {
        end: u64,
        is_freed: bool,
    },
}

/// A new batch in the making.
struct Run {
    builder: Builder,
    first: u64,
    lane: u8,
    origin: Origin,
    /// Carries the marks of the origin and of the first site.
    numbering: Numbering,
    arrivals_ms: Range<u64>,
    awaiting: BTreeMap<PartitionId, Arc<str>>,
}

impl Span {
    pub fn new(id: PartitionId, queue: QueueRef, offsets: Range<u64>, wanted: Vec<(Range<u64>, u8)>) -> Span {
        let covered = offsets.start;
        let end = offsets.end;
        Span { id, queue, covered, end, wanted: wanted.into(), has_lost: false, cold: Cold::default() }
    }

    /// Adds changes of about `bytes_max` to `out`. The span's frames must be closed.
    pub fn copy(&mut self, journal: &Journal, bytes_max: usize, out: &mut Vec<Change>) -> Stop {
        let mut run = None;
        let mut bytes = 0;
        let stop = loop {
            let Some(key) = self.wanted.front().map(|(keys, _)| keys.start) else { break Stop::Done };
            if bytes >= bytes_max {
                break Stop::Full;
            }
            match self.stored(journal, key) {
                Stored::Cold => break Stop::Cold(key),
                Stored::Nothing { end, is_freed } => {
                    self.has_lost |= is_freed;
                    self.pass(end);
                }
                Stored::Batch { bytes: stored, header, base, origin, arrival_ms } => {
                    // Skip a batch that cannot be decompressed. The queue itself also treats such records as absent.
                    let inner = batch::inflate(&stored, &header).unwrap_or_default();
                    for (key, record) in (base..).zip(Records::of(&inner, &header).map_while(Result::ok)) {
                        self.pass(key);
                        if let Some(&(_, lane)) = self.wanted.front().filter(|(keys, _)| keys.start == key) {
                            bytes += record.fields.len() + batch::HEADER_BYTES;
                            let run = self.run_for(
                                &mut run,
                                (key, lane, origin, provenance::inherited(&header, origin)),
                                &record,
                                arrival_ms,
                                out,
                            );
                            run.push(journal, &record, self.queue.name.is_delay);
                        }
                    }
                    self.pass(base + header.last_offset_delta as u64 + 1);
                }
            }
        };
        self.finish(run, out);
        if stop == Stop::Done {
            self.skip_to(self.end, out);
        }
        stop
    }

    /// Takes the blocks of a read. Returns false if the wanted record is unreadable.
    pub fn take_blocks(&mut self, journal: &Journal, MirrorRead { key, range, checked, .. }: MirrorRead) -> bool {
        let mut batches = Vec::new();
        for chunk in &checked.chunks {
            let found = Walk::of(&chunk.bytes).map_while(Result::ok);
            batches.extend(found.map(|(at, header)| (header, chunk.bytes.slice(at..at + header.bytes))));
        }
        let last = batches.last().map_or(0, |(header, _)| header.next_offset().0);
        self.cold = Cold { keys: key..if checked.stopped.is_none() { range.end.0 } else { last }, batches };
        // The read has failed only if the record is still cold. If the queue freed it during the read, there is nothing
        // left to copy.
        !matches!(self.stored(journal, key), Stored::Cold)
    }

    fn stored(&self, journal: &Journal, key: u64) -> Stored {
        if self.cold.keys.contains(&key) {
            let at = self.cold.batches.partition_point(|(header, _)| header.next_offset().0 <= key);
            return match self.cold.batches.get(at).cloned() {
                Some((header, bytes)) if header.base_offset.0 <= key => {
                    let origin = Origin::of_stored(&header);
                    Stored::Batch { bytes, header, base: header.base_offset.0, origin, arrival_ms: None }
                }
                next => {
                    let end = next.map_or(self.cold.keys.end, |(header, _)| header.base_offset.0);
                    Stored::Nothing { end, is_freed: false }
                }
            };
        }
        let Some(partition) = journal.state().partitions.get(self.id) else {
            return Stored::Nothing { end: self.end, is_freed: true };
        };
        let tail = journal.tail();
        let entry = partition.tail.get(partition.tail_index(Offset(key)));
        if let Some(entry) = entry.filter(|entry| entry.base.0 <= key)
            && let Some(bytes) = tail.batch_as_logged(entry)
            && let Some(header) = Header::read(&bytes)
        {
            let origin = tail.origin(entry);
            let arrival_ms = tail.appended_ms(entry);
            return Stored::Batch { bytes, header, base: entry.base.0, origin, arrival_ms };
        }
        if key < partition.visible_start.0 {
            return Stored::Nothing { end: partition.visible_start.0, is_freed: true };
        }
        match partition.runs.get(partition.run_index(Offset(key))) {
            Some(run) if run.first.0 <= key => Stored::Cold,
            // The offset is in neither a run nor the tail, which only a salvage can cause. Skip to the next stored
            // record.
            next => {
                let end = next.map_or(partition.tail_start(), |run| run.first).0.max(key + 1);
                Stored::Nothing { end, is_freed: false }
            }
        }
    }

    /// Gives up the keys below `end`.
    fn pass(&mut self, end: u64) {
        while self.wanted.pop_front_if(|(keys, _)| keys.end <= end).is_some() {}
        if let Some((keys, _)) = self.wanted.front_mut() {
            keys.start = keys.start.max(end);
        }
    }

    /// The run that takes a record: the present run if the record fits, or else a new run.
    fn run_for<'r>(
        &mut self,
        run: &'r mut Option<Run>,
        (key, lane, origin, numbering): (u64, u8, Origin, Numbering),
        record: &Record<'_>,
        arrival_ms: Option<u64>,
        out: &mut Vec<Change>,
    ) -> &'r mut Run {
        let at_ms = arrival_ms.or_else(|| Times::of(record)?.arrival_ms).unwrap_or(record.timestamp_ms.max(0) as u64);
        let with = |arrivals_ms: &Range<u64>| arrivals_ms.start.min(at_ms)..arrivals_ms.end.max(at_ms);
        let ended = run.take_if(|run| {
            let arrivals_ms = with(&run.arrivals_ms);
            (run.first + run.builder.count() as u64, run.lane, run.numbering) != (key, lane, numbering)
                || arrivals_ms.end - arrivals_ms.start > ARRIVAL_SLACK_MS
                || run.builder.bytes() + record.fields.len() > BATCH_BYTES_MAX
        });
        self.finish(ended, out);
        let run = run.get_or_insert(Run {
            builder: Default::default(),
            first: key,
            lane,
            origin,
            numbering,
            arrivals_ms: at_ms..at_ms,
            awaiting: Default::default(),
        });
        run.arrivals_ms = with(&run.arrivals_ms);
        run
    }

    fn finish(&mut self, run: Option<Run>, out: &mut Vec<Change>) {
        let Some(Run { builder, first, lane, origin, numbering, arrivals_ms, awaiting }) = run else { return };
        self.skip_to(first, out);
        self.covered = first + builder.count() as u64;
        let batch = builder.finish(numbering);
        let awaiting = awaiting.into_iter().collect();
        let records = QueueRecords { first, lane, origin, arrival_ms: arrivals_ms.end, awaiting, batch };
        out.push(Change::Records(self.queue.clone(), records));
    }

    fn skip_to(&mut self, end: u64, out: &mut Vec<Change>) {
        if self.covered < end {
            out.push(Change::Skip { queue: self.queue.clone(), first: self.covered, end });
            self.covered = end;
        }
    }
}

impl Run {
    fn push(&mut self, journal: &Journal, record: &Record<'_>, is_delayed: bool) {
        self.builder.push(record.timestamp_ms, record.key, record.value, (record.header_count, record.headers));
        if is_delayed
            && let Some((id, _)) = RecordMeta::read(record).later.and_then(|later| later.queue)
            && let Some(live) = journal.state().partitions.get(id).and_then(|partition| partition.queue.as_ref())
        {
            self.awaiting.insert(id, live.queue.name.clone());
        }
    }
}
