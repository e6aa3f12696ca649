// SPDX-License-Identifier: Apache-2.0
//! Publishes the messages of one request. The status 202 means that every durable destination has them durably.
//!
//! A request is one command, so a crash keeps all of its messages or none.

use super::names::{NAME_BYTES_MAX, find_topic};
use super::query::Query;
use crate::cloud_events::{self, Incoming};
use crate::errors::{Kind, Refusal};
use crate::record::{self, Message};
use crate::{Call, ORIGIN, Request, Response, sqs};
use bytes::Bytes;
use contract::cloud_event::TRACE_HEADERS;
use contract::memory::REQUEST_WORK_BYTES;
use contract::tasks::Task;
use contract::tasks::TopicView;
use kernel::api::command::Publish;
use kernel::api::deduplication::{self, IDEMPOTENCY_KEY, Position};
use kernel::api::error::PublishError;
use kernel::api::queue::{Atomic, Attributes, Promise, QueueError, Route};
use kernel::auth::{Action, Sender};
use kernel::{Command, Reply, limits::overload};
use model::PartitionId;
use model::batch::Batch;
use model::partitioner::place_of;
use serde_json::json;
use std::sync::Arc;

const DELAY_S_MAX: u64 = 366 * 24 * 3600;
/// A request's header with this prefix becomes a header of the message.
const HEADER_PREFIX: &str = "polylog-header-";
/// Each event of a batch gets a copy of the request's key and headers. All copies together have at most this size.
const SHARED_BYTES_MAX: usize = 512 * 1024;
/// A trace header up to this size does not count as shared: a proxy may add it, and must not make a batch fail.
/// Source: W3C Trace Context, section 3.3.1.5.
const TRACE_BYTES_FREE: usize = 512;
/// The memory of one header in a message and among its routing inputs, without the name and the value.
const HEADER_BYTES: usize = 128;
/// Every vhost has these exchanges, but the kernel learns of them only when a client needs a binding.
const GIVEN_EXCHANGES: [&str; 5] = ["amq.direct", "amq.fanout", "amq.topic", "amq.headers", "amq.match"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    Topic,
    Queue,
    Exchange,
}

pub(super) async fn publish(
    call: &Call,
    to: Destination,
    name: Arc<str>,
    request: Request,
) -> Result<Response, Refusal> {
    let query = Query::of(&request, &["key", "subject", "delay_s"])?;
    let delay_ms = query.time_ms("delay_s", 0..=DELAY_S_MAX)?.filter(|delay_ms| *delay_ms > 0);
    let mut messages = messages(request, &query)?;
    let count = messages.len();
    let now_ms = call.now().wall_ms as i64;
    call.memory.spend(count * REQUEST_WORK_BYTES);
    let route = |topic: Arc<str>, key: Bytes, message: &Message| {
        let batch = record::batch_of(std::slice::from_ref(message), now_ms);
        let attributes = if topic.is_empty() { None } else { Attributes::of_first(&batch).map(Box::new) };
        let plain = Route::plain(topic, vec![key], batch, ORIGIN);
        let insists_on_delay = delay_ms.is_some();
        Route { attributes, delay_ms, insists_on_delay, promise: Promise::Answer, may_be_retry: true, ..plain }
    };
    let mut deduplicates = false;
    let routes: Vec<Route> = match to {
        Destination::Topic => {
            let topic = find_topic(call, &name, Action::Write)?;
            let indexes = partitions(call, &topic, &messages);
            deduplicates = deduplication::window_ms(&topic.settings().stored).is_some();
            if let Some(index) = indexes.first().filter(|first| indexes.iter().all(|index| index == *first))
                && delay_ms.is_none()
                && !deduplicates
            {
                return append(call, &topic, *index, messages).await;
            }
            let routed = |(message, index): (&Message, usize)| {
                let plain = route(name.clone(), message.routing_key(), message);
                check_storable(&topic, message, &plain).map(|()| Route { partition: Some(index as u32), ..plain })
            };
            messages.iter().zip(indexes).map(routed).collect::<Result<_, PublishError>>()?
        }
        Destination::Queue => {
            let key = Bytes::copy_from_slice(name.as_bytes());
            // A denial that arrives during a delay still applies to the user.
            let sender = delay_ms.and_then(|_| Sender::of(&call.ctx.principal)).map(Box::new);
            let routed = |message: &Message| Route { sender: sender.clone(), ..route("".into(), key.clone(), message) };
            messages.iter().map(routed).collect()
        }
        Destination::Exchange => {
            let keyed = |message: &mut Message| {
                message.key = message.key.take().or_else(|| message.subject.clone());
                route(name.clone(), message.routing_key(), message)
            };
            messages.iter_mut().map(keyed).collect()
        }
    };
    drop(messages);
    // The routing inputs of a batch of events can be many times larger than the request.
    let inputs = routes.iter().flat_map(|route| &route.attributes).map(|inputs| inputs.headers.len() * HEADER_BYTES);
    let _inputs = call.memory.try_charge(inputs.sum())?;
    let task = if to == Destination::Queue { sqs::queue::sender(call, &name) } else { call.task.clone() };
    let routed = match submit(&task, routes, deduplicates).await {
        Reply::Routed(routed) => routed.map(|routed| vec![routed]),
        Reply::Committed(routed) => routed,
        Reply::Stored(positions) => return Ok(stored(&positions)),
        _ => return Err(Refusal::unexpected()),
    };
    let routed = match routed {
        Err(QueueError::NoTopic) if delay_ms.is_none() && GIVEN_EXCHANGES.contains(&&*name) => Vec::new(),
        Err(QueueError::NoTopic | QueueError::NoQueue) => return Err(Refusal::missing(to.object(&name))),
        Err(QueueError::Denied { .. }) => return Err(Refusal::lacks("write", to.object(&name))),
        routed => routed?,
    };
    let (copies, refused_count) = routed.iter().fold((0, 0), |sum, one| (sum.0 + one.queues, sum.1 + one.refused));
    match to {
        _ if refused_count > 0 => Err(Kind::QueueFull.because(format!(
            "a full queue has refused {refused_count} of {count} messages, and {copies} copies are stored"
        ))),
        Destination::Queue if copies == 0 && count > 0 => Err(Refusal::missing(to.object(&name))),
        Destination::Exchange if delay_ms.is_none() => {
            Ok(Response::json(202, &json!({ "count": count, "copies": copies })))
        }
        _ => Ok(Response::json(202, &json!({ "count": count }))),
    }
}

impl Destination {
    fn object(self, name: &str) -> String {
        match self {
            Destination::Topic => format!("topic {name}"),
            Destination::Queue => format!("queue {name}"),
            Destination::Exchange => format!("exchange {name}"),
        }
    }
}

/// The request's message or events. The parameters override an event's own key and subject.
fn messages(request: Request, query: &Query) -> Result<Vec<Message>, Refusal> {
    let owned = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let key = query.text("key").map(owned);
    let subject = query.text("subject").map(owned);
    if subject.as_ref().or(key.as_ref()).is_some_and(|routing_key| routing_key.len() > NAME_BYTES_MAX) {
        let why = format!("a subject, or a key without a subject, has at most {NAME_BYTES_MAX} bytes");
        return Err(Kind::Malformed.because(why));
    }
    let events = cloud_events::read(&request.headers, &request.body).map_err(|error| {
        if cloud_events::status(&error) == 415 { Kind::MediaType } else { Kind::Malformed }.because(error.to_string())
    })?;
    let is_named = |name: &str| name == "content-encoding" || (name == "content-type" && events.is_none());
    let kept = |(name, value): &(String, String)| {
        let name = name.strip_prefix(HEADER_PREFIX).or(is_named(name).then_some(name.as_str()))?;
        Some((owned(name), owned(value)))
    };
    let mut shared: Vec<(Bytes, Bytes)> = request.headers.iter().filter_map(kept).collect();
    for name in TRACE_HEADERS {
        // A list may come in several lines. `Polylog-Header-NAME` beats the context of the request itself.
        let value = request.header_values(name).collect::<Vec<_>>().join(",");
        if !value.is_empty() && !shared.iter().any(|(known, _)| known == name) {
            shared.push((name.into(), value.into()));
        }
    }
    let idempotency_key = request.header_values(IDEMPOTENCY_KEY).next().map(owned);
    if idempotency_key.as_ref().is_some_and(|id| !(1..=NAME_BYTES_MAX).contains(&id.len())) {
        return Err(Kind::Malformed.because(format!("an Idempotency-Key has 1 to {NAME_BYTES_MAX} bytes")));
    }
    let Some(events) = events else {
        shared.extend(idempotency_key.map(|id| (IDEMPOTENCY_KEY.into(), id)));
        return Ok(vec![Message { key, subject, headers: shared, body: request.body }]);
    };
    let is_free =
        |name: &Bytes, value: &Bytes| value.len() <= TRACE_BYTES_FREE && TRACE_HEADERS.iter().any(|it| name == it);
    let counted = shared.iter().filter(|(name, value)| !is_free(name, value));
    let header_bytes: usize = counted.map(|(name, value)| HEADER_BYTES + name.len() + value.len()).sum();
    if events.len() * (header_bytes + key.as_ref().map_or(0, Bytes::len)) > SHARED_BYTES_MAX {
        return Err(Kind::BodyTooLarge.because("the key and the headers are too large for a batch of so many events"));
    }
    // The events of a batch need ids of their own, or each would be a reuse of the first event's id.
    let id = |index: usize| match index {
        0 => idempotency_key.clone(),
        _ => idempotency_key.as_ref().map(|id| [id, format!("#{index}").as_bytes()].concat().into()),
    };
    let message = |(index, event): (usize, Incoming)| Message {
        key: key.clone().or(event.key),
        subject: subject.clone().or(Some(event.subject)),
        headers: (event.headers.into_iter().chain(shared.iter().cloned()))
            .chain(id(index).map(|id| (IDEMPOTENCY_KEY.into(), id)))
            .collect(),
        body: event.body,
    };
    Ok(events.into_iter().enumerate().map(message).collect())
}

/// The partition of each message. The messages without a key stay together.
fn partitions(call: &Call, topic: &TopicView, messages: &[Message]) -> Vec<usize> {
    let random = call.random();
    messages
        .iter()
        .map(|message| place_of(message.key.as_deref().unwrap_or(&random), topic.unreserved_count()))
        .collect()
}

async fn append(call: &Call, topic: &TopicView, index: usize, messages: Vec<Message>) -> Result<Response, Refusal> {
    let at = topic.partition(index as u32).ok_or_else(Refusal::unexpected)?;
    let count = messages.len();
    let batch = record::batch_of(&messages, call.now().wall_ms as i64);
    let publish = publish_of(at.partition, batch, messages.into_iter().all(|message| message.key.is_some()));
    let Reply::Published(published) = call.ask(at.shard, overload::publish(publish, topic.settings())).await else {
        return Err(Refusal::unexpected());
    };
    Ok(Response::json(202, &json!({ "count": count, "partition": index, "offset": published?.base_offset.0 })))
}

/// Sends one message of SNS, EventBridge or an inbound webhook at once, and returns the future of its position.
///
/// `spread` picks the partition if there is no key. The shard keeps the order of the calls.
pub(crate) fn append_one(
    call: &Call,
    topic: &TopicView,
    message: Message,
    spread: &[u8],
    needs_sync: bool,
) -> impl Future<Output = Result<Position, Refusal>> + use<> {
    let partition = place_of(message.key.as_deref().unwrap_or(spread), topic.unreserved_count()) as u32;
    let batch = record::batch_of(std::slice::from_ref(&message), call.now().wall_ms as i64);
    let asked = if deduplication::window_ms(&topic.settings().stored).is_some() {
        let attributes = Attributes::of_first(&batch).map(Box::new);
        let plain = Route::plain(topic.name().clone(), vec![message.routing_key()], batch, ORIGIN);
        let route =
            Route { partition: Some(partition), attributes, promise: Promise::Answer, may_be_retry: true, ..plain };
        check_storable(topic, &message, &route).map_err(Refusal::from).map(|()| {
            call.ask(call.home_shard(), Command::Atomic(Box::new(Atomic { routes: vec![route], settles: Vec::new() })))
        })
    } else {
        topic.partition(partition).ok_or_else(Refusal::unexpected).map(|at| {
            let publish = Publish { needs_sync, ..publish_of(at.partition, batch, message.key.is_some()) };
            call.ask(at.shard, overload::publish(publish, topic.settings()))
        })
    };
    async move {
        match asked?.await {
            Reply::Published(published) => Ok(Position { partition, offset: Some(published?.base_offset) }),
            Reply::Stored(positions) => positions.first().copied().ok_or_else(Refusal::unexpected),
            // The topic has lost its window in the meantime.
            Reply::Committed(routed) => Ok(routed.map(|_| Position { partition, offset: None })?),
            _ => Err(Refusal::unexpected()),
        }
    }
}

fn publish_of(partition: PartitionId, batch: Batch, has_keys: bool) -> Publish {
    Publish {
        partition,
        leader_epoch: None,
        batch,
        has_keys,
        origin: ORIGIN,
        feeds_queues: true,
        needs_sync: false,
        transaction: None,
    }
}

/// Refuses a message now if the topic would drop the message later, when no publisher listens.
fn check_storable(topic: &TopicView, message: &Message, route: &Route) -> Result<(), PublishError> {
    let bytes_max = topic.settings().batch_bytes_max;
    if route.batch.bytes().len() > bytes_max as usize {
        return Err(PublishError::TooLarge { bytes_max });
    }
    if topic.settings().compaction.is_some() && message.key.is_none() { Err(PublishError::KeysUnknown) } else { Ok(()) }
}

/// Only an atomic group gets the positions of its records from a topic that deduplicates.
async fn submit(task: &Task, routes: Vec<Route>, needs_positions: bool) -> Reply {
    let command = match <[Route; 1]>::try_from(routes) {
        Ok([route]) if !needs_positions => Command::Route(Box::new(route)),
        Ok(routes) => Command::Atomic(Box::new(Atomic { routes: routes.into(), settles: Vec::new() })),
        Err(routes) if routes.is_empty() => return Reply::Committed(Ok(Vec::new())),
        Err(routes) => Command::Atomic(Box::new(Atomic { routes, settles: Vec::new() })),
    };
    task.ask(task.home_shard(), command).await
}

/// The answer of a topic that deduplicates. Like [`append`], it has a position only if all messages follow each other.
pub(crate) fn stored(positions: &[Position]) -> Response {
    let count = positions.len();
    let is_consecutive = |pair: &[Position]| {
        pair[0].partition == pair[1].partition && pair[0].offset.map(|it| it.0 + 1) == pair[1].offset.map(|it| it.0)
    };
    match positions.first().filter(|_| positions.windows(2).all(is_consecutive)) {
        Some(&Position { partition, offset: Some(offset) }) => {
            Response::json(202, &json!({ "count": count, "partition": partition, "offset": offset.0 }))
        }
        _ => Response::json(202, &json!({ "count": count })),
    }
}
