// SPDX-License-Identifier: Apache-2.0
//! The way of a schema's text into a subject: compile, look up, compare, and register.
//!
//! Owns: the versions that a level compares, and the inheritance of metadata and rules.
//! Must not know: the rules of a format. Source: Confluent's guides on schema evolution and on data contracts.
//!
//! The work runs on the caller's thread, never on a shard's. A change of the subject in between starts the work again.

use super::{SchemaError, SchemaRegistry, SchemaResult};
use crate::admin::AdminError;
use serde_json::{Map, Value};
use service_schemas::RegistryError::{self, InvalidSchema};
use service_schemas::requests::{GetSchema, GetSources, GetSubject, GetVersion, Pick, Register, SchemaKey};
use service_schemas::shapes::{Definition, Digest, Format, Guid, Mode, Reference, Source, Subject, Version};

/// A registration gives up after this many changes of its subject by other clients.
const ATTEMPTS_MAX: usize = 16;
/// A comparison with many large versions gives up after this time, and refuses the request.
const COMPARING_US_MAX: u64 = 20_000_000;
/// The registry refuses further references anyway, so the search for latest versions stops here.
const REFERENCES_MAX: usize = 500;

/// A schema as a client sends it.
#[derive(Clone, Debug, Default)]
pub struct Candidate {
    /// The default is Avro.
    pub format: Option<Format>,
    /// Empty for the latest version's text, if the request only changes metadata or rules.
    pub text: String,
    /// The version 0 stands for the latest version.
    pub references: Vec<Reference>,
    pub metadata: Option<Map<String, Value>>,
    pub rule_set: Option<Map<String, Value>>,
    /// The default is the subject's config.
    pub normalize: Option<bool>,
    /// The numbers of an import.
    pub id: Option<u32>,
    pub guid: Option<Guid>,
    pub version: Option<u32>,
}

pub struct Registered {
    /// The name behind an alias.
    pub subject: String,
    pub version: Version,
    /// False if the subject had the schema before.
    pub is_new: bool,
}

/// A candidate that has compiled.
pub(in crate::admin) struct Prepared {
    pub definition: Definition,
    pub compiled: schemas::Schema,
    /// The candidate has brought no metadata and no rules, so any version with its text matches.
    is_plain: bool,
    /// The digest before normalization, which finds a version that was registered without normalization.
    given_digest: Digest,
}

/// # Errors
/// `InvalidSchema` with the parser's reason.
pub fn compile(format: Format, text: &str, sources: &[Source]) -> SchemaResult<schemas::Schema> {
    let format = match format {
        Format::Avro => schemas::Format::Avro,
        Format::Protobuf => schemas::Format::Protobuf,
        Format::Json => schemas::Format::Json,
    };
    let sources: Vec<_> = sources.iter().map(|it| schemas::Source { name: &it.name, text: &it.text }).collect();
    let invalid = |error| InvalidSchema(format!("Invalid {} schema: {error}", format.name())).into();
    schemas::Schema::parse(format, text, &sources).map_err(invalid)
}

impl SchemaRegistry {
    /// Adds a version, unless the subject has the schema already. Only a new version needs the right to write.
    ///
    /// # Errors
    /// The schema is invalid or incompatible, or the registry refuses the change.
    pub async fn register(&self, name: &str, candidate: &Candidate) -> SchemaResult<Registered> {
        for _ in 0..ATTEMPTS_MAX {
            let subject = self.ask(GetSubject(name.to_owned())).await?;
            let prepared = self.prepare(&subject, candidate).await?;
            let is_wanted = |there: &&Version| {
                candidate.id.is_none_or(|id| id == there.id) && candidate.version.is_none_or(|it| it == there.version)
            };
            // An import keeps versions apart that differ only in metadata.
            let found = prepared.find(&subject, false).filter(is_wanted).filter(|_| subject.mode != Mode::Import);
            if let Some(version) = found.cloned() {
                return Ok(Registered { subject: subject.name, version, is_new: false });
            }
            if subject.mode == Mode::ReadWrite && candidate.id.is_none() {
                let reasons = self.compare(&subject, &prepared, None).await?;
                if !reasons.is_empty() {
                    let outcome = format_args!("refused an incompatible schema: {}", reasons[0]);
                    self.scope.ctx.refused(format_args!("subject {}", subject.name), "compatibility", outcome);
                    return Err(SchemaError::Incompatible(reasons));
                }
            }
            let Candidate { id, guid, version, .. } = *candidate;
            let definition = prepared.definition;
            let stamp = subject.stamp;
            match self.ask(Register { subject: subject.name.clone(), stamp, definition, id, guid, version }).await {
                Err(SchemaError::Refused(RegistryError::Stale)) => {}
                registered => {
                    let version = registered?;
                    let is_new = !subject.versions.contains(&version);
                    return Ok(Registered { subject: subject.name, version, is_new });
                }
            }
        }
        Err(RegistryError::Stale.into())
    }

    /// Finds the newest version with this schema, and the name behind an alias.
    ///
    /// # Errors
    /// The subject or the schema is missing, or the schema is invalid.
    pub async fn look_up(
        &self,
        name: &str,
        candidate: &Candidate,
        includes_deleted: bool,
    ) -> SchemaResult<(String, u32)> {
        let subject = self.ask(GetSubject(name.to_owned())).await?;
        if !subject.versions.iter().any(|version| includes_deleted || !version.is_deleted) {
            return Err(RegistryError::SubjectNotFound(subject.name).into());
        }
        let found = self.prepare(&subject, candidate).await?.find(&subject, includes_deleted).map(|it| it.version);
        Ok((subject.name, found.ok_or(RegistryError::SchemaNotFound)?))
    }

    /// Returns the reasons why the schema is incompatible with one version, or else with the versions of the level.
    ///
    /// # Errors
    /// The schema is invalid, or the numbered version is missing.
    pub async fn check(&self, name: &str, candidate: &Candidate, against: Option<Pick>) -> SchemaResult<Vec<String>> {
        let subject = self.ask(GetSubject(name.to_owned())).await?;
        let only = match against {
            None => None,
            Some(Pick::Latest) => subject.latest(),
            Some(Pick::Number(number)) => {
                Some(subject.live().find(|it| it.version == number).ok_or(RegistryError::VersionNotFound(number))?)
            }
        };
        self.compare(&subject, &self.prepare(&subject, candidate).await?, only).await
    }

    pub(in crate::admin) async fn prepare(&self, subject: &Subject, candidate: &Candidate) -> SchemaResult<Prepared> {
        let previous = match subject.latest().filter(|_| subject.mode != Mode::Import) {
            Some(latest) => Some(self.ask(GetSchema(SchemaKey::Id(latest.id))).await?.schema.definition),
            None => None,
        };
        let is_plain = candidate.metadata.is_none() && candidate.rule_set.is_none();
        let (format, text, mut references) = match &previous {
            Some(previous) if candidate.text.is_empty() && !is_plain => {
                (previous.format, &previous.text, previous.references.clone())
            }
            _ if candidate.text.trim().is_empty() => return Err(InvalidSchema("Empty schema".to_owned()).into()),
            _ => (candidate.format.unwrap_or(Format::Avro), &candidate.text, candidate.references.clone()),
        };
        for reference in references.iter_mut().take(REFERENCES_MAX).filter(|reference| reference.version == 0) {
            let latest = GetVersion { subject: reference.subject.clone(), pick: Pick::Latest, includes_deleted: false };
            reference.version = self.ask(latest).await?.1.version;
        }
        let sources = if references.is_empty() { Vec::new() } else { self.ask(GetSources(references.clone())).await? };
        let compiled = compile(format, text, &sources)?;
        let text = compiled.canonical().to_owned();
        let inherit = |given: &Option<Map<String, Value>>, before: Option<&str>, name: &str| {
            let of_config = |layer| match subject.mode {
                Mode::Import => None,
                _ => object(subject.config.others.get(&format!("{layer}{name}")).map(String::as_str)),
            };
            layered([of_config("default"), given.clone().or_else(|| object(before)), of_config("override")])
        };
        let metadata =
            inherit(&candidate.metadata, previous.as_ref().and_then(|it| it.metadata.as_deref()), "Metadata");
        let rule_set = inherit(&candidate.rule_set, previous.as_ref().and_then(|it| it.rule_set.as_deref()), "RuleSet");
        let mut definition = Definition { format, text, references, metadata, rule_set };
        let given_digest = definition.digest();
        if candidate.normalize.or(subject.config.normalize) == Some(true) {
            definition.text = compiled.normalized();
        }
        Ok(Prepared { definition, compiled, is_plain, given_digest })
    }

    /// Stops at the newest version that is incompatible.
    pub(super) async fn compare(
        &self,
        subject: &Subject,
        new: &Prepared,
        only: Option<&Version>,
    ) -> SchemaResult<Vec<String>> {
        let level = subject.config.level.unwrap_or_default();
        if !level.is_backward() && !level.is_forward() {
            return Ok(Vec::new());
        }
        let group_of = |definition: &Definition| {
            let property = subject.config.compatibility_group.as_ref()?;
            object(definition.metadata.as_deref())?.get("properties")?.get(property).cloned()
        };
        let group = group_of(&new.definition);
        let deadline_us = self.scope.host.now().mono_us + COMPARING_US_MAX;
        let versions: Vec<&Version> = only.map_or_else(|| subject.live().rev().collect(), |only| vec![only]);
        for version in versions {
            if self.scope.host.now().mono_us > deadline_us {
                let why = "comparing with all versions takes too long; delete old versions, or lower the level";
                return Err(AdminError::conflict(why).into());
            }
            let (stored, old) = self.compiled(SchemaKey::Id(version.id)).await?;
            if group.is_some() && group != group_of(&stored.definition) {
                continue;
            }
            let mut reasons = Vec::new();
            let number = version.version;
            if level.is_backward() {
                let found = new.compiled.incompatibilities(&old).into_iter();
                reasons.extend(found.map(|why| format!("The new schema cannot read version {number}: {why}")));
            }
            if level.is_forward() {
                let found = old.incompatibilities(&new.compiled).into_iter();
                reasons.extend(found.map(|why| format!("Version {number} cannot read the new schema: {why}")));
            }
            if !reasons.is_empty() || !level.is_transitive() {
                return Ok(reasons);
            }
        }
        Ok(Vec::new())
    }
}

impl Prepared {
    /// The newest version with this schema.
    pub fn find<'a>(&self, subject: &'a Subject, includes_deleted: bool) -> Option<&'a Version> {
        let digests = [self.definition.digest(), self.given_digest];
        subject.versions.iter().rfind(|there| {
            let is_same = digests
                .iter()
                .any(|digest| there.digest == *digest || (self.is_plain && there.digest.of_text == digest.of_text));
            is_same && (includes_deleted || !there.is_deleted)
        })
    }
}

fn object(json: Option<&str>) -> Option<Map<String, Value>> {
    serde_json::from_str(json?).ok()
}

/// Merges metadata or rule sets, where a later layer wins. Returns `None` if nothing is left.
fn layered(layers: [Option<Map<String, Value>>; 3]) -> Option<String> {
    let mut merged = Map::new();
    for (name, value) in layers.into_iter().flatten().flatten() {
        match (merged.get_mut(&name), value) {
            (_, Value::Null) => {}
            (Some(Value::Object(there)), Value::Object(more)) => there.extend(more),
            (Some(Value::Array(there)), Value::Array(more)) => {
                // A rule replaces the rule of the same name.
                let key = |item: &Value| item.get("name").unwrap_or(item).to_string();
                let replaced: std::collections::BTreeSet<String> = more.iter().map(key).collect();
                there.retain(|item| !replaced.contains(&key(item)));
                there.extend(more);
            }
            (_, value) => {
                merged.insert(name, value);
            }
        }
    }
    merged.retain(|_, value| *value != Value::Array(Vec::new()) && *value != Value::Object(Map::new()));
    (!merged.is_empty()).then(|| Value::Object(merged).to_string())
}
