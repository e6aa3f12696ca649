// SPDX-License-Identifier: Apache-2.0
//! Deliveries that do not simply take the head: those of a queue with order by key, and batches.
//!
//! Owns: the choice of the next record or batch, and the wait of each consumer for its batch.
//! Must not know: how chains of keys are kept (`order.rs`), or where records are.
//!
//! A waiting record stays ready, so any consumer may take the record, and TTLs and length limits apply to the record.
//! One step leases a whole batch. The batch leaves when one of these conditions holds:
//! - The batch has its size, which the consumer's prefetch and the queue's length limit can lower.
//! - The records fill `BATCH_BYTES_MAX`, or the queue's limit in bytes.
//! - The wait is over. The batch then has as many records as exist and as the consumer's credit allows.
//! - The first record has spent half of its TTL.
//!
//! A batch also ends early where fetch memory runs out, or before a record in a distant part of the disk.

use crate::ledger::queue::consumers::{ConsumerId, available_bytes};
use crate::ledger::queue::lane::PriorityLane;
use crate::ledger::queue::ledger::{Grant, LEASES_MAX, Ledger, Meta, Overflow, RecordLookup, Records, Step};
use crate::ledger::queue::order::{Order, Supply};
use crate::ledger::queue::outcome::{Outcome, SettleReason};
use borsh::{BorshDeserialize, BorshSerialize};
use model::Now;
use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::ops::ControlFlow::{self, Break, Continue};

/// The size of a batch, as [`available_bytes`] counts. A larger record forms a batch alone.
pub const BATCH_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// One step scans or discards this many records, and then lets other queues run.
const WORK_MAX: usize = 4_096;

/// A consumer's wish for batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Batching {
    pub records: NonZeroU16,
    /// The longest wait for further records.
    pub wait_ms: u32,
}

/// A prefetch limit that a consumer shares with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedCredit {
    pub leases: u32,
    pub leases_max: u32,
}

/// The volatile state of a ledger with order or batches.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Arranged {
    pub(super) order: Option<Order>,
    pub(super) batchers: BTreeMap<ConsumerId, Batcher>,
    /// The end of the earliest wait, as of the last step.
    #[borsh(skip)]
    pub(super) due_us: Option<u64>,
    /// The first record of a batch that waits for a disk read.
    #[borsh(skip)]
    batch_from: Option<u64>,
    #[borsh(skip)]
    batch: Vec<Grant>,
}

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct Batcher {
    batching: Batching,
    /// The consumer could have had a part of its batch since this time. A planned move begins the wait again.
    #[borsh(skip)]
    since_us: Option<u64>,
}

/// The surroundings of one step.
struct StepContext<'a> {
    now: Now,
    records: &'a dyn Records,
    shared: &'a dyn Fn(ConsumerId) -> Option<SharedCredit>,
    out: &'a mut Vec<Outcome>,
    work_left: usize,
}

/// Ends the search for a delivery.
enum Halt {
    Step(Step),
    /// The ready records have changed.
    Again,
    /// The queue waits for a disk read or for its dead letters.
    Stalled,
}

impl Ledger {
    /// True if [`Ledger::arranged_step`] must take the place of [`Ledger::step`].
    #[inline]
    pub fn is_arranged(&self) -> bool {
        self.settings().order_by_key || self.arranged().is_some()
    }

    /// Makes an attached consumer get its records in batches.
    pub fn set_batching(&mut self, consumer: ConsumerId, batching: Batching) {
        if let Some(busy) = self.busy.as_mut().filter(|busy| busy.consumers.get(consumer).is_some()) {
            busy.arranged.get_or_insert_default().batchers.insert(consumer, Batcher { batching, since_us: None });
        }
    }

    /// The grants of the last [`Step::Batch`], in the order of their delivery.
    pub fn take_batch(&mut self) -> Vec<Grant> {
        self.arranged_mut().map(|arranged| std::mem::take(&mut arranged.batch)).unwrap_or_default()
    }

    /// The records from this key on must stay in memory while [`Ledger::wanted`] is read.
    pub fn batch_from(&self) -> Option<u64> {
        self.arranged()?.batch_from
    }

    /// Like [`Ledger::step`]. `shared` gives the pool of a consumer.
    pub fn arranged_step(
        &mut self,
        now: Now,
        records: &dyn Records,
        shared: &dyn Fn(ConsumerId) -> Option<SharedCredit>,
        out: &mut Vec<Outcome>,
    ) -> Option<Step> {
        let mut turn = StepContext { now, records, shared, out, work_left: WORK_MAX };
        loop {
            if let Some(step) = self.first_step(now) {
                return Some(step);
            }
            if turn.work_left == 0 {
                return Some(Step::Pause);
            }
            (self.wanted, self.head_expires_ms) = (None, None);
            if let Some(arranged) = self.arranged_mut() {
                (arranged.due_us, arranged.batch_from) = (None, None);
            }
            match self.offer(&mut turn).break_value().or_else(|| self.tend_head(&mut turn).break_value())? {
                Halt::Step(step) => return Some(step),
                Halt::Again => {}
                Halt::Stalled => return None,
            }
        }
    }

    /// The record for a take from a queue with order by key. Sets [`Ledger::wanted`] if that record is on disk.
    pub(super) fn head_in_order(
        &mut self,
        now: Now,
        records: &dyn Records,
        out: &mut Vec<Outcome>,
    ) -> Option<(u8, u64, Meta)> {
        // The records in memory bound this scan.
        let mut turn = StepContext { now, records, shared: &|_| None, out, work_left: usize::MAX };
        loop {
            match self.next_record(&mut turn) {
                Continue(found) => return found,
                Break(Halt::Again) => {}
                Break(Halt::Step(_) | Halt::Stalled) => return None,
            }
        }
    }

    pub(super) fn arranged(&self) -> Option<&Arranged> {
        self.busy.as_ref()?.arranged.as_deref()
    }

    fn arranged_mut(&mut self) -> Option<&mut Arranged> {
        self.busy.as_mut()?.arranged.as_deref_mut()
    }

    /// The chains of keys, if the ledger keeps any. Such a ledger has one lane.
    #[inline]
    pub(super) fn order(&mut self) -> Option<(&mut Order, &mut PriorityLane)> {
        Some((self.busy.as_mut()?.arranged.as_mut()?.order.as_mut()?, &mut self.lanes.last_mut()?.1))
    }

    /// Drops the state for consumers that have left, and for an order that has ended.
    pub(super) fn rearrange(&mut self) {
        let is_ordered = self.settings().order_by_key;
        let Some(busy) = &mut self.busy else { return };
        let Some(arranged) = &mut busy.arranged else { return };
        arranged.batchers.retain(|consumer, _| busy.consumers.get(*consumer).is_some());
        arranged.order.take_if(|_| !is_ordered);
        if arranged.order.is_none() && arranged.batchers.is_empty() {
            busy.arranged = None;
        }
    }

    /// Offers the ready records to each consumer with credit, in the order of the rotation.
    fn offer(&mut self, turn: &mut StepContext<'_>) -> ControlFlow<Halt> {
        let Some(first) = self.turn() else { return Continue(()) };
        self.offer_to(first, turn)?;
        if self.batcher(first).is_none() || self.settings().single_active {
            return Continue(());
        }
        let others: Vec<ConsumerId> = self.busy().consumers.with_credit().filter(|other| *other != first).collect();
        others.into_iter().try_for_each(|other| self.offer_to(other, turn))
    }

    fn offer_to(&mut self, consumer: ConsumerId, turn: &mut StepContext<'_>) -> ControlFlow<Halt> {
        if let Some(batching) = self.batcher(consumer).map(|batcher| batcher.batching) {
            return self.offer_batch(consumer, batching, turn);
        }
        let Some((lane, key, meta)) = self.next_record(turn)? else { return Continue(()) };
        if self.is_past(turn.now, lane, key, &meta) {
            return Break(self.discard_ready(lane, key, meta, SettleReason::Expired, turn));
        }
        if !self.can_deliver(lane, key) {
            return Continue(());
        }
        if !turn.records.pay(Some(consumer)) {
            return self.starve_for(consumer);
        }
        let grant = self.give(turn.now, lane, key, meta.bytes, Some(consumer), turn.out);
        grant.map_or(Continue(()), |grant| Break(Halt::Step(Step::Deliver(grant))))
    }

    fn starve_for(&mut self, consumer: ConsumerId) -> ControlFlow<Halt> {
        self.starve(consumer).map_or(Continue(()), |starving| Break(Halt::Step(Step::Starve(starving))))
    }

    /// The one record that may leave next.
    fn next_record(&mut self, turn: &mut StepContext<'_>) -> ControlFlow<Halt, Option<(u8, u64, Meta)>> {
        let next = match self.settings().order_by_key {
            true => self.scan_for(1, turn)?.map(|offset| (0, offset)),
            false => self.ready_keys().next(),
        };
        let Some((lane, key)) = next else { return Continue(None) };
        Continue(Some((lane, key, self.look(lane, key, turn)?)))
    }

    fn ready_keys(&self) -> impl Iterator<Item = (u8, u64)> {
        self.lanes.iter().flat_map(|(priority, lane)| {
            std::iter::successors(lane.head(), |key| lane.ready_from(key + 1)).map(|key| (*priority, key))
        })
    }

    /// Settles a key that has no record.
    fn look(&mut self, lane: u8, key: u64, turn: &mut StepContext<'_>) -> ControlFlow<Halt, Meta> {
        match turn.records.look(lane, key) {
            RecordLookup::Known(meta) => Continue(meta),
            RecordLookup::Cold => {
                self.wanted = Some((lane, key));
                Break(Halt::Stalled)
            }
            RecordLookup::Absent => {
                turn.work_left = turn.work_left.saturating_sub(1);
                self.settle(lane, key, 0, SettleReason::Filtered, turn.out);
                Break(Halt::Again)
            }
        }
    }

    /// Scans until the free chains hold `goal` records, or until no record is left. Returns the first free record.
    fn scan_for(&mut self, goal: u64, turn: &mut StepContext<'_>) -> ControlFlow<Halt, Option<u64>> {
        self.busy().arranged.get_or_insert_default().order.get_or_insert_default();
        let Some((order, lane)) = self.order() else { return Continue(None) };
        let mut first = order.first_free(lane, turn.now.wall_ms);
        let mut count = if goal == 1 { u64::from(first.is_some()) } else { order.supply(lane, goal).count };
        while count < goal
            && let Some(offset) = self.order().and_then(|(order, lane)| order.next_to_scan(lane))
            && self.can_deliver(0, offset)
        {
            if turn.work_left == 0 {
                return Break(Halt::Again);
            }
            turn.work_left -= 1;
            self.look(0, offset, turn)?;
            let Some((order, lane)) = self.order() else { break };
            lane.pass_before(offset);
            if order.track_scanned(offset, turn.records.key_hash(offset), lane) {
                first = order.first_free(lane, turn.now.wall_ms);
                count += u64::from(first.is_some());
            }
        }
        Continue(first)
    }

    fn batcher(&mut self, consumer: ConsumerId) -> Option<&mut Batcher> {
        self.arranged_mut()?.batchers.get_mut(&consumer)
    }

    /// The size of a full batch, and the records that the consumer's credit allows now.
    fn batch_limits(&self, consumer: ConsumerId, batching: Batching, turn: &StepContext<'_>) -> Option<(u64, u64)> {
        let busy = self.busy.as_ref()?;
        let known = busy.consumers.get(consumer)?;
        let size = u64::from(batching.records.get()).min(self.settings().records_max.unwrap_or(u64::MAX)).max(1);
        let own = known.attach.records_max.map(|leases_max| SharedCredit { leases: known.leases, leases_max });
        let limits = own.into_iter().chain((turn.shared)(consumer)).filter(|_| !known.attach.no_ack);
        Some(limits.fold((size, size.min(LEASES_MAX.saturating_sub(busy.leases) as u64)), |(size, credit), limit| {
            (size.min(limit.leases_max.into()), credit.min(limit.leases_max.saturating_sub(limit.leases).into()))
        }))
    }

    fn offer_batch(
        &mut self,
        consumer: ConsumerId,
        batching: Batching,
        turn: &mut StepContext<'_>,
    ) -> ControlFlow<Halt> {
        let Some((size, credit)) = self.batch_limits(consumer, batching, turn) else { return Continue(()) };
        let (first, supply) = match self.settings().order_by_key {
            true => {
                let first = self.scan_for(size, turn)?.map(|offset| (0, offset));
                (first, self.order().map(|(order, lane)| order.supply(lane, size)).unwrap_or_default())
            }
            false => (self.ready_keys().next(), Supply { count: self.depth().ready, has_more: false }),
        };
        let now = turn.now;
        let count = supply.count.min(credit);
        let depth = self.depth();
        let Some(batcher) = self.batcher(consumer) else { return Continue(()) };
        let Some((lane, key)) = first.filter(|_| count > 0) else {
            batcher.since_us = None;
            return Continue(());
        };
        let mut due_us = batcher.since_us.get_or_insert(now.mono_us).saturating_add(u64::from(batching.wait_ms) * 1000);
        let each_bytes = depth.ready_bytes / depth.ready.max(1);
        let is_full = count >= size
            || (count + 1) * (each_bytes + u64::from(available_bytes(0))) > BATCH_BYTES_MAX
            || (credit >= size && (supply.has_more || self.is_over(depth.ready + 1, depth.ready_bytes + each_bytes)));
        // A record that has waited for a busy consumer does not wait a second time.
        if !is_full && credit >= size {
            let left_ms = match turn.records.look(lane, key) {
                RecordLookup::Known(meta) => {
                    // The other half of the TTL is a margin for a late timer.
                    let life_ms =
                        self.expires_ms(&meta).map_or(u64::MAX, |at_ms| at_ms.saturating_sub(meta.arrival_ms));
                    (meta.arrival_ms + u64::from(batching.wait_ms).min(life_ms / 2)).saturating_sub(now.wall_ms)
                }
                RecordLookup::Cold | RecordLookup::Absent => 0,
            };
            due_us = due_us.min(now.mono_us_after_ms(left_ms));
        }
        if is_full || due_us <= now.mono_us {
            return self.send_batch(consumer, count as usize, turn);
        }
        if let Some(arranged) = self.arranged_mut() {
            arranged.due_us = Some(arranged.due_us.map_or(due_us, |known_us| known_us.min(due_us)));
        }
        Continue(())
    }

    fn send_batch(&mut self, consumer: ConsumerId, count: usize, turn: &mut StepContext<'_>) -> ControlFlow<Halt> {
        let chosen = self.choose_batch(count, turn)?;
        let mut batch = Vec::with_capacity(chosen.len());
        for (lane, key, meta) in chosen.iter().copied() {
            // The memory charge is that of the last lookup.
            turn.records.look(lane, key);
            if !turn.records.pay(Some(consumer)) {
                break;
            }
            batch.extend(self.give(turn.now, lane, key, meta.bytes, Some(consumer), turn.out));
        }
        if batch.is_empty() {
            return if chosen.is_empty() { Continue(()) } else { self.starve_for(consumer) };
        }
        let Some(arranged) = self.arranged_mut() else { return Continue(()) };
        arranged.batchers.entry(consumer).and_modify(|batcher| batcher.since_us = None);
        arranged.batch = batch;
        Break(Halt::Step(Step::Batch))
    }

    /// The records of the next batch, which are all in memory.
    fn choose_batch(&mut self, count: usize, turn: &mut StepContext<'_>) -> ControlFlow<Halt, Vec<(u8, u64, Meta)>> {
        let keys: Vec<(u8, u64)> = match self.order() {
            Some((order, lane)) => order.gather(lane, count).into_iter().map(|offset| (0, offset)).collect(),
            None => self.ready_keys().take(count).take_while(|(lane, key)| self.can_deliver(*lane, *key)).collect(),
        };
        let mut chosen = Vec::<(u8, u64, Meta)>::with_capacity(keys.len());
        let mut bytes = 0;
        let mut has_expired = false;
        for (lane, key) in keys {
            if let Some((_, from, _)) = chosen.first().copied()
                && turn.records.look(lane, key) == RecordLookup::Cold
            {
                let Some(arranged) = self.arranged_mut().filter(|_| turn.records.can_extend(from, key)) else { break };
                arranged.batch_from = Some(from);
            }
            let meta = self.look(lane, key, turn)?;
            if self.is_past(turn.now, lane, key, &meta) {
                has_expired = true;
                if let Halt::Stalled = self.discard_ready(lane, key, meta, SettleReason::Expired, turn) {
                    // The dead letters so far make the next turn.
                    return Break(self.first_step(turn.now).map_or(Halt::Stalled, Halt::Step));
                }
                continue;
            }
            bytes += u64::from(available_bytes(meta.bytes));
            if bytes > BATCH_BYTES_MAX && !chosen.is_empty() {
                break;
            }
            chosen.push((lane, key, meta));
        }
        if has_expired { Break(Halt::Again) } else { Continue(chosen) }
    }

    fn discard_ready(&mut self, lane: u8, key: u64, meta: Meta, why: SettleReason, turn: &mut StepContext<'_>) -> Halt {
        turn.work_left = turn.work_left.saturating_sub(1);
        self.lane_mut(lane).pass_before(key);
        if self.discard(lane, key, meta.bytes, why, turn.out) { Halt::Again } else { Halt::Stalled }
    }

    /// Applies the TTL and the length limits to the first ready record, whether or not its key is free.
    fn tend_head(&mut self, turn: &mut StepContext<'_>) -> ControlFlow<Halt> {
        let Some((lane, key)) = self.ready_keys().next() else { return Continue(()) };
        let meta = match self.order().and_then(|(order, _)| order.head).filter(|(known, _)| *known == key) {
            Some((_, meta)) => meta,
            None => self.look(lane, key, turn)?,
        };
        if let Some((order, _)) = self.order() {
            order.head = Some((key, meta));
        }
        let expires_ms = self.expires_ms(&meta);
        let why = if expires_ms.is_some_and(|expires_ms| expires_ms <= turn.now.wall_ms) {
            SettleReason::Expired
        } else if self.settings().overflow == Overflow::DropHead && self.exceeds_limit() {
            SettleReason::Dropped
        } else {
            self.head_expires_ms = expires_ms;
            return Continue(());
        };
        Break(self.discard_ready(lane, key, meta, why, turn))
    }
}
