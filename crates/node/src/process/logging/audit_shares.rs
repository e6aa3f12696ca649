// SPDX-License-Identifier: Apache-2.0
//! Keeps one client from pushing the entries of other clients out of the audit log.
//!
//! The log drops its oldest entries at its size limit, whoever made them, so the shares apply to the bytes that enter.
//! The entries of a day may take a 32nd of the log, and an owner gets its share of that part ([`model::shares`]).
//! Refusals have a second such part, whose owners are addresses: a failed login can claim any user's name.
//!
//! Must not know: what becomes of an event beyond its owner's share.

use contract::memory::network;
use model::shares::{Share, SharedLimit, Usage};
use ops::admin::audit::AuditEntry;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Clients need at least this many days to fill the log with either part.
const DAYS_MIN: u64 = 32;
const MINUTES_A_DAY: u64 = 24 * 60;
/// Each user can always make about 40 entries, so several greedy users cannot hide the changes of another user.
const USER_BYTES_MIN: u64 = 16 * 1024;

pub(super) struct AuditShares {
    daily_bytes_max: SharedLimit,
    by_user: RecentBytes<Option<String>>,
    refusals: RecentBytes<Option<IpAddr>>,
}

/// The bytes that each owner has written in about the last day. Only an accepted entry adds an owner.
struct RecentBytes<T> {
    by_owner: BTreeMap<T, u64>,
    total: u64,
}

impl AuditShares {
    pub const fn new(log_bytes_max: u64) -> AuditShares {
        AuditShares {
            daily_bytes_max: SharedLimit::new(log_bytes_max / DAYS_MIN),
            by_user: RecentBytes { by_owner: BTreeMap::new(), total: 0 },
            refusals: RecentBytes { by_owner: BTreeMap::new(), total: 0 },
        }
    }

    /// Charges an entry of this size to its owner. False if the entry exceeds that owner's share.
    pub fn take(&mut self, entry: &AuditEntry, bytes: u64) -> bool {
        let fits = |usage| self.daily_bytes_max.fits(Share::USER, usage, bytes);
        if entry.kind == "refusal" {
            let address = entry.address.as_ref().and_then(|text| text.parse().ok()).map(network);
            return self.refusals.add_if(address, bytes, fits);
        }
        entry.user.as_deref() == Some(ops::admin::OPERATOR)
            || self.by_user.add_if(entry.user.clone(), bytes, |usage| usage.own < USER_BYTES_MIN || fits(usage))
    }

    pub fn end_minute(&mut self) {
        self.by_user.decay();
        self.refusals.decay();
    }
}

impl<T: Ord> RecentBytes<T> {
    fn add_if(&mut self, owner: T, bytes: u64, fits: impl Fn(Usage) -> bool) -> bool {
        let fits = fits(Usage { total: self.total, own: self.by_owner.get(&owner).copied().unwrap_or(0) });
        if fits {
            *self.by_owner.entry(owner).or_default() += bytes;
            self.total += bytes;
        }
        fits
    }

    /// An owner at its share regains that share in the course of a day.
    fn decay(&mut self) {
        self.by_owner.retain(|_, bytes| {
            *bytes -= bytes.div_ceil(MINUTES_A_DAY);
            *bytes > 0
        });
        self.total = self.by_owner.values().sum();
    }
}
