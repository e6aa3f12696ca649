// SPDX-License-Identifier: Apache-2.0
//! `/api/vhosts`.

use super::body::Body;
use super::overview::queue_totals;
use super::rates::Subject;
use super::request::{Answer, Request, done, merged, not_found, saved};
use ops::admin::namespaces::{Namespace, NamespaceChange};
use ops::admin::{ErrorKind, Page, Query, Result};
use serde_json::{Value, json};
use std::time::Instant;

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    let Request { admin, listing, .. } = request;
    match (request.verb, path) {
        ("GET", []) => listing.list(&[], |query| page(request, query), Value::clone).await,
        ("GET", [name]) => listing.one(row(request, &admin.namespace(name)?).await?),
        ("PUT", [name]) => {
            let change = NamespaceChange { tracing: request.body.scalar("tracing")?, ..read(request.body) };
            admin.save_namespace(name, &change).await.map(saved)
        }
        ("DELETE", [name]) => admin.delete_namespace(name).await.map(done),
        _ => Err(not_found()),
    }
}

async fn page(request: &Request<'_>, query: Query) -> Result<Page<Value>> {
    let Page { total, matched, rows: vhosts, next_after } = request.admin.namespaces(&query)?;
    let mut rows = Vec::with_capacity(vhosts.len());
    for vhost in &vhosts {
        rows.push(row(request, vhost).await?);
    }
    Ok(Page { total, matched, rows, next_after })
}

async fn row(request: &Request<'_>, vhost: &Namespace) -> Result<Value> {
    let state = json!({ "tracing": vhost.tracing, "cluster_state": { request.node_name(): "running" } });
    let mut row = merged(definition(vhost), state);
    if request.listing.flag("disable_stats") {
        return Ok(row);
    }
    match request.admin.totals(Some(&vhost.name)).await {
        Ok(totals) if totals.queues > 0 => {
            let subject = Subject::Vhost(vhost.name.clone());
            row["message_stats"] = request.rates.message_stats(subject, &totals.traffic, Instant::now());
            Ok(merged(row, queue_totals(&totals)))
        }
        Err(error) if error.kind == ErrorKind::Unavailable => Err(error),
        // A monitoring user also sees the rows of vhosts that the user may not enter.
        _ => Ok(row),
    }
}

/// Reads a vhost. Some of RabbitMQ's exports carry the fields only inside `metadata`.
pub fn read(body: Body<'_>) -> NamespaceChange {
    let metadata = body.child("metadata");
    let text = |name| body.owned(name).or_else(|| metadata.owned(name));
    NamespaceChange {
        description: text("description"),
        tags: body.words("tags").or_else(|| metadata.words("tags")),
        default_queue_type: text("default_queue_type"),
        tracing: None,
    }
}

pub fn definition(vhost: &Namespace) -> Value {
    json!({
        "name": vhost.name,
        "description": vhost.description,
        "tags": vhost.tags,
        "default_queue_type": vhost.default_queue_type.as_deref().unwrap_or("classic"),
        "metadata": { "description": vhost.description, "tags": vhost.tags },
    })
}
