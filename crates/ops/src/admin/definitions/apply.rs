// SPDX-License-Identifier: Apache-2.0
//! Compares a file of definitions with the broker, and carries the difference out.
//!
//! ```text
//! parse every row -> compare -> create and change, in the order of the kinds -> prune, in the reverse order
//! ```
//! Invariants:
//! - A file with an unknown field changes nothing.
//! - Nothing is deleted or shortened without `prune`, and nothing is deleted after any failure.
//! - Each change is judged again just before it runs, because two harmless changes can cost messages together.
//! - A failure among namespaces, users and their rights ends the run, so no grant arrives without its restrictions.
//! - The broker keeps no state of a run. The same request continues an interrupted run.

use super::{
    Effect, INITIAL, Level, MARK, NAMESPACE, OWNER, Object, Reference, Role, Section, SectionOf, VERSION, fields,
    without,
};
use crate::admin::error::optional;
use crate::admin::kinds::Kind;
use crate::admin::loss::Loss;
use crate::admin::{Admin, AdminError, ErrorKind, Fields, Result};
use crate::text::counted;
use futures_util::future::join_all;
use kernel::auth::registry::DEFAULT_NAMESPACE;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

/// This many changes of a concurrent kind run at once. The others wait.
const CONCURRENT_MAX: usize = 64;

/// Refuses a row that names an owner, because the file's author expects that owner's rights to limit the change.
const OTHER_OWNER: &str = "the object has another owner than the file names";

/// Brings the broker in line with a file of definitions.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyDefinitions {
    /// The file, as an export gives it.
    pub definitions: Fields,
    /// The secrets of new objects, such as `{"users/ann": {"password": "…"}}`.
    pub secrets: Option<Fields>,
    /// Also deletes the objects that the file's lists lack, and lets messages go sooner than before.
    pub prune: Option<bool>,
    /// Only these objects may be deleted or shortened: the `object` of each such change that a person has seen,
    /// with its `loss`. A change that would delete more than twice as many messages fails.
    pub confirmed: Option<BTreeMap<String, Loss>>,
    /// Only compares, and changes nothing.
    pub dry_run: Option<bool>,
    /// The request begins no further change after this time, and answers with `remaining`. The default is no limit.
    pub duration_ms_max: Option<u64>,
}

/// The difference between a file and the broker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AppliedDefinitions {
    /// The changes that are done or have failed. A dry run lists all changes.
    pub changes: Vec<DefinitionChange>,
    /// The changes that the time did not suffice for. Repeat the request until this number is 0.
    pub remaining: u64,
    /// The messages that all changes cost.
    pub loss: Loss,
    /// The objects that stay although the file differs, and the work that remains for a person.
    pub notes: Vec<String>,
}

/// The change of one object.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DefinitionChange {
    /// The list, the name, and any namespace but `/`, such as `topics/orders in shop`.
    pub object: String,
    /// The kind of change.
    pub action: DefinitionAction,
    /// Each changed field with its old and its new value.
    pub details: Vec<String>,
    /// The messages that the change costs.
    pub loss: Loss,
    /// The reason why the change is not made.
    pub error: Option<String>,
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DefinitionAction {
    /// The object is new.
    Create,
    /// Some fields change.
    Change,
    /// A new or changed object lets existing messages go sooner. Needs `prune`.
    Shorten,
    /// The object goes. Needs `prune`.
    Delete,
}

impl DefinitionAction {
    pub fn needs_prune(self) -> bool {
        matches!(self, DefinitionAction::Shorten | DefinitionAction::Delete)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            DefinitionAction::Create => "create",
            DefinitionAction::Change => "change",
            DefinitionAction::Shorten => "shorten",
            DefinitionAction::Delete => "delete",
        }
    }
}

/// A parsed file.
#[derive(Default)]
struct File {
    lists: Vec<List>,
    /// A prune stays within the namespaces that the file mentions.
    namespaces: BTreeSet<String>,
    references: BTreeSet<Reference>,
}

struct List {
    kind: Kind,
    section: &'static Section,
    by_label: BTreeMap<String, Object>,
}

struct Step {
    object: Object,
    change: DefinitionChange,
    /// The step's part of the question.
    loss: Loss,
}

#[derive(Default)]
struct Plan {
    puts: Vec<Step>,
    deletions: Vec<Step>,
    answer: AppliedDefinitions,
}

impl Admin {
    /// Applies a file. `namespace` moves the file of one namespace into another namespace.
    ///
    /// # Errors
    /// `Invalid` for a malformed file, before any change. The failure of one object is a part of the answer.
    pub async fn apply_definitions(
        &self,
        section_of: SectionOf,
        namespace: Option<&str>,
        request: &ApplyDefinitions,
    ) -> Result<AppliedDefinitions> {
        let admin = self.enter_definitions()?;
        let Plan { puts, deletions, mut answer } =
            Plan::of(&admin, File::read(&admin, section_of, namespace, request)?, request).await?;
        if request.dry_run == Some(true) {
            answer.changes.extend(puts.into_iter().chain(deletions).map(|step| step.change));
            return Ok(answer);
        }
        let duration_us = request.duration_ms_max.unwrap_or(u64::MAX).saturating_mul(1_000);
        let deadline_us = self.host.now().mono_us.saturating_add(duration_us);
        run(puts, deadline_us, &mut answer).await;
        if answer.remaining > 0 {
            answer.remaining += deletions.len() as u64;
        } else if answer.changes.iter().all(|change| change.error.is_none()) {
            run(deletions, deadline_us, &mut answer).await;
        } else if !deletions.is_empty() {
            answer.notes.push("nothing is deleted, because a change has failed".to_owned());
        }
        Ok(answer)
    }

    pub async fn definitions_loss(
        &self,
        section_of: SectionOf,
        namespace: Option<&str>,
        request: ApplyDefinitions,
    ) -> Result<Loss> {
        if request.prune != Some(true) {
            return Ok(Loss::default());
        }
        Ok(self
            .apply_definitions(section_of, namespace, &ApplyDefinitions { dry_run: Some(true), ..request })
            .await?
            .loss)
    }
}

impl File {
    fn read(admin: &Admin, section_of: SectionOf, target: Option<&str>, request: &ApplyDefinitions) -> Result<File> {
        let document = &request.definitions;
        if document.get(MARK).is_none_or(|version| *version != VERSION) {
            let text = format!("the file lacks \"{MARK}\": {VERSION}; `definitions import` reads RabbitMQ's format");
            return Err(AdminError::invalid(text));
        }
        let own: Option<String> = document.get(NAMESPACE).map(super::parse).transpose()?;
        let only = target.or(own.as_deref());
        only.map(|name| admin.namespace(name)).transpose()?;
        let sections = super::sections(section_of, only.is_some());
        let names: Vec<_> = sections.iter().map(|(kind, _)| kind.plural()).chain([MARK, NAMESPACE]).collect();
        if let Some(unknown) = document.keys().find(|name| !names.contains(&name.as_str())) {
            let whose = if only.is_some() { "the file of one namespace" } else { "a file" };
            return Err(AdminError::invalid(format!("unknown list {unknown:?}; {whose} has {}", names.join(", "))));
        }
        let mut file = File { namespaces: only.map(str::to_owned).into_iter().collect(), ..File::default() };
        let mut secrets = request.secrets.clone().unwrap_or_default();
        for (kind, section) in sections {
            let Some(rows) = document.get(kind.plural()) else { continue };
            let rows = rows.as_array().filter(|rows| rows.iter().all(Value::is_object));
            let mut by_label = BTreeMap::new();
            for row in rows.ok_or_else(|| AdminError::invalid(format!("{} is no list of objects", kind.plural())))? {
                let mut object = match (section.shape.level, only, row[NAMESPACE].as_str()) {
                    (Level::Broker, ..) => Object::new(admin, kind, section, "", row.clone()),
                    (_, None, Some(name)) => {
                        Object::new(admin, kind, section, name, without(row.clone(), &[NAMESPACE]))
                    }
                    _ => Object::new(admin, kind, section, only.unwrap_or(DEFAULT_NAMESPACE), row.clone()),
                };
                let label = object.label();
                let given = secrets.remove(&label);
                check(&mut object, given).map_err(|error| AdminError::invalid(format!("{label}: {error}")))?;
                file.add_references(&object);
                if let Some(twin) = by_label.insert(label, object) {
                    return Err(AdminError::invalid(format!("the file has {} twice", twin.label())));
                }
            }
            file.lists.push(List { kind, section, by_label });
        }
        match secrets.keys().next() {
            Some(label) => Err(AdminError::invalid(format!("the secrets name {label:?}, which the file lacks"))),
            None => Ok(file),
        }
    }

    fn add_references(&mut self, object: &Object) {
        let namespace = &object.namespace;
        self.namespaces.insert(if object.kind == Kind::Namespace { object.name() } else { namespace }.to_owned());
        self.references.insert((String::new(), namespace.clone()));
        self.references.extend(object.references());
    }

    fn refers_to(&self, object: &Object) -> bool {
        object.as_reference().is_some_and(|name| self.references.contains(&name))
    }
}

/// Checks a row, and gives the object its secrets.
fn check(object: &mut Object, secrets: Option<Value>) -> Result<()> {
    let shape = &object.section.shape;
    let defaults = (shape.defaults)();
    for field in shape.extra {
        let value = &object.row[field];
        let fits = match defaults.get(field) {
            Some(default) => discriminant(default) == discriminant(value),
            None => value.as_str().is_some_and(|text| !text.is_empty()) || (*field == OWNER && value.is_null()),
        };
        if !fits {
            return Err(AdminError::invalid(format!("the field {field} is missing or has the wrong type")));
        }
    }
    if let Some(field) = shape.secrets.iter().find(|field| object.row.get(field).is_some()) {
        return Err(AdminError::invalid(format!("the field {field} belongs in the file of secrets")));
    }
    match secrets {
        Some(Value::Object(given)) if given.keys().all(|field| shape.secrets.contains(&field.as_str())) => {
            object.secrets = given;
        }
        Some(_) => {
            return Err(AdminError::invalid(format!("its secrets are an object with some of {:?}", shape.secrets)));
        }
        None => {}
    }
    if object.row.get("dry_run").is_some() {
        return Err(AdminError::invalid("unknown field `dry_run`"));
    }
    (object.section.check)(object)
}

impl Plan {
    async fn of(admin: &Admin, mut file: File, request: &ApplyDefinitions) -> Result<Plan> {
        let mut namespaces = admin.all_namespaces()?;
        namespaces.retain(|name| file.namespaces.contains(name));
        let mut plan = Plan::default();
        let mut unlisted_count = 0;
        for List { kind, section, mut by_label } in std::mem::take(&mut file.lists) {
            for (found, role) in admin.find_objects(kind, section, &namespaces).await? {
                let label = found.label();
                match (by_label.get_mut(&label), role) {
                    // A broken object counts as absent, but keeps its owner when the row mends it.
                    (Some(wanted), Role::Broken(_)) if wanted.owner().is_some_and(|it| found.row[OWNER] != it) => {
                        by_label.remove(&label);
                        let change = Step::new(found, DefinitionAction::Change).change;
                        plan.answer.changes.push(DefinitionChange { error: Some(OTHER_OWNER.to_owned()), ..change });
                    }
                    (None, Role::Broken(reason)) if request.prune == Some(true) => {
                        plan.answer.notes.push(format!("{label} stays, because no export lists it: {reason}"));
                    }
                    (_, Role::Broken(_)) | (None, Role::Implicit) => {}
                    (Some(wanted), _) => wanted.current = found.row,
                    (None, _) if request.prune != Some(true) => unlisted_count += u64::from(role == Role::Declared),
                    (None, Role::Protected(reason)) => plan.answer.notes.push(format!("{label} stays: {reason}")),
                    (None, Role::Declared) if file.refers_to(&found) => {
                        plan.answer.notes.push(format!("{label} stays: another row of the file refers to it"));
                    }
                    (None, Role::Declared) => {
                        let Some(loss) = optional((section.loss)(&found).await)? else { continue };
                        plan.add(Step::new(found, DefinitionAction::Delete), loss, request);
                    }
                }
            }
            for object in by_label.into_values() {
                plan.compare(object, request).await?;
            }
        }
        // A run that stops halfway must not leave an allowance without its denials. Harmless changes come first,
        // because they may shield an object from the others, as when the priorities of all policies rise.
        for steps in [&mut plan.puts, &mut plan.deletions] {
            steps
                .sort_by_key(|it| (it.object.kind, it.object.row["effect"] == "allow", it.change.action.needs_prune()));
        }
        plan.deletions.reverse();
        // A user goes before its grants. They tell in which namespaces a disabled user's messages must stay stopped.
        plan.deletions.sort_by_key(|step| step.object.kind <= Kind::Permission && step.object.kind != Kind::User);
        if unlisted_count > 0 {
            let count = counted(unlisted_count, "object");
            plan.answer.notes.push(format!("the file lacks {count} of the broker, which --prune would delete"));
        }
        Ok(plan)
    }

    async fn compare(&mut self, mut object: Object, request: &ApplyDefinitions) -> Result<()> {
        let has_other_owner = !object.is_new() && object.differs(OWNER);
        if has_other_owner {
            let owner = object.owner().unwrap_or("the operator");
            self.answer.notes.push(format!("{} keeps its owner, {owner}: a file changes no owner", object.label()));
        }
        if !object.is_new() && (object.row["paused"] == true) != (object.current["paused"] == true) {
            let state = if object.current["paused"] == true { "stays paused" } else { "keeps running" };
            self.answer.notes.push(format!("{} {state}: a file neither pauses nor resumes", object.label()));
        }
        let is_equal = |object: &Object| !object.is_new() && details(object).is_empty();
        if is_equal(&object) && object.secrets.is_empty() {
            return Ok(());
        }
        let effect = (object.section.compare)(&mut object).await;
        if is_equal(&object) {
            return Ok(());
        }
        let acts_as_other = has_other_owner && !matches!(object.kind, Kind::Topic | Kind::Queue);
        let action = if object.is_new() { DefinitionAction::Create } else { DefinitionAction::Change };
        let mut step = Step::new(object, action);
        let mut loss = Loss::default();
        match effect {
            _ if acts_as_other => step.change.error = Some(OTHER_OWNER.to_owned()),
            // The file may bring the missing namespace.
            Err(AdminError { kind: ErrorKind::NotFound, .. }) if step.object.is_new() => {}
            Ok(Effect::Safe) => {}
            Ok(Effect::Shortens(more)) => {
                step.change.action = DefinitionAction::Shorten;
                loss = more;
            }
            Ok(Effect::Refused(reason)) => step.change.error = Some(reason.to_owned()),
            Err(error) if error.kind == ErrorKind::Unavailable => return Err(error),
            Err(error) => step.change.error = Some(error.text),
        }
        self.add(step, loss, request);
        Ok(())
    }

    fn add(&mut self, mut step: Step, loss: Loss, request: &ApplyDefinitions) {
        let DefinitionChange { object, action, loss: shown_loss, error, .. } = &mut step.change;
        if action.needs_prune() && request.prune != Some(true) {
            *error =
                Some("messages would go sooner, which needs --prune; that also deletes what the file lacks".into());
        } else if action.needs_prune() && request.confirmed.as_ref().is_some_and(|seen| !seen.contains_key(object)) {
            *error = Some("this change was not a part of the question; apply the file again".to_owned());
        }
        if error.is_some() {
            return self.answer.changes.push(step.change);
        }
        self.answer.loss += loss;
        *shown_loss = loss;
        // Each request plans anew, so its own count may be far above the count that the person has accepted.
        step.loss = request.confirmed.as_ref().and_then(|seen| seen.get(object)).copied().unwrap_or(loss);
        if *action == DefinitionAction::Delete { self.deletions.push(step) } else { self.puts.push(step) }
    }
}

/// The differences of an existing object. A map, such as a topic's settings, shows only the entries that differ.
fn details(object: &Object) -> Vec<String> {
    let mut lines = Vec::new();
    for (field, new) in fields(&object.row).filter(|(field, _)| !object.is_new() && !INITIAL.contains(&field.as_str()))
    {
        let old = &object.current[field];
        if old.is_object() && new.is_object() {
            let names: BTreeSet<_> = fields(old).chain(fields(new)).map(|(name, _)| name).collect();
            let changed = names.into_iter().filter(|name| old[name] != new[name]);
            lines.extend(changed.map(|name| format!("{field}.{name}: {} -> {}", old[name], new[name])));
        } else if old != new {
            lines.push(format!("{field}: {old} -> {new}"));
        }
    }
    lines
}

impl Step {
    fn new(object: Object, action: DefinitionAction) -> Step {
        Step {
            change: DefinitionChange {
                object: object.label(),
                action,
                details: details(&object),
                loss: Loss::default(),
                error: None,
            },
            object,
            loss: Loss::default(),
        }
    }

    /// The plan judged this step against the broker as it was. Since then, another step may have removed the policy or
    /// the setting that shielded some messages. New messages raise a count too, so up to twice the count passes.
    async fn check_loss(&mut self) -> Result<()> {
        let section = self.object.section;
        let effect = match self.change.action {
            DefinitionAction::Delete => (section.loss)(&self.object).await.map(Effect::Shortens),
            _ => (section.compare)(&mut self.object).await,
        };
        let Some(Effect::Shortens(loss)) = optional(effect)? else { return Ok(()) };
        if self.change.action.needs_prune() && loss.deleted <= self.loss.deleted.saturating_mul(2) {
            return Ok(());
        }
        Err(AdminError::conflict(format!(
            "after new messages or the file's other changes, messages would go sooner than shown. {loss} To accept \
             that, apply the file again with --prune"
        )))
    }

    async fn run(&mut self) -> Result<Option<&'static str>> {
        self.check_loss().await?;
        let Step { object, change, .. } = &*self;
        if change.action == DefinitionAction::Delete {
            // An earlier deletion may have taken this object along.
            return optional((object.section.delete)(object).await).map(|_| None);
        }
        let note = (object.section.put)(object).await?;
        if let Some(owner) = object.owner() {
            object.admin.audit_for_owner(&object.namespace, &change.object, owner);
        }
        Ok(note)
    }
}

/// Repeats the failed steps for as long as others succeed, because a schema may refer to a later subject.
async fn run(mut steps: Vec<Step>, deadline_us: u64, answer: &mut AppliedDefinitions) {
    let count_before = answer.changes.len();
    loop {
        let count = steps.len();
        let mut is_retry_due = false;
        let mut waiting = std::mem::take(&mut steps).into_iter().peekable();
        while let Some(first) = waiting.next() {
            if answer.changes.len() > count_before && first.object.admin.host.now().mono_us > deadline_us {
                answer.remaining = (1 + waiting.len() + steps.len()) as u64;
                return;
            }
            let kind = first.object.kind;
            // A later config may make the registry read-only, so the subjects get their next try first.
            if is_retry_due && kind != Kind::Subject && steps.iter().any(|step| step.object.kind == Kind::Subject) {
                steps.push(first);
                steps.extend(waiting);
                break;
            }
            let others_max = if first.object.section.shape.is_concurrent { CONCURRENT_MAX - 1 } else { 0 };
            let mut batch = vec![first];
            batch.extend(std::iter::from_fn(|| waiting.next_if(|step| step.object.kind == kind)).take(others_max));
            let results = join_all(batch.iter_mut().map(Step::run)).await;
            let is_fatal = |error: &AdminError| {
                error.kind == ErrorKind::Unavailable || (Kind::Namespace..=Kind::Permission).contains(&kind)
            };
            let stops = results.iter().any(|result| result.as_ref().is_err_and(is_fatal));
            for (mut step, result) in batch.into_iter().zip(results) {
                step.change.error = result.as_ref().err().map(ToString::to_string);
                if let Ok(note) = result {
                    is_retry_due |= kind == Kind::Subject;
                    answer.notes.extend(note.map(|note| format!("{}: {note}", step.change.object)));
                    answer.changes.push(step.change);
                } else {
                    steps.push(step);
                }
            }
            if stops {
                answer.notes.push(format!("the run has stopped before {}", counted(waiting.len() as u64, "change")));
                return answer.changes.extend(steps.into_iter().map(|step| step.change));
            }
        }
        if steps.len() == count {
            return answer.changes.extend(steps.into_iter().map(|step| step.change));
        }
    }
}
