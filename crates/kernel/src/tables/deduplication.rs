// SPDX-License-Identifier: Apache-2.0
//! Remembers the ids of published messages for a time, each with the answer that its publisher got.
//!
//! Owns: the key-value pairs, their index and their expiry. Must not know: what a fingerprint covers, or what an answer
//! means.
//!
//! A shard has two of these stores. `shard/queues/publish/deduplication.rs` fills the kernel's own. The FIFO queues of
//! SQS keep theirs under that head's number, where the data and the nodes of format 4 expect those pairs.
//!
//! ```text
//! key:    1 | namespace u64 | number u64      big-endian; a mirror gets these pairs
//!         0 | number u64                      before format 5; these pairs stay at their site
//! value:  expiry ms u64 | for each message { fingerprint, 16 bytes | answer, 16 bytes }
//! ```
//! Invariant: a higher number never expires earlier, so a sweep looks only at the first pairs.
//!
//! Bound: the publisher pays for a pair. Without room the publish is refused, and no pair is dropped early.
//! Pairs expire by themselves, so deleting a queue, a user or a namespace needs no purge.

use crate::api::command::Ctx;
use crate::api::coordinator::{
    Coordinator, CoordinatorCall, Decision, KvPair, LogCapacity, Mirroring, Properties, ShardChange, StateStore,
};
use crate::api::live_state::HandoverState;
use crate::auth::CopyOf;
use bytes::Bytes;
use model::{NamespaceId, Now, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

/// The store number of the kernel's own ids, as stored.
pub const DEDUPLICATION: u8 = 148;

/// A number is a time in milliseconds, shifted by this many bits. Each millisecond thus has a million numbers, and 64
/// bits last until the year 2527.
pub const NUMBER_SHIFT: u32 = 20;
const LOCAL: u8 = 0;
const MIRRORED: u8 = 1;
const EXPIRY_BYTES: usize = 8;
const ROW_BYTES: usize = 32;
/// A key-value pair's entry in a map and its allocation, and the shard's entry for the pair's account.
const PAIR_BYTES: usize = 256;
/// A fingerprint and a number in a map whose nodes are half full.
const INDEX_BYTES: usize = 48;
/// One sweep deletes at most this many key-value pairs, which keeps the shard's turn short.
const SWEPT_MAX: usize = 2_048;
/// Sweeps wait this long, so that many key-value pairs share a frame.
const SWEEP_PAUSE_MS: u64 = 1_000;
/// The pause after a sweep that has reached [`SWEPT_MAX`].
const BUSY_PAUSE_MS: u64 = 10;
/// The pause while only mirrored pairs remain, which a sweep walks through in vain.
const MIRROR_PAUSE_MS: u64 = 60_000;

/// The start of a SHA-256 digest over an id and its scope.
pub type Fingerprint = [u8; 16];
/// The part of the first publisher's answer that a duplicate needs.
pub type Answer = [u8; 16];

/// Names one pair. The numbers of two namespaces may overlap, because they may be at home at different sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The number of the pair's first message. The other messages count on from there.
    pub number: u64,
    /// `None` before format 5.
    pub namespace: Option<NamespaceId>,
}

/// A store of ids. It takes no requests, and is a coordinator only for its timer.
#[derive(Debug)]
pub struct Deduplicator {
    which: u8,
    window_ms_max: u64,
    pairs: BTreeMap<Key, Box<[u8]>>,
    /// The number of the latest pair with each fingerprint, under [`Key::indexed`].
    index: BTreeMap<Fingerprint, u64>,
    /// The generation of each queue that has been purged. The kernel stores these, and charges their memory.
    generations: BTreeMap<PartitionId, u64>,
    /// The id that each queue from another site has there. The kernel stores and charges these too.
    origins: BTreeMap<PartitionId, PartitionId>,
    /// The namespaces whose pairs another site deletes.
    suspended: BTreeSet<NamespaceId>,
    /// The latest expiry of a pair from before format 5.
    local_expiry_ms: u64,
    number_next: u64,
    bytes: u64,
    log_capacity: LogCapacity,
    sweep_due_us: u64,
}

impl Key {
    /// The pair that remembers these messages until `expiry_ms`.
    pub fn pair(self, expiry_ms: u64, rows: impl Iterator<Item = (Fingerprint, Answer)>) -> KvPair {
        let rows = rows.flat_map(|(fingerprint, answer)| fingerprint.into_iter().chain(answer));
        KvPair { key: self.encode(), value: Some(expiry_ms.to_le_bytes().into_iter().chain(rows).collect()) }
    }

    fn encode(self) -> Bytes {
        let number = self.number.to_be_bytes();
        match self.namespace {
            Some(namespace) => [&[MIRRORED][..], &namespace.0.to_be_bytes(), &number].concat().into(),
            None => [&[LOCAL][..], &number].concat().into(),
        }
    }

    fn decode(key: &[u8]) -> Option<Key> {
        let (kind, numbers) = key.split_first()?;
        let (namespace, number) = match (*kind, numbers.as_chunks()) {
            (LOCAL, ([number], [])) => (None, number),
            (MIRRORED, ([namespace, number], [])) => (Some(NamespaceId(u64::from_be_bytes(*namespace))), number),
            _ => return None,
        };
        Some(Key { number: u64::from_be_bytes(*number), namespace })
    }

    /// A mirrored fingerprint cannot cover the namespace's id, which differs between sites. The index mixes it in.
    fn indexed(namespace: Option<NamespaceId>, fingerprint: Fingerprint) -> Fingerprint {
        (u128::from_le_bytes(fingerprint) ^ namespace.map_or(0, |namespace| namespace.0.into())).to_le_bytes()
    }
}

impl Deduplicator {
    /// `which` is the store's number, and no id may be remembered for longer than `window_ms_max`.
    pub fn new(which: u8, window_ms_max: u64) -> Deduplicator {
        Deduplicator {
            which,
            window_ms_max,
            pairs: BTreeMap::new(),
            index: BTreeMap::new(),
            generations: BTreeMap::new(),
            origins: BTreeMap::new(),
            suspended: BTreeSet::new(),
            local_expiry_ms: 0,
            number_next: 0,
            bytes: 0,
            log_capacity: LogCapacity::default(),
            sweep_due_us: 0,
        }
    }

    /// The number and the answer of the message with this fingerprint, unless its window has ended.
    pub fn find(&self, now: Now, namespace: Option<NamespaceId>, fingerprint: Fingerprint) -> Option<(u64, Answer)> {
        let number = *self.index.get(&Key::indexed(namespace, fingerprint))?;
        let value = self.pairs.get(&Key { number, namespace }).filter(|value| now.wall_ms < expiry_ms(value))?;
        (number..).zip(rows(value)).find(|(_, row)| row.0 == fingerprint).map(|(number, (_, answer))| (number, answer))
    }

    /// True while a pair from before format 5 may count.
    pub fn has_local_pairs(&self, now: Now) -> bool {
        now.wall_ms < self.local_expiry_ms
    }

    /// A number above those of all messages since the start, and of all messages that are remembered.
    pub fn number_next(&self) -> u64 {
        self.number_next
    }

    /// An unused number for a pair that expires at this time. It keeps pairs with different windows in order.
    pub(crate) fn number_for(&self, expiry_ms: u64) -> u64 {
        let mut number = expiry_ms << NUMBER_SHIFT;
        // Only the millionth pair of a millisecond takes a second round.
        loop {
            let end = Key { number: ((number >> NUMBER_SHIFT) + 1) << NUMBER_SHIFT, namespace: None };
            match self.pairs.range(..end).next_back() {
                Some((last, _)) if last.number >= number => number = last.number + 1,
                _ => return number,
            }
        }
    }

    /// The id that a queue has at the site that created it. A fingerprint over this id holds after a switch.
    pub fn origin(&self, queue: PartitionId) -> PartitionId {
        self.origins.get(&queue).copied().unwrap_or(queue)
    }

    /// The number of a queue's purges, if any. A fingerprint covers it, so that a purged message keeps out no later
    /// message.
    pub fn generation(&self, queue: PartitionId) -> Option<u64> {
        self.generations.get(&queue).copied()
    }

    /// The memory of a key-value pair with this many messages.
    pub fn memory_bytes(count: usize) -> u64 {
        (PAIR_BYTES + count * (ROW_BYTES + INDEX_BYTES)) as u64
    }
}

impl Coordinator for Deduplicator {
    fn properties(&self) -> Properties {
        Properties { uses_queue_clock: true, has_independent_pairs: true, ..Properties::default() }
    }

    fn permits(&self, _ctx: &Ctx, _input: &Bytes) -> bool {
        false
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        call.reply(Bytes::new())
    }

    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    fn poll_timeout(&self) -> Option<u64> {
        (!self.pairs.is_empty() && self.log_capacity != LogCapacity::ForConsumers).then_some(self.sweep_due_us)
    }

    fn handle_timeout(&mut self, now: Now) -> Decision {
        // A key-value pair from a clock that ran far ahead would otherwise keep all later pairs.
        let live_ms = now.wall_ms + 1..=now.wall_ms + 2 * self.window_ms_max;
        let is_over = |value: &[u8]| !live_ms.contains(&expiry_ms(value));
        let own = self.pairs.iter().filter(|(key, _)| key.namespace.is_none_or(|it| !self.suspended.contains(&it)));
        let over = own.clone().take_while(|(_, value)| is_over(value)).take(SWEPT_MAX);
        let pairs: Vec<KvPair> = over.map(|(key, _)| KvPair { key: key.encode(), value: None }).collect();
        let pause_ms = match own.map(|(_, value)| value).nth(pairs.len()) {
            Some(next) if is_over(next) => BUSY_PAUSE_MS,
            Some(next) => SWEEP_PAUSE_MS.max(expiry_ms(next) - now.wall_ms),
            None if self.pairs.len() > pairs.len() => MIRROR_PAUSE_MS,
            None => SWEEP_PAUSE_MS,
        };
        self.sweep_due_us = now.mono_us_after_ms(pause_ms);
        Decision { pairs, ..Decision::default() }
    }

    fn set_suspended(&mut self, _now: Now, namespace: NamespaceId, is_suspended: bool) -> Decision {
        if is_suspended {
            self.suspended.insert(namespace);
        } else {
            self.suspended.remove(&namespace);
            self.sweep_due_us = 0;
        }
        Decision::default()
    }

    fn observe(&mut self, change: ShardChange<'_>) {
        match change {
            ShardChange::LogCapacity(capacity) => self.log_capacity = capacity,
            ShardChange::Purged { queue, generation: 0 } => drop(self.generations.remove(&queue)),
            ShardChange::Purged { queue, generation } => drop(self.generations.insert(queue, generation)),
            ShardChange::Received { queue, origin: None } => drop(self.origins.remove(&queue)),
            ShardChange::Received { queue, origin: Some(origin) } => drop(self.origins.insert(queue, origin)),
            _ => {}
        }
    }
}

impl StateStore for Deduplicator {
    fn which(&self) -> u8 {
        self.which
    }

    fn mirroring(&self, key: &[u8]) -> Mirroring {
        if key.first() == Some(&MIRRORED) { Mirroring::AFTER_KIND } else { Mirroring::Stays }
    }

    fn held_bytes(&self) -> u64 {
        self.bytes
    }

    fn pair_bytes(&self, _key: &[u8], value: &[u8]) -> u64 {
        Deduplicator::memory_bytes(value.len() / ROW_BYTES)
    }

    fn knows(&self, key: &[u8], _value: Option<&[u8]>) -> bool {
        Key::decode(key).is_some()
    }

    fn apply(&mut self, pair: &KvPair) {
        let Some(key) = Key::decode(&pair.key) else { return };
        if let Some(before) = self.pairs.remove(&key) {
            self.bytes -= self.pair_bytes(&pair.key, &before);
            for (fingerprint, _) in rows(&before) {
                let fingerprint = Key::indexed(key.namespace, fingerprint);
                if self.index.get(&fingerprint) == Some(&key.number) {
                    self.index.remove(&fingerprint);
                }
            }
        }
        let Some(value) = &pair.value else { return };
        self.bytes += self.pair_bytes(&pair.key, value);
        for (fingerprint, _) in rows(value) {
            let latest = self.index.entry(Key::indexed(key.namespace, fingerprint)).or_default();
            *latest = key.number.max(*latest);
        }
        self.number_next = self.number_next.max(key.number + rows(value).count() as u64);
        if key.namespace.is_none() {
            self.local_expiry_ms = self.local_expiry_ms.max(expiry_ms(value));
        }
        // The timer may wait for a pair with a much longer window.
        let is_first = self.pairs.first_key_value().is_some_and(|(first, _)| key < *first);
        if is_first && key.namespace.is_none_or(|it| !self.suspended.contains(&it)) {
            self.sweep_due_us = 0;
        }
        self.pairs.insert(key, value[..].into());
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        for (key, value) in &self.pairs {
            emit(KvPair { key: key.encode(), value: Some(Bytes::copy_from_slice(value)) });
        }
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.pairs.get(&Key::decode(key)?).map(|value| Bytes::copy_from_slice(value))
    }
}

fn expiry_ms(value: &[u8]) -> u64 {
    value.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

fn rows(value: &[u8]) -> impl Iterator<Item = (Fingerprint, Answer)> {
    let (halves, _) = value.get(EXPIRY_BYTES..).unwrap_or_default().as_chunks::<16>();
    halves.as_chunks::<2>().0.iter().map(|[fingerprint, answer]| (*fingerprint, *answer))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Each step waits, runs the timer if it is due, and then publishes an id with a window or restarts.
        #[test]
        fn an_id_counts_exactly_for_its_window_and_then_frees_its_memory(
            steps in proptest::collection::vec((0..3_000u64, 0..2u64, 0..4u8, 1..20_000u64, 0..8u8), 1..60),
        ) {
            let mut store = Deduplicator::new(DEDUPLICATION, 20_000);
            let mut model = BTreeMap::new();
            let mut now = Now { mono_us: 0, wall_ms: 1_800_000_000_000 };
            for (step, (wait_ms, namespace, id, window_ms, restart)) in (0u8..).zip(steps) {
                now = Now { mono_us: now.mono_us_after_ms(wait_ms), wall_ms: now.wall_ms + wait_ms };
                if store.poll_timeout().is_some_and(|due_us| due_us <= now.mono_us) {
                    store.handle_timeout(now).pairs.iter().for_each(|pair| store.apply(pair));
                }
                let is_overdue = |value: &[u8]| expiry_ms(value) + SWEEP_PAUSE_MS < now.wall_ms;
                prop_assert!(!store.pairs.values().any(|value| is_overdue(value)));
                if restart == 0 {
                    let before = std::mem::replace(&mut store, Deduplicator::new(DEDUPLICATION, 20_000));
                    before.snapshot(&mut |pair| store.apply(&pair));
                }
                let namespace = Some(NamespaceId(namespace));
                let expected = model.get(&(namespace, id)).filter(|(expiry_ms, _)| now.wall_ms < *expiry_ms);
                let found = store.find(now, namespace, [id; 16]).map(|(_, answer)| answer);
                prop_assert_eq!(found, expected.map(|(_, answer)| *answer));
                if found.is_none() {
                    let expiry_ms = now.wall_ms + window_ms;
                    let key = Key { number: store.number_for(expiry_ms), namespace };
                    store.apply(&key.pair(expiry_ms, [([id; 16], [step; 16])].into_iter()));
                    model.insert((namespace, id), (expiry_ms, [step; 16]));
                }
            }
            now.wall_ms += 20_000;
            store.handle_timeout(now).pairs.iter().for_each(|pair| store.apply(pair));
            prop_assert_eq!((store.held_bytes(), store.index.len(), store.poll_timeout()), (0, 0, None));
        }
    }
}
