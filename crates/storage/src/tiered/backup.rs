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
use crate::bucket::identity::Shared as _;
use crate::bucket::names::{self, Name};
use crate::bucket::store::Request;
use model::Lsn;
use model::planted::{Bug, planted};
use model::storage::{BlobKind, BlobName, ShardImage};
use std::collections::BTreeSet;

/// The pause after a failed backup or eviction.
const RETRY_US: u64 = 5_000_000;
/// The time that a stopping node gets for another checkpoint.
const FINISH_PAUSE_US: u64 = 50_000;
/// A listing finds deleted objects, and puts that landed late. A terabyte takes about 30 requests.
const LIST_INTERVAL_US: u64 = 3_600_000_000;
const SHARDS_AT_ONCE: usize = 16;
/// S3's limit for one request.
const DELETES_MAX: usize = 1_000;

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
        let (mut stored, mut list_us) = (None, 0);
        loop {
            if list_us <= self.io.now_us() {
                if let Err(refusal) = self.put_constants().await {
                    self.give_up(refusal).await;
                }
                self.list_blobs().await;
                // Also store an unchanged backup again, in case somebody has deleted the object.
                (stored, list_us) = (None, self.io.now_us() + LIST_INTERVAL_US);
            }
            let (began_us, is_last) = (self.io.now_us(), self.state().is_finishing);
            let is_done = self.back_up(&mut stored).await;
            self.state().pinned.clear();
            match &stored {
                Some((_, contents)) if is_last && is_done && contents.frames.iter().all(|(_, count)| *count == 0) => {
                    return self.release_bucket(contents).await;
                }
                _ if is_last => {
                    self.emit(Event::CheckpointWanted);
                    self.io.sleep(FINISH_PAUSE_US).await;
                }
                _ => self.io.until(|| self.is_backup_due(began_us, is_done)).await,
            }
        }
    }

    /// Half of the allowed age passes between backups, which leaves the other half for copying.
    fn is_backup_due(&self, last_us: u64, was_done: bool) -> bool {
        let state = self.state();
        state.is_finishing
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
        self.state().owns_bucket = true;
        self.emit(Event::Claimed);
        Ok(())
    }

    /// Puts the missing objects among those that never change. A lifecycle rule deletes such old objects first.
    async fn put_constants(&self) -> Result<(), Refusal> {
        self.io.create(names::IDENTITY, self.identity()).await;
        if let Some(key) = self.config.master_key {
            self.io.create(names::MASTER_KEY, key.encode()).await;
        }
        together(SHARDS_AT_ONCE, self.config.shards().map(|shard| self.claim_shard(shard))).await
    }

    async fn release_bucket(&self, contents: &Contents) {
        self.state().owns_bucket = false;
        self.state().cannot_claim = true;
        for (shard, (next, _)) in self.config.shards().zip(&contents.frames) {
            self.release_shard(shard, *next).await;
        }
        self.emit(Event::Finished);
    }

    async fn list_blobs(&self) {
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
        self.state().lost_count = lost.len() as u64;
        if let Some(first) = lost.first().copied().map(names::blob) {
            self.warn(format!(
                "the bucket has lost {} evicted segment(s), such as {first}. Remove any lifecycle rule from the \
                 bucket, and recover the objects from their previous versions",
                lost.len()
            ));
        }
    }

    /// Returns whether the backup is complete. `stored` remembers the last backup object, which an idle node reuses.
    async fn back_up(&self, stored: &mut Option<(u64, Contents)>) -> bool {
        self.emit(Event::ImagesWanted);
        let (taken_ms, images) = self.io.wait_for(|| self.state().images.take()).await;
        let Some(contents) = self.schedule_copies(&images) else { return false };
        let id = match stored.take() {
            Some((id, before)) if before == contents => id,
            _ => self.put_backup(images).await,
        };
        let (_, contents) = stored.insert((id, contents));
        for name in contents.blobs.iter().copied() {
            if name.kind == BlobKind::Segment && planted(Bug::CheckpointCopiedBeforeSegments) {
                continue;
            }
            self.io.until(|| !self.inventory().awaits_copy(name)).await;
            // A lost segment has been reported. Refusing all later backups would not bring the segment back.
            if !self.inventory().is_copied(name) && !self.inventory().evicted.contains_key(&name) {
                return false;
            }
        }
        let mut keys = self.take_unneeded(&contents.blobs);
        keys.extend(self.renew_claim(Some(BackupRef { id, taken_ms })).await);
        for keys in keys.chunks(DELETES_MAX) {
            self.io.store(Request::Delete { keys: keys.to_vec() }).await;
        }
        true
    }

    /// Returns `None` while the kernel still rewrites segments that depend on WAL slots.
    fn schedule_copies(&self, images: &[ShardImage]) -> Option<Contents> {
        let blobs: BTreeSet<BlobName> = images.iter().flat_map(|image| &image.blobs).copied().collect();
        let borrowers: BTreeSet<BlobName> = images.iter().flat_map(|image| &image.borrowers).copied().collect();
        blobs.difference(&borrowers).for_each(|name| self.inventory().schedule(*name));
        let state = &mut *self.state();
        (state.pinned, state.has_setback) = (blobs.clone(), false);
        let frames = images.iter().map(|image| (image.from, image.frames.len())).collect();
        borrowers.is_empty().then_some(Contents { blobs, frames })
    }

    async fn put_backup(&self, images: Vec<ShardImage>) -> u64 {
        let (id, parts) = (self.io.random().max(1), formats::encode_backup(&images));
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
