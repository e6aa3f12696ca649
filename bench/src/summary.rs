// SPDX-License-Identifier: Apache-2.0
//! Generates the tables of `docs/benchmarks.md`: the main goals with their measured values, and every ratio.
//!
//! Owns: the choice and the wording of the main goals. Must not know: how a goal is judged.
//!
//! A goal's workload is a row of a comparison, or else a group of single figures in any results file.

use crate::cells::short;
use crate::comparison::{Comparison, Judged, Reasons};
use crate::goals::{GoalResult, NOT_MEASURED, verdict};
use crate::results::{BoundFigure, Line, Machine};
use rig::report::page;
use std::fmt::Write;
use std::path::Path;
use std::{fs, io};

const PAGE: &str = "docs/benchmarks.md";
const COMMAND: &str = "cargo xtask bench table";
const AHEAD_OF_NATS: &str = ">= 1 x NATS JetStream, which does not sync";

/// A workload's name, its title and its goal.
const GOALS: [(&str, &str, &str); 28] = [
    ("produce-1k-8p", "Kafka produce 1 KB, 8 partitions, synced", ">= 1.3 x Apache Kafka, at <= half its CPU"),
    ("produce-1k-1p", "Kafka produce, 1 partition, synced", ">= 1 x, at <= half its CPU"),
    ("produce-100b-8p", "Kafka produce 100 B, 8 partitions, synced", ">= 1.3 x, at <= half its CPU and <= 0.3 s"),
    ("produce-100b-1p", "Kafka produce 100 B, 1 partition, synced", ">= 1 x, at <= half its CPU"),
    ("produce-1k-8p-zstd", "Kafka produce with zstd, synced", "<= 0.8 of its CPU"),
    ("produce-1k-1p-written", "Kafka produce, 1 partition, `ack = written`", ">= 1.1 x"),
    ("replay-1k-8p-recent", "Kafka replay of recent data", ">= 1.1 x"),
    ("replay-1k-8p-files", "Kafka replay from files", ">= 1 x, at <= its CPU"),
    ("replay-1k-8p-tls", "Kafka replay over TLS", ">= 1.5 x"),
    ("bulk-retention", "Kafka bulk with retention, until write-back ends", ">= 1.2 x, in <= 450 MB"),
    ("bulk-cold-reader", "Kafka bulk beside a cold reader", "producers keep 70 % of their rate"),
    ("crowd-32", "single small messages, synced, 32 in flight on each connection", "500,000 a second on two cores"),
    (
        "send-sustained",
        "RocketMQ send at 5,000 a second for 10 minutes, beside spills, merges, retention and uploads",
        "mean < 1 ms; p99.99 <= 2 x the bare disk's; no stall that the disk does not have",
    ),
    ("mqtt-broadcast", "one MQTT message at QoS 1 to 100,000 sessions", "p99 of other connections <= 10 ms"),
    ("mqtt-idle", "an idle MQTT client", "<= 4 KB"),
    ("mqtt-offline", "500,000 offline MQTT sessions", "<= 2 KB each"),
    ("mqtt-restart", "restart with those sessions", "<= 3 s"),
    ("mqtt-flushes", "300 retained MQTT messages at QoS 0 in 6 s", "about one flush a second"),
    ("idle-queues", "a million idle queues", "<= 1 % of a core, no log line for each queue, <= 1.2 GiB"),
    (
        "leases",
        "2,000 consumers hold leases for minutes and renew them; a tenth die each minute",
        "every task done once, or redelivered within its lease + 1 s",
    ),
    ("restart-1tb", "restart with 1 TB of segments in the bucket", "<= 2 s"),
    ("nats-publish-1k", "AMQP publish 1 KB, 200 in flight, synced", AHEAD_OF_NATS),
    ("nats-publish-100b", "AMQP publish 100 B, 200 in flight, synced", AHEAD_OF_NATS),
    ("nats-consumed-1k", "AMQP publish 1 KB with an acknowledging consumer, synced", AHEAD_OF_NATS),
    ("nats-backlog-1k", "AMQP consume a backlog of 1 KB", AHEAD_OF_NATS),
    ("nats-three-publish-1k", "three nodes: AMQP publish 1 KB, synced", AHEAD_OF_NATS),
    ("nats-three-publish-100b", "three nodes: AMQP publish 100 B, synced", AHEAD_OF_NATS),
    ("nats-three-consumed-1k", "three nodes: AMQP publish 1 KB with an acknowledging consumer, synced", AHEAD_OF_NATS),
];

/// Whether the summary's table has a goal for this workload.
pub fn has_goal(workload: &str) -> bool {
    GOALS.iter().any(|(name, ..)| *name == workload)
}

/// Writes the tables into the page.
///
/// # Errors
/// The results are unreadable, or the page lacks its markers.
pub fn write(root: &Path, comparisons: &[Comparison]) -> Result<(), String> {
    page::write(&root.join(PAGE), COMMAND, &tables(root, comparisons)?)
}

fn tables(root: &Path, comparisons: &[Comparison]) -> Result<String, String> {
    let mut compared = Vec::new();
    for comparison in comparisons {
        compared.extend(comparison.recorded_goals(root)?);
    }
    let files = single_figures(root).map_err(|error| format!("bench/results: {error}"))?;
    let mut out = goal_table(&compared, &files, &Reasons::read(root)?);
    out.push_str(
        "\n## Every ratio\n\nAbove 1, Polylog is ahead. **Bold** marks each ratio below 1. Speed is messages per \
         second, or 1 / latency in a p50 or p99 row.\n\n\
         ![Polylog's speed and CPU efficiency, as multiples of the other broker's](benchmarks/ratios.svg)\n",
    );
    for comparison in comparisons {
        let rows = comparison.recorded_ratios(root)?;
        if rows.is_empty() {
            continue;
        }
        let peer = comparison.peers[0];
        let page = comparison.page.trim_start_matches("docs/");
        let _ = writeln!(out, "\n| Polylog / [{peer}]({page}) | speed | messages per CPU second |\n|---|---|---|");
        for row in rows {
            let _ = writeln!(out, "| {} | {} | {} |", row.title, ratio(row.speed), ratio(row.efficiency));
        }
    }
    Ok(out)
}

fn ratio(ratio: Option<f64>) -> String {
    match ratio {
        None => "–".to_owned(),
        Some(ratio) if ratio < 1.0 => format!("**{}**", short(ratio)),
        Some(ratio) => short(ratio),
    }
}

/// `files` has the newest run first.
fn goal_table(compared: &[Judged], files: &[(Machine, Vec<BoundFigure>)], reasons: &Reasons) -> String {
    let mut out = "| workload | goal | measured | met? | run |\n|---|---|---|---|---|\n".to_owned();
    let mut all = Vec::new();
    for (name, title, goal) in GOALS {
        let in_comparison = compared.iter().find(|judged| judged.name == name && judged.run.is_some());
        let found = in_comparison.map(|judged| (judged.goals.clone(), judged.run.clone())).or_else(|| {
            let (run, figures) = files.iter().find(|(_, figures)| figures.iter().any(|it| it.group == name))?;
            let own = figures.iter().filter(|figure| figure.group == name);
            Some((own.filter_map(GoalResult::of_figure).collect(), Some(run.clone())))
        });
        let (goals, run) = found.unwrap_or_default();
        let judged = Judged { name, title, goals, run };
        let figures: Vec<String> = judged.goals.iter().map(measured).collect();
        let figures = if figures.is_empty() { NOT_MEASURED.to_owned() } else { figures.join("; ") };
        let _ = writeln!(out, "| {title} | {goal} | {figures} | {} | {} |", verdict(judged.met()), judged.run_name());
        all.push(judged);
    }
    out + &reasons.list(&all)
}

fn measured(GoalResult { what, figure, met, .. }: &GoalResult) -> String {
    if *met == Some(false) { format!("{what}: **{figure}**") } else { format!("{what}: {figure}") }
}

/// The single figures of every results file, the newest run first. Lines of other formats are ignored.
fn single_figures(root: &Path) -> io::Result<Vec<(Machine, Vec<BoundFigure>)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(root.join("bench").join("results"))? {
        let text = fs::read_to_string(entry?.path())?;
        let mut lines = text.lines().filter_map(|line| serde_json::from_str(line).ok());
        if let Some(Line::Machine(run)) = lines.next() {
            let figures = lines.filter_map(|line| if let Line::Bound(figure) = line { Some(figure) } else { None });
            files.push((run, figures.collect()));
        }
    }
    files.sort_by_key(|(run, _)| std::cmp::Reverse(run.unix_s));
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_matches_the_results() {
        let root = rig::workspace_root().unwrap();
        page::assert_shown(&root.join(PAGE), COMMAND, &tables(&root, &crate::comparisons()).unwrap());
    }

    #[test]
    fn a_goal_is_met_or_missed_with_its_reason_or_not_measured() {
        let run = crate::results::machine("it", Path::new(".")).of_program(Path::new("target/release/polylog"));
        let figure = |group: &str, value| BoundFigure {
            group: group.into(),
            what: "time".into(),
            value,
            unit: "s".into(),
            max: Some(2.0),
        };
        let files = [
            (run.clone(), vec![figure("restart-1tb", 3.0)]),
            (run, vec![figure("restart-1tb", 1.0), figure("leases", 1.5)]),
        ];
        let table = goal_table(&[], &files, &Reasons::parse("restart-1tb: slow.\nleases: unused.").unwrap());
        assert!(table.contains("| time: **3.00 s** | **no** |") && table.contains("bucket: slow."), "{table}");
        assert!(table.contains("| time: 1.50 s | yes |") && !table.contains("unused"), "{table}");
        assert!(
            table.contains("| <= 4 KB | not measured | not measured |") && table.contains("` release |"),
            "{table}"
        );
    }
}
