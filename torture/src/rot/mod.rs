// SPDX-License-Identifier: Apache-2.0
//! Bit-rot test: repeatedly corrupts one place in a stopped data directory and checks how the real program reacts.
//!
//! Owns: the test directory, the kinds of damage and the verdict.
//! Must not know: file layouts. Damage is placed by file and byte offset, and a file's role follows from its directory.
//!
//! After each corruption the rig runs `polylog fsck`, sometimes `polylog salvage`, and then starts the broker and reads
//! everything. Damage must be detected by fsck, a refused start or a read error, or else be harmless.
//!
//! These are failures:
//! - A record is served that was never written at that offset.
//! - A record or topic is silently missing.
//! - A report does not name the damaged file.
//! - A read loses more than the damaged blocks, unless the damage is in the index of their segment.
//! - Salvage loses more than it reports.

mod damage;
mod directory;
mod reading;

use checker::rng::Rng;
use damage::Damage;
use directory::Written;
use rig::broker::{Broker, BrokerPlan};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Salvage runs for one corruption in this many.
const SALVAGE_ONE_IN: u64 = 5;
const WRONG_SHOWN_MAX: usize = 12;
/// A read may lose the damaged block and the next one. A block can be as large as a batch.
const LOST_BYTES_MAX: u64 = 2 * directory::BATCH_BYTES_MAX;

/// Options of the bit-rot test.
pub struct RotPlan {
    /// Number of corruptions.
    pub count: u64,
    pub seed: u64,
    pub program: PathBuf,
    pub folder: PathBuf,
}

/// Detection counts for one kind of file.
#[derive(Default)]
struct Row {
    chunks: u64,
    fsck: u64,
    start: u64,
    read: u64,
    harmless: u64,
    wrong: u64,
}

/// Runs the test and prints the table. Returns true if there were no failures.
///
/// # Errors
/// The rig could not run.
pub fn run(plan: &RotPlan) -> Result<bool, String> {
    println!("rot: {} corruptions, seed {}", plan.count, plan.seed);
    let mut rows: BTreeMap<&'static str, Row> = BTreeMap::new();
    let mut wrong: Vec<String> = Vec::new();
    let folder = plan.folder.join(format!("rot-{}", plan.seed));
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let mut salvaged = 0;
    // Create a new directory, with one or two shards, every hundred corruptions.
    let mut made: Option<(PathBuf, Written)> = None;
    for number in 0..plan.count {
        if number % 100 == 0 {
            let path = folder.join("whole");
            let _ = fs::remove_dir_all(&path);
            let shards = if number % 200 == 0 { 1 } else { 2 };
            let written = directory::make(&plan.program, &path, shards, Rng::of(plan.seed, number))?;
            made = Some((path, written));
        }
        let Some((whole, written)) = &made else { continue };
        let mut rng = Rng::of(plan.seed ^ 0x0726_f740, number);
        let path = folder.join("damaged");
        let _ = fs::remove_dir_all(&path);
        damage::copy(whole, &path).map_err(|error| format!("{}: {error}", path.display()))?;
        let damage = damage::inflict(&path, &mut rng).map_err(|error| format!("{}: {error}", path.display()))?;
        let with_salvage = rng.once_in(SALVAGE_ONE_IN);
        salvaged += u64::from(with_salvage);
        let verdict = judge(plan, &path, written, &damage, with_salvage)?;
        let row = rows.entry(damage.kind).or_default();
        row.chunks += 1;
        row.fsck += u64::from(verdict.fsck);
        row.start += u64::from(verdict.start);
        row.read += u64::from(verdict.read);
        row.harmless += u64::from(!verdict.fsck && !verdict.start && !verdict.read);
        if !verdict.wrong.is_empty() {
            row.wrong += 1;
            let evidence = folder.join(format!("wrong-{number}"));
            damage::copy(whole, &evidence).map_err(|error| format!("{}: {error}", evidence.display()))?;
            for sentence in verdict.wrong {
                wrong.push(format!("piece {number}, {damage}: {sentence}"));
            }
        }
        if (number + 1) % 100 == 0 {
            println!("{} of {} corruptions, {} findings", number + 1, plan.count, wrong.len());
        }
    }
    print_table(&rows);
    println!("salvage was tried on {salvaged} of them");
    for sentence in wrong.iter().take(WRONG_SHOWN_MAX) {
        println!("  FAILED {sentence}");
    }
    let chunks: u64 = rows.values().map(|row| row.chunks).sum();
    let harmless: u64 = rows.values().map(|row| row.harmless).sum();
    println!(
        "{chunks} corruptions: {} found, {harmless} harmless, {} wrong",
        chunks - harmless,
        rows.values().map(|row| row.wrong).sum::<u64>()
    );
    if wrong.is_empty() {
        fs::remove_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    } else {
        println!("evidence (the directories before the damage): {}", folder.display());
    }
    Ok(wrong.is_empty())
}

fn print_table(rows: &BTreeMap<&'static str, Row>) {
    println!(
        "{:<12} {:>7} {:>8} {:>8} {:>8} {:>9} {:>6}",
        "file", "pieces", "by fsck", "by start", "by read", "harmless", "wrong"
    );
    for (kind, row) in rows {
        println!(
            "{kind:<12} {:>7} {:>8} {:>8} {:>8} {:>9} {:>6}",
            row.chunks, row.fsck, row.start, row.read, row.harmless, row.wrong
        );
    }
}

#[derive(Default)]
struct RotVerdict {
    fsck: bool,
    start: bool,
    read: bool,
    wrong: Vec<String>,
}

fn judge(
    plan: &RotPlan,
    path: &Path,
    written: &Written,
    damage: &Damage,
    with_salvage: bool,
) -> Result<RotVerdict, String> {
    let mut verdict = RotVerdict::default();
    let (code, told) = tool(&plan.program, &["fsck".as_ref(), path.as_ref()])?;
    match code {
        Some(0) => {}
        Some(1 | 2) => {
            verdict.fsck = true;
            if !damage.is_named_in(&told) {
                verdict.wrong.push(format!("fsck does not name the file: {}", told.trim()));
            }
        }
        other => verdict.wrong.push(format!("fsck ended with {other:?}: {}", told.trim())),
    }
    // Without its index, a segment closes all of its records.
    let is_large = damage.is_large() || told.contains("the segment's records are closed");
    if with_salvage {
        salvage(plan, path, written, damage, &mut verdict)?;
    }
    let broker = directory::broker(&plan.program, path, &[]);
    // Discard the log of earlier starts.
    let _ = fs::remove_file(&broker.log);
    match Broker::start(&broker, TIMEOUT) {
        Err(error) => {
            verdict.start = true;
            let told = error.to_string();
            if !damage.is_named_in(&told) {
                verdict.wrong.push(format!("the refused start does not name the file: {}", told.trim()));
            }
        }
        Ok(broker) => {
            let read = reading::all(broker.address, written);
            broker.kill().map_err(|error| error.to_string())?;
            match read {
                Err(why) => verdict.wrong.push(format!("reading: {why}")),
                Ok(read) => {
                    verdict.read = read.refused_records > 0;
                    verdict.wrong.extend(read.wrong);
                    if read.refused_bytes > LOST_BYTES_MAX && !is_large {
                        verdict.wrong.push(format!("{} bytes of records cannot be read", read.refused_bytes));
                    }
                }
            }
        }
    }
    Ok(verdict)
}

/// Salvages into a new directory and compares the result with salvage's report.
fn salvage(
    plan: &RotPlan,
    path: &Path,
    written: &Written,
    damage: &Damage,
    verdict: &mut RotVerdict,
) -> Result<(), String> {
    let out = path.with_file_name("salvaged");
    let _ = fs::remove_dir_all(&out);
    let arguments: [&std::ffi::OsStr; 4] = ["salvage".as_ref(), path.as_ref(), "--out".as_ref(), out.as_ref()];
    let (code, told) = tool(&plan.program, &arguments)?;
    if !matches!(code, Some(0 | 1)) {
        // Salvage may give up, for example without an identity file, but it must name the cause.
        if !damage.is_named_in(&told) {
            verdict.wrong.push(format!("salvage ended with {code:?}: {}", told.trim()));
        }
        return Ok(());
    }
    let broker = match Broker::start(&BrokerPlan::new(&plan.program, &out), TIMEOUT) {
        Ok(broker) => broker,
        Err(error) => {
            verdict.wrong.push(format!("the broker does not start on the salvaged directory: {error}"));
            return Ok(());
        }
    };
    let read = reading::salvaged(broker.address, written);
    broker.kill().map_err(|error| error.to_string())?;
    match read {
        Err(why) => verdict.wrong.push(format!("reading the salvaged directory: {why}")),
        Ok(read) => {
            verdict.wrong.extend(read.wrong.into_iter().map(|sentence| format!("salvaged: {sentence}")));
            if (read.missing_records > 0 || !read.absent.is_empty()) && code == Some(0) {
                let missing = read.missing_records;
                verdict.wrong.push(format!("salvage lost {missing} records without reporting it: {}", told.trim()));
            }
        }
    }
    Ok(())
}

/// Runs an offline tool. Returns its exit code (`None` for a signal) and its output.
fn tool(program: &Path, arguments: &[&std::ffi::OsStr]) -> Result<(Option<i32>, String), String> {
    let output =
        Command::new(program).args(arguments).output().map_err(|error| format!("{}: {error}", program.display()))?;
    let told = [output.stdout, output.stderr].concat();
    Ok((output.status.code(), String::from_utf8_lossy(&told).into_owned()))
}
