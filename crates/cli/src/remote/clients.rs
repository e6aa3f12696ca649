// SPDX-License-Identifier: Apache-2.0
//! Connects to the listeners that a node reports, for a command that speaks several protocols.
//!
//! Owns: the choice of a listener: the first one of its protocol that fits the flags for TLS, on the host of `--api`.

use super::amqp;
use super::kafka::{Listener, Mechanism};
use super::mqtt;
use super::security::{Credentials, Security};
use crate::outcome::CommandError;
use kafka_client::socket::Socket;
use kafka_client::{Client, Tls};
use kernel::auth::registry::DEFAULT_NAMESPACE;
use ops::api::shapes::ListenerShape;
use std::time::Duration;

pub struct Clients<'a> {
    pub(super) host: String,
    pub(super) listeners: Vec<ListenerShape>,
    /// The value of `--server`, which overrides the choice for Kafka.
    pub(super) kafka_server: Option<String>,
    pub(super) flags: &'a Listener,
    pub(super) security: &'a Security,
    pub(super) tls: Option<Tls>,
    pub(super) timeout: Duration,
}

impl Clients<'_> {
    pub fn kafka(&self) -> Result<Client, CommandError> {
        let server = self.kafka_server.clone().or_else(|| self.server("kafka"));
        let server =
            server.ok_or_else(|| CommandError::usage("the broker has no fitting Kafka listener; check --tls"))?;
        self.flags.connect(&server, self.security, self.timeout)
    }

    /// Returns `None` if no listener fits.
    pub fn amqp(&self) -> Result<Option<amqp::Publisher>, CommandError> {
        let Some(server) = &self.server("amqp") else { return Ok(None) };
        let guest = || self.security.identity_files().is_none().then(Credentials::guest);
        let tls = self.tls.clone();
        let credentials = self.plain_credentials()?.or_else(guest);
        let login = amqp::Login { server, tls, credentials, namespace: DEFAULT_NAMESPACE, timeout: self.timeout };
        amqp::Publisher::connect(&login).map(Some)
    }

    /// Returns `None` if no listener fits.
    pub fn mqtt(&self) -> Result<Option<mqtt::Publisher>, CommandError> {
        let Some(server) = self.server("mqtt") else { return Ok(None) };
        mqtt::Publisher::connect(&server, self.tls.as_ref(), self.plain_credentials()?, self.timeout).map(Some)
    }

    /// A socket without a login. Returns `None` if no listener fits.
    pub fn rocketmq(&self) -> Result<Option<Socket>, CommandError> {
        let Some(server) = self.server("rocketmq") else { return Ok(None) };
        let socket = Socket::connect(&server, self.tls.as_ref(), self.timeout);
        socket.map(Some).map_err(|error| CommandError::of_client(error, "the broker's RocketMQ listener"))
    }

    /// A user who asks for SCRAM does not want the password to travel.
    fn plain_credentials(&self) -> Result<Option<Credentials>, CommandError> {
        if self.flags.mechanism.is_some_and(|mechanism| mechanism != Mechanism::Plain) {
            return Err(CommandError::usage("only Kafka has SCRAM; pass --mechanism plain, and protect it with --tls"));
        }
        self.security.credentials()
    }

    fn server(&self, protocol: &str) -> Option<String> {
        let fits = |listener: &&ListenerShape| listener.protocol == protocol && listener.tls == self.tls.is_some();
        let (_, port) = self.listeners.iter().find(fits)?.address.rsplit_once(':')?;
        Some(format!("{}:{port}", self.host))
    }
}
