// SPDX-License-Identifier: Apache-2.0
//! Generates the leases scenario's options and operations from a seed.
//!
//! Owns: the random choices. Disk, faults and sizes come from the kernel scenario.

use super::super::kernel::plan::{self, Options as Around};
use crate::rng::Rng;
use crate::scenarios::drive::Planned;
use crate::scenarios::fault_steps::{Fault, FaultStep};
use kernel::api::lease::Order;

pub const GROUPS: usize = 2;

/// The options that a seed fixes for the whole run.
#[derive(Clone, Debug)]
pub struct Options {
    pub around: Around,
    pub partitions: u32,
    pub groups: [Rules; GROUPS],
}

/// The rules with which a group always polls.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub order: Order,
    /// The group's filter refuses the records with this key.
    pub unwanted_key: Option<u8>,
    pub deliveries_max: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Ack,
    Extend { ms: u64 },
    Release { ms: u64 },
    Reject,
}

#[derive(Clone, Copy, Debug)]
pub struct Poll {
    pub group: usize,
    /// The poll reads this partition first, and then the other partitions of the same shard.
    pub partition: usize,
    pub records: u32,
    pub lease_ms: u64,
    pub wait_ms: u64,
    pub attempt: Option<u8>,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Publish {
        partition: usize,
        key: u8,
        records: u64,
        bytes: usize,
    },
    Poll(Poll),
    /// Uses receipts, valid or not, counted from the newest.
    Resolve {
        skipped: usize,
        count: usize,
        verb: Verb,
    },
    Disconnect,
    Checkpoint,
    Fault(FaultStep),
}

/// Generates the options and the plan for a seed.
pub fn draw(seed: u64, shard_count: u32) -> (Options, Vec<Planned<Step>>) {
    let (mut around, _) = plan::draw_options(seed, shard_count);
    let mut rng = Rng::of(seed, 5);
    // A deadline crosses a restart as a wall-clock time, and the judge compares deadlines with that clock.
    around.odds.swarm.leave_out(Fault::ClockJump);
    around.payload_bits = rng.pick(&[5, 9, 11]);
    around.settings.lent_batch_bytes_min = rng.pick(&[64, 64 << 10]);
    let groups = std::array::from_fn(|_| Rules {
        order: rng.pick(&[Order::None, Order::Key, Order::Key, Order::Source]),
        unwanted_key: rng.percent(30).then_some(0),
        deliveries_max: rng.pick(&[None, Some(1), Some(3)]),
    });
    let options = Options { around, partitions: rng.pick(&[1, 2, 4]), groups };
    let plan = (0..rng.within(150..300)).map(|_| {
        let gap_us = if rng.percent(40) { 0 } else { rng.magnitude(options.around.gap_bits) };
        Planned { gap_us, step: draw_step(&mut rng, &options) }
    });
    let plan = plan.collect();
    (options, plan)
}

fn draw_step(rng: &mut Rng, options: &Options) -> Step {
    if let Some(fault) = options.around.odds.fault(rng) {
        return Step::Fault(fault);
    }
    let partition = rng.below(options.partitions.into()) as usize;
    let ms = rng.pick(&[5, 50, 400, 3_000]);
    match rng.below(100) {
        0..25 => Step::Publish {
            partition,
            key: rng.below(4) as u8,
            records: rng.within(1..4),
            bytes: options.around.payload_bytes(rng) as usize,
        },
        25..55 => Step::Poll(Poll {
            group: rng.below(GROUPS as u64) as usize,
            partition,
            records: rng.below(6) as u32,
            lease_ms: ms,
            wait_ms: rng.pick(&[0, 20, 1_000]),
            attempt: rng.percent(20).then(|| rng.below(3) as u8),
        }),
        55..80 => Step::Resolve {
            skipped: rng.magnitude(4) as usize,
            count: rng.within(1..5) as usize,
            verb: rng.pick(&[Verb::Ack, Verb::Ack, Verb::Extend { ms }, Verb::Release { ms: ms / 10 }, Verb::Reject]),
        },
        80 => Step::Disconnect,
        81..84 => Step::Checkpoint,
        _ => Step::Fault(FaultStep::Quiet { ms: rng.magnitude(7) }),
    }
}
