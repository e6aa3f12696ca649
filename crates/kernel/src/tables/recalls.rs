// SPDX-License-Identifier: Apache-2.0
//! The ids of delayed records that their publishers have recalled.
//!
//! Owns: the key-value pairs that store recalls. Must not know:
//! where delayed records wait (`shard/queues/publish/delays.rs`).
//!
//! ```text
//! key:   namespace u64 | topic text | id
//! value: recalled ms u64 | kept until ms u64
//! ```
//! Bound: `BYTES_MAX` of memory. Further recalls are rejected until earlier recalls expire.

use crate::api::coordinator::{KvPair, Mirroring, StateStore};
use crate::api::error::Full;
use crate::format::v1::fields::{Fields, put_text};
use crate::limits::capacity::{Bound, Capacity};
use bytes::Bytes;
use model::NamespaceId;
use std::collections::{BTreeMap, BTreeSet};

/// The store number of the recalls, as stored.
pub const RECALLS: u8 = 129;

const BYTES_MAX: usize = 32 * 1024 * 1024;
/// The memory of one recall in both maps, without its key.
const ROW_BYTES: usize = 192;

/// One recall, in queue time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recalled {
    /// Records that arrive later under the same id are not recalled.
    pub at_ms: u64,
    pub until_ms: u64,
}

impl Recalled {
    pub(crate) fn encode(&self) -> Bytes {
        [self.at_ms.to_le_bytes(), self.until_ms.to_le_bytes()].concat().into()
    }
}

/// A shard's recalls by key and by expiry.
#[derive(Debug, Default)]
pub(crate) struct Recalls {
    by_key: BTreeMap<Bytes, Recalled>,
    by_expiry: BTreeSet<(u64, Bytes)>,
    bytes: usize,
}

impl Recalls {
    pub(crate) fn key(namespace: NamespaceId, topic: &str, id: &[u8]) -> Bytes {
        let mut key = namespace.0.to_le_bytes().to_vec();
        put_text(&mut key, topic);
        key.extend_from_slice(id);
        key.into()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Recalled> {
        self.by_key.get(key).copied()
    }

    /// Checks that the caller has room for a recall with this key.
    pub(crate) fn check_capacity(&self, capacity: &Capacity, topic: &str, key: &[u8]) -> Result<(), Full> {
        let bound = Bound { setting: "recalls", bytes_max: BYTES_MAX as u64, used_bytes: self.bytes as u64 };
        let more_bytes = if self.by_key.contains_key(key) { 0 } else { ROW_BYTES + key.len() };
        capacity.within(bound).check(format_args!("topic {topic}"), more_bytes as u64)
    }

    /// The expiry, namespace and key of each recall, earliest expiry first.
    pub(crate) fn oldest(&self) -> impl Iterator<Item = (u64, NamespaceId, &Bytes)> {
        self.by_expiry.iter().map(|(until_ms, key)| (*until_ms, NamespaceId(Fields::of(key).u64()), key))
    }
}

impl StateStore for Recalls {
    fn which(&self) -> u8 {
        RECALLS
    }

    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::NamespaceLittleEndian { at: 0 }
    }

    fn held_bytes(&self) -> u64 {
        self.bytes as u64
    }

    fn apply(&mut self, pair: &KvPair) {
        // A replayed pair is a slice that would keep its whole frame in memory.
        let key = Bytes::copy_from_slice(&pair.key);
        if let Some(before) = self.by_key.remove(&key) {
            self.by_expiry.remove(&(before.until_ms, key.clone()));
            self.bytes -= ROW_BYTES + key.len();
        }
        if let Some(mut fields) = pair.value.as_deref().map(Fields::of) {
            let recalled = Recalled { at_ms: fields.u64(), until_ms: fields.u64() };
            self.bytes += ROW_BYTES + key.len();
            self.by_expiry.insert((recalled.until_ms, key.clone()));
            self.by_key.insert(key, recalled);
        }
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.by_key
            .iter()
            .for_each(|(key, recalled)| emit(KvPair { key: key.clone(), value: Some(recalled.encode()) }));
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.by_key.get(key).map(Recalled::encode)
    }
}
