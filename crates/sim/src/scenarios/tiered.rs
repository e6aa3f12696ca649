// SPDX-License-Identifier: Apache-2.0
//! Runs other scenarios' clients and judges on tiered storage, with a faulty disk and a faulty bucket.
//!
//! The seed selects the workload. `tiered/audit.rs` adds outages, restores and copies of the directory.

use super::named;
use super::run::{Outcome, Setup};
use crate::tiered::Options;

const WORKLOADS: [&str; 6] = ["kernel", "compaction", "kernel", "queues", "kernel", "shards"];

pub fn run(setup: &Setup) -> Outcome {
    let name = WORKLOADS[(setup.seed % WORKLOADS.len() as u64) as usize];
    let outcome = named(name).expect("a scenario")(&Setup { is_tiered: true, ..setup.clone() });
    Outcome { options: format!("workload {name}, {:?}, {}", Options::draw(setup.seed), outcome.options), ..outcome }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicted_records_stay_readable_and_every_backup_restores() {
        for seed in 0..WORKLOADS.len() as u64 {
            assert_eq!(run(&Setup::of(seed, 1 + seed as u32 % 2)).failure, None, "seed {seed}");
        }
    }
}
