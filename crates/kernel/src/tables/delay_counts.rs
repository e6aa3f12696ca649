// SPDX-License-Identifier: Apache-2.0
//! Counts the delayed records that are on their way to each durable queue.
//!
//! Owns: the key-value pairs that store the counts. Must not know:
//! where delayed records wait (`shard/queues/publish/delays.rs`).
//!
//! ```text
//! key:   queue id u64
//! value: waiting u64 | generation u64
//! ```
//! A purge cannot reach delayed records, so a purge begins a new *generation*. Each delayed record carries its queue's
//! id and generation, and is dropped when it is due unless both still match.
//!
//! Bound: a queue has at most one pair, which ends with the queue.

use crate::api::command::Ctx;
use crate::api::coordinator::{Coordinator, Decision, KvPair, Mirroring};
use crate::api::live_state::HandoverState;
use crate::format::v1::entry::Entry;
use crate::format::v1::fields::Fields;
use bytes::Bytes;
use model::{Now, PartitionId, RequestId};
use std::collections::BTreeMap;

/// The coordinator number of the counts, as stored.
pub const DELAY_COUNTS: u8 = 142;

/// The memory of one count in a half-full tree.
const ROW_BYTES: u64 = 48;

/// One queue's delayed records. The default needs no key-value pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DelayCount {
    /// The records of the present generation.
    pub waiting: u64,
    pub generation: u64,
}

impl DelayCount {
    /// The entry that gives a queue this count.
    pub(crate) fn entry(self, queue: PartitionId) -> Entry {
        Entry::KvPair { which: DELAY_COUNTS, pair: self.pair(queue) }
    }

    fn pair(self, queue: PartitionId) -> KvPair {
        let encode = || [self.waiting.to_le_bytes(), self.generation.to_le_bytes()].concat().into();
        KvPair {
            key: Bytes::copy_from_slice(&queue.0.to_le_bytes()),
            value: (self != DelayCount::default()).then(encode),
        }
    }
}

/// A shard's counts by queue.
#[derive(Debug, Default)]
pub(crate) struct DelayCounts(BTreeMap<PartitionId, DelayCount>);

impl DelayCounts {
    pub(crate) fn of(&self, queue: PartitionId) -> DelayCount {
        self.0.get(&queue).copied().unwrap_or_default()
    }
}

fn queue_of(key: &[u8]) -> PartitionId {
    PartitionId(Fields::of(key).u64())
}

/// The queue and the count of a key-value pair.
pub(crate) fn read(pair: &KvPair) -> (PartitionId, DelayCount) {
    let mut fields = Fields::of(pair.value.as_deref().unwrap_or_default());
    (queue_of(&pair.key), DelayCount { waiting: fields.u64(), generation: fields.u64() })
}

impl Coordinator for DelayCounts {
    fn which(&self) -> u8 {
        DELAY_COUNTS
    }

    /// A count travels with its queue, whose id differs between sites.
    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    /// The queues write the key-value pairs, so a request changes nothing.
    fn handle(&mut self, _now: Now, ctx: &Ctx, request_id: RequestId, _input: &Bytes) -> Decision {
        Decision { replies: vec![(ctx.connection, request_id, Bytes::new())], ..Decision::default() }
    }

    fn held_bytes(&self) -> u64 {
        self.0.len() as u64 * ROW_BYTES
    }

    fn apply(&mut self, pair: &KvPair) {
        let (queue, count) = read(pair);
        if pair.value.is_some() {
            self.0.insert(queue, count)
        } else {
            self.0.remove(&queue)
        };
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.0.iter().for_each(|(queue, count)| emit(count.pair(*queue)));
    }

    fn pair(&self, key: &Bytes) -> Option<Bytes> {
        self.of(queue_of(key)).pair(queue_of(key)).value
    }
}
