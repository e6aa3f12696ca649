// SPDX-License-Identifier: Apache-2.0
//! `polylog connection`: lists and closes the client connections of all nodes, for every protocol.

use super::flags::InNamespaces;
use crate::now_ms;
use crate::outcome::CommandError;
use crate::remote::api::{Api, Shown, cell};
use crate::terminal::output::{Column, age};
use clap::{Args, Subcommand};
use ops::text::query::encoded;
use serde_json::{Value, json};

const COLUMNS: &[Shown] = &[
    (Column::Number("ID"), "id"),
    (Column::Number("NODE"), "node"),
    (Column::Text("PROTOCOL"), "protocol"),
    (Column::Text("NAMESPACE"), "vhost"),
    (Column::Text("USER"), "user"),
    (Column::Text("PEER"), "peer"),
    (Column::Number("AGE"), "age"),
    (Column::Number("IN/S"), "in_rate"),
    (Column::Number("OUT/S"), "out_rate"),
    (Column::Text("STATE"), "state"),
    (Column::Text("CLIENT"), "client_name"),
];

#[derive(Subcommand, Debug)]
pub enum ConnectionCommand {
    /// List the connections of all nodes, oldest first
    List(List),
    /// Close connections; most clients then connect again
    Close(Close),
}

#[derive(Args, Debug)]
pub struct List {
    /// List only this protocol: kafka, amqp, rocketmq or mqtt
    #[arg(long, value_name = "NAME")]
    protocol: Option<String>,
    /// List only this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    #[command(flatten)]
    place: InNamespaces,
}

#[derive(Args, Debug)]
pub struct Close {
    /// One or more ids from `connection list`
    #[arg(value_name = "ID", required = true)]
    ids: Vec<u64>,
    /// The text that a client gets, if its protocol carries a reason
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    api: Api,
}

impl ConnectionCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            ConnectionCommand::List(list) => list.run(),
            ConnectionCommand::Close(Close { ids, reason, api }) => {
                let query = reason.as_ref().map(|reason| format!("?reason={}", encoded(reason))).unwrap_or_default();
                api.delete_each("connection", "closed", ids, |id| format!("connections/{id}{query}"))
            }
        }
    }
}

impl List {
    fn run(&self) -> Result<(), CommandError> {
        let List { protocol, user, place } = self;
        let protocol = protocol.as_ref().map(|protocol| format!("&protocol={}", encoded(protocol))).unwrap_or_default();
        let mut connections = place.api.printed_rows("connections", &(place.parameter() + &protocol))?;
        connections.retain(|connection| user.as_deref().is_none_or(|user| connection["user"] == user));
        connections.sort_by_key(|connection| (connection["connected_at_ms"].as_u64(), connection["id"].as_u64()));
        let rows: Vec<Value> = connections.iter().map(table_row).collect();
        place.api.print(&json!({ "connections": connections }), &rows, COLUMNS)
    }
}

fn table_row(connection: &Value) -> Value {
    let mut row = connection.clone();
    let host = cell(&connection["peer"]["host"]);
    let port = &connection["peer"]["port"];
    row["peer"] = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }.into();
    let since_ms = connection["connected_at_ms"].as_u64().unwrap_or(0);
    row["age"] = age(now_ms().unsigned_abs().saturating_sub(since_ms)).into();
    row["state"] = match (connection["blocked"] == true, connection["throttled_by"].is_string()) {
        (true, _) => "blocked",
        (false, true) => "throttled",
        (false, false) => "open",
    }
    .into();
    if connection["tls"] == true {
        row["protocol"] = format!("{}+tls", cell(&connection["protocol"])).into();
    }
    row
}
