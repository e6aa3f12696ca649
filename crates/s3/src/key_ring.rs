// SPDX-License-Identifier: Apache-2.0
//! The key ring of an encrypted bucket, in the objects `keys/<version>`.
//!
//! Put-if-absent decides between two rotations. Every function blocks.
//!
//! Must not know: the layout of a ring, or when a ring changes.
//! Invariant: a process uses only the highest listed version, never its own proposal. A late put of a version that a
//! later rotation has deleted thus has no effect.

use crate::handle::Store;
use bytes::Bytes;
use secrets::outer_keys::OuterKeys;
use storage::bucket::names;
use storage::bucket::store::{Answer, Request, Span};
use storage::encrypted::{Cipher, KeyRing, RingError, RingHead};
use storage::identity::Identity;

const TIMEOUT_US: u64 = 15_000_000;
/// A download may damage bytes, and a rotation may delete the listed ring.
const READS_MAX: usize = 8;

impl Store {
    /// Returns the cipher of the bucket that has this identity. Writes nothing.
    ///
    /// # Errors
    /// The store fails, or as for [`OuterKeys::unlock`].
    pub fn unlock(&self, identity: &Identity, keys: &OuterKeys) -> Result<Cipher, String> {
        let stored = if identity.key_ring.is_some() { self.newest_key_ring()? } else { None };
        keys.unlock(self, identity.key_ring, stored)
    }

    /// Returns the ring with the highest version, even if that ring is damaged.
    pub fn newest_key_ring(&self) -> Result<Option<Bytes>, String> {
        self.key_rings().map(|(_, newest)| newest)
    }

    /// Returns the stored versions in ascending order, and [`Store::newest_key_ring`].
    pub fn key_rings(&self) -> Result<(Vec<u16>, Option<Bytes>), String> {
        let mut versions = Vec::new();
        let mut damaged = None;
        for _ in 0..READS_MAX {
            versions = self.key_ring_versions()?;
            let Some(&version) = versions.last() else { return Ok((versions, None)) };
            let get = Request::Get { key: names::key_ring(version), span: Span::Whole };
            match self.ask_for_keys(get)? {
                Answer::Object { bytes, .. } if RingHead::read(&bytes) == Err(RingError::Damaged) => {
                    damaged = Some(bytes);
                }
                Answer::Object { bytes, .. } => return Ok((versions, Some(bytes))),
                _ => {}
            }
        }
        Ok((versions, damaged))
    }

    /// Stores the ring, unless its version exists. Read [`Store::newest_key_ring`] for the outcome.
    pub fn propose_key_ring(&self, ring: &KeyRing) -> Result<(), String> {
        let key = names::key_ring(ring.head.version);
        let parts = vec![ring.wrapped.clone()];
        self.ask_for_keys(Request::Create { key, parts }).map(drop)
    }

    /// Puts back a ring that was the newest, over a missing or damaged object.
    pub fn mend_key_ring(&self, ring: &KeyRing) -> Result<(), String> {
        let key = names::key_ring(ring.head.version);
        let parts = vec![ring.wrapped.clone()];
        self.ask_for_keys(Request::Overwrite { key, parts }).map(drop)
    }

    /// Deletes these rings, so that their outer keys no longer open the bucket.
    pub fn delete_key_rings(&self, versions: impl IntoIterator<Item = u16>) -> Result<(), String> {
        let keys: Vec<String> = versions.into_iter().map(names::key_ring).collect();
        if keys.is_empty() { Ok(()) } else { self.ask_for_keys(Request::Delete { keys }).map(drop) }
    }

    fn key_ring_versions(&self) -> Result<Vec<u16>, String> {
        match self.ask_for_keys(Request::List { prefix: names::KEY_RINGS.to_owned(), after: None })? {
            Answer::Listed(listed) => Ok(listed.iter().filter_map(|(key, _)| names::key_ring_version(key)).collect()),
            other => Err(format!("{self} answered a listing with {other:?}")),
        }
    }

    fn ask_for_keys(&self, request: Request) -> Result<Answer, String> {
        let answers = self.ask_all(vec![request], TIMEOUT_US);
        Ok(answers.map_err(|error| format!("cannot reach the key ring in {self}: {error}"))?.remove(0))
    }
}
