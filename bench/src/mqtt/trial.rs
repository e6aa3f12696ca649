// SPDX-License-Identifier: Apache-2.0
//! One run of one workload on a fresh broker.
//!
//! Owns: the broker's process, the run's size and time limits, and its figures. Must not know: the load.
//! Invariant: the figures of a run below its full size name the real size.

use super::mosquitto::Mosquitto;
use super::workload::Workload;
use super::{MOSQUITTO, MqttPlan};
use crate::meter::{self, Meter};
use crate::outcome::ClientOutcome;
use crate::results::{BoundFigure, RunFigures, StartFigures};
use rig::broker::{Broker, BrokerPlan};
use rig::mqtt::fleet::Fleet;
use rig::process;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, io};

enum Server {
    Polylog(Box<Broker>),
    Mosquitto(Mosquitto),
}

pub struct Trial {
    server: Server,
    plan: BrokerPlan,
    folder: PathBuf,
    pub deadline: Instant,
    /// The duration of a timed load.
    pub time: Duration,
    /// The number of clients or topics. A load lowers the number if its setup runs out of time.
    pub count: usize,
    workload: &'static Workload,
    pub run: Option<RunFigures>,
    pub bounds: Vec<BoundFigure>,
    pub start: Option<StartFigures>,
}

impl Trial {
    pub fn begin(bench: &MqttPlan, workload: &'static Workload, broker: &str, deadline: Instant) -> io::Result<Trial> {
        let folder = bench.root.join("target/bench/mqtt");
        let _ = fs::remove_dir_all(folder.join("data"));
        fs::create_dir_all(&folder)?;
        let mut plan = BrokerPlan::new(&bench.program, &folder.join("data")).with_listener("mqtt");
        plan.environment.push(("POLYLOG_CONNECTIONS_MAX".to_owned(), "16000".to_owned()));
        let server = match broker {
            MOSQUITTO => Server::Mosquitto(Mosquitto::start(&folder, deadline)?),
            _ => start_polylog(&plan, deadline)?,
        };
        let time = Duration::from_millis(if bench.quick { 1_500 } else { 10_000 }) * bench.percent / 100;
        let count = (workload.count * bench.percent as usize).div_ceil(100);
        let trial =
            Trial { server, plan, folder, deadline, time, count, workload, run: None, bounds: Vec::new(), start: None };
        meter::wait_for_rest(&[trial.pid()])?;
        Ok(trial)
    }

    pub fn polylog(&mut self) -> io::Result<&mut Broker> {
        match &mut self.server {
            Server::Polylog(broker) => Ok(broker),
            Server::Mosquitto(_) => Err(io::Error::other("the workload needs Polylog")),
        }
    }

    /// Kills Polylog with SIGKILL and starts a new process on the same data. Returns the time of that start.
    pub fn restart(&mut self) -> io::Result<Instant> {
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        self.polylog()?.signal_kill()?;
        self.polylog()?.wait_end(time_left)?;
        self.server = start_polylog(&self.plan, self.deadline)?;
        Ok(self.polylog()?.started)
    }

    pub fn fleet(&self) -> io::Result<Fleet> {
        let address = match &self.server {
            Server::Polylog(broker) => broker.listener("mqtt").ok_or(io::ErrorKind::NotConnected)?,
            Server::Mosquitto(mosquitto) => mosquitto.address,
        };
        Fleet::new(address, self.deadline)
    }

    pub fn pid(&self) -> u32 {
        match &self.server {
            Server::Polylog(broker) => broker.pid(),
            Server::Mosquitto(mosquitto) => mosquitto.pid(),
        }
    }

    pub fn resident_bytes(&self) -> io::Result<f64> {
        Ok(process::resident_bytes(self.pid())? as f64)
    }

    /// The end of a setup that may take this part of the remaining time.
    pub fn setup_end(&self, part: f64) -> Instant {
        Instant::now() + self.deadline.saturating_duration_since(Instant::now()).mul_f64(part)
    }

    /// Times `load` and keeps its figures as the figures of the run.
    pub fn measure(
        &mut self,
        payload_bytes: usize,
        load: impl FnOnce() -> io::Result<ClientOutcome>,
    ) -> io::Result<&mut RunFigures> {
        let meter = Meter::begin(&[self.pid()], &self.folder)?;
        let begin = Instant::now();
        let outcome = load()?;
        let seconds = begin.elapsed().as_secs_f64();
        let rss_mb = self.resident_bytes()? / 1e6;
        let spent = meter.end(0.0)?;
        rig::mqtt::fleet::ensure(outcome.records > 0, "the load did nothing")?;
        let outcome = ClientOutcome { seconds, client_cpu_s: spent.own_cpu_s, ..outcome };
        let is_durable = self.workload.is_durable && matches!(self.server, Server::Polylog(_));
        Ok(self.run.insert(RunFigures {
            workload: self.workload.name.to_owned(),
            durable_at_ack: if is_durable { "synced to disk" } else { "in memory" }.to_owned(),
            rss_mb,
            ..spent.figures(&outcome, payload_bytes as u64)
        }))
    }

    /// Adds a figure with its goal.
    pub fn bound(&mut self, what: &str, value: f64, max: f64, unit: &str) {
        let group = self.workload.name.to_owned();
        let what = self.labelled(what);
        let unit = unit.to_owned();
        self.bounds.push(BoundFigure { group, what, value, unit, max: Some(max) });
    }

    pub fn is_scaled_down(&self) -> bool {
        self.count < self.workload.count
    }

    /// Adds the real size to the text of a run that is below its full size.
    pub fn labelled(&self, text: &str) -> String {
        match self.is_scaled_down() {
            true => format!("**scaled down to {}:** {text}", self.count),
            false => text.to_owned(),
        }
    }
}

fn start_polylog(plan: &BrokerPlan, deadline: Instant) -> io::Result<Server> {
    let broker = Broker::start(plan, deadline.saturating_duration_since(Instant::now()));
    Ok(Server::Polylog(Box::new(broker.map_err(io::Error::other)?)))
}
