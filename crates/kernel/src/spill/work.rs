// SPDX-License-Identifier: Apache-2.0
//! What spills, merges and compactions compute off the shard: laying out a segment, copying into one, noting keys, encoding a checkpoint.
//! Pure: plan in, bytes out.
//!
//! Owns: the plans, their outcome, the order of bytes. Must not know: when a spill is due, or whether it went well.

use crate::format::v1::checkpoint::{self, CheckpointState, ObjectKey};
use crate::format::v1::segment::{Place, SHARED, SegmentIndex, SegmentWriter};
use crate::log::read::BlockRange;
use crate::log::scan::{Scan, Scanned};
use crate::spill::packing;
use crate::spill::plan::{PlannedBatch, SegmentPlan};
use crate::spill::sharing::Sharing;
use crate::spill::thinning::whole_batches;
use crate::spill::thinning::{Keys, Rule};
use bytes::Bytes;
use model::batch::Header;
use model::media::{BlobKind, BlobName};
use model::{Corrupt, Lsn, Offset, PartitionId, ShardEpoch, ShardId};

/// Pure computation to be run off the shard.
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
    CompactNote(CompactNote),
    CompactCopy(CompactCopy),
    /// Nothing of a spill's: somebody waits for it, so it does not belong behind these.
    Scan(Scan),
}

/// Its result.
#[derive(Debug)]
pub enum WorkDone {
    /// `parts` one after another are the file; `index` is what loading it would give.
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
    CompactNoted(CompactNoted),
    CompactCopied(CompactCopied),
    Scanned(Scanned),
}

/// Blocks whose keys are to be noted.
#[derive(Debug)]
pub struct CompactNote {
    pub keys: Box<Keys>,
    /// Where they were read from.
    pub name: BlobName,
    pub range: BlockRange,
    pub bytes: Bytes,
    /// Only what begins before.
    pub until: Offset,
}

/// What became of it.
#[derive(Debug)]
pub struct CompactNoted {
    pub keys: Box<Keys>,
    pub source: u64,
    /// Damage: this partition is not to be compacted.
    pub outcome: Result<(), Corrupt>,
}

/// Blocks to be copied without what is superseded.
#[derive(Debug)]
pub struct CompactCopy {
    pub writer: Box<SegmentWriter>,
    /// Where they were read from.
    pub name: BlobName,
    pub range: BlockRange,
    pub bytes: Bytes,
    pub keys: Box<Keys>,
    pub rule: Rule,
}

/// What became of it.
#[derive(Debug)]
pub struct CompactCopied {
    pub copied: MergeCopied,
    pub keys: Box<Keys>,
    /// When the first of the tombstones among them may go.
    pub tombstones_due_ms: Option<u64>,
}

/// Blocks of segments to be copied into another one.
#[derive(Debug)]
pub struct MergeCopy {
    pub writer: Box<SegmentWriter>,
    /// Whose segments they are.
    pub shard: ShardId,
    /// By partition and offset.
    pub steps: Vec<MergeStep>,
    pub pieces: Vec<MergePiece>,
}

/// The next records of a partition.
#[derive(Debug)]
pub struct MergeStep {
    /// They go on with the run of those before.
    pub joined: bool,
    pub from: MergeFrom,
}

/// Where they are.
#[derive(Debug)]
pub enum MergeFrom {
    /// In these blocks of one run, and those in the piece of that number.
    Piece(BlockRange, usize),
    /// In a shared run.
    Shared(Repeat),
}

/// Records of a partition that stand in a shared run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repeat {
    pub partition: PartitionId,
    /// Of its first record and of its last.
    pub offsets: (Offset, Offset),
    /// The shared run's number among those of the new segment, and how many of its records come before.
    pub shared: (u32, u64),
}

/// What was read of a segment in one go, from one file.
#[derive(Debug)]
pub struct MergePiece {
    pub segment: u64,
    /// Its own file, or a slot of the log.
    pub file: BlobName,
    pub at: u64,
    pub end: u64,
    pub bytes: Bytes,
}

/// What became of it.
#[derive(Debug)]
pub struct MergeCopied {
    pub writer: Box<SegmentWriter>,
    /// To be put next; often none.
    pub parts: Vec<Bytes>,
    /// In this source damage was found: nothing of this may be used.
    pub rotten: Option<u64>,
}

/// The end of a merged segment.
#[derive(Debug)]
pub struct MergeFinished {
    pub parts: Vec<Bytes>,
    pub index: SegmentIndex,
}

/// What shall stand in a checkpoint.
#[derive(Clone, Debug)]
pub struct CheckpointPlan {
    pub shard: ShardId,
    pub number: u64,
    /// All objects, or only what changed since `previous`.
    pub is_base: bool,
    /// The base it belongs to; its own number when it is one.
    pub base_number: u64,
    /// The checkpoint it builds on; `None` for a base.
    pub previous: Option<u64>,
    pub epoch: ShardEpoch,
    /// State as of the end of this frame.
    pub lsn: Lsn,
    /// All segments that are live at `lsn`.
    pub segments: Vec<u64>,
    /// In any order, an object at most once. `None`: it is gone.
    pub objects: Vec<(ObjectKey, Option<Vec<u8>>)>,
}

impl Work {
    /// Does it. Takes milliseconds to tens of milliseconds of CPU.
    ///
    /// # Panics
    /// When a plan breaks its own rules (order, overlap): better no file than one that lies.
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
            Work::CompactNote(note) => WorkDone::CompactNoted(compact_note(note)),
            Work::CompactCopy(copy) => WorkDone::CompactCopied(compact_copy(copy)),
            Work::Scan(look) => WorkDone::Scanned(look.run()),
        }
    }
}

fn build_segment(mut plan: SegmentPlan) -> WorkDone {
    let name = BlobName { shard: plan.shard, kind: BlobKind::Segment, number: plan.number };
    plan.pieces.sort_unstable_by_key(|piece| (piece.partition, piece.batches.first().map(|batch| batch.base_offset)));
    let sharing = Sharing::of(&plan);
    let mut stretches = sharing.stretches.into_iter().peekable();
    let mut writer = SegmentWriter::new(name, plan.epoch);
    for (number, piece) in plan.pieces.iter().enumerate() {
        writer.end_run();
        let mut at = 0;
        while at < piece.batches.len() {
            let own_end = stretches
                .peek()
                .filter(|next| next.piece == number)
                .map_or(piece.batches.len(), |next| next.batches.start);
            write(&mut writer, piece.partition, &piece.batches[at..own_end], |batch| {
                plan.lent.get(&(piece.partition, batch.base_offset)).copied()
            });
            at = own_end;
            if let Some(stretch) = stretches.next_if(|next| next.piece == number) {
                at = stretch.batches.end;
                let (first, last) = (&piece.batches[stretch.batches.start], &piece.batches[at - 1]);
                let offsets = (first.base_offset, last.last_offset());
                writer.push_again(piece.partition, offsets, (stretch.run, stretch.skipped));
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

/// Writes batches that follow one another, neighbours as one. `place`: where one stands that has no neighbour, if not here.
fn write(
    writer: &mut SegmentWriter,
    partition: PartitionId,
    mut rest: &[PlannedBatch],
    place: impl Fn(&PlannedBatch) -> Option<Place>,
) {
    while !rest.is_empty() {
        let (neighbours, after) = rest.split_at(packing::neighbours(rest));
        rest = after;
        // A large batch has no neighbour that it is packed with.
        if let [batch] = neighbours
            && let Some(place) = place(batch)
        {
            let offsets = (batch.base_offset, batch.last_offset());
            writer.push_lent(partition, &batch.bytes, place, offsets, batch.max_timestamp_ms);
            continue;
        }
        let packed = packing::packed(neighbours);
        for batch in packed.as_ref().map_or(neighbours, std::slice::from_ref) {
            writer.push(partition, &batch.own_bytes(), batch.base_offset, batch.last_offset(), batch.max_timestamp_ms);
        }
    }
}

fn merge_copy(copy: MergeCopy) -> MergeCopied {
    let MergeCopy { mut writer, shard, steps, pieces } = copy;
    let mut rotten = None;
    for step in &steps {
        if !step.joined {
            writer.end_run();
        }
        let (range, piece) = match &step.from {
            MergeFrom::Piece(range, piece) => (range, piece),
            MergeFrom::Shared(repeat) => {
                writer.push_again(repeat.partition, repeat.offsets, repeat.shared);
                continue;
            }
        };
        let name = range.file(shard);
        let from = (range.at() - pieces[*piece].at) as usize;
        let bytes = pieces[*piece].bytes.slice(from..from + range.bytes() as usize);
        if copy_blocks(&mut writer, name, range, &bytes).is_err() {
            rotten = Some(range.segment);
            break;
        }
    }
    MergeCopied { parts: writer.take_parts(), writer, rotten }
}

/// Only bytes that their checksum proves are copied: damage must not get a new checksum.
fn copy_blocks(writer: &mut SegmentWriter, name: BlobName, range: &BlockRange, bytes: &Bytes) -> Result<(), Corrupt> {
    for stored in whole_batches(name, range, bytes)? {
        push(writer, range.partition, &stored.bytes, &stored.header, stored.block_timestamp_ms);
    }
    Ok(())
}

/// A batch without times has that of its block, which counts from when it was appended.
fn push(writer: &mut SegmentWriter, partition: PartitionId, batch: &Bytes, header: &Header, block_timestamp_ms: i64) {
    let stated = header.max_timestamp_ms;
    let max_timestamp_ms = if stated >= 0 { stated } else { block_timestamp_ms };
    let last_offset = Offset(header.next_offset().0 - 1);
    writer.push(partition, batch, header.base_offset, last_offset, max_timestamp_ms);
}

fn compact_note(note: CompactNote) -> CompactNoted {
    let CompactNote { mut keys, name, range, bytes, until } = note;
    let outcome = keys.note(name, &range, &bytes, until);
    CompactNoted { keys, source: range.segment, outcome }
}

fn compact_copy(copy: CompactCopy) -> CompactCopied {
    let CompactCopy { mut writer, name, range, bytes, keys, rule } = copy;
    let thinned = keys.thin_blocks(&rule, name, &range, &bytes, |batch, header, block_timestamp_ms| {
        push(&mut writer, range.partition, batch, header, block_timestamp_ms);
    });
    let rotten = thinned.is_err().then_some(range.segment);
    let copied = MergeCopied { parts: writer.take_parts(), writer, rotten };
    CompactCopied { copied, keys, tombstones_due_ms: thinned.unwrap_or_default() }
}

fn encode_checkpoint(mut plan: CheckpointPlan) -> WorkDone {
    let name = BlobName { shard: plan.shard, kind: BlobKind::Checkpoint, number: plan.number };
    plan.objects.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    plan.segments.sort_unstable();
    if plan.is_base {
        // Nothing lies below a base that would have to be hidden.
        plan.objects.retain(|(_, value)| value.is_some());
    }
    let state = CheckpointState {
        name,
        epoch: plan.epoch,
        is_base: plan.is_base,
        base_number: plan.base_number,
        previous: plan.previous,
        lsn: plan.lsn,
        segments: plan.segments,
    };
    let parts = checkpoint::encode(&state, plan.objects.iter().map(|(key, value)| (key, value.as_deref())));
    WorkDone::Checkpoint { number: plan.number, parts }
}

#[cfg(test)]
mod tests;
