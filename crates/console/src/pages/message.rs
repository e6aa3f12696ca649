// SPDX-License-Identifier: Apache-2.0
//! One message: its body, its headers, its place, and what each group has done with the message.
//!
//! The address has `topic`, `partition` and `offset`, or else `queue` and `offset`.

use crate::actions::{button, primary};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, icon, payload, text};
use crate::view::{Ask, Outcome, View};
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::dead_letters::shapes::DeadLetter;
use ops::admin::inspect::{GroupStatus, LetterPlace, MessageAnswer, Status};
use ops::admin::messages::{MessageState, Payload};
use ops::admin::schemas::Decoded;
use ops::text::body::{self, Form};

/// The page shows this much of a header, and links to the page with `long`, which shows this much of every part.
const HEADER_BYTES_MAX: usize = 12 * 1024;
const LONG_BYTES_MAX: usize = 1024 * 1024;
/// These attributes tell an event from others.
const FIRST_ATTRIBUTES: [&str; 5] = ["type", "source", "subject", "id", "time"];

pub async fn show(view: &View<'_>) -> Result<Screen> {
    let is_long = view.query.find("long").is_some();
    let request = if is_long { ask(view).with("value_bytes_max", LONG_BYTES_MAX) } else { ask(view) };
    let answer: MessageAnswer = request.get().await?;
    let timeline = super::trace::timeline(view).await;
    let message = &answer.message;
    let (kind, name) = source(view);
    let offset = message.offset.to_string();
    let partition = message.partition.map(|number| number.to_string());
    let header_bytes_max = if is_long { usize::MAX } else { HEADER_BYTES_MAX };
    let mut values = message.headers.iter().flat_map(|header| &header.value);
    let has_more = !is_long && (message.is_cut() || values.any(|value| value.data.len() > header_bytes_max));
    let card = |title, body| parts::card(view.t(title), html! {}, body);
    let content = html! {
        @if let Some(letter) = &answer.dead_letter { (death(view, letter)) }
        @if let Some(attributes) = &message.event {
            (card(("CloudEvent attributes", "CloudEvent 属性"), payload::properties(view, attributes, &FIRST_ATTRIBUTES)))
        }
        (body_card(view, message.value.as_ref()))
        @if !message.headers.is_empty() {
            (card(("Headers", "消息头"), payload::headers(view, message, header_bytes_max)))
        }
        @if partition.is_some() { (groups(view, &answer)) }
        (timeline)
        div.columns {
            (position(view, &answer))
            @if !message.properties.is_empty() {
                (card(("Properties", "属性"), payload::properties(view, &message.properties, &[])))
            }
        }
    };
    let mut place = vec![("offset", offset.as_str())];
    if let Some(partition) = &partition {
        place.push(("partition", partition));
    }
    let (stored_in, copy, edit) = match partition {
        Some(_) => ("topic", "copy-record", "edit-record"),
        None => ("queue", "copy-message", "edit-message"),
    };
    let this = [&[("name", name), ("kind", stored_in)], &place[..]].concat();
    // A corrected letter belongs in the queue where it died. The letter of a topic may name any destination.
    let died_in = answer.dead_letter.as_ref().and_then(|it| it.destination.as_deref()).filter(|_| partition.is_none());
    let edited = [&[("name", died_in.unwrap_or(name)), (kind, name)], &place[..]].concat();
    let buttons = html! {
        @if has_more { a.button href=(view.here(&[("long", "yes")])) { (view.t(("Show more", "显示更多"))) } }
        @if message.value.is_some() {
            form action="/console/download" {
                (parts::hidden(&view.fields_without(&["form"])))
                button.button { (icon(lu::LuDownload)) (view.t(("Download", "下载"))) }
            }
        }
        (button(view, edit, &edited))
        @if answer.dead_letter.is_some() { (button(view, "discard", &this)) (primary(view, "redrive", &this)) }
        @else { (button(view, copy, &this)) }
    };
    let state = html! {
        (parts::protocol(&message.protocol))
        @if let Some(it) = message.state { (state(view, it)) }
        (parts::object(view, kind, name))
        (text::maybe(u64::try_from(message.timestamp_ms).ok(), |at_ms| text::moment(view, at_ms)))
    };
    let title = say!(view, "Message {offset}", "消息 {offset}");
    Ok(Screen::new("messages", &title, content).state(state).buttons(buttons).live(false))
}

/// The whole body as a file.
pub async fn download(view: &View<'_>) -> Result<Outcome> {
    let MessageAnswer { message, .. } = ask(view).with("value_bytes_max", u32::MAX).get().await?;
    let name = format!("message-{}-{}.bin", message.partition.unwrap_or(0), message.offset);
    Ok(Outcome::Download { name, bytes: message.value.map(|value| value.to_bytes()).unwrap_or_default() })
}

pub fn state(view: &View, state: MessageState) -> Html {
    let (tone, word) = match state {
        MessageState::Ready => (Tone::Idle, ("Ready", "待消费")),
        MessageState::Delivered => (Tone::Good, ("Delivered", "未确认")),
        MessageState::Held => (Tone::Warn, ("Delayed", "延迟中")),
    };
    parts::state(tone, view.t(word))
}

/// The page and the name of the message's topic or queue.
fn source<'a>(view: &'a View) -> (&'static str, &'a str) {
    view.query.find("queue").map_or(("topic", view.query.get("topic")), |queue| ("queue", queue))
}

/// Asks for the message that the address names.
pub fn ask<'a>(view: &'a View<'a>) -> Ask<'a> {
    let (kind, name) = source(view);
    let ask = if kind == "queue" { view.ask("message") } else { view.ask("record").passing("partition", "partition") };
    ask.name(name).name(view.query.get("offset"))
}

fn body_card(view: &View, payload: Option<&Payload>) -> Html {
    let title = view.t(("Body", "消息体"));
    let Some(payload) = payload.filter(|payload| payload.bytes > 0) else {
        let words = if payload.is_some() {
            ("The body is empty.", "消息体为空。")
        } else {
            ("The value is null.", "消息值为 null。")
        };
        return parts::card(title, html! {}, html! { p.nothing { (view.t(words)) } });
    };
    let label = |form| match form {
        Form::Json => ("json", "JSON"),
        Form::Text => ("text", view.t(("Text", "文本"))),
        Form::Protobuf => ("protobuf", "Protobuf"),
        Form::Hex => ("hex", view.t(("Hex", "十六进制"))),
    };
    let bytes = payload.to_bytes();
    let forms = body::forms(&bytes);
    let wanted = forms.iter().find(|form| label(**form).0 == view.query.get("form"));
    let chosen = wanted.or(forms.first()).copied().unwrap_or(Form::Hex);
    let has_decoded = payload.decoded.as_ref().and_then(Decoded::value).is_some();
    let is_decoded = has_decoded && wanted.is_none();
    let choices = html! { div.ranges {
        @if has_decoded {
            a href=(view.here(&[("form", "")])) aria-current=[is_decoded.then_some("true")] {
                (view.t(("Decoded", "已解码")))
            }
        }
        @for form in &forms {
            a href=(view.here(&[("form", label(*form).0)]))
                aria-current=[(*form == chosen && !is_decoded).then_some("true")] { (label(*form).1) }
        }
    } };
    parts::card(title, choices, html! { div.inside { (payload::body(view, payload, wanted.copied())) } })
}

fn position(view: &View, answer: &MessageAnswer) -> Html {
    let message = &answer.message;
    let (kind, name) = source(view);
    let long = |value: &str| html! { code { bdi { (text::long(value)) } } };
    let mut details =
        vec![(if kind == "queue" { ("Queue", "队列") } else { ("Topic", "主题") }, parts::object(view, kind, name))];
    if let Some(partition) = message.partition {
        details.push((("Partition", "分区"), text::offset(partition.into())));
    }
    details.extend([
        (("Offset", "位点"), text::offset(message.offset)),
        (("Time", "时间"), text::time(view, message.timestamp_ms)),
        (("Key", "键"), text::maybe(message.key.as_ref(), text::preview)),
        (("Message id", "消息 ID"), text::maybe(message.id.as_deref(), long)),
    ]);
    if let Some(lease_holder) = &answer.lease_holder {
        let address = view.link("connection", &[("name", &lease_holder.id.to_string())]);
        details.push((
            ("Held by", "持有者"),
            html! { a href=(address) { (text::name(&lease_holder.name)) } " " (text::names(&lease_holder.user)) },
        ));
    }
    if let Some(due_ms) = message.due_at_ms {
        details.push((("Ready again", "再次可消费"), text::moment(view, due_ms)));
    }
    if message.failures > 0 {
        details.push((("Failed deliveries", "失败的投递"), text::count(message.failures)));
    }
    parts::details(view, ("Position", "位置"), details)
}

fn death(view: &View, letter: &DeadLetter) -> Html {
    let details = vec![
        (("Reason", "原因"), super::dead_letters::reason_word(view, &letter.reason)),
        (("Died", "失败时间"), text::time(view, letter.died_at_ms as i64)),
        (("Goes back to", "重投目标"), text::maybe(letter.destination.as_deref(), text::name)),
        (("Redrives", "重投次数"), text::count(letter.redrives)),
    ];
    parts::details(view, ("Dead letter", "死信"), details)
}

fn given_up(view: &View, letter: &LetterPlace) -> Html {
    let partition = letter.partition.to_string();
    let offset = letter.offset.to_string();
    let address = view.link("message", &[("topic", &letter.topic), ("partition", &partition), ("offset", &offset)]);
    html! {
        (parts::state(Tone::Bad, view.t(("Given up", "消费失败")))) " "
        a href=(address) { (view.t(("Open the dead letter", "查看死信"))) }
    }
}

fn groups(view: &View, answer: &MessageAnswer) -> Html {
    let link = |it: &GroupStatus| view.link("group", &[("name", &it.group_id), ("protocol", &it.protocol)]);
    let table = Table::new(view, &answer.groups)
        .text(("Group", "消费组"), |it| html! { a href=(link(it)) { (text::name(&it.group_id)) } })
        .text(("Protocol", "协议"), |it| parts::protocol(&it.protocol))
        .text(("Status", "状态"), |it| match it.status {
            Status::Waiting => parts::state(Tone::Idle, view.t(("Waiting", "待消费"))),
            Status::Leased => parts::state(Tone::Good, view.t(("Leased", "处理中"))),
            Status::Retrying => parts::state(Tone::Warn, view.t(("Retrying", "重试中"))),
            Status::GivenUp => text::maybe(it.letter.as_ref(), |letter| given_up(view, letter)),
            Status::Passed => parts::state(Tone::Idle, view.t(("Passed", "已消费或跳过"))),
        })
        .text(("Until", "截止"), |it| text::maybe(it.until_ms, |until_ms| text::moment(view, until_ms)))
        .number(("Deliveries", "投递次数"), |it| text::maybe(it.deliveries, text::count))
        .number(("Committed offset", "已提交位点"), |it| text::maybe(it.committed_offset, text::offset))
        .card(("Groups", "消费组"), ("No group that you may see reads this topic.", "没有你可见的消费组读取该主题。"));
    html! {
        @if !answer.groups_complete {
            p.notice.warn {
                (icon(lu::LuTriangleAlert))
                (view.t(("Some groups or their dead letters may be missing.", "部分消费组或其死信可能未列出。")))
            }
        }
        (table)
    }
}
