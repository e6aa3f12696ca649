// SPDX-License-Identifier: Apache-2.0
//! The history of alerts: the newest resolved alerts, among the documents of the registry.
//!
//! Owns: the bound, and the choice of the entries that make room. Must not know: who may see an entry.

use super::machine::State;
use super::store::Stored;
use kernel::auth::documents::Documents;
use kernel::auth::registry::Change;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// At this bound, a new entry pushes out an old one. An entry has under 4 KB, and a kind of documents may have 4 MiB.
pub(super) const ENTRIES_MAX: usize = 1_000;
/// Further entries wait for the next round.
pub(super) const WRITES_MAX: usize = 100;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Resolved(pub State);

/// Entries by name. The names ascend with the time of the firing, and a repeated write replaces its entry.
pub(super) type Entries = BTreeMap<String, Resolved>;

impl Stored for Resolved {
    const KIND: &'static str = "alert history";
}

/// Adds newly resolved alerts to the entries that wait for their write, and forgets those that are stored by now.
pub(super) fn remember(unstored: &mut Entries, resolved: Vec<State>, documents: &Documents) {
    unstored.extend(resolved.into_iter().map(|it| (format!("{:015}-{}", it.fired_ms, it.id()), Resolved(it))));
    unstored.retain(|name, _| documents.get(Resolved::KIND, name).is_none());
    for name in surplus(unstored, ENTRIES_MAX) {
        unstored.remove(&name);
    }
}

/// The changes that store the next of the `unstored` entries.
pub(super) fn changes(unstored: &Entries, documents: &Documents) -> Vec<Change> {
    if unstored.is_empty() {
        return Vec::new();
    }
    let puts = unstored.iter().take(WRITES_MAX).map(|(name, entry)| entry.put(name));
    let surplus = surplus(&Resolved::all(documents), ENTRIES_MAX - puts.len());
    surplus.iter().map(|name| Resolved::remove(name)).chain(puts).collect()
}

/// The names beyond `kept_count`. The rule with the most entries in one namespace loses its oldest entry first, so a
/// flapping queue cannot push the night's full disk out of the history.
fn surplus(entries: &Entries, kept_count: usize) -> Vec<String> {
    let mut counts = BTreeMap::new();
    let mut ranked = Vec::new();
    for (name, Resolved(state)) in entries.iter().rev() {
        let rank: &mut usize = counts.entry((&state.object.namespace, &state.rule)).or_default();
        *rank += 1;
        ranked.push((*rank, name));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().skip(kept_count).map(|(_, name)| name.clone()).collect()
}
