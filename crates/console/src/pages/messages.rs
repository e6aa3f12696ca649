// SPDX-License-Identifier: Apache-2.0
//! The records of a topic and the messages of a queue, as rows that unfold. Looking changes nothing.

use crate::parts::{self, icon, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Markup, html};
use ops::admin::messages::{Message, Messages, Payload, Record, Records};
use ops::admin::topics::TopicAnswer;
use ops::admin::{AdminError, Result};
use serde_json::json;

const ROWS_MAX: u64 = 20;
const STATES: [(&str, Words); 3] =
    [("ready", ("Ready", "待消费")), ("delivered", ("Unacknowledged", "未确认")), ("held", ("Delayed", "延迟中"))];

/// One partition's records from the address's `offset` on. Without an offset, the newest records.
pub async fn records(view: &View<'_>, topic: &TopicAnswer) -> Result<Markup> {
    let number = |name| match view.query.get(name).trim() {
        "" => Ok(None),
        given => given.parse::<u64>().map(Some).map_err(|_| AdminError::invalid(format!("{name} is not a number"))),
    };
    let filled = topic.partitions.iter().find(|it| it.end_offset > it.start_offset);
    let partition = number("partition")?.unwrap_or(filled.map_or(0, |it| it.partition.into()));
    let known = topic.partitions.iter().find(|it| u64::from(it.partition) == partition);
    let (start, end) = known.map_or((0, 0), |it| (it.start_offset, it.end_offset));
    let gaps = known.map(|it| it.gap_list()).unwrap_or_default();
    let offset = number("offset")?.unwrap_or(gaps.offset_before(end, ROWS_MAX)).max(start);
    let ask = view.ask("records").name(&topic.name).with("partition", partition).with("offset", offset);
    let read = ask.with("limit", ROWS_MAX).get::<Records>().await;
    let at = |offset: u64| view.here(&[("partition", &partition.to_string()), ("offset", &offset.to_string())]);
    Ok(html! { section.card {
        form.toolbar.left action=(view.path) {
            (parts::hidden(&view.fields_without(&["partition", "offset"])))
            label {
                (view.t(("Partition", "分区")))
                input type="number" name="partition" value=(partition) min="0" max=(topic.partition_count.max(1) - 1);
            }
            label {
                (view.t(("From offset", "起始位点")))
                input type="number" name="offset" value=(view.query.get("offset")) min="0"
                    placeholder=(view.t(("newest", "最新")));
            }
            button.button { (view.t(("Read", "读取"))) }
        }
        @match &read {
            Err(error) => div.inside { (parts::failure(view.look, error)) },
            Ok(read) => {
                @for it in &read.records { (record(view, &topic.name, partition, it)) }
                @if read.records.is_empty() { p.nothing { (view.t(("No record is here.", "这里没有消息。"))) } }
                @if offset > start || read.next_offset < read.end_offset {
                    div.pager {
                        @if offset > start {
                            a.button href=(at(gaps.offset_before(offset, ROWS_MAX))) { (view.t(("Older", "更早"))) }
                        }
                        @if read.next_offset < read.end_offset {
                            a.button href=(at(read.next_offset)) { (view.t(("Newer", "更新"))) }
                        }
                    }
                }
            }
        }
    } })
}

/// The first messages of a queue, in the state that the address selects.
pub async fn peek(view: &View<'_>, queue: &str) -> Result<Markup> {
    let state = STATES.iter().find(|state| state.0 == view.query.get("state")).unwrap_or(&STATES[0]).0;
    let bytes_max = text::BODY_CHARS_MAX;
    let look = json!({ "count": ROWS_MAX, "settlement": "requeue", "state": state, "payload_bytes_max": bytes_max });
    let Messages { messages } = view.ask("take").name(queue).body(look).get().await?;
    let states = html! { div.ranges { @for (id, title) in STATES {
        a href=(view.here(&[("state", id)])) aria-current=[(id == state).then_some("true")] { (view.t(title)) }
    } } };
    let body = html! {
        @for (index, it) in messages.iter().enumerate() { (message(view, queue, index + 1, it)) }
        @if messages.is_empty() { p.nothing { (view.t(("No message is in this state.", "没有处于该状态的消息。"))) } }
    };
    let title = say!(
        view,
        "The first {ROWS_MAX} messages. Looking changes nothing.",
        "前 {ROWS_MAX} 条消息，查看不会改变队列。"
    );
    Ok(parts::card(&title, states, body))
}

fn record(view: &View, topic: &str, partition: u64, record: &Record) -> Markup {
    let data = |payload: &Option<Payload>| payload.as_ref().map_or_else(|| "null".to_owned(), |it| it.data.clone());
    let headers = parts::pairs(record.headers.iter().map(|header| (&header.name, data(&header.value))));
    let moment = text::maybe(u64::try_from(record.timestamp_ms).ok(), |at_ms| text::moment(view, at_ms));
    let key = text::maybe(record.key.as_ref(), text::preview);
    let at = [("topic", topic), ("partition", &partition.to_string()), ("offset", &record.offset.to_string())];
    let metadata = html! { (open(view, &at)) @if !record.headers.is_empty() { (headers) } };
    row(view, [text::offset(record.offset), moment, key], metadata, record.value.as_ref())
}

fn message(view: &View, queue: &str, position: usize, message: &Message) -> Markup {
    let again = html! { @if message.redelivered { (parts::badge(view.t(("redelivered", "已重投")))) } };
    let mut properties = message.properties.clone();
    let headers = properties.remove("headers").and_then(|headers| headers.as_object().cloned()).unwrap_or_default();
    let route = [("exchange", &message.exchange), ("routing_key", &message.key)].map(|(name, it)| (name, it.clone()));
    let others = properties.iter().chain(&headers).map(|(name, value)| (name.as_str(), text::plain(value)));
    let at = [("queue", queue), ("offset", &message.offset.to_string())];
    let metadata = html! { (open(view, &at)) (parts::pairs(route.into_iter().chain(others))) };
    row(view, [html! { code { "#" (position) } }, again, text::name(&message.key)], metadata, Some(&message.payload))
}

fn open(view: &View, place: &[(&str, &str)]) -> Markup {
    html! { div { a.button href=(view.link("message", place)) { (view.t(("Open the message", "打开消息"))) } } }
}

pub(super) fn row(view: &View, cells: [Markup; 3], metadata: Markup, body: Option<&Payload>) -> Markup {
    html! { details.message {
        summary {
            (icon(lu::LuChevronRight))
            @for cell in cells { span { (cell) } }
            span { (body.map_or_else(|| parts::badge("null"), text::preview)) }
        }
        div.inside { (metadata) @if let Some(body) = body { (text::body(view, body)) } }
    } }
}
