// SPDX-License-Identifier: Apache-2.0
//! `polylog exchange`: creates, lists, describes, tests and deletes exchanges through `/v1`.
//!
//! The default exchange has the empty name. Tables call that exchange `amq.default`, and arguments take both names.

use super::binding;
use super::flags::{InNamespace, InNamespaces, Names, object, read_field};
use crate::outcome::CommandError;
use crate::remote::api::{Shown, cell, parse, with_printed_names};
use crate::terminal::output::{Column, Output, details, plain};
use crate::terminal::prompt::confirm;
use clap::{Args, Subcommand};
use contract::users::DEFAULT_EXCHANGE;
use ops::admin::bindings::Destinations;
use ops::text::query::encoded;
use serde_json::{Value, json};

const COLUMNS: &[Shown] = &[
    (Column::Text("NAMESPACE"), "vhost"),
    (Column::Text("NAME"), "name"),
    (Column::Text("TYPE"), "type"),
    (Column::Text("DURABLE"), "durable"),
    (Column::Text("ARGUMENTS"), "arguments"),
];

#[derive(Subcommand, Debug)]
pub enum ExchangeCommand {
    /// Create exchanges; an existing exchange must have the same options
    Create(Create),
    /// List exchanges
    List(InNamespaces),
    /// Show options, traffic and bindings
    Describe(Describe),
    /// Show the queues and topics that a message would reach; nothing is published
    Test(Test),
    /// Delete exchanges with their bindings
    Delete(Delete),
}

#[derive(Args, Debug)]
pub struct Create {
    #[command(flatten)]
    names: Names,
    /// direct, fanout, topic, headers, x-consistent-hash or x-delayed-message
    #[arg(long = "type", short = 't', value_name = "TYPE", default_value = "direct")]
    kind: String,
    /// Lose the exchange at a restart
    #[arg(long)]
    transient: bool,
    /// Delete the exchange with its last binding
    #[arg(long)]
    auto_delete: bool,
    /// Accept messages from other exchanges only
    #[arg(long)]
    internal: bool,
    /// An argument, such as alternate-exchange=rest; repeatable
    #[arg(long = "argument", short, value_name = "NAME=VALUE", value_parser = read_field)]
    arguments: Vec<(String, Value)>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Describe {
    /// One or more names; amq.default is the default exchange
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Test {
    /// The exchange
    name: String,
    /// The message's routing key
    #[arg(long, value_name = "KEY", default_value = "")]
    routing_key: String,
    /// A header of the message; repeatable
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = read_field)]
    headers: Vec<(String, Value)>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Delete {
    #[command(flatten)]
    names: Names,
    /// Refuse an exchange that has bindings
    #[arg(long)]
    if_unused: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    place: InNamespace,
}

impl ExchangeCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            ExchangeCommand::Create(create) => create.run(),
            ExchangeCommand::List(place) => {
                let rows = place.api.printed_rows("exchanges", &place.parameter())?;
                place.api.print(&json!({ "exchanges": rows }), &with_default_named(&rows, "name"), COLUMNS)
            }
            ExchangeCommand::Describe(describe) => describe.run(),
            ExchangeCommand::Test(test) => test.run(),
            ExchangeCommand::Delete(delete) => delete.run(),
        }
    }
}

impl Test {
    fn run(&self) -> Result<(), CommandError> {
        let Test { name, routing_key, headers, place } = self;
        refuse_default(name)?;
        let body = json!({ "key": routing_key, "headers": object(headers) });
        let path = place.path("exchange", name, "/test");
        let answer = place.api.call(&format!("exchange {name:?}"), "POST", &path, Some(&body))?;
        let Destinations { queues, topics } = parse(answer.clone())?;
        let named = queues.iter().map(|name| ("queue", name)).chain(topics.iter().map(|name| ("topic", name)));
        let lines: String = named.map(|(kind, name)| format!("{kind} {}\n", plain(name))).collect();
        if lines.is_empty() {
            tell!("no queue and no topic would take the message");
        }
        Output::new(place.api.json).document_or_texts(&answer, [lines].into_iter())
    }
}

impl Create {
    fn run(&self) -> Result<(), CommandError> {
        self.names.names.iter().try_for_each(|name| refuse_default(name))?;
        let body = json!({
            "type": self.kind,
            "durable": !self.transient,
            "auto_delete": self.auto_delete,
            "internal": self.internal,
            "arguments": object(&self.arguments),
        });
        self.place.declare_each("exchange", &self.names.names, &body)
    }
}

impl Describe {
    fn run(&self) -> Result<(), CommandError> {
        let mut exchanges = Vec::new();
        for name in self.names.iter().map(|name| wire_name(name)) {
            let mut exchange = with_printed_names(self.fetch(name)?);
            exchange["bindings"] = binding::find(&self.place, &format!("source={}", encoded(name)))?.into();
            exchanges.push(exchange);
        }
        let texts = with_default_named(&exchanges, "name").into_iter().map(|exchange| to_text(&exchange));
        Output::new(self.place.api.json).document_or_texts(&json!({ "exchanges": exchanges }), texts)
    }

    fn fetch(&self, name: &str) -> Result<Value, CommandError> {
        if !name.is_empty() {
            return self.place.fetch("exchange", name);
        }
        // No path can hold the empty name, but the empty name comes first in the list.
        let path = format!("exchanges?limit=1&{}", self.place.parameter());
        Ok(self.place.api.call(DEFAULT_EXCHANGE, "GET", &path, None)?["exchanges"][0].clone())
    }
}

impl Delete {
    fn run(&self) -> Result<(), CommandError> {
        let Delete { names: Names { names }, if_unused, yes, place } = self;
        // One wrong name stops the command before any deletion.
        for name in names {
            refuse_default(name)?;
            place.fetch("exchange", name)?;
        }
        if !yes {
            confirm(&format!("Delete {} with all bindings?", names.join(", ")))?;
        }
        let path = |name: &String| format!("{}&if_unused={if_unused}", place.path("exchange", name, ""));
        place.api.delete_each("exchange", "deleted", names, path)
    }
}

/// Returns the name that the broker knows: the empty name for `amq.default`.
pub fn wire_name(name: &str) -> &str {
    if name == DEFAULT_EXCHANGE { "" } else { name }
}

/// Refuses the default exchange as the object of a change.
pub fn refuse_default(name: &str) -> Result<(), CommandError> {
    if wire_name(name).is_empty() {
        return Err(CommandError::failed("the default exchange cannot change: it always reaches each queue by name"));
    }
    Ok(())
}

/// Returns the rows for a table, in which `field` shows the default exchange as `amq.default`.
pub fn with_default_named(rows: &[Value], field: &str) -> Vec<Value> {
    let mut rows = rows.to_vec();
    rows.iter_mut().filter(|row| row[field] == "").for_each(|row| row[field] = DEFAULT_EXCHANGE.into());
    rows
}

fn to_text(exchange: &Value) -> String {
    let field = |name: &str| cell(&exchange[name]);
    let mut kind = vec![field("type"), if exchange["durable"] == true { "durable" } else { "transient" }.to_owned()];
    for (flag, word) in [("auto_delete", "auto-delete"), ("internal", "internal")] {
        if exchange[flag] == true {
            kind.push(word.to_owned());
        }
    }
    let text = details([
        ("exchange", field("name")),
        ("namespace", field("vhost")),
        ("type", kind.join(", ")),
        ("messages", format!("{} in, {} out since the node started", field("received"), field("routed"))),
        ("arguments", field("arguments")),
        ("policy", exchange["policy"].as_str().unwrap_or_default().to_owned()),
    ]);
    text + &binding::to_text(&exchange["bindings"])
}
