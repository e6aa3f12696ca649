// SPDX-License-Identifier: Apache-2.0
//! Gives the tracer the names of partitions and of durable queues.

use crate::journal::Journal;
use crate::telemetry::trace::Step;
use model::PartitionId;
use std::ops::Range;

impl Journal {
    /// Traces an event for these offsets. `id` is the message id, if the range is a single record.
    pub(crate) fn trace(&mut self, partition: PartitionId, step: Step<'_>, offsets: Range<u64>, id: Option<&[u8]>) {
        if self.tracer.is_on
            && let Some(partition) = self.state.partitions.get(partition)
        {
            self.tracer.record(partition.traced(), step, offsets, id);
        }
    }
}
