// SPDX-License-Identifier: Apache-2.0
//! A sorted list whose clone is an O(1) snapshot.
//!
//! Owns: the container. Must not know: its users.
//!
//! The items lie in chunks, which snapshots share. The first change after a snapshot copies the list of chunks, and
//! each change copies its own chunk if that is still shared. A persistent tree would allocate twice for each item,
//! which costs over 100 bytes and most of the time that a start spends on a binding.
//!
//! A split or a join shifts the list of chunks, which has about one pointer for each hundred items.
//!
//! Invariants, on which the memory charges of the users rely:
//! - No chunk is empty or longer than `CHUNK_MAX`, and two neighbours hold more than `CHUNK_MAX / 2` items together.
//! - A chunk's capacity is at most twice its length.

use std::sync::Arc;

/// A change shifts or copies up to this many items, which is some 6 KB in the largest lists.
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

impl<T> Default for SortedList<T> {
    fn default() -> SortedList<T> {
        SortedList { chunks: Arc::default() }
    }
}

impl<T: Clone> SortedList<T> {
    /// The position of the first item for which `is_before` is false, as in [`slice::partition_point`].
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> Position {
        let Some((last, others)) = self.chunks.split_last() else { return Position::default() };
        // A start loads most items in ascending order.
        if last.last().is_some_and(&is_before) {
            return Position { chunk: others.len(), index: last.len() };
        }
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

    /// The caller must not change the item's sort key.
    pub(crate) fn get_mut(&mut self, at: Position) -> Option<&mut T> {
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
            return insert_into(items, at.index, item);
        }
        let mut upper = items.split_off(CHUNK_MAX / 2);
        match at.index.checked_sub(CHUNK_MAX / 2) {
            Some(index) => insert_into(&mut upper, index, item),
            None => insert_into(items, at.index, item),
        }
        chunks.insert(at.chunk + 1, Arc::new(upper));
    }

    /// # Panics
    /// At the end of the list.
    pub(crate) fn remove(&mut self, at: Position) -> T {
        let chunks = Arc::make_mut(&mut self.chunks);
        let items = Arc::make_mut(&mut chunks[at.chunk]);
        let item = items.remove(at.index);
        if items.is_empty() {
            chunks.remove(at.chunk);
            return item;
        }
        if items.capacity() > 2 * items.len() {
            items.shrink_to(items.len() + items.len() / 2);
        }
        // Join the chunk with its successor, and then its predecessor with the result.
        for lower in (at.chunk.saturating_sub(1)..=at.chunk).rev() {
            if chunks.get(lower + 1).is_some_and(|upper| chunks[lower].len() + upper.len() <= CHUNK_MAX / 2) {
                let upper = chunks.remove(lower + 1);
                let joined = Arc::make_mut(&mut chunks[lower]);
                joined.reserve_exact(upper.len());
                joined.extend(Arc::unwrap_or_clone(upper));
            }
        }
        item
    }
}

/// A full chunk doubles, but never beyond `CHUNK_MAX`.
fn insert_into<T>(items: &mut Vec<T>, index: usize, item: T) {
    if items.len() == items.capacity() {
        items.reserve_exact(items.len().min(CHUNK_MAX - items.len()));
    }
    items.insert(index, item);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        /// Each step inserts or removes a range of items, so that chunks fill, split, shrink and vanish.
        #[test]
        fn behaves_like_a_tree_and_leaves_its_snapshots_alone(
            steps in prop::collection::vec((any::<bool>(), 0..600u32, 0..400u32, 1..4usize), 1..24),
        ) {
            let mut list = SortedList::default();
            let mut tree = BTreeSet::new();
            for (inserts, first, count, stride) in steps {
                let snapshot = list.clone();
                let before = tree.clone();
                for item in (first..first + count).step_by(stride) {
                    let at = list.partition_point(|known| *known < item);
                    prop_assert_eq!(list.get(at), tree.range(item..).next());
                    if inserts && tree.insert(item) {
                        list.insert(at, item);
                    } else if !inserts && tree.remove(&item) {
                        prop_assert_eq!(list.remove(at), item);
                    }
                    prop_assert!(list.chunks.iter().all(|items| (1..=CHUNK_MAX).contains(&items.len())));
                    prop_assert!(list.chunks.iter().all(|items| items.capacity() <= CHUNK_MAX.min(2 * items.len())));
                    prop_assert!(list.chunks.windows(2).all(|pair| pair[0].len() + pair[1].len() > CHUNK_MAX / 2));
                }
                prop_assert!(list.iter().eq(&tree) && snapshot.iter().eq(&before));
                prop_assert!(list.iter_from(list.partition_point(|known| *known < first)).eq(tree.range(first..)));
            }
        }
    }

    #[test]
    fn ascending_items_fill_their_chunks() {
        let mut list = SortedList::default();
        (0..4 * CHUNK_MAX).for_each(|item| list.insert(list.partition_point(|known| *known < item), item));
        assert_eq!(Vec::from_iter(list.chunks.iter().map(|items| items.capacity())), [CHUNK_MAX; 4]);
    }
}
