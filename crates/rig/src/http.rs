// SPDX-License-Identifier: Apache-2.0
//! Single HTTP requests to the broker, as the user guest.
//!
//! Must not know: the purpose of a request.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Encodes the head of a request such as `PUT /v1/users/ann`.
pub fn head(request: &str, body_bytes: usize) -> String {
    let login = model::base64::write(b"guest:guest");
    format!(
        "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: Basic {login}\r\n\
         Content-Type: application/json\r\nContent-Length: {body_bytes}\r\n\r\n"
    )
}

/// Sends one request.
///
/// # Errors
/// The connection failed, or the status is not a success.
pub fn call(address: Option<SocketAddr>, request: &str, body: &str) -> io::Result<()> {
    fetch(address, request, body).map(drop)
}

/// Like [`call`], and returns the body of the answer.
pub fn fetch(address: Option<SocketAddr>, request: &str, body: &str) -> io::Result<String> {
    exchange(address.ok_or(io::ErrorKind::NotConnected)?, &(head(request, body.len()) + body))
}

/// Reads a page that needs no login. HTTP/1.0 rules out a chunked answer.
pub fn page(address: SocketAddr, path: &str) -> io::Result<String> {
    exchange(address, &format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n"))
}

fn exchange(address: SocketAddr, request: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1).is_some_and(|status| status.starts_with('2')) => Ok(body.into()),
        _ => Err(io::Error::other(format!("{}: {answer}", request.lines().next().unwrap_or_default()))),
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
