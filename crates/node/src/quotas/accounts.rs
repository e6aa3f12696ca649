// SPDX-License-Identifier: Apache-2.0
//! The usage of each quota, which all clients under that quota share.
//!
//! An account outlives its connections until its rate is full again, so reconnecting clears no debt. The amount is
//! part of an account's key, so a changed quota starts without debt.
//! Bound: a sweep keeps at most `ORPHANS_MAX` accounts without a connection, and forgives the rest.

use super::rate::Rate;
use kernel::auth::quotas::{Allowance, Measure};
use parking_lot::Mutex;
use std::collections::HashMap;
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
    /// Charges units of a rate, and returns the time at which the debt ends.
    pub fn charge(&self, now_us: u64, units: f64) -> u64 {
        self.rate.charge(now_us, units / self.amount, BURST_US)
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
        self.accounts.retain(|_, account| {
            Arc::strong_count(account) > 1 || (account.rate.paid_at_us() + BURST_US > now_us && places.next().is_some())
        });
        self.sweep_at = 2 * self.accounts.len() + 64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kernel::auth::quotas::{Amount, Party, Subject};

    #[test]
    fn invented_client_ids_leave_a_bounded_number_of_accounts() {
        let accounts = Accounts::default();
        for number in 0..4 * ORPHANS_MAX {
            let holder = Subject::named(Party::ClientId, &number.to_string());
            accounts.open(0, Allowance { holder, measure: Measure::BytesIn, amount: Amount::of(1.0) }).charge(0, 1e6);
        }
        assert!(accounts.0.lock().accounts.len() <= 2 * ORPHANS_MAX + 64);
    }
}
