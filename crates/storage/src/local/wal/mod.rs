// SPDX-License-Identifier: Apache-2.0
//! The on-disk write-ahead log: a state machine that stages frames and flushes them with one write and one fsync.
//!
//! Owns: slot usage, the staged, in-flight and durable frames, and the failure state.
//! Must not know: what a body means, threads, or clocks.
//!
//! `frame.rs` and `slot.rs` define the bytes, and `preparation.rs` creates slots. `scan.rs` reads an existing WAL,
//! `recovery.rs` opens it, and `writer.rs` appends. `shrink.rs` frees space, and `offline.rs` serves read-only tools.
//!
//! Group commit: `submit` only stages. When no flush is in flight, [`LocalWal::advance`] writes all staged frames,
//! syncs them and reports `Durable`. On a synchronous disk (`RealDisk`), all of this happens inside `advance`.
//!
//! Overlap: if much is staged, or a `Written` report is wanted, the next write starts while a sync runs.
//!
//! Lending: a finished slot can be lent to a segment ([`LocalWal::lend`]). The WAL does not reuse it until it is
//! returned, regardless of trims. After a restart the caller lists the lent slots. The WAL lends only surplus slots, so
//! it keeps working on a full disk.
//!
//! Invariants:
//!   1. At most one write and one sync are in flight. A sync counts only for writes that ended before the sync began.
//!   2. A slot header is written only once all frames below its base are durable. A frame never spans slots.
//!   3. A durable frame is never overwritten before it is trimmed or copied. A lent slot is never overwritten.
//!   4. After a failed write or sync of frames, nothing is ever written again.

pub mod frame;
pub mod offline;
mod preparation;
mod recovery;
pub mod scan;
mod shrink;
pub mod slot;
mod writer;

#[cfg(test)]
mod tests;

use crate::disk::Disk;
use bytes::Bytes;
use frame::BODY_BYTES_MAX;
use frame::{HEADER_BYTES, Life, PAGE};
use model::planted::{Bug, planted};
use model::storage::{LentSlot, StorageError, Wal, WalDone, WalOp};
use model::{Corrupt, Lsn, ShardEpoch, ShardId};
use preparation::CUT_BYTES;
pub use preparation::SlotPreparation;
use std::collections::{BTreeSet, VecDeque};
use std::fmt;

/// From this many staged bytes on, a write overlaps the running sync. The kernel closes a frame of small batches at
/// 64 KiB, and one such frame is not worth another system call.
pub const OVERLAP_BYTES_MIN: u64 = 96 * 1024;

/// Settings that are fixed when a WAL opens.
#[derive(Clone, Debug)]
pub struct WalOptions {
    pub shard: ShardId,
    pub cluster_id: [u8; 16],
    /// Size of newly created slots.
    pub slot_bytes: u64,
    /// The usual number of slots, prepared in the background.
    pub slot_count: u32,
    /// The slot limit when trims lag. At the limit, appends stay staged.
    pub slot_count_max: u32,
    /// The checkpoint's epoch, which the new epoch must exceed.
    pub epoch_min: ShardEpoch,
    /// Fresh random bits for each open, so that clients cannot forge frames.
    pub nonce: u64,
    /// The slots that are currently lent.
    pub lent: BTreeSet<u32>,
    /// The data directory is new, so a WAL without slots starts at `from` instead of counting as lost.
    pub may_create: bool,
}

impl WalOptions {
    /// Sizes the WAL for a memory tail: 32 slots of a sixteenth of the tail, and up to 64 when trims lag. A small tail
    /// gets fewer slots of 1 MiB.
    pub fn new(shard: ShardId, cluster_id: [u8; 16], tail_bytes_max: u64) -> WalOptions {
        const SLOT_BYTES_MIN: u64 = 1024 * 1024;
        let slot_bytes = (tail_bytes_max / 16).max(SLOT_BYTES_MIN);
        // A power-of-two batch needs one extra page for headers. The margin keeps that from wasting a batch's space per
        // slot.
        let with_heads = slot::whole_pages(slot_bytes + slot_bytes / 64);
        let options = WalOptions {
            shard,
            cluster_id,
            slot_bytes: with_heads,
            slot_count: 0,
            slot_count_max: 0,
            epoch_min: ShardEpoch(0),
            nonce: 0,
            lent: BTreeSet::new(),
            may_create: true,
        };
        options.with_slots_for(tail_bytes_max, slot_bytes)
    }

    /// Overrides the slot size and recomputes the slot counts.
    pub fn with_slot_bytes(self, tail_bytes_max: u64, slot_bytes: u64) -> WalOptions {
        WalOptions { slot_bytes: slot::whole_pages(slot_bytes), ..self }.with_slots_for(tail_bytes_max, slot_bytes)
    }

    fn with_slots_for(self, tail_bytes_max: u64, slot_bytes: u64) -> WalOptions {
        const SLOTS_MIN: u64 = 8;
        const SLOTS_MAX: u64 = 32;
        let slot_count = (2 * tail_bytes_max).div_ceil(slot_bytes.max(1)).clamp(SLOTS_MIN, SLOTS_MAX) as u32;
        WalOptions { slot_count, slot_count_max: 2 * slot_count, ..self }
    }

    /// Extra slots to keep once lending has started: enough for a whole tail, because sustained load spills more than
    /// half of it.
    fn slots_to_lend(&self) -> u32 {
        (self.slot_count / 2).max(1)
    }

    /// Small slots, as in tests, overlap sooner.
    fn overlap_bytes_min(&self) -> u64 {
        OVERLAP_BYTES_MIN.min(self.slot_bytes / 8)
    }

    /// The first slot is smaller than the others, because creating a WAL waits until it is zero-filled.
    fn first_slot_bytes(&self) -> u64 {
        const FIRST_SLOT_BYTES_MIN: u64 = 1024 * 1024;
        slot::whole_pages((self.slot_bytes / 8).max(FIRST_SLOT_BYTES_MIN)).min(self.slot_bytes)
    }
}

/// The reason why a WAL cannot open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalOpenError {
    /// Durable data is damaged or missing.
    Corrupt(Corrupt),
    /// A newer version wrote the file, using this unknown feature.
    Newer {
        name: String,
        feature: String,
    },
    /// The files belong to another cluster.
    Foreign {
        name: String,
        why: String,
    },
    Storage(StorageError),
}

impl fmt::Display for WalOpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WalOpenError::Corrupt(corrupt) => corrupt.fmt(f),
            WalOpenError::Newer { name, feature } => {
                write!(f, "{name} was written by a newer version: {feature} is not supported")
            }
            WalOpenError::Foreign { name, why } => write!(f, "{name} does not belong here: {why}"),
            WalOpenError::Storage(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for WalOpenError {}

/// Counters and gauges for metrics, all cheap to compute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    pub staged_frames: u64,
    /// Includes headers and padding.
    pub staged_bytes: u64,
    pub in_flight_frames: u64,
    pub flushes: u64,
    pub flushed_frames: u64,
    /// Includes headers and padding.
    pub flushed_bytes: u64,
    pub slots: u32,
    /// Slots ready for use.
    pub slots_free: u32,
    /// Slots that are active or hold untrimmed frames.
    pub slots_held: u32,
    pub slots_lent: u32,
    /// The last slot preparation error, usually lack of space. Appends continue while slots are free.
    pub preparing_failed: Option<StorageError>,
    /// Staged frames wait for a slot.
    pub waiting_for_slot: bool,
}

/// The `Wal` implementation on a [`Disk`].
pub struct LocalWal<D: Disk> {
    disk: D,
    options: WalOptions,
    epoch: ShardEpoch,
    slots: Vec<Slot>,
    /// The slots that are neither lent nor shrunk. Each flush scans only these few, not the thousands of others.
    at_hand: BTreeSet<u32>,
    cut_down: BTreeSet<u32>,
    /// The slot being written. The next fields hold its life, the write position and the checksum to chain from.
    active: u32,
    active_life: Life,
    write_at: u64,
    chain_crc: u32,
    /// Checksum of the last data frame.
    data_crc: u32,
    staged: VecDeque<(Lsn, Bytes)>,
    staged_bytes: u64,
    /// The last accepted frame. `durable` is the last synced frame, and `marked` the highest durable mark on disk.
    appended: Lsn,
    durable: Lsn,
    marked: Lsn,
    trimmed_below: Lsn,
    settle: bool,
    /// Lending was requested since the WAL was opened.
    lends: bool,
    /// The last frame that recovery would find after a kill, the last one reported, and the last one asked for.
    written: Lsn,
    written_told: Lsn,
    written_wanted: Lsn,
    /// The operations in flight, with their tags.
    writing: Option<(u64, Write)>,
    syncing: Option<(u64, Flush)>,
    /// Written frames whose sync has not begun, oldest first: one entry for each slot, and at most two.
    unsynced: VecDeque<Flush>,
    /// The active slot's header, until it is written. The slot's frames went ahead, while earlier frames were syncing.
    late_header: Option<Bytes>,
    /// The newest slot with a durable header. Recovery finds the WAL's end there, so no trim makes that slot reusable.
    anchor: u32,
    preparing: Option<Preparing>,
    preparing_failed: Option<StorageError>,
    shrink: shrink::Shrink,
    /// The last `Room` report was negative.
    told_no_capacity: bool,
    failed: Option<StorageError>,
    done: VecDeque<WalDone>,
    next_tag: u64,
    flushes: u64,
    flushed_frames: u64,
    flushed_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Slot {
    bytes: u64,
    usage: Usage,
    /// The slot's first frame number. `pages` holds each frame's page, if the slot was written since the WAL was
    /// opened.
    base: Lsn,
    pages: Vec<u32>,
}

impl Slot {
    fn new(bytes: u64, usage: Usage) -> Slot {
        Slot { bytes, usage, base: Lsn(0), pages: Vec::new() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Usage {
    /// Not prepared, or being prepared.
    Blank,
    Free,
    /// Being cut down to one page on a full disk.
    Shrinking,
    /// Needed until everything up to `last` is trimmed.
    Held {
        last: Lsn,
    },
    Active,
    /// A segment serves the slot's bytes, and the WAL needs them until `last` is trimmed. `None` means lent before this
    /// open: only the file length is known.
    Lent {
        last: Option<Lsn>,
    },
}

/// Consecutive frames of one slot, on their way to the disk.
#[derive(Clone, Copy, Debug)]
struct Flush {
    slot: u32,
    /// 0 for a proof.
    frames: u64,
    bytes: u64,
    /// The last frame that this flush makes durable.
    through: Lsn,
    /// The highest durable mark that the flush's frames carry.
    mark: Lsn,
}

#[derive(Clone, Copy, Debug)]
enum Write {
    Frames(Flush),
    LateHeader,
}

#[derive(Debug)]
enum Preparing {
    /// Runs on the WAL's own disk handle. `tag` identifies the step in flight.
    Here { preparation: SlotPreparation, tag: Option<u64> },
    /// Runs on another thread.
    Away { slot: u32 },
}

impl<D: Disk> LocalWal<D> {
    /// The epoch assigned at open.
    pub fn epoch(&self) -> ShardEpoch {
        self.epoch
    }

    /// The last frame known to be durable.
    pub fn durable(&self) -> Lsn {
        self.durable
    }

    /// True if nothing is staged or in flight, and no proof frame is pending.
    pub fn idle(&self) -> bool {
        self.staged.is_empty() && !self.is_flushing() && (!self.settle || self.failed.is_some())
    }

    /// True while frames or a proof are between the start of their write and the end of their sync.
    fn is_flushing(&self) -> bool {
        self.writing.is_some() || self.syncing.is_some() || !self.unsynced.is_empty()
    }

    /// See [`WalStats`].
    pub fn stats(&self) -> WalStats {
        let count = |wanted: fn(Usage) -> bool| self.slots.iter().filter(|slot| wanted(slot.usage)).count() as u32;
        WalStats {
            staged_frames: self.staged.len() as u64,
            staged_bytes: self.staged_bytes,
            in_flight_frames: match self.failed {
                None => self.appended.0 - self.durable.0 - self.staged.len() as u64,
                Some(_) => 0,
            },
            flushes: self.flushes,
            flushed_frames: self.flushed_frames,
            flushed_bytes: self.flushed_bytes,
            slots: self.slots.len() as u32,
            slots_free: count(|usage| usage == Usage::Free),
            slots_held: count(|usage| matches!(usage, Usage::Held { .. } | Usage::Active)),
            slots_lent: count(|usage| matches!(usage, Usage::Lent { .. })),
            preparing_failed: self.preparing_failed.clone(),
            waiting_for_slot: self.waiting_for_slot(),
        }
    }

    /// The underlying disk, for the simulator.
    pub fn disk(&mut self) -> &mut D {
        &mut self.disk
    }

    /// Lends finished slots whose frames are all below `below`, oldest first. A slot qualifies if it was written since
    /// the open and a later frame is durable.
    ///
    /// Only slots beyond the usual number are lent, so the first call lends none and triggers preparation. A lent slot
    /// is not written until it is returned.
    pub fn lend(&mut self, below: Lsn) -> Vec<LentSlot> {
        let mut lent = Vec::new();
        if self.failed.is_some() {
            return lent;
        }
        self.lends = true;
        self.shrink.is_disk_full = false;
        let own = self.full_slots().filter(|slot| slot.usage != Usage::Blank).count();
        let spare = own.saturating_sub(self.options.slot_count as usize);
        let is_wanted = |slot: &Slot| match slot.usage {
            Usage::Held { .. } if slot.pages.is_empty() => false,
            // The newest durable slot is never lent, so recovery finds the WAL's end without reading lent slots.
            Usage::Held { last } => {
                last < below.min(self.durable) && slot.base.0 + slot.pages.len() as u64 == last.next().0
            }
            _ => false,
        };
        let mut wanted: Vec<(Lsn, u32)> =
            self.local_slots().filter(|(_, slot)| is_wanted(slot)).map(|(number, slot)| (slot.base, number)).collect();
        wanted.sort_unstable();
        for (_, number) in wanted.into_iter().take(spare) {
            let slot = &mut self.slots[number as usize];
            let Usage::Held { last } = slot.usage else { continue };
            slot.usage = Usage::Lent { last: Some(last) };
            let pages = std::mem::take(&mut slot.pages);
            let places = (slot.base.0..).zip(pages);
            let body_at = |page: u32| u64::from(page) * PAGE + HEADER_BYTES as u64;
            let frames = places.map(|(lsn, page)| (Lsn(lsn), body_at(page))).collect();
            lent.push(LentSlot { slot: number, frames });
            self.track_usage(number);
        }
        lent
    }

    /// Takes back a lent slot. Nothing may refer to its bytes, even after a power loss.
    pub fn give_back(&mut self, slot: u32) {
        if let Some(state) = self.slots.get_mut(slot as usize)
            && let Usage::Lent { last } = state.usage
        {
            state.usage = match last {
                None => Usage::Blank,
                Some(last) if last < self.trimmed_below => Usage::Free,
                Some(last) => Usage::Held { last },
            };
            self.track_usage(slot);
            self.shrink.retry();
        }
    }

    /// The slots in `at_hand`, in ascending order.
    fn local_slots(&self) -> impl DoubleEndedIterator<Item = (u32, &Slot)> {
        self.at_hand.iter().map(|number| (*number, &self.slots[*number as usize]))
    }

    /// Updates the slot indexes after a slot was lent, returned or resized.
    fn track_usage(&mut self, number: u32) {
        let slot = &self.slots[number as usize];
        let is_cut_down = slot.usage == Usage::Free && slot.bytes <= CUT_BYTES;
        let is_lent = matches!(slot.usage, Usage::Lent { .. });
        for (set, is_in) in [(&mut self.cut_down, is_cut_down), (&mut self.at_hand, !is_cut_down && !is_lent)] {
            if is_in {
                set.insert(number);
            } else {
                set.remove(&number);
            }
        }
    }

    fn fail(&mut self, error: StorageError) {
        if self.failed.is_none() {
            self.failed = Some(error.clone());
            self.done.push_back(WalDone::Failed(error));
        }
        (self.writing, self.syncing) = (None, None);
        self.unsynced.clear();
        self.staged.clear();
        self.staged_bytes = 0;
    }

    fn take(&mut self, lsn: Lsn, body: Bytes) {
        if let Some(error) = &self.failed {
            self.done.push_back(WalDone::Failed(error.clone()));
            return;
        }
        if lsn != self.appended.next() || body.len() > BODY_BYTES_MAX {
            let why = format!(
                "got frame {lsn} of {} bytes, expected frame {} of at most {BODY_BYTES_MAX}",
                body.len(),
                self.appended.next()
            );
            return self.fail(StorageError::Io { name: format!("wal/{:02}", self.options.shard.0), why });
        }
        self.appended = lsn;
        self.settle = false;
        self.staged_bytes += frame::frame_bytes(body.len());
        self.staged.push_back((lsn, body));
    }

    fn trim(&mut self, below: Lsn) {
        // A checkpoint cannot have replaced frames that are not durable.
        let below = below.min(self.durable.next());
        self.trimmed_below = self.trimmed_below.max(below);
        for number in &self.at_hand {
            let slot = &mut self.slots[*number as usize];
            if matches!(slot.usage, Usage::Held { last } if last < self.trimmed_below) {
                slot.usage = Usage::Free;
                slot.pages = Vec::new();
            }
        }
        if planted(Bug::LentSlotRecycled) {
            for number in 0..self.slots.len() as u32 {
                let last = match self.slots[number as usize].usage {
                    Usage::Lent { last } => last,
                    _ => continue,
                };
                if last.is_none_or(|last| last < self.trimmed_below) {
                    self.give_back(number);
                }
            }
        }
    }
}

impl<D: Disk> Wal for LocalWal<D> {
    /// Only stages the operation; `advance` does the writing.
    fn submit(&mut self, op: WalOp) {
        match op {
            WalOp::Append { lsn, body } => self.take(lsn, body),
            WalOp::ReportWritten { through } => {
                self.written_wanted = self.written_wanted.max(through);
                if through <= self.written {
                    self.report_written();
                }
            }
            WalOp::Trim { below } => self.trim(below),
            WalOp::Settle => self.settle = self.marked < self.durable.max(self.appended) && self.failed.is_none(),
            WalOp::Lend { below } => {
                let slots = self.lend(below);
                self.done.push_back(WalDone::Lent { slots });
            }
            WalOp::GiveBack { slot } => self.give_back(slot),
            WalOp::Shrink => {
                self.shrink.is_disk_full = true;
                self.shrink.retry();
            }
        }
    }

    /// Calls `advance` if no completion is waiting.
    fn poll_done(&mut self) -> Option<WalDone> {
        if self.done.is_empty() {
            self.advance();
        }
        self.done.pop_front()
    }
}
