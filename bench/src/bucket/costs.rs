// SPDX-License-Identifier: Apache-2.0
//! Checks the request counters and the cost table of `docs/user/costs.md` against the store's own counters.
//!
//! Must not know: why the broker sends a request.

use rig::bucket::Outcome;
use rig::bucket::nodes::Nodes;
use rig::bucket::partition;
use rig::bucket::trial::{Trial, beside, lasting};
use std::time::{Duration, Instant};

const SHARDS: i32 = 4;
const PUT_RATE: f64 = 10.0;
/// The broker's kind of request, the store's operation, and the dollars for one request a second during a month.
const KINDS: [(&str, &str, f64); 3] =
    [("put", "PutObject", 12.96), ("get", "GetObject", 1.0368), ("list", "ListObjectsV2", 12.96)];

pub fn run(trial: &mut Trial) -> Outcome {
    let settings = [("SHARDS", &*SHARDS.to_string()), ("BUCKET_PUT_RATE_MAX", &*PUT_RATE.to_string())];
    let nodes = Nodes::begin(trial, "costs", 3, &settings)?;
    nodes.wait_balanced()?;
    let mut partitions = partition::create(&nodes, "costs", SHARDS)?;
    let duration = trial.scaled_seconds(1_800);

    trial.table(format!("costs: 3 nodes, {SHARDS} idle shards, {} s", duration.as_secs()));
    let idle_puts = measure(trial, &nodes, lasting(duration))?;
    trial.table(format!("costs: 3 nodes, {SHARDS} busy shards at {PUT_RATE} puts a second, {} s", duration.as_secs()));
    let load = || beside(&mut partitions, Duration::ZERO, |partition| partition.append(1, 25), lasting(duration));
    let rate = (measure(trial, &nodes, load)? - idle_puts) / f64::from(SHARDS);
    trial.row("puts of one busy shard", rate, "/s", None);
    trial.row("deviation from `bucket.put_rate_max`", (rate / PUT_RATE - 1.0).abs() * 100.0, "%", Some(10.0));
    partition::verify(&mut partitions).map(drop)
}

/// Adds the rows of one phase, and returns the puts a second.
fn measure(trial: &mut Trial, nodes: &Nodes, phase: impl FnOnce() -> Outcome) -> Outcome<f64> {
    let count = |&(kind, operation, _): &(&str, &str, f64)| -> Outcome<(f64, f64)> {
        let series = format!("polylog_bucket_requests_total{{kind=\"{kind}\"");
        Ok((nodes.metric(&series)?, trial.store.requests(operation)?))
    };
    let counts = || KINDS.iter().map(count).collect::<Outcome<Vec<_>>>();
    let before = counts()?;
    let began = Instant::now();
    phase()?;
    let after = counts()?;
    let seconds = began.elapsed().as_secs_f64();
    let mut dollars = 0.0;
    for (((kind, _, price), before), after) in KINDS.iter().zip(&before).zip(&after) {
        let counted = (after.0 - before.0) / seconds;
        let served = (after.1 - before.1) / seconds;
        trial.row(format!("{kind}s according to `/metrics`"), counted, "/s", None);
        trial.row(format!("{kind}s according to the store"), served, "/s", None);
        dollars += served * price;
    }
    trial.row("a month of these requests at the prices of S3 Standard", dollars, "$", None);
    Ok((after[0].1 - before[0].1) / seconds)
}
