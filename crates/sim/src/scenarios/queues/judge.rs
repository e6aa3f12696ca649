// SPDX-License-Identifier: Apache-2.0
//! Checks queue guarantees from client requests and replies.
//!
//! Owns: the guarantees, each checked as early as possible.
//! Must not know: shard internals.
//!
//! 1. A queue delivers only records that it accepted. A record's key never changes.
//! 2. A leased record goes to no other client.
//! 3. An acknowledged record is not redelivered before a restart, and never if the ack was durable. A durable reply to
//!    a later request proves the ack durable.
//! 4. Every repeated delivery is flagged as redelivered. A first delivery is flagged only after a disconnect or crash.
//! 5. At the end, all confirmed and unsettled records remain, in key order.
//! 6. A consumer never exceeds its prefetch limit. With single active consumer, the first consumer gets every record.
//! 7. A declared queue exists until it is deleted, loses its owner or expires.

use super::plan::{Kind, PlannedLifetime};
use crate::scenarios::drive::Checked;
use kernel::api::queue::{Lease, SettleAction};
use std::collections::{BTreeMap, VecDeque};

/// Identifies one connection of a queue client.
pub type ClientId = u64;

/// The queue's index in the plan, and the record's number.
type Key = (u32, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct End {
    life: u64,
    is_safe: bool,
}

#[derive(Clone, Debug, Default)]
struct Record {
    confirmed: bool,
    refused: bool,
    /// The record may have been purged, deleted with its queue, or lost by a no-ack consumer.
    may_be_gone: bool,
    ended: Option<End>,
    held: Option<(ClientId, Lease)>,
    was_given: bool,
    /// Number of disconnects before the record was sent.
    left_before: u64,
    place: Option<(u64, u64)>,
}

#[derive(Clone, Debug)]
struct KnownQueue {
    kind: Kind,
    /// The queue must exist.
    is_there: bool,
    /// Request id of the last removal. Earlier declarations are void.
    removed_at: u64,
    /// Latest request id at creation. Earlier requests may refer to a previous queue.
    made_at: u64,
    /// A no-ack consumer has run since the last restart, so a crash may lose deliveries.
    loses: bool,
    owner: Option<ClientId>,
    /// Times of use, by request id.
    uses: BTreeMap<u64, u64>,
    /// Confirmed consumers in confirmation order, followed by pending consumers.
    consumers: Vec<Consumer>,
    numbers: BTreeMap<(u64, u64), u64>,
}

#[derive(Clone, Copy, Debug)]
struct Consumer {
    who: ClientId,
    number: u64,
    is_leaving: bool,
    /// The broker has confirmed the consumer.
    is_there: bool,
    records_max: Option<u32>,
}

/// One observed delivery.
#[derive(Clone, Copy, Debug)]
pub struct ObservedDelivery {
    pub who: ClientId,
    /// `None` for a get.
    pub consumer: Option<u64>,
    pub lease: Lease,
    pub number: u64,
    pub redelivered: bool,
    pub no_ack: bool,
    /// The client has already disconnected.
    pub is_late: bool,
}

/// The observed state of all queues and records.
#[derive(Default)]
pub struct Judge {
    queues: Vec<KnownQueue>,
    records: BTreeMap<Key, Record>,
    /// Commands of the same turn may share a frame.
    pub turn: u64,
    life: u64,
    left: u64,
    ends: VecDeque<(u64, Key)>,
    sightings: Vec<&'static str>,
}

impl Judge {
    pub fn new(kinds: &[Kind]) -> Judge {
        let known = |kind: &Kind| KnownQueue {
            kind: *kind,
            is_there: false,
            removed_at: 0,
            made_at: 0,
            loses: false,
            owner: None,
            uses: BTreeMap::new(),
            consumers: Vec::new(),
            numbers: BTreeMap::new(),
        };
        Judge { queues: kinds.iter().map(known).collect(), ..Judge::default() }
    }

    pub fn take_sightings(&mut self) -> Vec<&'static str> {
        std::mem::take(&mut self.sightings)
    }

    // Queues.

    /// Records a successful declaration. `asked` is its request id, and `last_asked` is the latest request id when the
    /// reply arrived.
    pub fn declared(
        &mut self,
        queue: u32,
        who: ClientId,
        existed: bool,
        (asked, last_asked): (u64, u64),
        (asked_us, answered_us): (u64, u64),
    ) -> Checked {
        if asked <= self.queues[queue as usize].removed_at {
            return Ok(());
        }
        if !existed {
            self.must_not_be_missing(queue, asked, answered_us)?;
            self.forget(queue);
        }
        self.may_be_another(queue, asked, answered_us);
        let known = &mut self.queues[queue as usize];
        if !existed || !known.is_there {
            // A declaration may wait for space while later requests overtake it.
            known.made_at = last_asked;
        }
        known.is_there = true;
        known.uses.insert(asked, asked_us);
        // Only the owner can declare an exclusive queue successfully.
        if known.kind.life == PlannedLifetime::Owned {
            known.owner = Some(who);
        }
        Ok(())
    }

    /// Checks a "no such queue" reply. The queue may have expired while the request waited.
    pub fn must_not_be_missing(&mut self, queue: u32, asked: u64, answered_us: u64) -> Checked {
        let known = &self.queues[queue as usize];
        if !known.is_there || asked <= known.made_at {
            return Ok(());
        }
        if let Some(unused_ms_max) = known.kind.unused_ms_max {
            let used_us = known.uses.range(..asked).map(|(_, used_us)| *used_us).max().unwrap_or(0);
            let until_us = used_us + unused_ms_max * 1_000;
            if !known.consumers.iter().any(|consumer| consumer.is_there && !consumer.is_leaving)
                && answered_us >= until_us
            {
                self.removed(queue, asked);
                return Ok(());
            }
            return Err(format!("queue {queue} is gone at {answered_us} us but may not expire before {until_us}"));
        }
        Err(format!("queue {queue} was declared, and is not there"))
    }

    /// Whether the queue is certain to accept this send.
    pub fn takes(&self, queue: u32, asked: u64) -> bool {
        let known = &self.queues[queue as usize];
        known.is_there && known.made_at < asked && known.kind.unused_ms_max.is_none()
    }

    /// Records that a declaration has created the queue, whatever the declaration's place among the requests. One that
    /// has waited for space may replace a queue that a later request had created, and that has expired since.
    pub fn created(&mut self, queue: u32, answered_us: u64) {
        self.may_be_another(queue, u64::MAX, answered_us);
    }

    /// Allows for a queue that expired and was redeclared by a request whose reply was lost.
    fn may_be_another(&mut self, queue: u32, asked: u64, at_us: u64) {
        let known = &self.queues[queue as usize];
        let used_us = known.uses.range(..asked).map(|(_, used_us)| *used_us).max().unwrap_or(0);
        let is_over = known.kind.unused_ms_max.is_some_and(|unused_ms_max| used_us + unused_ms_max * 1_000 <= at_us);
        if is_over && !known.consumers.iter().any(|consumer| consumer.is_there && !consumer.is_leaving) {
            self.forget(queue);
        }
    }

    pub fn used(&mut self, queue: u32, asked: u64, at_us: u64) {
        self.may_be_another(queue, asked, at_us);
        self.queues[queue as usize].uses.insert(asked, at_us);
    }

    /// Records the start of a deletion, which may remove the queue's records and consumers.
    pub fn removed(&mut self, queue: u32, asked: u64) {
        self.forget(queue);
        let known = &mut self.queues[queue as usize];
        (known.is_there, known.owner, known.removed_at) = (false, None, asked);
        // Deliveries in flight still arrive. These consumers do not carry over to a new queue of the same name.
        known.consumers.iter_mut().for_each(|consumer| (consumer.is_leaving, consumer.is_there) = (true, false));
    }

    fn forget(&mut self, queue: u32) {
        for (_, record) in self.records.range_mut((queue, 0)..=(queue, u64::MAX)) {
            (record.may_be_gone, record.held) = (true, None);
        }
    }

    /// Records a purge, which may remove all unleased records.
    pub fn purged(&mut self, queue: u32) {
        for (_, record) in self.records.range_mut((queue, 0)..=(queue, u64::MAX)) {
            record.may_be_gone |= record.held.is_none();
        }
    }

    // Records.

    pub fn sends(&mut self, queue: u32, first: u64, count: u32) {
        for number in first..first + u64::from(count) {
            // A send that waits for space may land in a recreated queue of the same name.
            let record = Record { left_before: self.left, ..Record::default() };
            self.records.insert((queue, number), record);
        }
    }

    pub fn confirmed(&mut self, queue: u32, first: u64, count: u32) {
        for (_, record) in self.records.range_mut((queue, first)..(queue, first + u64::from(count))) {
            record.confirmed = true;
        }
    }

    pub fn refused(&mut self, queue: u32, first: u64, count: u32) -> Checked {
        for ((_, number), record) in self.records.range_mut((queue, first)..(queue, first + u64::from(count))) {
            record.refused = true;
            if record.was_given {
                return Err(format!("record {number} of queue {queue} was refused but delivered"));
            }
        }
        Ok(())
    }

    /// A request from this turn is durable, so all settlements from earlier turns are durable too.
    pub fn durable(&mut self, asked_turn: u64) {
        while let Some((turn, key)) = self.ends.front().copied()
            && turn < asked_turn
        {
            self.ends.pop_front();
            if let Some(End { is_safe, .. }) = self.records.get_mut(&key).and_then(|record| record.ended.as_mut()) {
                *is_safe = true;
            }
        }
    }

    pub fn given(&mut self, queue: u32, given: ObservedDelivery) -> Checked {
        let ObservedDelivery { who, lease, number, .. } = given;
        let what = || format!("record {number} of queue {queue} at {:?}, given to {who}", lease.handle);
        self.check_place(queue, &given).map_err(|wrong| format!("{}: {wrong}", what()))?;
        self.check_consumer(queue, &given).map_err(|wrong| format!("{}: {wrong}", what()))?;
        let life = self.life;
        let left = self.left;
        let Some(record) = self.records.get_mut(&(queue, number)) else {
            return Err(format!("{}: it was never sent", what()));
        };
        if record.refused {
            return Err(format!("{}: it was refused", what()));
        }
        if let Some((other, held)) = record.held.filter(|_| !given.is_late) {
            return Err(format!("{}: {other} holds it as {:?}", what(), held.handle));
        }
        match record.ended {
            Some(End { life: ended, .. }) if ended == life && !given.is_late => {
                return Err(format!("{}: it was settled since the last restart", what()));
            }
            Some(End { is_safe: true, .. }) => return Err(format!("{}: it was durably settled", what())),
            Some(_) => self.sightings.push("settled record given again after a restart"),
            None => {}
        }
        if record.was_given && !given.redelivered {
            return Err(format!("{}: a repeated delivery lacks the redelivered flag", what()));
        }
        if !record.was_given && given.redelivered && record.left_before == left {
            return Err(format!("{}: a first delivery has the redelivered flag", what()));
        }
        if record.was_given {
            self.sightings.push("record redelivered");
        }
        record.was_given = true;
        if given.no_ack {
            record.ended = Some(End { life, is_safe: false });
            self.ends.push_back((self.turn, (queue, number)));
        } else if !given.is_late {
            (record.held, record.ended) = (Some((who, lease)), None);
        }
        Ok(())
    }

    fn check_place(&mut self, queue: u32, given: &ObservedDelivery) -> Checked {
        let place = (given.lease.queue.0, given.lease.handle.key);
        let known = &mut self.queues[queue as usize];
        if let Some(other) = known.numbers.insert(place, given.number).filter(|other| *other != given.number) {
            return Err(format!("record {other} had this key before"));
        }
        let record = self.records.get_mut(&(queue, given.number));
        match record.and_then(|record| record.place.replace(place)) {
            Some(before) if before != place => Err(format!("its key was {before:?} before")),
            _ => Ok(()),
        }
    }

    fn check_consumer(&self, queue: u32, given: &ObservedDelivery) -> Checked {
        let Some(number) = given.consumer.filter(|_| !given.is_late) else { return Ok(()) };
        let known = &self.queues[queue as usize];
        let is_it = |consumer: &&Consumer| (consumer.who, consumer.number) == (given.who, number);
        let Some(consumer) = known.consumers.iter().find(is_it) else {
            return Err(format!("its consumer {number} is not there"));
        };
        let first = known.consumers.iter().find(|consumer| consumer.is_there && !consumer.is_leaving);
        if known.kind.single_active && !consumer.is_leaving && first.is_some_and(|first| !is_it(&first)) {
            return Err(format!("its consumer {number} is not the active one"));
        }
        Ok(())
    }

    /// A consumer's prefetch limit, if any.
    pub fn records_max(&self, queue: u32, who: ClientId, number: u64) -> Option<u32> {
        let mut consumers = self.queues[queue as usize].consumers.iter();
        consumers.find(|consumer| (consumer.who, consumer.number) == (who, number))?.records_max
    }

    pub fn settled(&mut self, queue: u32, number: u64, lease: Lease, how: SettleAction) {
        let life = self.life;
        let turn = self.turn;
        let Some(record) = self.records.get_mut(&(queue, number)) else { return };
        if record.held.is_none_or(|(_, held)| held != lease) {
            return;
        }
        record.held = None;
        if how != SettleAction::Release {
            record.ended = Some(End { life, is_safe: false });
            self.ends.push_back((turn, (queue, number)));
        }
    }

    /// Records an ack from a committed, durable transaction.
    pub fn committed(&mut self, queue: u32, number: u64) {
        let life = self.life;
        if let Some(record) = self.records.get_mut(&(queue, number)) {
            (record.held, record.ended) = (None, Some(End { life, is_safe: true }));
        }
    }

    /// Records an ack with an unknown outcome.
    pub fn may_be_settled(&mut self, queue: u32, number: u64) {
        if let Some(record) = self.records.get_mut(&(queue, number)) {
            record.may_be_gone = true;
        }
    }

    // Clients.

    pub fn consumes(&mut self, queue: u32, who: ClientId, number: u64, no_ack: bool, records_max: Option<u32>) {
        let consumer = Consumer { who, number, is_leaving: false, is_there: false, records_max };
        let known = &mut self.queues[queue as usize];
        known.loses |= no_ack;
        known.consumers.push(consumer);
    }

    /// Records that the broker confirmed a consumer.
    pub fn consuming(&mut self, who: ClientId, number: u64) {
        for known in &mut self.queues {
            let consumers = &mut known.consumers;
            let own = consumers.iter().position(|consumer| (consumer.who, consumer.number) == (who, number));
            if let Some(own) = own {
                // An earlier consume request may have been delayed, so order by confirmation.
                let consumer = consumers.remove(own);
                let consumer = Consumer { is_there: !consumer.is_leaving, ..consumer };
                let at = consumers.iter().rposition(|consumer| consumer.is_there).map_or(0, |last| last + 1);
                consumers.insert(at, consumer);
            }
        }
    }

    /// Records a cancel request. Deliveries in flight still arrive.
    pub fn cancels(&mut self, who: ClientId, number: u64) {
        let consumers = self.queues.iter_mut().flat_map(|known| &mut known.consumers);
        let mut own = consumers.filter(|consumer| (consumer.who, consumer.number) == (who, number));
        if let Some(consumer) = own.next() {
            consumer.is_leaving = true;
        }
    }

    pub fn cancelled(&mut self, who: ClientId, number: u64, asked: u64, at_us: u64) {
        for known in &mut self.queues {
            let is_it = |consumer: &Consumer| (consumer.who, consumer.number) == (who, number);
            if known.consumers.iter().any(|consumer| is_it(consumer) && consumer.is_there) {
                known.uses.insert(asked, at_us);
            }
            known.consumers.retain(|consumer| !is_it(consumer));
        }
    }

    /// Records a disconnect, which requeues the client's records and deletes its exclusive queues.
    pub fn gone(&mut self, who: ClientId, asked: u64, at_us: u64) {
        self.left += 1;
        let mut holds = false;
        for record in self.records.values_mut() {
            if record.held.is_some_and(|(lease_holder, _)| lease_holder == who) {
                record.held = None;
                holds = true;
            }
        }
        if holds {
            self.sightings.push("user left with records");
        }
        let mut owned = Vec::new();
        for (queue, known) in self.queues.iter_mut().enumerate() {
            // A cancelled consumer may have ended long ago.
            let is_using = |consumer: &Consumer| consumer.who == who && consumer.is_there && !consumer.is_leaving;
            if known.consumers.iter().any(is_using) {
                known.uses.insert(asked, at_us);
            }
            known.consumers.retain(|consumer| consumer.who != who);
            if known.owner == Some(who) {
                owned.push(queue as u32);
            }
        }
        owned.iter().for_each(|queue| self.removed(*queue, asked));
    }

    /// Records a crash and restart.
    pub fn restarted(&mut self, asked: u64, at_us: u64) {
        (self.life, self.left) = (self.life + 1, self.left + 1);
        // Settlements that were not durable at the crash never will be.
        self.ends.clear();
        for queue in 0..self.queues.len() as u32 {
            let known = &mut self.queues[queue as usize];
            let mut lost = std::mem::take(&mut known.loses);
            // The queue may have expired and been redeclared before the crash. Its idle timer restarts now.
            if let Some(unused_ms_max) = known.kind.unused_ms_max {
                let used_us = known.uses.values().copied().max().unwrap_or(0);
                lost |= used_us + unused_ms_max * 1_000 <= at_us;
                known.is_there = false;
            }
            known.consumers.clear();
            known.uses.insert(asked, at_us);
            if known.kind.life != PlannedLifetime::Durable {
                // Ids of volatile queues restart after a crash.
                known.numbers.clear();
                self.removed(queue, asked);
                self.records.retain(|(of, _), _| *of != queue);
            }
            let mut kept = false;
            for (_, record) in self.records.range_mut((queue, 0)..=(queue, u64::MAX)) {
                record.held = None;
                record.may_be_gone |= lost;
                kept |= record.confirmed && record.ended.is_none();
            }
            if kept && self.queues[queue as usize].is_there {
                self.sightings.push("queue with records over a restart");
            }
        }
    }

    /// Records a no-ack get whose reply was lost.
    pub fn may_have_lost_one(&mut self, queue: u32) {
        for (_, record) in self.records.range_mut((queue, 0)..=(queue, u64::MAX)) {
            record.may_be_gone = true;
        }
    }

    /// Checks that a drained queue delivered every record that it had to keep.
    pub fn finish(&self, queue: u32) -> Checked {
        for ((_, number), record) in self.records.range((queue, 0)..=(queue, u64::MAX)) {
            if record.confirmed && !record.may_be_gone && record.ended.is_none() {
                return Err(format!("record {number} of queue {queue} was confirmed, and is gone: {record:?}"));
            }
        }
        Ok(())
    }
}
