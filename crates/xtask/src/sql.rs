// SPDX-License-Identifier: Apache-2.0
//! Builds `polylog-sql` from its own workspace in `sql/`, and puts the worker beside a broker.
//!
//! Invariant: the checked broker has no worker beside it, so only the checks of SQL start one, or wait for its build.
//! The checks of SQL get both programs in `target/checked/with-sql/`.

use crate::checked::{self, Built};
use crate::process;
use crate::programs::Profile;
use crate::toolchain::Toolchain;
use crate::workspace::Workspace;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

pub const FOLDER: &str = "sql";
const WORKER: &str = "polylog-sql";

/// `cargo xtask sql [--debug]`.
///
/// # Errors
/// An argument is unknown, or the worker cannot be placed.
pub fn command(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let profile = match arguments {
        [] => "release",
        [debug] if debug == "--debug" => "dev",
        _ => return Err("cargo xtask sql [--debug]".to_owned()),
    };
    // `cargo run` and `cargo run --release` start brokers from different folders.
    let folders = ["release", "debug"].map(|folder| workspace.target.join(folder));
    let is_built = build_into(workspace, profile, &folders)?;
    if is_built {
        println!("{}\nA running broker starts the worker within seconds.", folders[0].join(WORKER).display());
    }
    Ok(is_built)
}

/// Builds the worker with cargo's `profile`, and puts it into each folder. False if cargo failed and printed why.
///
/// # Errors
/// The worker cannot be placed.
fn build_into(workspace: &Workspace, profile: &str, folders: &[PathBuf]) -> Result<bool, String> {
    if !process::pass_through(&mut cargo(workspace, &["build", "--locked", "--profile", profile]))? {
        return Ok(false);
    }
    let worker = target(workspace).join(folder_of(profile)).join(WORKER);
    folders.iter().try_for_each(|folder| place(&worker, &folder.join(WORKER)))?;
    Ok(true)
}

/// Like [`build_into`], for another machine and one folder.
///
/// # Errors
/// The worker cannot be placed.
pub fn build_with(workspace: &Workspace, toolchain: &Toolchain, profile: &str, folder: &Path) -> Result<bool, String> {
    // `cargo xtask sql` may have made this build already.
    if *toolchain == Toolchain::HOST {
        return build_into(workspace, profile, &[folder.to_owned()]);
    }
    let mut build = cargo(workspace, &["build", "--locked", "--profile", profile]);
    toolchain.configure(&mut build, Vec::new());
    if !process::pass_through(&mut build)? {
        return Ok(false);
    }
    let worker = target(workspace).join(toolchain.architecture.target()).join(folder_of(profile)).join(WORKER);
    place(&worker, &folder.join(WORKER)).map(|()| true)
}

/// The folder in which cargo puts the programs of a profile.
fn folder_of(profile: &str) -> &str {
    if profile == "dev" { "debug" } else { profile }
}

/// A cargo command in the workspace of `sql/`.
pub fn cargo(workspace: &Workspace, arguments: &[&str]) -> Command {
    let mut command = workspace.cargo(arguments);
    command.current_dir(workspace.root.join(FOLDER)).env("CARGO_TARGET_DIR", target(workspace));
    command
}

/// `sql/target`, unless the developer has moved the broker's builds elsewhere.
fn target(workspace: &Workspace) -> PathBuf {
    let is_moved = workspace.target != workspace.root.join("target");
    if is_moved { workspace.target.join(FOLDER) } else { workspace.root.join(FOLDER).join("target") }
}

/// Builds the worker and its tests once.
///
/// # Errors
/// The build failed. The first caller has printed cargo's output.
pub fn checked(workspace: &Workspace) -> Result<Built, String> {
    static BUILT: OnceLock<Result<Built, String>> = OnceLock::new();
    let build = || {
        let mut command = cargo(workspace, &["build", "--locked", "--workspace", "--bins", "--tests"]);
        // `cargo clippy` would check all of DataFusion a second time.
        if checked::has_clippy() {
            command.env("RUSTC_WORKSPACE_WRAPPER", checked::CLIPPY);
        }
        checked::programs_of(workspace, "build sql", &mut command)
    };
    BUILT.get_or_init(build).clone()
}

/// Builds both programs quietly, and returns the path of the broker that has the worker beside it.
///
/// # Errors
/// A build failed.
pub fn broker(workspace: &Workspace, profile: Profile) -> Result<PathBuf, String> {
    static PAIRED: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let pair = || {
        let broker = profile.broker(workspace)?;
        let worker = if profile == Profile::Checked {
            checked(workspace).map(|_| target(workspace).join("debug").join(WORKER))?
        } else {
            let mut build = cargo(workspace, &["build", "--locked", "--release"]);
            process::keep(&mut build, &workspace.log("build sql release")).into_check()?;
            target(workspace).join("release").join(WORKER)
        };
        let folder = broker.with_file_name("with-sql");
        place(&worker, &folder.join(WORKER))?;
        place(&broker, &folder.join("polylog")).map(|()| folder.join("polylog"))
    };
    PAIRED.get_or_init(pair).clone()
}

/// A rename replaces even a program that runs, and a broker never sees half a file.
fn place(program: &Path, to: &Path) -> Result<(), String> {
    let unfinished = to.with_extension("unfinished");
    let steps = || {
        fs::create_dir_all(to.parent().unwrap_or(to))?;
        // An interrupted run may have left a link, through which a copy would empty the program itself.
        let _ = fs::remove_file(&unfinished);
        fs::hard_link(program, &unfinished).or_else(|_| fs::copy(program, &unfinished).map(drop))?;
        fs::rename(&unfinished, to)?;
        // A rename between two links of one file does nothing.
        let _ = fs::remove_file(&unfinished);
        Ok(())
    };
    steps().map_err(|why: std::io::Error| format!("{}: {why}", to.display()))
}
