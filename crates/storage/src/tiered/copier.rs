// SPDX-License-Identifier: Apache-2.0
//! Copies blobs from the disk to the bucket.
//!
//! Must not know: why a blob is copied. Invariant: a name always gets the same bytes, so any put may be repeated.

use super::Shared;
use super::inventory::Stage;
use super::io::chunks;
use crate::bucket::names;
use crate::bucket::store::{Answer, Request, UploadStep};
use crate::disk::FileName;
use model::storage::{BlobName, StorageError};

/// S3's limit for one upload.
const PART_COUNT_MAX: u64 = 10_000;

impl Shared {
    pub(super) async fn copy_blobs(&self) {
        loop {
            let (name, local) = self.io.wait_for(|| self.owns_bucket().then(|| self.inventory().next_to_copy())?).await;
            let outcome = self.copy(name, local.bytes).await;
            let is_live = self.inventory().advance(name, Stage::Moving, Stage::Suspended);
            match outcome {
                Ok(is_stored) => {
                    self.inventory().copied.extend(is_stored.then_some((name, local.bytes)));
                    self.inventory().schedule(name);
                }
                Err(error) if is_live => self.warn(format!("cannot copy {name} to the bucket: {error}")),
                // The kernel has deleted the file meanwhile.
                Err(_) => {}
            }
        }
    }

    /// Returns false if the store has forgotten the upload, so that the copy must start again.
    async fn copy(&self, name: BlobName, length: u64) -> Result<bool, StorageError> {
        let file = FileName::Blob(name);
        let key = names::blob(name);
        let part_bytes = self.config.part_bytes.max(length.div_ceil(PART_COUNT_MAX));
        if length <= part_bytes {
            let parts = vec![self.io.read(file, 0, length).await?];
            return Ok(self.io.store(Request::Overwrite { key, parts }).await == Answer::Done);
        }
        let send = |step| self.io.store(Request::Upload { key: key.clone(), step });
        let Answer::Receipt(upload) = send(UploadStep::Begin).await else { return Ok(false) };
        let mut receipts = Vec::new();
        for (index, (at, len)) in (0..).zip(chunks(length, part_bytes)) {
            let read = self.io.read(file, at, len).await;
            if read.is_err() {
                send(UploadStep::Abort { upload: upload.clone() }).await;
            }
            let part = UploadStep::Part { upload: upload.clone(), index, parts: vec![read?] };
            let Answer::Receipt(receipt) = send(part).await else { return Ok(false) };
            receipts.push(receipt);
        }
        Ok(send(UploadStep::Finish { upload, receipts }).await == Answer::Done)
    }
}
