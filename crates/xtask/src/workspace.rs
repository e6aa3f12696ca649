// SPDX-License-Identifier: Apache-2.0
//! Locates the workspace root, the build directory, cargo's metadata and the project's files.

use crate::process;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The paths and metadata of the workspace.
pub struct Workspace {
    pub root: PathBuf,
    /// Cargo's target directory.
    pub target: PathBuf,
    /// The directory under `target` for step logs and other xtask files.
    pub scratch: PathBuf,
    /// `cargo metadata`, with dependencies.
    pub metadata: Value,
}

impl Workspace {
    /// Finds the workspace this program was built from.
    pub fn find() -> Result<Workspace, String> {
        let here = Path::new(env!("CARGO_MANIFEST_DIR"));
        let root = here.ancestors().nth(2).ok_or("the workspace has no root")?.to_path_buf();
        let text = process::answer(
            Command::new(cargo()).args(["metadata", "--format-version", "1", "--locked"]).current_dir(&root),
        )?;
        let metadata: Value = serde_json::from_str(&text).map_err(|why| format!("cargo metadata: {why}"))?;
        let target = PathBuf::from(metadata["target_directory"].as_str().ok_or("cargo metadata: no target directory")?);
        let scratch = target.join("xtask");
        std::fs::create_dir_all(&scratch).map_err(|why| format!("{}: {why}", scratch.display()))?;
        Ok(Workspace { root, target, scratch, metadata })
    }

    /// A `cargo` command that runs in the workspace root.
    pub fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(cargo());
        command.args(arguments).current_dir(&self.root);
        command
    }

    /// The path of a step's log.
    pub fn log(&self, name: &str) -> PathBuf {
        self.scratch.join(format!("{}.log", name.replace([' ', '/'], "-")))
    }

    /// The path of a program built with `profile` (`release` or `debug`).
    pub fn program(&self, profile: &str, name: &str) -> PathBuf {
        self.target.join(profile).join(name)
    }

    /// The sorted relative paths of all files that Git tracks or does not ignore.
    pub fn files(&self) -> Result<Vec<String>, String> {
        let text = process::answer(
            Command::new("git")
                .args(["ls-files", "--cached", "--others", "--exclude-standard"])
                .current_dir(&self.root),
        )?;
        let mut files: Vec<String> =
            text.lines().filter(|file| self.root.join(file).is_file()).map(str::to_string).collect();
        files.sort();
        files.dedup();
        Ok(files)
    }

    /// Reads a project file.
    pub fn read(&self, file: &str) -> Result<String, String> {
        std::fs::read_to_string(self.root.join(file)).map_err(|why| format!("{file}: {why}"))
    }
}

fn cargo() -> String {
    std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_string())
}
