// SPDX-License-Identifier: Apache-2.0
//! The batches that only a broker writes: empty batches that cover offsets, and batches from another site's log.

use super::{Batch, BatchError, CRC_START, HEADER_BYTES, Header, LENGTH_END, Marker, Records};
use crate::compression::{self, Compression};
use crate::limits::FRAME_BODY_BYTES_MAX;
use crate::{Offset, crc, varint};
use bytes::Bytes;

/// The most offsets that one empty batch covers.
pub const EMPTY_OFFSETS_MAX: u32 = 1 << 30;

impl Batch {
    /// Builds a batch without records, at base offset 0, that covers `offset_count` offsets.
    ///
    /// Readers pass such a batch as they pass a batch that compaction has emptied. The batch has no timestamp, so no
    /// search by time stops there, and retention counts from the append.
    ///
    /// # Panics
    /// If `offset_count` is 0 or exceeds [`EMPTY_OFFSETS_MAX`].
    pub fn empty(offset_count: u32) -> Batch {
        assert!((1..=EMPTY_OFFSETS_MAX).contains(&offset_count), "an empty batch covers 1 to 2^30 offsets");
        // The leader epoch, both timestamps and the producer's three fields are -1.
        let mut out = vec![0xff; HEADER_BYTES];
        out[0..8].fill(0);
        out[8..12].copy_from_slice(&((HEADER_BYTES - LENGTH_END) as i32).to_be_bytes());
        out[16] = 2;
        out[21..23].fill(0);
        out[23..27].copy_from_slice(&(offset_count - 1).to_be_bytes());
        out[57..61].fill(0);
        let crc = crc::crc32c(&out[CRC_START..]);
        out[17..21].copy_from_slice(&crc.to_be_bytes());
        let header = Header::read(&out).expect("a whole header was just written");
        Batch { bytes: out.into(), header }
    }

    /// The rest of a stored batch from an offset inside the batch on. Every record keeps its offset and its bytes.
    ///
    /// `None` if the records are malformed, or if the batch belongs to a producer, whose sequences a cut would break.
    pub fn without_offsets_before(&self, from: Offset) -> Option<Batch> {
        let header = Some(&self.header).filter(|header| !header.idempotent() && from < header.next_offset())?;
        let skipped_count = i32::try_from(from.0.checked_sub(header.base_offset.0)?).ok()?;
        let inner = super::inflate(&self.bytes, header).ok()?;
        let mut records = Vec::with_capacity(inner.len());
        let mut head = Vec::new();
        let mut count = 0i32;
        for record in Records::of(&inner, header) {
            let record = record.ok()?;
            if record.offset_delta >= skipped_count {
                head.clear();
                head.push(0);
                varint::write_i64(&mut head, record.timestamp_ms.wrapping_sub(header.base_timestamp_ms));
                varint::write_i64(&mut head, i64::from(record.offset_delta - skipped_count));
                varint::write_i64(&mut records, (head.len() + record.fields.len()) as i64);
                records.extend_from_slice(&head);
                records.extend_from_slice(record.fields);
                count += 1;
            }
        }
        let mut out = self.bytes[..HEADER_BYTES].to_vec();
        match header.compression()? {
            // Some readers fail on a compressed batch without records.
            _ if count == 0 => out[22] &= !7,
            Compression::None => out.extend_from_slice(&records),
            codec => out.extend_from_slice(&compression::compress(codec, &records).ok()?),
        }
        let length = i32::try_from(out.len() - LENGTH_END).ok()?;
        out[0..8].copy_from_slice(&from.0.to_be_bytes());
        out[8..12].copy_from_slice(&length.to_be_bytes());
        out[23..27].copy_from_slice(&(header.last_offset_delta - skipped_count).to_be_bytes());
        out[57..61].copy_from_slice(&count.to_be_bytes());
        let crc = crc::crc32c(&out[CRC_START..]);
        out[17..21].copy_from_slice(&crc.to_be_bytes());
        Batch::check_stored(out.into()).ok()
    }

    /// Validates exactly one batch from a log. Unlike [`Batch::check`], admits markers, and offsets without a record.
    ///
    /// # Errors
    /// The batch is malformed, or fits into no frame.
    pub fn check_stored(bytes: Bytes) -> Result<Batch, BatchError> {
        // The rest of a frame is for the batch's entry, and for the entries that belong to the batch.
        const BYTES_MAX: usize = FRAME_BODY_BYTES_MAX - 64 * 1024;
        let header = Header::read(&bytes).filter(|header| header.bytes == bytes.len()).ok_or(BatchError::Length)?;
        if header.magic != 2 {
            return Err(BatchError::Magic(header.magic));
        }
        if bytes.len() > BYTES_MAX {
            return Err(BatchError::TooLarge { bytes: bytes.len(), bytes_max: BYTES_MAX });
        }
        if crc::crc32c(&bytes[CRC_START..]) != header.crc {
            return Err(BatchError::Crc);
        }
        let compression = header.compression().ok_or(BatchError::Attributes(header.attributes))?;
        let offset_count = i64::from(header.last_offset_delta) + 1;
        let is_in_range = header.base_offset < Offset(i64::MAX as u64 - i32::MAX as u64);
        if !is_in_range || offset_count < 1 || !(0..=offset_count).contains(&header.record_count.into()) {
            return Err(BatchError::Count);
        }
        let is_marker = header.transactional() && Marker::of(&bytes, &header).is_some();
        if header.control() && !is_marker {
            return Err(BatchError::Attributes(header.attributes));
        }
        let is_numbered = header.producer_epoch.0 >= 0 && (header.control() || header.base_sequence >= 0);
        if header.idempotent() && !is_numbered {
            return Err(BatchError::Sequence);
        }
        if compression == Compression::None {
            let mut delta_min = 0;
            for record in Records::of(&bytes[HEADER_BYTES..], &header) {
                let delta = i64::from(record?.offset_delta);
                if !(delta_min..offset_count).contains(&delta) {
                    return Err(BatchError::Record);
                }
                delta_min = delta + 1;
            }
        }
        Ok(Batch { bytes, header })
    }
}
