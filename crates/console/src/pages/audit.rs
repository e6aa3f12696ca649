// SPDX-License-Identifier: Apache-2.0
//! The audit log of the whole cluster, newest entry first.

use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::audit::AuditEntry;

const TABS: [(&str, Words); 5] = [
    ("all", ("All", "全部")),
    ("change", ("Changes", "变更")),
    ("refusal", ("Refusals", "拒绝")),
    ("login", ("Logins", "登录")),
    ("view", ("Views of messages", "查看消息")),
];

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let (tabs, tab) = parts::tabs(view, &TABS);
    // The log covers all namespaces.
    let ask = view.ask("audit").with("namespace", "").with("kind", if tab == "all" { "" } else { tab });
    let list = ask.page::<AuditEntry>().await?;
    let waiting = list.rest["waiting"].as_u64().unwrap_or(0);
    let sentence = (
        "Every change through any protocol, every login to the console, every refusal and every look at messages.",
        "记录通过任意协议进行的变更、控制台登录、被拒绝的请求，以及对消息内容的查看。",
    );
    let hint = ("Create a topic, and its entry appears here.", "创建一个主题后，相应的记录会显示在这里。");
    let hint =
        if tab == "all" { hint } else { ("The log has no entry of this kind.", "日志中没有这类记录。") };
    let offer = parts::command(view.look, "polylog audit");
    let table = Table::new(view, &list.rows)
        .text(("Time", "时间"), |it| text::moment(view, it.at_ms))
        .by("at_ms")
        .text(("User", "用户"), |it| who(view, it))
        .by("user")
        .text(("Protocol", "协议"), |it| text::maybe(it.protocol.as_deref(), parts::protocol))
        .by("protocol")
        .text(("Object", "对象"), |it| object(view, it))
        .by("object")
        .text(("Action", "操作内容"), |it| action(view, it))
        .by("action")
        .text(("Result", "结果"), |it| result(view, it))
        .by("result")
        .listing(&list, parts::nothing(view, lu::LuScrollText, ("No entries yet", "还没有记录"), hint, offer));
    let body = html! {
        @if waiting > 0 { p.notice.warn role="status" {
            (parts::icon(lu::LuTriangleAlert))
            (say!(view, "Newer entries that wait for storage: {waiting}.", "还有 {waiting} 条较新的记录等待写入存储。"))
        } }
        (tabs) (table)
    };
    Ok(Screen::new("audit", view.t(("Audit", "审计")), body).state(view.t(sentence)))
}

fn who(view: &View, entry: &AuditEntry) -> Html {
    let link = |name: &str| html! { a href=(view.here(&[("q", name)])) { (text::name(name)) } };
    html! { div.lines {
        (text::maybe(entry.user.as_deref(), link))
        @if let Some(address) = &entry.address { small.muted { (text::name(address)) } }
    } }
}

fn object(view: &View, entry: &AuditEntry) -> Html {
    let node = entry.node;
    html! { div.lines {
        span.wraps { (text::name(&entry.object)) }
        small.muted {
            @if let Some(namespace) = &entry.namespace { (text::name(namespace)) " · " }
            (say!(view, "node {node}", "节点 {node}"))
        }
    } }
}

/// The action is a line of the log, and stays English.
fn action(view: &View, entry: &AuditEntry) -> Html {
    let count = text::grouped(entry.count);
    let value = |value: &Option<String>| text::maybe(value.as_deref(), |it| html! { code { (text::long(it)) } });
    html! { div.lines.prose {
        span {
            bdi lang="en" { (text::long(&entry.action)) }
            @if entry.count > 1 { " " span.badge { (say!(view, "{count} times", "{count} 次")) } }
        }
        @if entry.old.is_some() || entry.new.is_some() {
            small.muted { @if entry.old.is_some() { (value(&entry.old)) " → " } (value(&entry.new)) }
        }
    } }
}

fn result(view: &View, entry: &AuditEntry) -> Html {
    let (tone, word) = match entry.result.as_str() {
        "done" => (Tone::Good, ("Done", "成功")),
        "refused" => (Tone::Warn, ("Refused", "已拒绝")),
        _ => (Tone::Bad, ("Gap", "记录缺失")),
    };
    parts::state(tone, view.t(word))
}
