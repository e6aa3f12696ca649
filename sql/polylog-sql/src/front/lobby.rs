// SPDX-License-Identifier: Apache-2.0
//! The connections that have not logged in yet.
//!
//! Owns: their bound. Must not know: protocols.
//! Invariant: a flood from one address evicts only that address's connections.

use std::collections::BTreeMap;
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
        if self.waiting.len() >= WAITING_MAX {
            let mut counts = BTreeMap::<IpAddr, usize>::new();
            for (address, _) in &self.waiting {
                *counts.entry(*address).or_default() += 1;
            }
            let most = counts.values().max();
            if let Some(oldest) = self.waiting.iter().position(|(address, _)| counts.get(address) == most) {
                self.waiting.remove(oldest);
            }
        }
        let (evict, entry) = oneshot::channel();
        self.waiting.push((address, evict));
        entry
    }
}
