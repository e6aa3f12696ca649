// SPDX-License-Identifier: Apache-2.0
//! Faults under load: the store goes away, an owner dies beside its standby, and a cluster restarts and loses nodes.
//!
//! Must not know: how a shard changes hands. Only clients measure the waits.

use super::sessions::{Amqp, Interruptions, Mqtt, Rocketmq, Session};
use rig::bucket::Outcome;
use rig::bucket::nodes::{CLOUD_LATENCY, Nodes};
use rig::bucket::partition;
use rig::bucket::takeover::{PACE, kill_owner};
use rig::bucket::trial::{Trial, beside, eventually, lasting};
use std::time::{Duration, Instant};

/// Makes spills, checkpoints and deletions frequent.
pub const SMALL_TAIL: (&str, &str) = ("MEMORY_TAIL_BYTES_MAX", "8MiB");
pub const VERIFIED: &str = "Kafka records acknowledged, and read back once and in order";

/// A tiered node goes on without its bucket, beyond its disk budget, and catches up afterwards.
pub fn outage(trial: &mut Trial) -> Outcome {
    const BUDGET_BYTES: f64 = 64e6;
    let duration = trial.scaled_seconds(600);
    trial.table(format!("tiered: the store is gone for {} s, with a disk budget of 64 MB", duration.as_secs()));
    let settings = [("STORAGE", "tiered"), ("TIER_LOCAL_BYTES_MAX", &*format!("{BUDGET_BYTES}B"))];
    let nodes = Nodes::begin(trial, "outage", 1, &settings)?;
    let mut partitions = partition::create(&nodes, "outage", 1)?;
    (0..80).try_for_each(|_| partitions[0].append(4, 250))?;
    partition::take_longest(&mut partitions);
    partitions[0].retries = 0;

    trial.store.kill()?;
    beside(&mut partitions, PACE, |partition| partition.append(1, 25), lasting(duration))?;
    trial.row("publishes refused", partitions[0].retries as f64, "", Some(0.0));
    if partitions[0].retries > 0 {
        return Err("the node refused publishes although its disk had room".into());
    }
    trial.row("the longest publish", partition::take_longest(&mut partitions), "s", None);
    trial.row("local data at the end of the outage", nodes.metric("polylog_tier_local_bytes")? / 1e6, "MB", None);

    trial.store.restart()?;
    let began = Instant::now();
    nodes.wait_copied()?;
    eventually(|| match nodes.metric("polylog_tier_local_bytes")? {
        ..=BUDGET_BYTES => Ok(()),
        bytes => Err(format!("the node keeps {bytes} bytes").into()),
    })?;
    trial.row("until the node is within its budget again", began.elapsed().as_secs_f64(), "s", None);
    trial.row(VERIFIED, partition::verify(&mut partitions)?, "", None);
    Ok(())
}

pub fn standby(trial: &mut Trial) -> Outcome {
    trial.table("bucket: two processes, one shard, `kill -9` of the owner every 10 s, 50 ms on every request");
    let nodes = Nodes::begin(trial, "standby", 2, &[("SHARDS", "1"), SMALL_TAIL, CLOUD_LATENCY])?;
    let mut partitions = partition::create(&nodes, "standby", 4)?;
    let mut gaps = Vec::new();
    while partition::acknowledged(&partitions) < trial.scaled(1_000_000) as f64 {
        gaps.push(kill_owner(trial, &nodes, &mut partitions, 100, Duration::from_secs(10))?);
    }
    trial.spread("a producer's wait during a take-over", gaps, 5.0);
    trial.row(VERIFIED, partition::verify(&mut partitions)?, "", None);
    Ok(())
}

/// Three nodes under the load of all four protocols.
pub fn cluster(trial: &mut Trial) -> Outcome {
    const SHARDS: i32 = 6;
    let nodes = &Nodes::begin(trial, "cluster", 3, &[("SHARDS", &SHARDS.to_string()), SMALL_TAIL, CLOUD_LATENCY])?;
    nodes.wait_balanced()?;
    let mut partitions = partition::create(nodes, "cluster", SHARDS)?;
    let mut amqp = Amqp::default();
    let mut mqtt = Mqtt::default();
    let mut rocketmq = Rocketmq::new(nodes, SHARDS)?;
    let sessions: [&mut dyn Session; 3] = [&mut amqp, &mut mqtt, &mut rocketmq];
    let mut sessions = sessions.map(|session| (session, Interruptions::default()));

    trial.table(format!("cluster: rolling restarts of 3 nodes with {SHARDS} shards, 50 ms on every request"));
    let mut gaps = Vec::new();
    let mut ends = Vec::new();
    for node in (0..trial.scaled(6)).map(|round| round % 3) {
        let restart = || {
            lasting(Duration::from_millis(500))()?;
            nodes.stop(node)?;
            nodes.start(node)?;
            nodes.wait_balanced()
        };
        let produce = || beside(&mut partitions, PACE, |partition| partition.append(2, 5), restart);
        beside(&mut sessions, PACE, |(session, ends)| session.step(nodes, ends), produce)?;
        gaps.push(partition::take_longest(&mut partitions));
        ends.push(sessions.each_mut().map(|(_, ends)| std::mem::take(ends)));
    }
    trial.spread("the longest wait of any shard's producer in a restart", gaps, 1.0);
    report_interruptions(trial, &ends);

    trial.table("the same cluster: `kill -9` of one node");
    let kills = || (0..trial.scaled(6)).map(|_| kill_owner(trial, nodes, &mut partitions, 5, Duration::ZERO)).collect();
    let gaps = beside(&mut sessions, PACE, |(session, ends)| session.step(nodes, ends), kills)?;
    trial.spread("the longest wait of any shard's producer", gaps, 5.0);
    trial.row(VERIFIED, partition::verify(&mut partitions)?, "", None);
    trial.row("AMQP messages confirmed, and read back in order", amqp.verify(nodes)? as f64, "", None);
    Ok(())
}

/// `restarts` has the counts of AMQP, MQTT and RocketMQ for each restart of a node.
fn report_interruptions(trial: &mut Trial, restarts: &[[Interruptions; 3]]) {
    let abrupt = |index: usize| restarts.iter().map(|ends| ends[index].abrupt as f64).sum();
    for (index, protocol) in ["AMQP", "MQTT"].into_iter().enumerate() {
        let most = restarts.iter().map(|ends| ends[index].orderly as f64).fold(0.0, f64::max);
        trial.row(format!("{protocol}: most closes with the protocol's code in one restart"), most, "", Some(1.0));
        trial.row(format!("{protocol}: other errors"), abrupt(index), "", Some(0.0));
    }
    trial.row("RocketMQ: sends that failed three attempts", abrupt(2), "", Some(0.0));
}
