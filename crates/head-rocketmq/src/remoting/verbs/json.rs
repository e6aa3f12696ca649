// SPDX-License-Identifier: Apache-2.0
//! The JSON shapes that several responses share.

use super::call::Call;
use crate::remoting::refusal::Response;
use crate::remoting::routes::{Entrance, MASTER_ID, Routes};
use crate::remoting::wire::Frame;
use crate::settings::Settings;
use serde_json::{Value, json};
use std::fmt::Display;

/// A success with this body.
pub(super) fn respond(body: impl Display) -> Response {
    Ok(Frame::success().with_body(body.to_string()))
}

pub(super) fn message_queue(call: &Call, topic: &str, queue: impl Into<i64>) -> Value {
    json!({"topic": topic, "brokerName": call.broker.settings.broker_name, "queueId": queue.into()})
}

/// Writes a map as Java's fastjson does. The keys may be objects, so the result is not standard JSON.
pub(super) fn map(entries: impl IntoIterator<Item = (Value, impl Display)>) -> String {
    let entries: Vec<String> = entries.into_iter().map(|(key, value)| entry(&key, value)).collect();
    format!("{{{}}}", entries.join(","))
}

/// One entry of such a map. A long list keeps its rows as text, because a `Value` takes ten times the memory.
pub(super) fn entry(key: &Value, value: impl Display) -> String {
    format!("{key}:{value}")
}

/// The broker that has the queues, with all its addresses.
pub(super) fn broker_data(settings: &Settings, routes: Routes<'_>) -> Value {
    let replicas = routes.replicas().map(|replica| (replica.replica_id(), routes.address(replica)));
    broker(settings, settings.broker_name, [(MASTER_ID, routes.first_address())].into_iter().chain(replicas))
}

pub(super) fn deputy_data(settings: &Settings, routes: Routes<'_>, deputy: Entrance<'_>) -> Value {
    broker(settings, &routes.name(deputy), [(MASTER_ID, routes.address(deputy))])
}

pub(super) fn broker(settings: &Settings, name: &str, addresses: impl IntoIterator<Item = (u64, String)>) -> Value {
    let addresses = Value::from_iter(addresses.into_iter().map(|(id, address)| (id.to_string(), address)));
    json!({"cluster": settings.cluster_name, "brokerName": name, "brokerAddrs": addresses})
}

/// Answers with a table by name, or with the page that the fields `from` and `count_max` select.
pub(super) fn page<T>(
    call: &Call,
    [table, from, count_max, total]: [&str; 4],
    rows: Vec<T>,
    show: impl Fn(&T) -> (String, Value),
) -> Response {
    let rest = rows.get(call.natural(from)?.unwrap_or(0) as usize..).unwrap_or_default();
    let count_max = call.natural(count_max)?.map_or(rest.len(), |count| count as usize);
    // The Java client never asks for a page that would hold only the last row.
    let count = if rest.len() > count_max + 1 { count_max } else { rest.len() };
    let shown = map(rest[..count].iter().map(show).map(|(name, row)| (Value::from(name), row)));
    // A client starts over when the version changes between its pages.
    let version = json!({"counter": rows.len(), "timestamp": 0, "stateVersion": 0});
    Ok(respond(format_args!(r#"{{"{table}":{shown},"dataVersion":{version}}}"#))?.with(total, rows.len()))
}

/// Apache's code of a tag: Java's `String.hashCode`.
pub(super) fn tag_code(tag: &str) -> i32 {
    tag.encode_utf16().fold(0, |hash: i32, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)))
}
