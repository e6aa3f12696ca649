// SPDX-License-Identifier: Apache-2.0
//! The connections to one cluster, and the choice of the broker for each request.
//!
//! Owns: the brokers' addresses, reconnecting, and the deadline of a series of retries.
//! Must not know: the meaning of any request but Metadata.

use crate::connection::Connection;
use crate::error::ClientError;
use crate::request::Request;
use crate::sasl::Sasl;
use crate::tls::Tls;
use kafka_wire::error_names::is_retriable;
use kafka_wire::messages::metadata::{MetadataBroker, MetadataRequest, MetadataRequestTopic, MetadataResponse};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The pause between two retries.
pub(crate) const BACKOFF: Duration = Duration::from_millis(100);

/// The settings of every connection of a client.
#[derive(Clone, Debug)]
pub struct Config {
    /// The name under which brokers list, log and limit the client.
    pub client_id: String,
    /// Bounds each request, and each series of retries. Must not be zero.
    pub timeout: Duration,
    /// `None` is plaintext.
    pub tls: Option<Tls>,
    /// `None` sends no login.
    pub sasl: Option<Sasl>,
    /// Sends every request to the bootstrap broker. Only Polylog serves partitions that another node leads.
    pub ignores_leaders: bool,
}

impl Config {
    /// Plaintext without a login, and a timeout of 30 seconds.
    pub fn new(client_id: &str) -> Config {
        Config {
            client_id: client_id.to_owned(),
            timeout: Duration::from_secs(30),
            tls: None,
            sasl: None,
            ignores_leaders: false,
        }
    }
}

/// A client of one cluster, reached through a bootstrap broker.
pub struct Client {
    config: Config,
    /// The bootstrap connection. It carries the requests that any broker can serve.
    bootstrap: Connection,
    others: BTreeMap<i32, Connection>,
    /// Advertised addresses from the latest metadata.
    brokers: BTreeMap<i32, String>,
}

impl Client {
    /// Connects to the broker at `server` (`host:port`) and logs in. The first connection gets no retry.
    ///
    /// # Errors
    /// The broker is unreachable, TLS or the login fails, or the response is malformed.
    pub fn connect(server: &str, config: Config) -> Result<Client, ClientError> {
        let bootstrap = Connection::open(server, &config)?;
        Ok(Client { config, bootstrap, others: BTreeMap::new(), brokers: BTreeMap::new() })
    }

    /// Sends a request to the bootstrap broker, once. The error codes in the response are the caller's concern.
    pub fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        self.bootstrap.call(request)
    }

    /// Like [`Client::call`], to the broker with this id of the latest metadata.
    pub fn call_broker<R: Request>(&mut self, id: i32, request: &R) -> Result<R::Response, ClientError> {
        self.broker(id)?.call(request)
    }

    /// Returns the connection to a broker, opening it on first use. A single-broker cluster reuses the bootstrap
    /// connection, so an unreachable advertised address does no harm.
    pub(crate) fn broker(&mut self, id: i32) -> Result<&mut Connection, ClientError> {
        if self.brokers.len() < 2 || self.config.ignores_leaders {
            return Ok(&mut self.bootstrap);
        }
        let lost = self.others.get(&id).is_some_and(Connection::is_broken);
        if lost || !self.others.contains_key(&id) {
            let Some(address) = self.brokers.get(&id) else {
                return Err(ClientError::NoLeader { what: format!("broker {id}") });
            };
            self.others.insert(id, Connection::open(address, &self.config)?);
        }
        self.others.get_mut(&id).ok_or_else(|| ClientError::NoLeader { what: format!("broker {id}") })
    }

    /// Sends a repeatable request to one broker. `None` means that the broker has left a cluster, and the caller must
    /// look up the successor.
    pub(crate) fn try_broker<R: Request>(
        &mut self,
        id: i32,
        request: &R,
        tries: &Retries,
    ) -> Result<Option<R::Response>, ClientError> {
        match self.broker(id).and_then(|broker| broker.call(request)) {
            Err(error) if error.is_lost_connection() && self.brokers.len() > 1 && tries.again() => {
                self.metadata(Some(&[])).map(|_| None)
            }
            answer => answer.map(Some),
        }
    }

    /// Sends a repeatable request. Reconnects and retries once, because brokers close idle connections.
    pub fn look_up<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        match self.call(request) {
            Err(error) if error.is_lost_connection() => {
                self.reconnect()?;
                self.call(request)
            }
            answer => answer,
        }
    }

    /// Replaces broken connections. Retries until the request timeout, because the broker may be restarting, and also
    /// tries the other brokers.
    pub fn reconnect(&mut self) -> Result<(), ClientError> {
        // A healthy connection may still owe the response to an abandoned request.
        self.others.clear();
        let tries = Retries::within(self.timeout());
        let mut servers = vec![self.bootstrap.server().to_owned()];
        if self.brokers.len() > 1 && !self.config.ignores_leaders {
            servers.extend(self.brokers.values().cloned());
        }
        for server in servers.iter().cycle() {
            if !self.bootstrap.is_broken() {
                break;
            }
            match Connection::open(server, &self.config) {
                Ok(connection) => self.bootstrap = connection,
                Err(error) if error.is_lost_connection() && tries.again() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The ids of all brokers.
    pub fn brokers_known(&mut self) -> Result<Vec<i32>, ClientError> {
        if self.brokers.is_empty() {
            self.metadata(Some(&[]))?;
        }
        Ok(self.brokers.keys().copied().collect())
    }

    /// Fails unless the bootstrap broker has this version of a request, or a later one.
    pub(crate) fn require(&self, what: kafka_wire::ApiKey, version: i16) -> Result<(), ClientError> {
        self.bootstrap.require(what, version)
    }

    /// Whether the latest metadata names this broker.
    pub(crate) fn knows_broker(&self, id: i32) -> bool {
        self.brokers.contains_key(&id)
    }

    /// Fetches metadata for `topics`, or for all topics if `None`. Never creates a topic.
    pub fn metadata(&mut self, topics: Option<&[&str]>) -> Result<MetadataResponse, ClientError> {
        // In version 0 an empty list means all topics, but no current broker is limited to version 0.
        let named = |name: &&str| MetadataRequestTopic { topic_id: [0; 16], name: Some((*name).into()) };
        let request = MetadataRequest {
            topics: topics.map(|topics| topics.iter().map(named).collect()),
            allow_auto_topic_creation: false,
            include_cluster_authorized_operations: false,
            include_topic_authorized_operations: false,
        };
        let answer = self.look_up(&request)?;
        self.brokers = answer.brokers.iter().map(|broker| (broker.node_id, address_of(broker))).collect();
        Ok(answer)
    }

    /// Timeout for each request.
    pub fn timeout(&self) -> Duration {
        self.config.timeout
    }
}

fn address_of(broker: &MetadataBroker) -> String {
    let host = broker.host.as_str();
    if host.contains(':') { format!("[{host}]:{}", broker.port) } else { format!("{host}:{}", broker.port) }
}

/// A retry deadline.
pub(crate) struct Retries {
    deadline: Instant,
}

impl Retries {
    pub fn within(timeout: Duration) -> Retries {
        Retries { deadline: Instant::now() + timeout }
    }

    /// Backs off and returns `true` if the error is retriable and time remains.
    pub fn again_after(&self, error_code: i16) -> bool {
        is_retriable(error_code) && self.again()
    }

    /// Backs off and returns `true` if time remains.
    pub fn again(&self) -> bool {
        let in_time = Instant::now() < self.deadline;
        if in_time {
            std::thread::sleep(BACKOFF);
        }
        in_time
    }
}
