// SPDX-License-Identifier: Apache-2.0
//! `polylog mqtt`: the commands that speak of client ids, topic names and filters. Each noun has one file.

mod command_topic;
mod recording;
mod retained;
mod session;
mod subscription;

use crate::commands::flags::InNamespace;
use crate::outcome::CommandError;
use clap::Subcommand;
use ops::text::query::encoded;

#[derive(Subcommand, Debug)]
pub enum MqttCommand {
    /// Record the messages that match a filter in a topic, for Kafka's consumers
    Record(recording::Record),
    /// List and delete recordings
    #[command(subcommand)]
    Recording(recording::RecordingCommand),
    /// Create, list and delete the topics whose records go to devices
    #[command(subcommand)]
    CommandTopic(command_topic::CommandTopicCommand),
    /// List, describe and end the sessions of clients
    #[command(subcommand)]
    Session(session::SessionCommand),
    /// List the subscriptions of sessions
    #[command(subcommand)]
    Subscription(subscription::SubscriptionCommand),
    /// List shared subscriptions with their backlogs
    #[command(subcommand)]
    Share(subscription::ShareCommand),
    /// List and delete retained messages
    #[command(subcommand)]
    Retained(retained::RetainedCommand),
    /// Count sessions, subscriptions, retained messages and drops
    Status(InNamespace),
}

impl MqttCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            MqttCommand::Record(record) => record.run(),
            MqttCommand::Recording(command) => command.run(),
            MqttCommand::CommandTopic(command) => command.run(),
            MqttCommand::Session(command) => command.run(),
            MqttCommand::Subscription(command) => command.run(),
            MqttCommand::Share(command) => command.run(),
            MqttCommand::Retained(command) => command.run(),
            MqttCommand::Status(place) => session::status(place),
        }
    }
}

/// Returns the query string of the namespace and of the given parameters.
fn parameters(place: &InNamespace, optional: &[(&str, Option<&str>)]) -> String {
    let given = optional.iter().filter_map(|(name, value)| Some(format!("&{name}={}", encoded((*value)?))));
    given.fold(place.parameter(), |query, parameter| query + &parameter)
}
