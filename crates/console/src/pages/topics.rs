// SPDX-License-Identifier: Apache-2.0
//! The list of topics, and one topic with its traffic, readers, partitions, records and settings.

use super::{groups, messages, routing};
use crate::actions::{WRITE_QUEUES, button, configure_topic, primary};
use crate::parts::chart::{self, IN, OUT, series, tile};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::events::shapes::Trigger;
use ops::admin::groups::{GroupAnswer, GroupSummary};
use ops::admin::history::History;
use ops::admin::kept::{KeptReason, KeptTopic};
use ops::admin::topic_clients::{TopicClient, TopicClients};
use ops::admin::topics::{TopicAck, TopicAnswer, TopicSummary};

/// The diagram names this many of the topic's groups, those with the most lag first, and links to the others.
const GROUPS_MAX: usize = 5;
const CLIENTS: Words = ("Writers and readers", "生产者与消费者");
const PARTITIONS_MAX: usize = 1_000;

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let list = view.ask("topics").page::<TopicSummary>().await?;
    let create = primary(view, "create-topic", &[]);
    let sentence = (
        "A topic is a log that any number of groups read, each at its own pace.",
        "主题是一份日志，任意多个消费组可按各自的进度读取。",
    );
    let offer = html! { (create) (parts::command(view.look, "polylog topic create orders --partitions 3")) };
    let body = Table::new(view, &list.rows)
        .text(("Name", "名称"), |it| html! { (parts::object(view, "topic", &it.name)) (unsynced(view, it.ack)) })
        .by("name")
        .number(("Partitions", "分区"), |it| text::count(it.partition_count))
        .by("partition_count")
        .number(IN, |it| text::rate(it.in_rate))
        .by("in_rate")
        .number(OUT, |it| text::rate(it.out_rate))
        .by("out_rate")
        .number(("Records", "消息数"), |it| text::count(it.records))
        .by("records")
        .number(("Size", "大小"), |it| text::bytes(it.stored_bytes))
        .by("stored_bytes")
        .selects(&["configure-topic", "delete-topic"], |it| [("name", it.name.clone())])
        .listing(&list, parts::no_objects(view, lu::LuLayers, ("No topics yet", "还没有主题"), sentence, offer));
    let restorable = match view.backend.allows("kept_topics") {
        true => view.ask("kept_topics").passing("q", "contains").rows::<KeptTopic>().await,
        false => Ok(Vec::new()),
    };
    let body = html! { (body) (parts::or_failure(view, restorable.map(|topics| kept(view, &topics)))) };
    let state = view.t(("Logs that keep their records after a read.", "消息被读取后仍会保留的日志。"));
    Ok(Screen::new("topics", view.t(("Topics", "主题")), body).state(state).buttons(create))
}

pub async fn one(view: &View<'_>) -> Result<Screen> {
    let name = view.name();
    let this = [("name", view.name())];
    let ask = view.ask("topic").name(name).with("limit", PARTITIONS_MAX);
    let topic: TopicAnswer = ask.get().await?;
    let summary = view.ask("topics").with("matches", exactly(name)).rows::<TopicSummary>().await?.pop();
    let history: History = chart::history(view).with("topic", name).get().await?;
    let stat = |show: fn(&TopicSummary) -> Html| text::maybe(summary.as_ref(), show);
    let tiles = chart::tiles([
        tile(view, IN, stat(|it| text::rate(it.in_rate)), series(&history, "in")),
        tile(view, OUT, stat(|it| text::rate(it.out_rate)), series(&history, "out")),
        tile(view, ("Records", "消息数"), stat(|it| text::count(it.records)), &[]),
        tile(view, ("Size", "大小"), stat(|it| text::bytes(it.stored_bytes)), &[]),
    ]);
    let (tabs, tab) = parts::tabs(
        view,
        &[
            ("traffic", ("Traffic", "流量")),
            ("clients", CLIENTS),
            ("partitions", ("Partitions", "分区")),
            ("records", ("Records", "消息")),
            ("schema", ("Schema", "Schema")),
            ("table", ("Table", "表")),
            ("names", ("Protocols", "各协议名称")),
            ("settings", ("Settings", "配置")),
        ],
    );
    let content = match tab {
        "clients" => parts::or_failure(view, clients(view).await),
        "partitions" => partitions(view, &topic).await?,
        "records" => messages::tab(view, "topic").await,
        "schema" => parts::or_failure(view, super::schemas::of_topic(view, name).await),
        "table" => parts::or_failure(view, super::sql_jobs::of_topic(view, name).await),
        "names" => names(view, &topic),
        "settings" => settings(view, &topic),
        _ => html! { (chart::traffic(view, &history)) (parts::or_failure(view, flow(view, &topic).await)) },
    };
    let count = topic.partition_count;
    let kept = topic.settings.retention_ms.map(|ms| text::duration(view, ms));
    let state = match kept {
        Some(kept) => say!(view, "Partitions: {count}. Records stay for {kept}.", "{count} 个分区，消息保留 {kept}。"),
        None => say!(view, "Partitions: {count}. Records do not expire.", "{count} 个分区，消息不会过期。"),
    };
    let state = html! { (state) (unsynced(view, topic.settings.ack)) };
    let buttons = html! {
        (button(view, "delete-topic", &this)) (configure_topic(view, &topic))
        (super::workspace::button(view, name))
        (messages::tail_button(view, "topic", name)) (primary(view, "publish-topic", &this))
    };
    let body = html! { (tiles) (tabs) (content) };
    Ok(Screen::new("topics", name, body).state(state).buttons(buttons).live(tab != "records"))
}

/// The warning beside a topic that acknowledges before the sync.
fn unsynced(view: &View, ack: TopicAck) -> Html {
    let words = ("Acknowledges before the sync", "刷盘前确认");
    html! { @if ack == TopicAck::Written { " " (parts::state(parts::Tone::Warn, view.t(words))) } }
}

/// The regular expression that matches only this name.
fn exactly(name: &str) -> String {
    let letters = name.chars().map(|letter| match letter.is_alphanumeric() {
        true => letter.to_string(),
        false => format!("\\x{{{:x}}}", u32::from(letter)),
    });
    format!("^{}$", letters.collect::<String>())
}

async fn flow(view: &View<'_>, topic: &TopicAnswer) -> Result<Html> {
    let TopicClients { clients, is_complete } = view.ask("topic_clients").name(&topic.name).get().await?;
    let node = |it: &TopicClient| {
        let note = html! {
            @if let Some(name) = &it.by.protocol { (parts::protocol(name)) " " }
            @if let Some(count) = it.records.map(text::grouped) { (say!(view, "records: {count}", "{count} 条消息")) }
        };
        parts::node(lu::LuPlug, client(view, it), note)
    };
    let mut writers: Vec<_> = clients.iter().filter(|it| it.writes).map(node).collect();
    writers.extend(routing::sources(view, "to_queue", &topic.name).await?);
    for recording in view.ask("mqtt_recordings").with("matches", exactly(&topic.name)).rows::<Recording>().await? {
        writers.push(parts::node(lu::LuPlug, text::code(&recording.filter), view.t(("MQTT recording", "MQTT 录制"))));
    }
    let mut readers = Vec::new();
    let ask = view.ask("groups").with("sort", "lag").with("descending", true).with("limit", GROUPS_MAX);
    let listed = ask.with("topic", &topic.name).list::<GroupSummary>().await?;
    for summary in &listed.rows {
        let ask = view.ask("group").name(&summary.group_id).with("protocol", &summary.protocol);
        // A group may vanish between the list and this call.
        let Ok(group) = ask.get::<GroupAnswer>().await else { continue };
        let lag = text::grouped(group.offsets.iter().filter(|it| it.topic == topic.name).filter_map(|it| it.lag).sum());
        let note = html! { (parts::protocol(&group.protocol)) " " (say!(view, "lag {lag}", "堆积 {lag}")) };
        readers.push(parts::node(lu::LuUsers, groups::link(view, summary), note));
    }
    if let Some(count) = listed.matched.filter(|_| listed.next_after.is_some()) {
        let title = say!(view, "All {count} groups", "全部 {count} 个消费组");
        let all = html! { a href=(view.link("groups", &[("topic", &topic.name)])) { (title) } };
        readers.push(parts::node(lu::LuUsers, all, ""));
    }
    for trigger in view.ask("triggers").with("where", format!("topic={}", topic.name)).rows::<Trigger>().await? {
        readers.push(parts::node(
            lu::LuZap,
            parts::object(view, "trigger", &trigger.name),
            view.t(("Trigger", "触发器")),
        ));
    }
    readers.extend(routing::destinations(view, &routing::bindings_from(view, &topic.name).await?));
    readers.extend(clients.iter().filter(|it| !it.writes).map(node));
    let centre = parts::node(lu::LuLayers, html! { b { (text::name(&topic.name)) } }, view.t(("Topic", "主题")));
    let [unwritten, unread] = match is_complete {
        true => [("No writer in 15 minutes", "15 分钟内没有写入"), ("No reader in 15 minutes", "15 分钟内没有读取")],
        false => [("No writer is known", "未发现生产者"), ("No reader is known", "未发现消费者")],
    };
    Ok(parts::flow(view, (writers, unwritten), centre, (readers, unread)))
}

async fn clients(view: &View<'_>) -> Result<Html> {
    let list = view.ask("topic_clients").name(view.name()).page_named::<TopicClient>("by.client|by.user").await?;
    let note = match list.rest["is_complete"] == true {
        true => ("The last 15 minutes", "最近 15 分钟"),
        false => ("A part of the last 15 minutes: clients may be missing", "仅含最近 15 分钟的一部分，可能缺少客户端"),
    };
    let note = html! { span.muted.small { (view.t(note)) } };
    Ok(Table::new(view, &list.rows)
        .text(("Client", "客户端"), |it| client(view, it))
        .by("by.client")
        .text(("Role", "角色"), |it| {
            view.t(if it.writes { ("Writer", "生产者") } else { ("Reader", "消费者") })
        })
        .by("writes")
        .text(("Protocol", "协议"), |it| text::maybe(it.by.protocol.as_deref(), parts::protocol))
        .by("by.protocol")
        .text(("User", "用户"), |it| text::maybe(it.by.user.as_deref(), text::name))
        .by("by.user")
        .text(("Address", "地址"), |it| text::maybe(it.by.address.as_deref(), text::code))
        .by("by.address")
        .number(("Records", "消息数"), |it| text::maybe(it.records, text::count))
        .by("records")
        .number(("Last seen", "最近活动"), |it| text::maybe(it.last_at_ms, |at_ms| text::moment(view, at_ms)))
        .by("last_at_ms")
        .titled_listing(&list, CLIENTS, note, ("The trace names no client.", "轨迹中没有客户端。")))
}

/// Links to the list of connections, because the client's own connection may have ended.
fn client(view: &View, TopicClient { by, .. }: &TopicClient) -> Html {
    match [&by.client, &by.user, &by.address].into_iter().flatten().find(|name| !name.is_empty()) {
        Some(name) => html! { a href=(view.link("clients", &[("q", name)])) { (text::name(name)) } },
        None if by.protocol.is_some() => html! { (view.t(("Clients of other users", "其他用户的客户端"))) },
        None => html! { (view.t(("The broker", "服务器"))) },
    }
}

#[derive(serde::Deserialize)]
struct Recording {
    filter: String,
}

async fn partitions(view: &View<'_>, topic: &TopicAnswer) -> Result<Html> {
    let mut all = topic.partitions.clone();
    let mut next = topic.next_after;
    while let Some(after) = next {
        let ask = view.ask("topic").name(&topic.name).with("limit", PARTITIONS_MAX).with("after", after);
        let page: TopicAnswer = ask.get().await?;
        all.extend(page.partitions);
        next = page.next_after;
    }
    let largest = all.iter().map(|it| it.stored_bytes).max().unwrap_or(0);
    let records = |number: u32| {
        view.link("topic", &[("name", &topic.name), ("tab", "records"), ("partition", &number.to_string())])
    };
    let list = view.page_of(all, "partition", |it| {
        let mut cells = serde_json::json!(it);
        cells["in_sync"] = it.in_sync.len().into();
        cells
    });
    let table = Table::new(view, &list.rows)
        .text(("Partition", "分区"), |it| html! { a href=(records(it.partition)) { (it.partition) } })
        .by("partition")
        .number(("Shard", "分片"), |it| it.shard)
        .by("shard")
        .number(("Leader", "主节点"), |it| text::names(it.leader))
        .by("leader")
        .number(("Replicas in sync", "同步副本"), |it| format!("{} / {}", it.in_sync.len(), it.replicas.len()))
        .by("in_sync")
        .number(("First offset", "起始位点"), |it| text::offset(it.start_offset))
        .by("start_offset")
        .number(("End offset", "末尾位点"), |it| text::offset(it.end_offset))
        .by("end_offset")
        .number(("Size", "大小"), |it| text::bytes(it.stored_bytes))
        .by("stored_bytes")
        .aside(("Against the largest", "相对最大分区"), |it| parts::bar(it.stored_bytes, largest))
        .actions(|it| button(view, "move-partition", &[("name", &topic.name), ("index", &it.partition.to_string())]));
    let this = ("name", topic.name.as_str());
    let count = topic.partition_count.to_string();
    let buttons = html! { div.buttons {
        (button(view, "trim-topic", &[this])) (button(view, "grow-topic", &[this, ("partitions", &count)]))
    } };
    Ok(table.titled_listing(&list, ("Partitions", "分区"), buttons, ("No partition answers.", "没有分区响应。")))
}

/// The topic's name in each protocol, and the way in which the protocol's clients write and read.
fn names(view: &View, topic: &TopicAnswer) -> Html {
    let name = topic.name.as_str();
    let count = topic.partition_count;
    let is_spelled_with = |marks: &str| name.chars().all(|it| it.is_ascii_alphanumeric() || marks.contains(it));
    let writable = topic.settings.set.get(WRITE_QUEUES).and_then(|text| text.parse().ok()).unwrap_or(count);
    let kafka = match is_spelled_with("._-") {
        true => say!(view, "A topic. Partitions: {count}.", "主题，共 {count} 个分区。"),
        false => view.t(("Kafka's clients cannot spell this name.", "Kafka 客户端无法使用该名称。")).to_owned(),
    };
    let amqp = (
        "Publish to the exchange of this name. Bind a queue to that exchange, or consume the name as a stream.",
        "向同名交换机发送；将队列绑定到该交换机，或把该名称作为流来消费。",
    );
    let rocketmq = match is_spelled_with("%|_-") {
        true => {
            say!(view, "A topic. Write queues: {writable} of {count}.", "主题，{count} 个队列中有 {writable} 个可写。")
        }
        false => say!(
            view,
            "Remoting clients refuse this name. Write queues: {writable} of {count}.",
            "Remoting 客户端不接受该名称。{count} 个队列中有 {writable} 个可写。"
        ),
    };
    let mqtt = (
        "Subscribe with this filter. Devices write to the topic only through a recording.",
        "用此过滤器订阅。设备只能通过录制写入该主题。",
    );
    let web = (
        "POST to this path. Add /events for server-sent events, or /groups/NAME/receive to share the work.",
        "向此路径发送 POST。加上 /events 可订阅事件流，加上 /groups/名称/receive 可分组消费。",
    );
    let rows = [
        ("kafka", name.to_owned(), kafka),
        ("amqp", name.to_owned(), view.t(amqp).to_owned()),
        ("rocketmq", name.to_owned(), rocketmq),
        ("mqtt", format!("{name}/#"), view.t(mqtt).to_owned()),
        ("web", format!("/topics/{}", ops::text::query::encoded(name)), view.t(web).to_owned()),
    ];
    let table = Table::new(view, &rows)
        .text(("Protocol", "协议"), |it| parts::protocol(it.0))
        .text(("Name", "名称"), |it| text::code(&it.1))
        .text(("Use", "用法"), |it| html! { span.prose { (it.2) } });
    let reduce = button(view, "write-queues", &[("name", name), ("queues", &writable.to_string())]);
    parts::card(view.t(("The name in each protocol", "在各协议中的名称")), reduce, html! { (table) })
}

fn settings(view: &View, topic: &TopicAnswer) -> Html {
    let settings = &topic.settings;
    let unlimited = html! { (view.t(("No limit", "不限"))) };
    let age = settings.retention_ms.map_or(unlimited.clone(), |ms| html! { (text::duration(view, ms)) });
    let details = vec![
        (("Retention by age", "保留时长"), age),
        (("Retention per partition", "每个分区的保留大小"), settings.retention_bytes.map_or(unlimited, text::bytes)),
        (("Largest batch", "批次大小上限"), text::bytes(settings.batch_bytes_max.into())),
        (("Index of keys and ids", "键与 ID 索引"), parts::yes_no(view, settings.indexed)),
        (("Set explicitly", "显式配置"), parts::pairs(settings.set.clone())),
        (("Topic id", "主题 ID"), text::code(&topic.topic_id)),
    ];
    let settings = parts::details(view, ("Settings", "配置"), details);
    html! { (settings) (acknowledgement(view, topic)) (validation(view, topic)) }
}

fn acknowledgement(view: &View, topic: &TopicAnswer) -> Html {
    let (ack, promise) = match topic.settings.ack {
        TopicAck::Synced => ("synced", ("An acknowledged record survives a power cut.", "已确认的消息断电不丢失。")),
        TopicAck::Written => ("written", ("A power cut can lose the newest records.", "断电可能丢失最新的消息。")),
    };
    let change = button(view, "ack-topic", &[("name", topic.name.as_str()), ("ack", ack)]);
    let body = html! { dl { div { dt { (text::code(ack)) } dd { (view.t(promise)) } } } };
    parts::card(view.t(("Acknowledgement", "确认方式")), change, body)
}

const UNCHECKED: Words =
    ("Any record passes. A schema can keep invalid records out.", "当前接受任何消息。可用 Schema 拒绝无效消息。");

fn validation(view: &View, topic: &TopicAnswer) -> Html {
    let depth = topic.settings.validation.as_deref();
    let subject = topic.settings.subject.as_deref();
    let own_subject = topic.settings.set.get("schema.subject").map_or("", String::as_str);
    let fields = [("name", topic.name.as_str()), ("validation", depth.unwrap_or("full")), ("subject", own_subject)];
    let demand = match depth {
        Some("full") => ("A value that fits its schema", "消息体符合 Schema"),
        _ => ("A known schema id", "携带已知的 Schema ID"),
    };
    let body = html! {
        @if let Some(subject) = subject {
            dl {
                div { dt { (view.t(("Each record needs", "每条消息须满足"))) } dd { (view.t(demand)) } }
                div { dt { "Subject" } dd { (text::code(subject)) } }
            }
        } @else {
            p.nothing { (view.t(UNCHECKED)) }
        }
    };
    parts::card(view.t(("Validation", "校验")), button(view, "validate-topic", &fields), body)
}

pub(super) fn kept(view: &View, topics: &[KeptTopic]) -> Html {
    let table = Table::new(view, topics)
        .text(("Topic", "主题"), |it| text::name(&it.name))
        .text(("Reason", "原因"), |it| {
            view.t(match it.reason {
                KeptReason::Deleted => ("Deleted", "已删除"),
                KeptReason::Trimmed => ("Trimmed records", "被删除的旧消息"),
                KeptReason::Recopied => ("Replaced by a fresh copy", "已被重新复制的数据取代"),
                KeptReason::Orphans => ("Holds orphans", "含有孤儿消息"),
            })
        })
        .number(("Partitions", "分区数"), |it| it.partition_count)
        .number(("Records", "消息数"), |it| text::maybe(it.records, text::count))
        .number(("Goes", "删除时间"), |it| text::maybe(it.until_ms, |at_ms| text::moment(view, at_ms)))
        .actions(|it| {
            let this = [("name", it.name.as_str()), ("id", it.id.as_str())];
            html! { (button(view, "restore-topic", &this)) (button(view, "discard-topic", &this)) }
        });
    html! { @if !topics.is_empty() {
        (table.card(("Kept topics", "暂存的主题"), ("No kept topics.", "没有暂存的主题。")))
    } }
}
