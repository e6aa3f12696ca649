// SPDX-License-Identifier: Apache-2.0
//! The nodes and shards of the cluster, each node's resources, and the verdict on their health.

use super::{health, log_stores, peers};
use crate::actions::button;
use crate::parts::chart::{self, series, tile};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use crate::words::Words;
use maud::{Html, html};
use ops::admin::cluster::{ClusterNode, ClusterShard, ClusterStats, NodeWord, ShardWord};
use ops::admin::history::History;
use ops::admin::{AdminError, Result};
use ops::alerts::ClusterHealth;
use ops::api::shapes::{BucketShape, NodeAnswer};
use ops::log_stores::LogStores;
use ops::peers::Peers;

const ROWS_MAX: usize = 1_000;

struct ClusterDetails {
    /// The nodes that answered.
    stats: Vec<NodeAnswer>,
    nodes: Vec<ClusterNode>,
    shards: Vec<ClusterShard>,
    log_stores: LogStores,
}

impl ClusterDetails {
    async fn ask(view: &View<'_>) -> Result<ClusterDetails> {
        let cluster: ClusterStats = view.ask("cluster").get().await?;
        // The most shards of a cluster fill two pages.
        let mut shards = view.ask("shards").with("limit", ROWS_MAX).list::<ClusterShard>().await?;
        if let Some(after) = shards.next_after {
            shards.rows.extend(view.ask("shards").with("after", after).rows::<ClusterShard>().await?);
        }
        Ok(ClusterDetails {
            log_stores: cluster.log_stores(),
            stats: cluster.nodes,
            nodes: view.ask("nodes").with("limit", ROWS_MAX).rows().await?,
            shards: shards.rows,
        })
    }

    fn stats_of(&self, id: u32) -> Option<&NodeAnswer> {
        self.stats.iter().find(|node| node.node_id as u32 == id)
    }

    /// The answering node's view, in a replicated cluster.
    fn peers(&self) -> Option<&Peers> {
        let local = self.stats_of(self.nodes.iter().find(|node| node.is_local)?.id)?;
        Some(&local.storage.replication).filter(|peers| peers.is_replicated())
    }
}

pub async fn show(view: &View<'_>) -> Result<Screen> {
    let details = ClusterDetails::ask(view).await?;
    let local = details.nodes.iter().find(|node| node.is_local).and_then(|node| details.stats_of(node.id));
    let chosen = view.query.get("node").parse().ok().and_then(|id| details.stats_of(id));
    let own = chosen.or(local).ok_or_else(AdminError::wrong_reply)?;
    let is_cluster = details.nodes.len() > 1;
    let history: History = view.ask("history").with("node", own.node_id).get().await?;
    let balance = if is_cluster {
        parts::or_failure(view, super::placement::cards(view).await)
    } else {
        html! {}
    };
    let tiles = chart::tiles([
        tile(view, ("Connections", "连接数"), text::count(own.connections), series(&history, "connections")),
        tile(view, ("Memory", "内存"), text::maybe(own.memory.resident_bytes, text::bytes), &[]),
        tile(view, ("Data on disk", "磁盘数据"), text::maybe(own.storage.used_bytes, text::bytes), &[]),
        tile(view, ("Uptime", "运行时长"), text::duration(view, own.uptime_ms), &[]),
    ]);
    let badge = |(tone, word)| parts::state(tone, view.t(word));
    let action = |id, number: u32| html! { @if is_cluster { (button(view, id, &[("name", &number.to_string())])) } };
    let nodes = Table::new(view, &details.nodes)
        .text(
            ("Node", "节点"),
            |it| html! { b { (it.id) } @if it.is_local { " " (parts::badge(view.t(("this node", "本节点")))) } },
        )
        .text(("State", "状态"), |it| badge(node_state(it)))
        .text(("Zone", "可用区"), |it| text::maybe(it.zone.as_deref(), text::name))
        .text(("Address", "地址"), |it| text::maybe(it.address.as_deref(), text::code))
        .text(("Version", "版本"), |it| text::name(&it.version))
        .text(("Shard numbers", "分片编号"), |it| text::names(&it.shards))
        .actions(|it| match it.state {
            NodeWord::Active => action("drain", it.id),
            NodeWord::Draining | NodeWord::Drained => action("resume", it.id),
            _ => html! {},
        });
    let local = |id| details.stats.iter().flat_map(|node| &node.storage.shards).find(|shard| shard.shard == id);
    let has_pools =
        details.nodes.iter().any(|it| it.pool.is_some()) || details.shards.iter().any(|it| it.pool.is_some());
    let list = view.page_of(details.shards.iter().collect(), "id", |it| {
        let mut cells = serde_json::json!(it);
        let stats = serde_json::json!(local(it.id));
        for name in ["partitions", "tail_bytes", "segment_bytes"] {
            cells[name] = stats[name].clone();
        }
        cells
    });
    let shards = Table::new(view, &list.rows)
        .text(("Shard", "分片"), |it| html! { b { (it.id) } })
        .by("id")
        .text(("State", "状态"), |it| badge(shard_state(it)))
        .by("state")
        .text(("Node", "节点"), |it| {
            html! { (text::names(it.node)) @if it.pinned { " " (parts::badge(view.t(("pinned", "已固定")))) } }
        })
        .by("node")
        .text(("Pool", "资源池"), |it| text::maybe(it.pool.as_deref(), text::name))
        .by("pool")
        .number(("Partitions", "分区"), |it| text::maybe(local(it.id), |it| text::count(it.partitions)))
        .by("partitions")
        .number(("In memory", "内存中"), |it| text::maybe(local(it.id), |it| text::bytes(it.tail_bytes)))
        .by("tail_bytes")
        .number(("In segments", "段文件"), |it| text::maybe(local(it.id), |it| text::bytes(it.segment_bytes)))
        .by("segment_bytes")
        .actions(|it| {
            let pin = action(if it.pinned { "unpin-shard" } else { "pin-shard" }, it.id);
            html! { (action("move-shard", it.id)) (pin) @if has_pools && it.id > 0 { (action("shard-pool", it.id)) } }
        });
    let is_cluster = ["bucket", "replicated"].contains(&&*own.storage.mode);
    let add_shards = html! { @if is_cluster { (button(view, "add-shards", &[])) } };
    let listeners = Table::new(view, &own.listeners)
        .text(
            ("Protocol", "协议"),
            |it| html! { (parts::protocol(&it.protocol)) @if it.tls { " " (parts::badge("TLS")) } },
        )
        .text(("Name", "名称"), |it| text::name(&it.name))
        .text(("Bound to", "绑定地址"), |it| text::code(&it.address))
        .text(("Advertised", "对外地址"), |it| text::code(&it.advertised));
    let answering: Vec<u32> = details.stats.iter().map(|node| node.node_id as u32).collect();
    let upgrade = super::upgrade::card(view).await?;
    let encryption = super::encryption::card(view).await?;
    let health: ClusterHealth = view.ask("health").get().await?;
    let body = html! {
        (health::conditions(view, &health))
        @if !is_cluster { (tiles) }
        (upgrade)
        @if let Some(all) = details.peers() { (peers::card(view, all)) }
        (parts::card(view.t(("Nodes", "节点")), html! {}, html! { (nodes) }))
        (balance)
        (loads(view, &details.stats))
        (shards.titled_listing(&list, ("Shards", "分片"), add_shards, ("No shard is known.", "没有已知的分片。")))
        @if own.storage.mode == "bucket" { (log_stores::card(view, &details.log_stores)) }
        (super::backup::card(view, own))
        @if is_cluster { (choice(view, &answering, Some(own.node_id as u32))) (tiles) }
        div.columns { (storage(view, own)) (memory(view, own)) }
        (listeners.card(("Listeners", "监听器"), ("Clients cannot connect yet.", "客户端暂时还不能连接。")))
        (encryption)
    };
    let state = health::verdict(view, health.state);
    Ok(Screen::new("nodes", view.t(("Nodes", "节点")), body).state(state))
}

/// Compares the nodes. A node's traffic is the bytes of its own clients.
fn loads(view: &View, nodes: &[NodeAnswer]) -> Html {
    let traffic = |node: &NodeAnswer| node.load.bytes_in_rate + node.load.bytes_out_rate;
    let table = Table::new(view, nodes)
        .text(("Node", "节点"), |it| html! { b { (it.node_id) } })
        .number(("Connections", "连接数"), |it| text::count(it.connections))
        .number(("Traffic", "流量"), |it| html! { (text::bytes(traffic(it) as u64)) span.unit { "/s" } })
        .number(("Busy", "繁忙度"), |it| html! { (it.load.busy_percent) span.unit { "%" } })
        .number(("Memory", "内存"), |it| text::maybe(it.memory.resident_bytes, text::bytes))
        .number(("Free disk", "磁盘可用"), |it| text::maybe(it.storage.disk_free_bytes, text::bytes));
    parts::card(view.t(("Load", "负载")), html! {}, html! { (table) })
}

/// Lets the viewer choose the node that the rest of the page describes. A single node needs no choice.
pub fn choice(view: &View, ids: &[u32], chosen: Option<u32>) -> Html {
    html! { @if ids.len() > 1 { nav.tabs #details aria-label=(view.t(("Details of a node", "节点详情"))) {
        @for id in ids {
            a href={ (view.here(&[("node", &id.to_string())])) "#details" }
                aria-current=[(Some(*id) == chosen).then_some("page")] { (say!(view, "Node {id}", "节点 {id}")) }
        }
    } } }
}

fn storage(view: &View, own: &NodeAnswer) -> Html {
    let storage = &own.storage;
    let disk = storage.disk_bytes.zip(storage.disk_free_bytes);
    let mut details = vec![
        (("Mode", "模式"), parts::badge(&storage.mode)),
        (("Directory", "数据目录"), text::maybe(storage.data_dir.as_deref(), text::code)),
        (("Disk", "磁盘容量"), text::maybe(storage.disk_bytes, text::bytes)),
        (("Free", "可用空间"), text::maybe(storage.disk_free_bytes, text::bytes)),
        (("Used", "已用"), text::maybe(disk, |(all, free)| parts::bar(all.saturating_sub(free), all))),
    ];
    if let Some(BucketShape { url, failures, monthly_request_cents, monthly_storage_cents, .. }) = &storage.bucket {
        let dollars = format!("${:.2}", (monthly_request_cents + monthly_storage_cents) as f64 / 100.0);
        details.push((("Bucket", "对象存储"), text::code(url)));
        details.push((("Failed requests", "失败的请求"), text::count(*failures)));
        details.push((("Estimated cost a month", "预计每月费用"), html! { (dollars) }));
    }
    parts::details(view, ("Storage", "存储"), details)
}

fn memory(view: &View, NodeAnswer { memory, .. }: &NodeAnswer) -> Html {
    let details = vec![
        (("Recent records", "近期消息"), text::bytes(memory.tail_bytes)),
        (("Waiting for a shard", "等待分片处理"), text::bytes(memory.mailbox_bytes)),
        (("Incoming requests", "传入的请求"), text::bytes(memory.input_bytes)),
        (("Unsent answers", "未发送的响应"), text::bytes(memory.output_bytes)),
        (("Reads for consumers", "消费者的读取"), text::bytes(memory.fetch_bytes)),
    ];
    parts::details(view, ("Memory", "内存"), details)
}

fn node_state(node: &ClusterNode) -> (Tone, Words) {
    match node.state {
        NodeWord::Active | NodeWord::Draining if !node.reachable => (Tone::Warn, ("Not reachable", "无法连通")),
        NodeWord::Active => (Tone::Good, ("Active", "活跃")),
        NodeWord::Draining => (Tone::Idle, ("Draining", "排空中")),
        NodeWord::Drained => (Tone::Idle, ("Drained", "已排空")),
        NodeWord::CutOff => (Tone::Warn, ("Cut off from the store", "无法写入存储")),
        NodeWord::Isolated => (Tone::Warn, ("Isolated", "与集群隔离")),
        NodeWord::Dead => (Tone::Warn, ("Silent", "失联")),
        NodeWord::Left => (Tone::Idle, ("Stopped", "已停止")),
    }
}

fn shard_state(shard: &ClusterShard) -> (Tone, Words) {
    match shard.state {
        ShardWord::Serving => (Tone::Good, ("Serving", "服务中")),
        ShardWord::Opening | ShardWord::Releasing => (Tone::Warn, ("Moving", "迁移中")),
        ShardWord::Unowned => (Tone::Bad, ("No owner", "无人负责")),
        ShardWord::Failed => (Tone::Bad, ("Failed to open", "打开失败")),
    }
}
