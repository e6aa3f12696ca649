// SPDX-License-Identifier: Apache-2.0
//! Reads a queue like a log: many unsettled records in the order of their arrival, each with its state.
//!
//! Owns: the command and its reply. Must not know: how a ledger stores states, or why the caller looks.
//! Invariant: browsing changes nothing. [`crate::api::queue::Peek`] shows single records in the order
//! of delivery instead.

use crate::api::queue::Delivery;
use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

pub use crate::ledger::queue::RecordStatus;

/// One reply holds at most this many records.
pub const RECORDS_MAX: u32 = 1_024;
/// A reply ends before the record that would exceed this size. The first record may be larger.
pub const BYTES_MAX: u64 = 1024 * 1024;
/// A queue whose name begins like this serves an operator's look, so no client can declare or use the queue.
pub const TAP_PREFIX: &str = "$tail/";

/// Needs the right to read the queue.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Browse {
    pub queue: Arc<str>,
    /// The lowest wanted key ([`crate::ledger::queue::Handle::key`]).
    pub from: u64,
    /// With 0, the reply only gives the queue's range of keys.
    pub records_max: u32,
}

/// The reply to a [`Browse`].
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Browsed {
    /// In ascending order of keys.
    pub records: Vec<BrowsedRecord>,
    /// The `from` of the next command. No further record exists if `next` is at least `end`.
    pub next: u64,
    /// The key of the queue's next record.
    pub end: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BrowsedRecord {
    /// The lease is only a position. The consumer is the connection's consumer that has the record, if any.
    pub delivery: Delivery,
    pub status: RecordStatus,
}
