// SPDX-License-Identifier: Apache-2.0
//! Numbered messages flow to one consumer, in each protocol, while the broker is overloaded or a node is cut off.
//!
//! Owns: the two scenarios, and the clients' reaction to an error. Must not know: any wire format (`dialects.rs`).
//!
//! No client has a timeout, so only the broker can end a wait. The seed selects the protocol, and then the trouble.

mod dialects;

use super::crowd::{Client, Crowd, Environment, Scene};
use super::drive::{Checked, Drive, play};
use super::fault_steps::FaultStep;
use super::run::{Outcome, Setup};
use crate::broker::Seat;
use crate::fleet::{Fleet, Layout, Mishap};
use crate::network::Arrival;
use crate::rng::Rng;
use bytes::BytesMut;
use dialects::{AmqpWire, Dialect, Heard, KafkaWire, MqttWire, RocketmqWire};
use model::ShardId;

pub const PROTOCOL_COUNT: u64 = 5;
/// The first client creates the topic or queue, the second client consumes, and the other clients produce.
const OPERATOR: usize = 0;
const CONSUMER: usize = 1;
const PRODUCERS: std::ops::Range<usize> = 2..8;
/// The messages of one producer are numbered from this multiple of its own number.
const MESSAGES_MAX: usize = 1_000;
const RECONNECT_US: u64 = 200_000;
const CUT_US: u64 = 40_000_000;
/// A consumer must have its next message this long after a cut has begun.
const PROMISED_US: u64 = 30_000_000;

#[derive(Clone, Copy, Debug)]
enum Ordeal {
    SlowStorage,
    /// The disk also fills up again and again.
    FullDisk,
    Cut(&'static [Mishap]),
}

/// Producers outrun a slow disk or a cluster's store. Nothing may be refused, and every stream stays in order.
pub fn overload(setup: &Setup) -> Outcome {
    let (ordeal, layout) = match setup.seed / PROTOCOL_COUNT % 3 {
        0 => (Ordeal::SlowStorage, None),
        1 => (Ordeal::SlowStorage, Some(Layout::Cluster)),
        // Only MQTT both promises order and makes its clients resend after a refusal.
        _ => return run::<MqttWire>(setup, Ordeal::FullDisk),
    };
    run_any(&Setup { layout, ..setup.clone() }, ordeal)
}

/// An owner loses the store, its peers or both, but keeps its clients. The consumer must go on during the cut.
pub fn cut(setup: &Setup) -> Outcome {
    use Mishap::{CutFromAllPeers, CutFromStore};
    const CUTS: [&[Mishap]; 3] = [&[CutFromStore, CutFromAllPeers], &[CutFromAllPeers], &[CutFromStore]];
    let cut = CUTS[(setup.seed / PROTOCOL_COUNT) as usize % CUTS.len()];
    run_any(&Setup { layout: Some(Layout::Cluster), ..setup.clone() }, Ordeal::Cut(cut))
}

fn run_any(setup: &Setup, ordeal: Ordeal) -> Outcome {
    let runs: [fn(&Setup, Ordeal) -> Outcome; PROTOCOL_COUNT as usize] =
        [run::<KafkaWire>, run::<AmqpWire>, run::<MqttWire>, run::<RocketmqWire<false>>, run::<RocketmqWire<true>>];
    runs[(setup.seed % PROTOCOL_COUNT) as usize](setup, ordeal)
}

fn run<D: Dialect>(setup: &Setup, ordeal: Ordeal) -> Outcome {
    let mut rng = Rng::of(setup.seed, 15);
    let environment = Environment::draw(setup, &mut rng, D::coordinators).with_slow_disk();
    let crowd = Crowd::new(setup, &environment, D::head(), (0..PRODUCERS.end).map(App::<D>::new).collect());
    play(setup, &(std::any::type_name::<D>(), ordeal, environment), Vec::new(), crowd, |crowd, _| {
        crowd.scene.world.fleet.iter().flat_map(|fleet| fleet.stores()).for_each(|store| store.heal());
        crowd.start()?;
        crowd.scene.world.fleet.iter_mut().try_for_each(Fleet::come_to_rest)?;
        join(crowd, OPERATOR, None)?;
        match ordeal {
            Ordeal::SlowStorage => outrun(crowd, &mut rng, false),
            Ordeal::FullDisk => outrun(crowd, &mut rng, true),
            Ordeal::Cut(mishaps) => outlast(crowd, &mut rng, mishaps),
        }
    })
}

fn join<D: Dialect>(crowd: &mut Crowd<App<D>>, client: usize, seat: Option<Seat>) -> Checked {
    crowd.clients[client].connect(&mut crowd.scene, seat);
    crowd.settle(|crowd| if crowd.clients[client].is_ready { Ok(()) } else { Err(format!("client {client} waits")) })
}

fn outrun<D: Dialect>(crowd: &mut Crowd<App<D>>, rng: &mut Rng, fills_disk: bool) -> Checked {
    let seats = crowd.scene.world.seats();
    (CONSUMER..PRODUCERS.end).try_for_each(|client| join(crowd, client, Some(seats[client % seats.len()])))?;
    crowd.scene.judge.forbids_errors = !fills_disk;
    for _ in 0..15 {
        if fills_disk && rng.percent(40) {
            crowd.inject(FaultStep::Full { ms: rng.within(20..400) })?;
        }
        for client in PRODUCERS {
            crowd.clients[client].perform(&mut crowd.scene, 1 + rng.below(6) as usize);
        }
        crowd.run_for(rng.below(if fills_disk { 200_000 } else { 500 }))?;
    }
    crowd.settle(check_delivered)?;
    let pause = if crowd.scene.world.is_cluster() { "sender paused from another node" } else { "sender paused" };
    if !fills_disk && crowd.scene.world.sightings.count(pause) == 0 {
        return Err(format!("the run missed its aim: no {pause}"));
    }
    Ok(())
}

fn outlast<D: Dialect>(crowd: &mut Crowd<App<D>>, rng: &mut Rng, mishaps: &[Mishap]) -> Checked {
    let seats = crowd.scene.world.seats();
    let shard_count = crowd.scene.world.settings().shard_count;
    let shard = if rng.percent(70) { ShardId::META } else { ShardId(rng.below(shard_count.into()) as u32) };
    let victim = crowd.scene.world.fleet().owners(shard)[0];
    crowd.scene.judge.victim = Some(victim);
    join(crowd, CONSUMER, Some(if rng.percent(70) { victim } else { rng.pick(&seats) }))?;
    join(crowd, PRODUCERS.start, None)?;
    crowd.clients[PRODUCERS.start].perform(&mut crowd.scene, 1);
    crowd.settle(check_delivered)?;
    crowd.run_for(rng.below(2_000_000))?;

    let fleet = crowd.scene.world.fleet.as_mut().expect("a cut needs a cluster");
    mishaps.iter().for_each(|mishap| fleet.afflict(*mishap, victim.node, CUT_US));
    // The owner's lease still runs for a moment, but the owner cannot store this message for the other nodes.
    crowd.clients[PRODUCERS.start].perform(&mut crowd.scene, 1);
    crowd.run_for(PROMISED_US)?;
    check_delivered(crowd).map_err(|missing| format!("30 s after the cut, {missing}"))?;
    if crowd.scene.world.fleet().ready_seats().len() == seats.len() {
        return Err("30 s after the cut, every node still reports itself as ready".into());
    }
    crowd.run_for(CUT_US - PROMISED_US)
}

fn check_delivered<D: Dialect>(crowd: &Crowd<App<D>>) -> Checked {
    let arrived = crowd.scene.judge.arrived_counts;
    let is_behind = |app: &&App<D>| app.stored_count.min(arrived[app.number]) < app.wanted_count;
    crowd.clients.iter().find(is_behind).map_or(Ok(()), |App { number, wanted_count, stored_count, .. }| {
        Err(format!("of {wanted_count} messages, {stored_count} are stored and {} have arrived", arrived[*number]))
    })
}

#[derive(Default)]
struct Judge {
    /// For each producer, the length of the prefix that the consumer has got.
    arrived_counts: [usize; PRODUCERS.end],
    forbids_errors: bool,
    /// Producers avoid this node while another node is ready.
    victim: Option<Seat>,
}

impl Judge {
    fn arrived(&mut self, message: usize) -> Checked {
        let count = &mut self.arrived_counts[message / MESSAGES_MAX];
        let number = message % MESSAGES_MAX;
        if number > *count {
            return Err(format!("a stream is out of order: message {number} arrived before message {count}"));
        }
        *count = (number + 1).max(*count);
        Ok(())
    }
}

/// After any error, the client connects to a ready node, and resends its unacknowledged messages in order.
struct App<D> {
    number: usize,
    link: Option<(u64, D)>,
    reconnect_us: Option<u64>,
    is_ready: bool,
    wanted_count: usize,
    sent_count: usize,
    stored_count: usize,
}

impl<D: Dialect> App<D> {
    fn new(number: usize) -> App<D> {
        App { number, link: None, reconnect_us: None, is_ready: false, wanted_count: 0, sent_count: 0, stored_count: 0 }
    }

    /// Without a seat, the client asks a load balancer.
    fn connect(&mut self, scene: &mut Scene<Self>, seat: Option<Seat>) {
        let mut ready = scene.world.fleet.as_ref().map_or_else(|| scene.world.seats(), Fleet::ready_seats);
        ready.sort_by_key(|seat| (Some(*seat) == scene.judge.victim) != (self.number == CONSUMER));
        let link = scene.service.open_at(&scene.world, self.number, seat.or(ready.first().copied()));
        let mut out = BytesMut::new();
        self.link = Some((link, D::greet(self.number, &mut out)));
        self.reconnect_us = None;
        scene.service.send(&scene.world, link, out.freeze());
    }

    fn publish(&mut self, scene: &mut Scene<Self>) {
        let Some((link, wire)) = self.link.as_mut().filter(|_| self.is_ready) else { return };
        while self.sent_count < self.wanted_count {
            scene.service.send(&scene.world, *link, wire.publish(self.number * MESSAGES_MAX + self.sent_count));
            self.sent_count += 1;
        }
    }

    fn hear(&mut self, scene: &mut Scene<Self>, heard: Heard) -> Checked {
        match heard {
            Heard::Ready => self.is_ready = true,
            Heard::Stored { count } => self.stored_count += count,
            Heard::Delivered { message } => scene.judge.arrived(message)?,
            Heard::Failed(why) if scene.judge.forbids_errors => {
                return Err(format!("overload caused an error instead of backpressure: {why}"));
            }
            Heard::Failed(why) => {
                scene.world.clock.record(64, [self.number as u64, 0, 0], format_args!("client {}: {why}", self.number));
                scene.world.sightings.saw_if(self.sent_count > self.stored_count, "publish resent after an error");
                if let Some((link, _)) = self.link {
                    scene.service.cut(&mut scene.world, link, false, false);
                }
                self.lose_connection(scene);
            }
        }
        Ok(())
    }
}

impl<D: Dialect> Client for App<D> {
    type Head = D::Head;
    type Judge = Judge;
    /// The number of further messages.
    type Action = usize;

    fn perform(&mut self, scene: &mut Scene<Self>, count: usize) {
        self.wanted_count += count;
        self.publish(scene);
    }

    fn act(&mut self, scene: &mut Scene<Self>) -> Result<bool, String> {
        let now_us = scene.world.clock.us();
        let mut busy = self.reconnect_us.is_some_and(|due_us| due_us <= now_us);
        if busy {
            self.connect(scene, None);
        }
        while let Some((link, wire)) = &mut self.link
            && let Some(arrival) = scene.service.arrived(now_us, *link)
        {
            busy = true;
            let mut out = BytesMut::new();
            let all = match arrival {
                Arrival::Bytes(bytes) => wire.read(&bytes, &mut out)?,
                Arrival::End => vec![Heard::Failed("the connection has closed".into())],
            };
            if !out.is_empty() {
                scene.service.send(&scene.world, *link, out.freeze());
            }
            for heard in all {
                if self.link.is_some() {
                    self.hear(scene, heard)?;
                }
            }
            self.publish(scene);
        }
        Ok(busy)
    }

    fn dues_us(&self) -> impl Iterator<Item = u64> {
        self.reconnect_us.into_iter()
    }

    fn lose_connection(&mut self, scene: &mut Scene<Self>) {
        let Some((link, _)) = self.link.take() else { return };
        scene.service.forget(&scene.world, link, self.number);
        (self.is_ready, self.sent_count) = (false, self.stored_count);
        self.reconnect_us = Some(scene.world.clock.us() + RECONNECT_US);
    }
}
