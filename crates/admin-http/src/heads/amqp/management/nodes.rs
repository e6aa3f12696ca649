// SPDX-License-Identifier: Apache-2.0
//! `/api/nodes` and the health checks. Figures of the Erlang runtime have no counterpart here and are left out.

use super::overview::churn;
use super::request::{Answer, Request, merged, not_found};
use crate::about::{self, DISK_FULL, is_disk_full};
use crate::answer::{self, JSON_TYPE, serialized};
use axum::http::StatusCode;
use node::process::machine;
use ops::admin::Query;
use ops::admin::cluster::NodeWord;
use serde_json::{Value, json};

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    Ok(answer::json(&match path {
        _ if request.verb != "GET" => return Err(not_found()),
        ["nodes"] => nodes(request).await.into(),
        ["nodes", name] => nodes(request).await.into_iter().find(|row| row["name"] == *name).ok_or_else(not_found)?,
        ["nodes", name, "memory"] if *name == request.node_name() => memory(request).await,
        ["healthchecks", "node", check @ ..] | ["health", "checks", check @ ..] => match failure(request, check) {
            None => json!({ "status": "ok" }),
            Some(reason) => {
                let body = json!({ "status": "failed", "reason": reason });
                return Ok(serialized(StatusCode::SERVICE_UNAVAILABLE, JSON_TYPE, &body));
            }
        },
        _ => return Err(not_found()),
    }))
}

/// The reason why a health check fails.
fn failure(request: &Request<'_>, check: &[&str]) -> Option<&'static str> {
    let mut listeners = request.pages.listeners.get().into_iter().flatten();
    match check {
        [] | ["alarms" | "local-alarms"] => is_disk_full(request.pages).then_some(DISK_FULL),
        ["protocol-listener", protocol] if *protocol != "http" => {
            (!listeners.any(|listener| protocol.starts_with(&listener.protocol))).then_some("No active listener")
        }
        _ => None,
    }
}

/// The answering node comes first, and is the only node with figures.
async fn nodes(request: &Request<'_>) -> Vec<Value> {
    let mut rows = vec![node(request).await];
    for member in request.admin.nodes(&Query::all()).into_iter().flat_map(|page| page.rows) {
        let is_drained = matches!(member.state, NodeWord::Draining | NodeWord::Drained);
        if member.is_local {
            rows[0]["being_drained"] = is_drained.into();
        } else {
            rows.push(json!({
                "name": request.member_name(member.id),
                "type": "disc",
                "running": member.is_running(),
                "being_drained": is_drained,
                "partitions": Vec::from_iter((member.is_running() && !member.reachable).then(|| request.node_name())),
            }));
        }
    }
    rows
}

async fn node(request: &Request<'_>) -> Value {
    let (node, limits, metrics) =
        (about::node(request.pages).await, about::machine(request.pages), &request.pages.metrics);
    let row = json!({
        "name": request.node_name(),
        "type": "disc",
        "running": true,
        "being_drained": false,
        "partitions": [],
        "uptime": node.uptime_ms,
        "os_pid": std::process::id().to_string(),
        "processors": machine::processors(),
        "mem_used": node.memory.resident_bytes,
        "mem_limit": limits.memory_bytes_max,
        "mem_calculation_strategy": "rss",
        // Memory budgets slow or refuse single clients, so no alarm stops the node.
        "mem_alarm": false,
        "disk_free": node.storage.disk_free_bytes.unwrap_or(0),
        "disk_free_limit": 0,
        "disk_free_alarm": is_disk_full(request.pages),
        "fd_used": limits.open_files,
        "fd_total": limits.open_files_max,
        "sockets_used": node.connections,
        "sockets_total": limits.open_files_max,
        "io_read_bytes": metrics.blob_read_bytes.get(),
        "io_write_bytes": metrics.wal_written.get(),
    });
    merged(row, churn(request))
}

async fn memory(request: &Request<'_>) -> Value {
    let memory = about::node(request.pages).await.memory;
    let resident = memory.resident_bytes.unwrap_or(0);
    let messages = memory.tail_bytes + memory.mailbox_bytes + memory.fetch_bytes;
    json!({ "memory": {
        "connection_readers": memory.input_bytes,
        "connection_writers": memory.output_bytes,
        "binary": messages,
        "other_system": resident.saturating_sub(memory.input_bytes + memory.output_bytes + messages),
        "strategy": "rss",
        "total": { "rss": resident },
    }})
}
