// SPDX-License-Identifier: Apache-2.0
//! Validates records by their rules, on a shard's thread or in a deferral.
//!
//! Owns: the meaning of `id` and `full`, and the words of the reasons. Must not know: threads, or the registry.
//!
//! Bound: a command gets `STEPS_MAX` on the shard's thread. Further work, and every refusal, needs a deferral.

use super::cache::{SchemaCache, Version, Versions};
use bytes::Bytes;
use kernel::api::check::{Rule, ValidationRequest, Validator};
use model::batch::{Batch, HEADER_BYTES, Record, Records};
use model::compression::{self, Compression};
use model::{NamespaceId, Now};
use schemas::{KEY_HEADER, Payload, Schema, SchemaId, VALUE_HEADER};
use std::hash::{BuildHasher, Hash, Hasher};
use std::io::Read;
use std::sync::Arc;

/// A step takes at most about 10 ns, and usually a tenth of that.
const STEPS_MAX: u64 = 500_000;
/// The steps for finding a record and its id.
const RECORD_STEPS: u64 = 4;
/// A compressed batch is inflated on the shard's thread up to these sizes. Each inflated byte counts as a step.
const COMPRESSED_BYTES_MAX: usize = 32 * 1024;
const INFLATED_BYTES_MAX: usize = 256 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Key,
    Value,
}

/// Why a part of a record names no schema of its subject.
#[derive(Clone, Copy, Debug)]
pub(super) enum Unnamed {
    NoId,
    ForeignId(SchemaId),
    NoVersion,
}

impl Unnamed {
    pub(super) fn explain(self, part: Part, subject: &str) -> String {
        let part = if part == Part::Key { "key" } else { "value" };
        match self {
            Unnamed::NoId => format!("the {part} carries no schema id, and needs an id from the subject {subject}"),
            Unnamed::ForeignId(SchemaId::Number(id)) => {
                format!("the {part} names the schema {id}, which is no version of the subject {subject}")
            }
            Unnamed::ForeignId(SchemaId::Guid(_)) => {
                format!("the {part} names a schema's guid that is no version of the subject {subject}")
            }
            Unnamed::NoVersion => format!("the subject {subject} has no schema yet"),
        }
    }
}

/// The rules of a request, each with its part of the records.
pub(super) fn rules(request: &ValidationRequest) -> impl Iterator<Item = (Part, &Rule)> {
    let keys = request.check.keys.iter();
    let values = request.check.values.iter();
    keys.map(|rule| (Part::Key, rule)).chain(values.map(|rule| (Part::Value, rule)))
}

/// Finds the version that one part of a record must fit. `None` if nothing more is demanded, as of a tombstone.
#[inline]
pub(super) fn demand<'a>(
    record: &Record<'a>,
    part: Part,
    rule: &Rule,
    versions: &Versions,
) -> Result<Option<(Version, Payload<'a>)>, Unnamed> {
    let (bytes, header) = if part == Part::Key { (record.key, KEY_HEADER) } else { (record.value, VALUE_HEADER) };
    let Some(bytes) = bytes else { return Ok(None) };
    // Serializers read the last header of a name.
    let header = record.headers().filter(|(name, _)| *name == header.as_bytes()).last().and_then(|(_, id)| id);
    let (id, payload) = schemas::identify(bytes, header);
    let version = match id {
        Some(id) => versions.find(id).ok_or(Unnamed::ForeignId(id))?,
        None if rule.is_full => versions.latest.ok_or(Unnamed::NoVersion)?,
        None => return Err(Unnamed::NoId),
    };
    Ok(rule.is_full.then_some((version, payload)))
}

/// The records of a batch, unless inflating them is too much work.
fn cheap_records(batch: &Batch, steps: &mut u64) -> Option<Bytes> {
    let codec = batch.header().compression()?;
    let stored = batch.bytes().slice(HEADER_BYTES..);
    if codec == Compression::None {
        return Some(stored);
    }
    if stored.len() > COMPRESSED_BYTES_MAX || *steps > STEPS_MAX {
        return None;
    }
    let reader = compression::reader(codec, &stored, INFLATED_BYTES_MAX).ok()?;
    let mut inflated = Vec::new();
    reader.take(INFLATED_BYTES_MAX as u64).read_to_end(&mut inflated).ok()?;
    *steps += inflated.len() as u64;
    (inflated.len() < INFLATED_BYTES_MAX).then(|| inflated.into())
}

impl SchemaCache {
    /// `None` if a record is invalid, or if the answer needs the registry or too much work.
    fn try_pass(&self, now: Now, request: &ValidationRequest, steps: &mut u64) -> Option<()> {
        let header = request.batch.header();
        let inner = cheap_records(&request.batch, steps)?;
        for (part, rule) in rules(request) {
            let versions = self.versions(now, request, &rule.subject)?;
            let mut compiled: Option<(Version, Arc<Schema>)> = None;
            for record in Records::of(&inner, header) {
                let record = record.ok()?;
                *steps += RECORD_STEPS * (1 + record.header_count.max(0) as u64);
                (*steps <= STEPS_MAX).then_some(())?;
                let Some((version, payload)) = demand(&record, part, rule, &versions).ok()? else { continue };
                if compiled.as_ref().is_none_or(|(known, _)| *known != version) {
                    let schema = self.schema(request.namespace, version)?;
                    // A large batch leaves before any work is spent on it.
                    (schema.validation_steps_max(inner.len()) <= STEPS_MAX).then_some(())?;
                    compiled = Some((version, schema));
                }
                let (_, schema) = compiled.as_ref()?;
                *steps = steps.saturating_add(schema.validation_steps_max(payload.body().len()));
                (*steps <= STEPS_MAX).then_some(())?;
                schema.validate(payload).ok()?;
            }
        }
        Some(())
    }
}

impl Validator for SchemaCache {
    fn passes_at_once(&self, now: Now, request: &ValidationRequest, steps: &mut u64) -> bool {
        self.try_pass(now, request, steps).is_some()
    }

    /// Leaves out times and other headers, which differ each time that the shard builds a copy.
    fn fingerprint(&self, request: &ValidationRequest) -> u64 {
        let mut hasher = self.hashing.build_hasher();
        let header = request.batch.header();
        let codec = header.compression();
        let stored = &request.batch.bytes()[HEADER_BYTES..];
        (request.namespace, &request.check, codec.map(Compression::number), header.record_count).hash(&mut hasher);
        if codec != Some(Compression::None) {
            stored.hash(&mut hasher);
            return hasher.finish();
        }
        for record in Records::of(stored, header).map_while(Result::ok) {
            (record.key, record.value).hash(&mut hasher);
            let is_id = |name: &[u8]| name == KEY_HEADER.as_bytes() || name == VALUE_HEADER.as_bytes();
            record.headers().filter(|(name, _)| is_id(name)).for_each(|id| Some(id).hash(&mut hasher));
            None::<()>.hash(&mut hasher);
        }
        hasher.finish()
    }

    fn coordinator(&self) -> u8 {
        service_schemas::SCHEMAS
    }

    fn forget(&self, namespace: Option<NamespaceId>) {
        self.forget_versions(namespace);
    }
}
