// SPDX-License-Identifier: Apache-2.0
//! The figures of topics and groups. Every figure comes from the log and the positions, so a restart loses none.

use super::call::Call;
use super::json::{self, message_queue, respond};
use crate::clients::Selection;
use crate::errors::Error;
use crate::progress::Position;
use crate::remoting::refusal::Response;
use crate::topics::Topic;
use kernel::auth::Action;
use kernel::command::LocateBy;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// The rows of Apache's `ConsumeStats`, and their sums.
#[derive(Default)]
struct ConsumeStats {
    rows: Vec<(Value, Value)>,
    backlog: u64,
    in_flight: u64,
}

pub(super) async fn topic(call: Call) -> Response {
    let (topic, mut rows) = (call.topic(Action::Describe)?, Vec::new());
    for queue in 0..topic.shape.read_queues.max(topic.shape.write_queues) {
        let min = call.broker.locate(&topic, queue, LocateBy::Start).await?;
        let max = call.broker.locate(&topic, queue, LocateBy::End).await?;
        let last_ms = time_before(&call, &topic, queue, max).await?;
        let row = json!({"minOffset": min, "maxOffset": max, "lastUpdateTimestamp": last_ms});
        rows.push((message_queue(&call, topic.name(), queue), row));
    }
    let per_second = stored_within(&call, &topic, 60).await? as f64 / 60.0;
    respond(format_args!(r#"{{"offsetTable":{},"topicPutTps":{per_second:.2}}}"#, json::map(rows)))
}

pub(super) async fn group(call: Call) -> Response {
    let named = call.get("topicList").or(call.get("topic")).unwrap_or_default();
    let named = named.split(';').filter(|name| !name.is_empty()).map(str::to_owned).collect();
    respond(consume_stats(&call, call.text("consumerGroup")?, named).await?.into_text())
}

pub(super) async fn all_groups(call: Call) -> Response {
    let (mut list, mut backlog, mut in_flight) = (Vec::new(), 0, 0u64);
    for group in call.broker.groups().await?.into_keys() {
        let stats = consume_stats(&call, &group, BTreeSet::new()).await?;
        (backlog, in_flight) = (backlog + stats.backlog, in_flight + stats.in_flight);
        list.push(json::map([(group.into(), format!("[{}]", stats.into_text()))]));
    }
    respond(json::map([
        ("consumeStatsList".into(), format!("[{}]", list.join(","))),
        ("brokerAddr".into(), json!(call.broker.settings.address).to_string()),
        ("totalDiff".into(), backlog.to_string()),
        ("totalInflightDiff".into(), in_flight.to_string()),
    ]))
}

pub(super) async fn groups_of_topic(call: Call) -> Response {
    let topic = call.topic(Action::Describe)?;
    let positions = call.broker.positions(None, Some(&topic)).await?;
    let connected = call.broker.clients(Selection::All).await?.into_iter().flat_map(|client| client.consumers);
    let subscribed = connected.filter(|(_, consumer)| consumer.subscriptions.contains_key(topic.name()));
    let groups = positions.into_keys().map(|(group, _)| group).chain(subscribed.map(|(group, _)| group));
    respond(json!({"groupList": BTreeSet::from_iter(groups)}))
}

pub(super) async fn topics_of_group(call: Call) -> Response {
    let topics = call.broker.positions(Some(call.text("group")?), None).await?.into_keys().map(|(_, topic)| topic);
    respond(json!({"topicList": Value::from_iter(topics), "brokerAddr": call.broker.settings.address}))
}

pub(super) async fn time_spans(call: Call) -> Response {
    let (broker, topic, mut spans) = (&call.broker, call.topic(Action::Describe)?, Vec::new());
    for queue in 0..topic.shape.read_queues {
        let min = broker.locate(&topic, queue, LocateBy::Start).await?;
        let max = broker.locate(&topic, queue, LocateBy::End).await?;
        let consumed = broker.resume_offset(call.text("group")?, &topic, queue).await?.unwrap_or(min);
        let first_ms = broker.store_ms(&topic, queue, min).await?;
        let last_ms = time_before(&call, &topic, queue, max).await?;
        let consumed_ms = time_before(&call, &topic, queue, consumed).await?;
        let waiting_ms = broker.store_ms(&topic, queue, consumed).await?;
        spans.push(json!({
            "messageQueue": message_queue(&call, topic.name(), queue),
            "minTimeStamp": first_ms.unwrap_or(-1),
            "maxTimeStamp": last_ms,
            "consumeTimeStamp": consumed_ms,
            "delayTime": waiting_ms.map_or(0, |since_ms| (broker.now().wall_ms as i64).saturating_sub(since_ms)),
        }));
    }
    respond(json!({"consumeTimeSpanSet": spans}))
}

/// The log knows when messages arrived, but not when a group read them.
pub(super) async fn rates(call: Call) -> Response {
    let (name, key) = (call.text("statsName")?, call.text("statsKey")?);
    if name != "TOPIC_PUT_NUMS" {
        return Err(Error::Invalid(format!("The stats <{name}> <{key}> not exist")).into());
    }
    let (topic, mut periods) = (call.broker.topic(key, Action::Describe)?, Map::new());
    for (period, seconds) in [("statsMinute", 60), ("statsHour", 3_600), ("statsDay", 86_400)] {
        let sum = stored_within(&call, &topic, seconds).await?;
        periods.insert(period.to_owned(), json!({"sum": sum, "tps": sum as f64 / seconds as f64}));
    }
    respond(Value::Object(periods))
}

/// An empty `topics` selects every topic in which the group has a position.
async fn consume_stats(call: &Call, group: &str, mut topics: BTreeSet<String>) -> Result<ConsumeStats, Error> {
    let (mut positions, mut stats) = (call.broker.positions(Some(group), None).await?, ConsumeStats::default());
    if topics.is_empty() {
        topics.extend(positions.keys().map(|(_, topic)| topic.clone()));
    }
    for name in topics {
        let topic = match call.broker.topic(&name, Action::Describe) {
            Err(Error::NoTopic(_)) => continue,
            found => found?,
        };
        let queues = positions.remove(&(group.to_owned(), name)).unwrap_or_default();
        for queue in 0..topic.shape.read_queues {
            stats.add(call, &topic, queue, queues.get(&queue).copied().unwrap_or_default()).await?;
        }
    }
    Ok(stats)
}

impl ConsumeStats {
    async fn add(&mut self, call: &Call, topic: &Topic, queue: u32, at: Position) -> Result<(), Error> {
        let end = call.broker.locate(topic, queue, LocateBy::End).await?;
        let last_ms = time_before(call, topic, queue, at.consumed).await?;
        let row = json!({
            "brokerOffset": end,
            "consumerOffset": at.consumed,
            "pullOffset": at.delivered,
            "lastTimestamp": last_ms,
        });
        self.rows.push((message_queue(call, topic.name(), queue), row));
        self.backlog += end.saturating_sub(at.consumed);
        self.in_flight += at.delivered.saturating_sub(at.consumed);
        Ok(())
    }

    fn into_text(self) -> String {
        format!(r#"{{"offsetTable":{}}}"#, json::map(self.rows))
    }
}

/// The store time of the message before `offset`, or 0.
async fn time_before(call: &Call, topic: &Topic, queue: u32, offset: u64) -> Result<i64, Error> {
    let Some(last) = offset.checked_sub(1) else { return Ok(0) };
    Ok(call.broker.store_ms(topic, queue, last).await?.unwrap_or(0))
}

/// The number of messages of the last `seconds`.
async fn stored_within(call: &Call, topic: &Topic, seconds: u64) -> Result<u64, Error> {
    let (since, mut sum) = (LocateBy::Timestamp(call.broker.now().wall_ms.saturating_sub(seconds * 1000) as i64), 0);
    for queue in 0..topic.stored.partitions.len() as u32 {
        let first = call.broker.locate(topic, queue, since).await?;
        sum += call.broker.locate(topic, queue, LocateBy::End).await?.saturating_sub(first);
    }
    Ok(sum)
}
