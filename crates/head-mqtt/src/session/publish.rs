// SPDX-License-Identifier: Apache-2.0
//! Messages from the client: topic aliases, batches, and the acknowledgements of QoS 1 and 2.
//!
//! Consecutive publishes to one topic become one route.
//! A publish that leaves a key-value pair goes through the coordinator.
//!
//! Invariants:
//! - An acknowledgement leaves only after the kernel's reply, and so after the message is durable.
//! - Acknowledgements leave in the order of the client's packets, whatever the order of the replies.
//!
//! Source: MQTT 5.0, sections 3.3 to 3.7, 4.3, 4.6 and 4.9.

use super::output::pop;
use super::{Connection, Pending};
use crate::coordinator::WHICH;
use crate::coordinator::verb::{self, Verb};
use crate::message::Message;
use crate::record::{Timing, Writer};
use crate::settings::RECEIVED_MAX;
use crate::wire::decode::Publish;
use crate::wire::properties::TOPIC_ALIAS;
use crate::wire::{AckKind, Fault, Qos, Reason};
use crate::{Settings, errors, topic};
use kernel::api::check::Rejection;
use kernel::api::queue::{Promise, Routed};
use kernel::{Command, Reply};
use model::Now;
use model::planted::{Bug, planted};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// Topic aliases in each direction.
pub const ALIASES_MAX: u32 = 10;
/// The head and the shard pass over a topic about this often: to check, convert, authorize, route and store it.
const ALIAS_WORK_FACTOR: usize = 8;
/// A batch ends at the first of these bounds.
const BATCH_RECORDS_MAX: usize = 256;
const _: () = assert!(BATCH_RECORDS_MAX - 1 <= u8::MAX as usize);
const BATCH_BYTES_MAX: usize = 64 * 1024;
/// Reading pauses while this many bytes of publishes await the kernel's reply.
const INFLIGHT_BYTES_MAX: usize = 1024 * 1024;

#[derive(Debug, Default)]
pub struct Inbound {
    /// The ids of QoS 2 publishes that await their PUBREL.
    pub received: BTreeSet<u16>,
    acks: VecDeque<Ack>,
    /// The number of acknowledgements that have left, and so the number of the first entry of `acks`.
    acks_sent: u64,
    inflight_bytes: usize,
    /// The reason strings of the refusals in `acks`, by number.
    explanations: BTreeMap<u64, Arc<str>>,
    /// The topic of each alias, once the client uses aliases.
    aliases: Option<Box<[Option<Arc<str>>; ALIASES_MAX as usize]>>,
}

#[derive(Clone, Copy, Debug)]
struct Ack {
    kind: AckKind,
    packet_id: u16,
    /// `None` until the kernel replies.
    reason: Option<Reason>,
    /// The position of the packet's record in its batch, where records of QoS 0 count too.
    index: u8,
}

/// Consecutive publishes of one read that share a topic.
#[derive(Debug)]
pub struct Batch {
    key: Vec<u8>,
    timing: Timing,
    records: Writer,
    first_ack: u64,
}

/// The packets that one command carries.
#[derive(Debug)]
pub struct Publishes {
    acks: Range<u64>,
    /// 0 for a PUBREL.
    count: u32,
    bytes: usize,
    began_us: u64,
}

impl Inbound {
    pub fn has_publishes(&self) -> bool {
        self.inflight_bytes > 0
    }

    /// A client beyond the Receive Maximum is slowed down, because several stock clients ignore that limit.
    pub fn is_full(&self, settings: &Settings) -> bool {
        self.inflight_bytes >= INFLIGHT_BYTES_MAX || self.acks.len() as u64 > settings.receive_max
    }

    pub fn grown_bytes(&self) -> usize {
        let aliases = self.aliases.iter().flat_map(|aliases| aliases.iter().flatten());
        aliases.map(|topic| topic.len()).sum::<usize>() + 8 * self.received.len()
    }

    fn next_ack(&self) -> u64 {
        self.acks_sent + self.acks.len() as u64
    }

    fn expect_ack(&mut self, publish: &Publish<'_>, reason: Option<Reason>, index: u8) {
        let kind = match publish.qos {
            Qos::AtMostOnce => return,
            Qos::AtLeastOnce => AckKind::Puback,
            Qos::ExactlyOnce => AckKind::Pubrec,
        };
        self.acks.push_back(Ack { kind, packet_id: publish.packet_id, reason, index });
    }

    fn resolve(&mut self, number: u64, reason: Reason) {
        let at = (number - self.acks_sent) as usize;
        let Ack { kind, packet_id, .. } = self.acks[at];
        // Some clients take any PUBREC code but 0 for a failure.
        let is_plain = kind == AckKind::Pubrec && !reason.is_failure();
        self.acks[at].reason = Some(if is_plain { Reason::SUCCESS } else { reason });
        if kind == AckKind::Pubrec && reason.is_failure() {
            self.received.remove(&packet_id);
            let repeats = self.acks.range_mut(at..).filter(|ack| (ack.kind, ack.packet_id) == (kind, packet_id));
            repeats.for_each(|repeat| repeat.reason = repeat.reason.and(Some(reason)));
        }
    }
}

impl Connection {
    pub(super) fn publish(&mut self, now: Now, publish: &Publish<'_>, batch: &mut Option<Batch>) -> Result<(), Fault> {
        self.traffic.received.publishes += 1;
        self.traffic.received.payload_bytes += publish.payload.len() as u64;
        let aliased = self.resolve_alias(publish)?;
        let name = aliased.as_deref().unwrap_or(publish.topic);
        Fault::protocol("PUBLISH has neither a topic name nor a known alias").unless(!name.is_empty())?;
        let invalid = Reason::TOPIC_NAME_INVALID.because("the topic name has a wildcard or too many levels");
        invalid.unless(topic::is_name(name.as_bytes()))?;

        let is_repeat = publish.qos == Qos::ExactlyOnce && self.inbound.received.contains(&publish.packet_id);
        let (topic, delay_s) = match if is_repeat { Err(Reason::SUCCESS) } else { target(name, publish.retain) } {
            Ok(target) => target,
            Err(reason) => return self.answer_at_once(now, publish, reason, batch),
        };
        if publish.qos == Qos::ExactlyOnce {
            self.remember(publish.packet_id)?;
        }
        let since_ms = now.wall_ms + u64::from(delay_s) * 1000;
        let message = Message { topic, ..Message::new(publish, self.encoder.version, self.publisher, since_ms) };
        let needs_receipt = publish.qos == Qos::ExactlyOnce && self.is_durable && !planted(Bug::PacketIdForgotten);
        if !needs_receipt && !publish.retain {
            self.add_to_batch(now, &message, delay_s, batch);
            if planted(Bug::PubackBeforeDurable) && publish.qos == Qos::AtLeastOnce {
                return self.answer_at_once(now, publish, Reason::SUCCESS, batch);
            }
            let index = batch.as_ref().map_or(0, |batch| batch.records.count() - 1);
            self.inbound.expect_ack(publish, None, index as u8);
            return Ok(());
        }
        self.send_batch(now, batch);
        let first_ack = self.inbound.next_ack();
        self.inbound.expect_ack(publish, None, 0);
        let packet_id = if needs_receipt { publish.packet_id } else { 0 };
        let client = &topic::client(&self.client_id);
        let is_answered = self.hears_refusals() && publish.qos != Qos::AtMostOnce;
        let input = Verb::Publish(verb::Publish { packet_id, delay_s, client, message, is_answered }).encode();
        let pending = self.track(now, first_ack, 1, input.len());
        self.ask(Command::PublishVia { which: WHICH, input }, pending);
        Ok(())
    }

    /// Stores or looks up the packet's alias. Returns the topic if the packet has only the alias.
    fn resolve_alias(&mut self, publish: &Publish<'_>) -> Result<Option<Arc<str>>, Fault> {
        let Some(alias) = publish.properties.number(TOPIC_ALIAS) else { return Ok(None) };
        let invalid = Reason::TOPIC_ALIAS_INVALID.because("the topic alias is 0 or exceeds the Topic Alias Maximum");
        invalid.unless((1..=ALIASES_MAX).contains(&alias))?;
        self.reserve(publish.topic.len())?;
        let slot = &mut self.inbound.aliases.get_or_insert_default()[alias as usize - 1];
        if publish.topic.is_empty() {
            self.charge.memory().spend(slot.as_ref().map_or(0, |topic| ALIAS_WORK_FACTOR * topic.len()));
            return Ok(slot.clone());
        }
        self.charge.shrink(slot.replace(publish.topic.into()).map_or(0, |old| old.len()));
        Ok(None)
    }

    fn remember(&mut self, packet_id: u16) -> Result<(), Fault> {
        // MQTT 3 cannot announce a limit.
        let count_max = if self.encoder.is_v5() { self.settings.receive_max } else { RECEIVED_MAX };
        let exceeded = Reason::RECEIVE_MAXIMUM_EXCEEDED.because("too many QoS 2 publishes await their PUBREL");
        exceeded.unless((self.inbound.received.len() as u64) < count_max)?;
        self.inbound.received.insert(packet_id);
        Ok(())
    }

    fn answer_at_once(
        &mut self,
        now: Now,
        publish: &Publish<'_>,
        reason: Reason,
        batch: &mut Option<Batch>,
    ) -> Result<(), Fault> {
        self.send_batch(now, batch);
        self.count("PUBLISH", reason, 1, 0);
        let reason = self.ack_reason(reason)?;
        self.inbound.expect_ack(publish, Some(reason), 0);
        // No reply follows, so a full list of acknowledgements would stop the reading for good.
        self.send_acks();
        Ok(())
    }

    fn add_to_batch(&mut self, now: Now, message: &Message<'_>, delay_s: u32, batch: &mut Option<Batch>) {
        let timing = Timing::of(message, delay_s);
        let fits = batch.as_ref().is_some_and(|batch| {
            batch.timing == timing
                && batch.records.count() < BATCH_RECORDS_MAX
                && batch.records.bytes() + message.bytes() <= BATCH_BYTES_MAX
                && topic::swapped(&batch.key).eq(message.topic.bytes())
        });
        if !fits {
            self.send_batch(now, batch);
        }
        let first_ack = self.inbound.next_ack();
        let open = || Batch { key: topic::key(message.topic), timing, records: Writer::default(), first_ack };
        let Batch { key, records, .. } = batch.get_or_insert_with(open);
        records.push(now.wall_ms, key, message, None);
    }

    pub(super) fn send_batch(&mut self, now: Now, batch: &mut Option<Batch>) {
        let Some(Batch { key, timing, records, first_ack }) = batch.take() else { return };
        let pending = self.track(now, first_ack, records.count() as u32, records.bytes());
        let mut route = Box::new(records.publish(key.into(), timing));
        route.client = Some(topic::client(&self.client_id));
        route.may_be_retry = true;
        if route.promise == Promise::Storage && self.hears_refusals() {
            route.promise = Promise::Answer;
        }
        self.ask(Command::Route(route), pending);
    }

    /// Only the acknowledgements of MQTT 5 have a reason code, so only those publishes may fail fast.
    fn hears_refusals(&self) -> bool {
        self.has_waits && self.encoder.is_v5()
    }

    fn track(&mut self, now: Now, first_ack: u64, count: u32, bytes: usize) -> Pending {
        self.inbound.inflight_bytes += bytes;
        Pending::Publishes(Publishes { acks: first_ack..self.inbound.next_ack(), count, bytes, began_us: now.mono_us })
    }

    /// Handles PUBREL. The client reuses the id after PUBCOMP, so a stored receipt must be gone before.
    pub(super) fn release(&mut self, now: Now, packet_id: u16) {
        let reason = match self.inbound.received.remove(&packet_id) {
            true if self.is_durable => None,
            true => Some(Reason::SUCCESS),
            false => Some(Reason::PACKET_ID_NOT_FOUND),
        };
        let first_ack = self.inbound.next_ack();
        self.inbound.acks.push_back(Ack { kind: AckKind::Pubcomp, packet_id, reason, index: 0 });
        if reason.is_some() {
            return self.send_acks();
        }
        let pending = self.track(now, first_ack, 0, 0);
        self.coordinate(Verb::Release { packet_id }.encode(), pending);
    }

    pub(super) fn published(&mut self, now: Now, publishes: &Publishes, reason: Reason) -> Result<(), Fault> {
        self.inbound.inflight_bytes -= publishes.bytes;
        if publishes.count == 0 {
            Fault::from(reason).unless(!reason.is_failure())?;
        } else {
            self.count("PUBLISH", reason, publishes.count, now.mono_us.saturating_sub(publishes.began_us));
        }
        // QoS 0 permits the loss of a message that the broker has no room for.
        if publishes.acks.is_empty() && matches!(reason, Reason::SERVER_BUSY | Reason::QUOTA_EXCEEDED) {
            return Ok(());
        }
        let reason = self.ack_reason(reason)?;
        publishes.acks.clone().for_each(|number| self.inbound.resolve(number, reason));
        Ok(())
    }

    /// Answers a batch with invalid messages. MQTT 3 acknowledges and drops those, because a resend would fail again.
    pub(super) fn rejected(&mut self, now: Now, publishes: &Publishes, rejection: &Rejection) -> Result<(), Fault> {
        self.inbound.inflight_bytes -= publishes.bytes;
        let routed = Routed { queues: rejection.rest_queues, refused: rejection.rest_refused };
        let rest = errors::of_reply(&Reply::Routed(Ok(routed)));
        let invalid_count = rejection.violations.len() as u32;
        for (reason, count) in
            [(Reason::PAYLOAD_FORMAT_INVALID, invalid_count), (rest, publishes.count.saturating_sub(invalid_count))]
        {
            if count > 0 {
                self.count("PUBLISH", reason, count, now.mono_us.saturating_sub(publishes.began_us));
            }
        }
        for number in publishes.acks.clone() {
            let index = self.inbound.acks[(number - self.inbound.acks_sent) as usize].index;
            let reason = match rejection.reason_of(index.into()) {
                None => self.ack_reason(rest)?,
                Some(text) => {
                    self.inbound.explanations.insert(number, text.clone());
                    Reason::PAYLOAD_FORMAT_INVALID
                }
            };
            self.inbound.resolve(number, reason);
        }
        Ok(())
    }

    /// The code for PUBACK or PUBREC. An error closes the connection, so that the client keeps its message.
    fn ack_reason(&self, reason: Reason) -> Result<Reason, Fault> {
        match reason {
            // MQTT 3 acknowledges and drops a forbidden publish, as Mosquitto does. A close would repeat for ever.
            Reason::SUCCESS | Reason::NO_MATCHING_SUBSCRIBERS | Reason::NOT_AUTHORIZED => Ok(reason),
            Reason::QUOTA_EXCEEDED
            | Reason::IMPLEMENTATION_SPECIFIC
            | Reason::TOPIC_NAME_INVALID
            | Reason::PAYLOAD_FORMAT_INVALID
                if self.encoder.is_v5() =>
            {
                Ok(reason)
            }
            _ => Err(reason.into()),
        }
    }

    pub(super) fn send_acks(&mut self) {
        while let Some(&Ack { kind, packet_id, reason: Some(reason), .. }) = self.inbound.acks.front() {
            pop(&mut self.inbound.acks);
            let number = self.inbound.acks_sent;
            self.inbound.acks_sent += 1;
            if reason == Reason::PAYLOAD_FORMAT_INVALID
                && let Some(text) = self.inbound.explanations.remove(&number)
            {
                self.encoder.explained_ack(self.packet(), kind, packet_id, reason, &text);
            } else {
                self.encoder.ack(self.packet(), kind, packet_id, reason);
            }
        }
    }
}

/// Returns the topic and the delay in seconds. `$delayed/SECONDS/TOPIC` is EMQX's form of a delayed publish.
fn target(name: &str, retain: bool) -> Result<(&str, u32), Reason> {
    let (topic, delay_s) = match name.strip_prefix("$delayed/") {
        None => (name, 0),
        Some(_) if retain => return Err(Reason::IMPLEMENTATION_SPECIFIC),
        Some(rest) => {
            let parts = rest.split_once('/').filter(|(_, topic)| !topic.is_empty());
            parts.and_then(|(seconds, topic)| Some((topic, seconds.parse().ok()?))).ok_or(Reason::TOPIC_NAME_INVALID)?
        }
    };
    if topic::is_system(topic.as_bytes()) { Err(Reason::NOT_AUTHORIZED) } else { Ok((topic, delay_s)) }
}
