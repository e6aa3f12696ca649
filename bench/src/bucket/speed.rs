// SPDX-License-Identifier: Apache-2.0
//! The speed of the log in a bucket: acknowledgement time, the throughput of a cluster, and the second hop.
//!
//! Must not know: faults.

use crate::outcome::{Times, histogram};
use hdrhistogram::Histogram;
use rig::bucket::Outcome;
use rig::bucket::nodes::Nodes;
use rig::bucket::partition::{self, RECORD_BYTES};
use rig::bucket::publisher::Publisher;
use rig::bucket::trial::{Trial, beside, lasting};
use std::time::{Duration, Instant};

pub fn timed(times: &mut Histogram<u64>, work: impl FnOnce() -> Outcome) -> Outcome {
    let began = Instant::now();
    work()?;
    Ok(times.record(began.elapsed().as_micros() as u64)?)
}

/// Alternates one bare put with one produce request.
pub fn latency(trial: &mut Trial) -> Outcome {
    trial.table("bucket: one record of 1 KB at a time");
    let nodes = Nodes::begin(trial, "latency", 1, &[("SHARDS", "1")])?;
    let mut partitions = partition::create(&nodes, "latency", 1)?;
    let mut bare = trial.store.bare_client()?;
    let mut puts = histogram();
    let mut acks = histogram();
    for _ in 0..trial.scaled(1_500) {
        timed(&mut puts, || bare.put(RECORD_BYTES))?;
        timed(&mut acks, || partitions[0].append(1, 1))?;
    }
    let puts = Times::from(&puts);
    let acks = Times::from(&acks);
    trial.row("the store's own put, p50", puts.p50_ms, "ms", None);
    trial.row("acknowledgement, p50", acks.p50_ms, "ms", None);
    trial.row("difference", acks.p50_ms - puts.p50_ms, "ms", Some(2.0));
    trial.row("the store's own put, p99", puts.p99_ms, "ms", None);
    trial.row("acknowledgement, p99", acks.p99_ms, "ms", None);
    partition::verify(&mut partitions).map(drop)
}

pub fn throughput(trial: &mut Trial) -> Outcome {
    trial.table("cluster: 12 shards, 12 Kafka producers, records of 1 KB");
    let nodes = Nodes::begin(trial, "throughput", 1, &[("SHARDS", "12")])?;
    nodes.wait_balanced()?;
    produce(trial, &nodes, "one-node")?;
    for id in 1..3 {
        let began = Instant::now();
        nodes.start(id)?;
        nodes.wait_balanced()?;
        let what = format!("node {} of 3, from its start until the shares are even", id + 1);
        trial.row(what, began.elapsed().as_secs_f64(), "s", Some(60.0));
    }
    produce(trial, &nodes, "three-nodes")?;
    drop(nodes);
    second_hop(trial)
}

fn produce(trial: &mut Trial, nodes: &Nodes, topic: &'static str) -> Outcome {
    let mut partitions = partition::create(nodes, topic, 12)?;
    let began = Instant::now();
    let nodes_s = nodes.cpu_seconds()?;
    let store_s = trial.store.cpu_seconds()?;
    beside(&mut partitions, Duration::ZERO, |partition| partition.append(4, 250), lasting(trial.scaled_seconds(10)))?;
    let millions = partition::acknowledged(&partitions) / 1e6;
    let nodes_s = nodes.cpu_seconds()? - nodes_s;
    let store_s = trial.store.cpu_seconds()? - store_s;
    let label = topic.replace('-', " ");
    trial.row(&label, millions * RECORD_BYTES as f64 / began.elapsed().as_secs_f64(), "MB/s", None);
    trial.row(format!("{label}: the brokers' CPU for each record"), nodes_s / millions, "µs", None);
    trial.row(format!("{label}: the store's CPU for each record"), store_s / millions, "µs", None);
    partition::verify(&mut partitions).map(drop)
}

/// Uses a transient queue, because the variance of a put would hide the hop.
fn second_hop(trial: &mut Trial) -> Outcome {
    trial.table("the second hop: confirmed AMQP messages of 1 KB to a transient queue");
    let nodes = Nodes::begin(trial, "hop", 2, &[("SHARDS", "1")])?;
    let owner = nodes.wait_balanced()?[0];
    for (node, label) in [(owner, "at the owner"), (1 - owner, "through another node")] {
        let mut publisher = Publisher::open(nodes.address_of(node, "amqp")?, false)?;
        let mut times = histogram();
        for _ in 0..trial.scaled(5_000) {
            timed(&mut times, || Ok(publisher.publish(0..1)?))?;
        }
        trial.row(format!("{label}: one at a time, p50"), Times::from(&times).p50_ms * 1e3, "µs", None);
        let rounds = trial.scaled(5_000);
        let before_s = nodes.cpu_seconds()?;
        (0..rounds).try_for_each(|_| publisher.publish(0..100))?;
        let cpu_us = (nodes.cpu_seconds()? - before_s) * 1e6 / (rounds * 100) as f64;
        trial.row(format!("{label}: 100 at a time, both nodes' CPU for each message"), cpu_us, "µs", None);
    }
    Ok(())
}
