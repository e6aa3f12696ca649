// SPDX-License-Identifier: Apache-2.0
//! `polylog link kept`: the topics that a mirror has set aside, such as after a deletion at the home site.

use super::site;
use crate::commands::flags::InNamespace;
use crate::outcome::CommandError;
use crate::remote::api::Shown;
use crate::terminal::output::{Column, plain};
use crate::terminal::prompt::confirm;
use clap::{Args, Subcommand};
use ops::admin::links::shapes::KeptTopic;
use ops::text::moment::write_rfc3339;
use serde_json::{Value, json};

const COLUMNS: &[Shown] = &[
    (Column::Text("NAME"), "name"),
    (Column::Text("REASON"), "reason"),
    (Column::Number("PARTITIONS"), "partition_count"),
    (Column::Text("UNTIL"), "until"),
    (Column::Text("ID"), "id"),
];

#[derive(Subcommand, Debug)]
pub enum KeptCommand {
    /// List the kept topics
    List(InNamespace),
    /// Bring a kept topic back; this site must be the home
    Restore(Restore),
    /// Delete a kept topic with its records
    Discard(Discard),
}

#[derive(Args, Debug)]
pub struct Chosen {
    /// The topic's former name, or its id
    topic: String,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Restore {
    /// The new name [default: the former name]
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    #[command(flatten)]
    it: Chosen,
}

#[derive(Args, Debug)]
pub struct Discard {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    it: Chosen,
}

impl KeptCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            KeptCommand::List(place) => {
                let topics = site(place)?.kept_topics;
                let row = |topic: &KeptTopic| {
                    let mut row = json!(topic);
                    row["until"] = topic.until_ms.and_then(|at_ms| write_rfc3339(at_ms as i64)).into();
                    row
                };
                place.api.print(&json!({ "kept_topics": topics }), &topics.iter().map(row).collect::<Vec<_>>(), COLUMNS)
            }
            KeptCommand::Restore(Restore { name, it }) => {
                it.change(it.find()?, "POST", "/restore", Some(json!({ "name": name })), "restored")
            }
            KeptCommand::Discard(Discard { yes, it }) => {
                let topic = it.find()?;
                if !yes {
                    confirm(&format!("Delete the kept topic {} with its records?", plain(&topic.name)))?;
                }
                it.change(topic, "DELETE", "", None, "discarded")
            }
        }
    }
}

impl Chosen {
    fn find(&self) -> Result<KeptTopic, CommandError> {
        let all = site(&self.place)?.kept_topics;
        let mut found = all.iter().filter(|topic| topic.id == self.topic || topic.name == self.topic);
        match (found.next(), found.next()) {
            (Some(topic), None) => Ok(topic.clone()),
            (Some(_), Some(_)) => Err(CommandError::usage("several kept topics have this name; give the id")),
            (None, _) => Err(CommandError::missing("kept topic", &self.topic, all.iter().map(|it| it.name.clone()))),
        }
    }

    fn change(
        &self,
        topic: KeptTopic,
        method: &str,
        rest: &str,
        body: Option<Value>,
        verb: &str,
    ) -> Result<(), CommandError> {
        let path = self.place.path("kept-topic", &topic.id, rest);
        self.place.api.call(&format!("topic {:?}", topic.name), method, &path, body.as_ref())?;
        self.place.api.say(verb, &[topic.name])
    }
}
