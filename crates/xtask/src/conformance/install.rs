// SPDX-License-Identifier: Apache-2.0
//! Installs other people's clients with their own package managers, below the folder of a suite in the build's folder.
//!
//! A client whose toolchain is not here is skipped with that reason; a client that is here and cannot be built is a failure.

use super::Place;
use super::suite::Client;
use crate::process;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A client's program, or why there is none.
pub type Found = Result<PathBuf, Missing>;

pub enum Missing {
    /// Not here: its cases are skipped.
    Absent(String),
    /// Should be here: a failure.
    Broken(String),
}

/// Installs one client of a `suite.json`. Python pins are named without their `.txt`.
pub fn client(place: &Place, client: &Client) -> Found {
    let environment = |pins: &str| python(place, pins).map_err(Missing::Broken);
    match client.install.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["system", package] => system_program(&client.name, package),
        ["java", folder, ref sources @ ..] => java(place, folder, &client.name, sources),
        ["go", package] => go(place, package),
        ["go-tests", module, tag] => go_tests(place, module, tag),
        ["node"] => node(place),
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
        Some(tool) => Err(Missing::Absent(format!("there is no {tool}"))),
        None => Ok(()),
    }
}

/// Packages of Python, pinned, in an environment that is made again when the pins change. The path is its interpreter's.
///
/// # Errors
/// What pip or the file system said.
pub fn python(place: &Place, name: &str) -> Result<PathBuf, String> {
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

/// The source distribution of a package of Python that `pins` names: its own tests are in it. `inside` is a folder that it must have.
///
/// # Errors
/// It is not pinned, or what pip said.
fn source_distribution(place: &Place, python: &Path, pins: &str, package: &str, inside: &str) -> Found {
    let pins = place.source.join(pins);
    let text = std::fs::read_to_string(&pins).map_err(|why| Missing::Broken(format!("{}: {why}", pins.display())))?;
    let pin = text.lines().find(|line| line.split("==").next() == Some(package));
    let pin = pin.ok_or_else(|| Missing::Broken(format!("{package} is not pinned")))?;
    // Archives have underscores where packages have other signs.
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

/// Fetches what the `pom.xml` in a folder of the suite names into `jars`, and compiles our sources beside it, if any, into `classes`. The path is
/// that of the folder with both.
///
/// # Errors
/// What Maven or the compiler said.
fn java(place: &Place, from: &str, name: &str, sources: &[&str]) -> Found {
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

/// Our small program around one of Go's clients: a package of the suite's Go module.
///
/// # Errors
/// What the compiler said.
fn go(place: &Place, package: &str) -> Found {
    needs(&["go"])?;
    let program = place.built.join(format!("{package}-client"));
    let mut build = Command::new("go");
    build.args(["build", "-mod=readonly", "-o"]).arg(&program).arg(format!("./{package}"));
    build.current_dir(place.source.join("go"));
    process::keep(&mut build, &place.log(&format!("go {package}")), |_| {}).into_check().map_err(Missing::Broken)?;
    Ok(program)
}

/// Our small program around a Rust client: the package in the suite's folder `rust`, a workspace of its own.
///
/// # Errors
/// What the compiler said.
fn rust(place: &Place, program: &str) -> Found {
    let target = place.built.join("rust");
    let mut build = place.workspace.cargo(&["build", "--locked", "--manifest-path"]);
    build.arg(place.source.join("rust").join("Cargo.toml")).arg("--target-dir").arg(&target);
    process::keep(&mut build, &place.log("rust"), |_| {}).into_check().map_err(Missing::Broken)?;
    Ok(target.join("debug").join(program))
}

/// The tests of a module that the suite's Go module needs, with a build tag, as one program.
///
/// # Errors
/// What the compiler said.
fn go_tests(place: &Place, module: &str, tag: &str) -> Found {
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

/// What the suite's `package.json` names, beside a copy of our small program: Node looks for modules beside the file that names them.
///
/// # Errors
/// What npm said.
fn node(place: &Place) -> Found {
    needs(&["node", "npm"])?;
    let source = place.source.join("node");
    let folder = place.built.join("node");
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
        process::keep(&mut install, &place.log("node"), |_| {}).into_check().map_err(Missing::Broken)?;
        std::fs::write(&stamp, pins).map_err(|why| Missing::Broken(why.to_string()))?;
    }
    Ok(folder.join("client.js"))
}

/// A program of the system's; installed with its package where the system can do so and we may.
pub fn system_program(name: &str, package: &str) -> Found {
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
    process::which(name).ok_or_else(|| Missing::Broken(format!("{package} was installed and {name} is not there")))
}
