// SPDX-License-Identifier: Apache-2.0
//! Rewrites batches of another broker into the forms that the kernel takes.
//!
//! Must not know: the source's protocol, or the destination of a batch.

use bytes::Bytes;
use kernel::api::origin::Origin;
use model::batch::{self, Batch, Builder, CRC_START, Header, Records};
use model::crc::crc32c;
use model::{LeaderEpoch, Offset};

/// A new batch ends at this size, which is half of the default `max.message.bytes`.
pub const BATCH_BYTES_TARGET: usize = 512 * 1024;
/// The low byte of the attributes, and its bit for a transaction.
const TRANSACTIONAL: (usize, u8) = (22, 1 << 4);
/// The producer's id, epoch and sequence. All bits are set in a batch without a producer.
const PRODUCER: std::ops::Range<usize> = 43..57;

/// Removes the producer from a whole batch. The source's producer ids would collide with this broker's ids.
pub fn without_producer(bytes: Bytes, header: &Header) -> Bytes {
    if !header.transactional() && bytes[PRODUCER].iter().all(|byte| *byte == 0xFF) {
        return bytes;
    }
    let mut out = bytes.to_vec();
    out[PRODUCER].fill(0xFF);
    out[TRANSACTIONAL.0] &= !TRANSACTIONAL.1;
    let crc = crc32c(&out[CRC_START..]);
    out[CRC_START - 4..CRC_START].copy_from_slice(&crc.to_be_bytes());
    out.into()
}

/// Gathers records into batches of consecutive offsets.
pub struct Packer {
    origin: Origin,
    builder: Builder,
    base_offset: u64,
    batches: Vec<Bytes>,
}

impl Packer {
    pub fn new(origin: Origin) -> Packer {
        Packer { origin, builder: Builder::default(), base_offset: 0, batches: Vec::new() }
    }

    /// The builder that must take the record at `offset` next. `bytes` estimates that record's size.
    pub fn at(&mut self, offset: u64, bytes: usize) -> &mut Builder {
        let continues = offset == self.base_offset + self.builder.count() as u64;
        if !continues || self.builder.bytes() + bytes > BATCH_BYTES_TARGET {
            self.close();
            self.base_offset = offset;
        }
        &mut self.builder
    }

    pub fn finish(mut self) -> Vec<Bytes> {
        self.close();
        self.batches
    }

    fn close(&mut self) {
        if self.builder.count() > 0 {
            let mut bytes = std::mem::take(&mut self.builder).finish(self.origin.numbering()).bytes().to_vec();
            batch::patch(&mut bytes, Offset(self.base_offset), LeaderEpoch(-1));
            self.batches.push(bytes.into());
        }
    }
}

/// Returns the records from `offset` on, in uncompressed batches that have a record at each of their offsets.
///
/// # Errors
/// The records cannot be decoded.
pub fn repacked(bytes: &Bytes, header: &Header, offset: u64) -> Result<Vec<Bytes>, String> {
    let damaged = || format!("the batch at offset {} cannot be decoded", header.base_offset.0);
    let inflated = batch::inflate(bytes, header).map_err(|_| damaged())?;
    let mut packer = Packer::new(Origin::of_stored(header));
    for record in Records::of(&inflated, header) {
        let record = record.map_err(|_| damaged())?;
        let at = header.base_offset.0 + u64::try_from(record.offset_delta).map_err(|_| damaged())?;
        if at >= offset {
            let headers = (record.header_count, record.headers);
            packer.at(at, record.fields.len()).push(record.timestamp_ms, record.key, record.value, headers);
        }
    }
    Ok(packer.finish())
}

/// Returns batches that a producer could have sent. Only a batch that compaction has thinned must be rewritten.
///
/// # Errors
/// A batch is malformed or too large.
pub fn dense(batches: Vec<Bytes>) -> Result<Vec<Batch>, String> {
    let mut dense = Vec::with_capacity(batches.len());
    for bytes in batches {
        let is_thinned = |header: &Header| {
            header.last_offset_delta != header.record_count.wrapping_sub(1) || header.delete_horizon_ms().is_some()
        };
        match Header::read(&bytes).filter(is_thinned) {
            Some(header) => dense.extend(repacked(&bytes, &header, 0)?),
            None => dense.push(bytes),
        }
    }
    dense.into_iter().map(|bytes| Batch::check(bytes, usize::MAX).map_err(|error| error.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::batch::{NewRecord, Numbering, Thinned};
    use model::{ProducerEpoch, ProducerId};

    fn of_producer(count: u8) -> Batch {
        let record = |number| NewRecord { value: Some(vec![number].into()), ..NewRecord::default() };
        let numbering = Numbering { producer_id: ProducerId(7), producer_epoch: ProducerEpoch(1), base_sequence: 3 };
        batch::transactional(&batch::build(&Vec::from_iter((0..count).map(record)), numbering))
    }

    fn spans(batches: &[Batch]) -> Vec<(u64, u64)> {
        batches.iter().map(|batch| (batch.header().base_offset.0, batch.header().next_offset().0)).collect()
    }

    #[test]
    fn a_batch_without_its_producer_is_valid_and_belongs_to_no_transaction() {
        let old = of_producer(2);
        let new = Batch::check(without_producer(old.bytes().clone(), old.header()), usize::MAX).unwrap();
        assert!(!new.header().idempotent() && !new.header().transactional());
        assert_eq!(new.bytes()[batch::HEADER_BYTES..], old.bytes()[batch::HEADER_BYTES..]);
    }

    #[test]
    fn a_thinned_batch_splits_at_its_holes_and_a_started_batch_loses_its_front() {
        let whole = of_producer(6);
        let thinned = batch::thinned(whole.bytes(), whole.header(), 0, |record| record.offset_delta % 3 != 2).unwrap();
        let Thinned::Thinner(bytes) = thinned else { panic!("{thinned:?}") };
        assert_eq!(spans(&dense(vec![bytes]).unwrap()), [(0, 2), (3, 5)]);
        assert_eq!(spans(&dense(repacked(whole.bytes(), whole.header(), 4).unwrap()).unwrap()), [(4, 6)]);
    }
}
