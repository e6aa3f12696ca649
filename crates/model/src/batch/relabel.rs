// SPDX-License-Identifier: Apache-2.0
//! Makes a batch that one log has stored fit for another log.
//!
//! Owns: which batches keep their record bytes, and how the other batches are rebuilt.
//! Must not know: the meaning of the new producer fields.

use super::{ATTRIBUTE_TRANSACTIONAL, Batch, BatchError, Builder, CRC_START, Header, Numbering, Records, Thinned};
use crate::compression::Compression;
use crate::{Offset, crc};
use bytes::Bytes;

/// Copies a batch with other producer fields. The copy belongs to no transaction, and nothing is decompressed.
pub fn renumbered(batch: &Batch, Numbering { producer_id, producer_epoch, base_sequence }: Numbering) -> Batch {
    let mut bytes = batch.bytes.to_vec();
    let attributes = batch.header.attributes & !ATTRIBUTE_TRANSACTIONAL;
    bytes[21..23].copy_from_slice(&attributes.to_be_bytes());
    bytes[43..51].copy_from_slice(&producer_id.0.to_be_bytes());
    bytes[51..53].copy_from_slice(&producer_epoch.0.to_be_bytes());
    bytes[53..57].copy_from_slice(&base_sequence.to_be_bytes());
    let crc = crc::crc32c(&bytes[CRC_START..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    let header = Header { crc, attributes, producer_id, producer_epoch, base_sequence, ..batch.header };
    Batch { bytes: bytes.into(), header }
}

/// The records of one stored batch before the offset `to`, at their own offsets and under `numbering`.
///
/// Returns `None` if no such record exists. Only a batch that ends behind `to` is decompressed.
///
/// # Errors
/// The records cannot be decoded.
pub fn cut_at(stored: &Batch, to: Offset, numbering: Numbering) -> Result<Option<Batch>, BatchError> {
    if stored.header.next_offset() <= to {
        return Ok(Some(renumbered(stored, numbering)));
    }
    let count = to.0.saturating_sub(stored.header.base_offset.0) as i32;
    // A tombstone that has no horizon yet gets one that never comes.
    let thinned = super::thinned(&stored.bytes, &stored.header, i64::MAX, |record| record.offset_delta < count);
    let mut bytes = match thinned.map_err(|_| BatchError::Record)? {
        Thinned::Whole => stored.bytes.to_vec(),
        Thinned::Thinner(bytes) => bytes.to_vec(),
        Thinned::Gone => return Ok(None),
    };
    bytes[23..27].copy_from_slice(&(count - 1).to_be_bytes());
    let header = Header::read(&bytes).ok_or(BatchError::Length)?;
    Ok(Some(renumbered(&Batch { bytes: bytes.into(), header }, numbering)))
}

/// The records of one stored batch from offset `from` on, without holes and under `numbering`.
///
/// Returns `None` for a marker, and if no such record is left. Only a batch that begins before `from`, or that a
/// compaction has changed, is decompressed.
///
/// # Errors
/// `stored` is not exactly one sound batch.
pub fn dense_from(stored: &Bytes, from: Offset, numbering: Numbering) -> Result<Option<Batch>, BatchError> {
    let header = Header::read(stored).filter(|header| header.bytes == stored.len()).ok_or(BatchError::Length)?;
    let skipped_count = from.0.saturating_sub(header.base_offset.0);
    let is_dense = i64::from(header.last_offset_delta) + 1 == i64::from(header.record_count);
    // A tombstone's horizon is a time of the first log. The second log must keep the tombstone for its own readers.
    if is_dense && skipped_count == 0 && header.delete_horizon_ms().is_none() && !header.control() {
        return Batch::check(stored.clone(), usize::MAX).map(|batch| Some(renumbered(&batch, numbering)));
    }
    if crc::crc32c(&stored[CRC_START..]) != header.crc {
        return Err(BatchError::Crc);
    }
    if header.control() || header.record_count == 0 {
        return Ok(None);
    }
    let inner = super::inflate(stored, &header).map_err(|_| BatchError::Record)?;
    let mut builder = Builder::default();
    for record in Records::of(&inner, &header) {
        let record = record?;
        if u64::try_from(record.offset_delta).unwrap_or(0) >= skipped_count {
            builder.push(record.timestamp_ms, record.key, record.value, (record.header_count, record.headers));
        }
    }
    if builder.count() == 0 {
        return Ok(None);
    }
    let batch = builder.finish(numbering);
    match header.compression() {
        None | Some(Compression::None) => Ok(Some(batch)),
        Some(codec) => super::compressed(&batch, codec).map(Some).map_err(|_| BatchError::Record),
    }
}
