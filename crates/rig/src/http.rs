// SPDX-License-Identifier: Apache-2.0
//! Single HTTP requests to the broker, as the user guest.
//!
//! Must not know: the purpose of a request.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use ureq::http::{Request, request};

const TIMEOUT: Duration = Duration::from_secs(60);
/// A longer answer is an error.
const ANSWER_BYTES_MAX: u64 = 1 << 30;

/// The `Authorization` header of the user guest, whose password is `guest`.
pub const GUEST: &str = "Basic Z3Vlc3Q6Z3Vlc3Q=";

/// Sends one request such as `PUT /v1/users/ann`, with a JSON body.
///
/// # Errors
/// The connection failed, or the status is not a success.
pub fn call(address: Option<SocketAddr>, request: &str, body: &str) -> io::Result<()> {
    fetch(address, request, body).map(drop)
}

/// Like [`call`], and returns the body of the answer.
pub fn fetch(address: Option<SocketAddr>, request: &str, body: &str) -> io::Result<String> {
    let address = address.ok_or(io::ErrorKind::NotConnected)?;
    let (method, path) = request.split_once(' ').ok_or(io::ErrorKind::InvalidInput)?;
    let head = Request::builder().method(method).uri(format!("http://{address}{path}"));
    exchange(head.header("Authorization", GUEST).header("Content-Type", "application/json"), body)
}

/// Reads a page that needs no login.
pub fn page(address: SocketAddr, path: &str) -> io::Result<String> {
    exchange(Request::get(format!("http://{address}{path}")), "")
}

/// Every request has a new connection, because the rigs kill brokers and probe their listeners.
fn exchange(head: request::Builder, body: &str) -> io::Result<String> {
    let request = head.body(body).map_err(io::Error::other)?;
    let line = format!("{} {}", request.method(), request.uri());
    let failed = |error: ureq::Error| io::Error::other(format!("{line}: {error}"));
    let config = ureq::Agent::config_builder().proxy(None).max_redirects(0).http_status_as_error(false);
    let mut answer = config.timeout_global(Some(TIMEOUT)).build().new_agent().run(request).map_err(failed)?;
    let text = answer.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_to_string().map_err(failed)?;
    match answer.status() {
        status if status.is_success() => Ok(text),
        status => Err(io::Error::other(format!("{line}: {status}: {text}"))),
    }
}

/// Sums the samples of a Prometheus page that begin with `series`. Returns `None` without such a sample.
pub fn metric_sum(page: &str, series: &str) -> Option<f64> {
    let samples = page.lines().filter(|line| line.starts_with(series));
    samples.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).reduce(|sum: f64, value| sum + value)
}

/// Creates a user with every permission in the default vhost. The password equals the name.
pub fn add_user(address: Option<SocketAddr>, name: &str) -> io::Result<()> {
    call(address, &format!("PUT /v1/users/{name}"), &format!(r#"{{"password":"{name}"}}"#))?;
    call(address, &format!("PUT /v1/permissions/{name}"), r#"{"configure":".*","write":".*","read":".*"}"#)
}
