// SPDX-License-Identifier: Apache-2.0
//! The JSON of schemas and configs in Confluent's API. A request may have unknown fields and null values.

use super::errors::{Failure, INVALID_LEVEL, INVALID_SCHEMA};
use ops::admin::Fields;
use ops::admin::schemas::{Candidate, read_guid, write_guid};
use serde::Deserialize;
use serde_json::{Value, json};
use service_schemas::shapes::{Config, Format, Level, Reference, Schema, Version};

/// The fields of a config that the registry keeps as they come.
const OTHER_FIELDS: [&str; 8] = [
    "defaultMetadata",
    "overrideMetadata",
    "defaultRuleSet",
    "overrideRuleSet",
    "validateFields",
    "validateNewSchemas",
    "validateRules",
    "compatibilityPolicy",
];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaRequest {
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<ReferenceRequest>>,
    metadata: Option<Fields>,
    rule_set: Option<Fields>,
    id: Option<i32>,
    guid: Option<String>,
    version: Option<i32>,
}

#[derive(Deserialize)]
struct ReferenceRequest {
    name: String,
    subject: String,
    version: i32,
}

pub fn parse<T: serde::de::DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    crate::body::parse(body).map_err(|error| Failure::new(422, error.text))
}

/// Drops the name of the default context, which the Java client may put before a subject.
pub fn unqualified(subject: &str) -> &str {
    subject.strip_prefix(":.:").or_else(|| subject.strip_prefix(":*:")).unwrap_or(subject)
}

pub fn candidate(body: &[u8], normalize: Option<bool>) -> Result<Candidate, Failure> {
    let request: SchemaRequest = parse(body)?;
    let format = |name: String| {
        let found = Format::ALL.into_iter().find(|format| format.name().eq_ignore_ascii_case(&name));
        found.ok_or_else(|| Failure::new(INVALID_SCHEMA, format!("Invalid schema type {name}")))
    };
    // Clients send 0 or -1 for an absent number, and -1 for the latest version.
    let positive = |number: i32| u32::try_from(number).ok().filter(|number| *number > 0);
    let reference = |ReferenceRequest { name, subject, version }| Reference {
        name,
        subject: unqualified(&subject).to_owned(),
        version: positive(version).unwrap_or(0),
    };
    Ok(Candidate {
        format: request.schema_type.filter(|name| !name.is_empty()).map(format).transpose()?,
        text: request.schema.unwrap_or_default(),
        references: request.references.into_iter().flatten().map(reference).collect(),
        metadata: request.metadata,
        rule_set: request.rule_set,
        normalize,
        id: request.id.and_then(positive),
        guid: request.guid.as_deref().and_then(read_guid),
        version: request.version.and_then(positive),
    })
}

pub fn schema(Schema { id, guid, definition }: Schema) -> Value {
    let guid = write_guid(guid);
    let format = definition.format.name();
    let mut document = json!({ "id": id, "guid": guid, "schemaType": format, "schema": definition.text });
    if !definition.references.is_empty() {
        document["references"] = json!(definition.references);
    }
    for (name, text) in [("metadata", definition.metadata), ("ruleSet", definition.rule_set)] {
        if let Some(value) = text.and_then(|text| serde_json::from_str(&text).ok()) {
            document[name] = value;
        }
    }
    document
}

pub fn version(subject: &str, version: &Version, stored: Schema) -> Value {
    let mut document = schema(stored);
    (document["subject"], document["version"]) = (subject.into(), version.version.into());
    (document["ts"], document["deleted"]) = (version.registered_at_ms.into(), version.is_deleted.into());
    document
}

pub fn read_config(fields: &Fields) -> Result<Config, Failure> {
    let given = |name: &str| fields.get(name).filter(|value| !value.is_null());
    let text = |name: &str| given(name).and_then(Value::as_str).map(str::to_owned);
    let level = |name: &Value| {
        let found =
            Level::ALL.into_iter().find(|level| name.as_str().is_some_and(|it| level.name().eq_ignore_ascii_case(it)));
        let valid = Level::ALL.map(Level::name).join(", ");
        found.ok_or_else(|| {
            Failure::new(INVALID_LEVEL, format!("Invalid compatibility level. Valid values are {valid}"))
        })
    };
    Ok(Config {
        level: given("compatibility").or(given("compatibilityLevel")).map(level).transpose()?,
        normalize: given("normalize").and_then(Value::as_bool),
        alias: text("alias"),
        compatibility_group: text("compatibilityGroup"),
        others: OTHER_FIELDS.iter().filter_map(|name| Some(((*name).to_owned(), given(name)?.to_string()))).collect(),
    })
}

/// A read names the level `compatibilityLevel`, and the echo of a change names the level `compatibility`.
pub fn config(config: &Config, level_name: &str) -> Value {
    let named = [
        (level_name, json!(config.level.map(Level::name))),
        ("normalize", json!(config.normalize)),
        ("alias", json!(config.alias)),
        ("compatibilityGroup", json!(config.compatibility_group)),
    ];
    let others =
        config.others.iter().map(|(name, text)| (name.as_str(), serde_json::from_str(text).unwrap_or_default()));
    let present = named.into_iter().chain(others).filter(|(_, value)| !value.is_null());
    Value::Object(present.map(|(name, value)| (name.to_owned(), value)).collect())
}
