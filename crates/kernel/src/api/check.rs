// SPDX-License-Identifier: Apache-2.0
//! The demand of a topic for valid records, and the contract with the validator that a driver supplies.
//!
//! Owns: the settings that make a check, the questions and the verdicts. Must not know: what a schema is.
//!
//! ```text
//! records for a checked topic -> Validator::passes_at_once -> append
//!                             -> otherwise Effect::Validate, while the records wait -> Shard::handle_verdicts
//! ```
//! Only the shard knows every route, so the shard asks. `docs/internals/validation.md` lists the ways into a topic.

use borsh::{BorshDeserialize, BorshSerialize};
use model::batch::Batch;
use model::{HolderId, NamespaceId, Now};
use std::fmt;
use std::sync::Arc;

/// The setting that turns a topic's check on. Refusals carry this name in the log and in the metrics.
pub const VALIDATION: &str = "schema.validation";
pub const SUBJECT: &str = "schema.subject";
/// Confluent's names. The value `true` asks for a known id.
pub const VALUE_VALIDATION: &str = "confluent.value.schema.validation";
pub const KEY_VALIDATION: &str = "confluent.key.schema.validation";

/// A verdict lists at most this many records. A full list also rejects all records behind its last record.
pub const FLAWS_MAX: usize = 8_192;

/// The demand on one part of a record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, BorshSerialize, BorshDeserialize)]
pub struct Rule {
    pub subject: Arc<str>,
    /// The content must fit its schema. Otherwise the id of one of the subject's schemas is enough.
    pub is_full: bool,
}

/// The demands of a topic on each record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, BorshSerialize, BorshDeserialize)]
pub struct Check {
    pub values: Option<Rule>,
    pub keys: Option<Rule>,
}

impl Check {
    /// Reads [`crate::api::command::TopicSettings::stored`]. Every head keeps those pairs, so no head can lose a check.
    pub fn of_topic(topic: &str, stored: &[(Arc<str>, Arc<str>)]) -> Option<Arc<Check>> {
        let given = |name: &str| stored.iter().find(|(known, _)| **known == *name).map(|(_, value)| value.trim());
        let is = |name: &str, word: &str| given(name).is_some_and(|value| value.eq_ignore_ascii_case(word));
        let is_full = is(VALIDATION, "full");
        let values = (is_full || is(VALIDATION, "id") || is(VALUE_VALIDATION, "true")).then(|| {
            let named = given(SUBJECT).filter(|subject| !subject.is_empty());
            Rule { subject: named.map_or_else(|| format!("{topic}-value").into(), Arc::from), is_full }
        });
        let keys = is(KEY_VALIDATION, "true").then(|| Rule { subject: format!("{topic}-key").into(), is_full: false });
        (values.is_some() || keys.is_some()).then(|| Arc::new(Check { values, keys }))
    }

    pub fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.values.iter().chain(&self.keys)
    }
}

/// The check of a routed topic, for the records that clients publish there under some keys.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct KeyCheck {
    /// Words between dots, with `*` for one word and a final `#` for any number of words.
    pub filter: Arc<str>,
    pub check: Arc<Check>,
}

/// Asks whether records may enter a topic.
#[derive(Clone, Debug)]
pub struct Question {
    pub namespace: NamespaceId,
    /// The topic or the routed topic that has the check.
    pub topic: Arc<str>,
    pub check: Arc<Check>,
    pub batch: Batch,
    /// The asking shard is the namespace's cell, and so reports every change through [`Validator::forget`].
    pub is_in_cell: bool,
}

/// One invalid record.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Flaw {
    /// The record's position in its batch.
    pub index: u32,
    pub reason: Arc<str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Valid,
    /// At least one record, by ascending index.
    Invalid(Arc<[Flaw]>),
    /// The validator could not reach the schemas. A later question may succeed.
    Unavailable,
}

/// A check has refused records of a publish.
///
/// After [`crate::Command::Route`], the other records of the batch are stored. Any other command had no effect.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Rejection {
    /// At least one record, by ascending index.
    pub flaws: Arc<[Flaw]>,
    /// [`crate::api::queue::Routed::queues`] for the other records.
    pub rest_queues: u32,
    /// [`crate::api::queue::Routed::refused`] for the other records.
    pub rest_refused: u32,
}

impl Rejection {
    pub fn new(flaws: Arc<[Flaw]>) -> Box<Rejection> {
        Box::new(Rejection { flaws, rest_queues: 0, rest_refused: 0 })
    }

    /// The reason why this record is invalid. `None` for a valid record.
    pub fn reason_of(&self, index: u32) -> Option<&Arc<str>> {
        reason_of(&self.flaws, index)
    }
}

/// Shows the reason of the first invalid record.
impl fmt::Display for Rejection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.flaws.first().map_or("the record is invalid", |flaw| &flaw.reason))
    }
}

pub(crate) fn reason_of(flaws: &[Flaw], index: u32) -> Option<&Arc<str>> {
    match flaws.binary_search_by_key(&index, |flaw| flaw.index) {
        Ok(at) => Some(&flaws[at].reason),
        Err(at) => flaws.last().filter(|_| at >= FLAWS_MAX).map(|flaw| &flaw.reason),
    }
}

/// Questions for the driver, each under its [`Validator::fingerprint`]. All questions share a namespace.
#[derive(Debug)]
pub struct Deferral {
    /// The holder whose command waits. `None` for records that have no publisher any more.
    pub holder: Option<HolderId>,
    /// The publishing user. The driver lets users take turns.
    pub user: Option<Arc<str>>,
    pub questions: Vec<(u64, Question)>,
}

/// The answer to a [`Deferral`]: one verdict for each fingerprint.
#[derive(Debug)]
pub struct Verdicts {
    pub holder: Option<HolderId>,
    pub verdicts: Vec<(u64, Verdict)>,
}

/// The part of a driver that knows schemas. The shard calls these methods, so none of them may block.
pub trait Validator: fmt::Debug + Send + Sync {
    /// True if the validator knows at once that every record is valid. False leads to a [`Deferral`].
    ///
    /// `steps` counts the work for the earlier questions of the same command, and grows with this question.
    fn passes_at_once(&self, now: Now, question: &Question, steps: &mut u64) -> bool;
    /// A hash of everything that the verdict depends on. A client must be unable to cause a collision.
    fn fingerprint(&self, question: &Question) -> u64;
    /// The number of the coordinator whose notes decide the verdicts.
    fn coordinator(&self) -> u8;
    /// That coordinator's notes have changed in this namespace, or in any namespace.
    fn forget(&self, namespace: Option<NamespaceId>);
}
