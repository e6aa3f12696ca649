// SPDX-License-Identifier: Apache-2.0
//! RabbitMQ's management API below `/api/`, as a translation of `ops::admin`.
//!
//! Each noun has one file with its paths, its request bodies and its rows. An unknown path answers 404.
//!
//! Owns: RabbitMQ's paths, field names and status codes. Must not know: shards, the catalog, who may do what.
//! Source: RabbitMQ 4's HTTP API reference, and its answers as `rabbitmqadmin` and the clients' test suites read them.

mod bindings;
mod body;
mod connections;
pub mod definitions;
mod exchanges;
mod limits;
mod listing;
mod messages;
mod nodes;
mod overview;
mod permissions;
mod policies;
mod queues;
mod rates;
mod request;
mod users;
mod vhosts;

use crate::answer::{JSON_TYPE, serialized};
use crate::pages::Pages;
use axum::Router;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::any;
use body::Body;
use listing::Listing;
use ops::admin::policies::PolicyKind;
use ops::admin::{AdminError, ErrorKind, Result, Right};
use ops::text::query;
use rates::Rates;
use request::{Answer, Request};
use serde_json::{Value, json};
use std::sync::Arc;

/// Serves every path below `/api/`.
pub fn router(pages: Arc<Pages>) -> Router {
    let rates = Arc::new(Rates::default());
    let serve = move |request: axum::extract::Request| async move {
        run(&pages, &rates, request).await.unwrap_or_else(refusal)
    };
    Router::new().route("/api/{*path}", any(serve))
}

async fn run(pages: &Pages, rates: &Rates, request: axum::extract::Request) -> Answer {
    let (head, body) = request.into_parts();
    let admin = pages.log_in(&head).await?;
    admin.require(Right::Manage)?;
    let body = crate::body::read(&pages.memory_of(&admin, &head), body).await?;
    let _turn = pages.turn().await?;
    let body = Value::Object(crate::body::parse(&body)?);
    let listing = Listing::new(head.uri.query().unwrap_or_default())?;
    let path = head.uri.path().trim_start_matches("/api/").trim_end_matches('/');
    let names: Vec<String> = path.split('/').map(query::path_name).collect::<Result<_>>()?;
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let request = Request {
        pages,
        rates,
        admin: &admin,
        verb: head.method.as_str(),
        headers: &head.headers,
        listing,
        body: Body(&body),
    };
    request.dispatch(&names).await
}

impl Request<'_> {
    async fn dispatch(&self, path: &[&str]) -> Answer {
        match path {
            ["queues", _, _, "get"] | ["exchanges", _, _, "publish"] | ["aliveness-test", _] => {
                messages::serve(self, path).await
            }
            ["bindings", ..] | [_, _, _, "bindings", ..] => bindings::serve(self, path).await,
            ["connections" | "channels" | "consumers", ..] | ["vhosts", _, "connections" | "channels"] => {
                connections::serve(self, path).await
            }
            ["permissions" | "topic-permissions", ..] | ["vhosts" | "users", _, _] => {
                permissions::serve(self, path).await
            }
            ["vhost-limits" | "user-limits", ..] => limits::serve(self, path).await,
            ["queues", rest @ ..] => queues::serve(self, rest).await,
            ["exchanges", rest @ ..] => exchanges::serve(self, rest).await,
            ["vhosts", rest @ ..] => vhosts::serve(self, rest).await,
            ["users", rest @ ..] => users::serve(self, rest).await,
            ["policies", rest @ ..] => policies::serve(self, PolicyKind::Regular, rest).await,
            ["operator-policies", rest @ ..] => policies::serve(self, PolicyKind::Operator, rest).await,
            ["definitions", rest @ ..] => definitions::serve(self, rest).await,
            ["nodes" | "healthchecks" | "health", ..] => nodes::serve(self, path).await,
            _ => overview::serve(self, path).await,
        }
    }
}

fn refusal(error: AdminError) -> Response {
    let (status, word, reason) = match error.kind {
        ErrorKind::Invalid | ErrorKind::Conflict => (StatusCode::BAD_REQUEST, "bad_request", &*error.text),
        ErrorKind::Unauthenticated | ErrorKind::Forbidden => (StatusCode::UNAUTHORIZED, "not_authorized", &*error.text),
        // RabbitMQ names the missing object only where an AMQP method failed.
        ErrorKind::NotFound if error.text.starts_with("NOT_FOUND") => {
            (StatusCode::NOT_FOUND, "Object Not Found", &*error.text)
        }
        ErrorKind::NotFound => (StatusCode::NOT_FOUND, "Object Not Found", "Not Found"),
        ErrorKind::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable", &*error.text),
    };
    serialized(status, JSON_TYPE, &json!({ "error": word, "reason": reason }))
}
