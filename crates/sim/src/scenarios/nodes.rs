// SPDX-License-Identifier: Apache-2.0
//! The scenarios whose log is in a bucket. Each scenario runs other scenarios' clients and judges on a `fleet`.
//!
//! The seed selects the workload, so consecutive seeds cover all workloads.

use super::run::{Outcome, Run, Setup};
use super::{named, roaming};
use crate::fleet::Layout;

const ACROSS_OWNERS: [&str; 11] =
    ["kernel", "compaction", "leases", "queues", "shards", "kafka", "groups", "amqp", "rocketmq", "mqtt", "share"];
/// A cheap workload gets more seeds.
const ON_A_CLUSTER: [&str; 11] =
    ["roaming", "kafka", "amqp", "shards", "roaming", "mqtt", "rocketmq", "groups", "roaming", "amqp", "share"];

/// Two to four processes fight for the shards.
pub fn bucket(setup: &Setup) -> Outcome {
    run_on(Layout::Rivals, &["roaming"], setup)
}

/// Every restart of a workload is a change of owner.
pub fn owners(setup: &Setup) -> Outcome {
    run_on(Layout::Succession, &ACROSS_OWNERS, setup)
}

/// Clients use any of two to four members. The run has up to two shards more than the setup asks for.
pub fn cluster(setup: &Setup) -> Outcome {
    let shard_count = setup.shard_count + (setup.seed % 3) as u32;
    run_on(Layout::Cluster, &ON_A_CLUSTER, &Setup { shard_count, ..setup.clone() })
}

/// Transactions run on a cluster in two seeds of four, across owners in the third, and tiered in the fourth.
pub fn transactions(setup: &Setup) -> Outcome {
    let shard_count = setup.shard_count + (setup.seed % 3) as u32;
    match setup.seed % 4 {
        0 | 1 => run_on(Layout::Cluster, &["transactions"], &Setup { shard_count, ..setup.clone() }),
        2 => run_on(Layout::Succession, &["transactions"], &Setup { shard_count, ..setup.clone() }),
        _ => super::transactions::run(&Setup { is_tiered: true, ..setup.clone() }),
    }
}

fn run_on(layout: Layout, workloads: &[&str], setup: &Setup) -> Outcome {
    let name = workloads[(setup.seed % workloads.len() as u64) as usize];
    let run: Run = if name == "roaming" { roaming::run } else { named(name).expect("a scenario") };
    let outcome = run(&Setup { layout: Some(layout), ..setup.clone() });
    Outcome { options: format!("workload {name}, {}", outcome.options), ..outcome }
}
