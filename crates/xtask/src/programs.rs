// SPDX-License-Identifier: Apache-2.0
//! Builds and runs the project's programs (broker, simulator, rigs, benchmarks) and installs missing cargo tools.
//!
//! The release builds are here. `checked.rs` has the build of the tests, and `dist.rs` the broker of the benchmarks.

use crate::missing::SystemProgram;
use crate::toolchain::Toolchain;
use crate::tools::{MINIO, NATS_SERVER};
use crate::workspace::Workspace;
use crate::{checked, conformance, dist, process, sql};
use std::path::{Path, PathBuf};
use std::process::Command;

const VALGRIND: SystemProgram = SystemProgram::new("valgrind", "valgrind");
pub const IP: SystemProgram = SystemProgram::new("ip", "iproute2");
const FAKETIME: SystemProgram = SystemProgram::new("faketime", "faketime");

/// A release build.
pub struct Build(&'static str);

/// The broker as a user builds it.
pub const BROKER: Build = Build("--package polylog");
/// The fault rigs.
pub const TORTURE: Build = Build("--package torture");
/// The benchmarks.
pub const BENCH: Build = Build("--package bench");
/// The simulator for long runs. Debug assertions are on in our crates only, so libraries need no rebuild.
const SIM: Build = Build(
    "--package sim --features planted \
     --config profile.release.debug-assertions=true --config profile.release.package.'*'.debug-assertions=false",
);

impl Build {
    /// The cargo command of this build.
    pub fn command(&self, workspace: &Workspace) -> Command {
        let mut command = workspace.cargo(&["build", "--release", "--locked"]);
        command.args(self.0.split_whitespace());
        command
    }
}

/// The build that a command tests.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Profile {
    /// The build of `cargo xtask test`.
    #[default]
    Checked,
    Release,
}

impl Profile {
    /// Separates `--release` from the other arguments.
    pub fn among(arguments: &[String]) -> (Profile, Vec<String>) {
        let rest: Vec<String> = arguments.iter().filter(|word| *word != "--release").cloned().collect();
        (if rest.len() < arguments.len() { Profile::Release } else { Profile::Checked }, rest)
    }

    /// Builds the broker quietly, and returns its path.
    ///
    /// # Errors
    /// The build failed.
    pub fn broker(self, workspace: &Workspace) -> Result<PathBuf, String> {
        if self == Profile::Checked {
            return checked::broker(workspace);
        }
        process::keep(&mut BROKER.command(workspace), &workspace.log("build release")).into_check()?;
        Ok(broker(workspace))
    }
}

/// The path of the release broker.
pub fn broker(workspace: &Workspace) -> PathBuf {
    workspace.program("release", "polylog")
}

/// The path of the built `polylog-bench`.
pub fn bench_program(workspace: &Workspace) -> PathBuf {
    workspace.program("release", "polylog-bench")
}

/// `cargo xtask sim [--release] ARGS`.
pub fn sim(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let (profile, arguments) = Profile::among(arguments);
    let (mut build, folder) = match profile {
        Profile::Checked => (checked::build(workspace, &checked::SIMULATOR)?, checked::PROFILE),
        Profile::Release => (SIM.command(workspace), "release"),
    };
    let mut sim = Command::new(workspace.program(folder, "polylog-sim"));
    Ok(process::pass_through(&mut build)? && process::pass_through(sim.args(arguments).current_dir(&workspace.root))?)
}

/// `cargo xtask bench ARGS`.
pub fn bench(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let mut server_option = None;
    match arguments.split_first() {
        Some((name, rest)) if name == "sql" => return bench_sql(workspace, rest),
        Some((name, rest)) if name == "import" => return bench_import(workspace, rest),
        // Not in the tool's variable: the broker would inherit that variable, and refuse it as an unknown setting.
        Some((name, _)) if name == "nats" => {
            let server = NATS_SERVER.program(workspace).map_err(|missing| missing.reason)?;
            server_option = Some(format!("--nats-server={}", server.display()));
        }
        _ => {}
    }
    if !process::pass_through(&mut BENCH.command(workspace))? {
        return Ok(false);
    }
    let broker = match arguments.first().map(String::as_str) {
        // `table` uses recorded results and needs no broker build.
        Some("table") => Some(broker(workspace)),
        // The distribution's code follows a recorded profile, so its counts would not repeat.
        Some("cost") => {
            VALGRIND.find(workspace).map_err(|missing| missing.reason)?;
            clean_broker(workspace)?
        }
        _ => dist::build(workspace, &Toolchain::HOST, false)?,
    };
    let Some(broker) = broker else { return Ok(false) };
    process::pass_through(bench_command(workspace, &broker, arguments).args(server_option))
}

/// The benchmark of SQL is a Python program, because its peers and clients are those of `conformance/sql`.
fn bench_sql(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let python = conformance::python_environment(workspace, "sql", "requirements").map_err(|missing| missing.reason)?;
    let mut command = Command::new(python);
    command.args(["-u", "bench/sql/run.py"]).args(arguments).current_dir(&workspace.root);
    match conformance::installed_client(workspace, "sql", "flink") {
        Ok(folder) => {
            command.arg("--flink").arg(folder);
        }
        Err(missing) => println!("Flink is not available, because {}", missing.reason),
    }
    println!("building the broker and polylog-sql in release");
    command.arg("--polylog").arg(sql::broker(workspace, Profile::Release)?);
    process::pass_through(command.arg("--scratch").arg(workspace.scratch.join("bench-sql")))
}

/// Like [`bench_sql`], with the peers and clients of `conformance/kafka`.
fn bench_import(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let python = conformance::python_environment(workspace, "kafka", "requirements").map_err(|it| it.reason)?;
    let mut command = Command::new(python);
    command.args(["-u", "bench/import/run.py"]).args(arguments).current_dir(&workspace.root);
    command.env("PYTHONPATH", "conformance:conformance/kafka");
    for peer in ["apache-kafka", "connect"] {
        let folder = conformance::installed_client(workspace, "kafka", peer).map_err(|missing| missing.reason)?;
        command.arg(format!("--{peer}")).arg(folder);
    }
    let Some(broker) = clean_broker(workspace)? else { return Ok(false) };
    process::pass_through(
        command.arg("--polylog").arg(broker).arg("--scratch").arg(workspace.scratch.join("bench-import")),
    )
}

/// `cargo xtask torture ARGS`. `--planted BUG` builds the broker in a separate directory, so the normal binary stays
/// free of planted bugs.
pub fn torture(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    if !process::pass_through(&mut TORTURE.command(workspace))? {
        return Ok(false);
    }
    let needed: &[SystemProgram] = match arguments.first().map(String::as_str) {
        Some("replicated") => &[IP, FAKETIME],
        _ if is_cluster_soak(arguments) => &[IP],
        _ => &[],
    };
    for program in needed {
        program.find(workspace).map_err(|missing| missing.reason)?;
    }
    let is_planted = arguments.iter().any(|word| word == "--planted" || word.starts_with("--planted="));
    let broker = match arguments.first().map(String::as_str) {
        Some("table") => Some(broker(workspace)),
        _ if is_cluster_soak(arguments) => Some(sql::broker(workspace, Profile::Release)?),
        // The checked broker has the planted bugs too, and the full test run shows that it is fast enough for this rig.
        Some("replicated") if is_planted => Some(checked::broker(workspace)?),
        _ if is_planted => planted_broker(workspace)?,
        _ => clean_broker(workspace)?,
    };
    broker.map_or(Ok(false), |broker| process::pass_through(&mut torture_command(workspace, &broker, arguments)))
}

/// That rig also needs the SQL worker, and a bucket for its table.
fn is_cluster_soak(arguments: &[String]) -> bool {
    arguments.first().is_some_and(|rig| rig == "soak") && arguments.iter().any(|word| word == "--replicated")
}

/// `cargo xtask peer NAME ARGS`: runs another broker in the foreground, using its script in `bench/peers/`.
pub fn peer(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let Some((name, rest)) = arguments.split_first() else { return Err("expected a peer name (rabbitmq)".to_string()) };
    let script = workspace.root.join("bench").join("peers").join(format!("{name}.sh"));
    if !script.is_file() {
        return Err(format!("unknown peer {name:?} (rabbitmq)"));
    }
    process::pass_through(Command::new(script).args(rest))
}

/// A `polylog-bench` command for the given broker binary.
pub fn bench_command(workspace: &Workspace, broker: &Path, arguments: &[String]) -> Command {
    rig_command(workspace, &bench_program(workspace), broker, arguments)
}

/// A `polylog-torture` command for the given broker binary.
pub fn torture_command(workspace: &Workspace, broker: &Path, arguments: &[String]) -> Command {
    rig_command(workspace, &workspace.program("release", "polylog-torture"), broker, arguments)
}

fn rig_command(workspace: &Workspace, program: &Path, broker: &Path, arguments: &[String]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).arg("--polylog").arg(broker).current_dir(&workspace.root);
    if arguments
        .first()
        .is_some_and(|word| word.contains("bucket") || word == "sustained" || is_cluster_soak(arguments))
        && let Err(missing) = MINIO.offer(workspace, &mut command)
    {
        println!("MinIO is not available, because {}", missing.reason);
    }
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

/// Installs a cargo tool under `target`, unless it is already available.
///
/// # Errors
/// Cargo's output.
pub fn install(workspace: &Workspace, tool: &str) -> Result<(), String> {
    let place = tools(workspace);
    if process::which(tool).is_some() || place.join("bin").join(tool).is_file() {
        return Ok(());
    }
    println!("installing {tool}");
    let mut command = workspace.cargo(&["install", "--quiet", "--locked", tool, "--root"]);
    if process::pass_through(command.arg(&place))? { Ok(()) } else { Err(format!("{tool} could not be installed")) }
}

/// Adds the tools from [`install`] to a command's `PATH`.
pub fn with_installed(workspace: &Workspace, command: &mut Command) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain([tools(workspace).join("bin")]);
    // Joining fails only if a directory name contains a colon. PATH then stays unchanged.
    if let Ok(path) = std::env::join_paths(folders) {
        command.env("PATH", path);
    }
}

fn tools(workspace: &Workspace) -> PathBuf {
    workspace.target.join("tools")
}
