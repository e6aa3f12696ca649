// SPDX-License-Identifier: Apache-2.0
//! Shows the verdict of `/v1/health`, its conditions, and the verdicts of other clusters. No page judges by itself.

use super::alerts;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use maud::{Html, html};
use ops::alerts::{ClusterHealth, HealthWord};

/// A page shows this many conditions, and counts the rest.
const CONDITIONS_MAX: usize = 8;

pub fn verdict(view: &View, state: HealthWord) -> Html {
    let (tone, words) = match state {
        HealthWord::Well => (Tone::Good, ("The broker is well", "运行正常")),
        HealthWord::Warning => (Tone::Warn, ("The broker needs a look", "需要关注")),
        HealthWord::Critical => (Tone::Bad, ("The broker has a problem", "存在故障")),
        HealthWord::Unknown => (Tone::Idle, ("Unknown", "状态未知")),
    };
    parts::state(tone, view.t(words))
}

pub fn conditions(view: &View, health: &ClusterHealth) -> Html {
    if health.conditions.is_empty() && health.hidden_count == 0 {
        return html! {};
    }
    let (shown, rest) = health.conditions.split_at(health.conditions.len().min(CONDITIONS_MAX));
    let more = rest.len();
    let hidden = ("Nodes or shards have conditions that you may not see.", "节点或分片存在你无权查看的异常。");
    let body = html! {
        @if !shown.is_empty() { (alerts::firing(view, shown)) }
        @if more > 0 { p.nothing { (say!(view, "And {more} more.", "另有 {more} 项。")) } }
        @if health.hidden_count > 0 { p.nothing { (view.t(hidden)) } }
    };
    let all = html! { a href=(view.link("alerts", &[])) { (view.t(("All alerts", "全部告警"))) } };
    parts::card(view.t(("Needs attention", "需要处理")), all, body)
}

pub fn other_clusters(view: &View) -> Html {
    let others: Vec<_> = view.clusters.iter().filter(|it| it.name != view.cluster_name).collect();
    let table = Table::new(view, &others)
        .text(("Cluster", "集群"), |it| html! { a href=(it.url) rel="noreferrer" { (text::name(&it.name)) } })
        .text(("Health", "健康状况"), |it| {
            html! { div.wraps {
                (verdict(view, it.health))
                @if let Some(error) = &it.error { " " span.muted lang="en" { (text::long(error)) } }
            } }
        });
    let title = view.t(("Other clusters", "其他集群"));
    html! { @if !others.is_empty() { (parts::card(title, html! {}, html! { (table) })) } }
}
