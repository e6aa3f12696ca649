// SPDX-License-Identifier: Apache-2.0
//! A stub replaces an evicted segment on the disk, and keeps the bytes that a start reads. No start needs the bucket.
//!
//! ```text
//! 0 magic "PLTS" | 4 length of the segment u64 | 12 position of the index u64 | 20 crc32c u32
//! 24 the segment's first 64 bytes | 88 the segment from the index to its end
//! ```
//! The segment's own checksums cover the copied bytes. A segment file beside its stub takes precedence.
//! Under encryption, these positions count clear text, and the stub is encrypted like a blob.
//! Must not know: the layout of a segment.

use super::formats::{seal, unseal};
use crate::disk::{DirName, Disk, DiskDone, DiskError, DiskOp, FileName, list, read_all, run};
use crate::encrypted::Cipher;
use bytes::{Buf, Bytes};
use model::Corrupt;
use model::storage::{BlobKind, BlobName, StorageError};
use std::collections::{BTreeMap, VecDeque};

const MAGIC: &[u8; 4] = b"PLTS";
const HEADER_BYTES: u64 = 24;
/// The size of a segment's head, and of its trailer.
const EDGE_BYTES: u64 = 64;

/// Finds the position of a segment's index from the segment's name, length and last 64 bytes.
pub type FindIndex = fn(BlobName, u64, &[u8]) -> Result<u64, String>;

/// Builds a stub. `length` and `read`, which takes a position and a length, describe the stored segment.
pub(super) async fn build(
    name: BlobName,
    length: u64,
    find_index: FindIndex,
    cipher: &Cipher,
    read: impl AsyncFn(u64, u64) -> Result<Bytes, StorageError>,
) -> Result<Vec<Bytes>, StorageError> {
    let length = cipher.plain_bytes(length);
    let read = async |at: u64, len: u64| {
        let (stored_at, stored_len) = cipher.stored_range(at, len as u32);
        cipher.open_exact(name, at, len as u32, read(stored_at, stored_len.into()).await)
    };
    let at = length.saturating_sub(EDGE_BYTES);
    let index_at = find_index(name, length, &read(at, length - at).await?)
        .map_err(|why| StorageError::Corrupt(Corrupt { name: name.to_string(), at, why }))?;
    let mut parts = seal(vec![[&MAGIC[..], &length.to_le_bytes(), &index_at.to_le_bytes()].concat().into()]);
    parts.extend([read(0, EDGE_BYTES).await?, read(index_at, length - index_at).await?]);
    Ok(cipher.seal_parts(FileName::Stub(name), parts))
}

/// Reads the segment's length and the position of its index from a stub. A damaged stub stands for an empty file.
pub(super) fn header(disk: &mut dyn Disk, name: BlobName) -> Result<(u64, u64), DiskError> {
    let fields = match read_all(disk, FileName::Stub(name), 0, HEADER_BYTES) {
        Err(DiskError::Corrupt { .. }) => None,
        read => unseal(read?.into(), MAGIC),
    };
    let header = fields.and_then(|mut fields| fields.try_get_u64_le().ok().zip(fields.try_get_u64_le().ok()));
    Ok(header.unwrap_or((0, 0)))
}

/// Returns the segment's length and head, given the first bytes of its stub.
pub fn describe(start: &[u8]) -> Option<(u64, &[u8])> {
    let (header, rest) = start.split_at_checked(HEADER_BYTES as usize)?;
    unseal(Bytes::copy_from_slice(header), MAGIC)?.try_get_u64_le().ok().zip(rest.get(..EDGE_BYTES as usize))
}

/// Shows each stub as a segment file in which only the head and the index are readable.
///
/// Every operation blocks inside `submit`, so this disk suits only starts and offline tools.
pub struct WithStubs<D> {
    disk: D,
    done: VecDeque<(u64, Result<DiskDone, DiskError>)>,
}

impl<D: Disk> WithStubs<D> {
    pub fn new(disk: D) -> WithStubs<D> {
        WithStubs { disk, done: VecDeque::new() }
    }

    fn list(&mut self, dir: DirName) -> Result<DiskDone, DiskError> {
        let mut files: BTreeMap<FileName, u64> = list(&mut self.disk, dir)?.into_iter().collect();
        for file in files.keys().copied().collect::<Vec<_>>() {
            if let FileName::Stub(name) = file {
                match files.contains_key(&FileName::Blob(name)) {
                    true => files.remove(&file),
                    false => files.insert(FileName::Blob(name), header(&mut self.disk, name)?.0),
                };
            }
        }
        Ok(DiskDone::Listed(files.into_iter().collect()))
    }

    fn read_stub(&mut self, name: BlobName, at: u64, len: u32) -> Result<DiskDone, DiskError> {
        let (_, index_at) = header(&mut self.disk, name)?;
        let at = match at.checked_sub(index_at) {
            Some(within) => HEADER_BYTES + EDGE_BYTES + within,
            None if at + u64::from(len) <= EDGE_BYTES => HEADER_BYTES + at,
            None => return Err(DiskError::Io("the segment was evicted: its records are only in the bucket".into())),
        };
        run(&mut self.disk, DiskOp::ReadAt { file: FileName::Stub(name), at, len })
    }
}

impl<D: Disk> Disk for WithStubs<D> {
    fn submit(&mut self, tag: u64, op: DiskOp) {
        let outcome = match op {
            DiskOp::List { dir: dir @ DirName::Blobs(_, BlobKind::Segment) } => self.list(dir),
            DiskOp::ReadAt { file: FileName::Blob(name), at, len } => match run(&mut self.disk, op) {
                Err(DiskError::Missing) => self.read_stub(name, at, len),
                outcome => outcome,
            },
            op => run(&mut self.disk, op),
        };
        self.done.push_back((tag, outcome));
    }

    fn poll_done(&mut self) -> Option<(u64, Result<DiskDone, DiskError>)> {
        self.done.pop_front()
    }

    fn wait_done(&mut self) -> (u64, Result<DiskDone, DiskError>) {
        self.done.pop_front().expect("wait_done was called with nothing submitted")
    }
}
