// SPDX-License-Identifier: Apache-2.0
//! The journal's part of tiered storage.
//!
//! Owns: the image that a backup copies. Must not know: the bucket, or when a segment is evicted.

use crate::journal::Journal;
use model::Lsn;
use model::storage::{BlobKind, BlobName, ShardImage};

impl Journal {
    pub(crate) fn image(&self) -> ShardImage {
        let name = |kind, number| BlobName { shard: self.config.shard, kind, number };
        let segments = self.segments.usages().map(|(number, _)| name(BlobKind::Segment, number));
        let checkpoints = self.spill.chain.iter().map(|number| name(BlobKind::Checkpoint, *number));
        let from = self.spill.done_lsn.next();
        let frame = |lsn| self.tail.frame(Lsn(lsn)).expect("the tail holds every frame after the checkpoint").clone();
        ShardImage {
            blobs: segments.chain(checkpoints).collect(),
            from,
            frames: (from.0..=self.durable_lsn().0).map(frame).collect(),
            borrowers: self.segments.borrowers().map(|number| name(BlobKind::Segment, number)).collect(),
            closed: self.segments.closed().map(|number| name(BlobKind::Segment, number)).collect(),
        }
    }

    pub(crate) fn mark_evicted(&mut self, segment: u64) {
        self.segments.mark_evicted(segment);
    }

    /// True if a dead segment with WAL slots holds up backups. A checkpoint frees that segment.
    pub(in crate::journal) fn has_dead_borrower(&self) -> bool {
        self.config.is_tiered && self.segments.borrowers().any(|number| self.segments.live_runs(number) == 0)
    }
}
