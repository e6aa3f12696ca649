// SPDX-License-Identifier: Apache-2.0
//! Runs other scenarios with encryption, on a disk, tiered and in a bucket. The seed selects the scenario.

use super::named;
use super::run::{Outcome, Setup};

/// A prime length lets each scenario reach all of its own workloads, which the seed selects too.
const SCENARIOS: [&str; 13] = [
    "kernel",
    "tiered",
    "bucket",
    "queues",
    "owners",
    "compaction",
    "tiered",
    "cluster",
    "kernel",
    "shards",
    "bucket",
    "leases",
    "transactions-bucket",
];

pub fn run(setup: &Setup) -> Outcome {
    let name = SCENARIOS[(setup.seed % SCENARIOS.len() as u64) as usize];
    let outcome = named(name).expect("a scenario")(&Setup { is_encrypted: true, ..setup.clone() });
    Outcome { options: format!("scenario {name}, {}", outcome.options), ..outcome }
}
