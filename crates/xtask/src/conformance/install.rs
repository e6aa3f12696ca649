// SPDX-License-Identifier: Apache-2.0
//! Installs third-party clients with their own package managers, into the suite's build directory.
//!
//! A client is skipped if its toolchain is missing. A failed build is a test failure.

use super::SuiteDirs;
use super::suite::Client;
use crate::process::{self, Missing};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A client's program, or why there is none.
pub type InstallResult = Result<PathBuf, Missing>;

/// Installs one client of a `suite.json`. Python pins are named without their `.txt`.
pub fn client(place: &SuiteDirs, client: &Client) -> InstallResult {
    let environment = |pins: &str| python(place, pins).map_err(Missing::Broken);
    match client.install.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["system", package] => system_program(&client.name, package),
        ["java", folder, ref sources @ ..] => java(place, folder, &client.name, sources),
        ["go", package] => go(place, package),
        ["go-tests", module, tag] => go_tests(place, module, tag),
        ["node"] => node(place, "node"),
        ["node", folder] => node(place, folder),
        ["rust", program] => rust(place, program),
        ["python", pins] => environment(pins),
        ["python-source", pins, package, folder] => {
            source_distribution(place, &environment(pins)?, &format!("{pins}.txt"), package, folder)
        }
        _ => Err(Missing::Broken(format!("unknown installer {:?}", client.install))),
    }
}

fn needs(tools: &[&str]) -> Result<(), Missing> {
    match tools.iter().find(|tool| process::which(tool).is_none()) {
        Some(tool) => Err(Missing::Absent(format!("{tool} is not installed"))),
        None => Ok(()),
    }
}

/// Creates a virtual environment with pinned packages, and recreates it when the pins change. Returns its interpreter.
///
/// # Errors
/// pip or the file system failed.
pub fn python(place: &SuiteDirs, name: &str) -> Result<PathBuf, String> {
    let pins = place.source.join(format!("{name}.txt"));
    let wanted = std::fs::read_to_string(&pins).map_err(|why| format!("{}: {why}", pins.display()))?;
    let folder = place.built.join(name);
    let stamp = folder.join("installed.txt");
    let inside = folder.join("bin").join("python");
    if std::fs::read_to_string(&stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(inside);
    }
    process::answer(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&folder))?;
    let mut install = Command::new(&inside);
    install.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--requirement"]).arg(&pins);
    process::keep(&mut install, &place.log(name), |_| {}).into_check()?;
    std::fs::write(&stamp, wanted).map_err(|why| format!("{}: {why}", stamp.display()))?;
    Ok(inside)
}

/// Downloads the source distribution of a pinned Python package, for its tests. It must contain the directory `inside`.
///
/// # Errors
/// The package is not pinned, or pip failed.
fn source_distribution(place: &SuiteDirs, python: &Path, pins: &str, package: &str, inside: &str) -> InstallResult {
    let pins = place.source.join(pins);
    let text = std::fs::read_to_string(&pins).map_err(|why| Missing::Broken(format!("{}: {why}", pins.display())))?;
    let pin = text.lines().find(|line| line.split("==").next() == Some(package));
    let pin = pin.ok_or_else(|| Missing::Broken(format!("{package} is not pinned")))?;
    // Archive names replace punctuation with underscores.
    let name =
        format!("{}-{}", package.replace(['-', '.'], "_"), pin.trim_start_matches(package).trim_start_matches("=="));
    let folder = place.built.join("sources");
    let unpacked = folder.join(&name);
    if unpacked.join(inside).is_dir() {
        return Ok(unpacked);
    }
    let log = place.log(&format!("{package} tests"));
    let mut fetch = Command::new(python);
    fetch
        .args(["-m", "pip", "download", "--quiet", "--no-deps", "--no-binary", ":all:", "--dest"])
        .arg(&folder)
        .arg(pin);
    process::keep(&mut fetch, &log, |_| {}).into_check().map_err(Missing::Broken)?;
    let mut unpack = Command::new(python);
    unpack.args(["-m", "tarfile", "--extract"]).arg(folder.join(format!("{name}.tar.gz"))).arg(&folder);
    process::keep(&mut unpack, &log, |_| {}).into_check().map_err(Missing::Broken)?;
    if unpacked.join(inside).is_dir() { Ok(unpacked) } else { Err(Missing::Broken(format!("{name} has no {inside}"))) }
}

/// Downloads the dependencies of a `pom.xml` into `jars` and compiles `sources` into `classes`. Returns the parent of
/// both.
///
/// # Errors
/// Maven or the compiler failed.
fn java(place: &SuiteDirs, from: &str, name: &str, sources: &[&str]) -> InstallResult {
    needs(&["javac", "mvn"])?;
    let folder = place.built.join(name);
    let log = place.log(name);
    let source = place.source.join(from);
    let jars = folder.join("jars");
    let mut fetch = Command::new("mvn");
    fetch.args(["--batch-mode", "--quiet", "dependency:copy-dependencies", "-DincludeScope=runtime"]);
    fetch.arg(format!("-DoutputDirectory={}", jars.display()));
    fetch.arg(format!("-Dconformance.build={}", folder.join("build").display()));
    fetch.arg("--file").arg(source.join("pom.xml"));
    process::keep(&mut fetch, &log, |_| {}).into_check().map_err(Missing::Broken)?;
    if sources.is_empty() {
        return Ok(folder);
    }
    let mut compile = Command::new("javac");
    compile.args(["-Xlint:all", "-Werror", "-cp"]).arg(jars.join("*")).arg("-d").arg(folder.join("classes"));
    compile.args(sources.iter().map(|name| source.join(name)));
    process::keep(&mut compile, &log, |_| {}).into_check().map_err(Missing::Broken)?;
    Ok(folder)
}

/// Builds the driver for a Go client, which is a package in the suite's Go module.
///
/// # Errors
/// The build failed.
fn go(place: &SuiteDirs, package: &str) -> InstallResult {
    needs(&["go"])?;
    let program = place.built.join(format!("{package}-client"));
    let mut build = Command::new("go");
    build.args(["build", "-mod=readonly", "-o"]).arg(&program).arg(format!("./{package}"));
    build.current_dir(place.source.join("go"));
    process::keep(&mut build, &place.log(&format!("go {package}")), |_| {}).into_check().map_err(Missing::Broken)?;
    Ok(program)
}

/// Builds the driver for a Rust client from the suite's separate `rust` workspace.
///
/// # Errors
/// The build failed.
fn rust(place: &SuiteDirs, program: &str) -> InstallResult {
    let target = place.built.join("rust");
    let mut build = place.workspace.cargo(&["build", "--locked", "--manifest-path"]);
    build.arg(place.source.join("rust").join("Cargo.toml")).arg("--target-dir").arg(&target);
    process::keep(&mut build, &place.log("rust"), |_| {}).into_check().map_err(Missing::Broken)?;
    Ok(target.join("debug").join(program))
}

/// Compiles the tests of a Go dependency, with a build tag, into one program.
///
/// # Errors
/// The build failed.
fn go_tests(place: &SuiteDirs, module: &str, tag: &str) -> InstallResult {
    needs(&["go"])?;
    let name = module.rsplit('/').next().unwrap_or(module);
    let program = place.built.join(format!("{name}-tests"));
    let mut build = Command::new("go");
    build.args(["test", "-mod=readonly", "-c", "-tags", tag, "-o"]).arg(&program).arg(module);
    build.current_dir(place.source.join("go"));
    process::keep(&mut build, &place.log(&format!("go tests of {name}")), |_| {})
        .into_check()
        .map_err(Missing::Broken)?;
    Ok(program)
}

/// Installs the `package.json` of a suite's folder next to a copy of the driver, where Node looks for modules.
///
/// # Errors
/// npm failed.
fn node(place: &SuiteDirs, name: &str) -> InstallResult {
    needs(&["node", "npm"])?;
    let source = place.source.join(name);
    let folder = place.built.join(name);
    let copy = |name: &str| {
        std::fs::create_dir_all(&folder)
            .and_then(|()| std::fs::copy(source.join(name), folder.join(name)))
            .map_err(|why| Missing::Broken(format!("{name}: {why}")))
    };
    copy("client.js")?;
    let pins = std::fs::read_to_string(source.join("package.json")).map_err(|why| Missing::Broken(why.to_string()))?;
    let stamp = folder.join("installed.json");
    if !std::fs::read_to_string(&stamp).is_ok_and(|installed| installed == pins) {
        copy("package.json")?;
        let mut install = Command::new("npm");
        install
            .args(["install", "--no-audit", "--no-fund", "--no-package-lock", "--ignore-scripts"])
            .current_dir(&folder);
        process::keep(&mut install, &place.log(name), |_| {}).into_check().map_err(Missing::Broken)?;
        std::fs::write(&stamp, pins).map_err(|why| Missing::Broken(why.to_string()))?;
    }
    Ok(folder.join("client.js"))
}

/// Finds a system program, installing its package if that is possible and permitted.
pub fn system_program(name: &str, package: &str) -> InstallResult {
    if let Some(program) = process::which(name) {
        return Ok(program);
    }
    let root = process::answer(Command::new("id").arg("-u")).is_ok_and(|id| id.trim() == "0");
    if process::which("apt-get").is_none() {
        return Err(Missing::Absent(format!("{name} is not installed and this system has no apt-get")));
    }
    if !root {
        let how = format!("{name} is not installed and only root may install it (apt-get install {package})");
        return Err(Missing::Absent(how));
    }
    let install = format!("apt-get -qq update && DEBIAN_FRONTEND=noninteractive apt-get -qq install -y {package}");
    process::answer(Command::new("sh").args(["-c", &install])).map_err(Missing::Broken)?;
    process::which(name).ok_or_else(|| Missing::Broken(format!("{package} was installed, but {name} is still missing")))
}
