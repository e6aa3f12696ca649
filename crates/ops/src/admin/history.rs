// SPDX-License-Identifier: Apache-2.0
//! Charts and present rates.
//!
//! Owns: the shapes, and the rights check of each series. Must not know: how the series are sampled or stored.

use super::groups::{self, GroupName};
use super::peer_requests::{Answers, PeerRequest};
use super::scope::busy;
use super::{Admin, AdminError, Result, Right, queues, topics};
use crate::history::{Key, Kind, RANGE_MS_MAX, Series};
use kernel::auth::{Action, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The owner of some series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The clients of all nodes, with the backlog and the lag. Needs [`Right::Monitor`].
    Node,
    /// The clients of one node, with the backlog and the lag of the whole cluster. Needs [`Right::Monitor`].
    OneNode(u32),
    /// One protocol's clients on all nodes. Needs [`Right::Monitor`].
    Protocol(String),
    Topic {
        namespace: String,
        name: String,
    },
    /// A queue, or a stream. A stream has the series of a topic.
    Queue {
        namespace: String,
        name: String,
    },
    /// An empty `protocol` selects the only protocol that has a group of this name.
    Group {
        namespace: String,
        name: String,
        protocol: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryQuery {
    pub subject: Subject,
    /// Up to 15 minutes come in steps of 5 s, up to 25 hours in minutes, and up to 8 days in half hours.
    pub range_ms: u64,
}

/// The recent past of the cluster, a node, a protocol, a topic, a queue or a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct History {
    /// The time that one point covers.
    pub step_ms: u64,
    /// The end of the last point, in Unix milliseconds. A point of a minute or more may still be filling.
    pub end_ms: u64,
    /// Points by series, oldest first; null is a gap. `in`, `out`, `bytes_in` and `bytes_out` are means per second.
    /// `backlog`, `lag` and `connections` are the last levels. `publish_p99_ms` is that of the worst five seconds.
    pub series: BTreeMap<String, Vec<Option<f64>>>,
    /// The nodes that gave no answer. The series lack their clients.
    #[serde(default)]
    pub missing_nodes: Vec<u32>,
}

/// The series of one node's clients, in one protocol or in all.
#[derive(Serialize, Deserialize)]
pub(super) struct ReadClients {
    protocol: Option<String>,
    range_ms: u64,
}

/// The topics and queues with the most traffic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Busiest {
    /// The busiest object comes first. An object without traffic is absent.
    pub objects: Vec<BusyObject>,
}

/// A topic or a queue with its traffic of the last 15 seconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BusyObject {
    /// The kind of the object.
    pub kind: BusyKind,
    /// The namespace.
    pub namespace: String,
    /// The name. The object may have been deleted meanwhile.
    pub name: String,
    /// Arriving messages per second.
    pub in_rate: f64,
    /// Delivered messages per second.
    pub out_rate: f64,
}

/// The kind of a busy object. A stream is a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BusyKind {
    /// A topic or a stream.
    Topic,
    /// A queue.
    Queue,
}

impl Admin {
    /// Returns the series of a subject. Viewing an object shields its series from eviction for an hour.
    ///
    /// A group that reads a topic which the caller may not see shows only gaps.
    ///
    /// # Errors
    /// `NotFound` for an object that is missing or hidden from the caller. `Invalid` for a range of 0 or over 8 days.
    pub async fn history(&self, query: &HistoryQuery) -> Result<History> {
        self.require(Right::Manage)?;
        if !(1..=RANGE_MS_MAX).contains(&query.range_ms) {
            return Err(AdminError::invalid(format!("range_ms must be between 1 and {RANGE_MS_MAX}")));
        }
        let mut level = None;
        let mut is_hidden = false;
        let clients = |protocol: Option<&String>| ReadClients { protocol: protocol.cloned(), range_ms: query.range_ms };
        let key = match &query.subject {
            Subject::Node => return self.ask_all(&clients(None)).await.map(sum),
            Subject::Protocol(name) => return self.ask_all(&clients(Some(name))).await.map(sum),
            Subject::OneNode(id) => {
                self.require(Right::Monitor)?;
                return self.ask_one(*id, &clients(None)).await;
            }
            Subject::Topic { namespace, name } => {
                let topic = topics::find(&self.enter(namespace)?, name)?;
                Key::new(Kind::Topic, topic.namespace, topic.name.clone())
            }
            Subject::Queue { namespace, name } => {
                let scope = self.enter(namespace)?;
                let depth = queues::stats(&scope, name).await?.map(|stats| stats.depth);
                level = depth.map(|depth| (Series::Backlog, depth.ready + depth.leased + depth.held));
                let kind = level.map(|_| Kind::Queue).or_else(|| queues::stream(&scope, name).map(|_| Kind::Topic));
                Key::new(kind.ok_or_else(|| AdminError::not_found("queue", name))?, scope.ctx.namespace, name.as_str())
            }
            Subject::Group { namespace, name, protocol } => {
                let scope = self.enter(namespace)?;
                let group = GroupName { id: name, protocol: Some(protocol.as_str()).filter(|text| !text.is_empty()) };
                let (protocol, lag) = groups::whole_lag(&scope, group).await?;
                (level, is_hidden) = (lag.map(|lag| (Series::Lag, lag)), lag.is_none());
                Key::new(Kind::Group { protocol: protocol.into() }, scope.ctx.namespace, name.as_str())
            }
        };
        self.host.history().lock().pin(&key, level);
        let mut history = self.recorded(&key, query.range_ms);
        if is_hidden {
            history.series.values_mut().for_each(|points| points.fill(None));
        }
        Ok(history)
    }

    fn recorded(&self, key: &Key, range_ms: u64) -> History {
        let (step_ms, end_ms, series) = self.host.history().lock().read(key, self.host.now().wall_ms, range_ms);
        let series = series.into_iter().map(|(series, points)| (series.as_str().to_owned(), points)).collect();
        History { step_ms, end_ms, series, missing_nodes: Vec::new() }
    }

    /// Returns up to `limit` visible objects, by the sum of both rates. This method asks no shard.
    ///
    /// # Errors
    /// As for [`Admin::enter`].
    pub fn busiest(&self, namespace: Option<&str>, limit: usize) -> Result<Busiest> {
        let mut objects = Vec::new();
        for scope in self.enter_each(namespace)? {
            for (kind, recorded) in [(BusyKind::Topic, Kind::Topic), (BusyKind::Queue, Kind::Queue)] {
                for (name, rates) in busy(&scope, recorded) {
                    let resource = match kind {
                        BusyKind::Topic => Resource::Topic { namespace: scope.ctx.namespace, name: &name },
                        BusyKind::Queue => Resource::Queue { namespace: scope.ctx.namespace, name: &name },
                    };
                    if scope.ctx.allows(resource, Action::Describe) {
                        let namespace = scope.name.to_string();
                        let name = name.to_string();
                        objects.push(BusyObject {
                            kind,
                            namespace,
                            name,
                            in_rate: rates.incoming,
                            out_rate: rates.outgoing,
                        });
                    }
                }
            }
        }
        objects.sort_by(|one, other| (other.in_rate + other.out_rate).total_cmp(&(one.in_rate + one.out_rate)));
        objects.truncate(limit);
        Ok(Busiest { objects })
    }
}

impl PeerRequest for ReadClients {
    const NAME: &'static str = "history";
    type Answer = History;

    async fn answer(&self, admin: &Admin) -> Result<History> {
        admin.require(Right::Monitor)?;
        let key = match self.protocol.as_deref() {
            None => Key::node(),
            Some(name) if admin.host.protocols().contains(&name) => Key::protocol(name),
            Some(name) => return Err(AdminError::not_found("protocol", name)),
        };
        Ok(admin.recorded(&key, self.range_ms))
    }
}

/// Joins the nodes' series on the first node's axis. A point is a gap only if the point is a gap on every node.
fn sum(Answers { given, missing_nodes }: Answers<History>) -> History {
    let mut histories = given.into_iter();
    let mut sum = History { missing_nodes, ..histories.next().unwrap_or_default() };
    for other in histories {
        let shift = (sum.end_ms as i64 - other.end_ms as i64) / sum.step_ms.max(1) as i64;
        for (name, points) in &mut sum.series {
            let Some(theirs) = other.series.get(name) else { continue };
            let join: fn(f64, f64) -> f64 = match name.as_str() {
                // Every node records these two for the whole cluster.
                "backlog" | "lag" => |own, _| own,
                "publish_p99_ms" => f64::max,
                _ => |own, added| own + added,
            };
            for (at, point) in (shift..).zip(points) {
                // A node may be one sample ahead or behind. Its nearest point then stands in, or the sum would dip.
                let at = if shift.abs() == 1 { at.min(theirs.len() as i64 - 1).max(0) } else { at };
                let added = usize::try_from(at).ok().and_then(|at| *theirs.get(at)?);
                *point = point.iter().copied().chain(added).reduce(join);
            }
        }
    }
    sum
}
