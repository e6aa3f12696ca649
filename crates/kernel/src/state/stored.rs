// SPDX-License-Identifier: Apache-2.0
//! The sums of the records that namespaces with a quota of stored bytes keep in topics, durable queues and delays.
//!
//! Owns: this shard's sums, and the latest sums of the other shards.
//! Must not know: when to count (`journal/limits/stored.rs`).

use crate::log::partition::Partition;
use crate::log::trim;
use crate::segments::table::Segments;
use model::{NamespaceId, PartitionId, ShardId};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Stored {
    pub sums: BTreeMap<NamespaceId, Sum>,
    /// The counted size of each partition that holds records.
    pub partitions: BTreeMap<PartitionId, (NamespaceId, u64)>,
    /// A report can arrive before its quota does.
    pub elsewhere: BTreeMap<NamespaceId, BTreeMap<ShardId, u64>>,
    /// A sum has moved by a step since the last [`crate::journal::Journal::take_stored_change`].
    pub has_changed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Sum {
    pub max: u64,
    pub bytes: u64,
    pub reported_bytes: u64,
}

impl Stored {
    /// Counts a partition again, which is `None` after its drop. Returns the sum, if the namespace has a quota.
    pub(crate) fn recount(
        &mut self,
        id: PartitionId,
        partition: Option<&Partition>,
        segments: &Segments,
    ) -> Option<(NamespaceId, &Sum)> {
        let before = self.partitions.get(&id).copied();
        let namespace = partition.map(namespace_of).or(before.map(|(namespace, _)| namespace))?;
        let sum = self.sums.get_mut(&namespace)?;
        // A segment's block is the smallest chunk that has a size, so an emptied partition needs its own case.
        let filled = partition.filter(|partition| partition.needed_from() < partition.next);
        let bytes = filled.map_or(0, |partition| trim::bytes_from(partition, segments, partition.needed_from()));
        sum.bytes = sum.bytes + bytes - before.map_or(0, |(_, bytes)| bytes);
        match bytes {
            0 => self.partitions.remove(&id),
            _ => self.partitions.insert(id, (namespace, bytes)),
        };
        Some((namespace, sum))
    }
}

/// Delayed records wait in queues whose namespace is the complement of their own.
fn namespace_of(partition: &Partition) -> NamespaceId {
    let NamespaceId(id) = partition.queue.as_ref().map_or(partition.hosted.namespace, |live| live.namespace);
    NamespaceId(id.min(!id))
}
