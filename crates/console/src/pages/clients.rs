// SPDX-License-Identifier: Apache-2.0
//! Connections of every protocol, and MQTT's sessions, subscriptions and retained messages.

use crate::actions::button;
use crate::parts::chart::{self, tile};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::connections::{ClientStats, Connection, ConnectionState};
use ops::admin::messages::Payload;
use serde::Deserialize;

const USER: Words = ("User", "用户");
const QUEUED: Words = ("Queued", "排队中");
const IN_FLIGHT: Words = ("In flight", "投递中");
const SUBSCRIPTIONS: Words = ("Subscriptions", "订阅");

// The shapes of `/v1/mqtt` belong to that head's plug. These types name the fields that the pages show.
#[derive(Deserialize)]
struct Session {
    client_id: String,
    user: Option<String>,
    connected: bool,
    connected_at_ms: Option<u64>,
    disconnected_at_ms: Option<u64>,
    expires_at_ms: Option<u64>,
    will_topic: Option<String>,
    subscriptions: u64,
    messages: Backlog,
}

#[derive(Deserialize)]
struct Backlog {
    queued: u64,
    inflight: u64,
    bytes: u64,
}

#[derive(Deserialize)]
struct Subscription {
    filter: String,
    qos: u8,
}

#[derive(Deserialize)]
struct Retained {
    topic: String,
    qos: u8,
    payload: Payload,
    published_at_ms: u64,
}

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let (tabs, tab) = parts::tabs(
        view,
        &[
            ("connections", ("Connections", "连接")),
            ("sessions", ("MQTT sessions", "MQTT 会话")),
            ("retained", ("Retained messages", "保留消息")),
        ],
    );
    let offer = html! { a.button href=(view.link("start", &[])) { (view.t(("Connect a client", "接入客户端"))) } };
    let nothing = |title, sentence| parts::no_objects(view, lu::LuPlug, title, sentence, offer.clone());
    let (content, state) = match tab {
        "sessions" => {
            let state = ("A session keeps a client's subscriptions and messages.", "会话保存客户端的订阅和消息。");
            (sessions(view, nothing(("No MQTT sessions", "没有 MQTT 会话"), state)).await, state)
        }
        "retained" => {
            let state = (
                "New subscribers get a topic's retained message. Filter with + and #.",
                "新订阅者会收到保留消息，可用 + 和 # 筛选。",
            );
            (retained(view, nothing(("No retained messages", "没有保留消息"), state)).await, state)
        }
        _ => {
            let state = ("The connections of every node and protocol.", "所有节点上所有协议的连接。");
            let title = match view.backend.allows("node") {
                true => ("No client is connected", "没有客户端连接"),
                false => ("None of your own clients is connected", "你自己的客户端均未连接"),
            };
            (connections(view, parts::nothing(view, lu::LuPlug, title, state, offer.clone())).await, state)
        }
    };
    let body = html! { (tabs) (parts::or_failure(view, content)) };
    Ok(Screen::new("clients", view.t(("Clients", "客户端")), body).state(view.t(state)))
}

pub async fn connection(view: &View<'_>) -> Result<Screen> {
    let it: Connection = view.ask("connection").name(view.name()).get().await?;
    let details = vec![
        (USER, text::maybe(it.user.as_deref(), text::name)),
        (("Software", "客户端软件"), text::name(&it.software)),
        (("Login mechanism", "认证方式"), text::name(&it.mechanism)),
        (("Namespace", "命名空间"), text::name(&it.namespace)),
        (("Node", "节点"), html! { (it.node) }),
        (("Throttled by", "限流原因"), text::maybe(it.throttled_by.as_deref(), text::code)),
        (("From", "来源地址"), text::code(&it.peer.to_string())),
        (("Listener", "监听器"), html! { (text::name(&it.listener)) " " (text::code(&it.local.to_string())) }),
        (("TLS", "TLS"), parts::yes_no(view, it.tls)),
        (("Connected", "连接时间"), text::moment(view, it.connected_at_ms)),
        (("Negotiated", "协商参数"), parts::pairs(it.tuning.iter().map(|(name, value)| (name, value.to_string())))),
        (("Client's description", "客户端自述"), parts::arguments(&it.client_properties)),
    ];
    let list = view.page_of(it.channels.clone(), "number", |it| serde_json::json!(it));
    let channels = Table::new(view, &list.rows)
        .text(("Channel", "通道"), |it| it.number)
        .by("number")
        .text(("Confirms", "发布确认"), |it| parts::yes_no(view, it.confirming))
        .by("confirming")
        .number(("Consumers", "消费者"), |it| text::count(it.consumers))
        .by("consumers")
        .number(("Prefetch", "预取"), |it| text::count(it.prefetch))
        .by("prefetch")
        .number(("Unacknowledged", "未确认"), |it| text::count(it.unacknowledged))
        .by("unacknowledged")
        .number(("Unconfirmed", "待发布确认"), |it| text::count(it.unconfirmed))
        .by("unconfirmed")
        .titled_listing(&list, ("Channels", "通道"), html! {}, ("No channel is open.", "没有打开的通道。"));
    let per_s = |bytes: f64| html! { (text::bytes(bytes as u64)) span.unit { "/s" } };
    let tiles = chart::tiles([
        tile(view, chart::IN, text::rate(it.in_rate), &[]),
        tile(view, chart::OUT, text::rate(it.out_rate), &[]),
        tile(view, ("Bytes from the client", "接收字节"), per_s(it.bytes_in_rate), &[]),
        tile(view, ("Bytes to the client", "发送字节"), per_s(it.bytes_out_rate), &[]),
    ]);
    let body = html! {
        (tiles)
        (parts::details(view, ("Connection", "连接"), details))
        (client_stats(view, &it.client_stats))
        @if !it.channels.is_empty() { (channels) }
    };
    let state = html! { (parts::protocol(&it.protocol)) (flow_state(view, &it)) };
    let close = button(view, "close", &[("name", view.name()), ("owner", it.user.as_deref().unwrap_or_default())]);
    let buttons = html! { (super::trace::link(view, "connection", view.name())) (close) };
    Ok(Screen::new("clients", &it.title(), body).state(state).buttons(buttons))
}

pub async fn session(view: &View<'_>) -> Result<Screen> {
    let it: Session = view.ask("mqtt_session").name(view.name()).get().await?;
    let filters: Vec<Subscription> = view.ask("mqtt_subscriptions").with("client_id", view.name()).rows().await?;
    let tiles = chart::tiles([
        tile(view, QUEUED, text::count(it.messages.queued), &[]),
        tile(view, IN_FLIGHT, text::count(it.messages.inflight), &[]),
        tile(view, ("Size", "大小"), text::bytes(it.messages.bytes), &[]),
        tile(view, SUBSCRIPTIONS, text::count(it.subscriptions), &[]),
    ]);
    let moment = |at_ms| text::maybe(at_ms, |at_ms| text::moment(view, at_ms));
    let details = vec![
        (USER, text::maybe(it.user.as_deref(), text::name)),
        (("Connected", "连接时间"), moment(it.connected_at_ms)),
        (("Disconnected", "断开时间"), moment(it.disconnected_at_ms)),
        (("Expires", "过期时间"), moment(it.expires_at_ms)),
        (("Topic of the will", "遗嘱主题"), text::maybe(it.will_topic.as_deref(), text::code)),
    ];
    let filters = Table::new(view, &filters)
        .text(("Filter", "过滤器"), |it| text::code(&it.filter))
        .number(("QoS", "QoS"), |it| it.qos)
        .card(SUBSCRIPTIONS, ("The session has no subscription.", "该会话没有订阅。"));
    let body = html! { (tiles) div.columns { (parts::details(view, ("Session", "会话"), details)) (filters) } };
    let state = presence(view, &it);
    let end = button(view, "end-session", &[("name", view.name())]);
    Ok(Screen::new("clients", &it.client_id, body).state(html! { (parts::protocol("mqtt")) (state) }).buttons(end))
}

async fn connections(view: &View<'_>, nothing: Html) -> Result<Html> {
    let list = view.ask("connections").page_named::<Connection>("client_name|name|user|software").await?;
    let page = |it: &Connection| view.link("connection", &[("name", &it.id.to_string())]);
    let is_spread = list.rows.iter().any(|it| it.node != 0);
    let node = |&Connection { node, .. }: &Connection| {
        html! { @if is_spread { " " (parts::badge(&say!(view, "node {node}", "节点 {node}"))) } }
    };
    Ok(Table::new(view, &list.rows)
        .text(("Client", "客户端"), |it| {
            html! { a href=(page(it)) { (text::name(&it.title())) } " " small.muted { (text::short(&it.software)) } }
        })
        .by("client")
        .text(("Protocol", "协议"), |it| parts::protocol(&it.protocol))
        .by("protocol")
        .text(("State", "状态"), |it| flow_state(view, it))
        .by_words("state", &["open", "throttled", "blocked"])
        .text(USER, |it| text::maybe(it.user.as_deref(), text::name))
        .by("user")
        .text(
            ("Address", "地址"),
            |it| html! { (text::code(&it.peer.to_string())) @if it.tls { " " (parts::badge("TLS")) } (node(it)) },
        )
        .by("address")
        .number(chart::IN, |it| text::rate(it.in_rate))
        .by("in_rate")
        .number(chart::OUT, |it| text::rate(it.out_rate))
        .by("out_rate")
        .selects(&["close"], |it| [("name", it.id.to_string()), ("owner", it.user.clone().unwrap_or_default())])
        .listing(&list, nothing))
}

async fn sessions(view: &View<'_>, nothing: Html) -> Result<Html> {
    let list = view.ask("mqtt_sessions").page::<Session>().await?;
    Ok(Table::new(view, &list.rows)
        .text(("Client id", "客户端 ID"), |it| parts::object(view, "session", &it.client_id))
        .by("client_id")
        .text(("State", "状态"), |it| presence(view, it))
        .by("connected")
        .text(USER, |it| text::maybe(it.user.as_deref(), text::name))
        .by("user")
        .number(SUBSCRIPTIONS, |it| text::count(it.subscriptions))
        .by("subscriptions")
        .number(QUEUED, |it| text::count(it.messages.queued))
        .by("messages.queued")
        .number(IN_FLIGHT, |it| text::count(it.messages.inflight))
        .by("messages.inflight")
        .selects(&["end-session"], |it| [("name", it.client_id.clone())])
        .listing(&list, nothing))
}

async fn retained(view: &View<'_>, nothing: Html) -> Result<Html> {
    let list = view.ask("mqtt_retained").passing("q", "filter").page::<Retained>().await?;
    Ok(Table::new(view, &list.rows)
        .text(("Topic", "主题"), |it| text::name(&it.topic))
        .by("topic")
        .text(("Body", "消息体"), |it| text::code(&it.payload.data))
        .by("payload.data")
        .number(("Size", "大小"), |it| text::bytes(it.payload.bytes))
        .by("payload.bytes")
        .number(("QoS", "QoS"), |it| it.qos)
        .by("qos")
        .number(("Published", "发布时间"), |it| text::moment(view, it.published_at_ms))
        .by("published_at_ms")
        .selects(&["clear-retained"], |it| [("filter", it.topic.clone())])
        .actions(|it| button(view, "clear-retained", &[("filter", &it.topic)]))
        .listing(&list, nothing))
}

/// Shows only the habits that the connection's protocol and role give a meaning.
fn client_stats(view: &View, client_stats: &ClientStats) -> Html {
    let mut details = Vec::new();
    if client_stats.batches > 0 {
        details.extend([
            (
                ("Acknowledgements", "发送确认"),
                text::maybe(client_stats.acks, |acks| text::code(&format!("acks={acks}"))),
            ),
            (("Compression", "压缩"), text::maybe(client_stats.compression.as_deref(), text::code)),
            (("Batches", "批次数"), text::count(client_stats.batches)),
            (
                ("Records in a batch", "每批消息数"),
                html! { (text::rounded(client_stats.records as f64 / client_stats.batches as f64)) },
            ),
        ]);
    }
    if client_stats.polls > 0 {
        details.push((("Requests for one message", "单条拉取次数"), text::count(client_stats.polls)));
    }
    if client_stats.unlimited_consumers > 0 {
        details.push((
            ("Consumers without a prefetch limit", "无预取上限的消费者"),
            text::count(client_stats.unlimited_consumers),
        ));
    }
    html! { @if !details.is_empty() { (parts::details(view, ("Habits", "使用方式"), details)) } }
}

fn flow_state(view: &View, connection: &Connection) -> Html {
    match connection.state() {
        ConnectionState::Blocked => parts::state(Tone::Warn, view.t(("Blocked", "已阻塞"))),
        ConnectionState::Throttled => parts::state(Tone::Warn, view.t(("Throttled", "限流中"))),
        ConnectionState::Open => parts::state(Tone::Good, view.t(("Open", "正常"))),
    }
}

fn presence(view: &View, session: &Session) -> Html {
    match session.connected {
        true => parts::state(Tone::Good, view.t(("Online", "在线"))),
        false => parts::state(Tone::Idle, view.t(("Offline", "离线"))),
    }
}
