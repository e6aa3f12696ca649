// SPDX-License-Identifier: Apache-2.0
//! A partition's producers by id: usually one or two, sometimes a hundred thousand.
//!
//! Owns: the container.
//! Must not know: sequence rules (`producers.rs`) or expiry.
//!
//! A `BTreeMap` node reserves eleven entries (1.3 KB), too much for 100,000 partitions with one producer each. Up to
//! `FEW_MAX` producers therefore live in a tightly sized vector. More move to a tree, where updates shift no other
//! entries.
//!
//! Invariant: both forms iterate in id order, and equality depends only on the contents.

use crate::log::producers::Producer;
use model::ProducerId;
use std::collections::BTreeMap;
use std::collections::btree_map;
use std::slice;

/// Above this count a tree is faster and takes little more memory.
const FEW_MAX: usize = 16;

/// A map from producer id to producer state, compact when small.
#[derive(Clone, Debug)]
pub struct PartitionProducers(Representation);

#[derive(Clone, Debug)]
enum Representation {
    Few(Vec<(ProducerId, Producer)>),
    #[expect(clippy::box_collection, reason = "it is rare, and would make every partition eight bytes larger")]
    Many(Box<BTreeMap<ProducerId, Producer>>),
}

impl Default for PartitionProducers {
    fn default() -> PartitionProducers {
        PartitionProducers(Representation::Few(Vec::new()))
    }
}

impl PartitionProducers {
    pub fn len(&self) -> usize {
        match &self.0 {
            Representation::Few(few) => few.len(),
            Representation::Many(many) => many.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, id: ProducerId) -> Option<&Producer> {
        match &self.0 {
            Representation::Few(few) => few.iter().find(|(known, _)| *known == id).map(|(_, producer)| producer),
            Representation::Many(many) => many.get(&id),
        }
    }

    pub fn get_mut(&mut self, id: ProducerId) -> Option<&mut Producer> {
        match &mut self.0 {
            Representation::Few(few) => few.iter_mut().find(|(known, _)| *known == id).map(|(_, producer)| producer),
            Representation::Many(many) => many.get_mut(&id),
        }
    }

    /// Inserts or replaces a producer.
    pub fn insert(&mut self, id: ProducerId, producer: Producer) {
        match &mut self.0 {
            Representation::Few(few) => match few.binary_search_by_key(&id, |(known, _)| *known) {
                Ok(at) => few[at].1 = producer,
                Err(_) if few.len() == FEW_MAX => {
                    let mut many: BTreeMap<ProducerId, Producer> = few.drain(..).collect();
                    many.insert(id, producer);
                    self.0 = Representation::Many(Box::new(many));
                }
                Err(at) => {
                    // Grow by half, because `Vec` would start with a capacity of four.
                    if few.len() == few.capacity() {
                        few.reserve_exact((few.len() / 2).max(1));
                    }
                    few.insert(at, (id, producer));
                    debug_assert!(few.is_sorted_by(|one, next| one.0 < next.0), "producers are unique and in id order");
                }
            },
            Representation::Many(many) => drop(many.insert(id, producer)),
        }
    }

    pub fn remove(&mut self, id: ProducerId) -> Option<Producer> {
        match &mut self.0 {
            Representation::Few(few) => {
                let at = few.binary_search_by_key(&id, |(known, _)| *known).ok()?;
                let (_, producer) = few.remove(at);
                if few.is_empty() {
                    *few = Vec::new();
                }
                Some(producer)
            }
            Representation::Many(many) => {
                let producer = many.remove(&id)?;
                // Shrink only at half the limit, so that one flapping producer does not convert the container each
                // time.
                if many.len() <= FEW_MAX / 2 {
                    self.0 = Representation::Few(std::mem::take(&mut **many).into_iter().collect());
                }
                Some(producer)
            }
        }
    }

    pub fn clear(&mut self) {
        *self = PartitionProducers::default();
    }

    /// Iterates in id order.
    pub fn iter(&self) -> Iter<'_> {
        match &self.0 {
            Representation::Few(few) => Iter::Few(few.iter()),
            Representation::Many(many) => Iter::Many(many.iter()),
        }
    }

    /// Calls `change` on each producer in id order.
    pub fn each_mut(&mut self, mut change: impl FnMut(ProducerId, &mut Producer)) {
        match &mut self.0 {
            Representation::Few(few) => few.iter_mut().for_each(|(id, producer)| change(*id, producer)),
            Representation::Many(many) => many.iter_mut().for_each(|(id, producer)| change(*id, producer)),
        }
    }
}

impl PartialEq for PartitionProducers {
    fn eq(&self, other: &PartitionProducers) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for PartitionProducers {}

/// See [`PartitionProducers::iter`].
pub enum Iter<'a> {
    Few(slice::Iter<'a, (ProducerId, Producer)>),
    Many(btree_map::Iter<'a, ProducerId, Producer>),
}

impl<'a> Iterator for Iter<'a> {
    type Item = (ProducerId, &'a Producer);

    fn next(&mut self) -> Option<(ProducerId, &'a Producer)> {
        match self {
            Iter::Few(few) => few.next().map(|(id, producer)| (*id, producer)),
            Iter::Many(many) => many.next().map(|(id, producer)| (*id, producer)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::ProducerEpoch;
    use proptest::prelude::*;

    fn producer(epoch: i16) -> Producer {
        Producer::new(ProducerEpoch(epoch))
    }

    proptest! {
        #[test]
        fn both_representations_behave_like_a_map(
            steps in proptest::collection::vec((0..40i64, any::<i16>(), 0..3u8), 0..200),
        ) {
            let mut kept = PartitionProducers::default();
            let mut plain = BTreeMap::new();
            for (id, epoch, what) in steps {
                let id = ProducerId(id);
                match what {
                    0 => prop_assert_eq!(kept.remove(id), plain.remove(&id)),
                    _ => {
                        kept.insert(id, producer(epoch));
                        plain.insert(id, producer(epoch));
                    }
                }
                prop_assert_eq!(kept.get(id), plain.get(&id));
                prop_assert_eq!(kept.get_mut(id), plain.get_mut(&id));
                prop_assert_eq!(kept.len(), plain.len());
                prop_assert!(kept.iter().eq(plain.iter().map(|(id, producer)| (*id, producer))));
            }
        }
    }

    #[test]
    fn one_producer_takes_the_capacity_of_one() {
        let mut kept = PartitionProducers::default();
        kept.insert(ProducerId(1), producer(0));
        assert!(matches!(&kept.0, Representation::Few(few) if few.capacity() == 1));
        assert!(size_of::<(ProducerId, Producer)>() <= 120);
    }
}
