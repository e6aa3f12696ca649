// SPDX-License-Identifier: Apache-2.0
//! Compares Polylog with Apache Kafka. Both get the same clients, limits and machine, in interleaved runs.
//!
//! Owns: the schedule and its time limits.
//! Must not know: measurement (`measure`), workloads (`workload`), goals (`goals`), tables.
//!
//! Polylog always uses its defaults, so an ack means "on disk". Apache Kafka by default acks from the page cache. Its
//! "synced" rows use `flush.messages=1`, which makes them comparable.

pub mod apache;
pub mod crowd;
pub mod generator;
pub mod goals;
pub mod joining;
pub mod measure;
pub mod native_client;
pub mod share;
pub mod transactions;
pub mod workload;

use crate::comparison::{Comparison, POLYLOG, Row, Shows, StartRow};
use crate::journal::Journal;
use crate::results::{Line, RunFigures, StartFigures};
use apache::ApacheKafka;
use measure::Peer;
use native_client::NativeClient;
use rig::broker::{Broker, BrokerPlan};
use rig::kafka::{Connection, LATEST, WireError};
use rig::process;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use workload::{Client, Kind, Stage, WORKLOADS, Workload};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for leader election on a new topic. Apache Kafka is slow with thousands of partitions.
const TOPIC_PATIENCE: Duration = Duration::from_secs(300);
/// Later workloads get only one pair, so a quick run ends within ten minutes and a full run within forty.
const QUICK_TIME_MAX: Duration = Duration::from_secs(5 * 60);
const FULL_TIME_MAX: Duration = Duration::from_secs(33 * 60);
/// No extra pairs start after this time.
const MORE_PAIRS_TIME_MAX: Duration = Duration::from_secs(20 * 60);
/// Nothing starts after this time.
const QUICK_END: Duration = Duration::from_secs(7 * 60);
const FULL_END: Duration = Duration::from_secs(40 * 60);
/// Pairs per workload. A full run doubles them if the results vary widely.
const PAIRS: u32 = 3;
/// Measured starts on an empty directory. Memory is sampled `IDLE` after the first response.
const STARTS: u32 = 3;
const IDLE: Duration = Duration::from_secs(2);
/// Unrecorded warm-up volume for a fresh JVM.
const WARM_BYTES: u64 = 400_000_000;
/// Enough to load the code for transactions, which then does not count as their memory.
const WARM_TRANSACTIONS: u64 = 100;
/// Free deleted data before the next run. The default delay is a minute.
const APACHE_TOPIC: &[(&str, &str)] = &[("file.delete.delay.ms", "1000")];
const APACHE_SYNCED_TOPIC: &[(&str, &str)] = &[("file.delete.delay.ms", "1000"), ("flush.messages", "1")];

pub const APACHE: &str = "Apache Kafka";
pub const APACHE_SYNCED: &str = "Apache Kafka, synced";

/// Options of the Kafka benchmark.
pub struct KafkaPlan {
    pub quick: bool,
    /// Only workloads whose names contain one of these; all when empty.
    pub only: Vec<String>,
    pub root: PathBuf,
    pub program: PathBuf,
    /// Run only Polylog, and record nothing.
    pub alone: bool,
    /// Run only the peer, to validate the clients, and record nothing.
    pub peer_only: bool,
    /// Run both brokers but record nothing.
    pub unrecorded: bool,
    /// Volume of the bulk workload.
    pub bulk_gb: f64,
}

struct Bench {
    plan: KafkaPlan,
    begin: Instant,
    journal: Journal,
    client: Option<NativeClient>,
    /// Apache Kafka's jars, if available.
    jars: Option<PathBuf>,
    /// The working directory, on the disk under test.
    folder: PathBuf,
    /// The brokers that are up.
    polylog: Option<(Broker, Peer)>,
    apache: Option<(ApacheKafka, Peer)>,
    topics: u32,
}

/// Runs all workloads and writes the results and tables.
///
/// # Errors
/// A broker or a client failed.
pub fn run(plan: KafkaPlan) -> Result<(), String> {
    let said = |error: std::io::Error| error.to_string();
    let folder = plan.root.join("target").join("bench");
    let _ = fs::remove_dir_all(folder.join("data"));
    fs::create_dir_all(folder.join("data")).map_err(said)?;
    let recorded = !plan.alone && !plan.peer_only && !plan.unrecorded;
    let mut bench = Bench {
        begin: Instant::now(),
        journal: Journal::begin(comparison(), &plan.root, plan.quick, recorded)?,
        client: None,
        jars: None,
        folder: folder.clone(),
        polylog: None,
        apache: None,
        topics: 0,
        plan,
    };

    if !bench.plan.alone {
        match apache::fetch(&bench.plan.root.join("target").join("peers")) {
            Ok(jars) => bench.jars = Some(jars),
            Err(because) => bench.journal.skip("Apache Kafka", &because)?,
        }
    }
    match NativeClient::build(&bench.plan.root.join("bench/clients/librdkafka.c"), &folder) {
        Ok(client) => bench.client = Some(client),
        Err(because) => bench.journal.skip("workloads with librdkafka", &because)?,
    }

    // The floors come first, while no broker is up, and once more at the end.
    bench.journal.floors(&folder, bench.plan.quick)?;
    for stage in [Stage::Together, Stage::Kept, Stage::Alone] {
        let groups: Vec<&[Workload]> = groups().filter(|group| group[0].stage == stage && bench.wants(group)).collect();
        if groups.is_empty() {
            continue;
        }
        if stage == Stage::Alone {
            for group in groups {
                let outcome = bench.pairs(group, None);
                bench.journal.noted(group[0].name, outcome)?;
                bench.down()?;
            }
            continue;
        }
        bench.up(true, true)?;
        if stage == Stage::Together {
            bench.warm(&groups)?;
        }
        for group in groups {
            let outcome = match stage {
                Stage::Kept => bench.kept_topics(&group[0]).and_then(|kept| bench.pairs(group, Some(&kept))),
                _ => bench.pairs(group, None),
            };
            bench.journal.noted(group[0].name, outcome)?;
        }
        bench.down()?;
    }
    bench.starts()?;
    bench.journal.floors(&folder, bench.plan.quick)?;
    let _ = fs::remove_dir_all(folder.join("data"));
    println!("{:.0} s in total", bench.begin.elapsed().as_secs_f64());
    bench.journal.end()
}

/// The rows and goals of the Kafka tables.
pub fn comparison() -> Comparison {
    let row = |workload: &Workload| Row {
        name: workload.name,
        title: workload.title,
        shows: match workload.kind {
            Kind::Join => Shows::Latency,
            Kind::Produce | Kind::BesideColdReader | Kind::Commit | Kind::OpenTransactions => Shows::Throughput,
            Kind::Replay | Kind::Share => Shows::Reading,
            Kind::Latency { .. } => Shows::Latency,
        },
        bounds: goals::GOALS.iter().find(|goal| goal.workload == workload.name).map_or(&[], |goal| goal.bounds),
    };
    Comparison {
        command: "cargo xtask bench kafka",
        page: "docs/benchmarks/kafka.md",
        bench: "kafka",
        peers: [APACHE, APACHE_SYNCED],
        rows: WORKLOADS.iter().map(row).collect(),
        start: StartRow {
            name: "start",
            title: "start on an empty directory",
            first_answer_ms_max: goals::START_MS_MAX,
            memory_mb_max: goals::IDLE_MB_MAX,
        },
    }
}

/// Groups each produce workload with the workloads that reuse its topic.
fn groups() -> impl Iterator<Item = &'static [Workload]> {
    WORKLOADS.chunk_by(|_, next| next.follows())
}

impl Bench {
    fn wants_name(&self, name: &str) -> bool {
        self.plan.only.is_empty() || self.plan.only.iter().any(|part| name.contains(part))
    }

    fn wants(&self, group: &[Workload]) -> bool {
        let can = group.iter().all(|workload| workload.client != Client::Librdkafka || self.client.is_some());
        can && group.iter().any(|workload| self.wants_name(workload.name))
    }

    /// Starts the requested brokers on empty directories.
    fn up(&mut self, polylog: bool, apache: bool) -> Result<(), String> {
        if polylog && !self.plan.peer_only {
            let plan = BrokerPlan::new(&self.plan.program, &self.folder.join("data").join("polylog"));
            let broker = Broker::start(&plan, TIMEOUT).map_err(|error| error.to_string())?;
            let mut connection = Connection::open(broker.address, TIMEOUT).map_err(|error| error.to_string())?;
            if let Some(api) = connection.first_unsupported().map_err(|error| error.to_string())? {
                return Err(format!("Polylog does not support the raw client's version of {api:?}"));
            }
            let peer = Peer {
                name: POLYLOG,
                durable_at_ack: "synced to disk",
                address: broker.address,
                pid: broker.pid(),
                data_dir: plan.data_dir,
                topic_settings: &[],
            };
            self.polylog = Some((broker, peer));
        }
        if let (true, Some(jars)) = (apache, &self.jars) {
            let data_dir = self.folder.join("data").join("apache-kafka");
            let node = ApacheKafka::start(jars, &data_dir).map_err(|error| format!("Apache Kafka: {error}"))?;
            let peer = Peer {
                name: APACHE,
                durable_at_ack: "in the page cache",
                address: node.address,
                pid: node.pid(),
                data_dir,
                topic_settings: APACHE_TOPIC,
            };
            self.apache = Some((node, peer));
        }
        Ok(())
    }

    /// Stops the brokers and removes their data.
    fn down(&mut self) -> Result<(), String> {
        let said = |error: std::io::Error| error.to_string();
        self.apache = None;
        if let Some((broker, _)) = self.polylog.take()
            && !broker.stop(Duration::from_secs(20)).map_err(said)?
        {
            return Err("Polylog did not stop cleanly within 20 s".to_owned());
        }
        fs::remove_dir_all(self.folder.join("data")).map_err(said)?;
        fs::create_dir_all(self.folder.join("data")).map_err(said)
    }

    fn peers(&self) -> Vec<Peer> {
        let polylog = self.polylog.iter().map(|(_, peer)| peer);
        polylog.chain(self.apache.iter().map(|(_, peer)| peer)).cloned().collect()
    }

    /// Measures alternating starts on empty directories.
    fn starts(&mut self) -> Result<(), String> {
        if !self.wants_name("start") {
            return Ok(());
        }
        for _ in 0..STARTS {
            for is_polylog in [true, false] {
                self.up(is_polylog, !is_polylog)?;
                let (broker, pid, first_answer) = match (&self.polylog, &self.apache) {
                    (Some((broker, _)), _) => {
                        let mut connection =
                            Connection::open(broker.address, TIMEOUT).map_err(|error| error.to_string())?;
                        connection.metadata(&[], false).map_err(|error| error.to_string())?;
                        (POLYLOG, broker.pid(), broker.started.elapsed())
                    }
                    (None, Some((node, _))) => (APACHE, node.pid(), node.first_answer),
                    (None, None) => continue,
                };
                std::thread::sleep(IDLE);
                let idle_rss_mb = process::resident_bytes(pid).map_err(|error| error.to_string())? as f64 / 1e6;
                let first_answer_ms = first_answer.as_secs_f64() * 1e3;
                println!("{broker}: first answer after {first_answer_ms:.0} ms, {idle_rss_mb:.0} MB");
                self.journal.push(&Line::Start(StartFigures {
                    broker: broker.to_owned(),
                    first_answer_ms,
                    idle_rss_mb,
                }))?;
                self.down()?;
            }
        }
        Ok(())
    }

    /// Runs a short unrecorded version of each workload on both brokers, because the JVM needs a warm-up.
    fn warm(&mut self, groups: &[&[Workload]]) -> Result<(), String> {
        for peer in self.peers() {
            for group in groups.iter().filter(|group| !matches!(group[0].kind, Kind::Latency { .. })) {
                let topic = self.make_topic(&group[0], &peer)?;
                for workload in *group {
                    let records = workload.records(true, 1.0) / 4;
                    self.measure(workload, records, &peer, &topic, 0)?;
                }
                self.remove(&peer, &topic)?;
            }
        }
        Ok(())
    }

    /// Creates and warms one topic per broker for use in all pairs.
    fn kept_topics(&mut self, workload: &Workload) -> Result<Vec<(&'static str, String)>, String> {
        let mut topics = Vec::new();
        for peer in self.peers() {
            let begin = Instant::now();
            let topic = self.make_topic(workload, &peer)?;
            println!("{}: {} partitions after {:.1} s", peer.name, workload.partitions, begin.elapsed().as_secs_f64());
            self.measure(workload, workload.records(true, 1.0), &peer, &topic, 0)?;
            topics.push((peer.name, topic));
        }
        Ok(topics)
    }

    fn pairs(&mut self, group: &[Workload], kept: Option<&[(&'static str, String)]>) -> Result<(), String> {
        let (late, end) = if self.plan.quick { (QUICK_TIME_MAX, QUICK_END) } else { (FULL_TIME_MAX, FULL_END) };
        let mut pair = 0;
        loop {
            let elapsed = self.begin.elapsed();
            let more = !self.plan.quick
                && elapsed < MORE_PAIRS_TIME_MAX
                && self.journal.spread_is_wide(group[0].name, PAIRS as usize);
            let wanted = match (elapsed > late, more) {
                (true, _) => 1,
                (_, true) => 2 * PAIRS,
                _ => PAIRS,
            };
            if pair >= wanted {
                return Ok(());
            }
            if elapsed > end {
                return self.journal.skip(group[0].name, "the run reached its time limit");
            }
            pair += 1;
            let mut order = [POLYLOG, APACHE];
            if pair % 2 == 0 {
                order.reverse();
            }
            for broker in order {
                match group[0].stage {
                    Stage::Together => self.group_once(group, broker, pair)?,
                    Stage::Kept => {
                        let topics = kept.unwrap_or_default();
                        let Some((_, topic)) = topics.iter().find(|(name, _)| *name == broker) else { continue };
                        let Some(peer) = self.peers().into_iter().find(|peer| peer.name == broker) else { continue };
                        self.recorded(&group[0], None, &peer, topic, pair)?;
                    }
                    Stage::Alone => {
                        self.up(broker == POLYLOG, broker == APACHE)?;
                        self.warm_alone(&group[0])?;
                        self.group_once(group, broker, pair)?;
                        self.down()?;
                    }
                }
            }
        }
    }

    fn warm_alone(&mut self, workload: &Workload) -> Result<(), String> {
        for peer in self.peers() {
            let topic = self.make_topic(workload, &peer)?;
            let records = match workload.kind {
                Kind::OpenTransactions => WARM_TRANSACTIONS,
                _ => WARM_BYTES / workload.record_bytes,
            };
            self.measure(workload, records, &peer, &topic, 0)?;
            self.remove(&peer, &topic)?;
        }
        Ok(())
    }

    /// Runs a group on one broker. If requested, Apache Kafka repeats the first workload with an fsync before each ack.
    fn group_once(&mut self, group: &[Workload], broker: &str, pair: u32) -> Result<(), String> {
        let Some(peer) = self.peers().into_iter().find(|peer| peer.name == broker) else { return Ok(()) };
        let topic = self.make_topic(&group[0], &peer)?;
        for workload in group {
            self.recorded(workload, None, &peer, &topic, pair)?;
        }
        self.remove(&peer, &topic)?;
        if let (Some(records), APACHE) = (group[0].synced_peer_records, peer.name) {
            let synced = Peer {
                name: APACHE_SYNCED,
                durable_at_ack: "synced to disk",
                topic_settings: APACHE_SYNCED_TOPIC,
                ..peer
            };
            let topic = self.make_topic(&group[0], &synced)?;
            self.recorded(&group[0], Some(records), &synced, &topic, pair)?;
            self.remove(&synced, &topic)?;
        }
        Ok(())
    }

    fn recorded(
        &mut self,
        workload: &Workload,
        records: Option<u64>,
        peer: &Peer,
        topic: &str,
        pair: u32,
    ) -> Result<(), String> {
        // Flush the dirty pages of earlier runs before measuring.
        rustix::fs::sync();
        std::thread::sleep(Duration::from_millis(if workload.follows() { 200 } else { 1_000 }));
        let records = records.unwrap_or(workload.records(self.plan.quick, self.plan.bulk_gb));
        let run = self.measure(workload, records, peer, topic, pair)?;
        self.journal.run(run)
    }

    fn measure(
        &self,
        workload: &Workload,
        records: u64,
        peer: &Peer,
        topic: &str,
        pair: u32,
    ) -> Result<RunFigures, String> {
        measure::run(workload, records, peer, topic, self.client.as_ref(), &self.folder, pair)
            .map_err(|error| format!("{} on {}: {error}", workload.name, peer.name))
    }

    fn make_topic(&mut self, workload: &Workload, peer: &Peer) -> Result<String, String> {
        self.topics += 1;
        let topic = format!("{}-{}", workload.name, self.topics);
        with_connection(peer.address, |connection| {
            connection.create_topic(&topic, workload.partitions, peer.topic_settings)?;
            // Apache Kafka responds before all partitions have leaders, and lists leaders that are not ready.
            let begin = Instant::now();
            let waits = |error: WireError| {
                let WireError::Refused { code, .. } = &error else { return Err(error) };
                if !code.retriable() || begin.elapsed() > TOPIC_PATIENCE {
                    return Err(error);
                }
                std::thread::sleep(Duration::from_millis(20));
                Ok(())
            };
            for partition in 0..workload.partitions {
                while let Err(error) = connection.list_offset(&topic, partition, LATEST) {
                    waits(error)?;
                }
            }
            Ok(())
        })?;
        Ok(topic)
    }

    fn remove(&self, peer: &Peer, topic: &str) -> Result<(), String> {
        with_connection(peer.address, |connection| connection.delete_topic(topic))
    }
}

fn with_connection(
    address: SocketAddr,
    act: impl FnOnce(&mut Connection) -> Result<(), WireError>,
) -> Result<(), String> {
    let mut connection = Connection::open(address, TIMEOUT).map_err(|error| error.to_string())?;
    act(&mut connection).map_err(|error| error.to_string())
}
