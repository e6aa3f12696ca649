// SPDX-License-Identifier: Apache-2.0
//! Shows the segments and checkpoints of a bucket as a read-only disk, so that the checks of files apply to objects.
//!
//! Encrypted objects appear as clear text.
//! Invariant: a failed request never passes for damage. The disk remembers the failure, and the caller gives up.

use super::CannotRun;
use bytes::Bytes;
use model::ShardId;
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, Blobs, StorageError};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use storage::bucket::store::Span;
use storage::disk::{DirName, Disk, DiskDone, DiskError, DiskOp, FileName};
use storage::encrypted::Cipher;

/// A check reads block after block, and one request serves many blocks.
const WINDOW_BYTES: u64 = 4 << 20;

type Listing = Vec<(FileName, u64)>;

/// Reads only the blobs that a listing has shown.
pub struct BucketDisk {
    blobs: Box<dyn Blobs>,
    cipher: Cipher,
    /// The stored lengths.
    lengths: BTreeMap<BlobName, u64>,
    /// The blob, the position and the bytes of the last request.
    window: Option<(BlobName, u64, Bytes)>,
    /// The blob and the position of the last read. A repeated read doubts the window.
    last_read: Option<(BlobName, u64)>,
    /// Listings that no longer follow the bucket.
    pinned: BTreeMap<DirName, Listing>,
    /// A checkpoint that the bucket does not hold yet.
    previewed: Option<(BlobName, Bytes)>,
    /// The shards with a blob that was deleted after its listing.
    vanished: BTreeSet<ShardId>,
    failure: Option<String>,
    done: VecDeque<(u64, Result<DiskDone, DiskError>)>,
}

impl BucketDisk {
    pub fn new(blobs: impl Blobs + 'static, cipher: &Cipher) -> BucketDisk {
        let blobs = Box::new(blobs);
        let cipher = cipher.clone();
        BucketDisk {
            blobs,
            cipher,
            lengths: Default::default(),
            window: Default::default(),
            last_read: Default::default(),
            pinned: Default::default(),
            previewed: Default::default(),
            vanished: Default::default(),
            failure: Default::default(),
            done: Default::default(),
        }
    }

    /// Lists a shard's blobs now, and shows only those that `keep` accepts from then on.
    pub fn pin(&mut self, shard: ShardId, keep: impl Fn(BlobName) -> bool) -> Result<(), CannotRun> {
        self.vanished.remove(&shard);
        // An owner writes a segment before the checkpoint that lists the segment.
        for kind in [BlobKind::Checkpoint, BlobKind::Segment] {
            let mut listing = self.list(shard, kind)?;
            listing.retain(|(file, _)| matches!(file, FileName::Blob(name) if keep(*name)));
            self.pinned.insert(DirName::Blobs(shard, kind), listing);
        }
        Ok(())
    }

    /// Whether the bucket still has exactly the pinned checkpoints, and no pinned blob has vanished.
    pub fn is_current(&mut self, shard: ShardId) -> Result<bool, CannotRun> {
        let listing = self.list(shard, BlobKind::Checkpoint)?;
        Ok(self.pinned.get(&DirName::Blobs(shard, BlobKind::Checkpoint)) == Some(&listing) && !self.has_vanished(shard))
    }

    /// Whether a read has missed a listed blob. A running node has deleted that blob, so the findings mean nothing.
    pub fn has_vanished(&self, shard: ShardId) -> bool {
        self.vanished.contains(&shard)
    }

    /// Shows the shard as it would be with this base checkpoint.
    pub fn preview(&mut self, name: BlobName, checkpoint: Bytes) -> Result<(), CannotRun> {
        self.pin(name.shard, |_| true)?;
        let file = FileName::Blob(name);
        self.pinned.insert(file.dir(), vec![(file, checkpoint.len() as u64)]);
        self.previewed = Some((name, checkpoint));
        Ok(())
    }

    fn list(&mut self, shard: ShardId, kind: BlobKind) -> Result<Listing, CannotRun> {
        match self.request(BlobOp::List { shard, kind }) {
            Ok(DiskDone::Listed(listing)) => Ok(listing),
            Ok(other) => unreachable!("a listing yielded {other:?}"),
            Err(error) => Err(CannotRun(error.on(DirName::Blobs(shard, kind)).to_string())),
        }
    }

    /// # Errors
    /// A request has failed, so the findings since that request mean nothing.
    pub fn check(&self) -> Result<(), CannotRun> {
        self.failure.clone().map_or(Ok(()), |why| Err(CannotRun(why)))
    }

    fn read(&mut self, name: BlobName, at: u64, len: u32) -> Result<DiskDone, DiskError> {
        if let Some((_, bytes)) = self.previewed.as_ref().filter(|(previewed, _)| *previewed == name) {
            let range = Span::Range { at, len }.within(bytes.len() as u64);
            return Ok(DiskDone::Read(bytes.slice(range.start as usize..range.end as usize)));
        }
        if self.last_read.replace((name, at)) == Some((name, at)) {
            self.window = None;
        }
        let (stored_at, stored_len) = self.cipher.stored_range(at, len);
        let open = |disk: &mut BucketDisk| {
            let stored = disk.read_stored(name, stored_at, stored_len)?;
            Ok(disk.cipher.open_range(FileName::Blob(name), at, len, stored)?)
        };
        let mut opened: Result<Bytes, DiskError> = open(self);
        // A download may damage bytes, so only a second download proves the damage.
        if matches!(opened, Err(DiskError::Corrupt { .. })) {
            self.window = None;
            opened = open(self);
        }
        // A data key that the ring lacks must not pass for damage either.
        if let Err(DiskError::Io(why)) = &opened {
            self.failure.get_or_insert_with(|| format!("{name}: {why}"));
        }
        opened.map(DiskDone::Read)
    }

    fn read_stored(&mut self, name: BlobName, at: u64, len: u32) -> Result<Bytes, DiskError> {
        let length = *self.lengths.get(&name).ok_or(DiskError::Missing)?;
        let end = at.saturating_add(len.into()).min(length);
        let at = at.min(length);
        if let Some((cached, from, bytes)) = &self.window
            && *cached == name
            && *from <= at
            && end <= from + bytes.len() as u64
        {
            return Ok(bytes.slice((at - from) as usize..(end - from) as usize));
        }
        let wanted = WINDOW_BYTES.clamp(end - at, length - at) as u32;
        if wanted == 0 {
            return Ok(Bytes::new());
        }
        let got = self.request(BlobOp::Get { name, at, len: wanted });
        if got == Err(DiskError::Missing) {
            self.vanished.insert(name.shard);
        }
        let DiskDone::Read(bytes) = got? else { unreachable!("a get yields bytes") };
        self.window = Some((name, at, bytes.clone()));
        Ok(bytes.slice(..(end - at) as usize))
    }

    fn request(&mut self, op: BlobOp) -> Result<DiskDone, DiskError> {
        self.check().map_err(|CannotRun(why)| DiskError::Io(why))?;
        self.blobs.submit(BlobTag(0), op);
        match self.blobs.wait_done().1 {
            BlobDone::Got(Ok(bytes)) => Ok(DiskDone::Read(bytes)),
            BlobDone::Listed(Ok(blobs)) => {
                self.lengths.extend(blobs.iter().copied());
                let file = |(name, length)| (FileName::Blob(name), self.cipher.plain_bytes(length));
                Ok(DiskDone::Listed(blobs.into_iter().map(file).collect()))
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
            DiskOp::List { dir } if self.pinned.contains_key(&dir) => Ok(DiskDone::Listed(self.pinned[&dir].clone())),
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
