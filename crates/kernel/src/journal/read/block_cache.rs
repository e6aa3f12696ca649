// SPDX-License-Identifier: Apache-2.0
//! The shard's one cache of verified blocks, for every kind of reader.
//!
//! Owns: which blocks stay in memory, and how much memory they count for. Must not know: who reads, or how blocks are
//! read.
//!
//! The cache keeps whole *buffers*: a WAL frame from a spill, or the result of one read. A block is a slice of its
//! buffer, so the cache counts and evicts only buffers. The policy is 2Q (Johnson and Shasha, VLDB 1994), with one more
//! class for read-ahead:
//!
//! | class | holds | bound | at the bound |
//! |---|---|---|---|
//! | `Ahead` | prefetched blocks, until a reader reaches the last one | 1/2, 64 MiB | skips the prefetch |
//! | `Once` | blocks after their first read from storage | 1/4, 16 MiB | evicts the oldest, and remembers its keys |
//! | `Main` | large batches of spills, and remembered blocks | the rest | evicts the least recently used |
//!
//! A scan passes through the first two classes, and so cannot flush the third. Evicted frames serve new frames
//! (`write/spare_bodies.rs`), and meanwhile take the unused part of the budget and a quarter more.
//!
//! Invariant: a key names its segment, and a segment never changes. No read can therefore be stale, and trims, merges
//! and deletes drop blocks only to free memory.

use crate::format::v1::segment::{Block, BlockLocation, SHARED};
use crate::journal::write::spare_bodies::SpareBodies;
use crate::log::read::{BlockRange, StoredBlocks};
use bytes::Bytes;
use model::limits::PAGE_BYTES;
use model::{Now, Offset, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const AHEAD_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// A scan cycles through this much memory. More would only push the scan's own buffers out of the processor's cache.
const ONCE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Prefetched blocks are safe from other prefetches for this long.
const KEPT_US: u64 = 1_000_000;
/// An idle shard returns its memory after this time.
const UNUSED_US_MAX: u64 = 300_000_000;
/// The cache keeps this part of its budget while the node is short of memory, so that read-ahead goes on.
const PRESSED_PART: u64 = 4;
/// Recycled frame buffers may exceed the budget by a quarter. By default that is the size of the tail, which is the
/// most that one spill evicts.
const SPARE_PART: u64 = 4;
/// The memory overhead of a block: its entry in `blocks`, assuming half-filled B-tree nodes, and its key in its buffer.
const BLOCK_ENTRY_BYTES: u64 = 160;

/// A block's partition, first offset, segment and place. The order serves [`BlockCache::forget`].
type Key = (PartitionId, Offset, u64, BlockLocation);

fn key(range: &BlockRange, block: &Block) -> Key {
    match range.shift {
        None => (range.partition, block.first_offset, range.segment, block.place),
        // All queues that repeat a shared run use one copy, with the stored offsets.
        Some(_) => (SHARED, Offset(0), range.segment, block.place),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) enum Class {
    Ahead,
    Once,
    Main,
}

/// A new buffer, by its origin.
enum Source {
    Frame(Bytes),
    Read(Bytes),
}

#[derive(Debug)]
struct Buffer {
    bytes: Bytes,
    /// The whole allocation and the entries, however few blocks are left.
    charged_bytes: u64,
    /// The blocks that arrived with the buffer, all of one segment.
    keys: Vec<Key>,
    /// The number of entries in `blocks` that still point here.
    live_count: usize,
    class: Class,
    /// Only frames are recycled. The buffers of a scan would rarely fit a frame, and would only take up memory.
    is_frame: bool,
    turn: u64,
    used_us: u64,
}

/// The buffers of one class.
#[derive(Debug, Default)]
struct EvictionQueue {
    /// Buffer numbers by turn. The first buffer leaves first.
    buffers: BTreeMap<u64, u64>,
    bytes: u64,
}

/// A set that keeps its newest members: one full generation, and the generation that is filling.
#[derive(Debug)]
pub(in crate::journal) struct Recent<T> {
    young: BTreeSet<T>,
    old: BTreeSet<T>,
    young_weight: u64,
}

impl<T: Ord> Recent<T> {
    pub(in crate::journal) fn new() -> Recent<T> {
        Recent { young: BTreeSet::new(), old: BTreeSet::new(), young_weight: 0 }
    }

    /// Adds a member. A generation is full at `weight_max`.
    pub(in crate::journal) fn insert(&mut self, member: T, weight: u64, weight_max: u64) {
        if self.young_weight >= weight_max {
            (self.old, self.young_weight) = (std::mem::take(&mut self.young), 0);
        }
        self.young.insert(member);
        self.young_weight += weight;
    }

    pub(in crate::journal) fn remove(&mut self, member: &T) -> bool {
        self.young.remove(member) | self.old.remove(member)
    }
}

#[derive(Debug)]
pub(in crate::journal) struct BlockCache {
    /// Each block's buffer, and the block's position there.
    blocks: BTreeMap<Key, (u64, usize)>,
    buffers: BTreeMap<u64, Buffer>,
    queues: [EvictionQueue; 3],
    /// The blocks that have left `Once`: at most a budget's worth, and one for each page of the budget.
    remembered: Recent<Key>,
    turn_last: u64,
    /// The latest time that the cache has seen. Most readers have no clock.
    now_us: u64,
    budget_bytes: u64,
    is_pressed: bool,
    spare: SpareBodies,
}

impl BlockCache {
    pub(in crate::journal) fn new(budget_bytes: u64) -> BlockCache {
        BlockCache {
            blocks: BTreeMap::new(),
            buffers: BTreeMap::new(),
            queues: Default::default(),
            remembered: Recent::new(),
            turn_last: 0,
            now_us: 0,
            budget_bytes,
            is_pressed: false,
            spare: SpareBodies::default(),
        }
    }

    pub(in crate::journal) fn bytes(&self) -> u64 {
        self.queues.iter().map(|queue| queue.bytes).sum()
    }

    pub(in crate::journal) fn set_budget(&mut self, budget_bytes: u64) {
        self.budget_bytes = budget_bytes;
        self.shrink();
    }

    pub(in crate::journal) fn set_pressure(&mut self, is_pressed: bool) {
        self.is_pressed = is_pressed;
        self.shrink();
    }

    /// True if the cache holds every block of the range.
    pub(super) fn covers(&self, range: &BlockRange) -> bool {
        range.blocks.iter().all(|block| self.blocks.contains_key(&key(range, block)))
    }

    /// The cached parts of the range, in order.
    pub(in crate::journal) fn find(&self, range: &BlockRange) -> Vec<StoredBlocks> {
        let mut found: Vec<(u64, Range<usize>, Range<usize>)> = Vec::new();
        for (index, block) in range.blocks.iter().enumerate() {
            let Some(&(number, pos)) = self.blocks.get(&key(range, block)) else { continue };
            let end = pos + block.bytes as usize;
            match found.last_mut() {
                Some((of, blocks, bytes))
                    if (*of, blocks.end, bytes.end) == (number, index, pos)
                        && block.continues(&range.blocks[index - 1]) =>
                {
                    (blocks.end, bytes.end) = (index + 1, end);
                }
                _ => found.push((number, index..index + 1, pos..end)),
            }
        }
        let span = |(number, blocks, bytes)| StoredBlocks { blocks, bytes: self.buffers[&number].bytes.slice(bytes) };
        found.into_iter().map(span).collect()
    }

    /// Records that a reader gets these blocks.
    pub(super) fn track_use(&mut self, range: &BlockRange) {
        for key in range.blocks.iter().map(|block| key(range, block)) {
            let Some(&(number, _)) = self.blocks.get(&key) else { continue };
            let buffer = &self.buffers[&number];
            match buffer.class {
                Class::Ahead if buffer.keys.last() == Some(&key) => self.requeue(number, Class::Once),
                Class::Main if buffer.turn != self.turn_last || buffer.used_us != self.now_us => {
                    self.requeue(number, Class::Main);
                }
                // A hit in `Once` does not promote the buffer. One reader often needs a block several times, so the hit
                // does not show that the block is popular.
                Class::Ahead | Class::Once | Class::Main => {}
            }
        }
        self.shrink();
    }

    /// Keeps the result of one read from storage.
    pub(super) fn put_read(&mut self, now: Now, class: Class, range: &BlockRange, span: &StoredBlocks) {
        self.now_us = now.mono_us;
        let blocks = &range.blocks[span.blocks.clone()];
        let Some((first, last)) = blocks.first().zip(blocks.last()) else { return };
        // Promote blocks that were evicted recently and are now read again. Test only the last block: a slow scan
        // re-reads the block where its previous read stopped, and must not be taken for a second reader.
        let class = if self.remembered.remove(&key(range, last)) { Class::Main } else { class };
        let places = blocks.iter().map(|block| (key(range, block), (block.pos() - first.pos()) as usize));
        // The allocation can be larger than the slice: a read of encrypted data includes whole pages at both ends, and
        // space for each page's authentication tag.
        let allocated_bytes = span.bytes.len() + span.bytes.len() / 64 + 2 * PAGE_BYTES;
        self.put(class, Source::Read(span.bytes.clone()), allocated_bytes, places.collect());
    }

    /// Keeps a spilled frame. Each range has one block, which lies at the given position of the frame's body.
    ///
    /// Refuses a frame if the blocks fill less than half of its allocation.
    pub(in crate::journal) fn put_frame(
        &mut self,
        body: &Bytes,
        allocated_bytes: usize,
        blocks: &[(BlockRange, usize)],
    ) {
        if 2 * blocks.iter().map(|(range, _)| range.bytes() as usize).sum::<usize>() >= allocated_bytes {
            let places = blocks.iter().map(|(range, pos)| (key(range, &range.blocks[0]), *pos));
            self.put(Class::Main, Source::Frame(body.clone()), allocated_bytes, places.collect());
        }
    }

    /// Takes memory that has become free, for a later frame.
    pub(in crate::journal) fn recycle(&mut self, body: Bytes) {
        self.spare.keep(body);
        self.shrink_spare();
    }

    /// Returns an empty buffer for a frame that begins with a large batch.
    pub(in crate::journal) fn new_body(&mut self, bytes: usize) -> Vec<u8> {
        self.spare.take(bytes)
    }

    /// Evicts old prefetches until `more_bytes` fit beside the others. Returns false if they cannot fit.
    pub(super) fn free_capacity_ahead(&mut self, now: Now, more_bytes: u64) -> bool {
        while self.queue(Class::Ahead).bytes + more_bytes > self.bytes_max(Class::Ahead) {
            match self.first(Class::Ahead) {
                Some(number) if self.buffers[&number].used_us + KEPT_US <= now.mono_us => self.evict(number),
                _ => return false,
            }
        }
        true
    }

    /// Drops the buffers that nobody has used for a long time.
    pub(in crate::journal) fn expire(&mut self, now: Now) {
        self.now_us = now.mono_us;
        self.spare.expire();
        for class in [Class::Ahead, Class::Once, Class::Main] {
            while let Some(number) = self.first(class)
                && self.buffers[&number].used_us + UNUSED_US_MAX <= now.mono_us
            {
                self.evict(number);
            }
        }
    }

    /// Drops a partition's blocks that begin within `offsets`.
    pub(in crate::journal) fn forget(&mut self, partition: PartitionId, offsets: Range<Offset>) {
        if self.blocks.is_empty() {
            return;
        }
        let least = (partition, offsets.start, 0, BlockLocation::LEAST);
        while let Some((&key, &(number, _))) = self.blocks.range(least..).next()
            && (key.0, key.1) < (partition, offsets.end)
        {
            self.blocks.remove(&key);
            self.release(number);
        }
    }

    /// Drops all blocks of a segment, also the shared blocks and the term pages.
    pub(in crate::journal) fn forget_segment(&mut self, segment: u64) {
        let of_segment = self.buffers.iter().filter(|(_, buffer)| buffer.keys[0].2 == segment);
        for number in of_segment.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.evict(number);
        }
    }

    fn bytes_max(&self, class: Class) -> u64 {
        let all_bytes = if self.is_pressed { self.budget_bytes / PRESSED_PART } else { self.budget_bytes };
        match class {
            Class::Ahead => (all_bytes / 2).min(AHEAD_BYTES_MAX),
            Class::Once => (all_bytes / 4).min(ONCE_BYTES_MAX),
            Class::Main => all_bytes,
        }
    }

    fn queue(&self, class: Class) -> &EvictionQueue {
        &self.queues[class as usize]
    }

    fn first(&self, class: Class) -> Option<u64> {
        self.queue(class).buffers.values().next().copied()
    }

    fn put(&mut self, class: Class, source: Source, allocated_bytes: usize, places: Vec<(Key, usize)>) {
        let is_frame = matches!(source, Source::Frame(_));
        let (Source::Frame(bytes) | Source::Read(bytes)) = source;
        let charged_bytes = allocated_bytes as u64 + places.len() as u64 * BLOCK_ENTRY_BYTES;
        let keys: Vec<Key> = places.iter().map(|(key, _)| *key).collect();
        if keys.is_empty() || charged_bytes > self.bytes_max(Class::Main) {
            return;
        }
        if class == Class::Once && charged_bytes > self.bytes_max(class) {
            return self.remember(&keys, charged_bytes);
        }
        self.turn_last += 1;
        let number = self.turn_last;
        let used_us = self.now_us;
        let buffer =
            Buffer { bytes, charged_bytes, live_count: keys.len(), keys, class, is_frame, turn: number, used_us };
        self.buffers.insert(number, buffer);
        self.queues[class as usize].buffers.insert(number, number);
        self.queues[class as usize].bytes += charged_bytes;
        for (key, pos) in places {
            // Two readers may have missed the same block.
            if let Some((other, _)) = self.blocks.insert(key, (number, pos)) {
                self.release(other);
            }
        }
        self.shrink();
    }

    /// Moves a buffer to the end of a queue.
    fn requeue(&mut self, number: u64, class: Class) {
        let Some(buffer) = self.buffers.get_mut(&number) else { return };
        let queue = &mut self.queues[buffer.class as usize];
        queue.buffers.remove(&buffer.turn);
        queue.bytes -= buffer.charged_bytes;
        self.turn_last += 1;
        (buffer.class, buffer.turn, buffer.used_us) = (class, self.turn_last, self.now_us);
        let queue = &mut self.queues[class as usize];
        queue.buffers.insert(buffer.turn, number);
        queue.bytes += buffer.charged_bytes;
    }

    fn shrink(&mut self) {
        for class in [Class::Ahead, Class::Once, Class::Main] {
            let counted_bytes =
                |cache: &BlockCache| if class == Class::Main { cache.bytes() } else { cache.queue(class).bytes };
            while counted_bytes(self) > self.bytes_max(class)
                && let Some(number) = self.first(class)
            {
                if class == Class::Once {
                    let Buffer { keys, charged_bytes, .. } = &self.buffers[&number];
                    self.remember(&keys.clone(), *charged_bytes);
                }
                self.evict(number);
            }
        }
        self.shrink_spare();
    }

    fn shrink_spare(&mut self) {
        let bytes_max = self.bytes_max(Class::Main);
        self.spare.shrink((bytes_max + bytes_max / SPARE_PART).saturating_sub(self.bytes()));
    }

    fn remember(&mut self, keys: &[Key], charged_bytes: u64) {
        let weight = charged_bytes / keys.len() as u64;
        let weight_max = self.bytes_max(Class::Main) / 2;
        for key in keys {
            self.remembered.insert(*key, weight.max(PAGE_BYTES as u64), weight_max);
        }
    }

    /// Counts one block less for a buffer, and evicts the buffer once none is left.
    fn release(&mut self, number: u64) {
        let Some(buffer) = self.buffers.get_mut(&number) else { return };
        buffer.live_count -= 1;
        if buffer.live_count == 0 {
            self.evict(number);
        }
    }

    fn evict(&mut self, number: u64) {
        let Some(buffer) = self.buffers.remove(&number) else { return };
        let queue = &mut self.queues[buffer.class as usize];
        queue.buffers.remove(&buffer.turn);
        queue.bytes -= buffer.charged_bytes;
        for key in &buffer.keys {
            if self.blocks.get(key).is_some_and(|(of, _)| *of == number) {
                self.blocks.remove(key);
            }
        }
        if buffer.is_frame {
            self.recycle(buffer.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const BLOCK_BYTES: usize = 10_000;
    /// The memory charge of a frame with one block.
    const FRAME_BYTES: u64 = BLOCK_BYTES as u64 + BLOCK_ENTRY_BYTES;

    fn at(ms: u64) -> Now {
        Now { mono_us: ms * 1000, wall_ms: ms }
    }

    /// Blocks of one record each. Each partition has a segment of its own.
    fn range(partition: u64, offsets: Range<u64>) -> BlockRange {
        let block = |offset| Block {
            first_offset: Offset(offset),
            place: BlockLocation::own(offset * BLOCK_BYTES as u64).unwrap(),
            bytes: BLOCK_BYTES as u32,
            crc: 0,
            max_timestamp_ms: 0,
        };
        let end = Offset(offsets.end);
        let blocks = offsets.map(block).collect();
        BlockRange { partition: PartitionId(partition), segment: partition, blocks, end, shift: None }
    }

    fn content(range: &BlockRange, blocks: Range<usize>) -> Bytes {
        let block = |block: &Block| vec![(block.first_offset.0 * 3 + range.segment) as u8; BLOCK_BYTES];
        range.blocks[blocks].iter().map(block).collect::<Vec<_>>().concat().into()
    }

    fn put(cache: &mut BlockCache, now: Now, class: Class, range: &BlockRange) {
        let blocks = 0..range.blocks.len();
        cache.put_read(now, class, range, &StoredBlocks { bytes: content(range, blocks.clone()), blocks });
    }

    fn spill(cache: &mut BlockCache, partition: u64, offsets: Range<u64>) {
        for one in offsets.map(|offset| range(partition, offset..offset + 1)) {
            cache.put_frame(&content(&one, 0..1), BLOCK_BYTES, &[(one, 0)]);
        }
    }

    /// Reads block by block, and returns the number of hits.
    fn scan(cache: &mut BlockCache, partition: u64, offsets: Range<u64>) -> usize {
        let mut hit_count = 0;
        for one in offsets.map(|offset| range(partition, offset..offset + 1)) {
            if cache.covers(&one) {
                hit_count += 1;
            } else {
                put(cache, at(0), Class::Once, &one);
            }
            cache.track_use(&one);
        }
        hit_count
    }

    #[test]
    fn a_long_scan_leaves_the_spilled_blocks_even_if_the_scan_repeats() {
        let mut cache = BlockCache::new(100 * FRAME_BYTES);
        spill(&mut cache, 1, 0..70);
        assert_eq!((scan(&mut cache, 2, 0..300), scan(&mut cache, 2, 0..300)), (0, 0));
        assert_eq!(scan(&mut cache, 1, 0..70), 70);
    }

    #[test]
    fn blocks_that_are_read_twice_displace_the_least_recently_used() {
        let mut cache = BlockCache::new(100 * FRAME_BYTES);
        spill(&mut cache, 1, 0..100);
        scan(&mut cache, 1, 0..10);
        let hit_counts = [(); 3].map(|()| scan(&mut cache, 2, 0..30));
        assert_eq!((hit_counts[0], hit_counts[2]), (0, 30));
        assert!(cache.covers(&range(1, 0..10)) && !cache.covers(&range(1, 10..11)));
    }

    #[test]
    fn a_frame_costs_its_allocation_until_its_last_block_is_gone() {
        let mut cache = BlockCache::new(1 << 20);
        let body = Bytes::from(vec![0; 3 * BLOCK_BYTES]);
        let blocks = [(range(1, 0..1), 0), (range(2, 0..1), BLOCK_BYTES)];
        cache.put_frame(&body, 4 * BLOCK_BYTES + 1, &blocks);
        assert_eq!(cache.bytes(), 0, "more than half would be waste");
        cache.put_frame(&body, 4 * BLOCK_BYTES, &blocks);
        cache.forget(PartitionId(1), Offset(0)..Offset(1));
        assert_eq!(cache.bytes(), 4 * BLOCK_BYTES as u64 + 2 * BLOCK_ENTRY_BYTES);
        cache.forget(PartitionId(2), Offset(0)..Offset(1));
        assert!(cache.bytes() == 0 && body.is_unique());
    }

    #[test]
    fn a_prefetch_is_safe_for_a_second_or_until_its_reader_has_come() {
        let mut cache = BlockCache::new(12 * FRAME_BYTES);
        put(&mut cache, at(0), Class::Ahead, &range(1, 0..2));
        put(&mut cache, at(0), Class::Ahead, &range(2, 0..2));
        cache.track_use(&range(1, 0..1));
        assert!(!cache.free_capacity_ahead(at(999), FRAME_BYTES));
        cache.track_use(&range(1, 1..2));
        assert!(cache.free_capacity_ahead(at(999), FRAME_BYTES) && cache.covers(&range(2, 0..2)));
        assert!(cache.free_capacity_ahead(at(1_000), 5 * FRAME_BYTES) && !cache.covers(&range(2, 0..1)));
    }

    proptest! {
        #[test]
        fn the_cache_keeps_its_bound_and_returns_the_bytes_that_it_got(
            budget_bytes in 0..30 * FRAME_BYTES,
            steps in prop::collection::vec((0..9, 1..3u64, 0..12u64, 1..4u64), 0..40),
        ) {
            let mut cache = BlockCache::new(budget_bytes);
            for (kind, partition, from, count) in steps {
                let asked = range(partition, from..from + count);
                match kind {
                    0 | 1 => put(&mut cache, at(0), Class::Once, &asked),
                    2 => put(&mut cache, at(0), Class::Ahead, &asked),
                    3 | 4 => spill(&mut cache, partition, from..from + count),
                    5 => cache.track_use(&asked),
                    6 => cache.set_pressure(count == 1),
                    7 => cache.forget(asked.partition, Offset(from)..asked.end),
                    _ => cache.forget_segment(asked.segment),
                }
                let found = cache.find(&asked);
                let found_count: usize = found.iter().map(|span| span.blocks.len()).sum();
                assert_eq!(cache.covers(&asked), found_count == asked.blocks.len());
                assert!(found.iter().all(|span| span.bytes == content(&asked, span.blocks.clone())));
                assert!(kind < 7 || found.is_empty());
                assert!(cache.bytes() <= budget_bytes / if cache.is_pressed { PRESSED_PART } else { 1 });
                assert_eq!(cache.bytes(), cache.buffers.values().map(|buffer| buffer.charged_bytes).sum::<u64>());
                assert_eq!(cache.blocks.len(), cache.buffers.values().map(|buffer| buffer.live_count).sum::<usize>());
            }
        }
    }
}
