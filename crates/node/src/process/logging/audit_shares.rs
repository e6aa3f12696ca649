// SPDX-License-Identifier: Apache-2.0
//! Keeps one client from pushing the entries of other clients out of the audit log.
//!
//! The log drops its oldest entries at its size limit, whoever made them, so the shares apply to the bytes that enter.
//! The entries of a day may take a 32nd of the log, and an owner gets its share of that part ([`model::shares`]).
//! Refusals have a second such part, whose owners are addresses: a failed login can claim any user's name.
//! The memory of the entries that wait for storage, as on a full disk, has the same two parts and the same owners.
//!
//! Must not know: what becomes of an event beyond its owner's share.

use contract::memory::network;
use model::shares::{Share, SharedLimit, UsageByOwner};
use ops::admin::audit::AuditEntry;
use std::net::IpAddr;

/// Clients need at least this many days to fill the log with either part.
const DAYS_MIN: u64 = 32;
const MINUTES_A_DAY: u64 = 24 * 60;
/// Each user can always make about 40 entries, so several greedy users cannot hide the changes of another user.
const USER_BYTES_MIN: u64 = 16 * 1024;
/// A lone user gets 4 MiB, or about 10,000 entries. Further entries become a gap.
const WAITING_BYTES_MAX: SharedLimit = SharedLimit::new(5 * 1024 * 1024);
const WAITING_REFUSAL_BYTES_MAX: SharedLimit = SharedLimit::new(2 * 1024 * 1024);

/// The bytes that each owner has written in about the last day. Only an accepted entry adds an owner.
pub(super) struct AuditShares {
    daily_bytes_max: SharedLimit,
    by_user: UsageByOwner<Option<String>>,
    refusals: UsageByOwner<Option<IpAddr>>,
}

/// The bytes of each owner's entries that are not known to be stored.
pub(super) struct WaitingBytes {
    by_user: UsageByOwner<Option<String>>,
    refusals: UsageByOwner<Option<IpAddr>>,
}

impl AuditShares {
    pub const fn new(log_bytes_max: u64) -> AuditShares {
        AuditShares {
            daily_bytes_max: SharedLimit::new(log_bytes_max / DAYS_MIN),
            by_user: UsageByOwner::new(),
            refusals: UsageByOwner::new(),
        }
    }

    /// Charges an entry of this size to its owner. False if the entry exceeds that owner's share.
    pub fn take(&mut self, entry: &AuditEntry, bytes: u64) -> bool {
        let fits = |usage| self.daily_bytes_max.fits(Share::USER, usage, bytes);
        if entry.kind == "refusal" {
            return self.refusals.add_if(network_of(entry), bytes, fits);
        }
        entry.user.as_deref() == Some(ops::admin::OPERATOR)
            || self.by_user.add_if(entry.user.clone(), bytes, |usage| usage.own < USER_BYTES_MIN || fits(usage))
    }

    /// An owner at its share regains that share in the course of a day.
    pub fn end_minute(&mut self) {
        self.by_user.decay(MINUTES_A_DAY);
        self.refusals.decay(MINUTES_A_DAY);
    }
}

impl WaitingBytes {
    pub const fn new() -> WaitingBytes {
        WaitingBytes { by_user: UsageByOwner::new(), refusals: UsageByOwner::new() }
    }

    /// Charges an entry of this size to its owner. False if the entry exceeds that owner's share.
    pub fn take(&mut self, entry: &AuditEntry, bytes: u64) -> bool {
        let fits = |limit: SharedLimit| move |usage| limit.fits(Share::USER, usage, bytes);
        match entry.kind.as_str() {
            "refusal" => self.refusals.add_if(network_of(entry), bytes, fits(WAITING_REFUSAL_BYTES_MAX)),
            _ => self.by_user.add_if(entry.user.clone(), bytes, fits(WAITING_BYTES_MAX)),
        }
    }

    /// Reverses [`WaitingBytes::take`]. A gap has no owner, and was never charged.
    pub fn release(&mut self, entry: &AuditEntry, bytes: u64) {
        match entry.kind.as_str() {
            "gap" => {}
            "refusal" => self.refusals.remove(&network_of(entry), bytes),
            _ => self.by_user.remove(&entry.user, bytes),
        }
    }

    #[cfg(test)]
    pub fn total(&self) -> u64 {
        self.by_user.of(&None).total + self.refusals.of(&None).total
    }
}

fn network_of(entry: &AuditEntry) -> Option<IpAddr> {
    entry.address.as_ref().and_then(|text| text.parse().ok()).map(network)
}
