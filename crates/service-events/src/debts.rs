// SPDX-License-Identifier: Apache-2.0
//! Holds the records that a session writes for an owner to the quota `in_bytes_per_s`.
//!
//! Owns: the debt of each user and vhost in one session. Must not know: which records are written, or what waits.
//! Bound: a party has an entry only while that party has a debt.
//!
//! A trigger or a reply can make many records of one record. Without a rate, one publish could fill the disk.

use crate::definitions::Owner;
use kernel::auth::Access;
use kernel::auth::quotas::{Measure, Party};
use model::{NamespaceId, Now};
use std::collections::BTreeMap;

/// A party may owe this much time without waiting. A waiting party also learns of a new quota after this time.
const SECOND_US: u64 = 1_000_000;

#[derive(Default)]
pub struct Debts(BTreeMap<(Party, String), Debt>);

struct Debt {
    bytes_per_s: u64,
    /// The monotonic time at which that rate has paid the debt.
    paid_us: u64,
}

/// The owner of a definition, with the definition's namespace.
pub type Debtor<'a> = (NamespaceId, &'a Owner);

impl Debts {
    /// Counts stored bytes. No quota limits the operator.
    pub fn add(&mut self, now: Now, access: &Access, debtor: Debtor<'_>, bytes: usize) {
        self.0.retain(|_, debt| debt.paid_us > now.mono_us);
        for (party, bytes_per_s) in rates(access, debtor) {
            let debt = self.0.entry(party).or_insert(Debt { bytes_per_s, paid_us: 0 });
            let left_us = debt.left_us(now, bytes_per_s);
            debt.paid_us = (now.mono_us + bytes as u64 * SECOND_US / bytes_per_s).saturating_add(left_us);
        }
    }

    /// The monotonic time at which the owner may ask again. `None` if the owner may write now.
    pub fn wait_us(&mut self, now: Now, access: &Access, debtor: Debtor<'_>) -> Option<u64> {
        let left = |(party, bytes_per_s)| Some(self.0.get_mut(&party)?.left_us(now, bytes_per_s));
        let left_us = rates(access, debtor).filter_map(left).max().filter(|left_us| *left_us > SECOND_US)?;
        Some(now.mono_us + SECOND_US.min(left_us - SECOND_US))
    }
}

impl Debt {
    /// Moves the debt to the present rate, and returns the time in which that rate pays the rest.
    fn left_us(&mut self, now: Now, bytes_per_s: u64) -> u64 {
        let pending = u128::from(self.paid_us.saturating_sub(now.mono_us)) * u128::from(self.bytes_per_s);
        let left_us = u64::try_from(pending / u128::from(bytes_per_s)).unwrap_or(u64::MAX);
        *self = Debt { bytes_per_s, paid_us: now.mono_us.saturating_add(left_us) };
        left_us
    }
}

fn rates<'a>(access: &'a Access, (namespace, owner): Debtor<'a>) -> impl Iterator<Item = ((Party, String), u64)> {
    let user = owner.user.as_deref().filter(|_| !access.quotas.is_empty());
    let parties = user.into_iter().flat_map(move |user| {
        [(Party::User, user), (Party::Namespace, access.namespace_name(namespace).map_or("", |name| &**name))]
    });
    parties.filter_map(|(party, name)| {
        let bytes_per_s = access.quotas.limit(party, name, Measure::BytesIn)?;
        Some(((party, name.to_owned()), bytes_per_s.max(1)))
    })
}
