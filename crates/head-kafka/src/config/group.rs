// SPDX-License-Identifier: Apache-2.0
//! Group configs. The configs of streams groups are stored without effect, so that admin tools work.
//!
//! The ranges are Kafka's default broker limits, except that consumers may send heartbeats more often.
//! The lock duration, the delivery limit and the number of locks of share groups have the widest ranges that Kafka's
//! brokers can be given, because Polylog has no such broker settings.

use super::broker_support::NO_STREAMS_GROUPS;
use super::change::ConfigError;
use super::kind::INT;
use super::{Definition, Kind, named};
use crate::wire::ErrorCode;
use contract::support::Support::{Harmless, Implemented};

/// Setting this config needs the right to write to the topic, because the kernel checks no dead letter.
pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// Every setting of a group, sorted by name.
pub const TABLE: &[Definition] = &[
    Definition::new(
        "consumer.assignment.interval.ms",
        Some("1000"),
        Kind::Int(0, 15_000),
        Implemented("The least time between two assignments. Unless set, the group assigns at once."),
    ),
    Definition::new(
        "consumer.heartbeat.interval.ms",
        Some("5000"),
        Kind::Int(100, 15_000),
        Implemented("Unless set, the node's kafka.consumer_heartbeat_ms applies."),
    ),
    Definition::new(
        "consumer.session.timeout.ms",
        Some("45000"),
        Kind::Int(45_000, 60_000),
        Implemented("Unless set, the node's kafka.consumer_session_ms applies."),
    ),
    Definition::new(
        "errors.deadletterqueue.copy.record.enable",
        Some("false"),
        Kind::Bool,
        Harmless("A dead letter always keeps its key, value and headers, as with true."),
    ),
    Definition::new(
        DEAD_LETTER_TOPIC,
        Some(""),
        Kind::Word,
        Implemented("The topic that gets a share group's rejected and exhausted records."),
    ),
    Definition::new(
        "share.assignment.interval.ms",
        Some("1000"),
        Kind::Int(0, 15_000),
        Harmless("A share group assigns at once."),
    ),
    Definition::new(
        "share.auto.offset.reset",
        Some("latest"),
        Kind::OffsetReset,
        Implemented("The first record that a share group gets from a partition that the group has not read before."),
    ),
    Definition::new(
        "share.delivery.count.limit",
        Some("5"),
        Kind::Int(2, 25),
        Implemented("A share group gives a record up after this many deliveries."),
    ),
    Definition::new(
        "share.heartbeat.interval.ms",
        Some("5000"),
        Kind::Int(5_000, 15_000),
        Implemented("The time between the heartbeats of a share group's member."),
    ),
    Definition::new(
        "share.isolation.level",
        Some("read_uncommitted"),
        Kind::OneOf(&["read_committed", "read_uncommitted"]),
        Implemented(
            "Whether a share group gets the records of open and aborted transactions. With a dead-letter topic, \
             never.",
        ),
    ),
    Definition::new(
        "share.order",
        Some("none"),
        Kind::OneOf(&["key", "none"]),
        Implemented(
            "With key, a record waits until the earlier records with its key are settled. Only Polylog has this \
             config.",
        ),
    ),
    Definition::new(
        "share.partition.max.record.locks",
        Some("2000"),
        Kind::Int(100, 10_000),
        Implemented("The most records of one partition that a share group's members hold at once."),
    ),
    Definition::new(
        "share.record.lock.duration.ms",
        Some("30000"),
        Kind::Int(1_000, 3_600_000),
        Implemented(
            "A record returns to its share group if the member has not acknowledged the record within this time.",
        ),
    ),
    Definition::new(
        "share.renew.acknowledge.enable",
        Some("true"),
        Kind::Bool,
        Implemented("Whether a share group's members may renew their locks."),
    ),
    Definition::new(
        "share.retry.delay.ms",
        Some("0"),
        Kind::Int(0, 86_400_000),
        Implemented("A released record waits this long for its next delivery. Only Polylog has this config."),
    ),
    Definition::new(
        "share.session.timeout.ms",
        Some("45000"),
        Kind::Int(45_000, 60_000),
        Implemented("A member leaves its share group after this time without a heartbeat."),
    ),
    Definition::new("streams.assignment.interval.ms", Some("1000"), Kind::Int(0, 15_000), NO_STREAMS_GROUPS),
    Definition::new("streams.assignor.name", None, Kind::Word, NO_STREAMS_GROUPS),
    Definition::new("streams.heartbeat.interval.ms", Some("5000"), Kind::Int(5_000, 15_000), NO_STREAMS_GROUPS),
    Definition::new("streams.initial.rebalance.delay.ms", Some("3000"), Kind::Int(0, INT), NO_STREAMS_GROUPS),
    Definition::new("streams.num.standby.replicas", Some("0"), Kind::Int(0, 2), NO_STREAMS_GROUPS),
    Definition::new("streams.rack.aware.assignment.tags", Some(""), Kind::List, NO_STREAMS_GROUPS),
    Definition::new("streams.session.timeout.ms", Some("45000"), Kind::Int(45_000, 60_000), NO_STREAMS_GROUPS),
];

/// Looks up a group config by name.
///
/// # Errors
/// The name is unknown.
pub fn find(name: &str) -> Result<Option<&'static Definition>, ConfigError> {
    match named(TABLE, name) {
        Some(definition) => Ok(Some(definition)),
        None => Err((ErrorCode::InvalidConfig, format!("Unknown group config name: {name}"))),
    }
}

/// The broker config (`group.` plus the name) that provides a group config's default, if any.
pub fn broker_name(name: &str) -> Option<&'static str> {
    const NONE: [&str; 3] = ["share.auto.offset.reset", "share.isolation.level", "share.renew.acknowledge.enable"];
    let name = (!NONE.contains(&name)).then(|| format!("group.{name}"))?;
    super::broker::find(&name).map(|(definition, _)| definition.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_valid_and_matches_the_broker_config() {
        assert!(TABLE.is_sorted_by(|a, b| a.name < b.name));
        for definition in TABLE {
            assert_eq!(definition.default.map_or(Ok(()), |default| definition.check(default)), Ok(()));
            if let Some(name) = broker_name(definition.name) {
                let (broker, _) = crate::config::broker::find(name).expect("the broker's");
                assert_eq!(broker.default, definition.default, "{name}");
            }
        }
        assert_eq!(TABLE.iter().filter(|definition| broker_name(definition.name).is_none()).count(), 8);
        assert_eq!(find("retention.ms").unwrap_err().0.number(), 40);
    }
}
