// SPDX-License-Identifier: Apache-2.0
//! Consistent-hash routing: equal values go to the same destination, and destinations are weighted.
//!
//! Owns: the hash function and the buckets.
//! Must not know: where the hashed value comes from.
//!
//! Each binding gets as many buckets as its weight, in binding order. Jump hashing picks the bucket, evenly to within a
//! percent (Lamping and Veach, "A Fast, Minimal Memory, Consistent Hash Algorithm"). A new binding takes values from
//! the others without moving any between them. Removing a binding from the middle shifts the later ones. RabbitMQ
//! behaves the same, but its hash picks different queues.
//!
//! The hash is defined here, so no library update can change it.

use crate::routing::{Binding, Destination, HashOf};
use model::partitioner::stable_hash;
use rpds::RedBlackTreeMapSync;
use std::sync::Arc;

/// Maximum bindings of one hash topic, because each change rebuilds the buckets. Further bindings are rejected.
/// Unit tests have a lower limit, because filling a table takes quadratic time.
pub(super) const BINDINGS_MAX: usize = if cfg!(test) { 500 } else { 10_000 };
/// Largest weight.
pub(super) const WEIGHT_MAX: u32 = 1_000_000;

/// The weighted buckets of one hash topic.
#[derive(Clone, Debug, Default)]
pub(super) struct HashTable {
    bindings: RedBlackTreeMapSync<u64, Arc<Binding>>,
    /// The exclusive end bucket of each binding, ascending.
    ends: Arc<[(u64, Destination)]>,
    is_unweighted: bool,
}

/// Parses the weight from a binding's key.
pub(super) fn weight(key: &[u8]) -> Option<u32> {
    let text = std::str::from_utf8(key).ok()?;
    text.parse().ok().filter(|weight| (1..=WEIGHT_MAX).contains(weight))
}

impl HashTable {
    pub(super) fn new(of: &HashOf) -> HashTable {
        HashTable { is_unweighted: *of == HashOf::UnweightedKey, ..HashTable::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.bindings.size()
    }

    pub(super) fn add(&mut self, binding: &Arc<Binding>) {
        self.bindings.insert_mut(binding.number, binding.clone());
        self.share_out();
    }

    pub(super) fn remove(&mut self, binding: &Binding) {
        self.bindings.remove_mut(&binding.number);
        self.share_out();
    }

    fn share_out(&mut self) {
        let mut end = 0;
        let ends = self.bindings.values().map(|binding| {
            end += if self.is_unweighted { 1 } else { u64::from(weight(&binding.key).unwrap_or(0)) };
            (end, binding.destination)
        });
        self.ends = ends.collect();
    }

    pub(super) fn of(&self, value: &[u8]) -> Option<Destination> {
        let (buckets, _) = self.ends.last().filter(|(buckets, _)| *buckets > 0)?;
        let bucket = jump(stable_hash(value), *buckets);
        let at = self.ends.partition_point(|(end, _)| *end <= bucket);
        self.ends.get(at).map(|(_, destination)| *destination)
    }
}

fn jump(mut key: u64, buckets: u64) -> u64 {
    let mut bucket = 0;
    let mut next = 0u64;
    while next < buckets {
        bucket = next;
        key = key.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        let part = (1u64 << 31) as f64 / ((key >> 33) + 1) as f64;
        next = ((bucket + 1) as f64 * part) as u64;
    }
    bucket
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_stable() {
        let places: Vec<u64> =
            (0..8).map(|number| jump(stable_hash(format!("order-{number}").as_bytes()), 10)).collect();
        assert_eq!(places, [8, 4, 9, 8, 6, 6, 5, 7], "the hash must be stable across versions");
    }

    #[test]
    fn a_new_bucket_moves_values_only_to_itself() {
        for buckets in 1..40 {
            let mut moved = 0;
            for number in 0..2_000u32 {
                let key = stable_hash(&number.to_le_bytes());
                let before = jump(key, buckets);
                let after = jump(key, buckets + 1);
                assert!(before == after || after == buckets);
                moved += usize::from(before != after);
            }
            let share = 2_000.0 / (buckets + 1) as f64;
            assert!((moved as f64 - share).abs() < 6.0 * share.sqrt() + 1.0, "{moved} of {share}");
        }
    }
}
