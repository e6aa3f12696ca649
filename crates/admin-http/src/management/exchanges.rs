// SPDX-License-Identifier: Apache-2.0
//! `/api/exchanges`.

use super::rates::Subject;
use super::{Answer, Body, Request, done, merged, not_found, saved};
use ops::admin::Result;
use ops::admin::routes::{NewRoute, Route};
use serde_json::{Value, json};
use std::time::Instant;

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    let Request { admin, listing, .. } = request;
    let row = |route: &Route| row(request, route);
    match (request.verb, path) {
        ("GET", [] | [_]) => {
            listing.list(&[], |query| async move { admin.routes(path.first().copied(), &query).await }, row).await
        }
        ("GET", [vhost, name]) => listing.one(row(&admin.route(vhost, route_name(name)).await?)),
        ("PUT", [vhost, name]) => admin.declare_route(vhost, name, &read(request.body)?).await.map(saved),
        ("DELETE", [vhost, name]) => admin.delete_route(vhost, name, listing.flag("if-unused")).await.map(done),
        _ => Err(not_found()),
    }
}

/// Paths spell the empty name of the default exchange as `amq.default`.
pub fn route_name(exchange: &str) -> &str {
    if exchange == contract::users::DEFAULT_EXCHANGE { "" } else { exchange }
}

pub fn read(body: Body<'_>) -> Result<NewRoute> {
    Ok(NewRoute {
        r#type: body.required("type")?.to_owned(),
        durable: body.scalar("durable")?,
        auto_delete: body.scalar("auto_delete")?,
        internal: body.scalar("internal")?,
        arguments: body.fields("arguments")?,
    })
}

pub fn definition(route: &Route) -> Value {
    json!({
        "name": route.name,
        "vhost": route.namespace,
        "type": route.r#type,
        "durable": route.durable,
        "auto_delete": route.auto_delete,
        "internal": route.internal,
        "arguments": route.arguments,
    })
}

fn row(request: &Request<'_>, route: &Route) -> Value {
    let mut row = merged(definition(route), json!({ "policy": route.policy }));
    if route.received > 0 {
        let subject = Subject::Exchange { vhost: route.namespace.clone(), name: route.name.clone() };
        let counters = [("publish_in", route.received), ("publish_out", route.routed)];
        row["message_stats"] = request.pages.rates.with_rates(subject, &counters, Instant::now());
    }
    if route.name.is_empty() {
        row["user_who_performed_action"] = "rmq-internal".into();
    }
    row
}
