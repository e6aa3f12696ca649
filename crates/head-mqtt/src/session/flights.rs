// SPDX-License-Identifier: Apache-2.0
//! The QoS 1 and 2 messages that are on their way to the client.
//!
//! ```text
//! QoS 1: PUBLISH -> PUBACK  -> settle
//! QoS 2: PUBLISH -> PUBREC  -> the kernel stores "received" -> PUBREL -> PUBCOMP -> settle
//! ```
//! Invariants:
//! - The packet id of a message in the session's queue follows from its key, so the id survives a crash unwritten.
//! - PUBREL waits for durability. Otherwise a crash could repeat a PUBLISH that the client has already released.
//!
//! Source: MQTT 5.0, sections 2.2.1, 4.3, 4.4 and 4.9.

use super::{Connection, NO_DEADLINE, Pending};
use crate::topic;
use crate::wire::{AckKind, Fault, Qos, Reason};
use kernel::api::queue::{Handshake, Lease, Settle, SettleAction};
use kernel::{Command, Reply};
use model::Now;
use model::planted::{Bug, planted};
use std::collections::BTreeMap;
use std::num::NonZeroU32;

/// The session's queue uses the ids up to this one. Shared subscriptions use the other 16,384, a whole window.
const OWN_IDS: u16 = 49_151;
/// How long a message of a durable session waits for its packet id while the client acknowledges nothing.
const ID_TIMEOUT_S: u32 = 60;

#[derive(Debug, Default)]
pub struct Flights {
    /// The most messages in flight.
    pub window: u16,
    last_shared_id: u16,
    /// The end of a wait for a packet id. Whole seconds of the monotonic clock keep an idle connection small.
    id_deadline_s: Option<NonZeroU32>,
    by_id: BTreeMap<u16, Flight>,
    /// The leases to settle at the end of the current call.
    pub settled: Vec<Lease>,
    handshake: Option<Box<Handshake>>,
}

/// The packet that a message waits for. A clean session holds no leases or keys, because it never sends again.
#[derive(Clone, Copy, Debug)]
enum Flight {
    Puback(Option<Lease>),
    Pubrec(Option<Lease>),
    /// The kernel is storing the PUBREC for this key.
    Storing(u64),
    Pubcomp(Option<u64>),
}

impl Flights {
    pub fn capacity(&self) -> usize {
        usize::from(self.window).saturating_sub(self.by_id.len())
    }

    /// Counts in steps of 64 messages, so that a single message touches no shared counter.
    pub fn grown_bytes(&self) -> usize {
        self.by_id.len() / 64 * 64 * 2 * size_of::<Flight>()
    }

    /// The id for a message of the session's queue.
    ///
    /// If the client has left out one acknowledgement, the ids come round to that message. A clean session then takes
    /// any free id. A durable session needs the id that follows from the key, and gets `None`. All its deliveries wait
    /// until [`Flights::id_deadline_us`], when the connection closes, so that the next one repeats the old message.
    pub fn own_id(&mut self, now: Now, key: u64, is_durable: bool) -> Option<u16> {
        if !self.by_id.contains_key(&id_of(key)) {
            return Some(id_of(key));
        }
        if !is_durable {
            return self.shared_id();
        }
        let now_s = now.mono_us.div_ceil(1_000_000) as u32;
        self.id_deadline_s = self.id_deadline_s.or(NonZeroU32::new(now_s.saturating_add(ID_TIMEOUT_S)));
        None
    }

    pub fn id_deadline_us(&self) -> u64 {
        self.id_deadline_s.map_or(NO_DEADLINE, |seconds| u64::from(seconds.get()) * 1_000_000)
    }

    /// The next attempt to deliver sets a new deadline if the id is still in use.
    pub fn clear_id_deadline(&mut self) {
        self.id_deadline_s = None;
    }

    pub fn shared_id(&mut self) -> Option<u16> {
        let last = self.last_shared_id.max(OWN_IDS);
        let mut ids = (last..u16::MAX).chain(OWN_IDS..last).map(|before| before + 1);
        self.last_shared_id = ids.find(|id| !self.by_id.contains_key(id))?;
        Some(self.last_shared_id)
    }

    pub fn start(&mut self, packet_id: u16, qos: Qos, lease: Option<Lease>) {
        match qos {
            Qos::AtMostOnce => self.settled.extend(lease),
            Qos::AtLeastOnce if planted(Bug::SettledBeforePuback) => self.settled.extend(lease),
            Qos::AtLeastOnce => self.set(packet_id, Flight::Puback(lease)),
            Qos::ExactlyOnce => self.set(packet_id, Flight::Pubrec(lease)),
        }
    }

    fn set(&mut self, packet_id: u16, flight: Flight) {
        self.by_id.insert(packet_id, flight);
    }

    fn end(&mut self, packet_id: u16, lease: Option<Lease>) {
        self.settled.extend(lease);
        self.by_id.remove(&packet_id);
        self.clear_id_deadline();
        if self.by_id.is_empty() {
            // An emptied map keeps its root node.
            self.by_id = BTreeMap::new();
        }
    }
}

fn id_of(key: u64) -> u16 {
    1 + (key % u64::from(OWN_IDS)) as u16
}

impl Connection {
    /// Handles PUBACK, PUBREC or PUBCOMP.
    pub(super) fn acknowledge(&mut self, kind: AckKind, packet_id: u16, reason: Reason) -> Result<(), Fault> {
        let flights = &mut self.flights;
        match (kind, flights.by_id.get(&packet_id).copied()) {
            (AckKind::Puback, Some(Flight::Puback(lease))) => flights.end(packet_id, lease),
            (AckKind::Pubrec, Some(Flight::Pubrec(lease))) if reason.is_failure() => flights.end(packet_id, lease),
            (AckKind::Pubrec, Some(Flight::Pubrec(Some(lease)))) => {
                flights.set(packet_id, Flight::Storing(lease.handle.key));
                flights.clear_id_deadline();
                flights.handshake.get_or_insert_default().received.push(lease);
            }
            (AckKind::Pubrec, Some(Flight::Pubrec(None) | Flight::Pubcomp(_))) => self.send_pubrel(packet_id),
            (AckKind::Pubcomp, Some(Flight::Pubcomp(key))) => {
                flights.end(packet_id, None);
                if let Some(key) = key {
                    flights.handshake.get_or_insert_default().completed.push(key);
                }
            }
            // In a durable session the PUBLISH may be about to go out again, and a PUBREL now would duplicate it.
            (AckKind::Pubrec, None) if !self.is_durable && !reason.is_failure() => {
                self.encoder.ack(self.packet(), AckKind::Pubrel, packet_id, Reason::PACKET_ID_NOT_FOUND);
            }
            (AckKind::Pubrec, Some(Flight::Storing(_))) | (_, None) => {}
            (_, Some(_)) => return Err(Fault::protocol("the acknowledgement does not fit the message's QoS or state")),
        }
        Ok(())
    }

    pub(super) fn send_pubrel(&mut self, packet_id: u16) {
        let key = match self.flights.by_id.get(&packet_id) {
            Some(Flight::Storing(key) | Flight::Pubcomp(Some(key))) => Some(*key),
            _ => None,
        };
        self.flights.set(packet_id, Flight::Pubcomp(key));
        self.encoder.ack(self.packet(), AckKind::Pubrel, packet_id, Reason::SUCCESS);
    }

    /// Pauses the deliveries of a resumed session until the ids of its unfinished handshakes are known.
    pub(super) fn ask_for_flights(&mut self) {
        self.outbound.is_paused = true;
        let list = Handshake { queue: topic::session_queue(&self.client_id), lists: true, ..Handshake::default() };
        // Unchecked: the queue is the session's own.
        self.ask_as_system(Command::Handshake(Box::new(list)), Pending::Resume);
    }

    pub(super) fn resume_flights(&mut self, reply: Reply) {
        self.outbound.is_paused = false;
        let Reply::Received(Ok(keys)) = reply else { return };
        for key in keys {
            self.flights.set(id_of(key), Flight::Storing(key));
            self.send_pubrel(id_of(key));
        }
    }

    /// Sends the acknowledgements of one call as two commands at most.
    pub(super) fn send_settlements(&mut self) {
        if !self.flights.settled.is_empty() {
            let leases = std::mem::take(&mut self.flights.settled);
            self.tell(Command::Settle(Settle { leases, how: SettleAction::Ack }));
        }
        if let Some(mut handshake) = self.flights.handshake.take() {
            handshake.queue = topic::session_queue(&self.client_id);
            let mut packet_ids: Vec<_> = handshake.received.iter().map(|lease| id_of(lease.handle.key)).collect();
            if planted(Bug::PubrelBeforeDurable) {
                packet_ids.drain(..).for_each(|id| self.send_pubrel(id));
            }
            // Unchecked: the queue is the session's own.
            self.ask_as_system(Command::Handshake(handshake), Pending::Received(packet_ids));
        }
    }
}
