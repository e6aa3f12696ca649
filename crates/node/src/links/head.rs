// SPDX-License-Identifier: Apache-2.0
//! The listener for other sites, as a row of the table of heads.
//!
//! The listener thereby has a head's TLS, logins, limits before the login, and quotas.
//! Must not know: the protocol between sites.

use super::PROTOCOL;
use crate::net::accept::{self, Shared};
use crate::net::listener::Bound;
use contract::settings::Values;
use contract::{Head, NodeInfo, Peer, Protocol};
use service_links::{End, Site};
use std::sync::Arc;

/// Opens the accepting end of each link that another site dials.
#[derive(Clone)]
pub struct Sites(Site);

impl Head for Sites {
    const PROTOCOL: &'static Protocol = PROTOCOL;
    type Stream = End;

    /// Only [`serve`] knows the master key's fingerprint.
    fn new(_values: &Values, node: &NodeInfo) -> Sites {
        Sites(super::site::identify(node))
    }

    /// No live setting concerns links, and a new head would lack the fingerprint.
    fn reconfigure(&mut self, _values: &Values, _node: &NodeInfo) {}

    fn open(&self, peer: &Peer) -> End {
        End::accept(peer, self.0.clone())
    }
}

/// The [`accept::Serve`] of [`Sites`].
pub fn serve(_values: &Values, listeners: Vec<Bound>, shared: &Arc<Shared>) {
    accept::spawn(&Sites(super::site::describe(shared)), listeners, shared);
}
