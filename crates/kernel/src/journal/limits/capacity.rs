// SPDX-License-Identifier: Apache-2.0
//! Decides whether the node has memory for another declared object or for more state of a coordinator.
//!
//! Owns: the division of the budget, and the quotas on memory. Must not know: the size of each object
//! (`limits/footprint.rs`, `tables/account_usage.rs`), or the shares of each bound (`limits/capacity.rs`).
//!
//! | kind | stops when the node uses | and when its coordinator uses |
//! |---|---|---|
//! | stored messages: retained, half, waiting replies | 3/4 of the budget | 3/8 |
//! | the partitions' aborted transactions | | 1/4 |
//! | topics, queues, exchanges, bindings | 15/16 | |
//! | sessions, members, offsets, ledgers, settings | all | 1/2 |
//!
//! Invariants:
//! - Only growth is refused. Recovery, deletion and the use of existing objects work at any level of the budget.
//! - Stored messages leave memory for logins and commits, in the budget and in a quota.
//! - An owner that uses its full share of one row still leaves memory for other owners in the last two rows.

use crate::api::account::Account;
use crate::api::command::Ctx;
use crate::api::coordinator::{ShardChange, StateStore};
use crate::api::error::Full;
use crate::auth::quotas::{Measure, Party};
use crate::auth::{Access, Principal};
use crate::format::v1::entry::Entry;
use crate::journal::Journal;
use crate::limits::capacity::{Bound, Capacity, Left, Owned};
use crate::limits::footprint::{Footprint, Tally};
use crate::log::partition::Partition;
use crate::tables::account_usage::{ACCOUNT_USAGE, AccountUsage, Life, has_accounts};
use crate::tables::kept::KEPT_OFFSETS;
use model::{NamespaceId, PartitionId};
use std::fmt::Display;
use std::sync::Arc;

const SETTING: &str = "memory.declared_bytes_max";

impl Journal {
    /// The memory of this shard's objects, coordinators, group ledgers and partitions' transactions.
    pub(crate) fn declared_bytes(&self) -> u64 {
        let stores = self.state.stores.values().map(|hosted| hosted.store().held_bytes());
        let of_partitions = self.state.ledgers.bytes + self.state.transactions.bytes;
        self.tallies().into_iter().map(Tally::bytes).chain(stores).sum::<u64>() + of_partitions
    }

    /// Shows this shard's usage to the other shards.
    pub(crate) fn report_declared_bytes(&self) {
        if self.config.shard_count > 1 {
            self.config.declared.report(self.config.shard, self.declared_bytes());
        }
    }

    /// Checks that the objects of the caller's namespace and of `owner` may grow by `more`.
    pub(crate) fn check_capacity(
        &self,
        ctx: &Ctx,
        object: impl Display,
        owner: Option<&Arc<str>>,
        more: Footprint,
    ) -> Result<(), Full> {
        let account = Account { namespace: ctx.namespace, user: owner.cloned() };
        for (party, max, used) in self.quotas(&account, Measure::Queues) {
            if more.queue_count > 0 && used.queue_count + more.queue_count > max {
                let full = Full::Queues { party, max };
                ctx.refused(object, Measure::Queues.name(), full);
                return Err(full);
            }
        }
        let bytes_max = self.config.declared.bytes_max / 16 * 15;
        let left = Left::ALL.within(self.node_bound(bytes_max), owned(&account, self.all_tallies()), Full::Memory);
        self.within_quotas(left, &account).check(&ctx.principal, object, more.bytes)
    }

    /// True if an account's recoverable topics no longer fit beside the live objects under a quota.
    pub(crate) fn is_recoverable_over_quota(&self, account: &Account) -> bool {
        self.quotas(account, Measure::DeclaredBytes).any(|(party, max, used)| {
            let owner = account.user.as_ref().filter(|_| party == Party::User);
            used.bytes + self.state.topics.recoverable.tally.of(account.namespace, owner).bytes > max
        })
    }

    /// True if this shard's recoverable topics take more than half of its part of the node's unused budget.
    pub(crate) fn is_recoverable_over_budget(&self) -> bool {
        let offset_bytes = self.state.store(KEPT_OFFSETS).map_or(0, StateStore::held_bytes);
        let unused_bytes = self.config.declared.bytes_max.saturating_sub(self.node_bound(0).used_bytes);
        self.state.topics.recoverable.tally.bytes() + offset_bytes
            > unused_bytes / 2 / u64::from(self.config.shard_count)
    }

    /// Narrows `left` to the quotas of declared bytes.
    fn within_quotas(&self, left: Left, account: &Account) -> Left {
        let quotas = self.quotas(account, Measure::DeclaredBytes);
        quotas.fold(left, |left, (party, max, used)| left.within_quota(party, max, max.saturating_sub(used.bytes)))
    }

    /// The capacity of a caller in a coordinator.
    pub(crate) fn coordinator_capacity(&self, ctx: &Ctx, which: u8) -> Capacity {
        // A coordinator without accounts is exempt from shares and quotas. Otherwise a full quota could keep an
        // operator from changing users and quotas.
        let capacity = self.account_capacity(has_accounts(which).then(|| Account::of(ctx)).as_ref(), which);
        Capacity { principal: ctx.principal.clone(), stored: self.check_stored(ctx.namespace).err(), ..capacity }
    }

    /// The capacity of an account in a coordinator.
    pub(crate) fn account_capacity(&self, account: Option<&Account>, which: u8) -> Capacity {
        let held_bytes = self.state.store(which).map_or(0, StateStore::held_bytes);
        self.capacity(
            account,
            held_bytes,
            self.state.account_usage().and_then(|account_usage| account_usage.tally(which)),
        )
    }

    /// Charges a partition's lists of open and aborted transactions to the user who begins to write a transaction
    /// there.
    pub(crate) fn charge_transactions(&mut self, ctx: &Ctx, id: PartitionId) {
        ctx.user().into_iter().for_each(|user| self.state.charge_transactions(id, user));
    }

    /// Checks that a partition and the caller have memory to remember one more aborted transaction.
    ///
    /// The lists of all partitions may take a quarter of the budget. One partition gets a user's share of that bound.
    pub(crate) fn check_transaction_capacity(&self, ctx: &Ctx, partition: &Partition) -> Result<(), Full> {
        let account = Account::of(ctx);
        let tally = &self.state.transactions.tally;
        let bound =
            Bound { setting: SETTING, bytes_max: self.config.declared.bytes_max / 4, used_bytes: tally.bytes() };
        let own_bytes = partition.transactions.as_ref().map_or(0, |transactions| transactions.charged_bytes);
        let left = Left::ALL.within(bound, Owned { namespace: None, user: Some(own_bytes) }, Full::Memory);
        let left = left.within(bound, owned(&account, [tally].into_iter()), Full::Memory);
        let left = self.within_quotas(left, &account);
        let object = format_args!("transactions of topic {}, partition {}", partition.hosted.name, partition.index);
        left.check(&ctx.principal, object, 1)
    }

    /// The capacity of an account among the group ledgers.
    pub(crate) fn ledger_capacity(&self, principal: Principal, account: Option<&Account>) -> Capacity {
        Capacity { principal, ..self.capacity(account, self.state.ledgers.bytes, Some(&self.state.ledgers.tally)) }
    }

    /// Charges a ledger to the user who reads through the ledger.
    pub(crate) fn charge_ledger(&mut self, ctx: &Ctx, id: PartitionId, group: &str) {
        self.state.charge_ledger(id, group, Account::of(ctx));
    }

    /// Charges a key-value pair to an account. The pair must be in the open frame.
    pub(crate) fn charge_pair(&mut self, which: u8, key: &[u8], account: &Account) {
        if let Some(pair) =
            self.state.account_usage().and_then(|account_usage| account_usage.assignment(which, key, account))
        {
            self.log(Entry::KvPair { which: ACCOUNT_USAGE, pair });
        }
    }

    /// Charges `bytes` for one item of a coordinator's volatile state, replacing any earlier charge. 0 removes it.
    pub(crate) fn charge_volatile(&mut self, which: u8, key: &[u8], bytes: u64, account: Option<Account>) {
        let Some(account_usage) = self.state.account_usage_mut() else { return };
        if bytes == 0 {
            account_usage.remove(which, Life::Volatile, key);
            return;
        }
        account_usage.put(which, Life::Volatile, key, bytes);
        if let Some(account) = account {
            account_usage.assign(which, Life::Volatile, key, account);
        }
    }

    /// The memory and the queues of one owner, or without an owner of the whole namespace.
    ///
    /// The memory includes the other shards' last reports, which exist only under a quota.
    pub(crate) fn footprint(&self, namespace: NamespaceId, owner: Option<&Arc<str>>) -> Footprint {
        let elsewhere = Footprint { bytes: self.declared_bytes_elsewhere(namespace, owner), queue_count: 0 };
        self.all_tallies().map(|tally| tally.of(namespace, owner)).fold(elsewhere, Footprint::plus)
    }

    /// The memory tally of queues. Volatile queues are never logged, so `shard/queues/` updates it for them directly.
    pub(crate) fn queue_tally(&mut self) -> &mut Tally {
        &mut self.state.queue_tally
    }

    /// Returns the previous tables.
    pub(crate) fn replace_access(&mut self, access: Arc<Access>) -> Arc<Access> {
        self.notify_coordinators(ShardChange::Access(&access));
        self.tracer.read_targets(&access);
        let before = std::mem::replace(&mut self.state.published_access, access);
        self.read_stored_quotas();
        before
    }

    /// The capacity left in one coordinator, or among the ledgers, which hold `held_bytes` with the sums in `tally`.
    fn capacity(&self, account: Option<&Account>, held_bytes: u64, tally: Option<&Tally>) -> Capacity {
        let in_node = account.map_or_else(Owned::default, |account| owned(account, self.all_tallies()));
        let owned = account.map_or_else(Owned::default, |account| owned(account, tally.into_iter()));
        let node = self.node_bound(0);
        let left = |node_eighths, own_eighths| {
            let eighth = self.config.declared.bytes_max / 8;
            let own = Bound { bytes_max: eighth * own_eighths, used_bytes: held_bytes, ..node };
            let left = Left::ALL.within(Bound { bytes_max: eighth * node_eighths, ..node }, in_node, Full::Memory);
            left.within(own, owned, Full::Memory)
        };
        let mut capacity = Capacity { owned, left: left(8, 4), left_for_messages: left(6, 3), ..Capacity::default() };
        for (party, max, used) in account.into_iter().flat_map(|account| self.quotas(account, Measure::DeclaredBytes)) {
            let bytes = max.saturating_sub(used.bytes);
            capacity.left = capacity.left.within_quota(party, max, bytes);
            capacity.left_for_messages =
                capacity.left_for_messages.within_quota(party, max, bytes.saturating_sub(max / 8));
        }
        capacity
    }

    /// The quotas of the account's namespace and user, each with its use.
    fn quotas(&self, account: &Account, measure: Measure) -> impl Iterator<Item = (Party, u64, Footprint)> {
        let access = &self.state.published_access;
        let user = account.user.as_ref();
        let parties = [(Party::Namespace, None), (Party::User, user)];
        parties.into_iter().filter(|_| !access.quotas.is_empty()).filter_map(move |(party, owner)| {
            let name = if party == Party::User { owner } else { access.namespace_name(account.namespace) };
            Some((party, access.quotas.limit(party, name?, measure)?, self.footprint(account.namespace, owner)))
        })
    }

    fn node_bound(&self, bytes_max: u64) -> Bound {
        let used_bytes = self.config.declared.bytes_beside(self.config.shard) + self.declared_bytes();
        Bound { setting: SETTING, bytes_max, used_bytes }
    }

    pub(super) fn all_tallies(&self) -> impl Iterator<Item = &Tally> {
        let account_usage = self.state.account_usage().into_iter().flat_map(AccountUsage::tallies);
        self.tallies()
            .into_iter()
            .chain([&self.state.ledgers.tally, &self.state.transactions.tally])
            .chain(account_usage)
    }

    fn tallies(&self) -> [&Tally; 3] {
        [&self.state.topics.tally, &self.state.queue_tally, &self.state.routes.tally]
    }
}

fn owned<'a>(account: &Account, tallies: impl Iterator<Item = &'a Tally>) -> Owned {
    let mut namespace_bytes = 0;
    let mut user_bytes = 0;
    for tally in tallies {
        namespace_bytes += tally.of(account.namespace, None).bytes;
        user_bytes += tally.of(account.namespace, account.user.as_ref()).bytes;
    }
    Owned { namespace: Some(namespace_bytes), user: account.user.is_some().then_some(user_bytes) }
}
