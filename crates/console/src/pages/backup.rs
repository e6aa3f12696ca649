// SPDX-License-Identifier: Apache-2.0
//! The card on the cluster's backups, for the page of the nodes.

use crate::parts::{self, text};
use crate::view::View;
use icondata_lu as lu;
use maud::{Html, html};
use ops::api::shapes::NodeAnswer;

/// Empty outside a cluster.
pub fn card(view: &View, own: &NodeAnswer) -> Html {
    let Some(backup) = &own.storage.backup else { return html! {} };
    let source = match (&own.storage.replication, &own.storage.bucket) {
        (all, Some(bucket)) if all.is_replicated() => {
            format!("peers://{} --join-token-file token --bucket {}", all.peers.join(","), bucket.url)
        }
        (all, _) if all.is_replicated() => format!("peers://{} --join-token-file token", all.peers.join(",")),
        (_, Some(bucket)) => bucket.url.clone(),
        (_, None) => return html! {},
    };
    let title = ("Backup", "备份");
    let mut details = Vec::new();
    if let Some(last) = &backup.last {
        details.push((("Last backup", "最近一次备份"), text::moment(view, last.taken_at_ms)));
        details.push((("Target", "备份目标"), text::code(&last.target)));
        details.push((("Instant", "时间点编号"), text::count(last.instant)));
        details.push((("Size", "大小"), text::bytes(last.bytes)));
    }
    if let Some(running) = &backup.running {
        details.push((("Copying to", "正在复制到"), text::code(&running.target)));
        details.push((("Progress", "进度"), parts::bar(running.copied_bytes, running.total_bytes.max(1))));
    }
    if !details.is_empty() {
        return parts::details(view, title, details);
    }
    let sentence = (
        "A backup brings back deleted topics, and outlives the storage. The cluster keeps running meanwhile.",
        "备份可以找回已删除的主题，存储丢失后也能恢复。备份期间集群照常运行。",
    );
    let offer = parts::command(view.look, &format!("polylog backup {source} --to /mnt/backups/polylog"));
    let empty = parts::nothing(view, lu::LuArchive, ("No backup yet", "还没有备份"), sentence, offer);
    parts::card(view.t(title), html! {}, empty)
}
