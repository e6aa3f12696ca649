// SPDX-License-Identifier: Apache-2.0
//! A map and a multiset for millions of entries, on top of a [`SortedList`]. A clone is an O(1) snapshot.
//!
//! Owns: the containers. Must not know: their users.
//!
//! A start inserts most keys in ascending order. A `BTreeMap` then compares each key with some fifty others, and leaves
//! its nodes half empty. This map compares such a key once, and fills its chunks. In any order, an entry takes at most
//! twice its size, as in a `BTreeMap`.

use super::sorted_list::{Position, SortedList};
use std::borrow::Borrow;
use std::ops::Bound;

/// Behaves like a `BTreeMap`.
#[derive(Clone, Debug)]
pub struct SortedMap<K, V>(SortedList<(K, V)>);

/// Sorted values, each with the number of times that it has been added.
#[derive(Clone, Debug)]
pub(crate) struct Multiset<T>(SortedMap<T, u32>);

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> SortedMap<K, V> {
        SortedMap(SortedList::default())
    }
}

impl<K: Clone + Ord, V: Clone> SortedMap<K, V> {
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.0.get(self.search(key).ok()?).map(|(_, value)| value)
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.0.get_mut(self.search(key).ok()?).map(|(_, value)| value)
    }

    /// Returns the previous value. Unlike a `BTreeMap`, this also replaces the key, which may own shared memory.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(at) => self.0.get_mut(at).map(|entry| std::mem::replace(entry, (key, value)).1),
            Err(at) => {
                self.0.insert(at, (key, value));
                None
            }
        }
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        Some(self.0.remove(self.search(key).ok()?).1)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.iter_from::<K>(Bound::Unbounded)
    }

    /// The entries from a lower bound on.
    pub fn iter_from<'a, Q: Ord + ?Sized>(
        &'a self,
        bound: Bound<&Q>,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V, Q>
    where
        K: Borrow<Q>,
    {
        let first = match bound {
            Bound::Included(key) => self.0.partition_point(|(known, _)| known.borrow() < key),
            Bound::Excluded(key) => self.0.partition_point(|(known, _)| known.borrow() <= key),
            Bound::Unbounded => Position::default(),
        };
        self.0.iter_from(first).map(|(key, value)| (key, value))
    }

    /// As in [`slice::binary_search`].
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        let at = self.0.partition_point(|(known, _)| known.borrow() < key);
        if self.0.get(at).is_some_and(|(known, _)| known.borrow() == key) { Ok(at) } else { Err(at) }
    }
}

impl<T> Default for Multiset<T> {
    fn default() -> Multiset<T> {
        Multiset(SortedMap::default())
    }
}

impl<T: Copy + Ord> Multiset<T> {
    pub(crate) fn contains(&self, value: T) -> bool {
        self.0.get(&value).is_some()
    }

    /// Each value once, with its count.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (T, u32)> {
        self.0.iter().map(|(value, count)| (*value, *count))
    }

    /// Like [`Multiset::counts`], without the values below `first`.
    pub(crate) fn counts_from(&self, first: T) -> impl Iterator<Item = (T, u32)> {
        self.0.iter_from(Bound::Included(&first)).map(|(value, count)| (*value, *count))
    }

    pub(crate) fn add(&mut self, value: T) {
        match self.0.get_mut(&value) {
            Some(count) => *count += 1,
            None => _ = self.0.insert(value, 1),
        }
    }

    /// Undoes one [`Multiset::add`] of the value, if there was any.
    pub(crate) fn remove(&mut self, value: T) {
        match self.0.get_mut(&value) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = self.0.remove(&value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn a_map_behaves_like_a_tree(steps in prop::collection::vec((any::<u8>(), any::<Option<u8>>()), 1..600)) {
            let mut map = SortedMap::default();
            let mut tree = BTreeMap::new();
            for (key, value) in steps {
                prop_assert_eq!(map.get(&key), tree.get(&key));
                prop_assert_eq!(map.get_mut(&key), tree.get_mut(&key));
                for bound in [Bound::Included(&key), Bound::Excluded(&key), Bound::Unbounded] {
                    prop_assert_eq!(map.iter_from(bound).next(), tree.range((bound, Bound::Unbounded)).next());
                }
                match value {
                    Some(value) => prop_assert_eq!(map.insert(key, value), tree.insert(key, value)),
                    None => prop_assert_eq!(map.remove(&key), tree.remove(&key)),
                }
            }
            prop_assert!(map.iter().eq(&tree));
        }
    }

    #[test]
    fn a_value_stays_in_a_multiset_until_each_addition_is_undone() {
        let mut set = Multiset::default();
        [3, 1, 2, 3, 2, 3].into_iter().for_each(|value| set.add(value));
        [3, 1, 9].into_iter().for_each(|value| set.remove(value));
        assert_eq!(Vec::from_iter(set.counts()), [(2, 2), (3, 2)]);
        assert_eq!(Vec::from_iter(set.counts_from(3)), [(3, 2)]);
        assert!(set.contains(2) && !set.contains(1));
        [2, 2, 3, 3].into_iter().for_each(|value| set.remove(value));
        assert_eq!(set.counts().next(), None);
    }
}
