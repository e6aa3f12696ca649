// SPDX-License-Identifier: Apache-2.0
//! Says for each broker config of Apache Kafka whether it acts, is harmless or is refused.
//!
//! `broker_table.rs` looks every name up at compile time, so a config without an answer does not compile.
//! A config that gives topics their default has the answer of the topic config.

use super::topic;
use contract::support::Support::{self, Harmless, Implemented, Refused};

const TUNING: Support = Harmless("It tunes a thread pool, buffer or timer of Kafka's own implementation.");
const REPLICATION: Support = Harmless("The storage mode keeps the copies, so no follower fetches from a leader.");
const CONTROLLER: Support = Harmless("Polylog has no controller quorum and no metadata log.");
const INTERNAL_TOPIC: Support = Harmless("This state lives in the write-ahead log, and not in an internal topic.");
const TIERING: Support = Harmless("The node's storage, bucket and tier settings decide what goes to a bucket.");
const BETWEEN_BROKERS: Support = Harmless("Nodes prove themselves to each other with the cluster's join token.");
const GROUP_BOUND: Support = Harmless("Polylog's bounds for the group's config are at least as wide as the default.");
const GROUP_DEFAULT: Support = Refused("Set the config without `group.` on each group.");
const TLS: Support = Refused("Each listener takes its certificates from the node's settings, and reloads them.");
const PLUGIN: Support = Refused("Polylog runs no Java plugins.");
pub const NO_STREAMS_GROUPS: Support =
    Harmless("Polylog has no streams groups. Kafka Streams works with its default, group.protocol=classic.");

/// The first row that matches decides. A final `*` matches any rest.
pub const SUPPORT: &[(&str, Support)] = &[
    (
        "advertised.listeners",
        Implemented("Set by the node's kafka.advertise, or else the address that the client dialled."),
    ),
    ("auto.create.topics.enable", Implemented("Set by the node's kafka.auto_create_topics.")),
    ("broker.id", Implemented("This node's id.")),
    ("broker.rack", Implemented("Set by the node's node.zone.")),
    ("connections.max.idle.ms", Implemented("Set by the node's kafka.idle_ms_max.")),
    ("connections.max.reauth.ms", Implemented("Set by the node's kafka.login_lifetime_ms_max.")),
    ("default.replication.factor", Implemented("The number of --peers, or else 1.")),
    ("fetch.max.bytes", Implemented("Set by the node's kafka.fetch_bytes_max.")),
    ("group.consumer.heartbeat.interval.ms", Implemented("Set by the node's kafka.consumer_heartbeat_ms.")),
    ("group.consumer.max.size", Implemented("Set by the node's kafka.group_members_max.")),
    ("group.consumer.session.timeout.ms", Implemented("Set by the node's kafka.consumer_session_ms.")),
    ("group.max.session.timeout.ms", Implemented("Set by the node's kafka.group_session_timeout_ms_max.")),
    ("group.max.size", Implemented("Set by the node's kafka.group_members_max.")),
    ("group.min.session.timeout.ms", Implemented("Set by the node's kafka.group_session_timeout_ms_min.")),
    ("listeners", Implemented("Set by the node's kafka.bind, or its [[kafka.listener]] tables.")),
    ("log.dir", Implemented("Set by the node's data_dir.")),
    ("log.dirs", Implemented("Set by the node's data_dir.")),
    ("log.retention.check.interval.ms", Implemented("Set by the node's retention.check_ms.")),
    ("node.id", Implemented("This node's id.")),
    ("num.partitions", Implemented("Set by the node's kafka.default_partitions.")),
    ("offset.metadata.max.bytes", Implemented("Set by the node's kafka.offset_metadata_bytes_max.")),
    ("offsets.retention.check.interval.ms", Implemented("Set by the node's kafka.offsets_check_ms.")),
    ("offsets.retention.minutes", Implemented("Set by the node's kafka.offsets_retention_ms.")),
    ("socket.request.max.bytes", Implemented("Set by the node's kafka.request_bytes_max.")),
    ("transaction.max.timeout.ms", Implemented("Set by the node's kafka.transaction_timeout_ms_max.")),
    ("transactional.id.expiration.ms", Implemented("Set by the node's producer.transactional_id_expiry_ms.")),
    // Limits and rules that an operator relies on.
    ("connection.failed.authentication.delay.ms", Refused("Set the node's auth.failure_delay_ms instead.")),
    ("cordoned.log.dirs", Refused("Pools decide where new partitions go.")),
    ("delete.topic.enable", Refused("Deny the operation Delete with an ACL instead.")),
    ("errors.deadletterqueue.auto.create.topics.enable", Refused("Create a dead-letter topic before its group.")),
    ("log.cleaner.enable", Refused("Compaction cannot be switched off for all topics.")),
    ("log.retention.hours", Refused("Set log.retention.ms instead.")),
    ("log.retention.minutes", Refused("Set log.retention.ms instead.")),
    ("log.roll.hours", Refused("Set log.roll.ms instead.")),
    ("max.connections", Refused("Set the node's connections.max instead.")),
    ("max.connection*", Refused("The node's connections.per_address_max and a user's quota limit connections.")),
    ("producer.id.expiration.ms", Refused("Set the node's producer.expiry_ms instead.")),
    ("transaction.two.phase.commit.enable", Refused("Polylog has no two-phase commit.")),
    // Logins and plugins.
    ("inter.broker.listener.name", BETWEEN_BROKERS),
    ("sasl.mechanism.*", BETWEEN_BROKERS),
    ("security.inter.broker.protocol", BETWEEN_BROKERS),
    ("authorizer.class.name", Harmless("Polylog always checks ACLs.")),
    ("delegation.token.*", Refused("Polylog has no delegation tokens.")),
    ("listener.security.protocol.map", Refused("Each [[kafka.listener]] table says whether it uses TLS.")),
    ("sasl.enabled.mechanisms", Refused("Every listener offers PLAIN, SCRAM and OAUTHBEARER.")),
    ("sasl.kerberos.principal.to.local.rules", Refused("Polylog has no Kerberos.")),
    ("sasl.kerberos.service.name", Refused("Polylog has no Kerberos.")),
    ("sasl.kerberos.*", BETWEEN_BROKERS),
    ("sasl.login.*", BETWEEN_BROKERS),
    ("sasl.oauthbearer.*", Refused("Set the node's oauth settings instead.")),
    ("sasl.*", Refused("Polylog checks logins against its own users, and has no JAAS modules.")),
    ("ssl.principal.mapping.rules", Refused("Set a listener's `principal_mapping_rules`.")),
    ("ssl.*", TLS),
    ("alter.config.policy.class.name", PLUGIN),
    ("client.quota.callback.class", PLUGIN),
    ("config.providers", PLUGIN),
    ("create.topic.policy.class.name", PLUGIN),
    ("principal.builder.class", PLUGIN),
    ("security.providers", PLUGIN),
    ("kafka.metrics.reporters", Refused("Prometheus scrapes /metrics instead.")),
    ("metric.reporters", Refused("Prometheus scrapes /metrics instead.")),
    ("replica.selector.class", Refused("Set the node's kafka.zone_reads instead.")),
    // Groups.
    ("errors.deadletterqueue.topic.name.prefix", Harmless("Rights decide which topic may take dead letters.")),
    (
        "group.consumer.assignment.interval.ms",
        Harmless("A group assigns at once, unless its own config says otherwise."),
    ),
    ("group.consumer.assignors", Refused("The assignors are uniform and range.")),
    ("group.consumer.max.*", GROUP_BOUND),
    ("group.consumer.migration.policy", Refused("Polylog has no switch for the migration of groups.")),
    ("group.consumer.min.*", GROUP_BOUND),
    ("group.coordinator.rebalance.protocols", Refused("Classic, consumer and share groups are always on.")),
    ("group.initial.rebalance.delay.ms", Harmless("A new group never waits for more members.")),
    ("group.share.assignment.interval.ms", Harmless("A share group assigns at once.")),
    ("group.share.assignors", PLUGIN),
    ("group.share.max.s*", Harmless("The node's own limits bound share groups and their sessions.")),
    ("group.share.max.*", GROUP_BOUND),
    ("group.share.min.*", GROUP_BOUND),
    ("group.share.*", GROUP_DEFAULT),
    ("group.streams.*", NO_STREAMS_GROUPS),
    // The mechanisms that Polylog does not have.
    ("transaction.partition.verification.enable", Harmless("Polylog always verifies a transaction's partitions.")),
    ("log.flush.*", Harmless("Polylog syncs each write before it acknowledges.")),
    ("log.roll.jitter.hours", TUNING),
    ("auto.leader.rebalance.enable", REPLICATION),
    ("follower.*", REPLICATION),
    ("leader.*", REPLICATION),
    ("replica*", REPLICATION),
    ("broker.*", CONTROLLER),
    ("controlle*", CONTROLLER),
    ("early.start.listeners", CONTROLLER),
    ("initial.broker.registration.timeout.ms", CONTROLLER),
    ("metadata.*", CONTROLLER),
    ("process.roles", CONTROLLER),
    ("offsets.*", INTERNAL_TOPIC),
    ("share.coordinator.*", INTERNAL_TOPIC),
    ("transaction.state.*", INTERNAL_TOPIC),
    ("remote.*", TIERING),
    ("add.partitions.to.txn.*", TUNING),
    ("alter.log.dirs.*", TUNING),
    ("background.threads", TUNING),
    ("delete.records.purgatory.*", TUNING),
    ("fetch.purgatory.*", TUNING),
    ("group.coordinator.*", TUNING),
    ("kafka.metrics.polling.interval.secs", TUNING),
    ("log.cleaner.*", TUNING),
    ("log.dir.failure.timeout.ms", TUNING),
    ("max.incremental.fetch.session.cache.slots", TUNING),
    ("max.request.partition.size.limit", TUNING),
    ("metrics.*", TUNING),
    ("num.*", TUNING),
    ("producer.purgatory.*", TUNING),
    ("queued.*", TUNING),
    ("quota.window.*", TUNING),
    ("request.timeout.ms", TUNING),
    ("share.fetch.purgatory.*", TUNING),
    ("socket.*", TUNING),
    ("telemetry.max.bytes", TUNING),
    ("transaction.abort.*", TUNING),
    ("transaction.remove.*", TUNING),
];

/// # Panics
/// At compile time, if no row matches.
pub const fn support_of(name: &str) -> Support {
    let mut at = 0;
    while at < topic::TABLE.len() {
        if let Some(broker_name) = topic::TABLE[at].broker_name
            && matches(broker_name, name)
        {
            return topic::TABLE[at].support;
        }
        at += 1;
    }
    at = 0;
    while at < SUPPORT.len() {
        if matches(SUPPORT[at].0, name) {
            return SUPPORT[at].1;
        }
        at += 1;
    }
    panic!("say in SUPPORT whether this broker config acts, is harmless or is refused")
}

pub const fn matches(pattern: &str, name: &str) -> bool {
    let pattern = pattern.as_bytes();
    let name = name.as_bytes();
    let mut at = 0;
    while at < pattern.len() && at < name.len() && pattern[at] == name[at] {
        at += 1;
    }
    if at == pattern.len() { at == name.len() } else { pattern[at] == b'*' }
}
