// SPDX-License-Identifier: Apache-2.0
//! `polylog-bench`: benchmarks for the real broker.
//!
//! Owns: the command line.
//! Must not know: the broker's internals. It sees only sockets, files and `/proc`.
//!
//! Each command is a module:
//! - Comparisons: `kafka` (with Apache Kafka), `amqp` (with RabbitMQ), `rocketmq` (with Apache RocketMQ), `mqtt` (with
//!   Mosquitto), `nats` (with NATS JetStream), `replicated` (three nodes of each).
//! - Measurements: `scale` (engine limits), `fairness` (between users), `floors` and `relay` (hardware limits),
//!   `bucket` (tiered storage and the cluster), `console` (lists, searches and the trace), `events` (HTTP, SQS,
//!   triggers and webhooks), `encryption` (its price), `sites` (a mirror), `leases` (2,000 consumers), `terabyte` (a
//!   restart), `idle_queues` (a million), `sustained` (ten minutes of RocketMQ sends).
//! - `hardware` divides the broker's CPU time among TCP, copies and syncs.
//! - `cost` guards the hot paths with counts that do not depend on the machine's speed.
//!
//! The crate `rig` has the clients and starts the broker.

mod amqp;
mod bare;
mod bucket;
mod burst;
mod cells;
mod chart;
mod comparison;
mod console;
mod cost;
mod encryption;
mod events;
mod fairness;
mod floors;
mod goal_table;
mod goals;
mod hardware;
mod idle_queues;
mod journal;
mod kafka;
mod leases;
mod meter;
mod mqtt;
mod nats;
mod outcome;
mod relay;
mod replicated;
mod results;
mod rocketmq;
mod scale;
mod sheet;
mod sites;
mod summary;
mod terabyte;

use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::process::ExitCode;

const SHEETS: [sheet::Sheet; 5] =
    [replicated::SHEET, leases::SHEET, terabyte::SHEET, idle_queues::SHEET, rocketmq::sustained::SHEET];

#[derive(Parser)]
#[command(name = "polylog-bench", about = "Benchmarks for Polylog")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// The broker under test [default: target/release/polylog of the workspace]
    #[arg(long, global = true, visible_alias = "broker", value_name = "PROGRAM")]
    polylog: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Command {
    /// Compare throughput, CPU use and latency with Apache Kafka
    Kafka {
        /// Finish within nine minutes
        #[arg(long)]
        quick: bool,
        /// Try each workload once, at a quarter of its quick size, without a warm-up and without recording
        #[arg(long, conflicts_with = "quick")]
        trial: bool,
        /// Run only workloads matching this text and those filling their topic; other rows of the table are kept
        #[arg(long, value_name = "PART")]
        only: Vec<String>,
        /// Data written by the bulk workload; needs 1.5 times as much disk space [default: 10, or 2 with --quick]
        #[arg(long, value_name = "GB")]
        bulk_gb: Option<f64>,
        /// Do not record the results
        #[arg(long)]
        unrecorded: bool,
        /// Run only Polylog, without recording
        #[arg(long)]
        alone: bool,
        /// Run only Apache Kafka to validate the clients, without recording
        #[arg(long, conflicts_with = "alone")]
        peer_only: bool,
    },
    /// Compare throughput, CPU use, latency and queue scaling with RabbitMQ (needs root for namespaces)
    Amqp {
        /// Run each workload for seconds, and start none after ten minutes
        #[arg(long)]
        quick: bool,
        /// Run only workloads matching this text; other rows of the table are kept
        #[arg(long, value_name = "PART")]
        only: Vec<String>,
        /// Do not record the results
        #[arg(long)]
        unrecorded: bool,
        /// Run only Polylog, without recording
        #[arg(long)]
        alone: bool,
        /// Run only RabbitMQ to validate the client, without recording
        #[arg(long, conflicts_with = "alone")]
        peer_only: bool,
    },
    /// Compare throughput, CPU use, latency and timers with Apache RocketMQ
    Rocketmq(rocketmq::Options),
    /// Measure the engine at scale: 100,000 partitions, 10 GB over 10,000 partitions, and startup times
    Scale {
        /// Use 1 GB instead of 10, and a tenth of the messages
        #[arg(long)]
        quick: bool,
        /// Run only the queue of 100,000,000 messages (six minutes, 20 GB); other rows of the table are kept
        #[arg(long, conflicts_with_all = ["quick", "only"])]
        large: bool,
        /// Run only groups matching this text, without recording
        #[arg(long, value_name = "PART")]
        only: Vec<String>,
        /// Keep the last data directory for inspection
        #[arg(long)]
        keep: bool,
    },
    /// Compare with Mosquitto, and measure large numbers of MQTT clients, sessions and retained messages
    Mqtt(mqtt::MqttPlan),
    /// Compare with NATS JetStream, with and without its sync, on one node and on three
    Nats(nats::Options),
    /// Measure tiered storage, the log in a bucket and the cluster (parts: history, latency, throughput, costs)
    Bucket(rig::bucket::Options),
    /// Compare three nodes with three nodes of Apache Kafka and of RabbitMQ (needs root)
    Replicated(replicated::Options),
    /// Measure the rate that a light user keeps beside a heavy user, and the harm of a burst under a quota
    Fairness {
        /// Duration of each of the 31 phases
        #[arg(long, default_value_t = 10)]
        seconds: u64,
        /// Measure only the burst, in 13 phases of 5 s
        #[arg(long, conflicts_with = "seconds")]
        quick: bool,
    },
    /// Measure lists among 100,000 objects, searches among 10 million records, and the price of the trace
    Console,
    /// Compare the throughput of synced produce with and without encryption at rest
    Encryption,
    /// Measure messages over HTTP, SQS, triggers, webhooks, and the memory of waiting receivers
    Events {
        /// Run only workloads matching this text: publishes, sqs, triggers, webhooks, receivers
        #[arg(long, value_name = "PART")]
        only: Option<String>,
    },
    /// Measure a mirror behind 80 ms of round trip: the lag at 50 MB/s, and the switch of 10,000 partitions
    Sites {
        /// Duration of the load
        #[arg(long, default_value_t = 20)]
        seconds: u64,
    },
    /// Check that 2,000 consumers lose and repeat no task while they renew their leases and a tenth die each minute
    Leases(leases::Options),
    /// Measure a restart with a terabyte of invented segments in the bucket
    Terabyte(terabyte::Options),
    /// Measure the memory, the log lines and the CPU time of a million idle queues
    IdleQueues(idle_queues::Options),
    /// Measure RocketMQ sends at 5,000 a second beside spills, merges, retention and uploads
    Sustained(rocketmq::sustained::Options),
    /// Count instructions and allocations for each message, and fail if a hot path has become more expensive
    Cost(cost::Options),
    /// Measure the machine's limits: loopback, disk and memory
    Floors,
    /// Measure the share of the broker's CPU time in TCP, copies and syncs, for each protocol (needs perf and root)
    Hardware,
    /// Regenerate the summary, the tables and the chart in docs/ from the recorded results
    Table,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match run(arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            eprintln!("polylog-bench: {why}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> Result<bool, String> {
    let root = rig::workspace_root()?;
    let program = match arguments.polylog {
        Some(program) => program,
        None => root.join("target").join("release").join("polylog"),
    };
    // A failed run may have recorded some rows too.
    let outcome = run_command(arguments.command, root.clone(), program);
    chart::write(&root, &comparisons())?;
    summary::write(&root, &comparisons())?;
    outcome
}

fn comparisons() -> [comparison::Comparison; 5] {
    [kafka::comparison(), amqp::comparison(), rocketmq::comparison(), mqtt::comparison(), nats::comparison()]
}

fn run_command(command: Command, root: PathBuf, program: PathBuf) -> Result<bool, String> {
    match command {
        Command::Fairness { seconds, quick } => {
            let phase = std::time::Duration::from_secs(if quick { 5 } else { seconds });
            let plan = fairness::FairnessPlan { phase, program, folder: root.join("target").join("bench") };
            let is_fair = quick || fairness::run(&plan)?;
            Ok(burst::run(&plan)? && is_fair)
        }
        Command::Kafka { quick, trial, only, bulk_gb, unrecorded, alone, peer_only } => {
            let quick = quick || trial;
            let bulk_gb = bulk_gb.unwrap_or(if quick { 2.0 } else { 10.0 });
            kafka::run(kafka::KafkaPlan { quick, trial, only, root, program, alone, peer_only, unrecorded, bulk_gb })
                .map(|()| true)
        }
        Command::Amqp { quick, only, unrecorded, alone, peer_only } => {
            amqp::run(amqp::AmqpPlan { quick, only, root, program, alone, peer_only, unrecorded }).map(|()| true)
        }
        Command::Rocketmq(options) => rocketmq::run(options, &root, &program).map(|()| true),
        Command::Scale { quick, large, only, keep } => {
            scale::run(scale::ScalePlan { quick, large, root, program, only, keep })
        }
        Command::Mqtt(plan) => mqtt::run(mqtt::MqttPlan { root, program, ..plan }).map(|()| true),
        Command::Nats(options) => nats::run(&options, &root, &program).map(|()| true),
        Command::Bucket(options) => bucket::SUITE.run(&options, &root, &program),
        Command::Console => {
            console::run(&program, &root.join("target").join("bench")).map_err(|error| error.to_string())
        }
        Command::Encryption => {
            encryption::run(&program, &root.join("target").join("bench")).map_err(|error| error.to_string())
        }
        Command::Events { only } => {
            events::run(&program, &root.join("target").join("bench"), &only.unwrap_or_default())
                .map_err(|error| error.to_string())
        }
        Command::Hardware => hardware::run(&root, &program).map(|()| true).map_err(|error| error.to_string()),
        Command::Sites { seconds } => {
            sites::run(&program, &root.join("target").join("bench"), std::time::Duration::from_secs(seconds))
                .map_err(|error| error.to_string())
        }
        Command::Replicated(options) => replicated::run(&options, &root, &program).map(|_| true),
        Command::Leases(options) => leases::run(&options, &root, &program),
        Command::Terabyte(options) => terabyte::run(&options, &root, &program).map(|()| true),
        Command::IdleQueues(options) => idle_queues::run(&options, &root, &program),
        Command::Sustained(options) => rocketmq::sustained::run(&options, &root, &program).map(|()| true),
        Command::Cost(options) => cost::run(&options, &root, &program).map_err(|error| error.to_string()),
        Command::Floors => {
            let folder = root.join("target").join("bench");
            let floors = floors::measure(&folder, floors::FloorPlan::QUICK).map_err(|error| error.to_string())?;
            println!("{}", rig::process::machine());
            for (name, figure) in floors.rows() {
                println!("{name}: {figure}");
            }
            Ok(true)
        }
        Command::Table => {
            comparisons().iter().try_for_each(|comparison| comparison.write(&root))?;
            bucket::SUITE.write(&root)?;
            SHEETS.iter().try_for_each(|sheet| sheet.write(&root))?;
            scale::table::write(&root).map(|()| true)
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_pages_show_the_recorded_sheets() {
        super::SHEETS.iter().for_each(super::sheet::Sheet::assert_shown);
    }
}
