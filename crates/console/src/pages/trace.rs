// SPDX-License-Identifier: Apache-2.0
//! The trace: the timeline of one message, the newest steps of a queue or a connection, and the running traces.

use crate::actions::{button, primary};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::trace::{RunningTrace, Trace, TraceActor, TraceStep};

/// The card with one message's steps. The query has `topic`, `partition` and `offset`, or else `queue` and `offset`.
pub async fn timeline(view: &View<'_>) -> Html {
    let card = fetch(view).await.map(|trace| {
        let start = html! { @if let Some(queue) = view.query.find("queue") {
            a href=(view.link("trace", &[("queue", queue)])) { (view.t(("Trace of the queue", "队列的消息轨迹"))) }
        } };
        let body = html! {
            @if trace.steps.is_empty() { p.nothing { (view.t(why_empty(view, &trace))) } } @else {
                ol.timeline { @for step in &trace.steps { li {
                    (event(view, step)) (clock(view, step.at_ms)) span { (actor(view, &step.by)) }
                } } }
            }
            (notes(view, &trace))
        };
        parts::card(view.t(("Trace", "消息轨迹")), start, body)
    });
    parts::or_failure(view, card)
}

/// The newest steps of the queue, the connection or the partition that the query names.
pub async fn show(view: &View<'_>) -> Result<Screen> {
    let subjects = ["queue", "connection", "topic"].map(|field| Some((field, view.query.find(field)?)));
    let Some(subject @ (field, name)) = subjects.into_iter().flatten().next() else { return running(view).await };
    let shown = text::short(name);
    let title = match field {
        "queue" => say!(view, "Trace of queue {shown}", "队列 {shown} 的消息轨迹"),
        "topic" => say!(view, "Trace of topic {shown}", "主题 {shown} 的消息轨迹"),
        _ => say!(view, "Trace of connection {shown}", "连接 {shown} 的消息轨迹"),
    };
    if view.query.find("offset").is_some() && field != "connection" {
        return Ok(Screen::new("trace", &title, timeline(view).await));
    }
    let mut trace = fetch(view).await?;
    trace.steps.reverse();
    let table = Table::new(view, &trace.steps)
        .text(("Time", "时间"), |it| clock(view, it.at_ms))
        .text(("Event", "事件"), |it| event(view, it))
        .text(("Object", "对象"), |it| parts::object(view, it.partition.map_or("queue", |_| "topic"), &it.name))
        .text(("Offset", "位点"), |it| offsets(view, it))
        .text(("Message id", "消息 ID"), |it| text::maybe(it.message_id.as_deref(), text::code))
        .text(("Client", "客户端"), |it| actor(view, &it.by));
    let body = html! { section.card {
        @if trace.steps.is_empty() {
            (parts::nothing(view, lu::LuFootprints, ("No steps yet", "还没有轨迹"), why_empty(view, &trace), html! {}))
        } @else { (table) }
        (notes(view, &trace))
    } };
    let (state, buttons) = match trace.running_until_ms {
        _ if field == "topic" => (parts::state(Tone::Good, view.t(("Always traced", "始终记录"))), html! {}),
        Some(until_ms) => {
            let left = text::duration(view, until_ms.saturating_sub(view.now_ms));
            let state = parts::state(Tone::Good, &say!(view, "Running for another {left}", "记录中，剩余 {left}"));
            (state, button(view, &format!("stop-{field}-trace"), &[subject]))
        }
        None => {
            let start = primary(view, &format!("start-{field}-trace"), &[subject]);
            (parts::state(Tone::Idle, view.t(("Not running", "未在记录"))), start)
        }
    };
    Ok(Screen::new("trace", &title, body).state(state).buttons(buttons))
}

/// The button on the page of a queue or a connection.
pub fn link(view: &View, field: &str, name: &str) -> Html {
    html! { @if field == "queue" || view.backend.allows("audit") {
        a.button href=(view.link("trace", &[(field, name)])) { (view.t(("Trace", "消息轨迹"))) }
    } }
}

async fn running(view: &View<'_>) -> Result<Screen> {
    let traces: Vec<RunningTrace> = view.ask("traces").rows().await?;
    let subject = |it: &RunningTrace| match &it.queue {
        Some(queue) => ("queue", queue.clone()),
        None => ("connection", it.connection.unwrap_or_default().to_string()),
    };
    let list = view.page_of(traces, "name", |it| {
        let (kind, name) = subject(it);
        serde_json::json!({ "name": name, "kind": kind, "until_ms": it.until_ms })
    });
    let table = Table::new(view, &list.rows)
        .text(("Name", "名称"), |it| {
            let (field, name) = subject(it);
            html! { a href=(view.link("trace", &[(field, &name)])) { (text::name(&name)) } }
        })
        .by("name")
        .text(("Kind", "类型"), |it| {
            view.t(if it.queue.is_some() { ("Queue", "队列") } else { ("Connection", "连接") })
        })
        .by("kind")
        .text(("Ends", "结束时间"), |it| text::moment(view, it.until_ms))
        .by("until_ms")
        .actions(|it| {
            let (field, name) = subject(it);
            button(view, &format!("stop-{field}-trace"), &[(field, &name)])
        });
    let hint = ("Start a trace on the page of a queue or of a connection.", "可在队列或连接的页面上开始记录。");
    let offer = parts::command(view.look, "polylog trace start --queue orders");
    let nothing =
        parts::no_objects(view, lu::LuFootprints, ("No trace is running", "没有进行中的轨迹记录"), hint, offer);
    let body = table.listing(&list, nothing);
    let state = (
        "Topics need no start: the page of each record shows its steps. Queues and connections are traced on request.",
        "主题无需开启，每条消息的页面都会显示其轨迹。队列和连接可按需记录。",
    );
    Ok(Screen::new("trace", view.t(("Traces", "消息轨迹")), body).state(view.t(state)))
}

async fn fetch(view: &View<'_>) -> Result<Trace> {
    let fields = ["topic", "partition", "queue", "connection", "offset"];
    fields.into_iter().fold(view.ask("trace"), |ask, field| ask.passing(field, field)).get().await
}

fn why_empty(view: &View, trace: &Trace) -> crate::words::Words {
    match (trace.is_enabled, view.query.find("topic"), trace.running_until_ms) {
        (false, ..) => ("The setting trace.enabled is off.", "配置项 trace.enabled 已关闭。"),
        (_, Some(_), _) => ("The trace keeps steps for at most a day.", "消息轨迹最多保留一天。"),
        (_, None, Some(_)) => ("The trace is running, and has seen no step yet.", "正在记录，暂时还没有轨迹。"),
        (_, None, None) => ("Steps are recorded only while a trace runs.", "只有在记录期间才会产生轨迹。"),
    }
}

/// Says where steps may be missing.
fn notes(view: &View, trace: &Trace) -> Html {
    html! {
        @for gap in &trace.gaps { p.trace-note {
            (parts::state(Tone::Warn, view.t(("Gap", "轨迹缺失"))))
            span { (clock(view, gap.from_ms)) " – " (clock(view, gap.until_ms)) }
            @let node = gap.node;
            (say!(view, "Node {node} was busy and dropped steps.", "节点 {node} 繁忙，丢弃了部分轨迹。"))
        } }
        @if !trace.is_complete { p.trace-note { (view.t(("Older steps are left out.", "更早的轨迹未显示。"))) } }
    }
}

fn event(view: &View, step: &TraceStep) -> Html {
    let (tone, word) = match step.event.as_str() {
        "published" => (Tone::Good, ("Published", "已发布")),
        "delivered" => (Tone::Idle, ("Delivered", "已投递")),
        "routed" => (Tone::Idle, ("Routed", "已路由")),
        "acknowledged" => (Tone::Good, ("Acknowledged", "已确认")),
        "released" => (Tone::Warn, ("Returned", "已退回")),
        "rejected" => (Tone::Bad, ("Rejected", "已拒绝")),
        "duplicate" => (Tone::Idle, ("Published again, not stored", "重复发布，未存储")),
        "expired" => (Tone::Bad, ("Expired", "已过期")),
        "purged" => (Tone::Bad, ("Purged", "已清空")),
        "exhausted" => (Tone::Bad, ("Out of retries", "重试耗尽")),
        _ => (Tone::Bad, ("Dropped", "已丢弃")),
    };
    parts::state(tone, view.t(word))
}

/// The steps of a message lie close together, so a distance from now would hide their order.
fn clock(view: &View, at_ms: u64) -> Html {
    html! { code { (text::time(view, at_ms as i64)) } }
}

fn offsets(view: &View, step: &TraceStep) -> Html {
    let offset = step.offset.to_string();
    let partition = step.partition.unwrap_or(0).to_string();
    let address = match step.partition {
        Some(_) => view.link("trace", &[("topic", &step.name), ("partition", &partition), ("offset", &offset)]),
        None => view.link("trace", &[("queue", &step.name), ("offset", &offset)]),
    };
    html! {
        a href=(address) { (text::offset(step.offset)) }
        @if step.count > 1 { " – " (text::offset(step.offset + step.count - 1)) }
    }
}

fn actor(view: &View, by: &TraceActor) -> Html {
    let known = [
        (("user", "用户"), &by.user),
        (("client", "客户端"), &by.client),
        (("group", "消费组"), &by.group),
        (("from", "地址"), &by.address),
    ];
    html! { span.actor {
        @match &by.protocol {
            Some(protocol) => (parts::protocol(protocol)),
            None => span.muted { (view.t(("The broker", "Broker"))) },
        }
        @for (label, value) in known { @if let Some(value) = value {
            span { span.muted { (view.t(label)) } " " (text::name(value)) }
        } }
        @if let Some(queue) = &by.queue {
            span { span.muted { (view.t(("queue", "队列"))) } " " (parts::object(view, "queue", queue)) }
        }
    } }
}
