// SPDX-License-Identifier: Apache-2.0
//! A simulated disk that gives exactly the guarantees of `storage::disk` and no more.
//!
//! Owns: two images of each file (current and durable), unsynced writes and names, operations in flight, fault
//! injection.
//! Must not know: frames, blob contents, the disk's users.
//!
//! - An operation takes effect at a random completion time, so concurrent operations may be reordered. A sync covers
//!   only the writes that *completed* before its submission.
//! - A process kill keeps all written data, as the page cache does. Operations in flight apply fully, partly or not at
//!   all.
//! - A power loss keeps any subset of the unsynced writes and names. Writes tear at 512 B, 4 KiB or any byte.
//! - A failed sync persists some of its data. The rest stays readable until a power loss, and later syncs skip it.
//!   Names stay dirty after a failed directory sync.
//! - On a full disk, creating or growing a file fails, possibly after a partial write.
//! - A failed write may have written a prefix. This also models short transfers, which the trait cannot express.
//! - One process holds the directory lock until it dies, as with `flock`.
//! - Scenarios inject damage at rest with `flip`, `overwrite` and `cut`: bit rot, lost or misdirected writes,
//!   truncation.
//!
//! `fuse` counts down on every submit and completion. At zero the process is dead: all operations fail without effect
//! until the world calls `kill` or `cut_power`.

use crate::clock::Clock;
use crate::rng::Rng;
use bytes::Bytes;
use model::storage::BlobKind;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use storage::disk::{DirName, Disk, DiskDone, DiskError, DiskOp, FileName};

/// A failed sync of the WAL ends the process, and the next start ends the fault. A shard with a full tail syncs only
/// its segment, and retries every 2 s. That fault must end too, or no scenario could demand an answer: after 120 s.
pub const FAILING_SYNCS_MAX: u32 = 60;

/// The granularity at which a power loss tears a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tear {
    Sector,
    Page,
    AnyByte,
}

/// Fault settings. A `one_in` value of 0 disables the fault.
#[derive(Clone, Debug)]
pub struct Knobs {
    /// Minimum latency. Jitter adds less than 2^`latency_bits` microseconds.
    pub latency_us: u64,
    pub latency_bits: u64,
    pub sync_latency_us: u64,
    /// Frequency of one-second stalls.
    pub stall_one_in: u64,
    pub tear: Tear,
    pub sync_error_one_in: u64,
    pub write_error_one_in: u64,
    pub read_error_one_in: u64,
    /// Percentage of in-flight operations that take effect when the process dies.
    pub in_flight_percent: u64,
    /// Frequency of reads that return one page as it was at the last restart.
    pub stale_read_one_in: u64,
}

impl Knobs {
    /// A disk without faults.
    pub fn calm() -> Knobs {
        Knobs {
            latency_us: 20,
            latency_bits: 5,
            sync_latency_us: 100,
            stall_one_in: 0,
            tear: Tear::Page,
            sync_error_one_in: 0,
            write_error_one_in: 0,
            read_error_one_in: 0,
            in_flight_percent: 50,
            stale_read_one_in: 0,
        }
    }
}

/// Counters of operations and injected faults.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskStats {
    pub operations: u64,
    pub syncs: u64,
    pub failed_syncs: u64,
    pub power_cuts: u64,
    pub failed_reads: u64,
    pub failed_writes: u64,
    pub no_space: u64,
    /// Segments removed while the disk was full.
    pub removed_when_full: u64,
    pub torn_writes: u64,
    pub lost_writes: u64,
    pub lost_names: u64,
    pub stale_reads: u64,
    /// Bytes read from segments.
    pub segment_read_bytes: u64,
    pub other_read_bytes: u64,
}

/// Written but not synced.
struct Pending {
    sequence: u64,
    at: usize,
    parts: Vec<Bytes>,
    bytes: usize,
}

#[derive(Default)]
struct File {
    current: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<Pending>,
    /// The two images may differ, because of a write or a failed sync.
    differs: bool,
}

#[derive(Clone, Copy)]
enum NameChange {
    Made { name: FileName, file: usize },
    Renamed { from: FileName, to: FileName, file: usize },
    Removed { name: FileName },
}

struct PendingName {
    sequence: u64,
    dir: DirName,
    change: NameChange,
}

struct InFlight {
    user: u32,
    due_us: u64,
    sequence: u64,
    tag: u64,
    op: DiskOp,
}

struct State {
    clock: Clock,
    rng: Rng,
    knobs: Knobs,
    files: Vec<File>,
    names: BTreeMap<FileName, usize>,
    durable_names: BTreeMap<FileName, usize>,
    pending_names: Vec<PendingName>,
    in_flight: Vec<InFlight>,
    sequence: u64,
    users: u32,
    fuse: Option<u64>,
    dead: bool,
    full_until_us: u64,
    /// This many further syncs fail, whatever the fault settings say.
    failing_sync_count: u32,
    /// Some process holds the directory's lock.
    locked: bool,
    /// Space freed since the disk filled up and not yet reused. Stays 0 if other programs take the space.
    full_capacity: usize,
    full_for_others: bool,
    /// For stale reads: the bytes of each file at the last restart.
    earlier: BTreeMap<FileName, Vec<u8>>,
    stats: DiskStats,
}

/// The world's handle for injecting faults. Clones share the same disk.
#[derive(Clone)]
pub struct SimDisk {
    state: Rc<RefCell<State>>,
}

/// One user's handle, with its own completion queue.
pub struct DiskHandle {
    state: Rc<RefCell<State>>,
    user: u32,
}

const SECTOR: usize = 512;
/// Page size for damage and stale reads.
pub const PAGE: usize = 4096;

impl SimDisk {
    /// An empty disk.
    pub fn new(clock: Clock, rng: Rng, knobs: Knobs) -> SimDisk {
        let state = State {
            clock,
            rng,
            knobs,
            files: Vec::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            pending_names: Vec::new(),
            in_flight: Vec::new(),
            sequence: 0,
            users: 0,
            fuse: None,
            dead: false,
            full_until_us: 0,
            failing_sync_count: 0,
            locked: false,
            full_capacity: 0,
            full_for_others: false,
            earlier: BTreeMap::new(),
            stats: DiskStats::default(),
        };
        SimDisk { state: Rc::new(RefCell::new(state)) }
    }

    /// A handle for one user.
    pub fn handle(&self) -> DiskHandle {
        let mut state = self.state.borrow_mut();
        state.users += 1;
        DiskHandle { state: self.state.clone(), user: state.users }
    }

    /// Takes the directory lock. Returns `false` if another process holds it.
    pub fn take_lock(&self) -> bool {
        !std::mem::replace(&mut self.state.borrow_mut().locked, true)
    }

    /// Time of the next completion.
    pub fn next_due_us(&self) -> Option<u64> {
        self.state.borrow().in_flight.iter().map(|in_flight| in_flight.due_us).min()
    }

    /// The process dies after this many more submits and completions.
    pub fn light_fuse(&self, operations: u64) {
        self.state.borrow_mut().fuse = Some(operations);
    }

    /// Whether the fuse has reached zero.
    pub fn dead(&self) -> bool {
        self.state.borrow().dead
    }

    /// Makes the disk full until `mono_us`. Deletions free space, except when simulated other programs take it.
    pub fn fill_until(&self, mono_us: u64) {
        let mut state = self.state.borrow_mut();
        if !state.full() {
            state.full_capacity = 0;
            state.full_for_others = state.rng.percent(50);
        }
        state.full_until_us = state.full_until_us.max(mono_us);
    }

    /// Replaces the fault settings.
    pub fn set_knobs(&self, knobs: Knobs) {
        let mut state = self.state.borrow_mut();
        state.knobs = knobs;
        state.failing_sync_count = 0;
    }

    /// Ends all faults, frees space and removes the fuse.
    pub fn heal(&self) {
        let mut state = self.state.borrow_mut();
        state.full_until_us = 0;
        state.failing_sync_count = 0;
        state.fuse = None;
        state.knobs = Knobs { stall_one_in: 0, ..Knobs::calm() };
    }

    /// Makes syncs fail until the fault settings are reset, or [`FAILING_SYNCS_MAX`] have failed.
    pub fn fail_next_sync(&self) {
        self.state.borrow_mut().failing_sync_count = FAILING_SYNCS_MAX;
    }

    /// Returns the counters.
    pub fn stats(&self) -> DiskStats {
        self.state.borrow().stats
    }

    /// Kills the process. The page cache survives.
    pub fn kill(&self) {
        let mut state = self.state.borrow_mut();
        state.end_of_process();
        state.remember_earlier();
    }

    /// Simulates a power loss.
    pub fn cut_power(&self) {
        let mut state = self.state.borrow_mut();
        state.end_of_process();
        state.lose_power();
        state.remember_earlier();
    }

    /// Lists all files with their lengths.
    pub fn list(&self) -> Vec<(FileName, usize)> {
        let state = self.state.borrow();
        state.names.iter().map(|(name, file)| (*name, state.files[*file].current.len())).collect()
    }

    /// Copies the current contents of all files.
    pub fn image(&self) -> BTreeMap<FileName, Vec<u8>> {
        let state = self.state.borrow();
        state.names.iter().map(|(name, file)| (*name, state.files[*file].current.clone())).collect()
    }

    /// Copies the current contents of one file.
    pub fn bytes(&self, file: FileName) -> Option<Vec<u8>> {
        let state = self.state.borrow();
        Some(state.files[*state.names.get(&file)?].current.clone())
    }

    /// Flips one bit at rest. Returns `false` if the file is too short.
    pub fn flip(&self, file: FileName, at: usize, bit: u32) -> bool {
        self.damage(file, at, 1, |bytes| bytes[0] ^= 1 << (bit & 7))
    }

    /// Overwrites bytes at rest, starting at `at`.
    pub fn overwrite(&self, file: FileName, at: usize, with: &[u8]) -> bool {
        self.damage(file, at, with.len(), |bytes| bytes.copy_from_slice(with))
    }

    /// Truncates a file at rest.
    pub fn cut(&self, file: FileName, at: usize) -> bool {
        let mut state = self.state.borrow_mut();
        let Some(index) = state.names.get(&file).copied() else { return false };
        let file = &mut state.files[index];
        let cut = at < file.current.len();
        file.current.truncate(at);
        file.durable.truncate(at);
        cut
    }

    fn damage(&self, file: FileName, at: usize, bytes: usize, how: impl Fn(&mut [u8])) -> bool {
        let mut state = self.state.borrow_mut();
        let Some(index) = state.names.get(&file).copied() else { return false };
        let file = &mut state.files[index];
        let Some(current) = file.current.get_mut(at..at + bytes) else { return false };
        how(current);
        if let Some(durable) = file.durable.get_mut(at..at + bytes) {
            how(durable);
        }
        true
    }
}

impl State {
    fn burn(&mut self) {
        if let Some(fuse) = &mut self.fuse {
            *fuse = fuse.saturating_sub(1);
            if *fuse == 0 {
                self.fuse = None;
                self.dead = true;
            }
        }
    }

    fn submit(&mut self, user: u32, tag: u64, op: DiskOp) {
        self.stats.operations += 1;
        self.sequence += 1;
        let knobs = &self.knobs;
        let base = if matches!(op, DiskOp::Sync { .. } | DiskOp::SyncDir { .. }) {
            knobs.sync_latency_us
        } else {
            knobs.latency_us
        };
        let mut due_us = self.clock.us() + base + self.rng.magnitude(knobs.latency_bits);
        if self.rng.once_in(knobs.stall_one_in) {
            due_us += 1_000_000;
        }
        self.record(&op, user);
        self.in_flight.push(InFlight { user, due_us, sequence: self.sequence, tag, op });
        if !self.dead {
            self.burn();
        }
    }

    fn record(&self, op: &DiskOp, user: u32) {
        let (what, file, at, bytes) = match op {
            DiskOp::Create { file } => ("create", *file, 0, 0),
            DiskOp::WriteAt { file, at, parts } => ("write", *file, *at, parts.iter().map(Bytes::len).sum()),
            DiskOp::Allocate { file, bytes } => ("allocate", *file, *bytes, 0),
            DiskOp::Sync { file } => ("sync", *file, 0, 0),
            DiskOp::ReadAt { file, at, len } => ("read", *file, *at, *len as usize),
            DiskOp::Rename { from, .. } => ("rename", *from, 0, 0),
            DiskOp::Remove { file } => ("remove", *file, 0, 0),
            DiskOp::SyncDir { dir } => {
                return self.clock.record(1, [u64::from(user), 1, 0], format_args!("disk {user} sync-dir {dir:?}"));
            }
            DiskOp::List { dir } => {
                return self.clock.record(1, [u64::from(user), 2, 0], format_args!("disk {user} list {dir:?}"));
            }
        };
        let numbers = [u64::from(user) << 32 | u64::from(what.as_bytes()[0]), at, bytes as u64];
        self.clock.record(2, numbers, format_args!("disk {user} {what} {file} at {at} +{bytes}"));
    }

    fn next_of(&self, user: u32) -> Option<usize> {
        let mine = self.in_flight.iter().enumerate().filter(|(_, in_flight)| in_flight.user == user);
        mine.min_by_key(|(_, in_flight)| (in_flight.due_us, in_flight.sequence)).map(|(index, _)| index)
    }

    fn answer(&mut self, index: usize) -> (u64, Result<DiskDone, DiskError>) {
        let in_flight = self.in_flight.swap_remove(index);
        if self.dead {
            return (in_flight.tag, Err(DiskError::Io("the power is off".into())));
        }
        let outcome = self.execute(in_flight.op, in_flight.sequence);
        if let Err(error) = &outcome {
            self.clock.record(3, [in_flight.tag, 0, 0], format_args!("disk {} answers {error:?}", in_flight.user));
        }
        self.burn();
        if self.dead {
            // The operation took effect, but the process died before the completion.
            return (in_flight.tag, Err(DiskError::Io("the power is off".into())));
        }
        (in_flight.tag, outcome)
    }

    fn fails_sync(&mut self) -> bool {
        let one_in = if self.failing_sync_count > 0 { 1 } else { self.knobs.sync_error_one_in };
        self.failing_sync_count = self.failing_sync_count.saturating_sub(1);
        self.rng.once_in(one_in)
    }

    fn full(&self) -> bool {
        self.clock.us() < self.full_until_us
    }

    fn file(&self, name: FileName) -> Result<usize, DiskError> {
        self.names.get(&name).copied().ok_or(DiskError::Missing)
    }

    fn execute(&mut self, op: DiskOp, submitted: u64) -> Result<DiskDone, DiskError> {
        match op {
            DiskOp::Create { file } => {
                if self.names.contains_key(&file) {
                    return Err(DiskError::Exists);
                }
                if self.full() && self.full_capacity == 0 {
                    self.stats.no_space += 1;
                    return Err(DiskError::NoSpace);
                }
                self.files.push(File::default());
                let index = self.files.len() - 1;
                self.names.insert(file, index);
                self.change_name(file.dir(), NameChange::Made { name: file, file: index });
                Ok(DiskDone::Done)
            }
            DiskOp::WriteAt { file, at, mut parts } => {
                let index = self.file(file)?;
                let at = usize::try_from(at).map_err(|_| DiskError::Io("too far".into()))?;
                let bytes: usize = parts.iter().map(Bytes::len).sum();
                let capacity = self.files[index].current.len().saturating_sub(at);
                let grown = bytes.saturating_sub(capacity);
                let mut outcome = Ok(DiskDone::Done);
                if self.full() && grown > self.full_capacity {
                    self.stats.no_space += 1;
                    // The part within the current file length may have been written.
                    let keep = if self.rng.percent(50) { capacity } else { 0 };
                    shorten(&mut parts, keep);
                    outcome = Err(DiskError::NoSpace);
                } else if self.rng.once_in(self.knobs.write_error_one_in) {
                    self.stats.failed_writes += 1;
                    let keep = self.rng.below(bytes as u64 + 1) as usize;
                    shorten(&mut parts, keep);
                    outcome = Err(DiskError::Io("input/output error on write".into()));
                }
                if outcome.is_ok() {
                    self.full_capacity = self.full_capacity.saturating_sub(grown);
                }
                self.write(index, at, parts);
                outcome
            }
            DiskOp::Allocate { file, bytes } => {
                let there = self.files[self.file(file)?].current.len() as u64;
                let zeros = Bytes::from(vec![0; bytes.saturating_sub(there) as usize]);
                self.execute(DiskOp::WriteAt { file, at: there, parts: vec![zeros] }, submitted)
            }
            DiskOp::Sync { file } => {
                let index = self.file(file)?;
                self.stats.syncs += 1;
                if self.fails_sync() {
                    self.stats.failed_syncs += 1;
                    let tear = self.knobs.tear;
                    let mut rng = self.rng.clone();
                    let file = &mut self.files[index];
                    for pending in extract(&mut file.pending, |pending| pending.sequence <= submitted) {
                        survive(&mut file.durable, &pending, tear, &mut rng, &mut self.stats);
                    }
                    self.rng = rng;
                    return Err(DiskError::Io("input/output error on sync".into()));
                }
                let file = &mut self.files[index];
                for pending in extract(&mut file.pending, |pending| pending.sequence <= submitted) {
                    put(&mut file.durable, pending.at, &pending.parts);
                }
                Ok(DiskDone::Done)
            }
            DiskOp::ReadAt { file, at, len } => {
                let index = self.file(file)?;
                if self.rng.once_in(self.knobs.read_error_one_in) {
                    self.stats.failed_reads += 1;
                    return Err(DiskError::Io("input/output error on read".into()));
                }
                let current = &self.files[index].current;
                let start = usize::try_from(at).unwrap_or(usize::MAX).min(current.len());
                let end = start.saturating_add(len as usize).min(current.len());
                let mut bytes = current[start..end].to_vec();
                let read_bytes = match file {
                    FileName::Blob(name) if name.kind == BlobKind::Segment => &mut self.stats.segment_read_bytes,
                    _ => &mut self.stats.other_read_bytes,
                };
                *read_bytes += bytes.len() as u64;
                if self.rng.once_in(self.knobs.stale_read_one_in)
                    && let Some(earlier) = self.earlier.get(&file)
                {
                    let page = (start + self.rng.below((end - start).max(1) as u64) as usize) / PAGE * PAGE;
                    let from = page.max(start);
                    let to = (page + PAGE).min(end).min(earlier.len());
                    if from < to && bytes[from - start..to - start] != earlier[from..to] {
                        bytes[from - start..to - start].copy_from_slice(&earlier[from..to]);
                        self.stats.stale_reads += 1;
                    }
                }
                Ok(DiskDone::Read(bytes.into()))
            }
            DiskOp::Rename { from, to } => {
                let index = self.names.remove(&from).ok_or(DiskError::Missing)?;
                self.names.insert(to, index);
                self.change_name(to.dir(), NameChange::Renamed { from, to, file: index });
                Ok(DiskDone::Done)
            }
            DiskOp::SyncDir { dir } => {
                if self.fails_sync() {
                    // Unlike data, names stay dirty in the system's memory: a later sync may still succeed.
                    self.stats.failed_syncs += 1;
                    return Err(DiskError::Io("input/output error on directory sync".into()));
                }
                let due =
                    extract(&mut self.pending_names, |pending| pending.dir == dir && pending.sequence <= submitted);
                for pending in due {
                    apply_name(&mut self.durable_names, pending.change);
                }
                Ok(DiskDone::Done)
            }
            DiskOp::List { dir } => {
                let mut listed: Vec<(FileName, u64)> = self
                    .names
                    .iter()
                    .filter(|(name, _)| name.dir() == dir)
                    .map(|(name, file)| (*name, self.files[*file].current.len() as u64))
                    .collect();
                self.rng.shuffle(&mut listed);
                Ok(DiskDone::Listed(listed))
            }
            DiskOp::Remove { file } => {
                let index = self.names.remove(&file).ok_or(DiskError::Missing)?;
                if self.full() && !self.full_for_others {
                    self.full_capacity += self.files[index].current.len();
                }
                let segment = matches!(file, FileName::Blob(name) if name.kind == BlobKind::Segment);
                self.stats.removed_when_full += u64::from(segment && self.full());
                self.change_name(file.dir(), NameChange::Removed { name: file });
                Ok(DiskDone::Done)
            }
        }
    }

    fn write(&mut self, index: usize, at: usize, parts: Vec<Bytes>) {
        let bytes = parts.iter().map(Bytes::len).sum();
        if bytes == 0 {
            return;
        }
        // Stamp the write at completion, so a sync submitted earlier does not cover it.
        self.sequence += 1;
        let file = &mut self.files[index];
        put(&mut file.current, at, &parts);
        file.differs = true;
        file.pending.push(Pending { sequence: self.sequence, at, parts, bytes });
    }

    fn change_name(&mut self, dir: DirName, change: NameChange) {
        self.sequence += 1;
        self.pending_names.push(PendingName { sequence: self.sequence, dir, change });
    }

    fn end_of_process(&mut self) {
        let mut in_flight = std::mem::take(&mut self.in_flight);
        self.rng.shuffle(&mut in_flight);
        self.dead = false;
        self.locked = false;
        self.fuse = None;
        for InFlight { op, sequence, .. } in in_flight {
            if !self.rng.percent(self.knobs.in_flight_percent) {
                continue;
            }
            // Only writes can apply partially.
            let op = match op {
                DiskOp::WriteAt { file, at, mut parts } if self.rng.percent(30) => {
                    let bytes: usize = parts.iter().map(Bytes::len).sum();
                    let keep = self.rng.below(bytes as u64 + 1) as usize;
                    shorten(&mut parts, keep);
                    DiskOp::WriteAt { file, at, parts }
                }
                DiskOp::ReadAt { .. } | DiskOp::List { .. } => continue,
                op => op,
            };
            let _ = self.execute(op, sequence);
        }
        self.clock.record(4, [self.sequence, 0, 0], format_args!("disk: the process is gone"));
    }

    fn lose_power(&mut self) {
        self.stats.power_cuts += 1;
        let tear = self.knobs.tear;
        for file in self.files.iter_mut().filter(|file| file.differs) {
            let longest = file.pending.iter().map(|pending| pending.at + pending.bytes).max().unwrap_or(0);
            for pending in std::mem::take(&mut file.pending) {
                survive(&mut file.durable, &pending, tear, &mut self.rng, &mut self.stats);
            }
            if longest > file.durable.len() && self.rng.once_in(8) {
                // The length reached the disk, the bytes did not.
                file.durable.resize(longest, 0);
            }
            file.current.clear();
            file.current.extend_from_slice(&file.durable);
            file.differs = false;
        }
        let keep = self.rng.below(3);
        for pending in std::mem::take(&mut self.pending_names) {
            match keep {
                0 => self.stats.lost_names += 1,
                1 => apply_name(&mut self.durable_names, pending.change),
                _ if self.rng.percent(50) => apply_name(&mut self.durable_names, pending.change),
                _ => self.stats.lost_names += 1,
            }
        }
        self.names = self.durable_names.clone();
        self.clock.record(5, [self.stats.torn_writes, 0, 0], format_args!("disk: the power is gone"));
    }

    fn remember_earlier(&mut self) {
        if self.knobs.stale_read_one_in != 0 {
            self.earlier = self.names.iter().map(|(name, file)| (*name, self.files[*file].current.clone())).collect();
        }
    }
}

impl Disk for DiskHandle {
    fn submit(&mut self, tag: u64, op: DiskOp) {
        self.state.borrow_mut().submit(self.user, tag, op);
    }

    fn poll_done(&mut self) -> Option<(u64, Result<DiskDone, DiskError>)> {
        let mut state = self.state.borrow_mut();
        let index = state.next_of(self.user)?;
        (state.dead || state.in_flight[index].due_us <= state.clock.us()).then(|| state.answer(index))
    }

    fn wait_done(&mut self) -> (u64, Result<DiskDone, DiskError>) {
        let mut state = self.state.borrow_mut();
        let index = state.next_of(self.user).expect("something was submitted");
        state.clock.advance_to(state.in_flight[index].due_us);
        state.answer(index)
    }
}

impl Drop for DiskHandle {
    /// Completes the handle's in-flight operations silently, because dropping a handle does not kill the process.
    fn drop(&mut self) {
        let Ok(mut state) = self.state.try_borrow_mut() else { return };
        if state.dead {
            return;
        }
        while let Some(index) = state.next_of(self.user) {
            let in_flight = state.in_flight.swap_remove(index);
            let _ = state.execute(in_flight.op, in_flight.sequence);
        }
    }
}

fn put(image: &mut Vec<u8>, at: usize, parts: &[Bytes]) {
    let bytes: usize = parts.iter().map(Bytes::len).sum();
    if image.len() < at + bytes {
        image.resize(at + bytes, 0);
    }
    let mut at = at;
    for part in parts {
        image[at..at + part.len()].copy_from_slice(part);
        at += part.len();
    }
}

/// Truncates the parts to `keep` bytes in total.
fn shorten(parts: &mut Vec<Bytes>, keep: usize) {
    let mut left = keep;
    for part in parts.iter_mut() {
        let here = part.len().min(left);
        part.truncate(here);
        left -= here;
    }
    parts.retain(|part| !part.is_empty());
}

/// Slices the byte range `from..to` out of the parts.
fn slice(parts: &[Bytes], from: usize, to: usize) -> Vec<Bytes> {
    let mut at = 0;
    let mut out = Vec::new();
    for part in parts {
        let begin = from.max(at);
        let end = to.min(at + part.len());
        if begin < end {
            out.push(part.slice(begin - at..end - at));
        }
        at += part.len();
    }
    out
}

/// Persists a random part of an unsynced write: nothing, everything, a prefix, a suffix or scattered units.
fn survive(durable: &mut Vec<u8>, pending: &Pending, tear: Tear, rng: &mut Rng, stats: &mut DiskStats) {
    let unit = match tear {
        Tear::Sector => SECTOR,
        Tear::Page => PAGE,
        Tear::AnyByte => 1,
    };
    let cut = |rng: &mut Rng| {
        let cut = pending.at + rng.below(pending.bytes as u64 + 1) as usize;
        (cut / unit * unit).clamp(pending.at, pending.at + pending.bytes) - pending.at
    };
    match rng.below(100) {
        0..25 => stats.lost_writes += 1,
        25..45 => put(durable, pending.at, &pending.parts),
        45..70 => {
            let cut = cut(rng);
            stats.torn_writes += 1;
            put(durable, pending.at, &slice(&pending.parts, 0, cut));
        }
        70..80 => {
            let cut = cut(rng);
            stats.torn_writes += 1;
            put(durable, pending.at + cut, &slice(&pending.parts, cut, pending.bytes));
        }
        _ => {
            stats.torn_writes += 1;
            let unit = unit.max(SECTOR);
            let mut from = 0;
            while from < pending.bytes {
                let to = ((pending.at + from) / unit * unit + unit - pending.at).min(pending.bytes);
                if rng.percent(50) {
                    put(durable, pending.at + from, &slice(&pending.parts, from, to));
                }
                from = to;
            }
        }
    }
}

fn apply_name(names: &mut BTreeMap<FileName, usize>, change: NameChange) {
    match change {
        NameChange::Made { name, file } => {
            names.insert(name, file);
        }
        NameChange::Renamed { from, to, file } => {
            names.remove(&from);
            names.insert(to, file);
        }
        NameChange::Removed { name } => {
            names.remove(&name);
        }
    }
}

/// Removes and returns the matching items, in order.
fn extract<T>(from: &mut Vec<T>, matches: impl Fn(&T) -> bool) -> Vec<T> {
    if from.iter().all(&matches) {
        return std::mem::take(from);
    }
    let (out, rest) = std::mem::take(from).into_iter().partition(matches);
    *from = rest;
    out
}

#[cfg(test)]
mod tests;
