// SPDX-License-Identifier: Apache-2.0
//! The WAL's write path: flushing, switching slots and scheduling slot preparation.
//!
//! Owns: the choice of the next disk operation, and handling its result.
//! Must not know: how the WAL was opened.
//!
//! A flush writes to one slot. If the next frame does not fit, the flush starts a free slot. If no slot is free, one is
//! prepared first. A failed preparation leaves the frames staged; only a failed write or sync *of frames* poisons the
//! WAL.
//!
//! A slot header proves all earlier frames durable. While those frames still sync, only the new slot's frames are
//! written, and the header follows. Recovery ignores frames without their header, so they do not count as written yet.
//! ```text
//! writes   | slot 1 | slot 2, frames |    | header 2 | slot 3, frames |    | header 3 |
//! syncs             | slot 1              |          | slot 2              |          | slot 3
//! ```
//!
//! One free slot is kept as a spare, and each slot leaves room for a proof frame. Recovery can therefore copy a whole
//! slot and free the original, even on a full disk.

use super::frame::{self, FrameHeader, FrameKind, FrameLocation, Life, PAGE};
use super::preparation::{CUT_BYTES, ExistingFile, PrepareMode, SlotPreparation};
use super::slot::SlotHeader;
use super::{Flush, LocalWal, Preparing, Slot, Usage, Write};
use crate::disk::{Disk, DiskDone, DiskError, DiskOp, FileName};
use bytes::{Bytes, BytesMut};
use model::Lsn;
use model::crc::crc32c;
use model::planted::{Bug, planted};
use model::storage::{StorageError, WalDone};

/// Size limit of a write, which bounds its latency.
const FLUSH_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Bodies up to this size are copied next to their headers. Larger bodies are written without a copy.
const COPIED_BODY_BYTES_MAX: usize = 16 * 1024;

impl<D: Disk> LocalWal<D> {
    /// Handles disk completions and starts every operation that may start.
    pub fn advance(&mut self) {
        loop {
            while let Some((tag, outcome)) = self.disk.poll_done() {
                self.handle_done(tag, outcome);
            }
            if !self.start_next() {
                break;
            }
        }
        let has_failed = matches!(self.preparing_failed, Some(StorageError::NoSpace { .. }));
        if self.failed.is_none() && (self.told_no_capacity || has_failed) {
            // Report the shortage early, while frames already submitted still fit into the active slot.
            let is_there = self.free_slot(PAGE).is_some() && !self.waiting_for_slot();
            if is_there == self.told_no_capacity {
                self.told_no_capacity = !is_there;
                let active = self.slots.get(self.active as usize).filter(|_| !is_there);
                let left_bytes = active.map_or(0, |slot| slot.bytes.saturating_sub(self.write_at + self.staged_bytes));
                self.done.push_back(WalDone::Capacity { is_there, left_bytes });
            }
        }
    }

    /// Prepares up to 1 MiB of a slot and returns true if more work remains. Call it when the WAL is idle. A call after
    /// a failure retries.
    pub fn prepare_step(&mut self) -> bool {
        self.preparing_failed = None;
        let mut synced = false;
        while !synced && matches!(self.preparing, None | Some(Preparing::Here { tag: None, .. })) {
            match self.start_preparing() {
                None => return false,
                Some(is_sync) => synced = is_sync,
            }
            self.advance();
            if self.preparing_failed.is_some() {
                return true;
            }
        }
        match self.preparing {
            None => self.wanted_preparation().is_some(),
            Some(Preparing::Here { .. }) => true,
            Some(Preparing::Away { .. }) => false,
        }
    }

    /// Hands out the next preparation, to run on another disk handle and return with `give_preparation`.
    pub fn take_preparation(&mut self) -> Option<SlotPreparation> {
        if self.failed.is_some() {
            return None;
        }
        let preparation = match self.preparing.take() {
            None => self.next_preparation()?,
            Some(Preparing::Here { preparation, tag: None }) => preparation,
            under_way => {
                self.preparing = under_way;
                return None;
            }
        };
        self.preparing = Some(Preparing::Away { slot: preparation.slot() });
        Some(preparation)
    }

    /// Records an error of a handed-out preparation, which its runner will retry.
    /// Poll afterwards for a `Capacity` report.
    pub fn preparation_fails(&mut self, error: StorageError) {
        self.preparing_failed = Some(error);
    }

    /// Takes back a preparation, finished or not. Poll afterwards, because frames may be waiting for the slot.
    pub fn give_preparation(&mut self, preparation: SlotPreparation) {
        if !matches!(self.preparing, Some(Preparing::Away { slot }) if slot == preparation.slot()) {
            return;
        }
        if preparation.ready() {
            self.prepared(&preparation);
        } else {
            self.preparing = Some(Preparing::Here { preparation, tag: None });
        }
    }

    /// True if staged frames wait because no slot can take them.
    pub(super) fn waiting_for_slot(&self) -> bool {
        let Some((_, body)) = self.staged.front() else { return false };
        let needed = frame::frame_bytes(body.len());
        !self.is_flushing() && !self.fits_active(needed) && self.free_slot(needed).is_none()
    }

    /// True if a frame of this size and a proof fit into the active slot.
    fn fits_active(&self, needed: u64) -> bool {
        self.slots.get(self.active as usize).is_some_and(|slot| self.write_at + needed + PAGE <= slot.bytes)
    }

    /// The first free slot that fits a header and the frame, provided that a spare remains for recovery. No spare is
    /// required while the usual slots are still being prepared.
    fn free_slot(&self, needed: u64) -> Option<u32> {
        let is_free = |slot: &Slot, bytes: u64| slot.usage == Usage::Free && slot.bytes >= bytes;
        let (found, slot) =
            self.local_slots().find(|(number, slot)| is_free(slot, PAGE + needed) && *number != self.anchor)?;
        let kept_bytes = slot.bytes.min(self.options.slot_bytes);
        let is_kept = self.local_slots().any(|(number, slot)| number != found && is_free(slot, kept_bytes));
        (is_kept || self.full_slots().count() < self.options.slot_count as usize).then_some(found)
    }

    /// The slots that are neither lent nor shrunk.
    pub(super) fn full_slots(&self) -> impl Iterator<Item = &Slot> {
        self.local_slots().map(|(_, slot)| slot).filter(|slot| slot.bytes > CUT_BYTES && slot.usage != Usage::Shrinking)
    }

    /// Starts the next disk operation. Returns false if there is none.
    fn start_next(&mut self) -> bool {
        self.failed.is_none() && (self.start_sync() || self.start_write())
    }

    /// Syncs the oldest written frames, once their slot has its header.
    fn start_sync(&mut self) -> bool {
        let may_start = self.syncing.is_none();
        let headless = self.late_header.as_ref().map(|_| self.active);
        let Some(flush) = self.unsynced.pop_front_if(|flush| may_start && Some(flush.slot) != headless) else {
            return false;
        };
        if planted(Bug::LostSync) || planted(Bug::SyncLeftOut) {
            self.synced(flush);
            return true;
        }
        let tag = self.tag();
        self.syncing = Some((tag, flush));
        self.disk.submit(tag, DiskOp::Sync { file: self.slot_file(flush.slot) });
        true
    }

    /// Starts the next write, or a step that needs a WAL at rest.
    fn start_write(&mut self) -> bool {
        if self.writing.is_some() {
            return false;
        }
        if let Some(header) = &self.late_header
            && (self.durable.next() == self.slots[self.active as usize].base || planted(Bug::HeaderBeforeSync))
        {
            self.submit_write(0, vec![header.clone()], Write::LateHeader);
            return true;
        }
        let is_flushing = self.is_flushing();
        let Some((first, body)) = self.staged.front() else {
            return !is_flushing && ((self.settle && self.start_proof()) || self.start_shrinking());
        };
        let first = *first;
        let needed = frame::frame_bytes(body.len());
        if is_flushing && !self.may_overlap(first) {
            return false;
        }
        if self.fits_active(needed) {
            self.start_flush(first, None);
            return true;
        }
        if self.late_header.is_none()
            && let Some(slot) = self.free_slot(needed)
        {
            self.start_flush(first, Some(slot));
            return true;
        }
        !is_flushing && self.preparing_failed.is_none() && self.start_preparing().is_some()
    }

    /// True if the staged frames, from `first` on, are worth a write of their own while a sync runs.
    fn may_overlap(&self, first: Lsn) -> bool {
        let pays = self.written_wanted >= first || self.staged_bytes >= self.options.overlap_bytes_min();
        // Recovery takes a frame behind a broken proof for damage, so a proof is synced before any later write.
        pays && self.syncing.is_none_or(|(_, flush)| flush.frames > 0)
    }

    /// Writes all staged frames that fit into the active slot or the `fresh` one.
    fn start_flush(&mut self, first: Lsn, fresh: Option<u32>) {
        let mut writer = FrameWriter::default();
        let mut at = self.write_at;
        if let Some(slot) = fresh {
            let header = self.begin_slot(slot, first, Lsn(0), self.data_crc);
            if self.is_flushing() {
                (at, self.late_header) = (PAGE, Some(header));
            } else {
                at = 0;
                writer.parts.push(header);
            }
        }
        let capacity = self.slots[self.active as usize].bytes;
        let mut bytes = 0;
        let mut frames = 0;
        let mut through = self.durable;
        while let Some((lsn, body)) = self.staged.front() {
            let size = frame::frame_bytes(body.len());
            // A slot sized for one large frame has no page left for a proof.
            let needed = if self.write_at == PAGE { size } else { size + PAGE };
            if self.write_at + needed > capacity || (frames > 0 && bytes + size > FLUSH_BYTES_MAX) {
                break;
            }
            let lsn = *lsn;
            let body = body.clone();
            self.staged.pop_front();
            self.put_frame(&mut writer, FrameKind::Data, lsn, body);
            self.staged_bytes -= size;
            bytes += size;
            frames += 1;
            through = lsn;
        }
        self.submit_flush(at, writer.finish(), frames, bytes, through);
    }

    /// Writes a proof frame, which carries only the durable mark.
    fn start_proof(&mut self) -> bool {
        self.settle = false;
        if self.marked >= self.durable {
            return false;
        }
        let mut writer = FrameWriter::default();
        let mut at = self.write_at;
        if !self.fits_active(0) {
            // A proof may use a free slot, but does not justify preparing one.
            let Some(slot) = self.free_slot(PAGE) else { return false };
            at = 0;
            writer.parts.push(self.begin_slot(slot, self.durable.next(), Lsn(0), self.data_crc));
        }
        self.put_frame(&mut writer, FrameKind::Proof, self.durable, Bytes::new());
        self.submit_flush(at, writer.finish(), 0, PAGE, self.durable);
        true
    }

    fn submit_flush(&mut self, at: u64, parts: Vec<Bytes>, frames: u64, bytes: u64, through: Lsn) {
        let flush = Flush { slot: self.active, frames, bytes, through, mark: self.durable };
        self.submit_write(at, parts, Write::Frames(flush));
    }

    fn submit_write(&mut self, at: u64, parts: Vec<Bytes>, write: Write) {
        let tag = self.tag();
        self.writing = Some((tag, write));
        self.disk.submit(tag, DiskOp::WriteAt { file: self.slot_file(self.active), at, parts });
    }

    /// Makes `slot` the active slot and returns its header page.
    pub(super) fn begin_slot(&mut self, slot: u32, base: Lsn, copies_through: Lsn, previous_crc: u32) -> Bytes {
        if let Some(old) = self.slots.get_mut(self.active as usize)
            && old.usage == Usage::Active
        {
            let last = Lsn(base.0 - 1);
            old.usage = if last < self.trimmed_below { Usage::Free } else { Usage::Held { last } };
        }
        let turn = self.active_life.turn.saturating_add(1);
        // An interrupted open may leave copies but no header, so the next open reuses its epoch. Mixing in these values
        // keeps the lives distinct even with a fixed nonce, as in tests.
        let details = [base.0, copies_through.0, u64::from(previous_crc), self.durable.0].map(u64::to_le_bytes);
        let nonce = self.options.nonce ^ u64::from(crc32c(details.as_flattened()));
        self.active_life = Life { epoch: self.epoch, turn, nonce };
        let state = &mut self.slots[slot as usize];
        (state.usage, state.base, state.pages) = (Usage::Active, base, Vec::new());
        let (page, crc) = SlotHeader {
            cluster_id: self.options.cluster_id,
            shard: self.options.shard,
            slot,
            life: self.active_life,
            base,
            copies_through,
            previous_crc,
            slot_bytes: state.bytes,
        }
        .encode();
        self.active = slot;
        self.write_at = PAGE;
        self.chain_crc = crc;
        page
    }

    /// Adds a frame to the pending write at `write_at`.
    pub(super) fn put_frame(&mut self, writer: &mut FrameWriter, kind: FrameKind, lsn: Lsn, body: Bytes) {
        let header = FrameHeader {
            kind,
            shard: self.options.shard,
            body_bytes: body.len() as u32,
            life: self.active_life,
            lsn,
            durable: self.durable,
            previous_crc: self.chain_crc,
        };
        let place = FrameLocation { cluster_id: &self.options.cluster_id, slot: self.active, at: self.write_at };
        let (head, crc) = frame::encode(&header, place, &body);
        self.write_at += frame::frame_bytes(body.len());
        self.chain_crc = crc;
        if kind == FrameKind::Data {
            self.data_crc = crc;
            if let Some(slot) = self.slots.get_mut(self.active as usize) {
                slot.pages.push((place.at / PAGE) as u32);
            }
        }
        writer.put(&head, body);
    }

    fn handle_done(&mut self, tag: u64, outcome: Result<DiskDone, DiskError>) {
        if self.failed.is_some() {
            return;
        }
        if let Some((_, write)) = self.writing.take_if(|(own, _)| *own == tag) {
            return match outcome {
                Ok(_) => self.wrote(write),
                Err(error) => self.poison(self.active, &error),
            };
        }
        if let Some((_, flush)) = self.syncing.take_if(|(own, _)| *own == tag) {
            return match outcome {
                Ok(_) => self.synced(flush),
                Err(error) => self.poison(flush.slot, &error),
            };
        }
        match &mut self.preparing {
            Some(Preparing::Here { preparation, tag: waited }) if *waited == Some(tag) => {
                *waited = None;
                match preparation.handle_done(outcome) {
                    Ok(()) if preparation.ready() => {
                        if let Some(Preparing::Here { preparation, .. }) = self.preparing.take() {
                            self.prepared(&preparation);
                        }
                    }
                    Ok(()) => {}
                    Err(error) => self.preparing_failed = Some(error),
                }
            }
            _ => self.handle_shrink_done(tag, outcome),
        }
    }

    /// Even `NoSpace` is fatal here, because the slot's contents are now unknown.
    fn poison(&mut self, slot: u32, error: &DiskError) {
        self.fail(StorageError::Io { name: self.slot_file(slot).to_string(), why: error.to_string() });
    }

    fn wrote(&mut self, write: Write) {
        match (write, self.unsynced.back_mut()) {
            (Write::LateHeader, _) => self.late_header = None,
            (Write::Frames(flush), Some(last)) if last.slot == flush.slot => {
                *last = Flush { frames: last.frames + flush.frames, bytes: last.bytes + flush.bytes, ..flush };
            }
            (Write::Frames(flush), _) => self.unsynced.push_back(flush),
        }
        if let (None, Some(last)) = (&self.late_header, self.unsynced.back()) {
            self.written = last.through;
            self.report_written();
        }
    }

    /// Reports newly written frames, for as long as a request is open.
    pub(super) fn report_written(&mut self) {
        let told = self.written_told.max(self.durable);
        if self.written_wanted > told && self.written > told && self.failed.is_none() {
            self.written_told = self.written;
            self.done.push_back(WalDone::Written { through: self.written });
        }
    }

    fn synced(&mut self, flush: Flush) {
        self.anchor = flush.slot;
        self.flushes += 1;
        self.flushed_frames += flush.frames;
        self.flushed_bytes += flush.bytes;
        self.marked = self.marked.max(flush.mark);
        if flush.through > self.durable {
            self.durable = flush.through;
            self.done.push_back(WalDone::Durable { through: flush.through });
        }
    }

    /// Starts the next preparation step. Returns `Some(true)` for a sync.
    fn start_preparing(&mut self) -> Option<bool> {
        if self.failed.is_some() {
            return None;
        }
        if self.preparing.is_none() {
            let preparation = self.next_preparation()?;
            self.preparing = Some(Preparing::Here { preparation, tag: None });
        }
        let step_tag = self.tag();
        let Some(Preparing::Here { preparation, tag: tag @ None }) = &mut self.preparing else { return None };
        let op = preparation.next_op()?;
        let is_sync = matches!(op, DiskOp::Sync { .. } | DiskOp::SyncDir { .. });
        *tag = Some(step_tag);
        self.disk.submit(step_tag, op);
        Some(is_sync)
    }

    /// Creates the next needed preparation, if any.
    fn next_preparation(&mut self) -> Option<SlotPreparation> {
        let wanted = self.wanted_preparation()?;
        let preparation = match wanted {
            PreparationJob::Slot { slot, bytes, there } => {
                let usual = self.options.slot_count + self.to_lend();
                let missing = usual.saturating_sub(self.full_slots().count() as u32);
                let is_last = slot as usize == self.slots.len();
                self.preparation(slot, bytes, there).together(if is_last { missing } else { 1 })
            }
            PreparationJob::CutDown { slot } => SlotPreparation::cut_down(self.blank_header(slot, 0)),
        };
        if let Some(known) = self.slots.get_mut(preparation.slot() as usize) {
            known.usage = Usage::Blank;
            self.track_usage(preparation.slot());
        }
        Some(preparation)
    }

    /// Number of extra slots to keep for lending.
    fn to_lend(&self) -> u32 {
        if self.lends && !self.shrink.is_disk_full { self.options.slots_to_lend() } else { 0 }
    }

    /// Chooses the next preparation, in order of priority:
    /// 1. A slot large enough for the waiting frame.
    /// 2. The usual slots and those for lending.
    /// 3. One more slot if trims lag.
    /// 4. Shrinking the last free slot, if returned slots have left far too many.
    fn wanted_preparation(&self) -> Option<PreparationJob> {
        let usual = self.options.slot_bytes;
        let there: u64 = self.full_slots().map(|slot| slot.bytes).sum();
        let count = self.full_slots().count() as u32;
        let unprepared = |slots_max: u32, bytes: u64| {
            // Slots created for a smaller tail count by their size, not as one each.
            let capacity = count < slots_max || there + bytes <= u64::from(slots_max) * usual;
            if let Some((slot, blank)) = self.local_slots().find(|(_, slot)| slot.usage == Usage::Blank) {
                return Some(PreparationJob::Slot { slot, bytes, there: ExistingFile::Blank(blank.bytes) });
            }
            let cut = self.cut_down.first().copied();
            let slot = cut.unwrap_or(self.slots.len() as u32);
            let there = if cut.is_some() { ExistingFile::Small(CUT_BYTES) } else { ExistingFile::Nothing };
            capacity.then_some(PreparationJob::Slot { slot, bytes, there })
        };
        if self.waiting_for_slot() {
            let needed = PAGE + self.staged.front().map_or(0, |(_, body)| frame::frame_bytes(body.len()));
            // Grow a free slot that is too small for this frame.
            let is_small = |slot: &Slot| slot.usage == Usage::Free && slot.bytes < needed;
            if let Some((number, slot)) = self.local_slots().find(|(_, slot)| is_small(slot)) {
                let there = ExistingFile::Small(slot.bytes);
                return Some(PreparationJob::Slot { slot: number, bytes: needed.max(usual), there });
            }
            return unprepared(self.options.slot_count_max, needed.max(usual));
        }
        if let Some(wanted) = unprepared(self.options.slot_count + self.to_lend(), usual) {
            return Some(wanted);
        }
        let is_ready = |slot: &Slot| slot.usage == Usage::Free && slot.bytes > CUT_BYTES;
        let slots_max = self.options.slot_count_max;
        match self.local_slots().filter(|(_, slot)| is_ready(slot)).count() {
            0 | 1 => unprepared(slots_max, usual),
            ready if ready > slots_max as usize => {
                let last = self.local_slots().rfind(|(number, slot)| is_ready(slot) && *number != self.anchor);
                last.map(|(slot, _)| PreparationJob::CutDown { slot })
            }
            _ => None,
        }
    }

    pub(super) fn preparation(&self, slot: u32, bytes: u64, there: ExistingFile) -> SlotPreparation {
        let is_lent = self.at_hand.len() + self.cut_down.len() < self.slots.len();
        let how = if self.lends || is_lent { PrepareMode::Allocate } else { PrepareMode::Fill };
        SlotPreparation::new(self.blank_header(slot, super::slot::whole_pages(bytes)), there, how)
    }

    pub(super) fn blank_header(&self, slot: u32, slot_bytes: u64) -> SlotHeader {
        SlotHeader {
            cluster_id: self.options.cluster_id,
            shard: self.options.shard,
            slot,
            life: Life::NONE,
            base: Lsn(0),
            copies_through: Lsn(0),
            previous_crc: 0,
            slot_bytes,
        }
    }

    /// Registers the slots of a finished preparation.
    pub(super) fn prepared(&mut self, preparation: &SlotPreparation) {
        self.preparing = None;
        self.preparing_failed = None;
        for (number, is_ready) in preparation.slots() {
            let made = match is_ready {
                true => Slot::new(preparation.slot_bytes(), Usage::Free),
                false => Slot::new(0, Usage::Blank),
            };
            match self.slots.get_mut(number as usize) {
                Some(known) => *known = made,
                None => self.slots.push(made),
            }
            self.track_usage(number);
        }
    }

    pub(super) fn slot_file(&self, slot: u32) -> FileName {
        FileName::WalSlot { shard: self.options.shard, slot }
    }

    pub(super) fn tag(&mut self) -> u64 {
        self.next_tag += 1;
        self.next_tag
    }
}

/// The next preparation job.
#[derive(Clone, Copy, Debug)]
enum PreparationJob {
    /// Prepare this slot at this size, from its existing state.
    Slot { slot: u32, bytes: u64, there: ExistingFile },
    /// Shrink a surplus slot.
    CutDown { slot: u32 },
}

/// Collects consecutive frames as buffers for one vectored write.
#[derive(Default)]
pub(super) struct FrameWriter {
    pub(super) parts: Vec<Bytes>,
    gathered: BytesMut,
}

impl FrameWriter {
    fn put(&mut self, head: &[u8; frame::HEADER_BYTES], body: Bytes) {
        let size = frame::frame_bytes(body.len()) as usize;
        self.gathered.extend_from_slice(head);
        let padding = size - head.len() - body.len();
        if body.len() <= COPIED_BODY_BYTES_MAX {
            self.gathered.extend_from_slice(&body);
        } else {
            self.parts.push(self.gathered.split().freeze());
            self.parts.push(body);
        }
        self.gathered.resize(self.gathered.len() + padding, 0);
    }

    pub(super) fn finish(mut self) -> Vec<Bytes> {
        if !self.gathered.is_empty() {
            self.parts.push(self.gathered.freeze());
        }
        self.parts
    }
}
