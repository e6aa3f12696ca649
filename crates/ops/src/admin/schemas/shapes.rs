// SPDX-License-Identifier: Apache-2.0
//! The shapes of subjects and schemas in `/v1`.

use crate::admin::Fields;
use crate::admin::listing::Row;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of the list of subjects.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SubjectSummary {
    /// The name, such as `orders-value`.
    pub name: String,
    /// The topic whose keys or values the subject describes; null for a shared subject.
    pub topic: Option<String>,
    /// The number of versions that are not deleted. A deleted subject has none.
    pub version_count: u32,
    /// The latest version.
    pub latest: SubjectVersion,
    /// The level of compatibility that applies, such as `BACKWARD`.
    pub compatibility: String,
    /// The mode that applies: `READWRITE`, `READONLY`, `READONLY_OVERRIDE` or `IMPORT`.
    pub mode: String,
}

impl Row for SubjectSummary {
    const PLURAL: &'static str = "subjects";
    const KEY: &'static [&'static str] = &["name"];
}

/// One version of a subject.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SubjectVersion {
    /// The number within the subject.
    pub version: u32,
    /// The schema's id, which records carry.
    pub id: u32,
    /// `AVRO`, `PROTOBUF` or `JSON`.
    pub format: String,
    /// A soft delete hides the version. Its schema still decodes old records.
    pub deleted: bool,
    /// Milliseconds since 1970.
    pub registered_at_ms: u64,
    /// The user who registered the version; null for the operator.
    pub registered_by: Option<String>,
}

/// A subject with all its versions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SubjectAnswer {
    /// The name, behind an alias.
    pub name: String,
    /// The topic whose keys or values the subject describes; null for a shared subject.
    pub topic: Option<String>,
    /// The level of compatibility that applies.
    pub compatibility: String,
    /// The mode that applies.
    pub mode: String,
    /// The versions, oldest first, with the deleted versions.
    pub versions: Vec<SubjectVersion>,
}

/// A schema's use of another schema.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SchemaReference {
    /// The name in the referring text: a type, an import or a URL.
    pub name: String,
    /// The subject of the other schema.
    pub subject: String,
    /// The version of the other schema. In a request, the default is the latest version.
    pub version: Option<u32>,
}

/// The text of a schema that another schema needs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SchemaSource {
    /// The name in the referring text.
    pub name: String,
    /// The text.
    pub schema: String,
}

/// A schema with everything that a reader needs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SchemaAnswer {
    /// The id, which records carry before their body.
    pub id: u32,
    /// The guid, which records carry in a header.
    pub guid: String,
    /// `AVRO`, `PROTOBUF` or `JSON`.
    pub format: String,
    /// The text, on many lines.
    pub schema: String,
    /// The direct references.
    pub references: Vec<SchemaReference>,
    /// The texts of the direct and indirect references, dependencies first.
    pub sources: Vec<SchemaSource>,
    /// The metadata that came with the schema.
    pub metadata: Option<Fields>,
    /// The rules that came with the schema. Only clients carry rules out.
    pub rule_set: Option<Fields>,
}

/// One version of a subject with its schema.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SchemaVersion {
    /// The subject, behind an alias.
    pub subject: String,
    /// The version.
    pub version: SubjectVersion,
    /// The schema.
    pub schema: SchemaAnswer,
    /// The ids of the schemas that refer to this version.
    pub referenced_by: Vec<u32>,
}

/// A schema to register or to check.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSchema {
    /// The text.
    pub schema: String,
    /// `AVRO`, `PROTOBUF` or `JSON`. The default is the format of the latest version, or else `AVRO`.
    pub format: Option<String>,
    /// The schemas that the text uses.
    pub references: Option<Vec<SchemaReference>>,
    /// Sorts everything whose order has no meaning. The default is the subject's config.
    pub normalize: Option<bool>,
    /// Only checks the schema, and changes nothing.
    pub dry_run: Option<bool>,
}

/// The outcome of a registration or of a check.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SchemaOutcome {
    /// The version with this schema; null after the check of a new schema.
    pub version: Option<SubjectVersion>,
    /// The request has added the version.
    pub created: bool,
    /// The reasons why the schema is incompatible. Only a check answers with reasons.
    pub problems: Vec<String>,
    /// The lines from the latest version to the checked schema. Only a check answers with lines.
    pub lines: Vec<SchemaLine>,
}

/// One line of a comparison.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SchemaLine {
    /// The fate of the line.
    pub change: LineChange,
    /// The line without its end.
    pub text: String,
}

/// The fate of a line between two schemas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LineChange {
    /// Both schemas have the line.
    Kept,
    /// Only the new schema has the line.
    Added,
    /// Only the old schema has the line.
    Removed,
}

/// The differences between two versions of a subject.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SchemaDiff {
    /// The old version.
    pub from: u32,
    /// The new version.
    pub to: u32,
    /// All lines of both versions.
    pub lines: Vec<SchemaLine>,
    /// The reasons why the new version cannot read the old version's records.
    pub backward_problems: Vec<String>,
    /// The reasons why the old version cannot read the new version's records.
    pub forward_problems: Vec<String>,
}

/// The versions that a delete has removed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DeletedVersions {
    /// The numbers of the versions.
    pub versions: Vec<u32>,
}

/// The config that applies to a subject, or to a namespace's subjects.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SchemaConfig {
    /// The level of compatibility.
    pub compatibility: String,
    /// The mode.
    pub mode: String,
    /// Registrations sort everything whose order has no meaning.
    pub normalize: bool,
    /// The subject for which this subject stands.
    pub alias: Option<String>,
}

/// A change of a config. An absent field keeps its value.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SchemaConfigChange {
    /// `BACKWARD`, `FORWARD` or `FULL`, each also with `_TRANSITIVE`, or `NONE`.
    pub compatibility: Option<String>,
    /// `READWRITE`, `READONLY`, `READONLY_OVERRIDE` or `IMPORT`.
    pub mode: Option<String>,
    /// Admits `IMPORT` beside existing versions.
    pub force: Option<bool>,
    /// Registrations sort everything whose order has no meaning.
    pub normalize: Option<bool>,
    /// The subject for which this subject stands. An empty name ends the alias.
    pub alias: Option<String>,
    /// Returns every value to the namespace's config, or to the default. This field excludes the other fields.
    pub reset: Option<bool>,
}
