// SPDX-License-Identifier: Apache-2.0
//! Blobs as files under `seg/`, `ckpt/` and `scratch/`. Scratch files are never synced, and slots under `wal/` are
//! read-only here.
//!
//! Owns: the steps of each operation; several operations may be in flight.
//! Must not know: what blobs hold, or when to reserve space.
//!
//! A put writes a temporary file, fsyncs it, renames it and fsyncs the directory. A blob is therefore either complete
//! and durable or absent. A multi-part put does the same, but pauses between writes. The next start removes the `.tmp`
//! files of a crash (`clean_tmp`).
//!
//! The reserve consists of `RESERVE_PARTS` preallocated files, `reserve/<shard>/<part>`. A put that may use the reserve
//! deletes one part when it runs out of space, and repeats its step. The space is free only briefly, so other processes
//! get little of it.
//!
//! Concurrent puts of one name are detected within a handle. They cannot occur across handles, because each name has
//! one shard and one writer.

use crate::disk::{DirName, Disk, DiskDone, DiskError, DiskOp, FileName, list, run, unexpected};
use bytes::Bytes;
use model::Corrupt;
use model::ShardId;
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, Blobs, StorageError};
use std::collections::{BTreeMap, VecDeque};

/// Maximum size of one write.
const STEP_BYTES: usize = 1024 * 1024;
/// Number of files in a shard's reserve.
const RESERVE_PARTS: u32 = 16;
/// Reserve parts are a multiple of the file system's allocation unit.
const PAGE_BYTES: u64 = 4096;

/// The `Blobs` implementation on a [`Disk`].
pub struct LocalBlobs<D: Disk> {
    disk: D,
    jobs: BTreeMap<u64, Job>,
    next_tag: u64,
    done: VecDeque<(BlobTag, BlobDone)>,
    /// The shards whose puts may use the reserve, each with an upper bound on its remaining parts.
    in_use: BTreeMap<ShardId, u32>,
}

struct Job {
    tag: BlobTag,
    step: Step,
}

enum Step {
    /// Checks that the name is unused.
    Look(Put),
    Create(Put),
    /// Removes a leftover temporary file of the same name.
    ClearLeftover(Put),
    Write(Put),
    Sync(Put),
    Rename(Put),
    SyncDir(Put),
    /// Deletes a reserve part, then repeats the failed step. A failed sync cannot be repeated, so the put then fails.
    FreeCapacity(Put, Option<RetryStep>),
    /// Removes the file of a failed put, then reports the error.
    GiveUp(StorageError, Kind),
    Get {
        name: BlobName,
        at: u64,
        len: u32,
    },
    List {
        shard: ShardId,
        kind: BlobKind,
    },
    Delete(BlobName),
    /// The blob does not exist, so remove any unfinished multi-part file.
    DeleteBegun(BlobName),
    SyncDelete(BlobName),
    /// Creates a reserve part. The next two steps allocate and sync it.
    MakePart(Part),
    AllocatePart(Part),
    SyncPart(Part),
    /// Removes a part that could not be allocated.
    DropPart(StorageError),
    SyncReserve(ShardId),
}

struct Put {
    name: BlobName,
    parts: VecDeque<Bytes>,
    written: u64,
    /// The buffers of the current write, which ends at `written`.
    step: Vec<Bytes>,
    kind: Kind,
}

/// A step that a put can repeat.
#[derive(Clone, Copy)]
enum RetryStep {
    Create,
    Write,
    Rename,
}

/// One file of a reserve.
#[derive(Clone, Copy)]
struct Part {
    shard: ShardId,
    part: u32,
    bytes: u64,
}

impl Part {
    fn file(self) -> FileName {
        FileName::Reserve { shard: self.shard, part: self.part }
    }
}

/// The operation that a put implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Whole,
    Chunk { is_last: bool },
}

impl Kind {
    fn done(self, outcome: Result<(), StorageError>) -> BlobDone {
        match self {
            Kind::Whole => BlobDone::Put(outcome),
            Kind::Chunk { .. } => BlobDone::PutChunk(outcome),
        }
    }
}

impl Put {
    /// The next chunks to write.
    fn take_step(&mut self) -> Vec<Bytes> {
        let mut left = STEP_BYTES;
        let mut chunks = Vec::new();
        while left > 0 {
            let Some(mut part) = self.parts.pop_front() else { break };
            if part.len() > left {
                self.parts.push_front(part.split_off(left));
            }
            left -= part.len();
            if !part.is_empty() {
                chunks.push(part);
            }
        }
        chunks
    }
}

impl<D: Disk> LocalBlobs<D> {
    pub fn new(disk: D) -> LocalBlobs<D> {
        LocalBlobs { disk, jobs: BTreeMap::new(), next_tag: 0, done: VecDeque::new(), in_use: BTreeMap::new() }
    }

    /// Removes temporary and scratch files, and syncs the blob directories. A crash between rename and sync leaves a
    /// name that is visible but not durable. Call this for every shard at startup, before reading any blob.
    pub fn clean_tmp(&mut self, shard: ShardId) -> Result<u64, StorageError> {
        let mut removed = 0;
        for kind in [BlobKind::Segment, BlobKind::Checkpoint, BlobKind::Scratch] {
            let dir = DirName::Blobs(shard, kind);
            for (file, _) in list(&mut self.disk, dir).map_err(|error| error.on(dir))? {
                if matches!(file, FileName::BlobTmp(_)) || kind == BlobKind::Scratch {
                    run(&mut self.disk, DiskOp::Remove { file }).map_err(|error| error.on(file))?;
                    removed += 1;
                }
            }
            match run(&mut self.disk, DiskOp::SyncDir { dir }) {
                Ok(_) | Err(DiskError::Missing) => {}
                Err(error) => return Err(error.on(dir)),
            }
        }
        Ok(removed)
    }

    /// Handles one disk completion and starts the next step. Returns false if there was none. Drivers call this instead
    /// of polling to share their thread or to pace a large put.
    pub fn step(&mut self) -> bool {
        match self.disk.poll_done() {
            Some((tag, outcome)) => {
                self.handle_done(tag, outcome);
                true
            }
            None => false,
        }
    }

    /// Number of operations in flight.
    pub fn under_way(&self) -> usize {
        self.jobs.len()
    }

    /// The underlying disk, for the simulator.
    pub fn disk(&mut self) -> &mut D {
        &mut self.disk
    }

    fn start(&mut self, tag: BlobTag, step: Step, op: DiskOp) {
        self.next_tag += 1;
        self.jobs.insert(self.next_tag, Job { tag, step });
        self.disk.submit(self.next_tag, op);
    }

    fn finish(&mut self, tag: BlobTag, done: BlobDone) {
        self.done.push_back((tag, done));
    }

    fn give_up(&mut self, tag: BlobTag, put: &Put, error: StorageError) {
        self.start(tag, Step::GiveUp(error, put.kind), DiskOp::Remove { file: FileName::BlobTmp(put.name) });
    }

    fn being_put(&self, wanted: BlobName) -> bool {
        self.jobs.values().any(|job| match &job.step {
            Step::Look(put)
            | Step::Create(put)
            | Step::ClearLeftover(put)
            | Step::Write(put)
            | Step::Sync(put)
            | Step::Rename(put)
            | Step::SyncDir(put)
            | Step::FreeCapacity(put, _) => put.name == wanted,
            _ => false,
        })
    }

    fn write_or_sync(&mut self, tag: BlobTag, mut put: Put) {
        put.step = put.take_step();
        if put.step.is_empty() {
            if put.kind == (Kind::Chunk { is_last: false }) {
                return self.finish(tag, put.kind.done(Ok(())));
            }
            if put.name.kind == BlobKind::Scratch {
                return self.put_again(tag, put, RetryStep::Rename);
            }
            let file = FileName::BlobTmp(put.name);
            return self.start(tag, Step::Sync(put), DiskOp::Sync { file });
        }
        put.written += put.step.iter().map(|chunk| chunk.len() as u64).sum::<u64>();
        self.put_again(tag, put, RetryStep::Write);
    }

    fn put_again(&mut self, tag: BlobTag, put: Put, again: RetryStep) {
        let file = FileName::BlobTmp(put.name);
        match again {
            RetryStep::Create => self.start(tag, Step::Create(put), DiskOp::Create { file }),
            RetryStep::Write => {
                let at = put.written;
                let parts = put.step.clone();
                let at = at - parts.iter().map(|chunk| chunk.len() as u64).sum::<u64>();
                self.start(tag, Step::Write(put), DiskOp::WriteAt { file, at, parts });
            }
            RetryStep::Rename => {
                let op = DiskOp::Rename { from: file, to: FileName::Blob(put.name) };
                self.start(tag, Step::Rename(put), op);
            }
        }
    }

    /// Handles a failed step of a put. On `NoSpace`, releases a reserve part if allowed.
    fn put_failed(&mut self, tag: BlobTag, put: Put, again: Option<RetryStep>, error: DiskError) {
        let shard = put.name.shard;
        match self.in_use.get_mut(&shard) {
            Some(parts) if error == DiskError::NoSpace && *parts > 0 => {
                *parts -= 1;
                let file = FileName::Reserve { shard, part: *parts };
                self.start(tag, Step::FreeCapacity(put, again), DiskOp::Remove { file });
            }
            _ => {
                let error = error.on(put.name);
                self.give_up(tag, &put, error);
            }
        }
    }

    fn reserve_failed(&mut self, tag: BlobTag, part: Part, error: DiskError) {
        let error = error.on(part.file());
        match error {
            // A partial reserve stays usable, including the parts just created.
            StorageError::NoSpace { .. } => {
                self.in_use.entry(part.shard).and_modify(|parts| *parts = RESERVE_PARTS);
                self.finish(tag, BlobDone::Reserved(Err(error)));
            }
            _ => self.start(tag, Step::DropPart(error), DiskOp::Remove { file: part.file() }),
        }
    }

    fn handle_done(&mut self, disk_tag: u64, outcome: Result<DiskDone, DiskError>) {
        let Some(Job { tag, step }) = self.jobs.remove(&disk_tag) else { return };
        match (step, outcome) {
            (Step::Look(put), Err(DiskError::Missing)) | (Step::ClearLeftover(put), Ok(_)) => {
                self.put_again(tag, put, RetryStep::Create);
            }
            (Step::Look(put), Ok(_)) => {
                let error = StorageError::Exists { name: put.name.to_string() };
                self.finish(tag, put.kind.done(Err(error)));
            }
            // No file was created yet, so there is nothing to clean up.
            (Step::Look(put) | Step::ClearLeftover(put), Err(error)) => {
                let error = error.on(put.name);
                self.finish(tag, put.kind.done(Err(error)));
            }
            (Step::Create(put), Err(DiskError::Exists)) => {
                let file = FileName::BlobTmp(put.name);
                self.start(tag, Step::ClearLeftover(put), DiskOp::Remove { file });
            }
            (Step::Create(put) | Step::Write(put), Ok(_)) => self.write_or_sync(tag, put),
            (Step::Sync(put), Ok(_)) => self.put_again(tag, put, RetryStep::Rename),
            (Step::Rename(put), Ok(_)) if put.name.kind == BlobKind::Scratch => {
                self.finish(tag, put.kind.done(Ok(())));
            }
            (Step::Rename(put), Ok(_)) => {
                let dir = FileName::Blob(put.name).dir();
                self.start(tag, Step::SyncDir(put), DiskOp::SyncDir { dir });
            }
            (Step::SyncDir(put), Ok(_)) => self.finish(tag, put.kind.done(Ok(()))),
            (Step::Create(put), Err(error)) => self.put_failed(tag, put, Some(RetryStep::Create), error),
            (Step::Write(put), Err(error)) => self.put_failed(tag, put, Some(RetryStep::Write), error),
            (Step::Rename(put), Err(error)) => self.put_failed(tag, put, Some(RetryStep::Rename), error),
            // A second sync would prove nothing about the data that the failed sync covered.
            (Step::Sync(put), Err(error)) => self.put_failed(tag, put, None, error),
            (Step::FreeCapacity(put, Some(again)), Ok(_)) => self.put_again(tag, put, again),
            // The caller's retry will find the freed space.
            (Step::FreeCapacity(put, None), Ok(_)) => self.give_up(tag, &put, DiskError::NoSpace.on(put.name)),
            // That part is already used up, so try the next one.
            (Step::FreeCapacity(put, again), Err(DiskError::Missing)) => {
                self.put_failed(tag, put, again, DiskError::NoSpace);
            }
            (Step::FreeCapacity(put, _), Err(error)) => {
                let error = error.on(put.name);
                self.give_up(tag, &put, error);
            }
            // The name may not be durable. Remove it, so that a retry finds it unused.
            (Step::SyncDir(put), Err(error)) => {
                let error = error.on(put.name);
                self.start(tag, Step::GiveUp(error, put.kind), DiskOp::Remove { file: FileName::Blob(put.name) });
            }
            (Step::GiveUp(error, kind), _) => self.finish(tag, kind.done(Err(error))),
            (Step::Get { name, at, len }, Ok(DiskDone::Read(bytes))) => {
                let got = if bytes.len() == len as usize {
                    Ok(bytes)
                } else {
                    let why = format!("the file ends inside a read of {len} bytes at {at}");
                    Err(StorageError::Corrupt(Corrupt { name: name.to_string(), at: at + bytes.len() as u64, why }))
                };
                self.finish(tag, BlobDone::Got(got));
            }
            (Step::Get { name, .. }, Ok(other)) => {
                self.finish(tag, BlobDone::Got(Err(unexpected(&other).on(name))));
            }
            (Step::Get { name, .. }, Err(error)) => self.finish(tag, BlobDone::Got(Err(error.on(name)))),
            (Step::List { shard, kind }, Ok(DiskDone::Listed(files))) => {
                let mut blobs: Vec<(BlobName, u64)> = files
                    .into_iter()
                    .filter_map(|(file, bytes)| match file {
                        FileName::Blob(name) if name.shard == shard && name.kind == kind => Some((name, bytes)),
                        _ => None,
                    })
                    .collect();
                blobs.sort_unstable();
                self.finish(tag, BlobDone::Listed(Ok(blobs)));
            }
            (Step::List { shard, kind }, other) => {
                let error = other.map_or_else(|error| error, |done| unexpected(&done));
                self.finish(tag, BlobDone::Listed(Err(error.on(DirName::Blobs(shard, kind)))));
            }
            (Step::Delete(BlobName { kind: BlobKind::Scratch, .. }), Ok(_)) => {
                self.finish(tag, BlobDone::Deleted(Ok(())));
            }
            (Step::Delete(name), Ok(_)) => {
                // Without a directory sync, a power loss could bring the file back.
                let dir = FileName::Blob(name).dir();
                self.start(tag, Step::SyncDelete(name), DiskOp::SyncDir { dir });
            }
            (Step::Delete(name), Err(DiskError::Missing)) => {
                let file = FileName::BlobTmp(name);
                self.start(tag, Step::DeleteBegun(name), DiskOp::Remove { file });
            }
            // A `.tmp` file may reappear after a power loss; the next start removes it.
            (Step::DeleteBegun(_), Ok(_) | Err(DiskError::Missing)) | (Step::SyncDelete(_), Ok(_)) => {
                self.finish(tag, BlobDone::Deleted(Ok(())));
            }
            (Step::Delete(name) | Step::DeleteBegun(name) | Step::SyncDelete(name), Err(error)) => {
                self.finish(tag, BlobDone::Deleted(Err(error.on(name))));
            }
            (Step::MakePart(part), Ok(_) | Err(DiskError::Exists)) => {
                let op = DiskOp::Allocate { file: part.file(), bytes: part.bytes };
                self.start(tag, Step::AllocatePart(part), op);
            }
            (Step::AllocatePart(part), Ok(_)) => {
                self.start(tag, Step::SyncPart(part), DiskOp::Sync { file: part.file() });
            }
            (Step::SyncPart(Part { shard, part, bytes }), Ok(_)) if part + 1 < RESERVE_PARTS => {
                let part = Part { shard, part: part + 1, bytes };
                self.start(tag, Step::MakePart(part), DiskOp::Create { file: part.file() });
            }
            (Step::SyncPart(Part { shard, .. }), Ok(_)) => {
                self.start(tag, Step::SyncReserve(shard), DiskOp::SyncDir { dir: DirName::Reserve(shard) });
            }
            (Step::MakePart(part) | Step::AllocatePart(part) | Step::SyncPart(part), Err(error)) => {
                self.reserve_failed(tag, part, error);
            }
            (Step::DropPart(error), _) => self.finish(tag, BlobDone::Reserved(Err(error))),
            (Step::SyncReserve(shard), Ok(_)) => {
                self.in_use.remove(&shard);
                self.finish(tag, BlobDone::Reserved(Ok(())));
            }
            (Step::SyncReserve(shard), Err(error)) => {
                self.finish(tag, BlobDone::Reserved(Err(error.on(DirName::Reserve(shard)))));
            }
        }
    }
}

/// The file that holds a blob. A slot uses the WAL's own file name, so replacing the slot closes the cached file for
/// both users.
pub fn file_of(name: BlobName) -> Option<FileName> {
    match name.kind {
        BlobKind::Segment | BlobKind::Checkpoint | BlobKind::Scratch => Some(FileName::Blob(name)),
        BlobKind::Slot => Some(FileName::WalSlot { shard: name.shard, slot: u32::try_from(name.number).ok()? }),
    }
}

impl<D: Disk> Blobs for LocalBlobs<D> {
    fn submit(&mut self, tag: BlobTag, op: BlobOp) {
        if let Some(refusal) = op.refusal() {
            return self.finish(tag, refusal);
        }
        match op {
            BlobOp::Put { name, .. } if self.being_put(name) => {
                self.finish(tag, BlobDone::Put(Err(StorageError::Exists { name: name.to_string() })));
            }
            BlobOp::Put { name, parts } => {
                let put = Put { name, parts: parts.into(), written: 0, step: Vec::new(), kind: Kind::Whole };
                self.start(tag, Step::Look(put), DiskOp::ReadAt { file: FileName::Blob(name), at: 0, len: 0 });
            }
            BlobOp::PutChunk { name, at, parts, is_last } => {
                let kind = Kind::Chunk { is_last };
                let put = Put { name, parts: parts.into(), written: at, step: Vec::new(), kind };
                if at > 0 {
                    return self.write_or_sync(tag, put);
                }
                self.start(tag, Step::Look(put), DiskOp::ReadAt { file: FileName::Blob(name), at: 0, len: 0 });
            }
            BlobOp::Get { name, at, len } => {
                let Some(file) = file_of(name) else {
                    return self.finish(tag, BlobDone::Got(Err(StorageError::Missing { name: name.to_string() })));
                };
                self.start(tag, Step::Get { name, at, len }, DiskOp::ReadAt { file, at, len });
            }
            BlobOp::List { shard, kind } => {
                let op = DiskOp::List { dir: DirName::Blobs(shard, kind) };
                self.start(tag, Step::List { shard, kind }, op);
            }
            BlobOp::Delete { name } => {
                self.start(tag, Step::Delete(name), DiskOp::Remove { file: FileName::Blob(name) });
            }
            BlobOp::Reserve { shard, bytes } => {
                let bytes = bytes.div_ceil(u64::from(RESERVE_PARTS)).next_multiple_of(PAGE_BYTES);
                let part = Part { shard, part: 0, bytes };
                self.start(tag, Step::MakePart(part), DiskOp::Create { file: part.file() });
            }
            BlobOp::UseReserve { shard } => {
                self.in_use.insert(shard, RESERVE_PARTS);
                self.finish(tag, BlobDone::Reserved(Ok(())));
            }
        }
    }

    fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
        while self.done.is_empty() && self.step() {}
        self.done.pop_front()
    }

    fn wait_done(&mut self) -> (BlobTag, BlobDone) {
        loop {
            if let Some(done) = self.poll_done() {
                return done;
            }
            let (tag, outcome) = self.disk.wait_done();
            self.handle_done(tag, outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::blobs::{run as ask, segment};
    use crate::suite::disk::TestDisk;

    fn random(seed: u64) -> impl FnMut(u64) -> u64 {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        move |below| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            (state >> 11) % below.max(1)
        }
    }

    fn whole() -> Bytes {
        Bytes::from((0..1_300_000u32).map(|index| (index / 3) as u8).collect::<Vec<u8>>())
    }

    fn put(blobs: &mut LocalBlobs<TestDisk>) -> Result<(), StorageError> {
        match ask(blobs, BlobOp::Put { name: segment(1), parts: vec![whole()] }) {
            BlobDone::Put(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_put_cut_off_at_any_operation_is_whole_or_not_there() {
        for operations in 0..12 {
            for seed in 0..6 {
                let disk = TestDisk::new();
                let mut left: u64 = operations;
                disk.fail(move |_| {
                    left = left.saturating_sub(1);
                    (left == 0 && operations > 0).then(|| DiskError::Io("power".into()))
                });
                let made = put(&mut LocalBlobs::new(disk.clone()));
                disk.heal();
                disk.cut_power(random(seed * 50 + operations));

                let mut blobs = LocalBlobs::new(disk.clone());
                blobs.clean_tmp(ShardId(0)).unwrap();
                let got = ask(&mut blobs, BlobOp::Get { name: segment(1), at: 0, len: whole().len() as u32 });
                match got {
                    BlobDone::Got(Ok(bytes)) => assert_eq!(bytes, whole()),
                    BlobDone::Got(Err(StorageError::Missing { .. })) => {
                        assert!(made.is_err(), "a put that was done is lost");
                        put(&mut blobs).unwrap();
                    }
                    other => panic!("{other:?}"),
                }
                assert_eq!(disk.names(), [FileName::Blob(segment(1))], "nothing is left behind");
            }
        }
    }

    #[test]
    fn scratch_is_never_synced_and_gone_after_a_start() {
        let disk = TestDisk::new();
        disk.fail(|op| {
            matches!(op, DiskOp::Sync { .. } | DiskOp::SyncDir { .. }).then(|| DiskError::Io("a sync".into()))
        });
        let mut blobs = LocalBlobs::new(disk.clone());
        for number in 0..2 {
            let name = BlobName { shard: ShardId(0), kind: BlobKind::Scratch, number };
            assert_eq!(ask(&mut blobs, BlobOp::Put { name, parts: vec![whole()] }), BlobDone::Put(Ok(())));
        }
        let name = BlobName { shard: ShardId(0), kind: BlobKind::Scratch, number: 0 };
        assert_eq!(ask(&mut blobs, BlobOp::Delete { name }), BlobDone::Deleted(Ok(())));
        disk.heal();
        assert_eq!(LocalBlobs::new(disk.clone()).clean_tmp(ShardId(0)), Ok(1));
        assert_eq!(disk.names(), []);
    }

    #[test]
    fn a_name_that_is_seen_after_a_kill_is_durable_once_the_start_is_over() {
        let disk = TestDisk::new();
        let killed = |op: &DiskOp| matches!(op, DiskOp::SyncDir { .. } | DiskOp::Remove { .. });
        disk.fail(move |op| killed(op).then(|| DiskError::Io("killed".into())));
        assert!(put(&mut LocalBlobs::new(disk.clone())).is_err());
        disk.heal();
        let mut blobs = LocalBlobs::new(disk.clone());
        blobs.clean_tmp(ShardId(0)).unwrap();
        disk.cut_power(|_| 0);
        assert_eq!(disk.names(), [FileName::Blob(segment(1))]);
    }

    #[test]
    fn a_put_whose_name_could_not_be_made_durable_can_be_tried_again() {
        let disk = TestDisk::new();
        disk.fail(|op| matches!(op, DiskOp::SyncDir { .. }).then(|| DiskError::Io("input/output error".into())));
        let mut blobs = LocalBlobs::new(disk.clone());
        assert!(matches!(put(&mut blobs), Err(StorageError::Io { .. })));
        disk.heal();
        put(&mut blobs).unwrap();
        disk.cut_power(|_| 0);
        assert_eq!(disk.names(), [FileName::Blob(segment(1))]);
    }

    #[test]
    fn without_space_a_put_fails_and_leaves_nothing_behind() {
        let disk = TestDisk::new();
        disk.set_capacity(Some(1_100_000));
        let mut blobs = LocalBlobs::new(disk.clone());
        assert_eq!(put(&mut blobs), Err(StorageError::NoSpace { name: segment(1).to_string() }));
        assert_eq!(disk.names(), []);
        disk.set_capacity(None);
        put(&mut blobs).unwrap();
    }

    #[test]
    fn only_permitted_puts_use_the_reserve() {
        const RESERVE_BYTES: u64 = 4 * 1024 * 1024;
        let shard = ShardId(0);
        let reserve = BlobOp::Reserve { shard, bytes: RESERVE_BYTES };
        let parts = |disk: &TestDisk| disk.names().iter().filter(|name| name.dir() == DirName::Reserve(shard)).count();
        let disk = TestDisk::new();
        let mut blobs = LocalBlobs::new(disk.clone());
        assert_eq!(ask(&mut blobs, reserve.clone()), BlobDone::Reserved(Ok(())));
        disk.cut_power(|_| 0);
        assert_eq!(parts(&disk), RESERVE_PARTS as usize, "it outlives a loss of power");

        disk.set_capacity(Some(RESERVE_BYTES + 100_000));
        let mut blobs = LocalBlobs::new(disk.clone());
        assert_eq!(put(&mut blobs), Err(StorageError::NoSpace { name: segment(1).to_string() }));
        assert_eq!(parts(&disk), RESERVE_PARTS as usize, "it is not used unless that was said");
        let use_it = BlobOp::UseReserve { shard };
        assert_eq!(ask(&mut blobs, use_it.clone()), BlobDone::Reserved(Ok(())));
        let other = BlobName { shard: ShardId(1), ..segment(1) };
        let done = ask(&mut blobs, BlobOp::Put { name: other, parts: vec![whole()] });
        assert!(matches!(done, BlobDone::Put(Err(StorageError::NoSpace { .. }))), "another shard has its own");
        put(&mut blobs).unwrap();
        let left = parts(&disk);
        assert!((10..13).contains(&left), "as much is used as is needed: {left} are left");
        let got = ask(&mut blobs, BlobOp::Get { name: segment(1), at: 0, len: whole().len() as u32 });
        assert_eq!(got, BlobDone::Got(Ok(whole())));

        // A reserve that cannot be fully restored is still usable, including its recreated parts.
        disk.set_capacity(Some(RESERVE_BYTES + 1_000_000));
        assert!(matches!(ask(&mut blobs, reserve.clone()), BlobDone::Reserved(Err(StorageError::NoSpace { .. }))));
        let again = parts(&disk);
        assert!(again > left, "{again} after {left}");
        assert_eq!(ask(&mut blobs, BlobOp::Put { name: segment(3), parts: vec![whole()] }), BlobDone::Put(Ok(())));
        assert!(parts(&disk) < again);
        ask(&mut blobs, BlobOp::Delete { name: segment(3) });

        // The remaining parts are also usable after a restart.
        let mut blobs = LocalBlobs::new(disk.clone());
        assert!(matches!(ask(&mut blobs, reserve.clone()), BlobDone::Reserved(Err(StorageError::NoSpace { .. }))));
        ask(&mut blobs, use_it);
        for (at, part) in [(0, whole().slice(..700_000)), (700_000, whole().slice(700_000..))] {
            let chunk = BlobOp::PutChunk { name: segment(2), at, parts: vec![part], is_last: at > 0 };
            assert_eq!(ask(&mut blobs, chunk), BlobDone::PutChunk(Ok(())));
        }
        ask(&mut blobs, BlobOp::Delete { name: segment(1) });
        ask(&mut blobs, BlobOp::Delete { name: segment(2) });
        assert_eq!(ask(&mut blobs, reserve), BlobDone::Reserved(Ok(())));
        assert_eq!(parts(&disk), RESERVE_PARTS as usize);
        assert_eq!(put(&mut blobs), Err(StorageError::NoSpace { name: segment(1).to_string() }), "it is whole again");
    }

    #[test]
    fn a_disk_that_cannot_set_capacity_aside_says_so_and_keeps_nothing() {
        let disk = TestDisk::new();
        disk.fail(|op| matches!(op, DiskOp::Allocate { .. }).then(|| DiskError::Io("not supported".into())));
        let done = ask(&mut LocalBlobs::new(disk.clone()), BlobOp::Reserve { shard: ShardId(0), bytes: 1 });
        assert!(matches!(done, BlobDone::Reserved(Err(StorageError::Io { .. }))));
        assert_eq!(disk.names(), []);
    }

    #[test]
    fn leftover_temporary_files_are_replaced_or_removed() {
        let disk = TestDisk::new();
        run(&mut disk.clone(), DiskOp::Create { file: FileName::BlobTmp(segment(1)) }).unwrap();
        put(&mut LocalBlobs::new(disk.clone())).unwrap();
        run(&mut disk.clone(), DiskOp::Create { file: FileName::BlobTmp(segment(2)) }).unwrap();
        assert_eq!(LocalBlobs::new(disk.clone()).clean_tmp(ShardId(0)), Ok(1));
        assert_eq!(disk.names(), [FileName::Blob(segment(1))]);
    }

    #[test]
    fn a_truncated_file_differs_from_a_missing_file() {
        let disk = TestDisk::new();
        let mut blobs = LocalBlobs::new(disk.clone());
        put(&mut blobs).unwrap();
        disk.set_bytes(FileName::Blob(segment(1)), whole()[..700].to_vec());
        match ask(&mut blobs, BlobOp::Get { name: segment(1), at: 500, len: 300 }) {
            BlobDone::Got(Err(StorageError::Corrupt(corrupt))) => assert_eq!(corrupt.at, 700),
            other => panic!("{other:?}"),
        }
        disk.fail(|_| Some(DiskError::Io("input/output error".into())));
        let got = ask(&mut blobs, BlobOp::Get { name: segment(1), at: 0, len: 1 });
        assert!(matches!(got, BlobDone::Got(Err(StorageError::Io { .. }))));
    }
}
