// SPDX-License-Identifier: Apache-2.0
//! The flags that lead to a broker's Kafka listener.

use super::security::{Credentials, Security};
use super::{HEADING, read_timeout};
use crate::outcome::CommandError;
use clap::builder::BoolishValueParser;
use clap::{Args, ValueEnum};
use contract::settings::read_host;
use kafka_client::topics::Topic;
use kafka_client::{Client, ClientError, Config, Sasl, Tls};
use std::time::Duration;

pub const DEFAULT_PORT: u16 = 9092;
/// The name under which brokers list the command line's connections.
pub const CLIENT_ID: &str = "polylog-cli";

/// The flags of `produce` and `consume`.
#[derive(Args, Debug)]
pub struct Broker {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    /// Kafka address [default: 127.0.0.1:9092]
    #[arg(long, value_name = "HOST:PORT", env = "POLYLOG_SERVER", hide_env_values = true, help_heading = HEADING)]
    pub server: Option<String>,
    #[command(flatten)]
    pub listener: Listener,
    #[command(flatten)]
    pub security: Security,
    /// Time limit of one request
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = read_timeout, help_heading = HEADING)]
    pub timeout: Duration,
}

/// The way in which a listener expects to be greeted.
#[derive(Args, Debug)]
pub struct Listener {
    /// Use TLS, as --ca-file and --cert-file also do
    #[arg(long, env = "POLYLOG_TLS", hide_env_values = true, help_heading = HEADING)]
    #[arg(value_parser = BoolishValueParser::new())]
    tls: bool,
    /// SASL mechanism of --login: plain (the default), scram-sha-256 or scram-sha-512
    #[arg(long, value_name = "NAME", env = "POLYLOG_MECHANISM", hide_env_values = true, help_heading = HEADING)]
    #[arg(ignore_case = true, hide_possible_values = true)]
    pub mechanism: Option<Mechanism>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mechanism {
    Plain,
    #[value(name = "scram-sha-256")]
    ScramSha256,
    #[value(name = "scram-sha-512")]
    ScramSha512,
}

impl Broker {
    pub fn connect(&self) -> Result<Client, CommandError> {
        self.listener.connect(self.server.as_deref().unwrap_or("127.0.0.1"), &self.security, self.timeout)
    }
}

impl Listener {
    /// Connects to `HOST[:PORT]` and logs in.
    pub fn connect(&self, server: &str, security: &Security, timeout: Duration) -> Result<Client, CommandError> {
        let (host, port) = split_server(server, DEFAULT_PORT)?;
        let config = Config { timeout, tls: self.tls(security)?, sasl: self.sasl(security)?, ..Config::new(CLIENT_ID) };
        Ok(Client::connect(&format!("{host}:{port}"), config)?)
    }

    /// Whether the flags keep a password from anybody who reads the network.
    pub fn guards_login(&self) -> bool {
        self.tls || self.mechanism.is_some_and(|mechanism| mechanism != Mechanism::Plain)
    }

    /// Returns `None` for plaintext.
    pub fn tls(&self, security: &Security) -> Result<Option<Tls>, CommandError> {
        if self.tls || security.names_tls_files() { security.tls().map(Some) } else { Ok(None) }
    }

    fn sasl(&self, security: &Security) -> Result<Option<Sasl>, CommandError> {
        Ok(Some(match (security.credentials()?, self.mechanism) {
            (None, None) => return Ok(None),
            (None, Some(_)) => return Err(CommandError::usage("--mechanism needs --login")),
            (Some(Credentials::Token(token)), _) => Sasl::OauthBearer { token },
            (Some(Credentials::Password { user, password }), mechanism) => match mechanism {
                None | Some(Mechanism::Plain) => Sasl::Plain { user, password },
                Some(Mechanism::ScramSha256) => Sasl::ScramSha256 { user, password },
                Some(Mechanism::ScramSha512) => Sasl::ScramSha512 { user, password },
            },
        }))
    }
}

/// Looks up a topic. The error for a missing topic suggests a similar name.
pub fn find_topic(client: &mut Client, name: &str) -> Result<Topic, CommandError> {
    match client.topic(name) {
        Err(ClientError::NoTopic { .. }) => {
            Err(CommandError::missing("topic", name, client.topics()?.into_iter().map(|topic| topic.name)))
        }
        found => Ok(found?),
    }
}

/// Splits `HOST[:PORT]`. An IPv6 host comes back in brackets.
pub fn split_server(server: &str, default_port: u16) -> Result<(String, u16), CommandError> {
    let (host, port) = read_host(server).map_err(|_| CommandError::usage(format!("{server:?} is not HOST:PORT")))?;
    Ok((if host.contains(':') { format!("[{host}]") } else { host }, port.unwrap_or(default_port)))
}
