// SPDX-License-Identifier: Apache-2.0
//! Gives the tracer the names of partitions and of durable queues.

use crate::journal::Journal;
use crate::telemetry::trace::{Event, Step};
use model::{ConnectionId, PartitionId};
use std::ops::Range;

impl Journal {
    /// Adds a queue's delivery to the trace of the topic from which the queue has the record, if there is such a topic.
    #[inline]
    pub(crate) fn trace_copy_delivery(&mut self, queue: PartitionId, offset: u64, connection: ConnectionId) {
        if self.tracer.has_copies()
            && let Some(original) = self.tracer.take_original(queue, offset)
        {
            let step = Step { event: Event::CopyDelivered, connection, group: Some(&original.queue) };
            self.trace(original.partition, step, original.offsets, None);
        }
    }

    /// Traces an event for these offsets. `id` is the message id, if the range is a single record.
    pub(crate) fn trace(&mut self, partition: PartitionId, step: Step<'_>, offsets: Range<u64>, id: Option<&[u8]>) {
        if self.tracer.is_on
            && let Some(partition) = self.state.partitions.get(partition)
        {
            self.tracer.record(partition.traced(), step, offsets, id);
        }
    }
}
