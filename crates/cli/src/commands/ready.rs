// SPDX-License-Identifier: Apache-2.0
//! `polylog ready` probes the local node, for health checks in images that contain only this binary.
//!
//! Owns: one `/readyz` request and its response, with `WAIT_MAX` as timeout.
//! Must not know: the conditions for readiness.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// Timeout for each step: connect, send, receive.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The response is a status line, a few headers and one line of text.
const ANSWER_BYTES_MAX: u64 = 16 * 1024;

/// Returns the phase of a ready node.
///
/// # Errors
/// The node is not ready or does not respond.
pub fn ask(http: SocketAddr) -> Result<String, String> {
    let address = SocketAddr::new(here(http.ip().to_canonical()), http.port());
    let wrong = |error: std::io::Error| format!("no response from http://{address}/readyz: {error}");
    let mut stream = TcpStream::connect_timeout(&address, WAIT_MAX).map_err(wrong)?;
    stream.set_read_timeout(Some(WAIT_MAX)).map_err(wrong)?;
    stream.set_write_timeout(Some(WAIT_MAX)).map_err(wrong)?;
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).map_err(wrong)?;
    let mut answer = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut answer).map_err(wrong)?;
    let phase = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body.trim_end());
    match answer.split(' ').nth(1) {
        Some("200") => Ok(phase.to_owned()),
        Some("503") => Err(format!("not ready: {phase}")),
        _ => Err(format!("the server at http://{address}/readyz is not Polylog")),
    }
}

/// Replaces a wildcard address with loopback.
fn here(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    }
}
