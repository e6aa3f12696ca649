// SPDX-License-Identifier: Apache-2.0
//! Keeps clients from noticing that queues dispatch only at the end of a drain (one batch of commands).
//!
//! A client expects a new record to go to an idle consumer at once, or else to meet the queue's TTL and length limits
//! at once. A queue does this work at the end of a drain, so a later command of the same drain could find the record
//! still there. Each such command therefore lets its queues catch up first.
//!
//! Owns: which queues must catch up before each kind of command.

use crate::api::command::{Command, Ctx};
use crate::api::queue::{Alter, Consume, Credit, DeclareQueue, Peek, Settle, SettleAction};
use crate::shard::queues::QueueOps;
use model::{Now, PartitionId};

impl QueueOps<'_> {
    #[inline]
    pub(in crate::shard::queues) fn catch_up_for(&mut self, now: Now, ctx: &Ctx, command: &Command) {
        match command {
            // These commands only add records or credit, and batching them is the purpose of a drain.
            Command::Route(_)
            | Command::Credit(Credit::Capacity { .. })
            | Command::Settle(Settle { how: SettleAction::Ack, .. })
            | Command::Handshake(_) => {}
            _ => self.catch_up_for_other(now, ctx, command),
        }
    }

    fn catch_up_for_other(&mut self, now: Now, ctx: &Ctx, command: &Command) {
        let table = &self.queues.consumer_table;
        let mut queues: Vec<PartitionId> = match command {
            Command::DeclareQueue(DeclareQueue { name, .. })
            | Command::AlterQueue(Alter { name, .. })
            | Command::DeleteQueue { name, .. }
            | Command::Purge { queue: name }
            | Command::Take { queue: name, .. }
            | Command::Browse(crate::api::browse::Browse { queue: name, .. })
            | Command::Peek(Peek { queue: name, .. })
            | Command::Consume(Consume { queue: name, .. }) => {
                return self.queue_id(ctx.namespace, name).into_iter().for_each(|id| self.catch_up(now, id));
            }
            Command::Cancel { consumer, is_listening: true }
            | Command::Credit(Credit::Records { consumer, .. } | Credit::Join { consumer, .. }) => {
                Vec::from_iter(table.of(ctx.connection, *consumer).and_then(|number| Some(table.get(number)?.queue)))
            }
            Command::Credit(Credit::Pool(pool)) => {
                table.pauses(ctx.connection, pool.id).iter().map(|member| member.queue).collect()
            }
            Command::Settle(settle) => requeued_to(settle).collect(),
            Command::Atomic(atomic) => atomic.settles.iter().flat_map(requeued_to).collect(),
            // Other commands, such as a bind, cannot affect the earlier records, which are routed already.
            _ => return,
        };
        queues.sort_unstable();
        queues.dedup();
        queues.into_iter().for_each(|id| self.catch_up(now, id));
    }

    /// Lets priority queues dispatch before a record with a priority is appended. That record would otherwise overtake
    /// earlier records of the same drain, which an idle consumer should already have received.
    pub(in crate::shard::queues) fn catch_up_for_priority(&mut self, now: Now, queues: &[PartitionId]) {
        for id in queues {
            if self.queue(*id).is_some_and(|live| live.queue.settings.priority_max > 0) {
                self.catch_up(now, *id);
            }
        }
    }
}

/// The queues to which a settle requeues records. They must dispatch first, or a requeued record would overtake earlier
/// records of the same drain.
fn requeued_to(settle: &Settle) -> impl Iterator<Item = PartitionId> {
    let is_requeued = matches!(settle.how, SettleAction::Release | SettleAction::Return);
    settle.leases.iter().filter(move |_| is_requeued).map(|lease| lease.queue)
}
