// SPDX-License-Identifier: Apache-2.0
//! Generates the tables of a comparison's page from raw results, and the ratios for the chart.
//!
//! Owns: the layout, the choice of run for each row, the exclusion of disturbed runs.
//! Must not know: the specific peer.
//!
//! Only the text between two markers is generated. Each benchmark run writes one file. A row comes from the newest run
//! that has it, but a full run wins over the quick runs of its commit. A partial run therefore replaces only its rows.
//! `bench/reasons.txt` explains missed goals, one line per workload.

use crate::cells::{cell, cell_of_all, ratio, short, shown};
use crate::floors::Floors;
use crate::goals::{Bound, Figures, GoalResult, Limit, Medians, verdict};
use crate::meter::DISTURBED_PART_MAX;
use crate::outcome::Times;
use crate::results::{self, BoundFigure, Line, Machine, RunFigures, StartFigures};
use rig::report::page;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;

pub const POLYLOG: &str = "Polylog";
/// Name suffix of a quick run.
const QUICK: &str = "-quick";
/// Most stalls in the table. The raw results have all stalls.
const STALLS_SHOWN_MAX: usize = 40;

/// A comparison of Polylog with one peer.
pub struct Comparison {
    /// The generating command, which the page's markers name.
    pub command: &'static str,
    /// The page's path from the root.
    pub page: &'static str,
    /// The run name and prefix of result files.
    pub bench: &'static str,
    /// The peer's name with default settings, and with fsync before each ack.
    pub peers: [&'static str; 2],
    pub rows: Vec<Row>,
    /// `None` if the comparison measures no start.
    pub start: Option<StartRow>,
}

/// One workload.
pub struct Row {
    pub name: &'static str,
    pub title: &'static str,
    pub shows: Shows,
    pub bounds: &'static [Bound],
}

/// The set of columns for a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shows {
    Throughput,
    /// Throughput without the write-only columns.
    Reading,
    /// Percentiles of [`RunFigures::latency`], next to the bare disk.
    Latency,
}

/// The row for startup time.
pub struct StartRow {
    pub name: &'static str,
    pub title: &'static str,
    pub first_answer_ms_max: f64,
    pub memory_mb_max: f64,
}

/// Polylog's medians as multiples of one peer's. Above 1, Polylog is ahead.
pub struct Ratios {
    pub title: String,
    /// Records per second, or the inverse of a latency.
    pub speed: Option<f64>,
    /// Records per CPU second of the broker.
    pub efficiency: Option<f64>,
}

/// The evaluated goals of one workload.
pub struct Judged {
    pub name: &'static str,
    pub title: &'static str,
    pub goals: Vec<GoalResult>,
    /// `None` if no run has the workload.
    pub run: Option<Machine>,
}

/// The lines of `bench/reasons.txt`, by workload.
pub struct Reasons(BTreeMap<String, String>);

impl Reasons {
    pub fn read(root: &Path) -> Result<Reasons, String> {
        let path = root.join("bench").join("reasons.txt");
        Reasons::parse(&fs::read_to_string(&path).map_err(|error| said(&path, error))?)
    }

    /// Parses `workload: sentence` lines and skips `#` comments.
    pub fn parse(text: &str) -> Result<Reasons, String> {
        let entry = |line: &str| match line.split_once(": ") {
            Some((workload, reason)) => Ok((workload.to_owned(), reason.to_owned())),
            None => Err(format!("a reason without its workload: {line}")),
        };
        let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.map(entry).collect::<Result<_, _>>().map(Reasons)
    }

    /// Lists the reason of each workload that misses a goal.
    pub fn list(&self, all: &[Judged]) -> String {
        let mut out = String::new();
        for judged in all.iter().filter(|judged| judged.met() == Some(false)) {
            if out.is_empty() {
                out.push_str("\nReasons for missed goals, and next steps:\n\n");
            }
            let reason = self.0.get(judged.name).map_or("no reason is recorded yet (`bench/reasons.txt`).", |it| it);
            let _ = writeln!(out, "- {}: {reason}", judged.title);
        }
        out
    }
}

impl Judged {
    /// One missed goal decides, even if another goal was not measured.
    pub fn met(&self) -> Option<bool> {
        if self.goals.iter().any(|goal| goal.met == Some(false)) {
            return Some(false);
        }
        (!self.goals.is_empty() && self.goals.iter().all(|goal| goal.met == Some(true))).then_some(true)
    }

    pub fn run_name(&self) -> String {
        self.run.as_ref().map_or("–".to_owned(), named)
    }
}

/// One file of results.
struct Recorded {
    machine: Machine,
    lines: Vec<Line>,
}

impl Recorded {
    fn runs(&self) -> Vec<&RunFigures> {
        self.lines.iter().filter_map(|line| if let Line::Run(run) = line { Some(&**run) } else { None }).collect()
    }

    fn starts(&self) -> Vec<&StartFigures> {
        self.lines.iter().filter_map(|line| if let Line::Start(start) = line { Some(start) } else { None }).collect()
    }

    /// Polylog's single figures for a workload.
    fn bounds(&self, workload: &str) -> Vec<&BoundFigure> {
        let all = self.lines.iter().filter_map(|line| if let Line::Bound(figure) = line { Some(figure) } else { None });
        all.filter(|figure| figure.group == workload).collect()
    }

    fn floors(&self) -> Vec<&Floors> {
        self.lines.iter().filter_map(|line| if let Line::Floors(floors) = line { Some(floors) } else { None }).collect()
    }

    fn is_quick(&self) -> bool {
        self.machine.bench.ends_with(QUICK)
    }
}

impl Comparison {
    /// The name of a full or quick run.
    pub fn run_name(&self, quick: bool) -> String {
        format!("{}{}", self.bench, if quick { QUICK } else { "" })
    }

    /// The file of a run, by date, time and commit.
    pub fn file_name(&self, machine: &Machine) -> String {
        let seconds = machine.unix_s % (24 * 60 * 60);
        let hour = seconds / 3600;
        let minute = seconds / 60 % 60;
        let second = seconds % 60;
        let kind = machine.bench.strip_prefix(self.bench).unwrap_or_default();
        format!("{}-{}-{hour:02}{minute:02}{second:02}-{}{kind}.jsonl", self.bench, machine.date, machine.commit)
    }

    /// Writes the tables into the page.
    ///
    /// # Errors
    /// The results are unreadable, or the page lacks its markers.
    pub fn write(&self, root: &Path) -> Result<(), String> {
        page::write(&root.join(self.page), self.command, &self.recorded_tables(root)?)
    }

    /// The tables of all recorded results.
    pub fn recorded_tables(&self, root: &Path) -> Result<String, String> {
        let recorded = self.recorded(root)?;
        if recorded.is_empty() {
            return Ok("No run is recorded yet.".to_owned());
        }
        Ok(self.tables(&recorded, &Reasons::read(root)?))
    }

    /// The goals of every workload, from the same runs as the tables.
    pub fn recorded_goals(&self, root: &Path) -> Result<Vec<Judged>, String> {
        Ok(self.judged(&self.recorded(root)?))
    }

    /// The ratios of every workload that a peer ran too, from the same runs as the tables.
    pub fn recorded_ratios(&self, root: &Path) -> Result<Vec<Ratios>, String> {
        let recorded = self.recorded(root)?;
        let mut all = Vec::new();
        for row in &self.rows {
            let runs = source(&recorded, row.name).map(Recorded::runs).unwrap_or_default();
            let own = self.of(&runs, row.name, POLYLOG);
            for peer in self.peers {
                let other = self.of(&runs, row.name, peer);
                if other.is_empty() {
                    continue;
                }
                let times = |figure: fn(&RunFigures) -> Option<f64>| {
                    let ratio = cell_of_all(&own, figure)?.median / cell_of_all(&other, figure)?.median;
                    ratio.is_normal().then_some(ratio)
                };
                let title = if peer == self.peers[0] { row.title.to_owned() } else { format!("… against {peer}") };
                let efficiency = times(cpu_s_per_million).map(f64::recip);
                if row.shows == Shows::Latency {
                    let speed = times(|run| Some(run.latency()?.p50_ms)).map(f64::recip);
                    all.push(Ratios { title: format!("p50: {title}"), speed, efficiency });
                    let speed = times(|run| Some(run.latency()?.p99_ms)).map(f64::recip);
                    all.push(Ratios { title: format!("p99: {title}"), speed, efficiency: None });
                } else {
                    all.push(Ratios { title, speed: times(|run| Some(run.records_per_s)), efficiency });
                }
            }
        }
        Ok(all)
    }

    /// Reads the result files, in the order of preference.
    fn recorded(&self, root: &Path) -> Result<Vec<Recorded>, String> {
        let folder = root.join("bench").join("results");
        let mut recorded = Vec::new();
        for entry in fs::read_dir(&folder).map_err(|error| said(&folder, error))? {
            let path = entry.map_err(|error| said(&folder, error))?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if !name.starts_with(self.bench) || !name.ends_with(".jsonl") {
                continue;
            }
            let mut lines: Vec<Line> = results::read(&path).map_err(|error| said(&path, error))?;
            if let Some(Line::Machine(machine)) = lines.first().cloned() {
                lines.remove(0);
                recorded.push(Recorded { machine, lines });
            }
        }
        sort_by_preference(&mut recorded);
        Ok(recorded)
    }

    /// Renders all tables as Markdown. Each row comes from the first file that has it.
    fn tables(&self, recorded: &[Recorded], reasons: &Reasons) -> String {
        let mut out = String::new();
        let mut used: Vec<&Recorded> = Vec::new();
        let start = start_source(recorded);
        for file in self.rows.iter().map(|row| source(recorded, row.name)).chain([start]).flatten() {
            if !used.iter().any(|other| std::ptr::eq(*other, file)) {
                used.push(file);
            }
        }
        for file in &used {
            head(&mut out, file);
        }
        goals(&mut out, &self.judged(recorded), reasons);
        self.throughput(&mut out, recorded);
        self.latency(&mut out, recorded);
        if let Some((row, file)) = self.start.as_ref().zip(start) {
            self.starts(&mut out, row, file);
        }
        for file in &used {
            floors(&mut out, file);
            for line in &file.lines {
                if let Line::Skipped { what, because } = line
                    && !is_measured_since(recorded, what, &file.machine)
                {
                    let _ = writeln!(out, "\nskipped on {}: {what}, because {because}", named(&file.machine));
                }
            }
        }
        out
    }

    fn judged(&self, recorded: &[Recorded]) -> Vec<Judged> {
        let mut all = Vec::new();
        for (index, row) in self.rows.iter().enumerate() {
            let file = source(recorded, row.name);
            let figures = file.map_or(Figures::default(), |file| {
                let of = |row: &Row, broker| Medians::of(&self.of(&file.runs(), row.name, broker));
                Figures {
                    polylog: of(row, POLYLOG),
                    peer: of(row, self.peers[0]),
                    peer_synced: of(row, self.peers[1]),
                    polylog_before: index.checked_sub(1).map_or(Medians::default(), |i| of(&self.rows[i], POLYLOG)),
                }
            });
            let single = file.into_iter().flat_map(|file| file.bounds(row.name)).filter_map(GoalResult::of_figure);
            let goals = row.bounds.iter().map(|bound| bound.judge(&figures, self.peers)).chain(single).collect();
            all.push(Judged { name: row.name, title: row.title, goals, run: file.map(|file| file.machine.clone()) });
        }
        if let Some((row, file)) = self.start.as_ref().zip(start_source(recorded)) {
            let StartRow { name, title, first_answer_ms_max, memory_mb_max } = *row;
            let starts: Vec<_> = file.starts().into_iter().filter(|start| start.broker == POLYLOG).collect();
            let first = cell(&starts, |start| start.first_answer_ms).map(|cell| cell.median);
            let memory = cell(&starts, |start| start.idle_rss_mb).map(|cell| cell.median);
            let goals = vec![
                GoalResult::at_most(("first answer", first, " ms"), Limit::Fixed(first_answer_ms_max)),
                GoalResult::at_most(("memory then", memory, " MB"), Limit::Fixed(memory_mb_max)),
            ];
            all.push(Judged { name, title, goals, run: Some(file.machine.clone()) });
        }
        all
    }

    /// Selects the runs of one cell. Excludes disturbed runs only if both brokers keep two clean runs, which keeps the
    /// comparison fair.
    fn of<'a>(&self, runs: &[&'a RunFigures], workload: &str, broker: &str) -> Vec<&'a RunFigures> {
        let calm_of = |broker: &str| {
            let of = runs.iter().filter(|run| run.workload == workload && run.broker == broker);
            (of.clone().count(), of.filter(|run| !run.disturbed).count())
        };
        let enough = [POLYLOG, self.peers[0]].into_iter().map(calm_of).all(|(all, calm)| all == 0 || calm >= 2);
        let mine = runs.iter().filter(|run| run.workload == workload && run.broker == broker).copied();
        let calm: Vec<_> = mine.clone().filter(|run| !run.disturbed).collect();
        let all: Vec<_> = mine.collect();
        if enough && !calm.is_empty() { calm } else { all }
    }

    fn brokers(&self) -> [&'static str; 3] {
        [POLYLOG, self.peers[0], self.peers[1]]
    }

    fn throughput(&self, out: &mut String, recorded: &[Recorded]) {
        out.push_str(
            "| workload (client) | broker | at the ack | records/s | MB/s | broker CPU s per million | client CPU s \
             per million | RSS MB | request p50 / p99 / p99.9 ms | write amplification: device / process | runs \
             |\n|---|---|---|---|---|---|---|---|---|---|---|\n",
        );
        for row in self.rows.iter().filter(|row| row.shows != Shows::Latency) {
            let Some(file) = source(recorded, row.name) else { continue };
            let mut rates = Vec::new();
            for broker in self.brokers() {
                let mine = self.of(&file.runs(), row.name, broker);
                let Some(first) = mine.first() else { continue };
                let reading = row.shows == Shows::Reading;
                let durable = if reading { "–" } else { &first.durable_at_ack };
                let rate = cell(&mine, |run| run.records_per_s);
                let cpu = cell(&mine, |run| run.broker_cpu_s_per_million);
                let title = match rates.is_empty() {
                    true => format!("{} ({})", row.title, first.client),
                    false => String::new(),
                };
                let times = |run: &RunFigures| run.ack.unwrap_or_default();
                let request = match first.ack {
                    Some(_) => [Percentile::P50, Percentile::P99, Percentile::P99_9]
                        .map(|at| shown(&cell(&mine, |run| at.of(&times(run)))))
                        .join(" / "),
                    None => "–".to_owned(),
                };
                let device = cell(&mine, |run| run.device_written_per_byte);
                let process = cell_of_all(&mine, |run| run.process_written_per_byte);
                let written = match reading || first.record_bytes == 0 {
                    true => "–".to_owned(),
                    false => format!("{} / {}", shown(&device), shown(&process)),
                };
                let beside = |figure: Option<_>, text: &str, unit: &str| {
                    figure.map_or(String::new(), |figure| format!("; {text} {}{unit}", shown(&Some(figure))))
                };
                let reader = beside(cell_of_all(&mine, |run| run.cold_mb_per_s), "the reader", "");
                let grown = beside(cell_of_all(&mine, |run| run.grown_bytes_per_record), "each", " bytes");
                let _ = writeln!(
                    out,
                    "| {title} | {broker} | {durable} | {} | {}{reader} | {} | {} | {}{grown} | {request} | {written} \
                     | {} |",
                    shown(&rate),
                    shown(&cell(&mine, |run| run.mb_per_s)),
                    shown(&cpu),
                    shown(&cell(&mine, |run| run.client_cpu_s_per_million)),
                    shown(&cell(&mine, |run| run.rss_mb)),
                    mine.len()
                );
                rates.push((broker, rate, cpu));
            }
            if let [(POLYLOG, rate, cpu), others @ ..] = &rates[..] {
                for (broker, other_rate, other_cpu) in others {
                    let _ = writeln!(
                        out,
                        "| | *Polylog / {broker}* | | *{}* | | *{}* | | | | | |",
                        ratio(rate, other_rate),
                        ratio(cpu, other_cpu)
                    );
                }
            }
        }
    }

    fn latency(&self, out: &mut String, recorded: &[Recorded]) {
        out.push_str(
            "\n| latency (client) | broker | at the ack | p50 ms | p99 ms | p99.9 ms | max ms | broker CPU s per \
             million | runs |\n\
             |---|---|---|---|---|---|---|---|---|\n",
        );
        let rates = self.rows.iter().filter(|row| row.shows == Shows::Latency);
        let all = [Percentile::P50, Percentile::P99, Percentile::P99_9, Percentile::Max];
        for row in rates.clone() {
            let Some(file) = source(recorded, row.name) else { continue };
            for broker in self.brokers() {
                let mine = self.of(&file.runs(), row.name, broker);
                let Some(first) = mine.first() else { continue };
                let latency =
                    all.map(|at| shown(&cell(&mine, |run| at.of(&run.latency().unwrap_or_default())))).join(" | ");
                let cpu = shown(&cell_of_all(&mine, cpu_s_per_million));
                let client = &first.client;
                let durable = &first.durable_at_ack;
                let count = mine.len();
                let _ =
                    writeln!(out, "| {} ({client}) | {broker} | {durable} | {latency} | {cpu} | {count} |", row.title);
                if mine.iter().all(|run| run.bare_sync.is_some()) {
                    let bare =
                        all.map(|at| shown(&cell(&mine, |run| at.of(&run.bare_sync.unwrap_or_default())))).join(" | ");
                    let _ = writeln!(
                        out,
                        "| | *bare 4 KiB write + fdatasync in the pauses of {broker}* | synced to disk | {bare} | – | \
                         {count} |"
                    );
                }
            }
        }
        for row in rates {
            if let Some(file) = source(recorded, row.name) {
                stalls(out, row, file);
            }
        }
    }

    fn starts(&self, out: &mut String, row: &StartRow, file: &Recorded) {
        let _ = writeln!(out, "\n| {} | first response ms | idle memory MB | starts |\n|---|---|---|---|", row.title);
        for broker in self.brokers() {
            let mine: Vec<_> = file.starts().into_iter().filter(|start| start.broker == broker).collect();
            if mine.is_empty() {
                continue;
            }
            let first = shown(&cell(&mine, |start| start.first_answer_ms));
            let memory = shown(&cell(&mine, |start| start.idle_rss_mb));
            let _ = writeln!(out, "| {broker} | {first} | {memory} | {} |", mine.len());
        }
    }
}

fn said(path: &Path, error: std::io::Error) -> String {
    format!("{}: {error}", path.display())
}

/// A single record says nothing about the cost of a million.
fn cpu_s_per_million(run: &RunFigures) -> Option<f64> {
    (run.records != 1).then_some(run.broker_cpu_s_per_million)
}

/// The newest commit comes first. Within a commit, full runs come before quick runs, and newer runs before older runs.
fn sort_by_preference(recorded: &mut [Recorded]) {
    let mut last_s = BTreeMap::new();
    for Recorded { machine, .. } in recorded.iter() {
        let last = last_s.entry(machine.commit.clone()).or_insert(0);
        *last = machine.unix_s.max(*last);
    }
    recorded.sort_by_key(|file| (last_s[&file.machine.commit], !file.is_quick(), file.machine.unix_s));
    recorded.reverse();
}

/// A run's date, commit and build profile.
fn named(run: &Machine) -> String {
    let build = run.build.as_ref().map_or(String::new(), |build| format!(" {build}"));
    format!("{} `{}`{build}", run.date, run.commit)
}

/// Each goal, whether it is met, and why not.
fn goals(out: &mut String, all: &[Judged], reasons: &Reasons) {
    out.push_str("| workload | goal | Polylog | met? | run |\n|---|---|---|---|---|\n");
    for judged in all {
        for GoalResult { what, limit, figure, met } in &judged.goals {
            let title = judged.title;
            let met = verdict(*met);
            let run = judged.run_name();
            let _ = writeln!(out, "| {title} | {what} {limit} | {figure} | {met} | {run} |");
        }
    }
    out.push_str(&reasons.list(all));
    out.push('\n');
}

fn start_source(recorded: &[Recorded]) -> Option<&Recorded> {
    let mut files = recorded.iter().filter(|file| !file.starts().is_empty());
    files.clone().find(|file| file.runs().iter().any(|run| !run.disturbed)).or_else(|| files.next())
}

/// The preferred file with an undisturbed run of `workload`. Without one, the preferred file with any run of it.
fn source<'a>(recorded: &'a [Recorded], workload: &str) -> Option<&'a Recorded> {
    let with = |is_disturbed: bool| {
        let fits =
            |run: &&RunFigures| run.workload == workload && run.broker == POLYLOG && run.disturbed == is_disturbed;
        recorded.iter().find(|file| file.runs().iter().any(fits))
    };
    with(false).or_else(|| with(true))
}

/// True if the tables take `workload` from a later run than `skipping`. The skip then explains no gap and no old row.
fn is_measured_since(recorded: &[Recorded], workload: &str, skipping: &Machine) -> bool {
    source(recorded, workload).is_some_and(|file| file.machine.unix_s > skipping.unix_s)
}

fn head(out: &mut String, file: &Recorded) {
    let machine = &file.machine;
    let runs = file.runs();
    let disturbed = runs.iter().filter(|run| run.disturbed).count();
    let _ = writeln!(
        out,
        "{} Of {} runs, {disturbed} were disturbed: other processes and the host took over {:.0}% of the CPU. They are \
         excluded if each broker has two undisturbed runs.\n",
        machine.described(),
        runs.len(),
        DISTURBED_PART_MAX * 100.0
    );
}

/// A reported percentile.
#[derive(Clone, Copy)]
enum Percentile {
    P50,
    P99,
    P99_9,
    Max,
}

impl Percentile {
    fn of(self, times: &Times) -> f64 {
        match self {
            Percentile::P50 => times.p50_ms,
            Percentile::P99 => times.p99_ms,
            Percentile::P99_9 => times.p99_9_ms,
            Percentile::Max => times.max_ms,
        }
    }
}

fn stalls(out: &mut String, row: &Row, file: &Recorded) {
    let runs = file.runs();
    let runs = runs.iter().filter(|run| run.workload == row.name && run.bare_sync.is_some());
    let stalls: Vec<_> = runs.flat_map(|run| run.stalls.iter().map(move |stall| (run, stall))).collect();
    if stalls.is_empty() {
        return;
    }
    let _ = writeln!(
        out,
        "\n| stalls over 20 ms, {} | source | at s | longest ms | delayed operations | other side's worst in adjacent \
         slices, ms |\n|---|---|---|---|---|---|",
        row.title
    );
    for (run, stall) in stalls.iter().take(STALLS_SHOWN_MAX) {
        let whose = if stall.bare { "bare sync loop" } else { &run.broker };
        let _ = writeln!(
            out,
            "| beside {}, pair {} | {whose} | {:.2} | {} | {} | {} |",
            run.broker,
            run.pair,
            stall.at_ms / 1e3,
            short(stall.ms),
            stall.count,
            short(stall.other_ms)
        );
    }
    if stalls.len() > STALLS_SHOWN_MAX {
        let _ = writeln!(out, "\n{} more are in the raw results.", stalls.len() - STALLS_SHOWN_MAX);
    }
}

/// One column for each time that the floors were measured in the run.
fn floors(out: &mut String, file: &Recorded) {
    let all: Vec<_> = file.floors().iter().map(|floors| floors.rows()).collect();
    let Some(first) = all.first() else { return };
    let when = if all.len() > 1 { " before the brokers | after them |" } else { " |" };
    let _ = writeln!(out, "\n| machine limits, run of {} |{when}", named(&file.machine));
    let _ = writeln!(out, "|---|{}", "---|".repeat(all.len()));
    for (index, (name, _)) in first.iter().enumerate() {
        let figures: Vec<&str> = all.iter().map(|rows| rows[index].1.as_str()).collect();
        let _ = writeln!(out, "| {name} | {} |", figures.join(" | "));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: &str = "a peer";

    fn comparison() -> Comparison {
        let row = |name, bounds| Row { name, title: name, shows: Shows::Throughput, bounds };
        Comparison {
            command: "it",
            page: "it.md",
            bench: "it",
            peers: [PEER, "a peer, synced"],
            rows: vec![row("write", &[Bound::CpuMax(1.2)]), row("again", &[Bound::CpuMax(1.2)])],
            start: None,
        }
    }

    #[test]
    fn runs_of_one_minute_do_not_write_over_each_other() {
        let first = results::machine("it", Path::new("."));
        let second = Machine { unix_s: first.unix_s + 1, ..first.clone() };
        assert_ne!(comparison().file_name(&first), comparison().file_name(&second));
    }

    fn run(workload: &str, broker: &str, rate: f64, disturbed: bool) -> Line {
        Line::Run(Box::new(RunFigures {
            workload: workload.into(),
            client: "raw wire".into(),
            broker: broker.into(),
            durable_at_ack: "synced to disk".into(),
            records: 1,
            record_bytes: 1024,
            seconds: 1.0,
            records_per_s: rate,
            mb_per_s: rate / 1e3,
            broker_cpu_s_per_million: 1.5,
            disturbed,
            ..RunFigures::default()
        }))
    }

    fn recorded(bench: &str, unix_s: u64, lines: Vec<Line>) -> Recorded {
        let machine = Machine {
            bench: bench.into(),
            unix_s,
            date: "2026-11-25".into(),
            commit: format!("c{unix_s}"),
            build: None,
            machine: String::new(),
            load: String::new(),
        };
        Recorded { machine, lines }
    }

    #[test]
    fn a_disturbed_run_fills_a_row_only_if_no_run_of_that_row_was_undisturbed() {
        let newer = recorded("it", 2, vec![run("write", POLYLOG, 900.0, true), run("again", POLYLOG, 900.0, true)]);
        let older = recorded("it", 1, vec![run("write", POLYLOG, 100.0, false), run("again", POLYLOG, 100.0, true)]);
        let files = [newer, older];
        let unix_s = |workload| source(&files, workload).map(|file| file.machine.unix_s);
        assert_eq!((unix_s("write"), unix_s("again")), (Some(1), Some(2)));
    }

    #[test]
    fn starts_come_from_a_disturbed_file_only_if_no_other_file_has_any() {
        let file = |unix_s, disturbed| {
            let start = StartFigures { broker: POLYLOG.into(), first_answer_ms: 1.0, idle_rss_mb: 1.0 };
            recorded("it", unix_s, vec![Line::Start(start), run("write", POLYLOG, 1.0, disturbed)])
        };
        let without_starts = recorded("it", 4, vec![run("write", POLYLOG, 1.0, false)]);
        let files = [without_starts, file(3, true), file(2, true), file(1, false)];
        let unix_s = |files| start_source(files).map(|file| file.machine.unix_s);
        assert_eq!((unix_s(&files), unix_s(&files[..3])), (Some(1), Some(3)));
    }

    fn no_reasons() -> Reasons {
        Reasons(BTreeMap::new())
    }

    fn text_of(lines: &[Line]) -> String {
        comparison().tables(&[recorded("it", 1, lines.to_vec())], &no_reasons())
    }

    #[test]
    fn medians_leave_disturbed_runs_out() {
        let lines = [
            run("write", POLYLOG, 300e3, false),
            run("write", POLYLOG, 100e3, false),
            run("write", POLYLOG, 5.0, true),
            run("write", PEER, 100e3, false),
        ];
        let text = text_of(&lines);
        assert!(
            text.contains("| Polylog | synced to disk | 100 k (5.00–300 k) |"),
            "one undisturbed run is not enough to compare: {text}"
        );
        let lines: Vec<Line> = lines.into_iter().chain([run("write", PEER, 100e3, false)]).collect();
        let text = text_of(&lines);
        assert!(text.contains("| Polylog | synced to disk | 200 k (100 k–300 k) | 200 (100–300) |"), "{text}");
        assert!(text.contains("*2.00*"), "{text}");
    }

    #[test]
    fn a_run_of_some_rows_leaves_the_others() {
        let files = [
            recorded("it", 2, vec![run("write", POLYLOG, 200e3, false)]),
            recorded("it", 1, vec![run("write", POLYLOG, 100e3, false), run("again", POLYLOG, 7e3, false)]),
        ];
        let text = comparison().tables(&files, &no_reasons());
        assert!(text.contains("| 200 k |") && text.contains("| 7.00 k |") && !text.contains("| 100 k |"), "{text}");
        assert!(text.contains("`c2`") && text.contains("`c1`"), "{text}");
    }

    #[test]
    fn a_skipped_workload_is_listed_until_a_later_run_measures_it() {
        let is_listed = |measured_s| {
            let skip = Line::Skipped { what: "again".into(), because: "the time ran out".into() };
            let files = [
                recorded("it", 2, vec![run("write", POLYLOG, 1.0, false), skip]),
                recorded("it", measured_s, vec![run("again", POLYLOG, 1.0, false)]),
            ];
            comparison().tables(&files, &no_reasons()).contains("again, because the time ran out")
        };
        assert_eq!((is_listed(1), is_listed(3)), (true, false));
    }

    #[test]
    fn a_quick_run_wins_over_the_full_runs_of_older_code_only() {
        let file = |bench, unix_s, commit: &str| {
            let mut file = recorded(bench, unix_s, Vec::new());
            file.machine.commit = commit.into();
            file
        };
        let mut files = [file("it", 1, "a"), file("it-quick", 2, "b"), file("it", 3, "c"), file("it-quick", 4, "c")];
        sort_by_preference(&mut files);
        assert_eq!(files.map(|file| file.machine.unix_s), [3, 4, 2, 1]);
    }

    #[test]
    fn a_missed_goal_is_shown_with_its_reason() {
        let lines = vec![run("write", POLYLOG, 100e3, false), run("write", PEER, 100e3, false)];
        let reasons = Reasons::parse("# a comment\nwrite: the disk was asleep.\n").unwrap();
        let text = comparison().tables(&[recorded("it", 1, lines)], &reasons);
        assert!(text.contains("broker CPU s per million <= 1.20 | 1.50 | **no** |"), "{text}");
        assert!(text.contains("- write: the disk was asleep."), "{text}");
        assert!(text.contains("| again | broker CPU s per million <= 1.20 | not measured | not measured |"), "{text}");
        let unexplained = text_of(&[run("write", POLYLOG, 100e3, false)]);
        assert!(unexplained.contains("- write: no reason is recorded yet"), "{unexplained}");
        assert!(Reasons::parse("without a workload").is_err());
    }

    #[test]
    fn a_single_figure_is_judged_beside_its_workload() {
        let group = "write".to_owned();
        let what = "early messages".to_owned();
        let unit = String::new();
        let figure = Line::Bound(BoundFigure { group, what, value: 2.0, unit, max: Some(0.0) });
        let lines = vec![run("write", POLYLOG, 100e3, false), figure];
        let text = comparison().tables(&[recorded("it", 1, lines)], &no_reasons());
        assert!(text.contains("| write | early messages <= 0 | 2 | **no** |"), "{text}");
    }

    #[test]
    fn the_page_matches_the_results_and_every_reason_has_a_row() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let all = crate::comparisons();
        for comparison in &all {
            page::assert_shown(
                &root.join(comparison.page),
                comparison.command,
                &comparison.recorded_tables(root).unwrap(),
            );
        }
        for name in Reasons::read(root).unwrap().0.keys().filter(|name| !crate::summary::has_goal(name)) {
            let known = |comparison: &Comparison| {
                comparison.start.as_ref().is_some_and(|row| row.name == *name)
                    || comparison.rows.iter().any(|row| row.name == *name)
            };
            assert!(all.iter().any(known), "a reason names an unknown workload: {name}");
        }
    }
}
