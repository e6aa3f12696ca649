// SPDX-License-Identifier: Apache-2.0
//! `polylog mqtt retained`: lists and deletes retained messages by topic filter.

use super::parameters;
use crate::commands::flags::InNamespace;
use crate::outcome::CommandError;
use crate::remote::api::{Shown, cell};
use crate::terminal::output::Column;
use crate::terminal::prompt::confirm;
use clap::{Args, Subcommand};
use ops::text::counted;
use serde_json::{Value, json};

const COLUMNS: &[Shown] = &[
    (Column::Text("TOPIC"), "topic"),
    (Column::Number("QOS"), "qos"),
    (Column::Number("BYTES"), "payload/bytes"),
    (Column::Text("PAYLOAD"), "shown"),
];
/// A table shows this much of a payload.
const SHOWN_BYTES_MAX: usize = 60;

#[derive(Subcommand, Debug)]
pub enum RetainedCommand {
    /// List retained messages with the start of their payloads
    List(List),
    /// Delete the retained messages that match a filter; subscribers get no message
    Delete(Delete),
}

#[derive(Args, Debug)]
pub struct List {
    /// A topic filter, such as 'site/+/state' [default: all topics]
    #[arg(value_name = "FILTER")]
    filter: Option<String>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Delete {
    /// A topic filter, such as 'site/old/#'
    #[arg(value_name = "FILTER")]
    filter: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    place: InNamespace,
}

impl RetainedCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            RetainedCommand::List(List { filter, place }) => {
                let retained: Vec<Value> =
                    place.api.rows("mqtt/retained", &parameters(place, &[("filter", filter.as_deref())]))?;
                let rows: Vec<Value> = retained.iter().map(table_row).collect();
                place.api.print(&json!({ "retained": retained }), &rows, COLUMNS)
            }
            RetainedCommand::Delete(delete) => delete.run(),
        }
    }
}

impl Delete {
    fn run(&self) -> Result<(), CommandError> {
        let Delete { filter, yes, place } = self;
        let query = parameters(place, &[("filter", Some(filter))]);
        if !yes {
            let count = place.api.rows::<serde::de::IgnoredAny>("mqtt/retained", &query)?.len() as u64;
            confirm(&format!("Delete {} of {filter}?", counted(count, "retained message")))?;
        }
        let result = place.api.call("retained messages", "DELETE", &format!("mqtt/retained?{query}"), None)?;
        let [deleted, kept] = ["deleted", "kept"].map(|name| result[name].as_u64().unwrap_or(0));
        place.api.report(&result, std::iter::once(format!("deleted: {}", counted(deleted, "retained message"))))?;
        if kept > 0 {
            let kept = counted(kept, "retained message");
            return Err(CommandError::failed(format!("kept {kept}: the user may not write those topics")));
        }
        Ok(())
    }
}

fn table_row(message: &Value) -> Value {
    let data = cell(&message["payload"]["data"]);
    let shown = match message["payload"]["encoding"].as_str() {
        Some("base64") => "(binary)".to_owned(),
        _ if data.len() > SHOWN_BYTES_MAX => format!("{}...", &data[..data.floor_char_boundary(SHOWN_BYTES_MAX)]),
        _ => data,
    };
    let mut row = message.clone();
    row["shown"] = shown.into();
    row
}
