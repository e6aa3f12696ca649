// SPDX-License-Identifier: Apache-2.0
//! Opens a possibly damaged data directory read-only and locks it against brokers.
//!
//! Owns: the lock, the identity (read or inferred), the list of shards.
//! Must not know: file contents.

use super::{CannotRun, Coordinators, Finding};
use bytes::Bytes;
use kernel::segments::checkpoint::LoadedCheckpoints;
use kernel::segments::segment_index;
use kernel::shard::{OpenError, check_known};
use model::limits::PAGE_BYTES;
use model::storage::{BlobKind, BlobName, Blobs, StorageError};
use model::{Lsn, ShardId};
use secrets::key_ring;
use secrets::keys::{self, MASTER_KEY_FILE};
use secrets::outer_keys::OuterKeys;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use storage::disk::real::{DirLock, DirLockError, RealDisk};
use storage::disk::{DirName, Disk, DiskError, FileName, list, read_all};
use storage::encrypted::{CHUNK_BYTES, Cipher, Decrypted};
use storage::identity::{self, Identity, IdentityError};
use storage::local::blobs::file_of;
use storage::local::wal::offline::{Lost, Salvaged};
use storage::local::wal::slot::{self, SlotPage};

/// Number of shards to probe if the identity is unreadable.
const SHARDS_MAX: u32 = cluster::layout::SHARDS_MAX;

pub struct Directory {
    pub path: PathBuf,
    pub cluster_id: [u8; 16],
    pub shard_count: u32,
    /// Whether the first start finished creating the WALs.
    pub made: bool,
    pub cipher: Cipher,
    /// Problems with the identity file, the master key and the key ring.
    pub findings: Vec<Finding>,
    _lock: DirLock,
}

impl Directory {
    /// Checks the keys, and then locks and opens the directory.
    pub fn open(path: &Path, outer_keys: &OuterKeys) -> Result<Directory, CannotRun> {
        if !path.is_dir() {
            return Err(CannotRun(format!("{} is not a directory", path.display())));
        }
        if !["identity", "wal", "seg", "ckpt"].iter().any(|name| path.join(name).exists()) {
            return Err(CannotRun(format!(
                "{} is not a data directory: it has no identity, wal, seg or ckpt",
                path.display()
            )));
        }
        // The lock would create a file, and a refused key must change nothing.
        key_ring::unlock(path, outer_keys).map_err(CannotRun)?;
        let lock = DirLock::take(path).map_err(|error| match error {
            DirLockError::Held { .. } => CannotRun(format!("{error}: stop the broker first")),
            DirLockError::Storage(_) => CannotRun(error.to_string()),
        })?;
        let mut disk = RealDisk::open_read_only(path).map_err(|error| CannotRun(error.to_string()))?;
        let mut directory = Directory {
            path: path.to_owned(),
            cluster_id: [0; 16],
            shard_count: 0,
            made: true,
            cipher: key_ring::unlock(path, outer_keys).map_err(CannotRun)?.unwrap_or_default(),
            findings: Vec::new(),
            _lock: lock,
        };
        if let Err(why) = keys::check_master_key(path) {
            let consequence = "the broker will not start; without the key, no access key or token can be verified";
            directory.findings.push(Finding::damage(MASTER_KEY_FILE, None, why, consequence));
        }
        for file in directory.cipher.ring().iter().flat_map(|ring| key_ring::differing(path, &ring.wrapped)) {
            let consequence = "nothing is lost: the other file of the key ring is intact, and the next start copies it";
            directory.findings.push(Finding::remark(file, None, "the file is missing, damaged or older", consequence));
        }
        let why = match identity::read(&mut disk) {
            Ok(Some(Identity { cluster_id, shard_count, made, .. })) => {
                (directory.cluster_id, directory.shard_count, directory.made) = (cluster_id, shard_count, made);
                return Ok(directory);
            }
            Ok(None) => (None, "the file is missing".to_owned()),
            Err(IdentityError::Corrupt(corrupt)) => (Some(corrupt.at), corrupt.why),
            Err(error) => return Err(CannotRun(error.to_string())),
        };
        // Without a ring, encrypted files would pass for damage, and clear text would pass for encrypted.
        if outer_keys.first().is_some() && !directory.cipher.is_on() {
            return Err(CannotRun(format!(
                "{} has neither an intact identity nor a key ring, but an encryption key is set. If the data is \
                 encrypted, bring back the file `encryption.keys`. Otherwise, remove the setting",
                path.display()
            )));
        }
        let consequence = "the broker will not start; cluster id and shard count were inferred from the other files";
        directory.findings.push(Finding::damage(FileName::Identity, why.0, why.1, consequence));
        directory.guess(&mut disk)?;
        Ok(directory)
    }

    /// Infers the cluster id and shard count from the existing files.
    fn guess(&mut self, disk: &mut RealDisk) -> Result<(), CannotRun> {
        for shard in (0..SHARDS_MAX).map(ShardId) {
            let dirs = [
                DirName::Wal(shard),
                DirName::Blobs(shard, BlobKind::Segment),
                DirName::Blobs(shard, BlobKind::Checkpoint),
            ];
            for dir in dirs {
                for (file, _) in list(disk, dir).map_err(|error| CannotRun(error.on(dir).to_string()))? {
                    self.shard_count = self.shard_count.max(shard.0 + 1);
                    let FileName::WalSlot { .. } = file else { continue };
                    if self.cluster_id == [0; 16]
                        && let Ok(page) = read_all(disk, file, 0, PAGE_BYTES as u64)
                        && let SlotPage::Header(header, _) = slot::decode(&page)
                    {
                        self.cluster_id = header.cluster_id;
                    }
                }
            }
        }
        Ok(())
    }

    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shard_count).map(ShardId)
    }

    /// Opens a read-only disk handle, which shows blobs as clear text.
    pub fn disk(&self) -> Result<Decrypted<RealDisk>, CannotRun> {
        let disk = RealDisk::open_read_only(&self.path).map_err(|error| CannotRun(error.to_string()))?;
        Ok(Decrypted::new(disk, &self.cipher))
    }
}

/// Lists a shard's blobs of one kind with their lengths, in ascending order.
pub fn blobs_of(disk: &mut dyn Disk, shard: ShardId, kind: BlobKind) -> Result<Vec<(BlobName, u64)>, CannotRun> {
    let dir = DirName::Blobs(shard, kind);
    let files = list(disk, dir).map_err(|error| CannotRun(error.on(dir).to_string()))?;
    Ok(files
        .into_iter()
        .filter_map(|(file, bytes)| match file {
            FileName::Blob(name) => Some((name, bytes)),
            _ => None,
        })
        .collect())
}

/// Lists the segments of a shard that have a stub instead of their file.
pub fn evicted_of(disk: &mut dyn Disk, shard: ShardId) -> Result<BTreeSet<BlobName>, CannotRun> {
    let dir = DirName::Blobs(shard, BlobKind::Segment);
    let files = list(disk, dir).map_err(|error| CannotRun(error.on(dir).to_string()))?;
    let is_whole = |name| files.binary_search_by_key(&FileName::Blob(name), |(file, _)| *file).is_ok();
    let evicted = files.iter().filter_map(|(file, _)| match *file {
        FileName::Stub(name) if !is_whole(name) => Some(name),
        _ => None,
    });
    Ok(evicted.collect())
}

/// Reads a block from a segment file or a lent WAL slot.
pub fn read_block(disk: &mut dyn Disk, file: BlobName, at: u64, bytes: u64) -> Result<Bytes, DiskError> {
    let file = file_of(file).ok_or(DiskError::Missing)?;
    read_all(disk, file, at, bytes).map(Bytes::from)
}

/// Like [`read_all`], but zeros replace each encrypted chunk that does not open. The checksums inside then tell which
/// batches and objects are intact.
pub fn read_remains(disk: &mut dyn Disk, file: FileName, at: u64, bytes: u64) -> Result<Vec<u8>, DiskError> {
    match read_all(disk, file, at, bytes) {
        Err(DiskError::Corrupt { .. }) => {}
        whole => return whole,
    }
    let mut remains = Vec::new();
    while (remains.len() as u64) < bytes {
        let from = at + remains.len() as u64;
        let step = (CHUNK_BYTES - from % CHUNK_BYTES).min(bytes - remains.len() as u64);
        match read_all(disk, file, from, step) {
            Ok(chunk) if chunk.is_empty() => break,
            Ok(chunk) => remains.extend(chunk),
            Err(DiskError::Corrupt { .. }) => remains.resize(remains.len() + step as usize, 0),
            Err(error) => return Err(error),
        }
    }
    Ok(remains)
}

/// Like [`read_block`], by way of [`read_remains`].
pub fn salvage_block(disk: &mut dyn Disk, file: BlobName, at: u64, bytes: u64) -> Result<Bytes, DiskError> {
    read_remains(disk, file_of(file).ok_or(DiskError::Missing)?, at, bytes).map(Bytes::from)
}

/// Decrypts the frames of a log. Returns the intact frames, and each frame that does not open as a loss.
///
/// # Errors
/// A frame needs a data key that the ring lacks, which is no damage.
pub fn open_frames(
    cipher: &Cipher,
    shard: ShardId,
    sealed: impl IntoIterator<Item = (Lsn, Bytes)>,
) -> Result<Salvaged, CannotRun> {
    let mut found = Salvaged::default();
    for (lsn, body) in sealed {
        match cipher.open_frame(shard, lsn, body) {
            Ok(body) => found.frames.push((lsn, body)),
            Err(StorageError::Corrupt(place)) => found.lost.push(Lost { first: lsn, last: lsn, place }),
            Err(error) => return Err(CannotRun(error.to_string())),
        }
    }
    Ok(found)
}

/// The WAL slots lent to the `listed` segments. Skips segments with an unreadable index.
pub fn lent_to(blobs: &mut dyn Blobs, files: &[(BlobName, u64)], listed: &BTreeSet<u64>) -> BTreeSet<u32> {
    let live = files.iter().filter(|(name, _)| listed.contains(&name.number));
    let indexes = live.filter_map(|(name, length)| segment_index::load(blobs, *name, *length).ok());
    indexes.flat_map(|index| index.slots).map(|lent| lent.slot).collect()
}

/// Stops a tool at a kind of state that only a newer version knows, as a start would stop.
pub fn refuse_newer<'a>(
    shard: ShardId,
    checkpoints: &LoadedCheckpoints,
    frames: impl Iterator<Item = (Lsn, &'a Bytes)>,
    coordinators: Coordinators,
) -> Result<(), CannotRun> {
    match check_known(shard, checkpoints, frames, &coordinators()) {
        Err(ref error @ OpenError::Newer { ref name, .. }) => {
            Err(CannotRun(format!("{name} was {}", place_of(error).1)))
        }
        _ => Ok(()),
    }
}

/// The byte position and description of an open error.
pub fn place_of(error: &OpenError) -> (Option<u64>, String) {
    match error {
        OpenError::Corrupt(corrupt) => (Some(corrupt.at), corrupt.why.clone()),
        OpenError::Newer { feature, .. } => {
            (None, format!("written by a newer version: this version does not support {feature}"))
        }
        OpenError::Storage(error) => (None, error.to_string()),
    }
}
