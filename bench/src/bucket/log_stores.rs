// SPDX-License-Identifier: Apache-2.0
//! The time of an acknowledgement through log stores.
//!
//! Must not know: faults.

use super::speed::timed;
use crate::outcome::{Times, histogram};
use rig::bucket::Outcome;
use rig::bucket::nodes::{CLOUD_LATENCY, Nodes};
use rig::bucket::partition::{self, RECORD_BYTES};
use rig::bucket::publisher::Publisher;
use rig::bucket::store::{BareClient, Store};
use rig::bucket::trial::Trial;
use std::time::{Duration, Instant};

/// The slowest store finishes its put in this time, so that no put slows the next measurement.
const REST: Duration = Duration::from_millis(10);
/// 200 confirms a second.
const CONFIRM_MS_MAX: f64 = 5.0;

/// One sender that waits for each acknowledgement, with one log store, with three, and with none.
pub fn latency(trial: &mut Trial) -> Outcome {
    for (count, prefix, title) in
        [(3, "three", "three log stores"), (1, "one", "one log store"), (0, "none", "no log store")]
    {
        trial.table(format!("{title}, 50 ms on every request to the main bucket: one record of 1 KB at a time"));
        let (stores, nodes) = one_node(trial, prefix, count)?;
        if count > 0 {
            against_bare_puts(trial, &nodes, &stores)?;
        }
        let mut publisher = Publisher::open(nodes.address("amqp")?, true)?;
        let began = Instant::now();
        let mut confirms = 0;
        while began.elapsed() < trial.scaled_seconds(20) {
            publisher.publish(confirms..confirms + 1)?;
            confirms += 1;
        }
        let rate = confirms as f64 / began.elapsed().as_secs_f64();
        trial.row("confirms of one synchronous AMQP sender", rate, "/s", None);
        trial.row("one confirm, mean", 1e3 / rate, "ms", (count > 0).then_some(CONFIRM_MS_MAX));
    }
    Ok(())
}

/// Alternates a bare put to all stores with one produce request.
fn against_bare_puts(trial: &mut Trial, nodes: &Nodes, stores: &[Store]) -> Outcome {
    let mut partitions = partition::create(nodes, "latency", 1)?;
    let mut clients = stores.iter().map(Store::bare_client).collect::<Outcome<Vec<_>>>()?;
    let mut puts = histogram();
    let mut acks = histogram();
    for _ in 0..trial.scaled(1_000) {
        puts.record(BareClient::put_to_all(&mut clients, RECORD_BYTES)?[stores.len() / 2].as_micros() as u64)?;
        std::thread::sleep(REST);
        timed(&mut acks, || partitions[0].append(1, 1))?;
        std::thread::sleep(REST);
    }
    let puts = Times::from(&puts);
    let acks = Times::from(&acks);
    let put = if stores.len() == 1 { "the store's own put" } else { "the second-fastest of three bare puts" };
    trial.row(format!("{put}, p50"), puts.p50_ms, "ms", None);
    trial.row("acknowledgement, p50", acks.p50_ms, "ms", None);
    trial.row("difference", acks.p50_ms - puts.p50_ms, "ms", Some(1.0));
    trial.row(format!("{put}, p99"), puts.p99_ms, "ms", None);
    trial.row("acknowledgement, p99", acks.p99_ms, "ms", None);
    partition::verify(&mut partitions).map(drop)
}

fn one_node(trial: &Trial, prefix: &str, store_count: usize) -> Outcome<(Vec<Store>, Nodes)> {
    let (stores, log_url) = trial.log_stores(prefix, store_count)?;
    let nodes = Nodes::begin(trial, prefix, 1, &[("SHARDS", "1"), ("BUCKET_LOG_URL", &log_url), CLOUD_LATENCY])?;
    if store_count > 0 {
        nodes.wait_log_stores()?;
    }
    Ok((stores, nodes))
}
