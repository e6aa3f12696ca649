// SPDX-License-Identifier: Apache-2.0
//! The connections between the nodes of a replicated store, and their addresses.

pub mod endpoint;
pub mod message;
pub mod pool;
pub mod replication;
pub mod server;

pub use endpoint::JoinToken;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// The cluster port of an address that names none.
pub const DEFAULT_PORT: u16 = 7071;

/// Reads `host` or `host:port`, and returns `host:port` in the one spelling that members compare.
///
/// # Errors
/// The text says what an address looks like.
pub fn parse_address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let wrong = || format!("{text:?} is no address of a machine: write HOST or HOST:PORT");
    let with_default_port = |ip: IpAddr| SocketAddr::new(ip, DEFAULT_PORT);
    if let Ok(address) = text.parse().or_else(|_| text.trim_matches(['[', ']']).parse().map(with_default_port)) {
        return (address.port() != 0 && !address.ip().is_unspecified()).then(|| address.to_string()).ok_or_else(wrong);
    }
    let (host, port) = text.split_once(':').map_or((text, Ok(DEFAULT_PORT)), |(host, port)| (host, port.parse()));
    let is_plain = host.bytes().all(|letter| letter.is_ascii_alphanumeric() || b"-_.".contains(&letter));
    match port {
        Ok(port @ 1..) if is_plain && (1..=253).contains(&host.len()) => Ok(format!("{}:{port}", host.to_lowercase())),
        _ => Err(wrong()),
    }
}

/// Reads the addresses of the voters, with commas between them.
///
/// # Errors
/// An address is malformed, or there are neither three nor five different addresses.
pub fn parse_peers(text: &str) -> Result<BTreeSet<String>, String> {
    let peers = text.split(',').map(parse_address).collect::<Result<_, _>>()?;
    check_count(&peers).map(|()| peers)
}

pub fn check_count(peers: &BTreeSet<String>) -> Result<(), String> {
    match peers.len() {
        3 | 5 => Ok(()),
        count => Err(format!(
            "three or five different machines must vote, not {count}. Three survive the loss of one machine, and five \
             the loss of two"
        )),
    }
}
