// SPDX-License-Identifier: Apache-2.0
//! Installs the S3 servers of the tests under `target/tools`. No release contains one of these servers.
//!
//! Must not know: how a server starts. A test finds the program in a variable, and says `skipped` without the variable.

use crate::process::{self, Missing};
use crate::workspace::Workspace;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The store of every test and benchmark. MinIO syncs each put, as a cloud's store does.
pub static MINIO: Server = Server::new("minio", Source::Conda("minio-server=2024.12.18"));
/// A second implementation, for the cross-check.
pub static VERSITYGW: Server =
    Server::new("versitygw", Source::Go("github.com/versity/versitygw/cmd/versitygw@v1.8.0"));
/// This version ignores the conditions of puts, so the probe must refuse the server.
pub static GARAGE: Server = Server::new("garage", Source::Conda("garage=2.2.0"));

pub struct Server {
    pub name: &'static str,
    source: Source,
    program: OnceLock<Result<PathBuf, Missing>>,
}

#[derive(Clone, Copy)]
enum Source {
    Conda(&'static str),
    Go(&'static str),
}

impl Server {
    const fn new(name: &'static str, source: Source) -> Server {
        Server { name, source, program: OnceLock::new() }
    }

    /// The program that the server's variable names, or else the pinned version, which the first call installs.
    pub fn program(&self, workspace: &Workspace) -> Result<PathBuf, Missing> {
        let given = std::env::var_os(self.variable()).and_then(|path| std::path::absolute(path).ok());
        given.map_or_else(|| self.program.get_or_init(|| self.install(workspace)).clone(), Ok)
    }

    /// Names the program in the command's environment. Without the program, the command skips the server's cases.
    pub fn offer(&self, workspace: &Workspace, command: &mut Command) {
        match self.program(workspace) {
            Ok(program) => _ = command.env(self.variable(), program),
            Err(Missing::Absent(why) | Missing::Broken(why)) => println!("{} is not available: {why}", self.name),
        }
    }

    fn variable(&self) -> String {
        format!("POLYLOG_{}", self.name.to_uppercase())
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
