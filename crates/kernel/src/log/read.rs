// SPDX-License-Identifier: Apache-2.0
//! Reads whole batches from the tail's frames or a segment's blocks.
//!
//! Owns: choosing the bytes that answer a read, never beyond the durable mark.
//! Must not know: who asked, or how operations reach storage.
//!
//! Each read has one source. The tail answers immediately with one slice per batch. A segment answers with blocks of
//! one run: at most `COLD_READ_BYTES_MAX`, but at least one block. `block_read.rs` fetches and verifies those blocks
//! outside the shard.

pub use crate::log::walk::Walk;

use crate::api::command::{Ctx, Isolation, Read};
use crate::api::error::ReadError;
use crate::api::reply::ReadReply;
use crate::auth::{Action, Resource};
use crate::format::v1::segment::{Run, SegmentIndex};
use crate::log::append::{allowed, check_epoch};
use crate::log::partition::{Partition, RunRef};
use crate::log::tail::Tail;
use crate::segments::table::Segments;
use bytes::Bytes;
use model::batch::Header;
use model::planted::{Bug, planted};
use model::storage::BlobName;
use model::{Corrupt, Offset, PartitionId, ShardEpoch};

pub use crate::log::block_read::{BlockChunk, BlockRange, BlockRead, StoredBlocks, VerifiedBlocks};

/// Size limit of one segment read, regardless of the reader's limit. A single block may exceed it.
pub const COLD_READ_BYTES_MAX: u64 = 1024 * 1024;

/// The source of a read's reply.
#[derive(Debug)]
pub enum Source {
    Now(ReadReply),
    /// These blocks must be fetched first.
    Blocks(BlockRange),
}

impl Source {
    /// The memory that the read needs.
    pub fn bytes(&self) -> u64 {
        match self {
            Source::Now(reply) => reply.bytes as u64,
            Source::Blocks(range) => range.bytes().into(),
        }
    }
}

/// The end offset visible at this isolation level: the high watermark (`high`) or the last stable offset (`stable`).
/// Kafka's `read_committed` is `Stable`: the reply lists the aborted transactions, and the client drops their batches.
/// With `Committed`, the kernel itself removes markers and aborted batches, for readers that cannot.
pub fn end_of(partition: &Partition, isolation: Isolation) -> Offset {
    match isolation {
        Isolation::High => partition.high,
        Isolation::Stable | Isolation::Committed => partition.stable(),
        // `stable()` never lies before the start, and so would release the trimmed records of an open transaction.
        Isolation::Trimmed => partition.transactions.as_ref().map_or(partition.high, |lists| lists.stable),
    }
}

/// The first offset that can be read at this isolation level.
pub fn start_of(partition: &Partition, isolation: Isolation) -> Offset {
    if isolation == Isolation::Trimmed { partition.stored_start } else { partition.visible_start }
}

/// Checks a read and finds its source. Changes nothing.
pub fn plan(
    partition: &Partition,
    tail: &Tail,
    segments: &Segments,
    shard_epoch: ShardEpoch,
    ctx: &Ctx,
    read: &Read,
) -> Result<Source, ReadError> {
    if !allowed(ctx, &partition.hosted, Action::Browse)
        || (read.isolation == Isolation::Trimmed && !ctx.may(Resource::Node, Action::Alter))
    {
        return Err(ReadError::Denied);
    }
    check_epoch(partition.leader_epoch(shard_epoch), read.leader_epoch).map_err(ReadError::Epoch)?;
    let at_end = planted(Bug::ValidOffsetOutOfRange) && read.from == partition.high;
    if read.from < start_of(partition, read.isolation) || read.from > partition.high || at_end {
        return Err(ReadError::OutOfRange { start: partition.visible_start, high: partition.high });
    }
    let end = end_of(partition, read.isolation);
    if read.from >= end {
        return Ok(Source::Now(reply(partition, read, Vec::new(), read.from)));
    }
    if read.from < partition.tail_start()
        && let Some(range) = blocks_from(partition, segments, read.from, u64::from(read.bytes_max))
    {
        return Ok(Source::Blocks(range));
    }
    Ok(Source::Now(from_tail(partition, tail, read)))
}

/// Serves a read from the tail.
pub fn from_tail(partition: &Partition, tail: &Tail, read: &Read) -> ReadReply {
    let end = end_of(partition, read.isolation);
    let chunks = tail_batches(partition, tail, read.from, end, read.bytes_max as usize);
    // A slice of the tail is one batch.
    let last = chunks.last().and_then(|chunk| Header::read(chunk));
    reply(partition, read, chunks, last.map_or(read.from, |header| header.next_offset()))
}

/// Builds a reply from the current watermarks, and from the chunks that hold the offsets up to `next`.
pub fn reply(partition: &Partition, read: &Read, mut chunks: Vec<Bytes>, next: Offset) -> ReadReply {
    let mut aborted = Vec::new();
    match (read.isolation, &partition.transactions) {
        (Isolation::Committed | Isolation::Trimmed, _) => chunks = committed(partition, chunks),
        (Isolation::Stable, Some(transactions)) if !chunks.is_empty() => {
            aborted.extend(transactions.aborted_within(read.from..next).map(|one| (one.producer, one.first)));
            // Some clients expect this order for each producer, and others sort the list themselves.
            aborted.sort_unstable_by_key(|(_, first)| *first);
        }
        (Isolation::Stable | Isolation::High, _) => {}
    }
    ReadReply {
        bytes: chunks.iter().map(Bytes::len).sum(),
        chunks,
        next,
        start: partition.visible_start,
        stable: partition.stable(),
        high: partition.high,
        aborted,
    }
}

/// Removes markers and aborted batches from chunks of whole batches.
pub fn committed(partition: &Partition, chunks: Vec<Bytes>) -> Vec<Bytes> {
    if !has_transactions(&chunks) {
        return chunks;
    }
    let stays = |header: &Header| partition.is_committed(header) || (planted(Bug::AbortedRead) && !header.control());
    let kept = chunks.iter().flat_map(|chunk| {
        let batches = Walk::of(chunk).map_while(Result::ok).filter(|(_, header)| stays(header));
        batches.map(|(pos, header)| chunk.slice(pos..pos + header.bytes))
    });
    kept.collect()
}

/// True if the chunks hold a transactional batch or a marker.
pub fn has_transactions(chunks: &[Bytes]) -> bool {
    chunks.iter().flat_map(|chunk| Walk::of(chunk).map_while(Result::ok)).any(|(_, header)| header.transactional())
}

fn tail_batches(partition: &Partition, tail: &Tail, from: Offset, end: Offset, bytes_max: usize) -> Vec<Bytes> {
    let mut chunks = Vec::with_capacity(4);
    let mut bytes = 0;
    for entry in partition.tail.range(partition.tail_index(from)..) {
        let over = !chunks.is_empty() && bytes + entry.bytes as usize > bytes_max;
        if entry.end() > end || over {
            break;
        }
        // A batch below `high` is durable, so its frame is closed and in the tail.
        let Some(batch) = tail.batch(entry) else { break };
        bytes += batch.len();
        chunks.push(batch);
    }
    chunks
}

/// The blocks to fetch for a read at `from`, taken from the first run that ends after `from`.
pub fn blocks_from(partition: &Partition, segments: &Segments, from: Offset, bytes_max: u64) -> Option<BlockRange> {
    let run_ref = partition.runs.get(partition.run_index(from))?;
    let (index, run) = segments.run(run_ref)?;
    Some(blocks_of_run(partition.id, run_ref, index, run, from, bytes_max.min(COLD_READ_BYTES_MAX)))
}

/// A run's blocks, starting with the block that may contain `from`: as many as fit into `bytes_max`, and at least one.
pub fn blocks_of_run(
    partition: PartitionId,
    run_ref: &RunRef,
    index: &SegmentIndex,
    run: &Run,
    from: Offset,
    bytes_max: u64,
) -> BlockRange {
    let found = index.blocks_from(run, from);
    let mut blocks = &found[..];
    if planted(Bug::ColdReadSkips) && blocks.len() > 1 && blocks[0].first_offset < from {
        blocks = &blocks[1..];
    }
    let mut bytes = 0;
    let mut count = 0;
    for block in blocks {
        // A block that starts before `from` may hold little useful data, so it does not count against the limit.
        if block.first_offset >= from {
            bytes += u64::from(block.bytes);
        }
        if count > 0 && bytes > bytes_max {
            break;
        }
        count += 1;
    }
    let end = blocks.get(count).map_or(run_ref.end, |next| next.first_offset);
    BlockRange { partition, segment: run_ref.segment, blocks: blocks[..count].to_vec(), end, shift: run.shift() }
}

/// Iterates over batches fetched from position `at` of a file. Reports a malformed batch with its file position.
pub fn batches(at: u64, name: BlobName, bytes: &[u8]) -> impl Iterator<Item = Result<(usize, Header), Corrupt>> {
    Walk::of(bytes).map(move |batch| {
        batch.map_err(|pos| Corrupt {
            name: name.to_string(),
            at: at + pos as u64,
            why: "malformed record batch".into(),
        })
    })
}

/// Trims verified blocks to the whole batches that answer a read, and that end at or below `end`.
///
/// Also returns the offset after the last batch, or `end` if the next batch lies beyond.
pub fn trim_to(
    chunks: &[BlockChunk],
    from: Offset,
    end: Offset,
    bytes_max: usize,
) -> Result<(Vec<Bytes>, Offset), Corrupt> {
    let mut trimmed = Vec::new();
    let mut bytes = 0;
    let mut next = from;
    for chunk in chunks {
        let mut taken = None;
        let mut is_full = false;
        for batch in batches(chunk.at, chunk.file, &chunk.bytes) {
            let (pos, header) = batch?;
            if header.next_offset() <= from {
                continue;
            }
            if header.next_offset() > end {
                next = end;
            }
            is_full = next >= end || (bytes > 0 && bytes + header.bytes > bytes_max);
            if is_full {
                break;
            }
            let (start, _) = taken.unwrap_or((pos, pos));
            taken = Some((start, pos + header.bytes));
            bytes += header.bytes;
            next = header.next_offset();
        }
        trimmed.extend(taken.map(|(start, end)| chunk.bytes.slice(start..end)));
        if is_full {
            break;
        }
    }
    Ok((trimmed, next))
}
