// SPDX-License-Identifier: Apache-2.0
//! The spill writes the memory tail as a sorted segment, together with a checkpoint. It advances one boundary, the cut
//! C.
//!
//! Owns: when a spill is due, its steps, and what it frees.
//! Must not know: segment and checkpoint layouts (`segments/work` builds them in the background), or how blobs are
//! stored.
//!
//! ```text
//! cut at the last closed frame C     capture the state at C in slices (state/capture.rs)
//! request WAL slots (lending.rs)     only if the spill is mostly large batches, which then stay in place
//! build and write the segment        the tail's batches up to C, sorted by partition; skipped if all are trimmed
//! wait until C is durable            a checkpoint never holds state that a crash could revoke
//! encode and write the checkpoint    a base or a delta; lists all live segments
//! only then                          trim the WAL to C, turn tail entries into runs, free frames or hand them to
//!                                    the cache (in slices), and delete the blobs that no checkpoint names
//! ```
//! The checkpoint also commits a finished merge or compaction (`merge.rs`, `compaction.rs`).
//!
//! A failed write is retried every `RETRY_MS`. Meanwhile reads continue. Once the tail is full, publishes wait; if the
//! write has failed for lack of space, admission rejects them.
//!
//! A full disk could deadlock, because freeing dead segments needs a checkpoint, which needs space. The shard then logs
//! the dead segments in the preallocated WAL and deletes them once that record is durable. Recovery accepts their
//! absence. For partly dead segments, a reserve provides space to copy out the live data (`reserve.rs`).
//!
//! Invariant: a segment or checkpoint number is never reused for different bytes.

mod caching;
pub(super) mod compaction;
mod lending;
pub(crate) mod merge;
pub(super) mod reserve;
mod tiering;

use crate::api::effect::Effect;
use crate::format::v1::checkpoint::ObjectBuffer;
use crate::format::v1::entry::Entry;
use crate::format::v1::object;
use crate::format::v1::segment::{self, BlockLocation, Run, SHARED, SegmentIndex};
use crate::journal::Journal;
use crate::journal::maintenance::Timer;
use crate::journal::read::cold::BlobUse;
use crate::log::partition::RunRef;
use crate::log::trim::max_timestamp_ms;
use crate::segments::checkpoint::LoadedCheckpoints;
use crate::segments::plan::{PartitionChunk, PlannedBatch, SegmentPlan};
use crate::segments::work::{CheckpointPlan, Work, WorkDone};
use bytes::Bytes;
use lending::LargeBatch;
use merge::Merged;
use model::planted::{Bug, planted};
use model::storage::{BlobKind, BlobName, BlobOp, StorageError, WalOp, blob_number};
use model::{Lsn, Now, Offset, PartitionId, ShardEpoch};
use reserve::Reserve;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Delay before a failed write is retried.
const RETRY_MS: u64 = 2_000;
/// The most names of failed checkpoints that a shard remembers. The next start finds any others by listing.
const LEFTOVERS_MAX: usize = 1_024;
/// Maximum segments per `SegmentsGone` entry.
const GONE_A_RECORD_MAX: usize = 1_024;
/// Work limits per capture slice.
const BATCHES_A_SLICE: usize = 4_096;
const PARTITIONS_A_SLICE: usize = 8_192;
const OBJECTS_A_SLICE: usize = 1_024;
/// Work limits per slice after the checkpoint.
const RUNS_A_SLICE: usize = 1_024;
const BYTES_FREED_A_SLICE: u64 = 4 * 1024 * 1024;
/// A new base is due at this chain length, or once the deltas exceed both the base and `DELTA_BYTES_MIN`.
const CHAIN_MAX: usize = 32;
const DELTA_BYTES_MIN: u64 = 64 * 1024;

/// The checkpoint chain and the running spill.
#[derive(Debug)]
pub(crate) struct Spill {
    segment_next: u64,
    checkpoint_next: u64,
    /// The newest checkpoint's chain: base, then deltas.
    chain: Vec<u64>,
    base_bytes: u64,
    delta_bytes: u64,
    /// The newest checkpoint's frame.
    done_lsn: Lsn,
    requested: bool,
    /// The next checkpoint must be a base, even if no frame has followed the last checkpoint.
    wants_base: bool,
    /// The error of the last write, until a retry succeeds.
    error: Option<StorageError>,
    /// Unreferenced blobs found at startup. They are deleted after the next checkpoint has recorded their numbers as
    /// used, or immediately if space is short.
    leftovers: Vec<BlobName>,
    /// Segments to delete without a checkpoint once this frame is durable.
    gone: Option<(Lsn, Vec<u64>)>,
    pub(crate) reserve: Reserve,
    job: Option<Job>,
}

/// A running spill.
#[derive(Debug)]
struct Job {
    cut: Lsn,
    /// The frame that must be durable before the checkpoint is written: the cut, or a later partition drop. Otherwise a
    /// crash could restore that partition without its records.
    needs: Lsn,
    stage: Stage,
    requested: bool,
    is_base: bool,
    /// A stack of the partitions whose batches are still to be captured. The top one resumes at the offset `from`.
    partitions: Vec<PartitionId>,
    from: Offset,
    chunks: Vec<PartitionChunk>,
    captured_bytes: u64,
    /// The captured batches that are large enough for lending and for the cache.
    larges: Vec<LargeBatch>,
    /// Slots accepted for the new segment.
    taken: Vec<u32>,
    objects: Option<ObjectBuffer>,
    /// The segments live at the cut, plus the new segment.
    segments: Vec<u64>,
    index: Option<SegmentIndex>,
    checkpoint: u64,
    /// The blob being written.
    name: BlobName,
    parts: Vec<Bytes>,
    /// The written segment's buffers. They are freed in slices, because freeing 100 MB at once takes milliseconds.
    spent: Vec<Bytes>,
    /// New runs that have not replaced their tail entries yet.
    runs: Vec<(PartitionId, RunRef)>,
    /// The merge that this checkpoint commits. `merged_runs` holds its runs that are not installed yet.
    merged: Option<Merged>,
    merged_runs: Vec<(PartitionId, RunRef)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Capturing,
    WaitingToAsk,
    Asking,
    BuildingSegment,
    PuttingSegment,
    WaitingDurable,
    EncodingCheckpoint,
    PuttingCheckpoint,
    Moving,
}

impl Spill {
    pub(crate) fn new(
        loaded: &LoadedCheckpoints,
        epoch: ShardEpoch,
        segment_next: u64,
        leftovers: Vec<BlobName>,
    ) -> Spill {
        let first = if planted(Bug::NameUsedAgain) { 1 } else { blob_number(epoch, 1) };
        Spill {
            segment_next: first.max(segment_next),
            checkpoint_next: first.max(loaded.highest_number + 1),
            chain: loaded.chain.clone(),
            base_bytes: loaded.base_bytes,
            delta_bytes: loaded.delta_bytes,
            done_lsn: loaded.lsn,
            requested: false,
            wants_base: false,
            error: None,
            leftovers,
            gone: None,
            reserve: Reserve::default(),
            job: None,
        }
    }

    /// True if the last write failed for lack of space.
    pub(crate) fn no_space(&self) -> bool {
        matches!(self.error, Some(StorageError::NoSpace { .. }))
    }

    /// Unreferenced blobs from before the restart, which the next checkpoint deletes.
    #[cfg(test)]
    pub(crate) fn leftovers(&self) -> &[BlobName] {
        &self.leftovers
    }

    pub(crate) fn request(&mut self) {
        self.requested = true;
    }

    /// Asks for a checkpoint that depends on no stored checkpoint.
    pub(crate) fn request_base(&mut self) {
        self.requested = true;
        self.wants_base = !self.chain.is_empty();
    }

    /// The newest checkpoint's chain: base, then deltas.
    pub(crate) fn chain(&self) -> &[u64] {
        &self.chain
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.job.is_none() && !self.requested
    }

    pub(crate) fn is_under_way(&self) -> bool {
        self.job.is_some()
    }

    /// True while new runs are being installed in partitions.
    pub(crate) fn is_moving(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.stage == Stage::Moving)
    }

    /// True if a checkpoint covers this frame, and the partitions have got the runs of its spill.
    pub(crate) fn has_stored(&self, lsn: Lsn) -> bool {
        lsn <= self.done_lsn && !self.is_moving()
    }

    /// The merge that the running checkpoint commits.
    pub(crate) fn committing_merge(&self) -> Option<&Merged> {
        self.job.as_ref()?.merged.as_ref()
    }

    /// A number for a new segment.
    pub(crate) fn take_segment_number(&mut self) -> u64 {
        self.segment_next += 1;
        self.segment_next - 1
    }

    fn take_checkpoint_number(&mut self) -> u64 {
        self.checkpoint_next += 1;
        self.checkpoint_next - 1
    }

    /// True if the spill can make progress without an event.
    pub(crate) fn wants_slice(&self) -> bool {
        self.job.as_ref().is_some_and(|job| matches!(job.stage, Stage::Capturing | Stage::Moving))
    }
}

fn total(parts: &[Bytes]) -> u64 {
    parts.iter().map(|part| part.len() as u64).sum()
}

/// References to a segment's runs, excluding shared runs.
pub(super) fn run_refs(index: &SegmentIndex) -> Vec<(PartitionId, RunRef)> {
    let run_ref = |(number, run): (usize, &Run)| (run.partition, RunRef::of(index.number, number, run));
    index.runs.iter().enumerate().filter(|(_, run)| run.partition != SHARED).map(run_ref).collect()
}

impl Journal {
    /// True if a spill is needed and none is running.
    pub(super) fn spill_is_due(&self, is_wanted: bool) -> bool {
        let is_half_full = self.tail_fill_bytes() >= self.config.tail_bytes_max / 2;
        self.spill.job.is_none() && (is_half_full || is_wanted || self.spill.requested || self.merge.is_ready())
    }

    /// Starts a spill if one is due, and returns whether it did. The open frame must be empty, so that the state
    /// matches the last closed frame.
    pub(super) fn spill_start(&mut self, is_wanted: bool) -> bool {
        if self.spill.job.is_some() {
            return false;
        }
        let cut = self.state.applied;
        let is_merged = self.merge.is_ready();
        let is_due = self.spill_is_due(is_wanted);
        let requested = std::mem::take(&mut self.spill.requested);
        let wants_base = std::mem::take(&mut self.spill.wants_base);
        if !is_due || (cut <= self.spill.done_lsn && !is_merged && !wants_base) {
            return false;
        }
        let spill = &mut self.spill;
        let is_base = wants_base
            || spill.chain.is_empty()
            || spill.chain.len() >= CHAIN_MAX
            || spill.delta_bytes > spill.base_bytes.max(DELTA_BYTES_MIN);
        let checkpoint = spill.take_checkpoint_number();
        // The previous spill has emptied all tails up to its cut, so only a partition that has changed since can have a
        // batch. Visiting a million idle queues would take longer than the rest of the spill.
        let mut partitions = self.state.changes.partitions().to_vec();
        // A wide fan-out lists the most partitions, and does so in ascending runs, which only the stable sort merges.
        partitions.sort_by_key(|id| Reverse(*id));
        partitions.dedup();
        debug_assert!(self.state.partitions.iter().all(|partition| {
            partition.tail.is_empty()
                || partitions.binary_search_by_key(&Reverse(partition.id), |id| Reverse(*id)).is_ok()
        }));
        self.state.begin_capture(is_base);
        self.merge.spill_begins(self.tail.bytes());
        let mut segments = self.segments.referred();
        let merged = self.merge.take_ready();
        if let Some(merged) = &merged {
            let emptied = match merged.compacted {
                None => merged.sources.clone(),
                Some((id, row)) => self.emptied_by(id, row.replaced),
            };
            segments.retain(|number| !emptied.contains(number));
            segments.push(merged.index.number);
            // The merge took its number before later spills took theirs.
            segments.sort_unstable();
        }
        self.spill.job = Some(Job {
            cut,
            needs: cut,
            stage: Stage::Capturing,
            requested,
            is_base,
            partitions,
            from: Offset(0),
            chunks: Vec::new(),
            captured_bytes: 0,
            larges: Vec::new(),
            taken: Vec::new(),
            objects: None,
            segments,
            index: None,
            checkpoint,
            name: BlobName { shard: self.config.shard, kind: BlobKind::Checkpoint, number: checkpoint },
            parts: Vec::new(),
            spent: Vec::new(),
            runs: Vec::new(),
            merged,
            merged_runs: Vec::new(),
        });
        true
    }

    /// Advances the running spill by one step.
    pub(crate) fn spill_step(&mut self) {
        let durable = self.durable_lsn();
        self.remove_gone(durable);
        self.give_back_early();
        match self.spill.job.as_ref().map(|job| (job.stage, job.cut, job.needs)) {
            Some((Stage::Capturing, cut, _)) => self.capture_slice(cut),
            Some((Stage::Moving, cut, _)) => self.move_slice(cut),
            Some((Stage::WaitingToAsk, cut, _)) if durable >= cut => self.ask_now(),
            Some((Stage::WaitingDurable, _, needs)) if durable >= needs || planted(Bug::CheckpointAheadOfData) => {
                self.encode_checkpoint();
            }
            _ => {}
        }
    }

    fn capture_slice(&mut self, cut: Lsn) {
        let Some(job) = &mut self.spill.job else { return };
        if job.objects.is_none() {
            job.objects = self.state.continue_capture(OBJECTS_A_SLICE);
        }
        let mut batches = 0;
        let mut partitions = 0;
        while batches < BATCHES_A_SLICE
            && partitions < PARTITIONS_A_SLICE
            && let Some(id) = job.partitions.pop()
        {
            partitions += 1;
            let offset = std::mem::replace(&mut job.from, Offset(0));
            let Some(partition) = self.state.partitions.get(id) else { continue };
            for entry in partition.tail.range(partition.tail_index(offset)..) {
                if self.tail.lsn(entry) > cut {
                    break;
                }
                if batches == BATCHES_A_SLICE {
                    job.partitions.push(id);
                    job.from = entry.base;
                    break;
                }
                let Some(bytes) = self.tail.batch_as_logged(entry) else { break };
                batches += 1;
                job.captured_bytes += bytes.len() as u64;
                if bytes.len() as u64 >= self.config.lent_batch_bytes_min && self.tail.is_own(entry) {
                    let frame = self.tail.lsn(entry);
                    let pos = entry.pos();
                    let partition = partition.id;
                    let base_offset = entry.base;
                    let bytes = entry.bytes;
                    job.larges.push(LargeBatch { partition, base_offset, bytes, frame, pos });
                }
                let max_timestamp_ms = max_timestamp_ms(&self.tail, entry);
                let base_offset = entry.base;
                let last_delta = entry.last_delta;
                let origin = self.tail.origin(entry);
                let name = self.tail.shared_name(entry);
                let batch = PlannedBatch { name, bytes, base_offset, last_delta, max_timestamp_ms, origin };
                match job.chunks.last_mut() {
                    Some(chunk) if chunk.partition == partition.id => chunk.batches.push(batch),
                    _ => {
                        // Allocate once, because growing would copy megabytes within one slice.
                        let count = partition.tail.partition_point(|entry| self.tail.lsn(entry) <= cut);
                        let mut batches = Vec::with_capacity(count);
                        batches.push(batch);
                        job.chunks.push(PartitionChunk { partition: partition.id, batches });
                    }
                }
            }
        }
        if job.partitions.is_empty() && job.objects.is_some() {
            self.ask_for_slots();
        }
    }

    /// Starts building the segment. The batches in `lent` stay in their WAL slots.
    fn build_segment(&mut self, lent: BTreeMap<(PartitionId, Offset), BlockLocation>) {
        let Some(job) = &mut self.spill.job else { return };
        job.needs = job.cut.max(self.state.placement_lsn);
        if job.chunks.is_empty() {
            job.stage = Stage::WaitingDurable;
            return self.spill_step();
        }
        job.stage = Stage::BuildingSegment;
        let chunks = std::mem::take(&mut job.chunks);
        let number = self.spill.take_segment_number();
        let shard = self.config.shard;
        let shared_bytes_min = self.config.shared_bytes_min;
        let indexed = self.state.indexed(chunks.iter().map(|chunk| chunk.partition));
        let plan = SegmentPlan { shard, epoch: self.epoch, number, chunks, lent, shared_bytes_min, indexed };
        self.effects.push_back(Effect::Work(Work::BuildSegment(plan)));
    }

    fn encode_checkpoint(&mut self) {
        let Some(job) = &mut self.spill.job else { return };
        job.stage = Stage::EncodingCheckpoint;
        let mut objects = job.objects.take().unwrap_or_default();
        objects.push(&object::key_spill(), Some(&object::encode_spill(self.spill.segment_next)));
        let compacted = job.merged.as_ref().and_then(|merged| merged.compacted);
        let older = self.compaction.rows().filter(|(id, _)| compacted.is_none_or(|(compacted, _)| compacted != *id));
        let rows = older.filter(|_| job.is_base).map(|(id, row)| (id, *row)).chain(compacted);
        rows.for_each(|(id, row)| objects.push(&object::key_compacted(id), Some(&object::encode_compacted(&row))));
        let plan = CheckpointPlan {
            shard: self.config.shard,
            number: job.checkpoint,
            is_base: job.is_base,
            base_number: if job.is_base { job.checkpoint } else { self.spill.chain.first().copied().unwrap_or(0) },
            previous: if job.is_base { None } else { self.spill.chain.last().copied() },
            epoch: self.epoch,
            lsn: job.cut,
            segments: job.segments.clone(),
            objects,
        };
        if planted(Bug::TrimTooEarly) {
            self.effects.push_back(Effect::Wal(WalOp::Trim { below: job.cut.next() }));
        }
        self.effects.push_back(Effect::Work(Work::EncodeCheckpoint(plan)));
    }

    pub(crate) fn work_done(&mut self, done: WorkDone) {
        let shard = self.config.shard;
        let done = match done {
            WorkDone::MergeCopied(copied) => return self.merge_copied(copied),
            WorkDone::MergeFinished(finished) => return self.merge_finished(finished),
            WorkDone::CompactIndexed(indexed) => return self.compaction_indexed(indexed),
            WorkDone::CompactCopied(copied) => return self.compaction_copied(copied),
            done => done,
        };
        let Some(job) = &mut self.spill.job else { return };
        match (job.stage, done) {
            (Stage::BuildingSegment, WorkDone::Segment { number, parts, index }) => {
                job.stage = Stage::PuttingSegment;
                (job.name, job.parts) = (BlobName { shard, kind: BlobKind::Segment, number }, parts);
                let mut unused = std::mem::take(&mut job.taken);
                unused.retain(|slot| index.slots.iter().all(|lent| lent.slot != *slot));
                job.index = Some(index);
                job.segments.push(number);
                self.give_back(unused);
            }
            (Stage::EncodingCheckpoint, WorkDone::Checkpoint { number, parts }) => {
                job.stage = Stage::PuttingCheckpoint;
                (job.name, job.parts) = (BlobName { shard, kind: BlobKind::Checkpoint, number }, parts);
            }
            (stage, _) => {
                debug_assert!(false, "unexpected computation result at stage {stage:?}");
                return;
            }
        }
        self.spill_put();
    }

    fn spill_put(&mut self) {
        let Some(job) = &self.spill.job else { return };
        let op = BlobOp::Put { name: job.name, parts: job.parts.clone() };
        self.start_blob(BlobUse::SpillPut, op);
    }

    pub(crate) fn spill_error(&self) -> Option<&StorageError> {
        self.spill.error.as_ref().filter(|_| !self.spill.no_space())
    }

    pub(super) fn spill_put_done(&mut self, now: Now, outcome: Result<(), StorageError>) {
        if let Err(error) = outcome {
            self.stats.spill_failures += 1;
            self.abandon_name();
            self.spill.error = Some(error);
            if self.spill.no_space() {
                self.effects.push_back(Effect::Wal(WalOp::Shrink));
                self.give_back_merged();
                self.delete_leftovers();
                self.log_dead_segments();
                if self.use_reserve(now) {
                    return self.spill_retry();
                }
            }
            self.timers.set(now.mono_us_after_ms(RETRY_MS), Timer::SpillRetry);
            return;
        }
        self.spill.error = None;
        let Some(job) = &mut self.spill.job else { return };
        match job.stage {
            Stage::PuttingSegment => {
                job.spent = std::mem::take(&mut job.parts);
                job.stage = Stage::WaitingDurable;
                self.spill_step();
            }
            _ => self.complete_spill(),
        }
    }

    /// Gives up the name of a failed put, which may have stored the blob all the same.
    fn abandon_name(&mut self) {
        let Some(job) = &self.spill.job else { return };
        if job.stage == Stage::PuttingSegment {
            self.delete_blob(job.name);
        } else if self.spill.leftovers.len() < LEFTOVERS_MAX {
            // The put may have succeeded despite the error, and the shard's next epoch may then build on this
            // checkpoint. Delete it only once a later checkpoint is durable.
            self.spill.leftovers.push(job.name);
        }
    }

    /// Retries a failed put under a new name, because the put or a delete of the old name may still arrive.
    pub(super) fn spill_retry(&mut self) {
        let Some(mut job) = self.spill.job.take() else { return };
        if let (Stage::PuttingSegment, Some(index)) = (job.stage, &mut job.index) {
            let number = self.spill.take_segment_number();
            segment::renumber(&mut job.parts, number);
            job.segments.retain(|live| *live != index.number);
            job.segments.push(number);
            (index.number, job.name.number) = (number, number);
            self.spill.job = Some(job);
            return self.spill_put();
        }
        let number = self.spill.take_checkpoint_number();
        (job.stage, job.checkpoint) = (Stage::EncodingCheckpoint, number);
        let work = Work::RenumberCheckpoint { name: job.name, parts: std::mem::take(&mut job.parts), number };
        self.spill.job = Some(job);
        self.effects.push_back(Effect::Work(work));
    }

    /// Advances the boundary to the cut once the checkpoint is durable.
    fn complete_spill(&mut self) {
        let spill = &mut self.spill;
        let Some(job) = &mut spill.job else { return };
        job.stage = Stage::Moving;
        spill.done_lsn = job.cut;
        let superseded = if job.is_base { std::mem::take(&mut spill.chain) } else { Vec::new() };
        if job.is_base {
            (spill.base_bytes, spill.delta_bytes) = (total(&job.parts), 0);
        } else {
            spill.delta_bytes += total(&job.parts);
        }
        job.parts = Vec::new();
        job.larges.sort_unstable_by_key(|large| Reverse(large.frame));
        spill.chain.push(job.checkpoint);
        self.stats.checkpoints += 1;
        self.effects.push_back(Effect::Wal(WalOp::Trim { below: job.cut.next() }));
        if let Some(index) = job.index.take() {
            self.stats.spills += 1;
            job.runs = run_refs(&index);
            self.segments.insert(index);
        }
        if job.is_base {
            self.compaction.forget(|id| self.state.partitions.get(id).is_some());
        }
        if let Some(merged) = &mut job.merged {
            match merged.compacted {
                None => self.stats.merges += 1,
                Some((id, row)) => {
                    self.stats.compactions += 1;
                    self.compaction.put(id, row);
                }
            }
            job.merged_runs = run_refs(&merged.index);
            self.segments.insert(std::mem::take(&mut merged.index));
        }
        let shard = self.config.shard;
        for number in superseded {
            self.delete_blob(BlobName { shard, kind: BlobKind::Checkpoint, number });
        }
        self.delete_leftovers();
        self.spill_step();
    }

    /// Replaces tail entries with runs, then frees frames. Until then both hold the same records, and reads use the
    /// tail.
    fn move_slice(&mut self, cut: Lsn) {
        let Some(job) = &mut self.spill.job else { return };
        let mut left = job.runs.len().saturating_sub(RUNS_A_SLICE);
        // Install a partition's runs in one slice, or some records would be in neither tail nor runs.
        while left > 0 && job.runs[left - 1].0 == job.runs[left].0 {
            left -= 1;
        }
        let runs = job.runs.split_off(left);
        let left = job.merged_runs.len().saturating_sub(RUNS_A_SLICE - runs.len().min(RUNS_A_SLICE));
        let merged_runs = job.merged_runs.split_off(left);
        let is_last = job.runs.is_empty() && job.merged_runs.is_empty();
        let merged = job.merged.take();
        for (id, run) in runs {
            let Some(partition) = self.state.partitions.get_mut(id) else { continue };
            let spilled = partition.tail.partition_point(|entry| self.tail.lsn(entry) <= cut);
            for entry in partition.tail.drain(..spilled) {
                partition.tail_bytes -= u64::from(entry.bytes);
                self.state.spread_bytes -= u64::from(entry.bytes);
            }
            if partition.tail.capacity() > 64 + 4 * partition.tail.len() {
                partition.tail.shrink_to(2 * partition.tail.len());
            }
            if run.end > partition.stored_start {
                // A partition may get several runs, so insert in offset order.
                partition.runs.insert(partition.run_index(run.first), run);
                partition.run_bytes += self.segments.retain(&run);
            }
        }
        if let Some(merged) = &merged {
            for (id, run) in merged_runs {
                match &merged.compacted {
                    None => self.merge_swap(id, run, &merged.sources),
                    Some((_, row)) => self.compaction_swap(id, run, row),
                }
            }
        }
        let Some(job) = &mut self.spill.job else { return };
        job.merged = merged;
        let mut freed = 0;
        while is_last
            && freed < BYTES_FREED_A_SLICE
            && let Some(part) = job.spent.pop()
        {
            freed += part.len() as u64;
        }
        if !is_last || !job.spent.is_empty() {
            return;
        }
        let through = self.cache_frames(cut);
        if self.tail.free(through, BYTES_FREED_A_SLICE, |body| self.cold.cache.recycle(body)) && through == cut {
            self.end_spill();
        }
    }

    fn end_spill(&mut self) {
        let Some(job) = self.spill.job.take() else { return };
        let cold = &self.cold;
        let merge = &self.merge;
        for (number, slots) in
            self.segments.take_dead(&job.segments, |number| cold.reads(number) || merge.reads(number))
        {
            self.delete_segment(number, slots);
        }
        if job.requested {
            self.effects.push_back(Effect::Wal(WalOp::Settle));
        }
        self.merge.reconsider_after_spill();
        self.maintain_reserve();
    }

    /// On a full disk, discards a merge that no checkpoint names yet. Its segment would otherwise occupy space beside
    /// its sources.
    fn give_back_merged(&mut self) {
        let mut merged = self.merge.take_ready();
        if let Some(job) = self.spill.job.as_mut().filter(|job| job.stage == Stage::PuttingSegment)
            && let Some(committing_merge) = job.merged.take()
        {
            job.segments.retain(|number| *number != committing_merge.index.number);
            job.segments.extend(
                committing_merge
                    .sources
                    .iter()
                    .filter(|number| self.segments.index(**number).is_some() && !self.segments.is_remote(**number)),
            );
            job.segments.sort_unstable();
            job.segments.dedup();
            merged = Some(committing_merge);
        }
        if let Some(merged) = merged {
            self.merge.rest();
            self.delete_blob(BlobName {
                shard: self.config.shard,
                kind: BlobKind::Segment,
                number: merged.index.number,
            });
        }
    }

    /// Logs the dead segments. The records that made them dead precede this one in the WAL.
    fn log_dead_segments(&mut self) {
        if self.spill.gone.is_some() || self.failed {
            return;
        }
        let cold = &self.cold;
        let merge = &self.merge;
        let mut numbers = self.segments.dead(|number| cold.reads(number) || merge.reads(number));
        numbers.truncate(GONE_A_RECORD_MAX);
        if !numbers.is_empty() {
            let lsn = self.log(Entry::SegmentsGone { numbers });
            self.spill.gone = Some((lsn, std::mem::take(&mut self.state.segments_gone)));
        }
    }

    /// Deletes the logged dead segments once that record is durable. A segment with a reader stays for a later attempt.
    fn remove_gone(&mut self, durable: Lsn) {
        let Some((_, numbers)) = self.spill.gone.take_if(|(lsn, _)| *lsn <= durable) else {
            return;
        };
        for number in numbers {
            if !self.cold.reads(number) && !self.merge.reads(number) {
                let slots = self.segments.remove(number);
                self.delete_segment(number, slots);
            }
        }
    }

    fn delete_leftovers(&mut self) {
        for name in std::mem::take(&mut self.spill.leftovers) {
            self.delete_blob(name);
        }
    }

    pub(super) fn delete_blob(&mut self, name: BlobName) {
        self.start_blob(BlobUse::Delete { slots: Vec::new() }, BlobOp::Delete { name });
    }
}
