// SPDX-License-Identifier: Apache-2.0
//! Offsets: the ends of a queue, and a group's position with its commit and reset.

use super::call::Call;
use super::json::{self, message_queue, respond};
use crate::coordinator::Verb;
use crate::errors::Error;
use crate::groups::Committed;
use crate::remoting::refusal::{Refusal, Response};
use crate::remoting::wire::{Frame, code};
use crate::settings::PROTOCOL_NAME;
use crate::topics::{Queues, Topic};
use kernel::api::command::{Describe, LocateBy};
use kernel::auth::Action;
use kernel::{Command, Reply};
use model::format::Format;
use serde_json::{Map, Value, json};

/// A new group starts at offset 0 of a queue up to this size, as Apache does while the queue fits in memory.
/// Applications rely on receiving the messages that were sent just before their first start.
const YOUNG_QUEUE_BYTES_MAX: u64 = 64 * 1024 * 1024;

pub(super) async fn min(call: Call) -> Response {
    Ok(Frame::success().with("offset", locate(&call, LocateBy::Start).await?))
}

pub(super) async fn max(call: Call) -> Response {
    Ok(Frame::success().with("offset", locate(&call, LocateBy::End).await?))
}

pub(super) async fn by_time(call: Call) -> Response {
    let time_ms = call.number::<i64>("timestamp")?.max(0);
    let offset = match call.get("boundaryType").is_some_and(|kind| kind.eq_ignore_ascii_case("upper")) {
        true => locate(&call, LocateBy::Timestamp(time_ms.saturating_add(1))).await?.saturating_sub(1),
        false => locate(&call, LocateBy::Timestamp(time_ms)).await?,
    };
    Ok(Frame::success().with("offset", offset))
}

pub(super) async fn earliest_store_time(call: Call) -> Response {
    let topic = call.topic(Action::Describe)?;
    let start = locate(&call, LocateBy::Start).await?;
    let store_ms = call.broker.store_ms(&topic, call.number("queueId")?, start).await?;
    Ok(Frame::success().with("timestamp", store_ms.unwrap_or(-1)))
}

/// Old Java clients, such as 4.5.2, take every refusal of this request for "no offset", and then skip to the queue's
/// end. A refusal that an outdated catalog may have caused is therefore checked again, after a reply of the home shard:
/// a node that was cut off gets the present catalog before that reply.
pub(super) async fn committed(call: Call) -> Response {
    match query_committed(&call).await {
        Err(refusal) if [code::SYSTEM_BUSY, code::TOPIC_NOT_EXIST].contains(&refusal.code) => {
            // Any reply serves, also a refusal.
            drop(call.broker.describe_group(call.text("consumerGroup")?).await);
            query_committed(&call).await
        }
        response => response,
    }
}

async fn query_committed(call: &Call) -> Response {
    let group = call.text("consumerGroup")?;
    let topic = call.topic(Action::Describe)?;
    let queue = call.number("queueId")?;
    let key = (call.broker.ctx.namespace, group.to_owned(), topic.name().to_owned());
    // This answer already reflects any reset.
    if let Some(reader) = call.connection.lock().readers.get(&key).filter(|_| topic.queue(queue).is_ok()) {
        reader.visit(call.broker.now(), queue);
    }
    let offset = match call.broker.resume_offset(group, &topic, queue).await? {
        Some(offset) => offset,
        None if call.get("setZeroIfNotFound") != Some("false") && is_young(call, &topic, queue).await? => 0,
        // Tools compare this text.
        None => {
            return Err(Refusal::new(
                code::QUERY_NOT_FOUND,
                "Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first",
            ));
        }
    };
    Ok(Frame::success().with("offset", offset))
}

pub(super) async fn commit(call: Call) -> Response {
    let group = call.text("consumerGroup")?;
    let topic = call.topic(Action::Read)?;
    let queue = call.number("queueId")?;
    let key = (call.broker.ctx.namespace, group.to_owned(), topic.name().to_owned());
    // Clients commit -1 for a queue from which they have consumed nothing.
    let Ok(offset) = u64::try_from(call.number::<i64>("commitOffset")?) else { return Ok(Frame::success()) };
    let is_stale = call.connection.lock().readers.is_stale(call.broker.now(), &key, queue, offset);
    if !is_stale {
        topic.queue(queue)?;
        let committed = Committed { group: group.to_owned(), topic_id: topic.stored.id().0, queue, offset };
        call.broker.coordinate::<()>(commit_verb(&call, committed)).await?;
    }
    Ok(Frame::success())
}

/// A node that wakes from a pause may find a commit whose client has long gone on at the new master. Forwarding that
/// commit would undo the later ones.
pub(super) fn commit_verb(call: &Call, committed: Committed) -> Verb {
    let catalog = call.broker.catalog();
    let home_shard = catalog.home_shard(call.broker.ctx.namespace);
    let is_detour = catalog.nodes().is_detour(home_shard, PROTOCOL_NAME, &call.broker.settings.listener);
    if is_detour && catalog.format().allows(Format::V5) { Verb::Advance(committed) } else { Verb::Commit(committed) }
}

pub(super) async fn all(call: Call) -> Response {
    let table = call.broker.positions(None, None).await?.into_iter().map(|((group, topic), queues)| {
        (format!("{topic}@{group}"), Value::from_iter(queues.iter().map(|(id, at)| (id.to_string(), at.consumed))))
    });
    respond(json!({"offsetTable": Map::from_iter(table)}))
}

/// Resets one queue or all queues, to an offset or to a time. A negative time means the end.
pub(super) async fn reset(call: Call) -> Response {
    let broker = &call.broker;
    let group = call.text("group")?;
    let topic = call.topic(Action::Read)?;
    let by = call.natural("timestamp")?.map_or(LocateBy::End, |time_ms| LocateBy::Timestamp(time_ms as i64));
    let only = call.natural("queueId")?.map(|queue| u32::try_from(queue).unwrap_or(u32::MAX));
    let mut offsets = Vec::new();
    let queues = match only {
        Some(queue) => queue..=queue,
        None => 0..=broker.queue_ids(&topic, Queues::Readable, topic.row_bytes())?.end - 1,
    };
    for queue in queues {
        let offset = match call.natural("offset")?.filter(|_| only.is_some()) {
            Some(offset) => within_queue(&call, &topic, queue, offset).await?,
            None => broker.locate(&topic, queue, by).await?,
        };
        offsets.push((queue, offset));
    }
    broker.reset(group, &topic, &offsets).await?;
    audit_reset(&call, group, topic.name(), &offsets);
    let table = json::map(offsets.iter().map(|(queue, offset)| (message_queue(&call, topic.name(), *queue), offset)));
    respond(format_args!(r#"{{"offsetTable":{table}}}"#))
}

pub(super) async fn clone_group(call: Call) -> Response {
    let broker = &call.broker;
    let source = call.text("srcGroup")?;
    let target = call.text("destGroup")?;
    let only = call.get("topic").map(|name| broker.topic(name, Action::Read)).transpose()?;
    broker.group(target).await?;
    for ((_, topic), queues) in broker.positions(Some(source), only.as_ref()).await? {
        let offsets: Vec<(u32, u64)> = queues.into_iter().map(|(queue, at)| (queue, at.consumed)).collect();
        broker.reset(target, &broker.topic(&topic, Action::Read)?, &offsets).await?;
        audit_reset(&call, target, &topic, &offsets);
    }
    Ok(Frame::success())
}

fn audit_reset(call: &Call, group: &str, topic: &str, offsets: &[(u32, u64)]) {
    let values = kernel::telemetry::refusal::Values::between(None, offsets.iter().copied());
    let change = format_args!("reset the offsets of topic {topic}");
    call.broker.ctx.audit_values(format_args!("group {group}"), change, &values);
}

async fn locate(call: &Call, by: LocateBy) -> Result<u64, Error> {
    call.broker.locate(&call.topic(Action::Describe)?, call.number("queueId")?, by).await
}

async fn within_queue(call: &Call, topic: &Topic, queue: u32, offset: u64) -> Result<u64, Error> {
    let min = call.broker.locate(topic, queue, LocateBy::Start).await?;
    let max = call.broker.locate(topic, queue, LocateBy::End).await?;
    if (min..=max).contains(&offset) {
        return Ok(offset);
    }
    Err(Error::Invalid(format!("Target offset {offset} not in consume queue range [{min}-{max}]")))
}

async fn is_young(call: &Call, topic: &Topic, queue: u32) -> Result<bool, Error> {
    let at = topic.queue(queue)?;
    let describe = Command::Describe(Describe { partition: at.partition, producers_max: 0 });
    match call.broker.acting_as(topic.ctx.clone()).ask(at.shard, describe).await {
        Reply::Described(queue) => {
            Ok(queue.map(|queue| queue.start.0 == 0 && queue.stored_bytes <= YOUNG_QUEUE_BYTES_MAX)?)
        }
        _ => Err(Error::unexpected()),
    }
}
