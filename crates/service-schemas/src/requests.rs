// SPDX-License-Identifier: Apache-2.0
//! The requests to the registry, each with the type of its answer.
//!
//! Owns: their encoding, which is a number and then borsh. Requests and answers cross links, and are never stored.
//! Must not know: the state. Every request concerns the namespace of its command, and goes to that
//! namespace's home shard.

use crate::shapes::{Applied, Config, Definition, Guid, Mode, Reference, Resolved, Schema, Settings, Source};
use crate::shapes::{Stamp, Subject, Subjects, Summary, Use, Version};
use crate::{RegistryError, SCHEMAS};
use borsh::{BorshDeserialize, BorshSerialize};
use kernel::{Command, Reply};

/// Requests with this number and higher numbers may change the registry.
pub(crate) const FIRST_CHANGE: u8 = 64;

pub trait Request: BorshSerialize + BorshDeserialize {
    const NUMBER: u8;
    type Answer: BorshSerialize + BorshDeserialize;

    fn command(&self) -> Command {
        let mut input = vec![Self::NUMBER];
        self.serialize(&mut input).expect("a vector takes all bytes");
        Command::Coordinator { which: SCHEMAS, input: input.into() }
    }

    /// Reads the reply to [`Request::command`].
    ///
    /// # Errors
    /// The refusal of the registry or of its shard.
    fn answer(reply: Reply) -> Result<Self::Answer, RegistryError> {
        let Reply::Coordinated(answer) = reply else { return Err(RegistryError::Malformed) };
        borsh::from_slice(&answer.map_err(RegistryError::Shard)?).unwrap_or(Err(RegistryError::Malformed))
    }
}

macro_rules! requests {
    ($($number:literal: $request:ty => $answer:ty,)*) => {
        $(impl Request for $request {
            const NUMBER: u8 = $number;
            type Answer = $answer;
        })*
    };
}

requests! {
    0: GetSummary => Summary,
    1: GetSchema => Resolved,
    2: GetSubject => Subject,
    3: GetVersion => (String, Version, Schema),
    4: GetSources => Vec<Source>,
    5: ListSubjects => Subjects,
    6: ListUses => Vec<Use>,
    7: ListReferrers => Vec<u32>,
    8: GetSettings => Applied,
    9: NextSettings => Option<(String, Settings)>,
    10: GetFingerprint => Option<u64>,
    64: Register => Version,
    65: Delete => Vec<u32>,
    66: ChangeSettings => Applied,
    67: Purge => (),
}

/// The cheapest request. A cache is current for as long as [`Summary::revision`] stays the same.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct GetSummary;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, BorshDeserialize)]
pub enum SchemaKey {
    Id(u32),
    Guid(Guid),
}

/// Also finds a schema whose versions are all softly deleted.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct GetSchema(pub SchemaKey);

/// Follows an alias. A subject that does not exist has no versions.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct GetSubject(pub String);

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Pick {
    Latest,
    Number(u32),
}

/// Follows an alias, and answers with the name behind the alias.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct GetVersion {
    pub subject: String,
    pub pick: Pick,
    pub includes_deleted: bool,
}

/// Resolves the references of a schema that is not registered yet.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct GetSources(pub Vec<Reference>);

/// Lists a chunk of the subjects that the caller may see, by name, with the softly deleted subjects.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct ListSubjects {
    pub prefix: String,
    /// Empty, or [`Subjects::next`].
    pub from: String,
}

/// Lists the visible versions that have this schema.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct ListUses(pub SchemaKey);

/// Lists the ids of the live schemas that refer to a version.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct ListReferrers {
    pub subject: String,
    pub pick: Pick,
}

/// `None` asks about the namespace.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct GetSettings(pub Option<String>);

/// The first own settings from this subject on. The namespace's settings have the empty name. Needs format 5.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct NextSettings(pub String);

/// The fingerprint of the schema with this id, as in [`crate::orphaned_schema`]. Needs format 5.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct GetFingerprint(pub u32);

/// Adds a version, unless a live version has the same definition. The caller has compiled and compared the schema.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Register {
    /// [`Subject::name`].
    pub subject: String,
    /// [`Subject::stamp`].
    pub stamp: Stamp,
    pub definition: Definition,
    /// Only [`Mode::Import`] admits an id, a guid, or another version than the next.
    pub id: Option<u32>,
    pub guid: Option<Guid>,
    pub version: Option<u32>,
}

/// Answers with the deleted versions. A permanent delete needs a soft delete first.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Delete {
    pub subject: String,
    /// `None` deletes every version, and the subject's settings.
    pub pick: Option<Pick>,
    pub is_permanent: bool,
}

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub enum ConfigChange {
    Keep,
    /// Absent fields keep their values, and an empty text removes a value.
    Merge(Config),
    Reset,
}

#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub enum ModeChange {
    Keep,
    /// Without `is_forced`, [`Mode::Import`] needs a subject or a namespace without live versions.
    Set {
        mode: Mode,
        is_forced: bool,
    },
    Reset,
}

/// Answers with the settings after the change.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct ChangeSettings {
    /// `None` changes the namespace's settings.
    pub subject: Option<String>,
    pub config: ConfigChange,
    pub mode: ModeChange,
}

/// Forgets the namespace.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Purge;
