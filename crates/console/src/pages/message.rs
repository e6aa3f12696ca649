// SPDX-License-Identifier: Apache-2.0
//! One message: its body, its headers, its place, and what each group has done with the message.
//!
//! The address has `topic`, `partition` and `offset`, or else `queue` and `offset`.

use crate::actions::primary;
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, icon, text};
use crate::view::{Ask, Outcome, View};
use crate::words::Words;
use icondata_lu as lu;
use maud::{Markup, html};
use ops::admin::inspect::{GroupStatus, MessageAnswer, Status};
use ops::admin::messages::{MessageState, Payload};
use ops::admin::{Fields, Result};
use ops::text::body::{self, Form};
use ops::text::moment::write_rfc3339;

pub async fn show(view: &View<'_>) -> Result<Screen> {
    let answer: MessageAnswer = ask(view).get().await?;
    let timeline = super::trace::timeline(view).await;
    let message = &answer.message;
    let (kind, name) = source(view);
    let offset = message.offset.to_string();
    let partition = message.partition.map(|number| number.to_string());
    let properties = message.properties.iter().map(|(name, value)| (name.as_str(), text::plain(value)));
    let headers = message.headers.iter();
    let headers = headers.map(|it| (it.name.as_str(), it.value.as_ref().map_or("null", |it| &it.data).to_owned()));
    let headers = fields(view, ("Headers", "消息头"), headers.collect());
    let has_properties = !message.properties.is_empty();
    let content = html! {
        @if let Some(attributes) = &message.event { (event(view, attributes)) }
        (payload(view, message.value.as_ref()))
        @if partition.is_some() { (groups(view, &answer)) }
        (timeline)
        div.columns {
            (position(view, &answer))
            @if has_properties { (fields(view, ("Properties", "属性"), properties.collect())) } @else { (headers) }
        }
        @if has_properties { (headers) }
    };
    let buttons = html! {
        @if message.value.is_some() {
            form action="/console/download" {
                (parts::hidden(&view.fields_without(&["form"])))
                button.button { (icon(lu::LuDownload)) (view.t(("Download", "下载"))) }
            }
        }
        @match &partition {
            Some(index) => (primary(view, "copy-record", &[("name", name), ("partition", index), ("offset", &offset)])),
            None => (primary(view, "copy-message", &[("name", name), ("offset", &offset)])),
        }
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

pub fn state(view: &View, state: MessageState) -> Markup {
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

fn ask<'a>(view: &'a View<'a>) -> Ask<'a> {
    let (kind, name) = source(view);
    let ask = if kind == "queue" { view.ask("message") } else { view.ask("record").passing("partition", "partition") };
    ask.name(name).name(view.query.get("offset"))
}

fn payload(view: &View, payload: Option<&Payload>) -> Markup {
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
    let json = payload.decoded.as_ref().and_then(|decoded| Some((decoded.json.as_ref()?, decoded.truncated)));
    let decoded = json.filter(|_| wanted.is_none());
    let choices = html! { div.ranges {
        @if json.is_some() {
            a href=(view.here(&[("form", "")])) aria-current=[decoded.map(|_| "true")] { (view.t(("Decoded", "已解码"))) }
        }
        @for form in &forms {
            a href=(view.here(&[("form", label(*form).0)]))
                aria-current=[(*form == chosen && decoded.is_none()).then_some("true")] { (label(*form).1) }
        }
    } };
    let lines = decoded.map_or_else(|| body::show(&bytes, chosen), |(json, _)| body::show(json.as_bytes(), Form::Json));
    let size = ops::text::bytes(payload.bytes);
    let part = ops::text::bytes(bytes.len() as u64);
    let shown = html! { div.inside {
        pre.payload tabindex="0" {
            @for line in lines.split_terminator('\n') { (text::visible(line, usize::MAX)) "\n" }
        }
        p.muted.small {
            @if decoded.is_some_and(|(_, is_cut)| is_cut) {
                (say!(view, "The start of {size}", "共 {size}，仅显示开头"))
            } @else if decoded.is_none() && (bytes.len() as u64) < payload.bytes {
                (say!(view, "The first {part} of {size}. The download is complete.",
                    "共 {size}，仅显示前 {part}，下载可得完整内容。"))
            } @else { (size) }
            @if let Some(decoded) = &payload.decoded { " · " (text::schema(view, decoded)) }
        }
    } };
    parts::card(title, choices, shown)
}

fn position(view: &View, answer: &MessageAnswer) -> Markup {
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
        (("Time", "时间"), text::maybe(write_rfc3339(message.timestamp_ms), |time| text::code(&time))),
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

/// The attributes that tell an event from others come first.
fn event(view: &View, attributes: &Fields) -> Markup {
    const FIRST: [&str; 5] = ["type", "source", "subject", "id", "time"];
    let mut shown: Vec<_> = attributes.iter().map(|(name, value)| (name.as_str(), text::plain(value))).collect();
    shown.sort_by_key(|(name, _)| FIRST.iter().position(|first| first == name).unwrap_or(FIRST.len()));
    fields(view, ("CloudEvent attributes", "CloudEvent 属性"), shown)
}

fn fields(view: &View, title: Words, fields: Vec<(&str, String)>) -> Markup {
    let list = html! {
        @if fields.is_empty() { p.nothing { (view.t(("None.", "无。"))) } } @else {
            dl.fields { @for (name, value) in &fields {
                div {
                    dt { (text::name(name)) }
                    dd { @if value.is_empty() { (text::none()) } bdi { (text::long(value)) } }
                }
            } }
        }
    };
    parts::card(view.t(title), html! {}, list)
}

fn groups(view: &View, answer: &MessageAnswer) -> Markup {
    let link = |it: &GroupStatus| view.link("group", &[("name", &it.group_id), ("protocol", &it.protocol)]);
    let table = Table::new(view, &answer.groups)
        .text(("Group", "消费组"), |it| html! { a href=(link(it)) { (text::name(&it.group_id)) } })
        .text(("Protocol", "协议"), |it| parts::protocol(&it.protocol))
        .text(("Status", "状态"), |it| match it.status {
            Status::Waiting => parts::state(Tone::Idle, view.t(("Waiting", "待消费"))),
            Status::Leased => parts::state(Tone::Good, view.t(("Leased", "处理中"))),
            Status::Retrying => parts::state(Tone::Warn, view.t(("Retrying", "重试中"))),
            Status::Passed => parts::state(Tone::Good, view.t(("Passed", "已消费或跳过"))),
        })
        .text(("Until", "截止"), |it| text::maybe(it.until_ms, |until_ms| text::moment(view, until_ms)))
        .number(("Deliveries", "投递次数"), |it| text::maybe(it.deliveries, text::count))
        .number(("Committed offset", "已提交位点"), |it| text::maybe(it.committed_offset, text::offset))
        .card(("Groups", "消费组"), ("No group that you may see reads this topic.", "没有你可见的消费组读取该主题。"));
    html! {
        @if !answer.groups_complete {
            p.notice.warn {
                (icon(lu::LuTriangleAlert)) (view.t(("Some groups may be missing.", "部分消费组可能未列出。")))
            }
        }
        (table)
    }
}
