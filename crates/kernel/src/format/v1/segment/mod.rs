// SPDX-License-Identifier: Apache-2.0
//! The segment file: sorted record batches of many partitions, with an index and per-block checksums in the footer.
//!
//! Owns: the layout of the file around the batches.
//! Must not know: the contents of a batch, or who reads it.
//!
//! Invariants:
//!   1. Batches are whole, contiguous and sorted by (partition, offset). Offsets may have gaps but never overlap.
//!   2. Blocks and term tables cover the data area without holes, so block positions need not be stored.
//!   3. Exactly one checksum covers each byte of the file: header, blocks, term pages, sections, table, trailer.
//!
//! A block may instead live in a WAL slot that was lent to the segment (`docs/internals/wal.md`). Such a block is one
//! large batch that is already on disk and need not be rewritten. Section 3 locates these blocks; all other blocks form
//! the data area. Blocks in a slot never overlap, but two may be identical when queues hold a batch at the same offset.
//! The bytes between those blocks do not belong to the segment, and its checksums do not cover them.
//!
//! Queues that share messages hold the same records at different offsets. These records are stored in shared runs,
//! which belong to no partition and come last. A partition's run may *repeat* whole batches of a shared run, and then
//! has no bytes of its own.
//!
//! Layout (little-endian):
//! ```text
//! header 64 B (head.rs)
//! data: [run: [block: contiguous batches]...]...
//!       a block is whole batches of one run, about 64 KiB; a larger batch is a block by itself
//! sections, contiguous, in table order
//! table, per section: { tag u32 | flags u32 (1 = must be understood) | at u64 | bytes u64 | crc32c u32 | zero u32 }
//! trailer 64 B: 0 magic 8 B | 8 version u16 | 10 sections u16 | 12 shard u32 | 16 incompatible u32 | 20 compatible u32
//!              24 number u64 | 32 sections at u64 | 40 table at u64 | 48 runs u32 | 52 blocks u32
//!              56 crc of table u32 | 60 crc32c u32 of bytes 0..60
//!
//! section 1, per run:    partition delta varint
//!                        | first offset varint; within a partition, the gap after the previous run's last offset
//!                        | last - first offset varint | blocks varint
//!                        | if blocks is 0 (incompatible feature 2): shared run number varint | records skipped varint
//!                        Shared runs use the largest partition id and always store an absolute first offset.
//! section 2, per block:  first offset delta varint (omitted for a run's first block) | bytes varint
//!                        | max timestamp delta, zigzag varint | crc32c u32
//! section 3, per block (only with incompatible feature 1): 0, or 1 + slot varint and the position in the slot varint
//! section 4 (only with indexed topics): the term tables between the blocks (segment/terms.rs)
//! ```

use super::partition_move::IndexBlock;
use crate::format::FormatError;
use crate::format::v1::head::{self, FileHead, HEAD_BYTES, SEGMENT_MAGIC};
use bytes::Bytes;
use model::batch::Header;
use model::limits::BLOCK_BYTES;
use model::planted::{Bug, planted};
use model::storage::{BlobKind, BlobName};
use model::{Corrupt, Offset, PartitionId, ShardEpoch, ShardId, crc, varint};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::OnceLock;
use terms::{TermTable, TermWriter};

/// Where the data area starts.
pub const DATA_START: u64 = HEAD_BYTES as u64;
/// Small batches are buffered into parts of this size, so that writing them takes few system calls.
pub const PART_BYTES: usize = 1024 * 1024;
/// A batch of at least this size gets its own block and is not copied.
pub const ALONE_BYTES: usize = BLOCK_BYTES / 2;

/// The first reader of a packed index decodes all blocks while holding the shard. This many blocks index 512 MiB.
const PACKED_BLOCKS_MAX: usize = 8_192;
/// The smallest rows of sections 1 and 2.
const RUN_ROW_BYTES_MIN: usize = 4;
const BLOCK_ROW_BYTES_MIN: usize = 6;
const TABLE_ENTRY_BYTES: usize = 32;
const SECTION_RUNS: u32 = 1;
const SECTION_BLOCKS: u32 = 2;
const SECTION_PLACES: u32 = 3;
const SECTION_TERMS: u32 = 4;
const SECTION_MUST_BE_UNDERSTOOD: u32 = 1;
/// Incompatible trailer feature: some blocks live in WAL slots, as listed in section 3.
const FEATURE_SLOTS: u32 = 1;
/// Incompatible trailer feature: some runs repeat shared runs.
const FEATURE_REPEATS: u32 = 2;

/// Placeholder partition that owns shared runs.
pub const SHARED: PartitionId = PartitionId(u64::MAX);

/// The in-memory index of a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentIndex {
    pub number: u64,
    /// Bytes of the record batches in the data area.
    pub data_bytes: u64,
    /// Bytes of the whole file.
    pub file_bytes: u64,
    /// Sorted by partition, then by first offset.
    pub runs: Vec<Run>,
    /// All runs' blocks, in the order of the runs. Empty in a packed index, so a shard must use `blocks_of`.
    pub blocks: Vec<Block>,
    pub(crate) packed: Option<Box<Packed>>,
    /// The WAL slots that hold some of the blocks, in ascending order.
    pub slots: Vec<LentBytes>,
    /// The term tables, in file order.
    pub terms: Vec<TermTable>,
}

/// A footer that stands in for its blocks until a reader needs them. A stored block takes about 10 bytes instead of 32.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Packed {
    trailer: Trailer,
    footer: Box<[u8]>,
    blocks: OnceLock<Vec<Block>>,
}

/// A WAL slot that holds blocks of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LentBytes {
    pub slot: u32,
    /// The bytes of the slot that the segment pins: up to the end of its last block there.
    pub bytes: u64,
}

/// One partition's contiguous chunk of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub partition: PartitionId,
    pub first_offset: Offset,
    /// Inclusive.
    pub last_offset: Offset,
    /// The first record's offset in the stored bytes. Differs from `first_offset` only in a repeating run.
    pub stored_offset: Offset,
    /// Total size of the run's blocks.
    pub bytes: u64,
    pub max_timestamp_ms: i64,
    /// Index of the run's first block in [`SegmentIndex::blocks`].
    pub block_first: u32,
    pub block_count: u32,
    /// 1 + the index of the repeated shared run, or 0 if this run has its own bytes.
    repeated: u32,
}

impl Run {
    /// The index of the shared run that this run repeats.
    pub fn repeats(&self) -> Option<u32> {
        self.repeated.checked_sub(1)
    }

    /// The mapping from stored offsets to the partition's offsets. `None` if the run has its own bytes.
    pub fn shift(&self) -> Option<Shift> {
        self.repeats()?;
        let by = self.first_offset.0.wrapping_sub(self.stored_offset.0);
        let end = Offset(self.last_offset.0.wrapping_sub(by).saturating_add(1));
        Some(Shift { from: self.stored_offset, end, by })
    }
}

/// Translates the offsets of a shared run into one partition's offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shift {
    /// The partition's range in stored offsets. Batches outside the range belong to other partitions.
    from: Offset,
    end: Offset,
    /// The difference to add, with wrapping.
    by: u64,
}

impl Shift {
    /// Translates a batch's offset range (end exclusive). `None` if the batch does not belong to the partition.
    pub fn offsets(&self, base: Offset, end: Offset) -> Option<(Offset, Offset)> {
        let plus = |stored: Offset| Offset(stored.0.wrapping_add(self.by));
        (base >= self.from && end <= self.end).then(|| (plus(base), plus(end)))
    }

    /// Clamps a block's offset range to the partition's part and translates it.
    pub fn part(&self, first: Offset, end: Offset) -> (Offset, Offset) {
        (self.seen(first), Offset(end.min(self.end).0.wrapping_add(self.by)))
    }

    /// Translates a stored offset, clamped to the start of the range.
    fn seen(&self, stored: Offset) -> Offset {
        Offset(stored.max(self.from).0.wrapping_add(self.by))
    }

    /// Copies the partition's batches out of `batches` and rewrites their base offsets.
    pub fn apply(&self, batches: &Bytes) -> Bytes {
        let mut out = Vec::with_capacity(batches.len());
        let mut at = 0;
        while let Some(header) = Header::read(&batches[at..]).filter(|header| header.bytes <= batches.len() - at) {
            if let Some((seen, _)) = self.offsets(header.base_offset, header.next_offset()) {
                let base_offset = if planted(Bug::SharedUnshifted) { header.base_offset } else { seen };
                out.extend_from_slice(&base_offset.0.to_be_bytes());
                out.extend_from_slice(&batches[at + 8..at + header.bytes]);
            }
            at += header.bytes;
        }
        out.into()
    }
}

/// Whole batches that are read and checked together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    pub first_offset: Offset,
    pub place: BlockLocation,
    pub bytes: u32,
    pub crc: u32,
    pub max_timestamp_ms: i64,
}

/// A block's location: a byte position in the segment file or in a WAL slot. Packed into one word, because there may be
/// millions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockLocation(u64);

/// The low bits hold the position, enough for a 16 TiB file. The high bits hold 1 + the slot number.
const PLACE_POS_BITS: u32 = 44;
/// Slots are numbered below this.
const PLACE_SLOTS_MAX: u32 = (1 << (u64::BITS - PLACE_POS_BITS)) - 1;

impl BlockLocation {
    /// The location that sorts first.
    pub const LEAST: BlockLocation = BlockLocation(0);

    /// A position in the segment file. `None` if `pos` is too large.
    pub fn own(pos: u64) -> Option<BlockLocation> {
        (pos >> PLACE_POS_BITS == 0).then_some(BlockLocation(pos))
    }

    /// A position in a WAL slot. `None` if `slot` or `pos` is too large.
    pub fn in_slot(slot: u32, pos: u64) -> Option<BlockLocation> {
        let BlockLocation(pos) = BlockLocation::own(pos)?;
        (slot < PLACE_SLOTS_MAX).then_some(BlockLocation((u64::from(slot) + 1) << PLACE_POS_BITS | pos))
    }

    /// The byte position in the file.
    pub fn pos(self) -> u64 {
        self.0 & ((1 << PLACE_POS_BITS) - 1)
    }

    /// The WAL slot, or `None` for the segment file.
    pub fn slot(self) -> Option<u32> {
        ((self.0 >> PLACE_POS_BITS) as u32).checked_sub(1)
    }

    /// The location `bytes` further on in the same file.
    fn plus(self, bytes: u32) -> Option<BlockLocation> {
        let end = self.pos().checked_add(u64::from(bytes))?;
        BlockLocation::own(end).map(|BlockLocation(pos)| BlockLocation(self.0 - self.pos() + pos))
    }
}

impl SegmentIndex {
    /// Adds a run for the offsets `first..end` to an index that stands in for a lost index. Runs must come in order.
    pub(crate) fn push_unreadable(
        &mut self,
        partition: PartitionId,
        (first, end): (Offset, Offset),
        timestamp_ms: i64,
    ) {
        // Retention by size would remove a block without bytes at once.
        self.push_unstored(partition, [IndexBlock { first, bytes: 1, max_timestamp_ms: timestamp_ms }], end);
    }

    /// Adds a run to an index that has no file. All blocks get the same position, so no two of them form one chunk.
    pub(crate) fn push_unstored(
        &mut self,
        partition: PartitionId,
        blocks: impl IntoIterator<Item = IndexBlock>,
        end: Offset,
    ) {
        let block_first = self.blocks.len();
        self.blocks.extend(blocks.into_iter().map(|IndexBlock { first, bytes, max_timestamp_ms }| Block {
            first_offset: first,
            place: BlockLocation(DATA_START),
            bytes,
            crc: 0,
            max_timestamp_ms,
        }));
        let blocks = &self.blocks[block_first..];
        let Some(first) = blocks.first() else { return };
        self.runs.push(Run {
            partition,
            first_offset: first.first_offset,
            last_offset: Offset(end.0 - 1),
            stored_offset: first.first_offset,
            bytes: blocks.iter().map(|block| u64::from(block.bytes)).sum(),
            max_timestamp_ms: blocks.iter().map(|block| block.max_timestamp_ms).fold(i64::MIN, i64::max),
            block_first: block_first as u32,
            block_count: blocks.len() as u32,
            repeated: 0,
        });
    }

    /// Total WAL slot bytes that the segment pins.
    pub fn slot_bytes(&self) -> u64 {
        self.slots.iter().map(|lent| lent.bytes).sum()
    }

    /// The runs of a partition, sorted by offset.
    pub fn runs_of(&self, partition: PartitionId) -> &[Run] {
        let from = self.runs.partition_point(|run| run.partition < partition);
        let count = self.runs[from..].partition_point(|run| run.partition == partition);
        &self.runs[from..from + count]
    }

    fn stored_blocks(&self, run: &Run) -> &[Block] {
        let from = run.block_first as usize;
        let blocks = self.packed.as_ref().map_or(&self.blocks, |packed| packed.blocks(self.file_bytes));
        blocks.get(from..from.saturating_add(run.block_count as usize)).unwrap_or(&[])
    }

    /// Translates the blocks' offsets into those of the run's partition.
    fn seen_by<'a>(&self, run: &Run, blocks: &'a [Block]) -> Cow<'a, [Block]> {
        match run.shift() {
            None => Cow::Borrowed(blocks),
            Some(shift) => {
                let seen = |block: &Block| Block { first_offset: shift.seen(block.first_offset), ..*block };
                blocks.iter().map(seen).collect()
            }
        }
    }

    /// The blocks of a run, sorted by offset.
    pub fn blocks_of(&self, run: &Run) -> Cow<'_, [Block]> {
        self.seen_by(run, self.stored_blocks(run))
    }

    /// The run's blocks, starting with the block that may contain `offset`. After a gap, the record may be in the next
    /// block.
    pub fn blocks_from(&self, run: &Run, offset: Offset) -> Cow<'_, [Block]> {
        let blocks = self.stored_blocks(run);
        let seen = |block: &Block| run.shift().map_or(block.first_offset, |shift| shift.seen(block.first_offset));
        let from = blocks.partition_point(|block| seen(block) <= offset).saturating_sub(1);
        self.seen_by(run, &blocks[from..])
    }

    /// The run's blocks, starting with the first that holds a record at or after `timestamp_ms`.
    pub fn blocks_from_timestamp(&self, run: &Run, timestamp_ms: i64) -> Cow<'_, [Block]> {
        let blocks = self.stored_blocks(run);
        let from = blocks.iter().position(|block| block.max_timestamp_ms >= timestamp_ms).unwrap_or(blocks.len());
        self.seen_by(run, &blocks[from..])
    }

    /// Resolves repeating runs, which so far hold only a shared run's number and a count of skipped records. Returns
    /// false if a reference is invalid, and leaves that run without blocks.
    fn join(&mut self) -> bool {
        let shared_from = self.runs.partition_point(|run| run.partition < SHARED);
        let mut all = true;
        for number in 0..shared_from {
            let run = self.runs[number];
            if let Some(shared) = run.repeats() {
                let joined = self.joined(run, shared_from.saturating_add(shared as usize));
                all &= joined.is_some();
                self.runs[number] = joined.unwrap_or(Run { stored_offset: run.first_offset, repeated: 0, ..run });
            }
        }
        all
    }

    fn joined(&self, run: Run, shared: usize) -> Option<Run> {
        let of = self.runs.get(shared)?;
        let first = of.first_offset.0.checked_add(run.stored_offset.0)?;
        let last =
            first.checked_add(run.last_offset.0 - run.first_offset.0).filter(|last| *last <= of.last_offset.0)?;
        let blocks = self.stored_blocks(of);
        let from = blocks.partition_point(|block| block.first_offset.0 <= first).checked_sub(1)?;
        let to = blocks.partition_point(|block| block.first_offset.0 <= last);
        Some(Run {
            stored_offset: Offset(first),
            bytes: blocks[from..to].iter().map(|block| u64::from(block.bytes)).sum(),
            max_timestamp_ms: blocks[from..to].iter().map(|block| block.max_timestamp_ms).max()?,
            block_first: of.block_first + from as u32,
            block_count: (to - from) as u32,
            repeated: u32::try_from(shared).ok()?.checked_add(1)?,
            ..run
        })
    }
}

impl Packed {
    fn blocks(&self, file_bytes: u64) -> &Vec<Block> {
        let decode = || decode_footer(&self.trailer, &self.footer, file_bytes).expect("these bytes decoded before");
        self.blocks.get_or_init(|| decode().blocks)
    }
}

/// The slots that hold blocks, with the extent used. `None` if two different blocks overlap.
fn slots_of(blocks: &[Block]) -> Option<Vec<LentBytes>> {
    let lent = blocks.iter().filter(|block| block.place.slot().is_some());
    let mut places: Vec<(BlockLocation, u32)> = lent.map(|block| (block.place, block.bytes)).collect();
    places.sort_unstable();
    // Queues that hold a batch at the same offset share one copy.
    places.dedup();
    let mut slots: Vec<LentBytes> = Vec::new();
    for (place, bytes) in places {
        let slot = place.slot()?;
        let end = place.pos() + u64::from(bytes);
        match slots.last_mut().filter(|last| last.slot == slot) {
            Some(last) if last.bytes > place.pos() => return None,
            Some(last) => last.bytes = end,
            None => slots.push(LentBytes { slot, bytes: end }),
        }
    }
    Some(slots)
}

impl Block {
    /// The byte position in the block's file.
    pub fn pos(&self) -> u64 {
        self.place.pos()
    }

    /// The position after the block's last byte. Cannot overflow, because every block fits its file.
    pub fn end(&self) -> u64 {
        self.pos() + u64::from(self.bytes)
    }

    /// True if this block directly follows `before` in the same file.
    pub fn continues(&self, before: &Block) -> bool {
        before.place.plus(before.bytes) == Some(self.place)
    }

    /// The file that holds this block of the segment `name`.
    pub fn file(&self, name: BlobName) -> BlobName {
        match self.place.slot() {
            Some(slot) => BlobName { shard: name.shard, kind: BlobKind::Slot, number: u64::from(slot) },
            None => name,
        }
    }

    /// Checks the bytes read for this block of the segment `name`. Only bytes that pass are served.
    pub fn check(&self, name: BlobName, bytes: &[u8]) -> Result<(), Corrupt> {
        if planted(Bug::RottenBlockServed) {
            return Ok(());
        }
        let why = if bytes.len() != self.bytes as usize {
            format!("expected a block of {} bytes, read {}", self.bytes, bytes.len())
        } else {
            let found = crc::crc32c(bytes);
            if found == self.crc {
                return Ok(());
            }
            format!("checksum of the block's {} bytes is {found:#010x}, expected {:#010x}", self.bytes, self.crc)
        };
        Err(Corrupt { name: self.file(name).to_string(), at: self.pos(), why })
    }
}

/// Builds a segment batch by batch.
#[derive(Debug)]
pub struct SegmentWriter {
    head: FileHead,
    parts: Vec<Bytes>,
    /// Small batches buffered for the next part. A block never spans two parts.
    staged: Vec<u8>,
    /// Start of the open block in `staged`. The open block is the last of `index.blocks`.
    block_from: Option<usize>,
    run_ended: bool,
    /// The next byte's position in the file.
    pos: u64,
    index: SegmentIndex,
    terms: TermWriter,
}

impl SegmentWriter {
    pub fn new(name: BlobName, epoch: ShardEpoch) -> SegmentWriter {
        assert!(name.kind == BlobKind::Segment, "{name} is not a segment");
        let head = FileHead::new(name, epoch);
        let mut staged = Vec::with_capacity(PART_BYTES + BLOCK_BYTES);
        staged.extend_from_slice(&head.encode());
        let index = SegmentIndex { number: name.number, ..SegmentIndex::default() };
        SegmentWriter {
            head,
            parts: Vec::new(),
            staged,
            block_from: None,
            run_ended: false,
            pos: DATA_START,
            index,
            terms: TermWriter::default(),
        }
    }

    /// Indexes the keys and message ids of these partitions, and of no other partition, from the next block on.
    pub fn index_terms_of(&mut self, partitions: BTreeSet<PartitionId>) {
        self.terms.partitions = partitions;
    }

    /// Adds one whole batch. Batches must arrive sorted by partition and offset.
    ///
    /// # Panics
    /// If a batch is empty or out of order, because the segment would serve wrong data forever.
    pub fn push(
        &mut self,
        partition: PartitionId,
        batch: &Bytes,
        base_offset: Offset,
        last_offset: Offset,
        timestamp_ms: i64,
    ) {
        self.add(partition, batch, (base_offset, last_offset), timestamp_ms, None);
    }

    /// Like `push`, for a batch that stays in its WAL slot. `crc` is the CRC-32C of all its bytes. The caller derives
    /// that checksum, so a spill need not read a batch that has long left the processor's cache.
    ///
    /// # Panics
    /// Like `push`, and if `place` is not in a slot.
    pub fn push_lent(
        &mut self,
        partition: PartitionId,
        batch: &Bytes,
        (place, crc): (BlockLocation, u32),
        offsets: (Offset, Offset),
        timestamp_ms: i64,
    ) {
        assert!(place.slot().is_some(), "a lent batch must be in a slot");
        self.add(partition, batch, offsets, timestamp_ms, Some((place, crc)));
    }

    fn add(
        &mut self,
        partition: PartitionId,
        batch: &Bytes,
        (base_offset, last_offset): (Offset, Offset),
        timestamp_ms: i64,
        lent: Option<(BlockLocation, u32)>,
    ) {
        assert!(!batch.is_empty() && last_offset >= base_offset, "a batch must not be empty");
        if self.terms.is_full() {
            self.write_terms();
        }
        let new_run = match self.index.runs.last() {
            Some(run) if run.partition == partition => {
                let is_new = self.run_ended || run.repeats().is_some();
                // Each shared run has its own offset space.
                let is_next = base_offset > run.last_offset || (is_new && partition == SHARED);
                assert!(is_next, "batches must be sorted by offset");
                is_new
            }
            Some(run) => {
                assert!(partition > run.partition, "partitions must be sorted by id");
                true
            }
            None => true,
        };
        self.run_ended = false;
        let alone = batch.len() >= ALONE_BYTES || lent.is_some();
        let place = lent.map(|(place, _)| place).or(BlockLocation::own(self.pos)).expect("no segment is that large");
        let fits = self.block_from.is_some_and(|from| self.staged.len() - from + batch.len() <= BLOCK_BYTES);
        if new_run || alone || !fits {
            self.close_block();
        }
        if new_run {
            self.index.runs.push(Run {
                partition,
                first_offset: base_offset,
                last_offset,
                stored_offset: base_offset,
                bytes: 0,
                max_timestamp_ms: timestamp_ms,
                block_first: self.index.blocks.len() as u32,
                block_count: 0,
                repeated: 0,
            });
        }
        let opens_block = alone || self.block_from.is_none();
        let run = self.index.runs.last_mut().expect("a run is open");
        run.last_offset = last_offset;
        run.bytes += batch.len() as u64;
        run.max_timestamp_ms = run.max_timestamp_ms.max(timestamp_ms);
        run.block_count += u32::from(opens_block);
        if opens_block {
            self.index.blocks.push(Block {
                first_offset: base_offset,
                place,
                bytes: batch.len() as u32,
                crc: 0,
                max_timestamp_ms: timestamp_ms,
            });
        } else if let Some(open) = self.index.blocks.last_mut() {
            open.bytes += batch.len() as u32;
            open.max_timestamp_ms = open.max_timestamp_ms.max(timestamp_ms);
        }
        if alone && let Some(block) = self.index.blocks.last_mut() {
            block.crc = lent.map_or_else(|| crc::crc32c(batch), |(_, crc)| crc);
        }
        self.terms.add(partition, self.index.blocks.len() as u32 - 1, batch);
        if lent.is_some() {
            return;
        }
        self.pos += batch.len() as u64;
        if alone {
            self.flush();
            self.parts.push(batch.clone());
            return;
        }
        if opens_block {
            if self.staged.len() >= PART_BYTES {
                self.flush();
            }
            self.block_from = Some(self.staged.len());
        }
        self.staged.extend_from_slice(batch);
    }

    /// Adds a run that repeats shared run number `shared`, after skipping `skipped` records. The caller pushes the
    /// shared runs later, under [`SHARED`].
    ///
    /// # Panics
    /// Like `push`. `finish` panics if the shared records are missing.
    pub fn push_again(
        &mut self,
        partition: PartitionId,
        (first_offset, last_offset): (Offset, Offset),
        (shared, skipped): (u32, u64),
    ) {
        self.close_block();
        let before = self.index.runs.last().map(|run| (run.partition, run.last_offset));
        assert!(last_offset >= first_offset && before < Some((partition, first_offset)), "batches must be sorted");
        self.index.runs.push(Run {
            partition,
            first_offset,
            last_offset,
            stored_offset: Offset(skipped),
            bytes: 0,
            max_timestamp_ms: 0,
            block_first: 0,
            block_count: 0,
            repeated: shared + 1,
        });
        self.run_ended = false;
    }

    /// Takes the finished parts.
    pub fn take_parts(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.parts)
    }

    /// No batch was added.
    pub fn is_empty(&self) -> bool {
        self.index.runs.is_empty()
    }

    /// Starts a new run with the next batch, even within a partition. The offsets in between are in another segment or
    /// lost.
    pub fn end_run(&mut self) {
        self.close_block();
        self.run_ended = true;
    }

    /// Writes the footer. The returned parts, concatenated, form the file.
    ///
    /// # Panics
    /// If batches in a slot overlap, or a shared run is missing.
    pub fn finish(mut self) -> (Vec<Bytes>, SegmentIndex) {
        self.write_terms();
        assert!(self.index.join(), "a repeated run must exist");
        self.index.data_bytes = self.pos - DATA_START - terms::table_bytes(&self.index.terms);
        self.index.slots = slots_of(&self.index.blocks).expect("batches do not overlap");
        let footer = encode_footer(&self.head, &self.index);
        self.index.file_bytes = self.pos + footer.len() as u64;
        self.staged.extend_from_slice(&footer);
        self.flush();
        // The index stays in memory for as long as the segment lives.
        self.index.runs.shrink_to_fit();
        self.index.blocks.shrink_to_fit();
        (self.parts, self.index)
    }

    /// Closes the open block and writes the collected terms behind that block.
    fn write_terms(&mut self) {
        self.close_block();
        if let Some((table, bytes)) = self.terms.finish(self.pos) {
            self.pos += bytes.len() as u64;
            self.staged.extend_from_slice(&bytes);
            self.index.terms.push(table);
        }
    }

    fn close_block(&mut self) {
        if let (Some(from), Some(block)) = (self.block_from.take(), self.index.blocks.last_mut()) {
            block.crc = crc::crc32c(&self.staged[from..]);
        }
    }

    fn flush(&mut self) {
        if !self.staged.is_empty() {
            let capacity = Vec::with_capacity(PART_BYTES + BLOCK_BYTES);
            self.parts.push(std::mem::replace(&mut self.staged, capacity).into());
        }
    }
}

/// Gives a finished segment another number. Only the head and the trailer change, so no record is copied.
///
/// # Panics
/// If `parts` did not come from [`SegmentWriter::finish`] or from this function.
pub fn renumber(parts: &mut Vec<Bytes>, number: u64) {
    let with_number = |old: Bytes, at: usize| {
        let mut bytes = [0; HEAD_BYTES];
        bytes.copy_from_slice(&old);
        bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
        head::seal(&mut bytes);
        Bytes::copy_from_slice(&bytes)
    };
    let head = with_number(parts[0].split_to(HEAD_BYTES), 32);
    let last = parts.last_mut().expect("a segment has a trailer");
    let trailer = with_number(last.split_off(last.len() - HEAD_BYTES), 24);
    parts.retain(|part| !part.is_empty());
    parts.insert(0, head);
    parts.push(trailer);
}

/// Plans a copy of a segment that needs no WAL slot. The copy consists of the same head, the bytes of the returned
/// blocks in their order, and the returned footer. `None` if the copy would be too large.
pub fn without_slots(head: &FileHead, mut index: SegmentIndex) -> Option<(Vec<Block>, Vec<u8>)> {
    let blocks = index.blocks.iter().chain(index.terms.iter().flat_map(TermTable::pages)).copied().collect();
    index.slots.clear();
    index.data_bytes = index.blocks.iter().map(|block| u64::from(block.bytes)).sum();
    index.terms.iter_mut().try_fold(DATA_START + index.data_bytes, |pos, table| table.move_to(pos))?;
    Some((blocks, encode_footer(head, &index)))
}

fn encode_footer(head: &FileHead, index: &SegmentIndex) -> Vec<u8> {
    let mut runs = Vec::with_capacity(index.runs.len() * 8);
    let mut before: Option<&Run> = None;
    let shared_from = index.runs.partition_point(|run| run.partition < SHARED);
    for run in &index.runs {
        varint::write_u64(&mut runs, run.partition.0 - before.map_or(0, |before| before.partition.0));
        let distance = match before {
            Some(before) if before.partition == run.partition && run.partition != SHARED => {
                run.first_offset.0 - before.last_offset.0 - 1
            }
            _ => run.first_offset.0,
        };
        varint::write_u64(&mut runs, distance);
        varint::write_u64(&mut runs, run.last_offset.0 - run.first_offset.0);
        match run.repeats() {
            None => varint::write_u64(&mut runs, u64::from(run.block_count)),
            Some(shared) => {
                let shared = shared as usize;
                varint::write_u64(&mut runs, 0);
                varint::write_u64(&mut runs, (shared - shared_from) as u64);
                varint::write_u64(&mut runs, run.stored_offset.0 - index.runs[shared].first_offset.0);
            }
        }
        before = Some(run);
    }
    let mut blocks = Vec::with_capacity(index.blocks.len() * 16);
    let mut timestamp_before = 0;
    for run in index.runs.iter().filter(|run| run.repeats().is_none()) {
        let mut before = run.first_offset;
        for (at, block) in index.stored_blocks(run).iter().enumerate() {
            if at > 0 {
                varint::write_u64(&mut blocks, block.first_offset.0 - before.0);
            }
            varint::write_u64(&mut blocks, u64::from(block.bytes));
            varint::write_i64(&mut blocks, block.max_timestamp_ms.wrapping_sub(timestamp_before));
            blocks.extend_from_slice(&block.crc.to_le_bytes());
            before = block.first_offset;
            timestamp_before = block.max_timestamp_ms;
        }
    }

    let sections_at = DATA_START + index.data_bytes + terms::table_bytes(&index.terms);
    let mut places = Vec::new();
    let has_slots = !index.slots.is_empty();
    for block in index.blocks.iter().filter(|_| has_slots) {
        match block.place.slot() {
            None => varint::write_u64(&mut places, 0),
            Some(slot) => {
                varint::write_u64(&mut places, u64::from(slot) + 1);
                varint::write_u64(&mut places, block.pos());
            }
        }
    }
    let mut table = Vec::new();
    let mut out = Vec::with_capacity(runs.len() + blocks.len() + places.len() + 3 * TABLE_ENTRY_BYTES + HEAD_BYTES);
    let mut sections = vec![(SECTION_RUNS, runs), (SECTION_BLOCKS, blocks)];
    sections.extend(has_slots.then_some((SECTION_PLACES, places)));
    sections.extend((!index.terms.is_empty()).then(|| (SECTION_TERMS, terms::encode_section(&index.terms))));
    for (tag, section) in &sections {
        table.extend_from_slice(&tag.to_le_bytes());
        table.extend_from_slice(&SECTION_MUST_BE_UNDERSTOOD.to_le_bytes());
        table.extend_from_slice(&(sections_at + out.len() as u64).to_le_bytes());
        table.extend_from_slice(&(section.len() as u64).to_le_bytes());
        table.extend_from_slice(&crc::crc32c(section).to_le_bytes());
        table.extend_from_slice(&[0; 4]);
        out.extend_from_slice(section);
    }
    let trailer = Trailer {
        name: head.name,
        has_slots,
        has_repeats: index.runs.iter().any(|run| run.repeats().is_some()),
        sections: sections.len() as u16,
        sections_at,
        table_at: sections_at + out.len() as u64,
        runs: index.runs.len() as u32,
        blocks: index.blocks.len() as u32,
        table_crc: crc::crc32c(&table),
    };
    out.extend_from_slice(&table);
    out.extend_from_slice(&trailer.encode(head));
    out
}

/// The last 64 bytes of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trailer {
    pub name: BlobName,
    /// Some blocks live in WAL slots.
    pub has_slots: bool,
    /// Some runs repeat shared ones.
    pub has_repeats: bool,
    pub sections: u16,
    /// Where the data area ends and the footer begins.
    pub sections_at: u64,
    pub table_at: u64,
    pub runs: u32,
    pub blocks: u32,
    pub table_crc: u32,
}

impl Trailer {
    fn encode(&self, head: &FileHead) -> [u8; HEAD_BYTES] {
        let mut out = [0; HEAD_BYTES];
        out[0..8].copy_from_slice(&SEGMENT_MAGIC);
        out[8..10].copy_from_slice(&head.version.to_le_bytes());
        out[10..12].copy_from_slice(&self.sections.to_le_bytes());
        out[12..16].copy_from_slice(&self.name.shard.0.to_le_bytes());
        let slots = if self.has_slots { FEATURE_SLOTS } else { 0 };
        let repeats = if self.has_repeats { FEATURE_REPEATS } else { 0 };
        out[16..20].copy_from_slice(&(head.incompatible | slots | repeats).to_le_bytes());
        out[20..24].copy_from_slice(&head.compatible.to_le_bytes());
        out[24..32].copy_from_slice(&self.name.number.to_le_bytes());
        out[32..40].copy_from_slice(&self.sections_at.to_le_bytes());
        out[40..48].copy_from_slice(&self.table_at.to_le_bytes());
        out[48..52].copy_from_slice(&self.runs.to_le_bytes());
        out[52..56].copy_from_slice(&self.blocks.to_le_bytes());
        out[56..60].copy_from_slice(&self.table_crc.to_le_bytes());
        head::seal(&mut out);
        out
    }

    /// Reads the last 64 bytes of a segment of `file_bytes`.
    pub fn decode(bytes: &[u8], name: BlobName, file_bytes: u64) -> Result<Trailer, FormatError> {
        let at = file_bytes.saturating_sub(HEAD_BYTES as u64);
        if file_bytes < DATA_START + HEAD_BYTES as u64 {
            return Err(FormatError::damaged(file_bytes, "the file is too short for a segment"));
        }
        let bytes: &[u8; HEAD_BYTES] =
            bytes.first_chunk().ok_or_else(|| FormatError::damaged(at, "the trailer is truncated"))?;
        if !bytes.starts_with(&SEGMENT_MAGIC) {
            return Err(FormatError::damaged(at, "no trailer: the file is truncated or overwritten"));
        }
        head::check_seal(bytes, at)?;
        let incompatible = head::u32_at(bytes, 16);
        head::check_version(head::u16_at(bytes, 8), incompatible, FEATURE_SLOTS | FEATURE_REPEATS)?;
        let trailer = Trailer {
            has_slots: incompatible & FEATURE_SLOTS != 0,
            has_repeats: incompatible & FEATURE_REPEATS != 0,
            name: BlobName {
                shard: ShardId(head::u32_at(bytes, 12)),
                kind: BlobKind::Segment,
                number: head::u64_at(bytes, 24),
            },
            sections: head::u16_at(bytes, 10),
            sections_at: head::u64_at(bytes, 32),
            table_at: head::u64_at(bytes, 40),
            runs: head::u32_at(bytes, 48),
            blocks: head::u32_at(bytes, 52),
            table_crc: head::u32_at(bytes, 56),
        };
        if trailer.name != name {
            return Err(FormatError::damaged(at, format!("the trailer belongs to {}", trailer.name)));
        }
        let table_bytes = u64::from(trailer.sections) * TABLE_ENTRY_BYTES as u64;
        if trailer.sections_at < DATA_START
            || trailer.table_at < trailer.sections_at
            || trailer.table_at.checked_add(table_bytes) != Some(at)
        {
            return Err(FormatError::damaged(at, "the trailer's positions do not fit the file"));
        }
        Ok(trailer)
    }

    /// Position and length of the input for [`decode_footer`].
    pub fn footer(&self) -> (u64, u64) {
        (self.sections_at, self.table_at - self.sections_at + u64::from(self.sections) * TABLE_ENTRY_BYTES as u64)
    }
}

/// One row of the section table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Section {
    pub tag: u32,
    pub must_be_understood: bool,
    pub at: u64,
    pub bytes: u64,
}

/// Reads the section table and checks every section, known or not. `footer` are the bytes at [`Trailer::footer`].
pub fn decode_sections<'a>(trailer: &Trailer, footer: &'a [u8]) -> Result<Vec<(Section, &'a [u8])>, FormatError> {
    let sections_bytes = (trailer.table_at - trailer.sections_at) as usize;
    let at = trailer.table_at;
    let (mut rest, table) = footer
        .split_at_checked(sections_bytes)
        .filter(|(_, table)| table.len() == usize::from(trailer.sections) * TABLE_ENTRY_BYTES)
        .ok_or_else(|| FormatError::damaged(at, "the footer is truncated"))?;
    if crc::crc32c(table) != trailer.table_crc {
        return Err(FormatError::damaged(at, "section table checksum mismatch"));
    }
    let mut sections = Vec::new();
    let mut section_at = trailer.sections_at;
    for (row, entry) in table.as_chunks::<TABLE_ENTRY_BYTES>().0.iter().enumerate() {
        let row_at = at + (row * TABLE_ENTRY_BYTES) as u64;
        let field = |from: usize| {
            entry
                .get(from..from + 4)
                .map_or(0, |four| four.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte)))
        };
        let wide = |from: usize| u64::from(field(from)) | u64::from(field(from + 4)) << 32;
        let section = Section {
            tag: field(0),
            must_be_understood: field(4) & SECTION_MUST_BE_UNDERSTOOD != 0,
            at: wide(8),
            bytes: wide(16),
        };
        let bytes =
            usize::try_from(section.bytes).ok().filter(|bytes| section.at == section_at && *bytes <= rest.len());
        let Some(bytes) = bytes else {
            return Err(FormatError::damaged(row_at, "a section has an invalid position or length"));
        };
        let (body, after) = rest.split_at(bytes);
        if crc::crc32c(body) != field(24) {
            return Err(FormatError::damaged(section.at, format!("checksum mismatch in section {}", section.tag)));
        }
        sections.push((section, body));
        (rest, section_at) = (after, section_at + section.bytes);
    }
    if !rest.is_empty() {
        return Err(FormatError::damaged(section_at, "unexpected bytes before the section table"));
    }
    Ok(sections)
}

/// Reads the index out of the footer: the bytes at [`Trailer::footer`].
pub fn decode_footer(trailer: &Trailer, footer: &[u8], file_bytes: u64) -> Result<SegmentIndex, FormatError> {
    let sections = decode_sections(trailer, footer)?;
    let known = known_sections(trailer, &sections)?;
    assemble(trailer, known, file_bytes)
}

/// Like [`decode_footer`] with all its checks, but keeps the footer in place of the blocks if that halves their memory.
pub(crate) fn decode_packed(trailer: &Trailer, footer: &[u8], file_bytes: u64) -> Result<SegmentIndex, FormatError> {
    let mut index = decode_footer(trailer, footer, file_bytes)?;
    if index.blocks.len() <= PACKED_BLOCKS_MAX && 2 * footer.len() <= size_of_val(index.blocks.as_slice()) {
        index.blocks = Vec::new();
        index.packed = Some(Box::new(Packed { trailer: *trailer, footer: footer.into(), blocks: OnceLock::new() }));
    }
    Ok(index)
}

/// A section's file position and bytes.
type SectionBytes<'a> = (u64, &'a [u8]);

/// The sections that an index is made of.
struct IndexSections<'a> {
    runs: SectionBytes<'a>,
    blocks: SectionBytes<'a>,
    /// Locations of the blocks in WAL slots.
    places: Option<SectionBytes<'a>>,
    terms: Vec<TermTable>,
}

/// Finds the index sections. An unknown mandatory section means that a newer version wrote the file.
fn known_sections<'a>(trailer: &Trailer, sections: &[(Section, &'a [u8])]) -> Result<IndexSections<'a>, FormatError> {
    let mut runs = None;
    let mut blocks = None;
    let mut places = None;
    let mut terms = Vec::new();
    for (section, body) in sections {
        match section.tag {
            SECTION_RUNS => runs = Some((section.at, *body)),
            SECTION_BLOCKS => blocks = Some((section.at, *body)),
            SECTION_PLACES if trailer.has_slots => places = Some((section.at, *body)),
            SECTION_TERMS => {
                let tables = terms::decode_section(body, DATA_START..trailer.sections_at);
                terms = tables.ok_or_else(|| FormatError::damaged(section.at, "a term table is invalid"))?;
            }
            tag if section.must_be_understood => {
                return Err(FormatError::Newer { feature: format!("segment section {tag}") });
            }
            _ => {}
        }
    }
    let missing = |what: &str| FormatError::damaged(trailer.table_at, what);
    if trailer.has_slots && places.is_none() {
        return Err(missing("the segment uses slots but has no section 3"));
    }
    let runs = runs.ok_or_else(|| missing("section 1 or 2 is missing"))?;
    let blocks = blocks.ok_or_else(|| missing("section 1 or 2 is missing"))?;
    Ok(IndexSections { runs, blocks, places, terms })
}

fn assemble(trailer: &Trailer, known: IndexSections<'_>, file_bytes: u64) -> Result<SegmentIndex, FormatError> {
    let (runs_at, mut run_bytes) = known.runs;
    let (blocks_at, mut block_bytes) = known.blocks;
    let mut places = known.places;
    let mut index = SegmentIndex {
        number: trailer.name.number,
        data_bytes: trailer.sections_at - DATA_START - terms::table_bytes(&known.terms),
        terms: known.terms,
        file_bytes,
        // The sections' sizes bound the counts that the trailer announces.
        runs: Vec::with_capacity((trailer.runs as usize).min(run_bytes.len() / RUN_ROW_BYTES_MIN)),
        blocks: Vec::with_capacity((trailer.blocks as usize).min(block_bytes.len() / BLOCK_ROW_BYTES_MIN)),
        ..SegmentIndex::default()
    };
    // Position of the next block in the data area.
    let mut pos = terms::skip_table(&index.terms, DATA_START);
    let mut timestamp_before = 0;
    for _ in 0..trailer.runs {
        let run = read_run(&mut run_bytes, index.runs.last(), trailer.has_repeats)
            .ok_or_else(|| FormatError::damaged(runs_at, format!("run {} is invalid", index.runs.len())))?;
        if run.repeats().is_some() {
            index.runs.push(run);
            continue;
        }
        let mut run = Run { block_first: index.blocks.len() as u32, ..run };
        let mut first_offset = None;
        for _ in 0..run.block_count {
            let nonsense = |at| FormatError::damaged(at, format!("block {} is invalid", index.blocks.len()));
            let lent = match &mut places {
                Some((at, bytes)) => read_place(bytes).ok_or_else(|| nonsense(*at))?,
                None => None,
            };
            let block = lent
                .or_else(|| BlockLocation::own(pos))
                .and_then(|place| read_block(&mut block_bytes, &run, first_offset, place, timestamp_before))
                .filter(|block| lent.is_some() || block.end() <= trailer.sections_at)
                .ok_or_else(|| nonsense(blocks_at))?;
            if lent.is_none() {
                pos = terms::skip_table(&index.terms, block.end());
            }
            run.bytes += u64::from(block.bytes);
            run.max_timestamp_ms = run.max_timestamp_ms.max(block.max_timestamp_ms);
            (first_offset, timestamp_before) = (Some(block.first_offset), block.max_timestamp_ms);
            index.blocks.push(block);
        }
        index.runs.push(run);
    }
    let all_read = run_bytes.is_empty() && block_bytes.is_empty() && index.blocks.len() == trailer.blocks as usize;
    let fits = pos == trailer.sections_at && places.is_none_or(|(_, bytes)| bytes.is_empty());
    if !index.join() {
        return Err(FormatError::damaged(runs_at, "a run repeats a missing shared run"));
    }
    let slots = slots_of(&index.blocks).filter(|_| all_read && fits);
    index.slots = slots
        .ok_or_else(|| FormatError::damaged(trailer.sections_at, "runs and blocks overlap or do not cover the data"))?;
    Ok(index)
}

/// Reads a run's stored fields. Size and timestamp come from its blocks, and [`SegmentIndex::join`] resolves repeats.
fn read_run(bytes: &mut &[u8], before: Option<&Run>, has_repeats: bool) -> Option<Run> {
    let distance = varint::read_u64(bytes)?;
    let partition = before.map_or(0, |before| before.partition.0).checked_add(distance)?;
    let mut first = varint::read_u64(bytes)?;
    if let Some(before) = before.filter(|before| before.partition.0 == partition && partition != SHARED.0) {
        first = first.checked_add(before.last_offset.0)?.checked_add(1)?;
    }
    let last = first.checked_add(varint::read_u64(bytes)?)?;
    let block_count = varint::read_u32(bytes)?;
    let run = Run {
        partition: PartitionId(partition),
        first_offset: Offset(first),
        last_offset: Offset(last),
        stored_offset: Offset(first),
        bytes: 0,
        max_timestamp_ms: i64::MIN,
        block_first: 0,
        block_count,
        repeated: 0,
    };
    if block_count > 0 {
        return Some(run);
    }
    let shared = varint::read_u32(bytes).filter(|_| has_repeats && run.partition != SHARED)?;
    let stored_offset = Offset(varint::read_u64(bytes)?);
    Some(Run { repeated: shared.checked_add(1)?, stored_offset, ..run })
}

/// Reads a block's slot location. `Some(None)` means that the block is in the data area.
fn read_place(bytes: &mut &[u8]) -> Option<Option<BlockLocation>> {
    match varint::read_u64(bytes)?.checked_sub(1) {
        None => Some(None),
        Some(slot) => Some(Some(BlockLocation::in_slot(u32::try_from(slot).ok()?, varint::read_u64(bytes)?)?)),
    }
}

fn read_block(
    bytes: &mut &[u8],
    run: &Run,
    before: Option<Offset>,
    place: BlockLocation,
    timestamp_before: i64,
) -> Option<Block> {
    let first_offset = match before {
        None => run.first_offset.0,
        Some(before) => before.0.checked_add(varint::read_u64(bytes).filter(|distance| *distance > 0)?)?,
    };
    if first_offset > run.last_offset.0 {
        return None;
    }
    let length = varint::read_u32(bytes).filter(|length| *length > 0)?;
    place.plus(length)?;
    let max_timestamp_ms = timestamp_before.wrapping_add(varint::read_i64(bytes)?);
    let (crc, rest) = bytes.split_first_chunk::<4>()?;
    *bytes = rest;
    let first_offset = Offset(first_offset);
    Some(Block { first_offset, place, bytes: length, crc: u32::from_le_bytes(*crc), max_timestamp_ms })
}

mod salvage;
pub mod terms;

pub use salvage::salvage_index;

#[cfg(test)]
mod tests;
