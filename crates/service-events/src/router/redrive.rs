// SPDX-License-Identifier: Apache-2.0
//! Sends redriven dead letters to their targets.
//!
//! ```text
//! trigger.NAME.dead -- a redrive job --> trigger.NAME -- this consumer --> one frame { the copy, the settlement }
//! ```
//! Owns: the consumer of one trigger's queue, and its leases. Must not know: who moved the letters there.
//!
//! A letter skips the pattern, and meets the target and the transform of today. A failure makes a dead letter again.

use super::copies::{EventCopy, Failure, Original, Rule, Source};
use super::packing::RoundContext;
use super::partition::ROUND_BYTES;
use super::pending::Pending;
use crate::definitions::Kind;
use crate::event::{self, Event};
use crate::requests::Request;
use crate::round::{Advance, Outcome, Step, TriggerRound};
use contract::memory::Charge;
use kernel::api::queue::{Consume, Credit, Delivery, Lease, Settle, SettleAction};
use kernel::ledger::queue::ConsumerId;
use kernel::{Command, Reply};
use model::batch::Record;
use model::{Now, TopicId};
use std::collections::VecDeque;
use std::sync::Arc;

const PREFETCH_COUNT: u32 = 256;
const PREFETCH_BYTES: u64 = 256 * 1024;
/// A deleted queue returns with the trigger's next dead letter.
const ATTACH_RETRY_US: u64 = 5_000_000;

pub(super) struct Redrive {
    pub topic: TopicId,
    consumer: ConsumerId,
    pending: Pending,
    arrived: VecDeque<Delivery>,
    /// The memory of `arrived`. The prefetch bounds that memory, so the charge never refuses.
    charge: Charge,
    /// The credit of the letters that have become copies.
    used_bytes: u64,
    /// The monotonic time of the next `Consume`. `None` while the consumer is attached.
    attach_due_us: Option<u64>,
    flight: Option<Flight>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Flight {
    Attach,
    Round,
}

pub(super) fn release(leases: Vec<Lease>) -> Command {
    Command::Settle(Settle { leases, how: SettleAction::Release })
}

fn leases_of(copies: &[EventCopy]) -> impl Iterator<Item = Lease> {
    copies.iter().filter_map(|copy| match copy.source {
        Source::Letter(lease) => Some(lease),
        Source::Log(_) => None,
    })
}

impl Redrive {
    pub fn new(rule: Arc<Rule>, topic: TopicId, consumer: ConsumerId) -> Redrive {
        let charge = rule.memory.charge();
        let pending = Pending::new(rule);
        let arrived = VecDeque::new();
        Redrive { topic, consumer, pending, arrived, charge, used_bytes: 0, attach_due_us: Some(0), flight: None }
    }

    pub fn take_delivery(&mut self, delivery: Delivery) {
        self.charge.resize(self.charge.bytes() + delivery.record.len());
        self.arrived.push_back(delivery);
    }

    /// The queue was deleted.
    pub fn detach(&mut self, now: Now) {
        self.attach_due_us = Some(now.mono_us + ATTACH_RETRY_US);
    }

    /// The next command. A command with a reply is the last one before [`Redrive::handle_reply`].
    pub fn advance(&mut self, now: Now, place: RoundContext<'_>) -> Option<Command> {
        if self.flight.is_some() {
            return None;
        }
        if self.attach_due_us.take_if(|due_us| *due_us <= now.mono_us).is_some() {
            self.flight = Some(Flight::Attach);
            return Some(Command::Consume(Consume {
                queue: Kind::Trigger.queue(&self.pending.rule.name).into(),
                consumer: self.consumer,
                priority: 0,
                no_ack: false,
                exclusive: false,
                records_max: Some(PREFETCH_COUNT),
                pool: None,
                available_bytes: PREFETCH_BYTES,
            }));
        }
        if self.pending.due_us > now.mono_us {
            return None;
        }
        if self.pending.copies.is_empty() {
            if self.used_bytes > 0 {
                let bytes = std::mem::take(&mut self.used_bytes);
                return Some(Command::Credit(Credit::Capacity { consumer: self.consumer, bytes }));
            }
            self.make_copies(now);
        }
        let leases = Vec::from_iter(leases_of(self.pending.next()));
        if leases.is_empty() {
            return None;
        }
        let (parcels, error) = self.pending.pack(place);
        let revision = self.pending.rule.revision;
        let step =
            Step { revision, advance: Advance::Letters(leases), parcels, matched_count: 0, lost_count: 0, error };
        self.flight = Some(Flight::Round);
        Some(TriggerRound { topic: self.topic, partition: 0, steps: vec![step] }.command())
    }

    /// The monotonic time at which [`Redrive::advance`] has something to do without an event.
    pub fn due_us(&self) -> Option<u64> {
        let has_letters = !self.pending.copies.is_empty() || !self.arrived.is_empty();
        let retry_us = Some(self.pending.due_us).filter(|due_us| has_letters && *due_us < u64::MAX);
        retry_us.into_iter().chain(self.attach_due_us).min().filter(|_| self.flight.is_none())
    }

    pub fn handle_reply(&mut self, now: Now, reply: Reply) {
        match self.flight.take() {
            Some(Flight::Attach) if !matches!(reply, Reply::Done(Ok(_))) => self.detach(now),
            // An unknown outcome comes only with the loss of the shard, which ends the session and its leases.
            Some(Flight::Round) => match TriggerRound::answer(reply).unwrap_or_default().pop().unwrap_or(Outcome::Busy)
            {
                Outcome::Outdated => self.pending.due_us = u64::MAX,
                outcome => self.pending.take(now, &outcome),
            },
            Some(Flight::Attach) | None => {}
        }
    }

    /// True while a round may still settle the leases.
    pub fn is_busy(&self) -> bool {
        self.flight == Some(Flight::Round)
    }

    /// The commands that give all letters back. Call this only while no round is under way.
    pub fn end(self) -> [Command; 2] {
        let leases = leases_of(&self.pending.copies).chain(self.arrived.iter().map(|delivery| delivery.lease));
        [Command::Cancel { consumer: self.consumer, is_listening: false }, release(leases.collect())]
    }

    fn make_copies(&mut self, now: Now) {
        let mut bytes = 0;
        while bytes < ROUND_BYTES
            && let Some(delivery) = self.arrived.front()
        {
            let copy = self.copy_of(now, delivery);
            bytes += copy.cost_bytes();
            // The first copy takes the place of its letter, and so always passes.
            if self.pending.copies.is_empty() {
                self.pending.force(copy);
            } else if self.pending.push(copy).is_err() {
                return;
            }
            self.charge.shrink(delivery.record.len());
            self.used_bytes += u64::from(delivery.available_bytes);
            self.arrived.pop_front();
        }
    }

    fn copy_of(&self, now: Now, delivery: &Delivery) -> EventCopy {
        let rule = &self.pending.rule;
        let timestamp_ms = delivery.timestamp_ms;
        let nothing = &[][..];
        let empty = Record {
            offset_delta: 0,
            timestamp_ms,
            key: None,
            value: None,
            headers: nothing,
            header_count: 0,
            fields: nothing,
        };
        let record = Record::of(&delivery.record, timestamp_ms).unwrap_or(empty);
        let topic = &Kind::Trigger.queue(&rule.name);
        let offset = delivery.lease.handle.key;
        let event = Event::read(&record, event::Position { topic, partition: 0, offset, timestamp_ms });
        let target = rule.target_of(&record, delivery.origin);
        let failure = target.is_none().then(|| Failure::rejected("the message names no target of the trigger"));
        let original = Original::new(event, record, delivery.origin, now.wall_ms).redriven();
        original.copy(rule, Source::Letter(delivery.lease), target, failure)
    }
}
