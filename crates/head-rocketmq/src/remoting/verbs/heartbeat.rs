// SPDX-License-Identifier: Apache-2.0
//! Heartbeats, in which clients describe themselves, and the lists that show those descriptions to operators.

use super::call::Call;
use super::json::respond;
use crate::clients::{CONSUME_TYPES, Client, Consumer, Selection, Style, Subscription};
use crate::coordinator::Verb;
use crate::errors::Error;
use crate::filter::Filter;
use crate::remoting::refusal::Response;
use crate::remoting::wire::Frame;
use crate::topics::RETRY_PREFIX;
use crate::tunables::Tunable;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const MESSAGE_MODELS: [&str; 2] = ["BROADCASTING", "CLUSTERING"];
const FROM_WHERE: [&str; 6] = [
    "CONSUME_FROM_LAST_OFFSET",
    "CONSUME_FROM_LAST_OFFSET_AND_FROM_MIN_WHEN_BOOT_FIRST",
    "CONSUME_FROM_MIN_OFFSET",
    "CONSUME_FROM_MAX_OFFSET",
    "CONSUME_FROM_FIRST_OFFSET",
    "CONSUME_FROM_TIMESTAMP",
];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct HeartbeatData {
    #[serde(rename = "clientID")]
    client_id: String,
    producer_data_set: Option<Vec<GroupData>>,
    consumer_data_set: Option<Vec<GroupData>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GroupData {
    group_name: String,
    consume_type: Option<Loose>,
    message_model: Option<Loose>,
    consume_from_where: Option<Loose>,
    subscription_data_set: Option<Vec<SubscriptionData>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SubscriptionData {
    topic: String,
    sub_string: Option<String>,
    sub_version: Option<Loose>,
    expression_type: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CheckBody {
    subscription_data: SubscriptionData,
}

/// The C++ client writes enums as numbers, and long numbers as texts.
#[derive(Deserialize)]
#[serde(untagged)]
enum Loose {
    Number(i64),
    Text(String),
}

/// A group that refuses the client must not take the client out of its other groups.
pub(super) async fn heartbeat(call: Call) -> Response {
    let mut client = read_client(&call)?;
    let mut refusal = None;
    for (group, consumer) in std::mem::take(&mut client.consumers) {
        match prepare_group(&call, &group, &consumer).await {
            Ok(()) => drop(client.consumers.insert(group, consumer)),
            // The client hears of a missing group when the client pulls.
            Err(Error::NoGroup(_)) => {}
            Err(error) => refusal = Some(error),
        }
    }
    let id = client.id.clone();
    let trace_on = call.broker.coordinate::<u64>(Verb::Tuned(Tunable::TraceOn));
    call.broker.join(client).await?;
    let trace_on = trace_on.await? != 0;
    let mut connection = call.connection.lock();
    connection.readers.expire();
    connection.has_joined = true;
    connection.new_client_id = Some(id);
    connection.new_trace_on = Some(trace_on);
    // Without `IS_SUPPORT_HEART_BEAT_V2`, clients repeat their subscriptions in every heartbeat.
    refusal.map_or(Ok(Frame::success()), |error| Err(error.into()))
}

pub(super) async fn unregister(call: Call) -> Response {
    let producer = call.get("producerGroup").map(|group| Selection::ProducerGroup(group.to_owned()));
    let consumer = call.get("consumerGroup").map(|group| Selection::ConsumerGroup(group.to_owned()));
    for groups in producer.into_iter().chain(consumer) {
        call.broker.leave(call.text("clientID")?, groups).await?;
    }
    Ok(Frame::success())
}

pub(super) async fn check_subscription(call: Call) -> Response {
    let (_, Subscription { kind, expression, .. }) = read_subscription(call.body::<CheckBody>()?.subscription_data);
    Filter::parse(&kind, &expression).map_err(Error::IllegalFilter)?;
    Ok(Frame::success())
}

pub(super) async fn consumer_connections(call: Call) -> Response {
    let group = call.text("consumerGroup")?;
    let clients = call.broker.clients(Selection::ConsumerGroup(group.to_owned())).await?;
    let consumers = || clients.iter().flat_map(|client| client.consumers.values());
    let first = consumers().next().ok_or_else(|| Error::Offline(format!("the consumer group[{group}]")))?;
    let subscriptions = consumers().flat_map(|consumer| &consumer.subscriptions);
    respond(json!({
        "connectionSet": Value::from_iter(clients.iter().map(show_connection)),
        "subscriptionTable": Map::from_iter(subscriptions.map(|(topic, one)| (topic.clone(), show(topic, one)))),
        "consumeType": first.consume_type(),
        "messageModel": MESSAGE_MODELS[usize::from(!first.is_broadcast)],
        "consumeFromWhere": FROM_WHERE.get(first.from_where),
    }))
}

pub(super) async fn producer_connections(call: Call) -> Response {
    let group = call.text("producerGroup")?;
    let clients = call.broker.clients(Selection::ProducerGroup(group.to_owned())).await?;
    if clients.is_empty() {
        return Err(Error::Invalid(format!("the producer group[{group}] not exist")).into());
    }
    respond(json!({"connectionSet": Value::from_iter(clients.iter().map(show_connection))}))
}

pub(super) async fn all_producers(call: Call) -> Response {
    let mut groups: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for client in call.broker.clients(Selection::All).await? {
        let shown = json!({
            "clientId": client.id,
            "remoteIP": client.address,
            "language": client.language,
            "version": client.version,
            "lastUpdateTimestamp": client.seen_ms,
        });
        client.producer_groups.into_iter().for_each(|group| groups.entry(group).or_default().push(shown.clone()));
    }
    respond(json!({"data": groups}))
}

pub(super) async fn subscription(call: Call) -> Response {
    let group = call.text("group")?;
    let topic = call.text("topic")?;
    let verb = Verb::Subscription { group: group.to_owned(), topic: topic.to_owned() };
    let found: Option<Subscription> = call.broker.coordinate(verb).await?;
    respond(json!({"group": group, "topic": topic, "subscriptionData": found.map(|one| show(topic, &one))}))
}

async fn prepare_group(call: &Call, group: &str, consumer: &Consumer) -> Result<(), Error> {
    let settings = call.broker.group(group).await?;
    if consumer.is_broadcast && !settings.consume_broadcast_enable {
        return Err(Error::Denied(format!("the consumer group[{group}] can not consume by broadcast way")));
    }
    match call.broker.own_topic(&format!("{RETRY_PREFIX}{group}")).await {
        // A full disk takes no retries anyway, and a later heartbeat creates their topic.
        Ok(_) | Err(Error::StorageFull) => Ok(()),
        Err(error) => Err(error),
    }
}

fn read_client(call: &Call) -> Result<Client, Error> {
    let data: HeartbeatData = call.body()?;
    Ok(Client {
        id: data.client_id,
        address: call.host.to_string(),
        language: call.request.language_name().to_owned(),
        version: call.request.version,
        seen_ms: 0,
        producer_groups: data.producer_data_set.into_iter().flatten().map(|group| group.group_name).collect(),
        consumers: data.consumer_data_set.into_iter().flatten().map(read_consumer).collect(),
    })
}

fn read_consumer(data: GroupData) -> (String, Consumer) {
    let consumer = Consumer {
        style: [Style::Pull, Style::Push, Style::Pop][ordinal(data.consume_type, &CONSUME_TYPES).unwrap_or(1)],
        shown_style: None,
        is_broadcast: ordinal(data.message_model, &MESSAGE_MODELS) == Some(0),
        from_where: ordinal(data.consume_from_where, &FROM_WHERE).unwrap_or(0),
        subscriptions: data.subscription_data_set.into_iter().flatten().map(read_subscription).collect(),
    };
    (data.group_name, consumer)
}

fn read_subscription(data: SubscriptionData) -> (String, Subscription) {
    let version = match data.sub_version {
        Some(Loose::Number(version)) => version,
        Some(Loose::Text(version)) => version.parse().unwrap_or(0),
        None => 0,
    };
    let kind = data.expression_type.filter(|kind| !kind.is_empty()).unwrap_or_else(|| "TAG".to_owned());
    (data.topic, Subscription { kind, expression: data.sub_string.unwrap_or_default(), version })
}

fn ordinal(value: Option<Loose>, names: &[&str]) -> Option<usize> {
    match value? {
        Loose::Number(number) => usize::try_from(number).ok().filter(|number| *number < names.len()),
        Loose::Text(text) => names.iter().position(|name| name.eq_ignore_ascii_case(&text)),
    }
}

fn show_connection(client: &Client) -> Value {
    json!({"clientId": client.id, "clientAddr": client.address, "language": client.language, "version": client.version})
}

fn show(topic: &str, Subscription { kind, expression, version }: &Subscription) -> Value {
    let tags = expression.split("||").map(str::trim).filter(|tag| kind == "TAG" && !matches!(*tag, "" | "*"));
    json!({
        "topic": topic,
        "subString": expression,
        "expressionType": kind,
        "subVersion": version,
        "codeSet": Value::from_iter(tags.clone().map(super::json::tag_code)),
        "tagsSet": Value::from_iter(tags),
    })
}
