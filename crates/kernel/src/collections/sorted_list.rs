// SPDX-License-Identifier: Apache-2.0
//! A sorted list whose clone is an O(1) snapshot, and a multiset on top of it.
//!
//! Owns: the containers. Must not know: their users.
//!
//! The items lie in chunks, which snapshots share. The first change after a snapshot copies the list of chunks, and
//! each change copies its own chunk if that is still shared. A persistent tree would allocate twice for each item,
//! which costs over 100 bytes and most of the time that a start spends on a binding.
//!
//! Invariant: no chunk is empty or longer than `CHUNK_MAX`, and two neighbours hold more than `CHUNK_MAX / 2` together.

use std::sync::Arc;

const CHUNK_MAX: usize = 128;

/// A list that its user keeps sorted, by inserting each item at the [`SortedList::partition_point`] of its key.
#[derive(Clone, Debug)]
pub(crate) struct SortedList<T> {
    chunks: Arc<Vec<Arc<Vec<T>>>>,
}

/// The position of an item, or the end of the list. Valid until the list changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Position {
    chunk: usize,
    index: usize,
}

/// Sorted values, each with the number of times that it has been added.
#[derive(Clone, Debug)]
pub(crate) struct Multiset<T>(SortedList<(T, u32)>);

impl<T> Default for SortedList<T> {
    fn default() -> SortedList<T> {
        SortedList { chunks: Arc::default() }
    }
}

impl<T: Clone> SortedList<T> {
    /// The position of the first item for which `is_before` is false, as in [`slice::partition_point`].
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> Position {
        let Some((_, others)) = self.chunks.split_last() else { return Position::default() };
        let chunk = others.partition_point(|items| items.last().is_some_and(&is_before));
        Position { chunk, index: self.chunks[chunk].partition_point(is_before) }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.iter_from(Position::default())
    }

    pub(crate) fn iter_from(&self, from: Position) -> impl Iterator<Item = &T> {
        self.chunks[from.chunk..].iter().flat_map(|items| items.iter()).skip(from.index)
    }

    /// `None` at the end of the list.
    pub(crate) fn get(&self, at: Position) -> Option<&T> {
        self.chunks.get(at.chunk)?.get(at.index)
    }

    fn get_mut(&mut self, at: Position) -> Option<&mut T> {
        Arc::make_mut(Arc::make_mut(&mut self.chunks).get_mut(at.chunk)?).get_mut(at.index)
    }

    pub(crate) fn insert(&mut self, at: Position, item: T) {
        let chunks = Arc::make_mut(&mut self.chunks);
        // Behind a full last chunk, a new chunk begins. Ascending items thus fill their chunks completely.
        let Some(items) = chunks.get_mut(at.chunk).filter(|_| at.index < CHUNK_MAX) else {
            return chunks.push(Arc::new(vec![item]));
        };
        let items = Arc::make_mut(items);
        if items.len() < CHUNK_MAX {
            return items.insert(at.index, item);
        }
        let mut upper = items.split_off(CHUNK_MAX / 2);
        match at.index.checked_sub(CHUNK_MAX / 2) {
            Some(index) => upper.insert(index, item),
            None => items.insert(at.index, item),
        }
        chunks.insert(at.chunk + 1, Arc::new(upper));
    }

    /// # Panics
    /// At the end of the list.
    pub(crate) fn remove(&mut self, at: Position) {
        let chunks = Arc::make_mut(&mut self.chunks);
        let items = Arc::make_mut(&mut chunks[at.chunk]);
        items.remove(at.index);
        if items.is_empty() {
            chunks.remove(at.chunk);
            return;
        }
        if items.capacity() > 4 * items.len() {
            items.shrink_to(2 * items.len());
        }
        // Join the chunk with its successor, and then its predecessor with the result.
        for lower in (at.chunk.saturating_sub(1)..=at.chunk).rev() {
            if chunks.get(lower + 1).is_some_and(|upper| chunks[lower].len() + upper.len() <= CHUNK_MAX / 2) {
                let upper = chunks.remove(lower + 1);
                Arc::make_mut(&mut chunks[lower]).extend(Arc::unwrap_or_clone(upper));
            }
        }
    }
}

impl<T> Default for Multiset<T> {
    fn default() -> Multiset<T> {
        Multiset(SortedList::default())
    }
}

impl<T: Copy + Ord> Multiset<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.chunks.is_empty()
    }

    pub(crate) fn contains(&self, value: T) -> bool {
        self.search(value).is_ok()
    }

    /// Each value once, with its count.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (T, u32)> {
        self.0.iter().copied()
    }

    /// Like [`Multiset::iter`], without the values below `first`.
    pub(crate) fn iter_from(&self, first: T) -> impl Iterator<Item = (T, u32)> {
        self.0.iter_from(self.0.partition_point(|(known, _)| *known < first)).copied()
    }

    pub(crate) fn add(&mut self, value: T) {
        match self.search(value) {
            Ok(at) => self.0.get_mut(at).into_iter().for_each(|(_, count)| *count += 1),
            Err(at) => self.0.insert(at, (value, 1)),
        }
    }

    /// Undoes one [`Multiset::add`] of the value, if there was any.
    pub(crate) fn remove(&mut self, value: T) {
        let Ok(at) = self.search(value) else { return };
        match self.0.get_mut(at) {
            Some((_, count @ 2..)) => *count -= 1,
            _ => self.0.remove(at),
        }
    }

    /// As in [`slice::binary_search`].
    fn search(&self, value: T) -> Result<Position, Position> {
        let at = self.0.partition_point(|(known, _)| *known < value);
        if self.0.get(at).is_some_and(|(known, _)| *known == value) { Ok(at) } else { Err(at) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn check_chunks<T>(list: &SortedList<T>) {
        assert!(list.chunks.iter().all(|items| (1..=CHUNK_MAX).contains(&items.len())));
        assert!(list.chunks.windows(2).all(|pair| pair[0].len() + pair[1].len() > CHUNK_MAX / 2));
    }

    proptest! {
        /// Each step adds or removes a range of values, so that chunks fill, split, shrink and vanish.
        #[test]
        fn a_multiset_counts_as_a_map_does_and_its_snapshots_stay(
            steps in prop::collection::vec((any::<bool>(), 0..600u32, 0..400u32, 1..4usize), 1..24),
        ) {
            let mut set = Multiset::default();
            let mut plain = BTreeMap::<u32, u32>::new();
            for (adds, first, count, stride) in steps {
                let snapshot = set.clone();
                let before = plain.clone();
                for value in (first..first + count).step_by(stride) {
                    prop_assert_eq!(set.contains(value), plain.contains_key(&value));
                    if adds {
                        set.add(value);
                        *plain.entry(value).or_default() += 1;
                    } else {
                        set.remove(value);
                        if let Some(count @ 2..) = plain.remove(&value) {
                            plain.insert(value, count - 1);
                        }
                    }
                    check_chunks(&set.0);
                }
                prop_assert!(set.iter().eq(plain.clone()) && snapshot.iter().eq(before));
                prop_assert!(set.iter_from(first).eq(plain.clone().split_off(&first)));
                prop_assert_eq!(set.is_empty(), plain.is_empty());
            }
        }
    }

    #[test]
    fn ascending_values_fill_their_chunks() {
        let mut set = Multiset::default();
        (0..4 * CHUNK_MAX).for_each(|value| set.add(value));
        assert_eq!(Vec::from_iter(set.0.chunks.iter().map(|items| items.capacity())), [CHUNK_MAX; 4]);
    }
}
