// SPDX-License-Identifier: Apache-2.0
//! `/api/vhosts`.

use super::body::Body;
use super::overview::Sums;
use super::rates::{StatKind, Subject};
use super::request::{Answer, Request, done, lacking, merged, not_found, saved};
use ops::admin::namespaces::{Namespace, NamespaceChange};
use ops::admin::{ErrorKind, Page, Query, Result};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    let Request { admin, listing, .. } = request;
    match (request.verb, path) {
        ("GET", []) => listing.list(&[], |query| page(request, query), Value::clone).await,
        ("GET", [name]) => listing.one(row(request, &admin.namespace(name)?, &request.homes()?).await?),
        ("PUT", [name]) => {
            let change = NamespaceChange { tracing: request.body.scalar("tracing")?, ..read(request.body) };
            admin.save_namespace(name, &change).await.map(saved)
        }
        ("DELETE", [name]) => admin.delete_namespace(name).await.map(done),
        ("POST" | "DELETE", [_, "deletion", "protection"]) => {
            Err(lacking("protection of vhosts", "only an administrator can delete a vhost"))
        }
        _ => Err(not_found()),
    }
}

async fn page(request: &Request<'_>, query: Query) -> Result<Page<Value>> {
    let Page { total, matched, rows: vhosts, next_after, missing_nodes } = request.admin.namespaces(&query)?;
    let mut rows = Vec::with_capacity(vhosts.len());
    let homes = request.homes()?;
    for vhost in &vhosts {
        rows.push(row(request, vhost, &homes).await?);
    }
    Ok(Page { total, matched, rows, next_after, missing_nodes })
}

async fn row(request: &Request<'_>, vhost: &Namespace, homes: &BTreeMap<String, String>) -> Result<Value> {
    let state = if homes.contains_key(&vhost.name) { "running" } else { "stopped" };
    let state = json!({ "tracing": vhost.tracing, "cluster_state": { request.node_name(): state } });
    let mut row = merged(definition(vhost), state);
    if request.listing.flag("disable_stats") {
        return Ok(row);
    }
    let sums = match Sums::of(request, Some(&vhost.name)).await {
        // The vhost has just been deleted.
        Err(error) if error.kind == ErrorKind::NotFound => return Ok(row),
        sums => sums?,
    };
    if sums.queues > 0 {
        let subject = Subject::Vhost(vhost.name.clone());
        row["message_stats"] = request.with_rates(subject.clone(), StatKind::Counters, &sums.counters);
        row = merged(row, request.with_rates(subject, StatKind::Lengths, &sums.lengths));
    }
    Ok(row)
}

/// Reads a vhost. Some of RabbitMQ's exports carry the fields only inside `metadata`.
pub fn read(body: Body<'_>) -> NamespaceChange {
    let metadata = body.child("metadata");
    let text = |name| body.owned(name).or_else(|| metadata.owned(name));
    NamespaceChange {
        description: text("description"),
        tags: body.words("tags").or_else(|| metadata.words("tags")),
        // Some releases of RabbitMQ export an unset type as this word.
        default_queue_type: text("default_queue_type").filter(|name| name != "undefined"),
        tracing: None,
        shard: None,
        pool: None,
    }
}

pub fn definition(vhost: &Namespace) -> Value {
    let queue_type = vhost.default_queue_type.as_deref().unwrap_or("classic");
    let metadata = json!({ "description": vhost.description, "tags": vhost.tags, "default_queue_type": queue_type });
    merged(json!({ "name": vhost.name, "metadata": metadata }), metadata)
}
