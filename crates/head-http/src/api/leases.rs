// SPDX-License-Identifier: Apache-2.0
//! Receives messages for a time, and ends or extends that time, on a queue or in a group of a topic.
//!
//! The head keeps no state: the kernel's leases outlive the connection, and a receipt names its partition.
//! Invariant: a poll that has waited delivers nothing unless its user still has the rights.

use super::names::find_topic;
use super::query::Query;
use crate::errors::{Kind, Refusal};
use crate::message::JSON_TYPE;
use crate::record::{Delivery, json_line};
use crate::sqs::queue::Queue;
use crate::{Call, Request, Response, receipt};
use contract::tasks::TopicView;
use kernel::api::lease::{
    self, Acquire, Acquired, LeaseError, Leased, Receipt, ReceiptError, Resolution, Resolve, Source, Start,
};
use kernel::api::queue::QueueError;
use kernel::auth::{Action, Resource};
use kernel::{Command, Ctx, Reply};
use model::ShardId;
use model::batch::Record;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Keeps the ledgers of these groups apart from the ledgers of another protocol's group of the same name.
pub const SCOPE: &str = "web";

const COUNT_MAX: usize = 1000;
/// Below the minute after which proxies and clients tend to give up.
const WAIT_S_MAX: u64 = 50;
const INVISIBLE_S_MAX: u64 = 12 * 3600;
const USUAL_INVISIBLE_MS: u64 = 30_000;
/// The size of the records in one response. The first record may be larger.
const BYTES_MAX: u32 = 1024 * 1024;
/// Room for [`COUNT_MAX`] receipts, each on a line of its own. The bound also limits the memory for parsing.
const RECEIPTS_BYTES_MAX: usize = 64 * COUNT_MAX;

/// The part of a path that says where the leases are.
pub(super) enum LeasePath {
    Queue(Arc<str>),
    Group { topic: Arc<str>, group: Arc<str> },
}

#[derive(Clone, Copy)]
pub(super) enum Verb {
    Ack,
    Extend,
    Release,
}

/// A [`LeasePath`] that exists.
enum Found {
    Queue(Box<Queue>),
    Topic(TopicView),
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Receipts {
    receipts: Vec<String>,
}

impl Verb {
    pub fn named(name: &str) -> Option<Verb> {
        [Verb::Ack, Verb::Extend, Verb::Release].into_iter().find(|verb| verb.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Verb::Ack => "ack",
            Verb::Extend => "extend",
            Verb::Release => "release",
        }
    }
}

impl LeasePath {
    fn check_rights(&self, ctx: &Ctx) -> Result<(), Refusal> {
        let (kind, name) = match self {
            LeasePath::Queue(name) if !ctx.may(Resource::Queue { namespace: ctx.namespace, name }, Action::Read) => {
                ("queue", name)
            }
            LeasePath::Group { group, .. } if !ctx.may_group(group, Action::Read) => ("group", group),
            LeasePath::Group { topic, .. } if !ctx.may_topic(topic, Action::Read) => ("topic", topic),
            _ => return Ok(()),
        };
        Err(Refusal::lacks("read", format_args!("{kind} {name}")))
    }

    async fn find(&self, call: &Call) -> Result<Found, Refusal> {
        self.check_rights(&call.ctx)?;
        let name = match self {
            LeasePath::Queue(name) => name,
            LeasePath::Group { topic, .. } => return find_topic(call, topic, Action::Read).map(Found::Topic),
        };
        match Queue::find(call, name).await {
            Err(QueueError::NoQueue) => Err(Refusal::missing(format_args!("queue {name}"))),
            found => Ok(Found::Queue(Box::new(found?))),
        }
    }

    fn group(&self) -> Arc<str> {
        match self {
            LeasePath::Queue(_) => lease::QUEUE_GROUP.into(),
            LeasePath::Group { group, .. } => lease::scoped(group, SCOPE),
        }
    }
}

pub(super) async fn receive(call: &Call, place: &LeasePath, request: &Request) -> Result<Response, Refusal> {
    let known = ["count", "wait_s", "invisible_s", "from"];
    let query = Query::of(request, if matches!(place, LeasePath::Queue(_)) { &known[..3] } else { &known })?;
    let start = match query.text("from") {
        None | Some("start") => Start::First,
        Some("end") => Start::End,
        Some(_) => return Err(Kind::Malformed.because("from must be start or end")),
    };
    let records_max = query.number("count", 1..=COUNT_MAX as u64)?.unwrap_or(1) as u32;
    let wait_ms = query.time_ms("wait_s", 0..=WAIT_S_MAX)?.unwrap_or(0);
    let invisible_ms = query.time_ms("invisible_s", 1..=INVISIBLE_S_MAX)?;
    let found = place.find(call).await?;
    let (rules, topic) = match found {
        Found::Queue(queue) => (queue.acquire_request(call), None),
        Found::Topic(topic) => (Acquire::plain(place.group(), Vec::new(), USUAL_INVISIBLE_MS), Some(topic)),
    };
    let lease_ms = invisible_ms.unwrap_or(rules.lease_ms);
    let bytes_max = call.answer_bytes_max(BYTES_MAX);
    let acquire = Acquire { start, records_max, bytes_max, lease_ms, wait_ms, poll: call.unique_number(), ..rules };
    let acquired = poll(call, topic.as_ref(), acquire).await?;
    let renewed = contract::login::renew(&call.ctx, &call.catalog().access)?;
    place.check_rights(&renewed)?;
    let lines: Option<Vec<String>> = acquired.records.iter().map(|leased| to_json(leased, topic.is_some())).collect();
    let body = format!("{{\"messages\":[{}]}}\n", lines.ok_or(LeaseError::Unreadable)?.join(",\n"));
    call.memory.spend(body.len());
    Ok(Response::new(200, JSON_TYPE, body))
}

/// Without a topic, `acquire` names a queue.
async fn poll(call: &Call, topic: Option<&TopicView>, acquire: Acquire) -> Result<Acquired, Refusal> {
    let acquired = match topic {
        None => {
            let Reply::Acquired(acquired) = call.ask(call.home_shard(), Command::Acquire(Box::new(acquire))).await
            else {
                return Err(Refusal::unexpected());
            };
            acquired
        }
        Some(topic) => {
            // The poll has a list of the partitions here, and another one in the shards.
            let places = topic.partitions(call.working_set(), 4 * size_of::<Source>())?;
            // A poll drains its first partition first, so each poll begins at another one.
            let mut partitions: Vec<_> = places.iter().map(|at| (at.shard, at.partition)).collect();
            partitions.rotate_left(model::partitioner::place_of(&call.random(), places.len()));
            let first_shard = partitions.first().map_or(0, |(shard, _)| shard.0);
            partitions.sort_by_key(|(shard, _)| shard.0.wrapping_sub(first_shard));
            call.poll(acquire, partitions, std::future::pending()).await
        }
    };
    Ok(call.empty_after_take_over(acquired)?)
}

fn to_json(leased: &Leased, is_topic: bool) -> Option<String> {
    Some(json_line(&Delivery {
        receipt: Some(receipt::write(leased.receipt)),
        deliveries: Some(leased.deliveries),
        partition: is_topic.then_some(leased.index),
        offset: is_topic.then_some(leased.receipt.offset.0),
        ..Delivery::of(&Record::of(&leased.record, leased.timestamp_ms)?, leased.origin)
    }))
}

/// Answers with one word for each receipt, in order.
pub(super) async fn resolve(
    call: &Call,
    place: &LeasePath,
    verb: Verb,
    request: &Request,
) -> Result<Response, Refusal> {
    let known: &[&str] = match verb {
        Verb::Ack => &["receipt"],
        Verb::Extend => &["receipt", "invisible_s"],
        Verb::Release => &["receipt", "delay_s"],
    };
    let query = Query::of(request, known)?;
    let lease_ms = query.time_ms("invisible_s", 1..=INVISIBLE_S_MAX)?.unwrap_or(USUAL_INVISIBLE_MS);
    let delay_ms = query.time_ms("delay_s", 0..=INVISIBLE_S_MAX)?.unwrap_or(0);
    let how = match verb {
        Verb::Ack => Resolution::AckLate,
        Verb::Extend => Resolution::Extend { lease_ms },
        Verb::Release => Resolution::Release { delay_ms, counts: true },
    };
    let receipts = receipts(request, &query)?;
    let shards: BTreeMap<_, _> = match place.find(call).await? {
        Found::Queue(queue) => [(queue.stats.queue.id, call.home_shard())].into(),
        Found::Topic(topic) => {
            // The working set follows the size of the request, and not the width of the topic.
            let named: BTreeSet<_> = receipts.iter().flatten().map(|receipt| receipt.partition).collect();
            let places = topic.partitions(call.working_set(), 0)?.iter().filter(|at| named.contains(&at.partition));
            places.map(|at| (at.partition, at.shard)).collect()
        }
    };
    let mut by_shard: BTreeMap<ShardId, (Vec<usize>, Vec<Receipt>)> = BTreeMap::new();
    for (position, receipt) in receipts.iter().enumerate().filter_map(|(at, receipt)| Some((at, (*receipt)?))) {
        if let Some(shard) = shards.get(&receipt.partition) {
            let (positions, own) = by_shard.entry(*shard).or_default();
            positions.push(position);
            own.push(receipt);
        }
    }
    drop(shards);
    let ask = |(shard, (positions, own))| {
        (positions, call.ask(shard, Command::Resolve(Box::new(Resolve::each(place.group(), own, how.clone())))))
    };
    let asks: Vec<(Vec<usize>, _)> = by_shard.into_iter().map(ask).collect();
    let is_spread = asks.len() > 1;
    let mut results = vec!["invalid"; receipts.len()];
    for (positions, asked) in asks {
        let Reply::Resolved(resolved) = asked.await else { return Err(Refusal::unexpected()) };
        let resolved = match resolved {
            // The other shards may have had their effect, so the request as a whole has not failed.
            Err(LeaseError::NotOwner | LeaseError::Overloaded) if is_spread => {
                vec![Err(ReceiptError::Unavailable); positions.len()]
            }
            resolved => resolved?,
        };
        positions.into_iter().zip(resolved).for_each(|(position, result)| results[position] = word(result));
    }
    Ok(Response::json(200, &json!({ "results": results })))
}

fn word(result: Result<(), ReceiptError>) -> &'static str {
    match result {
        Ok(()) => "ok",
        Err(ReceiptError::Stale) => "expired",
        Err(ReceiptError::Settled) => "gone",
        Err(ReceiptError::Unavailable) => "unavailable",
    }
}

/// A text that is no receipt yields `None`.
fn receipts(request: &Request, query: &Query) -> Result<Vec<Option<Receipt>>, Refusal> {
    let texts = match query.text("receipt") {
        Some(text) => request.body.is_empty().then(|| vec![text.to_owned()]),
        None if request.body.len() > RECEIPTS_BYTES_MAX => None,
        None => serde_json::from_slice(&request.body).ok().map(|body: Receipts| body.receipts),
    };
    let why = || format!(r#"send ?receipt=RECEIPT, or the body {{"receipts": [...]}} with up to {COUNT_MAX} receipts"#);
    let texts = texts.filter(|texts| texts.len() <= COUNT_MAX).ok_or_else(|| Kind::Malformed.because(why()))?;
    Ok(texts.iter().map(|text| receipt::read(text)).collect())
}
