// SPDX-License-Identifier: Apache-2.0
//! Tells whether two sites' queues of one name share their offsets, and up to which offset.
//!
//! Owns: the key-value pairs that store this. Must not know:
//! what a link does with the answer (`shard/mirror/objects/`).
//!
//! A queue has one [`Uid`] at all sites. A **fork** is a random number for a namespace's history since its latest
//! forced promotion. That promotion notes each queue's end: the former primary's records from there on are orphans.
//! The promotion also stores a digest of each pair with a message, and of each definition's name. The former
//! primary's other messages and definitions are orphans.
//!
//! A site that is restored from a backup gives used offsets to other records. A [`Stamp`] on each page reveals this.
//!
//! ```text
//! key (big-endian)                  value (little-endian)
//! 0 | namespace u64                 salt u64 | fork u64                           a namespace that has had a link
//! 1 | queue u64                     uid | fork u64 | the namespace's fork u64     a queue that a mirror has received
//! 2 | namespace u64 | uid           fork before u64 | fork after u64 | end u64    a queue at a forced promotion
//! 3 | namespace u64 | queue u64     the former name, or nothing for delays        a queue of orphans
//! 4 | namespace u64                 count u64                                     the last stamp that has left
//! 5 | namespace u64                 salt u64 | count u64                          the last stamp that has arrived
//! 6 | namespace u64 | first digest  ascending digests, u64 each                   messages at a forced promotion
//! 7 | namespace u64 | shard u64     term u64 | history u64 | frame u64            a primary's last applied change
//! 8 | namespace u64 | number u64    a chunk of `format/v1/change.rs`              an orphaned definition
//! ```
//! Bound: a queue has one pair of kind 1 or 3, which ends with the queue. A promotion replaces all of kinds 2 and 6.

use crate::api::coordinator::{KvPair, Mirroring, ShardChange};
use crate::format::v1::entry::Entry;
use crate::mirror::ancestry::{HistoryId, Position};
use crate::tables::table::{Codec, Row, Table};
use bytes::Bytes;
use model::{NamespaceId, Offset, PartitionId, ShardId};
use std::sync::Arc;

/// The store number of the lineages, as stored.
pub const LINEAGES: u8 = 146;
/// The memory of one key-value pair in a half-full tree.
const ROW_BYTES: u64 = 112;
/// One key-value pair holds this many digests, which take 32 KiB.
const DIGESTS_MAX: usize = 4_096;

/// Names a queue at all sites: the salt of the site that has created the queue, and the queue's id there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Uid(pub u64, pub u64);

/// Two queues with the same lineage have the same record at each offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lineage {
    pub uid: Uid,
    pub fork: u64,
}

/// A namespace's numbers. Both are 0 before its first link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Branch {
    pub salt: u64,
    pub fork: u64,
}

/// Numbers a page that the site with this salt has sent to any mirror. The count is durable before the page leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub salt: u64,
    pub count: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Branch(NamespaceId),
    Received(PartitionId),
    Forked(NamespaceId, Uid),
    Orphans(NamespaceId, PartitionId),
    Sent(NamespaceId),
    PeerStamp(NamespaceId),
    Had(NamespaceId, u64),
    Applied(NamespaceId, u64),
    Definition(NamespaceId, u64),
}

impl Codec for Key {
    fn encode(&self) -> Bytes {
        let (kind, numbers): (u8, &[u64]) = match *self {
            Key::Branch(namespace) => (0, &[namespace.0]),
            Key::Received(queue) => (1, &[queue.0]),
            Key::Forked(namespace, Uid(salt, id)) => (2, &[namespace.0, salt, id]),
            Key::Orphans(namespace, queue) => (3, &[namespace.0, queue.0]),
            Key::Sent(namespace) => (4, &[namespace.0]),
            Key::PeerStamp(namespace) => (5, &[namespace.0]),
            Key::Had(namespace, first) => (6, &[namespace.0, first]),
            Key::Applied(namespace, shard) => (7, &[namespace.0, shard]),
            Key::Definition(namespace, number) => (8, &[namespace.0, number]),
        };
        [kind].into_iter().chain(numbers.iter().flat_map(|number| number.to_be_bytes())).collect()
    }

    fn decode(key: &[u8]) -> Option<Key> {
        let (kind, rest) = key.split_first()?;
        let (numbers, []) = rest.as_chunks() else { return None };
        let number = |bytes: &[u8; 8]| u64::from_be_bytes(*bytes);
        Some(match (kind, numbers) {
            (0, [namespace]) => Key::Branch(NamespaceId(number(namespace))),
            (1, [queue]) => Key::Received(PartitionId(number(queue))),
            (2, [namespace, salt, id]) => Key::Forked(NamespaceId(number(namespace)), Uid(number(salt), number(id))),
            (3, [namespace, queue]) => Key::Orphans(NamespaceId(number(namespace)), PartitionId(number(queue))),
            (4, [namespace]) => Key::Sent(NamespaceId(number(namespace))),
            (5, [namespace]) => Key::PeerStamp(NamespaceId(number(namespace))),
            (6, [namespace, first]) => Key::Had(NamespaceId(number(namespace)), number(first)),
            (7, [namespace, shard]) => Key::Applied(NamespaceId(number(namespace)), number(shard)),
            (8, [namespace, at]) => Key::Definition(NamespaceId(number(namespace)), number(at)),
            _ => return None,
        })
    }
}

impl Key {
    pub(crate) fn entry(self, value: Option<Bytes>) -> Entry {
        Entry::KvPair { which: LINEAGES, pair: KvPair { key: self.encode(), value } }
    }

    fn put(self, numbers: &[u64]) -> Entry {
        self.entry(Some(numbers.iter().flat_map(|number| number.to_le_bytes()).collect()))
    }

    pub(crate) fn removal(self) -> Entry {
        self.entry(None)
    }
}

impl Branch {
    pub(crate) fn entry(self, namespace: NamespaceId) -> Entry {
        Key::Branch(namespace).put(&[self.salt, self.fork])
    }
}

impl Stamp {
    pub(crate) fn sent(self, namespace: NamespaceId) -> Entry {
        Key::Sent(namespace).put(&[self.count])
    }

    pub(crate) fn peer_stamp(self, namespace: NamespaceId) -> Entry {
        Key::PeerStamp(namespace).put(&[self.salt, self.count])
    }

    /// True if both stamps are one site's, and this stamp is the later.
    pub(crate) fn continues(self, other: Stamp) -> bool {
        self.salt == other.salt && self.count > other.count
    }
}

impl Lineage {
    /// The entry for a queue that a mirror receives while its namespace is on `branch`.
    pub(crate) fn received(self, queue: PartitionId, branch: Branch) -> Entry {
        Key::Received(queue).put(&[self.uid.0, self.uid.1, self.fork, branch.fork])
    }

    /// The entry for a queue that ends at `end` when its namespace begins the fork `after`.
    pub(crate) fn forked(self, namespace: NamespaceId, after: u64, end: u64) -> Entry {
        Key::Forked(namespace, self.uid).put(&[self.fork, after, end])
    }
}

/// The news for coordinators in one of this table's pairs.
pub(crate) fn change_in(pair: &KvPair) -> Option<ShardChange<'static>> {
    let Key::Received(queue) = Key::decode(&pair.key)? else { return None };
    let id = pair.value.as_ref().and_then(|value| value.as_chunks().0.get(1));
    Some(ShardChange::Received { queue, origin: id.map(|id| PartitionId(u64::from_le_bytes(*id))) })
}

/// The entry for a queue of orphans. Records with their own routes have no `former_name`.
pub(crate) fn orphans_entry(namespace: NamespaceId, queue: PartitionId, former_name: Option<&str>) -> Entry {
    Key::Orphans(namespace, queue).entry(Some(Bytes::copy_from_slice(former_name.unwrap_or_default().as_bytes())))
}

/// The entries for the digests of the key-value pairs that hold a message at a forced promotion.
pub(crate) fn had_entries(namespace: NamespaceId, mut digests: Vec<u64>) -> Vec<Entry> {
    digests.sort_unstable();
    digests.dedup();
    digests.chunks(DIGESTS_MAX).map(|chunk| Key::Had(namespace, chunk[0]).put(chunk)).collect()
}

/// The entry for the position of a shard of the primary site, up to which a mirror has taken that shard's changes.
pub(crate) fn applied_entry(namespace: NamespaceId, term: u64, shard: ShardId, position: Position) -> Entry {
    Key::Applied(namespace, shard.0.into()).put(&[term, position.history.0, position.offset.0])
}

/// A home shard's lineages.
pub(crate) type Lineages = Table<LineageRow>;

impl Lineages {
    fn numbers<const N: usize>(&self, key: Key) -> Option<[u64; N]> {
        let numbers: [[u8; 8]; N] = self.rows().get(&key)?.as_chunks().0.try_into().ok()?;
        Some(numbers.map(u64::from_le_bytes))
    }

    pub(crate) fn has(&self, key: Key) -> bool {
        self.rows().contains_key(&key)
    }

    pub(crate) fn branch(&self, namespace: NamespaceId) -> Branch {
        self.numbers(Key::Branch(namespace)).map_or_else(Branch::default, |[salt, fork]| Branch { salt, fork })
    }

    /// This site's last stamp.
    pub(crate) fn sent(&self, namespace: NamespaceId) -> Stamp {
        let count = self.numbers(Key::Sent(namespace)).map_or(0, |[count]| count);
        Stamp { salt: self.branch(namespace).salt, count }
    }

    /// The last stamp that this site has got as a mirror.
    pub(crate) fn peer_stamp(&self, namespace: NamespaceId) -> Option<Stamp> {
        self.numbers(Key::PeerStamp(namespace)).map(|[salt, count]| Stamp { salt, count })
    }

    pub(crate) fn applied_keys(&self, namespace: NamespaceId) -> impl Iterator<Item = Key> {
        self.rows().range(Key::Applied(namespace, 0)..=Key::Applied(namespace, u64::MAX)).map(|(key, _)| *key)
    }

    /// The positions of [`applied_entry`] in one term.
    pub(crate) fn applied(&self, namespace: NamespaceId, term: u64) -> Vec<(ShardId, Position)> {
        let position = |key| {
            let Key::Applied(_, shard) = key else { return None };
            let [_, history, frame] = self.numbers(key).filter(|[stored_term, _, _]| *stored_term == term)?;
            Some((ShardId(shard as u32), Position { history: HistoryId(history), offset: Offset(frame) }))
        };
        self.applied_keys(namespace).filter_map(position).collect()
    }

    /// The orphaned definitions from this number on.
    pub(crate) fn definitions(&self, namespace: NamespaceId, from: u64) -> impl Iterator<Item = (u64, &[u8])> {
        let rows = self.rows().range(Key::Definition(namespace, from)..=Key::Definition(namespace, u64::MAX));
        rows.filter_map(
            |(key, chunk)| if let Key::Definition(_, number) = key { Some((*number, &**chunk)) } else { None },
        )
    }

    /// The namespaces that have had a link.
    pub(crate) fn namespaces(&self) -> impl Iterator<Item = NamespaceId> {
        self.rows().keys().map_while(|key| if let Key::Branch(namespace) = key { Some(*namespace) } else { None })
    }

    /// A received queue keeps its own fork only until its namespace takes another. A failback can therefore stop
    /// halfway, and a promotion need not rewrite the key-value pair.
    pub(crate) fn of(&self, namespace: NamespaceId, queue: PartitionId) -> Lineage {
        let branch = self.branch(namespace);
        match self.numbers(Key::Received(queue)) {
            Some([salt, id, fork, under]) => {
                Lineage { uid: Uid(salt, id), fork: if under == branch.fork { fork } else { branch.fork } }
            }
            None => Lineage { uid: Uid(branch.salt, queue.0), fork: branch.fork },
        }
    }

    /// The offset below which this site has had every record of a queue on another fork. 0 if that is unknown.
    pub(crate) fn shared_end(&self, namespace: NamespaceId, other: Lineage) -> u64 {
        match self.numbers(Key::Forked(namespace, other.uid)) {
            Some([before, after, end]) if (before, after) == (other.fork, self.branch(namespace).fork) => end,
            _ => 0,
        }
    }

    /// True if this site had a key-value pair with this digest at its latest forced promotion.
    pub(crate) fn has_had(&self, namespace: NamespaceId, digest: u64) -> bool {
        let chunk = self.rows().range(Key::Had(namespace, 0)..=Key::Had(namespace, digest)).next_back();
        let number = |bytes: &[u8; 8]| u64::from_le_bytes(*bytes);
        chunk.is_some_and(|(_, digests)| digests.as_chunks().0.binary_search_by_key(&digest, number).is_ok())
    }

    /// All digests of [`Self::has_had`].
    pub(crate) fn had(&self, namespace: NamespaceId) -> impl Iterator<Item = u64> {
        let rows = self.rows().range(Key::Had(namespace, 0)..=Key::Had(namespace, u64::MAX));
        rows.flat_map(|(_, digests)| digests.as_chunks().0).map(|bytes| u64::from_le_bytes(*bytes))
    }

    /// The key-value pairs of the latest forced promotion.
    pub(crate) fn forked_keys(&self, namespace: NamespaceId) -> Vec<Key> {
        let range = Key::Forked(namespace, Uid(0, 0))..=Key::Forked(namespace, Uid(u64::MAX, u64::MAX));
        let had = self.rows().range(Key::Had(namespace, 0)..=Key::Had(namespace, u64::MAX));
        self.rows().range(range).chain(had).map(|(key, _)| *key).collect()
    }

    /// The queues of orphans from this id on, with their former names.
    pub(crate) fn orphans(
        &self,
        namespace: NamespaceId,
        from: PartitionId,
    ) -> impl Iterator<Item = (PartitionId, Option<Arc<str>>)> {
        let rows = self.rows().range(Key::Orphans(namespace, from)..=Key::Orphans(namespace, PartitionId(u64::MAX)));
        rows.filter_map(|(key, name)| {
            let Key::Orphans(_, queue) = key else { return None };
            Some((*queue, (!name.is_empty()).then(|| String::from_utf8_lossy(name).into())))
        })
    }
}

pub(crate) struct LineageRow;

impl Row for LineageRow {
    const TABLE: u8 = LINEAGES;
    type Key = Key;
    type Value = Box<[u8]>;

    /// A queue's lineage travels with the queue.
    fn mirroring(_key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn held_bytes(key: &Key, value: &Self::Value) -> u64 {
        let value_bytes = if let Key::Had(..) | Key::Definition(..) = key { value.len() } else { 0 };
        ROW_BYTES + value_bytes as u64
    }
}
