// SPDX-License-Identifier: Apache-2.0
//! Opens a WAL, and makes all recovered frames durable before returning them.
//!
//! Owns: the first slot of a new epoch, and which frames are copied into it.
//! Must not know: how frames are read (`scan.rs`) or appended (`writer.rs`).
//!
//! After `kill -9`, the page cache may still show frames that were never synced. Serving them would let a power loss
//! revoke records that clients have seen. Every open therefore starts a fresh slot with a new epoch, copies all
//! unproven frames, syncs, and syncs a proof frame. The older slots stay authoritative until the copies are complete.
//!
//! Each restart without a spill uses up a slot. To survive repeated restarts, the copy starts further back when that
//! frees old slots cheaply.

use super::frame::{self, FrameKind, Life, PAGE};
use super::preparation::ExistingFile;
use super::scan::{UnprovenPage, WalScan, WalScanRequest, corrupt, scan};
use super::slot::SlotPage;
use super::writer::FrameWriter;
use super::{LocalWal, Slot, Usage, WalOpenError, WalOptions};
use crate::disk::{DirName, Disk, DiskOp, run};
use bytes::Bytes;
use model::planted::{Bug, planted};
use model::storage::WalOpened;
use model::{Lsn, ShardEpoch};
use std::collections::{BTreeSet, VecDeque};

impl<D: Disk> LocalWal<D> {
    /// Opens a shard's WAL and returns the frames from `from` on, all of them durable. Prepares only one slot;
    /// [`LocalWal::prepare_step`] prepares the rest.
    pub fn open(mut disk: D, options: WalOptions, from: Lsn) -> Result<(LocalWal<D>, WalOpened), WalOpenError> {
        let found = LocalWal::read(&mut disk, &options, from)?;
        LocalWal::resume(disk, options, from, found)
    }

    /// The first half of [`LocalWal::open`], which changes nothing.
    pub fn read(disk: &mut D, options: &WalOptions, from: Lsn) -> Result<WalScan, WalOpenError> {
        let request = WalScanRequest {
            shard: options.shard,
            cluster_id: options.cluster_id,
            from: from.max(Lsn(1)),
            may_be_new: options.may_create,
            lent: &options.lent,
        };
        scan(disk, request)
    }

    /// The second half of [`LocalWal::open`]. `found` comes from [`LocalWal::read`] with the same arguments.
    pub fn resume(
        mut disk: D,
        options: WalOptions,
        from: Lsn,
        found: WalScan,
    ) -> Result<(LocalWal<D>, WalOpened), WalOpenError> {
        let from = from.max(Lsn(1));
        if !found.slots.is_empty() {
            // A visible name may not be durable, if the last run died before syncing the directory.
            let dir = DirName::Wal(options.shard);
            run(&mut disk, DiskOp::SyncDir { dir }).map_err(|error| WalOpenError::Storage(error.on(dir)))?;
        }
        if let Some(missing) = options.lent.range(found.slots.len() as u32..).next() {
            let why = "the file is missing, but a segment needs its records".into();
            return Err(corrupt(options.shard, *missing, 0, why));
        }
        let Some(epoch) = found.epoch_max.max(options.epoch_min).0.checked_add(1) else {
            return Err(corrupt(options.shard, 0, 0, "the epoch counter is exhausted".into()));
        };
        let mut wal = LocalWal {
            disk,
            epoch: ShardEpoch(epoch),
            slots: usages(&found, &options),
            at_hand: BTreeSet::new(),
            cut_down: BTreeSet::new(),
            active: u32::MAX,
            active_life: Life::NONE,
            write_at: 0,
            chain_crc: 0,
            data_crc: 0,
            staged: VecDeque::new(),
            staged_bytes: 0,
            appended: found.end,
            durable: found.proven.min(found.end),
            marked: Lsn(0),
            trimmed_below: from,
            settle: false,
            lends: false,
            shrink: Default::default(),
            written: found.end,
            written_told: found.end,
            written_wanted: Lsn(0),
            writing: None,
            syncing: None,
            unsynced: VecDeque::new(),
            late_header: None,
            anchor: u32::MAX,
            preparing: None,
            preparing_failed: None,
            told_no_capacity: false,
            failed: None,
            done: VecDeque::new(),
            next_tag: 0,
            flushes: 0,
            flushed_frames: 0,
            flushed_bytes: 0,
            options,
        };
        for slot in 0..wal.slots.len() as u32 {
            wal.track_usage(slot);
        }
        // The fresh slot may overwrite a slot that is free only because of this page. A power loss could then take
        // both, and acknowledged frames with them. A sync alone is not enough: a failed sync leaves the page clean.
        if let Some(UnprovenPage { slot, at, bytes }) = &found.unproven_page {
            wal.write_and_sync(*slot, *at, vec![bytes.clone()])?;
        }
        wal.begin_life(&found)?;
        let copied_forward = found.end.0.saturating_sub(in_place(&found).0.max(from.0 - 1));
        let opened = WalOpened {
            epoch: wal.epoch,
            next: found.end.next(),
            copied_forward,
            torn_at: found.torn_at.map(|(file, at)| (file.to_string(), at)),
            frames: found.frames.into_iter().map(|frame| (frame.lsn, frame.body)).collect(),
        };
        Ok((wal, opened))
    }

    /// Starts a fresh slot and copies the required and the worthwhile frames into it.
    fn begin_life(&mut self, found: &WalScan) -> Result<(), WalOpenError> {
        let mut first = copy_from(found, &self.slots, &self.options);
        if planted(Bug::RecoveredUnsynced) {
            first = found.end.next();
        }
        let kept = found.frames.partition_point(|frame| frame.lsn < first);
        let copies = &found.frames[kept..];
        // Header, copies, proof.
        let needed = 2 * PAGE + copies.iter().map(|frame| frame::frame_bytes(frame.body.len())).sum::<u64>();
        let slot = self.fresh_slot(needed)?;

        let previous_crc = kept.checked_sub(1).map_or(0, |before| found.frames[before].crc);
        let copies_through = copies.last().map_or(Lsn(0), |frame| frame.lsn);
        let mut writer = FrameWriter::default();
        // The copies' durable mark covers only what was proven before this open.
        writer.parts.push(self.begin_slot(slot, first, copies_through, previous_crc));
        self.data_crc = previous_crc;
        for frame in copies {
            self.put_frame(&mut writer, FrameKind::Data, frame.lsn, frame.body.clone());
        }
        self.write_and_sync(slot, 0, writer.finish())?;
        (self.durable, self.anchor) = (found.end, slot);
        self.marked = Lsn(first.0 - 1);
        if !copies.is_empty() {
            let mut writer = FrameWriter::default();
            let at = self.write_at;
            self.put_frame(&mut writer, FrameKind::Proof, found.end, Bytes::new());
            self.write_and_sync(slot, at, writer.finish())?;
            self.marked = found.end;
        }
        // The old slots no longer need to keep the copied frames.
        for slot in &mut self.slots {
            if let Usage::Held { last } = &mut slot.usage {
                *last = (*last).min(Lsn(first.0 - 1));
            }
        }
        for found in &found.slots {
            let usage = &mut self.slots[found.slot as usize].usage;
            if matches!(usage, Usage::Held { .. }) && found.holds.is_none_or(|(begin, _)| begin >= first) {
                *usage = Usage::Free;
                self.track_usage(found.slot);
            }
        }
        Ok(())
    }

    /// Finds or prepares a free slot of at least `needed` bytes.
    fn fresh_slot(&mut self, needed: u64) -> Result<u32, WalOpenError> {
        let usable = |slot: &Slot| slot.usage == Usage::Free && slot.bytes >= needed;
        if let Some(slot) = self.slots.iter().position(usable) {
            return Ok(slot as u32);
        }
        let usual = match self.slots.is_empty() {
            true => self.options.first_slot_bytes(),
            false => self.options.slot_bytes,
        };
        let bytes = needed.max(usual);
        let free = self.slots.iter().position(|slot| slot.usage == Usage::Free);
        let blank = self.slots.iter().position(|slot| slot.usage == Usage::Blank);
        let mut preparation = match (free, blank) {
            (Some(slot), _) => self.preparation(slot as u32, bytes, ExistingFile::Small(self.slots[slot].bytes)),
            (None, Some(slot)) => self.preparation(slot as u32, bytes, ExistingFile::Blank(self.slots[slot].bytes)),
            // Exceed `slot_count_max` if necessary, because that limit must not fail startup.
            (None, None) => self.preparation(self.slots.len() as u32, bytes, ExistingFile::Nothing),
        };
        while !preparation.step(&mut self.disk).map_err(WalOpenError::Storage)? {}
        self.prepared(&preparation);
        Ok(preparation.slot())
    }

    fn write_and_sync(&mut self, slot: u32, at: u64, parts: Vec<Bytes>) -> Result<(), WalOpenError> {
        let file = self.slot_file(slot);
        run(&mut self.disk, DiskOp::WriteAt { file, at, parts })
            .and_then(|_| run(&mut self.disk, DiskOp::Sync { file }))
            .map_err(|error| WalOpenError::Storage(error.on(file)))?;
        Ok(())
    }
}

/// The last frame that is durable in its current location.
fn in_place(found: &WalScan) -> Lsn {
    let seen = found.seen_from.map_or(Lsn(u64::MAX), |from| Lsn(from.0.saturating_sub(1)));
    found.proven.min(found.end).min(seen)
}

/// The usage of each slot before the fresh slot is started.
fn usages(found: &WalScan, options: &WalOptions) -> Vec<Slot> {
    let life = |page: &Option<SlotPage>| match page {
        Some(SlotPage::Header(header, _)) => header.life,
        _ => Life::NONE,
    };
    let youngest = found.slots.iter().map(|slot| life(&slot.page)).max().filter(|life| *life != Life::NONE);
    found
        .slots
        .iter()
        .map(|slot| {
            let usage = match (&slot.page, slot.holds) {
                _ if options.lent.contains(&slot.slot) => Usage::Lent { last: None },
                (_, Some((_, last))) => Usage::Held { last },
                // Until a newer slot is durable, the anchor proves where the WAL ends, and the youngest slot which
                // epoch it has reached. They differ after an interrupted open.
                _ if found.anchor == Some(slot.slot) => Usage::Held { last: found.end },
                (page, None) if Some(life(page)) == youngest => Usage::Held { last: found.end },
                (page @ Some(SlotPage::Header(..)), None) if found.seen_from.is_some() && life(page) != Life::NONE => {
                    Usage::Held { last: found.end }
                }
                (Some(SlotPage::Header(..)), None) => Usage::Free,
                // The blocks exist, so a damaged header does not prevent reuse.
                (_, None) if slot.bytes >= options.slot_bytes && matches!(slot.page, Some(SlotPage::Bad(_))) => {
                    Usage::Free
                }
                _ => Usage::Blank,
            };
            // The scan has checked that the file is as long as its header states.
            let bytes = match &slot.page {
                Some(SlotPage::Header(header, _)) => header.slot_bytes,
                _ => slot.bytes,
            };
            Slot::new(bytes, usage)
        })
        .collect()
}

/// The first frame to copy: the first unproven frame, or the start of an older slot if the copy stays small. The size
/// budget grows as free slots run out.
fn copy_from(found: &WalScan, slots: &[Slot], options: &WalOptions) -> Lsn {
    let first_read = found.frames.first().map_or(found.end.next(), |frame| frame.lsn);
    let unproven = in_place(found).next().max(first_read);
    let free = slots.iter().filter(|slot| slot.usage == Usage::Free).count() as u64;
    let capacity = options.slot_bytes.saturating_sub(2 * PAGE);
    let worth = if free * 2 >= u64::from(options.slot_count) {
        capacity / 16
    } else if free >= 2 {
        capacity / 2
    } else {
        capacity
    };
    let mut first = unproven;
    let mut bytes = 0;
    for frame in found.frames.iter().rev() {
        bytes += frame::frame_bytes(frame.body.len());
        if bytes > worth {
            break;
        }
        let begins_slot = found.slots[frame.slot as usize].holds.is_some_and(|(begin, _)| begin == frame.lsn);
        if begins_slot && frame.lsn < first {
            first = frame.lsn;
        }
    }
    first
}
