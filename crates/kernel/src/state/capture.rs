// SPDX-License-Identifier: Apache-2.0
//! Captures the state at one frame while later frames keep changing it.
//!
//! Owns: the objects changed since the last checkpoint, and the running capture.
//! Must not know: what happens to the result.
//!
//! A cut increments the generation. An uncaptured object is then encoded *before* its next change, and the rest are
//! encoded in slices. The capture therefore equals the state at the cut, without a pause.
//!
//! Topics and hosted topics are few, so the cut takes them immediately, by reference. Routing state may be large, but
//! its snapshot is O(1) and is encoded in slices.
//!
//! A base also takes all accounts in slices, and the key-value pairs of each store that declares its pairs independent.
//! In any other store, a change of one key can change another key, whose old value would then be lost. The cut
//! therefore copies such a store at once. A delta copies its changed pairs at once too; the memory tail bounds those.

use crate::api::account::Account;
use crate::api::coordinator::{KvPair, StateStore};
use crate::catalog::Topic;
use crate::format::v1::checkpoint::{ObjectBuffer, ObjectKey};
use crate::format::v1::object;
use crate::log::hosted::Hosted;
use crate::log::partition::Partition;
use crate::routing::Binding;
use crate::state::State;
use crate::state::routes::{DurableRoute, RoutesChanged, RoutesWalk};
use crate::tables::account_usage::{ACCOUNT_USAGE, AccountUsage, Life, has_accounts};
use bytes::Bytes;
use model::planted::{Bug, planted};
use model::{Offset, PartitionId, TopicId};
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::sync::Arc;

/// A slice ends after this many bytes of key-value pairs, because one pair can hold a whole message.
const PAIR_BYTES_A_SLICE: usize = 1024 * 1024;

/// The objects changed since the last cut, and the running capture.
#[derive(Debug, Default)]
pub struct Changes {
    generation: u32,
    partitions: Vec<PartitionId>,
    gone: Vec<PartitionId>,
    topics: BTreeSet<TopicId>,
    hosted: BTreeSet<TopicId>,
    pairs: BTreeSet<(u8, Bytes)>,
    pub(crate) routes: RoutesChanged,
    capture: Option<Capture>,
}

/// A running capture.
#[derive(Debug)]
struct Capture {
    is_base: bool,
    /// A base's cursor over all partitions. A delta visits `changed` instead.
    all_from: Option<PartitionId>,
    changed: Vec<PartitionId>,
    topics: Vec<Arc<Topic>>,
    hosted: Vec<Arc<Hosted>>,
    /// A base's cursor over all routing state.
    routes: Option<RoutesWalk>,
    /// A delta's added and removed bindings.
    bindings: btree_map::IntoIter<u64, Option<Arc<Binding>>>,
    pairs: Option<PairsWalk>,
    out: ObjectBuffer,
}

/// A base's cursor over the key-value pairs that [`AccountUsage`] lists. It names a pair by [`AccountUsage::key`].
#[derive(Debug, Default)]
struct PairsWalk {
    /// The pair that the walk has visited last. Empty at the start.
    last: Bytes,
    /// The later pairs that were changed or created since the cut, and that the walk must therefore skip.
    changed: BTreeSet<Bytes>,
}

/// Encodes an exchange or a binding.
pub(super) fn written_route(survivor: &DurableRoute<'_>) -> (ObjectKey, Vec<u8>) {
    match survivor {
        DurableRoute::Exchange(namespace, exchange) => {
            (object::key_exchange(exchange.id), object::encode_exchange(*namespace, exchange))
        }
        DurableRoute::Binding(binding) => (object::key_binding(binding.number), object::encode_binding(binding)),
    }
}

impl Capture {
    fn wants(&self, generation: u32, partition: &Partition) -> bool {
        partition.captured < generation && (self.is_base || partition.dirty)
    }

    fn write(&mut self, partition: &mut Partition) {
        let with_producers = !planted(Bug::DedupeWindowLost);
        self.out.push(&object::key_partition(partition.id), Some(&object::encode_partition(partition, with_producers)));
        let uncaptured = partition.transactions.as_mut().and_then(|transactions| transactions.uncaptured_from.take());
        if let Some(from) = if self.is_base { Some(Offset(0)) } else { uncaptured } {
            object::aborted_pages(partition, from).for_each(|(key, page)| self.out.push(&key, Some(&page)));
        }
    }
}

impl Changes {
    /// The partitions that have changed since the last cut, in any order. Some may be gone, or be listed twice.
    pub(crate) fn partitions(&self) -> &[PartitionId] {
        &self.partitions
    }

    /// Called before a partition changes.
    pub(crate) fn before_change(&mut self, partition: &mut Partition) {
        if let Some(capture) = &mut self.capture
            && partition.captured < self.generation
        {
            if capture.wants(self.generation, partition) {
                capture.write(partition);
            }
            partition.captured = self.generation;
            partition.dirty = false;
        }
        if !partition.dirty {
            partition.dirty = true;
            self.partitions.push(partition.id);
        }
    }

    /// Called for a new partition.
    pub(crate) fn made(&mut self, partition: &mut Partition) {
        partition.captured = self.generation;
        partition.dirty = true;
        self.partitions.push(partition.id);
    }

    /// Called before a partition is dropped.
    pub(crate) fn dropped(&mut self, partition: &mut Partition) {
        self.before_change(partition);
        self.gone.push(partition.id);
    }

    pub(crate) fn topic(&mut self, id: TopicId) {
        self.topics.insert(id);
    }

    pub(crate) fn hosted(&mut self, id: TopicId) {
        self.hosted.insert(id);
    }

    pub(crate) fn pair(&mut self, which: u8, key: &Bytes) {
        self.pairs.insert((which, key.clone()));
    }
}

/// A store's key-value pairs, sorted by key.
pub(crate) fn pairs_of(machine: &dyn StateStore) -> BTreeMap<Bytes, Bytes> {
    let mut pairs = BTreeMap::new();
    machine.snapshot(&mut |pair: KvPair| {
        if let Some(value) = pair.value {
            pairs.insert(pair.key, value);
        }
    });
    pairs
}

impl State {
    /// Starts capturing the current state: everything for a base, or the changes since the previous cut.
    ///
    /// # Panics
    /// If a capture is already running.
    pub(crate) fn begin_capture(&mut self, is_base: bool) {
        assert!(self.changes.capture.is_none(), "one capture at a time");
        let changes = &mut self.changes;
        changes.generation += 1;
        let changed = std::mem::take(&mut changes.partitions);
        let gone = std::mem::take(&mut changes.gone);
        let topics = std::mem::take(&mut changes.topics);
        let hosted = std::mem::take(&mut changes.hosted);
        let pairs = std::mem::take(&mut changes.pairs);
        let routes = std::mem::take(&mut changes.routes);
        let mut capture = Capture {
            is_base,
            all_from: is_base.then_some(PartitionId(0)),
            // A base visits everything.
            changed: if is_base { Vec::new() } else { changed },
            topics: Vec::new(),
            hosted: Vec::new(),
            routes: is_base.then(|| RoutesWalk::of(&self.routes)),
            bindings: if is_base { Default::default() } else { routes.bindings.into_iter() },
            pairs: is_base.then(PairsWalk::default),
            out: ObjectBuffer::default(),
        };
        let meta = object::encode_meta(self.partition_next, self.producer_next, self.queue_ms);
        capture.out.push(&object::key_meta(), Some(&meta));
        if is_base {
            capture.topics = self.topics.all().cloned().collect();
            capture.hosted = self.hosted.values().map(|topic| topic.hosted.clone()).collect();
            for (which, hosted) in &self.stores {
                if self.has_independent_pairs(*which) {
                    debug_assert!(self.walk_finds_all_pairs(*which), "store {which} has a pair that was never applied");
                } else if *which != ACCOUNT_USAGE {
                    let out = &mut capture.out;
                    hosted
                        .store()
                        .snapshot(&mut |pair| out.push(&object::key_pair(*which, &pair.key), pair.value.as_deref()));
                }
            }
        } else {
            for id in topics {
                match self.topics.get(id) {
                    Some(topic) => capture.topics.push(topic.clone()),
                    None => capture.out.push(&object::key_topic(id), None),
                }
            }
            for id in hosted {
                match self.hosted.get(&id) {
                    Some(topic) => capture.hosted.push(topic.hosted.clone()),
                    None => capture.out.push(&object::key_hosted(id), None),
                }
            }
            for id in routes.exchanges {
                let written = self.routes.survivor(id).map(|survivor| written_route(&survivor).1);
                capture.out.push(&object::key_exchange(id), written.as_deref());
            }
            gone.into_iter().for_each(|id| capture.out.push(&object::key_partition(id), None));
            for (which, key) in pairs {
                let value = self.store(which).and_then(|store| store.get(&key));
                capture.out.push(&object::key_pair(which, &key), value.as_deref());
            }
        }
        self.changes.capture = Some(capture);
    }

    /// Encodes up to `objects_max` more objects. Returns the capture once it is complete.
    pub(crate) fn continue_capture(&mut self, objects_max: usize) -> Option<ObjectBuffer> {
        let generation = self.changes.generation;
        let mut left = self.capture_pairs(objects_max)?;
        let capture = self.changes.capture.as_mut()?;
        while left > 0
            && let Some(topic) = capture.topics.pop()
        {
            left -= 1;
            capture.out.push(&object::key_topic(topic.id), Some(&object::encode_topic(&topic)));
        }
        while left > 0
            && let Some(hosted) = capture.hosted.pop()
        {
            left -= 1;
            capture.out.push(&object::key_hosted(hosted.topic), Some(&object::encode_hosted(&hosted)));
        }
        while left > 0
            && let Some((number, binding)) = capture.bindings.next()
        {
            left -= 1;
            let binding = binding.filter(|_| !planted(Bug::BindingsLeftOutOfCheckpoint));
            let written = binding.map(|binding| object::encode_binding(&binding));
            capture.out.push(&object::key_binding(number), written.as_deref());
        }
        if left > 0
            && let Some(walk) = &mut capture.routes
        {
            let out = &mut capture.out;
            let count = walk.next(left, &mut |survivor| {
                if planted(Bug::BindingsLeftOutOfCheckpoint) && matches!(survivor, DurableRoute::Binding(_)) {
                    return;
                }
                let (key, value) = written_route(&survivor);
                out.push(&key, Some(&value));
            });
            if count < left {
                capture.routes = None;
            }
            left = left.saturating_sub(count);
        }
        while left > 0 {
            left -= 1;
            let id = match capture.all_from {
                Some(from) => {
                    let id = self.partitions.ids.range(from..).next().copied();
                    capture.all_from = id.map(|id| PartitionId(id.0.saturating_add(1)));
                    id
                }
                None => capture.changed.pop(),
            };
            let Some(id) = id else {
                debug_assert!(
                    capture.topics.is_empty() && capture.hosted.is_empty() && capture.routes.is_none(),
                    "a capture ends only once it has encoded all topics and routes"
                );
                return self.changes.capture.take().map(|capture| capture.out);
            };
            let Some(partition) = self.partitions.by_id.get_mut(&id) else { continue };
            if capture.wants(generation, partition) {
                capture.write(partition);
                partition.dirty = false;
            }
            partition.captured = generation;
        }
        None
    }

    /// Called before a key-value pair or its account changes, with the store and the key of the entry.
    pub(super) fn before_pair_change(&mut self, which: u8, key: &[u8]) {
        let Some(mut capture) = self.changes.capture.take_if(|capture| capture.pairs.is_some()) else { return };
        let account_key =
            if which == ACCOUNT_USAGE { Bytes::copy_from_slice(key) } else { AccountUsage::key(which, key) };
        if let Some(walk) = &mut capture.pairs
            && let Some((&store, pair_key)) = account_key.split_first()
            && has_accounts(store)
            && account_key > walk.last
            && walk.changed.insert(account_key.clone())
        {
            let account = self.account_usage().and_then(|usage| usage.account_of(store, Life::Durable, pair_key));
            self.write_pair(&mut capture.out, store, pair_key, account);
        }
        self.changes.capture = Some(capture);
    }

    /// Visits up to `pairs_max` more pairs of a base. Returns the rest of that number, or `None` if pairs remain.
    fn capture_pairs(&mut self, pairs_max: usize) -> Option<usize> {
        let mut capture = self.changes.capture.take()?;
        let mut left = Some(pairs_max);
        if let Some((walk, usage)) = capture.pairs.as_mut().zip(self.account_usage()) {
            let last = walk.last.clone();
            let (first_store, after) = last.split_first().map_or((0, None), |(which, key)| (*which, Some(key)));
            let end_bytes = capture.out.bytes() + PAIR_BYTES_A_SLICE;
            for (which, key, account) in usage.pairs_after(first_store, after) {
                left = left.filter(|_| capture.out.bytes() < end_bytes).and_then(|left| left.checked_sub(1));
                if left.is_none() {
                    break;
                }
                walk.last = AccountUsage::key(which, key);
                if !walk.changed.remove(&walk.last) {
                    self.write_pair(&mut capture.out, which, key, account);
                }
            }
        }
        if left.is_some() {
            capture.pairs = None;
        }
        self.changes.capture = Some(capture);
        left
    }

    /// Encodes a pair's account, and the pair itself unless the cut has taken its whole store.
    fn write_pair(&self, out: &mut ObjectBuffer, which: u8, key: &[u8], account: Option<&Account>) {
        if self.has_independent_pairs(which)
            && let Some(value) = self.store(which).and_then(|store| store.get(&Bytes::copy_from_slice(key)))
        {
            out.push(&object::key_pair(which, key), Some(&value));
        }
        if let Some(account) = account {
            out.push(&object::key_pair(ACCOUNT_USAGE, &AccountUsage::key(which, key)), Some(&account.encode()));
        }
    }

    pub(super) fn has_independent_pairs(&self, which: u8) -> bool {
        has_accounts(which) && self.stores.get(&which).is_some_and(|hosted| hosted.properties.has_independent_pairs)
    }

    /// True if a walk gives exactly the store's own snapshot.
    fn walk_finds_all_pairs(&self, which: u8) -> bool {
        let Some((store, usage)) = self.store(which).zip(self.account_usage()) else { return false };
        let listed = usage.pairs_after(which, None).take_while(|(of, ..)| *of == which);
        let keys = listed.map(|(_, key, _)| Bytes::copy_from_slice(key));
        keys.filter_map(|key| store.get(&key).map(|value| (key, value))).eq(pairs_of(store))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Catalog;
    use crate::format::v1::checkpoint::{self, CheckpointState};
    use crate::format::v1::entry::Entry;
    use crate::state::stores::HostedStore;
    use crate::tables::table::{Row, Table};
    use model::storage::{BlobKind, BlobName};
    use model::{Lsn, NamespaceId, ShardEpoch, ShardId};
    use proptest::prelude::*;
    use std::ops::RangeInclusive;

    const INDEPENDENT: u8 = 1;
    const DEPENDENT: u8 = 2;

    /// A key is one byte. Deleting the topic with that first byte removes the pair from the dependent store.
    struct Pairs<const WHICH: u8>;

    impl<const WHICH: u8> Row for Pairs<WHICH> {
        const TABLE: u8 = WHICH;
        type Key = Bytes;
        type Value = Bytes;

        fn mirroring(_key: &[u8]) -> crate::api::coordinator::Mirroring {
            crate::api::coordinator::Mirroring::Stays
        }

        fn held_bytes(_key: &Bytes, _value: &Bytes) -> u64 {
            1
        }

        fn keys_of_topic(topic: TopicId) -> Option<RangeInclusive<Bytes>> {
            (WHICH == DEPENDENT).then(|| vec![topic.0[0]].into()..=vec![topic.0[0]].into())
        }
    }

    fn state() -> State {
        let mut independent = HostedStore::of_table(Table::<Pairs<INDEPENDENT>>::new());
        independent.properties.has_independent_pairs = true;
        let dependent = HostedStore::of_table(Table::<Pairs<DEPENDENT>>::new());
        let stores = vec![independent, dependent, HostedStore::of_table(AccountUsage::default())];
        State::new(Catalog::of_home_shard(ShardId(0)), stores)
    }

    fn put(which: u8, key: &[u8], value: Option<Bytes>) -> Entry {
        Entry::KvPair { which, pair: KvPair { key: Bytes::copy_from_slice(key), value } }
    }

    fn entries() -> impl Strategy<Value = Entry> {
        (0..16u8, INDEPENDENT..=DEPENDENT, 0..6u8, any::<u8>()).prop_map(|(kind, which, key, value)| match kind {
            0 => Entry::TopicDelete(TopicId([key; 16])),
            1..4 => put(which, &[key], None),
            4..9 => {
                let account = Account { namespace: NamespaceId(value.into()), user: None };
                put(ACCOUNT_USAGE, &[which, key], Some(account.encode()))
            }
            _ => put(which, &[key], Some(vec![value].into())),
        })
    }

    fn stored(captured: &ObjectBuffer) -> Vec<(ObjectKey, Vec<u8>)> {
        let name = BlobName { shard: ShardId(0), kind: BlobKind::Checkpoint, number: 1 };
        let epoch = ShardEpoch(1);
        let segments = Vec::new();
        let base =
            CheckpointState { name, epoch, is_base: true, base_number: 1, previous: None, lsn: Lsn(1), segments };
        let mut objects = Vec::new();
        checkpoint::decode(&captured.encode(&base).concat(), name, |key, value| objects.push((key, value.unwrap())))
            .unwrap();
        objects
    }

    proptest! {
        #[test]
        fn a_base_has_the_pairs_and_accounts_of_its_cut_whatever_changes_between_its_slices(
            earlier in prop::collection::vec(entries(), 0..40),
            between_slices in prop::collection::vec(prop::collection::vec(entries(), 0..4), 0..14),
        ) {
            let mut state = state();
            earlier.iter().for_each(|entry| state.apply(Lsn(1), entry));
            let expected = state.objects();
            state.begin_capture(true);
            let captured = between_slices.iter().find_map(|later| {
                later.iter().for_each(|entry| state.apply(Lsn(2), entry));
                state.continue_capture(1)
            });
            let captured = captured.or_else(|| state.continue_capture(usize::MAX)).unwrap();
            prop_assert_eq!(stored(&captured), expected);
        }
    }

    #[test]
    fn the_cut_of_a_base_encodes_no_independent_pair_and_each_slice_only_its_share() {
        for (value_bytes, pairs_a_slice) in [(0, 4), (PAIR_BYTES_A_SLICE / 2, 2)] {
            let mut state = state();
            let value = Bytes::from(vec![0; value_bytes]);
            (0..13).for_each(|key| state.apply(Lsn(1), &put(INDEPENDENT, &[key], Some(value.clone()))));
            state.begin_capture(true);
            for slice_count in 0..3 {
                let objects = stored(&state.changes.capture.as_ref().unwrap().out);
                let pair_count = objects.iter().filter(|(key, _)| key.kind == object::PAIR).count();
                assert_eq!(pair_count, pairs_a_slice * slice_count);
                assert!(state.continue_capture(4).is_none());
            }
        }
    }
}
