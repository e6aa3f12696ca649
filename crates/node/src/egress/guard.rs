// SPDX-License-Identifier: Apache-2.0
//! Judges the addresses that users chose.
//!
//! `guest` is an administrator from loopback, and a metadata service hands out the machine's credentials. Without this
//! guard, whoever chooses an address would get those rights.
//!
//! Owns: the classes of addresses. Must not know: HTTP, or the purpose of a request.
//! Invariant: the guard judges the addresses that the system's resolver returns, so a host's spelling does not matter.
//!
//! Source: IANA's registries of special-purpose addresses; RFC 6052 (NAT64), RFC 3056 (6to4).

use super::error::EgressError;
use crate::net::listener::own_ports;
use kernel::auth::Network;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::{Arc, LazyLock};

/// The metadata services of the public clouds, with all link-local addresses.
static METADATA: LazyLock<Vec<Network>> = LazyLock::new(|| {
    table("169.254.0.0/16 100.100.100.200 100.96.0.96 168.63.129.16 192.0.0.192 fe80::/10 fd00:ec2::/32 fd20:ce::254")
});
/// A connection to the unspecified address reaches this machine.
static NO_HOST: LazyLock<Vec<Network>> = LazyLock::new(|| table("0.0.0.0/8 224.0.0.0/4 255.255.255.255 :: ff00::/8"));
static PRIVATE: LazyLock<Vec<Network>> = LazyLock::new(|| {
    table(
        "10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 172.16.0.0/12 192.0.0.0/24 192.0.2.0/24 192.88.99.0/24 192.168.0.0/16 \
         198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 240.0.0.0/4 \
         ::/3 4000::/2 8000::/1 2001::/23 2001:db8::/32 3fff::/20",
    )
});

/// Returns the host and the port of each listener of the cluster's nodes.
pub type Listeners = dyn Fn() -> Vec<(String, u16)> + Send + Sync;

#[derive(Clone)]
pub struct Guard {
    allowed: Arc<[Network]>,
    listeners: Arc<Listeners>,
}

impl Guard {
    /// Admits public addresses and the `allowed` networks.
    pub fn new(allowed: Vec<Network>, listeners: Arc<Listeners>) -> Guard {
        Guard { allowed: allowed.into(), listeners }
    }

    /// Judges one address. The call may block on the names of other nodes.
    ///
    /// # Errors
    /// The node must not connect to the address.
    pub fn check(&self, address: SocketAddr) -> Result<(), EgressError> {
        let ip = unwrapped(address.ip());
        let port = address.port();
        let is_in = |networks: &[Network]| networks.iter().any(|network| network.contains(ip));
        if is_in(&METADATA) {
            Err(EgressError::Metadata(ip))
        } else if is_in(&NO_HOST) {
            Err(EgressError::NoHost(ip))
        } else if self.is_listener(ip, port) {
            Err(EgressError::OwnListener(SocketAddr::new(ip, port)))
        } else if is_in(&PRIVATE) && !is_in(&self.allowed) {
            Err(EgressError::Private(ip))
        } else {
            Ok(())
        }
    }

    /// Resolves a host, and blocks meanwhile.
    ///
    /// # Errors
    /// The host has no address, or the node must not connect to one of its addresses.
    pub fn resolve(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, EgressError> {
        let found = (host, port).to_socket_addrs().map_err(|_| EgressError::Network("the host has no address".into()));
        self.check_all(found?.collect())
    }

    /// One bad address spoils the answer, because the owner of a name also chooses the order of its addresses.
    ///
    /// # Errors
    /// The node must not connect to one of the addresses.
    pub fn check_all(&self, addresses: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, EgressError> {
        addresses.iter().try_for_each(|address| self.check(*address)).map(|()| addresses)
    }

    /// Nodes announce only some of their ports, so every port of any node counts on every node.
    fn is_listener(&self, ip: IpAddr, port: u16) -> bool {
        let listeners = (self.listeners)();
        if !own_ports().contains(&port) && listeners.iter().all(|(_, other)| *other != port) {
            return false;
        }
        let hosts: std::collections::BTreeSet<&str> = listeners.iter().map(|(host, _)| host.as_str()).collect();
        let mut addresses = hosts.into_iter().filter_map(|host| (host, port).to_socket_addrs().ok()).flatten();
        // Only an address of this machine can be bound.
        ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok() || addresses.any(|node| unwrapped(node.ip()) == ip)
    }
}

/// The IPv4 address inside an IPv6 address, or else the address itself.
fn unwrapped(ip: IpAddr) -> IpAddr {
    let IpAddr::V6(outer) = ip else { return ip };
    let inner = |high: u16, low: u16| Ipv4Addr::from_bits(u32::from(high) << 16 | u32::from(low)).into();
    match outer.segments() {
        [0, 0, 0, 0, 0, 0, 0, 0 | 1] => ip,
        [0, 0, 0, 0, 0, 0 | 0xffff, high, low]
        | [0, 0, 0, 0, 0xffff, 0, high, low]
        | [0x64, 0xff9b, 0 | 1, 0, 0, 0, high, low]
        | [0x2002, high, low, ..] => inner(high, low),
        _ => ip,
    }
}

fn table(text: &str) -> Vec<Network> {
    text.split_whitespace().map(|word| word.parse().expect("the tables hold networks")).collect()
}
