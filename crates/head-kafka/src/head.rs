// SPDX-License-Identifier: Apache-2.0
//! Plugs Kafka into a node: the `kafka.*` settings, the coordinators and the start lines.

use crate::Settings;
use crate::coordinator::{self, GroupSettings};
use crate::session::Session;
use contract::settings::{DAY, GIB, KIB, Kind, Values};
use contract::{Head, NodeInfo, Peer, Protocol};
use core::net::{IpAddr, SocketAddr};
use kernel::coordinator::Coordinator;
use kernel::origin::Origin;
use std::sync::Arc;

contract::declare_settings! {
    struct Declared;

    bind: SocketAddr = "kafka.bind", Kind::Address, "127.0.0.1:9092", Some(("kafka", "ADDR")),
        "Address of the first Kafka listener.";
    advertise: String = "kafka.advertise", Kind::Host, "", Some(("advertise", "HOST")),
        "Host or host:port that the first listener advertises. Empty = the bound address or, for a wildcard, the \
         address that the client connected to.";
    default_partitions: u64 = "kafka.default_partitions", Kind::Count { min: 1, max: 100_000 }, "1", None,
        "Partition count of a topic created without one.";
    auto_create_topics: bool = "kafka.auto_create_topics", Kind::Switch, "true", None,
        "Create a topic when a client first names it.";
    accept_any_replication_factor: bool = "kafka.accept_any_replication_factor", Kind::Switch, "false", None,
        "Accept replication factors above the number of brokers. Every factor is treated as 1.";
    request_bytes_max: u64 = "kafka.request_bytes_max", Kind::Size { min: 16 * KIB, max: GIB }, "100MiB", None,
        "Maximum request size. A larger request closes the connection.";
    fetch_bytes_max: u64 = "kafka.fetch_bytes_max", Kind::Size { min: 16 * KIB, max: GIB }, "55MiB", None,
        "Maximum size of a fetch response, regardless of the client's limit. One batch always fits.";
    fetch_session_partitions_max: u64 = "kafka.fetch_session_partitions_max",
        Kind::Count { min: 0, max: 10_000_000 }, "100000", None,
        "Maximum partitions in a connection's fetch session. Above the limit, the client sends full fetches.";
    inflight_requests_max: u64 = "kafka.inflight_requests_max", Kind::Count { min: 1, max: 10_000 }, "64", None,
        "Maximum unanswered requests per connection. Reading pauses at the limit.";
    inflight_bytes_max: u64 = "kafka.inflight_bytes_max", Kind::Size { min: 16 * KIB, max: GIB }, "8MiB", None,
        "Maximum bytes in flight per connection. A single request may exceed the limit.";
    output_bytes_max: u64 = "kafka.output_bytes_max", Kind::Size { min: 16 * KIB, max: GIB }, "1MiB", None,
        "Maximum unsent response bytes per connection. Reading pauses at the limit.";
    request_bytes_per_s_min: u64 = "kafka.request_bytes_per_s_min", Kind::Size { min: 0, max: GIB }, "1KiB", None,
        "Minimum arrival rate of a request after kafka.request_grace_ms. A slower request closes the connection.";
    request_grace_ms: u64 = "kafka.request_grace_ms", Kind::Time { min_ms: 10, max_ms: DAY }, "30s", None,
        "Time that a request may take to arrive before the minimum rate applies.";
    idle_ms_max: u64 = "kafka.idle_ms_max", Kind::Time { min_ms: 10, max_ms: 30 * DAY }, "10m", None,
        "A connection without a request for this long is closed.";
    login_lifetime_ms_max: u64 = "kafka.login_lifetime_ms_max", Kind::Time { min_ms: 0, max_ms: 24 * DAY }, "0", None,
        "A SASL client must log in again within this time (connections.max.reauth.ms). 0 = only when a token expires.";
    group_session_timeout_ms_min: u64 = "kafka.group_session_timeout_ms_min",
        Kind::Time { min_ms: 1, max_ms: DAY }, "1s", None,
        "Minimum session timeout of a consumer group member (group.min.session.timeout.ms).";
    group_session_timeout_ms_max: u64 = "kafka.group_session_timeout_ms_max",
        Kind::Time { min_ms: 1, max_ms: DAY }, "30m", None,
        "Maximum session timeout of a consumer group member (group.max.session.timeout.ms).";
    group_members_max: u64 = "kafka.group_members_max", Kind::Count { min: 1, max: 1_000_000 }, "10000", None,
        "Maximum members per consumer group. Further joins are rejected (group.max.size).";
    groups_max: u64 = "kafka.groups_max", Kind::Count { min: 1, max: 10_000_000 }, "100000", None,
        "Maximum number of consumer groups. At the limit, new groups are rejected.";
    offsets_retention_ms: u64 = "kafka.offsets_retention_ms", Kind::Time { min_ms: 1, max_ms: 3650 * DAY }, "7d", None,
        "How long an empty group keeps its committed offsets (offsets.retention.minutes).";
    offsets_check_ms: u64 = "kafka.offsets_check_ms", Kind::Time { min_ms: 10, max_ms: DAY }, "10m", None,
        "Interval between checks for expired offsets (offsets.retention.check.interval.ms).";
    offset_metadata_bytes_max: u64 = "kafka.offset_metadata_bytes_max",
        Kind::Size { min: 0, max: 32 * KIB }, "4KiB", None,
        "Maximum size of a committed offset's metadata (offset.metadata.max.bytes).";
}

/// The Kafka head, configured for one listener.
#[derive(Clone, Debug)]
pub struct Kafka(pub Arc<Settings>);

impl Head for Kafka {
    const PROTOCOL: &'static Protocol = &Protocol {
        name: "kafka",
        title: "Kafka",
        origin: Origin::VERBATIM,
        settings: Declared::LIST,
        is_example: false,
        start_note: "clients are told: {advertised}",
        try_it: &[
            "seq 100000 | kcat -P -b {address} -t demo",
            "kcat -C -b {address} -t demo -o beginning -e -q | sha256sum",
            "seq 100000 | sha256sum",
        ],
    };
    type Stream = Session;

    fn new(values: &Values, node: &NodeInfo) -> Kafka {
        Kafka(Arc::new(session_settings(&Declared::from_values(values), values, node)))
    }

    fn coordinators(values: &Values) -> Vec<Box<dyn Coordinator>> {
        coordinator::machines(&group_settings(&Declared::from_values(values)))
    }

    fn advertise(&mut self, listener: &str, host: &str, port: u16) {
        let settings = Arc::make_mut(&mut self.0);
        settings.listener = listener.into();
        (settings.advertised_host, settings.advertised_port) = (host.into(), port);
    }

    fn unsent_bytes_max(&self) -> usize {
        self.0.unsent_bytes_max
    }

    fn open(&self, peer: &Peer) -> Session {
        let mut session =
            Session::new(self.0.clone(), peer.anonymous(), client_host(peer.address), peer.seed, peer.now);
        session.login.is_stranger = peer.requires_credentials;
        session
    }
}

fn session_settings(declared: &Declared, values: &Values, node: &NodeInfo) -> Settings {
    Settings {
        cluster_id: node.cluster_id.clone(),
        node_id: node.node_id,
        default_partitions: declared.default_partitions as u32,
        auto_create_topics: declared.auto_create_topics,
        accept_any_replication_factor: declared.accept_any_replication_factor,
        request_bytes_max: declared.request_bytes_max as u32,
        inflight_bytes_max: declared.inflight_bytes_max as usize,
        inflight_requests_max: declared.inflight_requests_max as usize,
        fetch_bytes_max: declared.fetch_bytes_max as u32,
        fetch_session_partitions_max: declared.fetch_session_partitions_max as usize,
        request_bytes_per_s_min: declared.request_bytes_per_s_min as u32,
        request_grace_ms: declared.request_grace_ms as u32,
        unsent_bytes_max: declared.output_bytes_max as usize,
        idle_ms_max: declared.idle_ms_max,
        login_lifetime_ms_max: Some(declared.login_lifetime_ms_max).filter(|ms| *ms > 0),
        log_dir: node.location.clone(),
        volume: node.volume.clone(),
        memory: node.memory.clone(),
        broker_config: broker_config(declared, values),
        ..Settings::default()
    }
}

fn group_settings(declared: &Declared) -> GroupSettings {
    GroupSettings {
        session_timeout_ms_min: declared.group_session_timeout_ms_min as u32,
        session_timeout_ms_max: declared.group_session_timeout_ms_max as u32,
        members_max: declared.group_members_max as u32,
        groups_max: declared.groups_max as u32,
        offsets_retention_ms: declared.offsets_retention_ms,
        offsets_check_ms: declared.offsets_check_ms,
        offset_metadata_bytes_max: declared.offset_metadata_bytes_max as u32,
        ..GroupSettings::default()
    }
}

/// The settings that DescribeConfigs reports for the broker, under Apache Kafka's names.
fn broker_config(declared: &Declared, values: &Values) -> Arc<[(Arc<str>, Arc<str>)]> {
    let entries: [(&str, u64); 11] = [
        ("group.initial.rebalance.delay.ms", 0),
        ("group.max.session.timeout.ms", declared.group_session_timeout_ms_max),
        ("group.max.size", declared.group_members_max),
        ("group.min.session.timeout.ms", declared.group_session_timeout_ms_min),
        ("log.retention.check.interval.ms", values.get("retention.check_ms")),
        ("max.connections", values.get("connections.max")),
        ("max.connections.per.ip", values.get("connections.per_address_max")),
        ("offset.metadata.max.bytes", declared.offset_metadata_bytes_max),
        ("offsets.retention.check.interval.ms", declared.offsets_check_ms),
        ("offsets.retention.minutes", declared.offsets_retention_ms / 60_000),
        ("producer.id.expiration.ms", values.get("producer.expiry_ms")),
    ];
    entries.iter().map(|(name, value)| (Arc::from(*name), Arc::from(value.to_string()))).collect()
}

/// Formats an address as Apache Kafka does: `/127.0.0.1`, or all eight groups for IPv6.
fn client_host(peer: IpAddr) -> Arc<str> {
    let host = match peer.to_canonical() {
        IpAddr::V4(address) => format!("/{address}"),
        IpAddr::V6(address) => {
            let groups = address.segments().map(|group| format!("{group:x}"));
            format!("/{}", groups.join(":"))
        }
    };
    Arc::from(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_named_as_apache_kafka_names_them() {
        let written = |address: &str| client_host(address.parse().unwrap());
        assert_eq!(&*written("127.0.0.1"), "/127.0.0.1");
        assert_eq!(&*written("::1"), "/0:0:0:0:0:0:0:1");
        assert_eq!(&*written("fe80::1ff:fe23"), "/fe80:0:0:0:0:0:1ff:fe23");
        assert_eq!(&*written("::ffff:10.1.2.3"), "/10.1.2.3");
    }
}
