// SPDX-License-Identifier: Apache-2.0
//! The number of seeds of every scenario of the simulator, in the tests and at night.
//!
//! No other file holds such a count, so a cut shows in the diff of this file. Fewer seeds make a weaker check: a
//! commit that lowers a number does nothing else, and gives its reason.

/// Each scenario with its seeds on one shard and on two, in `cargo xtask test --full`. Shorter runs take a tenth.
const FULL: &[(&str, [u32; 2])] = &[
    ("kernel", [3_000, 3_000]),
    ("compaction", [500, 300]),
    ("leases", [300, 300]),
    ("kafka", [300, 300]),
    ("groups", [500, 300]),
    ("share", [40, 40]),
    ("amqp", [80, 80]),
    ("transactions", [16, 8]),
    ("transactions-bucket", [8, 4]),
    ("rocketmq", [40, 40]),
    ("mqtt", [40, 40]),
    ("events", [40, 40]),
    ("sqs", [40, 40]),
    ("queues", [500, 300]),
    ("line", [80, 80]),
    ("rot", [2_000, 2_000]),
    ("shards", [80, 80]),
    ("tiered", [60, 60]),
    ("encrypted", [26, 13]),
    ("bucket", [1_000, 200]),
    ("owners", [80, 80]),
    ("cluster", [1_000, 50]),
    ("moves", [6, 6]),
    ("partition-moves", [68, 34]),
    ("mirrors", [40, 40]),
    ("copies", [40, 40]),
    ("balance", [6, 1]),
    ("overload", [30, 30]),
    ("cut", [30, 30]),
    ("meta", [30, 30]),
];

/// The runs of `cargo xtask nightly`: the simulator's arguments, the seeds, and the time limit in minutes.
///
/// A limit only ends a run that hangs, and leaves room for two Xeon cores of 2 GHz.
pub const NIGHTLY: &[(&str, u64, u64)] = &[
    ("kernel --require-sometimes", 280_000, 40),
    ("tiered --shards 2 --require-sometimes", 3_000, 5),
    ("kernel --shards 2 --require-sometimes", 100_000, 17),
    ("kafka --require-sometimes", 20_000, 9),
    ("groups --shards 2 --require-sometimes", 8_000, 25),
    ("compaction --shards 2 --require-sometimes", 15_000, 9),
    ("rot --require-sometimes", 50_000, 6),
    ("queues --require-sometimes", 40_000, 8),
    ("amqp --shards 2 --require-sometimes", 30_000, 19),
    ("transactions --require-sometimes", 1_000, 2),
    ("transactions --shards 2 --require-sometimes", 1_000, 2),
    ("transactions-bucket --require-sometimes", 1_000, 3),
    ("bucket --require-sometimes", 10_000, 2),
    ("owners --shards 2", 2_000, 2),
    ("cluster --require-sometimes", 8_000, 20),
    ("moves", 300, 1),
    ("partition-moves --shards 2 --require-sometimes", 1_700, 9),
    ("balance", 50, 2),
    ("overload --shards 2 --require-sometimes", 1_500, 1),
    ("cut --shards 2 --require-sometimes", 1_500, 3),
    ("events --shards 2 --require-sometimes", 400, 2),
    ("sqs --require-sometimes", 400, 1),
    ("leases --shards 2 --require-sometimes", 3_000, 3),
    ("share --shards 2 --require-sometimes", 1_000, 3),
    ("rocketmq --require-sometimes", 1_000, 1),
    ("mqtt --require-sometimes", 1_500, 2),
    ("line", 3_000, 1),
    ("shards --shards 2", 1_000, 2),
    ("mirrors", 1_000, 5),
    ("copies", 1_000, 4),
    ("encrypted", 1_000, 2),
    ("meta", 150, 4),
];

/// The seeds of a scenario on one shard and on two.
///
/// # Errors
/// The scenario has no row. There is no default, so that the author of a scenario has to choose.
pub fn in_full_run(scenario: &str) -> Result<[u32; 2], String> {
    let row = FULL.iter().find(|(name, _)| *name == scenario);
    row.map(|(_, seeds)| *seeds).ok_or_else(|| format!("the scenario {scenario} needs a row in {}", file!()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The full run demands a row of [`FULL`] for every scenario that the simulator lists.
    #[test]
    fn every_scenario_runs_at_night_too() {
        for (scenario, _) in FULL {
            let is_run = NIGHTLY.iter().any(|(arguments, ..)| arguments.split(' ').next() == Some(scenario));
            assert!(is_run, "{scenario} needs a row in NIGHTLY");
        }
    }
}
