// SPDX-License-Identifier: Apache-2.0
//! Passes the kernel's writes and deletes on to the disk.
//!
//! Owns: when those operations wait. Must not know: how blobs reach the bucket.
//!
//! A segment waits for room in the budget. The memory tail then fills, so admission slows the producers.
//! Invariant: nothing waits for a bucket that is away.

use super::inventory::Stage;
use super::{Event, Shared};
use crate::bucket::names;
use crate::bucket::store::Span;
use crate::disk::{DiskOp, FileName};
use bytes::Bytes;
use model::ShardId;
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, StorageError};

/// The bucket counts as away once a request has failed for this long, or a probe has had no answer for `SILENCE_US`.
const FAILING_US: u64 = 500_000;
const SILENCE_US: u64 = 2_000_000;
const PROBE_PAUSE_US: u64 = 250_000;

impl Shared {
    pub(super) async fn pass(&self, shard: ShardId, tag: BlobTag, op: BlobOp) {
        let total = |parts: &[Bytes]| parts.iter().map(|part| part.len() as u64).sum();
        let done = match op {
            BlobOp::Put { name, ref parts } => self.put(tag, name, total(parts), true, op).await,
            BlobOp::PutChunk { name, ref parts, is_last, .. } => self.put(tag, name, total(parts), is_last, op).await,
            BlobOp::Delete { name } => self.delete(tag, name).await,
            op => self.on_disk(shard, tag, op).await,
        };
        if let BlobDone::Put(Err(error)) | BlobDone::Reserved(Err(error)) = &done
            && matches!(error, StorageError::NoSpace { .. })
        {
            self.budget().squeeze();
        }
        self.emit(Event::Done { shard, tag, done });
    }

    async fn on_disk(&self, shard: ShardId, tag: BlobTag, op: BlobOp) -> BlobDone {
        self.emit(Event::Run { shard, tag, op });
        self.io.wait_for(|| self.state().finished.remove(&(shard, tag))).await
    }

    async fn put(&self, tag: BlobTag, name: BlobName, bytes: u64, is_last: bool, op: BlobOp) -> BlobDone {
        if name.kind == BlobKind::Segment && !self.budget().fits(bytes) {
            self.wait_for_capacity(bytes).await;
        }
        self.budget().take(bytes);
        let done = self.on_disk(name.shard, tag, op).await;
        let written_bytes = self.state().unfinished.remove(&name).unwrap_or(0) + bytes;
        if !matches!(done, BlobDone::Put(Ok(())) | BlobDone::PutChunk(Ok(()))) {
            self.budget().free(written_bytes);
        } else if !is_last {
            self.state().unfinished.insert(name, written_bytes);
        } else {
            let stored_bytes = self.config.cipher.stored_bytes(written_bytes);
            self.budget().take(stored_bytes - written_bytes);
            self.inventory().add(name, stored_bytes);
            // Most checkpoints are obsolete before a backup needs them.
            if name.kind == BlobKind::Segment {
                self.inventory().schedule(name);
            }
        }
        done
    }

    async fn wait_for_capacity(&self, bytes: u64) {
        let since_us = self.io.now_us();
        self.budget().waiting_bytes += bytes;
        self.io.until(|| self.budget().fits(bytes) || self.is_blocked() || !self.inventory().can_shrink()).await;
        self.budget().waiting_bytes -= bytes;
        self.state().waited_us += self.io.now_us() - since_us;
    }

    /// Deletes a blob from the disk. The next backup deletes the bucket's copy.
    async fn delete(&self, tag: BlobTag, name: BlobName) -> BlobDone {
        let is_pinned = || self.state().pinned.contains(&name) && self.inventory().awaits_copy(name);
        let is_swapping = || self.inventory().stage(name) == Some(Stage::Swapping);
        self.io.until(|| (!is_pinned() || self.is_blocked()) && !is_swapping()).await;
        self.inventory().local.entry(name).and_modify(|local| local.stage = Stage::Deleting);
        let mut done = self.on_disk(name.shard, tag, BlobOp::Delete { name }).await;
        if name.kind == BlobKind::Segment && done == BlobDone::Deleted(Ok(())) {
            // Even a whole segment can have a stub, after a failed eviction.
            let file = FileName::Stub(name);
            done = match self.io.steps(file, [DiskOp::Remove { file }, DiskOp::SyncDir { dir: file.dir() }]).await {
                Err(StorageError::Missing { .. }) => done,
                outcome => BlobDone::Deleted(outcome),
            };
        }
        if done == BlobDone::Deleted(Ok(())) {
            let bytes = self.inventory().remove(name) + self.state().unfinished.remove(&name).unwrap_or(0);
            self.budget().free(bytes);
        }
        done
    }

    /// Probes the bucket while a spill waits. An upload into a dead network fails only after a long timeout.
    pub(super) async fn watch_bucket(&self) {
        loop {
            self.io.until(|| self.budget().waiting_bytes > 0).await;
            self.state().probed_us = Some(self.io.now_us());
            self.io.get(names::IDENTITY, Span::Whole).await;
            self.state().probed_us = None;
            self.io.sleep(PROBE_PAUSE_US).await;
        }
    }

    /// True if no blob can move at present.
    fn is_blocked(&self) -> bool {
        let state = self.state();
        state.cannot_claim
            || state.probed_us.is_some_and(|sent_us| self.io.has_passed(sent_us + SILENCE_US))
            || self.io.outage().is_some_and(|(since_us, _)| self.io.has_passed(since_us + FAILING_US))
    }
}
