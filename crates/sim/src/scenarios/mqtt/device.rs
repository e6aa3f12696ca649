// SPDX-License-Identifier: Apache-2.0
//! One MQTT client that publishes, subscribes and leaves a will on every connection.
//!
//! Owns: the client's half of the session, and the rules about packet ids, sessions and take-over.
//!
//! A device takes the lowest free packet id, so an id that the broker remembers too long soon loses a message.
//! Source: MQTT 5.0, sections 3.1.2.5, 3.1.4, 4.3, 4.4 and 4.6.

use super::judge::{Judge, Kind, Obligation, Reader, SLACK_US};
use crate::actors::mqtt::{self, Packet, Publish, Terms};
use crate::network::Arrival;
use crate::scenarios::crowd::{self, Client, backoff_us, message_in, payload};
use crate::scenarios::drive::Checked;
use bytes::BytesMut;
use head_mqtt::Mqtt;
use head_mqtt::wire::{AckKind, Qos, Reason, Version};
use std::collections::BTreeMap;

type Scene = crowd::Scene<Device>;

/// No publish uses these ids. A PUBREL with [`PROBE_ID`] gets a PUBCOMP from any connection that still serves.
const PROBE_ID: u16 = u16::MAX;
const SUBSCRIBE_ID: u16 = u16::MAX - 1;
const WILL_TOPIC: &str = "all/wills";
const NEVER: u64 = u64::MAX;
/// The refusals that a correct client can get. The first is MQTT 3's "server unavailable".
const BLAMELESS: [Reason; 7] = [
    Reason(3),
    Reason::UNSPECIFIED,
    Reason::SERVER_UNAVAILABLE,
    Reason::SERVER_BUSY,
    Reason::QUOTA_EXCEEDED,
    Reason::KEEP_ALIVE_TIMEOUT,
    Reason::SESSION_TAKEN_OVER,
];

#[derive(Clone, Copy, Debug)]
pub struct Profile {
    pub terms: Terms,
    /// The QoS of the device's own subscription.
    pub qos: Qos,
    /// The device also joins the share, at QoS 2.
    pub shares: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum Action {
    Publish {
        qos: Qos,
        count: u64,
        bytes: usize,
        retain: bool,
        is_shared: bool,
    },
    /// The connection breaks. The broker does not notice a silent break.
    Cut {
        away_ms: u64,
        is_silent: bool,
    },
    /// The device connects again, and leaves the old connection open.
    TakeOver,
    Disconnect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Connecting,
    Open,
    /// DISCONNECT has left, and the broker has reported no error.
    Leaving,
    Refused,
}

#[derive(Debug)]
struct Connection {
    link: u64,
    phase: Phase,
    input: BytesMut,
    will: usize,
    /// The life of the process that accepted the connection.
    life: u64,
}

/// A publish whose flow is unfinished.
struct Flight {
    message: usize,
    publish: Publish,
    awaits: AckKind,
    tries: u32,
}

pub struct Device {
    number: usize,
    profile: Profile,
    connection: Option<Connection>,
    /// The connection that a take-over must close.
    replaced: Option<Connection>,
    /// The will of each link that the broker has not closed, and the last time at which the link was open.
    unclosed: BTreeMap<u64, (usize, u64)>,
    /// The wills that a CONNACK cancels, each until a time.
    delayed_wills: Vec<(usize, u64)>,
    /// The connection that ended in order. A crash can still publish its will, until a CONNACK proves a later sync.
    disconnected: Option<Connection>,
    /// The time of the next PINGREQ or, without a connection, of the next CONNECT.
    due_us: u64,
    failures: u32,
    has_session: bool,
    is_subscribed: bool,
    flights: Vec<Flight>,
    /// The QoS 2 messages that await their PUBREL, by packet id.
    received: BTreeMap<u16, usize>,
}

impl Client for Device {
    type Head = Mqtt;
    type Judge = Judge;
    type Action = Action;

    fn perform(&mut self, scene: &mut Scene, action: Action) {
        match action {
            Action::Publish { qos, count, bytes, retain, is_shared } => {
                let packets = (0..count).flat_map(|_| self.publish(scene, qos, bytes, retain, is_shared)).collect();
                self.send(scene, packets);
            }
            Action::Cut { away_ms, is_silent } => {
                self.cut(scene, is_silent);
                self.due_us += away_ms * 1000;
            }
            Action::TakeOver if self.is_open() && self.replaced.is_none() => self.replaced = self.detach(scene),
            Action::Disconnect if self.is_open() => {
                self.send(scene, mqtt::DISCONNECT.into());
                self.enter(Phase::Leaving);
                self.set_will_obligation(scene, Obligation::Unknown);
            }
            Action::TakeOver | Action::Disconnect => {}
        }
    }

    fn act(&mut self, scene: &mut Scene) -> Result<bool, String> {
        self.track_closed_links(scene);
        let busy = self.hear_replaced(scene)? | self.hear(scene)?;
        let now_us = scene.world.clock.us();
        if now_us < self.due_us {
            return Ok(busy);
        }
        match self.connection {
            Some(_) => self.send(scene, mqtt::PINGREQ.into()),
            None => self.connect(scene),
        }
        self.due_us = match self.profile.terms.keep_alive_s {
            0 => NEVER,
            seconds => now_us + u64::from(seconds) * 1_000_000,
        };
        Ok(true)
    }

    fn dues_us(&self) -> impl Iterator<Item = u64> {
        std::iter::once(self.due_us)
    }

    fn lose_connection(&mut self, scene: &mut Scene) {
        for connection in self.detach(scene).into_iter().chain(self.replaced.take()) {
            scene.service.forget(&scene.world, connection.link, self.number);
        }
    }
}

// Connections and wills.
impl Device {
    pub fn new(number: usize, profile: Profile) -> Device {
        Device {
            number,
            profile,
            connection: None,
            replaced: None,
            unclosed: BTreeMap::new(),
            delayed_wills: Vec::new(),
            disconnected: None,
            due_us: 0,
            failures: 0,
            has_session: false,
            is_subscribed: false,
            flights: Vec::new(),
            received: BTreeMap::new(),
        }
    }

    /// Vanishes for good. With a keep alive, only the broker's timer can notice.
    pub fn retire(&mut self, scene: &mut Scene) {
        self.set_will_obligation(scene, Obligation::Deliver);
        self.cut(scene, self.profile.terms.keep_alive_s > 0);
        self.end_session(scene);
        self.due_us = NEVER;
    }

    /// Fails until the device has exactly one connection and no unfinished flow, or has retired.
    pub fn check_idle(&self) -> Checked {
        let why = match &self.connection {
            None if self.due_us == NEVER && self.unclosed.is_empty() => return Ok(()),
            None if self.due_us == NEVER => "has vanished, but the broker keeps its connection",
            _ if !self.is_open() || !self.is_subscribed => "is not connected and subscribed",
            _ if self.unclosed.len() != 1 => "has an old connection that the broker keeps open",
            _ if !self.flights.is_empty() => "has an unfinished publish",
            _ if !self.received.is_empty() => "awaits a PUBREL",
            _ => return Ok(()),
        };
        Err(format!("device {} {why}", self.number))
    }

    fn is_open(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.phase == Phase::Open)
    }

    fn enter(&mut self, phase: Phase) {
        self.connection.iter_mut().for_each(|connection| connection.phase = phase);
    }

    fn set_will_obligation(&self, scene: &mut Scene, obligation: Obligation) {
        self.connection.iter().for_each(|connection| scene.judge.set_obligation(connection.will, obligation));
    }

    /// Drops the packets unless the connection is open.
    fn send(&self, scene: &mut Scene, packets: Vec<u8>) {
        if let Some(Connection { link, phase: Phase::Open, .. }) = self.connection {
            scene.service.send(&scene.world, link, packets.into());
        }
    }

    fn connect(&mut self, scene: &mut Scene) {
        let link = scene.service.open(&scene.world, self.number);
        let will = scene.judge.create(Kind::Will { due_us: None }, Qos::ExactlyOnce);
        let life = scene.world.lives();
        let packet = self.profile.terms.connect(&format!("device-{}", self.number), WILL_TOPIC, &payload(will, 0));
        scene.service.send(&scene.world, link, packet.into());
        self.unclosed.insert(link, (will, scene.world.clock.us()));
        self.connection = Some(Connection { link, phase: Phase::Connecting, input: BytesMut::new(), will, life });
    }

    fn connected(&mut self, scene: &mut Scene, is_present: bool) -> Checked {
        let Profile { terms, qos, shares } = self.profile;
        // A CONNECT without an answer may have created a durable session.
        if is_present != self.has_session && (self.has_session || !terms.is_durable) {
            return Err(format!(
                "a session was lost or wrongly kept: device {} got present = {is_present}",
                self.number
            ));
        }
        self.has_session = terms.is_durable;
        self.enter(Phase::Open);
        if !scene.judge.links_may_break {
            self.cancel_wills(scene);
        }
        if terms.will_delay_s == 0 {
            self.set_will_obligation(scene, Obligation::Deliver);
        }
        self.probe_replaced(scene);
        let mut packets: Vec<u8> = self.flights.iter_mut().flat_map(|flight| flight.next_try(&terms)).collect();
        if !self.is_subscribed {
            let filters = [("all/#", qos), ("$share/workers/jobs/+", Qos::ExactlyOnce)];
            packets.extend(terms.subscribe(SUBSCRIBE_ID, &filters[..=usize::from(shares)]));
        }
        self.send(scene, packets);
        Ok(())
    }

    /// Once the successor has its CONNACK, the replaced connection must not answer. But no word of the take-over
    /// reaches a node behind a half-open link. Such a connection gets the unfinished publishes again instead, as if
    /// they had been delayed, and the judge notices if a QoS 2 message then arrives twice. `check_idle` demands the
    /// close in both cases.
    fn probe_replaced(&mut self, scene: &mut Scene) {
        let Some(replaced) = &self.replaced else { return };
        let packets = match scene.world.fleet.as_ref().is_some_and(|fleet| fleet.has_half_open_link()) {
            true => self.flights.iter_mut().flat_map(|flight| flight.next_try(&self.profile.terms)).collect(),
            false => mqtt::ack(AckKind::Pubrel, PROBE_ID),
        };
        if !packets.is_empty() {
            scene.service.send(&scene.world, replaced.link, packets.into());
        }
    }

    fn cancel_wills(&mut self, scene: &mut Scene) {
        if let Some(old) = self.disconnected.take().filter(|old| old.life == scene.world.lives()) {
            scene.world.sightings.saw("will cancelled by a disconnect");
            scene.judge.set_obligation(old.will, Obligation::Withhold);
        }
        let own = self.connection.as_ref().map_or(0, |connection| connection.will);
        let now_us = scene.world.clock.us();
        // A CONNACK that is late for its own connection says nothing about the connection that took over.
        let is_current = self.unclosed.values().any(|(will, _)| *will == own);
        for (will, _) in self.delayed_wills.drain(..).filter(|(_, due_us)| is_current && now_us + SLACK_US < *due_us) {
            scene.world.sightings.saw("will cancelled by a return");
            scene.judge.set_obligation(will, Obligation::Withhold);
        }
    }

    fn track_closed_links(&mut self, scene: &mut Scene) {
        let delay_us = u64::from(self.profile.terms.will_delay_s) * 1_000_000;
        self.unclosed.retain(|link, (will, open_us)| {
            if scene.service.is_served(*link) {
                *open_us = scene.world.clock.us();
                return true;
            }
            scene.judge.set_will_due(*will, *open_us + delay_us);
            self.delayed_wills.push((*will, *open_us + delay_us));
            false
        });
    }

    fn cut(&mut self, scene: &mut Scene, is_silent: bool) {
        if let Some(connection) = &self.connection {
            scene.service.cut(&mut scene.world, connection.link, is_silent, true);
        }
        self.lose_connection(scene);
    }

    /// Stops using the connection, and plans the next connection.
    fn detach(&mut self, scene: &mut Scene) -> Option<Connection> {
        let connection = self.connection.take()?;
        self.due_us = scene.world.clock.us() + backoff_us(self.failures);
        self.failures += 1;
        if !self.profile.terms.is_durable {
            self.end_session(scene);
        }
        Some(connection)
    }

    fn end_session(&mut self, scene: &mut Scene) {
        scene.judge.session_ended(self.number);
        self.is_subscribed = false;
        self.flights.clear();
        self.received.clear();
    }

    fn hear(&mut self, scene: &mut Scene) -> Result<bool, String> {
        let mut busy = false;
        while let Some(connection) = &mut self.connection {
            if let Some(packet) = self.profile.terms.read(&mut connection.input)? {
                self.heard(scene, packet)?;
                continue;
            }
            match scene.service.arrived(scene.world.clock.us(), connection.link) {
                None => break,
                Some(Arrival::Bytes(bytes)) => connection.input.extend_from_slice(&bytes),
                // MQTT 3 cannot tell whether the broker closed before it read DISCONNECT.
                Some(Arrival::End)
                    if (connection.phase, self.profile.terms.version) == (Phase::Leaving, Version::V5) =>
                {
                    self.disconnected = self.detach(scene);
                }
                Some(Arrival::End) => self.lose_connection(scene),
            }
            busy = true;
        }
        Ok(busy)
    }

    fn hear_replaced(&mut self, scene: &mut Scene) -> Result<bool, String> {
        let Some(replaced) = &mut self.replaced else { return Ok(false) };
        let Some(arrival) = scene.service.arrived(scene.world.clock.us(), replaced.link) else { return Ok(false) };
        let Arrival::Bytes(bytes) = arrival else {
            scene.world.sightings.saw("session taken over");
            self.replaced = None;
            return Ok(true);
        };
        replaced.input.extend_from_slice(&bytes);
        while let Some(packet) = self.profile.terms.read(&mut replaced.input)? {
            if matches!(packet, Packet::Ack { kind: AckKind::Pubcomp, packet_id: PROBE_ID, .. }) {
                return Err(format!("two connections serve the session of device {}", self.number));
            }
        }
        Ok(true)
    }

    fn heard(&mut self, scene: &mut Scene, packet: Packet) -> Checked {
        if !matches!(packet, Packet::Publish(_)) {
            scene.world.clock.record(
                60,
                [self.number as u64, 0, 0],
                format_args!("device {} <- {packet:?}", self.number),
            );
        }
        match packet {
            Packet::Connack { is_present, code: 0 } => return self.connected(scene, is_present),
            Packet::Connack { code, .. } | Packet::Disconnect(Reason(code)) => {
                let has_moved = Reason(code) == Reason::SERVER_SHUTTING_DOWN && scene.world.is_cluster();
                if !BLAMELESS.contains(&Reason(code)) && !has_moved {
                    return Err(format!("a correct client was refused with {code:#x}"));
                }
                self.enter(Phase::Refused);
            }
            Packet::Suback { is_granted: false } => self.cut(scene, false),
            Packet::Suback { is_granted: true } => {
                self.is_subscribed = true;
                scene.judge.subscribed(Reader::Device(self.number));
                if self.profile.shares {
                    scene.judge.subscribed(Reader::Share);
                }
            }
            Packet::Publish(publish) => return self.receive(scene, &publish),
            Packet::Ack { kind: AckKind::Pubrel, packet_id, .. } => {
                self.received.remove(&packet_id);
                self.send(scene, mqtt::ack(AckKind::Pubcomp, packet_id));
            }
            Packet::Ack { kind, packet_id, reason } => return self.acknowledged(scene, kind, packet_id, reason),
            Packet::Pingresp => {}
        }
        Ok(())
    }
}

// Messages.
impl Device {
    /// Returns the packet to send now. A device without a connection keeps a QoS 1 or 2 message for later.
    fn publish(&mut self, scene: &mut Scene, qos: Qos, bytes: usize, retain: bool, is_shared: bool) -> Vec<u8> {
        let (kind, level) =
            if is_shared { (Kind::Shared, "jobs") } else { (Kind::Plain { publisher: self.number }, "all") };
        let message = scene.judge.create(kind, qos);
        let topic = format!("{level}/{}", self.number);
        let is_free = |id: &u16| self.flights.iter().all(|flight| flight.publish.packet_id != *id);
        let packet_id = (1..SUBSCRIBE_ID).find(is_free).expect("a plan has fewer messages than packet ids");
        scene.world.clock.record(61, [message as u64, 0, 0], format_args!("message {message} has the id {packet_id}"));
        let publish = Publish { topic, qos, retain, dup: false, packet_id, payload: payload(message, bytes) };
        let awaits = if qos == Qos::ExactlyOnce { AckKind::Pubrec } else { AckKind::Puback };
        let mut flight = Flight { message, publish, awaits, tries: 0 };
        let packet = if self.is_open() { flight.next_try(&self.profile.terms) } else { Vec::new() };
        self.flights.extend((qos != Qos::AtMostOnce).then_some(flight));
        packet
    }

    fn acknowledged(&mut self, scene: &mut Scene, kind: AckKind, packet_id: u16, reason: Reason) -> Checked {
        let oldest = self.flights.iter().position(|flight| flight.awaits == kind);
        let Some(index) = oldest.filter(|index| self.flights[*index].publish.packet_id == packet_id) else {
            return Err(format!("an acknowledgement is out of order: {kind:?} {packet_id} at device {}", self.number));
        };
        let Flight { message, tries, .. } = self.flights[index];
        self.failures = 0;
        match (kind, reason.is_failure()) {
            (AckKind::Pubcomp, _) => {}
            (_, false) => scene.judge.set_obligation(message, Obligation::Deliver),
            // The broker may have taken an earlier try.
            (_, true) => {
                scene.judge.set_obligation(message, if tries == 1 { Obligation::Withhold } else { Obligation::Unknown })
            }
        }
        if kind == AckKind::Pubrec && !reason.is_failure() {
            scene.world.sightings.saw_if(tries > 1, "QoS 2 publish repeated");
            self.flights[index].awaits = AckKind::Pubcomp;
            self.send(scene, mqtt::ack(AckKind::Pubrel, packet_id));
        } else {
            self.flights.remove(index);
        }
        Ok(())
    }

    fn receive(&mut self, scene: &mut Scene, publish: &Publish) -> Checked {
        let Publish { qos, retain, dup, packet_id, .. } = *publish;
        let device = self.number;
        let message = message_in(&publish.payload)?;
        let now_us = scene.world.clock.us();
        let text = format_args!("device {device} <- message {message}, {qos:?}, id {packet_id}, dup {dup}");
        scene.world.clock.record(62, [device as u64, message as u64, 0], text);
        match self.received.get(&packet_id) {
            Some(held) if *held != message => {
                return Err(format!("message {message} has the packet id of message {held}"));
            }
            Some(_) if !dup => return Err(format!("message {message} was repeated without DUP")),
            Some(_) => scene.world.sightings.saw("QoS 2 delivery repeated"),
            // Every SUBSCRIBE brings copies of the retained messages.
            None if retain => {}
            None => {
                let is_first = scene.judge.delivered(device, message, qos, self.profile.qos, now_us)?;
                scene.world.sightings.saw_if(!is_first, "QoS 1 duplicate");
                scene.world.sightings.saw_if(publish.topic == WILL_TOPIC, "will delivered");
            }
        }
        match qos {
            Qos::AtMostOnce => {}
            Qos::AtLeastOnce => self.send(scene, mqtt::ack(AckKind::Puback, packet_id)),
            Qos::ExactlyOnce => {
                self.received.insert(packet_id, message);
                self.send(scene, mqtt::ack(AckKind::Pubrec, packet_id));
            }
        }
        Ok(())
    }
}

impl Flight {
    fn next_try(&mut self, terms: &Terms) -> Vec<u8> {
        self.publish.dup = self.tries > 0;
        self.tries += 1;
        match self.awaits {
            AckKind::Pubcomp => mqtt::ack(AckKind::Pubrel, self.publish.packet_id),
            _ => terms.publish(&self.publish),
        }
    }
}
