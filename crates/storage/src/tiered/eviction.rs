// SPDX-License-Identifier: Apache-2.0
//! Replaces the oldest copied segments by stubs while the disk is near its budget.
//!
//! ```text
//! renew the claim if the segment is newer -> read the object back, byte for byte -> write the stub -> remove the file
//! ```
//! The read-back belongs to the eviction, not to the copy, because an object can vanish in the days between them.
//! Must not know: who reads a segment. A reader that misses the file turns to the bucket.

use super::inventory::{Evicted, Local, Stage};
use super::io::{DOWNLOADS_MAX, chunks};
use super::{Event, Shared, stub};
use crate::bucket::names;
use crate::bucket::store::Span;
use crate::disk::{DiskOp, FileName};
use bytes::Bytes;
use model::Corrupt;
use model::planted::{Bug, planted};
use model::storage::{BlobName, StorageError};

/// The pause of one evictor after a failure, so that a broken disk does not download every segment in vain.
const PAUSE_US: u64 = 200_000;

impl Shared {
    pub(super) async fn evict_segments(&self) {
        loop {
            let is_due = || self.owns_bucket() && self.budget().wants_eviction();
            let (name, local) = self.io.wait_for(|| is_due().then(|| self.inventory().next_to_evict())?).await;
            self.budget().leaving_bytes += local.bytes;
            let outcome = self.evict(name, local).await;
            self.budget().leaving_bytes -= local.bytes;
            let rests = |from| self.inventory().advance(name, from, Stage::Suspended);
            if let Err(error) = outcome
                && (rests(Stage::Moving) || rests(Stage::Swapping))
            {
                self.warn(format!("{name} stays on the disk: {error}"));
                // Damage needs an operator, so an early retry would not help.
                self.state().has_setback |= !matches!(error, StorageError::Corrupt(_));
                self.io.sleep(PAUSE_US).await;
            }
        }
    }

    async fn evict(&self, name: BlobName, local: Local) -> Result<(), StorageError> {
        self.cover_by_claim(local.arrival).await;
        if !planted(Bug::EvictedBeforeCopied) {
            // The file's chunk and the object's chunk together take the memory of one part.
            for (at, len) in chunks(local.bytes, self.config.part_bytes / 2) {
                self.read_back(name, local.bytes, at, len).await?;
            }
        }
        let file = FileName::Blob(name);
        let read = async |at, len| self.io.read(file, at, len).await;
        let parts = stub::build(name, local.bytes, self.config.find_index, &self.config.cipher, read).await?;
        let stub_bytes = parts.iter().map(|part| part.len() as u64).sum();
        if !self.inventory().advance(name, Stage::Moving, Stage::Swapping) {
            return Ok(());
        }
        self.write_on_full_disk(FileName::BlobTmp(name), FileName::Stub(name), parts).await?;
        // A power loss may bring the file back, which only undoes the eviction.
        self.io.remove(file).await?;
        self.inventory().remove(name);
        self.inventory().evicted.insert(name, Evicted { bytes: local.bytes, stub_bytes });
        self.budget().free(local.bytes);
        self.budget().take(stub_bytes);
        self.emit(Event::Evicted(name));
        self.keep_spare().await;
        Ok(())
    }

    async fn read_back(&self, name: BlobName, length: u64, at: u64, len: u64) -> Result<(), StorageError> {
        let key = names::blob(name);
        let expected = self.io.read(FileName::Blob(name), at, len).await?;
        for _ in 0..DOWNLOADS_MAX {
            let got = self.io.get(&key, Span::Range { at, len: len as u32 }).await;
            let Some((bytes, _)) = got.filter(|(_, object_len)| *object_len == length) else {
                self.inventory().copied.remove(&name);
                return Err(StorageError::Missing { name: format!("the bucket's copy {key}") });
            };
            if bytes == expected {
                return Ok(());
            }
        }
        // Either copy may be the damaged one, so neither copy may replace the other.
        let why = "the object differs from the file. If `polylog fsck` finds the file intact, delete the object".into();
        Err(StorageError::Corrupt(Corrupt { name: key, at, why }))
    }

    /// Writes a small file, if necessary into the space of the spare file. A full disk could otherwise never evict.
    pub(super) async fn write_on_full_disk(
        &self,
        tmp: FileName,
        file: FileName,
        parts: Vec<Bytes>,
    ) -> Result<(), StorageError> {
        let outcome = self.io.write(tmp, file, parts.clone()).await;
        if !matches!(outcome, Err(StorageError::NoSpace { .. })) {
            return outcome;
        }
        self.io.remove(FileName::TierSpare).await?;
        self.io.write(tmp, file, parts).await
    }

    pub(super) async fn keep_spare(&self) {
        let file = FileName::TierSpare;
        // The file usually exists. After any other failure, the next eviction tries again.
        let _ = self.io.disk(DiskOp::Create { file }).await;
        let _ = self.io.disk(DiskOp::Allocate { file, bytes: self.config.spare_bytes }).await;
    }
}
