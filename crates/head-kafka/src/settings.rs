// SPDX-License-Identifier: Apache-2.0
//! The `kafka.*` settings, and the values that sessions and coordinators derive from them.

use crate::coordinator::GroupSettings;
use crate::{MetadataCache, ZoneReads};
use contract::settings::{DAY, EXPIRES_DATA, GIB, GUARDS_ACCESS, KIB, Kind, MIB, NEW_CONNECTIONS, OWN_ADDRESS, Values};
use contract::{NodeInfo, Volume};
use core::net::SocketAddr;
use std::sync::Arc;

/// The protocol's name, under which the node table lists the addresses of this head.
pub const PROTOCOL_NAME: &str = "kafka";
/// The range of [`Settings::group_answer_bytes_max`].
const GROUP_ANSWER_BYTES_MIN: u64 = 4 * MIB;
const GROUP_ANSWER_BYTES_MAX: u64 = 64 * MIB;

contract::declare_settings! {
    pub struct Declared;

    #[scope(Local, OWN_ADDRESS)]
    bind: SocketAddr = "kafka.bind", Kind::Address, "127.0.0.1:9092", Some(("kafka", "ADDR")),
        "Address of the first Kafka listener.";
    #[scope(Local, OWN_ADDRESS)]
    advertise: String = "kafka.advertise", Kind::Host, "", Some(("advertise", "HOST")),
        "Host or host:port that the first listener advertises. Empty = the bound address or, for a wildcard, the \
         address that the client connected to.";
    #[scope(Local, GUARDS_ACCESS)]
    admit_unknown_users: bool = "kafka.admit_unknown_users", Kind::Switch, "false", None,
        "A PLAIN login with an unknown user name counts as a login without credentials. Apache Kafka refuses it.";
    #[scope(Live, NEW_CONNECTIONS)]
    default_partitions: u64 = "kafka.default_partitions", Kind::Count { min: 1, max: 100_000 }, "1", None,
        "Partition count of a topic created without one.";
    #[scope(Live, NEW_CONNECTIONS)]
    auto_create_topics: bool = "kafka.auto_create_topics", Kind::Switch, "true", None,
        "Create a topic when a client first names it.";
    #[scope(Live, NEW_CONNECTIONS)]
    accept_any_replication_factor: bool = "kafka.accept_any_replication_factor", Kind::Switch, "false", None,
        "Accept replication factors above the number of brokers. No factor changes the copies.";
    #[scope(Live, NEW_CONNECTIONS)]
    request_bytes_max: u64 = "kafka.request_bytes_max", Kind::Size { min: 16 * KIB, max: GIB }, "100MiB", None,
        "Maximum request size. A larger request closes the connection.";
    #[scope(Live, NEW_CONNECTIONS)]
    fetch_bytes_max: u64 = "kafka.fetch_bytes_max", Kind::Size { min: 16 * KIB, max: GIB }, "55MiB", None,
        "Maximum size of a fetch response, regardless of the client's limit. One batch always fits.";
    #[scope(Live, NEW_CONNECTIONS)]
    fetch_session_partitions_max: u64 = "kafka.fetch_session_partitions_max",
        Kind::Count { min: 0, max: 10_000_000 }, "100000", None,
        "Maximum partitions in a connection's fetch session. Above the limit, the client sends full fetches.";
    #[scope(Restart, "A consumer's connections must agree on the replicas that it may read from.")]
    zone_reads: bool = "kafka.zone_reads", Kind::Switch, "true", None,
        "Lead consumers of one zone that read the same records to a node of their zone, which gets the records once.";
    #[scope(Restart, "A consumer's connections must agree on the replicas that it may read from.")]
    zone_replicas: bool = "kafka.zone_replicas", Kind::Switch, "false", None,
        "List one node of each zone as a replica. Java consumers without zone=NAME in client.id need this for \
         kafka.zone_reads, but their assignors then ignore racks.";
    #[scope(Live, NEW_CONNECTIONS)]
    inflight_requests_max: u64 = "kafka.inflight_requests_max", Kind::Count { min: 1, max: 10_000 }, "64", None,
        "Maximum unanswered requests per connection. Reading pauses at the limit.";
    #[scope(Live, NEW_CONNECTIONS)]
    inflight_bytes_max: u64 = "kafka.inflight_bytes_max", Kind::Size { min: 16 * KIB, max: GIB }, "8MiB", None,
        "Maximum bytes in flight per connection. A single request may exceed the limit.";
    #[scope(Live, NEW_CONNECTIONS)]
    output_bytes_max: u64 = "kafka.output_bytes_max", Kind::Size { min: 16 * KIB, max: GIB }, "1MiB", None,
        "Maximum unsent response bytes per connection. Reading pauses at the limit.";
    #[scope(Live, NEW_CONNECTIONS)]
    request_bytes_per_s_min: u64 = "kafka.request_bytes_per_s_min", Kind::Size { min: 0, max: GIB }, "1KiB", None,
        "Minimum arrival rate of a request after kafka.request_grace_ms. A slower request closes the connection.";
    #[scope(Live, NEW_CONNECTIONS)]
    request_grace_ms: u64 = "kafka.request_grace_ms", Kind::Time { min_ms: 10, max_ms: DAY }, "30s", None,
        "Time that a request may take to arrive before the minimum rate applies.";
    #[scope(Live, NEW_CONNECTIONS)]
    idle_ms_max: u64 = "kafka.idle_ms_max", Kind::Time { min_ms: 10, max_ms: 30 * DAY }, "10m", None,
        "A connection without a request for this long is closed.";
    #[scope(Live, NEW_CONNECTIONS)]
    login_lifetime_ms_max: u64 = "kafka.login_lifetime_ms_max", Kind::Time { min_ms: 0, max_ms: 24 * DAY }, "0", None,
        "A SASL client must log in again within this time (connections.max.reauth.ms). 0 = only when a token expires.";
    #[scope(Live, NEW_CONNECTIONS)]
    transaction_timeout_ms_max: u64 = "kafka.transaction_timeout_ms_max",
        Kind::Time { min_ms: 1, max_ms: 24 * DAY }, "1h", None,
        "Maximum timeout that a transactional producer may ask for (transaction.max.timeout.ms). Flink asks for 1h.";
    #[scope(Live, "Members meet the new limit when they next join.")]
    group_session_timeout_ms_min: u64 = "kafka.group_session_timeout_ms_min",
        Kind::Time { min_ms: 1, max_ms: DAY }, "1s", None,
        "Minimum session timeout of a consumer group member (group.min.session.timeout.ms).";
    #[scope(Live, "Members meet the new limit when they next join.")]
    group_session_timeout_ms_max: u64 = "kafka.group_session_timeout_ms_max",
        Kind::Time { min_ms: 1, max_ms: DAY }, "30m", None,
        "Maximum session timeout of a consumer group member (group.max.session.timeout.ms).";
    #[scope(Live, "Members meet the new limit when they next join.")]
    group_members_max: u64 = "kafka.group_members_max", Kind::Count { min: 1, max: 1_000_000 }, "10000", None,
        "Maximum members per consumer group. Further joins are rejected (group.max.size).";
    #[scope(Live, "Acts from a member's next heartbeat, unless its group has its own value.")]
    consumer_heartbeat_ms: u64 = "kafka.consumer_heartbeat_ms", Kind::Time { min_ms: 10, max_ms: 60_000 },
        "750ms", None,
        "Heartbeat interval of a member with group.protocol=consumer (group.consumer.heartbeat.interval.ms).";
    #[scope(Live, "Acts from a member's next heartbeat, unless its group has its own value.")]
    consumer_session_ms: u64 = "kafka.consumer_session_ms", Kind::Time { min_ms: 100, max_ms: DAY }, "45s", None,
        "Session timeout of a member with group.protocol=consumer (group.consumer.session.timeout.ms).";
    #[scope(Live, "A lower limit removes no group.")]
    groups_max: u64 = "kafka.groups_max", Kind::Count { min: 1, max: 10_000_000 }, "100000", None,
        "Maximum number of consumer groups. At the limit, new groups are rejected.";
    #[scope(Local, EXPIRES_DATA)]
    offsets_retention_ms: u64 = "kafka.offsets_retention_ms", Kind::Time { min_ms: 1, max_ms: 3650 * DAY }, "7d", None,
        "How long an empty group keeps its committed offsets (offsets.retention.minutes).";
    #[scope(Local, EXPIRES_DATA)]
    offsets_check_ms: u64 = "kafka.offsets_check_ms", Kind::Time { min_ms: 10, max_ms: DAY }, "10m", None,
        "Interval between checks for expired offsets (offsets.retention.check.interval.ms).";
    #[scope(Live)]
    offset_metadata_bytes_max: u64 = "kafka.offset_metadata_bytes_max",
        Kind::Size { min: 0, max: 32 * KIB }, "4KiB", None,
        "Maximum size of a committed offset's metadata (offset.metadata.max.bytes).";
}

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
    /// Accepts replication factors above the number of brokers. No factor changes the copies.
    pub accept_any_replication_factor: bool,
    /// See [`NodeInfo::has_bucket`].
    pub has_bucket: bool,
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
    /// A response about several groups takes no further group once its answers exceed this size.
    pub group_answer_bytes_max: usize,
    /// Partitions that a connection tracks between fetches.
    pub fetch_session_partitions_max: usize,
    /// Leads consumers to a gateway in their zone.
    pub zone_reads_on: bool,
    /// Metadata lists the gateways of all zones as replicas.
    pub zone_replicas: bool,
    /// The evidence that the consumers of a zone read the same records.
    pub zone_reads: ZoneReads,
    /// Minimum arrival rate of a partly received request, after `request_grace_ms`.
    pub request_bytes_per_s_min: u32,
    pub request_grace_ms: u32,
    /// A connection without any request for this long is closed.
    pub idle_ms_max: u64,
    /// A SASL client must log in again within this time.
    pub login_lifetime_ms_max: Option<u64>,
    /// A transactional producer may ask for a timeout up to this.
    pub transaction_timeout_ms_max: u32,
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
            has_bucket: false,
            request_bytes_max: 100 * 1024 * 1024,
            inflight_bytes_max: 8 * 1024 * 1024,
            inflight_requests_max: 64,
            output_bytes_max: 64 * 1024,
            unsent_bytes_max: 1024 * 1024,
            fetch_bytes_max: 55 * 1024 * 1024,
            group_answer_bytes_max: GROUP_ANSWER_BYTES_MAX as usize,
            fetch_session_partitions_max: 100_000,
            zone_reads_on: true,
            zone_replicas: false,
            zone_reads: ZoneReads::default(),
            request_bytes_per_s_min: 1024,
            request_grace_ms: 30_000,
            idle_ms_max: 600_000,
            login_lifetime_ms_max: None,
            transaction_timeout_ms_max: 3_600_000,
            metadata_cache: MetadataCache::default(),
            log_dir: Arc::from("/polylog-data"),
            volume: Arc::default(),
            broker_config: Arc::from([]),
        }
    }
}

pub fn session_settings(declared: &Declared, values: &Values, node: &NodeInfo) -> Settings {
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
        group_answer_bytes_max: group_answer_bytes_max(node),
        fetch_session_partitions_max: declared.fetch_session_partitions_max as usize,
        zone_reads_on: declared.zone_reads,
        zone_replicas: declared.zone_replicas,
        request_bytes_per_s_min: declared.request_bytes_per_s_min as u32,
        request_grace_ms: declared.request_grace_ms as u32,
        unsent_bytes_max: declared.output_bytes_max as usize,
        idle_ms_max: declared.idle_ms_max,
        login_lifetime_ms_max: Some(declared.login_lifetime_ms_max).filter(|ms| *ms > 0),
        transaction_timeout_ms_max: declared.transaction_timeout_ms_max as u32,
        has_bucket: node.has_bucket,
        log_dir: node.location.clone(),
        volume: node.volume.clone(),
        broker_config: broker_config(declared, values),
        ..Settings::default()
    }
}

/// A quarter of the node's fetch memory. That budget counts the coordinator's answers once, and lets one connection
/// exceed it. The head has the same answers up to four times: as received, decoded, and twice while the buffer of the
/// response grows. With the largest limit, one response would take half of a node of 512 MiB.
fn group_answer_bytes_max(node: &NodeInfo) -> usize {
    let quarter_bytes = node.fetch_memory_bytes_max.map_or(u64::MAX, |bytes_max| bytes_max / 4);
    quarter_bytes.clamp(GROUP_ANSWER_BYTES_MIN, GROUP_ANSWER_BYTES_MAX) as usize
}

pub fn group_settings(declared: &Declared) -> GroupSettings {
    GroupSettings {
        session_timeout_ms_min: declared.group_session_timeout_ms_min as u32,
        session_timeout_ms_max: declared.group_session_timeout_ms_max as u32,
        members_max: declared.group_members_max as u32,
        consumer_heartbeat_ms: declared.consumer_heartbeat_ms as u32,
        consumer_session_ms: declared.consumer_session_ms as u32,
        groups_max: declared.groups_max as u32,
        offsets_retention_ms: declared.offsets_retention_ms,
        offsets_check_ms: declared.offsets_check_ms,
        offset_metadata_bytes_max: declared.offset_metadata_bytes_max as u32,
        ..GroupSettings::default()
    }
}

/// The settings that DescribeConfigs reports for the broker, under Apache Kafka's names.
fn broker_config(declared: &Declared, values: &Values) -> Arc<[(Arc<str>, Arc<str>)]> {
    // A limit that follows from the machine appears as Apache Kafka's default.
    let limit = |name| values.get::<Option<u64>>(name).unwrap_or(i32::MAX as u64);
    let entries: [(&str, u64); _] = [
        ("connections.max.reauth.ms", declared.login_lifetime_ms_max),
        ("group.consumer.assignment.interval.ms", 0),
        ("group.consumer.heartbeat.interval.ms", declared.consumer_heartbeat_ms),
        ("group.consumer.max.size", declared.group_members_max),
        ("group.consumer.session.timeout.ms", declared.consumer_session_ms),
        ("group.initial.rebalance.delay.ms", 0),
        ("group.max.session.timeout.ms", declared.group_session_timeout_ms_max),
        ("group.max.size", declared.group_members_max),
        ("group.min.session.timeout.ms", declared.group_session_timeout_ms_min),
        ("log.retention.check.interval.ms", values.get("retention.check_ms")),
        ("max.connections", limit("connections.max")),
        ("max.connections.per.ip", limit("connections.per_address_max")),
        ("offset.metadata.max.bytes", declared.offset_metadata_bytes_max),
        ("offsets.retention.check.interval.ms", declared.offsets_check_ms),
        ("offsets.retention.minutes", declared.offsets_retention_ms / 60_000),
        ("producer.id.expiration.ms", values.get("producer.expiry_ms")),
        ("transaction.max.timeout.ms", declared.transaction_timeout_ms_max),
        ("transactional.id.expiration.ms", values.get("producer.transactional_id_expiry_ms")),
    ];
    entries.iter().map(|(name, value)| (Arc::from(*name), Arc::from(value.to_string()))).collect()
}
