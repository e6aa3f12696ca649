// SPDX-License-Identifier: Apache-2.0
//! `polylog context` manages the file of contexts. No verb talks to a broker or prints a token.
//!
//! JSON: `list` prints `{"contexts": [{name, current, api, server, amqp, tls, ca_file, has_token}]}`; the other
//! commands print `{"done": [name]}`.

use crate::outcome::CommandError;
use crate::remote::contexts::{Context, Contexts};
use crate::remote::http::Address;
use crate::remote::kafka::split_server;
use crate::terminal::output::{Column, Output, plain};
use crate::terminal::prompt::require_secret;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Subcommand, Debug)]
pub enum ContextCommand {
    /// Store a context, or replace the context of this name
    Add(Add),
    /// Make a context the default of all commands
    Use {
        /// The context
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use no context, so that commands reach the local broker
        #[arg(long, conflicts_with = "name")]
        none: bool,
        #[command(flatten)]
        format: Format,
    },
    /// List the contexts
    List(Format),
    /// Remove a context with its token
    Remove {
        /// The context
        name: String,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Args, Debug)]
pub struct Format {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
pub struct Add {
    /// The name, such as production
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// HTTP address: HOST:PORT, or an http or https URL
    #[arg(long, value_name = "ADDRESS")]
    api: String,
    /// Kafka address [default: the host of --api with port 9092]
    #[arg(long, value_name = "HOST:PORT")]
    server: Option<String>,
    /// AMQP address [default: the host of --server with port 5672, or 5671 for TLS]
    #[arg(long, value_name = "HOST:PORT")]
    amqp: Option<String>,
    /// Use TLS for Kafka and AMQP, as an https URL and --ca-file also do
    #[arg(long)]
    tls: bool,
    /// Trust only the authorities in this PEM file
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Bearer token; - reads the token from standard input
    #[arg(long, value_name = "TOKEN")]
    token: Option<String>,
    #[command(flatten)]
    format: Format,
}

impl ContextCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        let mut file = Contexts::load()?;
        let (verb, name, format) = match self {
            ContextCommand::List(format) => return list(&file, format),
            ContextCommand::Add(add) => {
                let replaced = file.contexts.insert(add.name.clone(), add.context()?);
                (if replaced.is_some() { "replaced" } else { "added" }, Some(&add.name), &add.format)
            }
            ContextCommand::Use { name, format, .. } => {
                name.as_ref().map(|name| file.find(name)).transpose()?;
                file.current.clone_from(name);
                ("current", name.as_ref(), format)
            }
            ContextCommand::Remove { name, format } => {
                file.find(name)?;
                file.contexts.remove(name);
                file.current.take_if(|current| current == name);
                ("removed", Some(name), format)
            }
        };
        file.save()?;
        if format.json {
            return Output::new(true).document(&json!({ "done": name.as_slice() }));
        }
        tell!("{verb}: {}", plain(name.map_or("no context", |name| name)));
        Ok(())
    }
}

impl Add {
    fn context(&self) -> Result<Context, CommandError> {
        let is_https = Address::read(&self.api)?.to_string().starts_with("https:");
        for server in self.server.iter().chain(&self.amqp) {
            split_server(server, 0)?;
        }
        Ok(Context {
            api: self.api.clone(),
            server: self.server.clone(),
            amqp: self.amqp.clone(),
            tls: self.tls || is_https,
            ca_file: self.ca_file.as_deref().map(checked_authorities).transpose()?,
            token: match self.token.as_deref() {
                Some("-") => Some(require_secret("Token")?),
                token => token.map(str::to_owned),
            },
        })
    }
}

/// Returns the absolute path, because later commands run in other directories.
pub(super) fn checked_authorities(file: &Path) -> Result<String, CommandError> {
    kafka_client::tls::read_certificates(file)?;
    let absolute = std::path::absolute(file).ok().and_then(|path| path.into_os_string().into_string().ok());
    absolute.ok_or_else(|| CommandError::usage(format!("{}: the path is not valid UTF-8", file.display())))
}

fn list(file: &Contexts, format: &Format) -> Result<(), CommandError> {
    let row = |(name, Context { api, server, amqp, tls, ca_file, token }): (&String, &Context)| {
        json!({
            "name": name, "current": file.current.as_ref() == Some(name), "api": api, "server": server, "amqp": amqp,
            "tls": tls, "ca_file": ca_file, "has_token": token.is_some(),
        })
    };
    let rows: Vec<_> = file.contexts.iter().map(row).collect();
    let columns = [
        (Column::Text("NAME"), "name"),
        (Column::Text("CURRENT"), "current"),
        (Column::Text("API"), "api"),
        (Column::Text("SERVER"), "server"),
        (Column::Text("TOKEN"), "has_token"),
    ];
    crate::terminal::list::print(Output::new(format.json), json!({ "contexts": rows }), &rows, &columns)
}
