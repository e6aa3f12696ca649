// SPDX-License-Identifier: Apache-2.0
//! `polylog fsck DIR` verifies every checksum and checks that the files agree. It changes nothing.
//!
//! Owns: the checks, and the explanation of each kind of damage.
//! Must not know: file layouts.
//!
//! Exit codes: 0 clean, 1 damaged, 2 could not run. The checks run in this order:
//! 1. the identity
//! 2. every checkpoint file and object, then the chain that a start would load
//! 3. the WAL from that checkpoint on, replayed as at startup
//! 4. segments: footer, blocks, batches, offsets; only the footer of an evicted segment
//! 5. runs against partition offsets
//! 6. the offsets that a moved partition expects on its former shards, against those shards

use super::batches;
use super::directory::{Directory, blobs_of, evicted_of, lent_to, open_frames, place_of, read_block, refuse_newer};
use super::{CannotRun, Coordinators, Finding, count};
use kernel::Catalog;
use kernel::format::FormatError;
use kernel::format::v1::checkpoint;
use kernel::format::v1::entry::{Entries, Entry};
use kernel::format::v1::object::{Compacted, Object, compacted_of};
use kernel::format::v1::segment::{Run, SHARED, SegmentIndex};
use kernel::log::partition::Partition;
use kernel::segments::checkpoint::{LoadedCheckpoints, load};
use kernel::segments::segment_index;
use kernel::shard::OpenError;
use kernel::state::State;
use kernel::state::stores::partition_move_tables;
use kernel::tables::partition_moves::Ownership;
use model::storage::{BlobKind, BlobName};
use model::{Offset, PartitionId, ShardId};
use ops::text::bytes;
use secrets::outer_keys::OuterKeys;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use storage::bucket::names;
use storage::disk::{Disk, FileName, read_all};
use storage::encrypted::Cipher;
use storage::local::blobs::LocalBlobs;
use storage::local::wal::WalOpenError;
use storage::local::wal::scan::{WalScan, WalScanRequest, scan};
use storage::tiered::{self, stub::WithStubs};

/// Most findings that a report lists.
const FINDINGS_MAX: usize = 10_000;

const CLOSED: &str = "the segment's records are closed, and the other records are served";

/// The result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FsckReport {
    pub directory: String,
    pub findings: Vec<Finding>,
    /// Number of findings beyond `FINDINGS_MAX`.
    pub findings_left_out: u64,
    pub looked_at: CheckedCounts,
    pub(super) moved: MovedRecords,
}

/// The records of moved partitions, by the shard that stores them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MovedRecords {
    /// As the owners' indexes say, with each partition's name.
    needed: Vec<(ShardId, PartitionId, String, Range<Offset>)>,
    /// As the former shards say. Their own checks cover these offsets.
    kept: BTreeMap<(ShardId, PartitionId), Range<Offset>>,
}

impl MovedRecords {
    /// Call after all shards have been checked.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let lacking = self.needed.iter().filter(|(shard, id, _, needed)| {
            self.kept.get(&(*shard, *id)).is_none_or(|kept| needed.start < kept.start || kept.end < needed.end)
        });
        lacking
            .map(|(shard, _, name, Range { start, end })| {
                let what = format!("{name} has left offsets {start}..{end} on shard {shard}, which lacks some of them");
                Finding::damage(format!("seg/{:02}", shard.0), None, what, "these records cannot be read")
            })
            .collect()
    }
}

/// Counts of checked objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckedCounts {
    pub shards: u64,
    pub slots: u64,
    pub frames: u64,
    pub checkpoints: u64,
    pub objects: u64,
    pub segments: u64,
    pub blocks: u64,
    pub batches: u64,
    pub bytes: u64,
    pub partitions: u64,
}

/// Checks a data directory.
pub fn run(path: &Path, keys: &OuterKeys, coordinators: Coordinators) -> Result<FsckReport, CannotRun> {
    let directory = Directory::open(path, keys)?;
    let mut report = FsckReport { directory: path.display().to_string(), ..FsckReport::default() };
    directory.findings.iter().for_each(|finding| report.add(finding.clone()));
    if directory.shard_count == 0 {
        return Err(CannotRun(format!("{}: found no identity and no shard files", path.display())));
    }
    if let Err(error) = tiered::is_tiered(&mut directory.disk()?) {
        report.add(Finding::damage(FileName::Tier, None, error.to_string(), "the broker will not start"));
    }
    for shard in directory.shards() {
        report.looked_at.shards += 1;
        check_shard(&directory, shard, coordinators, &mut report)?;
    }
    report.moved.findings().into_iter().for_each(|finding| report.add(finding));
    Ok(report)
}

fn check_shard(
    directory: &Directory,
    shard: ShardId,
    coordinators: Coordinators,
    report: &mut FsckReport,
) -> Result<(), CannotRun> {
    let mut disk = directory.disk()?;
    let loaded = load_checkpoints(&mut disk, shard, report)?;
    let mut blobs = LocalBlobs::new(directory.disk()?);
    let files = blobs_of(&mut disk, shard, BlobKind::Segment)?;
    let listed = loaded.iter().flat_map(|loaded| loaded.segments.iter().copied()).collect();
    let lent = lent_to(&mut blobs, &files, &listed);
    // Without a checkpoint the WAL cannot be replayed, but its frames can still be verified.
    let from = loaded.as_ref().map_or(model::Lsn(1), |loaded| loaded.lsn.next());
    let request = WalScanRequest {
        shard,
        cluster_id: directory.cluster_id,
        from,
        may_be_new: !directory.made && from == model::Lsn(1),
        lent: &lent,
    };
    let log = match scan(&mut disk, request) {
        Ok(log) => Some(log),
        Err(error) => {
            report.add(log_finding(&error, loaded.as_ref(), shard));
            None
        }
    };
    if let Some(log) = &log {
        track_log(log, shard, report);
    }
    if let (Some(loaded), Some(_)) = (&loaded, &log)
        && let Some(passed) = &loaded.passed_over
    {
        let consequence = "nothing is lost: recovery will use the previous checkpoint and the WAL, which are intact";
        report.add(Finding::remark(&passed.corrupt.name, passed.corrupt.at, &passed.corrupt.why, consequence));
    }
    let Some(loaded) = loaded else {
        return check_segments(&mut disk, shard, None, report);
    };
    let stored = log.iter().flat_map(|log| &log.frames);
    let frames = replayable(&directory.cipher, shard, stored.clone().map(|it| (it.lsn, it.body.clone())), report)?;
    refuse_newer(shard, &loaded, frames.iter().map(|(lsn, body)| (*lsn, body)), coordinators)?;
    let frames = stored.zip(&frames).map(|(it, (lsn, body))| (FileName::WalSlot { shard, slot: it.slot }, *lsn, body));
    let state = fold(&loaded, frames, shard, report);
    check_segments(&mut disk, shard, Some((&loaded, &state)), report)
}

/// Decrypts a log, and reports each frame that does not open. Returns the frames before the first such frame.
pub(super) fn replayable(
    cipher: &Cipher,
    shard: ShardId,
    sealed: impl IntoIterator<Item = (model::Lsn, bytes::Bytes)>,
    report: &mut FsckReport,
) -> Result<Vec<(model::Lsn, bytes::Bytes)>, CannotRun> {
    let mut found = open_frames(cipher, shard, sealed)?;
    found.frames.retain(|(lsn, _)| found.lost.first().is_none_or(|lost| *lsn < lost.first));
    for lost in found.lost {
        report.add(Finding::damage(lost.place.name, None, lost.place.why, "the broker will not start"));
    }
    Ok(found.frames)
}

/// Verifies all checkpoints, and returns the chain that a start would load.
pub(super) fn load_checkpoints(
    disk: &mut dyn Disk,
    shard: ShardId,
    report: &mut FsckReport,
) -> Result<Option<LoadedCheckpoints>, CannotRun> {
    let bad_checkpoints = check_checkpoints(disk, shard, report)?;
    Ok(match load(&mut LocalBlobs::new(disk), shard) {
        Ok(loaded) => Some(loaded),
        Err(error) => {
            let (at, why) = place_of(&error);
            let file = match &error {
                OpenError::Corrupt(corrupt) => corrupt.name.clone(),
                OpenError::Newer { name, .. } => name.clone(),
                OpenError::Storage(_) => format!("ckpt/{:02}", shard.0),
            };
            if !bad_checkpoints.contains(&file) {
                report.add(Finding::damage(file, at, why, "the broker will not start"));
            }
            None
        }
    })
}

/// Verifies every checkpoint file, needed or not. Returns the names of the damaged files.
fn check_checkpoints(
    disk: &mut dyn Disk,
    shard: ShardId,
    report: &mut FsckReport,
) -> Result<BTreeSet<String>, CannotRun> {
    let files = blobs_of(disk, shard, BlobKind::Checkpoint)?;
    let newest = files.last().map(|(name, _)| *name);
    let mut bad = BTreeSet::new();
    for (name, length) in files {
        report.looked_at.checkpoints += 1;
        report.looked_at.bytes += length;
        let file = match read_all(disk, FileName::Blob(name), 0, length) {
            Ok(file) => file,
            Err(error) => {
                report.add(Finding::damage(name, None, error.to_string(), "the checkpoint cannot be read"));
                bad.insert(name.to_string());
                continue;
            }
        };
        let mut wrong = Vec::new();
        let decoded = checkpoint::decode(&file, name, |key, value| {
            report.looked_at.objects += 1;
            if let Some(value) = value
                && let Err(error) = Object::decode(&key, &value)
            {
                wrong.push(error.to_string());
            }
        });
        for what in wrong {
            report.add(Finding::damage(name, None, what, "the broker will not start if it needs this checkpoint"));
            bad.insert(name.to_string());
        }
        match decoded {
            Ok(_) => {}
            Err(FormatError::Newer { feature }) => {
                bad.insert(name.to_string());
                let what = format!("written by a newer version: this version does not support {feature}");
                report.add(Finding::damage(name, None, what, "upgrade Polylog to open this directory"));
            }
            // Recovery may be able to skip the newest checkpoint, so report it after checking the WAL.
            Err(FormatError::Damaged { .. }) if Some(name) == newest => {
                bad.insert(name.to_string());
            }
            Err(FormatError::Damaged { at, why }) => {
                bad.insert(name.to_string());
                let consequence = "the broker will not start if a newer checkpoint depends on this file";
                report.add(Finding::damage(name, at, why, consequence));
            }
        }
    }
    Ok(bad)
}

fn log_finding(error: &WalOpenError, loaded: Option<&LoadedCheckpoints>, shard: ShardId) -> Finding {
    let passed = loaded.and_then(|loaded| loaded.passed_over.as_ref());
    match (error, passed) {
        (_, Some(passed)) => Finding::damage(
            &passed.corrupt.name,
            passed.corrupt.at,
            &passed.corrupt.why,
            format!("the broker will not start, because the WAL cannot replace this checkpoint ({error})"),
        ),
        (WalOpenError::Corrupt(corrupt), None) => Finding::damage(
            &corrupt.name,
            corrupt.at,
            &corrupt.why,
            "the broker will not start; `polylog salvage` can copy the intact data",
        ),
        (WalOpenError::Newer { name, feature }, None) => {
            let what = format!("written by a newer version: this version does not support {feature}");
            Finding::damage(name, None, what, "upgrade Polylog to open this directory")
        }
        (WalOpenError::Foreign { name, why }, None) => Finding::damage(name, None, why, "the broker will not start"),
        (WalOpenError::Storage(error), None) => {
            Finding::damage(format!("wal/{:02}", shard.0), None, error.to_string(), "the WAL cannot be read")
        }
    }
}

fn track_log(log: &WalScan, shard: ShardId, report: &mut FsckReport) {
    report.looked_at.slots += log.slots.len() as u64;
    report.looked_at.frames += log.frames.len() as u64;
    report.looked_at.bytes += log.slots.iter().map(|slot| slot.bytes).sum::<u64>();
    if let Some((file, at)) = log.torn_at {
        let consequence = "this write was never acknowledged; the next start discards it";
        report.add(Finding::remark(file, at, "torn write at the end of the WAL", consequence));
    }
    if log.proven < log.end {
        let what = format!("frames {} to {} are intact but not proven durable", log.proven.0 + 1, log.end);
        let consequence = "the next start syncs these frames before serving them";
        report.add(Finding::remark(format!("wal/{:02}", shard.0), None, what, consequence));
    }
}

/// Rebuilds the state as recovery would, and reports inconsistencies. Each frame comes with the name of its file.
pub(super) fn fold<'a>(
    loaded: &LoadedCheckpoints,
    frames: impl Iterator<Item = (impl std::fmt::Display, model::Lsn, &'a bytes::Bytes)>,
    shard: ShardId,
    report: &mut FsckReport,
) -> State {
    let mut state = State::new(Catalog::new(Arc::from([])), partition_move_tables());
    let name = loaded.number.map(|number| BlobName { shard, kind: BlobKind::Checkpoint, number });
    let checkpoint = name.map_or_else(|| "no checkpoint".to_owned(), |name| name.to_string());
    let mut objects = loaded.objects.cursor();
    while let Some((key, value)) = objects.next_object() {
        // `check_checkpoints` has reported undecodable objects.
        let Ok(object) = Object::decode(key, value) else { continue };
        // Coordinator pairs are opaque here.
        if matches!(object, Object::KvPair { which, .. } if state.store(which).is_none()) {
            continue;
        }
        if let Err(error) = state.load(object) {
            report.add(Finding::damage(&checkpoint, None, error.to_string(), "the broker will not start"));
        }
    }
    for (file, lsn, body) in frames {
        for record in Entries::of(body) {
            let record = match record {
                Ok(record) => record,
                Err(error) => {
                    report.add(Finding::damage(
                        file,
                        None,
                        format!("frame {lsn}: {error}"),
                        "the broker will not start",
                    ));
                    break;
                }
            };
            if matches!(record, Entry::KvPair { which, .. } if state.store(which).is_none()) {
                continue;
            }
            report.looked_at.batches += match &record {
                Entry::Append(_) => 1,
                Entry::Share(share) => share.queue_count() as u64,
                _ => 0,
            };
            if let Err(error) = state.check(&record) {
                report.add(Finding::damage(file, None, format!("frame {lsn}: {error}"), "the broker will not start"));
                return state;
            }
            state.apply(lsn, &record);
        }
    }
    state
}

/// Verifies each segment of a shard, then compares the runs with the partitions.
pub(super) fn check_segments(
    disk: &mut dyn Disk,
    shard: ShardId,
    known: Option<(&LoadedCheckpoints, &State)>,
    report: &mut FsckReport,
) -> Result<(), CannotRun> {
    let files = blobs_of(&mut WithStubs::new(&mut *disk), shard, BlobKind::Segment)?;
    let evicted = evicted_of(disk, shard)?;
    if !evicted.is_empty() {
        let what = format!("the records of {} are only in the bucket", count(evicted.len() as u64, "segment"));
        let consequence = "only the indexes were checked; `polylog restore --detach` checks the records";
        report.add(Finding::remark(format!("seg/{:02}", shard.0), None, what, consequence));
    }
    let listed: BTreeSet<u64> = known.map(|(loaded, _)| loaded.segments.iter().copied().collect()).unwrap_or_default();
    let let_go = known.map(|(_, state)| state.segments_gone.as_slice()).unwrap_or_default();
    for number in listed.iter().filter(|number| !let_go.contains(number)) {
        let name = BlobName { shard, kind: BlobKind::Segment, number: *number };
        if !files.iter().any(|(file, _)| *file == name) {
            let what = "the file is missing, but the checkpoint lists it";
            report.add(Finding::damage(name, None, what, CLOSED));
        }
    }
    let compacted = known.map(|(loaded, _)| compacted_of(&loaded.objects.to_map())).unwrap_or_default();
    let mut runs: BTreeMap<PartitionId, Vec<(Run, BlobName)>> = BTreeMap::new();
    for (name, length) in files {
        let is_live = known.is_none() || listed.contains(&name.number);
        report.looked_at.segments += 1;
        report.looked_at.bytes += length;
        if !is_live {
            let what = "no checkpoint lists this segment";
            let consequence = "harmless: the file is from an unfinished spill or awaits deletion";
            report.add(Finding::remark(name, None, what, consequence));
        }
        let index = segment_index::load(&mut LocalBlobs::new(WithStubs::new(&mut *disk)), name, length);
        let index = match index {
            Ok(index) => index,
            Err(error) if is_live && evicted.contains(&name) => {
                let advice = format!("{CLOSED}; download {} to {name}", names::blob(name));
                report.add(Finding::damage(FileName::Stub(name), None, place_of(&error).1, advice));
                continue;
            }
            Err(error) => {
                let (at, why) = place_of(&error);
                let consequence = if is_live { CLOSED } else { "harmless: the file is unused" };
                report.add(Finding { is_damage: is_live, ..Finding::damage(name, at, why, consequence) });
                continue;
            }
        };
        if !evicted.contains(&name) {
            check_blocks(disk, name, &index, known.map(|(_, state)| state), is_live, report);
        }
        if is_live {
            let is_replaced = |run: &Run| {
                compacted.get(&run.partition).is_some_and(|row| row.replaces(name.number, run.first_offset))
            };
            for run in index.runs.iter().filter(|run| !is_replaced(run)) {
                runs.entry(run.partition).or_default().push((*run, name));
            }
        }
    }
    if let Some((_, state)) = known {
        check_runs(shard, state, &runs, &compacted, report);
    }
    Ok(())
}

fn check_blocks(
    disk: &mut dyn Disk,
    name: BlobName,
    index: &SegmentIndex,
    state: Option<&State>,
    is_live: bool,
    report: &mut FsckReport,
) {
    // A shared block is read once, but its damage is reported for every partition that uses it.
    let mut damaged: BTreeMap<u32, Vec<(usize, String)>> = BTreeMap::new();
    let (own, shared) = index.runs.split_at(index.runs.partition_point(|run| run.partition < SHARED));
    for run in shared.iter().chain(own) {
        for (number, block, expected) in batches::blocks(index, run) {
            if !is_live && block.place.slot().is_some() {
                // The WAL may have reused the slot.
                continue;
            }
            let file = block.file(name);
            if run.repeats().is_none() {
                report.looked_at.blocks += 1;
                let faults = match read_block(disk, file, block.pos(), u64::from(block.bytes)) {
                    Ok(block_bytes) => {
                        let walk = batches::walk(&block_bytes, expected);
                        report.looked_at.batches += walk.kept.len() as u64;
                        walk.faults
                    }
                    Err(error) => vec![(0, error.to_string())],
                };
                if !faults.is_empty() {
                    damaged.insert(number, faults);
                }
            }
            let (first, end) =
                run.shift().map_or((expected.first, expected.end), |shift| shift.part(expected.first, expected.end));
            let records = || {
                let partition = partition_name(state, run.partition);
                if is_live {
                    format!("{partition} offsets {first}..{end} cannot be read; nothing else is affected")
                } else {
                    "harmless: the file is unused".to_owned()
                }
            };
            for (pos, what) in damaged.get(&number).into_iter().flatten().filter(|_| run.partition != SHARED) {
                let finding = Finding::damage(file, block.pos() + *pos as u64, what.clone(), records());
                report.add(Finding { is_damage: is_live, ..finding });
            }
        }
    }
    check_term_pages(disk, name, index, is_live, report);
}

fn check_term_pages(disk: &mut dyn Disk, name: BlobName, index: &SegmentIndex, is_live: bool, report: &mut FsckReport) {
    for page in index.terms.iter().flat_map(|table| table.pages()) {
        let read = read_block(disk, name, page.pos(), u64::from(page.bytes)).map_err(|error| error.to_string());
        if let Err(what) = read.and_then(|bytes| page.check(name, &bytes).map_err(|corrupt| corrupt.why)) {
            let effect = "no record is affected; searches by key or message id read more of this segment".to_owned();
            report.add(Finding { is_damage: is_live, ..Finding::damage(name, page.pos(), what, effect) });
        }
    }
}

/// Checks that a partition's runs do not overlap or extend past its spilled offsets.
fn check_runs(
    shard: ShardId,
    state: &State,
    runs: &BTreeMap<PartitionId, Vec<(Run, BlobName)>>,
    compacted: &BTreeMap<PartitionId, Compacted>,
    report: &mut FsckReport,
) {
    for id in state.partitions.ids_from(PartitionId(0)) {
        let Some(partition) = state.partitions.get(id) else { continue };
        report.looked_at.partitions += u64::from(!partition.has_left);
        let name = partition_name(Some(state), id);
        let mut covered = partition.needed_from();
        let mut own: Vec<&(Run, BlobName)> = runs.get(&id).map(|runs| runs.iter().collect()).unwrap_or_default();
        own.sort_by_key(|(run, _)| run.first_offset);
        let remote = state.remote_ranges(id, compacted.get(&id)).into_iter();
        report.moved.needed.extend(remote.map(|(former, offsets)| (former, id, name.clone(), offsets)));
        if partition.has_left {
            report.moved.kept.insert((shard, id), partition.needed_from()..partition.next);
        }
        let elsewhere = state.offsets_elsewhere(id, compacted.get(&id));
        own.retain(|(run, _)| !elsewhere.iter().any(|it| it.start <= run.last_offset && run.first_offset < it.end));
        let past_other_shards =
            |from| elsewhere.iter().fold(from, |from, it| if it.contains(&from) { it.end } else { from });
        covered = past_other_shards(covered);
        let mut before: Option<Offset> = None;
        for (run, file) in own {
            if let Some(before) = before.filter(|before| run.first_offset < *before) {
                let what = format!("{name} offsets {}..{before} also appear in another segment", run.first_offset);
                report.add(Finding::damage(file, None, what, "the broker will not start"));
            }
            let end = run.last_offset.plus(1);
            if end > partition.tail_start() {
                let what =
                    format!("{name} extends to offset {end}, beyond the expected end {}", partition.tail_start());
                report.add(Finding::damage(file, None, what, "the broker will not start"));
            }
            let is_compacted = compacted.get(&id).is_some_and(|row| run.first_offset < row.replaced);
            if run.first_offset > covered && !is_compacted {
                let what = format!("{name} offsets {covered}..{} are in no segment", run.first_offset);
                report.add(Finding::remark(file, None, what, "readers skip the gap, unless a segment is damaged"));
            }
            covered = past_other_shards(covered.max(end));
            before = before.max(Some(end));
        }
        if covered < partition.tail_start() {
            let what =
                format!("{name} offsets {covered}..{} are neither in a segment nor in the WAL", partition.tail_start());
            report.add(Finding::damage(format!("seg/{:02}", shard.0), None, what, "these records are lost"));
        }
    }
}

/// A display name such as `orders/3` or `queue tasks`. Falls back to the id.
pub fn partition_name(state: Option<&State>, id: PartitionId) -> String {
    match state.and_then(|state| state.partitions.get(id)) {
        Some(Partition { queue: Some(live), .. }) => format!("queue {}", live.queue.name),
        Some(partition) => match state.and_then(|state| state.rows::<Ownership>().get(&id)) {
            Some(Ownership::Former { topic, .. }) => format!("{topic}/{}", partition.index),
            _ => format!("{}/{}", partition.hosted.name, partition.index),
        },
        None => format!("partition {id} (deleted or unknown topic)"),
    }
}

impl FsckReport {
    pub(super) fn add(&mut self, finding: Finding) {
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(finding);
        } else {
            self.findings_left_out += 1;
        }
    }

    pub fn damage_count(&self) -> u64 {
        self.findings.iter().filter(|finding| finding.is_damage).count() as u64 + self.findings_left_out
    }

    /// 0 if clean, 1 if damaged.
    pub fn exit_code(&self) -> u8 {
        u8::from(self.damage_count() > 0)
    }

    pub fn to_text(&self) -> String {
        let looked_at = &self.looked_at;
        let mut text = format!(
            "{}: {}, {}, {} in {}, {} in {}, {} in {} ({})\n",
            self.directory,
            count(looked_at.shards, "shard"),
            count(looked_at.partitions, "partition"),
            count(looked_at.frames, "frame"),
            if looked_at.slots == 0 { "the log".to_owned() } else { count(looked_at.slots, "log slot") },
            count(looked_at.objects, "object"),
            count(looked_at.checkpoints, "checkpoint"),
            count(looked_at.batches, "batch").replace("batchs", "batches"),
            count(looked_at.segments, "segment"),
            bytes(looked_at.bytes),
        );
        for finding in &self.findings {
            text.push_str(&format!("{finding}\n"));
        }
        if self.findings_left_out > 0 {
            text.push_str(&format!("and {} more\n", self.findings_left_out));
        }
        text.push_str(&match self.damage_count() {
            0 => "clean\n".to_owned(),
            damaged => format!("{} damaged\n", count(damaged, "place")),
        });
        text
    }

    pub fn to_json(&self) -> serde_json::Value {
        let looked_at = &self.looked_at;
        serde_json::json!({
            "directory": self.directory,
            "clean": self.damage_count() == 0,
            "damaged": self.damage_count(),
            "findings": self.findings.iter().map(Finding::to_json).collect::<Vec<_>>(),
            "findings_left_out": self.findings_left_out,
            "looked_at": {
                "shards": looked_at.shards,
                "partitions": looked_at.partitions,
                "slots": looked_at.slots,
                "frames": looked_at.frames,
                "checkpoints": looked_at.checkpoints,
                "objects": looked_at.objects,
                "segments": looked_at.segments,
                "blocks": looked_at.blocks,
                "batches": looked_at.batches,
                "bytes": looked_at.bytes,
            },
        })
    }
}
