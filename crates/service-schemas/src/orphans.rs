// SPDX-License-Identifier: Apache-2.0
//! Keeps the meaning of an orphaned schema or version on its way to another site.
//!
//! After a split, one id or one version can name different schemas at the two sites. An orphan's value therefore ends
//! with the fingerprint of the schema that it meant: 8 bytes that cover the schema and all that the schema refers to.
//!
//! Invariant: an orphan returns only to a site where it has the same fingerprint.

use crate::state::{Entry, Heading, Key, Space};
use bytes::Bytes;
use kernel::api::coordinator::KvPair;
use model::partitioner::stable_hash;
use std::collections::BTreeSet;

/// A schema with a longer chain of references has no fingerprint, and does not return. Each level takes two ranks.
const DEPTH_MAX: u8 = 127;

/// The id and the fingerprint of an orphaned schema. `None` for any other pair.
pub fn orphaned_schema(pair: &KvPair) -> Option<(u32, u64)> {
    let (_, Key::Schema(id)) = Key::decode(&pair.key)? else { return None };
    Some((id, u64::from_le_bytes(*pair.value.as_ref()?.last_chunk()?)))
}

impl Space {
    /// The length of a schema's longest chain of references, and its fingerprint. `None` if a reference is missing.
    pub(crate) fn fingerprint(&self, heading: &Heading) -> Option<(u8, u64)> {
        let mut hash = stable_hash(&heading.digest.of_all);
        let mut level = vec![heading];
        for depth in 0..=DEPTH_MAX {
            let references = level.drain(..).flat_map(|heading| &heading.references);
            for (subject, version) in BTreeSet::from_iter(references.map(|it| (&it.subject, it.version))) {
                let heading = &self.schemas.get(&self.entry(subject, version)?.id)?.heading;
                hash = stable_hash(&[&hash.to_le_bytes()[..], &heading.digest.of_all].concat());
                level.push(heading);
            }
            if level.is_empty() {
                return Some((depth, hash));
            }
        }
        None
    }

    /// A pair's rank and fingerprint here. A schema follows the versions that it refers to, and precedes its own.
    fn meaning(&self, key: Key<'_>, value: &[u8]) -> Option<(u8, u64)> {
        let json = value.split(|byte| *byte == b'\n').next()?;
        match key {
            Key::Schema(_) => {
                self.fingerprint(&serde_json::from_slice(json).ok()?).map(|(depth, hash)| (2 * depth, hash))
            }
            Key::Version(..) => {
                let schema = self.schemas.get(&serde_json::from_slice::<Entry>(json).ok()?.id)?;
                self.fingerprint(&schema.heading).map(|(depth, hash)| (2 * depth + 1, hash))
            }
            Key::Counters | Key::Settings(_) => Some((0, 0)),
        }
    }

    pub(crate) fn orphaned(&self, key: Key<'_>, value: &[u8]) -> (u8, Bytes) {
        let (rank, fingerprint) = self.meaning(key, value).unwrap_or_default();
        (rank, [value, &fingerprint.to_le_bytes()].concat().into())
    }

    /// The value to store for an orphan, or the reason against it.
    pub(crate) fn restored(&self, key: Key<'_>, orphan: &Bytes) -> Result<Bytes, &'static str> {
        let (value, fingerprint) = orphan.split_last_chunk().ok_or("the value is malformed")?;
        if matches!(key, Key::Schema(id) if id > self.counters.last_id) {
            return Err("this site has not reserved the schema's id; register it again");
        }
        if self.meaning(key, value).is_none_or(|(_, own)| own.to_le_bytes() != *fingerprint) {
            return Err("its id or one of its references names another schema here, or none; register it again");
        }
        Ok(orphan.slice_ref(value))
    }
}
