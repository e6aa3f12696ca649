// SPDX-License-Identifier: Apache-2.0
//! The Kafka head: speaks the client protocol of Apache Kafka 4.4.0.
//!
//! `ApiKey::ALL` (`kafka-wire`) lists the supported APIs, each in every version that Kafka 4.4.0 announces. They
//! cover producing, fetching, topics, configs, ACLs, groups and transactions. `errors.rs` maps error codes, and
//! `docs/internals/kafka-head.md` gives an overview.
//!
//! Neither supported nor announced: streams groups. Message sets (record formats 0 and 1) are rejected.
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
mod output;
mod random;
mod re2;
pub mod session;
mod settings;
mod share_session;
mod verbs;
mod zones;

#[cfg(test)]
mod tests;

pub use head::Kafka;
pub use kafka_wire as wire;
pub use metadata_cache::MetadataCache;
pub use settings::Settings;
pub use zones::ZoneReads;
