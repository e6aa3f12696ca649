// SPDX-License-Identifier: Apache-2.0
//! `polylog definitions` exports and imports users, namespaces, policies, exchanges, queues and bindings in RabbitMQ's
//! definitions format.

use crate::outcome::CommandError;
use crate::remote::api::{Api, in_namespace, parse};
use crate::terminal::output::{Output, plain};
use clap::{Args, Subcommand};
use ops::api::shapes::Imported;
use serde_json::Value;
use std::io::Read;
use std::path::{Path, PathBuf};

#[derive(Subcommand, Debug)]
pub enum DefinitionsCommand {
    /// Print all definitions as JSON; messages are not included
    Export(Export),
    /// Create the objects in a definitions file; other objects are kept
    Import(Import),
}

#[derive(Args, Debug)]
pub struct Export {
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
            DefinitionsCommand::Export(Export { namespace, api }) => {
                let all = api.call("definitions", "GET", &path(namespace.as_ref()), None)?;
                if let Some(note) = all["polylog_note"].as_str() {
                    tell!("polylog: {}", plain(note));
                }
                Output::new(true).document(&all)
            }
            DefinitionsCommand::Import(Import { file, namespace, api, .. }) => {
                let name = file.display().to_string();
                let all = read(file).map_err(|why| CommandError::usage(format!("{name}: {why}")))?;
                let Imported { skipped } = parse(api.call(&name, "POST", &path(namespace.as_ref()), Some(&all))?)?;
                skipped.iter().for_each(|part| tell!("polylog: skipped {}", plain(part)));
                api.say("imported", &[name])
            }
        }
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
