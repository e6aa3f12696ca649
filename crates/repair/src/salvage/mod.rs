// SPDX-License-Identifier: Apache-2.0
//! Saves all intact data of damaged shards, and lists exactly what is lost. Every way to accept a loss comes here.
//!
//! Owns: the choice and order of sources.
//! Must not know: file layouts, or where the shards are stored.
//!
//! ```text
//! a directory          (directory.rs) -> a new directory, with every segment rewritten
//! a cluster's bucket   (cluster.rs)   -> the same bucket, beside the intact segments
//! a tiered backup      (backup.rs)    -> a new directory, beside the intact segments
//! ```
//! The result is one base checkpoint for each shard, which normal recovery opens. Exit codes: 0 nothing lost, 1 data
//! lost, 2 could not run.
//!
//! Rules:
//! 1. A record keeps its partition and offset, so a loss leaves a gap. An empty batch fills a gap at a partition's end,
//!    so offsets are never reused and readers do not stall.
//! 2. Only checksum-verified bytes are copied. A damaged block contributes only its verifiable batches (`batches.rs`).
//! 3. Records come from checkpointed segments first, then other segments, then WAL frames. The first source of an
//!    offset wins.
//! 4. Records whose topic name is lost go to a topic named `salvaged-...` with unlimited retention.
//! 5. The loss is a partition's offset range minus the saved offsets. If the range is unknown, the report names the
//!    damaged file.
//! 6. A transaction whose outcome is lost is aborted (`transactions.rs`).
//! 7. Each shard saves the records that it stores of a moved partition (`partition_moves.rs`).

pub(crate) mod backup;
mod bucket_log;
pub mod cluster;
mod directory;
mod partition_moves;
mod transactions;

pub use directory::run;

use super::batches::{self, IntactBatch};
use super::directory::{
    blobs_of, evicted_of, lent_to, open_frames, place_of, read_remains, refuse_newer, salvage_block,
};
use super::fsck::partition_name;
use super::{CannotRun, Coordinators, Finding, count, thousands};
use bytes::Bytes;
use kernel::api::command::{Origin, TopicSettings};
use kernel::api::coordinator::{KvPair, Mirroring, StateStore};
use kernel::auth::entries::{AuthEntry, AuthEntryKey, Namespace};
use kernel::auth::registry::{ACCESS, Registry};
use kernel::catalog::meta::count_of;
use kernel::catalog::{Placement, Topic};
use kernel::format::FormatError;
use kernel::format::v1::checkpoint::{self, ObjectBuffer, ObjectKey};
use kernel::format::v1::entry::{Append, Entries, Entry};
use kernel::format::v1::object::{Compacted, Object, encode_compacted, hosted_of, key_compacted};
use kernel::format::v1::segment::{Run, SHARED, SegmentIndex, salvage_index};
use kernel::log::hosted::FORMER_TOPIC;
use kernel::log::hosted::{Hosted, HostedRow};
use kernel::segments::checkpoint::{LoadedCheckpoints, load};
use kernel::segments::{CheckpointPlan, PartitionChunk, PlannedBatch, SegmentPlan, Work, WorkDone, segment_index};
use kernel::shard::{Loaded, OpenError, SHARED_BYTES_MIN, ShardConfig};
use kernel::state::State;
use kernel::state::partition_moves::former_topic;
use kernel::state::stores::HostedStore;
use kernel::state::stores::partition_move_tables;
use kernel::{Catalog, Shard};
use model::batch::{CRC_START, HEADER_BYTES, Header, LENGTH_END};
use model::limits::BATCH_BYTES_MAX;
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, Blobs, WalOpened, blob_number};
use model::{Lsn, NamespaceId, Now, Offset, PartitionId, ShardEpoch, ShardId, TopicId, crc};
use ops::text::bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::bucket::names;
use storage::disk::{DirName, Disk, FileName};
use storage::encrypted::Cipher;
use storage::local::blobs::LocalBlobs;
use storage::local::wal::offline::Salvaged;
use storage::tiered::stub::WithStubs;

/// Skip this many ids, because some assigned ids may have left no trace.
const IDS_LEFT_OUT: u64 = 1_000_000;

const REBUILT: &str = "topics, partitions and producers stored only there are rebuilt where possible";

/// The saved and lost data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvageReport {
    pub source: String,
    /// Empty if nothing was written.
    pub target: String,
    pub topics: u64,
    pub partitions: u64,
    /// Number of saved offsets.
    pub records: u64,
    pub bytes: u64,
    /// Lost offset ranges, by partition.
    pub lost: Vec<LostRange>,
    /// The damage found. Repaired damage appears as key-value pairs.
    pub findings: Vec<Finding>,
    /// Each partition as `topic/index`, with its next offset.
    pub ends: Vec<(String, Offset)>,
    /// The source is one replica, so its lost peers may have acknowledged more than `ends` shows.
    pub is_last_replica: bool,
}

/// The lost offsets `from..to` of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostRange {
    pub shard: ShardId,
    pub partition: PartitionId,
    /// `topic/index`.
    pub name: String,
    pub from: Offset,
    pub to: Offset,
}

/// The place that holds the damaged shards.
trait Source {
    fn shard_count(&self) -> u32;

    /// Shows the segments and checkpoints.
    fn disk(&mut self) -> &mut dyn Disk;

    fn cipher(&self) -> &Cipher;
    /// Returns the intact frames of a shard's log as they are stored, and the highest epoch of that log.
    fn log(&mut self, start: LogStart<'_>) -> Result<(Salvaged, ShardEpoch), CannotRun>;

    /// Whether recovery would pass over a damaged checkpoint, because the log is intact from `start` on.
    fn is_log_enough(&mut self, _start: LogStart<'_>) -> bool {
        false
    }
}

/// The place in a shard's log at which the checkpoints end.
#[derive(Clone, Copy)]
struct LogStart<'a> {
    shard: ShardId,
    epoch: ShardEpoch,
    from: Lsn,
    /// The WAL slots that belong to segments.
    lent: &'a BTreeSet<u32>,
}

/// The relation between the saved shard and its source.
#[derive(Clone, Copy)]
enum Output {
    /// Every segment is rewritten under its own name, and the log begins anew.
    Copy,
    /// Intact segments stay. New blobs belong to this unused epoch, and the log goes on after its last frame.
    Beside(ShardEpoch),
}

type Batches = Vec<(PartitionId, IntactBatch)>;

/// Stores a new segment.
type Put<'a> = &'a mut dyn FnMut(BlobName, Vec<Bytes>) -> Result<(), CannotRun>;

/// A saved shard whose new segments are stored, but not yet its checkpoint.
struct Saved {
    checkpoint: BlobName,
    parts: Vec<Bytes>,
    /// The source's segments that the checkpoint lists.
    kept: Vec<BlobName>,
    /// The first frame after the checkpoint.
    next: Lsn,
}

/// Recreates the objects that the shards know of each other.
fn mend(shards: &mut [ShardSalvage], source: &mut dyn Source, report: &mut SalvageReport) -> Result<(), CannotRun> {
    let moved = partition_moves::damaged(shards, source.disk())?;
    mend_catalog(shards, &moved, source.disk(), report)?;
    partition_moves::mend(shards, moved, source.disk(), report)?;
    transactions::share_aborts(shards);
    mend_namespaces(shards, report);
    transactions::mend_home_shards(shards, report);
    let topics = || shards.iter().flat_map(|shard| shard.state.topics.all());
    let own_count = topics().filter(|topic| kernel::api::system::owns(topic.namespace, &topic.name)).count();
    let partition_count: usize = shards
        .iter()
        .flat_map(|shard| shard.state.partitions.iter())
        .filter(|it| it.hosted.topic != FORMER_TOPIC)
        .count();
    report.topics = (topics().count() - own_count) as u64;
    report.partitions = partition_count.saturating_sub(own_count) as u64;
    Ok(())
}

/// Reads and mends the state of all shards.
fn read_all_shards(
    source: &mut dyn Source,
    coordinators: Coordinators,
    report: &mut SalvageReport,
) -> Result<Vec<ShardSalvage>, CannotRun> {
    let all = (0..source.shard_count()).map(|shard| ShardSalvage::read(source, ShardId(shard), coordinators, report));
    let mut shards = all.collect::<Result<Vec<_>, _>>()?;
    mend(&mut shards, source, report)?;
    Ok(shards)
}

/// One shard's recovered state and record sources.
struct ShardSalvage {
    coordinators: Coordinators,
    shard: ShardId,
    shard_count: u32,
    state: State,
    epoch: ShardEpoch,
    /// The state is reliable up to this frame. Later frames are replayed.
    lsn: Lsn,
    /// The highest frame in any checkpoint, intact or not. The WAL may lack earlier frames.
    lsn_reached: Lsn,
    /// The last frame that was durable, lost or not.
    log_end: Lsn,
    /// Part of the state is lost.
    state_is_damaged: bool,
    /// Segments that the checkpoint names.
    listed: BTreeSet<u64>,
    checkpoint_highest: u64,
    /// The compaction state of each partition.
    compacted: BTreeMap<PartitionId, Compacted>,
    /// Batches from the WAL, by partition and offset.
    from_log: BTreeMap<(PartitionId, Offset), IntactBatch>,
    outcomes: transactions::Outcomes,
}

impl ShardSalvage {
    /// Loads the checkpoints and replays the WAL as far as possible.
    fn read(
        source: &mut dyn Source,
        shard: ShardId,
        coordinators: Coordinators,
        report: &mut SalvageReport,
    ) -> Result<ShardSalvage, CannotRun> {
        refuse_newer_segments(source.disk(), shard)?;
        let mut one = ShardSalvage {
            coordinators,
            shard,
            shard_count: source.shard_count(),
            state: State::new(Catalog::of_home_shard(shard), partition_move_tables()),
            epoch: ShardEpoch(0),
            lsn: Lsn(0),
            lsn_reached: Lsn(0),
            log_end: Lsn(0),
            state_is_damaged: false,
            listed: BTreeSet::new(),
            checkpoint_highest: 0,
            compacted: BTreeMap::new(),
            from_log: BTreeMap::new(),
            outcomes: Default::default(),
        };
        one.read_checkpoints(source, report)?;
        one.read_log(source, report)?;
        Ok(one)
    }

    /// Loads the state of the checkpoints.
    fn read_checkpoints(&mut self, source: &mut dyn Source, report: &mut SalvageReport) -> Result<(), CannotRun> {
        let mut objects: BTreeMap<ObjectKey, Vec<u8>> = BTreeMap::new();
        let mut certain: BTreeSet<u64> = BTreeSet::new();
        let mut certain_highest = 0;
        let chain = load(&mut LocalBlobs::new(source.disk()), self.shard);
        let broken = chain.as_ref().err().cloned();
        if let Ok(loaded) = chain {
            refuse_newer(self.shard, &loaded, std::iter::empty(), self.coordinators)?;
            (objects, self.lsn, self.epoch) = (loaded.objects.to_map(), loaded.lsn, loaded.epoch);
            self.lsn_reached = self.lsn;
            self.listed.extend(loaded.segments);
            certain.extend(loaded.leftovers);
            certain_highest = loaded.number.unwrap_or(0);
            certain.extend(loaded.chain);
            if let Some(passed) = loaded.passed_over
                && let lent = &self.lent(source.disk())?
                && source.is_log_enough(self.log_start(lent))
            {
                certain.insert(passed.number);
                let consequence = "nothing is lost: the previous checkpoint and the WAL are intact";
                report.findings.push(Finding::remark(
                    &passed.corrupt.name,
                    passed.corrupt.at,
                    passed.corrupt.why,
                    consequence,
                ));
            }
        }
        let mut bases_seen = !certain.is_empty();
        let disk = source.disk();
        for (name, length) in blobs_of(disk, self.shard, BlobKind::Checkpoint)? {
            self.checkpoint_highest = self.checkpoint_highest.max(name.number);
            if certain.contains(&name.number) || name.number < certain_highest {
                continue;
            }
            let file = match read_remains(disk, FileName::Blob(name), 0, length) {
                Ok(file) => file,
                Err(error) => {
                    self.state_is_damaged = true;
                    report.findings.push(Finding::damage(
                        name,
                        None,
                        error.to_string(),
                        "the checkpoint's contents are lost",
                    ));
                    continue;
                }
            };
            let remains = checkpoint::salvage(&file, name);
            for error in &remains.damage {
                match error {
                    FormatError::Newer { feature } => {
                        return Err(CannotRun(format!(
                            "{name} was written by a newer version: this version does not support {feature}"
                        )));
                    }
                    FormatError::Damaged { at, why } => {
                        report.findings.push(Finding::damage(name, *at, why, REBUILT));
                        self.state_is_damaged = true;
                    }
                }
            }
            if let Some(state) = &remains.state {
                self.epoch = self.epoch.max(state.epoch);
                self.lsn_reached = self.lsn_reached.max(state.lsn);
                self.listed.extend(&state.segments);
                // An intact base supersedes all earlier checkpoints. A delta is reliable only on top of an intact base.
                if state.is_base && remains.damage.is_empty() {
                    objects.clear();
                    self.lsn = state.lsn;
                    bases_seen = true;
                }
            }
            for (key, value) in remains.objects {
                match value {
                    Some(value) => objects.insert(key, value),
                    None => objects.remove(&key),
                };
            }
        }
        // Intact files can still lack a link of their chain.
        if let Some(OpenError::Corrupt(corrupt)) = broken.filter(|_| !self.state_is_damaged) {
            report.findings.push(Finding::damage(corrupt.name, corrupt.at, corrupt.why, REBUILT));
            self.state_is_damaged = true;
        }
        if !bases_seen && self.checkpoint_highest > 0 {
            self.state_is_damaged = true;
        }
        // Objects are sorted by kind, so hosted topics load before their partitions.
        for (key, value) in &objects {
            let loaded = match Object::decode(key, value) {
                Ok(Object::KvPair { which, key, value }) => {
                    self.keep_pair(which, &KvPair { key: key.into(), value: Some(value.into()) });
                    Ok(())
                }
                Ok(Object::Partition(object)) if object.topic != TopicId::NONE => {
                    self.host_unnamed(object.topic, report)?;
                    self.state.load(Object::Partition(object))
                }
                Ok(Object::Compacted(id, row)) => {
                    self.compacted.insert(id, row);
                    Ok(())
                }
                Ok(object) => self.state.load(object),
                Err(FormatError::Newer { feature }) => {
                    return Err(CannotRun(format!(
                        "a checkpoint was written by a newer version: this version does not support {feature}"
                    )));
                }
                Err(error) => Err(error),
            };
            if let Err(error) = loaded {
                self.state_is_damaged = true;
                let name = BlobName { shard: self.shard, kind: BlobKind::Checkpoint, number: self.checkpoint_highest };
                let what = error.to_string();
                report.findings.push(Finding::damage(
                    name,
                    None,
                    what,
                    "the object is rebuilt if possible, otherwise dropped",
                ));
            }
        }
        Ok(())
    }

    /// Recreates the hosted topic of a surviving partition, if that topic is lost.
    fn host_unnamed(&mut self, topic: TopicId, report: &mut SalvageReport) -> Result<(), CannotRun> {
        if self.state.hosted.contains_key(&topic) {
            return Ok(());
        }
        let hosted = match self.state.topics.get(topic) {
            None if topic == FORMER_TOPIC => Hosted::clone(&former_topic()),
            Some(topic) => hosted_of(topic).as_ref().clone(),
            None => unnamed(topic, format!("salvaged-{topic}")),
        };
        self.state_is_damaged = true;
        let what = format!("the name and the settings of topic {topic} are lost");
        let consequence = format!("its partitions are saved under topic {}", hosted.name);
        report.findings.push(Finding::damage(format!("ckpt/{:02}", self.shard.0), None, what, consequence));
        self.state.load(Object::Hosted(hosted)).map_err(|error| CannotRun(error.to_string()))
    }

    /// The partitions that have records in a segment or in the WAL.
    fn stored_partitions(&self, disk: &mut dyn Disk) -> Result<BTreeSet<PartitionId>, CannotRun> {
        let mut ids: BTreeSet<PartitionId> = BTreeSet::new();
        for (name, length) in blobs_of(disk, self.shard, BlobKind::Segment)? {
            let index = match segment_index::load(&mut LocalBlobs::new(&mut *disk), name, length) {
                Ok(index) => index,
                Err(_) => {
                    let mut read = |file, at, bytes| salvage_block(disk, file, at, bytes).ok();
                    // `read_segment` reports unreadable segments.
                    let Ok((index, _)) = salvage_index(name, length, &mut read) else { continue };
                    index
                }
            };
            ids.extend(index.runs.iter().map(|run| run.partition).filter(|partition| *partition != SHARED));
        }
        ids.extend(self.from_log.keys().map(|(partition, _)| *partition));
        Ok(ids)
    }

    /// Recreates partitions that survive only as records.
    fn host_orphans(
        &mut self,
        disk: &mut dyn Disk,
        damaged: &BTreeSet<ShardId>,
        named: &BTreeSet<PartitionId>,
        report: &mut SalvageReport,
    ) -> Result<(), CannotRun> {
        let mut orphans = self.stored_partitions(disk)?;
        orphans.retain(|partition| {
            let is_nameless = self.state.partitions.get(*partition).is_none_or(|it| it.hosted.topic == FORMER_TOPIC);
            damaged.contains(&partition.issuer()) && is_nameless && !named.contains(partition)
        });
        for partition in orphans {
            let mut id = *b"salvaged\0\0\0\0\0\0\0\0";
            id[8..].copy_from_slice(&partition.0.to_be_bytes());
            let hosted = unnamed(TopicId(id), format!("salvaged-partition-{partition}"));
            let what = format!("partition {partition} has records but no metadata");
            let consequence = format!(
                "the records are saved as topic {}; their topic may have been deleted before the damage",
                hosted.name
            );
            report.findings.push(Finding::damage(format!("ckpt/{:02}", self.shard.0), None, what, consequence));
            let rows = vec![HostedRow { partition, index: 0, epoch_base: 0 }];
            self.state.apply(self.state.applied, &Entry::PartitionPut { hosted: Arc::new(hosted), rows });
        }
        Ok(())
    }

    /// The WAL slots that are read with their segments. Most slots of a large directory are lent.
    fn lent(&self, disk: &mut dyn Disk) -> Result<BTreeSet<u32>, CannotRun> {
        let files = blobs_of(disk, self.shard, BlobKind::Segment)?;
        Ok(lent_to(&mut LocalBlobs::new(disk), &files, &self.listed))
    }

    fn log_start<'a>(&self, lent: &'a BTreeSet<u32>) -> LogStart<'a> {
        LogStart { shard: self.shard, epoch: self.epoch, from: self.lsn_reached.next(), lent }
    }

    /// Replays the intact WAL frames and collects their batches.
    fn read_log(&mut self, source: &mut dyn Source, report: &mut SalvageReport) -> Result<(), CannotRun> {
        let shard = self.shard;
        let dir = DirName::Wal(self.shard);
        let lent = self.lent(source.disk())?;
        let (mut found, epoch) = source.log(self.log_start(&lent))?;
        let opened = open_frames(source.cipher(), shard, std::mem::take(&mut found.frames))?;
        found.frames = opened.frames;
        found.lost.extend(opened.lost);
        self.epoch = self.epoch.max(epoch);
        let ends = found.frames.iter().map(|(lsn, _)| *lsn).chain(found.lost.iter().map(|lost| lost.last));
        self.log_end = ends.fold(self.lsn_reached, Lsn::max);
        for remark in found.remarks {
            let consequence = "any durable frames lost here are listed separately";
            report.findings.push(Finding::remark(remark.name, remark.at, remark.why, consequence));
        }
        // Checkpointed frames may be gone. Any that remain can replace records that a segment has lost.
        let needed = self.lsn_reached.next();
        for lost in found.lost.iter().filter(|lost| lost.last >= needed) {
            let what = format!("frames {} to {} were durable and are lost", lost.first.max(needed), lost.last);
            let consequence =
                "their contents are unknown; records are listed as lost only where later frames reveal a gap";
            report.findings.push(Finding::damage(&lost.place.name, lost.place.at, what, consequence));
            // The lost frames may have created the partitions of records that survive.
            self.state_is_damaged = true;
        }
        let frames = found.frames.iter().map(|(lsn, body)| (*lsn, body));
        refuse_newer(shard, &LoadedCheckpoints::default(), frames, self.coordinators)?;
        for (frame, body) in &found.frames {
            for record in Entries::of(body) {
                let record = match record {
                    Ok(record) => record,
                    Err(error) => {
                        let consequence = "the rest of the frame is lost";
                        report.findings.push(Finding::damage(
                            dir,
                            None,
                            format!("frame {frame}: {error}"),
                            consequence,
                        ));
                        break;
                    }
                };
                let appends: Vec<Append> = match &record {
                    Entry::Append(append) => vec![*append],
                    Entry::Share(share) => share.appends().collect(),
                    _ => Vec::new(),
                };
                for append in &appends {
                    let pos = append.pos as usize;
                    let Some(end) = pos.checked_add(append.header.bytes).filter(|end| *end <= body.len()) else {
                        continue;
                    };
                    // Queues that share the batch get the same slice.
                    let bytes = body.slice(pos..end);
                    let base = append.header.base_offset;
                    let end = append.header.next_offset();
                    let max_timestamp_ms = append.header.max_timestamp_ms;
                    self.from_log
                        .insert((append.partition, base), IntactBatch { pos: 0, bytes, base, end, max_timestamp_ms });
                }
                if *frame > self.lsn {
                    self.apply(*frame, &record);
                }
            }
        }
        Ok(())
    }

    fn apply(&mut self, lsn: Lsn, record: &Entry) {
        match record {
            // Skip appends that the state already has: a frame can be older than a partly recovered checkpoint.
            Entry::Share(share) => {
                share.appends().for_each(|append| self.apply(lsn, &Entry::Append(append)));
            }
            Entry::Append(append)
                if self
                    .state
                    .partitions
                    .get(append.partition)
                    .is_some_and(|partition| append.header.base_offset < partition.next) => {}
            Entry::KvPair { which, pair } => {
                self.keep_pair(*which, pair);
            }
            record => self.state.apply(lsn, record),
        }
    }

    fn keep_pair(&mut self, which: u8, pair: &KvPair) {
        let hosted = self.state.stores.entry(which).or_insert_with(|| machine(which, self.coordinators));
        hosted.store_mut().apply(pair);
    }

    /// Writes the intact records as segments, and returns the checkpoint that lists them.
    fn write(
        &mut self,
        disk: &mut dyn Disk,
        output: Output,
        put: Put<'_>,
        report: &mut SalvageReport,
    ) -> Result<Saved, CannotRun> {
        if let Output::Beside(epoch) = output {
            self.epoch = epoch;
        }
        let shard = self.shard;
        let mut kept = Vec::new();
        // A copy keeps the number that its source had.
        let name_of = |kind, copied: u64, written_count: usize| match output {
            Output::Copy => BlobName { shard, kind, number: copied },
            Output::Beside(epoch) => BlobName { shard, kind, number: blob_number(epoch, written_count as u32 + 1) },
        };
        let mut covered = self.coverage_of_other_shards();
        self.delete_dead_pages();
        let mut segments = Vec::new();
        let mut files = blobs_of(disk, self.shard, BlobKind::Segment)?;
        files.sort_by_key(|(name, _)| (!self.listed.contains(&name.number), name.number));
        let evicted = evicted_of(disk, self.shard)?;
        for name in &evicted {
            let advice = format!("to include these records, download {} to {name} and repeat", names::blob(*name));
            report.findings.push(Finding::damage(name, None, "the segment is only in the bucket", advice));
        }
        let mut highest = self.listed.iter().copied().chain(self.remote_index_numbers()).max().unwrap_or(0);
        for number in self.listed.iter().copied().filter(|number| !self.state.segments_gone.contains(number)) {
            let name = BlobName { shard: self.shard, kind: BlobKind::Segment, number };
            if !evicted.contains(&name) && !files.iter().any(|(file, _)| *file == name) {
                let what = "the file is missing, but a checkpoint lists it";
                report.findings.push(Finding::damage(
                    name,
                    None,
                    what,
                    "the segment's records are lost unless another file has them",
                ));
            }
        }
        for (name, length) in files {
            highest = highest.max(name.number);
            let (batches, intact) = self.read_segment(disk, name, length, &mut covered, report)?;
            self.track_transactions(&batches);
            if let (Some(index), Output::Beside(_)) = (intact, output) {
                self.live_runs(&index).for_each(|run| covered.seal(run));
                report.bytes += index.data_bytes;
                kept.push(name);
                continue;
            }
            let name = name_of(BlobKind::Segment, name.number, segments.len());
            if self.write_segment(put, name, batches, &covered, report)? {
                segments.push(name.number);
            }
        }
        let mut batches = self.read_rest(&mut covered, report);
        batches.extend(self.abort_orphans(&mut covered, report));
        let name = name_of(BlobKind::Segment, highest + 1, segments.len());
        if self.write_segment(put, name, batches, &covered, report)? {
            segments.push(name.number);
        }
        report.records += covered.saved;
        self.list_lost(&covered, report);

        segments.extend(kept.iter().map(|name| name.number));
        segments.sort_unstable();
        let checkpoint = name_of(BlobKind::Checkpoint, self.checkpoint_highest + 1, 0);
        let (lsn, parts) = self.encode_checkpoint(checkpoint.number, output, segments);
        Ok(Saved { checkpoint, parts, kept, next: lsn.next() })
    }

    /// Returns the last frame of the new base checkpoint, and its bytes.
    fn encode_checkpoint(&self, number: u64, output: Output, segments: Vec<u64>) -> (Lsn, Vec<Bytes>) {
        let mut objects: ObjectBuffer =
            self.state.objects().into_iter().map(|(key, value)| (key, Some(value))).collect();
        let mut lsn = Lsn(0);
        if let Output::Beside(_) = output {
            // A segment that stays may hold runs that a compaction has replaced.
            let rows = self.compacted.iter().filter(|(id, _)| self.state.partitions.get(**id).is_some());
            rows.for_each(|(id, row)| objects.push(&key_compacted(*id), Some(&encode_compacted(row))));
            lsn = self.log_end;
        }
        let shard = self.shard;
        let epoch = self.epoch;
        let base_number = number;
        let previous = None;
        let plan =
            CheckpointPlan { shard, number, is_base: true, base_number, previous, epoch, lsn, segments, objects };
        let WorkDone::Checkpoint { parts, .. } = Work::EncodeCheckpoint(plan).run() else {
            unreachable!("the work yields a checkpoint")
        };
        (lsn, parts)
    }

    /// The runs of a segment that recovery would give to their partitions.
    fn live_runs<'a>(&'a self, index: &'a SegmentIndex) -> impl Iterator<Item = &'a Run> {
        index.runs.iter().filter(|run| {
            let is_replaced = |row: &Compacted| row.replaces(index.number, run.first_offset);
            self.state.partitions.get(run.partition).is_some_and(|partition| run.last_offset >= partition.needed_from())
                && !self.compacted.get(&run.partition).is_some_and(is_replaced)
        })
    }

    /// Returns a segment's intact, live batches that no earlier source supplied, and the index of a segment that can
    /// stay as it is.
    fn read_segment(
        &self,
        disk: &mut dyn Disk,
        name: BlobName,
        length: u64,
        covered: &mut OffsetCoverage,
        report: &mut SalvageReport,
    ) -> Result<(Batches, Option<SegmentIndex>), CannotRun> {
        let is_listed = self.listed.contains(&name.number);
        let loaded = segment_index::load(&mut LocalBlobs::new(&mut *disk), name, length);
        let may_stay =
            is_listed && loaded.as_ref().is_ok_and(|index| !self.live_runs(index).any(|run| covered.overlaps(run)));
        let index = match loaded {
            Ok(index) => index,
            Err(error) => {
                let (at, why) = place_of(&error);
                let mut read = |file, at, bytes| salvage_block(disk, file, at, bytes).ok();
                let saved = salvage_index(name, length, &mut read);
                if let Ok((index, false)) = saved {
                    report.findings.push(Finding::remark(name, at, why, "repaired without loss"));
                    index
                } else {
                    let consequence =
                        "the index is incomplete; unindexed records are lost unless another file has them";
                    let finding = Finding::damage(name, at, why, consequence);
                    let matters = is_listed || self.state_is_damaged;
                    report.findings.push(Finding { is_damage: matters, ..finding });
                    let Ok((index, _)) = saved else { return Ok((Vec::new(), None)) };
                    index
                }
            }
        };
        let mut batches = Vec::new();
        let mut walks: BTreeMap<u32, batches::Walk> = BTreeMap::new();
        for run in index.runs.iter().filter(|run| run.partition != SHARED) {
            let Some(partition) = self.state.partitions.get(run.partition) else {
                // Deleted with its topic, or lost with the state.
                if self.state_is_damaged {
                    let what =
                        format!("partition {} offsets {}..{}", run.partition, run.first_offset, run.last_offset.0 + 1);
                    report.findings.push(Finding::damage(
                        name,
                        None,
                        what,
                        "not saved: the topic is deleted or unknown",
                    ));
                }
                continue;
            };
            match self.compacted.get(&run.partition) {
                Some(row) if row.replaces(name.number, run.first_offset) => continue,
                // Compaction removed the records before this run.
                Some(row) if run.first_offset < row.replaced => {
                    covered.known(run.partition, partition.needed_from(), run.first_offset);
                }
                _ => {}
            }
            let shift = run.shift();
            for (number, block, expected) in batches::blocks(&index, run) {
                let (first, end) =
                    shift.map_or((expected.first, expected.end), |shift| shift.part(expected.first, expected.end));
                if end <= partition.needed_from() {
                    continue;
                }
                let file = block.file(name);
                // An unlisted segment no longer owns its slots, and the WAL may have reused them.
                let is_its = is_listed || block.place.slot().is_none();
                let mut read = || match salvage_block(disk, file, block.pos(), u64::from(block.bytes)) {
                    Ok(block_bytes) => batches::walk(&block_bytes, expected),
                    Err(error) => batches::Walk { faults: vec![(0, error.to_string())], ..batches::Walk::default() },
                };
                // A download may damage bytes, so only a second read proves the damage.
                let walk = walks
                    .entry(number)
                    .or_insert_with(|| Some(read()).filter(|walk| walk.faults.is_empty()).unwrap_or_else(read));
                for (pos, what) in walk.faults.iter().filter(|_| is_its) {
                    let what =
                        format!("{what} ({} offsets {first}..{end})", partition_name(Some(&self.state), run.partition));
                    let at = block.pos() + *pos as u64;
                    report.findings.push(if walk.mended {
                        Finding::remark(file, at, what, "repaired without loss")
                    } else {
                        Finding::damage(file, at, what, "the block's intact batches are saved")
                    });
                }
                if walk.faults.is_empty() || walk.mended {
                    // Gaps inside an intact block predate the damage.
                    covered.known(run.partition, first, end);
                }
                for kept in walk.kept.iter().filter_map(|kept| kept.seen(shift)) {
                    if kept.end > partition.needed_from() && covered.take(run.partition, kept.base, kept.end) {
                        batches.push((run.partition, kept));
                    }
                }
            }
        }
        let is_intact = may_stay && walks.values().all(|walk| walk.faults.is_empty());
        Ok((batches, is_intact.then_some(index)))
    }

    /// Returns the WAL batches that the segments lack, plus an empty batch for each lost partition end. Finalizes
    /// `next`.
    fn read_rest(&mut self, covered: &mut OffsetCoverage, report: &mut SalvageReport) -> Batches {
        let mut batches = Vec::new();
        for ((id, _), kept) in std::mem::take(&mut self.from_log) {
            let wanted = self.state.partitions.get(id).is_some_and(|partition| kept.end > partition.needed_from());
            if wanted && covered.take(id, kept.base, kept.end) {
                batches.push((id, kept));
            }
        }
        self.track_transactions(&batches);
        batches.extend(self.restore_markers(covered, report));
        let ids: Vec<PartitionId> = self.state.partitions.ids_from(PartitionId(0)).collect();
        for id in ids {
            let Some(partition) = self.state.partitions.get_mut(id) else { continue };
            let (first, end) = covered.bounds(id).unwrap_or((partition.needed_from(), partition.needed_from()));
            if partition.next == Offset(0) {
                // The partition was recreated, so its original start is unknown.
                partition.start = partition.start.max(first);
            }
            // A group would skip new records under offsets that the group has already examined.
            let ledgers = partition.ledgers.iter().flat_map(|ledgers| ledgers.values());
            let examined = ledgers.map(|hosted| Offset(hosted.ledger.summary().frontier));
            partition.next = examined.fold(partition.next.max(end).max(partition.start), Offset::max);
            let mut from = end.max(partition.needed_from());
            while from < partition.next {
                let count = (partition.next.0 - from.0).min(i32::MAX as u64);
                let end = from.plus(count);
                let bytes = empty_batch(from, count, partition.epochs.last().map_or(0, |(epoch, _)| epoch.0));
                batches.push((id, IntactBatch { pos: 0, bytes, base: from, end, max_timestamp_ms: -1 }));
                from = end;
            }
        }
        batches
    }

    /// Writes a segment. Returns `false` if `batches` is empty.
    fn write_segment(
        &self,
        put: Put<'_>,
        name: BlobName,
        mut batches: Vec<(PartitionId, IntactBatch)>,
        covered: &OffsetCoverage,
        report: &mut SalvageReport,
    ) -> Result<bool, CannotRun> {
        if batches.is_empty() {
            return Ok(false);
        }
        batches.sort_by_key(|(partition, kept)| (*partition, kept.base));
        let mut chunks: Vec<PartitionChunk> = Vec::new();
        let mut before: Option<(PartitionId, Offset)> = None;
        for (partition, kept) in batches {
            report.bytes += kept.bytes.len() as u64;
            let gap = before.filter(|(before, end)| *before == partition && *end < kept.base);
            // A run must not span offsets that another segment holds.
            let is_cut = gap.is_some_and(|(_, end)| !covered.is_known_gap(partition, end, kept.base));
            if is_cut || before.is_none_or(|(before, _)| before != partition) {
                chunks.push(PartitionChunk { partition, batches: Vec::new() });
            }
            before = Some((partition, kept.end));
            let batch = PlannedBatch {
                // Shared batches have the same address.
                name: kept.bytes.as_ptr() as u64,
                bytes: kept.bytes,
                base_offset: kept.base,
                last_delta: (kept.end.0 - kept.base.0 - 1) as u32,
                max_timestamp_ms: kept.max_timestamp_ms,
                // The segment builder copies these batches unchanged.
                origin: Origin::VERBATIM,
            };
            chunks.last_mut().expect("a piece was pushed above").batches.push(batch);
        }
        let shard = name.shard;
        let number = name.number;
        let lent = BTreeMap::new();
        let epoch = self.epoch;
        let shared_bytes_min = SHARED_BYTES_MIN;
        let indexed = self.state.indexed(chunks.iter().map(|chunk| chunk.partition));
        let work = Work::BuildSegment(SegmentPlan { shard, epoch, number, chunks, lent, shared_bytes_min, indexed });
        if let WorkDone::Segment { parts, .. } = work.run() {
            put(name, parts)?;
        }
        Ok(true)
    }

    fn list_lost(&self, covered: &OffsetCoverage, report: &mut SalvageReport) {
        for id in self.state.partitions.ids_from(PartitionId(0)) {
            let Some(partition) = self.state.partitions.get(id) else { continue };
            if partition.hosted.topic != FORMER_TOPIC {
                report.ends.push((partition_name(Some(&self.state), id), partition.next));
            }
            for (from, to) in covered.missing(id, partition.needed_from(), partition.next) {
                let name = partition_name(Some(&self.state), id);
                report.lost.push(LostRange { shard: self.shard, partition: id, name, from, to });
            }
        }
    }
}

/// Tracks saved offsets, and offsets known to have had no record.
#[derive(Default)]
struct OffsetCoverage {
    /// Disjoint ranges (from -> to) by partition.
    saved_ranges: BTreeMap<PartitionId, BTreeMap<Offset, Offset>>,
    known_ranges: BTreeMap<PartitionId, BTreeMap<Offset, Offset>>,
    saved: u64,
}

impl OffsetCoverage {
    /// Claims a range, unless it overlaps a saved range.
    fn take(&mut self, partition: PartitionId, from: Offset, to: Offset) -> bool {
        let ranges = self.saved_ranges.entry(partition).or_default();
        if ranges.range(..to).next_back().is_some_and(|(_, end)| *end > from) {
            return false;
        }
        self.saved += to.0 - from.0;
        add(ranges, from, to);
        true
    }

    fn overlaps(&self, run: &Run) -> bool {
        let last =
            self.saved_ranges.get(&run.partition).and_then(|ranges| ranges.range(..=run.last_offset).next_back());
        last.is_some_and(|(_, end)| *end > run.first_offset)
    }

    /// Claims a whole run that stays, so that no other source fills the gaps in that run.
    fn seal(&mut self, run: &Run) {
        let ranges = self.saved_ranges.entry(run.partition).or_default();
        let inner = ranges.extract_if(run.first_offset..=run.last_offset, |_, _| true);
        let end = inner.map(|(_, end)| end).fold(run.last_offset.plus(1), Offset::max);
        add(ranges, run.first_offset, end);
    }

    fn known(&mut self, partition: PartitionId, from: Offset, to: Offset) {
        add(self.known_ranges.entry(partition).or_default(), from, to);
    }

    /// Whether the range was empty before the damage and is still empty.
    fn is_known_gap(&self, partition: PartitionId, from: Offset, to: Offset) -> bool {
        let last_before =
            |ranges: &BTreeMap<Offset, Offset>, at: Offset| ranges.range(..at).next_back().map(|(_, end)| *end);
        let known = self.known_ranges.get(&partition).and_then(|ranges| last_before(ranges, from.plus(1)));
        let saved = self.saved_ranges.get(&partition).and_then(|ranges| last_before(ranges, to));
        known.is_some_and(|end| end >= to) && saved.is_none_or(|end| end <= from)
    }

    /// The first saved offset and the exclusive end.
    fn bounds(&self, partition: PartitionId) -> Option<(Offset, Offset)> {
        let ranges = self.saved_ranges.get(&partition)?;
        Some((*ranges.first_key_value()?.0, *ranges.last_key_value()?.1))
    }

    /// The parts of `from..to` that are neither saved nor known to be empty.
    fn missing(&self, partition: PartitionId, from: Offset, to: Offset) -> Vec<(Offset, Offset)> {
        let mut ranges: Vec<(Offset, Offset)> = [&self.saved_ranges, &self.known_ranges]
            .into_iter()
            .filter_map(|all| all.get(&partition))
            .flat_map(|ranges| ranges.iter().map(|(from, to)| (*from, *to)))
            .collect();
        ranges.sort_unstable();
        let mut missing = Vec::new();
        let mut at = from;
        for (range_from, range_to) in ranges {
            if range_from > at {
                missing.push((at, range_from.min(to)));
            }
            at = at.max(range_to);
            if at >= to {
                break;
            }
        }
        if at < to {
            missing.push((at, to));
        }
        missing.retain(|(from, to)| from < to);
        missing
    }
}

/// Adds a range and merges it with an adjacent predecessor.
fn add(ranges: &mut BTreeMap<Offset, Offset>, from: Offset, to: Offset) {
    match ranges.range_mut(..=from).next_back() {
        Some((_, end)) if *end >= from => *end = (*end).max(to),
        _ => drop(ranges.insert(from, to)),
    }
}

/// Repairs damaged state: recreates missing partitions and topics from each other, and prevents id reuse.
fn mend_catalog(
    shards: &mut [ShardSalvage],
    moved: &partition_moves::Damaged,
    disk: &mut dyn Disk,
    report: &mut SalvageReport,
) -> Result<(), CannotRun> {
    if !shards.iter().any(|one| one.state_is_damaged) {
        return Ok(());
    }
    let topics: Vec<Arc<Topic>> = shards.iter().flat_map(|one| one.state.topics.all().cloned()).collect();
    for topic in &topics {
        let hosted = hosted_of(topic);
        for one in shards.iter_mut().filter(|one| one.state_is_damaged) {
            let rows: Vec<HostedRow> = topic
                .partitions
                .iter()
                .enumerate()
                .filter(|(_, placement)| {
                    placement.shard == one.shard && one.state.partitions.get(placement.partition).is_none()
                })
                .map(|(index, placement)| HostedRow {
                    partition: placement.partition,
                    index: index as u32,
                    epoch_base: placement.epoch_base,
                })
                .collect();
            if rows.is_empty() {
                continue;
            }
            let what = format!("the metadata for {} of {} is lost", count(rows.len() as u64, "partition"), topic.name);
            let consequence = "recreated with the surviving records; producer deduplication state is lost";
            report.findings.push(Finding::damage(format!("ckpt/{:02}", one.shard.0), None, what, consequence));
            let lsn = one.state.applied;
            one.state.apply(lsn, &Entry::PartitionPut { hosted: hosted.clone(), rows });
        }
    }
    // A partition without a topic was deleted, unless the shard that issued the partition's id has lost state.
    let damaged: BTreeSet<ShardId> = shards.iter().filter(|one| one.state_is_damaged).map(|one| one.shard).collect();
    // The records of a partition that another shard names have stayed behind in a move.
    let owned = shards.iter().flat_map(|one| one.state.partitions.iter()).filter(|it| it.hosted.topic != FORMER_TOPIC);
    let placed = topics.iter().flat_map(|topic| topic.partitions.iter().map(|placement| placement.partition));
    let named: BTreeSet<PartitionId> =
        owned.map(|it| it.id).chain(placed).filter(|id| moved.contains_key(id)).collect();
    for one in shards.iter_mut() {
        one.host_orphans(disk, &damaged, &named, report)?;
    }
    mend_topics(shards, &topics, &damaged, report);
    let partitions: Vec<PartitionId> = shards
        .iter()
        .flat_map(|one| one.state.partitions.ids_from(PartitionId(0)))
        .chain(topics.iter().flat_map(|topic| topic.partitions.iter().map(|placement| placement.partition)))
        .collect();
    let producer_next = shards
        .iter()
        .flat_map(|one| one.state.partitions.ids_from(PartitionId(0)).filter_map(|id| one.state.partitions.get(id)))
        .flat_map(|partition| partition.producers.iter())
        .map(|(producer, _)| count_of(producer) + 1)
        .max()
        .unwrap_or(0);
    for one in shards.iter_mut().filter(|one| one.state_is_damaged) {
        let issued = partitions.iter().filter(|id| id.issuer() == one.shard);
        let partition_next = issued.map(|id| id.0 + 1).max().unwrap_or(PartitionId::first_of(one.shard).0);
        one.state.partition_next = one.state.partition_next.max(partition_next + IDS_LEFT_OUT);
        one.state.producer_next = one.state.producer_next.max(producer_next + IDS_LEFT_OUT);
    }
    Ok(())
}

/// Gives a row to each namespace whose queues or topics outlived its row, and prevents the reuse of namespace ids.
///
/// A new namespace with a reused id would inherit another tenant's messages.
fn mend_namespaces(shards: &mut [ShardSalvage], report: &mut SalvageReport) {
    let mut lost: BTreeMap<NamespaceId, ShardId> = BTreeMap::new();
    for one in shards.iter() {
        let partitions = one.state.partitions.ids_from(PartitionId(0)).filter_map(|id| one.state.partitions.get(id));
        let of_queues = partitions.filter_map(|partition| partition.queue.as_ref()).map(|queue| queue.namespace);
        let of_topics = one.state.topics.all().map(|topic| topic.namespace);
        lost.extend(
            of_queues
                .chain(of_topics)
                .filter(|id| !id.is_hidden() && *id != kernel::api::system::NAMESPACE)
                .map(|id| (id, one.shard)),
        );
    }
    let Some(meta) = shards.first_mut() else { return };
    let mut registry = Registry::new(meta.shard_count);
    if let Some(store) = meta.state.store(ACCESS) {
        store.snapshot(&mut |pair: KvPair| registry.apply(&pair));
    }
    let access = registry.access();
    let mut next = access.namespace_next();
    // An intact registry has deleted each namespace that has an issued id and no row.
    lost.retain(|id, _| access.home_shards().get(*id).is_none() && (meta.state_is_damaged || id.0 >= next));
    if lost.is_empty() && !meta.state_is_damaged {
        return;
    }
    let mut keep = |key: AuthEntryKey, entry: AuthEntry| {
        meta.keep_pair(ACCESS, &KvPair { key: key.encode(), value: Some(entry.encode()) });
    };
    for (id, shard) in lost {
        let name = format!("salvaged-namespace-{id}");
        let what = format!("the name and the settings of namespace {id} are lost");
        let consequence = format!("the namespace's queues and topics are saved in {name}");
        report.findings.push(Finding::damage("ckpt/00", None, what, consequence));
        keep(
            AuthEntryKey::Namespace(name.into()),
            AuthEntry::Namespace(Namespace { id, shard, ..Namespace::default() }),
        );
        next = next.max(id.0 + 1);
    }
    next = access.namespaces().map(|(_, row)| row.id.0 + 1).fold(next, u64::max);
    keep(AuthEntryKey::NamespaceNext, AuthEntry::NamespaceNext(next + IDS_LEFT_OUT));
}

/// A placeholder for a topic whose name is lost. Retention is off, so an operator can inspect the records.
fn unnamed(topic: TopicId, name: String) -> Hosted {
    Hosted {
        topic,
        namespace: NamespaceId::DEFAULT,
        name: Arc::from(name),
        retention_ms: None,
        retention_bytes: None,
        batch_bytes_max: BATCH_BYTES_MAX as u32,
        compaction: None,
        is_indexed: false,
        is_mirror: false,
        ack: kernel::api::command::Ack::Synced,
        check: None,
    }
}

/// Recreates topics that survive only through their partitions.
fn mend_topics(
    shards: &mut [ShardSalvage],
    topics: &[Arc<Topic>],
    damaged: &BTreeSet<ShardId>,
    report: &mut SalvageReport,
) {
    let known: BTreeSet<TopicId> = topics.iter().map(|topic| topic.id).collect();
    let mut orphans: BTreeMap<TopicId, (Arc<Hosted>, BTreeMap<u32, Placement>)> = BTreeMap::new();
    for one in shards.iter() {
        for id in one.state.partitions.ids_from(PartitionId(0)) {
            let Some(partition) = one.state.partitions.get(id) else { continue };
            let has_no_topic = [TopicId::NONE, FORMER_TOPIC].contains(&partition.hosted.topic);
            if has_no_topic || known.contains(&partition.hosted.topic) || !damaged.contains(&id.issuer()) {
                continue;
            }
            let placement = Placement { partition: id, shard: one.shard, epoch_base: partition.epoch_base };
            let (_, rows) =
                orphans.entry(partition.hosted.topic).or_insert_with(|| (partition.hosted.clone(), BTreeMap::new()));
            rows.insert(partition.index, placement);
        }
    }
    for (id, (hosted, rows)) in orphans {
        let first = rows.values().next().filter(|_| hosted.namespace != NamespaceId::DEFAULT);
        let home_shard = first.map_or(ShardId::META, |first| first.partition.issuer());
        let place = format!("ckpt/{:02}", home_shard.0);
        let what = format!("the catalog entry of topic {} is lost", hosted.name);
        if !rows.keys().copied().eq(0..rows.len() as u32) {
            let indexes: Vec<String> = rows.keys().map(u32::to_string).collect();
            let consequence = format!(
                "partitions are missing, so partitions {} are renumbered 0 to {}",
                indexes.join(", "),
                rows.len() - 1
            );
            report.findings.push(Finding::damage(&place, None, &what, consequence));
            for one in shards.iter_mut() {
                let rows = rows.values().zip(0..).filter(|(placement, _)| placement.shard == one.shard);
                let rows = rows.map(|(Placement { partition, epoch_base, .. }, index)| HostedRow {
                    partition: *partition,
                    index,
                    epoch_base: *epoch_base,
                });
                let rows: Vec<HostedRow> = rows.collect();
                if !rows.is_empty() {
                    one.state.apply(one.state.applied, &Entry::PartitionPut { hosted: hosted.clone(), rows });
                }
            }
        }
        let consequence = "recreated from its partitions; only retention, compaction and batch size settings survive";
        report.findings.push(Finding::damage(place, None, what, consequence));
        let topic = Topic {
            owner: None,
            id,
            namespace: hosted.namespace,
            name: hosted.name.clone(),
            partitions: rows.into_values().collect(),
            settings: TopicSettings {
                retention_ms: hosted.retention_ms,
                retention_bytes: hosted.retention_bytes,
                batch_bytes_max: hosted.batch_bytes_max,
                compaction: hosted.compaction.as_deref().copied(),
                is_queue: false,
                is_indexed: hosted.is_indexed,
                // The partitions keep their choice, so the topic must show that choice.
                stored: match hosted.ack {
                    kernel::api::command::Ack::Synced => Arc::from([]),
                    ack => Arc::from([(kernel::api::command::ACK_SETTING.into(), ack.as_str().into())]),
                },
            },
        };
        if let Some(home) = shards.iter_mut().find(|one| one.shard == home_shard) {
            home.state.apply(home.state.applied, &Entry::TopicPut(Arc::new(topic)));
        }
    }
}

/// Builds a batch with offsets but no records, as Kafka's compaction does. All clients skip such batches.
fn empty_batch(base: Offset, count: u64, leader_epoch: i32) -> Bytes {
    let mut batch = vec![0; HEADER_BYTES];
    batch[0..8].copy_from_slice(&base.0.to_be_bytes());
    batch[8..LENGTH_END].copy_from_slice(&((HEADER_BYTES - LENGTH_END) as i32).to_be_bytes());
    batch[12..16].copy_from_slice(&leader_epoch.to_be_bytes());
    batch[16] = 2;
    batch[23..27].copy_from_slice(&((count - 1) as i32).to_be_bytes());
    // Timestamps and producer fields are -1. The record count stays 0.
    batch[27..57].fill(0xff);
    let crc = crc::crc32c(&batch[CRC_START..]);
    batch[17..CRC_START].copy_from_slice(&crc.to_be_bytes());
    debug_assert!(Header::read(&batch).is_some_and(|header| header.next_offset() == base.plus(count)));
    batch.into()
}

fn put(target: &mut dyn Blobs, name: BlobName, parts: Vec<Bytes>) -> Result<(), CannotRun> {
    target.submit(BlobTag(0), BlobOp::Put { name, parts });
    match target.wait_done() {
        (_, BlobDone::Put(Ok(()))) => Ok(()),
        (_, BlobDone::Put(Err(error))) => Err(CannotRun(format!("the saved data cannot be written: {error}"))),
        (_, other) => Err(CannotRun(format!("the saved data cannot be written: {other:?}"))),
    }
}

/// Verifies a new shard by opening it as recovery would.
fn prove(blobs: &mut dyn Blobs, one: &ShardSalvage) -> Result<(), CannotRun> {
    let config = ShardConfig { shard: one.shard, shard_count: one.shard_count, ..ShardConfig::default() };
    let refused = |error| CannotRun(format!("bug in salvage: the saved shard does not open: {error:?}"));
    let loaded = Loaded::load(&config, blobs).map_err(refused)?;
    let opened = WalOpened {
        epoch: ShardEpoch(one.epoch.0.saturating_add(1)),
        frames: Vec::new(),
        next: loaded.wal_from(),
        copied_forward: 0,
        torn_at: None,
    };
    let machines = (one.coordinators)().into_iter().filter(|machine| one.state.store(machine.which()).is_some());
    let shard = Shard::open(config, loaded, opened, machines.collect(), Now::default()).map_err(refused)?;
    shard.damage().next().map_or(Ok(()), |corrupt| Err(refused(OpenError::Corrupt(corrupt.clone()))))
}

/// Reads the index of every segment and stub, so that a newer format stops the salvage before its first write.
fn refuse_newer_segments(disk: &mut dyn Disk, shard: ShardId) -> Result<(), CannotRun> {
    let files = blobs_of(&mut WithStubs::new(&mut *disk), shard, BlobKind::Segment);
    let mut blobs = LocalBlobs::new(WithStubs::new(disk));
    // The salvage itself reports a damaged stub, or an unreadable folder.
    for (name, length) in files.unwrap_or_default() {
        if let Err(error @ OpenError::Newer { .. }) = segment_index::load(&mut blobs, name, length) {
            return Err(CannotRun(format!("{name} was {}", place_of(&error).1)));
        }
    }
    Ok(())
}

/// Prefers the head's real coordinator, which knows the key-value pairs to drop when the WAL deletes a topic.
fn machine(which: u8, coordinators: Coordinators) -> HostedStore {
    let known = coordinators().into_iter().find(|machine| machine.which() == which);
    match known {
        Some(coordinator) => HostedStore::of_coordinator(coordinator),
        None => HostedStore::of_table(PairKeeper { which, pairs: BTreeMap::new() }),
    }
}

/// Preserves the key-value pairs of a store that belongs to no head.
struct PairKeeper {
    which: u8,
    pairs: BTreeMap<Bytes, Bytes>,
}

impl StateStore for PairKeeper {
    fn which(&self) -> u8 {
        self.which
    }

    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn apply(&mut self, pair: &KvPair) {
        match &pair.value {
            Some(value) => self.pairs.insert(pair.key.clone(), value.clone()),
            None => self.pairs.remove(&pair.key),
        };
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.pairs.get(key).cloned()
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        for (key, value) in &self.pairs {
            emit(KvPair { key: key.clone(), value: Some(value.clone()) });
        }
    }
}

impl SalvageReport {
    fn damage_count(&self) -> u64 {
        self.findings.iter().filter(|finding| finding.is_damage).count() as u64
    }

    /// 0 if nothing is lost, 1 if data is or may be lost.
    pub fn exit_code(&self) -> u8 {
        u8::from(self.is_last_replica || !self.lost.is_empty() || self.damage_count() > 0)
    }

    pub fn to_text(&self) -> String {
        let mut text = String::new();
        for finding in &self.findings {
            text.push_str(&format!("{finding}\n"));
        }
        for lost in &self.lost {
            let records = count(lost.to.0 - lost.from.0, "record");
            text.push_str(&format!("lost: {} offsets {}..{} ({records})\n", lost.name, lost.from, lost.to));
        }
        let place = if self.target.is_empty() { String::new() } else { format!(" to {}", self.target) };
        text.push_str(&format!(
            "{} {}, {}, {} ({}){place}\n",
            if place.is_empty() { "intact:" } else { "saved" },
            count(self.topics, "topic"),
            count(self.partitions, "partition"),
            count(self.records, "record"),
            bytes(self.bytes),
        ));
        if self.is_last_replica {
            text.extend(self.ends.iter().map(|(name, end)| format!("end: {name} before offset {end}\n")));
            text.push_str(
                "Whatever the other nodes acknowledged without this node is lost: records beyond these ends, whose \
                 offsets will be used again, and all other changes of that time.\n",
            );
            text.push_str(if self.target.is_empty() {
                "Nothing was changed. If the majority is gone for good, repeat with --accept-loss.\n"
            } else {
                "Start this node, and its peers with empty directories.\n"
            });
            return text;
        }
        let lost: u64 = self.lost.iter().map(|lost| lost.to.0 - lost.from.0).sum();
        text.push_str(&match (lost, self.damage_count()) {
            (0, 0) => "nothing is lost\n".to_owned(),
            (0, _) => "no record is known to be lost; see the damage above\n".to_owned(),
            (1, _) => "1 record is lost\n".to_owned(),
            (lost, _) => format!("{} records are lost\n", thousands(lost)),
        });
        if self.target.is_empty() && !self.findings.is_empty() {
            text.push_str("Nothing was changed. Restore the named objects, or repeat with --accept-loss.\n");
        }
        text
    }

    pub fn to_json(&self) -> serde_json::Value {
        let end = |(name, end): &(String, Offset)| serde_json::json!({ "partition": name, "end": end.0 });
        serde_json::json!({
            "source": self.source,
            "target": self.target,
            "saved": {
                "topics": self.topics,
                "partitions": self.partitions,
                "records": self.records,
                "bytes": self.bytes,
            },
            "lost": self.lost.iter().map(|lost| serde_json::json!({
                "partition": lost.name,
                "partition_id": lost.partition.0,
                "shard": lost.shard.0,
                "from": lost.from.0,
                "to": lost.to.0,
            })).collect::<Vec<_>>(),
            "ends": self.is_last_replica.then(|| Vec::from_iter(self.ends.iter().map(end))),
            "findings": self.findings.iter().map(Finding::to_json).collect::<Vec<_>>(),
        })
    }
}
