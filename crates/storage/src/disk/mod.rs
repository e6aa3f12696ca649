// SPDX-License-Identifier: Apache-2.0
//! The completion-based disk interface below the local back end.
//!
//! Owns: the operations and their guarantees. `real.rs` implements them with system calls. The simulator's faulty
//! implementation lets it test the real recovery code.
//! Must not know: frames, or the contents of blobs.
//!
//! The guarantees are those of a POSIX file system, and no more:
//! - Written bytes survive a power loss only after `Sync` of their file.
//! - A created, renamed or removed name survives only after `SyncDir` of its directory.
//! - Unsynced writes may survive partly, in any order, torn at any byte.
//! - After a failed `Sync`, the data that it covered is in doubt, and a second `Sync` proves nothing.

pub mod deferred;
pub mod real;

use bytes::Bytes;
use model::storage::{BlobKind, BlobName, StorageError};
use model::{Corrupt, ShardId};
use std::fmt;

/// Names a file by role and number, so that no client input becomes a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileName {
    /// `identity`: cluster id, format version, feature flags, shard count.
    Identity,
    /// `identity.tmp`, before its rename.
    IdentityTmp,
    /// `wal/<shard>/<slot>`.
    WalSlot { shard: ShardId, slot: u32 },
    /// `wal/<shard>/<slot>.new`: a shorter file that will be renamed over the slot.
    WalSlotNew { shard: ShardId, slot: u32 },
    /// `seg/<shard>/<number>`, `ckpt/<shard>/<number>` or `scratch/<shard>/<number>`.
    Blob(BlobName),
    /// A blob's name with `.tmp`, before its rename.
    BlobTmp(BlobName),
    /// `reserve/<shard>/<part>`: preallocated space without contents.
    Reserve { shard: ShardId, part: u32 },
    /// A segment's name with `.stub`: the index of a segment whose records lie only in the bucket.
    Stub(BlobName),
    /// `tier`: the directory's newest claim on its bucket.
    Tier,
    /// `tier.tmp`, before its rename.
    TierTmp,
    /// `tier.spare`: preallocated space that lets evictions start on a full disk.
    TierSpare,
}

/// A directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DirName {
    Root,
    Wal(ShardId),
    Blobs(ShardId, BlobKind),
    Reserve(ShardId),
}

impl FileName {
    /// The directory that contains the file.
    pub fn dir(self) -> DirName {
        match self {
            FileName::Identity | FileName::IdentityTmp => DirName::Root,
            FileName::Tier | FileName::TierTmp | FileName::TierSpare => DirName::Root,
            FileName::WalSlot { shard, .. } | FileName::WalSlotNew { shard, .. } => DirName::Wal(shard),
            FileName::Blob(name) | FileName::BlobTmp(name) | FileName::Stub(name) => {
                DirName::Blobs(name.shard, name.kind)
            }
            FileName::Reserve { shard, .. } => DirName::Reserve(shard),
        }
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileName::Identity => f.write_str("identity"),
            FileName::IdentityTmp => f.write_str("identity.tmp"),
            FileName::WalSlot { shard, slot } => write!(f, "wal/{:02}/{slot:04}", shard.0),
            FileName::WalSlotNew { shard, slot } => write!(f, "wal/{:02}/{slot:04}.new", shard.0),
            FileName::Blob(name) => name.fmt(f),
            FileName::BlobTmp(name) => write!(f, "{name}.tmp"),
            FileName::Stub(name) => write!(f, "{name}.stub"),
            FileName::Tier => f.write_str("tier"),
            FileName::TierTmp => f.write_str("tier.tmp"),
            FileName::TierSpare => f.write_str("tier.spare"),
            FileName::Reserve { shard, part } => write!(f, "reserve/{:02}/{part:04}", shard.0),
        }
    }
}

/// One operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskOp {
    /// Creates an empty file, and its directories if needed. Fails if the file exists.
    Create { file: FileName },
    /// Writes the parts one after another from `at` on; the file grows if needed.
    WriteAt { file: FileName, at: u64, parts: Vec<Bytes> },
    /// Extends the file to `bytes` with allocated, unwritten blocks that read as zeros. A disk without `fallocate`
    /// fails with an error other than `NoSpace`.
    Allocate { file: FileName, bytes: u64 },
    /// Makes the file's bytes and length durable (`fdatasync`).
    Sync { file: FileName },
    /// Reads up to `len` bytes; fewer only at the end of the file.
    ReadAt { file: FileName, at: u64, len: u32 },
    /// Replaces `to` by `from`.
    Rename { from: FileName, to: FileName },
    /// Makes the directory's names durable, and its own name in its parents.
    SyncDir { dir: DirName },
    /// Lists names and lengths in any order, skipping unknown names. A missing directory is empty.
    List { dir: DirName },
    /// Removes the file.
    Remove { file: FileName },
}

/// Outcome of an operation that succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskDone {
    /// `Create`, a complete `WriteAt`, `Allocate`, `Sync`, `Rename`, `SyncDir` or `Remove`.
    Done,
    Read(Bytes),
    Listed(Vec<(FileName, u64)>),
}

/// The reason why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskError {
    NoSpace,
    Exists,
    Missing,
    /// The bytes at this position do not decrypt. Only `encrypted::Decrypted` reports this error.
    Corrupt {
        at: u64,
        why: String,
    },
    /// Any other error, with the system's message.
    Io(String),
}

/// A disk whose operations complete in any order. A caller that needs ordering waits for each completion.
pub trait Disk {
    /// Starts an operation; `tag` comes back with its outcome.
    fn submit(&mut self, tag: u64, op: DiskOp);
    /// The next outcome, if one is known.
    fn poll_done(&mut self) -> Option<(u64, Result<DiskDone, DiskError>)>;
    /// Waits for the next outcome.
    ///
    /// # Panics
    /// When nothing was submitted.
    fn wait_done(&mut self) -> (u64, Result<DiskDone, DiskError>);
}

impl<D: Disk + ?Sized> Disk for &mut D {
    fn submit(&mut self, tag: u64, op: DiskOp) {
        (**self).submit(tag, op);
    }

    fn poll_done(&mut self) -> Option<(u64, Result<DiskDone, DiskError>)> {
        (**self).poll_done()
    }

    fn wait_done(&mut self) -> (u64, Result<DiskDone, DiskError>) {
        (**self).wait_done()
    }
}

/// Runs one operation to completion. For startup and offline tools, when the handle has nothing else in flight.
pub fn run(disk: &mut dyn Disk, op: DiskOp) -> Result<DiskDone, DiskError> {
    const TAG: u64 = u64::MAX;
    disk.submit(TAG, op);
    loop {
        let (tag, outcome) = disk.wait_done();
        if tag == TAG {
            return outcome;
        }
    }
}

/// Reads `len` bytes at `at`, in steps, fewer at the end of the file.
pub fn read_all(disk: &mut dyn Disk, file: FileName, at: u64, len: u64) -> Result<Vec<u8>, DiskError> {
    const STEP_BYTES: u64 = 4 * 1024 * 1024;
    let mut bytes = Vec::new();
    while (bytes.len() as u64) < len {
        let at = at + bytes.len() as u64;
        let step = (len - bytes.len() as u64).min(STEP_BYTES);
        match run(disk, DiskOp::ReadAt { file, at, len: step as u32 })? {
            DiskDone::Read(chunk) if chunk.is_empty() => break,
            DiskDone::Read(chunk) => bytes.extend_from_slice(&chunk),
            other => return Err(unexpected(&other)),
        }
    }
    Ok(bytes)
}

/// Names and lengths in a directory, ascending by name.
pub fn list(disk: &mut dyn Disk, dir: DirName) -> Result<Vec<(FileName, u64)>, DiskError> {
    match run(disk, DiskOp::List { dir })? {
        DiskDone::Listed(mut files) => {
            files.sort_unstable();
            Ok(files)
        }
        other => Err(unexpected(&other)),
    }
}

/// The error for a completion of the wrong kind.
pub(crate) fn unexpected(done: &DiskDone) -> DiskError {
    let kind = match done {
        DiskDone::Done => "done",
        DiskDone::Read(_) => "read",
        DiskDone::Listed(_) => "listed",
    };
    DiskError::Io(format!("the disk answered \"{kind}\" to another operation"))
}

impl DiskError {
    /// Converts to a storage error that names the file.
    pub fn on(self, name: impl fmt::Display) -> StorageError {
        let name = name.to_string();
        match self {
            DiskError::NoSpace => StorageError::NoSpace { name },
            DiskError::Exists => StorageError::Exists { name },
            DiskError::Missing => StorageError::Missing { name },
            DiskError::Corrupt { at, why } => StorageError::Corrupt(Corrupt { name, at, why }),
            DiskError::Io(why) => StorageError::Io { name, why },
        }
    }
}

impl From<StorageError> for DiskError {
    fn from(error: StorageError) -> DiskError {
        match error {
            StorageError::NoSpace { .. } => DiskError::NoSpace,
            StorageError::Exists { .. } => DiskError::Exists,
            StorageError::Missing { .. } => DiskError::Missing,
            StorageError::Corrupt(Corrupt { at, why, .. }) => DiskError::Corrupt { at, why },
            StorageError::Io { why, .. } => DiskError::Io(why),
            StorageError::Closed => DiskError::Io(error.to_string()),
        }
    }
}

impl fmt::Display for DiskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskError::NoSpace => f.write_str("no space left"),
            DiskError::Exists => f.write_str("the file already exists"),
            DiskError::Missing => f.write_str("the file does not exist"),
            DiskError::Corrupt { why, .. } | DiskError::Io(why) => f.write_str(why),
        }
    }
}

impl fmt::Display for DirName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DirName::Root => f.write_str("."),
            DirName::Wal(shard) => write!(f, "wal/{:02}", shard.0),
            DirName::Blobs(shard, BlobKind::Segment) => write!(f, "seg/{:02}", shard.0),
            DirName::Blobs(shard, BlobKind::Checkpoint) => write!(f, "ckpt/{:02}", shard.0),
            DirName::Blobs(shard, BlobKind::Scratch) => write!(f, "scratch/{:02}", shard.0),
            DirName::Blobs(shard, BlobKind::Slot) => DirName::Wal(*shard).fmt(f),
            DirName::Reserve(shard) => write!(f, "reserve/{:02}", shard.0),
        }
    }
}
