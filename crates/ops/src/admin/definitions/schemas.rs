// SPDX-License-Identifier: Apache-2.0
//! The sections of the schema registry.
//!
//! A subject lists its live versions, oldest first. A file only adds versions, because producers register their own.
//! Deleted versions leave gaps in the numbers that another broker would not have, so a reference counts live versions.

use super::{Effect, Found, Object, Section, Shape, parse};
use crate::admin::schemas::operations::named;
use crate::admin::schemas::shapes::SchemaReference;
use crate::admin::schemas::{Candidate, SchemaRegistry};
use crate::admin::{AdminError, Fields, Result};
use serde::{Deserialize, Serialize};
use serde_json::json;
use service_schemas::requests::{ChangeSettings, ConfigChange, GetSchema, GetSubject, ModeChange, NextSettings};
use service_schemas::requests::{Register, SchemaKey};
use service_schemas::shapes::{Config, Format, Level, Mode, Reference, Settings};
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SubjectRow {
    versions: Vec<VersionRow>,
}

/// The registry's own API stores more than `/v1` takes, so both kinds have rows of their own.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct VersionRow {
    format: Option<String>,
    schema: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    references: Vec<SchemaReference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<Fields>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule_set: Option<Fields>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfigRow {
    /// `None` for the whole namespace.
    subject: Option<String>,
    compatibility: Option<String>,
    mode: Option<String>,
    normalize: Option<bool>,
    alias: Option<String>,
    compatibility_group: Option<String>,
    others: BTreeMap<String, String>,
}

pub static SUBJECTS: Section = Section {
    shape: Shape::NAMED,
    check: Section::parses::<SubjectRow>,
    list: pending!(|admin, namespace| subjects(&admin.schema_registry(namespace)?).await),
    compare: pending!(|it| compare_subject(it).await),
    put: pending!(|it| put_subject(it).await.map(|()| None)),
    loss: Section::no_loss,
    // A soft deletion, after which old records can still be decoded.
    delete: pending!(|it| it.admin.delete_subject(&it.namespace, it.name(), None, false).await.map(drop)),
};

pub static CONFIGS: Section = Section {
    shape: Shape { identity: &["subject"], extra: &[], defaults: || json!(ConfigRow::default()), ..Shape::NAMED },
    check: |it| settings_of(it).map(drop),
    list: pending!(|admin, namespace| {
        let registry = admin.schema_registry(namespace)?;
        let mut all = Vec::new();
        let mut from = String::new();
        while let Some((name, settings)) = registry.ask(NextSettings(from)).await? {
            from = format!("{name}\0");
            all.push(Found::declared(json!(config_row(&name, settings))));
        }
        Ok(all)
    }),
    compare: pending!(|it| {
        it.row = json!(config_row(it.text("subject"), settings_of(it)?));
        Ok(Effect::Safe)
    }),
    put: pending!(|it| {
        let Settings { config, mode } = settings_of(it)?;
        // A merge cannot remove a field, and a read-only subject takes no other change.
        change_settings(it, ConfigChange::Reset, ModeChange::Set { mode: Mode::ReadWrite, is_forced: false }).await?;
        let mode = mode.map_or(ModeChange::Reset, |mode| ModeChange::Set { mode, is_forced: true });
        change_settings(it, ConfigChange::Merge(config), mode).await.map(|()| None)
    }),
    loss: Section::no_loss,
    delete: pending!(|it| change_settings(it, ConfigChange::Reset, ModeChange::Reset).await),
};

fn config_row(subject: &str, Settings { config, mode }: Settings) -> ConfigRow {
    let Config { level, normalize, alias, compatibility_group, others } = config;
    let subject = (!subject.is_empty()).then(|| subject.to_owned());
    let compatibility = level.map(|level| level.name().to_owned());
    let mode = mode.map(|mode| mode.name().to_owned());
    ConfigRow { subject, compatibility, mode, normalize, alias, compatibility_group, others }
}

fn settings_of(object: &Object) -> Result<Settings> {
    let ConfigRow { compatibility, mode, normalize, alias, compatibility_group, others, .. } = object.request()?;
    let level = named("compatibility", compatibility.as_deref(), Level::ALL, Level::name)?;
    let mode = named("mode", mode.as_deref(), Mode::ALL, Mode::name)?;
    Ok(Settings { config: Config { level, normalize, alias, compatibility_group, others }, mode })
}

async fn change_settings(object: &Object, config: ConfigChange, mode: ModeChange) -> Result<()> {
    let subject = parse(&object.row["subject"])?;
    object.admin.schema_registry(&object.namespace)?.ask(ChangeSettings { subject, config, mode }).await?;
    Ok(())
}

async fn subjects(registry: &SchemaRegistry) -> Result<Vec<Found>> {
    let mut names = Vec::new();
    let add = |row: service_schemas::shapes::SubjectRow| {
        if row.live_count > 0 {
            names.push(row.name);
        }
        true
    };
    registry.walk("", add).await?;
    let mut all = Vec::new();
    for name in names {
        let mut versions = Vec::new();
        let ids: Vec<_> = registry.ask(GetSubject(name.clone())).await?.live().map(|version| version.id).collect();
        for id in ids {
            let definition = registry.ask(GetSchema(SchemaKey::Id(id))).await?.schema.definition;
            let mut references = Vec::new();
            for Reference { name, subject, version } in definition.references {
                let other = registry.ask(GetSubject(subject.clone())).await?;
                let position = other.live().filter(|it| it.version <= version).count();
                references.push(SchemaReference { name, subject, version: Some(position as u32) });
            }
            let [metadata, rule_set] =
                [definition.metadata, definition.rule_set].map(|json| serde_json::from_str(&json?).ok());
            let format = Some(definition.format.name().to_owned());
            versions.push(VersionRow { format, schema: definition.text, references, metadata, rule_set });
        }
        all.push(Found::declared(json!({ "name": name, "versions": versions })));
    }
    Ok(all)
}

async fn candidate(registry: &SchemaRegistry, row: &VersionRow) -> Result<Candidate> {
    let mut references = Vec::new();
    for SchemaReference { name, subject, version } in row.references.clone() {
        let other = registry.ask(GetSubject(subject.clone())).await?;
        let found = version.map_or(other.latest(), |position| other.live().nth(position.checked_sub(1)? as usize));
        let version = found.ok_or_else(|| AdminError::not_found("such version of the subject", &subject))?.version;
        references.push(Reference { name, subject, version });
    }
    Ok(Candidate {
        format: named("format", row.format.as_deref(), Format::ALL, Format::name)?,
        text: row.schema.clone(),
        references,
        metadata: row.metadata.clone(),
        rule_set: row.rule_set.clone(),
        ..Candidate::default()
    })
}

/// Leaves in the row only the versions that the subject lacks.
async fn compare_subject(object: &mut Object) -> Result<Effect> {
    if object.is_new() {
        return Ok(Effect::Safe);
    }
    let registry = object.admin.schema_registry(&object.namespace)?;
    let mut missing = Vec::new();
    for version in object.request::<SubjectRow>()?.versions {
        // The registration reports a version that does not compile, unless an earlier change brings its reference.
        match candidate(&registry, &version).await {
            Ok(candidate) if registry.look_up(object.name(), &candidate, false).await.is_ok() => {}
            _ => missing.push(version),
        }
    }
    object.current["versions"] = json!([]);
    object.row["versions"] = json!(missing);
    Ok(Effect::Safe)
}

async fn put_subject(object: &Object) -> Result<()> {
    let registry = object.admin.schema_registry(&object.namespace)?;
    for version in object.request::<SubjectRow>()?.versions {
        let candidate = candidate(&registry, &version).await?;
        if !object.is_new() {
            registry.register(object.name(), &candidate).await?;
            continue;
        }
        // A new subject takes its history as it is, because the level of compatibility may have been laxer then.
        let subject = registry.ask(GetSubject(object.name().to_owned())).await?;
        let definition = registry.prepare(&subject, &candidate).await?.definition;
        let stamp = subject.stamp;
        registry
            .ask(Register { subject: subject.name, stamp, definition, id: None, guid: None, version: None })
            .await?;
    }
    Ok(())
}
