// SPDX-License-Identifier: Apache-2.0
//! Claims the bucket, and then keeps a recent backup there.
//!
//! ```text
//! take the images of all shards at one instant -> put them, with their unspilled frames, as one object
//! -> wait until the bucket has every named blob -> add a claim that names the backup -> delete unneeded objects
//! ```
//! Checkpoints alone would not do: shards cut at different times can lose a record that moves between them. Images of
//! one instant restore like a crash. Images also need no spill, so a quiet node writes no tiny segments.
//!
//! Invariant: the bucket keeps every blob that the newest backup or the disk names.
//! Must not know: the contents of frames and blobs.

use super::formats::{self, BackupRef};
use super::io::together;
use super::{Event, Refusal, Shared, handover};
use crate::bucket::identity::Constant;
use crate::bucket::names::{self, Name};
use crate::bucket::store::{Answer, Request, Span};
use model::Lsn;
use model::planted::{Bug, planted};
use model::storage::{BlobKind, BlobName, ShardImage};
use std::collections::BTreeSet;

/// The pause after a failed backup or eviction.
const RETRY_US: u64 = 5_000_000;
/// The time that a stopping node gets for another checkpoint.
const FINISH_PAUSE_US: u64 = 50_000;
/// An unchanged backup is stored again after this time, in case the object is damaged.
const REFRESH_US: u64 = 3_600_000_000;
const SHARDS_AT_ONCE: usize = 16;
/// S3's limit for one request.
const DELETES_MAX: usize = 1_000;
const PAGE_KEYS: u64 = 1_000;

/// Identifies a backup's contents without holding its frames.
#[derive(PartialEq, Eq)]
struct Contents {
    blobs: BTreeSet<BlobName>,
    /// Each shard's first frame and count of frames.
    frames: Vec<(Lsn, usize)>,
}

impl Shared {
    pub(super) async fn keep_backups(&self) {
        self.keep_spare().await;
        if let Err(refusal) = self.take_bucket().await {
            self.give_up(refusal).await;
        }
        self.check_bucket(&mut None).await;
        let mut stored = None;
        let mut refresh_us = self.io.now_us() + REFRESH_US;
        let mut check_us = 0;
        loop {
            if refresh_us <= self.io.now_us() {
                (stored, refresh_us) = (None, self.io.now_us() + REFRESH_US);
            }
            let began_us = self.io.now_us();
            let is_last = self.state().is_finishing;
            let mut is_done = self.back_up(&mut stored).await;
            self.state().pinned.clear();
            let is_spilled = stored.as_ref().is_some_and(|(_, kept)| kept.frames.iter().all(|(_, count)| *count == 0));
            if (is_last && is_spilled) || (!is_last && check_us <= self.io.now_us()) {
                is_done &= self.check_bucket(&mut stored).await;
                // Each further page of the listing puts the next check off by one backup.
                let page_count = self.inventory().copied.len() as u64 / PAGE_KEYS;
                check_us = self.io.now_us() + (page_count * self.config.copy_age_us_max / 2).min(REFRESH_US);
            }
            match &stored {
                Some((_, contents)) if is_last && is_done && is_spilled => return self.release_bucket(contents).await,
                _ if is_last => {
                    self.emit(Event::CheckpointWanted);
                    self.io.sleep(FINISH_PAUSE_US).await;
                }
                _ => self.io.until(|| self.is_backup_due(began_us, is_done)).await,
            }
        }
    }

    /// Returns false if the bucket lacks an object that the next backup will supply again.
    async fn check_bucket(&self, stored: &mut Option<(u64, Contents)>) -> bool {
        let is_first = stored.is_none();
        if let Err(refusal) = self.put_constants(is_first).await {
            self.give_up(refusal).await;
        }
        let mut lacking = self.list_blobs().await;
        if let Some(key) = stored.as_ref().map(|(id, _)| formats::backup_key(*id))
            && self.io.get(&key, Span::Range { at: 0, len: 1 }).await.is_none()
        {
            *stored = None;
            lacking.push(key);
        }
        let is_whole = lacking.is_empty();
        lacking.into_iter().for_each(|key| self.emit(Event::Mended(key)));
        is_whole
    }

    /// Half of the allowed age passes between backups, which leaves the other half for copying.
    fn is_backup_due(&self, last_us: u64, was_done: bool) -> bool {
        let state = self.state();
        state.is_finishing
            || (was_done && state.key_version < self.config.cipher.version())
            || self.io.has_passed(last_us + self.config.copy_age_us_max / 2)
            || ((!was_done || state.has_setback) && self.io.has_passed(last_us + RETRY_US))
    }

    async fn take_bucket(&self) -> Result<(), Refusal> {
        self.resume_claims().await?;
        // A cluster may have taken only some shards so far, and a new tiered claim would block the other shards.
        let check = async |shard| handover::tiered_epochs(&self.io, shard).await.map(drop);
        together(SHARDS_AT_ONCE, self.config.shards().map(&check)).await?;
        self.renew_claim(None).await;
        together(SHARDS_AT_ONCE, self.config.shards().map(|shard| self.claim_shard(shard))).await?;
        self.beat().await;
        self.state().owns_bucket = true;
        self.emit(Event::Claimed);
        Ok(())
    }

    /// Mends the objects that never change. A lifecycle rule deletes such old objects first.
    async fn put_constants(&self, is_first: bool) -> Result<(), Refusal> {
        let identity = Constant { key: names::IDENTITY, bytes: self.identity() };
        let key = self.config.master_key.map(Constant::of);
        let print = self.config.key_print.map(Constant::of);
        for value in [Some(identity), key, print].into_iter().flatten() {
            let mut found = self.io.store(value.read()).await;
            let is_own = |found: &Answer| matches!(found, Answer::Object { bytes, .. } if *bytes == value.bytes);
            if !is_own(&found) {
                // The first read may have been damaged on its way.
                found = self.io.store(value.read()).await;
            }
            // The directory has the only key in use, so a restore must learn that the bucket's key is another one.
            // A directory that has grown owns the bucket by now, and a later cluster must open all its shards.
            let is_stale = (value.key == names::KEY_PRINT && !is_own(&found)) || self.has_outgrown(&found);
            let overwrite = || Request::Overwrite { key: value.key.to_owned(), parts: vec![value.bytes.clone()] };
            let Some(put) = value.mend(&found).or(is_stale.then(overwrite)) else { continue };
            self.io.store(put).await;
            if !is_first || found != Answer::Missing {
                self.emit(Event::Mended(value.key.to_owned()));
            }
        }
        let claim = async |shard| {
            self.mend_shard_claim(shard).await;
            self.claim_shard(shard).await
        };
        together(SHARDS_AT_ONCE, self.config.shards().map(&claim)).await
    }

    /// True for an identity with fewer shards than the directory has.
    fn has_outgrown(&self, found: &Answer) -> bool {
        let Answer::Object { bytes, .. } = found else { return false };
        crate::identity::decode(bytes).is_ok_and(|stored| (stored.shard_count as usize) < self.config.epochs.len())
    }

    async fn release_bucket(&self, contents: &Contents) {
        self.state().owns_bucket = false;
        self.state().cannot_claim = true;
        for (shard, (next, _)) in self.config.shards().zip(&contents.frames) {
            self.release_shard(shard, *next).await;
        }
        self.end_pulse().await;
        self.emit(Event::Finished);
    }

    /// Finds deleted objects, and puts that landed late. A terabyte takes about 30 requests.
    /// Returns the keys of the deleted objects that the disk still holds.
    async fn list_blobs(&self) -> Vec<String> {
        // Copies that finish during the listing may be absent from it.
        let mut vanished = self.inventory().copied.clone();
        for shard in self.config.shards() {
            for (key, bytes) in self.io.list(&names::shard(shard)).await {
                if let Some(Name::Blob(name)) = names::parse(&key) {
                    vanished.remove(&name);
                    self.inventory().copied.insert(name, bytes);
                }
            }
        }
        self.inventory().copied.retain(|name, _| !vanished.contains_key(name));
        let lost: Vec<BlobName> = self.inventory().lost().collect();
        let count_before = std::mem::replace(&mut self.state().lost_count, lost.len() as u64);
        if let Some(first) = lost.first().copied().map(names::blob).filter(|_| lost.len() as u64 != count_before) {
            self.warn(format!(
                "the bucket has lost {} evicted segment(s), such as {first}. Remove any lifecycle rule from the \
                 bucket, and recover the objects from their previous versions",
                lost.len()
            ));
        }
        vanished.into_keys().filter(|name| self.inventory().local.contains_key(name)).map(names::blob).collect()
    }

    /// Returns whether the backup is complete. `stored` remembers the last backup object, which an idle node reuses.
    async fn back_up(&self, stored: &mut Option<(u64, Contents)>) -> bool {
        self.emit(Event::ImagesWanted);
        let (taken_ms, images) = self.io.wait_for(|| self.state().images.take()).await;
        let closed: BTreeSet<BlobName> = images.iter().flat_map(|image| &image.closed).copied().collect();
        let Some(contents) = self.schedule_copies(&images, &closed) else { return false };
        let id = match stored.take() {
            Some((id, before)) if before == contents => id,
            _ => self.put_backup(images).await,
        };
        let (_, contents) = stored.insert((id, contents));
        let older_rings = self.put_key_ring().await;
        for name in contents.blobs.iter().copied() {
            if name.kind == BlobKind::Segment && planted(Bug::CheckpointCopiedBeforeSegments) {
                continue;
            }
            self.io.until(|| !self.inventory().awaits_copy(name)).await;
            // A lost segment has been reported. Refusing all later backups would not bring the segment back.
            let may_be_lost = closed.contains(&name) || self.inventory().evicted.contains_key(&name);
            if !self.inventory().is_copied(name) && !may_be_lost {
                return false;
            }
        }
        let mut keys = self.take_unneeded(&contents.blobs);
        keys.extend(older_rings);
        keys.extend(self.renew_claim(Some(BackupRef { id, taken_ms })).await);
        self.delete_objects(keys).await;
        true
    }

    /// Stores the ring that opens everything written so far, and returns the keys of all other rings.
    async fn put_key_ring(&self) -> Vec<String> {
        let Some(ring) = self.config.cipher.ring() else { return Vec::new() };
        let key = names::key_ring(ring.head.version);
        if self.io.get(&key, Span::Whole).await.is_none_or(|(bytes, _)| bytes != ring.wrapped) {
            self.io.store(Request::Overwrite { key: key.clone(), parts: vec![ring.wrapped.clone()] }).await;
        }
        self.state().key_version = ring.head.version;
        let listed = self.io.list(names::KEY_RINGS).await.into_iter().map(|(other, _)| other);
        listed.filter(|other| *other != key && names::key_ring_version(other).is_some()).collect()
    }

    pub(super) async fn delete_objects(&self, keys: Vec<String>) {
        for keys in keys.chunks(DELETES_MAX) {
            self.io.store(Request::Delete { keys: keys.to_vec() }).await;
        }
    }

    /// Returns `None` while the kernel still rewrites segments that depend on WAL slots.
    fn schedule_copies(&self, images: &[ShardImage], closed: &BTreeSet<BlobName>) -> Option<Contents> {
        let blobs: BTreeSet<BlobName> = images.iter().flat_map(|image| &image.blobs).copied().collect();
        let borrowers: BTreeSet<BlobName> = images.iter().flat_map(|image| &image.borrowers).copied().collect();
        // The bucket may hold the only intact copy of a closed segment.
        let movable = blobs.difference(&borrowers).filter(|name| !closed.contains(name));
        movable.for_each(|name| self.inventory().schedule(*name));
        let state = &mut *self.state();
        (state.pinned, state.has_setback) = (blobs.clone(), false);
        let frames = images.iter().map(|image| (image.from, image.frames.len())).collect();
        borrowers.is_empty().then_some(Contents { blobs, frames })
    }

    async fn put_backup(&self, images: Vec<ShardImage>) -> u64 {
        let seal = |(shard, image)| self.config.cipher.seal_image(shard, image);
        let images: Vec<ShardImage> = self.config.shards().zip(images).map(seal).collect();
        let id = self.io.random().max(1);
        let parts = formats::encode_backup(&images);
        self.io.store(Request::Overwrite { key: formats::backup_key(id), parts }).await;
        id
    }

    /// Forgets the objects that neither the new backup nor the disk names, and returns their keys.
    fn take_unneeded(&self, backup: &BTreeSet<BlobName>) -> Vec<String> {
        let inventory = &mut *self.inventory();
        let is_on_disk = |name: &BlobName| inventory.local.contains_key(name) || inventory.evicted.contains_key(name);
        let unneeded = inventory.copied.extract_if(.., |name, _| !backup.contains(name) && !is_on_disk(name));
        unneeded.map(|(name, _)| names::blob(name)).collect()
    }
}
