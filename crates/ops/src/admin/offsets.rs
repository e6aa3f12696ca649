// SPDX-License-Identifier: Apache-2.0
//! Moving offsets: the start of a partition (a trim) and the commit of a group (a reset).
//!
//! Both operations plan one move for each partition and then carry out the plan. A dry run returns the plan only.
//!
//! Owns: the meaning of a [`Position`]. Must not know: how a coordinator stores commits.

use super::groups::GroupName;
use super::{Admin, AdminError, Result, Scope, groups, topics};
use crate::text::counted;
use kernel::api::command::{self, Isolation, Locate, LocateBy};
use kernel::auth::Action;
use kernel::catalog::{Placement, Topic};
use kernel::{Command, Reply};
use model::format::Format;
use model::{Offset, TopicId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A caller's "now" may lie this far ahead of the broker's.
const CLOCK_SKEW_MS: u64 = 5 * 60_000;

/// The point from which a position counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Anchor {
    /// The partition's first offset plus `value`.
    Start,
    /// The partition's end offset plus `value`, so `value` is 0 or negative.
    End,
    /// The offset that is being moved, plus `value`.
    Current,
    /// The offset `value`.
    Offset,
    /// The first record at or after `value` milliseconds since 1970, else the end. A time in the future is refused.
    Time,
    /// Behind the record that the group reads next in one partition. Refused unless its commit is still `value`.
    Skip,
}

/// A position in each chosen partition. One before the start becomes the start, and one behind the end is refused.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Position {
    /// The point from which `value` counts.
    pub anchor: Anchor,
    /// The default is 0.
    pub value: Option<i64>,
}

/// Deletes the oldest records of a topic.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Trim {
    /// The first record to keep.
    pub before: Position,
    /// The partitions to trim. An absent or empty list means all partitions.
    pub partitions: Option<Vec<u32>>,
    /// Offsets by partition that replace `before`, such as those of a dry run that a person has confirmed.
    pub offsets: Option<BTreeMap<u32, i64>>,
    /// Returns the plan and changes nothing.
    pub dry_run: Option<bool>,
}

/// Sets the committed offsets of a group without members. Naming topics creates a missing group.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Reset {
    /// The next record that the group will read.
    pub to: Position,
    /// Partitions by topic; an empty list means all partitions. The default is every committed partition.
    pub topics: Option<BTreeMap<String, Vec<u32>>>,
    /// Returns the plan and changes nothing.
    pub dry_run: Option<bool>,
}

/// The plan of a trim or a reset.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Moves {
    /// One move for each partition.
    pub moves: Vec<Move>,
}

/// The old and the new offset of one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Move {
    /// The topic.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
    /// The old offset; null if the group had no commit.
    pub from_offset: Option<u64>,
    /// The new offset.
    pub to_offset: u64,
    /// The records that the move deletes or skips.
    #[serde(default)]
    pub records: u64,
    /// The requested position lay outside the partition.
    pub clamped: bool,
}

impl Moves {
    /// The records that all moves delete or skip.
    pub fn records(&self) -> u64 {
        self.moves.iter().map(|step| step.records).sum()
    }
}

impl Admin {
    pub async fn trim_topic(&self, namespace: &str, name: &str, trim: Trim) -> Result<Moves> {
        let scope = self.enter_audited(namespace)?;
        let topic = topics::find(&scope, name)?;
        let mut moves = Vec::new();
        let mut commands = Vec::new();
        let is_recoverable = scope.catalog().format().allows(Format::V5);
        let id = TopicId::from_random(self.host.random_bytes());
        for partition in chosen(&topic, trim.partitions.unwrap_or_default()) {
            let placement = topics::placement(&topic, partition)?;
            let before = trim.offsets.as_ref().and_then(|offsets| offsets.get(&partition));
            let before =
                before.map_or(trim.before.clone(), |offset| Position { anchor: Anchor::Offset, value: Some(*offset) });
            let planned = plan(&scope, &topic, partition, &before, |bounds| Some(bounds.start)).await?;
            let trim = command::Trim { partition: placement.partition, before: Some(Offset(planned.to_offset)) };
            let command = if is_recoverable { Command::TrimRecoverably { trim, id } } else { Command::Trim(trim) };
            commands.push((placement.shard, command));
            moves.push(planned);
        }
        if trim.dry_run != Some(true) {
            for reply in scope.ask_shards(commands).await? {
                let Reply::Trimmed(trimmed) = reply else { return Err(AdminError::wrong_reply()) };
                trimmed?;
            }
        }
        Ok(Moves { moves })
    }

    pub async fn reset_group(&self, namespace: &str, name: GroupName<'_>, reset: Reset) -> Result<Moves> {
        let scope = self.enter(namespace)?;
        let id = name.id;
        let (dialect, group) = groups::find(&scope, name).await?;
        let mut wanted = reset.topics.unwrap_or_default();
        match group {
            Some(group) if !group.members.is_empty() => {
                let state = group.state;
                let members = counted(group.members.len() as u64, "member");
                return Err(AdminError::conflict(format!(
                    "the group is in use ({state}, {members}): stop its members first"
                )));
            }
            None if wanted.is_empty() => return Err(AdminError::not_found("group", id)),
            _ => {}
        }
        let commits = groups::visible_commits(&scope, dialect, id).await?;
        if wanted.is_empty() {
            for (topic, partition) in commits.keys() {
                wanted.entry(topic.to_string()).or_default().push(*partition);
            }
        }
        if wanted.is_empty() {
            return Err(AdminError::invalid("the group has no committed offsets: name a topic"));
        }
        let mut moves = Vec::new();
        let mut offsets = Vec::new();
        for (name, partitions) in wanted {
            let topic = topics::find(&scope, &name)?;
            if !scope.ctx.may_topic(&name, Action::Read) {
                return Err(AdminError::forbidden(format!(
                    "committing offsets needs the right to read topic {name:?}"
                )));
            }
            for partition in chosen(&topic, partitions) {
                let current = commits.get(&(topic.name.clone(), partition)).map(|commit| commit.offset);
                let to = match reset.to.anchor {
                    Anchor::Skip if moves.is_empty() => {
                        let Some(commit) = current.filter(|commit| Some(*commit as i64) == reset.to.value) else {
                            let now = current.map_or("no commit".to_owned(), |commit| format!("the commit {commit}"));
                            return Err(AdminError::conflict(format!("the group now has {now} in {name}-{partition}")));
                        };
                        self.behind_next_record(&scope, &topic, partition, commit).await?
                    }
                    _ => reset.to.clone(),
                };
                let planned = plan(&scope, &topic, partition, &to, |_| current).await?;
                offsets.push((topic.clone(), partition, planned.to_offset));
                moves.push(if reset.to.anchor == Anchor::Skip { Move { records: 1, ..planned } } else { planned });
            }
        }
        if reset.dry_run != Some(true) {
            dialect.commit(&scope, id, &offsets).await?;
            let place = |it: &Move| format!("{}:{}", it.topic, it.partition);
            let old = moves.iter().filter_map(|it| Some((place(it), it.from_offset?)));
            let values =
                kernel::telemetry::refusal::Values::between(old, moves.iter().map(|it| (place(it), it.to_offset)));
            self.trusted(namespace).requester().changed_values(
                format_args!("group {id}"),
                "reset the offsets",
                &values,
            );
        }
        Ok(Moves { moves })
    }

    /// A commit may point at a transaction's marker, or at an offset that compaction has removed. Adding 1 to such a
    /// commit would leave the bad record in the group's way.
    async fn behind_next_record(&self, scope: &Scope, topic: &Topic, partition: u32, commit: u64) -> Result<Position> {
        let from = commit.max(bounds(scope, topics::placement(topic, partition)?).await?.start);
        let next = self.records(&scope.name, &topic.name, partition, Some(from), 1).await?.records.pop();
        let next =
            next.ok_or_else(|| AdminError::conflict(format!("no record waits in {}-{partition}", topic.name)))?;
        Ok(Position { anchor: Anchor::Offset, value: Some(next.offset as i64 + 1) })
    }
}

fn chosen(topic: &Topic, partitions: Vec<u32>) -> BTreeSet<u32> {
    if partitions.is_empty() { (0..topic.partitions.len() as u32).collect() } else { partitions.into_iter().collect() }
}

/// Returns the readable offsets of a partition.
pub(super) async fn bounds(scope: &Scope, placement: Placement) -> Result<Range<u64>> {
    let stats = topics::describe(scope, &[placement]).await?.pop().flatten();
    let stats = stats.ok_or_else(|| AdminError::unavailable("the partition is being created or deleted"))?;
    Ok(stats.start.0..stats.high.0.max(stats.start.0))
}

async fn plan(
    scope: &Scope,
    topic: &Topic,
    partition: u32,
    position: &Position,
    current: impl FnOnce(&Range<u64>) -> Option<u64>,
) -> Result<Move> {
    let placement = topics::placement(topic, partition)?;
    let bounds = bounds(scope, placement).await?;
    let from_offset = current(&bounds);
    let value = position.value.unwrap_or(0);
    let no_commit = || AdminError::invalid(format!("{}-{partition} has no committed offset to shift", topic.name));
    let (base, distance) = match position.anchor {
        Anchor::Start => (bounds.start, value),
        Anchor::End => (bounds.end, value),
        Anchor::Current => (from_offset.ok_or_else(no_commit)?, value),
        Anchor::Offset => (0, value),
        Anchor::Skip => return Err(AdminError::invalid("a skip needs a group and exactly one partition")),
        Anchor::Time => (offset_at(scope, placement, value).await?.unwrap_or(bounds.end), 0),
    };
    let to_offset = base.saturating_add_signed(distance).clamp(bounds.start, bounds.end);
    let clamped = base.checked_add_signed(distance) != Some(to_offset);
    // A time that is read as an offset, or a mistyped year, must not stand for "everything".
    if to_offset == bounds.end && from_offset.unwrap_or(bounds.start) < bounds.end {
        let place = format!("{}-{partition}, which ends at offset {}", topic.name, bounds.end);
        let wanted = base.saturating_add_signed(distance);
        if wanted > bounds.end {
            return Err(AdminError::invalid(format!(
                "the position {wanted} lies behind {place}. A time looks like 2026-11-25 or 7d, and the end is `latest`"
            )));
        }
        if position.anchor == Anchor::Time && value > (scope.host.now().wall_ms + CLOCK_SKEW_MS) as i64 {
            return Err(AdminError::invalid(format!("the position is a time in the future, behind {place}")));
        }
    }
    let passed = from_offset.map_or(to_offset, |from| from.max(bounds.start))..to_offset;
    let records = scope.catalog().gaps_at(topic, partition).count_in(passed);
    Ok(Move { topic: topic.name.to_string(), partition, from_offset, to_offset, records, clamped })
}

/// Returns the first offset at or after a time, or `None` if all records are older.
pub(super) async fn offset_at(scope: &Scope, placement: Placement, time_ms: i64) -> Result<Option<u64>> {
    let by = LocateBy::Timestamp(time_ms.max(0));
    let locate = Locate { partition: placement.partition, by, isolation: Isolation::High, leader_epoch: None };
    match scope.ask_shard(placement.shard, Command::Locate(locate)).await? {
        Reply::Located(located) => Ok(located?.offset.map(|offset| offset.0)),
        _ => Err(AdminError::wrong_reply()),
    }
}
