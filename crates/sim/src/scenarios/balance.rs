// SPDX-License-Identifier: Apache-2.0
//! Placement under made-up traffic, pins, a pool and mishaps. `fleet/balance.rs` acts and judges.

use super::kernel::plan::draw_options;
use super::run::{Failure, Outcome, Setup};
use crate::clock::Clock;
use crate::fleet::{BALANCE_SHARD_COUNT, Fleet, Options};
use crate::rng::Rng;

pub fn run(setup: &Setup) -> Outcome {
    let mut rng = Rng::of(setup.seed, 37);
    let clock = Clock::default();
    if setup.trace {
        clock.trace_lines();
    }
    let options = Options::for_balance(&mut rng);
    let settings = draw_options(setup.seed, BALANCE_SHARD_COUNT).0.settings;
    let mut fleet = Fleet::new(setup.seed, options, clock.clone(), settings, setup.clients_alone);
    Outcome {
        failure: fleet.judge_balance(&mut rng).err().map(Failure::new),
        options: format!("{:?}", fleet.options()),
        trace_hash: clock.trace_hash(),
        virtual_us: clock.us(),
        trace: clock.take_lines(),
        sightings: fleet.into_sightings(),
        ..Outcome::default()
    }
}
