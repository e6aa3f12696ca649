// SPDX-License-Identifier: Apache-2.0
//! The meta catalog in shard 0 holds system-wide state: the producer ids.
//!
//! Owns: allocation of producer ids, which are never reused.
//! Must not know: what producers do.
//!
//! The shard leases ids in blocks. It logs the end of a block first and then allocates from memory. A restart discards
//! the rest of the block.

/// Ids in one block.
pub const PRODUCER_IDS_LEASED: u64 = 1_000;

/// The current block of producer ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerIds {
    next: u64,
    end: u64,
}

impl ProducerIds {
    /// The state after a restart: the last leased block counts as used up.
    pub fn after(leased: u64) -> ProducerIds {
        ProducerIds { next: leased, end: leased }
    }

    /// The next id, or `None` if the block is used up.
    pub fn take(&mut self) -> Option<u64> {
        (self.next < self.end).then(|| {
            self.next += 1;
            self.next - 1
        })
    }

    /// Extends the lease up to `end`.
    pub fn leased(&mut self, end: u64) {
        self.end = end;
    }
}
