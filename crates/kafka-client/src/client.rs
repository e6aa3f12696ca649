// SPDX-License-Identifier: Apache-2.0
//! The command line's blocking clients: a Kafka client for `produce` and `consume`, and an HTTP client (`http.rs`).
//!
//! The Kafka client speaks only the published protocol, so the client also works with Apache Kafka.
//!
//! Owns: the connections to one cluster, and the choice of the broker for each request.
//! Must not know: flags, or how results are printed.
//! Bounds: a response has at most `RESPONSE_BYTES_MAX` bytes. Every wait and every series of retries has a deadline.

pub mod assignor;
pub mod connection;
pub mod credentials;
pub mod fetcher;
pub mod groups;
pub mod http;
pub mod member;
pub mod producer;
pub mod refusal;
pub mod request;
pub mod topics;

use connection::Connection;
use credentials::Credentials;
use head_kafka::wire::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use head_kafka::wire::{ErrorCode, error_names};
use refusal::ClientError;
use request::Request;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Backoff between retries.
const PAUSE_MS: u64 = 100;

/// A client of one cluster, reached through a bootstrap broker.
pub struct Client {
    timeout: Duration,
    credentials: Option<Credentials>,
    /// The bootstrap connection. It carries the requests that any broker can serve.
    named: Connection,
    others: BTreeMap<i32, Connection>,
    /// Advertised addresses from the latest metadata.
    brokers: BTreeMap<i32, String>,
}

impl Client {
    /// Connects to the broker at `server` (`host:port`).
    ///
    /// # Errors
    /// The broker is unreachable, or its response is malformed.
    pub fn connect(server: &str, timeout: Duration, credentials: Option<Credentials>) -> Result<Client, ClientError> {
        let named = Connection::open(server, timeout, credentials.as_ref())?;
        Ok(Client { timeout, credentials, named, others: BTreeMap::new(), brokers: BTreeMap::new() })
    }

    /// Sends a request to the bootstrap broker.
    pub fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        self.named.call(request)
    }

    /// Returns the connection to a broker, opening it on first use. A single-broker cluster reuses the bootstrap
    /// connection, so an unreachable advertised address does no harm.
    pub fn broker(&mut self, id: i32) -> Result<&mut Connection, ClientError> {
        if self.brokers.len() < 2 {
            return Ok(&mut self.named);
        }
        let lost = self.others.get(&id).is_some_and(Connection::is_broken);
        if lost || !self.others.contains_key(&id) {
            let Some(address) = self.brokers.get(&id) else {
                return Err(ClientError::NoLeader { what: format!("broker {id}") });
            };
            self.others.insert(id, Connection::open(address, self.timeout, self.credentials.as_ref())?);
        }
        self.others.get_mut(&id).ok_or_else(|| ClientError::NoLeader { what: format!("broker {id}") })
    }

    /// Sends a repeatable request to one broker. `None` means that the broker has left a cluster, and the caller must
    /// look up the successor.
    fn try_broker<R: Request>(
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

    /// Sends a read-only request. Reconnects and retries once, because brokers close idle connections.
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
        let tries = Retries::within(self.timeout);
        let mut servers = vec![self.named.server().to_owned()];
        if self.brokers.len() > 1 {
            servers.extend(self.brokers.values().cloned());
        }
        for server in servers.iter().cycle() {
            if !self.named.is_broken() {
                break;
            }
            match Connection::open(server, self.timeout, self.credentials.as_ref()) {
                Ok(connection) => self.named = connection,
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
        self.timeout
    }
}

fn address_of(broker: &head_kafka::wire::messages::metadata::MetadataBroker) -> String {
    let host = broker.host.as_str();
    if host.contains(':') { format!("[{host}]:{}", broker.port) } else { format!("{host}:{}", broker.port) }
}

/// A retry deadline.
pub struct Retries {
    deadline: Instant,
}

impl Retries {
    pub fn within(timeout: Duration) -> Retries {
        Retries { deadline: Instant::now() + timeout }
    }

    /// Backs off and returns `true` if the error is retriable and time remains.
    pub fn again_after(&self, error_code: i16) -> bool {
        error_names::is_retriable(error_code) && self.again()
    }

    /// Backs off and returns `true` if time remains.
    pub fn again(&self) -> bool {
        let in_time = Instant::now() < self.deadline;
        if in_time {
            std::thread::sleep(Duration::from_millis(PAUSE_MS));
        }
        in_time
    }
}

/// Whether an error code means success.
pub fn is_ok(error_code: i16) -> bool {
    error_code == ErrorCode::None.number()
}
