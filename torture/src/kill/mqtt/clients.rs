// SPDX-License-Identifier: Apache-2.0
//! The session state of the MQTT kill loop's clients, and the rules for the messages that arrive.
//!
//! Owns: the client's side of QoS 1 and 2. Must not know: sockets or kills.
//!
//! A *stream* is a series of numbered messages. A publisher repeats only unacknowledged messages, so a message that the
//! broker loses after its acknowledgement never arrives.
//! Source: MQTT 3.1.1, sections 4.3, 4.4 and 4.6.

use checker::value;
use rig::mqtt::packets::{Ack, Output, Packet, Publish};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The QoS and the retain flag of each stream.
pub const STREAMS: [(u8, bool); 5] = [(1, false), (2, false), (1, true), (2, true), (2, false)];
/// The last stream consists of wills. Each earlier stream has a publisher.
pub const WILLS: usize = STREAMS.len() - 1;
/// Also the number of packet ids. A stale QoS 2 receipt therefore swallows a message soon.
const WINDOW: u64 = 16;
/// More topics than the window, so that most topics have no message in flight that could hide a loss.
const TOPICS: u64 = 64;

/// Builds a message of up to 4 KB and passes the message to `send`.
pub fn with_message(stream: usize, number: u64, send: impl FnOnce(Publish<'_>)) {
    let topic = format!("kill/{stream}/{}", number % TOPICS);
    let (qos, retain) = STREAMS[stream];
    let payload = &value::payload(number * STREAMS.len() as u64 + stream as u64, (number * 997 % 4_096) as usize);
    send(Publish { topic: topic.as_bytes(), payload, qos, id: id_of(number), retain, dup: false });
}

/// The stream and the number of an intact message.
pub fn identify(message: &Publish<'_>) -> io::Result<(usize, u64)> {
    let value = value::number_of(message.payload).ok_or_else(|| io::Error::other("a payload is damaged"))?;
    Ok((value as usize % STREAMS.len(), value / STREAMS.len() as u64))
}

fn id_of(number: u64) -> u16 {
    1 + (number % WINDOW) as u16
}

#[derive(Debug, Default)]
pub struct Publisher {
    stream: usize,
    pub sent: u64,
    /// The number of messages that have got their PUBACK or PUBREC.
    pub acked: u64,
    /// The packet that each unfinished message waits for.
    pub flights: BTreeMap<u64, Ack>,
}

impl Publisher {
    pub fn new(stream: usize) -> Publisher {
        Publisher { stream, ..Publisher::default() }
    }

    pub fn fill_window(&mut self, output: &mut Output) {
        let oldest = self.flights.keys().next().map_or(self.sent, |number| *number);
        for number in self.sent..oldest + WINDOW {
            with_message(self.stream, number, |message| {
                self.flights.insert(number, if message.qos == 1 { Ack::Puback } else { Ack::Pubrec });
                output.publish(message);
            });
            self.sent += 1;
        }
    }

    pub fn handle(&mut self, packet: Packet<'_>, output: &mut Output) -> io::Result<()> {
        if let Packet::Connack { .. } = packet {
            self.repeat(output);
            return Ok(());
        }
        let flight = self.flights.iter().find(|(number, ack)| packet == Packet::Ack(**ack, id_of(**number)));
        let (&number, &ack) = flight.ok_or_else(|| io::Error::other(format!("unexpected {packet:?}")))?;
        self.flights.remove(&number);
        self.acked = self.acked.max(number + 1);
        if ack == Ack::Pubrec {
            self.flights.insert(number, Ack::Pubcomp);
            output.ack(Ack::Pubrel, id_of(number));
        }
        Ok(())
    }

    /// Checks that each topic retains its last acknowledged message or a later message.
    pub fn check_retained(&self, retained: &BTreeSet<(usize, u64)>) -> io::Result<()> {
        let stream = self.stream;
        let (_, retains) = STREAMS[self.stream];
        let is_kept = |number| (number..self.sent).step_by(TOPICS as usize).any(|at| retained.contains(&(stream, at)));
        match (self.acked.saturating_sub(TOPICS)..self.acked).find(|number| retains && !is_kept(*number)) {
            Some(number) => Err(io::Error::other(format!("retained message {number} of stream {stream} is lost"))),
            None => Ok(()),
        }
    }

    fn repeat(&self, output: &mut Output) {
        for (&number, awaited) in &self.flights {
            match awaited {
                Ack::Pubcomp => output.ack(Ack::Pubrel, id_of(number)),
                _ => with_message(self.stream, number, |message| output.publish(Publish { dup: true, ..message })),
            }
        }
    }
}

/// The messages that have reached one subscription.
#[derive(Debug, Default)]
pub struct Inbox {
    /// The members of a shared subscription overtake each other.
    pub is_shared: bool,
    pub seen: [BTreeSet<u64>; STREAMS.len()],
    /// Second copies at QoS 1, which the protocol permits.
    pub repeats: u64,
}

impl Inbox {
    /// Handles a packet for a subscriber. `unreleased` holds the subscriber's packet ids that await their PUBREL.
    pub fn handle(&mut self, packet: Packet<'_>, unreleased: &mut BTreeSet<u16>, out: &mut Output) -> io::Result<()> {
        match packet {
            Packet::Publish(message) => {
                out.ack(if message.qos == 2 { Ack::Pubrec } else { Ack::Puback }, message.id);
                if message.qos < 2 || unreleased.insert(message.id) {
                    self.accept(&message)?;
                }
            }
            Packet::Ack(Ack::Pubrel, id) => {
                unreleased.remove(&id);
                out.ack(Ack::Pubcomp, id);
            }
            Packet::Connack { .. } => {}
            Packet::Ack(..) | Packet::Suback => return Err(io::Error::other(format!("unexpected {packet:?}"))),
        }
        Ok(())
    }

    fn accept(&mut self, message: &Publish<'_>) -> io::Result<()> {
        let (stream, number) = identify(message)?;
        let violation = |what: &str| Err(io::Error::other(format!("message {number} of stream {stream} {what}")));
        let seen = &mut self.seen[stream];
        let (qos, _) = STREAMS[stream];
        if message.qos != qos {
            return violation("changed its QoS");
        }
        if !self.is_shared && number > seen.len() as u64 {
            return violation(&format!("arrived without message {}", seen.len()));
        }
        let is_repeat = !seen.insert(number);
        self.repeats += u64::from(is_repeat);
        if is_repeat && qos == 2 { violation("arrived twice at QoS 2") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(stream: usize, numbers: &[u64]) -> bool {
        let mut inbox = Inbox::default();
        let mut is_accepted = true;
        for number in numbers {
            with_message(stream, *number, |message| is_accepted &= inbox.accept(&message).is_ok());
        }
        is_accepted
    }

    #[test]
    fn a_gap_is_a_violation_and_only_qos_1_may_repeat() {
        assert!(is_accepted(0, &[0, 1, 0, 1, 2]) && is_accepted(1, &[0, 1, 2]));
        assert!(!is_accepted(0, &[0, 2]));
        assert!(!is_accepted(1, &[0, 1, 1]));
    }

    #[test]
    fn a_retained_message_may_be_newer_than_the_acknowledged_one_but_not_older() {
        let publisher = Publisher { sent: 110, acked: 100, ..Publisher::new(2) };
        let check = |end: u64| publisher.check_retained(&(end - TOPICS..end).map(|number| (2, number)).collect());
        assert!(check(100).is_ok() && check(110).is_ok());
        assert!(check(99).is_err());
    }
}
