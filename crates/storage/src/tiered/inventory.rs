// SPDX-License-Identifier: Apache-2.0
//! Tracks where each blob is: on the disk, in the bucket, or in both.
//!
//! Owns: the lines of blobs that wait for a copy or an eviction, oldest first.
//! Must not know: how a blob moves.
//!
//! Nothing here is stored. A start lists the disk and the bucket, so no second truth can go stale.

use super::stub;
use crate::disk::{DirName, Disk, DiskOp, FileName, list, run};
use crate::encrypted::{Cipher, Decrypted};
use model::ShardId;
use model::planted::{Bug, planted};
use model::storage::{BlobKind, BlobName, StorageError};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Inventory {
    /// The whole files on the disk.
    pub local: BTreeMap<BlobName, Local>,
    pub evicted: BTreeMap<BlobName, Evicted>,
    /// The bucket's objects and their lengths.
    pub copied: BTreeMap<BlobName, u64>,
    pub arrival_count: u64,
    /// Both lines are sorted by arrival.
    to_copy: BTreeMap<u64, BlobName>,
    to_evict: BTreeMap<u64, BlobName>,
}

#[derive(Clone, Copy, Debug)]
pub struct Local {
    pub bytes: u64,
    /// Numbers the blobs of all shards in the order of their completion.
    pub arrival: u64,
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug)]
pub struct Evicted {
    pub bytes: u64,
    pub stub_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The blob may be a leftover, or has failed to move. The next backup that names the blob schedules it.
    Suspended,
    /// The blob waits in a line, or is being copied or read back.
    Moving,
    /// A stub is replacing the file.
    Swapping,
    Deleting,
}

impl Inventory {
    /// Lists the disk, and undoes evictions that a crash interrupted.
    pub fn read(
        disk: &mut dyn Disk,
        shards: impl Iterator<Item = ShardId>,
        cipher: &Cipher,
    ) -> Result<Inventory, StorageError> {
        let mut inventory = Inventory::default();
        let mut blobs = Vec::new();
        let dirs_of = |shard| [BlobKind::Segment, BlobKind::Checkpoint].map(|kind| DirName::Blobs(shard, kind));
        for dir in shards.flat_map(dirs_of) {
            let files: BTreeMap<_, _> = list(disk, dir).map_err(|error| error.on(dir))?.into_iter().collect();
            for (&file, &file_bytes) in &files {
                match file {
                    FileName::Blob(name) => blobs.push((name, file_bytes)),
                    FileName::Stub(name) if files.contains_key(&FileName::Blob(name)) => {
                        run(disk, DiskOp::Remove { file }).map_err(|error| error.on(file))?;
                    }
                    FileName::Stub(name) => {
                        let header = stub::header(&mut Decrypted::new(&mut *disk, cipher), name);
                        let bytes = cipher.stored_bytes(header.map_err(|error| error.on(file))?.0);
                        inventory.evicted.insert(name, Evicted { bytes, stub_bytes: file_bytes });
                    }
                    _ => {}
                }
            }
        }
        blobs.sort_by_key(|(name, _)| name.number);
        blobs.into_iter().for_each(|(name, bytes)| inventory.add(name, bytes));
        Ok(inventory)
    }

    pub fn add(&mut self, name: BlobName, bytes: u64) {
        self.arrival_count += 1;
        self.local.insert(name, Local { bytes, arrival: self.arrival_count, stage: Stage::Suspended });
    }

    /// Forgets a blob's file or stub, and returns the size of that file.
    pub fn remove(&mut self, name: BlobName) -> u64 {
        let Some(local) = self.local.remove(&name) else {
            return self.evicted.remove(&name).map_or(0, |evicted| evicted.stub_bytes);
        };
        self.to_copy.remove(&local.arrival);
        self.to_evict.remove(&local.arrival);
        local.bytes
    }

    pub fn disk_bytes(&self) -> u64 {
        let stubs = self.evicted.values().map(|evicted| evicted.stub_bytes);
        self.local.values().map(|local| local.bytes).chain(stubs).sum()
    }

    pub fn stage(&self, name: BlobName) -> Option<Stage> {
        self.local.get(&name).map(|local| local.stage)
    }

    /// Changes a blob's stage if the blob is still at `from`, and returns whether the stage changed.
    pub fn advance(&mut self, name: BlobName, from: Stage, to: Stage) -> bool {
        let Some(local) = self.local.get_mut(&name).filter(|local| local.stage == from) else { return false };
        local.stage = to;
        true
    }

    pub fn is_copied(&self, name: BlobName) -> bool {
        self.copied.get(&name).is_some_and(|bytes| self.local.get(&name).is_none_or(|local| local.bytes == *bytes))
    }

    /// True while a copy of the blob is due or running.
    pub fn awaits_copy(&self, name: BlobName) -> bool {
        self.stage(name) == Some(Stage::Moving) && !self.is_copied(name)
    }

    /// Puts an idle blob into the line for its next step.
    pub fn schedule(&mut self, name: BlobName) {
        let is_segment = name.kind == BlobKind::Segment;
        let is_copied = self.is_copied(name);
        let Some(local) = self.local.get_mut(&name).filter(|local| local.stage != Stage::Deleting) else { return };
        let is_idle = local.stage == Stage::Suspended || self.to_evict.remove(&local.arrival).is_some();
        if is_idle && (is_segment || !is_copied) {
            local.stage = Stage::Moving;
            let line = if is_copied { &mut self.to_evict } else { &mut self.to_copy };
            line.insert(local.arrival, name);
            if is_segment && planted(Bug::EvictedBeforeCopied) {
                self.to_evict.insert(local.arrival, name);
            }
        }
    }

    pub fn next_to_copy(&mut self) -> Option<(BlobName, Local)> {
        self.to_copy.pop_first().map(|(_, name)| (name, self.local[&name]))
    }

    pub fn next_to_evict(&mut self) -> Option<(BlobName, Local)> {
        self.to_evict.pop_first().map(|(_, name)| (name, self.local[&name]))
    }

    /// True if an eviction can still free space.
    pub fn can_shrink(&self) -> bool {
        let is_leaving = |local: &Local| matches!(local.stage, Stage::Moving | Stage::Swapping);
        self.local.iter().any(|(name, local)| name.kind == BlobKind::Segment && is_leaving(local))
    }

    /// The evicted segments that the bucket lacks.
    pub fn lost(&self) -> impl Iterator<Item = BlobName> {
        let lost = self.evicted.iter().filter(|(name, evicted)| self.copied.get(name) != Some(&evicted.bytes));
        lost.map(|(name, _)| *name)
    }
}
