// SPDX-License-Identifier: Apache-2.0
//! Counts the memory of the batches in volatile queues: once for each batch, however many queues hold the batch.
//!
//! Owns: the references to each batch. Must not know: queues or their bounds.
//!
//! A batch is known by its address and length, which are unique while a queue holds the batch. Nothing iterates the
//! table, so addresses cannot change the course of a simulation.

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

/// A smaller batch is charged to each queue, which keeps the table off the path of small messages.
const SHARED_BYTES_MIN: usize = 256;

/// The reference counts of the batches in memory.
#[derive(Debug, Default)]
pub(in crate::shard::queues) struct Payloads {
    references: HashMap<(usize, usize), u32, FixedState>,
    bytes: u64,
}

fn identity(batch: &Bytes) -> Option<(usize, usize)> {
    (batch.len() >= SHARED_BYTES_MIN).then(|| (batch.as_ptr().addr(), batch.len()))
}

impl Payloads {
    pub(in crate::shard::queues) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The memory that one more reference to this batch adds.
    pub(in crate::shard::queues) fn need(&self, batch: &Bytes) -> u64 {
        let is_held = identity(batch).is_some_and(|identity| self.references.contains_key(&identity));
        if is_held { 0 } else { batch.len() as u64 }
    }

    pub(in crate::shard::queues) fn hold(&mut self, batch: &Bytes) {
        self.bytes += self.need(batch);
        if let Some(identity) = identity(batch) {
            *self.references.entry(identity).or_default() += 1;
        }
    }

    pub(in crate::shard::queues) fn release(&mut self, batch: &Bytes) {
        if let Some(Entry::Occupied(mut count)) = identity(batch).map(|identity| self.references.entry(identity)) {
            *count.get_mut() -= 1;
            if *count.get() > 0 {
                return;
            }
            count.remove();
        }
        self.bytes -= batch.len() as u64;
    }
}
