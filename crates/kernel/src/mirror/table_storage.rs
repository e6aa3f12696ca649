// SPDX-License-Identifier: Apache-2.0
//! Lets a shard store the [`SiteTable`] as key-value pairs.
//!
//! This is separate from `table.rs` to avoid a dependency cycle: coordinators read the catalog, which holds the table.

use crate::api::coordinator::{KvPair, Mirroring, StateStore};
use crate::mirror::table::{History, Key, Order, SITES, SiteTable};
use bytes::Bytes;

/// The memory of a row with one gap, in the store and in the catalog.
const ROW_BYTES: u64 = 640;

impl StateStore for SiteTable {
    fn which(&self) -> u8 {
        SITES
    }

    /// The table is never mirrored, because each site has its own role.
    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::Stays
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

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        match Key::decode(key)? {
            Key::Order(scope) => self.orders.get(&scope).map(Order::encode),
            Key::History(id) => self.histories.get(&id).map(History::encode),
        }
    }
}
