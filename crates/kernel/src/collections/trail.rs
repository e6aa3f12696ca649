// SPDX-License-Identifier: Apache-2.0
//! The keys that recently changed in a persistent table, so that comparing two clones needs no scan.
//!
//! Owns: the list of changes, which clones share. Must not know: the table.

use std::fmt;
use std::sync::Arc;

/// A trail starts afresh at this length. A comparison across that point must scan the table.
const STEPS_MAX: u32 = 256;

/// A persistent list of changed keys. A clone takes constant time.
#[derive(Clone)]
pub(crate) struct Trail<K>(Option<Arc<Step<K>>>);

struct Step<K> {
    key: K,
    /// 1 for the first step.
    number: u32,
    before: Option<Arc<Step<K>>>,
}

impl<K: Clone> Trail<K> {
    pub(crate) fn push(&mut self, key: K) {
        let before = self.0.take().filter(|last| last.number < STEPS_MAX);
        let number = before.as_ref().map_or(0, |last| last.number) + 1;
        self.0 = Some(Arc::new(Step { key, number, before }));
    }

    /// Returns the keys that either table has changed since their last common step. `None` without a common step.
    pub(crate) fn difference(&self, other: &Trail<K>) -> Option<Vec<K>> {
        let mut own = self.0.as_ref()?;
        let mut other = other.0.as_ref()?;
        let mut keys = Vec::new();
        while !Arc::ptr_eq(own, other) {
            let longer = if own.number < other.number { &mut other } else { &mut own };
            keys.push(longer.key.clone());
            *longer = longer.before.as_ref()?;
        }
        Some(keys)
    }
}

impl<K> Default for Trail<K> {
    fn default() -> Trail<K> {
        Trail(None)
    }
}

impl<K> fmt::Debug for Trail<K> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Trail")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_forks_differ_in_the_changes_of_both_until_one_fork_starts_afresh() {
        let mut own = Trail::default();
        (0..100).for_each(|key| own.push(key));
        let mut other = own.clone();
        own.push(7);
        other.push(8);
        other.push(9);
        assert_eq!(own.difference(&other), Some(vec![9, 7, 8]));
        (0..STEPS_MAX).for_each(|key| own.push(key));
        assert_eq!(own.difference(&other), None);
    }
}
