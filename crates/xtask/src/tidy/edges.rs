// SPDX-License-Identifier: Apache-2.0
//! Checks the dependencies between crates, and the packages that pure crates can reach.

use super::Findings;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The workspace crates that each crate may depend on. Heads are named `head-…`, and services `service-…`.
const ALLOWED: &[(&str, &[&str])] = &[
    ("model", &[]),
    ("storage", &["model"]),
    ("kernel", &["model"]),
    ("contract", &["model", "kernel"]),
    ("cluster", &["model", "storage", "kernel"]),
    ("kafka-wire", &["model"]),
    ("schemas", &[]),
    ("sql-api", &[]),
    ("tls-config", &[]),
    ("head", &["model", "kernel", "contract", "kafka-wire"]),
    ("service", &["model", "kernel", "contract", "sql-api"]),
    ("ops", &["model", "kernel", "contract", "service", "schemas", "sql-api"]),
    ("console", &["sql-api", "ops"]),
    ("secrets", &["model", "storage", "kernel", "contract", "ops"]),
    ("replicated", &["model", "storage", "secrets", "tls-config"]),
    ("s3", &["model", "storage", "ops", "secrets"]),
    (
        "node",
        &[
            "sql-api",
            "model",
            "storage",
            "kernel",
            "cluster",
            "contract",
            "service",
            "schemas",
            "ops",
            "secrets",
            "s3",
            "replicated",
            "tls-config",
        ],
    ),
    (
        "admin-http",
        &[
            "sql-api", "model", "kernel", "cluster", "contract", "head", "service", "schemas", "ops", "console",
            "secrets", "node",
        ],
    ),
    ("kafka-client", &["model", "kafka-wire", "tls-config"]),
    ("imports", &["model", "kernel", "contract", "head", "service", "ops", "node", "kafka-wire", "kafka-client"]),
    ("cli", &["sql-api", "model", "kernel", "contract", "head", "schemas", "ops", "secrets", "kafka-client"]),
    ("repair", &["model", "storage", "kernel", "cluster", "head", "ops", "secrets", "s3"]),
    (
        "polylog",
        &[
            "sql-api",
            "model",
            "storage",
            "kernel",
            "cluster",
            "contract",
            "head",
            "service",
            "ops",
            "secrets",
            "s3",
            "node",
            "admin-http",
            "cli",
            "imports",
            "repair",
        ],
    ),
    ("sim", &["checker", "model", "storage", "kernel", "cluster", "contract", "head", "service", "ops"]),
    ("testkit", &["model", "storage", "kernel", "contract"]),
    ("checker", &["model"]),
    ("rig", &["model", "checker"]),
    ("bench", &["rig", "model", "checker"]),
    ("torture", &["rig", "model", "checker"]),
    ("specs", &[]),
    // The workspace in `sql/` knows no kernel: the worker is a client of the broker.
    ("dialect", &[]),
    ("spill", &[]),
    ("continuous", &["dialect", "spill"]),
    ("topics", &["model", "kafka-wire", "kafka-client", "schemas", "sql-api", "spill", "continuous"]),
    ("tables", &["model", "kafka-wire", "kafka-client", "schemas", "sql-api", "spill", "continuous", "topics"]),
    (
        "polylog-sql",
        &["model", "kafka-client", "schemas", "sql-api", "spill", "topics", "dialect", "continuous", "tables"],
    ),
    ("xtask", &[]),
];

/// Further workspace crates that only a crate's tests may use.
const ALLOWED_IN_TESTS: &[(&str, &[&str])] = &[
    ("cluster", &["testkit"]),
    ("head", &["testkit"]),
    ("service", &["testkit"]),
    ("node", &["head"]),
    ("polylog", &["kafka-client", "rig"]),
];

/// Crates that must be deterministic.
const PURE: &[&str] = &["model", "kernel", "contract", "head", "service", "kafka-wire"];

/// Packages that bring a clock, a socket, threads or randomness.
const UNREACHABLE: &[&str] = &[
    "async-std",
    "axum",
    "getrandom",
    "hyper",
    "mio",
    "rand",
    "rustix",
    "smol",
    "socket2",
    "tokio",
    "tracing-subscriber",
];

/// A declared dependency.
struct Edge {
    from: String,
    to: String,
    is_for_tests: bool,
}

/// Checks dependencies between workspace crates, including dev-dependencies.
pub fn between_crates(metadata: &Value) -> Result<Findings, String> {
    let mut edges = Vec::new();
    for package in members(metadata)? {
        for dependency in list(package, "dependencies")? {
            if !dependency["path"].is_null() {
                let is_for_tests = dependency["kind"] == "dev";
                edges.push(Edge { from: text(package, "name")?, to: text(dependency, "name")?, is_for_tests });
            }
        }
    }
    let names: Vec<String> =
        members(metadata)?.into_iter().map(|package| text(package, "name")).collect::<Result<_, _>>()?;
    Ok(wrong_edges(&names, &edges))
}

fn wrong_edges(crates: &[String], edges: &[Edge]) -> Findings {
    let mut findings = Vec::new();
    for name in crates {
        if allowed(ALLOWED, name).is_none() {
            findings.push(format!(
                "crate {name}: its allowed dependencies are not listed in crates/xtask/src/tidy/edges.rs"
            ));
        }
    }
    for edge in edges {
        let is_in = |table| allowed(table, &edge.from).is_some_and(|targets| targets.contains(&role(&edge.to)));
        if !(is_in(ALLOWED) || edge.is_for_tests && is_in(ALLOWED_IN_TESTS)) {
            findings.push(format!("{} -> {}: not an allowed edge", edge.from, edge.to));
        }
    }
    findings
}

fn allowed<'a>(table: &[(&str, &'a [&'a str])], name: &str) -> Option<&'a [&'a str]> {
    table.iter().find(|(from, _)| *from == role(name)).map(|(_, targets)| *targets)
}

fn role(name: &str) -> &str {
    match name.split_once('-') {
        Some((role @ ("head" | "service"), _)) => role,
        _ => name,
    }
}

/// Checks the transitive normal dependencies of the pure crates.
pub fn reach(metadata: &Value) -> Result<Findings, String> {
    let mut names = BTreeMap::new();
    for package in list(metadata, "packages")? {
        names.insert(text(package, "id")?, text(package, "name")?);
    }
    let name_of = |id: &str| names.get(id).cloned().unwrap_or_else(|| id.to_string());
    let mut graph: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for node in list(&metadata["resolve"], "nodes")? {
        let mut targets = Vec::new();
        for dependency in list(node, "deps")? {
            let normal =
                list(dependency, "dep_kinds")?.iter().any(|kind| kind["kind"].is_null() && for_this_target(kind));
            if normal {
                targets.push(name_of(&text(dependency, "pkg")?));
            }
        }
        graph.entry(name_of(&text(node, "id")?)).or_default().extend(targets);
    }
    Ok(reached(&graph))
}

/// Dependencies for other targets (`cfg(windows)`, wasm) are in the lock file but never built.
fn for_this_target(kind: &Value) -> bool {
    let Some(target) = kind["target"].as_str() else { return true };
    !["windows", "wasm", "wasi", "macos", "uefi", "hermit", "redox"].iter().any(|other| target.contains(other))
}

fn reached(graph: &BTreeMap<String, Vec<String>>) -> Findings {
    let mut findings = Vec::new();
    for start in graph.keys().filter(|name| PURE.contains(&role(name))) {
        let mut path_to: BTreeMap<&str, String> = BTreeMap::from([(start.as_str(), start.clone())]);
        let mut left = vec![start.as_str()];
        while let Some(name) = left.pop() {
            for next in graph.get(name).into_iter().flatten() {
                if path_to.contains_key(next.as_str()) {
                    continue;
                }
                let path = format!("{} -> {next}", path_to[name]);
                if UNREACHABLE.contains(&next.as_str()) {
                    findings.push(format!("{path}: a pure crate must not reach it"));
                }
                path_to.insert(next, path);
                left.push(next);
            }
        }
    }
    findings
}

/// The workspace's own packages.
pub fn members(metadata: &Value) -> Result<Vec<&Value>, String> {
    let ids: BTreeSet<&str> = list(metadata, "workspace_members")?.iter().filter_map(Value::as_str).collect();
    Ok(list(metadata, "packages")?
        .iter()
        .filter(|package| package["id"].as_str().is_some_and(|id| ids.contains(id)))
        .collect())
}

/// An array field of `cargo metadata`.
pub fn list<'a>(value: &'a Value, key: &str) -> Result<&'a Vec<Value>, String> {
    value[key].as_array().ok_or_else(|| format!("cargo metadata: no list {key:?}"))
}

/// A string field of `cargo metadata`.
pub fn text(value: &Value, key: &str) -> Result<String, String> {
    value[key].as_str().map(str::to_string).ok_or_else(|| format!("cargo metadata: no text {key:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edge(from: &str, to: &str) -> Edge {
        Edge { from: from.to_string(), to: to.to_string(), is_for_tests: false }
    }

    #[test]
    fn a_head_may_know_the_kernel_and_never_another_head() {
        let crates = ["model", "kernel", "head-kafka", "head-mqtt", "node"].map(str::to_string);
        let good = [edge("head-kafka", "kernel"), edge("polylog", "head-mqtt"), edge("kernel", "model")];
        assert_eq!(wrong_edges(&crates, &good), Findings::new());
        let bad =
            [edge("head-kafka", "head-mqtt"), edge("kernel", "storage"), edge("model", "kernel"), edge("sim", "node")];
        assert_eq!(wrong_edges(&crates, &bad).len(), 4);
    }

    #[test]
    fn only_the_tests_of_node_may_know_a_head() {
        assert_eq!(wrong_edges(&[], &[edge("node", "head-mqtt"), edge("cli", "node")]).len(), 2);
        assert_eq!(wrong_edges(&[], &[Edge { is_for_tests: true, ..edge("node", "head-mqtt") }]), Findings::new());
    }

    #[test]
    fn a_crate_that_the_table_does_not_name_is_found() {
        assert_eq!(wrong_edges(&["misc".to_string()], &[]).len(), 1);
    }

    #[test]
    fn a_socket_is_found_however_far_away_it_is() {
        let graph = |edges: &[(&str, &str)]| {
            let mut graph: BTreeMap<String, Vec<String>> = BTreeMap::new();
            for (from, to) in edges {
                graph.entry(from.to_string()).or_default().push(to.to_string());
            }
            graph
        };
        let bad = graph(&[("kernel", "a"), ("a", "b"), ("b", "a"), ("b", "tokio"), ("node", "tokio")]);
        assert_eq!(reached(&bad), ["kernel -> a -> b -> tokio: a pure crate must not reach it"]);
        assert_eq!(reached(&graph(&[("node", "tokio"), ("kernel", "bytes")])), Findings::new());
    }
}
