// SPDX-License-Identifier: Apache-2.0
//! The computing part of a deferral. A computation pauses at each schema that the node has not compiled.
//!
//! Owns: the position in the requests, and the flaws so far. Must not know: threads, or how a schema is fetched.

use super::cache::{SchemaCache, Version, Versions};
use super::records::{demand, rules};
use bytes::Bytes;
use kernel::api::check::{VIOLATIONS_MAX, ValidationRequest, ValidationResult, Violation};
use model::NamespaceId;
use model::batch::{self, Record, Records};
use schemas::{Format, Schema, Source};
use service_schemas::shapes::{self, Resolved};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Further records of a batch share one reason, which bounds a verdict's memory. A head's own batches are no longer.
const REASONS_MAX: usize = 256;

pub(super) struct Computation {
    cache: Arc<SchemaCache>,
    subjects: BTreeMap<Arc<str>, Arc<Versions>>,
    requests: std::vec::IntoIter<(u64, ValidationRequest)>,
    paused: Option<Progress>,
    /// The schema in use, which the cache may have evicted. A schema that does not compile has its reason here.
    pinned: Option<(Version, Result<Arc<Schema>, String>)>,
    pub verdicts: Vec<(u64, ValidationResult)>,
}

/// One request in the making.
struct Progress {
    fingerprint: u64,
    request: ValidationRequest,
    records: Bytes,
    /// The index and the position of the next record.
    next: (u32, usize),
    violations: Vec<Violation>,
}

enum Finding {
    Valid,
    Invalid(String),
    Needs(Version),
}

const MALFORMED: &str = "the records are not well formed";

impl Computation {
    pub(super) fn new(
        cache: Arc<SchemaCache>,
        subjects: BTreeMap<Arc<str>, Arc<Versions>>,
        requests: Vec<(u64, ValidationRequest)>,
    ) -> Computation {
        Computation {
            cache,
            subjects,
            requests: requests.into_iter(),
            paused: None,
            pinned: None,
            verdicts: Vec::new(),
        }
    }

    /// Compiles the schema that `run` has asked for.
    pub(super) fn supply(&mut self, namespace: NamespaceId, version: Version, resolved: &Resolved) {
        let definition = &resolved.schema.definition;
        let format = match definition.format {
            shapes::Format::Avro => Format::Avro,
            shapes::Format::Protobuf => Format::Protobuf,
            shapes::Format::Json => Format::Json,
        };
        let sources: Vec<_> = resolved.sources.iter().map(|one| Source { name: &one.name, text: &one.text }).collect();
        let schema = Schema::parse(format, &definition.text, &sources).map(Arc::new);
        schema.iter().for_each(|schema| self.cache.keep_schema(namespace, version, schema));
        self.pinned = Some((version, schema.map_err(|error| format!("the schema does not compile: {error}"))));
    }

    /// Validates until every request has its verdict, or returns the version that `supply` must bring.
    pub(super) fn run(&mut self) -> Option<Version> {
        loop {
            let mut progress = self.paused.take().or_else(|| self.requests.next().map(Progress::start))?;
            if let Some(version) = self.advance(&mut progress) {
                self.paused = Some(progress);
                return Some(version);
            }
            let Progress { fingerprint, violations, .. } = progress;
            let verdict = if violations.is_empty() {
                ValidationResult::Valid
            } else {
                ValidationResult::Invalid(violations.into())
            };
            self.verdicts.push((fingerprint, verdict));
        }
    }

    fn advance(&mut self, progress: &mut Progress) -> Option<Version> {
        let Progress { request, records: inner, next, violations, .. } = progress;
        let mut records = Records::of(inner, request.batch.header());
        records.resume(next.0, next.1);
        while violations.len() < VIOLATIONS_MAX {
            let finding = match records.next()? {
                Ok(record) => self.examine(request, &record),
                Err(_) => Finding::Invalid(MALFORMED.to_owned()),
            };
            match finding {
                Finding::Valid => {}
                Finding::Needs(version) => return Some(version),
                Finding::Invalid(reason) => {
                    let reason = match violations.len().cmp(&REASONS_MAX) {
                        std::cmp::Ordering::Less => {
                            kernel::telemetry::refusal::cut(reason).replace(char::is_control, " ").into()
                        }
                        std::cmp::Ordering::Equal => "the record does not fit its schema".into(),
                        std::cmp::Ordering::Greater => violations[REASONS_MAX].reason.clone(),
                    };
                    let last_index = request.batch.header().record_count.max(1) as u32 - 1;
                    // Bytes behind the last record count against that record.
                    let index = next.0.min(last_index);
                    if violations.last().is_none_or(|last| last.index < index) {
                        violations.push(Violation { index, reason });
                    }
                }
            }
            *next = (next.0 + 1, records.at(inner));
        }
        None
    }

    fn examine(&mut self, request: &ValidationRequest, record: &Record<'_>) -> Finding {
        for (part, rule) in rules(request) {
            let (version, payload) = match demand(record, part, rule, &self.subjects[&rule.subject]) {
                Ok(None) => continue,
                Ok(Some(demanded)) => demanded,
                Err(unnamed) => return Finding::Invalid(unnamed.explain(part, &rule.subject)),
            };
            if self.pinned.as_ref().is_none_or(|(pinned, _)| *pinned != version) {
                self.pinned = self.cache.schema(request.namespace, version).map(|schema| (version, Ok(schema)));
            }
            let outcome = match &self.pinned {
                None => return Finding::Needs(version),
                Some((_, Ok(schema))) => schema.validate(payload).map_err(|invalid| invalid.to_string()),
                Some((_, Err(reason))) => Err(reason.clone()),
            };
            if let Err(reason) = outcome {
                return Finding::Invalid(format!(
                    "the value does not fit {} version {}: {reason}",
                    rule.subject, version.number
                ));
            }
        }
        Finding::Valid
    }
}

impl Progress {
    /// A batch that does not inflate has no records here, which makes its first record malformed.
    fn start((fingerprint, request): (u64, ValidationRequest)) -> Progress {
        let records = batch::inflate(request.batch.bytes(), request.batch.header()).unwrap_or_default();
        Progress { fingerprint, request, records, next: (0, 0), violations: Vec::new() }
    }
}
