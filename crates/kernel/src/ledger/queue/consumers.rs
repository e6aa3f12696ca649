// SPDX-License-Identifier: Apache-2.0
//! Chooses the consumer for each record.
//!
//! Owns: consumers, their credit, the round-robin order, and the single active consumer.
//! Must not know: records.
//!
//! The order follows RabbitMQ: round robin among the highest-priority consumers that have credit. A consumer without
//! credit leaves the rotation when its turn comes, and rejoins at the back when its credit changes.
//!
//! In single-active mode, the first consumer gets all records. Its successor is the oldest consumer of the highest
//! priority. If the queue allows takeover, a higher-priority consumer pauses the active one and takes over once that
//! holds no leases.

use crate::collections::small_map::SmallMap;
use borsh::{BorshDeserialize, BorshSerialize};
use model::ConnectionId;
use model::planted::{Bug, planted};
use std::cmp::Reverse;

/// Maximum consumers per ledger. Further consumers are rejected.
pub const CONSUMERS_MAX: usize = 100_000;

/// Approximate protocol overhead of one delivery.
const CAPACITY_OVERHEAD_BYTES: u32 = 256;

/// The byte credit that delivering a record of this size uses.
pub fn available_bytes(bytes: u32) -> u32 {
    bytes.saturating_add(CAPACITY_OVERHEAD_BYTES)
}

/// Identifies a consumer of a ledger. The caller chooses the id and never reuses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, BorshDeserialize)]
pub struct ConsumerId(pub u64);

/// A consumer's delivery options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Attach {
    pub consumer: ConsumerId,
    pub connection: ConnectionId,
    pub priority: i32,
    /// Records are settled on delivery.
    pub no_ack: bool,
    /// The consumer must be the only one.
    pub exclusive: bool,
    /// Prefetch limit in leases. `None` is unlimited.
    pub records_max: Option<u32>,
    /// Prefetch limit in bytes, which the last record may exceed. `None` is unlimited.
    pub bytes_max: Option<u64>,
    /// Send-buffer credit as counted by [`available_bytes`], which the last record may exceed. `None` is unlimited.
    pub available_bytes: Option<u64>,
}

/// Why a consumer is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttachError {
    /// The id is already in use.
    Exists,
    /// An exclusive consumer exists, or this consumer is exclusive and others exist.
    Exclusive,
    TooMany,
}

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct Consumer {
    pub(super) attach: Attach,
    pub(super) leases: u32,
    pub(super) lease_bytes: u64,
    /// The part of the last record that exceeded the byte credit. Returned credit pays this debt first.
    overdrawn_bytes: u64,
    paused: bool,
    /// Set while the consumer waits for fetch memory: the place to which the consumer returns.
    starving: Option<u64>,
    turn: Option<u64>,
    came: u64,
}

impl Consumer {
    fn can_take(&self) -> bool {
        let attach = &self.attach;
        let by_credit = attach.no_ack
            || (attach.records_max.is_none_or(|max| self.leases < max)
                && attach.bytes_max.is_none_or(|max| self.lease_bytes < max));
        !self.paused
            && self.starving.is_none()
            && by_credit
            && attach.available_bytes.is_none_or(|capacity| capacity > 0)
    }
}

/// A ledger's consumers and their rotation.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Consumers {
    by_id: SmallMap<ConsumerId, Consumer>,
    #[borsh(skip)]
    row: SmallMap<(Reverse<i32>, u64), ConsumerId>,
    next: u64,
    active: Option<ConsumerId>,
    starving_count: u32,
}

impl Consumers {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn get(&self, id: ConsumerId) -> Option<&Consumer> {
        self.by_id.get(&id)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (ConsumerId, ConnectionId)> {
        self.by_id.iter().map(|(id, consumer)| (*id, consumer.attach.connection))
    }

    pub(super) fn attached(&self) -> impl Iterator<Item = (&Attach, u32)> {
        self.by_id.values().map(|consumer| (&consumer.attach, consumer.leases))
    }

    pub(super) fn active(&self) -> Option<ConsumerId> {
        self.active
    }

    pub(super) fn of(&self, connection: ConnectionId) -> Vec<ConsumerId> {
        let own = self.by_id.values().filter(|consumer| consumer.attach.connection == connection);
        own.map(|consumer| consumer.attach.consumer).collect()
    }

    pub(super) fn attach(&mut self, attach: Attach, is_single: bool) -> Result<(), AttachError> {
        if self.by_id.contains_key(&attach.consumer) {
            return Err(AttachError::Exists);
        }
        let is_taken = self.by_id.values().next().is_some_and(|known| known.attach.exclusive);
        if is_taken || (attach.exclusive && !self.is_empty()) {
            return Err(AttachError::Exclusive);
        }
        // No shares: a user who may consume from a queue can already take all its messages.
        if self.len() >= CONSUMERS_MAX {
            return Err(AttachError::TooMany);
        }
        self.next += 1;
        let consumer = Consumer {
            attach,
            leases: Default::default(),
            lease_bytes: Default::default(),
            overdrawn_bytes: Default::default(),
            paused: Default::default(),
            starving: Default::default(),
            turn: Default::default(),
            came: self.next,
        };
        self.by_id.insert(attach.consumer, consumer);
        self.line_up(attach.consumer);
        if is_single && self.active.is_none() {
            self.active = Some(attach.consumer);
        }
        Ok(())
    }

    pub(super) fn detach(&mut self, id: ConsumerId) -> bool {
        let Some(consumer) = self.by_id.remove(&id) else { return false };
        self.starving_count -= u32::from(consumer.starving.is_some());
        if let Some(turn) = consumer.turn {
            self.row.remove(&(Reverse(consumer.attach.priority), turn));
        }
        if self.active == Some(id) {
            self.active = self.best().map(|consumer| consumer.attach.consumer);
        }
        true
    }

    /// The oldest consumer of the highest priority.
    fn best(&self) -> Option<&Consumer> {
        self.by_id.values().min_by_key(|consumer| (Reverse(consumer.attach.priority), consumer.came))
    }

    /// Adds a consumer at the back of its priority's rotation, unless it is already there.
    fn line_up(&mut self, id: ConsumerId) {
        let Some(consumer) = self.by_id.get_mut(&id).filter(|consumer| consumer.turn.is_none()) else { return };
        self.next += 1;
        consumer.turn = Some(self.next);
        self.row.insert((Reverse(consumer.attach.priority), self.next), id);
    }

    fn leave(&mut self, place: (Reverse<i32>, u64), id: ConsumerId) {
        self.row.remove(&place);
        if let Some(consumer) = self.by_id.get_mut(&id) {
            consumer.turn = None;
        }
    }

    /// The consumer for the next record. Removes consumers without credit from the front of the rotation.
    pub(super) fn turn(&mut self, is_single: bool, takes_over: bool) -> Option<ConsumerId> {
        if is_single && !planted(Bug::SingleActiveIgnored) {
            let active = self.by_id.get(&self.active?)?;
            if takes_over
                && let Some(best) = self.best()
                && best.attach.priority > active.attach.priority
            {
                if active.leases > 0 {
                    return None;
                }
                self.active = Some(best.attach.consumer);
            }
            let active = self.by_id.get(&self.active?)?;
            return active.can_take().then_some(active.attach.consumer);
        }
        while let Some((place, id)) = self.row.first_key_value().map(|(place, id)| (*place, *id)) {
            if self.by_id.get(&id).is_some_and(Consumer::can_take) {
                return Some(id);
            }
            self.leave(place, id);
        }
        None
    }

    /// The consumers that can take a record, in the order of the rotation.
    pub(super) fn with_credit(&self) -> impl Iterator<Item = ConsumerId> {
        self.row.values().copied().filter(|id| self.by_id.get(id).is_some_and(Consumer::can_take))
    }

    /// Charges a delivery to a consumer and moves the consumer to the back.
    pub(super) fn given(&mut self, id: ConsumerId, bytes: u32) {
        let Some(consumer) = self.by_id.get_mut(&id) else { return };
        if !consumer.attach.no_ack {
            consumer.leases += 1;
            consumer.lease_bytes += u64::from(bytes);
        }
        if let Some(capacity) = &mut consumer.attach.available_bytes {
            let used = u64::from(available_bytes(bytes));
            consumer.overdrawn_bytes += used.saturating_sub(*capacity);
            *capacity = capacity.saturating_sub(used);
        }
        if let Some(turn) = consumer.turn {
            let place = (Reverse(consumer.attach.priority), turn);
            self.leave(place, id);
        }
        self.line_up(id);
    }

    /// Returns the credit of an ended lease.
    pub(super) fn ended(&mut self, id: ConsumerId, bytes: u32) {
        if let Some(consumer) = self.by_id.get_mut(&id) {
            consumer.leases -= 1;
            consumer.lease_bytes -= u64::from(bytes);
            self.line_up(id);
        }
    }

    pub(super) fn set_credit(&mut self, id: ConsumerId, records_max: Option<u32>, bytes_max: Option<u64>) {
        if let Some(consumer) = self.by_id.get_mut(&id) {
            (consumer.attach.records_max, consumer.attach.bytes_max) = (records_max, bytes_max);
            self.line_up(id);
        }
    }

    pub(super) fn add_capacity(&mut self, id: ConsumerId, bytes: u64) {
        if let Some(consumer) = self.by_id.get_mut(&id) {
            let repaid = bytes.min(consumer.overdrawn_bytes);
            consumer.overdrawn_bytes -= repaid;
            consumer.attach.available_bytes =
                consumer.attach.available_bytes.map(|capacity| capacity.saturating_add(bytes - repaid));
            self.line_up(id);
        }
    }

    pub(super) fn set_paused(&mut self, id: ConsumerId, paused: bool) {
        if let Some(consumer) = self.by_id.get_mut(&id) {
            consumer.paused = paused;
            self.line_up(id);
        }
    }

    pub(super) fn starving_count(&self) -> u32 {
        self.starving_count
    }

    /// Stops a consumer whose turn has come, until [`Consumers::feed`].
    pub(super) fn starve(&mut self, id: ConsumerId) {
        if let Some(consumer) = self.by_id.get_mut(&id).filter(|consumer| consumer.starving.is_none()) {
            consumer.starving = Some(consumer.turn.unwrap_or(consumer.came));
            self.starving_count += 1;
        }
    }

    /// Returns a starving consumer to its former place, ahead of every consumer that has not waited as long.
    pub(super) fn feed(&mut self, id: ConsumerId) {
        let Some(consumer) = self.by_id.get_mut(&id) else { return };
        let (Some(former), priority) = (consumer.starving.take(), Reverse(consumer.attach.priority)) else { return };
        self.starving_count -= 1;
        if let Some(turn) = consumer.turn.replace(former) {
            self.row.remove(&(priority, turn));
        }
        self.row.insert((priority, former), id);
    }

    /// Rebuilds the rotation after a move. A starving consumer asks the new owner for memory again.
    pub(super) fn arrive(&mut self) {
        for (id, consumer) in self.by_id.iter() {
            if let Some(turn) = consumer.turn {
                self.row.insert((Reverse(consumer.attach.priority), turn), *id);
            }
        }
        self.by_id.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.feed(id));
    }

    /// Checks that the rotation and the consumers' recorded positions agree.
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let turn = |(place, id): (&(Reverse<i32>, u64), &ConsumerId)| {
            self.by_id.get(id).is_some_and(|consumer| consumer.turn == Some(place.1))
        };
        let remaining = self.by_id.values().filter(|consumer| consumer.turn.is_some()).count();
        if remaining != self.row.len() || !self.row.iter().all(turn) {
            return Err("the rotation does not match the consumers".into());
        }
        match self.active {
            Some(active) if !self.by_id.contains_key(&active) => Err("the active consumer is not attached".into()),
            _ => Ok(()),
        }
    }
}
