// SPDX-License-Identifier: Apache-2.0
//! Read-only views of a WAL for `inspect`, `fsck` and `salvage`.
//!
//! Owns: the three views.
//! Must not know: how they are printed.
//!
//! Salvage reads a WAL that recovery rejects. For each frame number it takes the valid frame from the newest slot.
//! Frames of an older slot beyond a newer slot's base were truncated earlier and stay out. After the last provably
//! durable frame, salvage stops at the first hole, as recovery does. It skips lent slots, whose frames precede the
//! checkpoint.

use super::WalOpenError;
use super::frame::{self, FrameFault, FrameKind, FrameLocation, Life, PAGE};
use super::scan::{ScannedFrame, WalScanRequest, scan, scan_frames};
use super::slot::{self, SlotHeader, SlotPage};
use crate::disk::{DirName, Disk, FileName, list, read_all};
use bytes::Bytes;
use model::storage::StorageError;
use model::{Corrupt, Lsn, ShardId};
use std::collections::BTreeMap;

/// The condition of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameState {
    /// Intact and from the slot's current life.
    Good,
    /// Intact but from an earlier life of the slot.
    Stale,
    /// Incomplete, with no proof that it was ever durable.
    Torn,
    /// Damaged, although a later frame proves that it was durable.
    Rotten,
}

/// A frame, or the position where one is expected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameReport {
    pub at: u64,
    /// Size in the slot, or 0 if unknown.
    pub bytes: u64,
    pub state: FrameState,
    /// Known only for intact frames.
    pub kind: Option<FrameKind>,
    /// For a damaged frame, the expected number.
    pub lsn: Lsn,
    pub durable: Lsn,
    pub life: Option<Life>,
    pub body_bytes: u32,
}

/// The contents of a slot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotReport {
    pub page: SlotPage,
    pub file_bytes: u64,
    pub frames: Vec<FrameReport>,
}

/// A slot's identity, supplied by the caller when the header is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotIdentity {
    pub cluster_id: [u8; 16],
    pub shard: ShardId,
    pub slot: u32,
}

/// Inspects one slot. Without a valid header, `of` is needed to verify frame checksums.
pub fn inspect_slot(bytes: &[u8], of: Option<SlotIdentity>) -> SlotReport {
    let page = slot::decode(bytes.get(..PAGE as usize).unwrap_or(bytes));
    let header = match &page {
        SlotPage::Header(header, _) => Some(*header),
        _ => None,
    };
    let of = header.map(|h| SlotIdentity { cluster_id: h.cluster_id, shard: h.shard, slot: h.slot }).or(of);
    let mut frames = Vec::new();
    if let Some(of) = of {
        // A first frame from a newer life went ahead of its header, or the header write was lost.
        let first = bytes.get(PAGE as usize..).and_then(|rest| {
            let place = FrameLocation { cluster_id: &of.cluster_id, slot: of.slot, at: PAGE };
            frame::decode(place, of.shard, rest).ok().map(|frame| frame.header.life)
        });
        let header = header.filter(|header| first <= Some(header.life));
        let life = header.map(|header| header.life).or_else(|| frame::claimed_life(bytes.get(PAGE as usize..)?));
        let base = header.map_or(Lsn(1), |header| header.base);
        frames = reports(bytes, of, life, base);
    }
    SlotReport { page, file_bytes: bytes.len() as u64, frames }
}

fn reports(bytes: &[u8], of: SlotIdentity, life: Option<Life>, base: Lsn) -> Vec<FrameReport> {
    let mut frames: Vec<FrameReport> = Vec::new();
    let mut due = base;
    let mut at = PAGE;
    // The position where a frame of this life was expected but not found.
    let mut hole: Option<FrameReport> = None;
    while let Some(rest) = bytes.get(at as usize..).filter(|rest| !rest.is_empty()) {
        let place = FrameLocation { cluster_id: &of.cluster_id, slot: of.slot, at };
        let begun = frame::claimed_life(rest);
        match frame::decode(place, of.shard, rest) {
            Ok(frame) => {
                let good = Some(frame.header.life) == life;
                if good {
                    if let Some(mut hole) = hole.take() {
                        // The hole was durable if a mark covers it. If no number is missing, it was a proof frame,
                        // which is synced before later writes.
                        let is_number_next = frame.header.kind == FrameKind::Data && frame.header.lsn == due;
                        if frame.header.durable >= hole.lsn || is_number_next {
                            hole.state = FrameState::Rotten;
                        }
                        frames.push(hole);
                    }
                    due = frame.header.lsn.next();
                }
                frames.push(FrameReport {
                    at,
                    bytes: frame.bytes(),
                    state: if good { FrameState::Good } else { FrameState::Stale },
                    kind: Some(frame.header.kind),
                    lsn: frame.header.lsn,
                    durable: frame.header.durable,
                    life: Some(frame.header.life),
                    body_bytes: frame.header.body_bytes,
                });
                at += if good { frame.bytes() } else { PAGE };
            }
            Err(_) => {
                if hole.is_none() {
                    hole = Some(FrameReport {
                        at,
                        bytes: 0,
                        state: FrameState::Torn,
                        kind: None,
                        lsn: due,
                        durable: Lsn(0),
                        life: begun,
                        body_bytes: 0,
                    });
                }
                at += PAGE;
            }
        }
    }
    // Report a trailing hole only if a frame of this life started there.
    frames.extend(hole.filter(|hole| hole.life.is_some() && hole.life == life));
    // A later durable mark turns a torn frame into corruption.
    let mark = |frame: &FrameReport| if frame.state == FrameState::Good { frame.durable } else { Lsn(0) };
    let proven = frames.iter().map(mark).max().unwrap_or(Lsn(0));
    for frame in frames.iter_mut().filter(|frame| frame.state == FrameState::Torn && frame.lsn <= proven) {
        frame.state = FrameState::Rotten;
    }
    frames.sort_by_key(|frame| frame.at);
    frames
}

/// The result of a successful `verify`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// First and last frame needed; `first` is above `last` when there are none.
    pub first: Lsn,
    pub last: Lsn,
    pub body_bytes: u64,
    /// Frames at the end that the next open would have to make durable.
    pub unproven: u64,
    pub torn_at: Option<(String, u64)>,
    pub slots: u32,
}

/// Reads the WAL as recovery would, and returns the error that would fail startup.
pub fn verify(disk: &mut dyn Disk, request: WalScanRequest<'_>) -> Result<Verified, WalOpenError> {
    let found = scan(disk, request)?;
    Ok(Verified {
        first: request.from.max(Lsn(1)),
        last: found.end,
        body_bytes: found.frames.iter().map(|frame| frame.body.len() as u64).sum(),
        unproven: found.end.0.saturating_sub(found.proven.0),
        torn_at: found.torn_at.map(|(file, at)| (file.to_string(), at)),
        slots: found.slots.len() as u32,
    })
}

/// The readable parts of a damaged WAL.
#[derive(Clone, Debug, Default)]
pub struct Salvaged {
    /// In order; holes are named in `lost`.
    pub frames: Vec<(Lsn, Bytes)>,
    /// Durable frames that could not be recovered.
    pub lost: Vec<Lost>,
    /// Damage that cost no frame.
    pub remarks: Vec<Corrupt>,
}

/// A range of durable frames that could not be recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    pub first: Lsn,
    pub last: Lsn,
    /// The best estimate of their location.
    pub place: Corrupt,
}

struct Readable {
    slot: u32,
    header: Option<SlotHeader>,
    items: Vec<ScannedFrame>,
}

impl Readable {
    fn life(&self) -> Option<Life> {
        self.header.map(|header| header.life).or(self.items.first().map(|item| item.frame.header.life))
    }

    fn base(&self) -> Option<Lsn> {
        self.header.map(|header| header.base).or(self.data().map(|(lsn, _)| lsn).min())
    }

    fn data(&self) -> impl Iterator<Item = (Lsn, &Bytes)> {
        let data = self.items.iter().filter(|item| item.frame.header.kind == FrameKind::Data);
        data.map(|item| (item.frame.header.lsn, &item.body))
    }
}

/// Takes every good frame from `question.from` on. Fails only where nothing can be read at all.
pub fn read_for_salvage(disk: &mut dyn Disk, request: WalScanRequest<'_>) -> Result<Salvaged, WalOpenError> {
    let from = request.from.max(Lsn(1));
    let dir = DirName::Wal(request.shard);
    let mut salvaged = Salvaged::default();
    let mut readable: Vec<Readable> = Vec::new();
    for (file, length) in list(disk, dir).map_err(|error| WalOpenError::Storage(error.on(dir)))? {
        let FileName::WalSlot { slot, .. } = file else { continue };
        if request.lent.contains(&slot) {
            continue;
        }
        let mut remark = |at: u64, why: String| {
            salvaged.remarks.push(Corrupt { name: file.to_string(), at, why });
        };
        let bytes = match read_all(disk, file, 0, length) {
            Ok(bytes) => bytes,
            Err(error) => {
                remark(0, StorageError::to_string(&error.on(file)));
                continue;
            }
        };
        let header = match slot::decode(bytes.get(..PAGE as usize).unwrap_or(&bytes)) {
            SlotPage::Header(header, _) if header.cluster_id != request.cluster_id => {
                remark(0, format!("it belongs to cluster {}", model::base64::write_id(&header.cluster_id)));
                continue;
            }
            SlotPage::Header(header, _) if header.shard == request.shard && header.slot == slot => Some(header),
            SlotPage::Header(header, _) => {
                remark(0, format!("the header belongs to slot {} of shard {}", header.slot, header.shard));
                None
            }
            SlotPage::Newer(feature) => return Err(WalOpenError::Newer { name: file.to_string(), feature }),
            SlotPage::Bad(why) => {
                remark(0, why);
                None
            }
            SlotPage::Blank => None,
        };
        if header.is_some_and(|header| header.slot_bytes > length) {
            remark(length, "the file is shorter than its header states".into());
        }
        let header = header.filter(|header| header.life != Life::NONE);
        // A first frame from a newer life means that the header write was lost.
        let first = first_life(&bytes, request, slot);
        let outlived = first > header.map(|header| header.life);
        let header = header.filter(|_| !outlived);
        let lives: Vec<Life> = header.map(|header| header.life).or(first).into_iter().collect();
        let items = scan_frames(&bytes, WalScanRequest { from, ..request }, slot, &lives, true)?;
        if !items.is_empty() || header.is_some() {
            readable.push(Readable { slot, header, items });
        }
    }
    readable.sort_by_key(Readable::life);

    let mut frames: BTreeMap<Lsn, Bytes> = BTreeMap::new();
    let mut proven = Lsn(from.0 - 1);
    for slot in &readable {
        // Older frames beyond this slot's base and copies were truncated by an earlier recovery.
        let cut = match slot.header {
            Some(header) => header.base.max(header.copies_through.next()),
            None => slot.data().map(|(lsn, _)| lsn.next()).max().unwrap_or(Lsn(u64::MAX)),
        };
        frames.split_off(&cut);
        frames.extend(slot.data().filter(|(lsn, _)| *lsn >= from).map(|(lsn, body)| (lsn, body.clone())));
        proven = proven.max(slot.header.map_or(Lsn(0), |header| Lsn(header.base.0.saturating_sub(1))));
        proven = proven.max(slot.items.iter().map(|item| item.frame.header.durable).max().unwrap_or(Lsn(0)));
    }

    let mut due = from;
    for (lsn, body) in frames {
        if lsn > due {
            if due > proven {
                break;
            }
            salvaged.lost.push(lost(&readable, request.shard, due, Lsn(lsn.0 - 1).min(proven)));
            if lsn > proven.next() {
                break;
            }
        }
        salvaged.frames.push((lsn, body));
        due = lsn.next();
    }
    if due <= proven && salvaged.lost.last().is_none_or(|lost| lost.last < proven) {
        salvaged.lost.push(lost(&readable, request.shard, due, proven));
    }
    Ok(salvaged)
}

fn first_life(bytes: &[u8], request: WalScanRequest<'_>, slot: u32) -> Option<Life> {
    let rest = bytes.get(PAGE as usize..)?;
    let place = FrameLocation { cluster_id: &request.cluster_id, slot, at: PAGE };
    match frame::decode(place, request.shard, rest) {
        Ok(frame) => Some(frame.header.life),
        Err(FrameFault::Crc | FrameFault::Length) => frame::claimed_life(rest),
        Err(_) => None,
    }
}

fn lost(readable: &[Readable], shard: ShardId, first: Lsn, last: Lsn) -> Lost {
    let owner = readable.iter().rev().find(|slot| slot.base().is_some_and(|base| base <= first));
    let place = match owner {
        Some(owner) => {
            let before = owner.items.iter().take_while(|item| item.frame.header.lsn < first).last();
            Corrupt {
                name: FileName::WalSlot { shard, slot: owner.slot }.to_string(),
                at: before.map_or(PAGE, ScannedFrame::end),
                why: format!("frames {first} to {last} were durable and are damaged"),
            }
        }
        None => Corrupt {
            name: DirName::Wal(shard).to_string(),
            at: 0,
            why: format!("frames {first} to {last} were durable and are in no slot"),
        },
    };
    Lost { first, last, place }
}
