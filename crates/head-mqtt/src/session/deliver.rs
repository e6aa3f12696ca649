// SPDX-License-Identifier: Apache-2.0
//! Turns the kernel's deliveries into PUBLISH packets.
//!
//! Owns: the consumers and their credit, the subscription options, the read permission, expiry and outbound aliases.
//!
//! Invariants:
//! - Messages leave in the order of their arrival. A message that must wait holds back the later messages.
//! - Credit returns only for messages that have left the waiting list. The backlog of a slow client stays in its queue.
//!
//! Source: MQTT 5.0, sections 3.3, 3.8.3, 4.8 and 4.9.

use super::output::pop;
use super::{Connection, ControlKind, Pending};
use crate::record::{Delivered, Marks, Writer};
use crate::wire::decode::Options;
use crate::wire::encode::PublishHeader;
use crate::wire::properties::{self, SUBSCRIPTION_ID, TOPIC_ALIAS, Value};
use crate::wire::{Qos, as_text};
use crate::{events, topic};
use kernel::Command;
use kernel::api::demand::{deliveries_memory_bytes, record_memory_bytes};
use kernel::api::queue::{Atomic, Consume, Credit, Delivery, Lease, Settle, SettleAction};
use kernel::auth::{Action, Resource};
use kernel::ledger::queue::ConsumerId;
use kernel::telemetry::drops::DropReason;
use model::Now;
use model::planted::{Bug, planted};
use std::collections::VecDeque;

/// The byte credit of the session's queue. The credit returns in halves, so most deliveries cause no command.
const CAPACITY_BYTES: u64 = 256 * 1024;
/// The byte credit of a shared subscription. A slow member keeps at most this much from the other members.
const SHARE_CAPACITY_BYTES: u64 = 64 * 1024;
/// Encoding pauses at this much output.
const OUTPUT_BYTES_MAX: usize = 64 * 1024;
/// A longer topic gets no alias, which bounds the memory of the aliases.
const ALIASED_BYTES_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct Outbound {
    waiting: VecDeque<Delivery>,
    pub waiting_bytes: usize,
    /// Deliveries wait for the reply to a resume or a transfer.
    pub is_paused: bool,
    /// The credit that the session's queue has not got back yet.
    pending_bytes: u64,
    /// The wall-clock time of CONNACK.
    since_ms: u64,
    /// The next deliveries from the session's queue that the client has missed. 0 under `mqtt.queue_qos0`.
    missed_count: u32,
    pub aliases_max: u8,
    /// The topic of each alias. The first topics keep their aliases.
    aliases: Vec<Box<[u8]>>,
}

/// The buffers and results of one pass over the waiting list.
#[derive(Default)]
struct Pass {
    name: Vec<u8>,
    subscription_ids: Vec<u32>,
    properties: Vec<u8>,
    /// The last topic name that the user was allowed to read.
    permitted: Vec<u8>,
    share_credit: Vec<(u16, u64)>,
    released: Vec<Lease>,
    dropped: Vec<(DropReason, Lease)>,
    transfers: Writer,
    transferred: Vec<Lease>,
}

/// The flags that the matching subscriptions give a message.
#[derive(Clone, Copy)]
struct Terms {
    qos: Qos,
    retain: bool,
}

enum Outcome {
    /// A flight, a transfer or a release has taken the lease.
    Taken,
    /// The message is not for this client.
    Skipped,
    /// The client cannot take the message.
    Dropped(DropReason),
    /// The window is full, or the packet id is in use.
    Blocked,
}

impl Connection {
    /// A clean session never sends a message again, so its consumer takes no leases.
    pub(super) fn start_consumer(&mut self, now: Now, backlog_count: u32) {
        self.outbound.since_ms = now.wall_ms;
        self.outbound.missed_count = if self.settings.queue_qos0 { 0 } else { backlog_count };
        let consume = Consume {
            queue: topic::session_queue(&self.client_id),
            consumer: ConsumerId(0),
            priority: 0,
            no_ack: !self.is_durable,
            exclusive: true,
            records_max: self.is_durable.then_some(self.flights.window.into()),
            pool: None,
            available_bytes: CAPACITY_BYTES,
        };
        // Unchecked: the queue is the session's own, and `select` asks about each delivery.
        self.ask_as_system(Command::Consume(consume), Pending::Required);
    }

    pub(super) fn start_share_consumer(&mut self, consumer: u16, filter: &str) {
        let consume = Consume {
            queue: topic::share_queue(filter),
            consumer: ConsumerId(consumer.into()),
            priority: 0,
            no_ack: false,
            exclusive: false,
            records_max: Some(self.flights.window.into()),
            pool: None,
            available_bytes: SHARE_CAPACITY_BYTES,
        };
        // Unchecked: the user may read the whole filter, and `select` asks about each delivery.
        self.ask_as_system(Command::Consume(consume), Pending::Share(consumer));
    }

    pub(super) fn take_deliveries(&mut self, mut deliveries: Vec<Delivery>) {
        if planted(Bug::DeliveriesReversed) {
            deliveries.reverse();
        }
        self.replay.track_delivery();
        let outbound = &mut self.outbound;
        outbound.waiting_bytes += deliveries_memory_bytes(&deliveries) as usize;
        if outbound.waiting.is_empty() {
            outbound.waiting = deliveries.into()
        } else {
            outbound.waiting.extend(deliveries)
        }
    }

    pub(super) fn deliver(&mut self, now: Now) {
        // A new binding delivers before the connection learns that the subscription exists.
        let subscribes = self.control.as_ref().is_some_and(|control| matches!(control.kind, ControlKind::Subscribe(_)));
        if self.outbound.waiting.is_empty() || self.outbound.is_paused || subscribes {
            return;
        }
        let mut pass = Pass::default();
        while self.output.bytes() + pass.transfers.bytes() < OUTPUT_BYTES_MAX
            && let Some(delivery) = pop(&mut self.outbound.waiting)
        {
            match self.deliver_one(now, &delivery, &mut pass) {
                Outcome::Taken => {}
                Outcome::Blocked => {
                    self.outbound.waiting.push_front(delivery);
                    break;
                }
                Outcome::Skipped => self.flights.settled.extend(self.lease_of(&delivery)),
                Outcome::Dropped(reason) => pass.dropped.push((reason, delivery.lease)),
            }
            self.flights.clear_id_deadline();
            if self.is_of_backlog(&delivery) {
                self.outbound.missed_count -= 1;
            }
            self.owe_credit(&delivery, &mut pass);
        }
        self.finish_pass(pass);
    }

    fn is_of_backlog(&self, delivery: &Delivery) -> bool {
        self.outbound.missed_count > 0 && consumer_of(delivery) == 0
    }

    /// Neither sign suffices alone: a backlog can shrink on its way, and the publisher's clock can be behind.
    /// A retained message is the present state of its topic, so a replay continues after a reconnect.
    fn was_missed(&self, delivery: &Delivery, marks: &Marks) -> bool {
        self.is_of_backlog(delivery)
            && delivery.timestamp_ms <= self.outbound.since_ms as i64
            && marks.addressed.is_none()
    }

    fn deliver_one(&mut self, now: Now, delivery: &Delivery, pass: &mut Pass) -> Outcome {
        if !self.subscriptions.has_consumer(consumer_of(delivery)) {
            pass.released.push(delivery.lease);
            return Outcome::Taken;
        }
        let Some(message) = Delivered::of(delivery) else { return Outcome::Dropped(DropReason::Unreadable) };
        let Terms { qos, retain } = match self.select(delivery, &message, pass) {
            Ok(terms) => terms,
            Err(outcome) => return outcome,
        };
        let is_shared = consumer_of(delivery) != 0;
        let dup = delivery.redelivered && !is_shared && qos != Qos::AtMostOnce;
        let has_expired = message.marks.expires_ms.is_some_and(|expires_ms| expires_ms <= now.wall_ms);
        if has_expired && !(dup && qos == Qos::ExactlyOnce) {
            return Outcome::Dropped(DropReason::Expired);
        }
        let packet_id = match qos {
            Qos::AtMostOnce if self.was_missed(delivery, &message.marks) => return Outcome::Skipped,
            // A crash can lose the settlement of a sent message. Only a message that came at QoS 1 may repeat.
            Qos::AtMostOnce if delivery.redelivered && message.marks.qos != Qos::AtLeastOnce => {
                return Outcome::Dropped(DropReason::Shed);
            }
            Qos::AtMostOnce => Some(0),
            _ if self.flights.capacity() <= pass.transferred.len() => None,
            Qos::ExactlyOnce if is_shared => {
                // No other member may get a QoS 2 message, so the message first moves into the session's queue.
                let addressed = Some(pass.subscription_ids.first().copied().unwrap_or(0));
                pass.transfers.push_copy(&message.record, &Marks { retain, addressed, ..message.marks });
                pass.transferred.push(delivery.lease);
                return Outcome::Taken;
            }
            _ if is_shared => self.flights.shared_id(),
            _ => self.flights.own_id(now, delivery.lease.handle.key, self.is_durable),
        };
        let Some(packet_id) = packet_id else { return Outcome::Blocked };
        let structured = if self.encoder.is_v5() { None } else { events::structured_payload(&message.record) };
        let (owner, payload) = match &structured {
            Some(json) => (json, &json[..]),
            None => (&delivery.record, message.record.value.unwrap_or_default()),
        };
        let header =
            PublishHeader { dup, qos, retain, packet_id, topic: &[], properties: &[], payload_bytes: payload.len() };
        if !self.put_header(now, &message, header, pass) {
            return Outcome::Dropped(DropReason::TooLarge);
        }
        self.output.put_payload(owner, payload);
        self.flights.start(packet_id, qos, self.lease_of(delivery));
        Outcome::Taken
    }

    /// Finds the message's topic name, checks the permission and applies the subscriptions.
    fn select(&self, delivery: &Delivery, message: &Delivered<'_>, pass: &mut Pass) -> Result<Terms, Outcome> {
        let source = delivery.topic.as_deref().filter(|source| !message.is_own && topic::is_foreign(source));
        // A record of another topic has that topic as its first level, unless an operator's binding brought the record.
        if let Some(source) = source
            && set_name(&mut pass.name, Some(source), message)
            && self
                .subscriptions
                .matching(consumer_of(delivery), &pass.name)
                .any(|one| one.pattern().starts_with(source))
        {
            let whole: Vec<u8> = topic::swapped(&pass.name).collect();
            if !self.ctx.may(topic::records_under(&self.ctx, source, message.key, &whole), Action::Read) {
                return Err(Outcome::Dropped(DropReason::Denied));
            }
            return self.terms(delivery, message, pass).ok_or(Outcome::Skipped);
        }
        if !set_name(&mut pass.name, None, message) {
            return Err(Outcome::Dropped(DropReason::BadName));
        }
        if pass.permitted != pass.name {
            let namespace = self.ctx.namespace;
            let key = message.key;
            let resource = Resource::Key { namespace, topic: topic::exchange(key), key };
            if !self.ctx.may_as(resource, Action::Read, topic::Shown(key)) {
                return Err(Outcome::Dropped(DropReason::Denied));
            }
            if !self.outbound.waiting.is_empty() {
                pass.permitted.clone_from(&pass.name);
            }
        }
        // The session may have changed its user since a foreign topic was bound.
        if source.is_some_and(|source| !self.may_read(source, message.key)) {
            return Err(Outcome::Dropped(DropReason::Denied));
        }
        self.terms(delivery, message, pass).ok_or(Outcome::Skipped)
    }

    fn may_read(&self, topic: &str, key: &[u8]) -> bool {
        self.ctx.may(Resource::Key { namespace: self.ctx.namespace, topic, key }, Action::Read)
    }

    /// Merges the matching subscriptions: the highest QoS, and all identifiers.
    fn terms(&self, delivery: &Delivery, message: &Delivered<'_>, pass: &mut Pass) -> Option<Terms> {
        let Marks { qos, retain, publisher, addressed, .. } = message.marks;
        pass.subscription_ids.clear();
        if let Some(id) = addressed {
            pass.subscription_ids.extend((id != 0).then_some(id));
            return Some(Terms { qos, retain });
        }
        let mut terms = None;
        let mut has_match = false;
        for subscription in self.subscriptions.matching(consumer_of(delivery), &pass.name) {
            has_match = true;
            if publisher != self.publisher || !subscription.options.has(Options::NO_LOCAL) {
                let terms = terms.get_or_insert(Terms { qos: Qos::AtMostOnce, retain: false });
                terms.qos = terms.qos.max(qos.min(subscription.options.qos()));
                terms.retain |= retain && subscription.options.has(Options::RETAIN_AS_PUBLISHED);
                pass.subscription_ids.extend((subscription.id != 0).then_some(subscription.id));
            }
        }
        // A delivery that has begun must finish, even after UNSUBSCRIBE.
        let has_begun = !has_match && message.is_own && delivery.redelivered && qos != Qos::AtMostOnce;
        terms.or(has_begun.then_some(Terms { qos, retain: false }))
    }

    /// Completes and writes the header. Returns false if the packet is too large for the client.
    fn put_header(&mut self, now: Now, message: &Delivered<'_>, header: PublishHeader<'_>, pass: &mut Pass) -> bool {
        pass.properties.clear();
        if self.encoder.is_v5() {
            message.put_properties(now.wall_ms, &mut pass.properties);
            for id in &pass.subscription_ids {
                properties::put(&mut pass.properties, SUBSCRIPTION_ID, Value::Number(*id));
            }
        }
        let is_written = self.put_aliased(header, pass) || {
            let header = PublishHeader { topic: &pass.name, properties: &pass.properties, ..header };
            self.encoder.publish(self.output.buffer(), &header)
        };
        if is_written {
            self.traffic.sent.packets += 1;
            self.traffic.sent.publishes += 1;
            self.traffic.sent.payload_bytes += header.payload_bytes as u64;
        }
        is_written
    }

    /// Writes the header with a topic alias. Returns false if the topic gets no alias.
    fn put_aliased(&mut self, header: PublishHeader<'_>, pass: &mut Pass) -> bool {
        let aliases = &mut self.outbound.aliases;
        let known = aliases.iter().position(|topic| **topic == *pass.name);
        let index = known.unwrap_or(aliases.len());
        if index >= self.outbound.aliases_max.into() || pass.name.len() > ALIASED_BYTES_MAX {
            return false;
        }
        let plain_bytes = pass.properties.len();
        properties::put(&mut pass.properties, TOPIC_ALIAS, Value::Number(index as u32 + 1));
        let topic: &[u8] = if known.is_some() { &[] } else { &pass.name };
        let header = PublishHeader { topic, properties: &pass.properties, ..header };
        let is_written = self.encoder.publish(self.output.buffer(), &header);
        pass.properties.truncate(plain_bytes);
        if is_written && known.is_none() {
            aliases.push(topic.into());
        }
        is_written
    }

    fn lease_of(&self, delivery: &Delivery) -> Option<Lease> {
        (self.is_durable || consumer_of(delivery) != 0).then_some(delivery.lease)
    }

    fn owe_credit(&mut self, delivery: &Delivery, pass: &mut Pass) {
        let bytes = u64::from(delivery.available_bytes);
        self.outbound.waiting_bytes -= record_memory_bytes(delivery.record.len()) as usize;
        match (consumer_of(delivery), pass.share_credit.last_mut()) {
            (0, _) => self.outbound.pending_bytes += bytes,
            (consumer, Some((last, pending))) if *last == consumer => *pending += bytes,
            (consumer, _) => pass.share_credit.push((consumer, bytes)),
        }
    }

    fn finish_pass(&mut self, pass: Pass) {
        let pending_bytes = &mut self.outbound.pending_bytes;
        let own_credit = (*pending_bytes >= CAPACITY_BYTES / 2).then(|| (0, std::mem::take(pending_bytes)));
        for (consumer, bytes) in pass.share_credit.into_iter().chain(own_credit) {
            self.tell(Command::Credit(Credit::Capacity { consumer: ConsumerId(consumer.into()), bytes }));
        }
        if !pass.released.is_empty() {
            self.tell(Command::Settle(Settle { leases: pass.released, how: SettleAction::Release }));
        }
        for run in pass.dropped.chunk_by(|(one, _), (next, _)| one == next) {
            let leases = run.iter().map(|(_, lease)| *lease).collect();
            self.tell(Command::Settle(Settle { leases, how: SettleAction::Drop(run[0].0) }));
        }
        if !pass.transferred.is_empty() {
            // A clean session's queue delivers at once, but the share must have let go durably first.
            self.outbound.is_paused = true;
            let routes = vec![pass.transfers.address(&topic::session_queue(&self.client_id))];
            let settles = vec![Settle { leases: pass.transferred, how: SettleAction::Ack }];
            // Unchecked: permitted messages move into the session's own queue.
            self.ask_as_system(Command::Atomic(Box::new(Atomic { routes, settles })), Pending::Transfer);
        }
    }
}

fn consumer_of(delivery: &Delivery) -> u16 {
    delivery.consumer.map_or(0, |consumer| consumer.0 as u16)
}

/// Builds the topic name of a record. Returns false if another protocol's key makes no valid name.
fn set_name(name: &mut Vec<u8>, first_level: Option<&str>, message: &Delivered<'_>) -> bool {
    name.clear();
    if let Some(first_level) = first_level {
        name.extend_from_slice(first_level.as_bytes());
        name.extend((!message.key.is_empty()).then_some(b'/'));
    }
    name.extend(topic::swapped(message.key));
    message.is_own || (topic::is_name(name) && as_text(name).is_some() && !name.starts_with(b"$"))
}
