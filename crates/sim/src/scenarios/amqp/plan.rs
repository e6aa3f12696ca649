// SPDX-License-Identifier: Apache-2.0
//! Generates the AMQP scenario's options and operations from a seed. Storage options and faults come from the kernel
//! scenario.

use crate::network::LinkProfile;
use crate::rng::Rng;
use crate::scenarios::drive;
use crate::scenarios::fault_steps::{Fault, FaultStep, profiles};
use crate::scenarios::kernel::plan as kernel_plan;

/// The options that a seed fixes for the whole run.
#[derive(Clone, Debug)]
pub struct Options {
    pub storage: kernel_plan::Options,
    pub producers: u32,
    pub consumers: u32,
    /// The route to each queue.
    pub ways: Vec<RouteKind>,
    /// Percentage of consumers that settle in transactions.
    pub transactional_percent: u64,
    pub prefetch: u16,
    /// A consumer holds a delivery for up to 2^`work_bits` microseconds.
    pub work_bits: u64,
    pub profiles: Vec<LinkProfile>,
    pub cut_percent: u64,
}

/// The route by which messages reach a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteKind {
    /// Through the default exchange.
    Name,
    /// Through a binding.
    Binding,
    /// As dead letters, after expiring in another queue.
    Death { ttl_ms: u64 },
    /// Through a delayed exchange.
    Delay { ms: u64 },
}

/// One operation of the plan.
pub type Planned = drive::Planned<Step>;

#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// Publishes `count` messages with `bytes` of payload each, in one write.
    Publish { producer: u32, queue: u32, count: u32, bytes: u32 },
    /// The client's connection breaks.
    Cut { client: u32 },
    /// Injects a fault.
    Fault(FaultStep),
}

/// Generates the options and the plan for a seed.
pub fn draw(seed: u64, shard_count: u32) -> (Options, Vec<Planned>) {
    let (storage, _) = kernel_plan::draw_options(seed, shard_count);
    let mut rng = Rng::of(seed, 3);
    let swarm = storage.odds.swarm;
    let profiles = profiles(swarm, &mut rng);
    let options = Options {
        producers: rng.within(1..4) as u32,
        consumers: rng.within(1..5) as u32,
        ways: (0..rng.within(1..4)).map(|_| draw_way(&mut rng)).collect(),
        transactional_percent: rng.pick(&[0, 50, 100]),
        prefetch: rng.pick(&[0, 1, 3, 50]),
        work_bits: rng.pick(&[0, 10, 14, 18]),
        profiles,
        cut_percent: rng.pick(&[2, 5]) * u64::from(swarm.has(Fault::Cut)),
        storage,
    };
    let operations = rng.within(60..140);
    let plan = (0..operations)
        .map(|_| {
            let gap_us = if rng.percent(30) { 0 } else { rng.magnitude(options.storage.gap_bits + 2) };
            Planned { gap_us, step: draw_step(&mut rng, &options) }
        })
        .collect();
    (options, plan)
}

fn draw_way(rng: &mut Rng) -> RouteKind {
    match rng.below(6) {
        0 => RouteKind::Binding,
        1 => RouteKind::Death { ttl_ms: rng.magnitude(7) },
        2 => {
            // Delays of hours are slow even in simulation, so keep them rare.
            let bits = if rng.percent(10) { 25 } else { 16 };
            RouteKind::Delay { ms: 1 + rng.magnitude(bits) }
        }
        _ => RouteKind::Name,
    }
}

fn draw_step(rng: &mut Rng, options: &Options) -> Step {
    let storage = &options.storage;
    if let Some(fault) = storage.odds.fault(rng) {
        return Step::Fault(fault);
    }
    if rng.below(100) < options.cut_percent {
        return Step::Cut { client: rng.below(8) as u32 };
    }
    match rng.below(100) {
        0..90 => Step::Publish {
            producer: rng.below(u64::from(options.producers)) as u32,
            queue: rng.below(options.ways.len() as u64) as u32,
            count: 1 + rng.magnitude(storage.records_bits) as u32,
            bytes: storage.payload_bytes(rng),
        },
        _ => Step::Fault(FaultStep::Quiet { ms: rng.magnitude(9) }),
    }
}
