// SPDX-License-Identifier: Apache-2.0
//! Queues, and streams: topics that a client declared as queues.
//!
//! Owns: the operations on queues and their stats. Must not know: the meaning of a queue's arguments.

use super::dialect::QueueChange;
use super::error::optional;
use super::listing::{Computed, Key, Row, Selector, Sort};
use super::policies::AppliedPolicies;
use super::scope::report;
use super::topics::{TopicSummary, by_reason, summaries};
use super::{Admin, AdminError, Fields, Page, Query, Result, Saved, Scope, scope};
use crate::history::Kind;
use kernel::api::query::{Flow, QueueMeasure, QueueQuery, QueueStats};
use kernel::api::queue::{Alter, Lifetime};
use kernel::catalog::Topic;
use kernel::ledger::queue::Depth;
use kernel::{Command, Reply};
use model::NamespaceId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A queue or a stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Queue {
    /// The namespace.
    pub namespace: String,
    /// The name.
    pub name: String,
    /// `classic`, `quorum` or `stream`.
    pub r#type: String,
    /// The queue survives a restart.
    pub durable: bool,
    /// The broker deletes the queue when its last consumer leaves.
    pub auto_delete: bool,
    /// The id of the connection that owns an exclusive queue.
    pub owner: Option<u64>,
    /// The user who has declared the queue; null for the operator and for anonymous clients.
    #[serde(default)]
    pub user: Option<String>,
    /// The arguments of the declaration.
    pub arguments: Fields,
    /// The policies that apply.
    pub policies: AppliedPolicies,
    /// A message waits until the earlier messages of its key are settled.
    #[serde(default)]
    pub order_by_key: bool,
    /// The longest wait of a publish under overload, after policies; null waits without a limit.
    #[serde(default)]
    pub overload_wait_ms: Option<u32>,
    /// A retried publish is stored once within this time, after policies; null stores every publish.
    #[serde(default)]
    pub deduplication_window_ms: Option<u32>,
    /// Messages that wait for a consumer. A stream counts all its records here.
    pub ready: u64,
    /// Messages that are delivered or held, and not yet settled.
    pub unacknowledged: u64,
    /// The unacknowledged messages that a client has: under a timed lease, or by a delivery. The others are held.
    #[serde(default)]
    pub leased: u64,
    /// Messages that were sent with a delay, and have not arrived yet. No other figure counts these messages.
    #[serde(default)]
    pub delayed: u64,
    /// The size of all messages.
    pub bytes: u64,
    /// The size of the ready messages.
    pub ready_bytes: u64,
    /// The number of consumers; null for a stream while a node does not answer.
    pub consumers: Option<u64>,
    /// The last use of a queue without consumers, in milliseconds since 1970.
    pub idle_since_ms: Option<u64>,
    /// The queue's counters; null until a message has moved.
    pub traffic: Option<Traffic>,
    /// Messages that left without reaching a consumer since the node started, by reason.
    #[serde(default)]
    pub dropped: BTreeMap<String, u64>,
    /// Arriving messages per second, over the last 15 seconds.
    #[serde(default)]
    pub in_rate: f64,
    /// Delivered messages per second, over the last 15 seconds.
    #[serde(default)]
    pub out_rate: f64,
}

/// Message counters since the node started.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Traffic {
    /// Messages that entered.
    pub published: u64,
    /// Deliveries to consumers that acknowledge.
    pub delivered: u64,
    /// Deliveries to consumers that do not acknowledge.
    pub delivered_no_ack: u64,
    /// Single messages fetched with acknowledgement.
    pub taken: u64,
    /// Single messages fetched without acknowledgement.
    pub taken_no_ack: u64,
    /// Repeated deliveries.
    pub redelivered: u64,
    /// Acknowledgements.
    pub acked: u64,
}

/// Sums over all objects that the user may see. Streams count as topics.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Totals {
    /// The number of topics.
    pub topics: u64,
    /// The number of queues.
    pub queues: u64,
    /// The number of named exchanges.
    pub exchanges: u64,
    /// The number of queue consumers.
    pub consumers: u64,
    /// Messages that wait for a consumer.
    pub ready: u64,
    /// Messages that are delivered or held, and not yet settled.
    pub unacknowledged: u64,
    /// Messages that clients published to the existing exchanges since the node started.
    #[serde(default)]
    pub received: u64,
    /// The counters of the existing queues.
    pub traffic: Traffic,
}

/// Declares a queue. An existing queue must match the declaration.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewQueue {
    /// The queue survives a restart. The default is true.
    pub durable: Option<bool>,
    /// The broker deletes the queue when its last consumer leaves. The default is false.
    pub auto_delete: Option<bool>,
    /// The arguments that an AMQP client would send, such as `x-queue-type` or `x-max-length`.
    pub arguments: Option<Fields>,
}

/// Whether anybody takes a queue's messages.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueActivity {
    Stream,
    Consumed,
    Leased,
    Idle,
    #[serde(rename = "no consumer")]
    NoConsumer,
}

impl Queue {
    pub fn state(&self) -> QueueActivity {
        match (self.consumers, self.ready) {
            _ if self.r#type == "stream" => QueueActivity::Stream,
            // A client that polls is no consumer, but takes messages all the same.
            _ if self.out_rate > 0.0 => QueueActivity::Consumed,
            (Some(0), _) if self.leased > 0 => QueueActivity::Leased,
            (Some(0), 0) => QueueActivity::Idle,
            (Some(0), _) => QueueActivity::NoConsumer,
            _ => QueueActivity::Consumed,
        }
    }
}

impl Row for Queue {
    const PLURAL: &'static str = "queues";
    const KEY: &'static [&'static str] = &["namespace", "name", "type"];
    const COMPUTED: &'static [Computed<Self>] = &[
        ("rate", |it| (it.in_rate + it.out_rate).into()),
        ("messages", |it| (it.ready + it.unacknowledged).into()),
        ("state", |it| serde_json::json!(it.state())),
    ];
    const INDEXED: &'static [(&'static str, Sort)] = &[
        ("namespace", Sort::Namespace),
        ("name", Sort::Name),
        ("rate", Sort::Rate),
        ("messages", Sort::Measure(QueueMeasure::Records)),
        ("ready", Sort::Measure(QueueMeasure::Ready)),
        ("unacknowledged", Sort::Measure(QueueMeasure::Unsettled)),
        ("bytes", Sort::Measure(QueueMeasure::Bytes)),
        ("consumers", Sort::Measure(QueueMeasure::Consumers)),
    ];
}

impl From<Flow> for Traffic {
    fn from(flow: Flow) -> Traffic {
        let Flow { published, delivered, delivered_no_ack, taken, taken_no_ack, redelivered, acked } = flow;
        Traffic { published, delivered, delivered_no_ack, taken, taken_no_ack, redelivered, acked }
    }
}

/// The number of consumers of each topic.
pub(super) type ReaderCounts = BTreeMap<(NamespaceId, String), u64>;

/// Names one row of a page before the row exists.
struct Chosen {
    name: Arc<str>,
    stream: Option<Arc<Topic>>,
}

impl Admin {
    /// Lists queues and streams. A queue that disappears during the call leaves its page one row short.
    pub async fn queues(&self, namespace: Option<&str>, query: &Query) -> Result<Page<Queue>> {
        let scopes = self.enter_each(namespace)?;
        let sort_by = if let Sort::Measure(measure) = query.sort { Some(measure) } else { None };
        let mut selector = Selector::new(query)?;
        for (at, scope) in scopes.iter().enumerate() {
            let [busy_queues, busy_streams] = [Kind::Queue, Kind::Topic]
                .map(|kind| if query.sort == Sort::Rate { scope::busy(scope, kind) } else { BTreeMap::new() });
            let offer = |name: &str, measure: u64| {
                let measure = measure.max(scope::rate_measure(&busy_queues, name));
                selector.offer(Key { measure, ..Key::within(&scope.name, name) }, (at, None));
            };
            scope.index_queues(sort_by, offer).await?;
            let streams = streams(scope);
            let sizes = if sort_by.is_some() { summaries(scope, &streams).await? } else { Vec::new() };
            for (index, stream) in streams.iter().enumerate() {
                let measure = match sort_by.zip(sizes.get(index)) {
                    Some((measure, size)) => measure.of(&depth_of(size), 0),
                    None => scope::rate_measure(&busy_streams, &stream.name),
                };
                let key = Key { namespace: &scope.name, name: &stream.name, detail: "stream", measure };
                selector.offer(key, (at, Some(stream.clone())));
            }
        }
        let page = selector.finish_with(|key, (at, stream)| (at, Chosen { name: key.name.into(), stream }));
        let mut rows = Vec::with_capacity(page.rows.len());
        let has_streams = page.rows.iter().any(|(_, chosen)| chosen.stream.is_some());
        let readers = if has_streams { self.reader_counts().await } else { None };
        for run in page.rows.chunk_by(|one, other| one.0 == other.0).collect::<Vec<_>>() {
            let scope = &scopes[run[0].0];
            let queries = run
                .iter()
                .map(|(_, chosen)| Command::DescribeQueues(QueueQuery::Queue { name: chosen.name.clone() }))
                .collect();
            for ((_, chosen), reply) in run.iter().zip(scope.ask_all(queries).await?) {
                match (&chosen.stream, optional(report(reply))?) {
                    (Some(stream), _) => rows.push(stream_row(scope, stream, readers.as_ref()).await?),
                    (None, Some(found)) => rows.extend(found.queues.iter().map(|stats| row(scope, stats))),
                    (None, None) => {}
                }
            }
        }
        Ok(page.with_rows(rows))
    }

    pub async fn queue(&self, namespace: &str, name: &str) -> Result<Queue> {
        let scope = self.enter(namespace)?;
        match (stats(&scope, name).await?, stream(&scope, name)) {
            (Some(stats), _) => Ok(row(&scope, &stats)),
            (None, Some(stream)) => stream_row(&scope, &stream, self.reader_counts().await.as_ref()).await,
            (None, None) => Err(AdminError::not_found("queue", name)),
        }
    }

    /// Lists all streams, which [`Admin::totals`] leaves out.
    pub async fn streams(&self, namespace: Option<&str>) -> Result<Vec<Queue>> {
        let scopes = self.enter_each(namespace)?;
        let found: Vec<_> = scopes.iter().map(|scope| (scope, streams(scope))).collect();
        let has_streams = found.iter().any(|(_, streams)| !streams.is_empty());
        let readers = if has_streams { self.reader_counts().await } else { None };
        let mut rows = Vec::new();
        for (scope, streams) in found {
            for stream in streams {
                rows.push(stream_row(scope, &stream, readers.as_ref()).await?);
            }
        }
        Ok(rows)
    }

    pub async fn declare_queue(&self, namespace: &str, name: &str, queue: &NewQueue) -> Result<Saved> {
        let created = optional(self.queue(namespace, name).await)?.is_none();
        self.apply(namespace, QueueChange::DeclareQueue { name, queue }).await?;
        Ok(Saved { created })
    }

    /// Gives a queue the attributes of SQS among these arguments. A declaration cannot bring the author of a redrive
    /// policy, without whom the policy would act with the rights of the queue's owner.
    pub async fn set_sqs_attributes(&self, namespace: &str, name: &str, wanted: &NewQueue) -> Result<()> {
        let scope = self.unrestricted()?.enter_audited(namespace)?;
        let Some(QueueStats { queue, .. }) = stats(&scope, name).await? else { return Ok(()) };
        let arguments = wanted.arguments.clone().unwrap_or_default();
        let Some(settings) = scope.dialect().with_sqs_attributes(&scope, &queue, &arguments) else { return Ok(()) };
        let alter = Alter { name: queue.name.clone(), seen: queue.settings.clone(), settings: Arc::new(settings) };
        let Reply::Done(count) = scope.ask(Command::AlterQueue(alter)).await? else {
            return Err(AdminError::wrong_reply());
        };
        if count? == 0 {
            return Err(AdminError::conflict("another request changed the queue at the same time"));
        }
        scope.ctx.audit(format_args!("queue {name}"), "attributes changed");
        Ok(())
    }

    pub async fn delete_queue(&self, namespace: &str, name: &str, if_unused: bool, if_empty: bool) -> Result<()> {
        self.queue(namespace, name).await?;
        self.apply(namespace, QueueChange::DeleteQueue { name, if_unused, if_empty }).await
    }

    /// Deletes the ready messages. Unacknowledged messages stay with their consumers.
    pub async fn purge_queue(&self, namespace: &str, name: &str) -> Result<()> {
        self.apply(namespace, QueueChange::PurgeQueue { name }).await
    }

    pub async fn totals(&self, namespace: Option<&str>) -> Result<Totals> {
        let mut topics = 0;
        let mut queues = 0;
        let mut exchanges = 0;
        let mut consumers = 0;
        let mut ready = 0;
        let mut unacknowledged = 0;
        let mut flow = Flow::default();
        let mut received = 0;
        for scope in self.enter_each(namespace)? {
            topics += scope.catalog().topics(&scope.ctx).count() as u64;
            received += received_by(&scope, vec!["".into()]).await?;
            let mut pager = scope.exchanges();
            while let Some(page) = pager.next().await? {
                exchanges += page.len() as u64;
                received += received_by(&scope, page.iter().map(|exchange| exchange.name.clone()).collect()).await?;
            }
            let mut pager = scope.queues();
            while let Some(page) = pager.next().await? {
                for stats in page {
                    queues += 1;
                    consumers += stats.consumer_count;
                    ready += stats.depth.ready;
                    unacknowledged += stats.depth.leased + stats.depth.held;
                    flow += stats.flow;
                }
            }
        }
        Ok(Totals { topics, queues, exchanges, consumers, ready, unacknowledged, received, traffic: flow.into() })
    }

    pub(super) async fn apply(&self, namespace: &str, change: QueueChange<'_>) -> Result<()> {
        let scope = self.enter_audited(namespace)?;
        super::exchanges::declare_built_ins(&scope).await?;
        scope.dialect().apply(&scope, change).await
    }
}

pub(super) async fn stats(scope: &Scope, name: &str) -> Result<Option<QueueStats>> {
    let report = optional(scope.describe_queues(QueueQuery::Queue { name: name.into() }).await)?;
    Ok(report.and_then(|mut report| report.queues.pop()))
}

async fn received_by(scope: &Scope, names: Vec<Arc<str>>) -> Result<u64> {
    Ok(scope.describe_queues(QueueQuery::TopicFlows { names }).await?.flows.iter().map(|flow| flow.received).sum())
}

pub(super) fn streams(scope: &Scope) -> Vec<Arc<Topic>> {
    scope.catalog().topics(&scope.ctx).filter(|topic| topic.settings.is_queue).cloned().collect()
}

pub(super) fn stream(scope: &Scope, name: &str) -> Option<Arc<Topic>> {
    scope.catalog().by_name(&scope.ctx, name).filter(|topic| topic.settings.is_queue).cloned()
}

fn row(scope: &Scope, stats: &QueueStats) -> Queue {
    let QueueStats { queue, depth, delayed, consumer_count, unused_ms, flow, drops, .. } = stats;
    let declaration = scope.dialect().describe_queue(queue);
    let rates = scope::rates(scope, Kind::Queue, &queue.name);
    Queue {
        namespace: scope.name.to_string(),
        name: queue.name.to_string(),
        r#type: declaration.type_name,
        durable: queue.settings.life == Lifetime::Durable,
        auto_delete: queue.settings.auto_delete,
        owner: if let Lifetime::Connection(connection) = queue.settings.life { Some(connection.0) } else { None },
        user: queue.owner.as_deref().map(str::to_owned),
        arguments: declaration.arguments,
        policies: declaration.policies,
        order_by_key: queue.settings.ledger.order_by_key,
        overload_wait_ms: queue.settings.ledger.overload_wait_ms,
        deduplication_window_ms: queue.settings.ledger.deduplication_window_ms,
        ready: depth.ready,
        unacknowledged: depth.leased + depth.held,
        leased: depth.leased,
        delayed: *delayed,
        bytes: depth.bytes,
        ready_bytes: depth.ready_bytes,
        consumers: Some(*consumer_count),
        idle_since_ms: (*consumer_count == 0).then(|| scope.host.now().wall_ms.saturating_sub(*unused_ms)),
        traffic: (*flow != Flow::default()).then(|| Traffic::from(*flow)),
        dropped: by_reason(drops.as_deref()),
        in_rate: rates.incoming,
        out_rate: rates.outgoing,
    }
}

fn depth_of(stream: &TopicSummary) -> Depth {
    Depth { ready: stream.records, bytes: stream.stored_bytes, ..Depth::default() }
}

async fn stream_row(scope: &Scope, stream: &Arc<Topic>, readers: Option<&ReaderCounts>) -> Result<Queue> {
    let depth = depth_of(&summaries(scope, std::slice::from_ref(stream)).await?[0]);
    let declaration = scope.dialect().describe_stream(stream);
    let rates = scope::rates(scope, Kind::Topic, &stream.name);
    Ok(Queue {
        namespace: scope.name.to_string(),
        name: stream.name.to_string(),
        r#type: declaration.type_name,
        durable: true,
        auto_delete: false,
        owner: None,
        user: stream.owner.as_deref().map(str::to_owned),
        arguments: declaration.arguments,
        policies: declaration.policies,
        order_by_key: false,
        overload_wait_ms: kernel::limits::overload::wait_ms(&stream.settings.stored),
        deduplication_window_ms: kernel::api::deduplication::window_ms(&stream.settings.stored),
        ready: depth.ready,
        unacknowledged: 0,
        leased: 0,
        delayed: 0,
        bytes: depth.bytes,
        ready_bytes: depth.bytes,
        consumers: readers.map(|counts| *counts.get(&(scope.ctx.namespace, stream.name.to_string())).unwrap_or(&0)),
        idle_since_ms: None,
        traffic: None,
        dropped: BTreeMap::new(),
        in_rate: rates.incoming,
        out_rate: rates.outgoing,
    })
}
