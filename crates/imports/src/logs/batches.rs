// SPDX-License-Identifier: Apache-2.0
//! Rewrites batches of another broker into the forms that the kernel takes.
//!
//! Must not know: the source's protocol, or the destination of a batch.

use bytes::Bytes;
use kernel::api::origin::Origin;
use model::batch::{self, Builder, CRC_START, Header};
use model::compression::Compression;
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
    compression: Compression,
    bytes_target: usize,
    builder: Builder,
    base_offset: u64,
    batches: Vec<Bytes>,
}

impl Packer {
    /// A batch ends at `bytes_target` before its compression. With 0, each record gets its own batch.
    pub fn new(origin: Origin, compression: Compression, bytes_target: usize) -> Packer {
        Packer { origin, compression, bytes_target, builder: Builder::default(), base_offset: 0, batches: Vec::new() }
    }

    /// The builder that must take the record at `offset` next. `bytes` estimates that record's size.
    pub fn at(&mut self, offset: u64, bytes: usize) -> &mut Builder {
        let continues = offset == self.base_offset + self.builder.count() as u64;
        if !continues || self.builder.bytes() + bytes > self.bytes_target {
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
            let mut built = std::mem::take(&mut self.builder).finish(self.origin.numbering());
            if self.compression != Compression::None {
                // The uncompressed batch holds the same records.
                built = batch::compressed(&built, self.compression).unwrap_or(built);
            }
            let mut bytes = built.bytes().to_vec();
            batch::patch(&mut bytes, Offset(self.base_offset), LeaderEpoch(-1));
            self.batches.push(bytes.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::batch::{Batch, NewRecord, Numbering};
    use model::{ProducerEpoch, ProducerId};

    fn of_producer(count: u8) -> Batch {
        let record = |number| NewRecord { value: Some(vec![number].into()), ..NewRecord::default() };
        let numbering = Numbering { producer_id: ProducerId(7), producer_epoch: ProducerEpoch(1), base_sequence: 3 };
        batch::transactional(&batch::build(&Vec::from_iter((0..count).map(record)), numbering))
    }

    #[test]
    fn a_batch_without_its_producer_is_valid_and_belongs_to_no_transaction() {
        let old = of_producer(2);
        let new = Batch::check(without_producer(old.bytes().clone(), old.header()), usize::MAX).unwrap();
        assert!(!new.header().idempotent() && !new.header().transactional());
        assert_eq!(new.bytes()[batch::HEADER_BYTES..], old.bytes()[batch::HEADER_BYTES..]);
    }
}
