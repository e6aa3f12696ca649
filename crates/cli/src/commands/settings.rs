// SPDX-License-Identifier: Apache-2.0
//! The verbs of `polylog settings`, which show and change the central settings of a running broker.
//!
//! The binary owns the noun, because `polylog settings` without a verb lists the settings of a start.
//! JSON: each verb prints the answer of `/v1`.

use crate::outcome::{CommandError, NOT_FOUND};
use crate::remote::api::{Api, parse};
use crate::terminal::output::Column;
use clap::{Args, Subcommand};
use ops::admin::settings::{NodeSettings, Revision, Revisions, SettingsDiff, ValueChange};
use ops::text::moment::write_rfc3339;
use ops::text::nearest::nearest;
use serde_json::{Map, Value, json};

const SUBJECT: &str = "settings";

#[derive(Subcommand, Debug)]
pub enum SettingsCommand {
    /// Show the values that a running node uses, each with its source
    Show {
        /// Only the settings whose names contain one of these texts
        #[arg(value_name = "TEXT")]
        parts: Vec<String>,
        /// The id of another node of the cluster
        #[arg(long, value_name = "NODE")]
        node: Option<u32>,
        #[command(flatten)]
        api: Api,
    },
    /// Set central values, which hold for all nodes
    Set {
        /// Such as log.level=debug
        #[arg(value_name = "NAME=VALUE", required = true, value_parser = read_pair)]
        values: Vec<(String, String)>,
        #[command(flatten)]
        change: Change,
    },
    /// Remove central values
    Unset {
        /// One or more settings
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        change: Change,
    },
    /// List the last 100 revisions of the central values
    History {
        #[command(flatten)]
        api: Api,
    },
    /// Compare two revisions
    Diff {
        /// The revision with the old values [default: the one before the newest]
        from: Option<u64>,
        /// The revision with the new values [default: the newest]
        to: Option<u64>,
        #[command(flatten)]
        api: Api,
    },
    /// Restore the values of an earlier revision, as a new revision
    Rollback {
        /// The revision to restore; 0 removes every central value
        #[arg(value_name = "REVISION")]
        to: u64,
        #[command(flatten)]
        change: Change,
    },
}

#[derive(Args, Debug)]
pub struct Change {
    /// The reason, which the history shows
    #[arg(long, short = 'm', value_name = "TEXT")]
    comment: Option<String>,
    /// Change nothing unless this revision is still the newest
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    #[command(flatten)]
    api: Api,
}

impl SettingsCommand {
    /// # Errors
    /// The broker is unreachable, or has refused the request.
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            SettingsCommand::Show { parts, node, api } => show(api, parts, *node),
            SettingsCommand::Set { values, change } => {
                let values: Map<_, _> = values.iter().map(|(name, value)| (name.clone(), json!(value))).collect();
                change.send("settings", json!({ "values": values }))
            }
            SettingsCommand::Unset { names, change } => {
                let values: Map<_, _> = names.iter().map(|name| (name.clone(), Value::Null)).collect();
                change.send("settings", json!({ "values": values }))
            }
            SettingsCommand::Rollback { to, change } => change.send("settings/rollback", json!({ "to": to })),
            SettingsCommand::History { api } => history(api),
            SettingsCommand::Diff { from, to, api } => {
                let ends = [("from", from), ("to", to)].into_iter();
                let ends: Vec<_> = ends.filter_map(|(name, number)| Some(format!("{name}={}", (*number)?))).collect();
                let diff = api.call(SUBJECT, "GET", &format!("settings/diff?{}", ends.join("&")), None)?;
                let columns =
                    [(Column::Text("SETTING"), "name"), (Column::Text("FROM"), "from"), (Column::Text("TO"), "to")];
                api.print(&diff, &parse::<Vec<Value>>(diff["changes"].clone())?, &columns)
            }
        }
    }
}

impl Change {
    fn send(&self, path: &str, mut body: Value) -> Result<(), CommandError> {
        let api = &self.api;
        let before = fetch(&self.api, None)?;
        body["revision"] = self.revision.unwrap_or(before.revision).into();
        body["comment"] = self.comment.as_deref().unwrap_or_default().into();
        let answer = api.call(SUBJECT, "POST", path, Some(&body))?;
        let SettingsDiff { to: revision, changes, .. } = parse(answer.clone())?;
        let line = |change: &ValueChange| {
            let setting = before.settings.iter().find(|setting| setting.name == change.name);
            let note = match setting.map(|setting| (&*setting.source, &*setting.scope, &*setting.scope_remark)) {
                _ if before.ignores_central => " (this node ignores central settings)".to_owned(),
                Some(("default" | "central", "restart", _)) => " (acts when a node restarts)".to_owned(),
                Some(("default" | "central", _, "")) | None => String::new(),
                Some(("default" | "central", _, remark)) => format!(". {remark}"),
                Some((source, ..)) => format!(" (this node keeps its own value: {source})"),
            };
            format!("revision {revision}: {}{note}", words(change))
        };
        let mut lines: Vec<_> = changes.iter().map(line).collect();
        if lines.is_empty() {
            lines.push(format!("nothing changed: revision {revision} has these values"));
        }
        api.report(&answer, lines.into_iter())
    }
}

fn fetch(api: &Api, node: Option<u32>) -> Result<NodeSettings, CommandError> {
    let query = node.map(|id| format!("?node={id}")).unwrap_or_default();
    parse(api.call(SUBJECT, "GET", &format!("settings{query}"), None)?)
}

fn show(api: &Api, parts: &[String], id: Option<u32>) -> Result<(), CommandError> {
    let mut node = fetch(api, id)?;
    if let Some(part) = parts.iter().find(|part| node.settings.iter().all(|it| !it.name.contains(*part))) {
        let names = node.settings.iter().map(|setting| setting.name.clone());
        let hint = nearest(part, names).map(|near| format!("; did you mean {near}?")).unwrap_or_default();
        return Err(CommandError::new(NOT_FOUND, format!("no setting has {part:?} in its name{hint}")));
    }
    node.settings.retain(|setting| parts.is_empty() || parts.iter().any(|part| setting.name.contains(part)));
    let columns = [
        (Column::Text("SETTING"), "name"),
        (Column::Text("VALUE"), "value"),
        (Column::Text("SOURCE"), "source"),
        (Column::Text("SCOPE"), "scope"),
        (Column::Text("CENTRAL"), "central"),
        (Column::Text("PENDING"), "pending"),
        (Column::Text("REMARK"), "scope_remark"),
    ];
    if !api.json {
        let note = if node.ignores_central { ", which this node ignores" } else { "" };
        tell!("revision {}{note}", node.revision);
    }
    api.print(&json!(node), &node.settings.iter().map(|setting| json!(setting)).collect::<Vec<_>>(), &columns)
}

fn history(api: &Api) -> Result<(), CommandError> {
    let answer = api.call(SUBJECT, "GET", "settings/revisions", None)?;
    let Revisions { revisions } = parse(answer.clone())?;
    let row = |Revision { number, author, at_ms, comment, restores, changes }: &Revision| {
        let rollback = restores.map(|number| format!("rollback to {number}: ")).unwrap_or_default();
        let changes = rollback + &changes.iter().map(words).collect::<Vec<_>>().join(", ");
        let time = write_rfc3339(*at_ms as i64);
        json!({ "number": number, "time": time, "author": author, "changes": changes, "comment": comment })
    };
    let columns = [
        (Column::Number("REVISION"), "number"),
        (Column::Text("TIME"), "time"),
        (Column::Text("AUTHOR"), "author"),
        (Column::Text("CHANGES"), "changes"),
        (Column::Text("COMMENT"), "comment"),
    ];
    api.print(&answer, &revisions.iter().map(row).collect::<Vec<_>>(), &columns)
}

fn words(ValueChange { name, from, to }: &ValueChange) -> String {
    format!("{name} {} -> {}", from.as_deref().unwrap_or("unset"), to.as_deref().unwrap_or("unset"))
}

fn read_pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("expected NAME=VALUE")
}
