// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask test`: runs the selected checks in lanes, and counts the results in its last line.
//!
//! Owns: the list of steps, their lanes and their order. `plan.rs` selects among the steps, and `steps.rs` runs them.
//!
//! ```text
//! build       broker | the rest, sql, clippy, release
//! processor          |           unit tests without a clock, sim
//! ports       install| conformance, it, torture, sql, container, fuzz
//! aside       format, tidy | readme, deploy, the other unit tests, the pages of SQL
//! ```
//! Tests against a real broker mostly wait, but have deadlines. After the broker's build, the first two lanes therefore
//! use only idle processor time. A failed step does not stop the others.
//!
//! Random input comes from one fixed seed, so a commit that passed once passes again. `nightly.rs` picks new seeds.

mod libtest;
mod plan;
mod steps;

use crate::progress::{self, minutes};
use crate::report::{Report, counted};
use crate::workspace::Workspace;
use crate::{deploy, fuzz, process, tidy};
use plan::{Plan, step_of};
use std::path::Path;
use std::time::Instant;
pub use steps::other_stores;

const SEED_DEFAULT: u64 = 1;

/// The steps of one lane run in sequence.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    /// Builds the broker at the normal priority, before the next two lanes begin.
    Broker,
    /// Holds cargo's lock, at the lowest priority.
    Build,
    /// Computes without deadlines, at the lowest priority.
    Processor,
    /// Restarts brokers on their old ports, which a second such lane could take meanwhile.
    Ports,
    /// Has deadlines, and uses private namespaces or hardly any ports.
    Aside,
}

struct Step {
    name: &'static str,
    lane: Lane,
    about: &'static str,
    run: fn(&Run, &mut Report),
}

/// The input of every step.
struct Run<'a> {
    workspace: &'a Workspace,
    plan: Plan,
    seed: u64,
    /// The simulator runs few seeds, the rigs few rounds, and each suite one client.
    is_quick: bool,
}

const fn step(name: &'static str, lane: Lane, about: &'static str, run: fn(&Run, &mut Report)) -> Step {
    Step { name, lane, about, run }
}

const STEPS: &[Step] = &[
    step("broker", Lane::Broker, "builds the broker", steps::broker),
    step("build", Lane::Build, "builds the simulator, the fault rigs and the tests", steps::build),
    step("sql-build", Lane::Build, "builds polylog-sql and its tests, without a warning", steps::sql_build),
    step("clippy", Lane::Build, "no warning in any target", steps::clippy),
    step("release", Lane::Build, "the broker compiles with the features of a user's build", steps::release),
    step("pure", Lane::Processor, "unit, property and script tests of the crates without a clock", steps::pure),
    step("sim", Lane::Processor, "simulator seeds and planted bugs", steps::sim),
    step("install", Lane::Ports, "installs the clients and MinIO under target/", steps::install),
    step("conformance", Lane::Ports, "real clients and bad input against the real broker", steps::conformance),
    step("it", Lane::Ports, "crates/polylog/tests/it, against the real broker", steps::it),
    step("torture", Lane::Ports, "kill -9 under load, and damage at rest", steps::torture),
    step("sql", Lane::Ports, "sql/polylog-sql/tests/it, and real clients against the real worker", steps::sql),
    step("container", Lane::Ports, "the container image, where a builder works", |run, report| {
        deploy::container(run.workspace, report)
    }),
    step("fuzz", Lane::Ports, "a short run of each fuzz target, where cargo-fuzz is installed", |run, report| {
        fuzz::step(run.workspace, run.seed, report)
    }),
    step("format", Lane::Aside, "cargo fmt --check", steps::format),
    step("tidy", Lane::Aside, "the repository's own rules", |run, report| tidy::run(run.workspace, report)),
    step("readme", Lane::Aside, "the shell blocks of README.md and docs/user/", steps::readme),
    step("deploy", Lane::Aside, "the files in deploy/, checked by their own tools", |run, report| {
        deploy::step(run.workspace, report)
    }),
    step("unit", Lane::Aside, "unit tests of the crates with a clock; --only unit includes `pure`", steps::unit),
    step("sql-pages", Lane::Aside, "the pages whose blocks need polylog-sql", steps::sql_pages),
];

/// Each step on the left brings the steps on the right.
const IMPLIED: &[(&str, &str)] = &[
    ("conformance", "broker install"),
    ("readme", "broker"),
    ("sql", "broker sql-build"),
    ("sql-pages", "broker sql-build"),
    ("deploy", "broker"),
    ("unit", "broker build pure"),
    ("it", "broker build"),
    ("sim", "broker build"),
    ("torture", "broker build"),
];

/// Runs the steps that `arguments` select, and returns whether all passed.
///
/// # Errors
/// An argument is unknown, or git cannot list the changes for `--quick`.
pub fn run(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    if arguments.iter().any(|word| word == "--list") {
        STEPS.iter().for_each(|step| println!("{:12} {}", step.name, step.about));
        return Ok(true);
    }
    let run = &Run::parse(workspace, arguments)?;
    counted(workspace.policy, |whole| {
        progress::say(&format!("seed {}, logs in {}", run.seed, workspace.scratch.display()));
        std::thread::scope(|scope| {
            let start = |lane| scope.spawn(move || run.lane(lane));
            let foreground = [Lane::Ports, Lane::Aside].map(start);
            whole.absorb(run.lane(Lane::Broker));
            for lane in [Lane::Build, Lane::Processor].map(start).into_iter().chain(foreground) {
                whole.absorb(lane.join().expect("a step panicked"));
            }
        });
        progress::say("all steps have ended");
    })
}

impl<'a> Run<'a> {
    fn parse(workspace: &'a Workspace, arguments: &[String]) -> Result<Run<'a>, String> {
        let mut run = Run { workspace, plan: Plan::default(), seed: SEED_DEFAULT, is_quick: false };
        let mut paths = Vec::new();
        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            match word.as_str() {
                "--only" => {
                    let selector = words.next().filter(|word| STEPS.iter().any(|step| step.name == step_of(word)));
                    run.plan.add(selector.ok_or("--only needs one of the steps that --list prints")?);
                }
                "--quick" => run.is_quick = true,
                "--seed" => {
                    run.seed = words.next().and_then(|word| word.parse().ok()).ok_or("--seed needs a number")?
                }
                path if run.is_quick && !path.starts_with('-') => paths.push(relative(workspace, path)?),
                other => {
                    let known = "--install, --list, --only STEP[:PART], --quick [PATH]..., --seed N";
                    return Err(format!("unknown argument {other:?} ({known})"));
                }
            }
        }
        if run.is_quick && (run.plan.is_empty() || !paths.is_empty()) {
            if paths.is_empty() {
                paths = changed_files(workspace).map_err(|why| format!("{why}\nName the paths: --quick PATH..."))?;
            }
            paths.iter().for_each(|path| run.plan.add_change(path));
            ["format", "tidy"].into_iter().for_each(|step| run.plan.add(step));
            println!("quick: {}", run.plan);
        } else if run.plan.is_empty() {
            STEPS.iter().for_each(|step| run.plan.add(step.name));
        }
        for (step, implied) in IMPLIED {
            if run.plan.has(step) {
                implied.split(' ').for_each(|step| run.plan.add(step));
            }
        }
        Ok(run)
    }

    fn lane(&self, lane: Lane) -> Report {
        if matches!(lane, Lane::Build | Lane::Processor)
            && let Err(why) = process::lower_thread_priority()
        {
            progress::say(&format!("a lane keeps the normal priority: {why}"));
        }
        let mut whole = Report::new(self.workspace.policy);
        for step in STEPS.iter().filter(|step| step.lane == lane && self.plan.has(step.name)) {
            progress::say(&format!("{:12} begins: {}", step.name, step.about));
            let began = Instant::now();
            let mut report = Report::new(self.workspace.policy);
            (step.run)(self, &mut report);
            progress::say(&format!("{:12} took {}: {}", step.name, minutes(began.elapsed()), report.last_line()));
            whole.absorb(report);
        }
        whole
    }
}

/// Turns a path from the command line into a path from the root.
fn relative(workspace: &Workspace, path: &str) -> Result<String, String> {
    let resolved = |path: &Path| path.canonicalize().map_err(|why| format!("{}: {why}", path.display()));
    let whole = resolved(path.as_ref())?;
    let inside =
        whole.strip_prefix(resolved(&workspace.root)?).map_err(|_| format!("{path} is outside the project"))?;
    Ok(inside.to_string_lossy().into_owned())
}

/// The uncommitted files. In a clean tree, the files of the last commit.
fn changed_files(workspace: &Workspace) -> Result<Vec<String>, String> {
    let mut files = workspace.git("diff --name-only --no-renames HEAD")?;
    files += &workspace.git("ls-files --others --exclude-standard")?;
    if files.is_empty() {
        files = workspace.git("show --name-only --no-renames --format=")?;
    }
    Ok(files.lines().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn steps_have_names_of_their_own_and_imply_only_steps() {
        let names: BTreeSet<&str> = STEPS.iter().map(|step| step.name).collect();
        assert_eq!(names.len(), STEPS.len());
        assert!(IMPLIED.iter().all(|(step, more)| more.split(' ').chain([*step]).all(|name| names.contains(name))));
    }
}
