// SPDX-License-Identifier: Apache-2.0
//! `polylog mqtt record` and `polylog mqtt recording`: the way from devices to a topic.
//!
//! JSON: `list` prints `{"recordings": [...]}` with the rows of `/v1`; the other commands print `{"done": [text]}`.

use crate::commands::flags::InNamespace;
use crate::outcome::CommandError;
use crate::remote::api::Shown;
use crate::terminal::output::Column;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

const COLUMNS: &[Shown] =
    &[(Column::Text("FILTER"), "filter"), (Column::Text("TOPIC"), "topic"), (Column::Text("KEY"), "key")];

#[derive(Subcommand, Debug)]
pub enum RecordingCommand {
    /// List recordings
    List(InNamespace),
    /// End a recording; the topic keeps its records
    Delete(Name),
}

#[derive(Args, Debug)]
pub struct Name {
    /// An MQTT filter, such as 'site/+/temp'
    filter: String,
    /// The topic that stores the messages
    #[arg(long, value_name = "TOPIC")]
    to: String,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Record {
    /// The records' key: client-id, name, or levels of the name such as 2 or 2,3
    #[arg(long, default_value = "client-id")]
    key: String,
    /// The number of partitions, if the topic is new
    #[arg(long, value_name = "COUNT")]
    partitions: Option<u32>,
    #[command(flatten)]
    name: Name,
}

impl Record {
    pub fn run(&self) -> Result<(), CommandError> {
        let Name { filter, to, .. } = &self.name;
        let body = json!({ "filter": filter, "topic": to, "key": self.key, "partition_count": self.partitions });
        self.name.post("mqtt/recordings", &body, &format!("recording with the key {}", self.key))
    }
}

impl RecordingCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            RecordingCommand::List(place) => {
                let rows: Vec<Value> = place.api.rows("mqtt/recordings", &place.parameter())?;
                place.api.print(&json!({ "recordings": rows }), &rows, COLUMNS)
            }
            RecordingCommand::Delete(name) => {
                name.post("mqtt/recordings/remove", &json!({ "filter": name.filter, "topic": name.to }), "ended")
            }
        }
    }
}

impl Name {
    fn post(&self, path: &str, body: &Value, verb: &str) -> Result<(), CommandError> {
        let Name { filter, to, place } = self;
        place.api.call("recording", "POST", &format!("{path}?{}", place.parameter()), Some(body))?;
        place.api.say(verb, &[format!("{filter} in {to}")])
    }
}
