// SPDX-License-Identifier: Apache-2.0
//! The names of log stores: the label that each store holds, and the set of stores that an open object names.
//!
//! ```text
//! .label   0 cluster id 16 B | 16 store id u32 | 20 crc u32 of bytes 0..20
//! ```
//! Must not know: addresses, or when a store gets its label. Source: `docs/internals/log-stores.md`.
//! Invariant: nobody puts a label back. A store without its label has lost its objects too, and needs a fresh id.

use super::identity::{Shared, seal, unseal};
use super::names;
use bytes::Bytes;
use model::crc::crc32c;
use std::fmt;
use std::num::NonZeroU32;

/// An owner writes to at most this many log stores.
pub const LOG_STORES_MAX: usize = 3;

/// The random name of one life of one log store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId(pub NonZeroU32);

/// The object that gives a log store to a cluster. [`super::identity::Agreement`] reads or creates a label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label {
    pub cluster_id: [u8; 16],
    pub id: StoreId,
}

/// The log stores that take the objects behind an open object. With the empty set, the bucket takes them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreSet([Option<StoreId>; LOG_STORES_MAX]);

impl Label {
    /// The label for an empty store. `random` must be fresh for each call.
    pub fn fresh(cluster_id: [u8; 16], random: u64) -> Label {
        Label { cluster_id, id: StoreId(NonZeroU32::new(random as u32).unwrap_or(NonZeroU32::MAX)) }
    }
}

impl Shared for Label {
    const KEY: &str = names::LABEL;
    const PRECEDES_CLAIMS: bool = false;

    fn encode(self) -> Bytes {
        seal(&[&self.cluster_id[..], &self.id.0.get().to_le_bytes()].concat())
    }

    fn decode(bytes: &[u8]) -> Result<Label, String> {
        let fields = |(cluster_id, id): (&[u8; 16], &[u8])| {
            let id = NonZeroU32::new(u32::from_le_bytes(id.try_into().ok()?))?;
            Some(Label { cluster_id: *cluster_id, id: StoreId(id) })
        };
        unseal(bytes)?.split_first_chunk().and_then(fields).ok_or_else(|| "the length is wrong".to_owned())
    }
}

impl StoreSet {
    /// The first three ids. Their order and any repetition do not matter.
    pub fn of(ids: impl IntoIterator<Item = StoreId>) -> StoreSet {
        let mut set = StoreSet::default();
        for id in ids {
            if let Some(entry) = set.0.iter_mut().find(|entry| entry.is_none_or(|held| held == id)) {
                *entry = Some(id);
            }
        }
        set.0.sort_unstable();
        set
    }

    pub fn ids(self) -> impl Iterator<Item = StoreId> {
        self.0.into_iter().flatten()
    }

    pub fn len(self) -> usize {
        self.ids().count()
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    pub fn contains(self, id: StoreId) -> bool {
        self.0.contains(&Some(id))
    }

    /// An object has landed once this many of the stores hold the object: one of one, two of two, two of three.
    pub fn copies_needed(self) -> usize {
        self.len() / 2 + 1
    }

    /// With this many fences, too few stores remain for an object to land: one of one, one of two, two of three.
    pub fn fences_needed(self) -> usize {
        self.len() + 1 - self.copies_needed()
    }

    /// The number by which an object with frames names this set. Only the empty set has 0.
    pub fn print(self) -> u32 {
        if self.is_empty() { 0 } else { crc32c(self.words().map(u32::to_le_bytes).as_flattened()).max(1) }
    }

    pub(super) fn words(self) -> [u32; LOG_STORES_MAX] {
        self.0.map(|id| id.map_or(0, |id| id.0.get()))
    }

    pub(super) fn from_words(words: [u32; LOG_STORES_MAX]) -> StoreSet {
        StoreSet::of(words.into_iter().filter_map(NonZeroU32::new).map(StoreId))
    }
}

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl fmt::Display for StoreSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.ids().map(|id| id.to_string()).collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_has_the_documented_layout() {
        let label = Label::fresh(*b"0123456789abcdef", 7);
        assert!(label.encode().starts_with(b"0123456789abcdef\x07\0\0\0"));
        assert_eq!(Label::decode(&label.encode()), Ok(label));
        assert!(Label::decode(&seal(b"0123456789abcdef")).is_err());
    }

    #[test]
    fn the_copies_of_an_object_and_the_fences_always_share_a_store() {
        for (words, copies, fences) in [([5, 5, 0], 1, 1), ([5, 0, 4], 2, 1), ([5, 6, 4], 2, 2)] {
            let set = StoreSet::from_words(words);
            assert_eq!((set.copies_needed(), set.fences_needed()), (copies, fences));
        }
        assert_eq!(StoreSet::from_words([1, 0, 2]), StoreSet::from_words([2, 1, 2]));
    }
}
