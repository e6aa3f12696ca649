// SPDX-License-Identifier: Apache-2.0
//! Reads a shard's slots and determines the contents of its WAL, without changing anything.
//!
//! Owns: the rules below, which docs/internals/wal.md illustrates.
//! Must not know: how the WAL resumes (`recovery.rs`), or what bodies mean.
//!
//! - Slots are ordered by life. A slot holds the frames from its base up to the next newer slot's base; its later
//!   frames are superseded.
//! - A slot of copies counts only once the copies are known to be synced: a proof follows them. Their own marks
//!   describe only the old locations, which a counted slot frees. A newer slot proves nothing about them, because it
//!   may continue the originals.
//! - That proof can rot when the old locations are already reused, and versions before 0.3.0 could lose it. If the WAL
//!   is otherwise incomplete, unproven copies therefore count, and are copied again before any slot is freed.
//! - A frame continues the WAL if it directly follows its predecessor in the same life, repeats that checksum, and has
//!   the next number.
//! - A frame is proven durable by a valid frame's durable mark, by a valid slot header's base, or by the checkpoint.
//! - A WAL that ends before the proven frames is corrupt, and the scan fails with file and position. Anything after a
//!   later end was never acknowledged, and is truncated as torn.

use super::WalOpenError;
use super::frame::{self, Frame, FrameFault, FrameKind, FrameLocation, Life, PAGE};
use super::slot::{self, SlotHeader, SlotPage};
use crate::disk::{DirName, Disk, FileName, list, read_all};
use bytes::Bytes;
use model::planted::{Bug, planted};
use model::{Corrupt, Lsn, ShardEpoch, ShardId};
use std::collections::BTreeSet;

/// A recovered frame and its slot.
#[derive(Clone, Debug)]
pub struct RecoveredFrame {
    pub lsn: Lsn,
    pub body: Bytes,
    pub crc: u32,
    pub slot: u32,
}

/// The state of one slot on disk.
#[derive(Clone, Debug)]
pub struct SlotFound {
    pub slot: u32,
    /// Size of the file, in whole pages.
    pub bytes: u64,
    /// `None` for a lent slot, because reading thousands of headers would delay startup.
    pub page: Option<SlotPage>,
    /// The range of needed frames in the slot. The slot must be kept until they are trimmed or copied.
    pub holds: Option<(Lsn, Lsn)>,
}

/// The contents of a WAL.
#[derive(Debug)]
pub struct WalScan {
    pub slots: Vec<SlotFound>,
    /// From `from` to `end`, without holes.
    pub frames: Vec<RecoveredFrame>,
    pub end: Lsn,
    /// Everything up to here was proven durable.
    pub proven: Lsn,
    /// Frames from here on may exist only as unsynced copies. No used slot may be reused until they are copied again.
    pub seen_from: Option<Lsn>,
    pub epoch_max: ShardEpoch,
    pub torn_at: Option<(FileName, u64)>,
    /// The newest slot that counts. It shows where the WAL ends, even if it holds no needed frame.
    pub(super) anchor: Option<u32>,
    pub(super) unproven_page: Option<UnprovenPage>,
}

/// A header or a proof that makes older slots free, but that nothing proves durable. After a kill or a failed sync, it
/// may exist only in the page cache.
#[derive(Debug)]
pub(super) struct UnprovenPage {
    pub slot: u32,
    pub at: u64,
    pub bytes: Bytes,
}

impl WalScan {
    /// The slots that a segment of this epoch may have borrowed: those without a needed frame, and not reused since.
    pub fn may_be_lent(&self, epoch: ShardEpoch) -> impl Iterator<Item = u32> {
        let life = |found: &SlotFound| match found.page {
            Some(SlotPage::Header(header, _)) => header.life,
            _ => Life::NONE,
        };
        // The youngest slot proves where the WAL ends.
        let youngest = self.slots.iter().map(life).max();
        let is_old = move |life: Life| life != Life::NONE && life.epoch <= epoch && Some(life) != youngest;
        let unneeded = self.slots.iter().filter(|found| found.holds.is_none() && Some(found.slot) != self.anchor);
        unneeded.filter(move |found| is_old(life(found))).map(|found| found.slot)
    }
}

/// The parameters of a scan.
#[derive(Clone, Copy, Debug)]
pub struct WalScanRequest<'a> {
    pub shard: ShardId,
    pub cluster_id: [u8; 16],
    pub from: Lsn,
    /// An empty directory is a new log, not a lost one.
    pub may_be_new: bool,
    /// The lent slots. All their frames are below `from`, and a newer, unlent slot follows them.
    pub lent: &'a BTreeSet<u32>,
}

/// A valid frame in a slot.
#[derive(Clone, Debug)]
pub(super) struct ScannedFrame {
    pub at: u64,
    pub frame: Frame,
    pub body: Bytes,
}

impl ScannedFrame {
    pub(super) fn end(&self) -> u64 {
        self.at + self.frame.bytes()
    }

    fn lsn(&self) -> Lsn {
        self.frame.header.lsn
    }

    fn is_data(&self) -> bool {
        self.frame.header.kind == FrameKind::Data
    }
}

/// The state of a slot's copied frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Copies {
    /// Some copies are missing.
    Missing,
    /// All copies are readable but may be unsynced.
    Seen,
    /// The copies are synced, or there are none.
    Synced,
}

/// A slot's frames, with its life taken from the header or else from the first frame.
struct Read {
    slot: u32,
    header: Option<(SlotHeader, u32)>,
    items: Vec<ScannedFrame>,
    /// Set if a torn frame of this life starts where the valid frames end.
    begun_at: Option<u64>,
    unproven_page: Option<UnprovenPage>,
    /// For a planted bug only: stale bodies after the last frame.
    stale: Vec<Bytes>,
}

impl Read {
    /// True if `items[index]` continues its predecessor or the header.
    fn chained(&self, index: usize) -> bool {
        let Some(item) = self.items.get(index) else { return false };
        let (expected_at, expected_crc) =
            match (index.checked_sub(1).and_then(|before| self.items.get(before)), self.header) {
                (Some(before), _) => (before.end(), before.frame.crc),
                (None, Some((_, crc))) => (PAGE, crc),
                (None, None) => (PAGE, item.frame.header.previous_crc),
            };
        item.at == expected_at && item.frame.header.previous_crc == expected_crc
    }

    /// Length of the chained prefix of `items`.
    fn run(&self) -> usize {
        (0..self.items.len()).take_while(|index| self.chained(*index)).count()
    }

    /// Classifies the copies that the header announces. Copies below `from` no longer matter and count as synced.
    /// Others are synced if a later frame follows them.
    fn copies(&self, from: u64) -> Copies {
        let Some((header, _)) = self.header else { return Copies::Missing };
        if header.copies_through.0 < from {
            return Copies::Synced;
        }
        let run = &self.items[..self.run()];
        match run.iter().position(|item| item.is_data() && item.lsn() >= header.copies_through) {
            None => Copies::Missing,
            Some(last) if last + 1 < run.len() => Copies::Synced,
            Some(_) => Copies::Seen,
        }
    }

    /// The position of the page that makes this slot count, unless a later frame proves that page durable. It is the
    /// proof behind the copies, or the header of a slot without copies.
    fn unproven_page_at(&self) -> Option<u64> {
        let (header, _) = self.header?;
        if header.copies_through < header.base {
            return (mark(&self.items) < header.base).then_some(0);
        }
        self.items.last().filter(|last| !last.is_data() && last.lsn() == header.copies_through).map(|last| last.at)
    }

    /// The expected position of frame `lsn`.
    fn place_of(&self, lsn: Lsn) -> u64 {
        self.items.iter().take_while(|item| item.lsn() < lsn).last().map_or(PAGE, ScannedFrame::end)
    }
}

/// Reads the WAL from `question.from` on. Falls back to unproven copies if the WAL is incomplete without them.
pub fn scan(disk: &mut dyn Disk, request: WalScanRequest<'_>) -> Result<WalScan, WalOpenError> {
    let mut passed_over = false;
    match scan_slots(disk, request, Copies::Synced, &mut passed_over) {
        Err(WalOpenError::Corrupt(_)) if passed_over => scan_slots(disk, request, Copies::Seen, &mut passed_over),
        answer => answer,
    }
}

/// One scan pass, counting the slots whose copies are at least `wanted`. Sets `passed_over` if any slot has unproven
/// copies.
fn scan_slots(
    disk: &mut dyn Disk,
    request: WalScanRequest<'_>,
    wanted: Copies,
    passed_over: &mut bool,
) -> Result<WalScan, WalOpenError> {
    let mut slots = find_slots(disk, request)?;
    let from = request.from.0.max(1);
    let mut evidence = Evidence { used: used_slots(request, &slots)?, proven: Lsn(from - 1), ..Evidence::default() };
    evidence.read_covers(disk, request, &slots, wanted, passed_over)?;
    evidence.read_witnesses(disk, request, &slots)?;
    let Evidence { ref used, ref witnesses, proven, seen_from, epoch_max, .. } = evidence;
    if used.is_empty() && witnesses.iter().all(|read| read.items.is_empty()) && !request.may_be_new {
        let why = "the log is missing: no slot was ever used".into();
        return Err(WalOpenError::Corrupt(Corrupt { name: DirName::Wal(request.shard).to_string(), at: 0, why }));
    }

    let Walk { frames, end, anchored, torn_at, .. } = Walk::over(request, &evidence)?;
    if end < proven.0 || !anchored {
        let missing = if anchored { Lsn(end + 1) } else { Lsn(from) };
        let (slot, at) = evidence.place_of(missing);
        let why = if proven >= missing {
            format!("frame {missing} was durable and is damaged or missing (durable through {proven})")
        } else {
            format!("the log does not reach frame {}, where the checkpoint ends", from - 1)
        };
        return Err(corrupt(request.shard, slot, at, why));
    }

    for found in &frames {
        let holds = &mut slots[found.slot as usize].holds;
        *holds = Some((holds.map_or(found.lsn, |(first, _)| first), found.lsn));
    }
    let newest = evidence.covers.pop().map(|(read, _)| read);
    let anchor = newest.as_ref().map(|read| read.slot);
    let unproven_page = newest.and_then(|read| read.unproven_page);
    Ok(WalScan { slots, frames, end: Lsn(end), proven, seen_from, epoch_max, torn_at, anchor, unproven_page })
}

/// The good headers of used slots, each with its checksum, youngest first.
fn used_slots(request: WalScanRequest<'_>, slots: &[SlotFound]) -> Result<Vec<(SlotHeader, u32)>, WalOpenError> {
    let mut used: Vec<(SlotHeader, u32)> = slots
        .iter()
        .filter_map(|found| match found.page {
            Some(SlotPage::Header(header, crc)) if header.life != Life::NONE => Some((header, crc)),
            _ => None,
        })
        .collect();
    used.sort_by_key(|(header, _)| std::cmp::Reverse(header.life));
    for pair in used.windows(2) {
        let (younger, _) = pair[0];
        let (older, _) = pair[1];
        if (younger.life.epoch, younger.life.turn) == (older.life.epoch, older.life.turn) {
            let why = format!("the slot has the same epoch and turn as slot {}", older.slot);
            return Err(corrupt(request.shard, younger.slot, 0, why));
        }
    }
    Ok(used)
}

/// The slots as read, and the facts that they prove together.
#[derive(Default)]
struct Evidence {
    used: Vec<(SlotHeader, u32)>,
    /// The slots that count, oldest first, each with the frame at which the next slot takes over.
    covers: Vec<(Read, Lsn)>,
    /// Slots that do not count, because their copies are incomplete or not known to be synced.
    excluded: Vec<Read>,
    /// Slots whose header cannot be trusted. Their frames still prove how far the log was durable.
    witnesses: Vec<Read>,
    proven: Lsn,
    seen_from: Option<Lsn>,
    epoch_max: ShardEpoch,
}

impl Evidence {
    /// Reads the used slots, youngest first. Each slot covers the frames from its base to the next younger slot's base.
    fn read_covers(
        &mut self,
        disk: &mut dyn Disk,
        request: WalScanRequest<'_>,
        slots: &[SlotFound],
        wanted: Copies,
        passed_over: &mut bool,
    ) -> Result<(), WalOpenError> {
        let from = request.from.0.max(1);
        let mut limit = u64::MAX;
        for (header, crc) in &self.used {
            self.epoch_max = self.epoch_max.max(header.life.epoch);
            self.proven = self.proven.max(Lsn(header.base.0.saturating_sub(1)));
            if limit <= from {
                continue;
            }
            let read = read_slot(
                disk,
                request,
                &slots[header.slot as usize],
                Some((*header, *crc)),
                &[header.life],
                limit == u64::MAX,
            )?;
            self.proven = self.proven.max(mark(&read.items));
            let copies = read.copies(from);
            *passed_over |= copies == Copies::Seen;
            if copies == Copies::Synced || copies == wanted {
                // A newer slot of copies may have superseded this slot entirely.
                if header.base.0 < limit {
                    if copies == Copies::Seen {
                        self.seen_from = Some(header.base);
                    }
                    self.covers.push((read, Lsn(limit)));
                    limit = header.base.0;
                }
            } else {
                self.excluded.push(read);
            }
        }
        self.covers.reverse();
        Ok(())
    }

    fn read_witnesses(
        &mut self,
        disk: &mut dyn Disk,
        request: WalScanRequest<'_>,
        slots: &[SlotFound],
    ) -> Result<(), WalOpenError> {
        for found in slots {
            let header_life = match &found.page {
                Some(SlotPage::Header(header, _)) => header.life,
                _ => Life::NONE,
            };
            let testifies = match &found.page {
                Some(SlotPage::Bad(_) | SlotPage::Blank) => found.bytes > PAGE,
                Some(SlotPage::Header(..)) => first_life(disk, request, found)?.is_some_and(|life| life > header_life),
                // All frames of a lent slot are below `from`.
                Some(SlotPage::Newer(_)) | None => false,
            };
            if !testifies {
                continue;
            }
            // The first page after the header always starts a frame and never holds client bytes, so it gives the
            // slot's life.
            let first = first_life(disk, request, found)?;
            let all = read_slot(disk, request, found, None, &[], false)?;
            let life = all.items.first().filter(|item| item.at == PAGE).map(|item| item.frame.header.life).or(first);
            let items: Vec<ScannedFrame> = match life {
                Some(life) if all.items.iter().any(|item| item.frame.header.life == life) => {
                    all.items.into_iter().filter(|item| item.frame.header.life == life).collect()
                }
                _ if header_life != Life::NONE => Vec::new(),
                _ => all.items,
            };
            let items: Vec<ScannedFrame> =
                items.into_iter().filter(|item| item.frame.header.life > header_life).collect();
            for item in &items {
                self.epoch_max = self.epoch_max.max(item.frame.header.life.epoch);
            }
            self.proven = self.proven.max(mark(&items));
            self.witnesses.push(Read { items, ..all });
        }
        Ok(())
    }

    /// The slot and byte to report for a missing frame.
    fn place_of(&self, lsn: Lsn) -> (u32, u64) {
        if let Some(read) = self.witnesses.iter().find(|read| read.items.iter().any(|item| item.lsn() >= lsn)) {
            return (read.slot, 0);
        }
        let owner = self
            .covers
            .iter()
            .map(|(read, _)| read)
            .chain(&self.excluded)
            .filter(|read| read.header.is_some_and(|(header, _)| header.base <= lsn))
            .max_by_key(|read| read.header.map(|(header, _)| header.life));
        match owner {
            // For incomplete copies, report the first missing frame.
            Some(read) if self.excluded.iter().any(|other| other.slot == read.slot) => {
                (read.slot, read.items[..read.run()].last().map_or(PAGE, ScannedFrame::end))
            }
            Some(read) => (read.slot, read.place_of(lsn)),
            None => (self.used.last().map_or(0, |(header, _)| header.slot), 0),
        }
    }
}

/// The walk along the chain of frames, from the first frame wanted to the end of the log.
#[derive(Default)]
struct Walk {
    frames: Vec<RecoveredFrame>,
    /// The number of the last frame taken.
    end: u64,
    /// True once the WAL is known to reach `from`.
    anchored: bool,
    torn_at: Option<(FileName, u64)>,
    /// The checksum of frame `end`; 0 until a frame is taken.
    before_crc: u32,
}

impl Walk {
    fn over(request: WalScanRequest<'_>, evidence: &Evidence) -> Result<Walk, WalOpenError> {
        let from = request.from.0.max(1);
        let covers = &evidence.covers;
        let mut walk = Walk { end: from - 1, anchored: evidence.used.is_empty(), ..Walk::default() };
        let start = covers
            .iter()
            .position(|(read, limit)| read.header.is_some_and(|(header, _)| header.base.0 <= from) && from < limit.0);
        let walked = start.map_or(&[] as &[_], |start| &covers[start..]);
        for (read, limit) in walked {
            let Some((header, _)) = read.header else { break };
            if header.base.0 > walk.end + 1 {
                break;
            }
            walk.take_slot(request, read, header, *limit)?;
            if planted(Bug::StaleFrameAccepted) && *limit == Lsn(u64::MAX) {
                for body in &read.stale {
                    walk.end += 1;
                    walk.frames.push(RecoveredFrame {
                        lsn: Lsn(walk.end),
                        body: body.clone(),
                        crc: 0,
                        slot: read.slot,
                    });
                }
            }
            if walk.end + 1 < limit.0 {
                break;
            }
        }
        Ok(walk)
    }

    /// Takes the frames of one slot that continue the chain and lie below `limit`.
    fn take_slot(
        &mut self,
        request: WalScanRequest<'_>,
        read: &Read,
        header: SlotHeader,
        limit: Lsn,
    ) -> Result<(), WalOpenError> {
        let from = request.from.0.max(1);
        if header.base.0 == self.end + 1 {
            self.anchored = true;
            if self.before_crc != 0 && header.previous_crc != 0 && header.previous_crc != self.before_crc {
                let why = format!("it does not follow frame {}: another frame stood there when it was begun", self.end);
                return Err(corrupt(request.shard, read.slot, 0, why));
            }
        }
        // Frames before `from` may be damaged.
        let begin = read.items.iter().position(|item| item.is_data() && item.lsn().0 == self.end + 1);
        let begin = begin.unwrap_or_else(|| {
            let before = read.items.iter().rposition(|item| item.lsn().0 == self.end);
            self.anchored |= before.is_some();
            before.map_or(0, |before| before + 1)
        });
        let mut last_end = begin.checked_sub(1).map_or(PAGE, |before| read.items[before].end());
        let mut broken = false;
        for index in begin..read.items.len() {
            let item = &read.items[index];
            if item.lsn() >= limit {
                break;
            }
            let first_after_gap = index == begin && self.frames.is_empty() && index > 0 && item.lsn().0 == from;
            let expected = if item.is_data() { self.end + 1 } else { self.end };
            if !(first_after_gap || read.chained(index)) || item.lsn().0 != expected {
                // No number is missing, so the damaged frame was a proof, which is synced before any later write.
                if item.is_data() && item.lsn().0 == self.end + 1 {
                    let why = "a durable proof frame is damaged (it held no records)".into();
                    return Err(corrupt(request.shard, read.slot, last_end, why));
                }
                broken = true;
                break;
            }
            last_end = item.end();
            if item.is_data() {
                self.anchored = true;
                self.end += 1;
                self.before_crc = item.frame.crc;
                self.frames.push(RecoveredFrame {
                    lsn: Lsn(self.end),
                    body: item.body.clone(),
                    crc: item.frame.crc,
                    slot: read.slot,
                });
            }
        }
        let file = FileName::WalSlot { shard: request.shard, slot: read.slot };
        self.torn_at = (broken || read.begun_at == Some(last_end)).then_some((file, last_end));
        Ok(())
    }
}

/// The highest durable mark among the frames.
fn mark(items: &[ScannedFrame]) -> Lsn {
    items.iter().map(|item| item.frame.header.durable).max().unwrap_or(Lsn(0))
}

/// Lists the slots and reads the headers of those that are not lent. `slots[n]` is slot n.
pub(super) fn find_slots(disk: &mut dyn Disk, request: WalScanRequest<'_>) -> Result<Vec<SlotFound>, WalOpenError> {
    let dir = DirName::Wal(request.shard);
    let files = list(disk, dir).map_err(|error| WalOpenError::Storage(error.on(dir)))?;
    let mut slots = Vec::new();
    // Empty files after a gap come from an interrupted preparation: no file gets a byte before all lower names are
    // durable (`preparation.rs`).
    let is_slot = |file: &FileName| matches!(file, FileName::WalSlot { .. });
    let filled = files.iter().rposition(|(file, bytes)| is_slot(file) && *bytes > 0);
    for (index, (file, bytes)) in files.into_iter().enumerate() {
        let FileName::WalSlot { slot, .. } = file else { continue };
        if slot as usize != slots.len() {
            if filled.is_none_or(|filled| filled < index) {
                break;
            }
            let missing = FileName::WalSlot { shard: request.shard, slot: slots.len() as u32 };
            let why = "the file is missing, though later ones exist".into();
            return Err(WalOpenError::Corrupt(Corrupt { name: missing.to_string(), at: 0, why }));
        }
        if request.lent.contains(&slot) {
            slots.push(SlotFound { slot, bytes: bytes / PAGE * PAGE, page: None, holds: None });
            continue;
        }
        let page = read_all(disk, file, 0, PAGE).map_err(|error| WalOpenError::Storage(error.on(file)))?;
        let page = slot::decode(&page);
        match &page {
            SlotPage::Newer(feature) => {
                return Err(WalOpenError::Newer { name: file.to_string(), feature: feature.clone() });
            }
            SlotPage::Header(header, _) => {
                if header.cluster_id != request.cluster_id {
                    let why = format!("it belongs to cluster {}", model::base64::write_id(&header.cluster_id));
                    return Err(WalOpenError::Foreign { name: file.to_string(), why });
                }
                if header.shard != request.shard || header.slot != slot {
                    let why = format!("the header belongs to slot {} of shard {}", header.slot, header.shard);
                    return Err(corrupt(request.shard, slot, 0, why));
                }
                if header.slot_bytes > bytes {
                    let why = format!("the file ends here, its header says {} bytes", header.slot_bytes);
                    return Err(corrupt(request.shard, slot, bytes, why));
                }
            }
            SlotPage::Blank | SlotPage::Bad(_) => {}
        }
        slots.push(SlotFound { slot, bytes: bytes / PAGE * PAGE, page: Some(page), holds: None });
    }
    Ok(slots)
}

/// The life that the first frame's header claims.
fn first_life(
    disk: &mut dyn Disk,
    request: WalScanRequest<'_>,
    found: &SlotFound,
) -> Result<Option<Life>, WalOpenError> {
    let file = FileName::WalSlot { shard: request.shard, slot: found.slot };
    let bytes = read_all(disk, file, PAGE, frame::HEADER_BYTES as u64)
        .map_err(|error| WalOpenError::Storage(error.on(file)))?;
    Ok(frame::claimed_life(&bytes))
}

/// All bytes of a slot's file.
pub(super) fn slot_bytes(disk: &mut dyn Disk, file: FileName, length: u64) -> Result<Vec<u8>, WalOpenError> {
    read_all(disk, file, 0, length).map_err(|error| WalOpenError::Storage(error.on(file)))
}

/// Finds a slot's valid frames that belong to one of `lives`, or to any life if `lives` is empty.
pub(super) fn scan_frames(
    bytes: &[u8],
    request: WalScanRequest<'_>,
    slot: u32,
    lives: &[Life],
    with_bodies: bool,
) -> Result<Vec<ScannedFrame>, WalOpenError> {
    let mut items = Vec::new();
    let mut at = PAGE;
    while let Some(rest) = bytes.get(at as usize..).filter(|rest| !rest.is_empty()) {
        let place = FrameLocation { cluster_id: &request.cluster_id, slot, at };
        match frame::decode(place, request.shard, rest) {
            Ok(frame) if lives.is_empty() || lives.contains(&frame.header.life) => {
                let wanted = with_bodies && frame.header.lsn >= request.from;
                let body = if wanted { Bytes::copy_from_slice(frame.body(rest)) } else { Bytes::new() };
                items.push(ScannedFrame { at, frame, body });
                at += frame.bytes();
            }
            // Only a frame of this life proves a newer version; other bytes may come from a client.
            Err(FrameFault::Newer(feature)) if frame::claimed_life(rest).is_some_and(|life| lives.contains(&life)) => {
                let name = FileName::WalSlot { shard: request.shard, slot }.to_string();
                return Err(WalOpenError::Newer { name, feature });
            }
            // Advance by one page, because a stale frame's length cannot be trusted.
            _ => at += PAGE,
        }
    }
    Ok(items)
}

fn read_slot(
    disk: &mut dyn Disk,
    request: WalScanRequest<'_>,
    found: &SlotFound,
    header: Option<(SlotHeader, u32)>,
    lives: &[Life],
    youngest: bool,
) -> Result<Read, WalOpenError> {
    let file = FileName::WalSlot { shard: request.shard, slot: found.slot };
    let length = header.map_or(found.bytes, |(header, _)| header.slot_bytes.min(found.bytes));
    let bytes = slot_bytes(disk, file, length)?;
    let items = scan_frames(&bytes, request, found.slot, lives, true)?;
    let mut read = Read { slot: found.slot, header, items, begun_at: None, unproven_page: None, stale: Vec::new() };
    read.unproven_page = read.unproven_page_at().and_then(|at| {
        let page = bytes.get(at as usize..(at + PAGE) as usize)?;
        Some(UnprovenPage { slot: found.slot, at, bytes: Bytes::copy_from_slice(page) })
    });
    let run = read.run();
    let run_end = read.items[..run].last().map_or(PAGE, ScannedFrame::end);
    let after = bytes.get(run_end as usize..).unwrap_or_default();
    if header.is_some_and(|(header, _)| frame::claimed_life(after) == Some(header.life)) {
        read.begun_at = Some(run_end);
    }
    if planted(Bug::StaleFrameAccepted) && youngest {
        let mut at = run_end;
        while let Some(rest) = bytes.get(at as usize..) {
            let place = FrameLocation { cluster_id: &request.cluster_id, slot: found.slot, at };
            let Ok(frame) = frame::decode(place, request.shard, rest) else { break };
            if frame.header.kind == FrameKind::Data {
                read.stale.push(Bytes::copy_from_slice(frame.body(rest)));
            }
            at += frame.bytes();
        }
    }
    Ok(read)
}

pub(super) fn corrupt(shard: ShardId, slot: u32, at: u64, why: String) -> WalOpenError {
    WalOpenError::Corrupt(Corrupt { name: FileName::WalSlot { shard, slot }.to_string(), at, why })
}
