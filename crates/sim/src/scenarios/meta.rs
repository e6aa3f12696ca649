// SPDX-License-Identifier: Apache-2.0
//! Tests the simulator's determinism. Two runs of a seed must produce identical traces, or failures could not be
//! replayed.

use super::run::{Failure, Outcome, Run, Setup};

/// Runs a seed twice in the main scenarios, and in one further scenario. Returns the first mismatch, or else the last
/// outcome. The further scenario takes turns, so consecutive seeds cover all of [`super::ALL`].
pub fn run(setup: &Setup) -> Outcome {
    let all = Vec::from_iter(super::ALL.iter().filter(|(name, _)| *name != "meta"));
    let (_, further) = all[(setup.seed % all.len() as u64) as usize];
    let others: [Run; _] = [
        *further,
        super::leases::run,
        super::rocketmq::run,
        super::mqtt::run,
        super::transactions::run,
        super::amqp::run,
        super::queues::run,
        super::groups::run,
        super::kafka::run,
        super::compaction::run,
        super::mirrors::run,
        super::rot::run,
        super::tiered::run,
        super::nodes::bucket,
        super::nodes::cluster,
    ];
    let differs = others.into_iter().map(|run| twice(run, setup)).find(|outcome| outcome.failure.is_some());
    differs.unwrap_or_else(|| twice(super::kernel::run, setup))
}

fn twice(run: Run, setup: &Setup) -> Outcome {
    let mut first = run(setup);
    let second = run(setup);
    if first.trace_hash != second.trace_hash || first.failure != second.failure {
        let text = format!(
            "two runs of one seed differ: traces {:016x} and {:016x}, ends {:?} and {:?}",
            first.trace_hash, second.trace_hash, first.failure, second.failure
        );
        first.failure = Some(Failure::new(text));
    }
    first
}
