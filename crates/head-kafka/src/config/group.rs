// SPDX-License-Identifier: Apache-2.0
//! Group configs. The configs of streams groups are stored without effect, so that admin tools work.
//!
//! The ranges are Kafka's default broker limits, except that consumers may send heartbeats more often.

use super::change::ConfigError;
use super::kind::INT;
use super::{Definition, Kind, named};
use crate::wire::ErrorCode;

/// Every setting of a group, sorted by name.
pub const TABLE: &[Definition] = &[
    Definition::new(
        "consumer.assignment.interval.ms",
        Some("1000"),
        Kind::Int(0, 15_000),
        "Acts. The least time between two assignments. Unless set, the group assigns at once.",
    ),
    Definition::new(
        "consumer.heartbeat.interval.ms",
        Some("5000"),
        Kind::Int(100, 15_000),
        "Acts. Unless set, the node's kafka.consumer_heartbeat_ms applies.",
    ),
    Definition::new(
        "consumer.session.timeout.ms",
        Some("45000"),
        Kind::Int(45_000, 60_000),
        "Acts. Unless set, the node's kafka.consumer_session_ms applies.",
    ),
    Definition::kept("share.assignment.interval.ms", Some("1000"), Kind::Int(0, 15_000)),
    Definition::kept("share.auto.offset.reset", Some("latest"), Kind::OffsetReset),
    Definition::kept("share.delivery.count.limit", Some("5"), Kind::Int(2, 10)),
    Definition::kept("share.heartbeat.interval.ms", Some("5000"), Kind::Int(5_000, 15_000)),
    Definition::kept(
        "share.isolation.level",
        Some("read_uncommitted"),
        Kind::OneOf(&["read_committed", "read_uncommitted"]),
    ),
    Definition::kept("share.partition.max.record.locks", Some("2000"), Kind::Int(100, 4_000)),
    Definition::kept("share.record.lock.duration.ms", Some("30000"), Kind::Int(15_000, 60_000)),
    Definition::kept("share.renew.acknowledge.enable", Some("true"), Kind::Bool),
    Definition::kept("share.session.timeout.ms", Some("45000"), Kind::Int(45_000, 60_000)),
    Definition::kept("streams.assignment.interval.ms", Some("1000"), Kind::Int(0, 15_000)),
    Definition::kept("streams.heartbeat.interval.ms", Some("5000"), Kind::Int(5_000, 15_000)),
    Definition::kept("streams.initial.rebalance.delay.ms", Some("3000"), Kind::Int(0, INT)),
    Definition::kept("streams.num.standby.replicas", Some("0"), Kind::Int(0, 2)),
    Definition::kept("streams.session.timeout.ms", Some("45000"), Kind::Int(45_000, 60_000)),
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
            let default = definition.default.expect("every group setting has a default");
            assert_eq!(definition.check(default), Ok(()));
            if let Some(name) = broker_name(definition.name) {
                let (broker, _) = crate::config::broker::find(name).expect("the broker's");
                assert_eq!(broker.default, definition.default, "{name}");
            }
        }
        assert_eq!(TABLE.iter().filter(|definition| broker_name(definition.name).is_none()).count(), 3);
        assert_eq!(find("retention.ms").unwrap_err().0.number(), 40);
    }
}
