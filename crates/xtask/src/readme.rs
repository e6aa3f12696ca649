// SPDX-License-Identifier: Apache-2.0
//! Runs the code blocks of README.md and `docs/user/`.
//!
//! A comment before each block says how it is checked:
//! ```text
//! <!-- tested: ends well -->           bash runs the block and must exit with 0
//! <!-- tested: prints -->              succeeds and prints exactly the next block (```text)
//! <!-- tested: server -->              runs in the background; the next block waits for port 9092
//! <!-- tested: same lines -->          all output lines are equal, such as two checksums
//! <!-- tested: kills the server -->    succeeds, and the server has exited
//! <!-- tested: is this command -->     `cargo xtask test` itself, with or without `--full`
//! <!-- tested: file NAME -->           the block, in any language, becomes this file
//! <!-- tested: installs -->            runs after the files and before all other blocks, with the network
//! <!-- not run: WHY -->                for readers only
//! ```
//! Every block in README.md needs such a comment. In other pages, only `sh` blocks do.
//!
//! The blocks use default ports and process names. Each page therefore runs in its own network and process namespaces,
//! with its own `POLYLOG_DATA_DIR` and with `polylog` in `PATH`. A page runs up to its first block with a missing tool.
//! A page with files runs in a new folder, and every other page in the repository's root.
//!
//! A release build would take minutes, so the checked broker stands in for `cargo run --release` and `target/release`.
//! The step `release` checks that this command compiles. With `--release`, as at night, the blocks run unchanged.
//!
//! A page with a long download or build runs only with `--release`, or when the command names that page.

use crate::missing::{self, GO, JAVAC, MAVEN, Missing, NPM, PYTHON_VENV, Remedy, SystemProgram};
use crate::programs::Profile;
use crate::release::Artifacts;
use crate::report::{Report, counted};
use crate::tools::{DAPRD, MINIO};
use crate::workspace::Workspace;
use crate::{conformance, process, sql};
use std::fs::File;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const PAGE: &str = "README.md";
/// Pages in this directory are run if they have tested blocks.
const MORE_PAGES: &str = "docs/user/";
const CURL: SystemProgram = SystemProgram::new("curl", "curl");
/// Many systems have rsyslog without its module for Kafka.
const RSYSLOG_PROBE: [&str; 3] = ["-N1", "-f", concat!(env!("CARGO_MANIFEST_DIR"), "/src/rsyslog-probe.conf")];
/// A text in a block, and the program that such a block needs.
const SYSTEM_PROGRAMS: &[(&str, SystemProgram)] = &[
    ("amqp-", SystemProgram::new("amqp-publish", "amqp-tools")),
    ("curl ", CURL),
    ("go mod ", GO),
    ("jq ", SystemProgram::new("jq", "jq")),
    ("kcat ", SystemProgram::new("kcat", "kcat")),
    ("mosquitto_", SystemProgram::new("mosquitto_pub", "mosquitto-clients")),
    ("mvn ", JAVAC),
    ("mvn ", MAVEN),
    ("npm ", NPM),
    ("openssl ", SystemProgram::new("openssl", "openssl")),
    (PODMAN_USE, SystemProgram::new("podman", "podman crun netavark aardvark-dns iptables")),
    ("psql ", SystemProgram::new("psql", "postgresql-client")),
    (CLUSTER_DEMO, CURL),
    ("python3 -m venv", PYTHON_VENV),
    ("rsyslogd ", SystemProgram::new("rsyslogd", "rsyslog rsyslog-kafka").probed_with(&RSYSLOG_PROBE)),
];
/// Every page needs these programs.
const NAMESPACE_PROGRAMS: [SystemProgram; 3] =
    [SystemProgram::new("bash", "bash"), SystemProgram::new("unshare", "util-linux"), crate::programs::IP];
/// A block with this script gets a `python3` that has RocketMQ's client.
const ROCKETMQ_DEMO: &str = "rocketmq_demo.py";
/// A block with one of these scripts gets a `python3` that has Kafka's clients.
const KAFKA_DEMOS: [&str; 2] = ["share_demo.py", "consumer_demo.py"];
/// A block with one of these texts gets a `python3` that has the clients of SQL and of tables.
const SQL_DEMOS: [&str; 3] = ["table_demo.py", "pyiceberg", "psycopg"];
/// A block with this text gets a `python3` that has AWS's SDK.
const SQS_DEMO: &str = "import boto3";
/// A block with one of these texts gets a broker that has `polylog-sql` beside it.
const WORKER_USES: [&str; 4] = ["polylog sql", "polylog-sql", "polylog topic table", "psql "];
/// A block with this script gets `minio` in `PATH`.
const CLUSTER_DEMO: &str = "cluster_demo.sh";
/// A block with this program gets Flink's jars in `CLASSPATH`.
const FLINK_DEMO: &str = "FlinkSql.java";
/// A block with this text gets a Podman of its own, with the image of the last release that was built.
const PODMAN_USE: &str = "podman ";
/// A block with one of these texts makes its page slow.
const SLOW_USES: [&str; 5] = [FLINK_DEMO, PODMAN_USE, "daprd ", "go mod ", "spring-boot"];
/// Texts that name the release broker, and their replacements for the checked broker. Longer texts come first.
const STAND_INS: [(&str, &str); 7] = [
    ("cargo xtask sql", "true"),
    ("cargo run --release --quiet --", "polylog"),
    ("cargo run --release --", "polylog"),
    ("cargo run --release", "polylog"),
    ("./target/release/polylog", "polylog"),
    ("target/release/polylog", "polylog"),
    // No such folder exists, so `PATH` yields the broker that the page was given.
    ("target/release", "target/stand-in"),
];
const TESTED: &str = "<!-- tested: ";
const NOT_RUN: &str = "<!-- not run: ";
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
    File,
    Installs,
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
            "installs" => Expectation::Installs,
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
    /// The name of an [`Expectation::File`].
    file: Option<String>,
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
                let file = after(TESTED).and_then(|name| name.strip_prefix("file ")).map(str::to_owned);
                let judged = match after(TESTED) {
                    Some(_) if file.is_some() => Some(Expectation::File),
                    Some(name) => Expectation::named(name).filter(|_| is_shell),
                    None => after(NOT_RUN).map(|_| Expectation::NotRun),
                };
                open = Some(Block { line: index + 1, judged, is_shell, file, text: String::new() });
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

/// Lists the blocks that [`step`] would not run, for tidy. `texts` has each file's path and text.
pub fn untested_blocks(texts: &[(&str, &str)]) -> Vec<String> {
    let Some(page) = texts.iter().find(|(path, _)| *path == PAGE) else {
        return vec![format!("{PAGE}: missing")];
    };
    let others = texts.iter().filter(|(path, text)| is_other_page(path) && text.contains(TESTED));
    let mut findings = Vec::new();
    for &(path, text) in std::iter::once(page).chain(others) {
        let blocks = blocks(text);
        if blocks.is_empty() {
            findings.push(format!("{path}: no tested block"));
        }
        for (at, block) in blocks.iter().enumerate() {
            let line = block.line;
            match block.judged {
                None if block.is_shell || path == PAGE => {
                    findings.push(format!("{path}:{line}: no `<!-- tested: … -->` before the block"));
                }
                Some(Expectation::IsThisCommand) if !block.text.lines().all(is_test_command) => {
                    findings.push(format!("{path}:{line}: only `cargo xtask test` may be marked `is this command`"));
                }
                Some(Expectation::Installs) if blocks.iter().all(|block| block.file.is_none()) => {
                    findings.push(format!("{path}:{line}: only a page with a file has a folder to install into"));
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

fn is_test_command(line: &str) -> bool {
    let command = line.split('#').next().unwrap_or_default();
    matches!(command.trim(), "cargo xtask test" | "cargo xtask test --full")
}

/// The expected output in the following block.
fn shown_after(blocks: &[Block], at: usize) -> Option<&str> {
    blocks.get(at + 1).filter(|block| !block.is_shell).map(|block| block.text.as_str())
}

/// The programs that the pages get.
#[derive(Clone, Copy)]
pub struct Programs {
    pub profile: Profile,
    /// Without the worker, a page ends before its first block that needs the worker.
    pub has_worker: bool,
    /// Otherwise a page with one of [`SLOW_USES`] is left out whole.
    pub has_slow_pages: bool,
}

fn is_run(block: &Block) -> bool {
    !matches!(block.judged, None | Some(Expectation::NotRun))
}

fn is_slow(blocks: &[Block]) -> bool {
    blocks.iter().any(|block| is_run(block) && SLOW_USES.iter().any(|text| block.text.contains(text)))
}

/// The folder of a page that has files.
fn own_folder(workspace: &Workspace, page: &str, blocks: &[Block]) -> Option<PathBuf> {
    let name = page.trim_start_matches(MORE_PAGES).trim_end_matches(".md");
    blocks.iter().any(|block| block.file.is_some()).then(|| workspace.scratch.join("readme-files").join(name))
}

/// Empties the folder, writes the files, and runs the blocks that install.
fn fill(workspace: &Workspace, page: &str, folder: &Path, blocks: &[Block]) -> Result<(), Missing> {
    let broken = |why| Missing::broken(format!("{}: {why}", folder.display()));
    if folder.exists() {
        std::fs::remove_dir_all(folder).map_err(broken)?;
    }
    std::fs::create_dir_all(folder).map_err(broken)?;
    for block in blocks {
        let Some(file) = block.file.as_ref().map(|name| folder.join(name)) else { continue };
        std::fs::create_dir_all(file.parent().unwrap_or(folder)).map_err(broken)?;
        std::fs::write(file, &block.text).map_err(broken)?;
    }
    for block in blocks.iter().filter(|block| block.judged == Some(Expectation::Installs)) {
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", &block.text]).current_dir(folder);
        missing::download(workspace, &format!("the clients of {page}"), &mut shell)?;
    }
    Ok(())
}

fn first_use_of_worker(blocks: &[Block]) -> Option<usize> {
    blocks.iter().position(|block| is_run(block) && WORKER_USES.iter().any(|text| block.text.contains(text)))
}

/// The step of `cargo xtask test`. `includes` gets each page's path, and whether that page needs the worker.
pub fn step(workspace: &Workspace, programs: Programs, includes: &dyn Fn(&str, bool) -> bool, report: &mut Report) {
    match pages(workspace) {
        Ok(pages) => {
            let included = pages
                .iter()
                .filter(|(_, text)| programs.has_slow_pages || !is_slow(&blocks(text)))
                .filter(|(path, text)| includes(path, first_use_of_worker(&blocks(text)).is_some()));
            // The installations come first, because they need not wait for the broker's build.
            let prepared: Vec<_> =
                included.filter_map(|(path, text)| prepare(workspace, programs, path, text, report)).collect();
            for page in prepared {
                if let Err(why) = run_in_namespaces(workspace, programs.profile, &page, report) {
                    report.fail(page.path, &why);
                }
            }
        }
        Err(why) => report.fail("readme", &why),
    }
}

/// `cargo xtask readme [PAGE] [--release]`; `--inside PAGE BLOCKS` is how it calls itself in the namespaces.
pub fn command(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let (profile, arguments) = Profile::among(arguments);
    let programs =
        Programs { profile, has_worker: true, has_slow_pages: profile == Profile::Release || !arguments.is_empty() };
    match &arguments[..] {
        [word, page, count] if word == "--inside" => {
            inside(workspace, profile, page, count.parse().map_err(|_| "--inside needs a number of blocks")?)
        }
        [] => counted(workspace.policy, |report| step(workspace, programs, &|_, _| true, report)),
        [page] if pages(workspace)?.iter().any(|(path, _)| path == page) => {
            counted(workspace.policy, |report| step(workspace, programs, &|path, _| path == page, report))
        }
        _ => Err("readme takes at most one page, and that page needs a tested block".to_string()),
    }
}

/// A page whose tools are installed.
struct Prepared<'a> {
    path: &'a str,
    /// The number of leading blocks that have all their tools.
    block_count: usize,
    needs_worker: bool,
    /// Programs outside the system's `PATH`.
    programs: Vec<PathBuf>,
    /// The folder of the installed Flink.
    flink: Option<PathBuf>,
    image: Option<PathBuf>,
    /// Arguments of `unshare`.
    namespaces: Vec<&'static str>,
}

/// Finds the tools of a page, and reports each missing tool. Returns `None` if no block can run.
fn prepare<'a>(
    workspace: &Workspace,
    given: Programs,
    path: &'a str,
    text: &str,
    report: &mut Report,
) -> Option<Prepared<'a>> {
    let blocks = blocks(text);
    let first_with = |word: &str| blocks.iter().position(|block| is_run(block) && block.text.contains(word));
    let mut block_count = blocks.len();
    if let Some(at) = first_use_of_worker(&blocks).filter(|_| !given.has_worker) {
        let reason = "this run builds no polylog-sql (`--full` does)";
        report.missing(&format!("{path} from line {}", blocks[at].line), Missing::optional(reason));
        block_count = at;
    }
    let mut need = |word: &str, find: &dyn Fn() -> Result<PathBuf, Missing>| {
        let at = first_with(word)?;
        let program = report.needs(&format!("{path} from line {}", blocks[at].line), find());
        if program.is_none() {
            block_count = block_count.min(at);
        }
        program
    };
    for (word, program) in SYSTEM_PROGRAMS {
        need(word, &|| program.find(workspace));
    }
    let python = need(ROCKETMQ_DEMO, &|| conformance::python_environment(workspace, "rocketmq", "grpc-python"));
    let kafka_python = || conformance::python_environment(workspace, "kafka", "requirements");
    let kafka = KAFKA_DEMOS.into_iter().find_map(|demo| need(demo, &kafka_python));
    let minio = need(CLUSTER_DEMO, &|| MINIO.program(workspace));
    let sql_python = || conformance::python_environment(workspace, "sql", "requirements");
    let tables = SQL_DEMOS.into_iter().find_map(|demo| need(demo, &sql_python));
    let flink = need(FLINK_DEMO, &|| conformance::installed_client(workspace, "sql", "flink"));
    let sqs = need(SQS_DEMO, &|| conformance::python_environment(workspace, "http", "requirements"));
    let daprd = need("daprd ", &|| DAPRD.program(workspace));
    let image = need(PODMAN_USE, &|| image(workspace));
    let programs = python.into_iter().chain(kafka).chain(sqs).chain(tables).chain(minio).chain(daprd).collect();
    let needs_worker = first_use_of_worker(&blocks[..block_count]).is_some();
    let found = NAMESPACE_PROGRAMS.map(|program| report.needs(path, program.find(workspace)));
    if found.contains(&None) {
        return None;
    }
    let namespaces = report.needs(path, namespaces())?;
    if let Some(folder) = own_folder(workspace, path, &blocks) {
        report.needs(path, fill(workspace, path, &folder, &blocks[..block_count]))?;
    }
    blocks[..block_count].iter().any(is_run).then_some(Prepared {
        path,
        block_count,
        needs_worker,
        programs,
        flink,
        image,
        namespaces,
    })
}

fn image(workspace: &Workspace) -> Result<PathBuf, Missing> {
    if namespaces()?.contains(&"--user") {
        return Err(Missing::absent("a private Podman needs root"));
    }
    let found = Artifacts::latest(workspace).map(|artifacts| artifacts.image);
    found.map_err(|why| Missing::absent(why).mended_by(Remedy::Command("cargo xtask release")))
}

/// Finds arguments with which `unshare` runs a program in new namespaces.
fn namespaces() -> Result<Vec<&'static str>, Missing> {
    let fresh = ["--net", "--pid", "--fork", "--mount-proc", "--kill-child"];
    let mut reason = String::new();
    for way in [&[][..], &["--user", "--map-root-user"]] {
        let words = [way, &fresh].concat();
        match process::answer(Command::new("unshare").args(&words).args(["ip", "link", "set", "lo", "up"])) {
            Ok(_) => return Ok(words),
            Err(why) => reason = why.lines().last().unwrap_or_default().to_owned(),
        }
    }
    Err(Missing::absent(format!("this user cannot create namespaces ({reason})")))
}

fn run_in_namespaces(
    workspace: &Workspace,
    profile: Profile,
    page: &Prepared,
    report: &mut Report,
) -> Result<(), String> {
    // A fresh network namespace reaches no registry, so the build runs outside.
    let broker = if page.needs_worker { sql::broker(workspace, profile) } else { profile.broker(workspace) }?;
    if page.needs_worker && profile == Profile::Release {
        // These blocks run unchanged, so they start the broker of `cargo run --release`.
        sql::command(workspace, &[])?;
    }
    let own = page.programs.iter().chain([&broker]).filter_map(|program| program.parent()).map(Path::to_path_buf);
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(own.chain(std::env::split_paths(&inherited))).map_err(|why| why.to_string())?;
    let mut command = Command::new("unshare");
    command.args(&page.namespaces);
    if let Some(image) = &page.image {
        command.args(["sh", "crates/xtask/src/private-podman.sh"]).arg(image);
    }
    command.arg(std::env::current_exe().map_err(|why| why.to_string())?);
    command.args(["readme", "--inside", page.path, &page.block_count.to_string()]);
    command.args((profile == Profile::Release).then_some("--release")).env("PATH", path).current_dir(&workspace.root);
    command.envs(page.flink.as_ref().map(|folder| ("CLASSPATH", folder.join("jars").join("*"))));
    let kept = process::watch(&mut command, &workspace.log(&format!("readme {}", page.path)), |line| {
        line.starts_with("passed: ").then(|| line.to_owned())
    });
    let named = |outcome| kept.output.lines().filter_map(move |line| line.strip_prefix(outcome));
    let passed = named("passed: ").count();
    let failed = named("failed: ").count();
    report.pass(passed);
    named("failed: ").for_each(|name| report.fail(name, &kept.output));
    if failed == 0 && (!kept.ok || passed == 0) { Err(kept.output.clone()) } else { Ok(()) }
}

/// The text of a block, for the broker of `profile`.
fn script(block: &Block, profile: Profile) -> String {
    let stand_ins = if profile == Profile::Checked { &STAND_INS[..] } else { &[] };
    stand_ins.iter().fold(block.text.clone(), |text, (release, checked)| text.replace(release, checked))
}

fn inside(workspace: &Workspace, profile: Profile, page: &str, block_count: usize) -> Result<bool, String> {
    process::answer(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    // `status` and `doctor` warn about a disk that is 85 % full, and some pages show their exact output. Each page
    // therefore gets an empty file system, which ends with the page's mount namespace.
    let volume = workspace.scratch.join("readme-volume");
    std::fs::create_dir_all(&volume).map_err(|why| format!("{}: {why}", volume.display()))?;
    process::answer(Command::new("mount").args(["-t", "tmpfs", "-o", "size=64g", "none"]).arg(&volume))?;
    let data = volume.join("data");
    // Blocks write into `target/`, which is absent if cargo builds elsewhere.
    std::fs::create_dir_all(workspace.root.join("target")).map_err(|why| format!("target: {why}"))?;
    let mut server: Option<Child> = None;
    let mut well = true;
    let text = workspace.read(page)?;
    let blocks = blocks(&text);
    let folder = own_folder(workspace, page, &blocks).unwrap_or_else(|| workspace.root.clone());
    for (at, block) in blocks.iter().enumerate().take(block_count) {
        let first = block.text.lines().next().unwrap_or_default();
        let name = format!("{page}:{} {first}", block.line);
        let mut shell = workspace.command("bash");
        shell.args(["-euo", "pipefail", "-c", &script(block, profile)]);
        shell.env("POLYLOG_DATA_DIR", &data);
        shell.current_dir(&folder).stdin(Stdio::null());
        let outcome = match block.judged {
            // Tidy checks which blocks may be skipped.
            None | Some(Expectation::NotRun | Expectation::File | Expectation::Installs) => continue,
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
                file: None,
                text: "cargo run --release\n".to_string()
            }
        );
        assert_eq!(found[1].judged, Some(Expectation::SameLines));
        assert_eq!(found[1].text, "echo a\necho a\n");
        assert_eq!(found[2].judged, None);
    }

    #[test]
    fn a_block_that_nothing_runs_is_found() {
        assert_eq!(untested_blocks(&[(PAGE, PAGE_TEXT)]).len(), 1);
        assert_eq!(untested_blocks(&[]).len(), 1);
        let other = "<!-- tested: is this command -->\n```sh\ncargo xtask bench\n```\n";
        assert_eq!(untested_blocks(&[(PAGE, other)]).len(), 1);
    }

    #[test]
    fn pages_with_tested_blocks_need_markers_on_all_shell_blocks() {
        let readme = || (PAGE, "<!-- tested: ends well -->\n```sh\ntrue\n```\n");
        let other = |text: &str| untested_blocks(&[readme(), ("docs/user/a.md", text)]);
        let tested = "<!-- tested: ends well -->\n```sh\ntrue\n```\n";
        assert!(other("```sh\nno block of it is run\n```\n").is_empty());
        assert!(other(&format!("{tested}```toml\na = 1\n```\n")).is_empty());
        assert_eq!(other(&format!("{tested}```sh\nnobody runs this\n```\n")).len(), 1);
        assert!(other(&format!("{tested}<!-- not run: it installs -->\n```sh\ncargo install x\n```\n")).is_empty());
        let installs = "<!-- tested: installs -->\n```sh\ntrue\n```\n";
        assert_eq!(other(installs).len(), 1);
        assert!(other(&format!("{installs}<!-- tested: file a.py -->\n```python\npass\n```\n")).is_empty());
        let prints = "<!-- tested: prints -->\n```sh\necho a\n```\n";
        assert_eq!(other(prints).len(), 1);
        assert!(other(&format!("{prints}```text\na\n```\n")).is_empty());
    }

    #[test]
    fn the_checked_broker_stands_in_for_the_release_build() {
        let block = &blocks("```sh\ncargo run --release -- ready\nPATH=$PWD/target/release\n```\n")[0];
        assert_eq!(script(block, Profile::Checked), "polylog ready\nPATH=$PWD/target/stand-in\n");
        assert_eq!(script(block, Profile::Release), block.text);
    }

    #[test]
    fn two_equal_lines_pass_and_two_others_do_not() {
        assert!(same_lines("a\na\n").is_ok());
        assert!(same_lines("a\nb\n").is_err());
        assert!(same_lines("a\n").is_err());
    }
}
