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
use crate::workspace::Workspace;
use std::ffi::OsString;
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
    let is_fresh = match arguments {
        [] => false,
        [fresh] if fresh == "--fresh" => true,
        [option, target] if option == "--target" && *target == host(workspace)? => false,
        [option, target] if option == "--target" && target == arm::TARGET => return arm::command(workspace, BUILD),
        _ => return Err(format!("cargo xtask dist [--fresh | --target {}]", arm::TARGET)),
    };
    let Some(broker) = build(workspace, is_fresh)? else { return Ok(false) };
    let is_built = sql::build_into(workspace, "release", &[workspace.target.join("profiled")])?;
    if is_built {
        println!("{}\n{}", broker.display(), broker.with_file_name("polylog-sql").display());
    }
    Ok(is_built)
}

/// Builds the program. Returns `None` if cargo failed and printed why.
///
/// # Errors
/// See [`command`].
pub fn build(workspace: &Workspace, is_fresh: bool) -> Result<Option<PathBuf>, String> {
    let folder = workspace.target.join("profiled");
    let counts = folder.join("counts.profdata");
    if (is_fresh || !counts.is_file()) && !count(workspace, &folder, &counts)? {
        return Ok(None);
    }
    let Some(built) = cargo_build(workspace, &folder, "-Cprofile-use=", &counts)? else { return Ok(None) };
    let program = folder.join("polylog");
    std::fs::copy(&built, &program).map_err(|why| format!("{}: {why}", program.display()))?;
    Ok(Some(program))
}

fn count(workspace: &Workspace, folder: &Path, counts: &Path) -> Result<bool, String> {
    let merge = profdata(workspace)?;
    let written = folder.join("counted");
    let Some(broker) = cargo_build(workspace, folder, "-Cprofile-generate=", &written)? else { return Ok(false) };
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

/// Applies `flag` to the broker but not to build scripts, which requires an explicit `--target`.
fn cargo_build(workspace: &Workspace, folder: &Path, flag: &str, path: &Path) -> Result<Option<PathBuf>, String> {
    let host = host(workspace)?;
    let mut flags = OsString::from(flag);
    flags.push(path);
    let mut command = workspace.cargo(BUILD);
    command.args(["--target", &host, "--target-dir"]).arg(folder).env("CARGO_ENCODED_RUSTFLAGS", flags);
    Ok(process::pass_through(&mut command)?.then(|| folder.join(&host).join("dist").join("polylog")))
}

fn host(workspace: &Workspace) -> Result<String, String> {
    let version = process::answer(Command::new("rustc").arg("-vV").current_dir(&workspace.root))?;
    let host = version.lines().find_map(|line| line.strip_prefix("host: "));
    host.map(str::to_owned).ok_or_else(|| format!("rustc names no host: {version}"))
}

/// Finds the toolchain's `llvm-profdata`. Other versions cannot read the profiles.
fn profdata(workspace: &Workspace) -> Result<PathBuf, String> {
    let libraries =
        process::answer(Command::new("rustc").args(["--print", "target-libdir"]).current_dir(&workspace.root))?;
    let program = Path::new(libraries.trim()).with_file_name("bin").join("llvm-profdata");
    if !program.is_file() {
        let mut install = Command::new("rustup");
        let is_there =
            process::pass_through(install.args(["component", "add", "llvm-tools"]).current_dir(&workspace.root))?;
        if !is_there || !program.is_file() {
            let plain = BUILD.join(" ");
            return Err(format!("{} is missing; `cargo {plain}` builds a slower broker without it", program.display()));
        }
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
