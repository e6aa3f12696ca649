// SPDX-License-Identifier: Apache-2.0
//! One bucket of 10 GB through its life: written by a tiered node, read back, restored, then served with a standby.
//!
//! Must not know: how the broker copies or evicts.

use crate::outcome::{Times, histogram};
use hdrhistogram::Histogram;
use rig::bucket::Outcome;
use rig::bucket::nodes::{CLOUD_LATENCY, Nodes};
use rig::bucket::partition::{self, Partition, RECORD_BYTES};
use rig::bucket::takeover::kill_owner;
use rig::bucket::trial::{Trial, beside, in_parallel};
use rig::process;
use std::process::Command;
use std::time::{Duration, Instant};

const PARTITIONS: i32 = 4;
/// One append is 4 batches of 250 records.
const APPEND_BYTES: u64 = 4 * 250 * RECORD_BYTES as u64;
const BUDGET_BYTES_MIN: u64 = 64_000_000;

pub fn run(trial: &mut Trial) -> Outcome {
    let bytes = trial.scaled(10_000_000_000);
    let budget = (bytes / 10).max(BUDGET_BYTES_MIN);
    let settings = [("STORAGE", "tiered"), ("TIER_LOCAL_BYTES_MAX", &*format!("{budget}B"))];
    let nodes = Nodes::begin(trial, "history", 1, &settings)?;
    let mut old = partition::create(&nodes, "old", PARTITIONS)?;
    let mut live = partition::create(&nodes, "live", 1)?;
    let gigabytes = bytes as f64 / 1e9;

    trial.table(format!("tiered: {gigabytes} GB through a disk budget of {} GB", budget as f64 / 1e9));
    write_and_read(trial, &nodes, &mut old, bytes, budget)?;
    latency_beside_cold_reads(trial, &mut old[0], &mut live[0])?;
    nodes.kill(0)?;
    let began = Instant::now();
    nodes.start(0)?;
    live[0].append(1, 1)?;
    trial.row("first acknowledgement after `kill -9`", began.elapsed().as_secs_f64(), "s", Some(2.0));
    restore(trial, &nodes)?;
    sample(&mut old)?;

    trial.table(format!("the same {gigabytes} GB with `storage = \"bucket\"`, a standby, and 50 ms on every request"));
    stop_when_copied(&nodes)?;
    nodes.set(&[("STORAGE", "bucket"), CLOUD_LATENCY]);
    (1..=2).try_for_each(|id| nodes.start(id))?;
    live[0].append(1, 1)?;
    let kills = (0..trial.scaled(10)).map(|_| kill_owner(trial, &nodes, &mut live, 5, Duration::from_secs(2)));
    let gaps = kills.collect::<Outcome<_>>()?;
    trial.spread("a producer's wait during a take-over", gaps, 5.0);
    partition::verify(&mut live)?;
    sample(&mut old)
}

fn write_and_read(trial: &mut Trial, nodes: &Nodes, old: &mut [Partition<'_>], bytes: u64, budget: u64) -> Outcome {
    let appends = bytes / APPEND_BYTES / old.len() as u64;
    let megabytes = bytes as f64 / 1e6;
    let mut peak = [0];
    let watch_disk = |peak: &mut u64| {
        *peak = process::folder_bytes(&nodes.data_dir(0)).max(*peak);
        Ok(())
    };
    beside(&mut peak, Duration::from_millis(100), watch_disk, || {
        let began = Instant::now();
        in_parallel(old, |partition| (0..appends).try_for_each(|_| partition.append(4, 250)))?;
        trial.row("writing", megabytes / began.elapsed().as_secs_f64(), "MB/s", None);
        let began = Instant::now();
        trial.row("records read back, every byte compared", partition::verify(old)?, "", None);
        trial.row("reading", megabytes / began.elapsed().as_secs_f64(), "MB/s", None);
        Ok(())
    })?;
    trial.row("the data directory at its largest", peak[0] as f64 / 1e6, "MB", Some(budget as f64 / 1e6));
    Ok(())
}

/// Alternates short phases, so that a drift of the machine affects all phases alike.
fn latency_beside_cold_reads(trial: &mut Trial, old: &mut Partition<'_>, live: &mut Partition<'_>) -> Outcome {
    let mut produce = |times: &mut Histogram<u64>| {
        (0..500).try_for_each(|_| -> Outcome {
            std::thread::sleep(Duration::from_millis(2));
            let began = Instant::now();
            live.append(1, 1)?;
            Ok(times.record(began.elapsed().as_micros() as u64)?)
        })
    };
    // The older half of the partition is far beyond the disk budget.
    let read = |(old, next): &mut (&mut Partition<'_>, i64)| {
        *next = old.read(*next)? % (old.end / 2);
        Ok(())
    };
    let mut reader = [(old, 0)];
    let mut times = [histogram(), histogram(), histogram()];
    for _ in 0..trial.scaled(5) {
        produce(&mut times[0])?;
        beside(&mut reader, Duration::from_millis(20), read, || produce(&mut times[1]))?;
        beside(&mut reader, Duration::ZERO, read, || produce(&mut times[2]))?;
    }
    let [alone, paced, unpaced] = times.map(|times| Times::from(&times).p99_ms);
    trial.row("produce p99 without cold reads", alone, "ms", None);
    trial.row("the same beside a cold reader of at most 50 MB/s", paced / alone, "x", Some(2.0));
    trial.row("the same beside a cold reader at full speed", unpaced / alone, "x", Some(2.0));
    Ok(())
}

fn stop_when_copied(nodes: &Nodes) -> Outcome {
    nodes.wait_copied()?;
    nodes.stop(0)
}

fn restore(trial: &mut Trial, nodes: &Nodes) -> Outcome {
    stop_when_copied(nodes)?;
    std::fs::remove_dir_all(nodes.data_dir(0))?;
    let began = Instant::now();
    let mut command = Command::new(&trial.program);
    command.args(["restore", &nodes.url, "--data-dir"]).arg(nodes.data_dir(0)).envs(trial.store.environment());
    if !command.status()?.success() {
        return Err("`polylog restore` failed".into());
    }
    nodes.start(0)?;
    trial.row("`polylog restore` into an empty directory, until ready", began.elapsed().as_secs_f64(), "s", None);
    Ok(())
}

/// Checks the end of each partition, and the records at 20 places.
fn sample(partitions: &mut [Partition<'_>]) -> Outcome {
    in_parallel(partitions, |old| (0..20).try_for_each(|place| old.read(old.end * place / 20).map(drop)))
}
