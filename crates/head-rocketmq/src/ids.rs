// SPDX-License-Identifier: Apache-2.0
//! The numbers and texts by which clients name a stored message.
//!
//! Clients hand back a message's *physical offset*, sometimes without the topic. That number must lead to the record:
//! ```text
//! 0 | width: 6 bits | partition number: `width` bits | offset: 57 - `width` bits
//! ```
//! At 1,000,000 partitions, 37 bits remain for the offset. Width 0 marks a message that has no offset yet.

use crate::message::write_address;
use core::net::SocketAddr;
use model::{PartitionId, base64};

const PAYLOAD_BITS: u32 = 57;

/// The meaning of a physical offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Locator {
    /// `partition` is a [`partition_number`].
    Stored { partition: u64, offset: u64 },
    /// A half message with its number, or a delayed message with 0.
    Pending(u64),
}

/// Names a delayed message for its recall.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecallHandle {
    pub topic: String,
    pub due_ms: u64,
    pub message_id: String,
}

impl Locator {
    pub fn of(physical_offset: u64) -> Option<Locator> {
        let width = (physical_offset >> PAYLOAD_BITS) as u32;
        let payload = physical_offset & ((1 << PAYLOAD_BITS) - 1);
        let offset_bits = PAYLOAD_BITS.checked_sub(width)?;
        Some(match width {
            0 => Locator::Pending(payload),
            _ => Locator::Stored { partition: payload >> offset_bits, offset: payload & ((1 << offset_bits) - 1) },
        })
    }
}

/// A partition's number within its home shard. One home shard issues all partition ids of a namespace.
pub fn partition_number(partition: PartitionId) -> u64 {
    partition.0 - PartitionId::first_of(partition.issuer()).0
}

/// Returns 0, which names no message, if the offset does not fit.
pub fn physical_offset(partition: PartitionId, offset: u64) -> u64 {
    let number = partition_number(partition);
    let width = number.max(1).ilog2() + 1;
    let offset_bits = PAYLOAD_BITS - width;
    if offset >> offset_bits != 0 {
        return 0;
    }
    u64::from(width) << PAYLOAD_BITS | number << offset_bits | offset
}

/// The store host and the physical offset in uppercase hex. Tools connect to that host.
///
/// A record from another protocol that has no `message-id` goes by this id.
pub fn offset_message_id(store_host: SocketAddr, physical_offset: u64) -> String {
    let mut bytes = Vec::with_capacity(28);
    write_address(&mut bytes, store_host.ip());
    bytes.extend_from_slice(&u32::from(store_host.port()).to_be_bytes());
    bytes.extend_from_slice(&physical_offset.to_be_bytes());
    upper_hex(&bytes)
}

/// The physical offset at the end of an [`offset_message_id`].
pub fn physical_offset_in(id: &str) -> Option<u64> {
    u64::from_str_radix(id.get(id.len().checked_sub(16)?..)?, 16).ok()
}

pub fn upper_hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789ABCDEF"[usize::from(digit)])).collect()
}

impl RecallHandle {
    /// The Java client reads the broker's name out of the handle, so the handle has Apache's layout.
    pub fn write(&self, broker_name: &str) -> String {
        let text = format!("v1 {} {broker_name} {} {}", self.topic, self.due_ms, self.message_id);
        base64::write(text.as_bytes()).replace('+', "-").replace('/', "_")
    }

    pub fn read(handle: &str) -> Option<RecallHandle> {
        let text = String::from_utf8(base64::read(&handle.replace('-', "+").replace('_', "/"))?).ok()?;
        let ["v1", topic, _, due_ms, id] = text.splitn(5, ' ').collect::<Vec<_>>()[..] else { return None };
        Some(RecallHandle { topic: topic.to_owned(), due_ms: due_ms.parse().ok()?, message_id: id.to_owned() })
    }
}
