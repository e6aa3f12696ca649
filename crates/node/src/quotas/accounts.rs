// SPDX-License-Identifier: Apache-2.0
//! The usage of each quota, which all clients under that quota share.
//!
//! An account outlives its connections until its rate is full again, so reconnecting clears no debt. The amount is
//! part of an account's key, so a changed quota starts without debt.
//! Bound: a sweep keeps at most `ORPHANS_MAX` accounts of client ids and addresses without a connection, and forgives
//! the rest. Only operators create users and namespaces, so their debts always stay.

use super::rate::Rate;
use kernel::auth::quotas::{Allowance, Measure, Party};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// An idle client saves one second of its rate.
const BURST_US: u64 = 1_000_000;
/// Clients choose their ids, so a default quota lets them open any number of accounts.
const ORPHANS_MAX: usize = 4096;

pub struct Account {
    pub measure: Measure,
    pub amount: f64,
    pub rate: Rate,
    /// The open connections or channels, if the measure is no rate.
    pub open_count: AtomicU64,
}

impl Account {
    /// Charges units of a rate, and returns their turn: from the end of the earlier debt to the end of the new debt.
    pub fn charge(&self, now_us: u64, units: f64) -> Range<u64> {
        let seconds = units / self.amount;
        let paid_at_us = self.rate.charge(now_us, seconds, BURST_US);
        paid_at_us.saturating_sub((seconds * 1e6) as u64)..paid_at_us
    }
}

#[derive(Default)]
pub struct Accounts(Mutex<Table>);

#[derive(Default)]
struct Table {
    accounts: HashMap<Allowance, Arc<Account>>,
    /// The size that triggers the next sweep. Doubling keeps the amortized cost constant.
    sweep_at: usize,
}

impl Accounts {
    pub fn open(&self, now_us: u64, allowance: Allowance) -> Arc<Account> {
        let mut table = self.0.lock();
        if table.accounts.len() >= table.sweep_at {
            table.sweep(now_us);
        }
        let (measure, amount) = (allowance.measure, allowance.amount.get());
        let new = || Arc::new(Account { measure, amount, rate: Rate::default(), open_count: AtomicU64::new(0) });
        table.accounts.entry(allowance).or_insert_with(new).clone()
    }
}

impl Table {
    fn sweep(&mut self, now_us: u64) {
        let mut places = 0..ORPHANS_MAX;
        self.accounts.retain(|allowance, account| {
            let is_named = matches!(allowance.holder.parts(), [(Party::User | Party::Namespace, _)]);
            let is_in_debt = account.rate.paid_at_us() + BURST_US > now_us;
            Arc::strong_count(account) > 1 || (is_in_debt && (is_named || places.next().is_some()))
        });
        self.sweep_at = 2 * self.accounts.len() + 64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kernel::auth::quotas::{Amount, Subject};

    #[test]
    fn invented_client_ids_leave_a_bounded_number_of_accounts_and_every_debt_of_a_user() {
        let accounts = Accounts::default();
        let open = |party, name: usize| {
            let holder = Subject::named(party, &name.to_string());
            accounts.open(
                0,
                Allowance { subject: holder.clone(), holder, measure: Measure::BytesIn, amount: Amount::of(1.0) },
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
