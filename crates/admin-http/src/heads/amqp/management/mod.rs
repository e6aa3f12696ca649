// SPDX-License-Identifier: Apache-2.0
//! RabbitMQ's management API below `/api/`, as a translation of `ops::admin`.
//!
//! Each noun has one file with its paths, its request bodies and its rows. An unknown path answers 404.
//!
//! Owns: RabbitMQ's paths, field names and status codes.
//! Must not know: shards, the catalog, the meaning of a right.
//! Source: RabbitMQ 4's HTTP API reference, and its answers as `rabbitmqadmin` and the clients' test suites read them.

mod bindings;
mod body;
mod connections;
pub mod definitions;
mod exchanges;
mod health;
mod limits;
mod links;
mod listing;
mod messages;
mod nodes;
mod overview;
mod parameters;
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
use axum::http::{Method, StatusCode};
use axum::response::Response;
use axum::routing::any;
use body::Body;
use listing::Listing;
use ops::admin::policies::PolicyKind;
use ops::admin::{AdminError, ErrorKind, Observed, Result, Right};
use ops::text::query;
use rates::Rates;
use request::{Answer, Request};
use serde_json::{Value, json};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Serves every path below `/api/`.
pub fn router(pages: Arc<Pages>) -> Router {
    let rates = Arc::new(Rates::default());
    let serve = move |request: axum::extract::Request| async move {
        let is_change = matches!(*request.method(), Method::PUT | Method::POST);
        run(&pages, &rates, request).await.unwrap_or_else(|error| refusal(&error, is_change))
    };
    Router::new().route("/api/{*path}", any(serve))
}

async fn run(pages: &Pages, rates: &Rates, request: axum::extract::Request) -> Answer {
    let (head, body) = request.into_parts();
    let admin = pages.log_in(&head).await?;
    admin.require(Right::Manage)?;
    let body = crate::body::read(&pages.memory_of(&admin, &head), body).await?;
    let turn = pages.turn(&head).await?;
    let body = Value::Object(crate::body::parse(&body)?);
    let listing = Listing::new(head.uri.query().unwrap_or_default())?;
    let path = head.uri.path().trim_start_matches("/api/").trim_end_matches('/');
    let names: Vec<String> = path.split('/').map(query::path_name).collect::<Result<_>>()?;
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    // RabbitMQ's monitoring users usually have the permission `^$`, and still see every object.
    let admin = match (head.method == Method::GET, names[0]) {
        (true, "overview" | "vhosts") => admin.observing(Observed::All),
        (true, "queues" | "exchanges" | "bindings" | "consumers" | "channels") => admin.observing(Observed::Permitted),
        _ => admin,
    };
    let request = Request {
        pages,
        rates,
        admin: &admin,
        verb: head.method.as_str(),
        headers: &head.headers,
        listing,
        body: Body(&body),
        lacks_sample: false.into(),
    };
    turn.run(request.dispatch(&names)).await
}

/// A handler that has not started yet.
type Handler<'a> = Pin<Box<dyn Future<Output = Answer> + Send + 'a>>;

impl Request<'_> {
    async fn dispatch(&self, path: &[&str]) -> Answer {
        let (right, handler) = self.find(path);
        self.admin.require(right)?;
        let answer = handler.await?;
        if self.verb != "GET" || !self.lacks_sample.load(Ordering::Relaxed) || !self.listing.shows_rates() {
            return Ok(answer);
        }
        // The request keeps its turn, so the bounds of `turns.rs` cover the wait.
        drop(answer);
        tokio::time::sleep(rates::APART_MIN).await;
        self.find(path).1.await
    }

    /// Each path names the right that all its requests need. An operation may ask for more.
    fn find<'a>(&'a self, path: &'a [&'a str]) -> (Right, Handler<'a>) {
        use Right::{Administer, Manage, Monitor};
        match path {
            ["queues", _, _, "get"] | ["exchanges", _, _, "publish"] | ["aliveness-test", _] => {
                (Manage, Box::pin(messages::serve(self, path)))
            }
            ["bindings", ..] | [_, _, _, "bindings", ..] => (Manage, Box::pin(bindings::serve(self, path))),
            ["connections" | "channels" | "consumers", ..] | ["vhosts", _, "connections" | "channels"] => {
                (Manage, Box::pin(connections::serve(self, path)))
            }
            ["parameters", rest @ ..] => (Manage, Box::pin(parameters::serve(self, rest))),
            ["permissions" | "topic-permissions", ..] | ["vhosts" | "users", _, _] => {
                (Administer, Box::pin(permissions::serve(self, path)))
            }
            ["vhost-limits" | "user-limits", ..] => (Manage, Box::pin(limits::serve(self, path))),
            ["queues", rest @ ..] => (Manage, Box::pin(queues::serve(self, rest))),
            ["exchanges", rest @ ..] => (Manage, Box::pin(exchanges::serve(self, rest))),
            ["vhosts", rest @ ..] => (Manage, Box::pin(vhosts::serve(self, rest))),
            ["users", rest @ ..] => (Administer, Box::pin(users::serve(self, rest))),
            ["policies", rest @ ..] => (Manage, Box::pin(policies::serve(self, PolicyKind::Regular, rest))),
            ["operator-policies", rest @ ..] => (Manage, Box::pin(policies::serve(self, PolicyKind::Operator, rest))),
            ["definitions", "sync", _, ..] => (Manage, Box::pin(overview::serve(self, path))),
            ["definitions", rest @ ..] => (Manage, Box::pin(definitions::serve(self, rest))),
            ["nodes", ..] => (Monitor, Box::pin(nodes::serve(self, path))),
            ["healthchecks", "node", ..] => (Manage, Box::pin(health::serve(self, &[]))),
            ["health", "checks", check @ ..] => (Manage, Box::pin(health::serve(self, check))),
            _ => (Manage, Box::pin(overview::serve(self, path))),
        }
    }
}

/// RabbitMQ has other words for an object that a change needs than for an object that a request names.
fn refusal(error: &AdminError, is_change: bool) -> Response {
    let text = without_reply_code(&error.text);
    let (status, word, reason) = match error.kind {
        ErrorKind::Invalid | ErrorKind::Conflict => (StatusCode::BAD_REQUEST, "bad_request", text),
        ErrorKind::Unauthenticated => (StatusCode::UNAUTHORIZED, "not_authorized", text),
        ErrorKind::Forbidden => (StatusCode::UNAUTHORIZED, "not_authorised", text),
        ErrorKind::NotFound if is_change && *error != request::not_found() => {
            (StatusCode::NOT_FOUND, "not_found", text)
        }
        ErrorKind::NotFound => (StatusCode::NOT_FOUND, "Object Not Found", "Not Found"),
        ErrorKind::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable", text),
    };
    serialized(status, JSON_TYPE, &json!({ "error": word, "reason": reason }))
}

/// Removes the start of `406 PRECONDITION_FAILED - text`, which RabbitMQ sends only to AMQP clients.
fn without_reply_code(text: &str) -> &str {
    let is_code = |code: &str| code.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_' | b' '));
    text.split_once(" - ").filter(|(code, _)| is_code(code)).map_or(text, |(_, rest)| rest)
}
