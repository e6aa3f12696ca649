// SPDX-License-Identifier: Apache-2.0
//! The `amqp.*` settings, the server properties and the limits of a connection.

use crate::stored_policies::PolicyCache;
use crate::wire::{Table, TableWriter, Value};
use contract::settings::{GUARDS_ACCESS, Kind, NEW_CONNECTIONS, OWN_ADDRESS, SECOND};
use core::net::SocketAddr;
use std::sync::Arc;

contract::declare_settings! {
    pub struct Declared;

    #[scope(Local, OWN_ADDRESS)]
    bind: Option<SocketAddr> = "amqp.bind", Kind::AddressOrOff, "127.0.0.1:5672", Some(("amqp", "ADDR")),
        "Address of the first AMQP 0-9-1 listener, or off. If unset and the default port is taken, the node starts \
         without AMQP.";
    #[scope(Local, GUARDS_ACCESS)]
    admit_unknown_users: bool = "amqp.admit_unknown_users", Kind::Switch, "false", None,
        "A login with an unknown user name counts as a login without credentials. RabbitMQ refuses it.";
    #[scope(Local, OWN_ADDRESS)]
    management_bind: Option<SocketAddr> = "amqp.management_bind", Kind::AddressOrOff, "127.0.0.1:15672", None,
        "Additional address for the RabbitMQ management API, which the HTTP server also offers under /api/. Skipped \
         if the port is in use. off = disabled.";
    #[scope(Live, NEW_CONNECTIONS)]
    heartbeat_ms: u64 = "amqp.heartbeat_ms", Kind::Time { min_ms: 0, max_ms: 65_535 * SECOND }, "1m", None,
        "Heartbeat interval offered to AMQP clients, in whole seconds. The client's choice wins. 0 = none.";
}

/// A listener's server properties and per-connection limits.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Several clients choose their behaviour from `product` and `version`.
    pub product: Arc<str>,
    pub version: Arc<str>,
    pub platform: Arc<str>,
    pub copyright: Arc<str>,
    pub information: Arc<str>,
    pub cluster_name: Arc<str>,
    /// Capability names to announce. List only capabilities that the driver supports.
    pub capabilities: &'static [&'static str],
    /// Channels that a client may open at once.
    pub channel_max: u16,
    /// Largest frame. Must not be 0 (unlimited), because it bounds the frame buffer.
    pub frame_max: u32,
    /// The proposed heartbeat interval; the client decides.
    pub heartbeat_s: u16,
    /// Time limit from connecting to opening a vhost.
    pub handshake_ms_max: u64,
    /// Largest message body. A larger body closes its channel.
    pub message_bytes_max: u64,
    /// Publishes awaiting the kernel's reply, excluding transactions. Reading pauses at the limit.
    pub inflight_bytes_max: usize,
    /// `nowait` methods awaiting the kernel's reply. Reading pauses at the limit.
    pub silent_methods_max: usize,
    /// Input queued behind a synchronous method, over all channels. Reading pauses at the limit.
    pub held_bytes_max: usize,
    /// Unsent output. Deliveries and reading pause at the limit.
    pub output_bytes_max: usize,
    /// Uncommitted transactions of a connection. Exceeding the limit closes the connection (506).
    pub transaction_bytes_max: u64,
    /// A channel's publishes from the oldest unconfirmed to the newest. Reading pauses at the limit.
    pub confirm_window_max: usize,
    /// Unacknowledged deliveries per channel. At the limit, deliveries pause and `basic.get` closes the connection
    /// (506).
    pub unacked_max: usize,
    /// Consumers per channel. Exceeding the limit closes the connection (506).
    pub consumers_max: usize,
    /// The parsed policies of each vhost, shared by all connections.
    pub policy_cache: Arc<PolicyCache>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            product: Arc::from("RabbitMQ"),
            version: Arc::from("4.0.5"),
            platform: Arc::from("Rust"),
            copyright: Arc::from(""),
            information: Arc::from("Polylog, which speaks the protocol of RabbitMQ"),
            cluster_name: Arc::from("polylog"),
            capabilities: &[
                "publisher_confirms",
                "exchange_exchange_bindings",
                "basic.nack",
                "consumer_cancel_notify",
                "connection.blocked",
                "consumer_priorities",
                "authentication_failure_close",
                "per_consumer_qos",
                "direct_reply_to",
            ],
            channel_max: 2047,
            frame_max: 131_072,
            heartbeat_s: 60,
            handshake_ms_max: 10_000,
            message_bytes_max: 16 * 1024 * 1024,
            inflight_bytes_max: 8 * 1024 * 1024,
            silent_methods_max: 10_000,
            held_bytes_max: 4 * 1024 * 1024,
            output_bytes_max: 4 * 1024 * 1024,
            transaction_bytes_max: 64 * 1024 * 1024,
            confirm_window_max: 1_000_000,
            unacked_max: 1_000_000,
            consumers_max: 10_000,
            policy_cache: Arc::default(),
        }
    }
}

impl Settings {
    pub(crate) fn server_properties(&self) -> Table {
        let capabilities = self.capabilities.iter();
        let capabilities = capabilities.fold(TableWriter::new(), |writer, name| writer.field(name, &Value::Bool(true)));
        TableWriter::new()
            .field("capabilities", &Value::Table(capabilities.table()))
            .string("cluster_name", &self.cluster_name)
            .string("copyright", &self.copyright)
            .string("information", &self.information)
            .string("platform", &self.platform)
            .string("product", &self.product)
            .string("version", &self.version)
            .table()
    }
}
