// SPDX-License-Identifier: Apache-2.0
//! The HTTP listener: health, metrics, `/v1` and RabbitMQ's management API.
//!
//! ```text
//! request -> guard -> login -> v1/ or management/ -> ops::admin
//! ```
//! The listener opens before recovery, so that `/readyz` can report the node's progress.
//!
//! Owns: the router, and the bounds on requests, bodies and concurrent operations.
//! Must not know: rights, or how an operation works.

mod about;
mod admin;
mod answer;
mod body;
mod guard;
mod lag;
mod listener;
mod login;
mod management;
mod v1;

pub use about::About;

use crate::admin::{KafkaDialect, NodeHost, RocketMqDialect};
use answer::Refused;
use axum::Router;
use axum::body::HttpBody;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{any, get};
use contract::settings::Values;
use lag::Lag;
use listener::{BoundedListener, CONNECTIONS_MAX, Client};
use node::Node;
use node::net::accept;
use node::settings::StorageMode;
use node::shards::disk_usage::DiskUsage;
use ops::admin::host::Host;
use ops::admin::{Admin, AdminError};
use ops::api::shapes::ListenerShape;
use ops::health::Phase;
use ops::metrics::{self, DiskLevels, Levels};
use ops::{Health, Metrics};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The version that the APIs report.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Further requests get 503, except health checks, which therefore always find a connection.
const REQUESTS_MAX: usize = CONNECTIONS_MAX - 32;
/// This many administrative operations run at once. A further request waits up to `TURN_WAIT_MAX` and then gets 503.
const TURNS_MAX: usize = 4;
const TURN_WAIT_MAX: Duration = Duration::from_secs(5);

/// State shared by all HTTP handlers.
pub struct Pages {
    pub health: Arc<Health>,
    pub metrics: Arc<Metrics>,
    pub about: About,
    pub disk: DiskUsage,
    lag: Lag,
    /// Set once clients can connect.
    pub listeners: OnceLock<Vec<ListenerShape>>,
    /// Set once recovery is over.
    node: OnceLock<Arc<Node>>,
    host: OnceLock<Arc<dyn Host>>,
    rocketmq: OnceLock<Arc<RocketMqDialect>>,
    requests: Semaphore,
    turns: Semaphore,
    rates: management::Rates,
}

impl Pages {
    pub fn new(health: Arc<Health>, metrics: Arc<Metrics>, about: About, lag_series_max: usize) -> Pages {
        Pages {
            health,
            metrics,
            disk: DiskUsage::new(about.data_dir.clone()),
            about,
            lag: Lag::new(lag_series_max),
            listeners: OnceLock::new(),
            node: OnceLock::new(),
            host: OnceLock::new(),
            rocketmq: OnceLock::new(),
            requests: Semaphore::new(REQUESTS_MAX),
            turns: Semaphore::new(TURNS_MAX),
            rates: management::Rates::default(),
        }
    }

    /// Opens administration after recovery, and finishes interrupted policy changes in the background.
    pub fn attach(&self, node: &Arc<Node>, values: &Values) {
        let node = self.node.get_or_init(|| node.clone());
        let rocketmq = self.rocketmq.get_or_init(|| Arc::new(RocketMqDialect::new(node.clone(), values))).clone();
        let default_partition_count = values.get::<u64>("kafka.default_partitions") as u32;
        let kafka = KafkaDialect { node_id: self.about.node_id(), default_partition_count };
        let host = self.host.get_or_init(|| Arc::new(NodeHost::new(node.clone(), kafka, rocketmq))).clone();
        node.runtime.spawn(async move {
            for (vhost, error) in ops::admin::policies::resume(&host).await {
                tracing::warn!(%vhost, %error, "some objects do not follow the policies: set a policy again");
            }
        });
    }

    /// Verifies the request's credentials.
    async fn log_in(&self, head: &Parts) -> Result<Admin, AdminError> {
        let Some((node, host)) = self.node.get().zip(self.host.get()) else {
            return Err(AdminError::unavailable(self.health.phase().to_string()));
        };
        login::log_in(node, host.clone(), head).await
    }

    async fn turn(&self) -> Result<SemaphorePermit<'_>, AdminError> {
        match tokio::time::timeout(TURN_WAIT_MAX, self.turns.acquire()).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(AdminError::unavailable("too many requests are running; try again later")),
        }
    }
}

/// Binds the address and serves until the runtime stops.
///
/// # Errors
/// The address cannot be bound.
pub fn start(address: SocketAddr, pages: Arc<Pages>) -> Result<SocketAddr, String> {
    let wrong = |error: io::Error| format!("cannot listen on {address} for HTTP: {error}");
    let listener = accept::listen(address).map_err(wrong)?;
    let bound = listener.local_addr().map_err(wrong)?;
    let is_loopback = bound.ip().to_canonical().is_loopback();
    if !is_loopback {
        tracing::warn!(
            address = %bound,
            "HTTP is not bound to a loopback address: passwords and tokens cross the network in clear text"
        );
    }
    let listener = BoundedListener::new(listener, pages.metrics.clone(), pages.about.memory.clone());
    let service = router(pages, is_loopback).into_make_service_with_connect_info::<Client>();
    tokio::spawn(async move {
        if let Err(error) = axum::serve(listener, service).await {
            tracing::error!(%error, "the HTTP server stopped");
        }
    });
    Ok(bound)
}

type Shared = State<Arc<Pages>>;

fn router(pages: Arc<Pages>, is_loopback: bool) -> Router {
    let mut router = Router::new().route("/", get(front));
    for path in v1::served().map(|endpoint| endpoint.operation.path).collect::<BTreeSet<_>>() {
        let serve = move |State(pages): Shared, request: Request| async move { v1::serve(&pages, path, request).await };
        router = router.route(path, any(serve));
    }
    let management = |State(pages): Shared, request: Request| async move { management::serve(&pages, request).await };
    let guard = move |request: Request, next: Next| async move {
        guard::check(request.method(), request.headers(), is_loopback)?;
        Ok::<_, Refused>(next.run(request).await)
    };
    router
        .route("/api/{*path}", any(management))
        .fallback(|| async { Refused::new(StatusCode::NOT_FOUND, "unknown path; /v1/openapi.json lists all paths") })
        .layer(middleware::from_fn(guard))
        .layer(middleware::from_fn_with_state(pages.clone(), admit))
        .with_state(pages)
}

/// Runs one request within the bounds on requests and connections.
async fn admit(
    State(pages): Shared,
    ConnectInfo(client): ConnectInfo<Client>,
    request: Request,
    next: Next,
) -> Response {
    let has_credentials = request.headers().contains_key(header::AUTHORIZATION);
    let refusal_time = pages.node.get().filter(|_| has_credentials).map(|node| node.logins.refusal_time());
    let permit = pages.requests.try_acquire();
    let is_admitted = permit.is_ok() || matches!(request.uri().path(), "/healthz" | "/readyz");
    // The answer to a change may carry settled messages, and operators need the metrics most when memory is full.
    let may_refuse_answer = request.method().is_safe() && request.uri().path() != "/metrics";
    let mut response = if is_admitted {
        client.serve(next.run(request)).await
    } else {
        Refused::new(StatusCode::SERVICE_UNAVAILABLE, "too many requests are waiting; try again later").into_response()
    };
    if client.pay_for_buffer(response.body().size_hint().lower() as usize, may_refuse_answer).is_err() {
        response = Refused::new(StatusCode::SERVICE_UNAVAILABLE, body::NO_MEMORY).into_response();
    }
    // A failed login waits without its permit, so that wrong tokens cannot crowd out other requests.
    drop(permit);
    // A full login queue answers 503, and only to a secret that failed the quick check.
    let is_refused = matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::SERVICE_UNAVAILABLE);
    if let Some(time) = refusal_time.filter(|_| is_admitted && is_refused) {
        tokio::time::sleep_until(time).await;
    }
    if client.is_listener_full() {
        // A client that keeps sending requests is never idle long enough for eviction.
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// An empty body stands for `{}`.
fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, AdminError> {
    let parsed = serde_json::from_slice(if body.is_empty() { b"{}" } else { body });
    parsed.map_err(|error| AdminError::invalid(format!("invalid body: {error}")))
}

async fn front(State(pages): Shared) -> Html<String> {
    let links: Vec<String> = v1::ENDPOINTS
        .iter()
        .filter(|endpoint| endpoint.operation.method == "GET" && !endpoint.operation.path.contains('{'))
        .map(|endpoint| format!("<a href=\"{0}\">{0}</a>", endpoint.operation.path))
        .collect();
    Html(format!(
        "<!doctype html><title>Polylog</title><h1>Polylog {}</h1><p>{}</p><p>{}</p>\n",
        crate::VERSION,
        escaped(&pages.health.phase().to_string()),
        links.join(" "),
    ))
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn readyz(pages: &Pages) -> Response {
    let phase = pages.health.phase();
    if phase == Phase::Ready && about::is_disk_full(pages) {
        // The status stays 200, because a load balancer must still send the consumers that free the disk.
        return format!("degraded: {}\n", about::DISK_FULL).into_response();
    }
    if phase == Phase::Ready
        && let Some(trouble) = pages.metrics.bucket.get().and_then(|bucket| bucket.trouble(std::time::Instant::now()))
    {
        // A tiered node acknowledges from its disk, and goes on without the bucket.
        return match pages.about.storage {
            StorageMode::Tiered => format!("degraded: {trouble}\n").into_response(),
            _ => (StatusCode::SERVICE_UNAVAILABLE, format!("waiting: {trouble}\n")).into_response(),
        };
    }
    if phase == Phase::Ready
        && let Some(trouble) = pages.node.get().and_then(|node| node.trouble().or_else(|| node.peers.get()?.trouble()))
    {
        // The node still serves the other shards.
        return format!("degraded: {trouble}\n").into_response();
    }
    let status = if phase == Phase::Ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, format!("{phase}\n")).into_response()
}

async fn metrics_text(pages: &Pages) -> Response {
    match pages.metrics.text(levels(pages).await) {
        Ok(text) => ([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

async fn levels(pages: &Pages) -> Levels {
    let disk = pages.disk.look().await;
    let node = pages.node.get();
    let groups = match pages
        .host
        .get()
        .zip(pages.rocketmq.get())
        .filter(|_| node.is_some_and(|node| lag::is_counted_here(node)))
    {
        Some((host, rocketmq)) => pages.lag.look(&Admin::operator(host.clone()), rocketmq).await,
        None => None,
    };
    Levels {
        version: crate::VERSION,
        cluster_id: pages.about.cluster_id.clone(),
        cluster: pages.host.get().map(|host| host.cluster()).unwrap_or_default(),
        started_at_s: pages.about.started_at_ms / 1000,
        shards: node.map(about::figures).unwrap_or_default(),
        mailbox_bytes: node.map_or(0, |node| about::mailbox_bytes(node)),
        forward: node.and_then(|node| node.forwarding.get()).map(|forwarding| forwarding.levels()),
        session_bytes: pages.about.memory.used_bytes() as u64,
        session_refusals: pages.about.memory.refusal_count(),
        resident_bytes: node::process::machine::resident_bytes(),
        machine: about::machine(pages),
        limits: pages.about.limits,
        disk: disk.map(|disk| DiskLevels {
            used_bytes: disk.used_bytes,
            disk_bytes: disk.disk_bytes,
            free_bytes: disk.disk_free_bytes,
        }),
        groups,
    }
}
