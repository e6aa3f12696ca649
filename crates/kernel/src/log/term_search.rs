// SPDX-License-Identifier: Apache-2.0
//! One search for a key or message id, from a partition's end towards its start.
//!
//! Owns: the next bytes to examine, and the matching of records. Must not know: how bytes are read, or who asks.
//!
//! The search remembers only an offset. Spills, merges and trims between two steps therefore cannot mislead it.

use crate::api::find::{Find, Found, StoredRecord, each_term};
use crate::api::origin::Origin;
use crate::format::v1::segment::terms::{blocks_with, term_hash};
use crate::log::partition::{Partition, RunRef};
use crate::log::read::{BlockRange, VerifiedBlocks, Walk};
use crate::log::tail::Tail;
use crate::segments::table::Segments;
use bytes::Bytes;
use model::Offset;
use model::batch::{self, Header, Records};
use std::collections::{BTreeSet, VecDeque};

const RECORDS_MAX: u32 = 1_024;
const BYTES_MAX: u32 = 4 * 1024 * 1024;
/// After reading this much from disk, a search returns its matches and an offset to resume at.
const READ_BYTES_MAX: usize = 256 * 1024 * 1024;
/// One scan takes about this much of the tail.
const SCAN_BYTES: usize = 1024 * 1024;

#[derive(Debug)]
pub struct TermSearch {
    find: Find,
    hash: u32,
    /// The offsets from here on have been searched.
    before: Offset,
    matches: Vec<StoredRecord>,
    match_bytes: usize,
    read_bytes: usize,
    /// The last table read, with the blocks that the table lists. Without a list, the table is unreadable.
    table: Option<(TableId, Option<BTreeSet<u32>>)>,
}

/// A segment's number, and the index of a term table in that segment.
pub(crate) type TableId = (u64, usize);

/// The next action of a search.
#[derive(Debug)]
pub(crate) enum Step {
    Done(Found),
    /// Pass these tail batches, which start at the offset, to [`TermSearch::scan`].
    Scan(Vec<Bytes>, Offset),
    /// Read these pages for [`TermSearch::take_pages`].
    Pages(BlockRange, TableId),
    /// Read this block, and scan the block.
    Block(BlockRange),
}

impl TermSearch {
    pub(crate) fn new(mut find: Find, end: Offset) -> TermSearch {
        find.records_max = find.records_max.clamp(1, RECORDS_MAX);
        find.bytes_max = find.bytes_max.clamp(1, BYTES_MAX);
        let hash = term_hash(find.partition, find.kind, &find.term);
        let before = find.before.map_or(end, |before| before.min(end));
        TermSearch { find, hash, before, matches: Vec::new(), match_bytes: 0, read_bytes: 0, table: None }
    }

    pub(crate) fn into_find(self) -> Find {
        self.find
    }

    fn is_full(&self) -> bool {
        self.matches.len() >= self.find.records_max as usize || self.match_bytes >= self.find.bytes_max as usize
    }

    pub(crate) fn step(&mut self, partition: &Partition, tail: &Tail, segments: &Segments) -> Step {
        let start = partition.visible_start;
        while self.before > start && !self.is_full() && self.read_bytes < READ_BYTES_MAX {
            if self.before > partition.tail_start() {
                return self.tail_step(partition, tail);
            }
            let earlier = &partition.runs[..partition.runs.partition_point(|run| run.first < self.before)];
            if let Some(step) = earlier.last().and_then(|run| self.run_step(run, segments)) {
                return step;
            }
            self.before = earlier.last().map_or(start, |run| run.first);
        }
        self.matches.retain(|found| found.offset >= start);
        let resume = (self.before > start).then_some(self.before);
        Step::Done(Found { records: std::mem::take(&mut self.matches), resume })
    }

    fn tail_step(&self, partition: &Partition, tail: &Tail) -> Step {
        let end = partition.tail.partition_point(|entry| entry.base < self.before);
        let mut first = end;
        let mut bytes = 0;
        while first > 0 && bytes < SCAN_BYTES {
            first -= 1;
            bytes += partition.tail[first].bytes as usize;
        }
        let batches = partition.tail.range(first..end).filter_map(|entry| tail.batch(entry));
        Step::Scan(batches.collect(), partition.tail[first].base)
    }

    /// The read for the run's last block that may hold a match. `None` if no such block is left.
    fn run_step(&mut self, run_ref: &RunRef, segments: &Segments) -> Option<Step> {
        let since_ms = *self.find.times_ms.start();
        let (index, run) = segments.run(run_ref).filter(|(_, run)| run.max_timestamp_ms >= since_ms)?;
        let partition = self.find.partition;
        let segment = run_ref.segment;
        let blocks = index.blocks_of(run);
        let count = blocks.partition_point(|block| block.first_offset < self.before);
        for at in (0..count).rev().filter(|at| blocks[*at].max_timestamp_ms >= since_ms) {
            let number = run.block_first + at as u32;
            let end = blocks.get(at + 1).map_or(run_ref.end, |next| next.first_offset);
            self.before = self.before.min(end);
            if let Some(table) = index.terms.iter().position(|table| table.covers(number)) {
                let Some((_, listed)) = self.table.as_ref().filter(|(known, _)| *known == (segment, table)) else {
                    let blocks = index.terms[table].pages_for(self.hash);
                    if blocks.is_empty() {
                        continue;
                    }
                    return Some(Step::Pages(
                        BlockRange { partition, segment, blocks, end, shift: None },
                        (segment, table),
                    ));
                };
                if listed.as_ref().is_some_and(|listed| !listed.contains(&number)) {
                    continue;
                }
            }
            self.read_bytes += blocks[at].bytes as usize;
            let blocks = vec![blocks[at]];
            return Some(Step::Block(BlockRange { partition, segment, blocks, end, shift: run.shift() }));
        }
        None
    }

    /// Takes the result of [`Step::Pages`]. After a failed read, the search scans every block of that table.
    pub(crate) fn take_pages(&mut self, table: TableId, pages: &VerifiedBlocks) {
        self.read_bytes += pages.bytes();
        let listed = pages.chunks.iter().flat_map(|chunk| blocks_with(&chunk.bytes, self.hash));
        self.table = Some((table, pages.stopped.is_none().then(|| listed.collect())));
    }

    /// Collects the matches in ascending chunks of committed batches: all unsearched records from `first` on.
    pub(crate) fn scan(&mut self, chunks: &[Bytes], first: Offset) {
        for chunk in chunks.iter().rev() {
            let batches: Vec<_> = Walk::of(chunk).map_while(Result::ok).collect();
            for (pos, header) in batches.into_iter().rev() {
                self.scan_batch(&chunk.slice(pos..pos + header.bytes), &header);
                if self.is_full() {
                    return;
                }
            }
        }
        self.before = first;
    }

    fn scan_batch(&mut self, batch: &Bytes, header: &Header) {
        let Ok(records) = batch::inflate(batch, header) else { return };
        let mut newest = VecDeque::new();
        for record in Records::of(&records, header).map_while(Result::ok) {
            let offset = Offset(header.base_offset.0.saturating_add_signed(record.offset_delta.into()));
            let mut has_term = false;
            each_term(&record, |kind, term| has_term |= kind == self.find.kind && term == self.find.term);
            let is_unsearched = (header.base_offset..self.before).contains(&offset);
            if has_term && is_unsearched && self.find.times_ms.contains(&record.timestamp_ms) {
                newest.push_front((offset, record));
                newest.truncate(self.find.records_max as usize);
            }
        }
        while !self.is_full()
            && let Some((offset, found)) = newest.pop_front()
        {
            // The copy lets go of the block or frame around the record.
            let record = Bytes::copy_from_slice(found.fields);
            let origin = Origin::of_stored(header);
            self.match_bytes += record.len();
            self.matches.push(StoredRecord { offset, timestamp_ms: found.timestamp_ms, origin, record });
            self.before = offset;
        }
    }
}
