// SPDX-License-Identifier: Apache-2.0
//! The chunks that pages share. This file holds the small chunks: cards, badges, tabs, diagrams and empty states.
//!
//! Invariant: no chunk has a `style` attribute, because the content security policy forbids such attributes.

pub mod assets;
pub mod chart;
pub mod deliveries;
pub mod difference;
pub mod frame;
pub mod outcomes;
pub mod payload;
pub mod query_form;
pub mod table;
pub mod text;

use crate::view::View;
use crate::words::{Look, Words};
use icondata_lu as lu;
use maud::{Html, ToHtml, html};
use ops::admin::{AdminError, ErrorKind, Result};
use ops::alerts::AlertSeverity;

pub type Icon = &'static icondata_core::IconData;

/// The protocols in the order of their colours: the name in `/v1`, and the name for people.
pub const PROTOCOLS: [(&str, &str); 5] =
    [("kafka", "Kafka"), ("amqp", "AMQP"), ("rocketmq", "RocketMQ"), ("mqtt", "MQTT"), ("web", "HTTP")];
/// A side of a diagram shows this many boxes, and counts the rest.
const BOXES_MAX: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Bad,
    Warn,
    Good,
    Idle,
}

impl Tone {
    pub fn parts(self) -> (&'static str, Icon) {
        match self {
            Tone::Bad => ("bad", lu::LuCircleX),
            Tone::Warn => ("warn", lu::LuTriangleAlert),
            Tone::Good => ("good", lu::LuCircleCheck),
            Tone::Idle => ("idle", lu::LuCircleDashed),
        }
    }
}

pub fn severity_tone(severity: AlertSeverity) -> Tone {
    match severity {
        AlertSeverity::Warning => Tone::Warn,
        AlertSeverity::Critical => Tone::Bad,
    }
}

pub fn icon(icon: Icon) -> Html {
    html! { svg.icon viewBox="0 0 24 24" aria-hidden="true" { (Html::from_already_escaped_const(icon.data)) } }
}

/// A state is always an icon, a word and a colour.
pub fn state(tone: Tone, word: &str) -> Html {
    let (class, picture) = tone.parts();
    html! { span class={ "badge " (class) } { (icon(picture)) (word) } }
}

pub fn badge(word: &str) -> Html {
    html! { span.badge { (text::name(word)) } }
}

pub fn protocol(name: &str) -> Html {
    match PROTOCOLS.iter().find(|(known, _)| name.starts_with(known)) {
        Some((class, title)) => html! { span class={ "badge " (class) } { (title) } },
        None => badge(name),
    }
}

pub fn yes_no(view: &View, is_so: bool) -> Html {
    html! { (view.t(if is_so { ("Yes", "是") } else { ("No", "否") })) }
}

/// A link to the page of a named object.
pub fn object(view: &View, page: &str, name: &str) -> Html {
    html! { a href=(view.link(page, &[("name", name)])) { (text::name(name)) } }
}

pub fn hidden(fields: &[(&str, &str)]) -> Html {
    html! { @for (name, value) in fields { input type="hidden" name=(name) value=(value); } }
}

/// Gives a text field a picker for a date and a time. The script copies the picked time into the field.
pub fn with_time_picker(view: &View, input: Html) -> Html {
    let zone = view.zone.name();
    let label = say!(view, "Pick a time in {zone}", "选择时间（{zone}）");
    html! { div.timed {
        (input)
        input type="datetime-local" step="1" tabindex="-1" aria-hidden="true";
        button.tool type="button" aria-label=(label) title=(label) { (icon(lu::LuCalendarClock)) }
    } }
}

pub fn card(title: &str, aside: Html, body: Html) -> Html {
    html! { section.card { header { h2 { (title) } (aside) } (body) } }
}

/// Labelled values.
pub fn details(view: &View, title: Words, details: Vec<(Words, Html)>) -> Html {
    let list = html! { dl { @for (label, value) in details { div { dt { (view.t(label)) } dd { (value) } } } } };
    card(view.t(title), html! {}, list)
}

/// Settings, headers and other values whose names the user chose.
pub fn pairs<K: AsRef<str>>(pairs: impl IntoIterator<Item = (K, String)>) -> Html {
    let pairs: Vec<_> = pairs.into_iter().collect();
    html! {
        @if pairs.is_empty() { (text::none()) }
        span.pairs { @for (name, value) in pairs {
            code { span.muted { (text::name(name.as_ref())) "=" } (text::name(&value)) }
        } }
    }
}

pub fn arguments(fields: &ops::admin::Fields) -> Html {
    pairs(fields.iter().map(|(name, value)| (name, text::plain(value))))
}

/// Returns the links of a page's tabs, and the chosen tab. The first tab is the default.
pub fn tabs(view: &View, tabs: &[(&'static str, Words)]) -> (Html, &'static str) {
    let chosen = tabs.iter().find(|tab| tab.0 == view.query.get("tab")).or(tabs.first()).map_or("", |tab| tab.0);
    let mut kept = view.fields_without(&[]);
    kept.retain(|(name, _)| matches!(*name, "name" | "protocol" | "range" | "node"));
    let links = html! { nav.tabs aria-label=(view.t(("Sections", "分栏"))) { @for (id, title) in tabs {
        a href=(view.link(view.page(), &[&kept[..], &[("tab", *id)]].concat()))
            aria-current=[(*id == chosen).then_some("page")] { (view.t(*title)) }
    } } };
    (links, chosen)
}

/// A command with a button that copies the command.
pub fn command(look: Look, line: &str) -> Html {
    html! { div.command {
        code { (line) }
        button.tool.copy type="button" hidden aria-label=(look.t(("Copy the command", "复制命令"))) {
            (icon(lu::LuCopy)) (icon(lu::LuCheck))
        }
    } }
}

pub fn empty(picture: Icon, title: &str, more: impl ToHtml) -> Html {
    html! { div.empty { span.halo { (icon(picture)) } h2 { (title) } (more) } }
}

/// Says what belongs on an empty page.
pub fn nothing(view: &View, picture: Icon, title: Words, sentence: Words, offer: Html) -> Html {
    empty(picture, view.t(title), html! { p { (view.t(sentence)) } (offer) })
}

/// Like [`nothing`], for objects that permissions can hide. The title would be a lie to a user who sees only some.
pub fn no_objects(view: &View, picture: Icon, title: Words, sentence: Words, offer: Html) -> Html {
    match view.capabilities().sees_all() {
        true => nothing(view, picture, title, sentence, offer),
        false => {
            nothing(view, lu::LuEyeOff, ("Nothing that you may see", "没有你可以查看的对象"), PARTIAL_VIEW, html! {})
        }
    }
}

/// Tells a user with limited permissions that counts and searches leave things out.
pub fn partial_view(view: &View) -> Html {
    html! { @if !view.capabilities().sees_all() { p.notice.idle { (icon(lu::LuEyeOff)) (view.t(PARTIAL_VIEW)) } } }
}

const PARTIAL_VIEW: Words = (
    "Your permissions may hide objects of this namespace. The role viewer shows them.",
    "你的权限可能隐藏了此命名空间中的对象，viewer 角色可以查看它们。",
);

/// Says why something is missing. The technical detail stays English.
pub fn failure(look: Look, error: &AdminError) -> Html {
    let (class, picture, title) = match error.kind {
        ErrorKind::Forbidden | ErrorKind::Unauthenticated => ("warn", lu::LuLock, ("No permission", "没有权限")),
        ErrorKind::NotFound => ("idle", lu::LuSearchX, ("Not found, or hidden from you", "不存在，或你无权查看")),
        ErrorKind::Invalid | ErrorKind::Conflict => ("warn", lu::LuTriangleAlert, ("Refused", "请求被拒绝")),
        ErrorKind::Unavailable => ("bad", lu::LuCloudOff, ("Not loaded", "未能加载")),
    };
    let detail = html! { p lang="en" { (text::long(&error.text)) } };
    html! { section class={ "card failure " (class) } { (empty(picture, look.t(title), detail)) } }
}

/// A part of a page that may fail alone.
pub fn or_failure(view: &View, part: Result<Html>) -> Html {
    part.unwrap_or_else(|error| failure(view.look, &error))
}

/// A horizontal bar of `part` against `whole`.
pub fn bar(part: u64, whole: u64) -> Html {
    let percent = (100.0 * part as f64 / whole.max(1) as f64).min(100.0);
    html! { svg.bar aria-hidden="true" {
        rect.track width="100%" height="100%" rx="3" {}
        rect width=(format!("{percent:.1}%")) height="100%" rx="3" {}
    } }
}

/// One box of a diagram.
pub fn node(picture: Icon, title: Html, note: impl ToHtml) -> Html {
    html! { div.node { (icon(picture)) div { (title) small { (note) } } } }
}

/// A diagram of where messages come from and where they go. Each side has a sentence for the case of no box.
pub fn flow(view: &View, from: (Vec<Html>, Words), centre: Html, to: (Vec<Html>, Words)) -> Html {
    let side = |class: &str, (boxes, nothing): (Vec<Html>, Words)| {
        let more = boxes.len().saturating_sub(BOXES_MAX);
        html! { ul class=(class) {
            @for node in boxes.iter().take(BOXES_MAX) { li { (node) } }
            @if boxes.is_empty() { li { div.node.absent { (view.t(nothing)) } } }
            @if more > 0 { li { div.node.absent { (say!(view, "and {more} more", "另有 {more} 个")) } } }
        } }
    };
    let diagram = html! { div.flow { (side("from", from)) div.centre { (centre) } (side("to", to)) } };
    card(view.t(("Flow of messages", "消息流向")), html! {}, diagram)
}
