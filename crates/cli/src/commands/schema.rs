// SPDX-License-Identifier: Apache-2.0
//! `polylog schema` lists, shows, compares, registers, checks, configures and deletes the registry's schemas.
//!
//! JSON: each verb prints the answer of its operation in `/v1`, and `list` prints `{"subjects": [...]}`.

use super::flags::InNamespace;
use crate::outcome::CommandError;
use crate::remote::api::parse;
use crate::terminal::output::{Column, Output, Table, details, plain};
use clap::{ArgGroup, Args, Subcommand};
use ops::admin::schemas::shapes::{DeletedVersions, LineChange, SchemaAnswer, SchemaConfig, SchemaDiff, SchemaLine};
use ops::admin::schemas::shapes::{SchemaOutcome, SchemaReference, SchemaVersion, SubjectAnswer};
use ops::text::moment::write_rfc3339;
use ops::text::query::encoded;
use serde_json::{Value, json};
use std::io::Read;
use std::path::{Path, PathBuf};

/// The broker refuses a larger schema anyway, so the command stops reading here.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

#[derive(Subcommand, Debug)]
pub enum SchemaCommand {
    /// List subjects with their latest versions
    List(List),
    /// Print a subject's versions and one schema, or the schema with an id
    Show(Show),
    /// Print the differences between two versions
    Diff(Diff),
    /// Register a file as a subject's next version
    Add(Offer),
    /// Check a file against a subject; the exit code is 1 if the schema is incompatible
    Check(Offer),
    /// Delete a subject or one version
    Delete(Delete),
    /// Print or change the compatibility and the mode of a subject or a namespace
    Config(Configure),
}

#[derive(Args, Debug)]
pub struct List {
    /// Also list softly deleted subjects
    #[arg(long)]
    deleted: bool,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("which").required(true).args(["subject", "id"]))]
pub struct Show {
    /// The subject, such as orders-value
    subject: Option<String>,
    /// The version
    #[arg(default_value = "latest", conflicts_with = "id")]
    version: String,
    /// The id or the guid that a record carries
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// Print only the schema's text
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Diff {
    /// The subject
    subject: String,
    /// The old version [default: the version before TO]
    from: Option<u32>,
    /// The new version [default: the latest]
    to: Option<u32>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Offer {
    /// The subject, such as orders-value for the values of the topic orders
    subject: String,
    /// The file with the schema; - is standard input
    file: PathBuf,
    /// avro, protobuf or json [default: by .avsc, .proto or $schema, else as the subject]
    #[arg(long, value_name = "NAME")]
    format: Option<String>,
    /// A schema that the file uses, under the name in the file; repeatable
    #[arg(long, value_name = "NAME=SUBJECT[:VERSION]", value_parser = read_reference)]
    reference: Vec<SchemaReference>,
    /// Sort everything whose order has no meaning
    #[arg(long)]
    normalize: bool,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Delete {
    /// The subject
    subject: String,
    /// Only this version
    version: Option<String>,
    /// Remove softly deleted versions for good; their records no longer decode
    #[arg(long)]
    permanent: bool,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Configure {
    /// The subject [default: all subjects of the namespace]
    subject: Option<String>,
    /// backward, forward or full, each also with _transitive, or none
    #[arg(long, value_name = "LEVEL")]
    compatibility: Option<String>,
    /// readwrite, readonly, readonly_override or import
    #[arg(long, value_name = "MODE")]
    mode: Option<String>,
    /// Admit the mode import beside existing versions
    #[arg(long, requires = "mode")]
    force: bool,
    /// Whether registrations sort everything whose order has no meaning
    #[arg(long, value_name = "BOOL")]
    normalize: Option<bool>,
    /// The subject for which this subject stands; an empty name ends the alias
    #[arg(long, value_name = "SUBJECT", requires = "subject")]
    alias: Option<String>,
    /// Return to the namespace's config, or to the defaults
    #[arg(long, conflicts_with_all = ["compatibility", "mode", "normalize", "alias"])]
    reset: bool,
    #[command(flatten)]
    place: InNamespace,
}

impl SchemaCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            SchemaCommand::List(List { deleted, place }) => place.api.list(
                "subjects",
                &format!("{}&deleted={deleted}", place.parameter()),
                &[
                    (Column::Text("SUBJECT"), "name"),
                    (Column::Text("FORMAT"), "latest/format"),
                    (Column::Number("VERSIONS"), "version_count"),
                    (Column::Number("LATEST"), "latest/version"),
                    (Column::Number("ID"), "latest/id"),
                    (Column::Text("COMPATIBILITY"), "compatibility"),
                ],
            ),
            SchemaCommand::Show(command) => command.run(),
            SchemaCommand::Diff(command) => command.run(),
            SchemaCommand::Add(offer) => offer.add(),
            SchemaCommand::Check(offer) => offer.check(),
            SchemaCommand::Delete(command) => command.run(),
            SchemaCommand::Config(command) => command.run(),
        }
    }
}

fn call(
    place: &InNamespace,
    subject: &str,
    method: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<Value, CommandError> {
    place.api.call(&format!("subject {subject:?}"), method, path, body)
}

impl Show {
    fn run(&self) -> Result<(), CommandError> {
        let place = &self.place;
        let (document, head, schema) = match (&self.subject, &self.id) {
            (Some(name), _) => {
                let subject: SubjectAnswer = parse(place.fetch("subject", name)?)?;
                let path = place.path("subject", name, &format!("/versions/{}", encoded(&self.version)));
                let document = call(place, name, "GET", &path, None)?;
                let shown: SchemaVersion = parse(document.clone())?;
                (document, describe(&subject, &shown), shown.schema)
            }
            (None, id) => {
                let document = place.api.call(
                    "the schema",
                    "GET",
                    &place.path("schema", id.as_deref().unwrap_or_default(), ""),
                    None,
                )?;
                let schema: SchemaAnswer = parse(document.clone())?;
                (document, vec![details(details_of(&schema))], schema)
            }
        };
        let text = schema.schema.lines().map(|line| plain(line) + "\n").collect();
        let head = if self.raw { Vec::new() } else { head };
        Output::new(place.api.json).document_or_texts(&document, head.into_iter().chain([text]))
    }
}

fn details_of(schema: &SchemaAnswer) -> [(&'static str, String); 4] {
    let reference = |it: &SchemaReference| format!("{}={}:{}", it.name, it.subject, it.version.unwrap_or_default());
    [
        ("id", schema.id.to_string()),
        ("guid", schema.guid.clone()),
        ("format", schema.format.clone()),
        ("references", schema.references.iter().map(reference).collect::<Vec<_>>().join(", ")),
    ]
}

fn describe(subject: &SubjectAnswer, shown: &SchemaVersion) -> Vec<String> {
    let columns = [
        Column::Number("VERSION"),
        Column::Number("ID"),
        Column::Text("REGISTERED"),
        Column::Text("BY"),
        Column::Text("STATE"),
    ];
    let mut table = Table::new(&columns);
    for it in &subject.versions {
        let time = write_rfc3339(it.registered_at_ms as i64);
        let user = it.registered_by.clone();
        let state = if it.deleted { "deleted" } else { "live" };
        table.row([
            it.version.to_string(),
            it.id.to_string(),
            time.unwrap_or_default(),
            user.unwrap_or_default(),
            state.to_owned(),
        ]);
    }
    let own = [
        ("subject", subject.name.clone()),
        ("compatibility", subject.compatibility.clone()),
        ("mode", subject.mode.clone()),
        ("version", shown.version.version.to_string()),
    ];
    vec![details(own.into_iter().chain(details_of(&shown.schema))), table.to_text()]
}

impl Diff {
    fn run(&self) -> Result<(), CommandError> {
        let mut path = self.place.path("subject", &self.subject, "/diff");
        for (name, version) in [("from", self.from), ("to", self.to)] {
            path.extend(version.map(|version| format!("&{name}={version}")));
        }
        let diff: SchemaDiff = parse(call(&self.place, &self.subject, "GET", &path, None)?)?;
        let SchemaDiff { from, to, .. } = diff;
        let verdict = |reader: u32, writer: u32, problems: &[String]| match problems {
            [] => format!("version {reader} reads the records of version {writer}\n"),
            _ => format!("version {reader} cannot read the records of version {writer}:\n{}", listed(problems)),
        };
        let verdicts = verdict(to, from, &diff.backward_problems) + &verdict(from, to, &diff.forward_problems);
        let text = format!("--- version {from}\n+++ version {to}\n{}", marked(&diff.lines));
        Output::new(self.place.api.json).document_or_texts(&diff, [text, verdicts].into_iter())
    }
}

fn marked(lines: &[SchemaLine]) -> String {
    let mark = |change| match change {
        LineChange::Kept => ' ',
        LineChange::Added => '+',
        LineChange::Removed => '-',
    };
    lines.iter().map(|line| format!("{}{}\n", mark(line.change), plain(&line.text))).collect()
}

fn listed(problems: &[String]) -> String {
    problems.iter().map(|problem| format!("  {}\n", plain(problem))).collect()
}

impl Offer {
    fn send(&self, dry_run: bool) -> Result<SchemaOutcome, CommandError> {
        let text = read(&self.file).map_err(|why| CommandError::usage(format!("{}: {why}", self.file.display())))?;
        let format =
            self.format.as_deref().or_else(|| match self.file.extension().and_then(|ending| ending.to_str()) {
                Some("avsc") => Some("avro"),
                Some("proto") => Some("protobuf"),
                _ => text.contains("\"$schema\"").then_some("json"),
            });
        let normalize = self.normalize.then_some(true);
        let body = json!({
            "schema": text, "format": format, "references": self.reference, "normalize": normalize, "dry_run": dry_run,
        });
        let path = self.place.path("subject", &self.subject, "/versions");
        let answer = call(&self.place, &self.subject, "POST", &path, Some(&body)).map_err(|mut error| {
            if format.is_none() && error.text.contains("Invalid AVRO schema") {
                error.text += "\nFor another format, pass --format json or --format protobuf.";
            }
            error
        });
        parse(answer?)
    }

    fn add(&self) -> Result<(), CommandError> {
        let outcome = self.send(false)?;
        let word = if outcome.created { "registered" } else { "exists" };
        let lines =
            outcome.version.iter().map(|it| format!("{word}: {}, version {}, id {}", self.subject, it.version, it.id));
        self.place.api.report(&json!(outcome), lines)
    }

    fn check(&self) -> Result<(), CommandError> {
        let outcome = self.send(true)?;
        let text = match (&outcome.version, &outcome.problems[..]) {
            (Some(there), _) => format!("compatible: version {} has this schema\n", there.version),
            (None, []) => format!("{}\ncompatible\n", marked(&outcome.lines)),
            (None, problems) => format!("{}\n{}", marked(&outcome.lines), listed(problems)),
        };
        Output::new(self.place.api.json).document_or_texts(&outcome, std::iter::once(text))?;
        if outcome.problems.is_empty() {
            return Ok(());
        }
        Err(CommandError::failed(format!("the schema is incompatible with subject {:?}", self.subject)))
    }
}

fn read(file: &Path) -> std::io::Result<String> {
    let source: Box<dyn Read> =
        if file == Path::new("-") { Box::new(std::io::stdin()) } else { Box::new(std::fs::File::open(file)?) };
    std::io::read_to_string(source.take(FILE_BYTES_MAX))
}

fn read_reference(text: &str) -> Result<SchemaReference, String> {
    ops::admin::schemas::read_reference(text).ok_or_else(|| "expected NAME=SUBJECT or NAME=SUBJECT:VERSION".to_owned())
}

impl Delete {
    fn run(&self) -> Result<(), CommandError> {
        let rest = self.version.as_ref().map(|version| format!("/versions/{}", encoded(version))).unwrap_or_default();
        let path = format!("{}&permanent={}", self.place.path("subject", &self.subject, &rest), self.permanent);
        let deleted: DeletedVersions = parse(call(&self.place, &self.subject, "DELETE", &path, None)?)?;
        let word = if self.permanent { "removed for good" } else { "deleted" };
        let lines = deleted.versions.iter().map(|version| format!("{word}: {}, version {version}", self.subject));
        self.place.api.report(&json!(deleted), lines)
    }
}

impl Configure {
    fn run(&self) -> Result<(), CommandError> {
        let Configure { subject, compatibility, mode, force, normalize, alias, reset, place } = self;
        let mut path = format!("schema-config?{}", place.parameter());
        path.extend(subject.as_ref().map(|subject| format!("&subject={}", encoded(subject))));
        let is_change = *reset || compatibility.is_some() || mode.is_some() || normalize.is_some() || alias.is_some();
        let change = json!({
            "compatibility": compatibility, "mode": mode, "force": force, "normalize": normalize, "alias": alias,
            "reset": reset,
        });
        let (method, body) = if is_change { ("PATCH", Some(&change)) } else { ("GET", None) };
        let config: SchemaConfig = parse(place.api.call("the config", method, &path, body)?)?;
        let text = details([
            ("compatibility", config.compatibility.clone()),
            ("mode", config.mode.clone()),
            ("normalize", config.normalize.to_string()),
            ("alias", config.alias.clone().unwrap_or_default()),
        ]);
        Output::new(place.api.json).document_or_texts(&config, std::iter::once(text))
    }
}
