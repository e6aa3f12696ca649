// SPDX-License-Identifier: Apache-2.0
//! `polylog restore --accept-loss` salvages the backup of a tiered node on its way into the new directory.
//!
//! Owns: the search for a usable claim and backup. Must not know: how intact segments reach the directory.
//! Invariant: only reads reach the bucket.

use super::{LogStart, Output, SalvageReport, Source, put, read_all_shards};
use crate::bucket_disk::BucketDisk;
use crate::fsck_bucket::restate_for_bucket;
use crate::objects::{self, Stored, TIMEOUT_US};
use crate::{CannotRun, Coordinators, Finding};
use bytes::Bytes;
use model::storage::ShardImage;
use model::{Corrupt, Lsn, ShardEpoch, ShardId};
use s3::Store;
use secrets::random;
use std::path::Path;
use storage::bucket::identity::is_intact;
use storage::disk::real::RealDisk;
use storage::disk::{Disk, FileName};
use storage::encrypted::{Cipher, EncryptedBlobs};
use storage::identity::Identity;
use storage::local::blobs::LocalBlobs;
use storage::local::wal::offline::{Lost, Salvaged};
use storage::tiered::Refusal;
use storage::tiered::formats::{self, Claim};
use storage::tiered::restore::Backup;

/// Writes the rewritten segments and the checkpoints into `target`. Returns the rest of the backup, which is intact.
pub(crate) fn run(
    store: &Store,
    (identity, cipher): (Identity, &Cipher),
    target: &Path,
    coordinators: Coordinators,
    report: &mut SalvageReport,
) -> Result<Backup, CannotRun> {
    if objects::newest_claim(store, ShardId::META)?.is_some_and(|claim| !claim.is_tiered()) {
        return Err(CannotRun(Refusal::Clustered.to_string()));
    }
    let keys = objects::list(store, formats::PREFIX)?;
    let claim = find_claim(store, identity, &keys, report)?;
    let (complete_ms, images) = find_images(store, &claim, &keys, report)?;
    let mut source =
        Remains { identity, images, cipher: cipher.clone(), disk: BucketDisk::new(store.blobs(TIMEOUT_US), cipher) };
    for shard in (0..identity.shard_count).map(ShardId) {
        // Blobs that are newer than the backup would show another instant.
        let image = source.images.get(shard.0 as usize);
        source.disk.pin(shard, |name| image.is_none_or(|image| image.blobs.contains(&name)))?;
    }
    let mut shards = read_all_shards(&mut source, coordinators, report)?;
    source.disk.check()?;

    // A directory with a claim but no identity is an unfinished restore, which no broker opens.
    std::fs::write(target.join(FileName::Tier.to_string()), claim.encode())
        .map_err(|error| CannotRun(error.to_string()))?;
    let disk = RealDisk::open(target).map_err(|error| CannotRun(error.to_string()))?;
    let mut blobs = EncryptedBlobs::new(LocalBlobs::new(disk), cipher);
    let mut images = Vec::new();
    for (one, epoch) in shards.iter_mut().zip(&claim.epochs) {
        let store = &mut |name, parts| put(&mut blobs, name, parts);
        let saved = one.write(&mut source.disk, Output::Beside(ShardEpoch(epoch.0 + 1)), store, report)?;
        source.disk.check()?;
        if source.disk.has_vanished(one.shard) {
            return Err(CannotRun("a running node has deleted a segment meanwhile: restore again".to_owned()));
        }
        store(saved.checkpoint, saved.parts)?;
        images.push(ShardImage { blobs: saved.kept, from: saved.next, ..ShardImage::default() });
    }
    report.findings.iter_mut().for_each(restate_for_bucket);
    Ok(Backup { claim, complete_ms, images })
}

/// Returns the newest claim, or else a claim that follows the lost one.
fn find_claim(
    store: &Store,
    identity: Identity,
    keys: &[String],
    report: &mut SalvageReport,
) -> Result<Claim, CannotRun> {
    let newest = formats::newest_claim(&keys.iter().map(|key| (key.clone(), 0)).collect::<Vec<_>>());
    let key = formats::claim_key(newest);
    let stored = fetch(store, &key, Claim::decode)?;
    let fault = stored.fault();
    if let Some(claim) = stored.intact() {
        return Ok(claim);
    }
    let file = if newest == 0 { formats::CLAIMS } else { &key };
    report.findings.push(Finding::damage(file, None, fault, "the time of the backup is unknown"));
    let epochs = (0..identity.shard_count).map(|shard| objects::highest_epoch(store, ShardId(shard)));
    let cluster_id = identity.cluster_id;
    let epochs = epochs.collect::<Result<_, _>>()?;
    Ok(Claim { cluster_id, number: newest + 1, nonce: random::seed(), backup: None, epochs })
}

/// Returns the time of the backup if that time is known, and no images if no backup is left.
fn find_images(
    store: &Store,
    claim: &Claim,
    keys: &[String],
    report: &mut SalvageReport,
) -> Result<(Option<u64>, Vec<ShardImage>), CannotRun> {
    let named = claim.backup.map(|backup| (formats::backup_key(backup.id), Some(backup.taken_ms)));
    let others = keys.iter().filter(|key| key.starts_with(formats::BACKUPS)).map(|key| (key.clone(), None));
    let mut first_fault = None;
    for (key, complete_ms) in named.into_iter().chain(others) {
        match fetch(store, &key, formats::decode_backup)? {
            Stored::Intact(images) => {
                let finding =
                    |(key, fault)| Finding::damage(key, None, fault, "another backup of unknown time is used");
                report.findings.extend(first_fault.map(finding));
                return Ok((complete_ms, images));
            }
            stored => _ = first_fault.get_or_insert((key, stored.fault())),
        }
    }
    let (key, fault) = first_fault.unwrap_or((formats::BACKUPS.to_owned(), "no backup is left"));
    let consequence = "each shard goes back to its newest checkpoint; later changes are lost, and cannot be listed";
    report.findings.push(Finding::damage(key, None, fault, consequence));
    Ok((None, Vec::new()))
}

/// An object with a right checksum that does not decode has a newer format, which must not pass for a loss.
fn fetch<T>(store: &Store, key: &str, decode: fn(Bytes) -> Option<T>) -> Result<Stored<T>, CannotRun> {
    match objects::fetch(store, key, |bytes| is_intact(&bytes).then(|| decode(bytes)))? {
        Stored::Intact(Some(value)) => Ok(Stored::Intact(value)),
        Stored::Intact(None) => Err(CannotRun(format!("{key} was written by a newer version"))),
        Stored::Missing => Ok(Stored::Missing),
        Stored::Damaged => Ok(Stored::Damaged),
    }
}

struct Remains {
    identity: Identity,
    images: Vec<ShardImage>,
    cipher: Cipher,
    disk: BucketDisk,
}

impl Source for Remains {
    fn shard_count(&self) -> u32 {
        self.identity.shard_count
    }

    fn disk(&mut self) -> &mut dyn Disk {
        &mut self.disk
    }

    fn cipher(&self) -> &Cipher {
        &self.cipher
    }

    fn log(&mut self, start: LogStart<'_>) -> Result<(Salvaged, ShardEpoch), CannotRun> {
        let mut found = Salvaged::default();
        if let Some(image) = self.images.get(start.shard.0 as usize) {
            found.frames = (image.from.0..).map(Lsn).zip(image.frames.iter().cloned()).collect();
            if let Some(newest) = image.blobs.last().filter(|_| start.from < image.from) {
                found.lost.push(Lost {
                    first: start.from,
                    last: Lsn(image.from.0 - 1),
                    place: Corrupt::missing(newest),
                });
            }
        }
        Ok((found, start.epoch))
    }
}
