// SPDX-License-Identifier: Apache-2.0
//! An ordered map that allocates nothing for a single entry.
//!
//! Owns: the container. Must not know: its users.
//!
//! The smallest `BTreeMap` has room for eleven entries.
//! Most queues have one consumer, and most connections have one queue.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;
use std::io;

/// Behaves like a `BTreeMap`. The map becomes a tree with its second entry, and stays a tree until it is empty.
#[derive(Clone, Debug)]
pub(crate) enum SmallMap<K, V> {
    Inline(Option<(K, V)>),
    Tree(BTreeMap<K, V>),
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> SmallMap<K, V> {
        SmallMap::Inline(None)
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        match self {
            SmallMap::Inline(entry) => usize::from(entry.is_some()),
            SmallMap::Tree(tree) => tree.len(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        match self {
            SmallMap::Inline(entry) => entry.as_ref().filter(|(known, _)| known == key).map(|(_, value)| value),
            SmallMap::Tree(tree) => tree.get(key),
        }
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        match self {
            SmallMap::Inline(entry) => entry.as_mut().filter(|(known, _)| known == key).map(|(_, value)| value),
            SmallMap::Tree(tree) => tree.get_mut(key),
        }
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        match self {
            SmallMap::Inline(entry) => match entry.take().filter(|(known, _)| *known != key) {
                Some(other) => *self = SmallMap::Tree(BTreeMap::from([other, (key, value)])),
                None => *entry = Some((key, value)),
            },
            SmallMap::Tree(tree) => drop(tree.insert(key, value)),
        }
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let value = match self {
            SmallMap::Inline(entry) => return entry.take_if(|(known, _)| known == key).map(|(_, value)| value),
            SmallMap::Tree(tree) => tree.remove(key),
        };
        if self.is_empty() {
            *self = SmallMap::default();
        }
        value
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let (entry, tree) = match self {
            SmallMap::Inline(entry) => (entry.as_ref(), Default::default()),
            SmallMap::Tree(tree) => (None, tree.iter()),
        };
        entry.map(|(key, value)| (key, value)).into_iter().chain(tree)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }
}

impl<K: Ord + BorshSerialize, V: BorshSerialize> BorshSerialize for SmallMap<K, V> {
    fn serialize<W: io::Write>(&self, out: &mut W) -> io::Result<()> {
        self.iter().collect::<Vec<_>>().serialize(out)
    }
}

impl<K: Ord + BorshDeserialize, V: BorshDeserialize> BorshDeserialize for SmallMap<K, V> {
    fn deserialize_reader<R: io::Read>(input: &mut R) -> io::Result<SmallMap<K, V>> {
        let mut map = SmallMap::default();
        Vec::<(K, V)>::deserialize_reader(input)?.into_iter().for_each(|(key, value)| map.insert(key, value));
        Ok(map)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn behaves_like_a_tree(steps in prop::collection::vec((0..3u8, any::<Option<u8>>()), 1..40)) {
            let mut small = SmallMap::default();
            let mut tree = BTreeMap::new();
            for (key, value) in steps {
                prop_assert_eq!(small.get(&key), tree.get(&key));
                prop_assert_eq!(small.get_mut(&key), tree.get_mut(&key));
                if let Some(value) = value {
                    small.insert(key, value);
                    tree.insert(key, value);
                } else {
                    prop_assert_eq!(small.remove(&key), tree.remove(&key));
                }
                prop_assert!(small.len() == tree.len() && small.iter().eq(&tree));
            }
        }
    }
}
