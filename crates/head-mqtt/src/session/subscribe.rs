// SPDX-License-Identifier: Apache-2.0
//! SUBSCRIBE and UNSUBSCRIBE, the consumers of shared subscriptions, and the pace of retained messages.
//!
//! A filter needs the right to read some of its topics, and each delivery is checked again. A shared subscription needs
//! the right to read all of its topics, because a member would drop the forbidden messages for the whole group.
//!
//! Source: MQTT 5.0, sections 3.8 to 3.11 and 4.8.

use super::{Connection, ControlKind, NO_DEADLINE, Pending};
use crate::coordinator::verb::Verb;
use crate::subscription::Subscription;
use crate::wire::decode::{Filters, Options};
use crate::wire::{Fault, Reason};
use crate::{errors, topic};
use kernel::api::queue::{DeclareQueue, QueueError};
use kernel::auth::{Action, Resource};
use kernel::ledger::queue::ConsumerId;
use kernel::{Catalog, Command, Reply};
use model::Now;

/// The subscriptions of one session, and the filters of one packet. Further subscriptions get "Quota exceeded".
const SUBSCRIPTIONS_MAX: usize = 16_384;
const SUBSCRIPTIONS_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The connection asks for more retained messages when its queue holds at most this many messages.
const BACKLOG_MAX: u64 = 16;
/// The time until the next look at the queue if no delivery arrives.
const REPLAY_WAIT_MS: u64 = 1_000;
/// Marks a shared subscription that has no consumer, because the user lacks the right or the queue is gone.
const SUSPENDED: u16 = u16::MAX;

/// A SUBSCRIBE or UNSUBSCRIBE that awaits the coordinator.
#[derive(Debug)]
pub struct Change {
    packet_id: u16,
    /// One code for each filter of the packet. The filters with a success went to the coordinator.
    reasons: Vec<Reason>,
    accepted: Vec<Subscription>,
}

/// The state of the replay of retained messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    Idle,
    /// The connection looks at its queue at this monotonic time, or after the next delivery.
    Waiting(u64),
    /// The pause after a page ends at this time. The shard answers at once, so only a pause frees the thread.
    Pausing(u64),
    /// A command is in flight.
    Asking {
        has_delivered: bool,
    },
}

impl Replay {
    pub fn due_us(self) -> u64 {
        if let Replay::Waiting(due_us) | Replay::Pausing(due_us) = self { due_us } else { NO_DEADLINE }
    }

    pub fn track_delivery(&mut self) {
        match self {
            Replay::Idle | Replay::Pausing(_) => {}
            Replay::Waiting(due_us) => *due_us = 0,
            Replay::Asking { has_delivered } => *has_delivered = true,
        }
    }
}

impl Change {
    fn new(packet_id: u16, filters: &Filters<'_>) -> Result<Change, Fault> {
        let too_many = Reason::QUOTA_EXCEEDED.because("the packet has too many topic filters");
        too_many.unless(filters.clone().count() <= SUBSCRIPTIONS_MAX)?;
        Ok(Change { packet_id, reasons: Vec::new(), accepted: Vec::new() })
    }

    fn push(&mut self, subscription: Subscription, reason: Reason) {
        self.reasons.push(reason);
        if reason == Reason::SUCCESS {
            self.accepted.push(subscription);
        }
    }

    fn first_failure(&self) -> Reason {
        self.reasons.iter().copied().find(|reason| reason.is_failure()).unwrap_or(Reason::SUCCESS)
    }
}

impl Connection {
    pub(super) fn subscribe(&mut self, now: Now, packet_id: u16, id: u32, filters: Filters<'_>) -> Result<(), Fault> {
        let mut change = Change::new(packet_id, &filters)?;
        let mut count = self.subscriptions.count();
        let mut bytes = self.subscriptions.bytes();
        for (filter, options) in filters {
            let mut subscription = Subscription::new(filter, options, id);
            if subscription.is_shared() {
                Fault::protocol("a shared subscription sets No Local").unless(!options.has(Options::NO_LOCAL))?;
            } else if self.is_bridge {
                subscription.options.0 |= Options::NO_LOCAL | Options::RETAIN_AS_PUBLISHED;
            }
            let reason = if !self.is_valid(&subscription)? {
                Reason::TOPIC_FILTER_INVALID
            } else if !self.may_subscribe(&subscription) {
                Reason::NOT_AUTHORIZED
            } else if self.subscriptions.get(filter).is_some() {
                Reason::SUCCESS
            } else {
                (count, bytes) = (count + 1, bytes + subscription.bytes());
                let fits = count <= SUBSCRIPTIONS_MAX && bytes <= SUBSCRIPTIONS_BYTES_MAX;
                if !fits {
                    let object = format_args!("filter {filter}");
                    self.ctx.refused(object, "subscriptions of a session", "refused: the session has too many filters");
                }
                if fits && self.reserve(subscription.bytes()).is_ok() {
                    Reason::SUCCESS
                } else {
                    Reason::QUOTA_EXCEEDED
                }
            };
            change.push(subscription, reason);
        }
        let verb = Verb::Subscribe(change.accepted.clone()).encode();
        self.start_control(now, ControlKind::Subscribe(change), verb);
        Ok(())
    }

    /// MQTT 5 has a code for a bad filter. In MQTT 3 a bad filter is a protocol violation.
    fn is_valid(&self, subscription: &Subscription) -> Result<bool, Fault> {
        let is_valid = topic::is_filter(subscription.pattern());
        Fault::from(Reason::TOPIC_FILTER_INVALID).unless(is_valid || self.encoder.is_v5())?;
        Ok(is_valid)
    }

    fn may_subscribe(&self, subscription: &Subscription) -> bool {
        let namespace = self.ctx.namespace;
        let pattern = subscription.pattern();
        let topic = topic::exchange(pattern.as_bytes());
        let filter = &topic::key(pattern);
        let resource = match subscription.is_shared() {
            true => Resource::EveryKey { namespace, topic, filter },
            false => Resource::SomeKey { namespace, topic, filter },
        };
        self.ctx.may_as(resource, Action::Read, topic::Shown(filter))
    }

    /// Sends SUBACK, and returns its first failure.
    pub(super) fn subscribed(&mut self, mut change: Change, answer: &[u8]) -> Reason {
        let open_reasons = change.reasons.iter_mut().filter(|reason| **reason == Reason::SUCCESS);
        let outcomes = change.accepted.drain(..).zip(answer.as_chunks().0);
        for (reason, (subscription, &[code, has_more])) in open_reasons.zip(outcomes) {
            *reason = Reason(code);
            if !reason.is_failure() {
                self.add_subscription(Subscription { is_replaying: has_more != 0, ..subscription });
            }
        }
        self.encoder.suback(self.packet(), change.packet_id, &change.reasons);
        change.first_failure()
    }

    pub(super) fn add_subscription(&mut self, mut subscription: Subscription) {
        if subscription.is_shared() {
            subscription.consumer = self.share_consumer(&subscription);
        }
        if subscription.is_replaying && self.replay == Replay::Idle {
            self.replay = Replay::Waiting(0);
        }
        self.subscriptions.insert(subscription);
    }

    pub(super) fn unsubscribe(&mut self, now: Now, packet_id: u16, filters: Filters<'_>) -> Result<(), Fault> {
        let mut change = Change::new(packet_id, &filters)?;
        for (filter, options) in filters {
            let subscription = Subscription::new(filter, options, 0);
            let reason = if !self.is_valid(&subscription)? {
                Reason::TOPIC_FILTER_INVALID
            } else if let Some(removed) = self.subscriptions.remove(filter) {
                self.cancel(removed.consumer);
                Reason::SUCCESS
            } else {
                Reason::NO_SUBSCRIPTION_EXISTED
            };
            change.push(subscription, reason);
        }
        let verb = Verb::Unsubscribe(std::mem::take(&mut change.accepted)).encode();
        self.start_control(now, ControlKind::Unsubscribe(change), verb);
        Ok(())
    }

    /// Sends UNSUBACK, and returns its first failure.
    pub(super) fn unsubscribed(&mut self, change: Change) -> Reason {
        self.encoder.unsuback(self.packet(), change.packet_id, &change.reasons);
        change.first_failure()
    }

    // Shared subscriptions.

    /// Starts, keeps or stops the subscription's consumer as the user's rights demand. Returns the consumer's number.
    fn share_consumer(&mut self, subscription: &Subscription) -> u16 {
        let running = self.subscriptions.get(&subscription.filter).map_or(SUSPENDED, |known| known.consumer);
        if !self.may_subscribe(subscription) {
            self.cancel(running);
            return SUSPENDED;
        }
        if running != SUSPENDED {
            return running;
        }
        // A fresh number keeps the late deliveries of a cancelled consumer apart.
        loop {
            self.last_consumer = (self.last_consumer + 1) % SUSPENDED;
            if !self.subscriptions.has_consumer(self.last_consumer) {
                self.start_share_consumer(self.last_consumer, &subscription.filter);
                return self.last_consumer;
            }
        }
    }

    pub(super) fn review_shares(&mut self) {
        let shares: Vec<Subscription> = self.subscriptions.iter().filter(|one| one.consumer != 0).cloned().collect();
        shares.into_iter().for_each(|share| self.add_subscription(share));
    }

    fn cancel(&mut self, consumer: u16) {
        if consumer != 0 && consumer != SUSPENDED {
            // Unchecked: a user who has lost a right must still leave the share.
            self.ask_as_system(
                Command::Cancel { consumer: ConsumerId(consumer.into()), is_listening: false },
                Pending::Required,
            );
        }
    }

    /// A resumed session may find that an operator has deleted a share's queue. The next SUBSCRIBE recreates the queue.
    pub(super) fn share_started(&mut self, consumer: u16, reply: &Reply) -> Result<(), Fault> {
        if *reply != Reply::Done(Err(QueueError::NoQueue)) {
            let reason = errors::of_reply(reply);
            return Fault::from(reason).unless(!reason.is_failure());
        }
        let share = self.subscriptions.iter().find(|one| one.consumer == consumer).cloned();
        if let Some(share) = share {
            self.subscriptions.insert(Subscription { consumer: SUSPENDED, ..share });
        }
        Ok(())
    }

    pub(super) fn queue_deleted(&self, catalog: &Catalog, consumer: ConsumerId) -> Result<(), Fault> {
        // Queues also drop their consumers when the namespace's home leaves this site.
        let deleted = match catalog.site_role(self.ctx.namespace).refusal() {
            Some(reason) => Reason::SERVER_SHUTTING_DOWN.because(reason),
            None => Reason::ADMINISTRATIVE_ACTION.because("an operator deleted a queue of the session"),
        };
        deleted.unless(!self.subscriptions.has_consumer(consumer.0 as u16))
    }

    // Retained messages.

    pub(super) fn continue_replay(&mut self, now: Now) {
        if self.replay.due_us() <= now.mono_us {
            self.replay = Replay::Asking { has_delivered: false };
            let look = DeclareQueue { name: topic::session_queue(&self.client_id), settings: None, by_policy: false };
            // Unchecked: the queue is the session's own, and only its length is read.
            self.ask_as_system(Command::DeclareQueue(look), Pending::Backlog);
        }
    }

    pub(super) fn backlog_known(&mut self, now: Now, reply: &Reply) {
        let Some(filter) = self.subscriptions.iter().find(|one| one.is_replaying).map(|one| one.filter.clone()) else {
            self.replay = Replay::Idle;
            return;
        };
        // The reply to a page could overtake a SUBACK for the same filter.
        let is_short = matches!(reply, Reply::Queue(Ok(queue)) if queue.ready <= BACKLOG_MAX);
        if is_short && self.control.is_none() {
            return self.coordinate(Verb::Replay { filter: &filter }.encode(), Pending::Page(filter.clone()));
        }
        let is_stale = is_short || self.replay == Replay::Asking { has_delivered: true };
        self.replay = Replay::Waiting(now.mono_us_after_ms(if is_stale { 1 } else { REPLAY_WAIT_MS }));
    }

    pub(super) fn paged(&mut self, now: Now, filter: &str, reason: Reason, answer: &[u8]) {
        if let [_, 0] = answer {
            self.subscriptions.end_replay(filter);
        }
        self.replay = Replay::Pausing(now.mono_us_after_ms(if reason.is_failure() { REPLAY_WAIT_MS } else { 1 }));
    }
}
