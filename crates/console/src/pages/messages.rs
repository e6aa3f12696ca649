// SPDX-License-Identifier: Apache-2.0
//! The message viewer: a search, a live tail and an export. The pages of topics and queues show its first rows.
//!
//! One visit makes one call, and links to the next call with the cursor. The script follows that link by itself and
//! collects the rows. Without the script, the viewer follows the link.

use super::message;
use crate::actions::quoted;
use crate::fields::Fields;
use crate::parts::frame::Screen;
use crate::parts::{self, Tone, icon, payload, text};
use crate::view::{DEFAULT_NAMESPACE, Outcome, View};
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::inspect::{Matches, MessageAnswer, Search, StoredMessage, Tailed, split_terms};
use ops::admin::{AdminError, Result};
use ops::text::moment::{read_time, write_rfc3339};
use serde::Deserialize;
use serde_json::json;

/// A search pauses after this many matches.
const MATCHES_MAX: u64 = 50;
const EARLIER_COUNT: u32 = 20;
const POLL_MS: u32 = 1000;
const PREVIEW_BYTES: u64 = 8 * 1024;
/// An export that needs more is refused, because a partial file would pass for the whole.
const EXPORT_BYTES_MAX: usize = 8 * 1024 * 1024;
const EXPORT_STEPS_MAX: usize = 10;
const STATES: [(&str, Words); 4] = [
    ("", ("Any", "全部")),
    ("ready", ("Ready", "待消费")),
    ("delivered", ("Delivered", "未确认")),
    ("held", ("Delayed", "延迟中")),
];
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

/// The link from an object's page to its live tail.
pub fn tail_button(view: &View, kind: &str, name: &str) -> Html {
    let address = view.link("messages", &[("tab", "tail"), ("kind", kind), ("name", name)]);
    html! { a.button href=(address) { (view.t(("Live tail", "实时查看"))) } }
}

/// The newest messages, for the page of a topic or a queue. Filters and further rows lead to this screen's own address,
/// whose requests wait among the scans and so delay no administration.
pub async fn tab(view: &View<'_>, kind: &'static str) -> Html {
    let filters = Fields::default();
    let found = parts::or_failure(view, search(view, kind, &filters).await);
    let source = parts::hidden(&[("kind", kind), ("name", view.name())]);
    html! { (form(view, "search", source, filter_fields(view, kind, &filters))) (found) }
}

/// All matches as JSON Lines, with whole bodies and headers.
pub async fn export(view: &View<'_>) -> Result<Outcome> {
    let mut request = request(view, view.query.get("kind"), &view.query)?;
    request.limit = Some(1_000);
    request.value_bytes_max = Some(u64::MAX);
    let too_large =
        || AdminError::invalid("the export is too large: narrow the search, or use `polylog message find --json`");
    let mut lines = String::new();
    for _ in 0..EXPORT_STEPS_MAX {
        let found: Matches = view.ask("search").body(json!(request)).get().await?;
        if found.unreadable > 0 {
            return Err(AdminError::conflict("some records cannot be decompressed: use `polylog message find --json`"));
        }
        for mut message in found.messages {
            if message.is_cut() {
                let ask = message.partition.map_or(view.ask("message"), |it| view.ask("record").with("partition", it));
                let ask = ask.name(view.name()).name(&message.offset.to_string());
                message = ask.with("value_bytes_max", EXPORT_BYTES_MAX).get::<MessageAnswer>().await?.message;
            }
            lines += &format!("{}\n", json!(message));
            if lines.len() > EXPORT_BYTES_MAX {
                return Err(too_large());
            }
        }
        request.cursor = found.cursor;
        if request.cursor.is_none() {
            return Ok(Outcome::Download { name: "messages.jsonl".to_owned(), bytes: lines.into_bytes() });
        }
    }
    Err(too_large())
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
        (_, false) => parts::or_failure(view, search(view, kind.0, &view.query).await),
    };
    let mut names = Vec::new();
    if view.query.get("cursor").is_empty() {
        for operation in kinds.iter().filter_map(|kind| kind.2) {
            // The names are only suggestions.
            names.extend(view.ask(operation).rows::<Named>().await.into_iter().flatten().map(|it| it.name));
        }
    }
    let source = source_fields(view, kinds, kind.0, name, &names);
    let form = match is_tail {
        true => form(view, "tail", source, tail_fields(view)),
        false => form(view, "search", source, filter_fields(view, kind.0, &view.query)),
    };
    let body = html! { (tabs) (form) (result) };
    let state = (
        "Find and follow messages of every protocol. Looking changes nothing.",
        "查找并跟踪各协议的消息，查看不会改变任何内容。",
    );
    Screen::new("messages", view.t(("Messages", "消息")), body).state(view.t(state)).live(false)
}

fn form(view: &View, tab: &str, source: Html, fields: Html) -> Html {
    html! {
        form.card.finder action="/console/messages" {
            (parts::hidden(&[("ns", &view.namespace), ("tab", tab)])) (source) (fields)
        }
        div id="trouble" {}
    }
}

fn source_fields(view: &View, kinds: &[Kind], kind: &str, name: &str, names: &[String]) -> Html {
    html! {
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
    }
}

fn input(values: &Fields, id: &str, example: &str) -> Html {
    html! {
        input id=(id) name=(id) value=(values.get(id)) placeholder=(example) autocomplete="off" spellcheck="false";
    }
}

fn tail_fields(view: &View) -> Html {
    html! {
        div.field.named {
            label for="key" { (view.t(("Binding key, for an exchange", "绑定键（仅交换机）"))) }
            (input(&view.query, "key", "#"))
        }
        button.button.primary { (icon(lu::LuRadio)) (view.t(("Follow", "开始跟踪"))) }
    }
}

fn filter_fields(view: &View, kind: &str, filters: &Fields) -> Html {
    let field = |id: &str, label: Words, example: &str| {
        html! { label for=(id) { (view.t(label)) } (input(filters, id, example)) }
    };
    html! {
        div.field.wide { (field("terms", ("Terms", "搜索条件"), "key:order-17")) }
        div.line-end {}
        @for (id, label, example) in [("since", ("From", "起始时间"), "2h"), ("until", ("Until", "截止时间"), "now")] {
            div.field.named {
                label for=(id) { (view.t(label)) " " span.muted { (view.zone.name()) } }
                (parts::with_time_picker(view, input(filters, id, example)))
            }
        }
        div.field {
            @if kind == "queue" {
                label for="in-state" { (view.t(("State", "状态"))) }
                select id="in-state" name="state" { @for (id, title) in STATES {
                    option value=(id) selected[id == filters.get("state")] { (view.t(title)) }
                } }
            } @else { (field("partition", ("Partition", "分区"), view.t(("all", "全部")))) }
        }
        div.field { (field("from-offset", ("From offset", "起始位点"), view.t(("newest first", "最新在前")))) }
        button.button.primary { (icon(lu::LuSearch)) (view.t(("Search", "搜索"))) }
        p.muted.small {
            (view.t(("All terms must match: ", "须同时满足所有条件：")))
            span.pairs { @for example in EXAMPLES { code { (example) } } }
        }
    }
}

fn invitation(view: &View, is_tail: bool) -> Html {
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

fn request(view: &View, kind: &str, filters: &Fields) -> Result<Search> {
    let time = |name| match filters.get(name).trim() {
        "" | "now" => Ok(None),
        given => read_time(&view.zone.complete(given), view.now_ms as i64).map(Some).map_err(AdminError::invalid),
    };
    let number = |name| match filters.get(name).trim() {
        "" => Ok(None),
        given => given.parse::<u64>().map(Some).map_err(|_| AdminError::invalid(format!("{name} is not a number"))),
    };
    let mut search = match kind {
        "queue" => json!({ "queue": view.name(), "state": filters.find("state").filter(|it| !it.is_empty()) }),
        _ => json!({ "topic": view.name(), "partition": number("partition")? }),
    };
    search["terms"] = split_terms(filters.get("terms")).into();
    let search = serde_json::from_value(search).map_err(|error| AdminError::invalid(error.to_string()))?;
    Ok(Search { since_ms: time("since")?, until_ms: time("until")?, from_offset: number("from-offset")?, ..search })
}

async fn search(view: &View<'_>, kind: &'static str, filters: &Fields) -> Result<Html> {
    let earlier = filters.get("count").parse::<u64>().unwrap_or(0);
    let limit = MATCHES_MAX - earlier % MATCHES_MAX;
    let request = Search {
        limit: Some(limit as u32),
        value_bytes_max: Some(PREVIEW_BYTES),
        cursor: filters.find("cursor").map(str::to_owned),
        ..request(view, kind, filters)?
    };
    let found: Matches = view.ask("search").body(json!(request)).get().await?;
    let count = earlier.saturating_add(found.messages.len() as u64);
    let searched = text::grouped(found.searched);
    let total = text::grouped(found.total);
    let matches = text::grouped(count);
    let sentence = say!(
        view,
        "Matches: {matches}. Searched {searched} of {total}.",
        "匹配 {matches} 条，已搜索 {searched} / {total}。"
    );
    // An age counts from the first step, so the next steps get the resulting time.
    let [since, until] = [request.since_ms, request.until_ms].map(|ms| ms.and_then(write_rfc3339).unwrap_or_default());
    let mut options = vec![("since", since.as_str()), ("until", until.as_str())];
    options.extend(
        [if kind == "queue" { "state" } else { "partition" }, "from-offset"].map(|it| (it, filters.get(it).trim())),
    );
    options.retain(|(_, value)| !value.is_empty());
    let this = [&[("kind", kind), ("name", view.name()), ("terms", filters.get("terms"))], &options[..]].concat();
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
            @let next = view.link("messages", &[&this[..], &[("cursor", cursor), ("count", &count)]].concat());
            (controls(view, &next, (!is_paused).then_some(1)))
        }
        @if count > 0 { form action="/console/messages" {
            (parts::hidden(&[&this[..], &[("ns", view.namespace.as_str()), ("export", "jsonl")]].concat()))
            button.button { (icon(lu::LuDownload)) (view.t(("Export", "导出"))) }
        } }
    };
    let nothing = html! { @if found.cursor.is_none() && count == 0 {
        (parts::nothing(view, lu::LuSearchX, ("No match", "没有匹配项"), (
            "Terms match exactly, with upper and lower case. A queue forgets a message after its acknowledgement.",
            "条件区分大小写且须完全一致；队列中的消息确认后即被删除。",
        ), html! {}))
    } };
    let mut words = vec![command_start(view, "find", kind)];
    words.extend(options.iter().map(|(name, value)| format!("--{name}={}", quoted(value))));
    let terms = request.terms.unwrap_or_default();
    if terms.iter().any(|term| term.starts_with('-')) {
        words.push("--".to_owned());
    }
    words.extend(terms.iter().map(|term| quoted(term)));
    Ok(html! {
        (feed(view, kind, progress, &found.messages, false, nothing))
        (parts::command(view.look, &words.join(" ")))
    })
}

async fn tail(view: &View<'_>, kind: &'static str) -> Result<Html> {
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
fn controls(view: &View, next: &str, after_ms: Option<u32>) -> Html {
    html! { div.buttons {
        a #more .button href=(next) data-after=[after_ms] { (icon(lu::LuPlay)) (view.t(("Continue", "继续"))) }
        button #stop .button type="button" hidden { (icon(lu::LuSquare)) (view.t(("Stop", "停止"))) }
    } }
}

fn feed(view: &View, kind: &str, progress: Html, rows: &[StoredMessage], is_tail: bool, nothing: Html) -> Html {
    let third = if kind == "queue" { ("State", "状态") } else { ("Protocol", "协议") };
    let titles = [("Position", "位置"), ("Time", "时间"), third, ("Key", "键"), ("Body", "内容")];
    html! { section #feed .card {
        div #progress { (progress) }
        div.hit.titles aria-hidden="true" { i {} @for title in titles { span { (view.t(title)) } } }
        div #rows data-newest-first[is_tail] { @for message in rows { (row(view, kind, message)) } }
        (nothing)
    } }
}

fn row(view: &View, kind: &str, found: &StoredMessage) -> Html {
    let offset = found.offset.to_string();
    let name = view.name();
    let (address, position) = match found.partition.map(|partition| partition.to_string()) {
        Some(partition) => {
            let address = view.link("message", &[("topic", name), ("partition", &partition), ("offset", &offset)]);
            (Some(address), format!("{partition} · {offset}"))
        }
        // A message of an exchange is stored nowhere, so it has no page.
        None => ((kind == "queue").then(|| view.link("message", &[("queue", name), ("offset", &offset)])), offset),
    };
    html! { details.message {
        summary.hit {
            (icon(lu::LuChevronRight))
            span { code { (position) } }
            span.small { (text::time(view, found.timestamp_ms)) }
            span { (found.state.map_or_else(|| parts::protocol(&found.protocol), |it| message::state(view, it))) }
            span { (text::maybe(found.key.as_ref(), text::preview)) }
            span { (found.value.as_ref().map_or_else(|| parts::badge("null"), text::preview)) }
        }
        div.inside {
            @if let Some(address) = address {
                div { a.button href=(address) { (view.t(("Open the message", "打开消息"))) } }
            }
            @if let Some(body) = &found.value { (payload::body(view, body, None)) }
        }
        (payload::headers(view, found, usize::MAX))
        (payload::properties(view, &found.properties, &[]))
    } }
}
