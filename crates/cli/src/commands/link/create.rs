// SPDX-License-Identifier: Apache-2.0
//! `polylog link create`. The password comes from standard input, because other users can read a command line.

use super::Named;
use crate::outcome::CommandError;
use crate::terminal::prompt::read_secret;
use clap::Args;
use serde_json::{Value, json};
use std::path::PathBuf;

const OTHER_SIDE: &str = "The other side";
const CONTENTS: &str = "Contents";
const MECHANISMS: [&str; 3] = ["plain", "scram-sha-256", "scram-sha-512"];

#[derive(Args, Debug)]
pub struct Create {
    /// The purpose; a new link needs one
    #[arg(long, value_name = "KIND", value_parser = ["mirror", "copy", "kafka", "rocketmq", "rabbitmq", "mqtt"])]
    kind: Option<String>,
    /// Records come from these addresses; a mirror's home is there
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', group = "way", help_heading = OTHER_SIDE)]
    from: Option<Vec<String>>,
    /// Records go to these addresses
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', group = "way", help_heading = OTHER_SIDE)]
    to: Option<Vec<String>>,
    /// Records travel both ways
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', group = "way", help_heading = OTHER_SIDE)]
    with: Option<Vec<String>>,
    /// The user there; the password is the first line of standard input
    #[arg(long, value_name = "NAME", help_heading = OTHER_SIDE)]
    remote_user: Option<String>,
    /// The namespace there
    #[arg(long, alias = "remote-vhost", value_name = "NAME", help_heading = OTHER_SIDE)]
    remote_namespace: Option<String>,
    /// Kafka's SASL mechanism [default: plain]
    #[arg(long, value_name = "NAME", value_parser = MECHANISMS, help_heading = OTHER_SIDE)]
    sasl: Option<String>,
    /// Use no TLS [default: only on loopback]
    #[arg(long, help_heading = OTHER_SIDE, conflicts_with_all = ["remote_tls", "remote_ca", "remote_cert"])]
    plaintext: bool,
    /// Use TLS, even on loopback
    #[arg(long, help_heading = OTHER_SIDE)]
    remote_tls: bool,
    /// PEM file of the authorities to trust [default: the system's]
    #[arg(long, value_name = "FILE", help_heading = OTHER_SIDE)]
    remote_ca: Option<PathBuf>,
    /// The name in the other side's certificate [default: the host]
    #[arg(long, value_name = "NAME", help_heading = OTHER_SIDE)]
    remote_name: Option<String>,
    /// PEM file of the certificate that the link shows
    #[arg(long, value_name = "FILE", requires = "remote_key", help_heading = OTHER_SIDE)]
    remote_cert: Option<PathBuf>,
    /// PEM file of that certificate's key
    #[arg(long, value_name = "FILE", requires = "remote_cert", help_heading = OTHER_SIDE)]
    remote_key: Option<PathBuf>,
    /// Topics; * stands for any text, and a copy also takes LOCAL=REMOTE
    #[arg(long = "topic", value_name = "PATTERN", help_heading = CONTENTS)]
    topics: Option<Vec<String>>,
    /// Copy: a record crosses at most this many links [default: 1]
    #[arg(long, value_name = "N", help_heading = CONTENTS)]
    hops: Option<u8>,
    /// Import: the groups whose positions follow [default: *]
    #[arg(long = "group", value_name = "PATTERN", help_heading = CONTENTS)]
    groups: Option<Vec<String>>,
    /// Import: no group's position follows
    #[arg(long, conflicts_with = "groups", help_heading = CONTENTS)]
    no_groups: bool,
    /// RabbitMQ: a queue's name, or LOCAL=REMOTE
    #[arg(long = "queue", value_name = "NAME", help_heading = CONTENTS)]
    queues: Option<Vec<String>>,
    /// RabbitMQ: unacknowledged messages of each queue [default: 256]
    #[arg(long, value_name = "N", help_heading = CONTENTS)]
    prefetch: Option<u16>,
    /// MQTT: a topic filter, without the prefixes
    #[arg(long = "filter", value_name = "FILTER", help_heading = CONTENTS)]
    filters: Option<Vec<String>>,
    /// MQTT: the start of each topic name here
    #[arg(long, value_name = "TEXT", help_heading = CONTENTS)]
    local_prefix: Option<String>,
    /// MQTT: the start of each topic name there
    #[arg(long, value_name = "TEXT", help_heading = CONTENTS)]
    remote_prefix: Option<String>,
    /// MQTT: the quality of service [default: 1]
    #[arg(long, value_name = "N", help_heading = CONTENTS)]
    qos: Option<u8>,
    /// MQTT: the id of the bridge's session there
    #[arg(long, value_name = "ID", help_heading = CONTENTS)]
    client_id: Option<String>,
    /// MQTT: the protocol's version [default: 5]
    #[arg(long, value_name = "N", value_parser = ["3.1.1", "5"], help_heading = CONTENTS)]
    mqtt_version: Option<String>,
    /// The user whose rights and quotas apply here [default: you]
    #[arg(long, value_name = "NAME")]
    local_user: Option<String>,
    /// A new link waits for `link resume`
    #[arg(long)]
    paused: bool,
    #[command(flatten)]
    it: Named,
}

impl Create {
    pub fn run(&self) -> Result<(), CommandError> {
        let ways = [("in", &self.from), ("out", &self.to), ("both", &self.with)];
        let (direction, addresses) = ways.into_iter().find(|(_, addresses)| addresses.is_some()).unzip();
        let ca = read(&self.remote_ca)?;
        let certificate = read(&self.remote_cert)?;
        let key = read(&self.remote_key)?;
        let password = match &self.remote_user {
            Some(user) if !user.is_empty() => Some(
                read_secret("Password at the other side")?
                    .ok_or_else(|| CommandError::usage("standard input lacks the password of --remote-user"))?,
            ),
            _ => None,
        };
        let body = json!({
            "kind": self.kind, "direction": direction, "addresses": addresses,
            "remote_namespace": self.remote_namespace,
            "remote_user": self.remote_user, "remote_password": password, "mechanism": self.sasl,
            "tls": (self.plaintext || self.remote_tls).then_some(self.remote_tls), "tls_ca": ca,
            "tls_server_name": self.remote_name, "tls_certificate": certificate, "tls_key": key,
            "local_user": self.local_user, "topics": self.topics, "hops_max": self.hops,
            "groups": if self.no_groups { json!([]) } else { json!(self.groups) },
            "queues": self.queues, "prefetch": self.prefetch, "filters": self.filters,
            "local_prefix": self.local_prefix, "remote_prefix": self.remote_prefix, "qos": self.qos,
            "client_id": self.client_id, "mqtt_version": self.mqtt_version, "paused": self.paused.then_some(true),
        });
        let saved: Value = self.it.call("PUT", "", Some(body))?;
        let verb = if saved["created"] == true { "created" } else { "changed" };
        let mut lines = vec![format!("{verb}: {}", self.it.name)];
        if !self.paused {
            lines.push("The link connects in the background. `polylog link wait` shows whether it works.".to_owned());
        }
        self.it.place.api.report(&saved, lines.into_iter())
    }
}

fn read(file: &Option<PathBuf>) -> Result<Option<String>, CommandError> {
    let read = |file: &PathBuf| {
        std::fs::read_to_string(file).map_err(|error| CommandError::usage(format!("{}: {error}", file.display())))
    };
    file.as_ref().map(read).transpose()
}
