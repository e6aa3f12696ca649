// SPDX-License-Identifier: Apache-2.0
//! Reads the committed records of one partition as they arrive, like a Kafka consumer with `read_committed`.
//!
//! Owns: the read, the watch at the partition's end, and the meaning of each reply.
//! Must not know: the reader's offset. The trigger router reads one partition at the offsets of many triggers.
//!
//! The kernel has no long poll for reads. A read that reaches the end leaves a watch at the shard instead, and the
//! shard sends one wake when the partition changes. The session passes that wake to [`super::Tasks::handle_wake`].
//! A shard that was lost has forgotten its watches, so the session then calls [`super::Tasks::wake_readers`].

use super::{Task, Watch};
use kernel::api::command::{Isolation, Read};
use kernel::api::error::ReadError;
use kernel::api::reply::ReadReply;
use kernel::catalog::Placement;
use kernel::{Command, Reply};
use model::Offset;

/// Follows one partition. A task may have only one follower for each partition, because two would share one watch.
#[derive(Default)]
pub struct PartitionFollower {
    /// The last stable offset, and the watch that fires when that offset is out of date.
    end: Option<(Offset, Watch)>,
}

/// The outcome of [`PartitionFollower::read`].
#[derive(Debug, PartialEq, Eq)]
pub enum Fetched {
    /// The reader continues at [`ReadReply::next`]. The reply has no batch if it only skips markers or aborted batches.
    Records(ReadReply),
    /// The partition has no further committed record. The runner polls the task again when that changes.
    CaughtUp,
    /// Retention or a trim has removed the offset. The reader continues at `start`.
    Trimmed { start: Offset },
    /// The offset lies beyond the partition's end, as after a salvage. The reader continues at `end`.
    Truncated { end: Offset },
    /// The shard cannot serve the read at the moment, as during a take-over. No wake follows, so the reader repeats
    /// the read after a delay.
    Retry,
}

impl PartitionFollower {
    /// True while a read from `offset` is known to find nothing.
    pub fn is_caught_up(&self, offset: Offset) -> bool {
        self.end.as_ref().is_some_and(|(end, watch)| offset >= *end && !watch.has_fired())
    }

    /// Reads once, with the rights of `task`. The first batch may exceed `bytes_max`, and may start before `from`.
    ///
    /// # Errors
    /// The partition is gone, the task may not read it, the records are damaged, or a single node's storage has failed.
    pub async fn read(
        &mut self,
        task: &Task,
        placement: Placement,
        from: Offset,
        bytes_max: u32,
    ) -> Result<Fetched, ReadError> {
        let Placement { partition, shard, .. } = placement;
        // A read of older records does not reach the end, and must not make the follower forget where the end is.
        let mut end = self.end.take().filter(|(_, watch)| !watch.has_fired()).map(|(end, _)| end);
        // The wake can overtake the reply, so the task listens before it sends the read.
        let watch = task.watch(partition.0);
        let isolation = Isolation::Committed;
        let read = Read { partition, from, bytes_max, isolation, leader_epoch: None, watch: Some(partition.0) };
        let Reply::Read(reply) = task.ask(shard, Command::Read(read)).await else { return Err(ReadError::Storage) };
        let fetched = match reply {
            Ok(read) if read.next > from => Ok(Fetched::Records(read)),
            Ok(read) if from < read.stable => Ok(Fetched::Retry),
            Ok(read) => {
                end = Some(read.stable);
                Ok(Fetched::CaughtUp)
            }
            Err(ReadError::OutOfRange { start, .. }) if from < start => Ok(Fetched::Trimmed { start }),
            Err(ReadError::OutOfRange { high, .. }) if from > high => Ok(Fetched::Truncated { end: high }),
            Err(ReadError::NotOwner | ReadError::Storage) if task.catalog().nodes().is_cluster() => Ok(Fetched::Retry),
            Err(error) => Err(error),
        };
        self.end = end.map(|end| (end, watch));
        fetched
    }

    /// Waits until the partition changes after [`Fetched::CaughtUp`]. Never ends if no read has reached the end.
    pub async fn changed(&mut self) {
        let Some((_, watch)) = &mut self.end else { return std::future::pending().await };
        watch.await;
        self.end = None;
    }
}
