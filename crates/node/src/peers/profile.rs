// SPDX-License-Identifier: Apache-2.0
//! Describes this process to its peers: addresses, zone, and the marks by which a restart finds its earlier id.
//!
//! Must not know: how the description reaches the peers.

use crate::process::machine;
use crate::settings::Settings;
use crate::upgrade::own_versions;
use cluster::members::{Listener, Profile};
use contract::settings::read_host;
use model::nodes::Advertised;
use std::net::{IpAddr, SocketAddr, UdpSocket};

/// Fills in everything except the incarnation and the fingerprint. `inner` is the bound cluster port.
pub fn describe(settings: &Settings, inner: SocketAddr, http: SocketAddr, listeners: &[Advertised]) -> Profile {
    // The settings admit only a valid host or the empty text.
    let (host, port) = read_host(&settings.cluster_advertise).unwrap_or_else(|_| (inner.ip().to_string(), None));
    let inner_host = or_for_wildcard(&host, outward_host);
    // Clients on other machines can reach a wildcard listener even if the cluster port listens on loopback.
    let is_local = inner_host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let reachable = |host: &str| or_for_wildcard(host, || if is_local { outward_host() } else { inner_host.clone() });
    let listeners = listeners.iter().map(|listener| Listener {
        protocol: listener.protocol.to_string(),
        name: listener.listener.to_string(),
        host: reachable(&listener.host),
        port: listener.port,
    });
    let directory = std::path::absolute(&settings.data_dir).unwrap_or_else(|_| settings.data_dir.clone());
    let versions = own_versions(settings);
    Profile {
        link_version: versions.link,
        format_max: versions.format.0,
        shards_max: crate::shards::budgets::shards_max(crate::budget::divide(settings).limits.total_bytes_max),
        zone: settings.node_zone.clone(),
        pool: settings.node_pool.clone(),
        capacity: settings.node_capacity as u32,
        home: format!("{}:{}", host_name(), directory.display()),
        lock: machine::lock_name(&directory).unwrap_or_default(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        address: address(&inner_host, port.unwrap_or(inner.port())),
        http: address(&reachable(&http.ip().to_string()), http.port()),
        listeners: listeners.collect(),
        ..Profile::default()
    }
}

fn or_for_wildcard(host: &str, replacement: impl FnOnce() -> String) -> String {
    if host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) { replacement() } else { host.to_owned() }
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The source address of the default route, or else the host's name. Connecting a UDP socket sends no packet.
fn outward_host() -> String {
    let source = |(any, far): (&str, &str)| {
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect(far).ok()?;
        Some(socket.local_addr().ok()?.ip().to_string())
    };
    let routes = [("0.0.0.0:0", "192.0.2.1:9"), ("[::]:0", "[2001:db8::1]:9")];
    routes.into_iter().find_map(source).unwrap_or_else(host_name)
}
