// SPDX-License-Identifier: Apache-2.0
//! One namespace's registry, as its key-value pairs build it.
//!
//! Owns: the stored format, and the indexes. Must not know: who may change what.
//!
//! ```text
//! key: kind u8 | namespace u64 | rest          value (numbers in keys are big-endian)
//!   0 counters   nothing                       JSON of `Counters`
//!   1 schema     id u32                        JSON of `Heading` | line feed | the schema's text
//!   2 version    version u32 | subject         JSON of `Entry`
//!   3 settings   subject, or nothing           JSON of `Settings`
//! ```
//! Invariant: pairs may arrive in any order, so no index looks at another pair.

use crate::shapes::{Applied, Config, Definition, Digest, Format, Guid, Mode, Reference, Schema, Settings, Version};
use bytes::Bytes;
use kernel::api::coordinator::KvPair;
use model::NamespaceId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The memory of a key-value pair beside its bytes: entries in up to four trees, and their allocations.
const PAIR_BYTES: usize = 640;
/// The bytes of a log entry that deletes a key-value pair, beside the key.
const DELETION_BYTES: usize = 24;
/// Parsed JSON takes at most this many times its length, with its copies in the indexes.
const SPREAD: usize = 6;
const SCHEMA_KIND: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Key<'a> {
    Counters,
    Schema(u32),
    Version(&'a str, u32),
    /// The empty name stands for the namespace.
    Settings(&'a str),
}

impl<'a> Key<'a> {
    pub fn encode(self, namespace: NamespaceId) -> Bytes {
        let (kind, number, name) = match self {
            Key::Counters => (0, None, ""),
            Key::Schema(id) => (SCHEMA_KIND, Some(id), ""),
            Key::Version(subject, version) => (2, Some(version), subject),
            Key::Settings(subject) => (3, None, subject),
        };
        let number = number.map(u32::to_be_bytes);
        let number = number.as_ref().map_or(&[][..], |number| number);
        [&[kind][..], &namespace.0.to_be_bytes(), number, name.as_bytes()].concat().into()
    }

    pub fn decode(key: &'a [u8]) -> Option<(NamespaceId, Key<'a>)> {
        let (kind, rest) = key.split_first()?;
        let (namespace, rest) = rest.split_first_chunk()?;
        let key = match *kind {
            0 => Key::Counters,
            SCHEMA_KIND => Key::Schema(u32::from_be_bytes(rest.try_into().ok()?)),
            2 => {
                let (version, subject) = rest.split_first_chunk()?;
                Key::Version(str::from_utf8(subject).ok()?, u32::from_be_bytes(*version))
            }
            3 => Key::Settings(str::from_utf8(rest).ok()?),
            _ => return None,
        };
        Some((NamespaceId(u64::from_be_bytes(*namespace)), key))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Counters {
    /// The highest id so far. The id of a deleted schema never returns, because old records may carry that id.
    pub last_id: u32,
    pub revision: u64,
}

/// A schema without its text.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Heading {
    pub guid: Guid,
    pub digest: Digest,
    pub format: Format,
    pub references: Vec<Reference>,
    pub metadata: Option<String>,
    pub rule_set: Option<String>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Stored {
    pub heading: Heading,
    /// A slice of the key-value pair's value.
    pub text: Bytes,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub id: u32,
    pub is_deleted: bool,
    pub at_ms: u64,
    pub user: Option<String>,
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Space {
    pub pairs: BTreeMap<Bytes, Bytes>,
    pub counters: Counters,
    pub schemas: BTreeMap<u32, Stored>,
    pub subjects: BTreeMap<String, BTreeMap<u32, Entry>>,
    pub settings: BTreeMap<String, Settings>,
    /// An import can give one definition several ids.
    by_digest: BTreeSet<(Digest, u32)>,
    by_guid: BTreeSet<(Guid, u32)>,
    /// The id, the subject and the version.
    uses: BTreeSet<(u32, String, u32)>,
    /// The subject, the version, and the id of a schema that refers to that version.
    referrers: BTreeSet<(String, u32, u32)>,
    pub held_bytes: u64,
    /// The size of the decision that deletes every key-value pair.
    pub purge_bytes: usize,
}

pub(crate) fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("the stored shapes have only texts as keys").into()
}

/// Compact JSON has no line feed.
pub(crate) fn schema_value(heading: &Heading, text: &str) -> Bytes {
    [&json(heading)[..], b"\n", text.as_bytes()].concat().into()
}

fn json_bytes(value: &[u8]) -> usize {
    value.iter().position(|byte| *byte == b'\n').unwrap_or(value.len())
}

pub(crate) fn pair_bytes(key: &[u8], value: &[u8]) -> u64 {
    (PAIR_BYTES + (key.len() + json_bytes(value)) * SPREAD + value.len()) as u64
}

fn set<T: Ord>(index: &mut BTreeSet<T>, item: T, is_present: bool) {
    if is_present {
        index.insert(item);
    } else {
        index.remove(&item);
    }
}

impl Space {
    pub fn apply(&mut self, key: Key<'_>, pair: &KvPair) {
        if let Some(before) = self.pairs.remove(&pair.key) {
            self.held_bytes -= pair_bytes(&pair.key, &before);
            self.purge_bytes -= DELETION_BYTES + pair.key.len();
            self.remove(key);
        }
        let Some(value) = &pair.value else { return };
        // A slice would keep the whole frame or checkpoint in memory.
        let value = Bytes::copy_from_slice(value);
        self.held_bytes += pair_bytes(&pair.key, &value);
        self.purge_bytes += DELETION_BYTES + pair.key.len();
        self.insert(key, &value);
        self.pairs.insert(Bytes::copy_from_slice(&pair.key), value);
    }

    /// Returns `None` for a value that this version has not written.
    fn insert(&mut self, key: Key<'_>, value: &Bytes) -> Option<()> {
        match key {
            Key::Counters => self.counters = serde_json::from_slice(value).ok()?,
            Key::Schema(id) => {
                let end = json_bytes(value);
                let heading = serde_json::from_slice(&value[..end]).ok()?;
                self.index(id, &heading, true);
                self.schemas.insert(id, Stored { heading, text: value.slice((end + 1).min(value.len())..) });
            }
            Key::Version(subject, version) => {
                let entry: Entry = serde_json::from_slice(value).ok()?;
                self.uses.insert((entry.id, subject.to_owned(), version));
                self.subjects.entry(subject.to_owned()).or_default().insert(version, entry);
            }
            Key::Settings(subject) => {
                self.settings.insert(subject.to_owned(), serde_json::from_slice(value).ok()?);
            }
        }
        Some(())
    }

    fn remove(&mut self, key: Key<'_>) -> Option<()> {
        match key {
            Key::Counters => self.counters = Counters::default(),
            Key::Schema(id) => {
                let stored = self.schemas.remove(&id)?;
                self.index(id, &stored.heading, false);
            }
            Key::Version(subject, version) => {
                let versions = self.subjects.get_mut(subject)?;
                self.uses.remove(&(versions.remove(&version)?.id, subject.to_owned(), version));
                if versions.is_empty() {
                    self.subjects.remove(subject);
                }
            }
            Key::Settings(subject) => {
                self.settings.remove(subject);
            }
        }
        Some(())
    }

    fn index(&mut self, id: u32, heading: &Heading, is_present: bool) {
        set(&mut self.by_digest, (heading.digest, id), is_present);
        set(&mut self.by_guid, (heading.guid, id), is_present);
        for reference in &heading.references {
            set(&mut self.referrers, (reference.subject.clone(), reference.version, id), is_present);
        }
    }

    pub fn id_of_digest(&self, digest: Digest) -> Option<u32> {
        self.by_digest.range((digest, 0)..=(digest, u32::MAX)).next().map(|(_, id)| *id)
    }

    pub fn id_of_guid(&self, guid: Guid) -> Option<u32> {
        self.by_guid.range((guid, 0)..=(guid, u32::MAX)).next().map(|(_, id)| *id)
    }

    pub fn entry(&self, subject: &str, version: u32) -> Option<&Entry> {
        self.subjects.get(subject)?.get(&version)
    }

    /// The versions of a subject, ascending.
    pub fn entries(&self, subject: &str) -> impl DoubleEndedIterator<Item = (u32, &Entry)> + use<'_> {
        self.subjects.get(subject).into_iter().flatten().map(|(version, entry)| (*version, entry))
    }

    /// The subjects and versions that have this schema.
    pub fn uses(&self, id: u32) -> impl Iterator<Item = (&str, u32)> {
        let uses = self.uses.range((id, String::new(), 0)..);
        uses.map_while(move |(there, subject, version)| (*there == id).then_some((subject.as_str(), *version)))
    }

    pub fn is_live(&self, id: u32) -> bool {
        self.uses(id).any(|(subject, version)| self.entry(subject, version).is_some_and(|entry| !entry.is_deleted))
    }

    /// The ids of the schemas that refer to a version.
    pub fn referrers(&self, subject: &str, version: u32) -> impl Iterator<Item = u32> + use<'_> {
        let range = (subject.to_owned(), version, 0)..=(subject.to_owned(), version, u32::MAX);
        self.referrers.range(range).map(|(.., id)| *id)
    }

    pub fn schema(&self, id: u32) -> Option<Schema> {
        let Stored { heading, text } = self.schemas.get(&id)?;
        let definition = Definition {
            format: heading.format,
            text: String::from_utf8_lossy(text).into_owned(),
            references: heading.references.clone(),
            metadata: heading.metadata.clone(),
            rule_set: heading.rule_set.clone(),
        };
        Some(Schema { id, guid: heading.guid, definition })
    }

    /// Returns `None` only after a salvage that has lost the schema.
    pub fn version(&self, version: u32, entry: &Entry) -> Option<Version> {
        Some(self.schemas.get(&entry.id)?.heading.version(version, entry))
    }

    /// Follows one alias. An alias of an alias does not count, so no circle arises.
    pub fn behind_alias<'a>(&'a self, subject: &'a str) -> &'a str {
        self.settings.get(subject).and_then(|own| own.config.alias.as_deref()).unwrap_or(subject)
    }

    pub fn mode(&self, subject: &str) -> Mode {
        let mode_of = |name: &str| self.settings.get(name).and_then(|settings| settings.mode);
        winning_mode(mode_of(subject), mode_of(""))
    }

    /// The settings that apply if `own` are the subject's settings.
    pub fn applied_with(&self, subject: &str, own: Settings) -> Applied {
        let namespace = self.settings.get("").filter(|_| !subject.is_empty());
        let config = own.config.clone().over(namespace.map_or(&Config::default(), |settings| &settings.config));
        Applied { config, mode: winning_mode(own.mode, namespace.and_then(|settings| settings.mode)), own }
    }

    pub fn applied(&self, subject: &str) -> Applied {
        self.applied_with(subject, self.settings.get(subject).cloned().unwrap_or_default())
    }
}

fn winning_mode(own: Option<Mode>, namespace: Option<Mode>) -> Mode {
    match namespace {
        Some(Mode::ReadOnlyOverride) => Mode::ReadOnlyOverride,
        _ => own.or(namespace).unwrap_or_default(),
    }
}

impl Heading {
    pub fn version(&self, version: u32, entry: &Entry) -> Version {
        Version {
            version,
            id: entry.id,
            guid: self.guid,
            digest: self.digest,
            format: self.format,
            is_deleted: entry.is_deleted,
            registered_at_ms: entry.at_ms,
            registered_by: entry.user.clone(),
        }
    }
}
