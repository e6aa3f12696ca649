// SPDX-License-Identifier: Apache-2.0
//! The paths about the broker as a whole: overview, `whoami`, and the empty lists of absent plugins.

use super::connections::AMQP;
use super::rates::Subject;
use super::request::{Answer, Request, not_found};
use crate::{about, answer};
use kernel::shard::Churn;
use ops::admin::queues::Totals;
use ops::admin::{Query, Result, Right};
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
        ["cluster-name"] => json!({ "name": request.cluster_name() }),
        ["extensions" | "parameters" | "global-parameters" | "feature-flags" | "deprecated-features", ..] => json!([]),
        ["federation-links" | "shovels", ..] => json!([]),
        _ => return Err(not_found()),
    }))
}

async fn overview(request: &Request<'_>) -> Result<Value> {
    let totals = request.admin.totals(None).await?;
    let connections = request.admin.connections(None, AMQP, &Query::all()).await?.rows;
    let subject = Subject::Overview { user: request.admin.whoami()?.name };
    let (node, version) = (request.node_name(), head_amqp::Settings::default().version);
    let listeners = request.pages.listeners.get().filter(|_| request.admin.has(Right::Monitor));
    let listeners = listeners.into_iter().flatten().map(|listener| {
        let (host, port) = listener.address.rsplit_once(':').unwrap_or((&listener.address, "0"));
        json!({ "node": node, "protocol": listener.protocol, "ip_address": host, "port": port.parse().unwrap_or(0) })
    });
    let types = ["direct", "fanout", "headers", "topic", "x-consistent-hash", "x-delayed-message"];
    Ok(json!({
        "management_version": &*version,
        "rabbitmq_version": &*version,
        "product_name": "Polylog",
        "product_version": crate::VERSION,
        "cluster_name": request.cluster_name(),
        "node": node,
        "rates_mode": "basic",
        "exchange_types": types.map(|name| json!({ "name": name, "description": "", "enabled": true })),
        "listeners": listeners.collect::<Value>(),
        "object_totals": {
            "channels": connections.iter().map(|connection| connection.channels.len()).sum::<usize>(),
            "connections": connections.len(),
            "consumers": totals.consumers,
            "exchanges": totals.exchanges,
            "queues": totals.queues,
        },
        "queue_totals": queue_totals(&totals),
        "churn_rates": churn(request),
        "contexts": [{ "node": node, "description": "RabbitMQ Management", "path": "/" }],
        "message_stats": request.rates.message_stats(subject, &totals.traffic, Instant::now()),
    }))
}

pub fn queue_totals(totals: &Totals) -> Value {
    json!({
        "messages": totals.ready + totals.unacknowledged,
        "messages_ready": totals.ready,
        "messages_unacknowledged": totals.unacknowledged,
    })
}

pub fn churn(request: &Request<'_>) -> Value {
    let amqp = request.pages.metrics.protocol("amqp");
    let shards = request.pages.node.get().map(about::figures).unwrap_or_default();
    let queues = |figure: fn(Churn) -> u64| shards.values().map(|shard| figure(shard.queue_churn)).sum();
    let counters = [
        ("connection_created", amqp.opened.get()),
        ("connection_closed", amqp.ended.get()),
        ("channel_created", amqp.channels_opened.get()),
        ("channel_closed", amqp.channels_closed()),
        ("queue_declared", queues(|churn| churn.declared)),
        ("queue_created", queues(|churn| churn.created)),
        ("queue_deleted", queues(|churn| churn.deleted)),
    ];
    request.rates.with_rates(Subject::Churn, &counters, Instant::now())
}
