// SPDX-License-Identifier: Apache-2.0
//! Polylog's own HTTP API: `/v1`, the health checks and `/metrics`.
//!
//! `endpoints.rs` is the node's table of operations, and a head's plug may bring another table. `call.rs` reads the
//! parameters of an operation. This file finds and runs one row.
//!
//! Must not know: the meaning of a right, or how an operation works. Both belong to `ops::admin`.

pub mod call;
mod endpoints;
mod former_paths;
pub mod lists;
mod records;
mod schemas;
pub mod table;

pub use endpoints::ENDPOINTS;

use crate::answer::Refused;
use crate::pages::Pages;
use crate::turns::Pool;
use crate::{body, login};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use call::Call;
use ops::admin::{Result, Right};
use ops::api::Operation;
use ops::api::operation::{ASK_HEADER, Content, Login, PREVIEW};
use std::collections::BTreeMap;
use std::sync::Arc;
use table::Endpoint;

/// Returns the router of the documented `endpoints` and of the former paths.
///
/// # Panics
/// Two endpoints have the same method and path.
pub fn router(endpoints: Vec<&'static Endpoint>) -> Router<Arc<Pages>> {
    let mut by_path = BTreeMap::<_, Vec<&Endpoint>>::new();
    for endpoint in endpoints.into_iter().chain(former_paths::ENDPOINTS) {
        let Operation { method, path, .. } = endpoint.operation;
        let at_path = by_path.entry(path).or_default();
        assert!(at_path.iter().all(|other| other.operation.method != method), "two endpoints serve {method} {path}");
        at_path.push(endpoint);
    }
    let mut router = Router::new();
    for (path, at_path) in by_path {
        let serve = move |State(pages): State<Arc<Pages>>, request: Request| async move {
            serve(&pages, &at_path, request).await
        };
        router = router.route(path, any(serve));
    }
    router
}

/// Answers a request with one of the endpoints of its path.
async fn serve(pages: &Pages, at_path: &[&Endpoint], request: Request) -> Response {
    let method = if request.method() == Method::HEAD { "GET" } else { request.method().as_str() };
    let Some(endpoint) = at_path.iter().find(|endpoint| endpoint.operation.method == method) else {
        let allowed = at_path.iter().map(|endpoint| endpoint.operation.method).collect::<Vec<_>>().join(", ");
        let refused = Refused::new(StatusCode::METHOD_NOT_ALLOWED, format!("this path accepts {allowed}"));
        return ([(header::ALLOW, allowed)], refused).into_response();
    };
    run(pages, endpoint, request).await.map_err(Refused::from).into_response()
}

async fn run(pages: &Pages, endpoint: &Endpoint, request: Request) -> Result<Response> {
    let operation = &endpoint.operation;
    let (head, body) = request.into_parts();
    let mut scraper = None;
    if operation.login == Login::Remote && !login::trusted_peer(&head).to_canonical().is_loopback() {
        scraper.insert(pages.log_in(&head).await?).require(Right::Monitor)?;
    }
    let Login::Needs(right) = operation.login else {
        // A health check costs nothing and must never wait. A scrape builds a large text.
        let call = Call::bare(pages, scraper, operation, &head.uri)?;
        return match operation.login {
            Login::Remote => pages.turn_in(Pool::Metrics, &head).await?.run((endpoint.run)(&call)).await,
            _ => (endpoint.run)(&call).await,
        };
    };
    let admin = pages.log_in(&head).await?;
    // The check precedes the body, so that a user without the right cannot fill memory.
    admin.require(right)?;
    let body = match operation.request {
        Content::Empty => Default::default(),
        Content::Text | Content::Json(_) => body::read(&pages.memory_of(&admin, &head), body).await?,
    };
    let call = Call::new(pages, admin, operation, &head.uri, body)?;
    pages.turn(&head).await?.run(run_or_ask(endpoint, &call, head.headers.contains_key(ASK_HEADER))).await
}

/// Answers with the loss in place of running the call, if the caller wants to see that loss first.
async fn run_or_ask(endpoint: &Endpoint, call: &Call<'_>, asks: bool) -> Result<Response> {
    if let Some(count) = endpoint.loss {
        let is_preview = call.flag(PREVIEW.name)?;
        if is_preview || (asks && call.body::<serde_json::Value>()?["dry_run"] != true) {
            let loss = count(call).await?;
            if is_preview || !loss.is_empty() {
                return Ok((StatusCode::PRECONDITION_REQUIRED, crate::answer::json(&loss)).into_response());
            }
        }
    }
    (endpoint.run)(call).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "two endpoints serve GET /healthz")]
    fn a_plug_cannot_shadow_an_endpoint() {
        drop(router(ENDPOINTS.iter().chain(&ENDPOINTS[..1]).collect()));
    }
}
