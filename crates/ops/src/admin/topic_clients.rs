// SPDX-License-Identifier: Apache-2.0
//! The writers and readers of a topic, in every protocol.
//!
//! The trace already names the client of each publish and delivery, so this list costs a message nothing.
//! A subscriber gets copies through a binding, and is found by that binding.

use super::bindings::Ends;
use super::listing::Row;
use super::own_records::Wanted;
use super::trace::{StoredSpan, TraceActor, object_key};
use super::{Admin, ErrorKind, Query, Result, Right, topics};
use kernel::api::system;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

const WINDOW_MS: u64 = 15 * 60_000;
/// The partitions share this many spans, the newest first. Beyond each of these bounds, the answer is incomplete.
const SPANS_MAX: usize = 2_000;
const SEARCH_US_MAX: u64 = 500_000;
const BINDINGS_MAX: usize = 1_000;

/// The recent clients of a topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TopicClients {
    /// The client with the most records comes first.
    pub clients: Vec<TopicClient>,
    /// False if clients and records may be missing: the trace is off, has a gap, or has too many steps to read.
    pub is_complete: bool,
}

/// One client that writes or reads a topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TopicClient {
    /// True for a writer, and false for a reader.
    pub writes: bool,
    /// The client. Connections with the same name, user and address count as one client, which shows its newest id.
    pub by: TraceActor,
    /// The written or delivered records; null for a subscriber.
    pub records: Option<u64>,
    /// The newest step, in milliseconds since 1970; null for a subscriber.
    pub last_at_ms: Option<u64>,
}

impl Row for TopicClient {
    const PLURAL: &'static str = "clients";
    const KEY: &'static [&'static str] = &[];
}

impl Admin {
    /// As in the list of connections, only a monitoring user learns who the clients of other users are.
    pub async fn topic_clients(&self, namespace: &str, name: &str) -> Result<TopicClients> {
        let scope = self.enter(namespace)?;
        let topic = topics::find(&scope, name)?;
        self.host.store_trace().await;
        let since_ms = self.host.now().wall_ms.saturating_sub(WINDOW_MS);
        let mut is_complete = self.host.is_tracing() && self.gaps(since_ms).await?.is_empty();
        let deadline_us = self.host.now().mono_us + SEARCH_US_MAX;
        let sees_all = self.has(Right::Monitor);
        let mut found = BTreeMap::new();
        for place in topic.partitions.iter() {
            if self.host.now().mono_us > deadline_us {
                is_complete = false;
                break;
            }
            let mut spans_left = SPANS_MAX.div_ceil(topic.partitions.len());
            let collect = |mut span: StoredSpan| {
                self.hide_foreign(&scope, sees_all, &mut span.actor);
                add(&mut found, span);
                spans_left -= 1;
                if spans_left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            let key = object_key(scope.ctx.namespace, place.partition, name);
            let wanted = Wanted { topic: system::TRACE, key: &key, times_ms: since_ms as i64..=i64::MAX, before: None };
            is_complete &= self.walk_own(wanted, collect).await?.is_none();
        }
        let mut clients: Vec<_> = found.into_values().collect();
        clients.sort_by_key(|client| Reverse(client.records));
        let mut answer = TopicClients { clients, is_complete };
        self.add_subscribers(namespace, name, &mut answer).await?;
        Ok(answer)
    }

    async fn add_subscribers(&self, namespace: &str, topic: &str, answer: &mut TopicClients) -> Result<()> {
        let ends = Ends { source: Some(topic), destination: None };
        let page = match self.bindings(Some(namespace), ends, &Query { limit: BINDINGS_MAX, ..Query::default() }).await
        {
            // Most topics have no exchange, and a caller sees only the bindings that it may list.
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Forbidden) => return Ok(()),
            page => page?,
        };
        answer.is_complete &= page.next_after.is_none();
        for binding in page.rows {
            let Some(head) = self.owner_of_queue(&binding.destination) else { continue };
            let [protocol, client] = head.subscriber(&binding.destination).map(|text| Some(text.to_owned()));
            let by = TraceActor { protocol, client, ..TraceActor::default() };
            let is_same = |it: &TopicClient| !it.writes && it.by.protocol == by.protocol && it.by.client == by.client;
            if !answer.clients.iter().any(is_same) {
                answer.clients.push(TopicClient { writes: false, by, records: None, last_at_ms: None });
            }
        }
        Ok(())
    }
}

fn add(found: &mut BTreeMap<(bool, TraceActor), TopicClient>, span: StoredSpan) {
    let writes = span.event == "published";
    if !writes && span.event != "delivered" {
        return;
    }
    let key = (writes, TraceActor { connection: None, ..span.actor.clone() });
    let connection = span.actor.connection;
    let client = found.entry(key).or_insert(TopicClient { writes, by: span.actor, records: None, last_at_ms: None });
    for (_, count, at_us, _) in span.runs {
        *client.records.get_or_insert(0) += count;
        if client.last_at_ms < Some(at_us / 1_000) {
            client.last_at_ms = Some(at_us / 1_000);
            client.by.connection = connection;
        }
    }
}
