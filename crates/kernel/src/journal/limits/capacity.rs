// SPDX-License-Identifier: Apache-2.0
//! Decides whether the node has memory for another declared object or for more state of a coordinator.
//!
//! Owns: the division of the budget, and the quotas on memory. Must not know: the prices (`limits/footprint.rs`,
//! `tables/account_usage.rs`), or the shares of each bound (`limits/capacity.rs`).
//!
//! | kind | stops when the node uses | and when its coordinator uses |
//! |---|---|---|
//! | stored messages: retained, half, waiting replies | 3/4 of the budget | 3/8 |
//! | the partitions' aborted transactions | | 1/4 |
//! | topics, queues, routed topics, bindings | 15/16 | |
//! | sessions, members, offsets, ledgers, settings | all | 1/2 |
//!
//! Invariants:
//! - Only growth is refused. Recovery, deletion and the use of existing objects work at any level of the budget.
//! - Stored messages leave room for logins and commits, in the budget and in a quota.
//! - A full share in one row leaves other owners room in the last two rows.

use crate::api::account::Payer;
use crate::api::command::Ctx;
use crate::api::error::Full;
use crate::auth::quotas::{Measure, Party};
use crate::auth::{Access, Principal};
use crate::format::v1::entry::Entry;
use crate::journal::Journal;
use crate::limits::capacity::{Bound, Left, Owned, Room};
use crate::limits::footprint::{Footprint, Tally};
use crate::log::partition::Partition;
use crate::tables::account_usage::{HOLDINGS, Holdings, Life, has_payers};
use model::{NamespaceId, PartitionId};
use std::fmt::Display;
use std::sync::Arc;

const SETTING: &str = "memory.declared_bytes_max";

impl Journal {
    /// The memory of this shard's objects, coordinators, group ledgers and partitions' transactions.
    pub(crate) fn declared_bytes(&self) -> u64 {
        let coordinators = self.state.coordinators.values().map(|hosted| hosted.machine.held_bytes());
        let of_partitions = self.state.ledgers.bytes + self.state.transactions.bytes;
        self.tallies().into_iter().map(Tally::bytes).chain(coordinators).sum::<u64>() + of_partitions
    }

    /// Shows this shard's usage to the other shards.
    pub(crate) fn report_declared_bytes(&self) {
        if self.config.shard_count > 1 {
            self.config.declared.report(self.config.shard, self.declared_bytes());
        }
    }

    /// Checks that the objects of the caller's namespace and of `owner` may grow by `more`.
    pub(crate) fn check_room(
        &self,
        ctx: &Ctx,
        object: impl Display,
        owner: Option<&Arc<str>>,
        more: Footprint,
    ) -> Result<(), Full> {
        let payer = Payer { namespace: ctx.namespace, user: owner.cloned() };
        for (party, max, used) in self.quotas(&payer, Measure::Queues) {
            if more.queue_count > 0 && used.queue_count + more.queue_count > max {
                let full = Full::Queues { party, max };
                ctx.refused(object, Measure::Queues.name(), full);
                return Err(full);
            }
        }
        let bytes_max = self.config.declared.bytes_max / 16 * 15;
        let left = Left::ALL.within(self.node_bound(bytes_max), owned(&payer, self.all_tallies()), Full::Memory);
        self.within_quotas(left, &payer).check(&ctx.principal, object, more.bytes)
    }

    /// Narrows `left` to the quotas of declared bytes.
    fn within_quotas(&self, left: Left, payer: &Payer) -> Left {
        let quotas = self.quotas(payer, Measure::DeclaredBytes);
        quotas.fold(left, |left, (party, max, used)| left.within_quota(party, max, max.saturating_sub(used.bytes)))
    }

    /// The room of a caller in a coordinator.
    pub(crate) fn coordinator_room(&self, ctx: &Ctx, which: u8) -> Room {
        // No share or quota may keep an operator from changing users and quotas.
        let room = self.payer_room(has_payers(which).then(|| Payer::of(ctx)).as_ref(), which);
        Room { principal: ctx.principal.clone(), stored: self.check_stored(ctx.namespace).err(), ..room }
    }

    /// The room of a payer in a coordinator.
    pub(crate) fn payer_room(&self, payer: Option<&Payer>, which: u8) -> Room {
        let held_bytes = self.state.coordinators.get(&which).map_or(0, |hosted| hosted.machine.held_bytes());
        self.room(payer, held_bytes, self.state.holdings().and_then(|holdings| holdings.tally(which)))
    }

    /// Charges a partition's lists to the user who begins to write a transaction there.
    pub(crate) fn charge_transactions(&mut self, ctx: &Ctx, id: PartitionId) {
        ctx.user().into_iter().for_each(|user| self.state.charge_transactions(id, user));
    }

    /// Checks that a partition and the caller have memory to remember one more aborted transaction.
    ///
    /// The lists of all partitions may take a quarter of the budget. One partition gets a user's share of that bound.
    pub(crate) fn check_transaction_room(&self, ctx: &Ctx, partition: &Partition) -> Result<(), Full> {
        let payer = Payer::of(ctx);
        let tally = &self.state.transactions.tally;
        let bound =
            Bound { setting: SETTING, bytes_max: self.config.declared.bytes_max / 4, used_bytes: tally.bytes() };
        let own_bytes = partition.transactions.as_ref().map_or(0, |transactions| transactions.charged_bytes);
        let left = Left::ALL.within(bound, Owned { namespace: None, user: Some(own_bytes) }, Full::Memory);
        let left = left.within(bound, owned(&payer, [tally].into_iter()), Full::Memory);
        let left = self.within_quotas(left, &payer);
        let object = format_args!("transactions of topic {}, partition {}", partition.hosted.name, partition.index);
        left.check(&ctx.principal, object, 1)
    }

    /// The room of a payer among the group ledgers.
    pub(crate) fn ledger_room(&self, principal: Principal, payer: Option<&Payer>) -> Room {
        Room { principal, ..self.room(payer, self.state.ledgers.bytes, Some(&self.state.ledgers.tally)) }
    }

    /// Charges a ledger to the user who reads through the ledger.
    pub(crate) fn charge_ledger(&mut self, ctx: &Ctx, id: PartitionId, group: &str) {
        self.state.charge_ledger(id, group, Payer::of(ctx));
    }

    /// Gives a note that the open frame holds its payer.
    pub(crate) fn charge_note(&mut self, which: u8, key: &[u8], payer: &Payer) {
        if let Some(note) = self.state.holdings().and_then(|holdings| holdings.assignment(which, key, payer)) {
            self.log(Entry::Note { which: HOLDINGS, note });
        }
    }

    /// Enters, resizes or ends a piece of a coordinator's volatile state.
    pub(crate) fn charge_volatile(&mut self, which: u8, key: &[u8], bytes: u64, payer: Option<Payer>) {
        let Some(holdings) = self.state.holdings_mut() else { return };
        if bytes == 0 {
            holdings.remove(which, Life::Volatile, key);
            return;
        }
        holdings.put(which, Life::Volatile, key, bytes);
        if let Some(payer) = payer {
            holdings.assign(which, Life::Volatile, key, payer);
        }
    }

    /// The memory and the queues of one owner, or without an owner of the whole namespace.
    ///
    /// The memory includes the other shards' last reports, which exist only under a quota.
    pub(crate) fn footprint(&self, namespace: NamespaceId, owner: Option<&Arc<str>>) -> Footprint {
        let elsewhere = Footprint { bytes: self.declared_bytes_elsewhere(namespace, owner), queue_count: 0 };
        self.all_tallies().map(|tally| tally.of(namespace, owner)).fold(elsewhere, Footprint::plus)
    }

    /// Volatile queues have no record, so their owner keeps their part of the tally.
    pub(crate) fn queue_tally(&mut self) -> &mut Tally {
        &mut self.state.queue_tally
    }

    /// Returns the previous tables.
    pub(crate) fn replace_access(&mut self, access: Arc<Access>) -> Arc<Access> {
        self.state.coordinators.values_mut().for_each(|hosted| hosted.machine.set_access(&access));
        self.tracer.read_targets(&access);
        let before = std::mem::replace(&mut self.state.published_access, access);
        self.read_stored_quotas();
        before
    }

    /// The room in one coordinator, or among the ledgers, which hold `held_bytes` with the sums in `tally`.
    fn room(&self, payer: Option<&Payer>, held_bytes: u64, tally: Option<&Tally>) -> Room {
        let in_node = payer.map_or_else(Owned::default, |payer| owned(payer, self.all_tallies()));
        let owned = payer.map_or_else(Owned::default, |payer| owned(payer, tally.into_iter()));
        let node = self.node_bound(0);
        let left = |node_eighths, own_eighths| {
            let eighth = self.config.declared.bytes_max / 8;
            let own = Bound { bytes_max: eighth * own_eighths, used_bytes: held_bytes, ..node };
            let left = Left::ALL.within(Bound { bytes_max: eighth * node_eighths, ..node }, in_node, Full::Memory);
            left.within(own, owned, Full::Memory)
        };
        let mut room = Room { owned, left: left(8, 4), left_for_messages: left(6, 3), ..Room::default() };
        for (party, max, used) in payer.into_iter().flat_map(|payer| self.quotas(payer, Measure::DeclaredBytes)) {
            let bytes = max.saturating_sub(used.bytes);
            room.left = room.left.within_quota(party, max, bytes);
            room.left_for_messages = room.left_for_messages.within_quota(party, max, bytes.saturating_sub(max / 8));
        }
        room
    }

    /// The quotas of the payer's namespace and user, each with its use.
    fn quotas(&self, payer: &Payer, measure: Measure) -> impl Iterator<Item = (Party, u64, Footprint)> {
        let access = &self.state.published_access;
        let user = payer.user.as_ref();
        let parties = [(Party::Namespace, None), (Party::User, user)];
        parties.into_iter().filter(|_| !access.quotas.is_empty()).filter_map(move |(party, owner)| {
            let name = if party == Party::User { owner } else { access.namespace_name(payer.namespace) };
            Some((party, access.quotas.limit(party, name?, measure)?, self.footprint(payer.namespace, owner)))
        })
    }

    fn node_bound(&self, bytes_max: u64) -> Bound {
        let used_bytes = self.config.declared.bytes_beside(self.config.shard) + self.declared_bytes();
        Bound { setting: SETTING, bytes_max, used_bytes }
    }

    pub(super) fn all_tallies(&self) -> impl Iterator<Item = &Tally> {
        let holdings = self.state.holdings().into_iter().flat_map(Holdings::tallies);
        self.tallies().into_iter().chain([&self.state.ledgers.tally, &self.state.transactions.tally]).chain(holdings)
    }

    fn tallies(&self) -> [&Tally; 3] {
        [&self.state.topics.tally, &self.state.queue_tally, &self.state.routes.tally]
    }
}

fn owned<'a>(payer: &Payer, tallies: impl Iterator<Item = &'a Tally>) -> Owned {
    let mut namespace_bytes = 0;
    let mut user_bytes = 0;
    for tally in tallies {
        namespace_bytes += tally.of(payer.namespace, None).bytes;
        user_bytes += tally.of(payer.namespace, payer.user.as_ref()).bytes;
    }
    Owned { namespace: Some(namespace_bytes), user: payer.user.is_some().then_some(user_bytes) }
}
