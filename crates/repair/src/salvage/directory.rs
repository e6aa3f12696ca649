// SPDX-License-Identifier: Apache-2.0
//! `polylog salvage DIR --out NEW` copies all intact data into a new directory. The old directory stays unchanged.
//!
//! Owns: the local WAL as a source, and the files of the new directory.
//!
//! The new directory holds the rewritten segments, one more segment for WAL records, and a base checkpoint before
//! frame 1. Its identity tells the next start to create the WALs. The identity is written last, so no broker opens an
//! incomplete directory.

use super::{LogStart, Output, SalvageReport, Source, prove, put, read_all_shards};
use crate::directory::Directory;
use crate::{CannotRun, Coordinators, Finding};
use model::limits::PAGE_BYTES;
use model::{Lsn, ShardEpoch, ShardId};
use secrets::key_ring;
use secrets::keys::{MASTER_KEY_FILE, copy_master_key};
use secrets::outer_keys::OuterKeys;
use std::path::Path;
use storage::disk::real::{DirLock, RealDisk};
use storage::disk::{DirName, Disk, FileName, list, read_all};
use storage::encrypted::{Cipher, Decrypted, EncryptedBlobs};
use storage::identity;
use storage::local::blobs::LocalBlobs;
use storage::local::wal::offline::{Salvaged, read_for_salvage};
use storage::local::wal::scan::{WalScanRequest, scan};
use storage::local::wal::slot::{self, SlotPage};

/// Copies the intact data of `source` into `target`, which must be missing or empty.
pub fn run(
    source: &Path,
    target: &Path,
    keys: &OuterKeys,
    coordinators: Coordinators,
) -> Result<SalvageReport, CannotRun> {
    let directory = Directory::open(source, keys)?;
    let is_free = match std::fs::read_dir(target) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    if !is_free {
        return Err(CannotRun(format!("{} exists and is not an empty directory", target.display())));
    }
    let mut report = SalvageReport {
        source: source.display().to_string(),
        target: target.display().to_string(),
        findings: directory.findings.clone(),
        ..SalvageReport::default()
    };
    let mut files = Files { disk: directory.disk()?, directory: &directory };
    let mut shards = read_all_shards(&mut files, coordinators, &mut report)?;

    for shard in 0..directory.shard_count {
        report.findings.extend(missing_slots(&mut files.disk, ShardId(shard))?);
    }

    let lock = DirLock::take(target).map_err(|error| CannotRun(error.to_string()))?;
    let open = || RealDisk::open(target).map_err(|error| CannotRun(error.to_string()));
    let mut blobs = EncryptedBlobs::new(LocalBlobs::new(open()?), &directory.cipher);
    for shard in &mut shards {
        let store = &mut |name, parts| put(&mut blobs, name, parts);
        let saved = shard.write(&mut files.disk, Output::Copy, store, &mut report)?;
        store(saved.checkpoint, saved.parts)?;
    }
    if let Some(ring) = directory.cipher.ring() {
        key_ring::keep(target, &ring.wrapped).map_err(CannotRun)?;
    }
    identity::open_with_ring(&mut open()?, directory.cluster_id, directory.shard_count, directory.cipher.ring_id())
        .map_err(|error| CannotRun(error.to_string()))?;
    for shard in &shards {
        prove(&mut blobs, shard)?;
    }
    if directory.findings.iter().all(|finding| finding.file != MASTER_KEY_FILE) {
        copy_master_key(source, target).map_err(CannotRun)?;
    }
    drop(lock);
    Ok(report)
}

/// The gaps among a shard's WAL files. If the log ended in such a file, no remaining frame reveals the loss.
fn missing_slots(disk: &mut dyn Disk, shard: ShardId) -> Result<Vec<Finding>, CannotRun> {
    let dir = DirName::Wal(shard);
    let mut findings = Vec::new();
    let mut expected = 0;
    for (file, bytes) in list(disk, dir).map_err(|error| CannotRun(error.on(dir).to_string()))? {
        let FileName::WalSlot { slot, .. } = file else { continue };
        // An empty file behind a gap comes from an interrupted preparation.
        if slot > expected && bytes > 0 {
            let missing = FileName::WalSlot { shard, slot: expected };
            let what = "the file is missing";
            findings.push(Finding::damage(missing, None, what, "the newest changes may have been in this file"));
        }
        expected = slot.saturating_add(1);
    }
    Ok(findings)
}

struct Files<'a> {
    directory: &'a Directory,
    disk: Decrypted<RealDisk>,
}

impl Source for Files<'_> {
    fn shard_count(&self) -> u32 {
        self.directory.shard_count
    }

    fn disk(&mut self) -> &mut dyn Disk {
        &mut self.disk
    }

    fn cipher(&self) -> &Cipher {
        &self.directory.cipher
    }

    fn log(&mut self, LogStart { shard, lent, .. }: LogStart<'_>) -> Result<(Salvaged, ShardEpoch), CannotRun> {
        let dir = DirName::Wal(shard);
        let mut epoch = ShardEpoch(0);
        for (file, _) in list(&mut self.disk, dir).map_err(|error| CannotRun(error.on(dir).to_string()))? {
            if let Ok(page) = read_all(&mut self.disk, file, 0, PAGE_BYTES as u64)
                && let SlotPage::Header(header, _) = slot::decode(&page)
            {
                epoch = epoch.max(header.life.epoch);
            }
        }
        let cluster_id = self.directory.cluster_id;
        let request = WalScanRequest { shard, cluster_id, from: Lsn(1), may_be_new: true, lent };
        let found = read_for_salvage(&mut self.disk, request).map_err(|error| CannotRun(error.to_string()))?;
        Ok((found, epoch))
    }

    fn is_log_enough(&mut self, LogStart { shard, from, lent, .. }: LogStart<'_>) -> bool {
        let cluster_id = self.directory.cluster_id;
        let may_be_new = !self.directory.made && from == Lsn(1);
        scan(&mut self.disk, WalScanRequest { shard, cluster_id, from, may_be_new, lent }).is_ok()
    }
}
