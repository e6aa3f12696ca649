// SPDX-License-Identifier: Apache-2.0
//! Opens the listeners of every protocol in the table of heads.
//!
//! Owns: the limits that all listeners share.

use crate::heads::TABLE;
use contract::memory::Budget;
use contract::{NodeInfo, Protocol};
use node::access::connection_limits::Counts;
use node::net::accept::{self, Shared};
use node::net::admission::{self, Admission};
use node::net::linger;
use node::net::listener::{Bound, Endpoint};
use node::net::proxy;
use node::net::request_memory::RequestMemory;
use node::settings::{Grants, Loaded, Settings};
use node::{Node, budget};
use ops::api::shapes::ListenerShape;
use ops::metrics::Limits;
use s3::Store;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};

/// File descriptors reserved for everything except client connections.
const OTHER_FILES: u64 = 512;

/// The listeners of one protocol.
pub struct Listening {
    pub protocol: &'static Protocol,
    pub endpoints: Vec<Arc<Endpoint>>,
    /// The reason why an optional default listener is missing.
    pub skipped: Option<String>,
}

impl Listening {
    pub fn shapes(&self) -> impl Iterator<Item = ListenerShape> {
        self.endpoints.iter().map(|endpoint| ListenerShape {
            name: endpoint.name.to_string(),
            protocol: self.protocol.name.to_owned(),
            address: endpoint.address.to_string(),
            advertised: endpoint.advertised(),
            tls: endpoint.tls.as_ref().is_some_and(|offer| !offer.allows_plaintext()),
        })
    }
}

/// The memory and the sockets that the machine has for connections.
pub struct ConnectionCapacity {
    limits: Limits,
    sockets_max: u64,
    open_files_max: u64,
}

impl ConnectionCapacity {
    /// Fits the settings' limits on connections into this room.
    pub fn counts(&self, settings: &Settings) -> Counts {
        let counts = budget::connections(settings, &self.limits, self.sockets_max);
        if settings.connections_max.is_some_and(|wanted| wanted > counts.total as u64) {
            tracing::warn!(
                connections_max = counts.total,
                open_files_max = self.open_files_max,
                "lowered the connection limit to fit the open-file limit"
            );
        }
        counts
    }
}

/// Sets up the memory budgets of all listeners, and the connection limits, which follow the live settings.
pub fn share(
    node: &Arc<Node>,
    loaded: &Loaded,
    info: NodeInfo,
    sessions: Budget,
    limits: Limits,
    open_files_max: u64,
) -> Arc<Shared> {
    let settings = &loaded.settings;
    // HTTP has up to three addresses.
    let proxies = loaded.listeners.iter().map(|listener| &listener.proxies).chain([&loaded.http_proxies; 3]);
    let proxied_count = proxies.filter(|proxies| !proxies.networks.is_empty()).count();
    // A flood of clients must not take the sockets that the log needs.
    let store_count = u64::from(!settings.bucket_url.is_empty())
        + u64::from(!settings.cluster_peers.is_empty())
        + loaded.log_addresses.len() as u64;
    let other_files = OTHER_FILES + store_count * Store::connections_max();
    let spare_files = (admission::SPARE_COUNT + linger::SOCKETS_MAX + proxied_count * proxy::WAITING_MAX) as u64;
    let egress_files = (open_files_max / 16).min(node::egress::SOCKETS_MAX as u64);
    let sockets_max = open_files_max.saturating_sub(other_files + spare_files + egress_files).max(16);
    let shared = Arc::new(Shared {
        node: node.clone(),
        admission: Admission::new(Counts::default()),
        sessions,
        memory: RequestMemory::new(limits.request_bytes_max, node.metrics.clone()),
        info,
        // No shares: a socket without a permit only closes sooner.
        lingering: Semaphore::new(linger::SOCKETS_MAX),
        stop: watch::Sender::new(false),
    });
    super::live::follow(&shared, ConnectionCapacity { limits, sockets_max, open_files_max });
    node.runtime.spawn(accept::reclaim(shared.clone()));
    shared
}

/// Binds all listeners without accepting, so a taken port stops the start before any client is served.
///
/// # Errors
/// A required listener cannot be opened. Another broker on an optional default port only causes a warning.
pub fn bind_all(loaded: &Loaded) -> Result<(Vec<Listening>, Vec<Vec<Bound>>), String> {
    loaded.heads.protocols().map(|protocol| bind(protocol, loaded)).collect()
}

/// Starts to serve the sockets from [`bind_all`].
pub fn accept(loaded: &Loaded, sockets: Vec<Vec<Bound>>, shared: &Arc<Shared>) {
    for (row, sockets) in TABLE.iter().zip(sockets) {
        // Registering makes the protocol's series appear before its first client.
        shared.node.metrics.protocol(row.head.protocol.name);
        (row.serve)(&loaded.values, sockets, shared);
    }
}

fn bind(protocol: &'static Protocol, loaded: &Loaded) -> Result<(Listening, Vec<Bound>), String> {
    let mut sockets = Vec::new();
    let mut skipped = None;
    for listener in loaded.listeners_of(protocol.name) {
        let mut listener = listener.clone();
        if protocol.name == crate::heads::SQL_LINK {
            listener.login.grants = Grants::Admitted;
        }
        listener.login.prefers_distinguished_name = protocol.name == crate::heads::WITH_DISTINGUISHED_NAMES;
        listener.login.skips_leases = protocol.name == crate::heads::WITHOUT_OWNED_OBJECTS;
        match Bound::bind(protocol, &listener) {
            Ok(bound) => sockets.push(bound),
            Err(why) if listener.is_wanted => return Err(why),
            Err(why) => {
                let key =
                    if listener.name == "default" { "bind".to_owned() } else { format!("{}_bind", listener.name) };
                let flag = protocol.setting(&key).and_then(|setting| setting.flag);
                let setting = flag.map_or_else(|| format!("{}.{key}", protocol.name), |(flag, _)| format!("--{flag}"));
                let why = format!("{why}; set {setting} to another address, or to off");
                tracing::warn!("{} clients are not served: {why}", protocol.title);
                skipped = Some(why);
            }
        }
    }
    let endpoints: Vec<_> = sockets.iter().map(|bound| bound.endpoint.clone()).collect();
    endpoints.iter().for_each(|endpoint| warn_of_clear_text(endpoint));
    Ok((Listening { protocol, endpoints, skipped }, sockets))
}

fn warn_of_clear_text(endpoint: &Endpoint) {
    let is_loopback = endpoint.address.ip().to_canonical().is_loopback();
    if !is_loopback && endpoint.tls.as_ref().is_none_or(|tls| tls.allows_plaintext()) {
        tracing::warn!(
            listener = %endpoint.name,
            address = %endpoint.address,
            "{} accepts clients without TLS beyond loopback: secrets and messages cross the network in clear text",
            endpoint.protocol.title,
        );
    }
}
