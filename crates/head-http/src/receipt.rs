// SPDX-License-Identifier: Apache-2.0
//! The text of a receipt. The text holds the whole receipt, so every node and every connection accepts it.
//!
//! A receipt names one delivery of one record (SQS's receipt handle). A queue is stored as a partition, so partition
//! and offset name the record. The *stamp* grows with each delivery, and so exposes the receipt of an earlier one.
//!
//! ```text
//! base64url(partition u64 | offset u64 | stamp u64), big-endian
//! ```
//! A receipt is no secret and grants nothing: the kernel checks the caller's rights on the receipt's source.

use kernel::api::lease::Receipt;
use model::{Offset, PartitionId, base64};

pub fn write(receipt: Receipt) -> String {
    base64::write_id([receipt.partition.0, receipt.offset.0, receipt.stamp].map(u64::to_be_bytes).as_flattened())
}

/// `None` if [`write()`] cannot have made the text.
pub fn read(text: &str) -> Option<Receipt> {
    let bytes = base64::read_id(text)?;
    let (&[partition, offset, stamp], []) = bytes.as_chunks::<8>() else { return None };
    let [partition, offset, stamp] = [partition, offset, stamp].map(u64::from_be_bytes);
    Some(Receipt { partition: PartitionId(partition), offset: Offset(offset), stamp })
}
