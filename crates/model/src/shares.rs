// SPDX-License-Identifier: Apache-2.0
//! The one rule by which several owners share a limit, whether that limit counts bytes, objects or running requests.
//!
//! **An owner may hold a multiple of what remains free.** A lone owner thus gets most of the limit, each further owner
//! gets most of the rest, and nobody gets all. The rule needs no setting and no list of the owners.
//!
//! Where the broker can take something back, such as an idle connection, anybody may fill the limit, and a newcomer
//! then evicts from the [`largest_owner`].
//!
//! Must not know: who an owner is, or what the limit counts.
//! Source: Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998.

use std::collections::BTreeMap;
use std::fmt;

/// A limit that several owners share. The type has no comparison, so a check must say how much its owner holds.
#[derive(Clone, Copy, Debug)]
pub struct SharedLimit(u64);

/// The multiple of the free amount that one owner may hold. `Share(n)` is n/(n+1) of what the other owners leave.
#[derive(Clone, Copy, Debug)]
pub struct Share(pub u64);

/// The present use of a limit, in the limit's unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The use by all owners together.
    pub total: u64,
    /// The part of `total` that belongs to the owner who asks.
    pub own: u64,
}

/// The use of one limit by each of its owners. An owner who holds nothing takes no memory.
#[derive(Clone, Debug)]
pub struct UsageByOwner<T> {
    amounts: BTreeMap<T, u64>,
    total: u64,
}

impl Share {
    /// Eight tenths of what the other users leave.
    pub const USER: Share = Share(4);
    /// Nine tenths of what the other namespaces leave.
    pub const NAMESPACE: Share = Share(9);
}

impl Usage {
    /// Counts items. `owners` yields the owner of each item.
    pub fn count<T: PartialEq>(owners: impl IntoIterator<Item = T>, owner: T) -> Usage {
        let add = |usage: Usage, other| Usage { total: usage.total + 1, own: usage.own + u64::from(other == owner) };
        owners.into_iter().fold(Usage::default(), add)
    }
}

impl<T: Ord> UsageByOwner<T> {
    pub const fn new() -> UsageByOwner<T> {
        UsageByOwner { amounts: BTreeMap::new(), total: 0 }
    }

    pub fn of(&self, owner: &T) -> Usage {
        Usage { total: self.total, own: self.amounts.get(owner).copied().unwrap_or(0) }
    }

    pub fn add(&mut self, owner: T, amount: u64) {
        *self.amounts.entry(owner).or_default() += amount;
        self.total += amount;
    }

    /// Adds `amount` if `fits` accepts the owner's present usage, and returns that decision.
    pub fn add_if(&mut self, owner: T, amount: u64, fits: impl FnOnce(Usage) -> bool) -> bool {
        let fits = fits(self.of(&owner));
        if fits {
            self.add(owner, amount);
        }
        fits
    }

    /// Takes back `amount`, or all that the owner holds if that is less.
    pub fn remove(&mut self, owner: &T, amount: u64) {
        let Some(own) = self.amounts.get_mut(owner) else { return };
        self.total -= amount.min(*own);
        *own = own.saturating_sub(amount);
        if *own == 0 {
            self.amounts.remove(owner);
        }
    }

    /// Takes one `divisor`-th, rounded up, from each owner.
    pub fn decay(&mut self, divisor: u64) {
        self.amounts.retain(|_, own| {
            *own -= own.div_ceil(divisor);
            *own > 0
        });
        self.total = self.amounts.values().sum();
    }
}

impl<T: Ord> Default for UsageByOwner<T> {
    fn default() -> UsageByOwner<T> {
        UsageByOwner::new()
    }
}

impl SharedLimit {
    #[inline]
    pub const fn new(max: u64) -> SharedLimit {
        SharedLimit(max)
    }

    /// Whether the owner is within its share after it has taken `amount` more.
    #[inline]
    pub fn fits(self, share: Share, usage: Usage, amount: u64) -> bool {
        let free = self.0.saturating_sub(usage.total.saturating_add(amount));
        usage.own.saturating_add(amount) <= free.saturating_mul(share.0)
    }

    /// The largest amount that [fits](SharedLimit::fits), or 0.
    #[inline]
    pub fn available(self, share: Share, usage: Usage) -> u64 {
        let left_by_others = self.0.saturating_sub(usage.total.saturating_sub(usage.own));
        (left_by_others - left_by_others.div_ceil(share.0 + 1)).saturating_sub(usage.own)
    }

    /// Whether a user may take one more item. An item cannot be divided, so the last one goes to a user who has none.
    pub fn admits(self, usage: Usage) -> bool {
        self.fits(Share::USER, usage, 1) || (usage.own == 0 && usage.total < self.0)
    }

    /// Like [`SharedLimit::admits`]. `items` names the limit in the plural, such as "triggers of a topic".
    ///
    /// # Errors
    /// The words for the user.
    pub fn check(self, usage: Usage, items: impl fmt::Display) -> Result<(), String> {
        match usage {
            _ if self.admits(usage) => Ok(()),
            Usage { total, .. } if total >= self.0 => Err(format!("the limit of {} {items} is reached", self.0)),
            Usage { own, .. } => Err(format!("the user holds {own} of the {} {items}, which is its share", self.0)),
        }
    }
}

/// The owner who holds the most, with its sum. `items` yields the owner and the size of each item. Among equal
/// owners, the one with the earliest item is chosen.
pub fn largest_owner<T: Ord>(items: impl IntoIterator<Item = (T, u64)>) -> Option<(T, u64)> {
    let mut sums = BTreeMap::new();
    for (position, (owner, amount)) in items.into_iter().enumerate() {
        let (sum, _) = sums.entry(owner).or_insert((0, std::cmp::Reverse(position)));
        *sum += amount;
    }
    sums.into_iter().max_by_key(|(_, rank)| *rank).map(|(owner, (sum, _))| (owner, sum))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_user_leaves_items_to_the_next_one() {
        for (max, expected) in [(1, [1, 0, 0, 0]), (4, [3, 1, 0, 0]), (16, [12, 3, 1, 0]), (300, [240, 48, 9, 2])] {
            let mut items = Vec::new();
            let counts = [0, 1, 2, 3].map(|user| {
                while SharedLimit::new(max).admits(Usage::count(&items, &user)) {
                    items.push(user);
                }
                Usage::count(&items, &user).own
            });
            assert_eq!(counts, expected);
        }
    }

    #[test]
    fn the_available_amount_is_the_largest_that_fits() {
        let limit = SharedLimit::new(47);
        for usage in (0..60).flat_map(|total| (0..=total).map(move |own| Usage { total, own })) {
            for share in [Share::USER, Share::NAMESPACE] {
                let largest = (0..60).rfind(|amount| limit.fits(share, usage, *amount));
                assert_eq!(limit.available(share, usage), largest.unwrap_or(0), "{usage:?}");
            }
        }
    }

    #[test]
    fn the_largest_sum_wins_and_then_the_earliest_item() {
        assert_eq!(largest_owner([("a", 2), ("b", 1), ("c", 3), ("b", 2)]), Some(("b", 3)));
    }
}
