// SPDX-License-Identifier: Apache-2.0
//! Gives the tracer the names of partitions and of durable queues.
//!
//! Must not know: which notes the tracer wants.

use crate::journal::Journal;
use crate::log::partition::Partition;
use crate::trace::{Object, Step};
use model::PartitionId;
use std::ops::Range;

impl Journal {
    /// Notes a step of these offsets. `id` belongs to a single record.
    pub(crate) fn trace(&mut self, partition: PartitionId, step: Step<'_>, offsets: Range<u64>, id: Option<&[u8]>) {
        if self.tracer.is_on
            && let Some(partition) = self.state.partitions.get(partition)
        {
            self.tracer.note(object_of(partition), step, offsets, id);
        }
    }
}

pub(super) fn object_of(partition: &Partition) -> Object<'_> {
    let (namespace, name, index) = match &partition.queue {
        Some(live) => (live.namespace, &live.queue.name, None),
        None => (partition.hosted.namespace, &partition.hosted.name, Some(partition.index)),
    };
    Object { namespace, partition: partition.id, name, index }
}
