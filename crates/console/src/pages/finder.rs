// SPDX-License-Identifier: Apache-2.0
//! The screen "Messages": a search and a live tail.
//!
//! One visit makes one call, and links to the next call with the cursor. The script follows that link by itself and
//! collects the rows. Without the script, the viewer follows the link.

use super::{message, messages};
use crate::actions::quoted;
use crate::parts::frame::Screen;
use crate::parts::{self, Tone, icon, text};
use crate::view::{DEFAULT_NAMESPACE, View};
use crate::words::Words;
use icondata_lu as lu;
use maud::{Markup, html};
use ops::admin::inspect::{Matches, StoredMessage, Tailed, split_terms};
use ops::admin::{AdminError, Result};
use ops::text::moment::{read_time, write_rfc3339};
use serde::Deserialize;
use serde_json::json;

/// A search pauses after this many matches.
const MATCHES_MAX: u64 = 50;
const EARLIER_COUNT: u32 = 20;
const POLL_MS: u32 = 1000;
const PREVIEW_BYTES: u32 = 1024;
const EXAMPLES: [&str; 5] = ["key:order-17", "id:7F00", "header.region:eu", "$.customer.id:42", "\"plain text\""];

/// A kind of source: its field in `/v1` and on the command line, its title, and the operation that lists its names.
type Kind = (&'static str, Words, Option<&'static str>);

/// A search takes the first two kinds.
static KINDS: [Kind; 4] = [
    ("topic", ("Topic", "主题"), Some("topics")),
    ("queue", ("Queue", "队列"), Some("queues")),
    ("exchange", ("Exchange", "交换机"), Some("exchanges")),
    ("filter", ("MQTT filter", "MQTT 过滤器"), None),
];

#[derive(Deserialize)]
struct Named {
    name: String,
}

/// The link from an object's page to this screen.
pub fn button(view: &View, kind: &str, name: &str) -> Markup {
    let (tab, title) =
        if kind == "exchange" { ("tail", ("Tail", "实时查看")) } else { ("search", ("Search", "搜索消息")) };
    html! { a.button href=(view.link("messages", &[("tab", tab), ("kind", kind), ("name", name)])) { (view.t(title)) } }
}

pub async fn show(view: &View<'_>) -> Screen {
    let is_tail = view.query.get("tab") == "tail";
    let kinds = if is_tail { &KINDS[..] } else { &KINDS[..2] };
    let kind = kinds.iter().find(|kind| kind.0 == view.query.get("kind")).unwrap_or(&kinds[0]);
    let name = if kind.0 == view.query.find("kind").unwrap_or(kind.0) { view.name() } else { "" };
    let tabs = html! { nav.tabs aria-label=(view.t(("Sections", "分栏"))) {
        @for (id, title) in [("search", ("Search", "搜索")), ("tail", ("Live tail", "实时查看"))] {
            a href=(view.link("messages", &[("tab", id), ("kind", kind.0), ("name", name)]))
                aria-current=[((id == "tail") == is_tail).then_some("page")] { (view.t(title)) }
        }
    } };
    let result = match (name, is_tail) {
        ("", _) => invitation(view, is_tail),
        (_, true) => parts::or_failure(view, tail(view, kind.0).await),
        (_, false) => parts::or_failure(view, search(view, kind.0).await),
    };
    let mut names = Vec::new();
    if view.query.get("cursor").is_empty() {
        for operation in kinds.iter().filter_map(|kind| kind.2) {
            // The names are only suggestions.
            names.extend(view.ask(operation).rows::<Named>().await.into_iter().flatten().map(|it| it.name));
        }
    }
    let body = html! { (tabs) (form(view, is_tail, kinds, kind.0, name, &names)) div id="trouble" {} (result) };
    let state = (
        "Find and follow messages of every protocol. Looking changes nothing.",
        "查找并跟踪各协议的消息，查看不会改变任何内容。",
    );
    Screen::new("messages", view.t(("Messages", "消息")), body).state(view.t(state)).live(false)
}

fn form(view: &View, is_tail: bool, kinds: &[Kind], kind: &str, name: &str, names: &[String]) -> Markup {
    let field = |id: &str, class: &str, label: Words, example: &str| {
        html! { div class={ "field " (class) } {
            label for=(id) { (view.t(label)) }
            input id=(id) name=(id) value=(view.query.get(id)) placeholder=(example) autocomplete="off"
                spellcheck="false";
        } }
    };
    html! { form.card.finder action="/console/messages" {
        (parts::hidden(&[("ns", &view.namespace), ("tab", if is_tail { "tail" } else { "search" })]))
        div.field {
            label for="kind" { (view.t(("Source", "来源"))) }
            select #kind name="kind" {
                @for it in kinds { option value=(it.0) selected[it.0 == kind] { (view.t(it.1)) } }
            }
        }
        div.field.named {
            label for="name" { (view.t(("Name", "名称"))) }
            input #name name="name" value=(name) list="names" required autocomplete="off" spellcheck="false";
            datalist #names {
                @for name in names.iter().filter(|name| !name.contains(text::is_hidden)) { option value=(name) {} }
            }
        }
        @if is_tail {
            (field("key", "named", ("Binding key, for an exchange", "绑定键（仅交换机）"), "#"))
            button.button.primary { (icon(lu::LuRadio)) (view.t(("Follow", "开始跟踪"))) }
        } @else {
            (field("terms", "wide", ("Terms", "搜索条件"), "key:order-17"))
            (field("since", "", ("From", "起始时间"), "2h"))
            (field("until", "", ("Until", "截止时间"), view.t(("now", "现在"))))
            button.button.primary { (icon(lu::LuSearch)) (view.t(("Search", "搜索"))) }
            p.muted.small {
                (view.t(("All terms must match: ", "须同时满足所有条件：")))
                span.pairs { @for example in EXAMPLES { code { (example) } } }
            }
        }
    } }
}

fn invitation(view: &View, is_tail: bool) -> Markup {
    let (picture, title, sentence, line) = if is_tail {
        let sentence = (
            "Name a topic, a queue, an exchange or an MQTT filter. New messages appear as they arrive.",
            "填写主题、队列、交换机或 MQTT 过滤器，新消息到达后即会显示。",
        );
        (lu::LuRadio, ("Watch messages arrive", "实时查看消息"), sentence, "polylog message tail --topic orders")
    } else {
        let sentence = (
            "Name a topic or a queue, and search by key, id, header, JSON field, text or time.",
            "填写主题或队列，按键、ID、消息头、JSON 字段、文本或时间搜索。",
        );
        (lu::LuMailSearch, ("Find a message", "查找消息"), sentence, "polylog message find --topic orders key:order-17")
    };
    html! { section.card { (parts::nothing(view, picture, title, sentence, parts::command(view.look, line))) } }
}

async fn search(view: &View<'_>, kind: &'static str) -> Result<Markup> {
    // An age counts from the first step, so the next steps get the resulting time.
    let time = |name| match view.query.get(name).trim() {
        "" | "now" => Ok(None),
        given => read_time(given, view.now_ms as i64).map(Some).map_err(AdminError::invalid),
    };
    let since_ms = time("since")?;
    let until_ms = time("until")?;
    let terms = split_terms(view.query.get("terms"));
    let earlier = view.query.get("count").parse::<u64>().unwrap_or(0);
    let limit = MATCHES_MAX - earlier % MATCHES_MAX;
    let body = json!({
        kind: view.name(), "terms": terms, "since_ms": since_ms, "until_ms": until_ms, "limit": limit,
        "value_bytes_max": PREVIEW_BYTES, "cursor": view.query.find("cursor"),
    });
    let found: Matches = view.ask("search").body(body).get().await?;
    let count = earlier.saturating_add(found.messages.len() as u64);
    let searched = text::grouped(found.searched);
    let total = text::grouped(found.total);
    let matches = text::grouped(count);
    let sentence = say!(
        view,
        "Matches: {matches}. Searched {searched} of {total}.",
        "匹配 {matches} 条，已搜索 {searched} / {total}。"
    );
    let [since, until] = [since_ms, until_ms].map(|ms| ms.and_then(write_rfc3339).unwrap_or_default());
    let is_paused = found.messages.len() as u64 >= limit;
    let progress = html! {
        @if found.cursor.is_none() { (parts::state(Tone::Good, view.t(("Complete", "已完成")))) }
        span { (sentence) }
        @if found.indexed { (parts::badge(view.t(("Index", "索引")))) }
        @if found.unreadable > 0 {
            @let unreadable = found.unreadable;
            (parts::state(Tone::Warn, &say!(view, "{unreadable} unreadable", "{unreadable} 条无法读取")))
        }
        @if let Some(cursor) = &found.cursor {
            (parts::bar(found.searched, found.total))
            @let count = count.to_string();
            @let next = view.here(&[("cursor", cursor), ("count", &count), ("since", &since), ("until", &until)]);
            (controls(view, &next, (!is_paused).then_some(1)))
        }
    };
    let nothing = html! { @if found.cursor.is_none() && count == 0 {
        (parts::nothing(view, lu::LuSearchX, ("No match", "没有匹配项"), (
            "Terms match exactly, with upper and lower case. A queue forgets a message after its acknowledgement.",
            "条件区分大小写且须完全一致；队列中的消息确认后即被删除。",
        ), html! {}))
    } };
    let mut words = vec![command_start(view, "find", kind)];
    for name in ["since", "until"].into_iter().filter(|name| !matches!(view.query.get(name).trim(), "" | "now")) {
        words.push(format!("--{name}={}", quoted(view.query.get(name).trim())));
    }
    if terms.iter().any(|term| term.starts_with('-')) {
        words.push("--".to_owned());
    }
    words.extend(terms.iter().map(|term| quoted(term)));
    Ok(html! {
        (feed(view, kind, progress, &found.messages, false, nothing))
        (parts::command(view.look, &words.join(" ")))
    })
}

async fn tail(view: &View<'_>, kind: &'static str) -> Result<Markup> {
    let key = Some(view.query.get("key")).filter(|key| !key.is_empty() && kind == "exchange");
    let body = json!({
        kind: view.name(), "key": key, "last": EARLIER_COUNT, "value_bytes_max": PREVIEW_BYTES,
        "cursor": view.query.find("cursor"),
    });
    let mut polled: Tailed = view.ask("tail").body(body).get().await?;
    polled.messages.reverse();
    let sum = |name, more: u64| view.query.get(name).parse::<u64>().unwrap_or(0).saturating_add(more);
    let count = sum("count", polled.messages.len() as u64);
    let skipped = sum("skipped", polled.skipped);
    let next = [("cursor", polled.cursor.as_str()), ("count", &count.to_string()), ("skipped", &skipped.to_string())];
    let shown = text::grouped(count);
    let missed = text::grouped(skipped);
    let progress = html! {
        span { (say!(view, "Shown: {shown}. Newest first.", "已显示 {shown} 条，最新的在前。")) }
        @if skipped > 0 { (parts::state(Tone::Warn, &say!(view, "{missed} skipped", "已跳过 {missed} 条"))) }
        (controls(view, &view.here(&next), Some(POLL_MS)))
    };
    let sentence = match kind {
        "queue" => (
            "A quick consumer may settle a message before the tail sees it. Follow the exchange to see every message.",
            "消费者较快时，消息可能在显示前已被确认；跟踪交换机可看到每条消息。",
        ),
        _ => ("A tail shows up to 100 messages a second.", "每秒最多显示 100 条。"),
    };
    let nothing = parts::nothing(view, lu::LuRadio, ("Waiting for messages", "等待新消息"), sentence, html! {});
    let line =
        command_start(view, "tail", kind) + &key.map(|key| format!(" --key={}", quoted(key))).unwrap_or_default();
    Ok(html! { (feed(view, kind, progress, &polled.messages, true, nothing)) (parts::command(view.look, &line)) })
}

fn command_start(view: &View, verb: &str, kind: &str) -> String {
    let line = format!("polylog message {verb} --{kind}={}", quoted(view.name()));
    if view.namespace == DEFAULT_NAMESPACE { line } else { format!("{line} --namespace={}", quoted(&view.namespace)) }
}

/// The script follows `next` after `after_ms`, and then shows the stop button in place of the link.
fn controls(view: &View, next: &str, after_ms: Option<u32>) -> Markup {
    html! { div.buttons {
        a #more .button href=(next) data-after=[after_ms] { (icon(lu::LuPlay)) (view.t(("Continue", "继续"))) }
        button #stop .button type="button" hidden { (icon(lu::LuSquare)) (view.t(("Stop", "停止"))) }
    } }
}

fn feed(view: &View, kind: &str, progress: Markup, rows: &[StoredMessage], is_tail: bool, nothing: Markup) -> Markup {
    let third = if kind == "queue" { ("State", "状态") } else { ("Protocol", "协议") };
    let titles = [("Position", "位置"), ("Time", "时间"), third, ("Key", "键"), ("Body", "内容")];
    let is_stored = matches!(kind, "topic" | "queue");
    html! { section #feed .card {
        div #progress { (progress) }
        @if is_stored { div.hit.titles aria-hidden="true" { @for title in titles { span { (view.t(title)) } } } }
        div #rows data-newest-first[is_tail] { @for row in rows {
            @if is_stored { (hit(view, row)) } @else { (unfolding(view, row)) }
        } }
        (nothing)
    } }
}

fn hit(view: &View, found: &StoredMessage) -> Markup {
    let offset = found.offset.to_string();
    let name = view.name();
    let (address, position) = match found.partition.map(|partition| partition.to_string()) {
        Some(partition) => {
            let address = view.link("message", &[("topic", name), ("partition", &partition), ("offset", &offset)]);
            (address, format!("{partition} · {offset}"))
        }
        None => (view.link("message", &[("queue", name), ("offset", &offset)]), offset),
    };
    html! { a.hit href=(address) {
        span { code { (position) } }
        span { (clock(found)) }
        span { (found.state.map_or_else(|| parts::protocol(&found.protocol), |state| message::state(view, state))) }
        span { (key(found)) }
        span { (found.value.as_ref().map_or_else(|| parts::badge("null"), text::preview)) }
    } }
}

/// A message of an exchange is stored nowhere, so its row holds the details.
fn unfolding(view: &View, found: &StoredMessage) -> Markup {
    let properties = found.properties.iter().map(|(name, value)| (name, text::plain(value)));
    let headers = found.headers.iter().map(|it| (&it.name, it.value.as_ref().map_or("null", |it| &it.data).to_owned()));
    let cells = [clock(found), parts::protocol(&found.protocol), key(found)];
    messages::row(view, cells, parts::pairs(properties.chain(headers)), found.value.as_ref())
}

fn key(found: &StoredMessage) -> Markup {
    text::maybe(found.key.as_ref(), |key| text::name(&key.data))
}

/// Rows stay on the page for long, so a row shows the time in UTC instead of an age.
fn clock(found: &StoredMessage) -> Markup {
    text::maybe(write_rfc3339(found.timestamp_ms), |exact| {
        html! { time datetime=(exact) title=(exact) { (exact.get(5..19).unwrap_or_default().replace('T', " ")) } }
    })
}
