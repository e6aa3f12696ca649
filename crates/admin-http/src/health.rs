// SPDX-License-Identifier: Apache-2.0
//! `/readyz` tells a load balancer whether to send clients to this node. `/statusz` gives the verdict on the cluster.

use crate::about;
use crate::listener::{BoundedListener, Source};
use crate::pages::Pages;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use contract::memory::Budget;
use node::net::listener::listen;
use node::net::proxy::Acceptor;
use node::settings::{Loaded, StorageMode};
use ops::Health;
use ops::admin::Admin;
use ops::alerts::HealthWord;
use ops::health::Phase;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

/// A home site that starts waits this long for its mirrors. A dial takes 10 s at most, and the pause after it 5 s.
const MIRROR_WAIT: Duration = Duration::from_secs(30);
/// A probe waits this long for the states of the links, so that a busy shard does not fail the probe.
const LINKS_WAIT: Duration = Duration::from_millis(500);
/// A verdict waits two seconds for a silent node. An older verdict says nothing about the present.
const VERDICT_WAIT: Duration = Duration::from_secs(3);
const VERDICT_AGE_MAX: Duration = Duration::from_secs(15);

/// The heads of all requests to a node that only answers health checks.
const HEALTH_ONLY_BYTES_MAX: usize = 1 << 20;

/// Answers `/healthz`, and every other request with the phase of the start, until the future is dropped.
///
/// # Errors
/// `http.bind` cannot be bound.
pub async fn serve_health_only(loaded: &Loaded, health: Arc<Health>) -> Result<(), String> {
    let address = loaded.settings.http_bind;
    let wrong = |error: std::io::Error| format!("cannot listen on {address} for HTTP: {error}");
    let source = Source::Socket(Acceptor::new(listen(address).map_err(wrong)?, "http", loaded.http_proxies.clone()));
    let memory = Budget::new("memory.session_bytes_max", HEALTH_ONLY_BYTES_MAX);
    let answer = move |uri: Uri| async move {
        let (status, text) = match uri.path() {
            "/healthz" => (StatusCode::OK, "alive\n".to_owned()),
            _ => (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", health.phase())),
        };
        // A connection that stayed open would never reach the full server.
        (status, [(header::CONNECTION, "close")], text)
    };
    let routes = axum::Router::new().fallback(answer);
    axum::serve(BoundedListener::new(source, Arc::default(), memory), routes).await.map_err(wrong)
}

/// Answers with one word, and so needs no login. All callers share one verdict, so nobody can flood the other nodes.
pub async fn statusz(pages: &Pages) -> Response {
    let mut word = HealthWord::Unknown;
    if let Some(host) = pages.host.get() {
        let admin = Admin::operator(host.clone(), Ipv4Addr::LOCALHOST.into());
        let judge = async move { admin.health(None).await.map_or(HealthWord::Unknown, |health| health.state) };
        let verdict = pages.verdict.refresh_aside(VERDICT_WAIT, judge).await;
        word = verdict.filter(|it| it.age < VERDICT_AGE_MAX).map_or(word, |it| *it.stats);
    }
    let status = match word {
        HealthWord::Well | HealthWord::Warning => StatusCode::OK,
        HealthWord::Critical | HealthWord::Unknown => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, format!("{}\n", ops::advisor::word(&word))).into_response()
}

/// With a `namespace`, only that namespace's home site is ready. A missing namespace gets the answer of a mirror.
pub async fn readyz(pages: &Pages, namespace: Option<&str>) -> Response {
    let phase = pages.health.phase();
    if let (Phase::Ready, Some(name), Some(node)) = (&phase, namespace, pages.node.get()) {
        let catalog = node.catalog.load();
        if catalog.access.namespace(name).is_none_or(|found| catalog.site_role(found.id).refusal().is_some()) {
            return (StatusCode::SERVICE_UNAVAILABLE, "elsewhere: the vhost is not at home here\n").into_response();
        }
    }
    if let (Phase::Ready, Some(name)) = (&phase, namespace)
        && is_behind_mirror(pages, name).await
    {
        let text = "split: a mirror has newer data; run `polylog link promote --force` at the site that shall stay\n";
        return (StatusCode::SERVICE_UNAVAILABLE, text).into_response();
    }
    if let (Phase::Ready, Some(name)) = (&phase, namespace)
        && may_be_deposed(pages, name).await
    {
        let text = format!("waiting: a mirror may have been promoted; this site waits {MIRROR_WAIT:?} for its word\n");
        return (StatusCode::SERVICE_UNAVAILABLE, text).into_response();
    }
    let replica = pages.node.get().and_then(|node| node.replica.get()).filter(|_| phase == Phase::Ready);
    if let Some(outage) = replica.and_then(|replica| replica.store.status().outage) {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("waiting: {outage}\n")).into_response();
    }
    if replica.is_some_and(|replica| replica.is_catching_up()) {
        return (StatusCode::SERVICE_UNAVAILABLE, "waiting: this node's disk is catching up\n").into_response();
    }
    if phase == Phase::Ready && about::is_disk_full(pages) {
        // The status stays 200, because a load balancer must still send the consumers that free the disk.
        return format!("degraded: {}\n", about::DISK_FULL).into_response();
    }
    if phase == Phase::Ready
        && replica.is_none()
        && let Some(problem) = pages.metrics.bucket.get().and_then(|bucket| bucket.problem(std::time::Instant::now()))
    {
        // A tiered node acknowledges from its disk, and goes on without the bucket.
        return match pages.about.storage {
            StorageMode::Tiered => format!("degraded: {problem}\n").into_response(),
            _ => (StatusCode::SERVICE_UNAVAILABLE, format!("waiting: {problem}\n")).into_response(),
        };
    }
    if phase == Phase::Ready
        && let Some(reason) = pages.node.get().and_then(|node| node.unfitness())
    {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("waiting: {reason}\n")).into_response();
    }
    if phase == Phase::Ready
        && let Some(problem) = pages.node.get().and_then(|node| node.problem().or_else(|| node.peers.get()?.problem()))
    {
        // The node still serves the other shards.
        return format!("degraded: {problem}\n").into_response();
    }
    if let Some(problem) = replica.and_then(|replica| replica.describe(&pages.metrics).problem()) {
        return format!("degraded: {problem}\n").into_response();
    }
    let log_stores = pages.metrics.log_stores.seen.lock().clone();
    if let Some(problem) = log_stores.problem().filter(|_| phase == Phase::Ready && log_stores.is_failing()) {
        // The bucket takes the log meanwhile.
        return format!("degraded: {problem}\n").into_response();
    }
    let status = if phase == Phase::Ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, format!("{phase}\n")).into_response()
}

/// True shortly after a start, until every mirror has confirmed that this site is still home.
async fn may_be_deposed(pages: &Pages, name: &str) -> bool {
    let Some(host) = pages.host.get() else { return true };
    let catalog = host.catalog();
    let since_ms = catalog.access.namespace(name).map_or(0, |found| catalog.site_status_since_ms(found.id));
    // A switch or a promotion since the start is news enough.
    (1..pages.about.started_at_ms).contains(&since_ms)
        && pages.serving_since.get().is_none_or(|since| since.elapsed() < MIRROR_WAIT)
        && ops::admin::links::awaits_mirror(host, name).await.unwrap_or(true)
}

/// Unlike a silent mirror, a mirror that has shown newer data keeps clients away without a time limit.
async fn is_behind_mirror(pages: &Pages, name: &str) -> bool {
    let Some(host) = pages.host.get() else { return false };
    let catalog = host.catalog();
    let is_behind = ops::admin::links::is_behind_mirror(host, name);
    catalog.access.namespace(name).is_some_and(|found| catalog.site_status(found.id).term > 0)
        && matches!(tokio::time::timeout(LINKS_WAIT, is_behind).await, Ok(Ok(true)))
}
