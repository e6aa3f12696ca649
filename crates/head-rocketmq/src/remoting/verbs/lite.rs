// SPDX-License-Identifier: Apache-2.0
//! Lite topics as mqadmin shows them: their parents, their groups' lag, and their subscribers.
//!
//! A subscription lives in its client's connection, so these requests ask the clients' sessions.

use super::call::Call;
use super::json::respond;
use crate::clients::{Client, Inquiry, Selection, Style};
use crate::errors::Error;
use crate::lease::lite;
use crate::progress::Position;
use crate::remoting::refusal::{Refusal, Response};
use crate::remoting::wire::{Frame, code};
use crate::topics::Topic;
use kernel::api::command::LocateBy;
use kernel::api::lease::LedgerStats;
use kernel::auth::{Action, Resource};
use serde::Deserialize;
use serde_json::{Map, json};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A group's answer reads the oldest unfinished message in this many lite topics: the ones with the most lag.
const LAGGING_MAX: usize = 128;

/// The part of a gRPC consumer's running information that lists its lite topics.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Subscribed {
    lite_topics: BTreeSet<String>,
}

/// The sizes of Apache's own tables are -1.
pub(super) async fn broker(call: Call) -> Response {
    call.needs(Resource::Namespace, Action::Describe)?;
    let parents = call.broker.topics().into_iter().filter(|topic| topic.message_type() == "LITE");
    let expiries = Map::from_iter(parents.map(|parent| (parent.name().to_owned(), expiry_minutes(&parent).into())));
    respond(json!({
        "storeType": "polylog",
        "currentLmqNum": call.broker.lite_topic_count(None),
        "topicMeta": expiries,
        "groupMeta": groups_by_parent(&call).await?,
        "maxLmqNum": -1,
        "liteSubscriptionCount": -1,
        "orderInfoCount": -1,
        "cqTableSize": -1,
        "offsetTableSize": -1,
        "eventMapSize": -1,
    }))
}

pub(super) async fn parent(call: Call) -> Response {
    let parent = find_parent(&call, call.text("topic")?)?;
    let sees_all = call.broker.ctx.allows(Resource::Namespace, Action::Describe);
    respond(json!({
        "topic": parent.name(),
        "ttl": expiry_minutes(&parent),
        "groups": groups_by_parent(&call).await?.remove(parent.name()).unwrap_or_default(),
        "liteTopicCount": call.broker.lite_topic_count(Some(&parent)),
        "lmqNum": if sees_all { call.broker.lite_topic_count(None) as i64 } else { -1 },
    }))
}

pub(super) async fn topic(call: Call) -> Response {
    let broker = &call.broker;
    let name = call.text("liteTopic")?;
    let parent = find_parent(&call, call.text("parentTopic")?)?;
    let mut subscribers = Vec::new();
    for client in broker.clients(Selection::All).await? {
        for (group, _) in client.consumers.iter().filter(|(_, one)| one.subscriptions.contains_key(parent.name())) {
            if subscribed(&call, group, &client).await?.contains(name) {
                subscribers.push(json!({"clientId": client.id, "group": group}));
            }
        }
    }
    let mut min = 0;
    let mut max = 0;
    let mut last_ms = None;
    if let Ok(topic) = broker.lite_topic(&parent, name) {
        (min, max) = (broker.locate(&topic, 0, LocateBy::Start).await?, broker.locate(&topic, 0, LocateBy::End).await?);
        last_ms = broker.store_ms(&topic, 0, max.saturating_sub(1)).await?;
    }
    respond(json!({
        "parentTopic": parent.name(),
        "liteTopic": name,
        "subscriber": subscribers,
        "topicOffset": {"minOffset": min, "maxOffset": max, "lastUpdateTimestamp": last_ms.unwrap_or(0)},
        "shardingToBroker": !call.is_deputy(&parent),
    }))
}

pub(super) async fn client(call: Call) -> Response {
    let group = call.text("group")?;
    let id = call.text("clientId")?;
    let parent = find_parent(&call, call.text("parentTopic")?)?;
    let clients = call.broker.clients(Selection::ConsumerGroup(group.to_owned())).await?;
    let mut shown = json!({"parentTopic": parent.name(), "group": group, "clientId": id, "liteTopicCount": -1});
    if let Some(client) = clients.iter().find(|client| client.id == id) {
        let names = subscribed(&call, group, client).await?;
        let count_max = call.natural("maxCount")?.map_or(usize::MAX, |count| count as usize);
        shown["liteTopicCount"] = names.len().into();
        shown["lastAccessTime"] = client.seen_ms.into();
        shown["liteTopicSet"] = names.iter().take(count_max).map(|name| lite::full_name(&parent, name)).collect();
    }
    respond(shown)
}

pub(super) async fn group(call: Call) -> Response {
    let broker = &call.broker;
    let group = call.text("group")?;
    let only = call.get("liteTopic").filter(|name| !name.is_empty());
    broker.describe_group(group).await?;
    // Unchecked: `describe_group` has asked about the group, and `by_name` asks about each parent.
    let ledgers = broker.as_system().ledgers(Some(group), 0).await?;
    let catalog = broker.catalog();
    let mut parents: BTreeSet<_> = ledgers.iter().filter_map(|one| Some(lite::split(&one.source)?.0)).collect();
    // mqadmin adds up the lag of all brokers in the parent's route.
    let is_deputy = |parent| broker.topic(parent, Action::Describe).is_ok_and(|parent| call.is_deputy(&parent));
    parents.retain(|parent| catalog.by_name(&broker.ctx, parent).is_some() && !is_deputy(*parent));
    let is_shown = |(parent, name)| only.is_none_or(|only| only == name) && parents.contains(parent);
    let mut ledgers: Vec<&LedgerStats> =
        ledgers.iter().filter(|one| lite::split(&one.source).is_some_and(is_shown)).collect();
    let lag = |ledger: &LedgerStats| ledger.backlog + ledger.leased;
    ledgers.sort_by_key(|ledger| Reverse(lag(ledger)));
    let total: u64 = ledgers.iter().map(|ledger| lag(ledger)).sum();
    let mut shown = json!({"group": group, "liteTopic": only, "totalLagCount": total});
    let mut lagging = Vec::new();
    for ledger in ledgers.into_iter().take(LAGGING_MAX) {
        let Some((parent, name)) = lite::split(&ledger.source) else { continue };
        // A lite topic may expire at any time.
        let Ok(topic) = broker.lite_topic(&broker.topic(parent, Action::Describe)?, name) else { continue };
        shown["parentTopic"] = parent.into();
        if only.is_some() {
            let progress = Position::of(ledger).progress();
            let last_ms = if progress > 0 { broker.store_ms(&topic, 0, progress - 1).await? } else { None };
            shown["liteTopicOffsetWrapper"] = json!({
                "brokerOffset": ledger.end.0,
                "consumerOffset": progress,
                "lastTimestamp": last_ms.unwrap_or(0),
            });
        }
        if lag(ledger) > 0
            && let Some(since_ms) = broker.store_ms(&topic, 0, ledger.floor.0).await?
        {
            lagging.push((
                since_ms,
                json!({"liteTopic": name, "lagCount": lag(ledger), "earliestUnconsumedTimestamp": since_ms}),
            ));
        }
    }
    let count_max = call.natural("topK")?.map_or(LAGGING_MAX, |count| count as usize);
    shown["lagCountTopK"] = lagging.iter().take(count_max).map(|(_, row)| row.clone()).collect();
    lagging.sort_by_key(|(since_ms, _)| *since_ms);
    shown["earliestUnconsumedTimestamp"] = lagging.first().map_or(-1, |(since_ms, _)| *since_ms).into();
    shown["lagTimestampTopK"] = lagging.into_iter().take(count_max).map(|(_, row)| row).collect();
    respond(shown)
}

/// A poll waits on its lite topics themselves, so no event can be lost and none is left to dispatch.
pub(super) async fn dispatch(call: Call) -> Response {
    call.broker.describe_group(call.text("group")?).await?;
    Ok(Frame::success())
}

fn find_parent(call: &Call, name: &str) -> Result<Topic, Refusal> {
    let topic = call.broker.topic(name, Action::Describe)?;
    if topic.message_type() != "LITE" {
        return Err(Refusal::new(code::INVALID_PARAMETER, format!("Topic [{name}] type not match.")));
    }
    Ok(topic)
}

fn expiry_minutes(parent: &Topic) -> i32 {
    parent.attribute("lite.topic.expiration").and_then(|minutes| minutes.parse().ok()).unwrap_or(-1)
}

async fn groups_by_parent(call: &Call) -> Result<BTreeMap<String, Vec<String>>, Error> {
    let mut by_parent = BTreeMap::<String, Vec<String>>::new();
    for (group, mut settings) in call.broker.groups().await? {
        if let Some(parent) = settings.attributes.remove("lite.bind.topic") {
            by_parent.entry(parent).or_default().push(group);
        }
    }
    Ok(by_parent)
}

/// A Remoting consumer's answer lists no lite topics, and neither does a client that has just left.
async fn subscribed(call: &Call, group: &str, client: &Client) -> Result<BTreeSet<String>, Error> {
    if client.consumers.get(group).is_none_or(|consumer| consumer.style != Style::Pop) {
        return Ok(BTreeSet::new());
    }
    match call.broker.call(group, &client.id, Inquiry::RunningInfo { with_stack: false }, None).await {
        Err(Error::Offline(_)) => Ok(BTreeSet::new()),
        answer => Ok(serde_json::from_slice::<Subscribed>(&answer?).unwrap_or_default().lite_topics),
    }
}
