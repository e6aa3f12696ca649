// SPDX-License-Identifier: Apache-2.0
//! Divides the broker's CPU time among TCP, copies and syncs, and writes the table of `docs/internals/hardware.md`.
//!
//! Owns: the choice of loads, and the rule that assigns a sample to a share. Must not know: how a load works.
//!
//! Each load is a short run of another command under `perf record`. The timer `cpu-clock` needs no hardware counter.

use crate::goal_table::Outcome;
use crate::results;
use rig::report::page;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::Command;

const PAGE: &str = "docs/internals/hardware.md";
const COMMAND: &str = "cargo xtask bench hardware";
/// With fewer samples, a share is uncertain by more than 4 points.
const SAMPLES_MIN: u64 = 500;
/// On a virtual machine, these functions also wait for the host's memory. That time would dilute every share.
const CLEARS_PAGES: [&str; 3] = ["clear_page_erms", "init_pages_in_batches", "post_alloc_hook"];

/// A load's title, and its arguments for this program.
const LOADS: [(&str, &str); 9] = [
    ("Kafka produce, batches of 128 KiB", "kafka --trial --alone --only produce-1k-8p"),
    ("Kafka, one produce and six replays", "kafka --trial --alone --only replay-1k-8p-recent"),
    ("Kafka produce, 100 B, 1 in flight", "kafka --trial --alone --only crowd-1"),
    ("AMQP, 1 KB, confirmed and consumed", "amqp --quick --alone --only confirmed-1k"),
    ("RocketMQ Remoting send, 1 KB", "rocketmq --trial --alone --only send-lean"),
    ("RocketMQ gRPC send, 1 KB", "rocketmq --trial --alone --only grpc-send"),
    ("MQTT QoS 1, 64 B, 100 in flight", "mqtt --quick --alone --only mqtt-qos1"),
    ("MQTT QoS 0 to 1,000 subscribers, singly", "mqtt --quick --alone --only mqtt-fanout-single"),
    ("HTTP publish, 200 B, 1 in flight", "events --only publishes"),
];

/// A part of the CPU time. The order is that of the table's columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Share {
    Tcp,
    SocketCopies,
    Epoll,
    FileCopies,
    Files,
    Syncs,
    OwnCopies,
    Rest,
}

const HEAD: &str = "| load | samples | TCP | socket copies | epoll | file copies | other file work | syncs | \
                    `memcpy` | the rest | most to save |\n|---|---|---|---|---|---|---|---|---|---|---|\n";

/// The number of samples in each [`Share`].
type Counts = [u64; Share::Rest as usize + 1];

/// Profiles every load and rewrites the page's table.
///
/// # Errors
/// `perf` is missing or cannot see the kernel, or a load failed.
pub fn run(root: &Path, program: &Path) -> Outcome<()> {
    let run = results::machine("hardware", root).of_program(program);
    let program = program.canonicalize()?;
    let folder = root.join("target").join("bench");
    fs::create_dir_all(&folder)?;
    let mut table = format!("{}\n\n{HEAD}", run.described());
    for (title, arguments) in LOADS {
        let counts = profile(&program, arguments, &folder.join("perf.data"));
        let row = row(title, counts.map_err(|error| format!("{title}: {error}"))?);
        println!("{row}");
        let _ = writeln!(table, "{row}");
    }
    Ok(page::write(&root.join(PAGE), COMMAND, &table)?)
}

fn profile(program: &Path, arguments: &str, data: &Path) -> Outcome<Counts> {
    let mut record = Command::new("perf");
    record.args("record --quiet --no-buildid --event cpu-clock --freq 4999 -g --output".split(' ')).arg(data);
    record.arg("--").arg(std::env::current_exe()?).args(arguments.split(' ')).arg("--polylog").arg(program);
    // A load also ends with a failure when it misses a goal, but then reports no error.
    let recorded = record.output().map_err(|error| format!("perf: {error}"))?;
    if !recorded.status.success() && !recorded.stderr.is_empty() {
        return Err(String::from_utf8_lossy(&recorded.stderr).into());
    }
    let script = Command::new("perf").args(["script", "--fields", "pid,ip,sym,dso", "--input"]).arg(data).output()?;
    fs::remove_file(data)?;
    let counts = count(&String::from_utf8_lossy(&script.stdout), &program.display().to_string());
    match counts.iter().sum() {
        total @ ..SAMPLES_MIN => Err(format!("only {total} samples show the broker; kernel symbols need root").into()),
        _ => Ok(counts),
    }
}

/// Counts the samples of the processes that ran code of `program`, from their first use of a connection on.
///
/// A sample is a line with the process id, then a line `address symbol (file)` for each frame, the innermost first.
fn count(script: &str, program: &str) -> Counts {
    let own_frame = format!("({program})");
    let mut processes = BTreeMap::<&str, (bool, Counts)>::new();
    for sample in script.split("\n\n") {
        let mut lines = sample.trim().lines();
        let Some(pid) = lines.next() else { continue };
        let symbols: Vec<&str> = lines.filter_map(|frame| frame.split_whitespace().nth(1)).collect();
        let (is_broker, counts) = processes.entry(pid.trim()).or_default();
        *is_broker |= sample.contains(&own_frame);
        let has_begun = counts.iter().any(|count| *count > 0) || symbols.contains(&"tcp_sendmsg");
        let is_clearing = symbols.first().is_some_and(|symbol| CLEARS_PAGES.contains(symbol));
        counts[share_of(&symbols) as usize] += u64::from(has_begun && !is_clearing);
    }
    let brokers = processes.into_values().filter(|(is_broker, _)| *is_broker);
    brokers.fold(Counts::default(), |sum, (_, counts)| std::array::from_fn(|share| sum[share] + counts[share]))
}

fn share_of(stack: &[&str]) -> Share {
    let has = |stack: &[&str], starts: &[&str]| {
        stack.iter().any(|symbol| starts.iter().any(|start| symbol.trim_start_matches('_').starts_with(start)))
    };
    let innermost = &stack[..stack.len().min(1)];
    let is_copy = has(innermost, &["copy_", "rep_movs", "memcpy", "memmove"]);
    if has(stack, &["sock_", "inet_", "tcp_", "net_rx_action"]) && !has(stack, &["ep_send_events"]) {
        if is_copy { Share::SocketCopies } else { Share::Tcp }
    } else if has(stack, &["do_epoll", "x64_sys_epoll"]) {
        Share::Epoll
    } else if has(stack, &["do_fsync", "x64_sys_fsync", "x64_sys_fdatasync", "vfs_fsync", "x64_sys_sync_file_range"]) {
        Share::Syncs
    } else if has(stack, &["ext4_", "xfs_", "btrfs_", "filemap_read", "generic_fadvise"]) {
        if is_copy { Share::FileCopies } else { Share::Files }
    } else if has(innermost, &["memcpy", "memmove"]) {
        Share::OwnCopies
    } else {
        Share::Rest
    }
}

fn row(title: &str, counts: Counts) -> String {
    let total: u64 = counts.iter().sum();
    let percent = |count: u64| format!("{:.0} %", count as f64 * 100.0 / total as f64);
    let saved = [Share::Tcp, Share::SocketCopies, Share::Epoll].map(|share| counts[share as usize]).iter().sum();
    format!("| {title} | {total} | {} | **{}** |", counts.map(percent).join(" | "), percent(saved))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_broker_s_samples_count_and_a_copy_belongs_to_its_caller() {
        let sample = |pid: u32, stack: &[&str], file: &str| {
            format!("{pid} \n{}\n", stack.iter().map(|symbol| format!("\t ff {symbol} ({file})\n")).collect::<String>())
        };
        let script = [
            sample(1, &["node::start"], "/polylog"),
            sample(1, &["_copy_from_iter", "tcp_sendmsg"], "[kernel.kallsyms]"),
            sample(1, &["_copy_to_iter", "filemap_read"], "[kernel.kallsyms]"),
            sample(1, &["tcp_poll", "ep_send_events", "do_epoll_wait"], "[kernel.kallsyms]"),
            sample(1, &["ext4_sync_file", "__x64_sys_fdatasync"], "[kernel.kallsyms]"),
            sample(1, &["post_alloc_hook", "tcp_sendmsg"], "[kernel.kallsyms]"),
            sample(1, &["node::run"], "/polylog"),
            sample(2, &["tcp_sendmsg"], "[kernel.kallsyms]"),
            sample(2, &["main"], "/polylog-bench"),
        ];
        assert_eq!(count(&script.concat(), "/polylog"), [0, 1, 1, 1, 0, 1, 0, 1]);
    }
}
