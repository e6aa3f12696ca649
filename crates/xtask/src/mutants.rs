// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask mutants`: mutation testing of the WAL and spill code with the kernel's tests.
//!
//! Owns: the mutated files, sampling, the tests to run, and saved progress.
//! Must not know: whether a survivor matters. People decide that and record it in `docs/reliability.md`.
//!
//! To save time, the build directory is reused (`target/mutants/build`), debug information is off, and slow unrelated
//! tests are skipped ([`SKIPPED`]). cargo-mutants splits the mutants into small shards, called hands here, and the seed
//! selects some. Results are saved in `target/mutants/results.txt`, so an interrupted run resumes. Use `--fresh` after
//! the code or the tests change.

use crate::process;
use crate::programs;
use crate::workspace::Workspace;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// The code in which a bug would lose records.
const CODE: &[&str] = &["crates/kernel/src/log", "crates/kernel/src/segments", "crates/kernel/src/journal/spill"];
/// These are slow: exhaustive format tests, which cover other code, and one that waits for a steady state.
const SKIPPED: &[&str] = &[
    "under_load_without_a_pause_small_segments_do_not_pile_up",
    "every_flipped_bit",
    "a_segment_is_read_back_as_it_was_written",
    "a_segment_with_lent_slots_round_trips",
    "a_checkpoint_is_read_back_as_it_was_written",
    "a_checkpoint_of_many_chunks_is_read_whole",
];
const COUNT_DEFAULT: usize = 100;
/// Mutants per hand. Progress is saved after each hand.
const HAND: usize = 4;
/// A timeout counts as a caught mutant, so a limit below the tests' own time would hide every survivor. Each run
/// therefore starts with the unchanged code, which must pass within this limit.
const TEST_S_MAX: &str = "600";
const BUILD_S_MAX: &str = "900";
/// The outcomes of cargo-mutants, which are also the names of its result files.
const OUTCOMES: [&str; 4] = ["caught", "missed", "timeout", "unviable"];
/// Exit codes of a completed run: all caught, some missed, some timed out.
const RUNS: &[i32] = &[0, 2, 3];

/// `cargo xtask mutants [--count N] [--seed N] [--minutes N] [--fresh]`. Survivors are printed but do not fail the run,
/// since many have no observable effect.
pub fn command(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let mut count = COUNT_DEFAULT as u64;
    let mut seed = 0;
    let mut minutes = u64::MAX;
    let folder = workspace.target.join("mutants");
    let results = folder.join("results.txt");
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        let into = match word.as_str() {
            "--count" => &mut count,
            "--seed" => &mut seed,
            "--minutes" => &mut minutes,
            "--fresh" => {
                let _ = fs::remove_file(&results);
                continue;
            }
            other => return Err(format!("unknown argument {other:?}")),
        };
        let number = words.next().ok_or_else(|| format!("{word} needs a number"))?;
        *into = number.parse().map_err(|_| format!("{number:?} is not a number"))?;
    }
    programs::install(workspace, "cargo-mutants")?;
    fs::create_dir_all(&folder).map_err(|why| format!("{}: {why}", folder.display()))?;
    let all = process::answer(mutants(workspace).arg("--list"))?.lines().count();
    let hands = (all / HAND).max(1);
    let sample = sample(hands, (count as usize).div_ceil(HAND), seed);
    let mut known = fs::read_to_string(&results).map(|text| read(&text, hands)).unwrap_or_default();
    let begun = Instant::now();
    let mut run = 0;
    for hand in &sample {
        let time_is_up = begun.elapsed() >= Duration::from_secs(minutes.saturating_mul(60));
        if time_is_up || known.iter().any(|ended| ended.hand == *hand) {
            continue;
        }
        let ended = run_hand(workspace, &folder, *hand, hands, run == 0)?;
        run += ended.mutants.len();
        known.push(ended);
        fs::write(&results, text(&known, hands)).map_err(|why| format!("{}: {why}", results.display()))?;
    }
    let of_sample = || known.iter().filter(|ended| sample.contains(&ended.hand)).flat_map(|ended| &ended.mutants);
    of_sample().filter(|mutant| mutant.0 == "missed").for_each(|mutant| println!("survives: {}", mutant.1));
    let count = |outcome: &str| of_sample().filter(|mutant| mutant.0 == outcome).count();
    let counts: Vec<String> = OUTCOMES.iter().map(|outcome| format!("{outcome} {}", count(outcome))).collect();
    let seconds = begun.elapsed().as_secs_f64() / run.max(1) as f64;
    println!(
        "of {all} mutants {} with seed {seed}: {}; {run} of them run now, {seconds:.0} s each",
        of_sample().count(),
        counts.join(", ")
    );
    Ok(true)
}

/// The results of one hand: each mutant's outcome and name.
#[derive(Debug, PartialEq, Eq)]
struct HandResult {
    hand: usize,
    mutants: Vec<(String, String)>,
}

fn run_hand(
    workspace: &Workspace,
    folder: &Path,
    hand: usize,
    hands: usize,
    needs_baseline: bool,
) -> Result<HandResult, String> {
    let mut run = mutants(workspace);
    run.args(["--shard", &format!("{hand}/{hands}"), "--sharding", "round-robin"]);
    run.args(["--baseline", if needs_baseline { "run" } else { "skip" }]);
    run.args(["--timeout", TEST_S_MAX, "--build-timeout", BUILD_S_MAX, "--jobs", "1"]);
    run.arg("--output").arg(folder).args(["--", "--lib", "--"]);
    SKIPPED.iter().for_each(|test| {
        run.args(["--skip", test]);
    });
    run.env("CARGO_TARGET_DIR", folder.join("build")).env("CARGO_INCREMENTAL", "1");
    run.env("CARGO_PROFILE_DEV_DEBUG", "0").env("CARGO_PROFILE_TEST_DEBUG", "0");
    let status = run.status().map_err(|why| format!("cargo mutants: {why}"))?;
    if !status.code().is_some_and(|code| RUNS.contains(&code)) {
        return Err(format!("cargo mutants: {status}"));
    }
    let mut ended = HandResult { hand, mutants: Vec::new() };
    for outcome in OUTCOMES {
        let file = folder.join("mutants.out").join(format!("{outcome}.txt"));
        let names = fs::read_to_string(&file).map_err(|why| format!("{}: {why}", file.display()))?;
        ended.mutants.extend(names.lines().map(|name| (outcome.to_owned(), name.to_owned())));
    }
    Ok(ended)
}

fn mutants(workspace: &Workspace) -> Command {
    let mut command = workspace.cargo(&["mutants", "--package", "kernel"]);
    programs::with_installed(workspace, &mut command);
    CODE.iter().for_each(|code| {
        command.args(["--file", &format!("{code}/**")]);
    });
    command
}

/// Selects `count` hands deterministically from the seed.
fn sample(hands: usize, count: usize, seed: u64) -> Vec<usize> {
    let mut rest: Vec<usize> = (0..hands).collect();
    let mut state = seed;
    let mut taken = Vec::new();
    while taken.len() < count && !rest.is_empty() {
        // splitmix64.
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = state;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^= bits >> 31;
        taken.push(rest.swap_remove((bits % rest.len() as u64) as usize));
    }
    taken
}

/// A line for each hand, and below it one for each of its mutants.
fn text(known: &[HandResult], hands: usize) -> String {
    let mut text = String::new();
    for ended in known {
        let _ = writeln!(text, "hand {}/{hands}", ended.hand);
        for (outcome, name) in &ended.mutants {
            let _ = writeln!(text, "{outcome} {name}");
        }
    }
    text
}

/// Ignores results with a different total of hands, since they come from different code.
fn read(text: &str, hands: usize) -> Vec<HandResult> {
    let mut known: Vec<HandResult> = Vec::new();
    for (word, rest) in text.lines().filter_map(|line| line.split_once(' ')) {
        if word == "hand" {
            let of = rest.split_once('/').filter(|(_, of)| of.parse() == Ok(hands));
            let Some(hand) = of.and_then(|(hand, _)| hand.parse().ok()) else { return Vec::new() };
            known.push(HandResult { hand, mutants: Vec::new() });
        } else if let Some(ended) = known.last_mut().filter(|_| OUTCOMES.contains(&word)) {
            ended.mutants.push((word.to_owned(), rest.to_owned()));
        }
    }
    known
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mutated_folders_and_the_skipped_tests_exist() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for folder in CODE {
            assert!(root.join(folder).is_dir(), "{folder}");
        }
        for test in SKIPPED {
            let mut search = Command::new("grep");
            search.args(["-rq", &format!("fn {test}"), "crates/kernel/src"]).current_dir(&root);
            assert!(search.status().unwrap().success(), "{test}");
        }
    }

    #[test]
    fn a_seed_takes_one_of_the_samples() {
        let first = sample(200, 3, 1);
        assert_eq!(first, sample(200, 3, 1));
        assert_ne!(first, sample(200, 3, 2));
        let mut every = sample(20, 100, 7);
        every.sort_unstable();
        assert_eq!(every, (0..20).collect::<Vec<_>>());
    }

    #[test]
    fn saved_results_are_reused_only_for_the_same_code() {
        let mutants = vec![("missed".to_owned(), "x.rs:1:2: replace + with - in f".to_owned())];
        let known = vec![HandResult { hand: 3, mutants }, HandResult { hand: 9, mutants: Vec::new() }];
        assert_eq!(read(&text(&known, 50), 50), known);
        assert!(read(&text(&known, 50), 51).is_empty() && read("nonsense", 50).is_empty());
    }
}
