// SPDX-License-Identifier: Apache-2.0
//! Carries a home shard's orders about roles to the other shards, and collects their confirmations.
//!
//! Owns: the open requests for confirmation. Must not know: what a shard does before it confirms
//! (`shard/mirror/roles.rs`).
//!
//! Invariant: an order reaches a shard before every partition that is placed later. A request for confirmation arrives
//! after every partition that was placed earlier.

use super::PlacementOps;
use crate::api::effect::{Effect, ShardMessage};
use crate::mirror::table::Scope;
use model::{ShardEpoch, ShardId};
use std::collections::BTreeSet;

/// An open request that asks the shards to confirm that they have applied an order.
#[derive(Debug)]
pub(super) struct OrderCheck {
    number: u64,
    unconfirmed: BTreeSet<ShardId>,
}

impl PlacementOps<'_> {
    /// Sends the scope's current order to every sibling, even one without a partition, because it may get one later.
    pub(in crate::shard) fn announce_order(&mut self, scope: Scope) {
        self.placements.requests.remove(&scope);
        for shard in self.journal.other_shards() {
            self.send_order_if_current(shard, scope, None);
        }
    }

    /// Asks every sibling with a partition of the namespace to confirm the scope's present order.
    pub(in crate::shard) fn ask_hosts(&mut self, scope: Scope) {
        self.placements.place_count += 1;
        let number = self.placements.place_count;
        let own = self.journal.config().shard;
        let hosts = self.journal.state().topics.catalog.hosts_of(scope.namespace);
        let unconfirmed: BTreeSet<ShardId> = hosts.filter(|shard| *shard != own).collect();
        for shard in &unconfirmed {
            self.send_order_if_current(*shard, scope, Some(number));
        }
        if !unconfirmed.is_empty() {
            self.placements.requests.insert(scope, OrderCheck { number, unconfirmed });
        }
    }

    pub(in crate::shard) fn awaits_hosts(&self, scope: Scope) -> bool {
        self.placements.requests.contains_key(&scope)
    }

    /// Takes a sibling's confirmation. Returns false for the answer to an earlier request.
    pub(in crate::shard) fn track_obeyed(&mut self, from: ShardId, scope: Scope, asked: (ShardEpoch, u64)) -> bool {
        let epoch = self.journal.epoch();
        let request = self.placements.requests.get_mut(&scope);
        let Some(request) = request.filter(|request| (epoch, request.number) == asked) else { return false };
        request.unconfirmed.remove(&from);
        if request.unconfirmed.is_empty() {
            self.placements.requests.remove(&scope);
        }
        true
    }

    /// Repeats this home shard's orders for a sibling that catches up.
    pub(super) fn repeat_orders(&mut self, shard: ShardId) {
        let own = self.journal.config().shard;
        let orders = self.journal.state().sites().orders().filter(|(_, order)| order.home_shard == own);
        let scopes: Vec<Scope> = orders.map(|(scope, _)| scope).collect();
        scopes.into_iter().for_each(|scope| self.send_order(shard, scope, None));
    }

    pub(super) fn repeat_requests(&mut self, shard: ShardId) {
        let open = self.placements.requests.iter().filter(|(_, request)| request.unconfirmed.contains(&shard));
        let open: Vec<(Scope, u64)> = open.map(|(scope, request)| (*scope, request.number)).collect();
        open.into_iter().for_each(|(scope, number)| self.send_order(shard, scope, Some(number)));
    }

    fn send_order_if_current(&mut self, shard: ShardId, scope: Scope, request: Option<u64>) {
        match self.placements.catch_up.is_current(shard) {
            true => self.send_order(shard, scope, request),
            false => self.placements.catch_up.is_due = true,
        }
    }

    fn send_order(&mut self, shard: ShardId, scope: Scope, request: Option<u64>) {
        let state = self.journal.state();
        let Some(order) = state.sites().order(scope) else { return };
        let message = ShardMessage::Obey { epoch: self.journal.epoch(), scope, order, request };
        // A request for confirmation must not overtake a `Reconcile`, or the sibling would confirm before it has all
        // its partitions. So wait for the same frames as `send_placements` does.
        let after = request.map_or(state.topics.last_lsn, |_| state.topics.last_lsn.max(state.queue_names.last_lsn));
        self.journal.emit_after(after, Effect::Send { shard, message });
    }
}
