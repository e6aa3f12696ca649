// SPDX-License-Identifier: Apache-2.0
//! Checks MQTT's guarantees from the devices' observations.
//!
//! Owns: the known facts about each message, will and subscription. Must not know: packets, or the broker's state.
//!
//! 1. An acknowledged message reaches every subscription that was confirmed before the publish and still exists.
//! 2. Only QoS 1 repeats a message. All members of the share together count as one subscription.
//! 3. First deliveries keep the order of each publisher and QoS. The share promises no order.
//! 4. A refused message and a cancelled will reach nobody.
//! 5. A will follows the end of its connection, and its delay. Only a full disk can cost a will.

use crate::scenarios::drive::Checked;
use head_mqtt::wire::Qos;
use std::collections::{BTreeMap, BTreeSet};

/// The broker's clock rounds to milliseconds.
pub const SLACK_US: u64 = 2_000;

/// The owner of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reader {
    Device(usize),
    Share,
}

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Plain {
        publisher: usize,
    },
    Shared,
    /// `due_us` is known once the broker's end of the connection has closed.
    Will {
        due_us: Option<u64>,
    },
}

/// The broker's duty towards a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obligation {
    Unknown,
    Deliver,
    Withhold,
}

#[derive(Debug)]
struct Message {
    kind: Kind,
    qos: Qos,
    obligation: Obligation,
    is_seen: bool,
}

#[derive(Debug, Default)]
struct Subscription {
    /// The first message after SUBACK.
    since: Option<usize>,
    seen: BTreeSet<usize>,
    /// The newest message of each publisher and QoS.
    newest: BTreeMap<(usize, Qos), usize>,
}

#[derive(Debug, Default)]
pub struct Judge {
    /// A broken link between nodes starts a will before the device's node notices. The connection must then close.
    pub links_may_break: bool,
    /// A full disk cannot store a will. A crash or the client's return then ends that will.
    pub wills_may_be_lost: bool,
    messages: Vec<Message>,
    subscriptions: BTreeMap<Reader, Subscription>,
}

impl Judge {
    /// Returns the number of the new message.
    pub fn create(&mut self, kind: Kind, qos: Qos) -> usize {
        self.messages.push(Message { kind, qos, obligation: Obligation::Unknown, is_seen: false });
        self.messages.len() - 1
    }

    pub fn set_obligation(&mut self, number: usize, obligation: Obligation) {
        self.messages[number].obligation = obligation;
    }

    pub fn set_will_due(&mut self, number: usize, due_us: u64) {
        self.messages[number].kind = Kind::Will { due_us: Some(due_us) };
    }

    pub fn subscribed(&mut self, reader: Reader) {
        self.subscriptions.entry(reader).or_default().since.get_or_insert(self.messages.len());
    }

    pub fn session_ended(&mut self, device: usize) {
        self.subscriptions.remove(&Reader::Device(device));
    }

    /// A device with a subscription at `granted` passes a message to its application. Returns false for a duplicate.
    pub fn delivered(
        &mut self,
        device: usize,
        number: usize,
        qos: Qos,
        granted: Qos,
        now_us: u64,
    ) -> Result<bool, String> {
        let message = self.messages.get_mut(number).ok_or("a delivered message was never published")?;
        message.is_seen = true;
        let (reader, granted) = match message.kind {
            Kind::Shared => (Reader::Share, Qos::ExactlyOnce),
            Kind::Plain { .. } | Kind::Will { .. } => (Reader::Device(device), granted),
        };
        let subscription = self.subscriptions.entry(reader).or_default();
        let is_first = subscription.seen.insert(number);
        let why = match message.kind {
            _ if qos != message.qos.min(granted) => "a message arrived at the wrong QoS",
            _ if !is_first && qos == Qos::ExactlyOnce => "a QoS 2 message arrived twice",
            _ if !is_first && qos == Qos::AtMostOnce => "a message at QoS 0 arrived twice",
            Kind::Will { .. } if self.links_may_break => return Ok(is_first),
            Kind::Will { due_us: None } => "the will of an open connection was published",
            Kind::Will { due_us: Some(due_us) } if now_us + SLACK_US < due_us => "a will came before its delay ended",
            Kind::Plain { publisher } if is_first && !subscription.advance((publisher, message.qos), number) => {
                "a message arrived behind a later message of its publisher"
            }
            _ => return Ok(is_first),
        };
        Err(format!("{why}: message {number} at device {device}, {message:?}"))
    }

    /// Waives the wills that a full disk may have cost. The wills of open connections are owed again.
    pub fn end_full_disk(&mut self) {
        if std::mem::take(&mut self.wills_may_be_lost) {
            let lost =
                self.messages.iter_mut().filter(|one| one.obligation == Obligation::Deliver && one.is_unseen_will());
            lost.for_each(|will| will.obligation = Obligation::Unknown);
        }
    }

    /// Fails until the broker has done every known duty.
    pub fn check_complete(&self) -> Checked {
        for (number, message) in self.messages.iter().enumerate() {
            let misses = |(reader, subscription): &(&Reader, &Subscription)| {
                (**reader == Reader::Share) == matches!(message.kind, Kind::Shared)
                    && subscription.covers(number)
                    && !subscription.seen.contains(&number)
            };
            let is_open = matches!(message.kind, Kind::Will { due_us: None });
            let noun = if matches!(message.kind, Kind::Will { .. }) { "will" } else { "message" };
            let why = match (message.obligation, self.subscriptions.iter().find(misses)) {
                _ if is_open && message.is_seen => "was published, but its connection stays open".to_owned(),
                _ if is_open => continue,
                (Obligation::Deliver, _) if self.wills_may_be_lost && message.is_unseen_will() => continue,
                (Obligation::Deliver, Some((reader, _))) => format!("is lost for {reader:?}"),
                (Obligation::Withhold, _) if message.is_seen => "was refused or cancelled, but delivered".to_owned(),
                _ => continue,
            };
            return Err(format!("{noun} {number} {why}: {message:?}"));
        }
        Ok(())
    }
}

impl Message {
    /// True for the will of an ended connection that no device has received.
    fn is_unseen_will(&self) -> bool {
        matches!(self.kind, Kind::Will { due_us: Some(_) }) && !self.is_seen
    }
}

impl Subscription {
    fn covers(&self, number: usize) -> bool {
        self.since.is_some_and(|since| since <= number)
    }

    /// Returns false if a later message of the stream came first.
    fn advance(&mut self, stream: (usize, Qos), number: usize) -> bool {
        !self.covers(number) || self.newest.insert(stream, number) < Some(number)
    }
}
