// SPDX-License-Identifier: Apache-2.0
//! `/api/bindings`, and the bindings of one queue or exchange.
//!
//! A binding's address ends in its `properties_key`: the form-encoded routing key, then `~` and a hash if the binding
//! has arguments. Some clients put that key into a path unchanged, and other clients encode the key again.

use super::body::Body;
use super::exchanges::stored_name;
use super::request::{Answer, Request, done, merged, not_found};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use ops::admin::bindings::{Binding, DestinationKind, Ends, NewBinding};
use ops::admin::{Query, Result};
use ops::text::query;
use serde_json::{Value, json};

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    let to = |kind, name| Ends { source: None, destination: Some((kind, name)) };
    let (ends, rest) = match *path {
        ["bindings"] | ["bindings", _] => (Ends::default(), &[][..]),
        ["queues", _, queue, _] => (to(DestinationKind::Queue, queue), &[][..]),
        ["exchanges", _, exchange, _, "destination"] => (to(DestinationKind::Exchange, exchange), &[][..]),
        ["exchanges", _, exchange, _, "source"] => {
            (Ends { source: Some(stored_name(exchange)), destination: None }, &[][..])
        }
        ["bindings", _, "e", source, kind @ ("q" | "e"), destination, ref rest @ ..] => {
            let kind = if kind == "q" { DestinationKind::Queue } else { DestinationKind::Exchange };
            (Ends { source: Some(stored_name(source)), ..to(kind, destination) }, rest)
        }
        _ => return Err(not_found()),
    };
    let admin = request.admin;
    let vhost = path.get(1).copied();
    match (request.verb, vhost, ends.source.zip(ends.destination), rest) {
        ("GET", _, _, []) => {
            let fetch = |query| async move { admin.bindings(vhost, ends, &query).await };
            request.listing.list(&[], fetch, row).await
        }
        ("POST", Some(vhost), Some((source, (kind, destination))), []) => {
            let binding = admin.bind(vhost, source, &read(request.body, kind, destination)?).await?;
            let location = format!("{}/{}", query::encoded(destination), query::encoded(&properties_key(&binding)));
            Ok((StatusCode::CREATED, [(header::LOCATION, location)]).into_response())
        }
        ("GET", Some(vhost), _, [key]) => request.listing.one(row(&find(request, vhost, ends, key).await?)),
        ("DELETE", Some(vhost), _, [key]) => {
            admin.unbind(vhost, ends, &find(request, vhost, ends, key).await?.id).await.map(done)
        }
        _ => Err(not_found()),
    }
}

pub fn read(body: Body<'_>, kind: DestinationKind, destination: &str) -> Result<NewBinding> {
    Ok(NewBinding {
        destination: destination.to_owned(),
        destination_type: Some(kind),
        key: body.owned("routing_key"),
        arguments: body.fields("arguments")?,
    })
}

pub fn definition(binding: &Binding) -> Value {
    json!({
        "source": binding.source,
        "vhost": binding.namespace,
        "destination": binding.destination,
        "destination_type": if binding.destination_type == DestinationKind::Queue { "queue" } else { "exchange" },
        "routing_key": binding.key,
        "arguments": binding.arguments,
    })
}

fn row(binding: &Binding) -> Value {
    merged(definition(binding), json!({ "properties_key": properties_key(binding) }))
}

fn properties_key(binding: &Binding) -> String {
    let key = query::encoded(&binding.key).replace("%20", "+");
    match (key.is_empty(), binding.arguments.is_empty()) {
        (true, true) => "~".to_owned(),
        (false, true) => key,
        (_, false) => format!("{key}~{}", binding.id),
    }
}

/// Finds a binding by a path segment that was already decoded once. The exact form wins over the looser forms.
async fn find(request: &Request<'_>, vhost: &str, ends: Ends<'_>, given: &str) -> Result<Binding> {
    let bindings = request.admin.bindings(Some(vhost), ends, &Query::all()).await?.rows;
    let exact = bindings.iter().find(|binding| properties_key(binding) == given);
    let unchanged =
        || bindings.iter().find(|binding| query::path_name(&properties_key(binding)).as_deref() == Ok(given));
    let bare = || bindings.iter().find(|binding| binding.arguments.is_empty() && binding.key == given);
    exact.or_else(unchanged).or_else(bare).cloned().ok_or_else(not_found)
}
