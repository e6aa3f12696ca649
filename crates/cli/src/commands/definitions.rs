// SPDX-License-Identifier: Apache-2.0
//! `polylog definitions` exports the whole configuration and applies it. It also reads and writes RabbitMQ's format.

use crate::outcome::CommandError;
use crate::remote::api::{Api, in_namespace, parse};
use crate::terminal::output::{Output, plain};
use crate::terminal::prompt;
use clap::{Args, Subcommand, ValueEnum};
use ops::admin::Fields;
use ops::admin::definitions::{AppliedDefinitions, ApplyDefinitions, DefinitionChange, ExportedDefinitions, MARK};
use ops::api::shapes::Imported;
use ops::text::counted;
use serde_json::{Value, json};
use std::io::Read;
use std::path::{Path, PathBuf};

/// One request applies changes for this long, well within the default of `--timeout`. Further requests follow.
const STEP_MS: u64 = 10_000;

#[derive(Subcommand, Debug)]
pub enum DefinitionsCommand {
    /// Print the whole configuration as JSON, without secrets and messages
    Export(Export),
    /// Show how the broker differs from an exported file, and apply the difference
    Apply(Apply),
    /// Create the objects in RabbitMQ's definitions file; other objects are kept
    Import(Import),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Polylog,
    Rabbitmq,
}

#[derive(Args, Debug)]
pub struct Apply {
    /// Definitions file, or - for standard input
    file: PathBuf,
    /// JSON file with the passwords and other secrets of new objects, or - for standard input
    #[arg(long, value_name = "FILE")]
    secrets: Option<PathBuf>,
    /// Only show the difference
    #[arg(long)]
    dry_run: bool,
    /// Also delete the objects that the file lacks, and allow shorter retentions
    #[arg(long)]
    prune: bool,
    /// Do not ask before a prune
    #[arg(long, short)]
    yes: bool,
    /// Apply the file of one namespace to this namespace
    #[arg(long, alias = "vhost", value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct Export {
    /// RabbitMQ's format has password hashes, and lacks topics and much else
    #[arg(long, value_enum, default_value = "polylog")]
    format: Format,
    /// Export only this namespace, without users
    #[arg(long, alias = "vhost", value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct Import {
    /// Definitions file, or - for standard input
    file: PathBuf,
    /// Do not ask for confirmation if messages would go
    #[arg(long, short)]
    yes: bool,
    /// Import into this namespace, without users
    #[arg(long, alias = "vhost", value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    api: Api,
}

fn path(namespace: Option<&String>) -> String {
    format!("definitions?{}", in_namespace(namespace))
}

impl DefinitionsCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            DefinitionsCommand::Export(Export { format: Format::Polylog, namespace, api }) => {
                let path = format!("definitions/export?{}", in_namespace(namespace.as_ref()));
                let exported: ExportedDefinitions = parse(api.call("definitions", "GET", &path, None)?)?;
                exported.notes.iter().for_each(|note| tell!("polylog: {}", plain(note)));
                print(&exported.to_text())
            }
            DefinitionsCommand::Apply(apply) => apply.run(),
            DefinitionsCommand::Export(Export { format: Format::Rabbitmq, namespace, api }) => {
                let all = api.call("definitions", "GET", &path(namespace.as_ref()), None)?;
                if let Some(note) = all["polylog_note"].as_str() {
                    tell!("polylog: {}", plain(note));
                }
                if let Some(omitted) = all["polylog_omits"].as_str() {
                    tell!("polylog: skipped {}", plain(omitted));
                }
                Output::new(true).document(&all)
            }
            DefinitionsCommand::Import(Import { file, namespace, api, .. }) => {
                let name = file.display().to_string();
                let all = read(file).map_err(|why| CommandError::usage(format!("{name}: {why}")))?;
                let Imported { skipped } = parse(api.call(&name, "POST", &path(namespace.as_ref()), Some(&all))?)?;
                let verb = if all.get(MARK).is_some() { "" } else { "skipped " };
                skipped.iter().for_each(|part| tell!("polylog: {verb}{}", plain(part)));
                api.say("imported", &[name])
            }
        }
    }
}

impl Apply {
    fn run(&self) -> Result<(), CommandError> {
        let mut request = ApplyDefinitions {
            definitions: read_object(&self.file)?,
            secrets: self.secrets.as_deref().map(read_object).transpose()?,
            prune: Some(self.prune),
            dry_run: Some(true),
            ..ApplyDefinitions::default()
        };
        let mut outcome = self.send(&request)?;
        if !self.api.json {
            print(&outcome.changes.iter().map(lines).collect::<String>())?;
        }
        let possible = outcome.changes.iter().filter(|change| change.error.is_none());
        if !self.dry_run && possible.clone().next().is_some() {
            let pruned = possible.filter(|it| it.action.needs_prune()).map(|it| (it.object.clone(), it.loss));
            let count = request.confirmed.insert(pruned.collect()).len() as u64;
            if count > 0 && !prompt::is_confirmed() {
                prompt::confirm(&format!("Delete or shorten {}? {}", counted(count, "object"), outcome.loss))?;
            }
            let request = ApplyDefinitions { dry_run: None, duration_ms_max: Some(STEP_MS), ..request };
            outcome = self.send_until_done(&request)?;
        }
        let failure =
            |it: &DefinitionChange| Some(CommandError::failed(format!("{}: {}", it.object, it.error.as_ref()?)));
        let errors: Vec<_> = outcome.changes.iter().filter_map(failure).collect();
        let count = counted((outcome.changes.len() - errors.len()) as u64, "change");
        let summary =
            if self.dry_run { format!("would apply {count}. {}", outcome.loss) } else { format!("applied {count}") };
        self.api.report(&json!(outcome), outcome.notes.iter().map(|note| format!("note: {note}")).chain([summary]))?;
        CommandError::all(errors)
    }

    fn send_until_done(&self, request: &ApplyDefinitions) -> Result<AppliedDefinitions, CommandError> {
        let mut all = self.send(request)?;
        while all.remaining > 0 {
            let next = self.send(request)?;
            if next.remaining >= all.remaining {
                return Err(CommandError::failed("the difference does not shrink; is another client undoing it?"));
            }
            all.remaining = next.remaining;
            // Each answer repeats the refusals and the notes of its comparison.
            all.changes.retain(|change| change.error.is_none());
            all.changes.extend(next.changes);
            all.notes.extend(next.notes);
            all.notes.sort();
            all.notes.dedup();
        }
        Ok(all)
    }

    fn send(&self, request: &ApplyDefinitions) -> Result<AppliedDefinitions, CommandError> {
        let path = format!("definitions/apply?{}", in_namespace(self.namespace.as_ref()));
        parse(self.api.call(&self.file.display().to_string(), "POST", &path, Some(&json!(request)))?)
    }
}

fn lines(change: &DefinitionChange) -> String {
    let refused = if change.error.is_some() { " (refused)" } else { "" };
    let heading = format!("{} {}{refused}\n", change.action.as_str(), plain(&change.object));
    change.details.iter().fold(heading, |text, detail| text + "  " + &plain(detail) + "\n")
}

fn print(text: &str) -> Result<(), CommandError> {
    let mut output = Output::new(false);
    output.bytes(text.as_bytes())?;
    output.flush()
}

fn read_object(file: &Path) -> Result<Fields, CommandError> {
    match read(file) {
        Ok(Value::Object(fields)) => Ok(fields),
        Ok(_) => Err(CommandError::usage(format!("{}: the file holds no JSON object", file.display()))),
        Err(why) => Err(CommandError::usage(format!("{}: {why}", file.display()))),
    }
}

fn read(file: &Path) -> Result<Value, String> {
    let mut text = String::new();
    let read = match file.to_str() {
        Some("-") => std::io::stdin().lock().read_to_string(&mut text).map(drop),
        _ => std::fs::read_to_string(file).map(|read| text = read),
    };
    read.map_err(|error| error.to_string())?;
    serde_json::from_str(&text).map_err(|error| error.to_string())
}
