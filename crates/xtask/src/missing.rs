// SPDX-License-Identifier: Apache-2.0
//! Decides what a missing tool means: a skip, a failure, or an installation.
//!
//! Owns: that policy, the only call of the system's package manager, and the line that installs the missing tools.
//! Must not know: the checks.
//!
//! | Cause | Outside CI | Under `CI=true` |
//! |---|---|---|
//! | [`Cause::Absent`] | skip | failure |
//! | [`Cause::Optional`] | skip | skip |
//! | [`Cause::Broken`] | failure | failure |
//!
//! Invariant: `Report::missing` is the only way to record a skip, and that function asks [`Policy::forgives`].

use crate::process;
use crate::workspace::Workspace;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    is_ci: bool,
    /// xtask may install system packages. Clients and servers under `target/` need no permission.
    pub may_install: bool,
}

impl Policy {
    /// `ci` is the value of the variable `CI`.
    pub fn new(ci: Option<&str>, has_install_flag: bool) -> Policy {
        let is_ci = matches!(ci, Some("true" | "1"));
        Policy { is_ci, may_install: is_ci || has_install_flag }
    }

    /// True if a check may be skipped for this cause.
    pub fn forgives(self, cause: Cause) -> bool {
        match cause {
            Cause::Absent => !self.is_ci,
            Cause::Optional => true,
            Cause::Broken => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A client, a runtime, a server or a tool is not installed, or cannot be downloaded.
    Absent,
    /// CI may lack this too: the fuzzer, or a privilege that a single test asks for.
    Optional,
    /// The tool is there, and the project's own code for that tool does not build.
    Broken,
}

/// Why a check cannot run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    pub cause: Cause,
    /// Worded to follow "because".
    pub reason: String,
    pub remedy: Option<Remedy>,
}

/// How a person installs a missing tool.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remedy {
    /// One or more packages of Debian and Ubuntu, separated by spaces.
    Package(String),
    /// A shell command, which xtask prints and never runs.
    Command(&'static str),
}

impl Missing {
    pub fn absent(reason: impl Into<String>) -> Missing {
        Missing { cause: Cause::Absent, reason: reason.into(), remedy: None }
    }

    pub fn optional(reason: impl Into<String>) -> Missing {
        Missing { cause: Cause::Optional, reason: reason.into(), remedy: None }
    }

    pub fn broken(reason: impl Into<String>) -> Missing {
        Missing { cause: Cause::Broken, reason: reason.into(), remedy: None }
    }

    pub fn mended_by(self, remedy: Remedy) -> Missing {
        Missing { remedy: Some(remedy), ..self }
    }
}

/// The error of a command that cannot skip the tool.
impl From<Missing> for String {
    fn from(missing: Missing) -> String {
        match &missing.remedy {
            Some(_) => format!("{}. Run this first:\n{}", missing.reason, install_line(missing.remedy.iter())),
            None => missing.reason,
        }
    }
}

/// One shell line that applies all remedies. The line is empty without a remedy.
pub fn install_line<'a>(remedies: impl Iterator<Item = &'a Remedy>) -> String {
    let mut packages = BTreeSet::new();
    let mut commands = Vec::new();
    for remedy in remedies.collect::<BTreeSet<_>>() {
        match remedy {
            Remedy::Package(names) => packages.extend(names.split(' ')),
            Remedy::Command(command) => commands.push((*command).to_owned()),
        }
    }
    if !packages.is_empty() {
        let packages = Vec::from_iter(packages).join(" ");
        commands.insert(0, format!("sudo apt-get update && sudo apt-get install -y {packages}"));
    }
    commands.join(" && ")
}

/// A program from the system's packages.
#[derive(Clone, Copy)]
pub struct SystemProgram<'a> {
    pub name: &'a str,
    package: &'a str,
    /// Arguments with which a usable installation succeeds. Without arguments, a file in `PATH` is enough.
    probe: &'a [&'a str],
}

pub const GO: SystemProgram = SystemProgram::new("go", "golang-go");
/// The drivers need Java 25.
pub const JAVAC: SystemProgram =
    SystemProgram::new("javac", "openjdk-25-jdk-headless maven").probed_with(&["--release", "25", "-version"]);
pub const MAVEN: SystemProgram = SystemProgram::new("mvn", "maven");
pub const NODE: SystemProgram = SystemProgram::new("node", "nodejs npm");
pub const NPM: SystemProgram = SystemProgram::new("npm", "npm");
pub const PYTHON: SystemProgram = SystemProgram::new("python3", "python3");
/// Debian ships Python without the module that `venv` needs.
pub const PYTHON_VENV: SystemProgram =
    SystemProgram::new("python3", "python3-venv").probed_with(&["-c", "import ensurepip"]);

impl<'a> SystemProgram<'a> {
    pub const fn new(name: &'a str, package: &'a str) -> SystemProgram<'a> {
        SystemProgram { name, package, probe: &[] }
    }

    pub const fn probed_with(self, probe: &'a [&'a str]) -> SystemProgram<'a> {
        SystemProgram { probe, ..self }
    }

    /// Finds the program, after installing its package if the policy permits that.
    pub fn find(self, workspace: &Workspace) -> Result<PathBuf, Missing> {
        once(&format!("system {} {}", self.name, self.package), || {
            self.find_with(workspace.policy, || install_package(workspace, self.package))
        })
    }

    fn find_with(self, policy: Policy, install: impl FnOnce() -> Result<(), String>) -> Result<PathBuf, Missing> {
        let found = match self.usable() {
            Err(reason) if policy.may_install => {
                install().map_err(|why| format!("{reason}, and {why}")).and_then(|()| self.usable())
            }
            found => found,
        };
        found.map_err(|reason| Missing::absent(reason).mended_by(Remedy::Package(self.package.to_owned())))
    }

    fn usable(self) -> Result<PathBuf, String> {
        let program = process::which(self.name).ok_or_else(|| format!("{} is not installed", self.name))?;
        if !self.probe.is_empty() && process::answer(Command::new(&program).args(self.probe)).is_err() {
            return Err(format!("`{} {}` fails", self.name, self.probe.join(" ")));
        }
        Ok(program)
    }
}

fn install_package(workspace: &Workspace, package: &str) -> Result<(), String> {
    // The lock also keeps two lanes from running apt-get at the same time.
    static IS_UPDATED: Mutex<bool> = Mutex::new(false);
    let mut is_updated = IS_UPDATED.lock().unwrap_or_else(PoisonError::into_inner);
    process::which("apt-get").ok_or("this system has no apt-get")?;
    let is_root = process::answer(Command::new("id").arg("-u")).is_ok_and(|id| id.trim() == "0");
    let log = workspace.log(&format!("install {package}"));
    let apt_get = |words: &[&str]| {
        let mut command = Command::new(if is_root { "env" } else { "sudo" });
        // The system's own updates may hold the lock of the package database.
        command.args(["DEBIAN_FRONTEND=noninteractive", "apt-get", "-q", "-o", "DPkg::Lock::Timeout=300"]).args(words);
        process::keep(&mut command, &log)
    };
    // One unreachable source fails the update, while the other sources may still have the package.
    *is_updated = *is_updated || apt_get(&["update"]).ok;
    let installed = apt_get(
        &["install", "-y", "--no-install-recommends"].into_iter().chain(package.split(' ')).collect::<Vec<_>>(),
    );
    if installed.ok { Ok(()) } else { Err(format!("apt-get failed: see {}", log.display())) }
}

/// Runs a command that downloads `what`. A failure counts as an absent tool, because the machine may be offline.
pub fn download(workspace: &Workspace, what: &str, command: &mut Command) -> Result<(), Missing> {
    let log = workspace.log(&format!("install {what}"));
    if process::keep(command, &log).ok {
        return Ok(());
    }
    let tail = std::fs::read_to_string(&log).unwrap_or_default();
    let cause = tail.lines().rev().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    Err(Missing::absent(format!("{what} could not be downloaded ({cause}): see {}", log.display())))
}

/// Runs each named installation at most once in this process. A second caller waits for the first caller's result.
pub fn once(name: &str, install: impl FnOnce() -> Result<PathBuf, Missing>) -> Result<PathBuf, Missing> {
    type Outcome = Arc<OnceLock<Result<PathBuf, Missing>>>;
    static OUTCOMES: Mutex<BTreeMap<String, Outcome>> = Mutex::new(BTreeMap::new());
    let outcome = OUTCOMES.lock().unwrap_or_else(PoisonError::into_inner).entry(name.to_owned()).or_default().clone();
    outcome.get_or_init(install).clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOWHERE: SystemProgram = SystemProgram::new("no-such-program-here", "its-package");

    #[test]
    fn ci_forgives_only_what_is_optional() {
        let forgiven = |policy: Policy| [Cause::Absent, Cause::Optional, Cause::Broken].map(|why| policy.forgives(why));
        assert_eq!(forgiven(Policy::new(None, false)), [true, true, false]);
        assert_eq!(forgiven(Policy::new(Some("false"), true)), [true, true, false]);
        assert_eq!(forgiven(Policy::new(Some("true"), false)), [false, true, false]);
    }

    #[test]
    fn a_package_is_installed_only_with_the_flag_or_in_ci() {
        for (ci, has_flag, installs) in [(None, false, false), (None, true, true), (Some("true"), false, true)] {
            let mut was_asked = false;
            let found = NOWHERE.find_with(Policy::new(ci, has_flag), || {
                was_asked = true;
                Ok(())
            });
            assert_eq!(was_asked, installs);
            let missing = Missing::absent("no-such-program-here is not installed");
            assert_eq!(found, Err(missing.mended_by(Remedy::Package("its-package".to_owned()))));
        }
    }

    #[test]
    fn a_program_that_fails_its_probe_is_absent() {
        let find = |probe| SystemProgram::new("sh", "dash").probed_with(probe).find_with(Policy::default(), || Ok(()));
        assert!(find(&["-c", "true"]).is_ok());
        assert_eq!(find(&["-c", "false"]).unwrap_err().cause, Cause::Absent);
    }

    #[test]
    fn one_line_installs_each_tool_once() {
        let package = |name: &str| Remedy::Package(name.to_owned());
        let remedies = [Remedy::Command("rustup update"), package("maven"), package("kcat"), package("maven")];
        let line = "sudo apt-get update && sudo apt-get install -y kcat maven && rustup update";
        assert_eq!(install_line(remedies.iter()), line);
        assert_eq!(install_line([].iter()), "");
    }

    #[test]
    fn an_installation_runs_once() {
        assert_eq!(once("a made-up tool", || Ok("first".into())), once("a made-up tool", || unreachable!()));
    }
}
