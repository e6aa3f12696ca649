// SPDX-License-Identifier: Apache-2.0
//! A small blocking Kafka client with TLS and SASL. The client speaks only the published protocol, so it works with
//! Polylog and with Apache Kafka.
//!
//! | to | use |
//! |---|---|
//! | connect and log in | [`Client::connect`] with a [`Config`], its [`Tls`] and its [`Sasl`] |
//! | find or create a topic | [`Client::topic`], [`Client::create_topic`] |
//! | find offsets | [`Client::bounds`], [`Client::offsets`] |
//! | write records | [`producer::Producer`] |
//! | write records and offsets exactly once | [`transactions::TransactionalProducer`] |
//! | read committed records | [`fetcher::Fetcher`] |
//! | read whole batches of many topics | [`Client::fetch`] |
//! | list groups, and read or commit their offsets | [`Client::groups`], [`Client::committed`], [`Client::commit`] |
//! | share partitions with other consumers | [`member::Member`] |
//! | send any other request | [`Client::call`], after a row in `request.rs` |
//!
//! `examples/read_topic.rs` connects, logs in and reads a topic.
//!
//! Every call runs on the caller's thread, and every wait and every series of retries has a deadline. A connection
//! renews a login that expires. If a broker closes a connection, producers, fetchers and lookups connect again.
//!
//! Owns: the connections to one cluster. Must not know: flags, signals, or how a caller shows results and errors.
//! Missing: the consumer protocol of KIP-848.

mod assignor;
pub mod batches;
mod client;
mod connection;
pub mod error;
pub mod fetcher;
pub mod groups;
pub mod member;
pub mod producer;
mod request;
mod sasl;
pub mod socket;
pub mod tls;
pub mod topics;
pub mod transactions;

pub use client::{Client, Config};
pub use error::ClientError;
pub use request::Request;
pub use sasl::Sasl;
pub use tls::Tls;
