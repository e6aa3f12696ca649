// SPDX-License-Identifier: Apache-2.0
//! The card of a replicated cluster's machines on the page of the nodes.

use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use crate::words::Words;
use maud::{Html, html};
use ops::peers::{PeerMember, PeerRole, Peers};

pub fn card(view: &View, all: &Peers) -> Html {
    let table = Table::new(view, &all.members)
        .text(("Address", "地址"), |it| text::code(&it.address))
        .text(("Node", "节点"), |it| text::names(it.node_id))
        .text(("Role", "角色"), |it| view.t(role(it.role)))
        .text(("State", "状态"), |it| {
            let (tone, word) = state(it);
            parts::state(tone, view.t(word))
        })
        .number(("Lag", "延迟"), |it| text::maybe(it.lag_ms, |ms| html! { (text::grouped(ms)) span.unit { "ms" } }))
        .number(("To copy", "待复制"), |it| text::maybe(it.missing_bytes, text::bytes))
        .number(("Damaged files", "损坏的文件"), |it| text::maybe(it.damaged_files, text::count))
        .number(("Free disk", "磁盘可用"), |it| text::maybe(it.disk_free_bytes, text::bytes))
        .number(("Disk", "磁盘容量"), |it| text::maybe(it.disk_bytes, text::bytes));
    let peers = all.peers.join(", ");
    let body = html! {
        (table)
        @if all.changing { p.nothing { (say!(view, "The peers are changing to {peers}.", "成员正在变更为 {peers}。")) } }
        @for fault in all.faults().chain(all.bucket_problem.clone()) { p.nothing lang="en" { (text::long(&fault)) } }
    };
    let (tone, words) = verdict(all);
    parts::card(view.t(("Peers", "副本成员")), parts::state(tone, view.t(words)), body)
}

fn verdict(all: &Peers) -> (Tone, Words) {
    match all.failure_tolerance {
        None => (Tone::Bad, ("No leader with a majority", "没有获得多数派的领导者")),
        Some(0) => (Tone::Bad, ("No further machine may fail", "无法再容忍机器故障")),
        Some(1) => (Tone::Good, ("Survives the loss of one machine", "可容忍一台机器故障")),
        Some(_) => (Tone::Good, ("Survives the loss of two machines", "可容忍两台机器故障")),
    }
}

fn role(role: PeerRole) -> Words {
    match role {
        PeerRole::Leader => ("Leader", "领导者"),
        PeerRole::Follower => ("Follower", "跟随者"),
        PeerRole::Learner => ("Learner", "学习者"),
        PeerRole::Leaving => ("Leaving", "退出中"),
    }
}

fn state(member: &PeerMember) -> (Tone, Words) {
    match member {
        PeerMember { reachable: false, .. } => (Tone::Bad, ("Not reachable", "无法连通")),
        PeerMember { disk_full: Some(true), .. } => (Tone::Bad, ("Disk full", "磁盘已满")),
        PeerMember { unavailable_bytes: Some(1..), .. } => (Tone::Bad, ("Lacks files", "缺少文件")),
        PeerMember { lag_entries: None, .. } => (Tone::Warn, ("Lag unknown", "延迟未知")),
        PeerMember { in_sync: false, .. } => (Tone::Warn, ("Catching up", "追赶中")),
        PeerMember { damaged_files: Some(1..), .. } => (Tone::Warn, ("In sync after a repair", "修复后已同步")),
        _ => (Tone::Good, ("In sync", "已同步")),
    }
}
