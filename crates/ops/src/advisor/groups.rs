// SPDX-License-Identifier: Apache-2.0
//! Judges consumer groups: the distance from retention, the number of members, and the rebalances.

use super::{Code, Finding, Object, Severity, command};
use crate::text::{bytes, span};

/// An unread record is in danger once the record has used this much of its retention.
pub const RETENTION_PERCENT_MAX: u64 = 80;
const REBALANCES_MAX: u64 = 10;
/// A rolling restart causes two rebalances for each member.
const REBALANCES_PER_MEMBER_MAX: u64 = 3;

/// The records that a group has not read in one partition.
#[derive(Clone, Debug, Default)]
pub struct Unread {
    pub topic: String,
    pub partition: u32,
    pub retention_ms: Option<u64>,
    /// The unread records that have used [`RETENTION_PERCENT_MAX`] of `retention_ms`.
    pub old_records: u64,
    pub retention_bytes: Option<u64>,
    /// The size of the partition from the oldest unread record on.
    pub bytes: u64,
}

/// Finds the partition in which retention comes closest to a group's unread records.
pub fn lag_near_retention(group: &Object, partitions: &[Unread]) -> Option<Finding> {
    let by_age = partitions.iter().filter(|it| it.old_records > 0).filter_map(|it| Some((it, it.retention_ms?)));
    let by_size = partitions.iter().filter_map(|it| Some((it, it.retention_bytes?)));
    let is_near = |(it, max): &(&Unread, u64)| {
        it.bytes > 0 && u128::from(it.bytes) * 100 >= u128::from(*max) * u128::from(RETENTION_PERCENT_MAX)
    };
    let (worst, stats, setting, evidence) = match by_age.max_by_key(|(it, _)| it.old_records) {
        Some((it, ms)) => {
            let number = it.partition;
            let count = it.old_records;
            let time = span(ms);
            let evidence =
                format!("Unread records of partition {number} that have used 80 % of their {time}: {count}.");
            (it, [("old_records", count), ("retention_ms", ms)], "retention.ms", evidence)
        }
        None => {
            let (it, max) = by_size.filter(is_near).max_by_key(|(it, _)| it.bytes)?;
            let number = it.partition;
            let unread = bytes(it.bytes);
            let kept = bytes(max);
            let evidence = format!("Partition {number} has about {unread} unread, and keeps only {kept}.");
            (it, [("unread_bytes", it.bytes), ("retention_bytes", max)], "retention.bytes", evidence)
        }
    };
    let doubled = format!("{setting}={}", stats[1].1.saturating_mul(2).min(i64::MAX as u64));
    let command = command::on(group, "topic alter", &worst.topic, &[("config", Some(&doubled))]);
    let object = Object { topic: Some(worst.topic.clone()), ..group.clone() };
    let stats = [stats[0], stats[1], ("partition", worst.partition.into())];
    let remedy = "Double the retention to gain time, and then start or add consumers. Delete an abandoned group.";
    Some(Finding::new(Code::LagNearRetention, Severity::Serious, object, &stats, evidence).mended(remedy, command))
}

/// Finds a group with more members than partitions. `largest` is the group's largest topic, with its partitions.
///
/// `partitions` counts the partitions that the group can hand to different members.
pub fn idle_members(group: &Object, members: u64, partitions: u64, largest: (&str, u64)) -> Option<Finding> {
    let idle = members.checked_sub(partitions).filter(|idle| *idle > 0)?;
    let (topic, topic_partitions) = largest;
    let evidence = format!("The group has {members} members, and only {partitions} of them can get a partition.");
    let wanted = (topic_partitions + idle).to_string();
    let command = command::on(group, "topic alter", topic, &[("partitions", Some(&wanted))]);
    let object = Object { topic: Some(topic.to_owned()), ..group.clone() };
    let stats = [("idle_members", idle), ("members", members), ("partitions", partitions)];
    let remedy = "Stop the spare members, or add partitions. Keys may change their partition.";
    Some(Finding::new(Code::IdleMembers, Severity::Notice, object, &stats, evidence).mended(remedy, command))
}

/// Finds a group with more `rebalances` in the last 10 minutes than a rolling restart of its members explains.
pub fn repeated_rebalances(group: &Object, members: u64, rebalances: u64) -> Option<Finding> {
    if rebalances <= REBALANCES_MAX.max(members * REBALANCES_PER_MEMBER_MAX) {
        return None;
    }
    let evidence = format!("The group has rebalanced {rebalances} times within 10 minutes. Members now: {members}.");
    let stats = [("rebalances", rebalances), ("members", members)];
    let remedy = "A member crashes, or works too long between two polls. The command shows the members.";
    let finding = Finding::new(Code::RepeatedRebalances, Severity::Warning, group.clone(), &stats, evidence);
    let change = "group.instance.id=NAME max.poll.interval.ms=600000";
    Some(finding.mended(remedy, command::on_group(group, "group describe")).changing(change))
}
