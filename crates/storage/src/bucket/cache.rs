// SPDX-License-Identifier: Apache-2.0
//! Reads blobs from the bucket in large chunks, and keeps the most recently used chunks in memory.
//!
//! Owns: the size of a chunk, and the bound on held and arriving chunks together.
//! Must not know: the contents of blobs. The reader checks the bytes, and calls `forget` after damage.
//!
//! A download can damage bytes, and the cache would serve them until somebody reports the damage. A reader that cannot
//! report it, such as a merge, therefore reads past the cache.
//!
//! A request costs the same money and nearly the same time for 64 KiB as for 4 MiB. The cache avoids the disk, so that
//! old records never compete with the WAL's syncs. An answer is a copy, because a slice would pin its whole chunk.

use super::blobs::exact_read;
use super::names;
use super::retry::Retrier;
use super::store::{Answer, Outcome, Request, Span, StoreClient, StoreRequestId};
use crate::encrypted::Cipher;
use bytes::Bytes;
use model::Corrupt;
use model::storage::{BlobDone, BlobName, BlobTag, StorageError};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

const CHUNK_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// A small cache gets smaller chunks, so that this many readers do not evict each other's chunks.
const CHUNK_COUNT_MIN: u64 = 64;
/// Further downloads wait. The shards bound the number of waiting reads.
const DOWNLOADS_MAX: usize = 16;
/// A read fails after this long an outage, well before a client's own timeout.
const TIMEOUT_US: u64 = 3_000_000;

/// A node's reads from the bucket.
#[derive(Debug)]
pub struct ReadCache {
    chunk_bytes: u64,
    bytes_max: u64,
    /// Each chunk with the number of its last use.
    held: BTreeMap<ChunkKey, (u64, Bytes)>,
    by_use: BTreeMap<u64, ChunkKey>,
    use_count: u64,
    /// The reads that wait for each queued or arriving chunk.
    wanted: BTreeMap<ChunkKey, Vec<u64>>,
    queue: VecDeque<Download>,
    downloads: Retrier<Download>,
    reads: BTreeMap<u64, Read>,
    read_count: u64,
    done: VecDeque<(BlobTag, BlobDone)>,
    stats: CacheStats,
    cipher: Cipher,
}

/// Statistics for metrics. Hits and misses count chunks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheStats {
    pub held_bytes: u64,
    pub hits: u64,
    pub misses: u64,
}

/// A blob, and the position at which the chunk starts.
type ChunkKey = (BlobName, u64);

#[derive(Clone, Copy, Debug)]
enum Download {
    Chunk(ChunkKey),
    /// One read of [`ReadCache::get_uncached`]. The position and the length are those of the clear text.
    Uncached {
        tag: BlobTag,
        name: BlobName,
        at: u64,
        len: u32,
    },
}

#[derive(Debug)]
struct Read {
    tag: BlobTag,
    /// The blob, and the position and the length of the wanted clear text.
    wanted: (BlobName, u64, u32),
    at: u64,
    buffer: Vec<u8>,
    missing_bytes: usize,
}

impl ReadCache {
    pub fn new(seed: u64, bytes_max: u64) -> ReadCache {
        ReadCache {
            chunk_bytes: (bytes_max / CHUNK_COUNT_MIN).clamp(1, CHUNK_BYTES_MAX),
            bytes_max,
            held: BTreeMap::new(),
            by_use: BTreeMap::new(),
            use_count: 0,
            wanted: BTreeMap::new(),
            queue: VecDeque::new(),
            downloads: Retrier::new(seed, TIMEOUT_US),
            reads: BTreeMap::new(),
            read_count: 0,
            done: VecDeque::new(),
            stats: CacheStats::default(),
            cipher: Cipher::default(),
        }
    }

    /// Makes reads decrypt. The cache itself holds the stored bytes.
    pub fn with_cipher(self, cipher: &Cipher) -> ReadCache {
        ReadCache { cipher: cipher.clone(), ..self }
    }

    /// Reads exactly `len` bytes at `at`, like `BlobOp::Get`. An outage of the bucket gives `StorageError::Io`.
    pub fn get(&mut self, tag: BlobTag, name: BlobName, at: u64, len: u32) {
        if len == 0 {
            return self.done.push_back((tag, BlobDone::Got(Ok(Bytes::new()))));
        }
        self.read_count += 1;
        let read = self.read_count;
        let wanted = (name, at, len);
        let (at, len) = self.cipher.stored_range(at, len);
        self.reads.insert(read, Read { tag, wanted, at, buffer: vec![0; len as usize], missing_bytes: len as usize });
        for chunk in self.chunks(name, at..at + u64::from(len)) {
            if let Some(bytes) = self.remove(chunk) {
                self.stats.hits += 1;
                self.fill(read, chunk, &bytes);
                self.hold(chunk, bytes);
            } else {
                self.stats.misses += 1;
                if !self.wanted.contains_key(&chunk) {
                    self.queue.push_back(Download::Chunk(chunk));
                }
                self.wanted.entry(chunk).or_default().push(read);
            }
        }
    }

    /// Like [`ReadCache::get`], but downloads just these bytes, and neither uses nor keeps a chunk.
    pub fn get_uncached(&mut self, tag: BlobTag, name: BlobName, at: u64, len: u32) {
        if len == 0 {
            return self.done.push_back((tag, BlobDone::Got(Ok(Bytes::new()))));
        }
        self.queue.push_back(Download::Uncached { tag, name, at, len });
    }

    /// Drops the chunks that hold these positions.
    pub fn forget(&mut self, name: BlobName, range: Range<u64>) {
        let (at, len) =
            self.cipher.stored_range(range.start, u32::try_from(range.end - range.start).unwrap_or(u32::MAX));
        for chunk in self.chunks(name, at..at + u64::from(len)) {
            self.remove(chunk);
        }
    }

    pub fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
        self.done.pop_front()
    }

    pub fn stats(&self) -> CacheStats {
        self.stats
    }

    fn chunks(&self, name: BlobName, range: Range<u64>) -> impl Iterator<Item = ChunkKey> + use<> {
        let first = range.start - range.start % self.chunk_bytes;
        (first..range.end).step_by(self.chunk_bytes as usize).map(move |at| (name, at))
    }

    fn hold(&mut self, chunk: ChunkKey, bytes: Bytes) {
        self.use_count += 1;
        self.stats.held_bytes += bytes.len() as u64;
        self.by_use.insert(self.use_count, chunk);
        self.held.insert(chunk, (self.use_count, bytes));
    }

    fn remove(&mut self, chunk: ChunkKey) -> Option<Bytes> {
        let (last_use, bytes) = self.held.remove(&chunk)?;
        self.by_use.remove(&last_use);
        self.stats.held_bytes -= bytes.len() as u64;
        Some(bytes)
    }

    /// Copies a chunk's share into a read, and answers the read once it is complete.
    fn fill(&mut self, number: u64, (name, chunk_at): ChunkKey, bytes: &[u8]) {
        let Some(read) = self.reads.get_mut(&number) else { return };
        let from = read.at.max(chunk_at);
        let to = (read.at + read.buffer.len() as u64).min(chunk_at + self.chunk_bytes);
        let Some(share) = bytes.get((from - chunk_at) as usize..(to - chunk_at) as usize) else {
            let at = chunk_at + bytes.len() as u64;
            let why = "the object ends inside a read".to_owned();
            return self.answer(number, Err(StorageError::Corrupt(Corrupt { name: names::blob(name), at, why })));
        };
        read.buffer[(from - read.at) as usize..][..share.len()].copy_from_slice(share);
        read.missing_bytes -= share.len();
        if read.missing_bytes == 0 {
            self.answer(number, Ok(()));
        }
    }

    fn answer(&mut self, number: u64, outcome: Result<(), StorageError>) {
        if let Some(Read { tag, wanted: (name, at, len), buffer, .. }) = self.reads.remove(&number) {
            let got = self.cipher.open_exact(name, at, len, outcome.map(|()| buffer.into()));
            self.done.push_back((tag, BlobDone::Got(got)));
        }
    }

    fn start_downloads(&mut self) {
        while self.downloads.len() < DOWNLOADS_MAX
            && let Some(download) = self.queue.pop_front()
        {
            let (name, (at, len)) = match download {
                Download::Chunk((name, at)) => (name, (at, self.chunk_bytes as u32)),
                Download::Uncached { name, at, len, .. } => (name, self.cipher.stored_range(at, len)),
            };
            self.downloads.send(download, Request::Get { key: names::blob(name), span: Span::Range { at, len } });
        }
        while self.stats.held_bytes + self.downloads.len() as u64 * self.chunk_bytes > self.bytes_max
            && let Some((_, oldest)) = self.by_use.first_key_value()
        {
            self.remove(*oldest);
        }
    }
}

impl StoreClient for ReadCache {
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.start_downloads();
        self.downloads.poll_request(now_us)
    }

    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) {
        let Some(settled) = self.downloads.handle_outcome(now_us, id, outcome) else { return };
        let chunk = match settled.tag {
            Download::Chunk(chunk) => chunk,
            Download::Uncached { tag, name, at, len } => {
                let (stored_at, stored_len) = self.cipher.stored_range(at, len);
                let stored = exact_read(name, stored_at, stored_len, settled.outcome);
                return self.done.push_back((tag, BlobDone::Got(self.cipher.open_exact(name, at, len, stored))));
            }
        };
        let name = settled.request.key().to_owned();
        let reads = self.wanted.remove(&chunk).unwrap_or_default();
        let error = match settled.outcome {
            Ok(Answer::Object { bytes, .. }) => {
                reads.into_iter().for_each(|read| self.fill(read, chunk, &bytes));
                return self.hold(chunk, bytes);
            }
            Ok(_) => StorageError::Missing { name },
            Err(error) => StorageError::Io { name, why: error.to_string() },
        };
        reads.into_iter().for_each(|read| self.answer(read, Err(error.clone())));
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.downloads.poll_timeout()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::memory::{MemoryStore, run};
    use crate::bucket::store::StoreError;
    use crate::suite::blobs::segment;
    use proptest::prelude::*;

    /// Gives chunks of 10 bytes.
    const BYTES_MAX: u64 = 640;

    fn store_of(object: &[u8]) -> MemoryStore {
        let mut store = MemoryStore::new();
        store.objects.insert(names::blob(segment(1)), Bytes::copy_from_slice(object));
        store
    }

    fn read(cache: &mut ReadCache, store: &mut MemoryStore, at: u64, len: u32) -> BlobDone {
        cache.get(BlobTag(0), segment(1), at, len);
        store.serve(0, cache);
        cache.poll_done().unwrap().1
    }

    proptest! {
        #[test]
        fn reads_of_any_size_return_the_stored_bytes_within_the_bound(
            reads in prop::collection::vec((0..2_000usize, 1..900usize), 1..20),
        ) {
            let object: Vec<u8> = (0..1_995u32).map(|at| (at % 251) as u8).collect();
            let mut cache = ReadCache::new(1, BYTES_MAX);
            let mut store = store_of(&object);
            for (at, len) in reads {
                let BlobDone::Got(got) = read(&mut cache, &mut store, at as u64, len as u32) else { panic!() };
                prop_assert_eq!(got.as_deref().ok(), object.get(at..at + len));
                prop_assert!(cache.stats().held_bytes <= BYTES_MAX);
            }
        }
    }

    #[test]
    fn readers_of_one_chunk_share_one_request() {
        let mut cache = ReadCache::new(1, BYTES_MAX);
        (0..5).for_each(|at| cache.get(BlobTag(at), segment(1), at, 2));
        assert_eq!(std::iter::from_fn(|| cache.poll_request(0)).count(), 1);
    }

    #[test]
    fn a_damaged_chunk_stays_only_until_the_reader_reports_the_damage() {
        let mut cache = ReadCache::new(1, BYTES_MAX);
        read(&mut cache, &mut store_of(b"evil"), 0, 4);
        assert_eq!(read(&mut cache, &mut store_of(b"good"), 0, 4), BlobDone::Got(Ok("evil".into())));
        cache.forget(segment(1), 2..3);
        assert_eq!(read(&mut cache, &mut store_of(b"good"), 0, 4), BlobDone::Got(Ok("good".into())));
    }

    #[test]
    fn an_uncached_read_neither_gets_nor_leaves_a_damaged_chunk() {
        let read_uncached = |cache: &mut ReadCache, object: &[u8]| {
            cache.get_uncached(BlobTag(0), segment(1), 1, 3);
            store_of(object).serve(0, cache);
            cache.poll_done().unwrap().1
        };
        let mut cache = ReadCache::new(1, BYTES_MAX);
        assert_eq!(read_uncached(&mut cache, b"evil"), BlobDone::Got(Ok("vil".into())));
        assert_eq!(cache.stats().held_bytes, 0);
        read(&mut cache, &mut store_of(b"evil"), 0, 4);
        assert_eq!(read_uncached(&mut cache, b"good"), BlobDone::Got(Ok("ood".into())));
        assert!(matches!(read_uncached(&mut cache, b"cut"), BlobDone::Got(Err(StorageError::Corrupt(_)))));
    }

    #[test]
    fn an_outage_and_a_missing_object_give_different_errors() {
        let mut cache = ReadCache::new(1, BYTES_MAX);
        assert!(matches!(
            read(&mut cache, &mut MemoryStore::new(), 0, 4),
            BlobDone::Got(Err(StorageError::Missing { .. }))
        ));
        cache.get(BlobTag(0), segment(1), 0, 25);
        let (_, done) = run(&mut cache, &mut 0, |_| Err(StoreError::Unavailable("503".into())), ReadCache::poll_done);
        assert!(matches!(done, BlobDone::Got(Err(StorageError::Io { .. }))));
    }
}
