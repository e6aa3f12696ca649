// SPDX-License-Identifier: Apache-2.0
//! `polylog queue`: creates, lists, describes, purges and deletes queues through `/v1`.

use super::binding;
use super::flags::{InNamespace, InNamespaces, Names, object, read_field};
use crate::outcome::CommandError;
use crate::remote::api::{Shown, cell, table, with_printed_names};
use crate::terminal::output::{Column, Output, details, reasons};
use clap::{Args, Subcommand};
use ops::text::bytes;
use ops::text::query::encoded;
use serde_json::{Value, json};

const COLUMNS: &[Shown] = &[
    (Column::Text("NAMESPACE"), "vhost"),
    (Column::Text("NAME"), "name"),
    (Column::Number("READY"), "messages_ready"),
    (Column::Number("UNACKED"), "messages_unacknowledged"),
    (Column::Number("CONSUMERS"), "consumers"),
    (Column::Text("ARGUMENTS"), "arguments"),
];
const CONSUMER_COLUMNS: &[Shown] = &[
    (Column::Text("CONSUMER"), "tag"),
    (Column::Number("CONNECTION"), "client/connection_id"),
    (Column::Text("USER"), "client/user"),
    (Column::Number("PREFETCH"), "prefetch"),
    (Column::Number("UNACKED"), "messages_unacknowledged"),
    (Column::Text("ACTIVE"), "active"),
];

#[derive(Subcommand, Debug)]
pub enum QueueCommand {
    /// Create queues; an existing queue must have the same options
    Create(Create),
    /// List queues
    List(InNamespaces),
    /// Show messages, options, bindings and consumers
    Describe(Describe),
    /// Move the messages that wait to another queue, each exactly once
    Move(super::dead_letters::Move),
    /// Delete the messages that wait for a consumer
    Purge(Purge),
    /// Delete queues with their messages and bindings
    Delete(Delete),
}

#[derive(Args, Debug)]
pub struct Create {
    #[command(flatten)]
    names: Names,
    /// The type of queue [default: classic]
    #[arg(long = "type", short = 't', value_name = "TYPE", value_parser = ["classic", "quorum", "stream"])]
    kind: Option<String>,
    /// Lose the queue and its messages at a restart
    #[arg(long)]
    transient: bool,
    /// Delete the queue when its last consumer leaves
    #[arg(long)]
    auto_delete: bool,
    /// An argument, such as x-max-length=1000; repeatable
    #[arg(long = "argument", short, value_name = "NAME=VALUE", value_parser = read_field)]
    arguments: Vec<(String, Value)>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Describe {
    #[command(flatten)]
    names: Names,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Purge {
    #[command(flatten)]
    names: Names,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Delete {
    #[command(flatten)]
    names: Names,
    /// Refuse a queue that has messages
    #[arg(long)]
    if_empty: bool,
    /// Refuse a queue that has consumers
    #[arg(long)]
    if_unused: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    place: InNamespace,
}

impl QueueCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            QueueCommand::Create(create) => create.run(),
            QueueCommand::List(place) => place.api.list("queues", &place.parameter(), COLUMNS),
            QueueCommand::Describe(describe) => describe.run(),
            QueueCommand::Move(command) => command.run(),
            QueueCommand::Purge(purge) => purge.run(),
            QueueCommand::Delete(delete) => delete.run(),
        }
    }
}

impl Create {
    fn run(&self) -> Result<(), CommandError> {
        let mut arguments = object(&self.arguments);
        if let Some(kind) = &self.kind {
            arguments["x-queue-type"] = kind.as_str().into();
        }
        let body = json!({ "durable": !self.transient, "auto_delete": self.auto_delete, "arguments": arguments });
        self.place.declare_each("queue", &self.names.names, &body)
    }
}

impl Describe {
    fn run(&self) -> Result<(), CommandError> {
        let Describe { names: Names { names }, place } = self;
        let mut queues = Vec::new();
        for name in names {
            let mut queue = with_printed_names(place.fetch("queue", name)?);
            queue["bindings"] = binding::find(place, &format!("to_queue={}", encoded(name)))?.into();
            let parameters = format!("{}&queue={}", place.parameter(), encoded(name));
            queue["consumer_details"] = place.api.printed_rows("consumers", &parameters)?.into();
            queues.push(queue);
        }
        Output::new(place.api.json).document_or_texts(&json!({ "queues": queues }), queues.iter().map(to_text))
    }
}

impl Purge {
    fn run(&self) -> Result<(), CommandError> {
        let Purge { names: Names { names }, place, .. } = self;
        check_names(place, names)?;
        let path = |name: &String| place.path("queue", name, "/messages");
        place.api.confirm_each("Purge", names, path)?;
        place.api.delete_each("queue", "purged", names, path)
    }
}

impl Delete {
    fn run(&self) -> Result<(), CommandError> {
        let Delete { names: Names { names }, if_empty, if_unused, place, .. } = self;
        check_names(place, names)?;
        let path =
            |name: &String| format!("{}&if_empty={if_empty}&if_unused={if_unused}", place.path("queue", name, ""));
        place.api.confirm_each("Delete", names, path)?;
        place.api.delete_each("queue", "deleted", names, path)
    }
}

/// One wrong name stops a command before any deletion.
fn check_names(place: &InNamespace, names: &[String]) -> Result<(), CommandError> {
    names.iter().try_for_each(|name| place.fetch("queue", name).map(drop))
}

fn to_text(queue: &Value) -> String {
    let field = |name: &str| cell(&queue[name]);
    let mut kind = vec![field("type"), if queue["durable"] == true { "durable" } else { "transient" }.to_owned()];
    if queue["auto_delete"] == true {
        kind.push("auto-delete".to_owned());
    }
    if let Some(owner) = queue["owner"].as_u64() {
        kind.push(format!("exclusive to connection {owner}"));
    }
    let ready = field("messages_ready");
    let unacknowledged = field("messages_unacknowledged");
    let size = bytes(queue["bytes"].as_u64().unwrap_or(0));
    let policies = ["regular", "operator"].into_iter().filter_map(|kind| queue["policies"][kind].as_str());
    let dropped = queue["dropped"].as_object().into_iter().flatten();
    let mut text = details([
        ("queue", field("name")),
        ("namespace", field("vhost")),
        ("type", kind.join(", ")),
        ("messages", format!("{ready} ready, {unacknowledged} unacknowledged, {size}")),
        ("dropped", reasons(dropped.map(|(reason, count)| (reason, count.as_u64().unwrap_or(0))))),
        ("consumers", field("consumers")),
        ("arguments", field("arguments")),
        ("policy", policies.collect::<Vec<_>>().join(", ")),
    ]);
    text += &binding::to_text(&queue["bindings"]);
    if head_mqtt::topic::is_queue(&field("name")) {
        text += "\nThe queue belongs to an MQTT session or share: see `polylog mqtt subscription list`.\n";
    }
    if let Some(consumers) = queue["consumer_details"].as_array().filter(|consumers| !consumers.is_empty()) {
        text += &format!("\n{}", table(consumers, CONSUMER_COLUMNS));
    }
    text
}
