// SPDX-License-Identifier: Apache-2.0
//! Dispatch: at the end of a drain, each changed queue gets a *turn* in which it delivers to its consumers.
//!
//! Owns: scheduling of turns, logging of ledger outcomes, disk reads for cold records, and each queue's timer.
//! Must not know: which consumer is next; the ledger decides that.
//!
//! A ledger's outcomes from one drain are logged together, so a thousand in-order acknowledgements become one small
//! entry. A lease is granted immediately. The delivery leaves once both the record and the delivery watermark are
//! durable.
//!
//! Bounds: `TURN_RECORDS_MAX` records per turn and `DRAIN_RECORDS_MAX` per drain; a queue with more gets another turn.
//! Each delivery and disk read needs fetch memory (`budget.rs`).
//! No durable queue dispatches while the WAL is full. A queue whose next record is unreadable stalls and retries every
//! `READ_AGAIN_MS`, so no record is silently skipped.

use super::budget::{FetchBudget, PaidRecords};
use super::consume::Taker;
use super::consumer_table::{ConsumerTable, Pause};
use crate::api::effect::Effect;
use crate::api::query::Flow;
use crate::api::queue::{Delivery, Lease, Notice, QueueError, VOLATILE_FROM};
use crate::api::reply::Reply;
use crate::format::v1::entry::Entry;
use crate::journal::{Alarm, QueueIo, QueueRead, Taking};
use crate::ledger::live_queue::LiveQueue;
use crate::ledger::queue::{ConsumerId, Grant, Handle, Outcome, SettleReason, Step, Taken, available_bytes};
use crate::log::read::{BlockRange, COLD_READ_BYTES_MAX, VerifiedBlocks};
use crate::mirror::SiteRole;
use crate::shard::queues::clock::Clock;
use crate::shard::queues::publish::delays;
use crate::shard::queues::store::records::{ColdRecords, FoundRecord};
use crate::shard::queues::{QueueOps, QueueWithRecords, VolatileQueue};
use crate::telemetry::drops::DropReason;
use model::planted::{Bug, planted};
use model::storage::StorageError;
use model::{ConnectionId, Lsn, Now, PartitionId};
use std::collections::VecDeque;

const TURN_RECORDS_MAX: usize = 128;
const DRAIN_RECORDS_MAX: usize = 1_024;
/// A drain visits every scheduled queue, so queues beyond this number are postponed.
const TURNS_MAX: usize = 2_048;
const RESUMED_TURNS_MAX: usize = 512;
const READ_AGAIN_MS: u64 = 1_000;
/// Maximum ranges per `Settled` entry. More ranges use several entries.
const RANGES_AN_ENTRY_MAX: usize = 32 * 1024;

/// The outcome of the records that a ledger has settled without an acknowledgement.
#[derive(Clone, Copy, Debug)]
pub(in crate::shard::queues) enum Discards {
    AreDropped,
    /// The caller has passed the records on as dead letters, or has counted their drop.
    AreHandled,
}

impl QueueOps<'_> {
    pub(in crate::shard::queues) fn can_deliver(&self) -> bool {
        crate::shard::queues::can_deliver(self.journal)
    }

    /// True if this site is not the primary of the queue's namespace. Such a queue delivers, expires and deletes
    /// nothing.
    #[inline]
    pub(super) fn is_suspended(&self, id: PartitionId) -> bool {
        let sites = self.journal.state().sites();
        !sites.has_no_orders() && self.queue(id).is_some_and(|live| sites.role(live.namespace) != SiteRole::Primary)
    }

    /// Runs the scheduled turns at the end of a drain: logs outcomes and dispatches records.
    pub(in crate::shard) fn dispatch(&mut self, now: Now) {
        let now = self.queues.clock.at(now);
        self.queues.serving_since_us.get_or_insert(now.mono_us);
        for id in std::mem::take(&mut self.queues.unread) {
            self.set_queue_timer(id, now.mono_us_after_ms(READ_AGAIN_MS));
        }
        self.send_refused(now);
        self.bound_turns();
        let mut records_left = DRAIN_RECORDS_MAX;
        let mut can_deliver = self.can_deliver();
        while !self.queues.turns.is_empty() {
            for _ in 0..self.queues.turns.len() {
                let Some(id) = self.queues.turns.pop_front() else { break };
                let has_more = if (can_deliver || id.0 >= VOLATILE_FROM) && records_left > 0 {
                    self.turn(now, id, &mut records_left)
                } else {
                    self.log_decided(id);
                    self.queue(id).is_some()
                };
                self.count(id);
                if has_more {
                    self.queues.turns.push_back(id);
                } else if let Some(live) = self.queue_uncaptured(id) {
                    live.has_turn = false;
                    live.ledger.shrink();
                    self.update_full_notices(now, id);
                }
            }
            can_deliver = self.can_deliver();
            if records_left == 0 || !can_deliver {
                break;
            }
        }
        self.journal.send_deliveries();
        self.return_reservations();
    }

    /// Postpones the turns beyond `TURNS_MAX`, and schedules the longest postponed turns.
    fn bound_turns(&mut self) {
        let resumed = if self.can_deliver() { self.queues.postponed.len().min(RESUMED_TURNS_MAX) } else { 0 };
        while self.queues.turns.len() > TURNS_MAX
            && let Some(id) = self.queues.turns.pop_back()
        {
            self.log_decided(id);
            self.count(id);
            let Some(live) = self.queue_uncaptured(id) else { continue };
            live.has_turn = false;
            if !std::mem::replace(&mut live.is_postponed, true) {
                self.queues.postponed.push_back(id);
            }
        }
        let scheduled = self.queues.turns.len();
        for _ in 0..resumed {
            if let Some(live) = self.queues.postponed.pop_front().and_then(|id| self.queue_with_turn(id)) {
                live.is_postponed = false;
            }
        }
        // Resumed turns go first, or the next drain would postpone them again.
        self.queues.turns.rotate_left(scheduled);
    }

    /// Runs a queue's pending turn now, for at most `DRAIN_RECORDS_MAX` records (`catch_up.rs`).
    pub(super) fn catch_up(&mut self, now: Now, id: PartitionId) {
        if self.queues.fanouts.has_copies() {
            self.catch_up_with_copies(now, &[id]);
        }
        let is_behind = self.queue(id).is_some_and(|live| (live.has_turn || live.is_postponed) && needs_head(live));
        if !is_behind || !(id.0 >= VOLATILE_FROM || self.can_deliver()) {
            return;
        }
        for _ in 0..DRAIN_RECORDS_MAX / TURN_RECORDS_MAX {
            let mut records_left = TURN_RECORDS_MAX;
            if !self.turn(now, id, &mut records_left) {
                break;
            }
        }
        self.journal.send_deliveries();
    }

    /// Adds discarded records to the dead-letter backlog and schedules the queue.
    fn queue_dead_letters(&mut self, id: PartitionId, given_up: Vec<(Handle, SettleReason)>) {
        if !given_up.is_empty() {
            self.queues.leaving.add(id, given_up);
            self.queue_with_turn(id);
        }
    }

    /// Runs one turn of a queue, and deducts the records that moved from `records_left`.
    /// Returns true if more work may remain.
    pub(in crate::shard::queues) fn turn(&mut self, now: Now, id: PartitionId, records_left: &mut usize) -> bool {
        if self.is_suspended(id) {
            self.log_decided(id);
            return false;
        }
        let mut granted = std::mem::take(&mut self.queues.granted);
        let mut late = Vec::new();
        let mut pauses = Vec::new();
        let mut given_up = Vec::new();
        let records_max = TURN_RECORDS_MAX.min(*records_left);
        let waits_for_delays = self.waits_for_intervals(id);
        let budget = self.open_budget(id);
        let mut starving = Vec::new();
        let Some(QueueWithRecords { live, queue_records, consumer_table }) = self.queue_with_records(id) else {
            self.close_budget(id, budget, false);
            return false;
        };
        let paid_records = PaidRecords { records: &queue_records, budget: &budget };
        let mut inspects_head = needs_head(live) && !waits_for_delays;
        let mut has_more = true;
        let mut moved = Flow::default();
        let is_arranged = live.ledger.is_arranged();
        let mut batch = Vec::new();
        while granted.len() + starving.len() < records_max {
            let step = match inspects_head {
                true if is_arranged => {
                    let shared = |consumer| consumer_table.shared_credit(consumer);
                    live.ledger.arranged_step(now, &paid_records, &shared, &mut live.decided)
                }
                true => live.ledger.step(now, &paid_records, &mut live.decided),
                false => live.ledger.first_step(now),
            };
            let Some(step) = step else {
                // Records that have just come due may exceed a length limit.
                if !inspects_head && !waits_for_delays && live.ledger.exceeds_limit() {
                    inspects_head = true;
                    continue;
                }
                has_more = false;
                break;
            };
            match step {
                Step::Deliver(grant) => {
                    count_grant(id, &grant, &mut *live, &mut *consumer_table, &mut moved, &mut pauses);
                    // The ledger has just inspected this record, so the lookup succeeds.
                    granted.extend(queue_records.take(grant.handle.key).map(|found| (grant, found)));
                }
                Step::Batch => {
                    for grant in live.ledger.take_batch() {
                        count_grant(id, &grant, &mut *live, &mut *consumer_table, &mut moved, &mut pauses);
                        batch.extend(queue_records.take(grant.handle.key).map(|found| (grant, found)));
                    }
                    break;
                }
                Step::Starve(consumer) => starving.push((consumer, budget.lacking_bytes())),
                Step::Pause => break,
                step => aside(step, &mut late, &mut given_up),
            }
        }
        *records_left = records_left.saturating_sub(granted.len() + starving.len() + batch.len());
        // A queue whose head was not inspected needs no disk read.
        let wanted = live.ledger.wanted().filter(|_| inspects_head).map(|(_, key)| key);
        self.close_budget(id, budget, wanted.is_some());
        for (consumer, bytes_min) in starving {
            self.demand_for(id, consumer, bytes_min);
        }
        self.queues.leaving.add(id, given_up);
        self.count_flow(id, moved);
        self.log_decided(id);
        let deliver_after = self.queue(id).map_or(Lsn(0), |live| live.deliver_after);
        for (grant, found) in granted.drain(..) {
            self.trace_delivery(id, &grant, &found.fields);
            let delivery = self.delivery(id, &grant, &found);
            self.journal.pack(grant.connection, found.lsn.max(deliver_after), delivery, found.place());
        }
        self.queues.granted = granted;
        if !batch.is_empty() {
            self.pack_batch(id, batch);
        }
        self.notify_late(id, late);
        self.pause(&pauses);
        has_more |= self.send_dead_letters(now, id, records_left);
        if let Some(key) = wanted {
            self.read_head(now, id, key);
        }
        if !has_more {
            self.schedule_or_expire(now, id);
        }
        has_more
    }

    /// Sends a batch of deliveries to one consumer. All of them wait for the same frame, so that they arrive together.
    fn pack_batch(&mut self, id: PartitionId, batch: Vec<(Grant, FoundRecord)>) {
        let Some(live) = self.queue_uncaptured(id) else { return };
        // The next batch must not overtake this batch, because its consumer acknowledges all deliveries up to a tag.
        live.deliver_after = batch.iter().map(|(_, found)| found.lsn).fold(live.deliver_after, Lsn::max);
        let after = live.deliver_after;
        for (remaining, (grant, found)) in (0..batch.len()).rev().zip(batch) {
            self.trace_delivery(id, &grant, &found.fields);
            let delivery = Delivery { remaining: u16::try_from(remaining).ok(), ..self.delivery(id, &grant, &found) };
            self.journal.pack(grant.connection, after, delivery, found.place());
        }
    }

    pub(in crate::shard::queues) fn delivery(
        &self,
        queue: PartitionId,
        grant: &Grant,
        found: &FoundRecord,
    ) -> Delivery {
        Delivery {
            consumer: grant
                .consumer
                .and_then(|consumer_id| self.queues.consumer_table.get(consumer_id))
                .map(|consumer_entry| consumer_entry.consumer),
            lease: Lease { queue, handle: grant.handle },
            redelivered: grant.redelivered,
            failures: grant.failures,
            timestamp_ms: found.timestamp_ms,
            record: bytes::Bytes::new(),
            available_bytes: available_bytes(grant.bytes),
            origin: found.origin,
            topic: None,
            deaths: None,
            remaining: None,
        }
    }

    fn notify_late(&mut self, queue: PartitionId, late: Vec<(ConnectionId, Option<ConsumerId>, Handle)>) {
        let lease_ms_max = self.queue(queue).and_then(|live| live.ledger.settings().lease_ms_max).unwrap_or(0);
        for (connection, consumer_id, handle) in late {
            let consumer = consumer_id
                .and_then(|consumer_id| self.queues.consumer_table.get(consumer_id))
                .map(|consumer_entry| consumer_entry.consumer);
            let notice = Notice::Late { consumer, lease: Lease { queue, handle }, lease_ms_max };
            self.journal.emit_after(self.journal.deliveries_lsn(), Effect::Notice { connection, notice });
        }
    }

    /// Serves a peek, or a take. The queue's consumers get their turn before a take.
    pub(in crate::shard::queues) fn take_one(&mut self, now: Now, taker: Taker) {
        let Taker { queue: id, connection, request_id, how } = taker;
        let no_ack = match how {
            Taking::Head { .. } if self.is_suspended(id) => {
                return self.journal.reply_now(connection, request_id, how.refusal(QueueError::NotOwner));
            }
            Taking::Head { no_ack } => no_ack,
            Taking::Browse { from, records_max } => return self.browse_from(now, taker, from, records_max),
            Taking::Peek { state, after } => return self.peek_one(now, taker, state, after),
        };
        if let Some(live) = self.queue_with_turn(id) {
            live.used_us = now.mono_us;
            let mut records_left = TURN_RECORDS_MAX;
            self.turn(now, id, &mut records_left);
        }
        let mut late = Vec::new();
        let mut given_up = Vec::new();
        let budget = FetchBudget::new(self.journal.memory_bytes_max(connection, request_id));
        let taken = loop {
            let Some(QueueWithRecords { live, queue_records, .. }) = self.queue_with_records(id) else {
                return self.journal.reply_now(connection, request_id, Reply::Taken(Err(QueueError::NoQueue)));
            };
            let paid_records = PaidRecords { records: &queue_records, budget: &budget };
            match live.ledger.take(now, connection, no_ack, &paid_records, &mut live.decided) {
                Taken::First(step) => aside(step, &mut late, &mut given_up),
                Taken::Grant(grant) => break queue_records.take(grant.handle.key).map(|found| (grant, found)),
                Taken::Empty | Taken::Unpaid => break None,
                Taken::Cold => {
                    let key = live.ledger.wanted().map_or(0, |(_, key)| key);
                    self.queue_dead_letters(id, given_up);
                    self.notify_late(id, late);
                    self.log_decided(id);
                    return self.read_for_take(taker, key);
                }
            }
        };
        self.notify_late(id, late);
        self.log_decided(id);
        self.queue_dead_letters(id, given_up);
        if budget.lacking_bytes() > 0 {
            return self.journal.demand(connection, budget.lacking_bytes(), taker.starved());
        }
        self.journal.spend_spare(budget.spent_bytes());
        let Some((grant, found)) = taken else {
            return self.journal.reply_now(connection, request_id, Reply::Taken(Ok(None)));
        };
        let taken = u64::from(!no_ack);
        let taken_no_ack = u64::from(no_ack);
        self.count_flow(id, Flow { taken, taken_no_ack, redelivered: u64::from(grant.redelivered), ..Flow::default() });
        let live = self.queue(id);
        let after = found.lsn.max(live.map_or(Lsn(0), |live| live.deliver_after));
        let ready = live.map_or(0, |live| live.ledger.depth().ready);
        self.trace_delivery(id, &grant, &found.fields);
        let delivery = self.delivery(id, &grant, &found);
        self.journal.answer_take((connection, request_id), after, ready, (delivery, found.place()));
    }

    /// Logs a ledger's pending outcomes, and counts the drops among them. Returns the queue's last frame.
    pub(in crate::shard::queues) fn log_decided(&mut self, id: PartitionId) -> Lsn {
        self.log_outcomes(id, Discards::AreDropped)
    }

    pub(super) fn log_outcomes(&mut self, id: PartitionId, discards: Discards) -> Lsn {
        if id.0 >= VOLATILE_FROM {
            let decided = self.free_settled(id);
            self.count_discards(id, &decided, discards);
            return Lsn(0);
        }
        let mut decided = self.queue_uncaptured(id).map(|live| std::mem::take(&mut live.decided)).unwrap_or_default();
        if planted(Bug::AckForgotten) || planted(Bug::GrantForgotten) {
            decided.retain(|outcome| match outcome {
                Outcome::Settled { why: SettleReason::Acked, .. } => !planted(Bug::AckForgotten),
                Outcome::Granted { .. } => !planted(Bug::GrantForgotten),
                _ => true,
            });
        }
        if decided.is_empty() {
            return self.queue_lsn(id);
        }
        self.count_discards(id, &decided, discards);
        let grants = decided.iter().any(|outcome| matches!(outcome, Outcome::Granted { .. }));
        let mut last = Lsn(0);
        for mut outcome in decided {
            outcome.in_order();
            last = self.log_outcome(id, outcome);
        }
        self.journal.outcomes_logged(last, id);
        if let Some(live) = self.queue_uncaptured(id) {
            if grants {
                live.deliver_after = last;
            }
            let start = live.ledger.start(u64::MAX);
            self.queues.chunks.pass(id, start);
        }
        last
    }

    fn count_discards(&mut self, id: PartitionId, decided: &[Outcome], discards: Discards) {
        self.trace_removals(id, decided);
        for outcome in decided {
            if let (Outcome::Settled { why, ranges, .. }, Discards::AreDropped) = (outcome, discards)
                && let Some(reason) = DropReason::of_settled(*why)
            {
                self.count_drop(id, reason, ranges.iter().map(|(first, end)| end - first).sum());
            }
        }
    }

    fn log_outcome(&mut self, queue: PartitionId, outcome: Outcome) -> Lsn {
        let Outcome::Settled { lane, why, ranges, bytes } = &outcome else {
            return self.journal.log_folded(&Entry::Outcome { queue, outcome });
        };
        if ranges.len() <= RANGES_AN_ENTRY_MAX {
            return self.journal.log_folded(&Entry::Outcome { queue, outcome });
        }
        let mut last = Lsn(0);
        let mut bytes = *bytes;
        for ranges in ranges.chunks(RANGES_AN_ENTRY_MAX) {
            let bytes = std::mem::take(&mut bytes);
            let outcome = Outcome::Settled { lane: *lane, why: *why, ranges: ranges.to_vec(), bytes };
            last = self.journal.log_folded(&Entry::Outcome { queue, outcome });
        }
        last
    }

    /// Frees the settled records of a volatile queue, and returns the pending outcomes.
    fn free_settled(&mut self, id: PartitionId) -> Vec<Outcome> {
        let Some(queue) = self.queues.volatile.get_mut(&id) else { return Vec::new() };
        let VolatileQueue { live, held } = &mut **queue;
        let before = held.row_bytes();
        let away = held.free_settled(&live.decided, &mut self.queues.payloads, |key| live.ledger.is_done(key));
        let decided = std::mem::take(&mut live.decided);
        self.queues.volatile_bytes -= before - held.row_bytes();
        self.queues.chunks.pass(id, live.ledger.start(u64::MAX));
        if !away.is_empty() {
            self.delete_scratch(away);
        }
        decided
    }

    // Cold records.

    pub(super) fn read_wanted(&mut self, id: PartitionId, key: u64) {
        self.read_up_to(id, key, COLD_READ_BYTES_MAX);
    }

    pub(super) fn read_up_to(&mut self, id: PartitionId, key: u64, bytes_max: u64) {
        if !self.queues.reading.insert(id) {
            return;
        }
        let read = if id.0 >= VOLATILE_FROM {
            self.read_scratch(id, key)
        } else {
            self.journal.read_for_queue(id, key, bytes_max)
        };
        match read {
            QueueRead::Started => {}
            QueueRead::NothingStored => {
                self.queues.reading.remove(&id);
            }
            QueueRead::Overloaded => self.handle_failed_read(id, None),
        }
    }

    /// Takes a finished read or write that the queues had asked the journal for.
    pub(in crate::shard) fn handle_io(&mut self, now: Now, io: QueueIo) {
        match io {
            QueueIo::Blocks { range, key, checked } => self.handle_cold_read(now, &range, key, &checked),
            QueueIo::PendingFeed { range, checked } => self.handle_pending_feed_read(now, &range, &checked),
            QueueIo::ScratchPut { number, is_written } => self.scratch_written(now, number, is_written),
            QueueIo::ScratchGot { away, got } => self.scratch_read(now, &away, got),
        }
    }

    /// Handles a finished read of a queue's records starting at `key`.
    fn handle_cold_read(&mut self, now: Now, range: &BlockRange, key: u64, checked: &VerifiedBlocks) {
        let id = range.partition;
        let bytes = match &checked.chunks[..] {
            // The queue retries later, unless it has moved past the key by then.
            [] => return self.handle_failed_read(id, checked.stopped.as_ref()),
            [chunk] => chunk.bytes.clone(),
            // Some of the blocks came from the cache, so the result has several chunks. Join them.
            chunks => chunks.iter().map(|chunk| &chunk.bytes[..]).collect::<Vec<_>>().concat().into(),
        };
        // Any missing or damaged remainder is read again when the queue reaches it.
        let end = checked.stopped.is_none().then_some(range.end.0);
        self.resume_with_records(now, id, ColdRecords::new(key, end, bytes));
    }

    /// Caches the records that a ledger waits for, and resumes the queue and its takes.
    pub(in crate::shard::queues) fn resume_with_records(&mut self, now: Now, id: PartitionId, chunk: ColdRecords) {
        let now = self.queues.clock.at(now);
        self.queues.reading.remove(&id);
        if let Some(live) = self.queue_with_turn(id) {
            let chunk = match live.ledger.batch_from().zip(self.queues.chunks.get(id)) {
                Some((from, previous)) => chunk.behind(&previous.borrow(), from),
                None => chunk,
            };
            self.queues.chunks.put(id, chunk, self.journal.config().queue_cache_bytes_max);
        }
        for taker in self.takers_of(id) {
            self.take_one(now, taker);
        }
    }

    fn takers_of(&mut self, id: PartitionId) -> VecDeque<Taker> {
        let takers = std::mem::take(&mut self.queues.takers);
        let (own, others) = takers.into_iter().partition(|taker| taker.queue == id);
        self.queues.takers = others;
        own
    }

    /// Handles a failed read: takes get an error, and consumers wait for the retry.
    pub(in crate::shard::queues) fn handle_failed_read(&mut self, id: PartitionId, cause: Option<&StorageError>) {
        self.queues.reading.remove(&id);
        self.queues.unread.push(id);
        let is_damage = matches!(cause, Some(StorageError::Corrupt(_) | StorageError::Missing { .. }));
        self.track_failed_interval_read(id, is_damage);
        for taker in self.takers_of(id) {
            self.journal.reply_now(taker.connection, taker.request_id, taker.how.refusal(QueueError::Unreadable));
        }
    }

    // Timers.

    /// Deletes the queue if it has been unused for too long. Otherwise arms its timer for the next deadline.
    fn schedule_or_expire(&mut self, now: Now, id: PartitionId) {
        let Some(live) = self.queue(id) else { return };
        if delays::is_spent(live) {
            self.remove_queue(id);
            return;
        }
        if self.waits_for_intervals(id) {
            return;
        }
        let mut due_us = live.ledger.next_due_us(now);
        if let Some(unused_ms_max) = live.queue.settings.unused_ms_max
            && live.ledger.consumer_count() == 0
        {
            let unused_ms_max = if planted(Bug::UnusedQueueGoneEarly) { unused_ms_max / 2 } else { unused_ms_max };
            let idle_since_us = live.used_us.max(self.queues.serving_since_us.unwrap_or(now.mono_us));
            let mut gone_us = idle_since_us.saturating_add(unused_ms_max.saturating_mul(1_000));
            if gone_us <= now.mono_us {
                // A take that waits for a disk read counts as use.
                let is_take = |taker: &Taker| taker.queue == id && matches!(taker.how, Taking::Head { .. });
                if !self.queues.takers.iter().any(is_take) {
                    self.remove_queue(id);
                    return;
                }
                gone_us = now.mono_us_after_ms(unused_ms_max);
            }
            due_us = Some(due_us.map_or(gone_us, |due_us| due_us.min(gone_us)));
        }
        if let Some(due_us) = due_us {
            // Wait at least 1 ms, because this turn did all that was possible now.
            self.set_queue_timer(id, due_us.max(now.mono_us_after_ms(1)));
        }
    }

    pub(in crate::shard::queues) fn set_queue_timer(&mut self, id: PartitionId, due_us: u64) {
        if let Some(live) = self.queue_uncaptured(id).filter(|live| live.timer_us == 0 || live.timer_us > due_us) {
            live.timer_us = due_us;
            self.journal.set_alarm(due_us, Alarm::Queue(id));
        }
    }

    /// Handles a queue timer. Ignores a timer that an earlier deadline has superseded.
    pub(in crate::shard) fn queue_due(&mut self, now: Now, id: PartitionId) {
        if let Some(live) = self.queue_uncaptured(id).filter(|live| live.timer_us != 0 && live.timer_us <= now.mono_us)
        {
            live.timer_us = 0;
            self.queue_with_turn(id);
        }
    }

    /// After recovery, marks possible redeliveries and restarts the queue clock and timers.
    pub(in crate::shard) fn start_queues(&mut self, now: Now) {
        self.queues.clock = Clock::from(now, self.journal.state().queue_ms);
        self.load_fanouts();
        for id in self.journal.state().partitions.ids_from(PartitionId(0)).collect::<Vec<_>>() {
            self.start_queue(now, id);
        }
        self.follow_clock(now);
    }

    /// Gives every queue the [`crate::ledger::queue::TtlExtension`] that the clocks now call for.
    pub(in crate::shard) fn follow_clock(&mut self, now: Now) {
        /// The two clocks drift apart, which is not worth a walk over all queues.
        const DRIFT_MS_MAX: u64 = 60_000;
        let clock = self.queues.clock;
        let extension = self.journal.ttl_extension(now, clock.start_ms(), clock.at(now).wall_ms);
        let by_ms = extension.map_or(0, |extension| extension.by_ms);
        if by_ms.abs_diff(self.queues.ttl_extension_ms) <= DRIFT_MS_MAX {
            return;
        }
        self.queues.ttl_extension_ms = by_ms;
        let extension = extension.map(std::sync::Arc::new);
        let durable = self.journal.state().partitions.ids_from(PartitionId(0));
        for id in durable.chain(self.queues.volatile.keys().copied()).collect::<Vec<_>>() {
            // The TTL of a hidden queue is a delay. Its end destroys nothing, and must not come late after a stop.
            let Some(live) = self.queue_uncaptured(id).filter(|live| !live.namespace.is_hidden()) else { continue };
            live.ledger.ttl_extension.clone_from(&extension);
            if needs_head(live) {
                self.queue_with_turn(id);
            }
        }
    }

    pub(in crate::shard::queues) fn start_queue(&mut self, now: Now, id: PartitionId) {
        self.register_interval(id);
        let Some(live) = self.queue_uncaptured(id) else { return };
        live.ledger.recovered();
        live.used_us = now.mono_us;
        self.count(id);
        let Some(live) = self.queue_uncaptured(id) else { return };
        // Delayed records become ready only during a turn.
        let has_delayed = live.ledger.depth().held > 0;
        let has_work =
            live.queue.settings.unused_ms_max.is_some() || has_delayed || needs_head(live) || delays::is_spent(live);
        if has_work && !std::mem::replace(&mut live.has_turn, true) {
            self.queues.turns.push_back(id);
        }
    }
}

/// True if the first record may be delivered, expired or dropped. Otherwise the queue skips it, which saves a disk read
/// per idle queue.
fn needs_head(live: &LiveQueue) -> bool {
    let settings = live.ledger.settings();
    live.ledger.consumer_count() > 0 || settings.ttl_ms.is_some() || live.expires || live.ledger.exceeds_limit()
}

/// Counts a delivery in the queue's stats and in its consumer's pool. If that fills the pool, the pool's consumers on
/// this queue pause at once, and the others are added to `pauses`.
#[inline]
fn count_grant(
    id: PartitionId,
    grant: &Grant,
    live: &mut LiveQueue,
    consumer_table: &mut ConsumerTable,
    moved: &mut Flow,
    pauses: &mut Vec<Pause>,
) {
    *(if grant.no_ack { &mut moved.delivered_no_ack } else { &mut moved.delivered }) += 1;
    moved.redelivered += u64::from(grant.redelivered);
    let Some(consumer) = grant.consumer.filter(|_| !grant.no_ack) else { return };
    for pause in consumer_table.given(consumer, Lease { queue: id, handle: grant.handle }) {
        if pause.queue == id {
            live.ledger.set_paused(pause.consumer_id, pause.paused);
        } else {
            pauses.push(pause);
        }
    }
}

/// Collects a ledger step that is not a delivery.
fn aside(
    step: Step,
    late: &mut Vec<(ConnectionId, Option<ConsumerId>, Handle)>,
    given_up: &mut Vec<(Handle, SettleReason)>,
) {
    match step {
        Step::Leave { handle, why } => given_up.push((handle, why)),
        Step::Late { connection, consumer, handle } => late.push((connection, consumer, handle)),
        step => debug_assert!(false, "{step:?} cannot be deferred"),
    }
}
