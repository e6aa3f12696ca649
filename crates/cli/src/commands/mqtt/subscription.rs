// SPDX-License-Identifier: Apache-2.0
//! `polylog mqtt subscription` and `polylog mqtt share`: filters as the clients wrote them.

use super::parameters;
use crate::commands::flags::InNamespace;
use crate::outcome::CommandError;
use crate::remote::api::Shown;
use crate::terminal::output::{Column, reasons};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

pub const COLUMNS: &[Shown] = &[
    (Column::Text("CLIENT ID"), "client_id"),
    (Column::Text("FILTER"), "filter"),
    (Column::Number("QOS"), "qos"),
    (Column::Text("OPTIONS"), "options"),
];
const SHARE_COLUMNS: &[Shown] = &[
    (Column::Text("FILTER"), "filter"),
    (Column::Number("MEMBERS"), "members"),
    (Column::Number("ONLINE"), "connected"),
    (Column::Number("QUEUED"), "messages/queued"),
    (Column::Number("IN FLIGHT"), "messages/inflight"),
    (Column::Text("DROPPED"), "dropped"),
];

#[derive(Subcommand, Debug)]
pub enum SubscriptionCommand {
    /// List the subscriptions of connected and absent clients
    List(List),
}

#[derive(Subcommand, Debug)]
pub enum ShareCommand {
    /// List shared subscriptions with their members and backlogs
    List(InNamespace),
}

#[derive(Args, Debug)]
pub struct List {
    /// List only this client
    #[arg(long, value_name = "CLIENT_ID")]
    client: Option<String>,
    /// List only the filters that match this topic name
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    #[command(flatten)]
    place: InNamespace,
}

impl SubscriptionCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        let SubscriptionCommand::List(List { client, topic, place }) = self;
        let query = parameters(place, &[("client_id", client.as_deref()), ("topic", topic.as_deref())]);
        let mut subscriptions: Vec<Value> = place.api.rows("mqtt/subscriptions", &query)?;
        subscriptions.sort_by(|one, other| one["client_id"].as_str().cmp(&other["client_id"].as_str()));
        let rows: Vec<Value> = subscriptions.iter().map(table_row).collect();
        place.api.print(&json!({ "subscriptions": subscriptions }), &rows, COLUMNS)
    }
}

impl ShareCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        let ShareCommand::List(place) = self;
        let shares: Vec<Value> = place.api.rows("mqtt/shares", &place.parameter())?;
        let mut rows = shares.clone();
        for row in &mut rows {
            row["dropped"] = Some(dropped(row)).filter(|text| !text.is_empty()).into();
        }
        place.api.print(&json!({ "shares": shares }), &rows, SHARE_COLUMNS)
    }
}

/// The drops of a session or a share, by reason.
pub fn dropped(row: &Value) -> String {
    let counts = row["messages"]["dropped"].as_object().into_iter().flatten();
    reasons(counts.map(|(reason, count)| (reason, count.as_u64().unwrap_or(0))))
}

/// Adds the options that differ from MQTT's defaults.
pub fn table_row(subscription: &Value) -> Value {
    let option = |name: &str| match &subscription[name] {
        Value::Bool(true) => Some(name.to_owned()),
        value => value.as_u64().filter(|number| *number > 0).map(|number| format!("{name}={number}")),
    };
    let names = ["no_local", "retain_as_published", "retain_handling", "subscription_id"];
    let mut row = subscription.clone();
    row["options"] = names.into_iter().filter_map(option).collect();
    row
}
