// SPDX-License-Identifier: Apache-2.0
//! The most that one shard carries. A partition and a vhost's queues stay on their shard, so the figures bound both.
//!
//! Must not know: faults.

use rig::bucket::Outcome;
use rig::bucket::nodes::{CLOUD_LATENCY, Nodes};
use rig::bucket::partition::{self, RECORD_BYTES};
use rig::bucket::publisher::Publisher;
use rig::bucket::trial::{Trial, beside, lasting};
use std::time::{Duration, Instant};

pub fn run(trial: &mut Trial) -> Outcome {
    trial.table("one shard, 50 ms on every request, records of 1 KB");
    let nodes = Nodes::begin(trial, "shard", 1, &[("SHARDS", "1"), CLOUD_LATENCY])?;
    let duration = trial.scaled_seconds(10);

    let mut partitions = partition::create(&nodes, "shard", 8)?;
    let began = Instant::now();
    let cpu_s = nodes.cpu_seconds()?;
    beside(&mut partitions, Duration::ZERO, |partition| partition.append(4, 250), lasting(duration))?;
    let seconds = began.elapsed().as_secs_f64();
    let millions = partition::acknowledged(&partitions) / 1e6;
    trial.row("8 Kafka producers", millions * RECORD_BYTES as f64 / seconds, "MB/s", None);
    trial.row("the broker's CPU for each record", (nodes.cpu_seconds()? - cpu_s) / millions, "µs", None);
    partition::verify(&mut partitions)?;

    let open = |_| Ok((Publisher::open(nodes.address("amqp")?, true)?, 0));
    let mut publishers = (0..8).map(open).collect::<Outcome<Vec<(Publisher, u64)>>>()?;
    let publish = |(publisher, sent): &mut (Publisher, u64)| {
        publisher.publish(*sent..*sent + 500)?;
        *sent += 500;
        Ok(())
    };
    let began = Instant::now();
    beside(&mut publishers, Duration::ZERO, publish, lasting(duration))?;
    let rate = publishers.iter().map(|(_, sent)| *sent as f64).sum::<f64>() / began.elapsed().as_secs_f64();
    trial.row("8 AMQP publishers to one durable queue, 500 unconfirmed each", rate, "/s", None);
    Ok(())
}
