// SPDX-License-Identifier: Apache-2.0
//! `polylog ready` probes the local node, for health checks in images that contain only this binary.
//!
//! Owns: one `/readyz` request. Must not know: the conditions for readiness.

use crate::outcome::CommandError;
use crate::remote::http::{Address, Http, Request};
use crate::terminal::output::Output;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(9);

/// Prints the phase of the node that has bound `http`.
///
/// # Errors
/// The node is not ready or does not respond. The exit code is always 1, as container runtimes expect.
pub fn run(http: SocketAddr) -> Result<(), CommandError> {
    let address = Address::from(SocketAddr::new(here(http.ip().to_canonical()), http.port()));
    let answer = Http::plain(address.clone(), WAIT_MAX).ask(&Request::get("/readyz"), None).map_err(|error| {
        CommandError::failed(format!("no response from {address}/readyz: {}. Is the broker running?", error.into_io()))
    })?;
    let phase = String::from_utf8_lossy(&answer.body);
    match answer.status {
        200 => {
            let mut output = Output::new(false);
            output.text(&phase)?;
            output.flush()
        }
        503 => Err(CommandError::failed(format!("not ready: {phase}"))),
        _ => Err(CommandError::failed(format!("the server at {address}/readyz is not Polylog"))),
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
