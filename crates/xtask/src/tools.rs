// SPDX-License-Identifier: Apache-2.0
//! Installs the tests' S3 servers and deployment tools under `target/tools`. No release contains these programs.
//!
//! Must not know: how a tool runs. A test finds the program in a variable, and says `skipped` without the variable.

use crate::process::{self, Missing};
use crate::workspace::Workspace;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The store of every test and benchmark. MinIO syncs each put, as a cloud's store does.
pub static MINIO: Tool = Tool::new("minio", Source::Conda("minio-server=2024.12.18"));
/// A second implementation, for the cross-check.
pub static VERSITYGW: Tool = Tool::new("versitygw", Source::Go("github.com/versity/versitygw/cmd/versitygw@v1.8.0"));
/// This version ignores the conditions of puts, so the probe must refuse the server.
pub static GARAGE: Tool = Tool::new("garage", Source::Conda("garage=2.2.0"));
pub static HELM: Tool = Tool::new("helm", Source::Conda("kubernetes-helm=4.2.0"));
pub static COMPOSE: Tool = Tool::new("docker-compose", Source::Conda("docker-compose=5.5.1"));

pub struct Tool {
    pub name: &'static str,
    source: Source,
    program: OnceLock<Result<PathBuf, Missing>>,
}

#[derive(Clone, Copy)]
enum Source {
    Conda(&'static str),
    Go(&'static str),
}

impl Tool {
    const fn new(name: &'static str, source: Source) -> Tool {
        Tool { name, source, program: OnceLock::new() }
    }

    /// The program that the tool's variable names, or else the pinned version, which the first call installs.
    pub fn program(&self, workspace: &Workspace) -> Result<PathBuf, Missing> {
        let given = std::env::var_os(self.variable()).and_then(|path| std::path::absolute(path).ok());
        given.map_or_else(|| self.program.get_or_init(|| self.install(workspace)).clone(), Ok)
    }

    /// Names the program in the command's environment. Without the program, the command skips the tool's cases.
    pub fn offer(&self, workspace: &Workspace, command: &mut Command) {
        match self.program(workspace) {
            Ok(program) => _ = command.env(self.variable(), program),
            Err(Missing::Absent(why) | Missing::Broken(why)) => println!("{} is not available: {why}", self.name),
        }
    }

    fn variable(&self) -> String {
        format!("POLYLOG_{}", self.name.to_uppercase().replace('-', "_"))
    }

    fn install(&self, workspace: &Workspace) -> Result<PathBuf, Missing> {
        let place = workspace.target.join("tools").join(self.name);
        let program = place.join("bin").join(self.name);
        if !program.is_file() {
            let mut command = self.source.installer(&place);
            let tool = command.get_program().to_string_lossy().into_owned();
            let absent = || Missing::Absent(format!("{tool} is not installed, and {} is not set", self.variable()));
            process::which(&tool).ok_or_else(absent)?;
            let log = workspace.log(&format!("install {}", self.name));
            process::keep(&mut command, &log, |_| {}).into_check().map_err(Missing::Broken)?;
        }
        Ok(program)
    }
}

impl Source {
    fn installer(self, place: &Path) -> Command {
        match self {
            Source::Conda(package) => {
                let mut command = Command::new("micromamba");
                command.args(["create", "--yes", "--channel", "conda-forge", package, "--prefix"]).arg(place);
                command
            }
            Source::Go(module) => {
                let mut command = Command::new("go");
                command.args(["install", module]).env("GOBIN", place.join("bin"));
                command
            }
        }
    }
}
