// SPDX-License-Identifier: Apache-2.0
//! The stored form of central settings: the present values, and the changes of the last revisions.
//!
//! Owns: two kinds of documents of the registry, both in JSON. Must not know: which settings exist, or who may ask.
//!
//! ```text
//! kind               name                  text
//! settings           current               Central
//! settings revision  20 decimal digits     Revision
//! ```
//! Revision 0 has no values. The values of an earlier revision follow from undoing the later revisions.
//! Bounds: a revision names each old and each new value at most once, so 100 revisions stay below 100 * 40 KB. That
//! fits into the 4 MiB of a kind of documents.

use crate::admin::{AdminError, ErrorKind, Result};
use kernel::auth::documents::{self, Documents};
use kernel::auth::registry::Change;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const VALUES_KIND: &str = "settings";
const VALUES_NAME: &str = "current";
const REVISION_KIND: &str = "settings revision";
/// A further revision removes the oldest revision.
const REVISIONS_MAX: u64 = 100;
/// A change that takes all central values beyond this size is refused.
const VALUES_BYTES_MAX: usize = 16 * 1024;

/// Values by the setting's name, each written as in the settings file.
pub type Texts = BTreeMap<String, String>;

/// The central values of the newest revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Central {
    pub revision: u64,
    pub values: Texts,
}

/// One change of the central settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Revision {
    /// The first revision is 1.
    pub number: u64,
    /// The user who made the change.
    pub author: String,
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// The author's reason.
    pub comment: String,
    /// The revision whose values this revision restored, if the change was a rollback.
    pub restores: Option<u64>,
    /// The differences from the previous revision, sorted by name.
    pub changes: Vec<ValueChange>,
}

/// The central values of one setting in two revisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ValueChange {
    /// The setting.
    pub name: String,
    /// The old value. Null stands for no central value.
    pub from: Option<String>,
    /// The new value. Null stands for no central value.
    pub to: Option<String>,
}

impl Central {
    /// The stored text, which tells cheaply whether the values have changed.
    pub fn text(documents: &Documents) -> Option<&Arc<str>> {
        documents.get(VALUES_KIND, VALUES_NAME)
    }

    /// # Errors
    /// `Unavailable` if this version cannot read the document.
    pub fn read(documents: &Documents) -> Result<Central> {
        Central::text(documents).map_or_else(|| Ok(Central::default()), |text| parse(text))
    }

    /// Returns the values of an earlier revision.
    pub(super) fn values_at(&self, documents: &Documents, number: u64) -> Result<Texts> {
        let oldest = self.revision.saturating_sub(REVISIONS_MAX);
        if !(oldest..=self.revision).contains(&number) {
            let text = format!("there is no revision {number}; the history reaches from {oldest} to {}", self.revision);
            return Err(AdminError::new(ErrorKind::NotFound, text));
        }
        let mut values = self.values.clone();
        let later = newest_first(documents)?.into_iter().take_while(|revision| revision.number > number);
        for ValueChange { name, from, .. } in later.flat_map(|revision| revision.changes) {
            match from {
                Some(from) => values.insert(name, from),
                None => values.remove(&name),
            };
        }
        Ok(values)
    }
}

pub(super) fn newest_first(documents: &Documents) -> Result<Vec<Revision>> {
    let texts: Vec<_> = documents.of_kind(REVISION_KIND).map(|(_, text)| text).collect();
    texts.into_iter().rev().map(|text| parse(text)).collect()
}

pub(super) fn differences(from: &Texts, to: &Texts) -> Vec<ValueChange> {
    let names: BTreeSet<_> = from.keys().chain(to.keys()).filter(|name| from.get(*name) != to.get(*name)).collect();
    let change =
        |name: &String| ValueChange { name: name.clone(), from: from.get(name).cloned(), to: to.get(name).cloned() };
    names.into_iter().map(change).collect()
}

/// Returns the precondition that nobody has made a revision since this snapshot.
pub(super) fn unchanged(documents: &Documents) -> Change {
    documents.seen(VALUES_KIND, VALUES_NAME)
}

/// Returns the changes that store `revision`, whose values are `values`.
pub(super) fn store(revision: &Revision, values: Texts) -> Result<Vec<Change>> {
    let central = write(&Central { revision: revision.number, values })?;
    if central.len() > VALUES_BYTES_MAX {
        return Err(AdminError::invalid(format!("all central values together exceed {VALUES_BYTES_MAX} bytes")));
    }
    let numbered = |number: u64, text: Option<&str>| documents::change(REVISION_KIND, &format!("{number:020}"), text);
    Ok(vec![
        numbered(revision.number.saturating_sub(REVISIONS_MAX), None),
        numbered(revision.number, Some(&write(revision)?)),
        documents::change(VALUES_KIND, VALUES_NAME, Some(&central)),
    ])
}

fn parse<T: DeserializeOwned>(text: &str) -> Result<T> {
    serde_json::from_str(text).map_err(|why| AdminError::unavailable(format!("unreadable central settings: {why}")))
}

fn write(document: &impl Serialize) -> Result<String> {
    serde_json::to_string(document).map_err(|why| AdminError::invalid(why.to_string()))
}
