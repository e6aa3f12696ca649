// SPDX-License-Identifier: Apache-2.0
//! `polylog binding`: creates, lists, describes and deletes bindings through `/v1`.
//!
//! A binding has no name. `delete` therefore takes the arguments of `create`, or the id that `describe` prints.

use super::exchange::{refuse_default, wire_name, with_default_named};
use super::flags::{InNamespace, InNamespaces, object, read_field};
use crate::outcome::{CommandError, NOT_FOUND};
use crate::remote::api::{Shown, table, with_printed_names};
use crate::terminal::output::Column;
use crate::terminal::prompt::confirm;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use ops::text::query::encoded;
use serde_json::{Value, json};

const NAMESPACE: Shown = (Column::Text("NAMESPACE"), "vhost");
const ID: Shown = (Column::Text("ID"), "id");
const COLUMNS: &[Shown] = &[
    (Column::Text("SOURCE"), "source"),
    (Column::Text("DESTINATION"), "destination"),
    (Column::Text("TYPE"), "destination_type"),
    (Column::Text("KEY"), "routing_key"),
    (Column::Text("ARGUMENTS"), "arguments"),
];

#[derive(Subcommand, Debug)]
pub enum BindingCommand {
    /// Send an exchange's matching messages to a queue, a topic or another exchange
    Create(Create),
    /// List bindings
    List(InNamespaces),
    /// Show the bindings between two objects, with their ids
    Describe(Describe),
    /// Delete the binding that `create` makes from the same arguments
    Delete(Delete),
}

#[derive(Args, Debug)]
struct Ends {
    /// The exchange from which messages come
    source: String,
    /// The queue, or a topic if no queue has this name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    destination: String,
    /// The destination is an exchange
    #[arg(long)]
    to_exchange: bool,
}

#[derive(Args, Debug)]
struct Filter {
    /// The key or pattern that messages must match [default: empty]
    #[arg(long, short = 'k', value_name = "KEY")]
    routing_key: Option<String>,
    /// An argument, such as a header to match; repeatable
    #[arg(long = "argument", short, value_name = "NAME=VALUE", value_parser = read_field)]
    arguments: Vec<(String, Value)>,
}

#[derive(Args, Debug)]
pub struct Create {
    #[command(flatten)]
    ends: Ends,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Describe {
    #[command(flatten)]
    ends: Ends,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Delete {
    #[command(flatten)]
    ends: Ends,
    #[command(flatten)]
    filter: Filter,
    /// Choose the binding by the id that `describe` prints
    #[arg(long, allow_hyphen_values = true, conflicts_with_all = ["routing_key", "arguments"])]
    id: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    place: InNamespace,
}

impl BindingCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            BindingCommand::Create(create) => create.run(),
            BindingCommand::List(place) => {
                let rows = place.api.printed_rows("bindings", &place.parameter())?;
                let columns = [&[NAMESPACE], COLUMNS].concat();
                place.api.print(&json!({ "bindings": rows }), &with_default_named(&rows, "source"), &columns)
            }
            BindingCommand::Describe(Describe { ends, place }) => {
                let rows = ends.bindings(place)?;
                let columns = [&[ID], COLUMNS].concat();
                place.api.print(&json!({ "bindings": rows }), &with_default_named(&rows, "source"), &columns)
            }
            BindingCommand::Delete(delete) => delete.run(),
        }
    }
}

impl Create {
    fn run(&self) -> Result<(), CommandError> {
        let Create { ends, filter, place } = self;
        refuse_default(&ends.source)?;
        let body = json!({
            "destination": ends.destination,
            "destination_type": ends.destination_type(),
            "key": filter.key(),
            "arguments": object(&filter.arguments),
        });
        let path = place.path("exchange", &ends.source, "/bindings");
        let binding = with_printed_names(place.api.call(&ends.subject(), "POST", &path, Some(&body))?);
        let line = format!("bound: {}", ends.with_key(&binding));
        place.api.report(&json!({ "bindings": [binding] }), std::iter::once(line))
    }
}

impl Delete {
    fn run(&self) -> Result<(), CommandError> {
        let Delete { ends, filter, id, yes, place } = self;
        refuse_default(&ends.source)?;
        let is_meant = |binding: &&Value| match id {
            Some(id) => binding["id"] == id.as_str(),
            None => binding["routing_key"] == filter.key() && binding["arguments"] == object(&filter.arguments),
        };
        let bindings = ends.bindings(place)?;
        let Some(binding) = bindings.iter().find(is_meant) else {
            let existing = table(&bindings, &[&[ID], COLUMNS].concat());
            let advice = "none matches; choose one with --routing-key and --argument, or with --id";
            return Err(CommandError::new(NOT_FOUND, format!("{}: {advice}\n{existing}", ends.subject())));
        };
        if !yes {
            confirm(&format!("Delete the binding {}?", ends.with_key(binding)))?;
        }
        let id = binding["id"].as_str().unwrap_or_default();
        let path = place.path("exchange", &ends.source, &format!("/bindings/{}", encoded(id)));
        place.api.call(&ends.subject(), "DELETE", &path, None)?;
        place.api.report(&json!({ "deleted": [id] }), std::iter::once(format!("deleted: {}", ends.with_key(binding))))
    }
}

impl Ends {
    /// Returns at least one binding between the two objects.
    fn bindings(&self, place: &InNamespace) -> Result<Vec<Value>, CommandError> {
        let mut bindings = match find(place, &format!("source={}", encoded(wire_name(&self.source)))) {
            Err(CommandError { exit: NOT_FOUND, .. }) => {
                return Err(place.api.missing_among("exchange", "name", &self.source, &place.parameter()));
            }
            found => found?,
        };
        bindings.retain(|binding| {
            binding["destination"] == self.destination.as_str()
                && binding["destination_type"] == self.destination_type()
        });
        if bindings.is_empty() {
            let text = format!("there is no {}; see `polylog binding list`", self.subject());
            return Err(CommandError::new(NOT_FOUND, text));
        }
        Ok(bindings)
    }

    fn destination_type(&self) -> &'static str {
        if self.to_exchange { "exchange" } else { "queue" }
    }

    fn subject(&self) -> String {
        format!("binding from {:?} to {} {:?}", self.source, self.destination_type(), self.destination)
    }

    fn with_key(&self, binding: &Value) -> String {
        match binding["routing_key"].as_str().unwrap_or_default() {
            "" => format!("{} -> {}", self.source, self.destination),
            key => format!("{} -> {} (key {key})", self.source, self.destination),
        }
    }
}

impl Filter {
    fn key(&self) -> &str {
        self.routing_key.as_deref().unwrap_or_default()
    }
}

/// Gets the bindings of a namespace that the query parameter `end` selects.
pub fn find(place: &InNamespace, end: &str) -> Result<Vec<Value>, CommandError> {
    place.api.printed_rows("bindings", &format!("{}&{end}", place.parameter()))
}

/// Returns a blank line and a table for a description, or nothing if the array is empty.
pub fn to_text(bindings: &Value) -> String {
    match bindings.as_array().filter(|bindings| !bindings.is_empty()) {
        Some(bindings) => format!("\n{}", table(&with_default_named(bindings, "source"), COLUMNS)),
        None => String::new(),
    }
}
