// SPDX-License-Identifier: Apache-2.0
//! Loads a shard's newest checkpoint and the indexes of its segments, in three round trips.
//!
//! Owns: the order of the reads. Must not know: how blobs are stored, or how the WAL is replayed (`open.rs`).
//!
//! ```text
//! list the checkpoints -> read the checkpoints, list the segments -> read the end of each live segment
//! ```
//! Invariant: the segments are listed after the checkpoints. A deposed owner may still write both, segments first.

use crate::api::config::ShardConfig;
use crate::api::error::OpenError;
use crate::format::v1::segment::{SegmentIndex, decode_packed};
use crate::journal::Inheritance;
use crate::segments::checkpoint::{CheckpointFiles, LoadedCheckpoints};
use crate::segments::read_blob::{self, Listing, Reading};
use crate::segments::segment_index::SegmentIndexes;
use model::format::Format;
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, Blobs};
use model::{Corrupt, Lsn, ShardEpoch, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// The tag of a listing. Reads count their tags from 0.
const LISTING: BlobTag = BlobTag(u64::MAX);

/// The first step of recovery: the newest checkpoint, which determines where WAL replay starts.
pub struct Loaded {
    pub(in crate::journal) checkpoints: LoadedCheckpoints,
    /// Indexes of the live segments, ascending by number.
    pub(in crate::journal) segments: Vec<SegmentIndex>,
    /// Segments that the checkpoint lists, but whose index is missing or damaged. The WAL may record their release.
    pub(in crate::journal) closed: BTreeMap<u64, Corrupt>,
    /// Unreferenced blobs.
    pub(in crate::journal) leftovers: Vec<BlobName>,
    pub(in crate::journal) segment_next: u64,
    pub(crate) inheritance: Inheritance,
}

impl Loaded {
    /// Loads the shard's newest valid checkpoint. A damaged newest checkpoint is skipped; `Shard::open` then verifies
    /// that the WAL reaches back to its predecessor.
    pub fn load(config: &ShardConfig, blobs: &mut dyn Blobs) -> Result<Loaded, OpenError> {
        let mut loader = Loader::new(config);
        loader.run(blobs);
        loader.poll_loaded().expect("every operation was answered")
    }

    /// The chain of checkpoints, with their objects.
    pub fn checkpoints(&self) -> &LoadedCheckpoints {
        &self.checkpoints
    }

    /// The first frame to replay. Pass it to the WAL's `open`.
    pub fn wal_from(&self) -> Lsn {
        self.checkpoints.lsn.next()
    }

    /// The WAL slots lent to segments, which the WAL's `open` must not touch.
    pub fn lent_slots(&self) -> BTreeSet<u32> {
        self.segments.iter().flat_map(|index| &index.slots).map(|lent| lent.slot).collect()
    }

    /// The highest epoch of a segment without an index. Such a segment may have borrowed any WAL slot up to that epoch.
    pub fn closed_epoch(&self) -> Option<ShardEpoch> {
        self.closed.keys().next_back().map(|number| ShardEpoch((number >> 32) as u32))
    }

    /// Number of objects in the checkpoint's base and deltas.
    pub fn objects(&self) -> usize {
        self.checkpoints.objects.stored_count()
    }

    /// Number of live segments.
    pub fn segments(&self) -> usize {
        self.segments.len()
    }

    /// Number of runs in the live segments.
    pub fn runs(&self) -> usize {
        self.segments.iter().map(|index| index.runs.len()).sum()
    }

    /// The damage in a skipped newest checkpoint. This is the root cause if the WAL does not reach back far enough.
    pub fn passed_over(&self) -> Option<&Corrupt> {
        self.checkpoints.passed_over.as_ref().map(|passed_over| &passed_over.corrupt)
    }

    /// The checkpoint's epoch, which the new epoch must exceed. Pass it to the WAL's `open`, because a salvaged WAL has
    /// lost its epoch.
    pub fn epoch(&self) -> ShardEpoch {
        self.checkpoints.epoch
    }
}

/// [`Loaded::load`] as a state machine, for drivers that must not block.
pub struct Loader {
    shard: ShardId,
    is_in_bucket: bool,
    listing_due: Option<BlobKind>,
    stage: Stage,
    inheritance: Inheritance,
}

enum Stage {
    Listing,
    Checkpoints { files: CheckpointFiles, segments: Option<Result<Listing, OpenError>> },
    Segments { loaded: Loaded, indexes: SegmentIndexes },
    Done(Option<Result<Loaded, OpenError>>),
}

impl Loader {
    pub fn new(config: &ShardConfig) -> Loader {
        let ShardConfig { shard, is_in_bucket, .. } = *config;
        let may_inherit = is_in_bucket && config.format.allows(Format::V4);
        let inheritance = if may_inherit { Inheritance::of(shard) } else { Inheritance::default() };
        Loader { shard, is_in_bucket, listing_due: Some(BlobKind::Checkpoint), stage: Stage::Listing, inheritance }
    }

    /// The next operation to submit. The driver drains this after every [`Loader::handle`].
    pub fn poll_op(&mut self) -> Option<(BlobTag, BlobOp)> {
        if let Some(kind) = self.listing_due.take() {
            return Some((LISTING, BlobOp::List { shard: self.shard, kind }));
        }
        if let Some(op) = self.inheritance.poll_op() {
            return Some(op);
        }
        match &mut self.stage {
            Stage::Checkpoints { files, .. } => files.poll_op(),
            Stage::Segments { indexes, .. } => indexes.poll_op(),
            Stage::Listing | Stage::Done(_) => None,
        }
    }

    /// Takes the result of an operation. Results may come in any order.
    pub fn handle(&mut self, tag: BlobTag, done: BlobDone) {
        if tag == Inheritance::TAG {
            return self.inheritance.handle(done);
        }
        let stage = std::mem::replace(&mut self.stage, Stage::Done(None));
        self.stage = self.advance(stage, tag, done).unwrap_or_else(|error| Stage::Done(Some(Err(error))));
    }

    /// Returns the result once. No operation is in flight by then, even after a failure.
    pub fn poll_loaded(&mut self) -> Option<Result<Loaded, OpenError>> {
        let Stage::Done(result) = &mut self.stage else { return None };
        let result = result.take_if(|_| self.inheritance.is_done())?;
        Some(result.map(|loaded| Loaded { inheritance: std::mem::take(&mut self.inheritance), ..loaded }))
    }

    fn advance(&mut self, mut stage: Stage, tag: BlobTag, done: BlobDone) -> Result<Stage, OpenError> {
        match &mut stage {
            Stage::Listing => {
                stage = Stage::Checkpoints { files: CheckpointFiles::new(&read_blob::listing(done)?), segments: None };
                self.listing_due = Some(BlobKind::Segment);
            }
            Stage::Checkpoints { segments, .. } if tag == LISTING => *segments = Some(read_blob::listing(done)),
            Stage::Checkpoints { files, .. } => files.handle(tag, done),
            Stage::Segments { indexes, .. } => indexes.handle(tag, done),
            Stage::Done(_) => {}
        }
        loop {
            stage = match stage {
                Stage::Checkpoints { files, segments: Some(listed) } if files.is_done() => {
                    self.begin_segments(files.finish()?, listed?)?
                }
                Stage::Segments { mut loaded, indexes } if indexes.is_done() => {
                    for (name, index) in indexes.finish() {
                        match index {
                            Ok(index) => loaded.segments.push(index),
                            Err(OpenError::Corrupt(corrupt)) => drop(loaded.closed.insert(name.number, corrupt)),
                            Err(error) => return Err(error),
                        }
                    }
                    check_lent(self.shard, &loaded.segments)?;
                    Stage::Done(Some(Ok(loaded)))
                }
                waiting => return Ok(waiting),
            };
        }
    }

    fn begin_segments(&self, checkpoints: LoadedCheckpoints, listed: Listing) -> Result<Stage, OpenError> {
        // A bucket stores an object whole or not at all, so an unreadable checkpoint there cannot be a torn write.
        // Report it as damage instead of falling back to the previous checkpoint.
        if let Some(passed_over) = checkpoints.passed_over.as_ref().filter(|_| self.is_in_bucket) {
            return Err(OpenError::Corrupt(passed_over.corrupt.clone()));
        }
        let segment_next = listed.iter().map(|(name, _)| name.number.saturating_add(1)).max().unwrap_or(1);
        let mut missing: BTreeSet<u64> = checkpoints.segments.iter().copied().collect();
        let (live, unnamed): (Listing, Listing) =
            listed.into_iter().partition(|(name, _)| missing.remove(&name.number));
        let mut leftovers: Vec<BlobName> = unnamed.into_iter().map(|(name, _)| name).collect();
        let passed_over = checkpoints.passed_over.iter().map(|passed_over| passed_over.number);
        let checkpoint = |number| BlobName { shard: self.shard, kind: BlobKind::Checkpoint, number };
        leftovers.extend(checkpoints.leftovers.iter().copied().chain(passed_over).map(checkpoint));
        let segment = |number| BlobName { shard: self.shard, kind: BlobKind::Segment, number };
        let closed = missing.into_iter().map(|number| (number, Corrupt::missing(segment(number)))).collect();
        let inheritance = Inheritance::default();
        let loaded = Loaded { checkpoints, segments: Vec::new(), closed, leftovers, segment_next, inheritance };
        Ok(Stage::Segments { loaded, indexes: SegmentIndexes::new(&live, self.is_in_bucket, decode_packed) })
    }
}

impl Reading for Loader {
    fn poll_op(&mut self) -> Option<(BlobTag, BlobOp)> {
        Loader::poll_op(self)
    }

    fn handle(&mut self, tag: BlobTag, done: BlobDone) {
        Loader::handle(self, tag, done);
    }
}

/// Checks that no two segments claim one slot, which would mean that the slot was overwritten while lent.
fn check_lent(shard: ShardId, segments: &[SegmentIndex]) -> Result<(), OpenError> {
    let mut lent_to = BTreeMap::new();
    for index in segments {
        for lent in &index.slots {
            if let Some(other) = lent_to.insert(lent.slot, index.number) {
                let name = BlobName { shard, kind: BlobKind::Segment, number: index.number }.to_string();
                let other = BlobName { shard, kind: BlobKind::Segment, number: other };
                let why = format!("the segment has records in log slot {}, which belongs to {other}", lent.slot);
                return Err(OpenError::Corrupt(Corrupt { name, at: 0, why }));
            }
        }
    }
    Ok(())
}
