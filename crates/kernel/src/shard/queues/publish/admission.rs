// SPDX-License-Identifier: Apache-2.0
//! The inputs, the results and the state of the decision about full queues, which `overflow.rs` makes.

use super::copies::QueueCopy;
use model::{PartitionId, TopicId};
use std::collections::BTreeMap;

/// The response of a full queue whose overflow setting rejects records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard::queues) enum WhenFull {
    /// The queue dispatches to its consumers, and rejects the records that still do not fit. The caller must tell the
    /// publisher.
    DispatchFirst,
    /// The same without the dispatch, which would log entries that the caller's frame has no space for.
    Reject,
    /// The queue takes the records beyond its limit, because their writer gets or has got an acknowledgement.
    Exceed,
}

/// The command that carries a routed publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoutedBy {
    Publish,
    Commit,
    InlineCommand,
}

/// The effect of the length limits on one routed publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// Each queue rejects the records that do not fit, and the other queues keep theirs, as in RabbitMQ.
    ByRecord,
    /// Every destination takes all records.
    Whole,
    /// Nothing is stored.
    Refused,
}

/// The notices about full queues that are bound to spread topics. All are volatile.
#[derive(Debug, Default)]
pub(in crate::shard::queues) struct FullQueues {
    /// On the home shard: each full queue with its topics, and the monotonic time of each topic's next notice.
    pub(super) sent: BTreeMap<PartitionId, BTreeMap<TopicId, u64>>,
    /// On a partition's owner: the topics that refuse their writers, each until a monotonic time.
    pub(super) received: BTreeMap<TopicId, u64>,
}

impl FullQueues {
    pub(in crate::shard::queues) fn forget(&mut self, queue: PartitionId) {
        self.sent.remove(&queue);
    }
}

/// The destinations of all copies that have a delivery guarantee.
pub(in crate::shard::queues) fn destinations(copies: &[QueueCopy]) -> impl Iterator<Item = PartitionId> {
    copies.iter().filter(|copy| !copy.is_best_effort).flat_map(|copy| &copy.queues).copied()
}
