// SPDX-License-Identifier: Apache-2.0
//! Answers the publishes of a topic with [`Ack::Written`] before the sync of their frame.
//!
//! Owns: the moment at which such a reply leaves, and which partitions are ahead of their readers.
//! Must not know: which publishes qualify (`shard/queues/publish/early.rs`), or how a read waits
//! (`shard/pipeline.rs`).
//!
//! ```text
//! frames ---------|--------------------|---------------|------------|
//!              durable            acknowledged      written       closed
//!         readers see these    a power cut can lose these
//! ```
//! Invariants:
//!   1. No early reply leaves before its frame is written.
//!   2. Early replies leave in the order of their publishes, and behind the wakes of their partitions.
//!
//! Bound: `UNSYNCED_BYTES_MAX` of batches, or a quarter of the tail. Beyond that bound, replies wait for a sync.

use super::early_replies::{EarlyReply, Receipt};
use crate::api::command::Ack;
use crate::api::effect::Effect;
use crate::api::reply::log_failed;
use crate::journal::Journal;
use crate::log::partition::Partition;
use model::planted::{Bug, any_planted, planted};
use model::{ConnectionId, Lsn, PartitionId, RequestId};

/// A disk of 500 MB/s syncs this much in an eighth of a second.
const UNSYNCED_BYTES_MAX: u64 = 64 * 1024 * 1024;

impl Journal {
    /// Answers a publish of `bytes` once the open frame is written. That frame must hold the publish's last record.
    pub(crate) fn reply_when_written(
        &mut self,
        frame: Lsn,
        to: (ConnectionId, RequestId),
        receipt: Receipt,
        bytes: usize,
    ) {
        assert!(frame == self.tail.next() && !self.frame.is_empty(), "no reply leaves before its frame");
        let (connection, request_id) = to;
        if self.failed {
            return self.reply_now(connection, request_id, log_failed(&receipt.reply()));
        }
        let state = &self.state;
        let after_durable = state.placement_lsn.max(state.topics.last_lsn).max(state.queue_names.last_lsn);
        let after_durable = after_durable.max(state.routes.last_lsn);
        let bytes = bytes as u64;
        debug_assert!(
            self.written.waiting.back().is_none_or(|last| last.frame <= frame),
            "early replies wait in the order of their frames"
        );
        self.written.waiting.push_back(EarlyReply { frame, after_durable, bytes, connection, request_id, receipt });
    }

    /// True if an early reply waits for the open frame, which must then go to the WAL even during a sync. While an
    /// earlier frame is still being written, the open frame keeps collecting records instead.
    #[inline]
    pub(super) fn is_write_due(&self) -> bool {
        self.written.waits_for(self.tail.next()) && self.written.asked <= self.written.written.max(self.durable_lsn())
    }

    pub(in crate::journal) fn frames_written(&mut self, through: Lsn) {
        assert!(through < self.tail.next(), "the WAL reported an unsubmitted frame as written");
        self.written.written = self.written.written.max(through);
        self.release_early();
    }

    /// Sends the early replies that are due, after a move of the written mark or of the durable mark.
    pub(super) fn release_early(&mut self) {
        let durable = self.durable_lsn();
        let written = &mut self.written;
        written.acknowledged.take_if(|frame| *frame <= durable);
        while let Some(&(frame, bytes)) = written.unsynced.front()
            && frame <= durable
        {
            written.unsynced.pop_front();
            written.unsynced_bytes -= bytes;
        }
        debug_assert!(
            !written.unsynced.is_empty() || written.unsynced_bytes == 0,
            "only acknowledged frames without a sync count against the bound"
        );
        let bytes_max = UNSYNCED_BYTES_MAX.min(self.config.tail_bytes_max / 4);
        while let Some(next) = self.written.waiting.front() {
            let is_due = (next.frame <= self.written.written || planted(Bug::AckBeforeWritten))
                && next.after_durable <= durable
                && self.written.unsynced_bytes + next.bytes <= bytes_max;
            if next.frame > durable && !is_due {
                return;
            }
            let Some(next) = self.written.waiting.pop_front() else { return };
            self.let_out_early(next);
        }
    }

    fn let_out_early(&mut self, reply: EarlyReply) {
        let EarlyReply { frame, bytes, connection, request_id, receipt, .. } = reply;
        if frame > self.durable_lsn() {
            assert!(frame <= self.written.written || any_planted(), "no early reply leaves before its write");
            debug_assert!(
                reply.after_durable <= self.durable_lsn(),
                "an early reply waits until its topic, queues and bindings are durable"
            );
            self.wake_readers_through(frame);
            self.written.unsynced_bytes += bytes;
            match self.written.unsynced.back_mut() {
                Some((last, sum)) if *last == frame => *sum += bytes,
                _ => self.written.unsynced.push_back((frame, bytes)),
            }
            self.stats.early_acks += 1;
        }
        self.effects.push_back(Effect::Reply { connection, request_id, reply: receipt.reply() });
    }

    /// Wakes the readers of partitions whose records are about to be acknowledged early. A session with a pending watch
    /// assumes that nothing new exists, and would miss an acknowledged record unless it reads again.
    fn wake_readers_through(&mut self, frame: Lsn) {
        let before = self.written.acknowledged.replace(frame).unwrap_or(self.durable_lsn());
        debug_assert!(before <= frame, "early replies leave in the order of their frames");
        if before == frame {
            return;
        }
        for id in self.release.touched_between(before, frame) {
            if self.frame_of_unsynced_acks(id).is_some()
                && let Some(watches) = self.state.partitions.get_mut(id).and_then(|partition| partition.watches.take())
            {
                self.watches.fire(id, *watches);
            }
        }
        self.flush_wakes();
    }

    /// True if any publish has its reply, and no sync covers that publish yet.
    #[inline]
    pub(crate) fn has_unsynced_acks(&self) -> bool {
        self.written.acknowledged.is_some()
    }

    /// The frame whose sync shows all acknowledged records of a partition. `None` if readers see them all already.
    #[inline]
    pub(crate) fn frame_of_unsynced_acks(&self, id: PartitionId) -> Option<Lsn> {
        let acknowledged = self.written.acknowledged?;
        let partition = self.state.partitions.get(id).filter(|partition| self.may_be_ahead(partition))?;
        Some(partition.last_lsn.min(acknowledged)).filter(|frame| *frame > self.durable_lsn())
    }

    /// True if the partition may have acknowledged records that readers cannot see yet. That includes a topic that has
    /// just switched back to [`Ack::Synced`], until that change is durable.
    fn may_be_ahead(&self, partition: &Partition) -> bool {
        let may_ack_early = partition.hosted.ack == Ack::Written || self.state.placement_lsn > self.durable_lsn();
        may_ack_early && partition.next > partition.high
    }

    /// Fails the waiting early replies after a WAL failure. Their records may or may not have been stored.
    pub(super) fn fail_early(&mut self) {
        for EarlyReply { connection, request_id, receipt, .. } in std::mem::take(&mut self.written.waiting) {
            self.reply_now(connection, request_id, log_failed(&receipt.reply()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::queue::Routed;
    use crate::tests::system::System;

    #[test]
    #[should_panic(expected = "no early reply leaves before its write")]
    fn an_early_reply_for_an_unwritten_frame_panics() {
        let mut system = System::new(1, 1 << 20);
        let journal = system.members[0].shard.journal_mut();
        let frame = journal.tail.next();
        let receipt = Receipt::Routed(Routed { queues: 1, refused: 0 });
        let connection = ConnectionId(1);
        let request_id = RequestId(1);
        journal.let_out_early(EarlyReply { frame, after_durable: Lsn(0), bytes: 1, connection, request_id, receipt });
    }
}
