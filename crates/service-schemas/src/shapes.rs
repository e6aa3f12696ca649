// SPDX-License-Identifier: Apache-2.0
//! The values that the registry keeps and answers with.
//!
//! Owns: their fields and bounds. Must not know: how the values are stored or asked for.
//! A shape with `Serialize` is part of a key-value pair, so its names are a stored format (`state.rs`).

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;

/// The registry refuses a larger definition: text, references, metadata and rules together.
pub const SCHEMA_BYTES_MAX: usize = 1024 * 1024;
/// The registry refuses a longer name of a subject. A topic's name has at most half as many bytes.
pub const SUBJECT_BYTES_MAX: usize = 512;
/// Clients keep ids and versions in signed numbers of 32 bits.
pub const NUMBER_MAX: u32 = i32::MAX as u32;

pub type Guid = [u8; 16];

/// Two halves of SHA-256 hashes of a [`Definition`]. Equal definitions share one id.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct Digest {
    /// Leaves metadata and rules out, which a serializer does not know when looking its schema up.
    pub of_text: [u8; 16],
    pub of_all: [u8; 16],
}

/// The SHA-256 of a subject's versions, config and mode.
pub type Stamp = [u8; 32];

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub enum Format {
    Avro,
    Protobuf,
    Json,
}

impl Format {
    pub const ALL: [Format; 3] = [Format::Avro, Format::Protobuf, Format::Json];

    pub fn name(self) -> &'static str {
        match self {
            Format::Avro => "AVRO",
            Format::Protobuf => "PROTOBUF",
            Format::Json => "JSON",
        }
    }
}

/// A schema's use of another schema.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Reference {
    /// The name in the referring text: a type, an import or a URL.
    pub name: String,
    pub subject: String,
    pub version: u32,
}

/// Everything that makes two schemas differ.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Definition {
    pub format: Format,
    pub text: String,
    pub references: Vec<Reference>,
    /// A JSON object, which the registry only keeps.
    pub metadata: Option<String>,
    /// A JSON object, which only clients carry out.
    pub rule_set: Option<String>,
}

impl Definition {
    /// Notes store the digest, so its input must never change.
    pub fn digest(&self) -> Digest {
        let add = |hash: &mut Sha256, part: &[u8]| {
            hash.update((part.len() as u64).to_le_bytes());
            hash.update(part);
        };
        let mut hash = Sha256::new();
        add(&mut hash, &[self.format as u8]);
        add(&mut hash, self.text.as_bytes());
        for Reference { name, subject, version } in &self.references {
            for part in [name.as_bytes(), subject.as_bytes(), &version.to_le_bytes()] {
                add(&mut hash, part);
            }
        }
        let of_text = hash.clone().finalize();
        for extra in [&self.metadata, &self.rule_set] {
            add(&mut hash, extra.as_deref().unwrap_or_default().as_bytes());
        }
        let of_all = hash.finalize();
        Digest { of_text: std::array::from_fn(|at| of_text[at]), of_all: std::array::from_fn(|at| of_all[at]) }
    }

    /// The size that [`SCHEMA_BYTES_MAX`] bounds.
    pub fn bytes(&self) -> usize {
        let references = self.references.iter().map(|reference| reference.name.len() + reference.subject.len());
        let extras = self.metadata.iter().chain(&self.rule_set).map(String::len);
        self.text.len() + references.chain(extras).sum::<usize>()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Schema {
    pub id: u32,
    pub guid: Guid,
    pub definition: Definition,
}

/// The text of a referenced schema, under the name that its referrer uses.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Source {
    pub name: String,
    pub text: String,
}

/// A schema with everything that compiling needs.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Resolved {
    pub schema: Schema,
    /// The transitive closure of the references, dependencies first.
    pub sources: Vec<Source>,
}

/// One version of a subject.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Version {
    pub version: u32,
    pub id: u32,
    pub guid: Guid,
    pub digest: Digest,
    pub format: Format,
    /// A soft delete hides the version. Its schema still decodes old records.
    pub is_deleted: bool,
    /// The time of the registration, in milliseconds since 1970.
    pub registered_at_ms: u64,
    pub registered_by: Option<String>,
}

/// A subject, which need not exist.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Subject {
    /// The name after following an alias.
    pub name: String,
    /// Ascending, with the softly deleted versions.
    pub versions: Vec<Version>,
    /// The subject's config, filled up from the namespace's config.
    pub config: Config,
    pub mode: Mode,
    pub stamp: Stamp,
    /// [`Summary::revision`] at the time of this answer.
    pub revision: u64,
}

impl Subject {
    /// The versions that are not deleted, ascending.
    pub fn live(&self) -> impl DoubleEndedIterator<Item = &Version> {
        self.versions.iter().filter(|version| !version.is_deleted)
    }

    pub fn latest(&self) -> Option<&Version> {
        self.live().next_back()
    }
}

/// One row of the list of subjects.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SubjectRow {
    pub name: String,
    /// The latest live version, or else the latest deleted version.
    pub latest: Version,
    pub live_count: u32,
    pub level: Level,
    pub mode: Mode,
}

/// A chunk of the list of subjects.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Subjects {
    pub rows: Vec<SubjectRow>,
    /// The name at which the next chunk starts. The caller may have no right to see that name.
    pub next: Option<String>,
}

/// A version that has some schema.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Use {
    pub subject: String,
    pub version: u32,
    pub is_deleted: bool,
}

/// The stats of one namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Summary {
    /// Grows with every change in the namespace, and survives restarts.
    pub revision: u64,
    pub subject_count: u64,
    pub schema_count: u64,
    /// The memory of the namespace's registry.
    pub bytes: u64,
}

/// The earlier versions with which a new version must agree, and in which direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub enum Level {
    None,
    /// The new version reads the records of the latest version.
    #[default]
    Backward,
    BackwardTransitive,
    /// The latest version reads the records of the new version.
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

impl Level {
    pub const ALL: [Level; 7] = [
        Level::Backward,
        Level::BackwardTransitive,
        Level::Forward,
        Level::ForwardTransitive,
        Level::Full,
        Level::FullTransitive,
        Level::None,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Level::None => "NONE",
            Level::Backward => "BACKWARD",
            Level::BackwardTransitive => "BACKWARD_TRANSITIVE",
            Level::Forward => "FORWARD",
            Level::ForwardTransitive => "FORWARD_TRANSITIVE",
            Level::Full => "FULL",
            Level::FullTransitive => "FULL_TRANSITIVE",
        }
    }

    pub fn is_backward(self) -> bool {
        matches!(self, Level::Backward | Level::BackwardTransitive | Level::Full | Level::FullTransitive)
    }

    pub fn is_forward(self) -> bool {
        matches!(self, Level::Forward | Level::ForwardTransitive | Level::Full | Level::FullTransitive)
    }

    pub fn is_transitive(self) -> bool {
        matches!(self, Level::BackwardTransitive | Level::ForwardTransitive | Level::FullTransitive)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub enum Mode {
    #[default]
    ReadWrite,
    ReadOnly,
    /// As a namespace's mode, this mode also wins over the modes of subjects.
    ReadOnlyOverride,
    /// Registrations bring their own ids and versions, and skip the check of compatibility.
    Import,
}

impl Mode {
    pub const ALL: [Mode; 4] = [Mode::ReadWrite, Mode::ReadOnly, Mode::ReadOnlyOverride, Mode::Import];

    pub fn name(self) -> &'static str {
        match self {
            Mode::ReadWrite => "READWRITE",
            Mode::ReadOnly => "READONLY",
            Mode::ReadOnlyOverride => "READONLY_OVERRIDE",
            Mode::Import => "IMPORT",
        }
    }

    pub fn is_read_only(self) -> bool {
        matches!(self, Mode::ReadOnly | Mode::ReadOnlyOverride)
    }
}

/// The config of a subject or of a namespace. `None` leaves the choice to the namespace, and then to the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Config {
    pub level: Option<Level>,
    pub normalize: Option<bool>,
    /// The subject for which this subject stands.
    pub alias: Option<String>,
    /// A property of the metadata. Only versions with the same value must be compatible.
    pub compatibility_group: Option<String>,
    /// Further fields as JSON texts, such as `defaultMetadata`.
    pub others: BTreeMap<String, String>,
}

impl Config {
    /// Fills the absent fields from `base`.
    #[must_use]
    pub fn over(mut self, base: &Config) -> Config {
        for (name, value) in &base.others {
            self.others.entry(name.clone()).or_insert_with(|| value.clone());
        }
        Config {
            level: self.level.or(base.level),
            normalize: self.normalize.or(base.normalize),
            alias: self.alias.or_else(|| base.alias.clone()),
            compatibility_group: self.compatibility_group.or_else(|| base.compatibility_group.clone()),
            others: self.others,
        }
    }
}

/// The values that somebody has set for one subject or for one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Settings {
    pub config: Config,
    pub mode: Option<Mode>,
}

/// The settings of a subject or of a namespace, and the values that apply there.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Applied {
    pub own: Settings,
    pub config: Config,
    pub mode: Mode,
}
