// SPDX-License-Identifier: Apache-2.0
//! Charges a queue's deliveries and disk reads to fetch memory (`api/demand.rs`).
//!
//! Owns: the reservations of consumers, and the size of their demands. Must not know: which consumer is next.
//!
//! A consumer without memory *starves*: it leaves the rotation and keeps its place until its reservation arrives.
//! A reservation lasts for one turn of its queue, and through the disk read that this turn may need first.

use super::consume::Taker;
use crate::api::demand::{PORTION_BYTES_MAX, RECORD_OVERHEAD_BYTES, record_memory_bytes};
use crate::api::queue::VOLATILE_FROM;
use crate::journal::{Reservation, Starved};
use crate::ledger::queue::{ConsumerId, RecordLookup, Records, Starving};
use crate::log::read::COLD_READ_BYTES_MAX;
use crate::shard::queues::QueueOps;
use crate::shard::queues::store::records::QueueRecords;
use model::PartitionId;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// The reservations of a shard's consumers.
#[derive(Debug, Default)]
pub(in crate::shard::queues) struct Reservations {
    by_queue: BTreeMap<PartitionId, BTreeMap<ConsumerId, ReservedMemory>>,
    /// Finished reservations. Their replies are sent after the deliveries of the current drain.
    ended: Vec<Reservation>,
}

#[derive(Clone, Copy, Debug)]
struct ReservedMemory {
    reservation: Reservation,
    spent_bytes: u64,
}

/// The fetch memory that one dispatch turn or one take may use.
#[derive(Debug)]
pub(in crate::shard::queues) struct FetchBudget {
    spare_bytes: u64,
    spent_bytes: Cell<u64>,
    reserved: Option<RefCell<BTreeMap<ConsumerId, ReservedMemory>>>,
    /// The fetch memory needed by the last record that did not fit.
    lacking_bytes: Cell<u64>,
}

/// A queue's records together with the budget that their deliveries are charged to.
pub(in crate::shard::queues) struct PaidRecords<'a, 'r> {
    pub records: &'a QueueRecords<'r>,
    pub budget: &'a FetchBudget,
}

impl FetchBudget {
    pub(in crate::shard::queues) fn new(spare_bytes: u64) -> FetchBudget {
        FetchBudget { spare_bytes, spent_bytes: Cell::new(0), reserved: None, lacking_bytes: Cell::new(0) }
    }

    pub(super) fn spent_bytes(&self) -> u64 {
        self.spent_bytes.get()
    }

    pub(super) fn lacking_bytes(&self) -> u64 {
        self.lacking_bytes.get()
    }

    #[cold]
    fn pay_from_reservation(&self, consumer: Option<ConsumerId>, bytes: u64) -> bool {
        let Some((consumer, reserved)) = consumer.zip(self.reserved.as_ref()) else { return false };
        let mut reserved = reserved.borrow_mut();
        let own = reserved.get_mut(&consumer).filter(|own| own.spent_bytes + bytes <= own.reservation.bytes);
        own.map(|own| own.spent_bytes += bytes).is_some()
    }
}

impl Records for PaidRecords<'_, '_> {
    fn look(&self, lane: u8, key: u64) -> RecordLookup {
        self.records.look(lane, key)
    }

    fn key_hash(&self, key: u64) -> u64 {
        self.records.key_hash(key)
    }

    fn can_extend(&self, from: u64, key: u64) -> bool {
        self.records.can_extend(from, key)
    }

    fn pay(&self, consumer: Option<ConsumerId>) -> bool {
        let budget = self.budget;
        let bytes = record_memory_bytes(self.records.last_bytes());
        if budget.reserved.is_some() && budget.pay_from_reservation(consumer, bytes) {
            return true;
        }
        let spent_bytes = budget.spent_bytes.get() + bytes;
        let is_spare = spent_bytes <= budget.spare_bytes;
        if is_spare {
            budget.spent_bytes.set(spent_bytes)
        } else {
            budget.lacking_bytes.set(bytes)
        }
        is_spare
    }
}

impl QueueOps<'_> {
    /// Lets a starving consumer back into the rotation, with memory for its next turn.
    pub(in crate::shard) fn feed(&mut self, queue: PartitionId, consumer: ConsumerId, reservation: Reservation) {
        if let Some(live) = self.queue_with_turn(queue) {
            live.ledger.feed(consumer);
        }
        let reserved = self.queues.reservations.by_queue.entry(queue).or_default();
        let replaced = reserved.insert(consumer, ReservedMemory { reservation, spent_bytes: 0 });
        self.queues.reservations.ended.extend(replaced.map(|reserved| reserved.reservation));
    }

    pub(super) fn open_budget(&mut self, queue: PartitionId) -> FetchBudget {
        let by_queue = &mut self.queues.reservations.by_queue;
        let reserved = if by_queue.is_empty() { None } else { by_queue.remove(&queue).map(RefCell::new) };
        FetchBudget { reserved, ..FetchBudget::new(self.journal.spare_bytes()) }
    }

    /// Ends the turn's reservations. If the queue's next record is on disk (`is_cold`), unused reservations are kept
    /// until it has been read.
    pub(super) fn close_budget(&mut self, queue: PartitionId, budget: FetchBudget, is_cold: bool) {
        self.journal.spend_spare(budget.spent_bytes());
        let Some(mut reserved) = budget.reserved.map(RefCell::into_inner) else { return };
        let ended = reserved.extract_if(.., |_, reserved| !is_cold || reserved.spent_bytes > 0);
        self.queues.reservations.ended.extend(ended.map(|(_, reserved)| reserved.reservation));
        if !reserved.is_empty() {
            self.queues.reservations.by_queue.insert(queue, reserved);
        }
    }

    /// Asks the consumer's driver for fetch memory: at least `bytes_min`, and up to `PORTION_BYTES_MAX` if the consumer
    /// could take further records.
    pub(super) fn demand_for(&mut self, queue: PartitionId, starving: Starving, bytes_min: u64) {
        let Starving { consumer, connection, wanted_bytes } = starving;
        let bytes = bytes_min.max(wanted_bytes.min(PORTION_BYTES_MAX));
        self.journal.demand(connection, bytes, Starved::Consumer { queue, consumer });
    }

    /// Reads the first record from disk, once memory for the read exists.
    pub(super) fn read_if_paid(&mut self, id: PartitionId, key: u64) {
        if self.queues.reading.contains(&id) {
            return;
        }
        let whole_bytes = self.read_bytes(id, key, COLD_READ_BYTES_MAX);
        if whole_bytes <= self.journal.spare_bytes() {
            self.journal.spend_spare(whole_bytes);
            return self.read_wanted(id, key);
        }
        if let Some(reserved) = self.queues.reservations.by_queue.get(&id) {
            let reserved_bytes = reserved.values().map(|reserved| reserved.reservation.bytes).sum();
            return self.read_up_to(id, key, reserved_bytes);
        }
        let Some(live) = self.queue_uncaptured(id) else { return };
        let starving = live.ledger.starve_next();
        // Length limits and TTLs free storage, so their reads go ahead even without fetch memory. The lanes of
        // `read/cold.rs` bound those reads.
        let expires = live.expires || live.ledger.settings().ttl_ms.is_some();
        if live.ledger.exceeds_limit() || (expires && !live.ledger.has_starving()) {
            self.read_wanted(id, key);
        }
        if let Some(starving) = starving {
            let bytes_min = self.read_bytes(id, key, 0) + RECORD_OVERHEAD_BYTES;
            self.demand_for(id, starving, bytes_min);
        }
    }

    /// Makes a take or a peek wait for its record, which is on disk.
    pub(in crate::shard::queues) fn read_for_take(&mut self, taker: Taker, key: u64) {
        let Taker { queue, connection, request_id, .. } = taker;
        let bytes = self.read_bytes(queue, key, 0);
        let bytes_max = self.journal.memory_bytes_max(connection, request_id);
        if bytes > bytes_max {
            return self.journal.demand(connection, bytes + RECORD_OVERHEAD_BYTES, taker.starved());
        }
        self.journal.spend_spare(self.read_bytes(queue, key, bytes_max));
        self.queues.takers.push_back(taker);
        self.read_up_to(queue, key, bytes_max);
    }

    /// The size of a read that starts at `key` and has this limit.
    fn read_bytes(&self, id: PartitionId, key: u64, bytes_max: u64) -> u64 {
        if id.0 < VOLATILE_FROM {
            return self.journal.queue_blocks(id, key, bytes_max).map_or(0, |range| range.bytes().into());
        }
        self.queues.volatile.get(&id).and_then(|queue| queue.held.away(key)).map_or(0, |away| away.bytes.into())
    }

    /// Answers the reservations that have ended or cannot be used now. Call this after the drain's deliveries.
    pub(super) fn return_reservations(&mut self) {
        if !self.queues.reservations.by_queue.is_empty() {
            let mut by_queue = std::mem::take(&mut self.queues.reservations.by_queue);
            let can_deliver = self.can_deliver();
            let has_turn = |id| can_deliver && self.queue(id).is_some_and(|live| live.has_turn || live.is_postponed);
            let idle = by_queue.extract_if(.., |id, _| !has_turn(*id) && !self.queues.reading.contains(id));
            let idle: Vec<_> =
                idle.flat_map(|(_, reserved)| reserved.into_values()).map(|reserved| reserved.reservation).collect();
            self.queues.reservations.ended.extend(idle);
            self.queues.reservations.by_queue = by_queue;
        }
        while let Some(reservation) = self.queues.reservations.ended.pop() {
            self.journal.end_reservation(self.journal.deliveries_lsn(), reservation);
        }
    }
}
