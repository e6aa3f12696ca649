// SPDX-License-Identifier: Apache-2.0
//! `polylog status`: one screen that says whether the broker is well.
//!
//! The verdict is that of `/v1/health`. `/readyz`, which needs no login, adds a node that starts or stops, and stands
//! in for a missing verdict. A *problem* is a critical condition, and makes the exit code 1.
//!
//! JSON: `{well, problems, warnings, health, node, totals, nodes, shards, cluster}`, with null for a part that the user
//! may not see. A replicated cluster adds `peers`.

use super::peers;
use crate::outcome::{CommandError, FAILED};
use crate::remote::api::{Api, parse};
use crate::terminal::output::{Output, age, details, plain};
use clap::Args;
use ops::admin::cluster::{ClusterNode, ClusterShard, ClusterStats, ShardWord};
use ops::admin::queues::Totals;
use ops::alerts::{AlertSeverity, ClusterHealth, HealthWord};
use ops::api::shapes::NodeAnswer;
use ops::peers::Peers;
use ops::text::bytes;
use ops::text::counted;
use serde::Serialize;

/// The screen shows this many problems, and as many warnings. It counts the rest.
const REASONS_MAX: usize = 10;

#[derive(Args, Debug)]
pub struct Status {
    #[command(flatten)]
    api: Api,
}

#[derive(Default, Serialize)]
struct Report {
    well: bool,
    problems: Vec<String>,
    warnings: Vec<String>,
    health: Option<ClusterHealth>,
    node: Option<NodeAnswer>,
    totals: Option<Totals>,
    nodes: Option<Vec<ClusterNode>>,
    shards: Option<Vec<ClusterShard>>,
    cluster: Option<ClusterStats>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peers: Option<Peers>,
}

impl Status {
    pub fn run(&self) -> Result<(), CommandError> {
        let api = &self.api;
        let mut report = Report::default();
        let readiness = api.readiness()?;
        // The line says why a starting node has no details yet.
        let is_starting = readiness.starts_with("starting:");
        let judged = api.call("health", "GET", "health", None).and_then(parse).map(|health| report.judge(health));
        // The conditions name every cause of a degraded node.
        if readiness != "ready" && !(judged.is_ok() && readiness.starts_with("degraded:")) {
            report.problems.insert(0, readiness);
        }
        if let Err(error) = report.add_details(api).and(judged)
            && !is_starting
        {
            report.warnings.push(format!("details are missing: {}", error.text));
        }
        report.well = report.problems.is_empty();
        let text = report.to_text(&api.address()?.to_string());
        Output::new(api.json).document_or_texts(&report, std::iter::once(text))?;
        if report.well { Ok(()) } else { Err(CommandError::new(FAILED, "")) }
    }
}

impl Report {
    /// Stops at the first refusal. The parts that need the fewest rights come first.
    fn add_details(&mut self, api: &Api) -> Result<(), CommandError> {
        // A node without a majority answers only this. The later requests report a missing right or a silent node.
        self.peers = api.call("peers", "GET", peers::PATH, None).and_then(parse).ok().filter(Peers::is_replicated);
        if self.peers.as_ref().is_some_and(|peers| peers.outage.is_some()) {
            return Err(CommandError::failed("the shards cannot answer without a leader"));
        }
        // The totals need every namespace's shard, so their failure must not hide the list of shards.
        let totals = api.call("totals", "GET", "totals", None).and_then(parse);
        let totals = totals.map(|totals| self.totals = Some(totals));
        self.node = Some(parse(api.call("node", "GET", "node", None)?)?);
        self.nodes = Some(api.rows("nodes", "")?);
        self.shards = Some(api.rows("shards", "")?);
        self.cluster = Some(parse(api.call("cluster", "GET", "cluster", None)?)?);
        totals
    }

    fn judge(&mut self, health: ClusterHealth) {
        for (severity, reason) in health.reasons() {
            match severity {
                AlertSeverity::Critical => self.problems.push(reason),
                AlertSeverity::Warning => self.warnings.push(reason),
            }
        }
        self.health = Some(health);
    }

    fn to_text(&self, address: &str) -> String {
        let mut lines = Vec::new();
        for (label, reasons) in [("problem", &self.problems), ("warning", &self.warnings)] {
            lines.extend(reasons.iter().take(REASONS_MAX).map(|reason| (label, reason.clone())));
            if reasons.len() > REASONS_MAX {
                lines.push((label, format!("{} more; see `polylog doctor`", reasons.len() - REASONS_MAX)));
            }
        }
        lines.extend(self.health.iter().map(|health| ("name", health.cluster_name.clone())));
        if let Some(node) = &self.node {
            lines.extend(node_lines(node));
        }
        if let Some((nodes, shards)) = self.nodes.as_ref().zip(self.shards.as_ref()) {
            let running = nodes.iter().filter(|node| node.is_running()).count();
            let serving = shards.iter().filter(|shard| shard.state == ShardWord::Serving).count();
            let nodes = counted(nodes.len() as u64, "node");
            let shards = counted(shards.len() as u64, "shard");
            lines.push(("cluster", format!("{running} of {nodes} running, {serving} of {shards} serving")));
        }
        for node in self.cluster.iter().map(|cluster| &cluster.nodes).filter(|nodes| nodes.len() > 1).flatten() {
            let mut stats = vec![counted(node.connections, "connection"), format!("{}% busy", node.load.busy_percent)];
            stats.extend(node.memory.resident_bytes.map(|resident| format!("{} of memory", bytes(resident))));
            stats.extend(node.storage.disk_free_bytes.map(|free| format!("{} free on disk", bytes(free))));
            lines.push(("", format!("node {}: {}", node.node_id, stats.join(", "))));
        }
        if let Some(all) = &self.peers {
            lines.extend(peers::summary(all));
            lines.extend(peers::table(all).lines().map(|row| ("", row.to_owned())));
        }
        if let Some(Totals { topics, queues, consumers, ready, unacknowledged, .. }) = &self.totals {
            lines.push(("topics", topics.to_string()));
            let ready = counted(*ready, "message");
            let consumers = counted(*consumers, "consumer");
            lines.push((
                "queues",
                format!("{queues}, with {ready} ready, {unacknowledged} unacknowledged, {consumers}"),
            ));
        }
        let verdict = match &self.health {
            _ if !self.well => "is NOT well",
            Some(health) if health.state != HealthWord::Well => "needs a look",
            _ => "is well",
        };
        let gap = if lines.is_empty() { "" } else { "\n" };
        format!("The broker at {} {verdict}.\n{gap}{}", plain(address), details(lines))
    }
}

fn node_lines(node: &NodeAnswer) -> Vec<(&'static str, String)> {
    let NodeAnswer { version, node_id, storage, .. } = node;
    let mut lines = vec![("node", format!("{node_id}, Polylog {version}, up {}", age(node.uptime_ms)))];
    for (at, alike) in node.listeners.chunk_by(|one, other| one.protocol == other.protocol).enumerate() {
        let addresses: Vec<&str> = alike.iter().map(|listener| listener.address.as_str()).collect();
        lines.push((
            if at == 0 { "listeners" } else { "" },
            format!("{:8}  {}", alike[0].protocol, addresses.join(", ")),
        ));
    }
    let mut stored = vec![storage.mode.to_string()];
    stored.extend(
        storage.used_bytes.zip(storage.data_dir.as_ref()).map(|(used, dir)| format!("{} in {dir}", bytes(used))),
    );
    stored.extend(storage.disk_free_bytes.map(|free| format!("{} free", bytes(free))));
    lines.push(("storage", stored.join(", ")));
    lines.extend(storage.bucket.as_ref().map(|bucket| ("bucket", bucket.url.clone())));
    for (at, store) in storage.log_stores.stores.iter().enumerate() {
        lines.push((if at == 0 { "log" } else { "" }, format!("{}, {}", store.url, ops::advisor::word(&store.state))));
    }
    if let Some(backup) = &storage.backup {
        let now_ms = node.started_at_ms + node.uptime_ms;
        let last = backup.last.as_ref().map(|last| {
            format!("{} ago, instant {} in {}", age(now_ms.saturating_sub(last.taken_at_ms)), last.instant, last.target)
        });
        lines.push(("backup", last.unwrap_or_else(|| "none; see `polylog backup --help`".to_owned())));
        lines.extend(backup.running.as_ref().map(|it| {
            ("", format!("copying to {}: {} of {}", it.target, bytes(it.copied_bytes), bytes(it.total_bytes)))
        }));
    }
    lines.extend(node.memory.resident_bytes.map(|resident| ("memory", bytes(resident))));
    lines.push(("clients", counted(node.connections, "connection")));
    lines
}
