// SPDX-License-Identifier: Apache-2.0
//! The paths of Confluent's API, each with its requests to the registry.
//!
//! Owns: the query parameters, and the bounds of lists. Must not know: who calls.
//! A namespace has one context. A subject such as `:.staging:orders` is a plain name, and shares the namespace's ids.

use super::documents::{self, unqualified};
use super::errors::{
    CONFIG_NOT_SET, Failure, INVALID_MODE, INVALID_SCHEMA, INVALID_VERSION, MODE_NOT_SET, SCHEMA_NOT_FOUND,
};
use crate::pages::Pages;
use bytes::Bytes;
use ops::admin::Fields;
use ops::admin::schemas::{SchemaError, SchemaRegistry, read_guid, read_pick};
use serde::Serialize;
use serde_json::{Value, json};
use service_schemas::RegistryError;
use service_schemas::requests::{ChangeSettings, ConfigChange, Delete, GetSchema, GetSettings, GetSubject, GetVersion};
use service_schemas::requests::{ListReferrers, ListUses, ModeChange, Pick, SchemaKey};
use service_schemas::shapes::{Applied, Config, Format, Mode, Schema, Use, Version};
use std::collections::BTreeSet;

/// A list of whole schemas has at most this many entries, as in Confluent's registry.
const SCHEMAS_MAX: usize = 1_000;
/// A larger list of whole schemas is refused, because a silently shorter list would look complete.
const SCHEMAS_BYTES_MAX: usize = 16 * 1024 * 1024;

pub enum Answer {
    Json(Value),
    /// A schema's bare text.
    Text(String),
}

type Result<T> = std::result::Result<T, Failure>;

pub struct Call<'a> {
    pub pages: &'a Pages,
    pub registry: SchemaRegistry,
    pub parameters: &'a [(String, String)],
    pub body: Bytes,
}

impl Call<'_> {
    /// `names` are the decoded segments of the path.
    pub async fn answer(&self, method: &str, names: &[&str]) -> Result<Answer> {
        let names = match names {
            ["contexts", "." | ":.:", rest @ ..] => rest,
            _ => names,
        };
        let subject = unqualified(names.get(1).copied().unwrap_or_default());
        let scope = Some(subject.to_owned()).filter(|subject| !subject.is_empty());
        let value = match (if method == "HEAD" { "GET" } else { method }, names) {
            ("GET" | "POST", []) => json!({}),
            ("GET", ["subjects"]) => self.subjects().await?,
            ("POST", ["subjects", _]) => self.look_up(subject).await?,
            ("DELETE", ["subjects", _]) => json!(self.delete(subject, None).await?),
            ("GET", ["subjects", _, "versions"]) => self.versions(subject).await?,
            ("POST", ["subjects", _, "versions"]) => self.register(subject).await?,
            ("GET", ["subjects", _, "metadata"]) => self.latest_with_metadata(subject).await?,
            ("GET", ["subjects", _, "versions", version]) => self.version(subject, pick(version)?).await?,
            ("DELETE", ["subjects", _, "versions", version]) => {
                json!(self.delete(subject, Some(pick(version)?)).await?.first())
            }
            ("GET", ["subjects", _, "versions", version, "schema"]) => {
                return Ok(bare(&self.version(subject, pick(version)?).await?));
            }
            ("GET", ["subjects", _, "versions", version, "referencedby"]) => self
                .page(self.registry.ask(ListReferrers { subject: subject.to_owned(), pick: pick(version)? }).await?)?,
            ("GET", ["schemas"]) => self.schemas().await?,
            ("GET", ["schemas", "types"]) => json!([Format::Json, Format::Protobuf, Format::Avro].map(Format::name)),
            ("GET", ["schemas", kind @ ("ids" | "guids"), key, rest @ ..]) => {
                return self.by_key(kind, key, rest).await;
            }
            ("POST", ["compatibility", "subjects", name, "versions"]) => self.check(unqualified(name), None).await?,
            ("POST", ["compatibility", "subjects", name, "versions", version]) => {
                self.check(unqualified(name), Some(pick(version)?)).await?
            }
            ("GET", ["config"] | ["config", _]) => self.config(scope).await?,
            ("PUT", ["config"] | ["config", _]) => {
                let config = documents::read_config(&documents::parse(&self.body)?)?;
                let echo = documents::config(&config, "compatibility");
                self.change(scope, ConfigChange::Merge(config), ModeChange::Keep).await.map(|()| echo)?
            }
            ("DELETE", ["config"] | ["config", _]) => {
                let before = self.own_settings(&scope, |it| it.own.config != Config::default()).await?;
                self.change(scope, ConfigChange::Reset, ModeChange::Keep).await.map(|()| applied_config(before))?
            }
            ("GET", ["mode"] | ["mode", _]) => self.mode(scope).await?,
            ("PUT", ["mode"] | ["mode", _]) => self.set_mode(scope).await?,
            ("DELETE", ["mode"] | ["mode", _]) => {
                let before = self.own_settings(&scope, |it| it.own.mode.is_some()).await?;
                self.change(scope, ConfigChange::Keep, ModeChange::Reset).await?;
                json!({ "mode": before.mode.name() })
            }
            // The document of `/v1`, for a command that knows its login but not its namespace.
            ("GET", ["polylog", "schemas", key]) => json!(self.registry.schema(key).await?),
            ("GET", ["contexts"]) => json!(["."]),
            ("GET", ["v1", "metadata", "id"]) => {
                let id = &self.pages.about.cluster_id;
                let clusters = json!({ "kafka-cluster": id, "schema-registry-cluster": "schema-registry" });
                json!({ "scope": { "path": [], "clusters": clusters }, "id": id })
            }
            ("GET", ["v1", "metadata", "version"]) => json!({ "version": crate::VERSION, "commitId": "polylog" }),
            (_, ["subjects"] | ["subjects", _] | ["subjects", _, "versions", ..] | ["config" | "mode" | "schemas"])
                if method != "GET" =>
            {
                return Err(Failure::new(405, "HTTP 405 Method Not Allowed"));
            }
            _ => return Err(not_found()),
        };
        Ok(Answer::Json(value))
    }

    fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.parameters.iter().filter(move |(there, _)| there == name).map(|(_, value)| value.as_str())
    }

    fn text<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.all(name).next()
    }

    fn flag(&self, name: &str) -> bool {
        self.text(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// True if the parameters `deleted` and `deletedOnly` select an object in this state.
    fn selects(&self, is_deleted: bool) -> bool {
        if self.flag("deletedOnly") { is_deleted } else { !is_deleted || self.flag("deleted") }
    }

    /// The number of entries to skip and to take. A negative limit stands for no limit.
    fn window(&self) -> Result<(usize, usize)> {
        let number = |name| match self.text(name).map(str::parse::<i64>) {
            Some(Err(_)) => Err(Failure::new(400, format!("{name} is not a number"))),
            number => Ok(number.and_then(|number| usize::try_from(number.ok()?).ok())),
        };
        Ok((number("offset")?.unwrap_or(0), number("limit")?.unwrap_or(usize::MAX)))
    }

    fn page<T: Serialize>(&self, entries: impl IntoIterator<Item = T>) -> Result<Value> {
        let (offset, limit) = self.window()?;
        Ok(json!(entries.into_iter().skip(offset).take(limit).collect::<Vec<_>>()))
    }

    fn prefix(&self) -> &str {
        unqualified(self.text("subjectPrefix").unwrap_or_default())
    }

    /// Clients send `normalize=false` by default, which leaves the choice to the subject's config.
    fn candidate(&self) -> Result<ops::admin::schemas::Candidate> {
        documents::candidate(&self.body, self.flag("normalize").then_some(true))
    }

    /// Replaces a Protobuf text with its descriptor, if the parameter `format` asks for that.
    async fn formatted(&self, mut schema: Schema) -> Result<Schema> {
        if schema.definition.format == Format::Protobuf
            && self.text("format") == Some("serialized")
            && let Some(text) = self.registry.compiled(SchemaKey::Id(schema.id)).await?.1.serialized()
        {
            schema.definition.text = text;
        }
        Ok(schema)
    }

    async fn subjects(&self) -> Result<Value> {
        let (offset, limit) = self.window()?;
        let mut names = Vec::new();
        let walk = self.registry.walk(self.prefix(), |row| {
            if self.selects(row.live_count == 0) {
                names.push(row.name);
            }
            names.len() < offset.saturating_add(limit)
        });
        walk.await?;
        self.page(names)
    }

    async fn selected_versions(&self, subject: &str) -> Result<Vec<Version>> {
        let versions = self.registry.ask(GetSubject(subject.to_owned())).await?.versions;
        Ok(versions.into_iter().filter(|version| self.selects(version.is_deleted)).collect())
    }

    async fn versions(&self, subject: &str) -> Result<Value> {
        let versions = self.selected_versions(subject).await?;
        if versions.is_empty() {
            return Err(subject_not_found(subject));
        }
        self.page(versions.iter().map(|version| version.version))
    }

    async fn version(&self, subject: &str, pick: Pick) -> Result<Value> {
        let request = GetVersion { subject: subject.to_owned(), pick, includes_deleted: self.flag("deleted") };
        let (subject, version, schema) = self.registry.ask(request).await?;
        Ok(documents::version(&subject, &version, self.formatted(schema).await?))
    }

    async fn stored(&self, id: u32) -> Result<Schema> {
        Ok(self.registry.ask(GetSchema(SchemaKey::Id(id))).await?.schema)
    }

    async fn register(&self, subject: &str) -> Result<Value> {
        let registered = self.registry.register(subject, &self.candidate()?).await?;
        self.pages.metrics.schemas_registered.add(registered.is_new.into());
        let schema = self.formatted(self.stored(registered.version.id).await?).await?;
        Ok(documents::version(&registered.subject, &registered.version, schema))
    }

    async fn look_up(&self, subject: &str) -> Result<Value> {
        let (_, version) = self.registry.look_up(subject, &self.candidate()?, self.flag("deleted")).await?;
        self.version(subject, Pick::Number(version)).await
    }

    async fn latest_with_metadata(&self, subject: &str) -> Result<Value> {
        for version in self.selected_versions(subject).await?.iter().rev() {
            let document = self.version(subject, Pick::Number(version.version)).await?;
            if self
                .all("key")
                .zip(self.all("value"))
                .all(|(key, value)| document["metadata"]["properties"][key] == value)
            {
                return Ok(document);
            }
        }
        Err(Failure::new(SCHEMA_NOT_FOUND, "Schema not found"))
    }

    async fn delete(&self, subject: &str, pick: Option<Pick>) -> Result<Vec<u32>> {
        Ok(self
            .registry
            .ask(Delete { subject: subject.to_owned(), pick, is_permanent: self.flag("permanent") })
            .await?)
    }

    async fn schemas(&self) -> Result<Value> {
        let (mut offset, limit) = self.window()?;
        let mut subjects = Vec::new();
        let walk = self.registry.walk(self.prefix(), |row| {
            subjects.push(row.name);
            true
        });
        walk.await?;
        let mut documents = Vec::new();
        let mut bytes = 0;
        for subject in &subjects {
            let mut versions = self.selected_versions(subject).await?;
            if self.flag("latestOnly") {
                versions = versions.pop().into_iter().collect();
            }
            for version in versions.iter().skip(offset) {
                if documents.len() >= limit.min(SCHEMAS_MAX) {
                    return Ok(documents.into());
                }
                let schema = self.stored(version.id).await?;
                bytes += schema.definition.bytes();
                if bytes > SCHEMAS_BYTES_MAX {
                    let count = documents.len();
                    return Err(Failure::new(422, format!("The list is too large; ask again with limit={count}.")));
                }
                documents.push(documents::version(subject, version, schema));
            }
            offset = offset.saturating_sub(versions.len());
        }
        Ok(documents.into())
    }

    async fn by_key(&self, kind: &str, text: &str, rest: &[&str]) -> Result<Answer> {
        let key =
            if kind == "ids" { text.parse().ok().map(SchemaKey::Id) } else { read_guid(text).map(SchemaKey::Guid) };
        let key = key.ok_or_else(|| Failure::new(SCHEMA_NOT_FOUND, "Schema not found"))?;
        let value = match rest {
            [] | ["schema"] => {
                let document =
                    documents::schema(self.formatted(self.registry.ask(GetSchema(key)).await?.schema).await?);
                return Ok(if rest.is_empty() { Answer::Json(document) } else { bare(&document) });
            }
            ["ids"] => json!([{ "context": ".", "id": self.registry.ask(GetSchema(key)).await?.schema.id }]),
            ["subjects"] => {
                self.page(self.uses(key).await?.into_iter().map(|it| it.subject).collect::<BTreeSet<_>>())?
            }
            ["versions"] => self
                .page(self.uses(key).await?.iter().map(|it| json!({ "subject": it.subject, "version": it.version })))?,
            _ => return Err(not_found()),
        };
        Ok(Answer::Json(value))
    }

    async fn uses(&self, key: SchemaKey) -> Result<Vec<Use>> {
        Ok(self.registry.ask(ListUses(key)).await?.into_iter().filter(|it| self.selects(it.is_deleted)).collect())
    }

    async fn check(&self, subject: &str, against: Option<Pick>) -> Result<Value> {
        let reasons = match self.registry.check(subject, &self.candidate()?, against).await.map_err(Failure::from) {
            Err(Failure { error_code: INVALID_SCHEMA, message }) if self.flag("verbose") => vec![message],
            reasons => reasons?,
        };
        let mut document = json!({ "is_compatible": reasons.is_empty() });
        if self.flag("verbose") {
            document["messages"] = reasons.into();
        }
        Ok(document)
    }

    async fn config(&self, subject: Option<String>) -> Result<Value> {
        let applied = self.registry.ask(GetSettings(subject.clone())).await?;
        match subject.filter(|_| !self.flag("defaultToGlobal")) {
            Some(subject) if applied.own.config == Config::default() => {
                Err(Failure::new(CONFIG_NOT_SET, format!("Subject '{subject}' has no config of its own.")))
            }
            _ => Ok(applied_config(applied)),
        }
    }

    async fn mode(&self, subject: Option<String>) -> Result<Value> {
        let applied = self.registry.ask(GetSettings(subject.clone())).await?;
        match subject.filter(|_| !self.flag("defaultToGlobal")) {
            Some(subject) if applied.own.mode.is_none() => {
                Err(Failure::new(MODE_NOT_SET, format!("Subject '{subject}' has no mode of its own.")))
            }
            _ => Ok(json!({ "mode": applied.mode.name() })),
        }
    }

    async fn set_mode(&self, subject: Option<String>) -> Result<Value> {
        let request: Fields = documents::parse(&self.body)?;
        let name = request.get("mode").and_then(Value::as_str).unwrap_or_default();
        let Some(mode) = Mode::ALL.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(name)) else {
            let valid = Mode::ALL.map(Mode::name).join(", ");
            return Err(Failure::new(INVALID_MODE, format!("Invalid mode. Valid values are {valid}")));
        };
        self.change(subject, ConfigChange::Keep, ModeChange::Set { mode, is_forced: self.flag("force") }).await?;
        Ok(json!({ "mode": mode.name() }))
    }

    /// The settings before a delete. A subject without such settings counts as missing.
    async fn own_settings(&self, subject: &Option<String>, is_set: fn(&Applied) -> bool) -> Result<Applied> {
        let applied = self.registry.ask(GetSettings(subject.clone())).await?;
        match subject {
            Some(subject) if !is_set(&applied) => Err(subject_not_found(subject)),
            _ => Ok(applied),
        }
    }

    async fn change(&self, subject: Option<String>, config: ConfigChange, mode: ModeChange) -> Result<()> {
        self.registry.ask(ChangeSettings { subject, config, mode }).await?;
        Ok(())
    }
}

fn applied_config(Applied { config, .. }: Applied) -> Value {
    documents::config(&Config { level: Some(config.level.unwrap_or_default()), ..config }, "compatibilityLevel")
}

fn bare(document: &Value) -> Answer {
    Answer::Text(document["schema"].as_str().unwrap_or_default().to_owned())
}

fn pick(version: &str) -> Result<Pick> {
    let why = "A version is a number between 1 and 2^31-1, or the text \"latest\".";
    read_pick(version).ok_or_else(|| Failure::new(INVALID_VERSION, why))
}

fn subject_not_found(subject: &str) -> Failure {
    SchemaError::Refused(RegistryError::SubjectNotFound(subject.to_owned())).into()
}

/// Newer serializers ask for `/associations` first, and take this answer as "use the topic's name".
fn not_found() -> Failure {
    Failure::new(404, "HTTP 404 Not Found")
}
