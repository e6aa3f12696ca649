// SPDX-License-Identifier: Apache-2.0
//! The two completion-based interfaces of a storage back end: submit an operation, and poll its result later.
//!
//! Owns: the operations, their durability guarantees, and their errors.
//! Must not know: records, topics, offsets or protocols. Frame bodies and blobs are opaque bytes.
//!
//! A driver may delay completions, so a submit guarantees nothing. Every back end must pass the suite in
//! `storage/src/suite/`, which checks the MUSTs below.

use crate::{Corrupt, ErrorKind, Lsn, ShardEpoch, ShardId};
use bytes::Bytes;
use std::fmt;

/// A numbered log of frames.
///
/// Order: appends MUST be given with dense, ascending numbers. Bodies become durable in that order, without holes.
pub trait Wal {
    /// Submits an operation without waiting for its result.
    fn submit(&mut self, op: WalOp);
    /// The next outcome, if one is known.
    fn poll_done(&mut self) -> Option<WalDone>;
}

/// An operation on a [`Wal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalOp {
    /// Appends frame `lsn`. Frames submitted during a flush share the next flush (group commit).
    Append { lsn: Lsn, body: Bytes },
    /// Asks for [`WalDone::Written`] once frame `through` is written. MUST follow the append of that frame.
    ReportWritten { through: Lsn },
    /// Allows reuse of the frames below `below`. MUST NOT be submitted before their replacement is durable.
    Trim { below: Lsn },
    /// Signals an idle period. The WAL MAY write a proof frame, so that damage to the last frame is later recognized as
    /// corruption. A proof has no number, and readers never see it.
    Settle,
    /// Asks to borrow the finished slots whose frames are all below `below`. The WAL MAY lend none. MUST NOT be
    /// submitted before those frames are durable.
    Lend { below: Lsn },
    /// Returns a lent slot. MUST NOT be submitted while the slot has a reader or a durable reference.
    GiveBack { slot: u32 },
    /// Signals a full back end. The WAL SHOULD free its surplus space, and keep no surplus until the next `Lend`.
    Shrink,
}

/// A completion or report from a [`Wal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalDone {
    /// Every frame up to and including `through` survives a power loss. The mark MUST never decrease.
    Durable { through: Lsn },
    /// Every frame up to and including `through` has reached the operating system. Those frames survive the death of
    /// the process, but not a power loss. Only [`WalOp::ReportWritten`] causes this report, and a WAL MAY answer with
    /// `Durable` instead. `through` may lie below or above the frame that was asked for, and MUST never decrease.
    Written { through: Lsn },
    /// A write or sync failed, so all frames after the last `Durable` are in doubt. The WAL MUST answer every later
    /// append with this error.
    Failed(StorageError),
    /// Reports each change of available space. Without space, the WAL has no next slot and cannot create one. The
    /// caller should then log only entries that free space. Excess appends wait and are not lost.
    /// `left_bytes` is the room for such entries, and 0 with space.
    Capacity { is_there: bool, left_bytes: u64 },
    /// Answers each [`WalOp::Lend`] exactly once, in order. The WAL MUST NOT write to a lent slot until it is returned,
    /// regardless of trims.
    Lent { slots: Vec<LentSlot> },
    /// The WAL could start another write now, although earlier frames are not durable. The caller SHOULD append its
    /// open frame. Only a WAL with concurrent writes reports this.
    Free,
    /// The WAL has so many chunks that recovery would be slow. The caller SHOULD checkpoint and trim.
    SpillWanted,
}

/// A lent WAL file, with the number and body position of each frame in ascending order. Read it as a
/// [`BlobKind::Slot`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LentSlot {
    pub slot: u32,
    pub frames: Vec<(Lsn, u64)>,
}

/// The result of opening a WAL.
#[derive(Clone, Debug)]
pub struct WalOpened {
    /// The new epoch, higher than every earlier epoch of this WAL.
    pub epoch: ShardEpoch,
    /// All frames from the requested number on: durable, in order and without holes.
    pub frames: Vec<(Lsn, Bytes)>,
    /// The number that the next append must carry.
    pub next: Lsn,
    /// Number of unproven frames that the open made durable.
    pub copied_forward: u64,
    /// File and position at which a torn, unacknowledged end was truncated.
    pub torn_at: Option<(String, u64)>,
}

/// Everything that recovery needs to rebuild a shard at its durable mark.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardImage {
    /// The live segments and the newest chain of checkpoints.
    pub blobs: Vec<BlobName>,
    /// The first frame after the newest checkpoint.
    pub from: Lsn,
    /// The bodies of the durable frames, starting at `from`.
    pub frames: Vec<Bytes>,
    /// The segments whose records lie partly in WAL slots. The image is incomplete without those slots.
    pub borrowers: Vec<BlobName>,
    /// The segments whose file was missing or damaged at the start. No copy of such a file may replace another copy.
    pub closed: Vec<BlobName>,
}

/// Immutable named byte strings. A [`BlobKind::Slot`] is read-only: putting, listing or deleting one MUST fail.
pub trait Blobs {
    /// Submits an operation. Its result carries `tag`.
    fn submit(&mut self, tag: BlobTag, op: BlobOp);
    /// The next outcome, if one is known.
    fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)>;
    /// Blocks until the next result. For startup and offline tools.
    ///
    /// # Panics
    /// If no operation is pending.
    fn wait_done(&mut self) -> (BlobTag, BlobDone);
}

/// The submitter's number for one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlobTag(pub u64);

/// A blob's name. It consists only of numbers, so that no client input becomes a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlobName {
    pub shard: ShardId,
    pub kind: BlobKind,
    pub number: u64,
}

/// The role of a blob, which selects its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BlobKind {
    /// `seg/<shard>/<number>`: records, sorted by partition and offset.
    Segment,
    /// `ckpt/<shard>/<number>`: state at one position of the log.
    Checkpoint,
    /// `scratch/<shard>/<number>`: overflow from memory. Never durable, and deleted at the next start.
    Scratch,
    /// `wal/<shard>/<number>`: a lent WAL slot. Supports only [`BlobOp::Get`], because the WAL owns the file.
    Slot,
}

impl BlobOp {
    /// The error result if this blob kind does not support the operation.
    pub fn refusal(&self) -> Option<BlobDone> {
        let refused = |name: &dyn fmt::Display| {
            let why = "a WAL slot is read-only as a blob".into();
            StorageError::Io { name: name.to_string(), why }
        };
        let is_slot = |name: &BlobName| name.kind == BlobKind::Slot;
        match self {
            BlobOp::Put { name, .. } if is_slot(name) => Some(BlobDone::Put(Err(refused(name)))),
            BlobOp::PutChunk { name, .. } if is_slot(name) => Some(BlobDone::PutChunk(Err(refused(name)))),
            BlobOp::Delete { name } if is_slot(name) => Some(BlobDone::Deleted(Err(refused(name)))),
            BlobOp::List { shard, kind: BlobKind::Slot } => {
                Some(BlobDone::Listed(Err(refused(&format_args!("wal/{:02}", shard.0)))))
            }
            _ => None,
        }
    }
}

/// Returns the number of the segment or checkpoint that an epoch writes as its `count`th, starting at 1.
///
/// The epoch fills the upper half. Two epochs therefore never share a name, and numbers sort by epoch first.
pub const fn blob_number(epoch: ShardEpoch, count: u32) -> u64 {
    (epoch.0 as u64) << 32 | count as u64
}

impl fmt::Display for BlobName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shard = self.shard.0;
        let number = self.number;
        let epoch = number >> 32;
        let count = number as u32;
        match self.kind {
            BlobKind::Segment => write!(f, "seg/{shard:02}/{epoch:08x}-{count:08x}"),
            BlobKind::Checkpoint => write!(f, "ckpt/{shard:02}/{epoch:08x}-{count:08x}"),
            BlobKind::Scratch => write!(f, "scratch/{shard:02}/{number:012}"),
            BlobKind::Slot => write!(f, "wal/{shard:02}/{number:04}"),
        }
    }
}

/// An operation on [`Blobs`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlobOp {
    /// Creates the blob if its name is unused. On completion the blob is either whole and durable or absent.
    Put { name: BlobName, parts: Vec<Bytes> },
    /// Writes one chunk of a blob that is too large to buffer. The first chunk is at 0 and needs an unused name. Each
    /// chunk must wait for the previous one. The blob appears, whole and durable, only with the last chunk.
    /// [`BlobOp::Delete`] aborts the write.
    PutChunk { name: BlobName, at: u64, parts: Vec<Bytes>, is_last: bool },
    /// Reads exactly `len` bytes at `at`. A short read is an error.
    Get { name: BlobName, at: u64, len: u32 },
    /// Lists a shard's blobs of one kind with their lengths, sorted by number.
    List { shard: ShardId, kind: BlobKind },
    /// Deletes a blob, finished or not. Deleting a missing blob succeeds.
    Delete { name: BlobName },
    /// Reserves `bytes` of space for the shard, across restarts. After success, puts can no longer use the reserve.
    /// `NoSpace` keeps a partial reserve; a back end that cannot reserve fails with another error.
    Reserve { shard: ShardId, bytes: u64 },
    /// Lets the shard's puts draw on the reserve as needed, until a [`BlobOp::Reserve`] succeeds.
    UseReserve { shard: ShardId },
}

/// The result of a [`BlobOp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlobDone {
    Put(Result<(), StorageError>),
    /// The chunk was accepted. After the last chunk, the blob is durable.
    PutChunk(Result<(), StorageError>),
    Got(Result<Bytes, StorageError>),
    Listed(Result<Vec<(BlobName, u64)>, StorageError>),
    Deleted(Result<(), StorageError>),
    /// The result of `Reserve` and `UseReserve`.
    Reserved(Result<(), StorageError>),
}

/// A storage failure, classified by what the caller can do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageError {
    /// The back end is full. Reads still work, and a retry may succeed.
    NoSpace { name: String },
    /// The name is taken ([`BlobOp::Put`]).
    Exists { name: String },
    /// No blob has that name ([`BlobOp::Get`]).
    Missing { name: String },
    /// The stored bytes are damaged.
    Corrupt(Corrupt),
    /// An IO error. A write may or may not have taken effect.
    Io { name: String, why: String },
    /// The back end was closed or has failed before.
    Closed,
}

impl StorageError {
    /// Classifies the error by who must act.
    pub fn kind(&self) -> ErrorKind {
        match self {
            StorageError::NoSpace { .. } | StorageError::Io { .. } | StorageError::Closed => ErrorKind::Storage,
            StorageError::Exists { .. } => ErrorKind::Invalid,
            StorageError::Missing { .. } => ErrorKind::NotFound,
            StorageError::Corrupt(_) => ErrorKind::Corrupt,
        }
    }
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StorageError::NoSpace { name } => write!(f, "no space left for {name}"),
            StorageError::Exists { name } => write!(f, "{name} exists already"),
            StorageError::Missing { name } => write!(f, "{name} does not exist"),
            StorageError::Corrupt(corrupt) => corrupt.fmt(f),
            StorageError::Io { name, why } => write!(f, "{name}: {why}"),
            StorageError::Closed => f.write_str("the storage is closed after an earlier failure"),
        }
    }
}

impl std::error::Error for StorageError {}
