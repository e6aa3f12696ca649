// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask fuzz`: runs each fuzz target for a fixed time.
//!
//! `fuzz/` is a separate workspace, because only it may require unstable compiler flags and `cargo-fuzz`. This command
//! installs `cargo-fuzz`. `cargo xtask test` skips fuzzing instead, since the installation takes minutes.
//!
//! `RUSTC_BOOTSTRAP` lets the project's own toolchain accept the sanitizer's flags. A machine's nightly toolchain can
//! be older than our `rust-version`, and would then refuse to build the crates.

use crate::missing::Missing;
use crate::process;
use crate::programs;
use crate::report::{Report, counted};
use crate::workspace::Workspace;
use std::process::Command;

/// Default run time per target.
const SECONDS_DEFAULT: u64 = 60;

/// Seconds a target gets inside `cargo xtask test`.
const SECONDS_IN_TEST: u64 = 10;

/// The step of `cargo xtask test`.
pub fn step(workspace: &Workspace, seed: u64, report: &mut Report) {
    match workspace.read("fuzz/Cargo.toml") {
        Ok(manifest) => run(workspace, SECONDS_IN_TEST, Some(seed), &names(&manifest), report),
        Err(why) => report.fail("fuzz", &why),
    }
}

/// `cargo xtask fuzz`.
pub fn command(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let mut seconds = SECONDS_DEFAULT;
    let mut targets = Vec::new();
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        if word == "--seconds" {
            let number = words.next().ok_or("--seconds needs a number")?;
            seconds = number.parse().map_err(|_| format!("{number:?} is not a number of seconds"))?;
        } else {
            targets.push(word.clone());
        }
    }
    let known = names(&workspace.read("fuzz/Cargo.toml")?);
    if let Some(other) = targets.iter().find(|target| !known.contains(target)) {
        return Err(format!("unknown argument {other:?} (--seconds N, {})", known.join(", ")));
    }
    if targets.is_empty() {
        targets = known;
    }
    programs::install(workspace, "cargo-fuzz")?;
    counted(workspace.policy, |report| run(workspace, seconds, None, &targets, report))
}

fn run(workspace: &Workspace, seconds: u64, seed: Option<u64>, targets: &[String], report: &mut Report) {
    let missing = missing_tool(workspace);
    for target in targets {
        let name = format!("fuzz {target}");
        if let Some(missing) = &missing {
            report.missing(&name, missing.clone());
            continue;
        }
        // corpus/seeds is committed and read-only. New inputs go to corpus/found.
        let found = format!("fuzz/corpus/found/{target}");
        if let Err(why) = std::fs::create_dir_all(workspace.root.join(&found)) {
            report.fail(&name, &why.to_string());
            continue;
        }
        let mut command = Command::new("cargo");
        command
            .args(["fuzz", "run", target, &found, &format!("fuzz/corpus/seeds/{target}"), "--"])
            .args([format!("-max_total_time={seconds}"), "-rss_limit_mb=2048".to_string(), "-timeout=20".to_string()])
            .args(seed.map(|seed| format!("-seed={seed}")))
            .env("RUSTC_BOOTSTRAP", "1")
            .current_dir(&workspace.root);
        programs::with_installed(workspace, &mut command);
        let kept = process::keep(&mut command, &workspace.log(&name));
        report.check(&name, kept.into_check());
    }
}

/// Why the targets cannot run here, if they cannot.
fn missing_tool(workspace: &Workspace) -> Option<Missing> {
    let mut cargo = Command::new("cargo");
    programs::with_installed(workspace, cargo.args(["fuzz", "--version"]));
    process::answer(&mut cargo).is_err().then(|| Missing::optional("cargo-fuzz is not installed (cargo xtask fuzz)"))
}

/// The targets named in the fuzz workspace's manifest.
fn names(manifest: &str) -> Vec<String> {
    let mut in_bin = false;
    let mut names = Vec::new();
    for line in manifest.lines().map(str::trim) {
        if line.starts_with('[') {
            in_bin = line == "[[bin]]";
        } else if in_bin && let Some(value) = line.strip_prefix("name = ") {
            names.push(value.trim_matches('"').to_string());
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_read_from_the_manifest() {
        let manifest = "[package]\nname = \"fuzz\"\n[[bin]]\nname = \"one\"\npath = \"x\"\n\n[[bin]]\nname = \"two\"\n";
        assert_eq!(names(manifest), ["one", "two"]);
    }
}
