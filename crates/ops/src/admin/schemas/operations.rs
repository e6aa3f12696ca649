// SPDX-License-Identifier: Apache-2.0
//! The operations of `/v1` on subjects and schemas.
//!
//! Owns: the way between the registry's values and the shapes. Must not know: the rights, which the registry checks.

use super::shapes::*;
use super::{Candidate, SchemaError, SchemaRegistry, read_guid, read_pick, write_guid};
use crate::admin::listing::{Key, Selector};
use crate::admin::{Admin, AdminError, Page, Query, Result};
use service_schemas::requests::{ChangeSettings, ConfigChange, Delete, GetSchema, GetSettings, GetSubject};
use service_schemas::requests::{GetVersion, ListReferrers, ModeChange, Pick, SchemaKey};
use service_schemas::shapes::{Applied, Config, Format, Level, Mode, Reference, Resolved, Subject, Version};
use service_schemas::{RegistryError, topic_of};

impl Admin {
    pub async fn subjects(&self, namespace: &str, with_deleted: bool, query: &Query) -> Result<Page<SubjectSummary>> {
        let registry = self.schema_registry(namespace)?;
        let mut selector = Selector::new(query)?;
        let walked = registry.walk("", |row| {
            if with_deleted || row.live_count > 0 {
                selector.offer(Key::named(&row.name.clone()), row);
            }
            true
        });
        match walked.await {
            // A user without a right on any topic sees no subject.
            Err(SchemaError::Refused(RegistryError::Denied(_))) => {}
            walked => walked?,
        }
        Ok(selector.finish().map(|row| SubjectSummary {
            topic: topic_of(&row.name).map(str::to_owned),
            name: row.name,
            version_count: row.live_count,
            latest: version_shape(&row.latest),
            compatibility: row.level.name().to_owned(),
            mode: row.mode.name().to_owned(),
        }))
    }

    pub async fn subject(&self, namespace: &str, name: &str) -> Result<SubjectAnswer> {
        let subject = self.schema_registry(namespace)?.existing(name).await?;
        Ok(SubjectAnswer {
            topic: topic_of(&subject.name).map(str::to_owned),
            name: subject.name,
            compatibility: subject.config.level.unwrap_or_default().name().to_owned(),
            mode: subject.mode.name().to_owned(),
            versions: subject.versions.iter().map(version_shape).collect(),
        })
    }

    /// `version` is a number or `latest`. A number also finds a deleted version.
    pub async fn subject_version(&self, namespace: &str, name: &str, version: &str) -> Result<SchemaVersion> {
        let registry = self.schema_registry(namespace)?;
        let pick = picked(version)?;
        let request = GetVersion { subject: name.to_owned(), pick, includes_deleted: pick != Pick::Latest };
        let (subject, version, _) = registry.ask(request).await?;
        let referrers = ListReferrers { subject: name.to_owned(), pick: Pick::Number(version.version) };
        let referenced_by = registry.ask(referrers).await?;
        let schema = registry.described(SchemaKey::Id(version.id)).await?;
        Ok(SchemaVersion { subject, version: version_shape(&version), schema, referenced_by })
    }

    /// `key` is an id or a guid.
    pub async fn schema(&self, namespace: &str, key: &str) -> Result<SchemaAnswer> {
        self.schema_registry(namespace)?.schema(key).await
    }

    /// Registers a schema, or only checks the schema.
    pub async fn add_schema(&self, namespace: &str, name: &str, new: NewSchema) -> Result<SchemaOutcome> {
        let registry = self.schema_registry(namespace)?;
        let subject = registry.ask(GetSubject(name.to_owned())).await?;
        let format = named("format", new.format.as_deref(), Format::ALL, Format::name)?;
        let reference =
            |SchemaReference { name, subject, version }| Reference { name, subject, version: version.unwrap_or(0) };
        let candidate = Candidate {
            format: format.or(subject.latest().map(|latest| latest.format)),
            text: new.schema,
            references: new.references.into_iter().flatten().map(reference).collect(),
            normalize: new.normalize,
            ..Candidate::default()
        };
        if new.dry_run != Some(true) {
            let registered = registry.register(name, &candidate).await?;
            let version = Some(version_shape(&registered.version));
            return Ok(SchemaOutcome { version, created: registered.is_new, problems: Vec::new(), lines: Vec::new() });
        }
        let prepared = registry.prepare(&subject, &candidate).await?;
        let version = prepared.find(&subject, false).map(version_shape);
        let problems = if version.is_some() { Vec::new() } else { registry.compare(&subject, &prepared, None).await? };
        let before = match subject.latest() {
            Some(latest) => registry.compiled(SchemaKey::Id(latest.id)).await?.1.pretty(),
            None => String::new(),
        };
        Ok(SchemaOutcome { version, created: false, problems, lines: lines(&before, &prepared.compiled.pretty()) })
    }

    /// Compares two versions. The defaults are the latest version, and the version before `to`.
    pub async fn schema_diff(
        &self,
        namespace: &str,
        name: &str,
        from: Option<u32>,
        to: Option<u32>,
    ) -> Result<SchemaDiff> {
        let registry = self.schema_registry(namespace)?;
        let subject = registry.existing(name).await?;
        let numbered = |number: u32| {
            let found = subject.versions.iter().find(|it| it.version == number);
            found.ok_or(SchemaError::Refused(RegistryError::VersionNotFound(number)))
        };
        let to = to.map(numbered).transpose()?.or(subject.latest()).or(subject.versions.last());
        let to = to.ok_or_else(|| AdminError::not_found("subject", name))?;
        let from = from.map(numbered).transpose()?.or(subject.versions.iter().rfind(|it| it.version < to.version));
        let from =
            from.ok_or_else(|| AdminError::conflict(format!("version {} has no earlier version", to.version)))?;
        let (_, old) = registry.compiled(SchemaKey::Id(from.id)).await?;
        let (_, new) = registry.compiled(SchemaKey::Id(to.id)).await?;
        Ok(SchemaDiff {
            from: from.version,
            to: to.version,
            lines: lines(&old.pretty(), &new.pretty()),
            backward_problems: new.incompatibilities(&old),
            forward_problems: old.incompatibilities(&new),
        })
    }

    /// Deletes one version or all versions. A permanent delete needs a soft delete first.
    pub async fn delete_subject(
        &self,
        namespace: &str,
        name: &str,
        version: Option<&str>,
        is_permanent: bool,
    ) -> Result<DeletedVersions> {
        let registry = self.schema_registry(namespace)?;
        let request = Delete { subject: name.to_owned(), pick: version.map(picked).transpose()?, is_permanent };
        Ok(DeletedVersions { versions: registry.ask(request).await? })
    }

    /// The config of a subject, or else of the namespace.
    pub async fn schema_config(&self, namespace: &str, subject: Option<&str>) -> Result<SchemaConfig> {
        Ok(config_shape(self.schema_registry(namespace)?.ask(GetSettings(subject.map(str::to_owned))).await?))
    }

    pub async fn change_schema_config(
        &self,
        namespace: &str,
        subject: Option<&str>,
        change: SchemaConfigChange,
    ) -> Result<SchemaConfig> {
        let registry = self.schema_registry(namespace)?;
        let level = named("compatibility", change.compatibility.as_deref(), Level::ALL, Level::name)?;
        let mode = named("mode", change.mode.as_deref(), Mode::ALL, Mode::name)?;
        let config = Config { level, normalize: change.normalize, alias: change.alias, ..Config::default() };
        let (config, mode) = match (change.reset, mode) {
            (Some(true), None) if config == Config::default() => (ConfigChange::Reset, ModeChange::Reset),
            (Some(true), _) => return Err(AdminError::invalid("reset excludes the other fields")),
            (_, None) => (ConfigChange::Merge(config), ModeChange::Keep),
            (_, Some(mode)) => {
                (ConfigChange::Merge(config), ModeChange::Set { mode, is_forced: change.force == Some(true) })
            }
        };
        Ok(config_shape(registry.ask(ChangeSettings { subject: subject.map(str::to_owned), config, mode }).await?))
    }
}

impl SchemaRegistry {
    /// `key` is an id or a guid.
    pub async fn schema(&self, key: &str) -> Result<SchemaAnswer> {
        let key = read_guid(key).map(SchemaKey::Guid).or_else(|| key.parse().ok().map(SchemaKey::Id));
        self.described(key.ok_or_else(|| AdminError::invalid("name a schema by its id or its guid"))?).await
    }

    async fn existing(&self, name: &str) -> Result<Subject> {
        let subject = self.ask(GetSubject(name.to_owned())).await?;
        if subject.versions.is_empty() { Err(AdminError::not_found("subject", name)) } else { Ok(subject) }
    }

    async fn described(&self, key: SchemaKey) -> Result<SchemaAnswer> {
        let found = self.ask(GetSchema(key)).await?;
        let pretty = self.scope.host.compile_schema(self.scope.ctx.namespace, &found)?.pretty();
        let Resolved { schema, sources } = found;
        let definition = schema.definition;
        let object = |json: Option<String>| serde_json::from_str(&json?).ok();
        let reference =
            |Reference { name, subject, version }| SchemaReference { name, subject, version: Some(version) };
        Ok(SchemaAnswer {
            id: schema.id,
            guid: write_guid(schema.guid),
            format: definition.format.name().to_owned(),
            schema: pretty,
            references: definition.references.into_iter().map(reference).collect(),
            sources: sources
                .into_iter()
                .map(|source| SchemaSource { name: source.name, schema: source.text })
                .collect(),
            metadata: object(definition.metadata),
            rule_set: object(definition.rule_set),
        })
    }
}

fn picked(version: &str) -> Result<Pick> {
    read_pick(version).ok_or_else(|| AdminError::invalid("a version is a number from 1 up, or latest"))
}

/// Finds a value by its name, in any case.
pub fn named<T: Copy, const N: usize>(
    field: &str,
    given: Option<&str>,
    all: [T; N],
    name: fn(T) -> &'static str,
) -> Result<Option<T>> {
    let Some(given) = given else { return Ok(None) };
    let found = all.into_iter().find(|one| name(*one).eq_ignore_ascii_case(given));
    found.map(Some).ok_or_else(|| AdminError::invalid(format!("{field} is one of {}", all.map(name).join(", "))))
}

fn version_shape(version: &Version) -> SubjectVersion {
    SubjectVersion {
        version: version.version,
        id: version.id,
        format: version.format.name().to_owned(),
        deleted: version.is_deleted,
        registered_at_ms: version.registered_at_ms,
        registered_by: version.registered_by.clone(),
    }
}

fn config_shape(Applied { config, mode, .. }: Applied) -> SchemaConfig {
    SchemaConfig {
        compatibility: config.level.unwrap_or_default().name().to_owned(),
        mode: mode.name().to_owned(),
        normalize: config.normalize.unwrap_or(false),
        alias: config.alias,
    }
}

fn lines(old: &str, new: &str) -> Vec<SchemaLine> {
    let line = |line: schemas::Line| {
        let change = match line.change {
            schemas::Change::Same => LineChange::Kept,
            schemas::Change::Added => LineChange::Added,
            schemas::Change::Removed => LineChange::Removed,
        };
        SchemaLine { change, text: line.text.to_owned() }
    };
    schemas::line_difference(old, new).into_iter().map(line).collect()
}
