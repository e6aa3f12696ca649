// SPDX-License-Identifier: Apache-2.0
//! The stats of topics and groups. Offsets and a topic's rates come from the log, so a restart loses none.
//!
//! A group's rates come from the coordinator's meters, and begin anew after a restart, as in Apache.

use super::call::Call;
use super::json::{self, message_queue, respond};
use crate::clients::Selection;
use crate::coordinator::Verb;
use crate::errors::Error;
use crate::meter::{Period, Rates};
use crate::progress::Position;
use crate::read::message_count;
use crate::remoting::refusal::Response;
use crate::topics::{Queues, Topic};
use crate::traffic::{Event, Reading, Traffic};
use kernel::api::command::LocateBy;
use kernel::auth::Action;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A minute, an hour and a day.
const PERIODS_S: [u64; 3] = [60, 3_600, 86_400];

/// The rows of Apache's `ConsumeStats`, and their sums.
#[derive(Default)]
struct ConsumeStats {
    rows: Vec<String>,
    backlog: u64,
    in_flight: u64,
    per_second: f64,
}

pub(super) async fn topic(call: Call) -> Response {
    let topic = call.topic(Action::Describe)?;
    let mut rows = Vec::new();
    for queue in call.broker.queue_ids(&topic, Queues::Visible, topic.row_bytes())? {
        let min = call.broker.locate(&topic, queue, LocateBy::Start).await?;
        let max = call.broker.locate(&topic, queue, LocateBy::End).await?;
        let last_ms = time_before(&call, &topic, queue, max).await?;
        let row = json!({"minOffset": min, "maxOffset": max, "lastUpdateTimestamp": last_ms});
        rows.push(json::entry(&message_queue(&call, topic.name(), queue), row));
    }
    let per_second = match call.is_deputy(&topic) {
        true => 0.0,
        false => call.broker.stored_within(&topic, &call.broker.spans(&topic).await?, 60).await? as f64 / 60.0,
    };
    respond(format_args!(r#"{{"offsetTable":{{{}}},"topicPutTps":{per_second:.2}}}"#, rows.join(",")))
}

pub(super) async fn group(call: Call) -> Response {
    let named = call.get("topicList").or(call.get("topic")).unwrap_or_default();
    let named = named.split(';').filter(|name| !name.is_empty()).map(str::to_owned).collect();
    respond(consume_stats(&call, call.text("consumerGroup")?, named).await?.into_text())
}

pub(super) async fn all_groups(call: Call) -> Response {
    let mut list = Vec::new();
    let mut backlog = 0;
    let mut in_flight = 0u64;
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
    let broker = &call.broker;
    let topic = call.topic(Action::Describe)?;
    let mut spans = Vec::new();
    let queues =
        if call.is_deputy(&topic) { 0..0 } else { broker.queue_ids(&topic, Queues::Readable, topic.row_bytes())? };
    for queue in queues {
        let min = broker.locate(&topic, queue, LocateBy::Start).await?;
        let max = broker.locate(&topic, queue, LocateBy::End).await?;
        let consumed = broker.resume_offset(call.text("group")?, &topic, queue).await?.unwrap_or(min);
        let first_ms = broker.store_ms(&topic, queue, min).await?;
        let last_ms = time_before(&call, &topic, queue, max).await?;
        let consumed_ms = time_before(&call, &topic, queue, consumed).await?;
        let waiting_ms = broker.store_ms(&topic, queue, consumed).await?;
        let span = json!({
            "messageQueue": message_queue(&call, topic.name(), queue),
            "minTimeStamp": first_ms.unwrap_or(-1),
            "maxTimeStamp": last_ms,
            "consumeTimeStamp": consumed_ms,
            "delayTime": waiting_ms.map_or(0, |since_ms| (broker.now().wall_ms as i64).saturating_sub(since_ms)),
        });
        spans.push(span.to_string());
    }
    respond(format_args!(r#"{{"consumeTimeSpanSet":[{}]}}"#, spans.join(",")))
}

/// Answers for the names of Apache's `Stats` that mqadmin, the dashboard and the exporter ask for.
pub(super) async fn rates(call: Call) -> Response {
    let name = call.text("statsName")?;
    let key = call.text("statsKey")?;
    let cluster = call.broker.settings.cluster_name;
    let of_meter = |rates: Rates| [rates.minute, rates.hour, rates.day];
    let of_event = async |event: Event| {
        let traffic: Traffic = call.broker.coordinate(Verb::Traffic).await?;
        Ok::<_, Error>(of_meter(traffic.events[event as usize]))
    };
    let topic = call.broker.topic(key.split_once('@').map_or(key, |(topic, _)| topic), Action::Describe);
    let periods = match (name, key) {
        _ if topic.is_ok_and(|topic| call.is_deputy(&topic)) => [Period::default(); 3],
        ("TOPIC_PUT_NUMS", "SCHEDULE_TOPIC_XXXX") => of_event(Event::SentDelayed).await?,
        ("TOPIC_PUT_NUMS", "RMQ_SYS_TRANS_HALF_TOPIC") => of_event(Event::SentHalf).await?,
        ("TOPIC_PUT_NUMS", _) => stored_periods(&call, &call.broker.topic(key, Action::Describe)?).await?,
        ("TOPIC_PUT_SIZE", _) => size_periods(&call, &call.broker.topic(key, Action::Describe)?).await?,
        ("BROKER_PUT_NUMS", _) if key == cluster => of_event(Event::Sent).await?,
        ("BROKER_GET_NUMS", _) if key == cluster => of_event(Event::Delivered).await?,
        ("GROUP_GET_NUMS", _) => of_meter(reading_of_key(&call, key).await?.delivered),
        ("GROUP_GET_SIZE", _) => of_meter(reading_of_key(&call, key).await?.delivered_bytes),
        ("SNDBCK_PUT_NUMS", _) => of_meter(reading_of_key(&call, key).await?.returned),
        _ => return Err(Error::Invalid(format!("The stats <{name}> <{key}> not exist")).into()),
    };
    let [minute, hour, day] = periods.map(|period| json!({"sum": period.sum, "tps": period.per_second}));
    respond(json!({"statsMinute": minute, "statsHour": hour, "statsDay": day}))
}

/// `key` has the form `topic@group`.
async fn reading_of_key(call: &Call, key: &str) -> Result<Reading<Rates>, Error> {
    let (topic, group) = key.split_once('@').ok_or_else(|| Error::Invalid(format!("{key} is not topic@group")))?;
    reading(call, group, &call.broker.topic(topic, Action::Describe)?).await
}

async fn reading(call: &Call, group: &str, topic: &Topic) -> Result<Reading<Rates>, Error> {
    call.broker.coordinate(Verb::Reading { group: group.to_owned(), topic_id: topic.stored.id().0 }).await
}

/// The messages of the last minute, hour and day.
async fn stored_periods(call: &Call, topic: &Topic) -> Result<[Period; 3], Error> {
    let mut periods = [Period::default(); 3];
    let spans = call.broker.spans(topic).await?;
    for (period, seconds) in periods.iter_mut().zip(PERIODS_S) {
        let sum = call.broker.stored_within(topic, &spans, seconds).await?;
        *period = Period { sum, per_second: sum as f64 / seconds as f64 };
    }
    Ok(periods)
}

/// The bytes of the same periods. Older messages count with the topic's mean size, which saves reads of the disk.
async fn size_periods(call: &Call, topic: &Topic) -> Result<[Period; 3], Error> {
    let broker = &call.broker;
    let mut periods = [Period::default(); 3];
    let spans = broker.spans(topic).await?;
    let recent = broker.spans_within(topic, &spans, PERIODS_S[0]).await?;
    let recent_bytes = broker.sampled_bytes(topic, &recent).await?;
    let mean_bytes = broker.mean_bytes(topic).await?;
    for (period, seconds) in periods.iter_mut().zip(PERIODS_S) {
        let older_count = broker.stored_within(topic, &spans, seconds).await?.saturating_sub(message_count(&recent));
        let sum = recent_bytes + older_count as f64 * mean_bytes;
        *period = Period { sum: sum.round() as u64, per_second: sum / seconds as f64 };
    }
    Ok(periods)
}

/// An empty `topics` selects every topic in which the group has a position.
async fn consume_stats(call: &Call, group: &str, mut topics: BTreeSet<String>) -> Result<ConsumeStats, Error> {
    let mut positions = call.broker.positions(Some(group), None).await?;
    let mut stats = ConsumeStats::default();
    if topics.is_empty() {
        topics.extend(positions.keys().map(|(_, topic)| topic.clone()));
    }
    for name in topics {
        let topic = match call.broker.topic(&name, Action::Describe) {
            Err(Error::NoTopic(_)) => continue,
            found => found?,
        };
        let queues = positions.remove(&(group.to_owned(), name)).unwrap_or_default();
        let Reading { delivered, pulled, .. } = reading(call, group, &topic).await?;
        stats.per_second += delivered.minute.per_second;
        for queue in call.broker.queue_ids(&topic, Queues::Readable, topic.row_bytes())? {
            let at = queues.get(&queue).copied().unwrap_or_default();
            stats.add(call, &topic, queue, at, pulled.get(&queue).copied()).await?;
        }
    }
    Ok(stats)
}

impl ConsumeStats {
    /// Tools subtract `consumerOffset` from the other two offsets, to get the lag and the messages in flight.
    async fn add(
        &mut self,
        call: &Call,
        topic: &Topic,
        queue: u32,
        at: Position,
        pulled: Option<u64>,
    ) -> Result<(), Error> {
        let end = call.broker.locate(topic, queue, LocateBy::End).await?;
        let progress = at.progress();
        let is_leasing = at.finished_count + at.leased_count > 0;
        let pulled_count = pulled.map_or(0, |next| next.min(end).saturating_sub(progress));
        let in_flight = if is_leasing { at.leased_count } else { pulled_count };
        let last_ms = time_before(call, topic, queue, progress).await?;
        let row = json!({
            "brokerOffset": end,
            "consumerOffset": progress,
            "pullOffset": progress.saturating_add(in_flight),
            "lastTimestamp": last_ms,
        });
        self.rows.push(json::entry(&message_queue(call, topic.name(), queue), row));
        self.backlog += end.saturating_sub(progress);
        self.in_flight += in_flight;
        Ok(())
    }

    fn into_text(self) -> String {
        format!(r#"{{"offsetTable":{{{}}},"consumeTps":{:.2}}}"#, self.rows.join(","), self.per_second)
    }
}

/// The store time of the message before `offset`, or 0.
async fn time_before(call: &Call, topic: &Topic, queue: u32, offset: u64) -> Result<i64, Error> {
    let Some(last) = offset.checked_sub(1) else { return Ok(0) };
    Ok(call.broker.store_ms(topic, queue, last).await?.unwrap_or(0))
}
