// SPDX-License-Identifier: Apache-2.0
//! Carries the connections and the clean sessions through a planned move, so that no will fires.
//!
//! Owns: which fields move. Must not know: how the state travels.

use super::lifecycle::Online;
use super::pairs::Key;
use super::presence::Events;
use super::store::MovedStore;
use super::system::NamespaceStats;
use super::{Request, Sessions};
use borsh::{BorshDeserialize, BorshSerialize};
use kernel::api::live_state::Arrival;
use model::{ConnectionId, NamespaceId};
use std::collections::BTreeMap;

#[derive(BorshSerialize, BorshDeserialize)]
pub(super) struct Moved {
    store: MovedStore,
    online: BTreeMap<Key, Online>,
    arrivals: BTreeMap<Key, Request>,
    connections: BTreeMap<ConnectionId, Key>,
    stats: BTreeMap<NamespaceId, NamespaceStats>,
    events: Events,
}

impl Sessions {
    pub(super) fn capture(&self) -> Moved {
        let Sessions {
            store,
            online,
            arrivals,
            connections,
            stats,
            events,
            // A bucket is never full.
            full_disk: _,
            // The first access tables start a sweep.
            access: _,
            withheld: _,
            has_seen_rights: _,
            // The next owner's start repeats every rest.
            suspended: _,
            // These fields belong to one decision.
            decision: _,
            decision_bytes: _,
            sequels: _,
            chain_index: _,
            capacity: _,
            // Each node has its own clocks and settings.
            now: _,
            jump_guard: _,
            expiry_hold_ms: _,
            held: _,
            shares_client_ids: _,
            queue_settings: _,
            settings: _,
        } = self;
        let online = online.clone();
        let arrivals = arrivals.clone();
        let connections = connections.clone();
        Moved { store: store.hand_over(), online, arrivals, connections, stats: stats.clone(), events: events.clone() }
    }

    pub(super) fn restore(&mut self, arrival: Arrival, moved: Moved) {
        let Moved { store, online, arrivals, connections, stats, events } = moved;
        self.store.take_over(store);
        (self.online, self.arrivals, self.connections) = (online, arrivals, connections);
        (self.stats, self.events, self.now) = (stats, events, arrival.now);
    }
}
