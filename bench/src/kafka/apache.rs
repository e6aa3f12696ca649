// SPDX-License-Identifier: Apache-2.0
//! Runs Apache Kafka, fetched with Maven, on free ports.
//!
//! Owns: download, settings, start, stop.
//! Must not know: the workloads.
//!
//! The node uses Kafka's defaults, except as a single node requires. The heap is fixed, so no run measures its growth.
//! Deleted data goes at once and not after a minute, so that the deletion disturbs no later run.

use super::shared::{RETENTION_CHECK_MS, Shared, free_address};
use rig::kafka::Connection;
use rig::process;
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The version measured against.
pub const VERSION: &str = "4.4.0";

/// Heap and collector: a fixed heap of 2 GiB and short pauses.
const JAVA_FLAGS: [&str; 6] = [
    "-Xms2g",
    "-Xmx2g",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-Djava.awt.headless=true",
];

/// Downloads Kafka's jars into `folder/kafka-VERSION` on first use.
///
/// # Errors
/// The reason, worded to follow "skipped: …, because".
pub fn fetch(folder: &Path) -> Result<PathBuf, String> {
    let jars = folder.join(format!("kafka-{VERSION}"));
    if jars.join("complete").exists() {
        return Ok(jars);
    }
    for program in ["java", "mvn"] {
        process::find_program(program).ok_or_else(|| format!("`{program}` is not installed"))?;
    }
    fs::create_dir_all(&jars).map_err(|error| format!("{}: {error}", jars.display()))?;
    let dependency = |artifact| {
        format!(
            "<dependency><groupId>org.apache.kafka</groupId><artifactId>{artifact}</artifactId>\
             <version>{VERSION}</version></dependency>"
        )
    };
    let project = format!(
        "<project xmlns=\"http://maven.apache.org/POM/4.0.0\"><modelVersion>4.0.0</modelVersion>\
         <groupId>polylog.bench</groupId>\
         <artifactId>apache-kafka</artifactId><version>1</version><packaging>pom</packaging>\
         <dependencies>{}{}</dependencies></project>\n",
        dependency("kafka_2.13"),
        dependency("kafka-tools")
    );
    let pom = folder.join("apache-kafka.xml");
    fs::write(&pom, project).map_err(|error| format!("{}: {error}", pom.display()))?;
    let done = Command::new("mvn")
        .args(["-q", "-B", "-f"])
        .arg(&pom)
        .args(["dependency:copy-dependencies", "-DincludeScope=runtime"])
        .arg(format!("-DoutputDirectory={}", jars.display()))
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("mvn: {error}"))?;
    if !done.status.success() {
        let said = String::from_utf8_lossy(&done.stdout);
        let why = said.lines().find(|line| line.contains("ERROR")).unwrap_or("no output").to_owned();
        return Err(format!("mvn could not fetch Apache Kafka {VERSION}: {why}"));
    }
    fs::write(jars.join("complete"), VERSION).map_err(|error| error.to_string())?;
    Ok(jars)
}

/// A running node. Dropping it kills it.
pub struct ApacheKafka {
    child: Child,
    pub address: SocketAddr,
    pub tls_address: Option<SocketAddr>,
    /// From the start of the process to the first answered request.
    pub first_answer: Duration,
}

impl ApacheKafka {
    /// Formats `data` if it is new, starts the node and waits until it answers.
    pub fn start(jars: &Path, data: &Path, shared: Option<&Shared>) -> io::Result<ApacheKafka> {
        let kafka = free_address()?;
        let controller = free_address()?;
        let mut text = properties(kafka, controller, data);
        let mut tls_address = None;
        if let Some(shared) = shared {
            text += &shared_properties(kafka, controller, *tls_address.insert(free_address()?), shared);
        }
        let mut node = ApacheKafka::launch(jars, data, kafka, &text, true)?;
        node.tls_address = tls_address;
        Ok(node)
    }

    /// Starts three brokers whose topics have three replicas. The first broker is also the controller.
    pub fn start_cluster(jars: &Path, folder: &Path) -> io::Result<Vec<ApacheKafka>> {
        let controller = free_address()?;
        let start = |id: u32| {
            let data = folder.join(id.to_string());
            let kafka = free_address()?;
            let mut text =
                properties(kafka, controller, &data) + "default.replication.factor=3\nmin.insync.replicas=2\n";
            if id > 1 {
                text += &format!("process.roles=broker\nnode.id={id}\nlisteners=PLAINTEXT://{kafka}\n");
            }
            ApacheKafka::launch(jars, &data, kafka, &text, id == 1)
        };
        (1..=3).map(start).collect()
    }

    fn launch(jars: &Path, data: &Path, kafka: SocketAddr, text: &str, is_controller: bool) -> io::Result<ApacheKafka> {
        fs::create_dir_all(data)?;
        let settings = data.with_extension("properties");
        fs::write(&settings, text)?;
        let log = data.with_extension("log");
        let classes = format!("{}/*", jars.display());
        if !data.join("meta.properties").exists() {
            let done = Command::new("java")
                .args(["-cp", &classes, "kafka.tools.StorageTool", "format"])
                .args(is_controller.then_some("--standalone"))
                .arg(format!("--cluster-id={}", model::base64::write_id(&[7; 16])))
                .arg("-c")
                .arg(&settings)
                .stdin(Stdio::null())
                .stdout(File::create(&log)?)
                .stderr(Stdio::null())
                .status()?;
            if !done.success() {
                return Err(io::Error::other(format!("format failed:\n{}", process::tail_of(&log))));
            }
        }
        let begin = Instant::now();
        let child = Command::new("java")
            .args(JAVA_FLAGS)
            .args(["-cp", &classes, "kafka.Kafka"])
            .arg(&settings)
            .stdin(Stdio::null())
            .stdout(File::create(&log)?)
            .stderr(File::create(data.with_extension("err"))?)
            .spawn()?;
        let mut node = ApacheKafka { child, address: kafka, tls_address: None, first_answer: Duration::ZERO };
        loop {
            let answer = Connection::open(kafka, Duration::from_secs(5))
                .map_err(|error| error.to_string())
                .and_then(|mut connection| connection.metadata(&[], false).map_err(|error| error.to_string()));
            if answer.is_ok() {
                node.first_answer = begin.elapsed();
                return Ok(node);
            }
            if node.child.try_wait()?.is_some() || begin.elapsed() > Duration::from_secs(90) {
                return Err(io::Error::other(format!("it did not start:\n{}", process::tail_of(&log))));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for ApacheKafka {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn properties(kafka: SocketAddr, controller: SocketAddr, data: &Path) -> String {
    format!(
        "process.roles=broker,controller\n\
         node.id=1\n\
         controller.quorum.bootstrap.servers={controller}\n\
         listeners=PLAINTEXT://{kafka},CONTROLLER://{controller}\n\
         advertised.listeners=PLAINTEXT://{kafka}\n\
         controller.listener.names=CONTROLLER\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL\n\
         inter.broker.listener.name=PLAINTEXT\n\
         log.dirs={}\n\
         offsets.topic.replication.factor=1\n\
         offsets.topic.num.partitions=4\n\
         transaction.state.log.replication.factor=1\n\
         transaction.state.log.min.isr=1\n\
         share.coordinator.state.topic.replication.factor=1\n\
         share.coordinator.state.topic.min.isr=1\n\
         group.initial.rebalance.delay.ms=0\n\
         log.initial.task.delay.ms=100\n\
         log.segment.delete.delay.ms=100\n\
         message.max.bytes=10485760\n",
        data.display()
    )
}

/// A later line replaces an earlier line with the same name.
fn shared_properties(kafka: SocketAddr, controller: SocketAddr, tls: SocketAddr, shared: &Shared) -> String {
    format!(
        "listeners=PLAINTEXT://{kafka},CONTROLLER://{controller},SSL://{tls}\n\
         advertised.listeners=PLAINTEXT://{kafka},SSL://{tls}\n\
         ssl.keystore.type=PEM\n\
         ssl.keystore.location={}\n\
         log.retention.check.interval.ms={RETENTION_CHECK_MS}\n",
        shared.identity.display()
    )
}
