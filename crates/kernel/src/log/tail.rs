// SPDX-License-Identifier: Apache-2.0
//! The memory tail: the WAL frames that have not been spilled yet. The tail shares the WAL's buffers instead of copying
//! them.
//!
//! Owns: in-memory frames by number, and the small entries that point into them.
//! Must not know: what is durable or visible.
//!
//! The tail counts bytes as the WAL does: a 64-byte header plus the body, rounded up to a page. One limit therefore
//! bounds both memory and WAL space.

use crate::api::origin::Origin;
use crate::format::v1::entry::{ENTRY_HEADER_BYTES, KIND_AT, ORIGIN_AT, SHARE, batch_of};
use bytes::Bytes;
use model::limits::PAGE_BYTES;
use model::{Lsn, Offset};
use std::collections::VecDeque;

/// The header that a back end writes before each body.
const FRAME_HEADER_BYTES: u64 = 64;

/// The accounted size of a frame with this body size.
pub fn frame_bytes(body_bytes: usize) -> u64 {
    (FRAME_HEADER_BYTES + body_bytes as u64).next_multiple_of(PAGE_BYTES as u64)
}

/// A batch in the tail. Kept to 24 bytes, because there may be a million.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TailEntry {
    pub base: Offset,
    /// The low 32 bits of the frame number. The tail never spans enough frames to make them ambiguous.
    frame: u32,
    pos: u32,
    pub bytes: u32,
    pub last_delta: u32,
}

const _: () = assert!(size_of::<TailEntry>() == 24);

impl TailEntry {
    pub fn new(base: Offset, last_delta: u32, lsn: Lsn, pos: u32, bytes: u32) -> TailEntry {
        TailEntry { base, frame: lsn.0 as u32, pos, bytes, last_delta }
    }

    /// Position of the batch in its frame body.
    pub fn pos(&self) -> u32 {
        self.pos
    }

    /// The offset after its last record.
    pub fn end(&self) -> Offset {
        Offset(self.base.0 + u64::from(self.last_delta) + 1)
    }
}

/// Reads the append time and origin from the entry header of the batch at `pos`.
pub fn of_entry(body: &[u8], pos: usize) -> Option<(u64, Origin)> {
    let header = body.get(pos.checked_sub(ENTRY_HEADER_BYTES)?..pos)?;
    let appended_ms = u64::from_le_bytes(*header.last_chunk()?);
    Some((appended_ms, Origin(header[ORIGIN_AT])))
}

/// The closed frames that have not been spilled yet.
#[derive(Debug)]
pub struct Tail {
    frames: VecDeque<Frame>,
    /// Number of the oldest frame, or of the next frame if the tail is empty.
    first: Lsn,
    bytes: u64,
    batches: u64,
}

#[derive(Debug)]
struct Frame {
    body: Bytes,
    batches: u64,
    /// The size of the allocation that `body` keeps alive. Unknown for a frame from a replay.
    allocated_bytes: Option<u32>,
}

impl Tail {
    /// An empty tail before frame `first`.
    pub fn new(first: Lsn) -> Tail {
        Tail { frames: VecDeque::new(), first, bytes: 0, batches: 0 }
    }

    /// The number that the next frame must have.
    pub fn next(&self) -> Lsn {
        Lsn(self.first.0 + self.frames.len() as u64)
    }

    /// The oldest frame in the tail.
    pub fn first(&self) -> Lsn {
        self.first
    }

    /// Total size of all frames, counted as the WAL counts it.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn frames(&self) -> u64 {
        self.frames.len() as u64
    }

    /// Batches in all frames, trimmed or not.
    pub fn batches(&self) -> u64 {
        self.batches
    }

    /// Adds a frame whose body may be a slice of a larger buffer.
    pub fn push(&mut self, body: Bytes, batches: u64) {
        self.push_allocated(body, batches, None);
    }

    pub fn push_allocated(&mut self, body: Bytes, batches: u64, allocated_bytes: Option<u32>) {
        self.bytes += frame_bytes(body.len());
        self.batches += batches;
        self.frames.push_back(Frame { body, batches, allocated_bytes });
    }

    fn body(&self, entry: &TailEntry) -> Option<&Bytes> {
        let number = entry.frame.wrapping_sub(self.first.0 as u32);
        self.frames.get(number as usize).map(|frame| &frame.body)
    }

    /// The frame that an entry points into. The number is outside the tail if that frame is open or freed.
    pub fn lsn(&self, entry: &TailEntry) -> Lsn {
        Lsn(self.first.0 + u64::from(entry.frame.wrapping_sub(self.first.0 as u32)))
    }

    /// A frame's body, or `None` if the frame is not in the tail.
    pub fn frame(&self, lsn: Lsn) -> Option<&Bytes> {
        let number = lsn.0.checked_sub(self.first.0)?;
        self.frames.get(usize::try_from(number).ok()?).map(|frame| &frame.body)
    }

    /// A frame's body and the size of its allocation, or `None` if that size is unknown.
    pub fn allocation(&self, lsn: Lsn) -> Option<(&Bytes, usize)> {
        let frame = self.frames.get(usize::try_from(lsn.0.checked_sub(self.first.0)?).ok()?)?;
        Some((&frame.body, frame.allocated_bytes? as usize))
    }

    /// Length of a frame's body, or `None` if the frame is not in the tail.
    pub fn body_bytes(&self, lsn: Lsn) -> Option<u64> {
        let number = lsn.0.checked_sub(self.first.0)?;
        self.frames.get(usize::try_from(number).ok()?).map(|frame| frame.body.len() as u64)
    }

    /// A batch's bytes. `None` when its frame is not closed yet.
    pub fn batch(&self, entry: &TailEntry) -> Option<Bytes> {
        batch_of(self.body(entry)?, entry.pos as usize, entry.bytes as usize, entry.base)
    }

    /// Like `batch`, but never copies. A shared batch may carry another queue's base offset.
    pub fn batch_as_logged(&self, entry: &TailEntry) -> Option<Bytes> {
        let body = self.body(entry)?;
        let from = entry.pos as usize;
        let to = entry.pos as usize + entry.bytes as usize;
        (to <= body.len()).then(|| body.slice(from..to))
    }

    /// Identifies a shared batch across its queues. Returns 0 for an unshared batch.
    pub fn shared_name(&self, entry: &TailEntry) -> u64 {
        let kind = (entry.pos as usize).checked_sub(ENTRY_HEADER_BYTES - KIND_AT);
        let is_shared = kind.and_then(|at| self.body(entry)?.get(at)) == Some(&SHARE);
        if is_shared { u64::from(entry.frame) << 32 | u64::from(entry.pos) } else { 0 }
    }

    /// True if the logged bytes carry this entry's base offset.
    pub fn is_own(&self, entry: &TailEntry) -> bool {
        self.peek(entry).is_some_and(|batch| batch.starts_with(&entry.base.0.to_be_bytes()))
    }

    /// Borrows a batch's bytes as logged.
    pub fn peek(&self, entry: &TailEntry) -> Option<&[u8]> {
        let body = self.body(entry)?;
        body.get(entry.pos as usize..entry.pos as usize + entry.bytes as usize)
    }

    /// Wall-clock time of the append, read from the last 8 bytes of the entry header.
    pub fn appended_ms(&self, entry: &TailEntry) -> Option<u64> {
        let body = self.body(entry)?;
        let at = (entry.pos as usize).checked_sub(8)?;
        Some(u64::from_le_bytes(*body.get(at..)?.first_chunk()?))
    }

    /// The batch's origin, read from the entry header.
    pub fn origin(&self, entry: &TailEntry) -> Origin {
        let at = (entry.pos as usize).checked_sub(ENTRY_HEADER_BYTES - ORIGIN_AT);
        let number = at.and_then(|at| self.body(entry)?.get(at).copied());
        number.map_or(Origin::VERBATIM, Origin)
    }

    /// Gives up the frames through `through`, about `bytes_max` per call. Returns true once all of them are gone.
    pub fn free(&mut self, through: Lsn, bytes_max: u64, mut take: impl FnMut(Bytes)) -> bool {
        let bytes = self.bytes;
        while self.first <= through
            && let Some(frame) = self.frames.pop_front()
        {
            self.bytes -= frame_bytes(frame.body.len());
            self.batches -= frame.batches;
            self.first = self.first.next();
            take(frame.body);
            if bytes - self.bytes >= bytes_max {
                break;
            }
        }
        debug_assert!(
            !self.frames.is_empty() || (self.bytes == 0 && self.batches == 0),
            "an empty tail counts as empty, or admission would wait for a spill forever"
        );
        self.first > through
    }
}
