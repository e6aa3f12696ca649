// SPDX-License-Identifier: Apache-2.0
//! The trace: who published, got and settled a message, and the traces that operators start.
//!
//! Owns: the stored form of a span and of a gap, their keys, and what a caller may learn from a span.
//! Must not know: how shards collect spans (`kernel::telemetry::trace`), or how the node stores them.
//!
//! A running trace is a setting of its namespace, so the trace reaches every node and survives a restart.

use super::listing::Row;
use super::own_records::Wanted;
use super::{Admin, AdminError, Result, Right, Scope, queues, registry, topics};
use kernel::api::system;
use kernel::auth::{Action, Principal, Resource};
use kernel::telemetry::trace::Target;
use model::shares::{SharedLimit, Usage};
use model::{ConnectionId, NamespaceId, PartitionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

/// The key of every stored [`TraceGap`].
pub const GAP_KEY: &str = "gap";
const DURATION_MS_DEFAULT: u64 = 10 * 60_000;
const DURATION_MS_MAX: u64 = 60 * 60_000;
/// A namespace runs at most this many traces. A further start is a conflict.
const RUNNING_MAX: SharedLimit = SharedLimit::new(16);
/// An answer names only the newest gaps.
const GAPS_MAX: usize = 20;
/// Gaps with a shorter pause between them are one gap.
const GAP_PAUSE_MS: u64 = 100;

/// The key of a partition's or a queue's spans. The ids of volatile queues repeat after a restart.
pub fn object_key(namespace: NamespaceId, partition: PartitionId, name: &str) -> String {
    format!("{namespace}:{partition}:{name}")
}

/// A further key of the spans of a traced connection.
pub fn connection_key(connection: ConnectionId) -> String {
    format!("connection:{connection}")
}

/// The stored form of what one client did to one partition or queue within a second.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredSpan {
    #[serde(flatten)]
    pub actor: TraceActor,
    pub event: String,
    pub name: String,
    /// `None` for a queue.
    pub partition: Option<u32>,
    pub node: u32,
    /// The first offset, the number of offsets, the time in microseconds since 1970, and the message id.
    pub runs: Vec<(u64, u64, u64, Option<String>)>,
}

/// The client behind a step. All fields but `queue` are null for a step of the broker itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct TraceActor {
    /// The client's protocol.
    pub protocol: Option<String>,
    /// The user. Only that user and users with the tag `monitoring` see this field and the next three fields.
    pub user: Option<String>,
    /// The name that the client gave itself.
    pub client: Option<String>,
    /// The client's address.
    pub address: Option<String>,
    /// The id of the client's connection.
    pub connection: Option<u64>,
    /// The group, if the request names a group and the caller may see that group.
    pub group: Option<String>,
    /// The bound queue that took or delivered a copy of a topic's record, if the caller may see that queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
}

/// One step of one or more consecutive messages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TraceStep {
    /// Milliseconds since 1970. The steps of a topic are exact to a second.
    pub at_ms: u64,
    /// `published`, `delivered`, `acknowledged`, `released`, `rejected`, `expired`, `purged`, `exhausted`, `dropped`,
    /// `duplicate` or `routed`.
    pub event: String,
    /// The topic or the queue.
    pub name: String,
    /// The partition's index; null for a queue.
    pub partition: Option<u32>,
    /// The first offset.
    pub offset: u64,
    /// The number of offsets. 0 for a `duplicate` of a message whose offset the broker has not kept.
    pub count: u64,
    /// The id of a queue's message, for its publish and its deliveries.
    pub message_id: Option<String>,
    /// The node that owned the shard.
    pub node: u32,
    /// The client.
    pub by: TraceActor,
}

/// A period in which a node dropped steps.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TraceGap {
    /// The start, in milliseconds since 1970.
    pub from_ms: u64,
    /// The end, in milliseconds since 1970.
    pub until_ms: u64,
    /// The node.
    pub node: u32,
}

/// The steps of one message, or the newest steps of a partition, a queue or a connection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Trace {
    /// The steps, oldest first.
    pub steps: Vec<TraceStep>,
    /// The newest periods in which steps may be missing, oldest first.
    pub gaps: Vec<TraceGap>,
    /// False if the limit or the time of the search left older steps out.
    pub is_complete: bool,
    /// False if the setting `trace.enabled` is off on the answering node.
    pub is_enabled: bool,
    /// The end of the running trace of this queue or connection, in milliseconds since 1970.
    pub running_until_ms: Option<u64>,
}

/// A trace that an operator has started.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunningTrace {
    /// The namespace.
    pub namespace: String,
    /// The traced queue.
    pub queue: Option<String>,
    /// The id of the traced connection.
    pub connection: Option<u64>,
    /// The end, in milliseconds since 1970.
    pub until_ms: u64,
}

impl Row for RunningTrace {
    const PLURAL: &'static str = "traces";
    const KEY: &'static [&'static str] = &[];
}

/// The running traces.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunningTraces {
    /// The traces that the caller may read.
    pub traces: Vec<RunningTrace>,
}

/// Starts a trace, or moves the end of a running trace.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTrace {
    /// The trace ends after this time, at most an hour. The default is 10 minutes.
    pub duration_ms: Option<u64>,
}

/// The subject of a request.
#[derive(Clone, Copy, Debug)]
pub enum Traced<'a> {
    Partition { namespace: &'a str, topic: &'a str, partition: u32 },
    Queue { namespace: &'a str, name: &'a str },
    Connection(u64),
}

impl Admin {
    /// Returns the steps of the message at `offset`, or without an offset the newest `limit` steps.
    ///
    /// # Errors
    /// `NotFound` or `Forbidden` without the right to read the object. A connection needs an administrator.
    pub async fn trace(&self, subject: Traced<'_>, offset: Option<u64>, limit: usize) -> Result<Trace> {
        let (scope, key, target) = match subject {
            Traced::Partition { namespace, topic, partition } => {
                let scope = self.enter(namespace)?;
                let place = topics::placement(&*topics::find(&scope, topic)?, partition)?;
                if !scope.ctx.may_topic(topic, Action::Browse) {
                    return Err(super::error::denied("read"));
                }
                let key = object_key(scope.ctx.namespace, place.partition, topic);
                (Some(scope), key, None)
            }
            Traced::Queue { namespace, name } => {
                let scope = self.enter(namespace)?;
                let key = object_key(scope.ctx.namespace, permitted_queue(&scope, name, Action::Browse).await?, name);
                (Some(scope), key, Some((Some(namespace), Target::Queue(name.into()))))
            }
            Traced::Connection(id) => {
                self.require(Right::Administer)?;
                (None, connection_key(ConnectionId(id)), Some((None, Target::Connection(ConnectionId(id)))))
            }
        };
        self.host.store_trace().await;
        let (mut steps, is_complete) = self.steps(&key, offset, limit).await?;
        if let Some(scope) = &scope {
            let sees_all = self.has(Right::Monitor);
            steps.iter_mut().for_each(|step| self.hide_foreign(scope, sees_all, &mut step.by));
        }
        // Without the publish, any gap may have hidden a step.
        let first = steps.first().filter(|first| offset.is_none() || first.event == "published");
        let gaps = self.gaps(first.map_or(0, |first| first.at_ms)).await?;
        let running = target.and_then(|(namespace, target)| self.running(namespace, &target).pop());
        let is_enabled = self.host.is_tracing();
        let running_until_ms = running.map(|(_, until_ms)| until_ms);
        Ok(Trace { steps, gaps, is_complete, is_enabled, running_until_ms })
    }

    /// Lists the running traces of the queues that the caller may read. An administrator also sees connections.
    pub fn traces(&self, namespace: Option<&str>) -> Result<RunningTraces> {
        let now_ms = self.host.now().wall_ms;
        let mut traces = Vec::new();
        for scope in self.enter_each(namespace)? {
            for (target, until_ms) in Target::all(&scope.namespace.settings).filter(|(_, end)| now_ms < *end) {
                let is_visible = match &target {
                    Target::Queue(name) => scope.ctx.allows(queue(&scope, name), Action::Browse),
                    Target::Connection(_) => self.has(Right::Administer),
                };
                if is_visible {
                    traces.push(row(&scope.name, &target, until_ms));
                }
            }
        }
        Ok(RunningTraces { traces })
    }

    /// Traces a queue or a connection for a while. The rights are those of [`Admin::trace`].
    ///
    /// # Errors
    /// `Invalid` for a topic or a wrong duration. `Conflict` if the trace is off or the namespace runs too many traces.
    pub async fn start_trace(&self, subject: Traced<'_>, new: NewTrace) -> Result<RunningTrace> {
        let (namespace, target) = self.target(subject).await?;
        let namespace = match (namespace, &target) {
            (None, Target::Connection(connection)) => self.connection(connection.0).await?.namespace,
            (namespace, _) => namespace.unwrap_or_default().to_owned(),
        };
        let duration_ms @ 1..=DURATION_MS_MAX = new.duration_ms.unwrap_or(DURATION_MS_DEFAULT) else {
            return Err(AdminError::invalid("the duration of a trace is at most one hour"));
        };
        if !self.host.is_tracing() {
            return Err(AdminError::conflict("the setting trace.enabled is off"));
        }
        let until_ms = self.host.now().wall_ms + duration_ms;
        self.set_trace(&namespace, &target, Some(until_ms)).await?;
        Ok(row(&namespace, &target, until_ms))
    }

    /// Ends a trace. Its steps stay.
    ///
    /// # Errors
    /// `NotFound` if no such trace runs.
    pub async fn stop_trace(&self, subject: Traced<'_>) -> Result<()> {
        let (namespace, target) = self.target(subject).await?;
        let Some((namespace, _)) = self.running(namespace, &target).pop() else {
            return Err(AdminError::not_found("trace of", &words(&target)));
        };
        self.set_trace(&namespace, &target, None).await
    }

    /// Checks the right to trace the subject. Returns the namespace of a queue, and the target.
    async fn target<'a>(&self, subject: Traced<'a>) -> Result<(Option<&'a str>, Target)> {
        match subject {
            Traced::Partition { .. } => Err(AdminError::invalid("every topic is traced all the time")),
            Traced::Queue { namespace, name } => {
                permitted_queue(&self.enter(namespace)?, name, Action::Read).await?;
                Ok((Some(namespace), Target::Queue(name.into())))
            }
            Traced::Connection(id) => {
                self.require(Right::Administer).map(|_| (None, Target::Connection(ConnectionId(id))))
            }
        }
    }

    /// The namespaces that trace `target` now, each with the end of the trace.
    fn running(&self, only: Option<&str>, target: &Target) -> Vec<(String, u64)> {
        let catalog = self.host.catalog();
        let now_ms = self.host.now().wall_ms;
        let setting = target.setting();
        let all = catalog.access.namespaces().filter(|(name, _)| only.is_none_or(|only| only == &***name));
        let ends = all.filter_map(|(name, row)| Some((name.to_string(), row.settings.get(&setting)?.parse().ok()?)));
        ends.filter(|(_, until_ms)| now_ms < *until_ms).collect()
    }

    async fn set_trace(&self, namespace: &str, target: &Target, until_ms: Option<u64>) -> Result<()> {
        let now_ms = self.host.now().wall_ms;
        // A trace stores no owner, so a user holds the traces that it could have started, and that it can also stop.
        let scope = if self.has(Right::Administer) { None } else { Some(self.enter(namespace)?) };
        let is_own = |target: &Target| match (target, &scope) {
            (Target::Queue(name), Some(scope)) => scope.ctx.allows(queue(scope, name), Action::Read),
            _ => false,
        };
        let edit = |settings: &mut kernel::auth::entries::Settings| {
            let ended: Vec<_> =
                Target::all(settings).filter(|(other, end)| *end <= now_ms || other == target).collect();
            for (target, _) in ended {
                settings.remove(&target.setting());
            }
            if let Some(until_ms) = until_ms {
                let usage = Usage::count(Target::all(settings).map(|(other, _)| is_own(&other)), true);
                RUNNING_MAX.check(usage, "traces of a namespace").map_err(AdminError::conflict)?;
                settings.insert(target.setting(), until_ms.to_string().into());
            }
            Ok(())
        };
        // Unchecked: `target` has checked the caller's right, and the edit touches only the traces.
        registry::update_namespace(&*self.host, &Principal::System, namespace, edit).await?;
        let change = if until_ms.is_some() { "started a trace" } else { "stopped a trace" };
        self.trusted(namespace).requester().changed(words(target), change);
        Ok(())
    }

    /// Returns the steps in their order, and whether the search has reached its natural end.
    async fn steps(&self, key: &str, offset: Option<u64>, limit: usize) -> Result<(Vec<TraceStep>, bool)> {
        let mut steps = Vec::new();
        let mut published_us = None;
        let mut is_complete = false;
        let collect = |span: StoredSpan| {
            let StoredSpan { actor, event, name, partition, node, runs } = span;
            // The spans of one second have no order, so the search goes a little beyond the publish.
            if published_us.is_some_and(|at_us: u64| runs.iter().all(|run| run.2 + 5_000_000 < at_us)) {
                is_complete = true;
                return ControlFlow::Break(());
            }
            for (first, count, at_us, message_id) in runs {
                let (offset, count) = match offset {
                    Some(offset) if offset.checked_sub(first).is_some_and(|within| within < count) => {
                        published_us = published_us.or((event == "published").then_some(at_us));
                        (offset, 1)
                    }
                    Some(_) => continue,
                    None => (first, count),
                };
                let at_ms = at_us / 1_000;
                let event = event.clone();
                let name = name.clone();
                let by = actor.clone();
                steps.push((at_us, TraceStep { at_ms, event, name, partition, offset, count, message_id, node, by }));
            }
            if steps.len() < 2 * limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let wanted = Wanted { topic: system::TRACE, key, times_ms: 0..=i64::MAX, before: None };
        let is_exhausted = self.walk_own(wanted, collect).await?.is_none();
        // A joined delivery may have begun before the publish of this message.
        let earliest_us = published_us.unwrap_or(0);
        steps.sort_by_key(|(at_us, step)| (earliest_us.max(*at_us), step.event != "published", *at_us));
        let surplus = steps.len().saturating_sub(limit);
        let timed = |(_, step): (u64, TraceStep)| TraceStep { at_ms: step.at_ms.max(earliest_us / 1_000), ..step };
        Ok((steps.into_iter().skip(surplus).map(timed).collect(), (is_complete || is_exhausted) && surplus == 0))
    }

    pub(super) async fn gaps(&self, since_ms: u64) -> Result<Vec<TraceGap>> {
        let mut gaps: Vec<TraceGap> = Vec::new();
        let collect = |gap: TraceGap| {
            let later = gaps.iter().rposition(|later| later.node == gap.node);
            match later.filter(|at| gaps[*at].from_ms <= gap.until_ms + GAP_PAUSE_MS) {
                Some(at) => gaps[at].from_ms = gap.from_ms.min(gaps[at].from_ms),
                None if gaps.len() == GAPS_MAX => return ControlFlow::Break(()),
                None => gaps.push(gap),
            }
            ControlFlow::Continue(())
        };
        let times_ms = since_ms as i64..=i64::MAX;
        self.walk_own(Wanted { topic: system::TRACE, key: GAP_KEY, times_ms, before: None }, collect).await?;
        gaps.reverse();
        Ok(gaps)
    }

    /// Applies the rules of the lists of connections and groups.
    pub(super) fn hide_foreign(&self, scope: &Scope, sees_all: bool, by: &mut TraceActor) {
        by.queue.take_if(|name| !scope.ctx.allows(queue(scope, name), Action::Describe));
        by.group.take_if(|group| !scope.ctx.allows_group(group, Action::Describe));
        if !sees_all && by.user.as_deref() != Some(&*self.user) {
            (by.user, by.client, by.address, by.connection) = (None, None, None, None);
        }
    }
}

fn queue<'a>(scope: &Scope, name: &'a str) -> Resource<'a> {
    Resource::Queue { namespace: scope.ctx.namespace, name }
}

async fn permitted_queue(scope: &Scope, name: &str, action: Action) -> Result<PartitionId> {
    if !scope.ctx.may(queue(scope, name), action) {
        return Err(AdminError::forbidden("the user has no permission to read this queue"));
    }
    Ok(queues::stats(scope, name).await?.ok_or_else(|| AdminError::not_found("queue", name))?.queue.id)
}

fn words(target: &Target) -> String {
    match target {
        Target::Queue(name) => format!("queue {name}"),
        Target::Connection(connection) => format!("connection {connection}"),
    }
}

fn row(namespace: &str, target: &Target, until_ms: u64) -> RunningTrace {
    let (queue, connection) = match target {
        Target::Queue(name) => (Some(name.to_string()), None),
        Target::Connection(connection_id) => (None, Some(connection_id.0)),
    };
    RunningTrace { namespace: namespace.to_owned(), queue, connection, until_ms }
}
