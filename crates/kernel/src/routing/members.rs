// SPDX-License-Identifier: Apache-2.0
//! A multiset of destinations: each destination with the number of bindings that lead to it.
//!
//! Owns: the container, and a table of such containers by key.
//! Must not know: how a message was matched.
//!
//! A set usually has one member, but a fanout may have a hundred thousand. A single queue needs no allocation, and a
//! small set is one copy-on-write row. A large set is a persistent tree of rows, so iteration stays sequential.
//! Cloning is O(1) in all forms.
//!
//! Invariant: rows in the tree are non-empty and at most `ROW_MAX` long, and the concatenated rows are sorted.

use crate::routing::Destination;
use foldhash::fast::FixedState;
use model::PartitionId;
use rpds::{HashTrieMapSync, RedBlackTreeMapSync};
use std::sync::Arc;

/// A longer row is split, because each change copies the whole row (4 KiB).
const ROW_MAX: usize = 128;

/// Sorted destinations with their binding counts.
type Row = Arc<[(Destination, u32)]>;

/// The destinations of one key or pattern.
#[derive(Clone, Debug)]
pub(super) enum Members {
    /// One binding to this queue.
    One(PartitionId),
    Few(Row),
    /// Rows keyed by their first destination.
    Many(RedBlackTreeMapSync<Destination, Row>),
}

impl Default for Members {
    fn default() -> Members {
        Members::Few(Arc::default())
    }
}

fn with(row: &[(Destination, u32)], destination: Destination) -> Vec<(Destination, u32)> {
    match row.binary_search_by_key(&destination, |(known, _)| *known) {
        Ok(at) => {
            let mut row = row.to_vec();
            row[at].1 += 1;
            row
        }
        Err(at) => [&row[..at], &[(destination, 1)], &row[at..]].concat(),
    }
}

fn without(row: &[(Destination, u32)], destination: Destination) -> Vec<(Destination, u32)> {
    let mut row = row.to_vec();
    if let Ok(at) = row.binary_search_by_key(&destination, |(known, _)| *known) {
        match row[at].1 {
            1 => drop(row.remove(at)),
            _ => row[at].1 -= 1,
        }
    }
    row
}

impl Members {
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Members::Few(few) if few.is_empty())
    }

    pub(super) fn each(&self, take: &mut impl FnMut(Destination)) {
        match self {
            Members::One(queue) => take(Destination::Queue(*queue)),
            Members::Few(row) => row.iter().for_each(|(destination, _)| take(*destination)),
            Members::Many(rows) => {
                rows.values().for_each(|row| row.iter().for_each(|(destination, _)| take(*destination)));
            }
        }
    }

    /// Counts one more binding to `destination`.
    pub(super) fn add(&mut self, destination: Destination) {
        match self {
            Members::One(queue) => *self = Members::Few(with(&[(Destination::Queue(*queue), 1)], destination).into()),
            Members::Few(row) => {
                let row = with(row, destination);
                if let [(Destination::Queue(queue), 1)] = row[..] {
                    return *self = Members::One(queue);
                }
                if row.len() <= ROW_MAX {
                    return *self = Members::Few(row.into());
                }
                let mut rows = RedBlackTreeMapSync::default();
                put(&mut rows, &row);
                *self = Members::Many(rows);
            }
            Members::Many(rows) => {
                let row = take_row(rows, destination);
                put(rows, &with(&row, destination));
            }
        }
    }

    /// Counts one fewer binding to `destination`.
    pub(super) fn remove(&mut self, destination: Destination) {
        match self {
            Members::One(queue) if destination == Destination::Queue(*queue) => *self = Members::default(),
            Members::One(_) => {}
            Members::Few(row) => *row = without(row, destination).into(),
            Members::Many(rows) => {
                let row = take_row(rows, destination);
                put(rows, &without(&row, destination));
                if rows.size() <= 1 {
                    *self = Members::Few(rows.values().next().cloned().unwrap_or_default());
                }
            }
        }
    }
}

/// Removes and returns the row where `destination` belongs.
fn take_row(rows: &mut RedBlackTreeMapSync<Destination, Row>, destination: Destination) -> Row {
    let found = rows.range(..=destination).next_back().or_else(|| rows.first());
    let Some((first, row)) = found.map(|(first, row)| (*first, row.clone())) else { return Row::default() };
    rows.remove_mut(&first);
    row
}

fn put(rows: &mut RedBlackTreeMapSync<Destination, Row>, row: &[(Destination, u32)]) {
    let at = if row.len() > ROW_MAX { row.len() / 2 } else { row.len() };
    for part in [&row[..at], &row[at..]] {
        if let Some((first, _)) = part.first() {
            rows.insert_mut(*first, part.into());
        }
    }
}

/// The destinations of each key that a message's key must equal. The table shares its keys with the bindings.
#[derive(Clone, Debug)]
pub(super) struct ByKey(HashTrieMapSync<Arc<[u8]>, Members, FixedState>);

impl Default for ByKey {
    fn default() -> ByKey {
        ByKey(HashTrieMapSync::new_with_hasher_and_ptr_kind(FixedState::with_seed(0)))
    }
}

impl ByKey {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn each(&self, key: &[u8], take: &mut impl FnMut(Destination)) {
        if let Some(members) = self.0.get(key) {
            members.each(take);
        }
    }

    pub(super) fn change(&mut self, key: &Arc<[u8]>, change: impl FnOnce(&mut Members)) {
        let mut members = self.0.get(key).cloned().unwrap_or_default();
        change(&mut members);
        if members.is_empty() {
            self.0.remove_mut(key);
        } else {
            self.0.insert_mut(key.clone(), members);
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
        fn counts_as_a_map_does(steps in prop::collection::vec((0..700u64, 0..5u8), 1..2_000)) {
            let mut members = Members::default();
            let mut plain = BTreeMap::<u64, u32>::new();
            for (number, what) in steps {
                let queue = Destination::Queue(PartitionId(number));
                if what > 0 {
                    members.add(queue);
                    *plain.entry(number).or_default() += 1;
                } else {
                    members.remove(queue);
                    if let Some(count) = plain.get_mut(&number) {
                        *count -= 1;
                        if *count == 0 {
                            plain.remove(&number);
                        }
                    }
                }
            }
            let mut found = Vec::new();
            members.each(&mut |destination| found.push(destination));
            let expected: Vec<_> = plain.keys().map(|number| Destination::Queue(PartitionId(*number))).collect();
            prop_assert_eq!(found, expected);
            prop_assert_eq!(members.is_empty(), plain.is_empty());
            for (number, count) in plain {
                (0..count).for_each(|_| members.remove(Destination::Queue(PartitionId(number))));
            }
            prop_assert!(members.is_empty());
        }
    }
}
