// SPDX-License-Identifier: Apache-2.0
//! `polylog mqtt command-topic`: the way from a topic to devices.
//!
//! JSON: `list` prints `{"command_topics": [...]}` with the rows of `/v1`.

use crate::commands::flags::{InNamespace, Names};
use crate::outcome::CommandError;
use crate::remote::api::Shown;
use crate::terminal::output::Column;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

const NOUN: &str = "mqtt/command-topic";
const COLUMNS: &[Shown] = &[(Column::Text("TOPIC"), "name"), (Column::Text("FILTER"), "filter")];

#[derive(Subcommand, Debug)]
pub enum CommandTopicCommand {
    /// Publish each new record of a topic to the MQTT name in its key
    Create(Create),
    /// List the topics of commands
    List(InNamespace),
    /// Stop publishing a topic's records; the topic stays
    Delete(Delete),
}

#[derive(Args, Debug)]
pub struct Create {
    /// The topic, which is created if it is missing
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Only MQTT names that match this filter, such as 'site/+/cmd' [default: the present filter, or #]
    #[arg(long)]
    filter: Option<String>,
    /// The number of partitions, if the topic is new
    #[arg(long, value_name = "COUNT")]
    partitions: Option<u32>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Delete {
    #[command(flatten)]
    names: Names,
    #[command(flatten)]
    place: InNamespace,
}

impl CommandTopicCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            CommandTopicCommand::Create(Create { name, filter, partitions, place }) => {
                let body = json!({ "filter": filter, "partition_count": partitions });
                place.api.call(&format!("topic {name:?}"), "PUT", &place.path(NOUN, name, ""), Some(&body))?;
                let route = filter.as_ref().map_or_else(|| name.clone(), |filter| format!("{name} to {filter}"));
                place.api.say("sending commands", &[route])
            }
            CommandTopicCommand::List(place) => {
                let rows: Vec<Value> = place.api.rows("mqtt/command-topics", &place.parameter())?;
                place.api.print(&json!({ "command_topics": rows }), &rows, COLUMNS)
            }
            CommandTopicCommand::Delete(Delete { names, place }) => {
                place.api.delete_each("topic", "ended", &names.names, |name| place.path(NOUN, name, ""))
            }
        }
    }
}
