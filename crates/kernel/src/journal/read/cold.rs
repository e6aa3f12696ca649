// SPDX-License-Identifier: Apache-2.0
//! Cold reads: reads and searches that need data from storage.
//!
//! Owns: the in-flight blob operations and their purposes.
//! Must not know: how blobs are stored.
//!
//! Bounds: at most `FETCHES_MAX` fetches totalling `FETCH_BYTES_MAX` are in flight, though one fetch is always allowed.
//! Up to `WAITING_MAX` more are queued; further reads get the retriable storage error. A fetch that the cache serves
//! (`block_cache.rs`) is outside these bounds.
//! Reads of evicted segments have a lane of their own with these bounds, so a slow bucket delays no other read.
//!
//! A read that starts where another read stopped is sequential, and starts a prefetch of its reader's next blocks.
//! Prefetches start only under light load, so they never delay a requested read.

use crate::api::command::{Command, Isolation, Read};
use crate::api::effect::{Effect, RemoteRead};
use crate::api::error::{LocateError, ReadError};
use crate::api::reply::{ReadReply, Reply};
use crate::log::locate::{self, TimeSearch};
use crate::log::read::{self, BlockRange, BlockRead, COLD_READ_BYTES_MAX, VerifiedBlocks};
use crate::log::released::Released;
use crate::log::scan::ScanFor;
use crate::telemetry::trace;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::planted::{Bug, any_planted, planted};
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, StorageError};

use super::block_cache::{BlockCache, Class, Recent};
use super::find_queue::FindRead;
use super::remote_fetches::RemoteReader;
use super::searches::Search;
use crate::journal::Journal;
use model::{ConnectionId, Corrupt, Now, Offset, PartitionId, RequestId, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum fetches in flight.
const FETCHES_MAX: usize = 64;
/// Maximum bytes in flight.
const FETCH_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Prefetches start only while fewer reads than this are in flight: twice what one consumer of eight partitions needs.
const AHEAD_UNDER_WAY_MAX: usize = 16;
/// The shard remembers where this many reads stopped, and at most twice as many.
const READERS_MIN: u64 = 4_096;
/// Maximum queued fetches.
const WAITING_MAX: usize = 100_000;

/// The purpose of a fetch.
#[derive(Debug)]
pub(in crate::journal) enum FetchPurpose {
    Read(Read),
    Search {
        time: TimeSearch,
        from: Offset,
        end: Option<Offset>,
    },
    /// A queue's ledger waits for the record at `key`.
    Queue {
        key: u64,
    },
    /// A group's ledger waits for the record at `offset`.
    Ledger {
        offset: u64,
    },
    /// The bound queues wait for the records of a pending feed.
    PendingFeed,
    Find(FindRead),
    /// A link between sites waits for a queue's record at `key`.
    Mirror {
        key: u64,
        number: u64,
    },
    /// The partition's owner waits for records that the partition has left here.
    Owner {
        shard: ShardId,
        read: RemoteRead,
    },
    /// A compaction waits for one block of a former shard.
    Compaction {
        from: Offset,
    },
}

/// A scratch file that holds records of a volatile queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct ScratchFile {
    pub queue: PartitionId,
    /// The file's number.
    pub number: u64,
    pub bytes: u32,
    pub from: u64,
    pub end: u64,
}

/// A finished operation that the queues had asked for.
#[derive(Debug)]
pub(crate) enum QueueIo {
    /// Blocks of a durable queue, read for the record `key`.
    Blocks {
        range: BlockRange,
        key: u64,
        checked: VerifiedBlocks,
    },
    /// Blocks of a partition whose records must still be fed to its bound queues.
    PendingFeed {
        range: BlockRange,
        checked: VerifiedBlocks,
    },
    ScratchPut {
        number: u64,
        is_written: bool,
    },
    ScratchGot {
        away: ScratchFile,
        got: Result<Bytes, StorageError>,
    },
}

/// An event that waiting lease commands need.
#[derive(Debug)]
pub(crate) enum LedgerEvent {
    /// A watched partition has new durable records, was trimmed, or was deleted.
    Changed(PartitionId),
    /// The read for the record at `offset` has ended.
    Read { range: BlockRange, offset: u64, checked: VerifiedBlocks },
}

/// A finished read of [`Journal::read_for_mirror`].
#[derive(Debug)]
pub(crate) struct MirrorRead {
    pub number: u64,
    pub key: u64,
    pub range: BlockRange,
    pub checked: VerifiedBlocks,
}

/// The outcome of asking for a queue's stored records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueRead {
    /// A [`QueueIo`] will follow.
    Started,
    NothingStored,
    /// Too many reads wait already.
    Overloaded,
}

/// Placeholder connection for fetches on behalf of a queue.
const NOBODY: ConnectionId = ConnectionId(u64::MAX);

/// A block range to fetch, and its requester.
#[derive(Debug)]
pub(crate) struct Fetch {
    connection: ConnectionId,
    request_id: RequestId,
    range: BlockRange,
    ask: FetchPurpose,
    /// The read is sequential, so the following blocks are prefetched.
    goes_on: bool,
}

impl Fetch {
    /// The search that this fetch serves.
    fn search(&self) -> Search {
        let end = if let FetchPurpose::Search { end, .. } = self.ask { end } else { None };
        Search { connection: self.connection, request_id: self.request_id, partition: self.range.partition, end }
    }
}

/// The purpose of a blob operation.
#[derive(Debug)]
pub(crate) enum BlobUse {
    Fetch(Fetch),
    /// A prefetch that no reader waits for yet.
    Ahead {
        range: BlockRange,
    },
    /// The spill's segment or checkpoint.
    SpillPut,
    /// Deletes an obsolete blob, then returns these slots to the WAL.
    Delete {
        slots: Vec<u32>,
    },
    /// Reads a source segment of a merge.
    MergeRead {
        segment: u64,
    },
    /// Blocks of a segment for a compaction.
    CompactRead {
        range: BlockRange,
    },
    /// Writes part of a merge's or compaction's output.
    MergePut,
    /// Writes records of a volatile queue to a scratch file.
    ScratchPut {
        number: u64,
    },
    /// Reads a scratch file.
    ScratchGet(ScratchFile),
    /// Allocates the disk reserve.
    Reserve,
    /// Releases the disk reserve for use.
    UseReserve,
}

/// The fetches that share one set of bounds.
#[derive(Debug, Default)]
struct ReadLane {
    /// The tags of the fetches in flight.
    tags: BTreeSet<u64>,
    bytes: u64,
    waiting: VecDeque<Fetch>,
    waiting_bytes: u64,
}

impl ReadLane {
    fn fits(&self, range: &BlockRange) -> bool {
        let bytes = self.bytes + u64::from(range.bytes());
        self.tags.is_empty() || (self.tags.len() < FETCHES_MAX && bytes <= FETCH_BYTES_MAX)
    }

    fn began(&mut self, tag: u64, range: &BlockRange) {
        self.tags.insert(tag);
        self.bytes += u64::from(range.bytes());
    }

    fn ended(&mut self, tag: u64, range: &BlockRange) {
        if self.tags.remove(&tag) {
            self.bytes -= u64::from(range.bytes());
        }
    }

    fn take_fitting(&mut self) -> Option<Fetch> {
        let fetch = if self.fits(&self.waiting.front()?.range) { self.waiting.pop_front() } else { None };
        fetch.inspect(|fetch| self.waiting_bytes -= u64::from(fetch.range.bytes()))
    }
}

/// The in-flight and queued blob operations of a shard.
#[derive(Debug)]
pub(crate) struct Cold {
    next_tag: u64,
    under_way: BTreeMap<u64, BlobUse>,
    /// The second lane reads evicted segments, and former shards.
    lanes: [ReadLane; 2],
    /// The size of the scratch files that are being read.
    scratch_bytes: u64,
    mirror_reads: VecDeque<MirrorRead>,
    /// The size of each prefetch in flight, by tag.
    aheads: BTreeMap<u64, u64>,
    /// The offsets at which reads have stopped.
    readers: Recent<(PartitionId, Offset)>,
    pub(in crate::journal) cache: BlockCache,
    /// Fetches in flight that the cache or a former shard has served. They complete at the end of the drain instead of
    /// at once, so that the code that asked for them is not re-entered.
    pub(super) hits: Vec<(BlobTag, VerifiedBlocks)>,
}

impl Cold {
    pub(in crate::journal) fn new(block_cache_bytes_max: u64) -> Cold {
        Cold {
            next_tag: 0,
            under_way: BTreeMap::new(),
            lanes: Default::default(),
            scratch_bytes: 0,
            mirror_reads: VecDeque::new(),
            aheads: BTreeMap::new(),
            readers: Recent::new(),
            cache: BlockCache::new(block_cache_bytes_max),
            hits: Vec::new(),
        }
    }

    fn begin(&mut self, what: BlobUse) -> BlobTag {
        self.under_way.insert(self.next_tag, what);
        self.next_tag += 1;
        BlobTag(self.next_tag - 1)
    }

    /// The size of the reads that are queued or in flight, without prefetches.
    pub(in crate::journal) fn reading_bytes(&self) -> u64 {
        self.scratch_bytes + self.lanes.iter().map(|lane| lane.bytes + lane.waiting_bytes).sum::<u64>()
    }

    fn waiting(&self) -> impl Iterator<Item = &Fetch> {
        self.lanes.iter().flat_map(|lane| &lane.waiting)
    }

    /// The tag and the blocks of a prefetch in flight that starts like `wanted`.
    fn ahead_for(&self, wanted: &BlockRange) -> Option<(u64, &BlockRange)> {
        let start = |range: &BlockRange| (range.partition, range.segment, range.blocks.first().copied());
        self.aheads.keys().find_map(|tag| match self.under_way.get(tag)? {
            BlobUse::Ahead { range } if start(range) == start(wanted) => Some((*tag, range)),
            _ => None,
        })
    }

    /// Drops a disconnected connection's queued reads, and keeps its in-flight reads from setting watches.
    pub(in crate::journal) fn forget(&mut self, connection: ConnectionId) {
        // Keep the connection's searches. Each holds a slot that is freed only when the search ends, so dropping its
        // fetch would leak the slot.
        for lane in &mut self.lanes {
            lane.waiting
                .retain(|fetch| fetch.connection != connection || matches!(fetch.ask, FetchPurpose::Search { .. }));
            lane.waiting_bytes = lane.waiting.iter().map(|fetch| u64::from(fetch.range.bytes())).sum();
        }
        for what in self.under_way.values_mut() {
            if let BlobUse::Fetch(Fetch { connection: of, ask: FetchPurpose::Read(read), .. }) = what
                && *of == connection
            {
                read.watch = None;
            }
        }
    }

    /// True if no operation is queued or in flight. Merges, compactions, prefetches, scratch writes and the reserve
    /// do not count, because a shutdown can abandon them.
    pub(in crate::journal) fn is_idle(&self) -> bool {
        let may_be_left = |what: &BlobUse| {
            use BlobUse::{Ahead, CompactRead, MergePut, MergeRead, Reserve, ScratchPut, UseReserve};
            let is_left = matches!(what, Ahead { .. } | MergeRead { .. } | CompactRead { .. } | ScratchPut { .. });
            is_left || matches!(what, MergePut | Reserve | UseReserve)
        };
        self.under_way.values().all(may_be_left) && self.waiting().next().is_none()
    }

    /// True if a requested read of such blocks is queued or in flight.
    pub(crate) fn fetches(&self, matches: impl Fn(&BlockRange) -> bool) -> bool {
        let under_way = self.under_way.values().filter_map(|what| match what {
            BlobUse::Fetch(fetch) => Some(fetch),
            _ => None,
        });
        under_way.chain(self.waiting()).any(|fetch| matches(&fetch.range))
    }

    /// True if a read of this segment is queued or in flight.
    pub(crate) fn reads(&self, segment: u64) -> bool {
        let under_way = self.under_way.values().any(|what| match what {
            BlobUse::Fetch(fetch) => fetch.range.segment == segment,
            BlobUse::Ahead { range } | BlobUse::CompactRead { range } => range.segment == segment,
            _ => false,
        });
        under_way || self.waiting().any(|fetch| fetch.range.segment == segment)
    }
}

impl Journal {
    pub(in crate::journal) fn start_blob(&mut self, what: BlobUse, op: BlobOp) {
        let tag = self.cold.begin(what);
        self.effects.push_back(Effect::Blob(tag, op));
    }

    /// Reads contiguous blocks for a compaction, which makes one read for each run, however small.
    ///
    /// For an evicted segment, only a verified read may use the driver's cache of the bucket. Without that cache, each
    /// run would cost a request.
    pub(in crate::journal) fn start_compaction_read(&mut self, range: BlockRange) {
        let shard = self.config.shard;
        if !self.segments.is_evicted(range.segment) {
            let op = BlobOp::Get { name: range.file(shard), at: range.at(), len: range.bytes() };
            return self.start_blob(BlobUse::CompactRead { range }, op);
        }
        // The compaction wants the stored bytes, and translates the offsets itself.
        let read = BlockRead::new(shard, BlockRange { shift: None, ..range.clone() });
        let tag = self.cold.begin(BlobUse::CompactRead { range });
        self.effects.push_back(Effect::Blocks(tag, read));
    }

    /// Serves a cold read from the cache, from a prefetch in flight, or from storage.
    pub(super) fn read_blocks(
        &mut self,
        now: Now,
        connection: ConnectionId,
        request_id: RequestId,
        range: BlockRange,
        read: Read,
    ) {
        let goes_on = self.cold.readers.remove(&(read.partition, read.from));
        let fetch = Fetch { connection, request_id, range, ask: FetchPurpose::Read(read), goes_on };
        if let Some(checked) = self.read_from_cache(&fetch.range) {
            return self.fetched(now, fetch, checked);
        }
        let Some((tag, range)) = self.cold.ahead_for(&fetch.range).map(|(tag, range)| (tag, range.clone())) else {
            return self.fetch(fetch);
        };
        self.stats.block_cache_hits += 1;
        self.cold.cache.track_use(&fetch.range);
        self.cold.aheads.remove(&tag);
        self.lane(&range).began(tag, &range);
        self.cold.under_way.insert(tag, BlobUse::Fetch(Fetch { range, ..fetch }));
    }

    /// Reads of a damaged segment bypass the cache, so that all readers get one answer and a read notices a repair.
    fn is_cached(&self, range: &BlockRange) -> bool {
        self.cold.cache.covers(range) && self.segments.is_sound(range.segment)
    }

    /// Serves the whole range from the cache, or nothing.
    fn read_from_cache(&mut self, range: &BlockRange) -> Option<VerifiedBlocks> {
        if !self.is_cached(range) {
            return None;
        }
        let checked = self.block_read(range).finish();
        self.stats.block_cache_hits += 1;
        self.cold.cache.track_use(range);
        Some(checked)
    }

    pub(crate) fn has_hits(&self) -> bool {
        !self.cold.hits.is_empty()
    }

    /// Takes the fetches that the cache has served. The caller passes each to [`Journal::blocks_done`].
    pub(crate) fn take_hits(&mut self) -> Vec<(BlobTag, VerifiedBlocks)> {
        std::mem::take(&mut self.cold.hits)
    }

    /// The blocks of a durable queue from `key` on: as many as fit into `bytes_max`, and at least one.
    pub(crate) fn queue_blocks(&self, id: PartitionId, key: u64, bytes_max: u64) -> Option<BlockRange> {
        read::blocks_from(self.state.partitions.get(id)?, &self.segments, Offset(key), bytes_max)
    }

    /// Reads a durable queue's records from segments, starting at `key`.
    pub(crate) fn read_for_queue(&mut self, id: PartitionId, key: u64, bytes_max: u64) -> QueueRead {
        let Some(range) = self.queue_blocks(id, key, bytes_max) else { return QueueRead::NothingStored };
        self.fetch_for(range.one_chunk(), FetchPurpose::Queue { key })
    }

    /// Reads a partition's records for a group's ledger; [`LedgerEvent::Read`] follows.
    pub(crate) fn read_for_ledger(&mut self, id: PartitionId, offset: u64) -> QueueRead {
        // Many ledgers share one cache, and a redelivery needs only one record, so these reads are small.
        let blocks = |partition| read::blocks_from(partition, &self.segments, Offset(offset), COLD_READ_BYTES_MAX / 4);
        let Some(range) = self.state.partitions.get(id).and_then(blocks) else { return QueueRead::NothingStored };
        self.fetch_for(range, FetchPurpose::Ledger { offset })
    }

    /// Reads the records of a partition's pending feed from segments; [`QueueIo::PendingFeed`] follows.
    pub(crate) fn read_pending_feed(&mut self, id: PartitionId, from: Offset, bytes_max: u64) -> QueueRead {
        let Some(range) = self.queue_blocks(id, from.0, bytes_max) else { return QueueRead::NothingStored };
        self.fetch_for(range, FetchPurpose::PendingFeed)
    }

    /// Reads a queue's records for a link between sites; a [`MirrorRead`] with this number follows.
    pub(crate) fn read_for_mirror(&mut self, id: PartitionId, key: u64, number: u64) -> QueueRead {
        let Some(range) = self.queue_blocks(id, key, COLD_READ_BYTES_MAX) else { return QueueRead::NothingStored };
        self.fetch_for(range, FetchPurpose::Mirror { key, number })
    }

    pub(crate) fn poll_mirror_read(&mut self) -> Option<MirrorRead> {
        self.cold.mirror_reads.pop_front()
    }

    /// Starts a fetch that belongs to no connection.
    pub(in crate::journal) fn fetch_for(&mut self, range: BlockRange, ask: FetchPurpose) -> QueueRead {
        if self.lane(&range).waiting.len() >= WAITING_MAX {
            return QueueRead::Overloaded;
        }
        self.fetch(Fetch { connection: NOBODY, request_id: RequestId(0), range, ask, goes_on: false });
        QueueRead::Started
    }

    fn scratch_name(&self, number: u64) -> BlobName {
        BlobName { shard: self.config.shard, kind: BlobKind::Scratch, number }
    }

    /// Writes a scratch file; [`QueueIo::ScratchPut`] follows.
    pub(crate) fn put_scratch(&mut self, number: u64, bytes: Bytes) {
        let put = BlobOp::Put { name: self.scratch_name(number), parts: vec![bytes] };
        self.start_blob(BlobUse::ScratchPut { number }, put);
    }

    /// Reads a scratch file; [`QueueIo::ScratchGot`] follows.
    pub(crate) fn get_scratch(&mut self, away: ScratchFile) {
        let get = BlobOp::Get { name: self.scratch_name(away.number), at: 0, len: away.bytes };
        self.cold.scratch_bytes += u64::from(away.bytes);
        self.start_blob(BlobUse::ScratchGet(away), get);
    }

    pub(crate) fn delete_scratch(&mut self, number: u64) {
        self.delete_blob(self.scratch_name(number));
    }

    fn lane(&mut self, range: &BlockRange) -> &mut ReadLane {
        let is_slow = self.segments.is_evicted(range.segment) || self.segments.is_remote(range.segment);
        &mut self.cold.lanes[usize::from(is_slow)]
    }

    fn fetch(&mut self, fetch: Fetch) {
        let Some(fetch) = self.fetch_from_cache(fetch) else { return };
        let lane = self.lane(&fetch.range);
        if lane.waiting.is_empty() && lane.fits(&fetch.range) {
            self.start_fetch(fetch);
        } else if lane.waiting.len() >= WAITING_MAX {
            self.answer_fetch_error(&fetch, ReadError::Storage);
        } else {
            lane.waiting_bytes += u64::from(fetch.range.bytes());
            lane.waiting.push_back(fetch);
        }
    }

    /// Serves a fetch from the cache if possible. Otherwise hands it back, to be read from storage.
    fn fetch_from_cache(&mut self, fetch: Fetch) -> Option<Fetch> {
        let Some(checked) = self.read_from_cache(&fetch.range) else { return Some(fetch) };
        let tag = self.cold.begin(BlobUse::Fetch(fetch));
        self.cold.hits.push((tag, checked));
        None
    }

    fn start_fetch(&mut self, fetch: Fetch) {
        let range = fetch.range.clone();
        // Only a remote index can end while a fetch waits in its lane.
        if self.segments.is_remote(range.segment) || self.segments.index(range.segment).is_none() {
            let reader = match &fetch.ask {
                FetchPurpose::Read(read) => RemoteReader::Client { from: read.from, bytes_max: read.bytes_max },
                FetchPurpose::Compaction { from } => RemoteReader::Compaction { from: *from },
                _ => RemoteReader::WholeBlocks,
            };
            let tag = self.cold.begin(BlobUse::Fetch(fetch));
            self.lane(&range).began(tag.0, &range);
            return self.start_remote_read(tag, &range, reader);
        }
        let mut read = self.block_read(&fetch.range);
        read.is_for_queue =
            matches!(fetch.ask, FetchPurpose::Queue { .. } | FetchPurpose::Ledger { .. } | FetchPurpose::PendingFeed);
        self.stats.block_cache_misses += 1;
        self.cold.cache.track_use(&range);
        let tag = self.cold.begin(BlobUse::Fetch(fetch));
        self.lane(&range).began(tag.0, &range);
        self.effects.push_back(Effect::Blocks(tag, read));
    }

    fn block_read(&self, range: &BlockRange) -> BlockRead {
        let shard = self.config.shard;
        if self.segments.is_sound(range.segment) {
            return BlockRead::around(shard, range.clone(), self.cold.cache.find(range));
        }
        match self.segments.why_closed(range.segment) {
            Some(why) => BlockRead::refused(shard, range.clone(), why.clone()),
            None => BlockRead::new(shard, range.clone()),
        }
    }

    /// Prefetches for a reader's next `read`, if the cache cannot serve that read, and if load and budget allow.
    fn read_ahead(&mut self, now: Now, read: &Read) {
        let partition = self.state.partitions.get(read.partition).filter(|found| read.from < found.tail_start());
        let blocks = |bytes_max| read::blocks_from(partition?, &self.segments, read.from, bytes_max);
        let Some(wanted) = blocks(u64::from(read.bytes_max)) else { return };
        if self.cold.cache.covers(&wanted) || self.cold.ahead_for(&wanted).is_some() {
            return;
        }
        let Some(range) = blocks(COLD_READ_BYTES_MAX).filter(|range| self.segments.is_sound(range.segment)) else {
            return;
        };
        let bytes = u64::from(range.bytes());
        let ahead_count = self.cold.aheads.len();
        let lane = self.lane(&range);
        let is_calm = lane.waiting.is_empty() && lane.tags.len() + ahead_count < AHEAD_UNDER_WAY_MAX;
        if is_calm && self.cold.cache.free_capacity_ahead(now, bytes + self.cold.aheads.values().sum::<u64>()) {
            let read = self.block_read(&range);
            let tag = self.cold.begin(BlobUse::Ahead { range });
            self.cold.aheads.insert(tag.0, bytes);
            self.effects.push_back(Effect::Blocks(tag, read));
        }
    }

    /// Hands the blocks that came from storage to the cache, unless their run has ended during the read.
    fn keep_fresh(&mut self, now: Now, class: Class, range: &BlockRange, checked: &VerifiedBlocks) {
        let last = Offset(range.end.0.saturating_sub(1));
        let run = self.state.partitions.get(range.partition).and_then(|found| found.runs.get(found.run_index(last)));
        let is_live = run.is_some_and(|run| run.segment == range.segment) && self.segments.is_sound(range.segment);
        for span in &checked.fresh {
            let blocks = range.blocks[span.blocks.clone()].iter();
            self.stats.cold_read_bytes += blocks.map(|block| u64::from(block.bytes)).sum::<u64>();
            if is_live {
                self.cold.cache.put_read(now, class, range, span);
            }
        }
    }

    pub(crate) fn blob_done(&mut self, now: Now, tag: BlobTag, done: BlobDone) -> Option<QueueIo> {
        let what = self.cold.under_way.remove(&tag.0)?;
        if self.failed {
            // After a WAL failure, no completion may lead to a WAL trim.
            return None;
        }
        match (what, done) {
            (BlobUse::SpillPut, BlobDone::Put(outcome)) => self.spill_put_done(now, outcome),
            // The next start cleans up after a failed delete.
            (BlobUse::Delete { slots }, BlobDone::Deleted(outcome)) => self.deleted(slots, outcome.is_ok()),
            (BlobUse::MergeRead { segment }, BlobDone::Got(got)) => self.merge_read_done(segment, got),
            (BlobUse::CompactRead { range }, BlobDone::Got(got)) => self.compaction_read_done(range, got),
            (BlobUse::MergePut, BlobDone::PutChunk(outcome)) => self.merge_put_done(outcome),
            (BlobUse::ScratchPut { number }, BlobDone::Put(outcome)) => {
                return Some(QueueIo::ScratchPut { number, is_written: outcome.is_ok() });
            }
            (BlobUse::ScratchGet(away), BlobDone::Got(got)) => {
                self.cold.scratch_bytes -= u64::from(away.bytes);
                return Some(QueueIo::ScratchGot { away, got });
            }
            (BlobUse::Reserve, BlobDone::Reserved(outcome)) => self.reserved(now, outcome),
            (BlobUse::UseReserve, BlobDone::Reserved(_)) => {}
            (what, done) => debug_assert!(false, "{what:?} was answered with {done:?}"),
        }
        None
    }

    pub(crate) fn blocks_done(&mut self, now: Now, tag: BlobTag, checked: VerifiedBlocks) -> Option<QueueIo> {
        match self.cold.under_way.remove(&tag.0) {
            Some(BlobUse::Fetch(fetch)) => {
                self.cold.lanes.iter_mut().for_each(|lane| lane.ended(tag.0, &fetch.range));
                self.keep_fresh(now, Class::Once, &fetch.range, &checked);
                while let Some(next) = self.cold.lanes.iter_mut().find_map(ReadLane::take_fitting) {
                    // Another read may have brought the blocks meanwhile.
                    if let Some(next) = self.fetch_from_cache(next) {
                        self.start_fetch(next);
                    }
                }
                return self.hand_over(now, fetch, checked);
            }
            // An error needs no report here, because the requested read meets the error again.
            Some(BlobUse::Ahead { range }) => {
                self.cold.aheads.remove(&tag.0);
                self.keep_fresh(now, Class::Ahead, &range, &checked);
            }
            // As in `blob_done`, no job goes on after a WAL failure.
            Some(BlobUse::CompactRead { .. }) if self.failed => {}
            Some(BlobUse::CompactRead { range }) => {
                let bytes = Vec::from_iter(checked.chunks.into_iter().map(|chunk| chunk.bytes)).concat();
                self.compaction_read_done(range, checked.stopped.map_or(Ok(bytes.into()), Err));
            }
            what => debug_assert!(what.is_none(), "{what:?} was answered with blocks"),
        }
        None
    }

    /// Passes a finished fetch to the part that asked for the fetch.
    fn hand_over(&mut self, now: Now, fetch: Fetch, checked: VerifiedBlocks) -> Option<QueueIo> {
        self.track_read(&fetch.range, &checked);
        let is_corrupt = checked.chunks.is_empty() && matches!(checked.stopped, Some(StorageError::Corrupt(_)));
        self.stats.corrupt_reads += u64::from(is_corrupt && fetch.connection == NOBODY);
        match fetch.ask {
            FetchPurpose::Queue { key } => return Some(QueueIo::Blocks { range: fetch.range, key, checked }),
            FetchPurpose::Ledger { offset } => {
                self.ledger_events.push_back(LedgerEvent::Read { range: fetch.range, offset, checked });
            }
            FetchPurpose::PendingFeed => return Some(QueueIo::PendingFeed { range: fetch.range, checked }),
            FetchPurpose::Mirror { key, number } => {
                self.cold.mirror_reads.push_back(MirrorRead { number, key, range: fetch.range, checked });
            }
            FetchPurpose::Owner { shard, read } => self.answer_owner(shard, read, fetch.range.end, checked),
            FetchPurpose::Compaction { .. } => self.compaction_fetched(fetch.range, checked),
            FetchPurpose::Find(read) => self.find_read_done(read, &fetch.range, checked),
            FetchPurpose::Read(_) | FetchPurpose::Search { .. } => self.fetched(now, fetch, checked),
        }
        None
    }

    fn fetched(&mut self, now: Now, fetch: Fetch, checked: VerifiedBlocks) {
        let id = fetch.range.partition;
        let Some(found) = self.state.partitions.served(id) else {
            match &fetch.ask {
                FetchPurpose::Search { time, .. } => return self.search_lost(fetch.search(), time),
                FetchPurpose::Read(read) if self.is_elsewhere(id) => {
                    return self.redirect_read(id, fetch.connection, fetch.request_id, Command::Read(read.clone()));
                }
                _ => {}
            }
            let reply = Reply::Read(Err(ReadError::NotFound));
            return self.reply_after(self.state.placement_lsn, fetch.connection, fetch.request_id, reply);
        };
        let start = match &fetch.ask {
            FetchPurpose::Read(read) => read::start_of(found, read.isolation),
            _ => found.visible_start,
        };
        let high = found.high;
        // A fully trimmed segment is deleted, so report the trim instead of the missing file.
        if checked.chunks.is_empty() && fetch.range.end <= start {
            return match fetch.ask {
                FetchPurpose::Read(_) => self.answer_fetch_error(&fetch, ReadError::OutOfRange { start, high }),
                FetchPurpose::Search { ref time, .. } => self.search(fetch.search(), time.clone(), start),
                FetchPurpose::Queue { .. }
                | FetchPurpose::Ledger { .. }
                | FetchPurpose::PendingFeed
                | FetchPurpose::Find(_)
                | FetchPurpose::Mirror { .. }
                | FetchPurpose::Owner { .. }
                | FetchPurpose::Compaction { .. } => {}
            };
        }
        let trim = |read: &Read| {
            // Cut the reply at the reader's end offset only if that is below the high watermark. A stored batch beyond
            // the high watermark is damage, which must be reported below instead of being cut off silently.
            let end = Some(read::end_of(found, read.isolation))
                .filter(|end| *end < high && !planted(Bug::ColdReadPassesStable));
            read::trim_to(&checked.chunks, read.from, end.unwrap_or(Offset(u64::MAX)), read.bytes_max as usize)
        };
        // An error truncates the reply. It is reported only if no valid batch precedes it.
        match fetch.ask {
            FetchPurpose::Read(ref read) => match trim(read) {
                Err(corrupt) => self.answer_corrupt(&fetch, corrupt),
                // The partition was trimmed during the read, and has forgotten which of these transactions were
                // aborted. Report the trim, or the reader could take aborted records for committed ones.
                Ok((chunks, _))
                    if read.from < start && read.isolation != Isolation::High && read::has_transactions(&chunks) =>
                {
                    self.answer_fetch_error(&fetch, ReadError::OutOfRange { start, high });
                }
                Ok((chunks, next)) if chunks.is_empty() && next == read.from => match checked.stopped {
                    Some(error) => self.answer_stopped(&fetch, error),
                    None => self.read_on(fetch),
                },
                // Stored bytes must not be able to trip the assertion in `answer_read`.
                Ok((_, next)) if next > high => {
                    let name = checked.chunks[0].file.to_string();
                    let at = checked.chunks[0].at;
                    let why = format!("a batch ends at offset {next}, its partition at {high}");
                    self.answer_corrupt(&fetch, Corrupt { name, at, why });
                }
                Ok((chunks, next)) => {
                    let reply = read::reply(found, read, chunks, next);
                    self.answer_read(fetch.connection, fetch.request_id, read, reply);
                    self.cold.readers.insert((id, next), 1, READERS_MIN);
                    if fetch.goes_on && checked.stopped.is_none() {
                        self.read_ahead(now, &Read { from: next, ..*read });
                    }
                }
            },
            FetchPurpose::Search { ref time, from, .. } => match locate::batches(&checked.chunks, from) {
                Err(corrupt) => self.answer_corrupt(&fetch, corrupt),
                Ok(batches) => {
                    let task = ScanFor::Time { batches, time: time.clone(), from };
                    self.look_for_time(fetch.search(), task, fetch.range.end, checked.stopped);
                }
            },
            FetchPurpose::Queue { .. }
            | FetchPurpose::Ledger { .. }
            | FetchPurpose::PendingFeed
            | FetchPurpose::Find(_)
            | FetchPurpose::Mirror { .. }
            | FetchPurpose::Owner { .. }
            | FetchPurpose::Compaction { .. } => {}
        }
    }

    /// Continues a read after blocks that held no records at or beyond its offset, because of an offset gap.
    fn read_on(&mut self, fetch: Fetch) {
        let FetchPurpose::Read(read) = fetch.ask else { return };
        let Some(partition) = self.state.partitions.get(read.partition) else { return };
        let end = read::end_of(partition, read.isolation);
        let from = fetch.range.end.min(end).max(read.from);
        let range = read::blocks_from(partition, &self.segments, from, u64::from(read.bytes_max));
        if let Some(range) = range.filter(|_| from < end) {
            return self.fetch(Fetch { range, ask: FetchPurpose::Read(Read { from, ..read }), ..fetch });
        }
        let read = Read { from, ..read };
        let reply = read::from_tail(partition, &self.tail, &read);
        self.answer_read(fetch.connection, fetch.request_id, &read, reply);
    }

    /// Continues a search by timestamp at `from`.
    pub(super) fn search(&mut self, search: Search, mut time: TimeSearch, from: Offset) {
        let Some(found) = self.state.partitions.served(search.partition) else {
            return self.search_lost(search, &time);
        };
        let start = found.visible_start;
        // The largest timestamp can be anywhere, so that search always considers the whole partition.
        let from = if matches!(time, TimeSearch::Largest { .. }) { start } else { from.max(start) };
        match locate::step(found, &self.tail, &self.segments, &mut time, from) {
            locate::Step::Done(found) => self.answer_search(search, found),
            locate::Step::Batch(batch, header) => {
                let task = ScanFor::Time { batches: vec![(batch, header)], time, from };
                self.look_for_time(search, task, header.next_offset(), None);
            }
            locate::Step::Block(range) => {
                let Search { connection, request_id, end, .. } = search;
                self.fetch(Fetch {
                    connection,
                    request_id,
                    range,
                    ask: FetchPurpose::Search { time, from, end },
                    goes_on: false,
                });
            }
        }
    }

    /// Sends a read reply, and sets the watch if the reader has caught up.
    pub(in crate::journal) fn answer_read(
        &mut self,
        connection: ConnectionId,
        request_id: RequestId,
        read: &Read,
        mut reply: ReadReply,
    ) {
        if let Some(history) = self.state.sites().history(read.partition)
            && let Some(partition) = self.state.partitions.get(read.partition)
        {
            Released { history, stable: reply.stable, transactions: partition.transactions.as_deref() }
                .hide(&mut reply);
        }
        let next = reply.next;
        assert!(
            reply.chunks.is_empty() || next <= reply.high || any_planted(),
            "nothing is sent beyond the durable mark"
        );
        self.stats.read_bytes += reply.bytes as u64;
        // An operator's look is no traffic. Otherwise one search would make every unused topic seem used.
        if reply.bytes > 0 && !connection.is_internal() {
            let count = self.state.sites().offsets_between(read.partition, read.from, next);
            self.count_read(read.partition, count, reply.bytes);
            self.trace(read.partition, trace::Step::of(trace::Event::Delivered, connection), read.from.0..next.0, None);
        }
        if let Some(watch) = read.watch
            && let Some(partition) = self.state.partitions.get(read.partition)
            && next >= read::end_of(partition, read.isolation)
        {
            self.watch(read.partition, next, connection, watch);
        }
        self.reply_now(connection, request_id, Reply::Read(Ok(reply)));
    }

    fn answer_stopped(&mut self, fetch: &Fetch, error: StorageError) {
        match error {
            StorageError::Corrupt(corrupt) => self.answer_corrupt(fetch, corrupt),
            _ => self.answer_fetch_error(fetch, ReadError::Storage),
        }
    }

    fn answer_corrupt(&mut self, fetch: &Fetch, corrupt: Corrupt) {
        self.stats.corrupt_reads += 1;
        self.answer_fetch_error(fetch, ReadError::Corrupt(corrupt));
    }

    fn answer_fetch_error(&mut self, fetch: &Fetch, error: ReadError) {
        match (&fetch.ask, error) {
            (
                FetchPurpose::Queue { .. }
                | FetchPurpose::Ledger { .. }
                | FetchPurpose::PendingFeed
                | FetchPurpose::Find(_)
                | FetchPurpose::Mirror { .. }
                | FetchPurpose::Owner { .. }
                | FetchPurpose::Compaction { .. },
                _,
            ) => {
                debug_assert!(false, "a fetch without a connection reports its error through hand_over")
            }
            (FetchPurpose::Read(_), error) => {
                self.reply_now(fetch.connection, fetch.request_id, Reply::Read(Err(error)))
            }
            (FetchPurpose::Search { .. }, ReadError::Corrupt(corrupt)) => {
                self.end_search(fetch.search(), Err(LocateError::Corrupt(corrupt)));
            }
            (FetchPurpose::Search { .. }, _) => self.end_search(fetch.search(), Err(LocateError::Storage)),
        }
    }
}
