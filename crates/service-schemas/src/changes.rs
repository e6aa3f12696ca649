// SPDX-License-Identifier: Apache-2.0
//! Decides the requests that change the registry, and writes their key-value pairs and audit lines.
//!
//! Owns: the ids, the rules of modes and deletes, and the bounds of a namespace. Must not know: how pairs are folded.
//!
//! Invariants:
//! - A schema exists for as long as some version has that schema, also a softly deleted version.
//! - A version exists for as long as some schema refers to that version, so every stored schema compiles.
//! - An id or a guid never names two definitions at once.

use crate::RegistryError::{self, InvalidSchema, NotPermitted};
use crate::queries::check_name;
use crate::requests::{ChangeSettings, ConfigChange, Delete, ModeChange, Pick, Register};
use crate::rights;
use crate::shapes::{Applied, Config, Digest, Guid, Mode, NUMBER_MAX, SCHEMA_BYTES_MAX, Settings, Version};
use crate::state::{self, Counters, Entry, Heading, Key, Space};
use bytes::Bytes;
use kernel::Ctx;
use kernel::api::account::Account;
use kernel::api::coordinator::{DECISION_BYTES_MAX, Decision, KvPair, PaidBy};
use kernel::api::error::CoordinatorError;
use kernel::auth::{Action, Resource};
use kernel::limits::capacity::Capacity;
use kernel::telemetry::refusal::Values;
use std::collections::BTreeSet;

/// A namespace with this many bytes of keys takes no new key-value pair, so that one decision can
/// always delete all pairs.
const PURGE_BYTES_MAX: usize = DECISION_BYTES_MAX / 2;
/// A subject takes no further version. The bound keeps the answer about a subject, and a soft delete, near 1 MB.
const VERSIONS_MAX: usize = 5_000;
/// The registry refuses larger settings of one subject or namespace.
const SETTINGS_BYTES_MAX: usize = 64 * 1024;
/// An error names at most this many referring schemas.
const NAMED_REFERRERS_MAX: usize = 10;

/// One request on its way to a decision.
pub(crate) struct Change<'a> {
    pub space: &'a Space,
    pub ctx: &'a Ctx,
    pub capacity: &'a Capacity,
    pub now_ms: u64,
    pub decision: Decision,
}

impl Change<'_> {
    pub fn register(&mut self, request: Register) -> Result<Version, RegistryError> {
        let space = self.space;
        let name = request.subject.as_str();
        check_name(name)?;
        rights::check(space, self.ctx, name, Action::Write)?;
        let subject = space.subject(name);
        let digest = request.definition.digest();
        let is_same = |there: &&Version| {
            there.digest == digest
                && request.id.is_none_or(|id| id == there.id)
                && request.version.is_none_or(|version| version == there.version)
        };
        if let Some(there) = subject.live().rfind(is_same) {
            return Ok(there.clone());
        }
        match (subject.mode, request.id) {
            (Mode::ReadWrite, None) | (Mode::Import, Some(_)) => {}
            (Mode::ReadWrite, Some(_)) => return Err(NotPermitted(format!("Subject {name} is not in import mode"))),
            (Mode::Import, None) => return Err(NotPermitted(format!("Subject {name} is not in read-write mode"))),
            (Mode::ReadOnly | Mode::ReadOnlyOverride, _) => return Err(read_only(name)),
        }
        if subject.mode != Mode::Import && subject.stamp != request.stamp {
            return Err(RegistryError::Stale);
        }
        if request.definition.bytes() > SCHEMA_BYTES_MAX {
            return Err(InvalidSchema(format!("A schema may have at most {SCHEMA_BYTES_MAX} bytes.")));
        }
        space.checked_sources(self.ctx, &request.definition.references)?;
        let version = self.choose_version(&request)?;
        let id = self.choose_id(&request, digest)?;
        let user = self.ctx.user().map(|user| user.to_string());
        let entry = Entry { id, is_deleted: false, at_ms: self.now_ms, user };
        let registered = match space.version(version, &entry) {
            Some(registered) => registered,
            None => {
                let guid = self.choose_guid(&request, digest)?;
                let definition = request.definition;
                let heading = Heading {
                    guid,
                    digest,
                    format: definition.format,
                    references: definition.references,
                    metadata: definition.metadata,
                    rule_set: definition.rule_set,
                };
                self.write(Key::Schema(id), Some(state::schema_value(&heading, &definition.text)));
                heading.version(version, &entry)
            }
        };
        self.write(Key::Version(name, version), Some(state::json(&entry)));
        self.check_capacity(name)?;
        self.count(id);
        self.ctx.audit(format_args!("subject {name}"), format_args!("registered version {version} with the id {id}"));
        Ok(registered)
    }

    fn choose_version(&self, request: &Register) -> Result<u32, RegistryError> {
        let name = &request.subject;
        // No shares: the writers of one subject decide its schema together.
        if self.space.subjects.get(name).is_some_and(|versions| versions.len() >= VERSIONS_MAX) {
            return Err(self.limit(name, format!("A subject has at most {VERSIONS_MAX} versions, deleted or not.")));
        }
        let next = self.space.entries(name).next_back().map_or(1, |(version, _)| version + 1);
        match request.version.unwrap_or(next) {
            version if !(1..=NUMBER_MAX).contains(&version) => {
                Err(InvalidSchema(format!("A version lies between 1 and {NUMBER_MAX}.")))
            }
            version if request.id.is_none() && version != next => {
                Err(InvalidSchema(format!("The next version of '{name}' is {next}, not {version}.")))
            }
            version if self.space.entry(name, version).is_some_and(|entry| Some(entry.id) != request.id) => {
                Err(NotPermitted(format!("Version {version} of '{name}' has another schema.")))
            }
            version => Ok(version),
        }
    }

    fn choose_id(&self, request: &Register, digest: Digest) -> Result<u32, RegistryError> {
        let id = request.id.or_else(|| self.space.id_of_digest(digest)).unwrap_or(self.space.counters.last_id + 1);
        if id > NUMBER_MAX {
            return Err(self.limit(&request.subject, format!("An id is at most {NUMBER_MAX}.")));
        }
        if self.space.schemas.get(&id).is_some_and(|there| there.heading.digest != digest) {
            return Err(NotPermitted(format!("The id {id} belongs to another schema.")));
        }
        Ok(id)
    }

    fn choose_guid(&self, request: &Register, digest: Digest) -> Result<Guid, RegistryError> {
        let guid = request.id.and(request.guid).unwrap_or(digest.of_all);
        let owner = self.space.id_of_guid(guid).and_then(|id| self.space.schemas.get(&id));
        if owner.is_some_and(|there| there.heading.digest != digest) {
            return Err(NotPermitted("The guid belongs to another schema.".to_owned()));
        }
        Ok(guid)
    }

    pub fn delete(&mut self, request: &Delete) -> Result<Vec<u32>, RegistryError> {
        let space = self.space;
        let name = request.subject.as_str();
        check_name(name)?;
        rights::check(space, self.ctx, name, Action::Delete)?;
        let doomed = self.doomed(request)?;
        if space.mode(name).is_read_only() {
            return Err(read_only(name));
        }
        // A schema stays if it has a version beside the doomed ones. A soft delete counts only live versions.
        let stays = |id: u32| {
            space.uses(id).any(|(subject, version)| {
                let is_counted =
                    space.entry(subject, version).is_some_and(|one| request.is_permanent || !one.is_deleted);
                is_counted && !(subject == name && doomed.contains(&version))
            })
        };
        for version in &doomed {
            let ids: Vec<u32> =
                space.referrers(name, *version).filter(|id| stays(*id)).take(NAMED_REFERRERS_MAX).collect();
            if !ids.is_empty() {
                return Err(RegistryError::Referenced { subject: name.to_owned(), version: *version, ids });
            }
        }
        let mut unused = BTreeSet::new();
        for (version, entry) in space.entries(name).filter(|(version, _)| doomed.contains(version)) {
            let key = Key::Version(name, version);
            if request.is_permanent {
                self.write(key, None);
                if !stays(entry.id) {
                    unused.insert(entry.id);
                }
            } else {
                self.write(key, Some(state::json(&Entry { is_deleted: true, ..entry.clone() })));
                let key = key.encode(self.ctx.namespace);
                self.decision.accounts.insert(key.clone(), PaidBy::AccountOf(key));
            }
        }
        unused.into_iter().for_each(|id| self.write(Key::Schema(id), None));
        if request.pick.is_none() && space.settings.contains_key(name) {
            self.write(Key::Settings(name), None);
        }
        self.count(0);
        let how = if request.is_permanent { "permanently" } else { "softly" };
        let what = match (request.pick, doomed.first()) {
            (Some(_), Some(version)) => format!("version {version}"),
            _ => "all versions".to_owned(),
        };
        self.ctx.audit(format_args!("subject {name}"), format_args!("deleted {what} {how}"));
        Ok(doomed.into_iter().collect())
    }

    /// The versions that a delete concerns.
    fn doomed(&self, request: &Delete) -> Result<BTreeSet<u32>, RegistryError> {
        let name = &request.subject;
        let is_permanent = request.is_permanent;
        if let Some(pick) = request.pick {
            let (version, entry) = self.space.pick(name, pick, is_permanent || pick != Pick::Latest)?;
            return match (entry.is_deleted, is_permanent) {
                (true, false) => Err(RegistryError::VersionSoftDeleted(name.clone(), version)),
                (false, true) => Err(RegistryError::VersionNotSoftDeleted(name.clone(), version)),
                _ => Ok(BTreeSet::from([version])),
            };
        }
        if !self.space.subjects.contains_key(name) {
            return Err(RegistryError::SubjectNotFound(name.clone()));
        }
        match (self.has_live_version(name), is_permanent) {
            (false, false) => Err(RegistryError::SubjectSoftDeleted(name.clone())),
            (true, true) => Err(RegistryError::SubjectNotSoftDeleted(name.clone())),
            _ => {
                let entries = self.space.entries(name).filter(|(_, entry)| entry.is_deleted == is_permanent);
                Ok(entries.map(|(version, _)| version).collect())
            }
        }
    }

    fn has_live_version(&self, subject: &str) -> bool {
        self.space.entries(subject).any(|(_, entry)| !entry.is_deleted)
    }

    pub fn change_settings(&mut self, request: ChangeSettings) -> Result<Applied, RegistryError> {
        let name = request.subject.as_deref().unwrap_or_default();
        match &request.subject {
            Some(name) => {
                check_name(name).and_then(|()| rights::check(self.space, self.ctx, name, Action::AlterSettings))?
            }
            None => rights::check_namespace(self.ctx)?,
        }
        let before = self.space.applied(name);
        let mode = match request.mode {
            ModeChange::Keep => before.own.mode,
            ModeChange::Set { mode: Mode::Import, is_forced } => {
                // An import chooses ids, which all subjects of the namespace share.
                rights::check_namespace(self.ctx)?;
                let is_used = match &request.subject {
                    Some(name) => self.has_live_version(name),
                    None => self.space.subjects.keys().any(|name| self.has_live_version(name)),
                };
                if is_used && !is_forced && before.mode != Mode::Import {
                    return Err(NotPermitted("An import beside existing versions needs force.".to_owned()));
                }
                Some(Mode::Import)
            }
            ModeChange::Set { mode, .. } => Some(mode),
            ModeChange::Reset => None,
        };
        let config = match request.config {
            ConfigChange::Keep => before.own.config.clone(),
            ConfigChange::Merge(given) => merged(name, given, &before.own.config)?,
            ConfigChange::Reset => Config::default(),
        };
        let after = self.space.applied_with(name, Settings { config, mode });
        if after.own == before.own {
            return Ok(after);
        }
        if after.own.config != before.own.config && before.mode.is_read_only() && after.mode.is_read_only() {
            return Err(read_only(name));
        }
        let value = state::json(&after.own);
        if value.len() > SETTINGS_BYTES_MAX {
            return Err(self.limit(name, format!("A config has at most {SETTINGS_BYTES_MAX} bytes.")));
        }
        self.write(Key::Settings(name), (after.own != Settings::default()).then_some(value));
        self.check_capacity(name)?;
        self.count(0);
        let object = if name.is_empty() { "the schema registry".to_owned() } else { format!("subject {name}") };
        let values = Values::between(audited(&before.own), audited(&after.own));
        self.ctx.audit_values(object, "changed the settings", &values);
        Ok(after)
    }

    pub fn purge(&mut self) -> Result<(), RegistryError> {
        if !self.ctx.may(Resource::Node, Action::Write) {
            return Err(RegistryError::Shard(CoordinatorError::Denied));
        }
        self.decision.pairs.extend(self.space.pairs.keys().map(|key| KvPair { key: key.clone(), value: None }));
        Ok(())
    }

    fn write(&mut self, key: Key<'_>, value: Option<Bytes>) {
        self.decision.pairs.push(KvPair { key: key.encode(self.ctx.namespace), value });
    }

    /// Notes the next revision, and that `id` is taken. The namespace pays for this key-value pair, and no user.
    fn count(&mut self, id: u32) {
        let Counters { last_id, revision } = self.space.counters;
        self.write(Key::Counters, Some(state::json(&Counters { last_id: last_id.max(id), revision: revision + 1 })));
        let account = Account { namespace: self.ctx.namespace, user: None };
        self.decision.accounts.insert(Key::Counters.encode(self.ctx.namespace), PaidBy::Account(account));
    }

    /// Checks the key-value pairs so far. The registry checks by itself, so that a refused change leaves no audit line.
    fn check_capacity(&self, subject: &str) -> Result<(), RegistryError> {
        let mut before_bytes = 0;
        let mut after_bytes = 0u64;
        let mut has_new_key = false;
        for KvPair { key, value } in &self.decision.pairs {
            let before = self.space.pairs.get(key);
            before_bytes += before.map_or(0, |value| state::pair_bytes(key, value));
            after_bytes += value.as_ref().map_or(0, |value| state::pair_bytes(key, value));
            has_new_key |= before.is_none();
        }
        if has_new_key && self.space.purge_bytes > PURGE_BYTES_MAX {
            return Err(self.limit(subject, "The namespace has too many versions. Delete some permanently.".to_owned()));
        }
        let checked = self.capacity.check(format_args!("subject {subject}"), after_bytes.saturating_sub(before_bytes));
        checked.map_err(|full| RegistryError::Shard(CoordinatorError::Full(full)))
    }

    fn limit(&self, subject: &str, reason: String) -> RegistryError {
        self.ctx.refused(format_args!("subject {subject}"), "limits of the schema registry", &reason);
        NotPermitted(reason)
    }
}

fn read_only(subject: &str) -> RegistryError {
    match subject {
        "" => NotPermitted("The registry is in read-only mode".to_owned()),
        _ => NotPermitted(format!("Subject {subject} is in read-only mode")),
    }
}

fn merged(subject: &str, given: Config, before: &Config) -> Result<Config, RegistryError> {
    let mut config = given.over(before);
    config.alias.take_if(|alias| alias.is_empty());
    config.compatibility_group.take_if(|group| group.is_empty());
    config.others.retain(|_, value| !value.is_empty());
    match &config.alias {
        Some(_) if subject.is_empty() => Err(NotPermitted("Only a subject can have an alias.".to_owned())),
        Some(alias) => check_name(alias).map(|()| config.clone()),
        None => Ok(config),
    }
}

/// Metadata and rules may name secrets, so the log shows only their sizes.
fn audited(settings: &Settings) -> Vec<(&str, String)> {
    let Config { level, normalize, alias, compatibility_group, others } = &settings.config;
    let named = [
        ("mode", settings.mode.map(|mode| mode.name().to_owned())),
        ("compatibility", level.map(|level| level.name().to_owned())),
        ("normalize", normalize.map(|normalize| normalize.to_string())),
        ("alias", alias.clone()),
        ("compatibilityGroup", compatibility_group.clone()),
    ];
    let others = others.iter().map(|(name, value)| (name.as_str(), format!("{} bytes", value.len())));
    named.into_iter().filter_map(|(name, value)| Some((name, value?))).chain(others).collect()
}
