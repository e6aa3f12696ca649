// SPDX-License-Identifier: Apache-2.0
//! The newest wall-clock time that a shard has trusted, which a start compares with its own clock.
//!
//! Owns: the one key-value pair. Must not know: when the time is trusted (`journal/clock.rs`).
//!
//! The times of records cannot serve here. Clients choose them, and a start with a wrong clock stores wrong ones.

use crate::api::coordinator::Mirroring;
use crate::tables::table::{Row, Table, borsh_codec};
use borsh::{BorshDeserialize, BorshSerialize};

/// The store number, as stored.
pub const CLOCK: u8 = 135;
pub(crate) const KEY: [u8; 1] = [0];

#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct StoredTime {
    pub trusted_ms: u64,
    /// Set while the queue clock is ahead: see [`crate::ledger::queue::TtlExtension`].
    pub arrived_before_ms: Option<u64>,
}

pub(crate) type ClockTable = Table<StoredTime>;

impl Row for StoredTime {
    const TABLE: u8 = CLOCK;
    type Key = [u8; 1];
    type Value = StoredTime;

    fn mirroring(_key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn held_bytes(_: &[u8; 1], _: &StoredTime) -> u64 {
        0
    }
}

borsh_codec!([u8; 1], StoredTime);
