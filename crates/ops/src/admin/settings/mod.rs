// SPDX-License-Identifier: Apache-2.0
//! Central settings: values for all nodes, with numbered revisions.
//!
//! Owns: the validation of a change, its audit lines, and the shapes. `revisions.rs` owns the stored form.
//! Must not know: which source of a value wins, or how a node follows a value.
//!
//! Invariants: a change that names an old revision is refused. A local setting never gets a central value.

pub(super) mod report;
mod revisions;

pub use report::{NodeSettings, Setting};
pub use revisions::{Central, Revision, Texts, ValueChange};

use super::peer_requests::PeerRequest;
use super::{Admin, AdminError, ErrorKind, Result, Right, consoles, registry};
use crate::text::nearest::nearest;
use contract::settings::{Declaration, Scope, Value};
use kernel::auth::documents::Documents;
use kernel::telemetry::refusal::{Values, cut};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A longer comment is refused.
const COMMENT_BYTES_MAX: usize = 500;

/// Sets or removes central values, all or none.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingsChange {
    /// The revision that the author saw. If a newer revision exists, the answer is 409.
    pub revision: u64,
    /// The new values by name, such as `{"log.level": "debug"}`. Null removes a central value.
    pub values: BTreeMap<String, Option<String>>,
    /// The reason, at most 500 bytes.
    #[serde(default)]
    pub comment: String,
}

/// Restores the central values of an earlier revision, as a new revision.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingsRollback {
    /// The revision that the author saw. If a newer revision exists, the answer is 409.
    pub revision: u64,
    /// The revision to restore. 0 removes every central value.
    pub to: u64,
    /// The reason, at most 500 bytes.
    #[serde(default)]
    pub comment: String,
}

/// The differences between two revisions. A change without effect makes no revision, so both numbers are then equal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SettingsDiff {
    /// The revision with the old values.
    pub from: u64,
    /// The revision with the new values.
    pub to: u64,
    /// Sorted by name.
    pub changes: Vec<ValueChange>,
}

/// The history of the central settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Revisions {
    /// The last 100 revisions, the newest first.
    pub revisions: Vec<Revision>,
}

/// The parts of a new revision that its author chooses.
struct Draft<'a> {
    seen_revision: u64,
    comment: &'a str,
    restores: Option<u64>,
    values: Texts,
}

/// Parses the text of a central value.
///
/// # Errors
/// The setting is local, or the text is invalid. The message names the setting.
pub fn read_central(setting: &Declaration, text: &str) -> std::result::Result<Value, String> {
    let name = setting.name;
    if setting.scope == Scope::Local {
        return Err(format!("{name} is local to each node: set {} or the settings file there", setting.env()));
    }
    let invalid = |why: String| format!("invalid value: {name} {}", cut(why));
    if name == consoles::CLUSTERS_SETTING {
        consoles::read_clusters(text).map_err(invalid)?;
    }
    setting.kind.read(text).map_err(invalid)
}

#[derive(Serialize, Deserialize)]
pub(super) struct ReadSettings;

impl PeerRequest for ReadSettings {
    const NAME: &'static str = "settings";
    type Answer = NodeSettings;

    async fn answer(&self, admin: &Admin) -> Result<NodeSettings> {
        admin.settings()
    }
}

impl Admin {
    /// Describes every setting of any node. `None` is the answering node.
    pub async fn settings_of(&self, node: Option<u32>) -> Result<NodeSettings> {
        self.require(Right::Administer)?;
        self.ask_one(node.unwrap_or_else(|| self.node_id()), &ReadSettings).await
    }

    /// Describes every setting of this node.
    pub fn settings(&self) -> Result<NodeSettings> {
        self.require(Right::Administer)?;
        Ok(NodeSettings::clone(&self.host.settings()))
    }

    pub fn settings_revisions(&self) -> Result<Revisions> {
        Ok(Revisions { revisions: revisions::newest_first(&self.settings_documents()?)? })
    }

    /// Compares two revisions. `to` defaults to the newest revision, and `from` to the revision before `to`.
    ///
    /// # Errors
    /// `NotFound` for a revision outside the history.
    pub fn diff_settings(&self, from: Option<u64>, to: Option<u64>) -> Result<SettingsDiff> {
        let documents = self.settings_documents()?;
        let central = Central::read(&documents)?;
        let to = to.unwrap_or(central.revision);
        let from = from.unwrap_or(to.saturating_sub(1));
        let new = central.values_at(&documents, to)?;
        let old = central.values_at(&documents, from)?;
        Ok(SettingsDiff { from, to, changes: revisions::differences(&old, &new) })
    }

    /// # Errors
    /// `Invalid` for an unknown or local setting and for a bad value or combination. `Conflict` if a newer revision
    /// exists.
    pub async fn change_settings(&self, change: &SettingsChange) -> Result<SettingsDiff> {
        let documents = self.settings_documents()?;
        let mut values = Central::read(&documents)?.values;
        for (name, text) in &change.values {
            if let Some(text) = text {
                values.insert(name.clone(), self.checked_setting(name, text)?);
            } else if values.remove(name).is_none() {
                // A stored name needs no declaration, because a newer version may have stored that name.
                self.declared_setting(name)?;
            }
        }
        let draft = Draft { seen_revision: change.revision, comment: &change.comment, restores: None, values };
        self.revise_settings(&documents, draft).await
    }

    /// # Errors
    /// `NotFound` for a revision outside the history. `Conflict` if a newer revision exists.
    pub async fn roll_back_settings(&self, rollback: &SettingsRollback) -> Result<SettingsDiff> {
        let documents = self.settings_documents()?;
        let values = Central::read(&documents)?.values_at(&documents, rollback.to)?;
        for (name, text) in &values {
            self.checked_setting(name, text)?;
        }
        let SettingsRollback { revision, to, comment } = rollback;
        self.revise_settings(&documents, Draft { seen_revision: *revision, comment, restores: Some(*to), values }).await
    }

    fn settings_documents(&self) -> Result<Documents> {
        self.require(Right::Administer)?;
        Ok(self.host.catalog().access.documents.clone())
    }

    pub(super) fn declared_setting(&self, name: &str) -> Result<&'static Declaration> {
        let declarations = self.host.declared_settings();
        declarations.iter().copied().find(|setting| setting.name == name).ok_or_else(|| {
            let name = cut(name);
            let names = declarations.iter().map(|setting| setting.name.to_owned());
            let hint = nearest(&name, names).map(|near| format!("; did you mean {near}?")).unwrap_or_default();
            AdminError::invalid(format!("unknown setting {name:?}{hint}"))
        })
    }

    /// Returns the value in its usual spelling, so that `60s` and `1m` make no difference.
    pub(super) fn checked_setting(&self, name: &str, text: &str) -> Result<String> {
        let setting = self.declared_setting(name)?;
        Ok(setting.kind.write(&read_central(setting, text).map_err(AdminError::invalid)?))
    }

    async fn revise_settings(&self, documents: &Documents, draft: Draft<'_>) -> Result<SettingsDiff> {
        let Draft { seen_revision, comment, restores, values } = draft;
        if comment.len() > COMMENT_BYTES_MAX {
            return Err(AdminError::invalid(format!("the comment exceeds {COMMENT_BYTES_MAX} bytes")));
        }
        let before = Central::read(documents)?;
        if before.revision != seen_revision {
            return Err(outdated(seen_revision, before.revision));
        }
        let changes = revisions::differences(&before.values, &values);
        if changes.is_empty() {
            return Ok(SettingsDiff { from: seen_revision, to: seen_revision, changes });
        }
        if let Some(why) = self.host.settings_conflict(&values) {
            return Err(AdminError::invalid(why));
        }
        let caller = self.trusted("");
        let number = seen_revision + 1;
        let author = caller.requester().user.unwrap_or_default().to_owned();
        let at_ms = self.host.now().wall_ms;
        let revision = Revision { number, author, at_ms, comment: comment.to_owned(), restores, changes };
        let stored = revisions::store(&revision, values)?;
        if let Err(error) = registry::change_as(self, vec![revisions::unchanged(documents)], stored).await {
            // After any other error, the newer revision may be this very change.
            let newest = Central::read(&self.host.catalog().access.documents)?.revision;
            let has_lost_race = error.kind == ErrorKind::Invalid && newest != seen_revision;
            return Err(if has_lost_race { outdated(seen_revision, newest) } else { error });
        }
        let shown = |text: &Option<String>| text.as_ref().map_or_else(|| "unset".to_owned(), |it| format!("{it:?}"));
        for ValueChange { name, from, to } in &revision.changes {
            let change = format!("changed from {} to {} in revision {number}", shown(from), shown(to));
            let values = Values { old: from.clone(), new: to.clone() };
            caller.requester().changed_values(format_args!("setting {name}"), change, &values);
        }
        Ok(SettingsDiff { from: seen_revision, to: number, changes: revision.changes })
    }
}

fn outdated(seen: u64, newest: u64) -> AdminError {
    AdminError::conflict(format!("you saw revision {seen}, but the newest is {newest}; look at the settings again"))
}
