// SPDX-License-Identifier: Apache-2.0
//! The node's copies of subjects, and its compiled schemas.
//!
//! Owns: their age and their memory. Must not know: records, or how the registry is asked.
//!
//! A compiled schema never goes stale. A subject ends with each change that a local home shard reports. A shard outside
//! the home shard may get no such report, and trusts a subject for `TRUSTED_US`.
//!
//! Bounds: at three quarters of the budget, the schemas with the oldest use go. At the other quarter, all subjects go.

use kernel::api::check::ValidationRequest;
use model::{NamespaceId, Now};
use ops::admin::host::Compiled as Outcome;
use ops::admin::schemas::compile;
use parking_lot::RwLock;
use schemas::{Schema, SchemaId};
use service_schemas::shapes::{Digest, Resolved, Subject};
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const TRUSTED_US: u64 = 1_000_000;
/// A version with its two entries in the index, or one entry of a map.
const ENTRY_BYTES: usize = 256;

/// One live version. An import can give an id to another schema, so the id alone names no compiled schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version {
    pub id: u32,
    pub number: u32,
    digest: Digest,
    registered_at_ms: u64,
}

/// The live versions of a subject at one moment.
#[derive(Debug)]
pub(super) struct Versions {
    by_id: BTreeMap<SchemaId, Version>,
    pub latest: Option<Version>,
    asked_us: u64,
}

impl Versions {
    pub(super) fn none(asked_us: u64) -> Versions {
        Versions { by_id: BTreeMap::new(), latest: None, asked_us }
    }

    pub(super) fn of(subject: &Subject, asked_us: u64) -> Versions {
        let mut versions = Versions::none(asked_us);
        for live in subject.live() {
            let digest = live.digest;
            let registered_at_ms = live.registered_at_ms;
            let version = Version { id: live.id, number: live.version, digest, registered_at_ms };
            versions.by_id.extend([(SchemaId::Number(live.id), version), (SchemaId::Guid(live.guid), version)]);
            versions.latest = Some(version);
        }
        versions
    }

    pub(super) fn find(&self, id: SchemaId) -> Option<Version> {
        self.by_id.get(&id).copied()
    }
}

type BySubject = HashMap<Arc<str>, Arc<Versions>>;

#[derive(Debug, Default)]
struct Subjects {
    /// Each namespace's subjects, with their size.
    spaces: BTreeMap<NamespaceId, (BySubject, usize)>,
    bytes: usize,
    change_count: u64,
}

#[derive(Debug, Default)]
struct Compiled {
    /// Each schema with the number of its last use.
    schemas: BTreeMap<(NamespaceId, Version), (Arc<Schema>, AtomicU64)>,
    bytes: usize,
}

/// The validator of all shards of a node.
#[derive(Debug)]
pub struct SchemaCache {
    bytes_max: usize,
    subjects: RwLock<Subjects>,
    compiled: RwLock<Compiled>,
    use_count: AtomicU64,
    /// The secret key of the fingerprints.
    pub(super) hashing: RandomState,
}

impl SchemaCache {
    pub fn new(bytes_max: u64) -> Arc<SchemaCache> {
        Arc::new(SchemaCache {
            bytes_max: bytes_max as usize,
            subjects: Default::default(),
            compiled: Default::default(),
            use_count: Default::default(),
            hashing: Default::default(),
        })
    }

    /// The versions that are good enough to let records pass.
    pub(super) fn versions(&self, now: Now, request: &ValidationRequest, subject: &str) -> Option<Arc<Versions>> {
        let versions = self.subjects.read().spaces.get(&request.namespace)?.0.get(subject)?.clone();
        (request.is_in_home_shard || now.mono_us < versions.asked_us + TRUSTED_US).then_some(versions)
    }

    pub(super) fn change_count(&self) -> u64 {
        self.subjects.read().change_count
    }

    /// Keeps an answer of the registry, unless a change came after `change_count` was read.
    pub(super) fn keep_versions(&self, key: (NamespaceId, &Arc<str>), versions: &Arc<Versions>, change_count: u64) {
        let size = |versions: &Versions| key.1.len() + ENTRY_BYTES * (1 + versions.by_id.len() / 2);
        let subjects = &mut *self.subjects.write();
        if subjects.change_count != change_count {
            return;
        }
        if subjects.bytes > self.bytes_max / 4 {
            *subjects = Subjects { change_count, ..Subjects::default() };
        }
        let (space, space_bytes) = subjects.spaces.entry(key.0).or_default();
        let freed_bytes = space.insert(key.1.clone(), versions.clone()).map_or(0, |old| size(&old));
        *space_bytes = *space_bytes + size(versions) - freed_bytes;
        subjects.bytes = subjects.bytes + size(versions) - freed_bytes;
    }

    pub(super) fn forget_versions(&self, namespace: Option<NamespaceId>) {
        let subjects = &mut *self.subjects.write();
        subjects.change_count += 1;
        match namespace {
            Some(namespace) => subjects.bytes -= subjects.spaces.remove(&namespace).map_or(0, |(_, bytes)| bytes),
            None => (subjects.spaces, subjects.bytes) = Default::default(),
        }
    }

    pub(super) fn schema(&self, namespace: NamespaceId, version: Version) -> Option<Arc<Schema>> {
        let compiled = self.compiled.read();
        let (schema, last_use) = compiled.schemas.get(&(namespace, version))?;
        last_use.store(self.use_count.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
        Some(schema.clone())
    }

    /// Compiles a schema for administration, which knows no version. The hash of the references stands for the version.
    ///
    /// # Errors
    /// The schema does not compile.
    pub fn compiled(&self, namespace: NamespaceId, Resolved { schema, sources }: &Resolved) -> Outcome {
        let texts: Vec<&str> = sources.iter().map(|source| source.text.as_str()).collect();
        let definition = &schema.definition;
        let registered_at_ms = self.hashing.hash_one(texts);
        let version = Version { id: schema.id, number: 0, digest: definition.digest(), registered_at_ms };
        if let Some(known) = self.schema(namespace, version) {
            return Ok(known);
        }
        let compiled = Arc::new(compile(definition.format, &definition.text, sources)?);
        self.keep_schema(namespace, version, &compiled);
        Ok(compiled)
    }

    pub(super) fn keep_schema(&self, namespace: NamespaceId, version: Version, schema: &Arc<Schema>) {
        let size = |schema: &Schema| ENTRY_BYTES + schema.memory_bytes();
        let bytes_max = self.bytes_max / 4 * 3;
        // Declared before the lock, so that no shard waits while the schemas are freed.
        let mut evicted = Vec::new();
        let mut compiled = self.compiled.write();
        if size(schema) > bytes_max || compiled.schemas.contains_key(&(namespace, version)) {
            return;
        }
        if compiled.bytes + size(schema) > bytes_max {
            let uses = compiled.schemas.iter().map(|(key, (_, last_use))| (last_use.load(Ordering::Relaxed), *key));
            let mut oldest = BTreeMap::from_iter(uses).into_values();
            // Spare room makes this scan rare.
            while compiled.bytes + size(schema) > bytes_max / 4 * 3
                && let Some((old, _)) = oldest.next().and_then(|key| compiled.schemas.remove(&key))
            {
                compiled.bytes -= size(&old);
                evicted.push(old);
            }
        }
        compiled.bytes += size(schema);
        let last_use = AtomicU64::new(self.use_count.fetch_add(1, Ordering::Relaxed));
        compiled.schemas.insert((namespace, version), (schema.clone(), last_use));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_keeps_the_schemas_in_use() {
        let schema = Arc::new(Schema::parse(schemas::Format::Avro, "\"int\"", &[]).unwrap());
        let cache = SchemaCache::new(40 * (ENTRY_BYTES + schema.memory_bytes()) as u64);
        let digest = Digest { of_text: [0; 16], of_all: [0; 16] };
        let version = |id| Version { id, number: 1, digest, registered_at_ms: 0 };
        for id in 0..1_000 {
            cache.keep_schema(NamespaceId::DEFAULT, version(id), &schema);
            assert!(cache.schema(NamespaceId::DEFAULT, version(0)).is_some());
            assert!(cache.compiled.read().schemas.len() <= 30);
        }
        assert!(cache.schema(NamespaceId::DEFAULT, version(1)).is_none());
    }
}
