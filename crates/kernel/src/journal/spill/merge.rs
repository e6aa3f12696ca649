// SPDX-License-Identifier: Apache-2.0
//! A merge copies the live data of several segments into one and deletes the sources. Merging keeps runs large and
//! files few, and reclaims trimmed or deleted records.
//!
//! Owns: which segments are merged and when, and the steps of a merge.
//! Must not know: layouts (`format/v1/segment/`), or how blobs are stored.
//!
//! ```text
//! round:  collect the sources' next live blocks by partition and offset, up to `ROUND_BYTES_MAX`    (in slices)
//!         -> read them in large chunks -> verify and copy them (Work) -> write the output -> next round
//! finish: encode the footer (Work) -> write the last chunk: the new segment is durable
//! verify: check that the new segment covers every live run of the sources                           (in slices)
//! commit: the next checkpoint names the new segment instead of its sources
//! only then: partitions switch to the new runs, and the sources are deleted
//! ```
//! One merge runs at a time with one operation in flight, so it holds only one round's input and output. Sources are
//! sorted in traversal order, so a round needs about one read per source or per megabyte. Shared runs (`sharing.rs`)
//! are copied once, after all other runs.
//!
//! Any failure abandons the merge and leaves the sources unchanged. An unreadable source is not merged again until the
//! next restart. When space is short, spills have priority: an uncommitted merged segment is deleted, and merging
//! pauses for several spills.
//!
//! Selection: among segments with small average runs, take `FAN_IN` of one size class (powers of four of live bytes).
//! Each byte is thus copied about once per class. Otherwise take segments that are more than half dead. Large runs gain
//! nothing from copying. Tiered storage first rewrites the segments with WAL slots, and spares evicted segments until
//! they are almost dead.
//!
//! A source can only lose runs during a merge. No merge starts while a spill installs its runs, and none selects the
//! sources of a merge that is being committed.
//!
//! Pacing: under sustained load a spill is always running, so merges and compactions run beside it, in turns. They read
//! at most `SHARE` times the spill's bytes, enough for every size class. If they fall behind, a later merge takes up to
//! `SOURCES_MAX` segments and so copies less.

use crate::api::config::ShardConfig;
use crate::api::effect::Effect;
use crate::format::v1::object::Compacted;
use crate::format::v1::segment::{SHARED, SegmentIndex, SegmentWriter};
use crate::journal::Journal;
use crate::journal::read::cold::BlobUse;
use crate::journal::read::cold::{FetchPurpose, QueueRead};
use crate::journal::spill::compaction::{self, Compacting, CompactionStart};
use crate::log::partition::RunRef;
use crate::log::read::VerifiedBlocks;
use crate::log::read::{self, BlockRange};
use crate::segments::table::{Segments, Usage};
use crate::segments::work::{
    CompactCopied, CompactCopy, CompactIndex, CompactIndexed, MergeChunk, MergeCopied, MergeCopy, MergeFinished,
    MergeFrom, MergeStep, Repeat, Work,
};
use crate::tables::partition_moves::Outgoing;
use bytes::Bytes;
use model::planted::{Bug, planted};
use model::storage::{BlobKind, BlobName, BlobOp, StorageError};
use model::{Corrupt, Now, Offset, PartitionId, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// Segments of one size class that trigger a merge. One merge takes at most `SOURCES_MAX`.
const FAN_IN: usize = 4;
pub(crate) const SOURCES_MAX: usize = 16;
/// A backlog of this many segments in one class takes priority over compactions.
const LATE: usize = 2 * FAN_IN;
/// Runs of this average size already read sequentially and need no merging.
const RUN_BYTES_LARGE: u64 = 256 * 1024;
/// Only a segment with this many dead bytes for each live byte is worth fetching back from a bucket.
const EVICTED_DEAD_RATIO_MIN: u64 = 7;
/// Minimum dead bytes that justify rewriting a segment.
const DEAD_BYTES_MIN: u64 = 64 * 1024;
/// Bytes that merges and compactions may read per spilled byte. Growing 128 MiB to 512 MiB and 2 GiB takes two copies,
/// and one is spare.
const SHARE: u64 = 3;
/// Number of spills to wait after a merge ran out of space.
const SPILLS_RESTED: u32 = 8;
/// A read from a bucket may fail in transit, and one job reads a source many times. So a source in a bucket counts as
/// damaged only after this many failed jobs in a row. On a disk, one failed job proves the damage.
const BUCKET_FAILURES_MAX: u8 = 6;
/// Read limit of one round. Ranges are limited too, because each takes over 100 bytes of memory.
const ROUND_BYTES_MAX: u64 = 8 * 1024 * 1024;
const ROUND_RANGES_MAX: usize = 16 * 1024;
/// Size limit of one source read. A read spans dead gaps up to `GAP_BYTES_MAX`, which cost less than a second read.
const CHUNK_BYTES_MAX: u64 = 1024 * 1024;
const GAP_BYTES_MAX: u64 = 64 * 1024;
/// Work limits per slice.
const PARTITIONS_A_SLICE: usize = 2_048;
const RANGES_A_SLICE: usize = 512;
const RUNS_A_SLICE: usize = 512;

/// The scheduler of merges and compactions.
#[derive(Debug, Default)]
pub(crate) struct Merge {
    job: Option<Job>,
    /// A durable and verified result that waits for a checkpoint.
    ready: Option<Merged>,
    /// Segments have changed since the last search for candidates.
    look: bool,
    /// The last job was a merge.
    is_compactions_turn: bool,
    /// The next job is a compaction that waits for the running checkpoint to commit a merge.
    waits: bool,
    /// Number of spills to wait before the next search.
    rest: u32,
    /// The remaining read budget during this spill. A round may overdraw it, and later spills repay the debt.
    share_bytes: i64,
    /// Segments excluded from merging after a read error.
    excluded: BTreeSet<u64>,
    /// For each source segment: how many jobs have failed on reading it since the last successful job that read it.
    failures: BTreeMap<u64, u8>,
}

/// A running merge or compaction.
#[derive(Debug)]
struct Job {
    number: u64,
    sources: BTreeSet<u64>,
    stage: Stage,
    /// The traversal cursor. `None` once all partitions are done.
    from: Option<(PartitionId, Offset)>,
    /// The end of the most recently planned range.
    copied: Option<(PartitionId, Offset)>,
    round: MergeRound,
    shared: SharedRuns,
    /// `None` while a background computation owns the writer.
    writer: Option<Box<SegmentWriter>>,
    written: u64,
    index: Option<SegmentIndex>,
    /// Set if the job compacts a partition.
    compacting: Option<Box<Compacting>>,
}

/// The sources' shared runs that were live when the merge started. They are copied last, and whole, because queues use
/// different parts.
#[derive(Debug, Default)]
struct SharedRuns {
    /// Source segment and run index, in ascending order, which is also the output order.
    order: Vec<(u64, u32)>,
    /// Index of the next run to copy. `begun` is the resume offset within that run.
    next: usize,
    begun: Option<Offset>,
}

impl SharedRuns {
    fn of(segments: &Segments, sources: &BTreeSet<u64>) -> SharedRuns {
        let runs_of = |number: &u64| {
            let number = *number;
            segments.shared_runs(number).into_iter().map(move |run| (number, run))
        };
        let order = sources.iter().flat_map(runs_of).collect();
        SharedRuns { order, ..SharedRuns::default() }
    }

    /// The run's index among the shared runs of the new segment.
    fn number_of(&self, segment: u64, run: u32) -> Option<u32> {
        self.order.binary_search(&(segment, run)).ok()?.try_into().ok()
    }
}

/// The reads and copies of one round.
#[derive(Debug, Default)]
struct MergeRound {
    /// In copy order.
    steps: Vec<MergeStep>,
    /// The file ranges to read. The first `read` of them are complete.
    chunks: Vec<MergeChunk>,
    read: usize,
    bytes: u64,
    /// The latest chunk of each source file.
    last: BTreeMap<BlobName, usize>,
}

impl MergeRound {
    /// Adds a range, extending its file's latest chunk if the gap is small.
    fn push(&mut self, shard: ShardId, range: BlockRange, joined: bool) {
        let file = range.file(shard);
        let at = range.at();
        let end = range.at() + u64::from(range.bytes());
        self.bytes += end - at;
        let last = self.last.get(&file).and_then(|chunk| Some((*chunk, self.chunks.get_mut(*chunk)?)));
        let chunk = match last {
            Some((number, chunk))
                if chunk.end <= at && at - chunk.end <= GAP_BYTES_MAX && end - chunk.at <= CHUNK_BYTES_MAX =>
            {
                chunk.end = end;
                number
            }
            _ => {
                self.chunks.push(MergeChunk { segment: range.segment, file, at, end, bytes: Bytes::new() });
                self.last.insert(file, self.chunks.len() - 1);
                self.chunks.len() - 1
            }
        };
        self.steps.push(MergeStep { joined, from: MergeFrom::Chunk(range, chunk) });
    }

    fn is_full(&self) -> bool {
        self.bytes >= ROUND_BYTES_MAX || self.steps.len() >= ROUND_RANGES_MAX
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Looking,
    Waiting,
    PuttingLast,
    /// Verifying the output: the next run to check, and the number of live source runs covered so far.
    Proving {
        run: usize,
        found: u64,
    },
}

/// A finished merge that a checkpoint must still commit.
#[derive(Debug)]
pub(crate) struct Merged {
    pub index: SegmentIndex,
    pub sources: BTreeSet<u64>,
    /// Set for a compaction, which replaces only this partition's runs below the row's `replaced`.
    pub compacted: Option<(PartitionId, Compacted)>,
}

impl Merge {
    /// True if the segment is a source of the running or finished job.
    pub(crate) fn reads(&self, number: u64) -> bool {
        let ready = self.ready.as_ref().is_some_and(|merged| merged.sources.contains(&number));
        ready || self.job.as_ref().is_some_and(|job| job.sources.contains(&number))
    }

    /// Schedules a search for candidates after a spill, and counts down any pause.
    pub(crate) fn reconsider_after_spill(&mut self) {
        self.look = self.rest == 0;
        self.rest = self.rest.saturating_sub(1);
    }

    /// Schedules a search for candidates unless merging is paused.
    pub(crate) fn reconsider(&mut self) {
        self.look |= self.rest == 0;
    }

    /// Pauses merging, because its temporary space competes with spills.
    pub(crate) fn rest(&mut self) {
        self.rest = SPILLS_RESTED;
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.ready.is_some()
    }

    /// True if no job is running or waiting for a checkpoint.
    pub(crate) fn is_idle(&self) -> bool {
        self.job.is_none() && self.ready.is_none()
    }

    pub(crate) fn exclude(&mut self, number: u64) {
        self.excluded.insert(number);
    }

    /// True if the segment is excluded after a read error.
    pub(crate) fn is_excluded(&self, number: u64) -> bool {
        self.excluded.contains(&number)
    }

    /// Hands the finished merge to the checkpoint that starts now.
    pub(crate) fn take_ready(&mut self) -> Option<Merged> {
        self.ready.take()
    }

    /// Grants the read budget for a spill of this size.
    pub(crate) fn spill_begins(&mut self, bytes: u64) {
        let share_bytes = i64::try_from(SHARE.saturating_mul(bytes)).unwrap_or(i64::MAX);
        self.share_bytes = self.share_bytes.min(0).saturating_add(share_bytes);
    }

    /// True if the job can make progress without an event and within its budget.
    pub(crate) fn wants_slice(&self, beside_spill: bool) -> bool {
        self.job.as_ref().is_some_and(|job| match job.stage {
            Stage::Looking => !beside_spill || self.share_bytes > 0 || !job.round.steps.is_empty(),
            Stage::Proving { .. } => true,
            Stage::Waiting | Stage::PuttingLast => false,
        })
    }
}

/// Selects the sources of the next merge, skipping segments for which `is_left_out` is true.
fn choose(config: &ShardConfig, segments: &Segments, is_left_out: impl Fn(u64) -> bool) -> Option<BTreeSet<u64>> {
    let candidates: Vec<(u64, Usage)> =
        segments.usages().filter(|(number, usage)| usage.live_runs > 0 && !is_left_out(*number)).collect();
    if config.is_tiered
        && let Some(borrower) =
            segments.borrowers().find(|number| segments.live_runs(*number) > 0 && !is_left_out(*number))
    {
        return Some(BTreeSet::from([borrower]));
    }
    let has_small_runs = |usage: &Usage| usage.live_bytes / usage.live_runs < RUN_BYTES_LARGE;
    let mut by_class: Vec<(u32, u64, Usage)> = candidates
        .iter()
        .filter(|(number, usage)| has_small_runs(usage) && !segments.is_evicted(*number))
        .map(|(number, usage)| (usage.live_bytes.max(1).ilog2() / 2, *number, *usage))
        .collect();
    by_class.sort_by_key(|(class, number, _)| (*class, *number));
    let classes = by_class.chunk_by(|(a, _, _), (b, _, _)| a == b);
    for (least, class) in classes.clone().map(|class| (LATE, class)).chain(classes.map(|class| (FAN_IN, class))) {
        let taken = within_bounds(config, class.iter().map(|(_, number, usage)| (*number, *usage)));
        if taken.len() >= least {
            return Some(taken);
        }
    }
    let is_mostly_dead = |(number, usage): &(u64, Usage)| {
        let ratio_min = if segments.is_evicted(*number) { EVICTED_DEAD_RATIO_MIN } else { 1 };
        let dead_bytes = usage.data_bytes.saturating_sub(usage.live_bytes);
        dead_bytes >= (ratio_min * usage.live_bytes).max(DEAD_BYTES_MIN) && usage.live_bytes <= config.merged_bytes_max
    };
    let mostly_dead = within_bounds(config, candidates.into_iter().filter(is_mostly_dead));
    (!mostly_dead.is_empty()).then_some(mostly_dead)
}

/// The longest prefix of the candidates that fits into one merge.
fn within_bounds(config: &ShardConfig, candidates: impl Iterator<Item = (u64, Usage)>) -> BTreeSet<u64> {
    let mut bytes = 0;
    candidates
        .take(SOURCES_MAX)
        .take_while(|(_, usage)| {
            bytes += usage.live_bytes;
            bytes <= config.merged_bytes_max
        })
        .map(|(number, _)| number)
        .collect()
}

impl Journal {
    /// Advances the running job by one slice, or starts a new job.
    pub(in crate::journal) fn merge_step(&mut self, now: Now) {
        match self.merge.job.as_ref().map(|job| job.stage) {
            None => self.merge_start(now),
            Some(Stage::Looking) => self.merge_collect(),
            Some(Stage::Proving { run, found }) => self.merge_verify(run, found),
            Some(Stage::Waiting | Stage::PuttingLast) => {}
        }
    }

    fn merge_start(&mut self, now: Now) {
        if self.merge.ready.is_some() || self.spill.is_moving() || self.spill.no_space() {
            return;
        }
        let next = match self.spill.reserve.is_in_use() {
            true => self.next_copy().map(|sources| (sources, None)),
            false => self.next_job(now),
        };
        let (sources, compacting) = match next {
            Some((sources, compacting)) => (sources, compacting.map(Box::new)),
            None => return,
        };
        self.merge.is_compactions_turn = compacting.is_none();
        let number = self.spill.take_segment_number();
        let writer = SegmentWriter::new(self.merge_name(number), self.epoch);
        let shared = SharedRuns::of(&self.segments, &sources);
        self.merge.job = Some(Job {
            number,
            sources,
            stage: Stage::Looking,
            from: Some((PartitionId(0), Offset(0))),
            copied: None,
            round: MergeRound::default(),
            shared,
            writer: Some(Box::new(writer)),
            written: 0,
            index: None,
            compacting,
        });
        self.merge_collect();
    }

    /// Alternates between merges and compactions. A backlog of `LATE` segments goes first, because a compaction can
    /// take long.
    fn next_job(&mut self, now: Now) -> Option<(BTreeSet<u64>, Option<Compacting>)> {
        let compaction = |turn| match turn {
            CompactionStart::Begins(compacting, sources) => Some((sources, Some(compacting))),
            CompactionStart::Waits | CompactionStart::Nothing => None,
        };
        let committing_merge = self.spill.committing_merge();
        if self.merge.waits && committing_merge.is_some() {
            return None;
        }
        let is_left_out = |number| {
            self.merge.excluded.contains(&number)
                || committing_merge.is_some_and(|merged| merged.sources.contains(&number))
        };
        let merge = if self.merge.look { choose(&self.config, &self.segments, is_left_out) } else { None };
        let is_late = merge.as_ref().is_some_and(|sources| sources.len() >= LATE);
        self.merge.waits = false;
        if self.merge.is_compactions_turn && !is_late {
            match self.next_compaction(now) {
                CompactionStart::Nothing => {}
                turn => {
                    // A blocked compaction keeps its turn, or merges could starve it.
                    self.merge.waits = matches!(turn, CompactionStart::Waits);
                    return compaction(turn);
                }
            }
        }
        self.merge.look = false;
        if let Some(sources) = merge {
            return Some((sources, None));
        }
        compaction(self.next_compaction(now))
    }

    fn merge_name(&self, number: u64) -> BlobName {
        BlobName { shard: self.config.shard, kind: BlobKind::Segment, number }
    }

    /// Collects the sources' next live blocks into a round, or finishes the segment if none remain.
    fn merge_collect(&mut self) {
        if self.merge.job.as_ref().is_some_and(|job| job.compacting.is_some()) {
            return self.compaction_read_next();
        }
        // A started round is filled even without budget, so that its reads stay large.
        let is_share_spent = self.spill.is_under_way() && self.merge.share_bytes <= 0;
        let steps_before = self.merge.job.as_ref().map_or(0, |job| job.round.steps.len());
        for _ in 0..PARTITIONS_A_SLICE {
            let Some(job) = &mut self.merge.job else { return };
            let is_begun = !job.round.steps.is_empty();
            let is_all = job.from.is_none() && job.shared.next == job.shared.order.len();
            if job.round.is_full() || (is_all && is_begun) {
                return self.merge_read();
            }
            if (is_share_spent && !is_begun) || job.round.steps.len() - steps_before >= RANGES_A_SLICE {
                return;
            }
            if is_all {
                return self.merge_end();
            }
            let Some((id, offset)) = job.from else {
                if !self.merge_shared() {
                    return self.merge_abort(None);
                }
                continue;
            };
            let Some(partition) =
                self.state.partitions.ids_from(id).next().and_then(|id| self.state.partitions.get(id))
            else {
                job.from = None;
                continue;
            };
            let offset = if partition.id == id { offset } else { Offset(0) };
            if planted(Bug::MergeLosesRun) && partition.id.0 % 2 == 1 {
                job.from = Some((PartitionId(partition.id.0 + 1), Offset(0)));
                continue;
            }
            let offset = offset.max(partition.stored_start);
            let at = partition.run_index(offset);
            let found = partition.runs[at..].iter().position(|run| job.sources.contains(&run.segment));
            let Some((at, run_ref)) = found.and_then(|found| Some((at + found, partition.runs.get(at + found)?)))
            else {
                job.from = Some((PartitionId(partition.id.0 + 1), Offset(0)));
                continue;
            };
            let Some((index, run)) = self.segments.run(run_ref) else {
                return self.merge_abort(None);
            };
            // Two source runs join only if they are adjacent in the partition. Another segment may hold offsets between
            // them, and can stay listed even after a trim. The parts of one source run always join.
            let joined = job.copied.is_some_and(|(before, end)| {
                before == partition.id
                    && (end > run_ref.first || at.checked_sub(1).is_some_and(|at| partition.runs[at].end == end))
            });
            // In a partition that has left, another shard may hold the offsets between two neighbouring runs.
            let joined = joined && !(partition.has_left && job.copied.is_some_and(|(_, end)| end < run_ref.first));
            if let Some(shared) = run.repeats() {
                let number = job.shared.number_of(run_ref.segment, shared);
                let Some((number, of)) = number.zip(index.runs.get(shared as usize)) else {
                    return self.merge_abort(None);
                };
                let offsets = (run.first_offset, run.last_offset);
                let skipped = run.stored_offset.0 - of.first_offset.0;
                let repeat = Repeat { partition: partition.id, offsets, shared: (number, skipped) };
                job.from = Some((partition.id, run_ref.end));
                job.copied = job.from;
                job.round.steps.push(MergeStep { joined: false, from: MergeFrom::Shared(repeat) });
                continue;
            }
            let begin = offset.max(run_ref.first);
            let range = read::blocks_of_run(partition.id, run_ref, index, run, begin, CHUNK_BYTES_MAX).one_chunk();
            job.from = Some((partition.id, range.end));
            job.copied = job.from;
            if self.spill.is_under_way() {
                self.merge.share_bytes -= i64::from(range.bytes());
            }
            job.round.push(self.config.shard, range, joined);
        }
    }

    /// Adds the next blocks of a shared run to the round. Returns false if the run is missing.
    fn merge_shared(&mut self) -> bool {
        let Some(job) = &mut self.merge.job else { return false };
        let Some((segment, number)) = job.shared.order.get(job.shared.next).copied() else { return false };
        let found = self.segments.index(segment).and_then(|index| Some((index, index.runs.get(number as usize)?)));
        let Some((index, run)) = found else { return false };
        let run_ref = RunRef::of(segment, number as usize, run);
        let begin = job.shared.begun.unwrap_or(run_ref.first);
        let range = read::blocks_of_run(SHARED, &run_ref, index, run, begin, CHUNK_BYTES_MAX).one_chunk();
        let joined = job.shared.begun.is_some();
        job.shared.begun = Some(range.end).filter(|end| *end < run_ref.end);
        job.shared.next += usize::from(job.shared.begun.is_none());
        if self.spill.is_under_way() {
            self.merge.share_bytes -= i64::from(range.bytes());
        }
        job.round.push(self.config.shard, range, joined);
        true
    }

    /// Reads the round's next chunk, or starts the copy once all chunks are read.
    fn merge_read(&mut self) {
        let Some(job) = &mut self.merge.job else { return };
        job.stage = Stage::Waiting;
        if let Some(chunk) = job.round.chunks.get(job.round.read) {
            let segment = chunk.segment;
            let name = chunk.file;
            let at = chunk.at;
            let len = (chunk.end - chunk.at) as u32;
            self.stats.merge_reads += 1;
            self.stats.merge_read_bytes += u64::from(len);
            let op = BlobOp::Get { name, at, len };
            return self.start_blob(BlobUse::MergeRead { segment }, op);
        }
        let MergeRound { steps, chunks, .. } = std::mem::take(&mut job.round);
        let Some(mut writer) = job.writer.take() else { return self.merge_abort(None) };
        writer.index_terms_of(self.state.indexed(steps.iter().map(MergeStep::partition)));
        self.effects.push_back(Effect::Work(Work::MergeCopy(MergeCopy {
            writer,
            shard: self.config.shard,
            steps,
            chunks,
        })));
    }

    pub(in crate::journal) fn merge_read_done(&mut self, segment: u64, got: Result<Bytes, StorageError>) {
        let Some(job) = &mut self.merge.job else { return };
        let next = job.round.read;
        let Some(chunk) = job.round.chunks.get_mut(next).filter(|chunk| chunk.segment == segment) else { return };
        // An I/O error from the bucket is probably temporary. Abandon this merge, but do not count it as damage, so
        // that a later merge can try the segment again.
        let is_outage = self.segments.is_evicted(segment) && matches!(got, Err(StorageError::Io { .. }));
        let Some(bytes) = got.ok().filter(|bytes| bytes.len() as u64 == chunk.end - chunk.at) else {
            return self.merge_abort((!is_outage).then_some(segment));
        };
        chunk.bytes = bytes;
        job.round.read += 1;
        self.merge_read();
    }

    /// Reads a compaction's next blocks, or finishes its segment.
    fn compaction_read_next(&mut self) {
        let beside_spill = self.spill.is_under_way();
        if beside_spill && self.merge.share_bytes <= 0 {
            return;
        }
        let Some(job) = &mut self.merge.job else { return };
        let Some(compacting) = &mut job.compacting else { return };
        let is_leaving = self.state.rows::<Outgoing>().contains_key(&compacting.partition);
        let Some(partition) = self.state.partitions.get(compacting.partition).filter(|_| !is_leaving) else {
            return self.merge_abort(None);
        };
        let mut from = job.from.map_or(partition.stored_start, |(_, offset)| offset);
        match compacting.next(partition, &self.segments, &mut from) {
            compaction::CompactionInput::End => self.merge_end(),
            compaction::CompactionInput::Gone => self.merge_abort(None),
            compaction::CompactionInput::Blocks { range, begin } => {
                job.stage = Stage::Waiting;
                job.from = Some((partition.id, from));
                if beside_spill {
                    self.merge.share_bytes -= i64::from(range.bytes());
                }
                if self.segments.is_remote(range.segment) {
                    if self.fetch_for(range, FetchPurpose::Compaction { from: begin }) != QueueRead::Started {
                        self.merge_abort(None);
                    }
                    return;
                }
                self.start_compaction_read(range);
            }
        }
    }

    /// Hands a block from a former shard to the compaction, which continues behind the block's last batch.
    pub(in crate::journal) fn compaction_fetched(&mut self, mut range: BlockRange, checked: VerifiedBlocks) {
        let bytes = Bytes::from(Vec::from_iter(checked.chunks.into_iter().map(|chunk| chunk.bytes)).concat());
        let last = read::Walk::of(&bytes).map_while(Result::ok).last();
        if let Some((job, (_, header))) = self.merge.job.as_mut().zip(last) {
            job.from = Some((range.partition, range.end.max(header.next_offset())));
        }
        // The former shard has verified the stored checksums. The remote index knows neither them nor the exact size.
        range.blocks[0].bytes = bytes.len() as u32;
        range.blocks[0].crc = model::crc::crc32c(&bytes);
        self.compaction_read_done(range, checked.stopped.map_or(Ok(bytes), Err));
    }

    /// True until a compaction of this partition has been abandoned, or has replaced the partition's runs.
    pub(crate) fn is_compacting(&self, id: PartitionId) -> bool {
        let running = self.merge.job.as_ref().and_then(|job| job.compacting.as_ref());
        let mut finished =
            self.merge.ready.iter().chain(self.spill.committing_merge()).filter_map(|merged| merged.compacted);
        running.is_some_and(|compacting| compacting.partition == id) || finished.any(|(compacted, _)| compacted == id)
    }

    pub(in crate::journal) fn compaction_read_done(&mut self, range: BlockRange, got: Result<Bytes, StorageError>) {
        let name = range.file(self.config.shard);
        let Some(job) = &mut self.merge.job else { return };
        let Some(compacting) = &mut job.compacting else { return };
        // A transient read error is retried at the next compaction check.
        let again = matches!(&got, Err(error) if !matches!(error, StorageError::Corrupt(_)));
        let bytes = got.ok().filter(|bytes| bytes.len() == range.bytes() as usize);
        let Some(bytes) = bytes else { return self.merge_abort((!again).then_some(range.segment)) };
        let Some(keys) = compacting.keys.take() else { return self.merge_abort(None) };
        let work = if compacting.is_noting() {
            Work::CompactIndex(CompactIndex { keys, name, range, bytes, until: compacting.until() })
        } else {
            let Some(mut writer) = job.writer.take() else { return self.merge_abort(None) };
            writer.index_terms_of(self.state.indexed(std::iter::once(range.partition)));
            Work::CompactCopy(CompactCopy { writer, name, range, bytes, keys, rule: compacting.rule() })
        };
        self.effects.push_back(Effect::Work(work));
    }

    pub(in crate::journal) fn compaction_indexed(&mut self, done: CompactIndexed) {
        let Some(job) = &mut self.merge.job else { return };
        let Some(compacting) = &mut job.compacting else { return };
        compacting.keys = Some(done.keys);
        job.stage = Stage::Looking;
        if done.outcome.is_err() {
            self.stats.corrupt_reads += 1;
            return self.merge_abort(Some(done.source));
        }
        self.merge_collect();
    }

    pub(in crate::journal) fn compaction_copied(&mut self, done: CompactCopied) {
        if let Some(compacting) = self.merge.job.as_mut().and_then(|job| job.compacting.as_mut()) {
            compacting.keys = Some(done.keys);
            let due_ms = compacting.tombstones_due_ms.into_iter().chain(done.tombstones_due_ms);
            compacting.tombstones_due_ms = due_ms.min();
        }
        self.merge_copied(done.copied);
    }

    pub(in crate::journal) fn merge_copied(&mut self, done: MergeCopied) {
        let Some(job) = &mut self.merge.job else { return };
        let MergeCopied { writer, parts, rotten } = done;
        job.writer = Some(writer);
        if rotten.is_some() {
            self.stats.corrupt_reads += 1;
            return self.merge_abort(rotten);
        }
        if parts.is_empty() {
            job.stage = Stage::Looking;
            return self.merge_collect();
        }
        self.merge_put(parts, false);
    }

    fn merge_put(&mut self, parts: Vec<Bytes>, is_last: bool) {
        let Some(job) = &mut self.merge.job else { return };
        let at = job.written;
        job.written += parts.iter().map(|part| part.len() as u64).sum::<u64>();
        let name = BlobName { shard: self.config.shard, kind: BlobKind::Segment, number: job.number };
        self.start_blob(BlobUse::MergePut, BlobOp::PutChunk { name, at, parts, is_last });
    }

    pub(in crate::journal) fn merge_put_done(&mut self, outcome: Result<(), StorageError>) {
        let Some(job) = &mut self.merge.job else { return };
        match (outcome, job.stage) {
            (Err(_), _) => {
                self.merge.rest();
                self.spill.reserve.copied(false);
                self.merge_abort(None);
            }
            (Ok(()), Stage::PuttingLast) if job.compacting.is_some() => self.merge_is_ready(),
            (Ok(()), Stage::PuttingLast) => job.stage = Stage::Proving { run: 0, found: 0 },
            (Ok(()), _) => {
                job.stage = Stage::Looking;
                self.merge_collect();
            }
        }
    }

    /// Starts encoding the footer once everything is copied.
    fn merge_end(&mut self) {
        let Some(job) = &mut self.merge.job else { return };
        job.stage = Stage::Waiting;
        match job.writer.take() {
            Some(writer) if !writer.is_empty() => {
                self.effects.push_back(Effect::Work(Work::MergeFinish(writer)));
            }
            // All source data died during the merge.
            _ => self.merge_abort(None),
        }
    }

    pub(in crate::journal) fn merge_finished(&mut self, done: MergeFinished) {
        let Some(job) = &mut self.merge.job else { return };
        job.index = Some(done.index);
        job.stage = Stage::PuttingLast;
        self.merge_put(done.parts, true);
    }

    /// Counts the source runs that the new segment covers. Sources only lose runs, so a count below their live runs
    /// means lost data, and aborts the merge.
    fn merge_verify(&mut self, from: usize, mut found: u64) {
        let Some(job) = &mut self.merge.job else { return };
        let Some(index) = &job.index else { return };
        let to = (from + RUNS_A_SLICE).min(index.runs.len());
        for run in &index.runs[from..to] {
            let Some(partition) = self.state.partitions.get(run.partition) else { continue };
            let first = run.first_offset;
            let end = run.last_offset.plus(1);
            found += replaced(&partition.runs, first, end, &job.sources).len() as u64;
        }
        if to < index.runs.len() {
            job.stage = Stage::Proving { run: to, found };
            return;
        }
        let counted: u64 = job.sources.iter().map(|source| self.segments.live_runs(*source)).sum();
        // Exclude partitions dropped in the open frame, whose runs stay counted until it closes.
        let dropped = self.state.dropped.iter().flat_map(|partition| &partition.runs);
        let alive = counted - dropped.filter(|run| job.sources.contains(&run.segment)).count() as u64;
        if found < alive && !planted(Bug::MergeLosesRun) {
            debug_assert!(false, "a merge found {found} of {alive} live runs");
            return self.merge_abort(None);
        }
        self.merge_is_ready();
    }

    fn merge_is_ready(&mut self) {
        if let Some(Job { number, index: Some(index), sources, compacting, .. }) = self.merge.job.take() {
            let compacted = compacting.map(|compacting| (compacting.partition, compacting.row(number)));
            self.spill.reserve.copied(true);
            self.merge.failures.retain(|source, _| !sources.contains(source));
            self.merge.ready = Some(Merged { index, sources, compacted });
        }
    }

    /// Abandons the job and deletes its output. `rotten` excludes that source, and a compaction's partition, from later
    /// jobs.
    fn merge_abort(&mut self, rotten: Option<u64>) {
        let Some(job) = self.merge.job.take() else { return };
        let failures_max = if self.config.is_in_bucket || self.config.is_tiered { BUCKET_FAILURES_MAX } else { 1 };
        self.merge.failures.retain(|number, _| self.segments.index(*number).is_some());
        let rotten = rotten.filter(|number| {
            let failures = self.merge.failures.entry(*number).or_default();
            *failures = failures.saturating_add(1);
            *failures >= failures_max
        });
        if let (Some(compacting), Some(_)) = (&job.compacting, rotten) {
            self.compaction.exclude(compacting.partition);
        }
        // A segment that was deleted as dead is not damaged.
        if let Some(number) = rotten.filter(|number| self.segments.index(*number).is_some()) {
            self.merge.exclude(number);
            let name = self.merge_name(number).to_string();
            let why = "a merge cannot read the records".to_owned();
            self.segments.track_damage(number, Corrupt { name, at: 0, why });
        }
        let name = self.merge_name(job.number);
        self.delete_blob(name);
    }

    /// Replaces a partition's source runs with the merged run, once the checkpoint is durable.
    pub(in crate::journal) fn merge_swap(&mut self, id: PartitionId, run: RunRef, sources: &BTreeSet<u64>) {
        let Some(partition) = self.state.partitions.get_mut(id) else { return };
        let place = replaced(&partition.runs, run.first, run.end, sources);
        if place.is_empty() {
            return;
        }
        partition.run_bytes += self.segments.retain(&run);
        let at = place.start;
        let gone: Vec<RunRef> = partition.runs.splice(place, [run]).collect();
        // The merged run omits trimmed prefixes, so it cannot overlap its predecessor.
        debug_assert!(at == 0 || partition.runs[at - 1].end <= partition.runs[at].first);
        partition.run_bytes -= gone.iter().map(|run| self.segments.release(run)).sum::<u64>();
        gone.iter().for_each(|run| self.cold.cache.forget(id, run.first..run.end));
    }
}

/// The index range of the source runs that a merged run `first..end` replaces.
fn replaced(runs: &[RunRef], first: Offset, end: Offset, sources: &BTreeSet<u64>) -> std::ops::Range<usize> {
    let from = runs.partition_point(|run| run.end <= first);
    let count = runs[from..].iter().take_while(|run| run.first < end && sources.contains(&run.segment)).count();
    from..from + count
}
