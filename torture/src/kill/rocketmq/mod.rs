// SPDX-License-Identifier: Apache-2.0
//! The kill loop for RocketMQ: `kill -9` while half messages, delays and leases are open.
//!
//! Owns: the rounds and the verdict. Each actor owns one topic and the rules for its feature.
//! Must not know: the broker's internals.
//!
//! Invariant: an actor notes a request before sending, so a kill leaves at most one request of each actor in doubt.
//! After a group's last kill, each actor settles its open messages and reads its whole topic.

mod book;
mod delays;
mod halves;
mod leases;

use super::{GROUPS, Group, KillPlan, LOAD_MS};
use book::Book;
use checker::rng::Rng;
use rig::broker::{Broker, BrokerPlan};
use rig::rocketmq::grpc::Grpc;
use rig::rocketmq::link::{Fault, Result, ensure, wrong};
use rig::rocketmq::remoting::Remoting;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

const ACTORS_OF_EACH_KIND: u64 = 3;
/// A kill waits for this many steps of each actor, so that a slow machine also has open messages.
const STEPS_MIN: u32 = 8;
const TIMEOUT: Duration = Duration::from_secs(60);
/// The broker follows the monotonic clock, from which the wall clock of the actors may drift.
const CLOCK_SLACK_MS: i64 = 20;
const SETTINGS: &[(&str, &str)] = &[
    ("POLYLOG_ROCKETMQ_TRANSACTION_TIMEOUT_MS", "200ms"),
    ("POLYLOG_ROCKETMQ_TRANSACTION_CHECK_MS", "200ms"),
    ("POLYLOG_ROCKETMQ_TRANSACTION_CHECKS_MAX", "100000"),
    ("POLYLOG_ROCKETMQ_INVISIBLE_MS_MIN", "1s"),
];

/// The use of one feature. Every method may be repeated after a failure.
trait Feature: Send {
    /// Names the messages that [`Feature::open_count`] counts.
    fn name(&self) -> &'static str;
    fn open_count(&self) -> usize;
    /// Checks that the restart has not undone the last settlement.
    fn resume(&mut self, _book: &mut Book, _wires: &mut Wires) -> Result<()> {
        Ok(())
    }
    fn step(&mut self, book: &mut Book, wires: &mut Wires) -> Result<()>;
    /// Settles some open messages. Returns true when nothing is left.
    fn settle(&mut self, book: &mut Book, wires: &mut Wires) -> Result<bool>;
}

struct Wires {
    address: SocketAddr,
    remoting: Remoting,
    grpc: Grpc,
}

struct Actor {
    book: Book,
    feature: Box<dyn Feature>,
}

#[derive(Default)]
struct Tally {
    kills: u64,
    verified: usize,
    /// The sum over all kills, for each feature.
    open: BTreeMap<&'static str, usize>,
}

/// Runs all rounds and prints the verdict last.
///
/// # Errors
/// The first broken promise, or the reason why the loop could not run.
pub fn run(plan: &KillPlan) -> Result<(), String> {
    println!("RocketMQ kill loop: {} rounds, seed {}", plan.rounds, plan.seed);
    let mut tally = Tally::default();
    let count = GROUPS.len() as u64;
    for (index, group) in (0..plan.rounds).zip(&GROUPS) {
        let rounds = (plan.rounds - index).div_ceil(count);
        let folder = plan.folder.join(format!("rocketmq-seed-{}-group-{index}", plan.seed));
        let _ = fs::remove_dir_all(&folder);
        run_group(&broker_plan(plan, group, &folder), Rng::of(plan.seed, index), rounds, &mut tally)
            .map_err(|fault| format!("after {} kills: {fault}; evidence: {}", tally.kills, folder.display()))?;
        println!("{}: {rounds} rounds passed", group.name);
        fs::remove_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    }
    let open: Vec<String> = tally.open.iter().map(|(name, count)| format!("{count} {name}")).collect();
    println!("open at the kills: {}", open.join(", "));
    println!("{} kills, {} messages: none lost, doubled or early, every receipt valid", tally.kills, tally.verified);
    Ok(())
}

fn broker_plan(plan: &KillPlan, group: &Group, folder: &Path) -> BrokerPlan {
    let mut broker = BrokerPlan::new(&plan.program, &folder.join("data")).with_listener("rocketmq");
    broker.arguments.extend(group.arguments.iter().map(|word| word.to_string()));
    let settings = group.environment.iter().chain(SETTINGS);
    broker.environment = settings.map(|(name, value)| (name.to_string(), value.to_string())).collect();
    broker
}

fn run_group(plan: &BrokerPlan, mut rng: Rng, rounds: u64, tally: &mut Tally) -> Result<()> {
    let mut actors = Vec::new();
    let (mut broker, mut address) = start(plan)?;
    for _ in 0..ACTORS_OF_EACH_KIND {
        let features: [Box<dyn Feature>; 3] =
            [Box::<halves::Halves>::default(), Box::<delays::Delays>::default(), Box::<leases::Leases>::default()];
        for feature in features {
            let book = Book::new(format!("{}-{}", feature.name(), actors.len()), Rng::new(rng.bits()));
            patiently(|| book.create_topic(&mut Remoting::open(address)?))?;
            actors.push(Actor { book, feature });
        }
    }
    for _ in 0..rounds {
        round(&mut actors, broker, address, Duration::from_millis(rng.within(LOAD_MS)))?;
        tally.kills += 1;
        for Actor { feature, .. } in &actors {
            *tally.open.entry(feature.name()).or_default() += feature.open_count();
        }
        (broker, address) = start(plan)?;
    }
    for actor in &mut actors {
        tally.verified += actor.finish(address).map_err(|fault| actor.blame(&fault))?;
    }
    Ok(broker.kill()?)
}

fn start(plan: &BrokerPlan) -> Result<(Broker, SocketAddr)> {
    let broker = Broker::start(plan, TIMEOUT).map_err(wrong)?;
    let address = broker.listener("rocketmq").ok_or_else(|| wrong("the broker has no RocketMQ listener"))?;
    Ok((broker, address))
}

fn round(actors: &mut [Actor], broker: Broker, address: SocketAddr, load_time: Duration) -> Result<()> {
    let is_killed = &AtomicBool::new(false);
    let (warming, warmed) = mpsc::channel();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for actor in actors {
            let warming = warming.clone();
            threads.push(scope.spawn(move || match actor.work(address, warming) {
                Err(Fault::Io(_)) if is_killed.load(Ordering::SeqCst) => Ok(()),
                outcome => outcome.map_err(|fault| actor.blame(&fault)),
            }));
        }
        drop(warming);
        warmed.recv().expect_err("the actors only drop their senders");
        thread::sleep(load_time);
        is_killed.store(true, Ordering::SeqCst);
        broker.kill()?;
        threads.into_iter().try_for_each(|thread| thread.join().expect("an actor does not panic"))
    })
}

impl Actor {
    /// Works until a request fails. Drops `warming` after the first steps.
    fn work(&mut self, address: SocketAddr, warming: mpsc::Sender<()>) -> Result<()> {
        let mut wires = self.connect(address)?;
        let mut step = || patiently(|| self.feature.step(&mut self.book, &mut wires));
        (0..STEPS_MIN).try_for_each(|_| step())?;
        drop(warming);
        loop {
            step()?;
        }
    }

    /// Returns the number of messages in the topic.
    fn finish(&mut self, address: SocketAddr) -> Result<usize> {
        let begin = Instant::now();
        let mut wires = self.connect(address)?;
        while !patiently(|| self.feature.settle(&mut self.book, &mut wires))? {
            ensure(begin.elapsed() < TIMEOUT, "an acknowledged message never arrives")?;
        }
        patiently(|| self.book.audit(&mut wires.remoting, begin + TIMEOUT))
    }

    fn connect(&mut self, address: SocketAddr) -> Result<Wires> {
        let grpc = Grpc::open(address, &self.book.topic, &self.book.topic)?;
        let mut wires = Wires { address, remoting: Remoting::open(address)?, grpc };
        patiently(|| self.feature.resume(&mut self.book, &mut wires)).map(|()| wires)
    }

    fn blame(&self, fault: &Fault) -> Fault {
        wrong(format!("topic {}: {fault}", self.book.topic))
    }
}

/// Repeats `attempt` while the broker is busy.
fn patiently<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begin = Instant::now();
    loop {
        match attempt() {
            Err(Fault::Busy) if begin.elapsed() < TIMEOUT => thread::sleep(Duration::from_millis(5)),
            outcome => return outcome,
        }
    }
}
