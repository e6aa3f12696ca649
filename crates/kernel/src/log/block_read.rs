// SPDX-License-Identifier: Apache-2.0
//! Reads and verifies blocks of one run from storage.
//!
//! Owns: coalescing blocks into few reads, and verifying every checksum before a byte is served.
//! Must not know: who reads, or how operations reach storage.
//!
//! Large batches live in WAL slots, separated by frame headers, padding or other partitions' batches. A read spans a
//! gap that is small compared with the preceding block, so at most a ninth of a read is wasted. After a larger gap or a
//! change of file, the same thread issues the next read: a handoff would cost as much as the read. If a range fails,
//! its blocks are retried one by one, so only the damaged block is lost.
//!
//! A read takes the blocks that the cache holds as they are, and asks storage only for the others.

use crate::format::v1::segment::{Block, Shift};
use bytes::Bytes;
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, StorageError};
use model::{Corrupt, Offset, PartitionId, ShardId};
use std::ops::Range;

/// A read spans a gap if the preceding block is at least this many times as long.
const GAP_PART_MIN: u64 = 8;
/// Damage that outlasts this many fresh downloads is in the stored object.
const RETRIES_MAX: u8 = 5;

/// Consecutive blocks of one run, possibly in different files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockRange {
    pub partition: PartitionId,
    pub segment: u64,
    pub blocks: Vec<Block>,
    /// The offset after the last record of the last block.
    pub end: Offset,
    /// The offset translation, if the blocks belong to a shared run.
    pub shift: Option<Shift>,
}

impl BlockRange {
    /// File position of the first block.
    pub fn at(&self) -> u64 {
        self.blocks.first().map_or(0, Block::pos)
    }

    /// The file of the first block: the segment or a WAL slot.
    pub fn file(&self, shard: ShardId) -> BlobName {
        let segment = self.segment(shard);
        self.blocks.first().map_or(segment, |block| block.file(segment))
    }

    fn segment(&self, shard: ShardId) -> BlobName {
        BlobName { shard, kind: BlobKind::Segment, number: self.segment }
    }

    /// Truncates the range to the leading blocks that are contiguous in one file.
    pub fn one_chunk(mut self) -> BlockRange {
        let count = self.blocks.chunk_by(continues).next().map_or(0, <[Block]>::len);
        self.end = self.blocks.get(count).map_or(self.end, |next| next.first_offset);
        self.blocks.truncate(count);
        self
    }

    /// Bytes to read, including small gaps.
    pub fn bytes(&self) -> u32 {
        self.blocks.chunk_by(is_near).map(span).sum()
    }
}

fn continues(before: &Block, next: &Block) -> bool {
    next.continues(before)
}

/// True if `next` follows `before` in the same file with at most a small gap.
fn is_near(before: &Block, next: &Block) -> bool {
    let gap = next.pos().checked_sub(before.end());
    before.place.slot() == next.place.slot() && gap.is_some_and(|gap| gap <= u64::from(before.bytes) / GAP_PART_MIN)
}

/// Bytes from the start of the first block to the end of the last, within one file.
fn span(blocks: &[Block]) -> u32 {
    blocks.first().zip(blocks.last()).map_or(0, |(first, last)| (last.end() - first.pos()) as u32)
}

/// A block read that runs outside the shard, so that no producer waits for checksums (0.1 ms per megabyte). The driver
/// submits each `next_op` and passes the result to `take` until no operation remains.
#[derive(Debug)]
pub struct BlockRead {
    /// Deliveries wait for the read, so a driver that paces reads keeps the read apart from scans.
    pub is_for_queue: bool,
    segment: BlobName,
    range: BlockRange,
    /// Number of blocks read so far.
    count: usize,
    /// A coalesced read failed, so blocks are now read singly.
    one_by_one: bool,
    retry_count: u8,
    refusal: Option<Box<Corrupt>>,
    /// The parts that need neither a read nor a check, in order.
    cached: Vec<StoredBlocks>,
    checked: VerifiedBlocks,
}

/// The result of a block read.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct VerifiedBlocks {
    /// The verified prefix of the requested blocks.
    pub chunks: Vec<BlockChunk>,
    /// The error that ended the read early.
    pub stopped: Option<StorageError>,
    /// The verified blocks that came from storage, for the cache. Each range has the whole result of one operation.
    pub fresh: Vec<StoredBlocks>,
}

/// Verified blocks as their file stores them, with the gaps between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBlocks {
    /// Indexes into [`BlockRange::blocks`].
    pub blocks: Range<usize>,
    /// Starts with the first of these blocks.
    pub bytes: Bytes,
}

/// Contiguous verified blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockChunk {
    pub file: BlobName,
    pub at: u64,
    pub bytes: Bytes,
}

impl VerifiedBlocks {
    pub fn bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.bytes.len()).sum()
    }

    /// Appends the blocks of a stored, without the gaps.
    fn push(&mut self, segment: BlobName, range: &BlockRange, stored: &StoredBlocks) {
        let blocks = &range.blocks[stored.blocks.clone()];
        for chunk in blocks.chunk_by(continues) {
            let file = chunk[0].file(segment);
            let at = chunk[0].pos();
            let from = (at - blocks[0].pos()) as usize;
            let bytes = stored.bytes.slice(from..from + span(chunk) as usize);
            let bytes = range.shift.map_or_else(|| bytes.clone(), |shift| shift.apply(&bytes));
            self.chunks.push(BlockChunk { file, at, bytes });
        }
    }
}

impl BlockRead {
    pub fn new(shard: ShardId, range: BlockRange) -> BlockRead {
        BlockRead {
            is_for_queue: false,
            segment: range.segment(shard),
            range,
            count: 0,
            one_by_one: false,
            retry_count: 0,
            refusal: None,
            cached: Vec::new(),
            checked: VerifiedBlocks::default(),
        }
    }

    /// A read that skips the `cached` parts of its range. The read is complete at once if those parts are all.
    pub fn around(shard: ShardId, range: BlockRange, cached: Vec<StoredBlocks>) -> BlockRead {
        let mut read = BlockRead { cached, ..BlockRead::new(shard, range) };
        read.take_cached();
        read
    }

    /// A read of closed records, whose first operation ends the read with `why`, whatever storage answers.
    pub fn refused(shard: ShardId, range: BlockRange, why: Corrupt) -> BlockRead {
        BlockRead { refusal: Some(Box::new(why)), retry_count: RETRIES_MAX + 1, ..BlockRead::new(shard, range) }
    }

    /// The cached parts that the read has not reached yet.
    fn cached_ahead(&self) -> &[StoredBlocks] {
        &self.cached[self.cached.partition_point(|stored| stored.blocks.start < self.count)..]
    }

    /// Takes the cached blocks up to the next block that storage must supply.
    fn take_cached(&mut self) {
        while let Some(stored) = self.cached_ahead().first().filter(|next| next.blocks.start == self.count).cloned() {
            self.checked.push(self.segment, &self.range, &stored);
            self.count = stored.blocks.end;
        }
    }

    /// Verifies the next `count` blocks against `bytes`, which span all of them, and keeps the valid prefix.
    fn take_fresh(&mut self, count: usize, bytes: Bytes) {
        let first = self.count;
        let start = self.range.blocks[self.count].pos();
        for block in &self.range.blocks[first..first + count] {
            let from = (block.pos() - start) as usize;
            if let Err(corrupt) = block.check(self.segment, &bytes[from..from + block.bytes as usize]) {
                self.checked.stopped = Some(StorageError::Corrupt(corrupt));
                break;
            }
            self.count += 1;
        }
        if self.count > first {
            let stored = StoredBlocks { blocks: first..self.count, bytes };
            self.checked.push(self.segment, &self.range, &stored);
            self.checked.fresh.push(stored);
        }
        self.take_cached();
    }

    /// The blocks that the next operation reads.
    fn next_blocks(&self) -> &[Block] {
        let end = self.cached_ahead().first().map_or(self.range.blocks.len(), |next| next.blocks.start);
        let rest = &self.range.blocks[self.count..end];
        let count = if self.one_by_one { 1 } else { rest.chunk_by(is_near).next().map_or(0, <[Block]>::len) };
        &rest[..count.min(rest.len())]
    }

    /// The next blob operation, or `None` when the read is complete.
    pub fn next_op(&self) -> Option<BlobOp> {
        let blocks = self.next_blocks();
        let first = blocks.first().filter(|_| self.checked.stopped.is_none())?;
        Some(BlobOp::Get { name: first.file(self.segment), at: first.pos(), len: span(blocks) })
    }

    /// Verifies the result of the last operation.
    pub fn take(&mut self, done: BlobDone) {
        if let Some(why) = self.refusal.take() {
            self.checked.stopped = Some(StorageError::Corrupt(*why));
            return;
        }
        let count = self.next_blocks().len();
        let blocks = &self.range.blocks[self.count..self.count + count];
        let Some(first) = blocks.first() else { return };
        let name = first.file(self.segment);
        let wanted = span(blocks) as usize;
        let corrupt = |why| StorageError::Corrupt(Corrupt { name: name.to_string(), at: first.pos(), why });
        let error = match done {
            BlobDone::Got(Ok(bytes)) if bytes.len() == wanted => return self.take_fresh(count, bytes),
            BlobDone::Got(Ok(bytes)) => corrupt(format!("read {} bytes, expected {wanted}", bytes.len())),
            BlobDone::Got(Err(StorageError::Missing { .. })) => {
                StorageError::Corrupt(Corrupt { at: first.pos(), ..Corrupt::missing(name) })
            }
            BlobDone::Got(Err(error)) => error,
            other => {
                debug_assert!(false, "a read was answered with {other:?}");
                StorageError::Closed
            }
        };
        if count > 1 {
            self.one_by_one = true;
        } else {
            self.checked.stopped = Some(error);
        }
    }

    /// After a read has met damage, returns the bytes that a cache must forget: a blob and a range of positions.
    ///
    /// The first few calls also restart the read, because a download can damage bytes. Check `next_op` again.
    pub fn retry_damaged(&mut self) -> Option<(BlobName, Range<u64>)> {
        let Some(StorageError::Corrupt(corrupt)) = &self.checked.stopped else { return None };
        let mut blocks = self.range.blocks.iter().map(|block| block.pos()..block.end());
        let damaged = blocks.find(|block| block.contains(&corrupt.at)).filter(|_| self.retry_count <= RETRIES_MAX)?;
        self.retry_count += 1;
        if self.retry_count <= RETRIES_MAX {
            (self.count, self.checked) = (0, VerifiedBlocks::default());
            self.take_cached();
        }
        Some((self.segment, damaged))
    }

    pub fn finish(self) -> VerifiedBlocks {
        self.checked
    }

    /// Runs the whole read synchronously.
    pub fn run(mut self, mut ask: impl FnMut(BlobOp) -> BlobDone) -> VerifiedBlocks {
        while let Some(op) = self.next_op() {
            self.take(ask(op));
        }
        self.checked
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::v1::segment::{BlockLocation, SegmentIndex, SegmentWriter};
    use crate::log::partition::RunRef;
    use crate::log::read::{COLD_READ_BYTES_MAX, blocks_of_run, trim_to};
    use model::ShardEpoch;
    use model::batch::{NewRecord, Numbering, build};
    use std::collections::BTreeMap;

    const PARTITION: PartitionId = PartitionId(3);
    /// Slot and position of each 100-byte batch; `None` means the segment file. A 12-byte gap precedes the fifth batch.
    const PLACES: [Option<(u32, u64)>; 7] =
        [Some((4, 64)), None, None, Some((4, 1_000)), Some((4, 1_112)), Some((4, 1_300)), Some((5, 1_400))];

    /// A run of seven one-record batches, and the files that hold them.
    struct Stored {
        run_ref: RunRef,
        index: SegmentIndex,
        batches: Vec<Bytes>,
        files: BTreeMap<BlobName, Vec<u8>>,
    }

    fn stored() -> Stored {
        let name = BlobName { shard: ShardId(0), kind: BlobKind::Segment, number: 7 };
        let mut writer = SegmentWriter::new(name, ShardEpoch(1));
        let mut batches = Vec::new();
        for (number, lent) in PLACES.iter().enumerate() {
            let record = NewRecord { value: Some(vec![number as u8; 32].into()), ..NewRecord::default() };
            let mut batch = build(&[record], Numbering::NONE).bytes().to_vec();
            let offset = Offset(number as u64);
            batch[..8].copy_from_slice(&offset.0.to_be_bytes());
            let batch = Bytes::from(batch);
            match lent.and_then(|(slot, pos)| BlockLocation::in_slot(slot, pos)) {
                Some(place) => {
                    writer.push_lent(PARTITION, &batch, (place, model::batch::whole_crc(&batch)), (offset, offset), 0)
                }
                None => writer.push(PARTITION, &batch, offset, offset, 0),
            }
            batches.push(batch);
        }
        let (_, index) = writer.finish();
        let mut files: BTreeMap<BlobName, Vec<u8>> = BTreeMap::new();
        let stored = batches.concat();
        let mut rest = stored.as_slice();
        for block in &index.blocks {
            let (bytes, after) = rest.split_at(block.bytes as usize);
            let file = files.entry(block.file(name)).or_insert_with(|| vec![0xee; 2_000]);
            file[block.pos() as usize..block.end() as usize].copy_from_slice(bytes);
            rest = after;
        }
        let run_ref = RunRef { segment: 7, run: 0, first: Offset(0), end: Offset(7) };
        Stored { run_ref, index, batches, files }
    }

    impl Stored {
        fn range(&self, from: u64) -> BlockRange {
            let run = &self.index.runs[0];
            blocks_of_run(PARTITION, &self.run_ref, &self.index, run, Offset(from), COLD_READ_BYTES_MAX)
        }

        /// Runs a whole read and also returns its operations. Any range that covers the byte `lost` fails.
        fn read(&self, lost: Option<(&str, u64)>) -> (Vec<(String, u64, u32)>, VerifiedBlocks) {
            self.read_around(Vec::new(), lost)
        }

        fn read_around(
            &self,
            cached: Vec<StoredBlocks>,
            lost: Option<(&str, u64)>,
        ) -> (Vec<(String, u64, u32)>, VerifiedBlocks) {
            let mut asked = Vec::new();
            let checked = BlockRead::around(ShardId(0), self.range(0), cached).run(|op| {
                let BlobOp::Get { name, at, len } = op else { panic!("{op:?}") };
                asked.push((name.to_string(), at, len));
                let range = at..at + u64::from(len);
                if lost.is_some_and(|(file, byte)| file == name.to_string() && range.contains(&byte)) {
                    return BlobDone::Got(Err(StorageError::Closed));
                }
                BlobDone::Got(Ok(self.files[&name][at as usize..range.end as usize].to_vec().into()))
            });
            (asked, checked)
        }
    }

    fn served(checked: &VerifiedBlocks, from: u64, bytes_max: usize) -> (Vec<u8>, u64) {
        let (chunks, next) = trim_to(&checked.chunks, Offset(from), Offset(u64::MAX), bytes_max).unwrap();
        (chunks.concat(), next.0)
    }

    #[test]
    fn one_chunk_ends_where_the_next_block_does_not_follow() {
        let stored = stored();
        let mut at = 0;
        let mut chunks = Vec::new();
        while at < 7 {
            let range = stored.range(at).one_chunk();
            chunks.push((range.file(ShardId(0)).to_string(), range.at(), range.bytes(), range.end.0));
            at = range.end.0;
        }
        let expected = [
            ("wal/00/0004", 64, 100, 1),
            ("seg/00/00000000-00000007", 64, 200, 3),
            ("wal/00/0004", 1_000, 100, 4),
            ("wal/00/0004", 1_112, 100, 5),
            ("wal/00/0004", 1_300, 100, 6),
            ("wal/00/0005", 1_400, 100, 7),
        ];
        assert_eq!(chunks, expected.map(|(file, at, bytes, end)| (file.to_owned(), at, bytes, end)));
    }

    #[test]
    fn small_gaps_are_read_along_and_never_served() {
        let stored = stored();
        let (asked, checked) = stored.read(None);
        let expected = [
            ("wal/00/0004", 64, 100),
            ("seg/00/00000000-00000007", 64, 200),
            ("wal/00/0004", 1_000, 212),
            ("wal/00/0004", 1_300, 100),
            ("wal/00/0005", 1_400, 100),
        ];
        assert_eq!(asked, expected.map(|(file, at, len)| (file.to_owned(), at, len)));
        assert_eq!((stored.range(0).bytes(), checked.bytes(), &checked.stopped), (712, 700, &None));
        let batches = &stored.batches;
        assert_eq!(served(&checked, 0, 700), (batches.concat(), 7));
        assert_eq!(served(&checked, 2, 399), (batches[2..5].concat(), 5), "as many as fit");
        assert_eq!(served(&checked, 6, 1), (batches[6].to_vec(), 7), "one at least");
        assert_eq!(served(&checked, 7, 700), (Vec::new(), 7));
    }

    #[test]
    fn storage_supplies_only_the_blocks_that_are_not_cached() {
        let stored = stored();
        let all = stored.read(None).1.fresh;
        for chosen in 0..1 << all.len() {
            let cached = (0..all.len()).filter(|at| chosen >> at & 1 == 1).map(|at| all[at].clone());
            let cached: Vec<StoredBlocks> = cached.collect();
            let (asked, checked) = stored.read_around(cached.clone(), None);
            assert_eq!(served(&checked, 0, 700), (stored.batches.concat(), 7));
            assert_eq!([asked.len(), checked.fresh.len()], [all.len() - cached.len(); 2]);
        }
    }

    #[test]
    fn a_read_ends_before_the_block_that_is_damaged() {
        for (damaged, place) in stored().index.blocks.iter().enumerate() {
            let mut stored = stored();
            let name = place.file(BlobName { shard: ShardId(0), kind: BlobKind::Segment, number: 7 });
            stored.files.get_mut(&name).unwrap()[place.pos() as usize + 50] ^= 1;
            let (_, checked) = stored.read(None);
            let Some(StorageError::Corrupt(corrupt)) = &checked.stopped else { panic!("{checked:?}") };
            assert_eq!((&corrupt.name, corrupt.at), (&name.to_string(), place.pos()));
            // The second block holds the second and third batch.
            let good = if damaged < 2 { damaged } else { damaged + 1 };
            assert_eq!(served(&checked, 0, 700), (stored.batches[..good].concat(), good as u64));
        }
    }

    /// The blocks of closed records can have valid checksums. A second attempt would therefore serve them.
    #[test]
    fn a_refused_read_is_not_retried_like_a_damaged_download() {
        let stored = stored();
        let range = stored.range(0);
        let why = Corrupt { name: range.file(ShardId(0)).to_string(), at: range.at(), why: "closed".to_owned() };
        let mut read = BlockRead::refused(ShardId(0), range, why.clone());
        let Some(BlobOp::Get { name, at, len }) = read.next_op() else { panic!("{read:?}") };
        read.take(BlobDone::Got(Ok(stored.files[&name][at as usize..][..len as usize].to_vec().into())));
        assert_eq!(read.retry_damaged(), None);
        assert!(read.next_op().is_none());
        let refused = VerifiedBlocks { stopped: Some(StorageError::Corrupt(why)), ..VerifiedBlocks::default() };
        assert_eq!(read.finish(), refused);
    }

    #[test]
    fn a_read_error_loses_one_block_and_none_in_a_gap() {
        let stored = stored();
        let (asked, checked) = stored.read(Some(("wal/00/0004", 1_105)));
        assert_eq!((asked.len(), checked.bytes(), &checked.stopped), (7, 700, &None), "a gap");
        let (_, checked) = stored.read(Some(("wal/00/0004", 1_150)));
        assert_eq!(served(&checked, 0, 700), (stored.batches[..4].concat(), 4));
        assert_eq!(checked.stopped, Some(StorageError::Closed));
    }
}
