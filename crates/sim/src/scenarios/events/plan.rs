// SPDX-License-Identifier: Apache-2.0
//! Generates the events scenario's options and operations from a seed.
//!
//! Owns: the random choices. Disk, faults and sizes come from the kernel scenario.

use super::super::kernel::plan::{self, Options as Around};
use crate::rng::Rng;
use crate::scenarios::drive::Planned;
use crate::scenarios::fault_steps::{Fault, FaultStep};
use service_events::definitions::Mode;

/// The options that a seed fixes for the whole run.
#[derive(Clone, Debug)]
pub struct Options {
    pub around: Around,
    pub bus_partitions: u32,
    pub out_partitions: u32,
    pub mode: Mode,
    /// The share of the requests that an erratic endpoint fails.
    pub failure_percent: u64,
}

/// The type of an event on the bus, which decides its triggers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Colour {
    Red,
    Blue,
    /// Matches only the triggers for all events.
    Grey,
}

/// One operation. `which` wraps around the triggers and webhooks.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Publish {
        key: u8,
        colour: Colour,
        count: u64,
        bytes: usize,
    },
    /// Publishes an event into the circle of a binding, or into the circle of a webhook's replies.
    StartCircle {
        has_webhook: bool,
    },
    Pause {
        which: usize,
    },
    Resume {
        which: usize,
    },
    /// Saves a definition unchanged, which gives the definition a new revision.
    Save {
        which: usize,
    },
    Replay {
        from: u64,
    },
    /// Moves the records of the small queue away, so that the queue has room again.
    Drain,
    /// Deletes the small queue if the queue is empty.
    DeleteTarget,
    DeclareTarget,
    /// A second router and a second sender run for a while, and their commands arrive late.
    Twins {
        lag_ms: u64,
        ms: u64,
    },
    Checkpoint,
    Fault(FaultStep),
}

/// Generates the options and the plan for a seed.
pub fn draw(seed: u64, shard_count: u32) -> (Options, Vec<Planned<Step>>) {
    let (mut around, _) = plan::draw_options(seed, shard_count);
    let mut rng = Rng::of(seed, 23);
    // A jump across a restart lengthens the running leases, beyond the time that a run waits.
    around.odds.swarm.leave_out(Fault::ClockJump);
    around.odds.death_percent *= 2;
    around.payload_bits = rng.pick(&[4, 8, 11]);
    around.settings.coordinators = || vec![service_events::coordinator()];
    // A run waits for many seconds of backoff, and frequent checks would use most of its processor time.
    around.settings.retention_check_ms = 2_000;
    let options = Options {
        around,
        bus_partitions: rng.pick(&[1, 2, 4]),
        out_partitions: rng.pick(&[1, 3]),
        mode: rng.pick(&[Mode::Binary, Mode::Structured]),
        failure_percent: rng.pick(&[0, 15, 35]),
    };
    let plan = (0..rng.within(60..120)).map(|_| {
        let gap_us = if rng.percent(30) { 0 } else { rng.magnitude(options.around.gap_bits + 6) };
        Planned { gap_us, step: draw_step(&mut rng, &options) }
    });
    let plan = plan.collect();
    (options, plan)
}

fn draw_step(rng: &mut Rng, options: &Options) -> Step {
    if let Some(fault) = options.around.odds.fault(rng) {
        return Step::Fault(fault);
    }
    let which = rng.below(60) as usize;
    match rng.below(100) {
        0..50 => Step::Publish {
            key: rng.below(4) as u8,
            colour: rng.pick(&[Colour::Red, Colour::Red, Colour::Blue, Colour::Grey]),
            count: rng.pick(&[1, 1, 2, 5]),
            bytes: options.around.payload_bytes(rng) as usize,
        },
        50..52 => Step::StartCircle { has_webhook: rng.percent(50) },
        52..56 => Step::Pause { which },
        56..66 => Step::Resume { which },
        66..69 => Step::Save { which },
        69..72 => Step::Replay { from: rng.magnitude(5) },
        72..79 => Step::Drain,
        79 => Step::DeleteTarget,
        80..83 => Step::DeclareTarget,
        83..87 => Step::Twins { lag_ms: rng.pick(&[0, 2, 40]), ms: rng.pick(&[100, 1_000]) },
        87..90 => Step::Checkpoint,
        _ => Step::Fault(FaultStep::Quiet { ms: rng.magnitude(11) }),
    }
}
