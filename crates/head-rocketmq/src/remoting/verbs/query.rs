// SPDX-License-Identifier: Apache-2.0
//! Finds stored messages for operators: by key, by unique id, and by physical offset.

use super::call::Call;
use super::json::{respond, tag_code};
use crate::errors::Error;
use crate::filter::Filter;
use crate::ids;
use crate::message::View;
use crate::read::{Pull, Search, Stored};
use crate::remoting::refusal::{Refusal, Response};
use crate::remoting::wire::stored::{self, StoredPosition};
use crate::remoting::wire::{Frame, code};
use bytes::Bytes;
use kernel::api::find::TermKind;
use kernel::auth::Action;
use serde_json::json;

/// Apache's limit on the matches of one query.
const MATCHES_MAX: usize = 64;

pub(super) async fn by_key(call: Call) -> Response {
    let kind = match call.get("indexType") {
        _ if call.is_true("_UNIQUE_KEY_QUERY") => TermKind::Id,
        Some("U") => TermKind::Id,
        Some("K") | None => TermKind::Key,
        Some(other) => return Err(Refusal::unsupported(format_args!("index type {other}"))),
    };
    // Clients guess the time of a unique id from the id's bytes, which fails for the ids of other clients.
    let begin_ms = if kind == TermKind::Id { 0 } else { call.number("beginTimestamp")? };
    let search = Search {
        kind,
        term: Bytes::copy_from_slice(call.text("key")?.as_bytes()),
        times_ms: begin_ms..=call.number("endTimestamp")?,
        count_max: call.number::<usize>("maxNum")?.clamp(1, MATCHES_MAX),
    };
    let topic = call.topic(Action::Read)?;
    if call.is_deputy(&topic) {
        let why = format!("can not find message, because only {} searches", call.broker.settings.broker_name);
        return Err(Refusal::new(code::QUERY_NOT_FOUND, why));
    }
    let mut matches = call.broker.search(&topic, search).await?;
    // Apache answers in the order of its log, and the Dashboard lists a message's trace in that order.
    matches.sort_by_key(|one| (one.store_ms, one.queue, one.offset));
    if matches.is_empty() {
        return Err(Refusal::new(code::QUERY_NOT_FOUND, "can not find message, maybe time range not correct"));
    }
    let frame = messages(&call, &matches)?;
    Ok(frame.with("indexLastUpdateTimestamp", call.broker.now().wall_ms).with("indexLastUpdatePhyoffset", 0))
}

pub(super) async fn by_offset(call: Call) -> Response {
    let found = call.broker.message_at(call.number("offset")?, &[call.get("topic").unwrap_or_default()]).await?;
    Ok(messages(&call, &[found])?)
}

/// Lists the entries that Apache's index of a queue would have.
pub(super) async fn queue_entries(call: Call) -> Response {
    let topic = &call.topic(Action::Read)?;
    let queue = call.number("queueId")?;
    let mut entries = Vec::new();
    let offset = call.number("index")?;
    let count_max = call.number::<u32>("count")?.min(1024);
    let partition = topic.queue(queue)?.partition;
    let filter = &Filter::default();
    let list = |offset, view: &View<'_>| {
        entries.push(json!({
            "physicOffset": ids::physical_offset(partition, offset),
            "physicSize": view.body.len(),
            "tagsCode": tag_code(view.tag().unwrap_or_default()),
        }));
    };
    let pull = Pull { topic, queue, offset, count_max, bytes_max: 1024 * 1024, filter, until_us: 0 };
    let pulled = call.broker.pull(pull, list).await?;
    respond(json!({"queueData": entries, "minQueueIndex": pulled.min, "maxQueueIndex": pulled.max}))
}

fn messages(call: &Call, found: &[Stored]) -> Result<Frame, Error> {
    let mut body = Vec::new();
    for &Stored { ref topic, queue, offset, store_ms, ref message } in found {
        let physical_offset = ids::physical_offset(topic.queue(queue)?.partition, offset);
        let place = StoredPosition { topic: topic.name(), queue, offset, physical_offset };
        stored::write_message(&mut body, (&call.broker.settings, call.store_host()), place, message, store_ms);
    }
    Ok(Frame::success().with_body(body))
}
