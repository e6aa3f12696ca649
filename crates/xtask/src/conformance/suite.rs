// SPDX-License-Identifier: Apache-2.0
//! Finds the suites: each folder of `conformance/` that has a `suite.json`. The keys are the fields of [`Suite`].

use crate::workspace::Workspace;
use serde_json::Value;

pub struct Suite {
    /// The folder in `conformance/` and the page in `docs/compat/`.
    pub name: String,
    /// The file in `docs/compat/` with the original broker's results.
    pub peer: Option<String>,
    /// `cargo xtask test` runs only a part of the suite (`run.py --quick`).
    pub long: bool,
    /// `cargo xtask test` leaves the whole suite out.
    pub nightly: bool,
    /// The client of `cargo xtask test --quick`, as the names of the cases spell it. Without a name, all cases run.
    pub one_client: Option<String>,
    /// Release builds do not serve the protocol.
    pub debug_broker: bool,
    /// The broker must have `polylog-sql` beside it.
    pub needs_worker: bool,
    /// The one case of another suite that needs the worker. The step `sql` runs that case.
    pub worker_case: Option<String>,
    /// Parts of the names of the cases that a quick run tries against three nodes. Empty = no run against a cluster.
    pub cluster: Vec<String>,
    pub clients: Vec<Client>,
}

pub struct Client {
    /// `run.py` receives `--with NAME=PATH` or `--without NAME=REASON`.
    pub name: String,
    /// An installer and its arguments; `install::client` lists the installers.
    pub install: Vec<String>,
    /// A quick run leaves this client out.
    pub nightly: bool,
}

/// All suites, by name.
///
/// # Errors
/// A `suite.json` is unreadable or malformed.
pub fn all(workspace: &Workspace) -> Result<Vec<Suite>, String> {
    let mut suites = Vec::new();
    for path in workspace.files()? {
        if let Some(name) = path.strip_prefix("conformance/").and_then(|rest| rest.strip_suffix("/suite.json")) {
            let json = serde_json::from_str(&workspace.read(&path)?).map_err(|why| format!("{path}: {why}"))?;
            let wrong = || format!("{path}: `clients` must list objects with `name` and `install`");
            suites.push(parse(name, &json).ok_or_else(wrong)?);
        }
    }
    Ok(suites)
}

fn parse(name: &str, json: &Value) -> Option<Suite> {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let client = |json: &Value| {
        let install = json["install"].as_array()?.iter().map(text).collect::<Option<_>>()?;
        Some(Client { name: text(&json["name"])?, install, nightly: json["nightly"] == true })
    };
    Some(Suite {
        name: name.to_owned(),
        peer: text(&json["peer"]),
        long: json["long"] == true,
        nightly: json["nightly"] == true,
        one_client: text(&json["one_client"]),
        debug_broker: json["debug_broker"] == true,
        needs_worker: json["needs_worker"] == true,
        worker_case: text(&json["worker_case"]),
        cluster: json["cluster"].as_array().into_iter().flatten().map(text).collect::<Option<_>>()?,
        clients: json["clients"].as_array()?.iter().map(client).collect::<Option<_>>()?,
    })
}
