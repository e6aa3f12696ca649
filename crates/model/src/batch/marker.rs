// SPDX-License-Identifier: Apache-2.0
//! The batches of transactions: a writer's records, and the marker that ends them on one partition.
//!
//! Layout of a marker's only record (big-endian; the Kafka protocol guide, "Control Batches"):
//! ```text
//! key:   version i16 = 0 | kind i16: 0 abort, 1 commit
//! value: version i16 = 0 | coordinator epoch i32 = 0
//! ```

use super::{
    ATTRIBUTE_CONTROL, ATTRIBUTE_TRANSACTIONAL, Batch, Builder, CRC_START, HEADER_BYTES, Header, Numbering, Records,
};
use crate::{ProducerEpoch, ProducerId, crc};
use borsh::{BorshDeserialize, BorshSerialize};

/// How a transaction ends. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
#[borsh(use_discriminant = true)]
#[repr(u8)]
pub enum Marker {
    Abort = 0,
    Commit = 1,
}

impl Marker {
    pub fn from_number(number: u8) -> Option<Marker> {
        [Marker::Abort, Marker::Commit].into_iter().find(|marker| *marker as u8 == number)
    }

    /// Reads a whole stored batch. `None` for a batch of records.
    #[inline]
    pub fn of(batch: &[u8], header: &Header) -> Option<Marker> {
        if !header.control() {
            return None;
        }
        match Records::of(batch.get(HEADER_BYTES..)?, header).next()?.ok()?.key? {
            [0, 0, 0, number] => Marker::from_number(*number),
            _ => None,
        }
    }

    /// Builds the control batch that ends this producer's transaction.
    pub fn batch(self, producer_id: ProducerId, producer_epoch: ProducerEpoch, timestamp_ms: i64) -> Batch {
        let mut builder = Builder::default();
        builder.push(timestamp_ms, Some(&[0, 0, 0, self as u8]), Some(&[0; 6]), (0, &[]));
        let batch = builder.finish(Numbering { producer_id, producer_epoch, base_sequence: -1 });
        with_attributes(&batch, ATTRIBUTE_TRANSACTIONAL | ATTRIBUTE_CONTROL)
    }
}

/// True if these unchecked bytes begin with a transactional batch of records.
#[inline]
pub fn is_transactional(batch: &[u8]) -> bool {
    let attributes = batch.get(CRC_START + 1).map_or(0, |low| i16::from(*low));
    attributes & (ATTRIBUTE_TRANSACTIONAL | ATTRIBUTE_CONTROL) == ATTRIBUTE_TRANSACTIONAL && batch[16] == 2
}

/// Copies a numbered batch, and makes the copy a part of its producer's open transaction.
pub fn transactional(batch: &Batch) -> Batch {
    with_attributes(batch, ATTRIBUTE_TRANSACTIONAL)
}

fn with_attributes(batch: &Batch, more: i16) -> Batch {
    let mut bytes = batch.bytes.to_vec();
    let attributes = batch.header.attributes | more;
    bytes[CRC_START..CRC_START + 2].copy_from_slice(&attributes.to_be_bytes());
    let crc = crc::crc32c(&bytes[CRC_START..]);
    bytes[CRC_START - 4..CRC_START].copy_from_slice(&crc.to_be_bytes());
    Batch { bytes: bytes.into(), header: Header { attributes, crc, ..batch.header } }
}
