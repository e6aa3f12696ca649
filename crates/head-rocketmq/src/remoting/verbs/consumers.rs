// SPDX-License-Identifier: Apache-2.0
//! The members of a consumer group: their shares of the queues, and an operator's requests to them.

use super::call::Call;
use super::json::{self, message_queue, respond};
use crate::clients::{Inquiry, Selection};
use crate::coordinator::Verb;
use crate::errors::Error;
use crate::ids;
use crate::read::Stored;
use crate::remoting::refusal::{Refusal, Response};
use crate::remoting::wire::Frame;
use crate::topics::{Queues, RETRY_PREFIX};
use kernel::auth::Action;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LockBody {
    consumer_group: String,
    client_id: String,
    mq_set: Option<Vec<MessageQueue>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MessageQueue {
    topic: String,
    queue_id: i32,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AssignmentBody {
    topic: String,
    consumer_group: String,
    client_id: String,
    strategy_name: String,
    message_model: String,
}

pub(super) async fn members(call: Call) -> Response {
    let group = call.text("consumerGroup")?;
    let ids: Vec<String> = call.broker.coordinate(Verb::Members { group: group.to_owned() }).await?;
    if ids.is_empty() {
        return Err(Error::Invalid(format!("no consumer for this group, {group}")).into());
    }
    respond(json!({"consumerIdList": ids}))
}

pub(super) async fn lock(call: Call) -> Response {
    let LockBody { consumer_group: group, client_id, mq_set } = call.body()?;
    let verb = Verb::Lock { group: group.clone(), client_id: client_id.clone(), queues: known_queues(&call, mq_set) };
    let locked: Vec<(String, u32)> = call.broker.coordinate(verb).await?;
    call.broker.registrations.lock().locked(&call.broker, &group, &client_id, &locked);
    let queues = locked.iter().map(|(topic, queue)| message_queue(&call, topic, *queue));
    respond(json!({"lockOKMQSet": Value::from_iter(queues)}))
}

pub(super) async fn unlock(call: Call) -> Response {
    let LockBody { consumer_group: group, client_id, mq_set } = call.body()?;
    let queues = known_queues(&call, mq_set);
    call.broker.registrations.lock().unlocked(call.broker.ctx.namespace, &group, &client_id, &queues);
    call.broker.coordinate::<()>(Verb::Unlock { group, client_id, queues }).await?;
    Ok(Frame::success())
}

/// Divides the queues for a client that leaves rebalancing to the broker.
pub(super) async fn assignment(call: Call) -> Response {
    let AssignmentBody { topic, consumer_group: group, client_id, strategy_name, message_model } = call.body()?;
    let topic = call.broker.topic(&topic, Action::Describe)?;
    let count = call.broker.queue_ids(&topic, Queues::Readable, topic.row_bytes())?.len();
    let terms = call.broker.topic_terms(&group, &topic).await?;
    let (mode, queues) = if message_model == "BROADCASTING" {
        ("PULL", (0..count as i64).collect())
    } else if terms.pops && !topic.name().starts_with(RETRY_PREFIX) {
        ("POP", vec![-1])
    } else {
        let ids: Vec<String> = call.broker.coordinate(Verb::Members { group }).await?;
        let rank = ids.iter().position(|id| *id == client_id).ok_or(Error::Offline(client_id))?;
        ("PULL", share(&strategy_name, count, rank, ids.len())?)
    };
    let assign = |queue| json!({"messageQueue": message_queue(&call, topic.name(), queue), "mode": mode});
    let rows: Vec<String> = queues.into_iter().map(|queue| assign(queue).to_string()).collect();
    respond(format_args!(r#"{{"messageQueueAssignments":[{}]}}"#, rows.join(",")))
}

pub(super) async fn running_info(call: Call) -> Response {
    let inquiry = Inquiry::RunningInfo { with_stack: call.is_true("jstackEnable") };
    let body = call.broker.call(call.text("consumerGroup")?, call.text("clientId")?, inquiry, None).await?;
    Ok(Frame::success().with_body(body))
}

pub(super) async fn consume_directly(call: Call) -> Response {
    let physical_offset = ids::physical_offset_in(call.text("msgId")?).ok_or(Error::NoMessage)?;
    let likely = [call.get("topic").unwrap_or_default()];
    let Stored { topic, queue, offset, store_ms, message } = call.broker.message_at(physical_offset, &likely).await?;
    let inquiry = Inquiry::Consume { topic: topic.name().to_owned(), queue, offset, physical_offset, store_ms };
    let body = call.broker.call(call.text("consumerGroup")?, call.text("clientId")?, inquiry, Some(&message)).await?;
    Ok(Frame::success().with_body(body))
}

/// Collects the offsets that the group's clients hold in their own memory.
pub(super) async fn status(call: Call) -> Response {
    let group = call.text("group")?;
    let topic = call.text("topic")?;
    let mut tables = Vec::new();
    for client in call.broker.clients(Selection::ConsumerGroup(group.to_owned())).await? {
        if call.get("clientAddr").is_none_or(|id| id == client.id) {
            let body = call.broker.call(group, &client.id, Inquiry::Offsets { topic: topic.to_owned() }, None).await?;
            tables.extend(queue_table(&body).map(|table| (Value::from(client.id), table.to_owned())));
        }
    }
    if tables.is_empty() {
        return Err(Error::Offline(format!("the consumer group[{group}]")).into());
    }
    respond(format_args!(r#"{{"consumerTable":{}}}"#, json::map(tables)))
}

/// Cuts the table out of a client's answer. Objects are the table's keys, so no JSON parser reads the answer.
fn queue_table(body: &[u8]) -> Option<&str> {
    let (_, rest) = str::from_utf8(body).ok()?.split_once(r#""messageQueueTable":"#)?;
    let mut depth = 0;
    let end = rest.bytes().position(|byte| {
        depth += i32::from(byte == b'{') - i32::from(byte == b'}');
        depth == 0
    })?;
    rest.get(..=end).filter(|table| table.starts_with('{'))
}

fn known_queues(call: &Call, asked: Option<Vec<MessageQueue>>) -> Vec<(String, u32)> {
    let known = |MessageQueue { topic, queue_id }| {
        let queue = u32::try_from(queue_id).ok()?;
        call.broker.topic(&topic, Action::Read).ok()?.queue(queue).ok().map(|_| (topic, queue))
    };
    asked.into_iter().flatten().filter_map(known).collect()
}

/// The same division as the clients' own, so both kinds of client can share a group.
fn share(strategy: &str, queues: usize, rank: usize, members: usize) -> Result<Vec<i64>, Refusal> {
    let first_of = |rank: usize| (rank * (queues / members) + rank.min(queues % members)) as i64;
    match strategy {
        "AVG" => Ok((first_of(rank)..first_of(rank + 1)).collect()),
        "AVG_BY_CIRCLE" => Ok((rank as i64..queues as i64).step_by(members).collect()),
        _ => Err(Refusal::unsupported(format_args!("strategy {strategy}"))),
    }
}
