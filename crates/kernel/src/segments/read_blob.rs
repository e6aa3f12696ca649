// SPDX-License-Identifier: Apache-2.0
//! Reads blobs during a start, many chunks at a time.
//!
//! Owns: cutting ranges into chunks, the limit on reads in flight, and rereads. Must not know: what the bytes mean.

use crate::api::error::OpenError;
use bytes::Bytes;
use model::crc::crc32c;
use model::storage::{BlobDone, BlobName, BlobOp, BlobTag, Blobs, StorageError};
use std::collections::{BTreeMap, VecDeque};

/// Size of one read.
const CHUNK_BYTES: u64 = 4 * 1024 * 1024;
/// The most reads in flight on a disk, where each read occupies a thread.
pub const READS_MAX: usize = 64;
/// Bytes that fail their check in a new way each time count as damaged after this many rereads.
const REREADS_MAX: u8 = 8;

/// Bytes of a blob. The caller knows from a listing or a checked trailer that the bytes exist.
#[derive(Clone, Copy, Debug)]
pub struct Range {
    pub name: BlobName,
    pub at: u64,
    pub bytes: u64,
}

/// Tells damage in storage from damage in transit: only stored damage returns the same bytes twice.
#[derive(Clone, Copy, Debug, Default)]
struct Rereads {
    count: u8,
    last_crc: Option<u32>,
}

impl Rereads {
    /// Takes bytes that failed their check. Returns true if another read may bring sound bytes.
    fn doubts(&mut self, bytes: &[u8]) -> bool {
        let crc = crc32c(bytes);
        self.count += 1;
        self.last_crc.replace(crc) != Some(crc) && self.count <= REREADS_MAX
    }
}

/// A part of recovery that reads blobs. The part is complete when no operation is due or in flight.
pub(crate) trait Reading {
    fn poll_op(&mut self) -> Option<(BlobTag, BlobOp)>;
    fn handle(&mut self, tag: BlobTag, done: BlobDone);

    /// Blocks until the part is complete.
    fn run(&mut self, blobs: &mut dyn Blobs) {
        let mut in_flight = 0;
        loop {
            while let Some((tag, op)) = self.poll_op() {
                blobs.submit(tag, op);
                in_flight += 1;
            }
            if in_flight == 0 {
                return;
            }
            let (tag, done) = blobs.wait_done();
            in_flight -= 1;
            self.handle(tag, done);
        }
    }
}

/// Reads ranges concurrently. Each range has a purpose `P`.
pub(crate) struct Reader<P> {
    reads_max: usize,
    /// Each chunk has its own tag, and a range takes consecutive tags.
    tag_next: u64,
    due: VecDeque<(BlobTag, BlobOp)>,
    in_flight: usize,
    /// The unfinished ranges, by the tag of their first chunk.
    open: BTreeMap<u64, Wanted<P>>,
    complete: VecDeque<Wanted<P>>,
}

struct Wanted<P> {
    purpose: P,
    range: Range,
    rereads: Rereads,
    chunks: BTreeMap<BlobTag, Result<Bytes, OpenError>>,
}

impl<P: Copy> Reader<P> {
    pub(crate) fn new(reads_max: usize) -> Reader<P> {
        Reader {
            reads_max,
            tag_next: 0,
            due: Default::default(),
            in_flight: 0,
            open: Default::default(),
            complete: Default::default(),
        }
    }

    pub(crate) fn push(&mut self, purpose: P, range: Range) {
        self.begin(Wanted { purpose, range, rereads: Rereads::default(), chunks: BTreeMap::new() });
    }

    fn begin(&mut self, wanted: Wanted<P>) {
        let Range { name, at, bytes } = wanted.range;
        if bytes == 0 {
            return self.complete.push_back(wanted);
        }
        self.open.insert(self.tag_next, wanted);
        for from in (0..bytes).step_by(CHUNK_BYTES as usize) {
            let len = CHUNK_BYTES.min(bytes - from) as u32;
            self.due.push_back((BlobTag(self.tag_next), BlobOp::Get { name, at: at + from, len }));
            self.tag_next += 1;
        }
    }

    pub(crate) fn poll_op(&mut self) -> Option<(BlobTag, BlobOp)> {
        let op = self.due.pop_front_if(|_| self.in_flight < self.reads_max)?;
        self.in_flight += 1;
        Some(op)
    }

    pub(crate) fn handle(&mut self, tag: BlobTag, done: BlobDone) {
        let Some((&first, wanted)) = self.open.range_mut(..=tag.0).next_back() else { return };
        self.in_flight -= 1;
        let chunk = match done {
            BlobDone::Got(chunk) => chunk.map_err(refused),
            other => Err(unexpected(&other)),
        };
        wanted.chunks.insert(tag, chunk);
        if wanted.chunks.len() as u64 == wanted.range.bytes.div_ceil(CHUNK_BYTES) {
            self.complete.extend(self.open.remove(&first));
        }
    }

    /// Decodes the next complete range. A range that `decode` rejects is read again before the error counts.
    pub(crate) fn poll_decoded<T>(
        &mut self,
        decode: impl Fn(P, &Bytes) -> Result<T, OpenError>,
    ) -> Option<(P, Result<T, OpenError>)> {
        loop {
            let mut wanted = self.complete.pop_front()?;
            let bytes = match std::mem::take(&mut wanted.chunks).into_values().collect::<Result<Vec<Bytes>, _>>() {
                Ok(mut parts) if parts.len() == 1 => parts.remove(0),
                Ok(parts) => parts.concat().into(),
                Err(error) => return Some((wanted.purpose, Err(error))),
            };
            match decode(wanted.purpose, &bytes) {
                Err(_) if wanted.rereads.doubts(&bytes) => self.begin(wanted),
                decoded => return Some((wanted.purpose, decoded)),
            }
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.open.is_empty() && self.complete.is_empty()
    }
}

/// Blob names with their lengths, sorted by number.
pub(crate) type Listing = Vec<(BlobName, u64)>;

/// Unpacks the answer to a [`BlobOp::List`].
pub(crate) fn listing(done: BlobDone) -> Result<Listing, OpenError> {
    match done {
        BlobDone::Listed(listed) => listed.map_err(refused),
        other => Err(unexpected(&other)),
    }
}

fn refused(error: StorageError) -> OpenError {
    match error {
        StorageError::Corrupt(corrupt) => OpenError::Corrupt(corrupt),
        error => OpenError::Storage(error),
    }
}

fn unexpected(answer: &BlobDone) -> OpenError {
    OpenError::Storage(StorageError::Io { name: "blobs".to_owned(), why: format!("unexpected completion: {answer:?}") })
}
