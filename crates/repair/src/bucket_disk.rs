// SPDX-License-Identifier: Apache-2.0
//! Shows the segments and checkpoints of a bucket as a read-only disk, so that the checks of files apply to objects.
//!
//! Invariant: a failed request never passes for damage. The disk remembers the failure, and the caller gives up.

use super::CannotRun;
use bytes::Bytes;
use model::storage::{BlobDone, BlobName, BlobOp, BlobTag, Blobs, StorageError};
use s3::StoreBlobs;
use std::collections::{BTreeMap, VecDeque};
use storage::disk::{DirName, Disk, DiskDone, DiskError, DiskOp, FileName};

/// A check reads block after block, and one request serves many blocks.
const WINDOW_BYTES: u64 = 4 << 20;

/// Reads only the blobs that a listing has shown.
pub struct BucketDisk {
    blobs: StoreBlobs,
    lengths: BTreeMap<BlobName, u64>,
    /// The blob, the position and the bytes of the last request.
    window: Option<(BlobName, u64, Bytes)>,
    failure: Option<String>,
    done: VecDeque<(u64, Result<DiskDone, DiskError>)>,
}

impl BucketDisk {
    pub fn new(blobs: StoreBlobs) -> BucketDisk {
        BucketDisk { blobs, lengths: BTreeMap::new(), window: None, failure: None, done: VecDeque::new() }
    }

    /// # Errors
    /// A request has failed, so the findings since that request mean nothing.
    pub fn check(&self) -> Result<(), CannotRun> {
        self.failure.clone().map_or(Ok(()), |why| Err(CannotRun(why)))
    }

    fn read(&mut self, name: BlobName, at: u64, len: u32) -> Result<DiskDone, DiskError> {
        let length = *self.lengths.get(&name).ok_or(DiskError::Missing)?;
        let (at, end) = (at.min(length), at.saturating_add(len.into()).min(length));
        if let Some((cached, from, bytes)) = &self.window
            && *cached == name
            && *from <= at
            && end <= from + bytes.len() as u64
        {
            return Ok(DiskDone::Read(bytes.slice((at - from) as usize..(end - from) as usize)));
        }
        let wanted = WINDOW_BYTES.clamp(end - at, length - at) as u32;
        let DiskDone::Read(bytes) = self.request(BlobOp::Get { name, at, len: wanted })? else {
            unreachable!("a get yields bytes")
        };
        self.window = Some((name, at, bytes.clone()));
        Ok(DiskDone::Read(bytes.slice(..(end - at) as usize)))
    }

    fn request(&mut self, op: BlobOp) -> Result<DiskDone, DiskError> {
        self.check().map_err(|CannotRun(why)| DiskError::Io(why))?;
        self.blobs.submit(BlobTag(0), op);
        match self.blobs.wait_done().1 {
            BlobDone::Got(Ok(bytes)) => Ok(DiskDone::Read(bytes)),
            BlobDone::Listed(Ok(blobs)) => {
                self.lengths.extend(blobs.iter().copied());
                Ok(DiskDone::Listed(blobs.into_iter().map(|(name, length)| (FileName::Blob(name), length)).collect()))
            }
            BlobDone::Got(Err(StorageError::Missing { .. })) => Err(DiskError::Missing),
            BlobDone::Got(Err(error)) | BlobDone::Listed(Err(error)) => {
                Err(DiskError::Io(self.failure.insert(error.to_string()).clone()))
            }
            other => unreachable!("a read yielded {other:?}"),
        }
    }
}

impl Disk for BucketDisk {
    fn submit(&mut self, tag: u64, op: DiskOp) {
        let outcome = match op {
            DiskOp::ReadAt { file: FileName::Blob(name), at, len } => self.read(name, at, len),
            DiskOp::ReadAt { .. } => Err(DiskError::Missing),
            DiskOp::List { dir: DirName::Blobs(shard, kind) } => self.request(BlobOp::List { shard, kind }),
            DiskOp::SyncDir { .. } => Ok(DiskDone::Done),
            _ => Err(DiskError::Io("a check only reads the blobs of a bucket".to_owned())),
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
