// SPDX-License-Identifier: Apache-2.0
//! Carries a cell's orders about roles to the other shards, and collects their confirmations.
//!
//! Owns: the open questions. Must not know: what a shard does before it confirms (`shard/mirror/roles.rs`).
//!
//! Invariant: an order reaches a shard before every partition that is placed later. A question follows every partition
//! that was placed earlier.

use super::PlacementOps;
use crate::api::effect::{Effect, ShardMessage};
use crate::mirror::table::Scope;
use model::{ShardEpoch, ShardId};
use std::collections::BTreeSet;

/// A question whether the shards obey an order.
#[derive(Debug)]
pub(super) struct Question {
    number: u64,
    unconfirmed: BTreeSet<ShardId>,
}

impl PlacementOps<'_> {
    /// Tells every sibling of the scope's present order. Any sibling may get a partition later.
    pub(in crate::shard) fn announce_order(&mut self, scope: Scope) {
        self.placements.questions.remove(&scope);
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
            self.placements.questions.insert(scope, Question { number, unconfirmed });
        }
    }

    pub(in crate::shard) fn awaits_hosts(&self, scope: Scope) -> bool {
        self.placements.questions.contains_key(&scope)
    }

    /// Takes a sibling's confirmation. Returns false for the answer to an earlier question.
    pub(in crate::shard) fn note_obeyed(&mut self, from: ShardId, scope: Scope, asked: (ShardEpoch, u64)) -> bool {
        let epoch = self.journal.epoch();
        let question = self.placements.questions.get_mut(&scope);
        let Some(question) = question.filter(|question| (epoch, question.number) == asked) else { return false };
        question.unconfirmed.remove(&from);
        if question.unconfirmed.is_empty() {
            self.placements.questions.remove(&scope);
        }
        true
    }

    /// Repeats this cell's orders for a sibling that catches up.
    pub(super) fn repeat_orders(&mut self, shard: ShardId) {
        let own = self.journal.config().shard;
        let orders = self.journal.state().sites().orders().filter(|(_, order)| order.cell == own);
        let scopes: Vec<Scope> = orders.map(|(scope, _)| scope).collect();
        scopes.into_iter().for_each(|scope| self.send_order(shard, scope, None));
    }

    pub(super) fn repeat_questions(&mut self, shard: ShardId) {
        let open = self.placements.questions.iter().filter(|(_, question)| question.unconfirmed.contains(&shard));
        let open: Vec<(Scope, u64)> = open.map(|(scope, question)| (*scope, question.number)).collect();
        open.into_iter().for_each(|(scope, number)| self.send_order(shard, scope, Some(number)));
    }

    fn send_order_if_current(&mut self, shard: ShardId, scope: Scope, question: Option<u64>) {
        match self.placements.catch_up.is_current(shard) {
            true => self.send_order(shard, scope, question),
            false => self.placements.catch_up.is_due = true,
        }
    }

    fn send_order(&mut self, shard: ShardId, scope: Scope, question: Option<u64>) {
        let state = self.journal.state();
        let Some(order) = state.sites().order(scope) else { return };
        let message = ShardMessage::Obey { epoch: self.journal.epoch(), scope, order, question };
        // A question must not overtake a `Reconcile`, which also waits for the queues.
        let after = question.map_or(state.topics.last_lsn, |_| state.topics.last_lsn.max(state.queue_names.last_lsn));
        self.journal.emit_after(after, Effect::Send { shard, message });
    }
}
