// SPDX-License-Identifier: Apache-2.0
//! The answers to the requests that change nothing.
//!
//! Owns: the bounds of each answer. Must not know: how key-value pairs are written.

use crate::RegistryError::{self, InvalidSchema, SchemaNotFound, SubjectNotFound, VersionNotFound};
use crate::requests::{GetVersion, ListReferrers, ListSubjects, Pick, SchemaKey};
use crate::rights;
use crate::shapes::{Applied, Reference, Resolved, SUBJECT_BYTES_MAX, Schema, Source, Subject, SubjectRow, Subjects};
use crate::shapes::{Summary, Use, Version};
use crate::state::{Entry, Space};
use kernel::Ctx;
use kernel::auth::Action;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::ops::Bound;

/// One chunk of a list examines this many subjects, so that the shard's turn stays short.
const PAGE_SUBJECTS_MAX: usize = 500;
/// The registry refuses a schema whose direct and indirect references exceed one of these two bounds.
const SOURCES_MAX: usize = 500;
const SOURCES_BYTES_MAX: usize = 4 * 1024 * 1024;

pub(crate) fn check_name(subject: &str) -> Result<(), RegistryError> {
    if subject.is_empty() || subject.len() > SUBJECT_BYTES_MAX || subject.contains(char::is_control) {
        return Err(RegistryError::InvalidSubject);
    }
    Ok(())
}

impl Space {
    pub fn summary(&self) -> Summary {
        Summary {
            revision: self.counters.revision,
            subject_count: self.subjects.len() as u64,
            schema_count: self.schemas.len() as u64,
            bytes: self.held_bytes,
        }
    }

    fn find(&self, ctx: &Ctx, key: SchemaKey) -> Result<u32, RegistryError> {
        rights::check_some_topic(ctx)?;
        let id = match key {
            SchemaKey::Id(id) => Some(id),
            SchemaKey::Guid(guid) => self.id_of_guid(guid),
        };
        id.filter(|id| self.schemas.contains_key(id)).ok_or(SchemaNotFound)
    }

    pub fn resolved(&self, ctx: &Ctx, key: SchemaKey) -> Result<Resolved, RegistryError> {
        let schema = self.schema(self.find(ctx, key)?).ok_or(SchemaNotFound)?;
        Ok(Resolved { sources: self.sources(&schema.definition.references)?, schema })
    }

    /// Like [`Space::sources`], for references that a client names. Each must be a readable, live version.
    pub fn checked_sources(&self, ctx: &Ctx, references: &[Reference]) -> Result<Vec<Source>, RegistryError> {
        if references.len() > SOURCES_MAX {
            return Err(too_many_sources());
        }
        for reference in references {
            self.check_version_right(ctx, &reference.subject, Pick::Number(reference.version))?;
            if self.entry(&reference.subject, reference.version).is_none_or(|entry| entry.is_deleted) {
                return Err(missing(reference));
            }
        }
        self.sources(references)
    }

    /// Walks the references depth first. The first reference with some name wins.
    fn sources(&self, references: &[Reference]) -> Result<Vec<Source>, RegistryError> {
        let mut sources = Vec::new();
        let mut names = BTreeSet::new();
        let mut bytes = 0;
        let mut path = vec![(None, references.iter())];
        while let Some((source, rest)) = path.last_mut() {
            let Some(reference) = rest.find(|reference| !names.contains(&reference.name)) else {
                sources.extend(source.take());
                path.pop();
                continue;
            };
            names.insert(&reference.name);
            let entry = self.entry(&reference.subject, reference.version);
            let stored = entry.and_then(|entry| self.schemas.get(&entry.id)).ok_or_else(|| missing(reference))?;
            bytes += reference.name.len() + stored.text.len();
            if names.len() > SOURCES_MAX || bytes > SOURCES_BYTES_MAX {
                return Err(too_many_sources());
            }
            let text = String::from_utf8_lossy(&stored.text).into_owned();
            path.push((Some(Source { name: reference.name.clone(), text }), stored.heading.references.iter()));
        }
        Ok(sources)
    }

    pub fn readable_subject(&self, ctx: &Ctx, name: &str) -> Result<Subject, RegistryError> {
        check_name(name)?;
        let name = self.behind_alias(name);
        rights::check(self, ctx, name, Action::Describe)?;
        Ok(self.subject(name))
    }

    pub fn subject(&self, name: &str) -> Subject {
        let versions: Vec<Version> = self.entries(name).filter_map(|(at, entry)| self.version(at, entry)).collect();
        let Applied { config, mode, .. } = self.applied(name);
        let stamp = Sha256::digest(borsh::to_vec(&(&versions, &config, mode)).expect("a vector takes all bytes"));
        let revision = self.counters.revision;
        Subject { name: name.to_owned(), versions, config, mode, stamp: stamp.into(), revision }
    }

    /// A consumer must follow the references of every schema that the consumer finds by id.
    fn check_version_right(&self, ctx: &Ctx, subject: &str, pick: Pick) -> Result<(), RegistryError> {
        match pick {
            Pick::Number(version) if self.referrers(subject, version).next().is_some() => rights::check_some_topic(ctx),
            _ => rights::check(self, ctx, subject, Action::Describe),
        }
    }

    pub fn pick(&self, subject: &str, pick: Pick, includes_deleted: bool) -> Result<(u32, &Entry), RegistryError> {
        let counts = |entry: &Entry| includes_deleted || !entry.is_deleted;
        let latest = self.entries(subject).rfind(|(_, entry)| counts(entry));
        let latest = latest.ok_or_else(|| SubjectNotFound(subject.to_owned()))?;
        let Pick::Number(version) = pick else { return Ok(latest) };
        Ok((version, self.entry(subject, version).filter(|entry| counts(entry)).ok_or(VersionNotFound(version))?))
    }

    pub fn picked(&self, ctx: &Ctx, request: &GetVersion) -> Result<(String, Version, Schema), RegistryError> {
        let subject = self.behind_alias(&request.subject);
        self.check_version_right(ctx, subject, request.pick)?;
        let (number, entry) = self.pick(subject, request.pick, request.includes_deleted)?;
        let (version, schema) = self.version(number, entry).zip(self.schema(entry.id)).ok_or(SchemaNotFound)?;
        Ok((subject.to_owned(), version, schema))
    }

    pub fn list_subjects(&self, ctx: &Ctx, request: &ListSubjects) -> Result<Subjects, RegistryError> {
        rights::check_some_topic(ctx)?;
        let from = request.from.as_str().max(request.prefix.as_str());
        let names = self.subjects.range::<str, _>((Bound::Included(from), Bound::Unbounded)).map(|(name, _)| name);
        let mut names = names.take_while(|name| name.starts_with(&request.prefix));
        let visible = names.by_ref().take(PAGE_SUBJECTS_MAX).filter(|name| rights::is_listed(self, ctx, name));
        let rows = visible.filter_map(|name| self.row(name)).collect();
        Ok(Subjects { rows, next: names.next().cloned() })
    }

    fn row(&self, name: &str) -> Option<SubjectRow> {
        let live = || self.entries(name).filter(|(_, entry)| !entry.is_deleted);
        let (version, entry) = live().next_back().or_else(|| self.entries(name).next_back())?;
        let level_of = |name: &str| self.settings.get(name).and_then(|settings| settings.config.level);
        Some(SubjectRow {
            name: name.to_owned(),
            latest: self.version(version, entry)?,
            live_count: live().count() as u32,
            level: level_of(name).or(level_of("")).unwrap_or_default(),
            mode: self.mode(name),
        })
    }

    pub fn list_uses(&self, ctx: &Ctx, key: SchemaKey) -> Result<Vec<Use>, RegistryError> {
        let visible = self.uses(self.find(ctx, key)?).filter(|(subject, _)| rights::is_listed(self, ctx, subject));
        let shown = |(subject, version): (&str, u32)| {
            Some(Use { subject: subject.to_owned(), version, is_deleted: self.entry(subject, version)?.is_deleted })
        };
        Ok(visible.filter_map(shown).collect())
    }

    pub fn list_referrers(&self, ctx: &Ctx, request: &ListReferrers) -> Result<Vec<u32>, RegistryError> {
        let subject = self.behind_alias(&request.subject);
        self.check_version_right(ctx, subject, request.pick)?;
        let (version, _) = self.pick(subject, request.pick, request.pick != Pick::Latest)?;
        Ok(self.referrers(subject, version).filter(|id| self.is_live(*id)).collect())
    }

    pub fn readable_settings(&self, ctx: &Ctx, subject: Option<&str>) -> Result<Applied, RegistryError> {
        match subject {
            Some(subject) => check_name(subject).and_then(|()| rights::check(self, ctx, subject, Action::Describe))?,
            None => rights::check_some_topic(ctx)?,
        }
        Ok(self.applied(subject.unwrap_or_default()))
    }
}

fn missing(Reference { subject, version, .. }: &Reference) -> RegistryError {
    InvalidSchema(format!("The schema refers to version {version} of '{subject}', which does not exist."))
}

fn too_many_sources() -> RegistryError {
    InvalidSchema(format!("A schema may refer to at most {SOURCES_MAX} schemas of {SOURCES_BYTES_MAX} bytes together."))
}
