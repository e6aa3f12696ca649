// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask test`: runs every check, prints one line for each step, and counts the results in its last line.
//!
//! Steps run in two lanes. Tests against a real broker mostly wait, so the compiler and the simulator use the idle
//! processors at the lowest priority. A failed step does not stop the others.
//!
//! Random input comes from one fixed seed, so a commit that passed once passes again. `nightly.rs` picks new seeds.

use crate::process::{self, Missing};
use crate::programs;
use crate::report::Report;
use crate::tools::{GARAGE, MINIO, Tool, VERSITYGW};
use crate::workspace::Workspace;
use crate::{conformance, deploy, fuzz, readme, tidy};
use std::collections::BTreeSet;
use std::process::Command;
use std::time::Instant;

const SEED_DEFAULT: u64 = 1;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    /// Takes seconds, and runs before the two other lanes.
    First,
    /// Has deadlines in real time.
    Foreground,
    /// Needs processor time only, and yields to the foreground.
    Background,
}

struct Step {
    name: &'static str,
    about: &'static str,
    lane: Lane,
    run: fn(&Run, &mut Report),
}

/// The input of every step.
struct Run<'a> {
    workspace: &'a Workspace,
    seed: u64,
    /// Cargo's arguments that select the crates for clippy and the unit tests.
    packages: Vec<String>,
}

const STEPS: &[Step] = &[
    Step { name: "format", about: "cargo fmt --check", lane: Lane::First, run: format },
    Step {
        name: "tidy",
        about: "the repository's own rules",
        lane: Lane::First,
        run: |run, report| tidy::run(run.workspace, report),
    },
    Step { name: "build", about: "the programs that later steps need", lane: Lane::Background, run: build },
    Step { name: "clippy", about: "no warning in any target", lane: Lane::Background, run: clippy },
    Step { name: "sim", about: "simulator seeds and planted bugs", lane: Lane::Background, run: sim },
    Step {
        name: "conformance",
        about: "real clients and bad input against the real broker",
        lane: Lane::Foreground,
        run: |run, report| conformance::step(run.workspace, report),
    },
    Step {
        name: "deploy",
        about: "the files in deploy/, checked by their own tools",
        lane: Lane::Foreground,
        run: |run, report| deploy::step(run.workspace, report),
    },
    Step {
        name: "readme",
        about: "the shell blocks of README.md and docs/user/",
        lane: Lane::Foreground,
        run: |run, report| readme::step(run.workspace, report),
    },
    Step { name: "unit", about: "unit, property, script and node tests", lane: Lane::Foreground, run: unit },
    Step { name: "torture", about: "kill -9 under load, and damage at rest", lane: Lane::Foreground, run: torture },
    Step {
        name: "fuzz",
        about: "a short run of each fuzz target, where cargo-fuzz is installed",
        lane: Lane::Foreground,
        run: |run, report| fuzz::step(run.workspace, run.seed, report),
    },
];

const QUICK_STEPS: [&str; 4] = ["format", "tidy", "clippy", "unit"];

/// Runs the steps that `arguments` select, and returns whether all passed.
///
/// # Errors
/// An argument is unknown, or git cannot list the changes for `--quick`.
pub fn run(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let mut run = Run { workspace, seed: SEED_DEFAULT, packages: vec!["--workspace".to_owned()] };
    let mut only = Vec::new();
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        match word.as_str() {
            "--list" => {
                STEPS.iter().for_each(|step| println!("{:12} {}", step.name, step.about));
                return Ok(true);
            }
            "--only" => {
                let step = words.next().and_then(|name| STEPS.iter().find(|step| step.name == name));
                only.push(step.ok_or("--only needs one of the steps that --list prints")?.name);
            }
            "--quick" => {
                only.extend(QUICK_STEPS);
                run.packages = packages_of(&changed_files(workspace)?);
                println!("quick: {}", run.packages.join(" "));
            }
            "--seed" => run.seed = words.next().and_then(|word| word.parse().ok()).ok_or("--seed needs a number")?,
            other => return Err(format!("unknown argument {other:?} (--list, --only STEP, --quick, --seed N)")),
        }
    }
    let began = Instant::now();
    let mut whole = run_lane(&run, Lane::First, &only);
    std::thread::scope(|scope| {
        let background = scope.spawn(|| {
            if let Err(why) = process::lower_thread_priority() {
                println!("the background lane keeps the normal priority: {why}");
            }
            run_lane(&run, Lane::Background, &only)
        });
        whole.absorb(run_lane(&run, Lane::Foreground, &only));
        whole.absorb(background.join().expect("a step panicked"));
    });
    println!("\nall steps: {:.1} s, seed {}", began.elapsed().as_secs_f64(), run.seed);
    print!("{}", whole.recapitulation());
    println!("{}", whole.last_line());
    Ok(whole.clean())
}

fn run_lane(run: &Run, lane: Lane, only: &[&str]) -> Report {
    let mut whole = Report::default();
    for step in STEPS.iter().filter(|step| step.lane == lane && (only.is_empty() || only.contains(&step.name))) {
        let began = Instant::now();
        let mut report = Report::default();
        (step.run)(run, &mut report);
        println!("{:12} {}, {:.1} s: {}", step.name, report.last_line(), began.elapsed().as_secs_f64(), step.about);
        whole.absorb(report);
    }
    whole
}

/// The uncommitted files, one a line. In a clean tree, the files of the last commit.
fn changed_files(workspace: &Workspace) -> Result<String, String> {
    let git = |words: &str| process::answer(Command::new("git").args(words.split(' ')).current_dir(&workspace.root));
    let uncommitted = git("diff --name-only --diff-filter=d HEAD")? + &git("ls-files --others --exclude-standard")?;
    if uncommitted.is_empty() { git("show --name-only --diff-filter=d --format=") } else { Ok(uncommitted) }
}

/// Cargo's arguments for the crates that contain `files`. A change outside every crate selects the whole workspace.
fn packages_of(files: &str) -> Vec<String> {
    let package = |file: &str| match file.split('/').collect::<Vec<_>>()[..] {
        ["crates", name, _, ..] | [name @ ("bench" | "specs" | "torture"), ..] => Some(format!("--package={name}")),
        _ => None,
    };
    let packages: BTreeSet<String> = files.lines().filter_map(package).collect();
    if packages.is_empty() { vec!["--workspace".to_owned()] } else { packages.into_iter().collect() }
}

fn format(Run { workspace, .. }: &Run, report: &mut Report) {
    let kept = process::keep(&mut workspace.cargo(&["fmt", "--all", "--check"]), &workspace.log("format"), |_| {});
    report.check("format", kept.into_check());
}

fn build(run: &Run, report: &mut Report) {
    for build in [&programs::TESTS, &programs::TORTURE] {
        report.check("build", build.ensure(run.workspace));
    }
}

fn clippy(Run { workspace, packages, .. }: &Run, report: &mut Report) {
    let mut command = workspace.cargo(&["clippy", "--all-targets", "--locked"]);
    command.args(packages).args(["--", "-D", "warnings"]);
    report.check("clippy", process::keep(&mut command, &workspace.log("clippy"), |_| {}).into_check());
}

fn unit(Run { workspace, seed, packages }: &Run, report: &mut Report) {
    let mut command = workspace.cargo(&["test", "--locked", "--no-fail-fast"]);
    command.args(packages).env("PROPTEST_RNG_SEED", seed.to_string());
    provide(workspace, &MINIO, &mut command, report);
    run_tests(workspace, "unit", &mut command, report);
}

/// `cargo xtask stores`: runs the node's tests of buckets against versitygw, and checks that the node refuses Garage.
pub fn other_stores(workspace: &Workspace, report: &mut Report) {
    let sound = ["bucket", "tier", "cluster", "--skip", "garage"];
    for (server, filters) in [(&VERSITYGW, &sound[..]), (&GARAGE, &["--ignored", "garage"])] {
        let mut command =
            workspace.cargo(&["test", "--locked", "--no-fail-fast", "--workspace", "--bins", "--test=it"]);
        if provide(workspace, server, command.arg("--").args(filters), report) {
            run_tests(workspace, server.name, &mut command, report);
        }
    }
}

/// Gives the command an S3 server, or reports why the server is missing.
fn provide(workspace: &Workspace, server: &Tool, command: &mut Command, report: &mut Report) -> bool {
    let program = server.program(workspace);
    match &program {
        Ok(_) => server.offer(workspace, command),
        Err(Missing::Absent(reason)) => report.skip(server.name, reason),
        Err(Missing::Broken(why)) => report.fail(server.name, why),
    }
    program.is_ok()
}

fn run_tests(workspace: &Workspace, name: &str, command: &mut Command, whole: &mut Report) {
    let (kept, mut report) = (process::keep(command, &workspace.log(name), |_| {}), Report::default());
    count_tests(&kept.output, &mut report);
    if !kept.ok && report.clean() {
        report.fail(name, &kept.output);
    } else if !kept.ok {
        // The failed tests are already listed. Print their output too.
        println!("{}", failure_text(&kept.output));
    } else if report.passed == 0 {
        report.fail(name, "no test was run");
    }
    whole.absorb(report);
}

/// Counts passed, failed and ignored tests in libtest's output.
fn count_tests(output: &str, report: &mut Report) {
    let (mut passed, mut skipped) = (0, 0);
    for line in output.lines() {
        if let Some(counts) = line.strip_prefix("test result: ") {
            passed += count_before(counts, " passed");
        } else if let Some((name, why)) = line.strip_prefix("skipped: ").and_then(|rest| rest.split_once(", because "))
        {
            report.skip(name, why);
            skipped += 1;
        } else if let Some((name, outcome)) = line.strip_prefix("test ").and_then(|test| test.split_once(" ... ")) {
            if outcome.starts_with("FAILED") {
                report.fail(name, "");
            } else if let Some(reason) = outcome.strip_prefix("ignored") {
                let reason = reason.trim_start_matches(", ");
                report.skip(name, if reason.is_empty() { "its source gives no reason" } else { reason });
            }
        }
    }
    // Libtest counts a test that skips itself as passed.
    report.pass(passed.saturating_sub(skipped));
}

/// The number before `word`.
fn count_before(text: &str, word: &str) -> usize {
    let Some((before, _)) = text.split_once(word) else { return 0 };
    let digits = before.rsplit(|letter: char| !letter.is_ascii_digit()).next().unwrap_or("");
    digits.parse().unwrap_or(0)
}

/// The parts of the output between a program's `failures:` and its closing line.
fn failure_text(output: &str) -> String {
    let mut text = String::new();
    let mut inside = false;
    for line in output.lines() {
        inside = (inside || line == "failures:") && !line.starts_with("test result: ");
        if inside {
            text.push_str("    ");
            text.push_str(line);
            text.push('\n');
        }
    }
    text
}

/// Seeds of a scenario with one shard and with two: some seconds each.
fn seed_counts(scenario: &str) -> [u32; 2] {
    match scenario {
        "kernel" => [3000, 3000],
        "rot" => [2000, 2000],
        "groups" | "compaction" | "queues" => [500, 300],
        "kafka" | "leases" => [300, 300],
        "rocketmq" | "mqtt" => [40, 40],
        "tiered" => [60, 60],
        "bucket" => [1000, 200],
        "cluster" => [1000, 50],
        "meta" => [30, 30],
        _ => [80, 80],
    }
}

fn sim(Run { workspace, seed, .. }: &Run, report: &mut Report) {
    let program = || Command::new(programs::sim_program(workspace));
    let scenarios = match programs::SIM.ensure(workspace).and_then(|()| process::answer(program().arg("--list"))) {
        Ok(scenarios) => scenarios,
        Err(why) => return report.fail("sim build", &why),
    };
    let mut check = |arguments: &str| {
        let name = format!("sim {arguments}");
        report.check(
            &name,
            process::keep(program().args(arguments.split(' ')), &workspace.log(&name), |_| {}).into_check(),
        );
    };
    for scenario in scenarios.trim().split(", ") {
        for (shards, seeds) in (1..).zip(seed_counts(scenario)) {
            check(&format!("{scenario} --shards {shards} --seeds {seeds} --from {seed}"));
        }
    }
    check("--planted --once");
}

/// Rounds inside `cargo xtask test`.
const TORTURE_ROUNDS: &str = "10";
/// Number of corruptions in the torture step.
const TORTURE_PIECES: &str = "60";

fn torture(Run { workspace, seed, .. }: &Run, report: &mut Report) {
    if let Err(why) = programs::BROKER.ensure(workspace).and_then(|()| programs::TORTURE.ensure(workspace)) {
        return report.fail("torture build", &why);
    }
    let rigs = [
        ("torture kill", ["kill", "--rounds", TORTURE_ROUNDS]),
        ("torture kill-rocketmq", ["kill-rocketmq", "--rounds", "8"]),
        ("torture kill-mqtt", ["kill-mqtt", "--rounds", "8"]),
        ("torture bucket", ["bucket", "--percent=2", "--unrecorded"]),
        ("torture rot", ["rot", "--count", TORTURE_PIECES]),
    ];
    for (name, arguments) in rigs {
        let arguments = arguments.map(str::to_string);
        let mut command = programs::torture_command(workspace, &programs::broker(workspace), &arguments);
        if name == "torture bucket" && !provide(workspace, &MINIO, &mut command, report) {
            continue;
        }
        command.arg(format!("--seed={seed}"));
        report.check(name, process::keep(&mut command, &workspace.log(name), |_| {}).into_check());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = "
running 3 tests
test a::b ... ok
test a::c ... ignored, needs a disk of its own
test a::d ... FAILED

failures:

---- a::d stdout ----
left is not right

failures:
    a::d

test result: FAILED. 1 passed; 1 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.00s
running 40 tests
test result: ok. 40 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1.00s
";

    #[test]
    fn test_output_is_counted_and_failures_are_named() {
        let mut report = Report::default();
        count_tests(OUTPUT, &mut report);
        assert_eq!(report.last_line(), "41 passed, 1 failed, 1 skipped");
        assert_eq!(report.failed, ["a::d"]);
        assert_eq!(report.skipped, [("a::c".to_string(), "needs a disk of its own".to_string())]);
        assert!(failure_text(OUTPUT).contains("left is not right"));
        assert!(!failure_text(OUTPUT).contains("running 40"));
    }

    #[test]
    fn a_test_without_its_server_does_not_count_as_passed() {
        let mut report = Report::default();
        count_tests("skipped: a::b, because no server\ntest result: ok. 3 passed; 0 failed", &mut report);
        assert_eq!(report.last_line(), "2 passed, 0 failed, 1 skipped");
    }

    #[test]
    fn a_quick_run_selects_the_changed_crates() {
        let files = "crates/ops/src/a.rs\ncrates/ops/Cargo.toml\nbench/src/main.rs\nREADME.md\n";
        assert_eq!(packages_of(files), ["--package=bench", "--package=ops"]);
        assert_eq!(packages_of("Cargo.lock\n"), ["--workspace"]);
    }

    #[test]
    fn steps_have_names_of_their_own() {
        let mut names: Vec<&str> = STEPS.iter().map(|step| step.name).collect();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), STEPS.len());
    }
}
