// SPDX-License-Identifier: Apache-2.0
//! Runs the code blocks of README.md and `docs/user/` exactly as written.
//!
//! A comment before each block says how it is checked:
//! ```text
//! <!-- tested: ends well -->           bash runs the block and must exit with 0
//! <!-- tested: prints -->              succeeds and prints exactly the next block (```text)
//! <!-- tested: server -->              runs in the background; the next block waits for port 9092
//! <!-- tested: same lines -->          all output lines are equal, such as two checksums
//! <!-- tested: kills the server -->    succeeds, and the server has exited
//! <!-- tested: is this command -->     `cargo xtask test` itself
//! <!-- not run: WHY -->                for readers only
//! ```
//! Every block in README.md needs such a comment. In other pages, only `sh` blocks do.
//!
//! The blocks use default ports and process names. Each page therefore runs in its own network and process namespaces,
//! with its own `POLYLOG_DATA_DIR` and with `polylog` in `PATH`.

use crate::conformance::{self, Missing};
use crate::process;
use crate::programs;
use crate::report::Report;
use crate::tidy::Text;
use crate::tools::MINIO;
use crate::workspace::Workspace;
use std::ffi::OsString;
use std::fs::File;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const PAGE: &str = "README.md";
/// Pages in this directory are run if they have tested blocks.
const MORE_PAGES: &str = "docs/user/";
/// Other programs that blocks use, and their system packages.
const SYSTEM_PROGRAMS: [(&str, &str); 3] =
    [("kcat", "kcat"), ("amqp-publish", "amqp-tools"), ("mosquitto_pub", "mosquitto-clients")];
const TESTED: &str = "<!-- tested: ";
const NOT_RUN: &str = "<!-- not run: ";
/// On a page that names this package, `python3` has the package.
const PYTHON_PACKAGE: &str = "rocketmq-python-client";
/// On a page with this command, `minio` is in `PATH`.
const MINIO_COMMAND: &str = "cluster_demo.sh store";
const SERVER_ADDRESS: &str = "127.0.0.1:9092";
/// Allows time for a first build.
const SERVER_READY_S_MAX: u64 = 900;
const POLL_MS: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expectation {
    EndsWell,
    Prints,
    Server,
    SameLines,
    KillsTheServer,
    IsThisCommand,
    NotRun,
}

impl Expectation {
    fn named(name: &str) -> Option<Expectation> {
        Some(match name {
            "ends well" => Expectation::EndsWell,
            "prints" => Expectation::Prints,
            "server" => Expectation::Server,
            "same lines" => Expectation::SameLines,
            "kills the server" => Expectation::KillsTheServer,
            "is this command" => Expectation::IsThisCommand,
            _ => return None,
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Block {
    /// Line number of the opening fence, starting at 1.
    line: usize,
    /// `None` if the marker is missing or unknown.
    judged: Option<Expectation>,
    is_shell: bool,
    text: String,
}

/// The pages that are run, README.md first.
fn pages(workspace: &Workspace) -> Result<Vec<(String, String)>, String> {
    let mut pages = vec![(PAGE.to_string(), workspace.read(PAGE)?)];
    for path in workspace.files()?.into_iter().filter(|path| is_other_page(path)) {
        let text = workspace.read(&path)?;
        if text.contains(TESTED) {
            pages.push((path, text));
        }
    }
    Ok(pages)
}

fn is_other_page(path: &str) -> bool {
    path.starts_with(MORE_PAGES) && path.ends_with(".md")
}

fn blocks(page: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut open: Option<Block> = None;
    let mut before = "";
    for (index, line) in page.lines().enumerate() {
        let trimmed = line.trim();
        if trimmed.starts_with("```") {
            if let Some(block) = open.take() {
                blocks.push(block);
            } else {
                let after = |start| before.strip_prefix(start).and_then(|rest: &str| rest.strip_suffix(" -->"));
                let is_shell = trimmed == "```sh";
                let judged = match after(TESTED) {
                    Some(name) => Expectation::named(name).filter(|_| is_shell),
                    None => after(NOT_RUN).map(|_| Expectation::NotRun),
                };
                open = Some(Block { line: index + 1, judged, is_shell, text: String::new() });
            }
        } else if let Some(block) = &mut open {
            block.text.push_str(line);
            block.text.push('\n');
        }
        if !trimmed.is_empty() {
            before = trimmed;
        }
    }
    blocks
}

/// Lists the blocks that [`step`] would not run, for tidy.
pub fn untested_blocks(texts: &[Text]) -> Vec<String> {
    let Some(page) = texts.iter().find(|text| text.path == PAGE) else {
        return vec![format!("{PAGE}: missing")];
    };
    let others = texts.iter().filter(|text| is_other_page(&text.path) && text.text.contains(TESTED));
    let mut findings = Vec::new();
    for page in std::iter::once(page).chain(others) {
        let path = &page.path;
        let blocks = blocks(&page.text);
        if blocks.is_empty() {
            findings.push(format!("{path}: no tested block"));
        }
        for (at, block) in blocks.iter().enumerate() {
            let line = block.line;
            match block.judged {
                None if block.is_shell || path == PAGE => {
                    findings.push(format!("{path}:{line}: no `<!-- tested: … -->` before the block"));
                }
                Some(Expectation::IsThisCommand) if block.text.trim() != "cargo xtask test" => {
                    findings.push(format!("{path}:{line}: only `cargo xtask test` may be marked `is this command`"));
                }
                Some(Expectation::Prints) if shown_after(&blocks, at).is_none() => {
                    findings.push(format!("{path}:{line}: the block with the expected output is missing"));
                }
                _ => {}
            }
        }
    }
    findings
}

/// The expected output in the following block.
fn shown_after(blocks: &[Block], at: usize) -> Option<&str> {
    blocks.get(at + 1).filter(|block| !block.is_shell).map(|block| block.text.as_str())
}

/// The step of `cargo xtask test`.
pub fn step(workspace: &Workspace, report: &mut Report) {
    run_pages(workspace, report, None);
}

/// `cargo xtask readme [PAGE]`; `--inside PAGE` is how it calls itself in the namespaces.
pub fn command(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    match arguments {
        [inside_word, page] if inside_word == "--inside" => inside(workspace, page),
        [] => crate::counted(|report| step(workspace, report)),
        [page] => crate::counted(|report| run_pages(workspace, report, Some(page))),
        _ => Err("readme takes one page at most".to_string()),
    }
}

fn run_pages(workspace: &Workspace, report: &mut Report, only: Option<&str>) {
    let mut pages = match pages(workspace) {
        Ok(pages) => pages,
        Err(why) => return report.fail("readme", &why),
    };
    pages.retain(|(path, _)| only.is_none_or(|only| path == only));
    if pages.is_empty() {
        return report.fail("readme", "no page of that name has a tested block");
    }
    // Look up each program once, and only if a page needs it.
    let needed = SYSTEM_PROGRAMS.iter().filter(|(name, _)| pages.iter().any(|(_, text)| text.contains(name)));
    let mut found: Vec<_> = needed.map(|(name, package)| (*name, conformance::system_program(name, package))).collect();
    if pages.iter().any(|(_, text)| text.contains(PYTHON_PACKAGE)) {
        found.push((PYTHON_PACKAGE, python(workspace)));
    }
    if pages.iter().any(|(_, text)| text.contains(MINIO_COMMAND)) {
        found.push((MINIO_COMMAND, MINIO.program(workspace)));
    }
    for (path, text) in &pages {
        let missing = found.iter().filter(|(name, _)| text.contains(name));
        let missing = missing.filter_map(|(name, found)| Some((name, found.as_ref().err()?))).next();
        match missing {
            Some((_, Missing::Absent(reason))) => {
                report.skip(path, reason);
                continue;
            }
            Some((name, Missing::Broken(why))) => {
                report.fail(&format!("{path}: {name}"), why);
                continue;
            }
            None => {}
        }
        match namespaces() {
            Ok(mut command) => run_in_namespaces(workspace, &mut command, path, report),
            Err(reason) => report.skip(path, &reason),
        }
    }
}

fn python(workspace: &Workspace) -> Result<PathBuf, Missing> {
    conformance::python_environment(workspace, "rocketmq", "grpc-python")
}

/// The `PATH` of a page's blocks. `run_pages` has already installed the page's programs.
fn search_path(workspace: &Workspace, text: &str) -> Result<OsString, String> {
    let mut programs = vec![programs::broker(workspace)];
    if text.contains(PYTHON_PACKAGE) {
        programs.push(python(workspace).map_err(|(Missing::Absent(why) | Missing::Broken(why))| why)?);
    }
    if text.contains(MINIO_COMMAND) {
        programs.push(MINIO.program(workspace).map_err(|(Missing::Absent(why) | Missing::Broken(why))| why)?);
    }
    let own = programs.iter().filter_map(|program| program.parent()).map(Path::to_path_buf);
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    std::env::join_paths(own.chain(std::env::split_paths(&inherited))).map_err(|why| why.to_string())
}

/// Finds a working command for running a program in new namespaces.
fn namespaces() -> Result<Command, String> {
    let fresh = ["--net", "--pid", "--fork", "--mount-proc", "--kill-child"];
    let ways: [&[&str]; 2] = [&[], &["--user", "--map-root-user"]];
    let mut reason = String::new();
    for way in ways {
        let words: Vec<&str> = way.iter().chain(&fresh).copied().collect();
        match process::answer(Command::new("unshare").args(&words).args(["ip", "link", "set", "lo", "up"])) {
            Ok(_) => {
                let mut command = Command::new("unshare");
                command.args(words);
                return Ok(command);
            }
            Err(why) => reason = why.trim().replace('\n', " "),
        }
    }
    Err(format!("cannot create private namespaces ({reason})"))
}

fn run_in_namespaces(workspace: &Workspace, command: &mut Command, page: &str, report: &mut Report) {
    // A fresh network namespace reaches no registry, so the build runs outside.
    if let Err(why) = programs::BROKER.ensure(workspace) {
        return report.fail("readme: broker build", &why);
    }
    let this = match std::env::current_exe() {
        Ok(this) => this,
        Err(why) => return report.fail("readme", &why.to_string()),
    };
    command.arg(this).args(["readme", "--inside", page]).current_dir(&workspace.root);
    let mut counted = 0;
    let mut failed: Vec<String> = Vec::new();
    let kept = process::keep(command, &workspace.log(&format!("readme {page}")), |line| {
        if line.starts_with("passed: ") {
            counted += 1;
        } else if let Some(name) = line.strip_prefix("failed: ") {
            failed.push(name.to_string());
        }
    });
    report.pass(counted);
    for name in &failed {
        report.fail(name, &kept.output);
    }
    if failed.is_empty() && (!kept.ok || counted == 0) {
        report.fail(page, &kept.output);
    }
}

fn inside(workspace: &Workspace, page: &str) -> Result<bool, String> {
    process::answer(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    let data = workspace.scratch.join("readme-data");
    if data.exists() {
        std::fs::remove_dir_all(&data).map_err(|why| format!("{}: {why}", data.display()))?;
    }
    let mut server: Option<Child> = None;
    let mut well = true;
    let text = workspace.read(page)?;
    let path = search_path(workspace, &text)?;
    let blocks = blocks(&text);
    for (at, block) in blocks.iter().enumerate() {
        let first = block.text.lines().next().unwrap_or_default();
        let name = format!("{page}:{} {first}", block.line);
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", &block.text]);
        shell.env("POLYLOG_DATA_DIR", &data).env("PATH", &path);
        shell.current_dir(&workspace.root).stdin(Stdio::null());
        let outcome = match block.judged {
            // Tidy checks which blocks may be skipped.
            None | Some(Expectation::NotRun) => continue,
            Some(Expectation::IsThisCommand) => Ok(()),
            Some(Expectation::Prints) => ends_well(&mut shell).and_then(|output| {
                let shown = shown_after(&blocks, at).ok_or("the block with the expected output is missing")?;
                if output == shown { Ok(()) } else { Err(format!("it prints\n{output}and the page shows\n{shown}")) }
            }),
            Some(Expectation::Server) => start(&mut shell, workspace).map(|child| server = Some(child)),
            Some(Expectation::EndsWell) => ends_well(&mut shell).map(drop),
            Some(Expectation::SameLines) => ends_well(&mut shell).and_then(|output| same_lines(&output)),
            Some(Expectation::KillsTheServer) => ends_well(&mut shell).and_then(|_| gone(server.take())),
        };
        match outcome {
            Ok(()) => println!("passed: {name}"),
            Err(why) => {
                println!("{why}\nfailed: {name}");
                well = false;
            }
        }
    }
    Ok(well)
}

fn start(shell: &mut Command, workspace: &Workspace) -> Result<Child, String> {
    let log = workspace.log("readme server");
    let file = File::create(&log).map_err(|why| format!("{}: {why}", log.display()))?;
    let errors = file.try_clone().map_err(|why| why.to_string())?;
    let mut child = shell.stdout(file).stderr(errors).spawn().map_err(|why| why.to_string())?;
    let deadline = Instant::now() + Duration::from_secs(SERVER_READY_S_MAX);
    // The first port opens before the other ports. The broker prints this line after the last port.
    while !std::fs::read_to_string(&log).is_ok_and(|output| output.contains(" is ready.")) {
        let ended = child.try_wait().map_err(|why| why.to_string())?;
        if ended.is_some() || Instant::now() > deadline {
            return Err(format!(
                "no server on {SERVER_ADDRESS}:\n{}",
                std::fs::read_to_string(&log).unwrap_or_default()
            ));
        }
        std::thread::sleep(Duration::from_millis(POLL_MS));
    }
    println!("{}", std::fs::read_to_string(&log).unwrap_or_default());
    Ok(child)
}

fn ends_well(shell: &mut Command) -> Result<String, String> {
    let output = shell.output().map_err(|why| why.to_string())?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    println!("{text}");
    if output.status.success() {
        Ok(text)
    } else {
        Err(format!("{}\n{text}{}", output.status, String::from_utf8_lossy(&output.stderr)))
    }
}

fn same_lines(output: &str) -> Result<(), String> {
    let lines: Vec<&str> = output.lines().collect();
    let alike = lines.len() > 1 && lines.iter().all(|line| *line == lines[0]);
    if alike { Ok(()) } else { Err(format!("the lines are not the same:\n{output}")) }
}

fn gone(server: Option<Child>) -> Result<(), String> {
    let mut server = server.ok_or("no server was started before")?;
    server.wait().map_err(|why| why.to_string())?;
    match TcpStream::connect(SERVER_ADDRESS) {
        Err(_) => Ok(()),
        Ok(_) => Err(format!("something still answers on {SERVER_ADDRESS}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::made_up;

    const PAGE_TEXT: &str = "\
# Title
<!-- tested: server -->
```sh
cargo run --release
```
Text.

<!-- tested: same lines -->

```sh
echo a
echo a
```
```text
not run
```
";

    #[test]
    fn blocks_are_found_with_how_they_are_judged() {
        let found = blocks(PAGE_TEXT);
        assert_eq!(found.len(), 3);
        assert_eq!(
            found[0],
            Block {
                line: 3,
                judged: Some(Expectation::Server),
                is_shell: true,
                text: "cargo run --release\n".to_string()
            }
        );
        assert_eq!(found[1].judged, Some(Expectation::SameLines));
        assert_eq!(found[1].text, "echo a\necho a\n");
        assert_eq!(found[2].judged, None);
    }

    #[test]
    fn a_block_that_nothing_runs_is_found() {
        assert_eq!(untested_blocks(&[made_up(PAGE, PAGE_TEXT)]).len(), 1);
        assert_eq!(untested_blocks(&[]).len(), 1);
        let other = "<!-- tested: is this command -->\n```sh\ncargo xtask bench\n```\n";
        assert_eq!(untested_blocks(&[made_up(PAGE, other)]).len(), 1);
    }

    #[test]
    fn pages_with_tested_blocks_need_markers_on_all_shell_blocks() {
        let readme = || made_up(PAGE, "<!-- tested: ends well -->\n```sh\ntrue\n```\n");
        let other = |text: &str| untested_blocks(&[readme(), made_up("docs/user/a.md", text)]);
        let tested = "<!-- tested: ends well -->\n```sh\ntrue\n```\n";
        assert!(other("```sh\nno block of it is run\n```\n").is_empty());
        assert!(other(&format!("{tested}```toml\na = 1\n```\n")).is_empty());
        assert_eq!(other(&format!("{tested}```sh\nnobody runs this\n```\n")).len(), 1);
        assert!(other(&format!("{tested}<!-- not run: it installs -->\n```sh\ncargo install x\n```\n")).is_empty());
        let prints = "<!-- tested: prints -->\n```sh\necho a\n```\n";
        assert_eq!(other(prints).len(), 1);
        assert!(other(&format!("{prints}```text\na\n```\n")).is_empty());
    }

    #[test]
    fn two_equal_lines_pass_and_two_others_do_not() {
        assert!(same_lines("a\na\n").is_ok());
        assert!(same_lines("a\nb\n").is_err());
        assert!(same_lines("a\n").is_err());
    }
}
