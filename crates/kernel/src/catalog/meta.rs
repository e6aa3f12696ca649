// SPDX-License-Identifier: Apache-2.0
//! The producer ids of one shard.
//!
//! Owns: allocation of producer ids, which are never reused.
//! Must not know: what producers do.
//!
//! The shard leases ids in blocks. It logs the end of a block first and then allocates from memory. A restart discards
//! the rest of the block.
//!
//! ```text
//! id = 0 | the cluster's prefix, 16 bits | shard, 10 bits | count, 37 bits
//! ```
//! The prefix keeps the batches of two sites apart. The count lasts four years at 1,000 ids a second.

use model::{ProducerId, ShardId};

const COUNT_BITS: u32 = 37;
const SHARD_BITS: u32 = 10;

/// The id that a shard of the cluster with this prefix issues as its `count`th.
pub fn producer_id(prefix: u16, shard: ShardId, count: u64) -> ProducerId {
    let issuer = u64::from(prefix) << SHARD_BITS | (u64::from(shard.0) % (1 << SHARD_BITS));
    ProducerId((issuer << COUNT_BITS | (count % (1 << COUNT_BITS))) as i64)
}

/// The count in a producer id.
pub fn count_of(id: ProducerId) -> u64 {
    id.0.unsigned_abs() % (1 << COUNT_BITS)
}

/// Ids in one block.
pub const PRODUCER_IDS_LEASED: u64 = 1_000;

/// The counts that are left in the current block. After a restart, the last block counts as used up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProducerIds {
    next: u64,
    end: u64,
}

impl ProducerIds {
    pub fn leased(first: u64) -> ProducerIds {
        ProducerIds { next: first, end: first + PRODUCER_IDS_LEASED }
    }

    pub fn is_used_up(&self) -> bool {
        self.next >= self.end
    }

    /// The next count of a block that is not used up.
    pub fn take(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }
}
