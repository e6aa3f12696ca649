// SPDX-License-Identifier: Apache-2.0
//! Background computations of spills, merges and compactions: building segments, copying blocks, indexing keys and
//! encoding checkpoints. Each is a pure function from a plan to bytes.
//!
//! Owns: the plans, their results, and the output order.
//! Must not know: when a spill is due, or whether it succeeds.

use crate::format::v1::checkpoint::{self, CheckpointState, ObjectBuffer};
use crate::format::v1::segment::{BlockLocation, SHARED, SegmentIndex, SegmentWriter};
use crate::log::read::BlockRange;
use crate::log::scan::{Scan, Scanned};
use crate::segments::compaction::whole_batches;
use crate::segments::compaction::{Keys, Rule};
use crate::segments::packing;
use crate::segments::plan::{PlannedBatch, SegmentPlan};
use crate::segments::sharing::Sharing;
use bytes::Bytes;
use model::batch::Header;
use model::storage::{BlobKind, BlobName};
use model::{Corrupt, Lsn, Offset, PartitionId, ShardEpoch, ShardId};

/// A pure computation that runs outside the shard.
#[derive(Debug)]
pub enum Work {
    BuildSegment(SegmentPlan),
    EncodeCheckpoint(CheckpointPlan),
    /// Prepares the checkpoint `name`, whose write failed, for a retry under `number`.
    RenumberCheckpoint {
        name: BlobName,
        parts: Vec<Bytes>,
        number: u64,
    },
    MergeCopy(MergeCopy),
    MergeFinish(Box<SegmentWriter>),
    CompactIndex(CompactIndex),
    CompactCopy(CompactCopy),
    /// A record scan. A client waits for it, so the driver must not queue it behind spill work.
    Scan(Scan),
}

/// The result of a [`Work`].
#[derive(Debug)]
pub enum WorkDone {
    /// The concatenated `parts` form the file. `index` equals the result of loading that file.
    Segment {
        number: u64,
        parts: Vec<Bytes>,
        index: SegmentIndex,
    },
    Checkpoint {
        number: u64,
        parts: Vec<Bytes>,
    },
    MergeCopied(MergeCopied),
    MergeFinished(MergeFinished),
    CompactIndexed(CompactIndexed),
    CompactCopied(CompactCopied),
    Scanned(Scanned),
}

/// Input of compaction pass 1: blocks whose keys to index.
#[derive(Debug)]
pub struct CompactIndex {
    pub keys: Box<Keys>,
    /// The source file.
    pub name: BlobName,
    pub range: BlockRange,
    pub bytes: Bytes,
    /// Only batches that start before this offset are indexed.
    pub until: Offset,
}

/// Result of compaction pass 1.
#[derive(Debug)]
pub struct CompactIndexed {
    pub keys: Box<Keys>,
    pub source: u64,
    /// An error excludes the partition from compaction.
    pub outcome: Result<(), Corrupt>,
}

/// Input of compaction pass 2: blocks to copy without superseded records.
#[derive(Debug)]
pub struct CompactCopy {
    pub writer: Box<SegmentWriter>,
    /// The source file.
    pub name: BlobName,
    pub range: BlockRange,
    pub bytes: Bytes,
    pub keys: Box<Keys>,
    pub rule: Rule,
}

/// Result of compaction pass 2.
#[derive(Debug)]
pub struct CompactCopied {
    pub copied: MergeCopied,
    pub keys: Box<Keys>,
    /// The earliest tombstone horizon in these blocks.
    pub tombstones_due_ms: Option<u64>,
}

/// Input of one merge round.
#[derive(Debug)]
pub struct MergeCopy {
    pub writer: Box<SegmentWriter>,
    pub shard: ShardId,
    /// Sorted by partition and offset.
    pub steps: Vec<MergeStep>,
    pub chunks: Vec<MergeChunk>,
}

/// The next records of a partition.
#[derive(Debug)]
pub struct MergeStep {
    /// The records extend the previous step's run.
    pub joined: bool,
    pub from: MergeFrom,
}

impl MergeStep {
    pub fn partition(&self) -> PartitionId {
        match &self.from {
            MergeFrom::Chunk(range, _) => range.partition,
            MergeFrom::Shared(repeat) => repeat.partition,
        }
    }
}

/// The source of a merge step.
#[derive(Debug)]
pub enum MergeFrom {
    /// Blocks of one run, and the index of the chunk that holds their bytes.
    Chunk(BlockRange, usize),
    /// A reference to a shared run.
    Shared(Repeat),
}

/// Records of a partition that are stored in a shared run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repeat {
    pub partition: PartitionId,
    /// First and last offset, inclusive.
    pub offsets: (Offset, Offset),
    /// The shared run's index in the new segment, and the number of records to skip in it.
    pub shared: (u32, u64),
}

/// The bytes of one read from a source.
#[derive(Debug)]
pub struct MergeChunk {
    pub segment: u64,
    /// The segment file or a WAL slot.
    pub file: BlobName,
    pub at: u64,
    pub end: u64,
    pub bytes: Bytes,
}

/// Result of one merge round.
#[derive(Debug)]
pub struct MergeCopied {
    pub writer: Box<SegmentWriter>,
    /// Output to write next; often empty.
    pub parts: Vec<Bytes>,
    /// The source that was found damaged. The whole result is then invalid.
    pub rotten: Option<u64>,
}

/// The end of a merged segment.
#[derive(Debug)]
pub struct MergeFinished {
    pub parts: Vec<Bytes>,
    pub index: SegmentIndex,
}

/// The contents of a checkpoint to encode.
#[derive(Clone, Debug)]
pub struct CheckpointPlan {
    pub shard: ShardId,
    pub number: u64,
    /// A base holds all objects; a delta holds the changes since `previous`.
    pub is_base: bool,
    /// The base of the chain. A base names itself.
    pub base_number: u64,
    /// The checkpoint it builds on; `None` for a base.
    pub previous: Option<u64>,
    pub epoch: ShardEpoch,
    /// State as of the end of this frame.
    pub lsn: Lsn,
    /// All segments that are live at `lsn`.
    pub segments: Vec<u64>,
    pub objects: ObjectBuffer,
}

impl Work {
    /// Runs the computation, which takes up to tens of milliseconds of CPU.
    ///
    /// # Panics
    /// If a plan is unsorted or overlapping, because no file is better than a wrong file.
    pub fn run(self) -> WorkDone {
        match self {
            Work::BuildSegment(plan) => build_segment(plan),
            Work::EncodeCheckpoint(plan) => encode_checkpoint(plan),
            Work::RenumberCheckpoint { name, parts, number } => {
                WorkDone::Checkpoint { number, parts: checkpoint::renumbered(&parts, name, number) }
            }
            Work::MergeCopy(copy) => WorkDone::MergeCopied(merge_copy(copy)),
            Work::MergeFinish(writer) => {
                let (parts, index) = writer.finish();
                WorkDone::MergeFinished(MergeFinished { parts, index })
            }
            Work::CompactIndex(indexing) => WorkDone::CompactIndexed(compact_index(indexing)),
            Work::CompactCopy(copy) => WorkDone::CompactCopied(compact_copy(copy)),
            Work::Scan(look) => WorkDone::Scanned(look.run()),
        }
    }
}

fn build_segment(mut plan: SegmentPlan) -> WorkDone {
    let name = BlobName { shard: plan.shard, kind: BlobKind::Segment, number: plan.number };
    plan.chunks.sort_unstable_by_key(|chunk| (chunk.partition, chunk.batches.first().map(|batch| batch.base_offset)));
    let sharing = Sharing::of(&plan);
    let mut ranges = sharing.ranges.into_iter().peekable();
    let mut writer = SegmentWriter::new(name, plan.epoch);
    writer.index_terms_of(std::mem::take(&mut plan.indexed));
    for (number, chunk) in plan.chunks.iter().enumerate() {
        writer.end_run();
        let mut at = 0;
        while at < chunk.batches.len() {
            let own_end = ranges
                .peek()
                .filter(|next| next.chunk == number)
                .map_or(chunk.batches.len(), |next| next.batches.start);
            write(&mut writer, chunk.partition, &chunk.batches[at..own_end], |batch| {
                plan.lent.get(&(chunk.partition, batch.base_offset)).copied()
            });
            at = own_end;
            if let Some(range) = ranges.next_if(|next| next.chunk == number) {
                at = range.batches.end;
                let first = &chunk.batches[range.batches.start];
                let last = &chunk.batches[at - 1];
                let offsets = (first.base_offset, last.last_offset());
                writer.push_again(chunk.partition, offsets, (range.run, range.skipped));
            }
        }
    }
    for shared in &sharing.runs {
        writer.end_run();
        let mut from = 0;
        for cut in shared.cuts.iter().copied().chain([shared.batches.len()]) {
            write(&mut writer, SHARED, &shared.batches[from..cut], |_| shared.place);
            from = cut;
        }
    }
    let (parts, index) = writer.finish();
    WorkDone::Segment { number: plan.number, parts, index }
}

/// Packs and writes consecutive batches. `place` returns the WAL location of a batch that stays in its slot.
fn write(
    writer: &mut SegmentWriter,
    partition: PartitionId,
    mut rest: &[PlannedBatch],
    place: impl Fn(&PlannedBatch) -> Option<BlockLocation>,
) {
    while !rest.is_empty() {
        let (neighbours, after) = rest.split_at(packing::neighbours(rest));
        rest = after;
        // A large batch is never packed.
        if let [batch] = neighbours
            && let Some(place) = place(batch)
        {
            let offsets = (batch.base_offset, batch.last_offset());
            let crc = model::batch::whole_crc(&batch.bytes);
            writer.push_lent(partition, &batch.bytes, (place, crc), offsets, batch.max_timestamp_ms);
            continue;
        }
        let packed = packing::packed(neighbours);
        for batch in packed.as_ref().map_or(neighbours, std::slice::from_ref) {
            writer.push(partition, &batch.own_bytes(), batch.base_offset, batch.last_offset(), batch.max_timestamp_ms);
        }
    }
}

fn merge_copy(copy: MergeCopy) -> MergeCopied {
    let MergeCopy { mut writer, shard, steps, chunks } = copy;
    let mut rotten = None;
    for step in &steps {
        if !step.joined {
            writer.end_run();
        }
        let (range, chunk) = match &step.from {
            MergeFrom::Chunk(range, chunk) => (range, chunk),
            MergeFrom::Shared(repeat) => {
                writer.push_again(repeat.partition, repeat.offsets, repeat.shared);
                continue;
            }
        };
        let name = range.file(shard);
        let from = (range.at() - chunks[*chunk].at) as usize;
        let bytes = chunks[*chunk].bytes.slice(from..from + range.bytes() as usize);
        if copy_blocks(&mut writer, name, range, &bytes).is_err() {
            rotten = Some(range.segment);
            break;
        }
    }
    MergeCopied { parts: writer.take_parts(), writer, rotten }
}

/// Copies only verified bytes, so that damage never gets a fresh checksum.
fn copy_blocks(writer: &mut SegmentWriter, name: BlobName, range: &BlockRange, bytes: &Bytes) -> Result<(), Corrupt> {
    for stored in whole_batches(name, range, bytes)? {
        push(writer, range.partition, &stored.bytes, &stored.header, stored.block_timestamp_ms);
    }
    Ok(())
}

/// A batch without timestamps inherits its block's timestamp, which derives from the append time.
fn push(writer: &mut SegmentWriter, partition: PartitionId, batch: &Bytes, header: &Header, block_timestamp_ms: i64) {
    let stated = header.max_timestamp_ms;
    let max_timestamp_ms = if stated >= 0 { stated } else { block_timestamp_ms };
    let last_offset = Offset(header.next_offset().0 - 1);
    writer.push(partition, batch, header.base_offset, last_offset, max_timestamp_ms);
}

fn compact_index(stored: CompactIndex) -> CompactIndexed {
    let CompactIndex { mut keys, name, range, bytes, until } = stored;
    let outcome = keys.index_keys(name, &range, &bytes, until);
    CompactIndexed { keys, source: range.segment, outcome }
}

fn compact_copy(copy: CompactCopy) -> CompactCopied {
    let CompactCopy { mut writer, name, range, bytes, mut keys, rule } = copy;
    let thinned = keys.thin_blocks(&rule, name, &range, &bytes, |batch, header, block_timestamp_ms| {
        push(&mut writer, range.partition, batch, header, block_timestamp_ms);
    });
    let rotten = thinned.is_err().then_some(range.segment);
    let copied = MergeCopied { parts: writer.take_parts(), writer, rotten };
    CompactCopied { copied, keys, tombstones_due_ms: thinned.unwrap_or_default() }
}

fn encode_checkpoint(mut plan: CheckpointPlan) -> WorkDone {
    let name = BlobName { shard: plan.shard, kind: BlobKind::Checkpoint, number: plan.number };
    plan.segments.sort_unstable();
    let state = CheckpointState {
        name,
        epoch: plan.epoch,
        is_base: plan.is_base,
        base_number: plan.base_number,
        previous: plan.previous,
        lsn: plan.lsn,
        segments: plan.segments,
    };
    WorkDone::Checkpoint { number: plan.number, parts: plan.objects.encode(&state) }
}

#[cfg(test)]
mod tests;
