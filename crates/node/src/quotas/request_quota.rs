// SPDX-License-Identifier: Apache-2.0
//! Charges the commands of an HTTP request to the same accounts as the commands of a connection.
//!
//! Must not know: HTTP. Only bytes and declarations count, so no rate keeps an operator from changing the quotas.
//! Bound: a waiting request holds one of few places, so a debt beyond `WAIT_US_MAX` refuses the request instead.

use super::Usage;
use super::accounts::QuotaAccount;
use super::cost::{self, Cost};
use kernel::auth::Access;
use kernel::auth::quotas::{Client, Measure};
use kernel::{Command, Ctx, Reply};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

const WAIT_US_MAX: u64 = 1_000_000;

/// The accounts of one request's user.
pub struct RequestQuota(Vec<Arc<QuotaAccount>>);

/// A debt that is too long to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Debt {
    pub measure: Measure,
    pub wait_us: u64,
}

impl fmt::Display for Debt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.measure.name();
        let wait_s = self.wait_us.div_ceil(1_000_000);
        write!(f, "the request exceeds the quota {name}; try again in {wait_s} s")
    }
}

impl RequestQuota {
    pub fn open(now_us: u64, usage: &Usage, access: &Access, ctx: &Ctx) -> RequestQuota {
        let Some(user) = ctx.user().filter(|_| !access.quotas.is_empty()) else { return RequestQuota(Vec::new()) };
        let namespace = access.namespace_name(ctx.namespace).map_or("", |name| name);
        let address = ctx.principal.requester().address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let allowances = access.quotas.allowances(&Client { user, client_id: "", namespace, address });
        RequestQuota(allowances.into_iter().map(|allowance| usage.accounts.open(now_us, allowance)).collect())
    }

    /// Charges the commands, and returns the microseconds that the commands must wait for earlier debts.
    ///
    /// # Errors
    /// The wait would be too long. Nothing was charged.
    pub fn charge<'a>(&self, now_us: u64, ctx: &Ctx, commands: impl Iterator<Item = &'a Command>) -> Result<u64, Debt> {
        if self.0.is_empty() {
            return Ok(0);
        }
        // An operator's requests to coordinators carry no messages.
        let costs: Vec<_> = commands.filter_map(|command| Cost::of(ctx, command, |_| 0).units()).collect();
        let bill = |account: &QuotaAccount| {
            let units = costs.iter().filter(|(measure, _)| *measure == account.measure).map(|(_, units)| *units);
            units.reduce(|sum, units| sum + units)
        };
        let bills = || self.0.iter().filter_map(|account| Some((account, bill(account)?)));
        for (account, _) in bills() {
            let wait_us = account.rate.paid_at_us().saturating_sub(now_us);
            if wait_us > WAIT_US_MAX {
                return Err(Debt { measure: account.measure, wait_us });
            }
        }
        let start_us = bills().map(|(account, units)| account.charge(now_us, units).start).max();
        Ok(start_us.unwrap_or(0).saturating_sub(now_us))
    }

    pub fn track_reply(&self, now_us: u64, reply: &Reply) {
        for account in self.0.iter().filter(|account| account.measure == Measure::BytesOut) {
            account.charge(now_us, cost::fetched_bytes(reply).unwrap_or(0) as f64);
        }
    }
}
