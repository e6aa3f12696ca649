// SPDX-License-Identifier: Apache-2.0
//! Lets a shard store the [`SiteTable`] as a coordinator's key-value pairs.
//!
//! A coordinator may read the catalog, and the catalog holds the table. `table.rs` therefore knows no coordinator.

use crate::api::command::Ctx;
use crate::api::coordinator::{Coordinator, Decision, KvPair, Mirroring};
use crate::api::live_state::HandoverState;
use crate::mirror::table::{History, Key, Order, SITES, SiteTable};
use bytes::Bytes;
use model::{Now, RequestId};

/// The memory of a row with one gap, in the coordinator and in the catalog.
const ROW_BYTES: u64 = 640;

impl Coordinator for SiteTable {
    fn which(&self) -> u8 {
        SITES
    }

    /// Each site has its own site status.
    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    /// The shard writes the key-value pairs, so a request changes nothing.
    fn handle(&mut self, _now: Now, ctx: &Ctx, request_id: RequestId, _input: &Bytes) -> Decision {
        Decision { replies: vec![(ctx.connection, request_id, Bytes::new())], ..Decision::default() }
    }

    fn held_bytes(&self) -> u64 {
        (self.orders.size() + self.histories.size()) as u64 * ROW_BYTES
    }

    fn knows(&self, key: &[u8], value: Option<&[u8]>) -> bool {
        match Key::decode(key) {
            Some(Key::Order(_)) => value.is_none_or(|value| Order::decode(value).is_some()),
            Some(Key::History(_)) => value.is_none_or(|value| History::decode(value).is_some()),
            None => false,
        }
    }

    fn apply(&mut self, pair: &KvPair) {
        self.fold(pair);
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.since(&SiteTable::default()).into_iter().for_each(emit);
    }

    fn pair(&self, key: &Bytes) -> Option<Bytes> {
        match Key::decode(key)? {
            Key::Order(scope) => self.orders.get(&scope).map(Order::encode),
            Key::History(id) => self.histories.get(&id).map(History::encode),
        }
    }
}
