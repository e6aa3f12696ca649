// SPDX-License-Identifier: Apache-2.0
//! Builds the distribution binary with link-time and profile-guided optimization.
//!
//! An instrumented build runs under `polylog-bench` for a few minutes, and the final build uses its profile. On 2 cores
//! this saves 12 to 21% of the CPU time per message and adds 7 to 21% throughput (`docs/internals/performance.md`).
//!
//! Later builds reuse the profile, so changed code is built without profile data. `--fresh` records a new one.
//!
//! Layout of `target/profiled/`: `counted/` (raw profiles), `counts.profdata` and the programs `polylog`
//! and `polylog-sql`. The worker is an ordinary release build.

use crate::arm;
use crate::process;
use crate::programs;
use crate::sql;
use crate::toolchain::{Architecture, Toolchain};
use crate::workspace::Workspace;
use std::path::{Path, PathBuf};
use std::process::Command;

const BUILD: &[&str] = &["build", "--profile", "dist", "--locked", "--package", "polylog"];
/// A sample of each kind of workload. None needs a peer or a third-party client.
const LOADS: [(&str, &[&str]); 4] = [
    ("amqp", &["confirmed-1k", "transient-16b", "fanout-100", "calls-direct", "calls-queue-8", "declare"]),
    ("kafka", &["bulk-128k", "crowd"]),
    ("mqtt", &["mqtt-qos", "mqtt-fanout", "mqtt-broadcast"]),
    ("rocketmq", &["send-lean"]),
];

/// `cargo xtask dist [--fresh | --target TARGET]`.
///
/// # Errors
/// An argument is unknown, or a toolchain program is missing.
pub fn command(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let (architecture, is_fresh) = match arguments {
        [] => (Architecture::HOST, false),
        [fresh] if fresh == "--fresh" => (Architecture::HOST, true),
        [option, target] if option == "--target" => (Architecture::of_target(target)?, false),
        _ => return Err("cargo xtask dist [--fresh | --target TARGET]".to_owned()),
    };
    let toolchain = Toolchain::find(workspace, architecture)?;
    if architecture != Architecture::HOST {
        let broker = build(workspace, &toolchain, is_fresh)?;
        return Ok(broker.inspect(|broker| println!("{}", broker.display())).is_some());
    }
    let Some(folder) = build_both(workspace, &toolchain, is_fresh)? else { return Ok(false) };
    println!("{}\n{}", folder.join("polylog").display(), folder.join("polylog-sql").display());
    Ok(true)
}

/// Like [`build`], but puts the SQL worker beside the broker, and returns their folder.
///
/// # Errors
/// See [`command`].
pub fn build_both(workspace: &Workspace, toolchain: &Toolchain, is_fresh: bool) -> Result<Option<PathBuf>, String> {
    let Some(broker) = build(workspace, toolchain, is_fresh)? else { return Ok(None) };
    let folder = broker.with_file_name("");
    Ok(sql::build_with(workspace, toolchain, "release", &folder)?.then_some(folder))
}

/// Like [`build_both`], but with the broker of `cargo build --release` and a worker without optimisation.
///
/// # Errors
/// Cargo cannot start, or the worker cannot be placed.
pub fn build_both_quickly(workspace: &Workspace, toolchain: &Toolchain) -> Result<Option<PathBuf>, String> {
    let mut command = programs::BROKER.command(workspace);
    toolchain.configure(&mut command, Vec::new());
    let folder = workspace.target.join(toolchain.architecture.target()).join("release");
    let is_built = process::pass_through(&mut command)? && sql::build_with(workspace, toolchain, "dev", &folder)?;
    Ok(is_built.then_some(folder))
}

/// Builds the broker. Returns `None` if cargo or the smoke test of a cross build failed and printed why.
///
/// # Errors
/// See [`command`].
pub fn build(workspace: &Workspace, toolchain: &Toolchain, is_fresh: bool) -> Result<Option<PathBuf>, String> {
    // A cross build has no recorded profile, because an emulator would distort the counts.
    if toolchain.architecture != Architecture::HOST {
        let Some(broker) = cargo_build(workspace, toolchain, &workspace.target, Vec::new())? else { return Ok(None) };
        return Ok(arm::test(workspace, &broker)?.then_some(broker));
    }
    let folder = workspace.target.join("profiled");
    let counts = folder.join("counts.profdata");
    if (is_fresh || !counts.is_file()) && !count(workspace, &folder, &counts)? {
        return Ok(None);
    }
    let flags = vec![format!("-Cprofile-use={}", counts.display())];
    let Some(built) = cargo_build(workspace, toolchain, &folder, flags)? else { return Ok(None) };
    let program = folder.join("polylog");
    std::fs::copy(&built, &program).map_err(|why| format!("{}: {why}", program.display()))?;
    Ok(Some(program))
}

fn count(workspace: &Workspace, folder: &Path, counts: &Path) -> Result<bool, String> {
    let merge = profdata(workspace)?;
    let written = folder.join("counted");
    let flags = vec![format!("-Cprofile-generate={}", written.display())];
    let Some(broker) = cargo_build(workspace, &Toolchain::HOST, folder, flags)? else { return Ok(false) };
    if !process::pass_through(&mut programs::BENCH.command(workspace))? {
        return Ok(false);
    }
    // Remove old profiles.
    let _ = std::fs::remove_dir_all(&written);
    for (protocol, rows) in LOADS {
        let only = rows.iter().flat_map(|row| ["--only", row]);
        let arguments: Vec<String> =
            [protocol, "--quick", "--alone"].into_iter().chain(only).map(str::to_owned).collect();
        if !process::pass_through(&mut programs::bench_command(workspace, &broker, &arguments))? {
            return Ok(false);
        }
    }
    process::pass_through(Command::new(merge).arg("merge").arg("-o").arg(counts).arg(&written))
}

fn cargo_build(
    workspace: &Workspace,
    toolchain: &Toolchain,
    folder: &Path,
    flags: Vec<String>,
) -> Result<Option<PathBuf>, String> {
    let mut command = workspace.cargo(BUILD);
    toolchain.configure(command.arg("--target-dir").arg(folder), flags);
    Ok(process::pass_through(&mut command)?.then(|| folder.join(toolchain.architecture.target()).join("dist/polylog")))
}

/// Finds an `llvm-profdata` of the compiler's own LLVM. Other versions cannot read the profiles.
fn profdata(workspace: &Workspace) -> Result<PathBuf, String> {
    let libraries =
        process::answer(Command::new("rustc").args(["--print", "target-libdir"]).current_dir(&workspace.root))?;
    let program = Path::new(libraries.trim()).with_file_name("bin").join("llvm-profdata");
    if program.is_file() {
        return Ok(program);
    }
    let mut install = Command::new("rustup");
    let is_there =
        process::pass_through(install.args(["component", "add", "llvm-tools"]).current_dir(&workspace.root))?;
    if !is_there || !program.is_file() {
        let plain = BUILD.join(" ");
        return Err(format!("{} is missing; `cargo {plain}` builds a slower broker without it", program.display()));
    }
    Ok(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_profiled_workloads_exist() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
        for (protocol, rows) in LOADS {
            let file = root.join("bench/src").join(protocol).join("workload.rs");
            let known = std::fs::read_to_string(&file).unwrap();
            for row in rows {
                assert!(known.contains(&format!("\"{row}")), "{row} is in no row of {}", file.display());
            }
        }
    }
}
