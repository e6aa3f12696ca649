// SPDX-License-Identifier: Apache-2.0
//! Admits a link's local user without a login, and puts the link's session behind the driver of connections.
//!
//! Must not know: the session's protocol. Rules with a source see such a session on loopback.

use super::PROTOCOL;
use crate::access::gate::Gate;
use crate::net::accept::Shared;
use crate::net::driver::{Arrival, Driver};
use crate::net::listener::Endpoint;
use contract::login::Refusal;
use contract::{Peer, Session};
use kernel::Ctx;
use secrets::random;
use service_links::definitions::Definition;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

/// The two addresses that the list of connections shows.
#[derive(Clone, Copy)]
pub struct Ends {
    pub local: SocketAddr,
    pub remote: SocketAddr,
}

impl Ends {
    /// A session without a socket of its own.
    pub const INSIDE: Ends = {
        let loopback = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
        Ends { local: loopback, remote: loopback }
    };
}

/// # Errors
/// The local user may not enter the namespace, or has no connection left.
pub fn enter<S: Session>(
    shared: &Shared,
    namespace: &str,
    definition: &Definition,
    ends: Ends,
    open: impl FnOnce(&Peer, Arc<Ctx>) -> S,
) -> Result<Driver<S>, String> {
    let node = &shared.node;
    let loopback = Ipv4Addr::LOCALHOST.into();
    let endpoint = Arc::new(Endpoint::outgoing(PROTOCOL, definition.name.as_str().into()));
    let memory = shared.sessions.open(loopback, PROTOCOL.name);
    let (connection, mailbox) = node.mailboxes.join();
    let mut gate = Gate::new(connection, loopback, endpoint.clone(), memory.clone());
    let ctx = gate.vouch(node, definition.local_user.as_deref(), namespace).map_err(|refusal| {
        node.mailboxes.leave(connection);
        explain(refusal, definition.local_user.as_deref().unwrap_or_default())
    })?;
    let now = node.clock.now();
    let peer = Peer {
        address: ends.remote.ip(),
        port: ends.remote.port(),
        local_port: ends.local.port(),
        is_encrypted: definition.remote.as_ref().is_some_and(|remote| remote.tls.is_some()),
        memory: memory.clone(),
        ..Peer::local(connection, random::seed(), now)
    };
    let arrival = Arrival { endpoint, peer: ends.remote, local: ends.local, since_ms: now.wall_ms, memory };
    let mut driver = Driver::behind(gate, node.clone(), open(&peer, ctx), mailbox, arrival);
    driver.is_tls = peer.is_encrypted;
    Ok(driver)
}

fn explain(refusal: Refusal, user: &str) -> String {
    match refusal {
        Refusal::Credentials => format!("the local user {user:?} does not exist; create the user, or change the link"),
        Refusal::NoAccess => format!("the local user {user:?} has no permission in the namespace; grant one"),
        Refusal::NoSuchNamespace => "the link's namespace does not exist".to_owned(),
        Refusal::UserFull { limit } => format!("the local user {user:?} has reached its {limit} connections"),
        Refusal::NamespaceFull { limit } => format!("the namespace has reached its {limit} connections"),
        Refusal::NodeFull => "the node has no connection or no memory left for the link".to_owned(),
    }
}
