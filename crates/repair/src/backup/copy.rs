// SPDX-License-Identifier: Apache-2.0
//! Copies one blob, and checks its checksums on the way. Later backups reuse the copy, so a bad download must not stay.
//!
//! Bound: one checkpoint, or one chunk of a segment.

use super::place::READS_MAX;
use bytes::Bytes;
use kernel::format::v1::checkpoint;
use kernel::format::v1::segment::Block;
use kernel::segments::segment_index;
use kernel::shard::OpenError;
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, Blobs, StorageError};
use storage::disk::FileName;
use storage::encrypted::Cipher;

/// A chunk grows to the end of its last block.
const CHUNK_BYTES: u64 = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Copied {
    Intact,
    /// The source's segment is damaged, and the copy has the same bytes.
    Damaged,
    /// The source lacks the blob, or has a damaged checkpoint. Nothing was copied.
    Unavailable,
}

pub(super) enum CopyError {
    Read(StorageError),
    Write(StorageError),
}

pub(super) fn copy(
    from: &mut dyn Blobs,
    to: &mut dyn Blobs,
    (name, length): (BlobName, u64),
    cipher: &Cipher,
    pair_bytes: &dyn Fn(u64),
) -> Result<Copied, CopyError> {
    let copied = match name.kind {
        _ if cipher.is_on() => copy_encrypted(from, to, name, length, cipher, pair_bytes),
        BlobKind::Checkpoint => copy_checkpoint(from, to, name, length).inspect(|_| pair_bytes(length)),
        _ => copy_segment(from, to, name, length, pair_bytes),
    };
    match copied {
        // A delete would end the unfinished upload, but could also remove the finished copy of another backup.
        Err(CopyError::Read(StorageError::Missing { .. })) => Ok(Copied::Unavailable),
        // Another backup has made the copy.
        Err(CopyError::Write(StorageError::Exists { .. })) => Ok(Copied::Intact),
        other => other,
    }
}

/// The tags cover every byte, so the copy needs no index.
fn copy_encrypted(
    from: &mut dyn Blobs,
    to: &mut dyn Blobs,
    name: BlobName,
    length: u64,
    cipher: &Cipher,
    pair_bytes: &dyn Fn(u64),
) -> Result<Copied, CopyError> {
    let plain_bytes = cipher.plain_bytes(length);
    let mut held = Vec::new();
    let mut is_intact = true;
    for plain_at in (0..plain_bytes.max(1)).step_by(CHUNK_BYTES as usize) {
        let (at, len) = cipher.stored_range(plain_at, CHUNK_BYTES as u32);
        let is_last = plain_bytes - plain_at <= CHUNK_BYTES;
        let len = if is_last { length - at } else { len.into() };
        let mut bytes = Bytes::new();
        let mut is_sound = false;
        for _ in 0..READS_MAX {
            bytes = get(from, name, at, len)?;
            // A truncated blob has more clear text than its length tells.
            match cipher.open_range(FileName::Blob(name), plain_at, u32::MAX, bytes.clone()) {
                Ok(plain) if plain.len() as u64 == CHUNK_BYTES.min(plain_bytes - plain_at) => is_sound = true,
                Ok(_) | Err(StorageError::Corrupt(_)) => continue,
                Err(error) => return Err(CopyError::Read(error)),
            }
            break;
        }
        is_intact &= is_sound;
        pair_bytes(len);
        match name.kind {
            BlobKind::Checkpoint => held.push(bytes),
            _ => write(to, BlobOp::PutChunk { name, at, parts: vec![bytes], is_last })?,
        }
    }
    match (name.kind, is_intact) {
        (BlobKind::Checkpoint, true) => write(to, BlobOp::Put { name, parts: held }).map(|()| Copied::Intact),
        (BlobKind::Checkpoint, false) => Ok(Copied::Unavailable),
        (_, true) => Ok(Copied::Intact),
        (_, false) => Ok(Copied::Damaged),
    }
}

fn copy_checkpoint(from: &mut dyn Blobs, to: &mut dyn Blobs, name: BlobName, length: u64) -> Result<Copied, CopyError> {
    for _ in 0..READS_MAX {
        let starts = (0..length).step_by(CHUNK_BYTES as usize);
        let chunks = starts.map(|at| get(from, name, at, CHUNK_BYTES.min(length - at)));
        let bytes = chunks.collect::<Result<Vec<Bytes>, _>>()?.concat();
        if checkpoint::decode(&bytes, name, |_, _| {}).is_ok() {
            return write(to, BlobOp::Put { name, parts: vec![bytes.into()] }).map(|()| Copied::Intact);
        }
    }
    Ok(Copied::Unavailable)
}

fn copy_segment(
    from: &mut dyn Blobs,
    to: &mut dyn Blobs,
    name: BlobName,
    length: u64,
    pair_bytes: &dyn Fn(u64),
) -> Result<Copied, CopyError> {
    let blocks = blocks_of(from, name, length).map_err(CopyError::Read)?;
    let mut is_intact = blocks.is_some();
    for attempt in 1..=READS_MAX {
        let mut at = 0;
        let mut rest = blocks.as_deref().unwrap_or_default();
        while at < length {
            let inside;
            (inside, rest) = rest.split_at(rest.partition_point(|block| block.pos() < at + CHUNK_BYTES));
            let end = inside.iter().map(Block::end).fold(at + CHUNK_BYTES, u64::max).min(length);
            let (bytes, is_sound) = get_blocks(from, name, at..end, inside)?;
            write(to, BlobOp::PutChunk { name, at, parts: vec![bytes], is_last: end == length })?;
            pair_bytes(end - at);
            (at, is_intact) = (end, is_intact && is_sound);
        }
        // No block covers the head and the footer, so the copy must show them.
        if blocks.is_none() || blocks_of(to, name, length).map_err(CopyError::Write)?.is_some() {
            return Ok(if is_intact { Copied::Intact } else { Copied::Damaged });
        }
        if attempt < READS_MAX {
            delete(to, name)?;
        }
    }
    Ok(Copied::Damaged)
}

/// The blocks in the order of the file, or `None` for an unreadable index.
fn blocks_of(blobs: &mut dyn Blobs, name: BlobName, length: u64) -> Result<Option<Vec<Block>>, StorageError> {
    for _ in 0..READS_MAX {
        match segment_index::load(blobs, name, length) {
            Ok(mut index) => {
                index.blocks.retain(|block| block.file(name) == name);
                index.blocks.sort_by_key(Block::pos);
                return Ok(Some(index.blocks));
            }
            Err(OpenError::Storage(error)) => return Err(error),
            Err(OpenError::Corrupt(_) | OpenError::Newer { .. }) => {}
        }
    }
    Ok(None)
}

/// Returns the bytes, and whether all blocks among them have their checksums.
fn get_blocks(
    from: &mut dyn Blobs,
    name: BlobName,
    range: std::ops::Range<u64>,
    blocks: &[Block],
) -> Result<(Bytes, bool), CopyError> {
    let mut bytes = Bytes::new();
    for _ in 0..READS_MAX {
        bytes = get(from, name, range.start, range.end - range.start)?;
        let is_sound = |block: &Block| {
            let at = block.pos().saturating_sub(range.start) as usize;
            bytes.get(at..at + block.bytes as usize).is_some_and(|found| block.check(name, found).is_ok())
        };
        if blocks.iter().all(is_sound) {
            return Ok((bytes, true));
        }
    }
    Ok((bytes, false))
}

fn get(from: &mut dyn Blobs, name: BlobName, at: u64, len: u64) -> Result<Bytes, CopyError> {
    from.submit(BlobTag(0), BlobOp::Get { name, at, len: len as u32 });
    match from.wait_done().1 {
        BlobDone::Got(got) => got.map_err(CopyError::Read),
        other => unreachable!("a read yielded {other:?}"),
    }
}

pub(super) fn delete(to: &mut dyn Blobs, name: BlobName) -> Result<(), CopyError> {
    write(to, BlobOp::Delete { name })
}

fn write(to: &mut dyn Blobs, op: BlobOp) -> Result<(), CopyError> {
    to.submit(BlobTag(0), op);
    match to.wait_done().1 {
        BlobDone::Put(done) | BlobDone::PutChunk(done) | BlobDone::Deleted(done) => done.map_err(CopyError::Write),
        other => unreachable!("a write yielded {other:?}"),
    }
}
