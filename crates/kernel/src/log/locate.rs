// SPDX-License-Identifier: Apache-2.0
//! Finds an offset by timestamp, narrowing from runs to blocks to batches to records.
//!
//! Owns: the choice of candidate chunks, and the search inside a batch.
//! Must not know: who asked, or how operations reach storage.
//!
//! A search for the first record at or after a time scans chunks in offset order. A search for the maximum scans chunks
//! by their stated maximum, and stops at the first chunk that really holds it. A chunk can overstate its maximum when
//! that record was trimmed or the producer's header is wrong. The search then tries the next chunk, up to `CHUNKS_MAX`.
//!
//! Batches are scanned outside the shard (`scan.rs`). A batch with malformed records is counted and skipped. A search
//! for the maximum instead trusts that batch's checksummed header and returns its last offset.

use crate::api::command::LocateBy;
use crate::api::reply::Located;
use crate::format::v1::segment::Block;
use crate::log::partition::Partition;
use crate::log::read::{self, BlockRange};
use crate::log::tail::{Tail, TailEntry};
use crate::segments::table::Segments;
use bytes::Bytes;
use model::batch::{Header, scan};
use model::{Corrupt, LeaderEpoch, Offset};
use std::ops::ControlFlow;

/// Maximum number of chunks that a search for the largest timestamp scans.
const CHUNKS_MAX: usize = 32;

/// The state of a search by timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimeSearch {
    /// Finds the first record at or after this time.
    AtLeast(i64),
    /// Finds the first record with the largest timestamp. `seen` holds the first offsets of the scanned chunks.
    Largest { best: Option<TimeMatch>, seen: Vec<Offset> },
}

/// The record that a search found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeMatch {
    pub offset: Offset,
    pub timestamp_ms: i64,
    pub leader_epoch: LeaderEpoch,
}

/// The next step of a search.
#[derive(Debug)]
pub enum Step {
    Done(Option<TimeMatch>),
    /// Fetch and scan this block. Without a match, the search continues from the block's end.
    Block(BlockRange),
    /// Scan this batch, which is already in memory.
    Batch(Bytes, Header),
}

/// The initial search state, if `by` asks for a timestamp.
pub fn search(by: LocateBy) -> Option<TimeSearch> {
    match by {
        LocateBy::Timestamp(timestamp_ms) => Some(TimeSearch::AtLeast(timestamp_ms)),
        LocateBy::MaxTimestamp => Some(TimeSearch::Largest { best: None, seen: Vec::new() }),
        LocateBy::Start | LocateBy::End | LocateBy::EpochEnd(_) => None,
    }
}

/// Finds the end offset of a leader epoch. `current` is the partition's epoch, even if it has no records yet.
/// Source: Apache Kafka's `LeaderEpochFileCache.endOffsetFor` (behaviour).
pub fn epoch_end(partition: &Partition, current: LeaderEpoch, epoch: LeaderEpoch) -> Located {
    let end_of = |leader_epoch: LeaderEpoch, end: Offset| {
        let offset = Some(end.min(partition.high));
        Located { offset, timestamp_ms: None, leader_epoch }
    };
    // A mirror holds the epochs of its source, which may exceed its own.
    if epoch > current && partition.epochs.last().is_none_or(|(last, _)| epoch > *last) {
        return Located { offset: None, timestamp_ms: None, leader_epoch: current };
    }
    let after = partition.epochs.partition_point(|(of, _)| *of <= epoch);
    let found = match after.checked_sub(1).and_then(|at| partition.epochs.get(at)) {
        Some((found, _)) if epoch < current => *found,
        // Echo the requested epoch if it precedes all known epochs or is the current one.
        _ => epoch,
    };
    end_of(found, partition.epochs.get(after).map_or(partition.high, |(_, first)| *first))
}

/// Chooses the next chunk to scan, starting at `from`.
pub fn step(partition: &Partition, tail: &Tail, segments: &Segments, time: &mut TimeSearch, from: Offset) -> Step {
    match time {
        TimeSearch::AtLeast(timestamp_ms) => step_at_least(partition, tail, segments, *timestamp_ms, from),
        TimeSearch::Largest { best, seen } => step_largest(partition, tail, segments, best, seen),
    }
}

fn step_at_least(partition: &Partition, tail: &Tail, segments: &Segments, timestamp_ms: i64, from: Offset) -> Step {
    for run_ref in &partition.runs[partition.run_index(from)..] {
        let Some((index, run)) = segments.run(run_ref).filter(|(_, run)| run.max_timestamp_ms >= timestamp_ms) else {
            continue;
        };
        let blocks = index.blocks_from(run, from);
        if let Some(number) = blocks.iter().position(|block| block.max_timestamp_ms >= timestamp_ms) {
            let end = blocks.get(number + 1).map_or(run_ref.end, |next| next.first_offset);
            let blocks = vec![blocks[number]];
            let partition = partition.id;
            let segment = run_ref.segment;
            return Step::Block(BlockRange { partition, segment, blocks, end, shift: run.shift() });
        }
    }
    for entry in partition.tail.range(partition.tail_index(from)..) {
        if entry.end() > partition.high {
            break;
        }
        let Some(batch) = tail.batch(entry) else { break };
        if let Some(header) = Header::read(&batch).filter(|header| header.max_timestamp_ms >= timestamp_ms) {
            return Step::Batch(batch, header);
        }
    }
    Step::Done(None)
}

/// A candidate in the search for the largest timestamp.
enum TimeCandidate {
    Block(u64, Block, Offset),
    Batch(TailEntry),
}

fn step_largest(
    partition: &Partition,
    tail: &Tail,
    segments: &Segments,
    best: &Option<TimeMatch>,
    seen: &mut Vec<Offset>,
) -> Step {
    if seen.len() < CHUNKS_MAX
        && let Some((largest_ms, first, chunk)) = most_promising(partition, tail, segments, seen)
        && best.is_none_or(|best| (largest_ms, best.offset) > (best.timestamp_ms, first))
    {
        seen.push(first);
        match chunk {
            TimeCandidate::Block(segment, block, end) => {
                // Only queues have shared runs, so no shift applies.
                let partition = partition.id;
                let blocks = vec![block];
                return Step::Block(BlockRange { partition, segment, blocks, end, shift: None });
            }
            TimeCandidate::Batch(entry) => {
                if let Some(batch) = tail.batch(&entry)
                    && let Some(header) = Header::read(&batch)
                {
                    return Step::Batch(batch, header);
                }
            }
        }
    }
    Step::Done(*best)
}

/// The first unscanned chunk with the largest stated timestamp.
fn most_promising(
    partition: &Partition,
    tail: &Tail,
    segments: &Segments,
    seen: &[Offset],
) -> Option<(i64, Offset, TimeCandidate)> {
    let mut found: Option<(i64, Offset, TimeCandidate)> = None;
    let offer =
        |found: &mut Option<(i64, Offset, TimeCandidate)>, largest_ms: i64, first: Offset, chunk: TimeCandidate| {
            let beats =
                found.as_ref().is_none_or(|(best_ms, best_first, _)| (largest_ms, *best_first) > (*best_ms, first));
            if largest_ms >= 0 && beats && !seen.contains(&first) {
                *found = Some((largest_ms, first, chunk));
            }
        };
    // The newest runs usually win, and the indexes of the other runs then stay packed.
    for run_ref in partition.runs.iter().rev() {
        let best_ms = found.as_ref().map_or(0, |(best_ms, ..)| *best_ms);
        let Some((index, run)) = segments.run(run_ref).filter(|(_, run)| run.max_timestamp_ms >= best_ms) else {
            continue;
        };
        let blocks = index.blocks_of(run);
        for (number, block) in blocks.iter().enumerate() {
            let end = blocks.get(number + 1).map_or(run_ref.end, |next| next.first_offset);
            if end > partition.visible_start {
                offer(
                    &mut found,
                    block.max_timestamp_ms,
                    block.first_offset,
                    TimeCandidate::Block(run_ref.segment, *block, end),
                );
            }
        }
    }
    for entry in partition.tail.iter().take_while(|entry| entry.end() <= partition.high) {
        if entry.end() > partition.visible_start
            && let Some(header) = tail.peek(entry).and_then(Header::read)
        {
            offer(&mut found, header.max_timestamp_ms, entry.base, TimeCandidate::Batch(*entry));
        }
    }
    found
}

/// Keeps the larger timestamp; on a tie, the lower offset.
fn better(best: &mut Option<TimeMatch>, found: Option<TimeMatch>) {
    if let Some(found) = found
        && best.is_none_or(|best| (found.timestamp_ms, best.offset) > (best.timestamp_ms, found.offset))
    {
        *best = Some(found);
    }
}

/// The batches in verified blocks that end after `from`.
pub fn batches(chunks: &[read::BlockChunk], from: Offset) -> Result<Vec<(Bytes, Header)>, Corrupt> {
    let mut found = Vec::new();
    for chunk in chunks {
        for batch in read::batches(chunk.at, chunk.file, &chunk.bytes) {
            let (pos, header) = batch?;
            if header.next_offset() > from {
                found.push((chunk.bytes.slice(pos..pos + header.bytes), header));
            }
        }
    }
    Ok(found)
}

/// Scans batches starting at offset `from`. `Some` ends the search.
pub fn in_batches(
    batches: &[(Bytes, Header)],
    time: &mut TimeSearch,
    from: Offset,
    malformed: &mut u64,
) -> Option<TimeMatch> {
    for (batch, header) in batches {
        match time {
            TimeSearch::AtLeast(timestamp_ms) => {
                let found = first_at_least(batch, header, *timestamp_ms, from, malformed);
                if found.is_some() {
                    return found;
                }
            }
            TimeSearch::Largest { best, .. } => {
                if best.is_none_or(|best| header.max_timestamp_ms >= best.timestamp_ms) {
                    better(best, largest_in(batch, header, from, malformed));
                }
            }
        }
    }
    None
}

fn first_at_least(
    batch: &Bytes,
    header: &Header,
    timestamp_ms: i64,
    from: Offset,
    malformed: &mut u64,
) -> Option<TimeMatch> {
    if header.max_timestamp_ms < timestamp_ms {
        return None;
    }
    let mut first = None;
    let well_formed = each_record(batch, header, |found| {
        if first.is_none() && found.offset >= from && found.timestamp_ms >= timestamp_ms {
            first = Some(found);
        }
    });
    if !well_formed {
        *malformed += 1;
        return None;
    }
    first
}

fn largest_in(batch: &Bytes, header: &Header, from: Offset, malformed: &mut u64) -> Option<TimeMatch> {
    let mut largest = None;
    let well_formed = each_record(batch, header, |found| {
        if found.offset >= from && found.timestamp_ms >= 0 {
            better(&mut largest, Some(found));
        }
    });
    if well_formed {
        return largest;
    }
    *malformed += 1;
    let offset = Offset(header.next_offset().0 - 1);
    Some(TimeMatch { offset, timestamp_ms: header.max_timestamp_ms, leader_epoch: header.leader_epoch })
}

/// Visits each record. Returns false if the batch is malformed; the caller must then discard what it saw.
fn each_record(batch: &Bytes, header: &Header, mut take: impl FnMut(TimeMatch)) -> bool {
    let mut before = -1;
    let mut ascends = true;
    let looked = scan(batch, header, usize::MAX, |record| {
        // Deltas must ascend and stay within the batch, or the search could return a foreign offset. Compaction leaves
        // gaps.
        ascends = record.offset_delta > before && record.offset_delta <= header.last_offset_delta;
        if !ascends {
            return ControlFlow::Break(());
        }
        before = record.offset_delta;
        take(TimeMatch {
            offset: header.base_offset.plus(record.offset_delta as u64),
            timestamp_ms: record.timestamp_ms,
            leader_epoch: header.leader_epoch,
        });
        ControlFlow::Continue(())
    });
    looked.is_ok() && ascends
}
