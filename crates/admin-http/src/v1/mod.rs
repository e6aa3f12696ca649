// SPDX-License-Identifier: Apache-2.0
//! Polylog's own HTTP API: `/v1`, the health checks and `/metrics`.
//!
//! `endpoints.rs` is the table of operations and `call.rs` reads their parameters. This file runs one row of the table.
//!
//! Must not know: rights, or how an operation works. Both belong to `ops::admin`.

mod call;
mod endpoints;
mod former_paths;
pub mod table;

pub use endpoints::ENDPOINTS;

use super::answer::Refused;
use super::{Pages, login};
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use call::Call;
use ops::admin::{Result, Right};
use ops::api::operation::{Content, Login};
use table::Endpoint;

/// Returns every endpoint that the router serves. The OpenAPI document leaves out the former paths.
pub fn served() -> impl Iterator<Item = &'static Endpoint> {
    ENDPOINTS.iter().chain(former_paths::ENDPOINTS)
}

/// Answers a request whose path matched the template `path`.
pub async fn serve(pages: &Pages, path: &'static str, request: Request) -> Response {
    let method = if request.method() == Method::HEAD { "GET" } else { request.method().as_str() };
    let at_path: Vec<&Endpoint> = served().filter(|endpoint| endpoint.operation.path == path).collect();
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
    if operation.login == Login::Remote && !login::peer(&head).to_canonical().is_loopback() {
        pages.log_in(&head).await?.require(Right::Monitor)?;
    }
    if operation.login != Login::Required {
        return (endpoint.run)(&Call::bare(pages)).await;
    }
    let admin = pages.log_in(&head).await?;
    // The operation checks its own right later. This check keeps users without a tag from filling memory with bodies.
    admin.require(Right::Manage)?;
    let body = match operation.request {
        Content::Empty => Default::default(),
        Content::Text | Content::Json(_) => super::body::read(&pages.about.memory, body).await?,
    };
    let call = Call::new(pages, admin, operation, &head.uri, body)?;
    let _turn = pages.turn().await?;
    (endpoint.run)(&call).await
}
