// SPDX-License-Identifier: Apache-2.0
//! The series of each topic, partition, queue and group. Heads give the same figures the names of other products.
//!
//! Owns: the count, and the choice of objects at the bound. Must not know: when a count is due, or who scrapes.
//!
//! Invariants:
//! - A node counts only the namespaces whose home shard it serves, so a sum over all nodes has each object once.
//! - A topic has the series of all its partitions or of none, so a sum by topic is never a part of the truth.

use super::page::{encode_labels, write_family};
use crate::admin::groups::{Lags, PartitionLag, count_partition_lags};
use crate::admin::host::Host;
use crate::admin::{Result, Scope, topics};
use kernel::api::browse::TAP_PREFIX;
use kernel::api::query::Flow;
use kernel::auth::registry::DEFAULT_NAMESPACE;
use kernel::catalog::Topic;
use kernel::telemetry::traffic;
use model::{ShardId, TopicId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// An object with a longer name gets no series, because a scraper stores every label.
pub const LABEL_BYTES_MAX: usize = 255;

/// One count. Each `labels` in here is encoded.
#[derive(Default)]
pub struct Objects {
    /// The shards that the node served when the count began.
    pub shards: BTreeSet<ShardId>,
    pub topics: Largest<TopicRow>,
    /// The traffic of each topic on each of `shards`, whichever node serves the topic's namespace.
    pub traffic: Largest<(String, traffic::Row)>,
    pub queues: Largest<QueueRow>,
    /// The ready and the unacknowledged messages of all counted queues, including those without series.
    pub queue_sums: (u64, u64),
    pub groups: Largest<GroupRow>,
    pub lags: Largest<LagRow>,
    /// All groups of the log dialect in the default namespace.
    pub default_lags: Option<Lags>,
    /// The namespaces that lack series, because a shard did not answer.
    pub incomplete_count: u64,
}

pub struct TopicRow {
    pub labels: String,
    pub partitions: Vec<PartitionRow>,
}

pub struct PartitionRow {
    pub labels: String,
    pub start_offset: u64,
    pub end_offset: u64,
    pub stored_bytes: u64,
    pub leader: Option<u32>,
    pub replica_count: u64,
    pub in_sync_count: u64,
}

#[derive(Default)]
pub struct QueueRow {
    pub labels: String,
    pub ready: u64,
    pub unacked: u64,
    pub bytes: u64,
    pub consumers: u64,
    pub flow: Flow,
}

pub struct GroupRow {
    pub protocol: &'static str,
    pub labels: String,
    pub members: u64,
}

/// One group in one topic.
pub struct LagRow {
    pub protocol: &'static str,
    pub labels: String,
    pub partitions: Vec<(String, PartitionLag)>,
}

/// The largest objects whose series fit the bound. Among equals the earlier object stays, so the choice is stable.
pub struct Largest<T> {
    /// Each row with its number of series, by size and then by arrival.
    rows: BTreeMap<(Reverse<u64>, usize), (usize, T)>,
    offered_count: usize,
    series_count: usize,
}

/// An object that asks for series.
struct Candidate<'a> {
    name: &'a str,
    size: u64,
    series_count: usize,
}

impl<T> Default for Largest<T> {
    fn default() -> Largest<T> {
        Largest { rows: BTreeMap::new(), offered_count: 0, series_count: 0 }
    }
}

impl<T> Largest<T> {
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.rows.values().map(|(_, row)| row)
    }

    fn left_out(&self) -> u64 {
        (self.offered_count - self.rows.len()) as u64
    }

    fn offer(&mut self, series_max: usize, candidate: Candidate<'_>, build: impl FnOnce() -> T) {
        let Candidate { name, size, series_count } = candidate;
        self.offered_count += 1;
        let key = (Reverse(size), self.offered_count);
        let mut smaller = self.rows.range(key..).rev();
        let mut evicted = Vec::new();
        let mut total = self.series_count + series_count;
        while total > series_max {
            let Some((key, (count, _))) = smaller.next() else { return };
            evicted.push(*key);
            total -= count;
        }
        if name.len() <= LABEL_BYTES_MAX {
            evicted.iter().for_each(|key| _ = self.rows.remove(key));
            self.rows.insert(key, (series_count, build()));
            self.series_count = total;
        }
    }

    fn of(row: T) -> Largest<T> {
        Largest { rows: [((Reverse(0), 0), (1, row))].into(), offered_count: 1, series_count: 1 }
    }
}

impl Objects {
    /// Counts for the node that serves `shards`. `totals` reads a topic's traffic on one of them.
    pub async fn count(
        host: Arc<dyn Host>,
        shards: BTreeSet<ShardId>,
        series_max: usize,
        totals: impl Fn(ShardId, TopicId) -> Option<traffic::Row>,
    ) -> Objects {
        let mut objects = Objects { shards, ..Objects::default() };
        let catalog = host.catalog();
        let scopes: Vec<_> = catalog.access.namespaces().filter_map(|it| Scope::system(&host, it.0).ok()).collect();
        for scope in &scopes {
            let topics: Vec<Arc<Topic>> = catalog.topics(&scope.ctx).cloned().collect();
            topics.iter().for_each(|topic| objects.add_traffic(scope, topic, series_max, &totals));
            if objects.shards.contains(&catalog.home_shard(scope.ctx.namespace)) {
                let added = async {
                    // The queues come first, because they need no other shard.
                    objects.add_queues(scope, series_max).await?;
                    objects.add_groups(scope, series_max).await?;
                    objects.add_topics(scope, &topics, series_max).await
                };
                let is_incomplete = added.await.is_err();
                objects.incomplete_count += u64::from(is_incomplete);
            }
        }
        objects
    }

    fn add_traffic(
        &mut self,
        scope: &Scope,
        topic: &Topic,
        series_max: usize,
        totals: impl Fn(ShardId, TopicId) -> Option<traffic::Row>,
    ) {
        let shards: BTreeSet<_> = topic.partitions.iter().map(|placement| placement.shard).collect();
        for shard in shards.intersection(&self.shards) {
            let Some(row) = totals(*shard, topic.id) else { continue };
            let candidate = Candidate { name: &topic.name, size: row.bytes_in + row.bytes_out, series_count: 1 };
            // A moved shard counts from 0. Without its own series, that would look like a reset of the node's sum.
            let labels = [("vhost", &*scope.name), ("topic", &topic.name), ("shard", &shard.0.to_string())];
            self.traffic.offer(series_max, candidate, || (encode_labels(&labels), row));
        }
    }

    async fn add_queues(&mut self, scope: &Scope, series_max: usize) -> Result<()> {
        let mut pager = scope.queues();
        while let Some(page) = pager.next().await? {
            for stats in page.iter().filter(|stats| !stats.queue.name.starts_with(TAP_PREFIX)) {
                let name = &*stats.queue.name;
                let ready = stats.depth.ready;
                let unacked = stats.depth.leased + stats.depth.held;
                self.queue_sums = (self.queue_sums.0 + ready, self.queue_sums.1 + unacked);
                // A busy queue keeps its series in the moments when its consumers have emptied it.
                let size = (ready + unacked).saturating_mul(64) + u64::from(stats.flow.published.max(1).ilog2());
                self.queues.offer(series_max, Candidate { name, size, series_count: 1 }, || QueueRow {
                    labels: encode_labels(&[("vhost", &scope.name), ("queue", name)]),
                    ready,
                    unacked,
                    bytes: stats.depth.bytes,
                    consumers: stats.consumer_count,
                    flow: stats.flow,
                });
            }
        }
        Ok(())
    }

    async fn add_topics(&mut self, scope: &Scope, all: &[Arc<Topic>], series_max: usize) -> Result<()> {
        let placements: Vec<_> = all.iter().flat_map(|topic| topic.partitions.iter().copied()).collect();
        let mut described = topics::describe(scope, &placements).await?.into_iter();
        let nodes = scope.catalog().nodes().clone();
        for topic in all {
            let stats: Vec<_> = described.by_ref().take(topic.partitions.len()).flatten().collect();
            if stats.len() < topic.partitions.len() {
                self.topics.offered_count += 1;
                continue;
            }
            let labels = [("vhost", &*scope.name), ("topic", &topic.name)];
            let partitions = (0..).zip(stats.iter().zip(topic.partitions.iter())).map(|(index, (stats, placement))| {
                let leader = scope.host.owner(placement.shard);
                let replicas = nodes.replicas(leader);
                let alive = replicas.iter().filter(|id| Some(**id) == leader || nodes.node(**id).is_some());
                PartitionRow {
                    labels: with_partition(&labels, index),
                    start_offset: stats.start.0,
                    end_offset: stats.high.0,
                    stored_bytes: stats.stored_bytes,
                    leader: leader.map(|id| id.0),
                    replica_count: nodes.replication_factor() as u64,
                    in_sync_count: alive.filter(|id| nodes.is_in_sync(**id)).count() as u64,
                }
            });
            let size = stats.iter().map(|stats| stats.stored_bytes).sum();
            let build = || TopicRow { labels: encode_labels(&labels), partitions: partitions.collect() };
            self.topics.offer(series_max, Candidate { name: &topic.name, size, series_count: stats.len() }, build);
        }
        Ok(())
    }

    async fn add_groups(&mut self, scope: &Scope, series_max: usize) -> Result<()> {
        for dialect in scope.host.group_dialects() {
            let protocol = dialect.protocol();
            let mut groups = dialect.groups(scope).await?;
            groups.sort_by(|one, other| one.group_id.cmp(&other.group_id));
            let mut positions: BTreeMap<_, Vec<PartitionLag>> = BTreeMap::new();
            let visit = |at, topic: &Arc<str>, lag| positions.entry((at, topic.clone())).or_default().push(lag);
            let records = count_partition_lags(scope, &mut groups, visit).await?;
            let labels_of = |name| [("vhost", &*scope.name), ("protocol", protocol), ("consumergroup", name)];
            for group in &groups {
                let name = group.group_id.as_str();
                let members = group.member_count.into();
                let build = || GroupRow { protocol, labels: encode_labels(&labels_of(name)), members };
                self.groups.offer(series_max, Candidate { name, size: group.lag.unwrap_or(0), series_count: 1 }, build);
            }
            for ((at, topic), lags) in positions.iter().filter(|((at, _), _)| groups[*at].lag.is_some()) {
                let name = groups[*at].group_id.as_str();
                let labels = [&labels_of(name)[..], &[("topic", topic)]].concat();
                let partitions = lags.iter().map(|lag| (with_partition(&labels, lag.partition), *lag));
                let build = || LagRow { protocol, labels: encode_labels(&labels), partitions: partitions.collect() };
                let size = lags.iter().map(|it| it.lag).sum();
                self.lags.offer(series_max, Candidate { name, size, series_count: lags.len() }, build);
            }
            let incomplete = groups.iter().filter(|group| group.lag.is_none()).count();
            self.lags.offered_count += incomplete;
            if *scope.name == *DEFAULT_NAMESPACE && protocol == scope.host.log_dialect().protocol() {
                self.default_lags = Some(Lags { groups, records, incomplete: incomplete as u64 });
            }
        }
        Ok(())
    }

    /// A count with a sample for every family, from which the tests write the documents.
    pub fn example(protocol: &'static str) -> Objects {
        let labels = |names: &str| encode_labels(&names.split(' ').map(|name| (name, "a")).collect::<Vec<_>>());
        let partition = PartitionRow {
            labels: labels("vhost topic partition"),
            start_offset: 0,
            end_offset: 0,
            stored_bytes: 0,
            leader: Some(0),
            replica_count: 1,
            in_sync_count: 1,
        };
        let lag = PartitionLag { partition: 0, committed_offset: 0, lag: 0 };
        let partitions = vec![(labels("vhost protocol consumergroup topic partition"), lag)];
        Objects {
            topics: Largest::of(TopicRow { labels: labels("vhost topic"), partitions: vec![partition] }),
            traffic: Largest::of((labels("vhost topic shard"), Default::default())),
            queues: Largest::of(QueueRow { labels: labels("vhost queue"), ..QueueRow::default() }),
            groups: Largest::of(GroupRow { protocol, labels: labels("vhost protocol consumergroup"), members: 0 }),
            lags: Largest::of(LagRow { protocol, labels: labels("vhost protocol consumergroup topic"), partitions }),
            ..Objects::default()
        }
    }
}

fn with_partition(labels: &[(&str, &str)], index: u32) -> String {
    encode_labels(&[labels, &[("partition", &index.to_string())]].concat())
}

/// The end of a family's name, its help, and its figure.
pub type Family<T> = (&'static str, &'static str, fn(&T) -> u64);

const TRAFFIC: [Family<traffic::Row>; 4] = [
    ("in_records_total", "Records written to a topic", |it| it.records_in),
    ("out_records_total", "Records that clients have read from a topic", |it| it.records_out),
    ("in_bytes_total", "Size of the batches written to a topic", |it| it.bytes_in),
    ("out_bytes_total", "Size of the batches that clients have read from a topic", |it| it.bytes_out),
];
const QUEUES: [Family<QueueRow>; 7] = [
    ("messages_ready", "Messages of a queue that wait for a consumer", |it| it.ready),
    ("messages_unacked", "Messages of a queue that are unacknowledged or held", |it| it.unacked),
    ("messages_bytes", "Size of a queue's messages", |it| it.bytes),
    ("attached_consumers", "Consumers of a queue", |it| it.consumers),
    ("messages_published_total", "Messages that a queue has taken", |it| it.flow.published),
    ("messages_delivered_total", "Deliveries from a queue, including polls", |QueueRow { flow, .. }| {
        flow.delivered + flow.delivered_no_ack + flow.taken + flow.taken_no_ack
    }),
    ("messages_acked_total", "Messages of a queue that were acknowledged", |it| it.flow.acked),
];

/// Lists every family. `counted` has the count with its age in seconds.
///
/// # Errors
/// None in practice: writing to a `String` cannot fail.
pub fn text(counted: Option<(&Objects, u64)>) -> std::result::Result<String, fmt::Error> {
    let mut text = String::new();
    let out = &mut text;
    let none = Objects::default();
    let Objects { topics, traffic, queues, groups, lags, incomplete_count, .. } = counted.map_or(&none, |it| it.0);
    for (name, help, stat) in TRAFFIC {
        write_family(out, &format!("polylog_topic_{name}"), help, traffic.iter().map(|it| (&it.0, stat(&it.1))))?;
    }
    for (name, help, stat) in QUEUES {
        write_family(out, &format!("polylog_queue_{name}"), help, queues.iter().map(|it| (&it.labels, stat(it))))?;
    }
    let sizes = topics.iter().flat_map(|it| &it.partitions).map(|it| (&it.labels, it.stored_bytes));
    write_family(out, "polylog_partition_stored_bytes", "Size of a partition's records", sizes)?;
    let members = groups.iter().map(|it| (&it.labels, it.members));
    write_family(out, "polylog_group_members", "Members of a group of any protocol", members)?;
    let behind = lags.iter().flat_map(|it| &it.partitions).map(|(labels, it)| (labels, it.lag));
    write_family(out, "polylog_group_partition_lag", "Records of a partition that a group has not finished", behind)?;

    let kinds = ["topic", "traffic", "queue", "group", "lag"].map(|kind| encode_labels(&[("kind", kind)]));
    let counts = [topics.left_out(), traffic.left_out(), queues.left_out(), groups.left_out(), lags.left_out()];
    let help = "Objects without series, because of metrics.group_lag_series_max, a long name or a missing figure";
    write_family(out, "polylog_objects_left_out", help, kinds.iter().zip(counts).filter(|_| counted.is_some()))?;
    let bare = &String::new();
    let help = "Vhosts that lack series of objects, because a shard did not answer";
    write_family(out, "polylog_objects_incomplete_vhosts", help, counted.map(|_| (bare, *incomplete_count)))?;
    write_family(out, "polylog_objects_age_seconds", "Age of the series of objects", counted.map(|it| (bare, it.1)))?;
    Ok(text)
}
