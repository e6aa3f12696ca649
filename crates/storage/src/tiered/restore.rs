// SPDX-License-Identifier: Apache-2.0
//! Builds a data directory from the newest backup in a bucket.
//!
//! ```text
//! newest claim -> its backup -> the file `tier` -> checkpoints, and stubs or whole segments -> WALs -> identity
//! ```
//! Invariant: a restore only reads the bucket; the new directory claims the bucket at its first start.
//! A directory with a claim but no identity is an unfinished restore.
//! Must not know: the contents of frames and blobs. The caller checks the finished directory.

use super::formats::{self, Claim};
use super::io::{DOWNLOADS_MAX, Fetched, Io, Tasks, chunks, together};
use super::stub::{self, FindIndex, WithStubs};
use super::{Refusal, handover};
use crate::bucket::names;
use crate::bucket::store::{Outcome, Request, Span, StoreClient, StoreError, StoreRequestId};
use crate::disk::{DirName, Disk, DiskOp, FileName};
use crate::encrypted::Cipher;
use crate::identity;
use crate::local::wal::{LocalWal, WalOptions, frame};
use bytes::Bytes;
use model::format::Format;
use model::storage::{BlobKind, BlobName, ShardImage, StorageError, Wal, WalDone, WalOp};
use model::{Lsn, ShardId};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

const BLOBS_AT_ONCE: usize = 32;
const CHUNK_BYTES: u64 = 4 * 1024 * 1024;
/// A restore gives up once a request has failed for this long.
const TIMEOUT_US: u64 = 30_000_000;

#[derive(Clone)]
pub struct RestoreOptions {
    /// Downloads whole segments, and makes a plain local directory that never uses the bucket.
    pub is_detached: bool,
    pub find_index: FindIndex,
    /// Opens the backup. The caller stores the key ring in the directory first.
    pub cipher: Cipher,
    pub seed: u64,
}

/// The things that a restore brings into the directory.
pub struct Backup {
    pub claim: Claim,
    pub complete_ms: Option<u64>,
    pub images: Vec<ShardImage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The directory has everything that was acknowledged before this wall-clock time, if that time is known.
    pub complete_ms: Option<u64>,
    pub shard_count: u32,
    pub segment_count: u64,
    pub segment_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreError {
    NoBackup,
    Refused(Refusal),
    /// The backup needs the object with this key.
    Missing(String),
    Store(StoreError),
    /// A file could not be made.
    File(String),
}

/// A running restore into an empty directory.
pub struct Restore {
    tasks: Tasks,
    result: Rc<Cell<Option<Result<Restored, RestoreError>>>>,
}

impl Restore {
    pub fn new(disk: Box<dyn Disk>, options: RestoreOptions) -> Restore {
        Restore::of(disk, options, None)
    }

    /// Restores `backup` in place of the bucket's newest backup, if given.
    pub fn of(disk: Box<dyn Disk>, options: RestoreOptions, backup: Option<Backup>) -> Restore {
        let mut machine = Restore { tasks: Tasks::new(disk, options.seed), result: Rc::default() };
        let io = machine.tasks.io.clone();
        let result = machine.result.clone();
        machine.tasks.spawn(async move { result.set(Some(restore(&io, options, backup).await)) });
        machine
    }

    pub fn poll_done(&mut self) -> Option<Result<Restored, RestoreError>> {
        let outage = self.tasks.io.outage().filter(|(since_us, _)| since_us + TIMEOUT_US <= self.tasks.io.now_us());
        self.result.take().or(outage.map(|(_, error)| Err(RestoreError::Store(error))))
    }
}

async fn restore(io: &Io, options: RestoreOptions, backup: Option<Backup>) -> Result<Restored, RestoreError> {
    let Backup { claim, complete_ms, mut images } = match backup {
        Some(backup) => backup,
        None => newest_backup(io).await?,
    };
    // Shards that were added after the backup start empty, above their claimed epochs.
    images.resize(images.len().max(claim.epochs.len()), ShardImage { from: Lsn(1), ..ShardImage::default() });
    let mut blobs = Vec::new();
    for (shard, image) in (0..).map(ShardId).zip(&images) {
        let listed: BTreeMap<String, u64> = io.list(&names::shard(shard)).await.into_iter().collect();
        for name in image.blobs.iter().copied() {
            let key = names::blob(name);
            blobs.push((name, *listed.get(&key).ok_or(RestoreError::Missing(key))?));
        }
    }
    io.write(FileName::TierTmp, FileName::Tier, vec![claim.encode()]).await?;
    together(BLOBS_AT_ONCE, blobs.iter().map(|(name, length)| restore_blob(io, &options, *name, *length))).await?;
    for ((shard, image), epoch_min) in (0..).map(ShardId).zip(&images).zip(claim.epochs) {
        let tail_bytes = image.frames.iter().map(|body| frame::frame_bytes(body.len())).sum();
        let options =
            WalOptions { epoch_min, nonce: io.random(), ..WalOptions::new(shard, claim.cluster_id, tail_bytes) };
        io.with_disk(|disk| write_wal(disk, options, image))?;
    }
    let shard_count = images.len() as u32;
    let format = match io.fetch(names::IDENTITY, |bytes| identity::decode(&bytes).ok()).await {
        Fetched::Found(found) => found.format,
        Fetched::Missing | Fetched::Damaged => Format::NEWEST,
    };
    let key_ring = options.cipher.ring_id();
    let identity = identity::Identity { cluster_id: claim.cluster_id, shard_count, made: true, format, key_ring };
    io.write(FileName::IdentityTmp, FileName::Identity, vec![identity::encode(identity)]).await?;
    if options.is_detached {
        let file = FileName::Tier;
        io.steps(file, [DiskOp::Remove { file }, DiskOp::SyncDir { dir: DirName::Root }]).await?;
    }
    blobs.retain(|(name, _)| name.kind == BlobKind::Segment);
    let segment_bytes = blobs.iter().map(|(_, length)| length).sum();
    Ok(Restored { complete_ms, shard_count, segment_count: blobs.len() as u64, segment_bytes })
}

async fn newest_backup(io: &Io) -> Result<Backup, RestoreError> {
    handover::tiered_epochs(io, ShardId::META).await.map_err(RestoreError::Refused)?;
    // A running node can replace its backup between two of these requests.
    for _ in 1..DOWNLOADS_MAX {
        match fetch_backup(io).await {
            Err(RestoreError::Missing(_)) => {}
            outcome => return outcome,
        }
    }
    fetch_backup(io).await
}

async fn fetch_backup(io: &Io) -> Result<Backup, RestoreError> {
    let claim = match formats::newest_claim(&io.list(formats::PREFIX).await) {
        0 => return Err(RestoreError::NoBackup),
        number => fetch(io, formats::claim_key(number), Claim::decode).await?,
    };
    let backup = claim.backup.ok_or(RestoreError::NoBackup)?;
    let images = fetch(io, formats::backup_key(backup.id), formats::decode_backup).await?;
    Ok(Backup { claim, complete_ms: Some(backup.taken_ms), images })
}

async fn fetch<T>(io: &Io, key: String, decode: fn(Bytes) -> Option<T>) -> Result<T, RestoreError> {
    match io.fetch(&key, decode).await {
        Fetched::Found(found) => Ok(found),
        Fetched::Missing => Err(RestoreError::Missing(key)),
        Fetched::Damaged => Err(RestoreError::Refused(Refusal::Damaged(key))),
    }
}

async fn restore_blob(io: &Io, options: &RestoreOptions, name: BlobName, length: u64) -> Result<(), StorageError> {
    let key = names::blob(name);
    let tmp = FileName::BlobTmp(name);
    let read = async |at, len: u64| match io.get(&key, Span::Range { at, len: len as u32 }).await {
        Some((bytes, _)) => Ok(bytes),
        None => Err(StorageError::Missing { name: key.clone() }),
    };
    if name.kind == BlobKind::Segment && !options.is_detached {
        let parts = stub::build(name, length, options.find_index, &options.cipher, read).await?;
        return io.write(tmp, FileName::Stub(name), parts).await;
    }
    io.steps(tmp, [DiskOp::Create { file: tmp }]).await?;
    for (at, len) in chunks(length, CHUNK_BYTES) {
        io.steps(tmp, [DiskOp::WriteAt { file: tmp, at, parts: vec![read(at, len).await?] }]).await?;
    }
    io.commit(tmp, FileName::Blob(name)).await
}

fn write_wal(disk: &mut dyn Disk, options: WalOptions, image: &ShardImage) -> Result<(), RestoreError> {
    // The loop below needs a disk that blocks.
    let opened = LocalWal::open(WithStubs::new(disk), options, image.from);
    let (mut wal, _) = opened.map_err(|error| RestoreError::File(error.to_string()))?;
    for (lsn, body) in (image.from.0..).map(Lsn).zip(&image.frames) {
        wal.submit(WalOp::Append { lsn, body: body.clone() });
    }
    wal.submit(WalOp::Settle);
    loop {
        match (wal.poll_done(), wal.stats().preparing_failed) {
            (Some(WalDone::Failed(error)), _) | (_, Some(error)) => return Err(error.into()),
            (Some(_), None) => {}
            (None, None) if wal.idle() => return Ok(()),
            (None, None) => _ = wal.prepare_step(),
        }
    }
}

impl StoreClient for Restore {
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.tasks.poll_request(now_us)
    }

    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) {
        self.tasks.handle_outcome(now_us, id, outcome);
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.tasks.poll_timeout()
    }
}

impl From<StorageError> for RestoreError {
    fn from(error: StorageError) -> RestoreError {
        match error {
            StorageError::Missing { name } => RestoreError::Missing(name),
            error => RestoreError::File(error.to_string()),
        }
    }
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreError::NoBackup => f.write_str("the bucket has no backup under this prefix"),
            RestoreError::Refused(refusal) => refusal.fmt(f),
            RestoreError::Missing(key) => write!(
                f,
                "the backup needs {key}, which is missing. Stop any node that still uses the bucket, and check the \
                 bucket's lifecycle rules"
            ),
            RestoreError::Store(error) => error.fmt(f),
            RestoreError::File(why) => f.write_str(why),
        }
    }
}
