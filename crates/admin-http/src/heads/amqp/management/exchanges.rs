// SPDX-License-Identifier: Apache-2.0
//! `/api/exchanges`.

use super::body::Body;
use super::rates::{StatKind, Subject};
use super::request::{Answer, Request, done, merged, not_found, saved};
use ops::admin::Result;
use ops::admin::exchanges::{Exchange, NewExchange};
use serde_json::{Value, json};

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    let Request { admin, listing, .. } = request;
    let row = |exchange: &Exchange| row(request, exchange);
    match (request.verb, path) {
        ("GET", [] | [_]) => {
            listing.list(&[], |query| async move { admin.exchanges(path.first().copied(), &query).await }, row).await
        }
        ("GET", [vhost, name]) => listing.one(row(&admin.exchange(vhost, stored_name(name)).await?)),
        ("PUT", [vhost, name]) => admin.declare_exchange(vhost, name, &read(request.body, false)?).await.map(saved),
        ("DELETE", [vhost, name]) => admin.delete_exchange(vhost, name, listing.flag("if-unused")).await.map(done),
        _ => Err(not_found()),
    }
}

/// Paths spell the empty name of the default exchange as `amq.default`.
pub fn stored_name(exchange: &str) -> &str {
    if exchange == contract::users::DEFAULT_EXCHANGE { "" } else { exchange }
}

/// In RabbitMQ, `durable` defaults to false in a request and to true in the definitions.
pub fn read(body: Body<'_>, is_durable_by_default: bool) -> Result<NewExchange> {
    Ok(NewExchange {
        r#type: body.required("type")?.to_owned(),
        durable: body.scalar("durable")?.or(Some(is_durable_by_default)),
        auto_delete: body.scalar("auto_delete")?,
        internal: body.scalar("internal")?,
        arguments: body.fields("arguments")?,
    })
}

pub fn definition(exchange: &Exchange) -> Value {
    json!({
        "name": exchange.name,
        "vhost": exchange.namespace,
        "type": exchange.r#type,
        "durable": exchange.durable,
        "auto_delete": exchange.auto_delete,
        "internal": exchange.internal,
        "arguments": exchange.arguments,
    })
}

fn row(request: &Request<'_>, exchange: &Exchange) -> Value {
    let mut row = merged(definition(exchange), json!({ "policy": exchange.policy }));
    if exchange.received > 0 {
        let subject = Subject::Exchange { vhost: exchange.namespace.clone(), name: exchange.name.clone() };
        let counters = [("publish_in", exchange.received), ("publish_out", exchange.routed)];
        row["message_stats"] = request.with_rates(subject, StatKind::Counters, &counters);
    }
    if exchange.name.is_empty() {
        row["user_who_performed_action"] = "rmq-internal".into();
    }
    row
}
