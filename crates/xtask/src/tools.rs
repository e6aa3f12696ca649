// SPDX-License-Identifier: Apache-2.0
//! Installs the tests' S3 servers, peers and deployment tools under `target/tools`. No release contains them.
//!
//! Must not know: how a tool runs. A test finds the program in a variable, and says `skipped` without the variable.

use crate::missing::{self, GO, Missing, Remedy};
use crate::process;
use crate::workspace::Workspace;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

/// The installer that micromamba's documentation names.
const INSTALL_MICROMAMBA: &str = "bash <(curl -L micro.mamba.pm/install.sh)";

/// The store of every test and benchmark. MinIO syncs each put, as a cloud's store does.
pub const MINIO: Tool = Tool::new("minio", Source::Conda("minio-server=2024.12.18"));
/// `docs/site/ranking.js` relies on the search of this version.
pub const MDBOOK: Tool = Tool::new("mdbook", Source::Crate("mdbook=0.5.2"));
/// A second implementation, for the cross-check.
pub const VERSITYGW: Tool = Tool::new("versitygw", Source::Go("github.com/versity/versitygw/cmd/versitygw@v1.8.0"));
/// A maintained store that syncs. This commit calls itself 4.53; conda-forge has only much older versions.
pub const SEAWEEDFS: Tool =
    Tool::new("weed", Source::GoFolder("github.com/seaweedfs/seaweedfs@v0.0.0-20261109003541-7506e5f91cd6", "weed"));
/// Dapr's sidecar, with only the components of `docs/user/dapr.md`, which saves most of the build.
pub const DAPRD: Tool = Tool::new("daprd", Source::GoScript("conformance/dapr/install-daprd.sh"));
/// This version ignores the conditions of puts, so the probe must refuse the server.
pub const GARAGE: Tool = Tool::new("garage", Source::Conda("garage=2.2.0"));
/// The peer of `docs/benchmarks/nats.md`, which names this version. conda-forge has no build.
pub const NATS_SERVER: Tool = Tool::new("nats-server", Source::Go("github.com/nats-io/nats-server/v2@v2.15.3"));
/// Superset 6.1 needs NumPy 1, which has no build for a later Python.
pub const PYTHON_3_12: Tool = Tool::new("python3", Source::Conda("python=3.12.15"));
pub const ACTIONLINT: Tool = Tool::new("actionlint", Source::Conda("actionlint=1.7.12"));
pub const CARGO_DENY: Tool = Tool::new("cargo-deny", Source::Conda("cargo-deny=0.19.0"));
pub const HELM: Tool = Tool::new("helm", Source::Conda("kubernetes-helm=4.2.0"));
/// The servers lie beside `kubectl`.
pub const KUBERNETES: Tool = Tool::new(
    "kubectl",
    Source::Conda("kubernetes-server=1.34.3 kubernetes-node=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16 coredns=1.8.4"),
);
pub const COMPOSE: Tool = Tool::new("docker-compose", Source::Conda("docker-compose=5.5.1"));

pub struct Tool {
    pub name: &'static str,
    source: Source,
}

#[derive(Clone, Copy)]
enum Source {
    Conda(&'static str),
    /// A crate that conda-forge has built already. Without micromamba, cargo compiles the crate.
    Crate(&'static str),
    Go(&'static str),
    /// A module and a folder in it. `go install` refuses a module with replacements, except from inside.
    GoFolder(&'static str, &'static str),
    /// A script of the repository that installs into `GOBIN`.
    GoScript(&'static str),
}

impl Tool {
    const fn new(name: &'static str, source: Source) -> Tool {
        Tool { name, source }
    }

    /// The program that the tool's variable names, or else the pinned version, which the first call installs.
    pub fn program(&self, workspace: &Workspace) -> Result<PathBuf, Missing> {
        let given = std::env::var_os(self.variable()).and_then(|path| std::path::absolute(path).ok());
        given.map_or_else(|| missing::once(self.name, || self.install(workspace)), Ok)
    }

    /// Names the program in the command's environment. Without the program, the command skips the tool's cases.
    pub fn offer(&self, workspace: &Workspace, command: &mut Command) -> Result<(), Missing> {
        command.env(self.variable(), self.program(workspace)?);
        Ok(())
    }

    /// The variable in which a test finds the program. An empty value tells the test to skip its cases on purpose.
    pub fn variable(&self) -> String {
        format!("POLYLOG_{}", self.name.to_uppercase().replace('-', "_"))
    }

    fn install(&self, workspace: &Workspace) -> Result<PathBuf, Missing> {
        let place = workspace.target.join("tools").join(self.name);
        let program = place.join("bin").join(self.name);
        if !program.is_file() {
            // Two installers would contend for one package cache.
            static INSTALLER: Mutex<()> = Mutex::new(());
            let _alone = INSTALLER.lock().unwrap_or_else(PoisonError::into_inner);
            missing::download(workspace, self.name, &mut self.source.installer(workspace, &place)?)?;
        }
        Ok(program)
    }
}

impl Source {
    fn installer(self, workspace: &Workspace, place: &Path) -> Result<Command, Missing> {
        let mut command;
        match self {
            Source::Crate(package) if process::which("micromamba").is_none() => {
                command = workspace.cargo(&["install", "--locked", "--debug", &package.replace('=', "@"), "--root"]);
                command.arg(place);
            }
            Source::Conda(package) | Source::Crate(package) => command = conda_installer(package, place)?,
            Source::Go(module) => {
                command = Command::new(GO.find(workspace)?);
                command.args(["install", module]).env("GOBIN", place.join("bin"));
            }
            Source::GoScript(script) => {
                GO.find(workspace)?;
                command = Command::new("sh");
                command.arg(workspace.root.join(script)).env("GOBIN", place.join("bin"));
            }
            Source::GoFolder(module, folder) => {
                let script = r#""$0" mod download "$1" && cd "$("$0" env GOMODCACHE)/$1/$2" && "$0" install"#;
                command = Command::new("sh");
                command.args(["-c", script]).arg(GO.find(workspace)?).args([module, folder]);
                command.env("GOBIN", place.join("bin"));
            }
        }
        Ok(command)
    }
}

/// The command that installs `packages` of conda-forge, separated by spaces, into the folder `place`.
pub fn conda_installer(packages: &str, place: &Path) -> Result<Command, Missing> {
    let absent = Missing::absent("micromamba is not installed").mended_by(Remedy::Command(INSTALL_MICROMAMBA));
    let mut command = Command::new(process::which("micromamba").ok_or(absent)?);
    command.args(["create", "--yes", "--channel", "conda-forge", "--prefix"]).arg(place).args(packages.split(' '));
    Ok(command)
}
