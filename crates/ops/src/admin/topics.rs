// SPDX-License-Identifier: Apache-2.0
//! Topics and their partitions.
//!
//! Owns: the operations on topics. Must not know: the names and the meaning of topic settings.

use super::dialect::SettingChanges;
use super::listing::{Computed, Key, Row, Selector, Sort};
use super::{Admin, AdminError, Page, Query, Result, Scope, scope};
use crate::history::Kind;
use crate::text::units;
use kernel::api::check::Check;
use kernel::api::command::{Ack, AlterTopic, DeclareTopic, Describe, INHERITED_PREFIX, TopicSettings};
use kernel::api::reply::Described;
use kernel::auth::Principal;
use kernel::catalog::{Placement, Topic};
use kernel::mirror::GapList;
use kernel::telemetry::drops::Drops;
use kernel::{Command, Reply, catalog::pools};
use model::TopicId;
use model::format::Format;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A page of topics ends early at this many partitions, but always holds one topic.
const PAGE_PARTITIONS_MAX: usize = 20_000;

/// A topic in a list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TopicSummary {
    /// The name.
    pub name: String,
    /// The id, as Kafka's tools show it.
    pub topic_id: String,
    /// The number of partitions.
    pub partition_count: u32,
    /// The moment at which the topic acknowledges a publish.
    #[serde(default)]
    pub ack: TopicAck,
    /// The offsets between start and end of all partitions. A compacted topic holds fewer records.
    pub records: u64,
    /// The stored size of the records.
    pub stored_bytes: u64,
    /// Dead bytes that the topic's live records keep on disk.
    pub pinned_bytes: u64,
    /// Arriving messages per second, over the last 15 seconds.
    #[serde(default)]
    pub in_rate: f64,
    /// Delivered messages per second, over the last 15 seconds.
    #[serde(default)]
    pub out_rate: f64,
}

/// The setting `polylog.ack`. With `written`, a power cut can lose the newest acknowledged records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TopicAck {
    #[default]
    Synced,
    Written,
}

impl TopicAck {
    /// A topic keeps its setting when its node becomes a cluster, where the setting has no effect.
    fn of(topic: &Topic, scope: &Scope) -> TopicAck {
        match topic.settings.ack() {
            Ack::Written if !scope.catalog().nodes().is_cluster() => TopicAck::Written,
            Ack::Written | Ack::Synced => TopicAck::Synced,
        }
    }
}

/// A topic with one page of its partitions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TopicAnswer {
    /// The name.
    pub name: String,
    /// The id, as Kafka's tools show it.
    pub topic_id: String,
    /// The number of partitions.
    pub partition_count: u32,
    /// The settings.
    pub settings: TopicSettingsShape,
    /// The partitions on this page, sorted by index.
    pub partitions: Vec<PartitionShape>,
    /// The `after` of the next page of partitions; null on the last page.
    pub next_after: Option<u32>,
}

/// The effective and the explicit settings of a topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TopicSettingsShape {
    /// Retention deletes records beyond this age; null means no limit.
    pub retention_ms: Option<u64>,
    /// Retention deletes a partition's oldest records beyond this size; null means no limit.
    pub retention_bytes: Option<u64>,
    /// The largest batch that the topic accepts.
    pub batch_bytes_max: u32,
    /// New segments index keys and message ids.
    #[serde(default)]
    pub indexed: bool,
    /// The moment at which the topic acknowledges a publish.
    #[serde(default)]
    pub ack: TopicAck,
    /// The demand on each value: `id` or `full`. Null if the topic takes any value.
    #[serde(default)]
    pub validation: Option<String>,
    /// The registry's subject that `validation` uses.
    #[serde(default)]
    pub subject: Option<String>,
    /// The explicit settings. All other settings have their defaults.
    pub set: BTreeMap<String, String>,
}

/// A partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PartitionShape {
    /// The number within the topic.
    pub partition: u32,
    /// The shard that owns the partition.
    pub shard: u32,
    /// The node that serves the shard; null while no node does.
    pub leader: Option<u32>,
    /// The nodes that store the partition: the voters of a replicated cluster, or else the leader.
    #[serde(default)]
    pub replicas: Vec<u32>,
    /// The replicas that are known to be current.
    #[serde(default)]
    pub in_sync: Vec<u32>,
    /// The leader epoch.
    pub leader_epoch: i32,
    /// The first readable offset.
    pub start_offset: u64,
    /// The offset that the next record will get.
    pub end_offset: u64,
    /// The offsets that forced promotions have skipped: each gap's first offset, and the offset behind the gap.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<[u64; 2]>,
    /// The stored size of the records.
    pub stored_bytes: u64,
    /// The partition's share of the dead bytes in segments that still hold its records.
    pub pinned_bytes: u64,
    /// Messages that left without reaching a consumer since the node started, by reason.
    #[serde(default)]
    pub dropped: BTreeMap<String, u64>,
}

impl PartitionShape {
    pub fn gap_list(&self) -> GapList {
        GapList(self.gaps.iter().map(|[from, to]| *from..*to).collect())
    }
}

/// Creates or changes a topic. An absent field keeps its value or its default.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TopicChange {
    /// The number of partitions. A topic can only grow.
    pub partition_count: Option<u32>,
    /// Settings under Kafka's names, such as `retention.ms`, which also takes `7d`. Null restores the default.
    pub settings: Option<SettingChanges>,
    /// New segments index keys and message ids, which makes a search for them fast.
    pub indexed: Option<bool>,
}

impl Row for TopicSummary {
    const PLURAL: &'static str = "topics";
    const KEY: &'static [&'static str] = &["name"];
    const COMPUTED: &'static [Computed<Self>] =
        &[("rate", |it| (it.in_rate + it.out_rate).into()), ("bytes", |it| it.stored_bytes.into())];
    const INDEXED: &'static [(&'static str, Sort)] =
        &[("namespace", Sort::Namespace), ("name", Sort::Name), ("rate", Sort::Rate)];
}

impl Admin {
    pub async fn topics(&self, namespace: &str, query: &Query) -> Result<Page<TopicSummary>> {
        let scope = self.enter(namespace)?;
        let catalog = scope.catalog();
        let mut selector = Selector::new(query)?;
        let busy = if query.sort == Sort::Rate { scope::busy(&scope, Kind::Topic) } else { BTreeMap::new() };
        let measure = |topic: &Topic| scope::rate_measure(&busy, &topic.name);
        for topic in catalog.topics(&scope.ctx) {
            selector.offer(Key { measure: measure(topic), ..Key::named(&topic.name) }, topic);
        }
        let mut page = selector.finish().map(Arc::clone);
        let mut partitions = 0;
        let first_beyond = page.rows.iter().position(|topic| {
            partitions += topic.partitions.len();
            partitions > PAGE_PARTITIONS_MAX
        });
        if let Some(count) = first_beyond.map(|at| at.max(1)).filter(|count| *count < page.rows.len()) {
            page.rows.truncate(count);
            page.next_after =
                page.rows.last().map(|topic| Key { measure: measure(topic), ..Key::named(&topic.name) }.to_cursor());
        }
        let rows = summaries(&scope, &page.rows).await?;
        Ok(page.with_rows(rows))
    }

    /// Returns a topic with up to `limit` partitions that follow the partition `after`.
    pub async fn topic(&self, namespace: &str, name: &str, after: Option<u32>, limit: usize) -> Result<TopicAnswer> {
        let scope = self.enter(namespace)?;
        let topic = find(&scope, name)?;
        let from = after.map_or(0, |after| after as usize + 1);
        let until = topic.partitions.len().min(from.saturating_add(limit.max(1)));
        let placements = topic.partitions.get(from..until).unwrap_or_default();
        let stats = describe(&scope, placements).await?;
        let catalog = scope.catalog();
        let partitions = (from..).zip(placements).zip(stats).filter_map(|((number, placement), stats)| {
            let leader = self.host.owner(placement.shard);
            let replicas = catalog.nodes().replicas(leader);
            stats.map(|stats| PartitionShape {
                partition: number as u32,
                shard: placement.shard.0,
                leader: leader.map(|id| id.0),
                replicas: replicas.iter().map(|id| id.0).collect(),
                in_sync: replicas.iter().filter(|id| catalog.nodes().is_in_sync(**id)).map(|id| id.0).collect(),
                leader_epoch: catalog.leader_epoch(placement).0,
                start_offset: stats.start.0,
                end_offset: stats.high.0,
                gaps: catalog.gaps_at(&topic, number as u32).0.into_iter().map(|gap| [gap.start, gap.end]).collect(),
                stored_bytes: stats.stored_bytes,
                pinned_bytes: stats.pinned_bytes,
                dropped: by_reason(stats.drops.as_deref()),
            })
        });
        let rule = Check::of_topic(&topic.name, &topic.settings.stored).and_then(|check| check.values.clone());
        let set = topic.settings.stored.iter().filter(|(name, _)| !name.starts_with(INHERITED_PREFIX));
        Ok(TopicAnswer {
            name: topic.name.to_string(),
            topic_id: topic.id.to_string(),
            partition_count: topic.partitions.len() as u32,
            settings: TopicSettingsShape {
                retention_ms: topic.settings.retention_ms,
                retention_bytes: topic.settings.retention_bytes,
                batch_bytes_max: topic.settings.batch_bytes_max,
                indexed: topic.settings.is_indexed,
                ack: TopicAck::of(&topic, &scope),
                validation: rule.as_ref().map(|rule| if rule.is_full { "full" } else { "id" }.to_owned()),
                subject: rule.map(|rule| rule.subject.to_string()),
                set: set.map(|(name, value)| (name.to_string(), value.to_string())).collect(),
            },
            partitions: partitions.collect(),
            next_after: (until < topic.partitions.len()).then(|| until as u32 - 1),
        })
    }

    /// Creates a topic. An existing topic is a `Conflict`.
    pub async fn create_topic(&self, namespace: &str, name: &str, change: TopicChange) -> Result<()> {
        let scope = self.enter_audited(namespace)?;
        let dialect = self.host.log_dialect();
        dialect.check_topic_name(&scope, name)?;
        let partition_count =
            change.partition_count.unwrap_or_else(|| dialect.default_partition_count(&self.host.setting_values()));
        // The kind of topic decides which of the broker's defaults it inherits.
        let blank = TopicSettings { is_indexed: change.indexed.unwrap_or_default(), ..TopicSettings::default() };
        let settings =
            settings_after(&scope, Some(&blank), change.settings.unwrap_or_default(), partition_count).await?;
        declare(&scope, name, settings, partition_count).await
    }

    /// Changes settings and partition count in one step. A concurrent change of the topic is a `Conflict`.
    pub async fn alter_topic(&self, namespace: &str, name: &str, change: TopicChange) -> Result<()> {
        let scope = self.enter_audited(namespace)?;
        let topic = find(&scope, name)?;
        let settings = changed_settings(&scope, &topic, &change).await?;
        alter(&scope, &topic, settings, change.partition_count).await
    }

    pub async fn delete_topic(&self, namespace: &str, name: &str) -> Result<()> {
        let scope = self.enter_audited(namespace)?;
        match scope.ask(Command::DeleteTopic { topic: find(&scope, name)?.id }).await? {
            Reply::Deleted(deleted) => Ok(deleted?),
            _ => Err(AdminError::wrong_reply()),
        }
    }
}

pub(super) async fn declare(scope: &Scope, name: &str, settings: TopicSettings, partition_count: u32) -> Result<()> {
    let topic = TopicId::from_random(scope.host.random_bytes());
    let declare = DeclareTopic { topic, name: name.into(), partition_count, settings, validate_only: false };
    match scope.ask(Command::DeclareTopic(declare)).await? {
        Reply::Declared(declared) => Ok(declared.map(drop)?),
        _ => Err(AdminError::wrong_reply()),
    }
}

pub(super) async fn alter(scope: &Scope, topic: &Topic, settings: TopicSettings, count: Option<u32>) -> Result<()> {
    match scope.ask(alter_command(topic, settings, count)).await? {
        Reply::Altered(altered) => Ok(altered.map(drop)?),
        _ => Err(AdminError::wrong_reply()),
    }
}

/// Reads the texts with a unit, such as `7d`.
pub(super) fn with_units(mut changes: SettingChanges) -> SettingChanges {
    for (name, value) in &mut changes {
        if let Some(number) = value.as_deref().and_then(|text| units::read(name, text)) {
            *value = Some(number.to_string());
        }
    }
    changes
}

pub(super) async fn changed_settings(scope: &Scope, topic: &Topic, change: &TopicChange) -> Result<TopicSettings> {
    let count = change.partition_count.unwrap_or(topic.partitions.len() as u32);
    let settings = match change.settings.clone().filter(|changes| !changes.is_empty()) {
        Some(changes) => settings_after(scope, Some(&topic.settings), changes, count).await?,
        None => topic.settings.clone(),
    };
    Ok(TopicSettings { is_indexed: change.indexed.unwrap_or(settings.is_indexed), ..settings })
}

/// The dialect reads the broker-wide defaults, which apply to the topics of every user.
pub(super) async fn settings_after(
    scope: &Scope,
    current: Option<&TopicSettings>,
    changes: SettingChanges,
    partition_count: u32,
) -> Result<TopicSettings> {
    let mut changes = with_units(changes);
    let mut own: Vec<(Arc<str>, Arc<str>)> = Vec::new();
    for &name in scope.host.group_dialects().into_iter().flat_map(|dialect| dialect.partition_settings()) {
        // The log dialect removes a setting of any name.
        let Some(value) = changes.get_mut(name).and_then(Option::take) else { continue };
        match value.trim().parse::<u32>() {
            Ok(count) if count == partition_count => {}
            Ok(count) if (1..partition_count).contains(&count) => own.push((name.into(), count.to_string().into())),
            _ => return Err(AdminError::invalid(format!("{name} must be between 1 and {partition_count}"))),
        }
    }
    // Unchecked: this only reads the broker's defaults, and the kernel checks the change itself.
    let system = scope.acting_as(Principal::System);
    let settings = scope.host.log_dialect().topic_settings(&system, current, &changes).await?;
    // A home shard of the previous version would store the pool without checking a right.
    let pool = pools::named_in(&settings.stored);
    if pool.is_some() && pool != current.and_then(|before| pools::named_in(&before.stored)) {
        scope.host.catalog().format().require(Format::V4, pools::POOL).map_err(AdminError::conflict)?;
    }
    let stored: BTreeMap<Arc<str>, Arc<str>> = settings.stored.iter().cloned().chain(own).collect();
    Ok(TopicSettings { stored: stored.into_iter().collect(), ..settings })
}

/// The counts of the reasons that have occurred.
pub(super) fn by_reason(drops: Option<&Drops>) -> BTreeMap<String, u64> {
    drops.into_iter().flat_map(Drops::iter).map(|(reason, count)| (reason.as_str().to_owned(), count)).collect()
}

pub(super) fn find(scope: &Scope, name: &str) -> Result<Arc<Topic>> {
    // A topic that the caller may not see does not exist for the caller, but the log tells the true reason.
    let is_seen = scope.ctx.may_topic(name, kernel::auth::Action::Describe);
    let topic = scope.catalog().by_name(&scope.ctx, name).filter(|_| is_seen).cloned();
    topic.ok_or_else(|| AdminError::not_found("topic", name))
}

pub(super) fn placement(topic: &Topic, partition: u32) -> Result<Placement> {
    let found = topic.partitions.get(partition as usize).copied();
    found.ok_or_else(|| AdminError::not_found("partition", &format!("{}-{partition}", topic.name)))
}

pub(super) fn alter_command(topic: &Topic, settings: TopicSettings, partition_count: Option<u32>) -> Command {
    let seen_partition_count = topic.partitions.len() as u32;
    Command::AlterTopic(AlterTopic {
        topic: topic.id,
        seen: topic.settings.clone(),
        seen_partition_count,
        settings,
        partition_count: partition_count.unwrap_or(seen_partition_count),
        validate_only: false,
    })
}

/// Returns the stats of each partition, or `None` for a partition that is being created or deleted.
pub(crate) async fn describe(scope: &Scope, placements: &[Placement]) -> Result<Vec<Option<Described>>> {
    let command = |partition| Command::Describe(Describe { partition, producers_max: 0 });
    let commands = placements.iter().map(|placement| (placement.shard, command(placement.partition))).collect();
    let stats = |reply| match reply {
        Reply::Described(described) => Ok(described.ok()),
        _ => Err(AdminError::wrong_reply()),
    };
    scope.ask_shards(commands).await?.into_iter().map(stats).collect()
}

/// Returns one summary for each topic.
pub(super) async fn summaries(scope: &Scope, topics: &[Arc<Topic>]) -> Result<Vec<TopicSummary>> {
    let placements: Vec<Placement> = topics.iter().flat_map(|topic| topic.partitions.iter().copied()).collect();
    let mut stats = describe(scope, &placements).await?.into_iter();
    let catalog = scope.catalog();
    let summary = |topic: &Arc<Topic>| {
        let own: Vec<Option<Described>> = stats.by_ref().take(topic.partitions.len()).collect();
        let count = |(index, it): (u32, &Option<Described>)| {
            it.as_ref().map_or(0, |it| catalog.gaps_at(topic, index).count_in(it.start.0..it.high.0))
        };
        let records = (0..).zip(&own).map(count).sum();
        let own: Vec<Described> = own.into_iter().flatten().collect();
        let rates = scope::rates(scope, Kind::Topic, &topic.name);
        TopicSummary {
            in_rate: rates.incoming,
            out_rate: rates.outgoing,
            name: topic.name.to_string(),
            topic_id: topic.id.to_string(),
            partition_count: topic.partitions.len() as u32,
            ack: TopicAck::of(topic, scope),
            records,
            stored_bytes: own.iter().map(|stats| stats.stored_bytes).sum(),
            pinned_bytes: own.iter().map(|stats| stats.pinned_bytes).sum(),
        }
    };
    Ok(topics.iter().map(summary).collect())
}
