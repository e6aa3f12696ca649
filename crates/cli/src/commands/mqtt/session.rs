// SPDX-License-Identifier: Apache-2.0
//! `polylog mqtt session` and `polylog mqtt status`: the sessions of connected and absent clients, on all nodes.

use super::parameters;
use super::subscription::{self, dropped};
use crate::commands::flags::InNamespace;
use crate::now_ms;
use crate::outcome::CommandError;
use crate::remote::api::{Shown, cell, table};
use crate::terminal::output::{Column, Output, age, details};
use crate::terminal::prompt::confirm;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use ops::text::bytes;
use ops::text::counted;
use serde_json::{Value, json};

const COLUMNS: &[Shown] = &[
    (Column::Text("CLIENT ID"), "client_id"),
    (Column::Text("USER"), "user"),
    (Column::Text("STATE"), "state"),
    (Column::Number("FOR"), "for"),
    (Column::Text("ADDRESS"), "connection/address"),
    (Column::Number("SUBSCRIPTIONS"), "subscriptions"),
    (Column::Number("QUEUED"), "messages/queued"),
    (Column::Text("DROPPED"), "dropped"),
];

#[derive(Subcommand, Debug)]
pub enum SessionCommand {
    /// List the sessions of connected and absent clients
    List(List),
    /// Show sessions with their connections, wills, backlogs and subscriptions
    Describe(Clients),
    /// End sessions with their subscriptions and messages, and disconnect their clients
    End(End),
}

#[derive(Args, Debug)]
pub struct List {
    /// List only connected clients
    #[arg(long, conflicts_with = "offline")]
    online: bool,
    /// List only absent clients
    #[arg(long)]
    offline: bool,
    /// List only this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// List only client ids that contain this text
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Clients {
    /// One or more client ids
    #[arg(value_name = "CLIENT_ID", required = true, value_parser = NonEmptyStringValueParser::new())]
    client_ids: Vec<String>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct End {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    clients: Clients,
}

impl SessionCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            SessionCommand::List(list) => list.run(),
            SessionCommand::Describe(clients) => clients.describe(),
            SessionCommand::End(end) => end.run(),
        }
    }
}

impl List {
    fn run(&self) -> Result<(), CommandError> {
        let List { online, offline, user, contains, place } = self;
        let connected = (online != offline).then_some(if *online { "true" } else { "false" });
        let filters = [("connected", connected), ("user", user.as_deref()), ("contains", contains.as_deref())];
        let mut sessions: Vec<Value> = place.api.rows("mqtt/sessions", &parameters(place, &filters))?;
        sessions.sort_by(|one, other| one["client_id"].as_str().cmp(&other["client_id"].as_str()));
        let document = json!({ "sessions": sessions });
        for session in &mut sessions {
            session["state"] = state(session).into();
            session["for"] = duration(session).into();
            session["dropped"] = Some(dropped(session)).filter(|text| !text.is_empty()).into();
        }
        place.api.print(&document, &sessions, COLUMNS)
    }
}

impl Clients {
    /// One wrong id stops a command before any change.
    fn fetch(&self) -> Result<Vec<Value>, CommandError> {
        let Clients { client_ids, place } = self;
        let get = |id: &String| place.api.call("session", "GET", &place.path("mqtt/session", id, ""), None);
        client_ids.iter().map(get).collect()
    }

    fn describe(&self) -> Result<(), CommandError> {
        let mut sessions = self.fetch()?;
        let place = &self.place;
        for (session, id) in sessions.iter_mut().zip(&self.client_ids) {
            let query = parameters(place, &[("client_id", Some(id))]);
            session["subscription_details"] = place.api.rows::<Value>("mqtt/subscriptions", &query)?.into();
        }
        Output::new(place.api.json).document_or_texts(&json!({ "sessions": sessions }), sessions.iter().map(to_text))
    }
}

impl End {
    fn run(&self) -> Result<(), CommandError> {
        let Clients { client_ids, place } = &self.clients;
        let sessions = self.clients.fetch()?;
        if !self.yes {
            let counts = sessions.iter().flat_map(|one| ["queued", "inflight"].map(|kind| &one["messages"][kind]));
            let messages = counted(counts.filter_map(Value::as_u64).sum(), "message");
            confirm(&format!("End the session of {} with {messages}?", client_ids.join(", ")))?;
        }
        place.api.delete_each("session", "ended", client_ids, |id| place.path("mqtt/session", id, ""))
    }
}

pub fn status(place: &InNamespace) -> Result<(), CommandError> {
    let totals = place.api.call("totals", "GET", &format!("mqtt/totals?{}", place.parameter()), None)?;
    let count = |name: &str| totals[name].as_u64().unwrap_or(0);
    let online = count("connected");
    let shared = count("shared_subscriptions");
    let text = details([
        ("sessions", format!("{online} online, {} offline", count("sessions").saturating_sub(online))),
        ("subscriptions", format!("{} plain, {shared} shared", count("subscriptions"))),
        ("retained", format!("{}, {}", counted(count("retained"), "message"), bytes(count("retained_bytes")))),
        ("dropped", counted(count("dropped"), "message")),
        ("waiting events", count("waiting_events").to_string()),
    ]);
    Output::new(place.api.json).document_or_texts(&totals, std::iter::once(text))
}

fn state(session: &Value) -> &'static str {
    if session["connected"] == true { "online" } else { "offline" }
}

/// The time since the client has come or gone.
fn duration(session: &Value) -> Option<String> {
    let since_ms = session["connected_at_ms"].as_u64().or(session["disconnected_at_ms"].as_u64())?;
    Some(age(now_ms().unsigned_abs().saturating_sub(since_ms)))
}

fn to_text(session: &Value) -> String {
    let messages = &session["messages"];
    let text_of = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let connection = Some(&session["connection"]).filter(|link| !link.is_null()).map(|link| {
        let [version, address, node, alive] = ["version", "address", "node", "keep_alive_s"].map(|at| cell(&link[at]));
        format!("MQTT {version} from {address} on node {node}, keep alive {alive}s")
    });
    let expires = match (session["expires_at_ms"].as_u64(), session["expiry_interval_s"].as_u64()) {
        (Some(at_ms), _) => format!("in {}", age(at_ms.saturating_sub(now_ms().unsigned_abs()))),
        (None, Some(0)) => "with the connection".to_owned(),
        (None, Some(seconds)) => format!("{} after the connection", age(seconds * 1000)),
        (None, None) => "never".to_owned(),
    };
    let size = bytes(messages["bytes"].as_u64().unwrap_or(0));
    let mut text = details([
        ("client id", text_of(&session["client_id"])),
        ("user", text_of(&session["user"])),
        ("state", duration(session).map_or(state(session).to_owned(), |age| format!("{} for {age}", state(session)))),
        ("connection", connection.unwrap_or_default()),
        ("expires", expires),
        ("will", text_of(&session["will_topic"])),
        ("messages", format!("{} queued, {} in flight, {size}", messages["queued"], messages["inflight"])),
        ("dropped", dropped(session)),
    ]);
    if let Some(rows) = session["subscription_details"].as_array().filter(|rows| !rows.is_empty()) {
        let rows: Vec<Value> = rows.iter().map(subscription::table_row).collect();
        text += &format!("\n{}", table(&rows, &subscription::COLUMNS[1..]));
    }
    text
}
