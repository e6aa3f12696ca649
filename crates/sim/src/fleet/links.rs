// SPDX-License-Identifier: Apache-2.0
//! The connections between nodes. Each pair has one link for forwarding, and a separate path for beats.
//!
//! Must not know: the meaning of a frame or a beat.
//! Invariants: an end sees `Up`, a prefix of the peer's frames, and `Down`. The two ends see `Down` at different times.

use crate::clock::Clock;
use crate::rng::Rng;
use bytes::Bytes;
use cluster::members::Message;
use std::collections::BTreeMap;

/// An arrival from a peer.
pub enum Packet {
    /// Carries the number of the new link, which the sender of a frame must name.
    Up(u64),
    Frame(Bytes),
    /// The link's backlog has passed its mark, or has fallen below the mark.
    Full(bool),
    Down,
    Beat(Message),
    /// The peer's port has refused a connection.
    Refused,
}

/// The state of a node's inner port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    Open,
    Refusing,
    /// The machine is off.
    Silent,
}

pub struct Links {
    clock: Clock,
    rng: Rng,
    delay_bits: u64,
    listeners: Vec<Listener>,
    /// Each node's packets with their senders, by arrival time and serial number.
    inboxes: Vec<BTreeMap<(u64, u64), (usize, Packet)>>,
    /// The lower node comes first.
    pairs: BTreeMap<(usize, usize), Pair>,
    serial: u64,
}

#[derive(Default)]
struct Pair {
    link: Option<u64>,
    connect_at_us: u64,
    beats_from_us: u64,
    /// The last arrival time on the link, in each direction.
    last_due_us: [u64; 2],
}

/// An end notices a silent link after at most this long.
const SILENCE_US_MAX: u64 = 3_000_000;
const RECONNECT_US: u64 = 100_000;

impl Links {
    pub fn new(clock: Clock, rng: Rng, node_count: usize, delay_bits: u64) -> Links {
        let pairs = (0..node_count).flat_map(|high| (0..high).map(move |low| ((low, high), Pair::default()))).collect();
        let inboxes = (0..node_count).map(|_| BTreeMap::new()).collect();
        Links { clock, rng, delay_bits, listeners: vec![Listener::Refusing; node_count], inboxes, pairs, serial: 0 }
    }

    /// Records the start or the end of a process. Either event ends the node's links.
    pub fn set_listener(&mut self, node: usize, listener: Listener) {
        for peer in (0..self.listeners.len()).filter(|peer| *peer != node) {
            self.sever(node, peer, listener == Listener::Silent);
        }
        self.listeners[node] = listener;
        self.inboxes[node].clear();
    }

    /// Stops all traffic between two nodes until `until_us`.
    pub fn cut_until(&mut self, one: usize, other: usize, until_us: u64) {
        self.sever(one, other, true);
        let pair = self.pair(one, other);
        (pair.connect_at_us, pair.beats_from_us) = (until_us, until_us);
    }

    /// Breaks the link of two nodes, and loses the later frames in flight.
    pub fn sever(&mut self, one: usize, other: usize, is_silent: bool) {
        let now_us = self.clock.us();
        let pair = self.pair(one, other);
        if pair.link.take().is_none() {
            return;
        }
        pair.connect_at_us = now_us + RECONNECT_US;
        for (from, to) in [(one, other), (other, one)] {
            let lost_from_us = now_us + self.rng.magnitude(self.delay_bits);
            self.inboxes[to].retain(|(due_us, _), (sender, packet)| {
                *sender != from || *due_us < lost_from_us || !matches!(packet, Packet::Frame(_))
            });
            let wait_us = if is_silent { self.rng.below(SILENCE_US_MAX) } else { 0 };
            self.push_in_order(from, to, wait_us, Packet::Down);
        }
    }

    /// Holds back the further frames of one direction, and tells the sender of the backlog.
    pub fn stall(&mut self, from: usize, to: usize, us: u64) {
        let until_us = self.clock.us() + us;
        let last_due_us = &mut self.pair(from, to).last_due_us[usize::from(from < to)];
        *last_due_us = until_us.max(*last_due_us);
        self.push(to, from, until_us - us / 2, Packet::Full(true));
        self.push(to, from, until_us, Packet::Full(false));
    }

    /// Makes the links that are due.
    pub fn connect(&mut self) {
        let now_us = self.clock.us();
        while let Some((_, (one, other))) = self.next_connect().filter(|(due_us, _)| *due_us <= now_us) {
            let link = self.serial;
            self.pair(one, other).link = Some(link);
            self.push_in_order(one, other, 0, Packet::Up(link));
            self.push_in_order(other, one, 0, Packet::Up(link));
        }
    }

    /// The time and the pair of the next new link.
    pub fn next_connect(&self) -> Option<(u64, (usize, usize))> {
        let is_open = |node: usize| self.listeners[node] == Listener::Open;
        let down =
            self.pairs.iter().filter(|((low, high), pair)| pair.link.is_none() && is_open(*low) && is_open(*high));
        down.map(|(nodes, pair)| (pair.connect_at_us, *nodes)).min()
    }

    /// Whether `link` is the unbroken link of the two nodes.
    pub fn is_current(&self, one: usize, other: usize, link: u64) -> bool {
        self.pairs[&(one.min(other), one.max(other))].link == Some(link)
    }

    pub fn send_frame(&mut self, from: usize, to: usize, frame: Bytes) {
        self.push_in_order(from, to, 0, Packet::Frame(frame));
    }

    pub fn send_beat(&mut self, from: usize, to: usize, beat: Message) {
        let due_us = self.clock.us() + 1 + self.rng.magnitude(self.delay_bits);
        if due_us < self.pair(from, to).beats_from_us {
            return;
        }
        match self.listeners[to] {
            Listener::Open => self.push(from, to, due_us, Packet::Beat(beat)),
            Listener::Refusing => self.push(to, from, due_us, Packet::Refused),
            Listener::Silent => {}
        }
    }

    /// Takes the next packet that has arrived at a node, with its sender.
    pub fn arrived(&mut self, node: usize) -> Option<(usize, Packet)> {
        Some(self.inboxes[node].first_entry().filter(|first| first.key().0 <= self.clock.us())?.remove())
    }

    pub fn next_arrival_us(&self, node: usize) -> Option<u64> {
        self.inboxes[node].first_key_value().map(|((due_us, _), _)| *due_us)
    }

    fn pair(&mut self, one: usize, other: usize) -> &mut Pair {
        self.pairs.get_mut(&(one.min(other), one.max(other))).expect("two different nodes")
    }

    fn push_in_order(&mut self, from: usize, to: usize, wait_us: u64, packet: Packet) {
        let earliest_us = self.clock.us() + wait_us + 1 + self.rng.magnitude(self.delay_bits);
        let last_due_us = &mut self.pair(from, to).last_due_us[usize::from(from < to)];
        let due_us = earliest_us.max(*last_due_us);
        *last_due_us = due_us;
        self.push(from, to, due_us, packet);
    }

    fn push(&mut self, from: usize, to: usize, due_us: u64, packet: Packet) {
        self.serial += 1;
        self.inboxes[to].insert((due_us, self.serial), (from, packet));
    }
}
