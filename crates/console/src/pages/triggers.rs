// SPDX-License-Identifier: Apache-2.0
//! The list of triggers, and one trigger with its backlog, pattern and targets.

use crate::actions::{button, primary};
use crate::parts::chart::{tile, tile_to, tiles};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, deliveries, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::events::Kind;
use ops::admin::events::shapes::{DeliveryState, Trigger, TriggerTarget};

const BACKLOG: Words = ("Backlog", "堆积");
const MATCHED: Words = ("Matched", "已匹配");
const DEAD: Words = ("Dead letters", "死信");

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let list = view.ask("triggers").page::<Trigger>().await?;
    let create = primary(view, "create-trigger", &[]);
    let sentence = (
        "A trigger picks events from a topic by a pattern, and sends them to topics, queues, exchanges and webhooks.",
        "触发器按模式从主题中筛选事件，并发送到主题、队列、交换机和 Webhook。",
    );
    let line = r#"polylog trigger create paid --topic orders --pattern '{"type":["order.paid"]}' --to queue:invoices"#;
    let offer = html! { (create) (parts::command(view.look, line)) };
    let body = Table::new(view, &list.rows)
        .text(("Name", "名称"), |it| parts::object(view, "trigger", &it.name))
        .by("name")
        .text(("State", "状态"), |it| deliveries::badge(view, it.state))
        .by("state")
        .text(("Topic", "主题"), |it| parts::object(view, "topic", &it.topic))
        .by("topic")
        .text(("Targets", "目标"), |it| {
            html! { @for (at, target) in it.targets.iter().enumerate() { @if at > 0 { ", " } (link(view, target)) } }
        })
        .by("targets")
        .number(BACKLOG, |it| text::maybe(it.backlog, text::count))
        .by("backlog")
        .number(MATCHED, |it| text::count(it.matched))
        .by("matched")
        .number(DEAD, |it| text::count(it.dead_letters))
        .by("dead_letters")
        .selects(&["pause-trigger", "resume-trigger", "delete-trigger"], |it| [("name", it.name.clone())])
        .listing(&list, parts::no_objects(view, lu::LuZap, ("No triggers yet", "还没有触发器"), sentence, offer));
    let state = view.t(("Each matching event reaches each target, in order.", "每个匹配的事件按顺序到达每个目标。"));
    Ok(Screen::new("triggers", view.t(("Triggers", "触发器")), body).state(state).buttons(create))
}

pub async fn one(view: &View<'_>) -> Result<Screen> {
    let it: Trigger = view.ask("trigger").name(view.name()).get().await?;
    let this = [("name", it.name.as_str())];
    let dead_queue = Kind::Trigger.dead_queue(&it.name);
    let letters = [("name", dead_queue.as_str()), ("kind", "queue")];
    let stats = tiles([
        tile(view, BACKLOG, text::maybe(it.backlog, text::count), &[]),
        tile(view, MATCHED, text::count(it.matched), &[]),
        tile(view, ("Copies delivered", "已投递副本"), text::count(it.delivered), &[]),
        tile_to(view, &view.link("letters", &letters), DEAD, text::count(it.dead_letters), &[]),
    ]);
    let pattern = serde_json::json!(it.pattern);
    let lines = html! { div.inside {
        @if it.pattern.is_empty() { p.muted { (view.t(("Every event matches.", "匹配所有事件。"))) } }
        @else { pre { (text::visible(&pattern.to_string(), usize::MAX)) } }
    } };
    let body = html! {
        (notices(view, &it)) (stats) (flow(view, &it))
        (parts::card(view.t(("Pattern", "模式")), html! {}, lines))
        (transforms(view, &it)) (details(view, &it))
    };
    let pattern = pattern.to_string();
    let targets = Vec::from_iter(it.targets.iter().map(ToString::to_string)).join("\n");
    let is_running = it.state == DeliveryState::Running;
    let buttons = html! {
        (button(view, "delete-trigger", &this)) (button(view, "set-trigger-owner", &this))
        @if it.dead_letters > 0 { (button(view, "redrive", &letters)) }
        (button(view, "replay-trigger", &this))
        (button(view, "change-trigger", &[this[0], ("pattern", &pattern), ("targets", &targets)]))
        @if is_running { (button(view, "pause-trigger", &this)) (primary(view, "test-trigger", &this)) }
        @else { (button(view, "test-trigger", &this)) (primary(view, "resume-trigger", &this)) }
    };
    Ok(Screen::new("triggers", &it.name, body).state(deliveries::badge(view, it.state)).buttons(buttons))
}

fn link(view: &View, target: &TriggerTarget) -> Html {
    let (page, name) = target.receiver();
    parts::object(view, page, name)
}

fn notices(view: &View, it: &Trigger) -> Html {
    let lost = text::grouped(it.lost);
    let left = text::grouped(it.replaying);
    let loss = say!(
        view,
        "Retention removed records before the trigger had read them: {lost}.",
        "有 {lost} 条消息在触发器读取之前已被保留策略删除。"
    );
    let replay = say!(view, "A replay is under way. Records left: {left}.", "正在重放，还剩 {left} 条消息。");
    html! {
        (deliveries::pause_notice(view, it.state, it.reason.as_deref()))
        @if it.lost > 0 { (deliveries::notice(Tone::Warn, &loss, None)) }
        @if it.replaying > 0 { (deliveries::notice(Tone::Idle, &replay, None)) }
    }
}

fn flow(view: &View, it: &Trigger) -> Html {
    let target = |target: &TriggerTarget| {
        let (picture, kind) = match target.receiver().0 {
            "topic" => (lu::LuLayers, ("Topic", "主题")),
            "queue" => (lu::LuInbox, ("Queue", "队列")),
            "exchange" => (lu::LuRoute, ("Exchange", "交换机")),
            _ => (lu::LuWebhook, ("Webhook", "Webhook")),
        };
        let note = html! {
            (view.t(kind))
            @if let Some(key) = &target.key { " · " (text::code(key)) }
            @if let Some(group) = target.group.as_ref().or(target.group_path.as_ref()) { " · " (text::code(group)) }
            @if target.transform.is_some() { " · " (view.t(("transformed", "经过转换"))) }
        };
        parts::node(picture, link(view, target), note)
    };
    let topic = parts::node(lu::LuLayers, parts::object(view, "topic", &it.topic), view.t(("Topic", "主题")));
    let centre = parts::node(lu::LuZap, html! { b { (text::name(&it.name)) } }, view.t(("Trigger", "触发器")));
    let targets = (it.targets.iter().map(target).collect(), ("No target", "没有目标"));
    parts::flow(view, (vec![topic], ("No topic", "没有主题")), centre, targets)
}

fn transforms(view: &View, it: &Trigger) -> Html {
    let rows: Vec<_> = it.targets.iter().filter_map(|target| Some((target, target.transform.as_ref()?))).collect();
    let lines = html! { div.inside { @for (target, transform) in &rows { div {
        @let texts = [&transform.constant, &transform.path, &transform.template, &transform.sns];
        p.label { "→ " (link(view, target)) }
        pre {
            @for line in texts.into_iter().flatten().flat_map(|all| all.lines()) {
                (text::visible(line, usize::MAX)) "\n"
            }
            @for (name, path) in transform.paths.iter().flatten() {
                span.muted { "<" (text::long(name)) "> = " (text::long(path)) } "\n"
            }
        }
    } } } };
    html! { @if !rows.is_empty() { (parts::card(view.t(("Transforms", "转换")), html! {}, lines)) } }
}

fn details(view: &View, it: &Trigger) -> Html {
    let error = text::maybe(it.last_error.as_ref().zip(it.last_error_ms), |(error, at_ms)| {
        html! { span lang="en" { (text::long(error)) } span.muted { " · " (text::moment(view, at_ms)) } }
    });
    let details = vec![
        (("Last match", "最近匹配"), text::maybe(it.matched_at_ms, |at_ms| text::moment(view, at_ms))),
        (("Last error", "最近错误"), error),
        (("Acts as", "执行身份"), deliveries::owner(view, it.owner.as_deref())),
        (("Created", "创建时间"), text::moment(view, it.created_at_ms)),
        (("Changed", "修改时间"), text::moment(view, it.changed_at_ms)),
    ];
    parts::details(view, ("Details", "详情"), details)
}
