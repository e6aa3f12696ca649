// SPDX-License-Identifier: Apache-2.0
//! Builds and runs the project's programs (broker, simulator, load generator) and installs missing cargo tools.
//!
//! All three programs use the `release` profile, so their libraries compile once. Benchmarks use `dist.rs` instead.

use crate::dist;
use crate::process;
use crate::workspace::Workspace;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// A cargo build that runs at most once in this process.
///
/// Even a build with nothing to do takes cargo's directory lock, and would wait for the other test lane's compiler.
pub struct Build {
    name: &'static str,
    arguments: &'static str,
    outcome: OnceLock<Result<(), String>>,
}

/// The broker as a user builds it.
pub static BROKER: Build = Build::new("broker", "build --release --package node");
/// The load generator and the torture rigs.
pub static BENCH: Build = Build::new("bench", "build --release --package bench");
/// The simulator with its planted bugs. Debug assertions are on in our crates only, so libraries need no rebuild.
pub static SIM: Build = Build::new(
    "sim",
    "build --release --package sim --features planted \
     --config profile.release.debug-assertions=true --config profile.release.package.'*'.debug-assertions=false",
);
/// The test programs and the debug broker.
pub static TESTS: Build = Build::new("tests", "test --workspace --no-run");

impl Build {
    const fn new(name: &'static str, arguments: &'static str) -> Build {
        Build { name, arguments, outcome: OnceLock::new() }
    }

    /// The cargo command of this build.
    pub fn command(&self, workspace: &Workspace) -> Command {
        workspace.cargo(&self.arguments.split(' ').chain(["--locked"]).collect::<Vec<_>>())
    }

    /// Builds quietly, or waits for the lane that is building already.
    ///
    /// # Errors
    /// Cargo's output.
    pub fn ensure(&self, workspace: &Workspace) -> Result<(), String> {
        let log = workspace.log(&format!("{} build", self.name));
        self.outcome.get_or_init(|| process::keep(&mut self.command(workspace), &log, |_| {}).into_check()).clone()
    }
}

/// Where the broker is once built.
pub fn broker(workspace: &Workspace) -> PathBuf {
    workspace.program("release", "polylog")
}

/// Where `polylog-bench` is once built.
pub fn bench_program(workspace: &Workspace) -> PathBuf {
    workspace.program("release", "polylog-bench")
}

/// Where the simulator is once built.
pub fn sim_program(workspace: &Workspace) -> PathBuf {
    workspace.program("release", "polylog-sim")
}

/// `cargo xtask sim ARGS`.
pub fn sim(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    if !process::pass_through(&mut SIM.command(workspace))? {
        return Ok(false);
    }
    process::pass_through(Command::new(sim_program(workspace)).args(arguments).current_dir(&workspace.root))
}

/// `cargo xtask bench ARGS`.
pub fn bench(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    // The tables are made of what was measured before.
    let is_table = arguments.first().is_some_and(|word| word == "table");
    with_bench(
        workspace,
        arguments,
        || if is_table { Ok(Some(broker(workspace))) } else { dist::build(workspace, false) },
    )
}

/// `cargo xtask torture ARGS`. With `--planted BUG` the broker is built with its bugs, in a folder of its own, so that the one that is kept stays clean.
pub fn torture(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let planted = arguments.iter().any(|word| word == "--planted" || word.starts_with("--planted="));
    with_bench(workspace, arguments, || if planted { planted_broker(workspace) } else { clean_broker(workspace) })
}

fn with_bench(
    workspace: &Workspace,
    arguments: &[String],
    broker: impl FnOnce() -> Result<Option<PathBuf>, String>,
) -> Result<bool, String> {
    if !process::pass_through(&mut BENCH.command(workspace))? {
        return Ok(false);
    }
    let Some(broker) = broker()? else { return Ok(false) };
    process::pass_through(&mut bench_command(workspace, &broker, arguments))
}

/// `cargo xtask peer NAME ARGS`: another broker in the foreground, by its script in `bench/peers/`.
pub fn peer(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let Some((name, rest)) = arguments.split_first() else { return Err("which peer? (rabbitmq)".to_string()) };
    let script = workspace.root.join("bench").join("peers").join(format!("{name}.sh"));
    if !script.is_file() {
        return Err(format!("no peer is called {name:?} (rabbitmq)"));
    }
    process::pass_through(Command::new(script).args(rest))
}

/// `polylog-bench` told where the broker is.
pub fn bench_command(workspace: &Workspace, broker: &Path, arguments: &[String]) -> Command {
    let mut command = Command::new(bench_program(workspace));
    command.args(arguments).arg("--polylog").arg(broker).current_dir(&workspace.root);
    command
}

fn clean_broker(workspace: &Workspace) -> Result<Option<PathBuf>, String> {
    Ok(process::pass_through(&mut BROKER.command(workspace))?.then(|| broker(workspace)))
}

fn planted_broker(workspace: &Workspace) -> Result<Option<PathBuf>, String> {
    let target = workspace.target.join("planted");
    let mut build = BROKER.command(workspace);
    build.args(["--features", "planted", "--target-dir"]).arg(&target);
    Ok(process::pass_through(&mut build)?.then(|| target.join("release").join("polylog")))
}

/// A tool of cargo's, installed below `target` where the machine has none.
///
/// # Errors
/// What cargo said.
pub fn install(workspace: &Workspace, tool: &str) -> Result<(), String> {
    let place = tools(workspace);
    if process::which(tool).is_some() || place.join("bin").join(tool).is_file() {
        return Ok(());
    }
    println!("installing {tool}");
    let mut command = workspace.cargo(&["install", "--quiet", "--locked", tool, "--root"]);
    if process::pass_through(command.arg(&place))? { Ok(()) } else { Err(format!("{tool} could not be installed")) }
}

/// A command that finds what [`install`] has installed.
pub fn with_installed(workspace: &Workspace, command: &mut Command) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain([tools(workspace).join("bin")]);
    // Only a folder with a colon in its name cannot be joined; then what is in PATH is all there is.
    if let Ok(path) = std::env::join_paths(folders) {
        command.env("PATH", path);
    }
}

fn tools(workspace: &Workspace) -> PathBuf {
    workspace.target.join("tools")
}
