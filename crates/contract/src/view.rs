// SPDX-License-Identifier: Apache-2.0
//! The operator's view of a connection, in the same shape for every protocol.
//!
//! The head fills in [`ClientView`]; the node adds the socket and the identity.

use bytes::Bytes;
use core::net::SocketAddr;
use kernel::ledger::queue::ConsumerId;
use model::batch::Header;
use model::compression::Compression;
use model::{ConnectionId, NamespaceId};
use std::sync::Arc;

/// A snapshot of one connection.
#[derive(Clone, Debug)]
pub struct ConnectionView {
    pub connection: ConnectionId,
    /// [`crate::Protocol::name`].
    pub protocol: &'static str,
    pub listener: Arc<str>,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    pub is_tls: bool,
    /// The time of connecting, in milliseconds since 1970.
    pub since_ms: u64,
    /// `None` for an anonymous client.
    pub user: Option<Arc<str>>,
    pub namespace: NamespaceId,
    pub rates: RatesView,
    /// The quota, or `fairness`, that has delayed the connection in the last seconds.
    pub throttled_by: Option<&'static str>,
    pub client: ClientView,
}

/// A connection's traffic per second. The bytes are all bytes on the socket.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RatesView {
    pub messages_in: f64,
    pub messages_out: f64,
    pub bytes_in: f64,
    pub bytes_out: f64,
}

impl ConnectionView {
    /// Names the connection by its two ends: `10.0.0.7:41234 -> 10.0.0.1:5672`.
    pub fn name(&self) -> String {
        let [peer, local] = [self.peer, self.local].map(|end| SocketAddr::new(end.ip().to_canonical(), end.port()));
        format!("{peer} -> {local}")
    }
}

/// The facts that only the head knows. A protocol leaves empty the fields that it has no notion of.
#[derive(Clone, Debug, Default)]
pub struct ClientView {
    /// The name that the client gave itself.
    pub name: String,
    /// The client's library and its version, unverified. [`software`] builds this text.
    pub software: String,
    pub client_stats: ClientStats,
    /// The login mechanism.
    pub mechanism: String,
    /// True while a resource alarm blocks the client's publishes.
    pub is_blocked: bool,
    /// The client's description of itself, unverified.
    pub properties: serde_json::Map<String, serde_json::Value>,
    /// Negotiated limits, under the protocol's own names.
    pub tuning: Vec<(&'static str, u64)>,
    pub channels: Vec<ChannelView>,
    pub consumers: Vec<ConsumerView>,
}

impl ClientView {
    /// Looks up one value of `tuning`.
    pub fn tuned(&self, name: &str) -> Option<u64> {
        self.tuning.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
    }
}

/// How a client has used its connection so far. A head counts without an allocation, a lock or a hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientStats {
    /// The answer that the latest batch asked for: 0 for none, 1 or -1 for an answer.
    pub acks: Option<i16>,
    /// The codec of the latest batch.
    pub compression: Option<&'static str>,
    /// The batches that the client itself has built, and their records.
    pub batches: u64,
    pub records: u64,
    /// Requests for one message that cannot wait for a message.
    pub polls: u64,
    /// The present consumers that acknowledge and have no prefetch limit.
    pub unlimited_consumers: u64,
}

impl ClientStats {
    /// Counts a batch that the client has built.
    #[inline]
    pub fn count(&mut self, batch: &Header) {
        self.batches += 1;
        self.records += u64::from(batch.record_count.unsigned_abs());
        self.compression = batch.compression().map(|codec| match codec {
            Compression::None => "none",
            Compression::Gzip => "gzip",
            Compression::Snappy => "snappy",
            Compression::Lz4 => "lz4",
            Compression::Zstd => "zstd",
        });
    }
}

/// Joins a library's name and version, each cut to 64 characters.
pub fn software(name: &str, version: &str) -> String {
    const CHARS_MAX: usize = 64;
    format!("{name:.CHARS_MAX$} {version:.CHARS_MAX$}").trim().to_owned()
}

/// One channel of a multiplexed connection.
#[derive(Clone, Debug, Default)]
pub struct ChannelView {
    pub number: u16,
    pub is_confirming: bool,
    pub is_transactional: bool,
    pub unacked: usize,
    /// The number of publishes from the oldest unconfirmed one to the newest.
    pub unconfirmed: usize,
    pub consumers: usize,
    /// The prefetch limit of each new consumer; 0 means no limit.
    pub prefetch: u16,
    /// The prefetch limit of the whole channel; 0 means no limit.
    pub shared_prefetch: u16,
}

/// Links the kernel's id of a consumer to the client's name for it.
#[derive(Clone, Debug)]
pub struct ConsumerView {
    pub id: ConsumerId,
    pub channel: u16,
    pub tag: String,
    /// The client's options, in the encoding of the queue dialect.
    pub arguments: Bytes,
    /// Set if the consumer reads a topic. The kernel does not know such a consumer.
    pub reader: Option<ReaderView>,
}

/// The state of a consumer that reads a topic like a queue.
#[derive(Clone, Debug)]
pub struct ReaderView {
    pub topic: String,
    pub prefetch: u32,
    pub unacked: u32,
}
