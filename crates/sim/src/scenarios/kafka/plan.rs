// SPDX-License-Identifier: Apache-2.0
//! Generates the Kafka scenario's options and operations from a seed. Storage options and faults come from the kernel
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
    pub numbered_percent: u64,
    pub consumers: u32,
    pub sessions_percent: u64,
    pub topics: u32,
    pub partitions: u32,
    pub profiles: Vec<LinkProfile>,
    pub cut_percent: u64,
    /// Percentage of cuts that leave the connection half open.
    pub half_open_percent: u64,
    pub compressed_percent: u64,
}

/// One operation of the plan.
pub type Planned = drive::Planned<Step>;

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Publish {
        producer: u32,
        topic: u32,
        partition: u32,
        records: u32,
        bytes: u32,
    },
    /// Breaks a client's connection. With `half_open`, the server does not notice.
    Cut {
        client: u32,
        half_open: bool,
    },
    /// A broken or malicious peer connects and sends garbage.
    Garbage {
        how: Garbage,
        salt: u64,
    },
    /// Injects a fault.
    Fault(FaultStep),
}

/// The kinds of garbage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Garbage {
    /// A request announces more bytes than it sends.
    Lie,
    /// A request has flipped bits.
    Flips,
    /// A request is truncated.
    Truncated,
    Noise,
}

/// Generates the options and the plan for a seed.
pub fn draw(seed: u64, shard_count: u32) -> (Options, Vec<Planned>) {
    let (storage, _) = kernel_plan::draw_options(seed, shard_count);
    let mut rng = Rng::of(seed, 2);
    let swarm = storage.odds.swarm;
    let profiles = profiles(swarm, &mut rng);
    let options = Options {
        producers: rng.within(1..4) as u32,
        numbered_percent: rng.pick(&[50, 100, 100]),
        consumers: rng.within(1..3) as u32,
        sessions_percent: rng.pick(&[0, 50, 100]),
        topics: rng.within(1..3) as u32,
        partitions: rng.within(1..4) as u32,
        profiles,
        cut_percent: rng.pick(&[2, 5]) * u64::from(swarm.has(Fault::Cut) || swarm.has(Fault::HalfOpen)),
        half_open_percent: swarm.half_open_percent(),
        compressed_percent: rng.pick(&[0, 50, 100]),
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

fn draw_step(rng: &mut Rng, options: &Options) -> Step {
    let storage = &options.storage;
    if let Some(fault) = storage.odds.fault(rng) {
        return Step::Fault(fault);
    }
    if rng.below(100) < options.cut_percent {
        return Step::Cut { client: rng.below(8) as u32, half_open: rng.percent(options.half_open_percent) };
    }
    match rng.below(100) {
        0..85 => Step::Publish {
            producer: rng.below(u64::from(options.producers)) as u32,
            topic: rng.below(u64::from(options.topics)) as u32,
            partition: rng.below(u64::from(options.partitions)) as u32,
            records: 1 + rng.magnitude(storage.records_bits) as u32,
            bytes: storage.payload_bytes(rng),
        },
        85..90 => Step::Garbage {
            how: rng.pick(&[Garbage::Lie, Garbage::Flips, Garbage::Flips, Garbage::Truncated, Garbage::Noise]),
            salt: rng.bits(),
        },
        _ => Step::Fault(FaultStep::Quiet { ms: rng.magnitude(9) }),
    }
}
