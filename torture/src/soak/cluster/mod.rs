// SPDX-License-Identifier: Apache-2.0
//! The soak of three machines, with all features at once. `docs/internals/floods.md` lists the checks.
//!
//! Owns: the rounds, their faults and the verdict. Must not know: the broker's internals.
//!
//! A round creates the objects of `replicated`'s clients, measures the healthy cluster, injects one fault, checks
//! everything, and deletes those objects. The features of `features.rs` and the topics of `mixed.rs` last throughout.

mod features;
mod series;
mod warnings;

use super::SoakPlan;
use super::mixed::{self, Mixed};
use crate::apart::{self, Isolation};
use crate::kill::load;
use crate::kill::verdict::percentile;
use crate::replicated;
use crate::replicated::clients::Clients;
use crate::replicated::machines::{FOUNDERS, Machines, Port, SPARE, others};
use crate::replicated::network::{self, Network};
use checker::rng::Rng;
use features::Features;
use rig::broker::BrokerPlan;
use rig::bucket::Outcome;
use rig::bucket::store::{self, BUCKET, Store};
use rig::process;
use rig::report::results;
use rustix::process::Signal;
use series::{Measure, Series};
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};
use warnings::Warnings;

/// A restart would hide a leak, so no fault ends the process of this node.
const LASTING_NODE: u64 = 0;
/// The load before each fault takes this part of the run, so that a short run still has enough rounds for a trend.
const HEALTHY_PART: u32 = 60;
const FAULT_TIME: Duration = Duration::from_secs(5);
/// Four brokers and their workers share the machine that the other soak gives to one broker.
const MIXED_SLOWDOWN: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill,
    Pause,
    /// SIGTERM and a start. An operator plans this, so no node may warn about it.
    Restart,
    Cut,
}

/// Every second round measures a start after `kill -9`.
const FAULTS: [Fault; 6] = [Fault::Kill, Fault::Restart, Fault::Kill, Fault::Cut, Fault::Kill, Fault::Pause];

struct Soak {
    machines: Machines,
    network: Network,
    folder: PathBuf,
    rng: Rng,
    healthy_time: Duration,
    series: Series,
    warnings: Warnings,
    round_count: usize,
    acknowledged_count: u64,
}

/// Runs the soak, and returns whether it has passed.
///
/// # Errors
/// The rig could not be set up.
pub fn run(plan: &SoakPlan) -> Result<bool, String> {
    match apart::run_with(&["--net"])? {
        Isolation::Ran(has_passed) => Ok(has_passed),
        Isolation::Impossible(why) => Err(why),
        Isolation::Inside => run_inside(plan).map_err(|why| why.to_string()),
    }
}

fn run_inside(plan: &SoakPlan) -> Outcome<bool> {
    let command = format!("soak --replicated --minutes {} --seed {}", plan.minutes, plan.seed);
    println!("{command}");
    let machine = results::machine(&command, &rig::workspace_root()?);
    let folder = plan.folder.join("soak-replicated");
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    let network = Network::create()?;
    let minio = store::find_minio().ok_or("MinIO is neither in POLYLOG_MINIO nor in PATH")?;
    let store = Store::start_at(&minio, &folder.join("store"), network::router(SPARE))?;
    let machines = start_machines(&plan.program, &folder, &store)?;
    mixed::prepare(Port::Kafka.at(LASTING_NODE))?;
    let mixed = Mixed::slowed_by(MIXED_SLOWDOWN);
    let mut features = Features::create(&plan.program, &folder)?;
    let duration = Duration::from_secs(plan.minutes * 60);
    let logs = FOUNDERS.map(|node| machines.nodes.data_dir(node).with_extension("log"));
    let mut soak = Soak {
        warnings: Warnings::from_now(logs.into_iter().chain([folder.join("mirror.log")]))?,
        machines,
        network,
        folder: folder.clone(),
        rng: Rng::new(plan.seed),
        healthy_time: duration / HEALTHY_PART,
        series: Series::new(),
        round_count: 0,
        acknowledged_count: 0,
    };
    let mut failures = match soak.run_rounds(duration, &mixed, &mut features) {
        Ok(()) => soak.series.failures(),
        Err(why) => vec![why.to_string()],
    };
    failures.extend(soak.warnings.failures());
    let Soak { round_count, acknowledged_count, .. } = soak;
    let totals = format!("{round_count} faults, {acknowledged_count} acknowledged, {} failures", failures.len());
    let listed: String = failures.iter().map(|failure| format!("- FAILED: {failure}\n")).collect();
    let report = [machine.described(), soak.series.table(), soak.warnings.table(), listed, totals].join("\n\n");
    fs::write(folder.with_extension("md"), &report)?;
    fs::write(folder.with_extension("svg"), soak.series.charts())?;
    println!("{}\nreport, charts and the evidence of a failure: {}*\n{report}", mixed.said(), folder.display());
    drop((soak, features, store));
    if failures.is_empty() {
        fs::remove_dir_all(folder)?;
    }
    Ok(failures.is_empty())
}

fn start_machines(program: &Path, folder: &Path, store: &Store) -> Outcome<Machines> {
    let mut plan = BrokerPlan::new(program, folder).erasing_at_once();
    plan.environment.extend(store.environment());
    plan.arguments.push(format!("--links=0.0.0.0:{}", Port::Links as u16));
    let machines = Machines::with_plain_disks(plan)?;
    let tables = format!("s3://{BUCKET}/tables");
    machines.nodes.set(&[("SQL_ENABLED", "true"), ("TABLES_URL", &tables), ("INVENTORY_CHECK_MS", "1m")]);
    // A cache or a bounded log that still fills after the warm-up looks like a leak, and would hide a real one.
    machines.nodes.set(&[("TIER_CACHE_BYTES_MAX", "32MiB"), ("TRACE_BYTES_MAX", "4MiB"), ("AUDIT_BYTES_MAX", "2MiB")]);
    machines.start(&FOUNDERS)?;
    machines.nodes.wait_ready()?;
    machines.give_first_shard(LASTING_NODE)?;
    Ok(machines)
}

impl Soak {
    fn run_rounds(&mut self, duration: Duration, mixed: &Mixed, features: &mut Features) -> Outcome {
        let begin = Instant::now();
        while begin.elapsed() < duration {
            self.run_round(mixed, features)?;
            self.round_count += 1;
        }
        features.check_restore()
    }

    fn run_round(&mut self, mixed: &Mixed, features: &mut Features) -> Outcome {
        let begin = Instant::now();
        let seed = self.rng.bits();
        let clients = Clients::new(true);
        let shared = replicated::new_history();
        replicated::create_objects(LASTING_NODE, &clients)?;
        let outcome = std::thread::scope(|scope| {
            load::start_in_cluster(scope, &shared, seed);
            clients.start(scope, &shared);
            mixed::start(scope, mixed, Port::Kafka.at(LASTING_NODE), seed);
            scope.spawn(|| features.publish(&shared));
            let outcome = self.measure(&clients).and_then(|()| features.back_up()).and_then(|()| self.inject(&clients));
            mixed.end();
            match outcome {
                Ok(()) => shared.end(),
                Err(_) => shared.abandon(),
            }
            outcome
        });
        let outcome = outcome.and_then(|()| replicated::read_everything(&self.machines, &FOUNDERS, &clients, &shared));
        let (history, mut findings) = replicated::write_evidence(&self.folder, shared, &clients, begin)?;
        outcome?;
        mixed.judge(Port::Kafka.at(LASTING_NODE), &mut findings.broken)?;
        let verdict = replicated::judge(&history, findings, &clients);
        if !verdict.is_clean {
            return Err("a promise is broken".into());
        }
        self.acknowledged_count += verdict.acknowledged_count;
        features.check()?;
        // The cluster has recovered once its jobs and its mirror have caught up.
        self.warnings.read()?;
        self.warnings.has_cause = false;
        // The run goes on, because it may find more. But nobody should wait two hours for a verdict that is certain.
        self.warnings.failures().for_each(|failure| println!("  FAILED so far: {failure}"));
        println!("  the round took {:.0?}", begin.elapsed());
        replicated::delete_objects(LASTING_NODE, &clients)
    }

    /// The lasting node owns shard 0 during each measurement, so that all rounds compare.
    fn measure(&mut self, clients: &Clients) -> Outcome {
        clients.wait_served(&FOUNDERS)?;
        let since = Instant::now();
        sleep(self.healthy_time);
        let nodes = &self.machines.nodes;
        let pid = nodes.pid(LASTING_NODE)?;
        let disk_bytes: u64 = FOUNDERS.iter().map(|node| process::folder_bytes(&nodes.data_dir(*node))).sum();
        self.series.add(Measure::Memory, process::resident_bytes(pid)? as f64 / 1e6);
        self.series.add(Measure::OpenFiles, process::entries(pid, "fd")? as f64);
        self.series.add(Measure::Disk, disk_bytes as f64 / 1e6);
        self.series.add(Measure::Latency, percentile(&clients.latencies_ms(since), 0.99));
        Ok(())
    }

    /// The victim owns shard 0, which holds the queues, the groups, the trigger, the jobs and the link.
    fn inject(&mut self, clients: &Clients) -> Outcome {
        let fault = FAULTS[self.round_count % FAULTS.len()];
        let victim = match fault {
            Fault::Kill | Fault::Restart => self.rng.pick(&others(LASTING_NODE)),
            Fault::Pause | Fault::Cut => self.rng.pick(&FOUNDERS),
        };
        println!("round {}: {fault:?} of node {victim}; {}", self.round_count + 1, self.series.latest());
        let nodes = &self.machines.nodes;
        self.machines.give_first_shard(victim)?;
        clients.wait_served(&FOUNDERS)?;
        self.warnings.read()?;
        self.warnings.has_cause = fault != Fault::Restart;
        match fault {
            Fault::Kill => nodes.kill(victim)?,
            Fault::Restart => nodes.stop(victim)?,
            Fault::Pause => nodes.signal(victim, Signal::STOP)?,
            Fault::Cut => self.network.set_cuts(network::isolate(victim)).map(drop)?,
        }
        sleep(FAULT_TIME);
        clients.wait_served(&others(victim))?;
        let repaired = Instant::now();
        match fault {
            Fault::Kill | Fault::Restart => self.machines.start(&[victim])?,
            Fault::Pause => nodes.signal(victim, Signal::CONT)?,
            Fault::Cut => self.network.heal()?,
        }
        clients.wait_served(&[victim])?;
        if fault == Fault::Kill {
            self.series.add(Measure::Restart, repaired.elapsed().as_secs_f64());
        }
        nodes.wait_ready()?;
        self.machines.give_first_shard(LASTING_NODE)?;
        clients.wait_served(&FOUNDERS)
    }
}
