// SPDX-License-Identifier: Apache-2.0
//! The WAL's write path: flushing, switching slots and scheduling slot preparation.
//!
//! Owns: the choice of the next disk operation, and handling its result.
//! Must not know: how the WAL was opened.
//!
//! A flush writes to one slot. If the next frame does not fit, the flush starts a free slot, writing header and frames
//! together once all earlier frames are durable. If no slot is free, one is prepared first. A failed preparation leaves
//! the frames staged; only a failed write or sync *of frames* poisons the WAL.
//!
//! One free slot is kept as a spare, and each slot leaves room for a proof frame. Recovery can therefore copy a whole
//! slot and free the original, even on a full disk.

use super::frame::{self, FrameHeader, FrameKind, FrameLocation, Life, PAGE};
use super::preparation::{CUT_BYTES, ExistingFile, PrepareMode, SlotPreparation};
use super::slot::SlotHeader;
use super::{Flight, FlightStage, LocalWal, Preparing, Slot, Usage};
use crate::disk::{Disk, DiskDone, DiskError, DiskOp, FileName};
use bytes::{Bytes, BytesMut};
use model::Lsn;
use model::crc::crc32c;
use model::planted::{Bug, planted};
use model::storage::{StorageError, WalDone};

/// Size limit of a flush, which bounds its latency and the amount that recovery must copy.
const FLUSH_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Bodies up to this size are copied next to their headers. Larger bodies are written without a copy.
const COPIED_BODY_BYTES_MAX: usize = 16 * 1024;

impl<D: Disk> LocalWal<D> {
    /// Handles disk completions and starts the next flush if none is in flight.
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
        if self.failed.is_none() && (self.told_no_room || has_failed) {
            // Report the shortage early, while frames already submitted still fit into the active slot.
            let is_there = self.free_slot(PAGE).is_some() && !self.waiting_for_slot();
            if is_there == self.told_no_room {
                self.told_no_room = !is_there;
                let active = self.slots.get(self.active as usize).filter(|_| !is_there);
                let left_bytes = active.map_or(0, |slot| slot.bytes.saturating_sub(self.write_at + self.staged_bytes));
                self.done.push_back(WalDone::Room { is_there, left_bytes });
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

    /// Records an error of a handed-out preparation, which its runner will retry. Poll afterwards for a `Room` report.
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
        self.flight.is_none() && !self.fits_active(needed) && self.free_slot(needed).is_none()
    }

    /// True if a frame of this size and a proof fit into the active slot.
    fn fits_active(&self, needed: u64) -> bool {
        self.slots.get(self.active as usize).is_some_and(|slot| self.write_at + needed + PAGE <= slot.bytes)
    }

    /// The first free slot that fits a header and the frame, provided that a spare remains for recovery. No spare is
    /// required while the usual slots are still being prepared.
    fn free_slot(&self, needed: u64) -> Option<u32> {
        let is_free = |slot: &Slot, bytes: u64| slot.usage == Usage::Free && slot.bytes >= bytes;
        let (found, slot) = self.local_slots().find(|(_, slot)| is_free(slot, PAGE + needed))?;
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
        if self.failed.is_some() || self.flight.is_some() {
            return false;
        }
        let Some((_, body)) = self.staged.front() else {
            return (self.settle && self.start_proof()) || self.start_shrinking();
        };
        let needed = frame::frame_bytes(body.len());
        if self.fits_active(needed) {
            self.start_flush(None);
            return true;
        }
        if let Some(slot) = self.free_slot(needed) {
            self.start_flush(Some(slot));
            return true;
        }
        self.preparing_failed.is_none() && self.start_preparing().is_some()
    }

    /// Writes all staged frames that fit into the active slot or the `fresh` one.
    fn start_flush(&mut self, fresh: Option<u32>) {
        let mut writer = FrameWriter::default();
        if let Some(slot) = fresh {
            writer.parts.push(self.begin_slot(slot, self.durable.next(), Lsn(0), self.data_crc));
        }
        let at = if fresh.is_some() { 0 } else { self.write_at };
        let room = self.slots[self.active as usize].bytes;
        let mut bytes = 0;
        let mut frames = 0;
        let mut through = self.durable;
        while let Some((lsn, body)) = self.staged.front() {
            let size = frame::frame_bytes(body.len());
            // A slot sized for one large frame has no page left for a proof.
            let needed = if self.write_at == PAGE { size } else { size + PAGE };
            if self.write_at + needed > room || (frames > 0 && bytes + size > FLUSH_BYTES_MAX) {
                break;
            }
            let (lsn, body) = (*lsn, body.clone());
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
        let tag = self.tag();
        let slot = self.active;
        self.flight =
            Some(Flight { tag, stage: FlightStage::Writing, slot, frames, bytes, through, mark: self.durable });
        self.disk.submit(tag, DiskOp::WriteAt { file: self.slot_file(slot), at, parts });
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
        let facts = [base.0, copies_through.0, u64::from(previous_crc), self.durable.0].map(u64::to_le_bytes);
        let nonce = self.options.nonce ^ u64::from(crc32c(facts.as_flattened()));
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
        match (&mut self.flight, &mut self.preparing) {
            (Some(flight), _) if flight.tag == tag => {
                let flight = *flight;
                self.handle_flush_done(flight, outcome);
            }
            (_, Some(Preparing::Here { preparation, tag: waited })) if *waited == Some(tag) => {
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

    fn handle_flush_done(&mut self, flight: Flight, outcome: Result<DiskDone, DiskError>) {
        let file = self.slot_file(flight.slot);
        if let Err(error) = outcome {
            // Even `NoSpace` is fatal here, because the slot's contents are now unknown.
            let why = error.to_string();
            return self.fail(StorageError::Io { name: file.to_string(), why });
        }
        let left_out = planted(Bug::LostSync) || planted(Bug::SyncLeftOut);
        if flight.stage == FlightStage::Writing && !left_out {
            let tag = self.tag();
            self.flight = Some(Flight { tag, stage: FlightStage::Syncing, ..flight });
            self.disk.submit(tag, DiskOp::Sync { file });
            return;
        }
        self.flight = None;
        self.flushes += 1;
        self.flushed_frames += flight.frames;
        self.flushed_bytes += flight.bytes;
        self.marked = self.marked.max(flight.mark);
        if flight.through > self.durable {
            self.durable = flight.through;
            self.done.push_back(WalDone::Durable { through: flight.through });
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
            self.note_usage(preparation.slot());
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
            let room = count < slots_max || there + bytes <= u64::from(slots_max) * usual;
            if let Some((slot, blank)) = self.local_slots().find(|(_, slot)| slot.usage == Usage::Blank) {
                return Some(PreparationJob::Slot { slot, bytes, there: ExistingFile::Blank(blank.bytes) });
            }
            let cut = self.cut_down.first().copied();
            let slot = cut.unwrap_or(self.slots.len() as u32);
            let there = if cut.is_some() { ExistingFile::Small(CUT_BYTES) } else { ExistingFile::Nothing };
            room.then_some(PreparationJob::Slot { slot, bytes, there })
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
                let last = self.local_slots().rfind(|(_, slot)| is_ready(slot));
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
            self.note_usage(number);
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
