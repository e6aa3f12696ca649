// SPDX-License-Identifier: Apache-2.0
//! The part of the nodes' page that shows each node's load against the mean, and the planned and past moves.

use crate::parts::table::Table;
use crate::parts::{self, text};
use crate::view::View;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::placement::{Placement, PlacementMove};

/// The page shows this many past moves.
const MOVES_MAX: usize = 20;

pub async fn cards(view: &View<'_>) -> Result<Html> {
    let Placement { nodes, planned, mut moves } = view.ask("placement").get().await?;
    moves.truncate(MOVES_MAX);
    let peak = nodes.iter().filter_map(|node| node.percent_of_mean).max().unwrap_or(0);
    let nodes = Table::new(view, &nodes)
        .text(("Node", "节点"), |it| html! { b { (it.id) } })
        .text(("Pool", "资源池"), |it| text::maybe(it.pool.as_deref(), text::name))
        .number(("Capacity", "容量"), |it| text::count(it.capacity))
        .number(("Load of its shards", "分片负载"), |it| load(it.load))
        .text(("Share", "占比"), |it| parts::bar(it.percent_of_mean.unwrap_or(0), peak))
        .number(("Against the mean", "相对均值"), |it| {
            text::maybe(
                it.percent_of_mean,
                |percent| html! { (format!("{:+}", percent as i64 - 100)) span.unit { "%" } },
            )
        });
    let planned = table(view, &planned).text(("When", "时间"), |it| view.t(it.when()));
    let moves = table(view, &moves).text(("When", "时间"), |it| text::maybe(it.at_ms, |ms| text::moment(view, ms)));
    let unmoved = ("No shard has moved since this node started.", "本节点启动后没有分片迁移。");
    Ok(html! {
        (nodes.card(("Balance", "均衡"), ("No node is active.", "没有活跃的节点。")))
        (planned.card(("Planned moves", "计划中的迁移"), ("No move is planned.", "没有计划中的迁移。")))
        (moves.card(("Recent moves", "最近的迁移"), unmoved))
    })
}

fn table<'a>(view: &'a View<'a>, moves: &'a [PlacementMove]) -> Table<'a, PlacementMove> {
    Table::new(view, moves)
        .text(("Shard", "分片"), |it| html! { b { (it.shard) } })
        .text(("Nodes", "节点"), |it| html! { (it.from) " → " (it.to) })
        .number(("Load", "负载"), |it| load(it.load))
        .text(("Reason", "原因"), |it| view.t(it.reason.words()))
}

pub fn load(per_s: u64) -> Html {
    html! { (text::bytes(per_s)) span.unit { "/s" } }
}
