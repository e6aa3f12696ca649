// SPDX-License-Identifier: Apache-2.0
//! `/api/nodes`. Stats of the Erlang runtime are left out, except those without which rabbitmqadmin 2 rejects an
//! answer. Those stats are 0, because Polylog has no such runtime.

use super::overview::churn;
use super::request::{Answer, Request, merged, not_found};
use crate::{about, answer};
use ops::admin::cluster::NodeWord;
use ops::admin::{Query, Right};
use ops::api::shapes::{MemoryShape, NodeAnswer};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const ERLANG_MEMORY: &str = "allocated_unused atom code connection_channels connection_other metadata_store \
    metadata_store_ets metrics mgmt_db mnesia msg_index other_ets other_proc plugins queue_procs quorum_ets \
    quorum_queue_dlx_procs quorum_queue_procs reserved_unallocated stream_queue_coordinator_procs stream_queue_procs \
    stream_queue_replica_reader_procs";

/// The plugins whose work Polylog does. A tool looks here before it uses a plugin's exchange type.
const PLUGINS: [&str; 3] =
    ["rabbitmq_consistent_hash_exchange", "rabbitmq_delayed_message_exchange", "rabbitmq_management"];

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    Ok(answer::json(&match path {
        _ if request.verb != "GET" => return Err(not_found()),
        ["nodes"] => nodes(request).await.into(),
        ["nodes", name] => nodes(request).await.into_iter().find(|row| row["name"] == *name).ok_or_else(not_found)?,
        ["nodes", name, "memory"] => {
            let is_named = |node: &NodeAnswer| request.member_name(node.node_id as u32) == *name;
            memory(&described(request).await.into_iter().find(is_named).ok_or_else(not_found)?.memory)
        }
        _ => return Err(not_found()),
    }))
}

/// A user without the tag `monitoring` learns only of the answering node.
pub async fn described(request: &Request<'_>) -> Vec<NodeAnswer> {
    if request.admin.has(Right::Monitor)
        && let Ok(stats) = request.admin.cluster_stats().await
    {
        return stats.nodes;
    }
    vec![about::node(request.pages).await]
}

/// The answering node comes first. A node that gives no answer has no stats.
async fn nodes(request: &Request<'_>) -> Vec<Value> {
    let mut rows: BTreeMap<u32, Value> =
        described(request).await.iter().map(|node| (node.node_id as u32, row(request, node))).collect();
    for member in request.admin.nodes(&Query::all()).into_iter().flat_map(|page| page.rows) {
        let row =
            rows.entry(member.id).or_insert_with(|| json!({ "name": request.member_name(member.id), "type": "disc" }));
        row["running"] = member.is_running().into();
        row["being_drained"] = matches!(member.state, NodeWord::Draining | NodeWord::Drained).into();
        row["partitions"] =
            Vec::from_iter((member.is_running() && !member.reachable).then(|| request.node_name())).into();
    }
    let mut rows = Vec::from_iter(rows.into_values());
    let own = request.node_name();
    rows.sort_by_key(|row| row["name"] != own);
    rows
}

fn row(request: &Request<'_>, node: &NodeAnswer) -> Value {
    let name = request.member_name(node.node_id as u32);
    let row = json!({
        "name": name,
        "type": "disc",
        "running": true,
        "being_drained": false,
        "partitions": [],
        "uptime": node.uptime_ms,
        "os_pid": node.load.process_id.to_string(),
        "processors": node.load.processors,
        "run_queue": 0,
        "proc_total": 0,
        "rates_mode": "basic",
        "enabled_plugins": PLUGINS,
        "mem_used": node.memory.resident_bytes,
        "mem_limit": node.memory.bytes_max,
        "mem_calculation_strategy": "rss",
        // Memory budgets slow or refuse single clients, so no alarm stops the node.
        "mem_alarm": false,
        "disk_free": node.storage.disk_free_bytes.unwrap_or(0),
        "disk_free_limit": 0,
        "disk_free_alarm": node.storage.disk_full,
        "fd_used": node.load.open_files,
        "fd_total": node.load.open_files_max,
        "sockets_used": node.connections,
        "sockets_total": node.load.open_files_max,
    });
    if name != request.node_name() {
        return row;
    }
    let metrics = &request.pages.metrics;
    let io = json!({ "io_read_bytes": metrics.blob_read_bytes.get(), "io_write_bytes": metrics.wal_written.get() });
    merged(merged(row, io), churn(request))
}

fn memory(memory: &MemoryShape) -> Value {
    let resident = memory.resident_bytes.unwrap_or(0);
    let messages = memory.tail_bytes + memory.mailbox_bytes + memory.fetch_bytes;
    let erlang: Value = ERLANG_MEMORY.split_whitespace().map(|name| (name, 0)).collect();
    let own = json!({
        "connection_readers": memory.input_bytes,
        "connection_writers": memory.output_bytes,
        "binary": messages,
        "other_system": resident.saturating_sub(memory.input_bytes + memory.output_bytes + messages),
        "strategy": "rss",
        "total": { "rss": resident, "allocated": resident, "erlang": 0 },
    });
    json!({ "memory": merged(erlang, own) })
}
