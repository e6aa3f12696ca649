// SPDX-License-Identifier: Apache-2.0
//! Trimming, by command and by retention.
//!
//! Owns: how far a partition's start may move.
//! Must not know: who asked, or when retention runs.
//!
//! Retention removes whole chunks, oldest first: tail batches and segment blocks. A record with a future timestamp
//! delays its own removal and that of all later records. A batch without timestamps (Kafka's -1) ages from its append
//! time.

use crate::api::error::TrimError;
use crate::log::partition::Partition;
use crate::log::tail::{Tail, TailEntry};
use crate::segments::table::Segments;
use model::Offset;
use model::batch::Header;
use model::planted::{Bug, planted};

/// The new start offset of a trim. `before: None` trims all visible records.
pub fn decide(partition: &Partition, before: Option<Offset>) -> Result<Offset, TrimError> {
    let before = before.unwrap_or(partition.high);
    if before > partition.high { Err(TrimError::OutOfRange { high: partition.high }) } else { Ok(before) }
}

/// The prefix that retention removes from a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The new start.
    pub before: Offset,
    /// Stored size of the removed records.
    pub bytes: u64,
}

/// Computes the prefix that retention removes now, if any. Each removed chunk decrements the budget `chunks`; at zero,
/// more may be due. Records from `kept_from` on stay.
pub fn retention(
    partition: &Partition,
    tail: &Tail,
    segments: &Segments,
    wall_ms: u64,
    kept_from: Offset,
    chunks: &mut usize,
) -> Option<Removal> {
    let hosted = &partition.hosted;
    if (hosted.retention_ms.is_none() && hosted.retention_bytes.is_none()) || planted(Bug::RetentionNeverDue) {
        return None;
    }
    if partition.start >= partition.high {
        return None;
    }
    let kept_ms = hosted.retention_ms.map(|ms| if planted(Bug::RetentionTakesLive) { ms / 2 } else { ms });
    let oldest_kept_ms = kept_ms.map(|ms| i64::try_from(wall_ms.saturating_sub(ms)).unwrap_or(i64::MAX));
    let mut surplus = hosted.retention_bytes.map(|bytes_max| {
        // This cheap upper bound shows for most partitions that nothing is due.
        let whole = partition.run_bytes + partition.tail_bytes;
        if whole <= bytes_max { 0 } else { stored_bytes(partition, segments).saturating_sub(bytes_max) }
    });
    let mut removal = Removal { before: partition.start, bytes: 0 };
    // Removes the next chunk if it is too old or the partition is too large.
    let mut removes = |max_timestamp_ms: i64, bytes: u32, end: Offset| {
        let bytes = u64::from(bytes);
        let is_old = oldest_kept_ms.is_some_and(|oldest_ms| max_timestamp_ms < oldest_ms);
        let is_surplus = surplus.is_some_and(|surplus| surplus >= bytes);
        if *chunks == 0 || end > kept_from || !(is_old || is_surplus) {
            return false;
        }
        *chunks -= 1;
        surplus = surplus.map(|surplus| surplus.saturating_sub(bytes));
        removal = Removal { before: end, bytes: removal.bytes + bytes };
        true
    };
    'chunks: {
        for run_ref in &partition.runs[partition.run_index(partition.start)..] {
            let Some((index, run)) = segments.run(run_ref) else { break 'chunks };
            let blocks = index.blocks_from(run, partition.start);
            for (number, block) in blocks.iter().enumerate() {
                let end = blocks.get(number + 1).map_or(run_ref.end, |next| next.first_offset);
                if !removes(block.max_timestamp_ms, block.bytes, end) {
                    break 'chunks;
                }
            }
        }
        for entry in partition.tail.range(partition.tail_index(partition.start)..) {
            if !removes(max_timestamp_ms(tail, entry), entry.bytes, entry.end()) {
                break 'chunks;
            }
        }
    }
    (removal.before > partition.start).then_some(removal)
}

/// Stored size of the partition's untrimmed records.
pub fn stored_bytes(partition: &Partition, segments: &Segments) -> u64 {
    bytes_from(partition, segments, partition.start)
}

/// Stored size of the partition's records from `start` on.
pub fn bytes_from(partition: &Partition, segments: &Segments, start: Offset) -> u64 {
    // Exclude the trimmed part of a run, or every pass would find the same surplus again. Wholly trimmed runs also stay
    // listed until the trim is durable.
    let at = partition.run_index(start);
    let gone = partition.runs[..at].iter().filter_map(|run_ref| Some(segments.run(run_ref)?.1.bytes)).sum::<u64>();
    let begun = partition.runs.get(at).filter(|run_ref| run_ref.first < start);
    let begun = begun.and_then(|run_ref| segments.run(run_ref)).map_or(0, |(index, run)| {
        run.bytes - index.blocks_from(run, start).iter().map(|block| u64::from(block.bytes)).sum::<u64>()
    });
    let trimmed = partition.tail.iter().take_while(|entry| entry.end() <= start);
    let trimmed: u64 = trimmed.map(|entry| u64::from(entry.bytes)).sum();
    partition.run_bytes - gone - begun + partition.tail_bytes - trimmed
}

/// Dead bytes that the partition keeps from being freed (`reply::Described::pinned_bytes`).
pub fn pinned_bytes(partition: &Partition, segments: &Segments) -> u64 {
    let trimmed = (partition.run_bytes + partition.tail_bytes).saturating_sub(stored_bytes(partition, segments));
    trimmed + partition.runs.iter().map(|run| segments.pinned_by(run)).sum::<u64>()
}

/// The time that retention counts a batch's age from.
pub fn max_timestamp_ms(tail: &Tail, entry: &TailEntry) -> i64 {
    let stated = tail.peek(entry).and_then(Header::read).map(|header| header.max_timestamp_ms);
    match stated {
        Some(stated) if stated >= 0 => stated,
        _ => tail.appended_ms(entry).and_then(|ms| i64::try_from(ms).ok()).unwrap_or(i64::MAX),
    }
}
