// SPDX-License-Identifier: Apache-2.0
//! Routes, which a name server serves, and the administration of topics.

use super::call::Call;
use super::json::{self, respond};
use crate::errors::Error;
use crate::remoting::refusal::Response;
use crate::remoting::routes::MASTER_ID;
use crate::remoting::wire::Frame;
use crate::settings::Settings;
use crate::support::{self, Subject};
use crate::topics::{PERM_WRITE, REPLY_SUFFIX, RETRY_PREFIX, Shape, TEMPLATE, TRACE, Topic, UNDECIDED};
use crate::tunables::Tunable;
use kernel::auth::{Action, Resource};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListBody {
    topic_config_list: Vec<TopicConfig>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TopicConfig {
    topic_name: String,
    read_queue_nums: u32,
    write_queue_nums: u32,
    perm: u32,
    #[serde(default)]
    order: bool,
    /// The names begin with `+` or `-`.
    #[serde(default)]
    attributes: BTreeMap<String, String>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

pub(super) async fn route(call: Call) -> Response {
    let name = call.text("topic")?;
    let shape = call.broker.routed(routed_shape(&call, name).await?);
    let settings = &*call.broker.settings;
    let catalog = call.broker.catalog();
    let routes = call.routes(&catalog);
    let topic = call.broker.topic(name, Action::Describe).ok();
    // A retry topic has a route before the topic exists.
    let has_deputies = shape.perm & PERM_WRITE != 0 && !name.starts_with(RETRY_PREFIX);
    let first_perm = if routes.first_takes_sends(topic.as_ref()) { shape.perm } else { shape.perm & !PERM_WRITE };
    let mut brokers = vec![(json::broker_data(settings, routes), first_perm)];
    if has_deputies {
        let deputies = routes.deputies(topic.as_ref());
        brokers.extend(deputies.map(|deputy| (json::deputy_data(settings, routes, deputy), PERM_WRITE)));
    }
    Ok(show_route(&brokers, shape))
}

/// Answers a request for the template's route without a login. That route shows only this listener's address.
///
/// Producers report any refused route as "No route info of this topic". With the template they send, and the
/// application sees the cause in the refusal of that send.
pub(in crate::remoting) fn route_for_unauthenticated(settings: &Settings, request: &Frame) -> Option<Frame> {
    let is_template = request.code == super::GET_ROUTE && request.fields.get("topic") == Some(TEMPLATE);
    let broker = json::broker(settings, settings.broker_name, [(MASTER_ID, settings.address.clone())]);
    let shape = Shape::of_queues(settings.declared.default_queues as u32);
    is_template.then(|| show_route(&[(broker, shape.perm)], shape))
}

pub(super) async fn names(call: Call) -> Response {
    let is_here = call.get("cluster").is_none_or(|cluster| cluster == call.broker.settings.cluster_name);
    let topics = if is_here { call.broker.topics() } else { Vec::new() };
    respond(json!({"topicList": Value::from_iter(topics.iter().map(Topic::name))}))
}

pub(super) async fn system_names(call: Call) -> Response {
    respond(json!({"topicList": [TEMPLATE, TRACE, UNDECIDED], "brokerAddr": call.broker.settings.address}))
}

pub(super) async fn config(call: Call) -> Response {
    respond(show(&call.topic(Action::Describe)?))
}

pub(super) async fn all_configs(call: Call) -> Response {
    let names = ["topicConfigTable", "topicSeq", "maxTopicNum", "totalTopicNum"];
    json::page(&call, names, call.broker.topics(), |topic| (topic.name().to_owned(), show(topic)))
}

pub(super) async fn put(call: Call) -> Response {
    support::check(Subject::TopicField, |name| call.get(name).filter(|it| !it.is_empty()).map(str::to_owned))?;
    let read_queues = call.number("readQueueNums")?;
    let write_queues = call.number("writeQueueNums")?;
    let shape = Shape::new(read_queues, write_queues, call.number("perm")?, call.is_true("order"));
    call.broker.put_topic(call.text("topic")?, shape, call.get("attributes").unwrap_or_default()).await?;
    Ok(Frame::success())
}

pub(super) async fn put_list(call: Call) -> Response {
    for config in call.body::<ListBody>()?.topic_config_list {
        support::check(Subject::TopicField, |name| support::text_of(config.others.get(name)?))?;
        let TopicConfig { read_queue_nums: read_queues, write_queue_nums: write_queues, perm, order, .. } = config;
        let attributes: Vec<String> = config.attributes.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let shape = Shape::new(read_queues, write_queues, perm, order);
        call.broker.put_topic(&config.topic_name, shape, &attributes.join(",")).await?;
    }
    Ok(Frame::success())
}

pub(super) async fn delete(call: Call) -> Response {
    call.broker.delete_topic(call.text("topic")?).await?;
    Ok(Frame::success())
}

/// A route follows its topic, so the name server has nothing to delete.
pub(super) async fn delete_route(_call: Call) -> Response {
    Ok(Frame::success())
}

pub(super) async fn wipe_write_perm(call: Call) -> Response {
    Ok(Frame::success().with("wipeTopicCount", set_wiped(&call, true)?))
}

pub(super) async fn add_write_perm(call: Call) -> Response {
    Ok(Frame::success().with("addTopicCount", set_wiped(&call, false)?))
}

/// Returns the number of the named broker's topics.
fn set_wiped(call: &Call, is_wiped: bool) -> Result<usize, Error> {
    call.needs(Resource::Namespace, Action::AlterSettings)?;
    let settings = &call.broker.settings;
    let namespace = call.broker.ctx.namespace;
    if call.text("brokerName")? != settings.broker_name {
        return Ok(0);
    }
    if is_wiped {
        settings.wiped.lock().insert(namespace);
    } else {
        settings.wiped.lock().remove(&namespace);
    }
    Ok(call.broker.topics().len())
}

/// Some names have a route without a stored topic.
async fn routed_shape(call: &Call, name: &str) -> Result<Shape, Error> {
    let broker = &call.broker;
    let settings = &call.broker.settings;
    if name == TEMPLATE {
        // The refusal of a send names the missing right, which the client would otherwise hide.
        let was_denied = std::mem::take(&mut call.connection.lock().was_denied_route);
        let exists = was_denied || broker.creates_topics().await?;
        let shape = Shape::of_queues(broker.tuned(Tunable::DefaultQueues).await? as u32);
        return if exists { Ok(shape) } else { Err(Error::NoTopic(name.to_owned())) };
    }
    let names_broker =
        name == settings.broker_name || matches!(name.strip_prefix(settings.cluster_name), Some("" | REPLY_SUFFIX));
    if names_broker && !broker.ctx.allows_topic(name, Action::Describe) {
        return Ok(Shape::of_queues(1));
    }
    match broker.topic(name, Action::Describe) {
        Err(Error::NoTopic(_)) if name == TRACE => Ok(broker.own_topic(name).await?.shape),
        // A consumer asks for its retry topic before the heartbeat that creates the topic, and not again for 30 s.
        Err(Error::NoTopic(_)) if names_broker || name.starts_with(RETRY_PREFIX) => Ok(Shape::of_queues(1)),
        Err(Error::Denied(why)) => {
            call.connection.lock().was_denied_route = true;
            Err(Error::Denied(why))
        }
        found => Ok(found?.shape),
    }
}

/// Each broker comes with its permission. The template's route cuts the writable queues to the readable ones, so every
/// broker states both counts.
fn show_route(brokers: &[(Value, u32)], shape: Shape) -> Frame {
    let queues = brokers.iter().map(|(broker, perm)| {
        json!({
            "brokerName": broker["brokerName"],
            "readQueueNums": shape.unreserved_read_count(),
            "writeQueueNums": shape.unreserved_write_count(),
            "perm": perm,
            "topicSysFlag": 0,
        })
    });
    let brokers = Vec::from_iter(brokers.iter().map(|(broker, _)| broker));
    let queues = Value::from_iter(queues);
    let route = json!({"brokerDatas": brokers, "queueDatas": queues, "filterServerTable": {}});
    Frame::success().with_body(route.to_string())
}

fn show(topic: &Topic) -> Value {
    json!({
        "topicName": topic.name(),
        // Apache has no such field. An import recognizes its own topics by the id.
        "topicId": topic.stored.id().0,
        "readQueueNums": topic.shape.unreserved_read_count(),
        "writeQueueNums": topic.shape.unreserved_write_count(),
        "perm": topic.shape.perm,
        "order": topic.shape.is_ordered,
        "topicFilterType": "SINGLE_TAG",
        "topicSysFlag": 0,
        "attributes": Value::from_iter(topic.attributes()),
    })
}
