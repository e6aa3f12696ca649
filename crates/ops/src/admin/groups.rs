// SPDX-License-Identifier: Apache-2.0
//! Consumer groups: members, committed offsets, lag, leases and dead letters.
//!
//! Each protocol keeps its own groups, so two groups can have the same id. An answer shows only the topics that the
//! caller may see.
//!
//! Owns: the definition of lag. Must not know: the coordinator's messages.

use super::dialect::{Commits, Committed, GroupDialect};
use super::error::optional;
use super::listing::{Computed, Key, Row, Selector, Sort};
use super::{Admin, AdminError, Page, Query, Result, Scope, markers, topics};
use crate::advisor::lag_cause::LagCause;
use crate::history::{self, Age, GroupSample, Kind, Progress};
use kernel::api::lease::LedgerStats;
use kernel::api::reply::Described;
use kernel::auth::Principal;
use kernel::catalog::{Placement, Topic};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// One group's answer shows at most this many committed offsets.
const OFFSETS_MAX: usize = 100_000;
/// A count over all groups stops at this many committed offsets.
const LAG_OFFSETS_MAX: usize = 200_000;
/// A count over all groups holds the coordinator's answers for this many groups at a time.
const LAG_GROUPS_MAX: usize = 64;
/// A longer list takes its order by lag from the last sample, because a count asks for the offsets of every group.
const COUNTED_ORDER_GROUPS_MAX: usize = 1_000;
/// One request sends at most this many dead letters back.
pub const RESEND_COUNT_MAX: u32 = 1_000;

/// Selects one group.
#[derive(Clone, Copy, Debug)]
pub struct GroupName<'a> {
    pub id: &'a str,
    /// `None` selects the only protocol that has a group of this id.
    pub protocol: Option<&'a str>,
}

/// Sends a group's oldest dead letters back to that group alone.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Resend {
    /// From 1 to 1,000, which is the default. Large messages lower the count.
    pub count_max: Option<u32>,
}

/// A group in a list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupSummary {
    /// The id.
    pub group_id: String,
    /// The protocol of the members.
    pub protocol: String,
    /// `consumer` for consumers, `share` for a share group; empty for a group that only commits offsets.
    pub protocol_type: String,
    /// `Empty`, `PreparingRebalance`, `CompletingRebalance`, `Assigning`, `Reconciling` or `Stable`.
    pub state: String,
    /// `classic`, `consumer` (KIP-848) or `share` for Kafka; otherwise the protocol.
    pub group_type: String,
    /// The number of members.
    pub member_count: u32,
    /// Grows with each rebalance; 0 if the members divide the work among themselves.
    #[serde(skip)]
    pub generation_id: i32,
    /// Set together with `lag`.
    #[serde(skip)]
    pub progress: Progress,
    /// The unfinished records in the visible topics; null if the list could not count all of the group's offsets.
    #[serde(default)]
    pub lag: Option<u64>,
    /// The estimated age of the oldest of these records; null like `lag`.
    #[serde(default)]
    pub lag_seconds: Option<u64>,
    /// A record came before the node's first sample, so the true age may be higher.
    #[serde(default)]
    pub lag_seconds_is_minimum: bool,
}

/// A group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupAnswer {
    /// The id.
    pub group_id: String,
    /// The node that coordinates the group; null while no node does.
    pub coordinator: Option<u32>,
    /// The protocol of the members.
    pub protocol: String,
    /// `Empty`, `PreparingRebalance`, `CompletingRebalance`, `Assigning`, `Reconciling` or `Stable`.
    pub state: String,
    /// `classic`, `consumer` (KIP-848) or `share` for Kafka; otherwise the protocol.
    pub group_type: String,
    /// `consumer` for consumers, `share` for a share group; empty for a group that only commits offsets.
    pub protocol_type: String,
    /// The assignment strategy, or the kind of consumer; empty until the members agree.
    pub protocol_name: String,
    /// The generation or group epoch, which increases with each rebalance.
    pub generation_id: i32,
    /// The members.
    pub members: Vec<MemberShape>,
    /// The committed offsets, by topic and partition.
    pub offsets: Vec<CommittedShape>,
    /// False if the group has more than 100,000 committed offsets.
    pub offsets_complete: bool,
    /// The sum of the lags in `offsets`.
    pub lag_total: u64,
    /// The reason for the lag; null without lag.
    #[serde(default)]
    pub lag_cause: Option<LagCause>,
    /// The largest `lag_seconds` in `offsets`.
    #[serde(default)]
    pub lag_seconds: u64,
    /// Null if the protocol has no leases, retries or dead letters.
    pub unfinished: Option<Unfinished>,
}

/// The messages that a group has received and not acknowledged.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Unfinished {
    /// Messages that are invisible until their lease ends.
    pub leased: u64,
    /// Messages that have failed and get another attempt. A pulling group's retry counts once the retry is due.
    pub retrying: u64,
    /// Dead letters that nobody has sent back. A share group counts the records that it gave up since its last reset.
    pub dead_letters: u64,
    /// The topic that gets the dead letters. Empty if a share group drops them.
    pub dead_letter_topic: String,
    /// The offset of the first dead letter that nobody has sent back; 0 for a share group.
    pub dead_letter_offset: u64,
    /// Up to 100 of the leases.
    pub leases: Vec<LeaseShape>,
}

/// A leased message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseShape {
    /// The topic.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
    /// The message's offset.
    pub offset: u64,
    /// 1 for the first delivery.
    pub deliveries: u32,
    /// The end of the lease, in Unix milliseconds.
    pub until_ms: u64,
}

impl LeaseShape {
    /// The leases that a ledger's stats list.
    pub fn all_of(ledger: &LedgerStats) -> impl Iterator<Item = LeaseShape> {
        ledger.leases.iter().map(|lease| LeaseShape {
            topic: ledger.source.to_string(),
            partition: ledger.index,
            offset: lease.offset.0,
            deliveries: lease.deliveries,
            until_ms: lease.until_ms,
        })
    }
}

/// The result of sending dead letters back. All dead letters also stay in their topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Resent {
    /// Dead letters that the group will receive again.
    pub resent: u64,
    /// Dead letters that have no way back, such as the dead letters of a deleted topic.
    pub skipped: u64,
    /// Dead letters that still wait.
    pub remaining: u64,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MemberShape {
    /// The id that the broker assigned.
    pub member_id: String,
    /// The id under which a static member keeps its partitions across restarts.
    pub group_instance_id: Option<String>,
    /// The name that the client gave itself.
    pub client_id: String,
    /// The client's address.
    pub client_host: String,
    /// The assigned partitions by topic; empty unless the member is a consumer.
    pub assigned: BTreeMap<String, Vec<i32>>,
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CommittedShape {
    /// The topic.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
    /// The next offset that the group will read.
    pub committed_offset: u64,
    /// The first readable offset; null if the partition did not answer.
    pub start_offset: Option<u64>,
    /// The offset that the next record will get.
    pub end_offset: Option<u64>,
    /// The readable records from the commit on that the group has not finished.
    pub lag: Option<u64>,
    /// The estimated age of the oldest of these records. A record counts at most from the node's first sample.
    #[serde(default)]
    pub lag_seconds: Option<u64>,
}

impl GroupSummary {
    pub(crate) fn sample(&self) -> GroupSample<'_> {
        let GroupSummary { member_count, generation_id, progress, lag, .. } = *self;
        let protocol = self.protocol.as_str();
        let id = self.group_id.as_str();
        GroupSample { protocol, id, member_count, generation_id, progress: lag.map(|_| progress) }
    }
}

impl Row for GroupSummary {
    const PLURAL: &'static str = "groups";
    const KEY: &'static [&'static str] = &["group_id", "protocol"];
    const COMPUTED: &'static [Computed<Self>] =
        &[("name", |it| it.group_id.as_str().into()), ("kind", |it| [&*it.protocol, &it.group_type].into())];
    const INDEXED: &'static [(&'static str, Sort)] =
        &[("namespace", Sort::Namespace), ("name", Sort::Name), ("lag", Sort::Lag)];
}

/// The lag of all groups of a namespace.
#[derive(Debug, Default)]
pub struct Lags {
    /// Every group.
    pub groups: Vec<GroupSummary>,
    /// Records by group and topic.
    pub records: BTreeMap<(Arc<str>, Arc<str>), u64>,
    /// The number of groups whose offsets were not all counted.
    pub incomplete: u64,
}

/// One group's position in one partition.
#[derive(Clone, Copy, Debug)]
pub struct PartitionLag {
    pub partition: u32,
    pub committed_offset: u64,
    pub lag: u64,
}

pub(super) struct Commit {
    placement: Placement,
    partition: u32,
    pub offset: u64,
    finished_count: u64,
}

/// Commits by topic name and partition number.
type NamedCommits = BTreeMap<(Arc<str>, u32), Commit>;

impl Commit {
    /// Counts the unfinished records. Trimmed records do not count, because the group can no longer read them.
    fn lag(&self, scope: &Scope, stats: &Described) -> u64 {
        let offsets = self.offset.saturating_add(self.finished_count).max(stats.start.0)..stats.high.0;
        // A group with leases counts the gaps of forced promotions as finished.
        let gaps =
            (self.finished_count == 0).then(|| scope.catalog().gaps(scope.ctx.namespace, self.placement.partition));
        gaps.unwrap_or_default().count_in(offsets)
    }

    /// Estimates the age of the oldest unfinished record. Each estimate is also a sample for later estimates.
    ///
    /// Returns `None` if no record waits. Kafka's figure of the lag then still counts the markers of transactions.
    async fn age(&self, scope: &Scope, stats: &Described, reads_left: &mut usize) -> Option<Age> {
        let offsets = self.offset.max(stats.start.0)..stats.high.0;
        let now_ms = scope.host.now().wall_ms;
        let oldest = (self.lag(scope, stats) > 0).then_some(offsets.start);
        let age = scope.host.history().lock().sample_age(self.placement.partition, offsets.end, oldest, now_ms);
        let is_empty =
            oldest.is_none() || markers::hold_no_record(scope, self.placement, offsets, age.seconds, reads_left).await;
        (!is_empty).then_some(age)
    }
}

impl Admin {
    pub async fn groups(&self, namespace: &str, protocol: Option<&str>, query: &Query) -> Result<Page<GroupSummary>> {
        self.groups_reading(namespace, protocol, None, query).await
    }

    /// Lists the groups that read `topic`, or all groups. A row's lag covers all topics of its group.
    pub async fn groups_reading(
        &self,
        namespace: &str,
        protocol: Option<&str>,
        topic: Option<&str>,
        query: &Query,
    ) -> Result<Page<GroupSummary>> {
        let scope = self.enter(namespace)?;
        let usual = self.host.log_dialect().protocol();
        let mut selector = Selector::new(query)?;
        let mut groups = visible_groups(&scope, protocol).await?;
        if let Some(name) = topic {
            groups = readers(&scope, &groups, &*topics::find(&scope, name)?).await?;
        }
        let is_counted =
            query.sort == Sort::Lag && (groups.len() <= COUNTED_ORDER_GROUPS_MAX || !sees_all_topics(&scope));
        if is_counted {
            count_lags(&scope, &mut groups).await?;
        } else if query.sort == Sort::Lag {
            recall_lags(&scope, &mut groups);
        }
        for group in &groups {
            let detail = if group.protocol == usual { "" } else { group.protocol.as_str() };
            selector.offer(Key { detail, measure: group.lag.unwrap_or(0), ..Key::named(&group.group_id) }, group);
        }
        let mut page = selector.finish().map(Clone::clone);
        // A lost shard must not hide the groups, so the rows then say that their lag is unknown.
        if !is_counted && count_lags(&scope, &mut page.rows).await.is_err() {
            page.rows.iter_mut().for_each(|group| (group.lag, group.lag_seconds) = (None, None));
        }
        Ok(page)
    }

    pub async fn group(&self, namespace: &str, name: GroupName<'_>) -> Result<GroupAnswer> {
        let scope = self.enter(namespace)?;
        let (dialect, group) = find(&scope, name).await?;
        let mut group = group.ok_or_else(|| AdminError::not_found("group", name.id))?;
        group.coordinator = self.host.owner(scope.catalog().home_shard(scope.ctx.namespace)).map(|id| id.0);
        for member in &mut group.members {
            member.assigned.retain(|topic, _| topics::find(&scope, topic).is_ok());
        }
        let commits = visible_commits(&scope, dialect, name.id).await?;
        let placements: Vec<_> = commits.values().take(OFFSETS_MAX).map(|commit| commit.placement).collect();
        let stats = topics::describe(&scope, &placements).await?;
        let mut offsets = Vec::new();
        let mut has_waiting = false;
        let mut reads_left = markers::READS_MAX;
        for (((topic, partition), commit), stats) in commits.iter().zip(stats) {
            let age = match &stats {
                Some(stats) => Some(commit.age(&scope, stats, &mut reads_left).await),
                None => None,
            };
            has_waiting |= matches!(age, Some(Some(_)));
            offsets.push(CommittedShape {
                topic: topic.to_string(),
                partition: *partition,
                committed_offset: commit.offset,
                start_offset: stats.as_ref().map(|stats| stats.start.0),
                end_offset: stats.as_ref().map(|stats| stats.high.0),
                lag: stats.as_ref().map(|stats| commit.lag(&scope, stats)),
                lag_seconds: age.map(|age| age.unwrap_or_default().seconds),
            });
        }
        group.offsets = offsets;
        group.offsets_complete = commits.len() <= OFFSETS_MAX;
        group.lag_total = group.offsets.iter().filter_map(|offset| offset.lag).sum();
        group.lag_seconds = group.offsets.iter().filter_map(|offset| offset.lag_seconds).max().unwrap_or(0);
        if has_waiting {
            // Unchecked: the caller may describe the group, and the count decides only whether the trend stays hidden.
            let all = visible_commits(&scope.acting_as(Principal::System), dialect, name.id).await?;
            group.lag_cause = scope.explain_lag(&group, all.len() <= commits.len());
        }
        Ok(group)
    }

    /// Deletes a group without members, together with its commits.
    pub async fn delete_group(&self, namespace: &str, name: GroupName<'_>) -> Result<()> {
        let scope = self.enter_audited(namespace)?;
        let (dialect, _) = find(&scope, name).await?;
        dialect.delete_group(&scope, name.id).await
    }

    pub async fn resend(&self, namespace: &str, name: GroupName<'_>, resend: Resend) -> Result<Resent> {
        let scope = self.enter(namespace)?;
        let count_max @ 1..=RESEND_COUNT_MAX = resend.count_max.unwrap_or(RESEND_COUNT_MAX) else {
            return Err(AdminError::invalid(format!("count_max must be between 1 and {RESEND_COUNT_MAX}")));
        };
        let (dialect, Some(_)) = find(&scope, name).await? else { return Err(AdminError::not_found("group", name.id)) };
        let resent = dialect.resend(&scope, name.id, count_max).await?;
        self.trusted(namespace).requester().changed(format_args!("group {}", name.id), "resent dead letters");
        Ok(resent)
    }
}

/// Returns the groups without their lags.
pub(crate) async fn visible_groups(scope: &Scope, protocol: Option<&str>) -> Result<Vec<GroupSummary>> {
    let mut groups = Vec::new();
    for dialect in dialects(scope, protocol)? {
        groups.extend(dialect.groups(scope).await?);
    }
    Ok(groups)
}

/// Keeps the groups that have a commit in the topic, and the groups without any commit whose members hold the topic.
async fn readers(scope: &Scope, groups: &[GroupSummary], topic: &Topic) -> Result<Vec<GroupSummary>> {
    // Unchecked: the caller may describe these groups and this topic, and learns of no other commit.
    let system = scope.acting_as(Principal::System);
    let holds_topic = |group: GroupAnswer| group.members.iter().any(|it| it.assigned.contains_key(&*topic.name));
    let mut readers = Vec::new();
    for dialect in scope.host.group_dialects() {
        let own: Vec<_> = groups.iter().filter(|group| group.protocol == dialect.protocol()).collect();
        for chunk in own.chunks(LAG_GROUPS_MAX) {
            let ids: Vec<&str> = chunk.iter().map(|group| group.group_id.as_str()).collect();
            for (&group, commits) in chunk.iter().zip(dialect.commits(&system, &ids).await?) {
                let commits = optional(commits)?.unwrap_or_default();
                let reads = match commits.is_empty() && group.member_count > 0 {
                    true => optional(dialect.group(scope, &group.group_id).await)?.is_some_and(holds_topic),
                    false => commits.iter().any(|commit| commit.topic == topic.id),
                };
                if reads {
                    readers.push(group.clone());
                }
            }
        }
    }
    Ok(readers)
}

/// A sampled lag covers all topics, so only such a caller may learn of the sample.
fn sees_all_topics(scope: &Scope) -> bool {
    // Unchecked: the caller learns nothing from the count of all topics.
    let catalog = scope.catalog();
    let system = scope.acting_as(Principal::System);
    catalog.topics(&scope.ctx).count() == catalog.topics(&system.ctx).count()
}

/// Sets each `lag` to its last sample, without a request to a shard.
fn recall_lags(scope: &Scope, groups: &mut [GroupSummary]) {
    for alike in groups.chunk_by_mut(|one, other| one.protocol == other.protocol) {
        let kind = Kind::Group { protocol: alike[0].protocol.as_str().into() };
        let recorder = scope.host.history().lock();
        for group in alike {
            let key = history::Key::new(kind.clone(), scope.ctx.namespace, group.group_id.as_str());
            group.lag = Some(recorder.sampled_lag(&key));
        }
    }
}

/// Sets the lags of visible groups, and returns the records by group and topic. Asks each partition only once.
pub(crate) async fn count_lags(
    scope: &Scope,
    groups: &mut [GroupSummary],
) -> Result<BTreeMap<(Arc<str>, Arc<str>), u64>> {
    count_partition_lags(scope, groups, |_, _, _| ()).await
}

/// Like [`count_lags`]. Also calls `visit` with each group's index, topic and position.
pub(crate) async fn count_partition_lags(
    scope: &Scope,
    groups: &mut [GroupSummary],
    mut visit: impl FnMut(usize, &Arc<str>, PartitionLag),
) -> Result<BTreeMap<(Arc<str>, Arc<str>), u64>> {
    // Unchecked: the list of groups and `named` keep only what the caller may describe.
    let system = scope.acting_as(Principal::System);
    let mut found = Vec::new();
    for dialect in scope.host.group_dialects() {
        let own: Vec<usize> = (0..groups.len()).filter(|at| groups[*at].protocol == dialect.protocol()).collect();
        for chunk in own.chunks(LAG_GROUPS_MAX) {
            let ids: Vec<&str> = chunk.iter().map(|at| groups[*at].group_id.as_str()).collect();
            for (&at, commits) in chunk.iter().zip(dialect.commits(&system, &ids).await?) {
                let id = Arc::<str>::from(groups[at].group_id.as_str());
                let capacity = LAG_OFFSETS_MAX - found.len();
                groups[at].lag = commits.as_ref().is_ok_and(|commits| commits.len() <= capacity).then_some(0);
                let commits = named(scope, commits.unwrap_or_default()).into_iter().take(capacity);
                found.extend(commits.map(|((topic, _), commit)| ((id.clone(), topic), commit, at)));
            }
        }
    }
    found.sort_by_key(|(_, commit, _)| commit.placement.partition);
    let by_partition: Vec<_> = found.chunk_by(|one, other| one.1.placement == other.1.placement).collect();
    let placements: Vec<_> = by_partition.iter().map(|readers| readers[0].1.placement).collect();
    let mut records = BTreeMap::new();
    let mut ages = vec![Age::default(); groups.len()];
    let mut reads_left = markers::READS_MAX;
    for (readers, stats) in by_partition.into_iter().zip(topics::describe(scope, &placements).await?) {
        let Some(stats) = stats else { continue };
        for (key, commit, at) in readers {
            let lag = commit.lag(scope, &stats);
            visit(*at, &key.1, PartitionLag { partition: commit.partition, committed_offset: commit.offset, lag });
            *records.entry(key.clone()).or_default() += lag;
            groups[*at].lag = groups[*at].lag.map(|lag| lag + commit.lag(scope, &stats));
            let age = commit.age(scope, &stats, &mut reads_left).await;
            let waiting_count = if age.is_some() { commit.lag(scope, &stats) } else { 0 };
            groups[*at].progress.add(waiting_count, commit.placement.partition, commit.offset);
            ages[*at] = ages[*at].or_older(age.unwrap_or_default());
        }
    }
    for (group, age) in groups.iter_mut().zip(ages) {
        (group.lag_seconds, group.lag_seconds_is_minimum) = (group.lag.map(|_| age.seconds), age.is_minimum);
    }
    Ok(records)
}

/// Returns a group's protocol and lag. The lag is `None` if the group reads a topic that the caller may not see.
pub(super) async fn whole_lag(scope: &Scope, name: GroupName<'_>) -> Result<(&'static str, Option<u64>)> {
    let (dialect, Some(_)) = find(scope, name).await? else { return Err(AdminError::not_found("group", name.id)) };
    // Unchecked: the caller may describe the group, and gets a figure only if every topic is visible too.
    let commits = visible_commits(&scope.acting_as(Principal::System), dialect, name.id).await?;
    let catalog = scope.catalog();
    if commits.keys().any(|(topic, _)| catalog.by_name(&scope.ctx, topic).is_none()) {
        return Ok((dialect.protocol(), None));
    }
    let placements: Vec<_> = commits.values().take(LAG_OFFSETS_MAX).map(|commit| commit.placement).collect();
    let stats = topics::describe(scope, &placements).await?;
    let lags = commits.values().zip(stats).filter_map(|(commit, stats)| Some(commit.lag(scope, &stats?)));
    Ok((dialect.protocol(), Some(lags.sum())))
}

/// Returns a group with its dialect. For a missing group, returns the dialect that would create the group.
pub(super) async fn find<'a>(
    scope: &'a Scope,
    name: GroupName<'_>,
) -> Result<(&'a dyn GroupDialect, Option<GroupAnswer>)> {
    let dialects = dialects(scope, name.protocol)?;
    let mut owner = dialects[0];
    let mut found = None;
    for dialect in dialects {
        let Some(group) = optional(dialect.group(scope, name.id).await)? else { continue };
        if found.is_some() {
            let one = owner.protocol();
            let other = dialect.protocol();
            return Err(AdminError::conflict(format!("{one} and {other} each have this group: name the protocol")));
        }
        (owner, found) = (dialect, Some(group));
    }
    Ok((owner, found))
}

/// Returns at least one dialect.
fn dialects<'a>(scope: &'a Scope, protocol: Option<&str>) -> Result<Vec<&'a dyn GroupDialect>> {
    let mut dialects = scope.host.group_dialects();
    let known: Vec<_> = dialects.iter().map(|dialect| dialect.protocol()).collect();
    dialects.retain(|dialect| protocol.is_none_or(|protocol| protocol == dialect.protocol()));
    if dialects.is_empty() {
        return Err(AdminError::invalid(format!("the protocol of a group is one of {}", known.join(", "))));
    }
    Ok(dialects)
}

pub(super) async fn visible_commits(scope: &Scope, dialect: &dyn GroupDialect, id: &str) -> Result<NamedCommits> {
    let mut commits = dialect.commits(scope, &[id]).await?;
    Ok(named(scope, commits.pop().ok_or_else(AdminError::wrong_reply)??))
}

/// Keeps the commits whose partitions exist and are visible.
fn named(scope: &Scope, commits: Commits) -> NamedCommits {
    let catalog = scope.catalog();
    let visible = commits.into_iter().filter_map(|Committed { topic, partition, offset, finished_count }| {
        let topic = catalog.by_id(&scope.ctx, topic)?;
        Some((
            (topic.name.clone(), partition),
            Commit { placement: *topic.partitions.get(partition as usize)?, partition, offset, finished_count },
        ))
    });
    visible.collect()
}
