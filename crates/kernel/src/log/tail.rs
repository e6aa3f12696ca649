// SPDX-License-Identifier: Apache-2.0
//! The memory tail: the frames of the log that are not in a segment yet. They are the log's bytes, not a copy of them.
//!
//! Owns: frames in memory by number, and the small entries that point into them. Must not know: what is durable, what is visible.
//!
//! Bytes are counted as the log counts them: a frame takes its 64-byte header and its body, rounded up to a page. So a full tail is
//! full in memory and on the medium at once.

use crate::format::v1::entry::{ENTRY_HEADER_BYTES, KIND_AT, ORIGIN_AT, SHARE, batch_of};
use crate::origin::Origin;
use bytes::Bytes;
use model::limits::PAGE_BYTES;
use model::{Lsn, Offset};
use std::collections::VecDeque;

/// What a medium puts before a body.
const FRAME_HEADER_BYTES: u64 = 64;

/// What a frame with a body of so many bytes counts for.
pub fn frame_bytes(body_bytes: usize) -> u64 {
    (FRAME_HEADER_BYTES + body_bytes as u64).next_multiple_of(PAGE_BYTES as u64)
}

/// A batch in the tail. 24 bytes, because there may be a million.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TailEntry {
    pub base: Offset,
    /// The low half of its frame's number; the tail never spans so many frames that this could be misread.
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

    /// Where it stands in its frame's body.
    pub fn pos(&self) -> u32 {
        self.pos
    }

    /// The offset after its last record.
    pub fn end(&self) -> Offset {
        Offset(self.base.0 + u64::from(self.last_delta) + 1)
    }
}

/// When the batch at `pos` of a frame's body was appended, and through which head it came: both stand in its entry's header.
pub fn of_entry(body: &[u8], pos: usize) -> Option<(u64, Origin)> {
    let header = body.get(pos.checked_sub(ENTRY_HEADER_BYTES)?..pos)?;
    let appended_ms = u64::from_le_bytes(*header.last_chunk()?);
    Some((appended_ms, Origin(header[ORIGIN_AT])))
}

/// See the module.
#[derive(Debug)]
pub struct Tail {
    frames: VecDeque<Frame>,
    /// Number of the front frame; of the next one, while there is none.
    first: Lsn,
    bytes: u64,
    batches: u64,
}

#[derive(Debug)]
struct Frame {
    body: Bytes,
    batches: u64,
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

    /// The first frame still here.
    pub fn first(&self) -> Lsn {
        self.first
    }

    /// Bytes of all frames, as the log counts them.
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

    pub fn push(&mut self, body: Bytes, batches: u64) {
        self.bytes += frame_bytes(body.len());
        self.batches += batches;
        self.frames.push_back(Frame { body, batches });
    }

    fn body(&self, entry: &TailEntry) -> Option<&Bytes> {
        let number = entry.frame.wrapping_sub(self.first.0 as u32);
        self.frames.get(number as usize).map(|frame| &frame.body)
    }

    /// The frame that an entry points into. Entries of frames still open, or let go of, point to a number out of range.
    pub fn lsn(&self, entry: &TailEntry) -> Lsn {
        Lsn(self.first.0 + u64::from(entry.frame.wrapping_sub(self.first.0 as u32)))
    }

    /// A frame's body; `None` when it is not here.
    pub fn frame(&self, lsn: Lsn) -> Option<&Bytes> {
        let number = lsn.0.checked_sub(self.first.0)?;
        self.frames.get(usize::try_from(number).ok()?).map(|frame| &frame.body)
    }

    /// How long a frame's body is; `None` when it is not here.
    pub fn body_bytes(&self, lsn: Lsn) -> Option<u64> {
        let number = lsn.0.checked_sub(self.first.0)?;
        self.frames.get(usize::try_from(number).ok()?).map(|frame| frame.body.len() as u64)
    }

    /// A batch's bytes. `None` when its frame is not closed yet.
    pub fn batch(&self, entry: &TailEntry) -> Option<Bytes> {
        batch_of(self.body(entry)?, entry.pos as usize, entry.bytes as usize, entry.base)
    }

    /// The same, for who does not look at the batch's own offset: where several queues share it, it may be that of another.
    pub fn batch_as_logged(&self, entry: &TailEntry) -> Option<Bytes> {
        let body = self.body(entry)?;
        let (from, to) = (entry.pos as usize, entry.pos as usize + entry.bytes as usize);
        (to <= body.len()).then(|| body.slice(from..to))
    }

    /// A batch that several queues share has the same name in each; 0: it is one's alone.
    pub fn shared_name(&self, entry: &TailEntry) -> u64 {
        let kind = (entry.pos as usize).checked_sub(ENTRY_HEADER_BYTES - KIND_AT);
        let is_shared = kind.and_then(|at| self.body(entry)?.get(at)) == Some(&SHARE);
        if is_shared { u64::from(entry.frame) << 32 | u64::from(entry.pos) } else { 0 }
    }

    /// The batch stands in the log as it is here.
    pub fn is_own(&self, entry: &TailEntry) -> bool {
        self.peek(entry).is_some_and(|batch| batch.starts_with(&entry.base.0.to_be_bytes()))
    }

    /// The same, only to be looked at.
    pub fn peek(&self, entry: &TailEntry) -> Option<&[u8]> {
        let body = self.body(entry)?;
        body.get(entry.pos as usize..entry.pos as usize + entry.bytes as usize)
    }

    /// The wall clock when the batch was appended: it stands in the entry's header, 8 bytes before the batch.
    pub fn appended_ms(&self, entry: &TailEntry) -> Option<u64> {
        let body = self.body(entry)?;
        let at = (entry.pos as usize).checked_sub(8)?;
        Some(u64::from_le_bytes(*body.get(at..)?.first_chunk()?))
    }

    /// Through which head the batch came, as its entry's header says.
    pub fn origin(&self, entry: &TailEntry) -> Origin {
        let at = (entry.pos as usize).checked_sub(ENTRY_HEADER_BYTES - ORIGIN_AT);
        let number = at.and_then(|at| self.body(entry)?.get(at).copied());
        number.map_or(Origin::VERBATIM, Origin)
    }

    /// Lets go of frames up to and including `through`, of about so many bytes at once. True when none of them is left.
    pub fn free(&mut self, through: Lsn, bytes_max: u64) -> bool {
        let bytes = self.bytes;
        while self.first <= through
            && let Some(frame) = self.frames.pop_front()
        {
            self.bytes -= frame_bytes(frame.body.len());
            self.batches -= frame.batches;
            self.first = self.first.next();
            if bytes - self.bytes >= bytes_max {
                break;
            }
        }
        self.first > through
    }
}
