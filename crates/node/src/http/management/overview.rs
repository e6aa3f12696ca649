// SPDX-License-Identifier: Apache-2.0
//! The paths about the broker as a whole: overview, nodes, health checks, `whoami`.

use super::connections::AMQP;
use super::rates::Subject;
use super::{Answer, Request, not_found};
use crate::http::answer;
use ops::admin::{Query, Result};
use serde_json::{Value, json};
use std::time::Instant;

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    Ok(answer::json(&match path {
        _ if request.verb != "GET" => return Err(not_found()),
        ["overview"] => overview(request).await?,
        ["whoami"] => {
            let user = request.admin.whoami()?;
            json!({ "name": user.name, "tags": user.tags, "is_internal_user": true })
        }
        ["nodes"] => json!([node(request)]),
        ["nodes", name] if *name == request.node_name() => node(request),
        ["cluster-name"] => json!({ "name": request.node_name() }),
        ["extensions" | "parameters" | "global-parameters" | "feature-flags" | "deprecated-features", ..] => json!([]),
        ["healthchecks", "node", ..] | ["health", "checks", ..] => json!({ "status": "ok" }),
        _ => return Err(not_found()),
    }))
}

async fn overview(request: &Request<'_>) -> Result<Value> {
    let totals = request.admin.totals(None).await?;
    let connections = request.admin.connections(None, AMQP, &Query::all()).await?.rows;
    let subject = Subject::Overview { user: request.admin.whoami()?.name };
    let (node, version) = (request.node_name(), head_amqp::Settings::default().version);
    let listeners = request.pages.listeners.get().into_iter().flatten().map(|listener| {
        let (host, port) = listener.address.rsplit_once(':').unwrap_or((&listener.address, "0"));
        json!({ "node": node, "protocol": listener.protocol, "ip_address": host, "port": port.parse().unwrap_or(0) })
    });
    let types = ["direct", "fanout", "headers", "topic", "x-consistent-hash", "x-delayed-message"];
    Ok(json!({
        "management_version": &*version,
        "rabbitmq_version": &*version,
        "product_name": "Polylog",
        "product_version": crate::VERSION,
        "cluster_name": node,
        "node": node,
        "rates_mode": "basic",
        "exchange_types": types.map(|name| json!({ "name": name, "description": "", "enabled": true })),
        "listeners": listeners.collect::<Value>(),
        "object_totals": {
            "channels": connections.iter().map(|connection| connection.channels.len()).sum::<usize>(),
            "connections": connections.len(),
            "consumers": totals.consumers,
            "exchanges": totals.routes,
            "queues": totals.queues,
        },
        "queue_totals": {
            "messages": totals.ready + totals.unacknowledged,
            "messages_ready": totals.ready,
            "messages_unacknowledged": totals.unacknowledged,
        },
        "message_stats": request.pages.rates.message_stats(subject, &totals.traffic, Instant::now()),
    }))
}

fn node(request: &Request<'_>) -> Value {
    json!({
        "name": request.node_name(),
        "type": "disc",
        "running": true,
        "uptime": request.pages.about.started.elapsed().as_millis() as u64,
        "mem_used": crate::process::machine::resident_bytes(),
        "mem_alarm": false,
        "disk_free_alarm": false,
        "being_drained": false,
        "partitions": [],
    })
}
