// SPDX-License-Identifier: Apache-2.0
//! Kills, pauses and wipes real log stores under load, alone and together with a shard's owner.
//!
//! Must not know: how a shard changes hands. Only clients measure the waits.

use super::faults::{SMALL_TAIL, VERIFIED};
use rig::bucket::Outcome;
use rig::bucket::nodes::{CLOUD_LATENCY, Nodes};
use rig::bucket::partition::{self, Partition};
use rig::bucket::store::Store;
use rig::bucket::takeover::PACE;
use rig::bucket::trial::{Trial, beside, in_parallel, lasting};
use std::process::Command;
use std::time::Duration;

const SHARDS: i32 = 3;

#[derive(Clone, Copy)]
enum Fault {
    Kill,
    Pause,
    /// The server dies, and returns with an empty disk.
    KillAndWipe,
    /// The objects vanish, and the server goes on answering.
    Wipe,
}

impl Fault {
    const ALL: [(Fault, &str); 4] = [
        (Fault::Kill, "killed"),
        (Fault::Pause, "paused"),
        (Fault::KillAndWipe, "killed, and back with an empty disk"),
        (Fault::Wipe, "wiped while it runs"),
    ];

    fn begin(self, store: &mut Store) -> Outcome {
        match self {
            Fault::Kill => store.kill(),
            Fault::Pause => store.pause(),
            Fault::KillAndWipe => store.kill().and_then(|()| store.wipe()),
            Fault::Wipe => store.wipe(),
        }
    }

    fn end(self, store: &mut Store) -> Outcome {
        match self {
            Fault::Kill | Fault::KillAndWipe => store.restart(),
            Fault::Pause => store.resume(),
            Fault::Wipe => Ok(()),
        }
    }
}

fn append(partition: &mut Partition<'_>) -> Outcome {
    partition.append(2, 10)
}

/// The loss of any one of three stores loses nothing and stops nothing.
pub fn three(trial: &mut Trial) -> Outcome {
    let (mut stores, log_url) = trial.log_stores("three", 3)?;
    let settings = [("SHARDS", &*SHARDS.to_string()), ("BUCKET_LOG_URL", &log_url), SMALL_TAIL, CLOUD_LATENCY];
    let nodes = &Nodes::begin(trial, "three", 3, &settings)?;
    nodes.wait_balanced()?;
    let mut partitions = partition::create(nodes, "three", SHARDS)?;
    // The strikes go round, so every store is wiped, and later strikes rest on stores that have rejoined.
    let mut turn = 0;
    for kills_owner in [false, true] {
        let (company, wait_s_max) = if kills_owner { (", and an owner dies too", 5.0) } else { ("", 1.0) };
        trial.table(format!("three log stores, 3 nodes: a producer's longest wait while one store fails{company}"));
        for (fault, words) in Fault::ALL {
            let mut waits = Vec::new();
            for _ in 0..trial.scaled(2) {
                turn += 1;
                waits.push(strike(trial, nodes, &mut partitions, (fault, &mut stores[turn % 3]), kills_owner)?);
            }
            trial.spread(words, waits, wait_s_max);
        }
    }
    // A last take-over of every shard shows that the stores hold what the owners had in memory.
    (0..3).try_for_each(|node| nodes.kill(node))?;
    nodes.start(0)?;
    trial.row(VERIFIED, partition::verify(&mut partitions)?, "", None);
    Ok(())
}

/// Returns the longest append during the fault, in seconds. Fails unless every shard acknowledges during the fault.
fn strike(
    trial: &mut Trial,
    nodes: &Nodes,
    partitions: &mut [Partition<'_>],
    (fault, store): (Fault, &mut Store),
    kills_owner: bool,
) -> Outcome<f64> {
    nodes.wait_log_stores()?;
    let victim = trial.rng.pick(&nodes.wait_balanced()?);
    partition::take_longest(partitions);
    beside(partitions, PACE, append, || {
        // The pause varies the phase of heartbeats and spills at the fault.
        lasting(Duration::from_millis(trial.rng.within(500..1_500)))()?;
        fault.begin(store)?;
        lasting(Duration::from_millis(trial.rng.within(0..300)))()?;
        if kills_owner {
            nodes.kill(victim)?;
            nodes.wait_balanced()?;
        }
        // A request to a paused store fails only after 10 s.
        lasting(trial.scaled_seconds(12).max(Duration::from_secs(2)))()
    })?;
    in_parallel(partitions, append)?;
    let wait_s = partition::take_longest(partitions);
    beside(partitions, PACE, append, || {
        if kills_owner {
            // The node starts while the store is still away.
            nodes.start(victim)?;
        }
        fault.end(store)?;
        nodes.wait_balanced()?;
        nodes.wait_log_stores()
    })?;
    Ok(wait_s)
}

/// The bucket stands in while a single store is away. Only its loss together with the owner loses records.
pub fn one(trial: &mut Trial) -> Outcome {
    let (mut stores, log_url) = trial.log_stores("one", 1)?;
    let settings = [("SHARDS", "1"), ("BUCKET_LOG_URL", &log_url), ("BUCKET_LOG_AGE_MAX_MS", "1s"), CLOUD_LATENCY];
    let nodes = &Nodes::begin(trial, "one", 1, &settings)?;
    let store = &mut stores[0];
    let mut partitions = partition::create(nodes, "one", 2)?;
    trial.table("one log store: a producer's longest wait while the store fails for 2 s");
    for (fault, words) in Fault::ALL {
        beside(&mut partitions, PACE, append, || {
            lasting(Duration::from_millis(trial.rng.within(500..1_500)))()?;
            fault.begin(store)?;
            lasting(Duration::from_secs(2))()?;
            fault.end(store)?;
            nodes.wait_log_stores()
        })?;
        trial.row(words, partition::take_longest(&mut partitions), "s", None);
        nodes.kill(0)?;
        nodes.start(0)?;
    }
    trial.row(VERIFIED, partition::verify(&mut partitions)?, "", None);

    trial.table("one log store, wiped together with the owner; `bucket.log_age_max_ms` is 1 s");
    let mut recent = partition::create(nodes, "recent", 1)?;
    beside(&mut recent, PACE, append, lasting(Duration::from_secs(5)))?;
    nodes.kill(0)?;
    store.wipe()?;
    let mut salvage = Command::new(&trial.program);
    let output = salvage
        .args(["salvage", &nodes.url, "--accept-loss", "--json", "--log-url", &log_url])
        .envs(trial.store.environment())
        .output()?;
    let report: serde_json::Value = serde_json::from_slice(&output.stdout)
        .map_err(|_| format!("salvage failed: {}", String::from_utf8_lossy(&output.stderr)))?;
    if !report["findings"].to_string().contains("from shortly before") {
        return Err(format!("salvage names no time range: {report}").into());
    }
    nodes.start(0)?;
    trial.row("older records, read back once and in order", partition::verify(&mut partitions)?, "", None);
    Ok(())
}
