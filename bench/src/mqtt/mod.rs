// SPDX-License-Identifier: Apache-2.0
//! Compares Polylog with Mosquitto over MQTT, and measures Polylog with large fleets.
//!
//! Owns: the schedule. Must not know: the loads, the goals (`workload`), the tables (`comparison`).
//!
//! Every run has a fresh broker and a time limit, so a failed workload does not affect the other workloads.

mod mosquitto;
mod size;
mod speed;
mod telemetry;
mod trial;
mod workload;

use crate::comparison::{Comparison, POLYLOG, Row, StartRow};
use crate::journal::Journal;
use crate::results::{Line, RunFigures};
use mosquitto::Mosquitto;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use trial::Trial;
use workload::{Runs, WORKLOADS, Workload};

const MOSQUITTO: &str = "Mosquitto";
const QUICK_S_MAX: u64 = 200;
/// A full run multiplies every time limit by this factor.
const FULL_FACTOR: u64 = 10;

/// Options of the MQTT benchmark.
#[derive(clap::Args)]
pub struct MqttPlan {
    /// Finish within four minutes; a row that cannot reach its size in time says so
    #[arg(long)]
    pub quick: bool,
    /// Run only workloads matching this text; other rows of the table are kept
    #[arg(long, value_name = "PART")]
    pub only: Vec<String>,
    /// Scale all sizes and durations down to this percentage
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub percent: u32,
    /// Do not record the results
    #[arg(long)]
    pub unrecorded: bool,
    /// Run only Polylog, without recording
    #[arg(long)]
    pub alone: bool,
    #[arg(skip)]
    pub root: PathBuf,
    #[arg(skip)]
    pub program: PathBuf,
}

impl MqttPlan {
    fn deadline(&self, quick_s: u64) -> Instant {
        Instant::now() + Duration::from_secs(if self.quick { quick_s } else { quick_s * FULL_FACTOR })
    }
}

struct Bench {
    plan: MqttPlan,
    journal: Journal,
    has_peer: bool,
    deadline: Instant,
}

/// Runs the workloads and writes the results and tables.
///
/// # Errors
/// A workload failed. The tables then hold the other workloads.
pub fn run(plan: MqttPlan) -> Result<(), String> {
    rig::amqp::connection::allow_many().map_err(|error| error.to_string())?;
    let mut journal =
        Journal::begin(comparison(), &plan.root, &plan.program, plan.quick, !plan.alone && !plan.unrecorded)?;
    let has_peer = !plan.alone && Mosquitto::find().is_some();
    if !plan.alone && !has_peer {
        journal.skip(MOSQUITTO, "`mosquitto` is not installed")?;
    }
    // The dirty pages of a build would slow the first workload.
    rustix::fs::sync();
    let mut bench = Bench { deadline: plan.deadline(QUICK_S_MAX), plan, journal, has_peer };
    for workload in WORKLOADS {
        let only = &bench.plan.only;
        if only.is_empty() || only.iter().any(|part| workload.name.contains(part.as_str())) {
            let outcome = bench.pairs(workload);
            bench.journal.noted(workload.name, outcome)?;
        }
    }
    bench.journal.end()
}

/// The rows and goals of the MQTT tables.
pub fn comparison() -> Comparison {
    let row = |&Workload { name, title, shows, bounds, .. }| Row { name, title, shows, bounds };
    Comparison {
        command: "cargo xtask bench mqtt",
        page: "docs/benchmarks/mosquitto.md",
        bench: "mqtt",
        // Mosquitto cannot sync before an acknowledgement, so the second name has no runs.
        peers: [MOSQUITTO, "Mosquitto, synced"],
        rows: WORKLOADS.iter().map(row).collect(),
        start: Some(StartRow {
            name: "mqtt-restart",
            title: "start after `kill -9` with those offline sessions",
            first_answer_ms_max: size::RESTART_MS_MAX,
            // The idle allowance, and 2 KB for each of 500,000 sessions.
            memory_mb_max: 100.0 + 1_000.0,
        }),
    }
}

impl Bench {
    fn pairs(&mut self, workload: &'static Workload) -> Result<(), String> {
        let mut brokers = vec![POLYLOG];
        brokers.extend((self.has_peer && workload.runs != Runs::PolylogOnce).then_some(MOSQUITTO));
        let pairs = match workload.runs {
            Runs::Pairs if self.plan.quick => 2,
            Runs::Pairs => 6,
            Runs::OnePair | Runs::PolylogOnce => 1,
        };
        for pair in 1..=pairs {
            for broker in &brokers {
                self.trial(workload, broker, pair).map_err(|why| format!("{} on {broker}: {why}", workload.name))?;
            }
            brokers.reverse();
        }
        Ok(())
    }

    /// Records the figures that the load has measured, even if a later step of the load fails.
    fn trial(&mut self, workload: &'static Workload, broker: &str, pair: u32) -> Result<(), String> {
        // Without this check, the result would blame a broker that was given no time to start.
        if Instant::now() >= self.deadline {
            return Err("the run reached its time limit".to_owned());
        }
        let deadline = self.plan.deadline(workload.quick_s_max).min(self.deadline);
        let mut trial = Trial::begin(&self.plan, workload, broker, deadline).map_err(|error| error.to_string())?;
        let outcome = (workload.load)(&mut trial);
        let client = trial.labelled("raw wire");
        if let Some(run) = trial.run {
            self.journal.run(RunFigures { client, broker: broker.to_owned(), pair, ..run })?;
        }
        for figure in trial.bounds.into_iter().filter(|_| broker == POLYLOG) {
            println!("  {}: {}", figure.what, figure.shown());
            self.journal.push(&Line::Bound(figure))?;
        }
        if let Some(start) = trial.start {
            println!("  restart: first answer after {:.0} ms, {:.0} MB", start.first_answer_ms, start.idle_rss_mb);
            self.journal.push(&Line::Start(start))?;
        }
        outcome.map_err(|error| error.to_string())
    }
}
