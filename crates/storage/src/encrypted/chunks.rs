// SPDX-License-Identifier: Apache-2.0
//! The stored form of an encrypted blob or stub: a row of sealed chunks, and then zeros.
//!
//! ```text
//! each chunk { length of the clear text u16 | the sealed clear text, numbered by the chunk's index } | 4,096 zeros
//! ```
//! Every chunk but the last holds 4,096 bytes, so a range of clear text maps to whole chunks by arithmetic. The zeros
//! let a reader ask for the last chunk at full size. No reader therefore needs a blob's length, or a second request.
//!
//! Must not know: where the bytes are stored. Invariant: positions in errors count the clear text.

use super::seal::{Fault, Opener, SEAL_BYTES, Sealer, Subject};
use super::{Cipher, Keys};
use crate::disk::FileName;
use bytes::{Buf, BufMut, Bytes};
use model::Corrupt;
use model::storage::{BlobName, StorageError};
use std::collections::VecDeque;

/// The clear text of one chunk. A chunk adds 0.8 %, and a read of a 64 KiB block wastes 6 %.
pub const CHUNK_BYTES: u64 = 4096;
const EXTRA_BYTES: u64 = 2 + SEAL_BYTES as u64;
const STRIDE_BYTES: u64 = CHUNK_BYTES + EXTRA_BYTES;
/// One buffer takes about a megabyte, so the allocator can reuse the buffers of the last blob.
const CHUNKS_A_BUFFER: usize = 240;
static ZEROS: [u8; CHUNK_BYTES as usize] = [0; CHUNK_BYTES as usize];

/// The progress of a blob that arrives in several steps.
#[derive(Default)]
pub(super) struct Row {
    chunk_count: u64,
    /// Less than one chunk, which waits for the next step.
    rest: Bytes,
}

impl Row {
    pub fn plain_bytes(&self) -> u64 {
        self.chunk_count * CHUNK_BYTES + self.rest.len() as u64
    }

    pub fn stored_bytes(&self) -> u64 {
        self.chunk_count * STRIDE_BYTES
    }

    /// Returns the next stored bytes.
    pub fn extend(&mut self, keys: &Keys, subject: Subject<'_>, parts: Vec<Bytes>, is_last: bool) -> Vec<Bytes> {
        let mut parts = VecDeque::from(parts);
        parts.push_front(std::mem::take(&mut self.rest));
        let total: usize = parts.iter().map(Bytes::len).sum();
        let mut left = if is_last { total } else { total - total % CHUNK_BYTES as usize };
        let mut sealer = Sealer::new(keys, subject);
        let mut stored = Vec::new();
        while left > 0 {
            let count = left.div_ceil(CHUNK_BYTES as usize).min(CHUNKS_A_BUFFER);
            let mut out = Vec::with_capacity(count * STRIDE_BYTES as usize);
            for _ in 0..count {
                let bytes = left.min(CHUNK_BYTES as usize);
                out.put_u16_le(bytes as u16);
                sealer.seal(self.chunk_count, &mut out, |out| move_front(&mut parts, bytes, out));
                self.chunk_count += 1;
                left -= bytes;
            }
            stored.push(out.into());
        }
        // A slice would keep its whole buffer alive.
        self.rest = parts.make_contiguous().concat().into();
        if is_last {
            stored.push(Bytes::from_static(&ZEROS));
        }
        stored
    }
}

impl Cipher {
    /// The stored length of a blob or stub with this much clear text.
    pub fn stored_bytes(&self, plain_bytes: u64) -> u64 {
        if !self.is_on() {
            return plain_bytes;
        }
        plain_bytes + plain_bytes.div_ceil(CHUNK_BYTES) * EXTRA_BYTES + CHUNK_BYTES
    }

    /// The inverse of [`Cipher::stored_bytes`].
    pub fn plain_bytes(&self, stored_bytes: u64) -> u64 {
        if !self.is_on() {
            return stored_bytes;
        }
        let row_bytes = stored_bytes.saturating_sub(CHUNK_BYTES);
        row_bytes / STRIDE_BYTES * CHUNK_BYTES + (row_bytes % STRIDE_BYTES).saturating_sub(EXTRA_BYTES)
    }

    /// The position and the length of the stored bytes that hold `len` bytes of clear text at `at`.
    pub fn stored_range(&self, at: u64, len: u32) -> (u64, u32) {
        if !self.is_on() || len == 0 {
            return (at, len);
        }
        let count = (at % CHUNK_BYTES + u64::from(len)).div_ceil(CHUNK_BYTES);
        ((at / CHUNK_BYTES).saturating_mul(STRIDE_BYTES), u32::try_from(count * STRIDE_BYTES).unwrap_or(u32::MAX))
    }

    /// The stored form of a whole blob or stub.
    pub fn seal_parts(&self, file: FileName, parts: Vec<Bytes>) -> Vec<Bytes> {
        match self.0.as_deref().zip(subject_of(file)) {
            Some((keys, subject)) => Row::default().extend(keys, subject, parts, true),
            None => parts,
        }
    }

    /// Decrypts the bytes of [`Cipher::stored_range`]. Yields fewer than `len` bytes only at the end of the file.
    ///
    /// # Errors
    /// `Corrupt` names the first damaged chunk. `Io` names a data key that the ring lacks.
    pub fn open_range(&self, file: FileName, at: u64, len: u32, stored: Bytes) -> Result<Bytes, StorageError> {
        let Some((keys, subject)) = self.0.as_deref().zip(subject_of(file)) else { return Ok(stored) };
        let mut opener = Opener::new(keys, subject);
        let mut out = Vec::with_capacity(stored.len());
        for (index, chunk) in (at / CHUNK_BYTES..).zip(stored.chunks(STRIDE_BYTES as usize)) {
            if ZEROS.starts_with(chunk) {
                break;
            }
            let bytes = open_chunk(&mut opener, index, chunk, &mut out).map_err(|fault| {
                let what = format!("encrypted piece {index}, at byte {} of the file,", index * STRIDE_BYTES);
                fault.on(file, at.max(index * CHUNK_BYTES), what)
            })?;
            if bytes < CHUNK_BYTES {
                break;
            }
        }
        let from = out.len().min((at % CHUNK_BYTES) as usize);
        let to = out.len().min(from + len as usize);
        Ok(Bytes::from(out).slice(from..to))
    }

    /// Like [`Cipher::open_range`] for the result of a `BlobOp::Get`, which is never short.
    pub fn open_exact(
        &self,
        name: BlobName,
        at: u64,
        len: u32,
        got: Result<Bytes, StorageError>,
    ) -> Result<Bytes, StorageError> {
        if !self.is_on() {
            return got;
        }
        let truncated = |end: u64| {
            let why = format!("the encrypted blob is truncated: its pieces end inside a read of {len} bytes at {at}");
            let at = end.clamp(at, at.saturating_add(len.saturating_sub(1).into()));
            StorageError::Corrupt(Corrupt { name: name.to_string(), at, why })
        };
        let plain = match got {
            Ok(stored) => self.open_range(FileName::Blob(name), at, len, stored)?,
            Err(StorageError::Corrupt(short)) => return Err(truncated(short.at / STRIDE_BYTES * CHUNK_BYTES)),
            Err(error) => return Err(error),
        };
        if plain.len() == len as usize { Ok(plain) } else { Err(truncated(at + plain.len() as u64)) }
    }
}

/// `None` for the files that hold no chunks.
pub(super) fn subject_of(file: FileName) -> Option<Subject<'static>> {
    match file {
        FileName::Blob(name) => Some(Subject::Blob(name)),
        FileName::Stub(name) => Some(Subject::Stub(name)),
        _ => None,
    }
}

/// Returns the length of the clear text. A wrong length misplaces the tag, so the length needs no other check.
fn open_chunk(opener: &mut Opener<'_>, index: u64, chunk: &[u8], out: &mut Vec<u8>) -> Result<u64, Fault> {
    let (length, rest) = chunk.split_first_chunk().ok_or(Fault::Truncated)?;
    let bytes = u64::from(u16::from_le_bytes(*length));
    if bytes > CHUNK_BYTES {
        return Err(Fault::Forged);
    }
    opener.open(index, rest.get(..bytes as usize + SEAL_BYTES).ok_or(Fault::Truncated)?, out).map(|()| bytes)
}

fn move_front(parts: &mut VecDeque<Bytes>, mut wanted: usize, out: &mut Vec<u8>) {
    while wanted > 0
        && let Some(part) = parts.front_mut()
    {
        let taken = part.len().min(wanted);
        out.extend_from_slice(&part[..taken]);
        part.advance(taken);
        wanted -= taken;
        if part.is_empty() {
            parts.pop_front();
        }
    }
}
