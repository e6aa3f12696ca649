// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask deployments`: runs every file of `deploy/` for real, with the artifacts of a release.
//!
//! Owns: the parts, their tools and their time limits.
//! Must not know: what a part does. `conformance/deployments/` has the scripts.

use super::PROMTOOL;
use crate::missing::{self, Missing, SystemProgram};
use crate::release::{self, Artifacts, Programs};
use crate::report::counted;
use crate::toolchain::Architecture;
use crate::tools::{COMPOSE, HELM, KUBERNETES, MINIO, Tool};
use crate::workspace::Workspace;
use crate::{conformance, process};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Debian 11, of 2021: the oldest system on which the package and the archive are tested.
const DEBIAN_SUITE: &str = "bullseye";

const IP: Need = system("ip", "iproute2");
const PGREP: Need = system("pgrep", "procps");
const PODMAN: Need = system("podman", "podman");
const CRUN: Need = system("crun", "crun");
const IPTABLES: Need = system("iptables", "iptables");
const NETAVARK: Need = system("/usr/lib/podman/netavark", "netavark");
const CONTAINER_DNS: Need = system("/usr/lib/podman/aardvark-dns", "aardvark-dns");
const FOR_CHART: &[Need] = &[
    PODMAN,
    CRUN,
    IPTABLES,
    NETAVARK,
    system("containerd", "containerd"),
    system("/usr/lib/cni/ptp", "containernetworking-plugins"),
    system("openssl", "openssl"),
    Need::Tool(KUBERNETES),
    Need::Tool(HELM),
    Need::Tool(MINIO),
];

const PARTS: &[Part] = &[
    Part {
        function: "package.package",
        files: &["debian/", "systemd/polylog.service"],
        needs: &[system("systemd-nspawn", "systemd-container"), Need::Debian],
        minutes_max: 6,
    },
    Part {
        function: "containers.image",
        files: &["Containerfile"],
        needs: &[PODMAN, CRUN, IPTABLES, NETAVARK],
        minutes_max: 4,
    },
    Part {
        function: "containers.compose",
        files: &["compose/compose.yaml"],
        needs: &[PODMAN, CRUN, IPTABLES, NETAVARK, CONTAINER_DNS, Need::Tool(COMPOSE)],
        minutes_max: 8,
    },
    Part {
        function: "monitoring.monitoring",
        files: &["prometheus/alerts.yaml", "prometheus/alerts.test.yaml", "grafana/polylog.json"],
        needs: &[Need::System(PROMTOOL)],
        minutes_max: 4,
    },
    Part { function: "chart.volumes", files: &["helm/polylog/"], needs: FOR_CHART, minutes_max: 25 },
    Part { function: "chart.bucket", files: &["helm/polylog/"], needs: FOR_CHART, minutes_max: 25 },
];

struct Part {
    /// A Python module and its function, whose name is also the part's name.
    function: &'static str,
    /// The files and folders of `deploy/` that the part runs.
    files: &'static [&'static str],
    needs: &'static [Need],
    minutes_max: u64,
}

enum Need {
    System(SystemProgram<'static>),
    Tool(Tool),
    /// A root file system of [`DEBIAN_SUITE`].
    Debian,
}

const fn system(program: &'static str, package: &'static str) -> Need {
    Need::System(SystemProgram::new(program, package))
}

/// `cargo xtask deployments [--quick | --artifacts DIR] [--only PART]`.
pub fn command(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let mut folder = None;
    let mut parts = PARTS;
    let mut programs = Programs::Optimised;
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        match word.as_str() {
            "--quick" => programs = Programs::Quick,
            "--artifacts" => folder = Some(Path::new(words.next().ok_or("--artifacts needs a folder")?)),
            "--only" => {
                let name = words.next().map_or("", String::as_str);
                let unknown = || format!("the parts are {:?}", Vec::from_iter(PARTS.iter().map(Part::name)));
                parts = std::slice::from_ref(PARTS.iter().find(|part| part.name() == name).ok_or_else(unknown)?);
            }
            _ => return Err(format!("what is {word:?}? (--quick, --artifacts DIR, --only PART)")),
        }
    }
    if process::answer(Command::new("id").arg("-u"))?.trim() != "0" {
        return Err("run this command as root: it creates namespaces and containers".to_owned());
    }
    let artifacts = match folder {
        Some(_) if matches!(programs, Programs::Quick) => return Err("--artifacts builds nothing: omit --quick".into()),
        Some(folder) => Artifacts::find(folder)?,
        None => release::build(workspace, Architecture::HOST, programs)?,
    };
    counted(workspace.policy, |report| {
        for part in parts {
            let name = format!("deployments {}", part.name());
            println!("{name}: {}", part.files.join(", "));
            let Some(mut script) = report.needs(&name, part.script(workspace, &artifacts)) else { continue };
            let kept = process::watch(&mut script, &workspace.log(&name), |line| {
                println!("{line}");
                None
            });
            report.check(&name, kept.into_check());
        }
    })
}

impl Part {
    fn name(&self) -> &'static str {
        self.function.rsplit('.').next().unwrap_or_default()
    }

    /// Installs the part's tools, and returns the command that runs the part.
    fn script(&self, workspace: &Workspace, artifacts: &Artifacts) -> Result<Command, Missing> {
        // This suite pins a client of every protocol.
        let mut script = Command::new(conformance::python_environment(workspace, "http", "requirements")?);
        script.arg("-B").arg(workspace.root.join("conformance/deployments/run.py")).arg(self.function);
        script.arg("--archive").arg(&artifacts.archive);
        script.arg("--package").arg(&artifacts.package);
        script.arg("--image").arg(&artifacts.image);
        script.arg("--scratch").arg(workspace.target.join("deployments").join(self.name()));
        script.arg("--minutes").arg(self.minutes_max.to_string());
        let mut path = std::env::var("PATH").unwrap_or_default();
        for need in [IP, PGREP].iter().chain(self.needs) {
            match need {
                Need::System(program) => drop(program.find(workspace)?),
                Need::Tool(tool) => path = format!("{}:{path}", tool.program(workspace)?.with_file_name("").display()),
                Need::Debian => {
                    script.arg("--debian").arg(debian(workspace)?);
                }
            }
        }
        script.env("PATH", path).env("PYTHONPATH", workspace.root.join("conformance"));
        Ok(script)
    }
}

fn debian(workspace: &Workspace) -> Result<PathBuf, Missing> {
    let root = workspace.target.join("tools").join(format!("debian-{DEBIAN_SUITE}"));
    if !root.exists() {
        SystemProgram::new("debootstrap", "debootstrap debian-archive-keyring").find(workspace)?;
        let script = r#"rm -rf "$1.partial"
            debootstrap --variant=minbase --include=systemd-sysv,dbus,ca-certificates "$0" "$1.partial"
            mv "$1.partial" "$1""#;
        // An interrupted debootstrap would leave its mounts behind.
        let mut command = Command::new("unshare");
        missing::download(
            workspace,
            "Debian",
            command.args(["--mount", "sh", "-ec", script, DEBIAN_SUITE]).arg(&root),
        )?;
    }
    Ok(root)
}

/// Demands a part for each of the repository's `files` that lies in `deploy/`.
pub fn cover(files: &[String]) -> Result<(), String> {
    let mut unrun: Vec<&str> = files.iter().filter_map(|file| file.strip_prefix("deploy/")).collect();
    for run in PARTS.iter().flat_map(|part| part.files) {
        unrun.retain(|file| !Path::new(file).starts_with(run));
    }
    if unrun.is_empty() { Ok(()) } else { Err(format!("no part in {} runs {unrun:?} of deploy/", file!())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_file_needs_a_part() {
        assert_eq!(cover(&["deploy/helm/polylog/values.yaml".into(), "README.md".into()]), Ok(()));
        assert!(cover(&["deploy/compose/bucket.yaml".into()]).is_err());
    }
}
