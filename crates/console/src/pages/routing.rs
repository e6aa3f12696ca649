// SPDX-License-Identifier: Apache-2.0
//! The list of exchanges, one exchange with its bindings, and bindings as the boxes of a diagram.

use crate::actions::{button, primary, typed};
use crate::parts::chart::{self, tile};
use crate::parts::frame::Screen;
use crate::parts::query_form::{self, Entry};
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::bindings::{Binding, DestinationKind, Destinations};
use ops::admin::exchanges::Exchange;
use ops::admin::{AdminError, ErrorKind, Fields, Result};
use serde_json::json;

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let list = view.ask("exchanges").page::<Exchange>().await?;
    let create = primary(view, "create-exchange", &[]);
    let sentence = ("An exchange copies messages to queues and topics.", "交换机把消息复制到队列和主题。");
    let body = Table::new(view, &list.rows)
        .text(("Exchange", "交换机"), |it| link(view, &it.name))
        .by("name")
        .text(("Type", "类型"), |it| parts::badge(&it.r#type))
        .by("type")
        .text(("Survives a restart", "持久化"), |it| parts::yes_no(view, it.durable))
        .by("durable")
        .text(("Policy", "策略"), |it| text::maybe(it.policy.as_deref(), text::name))
        .by("policy")
        .number(("Received", "已接收"), |it| text::count(it.received))
        .by("received")
        .number(("Routed", "已路由"), |it| text::count(it.routed))
        .by("routed")
        .selects(&["delete-exchange"], |it| [("name", it.name.clone())])
        .listing(
            &list,
            parts::no_objects(view, lu::LuRoute, ("No exchanges yet", "还没有交换机"), sentence, create.clone()),
        );
    Ok(Screen::new("routing", view.t(("Routing", "路由")), body).state(view.t(sentence)).buttons(create))
}

pub async fn one(view: &View<'_>) -> Result<Screen> {
    let name = view.name();
    let this = [("name", view.name())];
    let exchange: Exchange = view.ask("exchange").name(name).get().await?;
    let bindings = view.ask("bindings").with("source", name).page_named::<Binding>("destination|key").await?;
    // Nothing can be bound to the default exchange.
    let from = if name.is_empty() { Vec::new() } else { sources(view, "to_exchange", name).await? };
    let tiles = chart::tiles([
        tile(view, ("Received since the start", "启动以来接收"), text::count(exchange.received), &[]),
        tile(view, ("Copies routed", "已路由的副本"), text::count(exchange.routed), &[]),
    ]);
    let centre = parts::node(lu::LuRoute, html! { b { (text::name(title(view, name))) } }, &exchange.r#type);
    let direct = ("Publishers name the exchange", "生产者直接发送");
    let unbound = if view.is_filtered() { ("No match", "没有匹配项") } else { ("No binding", "没有绑定") };
    let flow = parts::flow(view, (from, direct), centre, (destinations(view, &bindings.rows), unbound));
    let table = Table::new(view, &bindings.rows)
        .text(("Destination", "目标"), |it| destination(view, it))
        .by("destination")
        .text(("Routing key", "路由键"), |it| text::code(&it.key))
        .by("key")
        .text(("Arguments", "参数"), |it| parts::arguments(&it.arguments))
        .by("arguments")
        .actions(|it| {
            let kind = if it.destination_type == DestinationKind::Queue { "queue" } else { "exchange" };
            let fields = [this[0], ("id", &it.id), ("destination", &it.destination), ("kind", kind)];
            html! { @if !name.is_empty() { (button(view, "unbind", &fields)) } }
        })
        .titled_listing(
            &bindings,
            ("Bindings", "绑定"),
            html! {},
            ("This exchange has no binding.", "该交换机没有绑定。"),
        );
    let test = if name.is_empty() || exchange.internal {
        html! {}
    } else {
        routing_test(view).await
    };
    let body = html! { (tiles) (flow) (test) (table) };
    let state = html! {
        (parts::badge(&exchange.r#type)) @if !exchange.arguments.is_empty() { (parts::arguments(&exchange.arguments)) }
    };
    let buttons = html! {
        @if !name.is_empty() && !name.starts_with("amq.") { (button(view, "delete-exchange", &this)) }
        @if !name.is_empty() && view.permits("tail", &[("exchange", name)]) {
            (super::messages::tail_button(view, "exchange", name))
        }
        @if !exchange.internal { (button(view, "publish-exchange", &this)) }
        @if !name.is_empty() { (primary(view, "bind", &this)) }
    };
    Ok(Screen::new("routing", title(view, name), body).state(state).buttons(buttons))
}

async fn routing_test(view: &View<'_>) -> Html {
    let entries = [
        Entry::text("key", ("Routing key", "路由键"), "order.paid"),
        Entry::text("headers", ("Headers", "消息头"), "region=eu, rush=true"),
    ];
    let answer = match view.query.find("key") {
        None => None,
        Some(key) => Some(reached(view, key).await),
    };
    let title = ("Where would a message go?", "消息会被路由到哪里？");
    query_form::card(view, title, &entries, ("Test without publishing", "测试（不发送）"), answer)
}

async fn reached(view: &View<'_>, key: &str) -> Result<Html> {
    let headers = view.query.get("headers").split(',').filter(|pair| !pair.trim().is_empty());
    let headers =
        headers.map(|pair| pair.split_once('=').map(|(name, value)| (name.trim().into(), typed(value.trim()))));
    let why = || AdminError::invalid("write each header as NAME=VALUE");
    let headers: Fields = headers.collect::<Option<_>>().ok_or_else(why)?;
    let ask = view.ask("test_routing").name(view.name()).body(json!({ "key": key, "headers": headers }));
    let Destinations { queues, topics } = ask.get().await?;
    let queue = view.t(("Queue", "队列"));
    let topic = view.t(("Topic", "主题"));
    Ok(html! {
        @for name in &queues { (parts::node(lu::LuInbox, parts::object(view, "queue", name), queue)) }
        @for name in &topics { (parts::node(lu::LuLayers, parts::object(view, "destination", name), topic)) }
        @if queues.is_empty() && topics.is_empty() {
            (parts::state(Tone::Warn, view.t(("Unroutable", "无法路由"))))
            span { (view.t(("No queue or topic would take the message.", "没有队列或主题会接收这条消息。"))) }
        }
    })
}

/// The exchanges that feed an object. `end` is `to_queue` or `to_exchange`.
pub async fn sources(view: &View<'_>, end: &'static str, name: &str) -> Result<Vec<Html>> {
    let bindings: Vec<Binding> = view.ask("bindings").with(end, name).rows().await?;
    let named = bindings.iter().filter(|it| !it.source.is_empty());
    Ok(named.map(|it| parts::node(lu::LuRoute, link(view, &it.source), key(view, it))).collect())
}

/// The bindings of the exchange that shares a topic's name. Most topics have no such exchange.
pub async fn bindings_from(view: &View<'_>, source: &str) -> Result<Vec<Binding>> {
    match view.ask("bindings").with("source", source).rows().await {
        Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Forbidden) => Ok(Vec::new()),
        listed => listed,
    }
}

pub fn destinations(view: &View, bindings: &[Binding]) -> Vec<Html> {
    let picture = |it: &Binding| if it.destination_type == DestinationKind::Queue { lu::LuInbox } else { lu::LuRoute };
    bindings.iter().map(|it| parts::node(picture(it), destination(view, it), key(view, it))).collect()
}

fn key(view: &View, binding: &Binding) -> Html {
    html! { @if binding.key.is_empty() { (view.t(("without a key", "无路由键"))) } @else { (text::code(&binding.key)) } }
}

fn destination(view: &View, binding: &Binding) -> Html {
    let page = if binding.destination_type == DestinationKind::Queue { "destination" } else { "exchange" };
    parts::object(view, page, &binding.destination)
}

fn title<'a>(view: &View, name: &'a str) -> &'a str {
    if name.is_empty() { view.t(("(default exchange)", "（默认交换机）")) } else { name }
}

fn link(view: &View, name: &str) -> Html {
    html! { a href=(view.link("exchange", &[("name", name)])) { (text::name(title(view, name))) } }
}
