// SPDX-License-Identifier: Apache-2.0
//! Reads blobs during a start, many pieces at a time.
//!
//! Owns: cutting ranges into pieces, and the limit on reads in flight. Must not know: what the bytes mean.
//! Invariant: no operation is in flight when a function returns, even after a failure.

use crate::error::OpenError;
use bytes::Bytes;
use model::media::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, Blobs, MediaError};
use model::{ShardId, media};
use std::collections::BTreeMap;

/// Size of one read.
const PIECE_BYTES: u64 = 4 * 1024 * 1024;
/// The most reads in flight. At 40 ms a read, a start makes 1,600 reads a second and opens 800 segments.
pub const READS_MAX: usize = 64;

/// Bytes of a blob. The caller knows from a listing or a checked trailer that the bytes exist.
#[derive(Clone, Copy, Debug)]
pub struct Range {
    pub name: BlobName,
    pub at: u64,
    pub bytes: u64,
}

/// Lists a shard's blobs of one kind with their lengths, sorted by number.
pub fn list(blobs: &mut dyn Blobs, shard: ShardId, kind: BlobKind) -> Result<Vec<(BlobName, u64)>, OpenError> {
    blobs.submit(BlobTag(0), BlobOp::List { shard, kind });
    match blobs.wait_done() {
        (_, BlobDone::Listed(Ok(listed))) => Ok(listed),
        (_, BlobDone::Listed(Err(error))) => Err(refused(error)),
        (_, other) => Err(unexpected(&format!("{other:?}"))),
    }
}

/// Reads one range.
pub fn read(blobs: &mut dyn Blobs, range: Range) -> Result<Bytes, OpenError> {
    let mut outcome = Ok(Bytes::new());
    read_each(blobs, &[range], |_, read| outcome = read);
    outcome
}

/// Reads all ranges concurrently. Calls `done` once for each range, with the range's index, in any order.
pub fn read_each(blobs: &mut dyn Blobs, ranges: &[Range], mut done: impl FnMut(usize, Result<Bytes, OpenError>)) {
    let mut pieces = Vec::new();
    for (index, range) in ranges.iter().enumerate() {
        if range.bytes == 0 {
            done(index, Ok(Bytes::new()));
        }
        pieces.extend((0..range.bytes).step_by(PIECE_BYTES as usize).map(|from| (index, from)));
    }
    let mut arrived = vec![BTreeMap::new(); ranges.len()];
    let mut submitted = 0;
    for answered in 0..pieces.len() {
        while submitted < pieces.len().min(answered + READS_MAX) {
            let (index, from) = pieces[submitted];
            let Range { name, at, bytes } = ranges[index];
            let len = PIECE_BYTES.min(bytes - from) as u32;
            blobs.submit(BlobTag(submitted as u64), BlobOp::Get { name, at: at + from, len });
            submitted += 1;
        }
        let (tag, piece) = match blobs.wait_done() {
            (tag, BlobDone::Got(piece)) => (tag, piece.map_err(refused)),
            (tag, other) => (tag, Err(unexpected(&format!("{other:?}")))),
        };
        let (index, from) = pieces[tag.0 as usize];
        arrived[index].insert(from, piece);
        if arrived[index].len() as u64 == ranges[index].bytes.div_ceil(PIECE_BYTES) {
            let whole: Result<Vec<Bytes>, _> = std::mem::take(&mut arrived[index]).into_values().collect();
            done(index, whole.map(|mut parts| if parts.len() == 1 { parts.remove(0) } else { parts.concat().into() }));
        }
    }
}

fn refused(error: MediaError) -> OpenError {
    match error {
        media::MediaError::Corrupt(corrupt) => OpenError::Corrupt(corrupt),
        error => OpenError::Media(error),
    }
}

fn unexpected(answer: &str) -> OpenError {
    OpenError::Media(MediaError::Io { name: "blobs".to_owned(), why: format!("unexpected completion: {answer}") })
}
