// SPDX-License-Identifier: Apache-2.0
//! Counts the offsets of RocketMQ's topics and groups for `/metrics`.
//!
//! Owns: the choice of series. A topic counts if RocketMQ created the topic or a RocketMQ group reads the topic.
//! Must not know: the names of the metrics.

use super::census::{self, Census, Flow, Reader, Role};
use super::runner::Runner;
use crate::exporter::{COUNT_TIME_MAX, Cache, Counted, Exporter, Scrape};
use head_rocketmq::clients::Selection;
use head_rocketmq::progress::Position;
use head_rocketmq::topics::{self, DEAD_LETTER_PREFIX, RETRY_PREFIX};
use head_rocketmq::{Broker, Error};
use kernel::Ctx;
use kernel::auth::Principal;
use model::{ConnectionId, NamespaceId};
use ops::admin::host::{Host, Pending};
use std::collections::BTreeMap;
use std::fmt;
use tokio::time::timeout;

/// Positions by group, and then by queue.
type Readers = BTreeMap<String, BTreeMap<u32, Position>>;

pub struct CensusExporter {
    runner: Runner,
    /// A failed count stores `None`, because no metric could tell the age of the previous census.
    cache: Cache<Option<Census>>,
}

impl CensusExporter {
    pub fn new(runner: Runner) -> CensusExporter {
        CensusExporter { runner, cache: Cache::default() }
    }

    /// Counts the default namespace, and derives the rates from the previous census.
    async fn census(&self, host: &dyn Host, series_max: usize) -> Option<Census> {
        // Unchecked: the metrics cover all groups, and `/metrics` has asked for its own right.
        let ctx = Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, connection: ConnectionId(0) };
        let counting = self.runner.run(host, &ctx, move |broker| count(broker, series_max));
        let mut census = timeout(COUNT_TIME_MAX, counting).await.ok()?.ok()?;
        if let Some(Counted { stats, age }) = self.cache.latest()
            && let Some(earlier) = &*stats
        {
            census.compare(earlier, age);
        }
        Some(census)
    }
}

impl Exporter for CensusExporter {
    fn text<'a>(&'a self, scrape: &'a Scrape<'a>) -> Pending<'a, Result<String, fmt::Error>> {
        Box::pin(async {
            let Some(host) = scrape.host else { return census::text(None) };
            let counted = self.cache.refresh(async { Some(self.census(&**host, scrape.series_max).await) }).await;
            census::text(counted.as_ref().and_then(|counted| Option::as_ref(&counted.stats)))
        })
    }
}

/// Counts at most `series_max` topics, and as many pairs of group and topic.
async fn count(broker: Broker, series_max: usize) -> Result<Census, Error> {
    let mut by_topic = BTreeMap::<String, Readers>::new();
    for ((group, topic), queues) in broker.positions(None, None).await? {
        by_topic.entry(topic).or_default().insert(group, queues);
    }
    let mut chosen = broker.topics();
    chosen.retain(|topic| topic.stored.settings().is_indexed || by_topic.contains_key(topic.name()));
    // At the limit, the applications' own topics come first.
    chosen.sort_by_key(|topic| topic.name().starts_with('%'));
    chosen.truncate(series_max);
    let mut census =
        Census { cluster: broker.settings.cluster_name, broker: broker.settings.broker_name, ..Census::default() };
    for topic in chosen {
        let spans = match broker.spans(&topic).await {
            Err(Error::NoTopic(_)) => continue,
            spans => spans?,
        };
        let name = topic.name();
        let mut readers = by_topic.remove(topic.name()).unwrap_or_default();
        let (role, owner) = role_and_owner(name);
        if let Some(owner) = owner {
            readers.entry(owner.to_owned()).or_default();
        }
        readers.retain(|group, _| topics::is_spelled_right(group));
        let flow = |offset| Flow { role: role.clone(), offset, per_second: 0.0 };
        census.topics.insert(name.to_owned(), flow(spans.iter().map(|span| span.end).sum()));
        for (group, queues) in readers.into_iter().take(series_max - census.readers.len()) {
            // A client may commit any number.
            let offset = queues.values().map(|at| at.progress()).fold(0, u64::saturating_add);
            let reader = Reader { flow: flow(offset), lag: broker.lag(&topic, &spans, &queues) };
            census.groups.entry(group.clone()).or_default();
            census.readers.insert((group, name.to_owned()), reader);
        }
    }
    for (group, consumer) in broker.clients(Selection::All).await?.iter().flat_map(|client| &client.consumers) {
        if let Some(members) = census.groups.get_mut(group) {
            members.count += 1;
            members.is_broadcast |= consumer.is_broadcast;
        }
    }
    Ok(census)
}

fn role_and_owner(topic: &str) -> (Role, Option<&str>) {
    match (topic.strip_prefix(RETRY_PREFIX), topic.strip_prefix(DEAD_LETTER_PREFIX)) {
        (Some(group), _) => (Role::Retries, Some(group)),
        (_, Some(group)) => (Role::DeadLetters { group: group.to_owned() }, Some(group)),
        _ => (Role::Plain, None),
    }
}
