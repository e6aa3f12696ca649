// SPDX-License-Identifier: Apache-2.0
//! `polylog migrate check`, which reads another broker and needs no running Polylog.
//!
//! Owns: the flags and the output. Must not know: how a source is read or judged (`imports::check`).
//! JSON: `{"passes", "findings": [{"verdict", "kind", "setting", "reason", "objects": [{"name", "value"}]}], …}`.

use clap::{Args, Subcommand};
use cli::outcome::{CommandError, FAILED};
use cli::{OTHER_SIDE, Output, RemoteAccess, plain};
use imports::check::{Access, Finding, KINDS, Object, Report, Request, Verdict};
use ops::advisor::word;
use serde_json::json;
use std::time::Duration;

/// Bounds each request. One request can list every queue of a large broker.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The text names this many objects of a finding, and the JSON names all.
const NAMED_MAX: usize = 5;

#[derive(Subcommand)]
pub enum Command {
    /// Read a running Kafka, RabbitMQ or RocketMQ; the exit code is 1 if anything is refused or unknown
    Check(Box<Check>),
}

#[derive(Args)]
pub struct Check {
    /// The other broker
    #[arg(long, value_name = "KIND", value_parser = KINDS)]
    kind: String,
    /// Kafka's brokers, RocketMQ's name servers, or RabbitMQ's management API
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true, help_heading = OTHER_SIDE)]
    from: Vec<String>,
    /// Kafka, RocketMQ: the topics; * stands for any text, and ! leaves names out [default: *]
    #[arg(long = "topic", value_name = "PATTERN")]
    topics: Vec<String>,
    /// Kafka, RocketMQ: the groups [default: *]
    #[arg(long = "group", value_name = "PATTERN")]
    groups: Vec<String>,
    /// Print JSON, which names every object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    access: RemoteAccess,
}

impl Command {
    pub fn run(&self) -> Result<(), CommandError> {
        let Command::Check(check) = self;
        let report = check.read()?;
        let findings = report.findings.iter().map(|(finding, objects)| {
            let mut row = json!(finding);
            row["objects"] = json!(objects);
            row
        });
        let document = json!({
            "passes": report.passes(),
            "findings": Vec::from_iter(findings),
            "checked": report.checked,
            "not_checked": report.not_checked,
        });
        // The gravest findings come last, where a terminal still shows them.
        let texts = report.findings.iter().rev().map(|(finding, objects)| paragraph(finding, objects));
        Output::new(check.json).document_or_texts(&document, texts.chain([summary(&report)]))?;
        super::exit_with(if report.passes() { 0 } else { FAILED })
    }
}

impl Check {
    fn read(&self) -> Result<Report, CommandError> {
        let Check { kind, from, topics, groups, access, .. } = self;
        let mechanism = access.sasl.as_deref();
        let namespace = access.remote_namespace.as_deref();
        let request = Request { kind, addresses: from, mechanism, namespace, topics, groups };
        request.validate().map_err(CommandError::usage)?;
        let login = access.remote_user.clone().zip(access.password()?);
        let way = Access { addresses: from.clone(), tls: access.tls(from)?, login: login.clone(), timeout: TIMEOUT };
        let get = |path: &str| access.get_json(&from[0], login.clone(), path, TIMEOUT).map_err(|error| error.text);
        let report = request.run(way, get);
        report.map_err(|why| CommandError::failed(format!("nothing was checked: {why}")))
    }
}

fn paragraph(Finding { verdict, kind, setting, reason }: &Finding, objects: &[Object]) -> String {
    let name = |object: &Object| match object.value.as_deref() {
        None | Some("") => object.name.clone(),
        Some(value) => format!("{} ({value})", object.name),
    };
    let mut names = Vec::from_iter(objects.iter().take(NAMED_MAX).map(name)).join(", ");
    if objects.len() > NAMED_MAX {
        names += &format!(" and {} more", objects.len() - NAMED_MAX);
    }
    format!("{}: {}\n  {kind} {}\n  {}\n", word(verdict), plain(setting), plain(&names), plain(reason))
}

fn summary(report: &Report) -> String {
    let checked = Vec::from_iter(report.checked.iter().map(|(kind, count)| format!("{kind} {count}"))).join(", ");
    let count = |verdict| report.findings.keys().filter(|finding| finding.verdict == verdict).count();
    let [refused, unknown, differs] = [Verdict::Refused, Verdict::Unknown, Verdict::Differs].map(count);
    format!(
        "Checked: {}.\nNot checked: {}.\nFindings: refused {refused}, unknown {unknown}, differs {differs}.\n",
        if checked.is_empty() { "nothing" } else { &checked },
        report.not_checked,
    )
}
