// SPDX-License-Identifier: Apache-2.0
//! A test disk with delayed completions, injected errors and power cuts. A power cut loses unsynced writes partly and
//! in any order.
//!
//! Owns: file contents with their unsynced writes, and names with their unsynced directory changes.
//!
//! Handles are clones, and a power cut affects all of them. This disk is deliberately small; the simulator's disk has
//! many more faults.

use crate::disk::{DirName, Disk, DiskDone, DiskError, DiskOp, FileName};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The unit that a device writes atomically.
const SECTOR_BYTES: usize = 512;

type Outcome = Result<DiskDone, DiskError>;
type Fault = Box<dyn FnMut(&DiskOp) -> Option<DiskError> + Send>;

/// A handle on an in-memory disk with fault injection.
#[derive(Clone)]
pub struct TestDisk {
    store: Arc<Mutex<Store>>,
    late_polls: u32,
    polls_left: u32,
    queue: VecDeque<Queued>,
}

#[derive(Clone)]
struct Queued {
    tag: u64,
    op: DiskOp,
    /// `None` for a sync, which takes effect when it completes.
    outcome: Option<Outcome>,
    /// A sync covers only the writes before its submission.
    write_count: u64,
}

#[derive(Default)]
struct Store {
    files: BTreeMap<u64, File>,
    names: BTreeMap<FileName, u64>,
    durable_names: BTreeMap<FileName, u64>,
    next_file: u64,
    fault: Option<Fault>,
    available_bytes: Option<u64>,
    /// Number of crashes so far. Operations submitted before a crash have no effect after it.
    cuts: u64,
    write_count: u64,
    are_syncs_held: bool,
}

#[derive(Default)]
struct File {
    bytes: Vec<u8>,
    synced: Vec<u8>,
    /// Written since the last sync, in order: the write's number, position and bytes.
    unsynced: Vec<(u64, u64, Vec<u8>)>,
    /// Writes that a failed sync covered.
    forgotten: Vec<(u64, u64, Vec<u8>)>,
}

impl Default for TestDisk {
    fn default() -> TestDisk {
        TestDisk::new()
    }
}

impl TestDisk {
    /// An empty disk that completes operations immediately.
    pub fn new() -> TestDisk {
        TestDisk { store: Arc::default(), late_polls: 0, polls_left: 0, queue: VecDeque::new() }
    }

    /// Delays each completion by `polls` polls. A sync takes effect only when it completes.
    pub fn late(mut self, polls: u32) -> TestDisk {
        self.late_polls = polls;
        self.polls_left = polls;
        self
    }

    /// While set, `poll_done` completes no sync, and later operations overtake the syncs.
    pub fn hold_syncs(&self, are_held: bool) {
        self.lock().are_syncs_held = are_held;
    }

    /// Consults `fault` before every operation from now on.
    pub fn fail(&self, fault: impl FnMut(&DiskOp) -> Option<DiskError> + Send + 'static) {
        self.lock().fault = Some(Box::new(fault));
    }

    /// Removes the fault set by `fail`.
    pub fn heal(&self) {
        self.lock().fault = None;
    }

    /// Limits the total size of all files. `None` is unlimited.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.lock().available_bytes = bytes;
    }

    /// Cuts the power. `choose(n)` returns a value below `n` that decides what unsynced state survives. Per sector: 0 =
    /// nothing, 1 = everything, 2 = a prefix. Per changed name: 1 = the change.
    pub fn cut_power(&self, mut choose: impl FnMut(u64) -> u64) {
        let mut store = self.lock();
        store.cuts += 1;
        let store = &mut *store;
        for file in store.files.values_mut() {
            let mut bytes = std::mem::take(&mut file.synced);
            let mut writes = std::mem::take(&mut file.forgotten);
            writes.append(&mut file.unsynced);
            for (_, at, written) in writes {
                for (index, sector) in written.chunks(SECTOR_BYTES).enumerate() {
                    let kept = match choose(3) {
                        0 => continue,
                        1 => sector.len(),
                        _ => choose(sector.len() as u64) as usize,
                    };
                    put(&mut bytes, at as usize + index * SECTOR_BYTES, &sector[..kept]);
                }
            }
            file.synced = bytes.clone();
            file.bytes = bytes;
        }
        let mut names = store.durable_names.clone();
        let changed: Vec<FileName> = store
            .names
            .keys()
            .chain(store.durable_names.keys())
            .filter(|name| store.names.get(name) != store.durable_names.get(name))
            .copied()
            .collect();
        for name in changed {
            if choose(2) == 1 {
                match store.names.get(&name) {
                    Some(file) => names.insert(name, *file),
                    None => names.remove(&name),
                };
            }
        }
        store.durable_names = names.clone();
        store.names = names;
    }

    /// Kills the process but not the system: written bytes stay, and pending syncs are dropped.
    pub fn kill(&self) {
        self.lock().cuts += 1;
    }

    /// The bytes of a file.
    pub fn bytes(&self, name: FileName) -> Option<Vec<u8>> {
        let store = self.lock();
        store.names.get(&name).and_then(|file| store.files.get(file)).map(|file| file.bytes.clone())
    }

    /// Durably replaces a file's bytes, to simulate bit rot.
    pub fn set_bytes(&self, name: FileName, bytes: Vec<u8>) {
        let mut store = self.lock();
        let store = &mut *store;
        if let Some(file) = store.names.get(&name).and_then(|file| store.files.get_mut(file)) {
            *file = File { synced: bytes.clone(), bytes, ..File::default() };
        }
    }

    /// All existing files.
    pub fn names(&self) -> Vec<FileName> {
        self.lock().names.keys().copied().collect()
    }

    /// An independent disk with the same bytes, all synced.
    pub fn copy(&self) -> TestDisk {
        let copy = TestDisk::new();
        {
            let from = self.lock();
            let mut to = copy.lock();
            for (name, file) in &from.names {
                let Some(file_bytes) = from.files.get(file).map(|file| file.bytes.clone()) else { continue };
                to.files.insert(*file, File { synced: file_bytes.clone(), bytes: file_bytes, ..File::default() });
                to.names.insert(*name, *file);
                to.durable_names.insert(*name, *file);
            }
            to.next_file = from.next_file;
        }
        copy
    }

    fn lock(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pop(&mut self, index: usize) -> Option<(u64, Result<DiskDone, DiskError>)> {
        let Queued { tag, op, outcome, write_count } = self.queue.remove(index)?;
        self.polls_left = self.late_polls;
        let outcome = outcome.unwrap_or_else(|| self.lock().run(op, write_count));
        Some((tag, outcome))
    }
}

impl Disk for TestDisk {
    fn submit(&mut self, tag: u64, op: DiskOp) {
        let when_answered = matches!(op, DiskOp::Sync { .. } | DiskOp::SyncDir { .. });
        let write_count = self.lock().write_count;
        let outcome = (!when_answered).then(|| self.lock().run(op.clone(), write_count));
        self.queue.push_back(Queued { tag, op, outcome, write_count });
    }

    fn poll_done(&mut self) -> Option<(u64, Result<DiskDone, DiskError>)> {
        if self.polls_left > 0 && !self.queue.is_empty() {
            self.polls_left -= 1;
            return None;
        }
        let are_syncs_held = self.lock().are_syncs_held;
        self.pop(self.queue.iter().position(|queued| queued.outcome.is_some() || !are_syncs_held)?)
    }

    fn wait_done(&mut self) -> (u64, Result<DiskDone, DiskError>) {
        self.pop(0).expect("wait_done was called with nothing submitted")
    }
}

impl Store {
    fn run(&mut self, op: DiskOp, write_count: u64) -> Result<DiskDone, DiskError> {
        if let Some(error) = self.fault.as_mut().and_then(|fault| fault(&op)) {
            if let DiskOp::Sync { file } = op
                && let Ok(file) = self.file(file)
            {
                // Like Linux, mark the failed pages clean: reads still return them, but no later sync writes them.
                file.forgotten.append(&mut file.unsynced);
            }
            return Err(error);
        }
        match op {
            DiskOp::Create { file } => {
                if self.names.contains_key(&file) {
                    return Err(DiskError::Exists);
                }
                self.next_file += 1;
                self.names.insert(file, self.next_file);
                self.files.insert(self.next_file, File::default());
                Ok(DiskDone::Done)
            }
            DiskOp::WriteAt { file, at, parts } => {
                let all: u64 =
                    self.names.values().filter_map(|file| self.files.get(file)).map(|f| f.bytes.len() as u64).sum();
                let capacity = self.available_bytes.map(|capacity| capacity.saturating_sub(all));
                self.write_count += 1;
                let file = self.file(file)?;
                let bytes = parts.concat();
                let grown = (at + bytes.len() as u64).saturating_sub(file.bytes.len() as u64);
                if capacity.is_some_and(|capacity| grown > capacity) {
                    return Err(DiskError::NoSpace);
                }
                put(&mut file.bytes, at as usize, &bytes);
                file.unsynced.push((write_count, at, bytes));
                Ok(DiskDone::Done)
            }
            // Writing zeros is slow but meets the contract.
            DiskOp::Allocate { file, bytes } => {
                let there = self.file(file)?.bytes.len() as u64;
                let zeros = Bytes::from(vec![0; bytes.saturating_sub(there) as usize]);
                self.run(DiskOp::WriteAt { file, at: there, parts: vec![zeros] }, write_count)
            }
            DiskOp::Sync { file } => {
                let file = self.file(file)?;
                let covered = file.unsynced.partition_point(|(number, ..)| *number < write_count);
                for (_, at, written) in file.unsynced.drain(..covered) {
                    put(&mut file.synced, at as usize, &written);
                    // An earlier, failed write cannot reach the device after this write.
                    for (_, failed_at, failed) in &mut file.forgotten {
                        let start = at.max(*failed_at) as usize;
                        let end = (at as usize + written.len()).min(*failed_at as usize + failed.len());
                        if start < end {
                            put(failed, start - *failed_at as usize, &file.synced[start..end]);
                        }
                    }
                }
                Ok(DiskDone::Done)
            }
            DiskOp::ReadAt { file, at, len } => {
                let file = self.file(file)?;
                let from = (at as usize).min(file.bytes.len());
                let to = from.saturating_add(len as usize).min(file.bytes.len());
                Ok(DiskDone::Read(Bytes::copy_from_slice(&file.bytes[from..to])))
            }
            DiskOp::Rename { from, to } => {
                let file = self.names.remove(&from).ok_or(DiskError::Missing)?;
                self.names.insert(to, file);
                Ok(DiskDone::Done)
            }
            DiskOp::SyncDir { dir } => {
                self.durable_names.retain(|name, _| name.dir() != dir);
                let names = self.names.iter().filter(|(name, _)| name.dir() == dir);
                self.durable_names.extend(names.map(|(name, file)| (*name, *file)));
                Ok(DiskDone::Done)
            }
            DiskOp::List { dir } => Ok(DiskDone::Listed(self.listed(dir))),
            DiskOp::Remove { file } => {
                self.names.remove(&file).ok_or(DiskError::Missing)?;
                Ok(DiskDone::Done)
            }
        }
    }

    fn file(&mut self, name: FileName) -> Result<&mut File, DiskError> {
        self.names.get(&name).and_then(|file| self.files.get_mut(file)).ok_or(DiskError::Missing)
    }

    fn listed(&self, dir: DirName) -> Vec<(FileName, u64)> {
        let names = self.names.iter().filter(|(name, _)| name.dir() == dir);
        names.map(|(name, file)| (*name, self.files.get(file).map_or(0, |file| file.bytes.len() as u64))).collect()
    }
}

fn put(bytes: &mut Vec<u8>, at: usize, written: &[u8]) {
    let end = at + written.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[at..end].copy_from_slice(written);
}
