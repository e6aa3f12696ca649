// SPDX-License-Identifier: Apache-2.0
//! Locates the workspace root, the build directory, cargo's metadata and the project's files.

use crate::missing::Policy;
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
    /// The rules for missing tools.
    pub policy: Policy,
}

impl Workspace {
    /// Finds the workspace this program was built from.
    pub fn find(policy: Policy) -> Result<Workspace, String> {
        let here = Path::new(env!("CARGO_MANIFEST_DIR"));
        let root = here.ancestors().nth(2).ok_or("the workspace has no root")?.to_path_buf();
        let text = process::answer(
            Command::new(cargo()).args(["metadata", "--format-version", "1", "--locked"]).current_dir(&root),
        )?;
        let metadata: Value = serde_json::from_str(&text).map_err(|why| format!("cargo metadata: {why}"))?;
        let target = PathBuf::from(metadata["target_directory"].as_str().ok_or("cargo metadata: no target directory")?);
        let scratch = target.join("xtask");
        std::fs::create_dir_all(&scratch).map_err(|why| format!("{}: {why}", scratch.display()))?;
        Ok(Workspace { root, target, scratch, metadata, policy })
    }

    /// A `cargo` command that runs in the workspace root.
    pub fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(cargo());
        command.args(arguments);
        command
    }

    /// A command for a program that may build with cargo. It runs in the workspace root.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.root);
        // `cargo run` describes xtask in these variables. Ring's build script would see a change, and build again.
        let is_about_xtask = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_about_xtask)) {
            command.env_remove(name);
        }
        command
    }

    /// The path of a step's log.
    pub fn log(&self, name: &str) -> PathBuf {
        self.scratch.join(format!("{}.log", name.replace([' ', '/'], "-")))
    }

    /// The path of a program built with `profile` (`release` or `checked`).
    pub fn program(&self, profile: &str, name: &str) -> PathBuf {
        self.target.join(profile).join(name)
    }

    /// Runs git in the root, and returns its output.
    ///
    /// # Errors
    /// Git failed, or the root is no repository.
    /// A source archive may lie inside an unauthenticated client's repository.
    pub fn git(&self, words: &str) -> Result<String, String> {
        if !self.root.join(".git").exists() {
            return Err(format!("{} is not a git repository", self.root.display()));
        }
        process::answer(Command::new("git").args(words.split(' ')).current_dir(&self.root))
    }

    /// The sorted relative paths of all files that git tracks or does not ignore. Without git, `.gitignore` decides.
    pub fn files(&self) -> Result<Vec<String>, String> {
        let mut files = match self.git("ls-files --cached --others --exclude-standard") {
            Ok(text) => text.lines().map(str::to_string).collect(),
            Err(_) => self.walk(&self.read(".gitignore")?).map_err(|why| format!("cannot list the files: {why}"))?,
        };
        files.retain(|file| self.root.join(file).is_file());
        files.sort();
        files.dedup();
        Ok(files)
    }

    fn walk(&self, gitignore: &str) -> std::io::Result<Vec<String>> {
        let mut files = Vec::new();
        let mut folders = vec![String::new()];
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(self.root.join(&folder))? {
                let entry = entry?;
                let path = format!("{folder}{}", entry.file_name().to_string_lossy());
                if path == ".git" || entry.path() == self.target || is_ignored(gitignore, &path) {
                    continue;
                }
                if entry.file_type()?.is_dir() { folders.push(path + "/") } else { files.push(path) }
            }
        }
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

/// Knows the two forms that our `.gitignore` uses: `/a/path/` from the root, and `name/` at any depth.
fn is_ignored(gitignore: &str, path: &str) -> bool {
    gitignore.lines().map(|line| line.trim_end_matches('/')).any(|pattern| match pattern.strip_prefix('/') {
        Some(from_root) => path == from_root,
        None => path.rsplit('/').next() == Some(pattern),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_archive_ignores_what_git_would_ignore() {
        let gitignore = include_str!("../../../.gitignore");
        assert!(!gitignore.contains(['*', '?', '[', '!']), "`is_ignored` knows no wildcards");
        let ignored = ["target", "fuzz/corpus/found", "conformance/kafka/__pycache__"];
        assert!(ignored.iter().all(|path| is_ignored(gitignore, path)));
        assert!(!["crates/target", "fuzz/corpus", "README.md"].iter().any(|path| is_ignored(gitignore, path)));
    }
}
