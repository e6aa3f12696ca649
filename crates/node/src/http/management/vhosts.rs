// SPDX-License-Identifier: Apache-2.0
//! `/api/vhosts`.

use super::{Answer, Body, Request, done, merged, not_found, saved};
use ops::admin::namespaces::{Namespace, NamespaceChange};
use serde_json::{Value, json};
use std::future::ready;

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    let Request { admin, listing, .. } = request;
    let state = json!({ "tracing": false, "cluster_state": { request.node_name(): "running" } });
    let row = |vhost: &Namespace| merged(definition(vhost), state.clone());
    match (request.verb, path) {
        ("GET", []) => listing.list(&[], |query| ready(admin.namespaces(&query)), row).await,
        ("GET", [name]) => listing.one(row(&admin.namespace(name)?)),
        ("PUT", [name]) => admin.save_namespace(name, &read(request.body)).await.map(saved),
        ("DELETE", [name]) => admin.delete_namespace(name).await.map(done),
        _ => Err(not_found()),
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
