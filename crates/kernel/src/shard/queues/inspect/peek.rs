// SPDX-License-Identifier: Apache-2.0
//! Shows a queue's records one by one, without a lease.
//!
//! Owns: the right to peek, and the search for the next record.
//! Invariant: a peek changes no ledger, logs nothing, and does not count as use or traffic of the queue.
//!
//! A peek waits for fetch memory and for disk reads as a take does (`deliver/budget.rs`).

use crate::api::command::Ctx;
use crate::api::demand::record_memory_bytes;
use crate::api::queue::{Peek, QueueError};
use crate::api::reply::Reply;
use crate::auth::Action;
use crate::journal::Taking;
use crate::ledger::queue::{Grant, Handle, RecordLookup, RecordState, Records};
use crate::shard::queues::deliver::consume::Taker;
use crate::shard::queues::{QueueOps, QueueWithRecords};
use model::{Now, PartitionId, RequestId};
use std::sync::Arc;

/// After damage, a ledger can list offsets whose records are missing. A peek that skips this many fails as unreadable.
const ABSENT_KEYS_MAX: usize = 4_096;

impl QueueOps<'_> {
    pub(in crate::shard::queues) fn peek(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, peek: &Peek) {
        let how = Taking::Peek { state: peek.state, after: peek.after };
        match self.queue_to_look_at(ctx, &peek.queue) {
            Ok(queue) => self.take_one(now, Taker { queue, connection: ctx.connection, request_id, how }),
            Err(error) => self.answer(ctx, request_id, Err(error), Reply::Taken),
        }
    }

    /// Finds a queue for a peek or a browse. Unlike a client, the broker may look into any exclusive queue.
    pub(super) fn queue_to_look_at(&self, ctx: &Ctx, name: &Arc<str>) -> Result<PartitionId, QueueError> {
        match self.find_queue(ctx, name, Action::Browse) {
            Err(QueueError::Locked) if !ctx.principal.is_client() => {
                self.queue_id(ctx.namespace, name).ok_or(QueueError::NoQueue)
            }
            found => found,
        }
    }

    pub(in crate::shard::queues) fn peek_one(
        &mut self,
        now: Now,
        taker: Taker,
        state: RecordState,
        mut after: Option<Handle>,
    ) {
        let Taker { queue: id, connection, request_id, .. } = taker;
        let lsn = self.queue_lsn(id);
        for _ in 0..ABSENT_KEYS_MAX {
            let grant = self.peek_with_timed_leases(now, id, connection, state, after);
            let Some(QueueWithRecords { live, queue_records, .. }) = self.queue_with_records(id) else {
                return self.journal.reply_now(connection, request_id, Reply::Taken(Err(QueueError::NoQueue)));
            };
            let ready = live.ledger.depth().ready;
            let Some(grant) = grant else {
                return self.journal.reply_after(lsn, connection, request_id, Reply::Taken(Ok(None)));
            };
            let Handle { lane, key, .. } = grant.handle;
            match (queue_records.look(lane, key), queue_records.take(key)) {
                (RecordLookup::Known(meta), Some(found)) => {
                    let memory_bytes = record_memory_bytes(found.fields.bytes());
                    if !self.journal.pay(connection, request_id, memory_bytes) {
                        return self.journal.demand(connection, memory_bytes, taker.starved());
                    }
                    let delivery = self.delivery(id, &Grant { bytes: meta.bytes, ..grant }, &found);
                    let after = found.lsn.max(lsn);
                    return self.journal.answer_take((connection, request_id), after, ready, (delivery, found.place()));
                }
                (RecordLookup::Cold, _) => return self.read_for_take(taker, key),
                _ => after = Some(grant.handle),
            }
        }
        self.journal.reply_now(connection, request_id, Reply::Taken(Err(QueueError::Unreadable)));
    }
}
