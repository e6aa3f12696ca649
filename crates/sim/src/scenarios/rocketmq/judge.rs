// SPDX-License-Identifier: Apache-2.0
//! Checks RocketMQ's guarantees from the applications' observations. All times are wall-clock times.
//!
//! Owns: the known facts about each message and lease. Must not know: protocols, or the content of a receipt.
//!
//! 1. Each group gets every confirmed message, and a message has one offset. No application repeats a send.
//! 2. A group's leases on one message never overlap, and only the last lease settles the message.
//! 3. A receipt works while its lease runs, on any connection and after a restart.
//! 4. The orderly group gets a message only with, or after the acknowledgement of, its message group's earlier ones.
//! 5. No timer message is early, and a message that was recalled in time never arrives.
//! 6. A half message arrives only after its commit. The broker asks about an undecided half message.

use crate::actors::rocketmq::{Delivery, Group, Kind};
use crate::scenarios::crowd::message_in;
use crate::scenarios::drive::Checked;
use std::collections::BTreeMap;

/// The clock of the broker's ledgers rounds to milliseconds anew after each start.
const SLACK_MS: u64 = 2;

/// Names one delivery.
#[derive(Clone, Copy, Debug)]
pub struct LeaseId {
    pub message: usize,
    group: Group,
    attempt: u32,
}

/// A request for leases.
#[derive(Clone, Copy, Debug)]
pub struct Poll {
    pub group: Group,
    pub asked_ms: u64,
    pub invisible_ms: u64,
}

#[derive(Debug)]
struct Message {
    kind: Kind,
    /// False if the producer rolls the message back, or has tried to recall the message.
    is_wanted: bool,
    /// The earliest time of a delivery. `None` before a commit, and after a recall.
    visible_ms: Option<u64>,
    /// The first message that was sent after the confirmation of this message.
    confirmed_before: Option<usize>,
    place: Option<(u32, u64)>,
    by_group: [Consumption; 2],
}

#[derive(Debug, Default)]
struct Consumption {
    by_attempt: BTreeMap<u32, Lease>,
    /// The arrival of the first successful answer to an acknowledgement.
    settled_ms: Option<u64>,
}

#[derive(Debug)]
struct Lease {
    /// The lease began no later than `arrived_ms`, and lasts at least until `held_ms`.
    arrived_ms: u64,
    held_ms: u64,
    /// The first acknowledgement left at this time.
    acked_ms: Option<u64>,
    /// An acknowledgement has an unknown outcome.
    may_be_settled: bool,
}

#[derive(Debug, Default)]
pub struct Judge {
    messages: Vec<Message>,
}

// Producers.
impl Judge {
    /// Returns the number of the new message.
    pub fn sending(&mut self, kind: Kind, is_wanted: bool, now_ms: u64) -> usize {
        let visible_ms = match kind {
            Kind::Plain | Kind::Fifo { .. } => Some(now_ms),
            Kind::Timer { due_ms } => Some(due_ms),
            Kind::Half => None,
        };
        let by_group = Default::default();
        self.messages.push(Message { kind, is_wanted, visible_ms, confirmed_before: None, place: None, by_group });
        self.messages.len() - 1
    }

    pub fn confirmed(&mut self, number: usize) {
        self.messages[number].confirmed_before = Some(self.messages.len());
    }

    /// A producer is about to end a transaction. Returns whether the transaction commits.
    pub fn deciding(&mut self, number: usize, now_ms: u64) -> Result<bool, String> {
        let half = self.messages.get_mut(number).filter(|message| message.kind == Kind::Half);
        let half = half.ok_or_else(|| format!("the broker checks message {number}, which has no transaction"))?;
        half.visible_ms = half.visible_ms.or(half.is_wanted.then_some(now_ms));
        Ok(half.is_wanted)
    }

    /// The broker has confirmed a recall. Returns false if the timer may have fired first.
    pub fn recalled(&mut self, number: usize, now_ms: u64) -> bool {
        self.messages[number].visible_ms.take_if(|due_ms| now_ms < *due_ms).is_some()
    }
}

// Consumers.
impl Judge {
    /// `ahead` has the earlier deliveries of the same answer.
    pub fn leased(
        &mut self,
        poll: Poll,
        delivery: &Delivery,
        ahead: &[LeaseId],
        now_ms: u64,
    ) -> Result<LeaseId, String> {
        let id = LeaseId { message: message_in(&delivery.body)?, group: poll.group, attempt: delivery.attempt };
        let message = self.messages.get_mut(id.message).ok_or("a delivered message was never sent")?;
        let visible_ms = message.check_visible(delivery.place, now_ms).map_err(|why| self.blame(id, why))?;
        let held_ms = poll.asked_ms.max(visible_ms) + poll.invisible_ms;
        let lease = Lease { arrived_ms: now_ms, held_ms, acked_ms: None, may_be_settled: false };
        if self.consumption(id).by_attempt.insert(id.attempt, lease).is_some() {
            return Err(self.blame(id, "two deliveries have the same count"));
        }
        self.check_order(id, ahead)?;
        self.check_leases(id).map(|()| id)
    }

    /// A consumer asks to move a lease's end, which may shorten the lease. A lease gets at most one such request.
    pub fn changing(&mut self, id: LeaseId, until_ms: u64) {
        let lease = self.lease(id);
        lease.held_ms = lease.held_ms.min(until_ms);
    }

    pub fn changed(&mut self, id: LeaseId, until_ms: u64) -> Checked {
        self.lease(id).held_ms = until_ms;
        self.check_leases(id)
    }

    pub fn acknowledging(&mut self, id: LeaseId, now_ms: u64) {
        self.lease(id).acked_ms.get_or_insert(now_ms);
    }

    pub fn acknowledged(&mut self, id: LeaseId, now_ms: u64) -> Checked {
        self.consumption(id).settled_ms.get_or_insert(now_ms);
        self.check_leases(id)
    }

    pub fn perhaps_acknowledged(&mut self, id: LeaseId) {
        self.lease(id).may_be_settled = true;
    }

    /// The broker has called a receipt stale.
    pub fn refused(&mut self, id: LeaseId, now_ms: u64) -> Checked {
        if now_ms + SLACK_MS < self.lease(id).held_ms {
            return Err(self.blame(id, "the receipt of a running lease was refused"));
        }
        Ok(())
    }

    /// Fails until every timer is due, and each group has settled every message that the broker is known to have.
    pub fn check_complete(&self, now_ms: u64) -> Checked {
        for (number, message) in self.messages.iter().enumerate() {
            let is_pending = message.place.is_some() || (message.is_wanted && message.confirmed_before.is_some());
            let why = match message.kind {
                Kind::Timer { due_ms } if now_ms < due_ms => "is not due yet",
                _ if !is_pending || message.by_group.iter().all(Consumption::may_be_settled) => continue,
                Kind::Half if message.visible_ms.is_none() => "is a half message that nobody was asked about",
                _ => "is lost",
            };
            return Err(format!("message {number} {why}: {message:?}"));
        }
        Ok(())
    }

    /// Answers on different connections overtake each other, so the delivery counts give the order of the leases.
    fn check_leases(&self, id: LeaseId) -> Checked {
        let Consumption { by_attempt, settled_ms } = &self.messages[id.message].by_group[id.group as usize];
        let mut pairs = by_attempt.values().zip(by_attempt.values().skip(1));
        if pairs.any(|(first, next)| next.arrived_ms + SLACK_MS < first.held_ms) {
            return Err(self.blame(id, "two leases on one message overlap"));
        }
        let acked_ms = by_attempt.values().next_back().and_then(|last| last.acked_ms);
        if settled_ms.is_some_and(|settled_ms| acked_ms.is_none_or(|acked_ms| acked_ms > settled_ms)) {
            return Err(self.blame(id, "an acknowledgement succeeded, but the message has a later lease"));
        }
        Ok(())
    }

    fn check_order(&self, id: LeaseId, ahead: &[LeaseId]) -> Checked {
        let message = &self.messages[id.message];
        if id.group != Group::Orderly || !matches!(message.kind, Kind::Fifo { .. }) {
            return Ok(());
        }
        for (number, other) in self.messages.iter().enumerate().filter(|(_, other)| other.kind == message.kind) {
            let is_earlier = other.confirmed_before.is_some_and(|next| next <= id.message)
                || (other.place.is_some() && other.place < message.place);
            let is_acked = other.by_group[id.group as usize].by_attempt.values().any(|lease| lease.acked_ms.is_some());
            if is_earlier && !is_acked && ahead.iter().all(|lease| lease.message != number) {
                return Err(format!(
                    "message {} overtook message {number} of its message group: {other:?}",
                    id.message
                ));
            }
        }
        Ok(())
    }

    fn consumption(&mut self, id: LeaseId) -> &mut Consumption {
        &mut self.messages[id.message].by_group[id.group as usize]
    }

    fn lease(&mut self, id: LeaseId) -> &mut Lease {
        self.consumption(id).by_attempt.get_mut(&id.attempt).expect("the judge made the id")
    }

    fn blame(&self, id: LeaseId, why: &str) -> String {
        format!("{why}: {id:?}, {:?}", self.messages[id.message])
    }
}

impl Message {
    /// Returns the earliest time at which the message could be leased.
    fn check_visible(&mut self, place: (u32, u64), now_ms: u64) -> Result<u64, &'static str> {
        match (self.visible_ms, self.kind) {
            _ if *self.place.get_or_insert(place) != place => Err("a message is stored twice"),
            (None, Kind::Half) => Err("a half message arrived without a commit"),
            (None, _) => Err("a recalled message arrived"),
            (Some(due_ms), _) if now_ms < due_ms => Err("a timer message arrived early"),
            (Some(visible_ms), _) => Ok(visible_ms),
        }
    }
}

impl Consumption {
    fn may_be_settled(&self) -> bool {
        self.settled_ms.is_some() || self.by_attempt.values().next_back().is_some_and(|last| last.may_be_settled)
    }
}
