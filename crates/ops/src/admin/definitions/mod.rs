// SPDX-License-Identifier: Apache-2.0
//! The whole configuration as one file: `polylog definitions export` and `apply`.
//!
//! ```text
//! { "polylog_definitions": 1, "topics": [{"namespace": "shop", "name": "orders", "partition_count": 3}], ... }
//! ```
//! Each kind of `kinds.rs` has a list, which a [`Section`] describes. A row is the body of the `/v1` request that makes
//! the object, together with the names from that request's path. A section calls the ordinary operations, so the file
//! meets the same checks as a person.
//!
//! This file owns the sections' contract and the export. `apply.rs` owns the comparison and its order.
//! Invariant: no row holds a secret, an id, a time or a counter.

/// Turns an `async` body into one of the functions of a [`Section`].
#[macro_export]
macro_rules! pending {
    (|$($argument:pat_param),*| $body:expr) => { |$($argument),*| Box::pin(async move { $body }) };
}

pub mod access;
mod apply;
pub mod events;
pub mod routing;
pub mod schemas;
pub mod services;
pub mod topics;

pub use apply::{AppliedDefinitions, ApplyDefinitions, DefinitionAction, DefinitionChange};

use super::host::Pending;
use super::kinds::Kind;
use super::loss::Loss;
use super::{Admin, AdminError, Fields, Query, Result};
use kernel::auth::registry::DEFAULT_NAMESPACE;
use model::format::Format;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The field that marks a file of this format, and holds [`VERSION`].
pub const MARK: &str = "polylog_definitions";
const VERSION: u64 = 1;
const NAMESPACE: &str = "namespace";
/// The user with whose rights and quotas an object acts. Without this field, a new object is the operator's.
const OWNER: &str = "owner";
/// These fields apply only to a new object. A run from a pipeline must neither end a pause nor change an owner.
const INITIAL: [&str; 2] = [OWNER, "paused"];

/// Finds a kind's section. The caller brings this function, because some sections belong to heads.
pub type SectionOf = fn(Kind) -> Option<&'static Section>;
/// The namespace and the name of something that a row refers to. Users and namespaces have an empty namespace.
type Reference = (String, String);
type List = for<'a> fn(&'a Admin, &'a str) -> Pending<'a, Result<Vec<Found>>>;
type Verb<T> = for<'a> fn(&'a Object) -> Pending<'a, Result<T>>;

/// The list of one kind of object in the file.
pub struct Section {
    pub shape: Shape,
    /// Parses a row as its request, which refuses unknown fields.
    pub check: fn(&Object) -> Result<()>,
    /// Lists the objects of one namespace, or of the broker.
    pub list: List,
    /// Gets a row that is new or seems to differ. Respells the row as `list` would, and judges the change.
    /// It runs again just before `put`.
    pub compare: for<'a> fn(&'a mut Object) -> Pending<'a, Result<Effect>>,
    /// Creates or changes an object, and may be repeated. Returns the work that remains for a person.
    pub put: Verb<Option<&'static str>>,
    /// The messages that `delete` would cost.
    pub loss: Verb<Loss>,
    pub delete: Verb<()>,
}

/// The fields of a section's rows.
pub struct Shape {
    pub level: Level,
    /// The fields that tell two objects apart.
    pub identity: &'static [&'static str],
    /// The fields that are no part of the request. Each has the type of its default, or else is a text.
    pub extra: &'static [&'static str],
    /// An export omits these values, and an absent field returns to its value here. Other absent fields stay unchanged.
    pub defaults: fn() -> Value,
    /// The fields of the request that only the file of secrets may give.
    pub secrets: &'static [&'static str],
    /// The objects do not depend on each other, so many changes can share one sync.
    pub is_concurrent: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Broker,
    /// Belongs to a namespace and to a user, and so stays out of the file of one namespace.
    Grant,
    Namespace,
}

/// An object of the broker as its row, without the namespace.
pub struct Found {
    pub row: Value,
    pub role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Declared,
    /// Exported, but never pruned, for this reason.
    Protected(&'static str),
    /// The broker or a connection manages the object. Neither exported nor pruned.
    Implicit,
    /// No broker could create the object as it is, for this reason. The object counts as absent.
    Broken(&'static str),
}

/// The nature of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Safe,
    /// Messages go sooner than before, and these at once.
    Shortens(Loss),
    /// The change cannot be made, for this reason.
    Refused(&'static str),
}

/// One object on its way from the file to the broker.
pub struct Object {
    /// The caller, with every right.
    pub admin: Admin,
    pub kind: Kind,
    section: &'static Section,
    /// Empty at [`Level::Broker`].
    pub namespace: String,
    /// The wanted row with its defaults, or the row of an object to delete.
    pub row: Value,
    /// The broker's row with its defaults. Null for a new object.
    pub current: Value,
    secrets: Fields,
}

/// The configuration of a broker or of one namespace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExportedDefinitions {
    /// The file, with one sorted list for each kind of object.
    pub definitions: Fields,
    /// The objects that the file lacks, each with the reason.
    pub notes: Vec<String>,
}

impl Section {
    /// The `compare` of a kind whose rows have one spelling, and whose changes cost no message.
    pub fn safe(_: &mut Object) -> Pending<'_, Result<Effect>> {
        Box::pin(async { Ok(Effect::Safe) })
    }

    /// The `loss` of a kind that holds no messages.
    pub fn no_loss(_: &Object) -> Pending<'_, Result<Loss>> {
        Box::pin(async { Ok(Loss::default()) })
    }

    /// The `check` of a kind whose request is `T`.
    pub fn parses<T: DeserializeOwned>(object: &Object) -> Result<()> {
        object.request::<T>().map(drop)
    }
}

impl Shape {
    /// An object with a name in a namespace.
    pub const NAMED: Shape = Shape {
        level: Level::Namespace,
        identity: &["name"],
        extra: &["name"],
        defaults: || json!({}),
        secrets: &[],
        is_concurrent: false,
    };
    pub const OWNED: Shape = Shape { extra: &["name", OWNER], ..Shape::NAMED };
    const OF_BROKER: Shape = Shape { level: Level::Broker, ..Shape::NAMED };
}

impl Found {
    pub fn declared(row: Value) -> Found {
        Found { row, role: Role::Declared }
    }
}

/// The request of a kind whose fields are all [`Shape::extra`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NoFields {}

impl Object {
    fn new(admin: &Admin, kind: Kind, section: &'static Section, namespace: &str, given: Value) -> Object {
        let mut row = (section.shape.defaults)();
        for (field, value) in fields(&given).filter(|(_, value)| !value.is_null()) {
            row[field] = value.clone();
        }
        let namespace = namespace.to_owned();
        Object { admin: admin.copy(), kind, section, namespace, row, current: Value::Null, secrets: Fields::new() }
    }

    pub fn is_new(&self) -> bool {
        self.current.is_null()
    }

    pub fn text(&self, field: &str) -> &str {
        self.row[field].as_str().unwrap_or_default()
    }

    pub fn name(&self) -> &str {
        self.text("name")
    }

    /// The row as the body of its request.
    ///
    /// # Errors
    /// `Invalid` for a field that is unknown, missing or of the wrong type.
    pub fn request<T: DeserializeOwned>(&self) -> Result<T> {
        parse(&without(self.row.clone(), self.section.shape.extra))
    }

    /// An existing object keeps its owner.
    pub fn owner(&self) -> Option<&str> {
        if self.is_new() { self.row[OWNER].as_str() } else { self.current[OWNER].as_str() }
    }

    /// The caller, whose new object belongs to the row's owner.
    fn creator(&self) -> Result<Admin> {
        self.admin.creating_for(self.owner().filter(|_| self.is_new()))
    }

    fn differs(&self, field: &str) -> bool {
        self.row.get(field).is_some_and(|wanted| *wanted != self.current[field])
    }

    /// A map of the row, with a null for each entry that only the broker has.
    fn replacing<T: DeserializeOwned>(&self, field: &str) -> Result<T> {
        let removed = fields(&self.current[field]).map(|(name, _)| (name.clone(), Value::Null));
        parse(&removed.chain(fields(&self.row[field]).map(|(name, value)| (name.clone(), value.clone()))).collect())
    }

    /// The objects without which this row would not work as meant.
    fn references(&self) -> Vec<Reference> {
        let row = &self.row;
        match self.kind {
            Kind::Permission | Kind::KeyPermission => return vec![(String::new(), self.text("user").to_owned())],
            Kind::User => return vec![(String::new(), self.text(NAMESPACE).to_owned())],
            // A rule's `source` is an address.
            Kind::Rule => return Vec::new(),
            _ => {}
        }
        let targets = row["targets"].as_array().into_iter().flatten().chain([&row["target"]]);
        let targets = targets.flat_map(|target| ["topic", "queue", "exchange", "webhook"].map(|field| &target[field]));
        let ends = ["source", "destination", "topic", "reply_topic"].map(|field| &row[field]);
        let names = targets.chain(ends).chain(row["inputs"].as_array().into_iter().flatten());
        let names = names.filter_map(Value::as_str).map(str::to_owned).chain(routing::fallback_targets(row));
        names.filter(|name| !name.is_empty()).map(|name| (self.namespace.clone(), name)).collect()
    }

    /// `None` for a kind to which no row refers.
    fn as_reference(&self) -> Option<Reference> {
        use Kind::{Exchange, Namespace, Queue, Topic, User, Webhook};
        matches!(self.kind, Namespace | User | Topic | Exchange | Queue | Webhook)
            .then(|| (self.namespace.clone(), self.name().to_owned()))
    }

    /// A parser's error would quote the secret.
    fn secret<T: DeserializeOwned>(&self, field: &str) -> Result<Option<T>> {
        let wrong = |_| AdminError::invalid(format!("the secret {field} has the wrong type"));
        self.secrets.get(field).map(|value| T::deserialize(value).map_err(wrong)).transpose()
    }

    fn required_secret<T: DeserializeOwned>(&self, field: &str) -> Result<T> {
        let example = || json!({ self.label(): { field: "…" } });
        self.secret(field)?.ok_or_else(|| AdminError::invalid(format!("the secrets need {}", example())))
    }

    /// Names the object uniquely, for people and in the file of secrets: `topics/orders in shop`.
    fn label(&self) -> String {
        let word = |value: &Value| match value.as_str() {
            Some(text) if !text.is_empty() && !text.contains([' ', '"', '=']) => text.to_owned(),
            _ => value.to_string(),
        };
        let Shape { identity, defaults, .. } = self.section.shape;
        let defaults = defaults();
        let given = identity.iter().filter(|field| self.row[field] != defaults[field]);
        let part = |field: &&str| match identity.len() == 1 || (*field == "name" && identity[0] == "name") {
            true => word(&self.row[field]),
            false => format!("{field}={}", word(&self.row[field])),
        };
        let label = format!("{}/{}", self.kind.plural(), given.map(part).collect::<Vec<_>>().join(" "));
        match self.namespace.as_str() {
            "" | DEFAULT_NAMESPACE => label,
            namespace => format!("{label} in {namespace}"),
        }
    }
}

impl Admin {
    /// Exports the whole broker, or the contents of one namespace without users and their rights.
    ///
    /// # Errors
    /// `Forbidden` for all but administrators. `Conflict` before the upgrade to format 5.
    pub async fn export_definitions(
        &self,
        section_of: SectionOf,
        namespace: Option<&str>,
    ) -> Result<ExportedDefinitions> {
        let admin = self.enter_definitions()?;
        let mut definitions = Fields::from_iter([(MARK.to_owned(), VERSION.into())]);
        definitions.extend(namespace.map(|name| (NAMESPACE.to_owned(), name.into())));
        let namespaces = namespace.map_or_else(|| admin.all_namespaces(), |name| Ok(vec![name.to_owned()]))?;
        let mut notes = Vec::new();
        let mut present = BTreeSet::new();
        let mut referrers = BTreeMap::new();
        for (kind, section) in sections(section_of, namespace.is_some()) {
            let defaults = (section.shape.defaults)();
            let mut rows = Vec::new();
            for (object, role) in admin.find_objects(kind, section, &namespaces).await? {
                present.extend(object.as_reference());
                match role {
                    Role::Declared | Role::Protected(_) => {
                        // A job creates its output topic when it first runs.
                        let needed = if kind == Kind::SqlObject { Vec::new() } else { object.references() };
                        for missing in needed.into_iter().filter(|it| !present.contains(it)) {
                            referrers.entry(missing).or_insert_with(|| object.label());
                        }
                        let set = fields(&object.row).filter(|(field, value)| defaults[field] != **value);
                        let mut row: Value = set.map(|(field, value)| (field.clone(), value.clone())).collect();
                        if namespace.is_none() && !["", DEFAULT_NAMESPACE].contains(&object.namespace.as_str()) {
                            row[NAMESPACE] = object.namespace.into();
                        }
                        rows.push(row);
                    }
                    Role::Broken(reason) => notes.push(format!("{} is left out: {reason}", object.label())),
                    Role::Implicit => {}
                }
            }
            definitions.insert(kind.plural().to_owned(), rows.into());
        }
        for ((_, name), label) in referrers.iter().filter(|(reference, _)| !present.contains(*reference)) {
            notes.push(format!("{label} refers to {name:?}, which does not exist; a new broker may refuse that row"));
        }
        Ok(ExportedDefinitions { definitions, notes })
    }

    /// An older node would not name the authors of bindings, which would then gain the operator's rights.
    fn enter_definitions(&self) -> Result<Admin> {
        let admin = self.unrestricted()?;
        self.require_format(Format::V5, "Polylog's own format of definitions, unlike `--format rabbitmq`,")?;
        Ok(admin)
    }

    fn all_namespaces(&self) -> Result<Vec<String>> {
        Ok(self.namespaces(&Query::all())?.map(|namespace| namespace.name).rows)
    }

    /// Sorted by namespace and label.
    async fn find_objects(
        &self,
        kind: Kind,
        section: &'static Section,
        namespaces: &[String],
    ) -> Result<Vec<(Object, Role)>> {
        let broker = [String::new()];
        let mut objects = Vec::new();
        for namespace in if section.shape.level == Level::Broker { &broker } else { namespaces } {
            for Found { row, role } in (section.list)(self, namespace).await? {
                objects.push((Object::new(self, kind, section, namespace, row), role));
            }
        }
        // SQL's objects come in the order of their dependencies, which a prune needs.
        let label = |object: &Object| (kind != Kind::SqlObject).then(|| object.label());
        objects.sort_by_cached_key(|(object, _)| (object.namespace.clone(), label(object)));
        // Two bindings can differ only in the width of a number, and `apply` refuses a file with two equal rows.
        objects.dedup_by(|(a, _), (b, _)| kind == Kind::Binding && a.label() == b.label());
        Ok(objects)
    }
}

impl ExportedDefinitions {
    /// The file as JSON with one line for each object, so that a difference in git names whole objects.
    pub fn to_text(&self) -> String {
        const FIRST: [&str; 5] = [NAMESPACE, "name", "user", "source", "destination"];
        let line = |row: &Value| {
            let mut sorted: Vec<_> = fields(row).collect();
            sorted.sort_by_key(|(field, _)| FIRST.iter().position(|first| first == field).unwrap_or(FIRST.len()));
            let parts: Vec<_> = sorted.iter().map(|(field, value)| format!("{}: {value}", json!(field))).collect();
            format!("    {{{}}}", parts.join(", "))
        };
        let part = |(name, value): (&String, &Value)| match value.as_array().filter(|rows| !rows.is_empty()) {
            Some(rows) => format!("  \"{name}\": [\n{}\n  ]", rows.iter().map(line).collect::<Vec<_>>().join(",\n")),
            None => format!("  \"{name}\": {value}"),
        };
        let mut parts: Vec<_> = self.definitions.iter().collect();
        parts.sort_by_key(|(name, _)| Kind::ALL.iter().position(|kind| kind.plural() == *name));
        format!("{{\n{}\n}}\n", parts.into_iter().map(part).collect::<Vec<_>>().join(",\n"))
    }
}

/// # Errors
/// `Invalid`, with the parser's words.
pub fn parse<T: DeserializeOwned>(value: &Value) -> Result<T> {
    T::deserialize(value).map_err(|error| AdminError::invalid(error.to_string()))
}

fn sections(section_of: SectionOf, is_one_namespace: bool) -> Vec<(Kind, &'static Section)> {
    let all = Kind::ALL.iter().filter_map(|kind| Some((*kind, section_of(*kind)?)));
    all.filter(|(_, section)| !is_one_namespace || section.shape.level == Level::Namespace).collect()
}

/// The fields of a JSON object. Any other value has none.
fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn without(mut row: Value, names: &[&str]) -> Value {
    if let Some(fields) = row.as_object_mut() {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
    row
}

/// The named fields of an answer of `/v1`.
fn picked(answer: &impl Serialize, names: &[&str]) -> Value {
    let mut all = json!(answer);
    names.iter().map(|name| (*name, all[name].take())).collect()
}
