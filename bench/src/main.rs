// SPDX-License-Identifier: Apache-2.0
//! `polylog-bench`: fault tests and benchmarks for the real broker.
//!
//! Owns: the command line.
//! Must not know: the broker's internals. It sees only sockets, files and `/proc`.
//!
//! Each command is a module:
//! - Fault tests: `kill`, `power`, `rot` (corruption at rest), `disk` (full and failing disks), `flood` (hostile
//!   clients), `soak`.
//! - Comparisons: `kafka` (with Apache Kafka), `amqp` (with RabbitMQ), `rocketmq` (with Apache RocketMQ), `mqtt` (with
//!   Mosquitto).
//! - Measurements: `scale` (engine limits), `fairness` (between users), `floors` and `relay` (hardware limits).
//! - `bucket` has both kinds for tiered storage, the standby and the cluster.
//!
//! Shared modules: `apart` (private namespaces), `fuse` (a faulty disk), `wire` (a raw client), `broker` (the program
//! under test), `process` (`/proc`) and `results` (one JSON line per run).

mod amqp;
mod apart;
mod bare;
mod broker;
mod bucket;
mod cells;
mod comparison;
mod disk;
mod fairness;
mod flood;
mod floors;
mod fuse;
mod goals;
mod http;
mod journal;
mod kafka;
mod kill;
mod meter;
mod mqtt;
mod outcome;
mod page;
mod power;
mod process;
mod relay;
mod results;
mod rocketmq;
mod rot;
mod scale;
mod soak;
mod wire;

use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Parser)]
#[command(name = "polylog-bench", about = "Fault tests and benchmarks for Polylog")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// The broker under test [default: target/release/polylog of the workspace]
    #[arg(long, global = true, visible_alias = "broker", value_name = "PROGRAM")]
    polylog: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Command {
    /// Kill the broker with SIGKILL under load, restart it and check for data loss
    Kill {
        /// Number of kills
        #[arg(long, default_value_t = 10)]
        rounds: u64,
        /// Seed for timings and sizes; threads and disks stay nondeterministic [default: the clock]
        #[arg(long)]
        seed: Option<u64>,
        /// Enable a planted bug, or `all` in turn, and require its detection (needs the `planted` feature)
        #[arg(long, value_name = "BUG")]
        planted: Option<String>,
    },
    /// Kill the broker while RocketMQ half messages, delays and leases are open, and check each of them
    KillRocketmq {
        /// Number of kills
        #[arg(long, default_value_t = 50)]
        rounds: u64,
        /// Seed for timings and sizes; threads and disks stay nondeterministic [default: the clock]
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Kill the broker under MQTT load, and check QoS 1 and 2, sessions, wills and retained messages
    KillMqtt {
        /// Number of kills
        #[arg(long, default_value_t = 50)]
        rounds: u64,
        /// Seed for timings and absences; threads and disks stay nondeterministic [default: the clock]
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Stop the store, kill owners and restart a cluster under load (parts: outage, standby, cluster)
    TortureBucket(bucket::Options),
    /// Cut the power of a virtual machine under load and check for data loss
    Power {
        /// Number of power cuts
        #[arg(long, default_value_t = 10)]
        cuts: u64,
        /// Seed for timings, sizes and which unflushed writes survive [default: the clock]
        #[arg(long)]
        seed: Option<u64>,
        /// Enable a planted bug and require its detection in 9 of 10 cuts (needs the `planted` feature)
        #[arg(long, value_name = "BUG")]
        planted: Option<String>,
    },
    /// Corrupt a stopped data directory and check that the damage is detected or harmless
    Rot {
        /// Number of corruptions
        #[arg(long, default_value_t = 1000)]
        count: u64,
        /// Seed for the data and the damage [default: the clock]
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Test full disks, I/O errors, torn writes, stalls and lost writes (needs root to mount)
    Disk {
        /// Number of rounds; 14 rounds cover every kind of fault
        #[arg(long, default_value_t = 28)]
        rounds: u64,
        /// Seed for faults and timings; threads stay nondeterministic [default: the clock]
        #[arg(long)]
        seed: Option<u64>,
        /// Run only one part: full, faults or control
        #[arg(long, value_name = "PART")]
        only: Option<String>,
    },
    /// Flood a broker limited to 512 MiB with hostile clients (needs root for the cgroup)
    Flood {
        /// Duration of each wave
        #[arg(long, default_value_t = 15)]
        seconds: u64,
        /// Seed for positions and sizes; threads stay nondeterministic [default: the clock]
        #[arg(long)]
        seed: Option<u64>,
        /// Run only the idle waves and those matching one of these comma-separated texts;
        /// `control` runs a broker without limits, which must die
        #[arg(long, value_name = "WAVE")]
        only: Option<String>,
    },
    /// Run a mixed load with kills, pauses and dropped connections, and check for leaks
    Soak {
        /// Duration of the run
        #[arg(long, default_value_t = 60)]
        minutes: u64,
        /// Seed for faults and timings; threads stay nondeterministic [default: the clock]
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Compare throughput, CPU use and latency with Apache Kafka
    Kafka {
        /// Finish within ten minutes
        #[arg(long)]
        quick: bool,
        /// Run only workloads matching this text and those sharing their topic; other rows of the table are kept
        #[arg(long, value_name = "PART")]
        only: Vec<String>,
        /// Data written by the bulk workload; needs 1.5 times as much disk space [default: 10, or 1 with --quick]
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
        /// Finish within ten minutes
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
    /// Measure tiered storage, the log in a bucket and the cluster (parts: history, latency, throughput, costs)
    Bucket(bucket::Options),
    /// Measure the rate that a light user keeps beside a user who publishes at full speed
    Fairness {
        /// Duration of each of the 18 phases
        #[arg(long, default_value_t = 10)]
        seconds: u64,
    },
    /// Measure the machine's limits: loopback, disk and memory
    Floors,
    /// Regenerate the tables in docs/benchmarks.md from the recorded results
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
    let root = workspace_root()?;
    let program = match arguments.polylog {
        Some(program) => program,
        None => root.join("target").join("release").join("polylog"),
    };
    match arguments.command {
        Command::Kill { rounds, seed, planted } => kill::run(&kill::KillPlan {
            rounds,
            seed: seed.unwrap_or_else(clock_seed),
            program,
            planted,
            folder: root.join("target").join("torture"),
        }),
        Command::KillRocketmq { rounds, seed } => {
            let (seed, folder) = (seed.unwrap_or_else(clock_seed), root.join("target").join("torture"));
            kill::rocketmq::run(&kill::KillPlan { rounds, seed, program, planted: None, folder }).map(|()| true)
        }
        Command::KillMqtt { rounds, seed } => {
            let (seed, folder) = (seed.unwrap_or_else(clock_seed), root.join("target").join("torture"));
            kill::mqtt::run(&kill::KillPlan { rounds, seed, program, planted: None, folder }).map(|()| true)
        }
        Command::Power { cuts, seed, planted } => power::run(&power::PowerPlan {
            cuts,
            seed: seed.unwrap_or_else(clock_seed),
            program,
            planted,
            folder: root.join("target").join("torture"),
        }),
        Command::Rot { count, seed } => rot::run(&rot::RotPlan {
            count,
            seed: seed.unwrap_or_else(clock_seed),
            program,
            folder: root.join("target").join("torture"),
        }),
        Command::Disk { rounds, seed, only } => disk::run(&disk::DiskPlan {
            rounds,
            seed: seed.unwrap_or_else(clock_seed),
            program,
            folder: root.join("target").join("torture"),
            only,
        }),
        Command::Flood { seconds, seed, only } => flood::run(&flood::FloodPlan {
            seconds,
            seed: seed.unwrap_or_else(clock_seed),
            program,
            folder: root.join("target").join("torture"),
            only,
        }),
        Command::Fairness { seconds } => fairness::run(&fairness::FairnessPlan {
            phase: std::time::Duration::from_secs(seconds),
            program,
            folder: root.join("target").join("bench"),
        }),
        Command::Soak { minutes, seed } => soak::run(&soak::SoakPlan {
            minutes,
            seed: seed.unwrap_or_else(clock_seed),
            program,
            folder: root.join("target").join("torture"),
        }),
        Command::Kafka { quick, only, bulk_gb, unrecorded, alone, peer_only } => {
            let bulk_gb = bulk_gb.unwrap_or(if quick { 1.0 } else { 10.0 });
            kafka::run(kafka::KafkaPlan { quick, only, root, program, alone, peer_only, unrecorded, bulk_gb })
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
        Command::Bucket(options) => bucket::BENCH.run(&options, &root, &program),
        Command::TortureBucket(options) => bucket::TORTURE.run(&options, &root, &program),
        Command::Floors => {
            let folder = root.join("target").join("bench");
            let floors = floors::measure(&folder, floors::FloorPlan::QUICK).map_err(|error| error.to_string())?;
            println!("{}", process::machine());
            for (name, figure) in floors.rows() {
                println!("{name}: {figure}");
            }
            Ok(true)
        }
        Command::Table => {
            kafka::comparison().write(&root)?;
            mqtt::comparison().write(&root)?;
            amqp::comparison().write(&root)?;
            rocketmq::comparison().write(&root)?;
            bucket::BENCH.write(&root)?;
            bucket::TORTURE.write(&root)?;
            scale::table::write(&root).map(|()| true)
        }
    }
}

/// The default seed.
fn clock_seed() -> u64 {
    let clock = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::from(clock.subsec_nanos())
}

/// The workspace that contains the current directory.
fn workspace_root() -> Result<PathBuf, String> {
    let here = std::env::current_dir().map_err(|error| error.to_string())?;
    here.ancestors()
        .find(|folder| folder.join("bench").join("clients").is_dir())
        .map(PathBuf::from)
        .ok_or_else(|| "run it inside the repository".to_owned())
}
