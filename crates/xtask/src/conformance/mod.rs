// SPDX-License-Identifier: Apache-2.0
//! Runs the suites in `conformance/`, which test the real broker with third-party clients, and counts the results.
//!
//! A suite is a directory with `run.py`, which runs the cases, and `page.py`, which generates a page in `docs/compat/`.
//! `install.rs` installs its clients.
//!
//! `--peer` runs the same cases against the protocol's original broker. Those results are committed and shown next to
//! ours. `--cluster` runs the cases against three nodes (`conformance/cluster.py`).

mod install;
pub mod suite;

use crate::missing::{Missing, PYTHON};
use crate::process;
use crate::programs::Profile;
use crate::report::{Report, counted};
use crate::tools::MINIO;
use crate::workspace::Workspace;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use suite::Client;
pub use suite::Suite;

/// The source and build directories of a suite.
pub struct SuiteDirs<'a> {
    workspace: &'a Workspace,
    name: &'a str,
    source: PathBuf,
    built: PathBuf,
}

impl<'a> SuiteDirs<'a> {
    fn new(workspace: &'a Workspace, name: &'a str) -> SuiteDirs<'a> {
        let [source, built] = [&workspace.root, &workspace.target].map(|top| top.join("conformance").join(name));
        SuiteDirs { workspace, name, source, built }
    }

    fn log(&self, what: &str) -> PathBuf {
        self.workspace.log(&format!("conformance {} {what}", self.name))
    }

    /// The interpreter of the suite's scripts.
    fn python(&self) -> Result<PathBuf, Missing> {
        let has_pins = self.source.join("requirements.txt").exists();
        if has_pins { install::python(self, "requirements") } else { PYTHON.find(self.workspace) }
    }

    /// A command for one of the suite's Python scripts, with the shared modules on its path.
    fn script(&self, python: &Path, name: &str) -> Command {
        let mut command = Command::new(python);
        command.arg("-u").arg(self.source.join(name)).current_dir(&self.workspace.root);
        command.env("PYTHONPATH", self.workspace.root.join("conformance"));
        command
    }
}

/// Installs pinned Python packages of a suite, and returns the interpreter that has those packages.
pub fn python_environment(workspace: &Workspace, suite: &str, pins: &str) -> Result<PathBuf, Missing> {
    install::python(&SuiteDirs::new(workspace, suite), pins)
}

/// Installs one client of a suite's `suite.json`, and returns its program or folder.
pub fn installed_client(workspace: &Workspace, suite: &str, name: &str) -> Result<PathBuf, Missing> {
    let suites = suite::all(workspace).map_err(Missing::broken)?;
    let mut clients = suites.iter().filter(|each| each.name == suite).flat_map(|each| &each.clients);
    let client = clients.find(|client| client.name == name);
    let client = client.ok_or_else(|| Missing::broken(format!("the suite {suite} has no client {name}")))?;
    install::client(&SuiteDirs::new(workspace, suite), client)
}

/// The suites of a run of `cargo xtask test`.
pub struct Selection<'a> {
    pub includes: &'a dyn Fn(&Suite) -> bool,
    /// Each suite runs with one client, against one node.
    pub has_one_client: bool,
}

impl Selection<'_> {
    fn suites(&self, workspace: &Workspace) -> Result<Vec<(Suite, Options)>, String> {
        let with_options = |suite: Suite| {
            let one_client = suite.one_client.clone().filter(|_| self.has_one_client);
            let only = one_client.as_ref().map(|client| format!("{}/{client}/", suite.name));
            let options = Options { quick: suite.long, one_client, only, ..Options::default() };
            (suite, options)
        };
        let is_selected = |suite: &Suite| !suite.nightly && (self.includes)(suite);
        Ok(suite::all(workspace)?.into_iter().filter(is_selected).map(with_options).collect())
    }
}

/// Installs what [`step`] will need. That step gets the same results, and reports the missing tools.
pub fn install_clients(workspace: &Workspace, selection: &Selection) {
    for (suite, options) in selection.suites(workspace).unwrap_or_default() {
        let place = SuiteDirs::new(workspace, &suite.name);
        if place.python().is_ok() {
            options.clients(&suite).for_each(|client| drop(install::client(&place, client)));
        }
    }
    if !selection.has_one_client {
        drop(MINIO.program(workspace));
    }
}

/// The step of `cargo xtask test`.
pub fn step(workspace: &Workspace, selection: &Selection, report: &mut Report) {
    let suites = match selection.suites(workspace) {
        Ok(suites) => suites,
        Err(why) => return report.fail("conformance", &why),
    };
    for (suite, options) in suites {
        run(workspace, &suite, &options, report);
        if !selection.has_one_client {
            run(workspace, &suite, &Options { quick: true, cluster: true, ..Options::default() }, report);
        }
    }
}

/// Runs the cases that need the worker, of the suites that otherwise do without.
pub fn worker_cases(workspace: &Workspace, report: &mut Report) {
    for suite in suite::all(workspace).unwrap_or_default() {
        if let Some(only) = suite.worker_case.clone() {
            let options = Options { only: Some(only), ..Options::default() };
            run(workspace, &Suite { needs_worker: true, ..suite }, &options, report);
        }
    }
}

#[derive(Default)]
struct Options {
    profile: Profile,
    only: Option<String>,
    /// The only client to install.
    one_client: Option<String>,
    list: bool,
    write_page: bool,
    peer: bool,
    cluster: bool,
    quick: bool,
    rounds: Option<String>,
    shown: bool,
}

impl Options {
    /// Keeps the files of the three kinds of runs apart.
    fn prefix(&self) -> &'static str {
        match self {
            Options { peer: true, .. } => "peer-",
            Options { cluster: true, .. } => "cluster-",
            _ => "",
        }
    }

    /// The clients that the run installs.
    fn clients<'a>(&'a self, suite: &'a Suite) -> impl Iterator<Item = &'a Client> {
        let is_wanted = |client: &Client| self.one_client.as_ref().is_none_or(|name| *name == client.name);
        suite.clients.iter().filter(move |client| is_wanted(client) && !(client.nightly && self.quick))
    }
}

/// `cargo xtask conformance`.
pub fn command(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let (profile, arguments) = Profile::among(arguments);
    let mut options = Options { profile, shown: true, ..Options::default() };
    let suites = suite::all(workspace)?;
    let mut named = Vec::new();
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        match word.as_str() {
            "--list" => options.list = true,
            "--write-page" => options.write_page = true,
            "--peer" => options.peer = true,
            "--cluster" => options.cluster = true,
            "--quick" => options.quick = true,
            "--rounds" => options.rounds = Some(words.next().ok_or("--rounds needs a number")?.clone()),
            "--only" => options.only = Some(words.next().ok_or("--only needs a part of a case's name")?.clone()),
            other => match suites.iter().find(|suite| suite.name == other) {
                Some(suite) => named.push(suite),
                None => {
                    let known = "a suite, --list, --only TEXT, --peer, --cluster, --quick, --rounds N, --write-page";
                    return Err(format!("what is {other:?}? ({known})"));
                }
            },
        }
    }
    if options.cluster && (options.peer || options.write_page) {
        return Err("--cluster goes with neither --peer nor --write-page".to_owned());
    }
    if options.write_page && !options.peer && (options.quick || options.only.is_some()) {
        return Err("a page shows all cases, so --write-page goes with neither --quick nor --only".to_owned());
    }
    if named.is_empty() {
        named.extend(&suites);
    }
    counted(workspace.policy, |report| named.iter().for_each(|suite| run(workspace, suite, &options, report)))
}

fn run(workspace: &Workspace, suite: &Suite, options: &Options, whole: &mut Report) {
    // A suite's page is compared only when that suite skipped nothing, so each suite counts alone.
    let mut report = Report::new(workspace.policy);
    if !(options.cluster && suite.cluster.is_empty()) {
        run_cases(workspace, suite, options, &mut report);
    }
    whole.absorb(report);
}

fn run_cases(workspace: &Workspace, suite: &Suite, options: &Options, report: &mut Report) {
    let prefix = options.prefix();
    let flag = if options.cluster { " --cluster" } else { "" };
    let step = format!("conformance {}{flag}", suite.name);
    let place = SuiteDirs::new(workspace, &suite.name);
    let Some(store) = report.needs(&step, options.cluster.then(|| MINIO.program(workspace)).transpose()) else {
        return;
    };
    let mut clients = Vec::new();
    let python = report.needs(&step, place.python());
    for client in options.clients(suite) {
        // Without Python no case runs, but the summary should name every missing runtime at once.
        let found = if python.is_some() { install::client(&place, client) } else { install::runtimes(&place, client) };
        clients.extend(match &found {
            Ok(program) => ["--with".to_owned(), format!("{}={}", client.name, program.display())],
            Err(missing) => {
                let reason = missing.reason.lines().last().unwrap_or_default();
                ["--without".to_owned(), format!("{}={reason}", client.name)]
            }
        });
        report.needs(&format!("{step}: {}", client.name), found);
    }
    let Some(python) = python else { return };
    let profile = if suite.debug_broker { Profile::Checked } else { options.profile };
    let broker = match suite {
        _ if options.peer => Ok("polylog".into()),
        Suite { needs_worker: true, .. } => crate::sql::broker(workspace, profile),
        _ => profile.broker(workspace),
    };
    let broker = match broker {
        Ok(broker) => broker,
        Err(why) => return report.fail(&step, &why),
    };
    let results = place.built.join(format!("{prefix}results.jsonl"));
    // The results of an earlier run must not count for a script that ends before its first case.
    if let Err(why) = std::fs::create_dir_all(&place.built).and_then(|()| std::fs::write(&results, "")) {
        return report.fail(&step, &format!("{}: {why}", results.display()));
    }
    let mut command = place.script(&python, "run.py");
    command.arg("--polylog").arg(broker).arg("--results").arg(&results).args(clients);
    command.env("CONFORMANCE_MINIO", store.unwrap_or_default());
    command.arg("--scratch").arg(place.built.join(format!("{prefix}scratch")));
    if let Some(only) = &options.one_client {
        for client in suite.clients.iter().filter(|client| client.name != *only) {
            command.arg("--without").arg(format!("{}=this run has one client", client.name));
        }
    }
    if let Some(only) =
        options.only.clone().or_else(|| (options.cluster && options.quick).then(|| suite.cluster.join(",")))
    {
        command.arg("--only").arg(only);
    }
    if let Some(rounds) = &options.rounds {
        command.arg("--rounds").arg(rounds);
    }
    if options.quick && suite.long {
        command.arg("--quick");
    }
    if options.peer {
        command.arg("--peer");
    }
    if options.list {
        command.arg("--list");
        if let Err(why) = process::pass_through(&mut command) {
            report.fail(&step, &why);
        }
        return;
    }
    let kept = process::watch(&mut command, &place.log(&format!("{prefix}cases")), |line| {
        if options.shown {
            println!("{line}");
        }
        Some(line.to_owned())
    });
    let before = report.passed + report.failed.len();
    match std::fs::read_to_string(&results) {
        Ok(text) => count(&text, report),
        Err(why) => return report.fail(&step, &format!("{}: {why}\n{}", results.display(), kept.output)),
    }
    if !kept.ok {
        report.fail(&step, &kept.output);
    } else if before == report.passed + report.failed.len() && !report.has_skips() {
        report.fail(&step, "no case was run");
    }
    let peer = suite.peer.as_deref();
    if options.peer {
        if let Some(peer) = peer.filter(|_| options.write_page) {
            report.check(peer, keep_peer(&place, peer, options, &results));
        }
    } else if options.only.is_none() && !options.cluster && place.source.join("page.py").exists() {
        page(&place, &python, peer, options, &results, report);
    }
}

/// Saves the parts of the peer's results that the page shows. A partial run updates only its own cases.
fn keep_peer(place: &SuiteDirs, peer: &str, options: &Options, results: &Path) -> Result<(), String> {
    let kept = compat(place.workspace, peer);
    let mut command = place.script(Path::new("python3"), "../peer_results.py");
    command.arg(results);
    if (options.quick || options.only.is_some()) && kept.exists() {
        command.arg("--into").arg(&kept);
    }
    let made = process::answer(&mut command)?;
    std::fs::write(&kept, made).map_err(|why| format!("{}: {why}", kept.display()))
}

fn compat(workspace: &Workspace, name: &str) -> PathBuf {
    workspace.root.join("docs").join("compat").join(name)
}

/// Counts the results, one case per line.
fn count(results: &str, report: &mut Report) {
    for line in results.lines() {
        let Ok(result) = serde_json::from_str::<Value>(line) else {
            report.fail("conformance", &format!("not a result: {line}"));
            continue;
        };
        let name = result["case"].as_str().unwrap_or("a case without name");
        let reason = result["reason"].as_str().unwrap_or("");
        match result["outcome"].as_str() {
            Some("passed") => {
                if !reason.is_empty() {
                    println!("repeated: {name}: passed {}", reason.trim());
                }
                report.pass(1);
            }
            // `run_cases` has judged each missing client already.
            Some("skipped") => report.missing(name, Missing::optional(reason)),
            _ => report.fail(name, reason),
        }
    }
}

/// Checks that the page matches the results. Skipped if a client is missing or a case failed.
///
/// A quick run lacks the results for that comparison, and only checks that the page can be generated.
fn page(place: &SuiteDirs, python: &Path, peer: Option<&str>, options: &Options, results: &Path, report: &mut Report) {
    let page = compat(place.workspace, &format!("{}.md", place.name));
    let name = format!("docs/compat/{}.md matches the results", place.name);
    let mut command = place.script(python, "page.py");
    command.arg(results).args(peer.map(|peer| compat(place.workspace, peer)));
    let made = match process::answer(&mut command) {
        Ok(made) => made,
        Err(why) => return report.fail(&name, &why),
    };
    if options.quick {
        return report.pass(1);
    }
    if options.write_page {
        let outcome = std::fs::write(&page, &made).map_err(|why| format!("{}: {why}", page.display()));
        return report.check(&name, outcome);
    }
    if !report.clean() || report.has_skips() {
        return report.missing(&name, Missing::optional("not every case was run and passed"));
    }
    let outcome = std::fs::read_to_string(&page).map_err(|why| format!("{}: {why}", page.display()));
    let outcome = outcome.and_then(|committed| {
        let how = format!("run cargo xtask conformance {} --write-page", place.name);
        if committed == made { Ok(()) } else { Err(how) }
    });
    report.check(&name, outcome);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_run_refuses_to_write_the_page() {
        let workspace = Workspace::find(Default::default()).unwrap();
        for words in ["http --write-page --quick", "http --write-page --only sqs"] {
            let arguments: Vec<_> = words.split(' ').map(String::from).collect();
            assert!(command(&workspace, &arguments).unwrap_err().starts_with("a page shows all cases"));
        }
    }

    #[test]
    fn results_are_counted_one_case_a_line() {
        let mut report = Report::new(Default::default());
        count(
            "{\"case\":\"a\",\"outcome\":\"passed\"}\n{\"case\":\"b\",\"outcome\":\"skipped\",\"reason\":\"no go\"}\n\
             {\"case\":\"c\",\"outcome\":\"failed\",\"reason\":\"lost\"}\nnonsense\n",
            &mut report,
        );
        assert_eq!(report.last_line(), "1 passed, 2 failed, 1 skipped");
        assert!(report.summary().starts_with("skipped: b, because no go\n"));
    }
}
