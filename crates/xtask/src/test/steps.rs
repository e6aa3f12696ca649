// SPDX-License-Identifier: Apache-2.0
//! The steps of `cargo xtask test` that have no command of their own.

use super::{Run, Scope, libtest};
use crate::checked::{self, Built, PROFILE, TestProgram};
use crate::conformance::{Selection, Suite};
use crate::missing::{Missing, Remedy, SystemProgram};
use crate::programs::{IP, Profile};
use crate::readme::Programs;
use crate::report::Report;
use crate::tools::{GARAGE, MINIO, SEAWEEDFS, VERSITYGW};
use crate::workspace::Workspace;
use crate::{conformance, process, readme, seeds, sql};
use std::process::Command;

/// Every run but `--full` divides seeds and rounds by this number.
const SHORT_DIVISOR: u32 = 10;
/// These crates use no clock either, but have no `clippy.toml` that forbids one.
const PURE_WITHOUT_FENCE: [&str; 3] = ["checker", "sim", "specs"];

pub fn broker(run: &Run, report: &mut Report) {
    report.check("broker", checked::broker(run.workspace).map(drop));
}

pub fn build(run: &Run, report: &mut Report) {
    report.check("build", run.built_simulator());
}

pub fn format(Run { workspace, .. }: &Run, report: &mut Report) {
    if report.needs("format", component(workspace, "fmt", "rustup component add rustfmt")).is_some() {
        let kept = process::keep(&mut workspace.cargo(&["fmt", "--all", "--check"]), &workspace.log("format"));
        report.check("format", kept.into_check());
        let kept = process::keep(&mut sql::cargo(workspace, &["fmt", "--check"]), &workspace.log("format sql"));
        report.check("format sql", kept.into_check());
    }
}

/// The build of the tests has run clippy already. [`release`] lints the code that no test compiles.
pub fn clippy(Run { workspace, .. }: &Run, report: &mut Report) {
    if report.needs("clippy", component(workspace, "clippy", "rustup component add clippy")).is_some() {
        report.check("clippy", checked::all_targets(workspace).and_then(Built::deny_warnings));
    }
}

fn component(workspace: &Workspace, verb: &str, remedy: &'static str) -> Result<String, Missing> {
    process::answer(&mut workspace.cargo(&[verb, "--version"]))
        .map_err(|_| Missing::absent(format!("`cargo {verb}` is not installed")).mended_by(Remedy::Command(remedy)))
}

/// A workflow runs only `cargo xtask`, so a developer can repeat each of its steps.
pub fn workflows(Run { workspace, .. }: &Run, report: &mut Report) {
    let Some(actionlint) = report.needs("workflows", crate::tools::ACTIONLINT.program(workspace)) else { return };
    let check = || {
        for file in workspace.files()?.iter().filter(|file| file.starts_with(".github/workflows/")) {
            let text = workspace.read(file)?;
            if let Some(line) = text.lines().find(|line| line.contains(" run: ") && !line.contains("run: cargo xtask "))
            {
                return Err(format!("{file}: `{}` belongs into xtask", line.trim()));
            }
            let mut command = Command::new(&actionlint);
            process::keep(command.arg(file).current_dir(&workspace.root), &workspace.log("workflows")).into_check()?;
        }
        Ok(())
    };
    report.check("workflows", check());
}

/// Lints what `cargo run --release` builds: the default package, its own features alone, and no assertions.
pub fn release(Run { workspace, .. }: &Run, report: &mut Report) {
    let (verb, lints) =
        if checked::has_clippy() { ("clippy", &["--", "-D", "warnings"][..]) } else { ("check", &[][..]) };
    let mut command = workspace.cargo(&[verb, "--locked", "--bin=polylog", "--profile", PROFILE]);
    // The libraries keep their assertions, so that the checked build's macros and build scripts still apply.
    for setting in ["debug-assertions=false", "package.'*'.debug-assertions=true"] {
        command.arg("--config").arg(format!("profile.{PROFILE}.{setting}"));
    }
    report.check("release", checked::compile(workspace, "release", command.args(lints)).into_check());
}

pub fn pure(run: &Run, report: &mut Report) {
    let is_selected = |package: &str| run.plan.has_part("unit", package) || !run.plan.has("unit");
    for test in tests(run.built_tests(), report).iter().filter(|test| is_pure(test) && is_selected(test.package())) {
        libtest::run(run.workspace, test, &mut seeded(run, test), report);
    }
}

pub fn unit(run: &Run, report: &mut Report) {
    let is_selected = |test: &TestProgram| !is_pure(test) && !is_it(test) && run.plan.has_part("unit", test.package());
    for test in tests(run.built_tests(), report).iter().filter(|test| is_selected(test)) {
        libtest::run(run.workspace, test, &mut with_store(run, test, report), report);
    }
    report.check("no test hides in a docstring", no_doctests(run.workspace));
}

pub fn it(run: &Run, report: &mut Report) {
    if let Err(missing) = SystemProgram::new("strace", "strace").find(run.workspace) {
        report.missing("the tests of directory syncs", missing);
    }
    for test in tests(run.built_tests(), report).iter().filter(|test| is_it(test)) {
        let mut command = with_store(run, test, report);
        command.args(run.plan.parts("it").iter().map(|folder| format!("{}::", folder.replace('-', "_"))));
        libtest::run(run.workspace, test, &mut command, report);
    }
}

/// `cargo xtask stores`: runs the tests of buckets against SeaweedFS and versitygw, and the refusal of Garage.
/// The table of damage, which brings its own store, runs here too, and so does the whole table of rollbacks.
pub fn other_stores(workspace: &Workspace, whole: &mut Report) {
    let sound = ["bucket", "tier", "cluster", "a_real_store", "--skip", "garage"];
    for (server, filters) in [
        (SEAWEEDFS, &sound[..]),
        (VERSITYGW, &sound[..]),
        (VERSITYGW, &["--ignored", "rollbacks::"]),
        (GARAGE, &["--ignored", "garage", "damage::"]),
    ] {
        let mut report = Report::new(workspace.policy);
        for test in tests(checked::everything(workspace), &mut report).iter().filter(|test| uses_store(test)) {
            let mut command = libtest::command(test);
            if report.needs(server.name, server.offer(workspace, command.args(filters))).is_some() {
                libtest::run(workspace, test, &mut command, &mut report);
            }
        }
        if report.passed == 0 && report.clean() && !report.has_skips() {
            report.fail(server.name, "no test was run");
        }
        whole.absorb(report);
    }
}

/// The test programs of a build. A failed build gives none.
fn tests(built: Result<Vec<TestProgram>, String>, report: &mut Report) -> Vec<TestProgram> {
    let built = built.and_then(|tests| match tests.iter().any(is_it) {
        true => Ok(tests),
        false => Err("cargo named no test program for crates/polylog/tests/it".to_owned()),
    });
    built.map_err(|why| report.fail("tests", &why)).unwrap_or_default()
}

fn seeded(run: &Run, test: &TestProgram) -> Command {
    let mut command = libtest::command(test);
    command.env("PROPTEST_RNG_SEED", run.seed.to_string());
    command
}

fn with_store(run: &Run, test: &TestProgram, report: &mut Report) -> Command {
    let mut command = seeded(run, test);
    if run.scope == Scope::Default {
        command.env(MINIO.variable(), "");
    } else if uses_store(test) {
        report.needs(&format!("{}: the tests of buckets", test.package()), MINIO.offer(run.workspace, &mut command));
    }
    command
}

fn uses_store(test: &TestProgram) -> bool {
    is_it(test) || test.package() == "s3"
}

/// True if the tests cannot miss a deadline, because their crate has no clock.
fn is_pure(test: &TestProgram) -> bool {
    test.folder.join("clippy.toml").exists() || PURE_WITHOUT_FENCE.contains(&test.package())
}

fn is_it(test: &TestProgram) -> bool {
    test.package() == "polylog" && test.target == "it"
}

/// Cargo compiles no program for the examples in docstrings, so no step would run them.
fn no_doctests(workspace: &Workspace) -> Result<(), String> {
    let list = |value: &serde_json::Value| value.as_array().cloned().unwrap_or_default();
    let ours = list(&workspace.metadata["packages"]).into_iter().filter(|package| package["source"].is_null());
    match ours.flat_map(|package| list(&package["targets"])).find(|target| target["doctest"] == true) {
        Some(target) => Err(format!("the library {} needs `doctest = false`", target["name"])),
        None => Ok(()),
    }
}

pub fn install(run: &Run, _: &mut Report) {
    let includes = |suite: &Suite| if suite.needs_worker { run.plan.has("sql") } else { is_plain_suite(run, suite) };
    conformance::install_clients(run.workspace, &Selection { includes: &includes, has_one_client: !run.is_full() });
}

pub fn conformance(run: &Run, report: &mut Report) {
    let selection = Selection { includes: &|suite| is_plain_suite(run, suite), has_one_client: !run.is_full() };
    conformance::step(run.workspace, &selection, report);
}

fn is_plain_suite(run: &Run, suite: &Suite) -> bool {
    !suite.needs_worker && run.plan.has_part("conformance", &suite.name)
}

pub fn sql_build(run: &Run, report: &mut Report) {
    report.check("sql-build", sql::checked(run.workspace).and_then(Built::deny_warnings));
}

pub fn sql(run: &Run, report: &mut Report) {
    let (broker, built) =
        match sql::broker(run.workspace, Profile::Checked).and_then(|it| Ok((it, sql::checked(run.workspace)?))) {
            Ok(programs) => programs,
            Err(why) => return report.fail("sql", &why),
        };
    if built.tests.is_empty() {
        report.fail("sql", "cargo named no test program for sql/");
    }
    let seeds = format!("{}..{}", run.seed.saturating_sub(1), run.seed.max(1));
    for test in &built.tests {
        libtest::run(run.workspace, test, seeded(run, test).env("POLYLOG", &broker).env("SQL_SEEDS", &seeds), report);
    }
    let selection = Selection { includes: &|suite| suite.needs_worker, has_one_client: !run.is_full() };
    conformance::step(run.workspace, &selection, report);
    conformance::worker_cases(run.workspace, report);
}

/// Without the step `sql-pages`, a page with SQL runs here, up to its first block that needs the worker.
pub fn readme(run: &Run, report: &mut Report) {
    let is_left = |needs_worker: bool| needs_worker && run.plan.has("sql-pages");
    let includes = |page: &str, needs_worker| run.plan.has_part("readme", page) && !is_left(needs_worker);
    readme::step(
        run.workspace,
        Programs { profile: Profile::Checked, has_worker: false, has_slow_pages: false },
        &includes,
        report,
    );
}

pub fn sql_pages(run: &Run, report: &mut Report) {
    let programs = Programs { profile: Profile::Checked, has_worker: true, has_slow_pages: false };
    readme::step(run.workspace, programs, &|_, needs_worker| needs_worker, report);
}

fn scaled(run: &Run, count: u32) -> u32 {
    if run.is_full() { count } else { count.div_ceil(SHORT_DIVISOR) }
}

pub fn sim(run: &Run, report: &mut Report) {
    let Run { workspace, plan, seed, .. } = run;
    let program = || Command::new(workspace.program(PROFILE, "polylog-sim"));
    let with_seeds = |name: &str| Ok((name.to_owned(), seeds::in_full_run(name)?));
    let names = run.built_simulator().and_then(|()| process::answer(program().arg("--list")));
    let scenarios: Vec<_> = match names.and_then(|names| names.trim().split(", ").map(with_seeds).collect()) {
        Ok(scenarios) => scenarios,
        Err(why) => return report.fail("sim", &why),
    };
    let mut check = |title: &str, arguments: &str| {
        let kept = process::keep(program().args(arguments.split(' ')), &workspace.log(&format!("sim {title}")));
        report.check(&format!("sim {arguments}"), kept.into_check());
    };
    // The planted bugs use one processor, so they come first, while other lanes have work for the other processors.
    if plan.has_part("sim", "planted") && run.is_full() {
        check("planted", "--planted --once");
    }
    for (scenario, counts) in scenarios.into_iter().filter(|(scenario, _)| plan.has_part("sim", scenario)) {
        for (shards, seeds) in (1..).zip(counts) {
            let arguments = format!("{scenario} --shards {shards} --seeds {} --from {seed}", scaled(run, seeds));
            check(&format!("{scenario} {shards}"), &arguments);
        }
    }
}

/// Each rig with its option for the amount of work.
const RIGS: [(&str, &str, u32); 6] = [
    ("kill", "--rounds", 10),
    ("kill-rocketmq", "--rounds", 8),
    ("kill-mqtt", "--rounds", 8),
    ("bucket", "--unrecorded --only outage,standby,upgrade,cluster --percent", 2),
    ("replicated", "--short --rounds", 1),
    ("rot", "--count", 60),
];

pub fn torture(run: &Run, report: &mut Report) {
    let Run { workspace, plan, seed, .. } = run;
    let broker = match checked::everything(workspace).and_then(|_| checked::broker(workspace)) {
        Ok(broker) => broker,
        Err(why) => return report.fail("torture", &why),
    };
    for (rig, option, amount) in RIGS.into_iter().filter(|(rig, ..)| plan.has_part("torture", rig)) {
        let name = format!("torture {rig}");
        let mut command = Command::new(workspace.program(PROFILE, "polylog-torture"));
        command.args(format!("{rig} {option} {} --seed={seed}", scaled(run, amount)).split(' '));
        command.arg("--polylog").arg(&broker).current_dir(&workspace.root);
        if rig == "bucket" && report.needs(&name, MINIO.offer(workspace, &mut command)).is_none() {
            continue;
        }
        if rig == "replicated" && report.needs(&name, IP.find(workspace)).is_none() {
            continue;
        }
        let ran = process::keep(&mut command, &workspace.log(&name));
        match ran.output.lines().find_map(|line| line.strip_prefix("skipped: ")?.split_once(", because ")) {
            Some((_, reason)) if ran.ok => report.missing(&name, Missing::optional(reason)),
            _ => report.check(&name, ran.into_check()),
        }
    }
}
