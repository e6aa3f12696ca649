// SPDX-License-Identifier: Apache-2.0
//! The kill loop for MQTT: no QoS 1 or 2 message is lost, and a QoS 2 message arrives exactly once.
//!
//! Owns: the rounds, the presence of each client, and the verdict. `clients.rs` has the rules.
//! Must not know: the broker's internals.
//!
//! A round starts the broker, checks the retained messages, leaves a will, and publishes until the kill. Clients also
//! lose their connections in between. A round ends after a number of acknowledgements, so a slow machine tests as much.

mod clients;

use super::{GROUPS, Group, KillPlan};
use checker::rng::Rng;
use clients::{Inbox, Publisher, WILLS};
use rig::broker::{Broker, BrokerPlan};
use rig::mqtt::fleet::{Fleet, Progress, ensure};
use rig::mqtt::packets::{Connect, Output, Packet, Publish};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

/// The time limit of a start, of a round, and of the last delivery of all queues.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The acknowledgements between two faults.
const STRETCH_ACKS: Range<u64> = 1..300;
/// A full queue would drop messages, as documented.
const QUEUE_LIMITS: [(&str, &str); 2] =
    [("POLYLOG_MQTT_QUEUE_MESSAGES_MAX", "1000000000"), ("POLYLOG_MQTT_QUEUE_BYTES_MAX", "512GiB")];

/// Each subscriber's inbox, and the percentage of rounds in which the subscriber is online.
const SUBSCRIBERS: [(usize, u64); 5] = [(0, 100), (1, 40), (2, 0), (SHARED_INBOX, 90), (SHARED_INBOX, 50)];
const SHARED_INBOX: usize = 3;
/// The publishers are the first clients, and the subscribers follow.
const PUBLISHERS: usize = WILLS;
const CLIENTS: usize = PUBLISHERS + SUBSCRIBERS.len();

/// Runs all rounds and prints the verdict last.
///
/// # Errors
/// The first violation, or the reason why the loop could not run. The data directory stays as evidence.
pub fn run(plan: &KillPlan) -> Result<(), String> {
    println!("MQTT kill loop: {} rounds, seed {}", plan.rounds, plan.seed);
    let count = GROUPS.len() as u64;
    let mut acked = 0;
    for (index, group) in (0..plan.rounds).zip(&GROUPS) {
        let rounds = plan.rounds / count + u64::from(index < plan.rounds % count);
        let folder = plan.folder.join(format!("mqtt-seed-{}-group-{index}", plan.seed));
        let _ = fs::remove_dir_all(&folder);
        let mut run = Run::new(Rng::of(plan.seed, index));
        let outcome = run.rounds(&broker_plan(plan, group, &folder), rounds).and_then(|()| fs::remove_dir_all(&folder));
        outcome.map_err(|why| format!("{}, after {} kills: {why}; see {}", group.name, run.kills, folder.display()))?;
        let repeats: u64 = run.inboxes.iter().map(|inbox| inbox.repeats).sum();
        println!(
            "{}: {rounds} kills, {} acknowledged, {} in flight at a kill, {repeats} repeats at QoS 1, {} connections \
             closed by the broker",
            group.name,
            run.acked(),
            run.interrupted,
            run.closes
        );
        acked += run.acked();
    }
    println!("{} kills, {acked} messages acknowledged, none lost, none repeated at QoS 2", plan.rounds);
    Ok(())
}

fn broker_plan(plan: &KillPlan, group: &Group, folder: &Path) -> BrokerPlan {
    let mut broker = BrokerPlan::new(&plan.program, &folder.join("data")).with_listener("mqtt");
    broker.arguments.extend(group.arguments.iter().map(|word| word.to_string()));
    let settings = group.environment.iter().chain(&QUEUE_LIMITS);
    broker.environment = settings.map(|(name, value)| (name.to_string(), value.to_string())).collect();
    broker
}

/// The clients of one data directory.
struct Run {
    rng: Rng,
    publishers: [Publisher; PUBLISHERS],
    inboxes: [Inbox; SHARED_INBOX + 1],
    unreleased: [BTreeSet<u16>; SUBSCRIBERS.len()],
    has_connack: [bool; CLIENTS],
    /// Also the number of wills.
    kills: u64,
    interrupted: usize,
    closes: usize,
}

impl Run {
    fn new(rng: Rng) -> Run {
        Run {
            rng,
            publishers: std::array::from_fn(Publisher::new),
            inboxes: std::array::from_fn(|inbox| Inbox { is_shared: inbox == SHARED_INBOX, ..Inbox::default() }),
            unreleased: Default::default(),
            has_connack: [false; CLIENTS],
            kills: 0,
            interrupted: 0,
            closes: 0,
        }
    }

    fn rounds(&mut self, plan: &BrokerPlan, rounds: u64) -> io::Result<()> {
        loop {
            let broker = Broker::start(plan, TIMEOUT).map_err(io::Error::other)?;
            let address = broker.listener("mqtt").ok_or(io::ErrorKind::NotConnected)?;
            let fleet = || Fleet::new(address, Instant::now() + TIMEOUT);
            if self.kills == 0 {
                create_sessions(fleet()?)?;
            }
            self.check_retained(fleet()?)?;
            self.has_connack = [false; CLIENTS];
            if self.kills == rounds {
                self.finish(fleet()?)?;
                return self.check_retained(fleet()?);
            }
            let _testator = self.leave_will(fleet()?)?;
            self.round(broker, fleet()?)?;
        }
    }

    fn round(&mut self, broker: Broker, mut fleet: Fleet) -> io::Result<()> {
        for client in 0..CLIENTS {
            if client < PUBLISHERS || self.rng.within(0..100) < SUBSCRIBERS[client - PUBLISHERS].1 {
                self.reconnect(&mut fleet, client)?;
            }
        }
        for _ in 0..self.rng.within(1..6) {
            let victim = self.rng.within(0..CLIENTS as u64) as usize;
            if self.has_connack[victim] {
                self.reconnect(&mut fleet, victim)?;
            }
            let goal = self.acked() + self.rng.within(STRETCH_ACKS);
            while self.acked() < goal {
                self.serve(&mut fleet)?;
                self.publish(&mut fleet);
            }
        }
        fleet.flush();
        // The pause moves the kill through the broker's work on the last packets.
        std::thread::sleep(Duration::from_micros(self.rng.within(0..2_000)));
        broker.kill()?;
        self.kills += 1;
        // The last acknowledgements are the most likely to be premature.
        while !fleet.is_empty() {
            self.exchange(&mut fleet)?;
        }
        self.interrupted += self.in_flight();
        Ok(())
    }

    /// Brings every client online and waits for every message.
    fn finish(&mut self, mut fleet: Fleet) -> io::Result<()> {
        (0..CLIENTS).try_for_each(|client| self.reconnect(&mut fleet, client))?;
        self.drain(&mut fleet)?;
        // A surplus copy at the end of a queue arrives before these messages.
        self.publish(&mut fleet);
        self.drain(&mut fleet)
    }

    fn drain(&mut self, fleet: &mut Fleet) -> io::Result<()> {
        while self.missing().iter().any(|count| *count > 0) || self.in_flight() > 0 || self.has_connack.contains(&false)
        {
            let outcome = self.serve(fleet);
            outcome
                .map_err(|why| io::Error::other(format!("{why}; the inboxes lack {:?} messages", self.missing())))?;
        }
        Ok(())
    }

    fn publish(&mut self, fleet: &mut Fleet) {
        for client in (0..PUBLISHERS).filter(|client| self.has_connack[*client]) {
            self.publishers[client].fill_window(fleet.output(client));
        }
    }

    /// A close is no violation, because a busy broker has no other answer in MQTT 3.
    fn serve(&mut self, fleet: &mut Fleet) -> io::Result<()> {
        let closed = self.exchange(fleet)?;
        self.closes += closed.len();
        closed.into_iter().try_for_each(|client| self.reconnect(fleet, client))
    }

    fn exchange(&mut self, fleet: &mut Fleet) -> io::Result<Vec<usize>> {
        fleet.exchange(None, |client, packet, output| {
            self.handle(client, packet, output).map_err(|why| io::Error::other(format!("client {client}: {why}")))
        })
    }

    fn handle(&mut self, client: usize, packet: Packet<'_>, output: &mut Output) -> io::Result<()> {
        ensure(packet != Packet::Connack { has_session: false }, "the session is lost")?;
        self.has_connack[client] = true;
        match client.checked_sub(PUBLISHERS) {
            None => self.publishers[client].handle(packet, output),
            Some(at) => self.inboxes[SUBSCRIBERS[at].0].handle(packet, &mut self.unreleased[at], output),
        }
    }

    fn reconnect(&mut self, fleet: &mut Fleet, client: usize) -> io::Result<()> {
        self.has_connack[client] = false;
        fleet.open(client).map(|output| connect(client, output))
    }

    fn leave_will(&self, mut fleet: Fleet) -> io::Result<Fleet> {
        let greet = |_, output: &mut Output| {
            clients::with_message(WILLS, self.kills, |will| {
                output.connect(Connect { client_id: "testator", will: Some(will), ..Connect::default() });
            });
        };
        fleet.join(0..1, greet, |_| Ok(Progress::Stays))?;
        Ok(fleet)
    }

    /// The broker replays topics in the order of their names, so a marker under the last name ends the replay.
    fn check_retained(&self, mut fleet: Fleet) -> io::Result<()> {
        let marker = Publish { topic: b"marker", payload: b"end", retain: true, ..Publish::default() };
        let output = fleet.open(0)?.connect(Connect { client_id: "inspector", ..Connect::default() });
        output.publish(marker);
        output.subscribe("#", 0);
        let mut retained = BTreeSet::new();
        let mut is_complete = false;
        while !is_complete {
            fleet.receive(None, |_, packet, _| {
                match packet {
                    Packet::Publish(message) if message == marker => is_complete = true,
                    Packet::Publish(message) if message.retain => retained.extend([clients::identify(&message)?]),
                    _ => {}
                }
                Ok(())
            })?;
        }
        self.publishers.iter().try_for_each(|publisher| publisher.check_retained(&retained))
    }

    fn acked(&self) -> u64 {
        self.publishers.iter().map(|publisher| publisher.acked).sum()
    }

    fn in_flight(&self) -> usize {
        self.publishers.iter().map(|publisher| publisher.flights.len()).sum()
    }

    /// The number of messages that have not reached each inbox.
    fn missing(&self) -> [u64; SHARED_INBOX + 1] {
        let sent = self.kills + self.publishers.iter().map(|publisher| publisher.sent).sum::<u64>();
        self.inboxes.each_ref().map(|inbox| sent - inbox.seen.iter().map(|seen| seen.len() as u64).sum::<u64>())
    }
}

fn connect(client: usize, output: &mut Output) {
    output.connect(Connect { client_id: &format!("client-{client}"), is_persistent: true, ..Connect::default() });
}

/// The clients never subscribe again, so the subscriptions must survive every kill.
fn create_sessions(mut fleet: Fleet) -> io::Result<()> {
    fleet.join(0..PUBLISHERS, connect, |_| Ok(Progress::Leaves))?;
    let greet = |client: usize, output: &mut Output| {
        let (inbox, _) = SUBSCRIBERS[client - PUBLISHERS];
        connect(client, output);
        output.subscribe(if inbox == SHARED_INBOX { "$share/workers/kill/#" } else { "kill/#" }, 2);
    };
    fleet.join(PUBLISHERS..CLIENTS, greet, |packet| Ok(Progress::Leaves.after_suback(packet))).map(drop)
}
