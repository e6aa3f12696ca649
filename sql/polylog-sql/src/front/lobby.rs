// SPDX-License-Identifier: Apache-2.0
//! The connections that have not logged in yet.
//!
//! Owns: their bound. Must not know: protocols.
//! Invariant: a flood from one address evicts only that address's connections.

use model::shares::largest_owner;
use std::net::IpAddr;
use tokio::sync::oneshot;

/// A further connection evicts the oldest connection of the address with the most connections.
const WAITING_MAX: usize = 256;

#[derive(Default)]
pub struct Lobby {
    /// The oldest connection comes first.
    waiting: Vec<(IpAddr, oneshot::Sender<()>)>,
}

impl Lobby {
    /// The ticket completes at an eviction. Dropping the ticket leaves the lobby.
    pub fn enter(&mut self, address: IpAddr) -> oneshot::Receiver<()> {
        self.waiting.retain(|(_, evict)| !evict.is_closed());
        if self.waiting.len() >= WAITING_MAX
            && let Some((largest, _)) = largest_owner(self.waiting.iter().map(|(address, _)| (*address, 1)))
            && let Some(oldest) = self.waiting.iter().position(|(address, _)| *address == largest)
        {
            self.waiting.remove(oldest);
        }
        let (evict, entry) = oneshot::channel();
        self.waiting.push((address, evict));
        entry
    }
}
