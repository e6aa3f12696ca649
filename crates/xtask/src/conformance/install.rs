// SPDX-License-Identifier: Apache-2.0
//! Installs third-party clients with their own package managers, into the suite's build directory.
//!
//! A missing runtime or a failed download makes a client absent. A driver of ours that does not compile is broken.

use super::SuiteDirs;
use super::suite::Client;
use crate::missing::{self, GO, JAVAC, MAVEN, Missing, NODE, NPM, PYTHON_VENV, SystemProgram};
use crate::process;
use crate::site;
use crate::tools::{MDBOOK, MINIO, PYTHON_3_12};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A client's program, or why there is none.
pub type InstallResult = Result<PathBuf, Missing>;

/// A JVM that lives for seconds spends more time on optimised code than that code saves.
const FIRST_TIER: &str = "-XX:TieredStopAtLevel=1";

/// Installs one client of a `suite.json`, once in a process. Python pins are named without their `.txt`.
pub fn client(place: &SuiteDirs, client: &Client) -> InstallResult {
    let runtime = runtimes(place, client)?;
    missing::once(&format!("client {} {}", place.name, client.name), || match words(client)[..] {
        ["system", _] => Ok(runtime),
        ["minio"] => MINIO.program(place.workspace),
        ["site"] => MDBOOK.program(place.workspace).and_then(|_| site::build(place.workspace).map_err(Missing::broken)),
        ["java", folder, ref sources @ ..] => java(place, folder, &client.name, sources),
        ["go", package] => go(place, package),
        ["go-tests", module, tag] => go_tests(place, module, tag),
        ["node"] => node(place, "node"),
        ["node", folder] => node(place, folder),
        ["rust", program] => rust(place, program),
        ["python", pins] => python(place, pins),
        ["python-3.12", pins] => environment(place, pins, PYTHON_3_12.program(place.workspace)?),
        ["python-source", pins, package, folder] => source_distribution(place, pins, package, folder),
        _ => Err(Missing::broken(format!("unknown installer {:?}", client.install))),
    })
}

/// Finds the system's programs that a client needs, and returns the last program.
pub fn runtimes(place: &SuiteDirs, client: &Client) -> InstallResult {
    let programs = match words(client)[..] {
        ["system", package] => vec![SystemProgram::new(&client.name, package)],
        ["java", ..] => vec![JAVAC, MAVEN],
        ["go" | "go-tests", ..] => vec![GO],
        ["node", ..] => vec![NODE, NPM],
        ["python" | "python-source", ..] => vec![PYTHON_VENV],
        _ => vec![],
    };
    programs.into_iter().try_fold(PathBuf::new(), |_, program| program.find(place.workspace))
}

fn words(client: &Client) -> Vec<&str> {
    client.install.iter().map(String::as_str).collect()
}

fn download(place: &SuiteDirs, what: &str, command: &mut Command) -> Result<(), Missing> {
    missing::download(place.workspace, &format!("{} {what}", place.name), command)
}

fn compile(place: &SuiteDirs, what: &str, command: &mut Command) -> Result<(), Missing> {
    let log = place.workspace.log(&format!("compile {} {what}", place.name));
    process::keep(command, &log).into_check().map_err(Missing::broken)
}

fn broken_file(path: &Path) -> impl Fn(std::io::Error) -> Missing {
    move |why| Missing::broken(format!("{}: {why}", path.display()))
}

/// Fills `folder` with `install`, unless the folder holds an installation of the same file of `pins`.
fn pinned(pins: &Path, folder: &Path, install: impl FnOnce() -> Result<(), Missing>) -> Result<(), Missing> {
    let wanted = std::fs::read(pins).map_err(broken_file(pins))?;
    let stamp = folder.join("installed");
    if std::fs::read(&stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    if folder.exists() {
        std::fs::remove_dir_all(folder).map_err(broken_file(folder))?;
    }
    std::fs::create_dir_all(folder).map_err(broken_file(folder))?;
    install()?;
    std::fs::write(&stamp, wanted).map_err(broken_file(&stamp))
}

/// Creates a virtual environment with pinned packages, and returns its interpreter.
pub fn python(place: &SuiteDirs, name: &str) -> InstallResult {
    environment(place, name, PYTHON_VENV.find(place.workspace)?)
}

fn environment(place: &SuiteDirs, name: &str, interpreter: PathBuf) -> InstallResult {
    let pins = place.source.join(format!("{name}.txt"));
    let folder = place.built.join(name);
    let inside = folder.join("bin").join("python");
    missing::once(&format!("python {} {name}", place.name), || {
        pinned(&pins, &folder, || {
            download(place, name, Command::new(interpreter).args(["-m", "venv"]).arg(&folder))?;
            let pip = ["-m", "pip", "install", "--disable-pip-version-check", "--no-compile", "--requirement"];
            download(place, name, Command::new(&inside).args(pip).arg(&pins))
        })?;
        Ok(inside.clone())
    })
}

/// Downloads the source distribution of a pinned Python package, for its tests. It must contain the directory `inside`.
fn source_distribution(place: &SuiteDirs, pins: &str, package: &str, inside: &str) -> InstallResult {
    let python = python(place, pins)?;
    let pins = place.source.join(format!("{pins}.txt"));
    let text = std::fs::read_to_string(&pins).map_err(broken_file(&pins))?;
    let pin = text.lines().find(|line| line.split("==").next() == Some(package));
    let pin = pin.ok_or_else(|| Missing::broken(format!("{package} is not pinned")))?;
    // Archive names replace punctuation with underscores.
    let name =
        format!("{}-{}", package.replace(['-', '.'], "_"), pin.trim_start_matches(package).trim_start_matches("=="));
    let folder = place.built.join("sources");
    let unpacked = folder.join(&name);
    if unpacked.join(inside).is_dir() {
        return Ok(unpacked);
    }
    let mut fetch = Command::new(&python);
    fetch.args(["-m", "pip", "download", "--no-deps", "--no-binary", ":all:", "--dest"]).arg(&folder).arg(pin);
    download(place, package, &mut fetch)?;
    let mut unpack = Command::new(&python);
    unpack.args(["-m", "tarfile", "--extract"]).arg(folder.join(format!("{name}.tar.gz"))).arg(&folder);
    compile(place, package, &mut unpack)?;
    if unpacked.join(inside).is_dir() { Ok(unpacked) } else { Err(Missing::broken(format!("{name} has no {inside}"))) }
}

/// Downloads the dependencies of a `pom.xml` into `jars` and compiles `sources` into `classes`. Returns the parent of
/// both.
fn java(place: &SuiteDirs, from: &str, name: &str, sources: &[&str]) -> InstallResult {
    let source = place.source.join(from);
    let folder = place.built.join(name);
    let pom = source.join("pom.xml");
    let jars = folder.join("jars");
    pinned(&pom, &folder, || {
        let mut fetch = Command::new("mvn");
        fetch.args(["--batch-mode", "--quiet", "dependency:copy-dependencies", "-DincludeScope=runtime"]);
        fetch.arg(format!("-DoutputDirectory={}", jars.display()));
        fetch.arg(format!("-Dconformance.build={}", folder.join("build").display()));
        fetch.env("MAVEN_OPTS", format!("{FIRST_TIER} {}", std::env::var("MAVEN_OPTS").unwrap_or_default()));
        download(place, name, fetch.arg("--file").arg(&pom))
    })?;
    if !sources.is_empty() {
        let mut javac = Command::new("javac");
        javac.args([&format!("-J{FIRST_TIER}"), "-Xlint:all", "-Werror", "-cp"]).arg(jars.join("*"));
        javac.arg("-d").arg(folder.join("classes")).args(sources.iter().map(|name| source.join(name)));
        compile(place, name, &mut javac)?;
    }
    Ok(folder)
}

/// Builds the driver for a Go client, which is a package in the suite's Go module.
fn go(place: &SuiteDirs, package: &str) -> InstallResult {
    let program = place.built.join(format!("{package}-client"));
    let path = format!("./{package}");
    download(place, package, go_command(place, "list").args(["-deps", &path]))?;
    compile(place, package, go_command(place, "build").arg("-o").arg(&program).arg(&path))?;
    Ok(program)
}

/// Compiles the tests of a Go dependency, with a build tag, into one program.
fn go_tests(place: &SuiteDirs, module: &str, tag: &str) -> InstallResult {
    let name = format!("{}-tests", module.rsplit('/').next().unwrap_or(module));
    let program = place.built.join(&name);
    download(place, &name, go_command(place, "list").args(["-deps", "-test", "-tags", tag, module]))?;
    compile(place, &name, go_command(place, "test").args(["-c", "-tags", tag, "-o"]).arg(&program).arg(module))?;
    Ok(program)
}

fn go_command(place: &SuiteDirs, verb: &str) -> Command {
    let mut command = Command::new("go");
    // The drivers mostly wait for the broker, so optimising them would take longer than it saves.
    command
        .args([verb, "-mod=readonly", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false"])
        .current_dir(place.source.join("go"));
    command
}

/// Builds the driver for a Rust client from the suite's separate `rust` workspace.
fn rust(place: &SuiteDirs, program: &str) -> InstallResult {
    let manifest = place.source.join("rust").join("Cargo.toml");
    let target = place.built.join("rust");
    let cargo = |verb| place.workspace.cargo(&[verb, "--locked", "--manifest-path"]);
    download(place, program, cargo("fetch").arg(&manifest))?;
    compile(place, program, cargo("build").arg(&manifest).arg("--target-dir").arg(&target))?;
    Ok(target.join("debug").join(program))
}

/// Installs the `package.json` of a suite's folder next to a copy of the driver, where Node looks for modules.
fn node(place: &SuiteDirs, name: &str) -> InstallResult {
    let source = place.source.join(name);
    let folder = place.built.join(name);
    let copy = |file: &str| std::fs::copy(source.join(file), folder.join(file)).map_err(broken_file(&source));
    pinned(&source.join("package.json"), &folder, || {
        copy("package.json")?;
        let npm = ["install", "--no-audit", "--no-fund", "--no-package-lock", "--ignore-scripts"];
        download(place, name, Command::new("npm").args(npm).current_dir(&folder))
    })?;
    copy("client.js")?;
    Ok(folder.join("client.js"))
}
