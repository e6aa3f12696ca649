// SPDX-License-Identifier: Apache-2.0
//! The Kafka head: speaks the client protocol of Apache Kafka 4.3.1.
//!
//! `ApiKey::ALL` (`wire/api_key.rs`) lists the supported APIs, each in every version that Kafka 4.3.1 announces. They
//! cover producing, fetching, topics, configs and classic consumer groups. `errors.rs` maps error codes, and
//! `docs/internals/kafka-head.md` gives an overview.
//!
//! Neither supported nor announced: transactions, share groups, KIP-848 groups, ACLs. Message sets (record
//! formats 0 and 1) are rejected.
//!
//! Owns: the state machine of a connection ([`session::Session`]) and the state shared across connections
//! ([`coordinator`]).
//! Must not know: sockets, threads, clocks, random sources, other heads.

mod acl;
pub mod admin;
mod brokers;
mod config;
pub mod coordinator;
mod errors;
mod fetch_session;
mod head;
mod login;
mod map;
mod metadata_cache;
mod random;
pub mod session;
mod verbs;
pub mod wire;

#[cfg(test)]
mod tests;

use contract::Volume;
use contract::memory::Budget;
pub use head::Kafka;
pub use metadata_cache::MetadataCache;
use std::sync::Arc;

/// A listener's advertised identity and per-connection limits.
#[derive(Clone, Debug)]
pub struct Settings {
    /// 22 characters, fixed for the life of the data directory.
    pub cluster_id: Arc<str>,
    pub node_id: i32,
    /// The listener's name. Clients learn only of the nodes that have a listener with this name.
    pub listener: Arc<str>,
    /// Where clients of this listener should connect.
    pub advertised_host: Arc<str>,
    pub advertised_port: u16,
    /// Partition count of a topic created without an explicit count.
    pub default_partitions: u32,
    /// Metadata creates missing topics if the client allows it.
    pub auto_create_topics: bool,
    /// Accepts replication factors above the number of brokers. Every factor is treated as 1.
    pub accept_any_replication_factor: bool,
    /// Largest request.
    pub request_bytes_max: u32,
    /// Limits on a connection's requests in flight. Reading pauses at either limit.
    pub inflight_bytes_max: usize,
    pub inflight_requests_max: usize,
    /// Output produced before the session yields to the driver. The last response may exceed the limit.
    pub output_bytes_max: usize,
    /// The driver stops reading while more than this many bytes of answers wait for the socket.
    pub unsent_bytes_max: usize,
    /// Cap on a fetch response, whatever the client requests. The first batch is always returned.
    pub fetch_bytes_max: u32,
    /// Partitions that a connection tracks between fetches.
    pub fetch_session_partitions_max: usize,
    /// Minimum arrival rate of a partly received request, after `request_grace_ms`.
    pub request_bytes_per_s_min: u32,
    pub request_grace_ms: u32,
    /// A connection without any request for this long is closed.
    pub idle_ms_max: u64,
    /// A SASL client must log in again within this time.
    pub login_lifetime_ms_max: Option<u64>,
    /// Pays for fetch sessions and for parsed requests.
    pub memory: Budget,
    /// Cached Metadata responses for all topics.
    pub metadata_cache: MetadataCache,
    /// The log directory reported to clients, and its volume.
    pub log_dir: Arc<str>,
    pub volume: Arc<Volume>,
    /// Broker config values that the driver supplies, under Kafka's names.
    pub broker_config: Arc<[(Arc<str>, Arc<str>)]>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            cluster_id: Arc::from("AAAAAAAAAAAAAAAAAAAAAA"),
            node_id: 0,
            listener: Arc::from("default"),
            advertised_host: Arc::from("127.0.0.1"),
            advertised_port: 9092,
            default_partitions: 1,
            auto_create_topics: true,
            accept_any_replication_factor: false,
            request_bytes_max: 100 * 1024 * 1024,
            inflight_bytes_max: 8 * 1024 * 1024,
            inflight_requests_max: 64,
            output_bytes_max: 64 * 1024,
            unsent_bytes_max: 1024 * 1024,
            fetch_bytes_max: 55 * 1024 * 1024,
            fetch_session_partitions_max: 100_000,
            request_bytes_per_s_min: 1024,
            request_grace_ms: 30_000,
            idle_ms_max: 600_000,
            login_lifetime_ms_max: None,
            memory: Budget::default(),
            metadata_cache: MetadataCache::default(),
            log_dir: Arc::from("/polylog-data"),
            volume: Arc::default(),
            broker_config: Arc::from([]),
        }
    }
}
