// SPDX-License-Identifier: Apache-2.0
//! One take-over under load, as the producers see it.
//!
//! Must not know: how a shard changes hands.

use super::Outcome;
use super::nodes::Nodes;
use super::partition::{self, Partition};
use super::trial::{Trial, beside, lasting};
use std::time::{Duration, Instant};

/// The time between two steps of a client during a fault.
pub const PACE: Duration = Duration::from_millis(50);

/// Kills the owner of a random shard under load, and starts the node again once other nodes serve its shards.
///
/// Batches have `records` records, and the round lasts at least `period`. Returns the longest append in seconds.
pub fn kill_owner(
    trial: &mut Trial,
    nodes: &Nodes,
    partitions: &mut [Partition<'_>],
    records: i64,
    period: Duration,
) -> Outcome<f64> {
    partition::take_longest(partitions);
    let append = |partition: &mut Partition<'_>| partition.append(4, records);
    beside(partitions, PACE, append, || {
        let began = Instant::now();
        let victim = trial.rng.pick(&nodes.wait_balanced()?);
        // The pause varies the phase of heartbeats and spills at the kill.
        std::thread::sleep(Duration::from_millis(trial.rng.within(500..1_500)));
        nodes.kill(victim)?;
        nodes.wait_balanced()?;
        nodes.start(victim)?;
        nodes.wait_balanced()?;
        lasting(period.saturating_sub(began.elapsed()))()
    })?;
    Ok(partition::take_longest(partitions))
}
