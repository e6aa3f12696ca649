// SPDX-License-Identifier: Apache-2.0
//! Finds pages and objects by a part of their name. The script shows the same list below the top bar's field.

use crate::parts::frame::{SECTIONS, Screen};
use crate::parts::{self, Icon, icon, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::html;
use serde_json::Value;

const ROWS_PER_KIND_MAX: usize = 6;
/// The list's operation, the field that names a row, and the page, title and icon of a row.
static KINDS: [(&str, &str, &str, Words, Icon); 9] = [
    ("topics", "name", "topic", ("Topic", "主题"), lu::LuLayers),
    ("queues", "name", "queue", ("Queue", "队列"), lu::LuInbox),
    ("groups", "group_id", "group", ("Group", "消费组"), lu::LuUsers),
    ("exchanges", "name", "exchange", ("Exchange", "交换机"), lu::LuRoute),
    ("triggers", "name", "trigger", ("Trigger", "触发器"), lu::LuZap),
    ("webhooks", "name", "webhook", ("Webhook", "Webhook"), lu::LuWebhook),
    ("links", "name", "link", ("Link", "站点链接"), lu::LuCable),
    ("mqtt_sessions", "client_id", "session", ("MQTT session", "MQTT 会话"), lu::LuPlug),
    ("users", "name", "user", ("User", "用户"), lu::LuUser),
];

pub async fn show(view: &View<'_>) -> Screen {
    let wanted = view.query.get("q");
    let mut found = Vec::new();
    let mut failure = None;
    for (path, title, picture, operation, _) in SECTIONS.iter().flat_map(|group| group.1) {
        if view.backend.allows(operation) && view.t(*title).to_lowercase().contains(&wanted.to_lowercase()) {
            found.push((view.link(path, &[]), *picture, view.t(*title).to_owned(), view.t(("Page", "页面"))));
        }
    }
    for (operation, field, page, kind, picture) in KINDS.iter().filter(|kind| view.backend.allows(kind.0)) {
        let rows = view.ask(operation).with("contains", wanted).with("limit", ROWS_PER_KIND_MAX).rows::<Value>().await;
        for row in rows.map_err(|error| failure = Some(error)).unwrap_or_default() {
            let name = row[field].as_str().unwrap_or_default();
            let mut fields = vec![("name", name)];
            fields.extend(row["protocol"].as_str().map(|protocol| ("protocol", protocol)));
            found.push((view.link(page, &fields), *picture, name.to_owned(), view.t(*kind)));
        }
    }
    let body = html! { div.card.results {
        @for (address, picture, name, kind) in &found {
            a href=(address) { (icon(picture)) (text::name(name)) small { (kind) } }
        }
        @if let Some(error) = failure {
            (parts::failure(view.look, &error))
        } @else if found.is_empty() {
            (parts::empty(lu::LuSearchX, view.t(("No match", "没有匹配项")), parts::partial_view(view)))
        }
    } };
    let wanted = text::short(wanted);
    let state = say!(view, "The first names that contain “{wanted}”.", "包含“{wanted}”的前几个名称。");
    Screen::new("", view.t(("Search", "搜索")), body).state(state).live(false)
}
