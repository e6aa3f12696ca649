// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask nightly`: long runs of every test that looks for lost messages.
//!
//! Owns: the commands, their order and their time limits. `record.rs` keeps the results in the repository.
//! Must not know: what a command does. The record keeps its last line of output.
//!
//! A step that exceeds its time limit is interrupted and fails. A step that has passed on the same code does not run
//! again unless `--fresh` is given, so the run can be made in parts.
//!
//! `--only TEXT` runs the step with that command, or else all steps whose commands contain that text. `--part N` runs
//! one Nth of the seeds, minutes and mutants. `--list` runs nothing, and updates the table in the documents.

mod record;

use crate::workspace::Workspace;
use crate::{process, seeds};
use record::{Record, StepResult};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// Time between interrupting a step and killing it.
const GRACE_S: u64 = 60;
/// `Skip.BY_DESIGN` of `conformance/case.py`. Another step runs a case that is skipped for this reason.
const SKIPPED_BY_DESIGN: &str = "only the whole suite against one node runs it";

/// One `cargo xtask` command.
struct Step {
    words: String,
    /// An option and its value, which `--part` divides.
    much: Option<(&'static str, u64)>,
    minutes_max: u64,
}

fn step(minutes_max: u64, words: &str) -> Step {
    Step { words: words.to_owned(), much: None, minutes_max }
}

fn more(minutes_max: u64, words: &str, option: &'static str, much: u64) -> Step {
    Step { words: words.to_owned(), much: Some((option, much)), minutes_max }
}

impl Step {
    /// The command line, with the amount divided by `part`.
    fn command(&self, part: u64) -> String {
        match self.much {
            Some((option, much)) => format!("{} {option} {}", self.words, much.div_ceil(part)),
            None => self.words.clone(),
        }
    }
}

fn steps() -> Vec<Step> {
    let first = [
        // These seconds are for each target, and follow a build with a sanitizer. This step installs cargo-fuzz.
        // Without that tool, `test --full` skips checks and so cannot pass.
        more(90, "fuzz", "--seconds", 120),
        step(120, "test --full"),
        // The later steps reuse this build, which takes 20 minutes on two idle cores.
        step(35, "sql"),
        // More than half of this time builds the release, whose image the pages need too. Without `--quick`, that build
        // alone takes over two hours on two cores of 2 GHz.
        step(170, "deployments --quick"),
        // Most of this time builds the release broker and Dapr's sidecar, and installs the clients of the pages.
        step(60, "readme --release"),
        // Most of this time builds the simulator.
        step(45, "sim --release --planted"),
    ];
    let simulations = seeds::NIGHTLY.iter().map(|&(arguments, count, minutes_max)| {
        more(minutes_max, &format!("sim --release {arguments}"), "--seeds", count)
    });
    let last = [
        step(12, "bench cost"),
        more(12, "torture kill", "--rounds", 200),
        more(8, "torture power", "--cuts", 10),
        step(1, "torture kill-mqtt --rounds 50"),
        step(15, "torture rot --count 1000"),
        step(4, "torture disk --rounds 14"),
        step(90, "dist --target aarch64-unknown-linux-gnu"),
        // On two cores of 2 GHz, the servers compile for ten minutes, and the tests then take twenty.
        step(40, "stores"),
        more(25, "torture bucket --unrecorded", "--percent", 40),
        step(50, "torture replicated"),
        step(10, "torture replicated --moves --only restart,kill,pause,cut,power-cut --variant leader"),
        // Most of this time builds the checked broker, unless `test --full` has run.
        step(40, "torture replicated --only cut --variant leader --planted ack-before-durable"),
        step(5, "torture replicated --only power-cut --variant leader --planted sync-left-out"),
        step(15, "torture flood"),
        step(75, "torture flood-table"),
        step(75, "conformance kafka amqp --release"),
        step(45, "conformance rocketmq --release"),
        step(30, "conformance mqtt --release"),
        step(20, "conformance http --release"),
        more(15, "conformance kafka --release --only loops/kills", "--rounds", 50),
        more(25, "conformance sql --release", "--rounds", 50),
        step(5, "conformance schemas --release"),
        // Most of this time installs and starts Keycloak.
        step(15, "conformance identity --release"),
        // The browser visits every page eight times, by theme, language and width. On two cores of 2 GHz, each of these
        // rounds takes three to five minutes.
        step(55, "conformance console"),
        step(10, "conformance dapr --release"),
        step(90, "conformance --cluster --release"),
        more(16, "torture soak", "--minutes", 12),
        // A mutant takes up to ten minutes, so each night tries a small new sample.
        more(100, "mutants --fresh", "--count", 8),
    ];
    first.into_iter().chain(simulations).chain(last).collect()
}

/// The key of each step in the record, and its whole command.
fn listed_steps() -> Vec<(String, String)> {
    steps().iter().map(|step| (step.words.clone(), step.command(1))).collect()
}

/// `cargo xtask nightly [--only TEXT]... [--fresh] [--part N] [--list]`. True if all selected steps have passed.
pub fn command(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let mut is_fresh = false;
    let mut is_listed = false;
    let mut part = 1;
    let mut texts = Vec::new();
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        match word.as_str() {
            "--fresh" => is_fresh = true,
            "--list" => is_listed = true,
            "--only" => {
                let text = words.next().filter(|text| steps().iter().any(|step| step.words.contains(*text)));
                texts.push(text.ok_or("--only needs a part of a command that --list prints")?);
            }
            "--part" => {
                let number = words.next().and_then(|word| word.parse().ok()).filter(|part| *part > 0);
                part = number.ok_or("--part needs a number")?;
            }
            other => return Err(format!("unknown argument {other:?}")),
        }
    }
    let mut selected = steps();
    selected.retain(|step| texts.is_empty() || texts.iter().any(|text| selects(text, step)));
    let mut record = Record::parse(&workspace.read(record::FILE)?)?;
    if is_listed {
        selected.iter().for_each(|step| println!("{:>3} min  cargo xtask {}", step.minutes_max, step.command(part)));
        return record.save(workspace, &listed_steps()).map(|()| true);
    }
    let commit = commit(workspace)?;
    let itself = std::env::current_exe().map_err(|why| why.to_string())?;
    let mut failed_count = 0;
    for step in &selected {
        let command = step.command(part);
        let is_covered = |earlier: &StepResult| earlier.command == command || earlier.command == step.command(1);
        let earlier = record.0.get(&step.words).filter(|earlier| earlier.is_clean());
        if !is_fresh && earlier.is_some_and(|earlier| earlier.commit == commit && is_covered(earlier)) {
            continue;
        }
        let result = run(workspace, &itself, command, step.minutes_max, &commit)?;
        println!("    {}, {} s: {}", result.verdict(), result.seconds, result.last_line);
        result.skips.iter().for_each(|skip| println!("    {skip}"));
        failed_count += usize::from(!result.is_clean());
        // Another part may have run beside this step, and has then saved results that must stay.
        record = Record::parse(&workspace.read(record::FILE)?)?;
        record.0.insert(step.words.clone(), result);
        record.save(workspace, &listed_steps())?;
    }
    println!("{failed_count} of {} steps failed or skipped checks", selected.len());
    println!("commit {} and {}", record::FILE, record::PAGE);
    Ok(failed_count == 0)
}

/// A text that is the whole command of a step selects only that step, which could otherwise never run alone.
fn selects(text: &str, step: &Step) -> bool {
    if steps().iter().any(|step| step.words == text) { step.words == text } else { step.words.contains(text) }
}

/// The option that gives a command a new seed. The torture rigs and the fuzzer pick their own seeds.
fn seed_option(command: &str) -> Option<&'static str> {
    match command {
        "test --full" => Some("--seed"),
        _ if command.starts_with("mutants") => Some("--seed"),
        _ if command.contains("--seeds") => Some("--from"),
        _ => None,
    }
}

/// The last commit that has changed more than the record. Fails if there are uncommitted changes beside the record.
fn commit(workspace: &Workspace) -> Result<String, String> {
    let code = format!("-- . :!{} :!{}", record::FILE, record::PAGE);
    if !workspace.git(&format!("status --porcelain {code}"))?.trim().is_empty() {
        return Err("commit your changes first: a result refers to a commit".to_owned());
    }
    Ok(workspace.git(&format!("log -1 --format=%h {code}"))?.trim().to_owned())
}

fn run(
    workspace: &Workspace,
    itself: &Path,
    command: String,
    minutes_max: u64,
    commit: &str,
) -> Result<StepResult, String> {
    let now_ms = UNIX_EPOCH.elapsed().map_err(|why| why.to_string())?.as_millis() as u64;
    let option = seed_option(&command);
    let words = option.map_or(command.clone(), |option| format!("{command} {option} {now_ms}"));
    println!("nightly: cargo xtask {words}");
    let begun = Instant::now();
    let mut limited = Command::new("timeout");
    limited
        .args(["--signal=INT", &format!("--kill-after={GRACE_S}"), &(minutes_max * 60).to_string()])
        .arg(itself)
        .args(workspace.policy.may_install.then_some("--install"))
        .args(words.split(' '))
        .current_dir(&workspace.root);
    let kept = process::keep(&mut limited, &workspace.log(&format!("nightly {words}")));
    let took = begun.elapsed();
    let portable = |line: &str| {
        let line = line.replace(&*workspace.target.to_string_lossy(), "target");
        line.replace(&format!("{}/", workspace.root.display()), "")
    };
    let line = portable(last_line(&kept));
    let is_skip = |line: &&str| line.starts_with("skipped: ") && !line.ends_with(SKIPPED_BY_DESIGN);
    let is_over = took >= Duration::from_secs(minutes_max * 60);
    Ok(StepResult {
        command,
        seed: option.map(|_| now_ms),
        commit: commit.to_owned(),
        date: process::answer(Command::new("date").args(["--utc", "+%F"]))?.trim().to_owned(),
        passed: kept.ok,
        skips: kept.output.lines().filter(is_skip).map(portable).collect(),
        seconds: took.as_secs(),
        last_line: if is_over { format!("timed out after {minutes_max} min; {line}") } else { line },
    })
}

/// The line that tells how a step has ended. A failed step often prints more after its verdict, and its output ends
/// with the exit status of `timeout`.
fn last_line(kept: &process::Captured) -> &str {
    let lines = || kept.output.lines().rev().map(str::trim).filter(|line| !line.is_empty());
    let verdict = lines().find(|line| !kept.ok && line.contains("FAILED"));
    verdict.or_else(|| lines().find(|line| !line.starts_with("(timeout "))).unwrap_or("nothing")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The workflow ends its job some hours after this time.
    const MINUTES_MAX: u64 = 1638;

    #[test]
    fn each_step_can_run_alone_and_a_shared_text_selects_several() {
        let count = |text: &str| steps().iter().filter(|step| selects(text, step)).count();
        assert!(steps().iter().all(|step| count(&step.words) == 1));
        assert_eq!(count("flood"), 2);
    }

    /// Only a whole run against one node has all clients and compares the suite's page in `docs/compat/`.
    #[test]
    fn each_suite_that_the_full_run_shortens_runs_whole_at_night() {
        let suites = crate::conformance::suite::all(&Workspace::find(Default::default()).unwrap()).unwrap();
        let mut whole = steps();
        whole.retain(|step| step.words.starts_with("conformance "));
        whole.retain(|step| ["--only", "--quick", "--cluster"].iter().all(|option| !step.words.contains(option)));
        assert!(!suites.is_empty());
        for suite in suites.iter().filter(|suite| suite.long || suite.nightly) {
            assert!(whole.iter().any(|step| step.words.split(' ').any(|word| word == suite.name)), "{}", suite.name);
        }
    }

    #[test]
    fn a_step_comes_after_the_step_that_provides_what_it_would_otherwise_skip() {
        let position = |words: &str| steps().iter().position(|step| step.words == words).unwrap();
        assert!(position("fuzz") < position("test --full"));
        assert!(position("deployments --quick") < position("readme --release"));
    }

    #[test]
    fn the_suites_give_the_same_reason_for_a_skip_by_design() {
        let source = Workspace::find(Default::default()).unwrap().read("conformance/case.py").unwrap();
        assert!(source.contains(&format!("BY_DESIGN = {SKIPPED_BY_DESIGN:?}")));
    }

    #[test]
    fn a_night_uses_new_seeds() {
        let options = ["test --full", "sim rot --seeds 5", "sim --planted"].map(seed_option);
        assert_eq!(options, [Some("--seed"), Some("--from"), None]);
    }

    #[test]
    fn the_record_of_a_failed_step_keeps_its_verdict() {
        let line = |ok, output: &str| last_line(&process::Captured { ok, output: output.to_owned() }).to_owned();
        assert_eq!(line(true, "1 FAILED, as planted\nclean\n\n"), "clean");
        assert_eq!(line(false, "seed 7 FAILED\nreplay it\n(timeout 60 sim: exit status: 1)\n"), "seed 7 FAILED");
        assert_eq!(line(false, "799 of 1500 seeds\n(timeout 60 sim: exit status: 124)\n"), "799 of 1500 seeds");
    }

    #[test]
    fn a_night_is_long_enough_for_every_step() {
        assert!(steps().iter().map(|step| step.minutes_max).sum::<u64>() <= MINUTES_MAX);
    }

    #[test]
    fn a_shorter_night_does_less_of_everything_and_leaves_nothing_out() {
        let step = more(1, "sim kernel", "--seeds", 10);
        assert_eq!((step.command(1), step.command(4)), ("sim kernel --seeds 10".into(), "sim kernel --seeds 3".into()));
        assert_eq!(super::step(1, "test").command(4), "test");
    }

    #[test]
    fn the_page_shows_the_recorded_result_of_every_step() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let [text, page] = [record::FILE, record::PAGE].map(|file| std::fs::read_to_string(root.join(file)).unwrap());
        let steps = listed_steps();
        assert!(Record::parse(&text).unwrap().page(&page, &steps).unwrap() == page, "run `cargo xtask nightly --list`");
        let keys: std::collections::BTreeSet<_> = steps.iter().map(|(key, _)| key).collect();
        assert_eq!(keys.len(), steps.len(), "two steps would share one result");
    }
}
