// SPDX-License-Identifier: Apache-2.0
//! The `rocketmq.*` settings, and the identity that a listener shows to its clients.

use contract::NodeInfo;
use contract::settings::{DAY, GIB, GUARDS_ACCESS, KIB, Kind, MIB, NEW_CONNECTIONS, OWN_ADDRESS, Value, Values};
use contract::tasks::Shared;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use model::NamespaceId;
use std::collections::BTreeSet;

/// The protocol's name, under which the node table lists the addresses of this head.
pub const PROTOCOL_NAME: &str = "rocketmq";
pub(crate) const DEFAULT_QUEUES_MAX: u64 = 1_024;

const TUNABLE: &str = "A value from mqadmin updateBrokerConfig wins.";
const NEW_TOPICS: &str = "Open connections keep the old value, and existing topics keep their own limits.";

contract::declare_settings! {
    pub struct Declared;

    #[scope(Local, OWN_ADDRESS)]
    bind: Option<SocketAddr> = "rocketmq.bind", Kind::AddressOrOff, "127.0.0.1:9876", Some(("rocketmq", "ADDR")),
        "Address of the first RocketMQ listener, which is name server and broker at once.";
    #[scope(Local, GUARDS_ACCESS)]
    admit_unknown_users: bool = "rocketmq.admit_unknown_users", Kind::Switch, "true", None,
        "A request with an unknown access key counts as an unsigned request, as in Apache RocketMQ without ACL.";
    #[scope(Local, OWN_ADDRESS)]
    grpc_bind: Option<SocketAddr> = "rocketmq.grpc_bind", Kind::AddressOrOff, "127.0.0.1:8081",
        Some(("rocketmq-grpc", "ADDR")),
        "Second address of the first listener; both take gRPC and Remoting. By default, port 8081 opens beside port \
         9876, on the same host.";
    #[scope(Local, OWN_ADDRESS)]
    vip_bind: Option<SocketAddr> = "rocketmq.vip_bind", Kind::AddressOrOff, "127.0.0.1:9874", None,
        "Address of the VIP channel, two ports below the first listener. RocketMQ Dashboard and early 4.x clients dial \
         this address. By default, port 9874 opens beside port 9876.";
    #[scope(Local, OWN_ADDRESS)]
    advertise: String = "rocketmq.advertise", Kind::Host, "", None,
        "Host or host:port in the first listener's routes. Empty = the bound address or, for a wildcard, the address \
         that the client connected to.";
    #[scope(Restart, "The address in offset message ids depends on this, so all connections must agree.")]
    route_nodes_max: u64 = "rocketmq.route_nodes_max", Kind::Count { min: 1, max: 64 }, "8", None,
        "Maximum nodes of a cluster over which a route spreads a client's sends, and its pulls. With 1, sends fail \
         for up to 30 s after the death of that node.";
    #[scope(Live, TUNABLE)]
    auto_create_topics: bool = "rocketmq.auto_create_topics", Kind::Switch, "true", None,
        "Create a topic when a producer first sends to that topic (autoCreateTopicEnable).";
    #[scope(Live, TUNABLE)]
    auto_create_groups: bool = "rocketmq.auto_create_groups", Kind::Switch, "true", None,
        "Create a consumer group when a consumer first names that group (autoCreateSubscriptionGroup).";
    #[scope(Live, TUNABLE)]
    default_queues: u64 = "rocketmq.default_queues", Kind::Count { min: 1, max: DEFAULT_QUEUES_MAX }, "8", None,
        "Queue count of an automatically created topic. A producer may ask for fewer (defaultTopicQueueNums).";
    #[scope(Live, NEW_TOPICS)]
    retention_ms: u64 = "rocketmq.retention_ms", Kind::Time { min_ms: 1_000, max_ms: 3650 * DAY }, "7d", None,
        "Time that a new topic of a RocketMQ client keeps its messages (fileReservedTime).";
    #[scope(Live, TUNABLE)]
    pop_by_default: bool = "rocketmq.pop_by_default", Kind::Switch, "false", None,
        "Tell a push consumer that asks for an assignment to use POP, unless setConsumeMode has chosen for its group \
         (defaultMessageRequestMode).";
    #[scope(Live, "Acts from a client's next heartbeat. A value from mqadmin updateBrokerConfig wins.")]
    trace_on: bool = "rocketmq.trace_on", Kind::Switch, "true", None,
        "Let Remoting clients that are set up for message traces write them (traceOn).";
    #[scope(Live, TUNABLE)]
    reject_transactions: bool = "rocketmq.reject_transactions", Kind::Switch, "false", None,
        "Refuse new half messages (rejectTransactionMessage).";
    #[scope(Live, NEW_TOPICS)]
    body_bytes_max: u64 = "rocketmq.body_bytes_max", Kind::Size { min: KIB, max: 12 * MIB }, "4MiB", None,
        "Maximum size of a message body as the client sends it, compressed or not (maxMessageSize).";
    #[scope(Live, NEW_TOPICS)]
    inflated_bytes_max: u64 = "rocketmq.inflated_bytes_max", Kind::Size { min: KIB, max: 12 * MIB }, "8MiB", None,
        "The broker inflates a compressed body up to this size, for the readers of other protocols. A larger body \
         stays compressed; gRPC refuses such a body.";
    #[scope(Live, NEW_CONNECTIONS)]
    delay_levels: Vec<u64> = "rocketmq.delay_levels", Kind::Times { min_ms: 1, max_ms: 3650 * DAY, count_max: 1_024 },
        "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h", None,
        "Delays of the levels from 1 on (messageDelayLevel). Retries start at level 3. A higher level than the last \
         gets the last delay and a log line.";
    #[scope(Local, "A lower limit would refuse the commit of a half message that the broker has accepted.")]
    delay_ms_max: u64 = "rocketmq.delay_ms_max", Kind::Time { min_ms: 1_000, max_ms: 3650 * DAY }, "30d", None,
        "Maximum delay of a timer message (timerMaxDelaySec).";
    #[scope(Local, "The replay of the log reads this value. mqadmin updateBrokerConfig overrides it at once.")]
    transaction_timeout_ms: u64 = "rocketmq.transaction_timeout_ms", Kind::Time { min_ms: 10, max_ms: DAY }, "6s", None,
        "Age of a half message at the first check (transactionTimeOut).";
    #[scope(Live, TUNABLE)]
    transaction_check_ms: u64 = "rocketmq.transaction_check_ms", Kind::Time { min_ms: 10, max_ms: DAY }, "30s", None,
        "Interval between the checks of a half message (transactionCheckInterval).";
    #[scope(Live, TUNABLE)]
    transaction_checks_max: u64 = "rocketmq.transaction_checks_max", Kind::Count { min: 1, max: 100_000 }, "15", None,
        "Checks before a half message moves to TRANS_CHECK_MAX_TIME_TOPIC (transactionCheckMax).";
    #[scope(Live)]
    half_bytes_max: u64 = "rocketmq.half_bytes_max", Kind::Size { min: 16 * KIB, max: 16 * GIB }, "256MiB", None,
        "Maximum size of all undecided half messages. At the limit, new transactions are rejected.";
    #[scope(Live, NEW_CONNECTIONS)]
    invisible_ms_min: u64 = "rocketmq.invisible_ms_min", Kind::Time { min_ms: 1, max_ms: 3_600_000 }, "10s", None,
        "Shortest invisible time that a gRPC consumer may ask for (minInvisibleTimeMillsForRecv).";
    #[scope(Live, NEW_CONNECTIONS)]
    polls_max: u64 = "rocketmq.polls_max", Kind::Count { min: 1, max: 1_000_000 }, "8192", None,
        "Maximum open long polls per connection. Further polls are rejected.";
    #[scope(Live, "Groups follow at once. An open connection closes after the old time.")]
    idle_ms_max: u64 = "rocketmq.idle_ms_max", Kind::Time { min_ms: 10, max_ms: DAY }, "2m", None,
        "A client without a heartbeat for this long leaves its groups, and a silent connection is closed \
         (channelExpiredTimeout).";
    #[scope(Live)]
    stop_delay_ms: u64 = "rocketmq.stop_delay_ms", Kind::Time { min_ms: 0, max_ms: 3_600_000 }, "35s", None,
        "Time that a stopping node of a cluster keeps serving while RocketMQ clients are connected. Clients read new \
         routes only every 30 s (pollNameServerInterval).";
}

/// The configuration of the sessions of one listener.
#[derive(Clone, Debug)]
pub struct Settings {
    pub declared: Declared,
    pub node: NodeInfo,
    pub cluster_name: &'static str,
    /// Clients key their offsets by this name, so the name never changes.
    pub broker_name: &'static str,
    pub listener: String,
    /// The `host:port` of this listener.
    pub address: String,
    /// The address in stored messages and in their ids, where the format has no room for a host name.
    pub store_host: SocketAddr,
    /// The namespaces whose routes show no write permission after `mqadmin wipeWritePerm`. All listeners share the set.
    pub wiped: Shared<BTreeSet<NamespaceId>>,
}

impl Default for Declared {
    fn default() -> Declared {
        let read = Declared::LIST.iter().filter_map(|one| Some((one.name, one.kind.read(one.default).ok()?)));
        Declared::from_values(&Values(read.collect()))
    }
}

impl Declared {
    /// The delay levels in the form of Apache's `messageDelayLevel`.
    pub fn delay_levels_text(&self) -> String {
        Kind::Text.write(&Value::Numbers(self.delay_levels.clone()))
    }
}

impl Settings {
    pub fn new(declared: Declared, node: NodeInfo) -> Settings {
        let bound = declared.bind.filter(|bind| !bind.ip().is_unspecified());
        let store_host = bound.unwrap_or((Ipv4Addr::LOCALHOST, 9876).into());
        let cluster_name = "DefaultCluster";
        let broker_name = "broker-a";
        Settings {
            declared,
            node,
            cluster_name,
            broker_name,
            listener: "default".to_owned(),
            address: store_host.to_string(),
            store_host,
            wiped: Shared::default(),
        }
    }

    pub fn advertise(&mut self, listener: &str, host: &str, port: u16) {
        listener.clone_into(&mut self.listener);
        let literal = host.parse::<IpAddr>().ok();
        self.store_host = SocketAddr::new(literal.unwrap_or(self.store_host.ip()), port);
        self.address = if literal.is_some() { self.store_host.to_string() } else { format!("{host}:{port}") };
    }

    pub fn body_bytes_max(&self) -> usize {
        self.declared.body_bytes_max as usize
    }

    pub fn inflated_bytes_max(&self) -> usize {
        self.declared.inflated_bytes_max as usize
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings::new(Declared::default(), NodeInfo::default())
    }
}
