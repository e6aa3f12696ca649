// SPDX-License-Identifier: Apache-2.0
//! Measures one workload on fresh nodes of one broker. The start, a warm-up and the checks are not measured.
//!
//! Owns: the measurement window, and each broker's form of a load. Must not know: the schedule.

use super::server::{NatsServer, SyncInterval};
use super::stream::Stream;
use super::workload::{AHEAD_MAX, Load, Nodes, PREFETCH, Workload};
use crate::amqp::drain::{Drain, DrainLoad};
use crate::amqp::flow::{Flow, FlowLoad};
use crate::amqp::workload::CONFIRMED;
use crate::goal_table::Outcome;
use crate::meter::{self, Meter};
use crate::outcome::{ClientOutcome, LoadOutcome};
use crate::replicated;
use crate::results::RunFigures;
use rig::broker::{Broker, BrokerPlan};
use rig::bucket::trial::eventually;
use rig::process;
use std::io;
use std::path::Path;
use std::time::Duration;

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of a backlog, for each millisecond that the other loads run.
const BACKLOG_MESSAGES_PER_MS: u64 = 100;

/// One run.
pub struct Trial<'a> {
    pub workload: &'a Workload,
    /// An empty folder on the disk under test.
    pub folder: &'a Path,
    pub time: Duration,
}

impl Trial<'_> {
    /// Runs the load over AMQP, on one durable queue.
    pub fn on_polylog(&self, program: &Path) -> Outcome<RunFigures> {
        let Workload { load, nodes, body_bytes, in_flight_max, .. } = *self.workload;
        let plan = BrokerPlan::new(program, &self.folder.join("polylog")).with_amqp();
        let nodes = match nodes {
            Nodes::One => vec![Broker::start(&plan, START_TIMEOUT)?],
            Nodes::Three => replicated::start_polylog(program, self.folder)?,
        };
        let pids: Vec<_> = nodes.iter().map(Broker::pid).collect();
        meter::wait_for_rest(&pids)?;
        let figures = self.after_warm_up(|name, time| {
            let owner = if let [node] = &nodes[..] { node } else { replicated::owner(&nodes)? };
            let address = owner.amqp.ok_or("no AMQP listener")?;
            if load == Load::Backlog {
                let count = backlog_count(time);
                let load = DrainLoad { waiting: count, taken: count, body_bytes, prefetch: PREFETCH };
                let mut drain = Drain::open(address, name, load)?;
                let figures = self.measured(&pids, || Ok(drain.run()?))?;
                if drain.close()? > 0 || figures.records != count {
                    return Err("the consumer did not get each message once".into());
                }
                return Ok(figures);
            }
            let has_consumers = load == Load::PublishAndConsume;
            let load = FlowLoad {
                body_bytes,
                unconfirmed_max: Some(in_flight_max),
                ahead_max: if has_consumers { AHEAD_MAX } else { u64::MAX },
                has_consumers,
                prefetch: PREFETCH,
                ..CONFIRMED
            };
            let mut flow = Flow::open(address, name, load)?;
            let figures = self.measured(&pids, || Ok(flow.run(time)?))?;
            flow.close()?;
            Ok(figures)
        })?;
        Ok(RunFigures { durable_at_ack: "synced to disk".to_owned(), ..figures })
    }

    /// Runs the load on one stream.
    pub fn on_nats(&self, program: &Path, sync: SyncInterval) -> Outcome<RunFigures> {
        let servers = NatsServer::start(program, self.folder, self.workload.nodes as usize, sync)?;
        let pids: Vec<_> = servers.iter().map(NatsServer::pid).collect();
        meter::wait_for_rest(&pids)?;
        let figures = self.after_warm_up(|name, time| {
            let mut stream =
                Stream::create(servers.iter().map(|server| server.address).collect(), name, self.workload)?;
            let mut published_max = u64::MAX;
            if self.workload.load == Load::Backlog {
                published_max = backlog_count(time);
                stream.run(Duration::MAX, published_max)?;
            }
            if self.workload.load != Load::Publish {
                stream.add_consumer()?;
            }
            let figures = self.measured(&pids, || stream.run(time, published_max))?;
            stream.check()?;
            Ok(figures)
        })?;
        let durable = if sync == SyncInterval::Always { "synced to disk" } else { "in the page cache" };
        Ok(RunFigures { durable_at_ack: durable.to_owned(), ..figures })
    }

    /// `load` gets the name of a new queue or stream, and its duration.
    fn after_warm_up(&self, load: impl Fn(&str, Duration) -> Outcome<RunFigures>) -> Outcome<RunFigures> {
        load("warm", self.time / 5)?;
        load("load", self.time)
    }

    /// Fails unless every node writes the published messages.
    fn measured(&self, pids: &[u32], load: impl FnOnce() -> Outcome<LoadOutcome>) -> Outcome<RunFigures> {
        let written = || pids.iter().map(|pid| process::written_bytes(*pid)).collect::<io::Result<Vec<_>>>();
        // The dirty pages of the warm-up or the backlog would slow the load.
        rustix::fs::sync();
        let before = written()?;
        let meter = Meter::begin(pids, self.folder)?;
        let outcome = load()?;
        let rss_mb = meter::total(pids, process::resident_bytes)? as f64 / 1e6;
        let spent = meter.end(0.0)?;
        let body_bytes = self.workload.body_bytes as u64;
        let published_bytes = if self.workload.load == Load::Backlog { 0 } else { outcome.records * body_bytes };
        // Two nodes of three suffice for an acknowledgement, so the third may still be writing.
        eventually(|| {
            let grown: Vec<_> = written()?.iter().zip(&before).map(|(after, before)| after - before).collect();
            match grown.iter().all(|bytes| *bytes >= published_bytes) {
                true => Ok(()),
                false => Err(format!("the nodes wrote only {grown:?} of {published_bytes} bytes").into()),
            }
        })?;
        let client = ClientOutcome { client_cpu_s: spent.own_cpu_s, ..ClientOutcome::from(&outcome) };
        Ok(RunFigures {
            workload: self.workload.name.to_owned(),
            client: "raw wire; Polylog over AMQP".to_owned(),
            rss_mb,
            ..spent.figures(&client, body_bytes)
        })
    }
}

fn backlog_count(time: Duration) -> u64 {
    time.as_millis() as u64 * BACKLOG_MESSAGES_PER_MS
}
