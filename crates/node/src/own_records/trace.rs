// SPDX-License-Identifier: Apache-2.0
//! Harvests the trace of this node's shards every second, and stores the spans.
//!
//! Owns: the budget, the gaps, and the names that clients gave themselves. Must not know: how a shard collects spans.
//!
//! Invariant: each dropped step lies within a gap, which the next successful write stores.

use super::state::Clients;
use super::{FLUSH_TIME_MAX, record};
use crate::node::Node;
use kernel::api::lease::unscoped;
use kernel::ledger::queue::SettleReason;
use kernel::telemetry::refusal::cut;
use kernel::telemetry::trace::{BROKER, Event, Span};
use model::batch::NewRecord;
use model::shares::{Share, SharedLimit, UsageByOwner};
use ops::admin::trace::{GAP_KEY, StoredSpan, TraceActor, TraceGap, connection_key, object_key};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A node stores at most this much in each second. Spans beyond a user's share are dropped.
const SECOND_BYTES_MAX: SharedLimit = SharedLimit::new(256 * 1024 - GAP_BYTES);
/// The framing of a record and its further key, rounded up.
const RECORD_OVERHEAD_BYTES: u64 = 64;
/// This much stays free for a gap and the header of the batch.
const GAP_BYTES: u64 = 256;
/// A longer span becomes several records, so that the budget can cut the span.
const RECORD_RUNS_MAX: usize = 256;

pub(super) async fn run(node: Arc<Node>) {
    node.own_records.trace.progress.lock().await.harvested_ms = node.clock.now().wall_ms;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        store(node.clone()).await;
        let Clients { ids, ended } = &mut *node.own_records.trace.clients.lock();
        ended.swap(0, 1);
        for connection in std::mem::take(&mut ended[0]) {
            ids.remove(&connection);
        }
    }
}

/// Stores the newest steps now, and waits at most a second.
pub async fn flush(node: &Arc<Node>) {
    // A write that takes longer goes on by itself.
    let _ = tokio::time::timeout(FLUSH_TIME_MAX, node.runtime.spawn(store(node.clone()))).await;
}

async fn store(node: Arc<Node>) {
    let progress = &mut *node.own_records.trace.progress.lock().await;
    let Some(config) = node.own_records.config() else { return };
    let harvests: Vec<_> = node.shards.iter().filter_map(|mailbox| mailbox.harvest_trace(&node)).collect();
    let now = node.clock.now();
    let from_ms = std::mem::replace(&mut progress.harvested_ms, now.wall_ms);
    if std::mem::replace(&mut progress.second, now.mono_us / 1_000_000) != now.mono_us / 1_000_000 {
        progress.spent_bytes = UsageByOwner::new();
    }
    let is_under_pressure = harvests.iter().any(|harvest| harvest.is_under_pressure);
    let mut dropped_count: u64 = harvests.iter().map(|harvest| harvest.dropped_count).sum();
    let mut spans: Vec<Span> = harvests.into_iter().flat_map(|harvest| harvest.spans).collect();
    spans.retain(|span| !is_look(&node, span));
    // The traces that an operator has started get the budget first.
    spans.sort_by_key(|span| span.index.is_some() && !span.is_of_target);
    let mut records = Vec::new();
    let mut step_count = 0;
    let mut refused_users = BTreeSet::new();
    for (span, runs) in spans.iter().flat_map(|span| span.runs.chunks(RECORD_RUNS_MAX).map(move |runs| (span, runs))) {
        let user = span.principal.as_ref().and_then(|principal| principal.owner());
        let mut has_capacity = !is_under_pressure && !refused_users.contains(&user);
        if has_capacity {
            let record = span_record(&node, config.node_id, now.wall_ms, span, runs);
            let parts = record.key.iter().chain(&record.value);
            let bytes = parts.map(|part| part.len() as u64).sum::<u64>() + RECORD_OVERHEAD_BYTES;
            let fits = |usage| SECOND_BYTES_MAX.fits(Share::USER, usage, bytes);
            has_capacity = progress.spent_bytes.add_if(user.cloned(), bytes, fits);
            if has_capacity {
                records.push(record);
            } else {
                refused_users.insert(user);
            }
        }
        *(if has_capacity { &mut step_count } else { &mut dropped_count }) += runs.len() as u64;
    }
    let mark = |gap: &mut Option<TraceGap>, count| {
        if count > 0 {
            node.metrics.trace_dropped.add(count);
            gap.get_or_insert(TraceGap { from_ms, until_ms: 0, node: config.node_id }).until_ms = now.wall_ms;
        }
    };
    mark(&mut progress.gap, dropped_count);
    records.extend(progress.gap.iter().map(|gap| record(gap.until_ms, (GAP_KEY.to_owned(), None), gap)));
    if is_under_pressure || records.is_empty() {
        return;
    }
    if config.trace.append(&node, &records).await {
        progress.gap = None;
    } else {
        mark(&mut progress.gap, step_count);
    }
}

/// True if an operator or the broker itself has only looked at a topic. The audit log has the operator's looks.
fn is_look(node: &Node, span: &Span) -> bool {
    (span.event, &span.group, span.index.is_some()) == (Event::Delivered, &None, true)
        && match &span.principal {
            Some(principal) => principal.requester().protocol == Some("http"),
            None => !node.own_records.trace.clients.lock().ids.contains_key(&span.connection),
        }
}

fn span_record(
    node: &Node,
    node_id: u32,
    now_ms: u64,
    span: &Span,
    runs: &[kernel::telemetry::trace::Run],
) -> NewRecord {
    let who = span.principal.as_ref().map(|principal| principal.requester()).unwrap_or_default();
    let named = node.own_records.trace.clients.lock().ids.get(&span.connection).map(|id| id.to_string());
    let names_queue = matches!(span.event, Event::Routed | Event::CopyDelivered);
    let actor = TraceActor {
        protocol: who.protocol.map(str::to_owned),
        user: who.user.map(str::to_owned),
        client: named.or_else(|| span.principal.as_ref()?.client_id().map(cut)),
        address: who.address.map(|address| address.to_string()),
        connection: (span.connection != BROKER && !span.connection.is_internal()).then_some(span.connection.0),
        group: span.group.as_deref().filter(|_| !names_queue).map(|group| unscoped(group).0.to_owned()),
        queue: span.group.as_deref().filter(|_| names_queue).map(str::to_owned),
    };
    let runs = runs
        .iter()
        .map(|run| (run.offsets.start, run.offsets.end - run.offsets.start, run.at_us, run.message_id.clone()));
    let event = word(span.event).to_owned();
    let name = span.name.to_string();
    let stored = StoredSpan { actor, event, name, partition: span.index, node: node_id, runs: runs.collect() };
    let keys = (
        object_key(span.namespace, span.partition, &span.name),
        span.is_of_target.then(|| connection_key(span.connection)),
    );
    record(now_ms, keys, &stored)
}

fn word(event: Event) -> &'static str {
    match event {
        Event::Published => "published",
        Event::Routed => "routed",
        Event::Delivered | Event::CopyDelivered => "delivered",
        Event::Acknowledged => "acknowledged",
        Event::Released => "released",
        Event::Rejected => "rejected",
        Event::Removed(SettleReason::Expired) => "expired",
        Event::Removed(SettleReason::Purged) => "purged",
        Event::Removed(SettleReason::Failed) => "exhausted",
        Event::Removed(_) => "dropped",
        Event::Duplicate => "duplicate",
    }
}
