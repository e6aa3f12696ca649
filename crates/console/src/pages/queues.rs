// SPDX-License-Identifier: Apache-2.0
//! The list of queues, and one queue with its traffic, consumers, messages and settings.

use super::{dead_letters, messages, routing};
use crate::actions::{button, primary};
use crate::parts::chart::{self, IN, OUT, series, tile};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::{List, View};
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::connections::Consumer;
use ops::admin::history::History;
use ops::admin::queues::{Queue, QueueActivity};
use serde_json::Value;

/// The prefixes of the arguments that hold the attributes and the tags of SQS.
const SQS: &str = "sqs.";
const SQS_TAG: &str = "sqs.tag.";
const READY: Words = ("Ready", "待消费");
const UNACKNOWLEDGED: Words = ("Unacknowledged", "未确认");

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let list = view.ask("queues").page::<Queue>().await?;
    let create = primary(view, "create-queue", &[]);
    let sentence = (
        "A queue hands each message to one consumer, and forgets the message after the acknowledgement.",
        "队列把每条消息交给一个消费者，确认后即删除。",
    );
    let offer = html! { (create) (parts::command(view.look, "polylog queue create tasks")) };
    let body = Table::new(view, &list.rows)
        .text(("Name", "名称"), |it| parts::object(view, "queue", &it.name))
        .by("name")
        .text(("State", "状态"), |it| state(view, it))
        .by_words("state", &["consumed", "idle", "leased", "no consumer", "stream"])
        .number(READY, |it| text::count(it.ready))
        .by("ready")
        .number(UNACKNOWLEDGED, |it| text::count(it.unacknowledged))
        .by("unacknowledged")
        .number(("Consumers", "消费者"), |it| text::maybe(it.consumers, text::count))
        .by("consumers")
        .number(IN, |it| text::rate(it.in_rate))
        .by("in_rate")
        .number(OUT, |it| text::rate(it.out_rate))
        .by("out_rate")
        .selects(&["purge-queue", "delete-queue"], |it| [("name", it.name.clone())])
        .listing(&list, parts::no_objects(view, lu::LuInbox, ("No queues yet", "还没有队列"), sentence, offer));
    let state = view.t(("Messages that wait for one consumer each.", "每条消息等待一个消费者处理。"));
    Ok(Screen::new("queues", view.t(("Queues", "队列")), body).state(state).buttons(create))
}

pub async fn one(view: &View<'_>) -> Result<Screen> {
    let name = view.name();
    let this = [("name", view.name())];
    let queue: Queue = view.ask("queue").name(name).get().await?;
    let history: History = chart::history(view).with("queue", name).get().await?;
    let tiles = chart::tiles([
        tile(view, READY, text::count(queue.ready), series(&history, "backlog")),
        tile(view, UNACKNOWLEDGED, text::count(queue.unacknowledged), &[]),
        tile(view, IN, text::rate(queue.in_rate), series(&history, "in")),
        tile(view, OUT, text::rate(queue.out_rate), series(&history, "out")),
    ]);
    let (tabs, tab) = parts::tabs(
        view,
        &[
            ("traffic", ("Traffic", "流量")),
            ("consumers", ("Consumers", "消费者")),
            ("messages", ("Messages", "消息")),
            ("settings", ("Settings", "配置")),
        ],
    );
    let is_stream = queue.r#type == "stream";
    let content = match tab {
        "consumers" => consumers(view, &view.ask("consumers").with("queue", name).page_named("tag").await?),
        "messages" => messages::tab(view, if is_stream { "topic" } else { "queue" }).await,
        "settings" => settings(view, &queue),
        _ => html! {
            div.columns {
                (chart::traffic(view, &history))
                @if !is_stream { (chart::single(view, ("Backlog", "堆积"), &history, "backlog")) }
            }
        },
    };
    let flow = if tab == "traffic" {
        parts::or_failure(view, flow(view, &queue).await)
    } else {
        html! {}
    };
    let size = ops::text::bytes(queue.bytes);
    let sentence = html! { (state(view, &queue)) (say!(view, "The messages take {size}.", "消息共占用 {size}。")) };
    let buttons = html! {
        (button(view, "delete-queue", &this))
        @if !is_stream { (button(view, "purge-queue", &this)) (super::trace::link(view, "queue", name)) }
        @if !is_stream { (button(view, "move-messages", &this)) }
        (messages::tail_button(view, "queue", name))
        (button(view, "bind", &[("destination", name)])) (primary(view, "publish-queue", &this))
    };
    let dead = dead_letters::pointer(view, name).await;
    let body = html! { (dead) (leases(view, &queue)) (tiles) (tabs) (content) (flow) };
    Ok(Screen::new("queues", name, body).state(sentence).buttons(buttons).live(tab != "messages"))
}

fn state(view: &View, queue: &Queue) -> Html {
    let (tone, word) = match queue.state() {
        QueueActivity::Stream => (Tone::Idle, ("Stream", "流")),
        QueueActivity::Consumed => (Tone::Good, ("Consumed", "消费中")),
        QueueActivity::Leased => (Tone::Good, ("Leased", "已租出")),
        QueueActivity::Idle => (Tone::Idle, ("Idle", "空闲")),
        QueueActivity::NoConsumer => (Tone::Warn, ("No consumer", "无消费者")),
    };
    parts::state(tone, view.t(word))
}

/// Timed leases belong to no consumer, so the list of consumers would not explain the unacknowledged messages.
fn leases(view: &View, queue: &Queue) -> Html {
    let leased = if queue.consumers == Some(0) { queue.leased } else { 0 };
    let counts = [
        (leased, ("Leased by polling clients", "被拉取的客户端租用")),
        (queue.unacknowledged.saturating_sub(queue.leased), ("Held until a retry", "等待重试")),
        (queue.delayed, ("Delayed", "延迟中")),
    ];
    html! { @if counts.iter().any(|(count, _)| *count > 0) { p.notice.idle {
        (parts::icon(lu::LuTimer))
        span { @for (at, (count, label)) in counts.iter().filter(|(count, _)| *count > 0).enumerate() {
            @if at > 0 { " · " } (view.t(*label)) (view.t((": ", "："))) (text::grouped(*count))
        } }
    } } }
}

async fn flow(view: &View<'_>, queue: &Queue) -> Result<Html> {
    let sources = routing::sources(view, "to_queue", &queue.name).await?;
    let consumers: Vec<Consumer> = view.ask("consumers").with("queue", &queue.name).rows().await?;
    let readers = consumers.iter().map(|it| {
        let count = it.unacknowledged;
        parts::node(lu::LuPlug, client(view, it), say!(view, "holds {count}", "持有 {count} 条"))
    });
    let centre = parts::node(lu::LuInbox, html! { b { (text::name(&queue.name)) } }, view.t(("Queue", "队列")));
    let direct = ("Publishers name the queue directly", "生产者直接发送到队列");
    let unread = if queue.out_rate > 0.0 || queue.leased > 0 {
        ("Clients poll", "客户端主动拉取")
    } else {
        ("No consumer", "无消费者")
    };
    Ok(parts::flow(view, (sources, direct), centre, (readers.collect(), unread)))
}

fn client(view: &View, consumer: &Consumer) -> Html {
    let Some(client) = &consumer.client else { return text::name(&consumer.tag) };
    let address = view.link("connection", &[("name", &client.connection_id.to_string())]);
    html! { a href=(address) { (text::name(&consumer.tag)) } }
}

fn consumers(view: &View, list: &List<Consumer>) -> Html {
    Table::new(view, &list.rows)
        .text(("Consumer", "消费者"), |it| client(view, it))
        .by("tag")
        .text(("State", "状态"), |it| match it.active {
            true => parts::state(Tone::Good, view.t(("Active", "活跃"))),
            false => parts::state(Tone::Idle, view.t(("Standby", "待命"))),
        })
        .by("active")
        .text(("Address", "地址"), |it| text::maybe(it.client.as_ref(), |client| text::code(&client.peer.host)))
        .by("client.peer.host")
        .text(("Acknowledges", "需要确认"), |it| parts::yes_no(view, it.acknowledges))
        .by("acknowledges")
        .number(("Prefetch", "预取"), |it| text::maybe(it.prefetch, text::count))
        .by("prefetch")
        .number(UNACKNOWLEDGED, |it| text::count(it.unacknowledged))
        .by("unacknowledged")
        .titled_listing(
            list,
            ("Consumers", "消费者"),
            html! {},
            ("No consumer is subscribed. Clients may still poll.", "没有订阅的消费者，客户端仍可主动拉取。"),
        )
}

/// The name at the end of the ARN in the queue's redrive policy.
fn redrive_target(queue: &Queue) -> Option<String> {
    let policy: Value = serde_json::from_str(queue.arguments.get("sqs.RedrivePolicy")?.as_str()?).ok()?;
    policy["deadLetterTargetArn"].as_str()?.splitn(6, ':').nth(5).map(str::to_owned)
}

fn settings(view: &View, queue: &Queue) -> Html {
    let policies = &queue.policies;
    let dropped = queue.dropped.iter().map(|(reason, count)| (reason, text::grouped(*count)));
    let (of_sqs, arguments): (Vec<_>, Vec<_>) = queue.arguments.iter().partition(|(name, _)| name.starts_with(SQS));
    let (tags, attributes): (Vec<_>, Vec<_>) = of_sqs.into_iter().partition(|(name, _)| name.starts_with(SQS_TAG));
    let pairs = |pairs: &[(&String, &Value)], prefix: &str| {
        parts::pairs(pairs.iter().map(|(name, value)| (&name[prefix.len()..], text::plain(value))))
    };
    let mut details = vec![
        (("Type", "类型"), parts::badge(&queue.r#type)),
        (("Survives a restart", "持久化"), parts::yes_no(view, queue.durable)),
        (("Ends with its last consumer", "自动删除"), parts::yes_no(view, queue.auto_delete)),
        (("Exclusive", "独占"), parts::yes_no(view, queue.owner.is_some())),
        (("Arguments", "参数"), pairs(&arguments, "")),
    ];
    if queue.order_by_key {
        details.push((("Order by key", "按键保序"), parts::yes_no(view, true)));
    }
    if let Some(wait_ms) = queue.overload_wait_ms {
        details.push((("Longest wait under overload", "过载时最长等待"), html! { (wait_ms) " ms" }));
    }
    if let Some(window_ms) = queue.deduplication_window_ms {
        details.push((("Deduplication window", "去重窗口"), html! { (window_ms) " ms" }));
    }
    if !attributes.is_empty() || !tags.is_empty() {
        details.push((("SQS attributes", "SQS 属性"), pairs(&attributes, SQS)));
        details.push((("Tags", "标签"), pairs(&tags, SQS_TAG)));
    }
    if let Some(target) = redrive_target(queue) {
        let link = html! { a href=(view.link("queue", &[("name", &target)])) { (text::name(&target)) } };
        details.push((("Dead-letter queue", "死信队列"), link));
    }
    details.extend([
        (("Policies", "策略"), text::names(policies.regular.iter().chain(&policies.operator))),
        (("Set by policies", "策略配置"), parts::arguments(&policies.definition)),
        (("Dropped since the start", "启动以来丢弃"), parts::pairs(dropped)),
    ]);
    parts::details(view, ("Settings", "配置"), details)
}
