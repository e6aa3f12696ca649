// SPDX-License-Identifier: Apache-2.0
//! A multiset of destinations: each destination with the number of bindings that lead to it.
//!
//! Owns: the container, and a table of such containers by key.
//! Must not know: how a message was matched.
//!
//! A set usually has one member, but a fanout may have a hundred thousand. A single queue needs no allocation.
//! Cloning is O(1) in all forms.

use crate::collections::sorted_map::Multiset;
use crate::routing::Destination;
use foldhash::fast::FixedState;
use model::PartitionId;
use rpds::HashTrieMapSync;
use std::sync::Arc;

/// The destinations of one key or pattern.
#[derive(Clone, Debug, Default)]
pub(super) enum Members {
    #[default]
    None,
    /// One binding to this queue.
    One(PartitionId),
    /// Any other set.
    Many(Multiset<Destination>),
}

impl Members {
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Members::None)
    }

    pub(super) fn each(&self, take: &mut impl FnMut(Destination)) {
        match self {
            Members::None => {}
            Members::One(queue) => take(Destination::Queue(*queue)),
            Members::Many(many) => many.counts().for_each(|(destination, _)| take(destination)),
        }
    }

    /// Counts one more binding to `destination`.
    pub(super) fn add(&mut self, destination: Destination) {
        match (&mut *self, destination) {
            (Members::Many(many), _) => many.add(destination),
            (Members::None, Destination::Queue(queue)) => *self = Members::One(queue),
            (Members::None | Members::One(_), _) => {
                let mut many = Multiset::default();
                self.each(&mut |known| many.add(known));
                many.add(destination);
                *self = Members::Many(many);
            }
        }
    }

    /// Counts one fewer binding to `destination`.
    pub(super) fn remove(&mut self, destination: Destination) {
        match self {
            Members::One(queue) if destination == Destination::Queue(*queue) => *self = Members::None,
            Members::None | Members::One(_) => {}
            Members::Many(many) => {
                many.remove(destination);
                let mut counts = many.counts();
                let first_two = (counts.next(), counts.next());
                drop(counts);
                match first_two {
                    (None, _) => *self = Members::None,
                    (Some((Destination::Queue(queue), 1)), None) => *self = Members::One(queue),
                    _ => {}
                }
            }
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
        // Change the members in place, because a clone would share their chunks, and the change would copy those.
        if let Some(members) = self.0.get_mut(key) {
            change(members);
            if members.is_empty() {
                self.0.remove_mut(key);
            }
            return;
        }
        let mut members = Members::None;
        change(&mut members);
        if !members.is_empty() {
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
