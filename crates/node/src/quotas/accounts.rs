// SPDX-License-Identifier: Apache-2.0
//! The usage of each quota, which all clients under that quota share.
//!
//! An account outlives its connections until its rate is full again, so reconnecting clears no debt. The amount is
//! part of an account's key, so a changed quota starts without debt.
//! Bound: a sweep keeps at most `ORPHANS_MAX` accounts of client ids and addresses without a connection, and forgives
//! the rest. Only operators create users and namespaces, so their debts always stay.

use super::rate::Rate;
use super::rate_control::RateControl;
use super::reports::{Name, Report, Reports};
use cluster::shares;
use kernel::auth::quotas::{Allowance, Amount, Measure, Party, Subject};
use model::NodeId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// An idle client saves one second of its rate.
const BURST_US: u64 = 1_000_000;
/// Clients choose their ids, so a default quota lets them open any number of accounts.
const ORPHANS_MAX: usize = 4096;

pub struct QuotaAccount {
    pub measure: Measure,
    pub amount: f64,
    pub rate: Rate,
    /// The open connections or channels, if the measure is no rate.
    pub open_count: AtomicU64,
    /// The same count on the other nodes, as of their last reports.
    open_elsewhere: AtomicU64,
    /// The bits of the rate that this node grants in the present round.
    limit: AtomicU64,
    /// The work of the present round, as time at the limit.
    spent_ns: AtomicU64,
    has_waited: AtomicBool,
    /// The account was throttled or above its guarantee in the last round.
    is_pressing: AtomicBool,
    pub(super) name: Name,
    pub(super) control: Mutex<RateControl>,
}

impl QuotaAccount {
    /// Charges units of a rate, and returns their turn: from the end of the earlier debt to the end of the new debt.
    pub fn charge(&self, now_us: u64, units: f64) -> Range<u64> {
        let seconds = units / self.limit();
        let paid_at_us = self.rate.charge(now_us, seconds, BURST_US);
        self.spent_ns.fetch_add((seconds * 1e9) as u64, Relaxed);
        if paid_at_us > now_us {
            self.has_waited.store(true, Relaxed);
        }
        paid_at_us.saturating_sub((seconds * 1e6) as u64)..paid_at_us
    }

    /// The open connections or channels on all nodes.
    pub fn open_everywhere(&self) -> u64 {
        self.open_count.load(Relaxed).saturating_add(self.open_elsewhere.load(Relaxed))
    }

    /// True if the quota itself, or the account's own burst, may explain a slow publish.
    pub fn is_pressing(&self) -> bool {
        self.is_pressing.load(Relaxed) || self.has_waited.load(Relaxed)
    }

    pub fn limit(&self) -> f64 {
        f64::from_bits(self.limit.load(Relaxed))
    }

    pub fn set_limit(&self, limit: f64, is_pressing: bool) {
        self.limit.store(limit.to_bits(), Relaxed);
        self.is_pressing.store(is_pressing, Relaxed);
    }

    /// Adds a wait that pays for earlier work of the cluster.
    pub fn add_debt(&self, now_us: u64, seconds: f64) {
        self.rate.charge(now_us, seconds, BURST_US);
    }

    /// Ends a round. Returns its work in seconds at the limit, and whether a client had to wait.
    pub fn take_round(&self) -> (f64, bool) {
        (self.spent_ns.swap(0, Relaxed) as f64 / 1e9, self.has_waited.swap(false, Relaxed))
    }
}

#[derive(Default)]
pub struct Accounts(Mutex<Table>);

#[derive(Default)]
struct Table {
    accounts: HashMap<Arc<Allowance>, Arc<QuotaAccount>>,
    reports: Reports,
    /// The size that triggers the next sweep. Doubling keeps the amortized cost constant.
    sweep_at: usize,
}

impl Accounts {
    pub fn open(&self, now_us: u64, allowance: Allowance) -> Arc<QuotaAccount> {
        let mut table = self.0.lock();
        if table.accounts.len() >= table.sweep_at {
            table.sweep(now_us);
        }
        if let Some(account) = table.accounts.get(&allowance) {
            return account.clone();
        }
        let name = Name::new(&allowance.applies_to, allowance.measure, allowance.amount);
        let amount = allowance.amount.get();
        let share = shares::share(&table.reports.demands(&name));
        let account = Arc::new(QuotaAccount {
            measure: allowance.measure,
            amount,
            rate: Rate::default(),
            open_count: AtomicU64::new(0),
            open_elsewhere: table.reports.open_count(&name).into(),
            limit: (amount * share).to_bits().into(),
            spent_ns: AtomicU64::new(0),
            has_waited: AtomicBool::new(false),
            is_pressing: AtomicBool::new(false),
            name,
            control: RateControl::with_share(share).into(),
        });
        table.accounts.insert(Arc::new(allowance), account.clone());
        account
    }

    pub fn all(&self) -> Vec<(Arc<Allowance>, Arc<QuotaAccount>)> {
        self.0.lock().accounts.iter().map(|(allowance, account)| (allowance.clone(), account.clone())).collect()
    }

    /// The connections on other nodes of a user or a namespace whose quota is `limit`.
    pub fn connections_elsewhere(&self, party: Party, name: &str, limit: u64) -> u64 {
        let name = Name::new(&Subject::named(party, name), Measure::Connections, Amount::of(limit as f64));
        self.0.lock().reports.open_count(&name)
    }

    pub fn hear(&self, from: NodeId, report: Report) {
        let mut table = self.0.lock();
        table.reports.hear(from, report);
        table.count_elsewhere();
    }

    /// See [`Reports::take`].
    pub fn take_reports(&self, counts: impl Fn(NodeId) -> bool) -> Reports {
        let mut table = self.0.lock();
        let reports = table.reports.take(counts);
        table.count_elsewhere();
        reports
    }
}

impl Table {
    fn count_elsewhere(&self) {
        for account in self.accounts.values().filter(|account| !account.measure.is_rate()) {
            account.open_elsewhere.store(self.reports.open_count(&account.name), Relaxed);
        }
    }

    fn sweep(&mut self, now_us: u64) {
        let mut places = 0..ORPHANS_MAX;
        self.accounts.retain(|allowance, account| {
            let is_named = matches!(allowance.applies_to.parts(), [(Party::User | Party::Namespace, _)]);
            let is_in_debt = account.rate.paid_at_us() + BURST_US > now_us;
            Arc::strong_count(account) > 1 || (is_in_debt && (is_named || places.next().is_some()))
        });
        self.sweep_at = 2 * self.accounts.len() + 64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invented_client_ids_leave_a_bounded_number_of_accounts_and_every_debt_of_a_user() {
        let accounts = Accounts::default();
        let open = |party, name: usize| {
            let applies_to = Subject::named(party, &name.to_string());
            accounts.open(
                0,
                Allowance {
                    subject: applies_to.clone(),
                    applies_to,
                    measure: Measure::BytesIn,
                    amount: Amount::of(1.0),
                },
            )
        };
        (0..20).for_each(|user| _ = open(Party::User, user).charge(0, 1e6));
        for number in 0..4 * ORPHANS_MAX {
            open(Party::ClientId, number).charge(0, 1e6);
        }
        assert!(accounts.0.lock().accounts.len() <= 2 * (ORPHANS_MAX + 20) + 64);
        assert!((0..20).all(|user| open(Party::User, user).rate.paid_at_us() > 0));
    }
}
